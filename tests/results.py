"""A pytest plugin that appends each test's result to a file, and leaves out the test files that it has finished.

A test file is repeated as a whole, because its tests may build on each other.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest


class Result(msgspec.Struct):
    """One run of a test. `outcome` is pytest's, and `reason` says why it was skipped. See also `tests.cpu_time`."""

    test: str
    outcome: str = "passed"
    reason: str = ""
    cpu_seconds: float = 0.0


def read_results(path: Path) -> list[Result]:
    """Return the results in a file, oldest first, or none if it does not exist."""
    return msgspec.json.Decoder(Result).decode_lines(path.read_bytes()) if path.exists() else []


class _Recorder:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._running: dict[str, Result] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._running.setdefault(report.nodeid, Result(report.nodeid))
        if not report.passed and result.outcome != "failed":
            result.outcome = report.outcome
            is_skip = isinstance(report.longrepr, tuple)
            result.reason = report.longrepr[2].removeprefix("Skipped: ") if is_skip else getattr(report, "wasxfail", "")
        if report.when not in ("setup", "call"):  # the teardown, or the crash of a worker
            result.cpu_seconds = dict(report.user_properties).get("cpu_seconds", 0.0)
            with self._path.open("ab") as file:
                file.write(msgspec.json.encode(self._running.pop(report.nodeid)) + b"\n")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--results", metavar="FILE", help="record the results in FILE, and continue its run")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(Path(config.option.results).absolute()))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    outcomes = {each.test: each.outcome for each in read_results(Path(config.option.results))}
    unfinished = {item.path for item in items if outcomes.get(item.nodeid, "failed") == "failed"}
    items[:] = [item for item in items if item.path in unfinished]
