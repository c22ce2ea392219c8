"""The `boreal auth key` commands, for encryption at rest."""

from __future__ import annotations

from pathlib import Path

import click

from deploy.server.backup.status_file import read_record
from deploy.server.data.branches import update_branches
from deploy.server.data_directory import DataDirectoryInUse, holder
from deploy.server.keys.fscrypt import remove_key
from deploy.tools.cli.backup import open_backup
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import directory_option
from journal.system import require_linux

_data = directory_option(
    "--data",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    default="./boreal-data",
    help="Data directory of the node.",
)


@click.group()
def key() -> None:
    """Manage the encryption of a data directory.

    See docs/guides/encryption.md.
    """
    require_linux("`boreal auth key`")


@key.command()
@_data
@click.option("--kms-key", required=True, metavar="URI", help="The KMS key.")
def encrypt(data: Path, kms_key: str) -> None:
    """Encrypt the data directory of a stopped node.

    The disk needs room for a second copy. The command then overwrites the old data by briefly filling the file
    system, so run it as root. If it is interrupted, run it again.
    """
    from deploy.server.keys.directory import encrypt_existing

    if not encrypt_existing(data, kms_key):
        click.echo("warning: free blocks were overwritten but not discarded, so reserved ones may still have old data")
    click.echo(f"{data} is encrypted; start its node with this kms_key")
    for path in update_branches(data):
        click.echo(f"branch {path} was not changed; encrypt it too")


@key.command()
@_data
@click.option("--kms-key", default="", metavar="URI", help="Another KMS key [default: the present one].")
def rotate(data: Path, kms_key: str) -> None:
    """Wrap the data key again, with the newest version of its KMS key or with another key.

    The node keeps running. For another key, also change the node's kms_key before its next start.
    """
    from deploy.server.keys.directory import kms_key_of, rewrap

    former = kms_key_of(data)
    rewrap(data, kms_key)
    uri, backup = kms_key_of(data), read_record(data)
    click.echo(f"{data} is protected by {uri}")
    if uri != former:
        click.echo("Change the node's kms_key to this key before its next start.")
    click.echo(
        "Before you retire the former key or version, rotate the other nodes, and each backup that it protects: "
        f"boreal auth key rotate-backup {backup.target if backup else 'TARGET'} --kms-key {uri}"
    )
    for path in update_branches(data):
        click.echo(f"branch {path} was not changed; rotate it too, or delete it")


@key.command("rotate-backup")
@click.argument("address", metavar="TARGET")
@click.option("--kms-key", default="", metavar="URI", help="Another KMS key [default: the present one].")
def rotate_backup(address: str, kms_key: str) -> None:
    """Wrap a backup's key again, as `rotate` does for a data directory."""
    click.echo(f"the backup is protected by {open_backup(address).rewrap_keys(kms_key)}")


@key.command()
@_data
def unlock(data: Path) -> None:
    """Make a stopped node's encrypted directory readable.

    `start`, `verify`, `backup` and `restore` do this themselves.
    """
    from deploy.server.keys import directory

    directory.unlock(_encrypted(data))


@key.command()
@_data
def lock(data: Path) -> None:
    """Remove the key of a stopped node's directory from the kernel, as a reboot does."""
    if holder(_encrypted(data)) is not None:
        raise DataDirectoryInUse(data)
    if not remove_key(data):
        raise CommandError(f"files in {data} are still in use", "Stop the programs that use them, and try again.")


def _encrypted(data: Path) -> Path:
    from deploy.server.keys.directory import kms_key_of

    if not kms_key_of(data):
        raise CommandError(f"{data} is not encrypted", "Check --data, or run `boreal auth key encrypt`.")
    return data
