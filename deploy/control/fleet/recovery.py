"""Continues a fleet on the hosts that remain after it has lost a majority (`boreal fleet recover`).

    plan:     each survivor of a journal without a quorum stops, and says how far its log reaches
    confirm:  ONE change of the state removes the lost hosts, and gives each such journal a new name and one founder
    follow:   `nodes` switches the founder's record, and its next start makes it the only member (`node.recovery`)
              `fencing` stops the lost hosts if they return, and `repair` replicates the clusters once there are hosts

The change is the first of a new system cluster, unless the old one works. Nothing before it needs undoing, and all that
follows it is driven by the state, so the command and the hosts can be interrupted at any point.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import origins, restoration
from deploy.control.fleet.admission import removal
from deploy.control.fleet.commands import PLAN_RECOVERY, RECOVER, ClusterPlan, RecoveryPlan, RecoveryResult
from deploy.control.fleet.comparison import is_ready
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.fencing import RECOVERIES, Recovery
from deploy.control.fleet.identity import next_generation, restamped
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.placement import emptied, system_placement, with_node
from deploy.control.fleet.state import ADMISSIONS, GENERATION_SHIFT, Admission, Changes, Host, Node, Placement
from deploy.control.fleet.state_backup import LINEAGE, SavedState, new_name, read_saved_state
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.service.audit import record_action
from deploy.control.service.clusters import DATA_NAME, SYSTEM, Failure, Survey, SurveyOrder
from deploy.control.service.isolation import command_environment
from deploy.control.service.named_clusters import NAME_TAG
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.wake_file import HISTORY_NAME, is_unfit, read_position, read_wake_time
from deploy.server.backup.listing import exact_time
from journal.channel import Kind

logger = logging.getLogger(__name__)

POLL_SECONDS = 10.0
"""How long a request waits for its work. The caller then asks again, because a request has a time limit."""
RESULT_SECONDS = 10.0
"""How long the result of work is kept for a caller that has yet to ask again."""
TARGET_SECONDS_MAX = 15.0
"""How long the plan waits for an answer from the backup target, which may have been in a lost region."""
STOPPED_SECONDS_MAX = 120.0
"""How long a member stays stopped after its survey, unless a host connects. This saves the recovery a second stop."""
SURVEY_SECONDS_MAX = 600.0
START_SECONDS_MAX = 600.0
SURVEYS_MAX = 4
STARTS_MAX = 8
LOST = "no host with its tables has survived, and it has no usable backup"

_SURVEY = Kind[tuple[str, str, str], tuple[Survey | None]]("survey")
"""(identifier, journal, a backup to add its events to or "") gives the end of a member's journal once that is known."""
_START = Kind[tuple[str, str], bool]("start survivor")
"""Wakes the founder with this identifier and journal, and returns whether it can commit."""


