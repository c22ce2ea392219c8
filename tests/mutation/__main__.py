"""Run a random sample of mutants of each package against its nearest tests, in a temporary copy of the checkout."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import libcst as cst

from tests.mutation.mutants import mutants_of, with_switches
from tests.mutation.targets import TARGETS

CHECKOUT = Path(__file__).parents[2]


def run(package: str, options: argparse.Namespace, copy: Path) -> int:
    """Test the mutants of one package in an empty directory, and return pytest's exit status."""
    copy.chmod(0o755)  # under root, PostgreSQL runs as another user
    for folder in ("journal", "storage", "frontend", "deploy", "loadtest", "tests"):
        shutil.copytree(CHECKOUT / folder, copy / folder)
    shutil.copy(CHECKOUT / "pyproject.toml", copy)
    paths = [f"{package}/{name}" for name in TARGETS[package].modules.split()]
    modules = {path: cst.parse_module((copy / path).read_text()) for path in paths}
    found = [mutant for path, module in modules.items() for mutant in mutants_of(path, module, options.seed)]
    found.sort(key=lambda mutant: mutant.name)
    sample = [mutant for mutant in found if mutant.name in options.only] if options.only else found[: options.count]
    print(f"{package}: {len(sample)} of {len(found)} mutants", flush=True)
    if not sample:
        return 0
    for path, module in modules.items():
        (copy / path).write_text(with_switches(module, sample))
    (copy / "tests/mutation/switches").write_bytes(bytes(2 * len(sample)))
    (copy / "mutants.json").write_text(json.dumps([f"{mutant.name} {mutant.description}" for mutant in sample]))
    tests = options.tests or [f"tests/{name}" for name in TARGETS[package].tests.split()]
    command = [sys.executable, "-m", "pytest", "-p", "tests.mutation.runner", "--tb=native", *tests]
    command.append(f"--seconds={options.seconds}")
    return subprocess.run(command, cwd=copy, env={**os.environ, "PYTHONPATH": str(copy)}, check=False).returncode


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("--packages", nargs="+", choices=TARGETS, default=TARGETS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=50, help="mutants for each package")
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run these mutants of an earlier run with this seed")
    parser.add_argument("--tests", nargs="+", metavar="PATH", help="run these tests instead of the nearest ones")
    parser.add_argument("--seconds", type=float, default="inf", help="run only about this much of each mutant's tests")
    options = parser.parse_args()
    for package in options.packages:
        with tempfile.TemporaryDirectory(prefix="mutants-") as directory:
            if status := run(package, options, Path(directory)):
                sys.exit(status)


if __name__ == "__main__":
    main()
