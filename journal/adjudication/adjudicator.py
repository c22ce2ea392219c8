"""First committer wins: the pure function that turns proposals into events or conflicts.

    judge(proposal, timestamp) ──▶ Verdict        on every replica, in log order, from nothing but the log

For each key the state knows the commit timestamps of its last *exclusive* change (insert, delete, key update, FOR
UPDATE), its last *write* (exclusive or non-key update) and its last *share* (FOR KEY SHARE). A proposal with snapshot s
conflicts if a key it touches has a timestamp > s of a strength that excludes its own (architecture §3). With strengths
share = 1, non-key update = 2, exclusive = 3, two touches exclude each other exactly if their strengths add up to 4 or
more; that is the whole conflict table.

**Window.** Events older than the window (5 minutes of log time) are forgotten, and a proposal is refused if an event
after its snapshot is among them; so what was forgotten can never matter. (A snapshot does not age by itself: if nothing
was committed since, it is as good as new, however long ago that was.) Forgetting is therefore pure housekeeping: it may happen late
(a few events per commit, so that no commit pays for many) or early (bound on the number of keys), because whatever is
missing is *recalled*: `known_since` is the timestamp after which the state is complete, and a proposal with an older
snapshot first loads the difference from the event log. That also makes a restart instantaneous: the state starts empty
with `known_since` at the last event, and is filled only if an old snapshot really comes. For the same reason every
check compares with the snapshot, and only with it: nothing older than the snapshot can sway a verdict.

**Long transactions** would lose to the window alone. So the node at which they run asks its own adjudicator before they are proposed (`renewed`): where nothing has
changed that concerns them, they get the snapshot of now. Until then it forgets nothing that they need (`kept_since`), as long as `keys_max` allows.

**Bulk.** Above `bulk_keys_max` keys a transaction is judged by relation: it conflicts with any touch of its relations
after its snapshot, and a transaction that touches these relations with an older snapshot conflicts with it. Relations are 4-byte
prefixes of keys and live in the same tables as keys, which are always longer. Of the system's relations it names the keys instead (`Fragment.relations`):
two that each make a table and fill it would both have touched the catalog.

**SERIALIZABLE** adds the keys and ranges read: any later write to them is a conflict (backward validation).

**Duplicates.** A transaction id that has committed already gets its first verdict again, so that an entry which was
ordered twice takes effect once.

Hot: about 4 µs for a proposal of three writes, of which two are checked (tests/journal/bench_commit.py).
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
    TouchedKeys,
    Touches,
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
"""After every timestamp."""
_FEW_KEYS = 64
"""More of them are noted together, which takes longer to begin and a quarter of the time for each."""

_RENEWAL_STEP_KEYS = 30_000

KEYS_MAX_DEFAULT = 3_000_000

History = Callable[[int, int], Iterable[Event]]
"""history(after_ts, through_ts): the events with after_ts < commit_ts <= through_ts, in order."""


class Staged(Protocol):
    """The fragments of a large transaction, as the replica keeps them."""

    @property
    def fragments_count(self) -> int:
        """Fragments received."""
        ...

    @property
    def keys_count(self) -> int:
        """Checked keys in them."""
        ...

    @property
    def relations(self) -> dict[bytes, int]:
        """Relation prefix → strongest LockStrength asked of any key in it."""
        ...

    @property
    def keys(self) -> TouchedKeys | None:
        """All that the fragments touch, if it has been kept."""
        ...

    def writes(self) -> Iterator[Touches]:
        """What the writes touch, a fragment at a time."""
        ...

    def locks(self) -> Iterator[list[Lock]]:
        """The locks, a fragment at a time."""
        ...


class _Touched(msgspec.Struct, gc=False):
    """What one event did to keys: the material of range checks, of bulk checks and of forgetting."""

    commit_ts: int
    txid: int
    keys: tuple[bytes, ...]
    kinds: tuple[int, ...]
    is_checked: bool = True
    """False: no key among them can be in a conflict of keys. An index that is made has nothing else."""
    is_noted: bool = True
    """False: a `_Large` has the keys, and the tables have not."""

    @property
    def is_in_tables(self) -> bool:
        """Whether the tables may have any of the keys."""
        return self.is_checked and self.is_noted


class _Large(NamedTuple):
    """An event whose keys are not in the tables: to put them there would keep every COMMIT waiting."""

    commit_ts: int
    txid: int
    keys: TouchedKeys


class _Recent:
    """A queue of touches in log order.

    A deque of hundreds of thousands of elements costs 40 ms in every full garbage collection. A dictionary from ints to
    objects without garbage collection is not looked at.

    Attributes:
        oldest_ts: commit timestamp of the first of them, `_NEVER` where there are none.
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
        """What touched at least so many keys next, in log order; never a part of an event only. Empty: nothing came after."""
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
        """Put all of `older` before what is here."""
        for touched in reversed(older):
            self._first -= 1
            self._items[self._first] = touched
            self.oldest_ts = touched.commit_ts


