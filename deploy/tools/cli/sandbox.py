"""The `boreal sandbox` commands: a cluster on this machine, and fault injection."""

from __future__ import annotations

import contextlib
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec
from click.core import ParameterSource

from deploy.server.data_directory import holder, lock
from deploy.tools.cli.discovery import (
    CLUSTER_DIRECTORY,
    FLEET_DIRECTORY,
    data_option,
    is_fleet,
    is_running,
    program,
    running_directory,
    sql_command,
)
from deploy.tools.cli.errors import CommandError, NumberRange
from deploy.tools.cli.options import directory_option, option, seconds_option, wan_option

if TYPE_CHECKING:
    from rich.table import Table

    from deploy.control.fleet.local import LocalFleet
    from deploy.server.monitoring.status import NodeStatus
    from deploy.server.sandbox.local_cluster import LocalCluster

BASE_PORT_DEFAULT = 5440

_data = directory_option("--data", default=f"./{CLUSTER_DIRECTORY}", help="Directory of the cluster.")
_any_data = directory_option("--data", help="Directory of the cluster or local fleet [default: whichever is running].")
_names = click.argument("names", nargs=-1, required=True, metavar="NAME...")


def _open(data: Path) -> LocalCluster:
    from deploy.server.sandbox.local_cluster import LocalCluster

    if is_fleet(data) or (not data.exists() and not _is_given("data") and is_running(FLEET_DIRECTORY)):
        raise CommandError("this command does not apply to a fleet", "Use kill, revive, partition, skew or heal.")
    return LocalCluster.open(data)


def _open_any(data: Path | None) -> LocalCluster | LocalFleet:
    if data is None and is_running(CLUSTER_DIRECTORY):
        data = running_directory() if is_running(FLEET_DIRECTORY) else CLUSTER_DIRECTORY
    data = data or (FLEET_DIRECTORY if FLEET_DIRECTORY.exists() else CLUSTER_DIRECTORY)
    if not is_fleet(data):
        return _open(data)
    from deploy.control.fleet.local import LocalFleet

    return LocalFleet(data)


@click.group()
def sandbox() -> None:
    """Inject faults into a fleet or a test cluster on this machine.

    For the fleet of `boreal serve --regions`, use kill, revive, partition, skew and heal with a region or a zone.

    `boreal sandbox start` runs one cluster without a fleet. Its members are named n1, n2 and so on, gateways g1, g2,
    and storage nodes s1, s2. In the commands that inject faults, `leader` stands for the current leader.
    """


@sandbox.command("start")
@option("--regions", type=click.IntRange(3, 9), default=3, help="Number of regions, with one voter each.")
@option(
    "--nodes-per-region",
    type=click.IntRange(1, 3),
    default=1,
    help="SQL nodes in each region but the witness's. They share their row locks, and only the first one votes.",
)
@click.option(
    "--gateways",
    type=click.IntRange(1, 16),
    metavar="N",
    help="Stateless gateways in each region but the witness's [default: none, or 1 with --storage-nodes].",
)
@click.option(
    "--storage-nodes",
    type=click.IntRange(1, 16),
    metavar="M",
    help="Storage nodes in each region but the witness's. The voters then have no tables "
    "[default: none, or 2 with --gateways].",
)
@option("--witness/--no-witness", default=True, help="Make the last voter a witness, which votes but stores no tables.")
@_data
@option(
    "--base-port",
    type=click.IntRange(0, 65000),
    default=BASE_PORT_DEFAULT,
    metavar="N",
    help="Node i listens on N+i, N+100+i (HTTP) and N+200+i (peers). 0 picks free ports.",
)
@wan_option
@click.option(
    "--set", "settings", multiple=True, metavar="KEY=VALUE", help="A setting for every new node; may be repeated."
)
def cluster_start(
    regions: int,
    nodes_per_region: int,
    gateways: int | None,
    storage_nodes: int | None,
    witness: bool,
    data: Path,
    base_port: int,
    wan: str | None,
    settings: tuple[str, ...],
) -> None:
    """Start a local cluster in the foreground. Ctrl-C stops it.

    The first start creates certificates and configuration files. Later starts reuse the contents of DIR, with the same
    ports and data. To start afresh, stop the cluster and delete DIR.
    """
    from deploy.server.sandbox.local_cluster import LocalCluster, parse_wan

    if wan and not (data / "cluster.json").exists():
        parse_wan(wan, regions)  # before anything is created
    pairs = [each.partition("=") for each in settings]
    if any(not separator for _, separator, _ in pairs):
        raise click.BadParameter("write KEY=VALUE", param_hint="--set")
    if (gateways or storage_nodes) and nodes_per_region > 1:
        raise click.UsageError("--nodes-per-region adds nodes that have all tables; with storage nodes, use --gateways")
    data.mkdir(parents=True, exist_ok=True)
    if (data / "cluster.json").exists() and (process := holder(data)):
        raise CommandError(
            f"the cluster in {data} is already running, as process {process}",
            f"`boreal status{_data_argument(data)}` shows its nodes. To stop it, press Ctrl-C in its terminal "
            f"or run `boreal stop{_data_argument(data)}`.",
        )
    with lock(data):
        if (data / "cluster.json").exists():
            found = _open(data)
            founders = [node for node in found.nodes if node.founder]
            in_first = [node for node in found.nodes if node.region == founders[0].region]
            present = {
                "regions": len(founders),
                "nodes_per_region": sum(node.is_member for node in in_first),
                "gateways": sum(node.kind == "gateway" for node in in_first),
                "storage_nodes": sum(node.kind == "storage node" for node in in_first),
                "witness": founders[-1].witness,
            }
            asked = click.get_current_context().params
            compared = [
                *((f"--{key.replace('_', '-')}", has, asked[key]) for key, has in present.items() if _is_given(key)),
                *((key, found.settings.get(key, "unset"), text) for key, _, text in pairs),
            ]
            if differing := [f"{key} is {has}, not {wanted}" for key, has, wanted in compared if has != wanted]:
                raise CommandError(
                    f"{data} holds a cluster made with other options: {'; '.join(differing)}",
                    "Omit these options to start that cluster, and add nodes with `boreal sandbox join`. For a new "
                    "cluster, choose another directory with --data.",
                )
            regions = len(founders)
        else:
            found = LocalCluster.make(
                data,
                regions=regions,
                nodes_per_region=nodes_per_region,
                gateways=gateways or (1 if storage_nodes else 0),
                storage_nodes=storage_nodes or (2 if gateways else 0),
                witness=witness,
                base_port=base_port,
                settings={key: text for key, _, text in pairs},
            )
        found.set_wan(parse_wan(wan, regions) if wan else {})
        found.heal()
        _run(found)


