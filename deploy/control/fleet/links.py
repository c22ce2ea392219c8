"""The standing connections between all hosts, on which each tells the others its `Presence` whenever that changes."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import ssl
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, TypeVar

import msgspec

from deploy.control import machine
from deploy.control.fleet.host_keys import LINK, peer_certificate
from deploy.control.fleet.state import Host, Placement, State
from deploy.control.fleet.tasks import EXPECTED, Tasks
from deploy.control.fleet.trust import FENCED, REMOVED, Admissions
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.settings import ServiceSettings
from journal.channel import SILENT_SECONDS, Channel, Endpoint, Kind, Reply
from journal.configuration import Peer
from journal.environment import Network
from journal.errors import BorealError

logger = logging.getLogger(__name__)

REDIAL_SECONDS = 0.5
CALL_SECONDS_MAX = 30.0
FREE_BYTES_MIN = 256 << 20

Body = TypeVar("Body")
Result = TypeVar("Result")
Address = tuple[str, int]


class Unavailable(BorealError):
    """Another host of the fleet, or its system cluster, cannot carry out a request at present."""

    sqlstate = "57P03"
    next_step = "Check the hosts with `boreal status`."


class Presence(msgspec.Struct, frozen=True):
    """What a host tells the others. It is forgotten when the connection ends, so a lost host holds nothing.

    Attributes:
        shared_settings: The settings that must be the same on all hosts.
        version, applied_version: That of its copy of the state, and that which its records and access keys reflect.
        demanded: The placements whose nodes must all run, because one on this host has demand.
        failing, damaged, crashing, locked: The placements whose nodes on this host are in these conditions. The sets
            overlap, because release 0.2.0 expects that. `LocalNodes.announce_conditions` writes them, and
            `condition` reads them.
        unfit: Likewise, as (placement, number of the member).
        saved_version: That of the state in its backup target, or None unless it writes that, and with success.
        digest: That of its copy of the state at `version`, or 0 if unknown.
        is_outdated: It cannot store the state or the access keys, so its nodes would miss revocations.
        hears: The hosts that it is connected to.
        free_bytes: Its free disk space, rounded down to four binary digits so that it rarely changes.
        reserve_bytes: The free disk space at which its tenants' writes stop.
        total_bytes: The size of its disk, or 0 if unknown.
        evicted: The placement whose member should move away because the disk is filling, or "".
        cores: How many CPU cores it may use. Release 0.2.0 says 0 without version 2 of cgroups.
        clock_ahead_us: How far its clock is ahead of the fleet's time. 0 if it agrees; None if its release cannot tell.
        detours, poor_links: The hosts that it reaches through a third one, and those that answer it slowly (`routes`).
        has_been_ready: A status has found all its nodes caught up since it started.
        moved_at: As in `Host`.
        started_at: The Unix time at which it has started, or 0 if its release does not tell.
        api: Where commands reach its API, or None likewise.
        suspended: The placements whose nodes must all stay but may pause, because one on this host has suspended its
            demand.
        needs_system: The members of the system cluster must run. A host of release 0.2.0 always expects that.
    """

    name: str
    address: Address
    shared_settings: str
    version: int = 0
    applied_version: int = 0
    demanded: frozenset[str] = frozenset()
    hears: frozenset[str] = frozenset()
    free_bytes: int = FREE_BYTES_MIN
    is_stopping: bool = False
    failing: frozenset[str] = frozenset()
    locked: frozenset[str] = frozenset()
    is_outdated: bool = False
    unfit: frozenset[tuple[str, int]] = frozenset()
    digest: int = 0
    reserve_bytes: int = FREE_BYTES_MIN
    damaged: frozenset[str] = frozenset()
    saved_version: int | None = None
    crashing: frozenset[str] = frozenset()
    total_bytes: int = 0
    evicted: str = ""
    cores: float = 0
    clock_ahead_us: int | None = None
    detours: frozenset[str] = frozenset()
    poor_links: frozenset[str] = frozenset()
    has_been_ready: bool = False
    moved_at: int = 0
    started_at: float = 0.0
    api: Address | None = None
    suspended: frozenset[str] = frozenset()
    needs_system: bool = True

    @property
    def awake(self) -> frozenset[str]:
        """Return the placements that are awake for this host's sake."""
        return self.demanded | self.suspended

    @property
    def has_space(self) -> bool:
        """Check whether the host's disk has room for new nodes."""
        return self.free_bytes >= min(FREE_BYTES_MIN, self.reserve_bytes)

    def condition(self, key: str, number: int | None = None) -> NodeCondition:
        """Return the condition of the host's member of a placement. It is also locked if another node of that is.

        Args:
            number: That of the member. Without it the result is never UNFIT, which must not pass to a successor.
        """
        if (key, number) in self.unfit:
            return NodeCondition.UNFIT
        if key not in self.failing:
            return NodeCondition.LOCKED if key in self.locked else NodeCondition.WORKING
        if key in self.locked:
            return NodeCondition.LOCKED_AND_FAILING
        if key in self.damaged:
            return NodeCondition.DAMAGED
        return NodeCondition.CRASHING if key in self.crashing else NodeCondition.FAILING

    def placements_where(self, test: Callable[[NodeCondition], bool]) -> set[str]:
        """Return the placements whose `condition` is not WORKING, and passes a test."""
        return {key for key in self.failing | self.locked if test(self.condition(key))}


