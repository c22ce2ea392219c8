"""The `boreal hosts` commands."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.cli.errors import CommandError

if TYPE_CHECKING:
    from deploy.hosts.nodes import Nodes
    from deploy.hosts.plan import Plan
    from deploy.hosts.rollout import Rollout

_inventory = click.argument("inventory", type=click.Path(path_type=Path, dir_okay=False, exists=True))
_package = click.option(
    "--package",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="A prebuilt package [default: build one from the local sources].",
)
_yes = click.option("--yes", is_flag=True, help="Apply changes without asking for confirmation.")


@click.group()
def hosts() -> None:
    """Deploy and operate a cluster on your own hosts over SSH.

    The hosts are described in one inventory file (see docs/guides/deploy.md).
    """


@contextmanager
def _nodes(file: Path) -> Iterator[Nodes]:
    from deploy.hosts.inventory import read
    from deploy.hosts.nodes import Nodes

    inventory = read(file)
    with tempfile.TemporaryDirectory(prefix="boreal-ssh-") as sockets:
        nodes = Nodes(inventory, Path(sockets))
        try:
            yield nodes
        finally:
            nodes.close()


@contextmanager
def _rollout(file: Path, package: Path | None) -> Iterator[Rollout]:
    from deploy.hosts.inventory import state_directory
    from deploy.hosts.package import build
    from deploy.hosts.rollout import Rollout

    kept = state_directory(file)
    with _nodes(file) as nodes:
        further = nodes.inventory.kms_packages
        yield Rollout(nodes, kept, lambda: package or build(kept / "packages", further), click.echo)


def _check_hosts(rollout: Rollout, *, upgrade: bool = False) -> bool:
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

    Afterward, the command verifies that every region can read and write.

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
    with _rollout(inventory, package) as rollout:
        if not _check_hosts(rollout, upgrade=upgrade):
            raise CommandError("nothing has been changed", "Fix the problems listed above, and run the command again.")
        if lost and lost not in rollout.facts:
            raise CommandError(f"the inventory has no host named {lost}", f"Name one of {', '.join(rollout.facts)}.")
        plans = _show_plans(rollout, upgrade=upgrade)
        changes = any(not plan.is_empty for plan in plans) or bool(rollout.retired or rollout.returned)
        if changes and not yes:
            click.confirm("Continue?", abort=True)
        if lost:
            rollout.remove_lost_member(lost)
        if changes:
            rollout.apply_plans(plans)
        if rollout.lacks_password:
            rollout.set_password()
        if changes:
            rollout.smoke_test()
        if rollout.lacks_backup:
            click.echo("note: the inventory configures no backup; add a [backup] section (docs/guides/backups.md)")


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
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object, keyed by node name.")
def hosts_status(inventory: Path, as_json: bool) -> None:
    """Show the status of all nodes and describe any problems.

    Exit status: 0 if all nodes are ready; 1 otherwise.
    """
    import msgspec

    from deploy.hosts.nodes import IDLE, backup_state, disk_text, problems
    from deploy.text_tables import show, table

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
    sys.exit(
        0 if all(status == IDLE if isinstance(status, str) else status.ready for status in statuses.values()) else 1
    )


@hosts.command("logs")
@_inventory
@click.option(
    "--since", default="-1h", show_default=True, metavar="TIME", help="Start time, in the format of journalctl --since."
)
@click.option(
    "--lines",
    type=click.IntRange(1, 100_000),
    default=200,
    show_default=True,
    help="Number of most recent lines to show.",
)
def hosts_logs(inventory: Path, since: str, lines: int) -> None:
    """Show the logs of all nodes, merged in time order."""
    with _nodes(inventory) as nodes:
        for line in nodes.logs(since, lines):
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
