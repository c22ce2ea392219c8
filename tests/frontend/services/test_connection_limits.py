"""Concurrent logins on several nodes fill a connection limit exactly, in whatever order their messages arrive.

Method: `ConnectionLimits` objects exchange messages over the simulated network, whose delays are random. A seeded
random generator starts logins at intervals of the same size.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import permutations
from random import Random

from frontend.access.memberships import LoggedIn
from frontend.services.connection_limits import ConnectionLimits
from tests.frontend.services.test_region import Network

NAMES = "abc"
DELAY_SECONDS = 0.001


async def check_limits(network: Network, chance: Random) -> None:
    sessions: dict[str, dict[object, LoggedIn]] = {name: {} for name in NAMES}

    def logins(name: str, with_streams: bool) -> dict[object, LoggedIn]:
        return sessions[name]

    def decide(name: str, session: int, limit: int, others: list[LoggedIn]) -> None:
        if len(others) >= limit:
            asyncio.get_running_loop().call_soon(sessions[name].pop, session)

    await network.start(*NAMES)
    limits = {name: ConnectionLimits(network.nodes[name], partial(logins, name)) for name in NAMES}
    for name, other in permutations(NAMES, 2):
        network.network.link(name, other).jitter = DELAY_SECONDS
    for attempt in range(1000):
        limit, login_count = chance.randint(1, 4), chance.randint(1, 8)
        for session in range(login_count):
            name = chance.choice(NAMES)
            sessions[name][session] = LoggedIn(10, 5)
            limits[name].count(session, partial(decide, name, session, limit), with_streams=False)
            await asyncio.sleep(chance.choice([0, chance.random() * 2 * DELAY_SECONDS]))
        await asyncio.sleep(100 * DELAY_SECONDS)
        assert sum(map(len, sessions.values())) == min(limit, login_count), attempt
        for each in sessions.values():
            each.clear()


def test_a_limit_is_filled_and_never_exceeded() -> None:
    network = Network()
    network.run(check_limits(network, Random(1)))
