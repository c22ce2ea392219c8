"""Tests that every repository path and dotted module name in backticks in a Markdown file exists.

A span is a path if it starts with a top-level folder, or ends in `.py`, `.md` or `/`. It may be relative to the
repository or be the end of a path below the page's own folder, so that journal/DESIGN.md can say `queue.py`. Pages in
docs/ must give full paths to source files. A dotted name starts with a top-level package and may end in attributes.
Modules are parsed, not imported. Changelogs are exempt because they describe earlier states.
"""

from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = "journal|storage|frontend|deploy|loadtest|tests"

FENCED_BLOCK = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`([^`]+)`")
FULL_PATH = re.compile(rf"(?:{PACKAGES}|docs)/[\w./@-]*")
SHORT_PATH = re.compile(r"\w[\w./-]*(?:\.py|\.md|/)")
DOTTED_NAME = re.compile(rf"(?:{PACKAGES})(?:\.\w+)+")
MODULE_COMMAND = re.compile(rf"-m ({DOTTED_NAME.pattern})")


@cache
def repository_paths() -> frozenset[str]:
    """Return all files that Git does not ignore, and their folders with a trailing slash."""
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(listing, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    files = {name for name in names if (ROOT / name).exists()}
    return frozenset(files | {f"{folder}/" for name in files for folder in PurePosixPath(name).parents})


def path_exists(path: str, page: str) -> bool:
    paths = repository_paths()
    if path in paths or f"{path}/" in paths:
        return True
    folder = "".join(page.rpartition("/")[:2])
    return any(each.startswith(folder) and each.endswith(f"/{path}") for each in paths)


def defined_names(file: str) -> Iterator[str]:
    for node in ast.walk(ast.parse((ROOT / file).read_text("utf-8"))):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield node.name
            case ast.alias():
                yield node.asname or node.name
            case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(attr=name, ctx=ast.Store()):
                yield name


def name_exists(name: str) -> bool:
    parts = name.split(".")
    for length in range(len(parts), 0, -1):
        module = "/".join(parts[:length])
        for file in (f"{module}.py", f"{module}/__init__.py"):
            if file in repository_paths():
                return length == len(parts) or set(parts[length:]) <= set(defined_names(file))
    return False


def stale_references(text: str, page: str) -> Iterator[str]:
    """Yield the paths and dotted names in `text` that do not exist. `page` is the path of the text's file."""
    yield from (name for name in MODULE_COMMAND.findall(text) if not name_exists(name))
    for span in SPAN.findall(FENCED_BLOCK.sub("", text)):
        for word in span.split():
            if FULL_PATH.fullmatch(word) or (word == span and SHORT_PATH.fullmatch(word)):
                if not path_exists(word, page):
                    yield word
            elif word == span and DOTTED_NAME.fullmatch(word) and not name_exists(word):
                yield word


PAGES = sorted(each for each in repository_paths() if each.endswith(".md") and not each.lower().startswith("changelog"))


@pytest.mark.parametrize("page", PAGES)
def test_paths_and_module_names_exist(page: str) -> None:
    assert list(stale_references((ROOT / page).read_text("utf-8"), page)) == []


@pytest.mark.parametrize(
    ("existing", "missing"),
    [
        ("journal/event.py", "journal/absent.py"),
        ("storage/mvcc", "storage/absent"),
        ("log/segment.py", "raft/segment.py"),
        ("queue.py", "view.py"),
        ("feeds/", "mvcc/"),
        ("journal.log.segment", "journal.log.absent"),
        ("journal.event.Proposal.txid", "journal.event.Proposal.absent"),
        ("pytest tests/docs", "pytest tests/absent"),
        ("python -m tests.simulation --seed 1", "python -m tests.absent --seed 1"),
    ],
)
def test_only_the_missing_reference_is_reported(existing: str, missing: str) -> None:
    (reported,) = stale_references(f"See `{existing}` and `{missing}`.", "journal/DESIGN.md")
    assert reported in missing.split()
