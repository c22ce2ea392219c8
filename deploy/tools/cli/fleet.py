"""The `boreal fleet` commands."""

from __future__ import annotations

import os
import shlex
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click
import msgspec

from deploy.server.config import load_settings
from deploy.server.data.scrub import PLACES, Place
from deploy.server.data_directory import lock
from deploy.tools.cli.client_files import OperatorFiles
from deploy.tools.cli.discovery import fleet_client, fleet_directory, sourced_directory
from deploy.tools.cli.errors import CommandError, errors_as_json
from deploy.tools.cli.fleet_admin import data_option, fleet_admin
from deploy.tools.cli.options import file_option, json_option

if TYPE_CHECKING:
    from deploy.control.fleet.commands import FleetStatus, RecoveryPlan
    from deploy.control.service.settings import ServiceSettings

ROTATION_SECONDS_MAX = 600.0
_data = data_option
_config = file_option("--config", "config_file", help="TOML configuration file of `boreal serve` on this host.")


@click.group()
def fleet() -> None:
    """Create and operate a fleet: hosts of `boreal serve` that replicate their clusters."""


@fleet.command()
@_config
def init(config_file: Path | None) -> None:
    """Make this host the first of a new fleet. Its service must be stopped.

    Only a host with the setting fleet_seeds needs this; any other starts a fleet of one by itself. Run it once, on one
    host. The others join with `boreal fleet token` and `boreal fleet join`. Until there are three zones, this fleet
    creates no clusters.
    """
    from deploy.control.fleet.first_host import is_alone
    from deploy.control.fleet.identity import found

    settings = _settings(config_file)

    async def create(settings: ServiceSettings) -> None:
        if settings.fleet_key_file.exists() and not is_alone(settings):
            raise CommandError(
                f"{settings.fleet_key_file} exists, so this host already belongs to a fleet",
                "Start it with `boreal serve`.",
            )
        await found(settings)

    _run_stopped(create, settings)
    click.echo(
        f"created a fleet; unless restore_public_key is set, a restore needs a copy of {settings.fleet_key_file}"
    )
    click.echo("start this host with `boreal serve`, and run `boreal fleet token` for each other host")


@fleet.command()
@_data
@click.option("--reusable", is_flag=True, help="Print a token with which any number of hosts can join.")
@click.option("--list", "lists", is_flag=True, help="List the fleet's valid tokens instead, without their secrets.")
@click.option("--revoke", metavar="ID", help="End the token with this ID instead. The token itself works too.")
def token(data: Path | None, reusable: bool, lists: bool, revoke: str | None) -> None:
    """Print a token with which one host can join.

    It lasts for an hour, or until this host restarts or is removed, or a rotation starts.

    A reusable token works through any host, and is meant for BOREAL_JOIN_TOKEN of `boreal serve`. It lasts until it is
    revoked, a rotation starts, the fleet is recovered or restored, or the access key or host that has requested it is
    removed. A drain of that host does not end it.
    """
    from deploy.control.fleet.commands import LIST_TOKENS, REUSABLE_TOKEN, REVOKE_TOKEN, TOKEN, OnBehalf
    from deploy.control.fleet.join_tokens import token_id
    from deploy.server.text_tables import show, table

    if reusable + lists + (revoke is not None) > 1:
        raise click.UsageError("--reusable, --list and --revoke cannot be combined")
    admin = fleet_admin(data)
    if revoke is not None:
        _, slash, secret = revoke.strip().rpartition("/")
        wanted = token_id(secret.encode()) if slash else revoke
        admin.ask(REVOKE_TOKEN, wanted)
        click.echo(f"revoked token {wanted}")
    elif lists:
        tokens, silent = admin.ask(LIST_TOKENS, True)
        listing = table("ID", "issued by", "requested by", "expires in")
        for each in tokens:
            expiry = "never (reusable)" if each.is_reusable else f"{each.remaining_seconds // 60} min"
            listing.add_row(each.id, each.issuer, each.requester, expiry)
        show(listing)
        if silent:
            click.echo(f"warning: these hosts have not reported their tokens: {', '.join(silent)}", err=True)
    elif reusable:
        click.echo(admin.ask(REUSABLE_TOKEN, OnBehalf()))
    else:
        click.echo(admin.ask(TOKEN, OnBehalf()))


