"""MkDocs hook that builds the site from the whole repository instead of only docs/.

Every Markdown file becomes a page at its path in the repository, and every other file that a page links to is copied.
Relative links therefore work both on the site and in a checkout, and MkDocs validates those of the README and the
DESIGN.md files too.
"""

from __future__ import annotations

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
