"""The data that replication slots retain, and when a slot is invalidated.

Goal: no data is removed that a slot within the limit still needs. A slot beyond the limit is marked as lost, and every
interface reports this.

Method: slots are placed at positions in a real event log, whose LSNs and commit timestamps serve as the model. A last
test uses a node that collects garbage every few seconds and has a small size limit for slots.
"""

from __future__ import annotations

import time
from typing import cast

import msgspec
import psycopg
import pytest

from frontend.stream.retention import OldestNeededEvent, SlotRetention
from frontend.stream.slots import Done, Slot, Slots
from journal.event import Outcome, Verdict
from journal.log.event_log import EventLog
from tests.journal.log.test_event_log import filled
from tests.journal.simulated import SimulatedDisk
from tests.server import Server

HOUR_US = 3_600_000_000


class SomeSlots:
    """An in-memory stub for `Slots` that needs no journal."""

    def __init__(self, *slots: Slot) -> None:
        self.slots = list(slots)

    def all(self) -> list[Slot]:
        return self.slots

    def invalidate(self, slot: Slot, reason: str, done: Done) -> None:
        self.slots[self.slots.index(slot)] = msgspec.structs.replace(slot, lost=reason)
        done(Verdict(Outcome.COMMITTED))


def located(log: EventLog) -> list[OldestNeededEvent]:
    """Return the start LSN and the commit timestamp of each event."""
    found = [each for record in log.records(1) for each in record.events("log")]
    return [OldestNeededEvent(each.lsn, each.event.commit_ts) for each in found]


def retention(log: EventLog, slots: SomeSlots, bytes_max: int, retention_us: int = HOUR_US) -> SlotRetention:
    return SlotRetention(cast("Slots", slots), log, bytes_max=bytes_max, retention_us=retention_us)


def test_slot_furthest_behind_determines_what_is_retained() -> None:
    log = filled(SimulatedDisk())
    places = located(log)
    assert retention(log, SomeSlots(), 0).needed() is None
    assert retention(log, SomeSlots(Slot("a", "", log.lsn)), 0).needed() is None
    inside, last = places[2].lsn + 5, places[-1].lsn
    slots = SomeSlots(Slot("a", "", last), Slot("b", "", inside), Slot("c", "", places[0].lsn, lost="long ago"))
    assert retention(log, slots, 0).needed() == places[2]


def test_slot_is_invalidated_only_beyond_both_size_limit_and_retention() -> None:
    log = filled(SimulatedDisk())
    places = located(log)
    begin, commit_ts = places[1]
    behind = log.lsn - begin
    soon, later = commit_ts + HOUR_US, commit_ts + HOUR_US + 1
    for bytes_max, now_us, status in (
        (behind, soon, "reserved"),
        (behind, later, "extended"),
        (behind - 1, soon, "unreserved"),
        (behind - 1, later, "unreserved"),
    ):
        slots = SomeSlots(Slot("a", "", begin))
        kept = retention(log, slots, bytes_max)
        assert kept.status(slots.slots[0], now_us) == status
        assert kept.safe_bytes(slots.slots[0]) == bytes_max - behind
        kept.invalidate_lagging(now_us)
        assert bool(slots.slots[0].lost) == (bytes_max < behind and now_us == later)
    assert kept.status(slots.slots[0], later) == "lost"


def test_no_slot_is_invalidated_with_unlimited_retention() -> None:
    log = filled(SimulatedDisk())
    slots = SomeSlots(Slot("a", "", located(log)[0].lsn))
    kept = retention(log, slots, 0, retention_us=0)
    kept.invalidate_lagging(1 << 62)
    assert kept.status(slots.slots[0], 1 << 62) == "reserved"


START = b"START_REPLICATION SLOT %s LOGICAL 0/0 (proto_version '1', publication_names 'p')"


@pytest.mark.release
def test_a_node_keeps_old_rows_for_a_slot_up_to_the_limit() -> None:
    with Server(retention_hours="0.0002", slot_bytes_max="100000") as node, node.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, v text)")
        connection.execute("ALTER TABLE t REPLICA IDENTITY FULL")
        connection.execute("CREATE PUBLICATION p FOR TABLE t")
        connection.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        connection.execute("INSERT INTO t VALUES (1, 'first')")
        connection.execute("UPDATE t SET v = 'second'")
        wait_for_status(connection, "extended")
        time.sleep(6)  # wait for a garbage collection run
        changes = "pg_logical_slot_peek_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
        updates = connection.execute(f"SELECT data FROM {changes} WHERE get_byte(data, 0) = ascii('U')").fetchall()
        assert [b"first" in data and b"second" in data for (data,) in updates] == [True]
        connection.execute("INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(2, 200) g")
        wait_for_status(connection, "lost")
        shown = "SELECT restart_lsn, safe_wal_size, conflicting FROM pg_replication_slots"
        assert connection.execute(shown).fetchone() == (None, None, True)
        with psycopg.connect(f"{node.dsn} replication=database", autocommit=True) as consumer:
            refused = consumer.pgconn.exec_(START % b"s")
            assert b"requested WAL segment 000000010000000000000001 has already been removed" in refused.error_message
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="slot_bytes_max"):
            connection.execute(f"SELECT * FROM {changes}")
        connection.execute("SELECT pg_drop_replication_slot('s')")


def wait_for_status(connection: psycopg.Connection[tuple[object, ...]], status: str) -> None:
    deadline = time.monotonic() + 30
    while connection.execute("SELECT wal_status FROM pg_replication_slots").fetchone() != (status,):
        assert time.monotonic() < deadline
        time.sleep(0.1)
