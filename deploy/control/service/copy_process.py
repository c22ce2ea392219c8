"""Restores a backup, branches a running cluster, or copies it as of a past time through a backup in a scratch folder.

This module runs as a process of its own, because replaying a journal would stall the event loop that routes
connections. It reads a `CopyOrder` from standard input, and prints a `Failure` if the copy fails. It exits with
`os.EX_TEMPFAIL` if the source has stopped in the meantime, so that the service tries again. It also exits when standard
input closes, so it never outlives the service.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

import msgspec

from deploy.control.service.clusters import CopyOrder, Failure
from deploy.server.admin.api import ControlError, await_commits, borrow_checkpoint, fetch_position, read_control_file
from deploy.server.backup.branch import create_branch
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget, parse_identities
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.restore import restore, restore_base_only
from deploy.server.backup.target import BeforeFirstEvent, DirectoryTarget, Unreachable, open_target
from deploy.server.config import Config
from deploy.server.confinement import enter_from_environment
from deploy.server.data.branches import BranchError, update_branches
from deploy.server.keys.directory import unlock_for_command
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from journal.durable_files import fsync_directory
from journal.errors import BorealError


def copy(order: CopyOrder) -> None:
    """Create the data directory of the copy, unless the source was still empty at that time.

    Raises:
        Unreachable: The source's journal no longer reaches back to that time.
        ControlError: The source did not run without interruption.
        BorealError, OSError: The source is damaged, or the disk is full.
    """
    source = Path(order.source_directory)
    config = Config.of(
        data_directory=order.data_directory, journal_segment_bytes=order.journal_segment_bytes, kms_key=order.kms_key
    )
    if order.backup:
        identities = parse_identities(order.secret_key, "restore.key") if order.secret_key else []
        saved = EncryptingTarget(open_target(order.backup), (), identities).with_kms_keys()
        restore(saved, config, RestorePoint(), is_recent=False, progress=lambda *_: None)
        return
    unlock_for_command(source)
    control = read_control_file(source)
    if order.timestamp_us is None:
        if control.is_partial:  # unlike a ControlError, this is not tried again
            raise BranchError("the source's tables are on storage nodes; restore a backup instead")
        create_branch(source, config)
        return
    target = EncryptingTarget(DirectoryTarget(Path(order.scratch_directory) / "backup"))
    # A checkpoint of the present tables is of no use for an earlier time, but the source's own base snapshot is.
    with borrow_checkpoint(source, oldest=True) as base:
        writer = BackupWriter(target, source)
        await_commits(source)  # the source may be a follower
        writer.advance_to(fetch_position(source))
        if base.exists() and writer.put_base(base).commit_ts > order.timestamp_us:
            raise Unreachable("the source's base snapshot is later than that time")
        if base.exists() and writer.newest is None:
            restore_base_only(base, source, config)
    if read_control_file(source) != control:  # the new process was free to change the base snapshot
        raise ControlError("the source has restarted")
    if writer.newest is None:
        return
    point = RestorePoint(commit_ts=min(order.timestamp_us, writer.newest.commit_ts))
    try:
        restore(target.with_kms_keys(), config, point, is_recent=False, progress=lambda *_: None)
    except BeforeFirstEvent:
        for path in Path(order.data_directory).iterdir():  # an account's user cannot remove the directory itself
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        fsync_directory(order.data_directory)


def _exit_with_service() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def main() -> None:
    """Carry out the order on standard input."""
    enter_from_environment()
    order = msgspec.json.decode(sys.stdin.buffer.readline(), type=CopyOrder)
    threading.Thread(target=_exit_with_service, daemon=True).start()
    if order.timestamp_us is not None:
        os.nice(10)
    tempfile.tempdir = order.scratch_directory  # rows must not leave the service's directory
    try:
        copy(order)
        if (data := Path(order.data_directory)).exists() and not order.backup and any(data.iterdir()):
            update_branches(Path(order.source_directory), data)
        if read_wrapped_key(data):
            remove_key(data)  # the copy sleeps until its first client
    except ControlError as error:
        print(error, flush=True)
        os._exit(os.EX_TEMPFAIL)
    except (BorealError, OSError) as error:
        failure = Failure(
            "SOURCE_TIME_OUT_OF_RANGE" if isinstance(error, Unreachable) else "INTERNAL_ERROR", str(error)
        )
        sys.stdout.buffer.write(msgspec.json.encode(failure))


if __name__ == "__main__":
    main()
