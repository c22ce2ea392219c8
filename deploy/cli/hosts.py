"""The `boreal hosts` commands."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from deploy.cli.backup import key_option, restore_point_option
from deploy.cli.errors import CommandError
from deploy.cli.fleet import exit_with_status
from deploy.cli.options import file_option, option
from journal.system import require_linux

if TYPE_CHECKING:
    from deploy.hosts.fleet_rollout import FleetRollout
    from deploy.hosts.nodes import Nodes
    from deploy.hosts.plan import Plan
    from deploy.hosts.rollout import Rollout

_inventory = click.argument("inventory", type=click.Path(path_type=Path, dir_okay=False, exists=True))
_package = file_option(
    "--package",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="A prebuilt package [default: build one from the local sources].",
)
_yes = click.option("--yes", is_flag=True, help="Apply changes without asking for confirmation.")


@click.group()
def hosts() -> None:
    """Deploy and operate a fleet or a single cluster on your own hosts over SSH.

    The hosts are described in one inventory file (see docs/guides/fleet.md and docs/guides/deploy.md).
    """
    require_linux("`boreal hosts`")


def _fleet(file: Path, package: Path | None = None) -> FleetRollout | None:
    """Connect to a fleet's hosts until the command ends. Return None for the inventory of a single cluster."""
    from deploy.hosts.fleet_inventory import read_fleet
    from deploy.hosts.fleet_rollout import FleetRollout
    from deploy.hosts.inventory import state_directory

    if (inventory := read_fleet(file)) is None:
        return None
    keep = click.get_current_context().with_resource
    sockets = Path(keep(tempfile.TemporaryDirectory(prefix="boreal-ssh-")))
    archive = _archive(file, inventory.kms_packages, package)
    return keep(closing(FleetRollout(inventory, sockets, state_directory(file), archive, click.echo)))


def _plan_fleet(fleet: FleetRollout, *, upgrade: bool) -> bool:
    """Check the hosts, print the plan, and return whether it changes anything."""
    _require_fit(fleet, upgrade=upgrade)
    for name, steps in (plans := fleet.plan()).items():
        click.echo(f"{name}: {'; '.join(steps) or 'up to date'}")
    return any(plans.values())


@contextmanager
def _nodes(file: Path) -> Iterator[Nodes]:
    from deploy.hosts.fleet_inventory import read_fleet
    from deploy.hosts.inventory import read
    from deploy.hosts.nodes import Nodes

    if read_fleet(file) is not None:
        raise CommandError(
            "this command does not apply to a fleet",
            "`boreal hosts deploy` replaces a host, `boreal service restore-cluster` restores a backup, and "
            "`boreal fleet recover` replaces a lost system cluster.",
        )
    inventory = read(file)
    with tempfile.TemporaryDirectory(prefix="boreal-ssh-") as sockets:
        nodes = Nodes(inventory, Path(sockets))
        try:
            yield nodes
        finally:
            nodes.close()


def _archive(file: Path, further: Collection[str], package: Path | None) -> Callable[[], Path]:
    from deploy.hosts.inventory import state_directory
    from deploy.hosts.package import build

    return lambda: package or build(state_directory(file) / "packages", further)


@contextmanager
def _rollout(file: Path, package: Path | None, *, needs_majority: bool = False) -> Iterator[Rollout]:
    from deploy.hosts.inventory import state_directory
    from deploy.hosts.nodes import NoMajority
    from deploy.hosts.rollout import Rollout

    with _nodes(file) as nodes:
        if needs_majority and not nodes.has_majority():
            raise NoMajority("no node has a majority, so no host can be replaced")
        yield Rollout(nodes, state_directory(file), _archive(file, nodes.inventory.kms_packages, package), click.echo)


def _check_hosts(rollout: Rollout | FleetRollout, *, upgrade: bool = False) -> bool:
    """Inspect the hosts and print the findings. Return True if none of them blocks the deployment."""
    from deploy.text_tables import show, table

    findings = rollout.inspect_hosts(upgrade=upgrade)
    found = table("host", "release", "memory", "free disk", "fsync latency")
    for name, facts in rollout.facts.items():
        sizes = (f"{facts.memory_bytes / 2**30:.1f} GB", f"{facts.disk_free_bytes / 2**30:.0f} GB")
        found.add_row(name, facts.release if facts.is_active else "–", *sizes, f"{facts.synchronization_ms:g} ms")
    show(found)
    for name, sentences in findings.items():
        for finding in sentences:
            click.echo(f"{name}: {'' if finding.stops else 'note: '}{finding.text}")
    return not any(finding.stops for sentences in findings.values() for finding in sentences)


