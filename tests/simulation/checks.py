"""End-of-run checks that compare the event log with the clients' requests and responses.

The event log is the source of truth, and `replay` reconstructs every historical state from it. Reads, writes and
outcomes of transactions are checked by `tests/checker` (through `evidence.py`), both from the clients' view and against
the event log. This module checks the journal-specific properties: identical logs and storage views, range reads,
rejections and their reasons, transaction ids, and the results of `status`.
"""

from __future__ import annotations

from collections.abc import Iterator

from journal.event import Event, Outcome
from journal.value_chunks import ChunkAssembler
from tests.simulation.cluster import Cluster, SimulatedNode
from tests.simulation.evidence import judge
from tests.simulation.history import History
from tests.simulation.rows import replay


class Transaction:
    """One event with its parts joined."""

    __slots__ = ("bulk", "commit_ts", "given_up", "locks", "position", "txid", "writes")

    def __init__(self, event: Event) -> None:
        self.position = event.position
        self.commit_ts = event.commit_ts
        self.txid = event.txid
        self.bulk = event.bulk
        self.given_up = event.catalog_changes
        self.writes = list(event.writes)
        self.locks = list(event.locks)


def transactions(events: list[Event]) -> Iterator[Transaction]:
    """Yield one `Transaction` per event, joining multi-part events."""
    found: Transaction | None = None
    joiner = ChunkAssembler()
    for event in map(joiner.whole, events):
        if found is None:
            found = Transaction(event)
        else:
            found.writes += event.writes
            found.locks += event.locks
        if not event.more:
            yield found
            found = None


def check_logs(cluster: Cluster) -> list[str]:
    """Verify that each member's event log is valid, equals the others, and matches its storage view.

    Return a description of each problem found.
    """
    problems = []
    reference: list[bytes] = []
    for node in cluster.members:
        events = node.replica.events  # type: ignore[union-attr]
        for _ in events.verify():
            pass
        found = list(events.read(events.first_position))
        hashes = [event.hash for event in found]
        if not reference:
            reference = hashes
        elif hashes != reference:
            at = next((i for i, pair in enumerate(zip(hashes, reference, strict=False)) if pair[0] != pair[1]), -1)
            problems.append(f"event logs differ: {node.name} has {len(hashes)}, {len(reference)}, first at {at}")
        if replay(found).contents() != node.rows.contents():
            problems.append(f"the view of {node.name} is not what replaying its event log gives")
        if node.rows.position != events.position:
            problems.append(f"the view of {node.name} is at {node.rows.position}, its event log at {events.position}")
    return problems


def check_history(node: SimulatedNode, history: History) -> list[str]:
    """Check the history against one node's event log and return the problems found.

    One log is enough, because `check_logs` verifies that all logs are identical.
    """
    events = list(node.replica.events.read(1))  # type: ignore[union-attr]
    found = list(transactions(events))
    return [*_check_presence(found, history), *_check_refusals(found, history), *judge(history, events)]


def _check_presence(found: list[Transaction], history: History) -> Iterator[str]:
    """Yield a problem for each mismatch between the log and the clients' proposals and outcomes.

    An acknowledged transaction must appear once, at the reported position. A rejected one must not appear. Every event
    must contain exactly what was proposed.
    """
    by_txid: dict[int, Transaction] = {}
    for transaction in found:
        if transaction.txid in by_txid:
            yield (
                f"transaction {transaction.txid} is in the log twice: {by_txid[transaction.txid].position}, "
                f"{transaction.position}"
            )
        by_txid[transaction.txid] = transaction
        attempt = history.attempts.get(transaction.txid)
        if attempt is None and (transaction.given_up or not (transaction.writes or transaction.locks)):  # the journal's
            continue
        if attempt is None:
            yield f"event {transaction.position} is of transaction {transaction.txid}, which was never proposed"
        elif transaction.writes != attempt.writes or (not transaction.bulk and transaction.locks != attempt.locks):
            yield f"event {transaction.position} does not hold what transaction {transaction.txid} proposed"
    for txid, attempt in history.attempts.items():
        event = by_txid.get(txid)
        if attempt.outcome is Outcome.COMMITTED:
            if event is None:
                yield f"transaction {txid} was acknowledged at {attempt.node} and is lost"
            elif (event.position, event.commit_ts) != (attempt.position, attempt.commit_ts):
                yield f"transaction {txid} was acknowledged at position {attempt.position} and is at {event.position}"
        elif attempt.outcome is not None and event is not None:
            yield (
                f"transaction {txid} was refused ({attempt.outcome.name}) at {attempt.node} and is in the log at "
                f"{event.position}"
            )
        if attempt.resolved == "committed" and event is None:
            yield f"transaction {txid} was said to have committed, and has not"
        if attempt.resolved == "aborted" and event is not None:
            yield f"transaction {txid} was said to have aborted, and is in the log at {event.position}"


def _check_refusals(found: list[Transaction], history: History) -> Iterator[str]:
    """Yield a problem for each conflict without a real winner, and each commit despite a changed read range."""
    written: list[tuple[int, list[bytes]]] = []
    by_txid = {transaction.txid: transaction for transaction in found}
    for transaction in found:
        attempt = history.attempts.get(transaction.txid)
        if attempt is not None and attempt.ranges:
            for commit_ts, keys in reversed(written):
                if commit_ts <= attempt.snapshot:
                    break
                if any(low <= key < high for key in keys for low, high in attempt.ranges):
                    yield f"serializable transaction {transaction.txid} committed although a range it read had changed"
        written.append((transaction.commit_ts, [key for key, _, _ in transaction.writes]))
    for txid, attempt in history.attempts.items():
        if attempt.outcome is Outcome.CONFLICT and attempt.winner:
            winner = by_txid.get(attempt.winner)
            if winner is None or winner.commit_ts <= attempt.snapshot:
                yield f"transaction {txid} lost to {attempt.winner}, which it had seen or which never committed"
