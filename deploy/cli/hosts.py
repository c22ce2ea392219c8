"""`boreal hosts …` and `boreal sql`."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.cli.cluster import Failing

if TYPE_CHECKING:
    from deploy.hosts.nodes import Nodes
    from deploy.hosts.plan import Plan
    from deploy.hosts.rollout import Rollout

_inventory = click.argument("inventory", type=click.Path(path_type=Path, dir_okay=False, exists=True))
_package = click.option(
    "--package",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    metavar="FILE",
    help="A package that was made before [default: one of the sources here].",
)
_yes = click.option("--yes", is_flag=True, help="Do not ask before anything changes.")


@click.group(cls=Failing)
def hosts() -> None:
    """Run a cluster on hosts of your own, from one inventory (docs/operating.md), over SSH."""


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
    from deploy.hosts.inventory import kept_beside
    from deploy.hosts.package import build
    from deploy.hosts.rollout import Rollout

    kept = kept_beside(file)
    with _nodes(file) as nodes:
        yield Rollout(nodes, kept, lambda: package or build(kept / "packages"), click.echo)


def _looked(rollout: Rollout, *, upgrade: bool = False) -> bool:
    """Ask the hosts, and tell what they are; whether nothing has to be mended first."""
    from deploy.text_tables import show, table

    findings = rollout.look(upgrade=upgrade)
    found = table("host", "runs", "memory", "free disk", "a write takes")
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
    """Say whether the hosts can run what the inventory says, and what `deploy` would change. It changes nothing.

    Exit status 0: they can; 1: something has to be mended first, and is named.
    """
    with _rollout(inventory, package) as rollout:
        is_fit = _looked(rollout)
        if is_fit:
            _shown(rollout, upgrade=False)
        sys.exit(0 if is_fit else 1)


@hosts.command("deploy")
@_inventory
@_package
@_yes
def hosts_deploy(inventory: Path, package: Path | None, yes: bool) -> None:
    """Bring the hosts to what the inventory says: install, configure, start, and prove that every region reads and writes.

    Run it again after every change of the inventory: what is as it should be is left alone, and of running nodes one at a time is changed. A
    host that has a release keeps it; `upgrade` changes that.
    """
    _carried_out(inventory, package, yes, upgrade=False)


@hosts.command("upgrade")
@_inventory
@_package
@_yes
def hosts_upgrade(inventory: Path, package: Path | None, yes: bool) -> None:
    """Change to another release, one host after the other. One that does not become ready goes back, and the rest stays as it is.

    With the package of the release before it is the way back.
    """
    _carried_out(inventory, package, yes, upgrade=True)


@hosts.command("replace")
@_inventory
@click.argument("name")
@_package
@_yes
def hosts_replace(inventory: Path, name: str, package: Path | None, yes: bool) -> None:
    """Give the node NAME, whose host is gone, a new host: a bare one, at the address that the inventory has now.

    The others go on meanwhile. They fill the new node, which then has the vote of the one that was.
    """
    _carried_out(inventory, package, yes, upgrade=False, lost=name)


def _carried_out(inventory: Path, package: Path | None, yes: bool, *, upgrade: bool, lost: str = "") -> None:
    with _rollout(inventory, package) as rollout:
        if not _looked(rollout, upgrade=upgrade):
            raise click.ClickException("nothing has been changed")
        if lost and lost not in rollout.facts:
            raise click.ClickException(f"the inventory has no {lost}")
        plans = _shown(rollout, upgrade=upgrade)
        changes = any(not plan.is_empty for plan in plans)
        if changes and not yes:
            click.confirm("Go on?", abort=True)
        if lost:
            rollout.give_up(lost)
        if changes:
            rollout.carry_out(plans)
        if rollout.lacks_password:
            rollout.set_password()
        if changes:
            rollout.prove()
        if rollout.lacks_backup:
            click.echo("note: the inventory configures no backup; add a [backup] section (docs/backups.md)")


@hosts.command("package")
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
def hosts_package(directory: Path) -> None:
    """Make the package of the sources here, for hosts with this machine's Python and processor, or to be installed by hand."""
    from deploy.hosts.package import build

    click.echo(build(directory))


@hosts.command("status")
@_inventory
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object, by name of the node.")
def hosts_status(inventory: Path, as_json: bool) -> None:
    """Show all nodes, and what is wrong, in sentences. Exit status 0: all of them are ready; 1: they are not."""
    import msgspec

    from deploy.hosts.nodes import IDLE, backup_state, problems
    from deploy.text_tables import show, table

    with _nodes(inventory) as nodes:
        statuses = nodes.statuses()
        if as_json:
            click.echo(msgspec.json.encode(statuses))
        else:
            found = table("node", "region", "address", "version", "state", "position", "sessions")
            for name, status in statuses.items():
                host = nodes.inventory.hosts[name]
                if isinstance(status, str):
                    found.add_row(name, host.region, host.address, "–", status if status == IDLE else "does not answer")
                    continue
                state = "ready" if status.ready else "not ready"
                state += ", leads" if status.leader else ""
                position = str(status.journal_position)
                found.add_row(name, host.region, host.address, status.version, state, position, str(status.sessions))
            show(found)
            for sentence in (*problems(statuses), *backup_state(nodes.inventory, statuses)):
                click.echo(sentence)
    sys.exit(
        0 if all(status == IDLE if isinstance(status, str) else status.ready for status in statuses.values()) else 1
    )


@hosts.command("logs")
@_inventory
@click.option("--since", default="-1h", show_default=True, metavar="TIME", help="As journalctl takes it.")
@click.option("--lines", type=click.IntRange(1, 100_000), default=200, show_default=True, help="The latest of them.")
def hosts_logs(inventory: Path, since: str, lines: int) -> None:
    """Show the logs of all nodes as one, in the order of their times."""
    with _nodes(inventory) as nodes:
        for line in nodes.logs(since, lines):
            click.echo(line)


def _shown(rollout: Rollout, *, upgrade: bool) -> list[Plan]:
    plans = rollout.plan(upgrade=upgrade)
    for plan in plans:
        click.echo(f"{plan.name}: {'; '.join(plan.sentences) or 'is as the inventory says'}")
    return plans


@click.command()
@click.argument("statement", required=False)
@click.option(
    "--socket",
    "directory",
    type=click.Path(path_type=Path),
    default="/run/boreal",
    show_default=True,
    metavar="DIR",
    help="Where the node's Unix socket is.",
)
@click.option("--user", default="postgres", show_default=True, metavar="ROLE", help="As whom.")
@click.option("--database", default="postgres", show_default=True, metavar="NAME", help="In which database.")
def sql(statement: str | None, directory: Path, user: str, database: str) -> None:
    """Run SQL on this host's node, for the administrator of a host without psql; from the standard input if no STATEMENT is given.

    Rows are printed one a line, with tabs between the values. Exit status 1: the message says what is wrong.
    """
    from pg8000.exceptions import DatabaseError, InterfaceError
    from pg8000.native import Connection

    sockets = sorted(directory.glob(".s.PGSQL.*"))
    if not sockets:
        raise click.ClickException(f"no node has a socket in {directory}")
    try:
        connection = Connection(user, database=database, unix_sock=str(sockets[0]))
        try:
            rows = connection.run(statement or sys.stdin.read())
        finally:
            connection.close()
    except (InterfaceError, OSError) as error:
        raise click.ClickException(str(error)) from error
    except DatabaseError as error:
        fields = error.args[0]
        raise click.ClickException(f"{fields.get('C')}: {fields.get('M')}") from error
    for row in rows or ():
        click.echo("\t".join("" if value is None else str(value) for value in row))
