"""Goal: adding a primary key to a populated table does not rewrite it, and key lookups cost the same as usual.

Method: the tests count the writes that DDL statements buffer in their transactions and the keys that a read looks up.
User-visible behavior is compared with PostgreSQL by tests/compat/sql/late_primary_keys.sql, and by all other tests when
run with `OPTIMIZATIONS_OFF=clustered_keys`.
"""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from frontend.sql.executor import row_hints
from frontend.transaction.transaction import Transaction
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from tests.frontend.sql.ddl_node import Node, TestSession

ROWS = 600
FILLER = "x" * 200


@pytest.fixture(autouse=True)
def no_hints_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    room = row_hints._HintCache()
    # On a real node, cached plans keep the hints alive. These sessions cache no plans, so garbage collection would
    # otherwise discard the hints.
    monkeypatch.setattr(room, "hints", {})
    monkeypatch.setattr(row_hints, "_hint_cache", room)
    monkeypatch.setattr(row_hints, "PAUSE_READS", 0)


def loaded(numbers: Iterable[int]) -> TestSession:
    session = TestSession(Node())
    session.execute("create table t (note text, id bigint)")
    session.execute("insert into t values " + ", ".join([f"('{FILLER}', {number})" for number in numbers]))
    return session


def rows_written(session: TestSession, sql: str) -> tuple[int, int]:
    """Return (rows, index entries): the numbers that a DDL statement writes."""
    session.begin()
    session.execute(sql)
    written = [key for key in session.transaction.writes if key >= keys.prefix(FIRST_USER_STORAGE_ID, 0)]
    session.commit()
    rows = sum([key[4:6] == bytes(2) for key in written])
    return rows, len(written) - rows


def seeks(session: TestSession, numbers: Iterable[int], monkeypatch: pytest.MonkeyPatch) -> int:
    """Read the rows with the given IDs and return the number of row and index entry lookups."""
    asked: list[bytes] = []
    get = Transaction.get
    with monkeypatch.context() as patch:
        for name in ("get", "get_joined"):
            patch.setattr(Transaction, name, lambda self, key: (asked.append(key), get(self, key))[1])
        listed = ", ".join(map(str, numbers))
        assert session.execute(f"select count(note) from t where id in ({listed})") == [[str(listed.count(",") + 1)]]
    return len([key for key in asked if key >= keys.prefix(FIRST_USER_STORAGE_ID, 0)])


def test_adding_a_primary_key_does_not_rewrite_the_table() -> None:
    session = loaded(range(ROWS))
    assert rows_written(session, "alter table t add primary key (id)") == (0, ROWS)
    assert rows_written(session, "alter table t drop constraint t_pkey") == (0, 0)
    assert rows_written(session, "create unique index i on t (id)") == (0, ROWS)
    assert rows_written(session, "alter table t add primary key using index i") == (0, 0)
    assert rows_written(session, "cluster t using i") == (ROWS, 0)
    assert rows_written(session, "cluster t") == (0, 0)


@pytest.mark.parametrize(
    "sql", ["delete from t; alter table t add primary key (id)", "alter table t add primary key (id); truncate t"]
)
def test_empty_table_is_clustered_by_its_new_primary_key(sql: str) -> None:
    session = loaded(range(3))
    session.execute(sql)
    assert rows_written(session, "insert into t values ('new', 1)") == (1, 0)


def test_a_read_by_the_key_takes_one_seek(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = [number * 7 % ROWS - 300 for number in range(ROWS)]
    session = loaded(numbers)
    session.execute("alter table t add primary key (id)")
    assert seeks(session, numbers, monkeypatch) == ROWS + len({number >> 8 for number in numbers})


@pytest.mark.parametrize(("apart", "blocks_max", "blocks"), [(1000, 100, row_hints.FIRST_BLOCKS + 1), (8, 5, 5)])
def test_hints_are_bounded(apart: int, blocks_max: int, blocks: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_hints, "BLOCKS_MAX", blocks_max)
    numbers = range(0, ROWS * apart, apart)
    session = loaded(numbers)
    session.execute("alter table t add primary key (id)")
    seeks(session, numbers, monkeypatch)
    assert row_hints._hint_cache._blocks_count == blocks


def test_few_reads_load_few_hint_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_hints, "PAUSE_READS", 5)
    session = loaded(range(0, ROWS * 8, 8))
    session.execute("alter table t add primary key (id)")
    seeks(session, range(0, 12 * 256, 256), monkeypatch)
    assert row_hints._hint_cache._blocks_count == 2


@pytest.mark.parametrize("numbers", [range(512), range(511, -1, -1), [*range(100, 512), *range(100)]])
def test_hints_for_rows_inserted_in_key_order_are_not_rate_limited(
    numbers: Iterable[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(row_hints, "PAUSE_READS", 1000)
    session = loaded(numbers)
    session.execute("alter table t add primary key (id)")
    assert seeks(session, numbers, monkeypatch) == 512 + 2


def test_wrong_hint_still_finds_the_correct_row() -> None:
    numbers = [*range(256)]
    numbers[5], numbers[9] = 9, 5
    session = loaded(numbers)
    session.execute("alter table t add primary key (id); delete from t where id = 7")
    found = [session.execute(f"select id, length(note) from t where id = {number}") for number in (1, 5, 7, 9, 5)]
    assert found == [[["1", "200"]], [["5", "200"]], [], [["9", "200"]], [["5", "200"]]]


def test_hint_is_updated_when_its_row_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    session = loaded(range(256))
    session.execute("alter table t add primary key (id)")
    seeks(session, [1], monkeypatch)
    session.execute("delete from t where id = 5; insert into t values ('again', 5)")
    # The first read looks up the old location, the index and the new location; the second only the new location.
    assert [seeks(session, [5], monkeypatch) for _ in range(2)] == [3, 1]


def test_a_serializable_transaction_does_not_read_where_a_wrong_hint_points(monkeypatch: pytest.MonkeyPatch) -> None:
    session = loaded(range(256))
    session.execute("alter table t add primary key (id)")
    seeks(session, [1], monkeypatch)
    session.execute("delete from t where id = 5")
    session.begin()
    session.transaction.serializable = True
    assert session.execute("select note from t where id = 5") == []
    read = [key for key in session.transaction.reads.keys if key >= keys.prefix(FIRST_USER_STORAGE_ID, 0)]
    assert [key[4:6] != bytes(2) for key in read] == [True], "the index's entry, and no row"


def test_old_hints_are_evicted_for_current_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_hints, "BLOCKS_MAX", 1)
    monkeypatch.setattr(row_hints, "MISSES_MAX", 3)
    session = loaded(range(512))
    session.execute("alter table t add primary key (id)")
    seeks(session, [1], monkeypatch)
    # Three reads find the hint cache full; the fourth loads the block.
    assert [seeks(session, [300], monkeypatch) for _ in range(5)] == [2, 2, 2, 2, 1]
