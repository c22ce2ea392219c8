"""The placer: collects the storage nodes' reports and commits the changes that the placement policy asks for.

Every member with a storage view collects reports, so that it can answer `OVERVIEW` and knows which nodes are silent
when it becomes the leader. Only the leader changes the map. It does so in ordinary transactions that all lock one key,
so if a former leader also tries, one of the two gets a conflict.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Container, Generator
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING

import msgspec

from journal.callbacks import result_of
from journal.configuration import Peer
from journal.event import LockStrength, Outcome, Proposal, Verdict, Write, WriteKind
from journal.raft.free_space import UNLIMITED
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.mvcc.logical_sizes import finish
from storage.ranges.load import WRITES_PER_READ, LoadHistory
from storage.ranges.placement import PlacementLimits, ReportedReplicas, next_map
from storage.ranges.range_map import (
    DURABLE_EVENTS_MIN,
    DURABLE_KEY,
    END_KEY,
    FIRST_KEY,
    NODE_PREFIX,
    RANGE_PREFIX,
    KeyRange,
    RangeMap,
    RangeMapCache,
    RangeReplica,
    StorageNodeRecord,
    range_name,
)
from storage.ranges.range_sizes import dividing_keys
from storage.ranges.read_requests import OVERVIEW, REPORT
from storage.ranges.reports import (
    NodeOverview,
    Overview,
    RangeOverview,
    ReplicaOverview,
    StorageReport,
)

if TYPE_CHECKING:
    from journal.channel import Channel, Endpoint, Reply
    from storage.catalog.databases import Catalogs
    from storage.view import StorageView

POLL_SECONDS = 1.0
BUSY_POLL_SECONDS = 0.1
"""The interval after a change and while a replica is being built, so that placement keeps up with a bulk load."""
REPORT_SECONDS_MAX = 1.0
SILENT_SECONDS = 5.0
"""A node that has not reported for this long is shown as unreachable."""
SLICE_SECONDS = 0.001
"""Work on a large map pauses for this long whenever it has run for this long."""
PAUSE_FACTOR = 5
PAUSE_SECONDS_MAX = 2.0
"""The interval after a step is at least `PAUSE_FACTOR` times as long as the step, up to this limit."""


logger = logging.getLogger(__name__)
_encode = msgspec.msgpack.Encoder().encode


class Placer:
    """Splits, merges, moves and repairs ranges.

    Args:
        view: This member's storage view, which has the range map.
        propose: Submits a transaction, and passes its verdict to the callback.
        leads: Checks whether this member is the leader.

    Attributes:
        table_bytes: The logical size of all tables at the last `overview` that had each range's, or None.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        view: StorageView,
        propose: Callable[[Proposal, Callable[[Verdict], None]], None],
        next_transaction_id: Callable[[], int],
        leads: Callable[[], bool],
        limits: PlacementLimits,
    ) -> None:
        self.table_bytes: int | None = None
        self._endpoint = endpoint
        self._view = view
        self._propose = propose
        self._next_transaction_id = next_transaction_id
        self._leads = leads
        self._limits = limits
        self._map = RangeMapCache(view).current
        self._history = LoadHistory()
        self._waiting_replies: list[Reply] = []
        self._answering: asyncio.Task[None] | None = None
        self._monotonic = endpoint.environment.clock.monotonic
        self._channels: dict[StorageNodeRecord, Channel] = {}
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._reports: dict[str, StorageReport] = {}
        self._fresh: dict[str, StorageReport] = {}
        self._silent_seconds: dict[str, float] = {}
        self._absent_seconds: dict[str, float] = {}  # silent, or without a feed
        endpoint.serve(OVERVIEW, self._on_overview)

    async def run(self) -> None:
        """Collect reports and change the map until canceled."""
        last_at, current, changed_position = self._monotonic(), RangeMap(), 0
        try:
            while True:
                before, current, snapshot = current, self._map(), self._view.snapshot
                if current.ranges != before.ranges:
                    changed_position = self._view.frontier.position
                # A pause of this process must not count as the other nodes' silence.
                elapsed, last_at = min(self._monotonic() - last_at, SILENT_SECONDS), self._monotonic()
                self._silent_seconds = {name: self._silent_seconds.get(name, 0) + elapsed for name in current.nodes}
                self._absent_seconds = {name: self._absent_seconds.get(name, 0) + elapsed for name in current.nodes}
                if self._leads():
                    self._history.seconds += elapsed
                else:
                    self._history = LoadHistory()
                await self._collect(current)
                # A node that has not seen the last change may be about to delete a copy that it has reported.
                reports = {name: each for name, each in self._fresh.items() if each.map_position >= changed_position}
                self._fresh = {}
                await asyncio.sleep(await self._step(current, snapshot, reports) if self._leads() else POLL_SECONDS)
        finally:
            if self._answering is not None:
                self._answering.cancel()
            for task in self._asking.values():
                task.cancel()

    async def set_draining(self, name: str, *, is_draining: bool) -> str:
        """Start or stop moving all replicas off a storage node. Return the reason for a failure, or "".

        If all storage nodes are lost and this member has the tables, remove them all with their ranges instead. The
        members would otherwise keep the journal for them forever.
        """
        current = self._map()
        node = current.nodes.get(name)
        if node is None:
            return f"{name} is not a storage node; the storage nodes are: {', '.join(current.nodes) or 'none'}"
        writes = [_changed(node, is_draining=is_draining)]
        silent_seconds = min(self._silent_seconds.get(each, 0) for each in current.nodes)
        if is_draining and self._view.bounds == ALL_KEYS and silent_seconds > self._limits.replica_lost_seconds:
            writes = _removal(current)
        elif is_draining and all(each.is_draining or each is node for each in current.nodes.values()):
            return (
                f"{name} is the last storage node, so its ranges have nowhere to go; add a storage node first, or stop "
                "all of them for replica_lost_seconds and run this command on a full node"
            )
        verdict = await self._commit(writes, self._view.snapshot, ())
        return "" if verdict.outcome is Outcome.COMMITTED else verdict.reason or verdict.outcome.name.lower()

    async def forget(self, name: str) -> str:
        """Remove a storage node that will not return, if the map has it. Return the reason for a failure, or ""."""
        current = self._map()
        if self._view.bounds != ALL_KEYS and (current.ranges_of(name) or current.nodes.keys() == {name}):
            return f"{name} may have the only copy of a range; send the request to a member that has the tables"
        if name not in current.nodes:
            return ""
        nodes = [node for node in current.nodes.values() if node.name != name]
        ranges = [
            msgspec.structs.replace(each, replicas=tuple([one for one in each.replicas if one.node != name]))
            for each in current.ranges
        ]
        writes = _difference(current, RangeMap(ranges, nodes)) if nodes else _removal(current)
        verdict = await self._commit(writes, self._view.snapshot, (DURABLE_KEY,))
        return "" if verdict.outcome is Outcome.COMMITTED else verdict.reason or verdict.outcome.name.lower()

    @property
    def is_seeding(self) -> bool:
        """Check whether this member has tables, and a storage node is building a replica."""
        ranges = self._map().ranges if self._view.bounds == ALL_KEYS else ()
        return any(replica.state == "building" for each in ranges for replica in each.replicas)

    def room_bytes(self) -> int:
        """Return the least room beyond `StorageReport.reserve_bytes`, among the nodes that have that and a replica."""
        reports = [each for name, each in self._reports.items() if each.replicas and self._is_reachable(name)]
        return min((it.disk_free_bytes - it.reserve_bytes for it in reports if it.reserve_bytes), default=UNLIMITED)

    def overview(self) -> Overview:
        """Return the range map together with what the storage nodes last reported. It takes about 5 µs a replica."""
        return finish(self._overview())

    async def fetch_overview(self) -> Overview:
        """Return `overview` without stalling the event loop."""
        return await self._paced(self._overview())

    def _on_overview(self, channel: Channel, body: int, reply: Reply) -> None:
        self._waiting_replies.append(reply)
        if self._answering is None or self._answering.done():
            self._answering = asyncio.ensure_future(self._answer())
            self._answering.add_done_callback(lambda task: task.cancelled() or task.result())  # raises its error

    async def _answer(self) -> None:
        while replies := self._waiting_replies:
            self._waiting_replies, overview = [], await self.fetch_overview()
            for reply in replies:
                reply(overview)

    def _overview(self) -> Generator[None, None, Overview]:
        """Describe all ranges and nodes from the latest reports, yielding after each range."""
        current, nodes = self._map(), self.nodes_overview()
        reports = {name: each for name, each in self._reports.items() if self._is_reachable(name)}
        copies, newest = ReportedReplicas(), max((each.map_position for each in reports.values()), default=0)
        yield from copies.add(reports)
        names = _relation_names(self._view.catalogs) if current.ranges else {}

        ranges, sizes = [], {}
        for each in current.ranges:
            replicas = [_replica_overview(each, replica, copies, newest, reports) for replica in each.replicas]
            for replica in each.replicas:
                exact = copies.exact(replica.node, each)
                if exact is not None and exact.is_current:
                    sizes[each.low] = exact.table_bytes
            relation = names.get(each.low[:6].ljust(6, b"\0"), "")
            ranges.append(RangeOverview(each.name, relation, copies.size_bytes(each), replicas))
            yield

        # A sum that lacks a range would be too low, so the previous one stays until every range has reported.
        if len(sizes) == len(ranges) > 0:
            self.table_bytes = sum(sizes.values())
        return Overview(ranges, nodes, current.durable_position, self._limits.range_replicas)

    def nodes_overview(self) -> list[NodeOverview]:
        """Return the storage nodes of `overview`, without the cost of describing each range."""
        current, nodes = self._map(), []
        for name, node in current.nodes.items():
            # A node without a report is shown with unknown figures, and not with zeros.
            report = self._reports.get(name) if self._is_reachable(name) else None

            # The size leaves out views that the map does not assign to the node, such as the source of a split, which
            # would count the same rows twice. The load includes them.
            held = {each.low: each.high for each in current.ranges_of(name)}
            size_bytes, load = 0, 0.0
            for each in report.replicas if report else ():
                size_bytes += each.size_bytes if held.get(each.low) == each.high else 0
                load += each.reads_per_second + each.writes_per_second / WRITES_PER_READ

            nodes.append(
                NodeOverview(
                    name=name,
                    region=node.region,
                    address=f"{node.host}:{node.port}",
                    is_reachable=report is not None,
                    is_draining=node.is_draining,
                    replicas=len(held),
                    size_bytes=size_bytes if report else None,
                    disk_free_bytes=report.disk_free_bytes if report else None,
                    disk_total_bytes=report.disk_total_bytes if report else None,
                    load=load if report else None,
                    zone=node.failure_domain,
                )
            )
        return nodes

    def serving_counts(self) -> Counter[int]:
        """Count the ranges by their number of replicas that `overview` shows as serving or leaving."""
        current, counts = self._map(), Counter[int]()
        reachable = {name for name in current.nodes if self._is_reachable(name)}
        for replicas, count in current.placements().items():
            serving = sum(one.node in reachable and (one.is_leaving or one.state == "serving") for one in replicas)
            counts[serving] += count
        return counts

    async def _paced[Result](self, work: Generator[None, None, Result]) -> Result:
        """Run a generator to its end and return its result, with a pause after each `SLICE_SECONDS`."""
        deadline = self._monotonic() + SLICE_SECONDS
        try:
            while True:
                next(work)
                if self._monotonic() > deadline:
                    await asyncio.sleep(SLICE_SECONDS)
                    deadline = self._monotonic() + SLICE_SECONDS
        except StopIteration as end:
            result: Result = end.value
            return result

    def _is_reachable(self, name: str) -> bool:
        return self._silent_seconds.get(name, SILENT_SECONDS) < SILENT_SECONDS

    async def _collect(self, current: RangeMap) -> None:
        """Ask the nodes that have answered the last request for a report, and wait briefly for the reachable ones."""
        for node in [node for node in self._channels if current.nodes.get(node.name) != node]:
            self._channels.pop(node).close()
        for name, task in [*self._asking.items()]:
            if task.done():
                self._asking.pop(name).result()
        awaited = []
        for name, node in current.nodes.items():
            if name not in self._asking:
                self._asking[name] = asyncio.ensure_future(self._ask(node))
                awaited += [self._asking[name]] if self._is_reachable(name) else []
        if awaited:
            await asyncio.wait(awaited, timeout=REPORT_SECONDS_MAX)

    async def _ask(self, node: StorageNodeRecord) -> None:
        with suppress(OSError):  # the node's silence is counted, and shown by `overview`
            channel = self._channels.get(node)
            if channel is None or channel.is_closed:
                channel = self._channels[node] = await self._endpoint.connect(Peer(node.name, node.host, node.port))
            report = await channel.call(REPORT, 0)
            self._reports[node.name], self._silent_seconds[node.name] = report, 0
            if report.has_feed:
                self._fresh[node.name], self._absent_seconds[node.name] = report, 0

    async def _step(self, current: RangeMap, snapshot: int, reports: dict[str, StorageReport]) -> float:
        """Commit the map that follows `current`, which was read at this snapshot. Return the seconds to pause."""
        lost_seconds = self._limits.replica_lost_seconds
        lost = [name for name, seconds in self._absent_seconds.items() if seconds > lost_seconds]
        if lost and self._history.seconds < min(SILENT_SECONDS, lost_seconds):
            return POLL_SECONDS  # this member may have been the one that was cut off, or there may have been no quorum
        began = self._monotonic()
        wanted = await self._paced(next_map(self._divided(current), reports, lost, self._limits, self._history))
        pause_seconds = min(PAUSE_FACTOR * (self._monotonic() - began), PAUSE_SECONDS_MAX)
        writes = _difference(current, wanted)
        if wanted.durable_position >= current.durable_position + DURABLE_EVENTS_MIN:
            writes.append((DURABLE_KEY, wanted.durable_position.to_bytes(8), int(WriteKind.UPDATE)))
        if writes and (await self._commit(writes, snapshot, (DURABLE_KEY,))).outcome is Outcome.COMMITTED:
            for low, each in wanted.changes_since(current).items():
                logger.info("range %s: %s", range_name(low), _described(each))
        is_busy = bool(writes) or any(one.state == "building" for each in current.placements() for one in each)
        return max(BUSY_POLL_SECONDS if is_busy else POLL_SECONDS, pause_seconds)

    def _divided(self, current: RangeMap) -> RangeMap:
        """Give a map without ranges its first ones, so that no storage node needs room for all tables."""
        if current.ranges or not current.nodes or self._view.bounds != ALL_KEYS:
            return current
        edges = dividing_keys(self._view, Bounds(FIRST_KEY, END_KEY), self._limits.range_bytes_max // 2)
        ranges = [KeyRange(low, high, ()) for low, high in pairwise([FIRST_KEY, *edges, END_KEY])]
        return RangeMap(ranges, [*current.nodes.values()], current.durable_position) if edges else current

    async def _commit(self, writes: list[Write], snapshot: int, locked: tuple[bytes, ...]) -> Verdict:
        written = {key for key, _, _ in writes}
        locks = [(key, int(LockStrength.EXCLUSIVE)) for key in locked if key not in written]
        proposal = Proposal(self._next_transaction_id(), snapshot, sorted(writes), locks)
        return await result_of(lambda done: self._propose(proposal, done))


def _relation_names(catalogs: Catalogs) -> dict[bytes, str]:
    """Return the qualified name of each table and index, by key prefix."""
    names = {}
    for catalog in catalogs.by_database.values():
        names[keys.large_objects_prefix(catalog.database_oid)] = f"{catalog.database.name}.pg_catalog.pg_largeobject"
        for table in catalog.all_of(Table):
            if (schema := catalog.objects.get(table.schema)) is not None:
                parts = {each: index.name for index in catalog.indexes_of(table) for each in index.index_ids}
                for index_id, name in {**parts, 0: table.name}.items():
                    names[keys.prefix(table.storage, index_id)] = f"{catalog.database.name}.{schema.name}.{name}"
    return names


def _changed(node: StorageNodeRecord, **fields: object) -> Write:
    return NODE_PREFIX + node.name.encode(), _encode(msgspec.structs.replace(node, **fields)), int(WriteKind.UPDATE)


def _difference(current: RangeMap, wanted: RangeMap) -> list[Write]:
    """Return the writes that change the ranges and remove nodes."""
    rows = {RANGE_PREFIX + low: _encode(each) if each else b"" for low, each in wanted.changes_since(current).items()}
    rows |= {NODE_PREFIX + name.encode(): b"" for name in current.nodes if name not in wanted.nodes}
    return [(key, value, int(WriteKind.UPDATE if value else WriteKind.DELETE)) for key, value in rows.items()]


def _removal(current: RangeMap) -> list[Write]:
    """Return the writes that delete the whole map."""
    return [*_difference(current, RangeMap()), (DURABLE_KEY, b"", int(WriteKind.DELETE))]


def _described(key_range: KeyRange | None) -> str:
    if key_range is None:
        return "merged with the preceding range"
    states = (f"{each.node} {'leaving' if each.is_leaving else each.state}" for each in key_range.replicas)
    return (", ".join(states) or "no replicas") + ("; to be merged with the next range" if key_range.joins_next else "")


def _replica_overview(
    key_range: KeyRange,
    replica: RangeReplica,
    copies: ReportedReplicas,
    newest_position: int,
    reachable: Container[str],
) -> ReplicaOverview:
    """Describe one replica. Its lag is known from any view that covers the range, and its load only from its own."""
    state: str = "leaving" if replica.is_leaving else replica.state
    if replica.node not in reachable:
        state = "unreachable"
    covering, exact = copies.covering(replica.node, key_range), copies.exact(replica.node, key_range)
    behind = None if covering is None else max(newest_position - covering.position, 0)
    rates = (None, None) if exact is None else (exact.reads_per_second, exact.writes_per_second)
    return ReplicaOverview(replica.node, state, behind, *rates)
