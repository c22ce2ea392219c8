"""Branches: new data directories that share the table files of a running member.

    source ──read barrier, checkpoint──▶ hard links ──▶ storage view ──hard links──▶ base snapshot
           └─position, hash, LSN───────▶ an empty journal that continues there, on a new timeline

The result is what a restore to the position of a base snapshot leaves. RocksDB never changes a table file, so neither
side sees the other's writes, and either can be deleted. The sharing ends file by file, through compaction.

An encrypted branch has a data key of its own, so its files are copied. The kernel links only under one key, and with a
shared key, locking a sleeping branch would also lock its source.
"""

from __future__ import annotations

import errno
import os
import shutil
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from deploy.server.admin.api import ControlError, borrow_branch_point, read_control_file
from deploy.server.backup.restore import begin_event_log, unfinished
from deploy.server.config import Config
from deploy.server.data.branches import ORIGIN_NAME, BranchError, update_branches
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.server.data_directory import lock
from deploy.server.keys.directory import kms_key_of, unlock
from journal.log.event_segments import SegmentHeader
from journal.runtime.host import SystemDisk
from journal.runtime.restore_bootstrap import begin_cluster
from storage.view import StorageView

_IMMUTABLE_SUFFIXES = (".sst", ".blob")
_CANNOT_LINK = (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS)


class Branched(NamedTuple):
    """A new branch.

    Attributes:
        position, commit_ts: Position and commit timestamp (µs) of the source's last event that the branch has.
        copied_bytes: The size of the table files that it could not share with the source.
        kms_key: The key that its node needs, or "".
    """

    position: int
    commit_ts: int
    copied_bytes: int
    kms_key: str


def create_branch(source: Path, config: Config) -> Branched:
    """Create a single node's data directory with every commit that the source's cluster has acknowledged so far.

    It has the source's KMS key unless `config` names another. After a failure or a crash, no node starts in the
    directory, and the call can be repeated.

    Raises:
        ControlError: No member with tables runs in `source`, or it has no quorum.
        BorealError, OSError: The directory is not empty, or cannot be written or encrypted.
    """
    directory, kms_key = Path(config.node.data_directory), config.encryption.kms_key or kms_key_of(source)
    if directory.resolve().is_relative_to(source.resolve()):
        raise BranchError(f"{directory} is inside the source's data directory; choose a directory next to it")
    control = read_control_file(source)
    with borrow_branch_point(source) as point:
        if not directory.exists():
            directory.mkdir(0o700, parents=True)
            if os.geteuid() == 0:
                os.chown(directory, source.stat().st_uid, source.stat().st_gid)
        if kms_key_of(directory) not in ("", kms_key):  # `unlock` would change the key of another database
            raise BranchError(f"{directory} is encrypted with another key; choose a new directory")
        unlock(directory, kms_key)
        with lock(directory), unfinished(directory):
            update_branches(source, directory)  # before it has rows
            (directory / ORIGIN_NAME).write_bytes(b"%s at position %d\n" % (bytes(source.resolve()), point.position))
            try:
                copied_bytes = _share_files(Path(point.path), directory / VIEW_NAME)
            finally:
                if read_control_file(source) != control:  # a node deletes its checkpoints when it stops or starts
                    raise ControlError("the source has restarted; try again")
            header = SegmentHeader(0, 1, point.position + 1, point.commit_ts, point.hash, 0, 0, point.lsn)
            log, journal = begin_event_log(config, header), str(directory / "journal")
            used_us = max(point.commit_ts, time.time_ns() // 1000)
            if added := begin_cluster(SystemDisk(), journal, log, point.timelines, "", [], "", used_us, point.writes):
                with closing(StorageView(directory / VIEW_NAME)) as view:
                    view.apply(added)
            _share_files(directory / VIEW_NAME, directory / BASE_NAME)
    return Branched(point.position, point.commit_ts, copied_bytes, kms_key)


def _share_files(source: Path, target: Path) -> int:
    """Link or copy the files of a closed RocksDB database. Return the size of the table files that were copied."""
    target.mkdir(0o700)
    owner, copied_bytes = target.parent.stat().st_uid, 0
    for name in os.listdir(source):
        if name.endswith(_IMMUTABLE_SUFFIXES):
            status = (source / name).stat()
            # All links have one owner, who could change the other side's data.
            if status.st_uid == owner and _link(source / name, target / name):
                continue
            copied_bytes += status.st_size
        shutil.copyfile(source / name, target / name)
        if os.geteuid() == 0:
            os.chown(target / name, owner, -1)
    return copied_bytes


def _link(source: Path, target: Path) -> bool:
    """Create a hard link. Return False if the file system does not allow it."""
    try:
        os.link(source, target)
    except OSError as error:
        if error.errno not in _CANNOT_LINK:
            raise
        return False
    return True
