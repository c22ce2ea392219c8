"""TCP transport between replicas. Raft messages are sent only after the state that they reflect is durable.

pysyncobj calls `send`, but nothing is transmitted until the driver calls `release` after the covering fsync (persist
before send; a leader's new entries are the exception, see `journal.raft.consensus`). Inbound Raft messages are queued,
and the driver delivers them between fsyncs, never during one.

Connections are unidirectional. The connecting node sends, starting with a hello that carries the protocol version, the
cluster name, its own name, its directory identity and the connection's purpose. The accepting node writes only to give
the reason for rejecting a member. A frame is a 4-byte length, a kind byte and a msgpack body. There are two kinds:

- *Raft* frames hold [stamp, term, message]. *term* is the sender's term when Raft sent the message, not when it was
  released. A leader drops acknowledgments from other terms: pysyncobj's carry no term, so one from an old term could be
  counted for a new one. *stamp* is the leader's monotonic clock in an AppendEntries and is echoed in the
  acknowledgment, so that the lease counts from when a heartbeat was *sent*.
- *Side* frames (`journal.raft.messages`) do not depend on the disk, and are sent and handled immediately.

Only pysyncobj's core Raft messages are allowed, plus four that pysyncobj lacks (`journal.raft.consensus`). Its command
forwarding, snapshots and pickled utility messages are blocked. The transport never waits for a peer that does not read:
beyond a buffer limit, messages are dropped and Raft retransmits them. With TLS contexts, both sides authenticate by
certificate, and the name in the hello must appear in the certificate.

A hello also carries the sender's history. A member sends nothing more until it has accepted the peer's own hello, so
both have compared their histories before either gets a message (`journal.runtime.histories`).

A hello may instead open a channel (`journal.channel`). It carries no Raft messages, so megabytes of history never delay
a heartbeat.
"""

from __future__ import annotations

import asyncio
import logging
import operator
import ssl
import zlib
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from journal.configuration import FOUNDER, Added, Peer
from journal.environment import CONNECT_SECONDS_MAX, Environment, Listening
from journal.frames import PeerReader, abort, read_frame, write_frame
from journal.raft.credentials import certificate_refusal
from journal.raft.messages import History, SideMessage, decode_message, encode_message

logger = logging.getLogger(__name__)

PROTOCOL_VERSION = 12
"""Nodes with different versions refuse each other, because they could reach different verdicts."""
FULL_STOP = "builds before 0.2.0 need a full stop, as does any change of protocol: stop all nodes to upgrade"
CHANNEL = "channel"
"""The purpose of a connection from a node that is not a member (`journal.channel`)."""
FEED = "feed"
"""The purpose of a channel for catch-up, which is also accepted by witnesses and by members that are starting."""
PEERS_MAX = 64
"""Maximum number of peers, including provisional ones that are not in this node's configuration yet."""
INBOX_MESSAGES_MAX = 10_000
UNSENT_BYTES_MAX = 64 << 20
_HELLO_SECONDS_MAX = 5.0
_HELLO_BYTES_MAX = 4096
_HANDSHAKE_SECONDS_MAX = 10.0
"""The limit for a Raft connection with TLS. An overloaded peer must not spend its CPU time on abandoned handshakes."""
_RETRY_SECONDS = 0.2
_TURNED_AWAY_SECONDS = 2.0
"""The pause before connecting again to a peer that has rejected this node. It may only have been behind."""
_GOODBYE_SECONDS_MAX = 0.5
"""How long to wait for a peer to close its end of a connection. A paused peer never does."""
_FIELDS: dict[str, dict[str, type]] = {
    "append_entries": {"term": int, "commit_index": int, "entries": list, "prevLogIdx": int, "prevLogTerm": int},
    "next_node_idx": {"next_node_idx": int, "reset": bool, "success": bool},
    "request_vote": {"term": int, "last_log_index": int, "last_log_term": int},
    "response_vote": {"term": int, "closed": int},
    "timeout_now": {"term": int},
    "pre_vote": {"term": int, "last": list},
    "pre_vote_granted": {"term": int},
    "stale_term": {"term": int},
    "stored": {"term": int, "index": int},
}
_RAFT_MESSAGES = frozenset(_FIELDS)
_ACKNOWLEDGEMENT = "next_node_idx"
_RAFT_FRAME = b"\x00"
_SIDE_FRAME = b"\x01"

RECORD_FORMAT = 7
"""The newest format of the records in events that this release can read.

Raise it in a release that adds catalog records (`frontend.sql.ddl.format_gate`). Release 0.2.0 has 6, and 7 adds
the writes of shared sequences.
"""

