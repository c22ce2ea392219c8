"""Tracks large transactions from their first fragment until their verdict.

The fragments are already durable and replicated in the Raft log, so staging does not copy them. It records which log
entry holds each fragment, and the totals that the adjudicator needs (number of keys, strongest lock per relation). The
Raft log is not compacted past the oldest staged fragment.

As long as a transaction may still be checked per key, its keys are also decoded when each fragment arrives. Decoding
them during the verdict would delay every later COMMIT. Above `TOUCHES_BYTES_MAX`, keys are decoded on demand instead.

This state is a deterministic function of the log. Fragments are added in log order. They are removed when their
proposal is decided, when their SQL node abandons the transaction (`Block.abandoned`), or when no new fragment has
arrived for the length of the conflict window.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from journal.adjudication.conflict_keys import STRENGTH, KeyAccesses, TouchedKeys
from journal.adjudication.early_apply import EarlyApplyQueue
from journal.adjudication.key_hashes import KEY_HASHES, KeyHashes
from journal.event import RELATION_BYTES, Fragment, Lock, Write, decode_writes
from journal.invariants import Check, checked_by
from journal.settings import BULK_KEYS_MAX_DEFAULT

FragmentLoader = Callable[[int], Fragment]
"""Callback that reads the fragment at a Raft index."""

TOUCHES_BYTES_MAX = 128 << 20
"""Limit on the encoded size of fragments whose keys are kept in memory. Each key has an overhead of its own size."""


class StagedTransaction:
    """The fragments of one large transaction received so far.

    Attributes:
        keys: All keys that the transaction writes or locks, or None if they are not kept in memory.
        hashes, hash_blocks: The hashes of a bulk transaction's keys, and the same as they came, by fragment number.
        replay_from: See `Staging.replay_index`.
        summaries, summaries_bytes: (encoded writes, locks) of the first fragments as `journal.remote.feed_server` has
            reduced them, and their size.
    """

    def __init__(self, txid: int, load: FragmentLoader) -> None:
        self.txid = txid
        self.sent_at = 0  # that of the newest fragment, by which the transaction expires
        self.indices: list[int] = []  # the Raft index of each fragment
        self.replay_from = 0
        self.keys_count = 0
        self.bytes_count = 0
        self.relations: dict[bytes, int] = {}
        self._with_locks = False
        self._load = load

        # One item for each fragment. None means that it must be read from the Raft log again.
        self._touches: list[KeyAccesses | None] = []
        self._locks: list[list[Lock] | None] = []
        self.keys: TouchedKeys | None = TouchedKeys()
        self.hashes = KeyHashes()
        self.hash_blocks: dict[int, list[Lock]] = {}
        self.summaries: list[tuple[bytes, list[Lock]]] = []
        self.summaries_bytes = 0

    @property
    def fragments_count(self) -> int:
        """Return the number of fragments received."""
        return len(self.indices)

    def add(self, index: int, fragment: Fragment, writes: list[Write] | None = None) -> bool:
        """Add the fragment in Raft entry `index`. Return False if it is out of sequence (a duplicate).

        Args:
            writes: The fragment's decoded writes if their keys should be kept in memory, otherwise None.
        """
        if fragment.number != len(self.indices):
            return False

        keeps_keys = writes is not None
        touches = KeyAccesses.of(writes) if writes is not None else None
        self._touches.append(touches)
        self._locks.append(fragment.locks if keeps_keys else None)
        self._keep(touches, fragment.locks)

        if not self.indices:
            self.replay_from = index
        self.indices.append(index)
        self.sent_at = max(self.sent_at, fragment.sent_at)
        self.keys_count += fragment.keys_count
        self.bytes_count += len(fragment.packed)
        self._with_locks = self._with_locks or bool(fragment.locks)

        # Merge the fragment's relations, keeping the strongest lock on each.
        for prefix, kind in fragment.relations:
            if kind == KEY_HASHES:
                self.hashes.add_block(prefix)
                self.hash_blocks.setdefault(fragment.number, []).append((prefix, kind))
                continue
            # Whole keys are all that the transaction accesses in their relation, and replace its prefix.
            if len(prefix) > RELATION_BYTES:
                self.relations.pop(prefix[:RELATION_BYTES], None)
            if prefix not in self.relations or STRENGTH[kind] > STRENGTH[self.relations[prefix]]:
                self.relations[prefix] = kind
        return True

    def _keep(self, touches: KeyAccesses | None, locks: list[Lock]) -> None:
        """Add a fragment's keys to the sets. The sets are given up if they cannot be complete."""
        if self.keys is None:
            return
        if touches is None:
            self.keys = None
            return
        try:
            self.keys.add(touches.keys, touches.kinds)
            if locks:
                self.keys.add(*zip(*locks, strict=True))  # (keys, kinds)
        except IndexError:  # unknown kind: the adjudicator reports it when the proposal arrives
            self.keys = None

    def fragments(self) -> Iterator[Fragment]:
        """Yield all fragments, reading them from the Raft log one at a time."""
        for index in self.indices:
            yield self._load(index)

    def forget_keys(self) -> None:
        """Release the in-memory keys, because this is a bulk transaction."""
        self._touches = [None] * len(self.indices)
        self._locks = [None] * len(self.indices)
        self.keys = None

    def writes(self) -> Iterator[KeyAccesses]:
        """Yield the keys and kinds of the writes, one fragment at a time."""
        for index, touches in zip(self.indices, self._touches, strict=True):
            yield KeyAccesses.of(decode_writes(self._load(index).packed)) if touches is None else touches

    def locks(self) -> Iterator[list[Lock]]:
        """Yield the row locks, one fragment at a time."""
        if self._with_locks:
            for index, locks in zip(self.indices, self._locks, strict=True):
                yield self._load(index).locks if locks is None else locks


