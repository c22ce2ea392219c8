"""The `boreal node recover` command."""

from __future__ import annotations

import os
from pathlib import Path

import click

from deploy.server.config import FlatConfig, load
from deploy.tools.cli.discovery import data_option, program
from deploy.tools.cli.options import directory_option, file_option


@click.command()
@directory_option("--data", required=True, help="Data directory of the stopped member, or better a copy of it.")
@file_option("--config", "config_file", help="The member's configuration, if it has changed any limits.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def recover(data: Path, config_file: Path | None, yes: bool) -> None:
    """Turn the data directory of a cluster's member into that of a single node.

    The directory keeps its tables and their history, and cannot rejoin its cluster. Transactions that had not reached
    this member are missing. A member that has no tables only completes its journal, which you can then add to an
    existing backup. See docs/reference/recovery.md#opening-one-members-files.
    """
    from deploy.server.node.recovery import recover_member

    # The file of a hand-made cluster's member also has settings that `boreal start` refuses.
    config = load(config_file, os.environ, {"data_directory": str(data)}, model=FlatConfig)

    def confirm(description: str) -> None:
        click.echo(description)
        if not yes:
            click.confirm("Later transactions are lost, even if they were acknowledged. Continue?", abort=True)

    if recover_member(config, confirm):
        click.echo(f"the directory is now that of a single node: {program()} start{data_option(data)}")
    else:
        click.echo("the journal is complete, but there are no tables: add it to an existing backup, and restore that")
