"""Goal: a value is greater than all values of the transactions that had committed before, whichever node drew them.

Method: several allocators on the in-process node of `ddl_node` stand for nodes. All short orders of their steps are
enumerated. `tests/cluster/test_commits_in_flight.py` and the simulation have real nodes.
"""

from __future__ import annotations

import itertools

import pytest

from frontend.errors import SqlError
from frontend.sql.ddl.sequence_allocator import BLOCK_MIN, SequenceAllocator
from frontend.sql.ddl.shared_ranges import ACTIVE_US
from journal.event import Proposal, WriteKind
from storage.encoding.messages import METADATA_KEY
from storage.encoding.sequence_marks import ANNOUNCEMENTS_PREFIX
from tests.frontend.sql.ddl_node import Node, TestSession


class Nodes:
    """Sessions on different nodes, and a sequence."""

    def __init__(self, count: int, options: str = "") -> None:
        self.journal = Node()
        self.sessions = [TestSession(self.journal) for _ in range(count)]
        self._count = 0
        self.renew(options)

    def renew(self, options: str) -> None:
        """Continue with a new sequence and new processes."""
        self._count += 1
        self.name = f"s{self._count}"
        self.sessions[0].execute(f"create sequence {self.name} {options}")
        self.journal.view.observers = ()
        self.allocators = [SequenceAllocator(self.journal) for _ in self.sessions]
        for session, allocator in zip(self.sessions, self.allocators, strict=True):
            session.draw_from(allocator)

    def draw(self, number: int, count: int = 1) -> list[int]:
        rows = self.sessions[number].execute(f"select nextval('{self.name}') from generate_series(1, {count})")
        return [int(row[0] or "") for row in rows]

    def in_turn(self, count: int) -> list[int]:
        return [value for turn in range(count) for value in self.draw(turn % len(self.sessions))]

    def wait(self) -> None:
        """Let the time pass after which a node no longer counts as drawing."""
        write = (METADATA_KEY, b"later", int(WriteKind.UNCHECKED))
        proposal = Proposal(self.journal.next_transaction_id(), self.journal.view.snapshot, [write])
        assert self.journal.decide(proposal, ACTIVE_US).committed


@pytest.mark.parametrize("options", ["", "increment -3", "maxvalue 600"])
def test_all_short_orders_of_three_nodes(options: str) -> None:
    """A step draws a few values or more than a block, restarts its process first, or leaves its transaction open."""
    nodes, sign = Nodes(3), -1 if "-" in options else 1
    steps = list(itertools.product(range(3), ("one", "many", "restart", "open")))
    for order in itertools.product(steps[:4], steps[4:8], steps):
        nodes.renew(options)
        drawn, committed_max, held = list[int](), 0, dict[int, int]()
        for number, kind in [*order, *order[::-1]]:
            session = nodes.sessions[number]
            if kind == "restart" and number not in held:
                session.draw_from(SequenceAllocator(nodes.journal))
            if kind == "open" and number not in held:
                session.begin()
            try:
                values = [sign * each for each in nodes.draw(number, BLOCK_MIN + 8 if kind == "many" else 1)]
            except SqlError as error:
                assert (error.sqlstate, options) == ("2200H", "maxvalue 600")
                break
            assert values == sorted(values)
            assert values[0] > committed_max, order
            drawn += values
            if kind == "open":
                held[number] = values[-1]
                continue
            if held.pop(number, None) is not None:
                session.commit()
            committed_max = values[-1]
        assert len(set(drawn)) == len(drawn), order
        for session in nodes.sessions:
            session.rollback()


def test_a_late_commit_of_a_low_value_does_not_hide_a_high_one() -> None:
    nodes = Nodes(3)
    nodes.in_turn(9)
    late = TestSession(nodes.journal)
    late.draw_from(nodes.allocators[0])
    late.begin()
    late.execute(f"select nextval('{nodes.name}')")
    highest = nodes.draw(0, 5)[-1]
    late.commit()
    assert nodes.draw(1)[0] > highest


@pytest.mark.parametrize("count", [2, 3, 5])
def test_nodes_that_draw_in_turn_rarely_reserve(count: int) -> None:
    nodes = Nodes(count)
    nodes.in_turn(4 * count)
    before = nodes.journal.view.frontier.position
    values = nodes.in_turn(1000)
    assert values == sorted(set(values))
    assert values[-1] - values[0] <= count * 1000
    assert nodes.journal.view.frontier.position - before < 1000 + 10


def test_a_node_that_is_left_alone_returns_to_consecutive_values_and_commits_no_marks() -> None:
    nodes = Nodes(2)
    nodes.in_turn(6)
    nodes.wait()
    nodes.draw(0, 2 * BLOCK_MIN)
    before = nodes.journal.view.frontier.position
    values = [nodes.draw(0)[0] for _ in range(8)]
    assert values == list(range(values[0], values[0] + 8))
    assert nodes.journal.view.frontier.position - before <= 1

    nodes.wait()
    for allocator in nodes.allocators:
        allocator.poll()
    assert not nodes.journal.view.observers
    assert nodes.draw(1)[0] > values[-1]


