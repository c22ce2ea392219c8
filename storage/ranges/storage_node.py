"""A storage node: keeps one storage view for each range that the map assigns to it, and keeps them current.

    the map names this node ──build──▶ on disk ──history check──▶ readable ──catch up──▶ current (in the live feed)
    found on disk at start ───────────────┘                                                  │
    deleted ◀── replaced by other views, or other nodes have confirmed that they serve it ◀──┘

A view's bounds never change. A split builds two new views from hard links (`storage.ranges.replica_builder`) while the
old one keeps serving, and a merge builds one from two. Splits, merges, moves and repairs are therefore one procedure,
and none has a state to recover after a crash.

A view that is damaged, or whose next events neither a member nor the archive has, is replaced like a missing one, and
the node's other ranges do not notice. It stays on disk until its replacement is current. If the scrub has found the
damage, the view also serves reads until then.

The map alone never justifies a deletion: it calls a replica serving for some time after its node has died, and forever
if it was the last. The node therefore asks the others (`SERVED`). They answer only for ranges that their own map gives
them, so two nodes cannot each rely on the other's copy.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable, Sequence
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from journal.callbacks import result_of
from journal.channel import Endpoint
from journal.configuration import Peer
from journal.errors import CorruptData, NodeFatal
from journal.event import Event, Proposal, WriteKind
from journal.raft.transport import RECORD_FORMAT
from journal.remote.client import EventsUnavailable, JournalClient
from journal.remote.messages import TRANSACTION_ID
from storage.base_snapshot import link_files
from storage.encoding.bounds import NO_KEYS, Bounds
from storage.encoding.versions import DamagedView, is_corruption, is_read_error
from storage.maintenance import COLLECT_SECONDS, maintain
from storage.mvcc.derived_indexes import derived_until
from storage.optimizations import ENABLED
from storage.ranges import range_sizes
from storage.ranges.dealer import Dealer, owners
from storage.ranges.load import LoadMeter
from storage.ranges.range_map import (
    END_KEY,
    FIRST_KEY,
    NODE_PREFIX,
    KeyRange,
    RangeMap,
    RangeReplica,
    StorageNodeRecord,
)
from storage.ranges.read_requests import REPORT, SERVED
from storage.ranges.replica_builder import (
    BEHIND_PAUSE_SECONDS,
    RangeArchive,
    join_copies,
    obtain_files,
    replay_archived,
    trim_copy,
)
from storage.ranges.replica_files import ReplicaFiles, State, abandon, delete_files
from storage.ranges.reports import ReplicaReport, StorageReport
from storage.ranges.transfer import RangeLender, RangeUnavailable, background_turn, require_room, room_bytes
from storage.view import StorageView
from storage.view_files import new_block_cache

TICK_SECONDS = 0.5
FLUSH_SECONDS = 30.0
UNWANTED_SECONDS = 5.0
"""How long a view is kept after the map has stopped naming it, for the reads of gateways that have an older map, and so
that the placer can reuse the copies of a node that has come back."""
SHORT_SHARE = 0.25
"""With less of its disk free, the node does not wait for `UNWANTED_SECONDS`."""
RETRY_SECONDS = 0.25
RETRY_SECONDS_MAX = 10.0
BUILDS_MAX = 2
"""How many ranges the node fetches from others at a time, and how many it builds from its own."""
WRITE_BUFFER_BYTES = 16 << 20
MEMORY_BYTES_MIN = 32 << 20
"""Allowance, beyond their shares of `cache_bytes`, for all memtables and for all caches of recent writes."""

logger = logging.getLogger(__name__)


class StorageLimits(NamedTuple):
    """The settings of a storage node.

    Attributes:
        cache_bytes: For all ranges together: half for RocksDB's blocks, and half for rows and pages. Memtables take up
            to another quarter.
        retention_us: How long old versions are kept, or 0 to keep them forever.
        reserve_bytes: On a shared disk, the free space at which the leader refuses new rows, or else 0.
    """

    cache_bytes: int = 64 << 20
    range_bytes_max: int = 1 << 30
    retention_us: int = 0
    reserve_bytes: int = 0


class _Replica:
    """One open storage view of a range."""

    def __init__(self, view: StorageView, *, is_expendable: bool) -> None:
        self.view = view
        self.durable_position = view.frontier.position
        self.is_expendable = is_expendable  # copied or being replayed, and never current so far
        self.is_checked = False  # its last event is known to be the journal's
        self.is_current = False
        self.is_outdated = False  # no member has its next events
        self.is_damaged = False  # it serves reads, but is no source for other replicas
        self.dealer: Dealer | None = None
        self.load = LoadMeter()
        self.unwanted_ticks = 0
        self.middle_key = b""
        self.middle_size_bytes = 0  # the size at which the last search for the middle key began
        self.middle_search: asyncio.Task[None] | None = None
        self.tasks: list[asyncio.Task[None]] = []

    @property
    def is_sound(self) -> bool:
        """Check whether the view is current, and has no known damage."""
        return self.is_current and not self.is_damaged


class StorageNode:
    """The range replicas of one storage node.

    Args:
        client: A started client without a subscriber. An error that must stop the node goes to `client.lifetime`.
        system_view: This node's system view. The node subscribes and maintains it, and the caller closes it.
        directory: The node's data directory (`storage.ranges.replica_files`).
        record: What the node registers in the range map.
        needed_us: Returns the commit timestamp (µs) from which replication slots need old versions.

    Attributes:
        range_map: The map as of the system view's frontier.
        views: The views that may be read, up to their own frontiers. They overlap during a split or a merge.
        archive: Provides the ranges and events that no other node has. Set it before `start`.
        forced_us: Returns the timestamp (µs) before which old versions are given up for lack of disk space.
        on_progress: Callbacks that run when a frontier has advanced or `views` has changed. They must not raise.
        on_closing: Callbacks that receive a view just before it is closed. They must release its scans.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        client: JournalClient,
        system_view: StorageView,
        directory: Path,
        record: StorageNodeRecord,
        limits: StorageLimits,
        needed_us: Callable[[], Awaitable[int]],
    ) -> None:
        self._endpoint = endpoint
        self._client = client
        self._lifetime = client.lifetime
        self._system_view = system_view
        self._record = msgspec.structs.replace(record, record_format=RECORD_FORMAT)
        self._limits = limits
        self._needed_us = needed_us
        self._files = ReplicaFiles(directory)
        self._damaged = self._files.find(".damaged")
        self._block_cache = new_block_cache(limits.cache_bytes // 2)
        self._lender = RangeLender(endpoint, self._lifetime, self._files.folder / "lent.links", self._covering)
        self._live = _LiveDealer(self._on_error, self._progressed, self._note_writes, client)
        self._replicas: dict[StorageView, _Replica] = {}
        self._builds: dict[Bounds, asyncio.Task[None]] = {}
        self._inquiry: asyncio.Task[None] | None = None
        self._copies = asyncio.Semaphore(BUILDS_MAX)
        self._splits = asyncio.Semaphore(BUILDS_MAX)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._holds: dict[Hashable, int] = {}
        self._horizon = 0
        self._prefixes: tuple[object, set[bytes]] = None, set()  # catalogs, and their `live_prefixes`
        self._ticked_at = client.environment.clock.monotonic()
        self._changed = asyncio.Event()
        self._edges: list[bytes] = []
        self._routes: list[StorageView | None] = [None]  # for the keys below each edge, and above the last
        self.range_map = RangeMap.read(system_view.store, system_view.snapshot)
        self.views: tuple[StorageView, ...] = ()
        self.archive: RangeArchive | None = None
        self.forced_us: Callable[[], int] = int
        self.on_progress: list[Callable[[], None]] = []
        self.on_closing: list[Callable[[StorageView], None]] = []

    async def start(self) -> None:
        """Open the views on disk and start following the journal. They catch up after the call has returned.

        Raises:
            NodeFatal: A view cannot be opened for a reason other than damage, such as a lack of disk space.
        """
        system_view = self._system_view
        for path in self._files.find(".foreign"):  # the last start may have been with the wrong cluster
            self._files.rename(path, "")
        for path in self._files.find(""):
            self._adopt(path)
            await asyncio.sleep(0)
        system_view.observers += (self._on_system_events,)
        self._live.add(system_view)
        record, (position, commit_ts, _) = self._record, system_view.frontier
        address = Peer(record.name, record.host, record.port) if ENABLED.feed_relays else None
        self._client.subscribe(self._live.apply, position, self._live, commit_ts=commit_ts, address=address)
        self._endpoint.serve(REPORT, lambda channel, _, reply: reply(self.report()))
        self._endpoint.serve(SERVED, lambda channel, _, reply: reply((self._record, self._served())))
        self._spawn(self._catch_up([*self._replicas.values()]))
        self._spawn(self._reconcile())
        self._spawn(self._register())
        self._spawn(self._update_horizon())
        self._spawn(self._maintain_system_view())

    async def stop(self) -> None:
        """End all work, and flush and close the views of the ranges."""
        self._endpoint.handlers.pop(REPORT.name, None)  # an empty report would mean that the replicas are lost
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)
        await self._lender.close()
        for replica in [*self._replicas.values()]:
            self._close(replica)

    # ── for the read server and the placer ─────────────────────────────────────────────────────────────────────────

    def replica_for(self, key: bytes) -> StorageView | None:
        """Return the view from which to read a key, preferring a current one, or None if no view has the key."""
        return self._routes[bisect_right(self._edges, key)]

    def current_view(self, key: bytes) -> StorageView | None:
        """Return the narrowest current view that has a key and no known damage, or None."""
        return self._covering(Bounds(key, key + b"\0"))

    def unused_path(self) -> Path:
        """Return a place for a checkpoint on the disk of the views. The next start deletes what is left there."""
        return self._files.unused(".new")

    def hold_snapshot(self, owner: Hashable, snapshot: int | None) -> None:
        """Keep what `snapshot` sees out of the history store, in place of the owner's last one. None releases."""
        if snapshot is None:
            self._holds.pop(owner, None)
        else:
            self._holds[owner] = snapshot

    def note_read(self, view: StorageView, key: bytes, rows: int) -> None:
        """Count a request that has read this many rows, beginning at `key`, toward the load of a view."""
        self._replicas[view].load.note_read(key, rows)

    def _note_writes(self, view: StorageView, events: list[Event]) -> None:
        if (replica := self._replicas.get(view)) is not None:
            replica.load.note_writes(events)

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        """Close a view in which a read has found damage, and replace it. Stop the node if a write has failed."""
        if isinstance(error, CorruptData) or (view in self._replicas and self._replicas[view].is_expendable):
            self._on_error(view, error)
        else:
            self._lifetime.fail(error)

    def replace_damaged(self, view: StorageView) -> None:
        """Build a new replica for a view in which the scrub or a backup has found damage. It stays open until then."""
        if (replica := self._replicas.get(view)) is not None:
            replica.is_damaged = True
            self._changed.set()

    @property
    def unreadable(self) -> list[Path]:
        """Return the directories of damaged views that are closed, and are kept until their ranges are served."""
        return self._damaged.copy()

    @property
    def room_bytes(self) -> int:
        """Return how much more the disk can take before its reserve, once the memtables have been written."""
        room = room_bytes(self._files.folder) - sum(view.files.memtable_bytes for view in self._replicas)
        shared = self._limits.reserve_bytes
        return max(room - shared, min(room, shared // 8), 0)  # gateways must still pass deletions on to the leader

    def report(self) -> StorageReport:
        """Describe the node's copies, and start searching for the middle key of any that is too large."""
        reports = []
        if self._prefixes[0] is not (catalogs := self._system_view.catalogs):
            self._prefixes = catalogs, range_sizes.live_prefixes(catalogs)

        # An outdated view cannot catch up, so it counts as missing. A damaged view still serves, and is reported in
        # place of the one that is being built to replace it.
        being_replaced = {view.bounds for view, replica in self._replicas.items() if replica.is_damaged}
        for view, replica in [*self._replicas.items()]:
            if replica.is_outdated or (view.bounds in being_replaced and not replica.is_damaged):
                continue
            try:
                size, load_key = range_sizes.size_bytes(view), replica.load.dividing_key(view)
                live = sum(count for prefix, count in view.sizes.version_bytes().items() if prefix in self._prefixes[1])
            except NodeFatal as error:
                self._on_error(view, error)
                continue

            # A split needs the middle key. The search reads the range, so it is repeated only after growth by a
            # quarter.
            is_large = size > self._limits.range_bytes_max
            is_searching = replica.middle_search is not None and not replica.middle_search.done()
            if is_large and replica.is_current and not is_searching and size > replica.middle_size_bytes * 5 // 4:
                replica.middle_size_bytes = size
                replica.middle_search = self._spawn_for(replica, self._find_middle(replica))

            # The durable position lets members discard events, so it counts only once the view is known to match the
            # journal.
            position, middle = view.frontier.position, replica.middle_key if is_large else b""
            durable = replica.durable_position if replica.is_checked else 0
            low, high = view.bounds
            load = replica.load.reads_per_second, replica.load.writes_per_second, load_key
            reports.append(ReplicaReport(low, high, position, durable, replica.is_current, size, middle, *load, live))

        # On a shared disk, the memtables count as used space, because they will be written to it.
        total, _, free = shutil.disk_usage(self._files.folder)
        position, has_feed = self._system_view.frontier.position, self._client.has_quorum
        if reserve_bytes := self._limits.reserve_bytes:
            free = max(free - sum(view.files.memtable_bytes for view in self._replicas), 0)
        return StorageReport(position, total, free, tuple(reports), has_feed, reserve_bytes)

    def _served(self) -> list[Bounds]:
        """Return the ranges that the map gives to this node, and that a current view covers."""
        current = {view.bounds for view, replica in self._replicas.items() if replica.is_sound}
        return [bounds for bounds in self._wanted() if bounds in current or self._covering(bounds) is not None]

    async def _find_middle(self, replica: _Replica) -> None:
        view, began_at = replica.view, replica.view.snapshot
        while any(layer.commit_ts <= began_at for layer in view.store.layers):  # noqa: ASYNC110 - it cannot see their rows
            await asyncio.sleep(BEHIND_PAUSE_SECONDS)
        search = range_sizes.middle_key(view)
        try:
            while True:
                next(search)
                await background_turn(self._lifetime)
        except StopIteration as end:
            replica.middle_key = end.value

    def _covering(self, bounds: Bounds) -> StorageView | None:
        """Return the narrowest current view that covers the bounds, or None."""
        return next((view for view in self.views if view.bounds.covers(bounds) and self._replicas[view].is_sound), None)

    def _pieces(self, bounds: Bounds) -> list[tuple[StorageView, Bounds]]:
        """Return current views that together have these keys, each with its part, in key order, or [] if some lack."""
        current = [view for view in self.views if self._replicas[view].is_sound and view.bounds.overlaps(bounds)]
        pieces, low = [], bounds.low
        while low < bounds.high:
            having = [view for view in current if view.bounds.low <= low < view.bounds.high]
            if not having:
                return []
            view = max(having, key=lambda each: each.bounds.high)
            pieces.append((view, Bounds(low, min(view.bounds.high, bounds.high))))
            low = view.bounds.high
        return pieces

    def _update_routes(self) -> None:
        readable = [each for each in self._replicas.values() if each.is_checked and not each.is_outdated]
        # Current views come first, and then a view before any that contains it.
        readable.sort(key=lambda each: each.view.bounds.high)
        readable.sort(key=lambda each: (each.is_current, each.view.bounds.low), reverse=True)
        self.views = views = tuple(each.view for each in readable)
        self._edges = sorted({edge for view in views for edge in view.bounds})
        self._routes = [having[0] if having else None for having in owners(self._edges, views)]
        self._changed.set()
        self._lifetime.soon(self._progressed)

    def _progressed(self) -> None:
        for callback in self.on_progress:
            callback()

    # ── opening and closing views ──────────────────────────────────────────────────────────────────────────────────

    def _adopt(self, path: Path) -> None:
        """Open a view that was found on disk. One that a restore has left there may still have system keys."""
        view = None
        try:
            if not (path / "CURRENT").exists():  # RocksDB would create an empty database
                raise CorruptData(f"view {path} has no file CURRENT")
            view = self._open(path)
            for _ in view.trim(max(view.bounds.low, FIRST_KEY), min(view.bounds.high, END_KEY)):
                pass
        except NodeFatal as error:
            if view is not None:
                with suppress(NodeFatal):
                    view.close()
            if not (isinstance(error, CorruptData) or is_read_error(error)):
                raise
            logger.error("%s; keeping it until its range has been copied again", error)
            self._damaged.append(path)  # not renamed, so that the next start tries again
        else:
            self._add(view, is_expendable=False)

    def _open(self, path: Path) -> StorageView:
        return StorageView(
            path,
            bounds=NO_KEYS,
            cache_bytes=self._limits.cache_bytes,
            write_buffer_bytes=WRITE_BUFFER_BYTES,
            block_cache=self._block_cache,
            defers_moves=True,
        )

    def _add(self, view: StorageView, *, is_expendable: bool) -> _Replica:
        replica = self._replicas[view] = _Replica(view, is_expendable=is_expendable)
        return replica

    def _close(self, replica: _Replica) -> None:
        view = replica.view
        del self._replicas[view]
        replica.is_current = False
        if replica.dealer is not None:
            replica.dealer.remove(view)
        for task in replica.tasks:
            task.cancel()
        self._update_routes()
        for callback in self.on_closing:
            callback(view)
        try:
            view.close()
        except NodeFatal as error:  # it is still at the position of its last flush
            logger.warning("could not flush a view before closing it: %s", error)

    def _discard(self, replica: _Replica, state: State) -> Path:
        self._close(replica)
        return self._set_aside(replica.view.path, state)

    def _set_aside(self, path: Path, state: State) -> Path:
        path = self._files.rename(path, state)
        if state == ".old":
            self._spawn(delete_files(self._lifetime, path))
        return path

    def _on_error(self, view: StorageView, error: NodeFatal | OSError) -> None:
        """Give up a view that is damaged, or a new copy that cannot be written. Raise any other error."""
        replica = self._replicas.get(view)
        if view is self._system_view:
            raise error
        if replica is None:
            return
        if replica.is_expendable:
            logger.warning("abandoned the new copy of range %s: %s", view.bounds, error)
            self._discard(replica, ".old")
        elif isinstance(error, DamagedView) and error.may_be_transient:
            self._close(replica)
            self._damaged.append(view.path)  # not renamed, so that the next start tries again
            logger.error("%s; keeping it until range %s has been copied again", error, view.bounds)
        elif isinstance(error, CorruptData):
            self._damaged.append(path := self._discard(replica, ".damaged"))
            logger.error("%s; keeping it as %s until range %s has been copied again", error, path, view.bounds)
        else:
            raise error

    def _spawn(self, work: Coroutine[Any, Any, None], view: StorageView | None = None) -> asyncio.Task[None]:
        """Run a task until `stop`. An error in it stops the node, unless `_on_error` can confine it to `view`."""

        def ended(task: asyncio.Task[None]) -> None:
            del self._tasks[task]
            try:
                error = None if task.cancelled() else task.exception()
                if view is not None and isinstance(error, NodeFatal):
                    self._on_error(view, error)
                elif error is not None:
                    raise error
            except Exception as fatal:
                self._lifetime.fail(fatal)

        task = asyncio.ensure_future(work)
        self._tasks[task] = None
        task.add_done_callback(ended)
        return task

    def _spawn_for(self, replica: _Replica, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._spawn(work, replica.view)
        replica.tasks = [*(each for each in replica.tasks if not each.done()), task]
        return task

    # ── catching up ────────────────────────────────────────────────────────────────────────────────────────────────

    async def _catch_up(self, replicas: list[_Replica], delay_seconds: float = 0) -> None:
        """Apply the events that the replicas lack, reading each only once, and add them to the live feed."""
        while replicas := self._still_open(replicas):
            await asyncio.sleep(delay_seconds)
            delay_seconds = RETRY_SECONDS
            concerned = replicas
            try:
                for replica in replicas:
                    concerned = [replica]
                    await self._check_history(replica)
                concerned = replicas
                await self._replay(self._still_open(replicas))
                return
            except ConnectionError as error:
                logger.warning("could not read past events: %s", error)
            except EventsUnavailable as error:
                if await self._replay_archived(self._still_open(replicas)):
                    delay_seconds = 0
                elif concerned := self._still_open(concerned):
                    oldest = min(concerned, key=lambda each: each.view.frontier.position)
                    replicas, delay_seconds = [each for each in replicas if each is not oldest], 0
                    self._on_outdated(oldest, error)

    async def _replay_archived(self, replicas: list[_Replica]) -> bool:
        """Advance the replica that lags most with events from the archive, and return whether it has advanced."""
        if self.archive is None or not replicas:
            return False
        replica = min(replicas, key=lambda each: each.view.frontier.position)
        before = replica.view.frontier.position
        await asyncio.wait([self._spawn_for(replica, replay_archived(self._client, self.archive, replica.view))])
        return replica.view.frontier.position > before

    def _still_open(self, replicas: list[_Replica]) -> list[_Replica]:
        return [each for each in replicas if each.view in self._replicas]

    async def _check_history(self, replica: _Replica) -> None:
        """Make the view readable if its last event is in the journal, and otherwise set it aside."""
        if replica.is_checked:
            return
        client, view = self._client, replica.view
        position, commit_ts, _ = view.frontier
        if position > client.frontier.position:  # this node's member may be behind
            refusal = await result_of(client.barrier)
            if refusal is not None:
                raise ConnectionError(refusal.reason)
        found = await client.commit_ts(position) if 0 < position <= client.frontier.position else 0
        if found is None:
            raise ConnectionError(f"the member that was asked has not reached position {position}")
        if view not in self._replicas:
            return
        if found == commit_ts:
            replica.is_checked = True
            self._update_routes()
            self._spawn_for(replica, self._flush_regularly(replica))
            self._spawn_for(replica, self._maintain(view, self.oldest_snapshot, self._kept_since))
        else:
            logger.error(
                "the view of range %s has an event at position %d that the journal does not have, so the cluster has "
                "been restored or replaced, or this is the wrong cluster; moved it to %s, which the next start checks "
                "again, and which you can delete once the data is safe elsewhere",
                view.bounds,
                position,
                self._discard(replica, ".foreign"),
            )

    async def _replay(self, replicas: list[_Replica]) -> None:
        if not replicas:
            return
        dealer = Dealer(self._on_error)
        for replica in replicas:
            replica.dealer = dealer
            dealer.add(replica.view)
        async for events in self._client.events(min(view.frontier.position for view in dealer.views), dealer.interest):
            if replicas[0].is_expendable:
                try:
                    require_room(self._files.folder)
                except OSError as error:
                    self._on_error(replicas[0].view, error)
            dealer.apply(events)
            self._progressed()
            while dealer.is_behind:  # noqa: ASYNC110 - RocksDB has no completion callback
                await asyncio.sleep(BEHIND_PAUSE_SECONDS)
            if not dealer.views:
                return
        for replica in self._still_open(replicas):
            replica.dealer, replica.is_current = self._live, True
            replica.is_outdated = replica.is_expendable = False
            self._live.add(replica.view)
            self._spawn_for(replica, self._flush(replica))
        self._client.restage()  # the views lack the rows that large transactions have staged so far
        self._update_routes()

    def _on_outdated(self, replica: _Replica, error: EventsUnavailable) -> None:
        if replica.is_expendable:
            self._on_error(replica.view, error)
            return
        if not replica.is_outdated:
            logger.warning("range %s must be copied again: %s", replica.view.bounds, error)
            replica.is_outdated = True
            self._update_routes()
        self._spawn(self._catch_up([replica], RETRY_SECONDS_MAX))  # a member that has the events may come back

    # ── following the map ──────────────────────────────────────────────────────────────────────────────────────────

    def _on_system_events(self, events: Sequence[Event]) -> None:
        before = self.range_map
        self.range_map = before.after(events, self._system_view.store, self._system_view.snapshot)
        if self.range_map is not before:
            self._changed.set()

    async def _register(self) -> None:
        """Keep this node's record in the map. Raises NodeFatal if another node of the same name has it."""
        client, name = self._client, self._record.name
        while True:
            stored, snapshot = self.range_map.nodes.get(name), self._system_view.snapshot
            record = msgspec.structs.replace(self._record, is_draining=stored is not None and stored.is_draining)
            if record != stored:
                if stored is not None and (await self._ask_served(stored))[0] not in (None, self._record):
                    raise NodeFatal(
                        f"another storage node named {name} is running at {stored.host}:{stored.port}; stop it, or "
                        "give this one another node_name"
                    )
                write = NODE_PREFIX + name.encode(), msgspec.msgpack.encode(record), int(WriteKind.UPDATE)
                try:
                    verdict = await client.submit(Proposal(await client.call(TRANSACTION_ID, 0), snapshot, [write]))
                    problem = "" if verdict.committed else verdict.reason or verdict.outcome.name.lower()
                except ConnectionError as error:
                    problem = str(error)
                if problem:
                    logger.warning("could not register this storage node yet: %s", problem)
            await asyncio.sleep(TICK_SECONDS)

    async def _ask_served(self, node: StorageNodeRecord) -> tuple[StorageNodeRecord | None, list[Bounds]]:
        """Return a storage node's reply to `SERVED`, or (None, []) if there is none."""
        try:
            with closing(await self._endpoint.connect(Peer(node.name, node.host, node.port))) as channel:
                return await channel.call(SERVED, 0)
        except OSError:
            return None, []

    def _wanted(self) -> list[Bounds]:
        """Return the bounds of this node's ranges, and those that pairs of them will have when they are merged."""
        ranges, own = self.range_map.ranges_of(self._record.name), RangeReplica(self._record.name, "serving")
        return [Bounds(each.low, each.high) for each in ranges] + [
            Bounds(first.low, second.high)
            for first, second in pairwise(ranges)
            if first.joins_next and first.high == second.low and own in first.replicas and own in second.replicas
        ]

    async def _reconcile(self) -> None:
        """Build the views that the map asks for, and delete those that are no longer needed."""
        self._lifetime.later(TICK_SECONDS, self._tick)
        while True:
            self._changed.clear()
            wanted = dict.fromkeys(self._wanted())
            for bounds, build in [*self._builds.items()]:
                if build.done() or bounds not in wanted:
                    self._builds.pop(bounds).cancel()
            present = {
                view.bounds for view, each in self._replicas.items() if not (each.is_outdated or each.is_damaged)
            }
            for bounds in wanted:
                if bounds not in present and bounds not in self._builds:
                    self._builds[bounds] = self._spawn(self._build(bounds))
            unconfirmed = self._delete_unneeded(set(wanted), ())
            if unconfirmed and (self._inquiry is None or self._inquiry.done()):
                self._inquiry = self._spawn(self._delete_confirmed(unconfirmed))
            await self._changed.wait()

    async def _delete_confirmed(self, ranges: list[KeyRange]) -> None:
        """Ask the replicas of other nodes' ranges whether they serve them, and delete the views that this frees."""
        names = dict.fromkeys(replica.node for each in ranges for replica in each.replicas)
        nodes = [self.range_map.nodes[name] for name in names if name in self.range_map.nodes]
        served = {bounds for _, found in await asyncio.gather(*map(self._ask_served, nodes)) for bounds in found}
        if self._delete_unneeded(set(self._wanted()), {each for each in ranges if (each.low, each.high) in served}):
            await asyncio.sleep(TICK_SECONDS)
        self._changed.set()

    def _delete_unneeded(self, wanted: set[Bounds], confirmed: Collection[KeyRange]) -> list[KeyRange]:
        """Delete the views whose ranges are all served without them, here or (`confirmed`) by other nodes.

        Returns:
            The ranges that other nodes must confirm before more views can be deleted.
        """
        current = {
            view.bounds: view for view, each in self._replicas.items() if each.is_sound and view.bounds in wanted
        }
        unconfirmed: dict[KeyRange, None] = {}

        def elsewhere(low: bytes, high: bytes) -> list[KeyRange] | None:
            """Return the other nodes' ranges with some of these keys, or None if one has no replacement yet."""
            ranges = self.range_map.overlapping(low, high)
            others = [each for each in ranges if (each.low, each.high) not in current]
            # A range that keeps growing is split again before its view is built, so the view of its parent must do.
            covered = {
                each.low
                for view, replica in (self._replicas.items() if others else ())
                if replica.is_sound and view.bounds != (low, high) and Bounds(low, high).covers(view.bounds)
                for each in self.range_map.overlapping(*view.bounds)
                if view.bounds.covers(Bounds(each.low, each.high))
            }
            others = [each for each in others if each.low not in covered]
            is_served = all(
                (each.low, each.high) not in wanted and any(replica.state == "serving" for replica in each.replicas)
                for each in others
            )
            return others if ranges and is_served else None

        def is_confirmed(ranges: list[KeyRange]) -> bool:
            lacking = dict.fromkeys(each for each in ranges if each not in confirmed)
            unconfirmed.update(lacking)
            return not lacking

        total, _, free = shutil.disk_usage(self._files.folder)
        for view, replica in [*self._replicas.items()]:
            is_in_use = view.bounds in wanted and current.get(view.bounds, view) is view
            is_newer_than_map = view.frontier.position > self._system_view.frontier.position
            # These ranges must be served elsewhere before the view may go. None keeps the view.
            if is_in_use or is_newer_than_map:
                others = None
            else:
                others = [] if replica.is_expendable else elsewhere(*view.bounds)
            if others is None:
                replica.unwanted_ticks = 0
                continue
            replica.unwanted_ticks = replica.unwanted_ticks or 1
            is_due = replica.unwanted_ticks * TICK_SECONDS > UNWANTED_SECONDS or free < SHORT_SHARE * total
            is_due = is_due or any(map(view.bounds.overlaps, wanted))  # their new rows are stored twice meanwhile
            if not others or (is_due and is_confirmed(others)):
                logger.info("deleting the view of range %s", view.bounds)
                self._discard(replica, ".old")
        # Their bounds may be unreadable.
        if self._damaged and (others := elsewhere(FIRST_KEY, END_KEY)) is not None and is_confirmed(others):
            while self._damaged:
                if (path := self._damaged.pop()).exists():
                    self._set_aside(path, ".old")
        return [*unconfirmed]

    async def _build(self, bounds: Bounds) -> None:
        """Build a replica of a range and catch it up, trying again until it is current."""
        pause_seconds, skipped = RETRY_SECONDS, 0
        while True:
            while any(_may_become_source(each, bounds) for each in self._replicas.values()):  # noqa: ASYNC110 - rare
                await asyncio.sleep(BEHIND_PAUSE_SECONDS)
            if (source := self._covering(bounds)) is not None and source.bounds == bounds:
                return
            path = self._files.unused(".new")
            # Joining may fail on a damaged piece, so every other attempt after that asks the other nodes.
            pieces = self._pieces(bounds) if source is None and skipped % 2 == 0 else []
            try:
                origin = await self._build_files(bounds, source, pieces, path, skipped)
                path = self._files.rename(path, "")
                replica = self._add(self._open(path), is_expendable=source is None)
            except (RangeUnavailable, NodeFatal, OSError) as error:
                logger.warning("could not build a replica of range %s yet: %s", bounds, error)
                if path.exists():
                    shutil.rmtree(path)
                if isinstance(error, CorruptData):
                    skipped += 1
                    if source is not None and is_corruption(error):
                        self._on_error(source, error)  # it has the same files
            except asyncio.CancelledError:
                abandon(path)
                raise
            else:
                self._spawn_for(replica, replica.view.files.reclaim_space())
                await asyncio.wait([self._spawn(self._catch_up([replica]))])
                if replica.is_current:
                    logger.info("built a replica of range %s from %s", bounds, origin)
                    return
            await asyncio.sleep(pause_seconds)
            pause_seconds = min(2 * pause_seconds, RETRY_SECONDS_MAX)

    async def _build_files(
        self,
        bounds: Bounds,
        source: StorageView | None,
        pieces: list[tuple[StorageView, Bounds]],
        path: Path,
        skipped: int,
    ) -> str:
        """Make `path` a closed view with exactly these bounds, and return where it came from."""
        client, derived_us = self._client, derived_until(self._system_view.store, self._system_view.snapshot)
        if source is not None:
            async with self._splits:
                await link_files(source, path)
                await trim_copy(client, path, bounds, derived_us, verifies=False)
                return f"range {source.bounds}"
        if pieces:
            async with self._splits:
                await join_copies(client, pieces, path)
                return f"ranges {' and '.join(str(view.bounds) for view, _ in pieces)}"
        async with self._copies:
            origin = await obtain_files(client, self.archive, self.range_map, bounds, path, skipped)
            await trim_copy(client, path, bounds, derived_us, verifies=True)
            return origin

    # ── maintenance ────────────────────────────────────────────────────────────────────────────────────────────────

    def _tick(self) -> None:
        if not self._tasks:
            return
        self._lifetime.later(TICK_SECONDS, self._tick)
        now = self._client.environment.clock.monotonic()
        elapsed_seconds, self._ticked_at = now - self._ticked_at, now
        for view, replica in self._replicas.items():
            replica.load.advance(elapsed_seconds)
            view.store.release()  # the iterator of an idle view would keep obsolete files and memtables
            if replica.unwanted_ticks:
                replica.unwanted_ticks += 1
                self._changed.set()
        # Each view may use the whole allowance, so that a single busy range gets all of it.
        cache_bytes = self._limits.cache_bytes
        for view in _largest({view: view.store.cached_bytes for view in self._replicas}, cache_bytes // 2):
            view.store.drop_caches()
        # Memtables count as used disk space, of which a small shared disk has little.
        unwritten_bytes = min(cache_bytes // 4, (self._limits.reserve_bytes // 8 or 1 << 62) - MEMORY_BYTES_MIN)
        for view in _largest({view: view.files.memtable_bytes for view in self._replicas}, unwritten_bytes):
            self._spawn_for(self._replicas[view], self._flush(self._replicas[view]))

    async def _flush(self, replica: _Replica) -> None:
        position = replica.view.frontier.position
        await replica.view.flush_applied()
        replica.durable_position = max(replica.durable_position, position)

    async def _flush_regularly(self, replica: _Replica) -> None:
        while True:
            await asyncio.sleep(FLUSH_SECONDS * (0.75 + self._client.environment.random.random() / 4))
            if replica.view.frontier.position > replica.durable_position:
                await self._flush(replica)

    async def _maintain(
        self, view: StorageView, oldest_snapshot: Callable[[], int], horizon: Callable[[], Awaitable[int]]
    ) -> None:
        await maintain(view, self._lifetime, self._client.clock.trusted_us, oldest_snapshot, horizon)

    async def _maintain_system_view(self) -> None:
        view = self._system_view

        async def newest() -> int:  # nothing here reads system keys at an older snapshot
            return view.snapshot

        await self._maintain(view, lambda: view.snapshot, newest)

    def oldest_snapshot(self) -> int:
        """Return the oldest snapshot that a gateway still reads."""
        return min(self._holds.values(), default=self._system_view.snapshot)

    async def _kept_since(self) -> int:
        return max(self._horizon, self.forced_us())

    async def _update_horizon(self) -> None:
        while self._limits.retention_us:
            expired_us = self._client.expiry_us() - self._limits.retention_us
            self._horizon = min(expired_us, await self._needed_us())
            await asyncio.sleep(COLLECT_SECONDS)


class _LiveDealer(Dealer):
    """The dealer of the live feed, which asks for its views' keys, and announces their shares and its progress."""

    def __init__(
        self,
        on_error: Callable[[StorageView, NodeFatal], None],
        on_progress: Callable[[], None],
        on_share: Callable[[StorageView, list[Event]], None],
        client: JournalClient,
    ) -> None:
        super().__init__(on_error)
        self._on_progress = on_progress
        self._on_share = on_share
        self._client = client

    def _index(self, views: tuple[StorageView, ...]) -> None:
        super()._index(views)
        self._client.want(self.interest)

    def _note(self, view: StorageView, share: list[Event]) -> None:
        self._on_share(view, share)

    def apply(self, events: Sequence[Event]) -> None:
        super().apply(events)
        self._on_progress()

    def publish(self, event: Event) -> None:
        super().publish(event)
        self._on_progress()


def _may_become_source(replica: _Replica, bounds: Bounds) -> bool:
    return replica.view.bounds.overlaps(bounds) and not (replica.is_current or replica.is_outdated)


def _largest(sizes: dict[StorageView, int], share_bytes: int) -> list[StorageView]:
    """Return the largest views, as many as must be emptied to bring the sum of the sizes within the allowance."""
    excess, found = sum(sizes.values()) - share_bytes - MEMORY_BYTES_MIN, []
    for view in sorted(sizes, key=sizes.__getitem__, reverse=True):
        if excess <= 0:
            break
        found.append(view)
        excess -= sizes[view]
    return found