@fleet.command()
@click.argument("text", metavar="TOKEN")
@_config
@click.option("--data", "data_directory", metavar="DIR", help="As for `boreal serve` on this host.")
@click.option("--fleet-host", metavar="ADDRESS", help="As for `boreal serve` on this host.")
@click.option("--region", metavar="NAME", help="As for `boreal serve` on this host.")
def join(text: str, config_file: Path | None, **flags: str | None) -> None:
    """Join a fleet with a TOKEN from `boreal fleet token`, or with - for standard input. The service must be stopped.

    The host's region cannot be changed afterward.

    This also brings back a host that has been removed, and replaces the key of one that has not.
    """
    from deploy.control.fleet import admission

    settings = _settings(config_file, flags)
    _run_stopped(partial(admission.join, token=sys.stdin.read() if text == "-" else text), settings)

    # Without the same options, `boreal serve` would refuse the directory, or start a new fleet in another one.
    command, context = ["boreal", "serve"], click.get_current_context()
    for option in context.command.params:
        if isinstance(option, click.Option) and (value := context.params.get(option.name or "")) is not None:
            command += [option.opts[0], str(value)]
    variables = sorted(name for name in os.environ if name.startswith("BOREAL_"))
    reminder = f", and the same {', '.join(variables)}" if variables else ""
    click.echo(f"joined the fleet in {settings.region}; start this host with `{shlex.join(command)}`{reminder}")


@fleet.command()
@_config
@click.confirmation_option(
    prompt="If another machine still runs as this host, commits can be lost. Is it certain that none does?"
)
def move(config_file: Path | None) -> None:
    """Let this host continue at its fleet_host without the other hosts' confirmation. Its service must be stopped.

    A host normally needs only a restart with its new address. This is for one that refuses to start, because hosts that
    must confirm the move are lost, or because its directory is a copy that is now to replace the original.
    """
    from deploy.control.fleet.moves import record_move

    async def record(settings: ServiceSettings) -> None:
        record_move(settings)

    _run_stopped(record, settings := _settings(config_file))
    click.echo(f"this host is now at {settings.fleet_host}:{settings.fleet_port}; start its service")


@fleet.command()
@click.argument("host")
@_data
@click.option("--force", is_flag=True, help="Remove it even if a cluster has no quorum without it.")
def remove(host: str, data: Path | None, force: bool) -> None:
    """Refuse HOST and its nodes from now on, and rebuild them elsewhere. It must be stopped or cut off."""
    from deploy.control.fleet.commands import FORCE_REMOVE, REMOVE

    warn_of_behind(fleet_admin(data).ask(FORCE_REMOVE if force else REMOVE, host))
    click.echo(f"removed {host}; unless its disk has been erased, run `boreal fleet rotate`")


@fleet.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@_data
def confirm(names: tuple[str, ...], data: Path | None) -> None:
    """Keep hosts and roles that have come from a lost or removed host. `boreal status` gives each NAME.

    An intruder on that host could have added them, so no rotation starts until each is confirmed or removed.
    """
    from deploy.control.fleet.commands import CONFIRM

    fleet_admin(data).ask(CONFIRM, list(names))
    click.echo(f"confirmed {', '.join(names)}")


