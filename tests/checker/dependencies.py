"""The dependency graph, which records which transaction must precede which, and why.

It is Adya's direct serialization graph over committed transactions, plus two orders that Boreal guarantees:

| kind | from → to | reason |
| --- | --- | --- |
| ww | writer of a version → writer of a later version | both changed the key |
| wr | writer of a version → its reader | |
| rw | reader of a version → writer of a later version | anti-dependency: the reader did not see the write |
| session | a transaction → the next one in its session | |
| real-time | an acknowledged transaction → one that began later | strong reads |

The ww, wr, rw and session edges are stored directly. Real-time order has up to n² pairs, so it is stored as a chain of
*time points* (`real_time_chain`). A sweep over begin and end times opens a new time point at the first end after a
begin. "A ended before B began" is then the path A → point → … → point → B. The size is linear in the number of
transactions at any concurrency. (Direct edges from a frontier of maximal ended transactions would number transactions ×
concurrency.)

AS OF transactions read old snapshots on purpose, so they take part only in data dependencies. A transaction with an
unknown outcome may commit after its client gave up, so nothing follows it in session or real-time order.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from tests.checker.history import Content, Key, MalformedHistory, Transaction
from tests.checker.observations import Observations
from tests.checker.report import show_elements


class EdgeKind(enum.IntEnum):
    """The reason that one transaction precedes another."""

    WW = 0
    WR = 1
    RW = 2
    SESSION = 3
    REAL_TIME = 4


class Edge(msgspec.Struct, frozen=True, gc=False):
    """A dependency in which transaction `source` precedes transaction `target`.

    For ww, wr and rw edges, `key` is the key involved, and `before` and `after` are its versions at the two ends. A
    list version is identified by its last element. None and () mean that there is no row.
    """

    source: int
    target: int
    kind: EdgeKind
    key: Key | None = None
    before: Content = None
    after: Content = None

    @property
    def phantom(self) -> bool:
        """Return whether this is an anti-dependency from a read that found no row."""
        return self.kind is EdgeKind.RW and (self.before is None or self.before == ())


class RealTimeChain(NamedTuple):
    """Real-time order, represented as a chain of time points.

    Attributes:
        point_count: The number of time points. They are numbered 0, 1, … in time order.
        entered: (transaction, point) pairs; the transaction had ended by that point.
        left: (point, transaction) pairs; the transaction began after that point.
    """

    point_count: int
    entered: list[tuple[int, int]]
    left: list[tuple[int, int]]


def sessions(observations: Observations) -> dict[tuple[str, int], list[int]]:
    """Return, per session and in order, the indices of strong transactions that count as committed.

    Raises:
        MalformedHistory: Two transactions of one session overlap in time.
    """
    transactions = observations.transactions
    by_session: dict[tuple[str, int], list[int]] = defaultdict(list)
    for index, transaction in enumerate(transactions):
        if observations.counted[index] and transaction.strong:
            by_session[transaction.session].append(index)
    for session, indices in by_session.items():
        indices.sort(key=lambda index: transactions[index].order + (index,))
        for first, second in zip(indices, indices[1:], strict=False):
            if transactions[second].part < 2 and transactions[second].began_us < transactions[first].ended_us:
                raise MalformedHistory(f"T{first} and T{second} of session {session} overlap in time")
    return by_session


def session_edges(observations: Observations) -> list[Edge]:
    """Return the edges that order each acknowledged transaction before the next one in its session."""
    edges = []
    for indices in sessions(observations).values():
        previous = None
        for index in indices:
            if previous is not None:
                edges.append(Edge(previous, index, EdgeKind.SESSION))
            if observations.acknowledged(index):
                previous = index
    return edges


def real_time_chain(observations: Observations) -> RealTimeChain:
    """Build the real-time order of the strong transactions that count as committed."""
    transactions = observations.transactions
    strong = [index for index, one in enumerate(transactions) if observations.counted[index] and one.strong]
    begins = sorted(strong, key=lambda index: transactions[index].began_us)
    ends = sorted(
        (index for index in strong if observations.acknowledged(index)),
        key=lambda index: transactions[index].ended_us,
    )
    entered: list[tuple[int, int]] = []
    left: list[tuple[int, int]] = []
    point = -1
    point_closed = True
    next_end = 0
    for index in begins:
        began_us = transactions[index].began_us
        while next_end < len(ends) and transactions[ends[next_end]].ended_us < began_us:
            if point_closed:
                point += 1
                point_closed = False
            entered.append((ends[next_end], point))
            next_end += 1
        if point >= 0:
            left.append((point, index))
            point_closed = True
    return RealTimeChain(point + 1, entered, left)


def explain(edge: Edge, transactions: Sequence[Transaction]) -> str:
    """Return a human-readable description of `edge`."""
    source, target = f"T{edge.source}", f"T{edge.target}"
    before, after = _show(edge.before), _show(edge.after)
    match edge.kind:
        case EdgeKind.WW:
            return f"{source} → {target} (ww): {target} wrote {edge.key} = {after} after {source} had written {before}"
        case EdgeKind.WR:
            return f"{source} → {target} (wr): {target} read {edge.key} = {before}, which {source} wrote"
        case EdgeKind.RW:
            return (
                f"{source} → {target} (rw): {source} read {edge.key} = {before} and did not see {after}, which "
                f"{target} wrote"
            )
        case EdgeKind.SESSION:
            return f"{source} → {target} (session): {target} came after {source} in the same session"
        case EdgeKind.REAL_TIME:
            ended_us, began_us = transactions[edge.source].ended_us, transactions[edge.target].began_us
            return (
                f"{source} → {target} (real time): {source} was acknowledged at {ended_us} µs, {target} began at "
                f"{began_us} µs, {began_us - ended_us} µs later"
            )
    raise AssertionError(edge.kind)


def _show(version: Content) -> str:
    if isinstance(version, tuple):
        return show_elements(version)
    return "nothing" if version is None else str(version)
