"""Starts the process of a cluster on demand, and ends it when it is idle.

    asleep ──a client, or work is due──▶ starting ──Status──▶ serving ──idle, or evicted──▶ retiring ──exit──▶ asleep
                                                                ▲─────────────a client logged in───┘

Clients are handed over only in the phase `serving`. In other phases they wait here, so a client that races a cluster's
falling asleep is served by the next process. Every decision is made in `_schedule`, which runs after each change and
sets one timer. With all clusters asleep and no work due, nothing runs.

A node of a replicated cluster has *demand* while it has a caller, a session, idle time or due work. The fleet then
*holds* the cluster's nodes on all hosts. A hold keeps a node running but gives it no demand, so holds form no cycle.
A node with idle sessions pauses instead of exiting (`cluster_process`), and then counts only against the memory limit.
So does a *forwarder*: the process of a stopped node that still has the clients of `moved_sessions`.

For most of its idle time, a member's demand is *suspended*. The fleet then only *keeps* the cluster's nodes: they
pause, with their connections and their leader, and the next hold ends that. The cluster still counts as awake.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Collection, Container
from dataclasses import dataclass, field
from typing import Protocol

from msgspec.structs import replace

from deploy.control import machine
from deploy.control.service.accounts import Accounts
from deploy.control.service.activity import ClusterActivity
from deploy.control.service.channel import (
    MOVES_MAX,
    Activity,
    Cancel,
    Client,
    Demand,
    Evacuate,
    Leave,
    Limits,
    Locked,
    LoggedIn,
    Message,
    Metered,
    Move,
    NodeLoad,
    PeerSocket,
    Reload,
    Reroute,
    Shed,
    Sleep,
    Start,
    Status,
    Stopped,
    Upload,
    Wake,
)
from deploy.control.service.child import Child
from deploy.control.service.clusters import SYSTEM, Cluster, ClusterStore, cluster_of, peer_endpoint
from deploy.control.service.detours import Detours, NodeAddresses
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.streams import Grant, GrantWanted, StreamOrders, StreamReport
from deploy.control.service.wake_file import JOBS_NAME, LAG_NAME, is_unfit, read_wake_time
from frontend.errors import SqlError
from frontend.wire.cancellation import NODE_MAX, NODE_SHIFT
from journal.proposals.transaction_ids import LEASED_NODES
from journal.settings import AppliedBy

logger = logging.getLogger(__name__)

STARTING_BYTES = 32 << 20
"""The least memory that a process counts for, so that a new one has room to grow."""
SILENT_SECONDS_MAX = 60.0
"""A process that has started is killed if it sends no heartbeat, or does not stop, within this time."""
PAUSE_SECONDS = (0.1, 30.0)
"""The (first, longest) pause before a cluster that has failed is started again. Each failure doubles it."""
NEEDED_PAUSE_SECONDS_MAX = 4.0
"""The longest pause while a client or another member waits. The cause, such as a full disk, may end at any time."""
FAILURES_HIDDEN = 2
"""Clients wait through the pauses after this many failures in a row. During later pauses they get an error."""
HELD_MEMORY_FACTOR = 1.5
"""Held nodes are started until all processes together use this multiple of `awake_bytes_max`."""
PEER_SECONDS_MAX = 1.0
"""How long a peer's connection waits for a process. It may arrive before the hold that starts one."""
RESUME_SECONDS_MAX = 2.0
RESUMING_SECONDS = 1.5
"""How long the members of a paused cluster take to confirm their leader, and to report that they are ready."""
LATE_SECONDS = 5.0
"""A process that has sent no heartbeat for this long is reported as not ready."""
FORWARDERS_MAX = 8
"""Limit on the forwarders of one cluster. Each further one ends the sessions of the oldest."""
MOVED_KEYS_MAX = 10_000
_FULL_RETRY_SECONDS = 0.02


@dataclass(eq=False)
class _Process(Child):
    owner: str = ""
    has_had_clients: bool = False
    has_had_logins: bool = False  # since its demand began
    sleep_at: float | None = None
    suspend_at: float | None = None
    private_bytes: int = STARTING_BYTES
    demand: Demand = "active"
    is_held: bool = False
    is_kept: bool = False
    was_kept: bool = False  # when it was last sent `Sleep`
    is_paused: bool = False
    resumed_at: float = -math.inf  # when `wake` last ended a pause
    load: NodeLoad | None = None
    routes: Reroute | None = None  # the latest that it has been sent
    key_numbers: Container[int] = ()  # the node numbers that its cancel keys may have
    moved_keys: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=MOVED_KEYS_MAX))
    moves: set[asyncio.Task[None]] = field(default_factory=set)

    @property
    def takes_clients(self) -> bool:
        return self.phase == "serving" and self.demand == "active"

    @property
    def takes_peers(self) -> bool:
        return self.phase in ("starting", "serving") and not self.is_paused

    @property
    def pause_at(self) -> float:
        """Return when a node within its idle time is to suspend its demand or, having done so, to pause."""
        if self.demand == "suspended":
            return math.inf if self.is_held or self.is_paused else -math.inf
        return math.inf if self.suspend_at is None else self.suspend_at

    def retire(self, *, is_pause: bool) -> None:
        """Send `Sleep`, unless the channel is full."""
        assert self.sleep_at is not None
        if self.channel.offer(Sleep(self.sleep_at, is_pause)):
            self.phase, self.was_kept = "retiring", is_pause

    def wake(self, *, has_caller: bool) -> None:
        """Send `Wake` if a caller or a hold needs that."""
        was_paused = self.is_paused
        if has_caller and self.demand in ("suspended", "ending", "none") and self.channel.offer(Wake(has_demand=True)):
            self.demand, self.is_paused = "starting", False
        elif self.is_held and self.is_paused and self.channel.offer(Wake(has_demand=False)):
            self.is_paused = False

        # A paused node reports rarely. With its old report, `Supervisor.loads` would take it for one that hangs.
        if was_paused and not self.is_paused:
            self.load, self.resumed_at = None, machine.monotonic()


