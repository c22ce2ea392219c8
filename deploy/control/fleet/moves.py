"""Lets a host continue at another address, unless its directory is a copy of that of a host which still runs.

    another `fleet_host` ─▶ ask the other hosts ─┬─ one is connected to a host of this name ─▶ a copy, for good
                                                 └─ none is, and all its peers have answered ─▶ record the move, start

Two members with one identity could each vote, so this happens before any node starts. The *peers* are the hosts with
which this one shares a journal. Each must answer, because a silent one may have a quorum with the original.

A DNS name can lead to another machine without any change of the settings. A host with a name therefore asks at every
start, but does not insist on answers.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.dns_cache import DnsCache, is_name
from deploy.control.fleet.host_keys import FILE_NAME as KEY_FILE_NAME
from deploy.control.fleet.host_labels import HostLabels
from deploy.control.fleet.identity import HOST_FILE_NAME, read_host
from deploy.control.fleet.links import Address, Unavailable, call_on, known_addresses, open_endpoint, peer_at
from deploy.control.fleet.state import ADMISSIONS, Admission, Host, State
from deploy.control.fleet.trust import Trust
from deploy.control.service.settings import ServiceSettings
from deploy.server.config import ConfigError
from journal.channel import SILENT_SECONDS, Endpoint, Kind
from journal.durable_files import fsync_directory, replace_file

logger = logging.getLogger(__name__)

COPY_FILE_NAME = "copy-of-another-host"
"""Exists in a directory that must not run, and says why. Otherwise a copy would take over at the original's restart."""
CONFIRM_SECONDS_MAX = 90.0
ANSWER_SECONDS_MAX = 3.0
RUNNING_SECONDS = 3.0 * SILENT_SECONDS
"""A host that others see for this long is running. They give up a silent connection much sooner."""
_PAUSE_SECONDS = 0.5


class HostIsCopy(ConfigError):
    """Another machine runs, or has run since, as the host in this directory."""

    next_step = (
        "To add this machine as a new host, erase the directory. If the other machine is stopped for good and this one "
        "is to replace it, run `boreal fleet move` here."
    )


class Unconfirmed(ConfigError):
    """The other hosts have not confirmed that a host has stopped at its old address."""

    next_step = (
        "Start those hosts. If they have new addresses too, put these into fleet_seeds. If they are lost, make sure "
        "that no machine runs as this host at the old address, and run `boreal fleet move` here."
    )


class _Sighting(msgspec.Struct):
    """What the host `name`, whose state has this version, knows of the one that asks.

    Attributes:
        running_at: Where a host with the asker's name is running, or None.
        moved_at: The latest `Host.moved_at` of that name.
        addresses: Where to find each of the asker's peers.
    """

    name: str
    version: int
    running_at: Address | None
    moved_at: int
    addresses: dict[str, Address]


_SIGHTING = Kind[tuple[str, Address], _Sighting]("sighting")


class _Witness:
    """Answers hosts that are moving. It also passes on their new addresses, so that they find each other.

    Attributes:
        movers: The address from which each host has last asked.
    """

    def __init__(self, name: str, state: State) -> None:
        self._name = name
        self._state = state
        self.movers: dict[str, Address] = {}

    def answer(self, asker: str, address: Address, running: dict[str, Address]) -> _Sighting:
        """Return the answer to a host, given the addresses of those that are connected to this one."""
        hosts = self._state.hosts
        self.movers = {name: each for name, each in (self.movers | {asker: address}).items() if name in hosts}
        known = {name: (host.address, host.port) for name, host in hosts.items()} | self.movers | running
        peers = {name: known[name] for name in _peers(self._state, asker) if name in known}
        moved_at = hosts[asker].moved_at if asker in hosts else 0
        return _Sighting(self._name, self._state.version, running.get(asker), moved_at, peers)


def serve_sightings(context: HostContext) -> None:
    """Have a running host answer those that are moving."""
    links, witness = context.links, _Witness(context.links.name, context.state)

    async def answer(request: tuple[str, Address]) -> _Sighting:
        return witness.answer(*request, {name: each.address for name, each in links.present.items()})

    links.serve(_SIGHTING, answer)


