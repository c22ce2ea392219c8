"""The checkers' output: named anomalies, each with a line-by-line explanation.

    check / prove / check_bank ──▶ Report(examined, anomalies)    report.ok    str(report)

Names come from `AnomalyKind`, which uses the term from the literature where one exists. A cycle that exists only
because of session or real-time order has that order as a suffix. For example, `G-single-realtime` is a cycle with one
anti-dependency that relies on one transaction having ended before another began.

A faulty run can contain as many anomalies as transactions. To bound memory and keep the report readable, `Findings`
keeps the first `KEPT_PER_KIND` of each kind and only counts the rest.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from tests.checker.history import Append, Key, Operation, ReadList, ReadRegister, Transaction, Write

KEPT_PER_KIND = 10
_ELEMENTS_SHOWN = 12
_OPERATIONS_SHOWN = 12
_TRANSACTIONS_SHOWN = 20


class AnomalyKind(enum.Enum):
    """The kinds of anomaly. README.md explains each one."""

    # Within one transaction.
    INTERNAL = "internal inconsistency"
    # Invalid read results.
    GARBAGE_READ = "garbage read"
    DUPLICATE_ELEMENT = "duplicate element"
    INCOMPATIBLE_ORDER = "incompatible order"
    CYCLIC_VERSIONS = "cyclic version order"
    G1A = "G1a"
    G1B = "G1b"
    # Dependency cycles.
    G0 = "G0"
    G1C = "G1c"
    G_SINGLE = "G-single"
    G_NONADJACENT = "G-nonadjacent"
    LONG_FORK = "long fork"
    LOST_UPDATE = "lost update"
    G2_ITEM = "G2-item"
    G2 = "G2"
    # Recency.
    LOST_WRITE = "lost write"
    STALE_READ = "stale read"
    READ_INVERSION = "read inversion"
    OWN_WRITES = "own writes"
    MONOTONIC_READS = "monotonic reads"
    # Found by the white-box proof.
    JOURNAL_ORDER = "journal order"
    HASH_CHAIN = "hash chain"
    OVERLAPPING_WRITES = "overlapping writes"
    CHANGED_READ = "changed read"
    WRONG_READ = "read is not the snapshot's"
    WRONG_EVENT = "event is not the transaction's"
    MISSING_EVENT = "acknowledged but missing"
    DOUBLE_EVENT = "committed twice"
    ABORTED_EVENT = "aborted but committed"
    # Bank.
    WRONG_TOTAL = "wrong total"
    NEGATIVE_BALANCE = "negative balance"
    MISSING_ACCOUNT = "missing account"


class Order(enum.Enum):
    """The ordering that a cycle needs in addition to data dependencies."""

    NONE = ""
    SESSION = "-session"
    REAL_TIME = "-realtime"


class Anomaly(msgspec.Struct, frozen=True):
    """One violation of a guarantee.

    Attributes:
        kind: See `AnomalyKind`.
        transactions: Indices into the history.
        keys: The keys involved.
        lines: The explanation: a summary, then one line per transaction, then one line per edge or fact.
        order: See `Order`.
    """

    kind: AnomalyKind
    transactions: tuple[int, ...]
    keys: tuple[Key, ...]
    lines: tuple[str, ...]
    order: Order = Order.NONE

    @property
    def name(self) -> str:
        """Return the kind's name with the order suffix, such as `G-single-realtime`."""
        return self.kind.value + self.order.value

    def __str__(self) -> str:
        return "\n    ".join((f"{self.name}: {self.lines[0]}", *self.lines[1:]))


class Report(msgspec.Struct, frozen=True):
    """The result of a check.

    Attributes:
        anomalies: The first few anomalies of each kind.
        counts: The total number of anomalies found, by name.
        examined: (description, count) of the items checked, for display and so that tests do not pass vacuously.
    """

    anomalies: tuple[Anomaly, ...]
    counts: dict[str, int]
    examined: tuple[tuple[str, int], ...]

    @property
    def ok(self) -> bool:
        """Return whether no anomaly was found."""
        return not self.anomalies

    @property
    def names(self) -> frozenset[str]:
        """Return the names of the anomalies that were found."""
        return frozenset(self.counts)

    def __str__(self) -> str:
        examined = ", ".join(f"{count} {what}" for what, count in self.examined)
        if self.ok:
            return f"no anomaly in {examined}"
        counts = ", ".join(f"{name} × {count}" for name, count in sorted(self.counts.items()))
        return "\n".join((f"{counts} in {examined}", *map(str, self.anomalies)))


