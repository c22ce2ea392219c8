"""Tests that a statement is not preempted while it uses shared state, such as a storage view's row iterator.

Method: the view's shared iterator is wrapped to check, on every call, whether a statement with the current stack frames
could be preempted. If it could, other sessions would use the same iterator and move it.
"""

from __future__ import annotations

import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest

from frontend.offload import worker_pool
from frontend.offload.interruptible import NOT_PREEMPTIBLE, PREEMPTIBLE, is_preemptible
from frontend.offload.tasks import TaskRunner
from storage.view import StorageView
from tests.server import Server
from tests.storage.test_view import END, KEYS, PREFIX, events_of


class WatchedIterator:
    """A wrapper of a RocksDB iterator that records, for each call, whether the caller is safe from preemption."""

    def __init__(self, iterator: Any, undivided: list[bool]) -> None:
        self._iterator = iterator
        self._undivided = undivided

    def __getattr__(self, name: str) -> Any:
        frame, found = sys._getframe(1), False
        while frame.f_back is not None and frame.f_globals is not globals():
            found = found or not is_preemptible(frame)
            frame = frame.f_back
        self._undivided.append(found)
        return getattr(self._iterator, name)


class WatchedDatabase:
    """A wrapper of a RocksDB database that returns `WatchedIterator` objects."""

    def __init__(self, database: Any) -> None:
        self._database = database
        self.undivided: list[bool] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._database, name)

    def iter(self, **options: Any) -> WatchedIterator:
        return WatchedIterator(self._database.iter(**options), self.undivided)


def test_a_statement_is_not_preempted_while_it_uses_the_shared_iterator(tmp_path: Path) -> None:
    view = StorageView(tmp_path / "view")
    for item in events_of([{number: b"x"} for number in range(len(KEYS))]):
        view.apply([item])
    view.close()
    view = StorageView(tmp_path / "view")  # Reopen the view so that nothing is cached in memory.
    database = view.store.database = WatchedDatabase(view.store.database)
    snapshot = view.snapshot
    assert view.store.get(KEYS[2], snapshot) == b"x"
    assert view.store.get_each(KEYS, snapshot) == [b"x"] * len(KEYS)
    for reverse in (False, True):
        assert len(view.store.scan(PREFIX, END, snapshot, reverse=reverse).fetch(4)) == 4
    assert len(database.undivided) > 20
    assert all(database.undivided)
    view.close()


def test_every_listed_module_exists() -> None:
    """Renaming a module must not silently drop it from either list."""
    assert [name for name in PREEMPTIBLE | NOT_PREEMPTIBLE if find_spec(name) is None] == []


@pytest.mark.parametrize(
    ("module", "expected"),
    [("frontend.sql.new", True), ("frontend.session.new", False), ("frontend.sqlite", False), ("new_library", False)],
)
def test_code_is_not_preempted_unless_it_is_listed(module: str, expected: bool) -> None:
    frame = eval(compile("get_frame()", "/storage/x.py", "eval"), {"__name__": module, "get_frame": sys._getframe})
    assert is_preemptible(frame) == expected


def test_preemption_does_not_depend_on_the_installation_directory(tmp_path: Path) -> None:
    root = tmp_path / "storage" / "journal"
    root.mkdir(parents=True)
    for package in ("deploy", "frontend", "journal", "storage", "tests", "loadtest"):
        (root / package).symlink_to(Path(__file__).parents[3] / package)
    server = Server()
    server.environment.update(PYTHONPATH=str(root), PYTHONSAFEPATH="1")
    with server, server.connect() as connection:
        assert connection.execute("select length(repeat('x', 70000000))").fetchone() == (70_000_000,)
        connection.execute("set statement_timeout = '200ms'")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute(r"select repeat('a', 28) || '!' ~ '^(a*)*\1$'")


def test_a_statement_is_not_forked_while_its_wait_is_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    """The watchdog may tick while the wait's signal passes through the plan. A worker would never get the verdict."""
    session = Mock(tasks=TaskRunner(Mock()))
    monkeypatch.setattr(worker_pool, "offloadable_session", lambda frame: session)
    monkeypatch.setattr(worker_pool.WorkerPool, "fork", fork := Mock(return_value=None))
    steps = session.tasks.in_node(seconds for seconds in (1.0,))
    next(steps)
    worker_pool.WorkerPool(1).offload(None)
    fork.assert_not_called()
    assert list(steps) == []
    worker_pool.WorkerPool(1).offload(None)
    fork.assert_called_once()