def _peers(state: State, name: str) -> set[str]:
    """Return the hosts whose members could form a quorum with those of a host."""
    groups = [{node.host for node in placement.nodes} for placement in state.placements.values()]
    others = set().union(*(group for group in groups if name in group)) - {name}
    return {each for each in others if not state.read(ADMISSIONS).get(each, Admission()).removed_under}


async def confirm_address(settings: ServiceSettings) -> ServiceSettings:
    """Make sure that this host may run at its address, before it opens its ports. The caller holds the lock.

    Return the settings, with more seeds if other hosts are moving too.

    Raises:
        HostIsCopy, Unconfirmed: The host must not start.
        ConfigError: It cannot listen at the address, or its files are damaged.
    """
    directory = settings.directory
    if (directory / COPY_FILE_NAME).exists():
        raise HostIsCopy((directory / COPY_FILE_NAME).read_text().strip())
    files = settings.fleet_key_file, directory / HOST_FILE_NAME, directory / KEY_FILE_NAME
    if not (settings.fleet_host and all(each.exists() for each in files)):
        return settings

    # `own_host` refuses another region.
    earlier, address = read_host(directory), (settings.fleet_host, settings.fleet_port)
    is_moving = (earlier.address, earlier.port) != address
    if earlier.region != settings.region or not (is_moving or is_name(settings.fleet_host)):
        return settings

    async with contextlib.AsyncExitStack() as closing:
        state = closing.enter_context(contextlib.closing(State(directory, settings.read_fleet_key())))
        if state.is_alone:
            return settings
        witness = _Witness(earlier.name, state)
        endpoint = await _listen(settings, state, witness, closing)
        sightings = await _Inquiry(settings, state, earlier, endpoint, witness).run(needs_peers=is_moving)

    if is_moving:
        record_move(settings, max((each.moved_at for each in sightings), default=0))
        logger.info("this host has moved from %s:%d to %s:%d", earlier.address, earlier.port, *address)
    found = {each for sighting in sightings for each in sighting.addresses.values()} - known_addresses(settings, state)
    return replace(settings, fleet_seeds=(*settings.fleet_seeds, *(f"{host}:{port}" for host, port in sorted(found))))


async def _listen(
    settings: ServiceSettings, state: State, witness: _Witness, closing: contextlib.AsyncExitStack
) -> Endpoint:
    """Return an endpoint that only answers other hosts that are moving, so that all hosts can move together."""
    trust, environment = Trust(settings.directory, state), machine.environment()
    dns = closing.enter_context(contextlib.closing(DnsCache(environment.network)))
    endpoint = open_endpoint(trust.contexts, dns)
    closing.push_async_callback(endpoint.close)
    endpoint.serve(_SIGHTING, lambda _, request, reply: reply(("", witness.answer(*request, {}))))

    tls, handler = trust.guard(endpoint.admit)
    try:
        closing.callback((await dns.listen(handler, settings.fleet_host, settings.fleet_port, tls)).close)
    except (OSError, UnicodeError) as error:
        raise ConfigError(f"fleet_port {settings.fleet_port} on {settings.fleet_host}: {error}") from error
    return endpoint


