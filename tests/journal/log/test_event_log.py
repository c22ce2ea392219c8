"""Tests of the event log: contiguity, hash chain, reads from any position, and corruption detection.

Goal: appended events read back unchanged from any position, across segments, parts and restarts. After a crash, the log
is a prefix of what was written and reports where to resume. Corruption anywhere is reported with its location. `verify`
checks the hash chain.

Method: a simulated disk, with a list of events as the model.
"""

from __future__ import annotations

import errno
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from journal.errors import CorruptData, NodeFatal
from journal.event import Event, encode_writes
from journal.log.event_log import EventLog
from journal.runtime.host import SystemDisk
from tests.journal.simulated import Loss, SimulatedDisk
from tests.tiers import examples

DIRECTORY = "/data/events"
SEGMENT = f"{DIRECTORY}/events-0000000001.log"


def opened(disk: SimulatedDisk, segment_bytes: int = 4096) -> EventLog:
    return EventLog(disk, DIRECTORY, segment_bytes=segment_bytes)


def event(position: int, size: int = 20, part: int = 0, more: bool = False) -> Event:
    writes = [(b"\0\0\0\1\0\1k%d" % position, b"v" * size, 0)]
    return Event(position, position * 10, 1000 + position, (1, "u", "a"), [], [], part, more, [], False, writes)


def append(log: EventLog, raft_index: int, *positions: int, size: int = 20) -> None:
    log.append(raft_index, [event(position, size) for position in positions])


def append_large(log: EventLog, raft_index: int, parts: int, size: int) -> None:
    position = log.position + 1
    for part in range(parts):
        piece = event(position, size, part, part < parts - 1)
        log.append_part(raft_index, piece, encode_writes(piece.writes))


def positions(log: EventLog, start: int = 1) -> list[tuple[int, int]]:
    return [(each.position, each.part) for each in log.read(start)]


def filled(disk: SimulatedDisk) -> EventLog:
    log = opened(disk)
    raft_index = 0
    while log.position < 200:
        raft_index += 1
        if raft_index % 20 == 7:
            append_large(log, raft_index, 5, 1500)
        else:
            append(log, raft_index, *range(log.position + 1, log.position + 4))
    return log


def test_reads_back_from_any_position_and_links_the_chain() -> None:
    disk = SimulatedDisk()
    log = filled(disk)
    everything = positions(log)
    for start in range(1, log.position + 1):
        assert positions(log, start) == [pair for pair in everything if pair[0] >= start]
    previous = bytes(32)
    for each in log.read(1):
        assert each.previous_hash == previous
        previous = each.hash
    assert next(log.read(77)).previous_hash != b""
    assert list(log.read(log.position + 1)) == []
    assert max(log.verify()) == log.position
    assert len(disk.names(DIRECTORY)) > 5
    log.fsync()
    disk.crash(Random(0), Loss.EVERYTHING)
    again = opened(disk)
    assert positions(again) == everything
    assert (again.position, again.commit_ts, again.hash, again.raft_index) == (
        log.position,
        log.commit_ts,
        log.hash,
        log.raft_index,
    )
    list(again.verify())
    append(again, 900, again.position + 1)
    list(again.verify())


def test_history_by_timestamp() -> None:
    log = filled(SimulatedDisk())
    for after, through in [(0, 10**9), (55, 1000), (990, 1500), (1990, 5000), (700, 700)]:
        found = sorted({each.position for each in log.history(after, through)})
        assert found == [p for p in range(1, log.position + 1) if after < p * 10 <= through]


def test_index_file_may_be_missing_or_damaged() -> None:
    disk = SimulatedDisk()
    everything = positions(filled(disk))
    names = [name for name in disk.names(DIRECTORY) if name.endswith(".index")]
    disk.remove(f"{DIRECTORY}/{names[0]}")
    disk.flip(f"{DIRECTORY}/{names[1]}", 9)
    disk.open(f"{DIRECTORY}/{names[2]}").truncate(0)  # as after a power loss before the content was durable
    assert positions(opened(disk)) == everything