Message = dict[str, Any]


class Hello(msgspec.Struct, array_like=True):
    """The first frame of every connection. Every protocol version has this layout, so that it can explain a refusal.

    Attributes:
        purpose: "raft", "feed" or "channel".
        identity: Identity of the sender's data directory; 0 for feeds, which any member may request.
        added: When the sender was added to the cluster, according to its own log (`journal.raft.identity`).
        host, port, witness: The sender's address and role, for peers that do not know it yet.
        region: The sender's region label; empty for feeds.
        reserved: Unused.
        has_gateway: Whether the sender serves SQL and accepts channels.
        record_format: The newest format of records that the sender can read (`RECORD_FORMAT`).
        node_id: The sender's number in transaction IDs and in the records of its sessions.
        window_us: The sender's conflict window, on which verdicts depend.
        history: What the sender has committed. None for feeds and channels.
    """

    version: int
    cluster: str
    name: str
    purpose: str = "raft"
    identity: int = 0
    added: Added = FOUNDER
    host: str = ""
    port: int = 0
    witness: bool = False
    region: str = ""
    reserved: bool = False
    has_gateway: bool = False
    record_format: int = 1
    node_id: int | None = None
    window_us: int = 0
    history: History | None = None


class Welcome(msgspec.Struct, array_like=True):
    """The accepting node's first frame: its name and region, or the reason for which it refuses the channel."""

    name: str
    region: str
    refusal: str = ""


class OwnMembership(NamedTuple):
    """A node's own membership record according to its log: when it was added, and its address."""

    added: Added
    peer: Peer


class TurnedAway(msgspec.Struct, array_like=True):
    """The reply that rejects an authenticated hello on a Raft connection.

    Attributes:
        index: The rejecting node's last applied Raft entry, as of which the rejection is valid.
        reason: A human-readable explanation.
        is_member: True if the name belongs to a member but the data directory is a different one.
        differs: True if the two members have committed different transactions.
        is_removed: True if a committed configuration lists the name as removed.
    """

    index: int
    reason: str
    is_member: bool = False
    differs: bool = False
    is_removed: bool = False


def is_well_formed(message: Message) -> bool:
    """Check whether `message` is an allowed Raft message with all the fields that pysyncobj expects."""
    named = message.get("type")
    fields = _FIELDS.get(named) if type(named) is str else None
    if fields is None:
        return False

    # The types must match exactly, because `isinstance` would accept a bool as an int.
    for name, kind in fields.items():
        if type(message.get(name)) is not kind:
            return False

    # An entry is (command, index, term). The log reads the first byte of a command as its kind.
    for entry in message.get("entries", ()):
        if len(entry) != 3 or type(entry[0]) is not bytes or not entry[0] or type(entry[1]) is not int:
            return False

    # These pairs, and the optional fields after them, are Boreal's additions.
    for pair in (message.get("closed"), message.get("last")):
        if isinstance(pair, list) and not (len(pair) == 2 and type(pair[0]) is int and type(pair[1]) is int):
            return False
    if "holders" in message and not (type(message["holders"]) is list and {*map(type, message["holders"])} == {str}):
        return False
    if "extension" in message and type(message["extension"]) is not float:
        return False

    # pysyncobj would unpickle the content of either field, which can run arbitrary code.
    return "transmission" not in message and "serialized" not in message


class PeerNode(Node, int):  # type: ignore[misc]  # pysyncobj carries no types
    """A pysyncobj node whose hash, and hence the iteration order of peer sets, is the same in every process.

    Hot path: each transaction looks up peers, and reads their names, eight times. Neither an integer's hash nor an
    `attrgetter` property needs a Python call.
    """

    def __new__(cls, name: str) -> PeerNode:
        made: PeerNode = int.__new__(cls, 1 << 32 | zlib.crc32(name.encode()))  # never 0, which is falsy
        return made

    __hash__ = int.__hash__
    id = property(operator.attrgetter("_id"))


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[float, int, dict[str, Any]]).decode
_decode_turned_away = msgspec.msgpack.Decoder(TurnedAway).decode

ChannelHandler = Callable[[Hello, PeerReader, asyncio.StreamWriter], Awaitable[None]]


def _is_clogged(writer: asyncio.StreamWriter) -> bool:
    """Check whether writing should stop, because the connection is closing or its send buffer is over the limit."""
    return writer.is_closing() or writer.transport.get_write_buffer_size() > UNSENT_BYTES_MAX


