"""Building a replica of a range: obtain the files of a view that covers it, and trim that copy to the range.

| case                 | the files come from                                               |
| -------------------- | ----------------------------------------------------------------- |
| split                | hard links to a view of this node                                 |
| merge                | hard links to the views of this node that it covers (`joining`)   |
| move, repair         | another storage node, or else a full member (`transfer`)          |
| no node has a copy   | the archive; or nowhere, if the journal begins at position 1      |

The result is at some earlier position, from which the storage node catches it up. The source keeps serving throughout
and is never changed, so a build can be abandoned at any point.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from journal.configuration import Peer
from journal.errors import BorealError, CorruptData, NodeFatal
from journal.log.event_log import EventLog, LookupKey
from journal.remote.client import JournalClient
from storage import steps
from storage.base_snapshot import link_now
from storage.comparison import batches
from storage.encoding.bounds import NO_KEYS, Bounds
from storage.encoding.versions import SENTINEL, damage, read_options
from storage.erasure import flush_if_open
from storage.ranges.joining import join_views
from storage.ranges.range_map import RangeMap
from storage.ranges.range_sizes import size_bytes
from storage.ranges.replica_files import abandon
from storage.ranges.transfer import LenderBusy, RangeUnavailable, background_turn, fetch_range, require_room
from storage.view import StorageView

CACHE_BYTES = 2 << 20
KEYS_PER_STEP = 4000
BEHIND_PAUSE_SECONDS = 0.05

logger = logging.getLogger(__name__)


class RangeArchive(Protocol):
    """The cluster's archive. Its methods raise BorealError or OSError."""

    async def fetch_range(self, bounds: Bounds, path: Path) -> None:
        """Make `path` a closed view of these keys with all archived events."""

    async def fetch_events(self, key: LookupKey, value: int) -> EventLog | None:
        """Return a log that has a given event and possibly some around it, or None if the archive lacks the event."""


async def replay_archived(client: JournalClient, archive: RangeArchive, view: StorageView) -> None:
    """Apply some archived events to a view that lags, if any continue its history. Raises NodeFatal."""
    position, commit_ts, _ = view.frontier
    try:
        log = await archive.fetch_events("position", position + 1)
    except (BorealError, OSError) as error:
        logger.warning("could not read old events from the archive: %s", error)
        return
    if log is not None:
        found_ts = log.retained_after if position < log.first_position else log.find("position", position).commit_ts
        if found_ts == commit_ts:
            await _run(client, view, map(view.apply, batches(log.read(position + 1))))


async def obtain_files(
    client: JournalClient, archive: RangeArchive | None, range_map: RangeMap, bounds: Bounds, path: Path, skipped: int
) -> str:
    """Copy a view that covers `bounds` to `path`, or leave `path` absent if the range is to be replayed.

    Args:
        skipped: How many of the possible sources to ask last, because earlier attempts got damaged copies.

    Returns:
        Where the replica comes from, for the log.

    Raises:
        RangeUnavailable: No node can send the range now, and it cannot or should not be replayed.
        OSError: The disk is too full or cannot be written.
    """
    require_room(path.parent)
    sources, reasons, is_busy = _sources(client, range_map, bounds), [], False
    first = skipped % max(len(sources), 1)
    for peer in sources[first:] + sources[:first]:
        if is_busy and peer.name not in range_map.nodes:
            continue  # waiting is cheaper than an export by a member
        try:
            channel = await client.endpoint.connect(peer)
        except OSError as error:
            reasons.append(f"{peer.name} is unreachable ({error!r})")
            continue
        try:
            await fetch_range(channel, bounds, path)
            return peer.name
        except (RangeUnavailable, ConnectionError, CorruptData) as error:
            reasons.append(str(error))
            is_busy = is_busy or isinstance(error, LenderBusy)
        finally:
            channel.close()
    if is_busy:
        raise RangeUnavailable("; ".join(reasons))
    if archive is not None:
        try:
            await archive.fetch_range(bounds, path)
            return "the archive"
        except (BorealError, OSError) as error:
            reasons.append(str(error))
    if not client.has_all_events:
        raise RangeUnavailable("; ".join([*reasons, "no reachable member has the journal's first events"]))
    return "the journal"


def _sources(client: JournalClient, range_map: RangeMap, bounds: Bounds) -> list[Peer]:
    """Return the other nodes that may have a copy of the range: storage nodes, then members, each own region first."""
    names = [each.node for key_range in range_map.overlapping(*bounds) for each in key_range.replicas]
    records = [range_map.nodes[name] for name in dict.fromkeys(names) if name in range_map.nodes]
    nodes = [(Peer(node.name, node.host, node.port), node.region) for node in records if node.port]
    return [
        peer
        for group in (nodes, client.status.members)
        for peer, _ in sorted(group, key=lambda source: source[1] != client.endpoint.region)
        if peer.name != client.endpoint.name and not peer.witness
    ]