def test_reading_while_appending() -> None:
    log = opened(SimulatedDisk())
    append(log, 1, 1, 2)
    reader = log.read(1)
    assert next(reader).position == 1
    append(log, 2, 3)
    assert [each.position for each in reader] == [2]
    assert positions(log, 3) == [(3, 0)]


def test_incomplete_large_event_is_truncated_across_segments() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    append(log, 1, 1, 2)
    for part in range(9):
        piece = event(3, 1500, part, True)
        log.append_part(2, piece, encode_writes(piece.writes))
    assert positions(log) == [(1, 0), (2, 0)]
    again = opened(disk)
    assert (again.position, again.raft_index) == (2, 1)
    append_large(again, 2, 3, 10)
    assert positions(again) == [(1, 0), (2, 0), (3, 0), (3, 1), (3, 2)]
    list(again.verify())
    list(opened(disk).verify())


def test_segment_index_is_removed_before_the_segment_is_reopened_for_appends() -> None:
    disk = SimulatedDisk()
    log = opened(disk, 2048)
    append(log, 1, 1, 2)
    for part in range(6):
        piece = event(3, 900, part, more=True)
        log.append_part(2, piece, encode_writes(piece.writes))
    assert f"{SEGMENT[:-4]}.index".rsplit("/", 1)[1] in disk.names(DIRECTORY)
    disk.crash(Random(1), Loss.NOTHING)
    cut = opened(disk, 2048)  # drops the incomplete event's parts and all segments but the first
    disk.crash(Random(1), Loss.EVERYTHING)
    assert disk.names(DIRECTORY) == ["events-0000000001.index", "events-0000000001.log"]
    header, index = cut.files.read_index_file(1)
    assert header is not None  # only the copy of the header remains
    assert index is None
    assert cut.position == 2


def test_a_wrong_position_is_refused() -> None:
    log = opened(SimulatedDisk())
    with pytest.raises(NodeFatal, match="does not follow"):
        append(log, 1, 2)
    with pytest.raises(NodeFatal, match="is out of sequence"):
        log.append_part(1, event(1, part=1), b"\x90")


def test_position_not_retained() -> None:
    with pytest.raises(IndexError):
        list(opened(SimulatedDisk()).read(0))


@pytest.mark.parametrize("offset", range(0, 9000, 211))
def test_flipped_bit_anywhere_is_reported_with_its_location(offset: int) -> None:
    disk = SimulatedDisk()
    log = opened(disk, 10_000)
    while log.position < 60:
        append(log, log.position + 1, log.position + 1, size=100)
    log.fsync()
    disk.flip(SEGMENT, offset, offset % 8)
    with pytest.raises(CorruptData, match=r"events-\d+\.log at offset \d+"):
        list(opened(disk, 10_000).verify())


def test_a_replaced_event_breaks_the_chain() -> None:
    disk, other = SimulatedDisk(), SimulatedDisk()
    for each, size in ((disk, 20), (other, 21)):
        log = opened(each, 100_000)
        append(log, 1, 1, size=size)
        append(log, 2, 2)
    log = opened(disk, 100_000)
    forged = opened(other, 100_000)
    forged.hash = log.hash
    forged._segments[0] = log._segments[0]
    first = next(iter(forged.read(1)))
    assert first.writes[0][1] == b"v" * 21
    with pytest.raises(CorruptData, match="ends at position"):
        list(forged.verify())


def test_segments_start_small_and_double() -> None:
    disk = SimulatedDisk()
    for position in range(1, 28):
        log = opened(disk, 4 << 20)  # reopening must not enlarge a segment
        append(log, position, position, size=300_000)
        log.close()
    segments = [name for name in disk.names(DIRECTORY) if name.endswith(".log")]
    assert [disk.open(f"{DIRECTORY}/{name}").size() for name in segments] == [1 << 20, 2 << 20, 4 << 20, 4 << 20]
    assert [each.position for each in opened(disk, 4 << 20).read(1)] == list(range(1, 28))


