"""Tests of event log lookup by LSN and by timestamp.

Goal: an event's LSN does not depend on where or how its log was written, and each LSN maps back to its event.

Method: the same events are written to logs that differ in records, segments and restarts. The model is the running sum
of the encoded event sizes.
"""

from __future__ import annotations

import msgspec
import pytest

from journal.event import decode_event_head
from journal.log import event_log, event_segments
from journal.log.event_log import FIRST_LSN, EventLog, LocatedEvent
from journal.log.event_records import EVENT_PREFIX_BYTES, bodies_of
from journal.log.lookup import lsn_of, position_after, position_at_lsn
from tests.journal.log.test_event_log import DIRECTORY, append, event, filled, opened
from tests.journal.simulated import SimulatedDisk


def starts(log: EventLog) -> dict[int, int]:
    """Return the expected LSN of each position, computed from the sizes of the encoded events."""
    lsn, found = FIRST_LSN, {}
    for record in log.records(1):
        for _, body in bodies_of("", record.record):
            found.setdefault(decode_event_head(body).position, lsn)
            lsn += EVENT_PREFIX_BYTES + len(body)
    return found | {log.position + 1: lsn}


def test_each_position_has_an_lsn_that_leads_back_to_it() -> None:
    disk = SimulatedDisk()
    log = filled(disk)
    expected = starts(log)
    log.fsync()
    for each in (log, opened(disk)):
        assert {position: lsn_of(each, position) for position in expected} == expected
        assert each.lsn == expected[each.position + 1]
        for position in range(1, each.position + 1):
            assert position_at_lsn(each, expected[position]) == position
            assert position_at_lsn(each, expected[position + 1] - 1) == position
        assert position_at_lsn(each, each.lsn) == position_at_lsn(each, each.lsn + 99) == each.position + 1


def test_lsns_do_not_depend_on_how_the_log_was_written() -> None:
    source = filled(SimulatedDisk())
    copy = opened(SimulatedDisk(), segment_bytes=20_000)
    for found in source.records(1):
        copy.append_record("source", found.record.kind, found.record.index, found.record.payload)
    assert starts(copy) == starts(source)
    assert [lsn_of(copy, position) for position in (1, 7, 90, 201)] == [
        lsn_of(source, position) for position in (1, 7, 90, 201)
    ]
    one_by_one, together = opened(SimulatedDisk()), opened(SimulatedDisk())
    append(together, 1, *range(1, 50))
    for position in range(1, 50):
        append(one_by_one, position, position)
    assert starts(one_by_one) == starts(together)


def test_log_without_lsns_in_segment_headers_gets_the_same_lsns(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimulatedDisk()
    encode = msgspec.msgpack.encode

    def encode_without_lsn(item: object) -> bytes:
        if isinstance(item, event_segments.SegmentHeader):
            return encode(list(msgspec.structs.astuple(item)[:-1]))
        return encode(item)

    with monkeypatch.context() as patch:
        patch.setattr(event_log.msgspec.msgpack, "encode", encode_without_lsn)
        log = filled(disk)
    expected = starts(log)
    log.fsync()
    for name in disk.names(DIRECTORY):
        if name.endswith(".index"):
            disk.remove(f"{DIRECTORY}/{name}")
    again = opened(disk)
    assert {position: lsn_of(again, position) for position in expected} == expected
    append(again, 900, again.position + 1)
    assert lsn_of(again, again.position) == expected[again.position]


def test_truncated_event_does_not_affect_lsns() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    append(log, 1, 1, 2)
    before = log.lsn
    for part in range(9):
        log.append_part(2, event(3, 900, part, more=True), msgspec.msgpack.encode([]))
    assert log.lsn == before
    assert opened(disk).lsn == before


def test_append_callback_receives_events_with_their_lsns() -> None:
    log = opened(SimulatedDisk())
    told: list[LocatedEvent] = []
    log.on_append = told.extend
    append(log, 1, 1, 2, 3)
    append(log, 2, 4)
    assert {item.event.position: item.lsn for item in told} | {5: told[-1].end_lsn} == starts(log)


def test_lookup_by_timestamp() -> None:
    log = filled(SimulatedDisk())
    assert [position_after(log, stamp) for stamp in (0, 10, 15, 1999, 2000, 10**9)] == [
        1,
        2,
        2,
        200,
        201,
        log.position + 1,
    ]