def _data_argument(directory: Path) -> str:
    """Return the --data option for a cluster's directory, with a leading space, or "" for the default directory."""
    return "" if directory.resolve() == CLUSTER_DIRECTORY.resolve() else data_option(directory)


def _is_given(parameter: str) -> bool:
    """Check whether the user set the option explicitly."""
    return click.get_current_context().get_parameter_source(parameter) is not ParameterSource.DEFAULT


def _run(found: LocalCluster) -> None:
    """Start the nodes and report any that exit, then stop them all on SIGINT or SIGTERM."""
    asked = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: asked.set())
    try:
        for node in found.nodes:
            if found.process(node.name) is None:
                found.start(node.name)
        found.add_followers()
        _print_nodes(found, found.wait_for_remaining_nodes())
        while not asked.wait(0.5):
            for name, status in found.ended().items():
                how = f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"
                click.echo(f"{name} {how}; `boreal sandbox revive {name}` starts it again")
    finally:
        with contextlib.suppress(OSError):  # the nodes must stop even if the terminal or pipe is gone
            click.echo("stopping")
        late = found.stop()
    if late:
        raise CommandError(
            f"these nodes did not stop in time and had to be killed: {', '.join(late)}",
            f"They recover at the next start. Their logs are in {found.directory}/NAME/log.",
        )


def _print_nodes(found: LocalCluster, missing: dict[str, str]) -> None:
    from deploy.server.sandbox.local_cluster import HOST
    from deploy.server.text_tables import show, table

    nodes = table("node", "region", "role", "connect", "HTTP")
    for node in found.nodes:
        if node.name in missing:
            continue
        connect = f"psql -h {HOST} -p {node.pg_port} -U postgres" if node.runs_sql else "–"
        nodes.add_row(node.name, node.region, node.kind, connect, str(node.http_port))
    show(nodes)
    for name, reason in missing.items():
        click.echo(f"{name} {reason}")
    leader = found.leader()
    click.echo(f"\nThe cluster is ready{f', and {leader} is the leader' if leader else ''}.")
    example = next(node for node in found.nodes if node.runs_sql)
    click.echo(f"The web console is on the HTTP port of each node, for example at {example.url}.")
    click.echo(f"Each node's configuration, data and log are in {found.directory}/NAME.")
    click.echo(_failover_steps(found.directory))
    click.echo("`boreal sandbox --help` lists the other faults.")
    click.echo(f"Ctrl-C stops all nodes and keeps their data. To start afresh, delete {found.directory} afterward.")


