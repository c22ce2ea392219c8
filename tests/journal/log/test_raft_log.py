"""Tests of the Raft log on a disk that loses unsynced writes, and on one that corrupts data or fails.

Goal: durable data is never lost or changed undetected. Repeated appends are idempotent. A torn tail is truncated, and
corruption is reported with its location.

Method: a simulated disk (`tests.journal.simulated`) loses unsynced sectors, flips bits and fails writes. A list
serves as the model of the log, with crashes at random points.
"""

from __future__ import annotations

import errno
import socket
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from journal.errors import CorruptData, NodeFatal
from journal.event import EntryKind, UnknownFormat
from journal.log.raft_log import RaftLog
from journal.runtime.host import SystemDisk
from tests.journal.simulated import Loss, SimulatedDisk, SimulatedFile
from tests.tiers import examples

DIRECTORY = "/data/raft"
SEGMENT = f"{DIRECTORY}/raft-0000000001.log"


def opened(disk: SimulatedDisk, segment_bytes: int = 4096, tail_bytes: int = 200) -> RaftLog:
    return RaftLog(disk, DIRECTORY, segment_bytes=segment_bytes, tail_bytes=tail_bytes)


def contents(log: RaftLog) -> list[tuple[bytes, int, int]]:
    return log[0 : len(log)]  # type: ignore[no-any-return]


def test_survives_reopening_with_term_and_vote() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 100):
        log.add(b"\x10" + b"x" * index, index, 3)
    log.setCurrentTerm(4, "node-2")
    log.fsync()
    assert log.durable_index == 99
    disk.crash(Random(1), Loss.EVERYTHING)
    again = opened(disk)
    assert contents(again) == [(b"\x10" + b"x" * index, index, 3) for index in range(1, 100)]
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (4, "node-2")
    assert again[-1] == (b"\x10" + b"x" * 99, 99, 3)
    assert again.indices_of_kind(0x10, 5) == [1, 2, 3, 4, 5]


def test_entry_larger_than_a_segment() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    log.add(b"a" * 20_000, 1, 1)
    log.add(b"b", 2, 1)
    log.fsync()
    assert contents(opened(disk)) == [(b"a" * 20_000, 1, 1), (b"b", 2, 1)]


def test_a_closed_log_still_knows_its_terms() -> None:
    log = opened(SimulatedDisk())
    for index in range(1, 6):
        log.add(b"a" * 3000, index, index)
        log.fsync()
    log.close()
    assert list(map(log.term_of, range(1, 6))) == [1, 2, 3, 4, 5]


def test_on_a_real_directory(tmp_path: object) -> None:
    directory = f"{tmp_path}/raft"
    log = RaftLog(SystemDisk(), directory, segment_bytes=8192)
    for index in range(1, 300):
        log.add(b"e%d" % index, index, 1)
        if index % 50 == 0:
            log.fsync()
            log.prepare()
    log.close()
    again = RaftLog(SystemDisk(), directory, segment_bytes=8192)
    assert contents(again) == [(b"e%d" % index, index, 1) for index in range(1, 300)]
    again.close()


def test_repeated_append_keeps_acknowledged_entries() -> None:
    log = opened(SimulatedDisk())
    for index in range(1, 11):
        log.add(b"%d" % index, index, 1)
    log.fsync()
    before = contents(log)
    # Repeat a message with entries 4 and 5, after which pysyncobj believes that the log ends at 5.
    log.deleteEntriesFrom(3)
    assert log[-1][1] == 3
    log.add(b"4", 4, 1)
    log.add(b"5", 5, 1)
    assert log[-1] == (b"5", 5, 1)
    assert len(log) == 5
    log.restore_hidden()
    assert contents(log) == before
    assert not log.dirty


