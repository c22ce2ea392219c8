"""Which members' disks stop writes, and which member pauses. Method: reports and a clock that the test sets."""

from __future__ import annotations

import msgspec
import pytest

from journal.raft.disks import FRESH_SECONDS
from journal.raft.free_space import UNLIMITED, FreeSpace
from journal.raft.messages import ClockAnswer, decode_message

RESERVE = 100


def space_of(own: int, others: dict[str, int], now: list[float], *, leads: bool) -> FreeSpace:
    space = FreeSpace("a", lambda: now[0])
    space.measure, space.voters, space.reserve_bytes = (lambda: own), (lambda: "abc"), RESERVE
    for name, room in others.items():
        space.record(name, room)
    space.refresh(leads=leads)
    return space


@pytest.mark.parametrize(
    ("own", "others", "leads", "refuses", "pauses"),
    [
        (9, {"b": 9, "c": -90}, True, False, False),
        (9, {"b": 9, "c": 9, "learner": -90}, True, False, False),
        (9, {"b": 0, "c": 0, "learner": 9}, True, True, False),
        (9, {"b": 0}, True, True, False),  # c is down, so b is needed
        (-10, {"b": 9, "c": 9}, True, False, False),  # until it has transferred the leadership
        (-50, {"b": 9, "c": 9}, True, True, False),
        (-10, {"b": 9, "c": 9}, False, False, False),
        (-60, {"b": 9, "c": 9}, False, False, True),
        (-60, {"b": 9, "c": 0}, False, True, False),  # it must receive the DROP TABLE
        (-60, {"b": 9}, False, True, False),  # it is needed for the quorum
        (-60, {}, False, True, True),  # it has just started
    ],
)
def test_decisions(own: int, others: dict[str, int], leads: bool, refuses: bool, pauses: bool) -> None:
    space = space_of(own, others, [0.0], leads=leads)
    assert (space.refuses_writes, space.must_pause) == (refuses, pauses)


def test_a_report_is_spent_only_once_and_expires() -> None:
    now = [0.0]
    space = space_of(1000, {"b": 50, "c": 30}, now, leads=True)
    space.left_bytes -= 40
    space.refresh(leads=True)
    assert (space.left_bytes, space.is_full("b"), space.is_full("c")) == (10, False, True)
    space.record("b", 25)
    space.refresh(leads=True)
    assert space.left_bytes == 25
    now[0] += 2 * FRESH_SECONDS
    assert space.room_bytes("b") is None


def test_a_member_that_reports_no_free_space_has_room() -> None:
    answer = decode_message(msgspec.msgpack.encode([8, 1, 2, 3, 4]))
    assert isinstance(answer, ClockAnswer)
    assert answer.room_bytes == UNLIMITED