class Findings:
    """A collector of one history's anomalies, which keeps a bounded number of each kind in discovery order."""

    def __init__(self, transactions: Sequence[Transaction]) -> None:
        self.transactions = transactions
        self.kept: list[Anomaly] = []
        self.counts: Counter[str] = Counter()
        self._concerned: set[frozenset[int]] = set()
        """The transaction set of each kept anomaly that involves more than one transaction."""

    def add(
        self,
        kind: AnomalyKind,
        what: str,
        indices: Iterable[int],
        keys: Iterable[Key] = (),
        facts: Iterable[str] = (),
        order: Order = Order.NONE,
    ) -> None:
        """Record an anomaly that involves the transactions at `indices`.

        `what` is a one-sentence summary, and `facts` are further lines of explanation, such as edges.
        """
        name = kind.value + order.value
        self.counts[name] += 1
        if self.counts[name] > KEPT_PER_KIND:
            return
        concerned = tuple(dict.fromkeys(indices))
        shown = [describe(index, self.transactions[index]) for index in concerned[:_TRANSACTIONS_SHOWN]]
        if len(shown) < len(concerned):
            shown.append(f"… and {len(concerned) - len(shown)} more transactions")
        lines = (what, *shown, *facts)
        self.kept.append(Anomaly(kind, concerned, tuple(dict.fromkeys(keys)), lines, order))
        if len(concerned) > 1:
            self._concerned.add(frozenset(concerned))

    def includes_any_of(self, transactions: set[int]) -> bool:
        """Check whether a kept multi-transaction anomaly lies entirely within `transactions`."""
        return any(concerned <= transactions for concerned in self._concerned)

    def report(self, *examined: tuple[str, int]) -> Report:
        """Build the report from the collected anomalies and the `examined` counts."""
        return Report(tuple(self.kept), dict(self.counts), examined)


def merge(*reports: Report) -> Report:
    """Combine several reports on the same history."""
    counts: Counter[str] = Counter()
    for report in reports:
        counts.update(report.counts)
    anomalies = tuple(anomaly for report in reports for anomaly in report.anomalies)
    return Report(anomalies, dict(counts), tuple(entry for report in reports for entry in report.examined))


def show_elements(elements: Sequence[object]) -> str:
    """Format a list, eliding the middle if it is long."""
    if len(elements) <= _ELEMENTS_SHOWN:
        return "[" + " ".join(map(str, elements)) + "]"
    half = _ELEMENTS_SHOWN // 2
    middle = f" … {len(elements) - 2 * half} more … "
    return "[" + " ".join(map(str, elements[:half])) + middle + " ".join(map(str, elements[-half:])) + "]"


def show_operation(operation: Operation) -> str:
    """Return a human-readable description of `operation`."""
    match operation:
        case Append(key, value):
            return f"append {key} {value}"
        case ReadList(key, values):
            return f"read {key} → {show_elements(values)}"
        case Write(key, value):
            return f"write {key} {value}"
        case ReadRegister(key, value):
            return f"read {key} → {value}"
    raise TypeError(f"no operation: {operation!r}")


def describe(index: int, transaction: Transaction) -> str:
    """Return a one-line description of a transaction."""
    place = "".join(f" at {name}" for name in (transaction.node or transaction.region,) if name)
    facts = [
        f"{name} {value}"
        for name, value in (
            ("snapshot", transaction.snapshot_us),
            ("commit", transaction.commit_us),
            ("position", transaction.position),
            ("txid", transaction.txid),
        )
        if value is not None
    ]
    shown = "; ".join(map(show_operation, transaction.operations[:_OPERATIONS_SHOWN]))
    more = len(transaction.operations) - _OPERATIONS_SHOWN
    return (
        f"T{index} ({transaction.client}/{transaction.process}{place}, {transaction.isolation.value}, "
        f"{transaction.read_path.value}, {transaction.began_us}–{transaction.ended_us} µs, {transaction.outcome.value}"
        f"{''.join(', ' + fact for fact in facts)}): {shown}{f'; … {more} more' if more > 0 else ''}"
    )
