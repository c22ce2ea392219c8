"""Runs the commands that `boreal` prints, as a user who pastes them into a second terminal would."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from loadtest.target import foreign_environment

ROOT = Path(__file__).parents[4]


def printed_commands(output: str) -> list[str]:
    """Return the lines that are indented by four spaces, each with its continuation lines."""
    return re.findall(r"^    (\S.*(?:\n        .*)*)", output, re.MULTILINE)


def paste(command: str, *, given: str = "", directory: Path = ROOT) -> subprocess.CompletedProcess[str]:
    """Run a command in a shell, with `given` as standard input, and wait for it."""
    environment = {**foreign_environment(), "PYTHONPATH": str(ROOT)}
    return subprocess.run(
        command, shell=True, input=given, capture_output=True, text=True, cwd=directory, env=environment, timeout=100
    )
