"""Spilling row locks to disk changes nothing but the memory that they take.

Method: with tiny limits, random requests, rollbacks and waits go to a table that spills and to one that does not. A
real node with small limits then runs large statements while other sessions write to the same table.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.locks.table import KEY_SHARE, SHARE, UPDATE, LockConflict, LockKey, LockTable
from frontend.transaction.lock_requests import lock_for_commit
from frontend.transaction.transaction import Transaction
from journal.event import WriteKind
from storage.encoding.keys import prefix
from storage.local.write_spill import Overflow
from storage.view import StorageView
from tests.frontend.locks.network import Node, Owner, channel
from tests.frontend.locks.test_round_trips import deliver_all, simulate
from tests.server import Server

KEYS: list[LockKey] = [prefix(1000, index) + bytes([number]) for index in (0, 1) for number in range(30)]
ROWS = 1200


@pytest.fixture
def overflow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Overflow:
    for module in ("frontend.locks.table", "frontend.transaction.lock_requests"):
        monkeypatch.setattr(f"{module}.LOCKS_MAX", 2)
    monkeypatch.setattr("frontend.locks.table.SPILLED_PER_STEP", 3)
    return Overflow(tmp_path / "spilled", 1 << 30, 256)


def _history(seed: int, overflow: Overflow | None) -> Iterator[object]:
    """Yield the holders, the waiters and the result after each random step."""
    choose, table, owners = random.Random(seed), LockTable(), [Owner(), Owner(), Owner()]
    spilled_count = 0
    for _ in range(400):
        owner, key, action = choose.choices(owners, (6, 2, 1))[0], choose.choice([*KEYS, 7]), choose.random()
        strength = choose.choice((KEY_SHARE, SHARE, UPDATE, UPDATE, UPDATE)) if key != 7 else KEY_SHARE
        if owner.waiter is not None:
            table.cancel_wait(owner.waiter)
        elif action < 0.07:
            table.release(owner, choose.randint(0, len(owner.locked_keys)) if action > 0.005 else 0)
        elif action < 0.1:
            table.drop(key, owner)
        elif action < 0.4:
            with suppress(SqlError):  # A deadlock shows as a missing waiter.
                table.wait(LockConflict(key, strength), owner, lambda: None)
        else:
            yield table.take(key, owner, strength)

        if overflow is not None:
            table.spill(owner, overflow)
            spilled_count += len(table.spilled)
        yield [(len(each.locked_keys), each.waiter is None) for each in owners]
        yield [table.modes_of(key, each) for each in owners for key in KEYS]

    for owner in owners:
        if owner.waiter is not None:
            table.cancel_wait(owner.waiter)
    for owner in owners:
        table.release(owner)
    assert (type(table.held), table.held, table.shares, table.spilled) == (dict, {}, {}, {})
    assert spilled_count or overflow is None


@pytest.mark.parametrize("seed", range(3))
def test_a_table_that_spills_grants_the_same_locks(seed: int, overflow: Overflow) -> None:
    for expected, found in zip(_history(seed, None), _history(seed, overflow), strict=True):
        assert found == expected


def test_a_large_statement_keeps_few_locks_in_memory(tmp_path: Path, overflow: Overflow, monkeypatch: Any) -> None:
    monkeypatch.setattr("frontend.locks.table.SPILLED_PER_STEP", 200)
    view, table = StorageView(tmp_path / "view"), LockTable()
    large = Transaction(view.store, 0, count(1).__next__, is_read_committed=True, lock_manager=table, overflow=overflow)
    large.buffer.bytes_max = overflow.next_check_bytes()
    for number in range(5000):
        large.put(prefix(1000, 0) + number.to_bytes(2), b"", WriteKind.DELETE)
    assert len(table.held) < 400

    # An optimistic transaction with many writes searches the lock table instead of asking for each.
    optimistic = Transaction(view.store, 0, count(9).__next__, lock_manager=table)
    for number in (6000, 6001, 6002, 5):
        lock_for_commit(optimistic)
        table.release(optimistic)
        optimistic.put(prefix(1000, 0) + number.to_bytes(2), b"", WriteKind.DELETE)
    with pytest.raises(LockConflict):
        lock_for_commit(optimistic)
    view.close()


@pytest.mark.parametrize("is_linked_first", [False, True])
def test_no_peer_gets_the_tokens_of_a_spilled_lock(is_linked_first: bool, overflow: Overflow, monkeypatch: Any) -> None:
    monkeypatch.setattr("storage.waiting.can_wait", lambda: True)

    async def run() -> None:
        holder, other, owner = Node("a", "north"), Node("b", "north"), Owner()
        ends = [*channel(holder, other, None)]

        async def link() -> None:
            for end in ends:
                end.node.table.peers.probes = False
                end.node.adopt(end)
            await deliver_all(ends)

        async def lock(node: Node, key: LockKey, owner: Owner) -> bool:
            node.table.require(key, owner, UPDATE)
            try:
                for _ in node.table.confirming(owner, lambda: None):
                    await deliver_all(ends)
            except LockConflict:
                return False
            return True

        if is_linked_first:
            await link()
        locked = KEYS[:30:2]
        for key in locked:
            assert await lock(holder, key, owner)
            holder.table.spill(owner, overflow)
        assert holder.table.spilled
        if not is_linked_first:
            await link()
        for key in [*KEYS[1:30:2], *locked]:
            assert await lock(other, key, Owner()) == (key not in locked)

    simulate(run())


def _is_locked(connection: psycopg.Connection[Any], statement: str) -> bool:
    try:
        with connection.transaction(force_rollback=True):
            connection.execute("set local lock_timeout = '20ms'")
            connection.execute(statement.encode())
    except psycopg.errors.LockNotAvailable:
        return True
    return False


def _await_waiter(connection: psycopg.Connection[Any]) -> None:
    deadline = time.monotonic() + 120
    while not connection.execute("select from pg_locks where not granted").fetchall():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.long
def test_other_sessions_wait_for_exactly_the_rows_of_a_large_statement() -> None:
    server = Server(transaction_memory_bytes="20000")
    server.module = "tests.small_bulk"
    with server, server.connect() as large, server.connect() as other, server.connect() as third:
        large.autocommit = other.autocommit = third.autocommit = True
        large.execute("create table t (id int primary key, code int unique, v int)")
        large.execute(f"insert into t select i, i, 0 from generate_series(1, {ROWS}) i".encode())

        def locked(*ids: int) -> list[bool]:
            return [_is_locked(third, f"update t set v = v where id = {each}") for each in ids]

        with ThreadPoolExecutor(1) as pool:
            # While the statement waits for its last row, it keeps the earlier ones.
            other.execute(f"begin; update t set v = 10 where id = {ROWS}".encode())
            large.execute("begin")
            update = pool.submit(large.execute, "update t set v = v + 1 where id % 4 <> 1")
            _await_waiter(third)
            assert len([*(server.data / "transactions").iterdir()]) >= 1, "the locks are on disk"
            assert locked(1, 2, 301, 302) == [False, True, False, True]
            other.execute("commit")
            assert update.result().rowcount == ROWS * 3 // 4
            assert not _is_locked(third, "select from t where id = 2 for key share")

            # A forked worker sees the spilled locks, and makes one stronger only after the others have released theirs.
            in_worker = "length(repeat('x', 20000000)) > 1"
            assert _is_locked(third, f"delete from t where id = 10 and {in_worker}")
            other.execute("begin; select from t where id = 10 for key share")
            delete = pool.submit(large.execute, f"delete from t where id = 10 and {in_worker}".encode())
            _await_waiter(third)
            other.execute("commit")
            assert delete.result().rowcount == 1

            # ROLLBACK TO releases only the later locks, and wakes their waiters.
            large.execute("savepoint s; delete from t where id > 4")
            assert _is_locked(third, "insert into t values (-1, 9, 0)")
            assert _is_locked(third, "select from t where id = 6 for key share")
            waiting = pool.submit(other.execute, "update t set v = 100 where id = 5")
            _await_waiter(third)
            large.execute("rollback to s")
            assert waiting.result().rowcount == 1
            assert locked(5, 6, 9) == [False, True, False]

            # A cycle through a spilled lock is a deadlock.
            other.execute("begin; update t set v = 0 where id = 1")
            waiting = pool.submit(other.execute, "update t set v = v + 100 where id = 2")
            _await_waiter(third)
            large.execute("savepoint t")
            with pytest.raises(psycopg.errors.DeadlockDetected):
                large.execute("update t set v = 0 where id = 1")
            large.execute("rollback to t; commit")
            waiting.result()
            other.execute("commit")

        found = third.execute(f"select v from t where id in (2, 5, 6, {ROWS}) order by id".encode()).fetchall()
        assert found == [(101,), (100,), (1,), (11,)]