@dataclass(eq=False)
class _Cluster:
    """A cluster that has a process or will need one. Times are on the monotonic clock.

    Attributes:
        caller_count: The number of callers that are inside `Supervisor.awake` or waiting in it.
        handing_over: Held by the one client that polls a full channel. Thousands would use all CPU time.
        due_at: When the cluster must run even if it has no client.
        not_before, needed_not_before: The end of the pause after a failure, and its end if the node is needed.
        stopped_at: When the last stop that this host has ordered ended. It is infinite during such a stop.
    """

    identifier: str
    process: _Process | None = None
    caller_count: int = 0
    waiters: set[asyncio.Future[SqlError | None]] = field(default_factory=set)
    handing_over: asyncio.Lock = field(default_factory=asyncio.Lock)
    due_at: float = math.inf
    not_before: float = 0.0
    needed_not_before: float = 0.0
    failures: int = 0
    stopped_at: float = -math.inf

    @property
    def has_demand(self) -> bool:
        if self.process is None:  # a caller that still waits for room has none
            return self.caller_count > len(self.waiters)
        return self.process.demand not in ("suspended", "none") or self.caller_count > 0

    @property
    def is_suspended(self) -> bool:
        return self.process is not None and self.process.demand == "suspended"

    def answer(self, error: SqlError | None) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(error)


class Destinations(Protocol):
    """Takes clients to their clusters. `Supervisor` describes the methods, and a fleet extends them to other hosts."""

    accounts: Accounts

    def offer(self, identifier: str, client: machine.Socket, message: Client) -> bool:
        """Pass a client to a cluster if that needs no waiting."""

    async def hand_over(self, identifier: str, client: machine.Socket, message: Client) -> None:
        """Pass a client to a cluster."""

    def cancel(self, process_id: int, secret: int) -> None:
        """Pass on a CancelRequest."""

    def refusal(self, identifier: str) -> SqlError | None:
        """Return the reason why a cluster's clients could not work through this host, or None."""


@dataclass(frozen=True)
class Hooks:
    """What a supervisor asks of the parts that build on it, and what it tells them. The defaults do nothing.

    Attributes:
        destinations: Where the sessions go that leave a node. None means the supervisor's own nodes.
        admit: Raises SqlError if a quota does not allow a client to wake a node.
        limits, applied_by, addresses: Return these fields of `Start` for a node that starts.
        on_demand: Called after `Supervisor.demanded` or `Supervisor.suspended` has changed.
        on_login: Called with the identifier of a node, and the address and port of a client that has logged in.
        on_metered: Called with the usage that a node has reported.
        on_stream_message: Called with the identifier of a node and a message that it has sent about its streams.
    """

    destinations: Destinations | None = None
    admit: Callable[[Cluster], None] = lambda _: None
    limits: Callable[[Cluster], Limits] = lambda _: Limits()
    applied_by: Callable[[Cluster], AppliedBy] = lambda _: ()
    addresses: Callable[[Cluster], NodeAddresses] = lambda _: {}
    on_demand: Callable[[], None] = lambda: None
    on_login: Callable[[str, str, int], None] = lambda *_: None
    on_metered: Callable[[Cluster, Metered], None] = lambda *_: None
    on_stream_message: Callable[[str, StreamReport | GrantWanted], None] = lambda *_: None


