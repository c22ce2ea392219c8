"""The storage view of a stateless gateway: a system view whose store reads all other keys from the storage nodes.

**Row counts** never wait, because the planner asks for them. The gateway counts the writes in its feed, and adds what
the storage nodes had counted before. It asks them at its start, and again for tables that have changed.

**Every second** the gateway tells each storage node its oldest snapshot, and learns the node's horizons and frontiers.
From those it derives its own `horizon`, and the delay for its writers while all replicas of a range lag. It
also learns how much room the node's disk has (`storage.disk_room`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Generator, Sequence
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import cast

from journal.channel import Endpoint
from journal.event import Event
from storage import waiting
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.disk_room import DiskRoom
from storage.mvcc.catalog_history import AppliedEvents
from storage.mvcc.garbage import GarbageCollector
from storage.mvcc.logical_sizes import Sizes, VersionBytes
from storage.mvcc.row_counts import RowCount, RowCounts, RowWrites, runs_of, tally_of_summary
from storage.mvcc.table_sizes import TableSizes
from storage.ranges.range_map import FIRST_KEY, RangeMap
from storage.ranges.read_requests import HOLD, TableTotal, ViewStatus
from storage.ranges.remote_store import RemoteStore
from storage.ranges.router import SLOW_SECONDS, Link, Router
from storage.ranges.system_view import open_system_view
from storage.view import Seed

POLL_SECONDS = 1.0

START_SECONDS_MAX = 1.0
"""How long a starting gateway waits for the row counts before it serves clients without them."""

RECOUNT_POLLS = 10
"""The polls after which the storage nodes are asked again about the tables that have changed."""

WRITE_DELAYS_SECONDS = (0.0, 0.0, 0.0, 0.01, 0.03, 0.1, 0.3, 1.0)
"""The delay of each commit, by the number of polls whose frontier no replica of some range has reached."""

RANGES_PER_STEP = 250
STEP_PAUSE_SECONDS = 0.01
"""A poll reviews a large map in steps of about a millisecond, with this pause between them."""

ROW_BYTES_DEFAULT = 100
_UNCOUNTED_EVENTS_MAX = 64

logger = logging.getLogger(__name__)
_low = attrgetter("low")


class GatewayView:
    """Keeps a gateway's storage view current, from the journal's events and the storage nodes' reports.

    Args:
        path, seed, later: As for `open_system_view`.
        cache_bytes: The size of the row cache.
        timeout_seconds: How long a read waits for the storage nodes before it fails with 57P03.

    Attributes:
        view: What sessions read: all keys, of which it stores only the system keys. Events must reach it through this
            object's `apply`, because the row cache and the row counts must learn of every write.
        write_delay_seconds: How long to hold back the reply to each commit, because storage nodes lag.
        disk_room: The free space of the storage nodes.
    """

    def __init__(
        self,
        path: Path,
        seed: Seed,
        endpoint: Endpoint,
        *,
        cache_bytes: int = 64 << 20,
        timeout_seconds: float = 10,
        later: Callable[[Callable[[], None]], object] | None = None,
        new_store: type[RemoteStore] = RemoteStore,
    ) -> None:
        self.router = Router(endpoint, timeout_seconds)
        self.disk_room = DiskRoom(self.router.loop.time)
        self.write_delay_seconds = 0.0
        self._statuses: dict[Link, list[ViewStatus]] = {}
        self._unanswered: set[Link] = set()
        self._frontiers: deque[int] = deque(maxlen=len(WRITE_DELAYS_SECONDS) - 1)  # at the last polls
        self._tasks: list[asyncio.Task[None]] = []
        self.view = open_system_view(
            path,
            seed,
            later=later,
            new_store=lambda database, commit_ts, *_: new_store(database, commit_ts, self.router, cache_bytes),
            new_sizes=RemoteSizes,
        )
        self._store, self._sizes = cast(RemoteStore, self.view.store), cast(RemoteSizes, self.view.sizes)
        self._sizes.begin(self.view.catalogs)
        self.router.use(RangeMap.read(self._store, self.view.snapshot))
        self.view.observers = (self._follow_map,)

    async def start(self, oldest_snapshot: Callable[[], int]) -> None:
        """Start polling the storage nodes, and wait briefly for the row counts. Call this after subscribing.

        Args:
            oldest_snapshot: Returns the oldest snapshot that the gateway still reads.
        """
        counted = asyncio.get_running_loop().create_future()
        work = self._poll(oldest_snapshot), self._ask_at_start(oldest_snapshot), self._recount(counted)
        self._tasks = [asyncio.create_task(each) for each in work]
        for task in self._tasks:
            task.add_done_callback(_raise_failure)
        await asyncio.wait([counted], timeout=START_SECONDS_MAX)

    def close(self) -> None:
        """Fail the open reads, and close the connections and the system view."""
        for task in self._tasks:
            task.cancel()
        self.router.close()
        self.view.close()

    # ── the feed ───────────────────────────────────────────────────────────────────────────────────────────────────

    def apply(self, events: Sequence[Event]) -> None:
        """Apply the next events or parts. A large event may have only counts of its rows (`tally_of_summary`)."""
        if events and events[0].position <= self.view.frontier.position:
            events = [event for event in events if event.position > self.view.frontier.position]
        self._store.follow(events)
        self._sizes.follow(events)
        self.view.apply(events)

    def _follow_map(self, events: Sequence[Event]) -> None:
        router, current = self.router, self.router.range_map
        if not router.is_pinned and (changed := current.after(events, self._store, self.view.snapshot)) is not current:
            router.use(changed)

    async def _recount(self, counted: asyncio.Future[None]) -> None:
        while True:
            due = self._sizes.changed_tables(self.view.catalogs)
            try:
                await waiting.call(self._sizes.recount_tables, due, self.view.snapshot)
            except waiting.ReadFailed as error:
                logger.info("could not count the rows of the tables: %s", error)
                await asyncio.sleep(POLL_SECONDS)
                continue
            if not counted.done():
                counted.set_result(None)
            await asyncio.sleep(RECOUNT_POLLS * POLL_SECONDS)

    # ── the state of the storage nodes ─────────────────────────────────────────────────────────────────────────────

    async def _poll(self, oldest_snapshot: Callable[[], int]) -> None:
        router = self.router
        while True:
            await self._review_statuses()
            self._frontiers.append(self.view.snapshot)
            oldest = oldest_snapshot()
            for link in router.links.values():
                if link.channel is None:
                    router.connect(link)
                elif link in self._unanswered:
                    link.slow_until = router.loop.time() + 2 * POLL_SECONDS
                else:
                    self._unanswered.add(link)
                    link.channel.request(HOLD, oldest, partial(self._take, link, router.loop.time()))
            await asyncio.sleep(POLL_SECONDS)

    async def _ask_at_start(self, oldest_snapshot: Callable[[], int]) -> None:
        """Review the nodes as soon as they answer. The polls alone would leave a bulk load unpaced for two seconds."""

        async def ask(link: Link) -> None:
            self.router.connect(link)
            if link.connecting is not None:
                await asyncio.wait([link.connecting])
            if link.channel is not None:
                with contextlib.suppress(ConnectionError):  # the polls connect and ask again
                    self._take(link, self.router.loop.time(), await link.channel.call(HOLD, oldest_snapshot()))

        with contextlib.suppress(TimeoutError):  # a silent node must not delay the review of the others
            await asyncio.wait_for(asyncio.gather(*map(ask, self.router.links.values())), POLL_SECONDS / 2)
        await self._review_statuses()

    def _take(self, link: Link, asked_at: float, statuses: list[ViewStatus] | None) -> None:
        self._unanswered.discard(link)
        if statuses is not None:
            self._statuses[link] = sorted(statuses, key=_low)
            seconds = min(self.router.loop.time() - asked_at, SLOW_SECONDS)
            link.round_trip_seconds += (seconds - link.round_trip_seconds) / 4

    async def _review_statuses(self) -> None:
        """Derive the horizon and the writers' delay from the last answers of the nodes that are connected."""
        statuses = self._statuses = {link: views for link, views in self._statuses.items() if link.channel is not None}
        horizon = lag_polls = 0
        rooms = []
        for number, key_range in enumerate(self.router.range_map.ranges, 1):
            if number % RANGES_PER_STEP == 0:
                await asyncio.sleep(STEP_PAUSE_SECONDS)
            found = []
            for link in self.router.replicas(key_range):
                views = statuses.get(link, [])
                place = bisect_right(views, key_range.low, key=_low) - 1
                if place >= 0 and key_range.low < views[place].high:
                    found.append(views[place])
                    if len(self._frontiers) > 1 and views[place].snapshot < self._frontiers[-2]:
                        link.slow_until = self.router.loop.time() + 2 * POLL_SECONDS
            if found:  # commits do not wait for storage nodes that are gone
                horizon = max(horizon, min(each.horizon for each in found))
                rooms.append([each.room_bytes for each in found])
                reached = max(each.snapshot for each in found)
                lag_polls = max(lag_polls, sum(frontier > reached for frontier in self._frontiers))
        self._store.remote_horizon = max(self._store.remote_horizon, horizon)
        self.write_delay_seconds = WRITE_DELAYS_SECONDS[lag_polls]
        self.disk_room.update(rooms)


