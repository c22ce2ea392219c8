"""Continues a cluster from one member after its majority has been lost (`boreal node member recover`)."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from deploy.server.backup.listing import exact_time
from deploy.server.config import Config, ConfigError
from deploy.server.data.disk_space import DiskSpace
from deploy.server.data.view_consumer import install_received_base
from deploy.server.data_directory import lock, refuse_unfinished
from deploy.server.keys.directory import unlock_for_command
from deploy.server.node.member import replica_settings
from journal.configuration import Peer
from journal.runtime import survivor
from journal.runtime.host import SystemDisk


def recover_member(config: Config, confirm: Callable[[str], None]) -> None:
    """Apply all entries of a stopped member's Raft log and, unless it is a witness, make it the only voter.

    Args:
        confirm: Gets a description of the member's journal before anything is changed, and raises to prevent that.

    Raises:
        BorealError, OSError: The configuration does not allow it, or the directory is in use or damaged.
    """
    node, directory, disk = config.node, Path(config.node.data_directory), SystemDisk()
    if not node.members or "journal" not in node.roles:
        raise ConfigError(f"roles: {node.name} is a {node.kind}, but only a voter of a cluster can be recovered")
    if node.generation == 1:
        raise ConfigError("generation: the member needs one that has never been used, which keeps the old members out")
    if directory.stat().st_uid != os.geteuid():
        raise PermissionError(f"run this command as the owner of {directory}, so that the node can open the new files")
    os.umask(0o077)
    unlock_for_command(directory)
    if not (directory / "journal").is_dir():
        raise ConfigError(f"data_directory: {directory} holds no journal, so this member has not survived")
    with lock(directory):
        refuse_unfinished(directory)
        install_received_base(disk, directory, has_tables=node.has_all_tables)
        settings = replica_settings(config, DiskSpace(directory, None))
        position, commit_ts = survivor.survey(disk, settings)
        confirm(f"{node.name} has the transactions up to position {position}, {exact_time(commit_ts)}")
        if node.is_witness:
            survivor.complete_events(disk, settings)
        else:
            survivor.found_cluster(disk, settings, Peer(node.name, *node.peer_address))