class Supervisor:
    """The processes of all clusters.

    Attributes:
        demanded, suspended: The identifiers of the local nodes that have demand, and whose demand is suspended.
    """

    def __init__(self, settings: ServiceSettings, store: ClusterStore) -> None:
        self._settings = settings
        self._store = store
        self.activity = ClusterActivity(settings)
        self._loop = asyncio.get_running_loop()
        self._clusters: dict[str, _Cluster] = {}
        self._processes: dict[int, _Process] = {}  # by number
        self._forwarders: dict[_Process, str] = {}  # with the `name` for `end_forwarders`
        self._hooks = Hooks()
        self.demanded: frozenset[str] = frozenset()
        self.suspended: frozenset[str] = frozenset()
        self.accounts = store.accounts
        self._held: frozenset[str] = frozenset()
        self._kept: frozenset[str] = frozenset()
        self._detours: Detours = {}
        self._removed: dict[str, Cluster] = {}
        self._others_stopped_at = machine.uptime_seconds()
        self._stopped_at: dict[str, float] = {}  # of the nodes that may have run after `_others_stopped_at`
        self._scheduled = asyncio.Event()
        self._is_closed = False
        members = [each.identifier for each in store.all() if each.membership is not None]
        unfit = [each for each in members if is_unfit(store.directory(each))]
        self._conditions = dict.fromkeys(unfit, NodeCondition.UNFIT)  # of the nodes that are not WORKING
        self._last_number = 0
        self._next_start_at = 0.0
        self._timer: asyncio.Handle | None = None
        self._bytes_max = max(settings.awake_bytes_max or machine.memory_bytes() // 2, STARTING_BYTES)

    def start(self, hooks: Hooks) -> None:
        """Schedule the wake-ups that the previous service left behind. No node may have been asked for yet."""
        assert not self._clusters
        self._hooks = hooks
        for record in self._store.all():
            if (wake_at := read_wake_time(self._store.directory(record.identifier))) is not None:
                if not wake_at:  # its process was killed, and may not have exited yet
                    self._stopped_at[record.identifier] = math.inf
                due_at = machine.monotonic() + wake_at - machine.wall_seconds()
                self._clusters[record.identifier] = _Cluster(record.identifier, due_at=due_at)
        self._changed()

    def condition(self, identifier: str) -> NodeCondition:
        """Return the condition of a node. It is never DAMAGED, which only `Maintenance` knows."""
        return self._conditions.get(identifier, NodeCondition.WORKING)

    def nodes_where(self, test: Callable[[NodeCondition], bool]) -> set[str]:
        """Return the identifiers of the nodes that are not WORKING, and whose condition passes a test."""
        return {identifier for identifier, condition in self._conditions.items() if test(condition)}

    def _set_condition(self, identifier: str, condition: NodeCondition) -> None:
        assert self.condition(identifier) is not NodeCondition.UNFIT, "only its removal changes an unfit node"
        if condition is NodeCondition.WORKING:
            self._conditions.pop(identifier, None)
        else:
            self._conditions[identifier] = condition

    def is_awake(self, identifier: str) -> bool:
        """Check whether the cluster has a process."""
        return identifier in self._clusters and self._clusters[identifier].process is not None

    def is_running(self, identifier: str) -> bool:
        """Check whether the cluster has a process that is not paused."""
        cluster = self._clusters.get(identifier)
        return cluster is not None and cluster.process is not None and not cluster.process.is_paused

    def is_kept(self, identifier: str) -> bool:
        """Check whether the node has a process that stays, paused or not, because its cluster is awake."""
        return identifier in self._kept and self.is_awake(identifier)

    def stopped_at(self, identifier: str) -> float:
        """Return when this host last restarted or removed a node (monotonic), or infinity while the node stops."""
        return self._clusters[identifier].stopped_at if identifier in self._clusters else -math.inf

    def loads(self) -> dict[str, NodeLoad]:
        """Return the latest reports of the SQL nodes that are running, by identifier."""
        silent = {"is_ready": False, "is_stranded": True}
        return {
            identifier: replace(process.load, **silent) if self.is_silent(identifier) else process.load
            for identifier, cluster in self._clusters.items()
            if (process := cluster.process) and process.load and process.phase != "stopping" and not process.is_paused
        }

    def is_silent(self, identifier: str) -> bool:
        """Check whether a running node has sent no heartbeat for `LATE_SECONDS`."""
        process = self._clusters[identifier].process if identifier in self._clusters else None
        if process is None or process.load is None or process.phase == "stopping" or process.is_paused:
            return False

        # Each heartbeat sets `kill_at`, so that also tells when the last one has arrived.
        return process.kill_at <= machine.monotonic() + SILENT_SECONDS_MAX - LATE_SECONDS

    def has_lagging_peers(self, identifier: str) -> bool:
        """Check whether a member may have lacked commits when this node's demand last ended."""
        return (self._store.directory(identifier) / LAG_NAME).exists()

    def has_jobs(self, identifier: str) -> bool:
        """Check whether the cluster had webhooks or unfinished jobs when this member last stopped or paused."""
        return (self._store.directory(identifier) / JOBS_NAME).exists()

    def hold(self, identifiers: frozenset[str], kept: frozenset[str] = frozenset()) -> None:
        """Replace the set of nodes that must run for the sake of others. Ignore those that may not run now.

        Args:
            kept: The nodes that pause instead of exiting, unless they are held. This starts none.
        """
        self._kept = kept
        self._held = frozenset(each for each in identifiers if self.refusal(each) is None)
        for identifier in self._held - self._clusters.keys():
            self._clusters[identifier] = _Cluster(identifier)
        self._changed()

    def reroute(self, detours: Detours) -> None:
        """Have all nodes reach these hosts through others from now on, and ask `Hooks.addresses` again for each."""
        self._detours = detours
        for cluster in self._clusters.values():
            process, record = cluster.process, self._store.get(cluster.identifier)
            if process is None or process.phase == "stopping" or record is None or record.membership is None:
                continue
            if process.routes != (routes := Reroute(detours, self._hooks.addresses(record))):
                process.routes = routes
                process.channel.send(routes)

    async def hand_over_peer(self, identifier: str, peer: machine.Socket) -> None:
        """Pass another node's unread socket to a node, if that runs within `PEER_SECONDS_MAX`. This wakes nothing.

        The caller closes its own copy of the socket.
        """
        with contextlib.suppress(TimeoutError):  # the peer connects again
            async with asyncio.timeout(PEER_SECONDS_MAX):
                while self.refusal(identifier) is None:
                    process = self._clusters[identifier].process if identifier in self._clusters else None
                    if process and process.takes_peers and process.channel.offer(PeerSocket(), peer):
                        return
                    await self._scheduled.wait()

    @property
    def in_use(self) -> set[str]:
        """Return those of `demanded` and `suspended` to which a client has logged in. Anyone can wake the others."""
        names = self.demanded | self.suspended
        processes = {name: cluster.process for name, cluster in self._clusters.items() if name in names}
        return {name for name, process in processes.items() if process is not None and process.has_had_logins}

    def offer(self, identifier: str, client: machine.Socket, message: Client) -> bool:
        """Pass a client to a cluster if that needs no waiting, and return whether it was passed."""
        process = self._clusters[identifier].process if identifier in self._clusters else None
        if process is None or not process.takes_clients or self._is_suspended(identifier):
            return False
        process.has_had_clients = True
        return process.channel.offer(message, client)

    def _is_suspended(self, identifier: str) -> bool:
        return (record := self._store.get(identifier)) is not None and record.refuses_clients

    def end_sessions(self, record: Cluster) -> None:
        """Stop a node and its forwarders without moving their sessions."""
        self.end_forwarders(record.journal_key)
        if (cluster := self._clusters.get(record.identifier)) is not None and cluster.process is not None:
            cluster.process.stop(SILENT_SECONDS_MAX)
            self._changed()

    @contextlib.asynccontextmanager
    async def awake(self, identifier: str) -> AsyncIterator[None]:
        """Wake the cluster, wait until it is ready, and keep it running inside the block, unless it crashes.

        Raises:
            SqlError: The cluster does not exist or is not ACTIVE (08004), no room became free for it within
                `wake_seconds_max` (53300), or it did not start in that time or the service is stopping (57P03).
        """
        if (refusal := self.refusal(identifier)) is not None:
            raise refusal

        # `_schedule` keeps the entry for as long as it has a caller.
        cluster = self._clusters.setdefault(identifier, _Cluster(identifier))
        cluster.caller_count += 1
        try:
            await self._wait_until_ready(cluster, machine.monotonic() + self._settings.wake_seconds_max)
            yield
        finally:
            assert self._clusters[identifier] is cluster
            cluster.caller_count -= 1
            self._changed()

    async def resume(self, identifiers: Collection[str]) -> None:
        """Have those of these nodes run for a few seconds that have paused while their clusters are awake.

        Return when all have had `RESUMING_SECONDS` since their last pause. This wakes no cluster that sleeps.
        """

        async def run(identifier: str) -> None:
            try:
                async with asyncio.timeout(RESUME_SECONDS_MAX), self.awake(identifier):
                    pass  # Its demand lingers.
            except (SqlError, TimeoutError) as error:
                logger.info("cluster %s: could not end its pause: %r", identifier, error)

        paused = [each for each in identifiers if self.is_kept(each) and not self.is_running(each)]
        await asyncio.gather(*map(run, paused))

        # Another host may have just ended a pause.
        processes = [self._clusters[each].process for each in identifiers if each in self._clusters]
        resumed_at = max((each.resumed_at for each in processes if each is not None), default=-math.inf)
        await asyncio.sleep(max(resumed_at + RESUMING_SECONDS - machine.monotonic(), 0.0))

    async def hand_over(self, identifier: str, client: machine.Socket, message: Client) -> None:
        """Pass a client to a cluster. The caller closes its own copy of the socket. Raise SqlError like `awake`."""
        # A cluster that is being deleted still runs for its last backup, but must take no more commits.
        if (record := self._store.get(identifier)) is not None and record.awaits_backup:
            raise not_active(self._settings, replace(record, status="DELETING"))
        deadline = machine.monotonic() + self._settings.wake_seconds_max
        if self._is_suspended(identifier):
            raise _suspended()

        # A session that moves has already been admitted.
        if (record := self._store.get(identifier)) is not None and message.move is None:
            self._hooks.admit(record)

        # The process may end, or the cluster be suspended, while the client waits for room in the channel.
        async with self.awake(identifier):
            cluster = self._clusters[identifier]
            async with cluster.handing_over:
                while True:
                    process = await self._wait_until_ready(cluster, deadline)
                    if self._is_suspended(identifier):
                        raise _suspended()
                    if process.load is not None and process.load.is_stranded:  # It has woken, but in vain.
                        raise stranded()
                    if process.channel.offer(message, client):
                        process.has_had_clients = True
                        break
                    if machine.monotonic() > deadline:
                        raise _cannot_connect("the cluster does not respond", "Try again later.")
                    await asyncio.sleep(_FULL_RETRY_SECONDS)
                if message.move is not None:
                    process.moved_keys.append(message.move.cancel_key)

    def cancel(self, process_id: int, secret: int) -> None:
        """Pass a CancelRequest to the nodes that may have issued its key. Members of different clusters share IDs."""
        for process in self._processes.values():
            may_know = process_id >> NODE_SHIFT in process.key_numbers or (process_id, secret) in process.moved_keys
            if may_know and process.demand not in ("suspended", "none"):
                process.channel.offer(Cancel(process_id, secret))

    def send(self, identifier: str, message: StreamOrders | Grant | Shed | Evacuate | Limits | Upload) -> None:
        """Send a message to a node's process, if it has one. A full channel drops those that are repeated anyway."""
        if identifier in self._clusters and (process := self._clusters[identifier].process) is not None:
            if isinstance(message, StreamOrders):
                process.channel.send(message)
            else:
                process.channel.offer(message)

    def reload(self) -> None:
        """Make the running clusters load the server certificate again, and renew their keys for backups."""
        for identifier, cluster in self._clusters.items():
            if cluster.process is not None and (record := self._store.get(identifier)) is not None:
                try:
                    self._store.provide_backup_key(record)

                    # A confined node has a certificate of its own, which this call renews.
                    if (isolation := self._store.isolation) is not None:
                        isolation.node_config(
                            self._store.node_config(record),
                            self._peer_endpoints(record),
                            is_system=identifier == SYSTEM,
                        )
                except OSError as error:
                    logger.error("cluster %s: could not renew its keys: %s", identifier, error)
                cluster.process.channel.offer(Reload())

    async def remove(self, identifier: str, *, moves_sessions: bool = False) -> None:
        """Stop the node until another record of it is saved. Return when its files are no longer in use."""
        # From now on `refusal` keeps the node from starting again.
        if (record := self._store.get(identifier)) is not None:
            self._removed[identifier] = record
        self._held -= {identifier}
        if identifier in self._clusters:
            await self._stop(self._clusters[identifier], moves_sessions=moves_sessions)

        # A successor with the same identifier starts afresh. The time of the stop is merged into that of all other
        # nodes, which keeps the table bounded and can only make the time later.
        self.activity.forget(identifier)
        self._conditions.pop(identifier, None)
        if self._stopped_at.get(identifier, math.inf) < math.inf:
            self._others_stopped_at = max(self._others_stopped_at, self._stopped_at.pop(identifier))

    async def restart(self, identifier: str) -> None:
        """Drain and stop the node's process, if it has one, so that the next has the settings of its current record."""
        if identifier in self._clusters:
            await self._stop(self._clusters[identifier], moves_sessions=True)

    async def close(self) -> None:
        """Refuse the clients that are waiting, and drain and stop all clusters."""
        self._is_closed = True
        await asyncio.gather(*map(self._stop, self._clusters.values()))
        self.end_forwarders(*self._forwarders.values())
        await asyncio.gather(*[each.following for each in self._forwarders])

    def end_forwarders(self, *names: str) -> None:
        """Stop the forwarders of these placements, or of these clusters if they are not replicated."""
        for process, name in self._forwarders.items():
            if name in names and process.kill_at == math.inf:
                process.stop(SILENT_SECONDS_MAX)
                self._changed()

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def refusal(self, identifier: str) -> SqlError | None:
        """Return the reason why the cluster must not run, or None."""
        record = self._store.get(identifier)
        if self._is_closed:
            return _cannot_connect("the service is shutting down", "Try again later.")
        if record is None or record is self._removed.get(identifier):
            return not_active(self._settings, None)
        if self.condition(identifier) is NodeCondition.UNFIT:
            return _cannot_connect("this member of the cluster has failed", "The service's log says more.")
        return None if record.takes_clients or record.awaits_backup else not_active(self._settings, record)

    async def _wait_until_ready(self, cluster: _Cluster, deadline: float) -> _Process:
        """Return the cluster's process once it takes clients. Raise SqlError like `awake`."""
        while cluster.process is None or not cluster.process.takes_clients:
            waiter: asyncio.Future[SqlError | None] = self._loop.create_future()
            cluster.waiters.add(waiter)
            self._changed()
            try:
                error = await asyncio.wait_for(waiter, deadline - machine.monotonic())
            except TimeoutError:
                # A cluster that has not even got a process has been waiting for room.
                error = _cannot_connect("the cluster is starting up", "Try again later.")
                if cluster.process is None:
                    hint = "Try again later, or raise awake_max, awake_bytes_max or wakes_per_second_max."
                    error = SqlError("53300", "unable to accept connection, too many clusters are awake", hint=hint)
            finally:
                cluster.waiters.remove(waiter)
            if error is not None:
                raise error
        return cluster.process

    # ── scheduling ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _changed(self) -> None:
        """Have `_schedule` run in the next iteration of the event loop, once for any number of changes."""
        if isinstance(self._timer, asyncio.TimerHandle):
            self._timer.cancel()
            self._timer = None
        if self._timer is None:
            self._timer = self._loop.call_soon(self._schedule)

    def _schedule(self) -> None:
        """Start, end and kill processes as the state demands, and set the timer for the next such step."""
        self._timer, now = None, machine.monotonic()
        times = [math.inf]
        wanted: list[_Cluster] = []
        self._removed = {name: record for name, record in self._removed.items() if self._store.get(name) is record}

        # Each cluster has a process, needs none, needs one now, or needs one later.
        for cluster in list(self._clusters.values()):
            is_held = cluster.identifier in self._held
            is_needed = is_held or bool(cluster.waiters)
            if (process := cluster.process) is not None:
                process.is_held, process.is_kept = is_held, cluster.identifier in self._kept
                self._kill_if_hung(cluster, process, now)
                times.append(process.kill_at)
                self._wake(cluster, process)
            elif (refusal := self.refusal(cluster.identifier)) or not (is_needed or cluster.due_at < math.inf):
                cluster.answer(refusal)
                if not cluster.caller_count:
                    del self._clusters[cluster.identifier]
            elif now >= (
                start_at := cluster.needed_not_before if is_needed else max(cluster.not_before, cluster.due_at)
            ):
                wanted.append(cluster)
            else:
                times.append(start_at)
                if cluster.failures > FAILURES_HIDDEN:
                    cause = "Its KMS key is inaccessible. " if self.condition(cluster.identifier).is_locked else ""
                    cluster.answer(_cannot_connect("the cluster has failed", f"{cause}The service's log says more."))

        # One process starts at a time, at the rate of `wakes_per_second_max`.
        if wanted and now >= self._next_start_at and (first := self._next_to_start(wanted)) is not None:
            wanted.remove(first)
            self._start(first)
        if wanted and now < self._next_start_at:
            times.append(self._next_start_at)

        # Idle nodes make room for the clusters that still wait. Held nodes do not count against `awake_max`.
        times.append(self._evict_paused(now) if wanted else math.inf)
        times.append(self._retire(sum(each.identifier not in self._held for each in wanted), now))
        times += [each.kill_at for each in self._forwarders if not each.kill_if_hung(now)]

        # A step above may already have asked for the next round.
        if self._timer is None and min(times) < math.inf:
            self._timer = self._loop.call_later(min(times) - now, self._schedule)

        # The event only wakes the peers' connections that are waiting now.
        self._scheduled.set()
        self._scheduled.clear()
        demanded = frozenset(name for name, each in self._clusters.items() if each.has_demand)
        suspended = frozenset(name for name, each in self._clusters.items() if each.is_suspended)
        if (demanded, suspended) != (self.demanded, self.suspended):
            self.demanded, self.suspended = demanded, suspended
            self._hooks.on_demand()

    def _wake(self, cluster: _Cluster, process: _Process) -> None:
        """Wake a process if it is needed. It gets no limits while it pauses, so those precede its first client."""
        was_paused = process.is_paused
        process.wake(has_caller=cluster.caller_count > 0)
        if was_paused and not process.is_paused and (record := self._store.get(cluster.identifier)) is not None:
            process.channel.offer(self._hooks.limits(record))

    def _kill_if_hung(self, cluster: _Cluster, process: _Process, now: float) -> None:
        if process.kill_if_hung(now):
            facts = {"cluster": cluster.identifier}
            logger.error("cluster %s: killing a process that hangs", cluster.identifier, extra={"facts": facts})
            if not process.pid:
                machine.processes().kill_all_nodes()  # it is the fork server that hangs

    def _next_to_start(self, wanted: list[_Cluster]) -> _Cluster | None:
        """Choose a cluster for which there is room. Holds go first, then clients, then background work."""
        processes = list(self._processes.values())
        used_bytes = sum(each.private_bytes for each in processes)
        if len(processes) >= NODE_MAX or used_bytes >= HELD_MEMORY_FACTOR * self._bytes_max:
            return None

        # Among equals, the account with the fewest clusters awake goes first.
        counts = Counter(each.owner for each in processes if each.demand != "none")
        owners = {each: record.owner for each in wanted if (record := self._store.get(each.identifier))}
        first = min(
            wanted, key=lambda each: (each.identifier not in self._held, not each.waiters, counts[owners[each]])
        )

        # A held node never waits for the ordinary limits, because two full hosts would each wait for the other's. Nor
        # does an account wait for processes that exceed the share of another.
        if first.identifier in self._held or not self._shortage(1, processes):
            return first
        return None if self._shortage(1, self._within_shares(owners[first])) else first

    def _within_shares(self, owner: str) -> list[_Process]:
        """Return the processes that may make an account wait: all but those beyond another account's share."""
        counts, sizes, share, found = Counter[str](), Counter[str](), self.accounts.share, []
        for each in self._processes.values():
            counts[each.owner] += each.demand != "none"
            sizes[each.owner] += each.private_bytes
            is_within = counts[each.owner] <= share(each.owner, self._settings.awake_max)
            is_within &= sizes[each.owner] <= share(each.owner, self._bytes_max)
            if is_within or each.owner in (owner, SYSTEM) or not self.accounts.is_limited(each.owner):
                found.append(each)
        return found

    def _retire(self, new_count: int, now: float) -> float:
        """Send `Sleep` where idle time is over or `new_count` processes need room. Return when to do so again."""
        times, lacks_room = [math.inf], True

        # Nodes without demand come first, and then the others by the end of their idle time, which is the order in
        # which they make room. A node is left alone while its demand is starting or ending.
        for process in sorted(self._idle(), key=lambda each: (each.demand != "none", each.sleep_at)):
            assert process.sleep_at is not None
            if process.demand == "none":
                has_obeyed = process.is_paused and process.was_kept == process.is_kept
                if not (process.is_held or has_obeyed):
                    process.retire(is_pause=process.is_kept)
            elif process.demand in ("active", "suspended"):
                lacks_room = lacks_room and self._shortage(new_count, self._staying())
                if now >= process.sleep_at or lacks_room:
                    process.retire(is_pause=False)
                elif now >= process.pause_at:
                    process.retire(is_pause=True)
                else:
                    times.append(min(process.sleep_at, process.pause_at))
        return min(times)

    def _evict_paused(self, now: float) -> float:
        """Stop paused nodes whose idle time is over, if only that frees the memory for one more process.

        This ends their sessions. Return when to check again.
        """
        # Idle nodes that can exit free their memory without ending a session, so they count as gone.
        leaving = {each for each in self._idle() if each.demand == "suspended" or not (each.is_paused or each.is_held)}
        staying = [each for each in self._staying() if each not in leaving]
        asleep = [each for each in staying if each.is_paused and not each.is_kept]
        for process in sorted(asleep, key=lambda each: each.sleep_at or 0.0):
            if not self._lacks_memory(1, staying):
                break
            if process.sleep_at is not None and now < process.sleep_at:
                return process.sleep_at
            logger.warning("ending the idle sessions of process %d, because awake_bytes_max is reached", process.pid)
            process.stop(SILENT_SECONDS_MAX)
            staying.remove(process)
        return math.inf

    def _idle(self) -> list[_Process]:
        uncalled = [each.process for each in self._clusters.values() if each.process and not each.caller_count]
        return [each for each in uncalled if each.phase == "serving" and each.sleep_at is not None]

    def _staying(self) -> list[_Process]:
        """Return the processes that are not about to make room."""
        processes = self._processes.values()
        return [each for each in processes if each.phase not in ("retiring", "stopping") and each.demand != "ending"]

    def _shortage(self, new_count: int, processes: list[_Process]) -> bool:
        """Check whether `new_count` processes in addition to `processes` exceed a limit."""
        awake_count = sum(each.demand != "none" for each in processes) + new_count
        return awake_count > self._settings.awake_max or self._lacks_memory(new_count, processes)

    def _lacks_memory(self, new_count: int, processes: list[_Process]) -> bool:
        used_bytes = sum(each.private_bytes for each in processes) + new_count * STARTING_BYTES
        return used_bytes > self._bytes_max or len(processes) + new_count > NODE_MAX

    # ── processes ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _peer_endpoints(self, record: Cluster) -> list[str]:
        return [self._settings.endpoint(each.identifier, each.region) for each in record.peer_clusters]

    def _start(self, cluster: _Cluster) -> None:
        """Start a process for a cluster that may run and has none. A failure counts like a crash."""
        record = self._store.get(cluster.identifier)
        assert record is not None
        assert cluster.process is None
        self._next_start_at = machine.monotonic() + 1 / self._settings.wakes_per_second_max
        start = self._start_message(cluster, record)

        # A cancel key begins with a number of the node that has issued it. A gateway leases that from its journal.
        node = start.config.node
        key_numbers: Container[int] = LEASED_NODES
        if node.is_member:
            key_numbers = (node.node_id if node.members else start.number,)

        try:
            self._store.provide_backup_key(record)
            if (isolation := self._store.isolation) is not None:
                is_system = record.identifier == SYSTEM
                config = isolation.node_config(start.config, self._peer_endpoints(record), is_system=is_system)
                confinement = isolation.confine(self._store.directory(record.identifier), record.owner)
                start = replace(start, config=config, confinement=confinement)
            channel = machine.processes().start_node(start)
        except OSError as error:
            self._failed(cluster, f"could not start its process: {error}")
        else:
            demand: Demand = "active" if start.has_demand else "none"
            process = _Process(channel, start.number, demand=demand, key_numbers=key_numbers)
            process.confinement, process.owner = start.confinement, record.owner
            cluster.process = self._processes[start.number] = process
            cluster.due_at = math.inf  # the process keeps track of it
            process.following = self._loop.create_task(self._follow(cluster, process, record))
        self._changed()

    def _start_message(self, cluster: _Cluster, record: Cluster) -> Start:
        """Take a free process number, and return the first message to a node that is not confined."""
        # The numbers rotate, so that a late CancelRequest is unlikely to reach a successor.
        assert len(self._processes) < NODE_MAX
        number = self._last_number % NODE_MAX + 1
        while number in self._processes:
            number = number % NODE_MAX + 1
        self._last_number = number

        peers = [peer_endpoint(self._settings, record.account, it.identifier, it.region) for it in record.peer_clusters]
        return Start(
            self._store.node_config(record),
            number,
            self._settings.idle_seconds,
            has_demand=cluster.caller_count > 0 or cluster.due_at <= machine.monotonic(),
            due_at=cluster.due_at,
            stopped_at=self._stopped_at.get(cluster.identifier, self._others_stopped_at),
            streams=record.stream_orders,
            applied_by=self._hooks.applied_by(record),
            peers=tuple(peers),
            limits=self._hooks.limits(record),
            size_bytes=self.accounts.size(record.journal_key).size_bytes,
            detours=self._detours,
            service_directory=str(self._settings.directory),
            addresses=self._hooks.addresses(record),
            survivor_position=record.membership.survivor_position if record.membership is not None else None,
            tables=self._store.local_tables(record),
        )

    async def _follow(self, cluster: _Cluster, process: _Process, record: Cluster) -> None:
        """Apply the messages of a process until it exits or becomes a forwarder.

        A tenant may have taken over the process, so nothing here may rely on the order or the content of its messages.
        """
        identifier = cluster.identifier
        async for message in (messages := process.messages()):
            match message:
                # These three are frequent and change nothing that `_schedule` looks at.
                case Metered():
                    self._hooks.on_metered(record, message)
                    continue
                case Activity():
                    await self.activity.record(identifier, record.account, message)
                    continue
                case LoggedIn():
                    process.has_had_logins = True
                    self._hooks.on_login(identifier, message.address, message.port)
                    continue
                case Stopped(is_forwarding=True):
                    self._keep_forwarder(self._store.get(identifier) or record, process, messages)
                    break
                case Move():
                    self._start_move(record, process, message)
                case StreamReport() | GrantWanted():
                    self._hooks.on_stream_message(identifier, message)
                case Locked():
                    self._set_condition(identifier, self.condition(identifier).without_key())
                case Status() if process.phase != "stopping":  # a heartbeat must not put off the deadline of a stop
                    self._note_status(cluster, process, message)

            if process.is_healthy:
                self._set_condition(identifier, self.condition(identifier).after_good_run())
            self._changed()
        else:
            del self._processes[process.number]
        self._note_end(cluster, process)

    def _note_status(self, cluster: _Cluster, process: _Process, status: Status) -> None:
        self._set_condition(cluster.identifier, self.condition(cluster.identifier).with_key())
        process.sleep_at, process.suspend_at, process.demand = status.sleep_at, status.suspend_at, status.demand
        process.has_had_logins &= status.demand != "none"
        process.is_paused, process.load = status.is_paused, status.load
        process.private_bytes = max(status.private_bytes, STARTING_BYTES)
        if process.confinement is not None:  # a forged figure must not keep all other clusters asleep
            process.private_bytes = min(process.private_bytes, self._settings.cluster_memory_limit_bytes)

        process.ready_at = min(process.ready_at, machine.monotonic())
        process.kill_at = machine.monotonic() + SILENT_SECONDS_MAX

        # A retiring process serves again only when it has refused. Any other status may have crossed the `Sleep`.
        if process.phase == "starting" or status.is_refusal:
            process.phase = "serving"
        if process.takes_clients:
            cluster.answer(None)

    def _note_end(self, cluster: _Cluster, process: _Process) -> None:
        """Decide when a cluster runs again, now that its process no longer uses its files."""
        identifier = cluster.identifier
        assert cluster.process is process
        cluster.process = None
        cluster.stopped_at = min(cluster.stopped_at, machine.monotonic())

        # The process of an earlier service is known to be gone only once a successor has had the directory's lock.
        if process.ready_at < math.inf or self._stopped_at.get(identifier) != math.inf:
            self._stopped_at[identifier] = machine.uptime_seconds()

        if process.is_healthy:
            cluster.failures = 0
        if process.due_at is not None:
            logger.info("cluster %s: asleep", identifier, extra={"facts": {"cluster": identifier}})
            cluster.due_at = process.due_at
        else:
            self._failed(cluster, "its process ended unexpectedly", has_had_clients=process.has_had_clients)
            if is_unfit(self._store.directory(identifier)):
                self._set_condition(identifier, NodeCondition.UNFIT)
            # It may have left work undone, so it runs again. One that only served a hold is restarted by that hold.
            if process.demand != "none" or not process.is_held:
                cluster.due_at = cluster.not_before

        # A cluster that is wanted again queues behind the others, which may have evicted it.
        self._clusters[identifier] = self._clusters.pop(identifier)
        self._changed()

    def _keep_forwarder(self, record: Cluster, process: _Process, messages: AsyncIterator[Message]) -> None:
        """Keep the process of a stopped node for its clients. It may still ask for their sessions to be moved."""

        async def follow() -> None:
            async for message in messages:
                if isinstance(message, Move):
                    self._start_move(record, process, message)
            del self._processes[process.number], self._forwarders[process]
            self._changed()

        process.is_forwarding = process.is_paused = True
        process.phase, process.demand, process.sleep_at, process.kill_at = "serving", "none", None, math.inf
        process.following = self._loop.create_task(follow())

        # Each restart can leave a forwarder, so the oldest one that is not stopping yet makes way.
        name = self._forwarders[process] = record.journal_key
        staying = [each for each, other in self._forwarders.items() if other == name and each.kill_at == math.inf]
        if len(staying) > FORWARDERS_MAX:
            staying[0].stop(SILENT_SECONDS_MAX)

    def _start_move(self, record: Cluster, process: _Process, move: Move) -> None:
        """Connect a process with a node of its own cluster. It asks again if it gets no socket, or that is closed."""

        async def connect() -> None:
            try:
                here, there = machine.socket_pair()
                with here, there:
                    if process.channel.offer(move, here):
                        client = Client(record.identifier, 0, "plain", move=move)
                        destinations = self._hooks.destinations or self
                        await destinations.hand_over(cluster_of(record.identifier), there, client)
            except (SqlError, OSError) as error:
                logger.debug("cluster %s: could not move a session: %s", record.identifier, error)

        if len(process.moves) < 2 * MOVES_MAX:  # a task may outlast its move
            process.moves.add(task := self._loop.create_task(connect()))
            task.add_done_callback(process.moves.discard)

    def _failed(self, cluster: _Cluster, reason: str, *, has_had_clients: bool = False) -> None:
        """Count a failure, and delay the next start."""
        pause = min(PAUSE_SECONDS[0] * 2 ** min(cluster.failures, 20), PAUSE_SECONDS[1])
        cluster.failures += 1
        if cluster.failures > FAILURES_HIDDEN:
            condition = self.condition(cluster.identifier).after_failures(has_had_clients=has_had_clients)
            self._set_condition(cluster.identifier, condition)
        now = machine.monotonic()
        cluster.not_before, cluster.needed_not_before = now + pause, now + min(pause, NEEDED_PAUSE_SECONDS_MAX)
        facts = {"cluster": cluster.identifier}
        logger.error(
            "cluster %s: %s; pausing for up to %g s", cluster.identifier, reason, pause, extra={"facts": facts}
        )

    async def _stop(self, cluster: _Cluster, *, moves_sessions: bool = False) -> None:
        """Tell a cluster's waiting callers if it may no longer run, and wait until its process has stopped."""
        cluster.answer(self.refusal(cluster.identifier))
        self._changed()
        if (process := cluster.process) is not None:
            # A process that has never been ready has no sessions to move.
            if not moves_sessions or process.ready_at == math.inf:
                process.stop(SILENT_SECONDS_MAX)
            elif process.phase != "stopping":
                process.phase, process.kill_at = "stopping", machine.monotonic() + SILENT_SECONDS_MAX
                process.channel.send(Leave())
            cluster.stopped_at = math.inf

            # A caller that gives up must not cancel the task that follows the process.
            await asyncio.shield(process.following)


def not_active(settings: ServiceSettings, record: Cluster | None) -> SqlError:
    """Return the error for a client of a cluster that does not exist or takes no clients."""
    if record is None:
        hint = f"Use the URL from `boreal cluster url NAME`, or the endpoint of a cluster: {settings.endpoint('ID')}."
        return SqlError("08004", "unable to accept connection, the cluster does not exist", hint=hint)
    return SqlError(
        "08004",
        f"unable to accept connection, the cluster's status is {record.status}",
        hint="Call UpdateCluster until each peer names all others." if record.status == "PENDING_SETUP" else None,
    )


def stranded() -> SqlError:
    """Return the error for a client of a node that cannot reach its cluster's leader."""
    hint = "Use another host, or check the hosts with `boreal status`."
    return _cannot_connect("this host cannot reach a quorum of the cluster", hint)


def _suspended() -> SqlError:
    hint = "The operator can run `boreal fleet resume`."
    return SqlError("57P03", "unable to accept connection, the operator has suspended the cluster", hint=hint)


def _cannot_connect(reason: str, hint: str) -> SqlError:
    return SqlError("57P03", f"unable to accept connection, {reason}", hint=hint)
