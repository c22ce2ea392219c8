"""Run the tests that are marked `fuzz` with new seeds for some minutes (`make fuzz`).

Each turn is one pytest process with its own `TEST_SEED`, which runs cases of one generator for `TURN_SECONDS`. The
generator that has had the least time for its weight is next. A case that fails is printed with the command that
repeats it, and is added to `FAILED_SEEDS`, which `make test` runs. Its generator gets no further turns.
Nor does one that has only skipped cases, as when it cannot download a tool. The summary gives the reason.

The module is also the pytest plugin of those processes.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from tests.tiers import SEED

ROOT = Path(__file__).parent.parent
FAILED_SEEDS = ROOT / "tests/failed_seeds.txt"
LOGS = Path("build/fuzz")
PYTEST = (sys.executable, "-m", "pytest", "-m", "fuzz", "--timeout=900")
TURN_SECONDS = 5.0
"""For each unit of its weight, up to `TURN_SECONDS_MAX`, a generator's turn begins new cases for this long."""
TURN_SECONDS_MAX = 30.0
CLEANUP_SECONDS_MAX = 30.0
_TAG = "fuzz-report: "
_SKIPPED = "Skipped: "
"""pytest puts this before the reason for a skip."""
_interrupted = threading.Event()
"""Set by Ctrl-C. That also reaches the turns and their nodes, so their exit statuses then mean nothing."""


@dataclass
class Generator:
    """A test function with the marker `fuzz(weight)`, or a file with such tests of Hypothesis."""

    name: str
    weight: int
    seconds: float = 0.0
    cases_count: int = 0
    has_failed: bool = False
    skip_reason: str = ""

    @property
    def is_skipped(self) -> bool:
        return bool(self.skip_reason) and not self.cases_count


def _reports(output: str) -> Iterator[tuple[str, int | str]]:
    return (json.loads(line.removeprefix(_TAG)) for line in output.splitlines() if line.startswith(_TAG))


def _generators(paths: list[str]) -> list[Generator]:
    done = subprocess.run([*PYTEST, "-ptests.fuzz", "--collect-only", "-q", *paths], capture_output=True, text=True)
    if done.returncode == pytest.ExitCode.NO_TESTS_COLLECTED:
        raise SystemExit(f"no test in {' '.join(paths)} is marked `fuzz`; name a folder above it")
    if done.returncode:
        raise SystemExit(f"{done.stdout}{done.stderr}cannot list the tests that are marked `fuzz`")
    return [Generator(name, int(weight)) for name, weight in dict(_reports(done.stdout)).items()]


def _run(command: list[str], seed: int, log: Path, deadline: float) -> tuple[int, str]:
    """Run pytest, and return (its exit status, its output), or (0, the output so far) at the deadline."""
    environment = {**os.environ, "TEST_SEED": str(seed)}
    with log.open("w") as output:
        process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    try:
        return process.wait(deadline - time.monotonic()), log.read_text(errors="replace")
    except subprocess.TimeoutExpired:
        earlier = log.read_text(errors="replace")  # A simulated node takes the interrupt for a failure.
        family = [parent := psutil.Process(process.pid), *parent.children(recursive=True)]
        process.send_signal(signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLEANUP_SECONDS_MAX)
        for each in family:
            with suppress(psutil.NoSuchProcess):
                each.kill()
        process.wait()
        return 0, earlier


def _take_turn(generator: Generator, deadline: float, failed_seeds: Path) -> None:
    seed, began = random.SystemRandom().randrange(1, 1 << 30), time.monotonic()
    log, seconds = LOGS / f"{seed}.log", min(generator.weight * TURN_SECONDS, TURN_SECONDS_MAX)
    status, output = _run(
        [*PYTEST, "-ptests.fuzz", "-x", f"--turn-seconds={seconds}", generator.name], seed, log, deadline
    )
    reports = list(_reports(output))
    generator.seconds += time.monotonic() - began
    generator.cases_count += sum(outcome == "passed" for _, outcome in reports)
    skips = [str(outcome) for _, outcome in reports if str(outcome).startswith(_SKIPPED)]
    generator.skip_reason = skips[-1].removeprefix(_SKIPPED) if skips else ""
    if (not status or _interrupted.is_set()) and all(outcome != "failed" for _, outcome in reports):
        if reports and reports[-1][1] == "started":  # A long turn may mean that the case hangs.
            print(f"unfinished after {time.monotonic() - began:.0f} s: TEST_SEED={seed} {reports[-1][0]}", flush=True)
        log.unlink()
        return
    generator.has_failed = True
    case = reports[-1][0] if reports else generator.name  # also if pytest has crashed in it
    command = shlex.join([os.path.relpath(PYTEST[0]), *PYTEST[1:], case])
    print(f"FAILED, see {log}\n    TEST_SEED={seed} {command}", flush=True)
    with failed_seeds.open("a") as file:
        file.write(f"{seed} {case}\n")


