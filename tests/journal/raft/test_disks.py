"""Tests of the disk latency that members report to each other.

Goal: an unknown or stale latency counts as neither slow nor fast. Messages are compatible in both directions with
members of an older version, which do not report latency.
"""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from journal.raft.disks import FRESH_SECONDS, FsyncLatencies
from journal.raft.messages import ClockAnswer, Health, LinkReport, LinkState, decode_message, encode_message


class OldAnswer(msgspec.Struct, array_like=True, tag=8):
    """`ClockAnswer` in the older format, without disk latency."""

    number: int
    wall_us: int
    error_us: int


class Time(asyncio.BaseEventLoop):
    now = 1.0

    def time(self) -> float:
        return self.now


def test_clock_answer_is_compatible_with_the_older_format() -> None:
    assert msgspec.msgpack.decode(encode_message(ClockAnswer(1, 2, 3, 4)), type=OldAnswer) == OldAnswer(1, 2, 3)
    assert decode_message(msgspec.msgpack.encode(OldAnswer(1, 2, 3))) == ClockAnswer(1, 2, 3, -1)

    newest = ClockAnswer(1, 2, 3, health=Health({"n2": LinkReport(LinkState.SLOW, 1.0, 0.1)}, False, 0.0, 9.0, 7))
    assert msgspec.msgpack.decode(encode_message(newest), type=OldAnswer) == OldAnswer(1, 2, 3)
    assert decode_message(encode_message(newest)) == newest


@pytest.mark.parametrize(
    ("own_ms", "other_ms", "is_slower"),
    [(0.3, 0.1, False), (49, 1, False), (100, 1, True), (100, 40, False), (400, 100, True), (100, None, False)],
)
def test_disk_is_slower_only_by_a_clear_margin(own_ms: float, other_ms: float | None, is_slower: bool) -> None:
    time = Time()
    disks = FsyncLatencies(time, "n1", lambda: own_ms / 1000)
    disks.record("n2", -1 if other_ms is None else int(other_ms * 1000))
    assert disks.is_slower("n1", than="n2") == is_slower
    assert not disks.is_slower("n2", than="n1")
    time.now += FRESH_SECONDS
    assert disks.seconds("n2") is None
    assert not disks.is_slower("n1", than="n2")
    time.close()