def relations_of(writes: Sequence[Write], locks: Iterable[Lock]) -> tuple[int, list[Lock]]:
    """(number of checked keys, strongest lock per relation prefix) of one fragment."""
    strongest: dict[bytes, int] = {}
    keys_count = 0
    # Few relations are written in few ways, so that nothing is done for each write in Python but to cut its key; entries of indexes are not even looked at.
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
    """The state machine's decision.

    Args:
        position, commit_ts: of the last event that is in the event log already.
        window_us: how old, in log time, a snapshot may be.
        bulk_keys_max: above so many keys a transaction is judged by relation.
        keys_max: above so many tracked keys the oldest are forgotten early; they can be recalled.
        history: recalls events; without it the state must be complete (`restore`).
        removed_through: commit timestamp (µs) of the last event that `history` has no more. It left the window before it was removed.

    Attributes:
        known_since: the keys that events have touched after this commit timestamp (µs) are known here.
        kept_since: what was committed after this is not forgotten, though it leaves the window: a transaction here has this snapshot.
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
        self._catalog_since = 0  # changes of the schema after this are known, if `known_since` is not later
        self._recent = _Recent()
        self._keys_count = 0
        # txid → position and commit timestamp in one int: tuples would have the garbage collector look at them all.
        self._committed: dict[int, int] = {}
        self._txid_of: dict[int, int] = {}
        self._large: deque[_Large] = deque()
        self._rare_ts = 0  # of the last event that the tables do not tell all about

    def judge(self, proposal: Proposal, timestamp: int, staged: Staged | None = None) -> Verdict:
        """Decide one proposal and, if it commits, remember what it touched.

        Args:
            proposal: the next one in log order.
            timestamp: the block's; the commit timestamp is this or, where that would not increase, one more than the
                last.
            staged: its fragments, if `proposal.fragments` is not 0.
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
            return Verdict(Outcome.MALFORMED, reason="fragments are missing; the transaction was given up or timed out")
        position = self.position + 1
        try:
            self._remember(proposal, position, commit_ts, staged, bulk)
        except (IndexError, TypeError):
            return Verdict(Outcome.MALFORMED, reason="unknown kind of write or lock")
        self.position = position
        self.commit_ts = commit_ts
        return Verdict(Outcome.COMMITTED, position, commit_ts)

    def foresee(
        self,
        txid: int,
        snapshot: int,
        writes: Mapping[bytes, tuple[bytes, int]],
        locks: Mapping[bytes, int],
        ranges: Sequence[tuple[bytes, bytes]],
        dependencies: Mapping[int, int],
    ) -> Verdict | None:
        """What would stop a transaction now that has got so far; None: nothing. Only what is known here is asked, and nothing remembered.

        Args:
            txid: 0 where it has no id yet.
            writes: key → (post-image, kind).
            dependencies: as in `Proposal`.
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
            # The check looks at keys and kinds only.
            touches = [(key, b"", kind) for key, (_, kind) in writes.items()]
            conflict = self._conflict_by_key(touches, locks.items(), snapshot, rare)
        return self._conflict_by_read((), ranges, snapshot) if conflict is None and ranges else conflict

    def _is_untouched(self, writes: Mapping[bytes, object], locks: Mapping[bytes, object], snapshot: int) -> bool:
        """Whether nobody has touched any of these keys since; False also where it is quicker to look the keys up."""
        left = len(writes) + len(locks)
        for touched in self._since(snapshot):
            left -= len(touched.keys)
            if left < 0 or not (writes.keys().isdisjoint(touched.keys) and locks.keys().isdisjoint(touched.keys)):
                return False
        return True

    def _knows_all_since(self, snapshot: int) -> bool:
        return snapshot >= self.known_since and snapshot >= self._catalog_since

    def renewed(self, proposal: Proposal, staged: Staged | None) -> Generator[None, None, int]:
        """The newest snapshot at which a proposal would be judged as at its own: that of now, unless it has lost, or less is known here than since its own.

        It yields after each 10 ms of work or so. What COMMIT has to look at is only what comes afterwards, on every member.
        """
        snapshot = reached = proposal.snapshot
        if proposal.reads:
            return snapshot  # SERIALIZABLE: all keys read would have to be looked up at each step
        if snapshot < self.known_since:
            self._recall(snapshot)
        is_bulk = self.is_bulk(proposal, staged)
        relations = dict(self.bulk_relations(proposal, staged)) if is_bulk else {}
        while self._knows_all_since(reached) and (relations or proposal.ranges):
            touched = self._recent.after(reached, _RENEWAL_STEP_KEYS)
            if not touched:
                break
            conflict = self._meets_relations(relations, touched) or self._meets_ranges(proposal.ranges, touched)
            if conflict is not None:
                return snapshot
            reached = touched[-1].commit_ts
            yield
        # From here on nothing comes in between.
        if not self._knows_all_since(snapshot):
            return snapshot
        conflict = self._schema_conflict(proposal.txid, proposal.dependencies, snapshot)
        if conflict is None and not is_bulk:
            conflict = self._conflict_of_keys(proposal, snapshot, staged)
        return max(snapshot, self.commit_ts) if conflict is None else snapshot

    def is_bulk(self, proposal: Proposal, staged: Staged | None) -> bool:
        """Whether the proposal is judged by relations."""
        if staged is None:
            return len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max
        return staged.keys_count + len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max

    def bulk_relations(self, proposal: Proposal, staged: Staged | None) -> list[Lock]:
        """The relations and strengths that a bulk transaction is judged by, in key order."""
        relations: dict[bytes, int] = dict(staged.relations) if staged is not None else {}
        for prefix, kind in relations_of(proposal.writes, proposal.locks)[1]:
            if prefix not in relations or STRENGTH[kind] > STRENGTH[relations[prefix]]:
                relations[prefix] = kind
        return sorted(relations.items())

    def committed(self, txid: int) -> tuple[int, int] | None:
        """(position, commit_ts) of a transaction that the state knows to have committed after `known_since`."""
        known = self._committed.get(txid)
        return None if known is None else (known >> _TIMESTAMP_BITS, known & _TIMESTAMP_MASK)

    def given_up(self, txid: int) -> bool:
        """Whether the state knows an event that has given the transaction up (`journal.proposals.transaction_status`)."""
        return txid in self._catalog

    def restore(self, events: Iterable[Event]) -> None:
        """Take over events in order, without judging: the whole window, or those after the ones known already."""
        for event in events:
            self._remember_event(event)
            if not event.more:
                self.position = event.position
                self.commit_ts = event.commit_ts

    def _is_too_old(self, snapshot: int, horizon: int) -> bool:
        """Whether some event after the snapshot is at or before the horizon. Rare, and may look into the event log."""
        if snapshot < self.known_since:
            # Where events were removed, the last of them is one, at every member the same answer, whatever it has removed.
            if self._history is None or snapshot < self._removed_through():
                return True
            return next(iter(self._history(snapshot, horizon)), None) is not None
        for touched in self._recent:
            if touched.commit_ts > snapshot:
                return touched.commit_ts <= horizon
        return False

    # ---- checks -----------------------------------------------------------------------------------------------------

    def _conflict(self, proposal: Proposal, snapshot: int, staged: Staged | None, is_bulk: bool) -> Verdict | None:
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

    def _conflict_of_keys(self, proposal: Proposal, snapshot: int, staged: Staged | None) -> Verdict | None:
        rare = snapshot < self._rare_ts
        conflict = self._conflict_by_key(proposal.writes, proposal.locks, snapshot, rare)
        if (
            conflict is None
            and staged is not None
            and (staged.keys is None or self._meets(staged, staged.keys, snapshot))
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
                return self._lost(key, strength, snapshot)
        for key, kind in locks:
            strength = strengths[kind]
            last = self._exclusive if strength == SHARE else write
            if (
                last.get(key, 0) > snapshot
                or (strength == EXCLUSIVE and share and share.get(key, 0) > snapshot)
                or (rare and self._newest_rare(key, strength, snapshot))
            ):
                return self._lost(key, strength, snapshot)
        return None

    def _meets(self, staged: Staged, keys: TouchedKeys, snapshot: int) -> bool:
        """Whether a large transaction has lost; to whom, and for which key, takes longer to find."""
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

    def _conflict_by_staged(self, staged: Staged, snapshot: int, rare: bool) -> Verdict | None:
        for touches in staged.writes():
            if strengths_of(touches.kinds) - {NONE}:
                # The check looks at keys and kinds only.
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
        """Timestamp of the last event after the snapshot that excludes a touch of this key, among those that the tables do not name keys
        of; 0 where there is none."""
        newest = self._newest_excluding(key[:RELATION_BYTES], strength)
        for large in self._large:
            if large.commit_ts > snapshot and large.keys.strength(key) + strength >= CONFLICT_SUM:
                newest = max(newest, large.commit_ts)
        return newest if newest > snapshot else 0

    def _newest_excluding(self, key: bytes, strength: int) -> int:
        """Timestamp of the last touch of `key` that excludes a touch of `strength`."""
        if strength == SHARE:
            return self._exclusive.get(key, 0)
        newest = self._write.get(key, 0)
        return max(newest, self._share.get(key, 0)) if strength == EXCLUSIVE else newest

    def _lost(self, key: bytes, strength: int, snapshot: int) -> Verdict:
        # Whatever the tables have: a member that was started again has more in them, and must name the same winner.
        newest = max(self._newest_excluding(key, strength), self._newest_rare(key, strength, snapshot))
        return Verdict(Outcome.CONFLICT, key=key, winner=self._txid_of.get(newest, 0))

    def _since(self, snapshot: int) -> Iterator[_Touched]:
        for touched in reversed(self._recent):
            if touched.commit_ts <= snapshot:
                return
            yield touched

    def _conflict_by_relation(self, proposal: Proposal, snapshot: int, staged: Staged | None) -> Verdict | None:
        conflict = self._meets_relations(dict(self.bulk_relations(proposal, staged)), self._since(snapshot))
        reads, ranges = proposal.reads, proposal.ranges
        return self._conflict_by_read(reads, ranges, snapshot) if conflict is None and (reads or ranges) else conflict

    def _meets_relations(self, relations: Mapping[bytes, int], events: Iterable[_Touched]) -> Verdict | None:
        """The first touch of a relation that excludes a bulk transaction's; `relations` as in `bulk_relations`."""
        strengths = STRENGTH
        asked = {prefix: strengths[kind] for prefix, kind in relations.items()}
        named = {key: strength for key, strength in asked.items() if len(key) > RELATION_BYTES}
        for key, strength in [*named.items()]:  # another bulk transaction may be known by that relation only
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
                return self._lost(key, UPDATE, snapshot)
        return self._meets_ranges(ranges, self._since(snapshot))

    def _meets_ranges(self, ranges: Sequence[tuple[bytes, bytes]], events: Iterable[_Touched]) -> Verdict | None:
        for touched in events if ranges else ():
            for key, kind in zip(touched.keys, touched.kinds, strict=True):
                if kind in (WriteKind.UNCHECKED, LockStrength.KEY_SHARE, WriteKind.PIECE):
                    continue
                for low, high in ranges:
                    # A bulk event is known by its relations only: it may have written into any range of them.
                    inside = low[:RELATION_BYTES] <= key < high if len(key) == RELATION_BYTES else low <= key < high
                    if inside:
                        return Verdict(Outcome.CONFLICT, key=key, winner=touched.txid)
        return None

    # ---- memory -----------------------------------------------------------------------------------------------------

    def _remember(
        self, proposal: Proposal, position: int, commit_ts: int, staged: Staged | None, is_bulk: bool
    ) -> None:
        txid = proposal.txid
        if is_bulk:
            relations = self.bulk_relations(proposal, staged)
            self._touch(_touched(commit_ts, txid, (), relations))
            self._rare_ts = commit_ts
        elif staged is None:
            self._touch(_touched(commit_ts, txid, proposal.writes, proposal.locks))
        else:
            # All are made before the first is noted: an unknown kind must leave nothing behind.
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
        """Drop a few of the touches that have left the window, and more if there are too many keys."""
        horizon = min(horizon, self.kept_since)
        recent = self._recent
        for _ in range(_PRUNE_PER_COMMIT):
            oldest_ts = recent.oldest_ts
            if oldest_ts > horizon:
                break
            # A large event goes in pieces. What is left of it does no harm: no question goes further back than this.
            self.known_since = max(self.known_since, oldest_ts)
            self._drop(recent.pop_oldest())
        if self._keys_count > self.keys_max and self._history is not None:
            # Events are forgotten whole, because `known_since` is a timestamp; the newest one is never forgotten.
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
        """Load events of the window underneath what is known, so that everything after `snapshot` is known.

        No more than that, or a second: to judge a proposal nothing else is needed (what committed under its id did so after its
        snapshot), and after a restart the window may hold a million events, at 17 µs each."""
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