def _failover_steps(directory: Path) -> str:
    """Return the commands with which a user can watch a failover."""
    data = _data_argument(directory)
    sql, command = sql_command(directory), f"{program()} sandbox"
    return f"""
To watch a failover, run these commands in a second terminal{"" if data else f", in {Path.cwd()}"}:

    {sql} -c "CREATE TABLE IF NOT EXISTS notes (note text)" -c "INSERT INTO notes VALUES ('before')"
    {command} kill leader{data}
    {sql} -c "INSERT INTO notes VALUES ('after')" -c "SELECT * FROM notes"
    {program()} status{data}
    {command} revive{data}
"""


def _each(names: tuple[str, ...], act: Callable[[str], None], done: str) -> None:
    for name in names:
        act(name)
        click.echo(f"{name} {done}")


@sandbox.command("kill")
@_names
@_any_data
def cluster_kill(names: tuple[str, ...], data: Path | None) -> None:
    """Kill regions or nodes with SIGKILL, as in a crash."""
    found = _open_any(data)
    _each(found.resolve(names), found.kill, "was killed")


@sandbox.command("revive")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@_any_data
def cluster_revive(names: tuple[str, ...], data: Path | None) -> None:
    """Restart stopped regions or nodes, and wait for them.

    Without a name, the command restarts all stopped nodes.
    """
    found = _open_any(data)
    names = names or found.stopped()
    if not names:
        click.echo("all nodes are already running; `boreal sandbox heal` ends a partition")
        return
    _each(names, found.start, "is starting")
    found.wait_until_ready(names)
    click.echo(f"ready: {', '.join(names)}")


@sandbox.command("join")
@click.argument("name")
@option(
    "--as",
    "kind",
    type=click.Choice(["member", "gateway", "storage-node"]),
    default="member",
    help="What the new node is.",
)
@click.option("--region", default="", metavar="NAME", help="Region of a gateway or storage node [default: region-1].")
@option("--vote/--no-vote", default=True, help="Whether a member becomes a voter once it has caught up.")
@seconds_option("--within", type=NumberRange(1, 86_400), default=60.0, help="How long to wait.")
@_data
def cluster_join(name: str, kind: str, region: str, vote: bool, within: float, data: Path) -> None:
    """Add a new node NAME and wait until it has caught up."""
    from deploy.server.sandbox.local_cluster import HOST

    found = _open(data)
    if _is_given("region" if kind == "member" else "vote"):
        raise click.UsageError("--vote and --no-vote apply only to a member, and --region only to other nodes")
    if kind == "member":
        found.join(name, vote=vote, seconds_max=within)
    else:
        found.add(name, "frontend" if kind == "gateway" else "storage", region, within)
    node = found.node(name)
    click.echo(f"{name} has joined" + (f": psql -h {HOST} -p {node.pg_port} -U postgres" if node.runs_sql else ""))


@sandbox.command("pause")
@_names
@_data
def cluster_pause(names: tuple[str, ...], data: Path) -> None:
    """Suspend nodes with SIGSTOP."""
    found = _open(data)
    _each(found.resolve(names), found.pause, "is paused")


@sandbox.command("resume")
@_names
@_data
def cluster_resume(names: tuple[str, ...], data: Path) -> None:
    """Resume paused nodes."""
    _each(names, _open(data).resume, "was resumed")


@sandbox.command("partition")
@_names
@click.option("--one-way", is_flag=True, help="Drop only the messages that these nodes send.")
@click.option("--deaf", is_flag=True, help="Drop only the messages sent to these nodes.")
@_any_data
def cluster_partition(names: tuple[str, ...], one_way: bool, deaf: bool, data: Path | None) -> None:
    """Partition the named regions or nodes from all others."""
    if one_way and deaf:
        raise click.UsageError("--one-way and --deaf cannot be combined; omit both to drop messages in both directions")
    found = _open_any(data)
    names = found.resolve(names)
    if deaf:
        found.drop_inbound(names)
    else:
        found.partition(names, one_way=one_way)
    click.echo(f"cut off: {', '.join(names)}")


@sandbox.command("bridge")
@click.argument("name")
@_data
def cluster_bridge(name: str, data: Path) -> None:
    """Partition all other nodes from each other. Each can still reach NAME."""
    found = _open(data)
    (name,) = found.resolve([name])
    found.bridge(name)
    click.echo(f"the other nodes can now reach only {name}")


@sandbox.command("slow-disk")
@_names
@click.option("--by", required=True, metavar="DURATION", help="Latency to add to every fsync.")
@_data
def cluster_slow_disk(names: tuple[str, ...], by: str, data: Path) -> None:
    """Add fsync latency to the nodes' journals."""
    from deploy.server.sandbox.local_cluster import parse_duration_us

    found, delay_ms = _open(data), parse_duration_us(by) / 1000
    if not 0 <= delay_ms <= 60_000:
        raise click.BadParameter("must be between 0 and 60s", param_hint="--by")
    _each(
        found.resolve(names),
        lambda name: found.slow_disk(name, delay_ms),
        f"has {delay_ms:g} ms of added fsync latency",
    )


