"""Large transactions between their first fragment and their verdict.

The fragments are in the Raft log already, durable and replicated, so staging keeps no second copy: it remembers which
log entry holds which fragment, and what the adjudicator needs to know about all of them together (number of keys,
strongest touch per relation). The Raft log is not compacted past the oldest fragment that is still staged.

The keys are kept, too, as long as the transaction may be judged by them: every COMMIT behind a verdict waits for it, so the work is done
when the fragment comes. Beyond `TOUCHES_BYTES_MAX` they are decoded when they are needed.

Everything here is a function of the log: fragments join in log order, and leave when their proposal is decided, when
their gateway gives up (`Block.abandoned`), or when nothing was heard of them for the length of the window.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from journal.adjudication.conflict_keys import STRENGTH, TouchedKeys, Touches
from journal.adjudication.early_apply import Ahead
from journal.event import RELATION_BYTES, Fragment, Lock, Write, decode_writes
from journal.settings import BULK_KEYS_MAX_DEFAULT

FragmentLoader = Callable[[int], Fragment]
"""Reads the fragment in the Raft entry of this index."""

TOUCHES_BYTES_MAX = 128 << 20
"""Encoded fragments whose keys are in memory. A key takes as much again as it has bytes."""


class StagedTransaction:
    """What is known of one large transaction so far.

    Attributes:
        keys: all that it touches, if it has been kept.
    """

    __slots__ = (
        "_load",
        "_locks",
        "_touches",
        "_with_locks",
        "bytes_count",
        "indices",
        "keys",
        "keys_count",
        "relations",
        "sent_at",
        "snapshot",
        "txid",
    )

    def __init__(self, txid: int, snapshot: int, load: FragmentLoader) -> None:
        self.txid = txid
        self.snapshot = snapshot
        self.sent_at = 0
        self.indices: list[int] = []
        self.keys_count = 0
        self.bytes_count = 0
        self.relations: dict[bytes, int] = {}
        self._with_locks = False
        self._load = load
        self._touches: list[Touches | None] = []
        self._locks: list[list[Lock] | None] = []
        self.keys: TouchedKeys | None = TouchedKeys()

    @property
    def fragments_count(self) -> int:
        """Fragments received."""
        return len(self.indices)

    def add(self, index: int, fragment: Fragment, writes: list[Write] | None = None) -> bool:
        """Take the fragment found in Raft entry `index`; False if it is not the next one (a repetition).

        Args:
            writes: the fragment's, if their keys are to be kept.
        """
        if fragment.number != len(self.indices):
            return False
        keeps_keys = writes is not None
        touches = Touches.of(writes) if writes is not None else None
        self._touches.append(touches)
        self._locks.append(fragment.locks if keeps_keys else None)
        self._keep(touches, fragment.locks)
        self.indices.append(index)
        self.sent_at = max(self.sent_at, fragment.sent_at)
        self.keys_count += fragment.keys_count
        self.bytes_count += len(fragment.packed)
        self._with_locks = self._with_locks or bool(fragment.locks)
        for prefix, kind in fragment.relations:
            if len(prefix) > RELATION_BYTES:
                self.relations.pop(prefix[:RELATION_BYTES], None)
            if prefix not in self.relations or STRENGTH[kind] > STRENGTH[self.relations[prefix]]:
                self.relations[prefix] = kind
        return True

    def _keep(self, touches: Touches | None, locks: list[Lock]) -> None:
        if self.keys is None:
            return
        if touches is None:
            self.keys = None
            return
        try:
            self.keys.add(touches.keys, touches.kinds)
            if locks:
                self.keys.add(*zip(*locks, strict=True))
        except IndexError:  # an unknown kind: the adjudicator says so when the proposal comes
            self.keys = None

    def fragments(self) -> Iterator[Fragment]:
        """All of them, read one at a time."""
        for index in self.indices:
            yield self._load(index)

    def forget_keys(self) -> None:
        """The transaction will be judged by relations."""
        self._touches = [None] * len(self.indices)
        self._locks = [None] * len(self.indices)
        self.keys = None

    def writes(self) -> Iterator[Touches]:
        """What the writes touch, a fragment at a time."""
        for index, touches in zip(self.indices, self._touches, strict=True):
            yield Touches.of(decode_writes(self._load(index).packed)) if touches is None else touches

    def locks(self) -> Iterator[list[Lock]]:
        """The locks, a fragment at a time."""
        if self._with_locks:
            for index, locks in zip(self.indices, self._locks, strict=True):
                yield self._load(index).locks if locks is None else locks


class Staging:
    """All transactions whose fragments are waiting for their proposal.

    Args:
        keys_max: with more checked keys a transaction is judged by relations.

    Attributes:
        ahead: takes the fragments to a view that wants them before their transaction commits.
    """

    __slots__ = ("_keys_max", "_load", "_transactions", "ahead", "bytes_count")

    def __init__(self, load: FragmentLoader, keys_max: int = BULK_KEYS_MAX_DEFAULT, ahead: Ahead | None = None) -> None:
        self._load = load
        self._keys_max = keys_max
        self.ahead = ahead
        self._transactions: dict[int, StagedTransaction] = {}
        self.bytes_count = 0

    def __len__(self) -> int:
        return len(self._transactions)

    def add(self, index: int, fragment: Fragment) -> None:
        """Take one fragment in log order."""
        staged = self._transactions.get(fragment.txid)
        if staged is None:
            staged = StagedTransaction(fragment.txid, fragment.snapshot, self._load)
            self._transactions[fragment.txid] = staged
        keeps_keys = staged.keys_count + fragment.keys_count <= self._keys_max and self.bytes_count < TOUCHES_BYTES_MAX
        writes = decode_writes(fragment.packed) if keeps_keys else None
        if staged.add(index, fragment, writes):
            self.bytes_count += len(fragment.packed)
            if staged.keys_count > self._keys_max:
                staged.forget_keys()
            if self.ahead is not None:
                self.ahead.add(fragment.txid, fragment.number, index, writes)

    def get(self, txid: int) -> StagedTransaction | None:
        """The transaction's fragments so far."""
        return self._transactions.get(txid)

    def drop(self, txid: int) -> None:
        """Forget the transaction: it is decided or given up."""
        staged = self._transactions.pop(txid, None)
        if staged is not None:
            self.bytes_count -= staged.bytes_count
            if self.ahead is not None:
                self.ahead.drop(txid)

    def expire(self, horizon: int) -> None:
        """Drop every transaction whose last fragment is older than `horizon` (µs, log time)."""
        for txid in [txid for txid, staged in self._transactions.items() if staged.sent_at < horizon]:
            self.drop(txid)

    def oldest_index(self) -> int | None:
        """The lowest Raft index that is still needed."""
        return min((staged.indices[0] for staged in self._transactions.values() if staged.indices), default=None)
