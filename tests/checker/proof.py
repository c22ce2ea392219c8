"""The white-box proof, which compares what clients saw with the journal in time linear in both.

Given the journal and each transaction's snapshot, nothing has to be inferred. This is client-centric isolation (Crooks
et al. 2017): an isolation level constrains the states that each transaction reads from, and the journal *is* the
sequence of states. Snapshot isolation holds if:

1. **No overlap**: if two events access a key in conflicting ways, the later one's snapshot contains the earlier one.
2. **Snapshot reads**: every read returned the result of replaying the journal up to the snapshot and applying the
   transaction's own writes. This includes aborted transactions, which are also guaranteed a snapshot. Under
   READ COMMITTED, they may have written to an older version of a key, which is why they aborted.
3. **Faithful events**: every acknowledged transaction with writes is in the journal exactly once, with the
   contents that its operations produce. No aborted transaction is in the journal.
4. **Journal integrity**: positions are consecutive, timestamps increase and hashes chain (`chain.check_chain`).

Strong reads and sessions add a guarantee about time:

5. **Recency**: a strong transaction's snapshot contains everything acknowledged before it began, and everything
   that its session read or wrote earlier. Under READ COMMITTED, that is before its last statement began.

SERIALIZABLE adds:

6. **Unchanged reads**: nothing that a writing transaction read changed between its snapshot and its commit.

A transaction is matched to its event by txid. If the recorder does not know the txid (most drivers do not), the match
is the event that leaves a key with exactly the value that the transaction wrote. If other transactions wrote the same
value (bank balances), the report counts the transaction as *unidentified*. An event that no client recorded, such as
the setup, may also contain that value. It is not matched if it changes keys that the transaction did not write, or if a
client saw it before the transaction began.

Points 1, 2, 5 and 6 are not checked for a transaction whose snapshot is unknown. The report counts what was compared,
and tests should assert on those counts.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Container, Mapping, Sequence
from itertools import accumulate

from journal.event import Event
from tests.checker.chain import Decoder, check_chain, decode_events
from tests.checker.history import (
    Append,
    Content,
    Isolation,
    JournalEvent,
    Key,
    Operation,
    Outcome,
    ReadList,
    ReadRegister,
    Touch,
    Transaction,
    Value,
    Write,
)
from tests.checker.report import AnomalyKind, Findings, Report, merge, show_elements
from tests.checker.statements import split_read_committed

CONFLICTS: dict[Touch, tuple[Touch, ...]] = {
    Touch.EXCLUSIVE: (Touch.EXCLUSIVE, Touch.UPDATE, Touch.FOR_SHARE, Touch.SHARE),
    Touch.UPDATE: (Touch.EXCLUSIVE, Touch.UPDATE, Touch.FOR_SHARE),
    Touch.FOR_SHARE: (Touch.EXCLUSIVE, Touch.UPDATE),
    Touch.SHARE: (Touch.EXCLUSIVE,),
}
"""Maps a later event's access strength to the earlier strengths that conflict with it (architecture §3)."""


def prove_journal(
    transactions: Sequence[Transaction],
    events: Sequence[Event],
    decode: Decoder,
    initial: Mapping[Key, Content] | None = None,
) -> Report:
    """Check all six points against raw event log events. For `initial`, see `prove`."""
    journal = decode_events(events, decode)
    return merge(check_chain(events), prove(transactions, journal, initial))


def prove(
    transactions: Sequence[Transaction],
    journal: Sequence[JournalEvent],
    initial: Mapping[Key, Content] | None = None,
) -> Report:
    """Check a recorded history against decoded events, covering every point except the hash chain.

    Args:
        transactions: The history, in any order.
        journal: All events, in order.
        initial: The contents of keys before the first event, if `journal` does not start at position 1.
    """
    return _Proof(split_read_committed(transactions), journal, initial or {}).run()


