"""MkDocs hook that builds the site from the whole repository instead of only docs/.

Every Markdown file becomes a page at its path in the repository, and every other file that a page links to is copied.
Relative links therefore work both on the site and in a checkout, and MkDocs validates those of the README and the
DESIGN.md files too.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parents[1]
_SOURCE_DIRECTORIES = ("docs", "journal", "storage", "frontend", "deploy", "loadtest", "tests")
_LINK_TARGET = re.compile(r"\]\(([^)#\s]+)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Return the theme's files, the repository's Markdown files, and the files that these link to."""
    pages = [*ROOT.glob("*.md"), *(page for name in _SOURCE_DIRECTORIES for page in (ROOT / name).rglob("*.md"))]
    linked = [page.parent / target for page in pages for target in _LINK_TARGET.findall(page.read_text("utf-8"))]
    styles = [ROOT / name for name in config.extra_css]
    paths = {os.path.relpath(path, ROOT) for path in (*pages, *linked, *styles) if path.is_file()}
    theme = [file for file in files if file.src_dir != config.docs_dir]
    return Files(
        [*theme, *(File(path, str(ROOT), config.site_dir, config.use_directory_urls) for path in sorted(paths))]
    )


def on_post_build(config: MkDocsConfig) -> None:
    """Put the search's worker and index into its main script, because a page on disk may load neither from a file."""
    directory = Path(config.site_dir, "search")
    names = ("main.js", "lunr.js", "worker.js", "search_index.json")
    main, lunr, worker, index = ((directory / name).read_text("utf-8") for name in names)
    source = f"{lunr}\n{worker}\nfunction init() {{ data = {index}; onScriptsLoaded(); }}"
    # Unpacking fails the build if a new release of MkDocs starts the worker differently.
    before, after = main.split('new Worker(joinUrl(base_url, "search/worker.js"))')
    inline = f"new Worker(URL.createObjectURL(new Blob([{json.dumps(source)}])))"
    (directory / "main.js").write_text(before + inline + after, "utf-8")
