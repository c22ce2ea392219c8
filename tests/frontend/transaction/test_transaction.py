"""Tests of transactions over a real store: combined write kinds, savepoints, and scans over the write buffer.

Goal: after any writes and rollbacks to savepoints, a transaction reads what a plain dictionary would return, and COMMIT
submits the difference from its snapshot.

Method: random histories (Hypothesis) are compared with that dictionary. The expected write kinds follow from first
principles: they must describe to the adjudicator what changed between the snapshot and the end of the transaction.
"""

from __future__ import annotations

import asyncio
import struct
import tempfile
import tracemalloc
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from rocksdict import Options, Rdict

from frontend.errors import SqlError
from frontend.locks import table as locks
from frontend.locks.table import LockTable
from frontend.session.state.lock_release import LOCKS_PER_ITERATION, IncrementalRelease, release_locks
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.lock_requests import lock_for_commit
from frontend.transaction.messages import queue_notification
from frontend.transaction.meter import Meter
from frontend.transaction.proposals import build_chunks, build_header, build_proposal
from frontend.transaction.transaction import EXCLUSIVE, KEY_SHARE, Transaction
from frontend.transaction.visibility import StatementView
from frontend.transaction.write_buffer import (
    DELETE,
    INSERT,
    KEY_UPDATE,
    UNDO_BATCH_SIZE,
    UNIQUE_DELETE,
    UNIQUE_PUT,
    UPDATE,
)
from frontend.transaction.write_only_buffer import CHUNK_WRITES, WriteOnlyBuffer
from journal.event import decode_writes
from storage.encoding.messages import METADATA_KEY, StoredNotification, notification_key
from storage.fork_pin import ForkPin
from storage.local.write_spill import Overflow, SpilledWrites, in_memory
from storage.mvcc.store import VersionedStore
from storage.store import Scan
from tests.tiers import examples

SNAPSHOT = 1000
STORED = {b"k%02d" % number: b"old%d" % number for number in range(0, 40, 2)}
KEYS = st.integers(0, 39).map(lambda number: b"k%02d" % number)