def test_conflicting_append_truncates_also_across_segments_and_restarts() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 41):
        log.add(b"old%d" % index + b"." * 200, index, 1)
    log.fsync()
    log.deleteEntriesFrom(9)
    log.add(b"new10", 10, 2)
    log.restore_hidden()
    expected = [(b"old%d" % index + b"." * 200, index, 1) for index in range(1, 10)] + [(b"new10", 10, 2)]
    assert contents(log) == expected
    log.add(b"new11", 11, 2)
    log.fsync()
    disk.crash(Random(1), Loss.EVERYTHING)
    again = opened(disk)
    assert contents(again) == [*expected, (b"new11", 11, 2)]
    assert again.entry(9)[1] == 9


def test_compaction_drops_whole_segments_and_keeps_the_rest() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 101):
        log.add(b"x" * 100, index, 1)
    log.setCurrentTerm(7, None)
    log.fsync()
    log.compact(60)
    assert 1 < log.first_index <= 60
    first = log.first_index
    assert log[0][1] == first
    assert log[-1][1] == 100
    disk.crash(Random(0), Loss.NOTHING)
    again = opened(disk)
    assert again.first_index == first
    assert [entry[1] for entry in contents(again)] == list(range(first, 101))
    assert again.getCurrentTerm() == 7
    again.compact(10**9)
    assert again[-1][1] == 100


def test_compaction_passes_segments_that_a_truncation_left_empty() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 101):
        log.add(b"x" * 100, index, 1)
    log.add(b"new", 10, 2)
    log.fsync()
    log.compact(10)
    assert contents(log) == [(b"new", 10, 2)]
    assert len([name for name in disk.names(DIRECTORY) if name.endswith(".log")]) == 1
    assert contents(opened(disk)) == [(b"new", 10, 2)]


def test_a_crash_during_compaction_may_leave_an_empty_segment_first() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 101):
        log.add(b"x" * 100, index, 1)
    log.add(b"new", 10, 2)
    log.close()
    disk.remove(SEGMENT)
    assert contents(opened(disk)) == [(b"new", 10, 2)]


def test_a_hole_in_the_sequence_is_refused() -> None:
    log = opened(SimulatedDisk())
    log.add(b"1", 1, 1)
    with pytest.raises(NodeFatal, match="does not follow"):
        log.add(b"3", 3, 1)


def damaged_log() -> SimulatedDisk:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=16384)
    for index in range(1, 21):
        log.add(bytes([index]) * 90, index, 1)
        log.fsync()
    return disk


@pytest.mark.parametrize("offset", range(0, 2500, 37))
def test_flipped_bit_anywhere_is_reported_with_its_location(offset: int) -> None:
    disk = damaged_log()
    disk.flip(SEGMENT, offset, offset % 8)
    with pytest.raises(CorruptData, match=r"raft-0000000001\.log at offset \d+"):
        opened(disk, segment_bytes=16384)


def test_bit_flipped_after_opening_is_reported_on_reading() -> None:
    disk = damaged_log()
    log = opened(disk, segment_bytes=16384)
    disk.flip(SEGMENT, 1000)
    with pytest.raises(CorruptData):
        contents(log)


def test_missing_segment_is_reported() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 101):
        log.add(b"x" * 100, index, 1)
    log.fsync()
    disk.remove(f"{DIRECTORY}/raft-0000000002.log")
    with pytest.raises(CorruptData, match="is missing"):
        opened(disk)


def test_a_zeroed_sector_in_the_middle_is_not_taken_for_a_torn_end() -> None:
    disk = damaged_log()
    disk.open(SEGMENT).write(bytes(512), 1024)
    with pytest.raises(CorruptData, match="followed by records that were fsynced later"):
        opened(disk, segment_bytes=16384)


def test_an_earlier_release_refuses_a_log_that_this_one_has_opened() -> None:
    disk = SimulatedDisk()
    earlier_release = patch("journal.log.raft_log.FORMAT_VERSION", 1)
    with earlier_release:
        log = opened(disk)
        log.add(b"\x10entry", 1, 1)
        log.fsync()
    assert opened(disk).entry(1) == opened(disk).entry(1) == log.entry(1)
    with earlier_release, pytest.raises(UnknownFormat, match="Raft log format 2, expected 1"):
        opened(disk)


