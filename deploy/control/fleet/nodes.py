"""Keeps this host's records and access keys equal to its share of the control state.

Logins and waking read only these files, so they work while the system cluster has no quorum.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.host_keys import fingerprint
from deploy.control.fleet.placement import new_placement, with_node
from deploy.control.fleet.registry import with_peers
from deploy.control.fleet.state import ADMISSIONS, Changes, Host, Node, Placement, Row, State
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.fleet.trust import Trust
from deploy.control.service.clusters import (
    DATA_NAME,
    SYSTEM,
    Cluster,
    Membership,
    PeerCluster,
    cluster_of,
)
from deploy.control.service.lifecycle import Lifecycle
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.recovery_points import POINTS
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import StreamReport
from deploy.control.service.wake_file import DIFFERS_NAME, forget_journal
from deploy.server.config import MemberSetting
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, AccessKeys
from journal.channel import Kind

logger = logging.getLogger(__name__)

ADOPTIONS_MAX = 50
"""How many clusters of a service that joins are entered in one transaction."""
KEYS_SECONDS_MAX = 5.0
"""How long storing the access keys may take before the host stops taking clients."""

SYSTEM_SECONDS = 10.0
"""How long the members of the system cluster run after a use, before they pause."""
RETIRED_SECONDS_MAX = 20.0
RETIRE = Kind[tuple[str, int], bool]("retire")
"""Drains and stops the node with this identifier and number, so that its removal from Raft fails no transaction."""


def member_setting(placement: Placement, node: Node, host: Host) -> MemberSetting:
    """Return a node's name, and its address as its journal stores it. `Routes.node_addresses` has the present one."""
    address, port = host.member_address
    return MemberSetting(node.name, f"{placement.journal}-{node.number}@{address}", port, node.slot.role == "witness")


def adoption(record: Cluster, host: str, settings: ServiceSettings, member_count: int) -> Changes:
    """Return the records that make a host's single node the founder of a cluster of the fleet (see `with_peers`)."""
    key, (group, slots) = record.identifier, with_peers(record, member_count)
    changes: Changes = {("cluster", each.identifier): replace(each, placement=key) for each in group}
    placement = replace(new_placement(slots, settings), has_directory=True)
    changes["placement", key] = with_node(placement, host, slots[0], is_founder=True)
    return changes


