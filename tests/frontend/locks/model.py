"""A model of a cluster that has nothing but its lock tables: `python -m tests.frontend.locks.model FIRST COUNT`.

Sessions use the real tables as statements do, on greenlets, so they continue inside the handlers of messages. The
journal is a counter, which each node follows with a lag. A seed decides everything else. Besides the invariants of
`tests.simulation.lock_checks`, a run checks that:

- a statement has all its locks when it ends, at a snapshot with the commits of their earlier holders;
- NOWAIT is refused only if another session has wanted the key;
- no waiter needs the periodic `grant_unblocked`, is passed by a much later request, or waits long for a free lock;
- all sessions finish. They lock in the order of the keys, unless they have a timeout, so they cannot deadlock.
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import permutations
from random import Random
from typing import NamedTuple, cast
from unittest.mock import patch

from frontend.errors import SqlError
from frontend.locks import modes
from frontend.locks.peers import JOIN_SECONDS_MAX, LOST_SECONDS, PROBE_SECONDS, PROBES_MAX, Peer
from frontend.locks.table import (
    FIRST_ADVISORY_KEY,
    KEY_SHARE,
    NO_KEY_UPDATE,
    SHARE,
    SKIPS,
    STRENGTH_OF_LOCK,
    UPDATE,
    LockConflict,
    LockKey,
)
from frontend.locks.token_table import OrderedWaiter
from journal.event import WriteKind
from storage import waiting
from tests.frontend.locks.network import Link, Node, Owner, are_ends, channel
from tests.simulation.lock_checks import LockChecks
from tests.simulation.loop import SimulatedLoop

NEAR_SECONDS, FAR_SECONDS = 0.002, 0.04
"""The longest delay of a frame within a region, and between regions."""
LAG_SECONDS_MAX = 0.05
SKEW_SECONDS_MAX = 0.02
EXCHANGE_SECONDS = 2 * FAR_SECONDS + LAG_SECONDS_MAX
"""The longest time from a request to the use of its answer."""

FREE_SECONDS_MAX = 6 * EXCHANGE_SECONDS
"""How long a session may wait for a lock that no session holds, while all links work."""
NOTICE_SECONDS = PROBE_SECONDS * (PROBES_MAX + 2) + JOIN_SECONDS_MAX
"""How much longer it may wait after a fault. An advisory lock adds `LOST_SECONDS`."""

RUN_SECONDS_MAX = {False: 100.0, True: 600.0}
"""Without faults, and with them."""

ROWS = [(1000).to_bytes(4) + index + bytes([number]) for index in (b"\0\0", b"\0\1") for number in range(4)]
RELATIONS = [20_000, 20_001]
ADVISORY = [FIRST_ADVISORY_KEY + 1, FIRST_ADVISORY_KEY + 2]
KEYS: list[LockKey] = [*RELATIONS, *ADVISORY, *ROWS]

INSERT = 0
"""In a `Step`, stands for the insert of a row."""

LOCK_OF_STRENGTH = {strength: lock for lock, strength in STRENGTH_OF_LOCK.items()}
_RELATION_MODES = [*[modes.ROW_EXCLUSIVE] * 6, *modes.PG_LOCKS_NAMES]
_LIMITS = {
    "frontend.locks.token_table.RANGES_MAX": (6, 32_768),
    "frontend.locks.token_table.SEARCHED_MAX": (1, 10_000, 10_000),
    "frontend.locks.cluster_table.FEW_REQUESTS": (1, 100),
    "frontend.locks.cluster_table.REQUESTS_PER_STEP": (2, 2000),
    "frontend.locks.peers._MESSAGES_PER_STEP": (1, 100),
    "frontend.locks.tokens.RECENT_KEYS_MAX": (2, 32_768),
}


class Violation(Exception):
    """A check has failed."""


class TimedOut(Exception):
    """Interrupts a session, as lock_timeout and statement_timeout do."""


class Step(NamedTuple):
    """One request of a statement. `flags` is None if it waits, and otherwise 0 for NOWAIT, or SKIPS."""

    key: LockKey
    strength: int
    flags: int | None = None


@dataclass(frozen=True)
class Shape:
    """What a seed decides at first.

    Attributes:
        regions: That of each node.
        jitter: The share of a frame's delay that is random.
        upgrades: "none"; "foreign keys", where all sessions lock a row FOR KEY SHARE and then update it; "one", where
            one session makes any of its row locks stronger; or "any", where sessions with a timeout lock in any order.
    """

    regions: str
    sessions_count: int
    keys: list[LockKey]
    row_strengths: list[int]
    jitter: float
    has_faults: bool
    upgrades: str


def shape_of(chance: Random) -> Shape:
    """Draw a shape."""
    keys = chance.sample(chance.choice([KEYS, KEYS, list(ROWS)]), chance.choice([1, 2, 4, 8]))
    every = [KEY_SHARE, SHARE, NO_KEY_UPDATE, UPDATE]
    return Shape(
        chance.choice(["nn", "ns", "nns", "nsn", "nnn", "nsw", "nnss", "nsns"]),
        chance.choice([1, 2, 3]),
        sorted(keys, key=KEYS.index),
        chance.choice([every, [*every, INSERT, INSERT], [NO_KEY_UPDATE], [NO_KEY_UPDATE, UPDATE, INSERT]]),
        chance.choice([0.0, 0.2, 0.9]),
        chance.random() < 0.4,
        chance.choice(["none", "none", "foreign keys", "one", "any"]),
    )


@dataclass
class Commit:
    """The commit of a row's writer or of the holder of an exclusive lock, and the peers of its node when it began."""

    node: Node
    peers: list[Peer]
    timestamp: int


