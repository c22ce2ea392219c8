"""What a lock costs when another node has its tokens: the number of requests, and the wait for a silent node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from itertools import combinations, permutations

import pytest

from frontend.locks.modes import ACCESS_EXCLUSIVE
from frontend.locks.peers import LOST_SECONDS
from frontend.locks.table import GUARDED, KEY_SHARE, SKIPS, UPDATE, LockConflict, LockKey
from frontend.locks.tokens import token_key
from tests.frontend.locks.model import RELATIONS, ROWS
from tests.frontend.locks.network import Link, Node, Owner, channel
from tests.frontend.locks.test_all_orders import settle
from tests.simulation.loop import SimulatedLoop


def simulate(work: Coroutine[None, None, None]) -> None:
    loop = SimulatedLoop()
    try:
        loop.run_until_complete(work)
    finally:
        loop.close()
    assert not loop.errors


async def deliver_all(ends: list[Link]) -> None:
    await settle()
    while waiting := [end for end in ends if end.on_the_way]:
        waiting[0].deliver()
        await settle()


@pytest.mark.parametrize("names", list(permutations("abc")))
def test_skip_locked_has_the_free_rows_after_one_refusal(names: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.waiting.can_wait", lambda: True)

    async def run() -> None:
        nodes = {name: Node(name, "south" if name == "c" else "north") for name in names}
        ends = [end for pair in combinations(nodes.values(), 2) for end in channel(*pair, None)]
        for end in ends:
            end.node.table.peers.probes = False
            end.node.adopt(end)
        await deliver_all(ends)

        async def lock(name: str, key: bytes, request: int) -> tuple[bool, bool]:
            """Return whether the lock is granted, and whether the node had the last row's tokens at that time."""
            table, owner, found = nodes[name].table, Owner(), list[tuple[bool, bool]]()
            table.require(key, owner, request)

            def resume() -> None:
                try:
                    next(steps)
                except (StopIteration, LockConflict) as end:
                    found.append((isinstance(end, StopIteration), not table._lacking(ROWS[3], UPDATE)))

            steps = table.confirming(owner, resume)
            resume()
            await deliver_all(ends)
            return found[0]

        assert await lock("a", ROWS[0], UPDATE) == (True, True)
        assert await lock("c", ROWS[0], UPDATE | SKIPS) == (False, True)

    simulate(run())


@pytest.mark.parametrize(("holder", "other"), ["ab", "ba"])
@pytest.mark.parametrize(("key", "strongest"), [(ROWS[0], UPDATE), (RELATIONS[0], ACCESS_EXCLUSIVE)])
def test_a_shared_lock_from_before_a_link_makes_no_other_ask(
    holder: str, other: str, key: LockKey, strongest: int
) -> None:
    """Otherwise each new link to a slow node would stop the writers of its tables for one more round trip."""

    async def run() -> None:
        holding, sharing = Node(holder, "north"), Node(other, "south")
        for node in (holding, sharing):
            assert node.table.take(key, Owner(), KEY_SHARE)
        for end in channel(holding, sharing, lambda: 0.04):
            end.node.adopt(end)
        await asyncio.sleep(1)
        assert not sharing.table._lacking(token_key(key), KEY_SHARE)
        assert holding.table._lacking(token_key(key), strongest)

    simulate(run())


@pytest.mark.parametrize("region", ["north", "south"])
def test_the_row_of_a_silent_holder_is_free_within_two_and_a_half_seconds(region: str) -> None:
    async def run() -> None:
        silent, asking = Node("a", "north"), Node("b", region)
        assert silent.table.take(ROWS[0], Owner(), UPDATE)
        ends = channel(silent, asking, lambda: 0.04)
        for end in ends:
            end.node.adopt(end)
        await asyncio.sleep(1)

        ends[0].set_silent(True)
        waiter = asking.table.wait(LockConflict(ROWS[0], UPDATE), Owner(), lambda: None)
        await asyncio.sleep(1.9)
        assert not waiter.is_granted
        await asyncio.sleep(0.6)
        assert waiter.is_granted

    simulate(run())


@pytest.mark.parametrize(("holder", "asker"), ["ab", "ba"])
@pytest.mark.parametrize("outcome", ["links again", "is refused", "gets no answer"])
@pytest.mark.parametrize(
    ("key", "mode"), [(ROWS[0], UPDATE), (ROWS[0], UPDATE | GUARDED), (RELATIONS[0], ACCESS_EXCLUSIVE)]
)
def test_a_lock_outlasts_a_broken_link_while_its_nodes_connect_again(
    holder: str, asker: str, outcome: str, key: LockKey, mode: int
) -> None:
    async def run() -> None:
        holding, asking, owner = Node(holder, "north"), Node(asker, "south"), Owner()
        assert holding.table.take(key, owner, KEY_SHARE)
        holding.reconnect = asking.reconnect = lambda name: None

        def connect() -> Link:
            ends = channel(holding, asking, lambda: 0.04)
            for end in ends:
                end.node.adopt(end)
            return ends[0]

        link = connect()
        waiter = asking.table.wait(LockConflict(key, mode), Owner(), lambda: None)
        await asyncio.sleep(1)
        link.close()
        await asyncio.sleep(1)
        assert not waiter.is_granted

        if outcome == "links again":
            connect()
            await asyncio.sleep(2 * LOST_SECONDS)
            assert not waiter.is_granted
            assert len(list(holding.table.remote_waiters())) == 1
            holding.table.release(owner)
        elif outcome == "is refused":
            asking.stop_seeking(holder)
        await asyncio.sleep(1.1 if outcome == "gets no answer" else 0.1)
        assert waiter.is_granted

    simulate(run())


@pytest.mark.parametrize(("key", "strongest"), [(ROWS[0], UPDATE), (RELATIONS[0], ACCESS_EXCLUSIVE)])
@pytest.mark.parametrize("other_has", ["nothing", "a waiter", "the lock"])
def test_a_new_link_delays_no_weak_lock_and_grants_none_wrongly(key: LockKey, strongest: int, other_has: str) -> None:
    async def run() -> None:
        writing, slow, owner, sharer = Node("a", "north"), Node("b", "south"), Owner(), Owner()
        writing.reconnect = slow.reconnect = lambda name: None

        def connect() -> tuple[Link, Link]:
            ends = channel(writing, slow, lambda: 0.04)
            for end in ends:
                end.node.adopt(end)
            return ends

        link, _ = connect()
        await asyncio.sleep(1)
        waiter = (
            slow.table.wait(LockConflict(key, strongest), Owner(), lambda: None) if other_has == "the lock" else None
        )
        await asyncio.sleep(1)
        link.close()
        await asyncio.sleep(0.1)
        if other_has == "a waiter":
            assert slow.table.take(key, sharer, KEY_SHARE)
            waiter = slow.table.wait(LockConflict(key, strongest), Owner(), lambda: None)

        connect()  # The node with the lower name opens it, and has no answer for a round trip.
        weak = writing.table.wait(LockConflict(key, KEY_SHARE), owner, lambda: None)
        assert weak.is_granted == (other_has != "the lock")
        await asyncio.sleep(1)
        slow.table.release(sharer)
        await asyncio.sleep(1)
        assert waiter is None or waiter.is_granted != weak.is_granted

    simulate(run())
