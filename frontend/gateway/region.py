"""The SQL nodes of this node's region: which of them are alive, and requests between their gateways.

    region.serve("sessions", int, lambda link, database, reply: reply(rows_of(database)))    once, on every node
    region.ask_all("sessions", database, list[Row], done)        done({node name: rows}), from the nodes that answer
    link.request("sessions", database, list[Row], done)          done(rows), or done(None) if that node is lost
    link.send("release", body)                                   no reply

`region.links` has a `Link` for every other live node. It is empty on a single node, so callers skip all of this with
`if region.links`. A session waits for answers with `frontend.session.state.region_requests.ask_region`. Bodies and
replies are anything that msgspec can encode; the receiver names the type to decode. Add fields only at the end of a
struct and with a default, because the nodes of a region may run different versions. A node that does not know a kind of
request replies None.

**Transport.** Messages travel on the journal's peer connections (`journal.raft.transport`), whose first frame names the
sender's region and says that it accepts them. Witnesses and older versions do not, and so never receive one.

**Links.** While a link lasts, messages arrive in order and none is lost. It ends when a connection is closed, or after
`SILENT_SECONDS` without a message; nodes send a heartbeat every second. Both nodes then learn that it has ended, its
open requests are answered with None, and the next heartbeat starts a new link. No request therefore waits for a dead
node for longer than `SILENT_SECONDS` and one heartbeat.

**The coordinator** of a region is the live node that has been in service for the longest time. A node that restarts or
was cut off therefore does not take the role back. There is no election: during a partition two nodes may both have the
role, so nothing that must be correct can depend on it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, TypeVar

import msgspec

SILENT_SECONDS = 5.0
"""A node that has sent nothing for this long is considered dead, and one without a quorum is out of service."""

ANSWER_SECONDS_MAX = 2.0
"""How long a statement or a login waits for a node that it can do without."""

MISSED_SECONDS = 60.0
"""How long a lost node stays in `Region.lost_at`. After that it is assumed to have been stopped on purpose."""

_NEVER_US = 1 << 62
_HEARTBEAT, _END, _REPLY = "heartbeat", "end", "reply"

logger = logging.getLogger(__name__)

Body = TypeVar("Body")
Reply = Callable[[Any], None]
"""Sends the reply to a request. It may be called later, and does nothing for a message that expects no reply."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[str, int, msgspec.Raw]).decode
"""Decodes (kind, request number or 0, body)."""

_request_numbers = count(1)
"""Shared by all links, because the reply to a request of a lost link can arrive on the next one."""

_decoders: dict[Any, Callable[[msgspec.Raw], Any]] = {}


def _decode_body(body: msgspec.Raw, body_type: Any) -> Any:
    """Return the decoded body, or None if it is nil or does not have this type."""
    decode = _decoders.get(body_type)
    if decode is None:
        decode = _decoders[body_type] = msgspec.msgpack.Decoder(body_type | None).decode
    try:
        return decode(body)
    except msgspec.ValidationError as error:
        logger.warning("ignored a message from another node of this region: %s", error)
        return None


class Link:
    """One period of uninterrupted contact with another node of the region.

    Attributes:
        name: The name of the other node.
        since_us: Since when that node has been in service, in microseconds since the Unix epoch by its own clock.
        heard_at: The monotonic time of its last heartbeat, in seconds.
        is_lost: Whether the link has ended. It is never used again.
    """

    def __init__(self, name: str, post: Callable[[bytes], None]) -> None:
        self.name = name
        self.since_us = _NEVER_US
        self.heard_at = 0.0
        self.is_lost = False
        self._post = post
        self._open: dict[int, tuple[Any, Callable[[Any], None]]] = {}  # (reply type, callback) by request number

    def send(self, kind: str, body: object) -> None:
        """Send a message that needs no reply. If the link is lost, the message may still arrive on a later one."""
        self._post(_encode((kind, 0, body)))

    def request(self, kind: str, body: object, reply_type: type[Body], done: Callable[[Body | None], None]) -> int:
        """Send a request and return its number for `forget`.

        Args:
            done: Called once from the event loop, with the reply, or with None if the link is lost first.
        """
        number = next(_request_numbers)
        self._open[number] = reply_type, done
        if self.is_lost:
            asyncio.get_running_loop().call_soon(self._lose)
        else:
            self._post(_encode((kind, number, body)))
        return number

    def forget(self, number: int) -> None:
        """Stop waiting for the reply to a request."""
        self._open.pop(number, None)

    def _reply(self, number: int, body: object) -> None:
        if number and not self.is_lost:
            self._post(_encode((_REPLY, number, body)))

    def _replied(self, number: int, body: msgspec.Raw) -> None:
        if (found := self._open.pop(number, None)) is not None:
            found[1](_decode_body(body, found[0]))

    def _lose(self) -> None:
        self.is_lost = True
        while self._open:
            self._open.pop(next(iter(self._open)))[1](None)