def test_nodes_that_draw_in_turn_but_rarely_waste_no_values() -> None:
    nodes, values = Nodes(2), list[int]()
    for turn in range(10):
        nodes.wait()
        values += nodes.draw(turn % 2)
    assert values == [1, BLOCK_MIN + 1, *range(2 * BLOCK_MIN + 1, 2 * BLOCK_MIN + 9)]


def test_a_short_sequence_is_used_up_in_order() -> None:
    nodes = Nodes(2, "maxvalue 7")
    assert nodes.in_turn(7) == [1, 2, 3, 4, 5, 6, 7]
    for number in range(2):
        with pytest.raises(SqlError, match="reached maximum value"):
            nodes.draw(number)


def test_a_cycle_ascends_until_it_wraps_around() -> None:
    values = Nodes(2, "maxvalue 300 cycle").in_turn(700)
    descents = [(before, after) for before, after in itertools.pairwise(values) if after <= before]
    assert descents
    assert all(before > 290 and after < 10 for before, after in descents)


@pytest.mark.parametrize(
    ("change", "expected"),
    [("select setval('{}', 5)", 6), ("select setval('{}', 9000)", 9001), ("alter sequence {} restart 3", 3)],
)
def test_a_change_ends_a_shared_range(change: str, expected: int) -> None:
    for changer, user in itertools.product(range(2), repeat=2):
        nodes = Nodes(2)
        nodes.in_turn(6)
        nodes.sessions[changer].execute(change.format(nodes.name))
        assert nodes.draw(user) == [expected]
        values = nodes.in_turn(6)
        assert [expected, *values] == sorted({expected, *values})


def test_a_cache_leaves_each_node_its_own_block_until_it_is_removed() -> None:
    nodes = Nodes(2, "cache 10")
    assert nodes.in_turn(4) == [1, BLOCK_MIN + 1, 2, BLOCK_MIN + 2]
    nodes.sessions[0].execute(f"alter sequence {nodes.name} cache 1")
    values = [BLOCK_MIN + 2, *nodes.in_turn(6)]
    assert values == sorted(set(values))


@pytest.mark.parametrize("caches", list(itertools.product((1, 10), repeat=3)))
def test_changes_of_the_cache_repeat_no_value_and_restore_the_order(caches: tuple[int, ...]) -> None:
    """Runs of values are what a forked worker takes. A node may miss a definition, because it does not draw."""
    for drawers in itertools.product([(), (0,), (1,), (0, 1)], repeat=2):
        nodes = Nodes(2)
        drawn, catalog = nodes.in_turn(6), nodes.sessions[0].catalog
        [oid] = [each.oid for each in catalog.objects.values() if each.name == nodes.name]
        for cache, numbers in zip(caches, [*drawers, (0, 1)], strict=True):
            nodes.sessions[0].execute(f"alter sequence {nodes.name} cache {cache}")
            for session in [nodes.sessions[number] for number in numbers for _ in range(3)]:
                session.begin()
                first, length, increment, _ = session.sequences.next_run(oid, 100, session.catalog)
                session.commit()
                assert cache > 1 or first > max(drawn)
                drawn += range(first, first + length * increment, increment)
        assert len(set(drawn)) == len(drawn)


def test_processes_that_have_ended_leave_the_range() -> None:
    nodes = Nodes(2)
    nodes.in_turn(6)
    for _ in range(3):
        nodes.sessions[0].draw_from(SequenceAllocator(nodes.journal))
        nodes.draw(0)
        nodes.wait()
        nodes.draw(0)
        first, second = nodes.draw(0, 2)
        assert second == first + 1


def test_sequences_whose_announcements_have_one_key_are_shared_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("frontend.sql.ddl.shared_ranges._announcement_key", lambda _: ANNOUNCEMENTS_PREFIX)
    nodes = Nodes(2)
    nodes.sessions[0].execute("create sequence other")
    before = nodes.journal.view.frontier.position
    for turn in range(100):
        nodes.sessions[turn % 2].execute(f"select nextval('{nodes.name}'), nextval('other')")
    assert nodes.journal.view.frontier.position - before < 100 + 20


def test_lost_blocks_do_not_grow() -> None:
    nodes = Nodes(2)
    for turn in range(20):
        highest = nodes.in_turn(2)[-1]
        nodes.sessions[turn % 2].execute(f"select setval('{nodes.name}', {highest})")
    assert highest < 20 * 4 * BLOCK_MIN


@pytest.mark.parametrize("first_turn", range(2))
def test_the_order_begins_when_the_last_node_has_been_upgraded(first_turn: int) -> None:
    nodes = Nodes(2)
    nodes.journal.formats = {"old": 6, "not connected": 0}
    assert nodes.in_turn(4) == [1, BLOCK_MIN + 1, 2, BLOCK_MIN + 2]

    del nodes.journal.formats["old"]
    for allocator in nodes.allocators:
        allocator.poll()
    values = [BLOCK_MIN + 2, *nodes.draw(first_turn), *nodes.in_turn(6)]
    assert values == sorted(set(values))
