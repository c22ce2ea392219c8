"""Brings a client to a node of its cluster: on this host if it has one, and otherwise through one that has.

    client ──▶ this host ══ mutual TLS ══▶ a member's host ──socket pair──▶ the member

The client's own TLS session ends at the member, which is also told the client's address. A standby gets clients
only if its voter does not work, and a peer cluster's node only if no node of the region does. That node applies the
original endpoint's policy, from its own host's copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
import ssl
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.host_keys import PROXY
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.state import Node, Placement
from deploy.control.service.channel import BUSY_SHARES, Client, Evacuate, NodeLoad, Shed
from deploy.control.service.clusters import Cluster, cluster_of, peer_endpoint
from deploy.control.service.proxy_slots import ProxySlots
from deploy.control.service.supervisor import not_active, stranded
from frontend.errors import SqlError
from journal.channel import Kind
from journal.frames import abort, read_frame, write_frame
from journal.pending_connections import PendingConnections

CHECK_SECONDS = 0.25
EVACUATION_SECONDS = 2.0
"""How long a node that is not ready has to give up its sessions, before other hosts end those that they proxy."""
BUSY_SECONDS = 8.0
"""The same for a node that may only be busy, and so gets no order to give them up."""
CONNECTING_MAX = 32
CONNECT_SECONDS_MAX = 5.0
STALLED_MAX = 512
"""Limit on the connections whose receiver is not reading. Each holds a megabyte, even after its node has closed it."""
WEIGHT_MIN = 0.25
"""A node gets new clients in proportion to this plus its idle share. Loads lag, so the idlest must not get all."""
_CHUNK_BYTES = 256 << 10
_CANCEL = Kind[tuple[int, int], None]("cancel")
_Login = tuple[str, str, int]
"""The identifier of a node, and the address and port of its client."""
_LOGGED_IN = Kind[_Login, bool]("logged in")


class Proxy:
    """Implements `deploy.control.service.supervisor.Destinations` for all clusters of the fleet.

    Attributes:
        caught_up: Set once the host knows the revocations that it missed while stopped. Proxied clients wait for it.
    """

    def __init__(self, context: HostContext, tls: ssl.SSLContext) -> None:
        self.caught_up = asyncio.Event()
        self.accounts = context.store.accounts
        self._settings = context.settings
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._routes = context.routes
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._loads = context.loads
        self._tls = tls
        self._connecting = asyncio.Semaphore(CONNECTING_MAX)
        self._refreshed: asyncio.Event | None = None  # set when the next refresh has ended
        self._request_refresh = context.tasks.repeat("read the status of a new cluster", self._refresh)
        self._count_max = machine.descriptor_limit() // 8
        stalled_max = min(STALLED_MAX, self._count_max // 2)
        self._stalled = PendingConnections(stalled_max, stalled_max, math.inf)
        self._hosts: dict[asyncio.StreamWriter, str] = {}  # the other host of each proxied connection
        hint = "Try again later, or raise the service's limit on open files."
        self._slots = ProxySlots("proxied connections", self._count_max, hint)
        self._logins: dict[_Login, Callable[[], None]] = {}  # what to do when a proxied client logs in
        context.links.serve(_LOGGED_IN, self._serve_login)
        self._targets: dict[Callable[[], None], Node] = {}  # by the function that ends a connection to them
        context.links.endpoint.serve(_CANCEL, lambda _, key, __: context.supervisor.cancel(*key))
        context.links.on_change.append(self._drop_orphans)
        context.links.on_change.append(
            context.tasks.repeat(
                "take clients off failed nodes",
                self._leave_failed_nodes,
                CHECK_SECONDS,
                rests_if=lambda: context.state.is_alone,
            )
        )

    def offer(self, identifier: str, client: machine.Socket, message: Client) -> bool:
        """Pass a client to a node on this host if that needs no waiting, and return whether it was passed."""
        nodes = self._nodes(identifier)
        # Any other choice is left to `hand_over`. Drawing twice would favor the nodes on this host.
        is_local = bool(nodes) and nodes[0].slot.cluster == identifier and self._is_preferred(nodes[0], nodes)
        return is_local and self._supervisor.offer(nodes[0].identifier, client, message)

    async def hand_over(self, identifier: str, client: machine.Socket, message: Client) -> None:
        """Pass a client to the first node that takes it. The caller closes its socket. Raise SqlError if none does."""
        if (cluster := self._state.clusters.get(identifier)) is not None and cluster.status == "CREATING":
            await self._wait_for_refresh()  # another host may already have told the client that the clone is complete
        if (cluster := self._state.clusters.get(identifier)) is None:
            record = self._store.get(identifier)  # a restored one has a region, and must be replicated first
            if record is None or record.placement or record.region or identifier in self._state.deleted:
                raise not_active(self._settings, None)
            await self._supervisor.hand_over(identifier, client, message)  # the fleet has yet to adopt it
            return
        if not cluster.takes_clients:
            raise not_active(self._settings, cluster)
        refusal = SqlError(
            "57P03",
            f"unable to accept connection, no host of the cluster in {cluster.region} is available",
            hint="Use the endpoint of another region." if cluster.peers else "Try again later.",
        )
        nodes = self._nodes(identifier)
        if (move := message.move) is not None:  # it waits for its own region, because it would not return from another
            nodes = [node for node in nodes if node.slot.cluster == identifier]
            nodes.sort(key=lambda node: node.number != move.target)
        deadline = machine.monotonic() + self._settings.wake_seconds_max
        for node in nodes:
            sent = message if node.slot.cluster == identifier else self._from_peer(cluster, message)
            try:
                if node.host == self._links.name:
                    await self._supervisor.hand_over(node.identifier, client, sent)
                elif not await self._proxy(node, client, sent):
                    continue
                return
            except SqlError as error:
                if error.sqlstate == "53300" and machine.monotonic() >= deadline:
                    raise
                refusal = error
        raise refusal

    def refusal(self, identifier: str) -> SqlError | None:
        """Return an error unless a cluster's clients could work through this host. This wakes nothing."""
        if (cluster := self._state.clusters.get(identifier)) is None:
            return self._supervisor.refusal(identifier)
        if not cluster.takes_clients:
            return not_active(self._settings, cluster)
        if not self._links.is_up(self._links.name):
            message = "unable to accept connection, the service is shutting down"
            return SqlError("57P03", message, hint="Use another host, or check the hosts with `boreal status`.")
        placement = self._state.placements[cluster.placement]
        if self._loads.is_available(placement):
            return None
        if self._has_only_node(placement):
            return SqlError("08006", "the cluster does not respond")
        return stranded()

    def _has_only_node(self, placement: Placement) -> bool:
        """Check whether a cluster is one node on a host that is up. If that node is silent, clients can only wait."""
        return [self._links.is_up(node.host) for node in placement.all_nodes] == [True]

    def cancel(self, process_id: int, secret: int) -> None:
        """Pass a CancelRequest to all hosts, because it does not name its cluster."""
        self._supervisor.cancel(process_id, secret)
        self._links.broadcast(_CANCEL, (process_id, secret))

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection on which another host proxies a client."""
        here, there = machine.socket_pair()
        with contextlib.closing(writer), here, there, contextlib.suppress(asyncio.IncompleteReadError):
            frame = await asyncio.wait_for(read_frame(reader), self._settings.wake_seconds_max)
            host, identifier, message = msgspec.msgpack.decode(frame, type=tuple[str, str, Client])
            try:
                with self._counted(writer, host, identifier, message, is_member_host=True):
                    await asyncio.wait_for(self.caught_up.wait(), self._settings.wake_seconds_max)
                    await self._supervisor.hand_over(identifier, there, message)
                    there.close()
                    write_frame(writer, b"")
                    await copy_bytes(here, reader, writer, self._stalled, message.address)
            except SqlError as error:
                write_frame(writer, msgspec.msgpack.encode((error.sqlstate, error.message, error.hint)))

    async def _wait_for_refresh(self) -> None:
        """Wait for the next read of the system cluster. All clients share one, which bounds the load."""
        self._refreshed = refreshed = self._refreshed or asyncio.Event()
        self._request_refresh()
        with contextlib.suppress(TimeoutError):  # the host's own copy then decides
            async with asyncio.timeout(CONNECT_SECONDS_MAX):
                await refreshed.wait()

    async def _refresh(self) -> None:
        refreshed, self._refreshed = self._refreshed, None
        if refreshed is not None:
            try:
                await self._control.refresh()
            finally:
                refreshed.set()

    def _from_peer(self, cluster: Cluster, message: Client) -> Client:
        endpoint = peer_endpoint(self._settings, cluster.account, cluster.identifier, cluster.region)
        return msgspec.structs.replace(message, endpoint=endpoint)

    def _nodes(self, identifier: str) -> list[Node]:
        """Return the nodes that can serve a cluster's clients, in the order in which to try them."""
        if (cluster := self._state.clusters.get(identifier)) is None or not cluster.takes_clients:
            return []
        placement, links = self._state.placements[cluster.placement], self._links

        # While the members have all tables, a gateway is only an addition, and gets clients only when it is ready.
        # Otherwise a client wakes one, like a member. A node that keeps failing is tried only if there is no other.
        needs_gateway = placement.layout != "full"
        nodes = [
            node
            for node in placement.all_nodes
            if node.runs_sql and node.state == "member" and links.is_up(node.host)
            if not links.present[node.host].is_outdated
            if not self._loads.of(node).is_stranded or self._has_only_node(placement)
            if node.slot.role == "full" or needs_gateway or self._loads.of(node).is_ready
        ]
        nodes = [node for node in nodes if links.can_run(node.host, placement)] or nodes

        def rank(node: Node) -> tuple[float, ...]:
            # A working node in another region is better than one in this region that does not work.
            load = self._loads.of(node)
            is_down = self._routes.is_impaired(node.host) or self._loads.is_behind(node, nodes)
            is_far, is_fallback = node.slot.cluster != identifier, needs_gateway and node.slot.role == "full"
            tier = is_down, is_far, load.has_been_slow, is_fallback, node.is_standby

            # Within a tier, a weighted random order spreads the clients.
            if self._is_preferred(node, nodes):
                return *tier, False, 0.0
            return *tier, not load.is_ready, -math.log(1 - machine.random_fraction()) / (WEIGHT_MIN + 1 - load.busy)

        return sorted(nodes, key=rank)

    def _is_preferred(self, node: Node, nodes: list[Node]) -> bool:
        """Check whether a node is on this host, which saves the proxying, and there is no load to spread."""
        load = self._loads.of(node)
        is_busy = load.busy > BUSY_SHARES[1] and load.active_count > 1
        is_spread = is_busy or any(
            each.slot.role == "gateway" and each.slot.cluster == node.slot.cluster for each in nodes
        )
        return node.host == self._links.name and not is_spread

    async def _proxy(self, node: Node, client: machine.Socket, message: Client) -> bool:
        """Start proxying a client. Return False if the host does not answer, and raise SqlError if it refuses."""
        host = self._links.locate(self._state.hosts[node.host])
        with contextlib.ExitStack() as closing:
            try:
                async with asyncio.timeout(self._settings.wake_seconds_max + CONNECT_SECONDS_MAX):
                    async with self._connecting, asyncio.timeout(CONNECT_SECONDS_MAX) as limit:
                        if not self._links.is_up(host.name) or self._is_replaced(node):
                            return False
                        with self._watched(node, lambda: None if limit.expired() else limit.reschedule(0)):
                            reader, writer = await self._links.network.connect(
                                f"{PROXY}@{host.address}", host.port, self._tls
                            )
                    closing.callback(writer.close)
                    closing.enter_context(self._watched(node, partial(abort, writer)))
                    closing.enter_context(self._counted(writer, host.name, node.identifier, message))
                    write_frame(writer, msgspec.msgpack.encode((self._links.name, node.identifier, message)))
                    if refusal := await read_frame(reader):
                        sqlstate, text, hint = msgspec.msgpack.decode(refusal)
                        raise SqlError(sqlstate, text, hint=hint)
                own = closing.enter_context(client.dup())
            except OSError, asyncio.IncompleteReadError:
                return False
            own.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            opened = closing.pop_all()
        copying = self._tasks.spawn(copy_bytes(own, reader, writer, self._stalled, message.address))
        copying.add_done_callback(lambda _: opened.close())
        return True

    @contextlib.contextmanager
    def _counted(
        self, writer: asyncio.StreamWriter, host: str, identifier: str, client: Client, *, is_member_host: bool = False
    ) -> Iterator[None]:
        """Give a connection a slot. Its bytes are encrypted, so both hosts learn of its login from the node."""
        key, end = (identifier, client.address, client.port), partial(abort, writer)

        def on_login() -> None:
            try:
                log_in()
            except SqlError:  # sessions have taken the account's last slots since this client connected
                end()
            if is_member_host:
                self._tasks.spawn(self._report_login(host, key))

        with self._slots.holding(self.accounts, cluster_of(identifier), client.address, end) as log_in:
            if client.move is not None:
                log_in()
            self._hosts[writer], self._logins[key] = host, on_login
            try:
                yield
            finally:
                del self._hosts[writer]
                if self._logins.get(key) is on_login:
                    del self._logins[key]

    def note_login(self, identifier: str, address: str, port: int) -> None:
        """Note that the client with this address and port has logged in to a node. It may not be a proxied one."""
        if (on_login := self._logins.pop((identifier, address, port), None)) is not None:
            on_login()

    async def _report_login(self, host: str, login: _Login) -> None:
        with contextlib.suppress(Unavailable):  # the client's address then keeps paying on that host
            await self._links.call(host, _LOGGED_IN, login)

    async def _serve_login(self, login: _Login) -> bool:
        self.note_login(*login)
        return True

    @contextlib.contextmanager
    def _watched(self, node: Node, end: Callable[[], None]) -> Iterator[None]:
        self._targets[end] = node
        try:
            yield
        finally:
            del self._targets[end]

    # ── clients of nodes that have failed ──────────────────────────────────────────────────────────────────────────

    def _is_replaced(self, node: Node) -> bool:
        """Check whether a node's clients would be better off at another node of its region, even if they must abort."""
        routes, loads = self._routes, self._loads
        if loads.of(node).is_ready and not routes.is_impaired(node.host):
            return False
        others = [each for each in self._nodes(node.slot.cluster) if not routes.is_impaired(each.host)]
        near = [each for each in others if each.slot.cluster == node.slot.cluster and loads.of(each).is_ready]

        # A node that hangs cannot give up its sessions, and neither can one of release 0.2.0.
        seconds = EVACUATION_SECONDS if _has_failed(loads.of(node)) else BUSY_SECONDS
        return bool(near) and (routes.is_impaired(node.host) or loads.is_behind(node, near, seconds))

    async def _leave_failed_nodes(self) -> None:
        """End the proxied connections that lead nowhere, and take the sessions off this host's failed or slow nodes."""
        links = self._links
        targets = set(self._targets.values())
        failed = {node for node in targets if node.host not in links.present or self._is_replaced(node)}
        for end in [end for end, node in self._targets.items() if node in failed]:
            end()

        for identifier, load in self._loads.by_host[links.name].items():
            if load.client_count and not load.is_ready and (order := self._evacuation(identifier, load)):
                self._supervisor.send(identifier, order)
            elif load.client_count and load.has_slow_disk and self._has_quicker_node(identifier):
                self._supervisor.send(identifier, Shed(load.client_count))

    def _has_quicker_node(self, identifier: str) -> bool:
        """Check whether a member's region has a node that is ready, is reachable and does not count as slow."""
        near = [each for each in self._nodes(identifier) if each.slot.cluster == identifier]
        loads = [self._loads.of(each) for each in near if not self._routes.is_impaired(each.host)]
        return any(each.is_ready and not each.has_been_slow for each in loads)

    def _evacuation(self, identifier: str, load: NodeLoad) -> Evacuate | None:
        """Return what a node that is not ready should do with its sessions, or None if they should stay."""
        if (cluster := self._state.clusters.get(cluster_of(identifier))) is None:
            return None
        placement, own_host = self._state.placements[cluster.placement], self._links.name
        own = next((it for it in placement.all_nodes if (it.host, it.identifier) == (own_host, identifier)), None)
        if own is None or not _has_failed(load):
            return None

        # Sessions move only within their region, because they would not return from another.
        others = [each for each in self._nodes(cluster.identifier) if each != own]
        if self._loads.is_behind(own, others):
            near = [each for each in others if each.slot.cluster == own.slot.cluster]
            return Evacuate(may_move=self._loads.is_behind(own, near))

        # If this host is cut off, the next one in a client's URL may work. If the cluster has failed, none does.
        return Evacuate(may_move=False) if load.is_stranded and not self._links.has_quorum(placement) else None

    def _drop_orphans(self) -> None:
        """End the connections through hosts that have fallen silent, so that clients reconnect and locks are freed."""
        for writer, host in self._hosts.items():
            if host not in self._links.present:
                abort(writer)


