"""Guessing passwords gets slow: who has been wrong a few times waits before the next one is looked at.

    (where from, which role) ──line──▶ wrong 5 times: one proof after the other, each a pause behind the last wrong one, 0.25 s, 0.5 s … 8 s
                                       right once: whoever waits goes on

Every line is of one address and one role. So nobody keeps a role's owner out who comes from elsewhere, and whoever guesses costs others nothing but
a timer. An attempt counts as wrong from its beginning until it has been proved right: thousands at once get no more guesses than one after the
other. Who finds `WAITING_MAX` in front of him is sent away.

Lines are few: an address that tries more than `ROLES_MAX` roles has one for all further ones, so that inventing names does not have the first ones
forgotten; and where there are too many addresses, the one that has been quiet for the longest time goes.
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
PLACES_MAX = 2048

_OTHERS = ""
"""The line of all roles beyond `ROLES_MAX`; no role has this name."""


class Line:
    """Those who want to prove that they are one role, from one address."""

    __slots__ = ("attempts", "last", "timer", "waiting")

    def __init__(self) -> None:
        self.attempts = 0
        self.last = 0.0
        self.waiting: deque[asyncio.Future[None]] = deque()
        self.timer: asyncio.TimerHandle | None = None

    @property
    def pause(self) -> float:
        """Seconds between the last attempt and the next one."""
        return (
            0.0
            if self.attempts < FREE_ATTEMPTS
            else min(PAUSE_SECONDS * 2 ** (self.attempts - FREE_ATTEMPTS), PAUSE_SECONDS_MAX)
        )


class Guesses:
    """All lines of a node."""

    def __init__(self) -> None:
        self._places: OrderedDict[str, dict[str, Line]] = OrderedDict()

    def __len__(self) -> int:
        return sum(len(lines) for lines in self._places.values())

    @property
    def waiting(self) -> int:
        """How many wait."""
        return sum(len(line.waiting) for lines in self._places.values() for line in lines.values())

    def turn(self, place: str, role: str) -> asyncio.Future[None] | None:
        """Somebody wants to prove something: None where it may be looked at now, or when it may.

        Raises:
            SqlError: 53300, FATAL: too many are waiting.
        """
        loop = asyncio.get_running_loop()
        line = self._line(place, role, loop.time())
        if not line.waiting and line.last + line.pause <= loop.time():
            line.attempts += 1
            line.last = loop.time()
            return None
        if len(line.waiting) >= WAITING_MAX:
            message = f'too many failed logins as "{role}" from this address'
            raise SqlError("53300", message, hint="Try again in a minute, or from another address.", severity="FATAL")
        waiter: asyncio.Future[None] = loop.create_future()
        line.waiting.append(waiter)
        self._arrange(line)
        return waiter

    def right(self, place: str, role: str) -> None:
        """The last attempt was right: those before it are forgotten."""
        lines = self._places.get(place, {})
        line = lines.get(role)
        if line is None:
            return  # in the line of all others: a name of one's own must not help to guess further ones
        line.attempts = 0
        if line.waiting:
            self._arrange(line)
        else:
            lines.pop(role, None)
            if not lines:
                del self._places[place]

    def _line(self, place: str, role: str, now: float) -> Line:
        lines = self._places.setdefault(place, {})
        self._places.move_to_end(place)
        if len(self._places) > PLACES_MAX:
            _, gone = self._places.popitem(last=False)
            for line in gone.values():
                _release(line)
        if role not in lines and len(lines) >= ROLES_MAX:
            for name in [name for name, line in lines.items() if not line.waiting and line.last + FORGET_SECONDS < now]:
                del lines[name]
        if role not in lines and len(lines) >= ROLES_MAX:
            role = _OTHERS
        line = lines.setdefault(role, Line())
        if not line.waiting and line.last + FORGET_SECONDS < now:
            line.attempts = 0
        return line

    def _arrange(self, line: Line) -> None:
        """Have the next one called when it may go on."""
        if line.timer is not None:
            line.timer.cancel()
        line.timer = asyncio.get_running_loop().call_at(line.last + line.pause, self._call, line)

    def _call(self, line: Line) -> None:
        line.timer = None
        while line.waiting:
            waiter = line.waiting.popleft()
            if not waiter.done():  # else its client has gone
                line.attempts += 1
                line.last = asyncio.get_running_loop().time()
                waiter.set_result(None)
                break
        if line.waiting:
            self._arrange(line)


def _release(line: Line) -> None:
    """It is forgotten: whoever waits in it need not."""
    if line.timer is not None:
        line.timer.cancel()
    for waiter in line.waiting:
        if not waiter.done():
            waiter.set_result(None)