@fleet.command()
@_data
@click.option("--finish", is_flag=True, help="End the overlap: revoke the old access keys, passwords and CA.")
@click.option("--yes", is_flag=True, help="Finish without asking.")
def rotate(data: Path | None, finish: bool, yes: bool) -> None:
    """Replace the fleet's key, the clients' CA, the passwords in URLs and the access keys.

    The old ones stay valid until --finish, so that clients can change over without downtime. Unused join tokens end
    immediately. The sourced dsql.env gets a new access key, which the finish needs, and its ca.pem the new CA.
    """
    from deploy.control.fleet.commands import ROTATE, ROTATION_STAGE, STATUS

    # A host renews its own files.
    admin, files = fleet_admin(data or sourced_directory()), None
    if isinstance(admin.route, Path):
        ca_file, env_file = admin.route / "tls/ca.pem", admin.route / "dsql.env"
    else:
        files = OperatorFiles.find(admin.route)
        ca_file, env_file = Path(admin.route.addresses.ca_file), files.env_file
    if finish and not yes:
        click.confirm(
            "Clients with an access key, URL or ca.pem from before the rotation will fail. Continue?", abort=True
        )

    # Any host may write the state's backup, which has the new key and is also encrypted to its restore_public_key.
    needs_saving = not finish and not all(each.host.has_restore_key for each in admin.ask(STATUS, True).hosts)
    if files is None:
        admin.ask(ROTATE, finish)
    elif finish:
        files.renew()  # Without the new CA, this would be the last request that gets through.
        admin.ask(ROTATE, True)
    else:
        files.start_rotation()
        admin = files.admin
    if not finish:
        click.echo(f"run `. {env_file}` for your new access key")
    if needs_saving:
        click.echo("a host lacks restore_public_key, so a restore needs the new key: run `boreal fleet save-key FILE`")

    deadline = time.monotonic() + ROTATION_SECONDS_MAX
    while (answer := admin.ask(ROTATION_STAGE, True))[0] in ("starting", "finishing"):
        if time.monotonic() > deadline:
            raise CommandError(f"the rotation is still {answer[0]}", "It continues by itself; see `boreal status`.")
        time.sleep(0.5)
    if files is not None:
        files.renew()

    warn_of_behind(answer[1])
    for warning in admin.ask(STATUS, True).warnings if finish else ():  # such as a host removed during the overlap
        click.echo(f"warning: {warning}", err=True)
    click.echo(
        f"finished; give clients {ca_file} again, which now lacks the old CA"
        if finish
        else f"give clients {ca_file}, new access keys and the new URLs of `boreal cluster url`, and then run "
        "`boreal fleet rotate --finish`"
    )


@fleet.command()
@_data
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def recover(data: Path | None, yes: bool) -> None:
    """Continue the fleet on the hosts that remain, after it has lost a majority for good.

    All remaining hosts must run. The command shows what each cluster keeps, and asks before it changes anything. Names,
    URLs, passwords and keys stay valid. The lost hosts never serve again. If it is interrupted, run it again.
    """
    from deploy.control.fleet.commands import PLAN_RECOVERY, RECOVER

    admin = fleet_admin(data)
    while (plan := admin.ask(PLAN_RECOVERY, False)[0]) is None:
        click.echo("reading the surviving members", err=True)

    if plan.lost:
        _show_recovery(plan)
        if not yes:
            click.confirm("Give up the lost hosts for good, and continue the fleet without them?", abort=True)

    while (result := admin.ask(RECOVER, (plan.coordinator, plan.id))[0]) is None:
        click.echo("starting the clusters", err=True)
    click.echo(f"the fleet has recovered: {result.serving_count} continued cluster(s) serve")
    if result.restoring:
        click.echo(f"`boreal status` shows the progress of the restore of {', '.join(result.restoring)}")
    click.echo("there is no redundancy until you add hosts in the lost regions, for example with `boreal fleet deploy`")
    if result.failures:
        raise CommandError("; ".join(result.failures), "See that host's log, and run this command again.")