@sandbox.command("fill-disk")
@_names
@_data
def cluster_fill_disk(names: tuple[str, ...], data: Path) -> None:
    """Simulate a full disk for the nodes' journals."""
    found = _open(data)
    _each(found.resolve(names), found.fill_disk, "has a full disk")


@sandbox.command("heal")
@_any_data
def cluster_heal(data: Path | None) -> None:
    """Clear all partitions, disk faults and clock skew. Network delays remain."""
    _open_any(data).heal()
    click.echo("all partitions, disk faults and clock skew were cleared")


@sandbox.command("skew")
@_names
@click.option("--by", required=True, metavar="DURATION", help="Offset from the host's clock, such as 250ms or -5s.")
@_any_data
def cluster_skew(names: tuple[str, ...], by: str, data: Path | None) -> None:
    """Skew the nodes' clocks."""
    from deploy.server.sandbox.local_cluster import parse_duration_us

    found, skew_us = _open_any(data), parse_duration_us(by)
    _each(
        found.resolve(names),
        lambda name: found.skew(name, skew_us),
        f"is {abs(skew_us) / 1000:g} ms {'behind' if skew_us < 0 else 'ahead'}",
    )


@sandbox.command("status", hidden=True)
@click.argument("names", nargs=-1, metavar="[NAME]...")
@_data
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object, keyed by node name.")
def cluster_status(names: tuple[str, ...], data: Path, as_json: bool) -> None:
    """Show the status of all nodes, or of the named ones.

    Exit status: 0 if all of them are ready; 1 otherwise.
    """
    from deploy.server.text_tables import show

    found = _open(data)
    chosen = found.resolve(names) or tuple(node.name for node in found.nodes)
    statuses = {name: found.status(name) for name in chosen}
    not_ready = [name for name, status in statuses.items() if status is None or not status.ready]
    if as_json:
        click.echo(msgspec.json.encode(statuses))
        sys.exit(1 if not_ready else 0)
    show(_statuses(found, statuses))
    click.echo(_STATUS_LEGEND)
    if not_ready:
        option = _data_argument(data)
        raise CommandError(
            f"not ready: {', '.join(not_ready)}",
            f"`boreal sandbox revive{option}` restarts the nodes that are down."
            if found.stopped()
            else f"`boreal sandbox heal{option}` clears faults, and `boreal sandbox resume NAME{option}` ends a pause.",
        )


_STATUS_LEGEND = """
closed timestamp age: time since the latest instant for which the node knows that no more commits can arrive
read path: how a read is known to be current (local: by a lease; index: by asking a node with a lease)"""


def _statuses(found: LocalCluster, statuses: dict[str, NodeStatus | None]) -> Table:
    """Build the status table, with one row per node. The lag column is as reported by the leader."""
    from deploy.server.text_tables import table

    nodes = table(
        "node",
        "state",
        "role",
        "leader",
        "term",
        "position",
        "entries behind",
        "closed timestamp age (ms)",
        "read path",
        "faults",
    )
    behind: dict[str, int | None] = {}
    for status in statuses.values():
        if status is not None and status.leader and status.cluster is not None:
            behind = {member.name: member.entries_behind for member in status.cluster.members}
    for name, status in statuses.items():
        faults = found.faults(name)
        shown = [f"cut off from {','.join(faults.cut)}"] if faults.cut else []
        shown += [f"skew {faults.skew_us / 1000:g} ms"] if faults.skew_us else []
        shown += [f"disk {faults.disk_delay_ms:g} ms slower"] if faults.disk_delay_ms else []
        shown += ["disk full"] if faults.disk_full else []
        cluster = status.cluster if status is not None else None
        if status is None:
            state = "down" if found.process(name) is None else "unresponsive"
            nodes.add_row(name, state, found.node(name).kind, *["–"] * 6, "; ".join(shown))
            continue
        values = (
            cluster.leader if cluster else status.leader_name or None,
            cluster and cluster.term,
            status.journal_position,
            behind.get(name),
            cluster and cluster.closed_lag_ms,
            cluster and cluster.read_path,
        )
        waiting = "no majority" if cluster is not None else "not ready"
        state = "ready" if status.ready else "draining" if status.draining else waiting
        cells = ("–" if value is None else str(value) for value in values)
        nodes.add_row(name, state, found.node(name).kind, *cells, "; ".join(shown))
    return nodes