@dataclass
class Result:
    """The problems of one seed, and how often things have happened in it."""

    problems: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)


class Session:
    """Runs transactions at one node.

    Attributes:
        wanted: The steps of the current transaction so far.
        asking_since: When the running statement began or last was granted a lock, or None between statements.
        queued: The step for which it is queued, and since when.
    """

    def __init__(self, model: Model, node: Node, chance: Random, *, is_upgrader: bool) -> None:
        self.node = node
        self.owner = Owner()
        self.wanted: list[Step] = []
        self.statement: list[Step] = []
        self.asking_since: float | None = None
        self.queued: tuple[Step, float] | None = None
        self.is_done = False
        self._model, self._table, self._chance = model, node.table, chance
        self._is_upgrader = is_upgrader
        self._peers: list[Peer] = []
        self.job = waiting.Job(self._run, self._ended)

    def _ended(self, _: object, error: BaseException | None) -> None:
        self.is_done = True
        if error is not None:
            raise error

    def _run(self) -> None:
        for _ in range(self._model.transactions_count):
            self._sleep(self._chance.choice([0, 0.01, 0.1, 1.5 if self._model.shape.has_faults else 0]))
            self._transact()

    def _sleep(self, seconds_max: float) -> None:
        pending = waiting.Pending()
        self.node.later(seconds_max * self._chance.random(), pending.finish)
        waiting.wait(pending)

    def _plan(self) -> tuple[list[list[Step]], bool]:
        """Return the statements of a transaction, and whether it has a timeout."""
        chance, shape = self._chance, self._model.shape
        keys = sorted(chance.sample(shape.keys, min(chance.randint(1, 4), len(shape.keys))), key=KEYS.index)
        is_disorderly = shape.upgrades == "any" and chance.random() < 0.4
        steps = list(map(self._step, chance.choices(shape.keys, k=4) if is_disorderly else keys))
        last = steps[-1]
        if isinstance(last.key, bytes) and shape.upgrades == "foreign keys":
            return [[*steps[:-1], Step(last.key, KEY_SHARE)], [Step(last.key, NO_KEY_UPDATE)]], False
        if isinstance(last.key, bytes) and self._is_upgrader and last.strength != INSERT:
            steps.append(Step(last.key, chance.randint(last.strength, UPDATE)))
        cut = chance.randint(0, len(steps))
        return [each for each in (steps[:cut], steps[cut:]) if each], is_disorderly or chance.random() < 0.15

    def _step(self, key: LockKey) -> Step:
        chance = self._chance
        if isinstance(key, bytes):
            strength = chance.choice(self._model.shape.row_strengths)
            return Step(key, strength, None if strength == INSERT else chance.choice([*[None] * 8, 0, SKIPS]))
        strength = chance.choice(_RELATION_MODES if key in RELATIONS else [modes.SHARE, modes.EXCLUSIVE])
        return Step(key, strength, 0 if chance.random() < 0.15 else None)

    def _transact(self) -> None:
        model, table = self._model, self._table
        owner = self.owner = Owner(survives_errors=self._chance.random() < 0.4)
        self._peers = list(table.peers.by_name.values())
        statements, has_timeout = self._plan()
        try:
            for steps in statements:
                self.statement, self.wanted = steps, self.wanted + steps
                if has_timeout:
                    self.node.later(self._chance.random() * 0.3, self._time_out, steps)
                self._execute(steps)
                self._sleep(self._chance.choice([0, 0.005, 0.05]))
            self._commit()
        except TimedOut:
            model.counts["timeouts"] += 1
        except SqlError as error:
            model.counts["deadlocks"] += 1
            if model.shape.upgrades != "any":
                raise Violation(f"{self.node.name} reports a deadlock of ordered sessions") from error
        finally:
            for step in self.wanted:
                model.wanted_at[step.key] = model.now()
                if table.has(step.key, owner):
                    model.held_at[step.key] = model.now()
            self.wanted, self.statement, self.asking_since = [], [], None
            table.release(owner)

    def _time_out(self, steps: list[Step]) -> None:
        if self.statement is steps and self.asking_since is not None:
            self.job.resume(TimedOut())

    def _execute(self, steps: list[Step]) -> None:
        """Run a statement until an attempt has all its locks, as `frontend.session.state.retry` does."""
        owner, table, began = self.owner, self._table, self._model.now()
        self.asking_since = began
        before = dict(owner.writes), dict(owner.locks)
        while True:
            try:
                taken = [step for step in steps if self._request(step, began)]
                table.confirm(owner)
                break
            except LockConflict as conflict:
                owner.writes, owner.locks = dict(before[0]), dict(before[1])
                table.grant_after_downgrade(owner)
                self._wait(conflict)
        self.asking_since = None
        table.grant_after_downgrade(owner)
        for step in taken:
            self._check_lock(step, began)

    def _request(self, step: Step, began: float) -> bool:
        """Request a lock and use it. Return False if it is skipped."""
        owner, table, (key, strength, flags) = self.owner, self._table, step
        if flags is not None:
            if not table.take_nowait(key, owner, strength | flags):
                self._model.check_refusal(self, key, began)
                return False
        elif isinstance(key, bytes) and strength == INSERT:
            table.require_for_write(key, owner, WriteKind.INSERT)
        elif key in ADVISORY:
            if not table.take_nowait(key, owner, strength):
                raise LockConflict(key, strength)
        elif key in RELATIONS and strength == modes.ROW_EXCLUSIVE:
            table.share(key, owner)
        else:
            table.require(key, owner, strength)

        if isinstance(key, bytes) and strength == INSERT:
            owner.writes[key] = b"", WriteKind.INSERT
        elif isinstance(key, bytes) and strength > STRENGTH_OF_LOCK.get(owner.locks.get(key, -1), 0):
            owner.locks[key] = LOCK_OF_STRENGTH[strength]
            table.grant_after_downgrade(owner)
        return True

    def _wait(self, conflict: LockConflict) -> None:
        self._model.counts["waits"] += 1
        granted = waiting.Pending()
        waiter = self._table.wait(conflict, self.owner, partial(self.node.later, 0, granted.finish))
        self.queued = Step(conflict.key, conflict.strength), self._model.now()
        if self._model.shape.has_faults and self._table.has(conflict.key, self.owner):
            # On a new link, a retry asks for a lock again, out of order. The model has no `DeadlockDetector`.
            self.node.later(1.0, self._time_out, self.statement)
        try:
            if not waiter.is_granted:
                waiting.wait(granted)
        finally:
            self.queued = None
            if not waiter.is_granted:
                self._table.cancel_wait(waiter)
        self.asking_since = self._model.now()

    def _check_lock(self, step: Step, began: float) -> None:
        model, (key, strength, _) = self._model, step
        model.counts["locks"] += 1
        if not self._table.has(key, self.owner):
            raise Violation(f"a statement at {self.node.name} has ended without its lock on {key!r}")
        if key in self.owner.writes:  # Plain inserts in different regions do not exclude each other.
            return
        model.check_order(self, step, began)

        # A KEY SHARE lock does not conflict with the commit of an update.
        for commit in model.commits.get(key, ()) if strength != KEY_SHARE else ():
            own = self._table.peers.by_name.get(commit.node.name)
            theirs = next((each for each in commit.peers if each.name == self.node.name), None)
            is_linked = own in self._peers and own.link and theirs and theirs.link and are_ends(own.link, theirs.link)
            if is_linked and self.node.view.snapshot < commit.timestamp:
                raise Violation(f"{self.node.name} has locked {key!r} without the commit of {commit.node.name}")

    def _commit(self) -> None:
        model, owner = self._model, self.owner
        timestamp, applied = model.commit(), waiting.Pending()
        self.node.frontier.when_applied(timestamp, applied.finish)
        waiting.wait(applied)
        for key in [step.key for step in self.wanted if step.key not in owner.writes]:
            is_advisory = key in ADVISORY and modes.EXCLUSIVE in self._table.modes_of(key, owner)
            if is_advisory or (key in ROWS and self._table.held.get(key) is owner):
                model.commits[key] = [*model.commits.get(key, [])[-3:], Commit(self.node, self._peers, timestamp)]