def main() -> int:
    """Parse the arguments and run. Return 1 if a case has failed, if none has finished, or after Ctrl-C."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("paths", nargs="*", metavar="PATH", help="only the generators in these folders or files")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--jobs", type=int, default=(os.cpu_count() or 1) + 1, help="how many turns run at a time")
    parser.add_argument("--failed-seeds", type=Path, default=FAILED_SEEDS)
    options = parser.parse_args()
    if not (options.minutes > 0 and options.jobs > 0):
        parser.error("--minutes and --jobs must be positive")
    LOGS.mkdir(parents=True, exist_ok=True)
    generators, deadline = _generators(options.paths), time.monotonic() + options.minutes * 60
    handicaps = {each.name: random.uniform(0, TURN_SECONDS_MAX) for each in generators}  # Short runs differ.
    running: dict[Future[None], Generator] = {}
    signal.signal(signal.SIGINT, lambda *_: _interrupted.set())
    with ThreadPoolExecutor(options.jobs) as pool:
        while time.monotonic() < deadline:
            sound = [each for each in generators if not (each.has_failed or each.is_skipped)]
            if not sound or _interrupted.is_set():
                break
            idle = [each for each in sound if each not in running.values()]
            if idle and len(running) < options.jobs:
                chosen = min(idle, key=lambda each: (each.seconds + handicaps[each.name]) / each.weight)
                running[pool.submit(_take_turn, chosen, deadline, options.failed_seeds)] = chosen
                continue
            for turn in wait(running, return_when=FIRST_COMPLETED).done:
                del running[turn]
                turn.result()
        for turn in running:
            turn.result()
    for each in sorted([each for each in generators if each.seconds], key=lambda each: (each.has_failed, each.seconds)):
        remark = "  FAILED" * each.has_failed or f"  SKIPPED: {each.skip_reason}" * each.is_skipped
        print(f"{each.seconds:5.0f} s {each.cases_count:5} passed  {each.name}{remark}")
    failed = sum(each.has_failed for each in generators)
    tried = sum(bool(each.cases_count or each.has_failed) for each in generators)
    print(f"fuzz: {tried} of {len(generators)} generators have finished a case, and {failed} have failed")
    if skipped := sum(each.is_skipped for each in generators):
        print(f"fuzz: {skipped} were SKIPPED, for the reasons above")
    return int(bool(failed) or not tried or _interrupted.is_set())


# ── the plugin ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _report(name: str, value: int | str) -> None:
    print(f"\n{_TAG}{json.dumps([name, value])}", flush=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--turn-seconds", type=float, default=0.0)


def pytest_runtestloop(session: pytest.Session) -> bool:
    """List the generators, or run the cases from a random place on. Neighboring cases share their nodes."""
    items = session.items
    if session.config.option.collectonly:
        for item in items:
            name = item.nodeid.partition("::" if item.get_closest_marker("hypothesis") else "[")[0]
            _report(name, next(iter(next(item.iter_markers("fuzz")).args), 1))
        return True
    start, end = SEED % max(len(items), 1), time.monotonic() + session.config.option.turn_seconds
    cases = items[start:] + items[:start]
    for item, following in zip(cases, [*cases[1:], None], strict=True):
        _report(item.nodeid, "started")
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
        if session.testsfailed or time.monotonic() > end:
            break
    return True


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.skipped and isinstance(report.longrepr, tuple):  # An expected failure has a traceback instead.
        _report(report.nodeid, report.longrepr[2])
    elif report.when == "call" or report.failed:
        _report(report.nodeid, report.outcome)


if __name__ == "__main__":
    sys.exit(main())