@hosts.command("check")
@_inventory
@_package
def hosts_check(inventory: Path, package: Path | None) -> None:
    """Check the hosts and show what `deploy` would change.

    This command changes nothing.

    Exit status: 0 if the hosts can run the inventory; 1 if a reported problem must be fixed first.
    """
    if fleet := _fleet(inventory, package):
        _plan_fleet(fleet, upgrade=False)
        return
    with _rollout(inventory, package) as rollout:
        is_fit = _check_hosts(rollout)
        if is_fit:
            _show_plans(rollout, upgrade=False)
        sys.exit(0 if is_fit else 1)


@hosts.command("deploy")
@_inventory
@_package
@_yes
def hosts_deploy(inventory: Path, package: Path | None, yes: bool) -> None:
    """Install, configure and start the nodes in the inventory.

    Afterward, the command writes a fleet's dsql.env, or verifies that every region of a cluster can read and write.

    Run it again after every change to the inventory. Hosts that are up to date are left alone, and running nodes are
    changed one at a time. A host keeps its installed release; use `upgrade` to change that.
    """
    _run_rollout(inventory, package, yes, upgrade=False)


@hosts.command("upgrade")
@_inventory
@_package
@_yes
def hosts_upgrade(inventory: Path, package: Path | None, yes: bool) -> None:
    """Switch to another release, one host at a time.

    If a host does not become ready, it is rolled back and the remaining hosts are left unchanged. To downgrade, pass
    the package of the previous release.
    """
    _run_rollout(inventory, package, yes, upgrade=True)


@hosts.command("replace")
@_inventory
@click.argument("name")
@_package
@_yes
def hosts_replace(inventory: Path, name: str, package: Path | None, yes: bool) -> None:
    """Replace the lost host of node NAME with a new one.

    The new host must be empty and reachable at the address now in the inventory. The other nodes keep running. The new
    node gets its data from them, and a member then takes over the old node's vote.
    """
    _run_rollout(inventory, package, yes, upgrade=False, lost=name)


def _run_rollout(inventory: Path, package: Path | None, yes: bool, *, upgrade: bool, lost: str = "") -> None:
    if not lost and (fleet := _fleet(inventory, package)):
        if _plan_fleet(fleet, upgrade=upgrade) and not yes:
            click.confirm("Continue?", abort=True)
        fleet.apply()
        return
    with _rollout(inventory, package, needs_majority=bool(lost)) as rollout:
        _require_fit(rollout, upgrade=upgrade)
        if lost and lost not in rollout.facts:
            raise CommandError(f"the inventory has no host named {lost}", f"Name one of {', '.join(rollout.facts)}.")
        plans = _show_plans(rollout, upgrade=upgrade)
        changes = any(not plan.is_empty for plan in plans) or bool(rollout.retired or rollout.returned)
        if rollout.begins_again:
            click.echo("note: this begins an EMPTY database; `boreal hosts restore` brings back the former one")
        if changes and not yes:
            if not lost:
                rollout.require_members()
            click.confirm("Continue?", abort=True)
        if lost:
            rollout.remove_lost_member(lost)
        if changes:
            rollout.apply_plans(plans)
        rollout.forget_decision()
        _finish(rollout, has_changed=changes)


def _require_fit(rollout: Rollout | FleetRollout, *, upgrade: bool) -> None:
    if not _check_hosts(rollout, upgrade=upgrade):
        raise CommandError("nothing has been changed", "Fix the problems listed above, and run the command again.")


def _finish(rollout: Rollout, *, has_changed: bool) -> None:
    if rollout.lacks_password:
        rollout.set_password()
    if has_changed:
        rollout.smoke_test()
    if rollout.lacks_backup:
        click.echo("note: the inventory configures no backup; add a [backup] section (docs/guides/backups.md)")


@hosts.command("restore")
@_inventory
@click.argument("target")
@restore_point_option
@key_option
@_package
@_yes
def hosts_restore(inventory: Path, target: str, at: str, key: Path | None, package: Path | None, yes: bool) -> None:
    """Rebuild all hosts from the backup in TARGET.

    TARGET is a bucket URL, or a directory on this machine or on the hosts. The command refuses to run while a majority
    of the members does. It states what is lost, moves the hosts' old data aside, and writes a new generation and a new
    backup target into the inventory. If it is interrupted, or some hosts are unreachable, run it again later.
    """
    from deploy.backup.planning import parse_restore_point

    if at:
        parse_restore_point(at)
    if "://" not in target and not (target.startswith("/") or Path(target).is_dir()):
        raise CommandError(f"{target} is not a directory", "Name a directory on the hosts by its absolute path.")
    _rebuild(inventory, target, at, key, package, yes)


