"""Under joint leases, no two transactions hold conflicting locks, each sees the earlier holders, and every wait ends.

Method: the real lock code of a manager and three secondary processes runs in one process, with so few words that rows
share them. A seed orders the transactions' steps, the messages and the feeds, and kills a secondary process.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from frontend.locks.table import EXCLUDING_SUM, KEY_SHARE, UPDATE, LockConflict, LockTable
from frontend.services.locks.lock_server import RemoteOwner
from frontend.services.locks.region_locks import RegionLocks
from frontend.transaction.remote_locks import Requester
from frontend.transaction.row_claims import RowClaims, words_of
from journal.channel import Kind
from tests.joint_leases import ALWAYS_JOINT
from tests.tiers import seeds

ROWS = [b"data\0\0" + str(number * 7919).encode() for number in range(20)]


class End:
    """One end of a channel. `sent` has the functions that deliver its messages."""

    region, is_closed = "", False
    other: End

    def __init__(self, process: Process) -> None:
        self.process = process
        self.on_closed: list[Callable[[End], None]] = []
        self.sent: deque[Callable[[], None]] = deque()
        self._numbers = count()

    def request(self, kind: Kind[Any, Any], body: Any, done: Callable[[Any], None] | None = None) -> int:
        def reply(answer: object) -> None:
            if done is not None:
                self.other.sent.append(partial(done, answer))

        self.sent.append(partial(self.other.process.handlers[kind], self.other, body, reply))
        return next(self._numbers)

    send = request

    def forget(self, number: int) -> None:
        pass


class Process:
    def __init__(self, file: Path, number: int, clock: Callable[[], float]) -> None:
        self.handlers: dict[Kind[Any, Any], Callable[..., None]] = {}
        self.view: Any = SimpleNamespace(snapshot=1, observers=())
        self.link, self.claims = End(self), RowClaims(file, number)
        region: Any = SimpleNamespace(wall_us=int, serve=self.handlers.__setitem__, coordinator=self.link)
        self.locks = RegionLocks(region, LockTable(), self.view, clock, lambda: None)
        self.locks.use_claims(self.claims)
        self.held: dict[RemoteOwner, list[tuple[bytes, int]]] = {}


class Node:
    def __init__(self, file: Path, seed: int) -> None:
        file.write_bytes(bytes(RowClaims.size_bytes(4)))
        self.chance, self.seen = Random(seed), Counter[str]()
        self.main = Process(file, 0, count().__next__)
        self.secondaries = [Process(file, number, float) for number in (1, 2, 3)]
        self.committed: dict[tuple[bytes, int], int] = {}
        for each in self.secondaries:
            each.link.other = End(self.main)
            each.link.other.other = each.link

    def session(self, secondary: Process) -> Iterator[None]:
        for _ in range(40):
            table, owner = secondary.locks.table_for(Requester()), RemoteOwner(0, 0, "")
            held = secondary.held[owner] = []
            for _ in range(self.chance.randint(1, 3)):
                key, strength = self.chance.choice(ROWS), self.chance.randint(KEY_SHARE, UPDATE)
                table.take(key, owner, strength)
                self.seen["without a message"] += table.confirm_by_lease(owner)
                try:
                    yield from table.confirming(owner, list)
                except LockConflict as conflict:
                    self.seen["waits"] += 1
                    waiter = table.wait(conflict, owner, list)
                    while not (waiter.is_granted or waiter.is_deadlocked):
                        yield
                    if waiter.is_deadlocked:
                        break
                others = [locks for each in self.secondaries for locks in each.held.values() if locks is not held]
                for theirs in range(EXCLUDING_SUM - strength, UPDATE + 1):
                    assert not any((key, theirs) in locks for locks in others)
                    assert self.committed.get((key, theirs), 0) <= secondary.view.snapshot
                held.append((key, strength))
                yield
            secondary.view.snapshot = self.main.view.snapshot = self.main.view.snapshot + 1
            self.committed |= dict.fromkeys(secondary.held.pop(owner), secondary.view.snapshot)
            table.release(owner)
            yield

    async def run(self) -> None:
        chance, main = self.chance, self.main
        sessions = {each: [self.session(each), self.session(each)] for each in self.secondaries}
        for step in range(100_000):
            secondary, dice = chance.choice(self.secondaries), chance.random()
            if step == 3000:
                self.secondaries.remove(secondary)
                secondary.claims.claim([0])  # half of a claim
                secondary.link.other.on_closed[0](secondary.link.other)
                self.dead = secondary
            elif step == 3500:
                main.claims.clear(self.dead.claims.number, main.view.snapshot)
            elif dice < 0.35 and sessions[secondary]:
                if next(session := chance.choice(sessions[secondary]), session):
                    sessions[secondary].remove(session)
            elif dice < 0.8:
                if sent := chance.choice([secondary.link, secondary.link.other]).sent:
                    sent.popleft()()
            elif dice < 0.9:
                secondary.view.snapshot = main.view.snapshot
                secondary.locks.frontier.check()
                await asyncio.sleep(0)
            else:
                (main if dice < 0.995 else secondary).locks.maintain()
                if not any(sessions[each] or each.link.sent or each.link.other.sent for each in self.secondaries):
                    break
        assert not any(sessions[each] for each in self.secondaries)
        main.locks.maintain()
        assert not main.locks.table.held
        assert not any(main.claims.conflicts(number, word) for number in range(4) for word in range(64))
        for each in (main, *sessions):
            each.claims.close()


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(range(8)))
def test_random_schedules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr("frontend.transaction.row_claims.WORDS", 64)
    node = Node(tmp_path / "claims", seed)
    asyncio.run(node.run())
    assert node.seen["without a message"] > 100
    assert node.seen["waits"] > 10


def test_an_attempt_after_the_claim_of_the_manager_needs_no_report(tmp_path: Path) -> None:
    node = Node(tmp_path / "claims", 0)
    leases, secondary, requests = node.main.locks._granted, node.secondaries[0], [(ROWS[0], UPDATE)]
    link: Any = secondary.link.other
    leases.claimants[link] = 1
    with ALWAYS_JOINT:
        leases.note_requests(link, requests)
        leases.grant(link, [b"data"], (), 1)
    assert not leases.recall(None, requests)
    secondary.claims.claim([*words_of(ROWS[0], UPDATE), *words_of(ROWS[1], UPDATE)])
    assert not leases.recall(None, requests)
    assert leases.recall(None, [(ROWS[1], UPDATE)])
