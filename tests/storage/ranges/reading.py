"""A gateway's view and some storage nodes in one event loop, fed with made-up events, for tests of remote reads."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from journal.channel import Channel, Endpoint, Reply
from journal.errors import NodeFatal
from journal.event import Event, Write, WriteKind
from journal.runtime.host import real_environment
from loadtest.target import free_port
from storage.encoding.bounds import Bounds
from storage.ranges.gateway_view import GatewayView
from storage.ranges.range_map import (
    END_KEY,
    FIRST_KEY,
    NODE_PREFIX,
    RANGE_PREFIX,
    KeyRange,
    RangeReplica,
    StorageNodeRecord,
)
from storage.ranges.read_server import ReadServer
from storage.view import Seed, StorageView

_UNCHECKED = int(WriteKind.UNCHECKED)


class Node:
    """A storage node whose views are built by replay.

    Attributes:
        is_following: Whether it applies events as they commit.
        is_frozen: Whether it keeps requests until `thaw`.
        asked: The requests that it has received, by kind.
    """

    def __init__(self, cluster: Cluster, name: str, region: str) -> None:
        self.record = StorageNodeRecord(name, region, "127.0.0.1", free_port())
        self.views: list[StorageView] = []
        self.on_progress: list[Callable[[], None]] = []
        self.on_closing: list[Callable[[StorageView], None]] = []
        self.holds: dict[object, int | None] = {}
        self.is_following, self.is_frozen = True, False
        self.room_bytes = 1 << 40
        self.asked: Counter[str] = Counter()
        self.bodies: list[Any] = []
        self.endpoint = Endpoint(real_environment(), "shop", name, region)
        self.server = ReadServer(self.endpoint, self)
        self._cluster = cluster
        self._kept: list[Callable[[], None]] = []
        self._applied = 0  # events and parts
        for kind, (decode, handler) in self.endpoint.handlers.items():
            self.endpoint.handlers[kind] = decode, self._watched(kind, handler)

    def _watched(self, kind: str, handler: Callable[[Channel, Any, Reply], None]) -> Callable[..., None]:
        def handle(channel: Channel, body: Any, reply: Reply) -> None:
            self.asked[kind] += 1
            self.bodies.append(body)
            self._kept.append(
                lambda: handler(channel, body, lambda answer: self._cluster.deliver(lambda: reply(answer)))
            )
            if not self.is_frozen:
                self.thaw()

        return handle

    def thaw(self) -> None:
        """Handle the requests that have arrived."""
        while self._kept:
            self._kept.pop(0)()

    def replica_for(self, key: bytes) -> StorageView | None:
        return next((view for view in self.views if view.bounds.low <= key < view.bounds.high), None)

    def hold_snapshot(self, owner: object, snapshot: int | None) -> None:
        self.holds[owner] = snapshot

    def note_read(self, view: StorageView, key: bytes, rows: int) -> None:
        pass

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        self.drop(view)

    def build(self, low: bytes, high: bytes) -> None:
        """Add a view of these keys."""
        view = StorageView(self._cluster.new_path(), bounds=Bounds(low, high), cache_bytes=1 << 20)
        view.apply(self._cluster.events[: self._applied])
        self.views.append(view)

    def drop(self, view: StorageView) -> None:
        """Close a view."""
        self.views.remove(view)
        for callback in self.on_closing:
            callback(view)
        view.close()

    def catch_up(self) -> None:
        """Apply all events."""
        events, self._applied = self._cluster.events[self._applied :], len(self._cluster.events)
        for view in self.views:
            view.apply(events)
        for callback in self.on_progress:
            callback()


class Cluster:
    """A gateway in the region "north", storage nodes, and a whole storage view (`model`) with the same events.

    Attributes:
        deliver: Called with the function that sends a reply, so that a test can delay it.
    """

    def __init__(self, directory: Path, regions: Sequence[str], **options: Any) -> None:
        self._directory = directory
        self._paths = 0
        self.events: list[Event] = []
        self.deliver: Callable[[Callable[[], None]], Any] = lambda send: send()
        self.nodes = [Node(self, f"s{number}", region) for number, region in enumerate(regions, 1)]
        self.model = StorageView(self.new_path())
        self.endpoint = Endpoint(real_environment(), "shop", "g1", "north")
        self.remote = GatewayView(self.new_path(), Seed(0, 0, 0, []), self.endpoint, **options)
        self.view = self.remote.view
        self.store = self.view.store

    def new_path(self) -> Path:
        """Return an unused directory name."""
        self._paths += 1
        return self._directory / str(self._paths)

    def commit(self, writes: list[Write], *, part: int = 0, more: bool = False) -> None:
        """Apply an event or a part. The gateway gets only the counts of a part's rows, as from a member."""
        position = self.model.frontier.position + 1
        event = Event(position, position * 10, position, (0, "", ""), [], [], part, more, [], False, writes)
        self.events.append(event)
        self.model.apply([event])
        if part or more:
            counts = Counter([(key[:4], kind) for key, _, kind in writes])
            writes = [(storage, count.to_bytes(4), kind) for (storage, kind), count in counts.items()]
        self.remote.apply([msgspec.structs.replace(event, writes=writes)])
        for node in self.nodes:
            if node.is_following:
                node.catch_up()

    def place(self, cuts: Sequence[bytes], nodes: Sequence[Node] | None = None, *, builds: bool = True) -> None:
        """Commit a map whose ranges end at `cuts` and are all on `nodes`, and give those the views that they lack."""
        nodes = self.nodes if nodes is None else nodes
        replicas = tuple(RangeReplica(node.record.name, "serving") for node in nodes)
        rows: dict[bytes, object] = {NODE_PREFIX + node.record.name.encode(): node.record for node in self.nodes}
        for low, high in zip([FIRST_KEY, *cuts], [*cuts, END_KEY], strict=True):
            rows[RANGE_PREFIX + low] = KeyRange(low, high, replicas)
            for node in nodes:
                if builds and not any(view.bounds == (low, high) for view in node.views):
                    node.build(low, high)
        self.commit([(key, msgspec.msgpack.encode(row), _UNCHECKED) for key, row in rows.items()])

    def asked(self, kind: str) -> list[int]:
        """Return how many requests of a kind each node has received since the last call."""
        return [node.asked.pop(kind, 0) for node in self.nodes]


async def until(condition: Callable[[], object]) -> None:
    """Wait until `condition` returns something true."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the condition is arbitrary
            await asyncio.sleep(0.005)


def with_cluster(
    directory: Path, test: Callable[[Cluster], Awaitable[None]], regions: Sequence[str] = ("north",), **options: Any
) -> None:
    """Run `test` on a new cluster, and fail if any callback of the event loop has raised an exception."""

    async def run() -> None:
        errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        cluster = Cluster(directory, regions, **{"timeout_seconds": 60, **options})
        try:
            for node in cluster.nodes:
                await node.endpoint.listen(node.record.host, node.record.port)
            await test(cluster)
        finally:
            cluster.remote.close()
            cluster.model.close()
            await cluster.endpoint.close()
            for node in cluster.nodes:
                node.server.close()
                await node.endpoint.close()
                for view in [*node.views]:
                    node.drop(view)
            if errors:
                raise AssertionError(errors[0]) from errors[0].get("exception")

    asyncio.run(run())
