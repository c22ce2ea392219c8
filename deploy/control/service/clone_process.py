"""Restores a backup, branches a running cluster, or clones it as of a past time through a backup in a scratch folder.

This module runs as a process of its own, because replaying a journal would stall the event loop that routes
connections. It reads a `CloneOrder` from standard input, and prints a `CloneResult`. It exits with
`os.EX_TEMPFAIL` if the source has stopped in the meantime, so that the service tries again. It also exits when standard
input closes, so it never outlives the service.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import TextIO

import msgspec

from deploy.control import machine
from deploy.control.service.clusters import CloneOrder, CloneResult, Failure, RangeSource
from deploy.control.service.helper_process import run_as_process
from deploy.control.service.wake_file import read_erasure
from deploy.server.admin.api import (
    ControlError,
    await_commits,
    borrow_checkpoint,
    commit_nothing,
    fetch_position,
    read_control_file,
)
from deploy.server.backup.branch import create_branch
from deploy.server.backup.create import BackupWriter, require_mark
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.listing import RANGES, Listing, Segment, begun_ns, reaches_by_range, read_listing
from deploy.server.backup.paths import try_paths
from deploy.server.backup.planning import RestorePoint, plan_or_base, require_known_time
from deploy.server.backup.restore import restore, restore_base_only
from deploy.server.backup.shares import restore_member, restore_share
from deploy.server.backup.target import BackupError, BeforeFirstEvent, DirectoryTarget, Unreachable, open_target
from deploy.server.config import Config
from deploy.server.data.branches import BranchError, update_branches
from deploy.server.data.erasure import load_finished
from deploy.server.data.view_consumer import archive_of
from deploy.server.data.wrong_times import load_wrong_times
from deploy.server.keys.directory import unlock_for_command
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from journal.durable_files import fsync_directory
from journal.errors import BorealError

UPLOAD_SECONDS_MAX = 30
LEASES_SECONDS = 3
STALLED_SECONDS_MAX = 1800
"""A clone fails when it has waited this long for an archive in which no base snapshot has advanced."""


def create_clone(order: CloneOrder) -> RangeSource | None:
    """Create the data directory of the clone, unless the source was still empty at that time.

    Return what storage nodes must restore if the directory is that of a member without tables.

    Raises:
        Unreachable: The source's journal no longer reaches back to that time.
        ControlError: The source did not run without interruption.
        BorealError, OSError: The source is damaged, or the disk is full.
    """
    config = Config.of(
        data_directory=order.data_directory, journal_segment_bytes=order.journal_segment_bytes, kms_key=order.kms_key
    )
    if order.archive and not order.backup:
        unlock_for_command(source := Path(order.source_directory))
        if archive_of(source):
            order = msgspec.structs.replace(order, backup=order.archive, allows_ranges=False)
    try:
        if order.backup:
            return _clone_backup(order, config)
        _clone_member(order, config)
    except BeforeFirstEvent:
        if order.restore_point is not None:  # The operator has asked for data, so an empty cluster would mislead.
            raise
        for path in Path(order.data_directory).iterdir():  # an account's user cannot remove the directory itself
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        fsync_directory(order.data_directory)
    return None


def _clone_backup(order: CloneOrder, config: Config) -> RangeSource | None:
    saved = EncryptingTarget(open_target(order.backup)).with_secret_keys(order.secret_keys)
    saved = saved.with_account_key(Path(order.data_directory))
    if order.share is not None:
        restore_share(saved.with_kms_keys(), config, *order.share)
        return None

    # A source that has itself just been cloned writes its mark and its wrapped key only with its first upload.
    point = _await_upload(order, saved) if order.source_directory else RestorePoint(*order.restore_point or ())
    saved = saved.with_kms_keys()
    require_mark(saved)

    def restore_by_range(listing: Listing) -> RangeSource | None:
        planned = plan_or_base(listing, point, is_recent=True, is_witness=False)
        if not order.allows_ranges or planned.base is None or not planned.base.is_by_range:
            return None
        position, range_count = restore_member(saved, config, planned, point)
        byte_count = planned.base.byte_count + sum(each.byte_count for each in planned.segments)
        return RangeSource(position, byte_count, range_count)

    if (ranges := try_paths(saved, point, restore_by_range)) is not None:
        return ranges
    if order.refusal:
        raise BackupError(order.refusal)
    restore(saved, config, point, is_recent=bool(order.source_directory), progress=lambda *_: None)
    return None


def _await_upload(order: CloneOrder, archive: EncryptingTarget) -> RestorePoint:
    """Wait until the archive has all that the source has acknowledged, and return the point to restore."""
    unlock_for_command(source := Path(order.source_directory))
    await_commits(source)
    position = fetch_position(source)
    # The archive still has erased rows, and only a clone that includes the request erases them again.
    erased_us = max(read_erasure(source.parent), load_finished(source).finished_us)
    if order.timestamp_us is not None and order.timestamp_us < erased_us:
        raise Unreachable("the source's history up to that time has been erased")
    # A cluster that has just been converted, restored or branched is still taking its first base snapshot by range.
    needs_base = order.timestamp_us is None and read_control_file(source).is_partial
    for waited_seconds in range(UPLOAD_SECONDS_MAX):
        listing = read_listing(archive.items(""))
        newest = max(listing.segments, key=lambda each: each.last, default=None)
        if newest and newest.last >= position and (not needs_base or reaches_by_range(listing, newest.last)):
            return _point_at(order, newest)
        if waited_seconds == LEASES_SECONDS and not (newest and newest.last >= position):
            commit_nothing(source)  # the member defers an upload that would have only its gateways' leases
        machine.sleep(1)
    lacks_base = newest is not None and newest.last >= position
    parts = [begun_ns(each.name) / 1e9 for each in archive.items(RANGES)] if lacks_base else []
    is_stalled = all(abs(machine.wall_seconds() - at) > STALLED_SECONDS_MAX for at in (order.began_at, *parts))
    message = f"the source's archive lacks {'a base snapshot' if lacks_base else 'its latest commits'}"
    raise (BackupError if is_stalled else ControlError)(message)


def _point_at(order: CloneOrder, newest: Segment) -> RestorePoint:
    """Return the point to restore from a backup that has all the source's commits. Raises Unreachable."""
    if (timestamp_us := order.timestamp_us) is not None:  # a commit with an earlier timestamp may have come later
        require_known_time(timestamp_us, load_wrong_times(Path(order.source_directory)))
    if timestamp_us is None or timestamp_us >= newest.commit_ts:
        return RestorePoint(position=newest.last)
    return RestorePoint(commit_ts=timestamp_us)


