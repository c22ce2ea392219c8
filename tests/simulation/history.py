"""The record of the clients' requests and responses in a run, which is the input of the checks.

Only what a live process observed is recorded. A response that a machine was about to deliver when it crashed counts as
never delivered.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from journal.event import Lock, Outcome, Verdict, Write
from tests.checker.history import ReadPath

Trace = Callable[[str, str], None]
"""Callback that receives (node name, description of what happened)."""


@dataclass
class Attempt:
    """One transaction's reads, proposal and outcome.

    Attributes:
        txid: The transaction id.
        node: The node on which it ran.
        client, process: Its session.
        read_path: How it obtained its snapshot. AS_OF means that it used the local storage view without waiting.
        began_us, ended_us: True time before it requested the snapshot, and when the last response arrived.
        snapshot: The commit timestamp at which it read.
        reads: Maps each key to the value read at the snapshot, or None if there was no row.
        writes, locks, read_keys, ranges: As in the proposal.
        outcome: The verdict's outcome, or None if there was no verdict or it was UNKNOWN.
        position, commit_ts: Those of its event, if it committed.
        answered: Whether a verdict arrived.
        ever_unknown: Whether a proposal with this id got UNKNOWN. If so, a later refusal to order the id does not
            reveal the outcome.
        resolved: The result of `resolve` after an UNKNOWN verdict.
    """

    txid: int
    node: str
    client: str
    process: int
    read_path: ReadPath
    began_us: int
    snapshot: int
    reads: dict[bytes, bytes | None] = field(default_factory=dict)
    ended_us: int = 0
    writes: list[Write] = field(default_factory=list)
    locks: list[Lock] = field(default_factory=list)
    read_keys: list[bytes] = field(default_factory=list)
    ranges: list[tuple[bytes, bytes]] = field(default_factory=list)
    outcome: Outcome | None = None
    position: int = 0
    commit_ts: int = 0
    winner: int = 0
    conflict_key: bytes = b""
    answered: bool = False
    ever_unknown: bool = False
    resolved: str = ""


@dataclass
class SnapshotRead:
    """A read-only transaction and the values it read at its snapshot. See `Attempt` for the fields."""

    node: str
    client: str
    process: int
    read_path: ReadPath
    began_us: int
    ended_us: int
    snapshot: int
    reads: dict[bytes, bytes | None]


class History:
    """All attempts and reads of a run.

    Attributes:
        attempts: The attempts by transaction id. Repeated proposals of an id update the same attempt.
        reads: The read-only transactions.
        newest_acknowledged: The highest commit timestamp acknowledged to any client so far.
        commits, refusals, unknowns: The number of each outcome.
        strong_reads: The number of strong reads, by read path.
        last_commit_began: The latest start time of a commit that succeeded, in virtual seconds.
        examined: The number of items of each kind that the checkers examined.
    """

    def __init__(self) -> None:
        self.attempts: dict[int, Attempt] = {}
        self.reads: list[SnapshotRead] = []
        self.newest_acknowledged = 0
        self.commits = 0
        self.refusals = 0
        self.unknowns = 0
        self.strong_reads: Counter[ReadPath] = Counter()
        self.examined: dict[str, int] = {}
        self.last_commit_began = -1.0
        self.violations: list[str] = []

    def violation(self, what: str) -> None:
        """Record an invariant violation detected during the run. Only the first 20 are kept."""
        if len(self.violations) < 20:
            self.violations.append(what)

    def begin(self, attempt: Attempt) -> None:
        """Register an attempt that is about to be proposed."""
        if attempt.txid in self.attempts:
            self.violation(f"transaction id {attempt.txid} was given out twice")
        self.attempts[attempt.txid] = attempt

    def answer(self, attempt: Attempt, verdict: Verdict, began: float, now_us: int) -> None:
        """Record the verdict that the client received for `attempt`."""
        attempt.ended_us = now_us
        if verdict.outcome is Outcome.UNKNOWN:
            self.unknowns += 1
            attempt.ever_unknown = True
            attempt.answered = True
            return
        if verdict.committed:
            self.commits += 1
            self.newest_acknowledged = max(self.newest_acknowledged, verdict.commit_ts)
            self.last_commit_began = max(self.last_commit_began, began)
            if attempt.outcome is Outcome.COMMITTED and attempt.position != verdict.position:
                self.violation(f"{attempt.txid} committed at {attempt.position} and again at {verdict.position}")
        else:
            self.refusals += 1
            if attempt.ever_unknown and verdict.outcome in SAY_NOTHING_OF_EARLIER:
                return
        attempt.answered = True
        attempt.outcome = verdict.outcome
        attempt.position, attempt.commit_ts = verdict.position, verdict.commit_ts
        attempt.winner, attempt.conflict_key = verdict.winner, verdict.key


SAY_NOTHING_OF_EARLIER = frozenset(
    {Outcome.NOT_LEADER, Outcome.OVERLOADED, Outcome.DISK_FULL, Outcome.TOO_LARGE, Outcome.TOO_OLD}
)
"""Rejections of a repeated proposal that do not reveal the outcome of the first proposal with that id.

Either the repeat was not ordered, or it is so old that the journal may have forgotten the first. (Within the conflict
window, the journal returns the first verdict.)
"""
