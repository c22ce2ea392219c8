"""Journal clients that run on a node, read its storage view at the frontier, and propose there.

A client always proposes on its own node. After a NOT_LEADER rejection it pauses and tries again, so the same clients
work whether the journal forwards proposals or only the leader accepts them.

Transactions:
- *bank*: transfer money between two of eight accounts, or read all of them. The total never changes.
- *append*: append the transaction's id to a list, which reveals ordering, losses and duplicates.
- *locks*: lock account rows with different strengths, and optionally write a register.
- *serializable*: read some lists, registers and a range, and write a register.
- *large*: write more than one Raft entry holds, in fragments. Some exceed the key limit and are adjudicated by
  relation. A plan may request a single value that is larger than an entry.
- *again*: propose an id with an unknown outcome again, or ask a node for its status and then maybe propose it again.
- *burst*: run several of these concurrently, so that batches hold several proposals and most of them conflict.

Half of the transactions are strong: they wait as a session on this node would, using whichever read path is available
(`deploy.server.node.strong_reads`). The others use the current local snapshot, so that a node without a leader still
proposes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random

from deploy.server.node.strong_reads import ReplicaReads
from frontend.errors import SqlError
from journal.callbacks import result_of
from journal.errors import NodeFatal
from journal.event import LockStrength, Outcome, Proposal, Verdict, WriteKind
from journal.proposals.transaction_status import TransactionStatus
from journal.reads.in_flight import Entry
from journal.runtime.replica import Replica
from tests.checker.history import ReadPath
from tests.simulation.cluster import SimulatedNode
from tests.simulation.history import Attempt, History, SnapshotRead
from tests.simulation.keys import ACCOUNT_KEYS, ACCOUNT_START, BULK, LIST, REGISTER_KEYS, TOTAL, list_keys

STATUS_SECONDS_MAX = 15.0
"""Timeout for a transaction status request. The node that was asked may have crashed."""

_STRENGTHS = (int(LockStrength.KEY_SHARE), int(LockStrength.EXCLUSIVE), int(LockStrength.NO_KEY_UPDATE))


def amount(value: bytes | None) -> int:
    """Decode an account's balance. An account without a row still has its opening balance."""
    return ACCOUNT_START if value is None else int(value)