def test_full_disk_and_io_errors() -> None:
    disk = SimulatedDisk(capacity_bytes=4096)
    log = opened(disk)
    while log.reserve(400):
        append(log, log.position + 1, log.position + 1)
    disk.capacity_bytes = None
    assert log.reserve(400)
    disk.fail("write", errno.EIO)
    with pytest.raises(NodeFatal, match="cannot write"):
        append(log, 1, log.position + 1)
    disk.fail("synchronize", errno.EIO)
    with pytest.raises(NodeFatal, match="cannot fsync"):
        log.fsync()


def test_events_stay_queued_after_a_failed_write() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for number in (1, 2, 3):
        log.append_later(number, [event(number, 200)])
    disk.fail("write", errno.ENOSPC)
    with pytest.raises(NodeFatal, match="cannot write"):
        log.write_behind()
    log.append_later(4, [event(4, 200)])
    log.write_behind()
    assert [each.position for each in log.read(1)] == [1, 2, 3, 4]


def test_reserve_does_not_wait_for_a_whole_large_event() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    parts = [event(1, 200, part=part, more=part < 99) for part in range(100)]
    log.append_parts_later(1, parts[0].position, lambda: ((each, encode_writes(each.writes)) for each in parts))
    while log.reserve(400) and log.open_part == 0:
        pass
    assert log.open_part == 1  # the segment was full, so one part was written
    disk.capacity_bytes = 0
    log._has_spare = False
    disk.remove(log._spare)
    assert not log.reserve(400)
    disk.capacity_bytes = None
    assert log.reserve(400)
    log.write_behind()
    append(log, 2, 2)
    assert positions(opened(disk))[-1] == (2, 0)


def test_space_is_reserved_for_queued_events() -> None:
    def fill(is_batched: bool) -> tuple[int, int]:
        """Append until the disk is full and return (number of events, largest number queued)."""
        log = opened(SimulatedDisk(capacity_bytes=12288))
        count = waited = 0
        while log.reserve(400):
            count += 1
            log.append_later(count, [event(count, 200)])
            if is_batched:
                log.write_behind()
            waited = max(waited, len(log._behind))
        log.write_behind()  # raises NodeFatal if an event does not fit
        assert log.position == count
        return count, waited

    (count, _), (count_behind, waited) = fill(True), fill(False)
    assert count == count_behind > 20
    assert waited > 5


def test_on_a_real_directory(tmp_path: object) -> None:
    log = EventLog(SystemDisk(), f"{tmp_path}/events", segment_bytes=16384)
    for index in range(1, 200):
        append(log, index, index, size=300)
    log.close()
    again = EventLog(SystemDisk(), f"{tmp_path}/events", segment_bytes=16384)
    assert [each.position for each in again.read(150)] == list(range(150, 200))
    assert max(again.verify()) == 199
    again.close()


@pytest.mark.long
@settings(max_examples=examples(200), deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from(["small", "large", "synchronize", "crash"]), st.integers(1, 6)), max_size=30),
    st.sampled_from(list(Loss)),
    st.integers(0, 2**16),
)
@example(  # a segment is finished, truncated and finished again, and the crash leaves its first index
    [
        *[("small", 4), ("large", 2), ("large", 1), ("small", 3), ("small", 5), ("large", 2)],
        *[("crash", 1), ("crash", 1), ("crash", 1), ("crash", 1)],
        *[("small", 1), ("small", 2), ("small", 6), ("large", 5), ("large", 4), ("crash", 1)],
        *[("small", 1), ("small", 1), ("small", 3), ("small", 1), ("small", 1), ("small", 1), ("crash", 1)],
    ],
    Loss.SOME,
    1,
)
def test_a_crash_leaves_a_prefix(steps: list[tuple[str, int]], loss: Loss, seed: int) -> None:
    chance = Random(seed)
    disk = SimulatedDisk()
    log = opened(disk, 2048)
    ends = {0: 0}
    durable, raft_index = 0, 0
    for step, count in steps:
        if step == "small":
            raft_index += 1
            append(log, raft_index, *range(log.position + 1, log.position + 1 + count), size=chance.randrange(400))
            ends[raft_index] = log.position
        elif step == "large":
            raft_index += 1
            append_large(log, raft_index, count, chance.randrange(1500))
            ends[raft_index] = log.position
        elif step == "synchronize":
            assert log.fsync() == log.raft_index
            durable = log.position
        else:
            disk.crash(chance, loss)
            log = opened(disk, 2048)
            assert log.position >= durable
            assert ends[log.raft_index] == log.position
            durable, raft_index = log.position, log.raft_index
        assert max(log.verify(), default=0) == log.position
        assert sorted({position for position, _ in positions(log)}) == list(range(1, log.position + 1))


