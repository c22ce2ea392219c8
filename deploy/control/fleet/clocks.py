"""The trusted time of a fleet's host. The hosts of the system cluster's voters decide it, even while that is asleep.

Each host reads those few clocks once a second, judges its own, and announces the result in its `Presence`.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from deploy.control import machine
from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.state import State
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.clusters import SYSTEM
from deploy.server.monitoring.diagnostics import offset_text, time_problems
from journal.channel import Kind
from journal.environment import WallClock
from journal.reads.clock_skew import FRESH_SECONDS
from journal.trusted_time import Reading, TrustedClock, timed_reading

JUDGE_SECONDS = 1.0
_TIME = Kind[bool, tuple[int, int]]("time")
"""The reply has the host's clock and its `confirmed_us`."""
_ANNOUNCED_DIGITS = -5
"""The offset is announced in tenths of a second, so that it rarely changes."""


class FleetClock(TrustedClock):
    """The clock by which a host dates bills and keys, and deletes backups. Its state is in the host's directory."""

    def __init__(self, directory: Path, host: WallClock, state: State, links: Links, tasks: Tasks) -> None:
        super().__init__(host)
        environment = machine.environment()
        self.resume(environment.disk, str(directory), environment.boot_id)
        self._state = state
        self._links = links
        self._tasks = tasks
        self._readings: dict[str, tuple[float, Reading]] = {}  # by host, with the monotonic time of the reply
        self._asked: set[str] = set()
        links.serve(_TIME, lambda _: asyncio.sleep(0, (host.wall_us(), self.confirmed_us())))
        self._adjust()
        tasks.repeat("adjust this host's time", self._adjust_later, JUDGE_SECONDS)

    def warnings(self) -> list[str]:
        """Return a sentence for each wait that a step or a jump of the time has caused."""
        return list(time_problems(self.report()))

    async def _adjust_later(self) -> None:
        self._adjust()

    def _adjust(self) -> None:
        """Compare the time with the voters' clocks, announce whether this host's is wrong, and read theirs again."""
        links, placement = self._links, self._state.placements.get(SYSTEM)
        voters = {node.host for node in placement.voters} if placement is not None else set()
        if self._state.is_alone:
            voters = {links.name}
        fresh_at = self._monotonic() - FRESH_SECONDS
        self._readings = {name: each for name, each in self._readings.items() if name in voters and each[0] > fresh_at}
        self.judge([reading for _, reading in self._readings.values()], len(voters), is_voter=links.name in voters)
        links.announce(clock_ahead_us=round(self.ahead_us(), _ANNOUNCED_DIGITS))

        for name in voters - self._asked - {links.name}:
            if name in links.present and links.present[name].clock_ahead_us is not None:
                self._asked.add(name)
                self._tasks.spawn(self._read(name))

    async def _read(self, name: str) -> None:
        asked_at = self._monotonic()
        with contextlib.suppress(Unavailable):  # the status shows a host that does not answer
            wall_us, trusted_us = await self._links.call(name, _TIME, True)
            if (now := self._monotonic()) - asked_at < FRESH_SECONDS:
                self._readings[name] = now, timed_reading(wall_us, trusted_us, asked_at, now)
        self._asked.remove(name)


def wrong_clocks(links: Links) -> list[str]:
    """Return a sentence for each connected host whose clock disagrees with the fleet's time."""
    return [
        f"the clock of host {name} is {offset_text(presence.clock_ahead_us)} the fleet's time; check its time "
        "synchronization"
        for name, presence in links.present.items()
        if presence.clock_ahead_us
    ]
