"""Building a replica of a range: obtain the files of a view that covers it, and trim that copy to the range.

| case                 | the files come from                                               |
| -------------------- | ----------------------------------------------------------------- |
| split                | hard links to a view of this node                                 |
| move, repair         | another storage node, or else a full member (`transfer`)          |
| no node has a copy   | nowhere: an empty view will do if the journal begins at position 1 |

The result is at some earlier position, from which the storage node catches it up. The source keeps serving throughout
and is never changed, so a build can be abandoned at any point.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from rocksdict import ReadOptions

from journal.configuration import Peer
from journal.errors import CorruptData, NodeFatal
from journal.remote.client import JournalClient
from storage import steps
from storage.encoding.bounds import Bounds
from storage.encoding.versions import SENTINEL, damage
from storage.ranges.range_map import RangeMap
from storage.ranges.transfer import LenderBusy, RangeUnavailable, background_turn, fetch_range, require_room
from storage.view import StorageView

CACHE_BYTES = 2 << 20
KEYS_PER_STEP = 4000
BEHIND_PAUSE_SECONDS = 0.05

logger = logging.getLogger(__name__)


async def obtain_files(client: JournalClient, range_map: RangeMap, bounds: Bounds, path: Path, skipped: int) -> str:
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
            continue  # waiting is cheaper than copying all tables from a member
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
    view = StorageView(path, bounds=wanted, cache_bytes=CACHE_BYTES, defers_moves=True)

    async def run(work: Iterable[object]) -> None:
        for _ in work:
            await background_turn(client.lifetime)
            while view.is_behind:  # noqa: ASYNC110 - RocksDB has no completion callback
                await asyncio.sleep(BEHIND_PAUSE_SECONDS)

    try:
        if view.snapshot < derived_us:
            await run(view.trim(max(view.bounds.low, table_start), bounds.high))
            async for events in client.events(view.frontier.position):
                require_room(path)
                await run(map(view.apply, [events]))
                if view.snapshot >= derived_us:
                    break
        await run(view.trim(*bounds))
        await run(_read_all(view) if verifies else ())
        await view.flush_async()
    except BaseException:
        with suppress(NodeFatal):  # the caller deletes the view, and the first error says why
            view.close()
        raise
    view.close()


def _read_all(view: StorageView) -> Iterator[None]:
    """Read every block of the view, so that RocksDB checks it, yielding between steps. Raises DamagedView."""
    database, options, last = view.written_database(), ReadOptions(), b""
    options.fill_cache(False)  # type: ignore[call-arg]  # the stub lacks the argument
    for pairs in steps.split(database.items(read_opt=options), KEYS_PER_STEP):
        last = pairs[-1][0]
        yield
    if last != SENTINEL:
        raise damage(database, last)