class RemoteSizes(TableSizes):
    """The sizes of the tables on the storage nodes: their last counts, plus the writes in the feed since."""

    def __init__(
        self, view: AppliedEvents, garbage: GarbageCollector, row_counts: RowCounts, sizes: VersionBytes
    ) -> None:
        super().__init__(view, garbage, row_counts, sizes)
        self._store = cast(RemoteStore, view.store)
        self._uncounted: list[Event] = []
        self._large_tally: Counter[bytes] = Counter()
        self._counted_before: dict[int, RowCount] = {}  # by storage id: what to add to the feed's counts
        self._recounted: dict[int, int] = {}  # by storage id: the feed's change count at the last exact count

    def begin(self, catalogs: Catalogs) -> None:
        """Count the feed's writes to the existing tables from zero. DDL would take them for new storage ids."""
        for table in catalogs.tables():
            self._row_counts.set(table.storage, 0)

    def follow(self, events: Sequence[Event]) -> None:
        """Count the writes of the next events or parts."""
        for event in events:
            if event.more or event.part:
                self._count_part(event)
            else:
                self._uncounted.append(event)
        if len(self._uncounted) > _UNCOUNTED_EVENTS_MAX:
            self._count_writes()

    def _count_writes(self) -> None:
        if self._uncounted:
            self._row_counts.note(runs_of(self._uncounted))
            self._uncounted = []

    def _count_part(self, event: Event) -> None:
        if not event.part:
            self._large_tally = Counter()
        self._large_tally.update(tally_of_summary([write for write in event.writes if write[0] >= FIRST_KEY]))
        if not event.more:
            self._count_writes()
            self._row_counts.add_transaction(self._large_tally)

    def _counted_in_feed(self, storage: int) -> RowCount:
        self._count_writes()
        return self._row_counts[storage]

    def row_count(self, storage: int) -> RowCount:
        """Return the approximate row and change counts of a storage id, without waiting."""
        fed, before = self._counted_in_feed(storage), self._counted_before.get(storage, RowCount())
        return RowCount(max(fed.rows + before.rows, 0), fed.changes + before.changes)

    def row_writes(self, storage: int) -> RowWrites:
        """Return the row writes to a storage id, by all gateways, since this one started."""
        self._count_writes()
        return super().row_writes(storage)

    def row_writes_in(self, catalog: Catalog) -> RowWrites:
        """Return a database's row writes, by all gateways, since this one started."""
        self._count_writes()
        return super().row_writes_in(catalog)

    def rows_at(self, storage: int, snapshot: int) -> int | None:
        """Return the exact number of rows from the storage nodes, or None if counting them requires a scan."""
        totals, is_exact = self.recount_tables([storage], snapshot)
        return totals[storage].rows if is_exact else None

    def estimate_bytes(self, storage: int) -> int:
        """Return the logical size of a table's rows, from their mean size when they were last counted."""
        rows, counted = self.row_count(storage).rows, self._store.last_counts.get(storage)
        return rows * counted.size_bytes // counted.rows if counted and counted.rows else rows * ROW_BYTES_DEFAULT

    def measure_sizes(self) -> Generator[None, None, Sizes]:
        """Return the logical sizes from the storage nodes. The generator's only step waits for them."""
        yield from ()
        return self._store.measure_sizes()

    def recount_tables(self, storages: Sequence[int], snapshot: int) -> tuple[dict[int, TableTotal], bool]:
        """Return `RemoteStore.count_tables`, and correct this view's counts with it if `snapshot` is the frontier."""
        fed = {storage: self._counted_in_feed(storage) for storage in storages if snapshot >= self._view.snapshot}
        totals, is_exact = self._store.count_tables(storages, snapshot)
        for storage, (rows, changes) in fed.items():
            total, before = totals[storage], self._counted_before.get(storage)
            if is_exact or before is None:
                changed_before = total.changes - changes if before is None else before.changes  # must never decrease
                self._counted_before[storage] = RowCount(total.rows - rows, max(changed_before, 0))
            if is_exact:
                self._recounted[storage] = changes
        return totals, is_exact

    def changed_tables(self, catalogs: Catalogs) -> list[int]:
        """Forget the dropped tables, and return the storage ids that have changed since their last exact count."""
        storages = {table.storage for table in catalogs.tables()}
        for known in (self._counted_before, self._store.last_counts, self._recounted):
            for storage in known.keys() - storages:
                del known[storage]
        return [each for each in sorted(storages) if self._recounted.get(each) != self._counted_in_feed(each).changes]


def _raise_failure(task: asyncio.Task[None]) -> None:
    """Pass a task's error to the event loop's exception handler now, instead of when the task is freed."""
    if not task.cancelled():
        task.result()
