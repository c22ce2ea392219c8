"""Prepares builds of Boreal for comparison with each other (`python -m loadtest.compare --against COMMIT`).

A commit is exported to a temporary directory and byte-compiled. It runs with the current interpreter and libraries, so
only Boreal's own code differs.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from loadtest.cpu_time import cpu_time_seconds
from loadtest.target import Target

ROOT = Path(__file__).parent.parent
RELEASE_0_2_0 = "e8ec60f4"
"""The commit of release 0.2.0. Not every clone has its tag."""
IDLE_LOOK_SECONDS = 0.6
"""Sampling interval for idle detection. It exceeds the pause between two steps of a node's background work."""
IDLE_CPU_SHARE = 0.05
IDLE_WAIT_SECONDS_MAX = 60.0


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Export and byte-compile a commit, and yield its source tree. Exit with git's message if that fails."""
    archive = subprocess.run(
        ["git", "-C", ROOT, "archive", "--end-of-options", commit], capture_output=True, check=False
    )
    if archive.returncode:
        raise SystemExit(f"cannot check out {commit}: {archive.stderr.decode().strip()}")
    with tempfile.TemporaryDirectory(prefix="boreal-build-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        subprocess.run([sys.executable, "-m", "compileall", "-q", "-x", "/tests/", directory], check=True)
        yield Path(directory)


def start_command(tree: Path) -> list[str]:
    """Build the `boreal start` command for a source tree. The installed `boreal` script would run this checkout."""
    code = f"import runpy, sys; sys.path.insert(0, {str(tree)!r}); runpy.run_module('deploy.cli', run_name='__main__')"
    return [sys.executable, "-P", "-c", code, "start"]


def wait_until_idle(target: Target) -> None:
    """Wait until a node has finished its background work, for at most `IDLE_WAIT_SECONDS_MAX`."""
    deadline = time.monotonic() + IDLE_WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        before = cpu_time_seconds(target.process)
        time.sleep(IDLE_LOOK_SECONDS)
        if cpu_time_seconds(target.process) - before < IDLE_CPU_SHARE * IDLE_LOOK_SECONDS:
            return