class Model:
    """One run.

    Attributes:
        held_at, wanted_at: When a transaction that held or wanted each key has last ended.
        commits: The last commits of each key's exclusive holders.
    """

    def __init__(self, chance: Random, shape: Shape, result: Result, transactions_count: int) -> None:
        self.shape = shape
        self.counts = result.counts
        self.transactions_count = transactions_count
        self.now = asyncio.get_running_loop().time
        self.held_at: dict[LockKey, float] = {}
        self.wanted_at: dict[LockKey, float] = {}
        self.commits: dict[LockKey, list[Commit]] = {}
        self._chance = chance
        self._timestamp = 0
        self._nodes: dict[str, Node] = {}
        self._sessions: list[Session] = []
        self._ends: list[Link] = []
        self._silent: set[tuple[str, str]] = set()
        self._fault_at = self._next_fault_at = 0.0

    async def run(self, has_failed: Callable[[], object]) -> None:
        """Run until all sessions have finished and the links are quiet, or a check `has_failed`."""
        for name, region in zip("abcd", self.shape.regions, strict=False):
            self._start_node(name, region)
        await self._pass_second(self.shape.has_faults and self._chance.random() < 0.5)
        try:
            if not self._sessions:
                self._start_sessions(*self._nodes.values())
            while not has_failed() and not all(session.is_done for session in self._sessions):
                if self.now() > RUN_SECONDS_MAX[self.shape.has_faults]:
                    raise Violation("the sessions do not finish")
                await self._pass_second()
            self._heal()
            self._next_fault_at = float("inf")
            for _ in range(2):
                await self._pass_second()
        finally:
            for session in self._sessions:
                session.job.cancel()

    def _start_node(self, name: str, region: str) -> Node:
        node = self._nodes[name] = Node(name, region, self._timestamp, self._chance.random() * SKEW_SECONDS_MAX)
        node.table.peers.catch_up = lambda callback: node.frontier.when_applied(self._timestamp, callback)
        node.reconnect = partial(self._reconnect, node)
        return node

    def _reconnect(self, node: Node, name: str) -> None:
        """Replace a broken link, or fail immediately or after a timeout."""
        is_reachable = self._silent.isdisjoint(permutations((node.name, name)))
        if is_reachable and name not in node.links and self._chance.random() < 0.5:
            self._connect(node, self._nodes[name])
        node.later(self._chance.choice([0, 3 * FAR_SECONDS, JOIN_SECONDS_MAX]), node.stop_seeking, name)

    def _start_sessions(self, *nodes: Node) -> None:
        for node in nodes:
            for number in range(self.shape.sessions_count):
                is_upgrader = self.shape.upgrades == "one" and node.name == "b" and not number
                session = node.process.call(
                    partial(Session, self, node, Random(self._chance.random()), is_upgrader=is_upgrader)
                )
                self._sessions.append(session)
                node.later(0, session.job.resume)

    async def _pass_second(self, starts_sessions: bool = False) -> None:
        if starts_sessions:  # before the nodes have links
            self._start_sessions(*self._nodes.values())
        self._ends = [end for end in self._ends if not (end.is_closed and end.other.is_closed)]
        for end in self._ends:
            end.node.later(0, end.beat)
        for node in self._nodes.values():
            node.later(self._chance.random() * 0.1, self._maintain, node)
        for _ in range(4):
            await asyncio.sleep(0.25)
            self._check_waits()
            if self.shape.has_faults and self._sessions and self.now() > self._next_fault_at:
                self._strike()

    def _maintain(self, node: Node) -> None:
        """Do what a node does once a second."""
        node.frontier.check()
        for key, queue in node.table.queues.items():
            for waiter in cast("deque[OrderedWaiter]", queue):
                if not (waiter.asked or node.table.ahead_of(waiter)) or set(waiter.peers()) - waiter.asked.keys():
                    raise Violation(f"a waiter for {key!r} at {node.name} was not woken")
        for other in self._nodes.values():
            pair = {(node.name, other.name), (other.name, node.name)}
            if other is not node and other.name not in node.links and self._silent.isdisjoint(pair):
                self._connect(node, other)

    def _connect(self, node: Node, other: Node) -> None:
        seconds, jitter = NEAR_SECONDS if node.region == other.region else FAR_SECONDS, self.shape.jitter
        own, theirs = channel(node, other, lambda: seconds * (1 - jitter * self._chance.random()))
        self._ends += [own, theirs]
        self._fault_at = self.now() if self.shape.has_faults else 0.0
        other.later(seconds, other.adopt, theirs)
        node.later(2 * seconds, node.adopt, own)

    def commit(self) -> int:
        """Add a commit to the journal, and return its timestamp."""
        self._timestamp += 1
        for node in self._nodes.values():
            node.later(self._chance.choice([0.1, 1]) * LAG_SECONDS_MAX, node.view.advance, self._timestamp)
        return self._timestamp

    # ── faults ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _strike(self) -> None:
        chance = self._chance
        one, other = chance.sample(list(self._nodes), 2)
        fault = chance.choice(["break", "silence", "silence one way", "heal", "heal", "crash", "stop"])
        self.counts[fault] += 1
        self._fault_at, self._next_fault_at = self.now(), self.now() + chance.choice([0, 0.5, 2, 8, 20])
        if fault == "break":
            for end in [each for each in self._ends if (each.node.name, each.other.node.name) == (one, other)]:
                end.close()
        elif fault == "heal":
            self._heal()
        elif fault in ("crash", "stop"):
            if self.counts["crash"] + self.counts["stop"] <= 2:
                self._restart(self._nodes[one], is_planned=fault == "stop")
        else:
            self._silent |= {(one, other)} if fault == "silence one way" else set(permutations((one, other)))
            for end in self._ends:
                end.is_silent |= (end.node.name, end.other.node.name) in self._silent

    def _heal(self) -> None:
        self._silent.clear()
        for end in self._ends:
            end.set_silent(not end.node.process.alive and end.is_silent)

    def _restart(self, node: Node, *, is_planned: bool) -> None:
        ends = [end for end in self._ends if end.node is node]
        for end in () if is_planned else ends:
            end.is_silent = self._chance.random() < 0.5
            end.close()
        for session in [each for each in self._sessions if each.node is node]:
            node.process.call(session.job.cancel)
            self._sessions.remove(session)
        if is_planned:
            node.table.peers.leave()
            for end in ends:
                end.close()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        loop.kill(node.process)
        self._start_sessions(self._start_node(node.name, node.region))

    # ── checks ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def check_refusal(self, session: Session, key: LockKey, began: float) -> None:
        """Check that another session has had to do with a key that a statement did not get immediately."""
        self.counts["refusals"] += 1
        is_wanted = any(step.key == key for each in self._sessions if each is not session for step in each.wanted)
        if not (is_wanted or self.shape.has_faults or self.wanted_at.get(key, 0) > began - 2 * EXCHANGE_SECONDS):
            raise Violation(f"{session.node.name} refuses {key!r}, which no session wants")

    def check_order(self, session: Session, step: Step, began: float) -> None:
        """Check that a lock was not granted ahead of a much older request. A weaker row lock may be, as on one node."""
        if self.shape.has_faults or self.shape.upgrades != "none":
            return
        queued = [each.queued[0] for each in self._sessions if each.queued and each.queued[0].key == step.key]
        if isinstance(step.key, bytes) and any(each.strength > step.strength for each in queued):
            return  # The others may be behind a waiter that this lock passes.
        for other in self._sessions:
            if other.queued is None or other.queued[0].key != step.key or other.owner.waiter is None:
                continue
            (key, strength, _), since = other.queued
            if isinstance(key, int):
                # A shared lock can join an earlier waiter's whose tokens have just come, before they are asked back.
                must_wait = step.strength in modes.CONFLICTS[strength] & modes.CONFLICTS[step.strength]
            else:
                must_wait = NO_KEY_UPDATE <= strength <= step.strength
            if must_wait and since < began - 2 * EXCHANGE_SECONDS:
                raise Violation(f"{session.node.name} has passed a waiter for {key!r} at {other.node.name}")

    def _check_waits(self) -> None:
        """Check that no statement has waited for long while no other session held any of its keys."""
        for session in self._sessions:
            for key in [step.key for step in session.wanted if session.node.table.has(step.key, session.owner)]:
                is_requested = session.asking_since is not None and any(step.key == key for step in session.statement)
                if not is_requested or (session.queued is not None and session.queued[0].key != key):
                    self.held_at[key] = self.now()

        for session in self._sessions:
            if session.asking_since is None:
                continue
            keys = [step.key for step in session.statement]
            seconds_max = FREE_SECONDS_MAX * len(keys)
            if self.shape.has_faults:
                seconds_max += NOTICE_SECONDS + (LOST_SECONDS if set(ADVISORY) & set(self.shape.keys) else 0)
            since = max(session.asking_since, self._fault_at, *[self.held_at.get(key, 0) for key in keys])
            if self.now() - since > seconds_max:
                raise Violation(f"{session.node.name} waits for one of the free locks {session.statement}")


