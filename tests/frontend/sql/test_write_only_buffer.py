"""Writes that nobody reads before COMMIT (`frontend.transaction.write_only_buffer`).

Goal: a transaction proposes the same, whether its rows and entries went into its dict or were packed at once, and duplicates are found in either case.
Method: the same definitions both ways, with runs and pieces of a few rows, so that a small table has many of them; and random histories against a plain list.
"""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryFile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from frontend.errors import SqlError
from frontend.sql.ddl import sorted_writes, table_rewrite
from frontend.transaction import write_only_buffer
from frontend.transaction.write_only_buffer import UnreadWrites
from journal.event import Write, WriteKind, decode_writes
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.local.write_spill import Overflow
from tests.frontend.sql.ddl_node import Node, TestSession

ROWS = 300
STORAGE_BYTES = 4


@pytest.fixture(autouse=True)
def few_rows_each(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table_rewrite, "CHUNK_ROWS", 10)
    monkeypatch.setattr(sorted_writes, "RUN_LENGTH", 16)
    monkeypatch.setattr(sorted_writes, "SORTED_MAX", 100)
    monkeypatch.setattr(write_only_buffer, "PIECE_WRITES", 30)


@pytest.fixture(scope="module")
def node() -> Node:
    """With a table whose numbers are in no order. The first and the last row have the same `twice`."""
    node = Node()
    values = ", ".join([f"({n * 7 % ROWS}, 'x{n % 50}', {n % (ROWS - 1)})" for n in range(ROWS)])
    TestSession(node).execute(f"create table t (a int, b text, twice int); insert into t values {values}")
    return node


def written(
    node: Node, sql: str, *, is_unread: bool, overflow: Overflow | None = None
) -> list[tuple[bytes, bytes, int]]:
    """The rows and entries that a definition writes, in the order of their keys, which begin with the number of the index."""
    session = TestSession(node)
    session.begin()
    transaction = session.transaction
    transaction.unread = UnreadWrites() if is_unread else None
    if overflow is not None:
        transaction.overflow, transaction.bytes_max = overflow, overflow.memory_bytes_max
    try:
        session.execute(sql)
        assert (transaction.unread is not None and len(transaction.unread.pieces) >= 5) == is_unread
        if is_unread and overflow is not None:
            assert transaction.unread is not None
            assert transaction.unread.is_in_file
        found: list[Write] = []
        for chunk in transaction.chunks(1000, 100):
            found += chunk if isinstance(chunk, list) else decode_writes(chunk.packed)
    finally:
        session.rollback()
    first = FIRST_USER_STORAGE_ID.to_bytes(STORAGE_BYTES, "big")
    return sorted((key[STORAGE_BYTES:], value, kind) for key, value, kind in found if key >= first)


@pytest.fixture
def overflow(tmp_path: Path) -> Overflow:
    """A quarter of what the definitions below write may be in memory."""
    return Overflow(tmp_path, 1 << 20, 2000)


@pytest.mark.parametrize(
    ("sql", "count"),
    [
        ("create index on t (b)", ROWS),
        ("create index on t (b, a) where a < 200", 200),
        ("create unique index on t (a)", ROWS),
        ("alter table t add primary key (a)", ROWS),
    ],
)
def test_the_same_is_proposed(node: Node, overflow: Overflow, sql: str, count: int) -> None:
    packed = written(node, sql, is_unread=True)
    assert packed == written(node, sql, is_unread=False)
    assert packed == written(node, sql, is_unread=True, overflow=overflow)
    assert len(packed) == count


def test_more_keys_than_are_remembered(node: Node, overflow: Overflow, monkeypatch: pytest.MonkeyPatch) -> None:
    """From then on the transaction itself knows them, on disk."""
    packed = written(node, "create unique index on t (a)", is_unread=True)
    monkeypatch.setattr(sorted_writes, "KEYS_MAX", 150)
    assert packed == written(node, "create unique index on t (a)", is_unread=False, overflow=overflow)
    session = TestSession(node)
    session.begin()
    session.transaction.unread = UnreadWrites()
    session.transaction.overflow = overflow
    session.execute("create unique index on t (a)")
    assert session.transaction.unread is None
    assert len(session.transaction.writes) > ROWS
    session.rollback()
    with pytest.raises(SqlError, match="twice"):
        written(node, "create unique index on t (twice)", is_unread=True, overflow=overflow)


def test_a_transaction_that_is_too_large(node: Node, tmp_path: Path) -> None:
    with pytest.raises(SqlError) as error:
        written(node, "create index on t (b)", is_unread=True, overflow=Overflow(tmp_path, 5000, 2000))
    assert error.value.sqlstate == "54000"


@pytest.mark.parametrize("is_unread", [True, False])
@pytest.mark.parametrize("sql", ["create unique index on t (twice)", "alter table t add primary key (twice)"])
def test_duplicates_that_are_far_apart(node: Node, sql: str, *, is_unread: bool) -> None:
    """They are sorted in different groups."""
    with pytest.raises(SqlError) as error:
        written(node, sql, is_unread=is_unread)
    assert (error.value.sqlstate, error.value.detail) == ("23505", "Key (twice)=(0) is duplicated.")


def test_a_deferrable_constraint_is_looked_at_again(node: Node) -> None:
    """Its entries do not tell duplicates by themselves, so that they must not be out of sight."""
    with pytest.raises(SqlError) as error:
        written(node, "alter table t add unique (twice) deferrable", is_unread=True)
    assert error.value.sqlstate == "23505"


@settings(deadline=None)
@given(st.lists(st.integers(0, 25) | st.sampled_from(["mark", "back", "file"])))
def test_as_a_list_would_do(steps: list[int | str]) -> None:
    with TemporaryFile(buffering=0) as file:
        writes, model = UnreadWrites(), list[Write]()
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
        assert [write for piece in writes.all_pieces() for write in decode_writes(piece.packed)] == model
