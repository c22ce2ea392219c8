"""The placer: collects the storage nodes' reports and commits the changes that the placement policy asks for.

Every member with a storage view collects reports, so that it can answer `OVERVIEW` and knows which nodes are silent
when it becomes the leader. Only the leader changes the map. It does so in ordinary transactions that all lock one key,
so if a former leader also tries, one of the two gets a conflict.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from journal.callbacks import result_of
from journal.configuration import Peer
from journal.event import LockStrength, Outcome, Proposal, Verdict, Write, WriteKind
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS
from storage.ranges.placement import Copies, PlacementLimits, next_map
from storage.ranges.range_map import (
    DURABLE_EVENTS_MIN,
    DURABLE_KEY,
    NODE_PREFIX,
    RANGE_PREFIX,
    KeyRange,
    RangeMap,
    StorageNodeRecord,
)
from storage.ranges.read_requests import OVERVIEW, REPORT
from storage.ranges.reports import (
    NodeOverview,
    Overview,
    RangeOverview,
    ReplicaOverview,
    StorageReport,
)

if TYPE_CHECKING:
    from journal.remote.channel import Channel, Endpoint
    from storage.catalog.databases import Catalogs
    from storage.view import StorageView

POLL_SECONDS = 1.0
BUSY_POLL_SECONDS = 0.1
"""The interval after a change and while a replica is being built, so that placement keeps up with a bulk load."""
REPORT_SECONDS_MAX = 1.0
SILENT_SECONDS = 5.0
"""A node that has not reported for this long is shown as unreachable."""

logger = logging.getLogger(__name__)
_encode = msgspec.msgpack.Encoder().encode


class Placer:
    """Splits, moves and repairs ranges.

    Args:
        view: This member's storage view, which has the range map.
        propose: Submits a transaction, and passes its verdict to the callback.
        leads: Checks whether this member is the leader.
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
        self._endpoint = endpoint
        self._view = view
        self._propose = propose
        self._next_transaction_id = next_transaction_id
        self._leads = leads
        self._limits = limits
        self._monotonic = endpoint.environment.clock.monotonic
        self._channels: dict[StorageNodeRecord, Channel] = {}
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._reports: dict[str, StorageReport] = {}
        self._fresh: dict[str, StorageReport] = {}
        self._silent_seconds: dict[str, float] = {}
        self._absent_seconds: dict[str, float] = {}  # silent, or without a feed
        self._leading_seconds = 0.0
        endpoint.serve(OVERVIEW, lambda channel, _, reply: reply(self.overview()))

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
                self._leading_seconds = self._leading_seconds + elapsed if self._leads() else 0
                await self._collect(current)
                # A node that has not seen the last change may be about to delete a copy that it has reported.
                reports = {name: each for name, each in self._fresh.items() if each.map_position >= changed_position}
                self._fresh = {}
                is_busy = self._leads() and await self._step(current, snapshot, reports)
                await asyncio.sleep(BUSY_POLL_SECONDS if is_busy else POLL_SECONDS)
        finally:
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
        if self._view.bounds != ALL_KEYS:
            return f"{name} may have the only copy of a range; send the request to a member that has the tables"
        if name not in current.nodes:
            return ""
        nodes = [node for node in current.nodes.values() if node.name != name]
        ranges = [
            KeyRange(each.low, each.high, tuple([one for one in each.replicas if one.node != name]))
            for each in current.ranges
        ]
        writes = _difference(current, RangeMap(ranges, nodes)) if nodes else _removal(current)
        verdict = await self._commit(writes, self._view.snapshot, (DURABLE_KEY,))
        return "" if verdict.outcome is Outcome.COMMITTED else verdict.reason or verdict.outcome.name.lower()

    def overview(self) -> Overview:
        """Return the range map together with what the storage nodes last reported."""
        current = self._map()
        reports = {name: each for name, each in self._reports.items() if self._is_reachable(name)}
        copies, newest = Copies(reports), max((each.map_position for each in reports.values()), default=0)
        names = _relation_names(self._view.catalogs) if current.ranges else {}
        ranges, held = [], {name: list[int]() for name in current.nodes}
        for each in current.ranges:
            replicas = []
            for replica in each.replicas:
                copy, exact = copies.covering(replica.node, each), copies.exact(replica.node, each)
                state: str = "leaving" if replica.is_leaving else replica.state
                behind = None if copy is None else max(newest - copy.position, 0)
                state = state if replica.node in reports else "unreachable"
                replicas.append(ReplicaOverview(replica.node, state, behind))
                held.setdefault(replica.node, []).append(exact.size_bytes if exact else 0)
            ranges.append(
                RangeOverview(each.name, names.get(each.low[:6].ljust(6, b"\0"), ""), copies.size_bytes(each), replicas)
            )
        nodes = [
            NodeOverview(
                name=name,
                region=node.region,
                address=f"{node.host}:{node.port}",
                is_reachable=name in reports,
                is_draining=node.is_draining,
                replicas=len(held[name]),
                size_bytes=sum(held[name]) if name in reports else None,
                disk_free_bytes=reports[name].disk_free_bytes if name in reports else None,
                disk_total_bytes=reports[name].disk_total_bytes if name in reports else None,
            )
            for name, node in current.nodes.items()
        ]
        return Overview(ranges, nodes, current.durable_position, self._limits.range_replicas)

    def _map(self) -> RangeMap:
        return RangeMap.read(self._view.store, self._view.snapshot)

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

    async def _step(self, current: RangeMap, snapshot: int, reports: dict[str, StorageReport]) -> bool:
        """Commit the map that follows `current`, which was read at this snapshot. Return whether more is to be done."""
        lost_seconds = self._limits.replica_lost_seconds
        lost = [name for name, seconds in self._absent_seconds.items() if seconds > lost_seconds]
        if lost and self._leading_seconds < min(SILENT_SECONDS, lost_seconds):
            return False  # this member may have been the one that was cut off, or the journal may have had no quorum
        wanted = next_map(current, reports, lost, self._limits)
        writes = _difference(current, wanted)
        for name, node in wanted.nodes.items():  # a node that was downgraded does not see the field in its record
            if name in reports and reports[name].record_format < node.record_format:
                writes.append(_changed(node, record_format=reports[name].record_format))
        if wanted.durable_position >= current.durable_position + DURABLE_EVENTS_MIN:
            writes.append((DURABLE_KEY, wanted.durable_position.to_bytes(8), int(WriteKind.UPDATE)))
        if writes and (await self._commit(writes, snapshot, (DURABLE_KEY,))).outcome is Outcome.COMMITTED:
            _log_changes(current, wanted)
        return bool(writes) or any(replica.state == "building" for each in wanted.ranges for replica in each.replicas)

    async def _commit(self, writes: list[Write], snapshot: int, locked: tuple[bytes, ...]) -> Verdict:
        written = {key for key, _, _ in writes}
        locks = [(key, int(LockStrength.EXCLUSIVE)) for key in locked if key not in written]
        proposal = Proposal(self._next_transaction_id(), snapshot, sorted(writes), locks)
        return await result_of(lambda done: self._propose(proposal, done))


