"""Hazards of forking a statement at any instruction, which the metamorphic test meets only by chance."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from frontend.offload.interruptible import Offloaded, is_preemptible
from frontend.offload.worker_pool import Worker, WorkerPool
from storage.fork_pin import inherited_iterators
from storage.local.write_spill import Overflow
from storage.mvcc.scans import ReverseScan, Scan
from storage.view import StorageView


@pytest.fixture
def workers(monkeypatch: pytest.MonkeyPatch) -> WorkerPool:
    """Return a pool that finds the same running session in any frame, and whose workers have no process."""
    pool, session = WorkerPool(4), Mock()
    session.tasks.node_waits, session.tasks.is_running_here = 0, False

    def fork(_: object) -> Worker:
        worker = Worker(pool, session, Mock(), Mock())
        pool.running.add(worker)
        return worker

    monkeypatch.setattr("frontend.offload.worker_pool.offloadable_session", lambda _: session)
    monkeypatch.setattr(pool, "fork", fork)
    return pool


def test_a_statement_is_not_forked_again_while_it_unwinds(workers: WorkerPool) -> None:
    def rows() -> Iterator[None]:
        try:
            yield
        finally:
            with suppress(Offloaded):
                workers.offload(None)

    def statement() -> None:
        for _ in rows():
            workers.offload(None)

    with pytest.raises(Offloaded):
        statement()
    assert len(workers.running) == 1


def test_a_statement_is_forked_again_if_python_ignored_the_exception(workers: WorkerPool) -> None:
    for _ in range(2):
        with suppress(Offloaded):
            workers.offload(None)
    assert len(workers.running) == 2


def test_a_generator_is_not_interrupted_while_it_is_closed() -> None:
    """Python would ignore the exception, so a cancel or timeout would be lost, with the rest of the cleanup."""
    found: list[bool] = []
    source = "def run():\n try: tick(); yield\n finally: tick()\nnext(run()); tick()"
    exec(compile(source, "<plan INSERT>", "exec"), {"tick": lambda: found.append(is_preemptible(sys._getframe(1)))})
    assert found == [True, False, True]


def test_a_forked_worker_keeps_spilled_writes_whose_transaction_it_drops(tmp_path: Path) -> None:
    """Freeing a RocksDB waits for its threads, which a forked worker does not have."""
    overflow = Overflow(tmp_path, 1 << 20, 0)
    transaction = SimpleNamespace(writes={}, bytes_max=0)
    overflow.start_spilling(transaction)
    writes = weakref.ref(transaction.writes)
    kept = overflow.prepare_fork()
    del transaction
    assert writes() is not None
    del kept
    assert writes() is None


@pytest.mark.parametrize("kind", [Scan, ReverseScan])
def test_a_worker_does_not_free_an_earlier_state_of_the_database(tmp_path: Path, kind: type[Scan]) -> None:
    """That would take RocksDB's mutex, which another thread may have held at the fork."""
    with closing(StorageView(tmp_path / "view")) as view:
        database = view.written_database()
        scan = kind(database, b"\x01", b"\x02", 1)
        database.put(b"\x03", b"")
        database.flush()
        kept = inherited_iterators()
        while not scan.done:
            scan.fetch(10)
        del scan
        pinned_count = database.property_int_value("rocksdb.num-live-versions")
        del kept
        assert database.property_int_value("rocksdb.num-live-versions") < pinned_count
