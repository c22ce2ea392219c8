"""The buffer for writes that are not read before COMMIT (`frontend.transaction.write_only_buffer`).

Goal: a transaction proposes the same writes whether its rows and index entries are kept in its write dict or packed
immediately into the write-only buffer. Duplicate keys are detected in both cases, and the sort that precedes them
(`frontend.sql.ddl.table_parts.sorted_writes`) gives one ascending sequence, also through a file.

Method: the same DDL statements run both ways, with tiny sort runs and chunks so that a small table produces many of
them. Random operation sequences are compared with a plain list.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryFile

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from frontend.errors import SqlError
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.ddl.table_parts.sorted_writes import DuplicateKey, SortedWrites
from frontend.transaction import write_only_buffer
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.meter import Meter
from frontend.transaction.proposals import build_chunks
from frontend.transaction.write_only_buffer import WriteOnlyBuffer
from journal.event import Write, WriteKind, decode_writes
from journal.proposals.large_transaction import pack
from storage import external_sort
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.local.write_spill import Overflow
from tests.frontend.sql.ddl_node import Node, TestSession

ROWS = 300
STORAGE_BYTES = 4


@pytest.fixture(autouse=True)
def few_rows_each(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_rewrite, "CHUNK_ROWS", 10)
    monkeypatch.setattr(external_sort, "RUN_LENGTH", 16)
    monkeypatch.setattr(external_sort, "BLOCKS_PER_RUN", 4)
    monkeypatch.setattr(external_sort, "RUNS_MAX", 4)
    monkeypatch.setattr(external_sort, "SORTED_BYTES_MAX", 2500)
    monkeypatch.setattr(write_only_buffer, "CHUNK_WRITES", 30)


@pytest.fixture(scope="module")
def node() -> Node:
    """Return a node with a table in unsorted order. Its first and last rows have the same value of `twice`."""
    node = Node()
    values = ", ".join([f"({n * 7 % ROWS}, 'x{n % 50}', {n % (ROWS - 1)})" for n in range(ROWS)])
    TestSession(node).execute(f"create table t (a int, b text, twice int); insert into t values {values}")
    TestSession(node).execute("create table k (a int primary key, b text, u int unique); create index on k (b)")
    TestSession(node).execute(f"insert into k values {values.replace(', 0)', ', null)', 1)}")
    return node


def written(
    node: Node, sql: str, *, is_unread: bool, overflow: Overflow | None = None
) -> list[tuple[bytes, bytes, int]]:
    """Return the rows and index entries that a DDL statement writes, as sorted (key, value, kind) tuples.

    The storage ID is stripped from each key, so the keys begin with the index ID.
    """
    session = TestSession(node)
    session.begin()
    transaction = session.transaction
    transaction.buffer.write_only = WriteOnlyBuffer() if is_unread else None
    if overflow is not None:
        transaction.buffer.overflow, transaction.buffer.bytes_max = overflow, overflow.memory_bytes_max
    try:
        session.execute(sql)
        assert (
            transaction.buffer.write_only is not None and len(transaction.buffer.write_only.chunks) >= 5
        ) == is_unread
        if is_unread and overflow is not None:
            assert transaction.buffer.write_only is not None
            assert transaction.buffer.write_only.is_in_file
        found: list[Write] = []
        for chunk in build_chunks(transaction, 1000, 100):
            found += chunk if isinstance(chunk, list) else decode_writes(chunk.packed)
    finally:
        session.rollback()
    first = FIRST_USER_STORAGE_ID.to_bytes(STORAGE_BYTES, "big")
    return sorted((key[STORAGE_BYTES:], value, kind) for key, value, kind in found if key >= first)


@pytest.fixture
def overflow(tmp_path: Path) -> Overflow:
    """Return spill limits that keep about a quarter of the writes of the DDL statements below in memory."""
    return Overflow(tmp_path, 1 << 20, 2000)


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        ("create index on t (b)", ROWS),
        ("create index on t (b, a) where a < 200", 200),
        ("create unique index on t (a)", ROWS),
        ("alter table t add primary key (a)", ROWS),
        ("alter table k alter b type char(9)", 3 * ROWS),
        ("alter table k alter a type bigint using -a, alter u type text", 3 * ROWS),
        ("alter table k add g int generated always as (a + u) stored", 3 * ROWS),
    ],
)
def test_write_only_buffer_proposes_the_same_writes(node: Node, overflow: Overflow, sql: str, count: int) -> None:
    packed = written(node, sql, is_unread=True)
    assert packed == written(node, sql, is_unread=False)
    assert packed == written(node, sql, is_unread=True, overflow=overflow)
    assert len(packed) == count


def test_unique_index_that_is_sorted_on_disk_stays_write_only(node: Node, overflow: Overflow) -> None:
    packed = written(node, "create unique index on t (a)", is_unread=True, overflow=overflow)
    assert packed == written(node, "create unique index on t (a)", is_unread=False, overflow=overflow)
    with pytest.raises(SqlError, match="twice"):
        written(node, "create unique index on t (twice)", is_unread=True, overflow=overflow)


def test_sort_that_finds_no_disk_space_fails_the_statement(node: Node, tmp_path: Path) -> None:
    with pytest.raises(SqlError) as error:
        written(node, "create index on t (b)", is_unread=True, overflow=Overflow(tmp_path, 1 << 20, 1 << 20, 1 << 62))
    assert error.value.sqlstate == "53100"


@settings(deadline=None, max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.integers(0, 400),
    st.sampled_from([0, 1, 30, 400]),
    st.sampled_from(["readable", "unread", "unread, no disk"]),
    st.booleans(),
    st.randoms(use_true_random=True),
)
def test_sort_gives_ascending_keys_and_finds_any_duplicate(
    node: Node, overflow: Overflow, count: int, disorder: int, way: str, has_duplicate: bool, chance: Random
) -> None:
    """Sort keys of which all but the last `disorder` ascend."""
    numbers = [*range(count)]
    if has_duplicate and count:
        numbers.insert(at := chance.randrange(count), at)
    for at in range(max(0, len(numbers) - disorder), len(numbers)):
        other = chance.randrange(at + 1)
        numbers[at], numbers[other] = numbers[other], numbers[at]
    writes = [(b"\0\0\4\0\0\1%04d" % number, b"v%d" % number, int(WriteKind.ENTRY_PUT)) for number in numbers]
    session = TestSession(node)
    session.begin()
    transaction = session.transaction
    transaction.meter = Meter()
    transaction.buffer.write_only = None if way == "readable" else WriteOnlyBuffer()
    transaction.buffer.overflow = None if way == "unread, no disk" else overflow
    with closing(SortedWrites(transaction, is_unread=True)) as sorter:
        for start in range(0, len(writes), 7):
            [*sorter.add(writes[start : start + 7])]
        if has_duplicate and count:
            with pytest.raises(DuplicateKey) as raised:
                [*sorter.write()]
            assert writes.count(raised.value.write) == 2
            return
        [*sorter.write()]
    chunks = [*build_chunks(transaction, 1000, 100)]
    found = [write for chunk in chunks for write in (chunk if isinstance(chunk, list) else decode_writes(chunk.packed))]
    assert found == sorted(writes)
    assert transaction.buffer.bytes == sum([len(key + value) for key, value, _ in writes])
    assert transaction.meter.written == count * ACCESS_BYTES_MIN


@pytest.mark.parametrize("sql", ["create index on t (b)", "create unique index on t (a)"])
def test_all_entries_count_toward_a_bulk_transaction_but_only_unique_ones_lock(node: Node, sql: str) -> None:
    session = TestSession(node)
    session.begin()
    buffer = session.transaction.buffer.write_only = WriteOnlyBuffer()
    session.execute(sql)
    chunks = [*buffer.all_chunks()]
    session.rollback()
    assert sum([chunk.keys_count for chunk in chunks]) == ROWS
    for chunk in chunks:
        assert chunk.relations == pack(decode_writes(chunk.packed)).relations
        assert bool(chunk.relations) == ("unique" in sql)


def test_oversized_transaction_is_rejected(node: Node, tmp_path: Path) -> None:
    with pytest.raises(SqlError) as error:
        written(node, "create index on t (b)", is_unread=True, overflow=Overflow(tmp_path, 5000, 2000))
    assert error.value.sqlstate == "54000"


@pytest.mark.parametrize("is_unread", [True, False])
@pytest.mark.parametrize("sql", ["create unique index on t (twice)", "alter table t add primary key (twice)"])
def test_duplicates_in_different_sort_batches_are_detected(node: Node, sql: str, *, is_unread: bool) -> None:
    with pytest.raises(SqlError) as error:
        written(node, sql, is_unread=is_unread)
    assert (error.value.sqlstate, error.value.detail) == ("23505", "Key (twice)=(0) is duplicated.")


@pytest.mark.parametrize("is_unread", [True, False])
@pytest.mark.parametrize("column", ["a", "u"])
def test_rewrite_reports_the_duplicate_that_it_creates(node: Node, column: str, *, is_unread: bool) -> None:
    using = f"case {column} when 250 then 17 else {column} end"
    with pytest.raises(SqlError) as error:
        written(node, f"alter table k alter {column} type bigint using {using}", is_unread=is_unread)
    assert (error.value.sqlstate, error.value.detail) == ("23505", f"Key ({column})=(17) is duplicated.")


def test_deferrable_unique_constraint_detects_duplicates(node: Node) -> None:
    """Its index entries do not collide on duplicates, so they must remain readable for a later check."""
    with pytest.raises(SqlError) as error:
        written(node, "alter table t add unique (twice) deferrable", is_unread=True)
    assert error.value.sqlstate == "23505"


@settings(deadline=None)
@given(st.lists(st.integers(0, 25) | st.sampled_from(["mark", "back", "file"])))
def test_write_only_buffer_matches_a_list_model(steps: list[int | str]) -> None:
    with TemporaryFile(buffering=0) as file:
        writes, model = WriteOnlyBuffer(), list[Write]()
        mark, marked = writes.mark(), 0
        for step in steps:
            if isinstance(step, int):
                new = [(b"%d" % (len(model) + n), b"v" * n, int(WriteKind.INSERT)) for n in range(step)]
                writes.add(list(new), sum([len(key) + len(value) for key, value, _ in new]))
                model += new
            elif step == "mark":
                mark, marked = writes.mark(), len(model)
            elif step == "file":
                if not writes.is_in_file:
                    writes.move_to(file)
            else:
                writes.rollback_to(mark)
                del model[marked:]
        assert bool(writes) == bool(model)
        assert [write for piece in writes.all_chunks() for write in decode_writes(piece.packed)] == model
