"""The fleet of one host that `boreal serve` starts by itself, and the ways in which it ends.

    an empty directory, or one of 0.2.0 without a fleet ──start──▶ alone ──a host joins, `fleet init`──▶ system cluster
                                                                     └────`fleet join`──▶ a host of another fleet

A host takes what it had before into its present fleet while it runs. `LocalNodes.contributions` adopts its single nodes
from their own records, and `adopt_records` enters all other records.
"""

from __future__ import annotations

import contextlib
import logging
import sqlite3
from pathlib import Path

import msgspec

from deploy.control.fleet import state as control_state
from deploy.control.fleet.control import Control
from deploy.control.fleet.fencing import require_not_fenced
from deploy.control.fleet.host_labels import NAMES
from deploy.control.fleet.identity import HOST_FILE_NAME, found, read_host
from deploy.control.fleet.origins import LEAKS, ORIGINS
from deploy.control.fleet.reusable_tokens import REUSABLE_TOKENS
from deploy.control.fleet.state import ADMISSIONS, ROTATION_KEY, State
from deploy.control.fleet.trust import JOIN_HINT, Admissions
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError
from journal.durable_files import fsync_directory, replace_file

logger = logging.getLogger(__name__)

EARLIER_RECORDS_NAME = "records.db"
"""The records of a service of 0.2.0 without a fleet, or the state of the fleet of one that this host has left."""
_OF_ONE_FLEET = {
    "digest",
    "host",
    "cluster",
    "placement",
    "key",
    ADMISSIONS.name,
    ORIGINS.name,
    LEAKS.name,
    ROTATION_KEY[0],
    NAMES.name,
    REUSABLE_TOKENS.name,
}
"""The tables that no other fleet takes from there. Clusters and access keys also have files of their own."""


async def ensure_fleet(settings: ServiceSettings) -> None:
    """Start a fleet of one unless the directory has a fleet, or its settings name one. The caller holds its lock.

    Raises:
        ConfigError: The host must join its fleet first, or lacks the `fleet_host` under which the others know it.
    """
    directory = settings.directory
    require_not_fenced(directory)
    has_key = settings.fleet_key_file.exists()

    # A host with seeds may have lost its disk, and must not run a second fleet under the address of the first.
    if settings.fleet_seeds and (not has_key or is_alone(settings)):
        refusal = ConfigError(f"fleet_seeds is set, but {directory} has not joined a fleet")
        refusal.next_step = f"{JOIN_HINT} To create a new fleet, run `boreal fleet init`."
        raise refusal
    if not has_key:
        await found(settings, is_alone=True)
        return

    with contextlib.closing(State(directory, settings.read_fleet_key())) as state:
        has_state, has_only_this_host = bool(state.version), state.is_alone
    if not (has_state or settings.fleet_seeds) and _was_alone(directory):
        logger.warning(
            "%s was missing or empty: the clusters are taken from their own records, but quotas, bills, stacks and "
            "the list of backups are lost",
            directory / control_state.FILE_NAME,
        )
        # A state without a rotation uses the first key in the file, which a rotation may have ended.
        keys = settings.read_fleet_key()
        reordered = msgspec.structs.replace(keys, all=(keys.signing,)).including(keys.all)
        replace_file(settings.fleet_key_file, reordered.text().encode())
        await found(settings, is_alone=True)
    elif not (has_only_this_host or settings.fleet_host):
        refusal = ConfigError(f"{directory} belongs to a fleet, which knows it as {read_host(directory).address}")
        refusal.next_step = "Give that address with --fleet-host. A fleet on one machine needs its --regions instead."
        raise refusal


def _was_alone(directory: Path) -> bool:
    """Check, without the state, that no other host can have a replica of it."""
    if not (directory / HOST_FILE_NAME).exists() or (directory / "clusters" / SYSTEM).exists():
        return False
    return Admissions.read(directory).by_name.keys() == {read_host(directory).name}


def is_alone(settings: ServiceSettings) -> bool:
    """Return `State.is_alone` for a directory whose lock the caller holds, or False if it has no fleet."""
    if not settings.fleet_key_file.exists():
        return False
    with contextlib.closing(State(settings.directory, settings.read_fleet_key())) as state:
        return state.is_alone


def dissolve(settings: ServiceSettings) -> None:
    """End a stopped fleet of one, because another fleet has admitted its host. Raise OSError.

    A crash leaves a fleet of one that has lost its state, which the next start rebuilds, or a host that can only join.
    """
    file, kept = settings.directory / control_state.FILE_NAME, settings.directory / EARLIER_RECORDS_NAME
    if kept.exists():  # The fleet of one has never run, so it has nothing that this file lacks.
        file.unlink()
    else:
        file.rename(kept)
    fsync_directory(settings.directory)
    settings.fleet_key_file.unlink()


async def adopt_records(directory: Path, control: Control) -> None:
    """Enter the host's earlier records, except where the fleet has or had one of the same name. Raise Unavailable."""
    file = directory / EARLIER_RECORDS_NAME
    if file.exists():
        records, known = _read_records(file), control.state
        await control.change(lambda: {key: records[key] for key in records if "/".join(key) not in known.digest})
        with contextlib.suppress(FileNotFoundError):  # a concurrent call has been faster
            file.replace(file.with_suffix(".joined"))


def _read_records(file: Path) -> dict[tuple[str, str], msgspec.Raw]:
    """Return the JSON of each record that another fleet can take, by its table and name."""
    with contextlib.closing(sqlite3.connect(file)) as database:
        has_table = database.execute("SELECT 1 FROM sqlite_schema WHERE name = 'records'").fetchone()
        rows = database.execute("SELECT * FROM records").fetchall() if has_table else []

    records = {}
    for first, second, body in rows:
        # A row of 0.2.0 begins with its table and name, and one of a state with its version and TABLE/NAME.
        table, name = (first, second) if isinstance(first, str) else second.split("/", 1)
        if body and table not in _OF_ONE_FLEET:
            records[table, name] = msgspec.Raw(body)
    return records
