"""The `boreal node member` and `boreal node storage` commands."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from deploy.server.admin.api import DrainOrder, LeaderOrder, MemberOrder, fetch_node_state, send_admin_request
from deploy.tools.cli.discovery import (
    admin_directory,
    node_directory,
)
from deploy.tools.cli.options import directory_option, file_option, option

if TYPE_CHECKING:
    from storage.ranges.reports import Overview


_node_data = directory_option("--data", help="Data directory of the leader [default: as for `boreal status`].")


def _leader(data: Path | None) -> Path:
    return data or admin_directory(node_directory(None))


@click.group()
def member() -> None:
    """Change cluster membership and leadership.

    Run these commands on the leader's host. Any other node responds with the name of the leader.
    """


@member.command("add")
@click.argument("name")
@click.option("--host", required=True, metavar="ADDRESS", help="Address at which the node listens for other members.")
@click.option("--port", type=click.IntRange(1, 65535), required=True, metavar="N", help="The node's peer_port.")
@click.option("--witness", is_flag=True, help="Add the node as a witness (journal role only).")
@_node_data
def member_add(name: str, host: str, port: int, witness: bool, data: Path | None) -> None:
    """Add node NAME as a non-voting member.

    When started on an empty data directory, the node gets all data from the other members.
    """
    send_admin_request(_leader(data), MemberOrder("add", name, host, port, witness))
    click.echo(f"{name} was added as a non-voting member")


@member.command("promote")
@click.argument("name")
@_node_data
def member_promote(name: str, data: Path | None) -> None:
    """Make member NAME a voter once it has caught up."""
    send_admin_request(_leader(data), MemberOrder("promote", name))
    click.echo(f"{name} is now a voting member")


@member.command("remove")
@click.argument("name")
@_node_data
def member_remove(name: str, data: Path | None) -> None:
    """Remove member NAME from the cluster.

    The removed node stops. A member that has lost its disk must be removed before it is added again.
    """
    send_admin_request(_leader(data), MemberOrder("remove", name))
    click.echo(f"{name} was removed from the cluster")


@member.command("lead")
@click.argument("name", required=False, default="", metavar="[NAME]")
@_node_data
def member_lead(name: str, data: Path | None) -> None:
    """Transfer leadership to NAME, or to the most suitable member."""
    send_admin_request(_leader(data), LeaderOrder(name))
    click.echo(f"{name or 'another member'} is now the leader")


@member.command("recover")
@file_option("--config", "config_file", required=True, help="The member's configuration, with a new `generation`.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def member_recover(config_file: Path, yes: bool) -> None:
    """Make a stopped member the only voter of a new cluster, after the majority has been lost for good.

    Transactions that had not reached this member are lost. A witness only completes its journal, which you can then
    back up and restore. See docs/guides/backups.md#lost-clusters.
    """
    from deploy.server.config import load
    from deploy.server.node.recovery import recover_member

    config = load(config_file, os.environ, {})

    def confirm(description: str) -> None:
        click.echo(description)
        if not yes:
            click.confirm("Later transactions are lost, even if they were acknowledged. Continue?", abort=True)

    recover_member(config, confirm)
    if config.node.is_witness:
        click.echo("the journal is complete: take a backup of this directory, and restore that")
    else:
        click.echo(f"{config.node.name} is the only voter of {config.node.peer_cluster}: start it, and add the others")


@click.group()
def storage() -> None:
    """Manage storage nodes. `boreal status` lists them.

    A new storage node needs no command: it registers when it starts, and ranges then move to it.
    """


@storage.command("drain")
@click.argument("name")
@click.option("--cancel", is_flag=True, help="Stop draining, so that the node gets replicas again.")
@option("--wait/--no-wait", default=True, help="Wait until the node has no replicas.")
@directory_option(
    "--data",
    help="Directory of a local cluster, or of a member on this host that is not a witness [default: as for "
    "`boreal status`].",
)
def storage_drain(name: str, cancel: bool, wait: bool, data: Path | None) -> None:
    """Move all replicas off storage node NAME.

    The node can then be stopped for good, and is removed from the list `replica_lost_seconds` later. Draining continues
    if this command is interrupted. The last copy of a range is never removed, so the command goes on waiting while that
    is on an unreachable node, or while no other node has room.
    """
    from deploy.server.debug.node_state import Picture

    directory = admin_directory(node_directory(data))

    def fetch_overview() -> Overview | None:
        return msgspec.json.decode(fetch_node_state(directory), type=Picture).status.storage

    send_admin_request(directory, DrainOrder(name, not cancel))
    if not cancel and (overview := fetch_overview()) is not None and (warning := drain_warning(overview, name)):
        click.echo(f"warning: {warning}. Add a storage node there, or undo the drain with --cancel.", err=True)
    if cancel or not wait:
        click.echo(f"{name} is {'no longer ' if cancel else ''}being drained")
        return
    shown = None
    while shown != 0:
        overview = fetch_overview()
        left = sum(node.replicas for node in overview.nodes if node.name == name) if overview is not None else 0
        if left != shown:
            click.echo(f"replicas left on {name}: {left}" if left else f"{name} has no replicas and can be stopped")
        shown = left
        time.sleep(0.5 if left else 0)


def drain_warning(overview: Overview, name: str) -> str:
    """Return what the region of a storage node lacks without that node, or "" if it has enough others."""
    region = next((node.region for node in overview.nodes if node.name == name), "")
    others = [node for node in overview.nodes if node.region == region and node.name != name]
    count = sum(node.is_reachable and not node.is_draining for node in others)
    if not count:
        return f"{name} is the only usable storage node in region {region}, whose gateways will read from other regions"
    if count < overview.range_replicas:
        return f"each range will have only {count} of {overview.range_replicas} replicas in region {region}"
    return ""
