"""The verification that `boreal serve` runs on a schedule. Its output goes to the operator, so it quotes no row."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import click

from deploy.server.backup.rebuild import fetch_base
from deploy.server.backup.target import Removed
from deploy.server.data.scrub import Place, PlaceStatus, load_places, save_places
from deploy.server.data.verify import is_storage_node, verify_directory, verify_storage_node
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.server.data_directory import lock
from deploy.server.keys.directory import unlock_for_command
from journal.errors import BorealError, CorruptData
from storage.file_check import check_files
from storage.ranges.replica_files import RANGES_NAME


@click.command()
@click.option("--data", type=click.Path(path_type=Path), required=True)
def check(data: Path) -> None:
    """Verify a sleeping node. Exit with EX_DATAERR only for damaged files, and with EX_TEMPFAIL to be run again."""
    # SIGTERM has no handler, so that the kernel releases the locks of the directory and of RocksDB together. A node
    # that wakes waits only for the first.
    try:
        unlock_for_command(data)
        _check(data)
    except (BorealError, OSError) as error:
        click.echo(error)
        if isinstance(error, CorruptData):
            sys.exit(os.EX_DATAERR)
        sys.exit(os.EX_TEMPFAIL if isinstance(error, Removed) else 1)


def _check(data: Path) -> None:
    ranges = [path for path in data.glob(f"{RANGES_NAME}/*") if not path.suffix]
    databases = [path for path in (data / VIEW_NAME, data / BASE_NAME, *ranges) if path.exists()]
    with lock(data):
        for path in databases:
            for _ in check_files(path):
                pass

    places: list[Place] = ["tables"] if databases else []
    if is_storage_node(data):
        if verify_storage_node(data).has_wrong:
            raise CorruptData(f"a range in {data} is wrong; `boreal data verify --data {data}` names it")
    else:
        places.append("journal")
        report = verify_directory(data, fetch_base)
        if report.differences:
            raise CorruptData(f"the storage view in {data} differs from the journal")
        if count := report.integrity.counts.total():  # all members have these rows, so no repair would help
            click.echo(f"{count} violation(s) of constraints or indexes; `boreal data verify --data {data}` lists them")

    with lock(data):
        save_places(data, (load_places(data) | {each: PlaceStatus(each, time.time()) for each in places}).values())