def test_newer_format_is_refused() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    log._write(9, 1, 1, b"from the future")
    log.fsync()
    with pytest.raises(UnknownFormat, match="unknown kind 9"):
        opened(disk)


def test_reserve_reports_a_full_disk_without_losing_data() -> None:
    disk = SimulatedDisk(capacity_bytes=4096 * 2)
    log = opened(disk)
    index = 0
    while log.reserve(100):
        index += 1
        log.add(b"x" * 100, index, 1)
        log.fsync()
    assert index >= 30
    assert not log.reserve(100)
    assert len(contents(opened(disk))) == index
    disk.capacity_bytes = None
    assert log.reserve(100)
    log.add(b"more", index + 1, 1)
    log.fsync()


@pytest.mark.parametrize(("operation", "code"), [("write", errno.EIO), ("write", errno.ENOSPC)])
def test_failed_write_stops_the_node(operation: str, code: int) -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    log.add(b"1", 1, 1)
    disk.fail(operation, code)
    with pytest.raises(NodeFatal, match="cannot write"):
        log.flush()


def test_failed_fsync_stops_the_node() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    log.add(b"1", 1, 1)
    disk.fail("synchronize", errno.EIO)
    with pytest.raises(NodeFatal, match="cannot fsync"):
        log.fsync()


def test_zeros_are_written_ahead_once_for_many_entries() -> None:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=1 << 20)
    written: list[tuple[int, int]] = []
    write = type(log.file).write

    def noted(file: SimulatedFile, data: bytes, offset: int) -> None:
        written.append((offset, len(data)))
        write(file, data, offset)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(log.file), "write", noted)
        for index in range(1, 601):
            log.add(b"x" * 1000, index, 1)
            log.fsync()
    ahead = [length for _, length in written if length > 2000]
    assert [length // 1024 for length in ahead] == [257, 257, 257]  # 600 entries are 600 kB, in three steps of 256 KiB
    assert len(written) == 600
    assert all(after[0] > before[0] for before, after in zip(written, written[1:], strict=False))
    disk.crash(Random(1), Loss.EVERYTHING)
    assert contents(opened(disk, segment_bytes=1 << 20)) == [(b"x" * 1000, index, 1) for index in range(1, 601)]


def test_zeros_ahead_end_with_the_segment() -> None:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=10_000)
    for index in range(1, 30):
        log.add(b"x" * 1000, index, 1)
        log.fsync()
    assert [disk.open(f"{DIRECTORY}/raft-{number:010d}.log").size() for number in (1, 2, 3, 4)] == [10_000] * 4


@pytest.mark.parametrize("with_spare", [False, True])
def test_segments_start_small_and_double(with_spare: bool) -> None:
    disk = SimulatedDisk()
    for index in range(1, 28):
        log = opened(disk, 4 << 20)  # reopening must not enlarge a segment
        log.add(b"x" * 300_000, index, 1)
        if with_spare:
            log.prepare()
        log.close()
    segments = [name for name in disk.names(DIRECTORY) if name.endswith(".log")]
    assert [disk.open(f"{DIRECTORY}/{name}").size() for name in segments] == [1 << 20, 2 << 20, 4 << 20, 4 << 20]
    assert len(opened(disk, 4 << 20)) == 27


def test_spare_segment_is_used() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    for index in range(1, 60):
        log.add(b"x" * 100, index, 1)
        log.fsync()
        log.prepare()
    assert len(contents(opened(disk))) == 59


# ---- model ----

operations = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(0, 700)),
        st.tuples(st.just("replace"), st.integers(1, 6)),
        st.tuples(st.just("repeat"), st.integers(1, 6)),
        st.tuples(st.just("synchronize"), st.just(0)),
        st.tuples(st.just("vote"), st.integers(1, 5)),
        st.tuples(st.just("compact"), st.integers(1, 12)),
        st.tuples(st.just("prepare"), st.just(0)),
        st.tuples(st.just("crash"), st.integers(0, 2**16)),
    ),
    max_size=40,
)