_PRESENCE = Kind[Presence, None]("presence")
_SUPERSEDED = Kind[Address, None]("superseded")
PING = Kind[bool, bool]("ping")


class Links:
    """This host's connections.

    Attributes:
        network: Opens all connections to other hosts.
        present: The presence of each host that is connected, and of this one.
        on_change: Callbacks for changes of `present`.
        problem: Why the latest attempt to connect failed.
        is_removed: Another host has said that this one has been removed from the fleet.
        successor: The address at which a later copy of this host's directory has taken its place, or None.
        describe: Rewrites the text of each error that a handler raises.
        on_fenced: Called with a description of a host which has said that a recovery has left this one out.
        unreachable: The addresses to which the latest attempt to connect has failed.
    """

    def __init__(
        self,
        own: Presence,
        contexts: tuple[ssl.SSLContext, ssl.SSLContext],
        tasks: Tasks,
        network: Network | None = None,
        refusal: Callable[[bytes], str] = lambda _: "",
        hosts: Mapping[str, Host] | None = None,
    ) -> None:
        self._hosts = {} if hosts is None else hosts
        self._refusal = refusal
        self.network = network or machine.environment().network
        self.name = own.name
        self.present = {own.name: own}
        self.on_change: list[Callable[[], None]] = []
        self.problem = ""
        self.is_removed = False
        self.successor: Address | None = None
        self.describe: Callable[[str], str] = str
        self.on_fenced: Callable[[str], None] = lambda _: None
        self.unreachable: set[Address] = set()
        self.endpoint = open_endpoint(contexts, network)
        self.endpoint.serve(_PRESENCE, self._on_presence)
        self.endpoint.serve(_SUPERSEDED, lambda _, address, __: self.yield_to(address))
        self.endpoint.serve(PING, lambda _, __, reply: reply(True))
        self._detours: Mapping[Host, Host] = {}
        self._tasks = tasks
        self._names: dict[Channel, str] = {}
        self._dialers: dict[Address, asyncio.Task[None]] = {}
        self._handlers: dict[str, Callable[[Any], Awaitable[Any]]] = {}
        self._changed = asyncio.Event()

    def is_up(self, name: str) -> bool:
        """Check whether a host is connected and is not stopping."""
        return name in self.present and not self.present[name].is_stopping

    def locate(self, host: Host) -> Host:
        """Return a host with its present address. The state learns of a move only with a quorum, which may need it."""
        presence = self.present.get(host.name)
        if presence is None or presence.address == (host.address, host.port):
            return host
        return msgspec.structs.replace(host, address=presence.address[0], port=presence.address[1])

    def yield_to(self, successor: Address) -> None:
        """Note that this host has been superseded, so that it stops."""
        self.successor = successor
        self.notify()

    def can_run(self, name: str, placement: Placement) -> bool:
        """Check whether a host is up, and its member of a placement is not known to fail."""
        return self.is_up(name) and not self.present[name].condition(placement.key).is_failing

    def has_quorum(self, placement: Placement) -> bool:
        """Check whether this host reaches a majority of a journal's votes. A standby counts for its voter."""
        members = [node for node in placement.nodes if node.state != "joining" and node.host in self.present]
        votes = {node.slot if node.slot in placement.standby_slots else node for node in members}
        return 2 * len(votes) > len(placement.voters)

    def announce(self, **fields: Any) -> None:
        """Change this host's presence."""
        assert "name" not in fields

        # Only a change is sent, so callers may repeat their announcements at no cost.
        own = msgspec.structs.replace(self.present[self.name], **fields)
        if own != self.present[self.name]:
            self.present[self.name] = own
            for channel in self._names:
                channel.send(_PRESENCE, own)
            self.notify()

    async def wait_until(self, condition: Callable[[], object], seconds_max: float) -> bool:
        """Wait for a condition on `present`, and return whether it became true in time."""
        try:
            async with asyncio.timeout(seconds_max):
                while not condition():
                    await self._changed.wait()
        except TimeoutError:
            return False
        return True

    def connect_to(self, addresses: Collection[Address]) -> None:
        """Keep connections to these addresses from now on."""
        for address in self._dialers.keys() - addresses:
            self._dialers.pop(address).cancel()
        for address in addresses:
            if address not in self._dialers:
                self._dialers[address] = self._tasks.spawn(self._dial(address))

    def use_detours(self, detours: Mapping[Host, Host]) -> None:
        """Reach these hosts through others from now on, and all the rest directly."""
        self._detours = detours

    def close_refused(self) -> None:
        """Close the connections for whose certificate the constructor's `refusal` now gives a reason."""
        for channel in self.endpoint.channels:
            if not channel.writer.is_closing() and self._refusal(peer_certificate(channel.writer)):
                channel.close()

    def serve[Body, Result](self, kind: Kind[Body, Result], handler: Callable[[Body], Awaitable[Result]]) -> None:
        """Register the handler of a request. The caller gets its expected errors as `Unavailable`."""
        self.serve_with_channel(kind, lambda _, body: handler(body))

    def serve_with_channel[Body, Result](
        self, kind: Kind[Body, Result], handler: Callable[[Channel | None, Body], Awaitable[Result]]
    ) -> None:
        """Do what `serve` does for a handler that must know who is asking. None stands for this host's own `call`."""
        self._handlers[kind.name] = lambda body: handler(None, body)

        async def answer(channel: Channel, body: Body, reply: Reply) -> None:
            try:
                reply(("", await handler(channel, body)))
            except EXPECTED as error:
                reply((self.describe(str(error) or repr(error)), None))

        def start(channel: Channel, body: Body, reply: Reply) -> None:
            self._tasks.spawn(answer(channel, body, reply))

        self.endpoint.serve(kind, start)

    async def call[Body, Result](self, name: str, kind: Kind[Body, Result], body: Body) -> Result:
        """Send a request to a host, which may be this one. Raise Unavailable if it fails."""
        if name == self.name:
            try:
                result: Result = await self._handlers[kind.name](body)
            except EXPECTED as error:
                raise Unavailable(self.describe(str(error) or repr(error))) from error
            return result
        if (channel := self._channel_to(name)) is None:
            raise Unavailable(self.describe(f"host {name} is not connected"))
        return await call_on(channel, kind, body)

    def broadcast[Body](self, kind: Kind[Body, None], body: Body) -> None:
        """Send a message to the other hosts that are connected."""
        for channel in {name: channel for channel, name in self._names.items()}.values():
            channel.send(kind, body)

    def _channel_to(self, name: str) -> Channel | None:
        """Return the newest connection to a host. An older one may lead to a process that has died."""
        return next((channel for channel, each in reversed(self._names.items()) if each == name), None)

    async def _dial(self, address: Address) -> None:
        """Keep a connection to an address until the task is canceled."""
        channel, used = None, peer_at(address)
        while True:
            # Both hosts dial, and one connection is enough, whichever has opened it. A new route needs a new one.
            wanted, is_open = self._peer_at(address), channel is not None and not channel.is_closed
            earlier = [each for each, name in self._names.items() if self.present[name].address == address]
            if wanted != used or not (is_open or earlier):
                try:
                    channel, used = await self.endpoint.connect(wanted), wanted
                    self.unreachable.discard(address)
                    self.close_refused()  # the host may have been removed since the handshake
                    channel.send(_PRESENCE, self.present[self.name])
                    await self._replace(earlier, channel)
                except ssl.SSLCertVerificationError:
                    self.problem = f"{address[0]}:{address[1]} is not a known host of this fleet"
                    self._note_unreachable(address)
                except OSError as error:
                    self.problem = f"{address[0]}:{address[1]}: {error or 'no answer'}"

                    # A removed host gets no more rows, so it learns of its removal only from this refusal.
                    if f"{self.name} {FENCED}" in self.problem:
                        self.on_fenced(f"the host at {address[0]}:{address[1]}")
                    elif f"{self.name} {REMOVED}" in self.problem:
                        self.is_removed = True
                    self._note_unreachable(address)
            await asyncio.sleep(REDIAL_SECONDS)

    def _note_unreachable(self, address: Address) -> None:
        if address not in self.unreachable:
            self.unreachable.add(address)
            self.notify()

    def _peer_at(self, address: Address) -> Peer:
        """Return how to reach an address. On a detour, the host's name tells the third host where to forward to."""
        for host, helper in self._detours.items():
            if (host.address, host.port) == address:
                return Peer(LINK, f"{host.name}@{helper.address}", helper.port)
        return peer_at(address)

    async def _replace(self, earlier: list[Channel], channel: Channel) -> None:
        """Close the connections on an old route once a new one works, so that the host is never missed."""
        if earlier and await self.wait_until(lambda: channel in self._names, SILENT_SECONDS):
            for each in earlier:
                each.close()

    def _on_presence(self, channel: Channel, presence: Presence, _: Reply) -> None:
        own = self.present[self.name]
        if presence.name == own.name:
            return  # a seed is another address of this host

        if channel not in self._names and not self._is_latest_copy(channel, presence):
            return

        # The first presence on a connection says who is at its other end. This host answers even if it refuses the
        # other, so that both can report which settings differ.
        if channel not in self._names:
            channel.send(_PRESENCE, own)
            if presence.shared_settings != own.shared_settings:
                self.problem = f"host {presence.name} has {presence.shared_settings}, not {own.shared_settings}"
                channel.flush()
                channel.close()
                return
            self._names[channel] = presence.name
            channel.on_closed.append(self._on_closed)

        self.present[presence.name] = presence
        self._hosts_changed()

    def _is_latest_copy(self, channel: Channel, presence: Presence) -> bool:
        """Check whether a host that connects has not been superseded, and disconnect the copies of it that have."""
        name, arriving = presence.name, (presence.moved_at, presence.address)
        connected = recorded = arriving
        if (other := self.present.get(name)) is not None:
            connected = other.moved_at, other.address
        if (host := self._hosts.get(name)) is not None:
            recorded = host.moved_at, (host.address, host.port)

        # A host that has never moved can still differ from an old state, if it has changed its address while alone.
        latest = max(arriving, connected, recorded)
        if not latest[0]:
            return True
        superseded = [channel] if arriving != latest else []
        if connected != latest:
            superseded += [each for each, its_name in self._names.items() if its_name == name]
        for each in superseded:
            each.send(_SUPERSEDED, latest[1])
            each.flush()
            each.close()
        return arriving == latest

    def _on_closed(self, channel: Channel) -> None:
        name = self._names.pop(channel)
        assert name != self.name

        # Two hosts that dial each other at the same time have two connections.
        if name not in self._names.values():
            is_expected = self.present[name].is_stopping or self.present[self.name].is_stopping
            logger.log(logging.INFO if is_expected else logging.WARNING, "lost the connection to host %s", name)
            del self.present[name]
            self._hosts_changed()

    def _hosts_changed(self) -> None:
        self.announce(hears=frozenset(self.present))
        self.notify()

    def notify(self) -> None:
        """Run the callbacks and end the waits that a change of `present` would."""
        # Each change has its own event, so that no waiter has to clear one that others still need.
        self._changed.set()
        self._changed = asyncio.Event()
        for callback in self.on_change:
            callback()


