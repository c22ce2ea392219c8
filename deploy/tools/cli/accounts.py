"""The subcommands of `boreal fleet` with which the operator limits accounts."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from deploy.tools.cli.discovery import fleet_client, fleet_directory
from deploy.tools.cli.errors import errors_as_json
from deploy.tools.cli.options import directory_option, json_option
from deploy.tools.cli.usage import print_table, read_prices

if TYPE_CHECKING:
    from deploy.control.service.administration import Action, Request

_UNITS = {None: 1, "kB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30, "TB": 1 << 40}
_data = directory_option("--data", help="Directory of any running host [default: as for `boreal status`].")
_cluster = click.argument("cluster")


def _ask(data: Path | None, request: Request) -> dict[str, Any]:
    from deploy.control.service.administration import administer
    from deploy.control.service.local_hosts import surviving_host

    return administer(surviving_host(fleet_directory(data)), request)


@click.command()
@click.argument("account", required=False)
@click.argument("limits", nargs=-1, metavar="[NAME=VALUE]...")
@_data
@json_option
def quota(account: str | None, limits: tuple[str, ...], data: Path | None, as_json: bool) -> None:
    """Show what the accounts use, or set the quotas of ACCOUNT.

    \b
      boreal fleet quota 222222222222 bytes=10GB clusters=20 connections=default

    The names are bytes, backup_bytes, clusters, awake_clusters, connections, calls_per_second and share_percent.
    """
    from deploy.control.service.accounts import Quotas
    from deploy.control.service.administration import SetQuotas, ShowAccounts

    names, changes = Quotas.__struct_fields__, {}
    example = "as in `boreal fleet quota 222222222222 bytes=10GB clusters=default`"
    if account is not None and not re.fullmatch("[0-9]{12}", account):
        raise click.UsageError(f"an account has 12 digits, {example}")
    for limit in limits:
        if not (found := re.fullmatch(rf"({'|'.join(names)})=(?:default|([0-9]{{1,18}})([kMGT]B)?)", limit)):
            raise click.UsageError(f"{limit} must give a whole number to one of {', '.join(names)}, {example}")
        changes[found[1]] = int(found[2]) * _UNITS[found[3]] if found[2] else None
    with errors_as_json(as_json, {}):
        if account and changes:
            _ask(data, SetQuotas(account, changes))
        shown = {name: each for name, each in _ask(data, ShowAccounts()).items() if account in (None, name)}
    if not shown:
        raise click.UsageError(f"account {account} has no key, cluster or quota; `boreal fleet quota` lists them")

    def cell(*numbers: int | None) -> str:
        return " of ".join(f"{each:,}" for each in numbers if each is not None) or "default"

    rows = [
        {"account": key} | {name: cell(each["use"].get(name), each["quotas"][name]) for name in names}
        for key, each in shown.items()
    ]
    click.echo(json.dumps(shown)) if as_json else print_table(rows)


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@_data
def prices(file: Path, data: Path | None) -> None:
    """Set the price list of all accounts from a TOML file. It applies from the start of this month."""
    from deploy.control.service.administration import SetPrices

    _ask(data, SetPrices(read_prices(file)))
    click.echo("set the prices; `boreal service bill` shows the result")


def _change(action: Action, done: str, cluster: str, data: Path | None) -> None:
    from deploy.control.service.administration import ChangeCluster
    from deploy.control.service.client import cluster_id

    is_name = not re.search("[a-z0-9]{26}", cluster)
    identifier = fleet_client(data).locate(cluster)[1] if is_name else cluster_id(cluster)
    click.echo(f"{done} cluster {identifier} of account {_ask(data, ChangeCluster(action, identifier))['account']}")


@click.command()
@_cluster
@_data
def suspend(cluster: str, data: Path | None) -> None:
    """End the sessions of any account's CLUSTER in all its regions, and refuse new ones."""
    _change("SuspendCluster", "suspended", cluster, data)


@click.command()
@_cluster
@_data
def resume(cluster: str, data: Path | None) -> None:
    """Let a suspended CLUSTER take clients again."""
    _change("ResumeCluster", "resumed", cluster, data)


@click.command()
@_cluster
@_data
def unlock(cluster: str, data: Path | None) -> None:
    """Remove the policy of any account's CLUSTER, such as one that denies everything. Each peer has its own."""
    _change("UnlockCluster", "removed the policy of", cluster, data)


@click.command("delete-cluster")
@_cluster
@_data
@click.confirmation_option(prompt="This deletes the cluster's data in all regions. Continue?")
def delete_cluster(cluster: str, data: Path | None) -> None:
    """Delete any account's CLUSTER, whatever its policy and its deletion protection."""
    _change("DeleteCluster", "deleted", cluster, data)


COMMANDS = (quota, prices, suspend, resume, unlock, delete_cluster)