class Recoverer:
    """Serves `boreal fleet recover`. The survivor with the first name decides, so concurrent commands cannot differ."""

    def __init__(self, context: HostContext) -> None:
        self._settings = context.settings
        self._control = context.control
        self._state = context.state
        self._links = context.links
        self._loads = context.loads
        self._names = context.names
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._jobs: dict[object, asyncio.Future[Any]] = {}
        self._latest: RecoveryPlan | None = None
        self._deciding = asyncio.Lock()  # The work of an interrupted command may still run when the next one begins.
        self._surveying, self._starting = asyncio.Semaphore(SURVEYS_MAX), asyncio.Semaphore(STARTS_MAX)
        self._threads = machine.thread_pool(restoration.THREADS_MAX)
        context.links.serve(PLAN_RECOVERY, self._serve_plan)
        context.links.serve(RECOVER, self._serve_recover)
        context.links.serve(_SURVEY, self._serve_survey)
        context.links.serve(_START, self._serve_start)

    def warnings(self) -> list[str]:
        """Describe the clusters that a recovery could not continue."""
        lost = [it.placement for it in self._state.clusters.values() if it.failure and it.failure.message == LOST]
        return [f"cluster {self._label(key)} is unavailable: {LOST}" for key in sorted(set(lost))]

    # ── requests ───────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def _coordinator(self) -> str:
        hosts = self._state.hosts
        up = filter(self._links.is_up, hosts)
        return min(up, key=lambda name: (hosts[name].is_draining, name), default=self._links.name)

    async def _serve_plan(self, is_forwarded: bool) -> tuple[RecoveryPlan | None]:
        if not is_forwarded and self._coordinator != self._links.name:
            return await self._links.call(self._coordinator, PLAN_RECOVERY, True)
        plan = await self._poll("plan", self._plan)
        self._latest = plan or self._latest
        return (plan,)

    async def _serve_recover(self, request: tuple[str, str]) -> tuple[RecoveryResult | None]:
        coordinator, wanted = request
        if coordinator != self._links.name:
            return await self._links.call(coordinator, RECOVER, request)
        if (plan := self._latest) is None or plan.id != wanted:
            raise Unavailable("the plan has been replaced, or its host has restarted; run the command again")
        return (await self._poll(wanted, partial(self._recover, plan)),)

    async def _serve_survey(self, request: tuple[str, str, str]) -> tuple[Survey | None]:
        return (await self._poll(request, partial(self._survey_here, *request)),)

    async def _poll[Result](self, key: object, work: Callable[[], Awaitable[Result]]) -> Result | None:
        """Start some work unless it is running, and return its result, or None if it needs more time."""

        async def run(job: asyncio.Future[Result | Exception]) -> None:
            try:
                job.set_result(await work())
            except Exception as error:  # the caller raises it
                job.set_result(error)
            await asyncio.sleep(RESULT_SECONDS)
            if self._jobs.get(key) is job:
                del self._jobs[key]

        if (job := self._jobs.get(key)) is None:
            job = self._jobs[key] = asyncio.get_running_loop().create_future()
            self._tasks.spawn(run(job))
        await asyncio.wait([job], timeout=POLL_SECONDS)
        if not job.done():
            return None

        self._jobs.pop(key, None)
        result: Result | Exception = job.result()
        if isinstance(result, Exception):
            raise result
        return result

    # ── the plan ───────────────────────────────────────────────────────────────────────────────────────────────────

    async def _plan(self) -> RecoveryPlan:
        async with self._deciding:
            return await self._make_plan(machine.secret_hex(8))

    async def _make_plan(self, plan_id: str) -> RecoveryPlan:
        """Decide what becomes of each cluster. Raise Unavailable if there is nothing to recover, or a host answers."""
        state, links = self._state, self._links
        if not state.version:
            raise Unavailable("no host that runs has a copy of the fleet's state; use `boreal fleet restore`")

        # The newest copy that any survivor or the backup target has is the one to continue.
        has_quorum = await self._has_system_quorum()
        notes = [] if has_quorum else await self._read_saved_state()
        if not await links.wait_until(
            lambda: state.version >= max(each.version for each in links.present.values()), POLL_SECONDS
        ):
            raise Unavailable("the hosts are still copying the fleet's state; try again")

        placements = [each for key, each in sorted(state.placements.items()) if key != SYSTEM]
        if has_quorum and not any(self._is_broken(each) and self._survivors(each) for each in placements):
            if not self._unreplicated():
                raise Unavailable("the fleet has a quorum, so there is nothing to recover; see `boreal status`")
            return RecoveryPlan(links.name, plan_id, state.version)  # an earlier run has made its change

        version, lost = state.version, self._lost()
        await self._require_silence(lost)
        clusters = await asyncio.gather(*map(self._plan_cluster, placements))
        survivors = [host for host in state.hosts.values() if host not in lost]
        shown = [replace(each, description=self._names.in_text(each.description)) for each in clusters if each]
        return RecoveryPlan(links.name, plan_id, version, lost, survivors, shown, notes, self._names.by_id())

    async def _has_system_quorum(self) -> bool:
        system = self._state.placements.get(SYSTEM)
        if system is not None and not self._links.has_quorum(system):
            return False

        # If most of its members can vote, a failure to answer is no reason to replace it.
        try:
            await self._control.refresh()
        except Unavailable:
            if system is None or not self._is_broken(system):
                raise
            return False
        return True

    async def _read_saved_state(self) -> list[str]:
        """Adopt the state in the backup target if that is later. Return a note if it cannot be read."""
        address, state = self._settings.backup_target, self._state
        refusal = ""
        try:
            if address:
                saved = await self._in_thread(read_saved_state, address, state.fleet_keys.text())
                if not (refusal := self._superseded_by(saved)) and state.has_generation_of(saved.rows[-1].version):
                    await self._control.adopt(saved.rows)
        except EXPECTED as error:
            return [f"the fleet's state in the backup target was not compared: {str(error) or 'no answer'}"]
        if refusal:
            advice = "use that fleet's hosts or, if they are lost too, `boreal fleet restore`"
            raise Unavailable(f"according to {self._settings.backup_address}, {refusal}; {advice}")
        return []

    def _superseded_by(self, saved: SavedState) -> str:
        """Return how the fleet has gone on without this host, or "". A recovery here would make a second fleet."""
        name, version = self._links.name, saved.rows[-1].version
        if version <= self._state.version:
            return ""
        if not self._state.has_generation_of(version):
            return "the fleet has already been restored or recovered elsewhere"
        own = [row.body for row in saved.rows if row.key == f"{ADMISSIONS.name}/{name}" and row.body]
        is_removed = any(msgspec.json.decode(body, type=Admission).removed_under for body in own)
        return f"host {name} has been removed from the fleet" if is_removed else ""

    async def _in_thread[Result](self, work: Callable[..., Result], *arguments: object) -> Result:
        return await asyncio.wait_for(machine.in_thread(self._threads, work, *arguments), TARGET_SECONDS_MAX)

    def _lost(self) -> list[Host]:
        return [host for name, host in sorted(self._state.hosts.items()) if name not in self._links.present]

    async def _require_silence(self, lost: Sequence[Host]) -> None:
        """Raise Unavailable if this host can open a connection to a lost host, or a survivor has one."""
        heard = set().union(*(each.hears for each in self._links.present.values()))
        admissions = self._state.read(ADMISSIONS)
        admitted = [host for host in lost if not admissions[host.name].removed_under]
        answers = await asyncio.gather(*[machine.in_thread(self._threads, restoration.answers, it) for it in admitted])
        for host, is_answering in zip(admitted, answers, strict=True):
            if is_answering or host.name in heard:
                raise Unavailable(
                    f"host {host.name} at {host.address} still answers, so it is not lost; let it connect, or switch "
                    "it off"
                )

    def _is_broken(self, placement: Placement) -> bool:
        """Check whether the loss of hosts has left a journal without a majority, which a standby needs too."""
        remaining = [node for node in placement.voters if node.host in self._links.present]
        votes = sum(self._has_sound_files(placement, node) for node in remaining)
        is_working = any(self._loads.of(node).is_ready for node in placement.all_nodes)  # after an unrecorded takeover
        return len(remaining) < len(placement.voters) and 2 * votes <= len(placement.voters) and not is_working

    def _has_sound_files(self, placement: Placement, node: Node) -> bool:
        """Check that a member is neither unfit nor damaged. Any other failure may pass, and is no reason to recover."""
        presence = self._links.present.get(node.host)
        condition = presence.condition(placement.key, node.number) if presence is not None else None
        return condition not in (NodeCondition.UNFIT, NodeCondition.DAMAGED)

    def _survivors(self, placement: Placement) -> list[Node]:
        return [node for node in placement.nodes if node.host in self._links.present]

    def _unreplicated(self) -> list[Placement]:
        placements = self._state.placements.values()
        return [it for it in placements if it.lacks_redundancy and self._state.clusters[it.key].status != "FAILED"]

    def _label(self, key: str) -> str:
        name = self._state.clusters[key].tags.get(NAME_TAG)
        return f"{name} ({key})" if name else key

    async def _plan_cluster(self, placement: Placement) -> ClusterPlan | None:
        """Choose the source with the most commits. Return None for a cluster that has nothing to lose."""
        cluster = self._state.clusters[placement.key]
        plan = ClusterPlan(placement.key, self._label(placement.key))
        if cluster.status == "FAILED" or not placement.nodes:
            return None
        if not self._is_broken(placement):
            return replace(plan, description="it has a quorum, loses nothing and is left alone")
        if cluster.status == "CREATING":  # `Repair.forgotten` decides once the hosts are removed
            description = "its restore starts again" if cluster.is_returning else "it is unfinished, and FAILS"
            return replace(plan, outcome="unfinished", description=description)

        # Of two members with the same commits, the one that is listed first continues.
        nodes = sorted(self._survivors(placement), key=lambda node: not self._has_sound_files(placement, node))
        surveying = asyncio.gather(*[self._survey(placement, node) for node in nodes])
        (address, archived), surveys = await asyncio.gather(self._find_backup(placement), surveying)
        found = list(zip(nodes, surveys, strict=True))
        notes = [f"its member on host {node.host} is of no use: {it.error}" for node, it in found if it.error]

        # A later leader's entries have later timestamps than those that an earlier one could not commit.
        usable = [(node, survey) for node, survey in found if not survey.error]
        unread = [(node, survey) for node, survey in usable if survey.obstacle]  # their timestamps are unknown
        usable.sort(
            key=lambda it: (0 if unread else it[1].commit_ts, it[1].position, it[0].state == "member"), reverse=True
        )
        notes += [f"its member on host {node.host} cannot be read at present: {it.obstacle}" for node, it in unread]
        whole = [(node, survey) for node, survey in usable if node.runs_sql and placement.layout != "ranged"]
        needs_key = bool(self._settings.backup_encrypt_to)

        # A member with all tables continues, unless it is stale and the hosts can read a backup that has more.
        is_stale = bool(whole) and archived.position > whole[0][1].position
        if whole and (needs_key or not is_stale):
            node, end = whole[0]
            notes += [f"its encrypted backup {address} has more, {_extent(archived)}"] * is_stale
            notes += [f"its backup was not compared: {archived.error}"] * bool(archived.error)
            description = f"continues from its member on host {node.host}, {_extent(end)}"
            return replace(plan, outcome="continued", node=node, end=end, description="; ".join([description, *notes]))

        # The backup from before an earlier recovery or restore is of another timeline, so it is only the last resort.
        if not address and (earlier := self._earlier_point(placement)) is not None:
            (address, archived), usable = await self._read_end(earlier.address, earlier), []
        notes += [f"its backup cannot be read at present: {archived.error}"] * bool(archived.error)
        if not address:
            return replace(plan, outcome="unavailable", description="; ".join([f"UNAVAILABLE: {LOST}", *notes]))

        # A witness or a member without tables cannot run the cluster, but may have commits that the backup lacks.
        plan = replace(plan, outcome="restored", backup=address, end=archived)
        # So may one that cannot be read at present, because its log can reach beyond the position of its last stop.
        unknown = [(node, it) for node, it in usable if it.obstacle]
        if ahead := unknown + [(node, it) for node, it in usable if it.position > archived.position]:
            plan = replace(plan, node=ahead[0][0], end=ahead[0][1])
        description = self._describe_restore(placement, plan)
        notes += ["each new host needs `boreal fleet restore --keys-only` for that"] * needs_key
        return replace(plan, description="; ".join([description, *notes]))

    def _describe_restore(self, placement: Placement, plan: ClusterPlan) -> str:
        regions = [slot.region for slot in placement.slots_of("full")]
        has_host = any(self._state.hosts[name].region in regions for name in self._links.present)
        when = "" if has_host else f" once {' or '.join(regions)} has a host"
        journal = f" and the journal on host {plan.node.host}" if plan.node is not None else ""
        extent = "" if plan.end.error and plan.node is None else f", {_extent(plan.end)}"
        return f"is restored{when} from its backup{journal}{extent}"

    def _growing_point(self, placement: Placement) -> RecoveryPoint | None:
        point = self._state.read(POINTS).get(placement.journal)
        return point if point is not None and point.is_growing else None

    def _earlier_point(self, placement: Placement) -> RecoveryPoint | None:
        """Return the backup of a cluster's previous journal, which stays open until the present one has its own."""
        points = [it for it in self._state.read(POINTS).values() if it.key == placement.key and it.is_growing]
        return next((each for each in points if each.identifier != placement.journal), None)

    async def _find_backup(self, placement: Placement) -> tuple[str, Survey]:
        """Return the address and the end of a cluster's backup. The address is empty if it has none that is usable."""
        point, own = self._growing_point(placement), self._settings.backup_address
        folder = placement.key if placement.is_single else f"fleet/{placement.journal}"
        return await self._read_end(point.address if point is not None else own and f"{own}/{folder}", point)

    async def _read_end(self, address: str, point: RecoveryPoint | None) -> tuple[str, Survey]:
        """Return the result of `_find_backup` for an address, and its record if it has one."""
        if not address or (point is not None and point.status == "EXPIRED"):
            return "", Survey()
        try:
            position, commit_ts = await self._in_thread(restoration.backup_end, address)
            has_start = bool(position) and await self._in_thread(restoration.has_start, address)
        except EXPECTED as error:  # Only a recorded backup is known to exist.
            return address if point is not None else "", Survey(error=str(error) or "no answer")
        lacks_erasure = point is not None and commit_ts < point.erased_us
        return (address, Survey(position, commit_ts)) if has_start and not lacks_erasure else ("", Survey())

    async def _survey(self, placement: Placement, node: Node, backup: str = "") -> Survey:
        """Ask a host how far its member reaches. Raise Unavailable if it does not answer, or runs an older release."""
        while True:
            [survey] = await self._links.call(node.host, _SURVEY, (node.identifier, placement.journal, backup))
            if survey is not None:
                return survey

    async def _survey_here(self, identifier: str, journal: str, backup: str) -> Survey:
        """Stop a member on this host, and run `survivor_process` on its files."""
        store, directory = self._store, self._store.directory(identifier)
        record = store.get(identifier)
        if record is None or record.membership is None or record.membership.journal != journal:
            return Survey(error="the host has no record of it")
        if is_unfit(directory):
            return Survey(error="its cluster had rejected it")
        if not (directory / DATA_NAME).exists():  # A cluster has no files until its first client.
            has_run = (directory / HISTORY_NAME).exists() or read_wake_time(directory) is not None
            return Survey(error="its data directory is missing" if has_run else "")

        # The lock keeps the record from being saved, which would let the member start again.
        async with store.lock(identifier):
            await self._supervisor.remove(identifier)
            limits = store.node_config(record).limits
            order = SurveyOrder(
                str(directory / DATA_NAME), limits.conflict_window_seconds, limits.transaction_bytes_max, backup
            )
            try:
                store.provide_backup_key(record)
                async with (
                    self._surveying,
                    asyncio.timeout(SURVEY_SECONDS_MAX),
                    command_environment(store.isolation, directory, record.owner, backup, writes=True) as environment,
                ):
                    line = msgspec.json.encode(order).decode() + "\n"
                    program = machine.Program("deploy.control.service.survivor_process", (), environment, line)
                    status, output = await machine.processes().run(program)
            except TimeoutError:
                survey = Survey(obstacle=f"reading it has taken more than {SURVEY_SECONDS_MAX:g} s")
            except EXPECTED as error:
                survey = Survey(obstacle=f"the process that reads it could not run: {error}")
            else:
                survey = _decode_survey(status, output)
            finally:
                if not backup:  # After it has applied entries that may not be committed, it must not vote again.
                    self._tasks.spawn(self._revive(identifier))

        return replace(survey, position=read_position(directory) or 0) if survey.obstacle else survey

    async def _revive(self, identifier: str) -> None:
        """Let a surveyed member run again, because the operator may decline and the other hosts may return."""
        record, present = self._store.get(identifier), set(self._links.present)
        await self._links.wait_until(lambda: self._links.present.keys() - present, STOPPED_SECONDS_MAX)
        async with self._store.lock(identifier):
            if record is not None and self._store.get(identifier) is record:
                await self._store.save(replace(record))
        self._links.notify()  # The holds of the hosts that have returned apply to it now.

    # ── the change ─────────────────────────────────────────────────────────────────────────────────────────────────

    async def _recover(self, plan: RecoveryPlan) -> RecoveryResult:
        """Carry out a plan unless that is done, and wait for its clusters. Raise Unavailable if it is outdated."""
        state = self._state
        async with self._deciding:
            is_done = any(each.version > plan.version for each in state.read(RECOVERIES).values())
            left_out = await self._commit(plan) if plan.lost and not is_done else []

        await self._control.spread()
        placements = self._unreplicated()
        continued = [each for each in placements if each.survivor_position is not None]
        failures = await asyncio.gather(*map(self._start, continued))
        await self._wait_for_system()
        restoring = [self._label(each.key) for each in placements if state.clusters[each.key].is_returning]
        sentences = [self._names.in_text(each) for each in (*left_out, *failures) if each]
        return RecoveryResult(failures.count(""), sentences, restoring)

    async def _commit(self, plan: RecoveryPlan) -> list[str]:
        """Make the change. Return a sentence for each cluster that it leaves as it is, for a later recovery."""
        state = self._state

        def require_current() -> None:
            if (state.version, self._lost()) != (plan.version, plan.lost):
                raise Unavailable("the fleet has changed since the plan was made; run the command again")

        # The backups get their last commits first, because a restore may begin as soon as the state says so.
        require_current()
        await self._require_silence(plan.lost)
        failures = await asyncio.gather(*map(self._complete_backup, plan.clusters))
        plan = replace(plan, clusters=[it for it, failure in zip(plan.clusters, failures, strict=True) if not failure])

        async def commit() -> None:
            require_current()
            await self._control.commit(self._changes(plan, state.version + 1))

        if await self._has_system_quorum():
            await self._control.transact(commit)
        else:
            version = next_generation(state)
            changes = self._changes(plan, version)
            system = system_placement(version >> GENERATION_SHIFT, self._links.name, state.member_count)
            rows = await restamped(state, version, changes | {("placement", SYSTEM): system})
            require_current()
            await self._control.adopt(rows)

        details = {"lost": " ".join(self._names.of_all(host.name for host in plan.lost))}
        logger.warning("the fleet continues without the hosts %s", details["lost"])
        await asyncio.to_thread(record_action, self._settings.directory, "RecoverFleet", details)
        return list(filter(None, failures))

    async def _complete_backup(self, plan: ClusterPlan) -> str:
        """Add a member's last commits to the backup if that is planned. Return "", or a sentence about the failure."""
        if plan.outcome != "restored" or plan.node is None:
            return ""

        # A member that the plan could not read has not been compared with the other survivors, so it needs a new plan.
        placement = self._state.placements[plan.key]
        survey = plan.end if plan.end.obstacle else await self._survey(placement, plan.node, plan.backup)
        if not (reason := survey.error or survey.obstacle):
            return ""
        return (
            f"cluster {plan.label} was not recovered, because its member on host {plan.node.host} could not add its "
            f"last commits to the backup: {reason}"
        )

    def _changes(self, plan: RecoveryPlan, version: int) -> Changes:
        """Return the one change that carries out a plan, given the version that it will have."""
        state, survivors = self._state, tuple(host.name for host in plan.survivors)

        # `Repair.forgotten` deletes the lost hosts once no cluster with a quorum has a member there.
        changes: Changes = {("host", host.name): replace(host, is_draining=True) for host in plan.lost}
        for name, admission in state.read(ADMISSIONS).items():
            if name not in survivors:
                removed = removal(state, name).get((ADMISSIONS.name, name), admission)
                changes[ADMISSIONS.name, name] = replace(removed, is_fenced=True)

        changes |= origins.leak(state, plan.lost[0].name)  # as after `boreal fleet remove`

        # Under a new name, the fleet takes the backup targets away from the lost hosts.
        recovery = Recovery(version, survivors, tuple(sorted({host.region for host in plan.lost})))
        changes[RECOVERIES.name, str(version)] = recovery.signed(state.fleet_keys.current)
        changes[LINEAGE.name, new_name()] = len(state.read(LINEAGE))

        for each in plan.clusters:
            if each.outcome in ("continued", "restored", "unavailable"):
                changes |= self._cluster_changes(each)
        return changes

    def _cluster_changes(self, plan: ClusterPlan) -> Changes:
        """Give a cluster a journal that no old member can join, and that has a new folder in the backup target."""
        old, first = self._state.placements[plan.key], self._state.clusters[plan.key]
        group = [first, *(self._state.clusters[each] for each in first.peers)]
        new = replace(emptied(old), is_recovered=True, last_extra=old.last_extra)

        if plan.outcome == "continued":
            assert plan.node is not None
            new = with_node(new, plan.node.host, plan.node.slot, is_founder=True)
            new = replace(new, survivor_position=plan.end.position)
            records = restoration.with_new_streams(group)
        elif first.status == "DELETING":  # It was only waiting for its last backup.
            return {("cluster", each.identifier): None for each in group} | {("placement", plan.key): None}
        else:
            failure = Failure("INTERNAL_ERROR", LOST) if plan.outcome == "unavailable" else None
            records = restoration.returning(group, plan.backup, self._growing_point(old), failure)
        return {("cluster", each.identifier): each for each in records} | {("placement", plan.key): new}

    async def _start(self, placement: Placement) -> str:
        """Wait until a continued cluster can commit. Return "", or a sentence that says why it cannot."""
        node, reason = placement.nodes[0], "it is not ready"
        async with self._starting:
            deadline = machine.monotonic() + START_SECONDS_MAX
            while machine.monotonic() < deadline and placement.key in self._state.placements:
                try:
                    if await self._links.call(node.host, _START, (node.identifier, placement.journal)):
                        return ""
                except Unavailable as error:
                    reason = str(error)
                    if not self._links.can_run(node.host, placement):
                        break
                await asyncio.sleep(0.2)
        return f"cluster {placement.key} does not run on host {node.host}: {reason}"

    async def _wait_for_system(self) -> None:
        """Wait until the new system cluster has the state, so that hosts can join. Raise Unavailable."""
        deadline = machine.monotonic() + START_SECONDS_MAX
        while True:
            try:
                return await self._control.refresh()
            except Unavailable:
                if machine.monotonic() > deadline:
                    raise

    async def _serve_start(self, request: tuple[str, str]) -> bool:
        identifier, journal = request
        record = self._store.get(identifier)
        if record is None or record.membership is None or record.membership.journal != journal:
            return False
        async with self._supervisor.awake(identifier):
            return await is_ready(self._store.directory(identifier))


def _decode_survey(status: int, output: bytes) -> Survey:
    """Return the result of `survivor_process`. Its failure says nothing about the files, and stops no other cluster."""
    if status:
        return Survey(obstacle=f"the process that reads it has exited with status {status}")
    try:
        return msgspec.json.decode(output, type=Survey)
    except msgspec.DecodeError as error:  # A tenant may have taken over the process.
        return Survey(obstacle=f"the process that reads it has given an invalid answer: {error}")


def _extent(end: Survey) -> str:
    if end.obstacle:
        return "with all that it has, once it can be read"
    if not end.position:
        return "EMPTY, because that has never had a commit"
    return f"up to position {end.position} of {exact_time(end.commit_ts)}"
