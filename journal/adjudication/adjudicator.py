"""Deterministic first-committer-wins conflict check that turns each proposal into an event or a conflict.

    judge(proposal, timestamp) ──▶ Verdict        on every replica, in log order, using only the log

For each key, the adjudicator stores the commit timestamp of the last access with each of four strengths: FOR KEY SHARE
(1), FOR SHARE (2), a non-key *update* (3), and an *exclusive* change (4: insert, delete, key update, FOR UPDATE). A
proposal with snapshot s conflicts if one of its keys was accessed after s, and the two strengths add up to 5 or more.

**Conflict window.** Events older than the window (5 minutes of log time) are pruned. A proposal is rejected if an event
after its snapshot has left the window, so pruned events never affect a verdict. (A snapshot does not expire with time
alone: it stays valid as long as nothing else commits.) Pruning therefore only frees memory. It may run late (when a
whole generation has left the window, see `journal.adjudication.generations`) or early (to bound the number of keys),
because missing state can be reloaded: the state is complete after the timestamp `known_since`, and a proposal with an
older snapshot first loads the missing events from the event log. This also makes a restart immediate. The state starts
empty, with `known_since` at the last event, and is filled only if a proposal with an older snapshot arrives. For the
same reason, every check compares only with the snapshot, so that nothing older than the snapshot can change a verdict.

**The floor.** A member whose disk cannot hold the window commits an event that lists a `floor_id`. Proposals with a
snapshot before that floor are then too old, and the events up to it may be removed. The event follows every such
snapshot, so all replicas know or reload it.

**Long transactions** would fail merely because of the window. The node that runs one therefore validates it against the
local adjudicator before proposing it (`renew_snapshot`), and advances its snapshot to the newest event if there is no
conflict. Until then, the adjudicator retains the events that the transaction needs (`kept_since`), as far as `keys_max`
allows.

**Bulk transactions** have more than `bulk_keys_max` keys, and are checked by the hashes of those
(`journal.adjudication.key_hashes`). One without hashes is checked per relation: it conflicts with accesses to its
relations after its snapshot, and transactions with older snapshots that access those relations conflict with it. A
relation is the 4-byte prefix of a key and is stored in the same dictionaries as the keys, which are always longer. For
system relations, a bulk transaction lists individual keys instead (`Fragment.relations`). Otherwise, two transactions
that each create and fill a table would conflict on the catalog. Any proposal can also lock a relation, as LOCK TABLE
does. That fails later commits with older snapshots; to conflict with earlier ones, it needs a range too.

**SERIALIZABLE** adds the keys and ranges that were read: any later write to them is a conflict (backward validation).

**Duplicates.** A transaction id that has already committed gets its original verdict again, so an entry that was
ordered twice takes effect once.

Hot path: `judge`. tests/journal/bench_adjudicator.py measures its time, memory and pauses.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, islice
from typing import NamedTuple, Protocol

from journal.adjudication.conflict_keys import (
    CONFLICT_SUM,
    CONFLICTING,
    EXCLUSIVE,
    KEY_SHARE,
    NONE,
    SHARE,
    STRENGTH,
    UPDATE,
    KeyAccesses,
    TouchedKeys,
    strengths_of,
)
from journal.adjudication.generations import FEW_KEYS, NEVER, Generations, LastAccesses, Touched
from journal.adjudication.key_hashes import KEY_HASHES, KeyHashes
from journal.event import (
    FIRST_TABLE,
    RELATION_BYTES,
    Event,
    Lock,
    LockStrength,
    Outcome,
    Proposal,
    Verdict,
    Write,
    WriteKind,
)
from journal.invariants import Check, checked_by
from journal.settings import BULK_KEYS_MAX_DEFAULT, KEYS_MAX_DEFAULT, WINDOW_US_DEFAULT

LOCK_OF_STRENGTH = {
    KEY_SHARE: int(LockStrength.KEY_SHARE),
    SHARE: int(LockStrength.SHARE),
    UPDATE: int(LockStrength.NO_KEY_UPDATE),
    EXCLUSIVE: int(LockStrength.EXCLUSIVE),
}
_RECALL_US_MIN = 1_000_000
_CHECKED_KEYS = 10_000
_UNLIMITED = 1 << 62
_WRITE_KINDS = frozenset(range(WriteKind.PIECE))
"""The kinds that a proposal's own writes may have. Chunks and DERIVE steps occur only in fragments (`_PART_KINDS`)."""
_LOCK_KINDS = _WRITE_KINDS | frozenset(map(int, LockStrength))
_PART_KINDS = frozenset(range(len(STRENGTH)))
_KINDS_OUTSIDE_RANGES = frozenset(
    map(int, (WriteKind.UNCHECKED, LockStrength.KEY_SHARE, LockStrength.SHARE, WriteKind.PIECE))
)
"""The kinds of access that do not conflict with a range that a SERIALIZABLE transaction has read."""
_COMMITTED = Outcome.COMMITTED
_UNKNOWN_KIND = Verdict(Outcome.MALFORMED, reason="unknown kind of write or lock")

