"""The operator's `dsql.env` and `ca.pem`, and the commands that renew them, and save the fleet's key, without SSH."""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.fleet_admin import FleetAdmin, data_option, fleet_admin
from journal.durable_files import fsync_directory, replace_file

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient


@dataclass
class OperatorFiles:
    """The files that `boreal fleet deploy` has written, and a client with their key."""

    env_file: Path
    client: ServiceClient

    @classmethod
    def find(cls, client: ServiceClient) -> OperatorFiles:
        """Return the files of the sourced `dsql.env`. Raise CommandError if the variables have another origin."""
        from deploy.server.client_environment import FILE_NAME, read_exports

        file = Path(client.addresses.ca_file).parent / FILE_NAME
        variables = read_exports(file) if client.addresses.ca_file and file.exists() else {}
        if variables.get("AWS_ENDPOINT_URL_DSQL") != client.addresses.api_url:
            raise CommandError(
                f"there is no {FILE_NAME} of this fleet next to the file in DSQL_PGSSLROOTCERT",
                "Source the file that `boreal fleet deploy` has written, or run the command on a host with --data DIR.",
            )
        return cls(file, client)

    @property
    def admin(self) -> FleetAdmin:
        """Return the way to the fleet with the present key."""
        return FleetAdmin(self.client)

    def renew(self) -> None:
        """Fetch the CAs and the list of hosts. Raise BorealError or OSError."""
        from deploy.control.fleet.commands import CLIENT_FILES
        from deploy.control.service.client import HostAddress, hosts_variables
        from deploy.server.certificates import LocalTls

        found, tls = self.admin.ask(CLIENT_FILES, True), LocalTls.of(self.env_file.parent)
        replace_file(tls.ca_file, found.authorities, 0o644)
        replace_file(tls.bundle_file, found.bundle, 0o644)
        hosts = [HostAddress(*each) for each in found.hosts]
        self._write(self.env_file, hosts_variables(self.client.addresses.api_url, hosts))

    def start_rotation(self) -> None:
        """Start a rotation, and replace the access key with its successor. Raise BorealError or OSError.

        From the start on, the old key obtains no other. So its successor is chosen here, and is on the disk before the
        request is sent. If the reply is lost, the next call finds it there, and starts no second rotation.
        """
        from deploy.control.fleet.commands import START_ROTATION, Successor
        from deploy.server.client_environment import SECRET_VARIABLE, read_exports
        from frontend.wire.auth.access_keys import new_credentials

        pending = self.env_file.with_suffix(".env.new")
        if not pending.exists() or read_exports(pending)["AWS_ACCESS_KEY_ID"] == self.client.key_id:
            key_id, secret = new_credentials()
            self._write(pending, {"AWS_ACCESS_KEY_ID": key_id, SECRET_VARIABLE: secret})
        variables = read_exports(pending)
        successor = Successor(variables["AWS_ACCESS_KEY_ID"], variables[SECRET_VARIABLE])

        self.admin.ask(START_ROTATION, successor)
        pending.replace(self.env_file)
        fsync_directory(self.env_file.parent)
        self.client = replace(self.client, key_id=successor.key_id, secret=successor.secret)

    def _write(self, file: Path, changes: dict[str, str]) -> None:
        from deploy.server.client_environment import exports, read_exports

        replace_file(file, os.fsencode(exports(read_exports(self.env_file) | changes)))


@click.command()
def renew() -> None:
    """Bring the sourced dsql.env and its ca.pem up to date: the list of hosts, and the CAs of a rotation.

    `boreal fleet deploy` and `boreal fleet rotate` do that too. Use this command after a host has joined by itself, or
    while another operator's rotation is in progress.
    """
    from deploy.control.service.client import ServiceClient

    if not os.environ.get("AWS_ENDPOINT_URL_DSQL"):
        raise CommandError("no dsql.env has been sourced", "Run `. fleet/dsql.env` first.")
    files = OperatorFiles.find(ServiceClient.find(None))
    files.renew()
    click.echo(f"renewed the hosts and the CAs; run `. {files.env_file}` again")


@click.command("save-key")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@data_option
def save_key(file: Path, data: Path | None) -> None:
    """Save the fleet's key in FILE, for `boreal fleet restore`. Repeat that after each rotation.

    The key opens the backup of the fleet's state, with all access keys and passwords, so keep it apart from the bucket.
    A fleet with the setting restore_public_key does not need it.
    """
    from deploy.control.fleet.commands import FLEET_KEY, OnBehalf

    # A rotation only appends to the file, so any other content would be a secret that is about to be lost.
    text = fleet_admin(data).ask(FLEET_KEY, OnBehalf())
    lines = file.read_text("ascii", "replace").splitlines() if file.exists() else []
    if not {word for line in lines for word in line.split()[:1]} <= set(text.split()):
        raise CommandError(f"{file} is not an earlier copy of this fleet's key", "Name another file.")
    replace_file(file, text.encode())
    click.echo(f"saved the fleet's key in {file}")


COMMANDS = (renew, save_key)