def _show_recovery(plan: RecoveryPlan) -> None:
    for title, hosts in (("lost", plan.lost), ("remaining", plan.survivors)):
        shown = [f"{plan.labels[host.name]} ({host.region}, {host.address})" for host in hosts]
        click.echo(f"{title} hosts: {', '.join(shown)}")
    for cluster in sorted(plan.clusters, key=lambda each: each.label):
        click.echo(f"  {cluster.label}: {cluster.description}")
    for note in plan.notes:
        click.echo(f"warning: {note}")
    click.echo(
        "Later commits are LOST, even if they were acknowledged, and so are changes of the fleet that only the lost\n"
        "hosts knew. Replication slots end, webhooks are paused, and streams skip what they had not delivered.\n"
        "If the lost hosts can come back with their disks, wait for them instead: nothing is lost then."
    )


@fleet.command(hidden=True)
@click.argument("cluster", required=False)
@_data
@json_option
def status(cluster: str | None, data: Path | None, as_json: bool) -> None:
    """Show the status of the fleet. `boreal fleet upgrade`, also that of release 0.2.0, runs this on the hosts."""
    with errors_as_json(as_json, {}):
        show_fleet(data, cluster, as_json)


def show_fleet(data: Path | None, cluster: str | None, as_json: bool) -> NoReturn:
    """Print the hosts, the problems, and the nodes of a cluster if one is named, and exit. This wakes no cluster."""
    from deploy.control.fleet.commands import STATUS
    from deploy.control.service.settings import ADDRESSES_NAME, Addresses

    admin = fleet_admin(data)
    found, host = admin.ask(STATUS, True), admin.route
    if cluster is not None:
        placed = {slot.cluster: each for each in found.placements for slot in each.slots}
        key = cluster  # an ID may be of any account
        if key not in placed:
            key = fleet_client(data).call("GetNamedCluster", name=cluster)["identifier"]
        if key not in placed:
            raise CommandError(f"cluster {cluster} has no nodes", "Name an ACTIVE cluster, or `system`.")
        found.placements = [placed[key]]
    if isinstance(host, Path) and host != fleet_directory(data) and not as_json:
        console = msgspec.json.decode((host / ADDRESSES_NAME).read_bytes(), type=Addresses).api_url
        click.echo(f"Until `boreal sandbox revive` or `boreal sandbox heal`, use the console at {console}.\n")
    exit_with_status(found, cluster, as_json)


def scrub_lines(nodes: Sequence[Mapping[Place, int]]) -> Iterator[str]:
    """Yield the oldest time at which each place was last read in full, given the Unix times of some nodes."""
    from deploy.server.monitoring.status import utc_text

    for place in PLACES:
        if times := [node[place] for node in nodes if place in node]:
            oldest = utc_text(min(filter(None, times), default=0) * 1_000_000)
            unread = f"not yet on {times.count(0)} of {len(times)} node(s)" if 0 in times else ""
            yield f"{place} last read in full: {', '.join(filter(None, [oldest and f'{oldest} or later', unread]))}"


def exit_with_status(found: FleetStatus, cluster: str | None, as_json: bool) -> NoReturn:
    """Print a fleet's status, and exit with status 1 if it has a problem."""
    from deploy.server.text_tables import show, table

    if as_json:
        click.echo(msgspec.json.encode({"ready": not found.problems, **msgspec.structs.asdict(found)}))
    else:
        listing = table("host", "region", "zone", "address", "release", "state", "nodes")
        for each in found.hosts:
            host, nodes = each.host, str(each.node_count)
            # The status of one cluster names its nodes on each host, instead of counting all nodes.
            if cluster is not None:
                own = [node for node in found.placements[0].all_nodes if node.host == host.name]
                nodes = ", ".join(f"{node.label} ({node.state})" for node in own)
            state = f"{each.state}, draining" if host.is_draining else each.state
            address = f"{host.address}:{host.port}"
            zone = "–" if host.zone == address else host.zone  # A host without a zone is one of its own.
            listing.add_row(each.shown_name, host.region, zone, address, host.release, state, nodes)
        show(listing)

        # Below the table come the scrubs of the nodes shown, then the warnings, and last the problems, which alone
        # decide the exit status.
        shown = {node.identifier for placement in found.placements for node in placement.all_nodes}
        notes = [note for each in found.hosts for name, note in each.scrub.items() if cluster is None or name in shown]
        for line in scrub_lines([note.read_at for note in notes]):
            click.echo(line)
        if backups := found.backup_bytes:
            largest = max(backups, key=backups.__getitem__)
            total_mb, largest_mb = sum(backups.values()) >> 20, backups[largest] >> 20
            click.echo(f"backups: {total_mb} MB, of which account {largest} has {largest_mb} MB")

        for each in found.hosts:
            for warning in each.warnings:
                click.echo(f"warning: host {each.shown_name}: {warning}")
        for warning in found.warnings:
            click.echo(f"warning: {warning}")
        for line in [f"clusters awake: {len(found.awake)}", *(f"problem: {each}" for each in found.problems)]:
            click.echo(line)
    raise SystemExit(int(bool(found.problems)))