_BELOW_FLOOR = Verdict(
    Outcome.TOO_OLD, reason="The conflict window was shortened, because the journal is short of disk space."
)
_FLOOR_IDS = -1 << 32  # all other catalog ids are greater

_RENEWAL_STEP_KEYS = 30_000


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

    @property
    def hashes(self) -> KeyHashes:
        """Return the hashes of all keys in tables, including those of the proposal. Empty if none were sent."""
        ...

    def writes(self) -> Iterator[KeyAccesses]:
        """Yield the keys and kinds of the writes, one fragment at a time."""
        ...

    def locks(self) -> Iterator[list[Lock]]:
        """Yield the row locks, one fragment at a time."""
        ...


class _Large(NamedTuple):
    """An event whose keys are not in the per-key dictionaries, because inserting them would delay every COMMIT."""

    commit_ts: int
    keys: TouchedKeys | KeyHashes


def floor_id(commit_ts: int) -> int:
    """Return the entry of `catalog_changes` that makes the snapshots before a past commit timestamp (µs) too old."""
    return _FLOOR_IDS - commit_ts


def relations_of(writes: Sequence[Write], locks: Iterable[Lock]) -> tuple[int, list[Lock]]:
    """Return (number of conflict-checked keys, strongest lock per relation) for these writes and row locks.

    Each lock in the result is (4-byte key prefix of the relation, LockStrength). Writes of kinds that are never checked
    for conflicts are ignored.
    """
    strongest: dict[bytes, int] = {}
    keys_count = 0

    kinds = [kind for _, _, kind in writes]
    checked = {kind for kind in set(kinds) if STRENGTH[kind]}
    written = [key for key, _, _ in writes] if checked else []
    if checked and min(written)[:RELATION_BYTES] == max(written)[:RELATION_BYTES]:
        # Most fragments write one relation, and then need no Python work per key.
        prefix = written[0][:RELATION_BYTES]
        keys_count = sum(map(kinds.count, checked))
        strongest[prefix] = max([STRENGTH[kind] for kind in checked])
    elif checked:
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
        bulk_keys_max: A transaction with more keys than this is a bulk transaction.
        keys_max: Above this many tracked keys, the oldest are pruned early. They can be reloaded.
        history: Callback that reloads events. Without it, the state must be complete (see `restore`).
        removed_through: Callback that returns the commit timestamp (µs) of the last event that `history` no longer has.
            That event left the window, or a floor passed it, before it was removed.

    Attributes:
        known_since: The state covers all keys accessed by events after this commit timestamp (µs).
        kept_since: Snapshot of a local transaction. Later events are retained even after they leave the window.
        floor: The highest floor (µs) among the events that this object has seen, or 0.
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
        removed_through: Callable[[], int] = lambda: 0,
    ) -> None:
        self.position = position
        self.commit_ts = commit_ts
        self.window_us = window_us
        self.bulk_keys_max = bulk_keys_max
        self.keys_max = keys_max
        self.known_since = commit_ts if history is not None else 0
        self.kept_since = NEVER
        self.floor = 0

        self._history = history
        self._may_forget = history is not None
        self._removed_through = removed_through

        # The last change of each catalog object, and all changes as (commit timestamp, object id) for pruning.
        self._catalog: dict[int, int] = {}
        self._catalog_order: deque[tuple[int, int]] = deque()
        self._catalog_since = 0  # schema changes are known after both this timestamp and `known_since`

        self._recent = Generations()
        self._large: deque[_Large] = deque()
        self._arriving: list[Lock] = []  # `Event.relations` of all parts so far of the bulk event being restored
        self._rare_ts = 0  # timestamp of the last event that the per-key dictionaries do not fully cover

    def _check_judge(self, proposal: Proposal, timestamp: int, staged: StagedFragments | None = None) -> Check:
        position, commit_ts, floor = self.position, self.commit_ts, self.floor
        verdict = yield
        assert self.floor >= floor, "a floor is never withdrawn"
        if self.position == position:
            assert self.commit_ts == commit_ts, "only a commit advances log time"
            assert not verdict.committed or verdict.position <= position, "a duplicate names an earlier event"
        else:
            assert verdict == Verdict(_COMMITTED, position + 1, self.commit_ts), "positions are contiguous"
            assert self.commit_ts > max(commit_ts, proposal.snapshot), "a commit follows all that it may have read"
            assert self.commit_ts >= timestamp, "closed timestamps rely on this"

    @checked_by(_check_judge)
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

        # An old snapshot is rejected only if an event after it has left the window. The comparisons spare nearly every
        # proposal the call.
        horizon = commit_ts - self.window_us
        if snapshot < horizon and snapshot < self.commit_ts and self._is_too_old(snapshot, horizon):
            return Verdict(Outcome.TOO_OLD)

        # After a restart or early pruning, the events since the snapshot must be loaded first.
        if snapshot < self.known_since:
            self._recall(snapshot)

        # A repeated proposal gets its first verdict. `known` is (position, commit_ts). A record from before the window
        # is ignored, because not every member still has it.
        recent = self._recent
        known = recent.commit_of(proposal.txid)
        if known is not None and known[1] > self.commit_ts - self.window_us:
            return Verdict(_COMMITTED, *known)

        # The commit timestamp must be later than the snapshot.
        if snapshot > self.commit_ts and snapshot >= commit_ts:
            return Verdict(Outcome.MALFORMED, reason="the snapshot is ahead of the journal")

        # Look for a conflict, unless nothing has committed since the snapshot.
        writes, locks = proposal.writes, proposal.locks
        count = len(writes) + len(locks)
        bulk = (count if staged is None else count + staged.keys_count) > self.bulk_keys_max  # `is_bulk`, inlined
        if snapshot < self.commit_ts:
            conflict = self._conflict(proposal, snapshot, staged, bulk)
            if conflict is not None:
                return conflict

        # A large transaction commits only with all its writes.
        if proposal.fragments and (staged is None or staged.fragments_count != proposal.fragments):
            if staged is None or not staged.fragments_count:  # A retry can succeed.
                return Verdict(Outcome.TOO_OLD, reason="The transaction's writes expired before it could commit.")
            return Verdict(Outcome.MALFORMED, reason="fragments are missing")

        # The proposal commits, so record its keys for later checks. The kinds are validated before anything is
        # recorded: the proposal comes from the network, and must neither raise an exception nor leave a trace.
        position = self.position + 1
        try:
            if bulk or staged is not None or count > FEW_KEYS:
                self._remember_large(proposal, position, commit_ts, staged, bulk)
            else:
                for _, _, kind in writes:
                    if kind not in _WRITE_KINDS:
                        return _UNKNOWN_KIND
                for key, kind in locks:
                    if kind not in _LOCK_KINDS:
                        return _UNKNOWN_KIND
                    # A lock on a whole relation makes later checks look up each key's relation too.
                    if len(key) == RELATION_BYTES:
                        self._rare_ts = commit_ts
                recent.add(position, commit_ts, proposal.txid, writes, locks)
        except IndexError, TypeError:
            return _UNKNOWN_KIND

        # Most commits change no schema and leave nothing to prune.
        if (
            proposal.catalog_changes
            or recent.oldest_ts <= horizon
            or recent.keys_count > self.keys_max
            or (self._catalog_order and self._catalog_order[0][0] <= horizon)
        ):
            self._conclude(commit_ts, proposal.catalog_changes)

        self.position = position
        self.commit_ts = commit_ts
        return Verdict(_COMMITTED, position, commit_ts)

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
            return None  # nothing has committed since

        # An adjudicator that has no event log (`follow_from`) cannot reload, and so cannot rule out a conflict.
        if snapshot < self.known_since:
            self._recall(snapshot)
        if not self._knows_all_since(snapshot):
            return Verdict(Outcome.TOO_OLD)

        conflict = self._schema_conflict(txid, dependencies.items(), snapshot)
        if conflict is not None:
            return conflict

        # Keys that no other transaction has touched cannot conflict, unless a bulk or large event (`rare`) may cover
        # them without listing them.
        rare = snapshot < self._rare_ts
        if not rare and len(writes) + len(locks) > FEW_KEYS:
            writes, locks = self._touched_among(writes, snapshot), self._touched_among(locks, snapshot)

        # The check uses only keys and kinds. Spilled writes do not fit in memory together.
        pairs = iter(writes.items())
        while len(touches := [(key, b"", kind) for key, (_, kind) in islice(pairs, _CHECKED_KEYS)]) == _CHECKED_KEYS:
            if (conflict := self._conflict_by_key(touches, (), snapshot, rare)) is not None:
                return conflict
        conflict = self._conflict_by_key(touches, locks.items(), snapshot, rare)
        return self._conflict_by_read((), ranges, snapshot) if conflict is None and ranges else conflict

    def _touched_among[Value](self, items: Mapping[bytes, Value], snapshot: int) -> Mapping[bytes, Value]:
        """Return the items whose keys have been accessed since `snapshot`, or all if checking those is faster.

        Reading all writes of a large transaction back from its spill files would pause the node for seconds.
        """
        found: dict[bytes, Value] = {}

        # Go through the others' keys instead of the transaction's, for as long as they are fewer.
        left = len(items)
        for touched in self._recent.newest_first(snapshot):
            left -= len(touched.keys)
            if left < 0:
                return items
            if not items.keys().isdisjoint(touched.keys):
                found.update({key: items[key] for key in touched.keys if key in items})

        # A small transaction keeps its order, so that it is told of the same key as at COMMIT.
        return items if found and len(items) <= self.bulk_keys_max else found

    def _knows_all_since(self, snapshot: int) -> bool:
        """Check whether the state has all key accesses and all schema changes after `snapshot`."""
        return snapshot >= self.known_since and snapshot >= self._catalog_since

    def renew_snapshot(self, proposal: Proposal, staged: StagedFragments | None) -> Generator[None, None, int]:
        """Compute the newest snapshot at which a proposal would get the same verdict as at its own.

        The generator returns the newest commit timestamp. It returns the proposal's own snapshot if the proposal
        already conflicts or if the state does not reach back that far. It yields after about every 10 ms of work. At
        COMMIT, each member then has to check only the events after the returned snapshot.
        """
        snapshot = reached = proposal.snapshot
        if proposal.fragments != (0 if staged is None else staged.fragments_count):
            return snapshot  # This member lags, and cannot check the keys that it lacks.
        if snapshot < self.known_since:
            self._recall(snapshot)

        # Relations and ranges must be compared with every later event, which may take long. That is done in steps,
        # between which further transactions commit, until `reached` has caught up.
        is_bulk = self.is_bulk(proposal, staged)
        relations = dict(self.bulk_relations(proposal, staged)) if is_bulk else {}
        while self._knows_all_since(reached) and (relations or proposal.ranges):
            touched = self._renewal_step(reached)
            if not touched:
                break
            conflict = self._find_relation_conflict(relations, staged, touched) or self._find_range_conflict(
                proposal.ranges, touched
            )
            if conflict is not None:
                return snapshot
            reached = touched[-1].commit_ts
            yield

        # There is no yield below, so no other commit can interleave. The state may have been pruned during the steps.
        if not self._knows_all_since(snapshot):
            return snapshot

        # The remaining checks look up keys, so their cost does not depend on the number of events.
        conflict = self._schema_conflict(proposal.txid, proposal.dependencies, snapshot)
        if conflict is None and not is_bulk:
            conflict = self._conflict_of_keys(proposal, snapshot, staged)
        if conflict is None:
            conflict = self._conflict_by_read(proposal.reads, (), snapshot)
        return max(snapshot, self.commit_ts) if conflict is None else snapshot

    def _renewal_step(self, after_ts: int) -> list[Touched]:
        """Return the records of the next whole events after `after_ts`, until they cover `_RENEWAL_STEP_KEYS` keys."""
        found: list[Touched] = []
        keys_left = _RENEWAL_STEP_KEYS
        for touched in self._recent.oldest_first(after_ts):
            # `restore` may have been given only the first parts of an event. A step ends only between events, because
            # the next one continues after a timestamp.
            if touched.commit_ts > self.commit_ts or (keys_left <= 0 and touched.commit_ts != found[-1].commit_ts):
                break
            found.append(touched)
            keys_left -= 1 + len(touched.keys)
        return found

    def is_bulk(self, proposal: Proposal, staged: StagedFragments | None) -> bool:
        """Check whether the transaction has more than `bulk_keys_max` keys, including those in its fragments."""
        if staged is None:
            return len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max
        return staged.keys_count + len(proposal.writes) + len(proposal.locks) > self.bulk_keys_max

    def bulk_relations(self, proposal: Proposal, staged: StagedFragments | None) -> list[Lock]:
        """Return the (relation prefix, LockStrength) pairs that a bulk transaction is checked by, in key order."""
        relations: dict[bytes, int] = dict(staged.relations) if staged is not None else {}
        _, own_relations = relations_of(proposal.writes, proposal.locks)
        for prefix, kind in own_relations:
            if prefix not in relations or STRENGTH[kind] > STRENGTH[relations[prefix]]:
                relations[prefix] = kind
        return sorted(relations.items())

    def committed(self, txid: int) -> tuple[int, int] | None:
        """Return (position, commit_ts) if the transaction committed after `known_since`, otherwise None."""
        return self._recent.commit_of(txid)

    def given_up(self, txid: int) -> bool:
        """Check whether a known event has fenced the transaction, so that it can never commit.

        A status request commits such an event for a transaction that is still undecided
        (`journal.proposals.transaction_status`).
        """
        return txid in self._catalog

    def follow_from(self, position: int, commit_ts: int, bulk_keys_max: int) -> None:
        """Make an empty adjudicator one that only predicts, from the later events that `restore` is given.

        It cannot reload what it has pruned, and predicts TOO_OLD for a snapshot that would need that.
        """
        self.position, self.commit_ts, self.known_since = position, commit_ts, commit_ts
        self.bulk_keys_max, self._may_forget = bulk_keys_max, True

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
            # If events after the snapshot were removed, it is outside the window or below a floor. Every member
            # therefore gives the same answer, regardless of how much it has removed.
            if self._history is None or snapshot < self._removed_through():
                return True
            return next(iter(self._history(snapshot, horizon)), None) is not None

        touched = next(self._recent.oldest_first(snapshot), None)
        return touched is not None and touched.commit_ts <= horizon

    # ---- checks -----------------------------------------------------------------------------------------------------

    def _conflict(
        self, proposal: Proposal, snapshot: int, staged: StagedFragments | None, is_bulk: bool
    ) -> Verdict | None:
        """Return the verdict that rejects a proposal because of an event after its snapshot, or None. Hot path."""
        # A floor is one of the catalog changes too. Schema conflicts take precedence over those of keys.
        if self._catalog_order and self._catalog_order[-1][0] > snapshot:  # Hot path: tested here to save the call.
            if snapshot < self.floor:
                return _BELOW_FLOOR
            conflict = self._schema_conflict(proposal.txid, proposal.dependencies, snapshot)
            if conflict is not None:
                return conflict

        try:
            if is_bulk:
                return self._conflict_by_relation(proposal, snapshot, staged)
            if staged is None:
                conflict = self._conflict_by_key(proposal.writes, proposal.locks, snapshot, snapshot < self._rare_ts)
            else:
                conflict = self._conflict_of_keys(proposal, snapshot, staged)
        except IndexError:  # from `STRENGTH`
            return _UNKNOWN_KIND

        # Only a SERIALIZABLE transaction lists what it has read.
        if conflict is None and (proposal.reads or proposal.ranges):
            conflict = self._conflict_by_read(proposal.reads, proposal.ranges, snapshot)
        return conflict

    def _conflict_of_keys(self, proposal: Proposal, snapshot: int, staged: StagedFragments | None) -> Verdict | None:
        """Return the first conflict among the keys of a proposal and of its fragments, or None."""
        rare = snapshot < self._rare_ts
        conflict = self._conflict_by_key(proposal.writes, proposal.locks, snapshot, rare)
        if conflict is not None or staged is None:
            return conflict

        # Comparing sets is far quicker than checking key by key, which is then needed only to name a conflict.
        if staged.keys is not None and not self._has_staged_conflict(staged, staged.keys, snapshot):
            return None
        return self._conflict_by_staged(staged, snapshot, rare)

    def _schema_conflict(self, txid: int, dependencies: Iterable[tuple[int, int]], snapshot: int) -> Verdict | None:
        """Return GIVEN_UP or SCHEMA_CONFLICT if a catalog change after `snapshot` rules the commit out, or None."""
        # `_catalog_order` is in commit order, and has an item for each entry of `_catalog`.
        if not self._catalog_order or self._catalog_order[-1][0] <= snapshot:
            return None  # Hot path: no schema change has followed the snapshot.

        # A status request has reported the transaction as aborted, and has recorded its id as a changed object.
        catalog = self._catalog
        if catalog.get(txid, 0) > snapshot:
            return Verdict(Outcome.GIVEN_UP, winner=self._recent.txid_at(catalog[txid]))

        # A change that the transaction already knew of (`version`) is no conflict, even if it followed the snapshot.
        for oid, version in dependencies:
            changed = catalog.get(oid, 0)
            if changed > version and changed > snapshot:
                return Verdict(Outcome.SCHEMA_CONFLICT, winner=self._recent.txid_at(changed), relation=oid)
        return None

    def _last_accesses(self, keys: Iterable[bytes], snapshot: int) -> LastAccesses:
        """Return tables that have at least the accesses after `snapshot` to `keys` and to their relations."""
        if snapshot >= self._recent.sealed_ts:
            return self._recent.young

        # The snapshot is older than the young generation, so the wanted keys are collected from all later ones.
        wanted = set(keys)
        if snapshot < self._rare_ts:
            wanted.update([key[:RELATION_BYTES] for key in wanted])
        return self._recent.last_accesses(wanted, snapshot)

    def _conflict_by_key(
        self, writes: Collection[Write], locks: Collection[Lock], snapshot: int, rare: bool
    ) -> Verdict | None:
        """Return a CONFLICT verdict for the first write or lock that conflicts after `snapshot`, or None. Hot path.

        `rare` says that an event since the snapshot is not fully in the per-key dictionaries (`_newest_rare`).
        """
        last = self._recent.young
        if snapshot < self._recent.sealed_ts:  # Hot path: tested here to save the call.
            last = self._last_accesses([key for key, _, _ in writes] + [key for key, _ in locks], snapshot)
        key_share, share, update, exclusive, stamps = last
        strengths = STRENGTH

        # A checked write is at least an update, so it conflicts with every access except FOR KEY SHARE. With that, only
        # an exclusive write conflicts. The dictionaries of shared locks are usually empty.
        for key, _, kind in writes:
            strength = strengths[kind]
            if strength and (
                stamps[update.get(key, 0)] > snapshot
                or stamps[exclusive.get(key, 0)] > snapshot
                or (share and stamps[share.get(key, 0)] > snapshot)
                or (key_share and strength == EXCLUSIVE and stamps[key_share.get(key, 0)] > snapshot)
                or (rare and self._newest_rare(last, key, strength, snapshot))
            ):
                return self._conflict_verdict(last, key, strength, snapshot)

        # Most locks are a foreign key's FOR KEY SHARE, which conflicts only with an exclusive access.
        for key, kind in locks:
            strength = strengths[kind]
            if (
                stamps[exclusive.get(key, 0)] > snapshot
                or (strength != KEY_SHARE and _newest_excluding(last, key, strength) > snapshot)
                or (rare and self._newest_rare(last, key, strength, snapshot))
            ):
                return self._conflict_verdict(last, key, strength, snapshot)
        return None

    def _has_staged_conflict(self, staged: StagedFragments, keys: TouchedKeys, snapshot: int) -> bool:
        """Check whether a large transaction has a conflict, without the slower search for the key and winner."""
        relations = [(prefix[:RELATION_BYTES], STRENGTH[kind]) for prefix, kind in staged.relations.items()]
        last = self._last_accesses(chain(dict(relations), *keys.by_strength.values()), snapshot)

        # Another transaction may have locked a whole relation, or been checked by it.
        if any(_newest_excluding(last, prefix, strength) > snapshot for prefix, strength in relations):
            return True

        # Intersect the keys of each strength with the dictionaries of the strengths that conflict with it.
        *tables, stamps = last
        for strength, chosen in keys.by_strength.items():
            for their_strength in CONFLICTING[strength]:
                table = tables[their_strength - 1]
                if any(stamps[table[key]] > snapshot for key in table.keys() & chosen):
                    return True

        # The keys of other large events are not in the dictionaries.
        return any(large.commit_ts > snapshot and large.keys.excludes(keys) for large in self._large)

    def _conflict_by_staged(self, staged: StagedFragments, snapshot: int, rare: bool) -> Verdict | None:
        """Check the keys of a transaction's fragments one by one, and return the first conflict or None."""
        for touches in staged.writes():
            if strengths_of(touches.kinds) - {NONE}:  # saves time if no key is checked, as in an index build
                # The check uses only keys and kinds, so the keys stand in for the values.
                writes = [*zip(touches.keys, touches.keys, touches.kinds, strict=True)]
                conflict = self._conflict_by_key(writes, (), snapshot, rare)
                if conflict is not None:
                    return conflict

        for locks in staged.locks():
            conflict = self._conflict_by_key((), locks, snapshot, rare)
            if conflict is not None:
                return conflict
        return None

    def _newest_rare(self, last: LastAccesses, key: bytes, strength: int, snapshot: int) -> int:
        """Return the timestamp of the last bulk or large event after `snapshot` that conflicts on `key`.

        The keys of such events are not in the per-key dictionaries. Return 0 if there is no such event.
        """
        # An access to a whole relation is recorded under its prefix.
        newest = _newest_excluding(last, key[:RELATION_BYTES], strength)
        for large in self._large:
            if large.commit_ts > snapshot and large.keys.strength(key) + strength >= CONFLICT_SUM:
                newest = max(newest, large.commit_ts)
        return newest if newest > snapshot else 0

    def _conflict_verdict(self, last: LastAccesses, key: bytes, strength: int, snapshot: int) -> Verdict:
        """Return the CONFLICT verdict for a key that is known to conflict. The winner is the last to access it."""
        # Check both sources even if the dictionaries have a match: a restarted member has more keys in them and must
        # report the same winner.
        newest = max(_newest_excluding(last, key, strength), self._newest_rare(last, key, strength, snapshot))
        return Verdict(Outcome.CONFLICT, key=key, winner=self._recent.txid_at(newest))

    def _conflict_by_relation(
        self, proposal: Proposal, snapshot: int, staged: StagedFragments | None
    ) -> Verdict | None:
        """Return the first conflict of a bulk transaction, or None.

        Its keys are too many to look up, so the keys of all later events are compared with its relations and hashes.
        """
        relations = dict(self.bulk_relations(proposal, staged))
        conflict = self._find_relation_conflict(relations, staged, self._recent.newest_first(snapshot))
        if conflict is None and (proposal.reads or proposal.ranges):
            return self._conflict_by_read(proposal.reads, proposal.ranges, snapshot)
        return conflict

    def _find_relation_conflict(
        self, relations: Mapping[bytes, int], staged: StagedFragments | None, events: Iterable[Touched]
    ) -> Verdict | None:
        """Return a CONFLICT verdict for the first access in `events` that conflicts with a bulk transaction.

        Return None if there is no conflict. `relations` holds the pairs returned by `bulk_relations`.
        """
        strengths = STRENGTH
        hashes = staged.hashes if staged is not None and staged.hashes else None

        # `asked` has the strength for each relation. Of system relations it has single keys instead, which are also in
        # `named`.
        asked = {prefix: strengths[kind] for prefix, kind in relations.items()}
        named = {key: strength for key, strength in asked.items() if len(key) > RELATION_BYTES}
        for key, strength in [*named.items()]:  # another bulk transaction may list only the key's relation
            named[key[:RELATION_BYTES]] = max(strength, named.get(key[:RELATION_BYTES], NONE))

        for touched in events if asked else ():
            if not touched.is_checked:
                continue
            for key, kind in zip(touched.keys, touched.kinds, strict=True):
                mine = asked.get(key[:RELATION_BYTES]) or named.get(key)
                if mine is None or mine + strengths[kind] < CONFLICT_SUM:
                    continue

                # The relation conflicts. In a table, the hashes can show that the keys differ nevertheless: for one
                # key, or for all keys of another bulk event, whose remaining relations then need no look.
                if hashes is not None and key >= FIRST_TABLE:
                    if len(key) > RELATION_BYTES and hashes.strength(key) + strengths[kind] < CONFLICT_SUM:
                        continue
                    if touched.hashes is not None and not hashes.excludes(touched.hashes):
                        break
                return Verdict(Outcome.CONFLICT, key=key, winner=touched.txid)
        return None

    def _conflict_by_read(
        self, reads: Sequence[bytes], ranges: Sequence[tuple[bytes, bytes]], snapshot: int
    ) -> Verdict | None:
        """Return a CONFLICT verdict if a key or range that was read has been written after `snapshot`, or None."""
        # A read conflicts with the same accesses as FOR SHARE does.
        _, _, update, exclusive, stamps = last = self._last_accesses(reads, snapshot)
        rare = snapshot < self._rare_ts
        for key in reads:
            if (
                stamps[update.get(key, 0)] > snapshot
                or stamps[exclusive.get(key, 0)] > snapshot
                or (rare and self._newest_rare(last, key, SHARE, snapshot))
            ):
                return self._conflict_verdict(last, key, SHARE, snapshot)
        return self._find_range_conflict(ranges, self._recent.newest_first(snapshot))

    def _find_range_conflict(self, ranges: Sequence[tuple[bytes, bytes]], events: Iterable[Touched]) -> Verdict | None:
        """Return a CONFLICT verdict for the first write in `events` that lies in one of the `ranges`, or None."""
        # `ends[n]` is the greatest end of the first n ranges. The ranges may overlap, and a key lies in one of them if
        # it is below the greatest end of those that begin at or before it.
        ordered = sorted(ranges)
        lows = [low for low, _ in ordered]
        ends = [b"", *accumulate([high for _, high in ordered], max)]

        # Only the relations of a bulk event are known, so it may have written to any range in them.
        relations = [low[:RELATION_BYTES] for low in lows]
        for touched in events if ranges else ():
            for key, kind in zip(touched.keys, touched.kinds, strict=True):
                if kind in _KINDS_OUTSIDE_RANGES:
                    continue
                begun_count = bisect_right(relations if len(key) == RELATION_BYTES else lows, key)
                if key < ends[begun_count]:
                    return Verdict(Outcome.CONFLICT, key=key, winner=touched.txid)
        return None

    # ---- recording and pruning --------------------------------------------------------------------------------------

    def _remember_large(
        self, proposal: Proposal, position: int, commit_ts: int, staged: StagedFragments | None, is_bulk: bool
    ) -> None:
        """Record a commit that is bulk, has fragments, or has many keys. Raises IndexError for an unknown kind."""
        txid = proposal.txid
        self._note_relation_locks(proposal.locks, commit_ts)
        if is_bulk:
            relations = self.bulk_relations(proposal, staged)
            hashes = None if staged is None else staged.hashes
            self._remember_bulk(position, commit_ts, txid, relations, proposal.locks, hashes)
            return
        if staged is None:
            self._recent.add_large(position, _touched(commit_ts, txid, proposal.writes, proposal.locks))
            return

        # Build all records before storing the first, so that an unknown kind leaves the state unchanged. The keys of
        # the fragments go into the dictionaries only if they are not at hand as sets.
        is_noted = staged.keys is None
        records = [_touched(commit_ts, txid, proposal.writes, proposal.locks)]
        for touches in staged.writes():
            is_checked = bool(strengths_of(touches.kinds) - {NONE})
            records.append(Touched(commit_ts, txid, touches.keys, touches.kinds, is_checked, is_noted))
        records.extend(_touched(commit_ts, txid, (), locks, is_noted=is_noted) for locks in staged.locks())
        for record in records:
            self._recent.add_large(position, record)

        # Keeping the sets takes no time, whereas filling the dictionaries would delay every later COMMIT.
        if staged.keys is not None:
            self._large.append(_Large(commit_ts, staged.keys))
            self._rare_ts = commit_ts

    def _remember_bulk(
        self,
        position: int,
        commit_ts: int,
        txid: int,
        relations: list[Lock],
        locks: list[Lock],
        hashes: KeyHashes | None,
    ) -> None:
        """Record a bulk event, given the result of `bulk_relations` and the locks of its proposal."""
        if hashes:
            # The tables stay out of the dictionaries, or every key in them would conflict. Checks use the hashes.
            table_locks = [(prefix, kind) for prefix, kind in relations if prefix >= FIRST_TABLE]
            tables = _touched(commit_ts, txid, (), table_locks, is_noted=False)
            tables.hashes = hashes

            # The hashes cover neither system relations nor locks on whole relations.
            others = [(prefix, kind) for prefix, kind in relations if prefix < FIRST_TABLE]
            others += [(key, kind) for key, kind in locks if len(key) == RELATION_BYTES]
            self._recent.add_large(position, _touched(commit_ts, txid, (), others))
            self._recent.add_large(position, tables)
            self._large.append(_Large(commit_ts, hashes))
        else:
            self._recent.add_large(position, _touched(commit_ts, txid, (), relations))
        self._rare_ts = max(self._rare_ts, commit_ts)

    def _note_relation_locks(self, locks: Iterable[Lock], commit_ts: int) -> None:
        """Make later checks look up each key's relation too, if one of these locks is on a whole relation."""
        if any(len(key) == RELATION_BYTES for key, _ in locks):
            self._rare_ts = max(self._rare_ts, commit_ts)

    def _remember_event(self, event: Event) -> None:
        """Record a committed event, or one part of it, so that later checks end as if `judge` had recorded it."""
        if event.locks:
            self._note_relation_locks(event.locks, event.commit_ts)

        if event.bulk:
            # The relations and the blocks of hashes are spread over the parts, so the event is recorded with its last.
            self._arriving = (self._arriving if event.part else []) + event.relations
            if not event.more:
                pairs, self._arriving = self._arriving, []
                hashes = KeyHashes(block for block, kind in pairs if kind == KEY_HASHES)
                relations = [(prefix, kind) for prefix, kind in pairs if kind != KEY_HASHES]
                self._remember_bulk(event.position, event.commit_ts, event.txid, relations, event.locks, hashes)
        elif len(event.writes) + len(event.locks) <= FEW_KEYS:
            self._recent.add(event.position, event.commit_ts, event.txid, event.writes, event.locks)
        else:
            is_part = bool(event.part) or event.more
            touched = _touched(event.commit_ts, event.txid, event.writes, event.locks, is_part=is_part)
            self._recent.add_large(event.position, touched)

        # The first part has the catalog changes.
        if not event.part:
            self._conclude(event.commit_ts, event.catalog_changes)

    def _conclude(self, commit_ts: int, catalog_changes: list[int]) -> None:
        """Record an event's schema changes, and prune what has left the window or exceeds `keys_max`."""
        for oid in catalog_changes:
            self._catalog[oid] = commit_ts
            self._catalog_order.append((commit_ts, oid))
            self.floor = max(self.floor, _FLOOR_IDS - oid)  # negative unless the id is a `floor_id`

        # A long transaction on this node may need events that have left the window.
        horizon = commit_ts - self.window_us
        if horizon > self.kept_since:
            horizon = self.kept_since

        # One generation per commit bounds the pause. If that leaves some records of a large event, they are harmless,
        # because no check looks back further than `known_since`.
        recent, dropped_ts = self._recent, 0
        if recent.oldest_ts <= horizon:
            dropped_ts = recent.drop_oldest()

        # Beyond the limit on memory, generations within the window go too, but never the event that is being recorded.
        while recent.keys_count > self.keys_max and recent.oldest_ts < commit_ts and self._may_forget:
            dropped_ts = recent.drop_oldest()

        if dropped_ts > self.known_since:
            self.known_since = dropped_ts
            while self._large and self._large[0].commit_ts <= dropped_ts:
                self._large.popleft()

        # Schema changes are small, so they are pruned only by the window. An object stays if it has changed again
        # since.
        while self._catalog_order and self._catalog_order[0][0] <= horizon:
            changed_ts, oid = self._catalog_order.popleft()
            self._catalog_since = changed_ts
            if self._catalog.get(oid) == changed_ts:
                del self._catalog[oid]

    def _recall(self, snapshot: int) -> None:
        """Load older events of the window from the event log, so that the state is complete after `snapshot`.

        Load only back to the snapshot, or one second of log time if that is more. A verdict needs nothing older (an
        earlier commit with the same id is also after the snapshot), and after a restart the window may hold a million
        events at 17 µs each.
        """
        after = max(
            self.commit_ts - self.window_us, min(snapshot, self.known_since - _RECALL_US_MIN), self._removed_through()
        )
        if self._history is None or after >= self.known_since:
            return

        # Records can only be appended, so a second adjudicator collects the older ones, without pruning any.
        older = Adjudicator(window_us=_UNLIMITED, bulk_keys_max=self.bulk_keys_max, keys_max=_UNLIMITED)
        older.restore(self._history(after, self.known_since))

        # Put its state before this one's. Of an object that both know, this one has the later change.
        for oid, commit_ts in older._catalog.items():
            self._catalog.setdefault(oid, commit_ts)
        self._catalog_order.extendleft(reversed(older._catalog_order))
        self._large.extendleft(reversed(older._large))
        self._recent.put_before(older._recent)
        self._rare_ts = max(self._rare_ts, older._rare_ts)
        self.floor = max(self.floor, older.floor)
        self.known_since = after


