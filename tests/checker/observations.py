"""A history regrouped by key: the writer of each value and the version that each transaction read.

A read is *external* until the transaction writes the key. Later reads must return the transaction's own writes on top
of the version that it saw. Each (transaction, key) pair therefore has at most one external version, and all other reads
of the key must follow from that version and the transaction's own writes. Otherwise the transaction is internally
inconsistent. (For a list, a first read after the transaction's own appends still reveals the external version, which is
the list without those appends.)

**Counted transactions.** The dependency graph consists of committed transactions. A transaction with an unknown outcome
counts as committed if a counted transaction read one of its writes, or if its journal position is known. Otherwise its
writes may or may not have happened, and the checker concludes nothing from them.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.checker.history import (
    Append,
    Content,
    Elements,
    Key,
    MalformedHistory,
    Operation,
    Outcome,
    ReadList,
    Transaction,
    Value,
    Write,
)
from tests.checker.report import AnomalyKind, Findings, show_elements, show_operation


class KeyObservations:
    """All reads and writes of one key in a history.

    Attributes:
        is_list: True for a list, False for a register.
        writer_of: Maps each value to the transaction that wrote it, regardless of that transaction's outcome.
        written_by: Maps each transaction to the values that it wrote, in order.
        reads: (transaction, external version) pairs, at most one per transaction.
    """

    __slots__ = ("is_list", "key", "reads", "writer_of", "written_by")

    def __init__(self, key: Key, is_list: bool) -> None:
        self.key = key
        self.is_list = is_list
        self.writer_of: dict[Value, int] = {}
        self.written_by: dict[int, list[Value]] = {}
        self.reads: list[tuple[int, Content]] = []


class Observations:
    """A history grouped by key.

    Attributes:
        transactions: The history.
        keys: The observations of each key.
        counted: For each transaction, whether it counts as committed.
    """

    def __init__(self, transactions: Sequence[Transaction], findings: Findings) -> None:
        """Group the history by key, and add internal inconsistencies of transactions to `findings`.

        Raises:
            MalformedHistory: A value was written twice, a key is used as both a list and a register, or a transaction
                ended before it began.
        """
        self.transactions = transactions
        self.keys: dict[Key, KeyObservations] = {}
        self._findings = findings
        for index, transaction in enumerate(transactions):
            if transaction.ended_us < transaction.began_us:
                raise MalformedHistory(f"T{index} ended before it began")
            self._observe(index, transaction.operations)
        self.counted = [
            transaction.outcome is Outcome.COMMITTED
            or (transaction.outcome is Outcome.UNKNOWN and transaction.position is not None)
            for transaction in transactions
        ]
        self._promote_observed()

    def acknowledged(self, index: int) -> bool:
        """Check whether the client received confirmation that the transaction committed."""
        return self.transactions[index].outcome is Outcome.COMMITTED

    def aborted(self, index: int) -> bool:
        """Check whether the transaction is known not to have committed."""
        return self.transactions[index].outcome is Outcome.ABORTED

    def counted_reads(self, observations: KeyObservations) -> list[tuple[int, Content]]:
        """Return a key's external reads by transactions that count as committed."""
        counted = self.counted
        return [read for read in observations.reads if counted[read[0]]]

    def _of_key(self, key: Key, is_list: bool) -> KeyObservations:
        observations = self.keys.get(key)
        if observations is None:
            observations = self.keys[key] = KeyObservations(key, is_list)
        elif observations.is_list != is_list:
            raise MalformedHistory(f"key {key!r} is used as a list and as a register")
        return observations

    def _observe(self, index: int, operations: Sequence[Operation]) -> None:
        external: dict[Key, Content] = {}
        for operation in operations:
            key = operation.key
            observations = self._of_key(key, isinstance(operation, Append | ReadList))
            if isinstance(operation, Append | Write):
                self._note_write(observations, index, operation.value)
                continue
            own = observations.written_by.get(index)
            version: Content
            if isinstance(operation, ReadList):
                version = self._external_list(index, operation, own)
            elif own is None:
                version = operation.value
            else:
                if operation.value != own[-1]:
                    self._inconsistent(index, operation, f"its own last write was {own[-1]}")
                continue
            if key not in external:
                external[key] = version
                observations.reads.append((index, version))
            elif external[key] != version:
                why = f"it had read another version before: {_show(external[key])}"
                self._inconsistent(index, operation, why)
        for key, version in external.items():
            own = self.keys[key].written_by.get(index)
            if own and version is not None and not set(own).isdisjoint(_values_of(version)):
                self._inconsistent_future(index, key)

    def _note_write(self, observations: KeyObservations, index: int, value: Value) -> None:
        other = observations.writer_of.setdefault(value, index)
        own = observations.written_by.setdefault(index, [])
        if other != index or value in own:
            raise MalformedHistory(
                f"value {value!r} of key {observations.key!r} was written twice, by T{other} and T{index}"
            )
        own.append(value)

    def _external_list(self, index: int, read: ReadList, own: list[Value] | None) -> Elements:
        if not own:
            return read.values
        base = read.values[: max(0, len(read.values) - len(own))]
        if read.values[len(base) :] != tuple(own):
            self._inconsistent(index, read, f"its own appends so far were {show_elements(own)}")
        return base

    def _inconsistent(self, index: int, operation: Operation, why: str) -> None:
        what = f"T{index} contradicts itself: {show_operation(operation)}, but {why}"
        self._findings.add(AnomalyKind.INTERNAL, what, [index], [operation.key])

    def _inconsistent_future(self, index: int, key: Key) -> None:
        what = f"T{index} contradicts itself: it read of {key} what it had not written yet"
        self._findings.add(AnomalyKind.INTERNAL, what, [index], [key])

    def _promote_observed(self) -> None:
        """Count unknown-outcome transactions as committed if a counted one read their writes, transitively."""
        unknown = [index for index, one in enumerate(self.transactions) if one.outcome is Outcome.UNKNOWN]
        waiting = {index for index in unknown if not self.counted[index]}
        if not waiting:
            return
        reads_of: dict[int, list[tuple[KeyObservations, Content]]] = {index: [] for index in waiting}
        promoted: list[int] = []

        def observe(observations: KeyObservations, version: Content) -> None:
            for writer in map(observations.writer_of.get, _values_of(version)):
                if writer in waiting:
                    waiting.remove(writer)
                    self.counted[writer] = True
                    promoted.append(writer)

        for observations in self.keys.values():
            for reader, version in observations.reads:
                if self.counted[reader] and reader not in reads_of:
                    observe(observations, version)
                elif reader in reads_of:
                    reads_of[reader].append((observations, version))
        while promoted:
            for observations, version in reads_of[promoted.pop()]:
                observe(observations, version)


def _values_of(version: Content) -> Elements:
    """Return the values contained in a version."""
    if isinstance(version, tuple):
        return version
    return () if version is None else (version,)


def _show(version: Content) -> str:
    return show_elements(version) if isinstance(version, tuple) else str(version)
