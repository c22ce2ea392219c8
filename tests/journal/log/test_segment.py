"""Tests of reading and shrinking segment files.

Goal: a scan returns every durable record, and tells a torn tail from corruption. Method: records of known sizes on a
simulated disk are read in chunks of every size, cut at every offset, and damaged.
"""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

import pytest

from journal.errors import CorruptData
from journal.log.segment import (
    MARKER,
    OVERHEAD_BYTES,
    encode_record,
    read_record,
    read_stream,
    release_unused_space,
    scan,
)
from journal.runtime.host import SystemDisk
from tests.journal.simulated import SimulatedDisk

PATH = "/log/raft-1.log"
SEED = 1


def records(payloads: list[bytes], batch: int = 1) -> bytes:
    return b"".join([encode_record(SEED, 1, batch, index, 1, payload) for index, payload in enumerate(payloads)])


def disk_with(data: bytes) -> SimulatedDisk:
    disk = SimulatedDisk()
    disk.open(PATH, create=True).write(data, 0)
    return disk


def scanned(disk: SimulatedDisk, **options: int) -> list[bytes]:
    return [record.payload for record in scan(disk.open(PATH), PATH, SEED, last=True, **options)]


@pytest.mark.parametrize("zeros", [0, 1, 1000])
def test_a_read_may_end_anywhere_in_a_record(zeros: int) -> None:
    payloads = [b"x" * size for size in (0, 1, 70, 5, 300, 31)]
    disk = disk_with(records(payloads) + bytes(zeros))
    for read_bytes in range(OVERHEAD_BYTES, 700):
        assert scanned(disk, read_bytes=read_bytes) == payloads


def test_a_stream_that_ends_within_a_record_is_corrupt() -> None:
    data = records([b"x" * 40])
    assert [record.payload for record in read_stream(BytesIO(data), PATH, SEED)] == [b"x" * 40]
    for size in range(1, len(data)):
        with pytest.raises(CorruptData, match="ends within a record header|past the end"):
            list(read_stream(BytesIO(data[:size]), PATH, SEED))


def test_a_lost_sector_is_torn_only_if_no_later_batch_follows() -> None:
    sector = b"x" * (512 - OVERHEAD_BYTES)
    before = records([sector], batch=7) + bytes(512)
    decoys = [bytes([MARKER]) * 40]  # look like the starts of records
    assert scanned(disk_with(before + records(decoys, batch=8))) == [sector]
    with pytest.raises(CorruptData, match="fsynced later"):
        scanned(disk_with(before + records(decoys, batch=8) + records(decoys, batch=9)))


@pytest.mark.parametrize("size", [10, 2000, 100_000])
def test_releasing_unused_space_keeps_all_records(size: int) -> None:
    payloads = [b"x" * size, bytes(size)]
    disk = disk_with(records(payloads) + bytes(200_000))
    disk.open("/log/raft-spare.tmp", create=True)
    release_unused_space(disk, "/log")
    assert scanned(disk) == payloads
    assert 0 < disk.open(PATH).size() - len(records(payloads)) <= 512
    assert disk.names("/log") == ["raft-1.log"]


def test_a_later_batch_is_found_directly_after_a_false_marker() -> None:
    with pytest.raises(CorruptData, match="fsynced later"):
        scanned(disk_with(bytes(512) + bytes([MARKER]) + records([b"x"], batch=2)))


def test_zeros_in_the_payload_do_not_make_a_damaged_marker_a_torn_write() -> None:
    disk = disk_with(records([bytes(2000)]))
    disk.flip(PATH, 0)
    with pytest.raises(CorruptData, match="no record starts here"):
        scanned(disk)


@pytest.mark.parametrize("length", [None, 300])
def test_one_record_is_read_with_or_without_its_length(length: int | None) -> None:
    file = disk_with(records([b"", b"x" * 300, b"y"])).open(PATH)
    assert read_record(file, PATH, SEED, OVERHEAD_BYTES, length).payload == b"x" * 300


def test_a_log_without_a_segment_releases_its_spare_file(tmp_path: Path) -> None:
    (tmp_path / "1-spare.tmp").touch()
    release_unused_space(SystemDisk(), str(tmp_path))
    assert not any(tmp_path.iterdir())
