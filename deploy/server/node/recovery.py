"""Turns the data directory of a cluster's member into that of a single node.

`boreal node recover` does that to a copy, and `boreal fleet recover` has each surviving member do it when it starts.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from deploy.server.backup.listing import exact_time
from deploy.server.config import Config, ConfigError
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME, install_received_base
from deploy.server.data_directory import holder, lock, refuse_unfinished
from deploy.server.keys.directory import unlock_for_command
from deploy.server.node.member import replica_settings
from journal.durable_files import replace_file
from journal.errors import CorruptData
from journal.feeds.base_transfer import RECEIVED_FILES_NAME
from journal.runtime import survivor
from journal.runtime.host import SystemDisk
from journal.settings import ReplicaSettings
from storage.encoding.bounds import ALL_KEYS, NO_KEYS
from storage.view import StorageView

logger = logging.getLogger(__name__)

CONTINUED_NAME = "continued-as"
"""The file with the name of the journal that `continue_member` has founded in a directory."""


def recover_member(config: Config, confirm: Callable[[str], None]) -> bool:
    """Apply all entries of a stopped member's Raft log and, if it has the tables, make it a single node.

    Args:
        config: Gives the directory, and the limits under which the cluster has decided its conflicts.
        confirm: Gets a description of the member's journal before anything is changed, and raises to prevent that.

    Returns:
        Whether the member has the tables. If not, its journal stays on its timeline, so it can continue a backup.

    Raises:
        BorealError, OSError: The directory has no journal, is in use or damaged, or belongs to a running host.
    """
    directory, disk = Path(config.node.data_directory), SystemDisk()
    if directory.stat().st_uid != os.geteuid():
        raise PermissionError(f"run this command as the owner of {directory}, so that the node can open the new files")
    _refuse_running_host(directory)
    os.umask(0o077)
    unlock_for_command(directory)
    if not (directory / "journal").is_dir():
        refusal = ConfigError(f"{directory} holds no journal")
        refusal.next_step = "Name the data directory of a member. Gateways and storage nodes cannot be recovered."
        raise refusal

    with lock(directory):
        settings, has_tables = open_member(config)
        position, commit_ts = survivor.survey(disk, settings)
        confirm(f"{directory} has the transactions up to position {position}, {exact_time(commit_ts)}")

        if has_tables:
            survivor.found_cluster(disk, settings, founders=[])
        else:
            survivor.complete_events(disk, settings)
    return has_tables


def continue_member(config: Config, position: int) -> None:
    """Make a full member of an earlier journal the founder of the configured one, unless that has been done.

    Args:
        position: What its journal was seen to reach. Files that have less are not continued.

    Raises:
        BorealError, OSError: The directory is in use, is damaged, or has lost transactions.
    """
    directory, disk, journal = Path(config.node.data_directory), SystemDisk(), config.node.cluster.encode()
    marker = directory / CONTINUED_NAME
    if marker.exists() and marker.read_bytes() == journal:
        return

    with lock(directory):
        if (directory / "journal").is_dir():
            settings, _ = open_member(config)
            reached, _ = survivor.survey(disk, settings)
        else:  # A cluster has no files until its first client.
            settings, reached = None, 0
        if reached < position:
            raise CorruptData(f"{directory} ends at position {reached}, but had position {position} at the recovery")
        if settings is not None:
            survivor.found_cluster(disk, settings, founders=[])

        # No client is served before this is durable, so repeating the steps above after a crash loses nothing.
        replace_file(marker, journal)
    logger.info("continuing from position %d as the only member", reached)


def open_member(config: Config) -> tuple[ReplicaSettings, bool]:
    """Return the settings for a stopped member's journal, and whether it has the tables. The caller holds its lock."""
    directory = Path(config.node.data_directory)
    refuse_unfinished(directory)
    has_tables = _has_tables(directory)
    install_received_base(SystemDisk(), directory, has_tables=has_tables)
    return replica_settings(config, DiskSpace(directory, None)), has_tables


def _refuse_running_host(directory: Path) -> None:
    """Raise ConfigError for HOST/clusters/ID/data while the host runs. A sleeping member does not hold its lock."""
    clusters = directory.resolve().parent.parent
    if clusters.name == "clusters" and holder(clusters.parent) is not None:
        refusal = ConfigError(f"{directory} belongs to the running host in {clusters.parent}")
        refusal.next_step = "Recover a copy of the directory, because the member could not rejoin its cluster."
        raise refusal


def _has_tables(directory: Path) -> bool:
    """Check whether a stopped member is a full one. A witness has no storage view, and others have only the catalog."""
    # A member that was joining, or was killed before its first flush, has only a base snapshot to show its kind.
    paths = [directory / name for name in (VIEW_NAME, BASE_NAME, RECEIVED_FILES_NAME) if (directory / name).is_dir()]
    for path in paths:
        try:
            with closing(StorageView(path, bounds=NO_KEYS)) as view:
                if view.frontier.position > 0:
                    return view.bounds == ALL_KEYS
        except CorruptData as error:
            logger.warning("%s", error)

    # A single node rebuilds an empty or damaged view from the journal.
    return bool(paths)