class Client:
    """One client on one incarnation of a node.

    Args:
        node: The node on which the client runs.
        number: The client's number on that node.
        history: The history in which its transactions are recorded.
        pause_seconds: Mean time between two transactions.
        going: Returns False when the client should stop.
        value_bytes: The size of the first value in each large transaction, or 0 to size it like the other values.
    """

    def __init__(
        self,
        node: SimulatedNode,
        number: int,
        history: History,
        pause_seconds: float,
        going: Callable[[], bool],
        value_bytes: int = 0,
    ) -> None:
        assert node.replica is not None
        assert node.process is not None
        self._node = node
        self._name = f"{node.name}.{number}"
        self._replica: Replica = node.replica
        self._rows = node.rows
        self._process = node.process
        self._cluster = node.cluster
        self._history = history
        self._pause_seconds = pause_seconds
        self._going = going
        self._value_bytes = value_bytes
        self._chance = Random(f"{node.cluster.seed}/client/{self._name}/{node.incarnation}")
        self._unknown: Attempt | None = None
        self._session = node.incarnation * 1_000_000
        self._concurrent = False
        self._reads = ReplicaReads(self._replica.reads)
        self._replica.reads.affects_all = lambda proposal: False

    async def run(self) -> None:
        """Run transactions until `going` returns False."""
        single = (self._transfer, self._append, self._audit, self._lock, self._serializable, self._large, self._again)
        actions = (*single, self._burst)
        weights = (8, 6, 6, 3, 3, 1, 2, 3)
        while self._going():
            await asyncio.sleep(self._chance.expovariate(1.0) * self._pause_seconds)
            await self._chance.choices(actions, weights)[0]()

    async def read_on(self) -> None:
        """Run only read-only transactions, so that reads continue while other clients wait for verdicts."""
        while self._going():
            await asyncio.sleep(self._chance.expovariate(1.0) * self._pause_seconds)
            await self._audit()
            if self._replica.reads.has_holders:
                await self._read_by_key()

    async def flood(self, count: int) -> None:
        """Start `count` append transactions in quick succession without waiting for verdicts."""
        self._concurrent = True
        for _ in range(count):
            self._cluster.loop.create_task(self._append())
            await asyncio.sleep(0.004)

    # ---- transactions -----------------------------------------------------------------------------------------------

    async def _transfer(self) -> None:
        attempt = await self._begin()
        source, target = self._chance.sample(ACCOUNT_KEYS, 2)
        money = min(self._chance.randrange(1, 20), amount(self._read(attempt, source)))
        for key, change in ((source, -money), (target, money)):
            balance = amount(self._read(attempt, key)) + change
            attempt.writes.append((key, b"%d" % balance, int(WriteKind.UPDATE)))
        await self._commit(attempt)

    async def _append(self) -> None:
        attempt = await self._begin()
        for key in self._chance.sample(list_keys(self._cluster.loop.time()), self._chance.choice((1, 1, 2))):
            entries = (self._read(attempt, key) or b"").split()
            entries.append(b"%d" % attempt.txid)
            attempt.writes.append((key, b" ".join(entries), int(WriteKind.UPDATE)))
        await self._commit(attempt)

    async def _audit(self) -> None:
        """Read all accounts, registers and current lists, with a strong read if this node can serve one."""
        history, began_us = self._history, self._now_us()
        path = await self._strongly() or ReadPath.AS_OF
        snapshot = self._rows.snapshot
        keys = (*ACCOUNT_KEYS, *REGISTER_KEYS, *list_keys(self._cluster.loop.time()))
        reads = {key: self._rows.get(key, snapshot) for key in keys}
        total = sum(amount(reads[key]) for key in ACCOUNT_KEYS)
        if total != TOTAL:
            history.violation(f"the bank holds {total} instead of {TOTAL} at {self._name}, snapshot {snapshot}")
        history.reads.append(
            SnapshotRead(
                self._node.name, self._name, self._session_now(), path, began_us, self._now_us(), snapshot, reads
            )
        )

    async def _read_by_key(self) -> None:
        """Read a few keys while commits are in flight, and compare them with what any node had applied before."""
        keys = self._chance.sample(ACCOUNT_KEYS, 2)
        floor, accepted = self._newest_applied(), list[Entry]()
        if await result_of(partial(self._reads.barrier, accept=accepted.append)) is not None or not accepted:
            return
        last, snapshot, found = accepted[0], self._rows.snapshot, []
        in_flight = last.owner
        for key in keys:
            writer = in_flight.last_writer(key, key + b"\0", last)
            if writer is not None and await result_of(partial(in_flight.wait, writer)) is not None:
                return
            applied = in_flight.snapshot if last.snapshot is None else last.snapshot
            found.append(self._rows.get(key, max(snapshot, applied)))
        if await result_of(partial(in_flight.wait, last)) is None and last.is_exact:
            self._cluster.count("reads by key")
            snapshot = max(snapshot, last.snapshot or 0)
            if snapshot < floor or found != [self._rows.get(key, snapshot) for key in keys]:
                self._history.violation(f"stale read by key at {self._name}: snapshot {snapshot}, {floor} was visible")

    async def _lock(self) -> None:
        attempt = await self._begin()
        for key in self._chance.sample(ACCOUNT_KEYS[:3], self._chance.randrange(1, 3)):
            self._read(attempt, key)
            attempt.locks.append((key, self._chance.choice(_STRENGTHS)))
        if self._chance.random() < 0.5:
            key = self._chance.choice(REGISTER_KEYS)
            attempt.writes.append(
                (key, b"%d" % attempt.txid, int(self._chance.choice((WriteKind.UPDATE, WriteKind.INSERT))))
            )
        await self._commit(attempt)

    async def _serializable(self) -> None:
        attempt = await self._begin()
        attempt.read_keys = self._chance.sample((*REGISTER_KEYS, *list_keys(self._cluster.loop.time())), 2)
        for key in attempt.read_keys:
            self._read(attempt, key)
        if self._chance.random() < 0.3:
            attempt.ranges.append((LIST, LIST + b"2"))
        key = self._chance.choice(REGISTER_KEYS)
        attempt.writes.append((key, b"%d" % attempt.txid, int(WriteKind.UPDATE)))
        await self._commit(attempt)

    async def _large(self) -> None:
        """Commit a fragmented transaction. Depending on its size, it is adjudicated by key or by relation."""
        attempt = await self._begin()
        count = self._chance.choice((12, 40))
        token = b"%d." % attempt.txid * (3000 // count // 20)
        first = self._chance.randrange(60)
        attempt.writes = [
            (BULK + b"%03d" % number, token, int(WriteKind.UPDATE)) for number in range(first, first + count)
        ]
        if self._value_bytes:
            key, _, kind = attempt.writes[0]
            value = b"".join([b"%d." % (attempt.txid + number) for number in range(self._value_bytes // 2)])
            attempt.writes[0] = key, value[: self._value_bytes], kind
        await self._commit(attempt)

    async def _burst(self) -> None:
        some = (self._transfer, self._append, self._lock, self._lock, self._serializable)
        count = self._chance.randrange(2, 6)
        self._concurrent = True
        await asyncio.gather(*[self._chance.choice(some)() for _ in range(count)])
        self._concurrent = False

    async def _again(self) -> None:
        """Follow up on a transaction with an unknown outcome: ask for its status, propose it again, or both."""
        attempt, self._unknown = self._unknown, None
        if attempt is None:
            return
        if self._chance.random() < 0.5:
            asked = self._chance.choice([node for node in self._cluster.nodes if node.up])
            assert asked.replica is not None
            # Run the request in the queried node's process, so that a crash of the caller does not cancel it.
            answer = asked.call(self._cluster.loop.create_task, asked.replica.resolve(attempt.txid))
            done, _ = await asyncio.wait({answer}, timeout=STATUS_SECONDS_MAX)
            if not done:
                return  # The queried node crashed.
            if isinstance(answer.exception(), NodeFatal):
                return  # The queried node's disk failed, and it is stopping.
            status = answer.result()
            if status not in (TransactionStatus.ABORTED, TransactionStatus.COMMITTED):
                return
            attempt.resolved = status.value
            attempt.ended_us = self._now_us()
            self._cluster.trace(self._name, f"{attempt.txid} has {attempt.resolved}")
            if self._chance.random() < 0.5:
                return
        # A reported status is final, even if a proposal with that id arrives later.
        await self._commit(attempt)

    # ---- parts ------------------------------------------------------------------------------------------------------

    def _newest_applied(self) -> int:
        """Return the newest commit timestamp that a client of any node can have seen."""
        applied = [node.replica.frontier.commit_ts for node in self._cluster.nodes if node.up and node.replica]
        return max([self._history.newest_acknowledged, *applied])

    async def _strongly(self) -> ReadPath | None:
        """Wait until a strong read is possible and return its read path, or None if the read barrier fails."""
        floor = self._newest_applied()
        path = ReadPath.LOCAL
        if self._reads.waits:
            path = ReadPath(self._reads.path)
            answered: asyncio.Future[SqlError | None] = self._cluster.loop.create_future()
            self._reads.barrier(answered.set_result)
            if await answered is not None:
                return None
        self._history.strong_reads[path] += 1
        if self._rows.snapshot < floor:
            self._history.violation(
                f"stale strong read at {self._name}, by {path.value}: snapshot {self._rows.snapshot}, but {floor} was "
                f"visible before it began"
            )
        return path

    async def _begin(self) -> Attempt:
        began_us, path = self._now_us(), None
        if self._chance.random() < 0.5:
            path = await self._strongly()
        snapshot = self._rows.snapshot
        if self._chance.random() < 0.05:
            # Simulate a transaction that began a while ago.
            snapshot, path = max(0, snapshot - self._chance.choice((100_000, 2_000_000))), None
        txid = self._replica.transaction_ids.next()
        session = self._session_now()
        return Attempt(txid, self._node.name, self._name, session, path or ReadPath.AS_OF, began_us, snapshot)

    def _now_us(self) -> int:
        return round(self._cluster.loop.time() * 1e6)

    def _session_now(self) -> int:
        """Return the session index. A concurrent transaction gets a new one, because sessions are sequential."""
        if self._concurrent:
            self._session += 1
        return self._session

    def _read(self, attempt: Attempt, key: bytes) -> bytes | None:
        value = self._rows.get(key, attempt.snapshot)
        attempt.reads[key] = value
        return value

    async def _commit(self, attempt: Attempt) -> None:
        """Propose the attempt, and record the verdict as soon as it arrives."""
        history, process = self._history, self._process
        await asyncio.sleep(self._chance.choice((0.0, 0.0, 0.002, 0.05)))
        if attempt.txid not in history.attempts:
            history.begin(attempt)
        began = self._cluster.loop.time()
        answered = self._cluster.loop.create_future()

        def answer(verdict: Verdict) -> None:
            if not process.alive:
                return
            history.answer(attempt, verdict, began, self._now_us())
            self._cluster.trace(self._name, f"{attempt.txid} {in_words(verdict)}")
            if verdict.committed:
                self._check_own(attempt, verdict)
            answered.set_result(verdict)

        self._replica.propose(
            Proposal(
                attempt.txid,
                attempt.snapshot,
                list(attempt.writes),
                list(attempt.locks),
                list(attempt.read_keys),
                list(attempt.ranges),
                provenance=(self._node.number, "client", self._name),
            ),
            answer,
        )
        verdict = await answered
        if verdict.outcome is Outcome.UNKNOWN:
            self._unknown = attempt
            self._session += 1
        elif verdict.outcome is Outcome.NOT_LEADER:
            await asyncio.sleep(0.1)

    def _check_own(self, attempt: Attempt, verdict: Verdict) -> None:
        """Check that the session sees its own commit immediately."""
        if self._rows.position < verdict.position:
            self._history.violation(f"{self._name} was told that {attempt.txid} committed before its view had it")
            return
        for key, value, _ in attempt.writes:
            if self._rows.get(key, verdict.commit_ts) != value:
                self._history.violation(f"{self._name} does not see its own commit {attempt.txid}")
                return


def in_words(verdict: Verdict) -> str:
    """Describe a verdict for the trace."""
    if verdict.committed:
        return f"committed at {verdict.position}"
    return f"{verdict.outcome.name.lower()}{': ' + verdict.reason if verdict.reason else ''}"
