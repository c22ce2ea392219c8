"""Reads how far a stopped member's journal reaches, after its cluster has lost its majority (`boreal fleet recover`).

This module runs as a process of its own, like `clone_process`, because only the cluster's user may read its files. It
reads a `SurveyOrder` from standard input, and prints a `Survey`.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path
from typing import TextIO

import msgspec

from deploy.control import machine
from deploy.control.service.clusters import Survey, SurveyOrder
from deploy.control.service.helper_process import run_as_process
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.target import open_target
from deploy.server.config import Config
from deploy.server.data_directory import lock
from deploy.server.keys.directory import unlock_for_command
from deploy.server.keys.fscrypt import read_wrapped_key, remove_key
from deploy.server.keys.kms import KeyInaccessible
from deploy.server.node.recovery import open_member
from journal.errors import BorealError
from journal.runtime import survivor

_SHORTAGES = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def survey(order: SurveyOrder) -> Survey:
    """Return the end of a member's journal, and add that to a backup if ordered. Raise BorealError or OSError."""
    directory, disk = Path(order.data_directory), machine.environment().disk
    config = Config.of(
        data_directory=order.data_directory,
        conflict_window_seconds=order.conflict_window_seconds,
        transaction_bytes_max=order.transaction_bytes_max,
    )
    unlock_for_command(directory)
    if not (directory / "journal").is_dir():
        return Survey(error="its data directory has no journal")

    with lock(directory):
        settings, _ = open_member(config)
        position, commit_ts = survivor.survey(disk, settings)
        if order.backup:
            survivor.complete_events(disk, settings)

    if order.backup:
        BackupWriter(EncryptingTarget(open_target(order.backup)), directory).advance_to(position)
    if read_wrapped_key(directory):
        remove_key(directory)
    return Survey(position, commit_ts)


def main(arguments: Sequence[str], input: TextIO, output: TextIO) -> int:
    """Carry out the order in the first line of `input`, and return the exit status. See `machine.Program`."""
    try:
        result = survey(msgspec.json.decode(input.readline(), type=SurveyOrder))
    except (BorealError, OSError) as error:
        may_pass = isinstance(error, KeyInaccessible) or getattr(error, "errno", None) in _SHORTAGES
        result = Survey(obstacle=str(error)) if may_pass else Survey(error=str(error) or repr(error))
    output.write(msgspec.json.encode(result).decode())
    return 0


if __name__ == "__main__":
    run_as_process(main)
