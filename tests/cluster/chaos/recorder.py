"""Record what the clients observed, in the format of `tests.checker`, and when commits were acknowledged."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field

from tests.checker.history import Isolation, Operation, Outcome, Transaction

EXPECTED_SQLSTATES = frozenset({"40001", "40003", "40P01", "53100", "53400", "57P01", "57P03"})
"""SQLSTATEs that faults or concurrency explain.

In order: conflict, unknown outcome, deadlock, full disk, full queue, node shutdown, node without quorum.
"""
_MESSAGES_MAX = 20


def now_us() -> int:
    """Return the time in microseconds on the monotonic clock that all clients share."""
    return time.monotonic_ns() // 1000


@dataclass
class Attempt:
    """A transaction in progress."""

    client: str
    process: int
    node: str
    isolation: Isolation = Isolation.SNAPSHOT
    began_us: int = field(default_factory=now_us)
    operations: list[Operation] = field(default_factory=list)
    snapshot_us: int | None = None
    txid: int | None = None
    committing: bool = False
    last_sent_us: int = 0


class Recorder:
    """Collects the finished transaction attempts of all clients.

    Attributes:
        keyed: Transactions of the list and register workload.
        bank: Transactions of the bank workload. They are checked separately, because balances are not unique.
        commits: (time in microseconds, gateway node) of each acknowledged writing transaction, in order.
        refusals: Error counts by SQLSTATE.
        gone: Number of lost connections.
        surprises: Errors that no fault explains.
    """

    def __init__(self) -> None:
        self.keyed: list[Transaction] = []
        self.bank: list[Transaction] = []
        self.commits: list[tuple[int, str]] = []
        self.outcomes: Counter[Outcome] = Counter()
        self.refusals: Counter[str] = Counter()
        self.gone = 0
        self.surprises: list[str] = []

    def ended(self, attempt: Attempt, outcome: Outcome, error: str = "", *, bank: bool) -> None:
        """Record an attempt whose outcome is known, or will never be known to its client."""
        transaction = Transaction(
            client=attempt.client,
            process=attempt.process,
            began_us=attempt.began_us,
            ended_us=now_us(),
            outcome=outcome,
            operations=tuple(attempt.operations),
            node=attempt.node,
            isolation=attempt.isolation,
            snapshot_us=attempt.snapshot_us,
            txid=attempt.txid,
            error=error,
            last_sent_us=attempt.last_sent_us,
        )
        (self.bank if bank else self.keyed).append(transaction)
        self.outcomes[outcome] += 1
        if outcome is Outcome.COMMITTED and transaction.writes:
            self.commits.append((transaction.ended_us, attempt.node))

    def refused(self, where: str, sqlstate: str, message: str) -> None:
        """Count an error from the server, and keep its message if the SQLSTATE is unexpected."""
        self.refusals[sqlstate] += 1
        if sqlstate not in EXPECTED_SQLSTATES and len(self.surprises) < _MESSAGES_MAX:
            self.surprises.append(f"{where}: {message}")
