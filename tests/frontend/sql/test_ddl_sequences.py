"""Goal: sequence values ascend and are never returned twice, despite rollbacks, conflicts and crashes.

Method: sessions run on the in-process node of `ddl_node`, where no call blocks.
"""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

from frontend.errors import SqlError
from frontend.sql.ddl.draft import IdentifierAllocator
from frontend.sql.ddl.sequence_allocator import BLOCK_MIN, SequenceAllocator
from storage.catalog.objects import Sequence
from tests.frontend.sql.ddl_node import Node, TestSession


def values(session: TestSession, count: int) -> list[int]:
    return [int(session.execute("select nextval('s')")[0][0] or "") for _ in range(count)]


@pytest.fixture
def session() -> TestSession:
    session = TestSession(Node())
    session.execute("create sequence s")
    return session


def test_values_ascend_across_blocks(session: TestSession) -> None:
    assert values(session, BLOCK_MIN * 5) == list(range(1, BLOCK_MIN * 5 + 1))


def test_rollback_does_not_undo_nextval(session: TestSession) -> None:
    session.begin()
    assert values(session, 3) == [1, 2, 3]
    session.rollback()
    assert values(session, 1) == [4]


def test_a_restart_never_repeats_a_value(tmp_path: Path) -> None:
    node = Node(tmp_path / "view")
    session = TestSession(node)
    session.execute("create sequence s")
    last = values(session, 5)[-1]
    node.sequences = SequenceAllocator(node)
    session.draw_from(node.sequences)
    assert values(session, 1)[0] > last


def test_draining_node_returns_unused_values(session: TestSession) -> None:
    """Draining leaves no gap, unless another node has already reserved a later block."""
    node = session.node
    for expected in ([1, 2, 3], [4, 5, 6]):
        assert values(session, 3) == expected
        returned: list[bool] = []
        node.sequences.release_unused(lambda returned=returned: returned.append(True))  # type: ignore[misc]
        assert returned == [True]
        node.sequences = SequenceAllocator(node)
        session.draw_from(node.sequences)
    values(session, 1)
    other = TestSession(node)
    other.draw_from(SequenceAllocator(node))
    (theirs,) = values(other, 1)
    node.sequences.release_unused(list)
    assert values(session, 1)[0] > theirs


def test_nextval_waits_for_its_reservation(session: TestSession) -> None:
    """No value is returned before it is reserved. If the journal holds all proposals, each block costs one wait."""
    node = session.node
    for expected in range(1, BLOCK_MIN * 3):
        if node.held is None:
            node.held = []
        assert values(session, 1) == [expected]


def test_nodes_on_one_journal_never_return_the_same_value(session: TestSession) -> None:
    """Extra allocators simulate other nodes. Each proposes its reservation before the others' are adjudicated."""
    node = session.node
    sessions = [session]
    for _ in range(2):
        other = TestSession(node)
        other.draw_from(SequenceAllocator(node))
        sessions.append(other)
    given: list[int] = []
    for turn in range(200):
        node.held = node.held or []
        given += values(sessions[turn % 3], 1 + turn % 7)
    assert len(set(given)) == len(given)


def test_reservation_starts_from_the_sequence_row_that_it_read(session: TestSession) -> None:
    """Race between two regions: a node computes a block from stale state and proposes it after another's commit."""
    node = session.node
    other = TestSession(node)
    other.draw_from(SequenceAllocator(node))
    assert values(session, 1) == [1]  # both allocators have now cached the sequence
    assert values(other, 1) == [BLOCK_MIN + 1]
    first, second = values(session, 5 * BLOCK_MIN), values(other, 5 * BLOCK_MIN)
    assert not set(first) & set(second)


def test_setval_takes_effect_on_all_nodes_immediately(session: TestSession) -> None:
    node = session.node
    other = TestSession(node)
    other.draw_from(SequenceAllocator(node))
    values(session, 1)
    values(other, 1)
    session.execute("select setval('s', 5000)")
    assert values(other, 1) == [5001]
    assert values(session, 1)[0] > 5001
    assert int(other.execute("select last_value from s")[0][0] or 0) > 5001


@pytest.mark.parametrize("increment", [1, -3])
def test_a_step_forward_on_one_node_repeats_no_value_of_another(session: TestSession, increment: int) -> None:
    """Enumerate four steps on two nodes. Each draws a value, and may skip some within its block or beyond it."""
    session.execute(f"create sequence e increment {increment}")
    [oid] = [each.oid for each in session.catalog.objects.values() if each.name == "e"]
    observers = session.node.view.observers
    for steps in itertools.product(itertools.product(range(2), (0, 9, 40)), repeat=4):
        session.sequences.set_value(oid, 1 if increment > 0 else -1, False, catalog := session.catalog)
        users, given = [SequenceAllocator(session.node).session(session) for _ in range(2)], list[int]()
        for user in users:
            user.marks = session
        for number, count in steps:
            user = users[number]
            first = user.next_value(oid, catalog)
            while count and user.should_draw_again(oid, first + count * increment, catalog):
                first = user.next_value(oid, catalog)
            if count:
                user.set_value(oid, first + count * increment, True, catalog)
            given += range(first, first + (count + 1) * increment, increment)
        given += [user.next_value(oid, catalog) for user in users for _ in range(2 * BLOCK_MIN)]
        assert len(set(given)) == len(given), steps

        # Otherwise each case would be slowed down by the marks and the allocators of all earlier ones.
        session.rollback()
        session.node.view.observers = observers