async def trim_copy(client: JournalClient, path: Path, bounds: Bounds, derived_us: int, *, verifies: bool) -> None:
    """Trim the view at `path` to `bounds` as background work, and close it. Create an empty one if there is none.

    Args:
        derived_us: See `storage.mvcc.derived_indexes.derived_until`. An older view applies those events first.
        verifies: Whether to read the whole result. Otherwise a move could replace the last sound replica with a copy of
            a damaged one.

    Raises:
        NodeFatal: The view is damaged (CorruptData) or cannot be written, or no member has its next events.
        OSError: No member answers, or the disk is too full.
    """
    table_start = bounds.whole_tables().low
    wanted = bounds if path.exists() or not derived_us else Bounds(table_start, bounds.high)
    with _opened(path, wanted) as view:
        if view.snapshot < derived_us:
            await _run(client, view, view.trim(max(view.bounds.low, table_start), bounds.high))
            async for events in client.events(view.frontier.position):
                require_room(path)
                await _run(client, view, map(view.apply, [events]))
                if view.snapshot >= derived_us:
                    break
        await _run(client, view, view.trim(*bounds))
        await _run(client, view, _read_all(view) if verifies else ())
        await view.flush_async()


async def join_copies(client: JournalClient, sources: Sequence[tuple[StorageView, Bounds]], path: Path) -> None:
    """Make `path` a closed view of consecutive keys that several views of the live feed have, as background work.

    The largest view's files are linked, and the keys of the others are copied. Their links are kept in directories that
    have the suffix of `path`, until the call ends.

    Args:
        sources: Each view with the keys to take from it, in key order.

    Raises:
        NodeFatal: A view is damaged (CorruptData), has been closed, or cannot be written.
        OSError: The disk is too full.
    """
    views = [view for view, _ in sources]
    _require_open(views)
    sizes = [size_bytes(view) for view in views]
    largest = sizes.index(max(sizes))
    require_room(path.parent, 2 * (sum(sizes) - sizes[largest]))
    paths = [path if place == largest else path.with_stem(f"{path.stem}-{place}") for place in range(len(views))]
    try:
        for view in views:  # so that the flushes which block have little to write
            await flush_if_open(view)
        while len({view.frontier.position for view in views}) > 1:  # a new copy may be ahead of the feed
            await asyncio.sleep(BEHIND_PAUSE_SECONDS)
            _require_open(views)
        _require_open(views)
        for view, linked in zip(views, paths, strict=True):
            view.flush()
            link_now(view, linked)
        for (_, bounds), linked in zip(sources, paths, strict=True):
            await trim_copy(client, linked, bounds, 0, verifies=False)
        for linked in (*paths[largest + 1 :], *reversed(paths[:largest])):
            with _opened(path, NO_KEYS) as view, _opened(linked, NO_KEYS) as other:
                await _run(client, view, join_views(view, other))
                await view.flush_async()
    finally:
        for linked in paths:
            if linked != path:
                abandon(linked)


def _require_open(views: Sequence[StorageView]) -> None:
    if any(view.is_closed for view in views):
        raise NodeFatal("a view to be joined has been closed")


@contextmanager
def _opened(path: Path, bounds: Bounds) -> Iterator[StorageView]:
    view = StorageView(path, bounds=bounds, cache_bytes=CACHE_BYTES, defers_moves=True)
    try:
        yield view
    except BaseException:
        with suppress(NodeFatal):  # the caller deletes the view, and the first error says why
            view.close()
        raise
    view.close()


async def _run(client: JournalClient, view: StorageView, work: Iterable[object]) -> None:
    """Do the steps of some work that writes to a view, at the pace of background work and of RocksDB."""
    for _ in work:
        await background_turn(client.lifetime)
        while view.is_behind:  # noqa: ASYNC110 - RocksDB has no completion callback
            await asyncio.sleep(BEHIND_PAUSE_SECONDS)


def _read_all(view: StorageView) -> Iterator[None]:
    """Read every block of the view, so that RocksDB checks it, yielding between steps. Raises DamagedView."""
    database, options, last = view.written_database(), read_options(), b""
    options.fill_cache(False)  # type: ignore[call-arg]  # the stub lacks the argument
    for pairs in steps.split(database.items(read_opt=options), KEYS_PER_STEP):
        last = pairs[-1][0]
        yield
    if last != SENTINEL:
        raise damage(database, last)