async def dial(
    environment: Environment,
    cluster: str,
    name: str,
    peer: Peer,
    purpose: str,
    tls: ssl.SSLContext | None,
    identity: int = 0,
    own_membership: OwnMembership | None = None,
    region: str = "",
    *,
    runs_sql: bool = False,
    node_id: int | None = None,
    window_us: int = 0,
    history: Callable[[], History] | None = None,
    is_standing: bool = False,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to a peer and send the hello. Raises OSError, which includes TimeoutError.

    Args:
        is_standing: The caller would only try again, so giving up a slow handshake would add to the peer's load.
    """
    is_standing |= purpose == "raft"
    async with asyncio.timeout(_HANDSHAKE_SECONDS_MAX if tls and is_standing else CONNECT_SECONDS_MAX):
        reader, writer = await environment.network.connect(peer.host, peer.port, tls)

    # The history is read only now, because this node may have applied more entries while it was connecting.
    hello = Hello(PROTOCOL_VERSION, cluster, name, purpose, identity, region=region, has_gateway=runs_sql)
    hello.record_format, hello.node_id, hello.window_us = RECORD_FORMAT, node_id, window_us
    hello.history = history() if history is not None else None
    if own_membership is not None:
        own = own_membership.peer
        hello.added, hello.host, hello.port, hello.witness = own_membership.added, own.host, own.port, own.witness
    write_frame(writer, _encode(hello))
    return reader, writer


async def read_hello(reader: asyncio.StreamReader) -> Hello:
    """Read the first frame of an accepted connection.

    Raises:
        OSError, asyncio.IncompleteReadError: The connection ended, or sent nothing in time.
        ValueError, msgspec.MsgspecError: The frame is not a hello.
    """
    frame = await asyncio.wait_for(read_frame(reader, _HELLO_BYTES_MAX), _HELLO_SECONDS_MAX)
    return msgspec.msgpack.decode(frame, type=Hello)


def hello_refusal(hello: Hello, cluster: str, purposes: tuple[str, ...], tls: asyncio.StreamWriter | None) -> str:
    """Return the reason to refuse a connection, or "". `tls` is the connection if its certificate must be checked."""
    if not (hello.name + hello.cluster).isprintable():  # The reason is logged.
        return "a peer sent a name with control characters"
    if hello.version != PROTOCOL_VERSION:
        return f"{hello.name} speaks protocol {hello.version}, this node {PROTOCOL_VERSION}; {FULL_STOP}"
    if hello.cluster != cluster:
        return f"{hello.name} belongs to cluster {hello.cluster}, this node to {cluster}"
    if hello.purpose not in purposes:
        return f"{hello.name} sent the unknown connection purpose {hello.purpose!r}"
    return certificate_refusal(hello.name, tls) if tls is not None else ""


class PeerTransport(Transport):  # type: ignore[misc]  # pysyncobj carries no types
    """One replica's connections to its peers, as a pysyncobj transport.

    Args:
        environment: Provides the network and the clock.
        cluster: The cluster name, which all peers must share.
        own: This node and its listen address. A node without peers listens only if its port is not 0.
        peers: The initial peers; see `set_peers`.
        wake: Called when `deliver` has work to do.
        arrived: Like `wake`, but called as the last action of an event loop callback. Defaults to `wake`.
        server_tls, client_tls: Contexts for mutual TLS, or None for plain TCP.

    Attributes:
        on_side_message: Called with (peer name, message) for each non-Raft message.
        on_feed, on_channel: Serve connections that request a feed or a channel.
        identity: Identity of this node's data directory.
        region: This node's region label.
        runs_sql, node_id, window_us: Sent in `Hello`, the first as `has_gateway`.
        own_membership: Returns this node's membership record according to its log, or None.
        has_wrong_directory: Takes (name, identity, added) and returns whether this node's log records a different data
            directory for that member.
        is_removed: Takes a name and returns whether the configuration that this node has applied lists it as removed.
        may_be_added: Takes `added` and returns whether that addition may be one that this node has not applied yet.
        identity_refusal: Takes (name, identity, added) and returns the reason to reject that directory, or "".
        applied: Returns the index of the last Raft entry applied on this node.
        on_turned_away: Called with (peer name, reply) when a peer rejects this node.
        own_history: Returns this node's history for a peer's name. If None, a connection is used without comparing.
        compare: Takes (peer name, its history) and returns how that differs from this node's, or "".
        on_difference: Called with (peer name, difference) when a peer has found one.
    """

    ready = True
    """Read by pysyncobj twice per tick."""

    def __init__(
        self,
        environment: Environment,
        cluster: str,
        own: Peer,
        peers: list[Peer],
        *,
        wake: Callable[[], None],
        arrived: Callable[[], None] | None = None,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__(None, None, [])
        self._environment = environment
        self._cluster = cluster
        self._own = own
        self._peers = {peer.name: peer for peer in peers}
        self.nodes = {peer.name: PeerNode(peer.name) for peer in peers}
        self._wake = wake
        self._arrived = arrived or wake
        self._server_tls = server_tls
        self._client_tls = client_tls
        self._server: Listening | None = None

        # Connections. Each peer has an outbound one, which its dialer keeps open, and an inbound one.
        self._started = False
        self._dialers: dict[str, asyncio.Task[None]] = {}
        self._ended: set[asyncio.Task[None]] = set()  # canceled dialers, which `stop` still waits for
        self._inbound: set[asyncio.StreamWriter] = set()  # all accepted connections
        self._inbound_of: dict[str, asyncio.StreamWriter] = {}  # the current one of each accepted peer
        self._hellos: dict[str, Hello] = {}  # the last hello of each peer, which outlasts its connection
        self._serials: dict[str, int] = {}  # likewise, the `PeerReader.serial` of that connection
        self.region = ""
        self.runs_sql = False
        self.node_id: int | None = None
        self.window_us = 0
        self._serving: set[asyncio.Task[None]] = set()
        self._writers: dict[str, asyncio.StreamWriter] = {}
        self._dialed: dict[str, asyncio.StreamWriter] = {}
        """The outbound connections. `_writers` has those that may be used."""
        self._connections: dict[str, int] = {}

        # Raft messages as (peer name, stamp, term, message), and other work for `deliver`.
        self._inbox: deque[tuple[str, float, int, Message]] = deque()
        self._changes: deque[Callable[[], None]] = deque()
        self._outbox: list[tuple[str, float, int, Message]] = []
        self._answering = 0.0  # the stamp of the message that is being delivered
        self.is_paused = False
        """Whether to drop the Raft messages that arrive (`journal.raft.free_space`)."""

        self._term: Callable[[], int] = lambda: 0
        self._admit: Callable[[str, Message], bool] = lambda name, message: True
        self._annotate: Callable[[Message], None] = lambda message: None
        self._lost: Callable[[str], None] = lambda name: None
        self.on_side_message: Callable[[str, SideMessage], None] = lambda name, message: None
        self.on_feed: ChannelHandler | None = None
        self.on_channel: ChannelHandler | None = None
        self.identity = 0
        self.own_membership: Callable[[], OwnMembership | None] = lambda: None
        self.has_wrong_directory: Callable[[str, int, Added], bool] = lambda name, identity, added: False
        self.is_removed: Callable[[str], bool] = lambda name: False
        self.may_be_added: Callable[[Added], bool] = lambda added: False
        self.identity_refusal: Callable[[str, int, Added], str] = lambda name, identity, added: ""
        self.applied: Callable[[], int] = lambda: 0
        self.on_turned_away: Callable[[str, TurnedAway], None] = lambda name, answer: None
        self.own_history: Callable[[str], History] | None = None
        self.compare: Callable[[str, History], str] = lambda name, history: ""
        self.on_difference: Callable[[str, str], None] = lambda name, difference: None
        self._refusals: deque[str] = deque(maxlen=PEERS_MAX)  # those that have been logged
        self.acknowledged: dict[str, float] = {}
        """Per peer, the monotonic send time in seconds of the newest heartbeat that it has acknowledged."""
        self.extensions: dict[str, float] = {}
        """Per peer, the extension of its election timeout in that acknowledgment (`journal.raft.timeouts`)."""
        self.received_bytes: dict[str, int] = {}
        """Per peer, the total size of the frames that it has sent to this process."""

    def attach(
        self,
        term: Callable[[], int],
        admit: Callable[[str, Message], bool],
        annotate: Callable[[Message], None] = lambda message: None,
        lost: Callable[[str], None] = lambda name: None,
    ) -> None:
        """Register the callbacks of the consensus module.

        Args:
            term: Returns the current term.
            admit: Decides whether to deliver an inbound message.
            annotate: Adds fields to an outgoing message.
            lost: Called with the name of a peer whose inbound connection has ended.
        """
        self._term = term
        self._admit = admit
        self._annotate = annotate
        self._lost = lost

    async def start(self) -> None:
        """Start listening and connecting to the peers."""
        self._started = True

        # A single node that has no peer port opens no socket.
        if self._peers or self._own.port:
            self._server = await self._environment.network.listen(
                self._serve, self._own.host, self._own.port, self._server_tls
            )
        for peer in self._peers.values():
            self._dialers[peer.name] = asyncio.ensure_future(self._dial(peer))

    async def stop(self) -> None:
        """Close the listener and all connections, and wait for their handlers to finish."""
        self._started = False

        # End the dialers first, or they would reopen the connections.
        tasks = [*self._dialers.values(), *self._ended]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

        if self._server is not None:
            self._server.close()
        for writer in [*self._writers.values(), *self._inbound]:
            writer.close()
        self._writers.clear()

        # A handler ends when its connection has closed, which may need the peer's cooperation. Abort the connections
        # that take too long.
        if self._serving:
            await asyncio.wait(self._serving, timeout=_GOODBYE_SECONDS_MAX)
        for writer in self._inbound:
            abort(writer)
        if self._serving:
            await asyncio.wait(self._serving, timeout=_GOODBYE_SECONDS_MAX)

    def set_peers(self, peers: list[Peer]) -> None:
        """Replace the set of peers, which also drops provisional peers that are not listed.

        Connections to remaining peers are kept. Messages from removed peers are discarded, even if already received,
        because a peer that returns under the same name is a different member.
        """
        # A peer whose address has changed is removed and added again, which restarts its dialer.
        wanted = {peer.name: peer for peer in peers}
        gone = [name for name, peer in self._peers.items() if wanted.get(name) != peer]
        for name in gone:
            del self._peers[name]
            del self.nodes[name]
            dialer = self._dialers.pop(name, None)
            if dialer is not None:
                dialer.cancel()
                self._ended.add(dialer)
                dialer.add_done_callback(self._ended.discard)

            inbound = self._inbound_of.pop(name, None)
            if name in wanted:
                self.acknowledged.pop(name, None)
                continue  # only the address has changed
            if inbound is not None:
                inbound.close()
            self._forget(name)

        for name, peer in wanted.items():
            if name not in self._peers:
                self._add(peer)
        self._close_wrong_directories()

    def _close_wrong_directories(self) -> None:
        """Disconnect accepted peers for which this node's log now records a different data directory."""
        for name, writer in list(self._inbound_of.items()):
            hello = self._hellos[name]
            if self.has_wrong_directory(name, hello.identity, hello.added):
                del self._inbound_of[name]
                writer.close()
                self._forget(name)

    def disconnect(self, name: str) -> None:
        """Close both connections with a peer, and discard the messages that it has sent."""
        for writer in (self._inbound_of.pop(name, None), self._writers.pop(name, None)):
            if writer is not None:
                writer.close()
        self._forget(name)

    def _forget(self, name: str) -> None:
        """Discard a peer's undelivered messages, and its support for the lease."""
        self.acknowledged.pop(name, None)
        self._inbox = deque(each for each in self._inbox if each[0] != name)

    def _add(self, peer: Peer) -> None:
        """Register a peer and connect to it. Before `start`, that is left to `start`."""
        self._peers[peer.name] = peer
        self.nodes[peer.name] = PeerNode(peer.name)
        if self._started:
            self._dialers[peer.name] = asyncio.ensure_future(self._dial(peer))

    def region_of(self, name: str) -> str:
        """Return a peer's region label, or "" if it has not connected since this node started."""
        return self._hellos[name].region if name in self._hellos else ""

    def is_in_other_region(self, name: str) -> bool:
        """Check whether a peer has connected since this node started, with another region label."""
        return self.region_of(name) not in ("", self.region)

    def is_multi_region(self) -> bool:
        """Check whether a peer that has connected since this node started has another region label."""
        return any(map(self.is_in_other_region, self._peers))

    # ---- called by pysyncobj ----------------------------------------------------------------------------------------

    def send(self, node: Node, message: Message) -> bool:
        """Queue a Raft message until `release`. Return False if its type is not allowed."""
        kind = message["type"]
        if kind not in _RAFT_MESSAGES or "serialized" in message:
            return False
        self._annotate(message)

        # An acknowledgment echoes the stamp of the AppendEntries that it answers, from which the leader counts its
        # lease.
        stamp = self._answering if kind == _ACKNOWLEDGEMENT else self._environment.clock.monotonic()
        self._outbox.append((node.id, stamp, self._term(), message))
        return True

    def addNode(self, node: Node) -> None:
        """Raise NotImplementedError: membership changes use `set_peers`, not pysyncobj."""
        raise NotImplementedError("membership changes go through journal.raft.membership")

    def dropNode(self, node: Node) -> None:
        """Raise NotImplementedError: membership changes use `set_peers`, not pysyncobj."""
        raise NotImplementedError("membership changes go through journal.raft.membership")

    def destroy(self) -> None:
        """Do nothing; `stop` closes the transport."""

    # ---- called by the driver ---------------------------------------------------------------------------------------

    @property
    def waiting(self) -> bool:
        """Return whether `deliver` has work to do."""
        return bool(self._inbox or self._changes)

    def deliver(self, after_message: Callable[[], None]) -> None:
        """Pass all queued connection changes and messages to pysyncobj, calling `after_message` after each message."""
        # Connection changes go first. A new connection resets the peer's match index, which would otherwise undo an
        # acknowledgment that has arrived since.
        while self._changes:
            self._changes.popleft()()

        for _ in range(len(self._inbox)):
            if not self._inbox:
                break  # the rest came from a peer that has just been removed
            name, stamp, term, message = self._inbox.popleft()
            node = self.nodes.get(name)
            if node is None:
                continue

            if message["type"] == _ACKNOWLEDGEMENT:
                # In another term, the same indexes may have named other entries.
                if term != self._term():
                    continue
                # The lease rests on the newest heartbeat, and on the extension that was promised with it.
                if stamp >= self.acknowledged.get(name, 0.0):
                    self.acknowledged[name], self.extensions[name] = stamp, message.get("extension", 0.0)
            elif not self._admit(name, message):
                continue

            self._answering = stamp
            self._onMessageReceived(node, message)
            after_message()

    def run_before_next_tick(self, work: Callable[[], None]) -> None:
        """Schedule `work` to run in the next `deliver`, just before the next Raft step, when no fsync is in flight."""
        self._changes.append(work)
        self._wake()

    def release(self) -> None:
        """Transmit all queued Raft messages. The caller guarantees that the state they reflect is durable."""
        if not self._outbox:
            return
        outbox, self._outbox = self._outbox, []

        # Raft tolerates lost messages, so those that cannot be sent now are dropped and not queued.
        for name, stamp, term, message in outbox:
            writer = self._writers.get(name)
            if writer is None or _is_clogged(writer):
                continue
            write_frame(writer, _RAFT_FRAME + _encode((stamp, term, message)))

    def post(self, name: str, message: SideMessage) -> bool:
        """Send a non-Raft message immediately. Return False if there is no connection or its send buffer is full."""
        writer = self._writers.get(name)
        if writer is None or _is_clogged(writer):
            return False
        write_frame(writer, _SIDE_FRAME + encode_message(message))
        return True

    @property
    def peers(self) -> list[Peer]:
        """Return all peers."""
        return list(self._peers.values())

    def is_connected(self, name: str) -> bool:
        """Check whether this node has an outbound connection to the peer."""
        return name in self._writers

    def runs_sql_at(self, name: str) -> bool:
        """Check whether a peer served SQL and accepted channels when it last connected to this node."""
        return name in self._hellos and self._hellos[name].has_gateway

    def may_be_last_with_tables(self, name: str) -> bool:
        """Check whether a peer may have all tables while no other member is known to. Such members serve SQL."""
        others = [peer.name for peer in self.peers if peer.name != name]
        return name in self.possible_sql_members() and not (self.runs_sql or any(map(self.runs_sql_at, others)))

    def possible_sql_members(self) -> list[str]:
        """Return the names of the members that may serve SQL, which can include this one."""
        # A witness does not. Any other peer may, unless its hello has shown otherwise.
        names = [peer.name for peer in self.peers if not peer.witness]
        possible = [name for name in names if name not in self._hellos or self.runs_sql_at(name)]
        return [*possible, self._own.name] if self.runs_sql else possible

    def member_formats(self) -> dict[str, int]:
        """Return the `record_format` of each member but the witnesses, or 0 if it has not connected to this one."""
        names = [peer.name for peer in self.peers if not peer.witness]
        formats = {name: self._hellos[name].record_format if name in self._hellos else 0 for name in names}
        return formats | {self._own.name: RECORD_FORMAT}

    def may_be_member(self, node_id: int) -> bool:
        """Check whether a member has this number, or has not told this process which it has."""
        ids = [self._hellos[name].node_id if name in self._hellos else None for name in self._peers]
        return node_id == self.node_id or node_id in ids or None in ids

    def identity_of(self, name: str) -> int:
        """Return the directory identity from the peer's inbound connection, or 0 if there is no such connection."""
        return self._hellos[name].identity if name in self._inbound_of else 0

    def connection_number(self, name: str) -> int:
        """Return how often this node has connected to the peer. If the number changes, earlier messages may be lost."""
        return self._connections.get(name, 0)

    # ---- connections ------------------------------------------------------------------------------------------------

    async def _dial(self, peer: Peer) -> None:
        """Keep an outbound connection to a peer open, until this task is canceled."""
        while True:
            try:
                reader, writer = await dial(
                    self._environment,
                    self._cluster,
                    self._own.name,
                    peer,
                    "raft",
                    self._client_tls,
                    self.identity,
                    self.own_membership(),
                    self.region,
                    runs_sql=self.runs_sql,
                    node_id=self.node_id,
                    window_us=self.window_us,
                    history=partial(self.own_history, peer.name) if self.own_history is not None else None,
                )
            except OSError:
                # It is normal for a peer to be down, so this is not logged.
                await asyncio.sleep(_RETRY_SECONDS)
                continue

            pause = _RETRY_SECONDS
            try:
                self._dialed[peer.name] = writer
                self._begin_sending(peer.name)
                # The peer writes only to reject this node, so this read normally lasts until the connection ends.
                answer = _decode_turned_away(await read_frame(reader))
                pause = _TURNED_AWAY_SECONDS
                if answer.differs:
                    self.disconnect(peer.name)
                    self.on_difference(peer.name, answer.reason)
                else:
                    self.on_turned_away(peer.name, answer)
            except asyncio.IncompleteReadError:
                pass  # normal disconnect
            except (OSError, ValueError, msgspec.MsgspecError) as error:
                logger.info("connection to %s ended: %s", peer.name, error)
            finally:
                # `set_peers` may have started a new dialer for this name, whose connection must stay.
                for writers in (self._dialed, self._writers):
                    if writers.get(peer.name) is writer:
                        del writers[peer.name]
                self._change(peer.name, False)
                writer.close()
            await asyncio.sleep(pause)

    def _begin_sending(self, name: str) -> None:
        """Put the outbound connection to a peer into use, if there is a new one and the peer's hello is accepted."""
        writer = self._dialed.get(name)
        is_accepted = name in self._inbound_of or self.own_history is None
        if writer is not None and is_accepted and self._writers.get(name) is not writer:
            self._writers[name] = writer
            self._connections[name] = self._connections.get(name, 0) + 1
            self._change(name, True)

    def _change(self, name: str, connected: bool) -> None:
        """Tell pysyncobj of a new or lost outbound connection in the next `deliver`, when no fsync is in flight."""

        def notify() -> None:
            node = self.nodes.get(name)
            if node is not None:
                (self._onNodeConnected if connected else self._onNodeDisconnected)(node)

        self._changes.append(notify)
        self._wake()

    async def _serve(self, reader: PeerReader, writer: asyncio.StreamWriter) -> None:
        """Serve an accepted connection until it ends: check its hello, then read its frames or pass it on."""
        # `stop` closes these connections and waits for these tasks.
        self._inbound.add(writer)
        task = asyncio.current_task()
        assert task is not None
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

        name = ""  # set once the connection is accepted as a peer's Raft connection
        try:
            hello = await read_hello(reader)
            if self._refuse_if_unacceptable(hello, writer):
                return
            reader.introduced()  # the connection no longer counts as unauthenticated

            if hello.purpose != "raft":
                accept = self.on_feed if hello.purpose == FEED else self.on_channel
                if accept:
                    await accept(hello, reader, writer)
                return

            # The hello of a connection that the peer has given up can arrive after its successor's. A peer's frames
            # must never be reordered, because the leader rejects the proposals in those that it has seen skipped.
            if reader.serial < self._serials.get(hello.name, 0):
                return
            self._serials[hello.name] = reader.serial

            # A peer connects again only if it has given up the older connection, which may still look open here.
            name = hello.name
            older, self._inbound_of[name] = self._inbound_of.get(name), writer
            self._hellos[name] = hello
            self.received_bytes.setdefault(name, 0)
            if older is not None:
                older.close()
            self._begin_sending(name)
            await reader.frames(lambda frame: self._take(name, writer, frame), self._taken)
        except asyncio.IncompleteReadError, OSError:
            return  # The peer has gone, and will connect again.
        except (msgspec.MsgspecError, ValueError) as error:
            logger.warning("closed a peer's connection: %s", error)
        finally:
            self._inbound.discard(writer)
            # Only the loss of the current connection suggests that the peer is down.
            if name and self._inbound_of.get(name) is writer:
                del self._inbound_of[name]
                self._changes.append(lambda: self._lost(name))
                self._wake()
            writer.close()

    def _refuse_if_unacceptable(self, hello: Hello, writer: asyncio.StreamWriter) -> bool:
        """Check a connection's hello, and return whether it is refused. A refusal is logged, and may be answered."""
        secured = writer if self._server_tls is not None else None
        refusal = hello_refusal(hello, self._cluster, ("raft", FEED, CHANNEL), secured)

        # A node that is not a member yet may have a feed, but not one that never will be.
        if not refusal and hello.purpose == FEED and self.is_removed(hello.name):
            refusal = f"{hello.name} was removed from the cluster"

        # A Raft connection must also come from a member. The sender is told why not, because it may have to stop.
        if not refusal and hello.purpose == "raft":
            answer = self._turned_away(hello)
            if answer is not None:
                refusal = answer.reason
                write_frame(writer, _encode(answer))
            elif hello.window_us != self.window_us:
                refusal = (
                    f"{hello.name} has conflict_window_seconds {hello.window_us / 1e6:g}, this node "
                    f"{self.window_us / 1e6:g}; members must agree, or they would commit different transactions"
                )
        if not refusal:
            return False

        if hello.purpose == CHANNEL:  # its sender waits for a `Welcome`
            write_frame(writer, _encode(Welcome(self._own.name, self.region, refusal)))
        if refusal not in self._refusals:  # a rejected member keeps reconnecting; log it once
            logger.warning("refused a peer: %s", refusal)
            self._refusals.append(refusal)
        return True

    def _take(self, name: str, writer: asyncio.StreamWriter, frame: bytes) -> None:
        """Handle one frame from a peer. Hot path: runs inside the connection's read callback."""
        # A connection that has been replaced or closed may still have frames in its buffer. They may be from a data
        # directory that no longer counts.
        if self._inbound_of.get(name) is not writer:
            raise ConnectionAbortedError("the connection has been superseded")
        self.received_bytes[name] += len(frame)

        # A side message does not depend on the disk, so it need not wait for the driver.
        if frame[:1] == _SIDE_FRAME:
            self.on_side_message(name, decode_message(memoryview(frame)[1:]))
            return

        # An error ends the connection, before pysyncobj sees a message that would stop the node.
        if frame[:1] != _RAFT_FRAME:
            raise ValueError(f"frame of unknown kind {frame[:1]!r}")
        stamp, term, message = _decode(memoryview(frame)[1:])
        if not is_well_formed(message):
            raise ValueError(f"invalid Raft message of type {message.get('type')!r}")

        # The leader sends dropped entries again.
        if len(self._inbox) >= INBOX_MESSAGES_MAX or self.is_paused:
            return
        self._inbox.append((name, stamp, term, message))

    def _taken(self) -> None:
        """Notify the driver after all frames from one read have been handled."""
        if self._inbox:
            self._arrived()

    def _admit_provisionally(self, hello: Hello) -> bool:
        """Register an unknown sender as a provisional peer if it may have been added recently; return whether so.

        A member that was added while this node was offline may now be the leader, and then no other node would report
        the addition. This node therefore processes and answers its messages, as Raft requires (dissertation §4.1). The
        provisional peer counts toward no quorum until this node's log includes it.
        """
        if not hello.port or not self.may_be_added(hello.added) or len(self._peers) >= PEERS_MAX:
            return False
        logger.info("%s reports that it was added to the cluster at Raft entry %d", hello.name, hello.added[1])
        self._add(Peer(hello.name, hello.host, hello.port, hello.witness))
        return True

    def _turned_away(self, hello: Hello) -> TurnedAway | None:
        """Return the rejection for an authenticated peer that is no member, or has the wrong files, or None."""
        if self.is_removed(hello.name):
            return TurnedAway(self.applied(), f"{hello.name} was removed from the cluster", is_removed=True)
        if hello.name not in self._peers and not self._admit_provisionally(hello):
            return TurnedAway(self.applied(), f"{hello.name} is not a member of the cluster")

        # The name is a member's, but a new data directory has forgotten that member's votes.
        reason = self.identity_refusal(hello.name, hello.identity, hello.added) if hello.identity else ""
        if reason:
            return TurnedAway(self.applied(), reason, is_member=True)

        # Members that have committed different transactions must exchange nothing, also on existing connections.
        reason = self.compare(hello.name, hello.history) if hello.history is not None else ""
        if reason:
            self.disconnect(hello.name)
            return TurnedAway(self.applied(), reason, differs=True)
        return None