@pytest.mark.long
@settings(max_examples=examples(300), deadline=None)
@given(operations, st.sampled_from(list(Loss)))
def test_against_a_list_with_crashes(given: list[tuple[str, int]], loss: Loss) -> None:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=2048)
    model: list[tuple[bytes, int, int]] = []
    first, durable, term = 1, 0, 1
    vote: str | None = None
    states: list[tuple[list[tuple[bytes, int, int]], int, str | None]] = [([], 0, None)]
    for operation, argument in given:
        if operation == "append":
            model.append((bytes([len(model) % 251 + 1]) * argument + b"!", len(model) + 1, term))
            log.add(*model[-1])
        elif operation in ("replace", "repeat") and len(model) - argument >= max(first, 1):
            start = len(model) - argument
            log.deleteEntriesFrom(start - log.first_index + 1)
            if operation == "replace":
                term += 1
                log.setCurrentTerm(term, None)
                states.append((list(model), term, None))
                del model[start:]
                model.append((b"replaced", start + 1, term))
                durable = min(durable, start)
                log.add(*model[-1])
            else:
                log.add(*model[start])
            log.restore_hidden()
        elif operation == "synchronize":
            log.fsync()
            durable = len(model)
        elif operation == "vote":
            term += argument
            vote = f"node-{argument}"
            log.setCurrentTerm(term, vote)
            log.fsync()
            durable = len(model)
        elif operation == "compact":
            log.compact(min(durable, len(model) - argument))
            first = log.first_index
        elif operation == "prepare":
            log.prepare()
        elif operation == "crash":
            disk.crash(Random(argument), loss)
            log = opened(disk, segment_bytes=2048)
            survived = contents(log)
            first = log.first_index
            # A crash leaves one of the states that the log has been in since the last fsync.
            found = (model[: first - 1] + survived, log.getCurrentTerm(), log.getVotedForNodeId())
            assert found in states
            model, _, vote = found
            durable = len(model)
            term = max(term, log.getCurrentTerm())
            states = [found]
        states.append((list(model), log.getCurrentTerm(), log.getVotedForNodeId()))
        if not log.dirty:
            states = states[-1:]
        assert contents(log) == model[first - 1 :] if model else not len(log)
        if model:
            assert log[-1] == model[-1]


@pytest.mark.parametrize("restarts", [0, 1, 3])
def test_the_first_records_after_a_restart_may_be_torn(restarts: int) -> None:
    """Check torn writes, including those where a later sector survives and the first does not."""
    for seed in range(60):
        disk = SimulatedDisk()
        log = opened(disk)
        for index in range(1, 11):
            log.add(b"a" * 60, index, 1)
            log.fsync()
        for _ in range(restarts):
            log = opened(disk)
        for index in range(11, 31):
            log.add(b"b" * 60, index, 1)
        log.flush()
        disk.crash(Random(seed), Loss.SOME)
        again = opened(disk)
        assert 10 <= again.last_index <= 30
        assert [entry[0][:1] for entry in contents(again)] == [b"a"] * 10 + [b"b"] * (again.last_index - 10)


def test_importing_pysyncobj_leaves_the_socket_module_intact() -> None:
    assert socket.inet_ntop(socket.AF_INET, bytes(4)) == "0.0.0.0"


def test_lookups_agree_with_a_list() -> None:
    terms = [1, 1, 1, 2, 4, 4, 4, 4]
    entries = [(b"x" * 100, index, term) for index, term in enumerate(terms, 1)]
    log = opened(SimulatedDisk())
    for entry in entries:
        log.add(*entry)
    log.fsync()
    for place, (_, index, term) in enumerate(entries):
        assert (log[place], log.term_of(index)) == (entries[place], term)
        assert log.first_of_term(index) == terms.index(term) + 1
        for stop in range(len(entries) + 2):
            assert log[place:stop] == entries[place:stop]
        for size, count in ((0, 1), (100, 1), (101, 2), (10_000, 100)):
            assert log.entries_within(index, size) == entries[place : place + count]