def run_model(seed: int, transactions_count: int = 8) -> Result:
    """Run one seed."""
    chance, result, loop = Random(f"{seed}/locks"), Result(), SimulatedLoop()
    shape = shape_of(chance)
    checks = LockChecks(result.problems.append, result.counts, are_ends)

    async def main() -> None:
        await Model(chance, shape, result, transactions_count).run(lambda: result.problems or loop.errors)
        checks.check_end()

    with ExitStack() as stack:
        stack.enter_context(checks.installed())
        for name, values in _LIMITS.items():
            stack.enter_context(patch(name, chance.choice(values)))
        try:
            loop.run_until_complete(main())
        except Exception as error:  # Any exception is a failure of this seed.
            result.problems.append(repr(error))
        finally:
            result.problems[:0] = [repr(error) for _, _, error in loop.errors]
            loop.close()
    return result


if __name__ == "__main__":
    totals: Counter[str] = Counter()
    for each in range(int(sys.argv[1]), int(sys.argv[1]) + int(sys.argv[2])):
        found = run_model(each)
        totals.update(found.counts, seeds=1, failed=len(found.problems[:1]))
        if found.problems:
            shape = shape_of(Random(f"{each}/locks"))
            print(f"seed {each}: {found.problems[0]}\n    {replace(shape, keys=[])}", flush=True)
    print(dict(totals))
    sys.exit(bool(totals["failed"]))
