"""The tests of SQL pass on a stateless gateway, on a secondary process and on the portable operating system layer.

`make release-check` repeats the main files on each of them. `make fuzz` chooses from all files that have a node.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.server import CHECKOUT
from tests.tiers import FUZZ

FOLDERS = {"SCALE_OUT": ("compat", "frontend"), "SECONDARY_PROCESS": ("compat",), "PORTABLE": ("compat",)}
"""The folders for each variable of `tests.server`."""


def _cases() -> list[tuple[str, str]]:
    return [
        (variable, str(path.relative_to(CHECKOUT)))
        for variable, folders in FOLDERS.items()
        for folder in folders
        for path in sorted((CHECKOUT / "tests" / folder).rglob("test_*.py"))
        if not {"sql", "types"} & set(path.relative_to(CHECKOUT).parts) or "Server" in path.read_text()
    ]


@pytest.mark.release
@pytest.mark.fuzz(20)
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("variable", "path"), _cases() if FUZZ else [("SCALE_OUT", "tests/frontend/offload/test_interrupted_state.py")]
)
def test_file(variable: str, path: str) -> None:
    environment = os.environ | {variable: "1", "TEST_SEED": ""}
    status = subprocess.run([sys.executable, "-m", "pytest", path], env=environment, cwd=CHECKOUT).returncode
    if FUZZ and status == pytest.ExitCode.NO_TESTS_COLLECTED:  # All are marked `needs_full_node` or `release`.
        pytest.skip(f"{path} has no test that runs with {variable}=1")
    assert status == 0
