"""Judges the fleet for `boreal status` and the console.

Two rules hold, and the simulation checks both. The status is never clean while clients suffer, so it follows what nodes
and links report about themselves. And it blames no healthy part: a fault is pinned on a host only if the majority sees
it there, and a host that is cut off from the majority says only that.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import restoration
from deploy.control.fleet.clocks import wrong_clocks
from deploy.control.fleet.commands import FleetStatus, HostStatus
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.monitor import SCRUB
from deploy.control.fleet.placement import Capacity, drain_obstacle, plan
from deploy.control.fleet.repair import Repair
from deploy.control.fleet.scaling import lacks_replicas
from deploy.control.fleet.state import MEMBERS, Host, Placement
from deploy.control.service.channel import NodeLoad
from deploy.control.service.clusters import SYSTEM
from deploy.control.service.maintenance import scrub_problems
from deploy.control.service.metering import DISK_COPIES
from deploy.control.service.named_clusters import NAME_TAG
from deploy.control.service.wake_file import ScrubNote
from deploy.server.config import is_loopback
from journal.channel import Kind

WARNINGS = Kind[bool, list[str]]("warnings")
DIFFERENCES = Kind[bool, list[str]]("differences")
FULL_DISK = Kind[bool, str]("full disk")
IS_READY = Kind[bool, bool]("is ready")

CUT_OFF = (
    "this host cannot reach a majority of the fleet, so either it is cut off or most hosts are down; ask a host "
    "elsewhere before you change anything, and run `boreal fleet recover` only if the others are lost for good"
)
NOT_READY = "some nodes on the hosts in the state `unknown` are not ready, and the cause may be on another host"
ELECTION_SECONDS = 3.0
"""For this long a host that has been ready is asked again before it counts as behind."""
AGREEMENT_SECONDS = 2.0
_LISTED_MAX = 3
NO_BACKUPS = "no backups; set backup_target and restore_public_key (docs/guides/backups.md)"
_UNAVAILABLE, _UNREPLICATED, _DEGRADED, _EXPOSED, _MOVING, _OUTDATED = _FINDINGS = (
    "no node can commit",
    "there is no redundancy, until hosts replace those that were lost,",
    "fewer than three voters are up",
    "some range is not in two zones",
    "members have yet to move",
    "the new release has yet to run",
)


def backup_warnings(hosts: Collection[Host]) -> list[str]:
    """Return a warning if hosts have no backup target, unless they are only reachable on their own machine."""
    deployed = [host for host in hosts if not all(map(is_loopback, filter(None, [host.address, host.client_host])))]
    if not (lacking := [host for host in deployed if not host.backup_target]):
        return []
    subject = "the fleet has" if len(lacking) == len(hosts) else f"{len(lacking)} host(s) have"
    return [f"{subject} {NO_BACKUPS}"]


class _Answer(NamedTuple):
    status: HostStatus
    problems: list[str]
    is_missing: bool


class StatusJudge:
    """The status as this host reports it."""

    def __init__(self, context: HostContext, repair: Repair) -> None:
        self._state = context.state
        self._control = context.control
        self._links = context.links
        self._loads = context.loads
        self._store = context.store
        self._names = context.names
        self._repair = repair

    async def survey(self) -> tuple[list[HostStatus], list[str]]:
        """Ask the system cluster and each connected host. Return all hosts, and a sentence for each problem."""
        state, problems = self._state, list[str]()
        try:
            await self._refresh()
        except Unavailable as error:
            problems.append(str(error))
        is_system_down = bool(problems)

        ordered = sorted(state.hosts.values(), key=lambda host: (host.region, host.zone, host.name))
        answers = await asyncio.gather(*map(self._ask, ordered))

        # The hosts notice a silent one at slightly different times, and until then its links seem to be at fault.
        await self._links.wait_until(self._hear_the_same, AGREEMENT_SECONDS)

        # A host that has connected meanwhile, as when this one returns from a partition, has not been asked at all.
        if any(each.is_missing and each.status.host.name in self._links.present for each in answers):
            answers = await asyncio.gather(*map(self._ask, ordered))
        hosts = [each.status for each in answers]
        problems += [problem for each in answers for problem in each.problems]

        # The answers may have taken long, so the states are decided together, from one set of presences.
        slow = self._slow_hosts() | self._slow_disks()
        for each in hosts:
            self._decide_state(each, slow)
        if not self._has_majority:
            return _excuse(hosts), self.problems()

        # However healthy its host is, a node is not ready without a quorum, its storage nodes, or good links to them,
        # nor while it or its peers start or stop. So a host is blamed only in comparison with another.
        unready = [each.host.name for each in hosts if each.state == "behind"]
        has_evidence = len(unready) == 1 and self._lags_behind_peers(unready[0])
        if unready and (not has_evidence or is_system_down or self._has_cause_elsewhere(hosts)):
            problems.append(NOT_READY)
            hosts = _excuse(hosts)

        heard = {each.host.region for each in hosts if each.state not in ("silent", "lost")}
        regions = sorted({host.region for host in ordered} - heard)
        problems += [f"region {each} is unreachable; `boreal cluster list` shows what works" for each in regions]
        problems += [_describe(each) for each in hosts if each.state not in ("up", "full", "slow", "unknown")]
        return hosts, problems + self.problems(names_clusters=True)

    def completed(self, status: FleetStatus) -> FleetStatus:
        """Add to a status what `absence_obstacle` needs, and put the operator's names in place of the hosts' IDs."""
        state, links, in_text = self._state, self._links, self._with_names
        for each in status.hosts:
            each.label, each.warnings = self._names.of(each.host.name), list(map(in_text, each.warnings))
            if (presence := links.present.get(each.host.name)) is not None:
                each.failing = sorted(presence.placements_where(lambda it: it.is_failing))
                each.started_at = presence.started_at

        judged = self._judged_placements()
        tags = {key: state.clusters[key].tags for key in state.placements if key != SYSTEM}
        return replace(
            status,
            problems=list(map(in_text, status.problems)),
            warnings=list(map(in_text, status.warnings)),
            excused=state.placements.keys() - {each.key for each in judged},
            exposed={each.key for each in judged if lacks_replicas(each, links.is_up, self._loads.of)},
            cluster_names={key: each[NAME_TAG] for key, each in tags.items() if NAME_TAG in each},
        )

    def _with_names(self, sentence: str) -> str:
        """Return a sentence with the names of its hosts, and that of the cluster which it gives as an example."""

        def named(found: re.Match[str]) -> str:
            cluster = self._state.clusters.get(found[1])
            first = None if cluster is None else self._state.clusters.get(cluster.placement)
            return f"{found[0]} ({first.tags[NAME_TAG]})" if first is not None and NAME_TAG in first.tags else found[0]

        return re.sub(r", such as (\w+)", named, self._names.in_text(sentence))

    def _hear_the_same(self) -> bool:
        return len({each.hears for each in self._links.present.values() if each.hears}) <= 1

    def _lags_behind_peers(self, name: str) -> bool:
        """Check whether a process on a host has not been ready for an election's time, while a peer of it has been."""
        for placement in self._judged_placements():
            for node in [each for each in placement.all_nodes if (each.host, each.state) == (name, "member")]:
                peers = [each for each in placement.all_nodes if each.slot.role == node.slot.role]
                if self._loads.is_behind(node, peers, ELECTION_SECONDS):
                    return True
        return False

    def _has_cause_elsewhere(self, hosts: Sequence[HostStatus]) -> bool:
        """Check whether something is known that can keep the nodes on a healthy host from being ready."""
        present = self._links.present
        for each in [each for each in hosts if each.state != "behind"]:
            name = each.host.name
            if each.state not in ("up", "full") or present[name].failing or not present[name].has_space:
                return True
        return bool(self._bad_links()) or any(map(self._is_unavailable, self._judged_placements()))

    async def _refresh(self) -> None:
        """Read the system cluster, unless this host loses the majority first. Raise Unavailable."""
        refreshing = asyncio.ensure_future(self._control.refresh())
        try:
            while self._has_majority and not refreshing.done():
                await asyncio.wait([refreshing], timeout=ELECTION_SECONDS / 6)
            if refreshing.done():
                refreshing.result()
        finally:
            refreshing.cancel()

    def problems(self, *, names_clusters: bool = False) -> list[str]:
        """Return the problems that follow from the state, the presences and the loads, without asking any host."""
        if not self._has_majority:
            return [CUT_OFF]
        state, links, problems = self._state, self._links, []

        excused = self._excused()
        for name, presence in links.present.items():
            if presence.is_outdated:
                problems.append(f"host {name} takes no clients, because it cannot store changes; its log says why")
            if failing := sorted(presence.placements_where(lambda it: it.is_failing) - excused):
                problems.append(f"{len(failing)} member(s) on host {name} fail, such as {failing[0]}; its log says why")

        if self._repair.is_paused and state.hosts.keys() - links.present.keys():
            problems.append("repairs are paused while a third of the hosts are silent; drain any that will not return")
        problems += filter(None, [drain_obstacle(state, name) for name, it in state.hosts.items() if it.is_draining])
        problems += [f"host {name} is slow: its disk delays commits" for name in sorted(self._slow_disks())]
        problems += restoration.problems(state) + wrong_clocks(links) + self._network_problems()
        return problems + self._cluster_problems(names_clusters=names_clusters)

    @property
    def _has_majority(self) -> bool:
        """Check whether this host reaches the system cluster's quorum, or most hosts, which can then judge the rest."""
        state, links = self._state, self._links
        if (system := state.placements.get(SYSTEM)) is None:
            return True
        return links.has_quorum(system) or 2 * len(links.present.keys() & state.hosts.keys()) > len(state.hosts)

    # ── hosts ──────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _ask(self, host: Host) -> _Answer:
        """Return what a host says about itself, with the state `behind` unless it has confirmed that it is ready."""
        links, status = self._links, HostStatus(host, "behind", self._state.node_counts[host.name])
        try:
            is_ready = await self._is_ready(host.name)
            full_disk, status.warnings, problems, status.scrub = await asyncio.gather(
                links.call(host.name, FULL_DISK, True),
                links.call(host.name, WARNINGS, True),
                links.call(host.name, DIFFERENCES, True),
                self._scrub(host.name),
            )
        except Unavailable:
            return _Answer(status, [], is_missing=True)

        if full_disk or is_ready:
            status.state = "full" if full_disk else "up"
        own_problems = filter(None, [full_disk, *scrub_problems(status.scrub)])
        return _Answer(status, [f"host {host.name}: {each}" for each in own_problems] + problems, is_missing=False)

    async def _scrub(self, name: str) -> dict[str, ScrubNote]:
        try:
            return await self._links.call(name, SCRUB, True)
        except Unavailable:  # Release 0.2.0 does not know the request.
            return {}

    async def _is_ready(self, name: str) -> bool:
        """Ask whether all nodes of a host are ready, and keep asking for as long as an election takes."""
        links, deadline = self._links, machine.monotonic() + ELECTION_SECONDS
        while True:
            # A host also fails to answer while it loses a third host, with which it compares its members.
            with contextlib.suppress(Unavailable):
                if await links.call(name, IS_READY, True):
                    return True
            if machine.monotonic() > deadline or name not in links.present or not links.present[name].has_been_ready:
                return False
            await asyncio.sleep(ELECTION_SECONDS / 6)

    def _decide_state(self, status: HostStatus, slow: Collection[str]) -> None:
        """Correct the state from `_ask` by what the other hosts know."""
        name, present = status.host.name, self._links.present
        if (presence := present.get(name)) is None:
            # This host's own failure to reach one proves nothing about it.
            if not self._has_majority or any(name in each.hears for each in present.values()):
                status.state = "unknown"
            else:
                status.state = "lost" if name in self._repair.lost else "silent"
        elif presence.is_stopping:
            status.state = "stopping"
        elif status.state == "behind" and not presence.has_been_ready:
            status.state = "starting"
        elif name in slow:
            status.state = "slow"
        elif status.state == "up" and (not presence.has_space or status.node_count >= status.host.nodes_max):
            status.state = "full"

    def _slow_disks(self) -> set[str]:
        """Return the hosts on which a member's disk is slow, compared with those of its cluster's majority."""
        return self._hosts_where(lambda load: load.has_slow_disk)

    def _hosts_where(self, test: Callable[[NodeLoad], bool]) -> set[str]:
        return {name for name, loads in self._loads.by_host.items() if any(map(test, loads.values()))}

    # ── links ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _bad_links(self) -> set[frozenset[str]]:
        """Return the pairs of working hosts between which the network is slow or cut."""
        present = {name: each for name, each in self._links.present.items() if name in self._state.hosts}
        pairs = [(name, other) for name, each in present.items() for other in each.detours | each.poor_links]
        pairs = [(name, other) for name, other in pairs if other in present]

        # A host that has just started is still connecting.
        heard = set().union(*(each.hears for each in present.values())) & self._state.hosts.keys()
        started = [name for name, each in present.items() if each.has_been_ready or name == self._links.name]
        return set(map(frozenset, pairs + [(name, other) for name in started for other in heard - present[name].hears]))

    def _slow_hosts(self) -> set[str]:
        """Return the hosts whose links to all other regions, or in a single region to all hosts, are slow.

        Pings show a lasting delay, even while all clusters sleep. Only running members notice loss and flapping.
        """
        hosts, present = self._state.hosts, self._links.present
        known = [host for name, host in hosts.items() if name in present]
        poor = {frozenset((name, other)) for name, each in present.items() for other in each.poor_links}

        def is_slow(host: Host) -> bool:
            far = [it for it in known if it.region != host.region] or [it for it in known if it != host]
            return len(far) > 1 and all(frozenset((host.name, each.name)) in poor for each in far)

        # A member has already been compared with its cluster's majority. The founder of a clone is such a majority on
        # its own, and would pass the blame for its links to the members that join it.
        def reports_itself(load: NodeLoad) -> bool:
            return load.has_slow_network and load.has_been_slow and len(load.voters) >= MEMBERS

        # If the pings of most hosts are slow, no majority is left that could say whose fault it is.
        slow = {host.name for host in known if is_slow(host)}
        return self._hosts_where(reports_itself) | (slow if 2 * len(slow) < len(known) else set())

    def _network_problems(self) -> list[str]:
        hosts, present, slow = self._state.hosts, self._links.present, self._slow_hosts()
        problems = [f"host {name} is slow: the other hosts wait long for its answers" for name in sorted(slow)]

        # If other links are slow too, or have been until recently, the members cannot tell whose fault it is.
        if not slow and self._hosts_where(lambda load: load.has_slow_network):
            problems.append("commits wait for links that are slow or keep failing; the members' logs name them")

        # Between regions the hosts' names would only repeat the same fault.
        found: dict[tuple[str, ...], bool] = {}
        for one, other in [sorted(pair) for pair in self._bad_links() if pair.isdisjoint(slow)]:
            regions = tuple(sorted({hosts[one].region, hosts[other].region}))
            ends = regions if len(regions) > 1 else (f"host {one}", f"host {other}")
            has_detour = one in present and other in present[one].detours
            found[ends] = found.get(ends, True) and has_detour
        for ends, has_detour in sorted(found.items()):
            remedy = "; its traffic passes through another host" if has_detour else ""
            problems.append(f"the network between {' and '.join(ends)} is slow or cut{remedy}")
        return problems

    # ── clusters ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _excused(self) -> set[str]:
        """Return the placements whose tenants have revoked a key or exceeded their memory, which blocks no upgrade."""
        present = self._links.present.values()
        return {key for each in present for key in each.placements_where(lambda it: it.is_excused)}

    def _judged_placements(self) -> list[Placement]:
        state, excused = self._state, self._excused()
        return [
            placement
            for key, placement in state.placements.items()
            if key == SYSTEM or (key not in excused and state.clusters[key].takes_clients)
        ]

    def _is_unavailable(self, placement: Placement) -> bool:
        return bool(placement.voters) and not self._loads.is_available(placement)

    def _cluster_problems(self, *, names_clusters: bool) -> list[str]:
        """Return one sentence for each finding that applies to some cluster."""
        state, capacity = self._state, Capacity.of(self._state, self._links)
        releases = {host.release for host in state.hosts.values()}
        found: dict[str, list[str]] = {each: [] for each in _FINDINGS}
        for placement in self._judged_placements():
            if finding := self._finding(placement, capacity, releases):
                found[finding].append(placement.key)

        problems = []
        for finding, keys in found.items():
            if keys and not names_clusters:
                system = ", counting its system cluster" if SYSTEM in keys else ""
                problems.append(f"{finding} in {len(keys)} of the fleet's clusters{system}")
            elif keys:
                more = f" and {len(keys) - _LISTED_MAX} more" if len(keys) > _LISTED_MAX else ""
                problems.append(f"{finding} in cluster {', '.join(map(self._label, keys[:_LISTED_MAX]))}{more}")
        return problems

    def _finding(self, placement: Placement, capacity: Capacity, releases: set[str]) -> str:
        """Return the gravest of `_FINDINGS` that applies to a cluster, or ""."""
        state, links = self._state, self._links
        if self._is_unavailable(placement):
            return _UNAVAILABLE
        if placement.lacks_redundancy:
            return _UNREPLICATED

        # One host promises no replication, even if a second one has come and gone.
        voters_min = 0 if len(state.hosts) == state.member_count == 1 else MEMBERS
        if sum(links.can_run(node.host, placement) for node in placement.voters) < voters_min:
            return _DEGRADED
        if lacks_replicas(placement, links.is_up, self._loads.of):
            return _EXPOSED

        # A standby that a host could take counts as a move, although no repair has planned it yet.
        size_bytes = DISK_COPIES * self._store.accounts.size(placement.key).size_bytes * (placement.layout == "full")
        planned = plan(placement, capacity, size_bytes) if placement.standby_slots else placement
        is_draining = any(state.hosts[node.host].is_draining for node in placement.all_nodes)
        if is_draining or any(node.state != "member" for node in planned.nodes):
            return _MOVING

        # The next upgrade must wait, or the cluster would skip a release.
        return _OUTDATED if len(releases) == 1 and placement.release not in ("", *releases) else ""

    def _label(self, key: str) -> str:
        name = key != SYSTEM and self._state.clusters[key].tags.get(NAME_TAG)
        return f"{key} ({name})" if name else key


def _excuse(hosts: list[HostStatus]) -> list[HostStatus]:
    """Take the blame off the hosts whose nodes are not ready."""
    return [replace(each, state="unknown") if each.state == "behind" else each for each in hosts]


def _describe(status: HostStatus) -> str:
    detail = ": a node on it cannot confirm that it has the latest commits" if status.state == "behind" else ""
    return f"host {status.host.name} is {status.state}{detail}"
