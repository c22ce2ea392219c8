"""The subcommands of `boreal fleet` with which the operator limits accounts."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from deploy.tools.cli.discovery import fleet_client
from deploy.tools.cli.errors import errors_as_json
from deploy.tools.cli.fleet_admin import data_option, fleet_admin
from deploy.tools.cli.options import json_option
from deploy.tools.cli.usage import print_table, read_prices

if TYPE_CHECKING:
    from deploy.control.fleet.commands import ClusterAction

_UNITS = {None: 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_cluster = click.argument("cluster")


@click.command()
@click.argument("account", required=False)
@click.argument("limits", nargs=-1, metavar="[NAME=VALUE]...")
@data_option
@json_option
def quota(account: str | None, limits: tuple[str, ...], data: Path | None, as_json: bool) -> None:
    """Show what the accounts use, or set the quotas of ACCOUNT.

    \b
      boreal fleet quota 222222222222 bytes=10GB clusters=20 connections=default

    The names are bytes, backup_bytes, clusters, awake_clusters, connections, calls_per_second and share_percent.
    """
    from deploy.control.fleet.commands import LIST_ACCOUNTS, SET_QUOTAS
    from deploy.control.service.accounts import Quotas

    names, changes = Quotas.__struct_fields__, {}
    example = "as in `boreal fleet quota 222222222222 bytes=10GB clusters=default`"
    if account is not None and not re.fullmatch("[0-9]{12}", account):
        raise click.UsageError(f"an account has 12 digits, {example}")
    for limit in limits:
        if not (found := re.fullmatch(rf"({'|'.join(names)})=(?:default|([0-9]{{1,18}})([kMGT]B)?)", limit)):
            raise click.UsageError(f"{limit} must give a whole number to one of {', '.join(names)}, {example}")
        changes[found[1]] = int(found[2]) * _UNITS[found[3]] if found[2] else None
    with errors_as_json(as_json, {}):
        admin = fleet_admin(data)
        if account and changes:
            admin.ask(SET_QUOTAS, (account, changes))
        shown = {name: each for name, each in admin.ask(LIST_ACCOUNTS, True).items() if account in (None, name)}
    if not shown:
        raise click.UsageError(f"account {account} has no key, cluster or quota; `boreal fleet quota` lists them")

    def cell(*numbers: int | None) -> str:
        return " of ".join(f"{each:,}" for each in numbers if each is not None) or "default"

    rows = [
        {"account": key} | {name: cell(each.use.get(name), each.quotas[name]) for name in names}
        for key, each in shown.items()
    ]
    click.echo(json.dumps(msgspec.to_builtins(shown))) if as_json else print_table(rows)


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@data_option
def prices(file: Path, data: Path | None) -> None:
    """Set the price list of all accounts from a TOML file. It applies from the start of this month."""
    from deploy.control.fleet.commands import SET_PRICES

    price_list = read_prices(file)
    fleet_admin(data).ask(SET_PRICES, price_list)
    click.echo("set the prices; `boreal service bill` shows the result")


def _change(action: ClusterAction, done: str, cluster: str, data: Path | None) -> None:
    from deploy.control.fleet.commands import CHANGE_CLUSTER
    from deploy.control.service.client import cluster_id

    is_name = not re.search("[a-z0-9]{26}", cluster)
    identifier = fleet_client(data).locate(cluster)[1] if is_name else cluster_id(cluster)
    account = fleet_admin(data).ask(CHANGE_CLUSTER, (action, identifier))
    click.echo(f"{done} cluster {identifier} of account {account}")


@click.command()
@_cluster
@data_option
def suspend(cluster: str, data: Path | None) -> None:
    """End the sessions of any account's CLUSTER in all its regions, and refuse new ones."""
    _change("SuspendCluster", "suspended", cluster, data)


@click.command()
@_cluster
@data_option
def resume(cluster: str, data: Path | None) -> None:
    """Let a suspended CLUSTER take clients again."""
    _change("ResumeCluster", "resumed", cluster, data)


@click.command()
@_cluster
@data_option
def unlock(cluster: str, data: Path | None) -> None:
    """Remove the policy of any account's CLUSTER, such as one that denies everything. Each peer has its own."""
    _change("UnlockCluster", "removed the policy of", cluster, data)


@click.command("delete-cluster")
@_cluster
@data_option
@click.confirmation_option(prompt="This deletes the cluster's data in all regions. Continue?")
def delete_cluster(cluster: str, data: Path | None) -> None:
    """Delete any account's CLUSTER, whatever its policy and its deletion protection."""
    _change("DeleteCluster", "deleted", cluster, data)


COMMANDS = (quota, prices, suspend, resume, unlock, delete_cluster)
