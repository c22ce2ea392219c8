"""The verification that `boreal serve` runs on a schedule. Its output goes to the operator, so it quotes no row."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from deploy.server.admin.api import ControlError, borrow_checkpoint, read_control_file
from deploy.server.backup.create import read_through
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.rebuild import fetch_base
from deploy.server.backup.target import Removed
from deploy.server.data.verify import verify_directory
from deploy.server.data.view_consumer import VIEW_NAME
from deploy.server.keys.directory import unlock_for_command
from deploy.tools.cli.errors import exit_on_sigterm
from journal.errors import BorealError, CorruptData
from storage.encoding.bounds import ALL_KEYS, SYSTEM_KEYS


@click.command()
@click.option("--data", type=click.Path(path_type=Path), required=True)
@click.option("--running", is_flag=True)
def check(data: Path, running: bool) -> None:
    """Verify a member. Exit with EX_DATAERR only for damaged files, and with EX_TEMPFAIL if its node has interfered."""
    try:
        with exit_on_sigterm():
            unlock_for_command(data)
            (_check_running if running else _check_stopped)(data)
    except (BorealError, OSError) as error:
        click.echo(error)
        is_temporary = isinstance(error, ControlError | Removed)
        sys.exit(os.EX_DATAERR if isinstance(error, CorruptData) else os.EX_TEMPFAIL if is_temporary else 1)


def _check_stopped(data: Path) -> None:
    report = verify_directory(data, fetch_base)
    if report.differences:
        raise CorruptData(f"the storage view in {data} differs from the journal")
    if count := report.integrity.counts.total():  # all members have these rows, so no repair would help
        click.echo(f"{count} violation(s) of constraints or indexes; `boreal data verify --data {data}` lists them")


def _check_running(data: Path) -> None:
    control, reader = read_control_file(data), JournalReader(data)
    try:
        for _ in reader.read(reader.boundary_before(reader.first_position())):
            pass
        if (data / VIEW_NAME).exists():
            with borrow_checkpoint(data) as path:
                read_through(path, SYSTEM_KEYS if control.is_partial else ALL_KEYS)
    finally:
        if read_control_file(data) != control:  # a node deletes its checkpoints when it stops or starts
            raise ControlError("the node has restarted")
