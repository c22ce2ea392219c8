"""The faults of a cluster with storage nodes: the general ones, the operator's, and those aimed at a range's changes.

A split, a merge or a copy takes tens of milliseconds, so a fault at a random time seldom meets one. Whenever a storage
node starts to build a replica, and whenever the map changes, a fault may therefore follow within that time. It strikes
the builder, another holder of the range, the leader or a gateway.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Iterable
from unittest.mock import patch

from storage.encoding.bounds import Bounds
from storage.ranges.range_map import KeyRange, RangeMap
from storage.ranges.storage_node import StorageNode
from tests.journal.simulated import Loss
from tests.simulation.cluster import Cluster
from tests.simulation.nemesis import FAULTS, Faults, Nemesis
from tests.simulation.scale_out import JournalClientNode, ScaleOut

AIMED_SHARE = 0.08
"""The share of the builds and of the changes of the map that a fault follows. For merges it is three times this."""

AIMED = ("crash", "crash", "pause", "isolate")
LEFT_OUT = ("replace", "grow", "ambush", "return_of_the_leader")
"""The journal's own runs cover elections. A new member would need a base snapshot (`ScaleOut._run_member`)."""


class RangeFaults:
    """Injects faults into a cluster with storage nodes, and counts the changes of its ranges. See `Nemesis`."""

    def __init__(self, scale_out: ScaleOut, pause_seconds: float, faults: tuple[str, ...]) -> None:
        self._scale_out = scale_out
        self._cluster = scale_out.cluster
        known: Faults = {name: fault for name, fault in FAULTS.items() if name not in LEFT_OUT}
        known |= {
            "crash_gateway": (4, self._crash_gateway),
            "crash_storage_nodes": (2, self._crash_storage_nodes),
            "long_outage": (2, self._long_outage),
            "lose_disk": (3, self._lose_disk),
            "hold_back": (8, self._hold_back),
            "drain": (3, self._drain),
        }
        self._nemesis = Nemesis(self._cluster, pause_seconds, faults, known)
        self._chance = self._nemesis.chance
        scale_out.on_map = self._on_map

    async def strike(self, seconds: float) -> None:
        """Inject faults for `seconds` of virtual time, add a storage node meanwhile, and perhaps raise limits."""
        build = StorageNode._build

        async def watched_build(storage: StorageNode, bounds: Bounds) -> None:
            if storage._covering(bounds):
                kind = "split"
            else:
                kind = "merge" if storage._pieces(bounds) else "copy"
            builder, is_building = storage._record.name, [True]
            self._cluster.trace(builder, f"starts a {kind} of {bounds}")
            holders = [one.node for each in storage.range_map.overlapping(*bounds) for one in each.replicas]
            self._aim(kind, [builder, builder, *holders], lambda: bool(is_building))
            try:
                await build(storage, bounds)
            finally:
                is_building.clear()
            self._cluster.trace(builder, f"has {bounds}")

        self._cluster.loop.call_later(self._chance.random() * seconds * 0.7, self._add_storage_node)
        if self._chance.random() < 0.6:
            raised_seconds = self._chance.random() * seconds * 0.6
            self._cluster.loop.call_later(raised_seconds, self._toggle_limits)
            self._cluster.loop.call_later(raised_seconds + 2 + self._chance.random() * 3, self._toggle_limits)
        with patch.object(StorageNode, "_build", watched_build):
            await self._nemesis.strike(seconds)

    def _on_map(self, before: RangeMap, after: RangeMap) -> None:
        cluster = self._cluster
        old, new = ({each.low for each in one.ranges} for one in (before, after))
        cluster.counts["splits"] += len(new - old)
        cluster.counts["merges"] += len(old - new)
        for each in after.ranges:
            if each not in before.ranges:
                cluster.trace("-", f"map: {Bounds(each.low, each.high)} {_described(each)}")
                holders = [one.node for one in each.replicas]
                former = before.find(each.low)
                cluster.counts["moves"] += sum(one.node not in holders for one in former.replicas)
                cluster.counts["extra replicas added"] += len(each.extra_regions) > len(former.extra_regions)
                cluster.counts["extra replicas removed"] += len(each.extra_regions) < len(former.extra_regions)
                cluster.counts["merges canceled"] += former.joins_next > each.joins_next and former.high == each.high
                cluster.counts["splits by load"] += each.low not in old and each.low in self._load_keys()
                if any(one.is_leaving for one in each.replicas):
                    self._aim("move", holders, lambda low=each.low: self._is_moving(low))  # type: ignore[misc]

    def _load_keys(self) -> set[bytes]:
        """Return the keys at which the members have been advised to split ranges that are not too large."""
        placers = [member.placer for member in self._scale_out.members.values() if member.placer is not None]
        copies = [copy for each in placers for report in each._reports.values() for copy in report.replicas]
        return {copy.load_key for copy in copies if copy.load_key and not copy.middle_key}

    def _is_moving(self, low: bytes) -> bool:
        return any(one.is_leaving for one in self._scale_out.range_map.find(low).replicas)

    def _aim(self, kind: str, names: Iterable[str], is_under_way: Callable[[], bool]) -> None:
        """Perhaps strike one of the named nodes, the leader or a gateway shortly, unless the change has ended."""
        cluster, chance = self._cluster, self._chance

        def strike() -> None:
            others = [cluster.leader or cluster.nodes[0], chance.choice(self._scale_out.gateways)]
            target = chance.choice(
                [*(node for name in names for node in cluster.clients if node.name == name), *others]
            )
            if is_under_way() and self._nemesis.inject(chance.choice(AIMED), target):
                cluster.count(f"fault during a {kind}")

        if chance.random() < AIMED_SHARE * (3 if kind == "merge" else 1):
            cluster.loop.call_later(
                chance.random() * chance.choice((0.03, 0.15)), strike, context=cluster.context.copy()
            )

    # ---- faults -----------------------------------------------------------------------------------------------------

    def _toggle_limits(self) -> None:
        is_raised = self._scale_out.has_raised_limits = not self._scale_out.has_raised_limits
        self._cluster.trace("-", f"the limits of ranges are {'raised' if is_raised else 'lowered again'}")

    def _add_storage_node(self) -> None:
        node = self._scale_out.storage_nodes[-1]
        node.absent = False
        node.start_unless_up()

    def _running(self) -> list[JournalClientNode]:
        return [node for node in self._scale_out.storage_nodes if node.storage is not None]

    def _crash(self, node: JournalClientNode, seconds: float) -> bool:
        was_running = node.process is not None
        node.crash(Loss.EVERYTHING)
        self._nemesis.last(seconds, node.start_unless_up)
        return was_running

    def _crash_gateway(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        return self._crash(self._chance.choice(self._scale_out.gateways), nemesis.seconds())

    def _crash_storage_nodes(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        """Kill all storage nodes, so that only the journal has what none of them has flushed."""
        running = self._running()
        for node in running:
            self._crash(node, nemesis.seconds())
        return bool(running)

    def _long_outage(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        """Keep a storage node down for so long that its replicas are replaced."""
        return self._crash(self._chance.choice(self._scale_out.storage_nodes), 3 + self._chance.random() * 2)

    def _lose_disk(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        """Restart a storage node with an empty disk, provided that another one has each range."""
        running = {node.name: node.storage for node in self._running()}
        node = self._chance.choice(self._scale_out.storage_nodes)

        def has_other(each: KeyRange) -> bool:
            others = [one for one in each.replicas if one.node != node.name and one.state == "serving"]
            storages = [running.get(one.node) for one in others if not one.is_leaving]
            return any(storage and storage._covering(Bounds(each.low, each.high)) for storage in storages)

        if node.name not in running or not all(map(has_other, self._scale_out.range_map.ranges)):
            return False
        self._crash(node, nemesis.seconds())
        shutil.rmtree(self._scale_out.disks.path(node.name, node.incarnation + 1))
        cluster.trace(node.name, "has an empty disk")
        return True

    def _hold_back(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        """Delay one node's feed, or the replies of the storage nodes to a gateway, while its other links work."""
        gateway = self._chance.choice(self._scale_out.gateways)
        node = self._chance.choice((gateway, *self._scale_out.storage_nodes))
        channel = None if node.part is None else node.part.client.channel
        if channel is None or self._chance.random() < 0.3:
            ways = [(each.name, gateway.name) for each in self._scale_out.storage_nodes]
        else:
            ways = [(channel.name, node.name)]
        nemesis.block(cluster, ways, f"{' '.join(source for source, _ in ways)} → {ways[0][1]} held back")
        return True

    def _drain(self, nemesis: Nemesis, cluster: Cluster) -> bool:
        """Start draining a storage node, or cancel the drain that is under way."""
        nodes = self._scale_out.range_map.nodes
        draining = [name for name in nodes if nodes[name].is_draining]
        name, leader = self._chance.choice(draining or [*nodes]), cluster.leader
        member = None if leader is None else self._scale_out.members.get(leader.name)
        if leader is None or member is None or member.placer is None:
            return False
        cluster.trace(name, "is no longer drained" if draining else "is drained")
        leader.call(asyncio.ensure_future, member.placer.set_draining(name, is_draining=not draining))
        return True


def _described(key_range: KeyRange) -> str:
    return (
        ", ".join(f"{one.node} {one.state}{' leaving' * one.is_leaving}" for one in key_range.replicas)
        + "; joins the next" * key_range.joins_next
    )