class LocalNodes:
    """The nodes on this host: their records, and the holds that other hosts have on them."""

    def __init__(self, context: HostContext, lifecycle: Lifecycle, trust: Trust) -> None:
        self.held: dict[str, float] = {}  # since when, on the monotonic clock
        self.has_outdated_keys = False  # the latest attempt to store them has failed or is overdue
        self.on_new_directory: Callable[[], None] = lambda: None  # `contributions` has one to record
        self._settings = context.settings
        self._trust = trust
        self._state = context.state
        self._links = context.links
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._lifecycle = lifecycle
        self._keys = AccessKeys(context.settings.access_keys_file)
        self._identifiers: dict[str, set[str]] = {}  # by placement
        for record in context.store.all():
            # A single node that the state does not know is adopted, whichever placement it had in an earlier fleet.
            is_placed = record.membership is not None or record.placement in self._state.placements
            self._identifiers.setdefault(record.placement if is_placed else "", set()).add(record.identifier)

        # Everything is applied once after a start, because the state may be ahead of the records.
        unplaced = self._identifiers.get("", set())
        self._stale = {*self._state.placements, *self._identifiers, *(unplaced & self._state.deleted)} - {""}
        self._are_keys_stale = True
        self._unapplied: set[str] = set()
        self._draining: set[str] = set()  # identifiers
        self._system_needed_until = machine.monotonic() + SYSTEM_SECONDS  # A member that starts must catch up.
        self._wake = context.tasks.repeat("update this host's clusters", self._apply)
        context.control.on_rows.append(self._on_rows)
        trust.on_change.append(self._on_trust)
        context.links.on_change.append(self._hold)
        context.links.serve(RETIRE, self._retire)
        lifecycle.on_cloned = self._on_cloned
        lifecycle.streams.save = lambda sender, report: context.control.change(lambda: self._reported(sender, report))

    def is_joining(self, identifier: str) -> bool:
        """Check whether a node on this host is a new member, which may take long to copy its cluster's data."""
        record = self._store.get(identifier)
        placement = self._state.placements.get(record.placement or SYSTEM) if record is not None else None
        own = [node for node in placement.nodes if node.host == self._links.name] if placement is not None else []
        return any(node.state == "joining" and node.identifier == identifier for node in own)

    def find(self, server_name: str) -> str | None:
        """Return the identifier of the node that other nodes reach under a TLS server name."""
        for identifier in self._identifiers.get(cluster_of(server_name), (SYSTEM,)):
            record = self._store.get(identifier)
            if record and record.membership and record.membership.own.host.startswith(f"{server_name}@"):
                return identifier
        return None

    def announce_conditions(self, damaged: set[str]) -> None:
        """Put the conditions of this host's nodes into its presence, given the identifiers of the damaged ones."""

        def records(identifiers: set[str]) -> list[Cluster]:
            return list(filter(None, map(self._store.get, identifiers)))

        # Only members and single nodes are repaired, so a gateway or storage node does not make its placement fail.
        def placements(identifiers: set[str]) -> frozenset[str]:
            members = [each for each in records(identifiers) if not each.membership or each.membership.is_member]
            return frozenset(each.placement for each in members) - {""}

        nodes_where = self._supervisor.nodes_where
        unfit = records(nodes_where(lambda it: it is NodeCondition.UNFIT))
        self._links.announce(
            # A member whose record cannot be stored fails too, although its process may never have been started.
            failing=placements(nodes_where(lambda it: it.is_failing) | damaged) | self._unapplied,
            damaged=placements(damaged),
            crashing=placements(nodes_where(lambda it: it is NodeCondition.CRASHING) - damaged),
            locked=self.locked(),
            unfit=frozenset((each.placement, each.membership.number) for each in unfit if each.membership is not None),
        )

    def locked(self) -> frozenset[str]:
        """Return the placements that have a node on this host, of any role, which lacks its KMS key."""
        records = map(self._store.get, self._supervisor.nodes_where(lambda it: it.is_locked))
        return frozenset(record.placement for record in records if record is not None)

    def contributions(self) -> Changes:
        """Return what only this host knows: changed access keys, and clusters from before it joined."""
        state, region = self._state, self._settings.region
        changes: Changes = {
            ("key", key.id): key
            for key in self._keys.all()
            if key.id not in state.keys or (key.revoked_at is not None and state.keys[key.id].revoked_at is None)
        }

        unplaced = self._identifiers.get("", set()).difference(state.clusters).difference(state.deleted)
        records = filter(None, map(self._store.get, unplaced))
        records_to_adopt = [each for each in records if each.status != "DELETING" or each.awaits_backup]
        changes |= self._single_node_changes()

        # The first host can change its region until its first start with a system cluster. All it has moves with it.
        elsewhere = [each for each in state.clusters.values() if each.region != region]
        here = [each for each in elsewhere if each.placement and self._store.get(each.identifier) is not None]
        records_to_adopt += [each for each in here if state.placements[each.placement].is_single]
        if len(state.read(ADMISSIONS)) == 1:
            changes |= _moved_backups(state, region)

        for record in records_to_adopt[:ADOPTIONS_MAX]:
            # Like a clone, a restored cluster takes no clients until it is replicated.
            is_restored = record.region and not record.placement
            status = "CREATING" if is_restored and state.member_count > 1 else record.status
            if record.awaits_backup:  # A node's own record stays ACTIVE, so that it can run for that backup.
                status = "DELETING"
            record = replace(record, region=region, status=status)
            changes |= adoption(record, self._links.name, self._settings, state.member_count)
        return changes

    def _single_node_changes(self) -> Changes:
        """Record the new directories of single nodes, and end the deletions that have nothing left to back up."""
        changes: Changes = {}
        for key, placement in self._state.placements.items():
            if self._store.get(key) is not None:
                if not placement.has_directory and placement.is_single:
                    changes["placement", key] = replace(placement, has_directory=True)
            elif self._has_lost_directory(placement) and self._state.clusters[key].awaits_backup:
                changes["cluster", key] = changes["placement", key] = None
        return changes

    def _has_lost_directory(self, placement: Placement) -> bool:
        """Check whether this host should have the only copy of a cluster, and does not."""
        if not (placement.has_directory and placement.is_single):
            return False
        is_here = any(node.host == self._links.name for node in placement.nodes)
        return is_here and not self._store.directory(placement.key).is_dir()

    async def _retire(self, request: tuple[str, int]) -> bool:
        """Serve `RETIRE`. An order for an earlier member with the same identifier does nothing."""
        record = self._store.get(request[0])
        if record is not None and record.membership is not None and record.membership.number == request[1]:
            await self._supervisor.remove(record.identifier, moves_sessions=True)
            self._tasks.spawn(self._revive(record))
        return True

    async def _revive(self, record: Cluster) -> None:
        """Let a retired member run again if it has not been removed, because the others may need its vote."""
        await asyncio.sleep(RETIRED_SECONDS_MAX)

        # The supervisor refuses the very record that it has stopped, so saving an equal one lifts that.
        async with self._store.lock(record.identifier):
            if self._store.get(record.identifier) is record:
                await self._store.save(replace(record))
        self._hold()

    def _group(self, key: str) -> list[Cluster]:
        """Return the clusters that share the journal of a placement."""
        clusters = self._state.clusters
        return [clusters[each] for each in (key, *clusters[key].peers)] if key in clusters else []

    def _reported(self, sender: Cluster, report: StreamReport) -> Changes:
        return {
            ("cluster", each.identifier): replace(each, streams=streams)
            for each in self._group(sender.placement)
            if (streams := report.apply(each.streams)) != each.streams
        }

    async def stop_all(self) -> None:
        """Stop the nodes of a host that has been removed, and so gets no rows that would. Their files stay."""
        if len(self._links.present) == 1:  # Otherwise only one host may think so.
            await asyncio.gather(*[self._supervisor.remove(each.identifier) for each in self._store.all()])

    def announce_demand(self) -> None:
        """Tell all hosts which placements have demand here, so that they hold or keep their nodes of those."""

        def placements(identifiers: frozenset[str]) -> frozenset[str]:
            return frozenset(record.placement for record in filter(None, map(self._store.get, identifiers)))

        demanded, suspended = placements(self._supervisor.demanded), placements(self._supervisor.suspended)

        # A host of release 0.2.0 would let its nodes exit.
        if not all(each.started_at for each in self._links.present.values()):
            demanded |= suspended
        self._links.announce(
            demanded=demanded - {"", SYSTEM},
            suspended=suspended - {"", SYSTEM},
            needs_system=SYSTEM in demanded or machine.monotonic() < self._system_needed_until,
        )

    def need_system(self) -> None:
        """Have all members of the system cluster run for `SYSTEM_SECONDS` from now."""
        self._system_needed_until = machine.monotonic() + SYSTEM_SECONDS
        self.announce_demand()

    def _hold(self) -> None:
        """Run this host's nodes of each placement that has demand on any host, and keep those of the suspended ones."""
        present, placements = self._links.present.values(), self._state.placements
        demanded = {SYSTEM for each in present if each.needs_system}.union(*(each.demanded for each in present))
        suspended = {SYSTEM}.union(*(each.suspended for each in present))

        # Gateways and storage nodes would lose their members during a pause, and only a running cluster shrinks.
        demanded.update(key for key in suspended if key in placements and placements[key].extras)

        now = machine.monotonic()
        self.held = {each: self.held.get(each, now) for each in self._replicated_nodes(demanded)}
        self._supervisor.hold(frozenset(self.held), kept=frozenset(self._replicated_nodes(suspended)))

    def _replicated_nodes(self, keys: set[str]) -> list[str]:
        """Return the identifiers of this host's nodes of some placements, except for single nodes."""
        # A single node has no peers to run for. Its own demand would hold it, and so start it again when it exits.
        records = filter(None, (self._store.get(each) for key in keys for each in self._identifiers.get(key, ())))
        return [each.identifier for each in records if each.membership is not None]

    def _on_cloned(self) -> None:
        self._hold()
        self._tasks.stay_active()  # `repair` must end the status CREATING

    def _on_rows(self, rows: Sequence[Row]) -> None:
        """Note which placements and keys must be applied again."""
        for row in rows:
            table, _, name = row.key.partition("/")
            if table == "placement":
                self._stale.add(name)
            elif table == "cluster" and name in self._state.clusters and self._state.clusters[name].placement:
                self._stale.add(self._state.clusters[name].placement)
            self._are_keys_stale |= table == "key"
        self._wake()

    def _on_trust(self, hosts: set[str]) -> None:
        self._stale.update(each.placement for each in self._store.all() if hosts & self._peer_hosts(each))
        self._wake()

    def _peer_hosts(self, record: Cluster) -> set[str]:
        """Return the hosts that have or had nodes of a journal. A gateway still connects after it has been dropped."""
        placement = self._state.placements.get(record.placement)
        hosts = {node.host for node in placement.all_nodes} if placement is not None else set()
        return hosts.union(record.membership.issuers if record.membership is not None else ())

    async def _apply(self) -> None:
        """Store the access keys and records that are out of date. Raise the last error after trying all."""
        version = self._state.version
        failure: Exception | None = None

        # Revocations come first. Each mark is cleared before its work, so a change in the meantime sets it again.
        if self._are_keys_stale:
            self._are_keys_stale = False
            overdue = asyncio.get_running_loop().call_later(KEYS_SECONDS_MAX, setattr, self, "has_outdated_keys", True)
            try:
                await asyncio.to_thread(AccessKeys(self._keys.path).merge, list(self._state.keys.values()))
            except EXPECTED as error:
                self._are_keys_stale, failure = True, error
            finally:
                overdue.cancel()
            self.has_outdated_keys = failure is not None

        # The system cluster is first among the placements, because all other changes need it.
        for key in sorted(self._stale, key=lambda each: each != SYSTEM):
            self._stale.remove(key)
            try:
                await self._apply_placement(key)
                self._unapplied.discard(key)
            except Exception as error:  # on a full disk, a later deletion makes room
                self._stale.add(key)
                self._unapplied.add(key)
                failure = error
                for old in filter(None, map(self._store.get, self._identifiers.get(key, ()))):
                    if self._has_old_policy(old):
                        self._drain(key, old.identifier)  # it must not admit clients under the old one
            self._hold()

        # A placement that fails is announced as failing, and does not hold up the version. Access keys do, because the
        # caller of a revocation waits for this version.
        if not self._are_keys_stale:
            self._links.announce(applied_version=version)
        if failure is not None:
            raise failure

    def _has_old_policy(self, record: Cluster) -> bool:
        policies = {cluster_of(record.identifier): record.policy}
        policies |= {each.identifier: each.policy for each in record.peer_clusters}
        return any(
            policies.get(each.identifier, each.policy) != each.policy or each.owner_verifier != record.owner_verifier
            for each in self._group(record.placement)
        )

    async def _apply_placement(self, key: str) -> None:
        """Make this host's records of a placement equal to the state. Raise OSError if that needs an operator."""
        # Only a recorded deletion removes files. A restored state may merely lack a placement.
        state, store = self._state, self._store
        if (placement := state.placements.get(key)) is None and key not in state.deleted:
            logger.error("the fleet does not know cluster %s, whose files are kept in %s", key, store.directory(key))
            return
        if placement is None:
            self._supervisor.end_forwarders(key)
        elif self._has_lost_directory(placement):
            raise FileNotFoundError(f"{store.directory(key)} is missing: put it back, or delete the cluster")

        nodes = [node for node in placement.all_nodes if node.host == self._links.name] if placement else []
        wanted = {node.identifier: self._record(state.placements[key], node) for node in nodes}
        present = self._identifiers.setdefault(key, set())
        if placement is None and store.get(key) is not None:  # the host may have stopped before it saved the adoption
            present.add(key)

        # A node goes if it is not wanted, or if its successor has the same identifier and another address. A single
        # node has no address, and keeps its files when it becomes a member.
        for identifier in list(present):
            old, new = store.get(identifier), wanted.get(identifier)
            if old is None or (new is not None and _address(old) in (None, _address(new))):
                continue
            if new is not None and _continues(old, new):
                await self._continue(old, new)
                continue
            if placement is not None and _is_unknown(old, placement):
                raise FileExistsError(f"the recovered fleet does not know the member in {store.directory(identifier)}")

            # A node that runs is drained in the background, and its successor waits for the next pass.
            if self._supervisor.is_awake(identifier):
                self._drain(key, identifier)
                wanted.pop(identifier, None)
                continue
            async with store.lock(identifier):
                await self._lifecycle.discard(identifier, keeps_files=self._may_have_more(old, placement))
            present.remove(identifier)

        # A member that was replaced because of a damaged record has left its directory, and a new one must start empty.
        for node in nodes:
            if node.state == "joining" and not store.get(node.identifier) and store.directory(node.identifier).is_dir():
                await store.set_directory_aside(node.identifier, key)

        for record in wanted.values():
            async with store.lock(record.identifier):
                await self._save(record)
            present.add(record.identifier)
        if not present:
            del self._identifiers[key]

    async def _continue(self, old: Cluster, new: Cluster) -> None:
        """Give the files of a member that has outlived its majority to the founder of the next journal (`recovery`)."""
        async with self._store.lock(new.identifier):
            await self._supervisor.remove(new.identifier)
            await asyncio.to_thread(forget_journal, self._store.directory(new.identifier))
            await self._store.save(new := self._with_credentials(None, new))
        self._lifecycle.follow(old, new)

    def _may_have_more(self, old: Cluster, placement: Placement | None) -> bool:
        """Check whether a removed node may have commits that its cluster lacks."""
        directory = self._store.directory(old.identifier)
        if (directory / DIFFERS_NAME).exists():
            return True

        # After a recovery, a witness or a storage node may have what no other node and no backup has.
        own = old.membership
        if placement is not None and placement.is_recovered and own is not None and own.journal != placement.journal:
            return own.role != "gateway" and (directory / DATA_NAME).exists()

        # No client has used a clone that has failed, and `State` keeps what a member of the system cluster knew.
        is_needed = placement is not None and bool(placement.nodes) and placement.key != SYSTEM
        return is_needed and (old.membership is None or old.membership.is_member) and (directory / DATA_NAME).exists()

    def _drain(self, key: str, identifier: str) -> None:
        """Stop a node, and apply its placement again. Its tenant can make that slow, so no revocation waits for it."""

        async def drain() -> None:
            try:
                await self._supervisor.remove(identifier, moves_sessions=key in self._state.placements)
            finally:
                self._draining.remove(identifier)
                self._stale.add(key)
                self._wake()

        if identifier not in self._draining:
            self._draining.add(identifier)
            self._tasks.spawn(drain())

    def _with_credentials(self, old: Cluster | None, new: Cluster) -> Cluster:
        """Complete the result of `_record`. A node keeps its credentials while it accepts the same hosts."""
        if (membership := new.membership) is None:
            return new

        # Earlier peers stay accepted for as long as the fleet trusts their hosts.
        peers = self._peer_hosts(new) | self._peer_hosts(old or new)
        hosts = {name: each for name, each in self._trust.certificates.items() if name in peers}
        issuers = {name: fingerprint(each) for name, each in hosts.items()}
        if old is not None and old.membership is not None and old.membership.issuers == issuers:
            credentials = old.membership.credentials
        else:
            names = [membership.own.name, membership.own.host.partition("@")[0]]
            credentials = self._trust.key.node_credentials(membership.journal, names, hosts.values())

        if old is not None and old.membership is not None and old.membership.is_ranged:
            membership = replace(membership, is_ranged=True)  # a recovered state may be from before the conversion
        return replace(new, membership=replace(membership, credentials=credentials, issuers=issuers))

    async def _save(self, new: Cluster) -> None:
        """Store a node's record if it has changed, and restart the node if its settings require that."""
        old = self._store.get(new.identifier)
        new = self._with_credentials(old, new)
        if old is not None and new.status == "CREATING":  # this host makes the clone, and knows first how it ended
            new = replace(
                new, status=old.status, failure=old.failure, recoverable_since=old.recoverable_since, ranges=old.ranges
            )
        if new == old:
            return

        # Only a founder may turn from a single node into a member. Any other would bring a foreign journal along.
        before, after = old.membership if old is not None else None, new.membership
        gets_peers = old is not None and before is None and after is not None
        if gets_peers and after is not None and not after.is_founder:
            raise FileExistsError(f"{self._store.directory(new.identifier)} has another cluster's files: move it")
        await self._store.save(new)
        if old is None and after is None:
            self.on_new_directory()

        # A running process keeps the members and the roles that it has started with.
        if _has_skipped_members(before, after):
            await self._supervisor.restart(new.identifier)  # it runs as a single node
        elif gets_peers or (before is not None and after is not None and _has_other_work(before, after)):
            self._tasks.spawn(self._supervisor.restart(new.identifier))  # no revocation waits for its sessions
        self._lifecycle.follow(old, new)

    def _record(self, placement: Placement, node: Node) -> Cluster:
        """Return a node's record without its credentials."""
        assert node.host == self._links.name
        hosts, cluster = self._state.hosts, Cluster(identifier=SYSTEM, account=DEFAULT_ACCOUNT, placement=SYSTEM)
        if placement.key != SYSTEM:
            cluster = self._state.clusters[node.slot.cluster]

        # A member that starts with an empty log takes this list for the voters, so it must not contain joining nodes.
        # A standby does no harm: it has the entry that added it, so it would not vote for such a member.
        voters = [each for each in placement.nodes if each.state == "member" or each.is_founder]
        group = self._group(placement.key) if node.slot.role in ("full", "gateway") else []
        local_member = placement.local_member(node)
        membership = Membership(
            placement.journal,
            node.number,
            node.slot.role,
            node.is_founder,
            member_setting(placement, node, hosts[node.host]),
            tuple([member_setting(placement, each, hosts[each.host]) for each in voters]),
            conflict_window_seconds=placement.conflict_window_seconds,
            peers=tuple([PeerCluster(each.identifier, each.region, each.policy) for each in group if each != cluster]),
            is_ranged=not node.has_tables if node.slot.role == "full" else placement.layout != "full",
            survivor_position=placement.survivor_position if node.is_founder and len(voters) == 1 else None,
            local_member=None if local_member is None else member_setting(placement, local_member, hosts[node.host]),
        )

        # The node in charge of jobs delivers the streams of all regions.
        cluster = replace(
            cluster,
            streams=tuple([stream for each in group for stream in each.stream_orders.streams]),
            last_stream_number=max((each.last_stream_number for each in group), default=0),
        )

        # Only the founder makes a clone. All other nodes get their data from it, and may run immediately.
        status = cluster.status if node.is_founder and cluster.status in ("CREATING", "FAILED") else "ACTIVE"
        if status == "CREATING":
            cluster = replace(cluster, ranges=placement.source)
            if cluster.source is not None and (source := self._state.clusters.get(cluster.source.identifier)):
                keys = [each.kms_key for each in self._group(source.placement) if each.account == cluster.account]
                cluster = replace(cluster, source=replace(cluster.source, kms_keys=tuple(keys)))

        if placement.is_single:  # It keeps its tags, because the state has no other replica to be rebuilt from.
            return replace(cluster, status=status, streams=self._state.clusters[placement.key].streams)
        return replace(cluster, identifier=node.identifier, status=status, membership=membership, tags={}, receipts=())


