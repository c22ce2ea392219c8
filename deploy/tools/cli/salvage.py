"""The `boreal data salvage` command."""

from __future__ import annotations

import json
import os
import shlex
from dataclasses import asdict
from pathlib import Path

import click

from deploy.server import config as configuration
from deploy.tools.cli.discovery import data_option, node_directory, program
from deploy.tools.cli.errors import errors_as_json
from deploy.tools.cli.options import directory_option, file_option, json_option


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@directory_option("--from", "source", help="Data directory of the stopped node [default: as for `boreal status`].")
@file_option("--config", "config_file", help="The node's configuration, if it has changed any limits.")
@json_option
def salvage(directory: Path, source: Path | None, config_file: Path | None, as_json: bool) -> None:
    """Save the tables of a node that cannot start.

    DIRECTORY becomes the data directory of a single node, with everything that can be read from the old node's tables
    and journal, but without their history. The old directory is not changed. The output says what may be missing. See
    docs/reference/corruption.md.
    """
    from deploy.server.backup.listing import exact_time
    from deploy.server.node.salvage import salvage as save

    os.umask(0o077)
    with errors_as_json(as_json, {}):
        config = configuration.load(config_file, os.environ, {"data_directory": str(directory)})
        made = save(node_directory(source), config)
    if as_json:
        click.echo(json.dumps(asdict(made)))
        return
    for each in made.damage:
        click.echo(f"damage: {each}")
    click.echo(f"saved the tables in {directory} at position {made.position}, {exact_time(made.commit_ts)}")
    for line in made.losses or ["No committed transaction is missing."]:
        click.echo(line)
    key = f"BOREAL_KMS_KEY={shlex.quote(made.kms_key)} " if made.kms_key else ""
    click.echo("Start the node with its former settings, and with a new backup target or archive:")
    click.echo(f"  {key}{program()} start{data_option(directory)}")
    for line in made.repairs:
        click.echo(line)
