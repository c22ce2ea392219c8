"""The forked gateways of one host: how many there are, and which of them gets a new connection.

    ── a client waits, work is due, or the others are busy ──▶ starting ──Load──▶ serving ◀──▶ retiring
                                                                                     └──unused──▶ stopping ◀─┘

Sessions do not move. A new gateway gets only new connections, and a retiring one gets none and ends when its sessions
have. The region's lock manager is the last to retire. Every decision is made in `_schedule`, which runs after each
message of a gateway. Without gateways, clients and due work, nothing runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import socket
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from deploy.config import Config
from deploy.service.channel import BUSY_SHARES, Accepted, Load, Reload, Report, Start
from deploy.service.fork_server import Child
from deploy.service.gateway_probe import MemberProbe
from deploy.service.router import ClientConnection
from deploy.service.supervisor import SILENT_SECONDS_MAX
from frontend.errors import SqlError
from frontend.offload.channel import Channel
from frontend.wire.codec import messages
from frontend.wire.tls import FIRST_BYTE, ServerTls

logger = logging.getLogger(__name__)

GROW_SECONDS = 1.0
"""The least time between a change and the next addition, in which the new gateway's load shows."""
SHRINK_SECONDS = 5.0
"""How long the load must be low before a gateway retires."""
UNUSED_SECONDS = 1.0
"""How long a retiring gateway must be unused before it stops."""
LINGER_SECONDS = 10.0
"""A gateway whose work is due within this time does not stop."""
WAIT_SECONDS_MAX = 30.0
"""How long a client waits for a gateway."""
PROBE_AFTER_SECONDS = 0.3
"""How long clients wait before the parent checks whether a gateway can start at all."""
PAUSE_SECONDS = (0.1, 5.0)
"""The (first, longest) pause after a gateway has failed. Each failure in a row doubles it."""
LATE_SECONDS = 2.0
"""A gateway that has not reported for this long counts as fully busy."""
CLIENT_SHARE_MIN = 0.02
"""What a new client is expected to add to a gateway's load at least, so that a burst of clients is spread."""
_RETRY_SECONDS = 0.02
_REFUSAL_SECONDS_MAX = 10.0


class _Client(NamedTuple):
    socket: socket.socket
    is_http: bool
    deadline: float


@dataclass(eq=False)
class GatewayHandle(Child):
    """The parent's knowledge of one gateway. Times are on the monotonic clock.

    Attributes:
        number: From 1. It selects the gateway's directory and peer port, and is reused when the gateway has ended.
        sent_count: The number of clients that it has been sent.
    """

    load: Load = field(default_factory=Load)
    report: Report | None = None
    sent_count: int = 0
    heard_at: float = field(default_factory=time.monotonic)

    @property
    def client_count(self) -> int:
        """Return the number of its clients, including those that are still on their way."""
        return self.load.client_count + self.sent_count - self.load.received_count

    @property
    def busy(self) -> float:
        """Return the share of its capacity that is in use, from 0 to 1."""
        return 1.0 if self.is_late and self.phase in ("serving", "retiring") else self.load.busy

    @property
    def is_late(self) -> bool:
        """Check whether it has not reported for `LATE_SECONDS`, or has not started in that time."""
        return time.monotonic() - self.heard_at > LATE_SECONDS