def test_setval_ends_a_reservation_that_another_node_makes_in_advance(session: TestSession) -> None:
    node = session.node
    other = TestSession(node)
    other.draw_from(SequenceAllocator(node, lambda: 0.0))
    values(other, 1)
    node.held = []
    values(other, BLOCK_MIN - 2)
    late, node.held = node.held, None
    assert late
    session.execute("select setval('s', 5000)")
    node.held = late
    node.release()
    assert values(session, 1) == [5001]
    assert values(other, 1)[0] > 5001


def test_rolled_back_sequence_does_not_affect_a_new_one_with_its_oid(tmp_path: Path) -> None:
    """An OID can be reused after a restart. Values drawn from the old sequence must not affect the new one."""
    node = Node(tmp_path / "view")
    for _ in range(2):
        node.identifiers = IdentifierAllocator(0)
        session = TestSession(node)
        session.begin()
        session.execute("create sequence s")
        assert values(session, 1) == [1]
        session.rollback()


def test_alter_sequence_restart_is_transactional(session: TestSession) -> None:
    values(session, 3)
    session.begin()
    session.execute("alter sequence s restart with 50")
    assert values(session, 1) == [50]
    session.rollback()
    assert values(session, 1) == [4]
    session.execute("alter sequence s restart")
    assert values(session, 2) == [1, 2]


def test_reading_with_an_old_definition_does_not_apply_it(session: TestSession) -> None:
    (old,) = session.catalog.all_of(Sequence)
    session.execute("alter sequence s increment 10")
    assert values(session, 1) == [1]
    state = session.node.sequences.state(*session.catalog.all_of(Sequence))  # as held by a waiting nextval
    assert session.node.sequences.position(old)[:2] == (1, True)
    assert state.next_run(1, session, session).first == 11


def test_changed_increment_continues_after_the_last_value(session: TestSession) -> None:
    values(session, 3)
    session.execute("alter sequence s increment 10")
    assert values(session, 2) == [13, 23]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("increment -1", [-1, -2, -3, -4, -5, -6]),
        ("minvalue 1 maxvalue 3 cycle", [1, 2, 3, 1, 2, 3]),
        ("increment -2 minvalue -5 maxvalue 0 start 0 cycle", [0, -2, -4, 0, -2, -4]),
        ("start 10 increment 5", [10, 15, 20, 25, 30, 35]),
    ],
)
def test_options(options: str, expected: list[int]) -> None:
    session = TestSession(Node())
    session.execute(f"create sequence s {options}")
    assert values(session, 6) == expected


@pytest.mark.parametrize(
    ("sql", "sqlstate", "message"),
    [
        ("select currval('s')", "55000", 'currval of sequence "s" is not yet defined in this session'),
        ("select lastval()", "55000", "lastval is not yet defined in this session"),
        (
            "select setval('s', 0)",
            "22003",
            'setval: value 0 is out of bounds for sequence "s" (1..9223372036854775807)',
        ),
    ],
)
def test_errors(session: TestSession, sql: str, sqlstate: str, message: str) -> None:
    with pytest.raises(SqlError) as error:
        session.execute(sql)
    assert (error.value.sqlstate, error.value.message) == (sqlstate, message)


def test_nextval_fails_at_the_maximum_value(session: TestSession) -> None:
    session.execute("create sequence short maxvalue 2")
    session.execute("select nextval('short'), nextval('short')")
    with pytest.raises(SqlError) as error:
        session.execute("select nextval('short')")
    assert (error.value.sqlstate, error.value.message) == (
        "2200H",
        'nextval: reached maximum value of sequence "short" (2)',
    )


def test_setval_and_the_sequence_relation(session: TestSession) -> None:
    assert session.execute("select * from s") == [["1", "0", "f"]]
    session.execute("select setval('s', 20, false)")
    assert session.execute("select * from s") == [["20", "0", "f"]]
    assert values(session, 1) == [20]
    assert session.execute("select last_value, is_called from s") == [["20", "t"]]
    assert session.execute("select currval('s'), lastval()") == [["20", "20"]]


def test_truncate_restart_identity(session: TestSession) -> None:
    session.execute("create table t (id int generated always as identity, v int)")
    session.execute("insert into t (v) values (1), (2)")
    session.execute("truncate t restart identity")
    session.execute("insert into t (v) values (3)")
    assert session.execute("select id from t") == [["1"]]
