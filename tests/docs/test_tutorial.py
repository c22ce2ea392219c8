"""The commands in the README and the tutorial work, and print what those pages show.

Method: replay each page in an empty directory (`tests.docs.transcript`). Run the Python examples of the page on testing
as a user's project.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from loadtest.target import foreign_environment
from tests.docs.transcript import ROOT, Reader, code_blocks

TUTORIAL = "docs/tutorial"


@pytest.mark.parametrize(
    "name", ["README.md", f"{TUTORIAL}/first-node.md", f"{TUTORIAL}/failover.md", f"{TUTORIAL}/history-and-cdc.md"]
)
def test_commands_print_what_the_page_shows(name: str, tmp_path: Path) -> None:
    page = (ROOT / name).read_text("utf-8")
    with Reader(tmp_path) as reader:
        assert reader.follow(page) == len(re.findall(r"^\$ ", page, re.MULTILINE)) > 0


def test_the_testing_examples_pass(tmp_path: Path) -> None:
    examples = code_blocks((ROOT / TUTORIAL / "testing.md").read_text("utf-8"), "python")
    for name, example in zip(("test_accounts.py", "conftest.py", "script.py"), examples, strict=True):
        (tmp_path / name).write_text(example)
    for arguments, expected in ((["-m", "pytest"], "2 passed"), (["script.py"], "")):
        done = subprocess.run(
            [sys.executable, *arguments], capture_output=True, text=True, cwd=tmp_path, env=foreign_environment()
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert expected in done.stdout
