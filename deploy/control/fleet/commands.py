"""The requests of `boreal fleet`. A command reaches its host on the fleet port, with that host's own key."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Literal

import msgspec

from deploy.control.fleet.host_keys import HostKey
from deploy.control.fleet.identity import read_host
from deploy.control.fleet.links import Body, Result, Unavailable, call_on, open_endpoint, peer_at
from deploy.control.fleet.state import Host, Placement
from deploy.control.service.wake_file import ScrubNote
from deploy.server.data_directory import holder
from journal.channel import Kind


class HostStatus(msgspec.Struct):
    """A host, as the majority sees it. docs/guides/monitor.md explains the states."""

    host: Host
    state: Literal["up", "starting", "behind", "slow", "full", "stopping", "silent", "lost", "unknown"]
    node_count: int
    warnings: list[str] = []
    scrub: dict[str, ScrubNote] = {}
    """By the identifier of each node that has files."""


class FleetStatus(msgspec.Struct):
    """The hosts, all placements including the system cluster's, and one sentence for each problem."""

    hosts: list[HostStatus]
    placements: list[Placement]
    awake: list[str]
    problems: list[str]
    warnings: list[str] = []
    backup_bytes: dict[str, int] = {}
    """The size of the backups in the answering host's target, by account."""


class JoinToken(msgspec.Struct):
    """An unused token, without its secret. `issuer` is the host that accepts it, and `requester` has asked for it."""

    id: str
    issuer: str
    requester: str
    remaining_seconds: int


STATUS = Kind[bool, FleetStatus]("status")
DRAIN = Kind[tuple[str, bool], bool]("drain")
"""Starts or stops moving all nodes off the host with this name or ADDRESS:PORT."""
TOKEN = Kind[bool, str]("token")
LIST_TOKENS = Kind[bool, tuple[list[JoinToken], list[str]]]("list tokens")
"""Returns the valid tokens of the fleet, and the hosts that have not reported theirs."""
REVOKE_TOKEN = Kind[str, bool]("revoke token")
CONFIRM = Kind[list[str], bool]("confirm")
"""Declares that the hosts and roles with these names and key IDs are the operator's own (`origins`)."""
REMOVE = Kind[str, list[str]]("remove")
"""Ends the admission of a host, and returns the hosts that do not know that yet."""
ROTATE = Kind[bool, bool]("rotate")
"""Starts a rotation of the fleet's key or, with True, ends its overlap."""
ROTATION_STAGE = Kind[bool, tuple[str, list[str]]]("rotation stage")
"""Returns `Rotation.stage`, and the hosts that have not reached it."""
PUBLISH = Kind[bool, list[str]]("publish")
"""Commits the changes of the host's access keys, and returns the hosts that do not have them yet."""


def ask(directory: Path, kind: Kind[Body, Result], body: Body) -> Result:
    """Send a request to the host that runs in a directory. Raise Unavailable or ConfigError if that fails."""
    host = read_host(directory)
    contexts = HostKey.read(directory).contexts(directory)

    async def run() -> Result:
        endpoint = open_endpoint(contexts)
        try:
            # A copy of a running host's directory has the same address and key, and must not command the original.
            if holder(directory) is None:
                raise ConnectionRefusedError("it is not running")
            return await call_on(await endpoint.connect(peer_at((host.address, host.port))), kind, body)
        except OSError as error:
            reason = str(error) or repr(error)  # A timeout has no text.
            refusal = Unavailable(f"the service in {directory} does not answer on {host.address}:{host.port}: {reason}")
            refusal.next_step = "Start it with `boreal serve`, or run the command on another host."
            raise refusal from error
        finally:
            await endpoint.close()

    return asyncio.run(run())
