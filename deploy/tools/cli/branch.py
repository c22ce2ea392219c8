"""The `boreal data branch` command."""

from __future__ import annotations

import json
import os
import shlex
from pathlib import Path

import click

from deploy.server import config as configuration
from deploy.server.admin.api import keep_awake
from deploy.server.confinement import lend_to_account
from deploy.tools.cli.discovery import (
    data_option,
    node_directory,
    program,
)
from deploy.tools.cli.options import become_account, directory_option, json_option


@click.command()
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@directory_option("--from", "source", help="Directory of a running node or of a full member.")
@click.option("--kms-key", metavar="URI", help="Encrypt the branch with this key [default: the source's].")
@json_option
def branch(directory: Path, source: Path | None, kms_key: str | None, as_json: bool) -> None:
    """Make a copy-on-write branch of a running database.

    DIRECTORY becomes the data directory of a single node, with every transaction that has committed so far. On the
    source's file system it takes almost no time or space, unless it is encrypted. See docs/guides/branches.md.
    """
    from deploy.server.backup.branch import create_branch
    from deploy.server.backup.listing import exact_time

    os.umask(0o077)
    source = node_directory(source)
    reachable = lend_to_account(str(directory), source)
    become_account(source)
    config = configuration.load(None, {}, {"data_directory": reachable, "kms_key": kms_key})
    with keep_awake(source):
        made = create_branch(source, config)
    if as_json:
        click.echo(json.dumps(made._asdict()))
        return
    click.echo(f"branched into {directory} at position {made.position}, {exact_time(made.commit_ts)}")
    if made.copied_bytes:
        click.echo(
            f"{made.copied_bytes / 1e6:.1f} MB were copied: sharing needs hard links, one owner and no encryption"
        )
    key = f"BOREAL_KMS_KEY={shlex.quote(made.kms_key)} " if made.kms_key else ""
    click.echo("Settings are not copied. Add the source's profile and authentication to this command:")
    click.echo(f"  {key}{program()} start{data_option(directory)} --pg-port 0 --http-port 0")
