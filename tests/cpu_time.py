"""A pytest plugin that lists the test files with the most CPU time, including that of the nodes that they start."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from contextlib import suppress

import psutil
import pytest

_by_file: Counter[str] = Counter()
_reported_seconds = 0.0


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=int, default=0, metavar="N", help="list the N files with the most CPU time")


def _new_seconds() -> float:
    """Return the CPU time of this process and its living and ended descendants since the last call."""
    global _reported_seconds
    before, _reported_seconds = _reported_seconds, 0.0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # Its parent has its time at the next call.
            _reported_seconds += sum(process.cpu_times()[:4])
    return _reported_seconds - before


def pytest_collection_finish() -> None:
    _new_seconds()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    yield
    if item.config.option.cpu_times and (nextitem is None or nextitem.path != item.path):
        item.user_properties.append(("cpu_seconds", _new_seconds()))  # The report carries it to the summary.


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _by_file[report.fspath] += dict(report.user_properties).get("cpu_seconds", 0)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if config.option.cpu_times:
        terminalreporter.section(f"{_by_file.total():.0f} s of CPU time")
        for path, seconds in _by_file.most_common(config.option.cpu_times):
            terminalreporter.line(f"{seconds:6.1f} s  {path}")
