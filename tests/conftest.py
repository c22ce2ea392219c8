"""Fixtures that several test packages share.

Two environment variables change every node that a test starts, and must not change any answer
(docs/internals/optimizations.md):
`OPTIMIZATIONS_OFF=all` (or a list of names) and `TINY_THRESHOLDS=1`.
"""

from __future__ import annotations

import gc
import os
import time
import zlib
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings

from journal import invariants, system
from loadtest.postgresql import INSTALLED_LATER
from storage import optimizations
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ, SCALE_OUT, SECONDARY_PROCESS, SEED

optimizations.check_plans = True
invariants.enable()
system.raise_file_limit()  # Storage views in this process need more than the 1,024 files that most users start with.
gc.set_threshold(50_000, 20, 50)  # The defaults slow down imports and simulations.

# Disable Hypothesis's time checks, because they depend on the machine's speed.
settings.register_profile("any machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("fuzz", settings.get_profile("any machine"), derandomize=False)  # It is True if CI is set.
settings.load_profile("fuzz" if FUZZ else "any machine")


LONG_FILES = ("tests/cluster/test_three_regions", "tests/compat/test_sql", "tests/metamorphic/test_histories")
SHORT_FILES = ("tests/frontend/sql", "tests/frontend/types")
LOAD_PER_CPU_MAX = 2.5
LOAD_WAIT_SECONDS_MAX = 1800
_begun_files: set[Path] = set()


def _start_order(item: pytest.Item) -> tuple[bool, bool, int]:
    """Start with the longest files and end with short ones, so that no worker ends long after the others.

    The files between them are mixed. Those of one folder would all wait for timers together, and leave the CPUs idle.
    """
    path = item.nodeid.partition("::")[0]
    is_short = path.startswith(SHORT_FILES)
    return not path.startswith(LONG_FILES), is_short, 0 if is_short else zlib.crc32(path.encode())


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run each file in one worker, where its tests share their nodes. Leave out those for another kind of node."""
    if SCALE_OUT or SECONDARY_PROCESS:
        items[:] = [item for item in items if not item.get_closest_marker("needs_full_node")]
    for item in items:
        if is_hypothesis_test(getattr(item, "obj", None)):
            item.add_marker(pytest.mark.fuzz)
    if hasattr(config, "workerinput"):
        items.sort(key=_start_order)
        for item in items:
            if not item.get_closest_marker("xdist_group"):
                item.add_marker(pytest.mark.xdist_group(f"{item.path.parent.name}.{item.path.stem}"))


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Make `TEST_SEED` repeat the examples of Hypothesis too."""
    if FUZZ:
        config.option.hypothesis_seed = str(SEED)
        # Hypothesis also draws the literals of all imported modules, which vary with earlier tests and each commit.
        pytest.MonkeyPatch().setattr("hypothesis.internal.conjecture.providers.is_local_module_file", lambda _: False)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Let workers beyond the number of CPUs begin a file of release tests only while the others leave CPU time.

    A scenario's nodes and background clients use CPU time for as long as it runs, so an overloaded machine needs more
    CPU time for the same tests. The wait precedes the test's timeout.
    """
    number, cpu_count = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]), os.cpu_count() or 1
    if number >= cpu_count and item.config.option.markexpr == "release" and item.path not in _begun_files:
        _begun_files.add(item.path)
        deadline = time.monotonic() + LOAD_WAIT_SECONDS_MAX
        while os.getloadavg()[0] > LOAD_PER_CPU_MAX * cpu_count and time.monotonic() < deadline:
            time.sleep(5 * number)  # The workers must not all begin on the same measurement.
    return (yield)


def pytest_collection_finish() -> None:
    """Freeze the objects created by imports and collection, which would add a second to each full GC."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attach the end of each node's log to the report of a failed test.

    The tracebacks of internal errors are in those logs, and the files are deleted after the run.
    """
    report = yield
    if report.failed:
        for name, value in getattr(item, "funcargs", {}).items():
            if isinstance(value, Server) and value.log.exists():
                report.sections.append((f"log of {name}", value.log.read_text(errors="replace")[-4000:]))
    return report


@pytest.fixture(scope="session")
def oracle() -> Iterator[Oracle]:
    """Yield one PostgreSQL 16 server for the whole test session."""
    with Oracle() as server:
        yield server


@pytest.fixture(scope="session")
def oracle_18() -> Iterator[Oracle]:
    """Yield one PostgreSQL 18 server for the whole test session, for the features that PostgreSQL 16 lacks."""
    with Oracle(installed=INSTALLED_LATER) as server:
        yield server


@pytest.fixture(scope="session")
def boreal() -> Iterator[Server]:
    """Yield one Boreal node for the whole test session. Tests use their own schemas."""
    with Server() as server:
        yield server