def shared_settings(settings: ServiceSettings) -> str:
    """Return `Presence.shared_settings`."""
    return f"domain {settings.domain} and profile {settings.profile}"


def known_addresses(settings: ServiceSettings, state: State) -> set[Address]:
    """Return the addresses of the seeds and of all hosts."""
    texts = list(settings.fleet_seeds)
    if not state.version:  # Until it has the state, a host knows the others only from the reply to its joining.
        admissions = Admissions.read(settings.directory).by_name.values()
        texts += [each.address for each in admissions if each.address and not each.removed_under]
    seeds = [text.rpartition(":") for text in texts]
    addresses = {(address.strip("[]"), int(port)) for address, _, port in seeds}
    return addresses | {(host.address, host.port) for host in state.hosts.values()}


def open_endpoint(contexts: tuple[ssl.SSLContext, ssl.SSLContext], network: Network | None = None) -> Endpoint:
    """Return the end of a host's channels, or of those of a command that has the host's key."""
    environment = machine.environment()
    environment = dataclasses.replace(environment, network=network or environment.network)
    return Endpoint(environment, "fleet", LINK, "", *contexts)


def peer_at(address: Address) -> Peer:
    """Return how an `Endpoint` reaches the host at an address."""
    return Peer(LINK, f"{LINK}@{address[0]}", address[1])


async def call_on[Body, Result](channel: Channel, kind: Kind[Body, Result], body: Body) -> Result:
    """Send a request that `Links.serve` answers. Raise Unavailable if it fails."""
    try:
        async with asyncio.timeout(CALL_SECONDS_MAX):
            error, encoded = await channel.call(Kind[Any, tuple[str, msgspec.Raw]](kind.name), body)
    except OSError as failure:
        raise Unavailable(f"a host did not answer the request {kind.name!r}") from failure
    if (result := kind.decode_reply(encoded)) is None:
        raise Unavailable(error)
    return result
