"""Concurrent logins on several nodes fill a connection limit exactly, in whatever order their messages arrive.

Method: `ConnectionLimits` objects exchange messages through one queue for each pair of nodes. A seeded random generator
interleaves new logins, deliveries and event loop iterations.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from functools import partial
from itertools import permutations
from random import Random

from frontend.access.memberships import LoggedIn
from frontend.gateway.connection_limits import ConnectionLimits
from frontend.gateway.region import Region

NAMES = "abc"


async def admitted_count(chance: Random, limit: int, login_count: int) -> int:
    queues: dict[tuple[str, str], deque[bytes]] = defaultdict(deque)
    sessions: dict[str, dict[object, LoggedIn]] = {name: {} for name in NAMES}

    def post(sender: str, receiver: str, data: bytes) -> None:
        queues[sender, receiver].append(data)

    def deliver() -> bool:
        pairs = [pair for pair, queue in queues.items() if queue]
        if pairs:
            sender, receiver = pair = chance.choice(pairs)
            regions[receiver].on_message(sender, queues[pair].popleft())
        return bool(pairs)

    def logins(name: str, with_streams: bool) -> dict[object, LoggedIn]:
        return sessions[name]

    def decide(name: str, session: int, others: list[LoggedIn]) -> None:
        if len(others) >= limit:
            asyncio.get_running_loop().call_soon(sessions[name].pop, session)

    regions = {name: Region(name, partial(post, name)) for name in NAMES}
    limits = {name: ConnectionLimits(regions[name], partial(logins, name)) for name in NAMES}
    for name, other in permutations(NAMES, 2):
        regions[name].on_connection(other, True)
    while deliver():
        pass
    for session in range(login_count):
        name = chance.choice(NAMES)
        sessions[name][session] = LoggedIn(10, 5)
        limits[name].count(session, partial(decide, name, session), with_streams=False)
        for _ in range(chance.randrange(6)):
            deliver()
            if chance.random() < 0.5:
                await asyncio.sleep(0)
    while deliver():
        pass
    await asyncio.sleep(0)
    return sum(map(len, sessions.values()))


def test_a_limit_is_filled_and_never_exceeded() -> None:
    async def run() -> None:
        for seed in range(1000):
            chance = Random(seed)
            limit, login_count = chance.randint(1, 4), chance.randint(1, 8)
            assert await admitted_count(chance, limit, login_count) == min(limit, login_count), seed

    asyncio.run(run())
