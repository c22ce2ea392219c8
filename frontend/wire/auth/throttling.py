"""Login throttling: after several failed attempts, further attempts are delayed with exponential backoff.

    (origin, role) ──queue──▶ 5 failures: attempts run one at a time, 0.25 s, 0.5 s … 8 s after the last one
                              1 success: the count is reset and waiting attempts proceed

Each queue belongs to one origin (client address) and one role. An attacker therefore cannot lock out a user who
connects from elsewhere, and costs other clients no more than a timer. An attempt counts as failed from its start until
it succeeds, so thousands of concurrent connections get no more guesses than sequential ones. An attempt that finds
`WAITING_MAX` others queued is rejected.

The number of queues is bounded. An origin that tries more than `ROLES_MAX` roles gets one shared queue for all further
roles, so that made-up names cannot evict the earlier queues. When there are too many origins, the least recently active
one is evicted.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque

from frontend.errors import SqlError

FREE_ATTEMPTS = 5
PAUSE_SECONDS = 0.25
PAUSE_SECONDS_MAX = 8.0
FORGET_SECONDS = 600.0
WAITING_MAX = 16
ROLES_MAX = 32
ORIGINS_MAX = 2048

_DOUBLINGS_MAX = 32  # keeps the pause within the range of a float
_OTHERS = ""
"""Key of the queue shared by all roles beyond `ROLES_MAX`. It is not a valid role name."""


class AttemptQueue:
    """The attempt count and waiting login attempts for one role from one origin."""

    __slots__ = ("attempts", "last", "timer", "waiting")

    def __init__(self) -> None:
        self.attempts = 0
        self.last = 0.0
        self.waiting: deque[asyncio.Future[None]] = deque()
        self.timer: asyncio.TimerHandle | None = None

    @property
    def pause(self) -> float:
        """Return the required delay between the last attempt and the next one, in seconds."""
        if self.attempts < FREE_ATTEMPTS:
            return 0.0
        return min(PAUSE_SECONDS * (1 << min(self.attempts - FREE_ATTEMPTS, _DOUBLINGS_MAX)), PAUSE_SECONDS_MAX)

    def discard(self, waiter: asyncio.Future[None]) -> None:
        """Free the slot of an attempt that was canceled because its client has disconnected."""
        if waiter in self.waiting:
            self.waiting.remove(waiter)


class LoginThrottle:
    """The login throttle of a node, with one queue per origin and role."""

    def __init__(self) -> None:
        self._origins: OrderedDict[str, dict[str, AttemptQueue]] = OrderedDict()

    def __len__(self) -> int:
        return sum(len(lines) for lines in self._origins.values())

    @property
    def waiting(self) -> int:
        """Return the number of login attempts that are waiting."""
        return sum(len(line.waiting) for lines in self._origins.values() for line in lines.values())

    def begin_attempt(self, origin: str, role: str) -> asyncio.Future[None] | None:
        """Register a login attempt. Return None if it may proceed now, or else a future to await first.

        Raises:
            SqlError: FATAL 53300 if too many attempts are already waiting.
        """
        loop = asyncio.get_running_loop()
        queue = self._queue_for(origin, role, loop.time())
        if not queue.waiting and queue.last + queue.pause <= loop.time():
            queue.attempts += 1
            queue.last = loop.time()
            return None
        if len(queue.waiting) >= WAITING_MAX:
            message = f'too many failed logins as "{role}" from this address'
            raise SqlError("53300", message, hint="Try again in a minute, or from another address.", severity="FATAL")
        waiter: asyncio.Future[None] = loop.create_future()
        queue.waiting.append(waiter)
        waiter.add_done_callback(queue.discard)
        self._schedule_next(queue)
        return waiter

    def record_success(self, origin: str, role: str) -> None:
        """Record a successful login, which resets the attempt count."""
        queues = self._origins.get(origin, {})
        queue = queues.get(role)
        if queue is None:
            return  # never reset the shared queue: one valid login must not speed up guessing for other roles
        queue.attempts = 0
        if queue.waiting:
            self._schedule_next(queue)
        else:
            queues.pop(role, None)
            if not queues:
                del self._origins[origin]

    def _queue_for(self, origin: str, role: str, now: float) -> AttemptQueue:
        lines = self._origins.setdefault(origin, {})
        self._origins.move_to_end(origin)
        if len(self._origins) > ORIGINS_MAX:
            _, gone = self._origins.popitem(last=False)
            for line in gone.values():
                _release(line)
        if role not in lines and len(lines) >= ROLES_MAX:
            for name in [name for name, line in lines.items() if not line.waiting and line.last + FORGET_SECONDS < now]:
                del lines[name]
        if role not in lines and len(lines) >= ROLES_MAX:
            role = _OTHERS
        line = lines.setdefault(role, AttemptQueue())
        if not line.waiting and line.last + FORGET_SECONDS < now:
            line.attempts = 0
        return line

    def _schedule_next(self, queue: AttemptQueue) -> None:
        """Set the timer that releases the next waiting attempt when its delay has passed."""
        if queue.timer is not None:
            queue.timer.cancel()
        queue.timer = asyncio.get_running_loop().call_at(queue.last + queue.pause, self._release_next, queue)

    def _release_next(self, queue: AttemptQueue) -> None:
        queue.timer = None
        while queue.waiting:
            waiter = queue.waiting.popleft()
            if not waiter.done():  # otherwise its client has disconnected
                queue.attempts += 1
                queue.last = asyncio.get_running_loop().time()
                waiter.set_result(None)
                break
        if queue.waiting:
            self._schedule_next(queue)


def _release(queue: AttemptQueue) -> None:
    """Release all waiting attempts of a queue that is being evicted."""
    if queue.timer is not None:
        queue.timer.cancel()
    for waiter in queue.waiting:
        if not waiter.done():
            waiter.set_result(None)
