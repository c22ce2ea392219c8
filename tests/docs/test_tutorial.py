"""The commands in the README and the tutorial work, and print what those pages show.

Method: replay each page in an empty directory (`tests.docs.transcript`). Run the Python examples of the page on testing
as a user's project, and the commands of the page on DSQL in a shell.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from boreal.testing import Node
from loadtest.target import foreign_environment
from tests.docs.transcript import ROOT, Reader, code_blocks

pytestmark = pytest.mark.slow

TUTORIAL = "docs/tutorial"


@pytest.mark.parametrize(
    "name",
    [
        "README.md",
        f"{TUTORIAL}/first-node.md",
        pytest.param(f"{TUTORIAL}/failover.md", marks=pytest.mark.release),
        f"{TUTORIAL}/history-and-cdc.md",
    ],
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


def test_five_commands_test_a_dsql_program(tmp_path: Path, boreal_dsql: Node) -> None:
    page = (ROOT / TUTORIAL / "dsql.md").read_text("utf-8")
    installation, *commands = code_blocks(page, "sh")
    assert len(installation.splitlines()) + len(commands) == 5
    # Tests have no network, so this environment stands in for the one that the first two commands create.
    assert installation.endswith("pip install path/to/boreal pytest 'aurora-dsql-python-connector[psycopg]'\n")
    (tmp_path / ".venv").symlink_to(sys.prefix)

    def shell(command: str, environment: dict[str, str]) -> str:
        done = subprocess.run(["sh", "-ec", command], capture_output=True, text=True, cwd=tmp_path, env=environment)
        return done.stdout + done.stderr

    # The reader has none of the variables that the fixture has set for this test.
    fresh = {name: value for name, value in foreign_environment().items() if name not in boreal_dsql.environment}
    assert "= 3 passed in" in shell("".join(commands), fresh)
    assert shell(".venv/bin/python bank.py", foreign_environment()) == "{'alice': 70, 'bob': 30}\n"

    program = tmp_path / "bank.py"
    program.write_text(program.read_text().replace("ATTEMPTS_MAX = 20", "ATTEMPTS_MAX = 1"))
    output = shell(commands[-1], fresh)
    assert "= 1 failed, 2 passed in" in output
    assert re.search(r"^E +psycopg.errors.SerializationFailure", output, re.MULTILINE)