async def copy_bytes(
    local: machine.Socket,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    stalled: PendingConnections,
    address: str,
) -> None:
    """Copy in both directions until one side has closed and all that it sent has been passed on.

    Each write has a slot in `stalled` under the client's address, and an eviction ends the copying.
    """
    loop = asyncio.get_running_loop()
    local.setblocking(False)

    def evict() -> None:
        abort(writer)
        pumps[0].cancel()

    async def outward() -> None:
        while data := await loop.sock_recv(local, _CHUNK_BYTES):
            if not writer.is_closing():
                writer.write(data)
                # The last error of the side that has closed may still be unread.
                with contextlib.suppress(OSError), stalled.counting(address, evict):
                    await writer.drain()
            await asyncio.sleep(0)  # neither call yields while its socket is ready

    async def inward() -> None:
        while data := await reader.read(_CHUNK_BYTES):
            with contextlib.suppress(OSError), stalled.counting(address, evict):  # likewise
                await loop.sock_sendall(local, data)

    pumps = [asyncio.create_task(outward()), asyncio.create_task(inward())]
    try:
        await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for pump in pumps:
            pump.cancel()
        await asyncio.gather(*pumps, return_exceptions=True)  # a reset by either side is an ordinary end


def _has_failed(load: NodeLoad) -> bool:
    """Check whether a node that is not ready is more than busy or waking. One that is current lacks disk space."""
    return load.is_stranded or load.is_current
