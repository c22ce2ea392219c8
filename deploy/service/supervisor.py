"""Starts the process of a cluster on demand, and ends it when it is idle.

    asleep ──a client, or work is due──▶ starting ──Status──▶ serving ──idle, or evicted──▶ retiring ──exit──▶ asleep
                                                                ▲─────────────a client logged in───┘

Clients are handed over only in the phase `serving`. In other phases they wait here, so a client that races a cluster's
falling asleep is served by the next process. Every decision is made in `_schedule`, which runs after each change and
sets one timer. With all clusters asleep and no work due, nothing runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import socket
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from deploy.service.activity import ClusterActivity
from deploy.service.channel import Activity, Cancel, Client, Reload, Sleep, Start, Status
from deploy.service.clusters import ClusterStore
from deploy.service.fork_server import Child, ForkServer
from deploy.service.settings import ServiceSettings
from deploy.service.wake_file import read_wake_time
from frontend.errors import SqlError
from frontend.wire.cancellation import NODE_MAX, NODE_SHIFT

logger = logging.getLogger(__name__)

STARTING_BYTES = 32 << 20
"""The least memory that a process counts for, so that a new one has room to grow."""
SILENT_SECONDS_MAX = 60.0
"""A process that has started is killed if it sends no heartbeat, or does not stop, within this time."""
PAUSE_SECONDS = (0.1, 30.0)
"""The (first, longest) pause before a cluster that has failed is started again. Each failure doubles it."""
FAILURES_HIDDEN = 2
"""Clients wait through the pauses after this many failures in a row. During later pauses they get an error."""
_FULL_RETRY_SECONDS = 0.02


@dataclass(eq=False)
class _Process(Child):
    sleep_at: float | None = None
    private_bytes: int = STARTING_BYTES


@dataclass(eq=False)
class _Cluster:
    """A cluster that has a process or will need one. Times are on the monotonic clock.

    Attributes:
        holds: The number of callers that are inside `Supervisor.awake` or waiting in it.
        handing_over: Held by the one client that polls a full channel. Thousands would use all CPU time.
        due_at: When the cluster must run even if it has no client.
        not_before: The end of the pause after a failure.
    """

    identifier: str
    process: _Process | None = None
    holds: int = 0
    waiters: set[asyncio.Future[SqlError | None]] = field(default_factory=set)
    handing_over: asyncio.Lock = field(default_factory=asyncio.Lock)
    due_at: float = math.inf
    not_before: float = 0.0
    failures: int = 0

    def answer(self, error: SqlError | None) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(error)


class Supervisor:
    """The processes of all clusters. The constructor schedules the wake-ups that the previous service left behind."""

    def __init__(self, settings: ServiceSettings, store: ClusterStore, forks: ForkServer) -> None:
        self._settings = settings
        self._store = store
        self.activity = ClusterActivity(settings)
        self._forks = forks
        self._loop = asyncio.get_running_loop()
        self._clusters: dict[str, _Cluster] = {}
        self._processes: dict[int, _Process] = {}  # by number
        self._removed: set[str] = set()
        self._is_closed = False
        self._last_number = 0
        self._next_start_at = 0.0
        self._timer: asyncio.Handle | None = None
        host_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        self._bytes_max = max(settings.awake_bytes_max or host_bytes // 2, STARTING_BYTES)
        for record in store.all():
            if (wake_at := read_wake_time(store.directory(record.identifier))) is not None:
                due_at = time.monotonic() + wake_at - time.time()
                self._clusters[record.identifier] = _Cluster(record.identifier, due_at=due_at)
        self._changed()

    def is_awake(self, identifier: str) -> bool:
        """Check whether the cluster has a process."""
        return identifier in self._clusters and self._clusters[identifier].process is not None

    def offer(self, identifier: str, client: socket.socket, message: Client) -> bool:
        """Pass a client to a cluster if that needs no waiting, and return whether it was passed."""
        process = self._clusters[identifier].process if identifier in self._clusters else None
        return process is not None and process.phase == "serving" and process.channel.offer(message, client)

    @contextlib.asynccontextmanager
    async def awake(self, identifier: str) -> AsyncIterator[None]:
        """Wake the cluster, wait until it is ready, and keep it running inside the block, unless it crashes.

        Raises:
            SqlError: The cluster does not exist or is not ACTIVE (08004), no room became free for it within
                `wake_seconds_max` (53300), or it did not start in that time or the service is stopping (57P03).
        """
        if (refusal := self._refusal(identifier)) is not None:
            raise refusal
        cluster = self._clusters.setdefault(identifier, _Cluster(identifier))
        cluster.holds += 1
        try:
            await self._wait_until_ready(cluster, time.monotonic() + self._settings.wake_seconds_max)
            yield
        finally:
            cluster.holds -= 1
            self._changed()

    async def hand_over(self, identifier: str, client: socket.socket, message: Client) -> None:
        """Pass a client to a cluster. The caller closes its own copy of the socket. Raise SqlError like `awake`."""
        deadline = time.monotonic() + self._settings.wake_seconds_max
        async with self.awake(identifier):
            cluster = self._clusters[identifier]
            async with cluster.handing_over:
                while not (await self._wait_until_ready(cluster, deadline)).channel.offer(message, client):
                    if time.monotonic() > deadline:
                        raise _cannot_connect("the cluster does not respond", "Try again later.")
                    await asyncio.sleep(_FULL_RETRY_SECONDS)

    def cancel(self, process_id: int, secret: int) -> None:
        """Pass a CancelRequest to the cluster that issued its key, if that is awake."""
        if (process := self._processes.get(process_id >> NODE_SHIFT)) is not None:
            process.channel.offer(Cancel(process_id, secret))

    def reload(self) -> None:
        """Make the running clusters load the server certificate again."""
        for process in self._processes.values():
            process.channel.offer(Reload())

    async def remove(self, identifier: str) -> None:
        """Stop the cluster's process and never wake it again. Return when its files are no longer in use."""
        self._removed = {each for each in self._removed if self._store.get(each) is not None} | {identifier}
        if identifier in self._clusters:
            await self._stop(self._clusters[identifier])
        self.activity.forget(identifier)

    async def close(self) -> None:
        """Refuse the clients that are waiting, and drain and stop all clusters."""
        self._is_closed = True
        await asyncio.gather(*map(self._stop, self._clusters.values()))

    # ── waiting ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _refusal(self, identifier: str) -> SqlError | None:
        """Return the reason why the cluster must not run, or None."""
        record = self._store.get(identifier)
        if self._is_closed:
            return _cannot_connect("the service is shutting down", "Try again later.")
        if record is None or identifier in self._removed:
            hint = f"The host name must be the endpoint of a cluster: {self._settings.endpoint('ID')}."
            return SqlError("08004", "unable to accept connection, the cluster does not exist", hint=hint)
        if record.status != "ACTIVE":
            return SqlError("08004", f"unable to accept connection, the cluster's status is {record.status}")
        return None

    async def _wait_until_ready(self, cluster: _Cluster, deadline: float) -> _Process:
        while cluster.process is None or cluster.process.phase != "serving":
            waiter: asyncio.Future[SqlError | None] = self._loop.create_future()
            cluster.waiters.add(waiter)
            self._changed()
            try:
                error = await asyncio.wait_for(waiter, deadline - time.monotonic())
            except TimeoutError:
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
        if self._timer is None or isinstance(self._timer, asyncio.TimerHandle):
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_soon(self._schedule)

    def _schedule(self) -> None:
        """Start, end and kill processes as the state demands, and set the timer for the next such step."""
        self._timer, now = None, time.monotonic()
        times = [math.inf]
        wanted: list[_Cluster] = []
        idle: list[_Process] = []
        for cluster in list(self._clusters.values()):
            if (process := cluster.process) is not None:
                if process.kill_if_hung(now):
                    facts = {"cluster": cluster.identifier}
                    logger.error("cluster %s: killing a process that hangs", cluster.identifier, extra={"facts": facts})
                    if not process.pid:
                        self._forks.close()  # it is the fork server that hangs
                times.append(process.kill_at)
                if process.phase == "serving" and process.sleep_at is not None and not cluster.holds:
                    idle.append(process)
            elif (refusal := self._refusal(cluster.identifier)) or not (cluster.waiters or cluster.due_at < math.inf):
                cluster.answer(refusal)
                if not cluster.holds:
                    del self._clusters[cluster.identifier]
            elif now >= (start_at := max(cluster.not_before, 0.0 if cluster.waiters else cluster.due_at)):
                wanted.append(cluster)
            else:
                times.append(start_at)
                if cluster.failures > FAILURES_HIDDEN:
                    cluster.answer(_cannot_connect("the cluster has failed", "The service's log has the reason."))
        if wanted and now >= self._next_start_at and not self._shortage(1):
            first = next((each for each in wanted if each.waiters), wanted[0])  # clients go before background work
            wanted.remove(first)
            self._start(first)
        if wanted and now < self._next_start_at:
            times.append(self._next_start_at)
        for process in sorted(idle, key=lambda each: each.sleep_at or 0.0):
            assert process.sleep_at is not None
            # Processes that are retiring will make room, so they do not count.
            if now < process.sleep_at and not self._shortage(len(wanted), "starting", "serving"):
                times.append(process.sleep_at)
                break
            if process.channel.offer(Sleep(process.sleep_at)):
                process.phase = "retiring"
        if self._timer is None and min(times) < math.inf:
            self._timer = self._loop.call_later(min(times) - now, self._schedule)

    def _shortage(self, new_count: int, *phases: str) -> bool:
        """Check whether `new_count` more processes exceed a limit, counting only those in `phases` if any are given."""
        sizes = [each.private_bytes for each in self._processes.values() if not phases or each.phase in phases]
        sizes += [STARTING_BYTES] * new_count
        return len(sizes) > self._settings.awake_max or sum(sizes) > self._bytes_max

    # ── processes ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _start(self, cluster: _Cluster) -> None:
        record = self._store.get(cluster.identifier)
        assert record is not None
        self._next_start_at = time.monotonic() + 1 / self._settings.wakes_per_second_max
        number = self._last_number % NODE_MAX + 1
        while number in self._processes:
            number = number % NODE_MAX + 1
        self._last_number = number
        start = Start(self._store.node_config(record), number, self._settings.idle_seconds)
        try:
            process = _Process(self._forks.fork(start), number)
        except OSError as error:
            self._failed(cluster, f"could not start its process: {error}")
        else:
            cluster.process = self._processes[number] = process
            process.following = self._loop.create_task(self._follow(cluster, process))
        self._changed()

    async def _follow(self, cluster: _Cluster, process: _Process) -> None:
        """Apply the messages of a process until it exits."""
        async for message in process.messages():
            if isinstance(message, Activity):
                await self.activity.record(cluster.identifier, message)
                continue
            if isinstance(message, Status) and process.phase != "stopping":
                process.sleep_at = message.sleep_at
                process.private_bytes = max(message.private_bytes, STARTING_BYTES)
                process.ready_at = min(process.ready_at, time.monotonic())
                process.kill_at = time.monotonic() + SILENT_SECONDS_MAX
                if process.phase == "starting" or message.is_refusal:
                    process.phase = "serving"
                    cluster.answer(None)
            self._changed()
        del self._processes[process.number]
        cluster.process = None
        if process.is_healthy:
            cluster.failures = 0
        if process.due_at is None:
            self._failed(cluster, "its process ended unexpectedly")
        else:
            logger.info("cluster %s: asleep", cluster.identifier, extra={"facts": {"cluster": cluster.identifier}})
            cluster.due_at = process.due_at
        # A cluster that is wanted again queues behind the others, which may have evicted it.
        self._clusters[cluster.identifier] = self._clusters.pop(cluster.identifier)
        self._changed()

    def _failed(self, cluster: _Cluster, reason: str) -> None:
        pause = min(PAUSE_SECONDS[0] * 2 ** min(cluster.failures, 20), PAUSE_SECONDS[1])
        cluster.failures += 1
        cluster.due_at = cluster.not_before = time.monotonic() + pause
        facts = {"cluster": cluster.identifier}
        logger.error("cluster %s: %s; pausing for %g s", cluster.identifier, reason, pause, extra={"facts": facts})

    async def _stop(self, cluster: _Cluster) -> None:
        cluster.answer(self._refusal(cluster.identifier))
        self._changed()
        if (process := cluster.process) is not None:
            process.stop(SILENT_SECONDS_MAX)
            await asyncio.shield(process.following)


def _cannot_connect(reason: str, hint: str) -> SqlError:
    return SqlError("57P03", f"unable to accept connection, {reason}", hint=hint)
