"""Deterministic first-committer-wins conflict check that turns each proposal into an event or a conflict.

    judge(proposal, timestamp) ──▶ Verdict        on every replica, in log order, using only the log

For each key, the adjudicator stores the commit timestamps of the last *exclusive* change (insert, delete, key update,
FOR UPDATE), the last *write* (exclusive or non-key update) and the last *share* lock (FOR KEY SHARE). A proposal with
snapshot s conflicts if one of its keys was accessed after s with an incompatible strength (architecture §3). With the
strengths share = 1, non-key update = 2 and exclusive = 3, two accesses conflict exactly when their strengths add up to
4 or more.

**Conflict window.** Events older than the window (5 minutes of log time) are pruned. A proposal is rejected if an event
after its snapshot has left the window, so pruned events never affect a verdict. (A snapshot does not expire with time
alone: it stays valid as long as nothing else commits.) Pruning therefore only frees memory. It may run late (a few
events per commit, to spread the cost) or early (to bound the number of keys), because missing state can be reloaded:
the state is complete after the timestamp `known_since`, and a proposal with an older snapshot first loads the missing
events from the event log. This also makes a restart immediate. The state starts empty, with `known_since` at the last
event, and is filled only if a proposal with an older snapshot arrives. For the same reason, every check compares only
with the snapshot, so that nothing older than the snapshot can change a verdict.

**Long transactions** would fail merely because of the window. The node that runs one therefore validates it against the
local adjudicator before proposing it (`renew_snapshot`), and advances its snapshot to the newest event if there is no
conflict. Until then, the adjudicator retains the events that the transaction needs (`kept_since`), as far as `keys_max`
allows.

**Bulk transactions.** A transaction with more than `bulk_keys_max` keys is checked per relation. It conflicts with
accesses to its relations after its snapshot, and transactions with older snapshots that access those relations conflict
with it. A relation is the 4-byte prefix of a key and is stored in the same dictionaries as the keys, which are always
longer. For system relations, a bulk transaction lists individual keys instead (`Fragment.relations`). Otherwise, two
transactions that each create and fill a table would conflict on the catalog.

**SERIALIZABLE** adds the keys and ranges that were read: any later write to them is a conflict (backward validation).

**Duplicates.** A transaction id that has already committed gets its original verdict again, so an entry that was
ordered twice takes effect once.

Hot path: about 4 µs for a proposal with three writes, two of them checked (tests/journal/bench_commit.py).
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from typing import NamedTuple, Protocol

import msgspec

from journal.adjudication.conflict_keys import (
    CONFLICT_SUM,
    EXCLUSIVE,
    NONE,
    SHARE,
    STRENGTH,
    UPDATE,
    KeyAccesses,
    TouchedKeys,
    by_strength,
    strengths_of,
)
from journal.event import RELATION_BYTES, Event, Lock, LockStrength, Outcome, Proposal, Verdict, Write, WriteKind
from journal.settings import BULK_KEYS_MAX_DEFAULT, WINDOW_US_DEFAULT

LOCK_OF_STRENGTH = {
    SHARE: int(LockStrength.KEY_SHARE),
    UPDATE: int(LockStrength.NO_KEY_UPDATE),
    EXCLUSIVE: int(LockStrength.EXCLUSIVE),
}
_RECALL_US_MIN = 1_000_000
_PRUNE_PER_COMMIT = 4
_TIMESTAMP_BITS = 64
_TIMESTAMP_MASK = (1 << _TIMESTAMP_BITS) - 1
_NEVER = 1 << 64
"""A value greater than every timestamp."""
_FEW_KEYS = 64
"""Larger key sets are processed in bulk, which has a higher setup cost but takes a quarter of the time per key."""

_RENEWAL_STEP_KEYS = 30_000

KEYS_MAX_DEFAULT = 3_000_000

History = Callable[[int, int], Iterable[Event]]
"""history(after_ts, through_ts) yields the events with after_ts < commit_ts <= through_ts, in order."""


class StagedFragments(Protocol):
    """The fragments (batches of writes and locks) of a large transaction that this replica holds until its proposal."""

    @property
    def fragments_count(self) -> int:
        """Return the number of fragments received."""
        ...

    @property
    def keys_count(self) -> int:
        """Return the number of keys in the fragments that are checked for conflicts."""
        ...

    @property
    def relations(self) -> dict[bytes, int]:
        """Return a map from relation prefix to the strongest LockStrength requested on any key of that relation."""
        ...

    @property
    def keys(self) -> TouchedKeys | None:
        """Return all keys that the fragments write or lock, or None if the keys are not kept in memory."""
        ...

    def writes(self) -> Iterator[KeyAccesses]:
        """Yield the keys and kinds of the writes, one fragment at a time."""
        ...

    def locks(self) -> Iterator[list[Lock]]:
        """Yield the row locks, one fragment at a time."""
        ...


class _Touched(msgspec.Struct, gc=False):
    """The keys that one event wrote or locked. Used for range checks, bulk checks and pruning."""

    commit_ts: int
    txid: int
    keys: tuple[bytes, ...]
    kinds: tuple[int, ...]
    is_checked: bool = True
    """False if none of the keys is checked for key conflicts, as in an index build."""
    is_noted: bool = True
    """False if the keys are stored in a `_Large` instead of the per-key dictionaries."""

    @property
    def is_in_tables(self) -> bool:
        """Check whether the per-key dictionaries may contain any of these keys."""
        return self.is_checked and self.is_noted


class _Large(NamedTuple):
    """An event whose keys are not in the per-key dictionaries, because inserting them would delay every COMMIT."""

    commit_ts: int
    txid: int
    keys: TouchedKeys


class _Recent:
    """A queue of `_Touched` records in log order.

    A deque with hundreds of thousands of elements adds 40 ms to every full garbage collection. The collector skips a
    dictionary that maps ints to untracked objects.

    Attributes:
        oldest_ts: Commit timestamp of the first record, or `_NEVER` if the queue is empty.
    """

    __slots__ = ("_first", "_items", "_next", "oldest_ts")

    def __init__(self) -> None:
        self._items: dict[int, _Touched] = {}
        self._first = 0
        self._next = 0
        self.oldest_ts = _NEVER

    def __iter__(self) -> Iterator[_Touched]:
        for number in range(self._first, self._next):
            yield self._items[number]

    def __reversed__(self) -> Iterator[_Touched]:
        for number in range(self._next - 1, self._first - 1, -1):
            yield self._items[number]

    @property
    def newest(self) -> _Touched:
        return self._items[self._next - 1]

    def append(self, touched: _Touched) -> None:
        if self._first == self._next:
            self.oldest_ts = touched.commit_ts
        self._items[self._next] = touched
        self._next += 1

    def pop_oldest(self) -> _Touched:
        touched = self._items.pop(self._first)
        self._first += 1
        self.oldest_ts = self._items[self._first].commit_ts if self._items else _NEVER
        return touched

    def after(self, commit_ts: int, keys_count: int) -> list[_Touched]:
        """Return the next records after `commit_ts`, in log order, until they cover `keys_count` keys.

        An event is never split. The list is empty if nothing committed after `commit_ts`.
        """
        low, high = self._first, self._next
        while low < high:
            middle = (low + high) // 2
            if self._items[middle].commit_ts > commit_ts:
                high = middle
            else:
                low = middle + 1
        found: list[_Touched] = []
        for number in range(low, self._next):
            touched = self._items[number]
            if keys_count <= 0 and touched.commit_ts != found[-1].commit_ts:
                break
            found.append(touched)
            keys_count -= 1 + len(touched.keys)
        return found

    def put_before(self, older: _Recent) -> None:
        """Prepend all records of `older` to this queue."""
        for touched in reversed(older):
            self._first -= 1
            self._items[self._first] = touched
            self.oldest_ts = touched.commit_ts


def relations_of(writes: Sequence[Write], locks: Iterable[Lock]) -> tuple[int, list[Lock]]:
    """Return (number of conflict-checked keys, strongest lock per relation) for these writes and row locks.

    Each lock in the result is (4-byte key prefix of the relation, LockStrength). Writes of kinds that are never checked
    for conflicts are ignored.
    """
    strongest: dict[bytes, int] = {}
    keys_count = 0
    # A fragment has few distinct relations and write kinds, so the only Python work per write is slicing its key.
    # Fragments that contain only unchecked index entries skip even that.
    kinds = {kind for _, _, kind in writes}
    strengths = {STRENGTH[kind] for kind in kinds}
    if len(strengths) == 1 and strengths != {NONE}:
        keys_count = len(writes)
        strongest = dict.fromkeys([key[:RELATION_BYTES] for key, _, _ in writes], *strengths)
    elif strengths - {NONE}:
        for (prefix, kind), times in Counter([(key[:RELATION_BYTES], kind) for key, _, kind in writes]).items():
            strength = STRENGTH[kind]
            if strength:
                keys_count += times
                if strength > strongest.get(prefix, 0):
                    strongest[prefix] = strength
    for key, kind in locks:
        keys_count += 1
        strength = STRENGTH[kind]
        prefix = key[:RELATION_BYTES]
        if strength > strongest.get(prefix, 0):
            strongest[prefix] = strength
    return keys_count, [(prefix, LOCK_OF_STRENGTH[strength]) for prefix, strength in strongest.items()]


class Adjudicator:
    """The conflict-checking state of the Raft state machine, which decides whether each proposal commits.

    Args:
        position, commit_ts: Position and commit timestamp of the last event already in the event log.
        window_us: Maximum age of a snapshot, in log time.
        bulk_keys_max: A transaction with more keys than this is checked per relation.
        keys_max: Above this many tracked keys, the oldest are pruned early. They can be reloaded.
        history: Callback that reloads events. Without it, the state must be complete (see `restore`).
        removed_through: Callback that returns the commit timestamp (µs) of the last event that `history` no longer has.
            That event left the window before it was removed.

    Attributes:
        known_since: The state covers all keys accessed by events after this commit timestamp (µs).
        kept_since: Snapshot of a local transaction. Later events are retained even after they leave the window.
    """

    def __init__(
        self,
        *,
        position: int = 0,
        commit_ts: int = 0,
        window_us: int = WINDOW_US_DEFAULT,
        bulk_keys_max: int = BULK_KEYS_MAX_DEFAULT,
        keys_max: int = KEYS_MAX_DEFAULT,
        history: History | None = None,
        removed_through: Callable[[], int] = int,
    ) -> None:
        self.position = position
        self.commit_ts = commit_ts
        self.window_us = window_us
        self.bulk_keys_max = bulk_keys_max
        self.keys_max = keys_max
        self.known_since = commit_ts if history is not None else 0
        self.kept_since = _NEVER
        self._history = history
        self._removed_through = removed_through
        self._write: dict[bytes, int] = {}
        self._exclusive: dict[bytes, int] = {}
        self._share: dict[bytes, int] = {}
        self._catalog: dict[int, int] = {}
        self._catalog_order: deque[tuple[int, int]] = deque()
        self._catalog_since = 0  # schema changes are known after both this timestamp and `known_since`
        self._recent = _Recent()
        self._keys_count = 0
        # Maps txid to position and commit timestamp, packed into one int. The garbage collector would scan tuples.
        self._committed: dict[int, int] = {}
        self._txid_of: dict[int, int] = {}
        self._large: deque[_Large] = deque()
        self._rare_ts = 0  # timestamp of the last event that the per-key dictionaries do not fully cover

    def judge(self, proposal: Proposal, timestamp: int, staged: StagedFragments | None = None) -> Verdict:
        """Decide whether a proposal commits and, if it does, record the keys that it wrote or locked.

        Args:
            proposal: The next proposal in log order.
            timestamp: Timestamp of the proposal's batch. It becomes the commit timestamp unless it is not greater than
                the previous one, in which case the previous one plus 1 is used.
            staged: The proposal's fragments, if `proposal.fragments` is not 0.
        """
        snapshot = proposal.snapshot
        commit_ts = timestamp if timestamp > self.commit_ts else self.commit_ts + 1
        horizon = commit_ts - self.window_us
        if snapshot < horizon and snapshot < self.commit_ts and self._is_too_old(snapshot, horizon):
            return Verdict(Outcome.TOO_OLD)
        if snapshot < self.known_since:
            self._recall(snapshot)
        known = self._committed.get(proposal.txid)
        if known is not None:
            return Verdict(Outcome.COMMITTED, known >> _TIMESTAMP_BITS, known & _TIMESTAMP_MASK)
        if snapshot > self.commit_ts and snapshot >= commit_ts:
            return Verdict(Outcome.MALFORMED, reason="the snapshot is ahead of the journal")
        bulk = self.is_bulk(proposal, staged)
        if snapshot < self.commit_ts:
            conflict = self._conflict(proposal, snapshot, staged, bulk)
            if conflict is not None:
                return conflict
        if proposal.fragments and (staged is None or staged.fragments_count != proposal.fragments):
            return Verdict(
                Outcome.MALFORMED, reason="fragments are missing; the transaction was abandoned or timed out"
            )
        position = self.position + 1
        try:
            self._remember(proposal, position, commit_ts, staged, bulk)
        except (IndexError, TypeError):
            return Verdict(Outcome.MALFORMED, reason="unknown kind of write or lock")
        self.position = position
        self.commit_ts = commit_ts
        return Verdict(Outcome.COMMITTED, position, commit_ts)

    def predict_conflict(
        self,
        txid: int,
        snapshot: int,
        writes: Mapping[bytes, tuple[bytes, int]],
        locks: Mapping[bytes, int],
        ranges: Sequence[tuple[bytes, bytes]],
        dependencies: Mapping[int, int],
    ) -> Verdict | None:
        """Return the verdict that would abort an open transaction if it committed now, or None.

        The check uses only this node's state and does not record the transaction.

        Args:
            txid: The transaction id, or 0 if none has been assigned yet.
            writes: Map from key to (post-image, kind).
            dependencies: Map from catalog object id to version, as described in `Proposal`.
        """
        if snapshot >= self.commit_ts:
            return None
        if snapshot < self.known_since:
            self._recall(snapshot)
        if not self._knows_all_since(snapshot):
            return Verdict(Outcome.TOO_OLD)
        conflict = self._schema_conflict(txid, dependencies.items(), snapshot)
        if conflict is not None:
            return conflict
        rare = snapshot < self._rare_ts
        if rare or len(writes) + len(locks) <= _FEW_KEYS or not self._is_untouched(writes, locks, snapshot):
            # The check uses only keys and kinds.
            touches = [(key, b"", kind) for key, (_, kind) in writes.items()]
            conflict = self._conflict_by_key(touches, locks.items(), snapshot, rare)
        return self._conflict_by_read((), ranges, snapshot) if conflict is None and ranges else conflict

    def _is_untouched(self, writes: Mapping[bytes, object], locks: Mapping[bytes, object], snapshot: int) -> bool:
        """Check whether no transaction has written or locked any of these keys since `snapshot`.

        Also return False when looking up the keys individually would be faster than this scan.
        """
        left = len(writes) + len(locks)
        for touched in self._since(snapshot):
            left -= len(touched.keys)
            if left < 0 or not (writes.keys().isdisjoint(touched.keys) and locks.keys().isdisjoint(touched.keys)):
                return False
        return True

    def _knows_all_since(self, snapshot: int) -> bool:
        return snapshot >= self.known_since and snapshot >= self._catalog_since

    def renew_snapshot(self, proposal: Proposal, staged: StagedFragments | None) -> Generator[None, None, int]:
        """Compute the newest snapshot at which a proposal would get the same verdict as at its own.

        The generator returns the newest commit timestamp. It returns the proposal's own snapshot if the proposal
        already conflicts or if the state does not reach back that far. It yields after about every 10 ms of work. At
        COMMIT, each member then has to check only the events after the returned snapshot.
        """
        snapshot = reached = proposal.snapshot
        if proposal.reads:
            return snapshot  # SERIALIZABLE: every step would have to look up all keys read
        if snapshot < self.known_since:
            self._recall(snapshot)
        is_bulk = self.is_bulk(proposal, staged)
        relations = dict(self.bulk_relations(proposal, staged)) if is_bulk else {}
        while self._knows_all_since(reached) and (relations or proposal.ranges):
            touched = self._recent.after(reached, _RENEWAL_STEP_KEYS)
            if not touched:
                break
            conflict = self._find_relation_conflict(relations, touched) or self._find_range_conflict(
                proposal.ranges, touched
            )
            if conflict is not None:
                return snapshot
            reached = touched[-1].commit_ts
            yield
        # There is no yield below, so no other commit can interleave.
        if not self._knows_all_since(snapshot):
            return snapshot
        conflict = self._schema_conflict(proposal.txid, proposal.dependencies, snapshot)
        if conflict is None and not is_bulk:
            conflict = self._conflict_of_keys(proposal, snapshot, staged)
        return max(snapshot, self.commit_ts) if conflict is None else snapshot

    def is_bulk(self, proposal: Proposal, staged: StagedFragments | None) -> bool:
        """Check whether the transaction has more than `bulk_keys_max` keys, including those in its fragments.

        Such a bulk transaction is checked for conflicts per relation instead of per key.
        """
        if staged is None:
            return len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max
        return staged.keys_count + len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max

    def bulk_relations(self, proposal: Proposal, staged: StagedFragments | None) -> list[Lock]:
        """Return the (relation prefix, LockStrength) pairs that a bulk transaction is checked by, in key order."""
        relations: dict[bytes, int] = dict(staged.relations) if staged is not None else {}
        for prefix, kind in relations_of(proposal.writes, proposal.locks)[1]:
            if prefix not in relations or STRENGTH[kind] > STRENGTH[relations[prefix]]:
                relations[prefix] = kind
        return sorted(relations.items())

    def committed(self, txid: int) -> tuple[int, int] | None:
        """Return (position, commit_ts) if the transaction committed after `known_since`, otherwise None."""
        known = self._committed.get(txid)
        return None if known is None else (known >> _TIMESTAMP_BITS, known & _TIMESTAMP_MASK)

    def given_up(self, txid: int) -> bool:
        """Check whether a known event has fenced the transaction, so that it can never commit.

        A status request commits such an event for a transaction that is still undecided
        (`journal.proposals.transaction_status`).
        """
        return txid in self._catalog

    def restore(self, events: Iterable[Event]) -> None:
        """Load committed events into the state, in order, without checking them for conflicts.

        `events` is either the whole window or the events that follow those already known.
        """
        for event in events:
            self._remember_event(event)
            if not event.more:
                self.position = event.position
                self.commit_ts = event.commit_ts

    def _is_too_old(self, snapshot: int, horizon: int) -> bool:
        """Check whether any event after `snapshot` committed at or before `horizon`.

        This is rarely called and may read the event log.
        """
        if snapshot < self.known_since:
            # If events after the snapshot were removed, the last of them is outside the window. Every member therefore
            # gives the same answer, regardless of how much it has removed.
            if self._history is None or snapshot < self._removed_through():
                return True
            return next(iter(self._history(snapshot, horizon)), None) is not None
        for touched in self._recent:
            if touched.commit_ts > snapshot:
                return touched.commit_ts <= horizon
        return False

    # ---- checks -----------------------------------------------------------------------------------------------------

    def _conflict(
        self, proposal: Proposal, snapshot: int, staged: StagedFragments | None, is_bulk: bool
    ) -> Verdict | None:
        conflict = self._schema_conflict(proposal.txid, proposal.dependencies, snapshot) if self._catalog else None
        if conflict is not None:
            return conflict
        try:
            if is_bulk:
                return self._conflict_by_relation(proposal, snapshot, staged)
            conflict = self._conflict_of_keys(proposal, snapshot, staged)
        except IndexError:
            return Verdict(Outcome.MALFORMED, reason="unknown kind of write or lock")
        if conflict is None and (proposal.reads or proposal.ranges):
            conflict = self._conflict_by_read(proposal.reads, proposal.ranges, snapshot)
        return conflict

    def _conflict_of_keys(self, proposal: Proposal, snapshot: int, staged: StagedFragments | None) -> Verdict | None:
        rare = snapshot < self._rare_ts
        conflict = self._conflict_by_key(proposal.writes, proposal.locks, snapshot, rare)
        if (
            conflict is None
            and staged is not None
            and (staged.keys is None or self._has_staged_conflict(staged, staged.keys, snapshot))
        ):
            conflict = self._conflict_by_staged(staged, snapshot, rare)
        return conflict

    def _schema_conflict(self, txid: int, dependencies: Iterable[tuple[int, int]], snapshot: int) -> Verdict | None:
        catalog = self._catalog
        if catalog.get(txid, 0) > snapshot:
            return Verdict(Outcome.GIVEN_UP, winner=self._txid_of.get(catalog[txid], 0))
        for oid, version in dependencies:
            changed = catalog.get(oid, 0)
            if changed > version and changed > snapshot:
                return Verdict(Outcome.SCHEMA_CONFLICT, winner=self._txid_of.get(changed, 0), relation=oid)
        return None

    def _conflict_by_key(
        self, writes: Iterable[Write], locks: Iterable[Lock], snapshot: int, rare: bool
    ) -> Verdict | None:
        write, share = self._write, self._share
        strengths = STRENGTH
        for key, _, kind in writes:
            strength = strengths[kind]
            if strength and (
                write.get(key, 0) > snapshot
                or (strength == EXCLUSIVE and share and share.get(key, 0) > snapshot)
                or (rare and self._newest_rare(key, strength, snapshot))
            ):
                return self._conflict_verdict(key, strength, snapshot)
        for key, kind in locks:
            strength = strengths[kind]
            last = self._exclusive if strength == SHARE else write
            if (
                last.get(key, 0) > snapshot
                or (strength == EXCLUSIVE and share and share.get(key, 0) > snapshot)
                or (rare and self._newest_rare(key, strength, snapshot))
            ):
                return self._conflict_verdict(key, strength, snapshot)
        return None

    def _has_staged_conflict(self, staged: StagedFragments, keys: TouchedKeys, snapshot: int) -> bool:
        """Check whether a large transaction has a conflict, without the slower search for the key and winner."""
        return (
            any(
                self._newest_excluding(prefix[:RELATION_BYTES], STRENGTH[kind]) > snapshot
                for prefix, kind in staged.relations.items()
            )
            or any(
                max(map(table.get, chosen, repeat(0)), default=0) > snapshot
                for table, chosen in (
                    (self._write, keys.exclusive),
                    (self._share, keys.exclusive),
                    (self._write, keys.update),
                    (self._exclusive, keys.share),
                )
                if table
            )
            or any(large.commit_ts > snapshot and large.keys.excludes(keys) for large in self._large)
        )

    def _conflict_by_staged(self, staged: StagedFragments, snapshot: int, rare: bool) -> Verdict | None:
        for touches in staged.writes():
            if strengths_of(touches.kinds) - {NONE}:
                # The check uses only keys and kinds.
                writes = zip(touches.keys, touches.keys, touches.kinds, strict=True)
                conflict = self._conflict_by_key(writes, (), snapshot, rare)
                if conflict is not None:
                    return conflict
        for locks in staged.locks():
            conflict = self._conflict_by_key((), locks, snapshot, rare)
            if conflict is not None:
                return conflict
        return None

    def _newest_rare(self, key: bytes, strength: int, snapshot: int) -> int:
        """Return the timestamp of the last bulk or large event after `snapshot` that conflicts on `key`.

        The keys of such events are not in the per-key dictionaries. Return 0 if there is no such event.
        """
        newest = self._newest_excluding(key[:RELATION_BYTES], strength)
        for large in self._large:
            if large.commit_ts > snapshot and large.keys.strength(key) + strength >= CONFLICT_SUM:
                newest = max(newest, large.commit_ts)
        return newest if newest > snapshot else 0

    def _newest_excluding(self, key: bytes, strength: int) -> int:
        """Return the timestamp of the last access to `key` that conflicts with `strength`, or 0."""
        if strength == SHARE:
            return self._exclusive.get(key, 0)
        newest = self._write.get(key, 0)
        return max(newest, self._share.get(key, 0)) if strength == EXCLUSIVE else newest

    def _conflict_verdict(self, key: bytes, strength: int, snapshot: int) -> Verdict:
        # Check both sources even if the dictionaries have a match: a restarted member has more keys in them and must
        # report the same winner.
        newest = max(self._newest_excluding(key, strength), self._newest_rare(key, strength, snapshot))
        return Verdict(Outcome.CONFLICT, key=key, winner=self._txid_of.get(newest, 0))

    def _since(self, snapshot: int) -> Iterator[_Touched]:
        for touched in reversed(self._recent):
            if touched.commit_ts <= snapshot:
                return
            yield touched

    def _conflict_by_relation(
        self, proposal: Proposal, snapshot: int, staged: StagedFragments | None
    ) -> Verdict | None:
        conflict = self._find_relation_conflict(dict(self.bulk_relations(proposal, staged)), self._since(snapshot))
        reads, ranges = proposal.reads, proposal.ranges
        return self._conflict_by_read(reads, ranges, snapshot) if conflict is None and (reads or ranges) else conflict

    def _find_relation_conflict(self, relations: Mapping[bytes, int], events: Iterable[_Touched]) -> Verdict | None:
        """Return a CONFLICT verdict for the first access in `events` that conflicts with a bulk transaction.

        Return None if there is no conflict. `relations` holds the pairs returned by `bulk_relations`.
        """
        strengths = STRENGTH
        asked = {prefix: strengths[kind] for prefix, kind in relations.items()}
        named = {key: strength for key, strength in asked.items() if len(key) > RELATION_BYTES}
        for key, strength in [*named.items()]:  # another bulk transaction may list only the key's relation
            named[key[:RELATION_BYTES]] = max(strength, named.get(key[:RELATION_BYTES], NONE))
        for touched in events if asked else ():
            if not touched.is_checked:
                continue
            for key, kind in zip(touched.keys, touched.kinds, strict=True):
                mine = asked.get(key[:RELATION_BYTES]) or named.get(key)
                if mine is not None and mine + strengths[kind] >= CONFLICT_SUM:
                    return Verdict(Outcome.CONFLICT, key=key, winner=touched.txid)
        return None

    def _conflict_by_read(
        self, reads: Sequence[bytes], ranges: Sequence[tuple[bytes, bytes]], snapshot: int
    ) -> Verdict | None:
        write = self._write
        rare = snapshot < self._rare_ts
        for key in reads:
            if write.get(key, 0) > snapshot or (rare and self._newest_rare(key, UPDATE, snapshot)):
                return self._conflict_verdict(key, UPDATE, snapshot)
        return self._find_range_conflict(ranges, self._since(snapshot))

    def _find_range_conflict(self, ranges: Sequence[tuple[bytes, bytes]], events: Iterable[_Touched]) -> Verdict | None:
        for touched in events if ranges else ():
            for key, kind in zip(touched.keys, touched.kinds, strict=True):
                if kind in (WriteKind.UNCHECKED, LockStrength.KEY_SHARE, WriteKind.PIECE):
                    continue
                for low, high in ranges:
                    # Only the relations of a bulk event are known, so it may have written to any range in them.
                    inside = low[:RELATION_BYTES] <= key < high if len(key) == RELATION_BYTES else low <= key < high
                    if inside:
                        return Verdict(Outcome.CONFLICT, key=key, winner=touched.txid)
        return None

    # ---- recording and pruning --------------------------------------------------------------------------------------

    def _remember(
        self, proposal: Proposal, position: int, commit_ts: int, staged: StagedFragments | None, is_bulk: bool
    ) -> None:
        txid = proposal.txid
        if is_bulk:
            relations = self.bulk_relations(proposal, staged)
            self._touch(_touched(commit_ts, txid, (), relations))
            self._rare_ts = commit_ts
        elif staged is None:
            self._touch(_touched(commit_ts, txid, proposal.writes, proposal.locks))
        else:
            # Build all records before storing the first, so that an unknown kind leaves the state unchanged.
            is_noted = staged.keys is None
            touched = [_touched(commit_ts, txid, proposal.writes, proposal.locks)]
            touched.extend(
                _Touched(
                    commit_ts, txid, touches.keys, touches.kinds, bool(strengths_of(touches.kinds) - {NONE}), is_noted
                )
                for touches in staged.writes()
            )
            touched.extend(_touched(commit_ts, txid, (), locks, is_noted=is_noted) for locks in staged.locks())
            for each in touched:
                self._touch(each)
            if staged.keys is not None:
                self._large.append(_Large(commit_ts, txid, staged.keys))
                self._rare_ts = commit_ts
        self._conclude(position, commit_ts, txid, proposal.catalog_changes)

    def _remember_event(self, event: Event) -> None:
        if event.bulk:
            if event.relations:
                self._touch(_touched(event.commit_ts, event.txid, (), event.relations))
            self._rare_ts = max(self._rare_ts, event.commit_ts)
        else:
            is_part = bool(event.part) or event.more
            self._touch(_touched(event.commit_ts, event.txid, event.writes, event.locks, has_pieces=is_part))
        if not event.part:
            self._conclude(event.position, event.commit_ts, event.txid, event.catalog_changes)

    def _conclude(self, position: int, commit_ts: int, txid: int, catalog_changes: list[int]) -> None:
        self._committed[txid] = position << _TIMESTAMP_BITS | commit_ts
        self._txid_of[commit_ts] = txid
        for oid in catalog_changes:
            self._catalog[oid] = commit_ts
            self._catalog_order.append((commit_ts, oid))
        self._forget(commit_ts - self.window_us)

    def _touch(self, touched: _Touched) -> None:
        write, exclusive = self._write, self._exclusive
        commit_ts = touched.commit_ts
        if len(touched.keys) > _FEW_KEYS:
            self._touch_many(touched)
        else:
            for key, kind in zip(touched.keys, touched.kinds, strict=True) if touched.is_in_tables else ():
                strength = STRENGTH[kind]
                if strength == EXCLUSIVE:
                    write[key] = exclusive[key] = commit_ts
                elif strength == UPDATE:
                    write[key] = commit_ts
                elif strength == SHARE:
                    self._share[key] = commit_ts
        self._recent.append(touched)
        self._keys_count += len(touched.keys)

    def _touch_many(self, touched: _Touched) -> None:
        for strength, keys in by_strength(touched.keys, touched.kinds) if touched.is_in_tables else ():
            noted = dict.fromkeys(keys, touched.commit_ts)
            if strength == SHARE:
                self._share.update(noted)
            else:
                self._write.update(noted)
                if strength == EXCLUSIVE:
                    self._exclusive.update(noted)

    def _forget(self, horizon: int) -> None:
        """Prune a few records that have left the window, and more if the state exceeds `keys_max`."""
        horizon = min(horizon, self.kept_since)
        recent = self._recent
        for _ in range(_PRUNE_PER_COMMIT):
            oldest_ts = recent.oldest_ts
            if oldest_ts > horizon:
                break
            # A large event is pruned over several calls. Its remaining records are harmless, because no check looks
            # back further than `known_since`.
            self.known_since = max(self.known_since, oldest_ts)
            self._drop(recent.pop_oldest())
        if self._keys_count > self.keys_max and self._history is not None:
            # Prune whole events, because `known_since` is a timestamp. The newest event is always kept.
            newest = recent.newest.commit_ts
            while self._keys_count > self.keys_max and recent.oldest_ts < newest:
                self._forget_event(recent.oldest_ts)
        while self._catalog_order and self._catalog_order[0][0] <= horizon:
            commit_ts, oid = self._catalog_order.popleft()
            self._catalog_since = commit_ts
            if self._catalog.get(oid) == commit_ts:
                del self._catalog[oid]

    def _forget_event(self, commit_ts: int) -> None:
        while self._recent.oldest_ts == commit_ts:
            self._drop(self._recent.pop_oldest())
        self.known_since = max(self.known_since, commit_ts)

    def _drop(self, touched: _Touched) -> None:
        commit_ts = touched.commit_ts
        write, exclusive, share = self._write, self._exclusive, self._share
        for key, kind in zip(touched.keys, touched.kinds, strict=True) if touched.is_in_tables else ():
            strength = STRENGTH[kind]
            if strength == SHARE:
                if share.get(key) == commit_ts:
                    del share[key]
            elif strength:
                if write.get(key) == commit_ts:
                    del write[key]
                if strength == EXCLUSIVE and exclusive.get(key) == commit_ts:
                    del exclusive[key]
        if self._large and self._large[0].commit_ts == commit_ts:
            self._large.popleft()
        self._keys_count -= len(touched.keys)
        self._committed.pop(touched.txid, None)
        self._txid_of.pop(commit_ts, None)

    def _recall(self, snapshot: int) -> None:
        """Load older events of the window from the event log, so that the state is complete after `snapshot`.

        Load only back to the snapshot, or one second of log time if that is more. A verdict needs nothing older (an
        earlier commit with the same id is also after the snapshot), and after a restart the window may hold a million
        events at 17 µs each.
        """
        after = max(self.commit_ts - self.window_us, min(snapshot, self.known_since - _RECALL_US_MIN), 0)
        if self._history is None or after >= self.known_since:
            return
        older = Adjudicator(window_us=1 << 62, bulk_keys_max=self.bulk_keys_max, keys_max=1 << 62)
        older.restore(self._history(after, self.known_since))
        for mine, theirs in (
            (self._write, older._write),
            (self._exclusive, older._exclusive),
            (self._share, older._share),
        ):
            for key, commit_ts in theirs.items():
                mine.setdefault(key, commit_ts)
        for oid, commit_ts in older._catalog.items():
            self._catalog.setdefault(oid, commit_ts)
        self._catalog_order.extendleft(reversed(older._catalog_order))
        self._recent.put_before(older._recent)
        self._keys_count += older._keys_count
        self._committed.update(older._committed)
        self._txid_of.update(older._txid_of)
        self._rare_ts = max(self._rare_ts, older._rare_ts)
        self.known_since = after


def _touched(
    commit_ts: int,
    txid: int,
    writes: Sequence[Write],
    locks: Sequence[Lock],
    *,
    is_noted: bool = True,
    has_pieces: bool = False,
) -> _Touched:
    keys: tuple[bytes, ...] = ()
    kinds: tuple[int, ...] = ()
    if writes:
        keys, _, kinds = zip(*writes, strict=True)
    if locks:
        lock_keys, strengths = zip(*locks, strict=True)
        keys, kinds = keys + lock_keys, kinds + strengths
    if kinds and not 0 <= min(kinds) <= max(kinds) < (len(STRENGTH) if has_pieces else WriteKind.PIECE):
        raise IndexError(f"unknown kind of write or lock: {min(kinds)} … {max(kinds)}")
    return _Touched(commit_ts, txid, keys, kinds, is_noted=is_noted)