def _clone_member(order: CloneOrder, config: Config) -> None:
    source = Path(order.source_directory)
    unlock_for_command(source)
    control = read_control_file(source)
    if control.is_partial:  # The service tries again only if the source has an archive.
        raise BranchError("the source's tables have moved to storage nodes, and it has no archive; check backup_target")
    if order.timestamp_us is None:
        create_branch(source, config)
        return
    target = EncryptingTarget(DirectoryTarget(Path(order.scratch_directory) / "backup"))
    # A checkpoint of the present tables is of no use for an earlier time, but the source's own base snapshot is.
    with borrow_checkpoint(source, oldest=True) as base:
        if order.archive and archive_of(source):
            raise ControlError("the archive has just replaced the source's base snapshot")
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
    point = _point_at(order, writer.newest)
    restore(target.with_kms_keys(), config, point, is_recent=False, progress=lambda *_: None)


def main(arguments: Sequence[str], input: TextIO, output: TextIO) -> int:
    """Carry out the order in the first line of `input`, and return the exit status. See `machine.Program`."""
    order = msgspec.json.decode(input.readline(), type=CloneOrder)
    try:
        result = CloneResult(ranges=create_clone(order))
        if (data := Path(order.data_directory)).exists() and order.source_directory and any(data.iterdir()):
            update_branches(Path(order.source_directory), data)
        if read_wrapped_key(data):
            remove_key(data)  # the clone sleeps until its first client
    except ControlError as error:
        print(error, file=output)
        return os.EX_TEMPFAIL
    except (BorealError, OSError) as error:
        failure = Failure(
            "SOURCE_TIME_OUT_OF_RANGE" if isinstance(error, Unreachable) else "INTERNAL_ERROR", str(error)
        )
        result = CloneResult(failure)

    output.write(msgspec.json.encode(result).decode())
    return 0


def _prepare(line: str) -> None:
    """Set up this process for its order. A simulation skips this function."""
    order = msgspec.json.decode(line, type=CloneOrder)
    if order.timestamp_us is not None:
        os.nice(10)  # noqa: TID251
    tempfile.tempdir = order.scratch_directory  # rows must not leave the service's directory


if __name__ == "__main__":
    run_as_process(main, _prepare)
