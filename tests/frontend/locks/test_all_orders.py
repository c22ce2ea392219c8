"""Every order of the messages and statements of two or three nodes that lock one row.

Goal: in every order the invariants of `tests.simulation.lock_checks` hold, and all transactions end.

Method: each node has one transaction, which takes one lock or upgrades one. A depth-first search replays the real
tables up to each state that it has not seen. A state without a next step is a deadlock, and a long path is a livelock.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import ExitStack
from itertools import combinations, product
from typing import cast

import pytest

from frontend.errors import SqlError
from frontend.locks.table import KEY_SHARE, NO_KEY_UPDATE, SHARE, UPDATE, LockConflict
from frontend.locks.token_table import OrderedWaiter
from tests.frontend.locks.model import LOCK_OF_STRENGTH, ROWS
from tests.frontend.locks.mutants import DEFECTS
from tests.frontend.locks.network import Link, Node, Owner, are_ends, channel
from tests.simulation.lock_checks import LockChecks
from tests.simulation.loop import SimulatedLoop
from tests.simulation.mutants import Mutant

ROW = ROWS[0]
STEPS_MAX = 60
STRENGTHS = (KEY_SHARE, SHARE, NO_KEY_UPDATE, UPDATE)
AFTER_FOREIGN_KEY = (KEY_SHARE, NO_KEY_UPDATE)

Script = tuple[int, ...]
"""The strength with which each statement of a transaction locks the row."""


class Transaction:
    """Runs a script. It `is_ready` while its next step, a statement or its end, is up to the search."""

    def __init__(self, node: Node, script: Script) -> None:
        self.owner = Owner()
        self.is_ready = True
        self.is_done = False
        self._table = node.table
        self._steps = self._run(script)

    def resume(self) -> None:
        self.is_ready = False
        next(self._steps, None)

    def _run(self, script: Script) -> Generator[None]:
        table, owner = self._table, self.owner
        for strength in script:
            try:
                table.require(ROW, owner, strength)
                yield from table.confirming(owner, self.resume)
            except LockConflict as conflict:
                if not table.wait(
                    conflict, owner, lambda: asyncio.get_running_loop().call_soon(self.resume)
                ).is_granted:
                    yield
            owner.locks[ROW] = LOCK_OF_STRENGTH[strength]
            table.grant_after_downgrade(owner)
            self.is_ready = True
            yield
        table.release(owner)
        self.is_done = True


class World:
    """The nodes, after they have opened their links."""

    def __init__(self, regions: str, scripts: tuple[Script, ...]) -> None:
        self.nodes = [Node(name, region) for name, region in zip("abc", regions, strict=False)]
        self.transactions = list(map(Transaction, self.nodes, scripts, strict=False))
        self.ends: list[Link] = [end for pair in combinations(self.nodes, 2) for end in channel(*pair, None)]
        for end in self.ends:
            end.node.table.peers.probes = False
            end.node.adopt(end)

    def choices(self) -> list[Callable[[], None]]:
        """Return what can happen next."""
        deliveries = [end.deliver for end in self.ends if end.on_the_way]
        return deliveries + [each.resume for each in self.transactions if each.is_ready]

    def state(self) -> str:
        """Return all that the future depends on."""
        found: list[object] = [list(end.on_the_way) for end in self.ends]
        for node, transaction in zip(self.nodes, self.transactions, strict=True):
            table = node.table
            queue = cast("list[OrderedWaiter]", table.queues.get(ROW, ()))
            found += [
                (
                    transaction.is_ready,
                    transaction.is_done,
                    transaction.owner.locks,
                    len(transaction.owner.locked_keys),
                ),
                (table._stamp, table._numbers, [peer.tokens.at(ROW) for peer in table.peers.by_name.values()]),
                [(each.order, each.request, each.is_upgrade, list(each.asked.values())) for each in queue],
                [(number, ask.order, [peer.name for peer in ask.awaited]) for number, ask in table._asks.items()],
                [(peer.name, number) for peer, number in table._remote_waiters],
            ]
        return repr(found)


async def settle() -> None:
    """Let the callbacks that a step has scheduled run, and theirs."""
    loop = cast("SimulatedLoop", asyncio.get_running_loop())
    while loop._ready:  # noqa: ASYNC110 - nothing signals that the loop is idle
        await asyncio.sleep(0)


def explore(regions: str, scripts: tuple[Script, ...]) -> tuple[int, list[str]]:
    """Return the number of states, and the problems of the first path that has any."""
    problems: list[str] = []
    seen: set[str] = set()

    async def follow(path: list[int], todo: list[list[int]], checks: LockChecks) -> None:
        world = World(regions, scripts)
        await settle()
        while ends := [end for end in world.ends if end.on_the_way]:
            ends[0].deliver()
            await settle()

        # Three nodes have too many states unless their first statements begin together.
        for transaction in world.transactions if len(scripts) > 2 else ():
            transaction.resume()
        await settle()
        for choice in path:
            world.choices()[choice]()
            await settle()

        while (state := world.state()) not in seen and not problems:
            seen.add(state)
            if len(path) > STEPS_MAX:
                problems.append(f"livelock: {path}")
            elif choices := world.choices():
                todo += [[*path, choice] for choice in range(1, len(choices))]
                path.append(0)
                choices[0]()
                await settle()
            elif all(each.is_done for each in world.transactions):
                checks.check_end()
            else:
                problems.append(f"deadlock: {path}")

    todo: list[list[int]] = [[]]
    while todo and not problems:
        loop, checks = SimulatedLoop(), LockChecks(problems.append, Counter(), are_ends)
        with ExitStack() as stack:
            stack.callback(loop.close)
            stack.enter_context(checks.installed())
            loop.run_until_complete(follow(todo.pop(), todo, checks))
            problems += [repr(error) for _, _, error in loop.errors]
    return len(seen), problems


@pytest.fixture(autouse=True)
def _statements_can_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.waiting.can_wait", lambda: True)


def test_two_nodes() -> None:
    singles = [(strength,) for strength in STRENGTHS]
    for scripts in product(singles, repeat=2):
        assert not explore("ns", scripts)[1], scripts


@pytest.mark.long
@pytest.mark.parametrize("upgrade", list(combinations(STRENGTHS, 2)))
def test_two_nodes_with_an_upgrade(upgrade: Script) -> None:
    for other in [(SHARE,), (UPDATE,), *([AFTER_FOREIGN_KEY] if UPDATE not in upgrade else [])]:
        assert not explore("ns", (upgrade, other))[1], other


def test_the_search_finds_a_holder_that_waits_behind_its_own_waiter() -> None:
    with Mutant(*DEFECTS["holder_yields"]).active(), pytest.raises(SqlError, match="deadlock"):
        explore("ns", (AFTER_FOREIGN_KEY, (SHARE, NO_KEY_UPDATE)))


@pytest.mark.long
def test_three_nodes() -> None:
    """Three requests that all conflict have too many states for this search, and are left to `model.py`."""
    assert not explore("nns", ((KEY_SHARE,), (KEY_SHARE,), (UPDATE,)))[1]