@fleet.command()
@click.argument("host")
@_data
@click.option("--cancel", is_flag=True, help="Let the host take nodes again.")
def drain(host: str, data: Path | None, cancel: bool) -> None:
    """Move all nodes off HOST, which is a name or an address. The fleet removes it once it is empty and stopped."""
    from deploy.control.fleet.commands import DRAIN

    fleet_admin(data).ask(DRAIN, (host, not cancel))
    click.echo(f"{host} takes nodes again" if cancel else f"draining {host}; `boreal status` shows the progress")


def restore_host(target: str, key: str, config_file: Path | None, *, keys_only: bool) -> None:
    """Carry out `boreal fleet restore` on this host, given the text of the saved key."""
    from deploy.control.fleet import restoration
    from deploy.control.fleet.local import restore_layout
    from deploy.control.fleet.server import prepare_directory
    from deploy.control.fleet.state_backup import read_saved_state
    from deploy.control.service.settings import ServiceSettings
    from deploy.hosts.variables import use_service_variables

    use_service_variables(with_settings=True)
    settings = load_settings(ServiceSettings, config_file, os.environ, {})
    if settings.fleet_key_file.exists() and not keys_only:
        raise CommandError(
            f"{settings.fleet_key_file} exists, so this host already belongs to a fleet",
            "If it has been restored, start it with `boreal serve`. Otherwise move its directory away.",
        )
    saved = read_saved_state(target, key)
    prepare_directory(settings)
    advice = "start this host with `boreal serve`, and run `boreal fleet token` for each other host"
    if not (settings.fleet_host or keys_only):
        settings, options = restore_layout(settings, saved.hosts)
        advice = f"start the fleet with `boreal serve {options}`, and the same configuration"
    elif saved.key_files or settings.backup_encrypt_to:
        advice += "\non each other host, first run this command with --keys-only"
    restoration.install_keys(settings, saved, key, click.echo)
    if not keys_only:
        _run_stopped(partial(restoration.restore, address=target, saved=saved, say=click.echo), settings)
        click.echo(advice, err=True)


def warn_of_behind(behind: list[str]) -> None:
    """Print a warning if some hosts have not received a change."""
    if behind:
        click.echo(f"warning: these hosts do not have the change yet: {', '.join(behind)}", err=True)


def _settings(config_file: Path | None, flags: Mapping[str, str | None] | None = None) -> ServiceSettings:
    from deploy.control.service.settings import ServiceSettings

    settings = load_settings(ServiceSettings, config_file, os.environ, flags or {})
    if not settings.fleet_host:
        source = "with --fleet-host" if flags else "in BOREAL_FLEET_HOST"
        raise CommandError("fleet_host is not set", f"Give this host's address {source}, or in a file with --config.")
    return settings


def _run_stopped(work: Callable[[ServiceSettings], Coroutine[None, None, None]], settings: ServiceSettings) -> None:
    import asyncio

    from deploy.control.fleet.server import prepare_directory

    prepare_directory(settings)
    with lock(settings.directory):
        asyncio.run(work(settings))