def _newest_excluding(last: LastAccesses, key: bytes, strength: int) -> int:
    """Return the timestamp of the last access to `key` that conflicts with `strength`, or 0."""
    *tables, stamps = last
    return max([stamps[tables[theirs - 1].get(key, 0)] for theirs in CONFLICTING[strength]], default=0)


def _touched(
    commit_ts: int,
    txid: int,
    writes: Sequence[Write],
    locks: Sequence[Lock],
    *,
    is_noted: bool = True,
    is_part: bool = False,
) -> Touched:
    """Return the record of these writes and locks.

    Args:
        is_noted: False to leave the keys out of `LastAccesses`, because the caller checks them by other means.
        is_part: Whether the writes are from a part of a large event, which may also have chunks and DERIVE steps.

    Raises:
        IndexError: A write or lock has a kind that it may not have. `judge` turns that into MALFORMED.
    """
    keys: list[bytes] = []
    kinds: list[int] = []
    for key, _, kind in writes:
        keys.append(key)
        kinds.append(kind)
    for key, kind in locks:
        keys.append(key)
        kinds.append(kind)

    # An unknown kind must be refused now, because later checks use each kind as an index into `STRENGTH`.
    write_kinds = _PART_KINDS if is_part else _WRITE_KINDS
    if not (write_kinds.issuperset(kinds[: len(writes)]) and _LOCK_KINDS.issuperset(kinds[len(writes) :])):
        raise IndexError(f"unknown kind of write or lock: {min(kinds)} … {max(kinds)}")
    return Touched(commit_ts, txid, tuple(keys), tuple(kinds), is_checked=True, is_noted=is_noted)