class _Proof:
    def __init__(
        self, transactions: Sequence[Transaction], journal: Sequence[JournalEvent], initial: Mapping[Key, Content]
    ) -> None:
        self._transactions = transactions
        self._journal = journal
        self._initial = initial
        self._findings = Findings(transactions)
        self._commit_us = [event.commit_us for event in journal]
        self._event_of: dict[int, int] = {}
        """Maps a transaction's index to the index of its event in the journal."""
        self._unidentified: set[int] = set()
        writes = Counter(item for one in transactions for item in _writes(one))
        self._ambiguous = {item for item, count in writes.items() if count > 1}
        self._examined: dict[str, int] = dict.fromkeys(
            ("events", "reads compared", "write sets compared", "transactions found in the journal", "unidentified"), 0
        )

    def run(self) -> Report:
        """Run all checks and return the report."""
        self._examined["events"] = len(self._journal)
        self._check_order()
        self._identify()
        self._check_presence()
        self._check_overlap()
        self._replay()
        self._check_recency()
        return self._findings.report(*self._examined.items())

    # Point 4.

    def _check_order(self) -> None:
        for before, after in zip(self._journal, self._journal[1:], strict=False):
            if after.position != before.position + 1 or after.commit_us <= before.commit_us:
                what = (
                    f"event {before.position} at {before.commit_us} is followed by event {after.position} at "
                    f"{after.commit_us}"
                )
                self._findings.add(AnomalyKind.JOURNAL_ORDER, what, ())

    # Point 3.

    def _identify(self) -> None:
        """Match each transaction to its event."""
        by_txid: dict[int, list[int]] = defaultdict(list)
        for place, event in enumerate(self._journal):
            by_txid[event.txid].append(place)
        recorded = {one.txid: index for index, one in enumerate(self._transactions) if one.txid is not None}
        for txid, places in by_txid.items():
            if len(places) > 1:
                positions = ", ".join(str(self._journal[place].position) for place in places)
                concerned = [recorded[txid]] if txid in recorded else []
                what = f"transaction id {txid} is in the journal {len(places)} times, at {positions}"
                self._findings.add(AnomalyKind.DOUBLE_EVENT, what, concerned)
        for index, transaction in enumerate(self._transactions):
            if transaction.txid is not None and transaction.txid in by_txid:
                self._event_of[index] = by_txid[transaction.txid][0]
        without_id = [index for index, one in enumerate(self._transactions) if one.txid is None and one.writes]
        if without_id:
            by_value, earlier = self._places_by_value(), self._events_before(without_id)
            for index in without_id:
                self._identify_by_value(index, by_value, earlier[index], recorded)
        self._examined["transactions found in the journal"] = len(self._event_of)

    def _events_before(self, indexes: Sequence[int]) -> dict[int, int]:
        """Count, for each given transaction, the events that clients had seen or committed before it began."""
        ends = sorted(
            (one.ended_us, self._visible_after(index))
            for index, one in enumerate(self._transactions)
            if one.snapshot_us is not None
        )
        counts = [0, *accumulate((count for _, count in ends), max)]
        return {index: counts[bisect_left(ends, (self._transactions[index].began_us, 0))] for index in indexes}

    def _places_by_value(self) -> dict[tuple[Key, Value], list[int]]:
        places: dict[tuple[Key, Value], list[int]] = defaultdict(list)
        for place, event in enumerate(self._journal):
            for key, content in event.contents:
                if isinstance(content, tuple):
                    value = content[-1] if content else None
                else:
                    value = content
                if value is not None:
                    places[key, value].append(place)
        return places

    def _identify_by_value(
        self, index: int, by_value: Mapping[tuple[Key, Value], list[int]], earlier_count: int, recorded: Container[int]
    ) -> None:
        written = dict(_writes(self._transactions[index]))

        def is_foreign(place: int) -> bool:
            event = self._journal[place]
            changes_other_keys = any(key not in written for key, _ in event.contents)
            return event.txid not in recorded and (changes_other_keys or place < earlier_count)

        final = set(written.items())
        places = sorted({place for item in final for place in by_value.get(item, ()) if not is_foreign(place)})
        if not final.isdisjoint(self._ambiguous):
            self._examined["unidentified"] += 1
            self._unidentified.add(index)
        elif places:
            self._event_of[index] = places[0]
            if len(places) > 1:
                positions = ", ".join(str(self._journal[place].position) for place in places)
                what = f"what T{index} wrote is in the journal {len(places)} times, at {positions}"
                self._findings.add(AnomalyKind.DOUBLE_EVENT, what, [index])

    def _check_presence(self) -> None:
        for index, transaction in enumerate(self._transactions):
            place = self._event_of.get(index)
            if place is None:
                lost = transaction.outcome is Outcome.COMMITTED and transaction.writes
                if lost and index not in self._unidentified:
                    what = f"T{index} was acknowledged, but no event of the journal is its"
                    self._findings.add(AnomalyKind.MISSING_EVENT, what, [index])
                continue
            event = self._journal[place]
            if transaction.outcome is Outcome.ABORTED:
                what = f"T{index} was told that it aborted, but event {event.position} is its"
                self._findings.add(AnomalyKind.ABORTED_EVENT, what, [index])
            for name, told, truth in (
                ("position", transaction.position, event.position),
                ("commit timestamp", transaction.commit_us, event.commit_us),
            ):
                if told is not None and told != truth:
                    what = f"T{index} was told {name} {told}; its event has {truth}"
                    self._findings.add(AnomalyKind.WRONG_EVENT, what, [index])

    # Point 1.

    def _check_overlap(self) -> None:
        transaction_of = {place: index for index, place in self._event_of.items()}
        newest: dict[bytes, dict[Touch, int]] = defaultdict(dict)
        for place, event in enumerate(self._journal):
            index = transaction_of.get(place)
            snapshot_us = None if index is None else self._transactions[index].snapshot_us
            if index is not None and snapshot_us is not None:
                self._examined["write sets compared"] += 1
                for key, touch in event.touches:
                    self._check_touch(index, event, snapshot_us, key, newest[key], touch, transaction_of)
            for key, touch in event.touches:
                newest[key][touch] = place

    def _check_touch(
        self,
        index: int,
        event: JournalEvent,
        snapshot_us: int,
        key: bytes,
        newest: Mapping[Touch, int],
        touch: Touch,
        transaction_of: Mapping[int, int],
    ) -> None:
        place = max((newest[excluded] for excluded in CONFLICTS[touch] if excluded in newest), default=-1)
        if place >= 0 and self._commit_us[place] > snapshot_us:
            other = self._journal[place]
            what = (
                f"T{index} (snapshot {snapshot_us}, committed {event.commit_us} as event {event.position}) and event "
                f"{other.position}, committed {other.commit_us} in between, both hold the stored key {key.hex()}"
            )
            concerned = [index, transaction_of[place]] if place in transaction_of else [index]
            self._findings.add(AnomalyKind.OVERLAPPING_WRITES, what, concerned, [name for name, _ in event.contents])

    # Points 2, 3 (contents) and 6.

    def _replay(self) -> None:
        """Replay the journal once, stopping at each snapshot in order to verify the reads made there."""
        content: dict[Key, Content] = dict(self._initial)
        changed: dict[Key, list[int]] = defaultdict(list)
        for event in self._journal:
            for key, _ in event.contents:
                changed[key].append(event.commit_us)
        snapshots = sorted(
            (one.snapshot_us, index) for index, one in enumerate(self._transactions) if one.snapshot_us is not None
        )
        place = 0
        for snapshot_us, index in snapshots:
            while place < len(self._journal) and self._journal[place].commit_us <= snapshot_us:
                content.update(self._journal[place].contents)
                place += 1
            written = self._check_reads(index, content)
            if index in self._event_of:
                event = self._journal[self._event_of[index]]
                self._check_contents(index, event, written)
                if self._transactions[index].isolation is Isolation.SERIALIZABLE:
                    self._check_unchanged(index, snapshot_us, event, changed)

    def _check_reads(self, index: int, content: Mapping[Key, Content]) -> dict[Key, Content]:
        """Replay a transaction on its snapshot, verify its reads, and return the final contents it wrote."""
        transaction = self._transactions[index]
        written, reads = _run(transaction.operations, content)
        if transaction.isolation is Isolation.READ_COMMITTED and index not in self._event_of:
            # Its last statement may have waited for the commit in flight that conflicts with an earlier one's write.
            for key in {key for key, seen, expected in reads if key in written and seen != expected}:
                own = [each for each in transaction.operations if each.key == key]
                events = self._journal[: self._visible(index)]
                older = [self._initial.get(key), *[new for one in events for name, new in one.contents if name == key]]
                if any(all(seen == expected for _, seen, expected in _run(own, {key: each})[1]) for each in older):
                    reads = [read for read in reads if read[0] != key]
        for read in reads:
            self._check_read(index, *read)
        return written

    def _check_read(self, index: int, key: Key, seen: Content, expected: Content) -> None:
        self._examined["reads compared"] += 1
        if seen != expected:
            snapshot_us = self._transactions[index].snapshot_us
            what = (
                f"T{index} read {key} = {_show(seen)}; replaying up to its snapshot {snapshot_us} gives "
                f"{_show(expected)}"
            )
            self._findings.add(AnomalyKind.WRONG_READ, what, [index], [key])

    def _check_contents(self, index: int, event: JournalEvent, written: Mapping[Key, Content]) -> None:
        contents = dict(event.contents)
        for key in dict.fromkeys((*written, *contents)):
            if key not in contents:
                what = f"event {event.position} of T{index} does not change {key}, to which T{index} wrote"
            elif key not in written:
                what = f"event {event.position} of T{index} changes {key}, to which T{index} did not write"
            elif contents[key] != written[key]:
                what = (
                    f"event {event.position} of T{index} leaves {key} = {_show(contents[key])}; on its snapshot its "
                    "operations "
                    f"give {_show(written[key])}"
                )
            else:
                continue
            self._findings.add(AnomalyKind.WRONG_EVENT, what, [index], [key])

    def _check_unchanged(
        self, index: int, snapshot_us: int, event: JournalEvent, changed: Mapping[Key, list[int]]
    ) -> None:
        reads = (one.key for one in self._transactions[index].operations if isinstance(one, ReadList | ReadRegister))
        for key in dict.fromkeys(reads):
            changes = changed.get(key, [])
            place = bisect_right(changes, snapshot_us)
            if place < len(changes) and changes[place] < event.commit_us:
                what = (
                    f"T{index} is SERIALIZABLE and read {key} at {snapshot_us}, which had changed at "
                    f"{changes[place]}, before "
                    f"T{index} committed at {event.commit_us}"
                )
                self._findings.add(AnomalyKind.CHANGED_READ, what, [index], [key])

    # Point 5.

    def _check_recency(self) -> None:
        """Check that each strong snapshot covers all events that earlier transactions saw or committed.

        Sweep over begin times while tracking the highest event count observed by any finished transaction.
        """
        shown = self._shown_at_end()
        ends = sorted((self._transactions[index].ended_us, count, index) for index, (count, _) in shown.items())
        begins = sorted(
            (one.due_us, one.ended_us, index)
            for index, one in enumerate(self._transactions)
            if one.strong and one.snapshot_us is not None
        )
        place, due, due_to = 0, 0, -1
        in_session: dict[tuple[str, int], tuple[int, int]] = {}
        for began_us, _, index in begins:
            while place < len(ends) and ends[place][0] < began_us:
                if ends[place][1] > due:
                    _, due, due_to = ends[place]
                place += 1
            visible = self._visible(index)
            session = self._transactions[index].session
            session_due, session_due_to = in_session.get(session, (0, -1))
            if visible < session_due:
                self._report_stale(
                    index, session_due_to, visible, session_due, self._session_kind(session_due_to, session_due)
                )
            if visible < due and (due_to != session_due_to or visible >= session_due):
                kind = AnomalyKind.STALE_READ if shown[due_to][1] else AnomalyKind.READ_INVERSION
                self._report_stale(index, due_to, visible, due, kind)
            after = self._visible_after(index)
            if after > session_due:
                in_session[session] = (after, index)

    def _shown_at_end(self) -> dict[int, tuple[int, bool]]:
        """Map each acknowledged strong transaction to (event count, whether its commit sets that count).

        The count is the number of events that any later transaction must see.
        """
        shown = {}
        for index, transaction in enumerate(self._transactions):
            if transaction.outcome is Outcome.COMMITTED and transaction.strong:
                if index in self._event_of:
                    shown[index] = (self._event_of[index] + 1, True)
                elif transaction.snapshot_us is not None:
                    shown[index] = (self._visible(index), False)
        return shown

    def _visible(self, index: int) -> int:
        snapshot_us = self._transactions[index].snapshot_us
        assert snapshot_us is not None
        return bisect_right(self._commit_us, snapshot_us)

    def _visible_after(self, index: int) -> int:
        """Return the number of events that the session has seen or committed when the transaction ends."""
        visible = self._visible(index)
        if self._transactions[index].outcome is Outcome.COMMITTED and index in self._event_of:
            visible = max(visible, self._event_of[index] + 1)
        return visible

    def _session_kind(self, other: int, count: int) -> AnomalyKind:
        return AnomalyKind.OWN_WRITES if self._event_of.get(other) == count - 1 else AnomalyKind.MONOTONIC_READS

    def _report_stale(self, index: int, other: int, visible: int, due: int, kind: AnomalyKind) -> None:
        newest = self._journal[visible].position
        what = (
            f"T{index}'s snapshot ends before event {newest}, but T{other}, which had ended before T{index} began, "
            f"{'made' if self._event_of.get(other) == due - 1 else 'saw'} event {self._journal[due - 1].position}"
        )
        self._findings.add(kind, what, [index, other])


def _run(
    operations: Sequence[Operation], content: Mapping[Key, Content]
) -> tuple[dict[Key, Content], list[tuple[Key, Content, Content]]]:
    """Return what the operations write if they begin with `content`, and (key, seen, expected) for each read."""
    written: dict[Key, Content] = {}
    reads: list[tuple[Key, Content, Content]] = []
    for operation in operations:
        key = operation.key
        now = written[key] if key in written else content.get(key)
        match operation:
            case Append(_, value):
                written[key] = (*now, value) if isinstance(now, tuple) else (value,)
            case Write(_, value):
                written[key] = value
            case ReadList(_, values):
                reads.append((key, values, () if now is None else now))
            case ReadRegister(_, value):
                reads.append((key, value, now))
    return written, reads


def _writes(transaction: Transaction) -> list[tuple[Key, Value]]:
    return [(one.key, one.value) for one in transaction.operations if isinstance(one, Append | Write)]


def _show(content: Content) -> str:
    if isinstance(content, tuple):
        return show_elements(content)
    return "nothing" if content is None else str(content)