@hosts.command("recover")
@_inventory
@key_option
@_package
@_yes
def hosts_recover(inventory: Path, key: Path | None, package: Path | None, yes: bool) -> None:
    """Go on from the surviving members after a majority has been lost.

    The most advanced survivor begins a new generation, which the old members cannot join. The backup is used, and needs
    --key, only if it has later transactions or the survivors lack the tables. Otherwise the command is like `restore`.
    """
    _rebuild(inventory, "", "", key, package, yes)


def _rebuild(inventory: Path, target: str, at: str, key: Path | None, package: Path | None, yes: bool) -> None:
    from deploy.hosts.rebuild import Rebuild, Request

    with _nodes(inventory) as nodes:
        secret = key.read_text("utf-8") if key else ""
        rebuild = Rebuild(
            nodes, inventory, _archive(inventory, nodes.inventory.kms_packages, package), click.echo, secret
        )
        rebuild.prepare(Request(target, at))
        _require_fit(rebuild, upgrade=True)
        rebuild.run(Request(target, at), lambda: yes or click.confirm("Continue?", abort=True))
        _finish(rebuild, has_changed=True)


@hosts.command("step", hidden=True)
def hosts_step() -> None:
    """Perform the step of a restore or a recovery that is described on standard input."""
    from deploy.hosts.steps import Step, run_step

    click.echo(msgspec.json.encode(run_step(msgspec.json.decode(sys.stdin.buffer.read(), type=Step))))


@hosts.command("package")
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option("--with", "further", multiple=True, metavar="NAME", help="Include a KMS client: boto3 or hvac.")
def hosts_package(directory: Path, further: tuple[str, ...]) -> None:
    """Build a package from the local sources.

    The package runs on hosts with this machine's Python version and CPU architecture, and can also be installed by
    hand.
    """
    from deploy.hosts.package import build

    click.echo(build(directory, further))


@hosts.command("status")
@_inventory
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object: by node name, or as `boreal fleet status`."
)
def hosts_status(inventory: Path, as_json: bool) -> None:
    """Show the status of all nodes and describe any problems.

    Exit status: 0 if all nodes are ready; 1 otherwise.
    """
    from deploy.hosts.nodes import IDLE, NO_MAJORITY, backup_state, disk_text, lacks_majority, problems
    from deploy.text_tables import show, table

    if fleet := _fleet(inventory):
        exit_with_status(fleet.status(*fleet.remotes), None, as_json)
    with _nodes(inventory) as nodes:
        statuses = nodes.statuses()
        if as_json:
            click.echo(msgspec.json.encode(statuses))
        else:
            found = table("node", "role", "region", "address", "version", "state", "position", "sessions", "disk free")
            for name, status in statuses.items():
                host = nodes.inventory.hosts[name]
                place = (name, host.kind, host.region, host.address)
                if isinstance(status, str):
                    found.add_row(*place, "–", status if status == IDLE else "not responding")
                    continue
                state = "ready" if status.ready else "not ready"
                state += ", leader" if status.leader else ""
                position = str(status.journal_position)
                found.add_row(*place, status.version, state, position, str(status.sessions), disk_text(status))
            show(found)
            for sentence in (*problems(statuses), *backup_state(nodes.inventory, statuses)):
                click.echo(sentence)
            if lacks_majority(nodes.inventory, statuses):
                click.echo(NO_MAJORITY)
    sys.exit(
        0 if all(status == IDLE if isinstance(status, str) else status.ready for status in statuses.values()) else 1
    )


@hosts.command("logs")
@_inventory
@option("--since", default="-1h", metavar="TIME", help="Start time, in the format of journalctl --since.")
@option("--lines", type=click.IntRange(1, 100_000), default=200, help="Number of most recent lines to show.")
def hosts_logs(inventory: Path, since: str, lines: int) -> None:
    """Show the logs of all nodes, merged in time order."""
    remotes = _fleet(inventory) or click.get_current_context().with_resource(_nodes(inventory))
    for line in remotes.logs(since, lines):
        click.echo(line)


def _show_plans(rollout: Rollout, *, upgrade: bool) -> list[Plan]:
    plans = rollout.plan(upgrade=upgrade)
    for plan in plans:
        click.echo(f"{plan.name}: {'; '.join(plan.sentences) or 'up to date'}")
    for name in rollout.retired:
        click.echo(f"{name}: is not in the inventory; move its replicas to the other storage nodes")
    for name in rollout.returned:
        click.echo(f"{name}: is in the inventory; stop draining it")
    return plans
