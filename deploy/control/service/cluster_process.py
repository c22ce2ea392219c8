"""The process of one cluster: a node that gets its clients from the service and tells it when it may sleep.

A cluster is idle while no session is in use and no job or webhook is due soon. Only sessions restart its idle time, so
unauthenticated connections cannot keep it awake. It goes to sleep when the service asks (`Sleep`). By then it has
received every client that the service will send, so it only has to wait for those that are still logging in, for at
most `authentication_seconds`. If one of them succeeds, the cluster stays awake.

A node with peers is asked twice. The first `Sleep` ends its demand: while its peers are still held, it commits what it
would commit at a stop, and lets them catch up. The second comes when no other node holds it, and needs no quorum.

    demand:  active ──Sleep──▶ ending ──▶ none ──Wake, input, due work──▶ starting ──quorum──▶ active
              ▲ │            ▲             └──Sleep──▶ exit, or pause if there are sessions
              │ ▼            │
           suspended ──Sleep─┘

Idle sessions do not keep a node awake. It pauses instead of exiting: it blocks its event loop, which Raft cannot tell
from SIGSTOP. The thread that watches the KMS key continues. Sessions are not read until demand is active again.

Long before its idle time ends, a member suspends its demand, and then all of the cluster's nodes pause
(`Sleep.is_pause`). That commits and gives up nothing, so the next statement only has to confirm the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import math
import signal
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path

from deploy.control import machine
from deploy.control.service.activity_reporter import ActivityReporter
from deploy.control.service.channel import (
    Cancel,
    Client,
    Demand,
    Evacuate,
    Leave,
    Limits,
    Locked,
    LoggedIn,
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
    Stopping,
    Upload,
    Wake,
)
from deploy.control.service.detours import DetourNetwork
from deploy.control.service.idle_sessions import IdleSessions
from deploy.control.service.moved_sessions import MovedSessions
from deploy.control.service.node_load import LoadMeter
from deploy.control.service.peers import HostedNetwork, wait_for_members, wait_for_quorum
from deploy.control.service.quota_agent import QuotaAgent
from deploy.control.service.stream_agent import StreamAgent
from deploy.control.service.streams import Grant, StreamOrders
from deploy.control.service.wake_file import (
    ARCHIVE_LAG_NAME,
    BY_NODE,
    DAMAGED_NAME,
    DIFFERS_NAME,
    ERASURE_NAME,
    LOST_NAME,
    POSITION_NAME,
    HistoryNote,
    ScrubNote,
    read_scrub,
    withdraw_damage,
    write_history,
    write_jobs,
    write_lag,
    write_note,
    write_position,
    write_scrub,
    write_wake_time,
)
from deploy.server.data.erasure import requested_us
from deploy.server.data_directory import lock, wait_until_free
from deploy.server.keys.fscrypt import remove_key
from deploy.server.keys.kms import KeyInaccessible
from deploy.server.keys.watch import stop_watching
from deploy.server.node.gateway_sql import GatewayClient, GatewaySql
from deploy.server.node.member import Member
from deploy.server.node.process import unlock_data
from deploy.server.node.recovery import continue_member
from deploy.server.node.server import Node
from deploy.server.node.sql_part import MEASURE_SECONDS_MAX
from frontend.offload.channel import Channel
from frontend.wire.listener import Listener
from journal.errors import (
    BorealError,
    CorruptData,
    DamagedEntry,
    DirectoryLost,
    HistoryDiffers,
    MemberRemoved,
    RestartWanted,
)
from journal.log.segment import release_unused_space
from storage.encoding.versions import DamagedView

logger = logging.getLogger(__name__)

HEARTBEAT_SECONDS = 2.0
POLL_SECONDS = (0.01, 0.25)
"""The (minimum, maximum) interval at which the process checks whether it is idle."""
LINGER_SECONDS = 10.0
"""A cluster that nothing logs in to sleeps after this time, and one whose work is due within it stays awake."""
RUNNING_SHARE = 1 / 30
"""The share of its idle time after which a member suspends its demand, but not before `LINGER_SECONDS`."""
BUSY_SHARE = 0.2
"""A node that uses this share of a core without statements has background work, and does not pause."""
LOGIN_SECONDS = 4.0
"""How long after the start, or after a new connection has logged in, clients wait for a slot instead of evicting."""
LOCK_SECONDS_MAX = 5.0
"""How long to wait for a killed predecessor to release the data directory."""
PAUSED_SECONDS_MAX = 30.0
"""The interval at which a paused node runs its timers and signal handlers, and sends a heartbeat."""
TAKEOVER_SECONDS = 8.0
"""How long a member with jobs keeps its demand. A new leader lets no node run them until old leases have ended."""


async def run_node(start: Start, channel: Channel) -> int:
    """Run a node until it sleeps, is stopped or fails, and return the exit status of its process.

    The caller must then end that process without canceling its tasks, because a node that has failed or was abandoned
    has not been stopped. `fork_server.run_cluster` does so for a real process.
    """
    abandoned: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    running = asyncio.create_task(_run(start, channel, partial(abandoned.set_result, 0)))
    await asyncio.wait([running, abandoned], return_when=asyncio.FIRST_COMPLETED)
    return (abandoned if abandoned.done() else running).result()


async def _run(start: Start, channel: Channel, abandon: Callable[[], None]) -> int:
    data = Path(start.config.node.data_directory)
    is_forwarding = False
    try:
        # Until a clean stop replaces it, this wake time has the next service start the node again.
        write_wake_time(data.parent, 0.0)
        detours = DetourNetwork(start.detours, start.addresses)
        node, network = await _create_node(start, detours)
        process = _ClusterProcess(node, channel, start, network, detours, abandon)
        process.start()  # The node needs the sockets of its peers to start.
        if start.has_demand:
            node.hasten_election()

        with _noting_rejection(node, data.parent):
            await node.start(start.stopped_at, start.applied_by)
            settings = start.config.node
            if len(settings.members) > 1 and settings.is_member and node.replica.membership.is_alone:
                raise HistoryDiffers("this member's files are from before its cluster was replicated")
            withdraw_damage(data.parent)

            reporter = ActivityReporter(node, channel)
            quotas = process.quotas = QuotaAgent(node, channel, start.size_bytes)
            reporter.start()
            quotas.start(start.limits)
            machine.finish_startup()
            due_seconds = await process.serve()

        # The size is measured while the node still runs, and the work of its drain is reported afterward. A member that
        # falls asleep has no quorum to wait for, because its peers are stopping too.
        wake_at = machine.wall_seconds() + due_seconds if due_seconds < math.inf else None
        process.quotas = None
        await quotas.finish()
        await node.stop(has_quorum=(process.must_stop and node.has_joined) or not settings.members)
        quotas.report()
        await reporter.finish()
        _leave_files(node, wake_at)

        if not process.moved.may_forward:
            await process.moved.finish()
        is_forwarding = bool(process.moved)
    except RestartWanted:  # the next process installs the tables that the node has received or rebuilt
        wake_at = machine.wall_seconds()
    except MemberRemoved as error:
        logger.info("the member has stopped: %s", error)
        return 1
    except Exception as error:
        logger.critical("the cluster has failed: %s", error, exc_info=not isinstance(error, BorealError | OSError))
        if isinstance(error, KeyInaccessible):
            channel.offer(Locked())
        return 1

    # After this message a successor may start, or the directory may be removed, even if the process stays.
    channel.send(Stopped(wake_at, is_forwarding))
    if is_forwarding:
        machine.leave_directory()
        await process.moved.finish()
    return 0


async def _create_node(start: Start, detours: DetourNetwork) -> tuple[Node, HostedNetwork]:
    """Wait for the data directory, unlock and enter it, and return the node, which has not started, and its network."""
    data = Path(start.config.node.data_directory)
    data.mkdir(exist_ok=True)
    await asyncio.to_thread(wait_until_free, data, LOCK_SECONDS_MAX)
    unlock_data(start.config)
    if start.survivor_position is not None:
        await asyncio.to_thread(continue_member, start.config, start.survivor_position)

    # A socket's path may have 107 bytes, which the data directory's own path often exceeds.
    config = start.config.replace(pg_socket_directory=machine.enter_directory(data))

    # A node with a `faults_file` builds its own environment, which injects those faults.
    own = machine.environment()
    network = HostedNetwork(own.network)
    environment = None if config.consensus.faults_file else dataclasses.replace(own, network=network)
    node = Node(
        config,
        environment,
        hosted_as=start.number,
        network=network,
        route=detours.over,
        tables=start.tables,
        peers=start.peers,
    )
    return node, network


def _leave_files(node: Node, wake_at: float | None) -> None:
    """Prepare the files of a node that has stopped for its sleep, and leave the notes that the service reads then."""
    data = Path(node.config.node.data_directory)
    with lock(data):
        for log in ("raft", "events") if node.config.node.is_member else ():
            release_unused_space(machine.environment().disk, str(data / "journal" / log))

    # Nothing watches the key of a sleeping cluster, and the kernel holds only 200 per user.
    if node.config.encryption.kms_key:
        machine.leave_directory()
        stop_watching()
        remove_key(data)

    # The wake time comes last, because it declares the stop clean and so the other notes current.
    _note_history(node)
    _note_archive(node)
    write_position(data.parent, node.journal.position)
    write_wake_time(data.parent, wake_at)


def _note_history(node: Node) -> None:
    if node.config.node.members and node.config.node.is_member:
        note = HistoryNote(node.replica.events.end, node.replica.histories.applied)
        write_history(Path(node.config.node.data_directory).parent, note)


def _note_archive(node: Node) -> None:
    if node.archiver is not None:
        state, directory = node.archiver.state, Path(node.config.node.data_directory).parent
        lags = state.position < node.journal.position if node.stopped.is_set() else bool(state.error)
        if lags != (directory / ARCHIVE_LAG_NAME).exists():
            with contextlib.suppress(OSError):  # the scheduled backup follows in any case
                write_note(directory, ARCHIVE_LAG_NAME, "" if lags else None)


@contextlib.contextmanager
def _noting_rejection(node: Node, directory: Path) -> Iterator[None]:
    """If this member is damaged or rejected for good, leave the notes by which the fleet decides on its files."""
    try:
        yield
    except HistoryDiffers:
        write_note(directory, DIFFERS_NAME, "")
        raise
    except CorruptData as error:
        if not isinstance(error, DamagedView | DamagedEntry):  # the next start repairs those
            write_note(directory, DAMAGED_NAME, BY_NODE)
        raise
    except DirectoryLost, MemberRemoved:
        write_note(directory, LOST_NAME, "")
        if node.replica.events.position == node.journal.position:
            _note_history(node)
            write_note(directory, POSITION_NAME, None)
            write_wake_time(directory, machine.wall_seconds())
        raise


class _ClusterProcess:
    """Connects a node to the service.

    Args:
        abandon: Ends the process without stopping the node.
    """

    _receiving: asyncio.Task[None]

    def __init__(
        self,
        node: Node,
        channel: Channel,
        start: Start,
        network: HostedNetwork,
        detours: DetourNetwork,
        abandon: Callable[[], None],
    ) -> None:
        self._detours = detours
        self._abandon = abandon
        self._node = node
        self._channel = channel
        self._network = network
        self._streams = StreamAgent(channel, start.streams)
        self.quotas: QuotaAgent | None = None  # while the node serves
        self._has_peers = bool(node.config.node.members)
        self._idle_seconds = start.idle_seconds
        self._linger_seconds = min(start.idle_seconds, LINGER_SECONDS)
        self._running_seconds = max(RUNNING_SHARE * start.idle_seconds, LINGER_SECONDS)
        self._idle_until = self._active_at = self._takeover_began = self._needed_at = 0.0
        self._is_kept = False  # The latest `Sleep` was a pause, so the peers have stayed.
        self.moved = MovedSessions(node, channel)
        self._sessions = IdleSessions(node, self.moved, self._take_demand)
        self._due_at = start.due_at
        self._earlier_bytes = start.size_bytes
        self._demand: Demand = "active" if start.has_demand else "none"
        self._transition: asyncio.Task[None] | None = None  # runs while demand is starting or ending
        self._admitted_count = self._first_login_count = self._own_bytes = self._noted_position = self._erased_us = 0
        self._login_at = machine.monotonic()
        self._leader_name: str | None = None
        self._scrub = read_scrub(Path(node.config.node.data_directory).parent)
        self._asked: Sleep | None = None
        self._asked_at = 0.0
        self._shed: Shed | None = None  # waits until the demand is active
        self.must_stop = self._must_reload = self._has_started = False
        self._changed = asyncio.Event()

    def start(self) -> None:
        """Start receiving the service's messages. Their end stops the node."""
        self._receiving = asyncio.create_task(self._receive())
        self._receiving.add_done_callback(lambda _: self._stop())

    @property
    def _listener(self) -> Listener:
        assert self._node.listener is not None
        return self._node.listener

    async def serve(self) -> float:
        """Serve until it is time to stop, and return the seconds after which the cluster must run again.

        Raises:
            BorealError: The node has failed.
        """
        node, loop = self._node, asyncio.get_running_loop()
        self._login_at = self._takeover_began = self._needed_at = machine.monotonic()
        self._idle_until = self._login_at + self._linger_seconds
        self._has_started = True
        loop.add_signal_handler(signal.SIGTERM, self._stop)
        loop.add_signal_handler(signal.SIGHUP, node.reload)
        self._streams.start(node.sql)
        self.moved.start()
        await self._report_until_stop()

        # The sessions are read again so that they can drain or move.
        self._channel.offer(Stopping())
        self._sessions.resume_reading()
        if node.fatal is not None:
            raise node.fatal
        if self._receiving.done():
            self._receiving.result()  # raises the error that ended the task, if there was one
        self._note_jobs()

        # A transaction that commits during the drain may leave work behind, and members may lack the last commits.
        if self._demand != "none" and (self._sessions or self._has_peers):
            return 0.0
        return self._due_seconds()

    async def _report_until_stop(self) -> None:
        """Send `Status` and answer `Sleep` until the node must stop, has failed, or may sleep."""
        node, (shortest, longest) = self._node, POLL_SECONDS
        sent: Status | None = None
        private_bytes, heartbeat_at = 0, 0.0
        meter, load = LoadMeter(node, self._earlier_bytes), None
        while not self.must_stop and node.fatal is None:
            if self._must_reload:
                self._must_reload = False
                node.reload()

            # New activity is noticed before a transition ends, so that it can still cancel the end of the demand.
            sleep_at = self._sleep_at()
            self._finish_transition()
            if self._shed is not None and self._demand == "active":
                self.moved.shed(self._shed)
                self._shed = None

            self._note_erasure()
            self._note_scrub()
            _note_archive(node)

            # A `Sleep` is refused if the node has been used since the status that it answers. Otherwise the node exits,
            # unless it has sessions or must first end its demand. It then refuses too, and pauses or ends the demand.
            is_paused = False
            is_refusal = self._asked is not None and self._asked.sleep_at != sleep_at
            if self._asked is not None and not is_refusal and not self._awaits_logins():
                if self._asked.is_pause:
                    is_paused = self._prepare_pause(load)
                elif not self._sessions and (self._demand == "none" or not self._has_peers):
                    return
                else:
                    is_paused = self._prepare_sleep()
                is_refusal = True

            # Memory and load are measured only for a heartbeat, which is sent even if nothing has changed.
            if machine.monotonic() >= heartbeat_at or meter.is_outdated(load):
                private_bytes, load, sent = self._memory_bytes(), meter.measure(), None
                heartbeat_at = machine.monotonic() + HEARTBEAT_SECONDS

            # If the channel is full, the next round tries again. The node pauses only once the service will know that.
            status = Status(sleep_at, private_bytes, is_refusal, self._demand, is_paused, load, self._suspend_at)
            if (status != sent or is_refusal) and self._channel.offer(status):
                sent = status
                if is_refusal:
                    self._asked = None
                if is_paused:
                    await self._pause()
                    continue

            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(shortest if self._asked else min(shortest + self._idle_seconds, longest)):
                    await self._changed.wait()
            self._changed.clear()

    @property
    def _suspend_at(self) -> float | None:
        """Return `Status.suspend_at`. A gateway would lose its member in a pause, and a single node costs little."""
        suspend_at = max(self._active_at + self._running_seconds, self._needed_at + LINGER_SECONDS)
        is_worthwhile = suspend_at + LINGER_SECONDS < self._idle_until
        return suspend_at if self._has_peers and self._node.member is not None and is_worthwhile else None

    def _prepare_pause(self, load: NodeLoad | None) -> bool:
        """Answer a `Sleep` that is a pause: suspend the demand if it is active, or else return whether to pause now."""
        node = self._node
        if self._demand in ("starting", "ending"):
            return False

        # Only the archive's uploader knows immediately what that has.
        is_archived = node.archiver is None or node.archiver.is_current
        if node.archiver is not None and not is_archived:
            node.archiver.hurry()

        # Work that is unfinished may need the peers, which would pause too.
        is_settled = node.member is None or node.replica.is_settled
        if not (is_archived and is_settled) or (load is not None and load.cores > BUSY_SHARE):
            self._take_demand()
            self._needed_at = machine.monotonic()
            return False

        self._is_kept = node.member is not None
        if self._demand == "active":
            self._demand = "suspended"
            self._sessions.stop_reading()
            return False
        return True

    def _prepare_sleep(self) -> bool:
        """Answer a `Sleep` with which the node cannot exit: end its demand, or else return whether to pause now."""
        was_suspended, self._is_kept = self._demand == "suspended", False
        if was_suspended:
            self._sessions.resume_reading()
        if self._demand in ("active", "suspended"):
            self._begin_transition("ending", self._end_demand(was_suspended=was_suspended))
        return self._demand == "none"

    @property
    def _has_jobs(self) -> bool:
        return self._has_peers and self._node.sql is not None and self._node.sql.has_jobs

    def _note_jobs(self) -> None:
        if self._has_peers:
            write_jobs(Path(self._node.config.node.data_directory).parent, has_jobs=self._has_jobs)

    def _note_erasure(self) -> None:
        view = self._node.view
        if view is not None and (erased_us := requested_us(view)) != self._erased_us:
            with contextlib.suppress(OSError):  # the next call tries again, and the erasure may free the disk
                write_note(Path(self._node.config.node.data_directory).parent, ERASURE_NAME, str(erased_us))
                self._erased_us = erased_us

    def _note_scrub(self) -> None:
        if (note := ScrubNote.of(self._node.scrubber.places)) != self._scrub:
            with contextlib.suppress(OSError):  # the next call tries again
                write_scrub(Path(self._node.config.node.data_directory).parent, note)
                self._scrub = note

    def _take_demand(self) -> None:
        """Start needing the peers again, unless the node already does."""
        if self._demand in ("starting", "active"):
            return
        now = self._takeover_began = self._needed_at = machine.monotonic()
        self._idle_until = max(now + self._linger_seconds, self._idle_until if self._demand == "suspended" else 0.0)
        self._changed.set()

        # Peers that have only paused answer within a round trip, which the statement's own strong read waits for.
        if self._is_kept:
            self._demand, self._is_kept = "active", False
            self._sessions.resume_reading()
            return
        self._node.hasten_election()

        # While its demand is only ending, the node's peers are still held, so it need not wait for them. Neither does a
        # node that has no clients.
        if self._transition is not None:
            self._transition.cancel()
        if self._demand == "none" and self._node.config.node.kind not in ("witness", "storage node"):
            self._begin_transition("starting", self._start_demand())
        else:
            self._demand, self._transition = "active", None

    def _begin_transition(self, demand: Demand, work: Coroutine[None, None, None]) -> None:
        assert (self._demand, demand) in (("none", "starting"), ("active", "ending"), ("suspended", "ending"))
        self._demand, self._transition = demand, asyncio.create_task(work)
        self._transition.add_done_callback(lambda _: self._changed.set())

    def _finish_transition(self) -> None:
        """Take the next state of the demand if the work for it is done. Raise the error of that work."""
        if self._transition is None or not self._transition.done():
            return
        self._transition.result()
        self._transition = None

        if self._demand == "ending":
            self._demand = "none"
            self._sessions.stop_reading()
        else:
            # The wait for a quorum must not use up the time in which the client that has caused it can log in.
            assert self._demand == "starting"
            self._demand = "active"
            self._idle_until = max(self._idle_until, machine.monotonic() + self._linger_seconds)
            self._sessions.resume_reading()

    async def _start_demand(self) -> None:
        """Wait for the peers that the holds are starting, and rejoin them before any session is read."""
        node = self._node
        node.seek_sql_members()
        if self._has_peers and isinstance(node.journal, Member | GatewayClient):
            await wait_for_quorum(node.journal)
        if isinstance(node.sql, GatewaySql):
            await node.sql.resume()
        elif self._has_peers and node.services is not None:
            await node.services.region.join()

    async def _end_demand(self, *, was_suspended: bool) -> None:
        """Make the last commits, and let the members catch up, while the peers are held."""
        node = self._node
        if was_suspended and node.member is not None:
            await wait_for_quorum(node.member)
        if node.sql is not None:
            if node.member is None:  # it can measure the databases only while the storage nodes run
                await node.sql.usage_saver.save(measure_seconds_max=MEASURE_SECONDS_MAX)
            await node.sql.commit_local_state()

        # If a member may lack commits, the note has `repair` wake the cluster when that member is back.
        if self._has_peers:
            is_replicated = await wait_for_members(node.journal)
            write_lag(Path(node.config.node.data_directory).parent, has_lagging_peers=not is_replicated)
            # The others learn from a heartbeat that the last entries are committed, and notify their listeners.
            await asyncio.sleep(2 * node.config.consensus.heartbeat_ms / 1000)

    async def _pause(self) -> None:
        """Block the node until it has input or work, for at most `PAUSED_SECONDS_MAX`."""
        node = self._node
        assert self._demand in ("suspended", "none")

        # To the service a paused node is asleep, so it leaves the notes and the report of one that stops.
        self._note_jobs()
        if self._noted_position != node.journal.position:
            self._noted_position = node.journal.position
            _note_history(node)
        if self.quotas is not None:
            self.quotas.report()

        # The pause must count neither as a stall of the event loop nor as the silence of a leader.
        node.loop_waiting.stop()
        await self._sessions.block(self._channel, min(self._due_seconds() - self._linger_seconds, PAUSED_SECONDS_MAX))
        if self._is_kept:
            node.replica.resume()
        elif node.member is not None:
            node.replica.consensus.awaken()
        if node.journal.readiness is not None:
            node.journal.readiness.forget_refusal()
        await asyncio.sleep(0)  # the event loop's clock advances only between iterations
        node.loop_waiting.start()

    def _due_seconds(self) -> float:
        """Return the time until work is due. A node whose peers have left remembers what it knew before."""
        node, now = self._node, machine.monotonic()
        is_led = node.journal.leader_name not in (None, node.journal.name)
        is_led &= node.member is not None or self._demand != "none"  # a gateway is slow to notice that all have left
        if not self._has_peers or node.sql is None or node.sql.is_in_charge() or is_led:
            self._due_at = now + min(node.work_due_seconds(), self._streams.due_seconds())
        return max(self._due_at - now, 0.0)

    def _stop(self) -> None:
        self.must_stop, self.moved.may_forward = True, not self._receiving.done()
        self._changed.set()

    def _memory_bytes(self) -> int:
        """Return the private memory of this process and its forked workers."""
        workers = self._node.services.workers.running if self._node.services is not None else ()
        # Pages that are shared with a worker are private to neither process, so the earlier figure remains valid.
        self._own_bytes = max(machine.private_bytes(), self._own_bytes if workers else 0)
        return self._own_bytes + sum(machine.private_bytes(worker.process.pid) for worker in workers)

    def _sleep_at(self) -> float | None:
        """Note the node's activity, take up demand if there is any, and return `Status.sleep_at`."""
        admitted_count, now = self._node.login_count, machine.monotonic()
        has_readers = self._node.http is not None and self._node.http.has_sessions
        has_logins, self._admitted_count = admitted_count != self._admitted_count, admitted_count

        # Further requests on an HTTP connection free no slot, so they must not prolong the wait for one.
        first_count = admitted_count - (self._node.http.repeated_login_count if self._node.http is not None else 0)
        if first_count != self._first_login_count:
            self._first_login_count, self._login_at = first_count, now

        if self._sessions.were_active() or has_logins or has_readers:
            self._take_demand()
            self._active_at, self._idle_until = now, now + self._idle_seconds
        if self._leader_name != self._node.journal.leader_name:
            self._leader_name, self._takeover_began = self._node.journal.leader_name, now

        # A short gap between two statements must not let another cluster evict this one.
        is_in_use = self._node.has_sessions and now <= self._active_at + self._linger_seconds
        is_in_use |= self._demand == "active" and now < self._takeover_began + TAKEOVER_SECONDS and self._has_jobs
        if is_in_use or self._demand == "starting" or self._due_seconds() <= self._linger_seconds:
            self._take_demand()
            return None
        return self._idle_until

    def _awaits_logins(self) -> bool:
        """Check whether a `Sleep` must wait for logins. All new clients wait with it, and anyone can start a login."""
        listener = self._node.listener
        return bool(listener and listener.pending_connections) and machine.monotonic() < self._asked_at + LINGER_SECONDS

    async def _wait_for_login_slot(self) -> None:
        """Wait while all slots for unauthenticated connections are taken, but only as long as logins succeed.

        The clients that have waited for a wake-up arrive together, and must not evict each other. A flood of
        connections that never log in must, or it would block the channel. An HTTP client may take two slots.
        """
        pending = self._listener.pending_connections
        while 2 * len(pending) >= pending.count_max and machine.monotonic() < self._login_at + LOGIN_SECONDS:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(POLL_SECONDS[0])

    def _report_login(self, client: Client) -> None:
        self._channel.offer(LoggedIn(client.address, client.port))  # if it is lost, the client's address keeps paying

    async def _receive(self) -> None:
        """Carry out the service's messages until the end of file. The first ones arrive while the node starts."""
        while True:
            message, client = await self._channel.receive()
            match message:
                case None:
                    if not (self._has_started or self._node.config.node.is_member):
                        self._abandon()  # it would wait a minute for members that may be gone, and has nothing to save
                    return
                case PeerSocket() if client is not None:
                    self._network.adopt(client)
                case Leave():
                    self._stop()
                case Move() if client is not None:
                    self.moved.take_socket(message, client)
                case Shed():  # Idle sessions would otherwise keep a leaving gateway, and so its cluster, running.
                    self._shed = message
                    self._take_demand()
                case Evacuate() if self._node.listener is not None:
                    self.moved.evacuate(message)
                case Reroute():
                    self._detours.use(message.detours, message.addresses)
                case Wake(has_demand=True):
                    self._take_demand()
                case _ if client is not None and self._node.listener is None:
                    logger.error("a client was passed to a node that runs no SQL")
                    client.close()
                case Client(move=Move()) if client is not None:
                    self.moved.adopt(client)
                case Client() if client is not None:  # the kernel drops the socket if no descriptor is free
                    await self._wait_for_login_slot()
                    try:
                        await self._node.adopt(client, message, partial(self._report_login, message))
                    except OSError as error:
                        logger.info("a client left before it could be served: %s", error)
                        client.close()
                case Cancel() if self._node.listener is not None:
                    self._listener.registry.cancel(message.process_id, message.secret)
                case StreamOrders() | Grant():
                    self._streams.receive(message)
                case Upload() if self._node.config.archive.archive.endswith(f"/{message.folder}"):
                    self._node.allow_uploads(message.seconds)
                case Limits() if self.quotas is not None:
                    self.quotas.apply(message)
                case Reload() if self._has_started:
                    self._node.reload()  # before the next client, which may trust only a new CA
                case Reload():
                    self._must_reload = True  # the node is still starting
                    self._changed.set()
                case Sleep():
                    self._asked, self._asked_at = message, machine.monotonic()
                    self._changed.set()