@pytest.fixture(scope="module")
def store() -> Iterator[VersionedStore]:
    with tempfile.TemporaryDirectory() as directory:
        database = Rdict(str(Path(directory) / "view"), Options(raw_mode=True))
        for key, value in STORED.items():
            database[key + struct.pack("!Q", 2**64 - 1 - SNAPSHOT)] = value
        # A storage view ends with a sentinel key, to distinguish corruption from the end of the data.
        database[b"\xff" * 16] = b""
        yield VersionedStore(database)
        database.close()


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a module-scoped directory, because threads delete files in it after their transactions have ended."""
    return tmp_path_factory.mktemp("large")


def begin(store: VersionedStore, **options: bool) -> Transaction:
    return Transaction(store, SNAPSHOT, count(1).__next__, **options)


def drain(scan: Scan, chunk: int = 256) -> Iterator[tuple[bytes, bytes]]:
    while not scan.done:
        yield from scan.fetch(chunk)


class Model:
    """A transaction modeled as a dictionary, which is copied for each savepoint."""

    def __init__(self) -> None:
        self.rows = dict(STORED)
        # Each statement view, with its rows and the keys written since it was opened.
        self.views: list[tuple[StatementView, dict[bytes, bytes], set[bytes]]] = []
        self.marks: list[tuple[str, dict[bytes, bytes], int, list[object]]] = []

    def find(self, name: str) -> int | None:
        return next((place for place in range(len(self.marks) - 1, -1, -1) if self.marks[place][0] == name), None)


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, st.integers(0, 9)),
        st.tuples(st.just("delete"), KEYS),
        st.tuples(st.just("add"), st.integers(0, 39)),
        st.tuples(st.sampled_from(["savepoint", "release", "rollback"]), st.sampled_from("abc")),
        st.tuples(st.sampled_from(["open view", "close view"])),
        st.tuples(st.just("scan"), KEYS, KEYS, st.booleans(), st.integers(1, 7)),
    ),
    max_size=40,
)


@settings(max_examples=examples(300), deadline=None)
@given(steps=STEPS)
def test_random_histories(store: VersionedStore, steps: list[tuple[object, ...]]) -> None:
    transaction, model = begin(store), Model()
    run(transaction, model, steps)
    check_difference(transaction, model)


@settings(max_examples=80, deadline=None)
@given(steps=STEPS, memory_bytes_max=st.integers(0, 100), logged_bytes_min=st.sampled_from([1, 512]))
def test_random_histories_of_large_transactions(
    store: VersionedStore,
    directory: Path,
    steps: list[tuple[object, ...]],
    memory_bytes_max: int,
    logged_bytes_min: int,
) -> None:
    transaction, model = large(store, directory, memory_bytes_max), Model()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("storage.local.write_spill.GROUP_KEYS", 3)
        patch.setattr("storage.local.write_spill.LOGGED_BYTES_MIN", logged_bytes_min)
        run(transaction, model, steps)
        check_difference(transaction, model)
    if isinstance(transaction.writes, SpilledWrites):
        transaction.writes.close()


@pytest.mark.parametrize("memory_bytes_max", [0, 1000])
def test_an_identical_write_outdates_a_view_until_it_is_undone(
    store: VersionedStore, directory: Path, memory_bytes_max: int
) -> None:
    transaction = large(store, directory, memory_bytes_max)
    transaction.put(b"k02", b"same", UPDATE)
    view = transaction.view()
    marks = []
    for _ in range(2):
        marks.append(transaction.buffer.mark())
        transaction.put(b"k02", b"same", UPDATE)
    for mark in reversed(marks):
        assert view.is_outdated(b"k02")
        transaction.buffer.rollback_to(mark)
    assert not view.is_outdated(b"k02")


@pytest.mark.parametrize("in_worker", [False, True])
def test_rollback_removes_rows_inserted_and_deleted_since_the_savepoint(
    store: VersionedStore, directory: Path, in_worker: bool
) -> None:
    transaction = large(store, directory, 0)
    transaction.put(b"k03", b"kept", INSERT)
    mark = transaction.buffer.mark()
    transaction.put_new({b"k01": (b"x", INSERT), b"k05": (b"x", INSERT)})
    if in_worker:
        assert transaction.buffer.overflow is not None
        assert isinstance(transaction.writes, SpilledWrites)
        transaction.buffer.overflow._process = 0
        transaction.writes.become_worker()
    transaction.put(b"k01", b"", DELETE)
    transaction.buffer.rollback_to(mark)
    assert [transaction.get(key) for key in (b"k01", b"k03", b"k05")] == [None, b"kept", None]
    # The worker reports both keys to the node.
    assert not in_worker or {b"k01", b"k05"} <= in_memory(transaction.writes).keys()


@settings(max_examples=80, deadline=None)
@given(before=STEPS, inside=STEPS)
@example(
    before=[("delete", b"k00"), *[("put", b"k00", 0)] * 3, ("put", b"k01", 0)],
    inside=[("delete", b"k01"), ("scan", b"k00", b"k02", False, 1), ("open view",), ("put", b"k01", 1)],
)
@example(
    before=[*[("put", b"k00", 0)] * 4, ("open view",), ("savepoint", "a"), ("delete", b"k02")],
    inside=[("rollback", "a")],
)
def test_random_histories_that_continue_in_a_forked_worker(
    store: VersionedStore, directory: Path, before: list[tuple[object, ...]], inside: list[tuple[object, ...]]
) -> None:
    transaction, model = large(store, directory, 30), Model()
    run(transaction, model, before)
    assert transaction.buffer.overflow is not None
    transaction.buffer.overflow._process = 0  # Pretend that the spill files belong to another process.
    if isinstance(transaction.writes, SpilledWrites):
        transaction.writes.become_worker()
    run(transaction, model, inside)
    if isinstance(transaction.writes, SpilledWrites):
        transaction.writes.close()


def test_fork_preparation_creates_iterators_for_open_files_only(store: VersionedStore, directory: Path) -> None:
    transaction = large(store, directory, 0)
    transaction.put(b"k03", b"", INSERT)
    assert transaction.buffer.overflow is not None
    assert isinstance(transaction.writes, SpilledWrites)
    assert [type(kept) for kept in transaction.buffer.overflow.prepare_fork()] == [SpilledWrites, ForkPin]
    transaction.writes.close()
    assert [type(kept) for kept in transaction.buffer.overflow.prepare_fork()] == [SpilledWrites]


def large(store: VersionedStore, directory: Path, memory_bytes_max: int) -> Transaction:
    overflow = Overflow(Path(tempfile.mkdtemp(dir=directory)) / "transactions", 1 << 20, memory_bytes_max)
    return Transaction(store, SNAPSHOT, count(1).__next__, bytes_max=memory_bytes_max, overflow=overflow)


def run(transaction: Transaction, model: Model, steps: list[tuple[object, ...]]) -> None:
    for step in steps:
        before = dict(model.rows)
        match step:
            case ("open view",):
                model.views.append((transaction.view(), before, set()))
            case ("close view",):
                del model.views[:1]
            case ("put", bytes(key), int(number)):
                exists = key in model.rows
                model.rows[key] = b"new%d" % number
                transaction.put(key, model.rows[key], UPDATE if exists else INSERT)
            case ("add", int(first)):
                entries = {b"k%02d" % number: (b"added", INSERT) for number in range(first, min(first + 5, 40))}
                if model.rows.keys().isdisjoint(entries) and transaction.writes.keys().isdisjoint(entries):
                    transaction.put_new(entries)
                    model.rows.update(dict.fromkeys(entries, b"added"))
            case ("delete", bytes(key)):
                if key in model.rows:
                    del model.rows[key]
                    transaction.put(key, b"", DELETE)
            case ("savepoint", str(name)):
                model.marks.append((name, dict(model.rows), transaction.buffer.mark(), [*model.views]))
            case ("release" | "rollback" as what, str(name)):
                place = model.find(name)
                if place is None:
                    continue
                if what == "rollback":
                    _, rows, mark, views = model.marks[place]
                    model.rows = dict(rows)
                    # Like cursors, views opened after the savepoint are closed.
                    model.views = [each for each in model.views if any(each is old for old in views)]
                    steps = 1
                    # Undo in steps, as ROLLBACK TO does after many writes.
                    while not transaction.buffer.rollback_to(mark, 1 + len(rows) % 3):
                        steps += 1
                        assert steps < 1000
                del model.marks[place + (what == "rollback") :]
                if not model.marks:
                    transaction.buffer.keep_no_undo()
            case ("scan", bytes(low), bytes(high), bool(reverse), int(chunk)):
                expected = sorted(((k, v) for k, v in model.rows.items() if low <= k < high), reverse=reverse)
                assert list(drain(transaction.scan(low, high, reverse=reverse), chunk)) == expected
                for view, rows, _ in model.views:
                    expected = sorted(((k, v) for k, v in rows.items() if low <= k < high), reverse=reverse)
                    assert list(drain(view.scan(low, high, reverse=reverse), chunk)) == expected
        for _, _, written in model.views:
            written.update(key for key, _ in before.items() ^ model.rows.items())
            written.update(step[1:2] if step[0] == "put" else ())
    keys = [b"k%02d" % number for number in range(40)]
    assert [transaction.get(key) for key in keys] == [model.rows.get(key) for key in keys]
    for view, rows, written in model.views:
        assert [view.get(key) for key in keys] == [rows.get(key) for key in keys]
        assert list(drain(view.scan(b"k", b"l"), 3)) == sorted(rows.items())
        assert all(view.is_changed(key) for key in rows if rows[key] != model.rows.get(key))
        assert not any(view.is_changed(key) for key in keys if key not in written)


def check_difference(transaction: Transaction, model: Model) -> None:
    """Assert that the writes turn the snapshot into the model, and that each has the right kind for its key."""
    result = dict(STORED)
    for key, (value, kind) in transaction.writes.items():
        if key in STORED:
            assert kind in ((DELETE,) if not value else (UPDATE, KEY_UPDATE))
        else:
            assert kind == INSERT
        if value:
            result[key] = value
        else:
            del result[key]
    assert result == model.rows


def test_writes_made_while_scanning_are_not_seen(store: VersionedStore) -> None:
    transaction = begin(store)
    transaction.put(b"k01", b"x", INSERT)
    scan = transaction.scan(b"k00", b"k99")
    first = scan.fetch(2)
    transaction.put(b"k07", b"x", INSERT)
    transaction.put(b"k08", b"", DELETE)
    rest = list(drain(scan, 3))
    assert [key for key, _ in first + rest] == sorted([*STORED, b"k01"])


@pytest.mark.parametrize(
    ("kinds", "kept"),
    [
        ((INSERT, UPDATE), INSERT),
        ((INSERT, DELETE), None),
        ((INSERT, DELETE, INSERT), INSERT),
        ((UPDATE, UPDATE), UPDATE),
        ((UPDATE, DELETE), DELETE),
        ((DELETE, INSERT), KEY_UPDATE),  # Exclusive, because other transactions may have seen the deletion.
        ((DELETE, INSERT, UPDATE), KEY_UPDATE),
        ((DELETE, INSERT, DELETE), DELETE),
        ((UPDATE, KEY_UPDATE), KEY_UPDATE),
        ((KEY_UPDATE, UPDATE), KEY_UPDATE),
        ((UNIQUE_DELETE, UNIQUE_PUT), KEY_UPDATE),
    ],
)
def test_composed_kinds(store: VersionedStore, kinds: tuple[int, ...], kept: int | None) -> None:
    transaction = begin(store)
    for kind in kinds:
        transaction.put(b"k00", b"" if kind in (DELETE, UNIQUE_DELETE) else b"v", kind)
    written = transaction.writes.get(b"k00")
    assert (written[1] if written else None) == kept


def test_locks_only_grow_and_obey_savepoints(store: VersionedStore) -> None:
    transaction = begin(store)
    transaction.lock(b"a", KEY_SHARE)
    mark = transaction.buffer.mark()
    transaction.lock(b"a", EXCLUSIVE)
    transaction.lock(b"a", KEY_SHARE)
    transaction.lock(b"b", KEY_SHARE)
    assert transaction.locks == {b"a": EXCLUSIVE, b"b": KEY_SHARE}
    transaction.buffer.rollback_to(mark)
    assert transaction.locks == {b"a": KEY_SHARE}
    assert transaction.must_propose


def test_bulk_writes_obey_savepoints_and_scans(store: VersionedStore) -> None:
    transaction = begin(store)
    assert len(list(drain(transaction.scan(b"k00", b"k99")))) == len(STORED)
    transaction.put(b"k01", b"x", INSERT)
    list(drain(transaction.scan(b"k00", b"k99")))
    mark = transaction.buffer.mark()
    transaction.put_new({b"k03": (b"y", INSERT), b"k05": (b"z", INSERT)})
    assert len(list(drain(transaction.scan(b"k00", b"k99")))) == len(STORED) + 3
    transaction.buffer.rollback_to(mark)
    assert len(list(drain(transaction.scan(b"k00", b"k99")))) == len(STORED) + 1


def test_limits(store: VersionedStore) -> None:
    transaction = Transaction(store, SNAPSHOT, count(1).__next__, bytes_max=100)
    transaction.put(b"k", b"x" * 50, INSERT)
    with pytest.raises(SqlError) as raised:
        transaction.put(b"l", b"x" * 50, INSERT)
    assert raised.value.sqlstate == "54000"
    with pytest.raises(SqlError) as raised:
        begin(store, read_only=True).put(b"k", b"x", INSERT)
    assert raised.value.sqlstate == "25006"


def test_proposal_contents(store: VersionedStore) -> None:
    transaction = begin(store, serializable=True)
    transaction.get(b"k00")
    list(drain(transaction.scan(b"k10", b"k20")))
    transaction.put(b"k01", b"x", INSERT)
    transaction.lock(b"k02", KEY_SHARE)
    transaction.depend(((7, 3), (8, 1)))
    transaction.depend(((7, 4),))  # The version that was used first is kept.
    proposal = build_proposal(transaction, (1, "u", "a"))
    assert proposal.snapshot == SNAPSHOT
    assert proposal.writes == [(b"k01", b"x", INSERT)]
    assert proposal.locks == [(b"k02", KEY_SHARE)]
    assert list(proposal.reads) == [b"k00"]
    assert list(proposal.ranges) == [(b"k10", b"k20")]
    assert dict(proposal.dependencies) == {7: 3, 8: 1}


def test_chunks_contain_every_write_once(store: VersionedStore) -> None:
    transaction = begin(store)
    expected = {}
    for number in range(100):
        key = b"n%03d" % number
        expected[key] = b"v" * number
        transaction.put(key, expected[key] or b"-", INSERT)
    assert max(map(len, build_chunks(transaction, 1 << 20, 7))) == 7
    chunks = list(build_chunks(transaction, 500, 1000))
    assert len(chunks) > 5
    assert {key for chunk in chunks for key, _, _ in chunk} == set(expected)
    assert sum(map(len, chunks)) == 100


def test_a_large_write_buffer_is_freed_incrementally(store: VersionedStore) -> None:
    """The buffer is left alone while something else still refers to the transaction."""

    async def work() -> None:
        for holder in ([], [None]):
            transaction = begin(store)
            transaction.put_new({b"%05d" % number: (b"value", INSERT) for number in range(25_000)})
            writes = transaction.writes
            holder[:] = [transaction] * len(holder)
            IncrementalRelease(transaction)
            del transaction
            seen: list[int] = []
            while len(seen) < 5 or (writes and not holder):
                await asyncio.sleep(0)
                seen.append(len(writes))
            assert seen[-1] == (25_000 if holder else 0)
            assert holder or len(set(seen)) > 10

    asyncio.run(work())


def test_work_does_not_grow_with_the_write_buffer(store: VersionedStore) -> None:
    """Savepoint, write, rollback, statement view and short scan allocate little even with 50,000 buffered rows."""
    transaction = begin(store)
    transaction.put_new({b"m%06d" % number: (b"x", INSERT) for number in range(50_000)})
    assert len(transaction.scan(b"m", b"n").fetch(3)) == 3  # the first scan sorts the keys
    tracemalloc.start()
    try:
        for _ in range(5):
            mark = transaction.buffer.mark()
            view = transaction.view()
            transaction.put(b"m000001", b"", DELETE)
            transaction.put(b"m0000015", b"y", INSERT)
            assert [key for key, _ in view.scan(b"m", b"n").fetch(3)] == [b"m000000", b"m000001"]
            del view
            transaction.buffer.rollback_to(mark)
            assert [key for key, _ in transaction.scan(b"m", b"n").fetch(3)] == [b"m000000", b"m000001", b"m000002"]
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 50_000  # A list of all keys would take 400,000 bytes.


def test_a_rollback_does_not_go_through_the_locks_that_it_keeps(store: VersionedStore) -> None:
    """A loop with an exception handler takes a lock and rolls back in each iteration."""

    class Unread(list[bytes | int]):
        def __iter__(self) -> Iterator[bytes | int]:
            raise AssertionError

    locks = LockTable()
    transaction = Transaction(store, SNAPSHOT, count(1).__next__, lock_manager=locks)
    transaction.locked_keys = Unread([b"a", b"b"])
    locks.grant_after_downgrade(transaction)


def test_the_locks_of_an_ended_transaction_cause_no_conflict(store: VersionedStore) -> None:
    """The locks of a large transaction are released in steps, and its client can commit again before the last one."""

    async def commit_twice() -> None:
        locks = LockTable()
        first, second = (Transaction(store, SNAPSHOT, count(1).__next__, lock_manager=locks) for _ in range(2))
        for number in range(LOCKS_PER_ITERATION + 1):
            first.put(b"n%d" % number, b"", INSERT)
        lock_for_commit(first)
        release_locks(first)
        assert locks.held == {b"n0": first}
        second.put(b"n0", b"", UPDATE)
        lock_for_commit(second)
        await asyncio.sleep(0)
        assert (locks.held, locks.ended) == ({b"n0": second}, set())

    asyncio.run(commit_twice())


def inserts(numbers: range) -> dict[bytes, tuple[bytes, int]]:
    """Return new writes of 10 bytes each."""
    return {b"n%04d" % number: (b"value", INSERT) for number in numbers}


@pytest.mark.parametrize("through_view", [False, True])
def test_peek_and_get_agree_but_only_get_is_metered(store: VersionedStore, through_view: bool) -> None:
    transaction = Transaction(store, SNAPSHOT, count(1).__next__, serializable=True, meter=Meter())
    rows = {b"k00": b"x" * 1000, b"k01": None, b"k02": None, b"k04": b"old4"}
    transaction.put(b"k00", b"x" * 1000, UPDATE)
    transaction.put(b"k02", b"", DELETE)
    reader = transaction.view() if through_view else transaction
    for read, metered in ((reader.peek, 0), (reader.get, 1003 + 3 * ACCESS_BYTES_MIN)):
        transaction.reads.keys.clear()
        assert {key: read(key) for key in rows} == rows
        assert (transaction.meter.read, transaction.reads.keys) == (metered, [b"k01", b"k04"])


def test_a_stored_row_count_is_metered_like_a_scan_and_not_used_after_a_write(store: VersionedStore) -> None:
    counted = VersionedStore(store.database)
    counted.count_rows, counted.estimate_bytes = lambda storage, snapshot: 20, lambda storage: 5000
    transaction = Transaction(counted, SNAPSHOT, count(1).__next__, meter=Meter())
    assert (transaction.count_rows(1), transaction.meter.read) == (20, 5000)
    transaction.put(b"k01", b"x", INSERT)
    assert transaction.count_rows(1) is None


@pytest.mark.parametrize("serializable", [False, True])
@pytest.mark.parametrize("has_written", [False, True])
def test_a_retried_statement_keeps_only_the_checks_that_are_still_needed(
    store: VersionedStore, serializable: bool, has_written: bool
) -> None:
    transaction = begin(store, serializable=serializable)
    ranges = [(b"a", b"b"), (b"c", b"d")]
    for number, (low, high) in enumerate(ranges):
        transaction.begin_statement()
        transaction.depend(((number, 7),))
        transaction.reads.add_range(low, high)
        if has_written:
            transaction.put(low, b"x", INSERT)
    transaction.undo_statement()
    assert transaction.reads.ranges == (ranges if serializable else ranges[:1])
    assert (list(transaction.writes), transaction.dependencies) == (([b"a"], {0: 7}) if has_written else ([], {}))


def test_writes_and_locks_may_reach_the_size_limit_but_not_exceed_it(store: VersionedStore, directory: Path) -> None:
    transaction = large(store, directory, 0)
    transaction.lock(b"k00", EXCLUSIVE)
    transaction.put(b"k01", bytes((1 << 20) - 6), INSERT)
    with pytest.raises(SqlError) as error:
        transaction.put(b"k", b"", DELETE)
    assert error.value.sqlstate == "54000"
    transaction.buffer.clear()


def test_the_write_only_buffer_moves_to_a_file_at_the_memory_limit(store: VersionedStore, directory: Path) -> None:
    transaction = large(store, directory, 20)
    unread = transaction.buffer.write_only = WriteOnlyBuffer()
    for number in range(3):
        transaction.put_private([(b"n%04d" % number, b"value", INSERT)])
        assert unread.is_in_file == (number == 2)
    transaction.put_private([(b"n", bytes((1 << 20) - 31), INSERT)])  # exactly the size limit
    with pytest.raises(SqlError):
        transaction.put_private([(b"o", b"", INSERT)])


@pytest.mark.parametrize("memory_bytes_max", [0, 1 << 20])
def test_a_long_rollback_takes_steps_of_the_given_size(
    store: VersionedStore, directory: Path, memory_bytes_max: int
) -> None:
    transaction = large(store, directory, memory_bytes_max)
    buffer = transaction.buffer
    first = buffer.mark()
    transaction.put_new(inserts(range(UNDO_BATCH_SIZE)))
    assert not buffer.wrote_much_since(first)
    transaction.put_new(inserts(range(UNDO_BATCH_SIZE, UNDO_BATCH_SIZE + 1)))
    assert buffer.wrote_much_since(first)
    for start in range(9000, 9500, 50):
        buffer.mark()
        transaction.put_new(inserts(range(start, start + 50)))
    for _ in range(5):
        before = len(transaction.writes)
        assert not buffer.rollback_to(first, 1000)
        assert 950 <= before - len(transaction.writes) <= 1000
    assert buffer.rollback_to(first, 1000)
    assert not transaction.writes
    buffer.clear()


@pytest.mark.parametrize("memory_bytes_max", [0, 1000])
def test_the_writes_of_a_forked_worker_are_hidden_only_from_older_views(
    store: VersionedStore, directory: Path, memory_bytes_max: int
) -> None:
    transaction = large(store, directory, memory_bytes_max)
    transaction.put_new({b"n1": (b"old", INSERT), b"n2": (b"old", INSERT)})
    view, before = transaction.view(), [(b"n1", b"old"), (b"n2", b"old")]
    assert list(drain(view.scan(b"n", b"o"))) == before
    transaction.buffer.take_writes({b"n1": (b"new", INSERT), b"n3": (b"new", INSERT)}, [b"n2"], [])
    assert list(drain(view.scan(b"n", b"o"))) == before
    assert list(drain(transaction.scan(b"n", b"o"))) == [(b"n1", b"new"), (b"n3", b"new")]
    transaction.buffer.clear()


def test_a_new_transaction_may_be_retried_offloaded_and_canceled(store: VersionedStore) -> None:
    transaction = begin(store)
    assert (transaction.results_sent, transaction.stays_in_node, transaction.proposed) == (False, False, False)


def test_metadata_precedes_the_writes(store: VersionedStore) -> None:
    transaction = begin(store)
    assert build_proposal(transaction, (0, "", ""), b"note").writes == []
    transaction.put_new(inserts(range(2)))
    writes = build_proposal(transaction, (0, "", ""), b"note").writes
    assert [key for key, _, _ in writes] == [METADATA_KEY, *inserts(range(2))]
    assert list(build_chunks(transaction, 1000, 2, b"note")) == [writes[:2], writes[2:]]


@pytest.mark.parametrize("wait", ["skip locked", "nowait"])
@pytest.mark.parametrize("earlier", ["", "lock", "write"])
def test_skip_locked_gives_up_a_new_lock_on_a_row_that_changed_during_the_remote_request(
    store: VersionedStore, monkeypatch: pytest.MonkeyPatch, wait: str, earlier: str
) -> None:
    table = LockTable()
    table.is_partial = True
    transaction = Transaction(store, SNAPSHOT, count(1).__next__, is_read_committed=True, lock_manager=table)
    if earlier == "lock":
        transaction.lock(b"k00", EXCLUSIVE)
    elif earlier == "write":
        transaction.put(b"k00", b"x", UPDATE)
    requests = []

    def take_nowait(self: LockTable, key: bytes, owner: Transaction, request: int) -> bool:
        requests.append(request)
        return self.take(key, owner, request & locks.STRENGTH_MASK)

    monkeypatch.setattr(LockTable, "take_nowait", take_nowait)
    monkeypatch.setattr(VersionedStore, "changed", lambda *given: bool(requests))
    is_locked = wait == "nowait" or bool(earlier)
    assert transaction.lock_row(b"k00", locks.UPDATE, wait, "t") == is_locked
    assert table.has(b"k00", transaction) == (b"k00" in transaction.locks) == is_locked


def test_releasing_a_lock_that_was_dropped_or_shared_leaves_those_of_others(store: VersionedStore) -> None:
    table, first, second = LockTable(), begin(store), begin(store)
    table.require(b"dropped", first, locks.UPDATE)
    table.drop(b"dropped", first)
    for transaction in (first, second):
        table.share(b"shared", transaction)
    table.release(first)
    assert table.blockers(b"shared", first, locks.UPDATE) == [second]
    table.release(second)
    assert not table.shares


def test_a_restarted_transaction_has_a_new_id_and_nothing_to_propose(store: VersionedStore) -> None:
    transaction = begin(store)
    transaction.put(b"k01", b"x", INSERT)
    txid, transaction.proposed = transaction.txid, True
    transaction.restart(SNAPSHOT + 1)
    assert (transaction.snapshot, transaction.proposed, transaction.must_propose) == (SNAPSHOT + 1, False, False)
    assert transaction.txid != txid


def test_a_uniqueness_check_waits_for_the_writer_of_the_row_behind_an_entry(
    store: VersionedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    entry, row, table = b"tabl\0\1unique", b"tabl\0\0primary", LockTable()
    monkeypatch.setattr(VersionedStore, "get", lambda store, key, snapshot: {entry: b"primary"}.get(key))
    writer, checker = [Transaction(store, SNAPSHOT, int, is_read_committed=True, lock_manager=table) for _ in range(2)]
    writer.lock(row, EXCLUSIVE)
    assert checker.find(entry) == b"primary"
    writer.put(row, b"x", UPDATE)
    with pytest.raises(locks.LockConflict) as conflict:
        checker.find(entry)
    assert conflict.value.key == row


def test_a_new_writer_of_a_table_queues_behind_waiting_ddl(store: VersionedStore) -> None:
    table, oid, writer = LockTable(), 20_000, begin(store)
    table.share(oid, writer)
    assert not table.wait(locks.LockConflict(oid, locks.UPDATE), begin(store), lambda: None).is_granted
    table.share(oid, writer)
    with pytest.raises(locks.LockConflict):
        table.share(oid, begin(store))


def test_a_rollback_that_weakens_a_lock_wakes_its_waiter(store: VersionedStore) -> None:
    table = LockTable()
    holder = Transaction(store, SNAPSHOT, int, is_read_committed=True, lock_manager=table)
    holder.put(b"k00", b"x", UPDATE)
    mark = holder.buffer.mark()
    holder.put(b"k00", b"", DELETE)
    waiter = table.wait(locks.LockConflict(b"k00", locks.KEY_SHARE), begin(store), lambda: None)
    assert not waiter.is_granted
    holder.buffer.rollback_to(mark)
    table.grant_after_downgrade(holder)
    assert waiter.is_granted


@pytest.mark.parametrize(("value", "in_memory_count"), [(b"", 50), (bytes(1270), 10)])
def test_spilling_starts_at_the_limit_of_size_or_of_count(
    store: VersionedStore, directory: Path, value: bytes, in_memory_count: int
) -> None:
    buffer = large(store, directory, 12_800).buffer
    assert buffer.overflow is not None
    buffer.bytes_max = buffer.overflow.next_check_bytes()
    writes = {b"key %06d" % number: (value, UPDATE) for number in range(300)}
    for key in writes:
        buffer.put(key, value, UPDATE, len(key) + len(value))
    assert in_memory_count - 1 <= len(in_memory(buffer.writes)) <= in_memory_count
    assert [*buffer.writes.items()] == [*writes.items()]
    buffer.clear()


def test_a_failed_write_to_the_spill_log_adds_no_key(
    store: VersionedStore, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def batch(start: int) -> dict[bytes, tuple[bytes, int]]:
        return {b"n%04d" % number: (b"%04d" % number * 200, INSERT) for number in range(start, start + 200)}

    transaction = large(store, directory, 0)
    transaction.put_new(batch(0))
    for name in ("_append_log", "_write"):
        with monkeypatch.context() as patch:
            patch.setattr(SpilledWrites, name, Mock(side_effect=OSError("the disk is full")))
            with pytest.raises(SqlError, match="the disk is full"):
                transaction.put_new(batch(200))
    transaction.put_new(batch(400))
    assert [*transaction.writes.items()] == [*(batch(0) | batch(400)).items()]
    assert transaction.writes.keys().isdisjoint(batch(200))
    assert not transaction.writes.keys().isdisjoint(batch(201))
    transaction.buffer.clear()


def test_many_writes_of_a_forked_worker_start_spilling(store: VersionedStore, directory: Path) -> None:
    buffer = large(store, directory, 512).buffer
    for number in range(3):
        buffer.take_writes(inserts(range(number, number + 1)), [], [])
        assert isinstance(buffer.writes, SpilledWrites) == (number == 2)
    buffer.clear()


def test_a_large_transaction_sends_notifications_in_its_header_and_rows_in_chunks(store: VersionedStore) -> None:
    transaction = begin(store)
    queue_notification(transaction, StoredNotification("channel", "payload", 1))
    transaction.put_new(inserts(range(3)))
    assert [key for key, _, _ in build_header(transaction, (0, "", "")).writes] == [notification_key(0)]
    assert [key for chunk in build_chunks(transaction, 1000, 2) for key, _, _ in chunk] == [*inserts(range(3))]


@pytest.mark.parametrize("memory_bytes_max", [1, 1 << 20])
@pytest.mark.parametrize("unread_count", [0, 3, CHUNK_WRITES + 3])
def test_unread_writes_need_no_disk_space_at_commit(
    store: VersionedStore, directory: Path, monkeypatch: pytest.MonkeyPatch, memory_bytes_max: int, unread_count: int
) -> None:
    writes = [(b"n%05d" % number, b"entry", INSERT) for number in range(unread_count + 1)]
    transaction = large(store, directory, memory_bytes_max)
    transaction.buffer.write_only = WriteOnlyBuffer()
    transaction.put(*writes[0])
    transaction.put_private(writes[1:])
    monkeypatch.setattr(SpilledWrites, "_write", Mock(side_effect=OSError("the disk is full")))
    transaction.buffer.merge_if_small()
    chunks = build_chunks(transaction, 1 << 20, 100)
    found = [write for each in chunks for write in (each if isinstance(each, list) else decode_writes(each.packed))]
    assert found == writes
