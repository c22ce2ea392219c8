"""The `boreal status` and `boreal stop` commands, for a node or a fleet."""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from deploy.server.admin.api import NoNode, fetch_node_state, keep_awake
from deploy.server.data_directory import LAUNCHER_NAME, holder, wait_until_free
from deploy.server.node.exit_status import EXIT_ERROR
from deploy.tools.cli import discovery
from deploy.tools.cli.errors import (
    CommandError,
    NumberRange,
    errors_as_json,
)
from deploy.tools.cli.fleet import show_fleet
from deploy.tools.cli.fleet_admin import is_fleet_elsewhere, source_inventory
from deploy.tools.cli.options import directory_option, file_option, json_option, option, seconds_option

if TYPE_CHECKING:
    from deploy.server.monitoring.status import NodeStatus

DEFAULT_URL = "http://127.0.0.1:8433"


@click.command()
@click.argument("cluster", required=False)
@option(
    "--url",
    metavar="URL",
    help="The node's HTTP listener. For a remote node, use https://ROLE@HOST:PORT and put the password in PGPASSWORD.",
)
@click.option(
    "--ca", metavar="FILE", help="CA certificate for verifying the node, if this machine does not already trust its CA."
)
@directory_option("--data", help="Directory of a node or fleet.")
@file_option("--inventory", help="Use the dsql.env that `boreal fleet deploy` has written for this inventory.")
@json_option
def status(
    cluster: str | None, url: str | None, ca: str | None, data: Path | None, inventory: Path | None, as_json: bool
) -> None:
    """Show the status of a node, of a fleet, or of a fleet's CLUSTER.

    Without an option, this and the other commands use the fleet whose dsql.env has been sourced, or else
    BOREAL_DATA_DIRECTORY, or whichever of ./boreal-data and ./boreal-service is running. If neither exists, they use
    what is installed on this host, or else the node on the default port.

    Exit status: 0 if the node is ready, or if the fleet has no problem, so that any one of several hosts may be
    stopped; 1 otherwise.
    """
    from deploy.server.monitoring.status import render
    from deploy.server.text_tables import show

    if sum(each is not None for each in (url, inventory, data)) > 1 or (url and cluster):
        raise click.UsageError("name the target in only one way: --url, or CLUSTER with --inventory or --data")
    if cluster == "":
        raise click.UsageError("the cluster's name is empty; `boreal cluster list` shows the names")
    with errors_as_json(as_json, {"ready": False}):
        if inventory is not None:
            source_inventory(inventory)
        if url is None and data is None and is_fleet_elsewhere():
            show_fleet(None, cluster, as_json)
        if url is None:
            data = discovery.fleet_directory(data) if cluster else data or discovery.running_directory()
            data = data or discovery.directory_here()  # it is stopped, and the error says so
        if data is not None and (cluster or discovery.is_fleet(data)):
            show_fleet(data, cluster, as_json)
        if data is None:
            report = _fetch_status(DEFAULT_URL if url is None else url, ca)
        else:
            report = _local_status(data)
    if as_json:
        click.echo(msgspec.json.encode(report))
    else:
        show(render(report))
    sys.exit(0 if report.ready else EXIT_ERROR)


def _local_status(directory: Path) -> NodeStatus:
    """Fetch the status of the node in a data directory through its admin API. Raise ControlError on failure."""
    from deploy.server.debug.node_state import Picture

    with keep_awake(directory):
        return msgspec.json.decode(fetch_node_state(directory), type=Picture).status


def _fetch_status(url: str, ca: str | None) -> NodeStatus:
    """Fetch a node's status from a URL that the user typed. Raise CommandError on failure."""
    from urllib.error import HTTPError

    from deploy.server.monitoring.status import fetch_status

    shown = re.sub(r"(//[^:/]*):.*@", r"\1@", url)  # without the password
    port_hint = "Set --url to the node's HTTP listener, such as http://127.0.0.1:8433."
    if not url.startswith(("http://", "https://")):
        raise CommandError(f"{shown} is not an HTTP URL", port_hint)
    try:
        if ca is not None:
            Path(ca).open().close()  # the TLS library would not say which file it cannot read
        return fetch_status(url, ca_file=ca)
    except HTTPError as error:
        is_login = error.code in (401, 403)
        login_hint = "Use https://ROLE@HOST:PORT with a role in pg_monitor, and put its password in PGPASSWORD."
        raise CommandError(
            f"{shown} responded with {error.code} {error.reason}", login_hint if is_login else port_hint
        ) from None
    except OSError as error:
        raise CommandError(f"could not get the status of {shown}: {error}") from error
    except ValueError:
        raise CommandError(f"{shown} is not the address of a Boreal node's HTTP listener", port_hint) from None


@click.command()
@directory_option("--data", help="Directory of the node or fleet [default: as for `boreal status`].")
@seconds_option("--timeout", "seconds_max", type=NumberRange(0, 86_400), default=60.0, help="How long to wait.")
@json_option
def stop(data: Path | None, seconds_max: float, as_json: bool) -> None:
    """Stop a node or fleet after its open transactions have finished.

    Sends SIGTERM and waits for the exit. A demo then deletes its data. Hosts on other machines keep running.

    Exit status: 0 if it has stopped; 1 if nothing is running or it did not stop in time.
    """
    fields: dict[str, object] = {"stopped": False, "process": None}
    with errors_as_json(as_json, fields):
        directory = data or discovery.running_directory() or discovery.NODE_DIRECTORY
        if data is None and directory in (discovery.INSTALLED_NODE, discovery.INSTALLED_FLEET):
            raise CommandError(
                "only an installed service is running", f"Use `systemctl stop`, or `boreal stop --data {directory}`."
            )
        if holder(directory / LAUNCHER_NAME) is not None:
            directory /= LAUNCHER_NAME
        fields["process"] = process = holder(directory)
        if process is None:
            raise NoNode(directory)
        os.kill(process, signal.SIGTERM)
        if not wait_until_free(directory, seconds_max):
            raise CommandError(
                f"process {process} did not stop within {seconds_max:g} s",
                "Check the node's log, or run the command again with a longer --timeout.",
            )
    click.echo(json.dumps({**fields, "stopped": True}) if as_json else f"process {process} has drained and stopped")