class Staging:
    """All transactions whose fragments are waiting for their proposal.

    Args:
        keys_max: A transaction with more checked keys than this is a bulk transaction.

    Attributes:
        ahead: Forwards fragments to a storage view that stages them before their transaction commits.
    """

    __slots__ = ("_keys_max", "_load", "_transactions", "ahead", "bytes_count")

    def __init__(
        self, load: FragmentLoader, keys_max: int = BULK_KEYS_MAX_DEFAULT, ahead: EarlyApplyQueue | None = None
    ) -> None:
        self._load = load
        self._keys_max = keys_max
        self.ahead = ahead
        self._transactions: dict[int, StagedTransaction] = {}
        self.bytes_count = 0

    def __len__(self) -> int:
        return len(self._transactions)

    def transactions(self) -> Iterable[StagedTransaction]:
        """Return the transactions in the order of their first fragments."""
        return self._transactions.values()

    def _check_add(self, index: int, fragment: Fragment) -> Check:
        earlier = self._transactions.get(fragment.txid)
        assert earlier is None or index > max(earlier.indices, default=0), "each Raft entry is applied once, in order"
        yield
        assert self.bytes_count == sum(each.bytes_count for each in self._transactions.values())

    @checked_by(_check_add)
    def add(self, index: int, fragment: Fragment) -> StagedTransaction | None:
        """Add a fragment, in log order. Return its transaction, or None if it is out of sequence and ignored."""
        staged = self._transactions.get(fragment.txid)
        if staged is None:
            staged = StagedTransaction(fragment.txid, self._load)
            self._transactions[fragment.txid] = staged

        # Decode the keys now, while no COMMIT waits, unless the transaction is bulk or memory is short.
        keeps_keys = staged.keys_count + fragment.keys_count <= self._keys_max and self.bytes_count < TOUCHES_BYTES_MAX
        writes = decode_writes(fragment.packed) if keeps_keys else None
        if not staged.add(index, fragment, writes):
            return None

        self.bytes_count += len(fragment.packed)
        if staged.keys_count > self._keys_max:
            staged.forget_keys()
        if self.ahead is not None:
            self.ahead.add(fragment.txid, fragment.number, index, writes)
        return staged

    def get(self, txid: int) -> StagedTransaction | None:
        """Return the fragments received so far for a large, undecided transaction, or None if there are none."""
        return self._transactions.get(txid)

    def drop(self, txid: int) -> None:
        """Remove a transaction that has been decided or abandoned."""
        staged = self._transactions.pop(txid, None)
        if staged is not None:
            self.bytes_count -= staged.bytes_count
            if self.ahead is not None:
                self.ahead.drop(txid)

    def note_commit(self, txid: int, fragments_count: int) -> None:
        """Record that a transaction has committed, or may have, while the others are undecided. Call before `drop`."""
        # A member that replays the others also meets this proposal, and needs its fragments to reach the same verdict.
        # If some of them are already gone, no start is early enough.
        staged = self._transactions.get(txid)
        index = staged.replay_from if staged is not None and staged.fragments_count == fragments_count else 0
        for other in self._transactions.values():
            other.replay_from = min(other.replay_from, index)

    def replay_index(self) -> int | None:
        """Return the Raft index from which a member without any fragments must apply the log. None if any will do.

        The member needs the fragments of every undecided transaction. It then also meets the proposals of those that
        have committed since, so it needs their fragments too, and so on. The result is 0 if some of those are gone.
        """
        return min((staged.replay_from for staged in self._transactions.values() if staged.indices), default=None)

    def expire(self, horizon: int) -> None:
        """Drop every transaction whose last fragment is older than `horizon` (µs, log time)."""
        for txid in [txid for txid, staged in self._transactions.items() if staged.sent_at < horizon]:
            self.drop(txid)

    def oldest_index(self) -> int | None:
        """Return the lowest Raft index that holds a fragment of an undecided transaction, or None if there is none."""
        return min((staged.indices[0] for staged in self._transactions.values() if staged.indices), default=None)
