"""A pytest plugin that runs the collected tests without a mutant, and then, for each mutant, those that reached it.

Each run is a forked process with its own nodes and PostgreSQL, so that no mutant leaves damage for the next one.
"""

from __future__ import annotations

import json
import multiprocessing
import resource
import signal
import subprocess
import tempfile
from collections import Counter
from contextlib import suppress
from functools import cache
from math import inf
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest
from _pytest.runner import runtestprotocol
from hypothesis import Phase, settings

from tests import conftest
from tests.mutation import switch
from tests.oracle import Oracle
from tests.server import Server

MEMORY_BYTES_MAX = 4 << 30
TIMEOUT = "timeout"

# Shrinking a failed example would take longer than all the rest.
settings.register_profile("mutation", derandomize=True, phases=[Phase.explicit, Phase.generate])
settings.load_profile("mutation")


class Result(NamedTuple):
    """The outcome of one test: its failure or "", its duration without fixtures, and a flag for each mutant."""

    failure: str
    seconds: float
    reached: bytes


@cache
def _empty_postgresql() -> Path:
    """Return a data directory to copy, which is much faster than initdb."""
    with Oracle(kept=Path("postgresql").absolute()) as oracle:
        return oracle.directory


def _test(items: list[pytest.Item], directory: Path, results: Connection) -> None:
    """Run tests in the forked process, and send their results until one fails."""

    def copied_oracle() -> Oracle:
        subprocess.run(["cp", "-a", _empty_postgresql(), directory / "oracle"], check=True)
        return Oracle(kept=directory / "oracle")

    conftest.Oracle = copied_oracle
    directory.chmod(0o755)
    tempfile.tempdir = str(directory)
    for item, following in zip(items, [*items[1:], None], strict=True):
        switch.reached[:] = bytes(len(switch.reached))
        reports = runtestprotocol(item, log=False, nextitem=following)
        failure = "".join([report.longreprtext for report in reports if report.failed])
        seconds = sum(report.duration for report in reports if report.when == "call")
        results.send(Result(failure, seconds, bytes(switch.reached)))
        if failure:
            signal.pause()  # the parent finds the processes to end among this one's descendants


def _run(limits: dict[pytest.Item, float]) -> dict[pytest.Item, Result]:
    """Run tests, each with a limit in seconds, up to the first failure. End all processes that they have started."""
    results = {}
    fork_servers = set(psutil.Process().children(recursive=True))
    ours, theirs = multiprocessing.Pipe(duplex=False)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory, ours:
        child = multiprocessing.get_context("fork").Process(target=_test, args=(list(limits), Path(directory), theirs))
        with theirs:
            child.start()
        try:
            for item, seconds in limits.items():
                try:
                    results[item] = ours.recv() if ours.poll(seconds) else Result(TIMEOUT, 0, bytes(switch.reached))
                except EOFError:
                    results[item] = Result("the test process has died", 0, bytes(switch.reached))
                if results[item].failure:
                    break
        finally:
            for process in set(psutil.Process().children(recursive=True)) - fork_servers:
                with suppress(psutil.NoSuchProcess):  # SIGQUIT lets PostgreSQL free its shared memory
                    process.send_signal(signal.SIGQUIT if process.name() == "postgres" else signal.SIGKILL)
            child.join()
    return results


def _run_unmutated(items: list[pytest.Item]) -> dict[pytest.Item, Result]:
    results = _run(dict.fromkeys(items, 600))
    for item, result in results.items():
        if result.failure:
            pytest.exit(f"{item.nodeid} fails without a mutant:\n{result.failure}", 1)
    return results


def _fastest_first(
    items: list[pytest.Item], baseline: dict[pytest.Item, Result], seconds: float = inf
) -> list[pytest.Item]:
    """Choose tests for about `seconds`, and sort them. A file's quick tests stay together, because they share fixtures.

    A test counts as slower for each faster case of its function, so that one function does not use up the time.
    """
    spent: Counter[object] = Counter()
    costs = {}
    for item in sorted(items, key=lambda item: baseline[item].seconds):
        spent[item.function] += baseline[item].seconds
        costs[item] = spent[item.function]
    items = []
    for item in sorted(costs, key=costs.get):
        if seconds > 0:
            items.append(item)
            seconds -= baseline[item].seconds
    files = [item.path for item in items]
    return sorted(items, key=lambda item: (int(baseline[item].seconds), files.index(item.path)))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seconds", type=float)


def pytest_runtestloop(session: pytest.Session) -> bool:
    if session.testsfailed:
        raise session.Interrupted("errors during collection")
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    if any("oracle" in item.fixturenames for item in session.items):
        _empty_postgresql()
        for _ in range(3):  # start the fork servers here, so that all runs share them
            with Server():
                pass
    baseline = _run_unmutated(session.items)
    print(f"{len(baseline)} tests pass in {sum(each.seconds for each in baseline.values()):.0f} s", flush=True)
    verdicts: Counter[str] = Counter()
    catchers = set()
    for number, description in enumerate(json.loads(Path("mutants.json").read_text())):
        reaching = [item for item in baseline if baseline[item].reached[number]]
        items = _fastest_first(reaching, baseline, session.config.getoption("seconds"))
        switch.active[number] = 1
        results = _run({item: 15 + 5 * baseline[item].seconds for item in items}) if items else {}
        switch.active[number] = 0
        failed = next((item for item, result in results.items() if result.failure), None)
        if not any(result.reached[number] for result in results.values()):
            verdict = "unreached"
        elif failed is None:
            verdict = "survived"
            description += f"\n    {len(items)} of {len(reaching)} tests were run"
        else:
            verdict = TIMEOUT if results[failed].failure == TIMEOUT else "caught"
            catchers.add(failed)
            description += f"\n    {failed.nodeid}: {results[failed].failure.strip().splitlines()[-1][:100]}"
        verdicts[verdict] += 1
        print(verdict, description, flush=True)
    if catchers:  # A test that depends on an earlier one would seem to catch every mutant.
        _run_unmutated(_fastest_first(list(catchers), baseline))
    pytest.exit(", ".join([f"{count} {verdict}" for verdict, count in verdicts.most_common()]), 0)
