"""Nodes that consist of a real `ClusterLockTable` and little else, and the links between them, in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, cast

import msgspec

from frontend.locks.cluster_table import ClusterLockTable
from frontend.locks.frontier import ViewFrontier
from frontend.locks.table import LockedKeys, RemoteRequests, Waiter
from journal.channel import SILENT_SECONDS, Channel, Kind, encode
from journal.event import Event
from tests.simulation.loop import Process

_PROBE, _ALIVE = "probe", "alive"


class Owner:
    """A transaction, as far as a lock table knows it (`LockOwner`)."""

    txid = 0

    def __init__(self, *, survives_errors: bool = False) -> None:
        self.survives_errors = survives_errors
        self.locked_keys: LockedKeys = []
        self.waiter: Waiter | None = None
        self.remote_requests: RemoteRequests | None = None
        self.writes: dict[bytes, tuple[bytes, int]] = {}
        self.locks: dict[bytes, int] = {}

    def timed_for_regions(self, wake: Callable[[], object]) -> Callable[[], object]:
        return wake


class View:
    """A storage view that has only a snapshot."""

    def __init__(self, snapshot: int) -> None:
        self.snapshot = snapshot
        self.observers: tuple[Callable[[Sequence[Event]], None], ...] = ()
        self.schema_observers: list[Callable[[Event], None]] = []

    def advance(self, snapshot: int) -> None:
        self.snapshot = max(self.snapshot, snapshot)
        for observer in self.observers:
            observer(())


class Node:
    """One process with a lock table. It follows its links as `frontend.services.region.Region` does."""

    def __init__(self, name: str, region: str, snapshot: int = 0, skew_seconds: float = 0.0) -> None:
        now = asyncio.get_running_loop().time
        self.name, self.region = name, region
        self.process = Process(name)
        self.view = View(snapshot)
        self.frontier = ViewFrontier(self.view, now, lambda: None)
        self.table: ClusterLockTable = self.process.call(
            ClusterLockTable, name, region, self.frontier, now, lambda: int((now() + skew_seconds) * 1e6)
        )
        self.links: dict[str, Link] = {}
        self.sought: set[str] = set()
        self.reconnect: Callable[[str], None] = self.stop_seeking
        self.handlers: dict[str, tuple[Kind[Any, None], Callable[..., None]]] = {}
        self.table.peers.serve(lambda kind, handler: self.handlers.update({kind.name: (kind, handler)}))

    def later(self, seconds: float, callback: Callable[..., object], *arguments: object) -> None:
        """Schedule a callback in this process."""
        asyncio.get_running_loop().call_later(seconds, callback, *arguments, context=self.process.context.copy())

    def adopt(self, link: Link) -> None:
        """Make a channel the link to its other node, unless there is one."""
        known = self.links.get(link.other.node.name)
        if known is not None and known.other.node is not link.other.node:
            known.close()
            self._drop(known)
        if link.other.node.name not in self.links and not link.is_closed:
            self.links[link.other.node.name] = link
            link.on_closed.append(self._drop)
            self._follow_links()

    def stop_seeking(self, name: str) -> None:
        """End the attempt to connect again, which `reconnect` has begun."""
        self.sought.discard(name)
        self._follow_links()

    def _drop(self, link: Link) -> None:
        if self.links.get(name := link.other.node.name) is link:
            del self.links[name]
            self.sought.add(name)
            self._follow_links()
            self.later(0, self.reconnect, name)

    def _follow_links(self) -> None:
        self.table.peers.update(cast("dict[str, Channel]", self.links), self.sought)


class Link:
    """One end of a channel (`journal.channel.Channel`).

    Attributes:
        delay: Returns the seconds that the next frame takes. If None, the test calls `deliver`.
        is_silent: Whether the frames of this end are held back.
        on_the_way: The frames that this end has sent. None stands for the end of the connection.
    """

    other: Link

    def __init__(self, node: Node, region: str, delay: Callable[[], float] | None) -> None:
        self.node = node
        self.region = region
        self.delay = delay
        self.is_closed = self.is_silent = False
        self.on_closed: list[Callable[[Link], None]] = []
        self.on_the_way: deque[list[tuple[str, bytes]] | None] = deque()
        self.sent_count = 0
        self._queued: list[tuple[str, bytes]] = []
        self._due_count = self._silent_seconds = self.unanswered_probes_count = 0

    def send(self, kind: Kind[Any, None], body: object) -> None:
        self.sent_count += 1
        self._queue(kind.name, encode(body))

    def flush(self) -> None:
        frame, self._queued = self._queued, []
        if frame and not self.is_closed:
            self._transmit(frame)

    def probe(self, unanswered_max: int) -> None:
        if self.unanswered_probes_count < unanswered_max:
            self.unanswered_probes_count += 1
            self._queue(_PROBE, b"")
        else:
            self.close()

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._transmit(None)
            self.node.later(0, self._report_closed)

    def beat(self) -> None:
        """Close the channel if the other end has been silent for too long. Call this once a second."""
        is_heard = not (self.other.is_silent or self.other.is_closed)
        self._silent_seconds = 0 if is_heard else self._silent_seconds + 1
        if self._silent_seconds > SILENT_SECONDS:
            self.close()

    def set_silent(self, is_silent: bool) -> None:
        """Hold back the frames of this end, or let them arrive."""
        self.is_silent = is_silent
        self.other.node.later(0, self._deliver_due)

    def deliver(self) -> None:
        """Let the oldest frame of this end arrive."""
        frame, receiver = self.on_the_way.popleft(), self.other
        if frame is None:
            receiver.close()
        for name, body in frame or ():
            if receiver.is_closed:
                return
            if name == _PROBE:
                receiver._queue(_ALIVE, b"")
            elif name == _ALIVE:
                receiver.unanswered_probes_count -= 1
            else:
                kind, handler = receiver.node.handlers[name]
                handler(receiver, kind.decode_body(msgspec.Raw(body)), None)

    def _queue(self, name: str, body: bytes) -> None:
        if not self._queued:
            asyncio.get_running_loop().call_soon(self.flush)
        self._queued.append((name, body))

    def _transmit(self, frame: list[tuple[str, bytes]] | None) -> None:
        self.on_the_way.append(frame)
        if self.delay is not None:
            self.other.node.later(self.delay(), self._arrive)

    def _arrive(self) -> None:
        self._due_count += 1
        self._deliver_due()

    def _deliver_due(self) -> None:
        while self._due_count and not self.is_silent:
            self._due_count -= 1
            self.deliver()

    def _report_closed(self) -> None:
        for callback in self.on_closed:
            callback(self)


def channel(one: Node, other: Node, delay: Callable[[], float] | None) -> tuple[Link, Link]:
    """Return the two ends of a new channel, which neither node has adopted yet."""
    ends = Link(one, other.region, delay), Link(other, one.region, delay)
    ends[0].other, ends[1].other = ends[1], ends[0]
    return ends


def are_ends(one: Link, other: Link) -> bool:
    """Check whether two links are the ends of one channel."""
    return one.other is other
