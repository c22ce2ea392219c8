"""Copies a running cluster as it was at a past time: a backup into a scratch directory, and a restore from there.

This module runs as a process of its own, because replaying a journal would stall the event loop that routes
connections. It reads a `CopyOrder` from standard input, and prints a `Failure` if the copy fails. It exits when
standard input closes, so it never outlives the service.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

import msgspec

from deploy.admin.api import borrow_checkpoint
from deploy.backup.create import BackupWriter
from deploy.backup.encryption import EncryptingTarget
from deploy.backup.planning import RestorePoint
from deploy.backup.restore import restore
from deploy.backup.target import BeforeFirstEvent, DirectoryTarget, Unreachable
from deploy.config import Config
from deploy.service.clusters import CopyOrder, Failure
from journal.errors import BorealError
from storage.base_snapshot import fsync_directory


def copy(order: CopyOrder) -> None:
    """Create the data directory of the copy, unless the source was still empty at that time.

    Raises:
        Unreachable: The source's journal no longer reaches back to that time.
        BorealError, OSError: The source is damaged or not running, or the disk is full.
    """
    source = Path(order.source_directory)
    target = EncryptingTarget(DirectoryTarget(Path(order.scratch_directory) / "backup"))
    # A checkpoint of the present tables is of no use for an earlier time, but the source's own base snapshot is.
    with borrow_checkpoint(source, oldest=True) as base:
        writer = BackupWriter(target, source)
        writer.advance_to_now()
        if base.exists():
            writer.put_base(base)
    if writer.newest is None:
        if base.exists():
            raise Unreachable("the source's journal holds no events")
        return
    point = RestorePoint(commit_ts=min(order.timestamp_us, writer.newest.commit_ts))
    config = Config(data_directory=order.data_directory, journal_segment_bytes=order.journal_segment_bytes)
    try:
        restore(target, config, point, is_recent=False, progress=lambda *_: None)
    except BeforeFirstEvent:
        shutil.rmtree(order.data_directory)
        fsync_directory(Path(order.data_directory).parent)


def _exit_with_service() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def main() -> None:
    """Carry out the order on standard input."""
    order = msgspec.json.decode(sys.stdin.buffer.readline(), type=CopyOrder)
    threading.Thread(target=_exit_with_service, daemon=True).start()
    os.nice(10)
    tempfile.tempdir = order.scratch_directory  # rows must not leave the service's directory
    try:
        copy(order)
    except (BorealError, OSError) as error:
        failure = Failure(
            "SOURCE_TIME_OUT_OF_RANGE" if isinstance(error, Unreachable) else "INTERNAL_ERROR", str(error)
        )
        sys.stdout.buffer.write(msgspec.json.encode(failure))


if __name__ == "__main__":
    main()