def _moved_backups(state: State, region: str) -> Changes:
    """Move the records of all backups to a region. The API lists only those of the caller's region."""
    changes: Changes = {}
    for name, point in state.read(POINTS).items():
        if any(each.region != region for each in point.sources):
            sources = tuple([replace(each, region=region) for each in point.sources])
            changes[POINTS.name, name] = replace(point, sources=sources)
    return changes


def _has_skipped_members(before: Membership | None, after: Membership | None) -> bool:
    """Check whether a founder learns of two members together. It adds one at a time, so it may be an old disk image."""
    if before is None or after is None:
        return False
    return after.is_founder and len(before.members) == 1 and len(after.members) > 2


def _has_other_work(before: Membership, after: Membership) -> bool:
    """Check whether a node has other roles, or is a secondary gateway whose member has a successor on this host."""
    return before.roles != after.roles or after.local_member not in (None, before.local_member)


def _continues(old: Cluster, new: Cluster) -> bool:
    """Check whether a record is that of a founder which takes over the files of a member of an earlier journal."""
    before, after = old.membership, new.membership
    return before is not None and after is not None and after.survivor_position is not None


def _is_unknown(record: Cluster, placement: Placement) -> bool:
    """Check whether a node was added after this state of its placement, so that it may have the only current data."""
    own = record.membership
    if own is None or own.journal != placement.journal:
        return False
    if placement.is_single:
        return True
    if own.role == "storage" and own.is_ranged:
        return own.number > placement.last_extra or placement.layout == "full"
    return own.is_member and own.number > placement.last_number


def _address(record: Cluster) -> MemberSetting | None:
    return record.membership.own if record.membership is not None else None
