"""Spin finds no violation in the model of read leases, and finds one as soon as any rule is removed."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

MODEL = Path(__file__).with_name("leases.pml")
RULES = sorted(set(re.findall(r"RULE\((\w+_\w+)\)", MODEL.read_text())))


@pytest.mark.release
@pytest.mark.skipif(not (shutil.which("spin") and shutil.which("cc")), reason="spin or cc is not installed")
@pytest.mark.parametrize("without", ["nothing", *RULES])
def test_model(without: str, tmp_path: Path) -> None:
    shutil.copy(MODEL, tmp_path)
    for command in (f"spin -DWITHOUT={without} -a {MODEL.name}", "cc -DSAFETY -o pan pan.c", "./pan -m1000000"):
        output = subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True, text=True).stdout
    print(output)
    if without == "nothing":
        assert "errors: 0" in output
        assert "too small" not in output
        assert "not completed" not in output
    else:
        assert "assertion violated" in output