class GatewayPool:
    """The gateways of this host, and the clients that wait for one.

    Args:
        fork: Starts a gateway and returns the channel to it. It may raise OSError.
        config: The settings of the host.
        config_of: Returns the settings of the gateway with this number.
        waiting_max: The number of clients that may wait. Further ones are refused with 53300.

    Attributes:
        gateways: Oldest first.
        probe: Finds out whether a member with a quorum can be reached.
        failures: How many gateways in a row have failed soon after their start.
        tls: Returns the configuration with which errors are delivered, if the host has a certificate.
        on_idle: Called when there is no gateway, and neither a client nor work needs one.
    """

    def __init__(
        self,
        fork: Callable[[Start], Channel],
        config: Config,
        config_of: Callable[[int], Config],
        waiting_max: int,
    ) -> None:
        self.gateways: list[GatewayHandle] = []
        self.count_max = config.lifecycle.gateways_max or len(os.sched_getaffinity(0))
        self.failures = 0
        self.probe = MemberProbe(config.node)
        self.is_closed = False
        self.on_idle: Callable[[], None] = lambda: None
        self.tls: Callable[[], ServerTls | None] = lambda: None
        self._refusals: set[asyncio.Task[None]] = set()
        self._fork = fork
        self._config_of = config_of
        self._idle_seconds = config.lifecycle.idle_exit_seconds or math.inf
        self._silent_seconds_max = SILENT_SECONDS_MAX + config.lifecycle.drain_seconds
        self._waiting_max = waiting_max
        self._waiting: deque[_Client] = deque()
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.Handle | None = None
        self._probing: asyncio.Task[None] | None = None
        self._due_at = math.inf
        self._not_before = self._changed_at = self._needed_at = 0.0

    @property
    def load(self) -> float:
        """Return the share of the host's capacity that is in use, from 0 to 1."""
        return sum(each.busy for each in self.gateways) / self.count_max

    @property
    def is_idle(self) -> bool:
        """Check whether there is no gateway, and neither a client nor work needs one."""
        return not self.gateways and not self._waiting and self._due_at == math.inf

    def in_phase(self, *phases: str) -> list[GatewayHandle]:
        """Return the gateways that are in one of these phases, oldest first."""
        return [each for each in self.gateways if each.phase in phases]

    def serve(self, client: socket.socket, *, is_http: bool) -> None:
        """Pass a client to a gateway, now or when one has started, or refuse it. The pool closes the socket."""
        waiting = _Client(client, is_http, time.monotonic() + WAIT_SECONDS_MAX)
        if self.is_closed:
            _refuse(waiting, SqlError("57P03", "the database system is shutting down"))
        elif len(self._waiting) >= self._waiting_max:
            _refuse(waiting, SqlError("53300", "too many clients are waiting for a gateway", hint="Try again later."))
        elif self._waiting or not self._offer(waiting):
            self._waiting.append(waiting)
            if self._probing is None or self._probing.done():
                self._probing = self._loop.create_task(self._refuse_without_quorum())
            self._changed()

    def wake(self) -> None:
        """Start a gateway if there is none, although no client waits."""
        self._due_at = 0.0
        self._changed()

    def reload(self) -> None:
        """Make the gateways load their certificates and access rules again."""
        for each in self.gateways:
            each.channel.offer(Reload())

    async def close(self) -> None:
        """Refuse the waiting clients, and drain and stop all gateways. The lock manager serves the others' drain."""
        self.is_closed = True
        while self._waiting:
            _refuse(self._waiting.popleft(), SqlError("57P03", "the database system is shutting down"))
        for is_manager in (False, True):
            chosen = [each for each in self.gateways if is_manager or not each.load.is_lock_manager]
            for each in chosen:
                self._stop(each)
            await asyncio.gather(*(each.following for each in chosen))

    # ── scheduling ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _offer(self, client: _Client) -> bool:
        """Pass a client to the least busy gateway that takes it, and return whether there was one."""
        serving = self.in_phase("serving")
        share = max(
            sum(each.busy for each in serving) / (sum(each.client_count for each in serving) or 1), CLIENT_SHARE_MIN
        )

        def expected_load(each: GatewayHandle) -> tuple[bool, float]:
            # The measured load lags, and clients that are idle now may not stay so.
            return not each.load.is_ready or each.busy >= 1, each.busy + each.client_count * share

        for each in sorted(serving, key=expected_load):
            if each.channel.offer(Accepted(client.is_http), client.socket):
                each.sent_count += 1
                client.socket.close()
                return True
        return False

    async def _refuse_without_quorum(self) -> None:
        """While clients wait, refuse them as soon as it is known that no member with a quorum can be reached."""
        while self._waiting:
            await asyncio.sleep(PROBE_AFTER_SECONDS)
            if self._waiting and (problem := await self.probe.check()):
                hint = "Connect to another host, or check the members with `boreal status`."
                while self._waiting:
                    self._explain(self._waiting.popleft(), SqlError("57P03", problem, hint=hint))

    def _explain(self, client: _Client, error: SqlError) -> None:
        """Refuse a client after the TLS negotiation, during which libpq would not show the error."""
        if len(self._refusals) >= self._waiting_max:
            _refuse(client, error)
        else:
            task = self._loop.create_task(_negotiate_and_refuse(client, error, self.tls()))
            self._refusals.add(task)
            task.add_done_callback(self._refusals.discard)

    def _changed(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_soon(self._schedule)

    def _schedule(self) -> None:
        """Start, retire, stop and kill gateways as the state demands, and set the timer for the next such step."""
        self._timer, now = None, time.monotonic()
        while self._waiting and self._offer(self._waiting[0]):
            self._waiting.popleft()
        while self._waiting and self._waiting[0].deadline < now:
            hint = "Check the log of this host, and that it can reach the journal's members."
            self._explain(self._waiting.popleft(), SqlError("57P03", "no gateway has started in time", hint=hint))
        for each in self.gateways:
            if each.kill_if_hung(now):
                logger.error("killing gateway %d, which hangs", each.number)
        if not self.is_closed:
            self._scale(now)
        if self.is_idle:
            self.on_idle()
        else:
            seconds = LATE_SECONDS if self.gateways else max(self._due_at - now, _RETRY_SECONDS)
            self._timer = self._loop.call_later(_RETRY_SECONDS if self._waiting else seconds, self._schedule)

    def _scale(self, now: float) -> None:
        for each in self.in_phase("retiring"):
            if each.load.is_lock_manager:  # the previous one has failed
                each.phase = "serving"
        serving, retiring = self.in_phase("serving"), self.in_phase("retiring")
        if self.in_phase("starting"):
            self._changed_at = self._needed_at = now
        elif not serving:
            # A gateway that is stopping may be the lock manager, with which a new one must not begin transactions.
            if retiring or (not self.gateways and (self._waiting or now >= self._due_at)):
                self._add(now)
        else:
            self._due_at = math.inf
            busy = sum(each.busy for each in serving) / len(serving)
            if busy >= BUSY_SHARES[0]:
                self._needed_at = now
            if busy > BUSY_SHARES[1] and now - self._changed_at > GROW_SECONDS:
                self._add(now)
            elif len(serving) > 1 and now - self._needed_at > SHRINK_SECONDS:
                youngest = min(reversed(serving), key=lambda each: each.load.is_lock_manager)
                logger.info(
                    "gateway %d takes no more clients: the gateways are %.0f %% busy", youngest.number, 100 * busy
                )
                youngest.phase, self._changed_at, self._needed_at = "retiring", now, now
        for each in serving if len(self.gateways) == 1 else self.in_phase("retiring"):
            seconds = UNUSED_SECONDS if each.phase == "retiring" else self._idle_seconds
            if not each.client_count and each.load.idle_seconds >= seconds and each.load.due_seconds > LINGER_SECONDS:
                self._stop(each)

    def _add(self, now: float) -> None:
        """Let one more gateway take clients, unless the host has all that it may have."""
        if retiring := self.in_phase("retiring"):
            retiring[0].phase, self._changed_at, self._needed_at = "serving", now, now
        elif len(self.gateways) < self.count_max and now >= self._not_before:
            number = next(each for each in count(1) if all(each != other.number for other in self.gateways))
            try:
                gateway = GatewayHandle(self._fork(Start(self._config_of(number), number, 0.0)), number)
            except OSError as error:
                self._failed(f"could not start gateway {number}: {error}")
            else:
                gateway.following = self._loop.create_task(self._follow(gateway))
                self.gateways.append(gateway)

    # ── processes ──────────────────────────────────────────────────────────────────────────────────────────────────

    async def _follow(self, gateway: GatewayHandle) -> None:
        """Apply the messages of a gateway until it exits."""
        began = time.monotonic()
        async for message in gateway.messages():
            match message:
                case Load():
                    gateway.load, gateway.heard_at = message, time.monotonic()
                    gateway.kill_at = gateway.heard_at + self._silent_seconds_max
                    if gateway.phase == "starting":
                        gateway.phase, gateway.ready_at = "serving", gateway.heard_at
                        logger.info("gateway %d is ready after %.3f s", gateway.number, gateway.ready_at - began)
                case Report():
                    gateway.report = message
            if gateway.is_healthy:
                self.failures = 0
            self._changed()
        self.gateways.remove(gateway)
        if gateway.due_at is None:
            self._failed(f"gateway {gateway.number} has ended unexpectedly")
        else:
            logger.info("gateway %d has ended", gateway.number)
            if gateway.due_at < math.inf:
                self._due_at = gateway.due_at
        self._changed()

    def _failed(self, reason: str) -> None:
        pause = min(PAUSE_SECONDS[0] * 2 ** min(self.failures, 20), PAUSE_SECONDS[1])
        self.failures += 1
        self._due_at = self._not_before = time.monotonic() + pause  # it may have left work behind
        logger.error("%s; the next one starts in %g s at the earliest", reason, pause)

    def _stop(self, gateway: GatewayHandle) -> None:
        if gateway in self.gateways:
            gateway.stop(self._silent_seconds_max)
            self._changed()


async def _negotiate_and_refuse(client: _Client, error: SqlError, tls: ServerTls | None) -> None:
    connection = ClientConnection(client.socket)
    with client.socket, contextlib.suppress(OSError):  # the client has left, or is too slow
        async with asyncio.timeout(_REFUSAL_SECONDS_MAX):
            if (await connection.peek(1))[0] == FIRST_BYTE and tls is not None:
                await connection.start_tls(tls)
            await connection.peek(1)
            while not client.is_http:
                code = messages.startup_code(await connection.packet())
                if code not in (messages.SSL_REQUEST, messages.GSSENC_REQUEST):
                    break
                if code == messages.SSL_REQUEST and tls is not None and connection.tls is None:
                    await connection.send(b"S")
                    await connection.start_tls(tls)
                else:
                    await connection.send(b"N")
            await connection.send(_refusal(client, error))


def _refusal(client: _Client, error: SqlError) -> bytes:
    text = f"{error.message}\n".encode()
    head = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(text)
    return head + text if client.is_http else messages.error_response(error, severity="FATAL")


def _refuse(client: _Client, error: SqlError) -> None:
    """Send an error in the client's protocol without waiting, and close the connection."""
    with client.socket, contextlib.suppress(OSError):  # the client has left
        with contextlib.suppress(BlockingIOError):
            client.socket.recv(1 << 16)  # closing with unread input would reset the connection
        client.socket.send(_refusal(client, error))
