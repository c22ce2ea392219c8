"""Sends the operator's requests (`deploy.control.fleet.commands`) to a fleet.

    status = fleet_admin(data).ask(STATUS, True)

From any machine, a request goes to the API of a working host, signed with the key of the sourced `dsql.env`. With
--data it goes to the host in that directory, with that host's own key, which works even if all access keys are lost.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from deploy.tools.cli.discovery import FLEET_DIRECTORY, fleet_directory, running_directory
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.options import directory_option

if TYPE_CHECKING:
    from deploy.control.service.client import ServiceClient
    from journal.channel import Kind

data_option = directory_option(
    "--data", help="Directory of a running host [default: the fleet of the sourced dsql.env, or the one here]."
)


class _Reply(msgspec.Struct):
    result: msgspec.Raw


@dataclass(frozen=True)
class FleetAdmin:
    """A way to a fleet. `route` is a client of its API, or the directory of one of its hosts."""

    route: ServiceClient | Path

    def ask[Body, Result](self, kind: Kind[Body, Result], body: Body, *, host: str = "") -> Result:
        """Send a request of `OPERATOR_REQUESTS`, and return its result. A change is sent to at most one host.

        Args:
            host: The host that must carry it out, as `HostLabels.find` takes it. The one that is reached forwards it.

        Raises:
            Unavailable: The fleet has refused the request, or the host in the directory does not answer.
            ServiceError: No host's API answers, or the key is not an operator's.
        """
        from deploy.control.fleet.commands import FORWARD, OPERATOR_REQUESTS, REFUSED, ask
        from deploy.control.fleet.links import Unavailable
        from deploy.control.service.client import ServiceError

        request = OPERATOR_REQUESTS[kind.name]
        result_type: type[Result] = kind.types[1]
        if isinstance(self.route, Path):
            if not host:
                return ask(self.route, kind, body)
            packed = ask(self.route, FORWARD, (host, kind.name, msgspec.msgpack.encode(body)))
            return msgspec.msgpack.decode(packed, type=result_type)

        content = msgspec.json.encode({"body": body, "host": host})
        try:
            reply = self.route.send("POST", request.path, content, is_repeatable=request.effect == "reads")
        except ServiceError as error:
            if error.code == REFUSED:
                raise Unavailable(str(error)) from None  # The cause's hint is for the API's other calls.
            raise
        return msgspec.json.decode(msgspec.json.decode(reply, type=_Reply).result, type=result_type)

    def each_host(self) -> list[FleetAdmin]:
        """Return a way to each single host that is known here, for hosts that may not reach each other."""
        from deploy.control.service.local_hosts import serving_hosts

        if isinstance(self.route, Path):
            home = self.route.parent.parent if self.route.parent.name == "hosts" else self.route
            return list(map(FleetAdmin, serving_hosts(home) or [self.route]))
        return list(map(FleetAdmin, self.route.each_host()))


def fleet_admin(data: Path | None) -> FleetAdmin:
    """Find the fleet in `data`, else that of the sourced `dsql.env`, else the one here. Raise ServiceError."""
    from deploy.control.service.client import ServiceClient
    from deploy.control.service.local_hosts import surviving_host

    if data is None and is_fleet_elsewhere():
        return FleetAdmin(ServiceClient.find(None))
    return FleetAdmin(surviving_host(fleet_directory(data)))


def source_inventory(inventory: Path) -> None:
    """Load the `dsql.env` of an inventory's fleet into this process. Raise CommandError or ConfigError."""
    from deploy.hosts.inventory import read_inventory, state_directory
    from deploy.server.client_environment import FILE_NAME, read_exports

    if not (file := state_directory(inventory) / FILE_NAME).exists():
        read_inventory(inventory)  # a missing or wrong inventory is the likelier mistake
        raise CommandError(f"there is no {file}", f"`boreal fleet deploy {inventory}` writes it.")
    os.environ.update(read_exports(file))


def is_fleet_elsewhere() -> bool:
    """Check whether AWS's variables name a fleet other than the one that `discovery` finds on this machine."""
    from deploy.control.service.settings import ADDRESSES_NAME

    if not (url := os.environ.get("AWS_ENDPOINT_URL_DSQL")):
        return False
    file = (running_directory(nodes=False) or FLEET_DIRECTORY) / ADDRESSES_NAME
    return not (os.access(file, os.R_OK) and json.loads(file.read_bytes())["api_url"] == url)
