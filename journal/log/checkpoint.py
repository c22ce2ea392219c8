"""The checkpoint: a second copy of what a replica needs in order to continue after damage to its logs.

A log alone cannot show that its end is missing, because a truncated or outdated file looks like a shorter log. The
checkpoint says how far both logs were durable. It also has what cannot be computed across a damaged record: the end of
the hash chain, the membership, the term and the vote, and copies of the small files.

It is written after each fsync of the event log, about every two seconds, and at a clean stop. Nothing needs it while
the logs are sound, so it is overwritten in place, which works on a full disk, and it is ignored if it is damaged.
"""

from __future__ import annotations

import logging
from contextlib import closing

import msgspec

from journal.disk_files import DISK_FULL, decode_checked, encode_checked, fatal_io, read_file, reading, remove_durably
from journal.environment import Disk
from journal.errors import CorruptData
from journal.log.event_segments import SegmentHeader
from journal.log.raft_log import LogPoint
from journal.log.snapshot import NOTHING, Snapshot

logger = logging.getLogger(__name__)

FILE_NAME = "checkpoint"
_LENGTH_BYTES = 4


class Checkpoint(msgspec.Struct, array_like=True):
    """What was durable at one time.

    Attributes:
        snapshot: An applied Raft entry, and the end of the event log after it.
        point: A point of the Raft log at or after that entry.
        beginning: The header of the oldest segment of the event log.
        files: The contents of small files, by their paths within the replica's directory.
    """

    snapshot: Snapshot
    point: LogPoint
    beginning: SegmentHeader | None = None
    files: dict[str, bytes] = msgspec.field(default_factory=dict)


def load_checkpoint(disk: Disk, directory: str) -> Checkpoint:
    """Read the checkpoint. If it is missing or damaged, return one that claims nothing. Raises OSError."""
    path = f"{directory}/{FILE_NAME}"
    try:
        with reading(path):
            content = read_file(disk, path)

        # The file is overwritten in place, so the end of a longer checkpoint may follow the content.
        end = _LENGTH_BYTES + int.from_bytes(content[:_LENGTH_BYTES], "little")
        return decode_checked(path, content[_LENGTH_BYTES:end], Checkpoint)
    except FileNotFoundError:
        pass  # A new directory has none, nor has one of an earlier release.
    except CorruptData as error:
        logger.warning("%s; the next checkpoint replaces it", error)
    return Checkpoint(NOTHING, LogPoint())


def write_checkpoint(disk: Disk, directory: str, checkpoint: Checkpoint) -> None:
    """Durably replace the checkpoint, or remove it if the disk is too full for that. Raises NodeFatal."""
    path, content = f"{directory}/{FILE_NAME}", encode_checked(checkpoint)
    with fatal_io(f"cannot write {path}"):
        try:
            with closing(disk.open(path, create=True)) as file:
                is_new = not file.size()
                file.write(len(content).to_bytes(_LENGTH_BYTES, "little") + content, 0)
                file.fsync()
            if is_new:
                disk.fsync_directory(directory)
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            remove_checkpoint(disk, directory)  # it may say that the Raft log is closed


def remove_checkpoint(disk: Disk, directory: str) -> None:
    """Durably remove the checkpoint, before a change that it would undo or take for damage. Raises NodeFatal."""
    remove_durably(disk, f"{directory}/{FILE_NAME}")