class Region:
    """This node's view of the SQL nodes in its region. With the default arguments, the node is alone.

    The owner calls `on_connection` and `on_message` from the event loop, and `maintain` once a second.

    Args:
        name: The name of this node.
        post: Sends bytes to the named node, in order. If it cannot, the connection ends.
        monotonic: A monotonic clock, in seconds.
        wall_us: The wall clock, in microseconds since the Unix epoch.

    Attributes:
        links: The other live nodes, by name.
        coordinator: The link to the region's coordinator, or None if this node has that role.
        on_lost: Callbacks for a link that has ended.
        lost_at: The monotonic time, in seconds, at which each recently lost node was lost, by name.
    """

    def __init__(
        self,
        name: str = "",
        post: Callable[[str, bytes], None] = lambda name, data: None,
        monotonic: Callable[[], float] = time.monotonic,
        wall_us: Callable[[], int] = lambda: time.time_ns() // 1000,
    ) -> None:
        self.name = name
        self.wall_us = wall_us
        self.links: dict[str, Link] = {}
        self.coordinator: Link | None = None
        self.on_lost: list[Callable[[Link], None]] = []
        self.lost_at: dict[str, float] = {}
        self._post = post
        self._monotonic = monotonic
        self._connected: list[str] = []
        self._handlers: dict[str, tuple[Any, Callable[[Link, Any, Reply], None]]] = {}
        self._since_us = wall_us()
        self._quorum_at = monotonic()

    @property
    def is_alone(self) -> bool:
        """Check whether no other node is live or was recently lost."""
        return not self.links and not self.lost_at

    # ── requests ───────────────────────────────────────────────────────────────────────────────────────────────────

    def serve(self, kind: str, body_type: type[Body], handler: Callable[[Link, Body, Reply], None]) -> None:
        """Register the handler for one kind of message. It runs on the event loop, and must not block or raise."""
        self._handlers[kind] = body_type, handler

    def ask_all(
        self,
        kind: str,
        body: object,
        reply_type: type[Body],
        done: Callable[[dict[str, Body]], None],
        *,
        seconds_max: float | None = None,
        is_final: Callable[[Body], bool] = lambda reply: False,
    ) -> None:
        """Send a request to all other live nodes, and call `done` with the replies by node name.

        Nodes that are lost meanwhile or reply None are left out. Without other nodes, `done` is called immediately.

        Args:
            seconds_max: Leave out the nodes that have not replied after this time.
            is_final: Checks whether a reply makes the remaining ones unnecessary.
        """
        replies: dict[str, Body] = {}
        awaited: dict[Link, int] = {}
        if not self.links:
            done(replies)
            return

        def finish() -> None:
            if timer is not None:
                timer.cancel()
            for link, number in awaited.items():
                link.forget(number)
            done(replies)

        def replied(link: Link, reply: Body | None) -> None:
            del awaited[link]
            if reply is not None:
                replies[link.name] = reply
            if not awaited or (reply is not None and is_final(reply)):
                finish()

        timer = None if seconds_max is None else asyncio.get_running_loop().call_later(seconds_max, finish)
        for link in self.links.values():
            awaited[link] = link.request(kind, body, reply_type, partial(replied, link))

    # ── called by the owner ────────────────────────────────────────────────────────────────────────────────────────

    def on_connection(self, name: str, is_connected: bool) -> None:
        """Record that a connection to or from a node was opened or closed, so earlier messages may have been lost.

        Args:
            is_connected: Whether the node is in this region, and connected in both directions.
        """
        if name in self._connected:
            self._connected.remove(name)
        self._end_link(name)
        if is_connected:
            self._connected.append(name)
            self._send_heartbeat(name)

    def on_message(self, name: str, data: bytes) -> None:
        """Handle bytes that the named node has passed to its `post`."""
        try:
            kind, number, body = _decode(data)
        except msgspec.MsgspecError as error:
            logger.warning("ignored a message from %s: %s", name, error)
            return
        link = self.links.get(name)
        if kind == _HEARTBEAT:
            self._on_heartbeat(name, _decode_body(body, int) or _NEVER_US)
        elif link is None:
            return  # the sender is about to learn that the link has ended
        elif kind == _REPLY:
            link._replied(number, body)
        elif kind == _END:
            self._end_link(name)
        elif (found := self._handlers.get(kind)) is None or (decoded := _decode_body(body, found[0])) is None:
            link._reply(number, None)
        else:
            found[1](link, decoded, partial(link._reply, number))

    def maintain(self, *, has_quorum: bool) -> None:
        """Send heartbeats, and end the links to silent nodes.

        Args:
            has_quorum: Whether this node is in contact with a majority of the journal's members.
        """
        now = self._monotonic()
        if now - self._quorum_at > SILENT_SECONDS:  # also true after this process was paused
            self._since_us = self.wall_us() if has_quorum else _NEVER_US
        if has_quorum:
            self._quorum_at = now
        for name in [name for name, link in self.links.items() if now - link.heard_at > SILENT_SECONDS]:
            self._post(name, _encode((_END, 0, None)))
            self._end_link(name)
        self.lost_at = {name: at for name, at in self.lost_at.items() if now - at < MISSED_SECONDS}
        for name in self._connected:
            self._send_heartbeat(name)
        self._choose_coordinator()

    # ── links ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _send_heartbeat(self, name: str) -> None:
        self._post(name, _encode((_HEARTBEAT, 0, self._since_us)))

    def _on_heartbeat(self, name: str, since_us: int) -> None:
        link = self.links.get(name)
        if link is None:
            if name not in self._connected:
                return
            link = self.links[name] = Link(name, partial(self._post, name))
            self.lost_at.pop(name, None)
            self._send_heartbeat(name)  # so that the other node has a link before the first request arrives
            logger.info("%s serves SQL in this region", name)
        link.since_us, link.heard_at = since_us, self._monotonic()
        self._choose_coordinator()

    def _end_link(self, name: str) -> None:
        link = self.links.pop(name, None)
        if link is not None:
            logger.info("lost contact with %s, which served SQL in this region", name)
            self.lost_at[name] = self._monotonic()
            self._choose_coordinator()
            link._lose()
            for callback in self.on_lost:
                callback(link)

    def _choose_coordinator(self) -> None:
        ranks = [(link.since_us, name) for name, link in self.links.items()]
        chosen = self.links.get(min([(self._since_us, self.name), *ranks])[1])
        if (name := chosen.name if chosen else self.name) != (self.coordinator.name if self.coordinator else self.name):
            logger.info("%s now manages the row locks of this region", name)
        self.coordinator = chosen