# ---- compressed records ----


def _of_both_kinds(disk: SimulatedDisk, *, compressed: bool) -> EventLog:
    """Return a log with small records, large records, and parts of large events."""
    log = EventLog(disk, DIRECTORY, segment_bytes=50_000, compressed=compressed)
    for raft_index in range(1, 40):
        if raft_index % 5 == 0:
            append_large(log, raft_index, 3, 9_000)
        else:
            append(log, raft_index, *range(log.position + 1, log.position + 4), size=20 if raft_index % 2 else 6_000)
    return log


def test_compressed_records_have_the_same_content_in_less_space() -> None:
    """Check that positions, LSNs and hashes do not depend on the compression setting of reader or writer."""
    disks = SimulatedDisk(), SimulatedDisk()
    plain, packed = [_of_both_kinds(disk, compressed=place == 1) for place, disk in enumerate(disks)]
    for log in (plain, packed):
        assert max(log.verify()) == log.position
    said = [
        [[(each.event.hash, each.lsn, each.end_lsn) for each in record.events("log")] for record in log.records(1)]
        for log in (plain, packed)
    ]
    assert said[0] == said[1]
    assert [record.payload for record, *_ in plain.records(30)] == [record.payload for record, *_ in packed.records(30)]
    assert packed.find("lsn", packed.lsn - 1).position == packed.position
    assert len(disks[1].names(DIRECTORY)) < len(disks[0].names(DIRECTORY)) / 2
    packed.close()
    for compressed in (False, True):  # each setting continues a log written with the other
        log = EventLog(disks[1], DIRECTORY, segment_bytes=50_000, compressed=compressed)
        assert (log.position, log.hash) == (plain.position, plain.hash)
        for target in (log, plain):
            append(target, target.raft_index + 1, target.position + 1, size=8_000)
        assert log.hash == plain.hash
        assert log.lsn == plain.lsn
        assert max(log.verify()) == log.position
        log.close()


def test_corrupt_compressed_record_is_reported() -> None:
    disk = SimulatedDisk()
    log = EventLog(disk, DIRECTORY, segment_bytes=50_000, compressed=True)
    append(log, 1, 1, size=9_000)
    append(log, 2, 2, size=9_000)
    log.fsync()
    start = next(iter(log.records(1))).place.offset - 20
    file = disk.open(SEGMENT)
    file.write(bytes([file.read(1, start)[0] ^ 1]), start)
    with pytest.raises(CorruptData, match="checksum mismatch"):
        list(log.verify())


def test_a_crash_leaves_whole_compressed_records() -> None:
    chance = Random(5)
    for _ in range(30):
        disk = SimulatedDisk()
        log = EventLog(disk, DIRECTORY, segment_bytes=200_000, compressed=True)
        for raft_index in range(1, 8):
            append(log, raft_index, raft_index, size=chance.randint(10, 20_000))
            if raft_index == 3:
                log.fsync()
        disk.crash(chance, Loss.SOME)
        again = EventLog(disk, DIRECTORY, segment_bytes=200_000)
        assert 3 <= again.position <= 7
        assert again.raft_index == again.position
        assert max(again.verify()) == again.position
