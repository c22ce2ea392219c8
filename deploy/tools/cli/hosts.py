"""The `boreal fleet` commands that reach the hosts of an inventory over SSH."""

from __future__ import annotations

import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, TextIO

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.fleet import restore_host
from deploy.tools.cli.options import file_option
from journal.system import require_linux

if TYPE_CHECKING:
    from deploy.hosts.rollout import Rollout

_inventory = click.argument("inventory", type=click.Path(path_type=Path, dir_okay=False, exists=True))
_package = file_option(
    "--package",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="A prebuilt package [default: build one from the local sources].",
)
_yes = click.option("--yes", is_flag=True, help="Apply changes without asking for confirmation.")


def _connect(file: Path, package: Path | None = None) -> Rollout:
    """Connect to the hosts of an inventory until the command ends."""
    from deploy.hosts.inventory import read_inventory, read_variables, state_directory
    from deploy.hosts.package import build
    from deploy.hosts.rollout import Rollout

    require_linux("`boreal fleet deploy`")
    inventory, kept, keep = read_inventory(file), state_directory(file), click.get_current_context().with_resource
    sockets = Path(keep(tempfile.TemporaryDirectory(prefix="boreal-ssh-")))

    def tarball() -> Path:
        return package or build(kept / "packages")

    rollout = keep(closing(Rollout(inventory, sockets, kept, tarball, click.echo)))
    rollout.variables = read_variables(file)
    return rollout


def _plan(rollout: Rollout, *, upgrade: bool) -> bool:
    """Check the hosts, print the findings and the plan, and return whether that changes anything."""
    from deploy.server.text_tables import show, table

    findings = rollout.inspect_hosts(upgrade=upgrade)
    found = table("host", "release", "memory", "free disk", "fsync latency")
    for name, facts in rollout.facts.items():
        sizes = (f"{facts.memory_bytes / 2**30:.1f} GB", f"{facts.disk_free_bytes / 2**30:.0f} GB")
        found.add_row(name, facts.release if facts.is_active else "–", *sizes, f"{facts.synchronization_ms:g} ms")
    show(found)

    # The trial unpacks packages, which is of no use before the hosts meet the requirements.
    if not any(finding.stops for sentences in findings.values() for finding in sentences):
        for name, tried in rollout.try_releases().items():
            findings[name] += tried
    for name, sentences in findings.items():
        for finding in sentences:
            click.echo(f"{name}: {'' if finding.stops else 'note: '}{finding.text}")
    for warning in rollout.warnings():
        click.echo(f"warning: {warning}")
    if any(finding.stops for sentences in findings.values() for finding in sentences):
        raise CommandError("nothing has been changed", "Fix the problems listed above, and run the command again.")
    for name, steps in (plans := rollout.plan()).items():
        click.echo(f"{name}: {'; '.join(steps) or 'up to date'}")
    return any(plans.values())


@click.command("check")
@_inventory
@_package
def hosts_check(inventory: Path, package: Path | None) -> None:
    """Check the hosts and show what `deploy` would change.

    It runs the package on each host, and tries the backup target and the KMS key from there. It leaves nothing behind.

    Exit status: 0 if the hosts can run the inventory; 1 if a reported problem must be fixed first.
    """
    _plan(_connect(inventory, package), upgrade=False)


@click.command("deploy")
@_inventory
@_package
@_yes
def hosts_deploy(inventory: Path, package: Path | None, yes: bool) -> None:
    """Install, configure and start the service on the hosts, and write the clients' dsql.env.

    Run it again after every change to the inventory. Hosts that are up to date are left alone, and running ones are
    changed one at a time. A host of the fleet keeps its release; use `upgrade` to change that.
    """
    _run_rollout(inventory, package, yes, upgrade=False)


@click.command("upgrade")
@_inventory
@_package
@_yes
def hosts_upgrade(inventory: Path, package: Path | None, yes: bool) -> None:
    """Switch to another release, one host at a time.

    If a host does not become ready, it is rolled back and the remaining hosts are left unchanged. To downgrade, pass
    the package of the previous release.
    """
    _run_rollout(inventory, package, yes, upgrade=True)


@click.command("restore")
@click.argument("target")
@click.option(
    "--key",
    type=click.File(errors="replace"),
    required=True,
    metavar="FILE",
    help="The secret key for restore_public_key or backup_encrypt_to, or the latest fleet.key.",
)
@file_option("--inventory", help="Install and restore all hosts of this inventory over SSH.")
@file_option("--config", "config_file", help="Without --inventory: the configuration of `boreal serve` on this host.")
@click.option("--keys-only", is_flag=True, help="On a further host: write only the keys that the clusters need.")
@_package
@_yes
def hosts_restore(
    target: str,
    key: TextIO,
    inventory: Path | None,
    config_file: Path | None,
    keys_only: bool,
    package: Path | None,
    yes: bool,
) -> None:
    """Bring back a lost fleet on empty hosts, from the backup_target that it had.

    Clusters keep their IDs, URLs, accounts, policies and encryption, and access keys stay valid. Without --inventory,
    this takes the place of `boreal fleet init`. If it is interrupted, run it again.
    """
    if (config_file or keys_only) if inventory else package:
        raise click.UsageError("use either --inventory and --package, or --config and --keys-only")
    if inventory is None:
        restore_host(target, key.read(), config_file, keys_only=keys_only)
    else:
        _run_rollout(inventory, package, yes, upgrade=False, backup=(target, key.read()))


def _run_rollout(
    inventory: Path, package: Path | None, yes: bool, *, upgrade: bool, backup: tuple[str, str] | None = None
) -> None:
    rollout = _connect(inventory, package)
    rollout.backup = backup
    if _plan(rollout, upgrade=upgrade) and not yes:
        click.confirm("Continue?", abort=True)
    rollout.apply()


@click.command("package")
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option("--with", multiple=True, hidden=True, expose_value=False)  # Release 0.2.0 needed it for KMS clients.
def hosts_package(directory: Path) -> None:
    """Build a package from the local sources.

    The package has Python and all features of a server. It runs on hosts with this machine's CPU architecture, and
    can also be installed by hand.
    """
    from deploy.hosts.package import build

    require_linux("`boreal fleet deploy`")
    click.echo(build(directory))


@click.command("trial", hidden=True)
def hosts_trial() -> None:
    """Run the checks of `deploy.hosts.trial` on this host. Standard input and output are JSON."""
    import msgspec

    from deploy.hosts.trial import TrialOrder, run_trial

    click.echo(msgspec.json.encode(run_trial(msgspec.json.decode(sys.stdin.buffer.read(), type=TrialOrder))))


COMMANDS = (hosts_check, hosts_deploy, hosts_package, hosts_restore, hosts_trial, hosts_upgrade)
