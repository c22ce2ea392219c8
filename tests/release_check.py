"""Run the parts of `make release-check`, or those named, and print their results and the tests that could not run.

The exit status is 1 if a part has failed. Each part's output is in `LOGS`. Another run on the same commit continues
with the test files that are unfinished or have failed.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.results import read_results

LOGS = Path("build/release-check")


class Part(NamedTuple):
    """The tests of one pytest run.

    Attributes:
        arguments: The paths and options that select them.
        markers: The expression for `pytest -m`.
        workers: The number of pytest-xdist workers.
        variable: An environment variable that selects another kind of node (`tests.server`).
    """

    arguments: str
    markers: str
    workers: int = 4
    variable: str = ""


ON_EACH_NODE = " ".join(
    f"tests/compat/test_{name}.py"
    for name in (
        "sql",
        "hermitage",
        "interleavings",
        "advisory_locks",
        "notifications",
        "drivers",
        "large_objects",
        "replication_streams",
    )
)
"""What is repeated on each kind of node. `make fuzz` repeats the other files (`tests.test_kinds_of_node`)."""

PARTS = {
    "hosts": Part("tests/hosts", "release", 0),
    "products": Part("tests/products", "release", 2),
    "suites": Part("tests/suites", "release", 0),
    "ci": Part("tests", "not release"),
    "scenarios": Part("tests --ignore=tests/hosts --ignore=tests/products --ignore=tests/suites", "release"),
    "gateways": Part(f"{ON_EACH_NODE} tests/metamorphic", "not release", 2, "SCALE_OUT"),
    "secondary-process": Part(ON_EACH_NODE, "not release", 0, "SECONDARY_PROCESS"),
    "portable": Part(ON_EACH_NODE, "not release", 0, "PORTABLE"),
}
STAGES = (("scenarios", "products", "gateways", "secondary-process", "portable"), ("ci", "suites"), ("hosts",))
"""The first part of a stage keeps the CPUs busy. The others often wait, so they run meanwhile, one at a time.

The hosts run alone. On an overloaded machine, their elections and retries multiply their CPU time.
"""


def run(commit: str, name: str) -> tuple[bool, str]:
    """Run or continue a part, and return whether it has passed, and the summary of all its runs on this commit."""
    part, began, path, log = PARTS[name], time.monotonic(), LOGS / f"{name}-{commit}.jsonl", LOGS / f"{name}.log"
    command = [sys.executable, "-m", "pytest", *part.arguments.split(), "-m", part.markers, f"-n{part.workers}"]
    command += ["--instafail", "--timeout=900", "--cpu-times=20", "--durations=20"]
    command += ["-p", "tests.results", f"--results={path}"]
    if commit.endswith("-dirty"):
        path.unlink(missing_ok=True)
    continues = path.exists()
    print(f"{name}: {'continued' if continues else 'started'}, see {log}", flush=True)
    with log.open("a" if continues else "w") as output:
        environment = os.environ | ({part.variable: "1"} if part.variable else {})
        status = subprocess.run(command, env=environment, stdout=output, stderr=output).returncode
    results = read_results(path)
    latest = {each.test: each for each in results}
    outcomes = Counter(each.outcome for each in latest.values())
    is_complete = not status or (continues and status == pytest.ExitCode.NO_TESTS_COLLECTED)
    has_passed, passed_count = is_complete and not outcomes["failed"], outcomes["passed"]
    skipped = [each for each in latest.values() if each.outcome == "skipped"]
    others = Counter(f"NOT RUN  {each.test.partition('::')[0]}: {each.reason}" for each in skipped)
    for test in [each.test for each in results if each.outcome == "failed"]:
        others[f"FAILED   {test}" if latest[test].outcome == "failed" else f"FAILED IN AN EARLIER RUN  {test}"] += 1
    cpu_seconds = sum(each.cpu_seconds for each in results)
    times = f"{(time.monotonic() - began) / 60:.1f} min, {cpu_seconds / 60:.1f} min of CPU time"
    times += " including earlier runs" if continues else ""
    lines = [f"{name}: {'' if has_passed else 'FAILED, '}{passed_count} passed in {times}"]
    print(lines[0], flush=True)
    return has_passed, "\n".join(lines + [f"{count:6} {text}" for text, count in sorted(others.items())])


def main() -> int:
    """Parse the arguments and run."""
    parser = argparse.ArgumentParser(prog="python -m tests.release_check", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    names = list(dict.fromkeys(parser.parse_args().parts or PARTS))
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; choose from {', '.join(PARTS)}")
    commit = subprocess.check_output(["git", "describe", "--always", "--dirty"], text=True).strip()
    began = time.monotonic()
    LOGS.mkdir(parents=True, exist_ok=True)
    results: list[tuple[bool, str]] = []
    with ThreadPoolExecutor(1) as background:
        for first, *rest in STAGES:
            others = background.map(partial(run, commit), [name for name in rest if name in names])
            results += [run(commit, first), *others] if first in names else others
    has_passed = all(each for each, _ in results)
    print("", *[summary for _, summary in results], sep="\n")
    if left_out := [name for name in PARTS if name not in names]:
        print(f"NOT RUN: {', '.join(left_out)}")
    minutes = (time.monotonic() - began) / 60
    print(f"release-check of {commit}: {'passed' if has_passed else 'FAILED'} in {minutes:.0f} min")
    return int(not has_passed)


if __name__ == "__main__":
    sys.exit(main())
