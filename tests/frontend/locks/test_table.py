"""Tests of single lock tables, for cases that `model.py` has found."""

from __future__ import annotations

from frontend.locks.table import KEY_SHARE, NO_KEY_UPDATE, LockTable
from tests.frontend.locks.network import Owner


def test_a_retried_statement_does_not_wait_for_a_lock_that_it_has() -> None:
    """The updater has been undone to wait for another row, so its lock counts as UPDATE."""
    table, referrer, updater = LockTable(), Owner(), Owner()
    assert table.take(b"parent", referrer, KEY_SHARE)
    assert table.take(b"parent", updater, NO_KEY_UPDATE)
    assert table.take(b"parent", referrer, KEY_SHARE)
