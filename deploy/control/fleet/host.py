"""The composition root of a host's part in its fleet."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import first_host, moves, ranged_clones, restoration
from deploy.control.fleet.absence import absence_obstacle, with_stopping
from deploy.control.fleet.account_requests import AccountRequests
from deploy.control.fleet.admission import HostAdmission, JoinError
from deploy.control.fleet.audit_replication import AuditReplicator
from deploy.control.fleet.clocks import FleetClock
from deploy.control.fleet.commands import DRAIN, FIND_HOST, PUBLISH, REMOVE, RESTART, STATUS, FleetStatus
from deploy.control.fleet.comparison import Comparison, is_ready
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.control import Control
from deploy.control.fleet.credentials import Credentials
from deploy.control.fleet.diagnostics import Diagnostics
from deploy.control.fleet.dns_cache import DnsCache
from deploy.control.fleet.erasure_requests import ErasureRequests
from deploy.control.fleet.fencing import Fence
from deploy.control.fleet.growth import Growth
from deploy.control.fleet.host_keys import JOIN, LINK, PROXY
from deploy.control.fleet.identity import check_host_key, own_host
from deploy.control.fleet.links import Links, Presence, Unavailable, known_addresses, shared_settings
from deploy.control.fleet.loads import Loads
from deploy.control.fleet.member_orders import MemberOrders
from deploy.control.fleet.monitor import FleetMonitor
from deploy.control.fleet.nodes import LocalNodes
from deploy.control.fleet.operator_api import OperatorApi
from deploy.control.fleet.placement import drain_obstacle
from deploy.control.fleet.port import FleetPort
from deploy.control.fleet.proxy import Proxy
from deploy.control.fleet.recovery import Recoverer
from deploy.control.fleet.registry import Registry
from deploy.control.fleet.repair import Repair
from deploy.control.fleet.restore_requests import RestoreRequests
from deploy.control.fleet.rotation import KeyRotation
from deploy.control.fleet.routes import Routes
from deploy.control.fleet.set_aside import SetAside
from deploy.control.fleet.state import ADMISSIONS, MEMBERS, Changes, Host, State
from deploy.control.fleet.state_backup import StateBackup
from deploy.control.fleet.status import DIFFERENCES, FULL_DISK, IS_READY, WARNINGS, StatusJudge, backup_warnings
from deploy.control.fleet.takeover import Takeover
from deploy.control.fleet.tasks import QUIET_SECONDS, RESTING_SECONDS, Tasks
from deploy.control.fleet.trust import JOIN_HINT, REMOVED, Trust
from deploy.control.fleet.usage_exchange import exchange_usage
from deploy.control.service.api import AwsService, Calls
from deploy.control.service.audit import Replication, record_action
from deploy.control.service.audit_store import AuditStore
from deploy.control.service.backups import BackupScope
from deploy.control.service.clusters import DATA_NAME, SYSTEM, Cluster, ClusterStore
from deploy.control.service.lifecycle import Lifecycle
from deploy.control.service.maintenance import Maintenance
from deploy.control.service.metering import Metering
from deploy.control.service.monitor import Monitor
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.operations import Records
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.supervisor import Destinations, Hooks, Supervisor
from deploy.control.service.tables import Tables
from deploy.server.config import ConfigError
from deploy.server.data.disk_space import default_reserve_bytes
from deploy.server.sandbox.faults import Faults, FaultyNetwork, SkewedClock
from journal.channel import SILENT_SECONDS
from journal.environment import Network, WallClock
from journal.errors import HistoryDiffers

logger = logging.getLogger(__name__)

PUBLISH_SECONDS = 1.0
CATCH_UP_SECONDS_MAX = 3.0
"""How long a host that restarts looks for revocations that it has missed before it serves clients."""
WAKING_SECONDS = 15.0
"""For this long, a node that wakes does not make its host `starting`, unless the host was that young itself."""
CONNECT_SECONDS_MAX = 1.0
"""How long it then waits for the remaining hosts, whose members may have more than its own."""
JOIN_WARNING_SECONDS = 15.0


class FleetHost:
    """A host's part in its fleet. The constructor raises ConfigError if the host cannot join.

    Args:
        host_count: If given, `join` also waits for this many hosts, and until the system cluster is replicated.

    Attributes:
        on_certificates: Called when the host's certificate needs new regions or CAs.
        restart_wanted: Set when an operator has asked for a restart, and the fleet can bear it.
    """

    def __init__(
        self,
        settings: ServiceSettings,
        store: ClusterStore,
        supervisor: Supervisor,
        lifecycle: Lifecycle,
        maintenance: Maintenance,
        host_count: int = 0,
    ) -> None:
        self.on_certificates: Callable[[], None] = lambda: None
        self.restart_wanted = asyncio.Event()
        self._is_leaving = False
        self._certified: object = None
        self._host_count = host_count
        self._started_at = machine.monotonic()
        self._settings = settings
        self._store = store
        self._supervisor = supervisor
        self._lifecycle = lifecycle
        self._maintenance = maintenance

        # The host must know who it is, and how to reach its fleet, before it may announce anything.
        state = self._state = State(settings.directory, settings.read_fleet_key())
        own = self._own = _identify(settings, state)

        # The parts of the context.
        trust, tasks = Trust(settings.directory, state), Tasks()
        self._tasks = tasks
        self._faults = Faults(Path(settings.faults_file), ()) if settings.faults_file else None
        network, host_clock = _surroundings(self._faults)
        dns = self._dns = DnsCache(network)
        presence = Presence(own.name, (own.address, own.port), shared_settings(settings), state.version)
        links = self._links = Links(presence, trust.contexts, tasks, dns, trust.refusal, state.hosts)
        links.announce(cores=machine.cores(), moved_at=own.moved_at)
        self.clock = FleetClock(settings.directory, host_clock, state, links, tasks)
        control = self._control = Control(state, links, tasks, store.directory(SYSTEM) / DATA_NAME, store.accounts)
        loads = self._loads = Loads(links, tasks, supervisor)
        routes = self._routes = Routes(state, links, dns, tasks, supervisor)
        context = HostContext(settings, state, control, links, routes, loads, tasks, store, supervisor)
        self.names = context.names
        links.describe = self.names.in_text
        links.announce(started_at=machine.wall_seconds(), api=(settings.api_address, settings.api_port))

        # Quotas and the bill.
        self.tables: Tables = control
        store.accounts.clusters = state.clusters
        store.may_encrypt_backups = lambda: all(each.has_backup_keys for each in state.hosts.values())
        self.metering = Metering(settings, store, supervisor, lifecycle, control)
        exchange_usage(state, links, self.metering)

        # Which hosts are trusted. New rows must reach `trust` before the nodes' credentials are derived from it.
        save_trust = tasks.repeat("store the hosts' admissions", trust.save)
        control.on_rows += [lambda _: trust.update(), lambda _: save_trust()]
        trust.on_change.append(lambda _: links.close_refused())
        admission = self._admission = HostAdmission(context, trust)
        self._rotation = KeyRotation(context, self._is_system_steward)

        # The loops that keep this host's nodes, and the placements of which it is the steward, in order.
        orders = MemberOrders(context)
        self._nodes = LocalNodes(context, lifecycle, trust)
        control.need_system = self._nodes.need_system
        self._repair = Repair(context, orders, self.metering.file_bytes)
        self._comparison = Comparison(context)
        self._set_aside = SetAside(context)
        self._takeover = Takeover(context, orders)
        self._growth = Growth(context, self._repair)
        self._recoverer, self.fence = Recoverer(context), Fence(context)
        self._create_api_parts(context)

        # What arrives from clients and other hosts.
        proxy = self._proxy = Proxy(context, trust.contexts[1])
        self.destinations: Destinations = proxy
        handlers = {LINK: trust.guard(links.endpoint.admit), PROXY: trust.guard(proxy.serve)}
        handlers |= {own.name: handlers[LINK], JOIN: (admission.tls, admission.serve_join)}
        self._port = FleetPort(context, handlers, self._nodes.find)
        self._serve_requests(links)
        moves.serve_sightings(context)

        self._publish_soon = tasks.repeat("publish this host's changes", self._publish, PUBLISH_SECONDS)
        self._nodes.on_new_directory = self._publish_soon
        control.on_rows.append(lambda _: self._connect())

    def _create_api_parts(self, context: HostContext) -> None:
        """Create what the API and the backups need from the fleet."""
        settings = context.settings
        self._judge = StatusJudge(context, self._repair)
        self.monitor: Monitor = FleetMonitor(
            context, self._maintenance, self._own_problems, self._judge.problems, self._differences
        )
        self._registry = Registry(context, self.monitor)
        self.calls: Calls = self._registry
        self.records: Records = self._registry
        self.guard: Callable[[AwsService], AwsService] = self._registry.guard

        # Most parts for the operator's requests only register their handlers.
        self.operator = OperatorApi(context, self._registry)
        Credentials(context, self._admission, self._publish_now)
        RestoreRequests(context, self._registry, self._lifecycle)
        AccountRequests(context, self._registry, self.metering)
        Diagnostics(context)

        self.audit_replication: Replication = AuditReplicator(
            AuditStore(settings.directory, settings.audit_bytes_max), context.links, context.tasks
        )
        self._state_backup = StateBackup(context, self._is_steward, self._registry.save)
        self.backup_scope: BackupScope = self._state_backup
        ErasureRequests(context, self._state_backup)

    def start(self, sockets: Sequence[machine.Socket]) -> None:
        """Start the supervisor and all background work, accept other hosts on `sockets`, and connect to them."""
        hooks = Hooks(
            destinations=self._proxy,
            admit=self.metering.admit,
            limits=self.metering.limits,
            applied_by=self._comparison.applied_by,
            addresses=self._routes.node_addresses,
            on_demand=self._nodes.announce_demand,
            on_login=self._proxy.note_login,
            on_metered=self.metering.note,
            on_stream_message=self._lifecycle.streams.receive,
        )
        self._supervisor.start(hooks)

        if self._faults is not None:
            self._tasks.spawn(self._faults.run())
        self._tasks.start()
        self._comparison.start()
        self._tasks.spawn(self._port.listen(sockets, self._own, self._dns))

        # The presence changes with each commit, and with each demand.
        self._links.on_change.append(self._tasks.stay_active)
        self._connect()

    def _serve_requests(self, links: Links) -> None:
        links.serve(STATUS, self._status)
        links.serve(FIND_HOST, self._find_host)
        links.serve(RESTART, self._restart)
        links.serve(REMOVE, self._remove)
        links.serve(DRAIN, self._drain)
        links.serve(PUBLISH, self._publish_now)
        links.serve(WARNINGS, self._warnings)
        links.serve(DIFFERENCES, self._differences)
        links.serve(FULL_DISK, lambda _: self.metering.full_disk())
        links.serve(IS_READY, self._is_ready)

    async def join(self) -> None:
        """Return when the fleet knows this host, and the host has what the connected hosts know. Raise JoinError."""
        links, state, name = self._links, self._state, self._own.name

        def is_current() -> bool:
            if links.is_removed:
                raise JoinError(f"this host {REMOVED}")
            newest = max(each.version for each in links.present.values())
            return name in state.hosts and links.present[name].applied_version >= newest

        # Its first client must find the host's new ports and all its earlier clusters. Others wait for a quorum later.
        while state.is_alone and await self._publish():
            pass

        has_peer = links.wait_until(lambda: len(links.present) >= min(len(state.hosts), 2), CATCH_UP_SECONDS_MAX)
        await asyncio.gather(has_peer, self.fence.check_at_start())
        await links.wait_until(lambda: links.present.keys() >= state.hosts.keys(), CONNECT_SECONDS_MAX)
        seconds_max = CATCH_UP_SECONDS_MAX if name in state.hosts else JOIN_WARNING_SECONDS
        while not await links.wait_until(is_current, seconds_max) and name not in state.hosts:
            reason = "its system cluster has not answered" if len(links.present) > 1 else links.problem
            logger.warning("waiting to join the fleet: %s", reason or "no seed has answered")
        with contextlib.suppress(TimeoutError, Unavailable):  # it continues in the background
            await asyncio.wait_for(self._comparison.compare(), CATCH_UP_SECONDS_MAX)
        self._proxy.caught_up.set()

        def is_complete() -> bool:
            member_count = sum(node.state == "member" for node in state.placements[SYSTEM].nodes)
            return sum(map(links.is_up, state.hosts)) >= self._host_count and member_count >= MEMBERS

        while self._host_count and not await links.wait_until(is_complete, 2 * JOIN_WARNING_SECONDS):
            logger.warning("waiting for the other hosts, of which %d are connected", len(links.present) - 1)

    async def run_until_superseded(self) -> None:
        """Raise HostIsCopy when a later copy of this host's directory has taken its place."""
        while (successor := self._links.successor) is None:
            await self._links.wait_until(lambda: self._links.successor, RESTING_SECONDS)

        # Its members have the identities of the successor's, so they get no time to finish anything.
        self._supervisor.hold(frozenset())
        machine.processes().kill_all_nodes()
        raise moves.mark_as_copy(self._settings.directory, successor)

    async def leave(self) -> None:
        """Tell the other hosts to send no more clients, and wait for their standbys to take this host's votes."""
        self._is_leaving = True
        self._links.announce(is_stopping=True)

        # Only members that run can hand over their votes and their leadership.
        await self._supervisor.resume([each.identifier for each in self._store.all()])
        await asyncio.gather(self._takeover.wait_for_standbys(), self.audit_replication.spread())

    async def close(self) -> None:
        """End all connections and background work."""
        await self._links.endpoint.close()
        await self._tasks.close()
        self._dns.close()
        self._state.close()

    def _connect(self) -> None:
        self._links.connect_to(known_addresses(self._settings, self._state) - {(self._own.address, self._own.port)})
        self._publish_soon()
        if self._certified != (certified := (self.calls.regions, self._state.fleet_keys, self._state.rotation)):
            self._certified = certified
            self.on_certificates()

    def _changes(self) -> Changes:
        known = self._state.hosts.get(self._own.name)
        own = replace(self._own, is_draining=known is not None and known.is_draining)
        changes = self._nodes.contributions() | self._takeover.changes() | self._repair.forgotten()
        changes = restoration.progress(self._settings, self._state, self._links, self._store) | changes
        changes = ranged_clones.progress(self._state, self._links, self._store) | changes
        if known is not None and known.moved_at > own.moved_at:
            self._links.yield_to((known.address, known.port))
        if self._links.successor is not None:
            return {}
        if own != known:
            changes["host", own.name] = own

        # A host that joins finds the others by their admissions.
        admission, address = self._state.read(ADMISSIONS).get(own.name), f"{own.address}:{own.port}"
        if own.moved_at and admission is not None and admission.address != address:
            changes[ADMISSIONS.name, own.name] = replace(admission, address=address)
        return changes | self.names.changes(own.name, self._settings)

    @property
    def _is_quiet(self) -> bool:
        """Check whether no node runs in the fleet, and all hosts are there. Periodic steps then slow down."""
        if self._supervisor.demanded or self._loads.by_host[self._own.name]:
            return False
        present = self._links.present
        is_in_use = any(each.demanded or each.needs_system for each in present.values())
        return self._state.is_alone or (not is_in_use and self._state.hosts.keys() <= present.keys())

    async def _publish(self) -> bool:
        """Announce this host's condition, and commit its changes. Return whether it had any."""
        self._tasks.resting_seconds = RESTING_SECONDS if self._state.is_alone else QUIET_SECONDS
        if not self._is_quiet:
            self._tasks.stay_active()

        self._links.announce(is_outdated=self._control.is_outdated or self._nodes.has_outdated_keys)
        self._nodes.announce_conditions(self._maintenance.damaged)
        self._nodes.announce_demand()  # The need for the system cluster ends with time.
        total, free = machine.disk_usage(self._settings.directory)
        free -= free % 2 ** max(free.bit_length() - 4, 0)
        self._links.announce(free_bytes=free, total_bytes=total, reserve_bytes=default_reserve_bytes(total))
        if self._links.is_removed:
            await self._nodes.stop_all()
            raise Unavailable(f"this host {REMOVED}. {JOIN_HINT}")
        if not self._state.version:
            return False

        await first_host.adopt_records(self._settings.directory, self._control)
        has_changes = bool(self._changes())
        if has_changes:
            await self._control.transact(lambda: self._admission.commit(self._changes()))
        return has_changes

    async def _publish_now(self, _: bool) -> list[str]:
        await self._publish()
        await self.audit_replication.spread()
        return self.names.of_all(await self._control.spread())

    async def _find_host(self, wanted: str) -> str:
        return self.names.find(wanted).name

    async def _remove(self, wanted: str) -> list[str]:
        status = await self._status(True)
        return await self._admission.remove(wanted, lambda name: absence_obstacle(status, name, is_final=True))

    async def _restart(self, _: bool) -> bool:
        status = await self._survey()
        if obstacle := absence_obstacle(status, self._own.name):
            raise Unavailable(obstacle)

        # The others must know immediately, so that none of them accepts a restart that counts on this host.
        if self._links.present[self._own.name].is_stopping:
            raise Unavailable(f"host {self._own.name} is already stopping")
        self._links.announce(is_stopping=True)
        try:
            await self._confirm_restart(status)
        except BaseException:
            self._links.announce(is_stopping=self._is_leaving)
            raise
        logger.info("restarting at the operator's request")
        try:
            await asyncio.to_thread(record_action, self._settings.directory, "RestartHost", {"host": self._shown_name})
        finally:  # A host that has announced its stop takes no clients, even if its caller has gone.
            self.restart_wanted.set()
        return True

    async def _confirm_restart(self, status: FleetStatus) -> None:
        """Raise Unavailable if another host has begun to stop at the same time, and the fleet cannot spare both."""
        links = self._links

        # A host that has decided before it heard of this one has said so before it answers any request.
        async def is_staying(name: str) -> bool:
            try:
                await asyncio.wait_for(links.call(name, DIFFERENCES, True), SILENT_SECONDS)
            except Unavailable, TimeoutError:
                return False
            return links.is_up(name)

        others = [name for name in links.present if name != links.name]
        answers = await asyncio.gather(*map(is_staying, others))
        stopping = [name for name, stays in zip(others, answers, strict=True) if not stays]
        if obstacle := absence_obstacle(with_stopping(status, stopping), links.name):
            raise Unavailable(obstacle)

    @property
    def _shown_name(self) -> str:
        return self.names.of(self._own.name)

    async def _drain(self, request: tuple[str, bool]) -> bool:
        wanted, is_draining = request

        async def work() -> str:
            host = self.names.find(wanted)

            # A drain that cannot finish would only keep new clusters out of the region.
            if is_draining and self._links.is_up(host.name) and (why := drain_obstacle(self._state, host.name)):
                raise Unavailable(why)
            await self._control.commit({("host", host.name): replace(host, is_draining=is_draining)})
            return self.names.of(host.name)

        name = await self._control.transact(work)
        action = "DrainHost" if is_draining else "CancelDrain"
        await asyncio.to_thread(record_action, self._settings.directory, action, {"host": name})
        return True

    def _is_steward(self, record: Cluster) -> bool:
        placement = self._state.placements.get(record.placement)
        node = self._repair.steward(placement) if placement is not None else None
        return node is not None and node.identifier == record.identifier

    def _is_system_steward(self) -> bool:
        return self._state.is_alone or self._repair.steward(self._state.placements[SYSTEM]) is not None

    async def _status(self, _: bool) -> FleetStatus:
        # The survey outlasts the connections to silent hosts, so the request for tokens does not wait for those too.
        status = await self._survey()
        status.warnings.extend(map(self.names.in_text, await self._admission.tokens.warnings()))
        return status

    async def _survey(self) -> FleetStatus:
        """Return the status without the tokens. Nothing is awaited after the survey, so `_restart` can rely on it."""
        self._tasks.stay_active()
        hosts, problems = await self._judge.survey()
        warnings = self._admission.warnings() + self._rotation.warnings()
        awake = sorted({key for presence in self._links.present.values() for key in presence.awake})
        warnings += backup_warnings(self._state.hosts.values())
        warnings += self._recoverer.warnings()
        placements, backup_bytes = list(self._state.placements.values()), self.metering.backups.used_bytes()
        return self._judge.completed(FleetStatus(hosts, placements, awake, problems, warnings, backup_bytes))

    async def _warnings(self, _: bool) -> list[str]:
        locked = sorted(self._nodes.locked())
        keys = [f"the KMS key of {len(locked)} cluster(s) is inaccessible, such as {locked[0]}"] if locked else []
        if kept := self._set_aside.unknown():
            keys.append(
                f"the files of {len(kept)} removed member(s) cannot be compared with their clusters, such as "
                f"{kept[0]}; delete them unless hosts have run from old disk images"
            )
        if crashing := self._supervisor.nodes_where(lambda it: it is NodeCondition.CRASHING):
            keys.append(f"{len(crashing)} node(s) keep crashing while they serve clients, such as {min(crashing)}")
        if stuck := self._growth.obstacles:
            keys.append(
                f"{len(stuck)} cluster(s) cannot outgrow their hosts, such as {min(stuck)}: {stuck[min(stuck)]}"
            )
        if failed := [name for name, load in self._loads.by_host[self._own.name].items() if load.has_archive_error]:
            keys.append(f"{len(failed)} cluster(s) cannot update their archives, such as {min(failed)}; see the log")
        if self._state_backup.error:
            keys.append(f"the backup of the fleet's state has failed: {self._state_backup.error}")
        keys += self.clock.warnings()
        return self._maintenance.warnings + keys + restoration.warnings(self._store) + self.metering.warnings()

    async def _differences(self, _: bool) -> list[str]:
        found = [f"{each} has changes that the fleet has lost" for each in self._state.all_set_aside()]
        if kept := self._set_aside.differing():
            found.append(f"{len(kept)} member(s) have commits that their clusters lack, such as {kept[0]}")
        if self._control.differs_from:
            found.append(f"its copy of the fleet's state differs from that of host {self._control.differs_from}")
        return [f"host {self._own.name}: {each}. {HistoryDiffers.next_step}" for each in found]

    async def _own_problems(self) -> list[str]:
        found = filter(None, [await self.metering.full_disk(), *await self._warnings(True)])
        return [f"host {self._own.name}: {each}" for each in found] + await self._differences(True)

    async def _is_ready(self, _: bool) -> bool:
        """Check whether all nodes on this host have caught up, and those that should run have a quorum."""
        self._nodes.need_system()
        if not await self._comparison.is_current():
            return False

        # A member that was behind may have failed just now.
        self._nodes.announce_conditions(self._maintenance.damaged)
        has_started = self._links.present[self._own.name].has_been_ready
        started_at = self._started_at + (0 if has_started else WAKING_SECONDS)
        for identifier, held_at in self._nodes.held.items():
            if self._supervisor.is_silent(identifier):
                return False  # Its sessions hang, even if it has only just been woken.
            since = max(held_at, self._supervisor.stopped_at(identifier))
            if since > max(started_at, machine.monotonic() - WAKING_SECONDS) and identifier != SYSTEM:
                continue  # on a busy host, some cluster is always waking, restarting or being deleted
            if self._supervisor.condition(identifier).is_excused or self._nodes.is_joining(identifier):
                continue  # The status reports these as conditions of their clusters.
            if not await is_ready(self._store.directory(identifier)) and identifier in self._nodes.held:
                return False

        # From now on the status no longer takes a node that is behind for a sign that this host is starting.
        self._links.announce(has_been_ready=True)
        return True


def _identify(settings: ServiceSettings, state: State) -> Host:
    """Return this host's record. Raise ConfigError if it cannot find its fleet, or lacks its key."""
    if not known_addresses(settings, state):
        refusal = ConfigError("this host has no copy of its fleet's state, and fleet_seeds is empty")
        refusal.next_step = "Set fleet_seeds to the ADDRESS:PORT of a host of the fleet."
        raise refusal
    own = own_host(settings, may_move=state.is_alone)
    check_host_key(settings.directory, own.name, state)
    return own


def _surroundings(faults: Faults | None) -> tuple[Network, WallClock]:
    """Return the host's network and clock, with any injected faults."""
    environment = machine.environment()
    if faults is None:
        return environment.network, environment.clock
    return FaultyNetwork(environment.network, faults), SkewedClock(faults)
