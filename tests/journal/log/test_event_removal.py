"""Tests of removing old events from the event log.

Goal: the log starts at the requested place, or at an earlier one after a crash, whichever steps of the removal reached
the disk. Retained events and their LSNs are unchanged. A reader of events that are being removed gets either those
events or IndexError. The journal keeps the events it needs, and adjudicates as if it had all of them.

Method: a simulated disk crashes before each single operation, with every kind of data loss. Reader tests use a real
directory, where file descriptors are reused.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import re
from pathlib import Path
from random import Random

import pytest

from journal.errors import NodeFatal
from journal.event import Outcome
from journal.log.event_log import EventLog
from journal.log.lookup import lsn_of, position_after, position_at_lsn
from journal.runtime.host import SystemDisk
from journal.runtime.replica import TransactionStatus
from tests.journal.cluster import SMALL, put, run, simulated
from tests.journal.log.test_event_log import DIRECTORY, append, append_large, filled, opened, positions
from tests.journal.runtime.test_replica import started
from tests.journal.simulated import Loss, SimulatedDisk


def test_removal_moves_the_log_start_and_leaves_the_rest_unchanged() -> None:
    disk = SimulatedDisk()
    log = filled(disk)
    everything = positions(log)
    lsns = {position: lsn_of(log, position) for position in range(1, log.position + 1)}
    places = log.beginnings()
    assert len(places) > 3
    assert [place.lsn for place in places] == [lsns[place.position + 1] for place in places]
    for place in places:
        log.remove_before(place)
        for found in (log, opened(disk)):
            assert (found.first_position, found.retained_after, found.first_lsn) == (
                place.position + 1,
                place.commit_ts,
                place.lsn,
            )
            assert positions(found, place.position + 1) == [each for each in everything if each[0] > place.position]
            assert next(found.verify()) == place.position + 1
            assert max(found.verify()) == found.position
            assert lsn_of(found, found.position) == lsns[found.position]
            for ask in (found.read, found.records, lambda position, log=found: lsn_of(log, position)):
                with pytest.raises(
                    IndexError, match=f"position {place.position} is not retained; the oldest is {place.position + 1}"
                ):
                    next(iter(ask(place.position)))  # type: ignore[call-overload]
            with pytest.raises(IndexError):
                position_at_lsn(found, place.lsn - 1)
            with pytest.raises(IndexError):
                position_after(found, place.commit_ts - 1)
            assert position_after(found, place.commit_ts) == place.position + 1
    assert log.beginnings() == []
    assert len([name for name in disk.names(DIRECTORY) if name.endswith(".log")]) >= 2
    append(log, 900, log.position + 1)
    list(opened(disk).verify())


def test_the_log_begins_with_a_whole_event() -> None:
    log = opened(SimulatedDisk())
    append(log, 1, 1, 2)
    append_large(log, 2, 12, 1500)
    for index in range(3, 60):
        append(log, index, log.position + 1, size=300)
    assert len(log.beginnings()) > 1
    for place in log.beginnings():
        assert place.position >= 3
    log.remove_before(log.beginnings()[0])
    assert next(log.read(log.first_position)).part == 0


@pytest.mark.parametrize("loss", list(Loss))
def test_removal_survives_a_crash_before_any_operation(loss: Loss) -> None:
    chance = Random(7)
    for operations in range(100):
        disk = SimulatedDisk()
        log = filled(disk)
        log.fsync()
        everything = positions(log)
        before, place = log.first_position, log.beginnings()[3]
        found: list[SimulatedDisk] = []
        disk.stop_after(operations, lambda disk=disk, found=found: found.append(disk.after_crash(chance, loss)))  # type: ignore[misc]
        log.remove_before(place)
        survivor = found[0] if found else disk.after_crash(chance, loss)
        again = opened(survivor)
        assert before <= again.first_position <= place.position + 1
        assert positions(again, again.first_position) == [
            each for each in everything if each[0] >= again.first_position
        ]
        list(again.verify())
        names = survivor.names(DIRECTORY)
        oldest = min(name for name in names if name.endswith(".log"))
        assert all(name[:17] >= oldest[:17] for name in names), "an index without its segment"
        if not found:
            break
    else:
        pytest.fail("removing takes more operations than that?")
    assert operations > 10


def test_a_disk_that_fails_stops_the_node_and_leaves_no_gap() -> None:
    for operation in ("remove", "synchronize_directory"):
        disk = SimulatedDisk()
        log = filled(disk)
        disk.fail(operation, 5, after=1, path="events")
        with pytest.raises(NodeFatal, match="cannot remove"):
            log.remove_before(log.beginnings()[3])
        list(opened(disk).verify())


def test_reader_of_removed_events_gets_index_error(tmp_path: Path) -> None:
    log = EventLog(SystemDisk(), str(tmp_path), segment_bytes=4096)
    for position in range(1, 400):
        append(log, position, position, size=100)
    reader = log.read(1)
    assert next(reader).position == 1
    log.remove_before(log.beginnings()[-1])
    others = [(tmp_path / f"other-{number}").open("wb") for number in range(30)]  # reuses the file descriptors
    read = [1]
    with pytest.raises(IndexError, match="is no longer retained"):
        read += [each.position for each in reader]
    assert read == list(range(1, len(read) + 1))
    for other in others:
        other.close()
    log.close()


def test_more_readers_than_open_files(tmp_path: Path) -> None:
    """Check that the least recently used file is not closed while a reader still uses it."""
    log = EventLog(SystemDisk(), str(tmp_path), segment_bytes=4096)
    for position in range(1, 1200):
        append(log, position, position, size=100)
    readers = [log.records(position, read_bytes=512) for position in range(1, 1000, 25)]
    for number, reader in enumerate(readers):
        assert next(reader).last == 25 * number + 1
    for number, reader in enumerate(readers):
        assert [next(reader).last for _ in range(20)] == list(range(25 * number + 2, 25 * number + 22))
    log.close()


def test_the_journal_keeps_what_it_needs() -> None:
    """Check that a proposal with an old snapshot is still rejected after a removal and a crash."""
    disk = SimulatedDisk()
    settings = dataclasses.replace(SMALL, window_us=100_000, event_segment_bytes=4096)

    async def work() -> None:
        replica, _ = await started(simulated(disk), settings)
        snapshots = [0]
        for number in range(1, 300):
            verdict = await replica.submit(put(number, snapshots[-1], b"%d" % number, value=b"x" * 400))
            assert verdict.committed
            snapshots.append(verdict.commit_ts)
            await asyncio.sleep(0.002)
        events, keeper = replica.events, replica.keeper
        places = events.beginnings()
        needed = [place for place in places if place.commit_ts > keeper.removable_through]
        assert needed
        with pytest.raises(ValueError, match="are needed"):
            await keeper.remove_events(needed[0])
        place = places[places.index(needed[0]) - 1]
        await keeper.remove_events(place)
        assert events.first_position == place.position + 1 > 100
        disk.crash(Random(3), Loss.EVERYTHING)
        replica.lifetime.running = False
        again, _ = await started(simulated(disk), settings)
        assert again.frontier.position == 299
        # The first event after each snapshot has left the window, whether or not it was removed.
        for position in (1, 50, place.position - 1, place.position, place.position + 1):
            verdict = await again.submit(put(1000 + position, snapshots[position], b"new"))
            assert verdict.outcome is Outcome.TOO_OLD, position
        assert (await again.submit(put(2000, snapshots[299], b"new"))).committed
        assert await again.resolve(5) is TransactionStatus.UNKNOWN
        await again.stop()

    run(work())


def test_an_empty_segment_is_not_offered_for_removal_forever() -> None:
    log = opened(SimulatedDisk())
    append(log, 1, 1)
    assert log.reserve(100_000)  # starts a segment, which stays empty because the next reservation is larger
    assert log.reserve(300_000)
    append(log, 2, 2)
    assert log.reserve(900_000)
    log.remove_before(log.beginnings()[-1])
    assert (log.first_position, log.beginnings()) == (2, [])


def cut(log: EventLog, before_us: int) -> None:
    if (found := log.cut_before(before_us)) is not None:
        log.begin_cut(found)()
        log.end_cut(found)


def test_a_cut_removes_the_older_records_and_keeps_the_places_of_the_others() -> None:
    disk = SimulatedDisk()
    log = filled(disk)
    everything, last = positions(log), log.position
    lsns = {position: lsn_of(log, position) for position in range(1, last + 1)}
    resumed = [found.place for found in log.records(last - 6)][0]
    for position in range(2, last - 5, 2):
        cut(log, position * 10)
        for found in (log, opened(disk)):
            first = found.first_position
            assert position <= first < position + 3  # a record has up to three events
            assert (found.retained_after, found.first_lsn) == (first * 10 - 10, lsns[first])
            assert positions(found, first) == [each for each in everything if each[0] >= first]
            assert list(found.verify()) == list(range(first, last + 1))
            assert found.find("time", 0) == found.find("lsn", lsns[first]) == (first, first * 10, lsns[first])
        files = [disk.open(f"{DIRECTORY}/{name}") for name in disk.names(DIRECTORY)]
        content = b"".join(file.read(file.size(), 0) for file in files)
        assert {int(key) for key in re.findall(rb"\x00\x01k(\d+)", content)} == set(range(first, last + 1))
    assert [found.place.lsn for found in log.records(last - 2, resumed)][-1] == log.lsn
    append(log, 900, last + 1)
    assert max(opened(disk).verify()) == last + 1


@pytest.mark.parametrize("loss", list(Loss))
@pytest.mark.parametrize("position", [45, 199])
def test_a_cut_survives_a_crash_before_any_operation(loss: Loss, position: int) -> None:
    chance = Random(7)
    for operations in itertools.count():
        disk = SimulatedDisk()
        log = opened(disk, 32768 if position > 100 else 4096)
        while log.position < (210 if position > 100 else 60):
            append_large(log, log.position + 1, 2 if position > 100 else 5, 10 if position > 100 else 100)
        log.fsync()
        everything = positions(log)
        found: list[SimulatedDisk] = []
        disk.stop_after(operations, lambda disk=disk, found=found: found.append(disk.after_crash(chance, loss)))  # type: ignore[misc]
        cut(log, position * 10)
        again = opened(found[0] if found else disk.after_crash(chance, loss))
        assert again.first_position in ((1, position) if found else (position,))
        assert positions(again, again.first_position) == [one for one in everything if one[0] >= again.first_position]
        list(again.verify())
        if not found:
            break
    assert operations > 6


def test_a_reader_that_a_cut_overtakes_skips_nothing(tmp_path: Path) -> None:
    log = EventLog(SystemDisk(), str(tmp_path), segment_bytes=4096)
    for position in range(1, 40):
        append(log, position, position, size=100)
    reader = log.read(1)
    read = [next(reader).position]
    cut(log, 350)
    with pytest.raises(IndexError, match="is no longer retained"):
        read.extend(each.position for each in reader)
    assert read == list(range(1, len(read) + 1))
