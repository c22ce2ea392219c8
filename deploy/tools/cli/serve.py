"""The `boreal serve` command."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any, NoReturn

import click

from deploy.server.config import JOIN_TOKEN_VARIABLE, load_settings
from deploy.tools.cli.errors import print_error
from deploy.tools.cli.options import file_option, seconds_option, wan_option
from deploy.tools.cli.remembered import recall, remember
from journal.system import require_linux


@click.command()
@click.option("--data", "data_directory", metavar="DIR", help="Directory of the service [default: ./boreal-service].")
@click.option("--pg-host", metavar="ADDRESS", help="Address of the PostgreSQL listener [default: 127.0.0.1].")
@click.option("--pg-port", type=int, metavar="N", help="Port of all clusters; 0 picks a free port [default: 5432].")
@click.option("--api-host", metavar="ADDRESS", help="Address of the API [default: 127.0.0.1].")
@click.option("--api-port", type=int, metavar="N", help="Port of the API; 0 picks a free port [default: 8400].")
@click.option("--fleet-host", metavar="ADDRESS", help="Address at which other hosts can join this one [default: none].")
@click.option("--region", metavar="NAME", help="Region in ARNs and endpoints [default: us-east-1].")
@click.option("--domain", metavar="NAME", help="Endpoints are ID.dsql.REGION.DOMAIN [default: on.aws].")
@click.option(
    "--profile",
    type=click.Choice(["postgres", "dsql", "dsql-strict"]),
    help="Profile of the clusters that DSQL's API or a restore creates [default: dsql].",
)
@seconds_option("--idle-seconds", type=float, help="Idle time until a cluster sleeps [default: 300].")
@file_option("--config", "config_file", help="TOML configuration file.")
@click.option("--regions", metavar="NAME,...", help="Run a whole fleet with these regions on this machine.")
@click.option("--zones", type=click.IntRange(1, 6), metavar="N", help="With --regions: hosts per region [default: 3].")
@wan_option
def serve(**given: Any) -> None:
    """Run many clusters behind Aurora DSQL's API, in the foreground.

    A cluster runs only while it is in use. One host is a fleet of one, whose clusters are single nodes. They get three
    members when enough hosts have joined (see `boreal fleet token`). With a token in BOREAL_JOIN_TOKEN, a host whose
    directory is empty first joins that fleet, and waits for it if need be.

    The directory remembers these options for the next start, but none with --config, unless that comes with --regions.

    SIGTERM or Ctrl-C stops the service after open transactions have finished. SIGHUP renews the certificates.

    Exit status: 0 if stopped on request; 1 if the service could not start; 75 if systemd is to start it again,
    after `boreal fleet restart`.
    """
    require_linux("`boreal serve`")
    from deploy.control.service.settings import ServiceSettings

    join_token = os.environ.pop(JOIN_TOKEN_VARIABLE, "").strip()  # No child process may inherit it.
    options = recall(given, ServiceSettings().data_directory)
    flags = dict(options)
    config_file, regions, zones, wan = (flags.pop(name) for name in ("config_file", "regions", "zones", "wan"))
    settings = load_settings(ServiceSettings, config_file and Path(config_file), os.environ, flags)
    from deploy.control.fleet.fencing import Fenced
    from deploy.control.fleet.server import run_service
    from deploy.server.node.exit_status import EXIT_JOURNAL

    def announce(message: str) -> None:
        remember(options, settings.directory)
        click.echo(message)

    shows_secret = sys.stdout.isatty()
    if regions is not None:
        from deploy.control.fleet.local import run_local_fleet

        if given["region"] or settings.fleet_host:
            raise click.UsageError("--regions cannot be combined with --region or the setting fleet_host")
        if join_token:
            raise click.UsageError(f"--regions cannot be combined with {JOIN_TOKEN_VARIABLE}")
        if settings.isolate_accounts:
            raise click.UsageError("--regions cannot be combined with the setting isolate_accounts")
        names = [load_settings(ServiceSettings, None, {}, {"region": each}).region for each in regions.split(",")]
        run_local_fleet(
            settings, list(dict.fromkeys(names)), zones or 3, wan, announce, print_error, shows_secret=shows_secret
        )
    elif zones is not None or wan is not None:
        raise click.UsageError(f"{'--zones' if zones else '--wan'} requires --regions")
    else:
        try:
            must_restart = run_service(settings, announce, shows_secret=shows_secret, join_token=join_token)
        except Fenced as error:
            print_error(error)
            sys.exit(EXIT_JOURNAL)  # systemd does not start it again
        if must_restart:
            _start_again()


def _start_again() -> NoReturn:
    """Have systemd start the service, which reads its EnvironmentFile again, or else replace this process."""
    if "NOTIFY_SOCKET" in os.environ:
        sys.exit(os.EX_TEMPFAIL)
    sys.stdout.flush()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