class _Inquiry:
    """Asks the other hosts whether they are connected to a host with the name of this one."""

    def __init__(
        self, settings: ServiceSettings, state: State, earlier: Host, endpoint: Endpoint, witness: _Witness
    ) -> None:
        self._witness = witness
        self._directory = settings.directory
        self._state = state
        self._earlier = earlier
        self._endpoint = endpoint
        self._address = settings.fleet_host, settings.fleet_port
        self._addresses = known_addresses(settings, state) | {(earlier.address, earlier.port)}
        self._failures: dict[Address, str] = {}

    async def run(self, *, needs_peers: bool) -> list[_Sighting]:
        """Return the answers of a round in which no host has seen this one. Raise HostIsCopy or Unconfirmed."""
        began_at, logged = machine.monotonic(), ""
        seen_since: float | None = None
        while True:
            asked_at = machine.monotonic()
            self._addresses.update(self._witness.movers.values())
            sightings = list(filter(None, await asyncio.gather(*map(self._ask, self._addresses - {self._address}))))
            self._addresses.update(each for sighting in sightings for each in sighting.addresses.values())

            # The connections of a host that has just lost its power outlast it by some seconds.
            if seen := [each for each in sightings if each.running_at is not None]:
                seen_since = asked_at if seen_since is None else seen_since
                if asked_at > seen_since + RUNNING_SECONDS or any(each.name == self._earlier.name for each in seen):
                    raise mark_as_copy(self._directory, seen[0].running_at or self._address)
                obstacle = f"host {HostLabels(self._state).of(seen[0].name)} is still connected to it there"
            else:
                seen_since, obstacle = None, self._missing(sightings) if needs_peers else ""
            if not obstacle:
                return sightings

            text = f"this host must have stopped at {self._earlier.address}:{self._earlier.port}, but {obstacle}"
            if machine.monotonic() > began_at + CONFIRM_SECONDS_MAX:
                raise Unconfirmed(text)
            if text != logged:
                logger.warning("waiting to start: %s", logged := text)
            await asyncio.sleep(_PAUSE_SECONDS)

    def _missing(self, sightings: list[_Sighting]) -> str:
        """Say which answers a move still needs, or return "". The newest state knows best who the peers are."""
        name, hosts = self._earlier.name, self._state.hosts
        answered = {each.name for each in sightings} - {name}
        peers = {each: (hosts[each].address, hosts[each].port) for each in _peers(self._state, name) & hosts.keys()}
        newest = max(sightings, key=lambda each: each.version, default=None)
        if newest is not None and newest.version >= self._state.version:
            peers = newest.addresses

        if silent := sorted(address for each, address in peers.items() if each not in answered):
            described = [f"{host}:{port} ({self._failures.get((host, port), 'no answer')})" for host, port in silent]
            return f"these hosts have not confirmed that: {', '.join(described)}"
        return "" if answered or hosts.keys() == {name} else "no other host has answered"

    async def _ask(self, address: Address) -> _Sighting | None:
        self._failures.pop(address, None)
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                with contextlib.closing(await self._endpoint.connect(peer_at(address))) as channel:
                    return await call_on(channel, _SIGHTING, (self._earlier.name, self._address))
        except Unavailable:
            self._failures[address] = "it may need an upgrade"
        except OSError as error:
            self._failures[address] = str(error) or "no answer"
        return None


def mark_as_copy(directory: Path, running_at: Address) -> HostIsCopy:
    """Keep a directory from running again, and return the error that says so. Raise OSError."""
    name = read_host(directory).name
    text = f"{directory} is a copy of the directory of host {name}, which runs at {running_at[0]}:{running_at[1]}"
    replace_file(directory / COPY_FILE_NAME, f"{text}\n".encode())
    return HostIsCopy(text)


def record_move(settings: ServiceSettings, latest_moved_at: int = 0) -> None:
    """Give a stopped host the address in its settings, and precedence over all other copies of its directory.

    Args:
        latest_moved_at: The latest `Host.moved_at` that other hosts know, in case this machine's clock is behind.

    Raises:
        ConfigError, OSError: The directory is not that of a host, or cannot be written.
    """
    directory, earlier = settings.directory, read_host(settings.directory)
    moved_at = max(int(machine.wall_seconds()), earlier.moved_at + 1, latest_moved_at + 1)
    moved = replace(earlier, address=settings.fleet_host, port=settings.fleet_port, moved_at=moved_at)
    replace_file(directory / HOST_FILE_NAME, msgspec.json.encode(replace(moved, first_address=earlier.member_address)))
    (directory / COPY_FILE_NAME).unlink(missing_ok=True)
    fsync_directory(directory)