def test_the_newest_entries_are_read_from_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    log = opened(SimulatedDisk(), tail_bytes=200)
    for index in range(1, 6):
        log.add(b"x" * 100, index, 1)
    log.fsync()
    reads, read = [], SimulatedFile.read
    monkeypatch.setattr(SimulatedFile, "read", lambda *given: reads.append(given) or read(*given))
    assert (len(contents(log)), len(reads)) == (5, 3)


def test_every_change_of_the_memberships_has_a_new_version() -> None:
    log, membership = opened(SimulatedDisk()), bytes([EntryKind.MEMBERSHIP])
    versions = {log.memberships_version}
    for change, expected in (
        (lambda: log.add(membership, 1, 1), [1]),
        (lambda: log.add(membership, 2, 1), [1, 2]),
        (lambda: log.add(b"x", 2, 2), [1]),
        (lambda: (log.seal(), log.add(membership, 3, 2), log.fsync()), [1, 3]),
        (lambda: log.compact(3), [3]),
        (lambda: log.begin_after(9, 3), []),
    ):
        change()
        assert log.memberships == expected
        assert log.memberships_version not in versions
        versions.add(log.memberships_version)


def test_a_prepared_segment_is_usable_on_a_full_disk() -> None:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=16384)
    for index, files_count in ((1, 1), (2, 2)):  # less than half full, and then more
        log.add(b"x" * 7000, index, 1)
        log.fsync()
        log.prepare()
        assert len(disk.names(DIRECTORY)) == files_count
    disk.capacity_bytes = disk.used_bytes()
    assert log.reserve(7000)


@pytest.mark.parametrize("size", range(3900, 4096, 16))
def test_a_reserved_entry_needs_no_further_space(size: int) -> None:
    disk = SimulatedDisk()
    log = opened(disk, segment_bytes=16384)
    log.add(b"x" * 12288, 1, 1)
    assert log.reserve(size)
    disk.capacity_bytes = disk.used_bytes()
    log.add(b"y" * size, 2, 1)
    log.fsync()
    assert b"y" * size in disk.open(log.path).read(16384, 0)


def test_the_first_entry_can_be_replaced() -> None:
    log = opened(SimulatedDisk())
    for term in (1, 2):
        log.add(b"x", 1, term)
        assert log[0] == (b"x", 1, term)


def test_recovered_records_are_fsynced_although_the_disk_is_full() -> None:
    disk = SimulatedDisk()
    log = opened(disk)
    log.add(b"written", 1, 1)
    log.flush()  # The process dies before its fsync.
    disk.fail("allocate", errno.ENOSPC)
    assert opened(disk).durable_index == 1
    disk.crash(Random(1), Loss.EVERYTHING)
    assert contents(opened(disk)) == [(b"written", 1, 1)]


def test_an_fsync_that_fails_for_lack_of_space_stops_the_recovery() -> None:
    disk = SimulatedDisk()
    opened(disk)
    disk.fail("synchronize", errno.ENOSPC)
    with pytest.raises(NodeFatal, match="cannot prepare"):
        opened(disk)


def test_a_segment_without_a_header_stays_removed_after_another_crash() -> None:
    """If it came back, a torn write in the segment before it would count as corruption."""
    disk = SimulatedDisk()
    log = opened(disk)
    log.add(b"first", 1, 1)
    log.fsync()
    disk.open(f"{DIRECTORY}/raft-0000000002.log", create=True).allocate(4096)
    disk.fsync_directory(DIRECTORY)
    log = opened(disk)
    log.add(b"x" * 2000, 2, 1)
    log.flush()
    for seed in range(20):
        assert opened(disk.after_crash(Random(seed), Loss.SOME))[0] == (b"first", 1, 1)
