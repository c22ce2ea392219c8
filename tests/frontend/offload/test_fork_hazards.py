"""Two hazards of forking a statement at any instruction, which the metamorphic test meets only by chance."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from frontend.offload.interruptible import Left
from frontend.offload.worker_pool import Copies, Copy
from storage.local.write_spill import Overflow


@pytest.fixture
def workers(monkeypatch: pytest.MonkeyPatch) -> Copies:
    """Return a pool that finds one session at work in any frame, and whose workers have no process."""
    pool, session = Copies(4), Mock()
    session.tasks.node_waits, session.tasks.is_running_here = 0, False

    def fork(_: object) -> Copy:
        worker = Copy(pool, session, 0, Mock())
        pool.running.add(worker)
        return worker

    monkeypatch.setattr("frontend.offload.worker_pool.at_work", lambda _: session)
    monkeypatch.setattr(pool, "fork", fork)
    return pool


def test_a_statement_is_not_forked_again_while_it_unwinds(workers: Copies) -> None:
    def rows() -> Iterator[None]:
        try:
            yield
        finally:
            with suppress(Left):
                workers.leave(None)

    def statement() -> None:
        for _ in rows():
            workers.leave(None)

    with pytest.raises(Left):
        statement()
    assert len(workers.running) == 1


def test_a_statement_is_forked_again_if_python_ignored_the_exception(workers: Copies) -> None:
    for _ in range(2):
        with suppress(Left):
            workers.leave(None)
    assert len(workers.running) == 2


def test_a_forked_worker_keeps_spilled_writes_whose_transaction_it_drops(tmp_path: Path) -> None:
    """Freeing a RocksDB waits for its threads, which a forked worker does not have."""
    overflow = Overflow(tmp_path, 1 << 20, 0)
    transaction = SimpleNamespace(writes={}, bytes_max=0)
    overflow.take(transaction)
    writes = weakref.ref(transaction.writes)
    kept = overflow.prepare_copy()
    del transaction
    assert writes() is not None
    del kept
    assert writes() is None