def _relation_names(catalogs: Catalogs) -> dict[bytes, str]:
    """Return the qualified name of each table and index, by key prefix."""
    names = {}
    for catalog in catalogs.by_database.values():
        for table in catalog.all_of(Table):
            if (schema := catalog.objects.get(table.schema)) is not None:
                parts = {each: index.name for index in catalog.indexes_of(table) for each in index.index_ids}
                for index_id, name in {**parts, 0: table.name}.items():
                    names[keys.prefix(table.storage, index_id)] = f"{catalog.database.name}.{schema.name}.{name}"
    return names


def _changed(node: StorageNodeRecord, **fields: object) -> Write:
    return NODE_PREFIX + node.name.encode(), _encode(msgspec.structs.replace(node, **fields)), int(WriteKind.UPDATE)


def _difference(current: RangeMap, wanted: RangeMap) -> list[Write]:
    """Return the writes that change the ranges and nodes. Ranges are never merged, so none is deleted."""
    before = set(current.ranges)
    writes = [
        (RANGE_PREFIX + one.low, _encode(one), int(WriteKind.UPDATE)) for one in wanted.ranges if one not in before
    ]
    gone = [name for name in current.nodes if name not in wanted.nodes]
    return writes + [(NODE_PREFIX + name.encode(), b"", int(WriteKind.DELETE)) for name in gone]


def _removal(current: RangeMap) -> list[Write]:
    """Return the writes that delete the whole map."""
    removed = [DURABLE_KEY, *(RANGE_PREFIX + each.low for each in current.ranges)]
    return _difference(current, RangeMap()) + [(key, b"", int(WriteKind.DELETE)) for key in removed]


def _log_changes(current: RangeMap, wanted: RangeMap) -> None:
    before = set(current.ranges)
    for each in wanted.ranges:
        if each not in before:
            logger.info("range %s: %s", each.name, _described(each))


def _described(key_range: KeyRange) -> str:
    states = (f"{each.node} {'leaving' if each.is_leaving else each.state}" for each in key_range.replicas)
    return ", ".join(states) or "no replicas"
