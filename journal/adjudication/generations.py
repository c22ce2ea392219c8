"""The adjudicator's memory of recent events, in generations that are filled, sealed and dropped whole.

    add ──▶ young generation ──full──▶ sealed generations, oldest first ──outside the conflict window──▶ dropped

No dictionary outgrows one generation, so none pauses the node when it is resized, and forgetting needs no work per key.
Almost every snapshot falls within the young generation, which is then the only one that a check reads. A sealed
generation holds only arrays, and tuples and dictionaries of bytes and integers, which the garbage collector skips.

Hot path: `Generations.add` runs for every commit. Measured by tests/journal/bench_adjudicator.py.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from journal.adjudication.conflict_keys import STRENGTH, by_strength
from journal.adjudication.key_hashes import KeyHashes
from journal.event import FIRST_ORDERED_ID, Lock, Write
from journal.invariants import Check, checked_by

GENERATION_RECORDS = 5_450
"""Just under two thirds of a power of two, so that a dictionary with one, two or four keys per event is full."""

GENERATION_KEYS = 32_000

FEW_KEYS = 64
"""Larger key sets are processed in bulk, which has a higher setup cost but takes a quarter of the time per key."""

_HASHES_PER_KEY = 12
"""How many hashes count as one key toward the limits on memory.

Those of the largest event must fit the smallest node, or every transaction that overlaps it would reload that event.
"""

NEVER = 1 << 64
"""A value greater than every timestamp."""

_NUMBERS = tuple(range(GENERATION_RECORDS + 1))
"""Record numbers, which all generations share. A timestamp as a dictionary value would cost 32 bytes per event."""

_Table = dict[bytes, int]

LastAccesses = tuple[_Table, _Table, _Table, _Table, Sequence[int]]
"""Each key's last access with the strengths 1 to 4, followed by a list of commit timestamps.

The dictionaries hold indexes into that list. It starts with 0, so `stamps[table.get(key, 0)]` is 0 for an absent key.
"""


class Touched(msgspec.Struct, gc=False):
    """A record of keys that one event wrote or locked. An event has one record, or one for each of its fragments."""

    commit_ts: int
    txid: int
    keys: Sequence[bytes]
    kinds: Sequence[int]
    is_checked: bool = True
    """False if none of the keys is checked for key conflicts, as in an index build."""
    is_noted: bool = True
    """False if the keys are to be left out of `LastAccesses`, because the caller checks them by other means."""
    hashes: KeyHashes | None = None
    """The keys of a bulk event. `keys` then has only the relations in which they lie."""


class _Generation:
    """Consecutive records, numbered from 1 and stored by column. The columns are lists until the generation is sealed.

    Attributes:
        tables: The first four items of `LastAccesses`, with record numbers as values.
        stamps, txids: The commit timestamp and transaction id of each record.
        keys, kinds: The keys of all small records. Those of record n lie between `ends[n - 1]` and `ends[n]`.
        large: By record number, the records that are too large to be copied into `keys`.
        position: The position of the last record's event.
        sorted_txids: The transaction ids in ascending order. Empty until the generation is sealed.
    """

    def __init__(self) -> None:
        self.tables: tuple[_Table, _Table, _Table, _Table] = ({}, {}, {}, {})
        self.stamps: Any = [0]
        self.txids: Any = [0]
        self.keys: Any = []
        self.kinds: Any = []
        self.ends: Any = [0]
        self.large: dict[int, Touched] = {}
        self.keys_count = self.position = 0
        self.sorted_txids: Sequence[int] = ()

    def seal(self) -> None:
        """Convert the columns to forms that take less memory, and that the garbage collector does not traverse."""
        self.sorted_txids = _packed(sorted(self.txids[1:]))  # record 0 is a dummy
        self.stamps, self.txids, self.ends = _packed(self.stamps), _packed(self.txids), array("I", self.ends)
        self.keys, self.kinds = tuple(self.keys), bytes(self.kinds)

    def records(self, numbers: Iterable[int]) -> Iterator[Touched]:
        """Yield the records with these numbers."""
        stamps, txids, keys, kinds, ends, large = self.stamps, self.txids, self.keys, self.kinds, self.ends, self.large
        for number in numbers:
            if number in large:
                yield large[number]
            else:
                start, end = ends[number - 1], ends[number]
                yield Touched(stamps[number], txids[number], keys[start:end], kinds[start:end])

    def commit_of(self, txid: int) -> tuple[int, int]:
        """Return (position, commit_ts) of a transaction that is in this generation. Positions have no gaps."""
        # Positions are not stored. Each event has a timestamp of its own, so they are counted back from the last.
        later_count = self.txids[::-1].index(txid)
        stamps = self.stamps[-1 - later_count :]
        return self.position + 1 - len(set(stamps)), stamps[0]


def _packed(numbers: list[int]) -> Sequence[int]:
    """Return the numbers in 8 bytes each, if they fit."""
    try:
        return array("q", numbers)
    except OverflowError:  # No SQL node makes such an id, but no proposal may raise an exception.
        return tuple(numbers)


def _newest_ts(generation: _Generation) -> int:
    newest: int = generation.stamps[-1]
    return newest


class Generations:
    """The records of consecutive events, in log order. All timestamps are commit timestamps in µs.

    Attributes:
        young: The last accesses within the young generation, which has all records after `sealed_ts`.
        sealed_ts: Timestamp of the newest record that has been sealed, or 0.
        oldest_ts: Timestamp of the last record of the oldest sealed generation, or `NEVER` if there is none.
        keys_count: The number of keys in all records.
    """

    def __init__(self) -> None:
        self._sealed: list[_Generation] = []
        self._unsealed_txids = range(-1 << 64, FIRST_ORDERED_ID)  # no sealed generation has these
        self.sealed_ts = self.keys_count = 0
        self.oldest_ts = NEVER
        self._start_generation()

    def _start_generation(self) -> None:
        """Begin an empty young generation, with the shortcuts by which the hot path reaches its dictionaries."""
        self._young = _Generation()
        self._young_txids: set[int] = set()
        tables = self._young.tables
        self.young: LastAccesses = (*tables, self._young.stamps)
        self._table_of_kind = [tables[strength - 1] if strength else None for strength in STRENGTH]

    def _check_add(self, position: int, commit_ts: int, *_: object) -> Check:
        young = self._young
        assert commit_ts >= max(young.stamps[-1], self.sealed_ts), "bisection needs the records in commit order"
        if self._young_txids:
            is_new_event = commit_ts > young.stamps[-1]
            assert position == young.position + is_new_event, "`commit_of` counts positions by timestamps"
        yield

    @checked_by(_check_add)
    def add(
        self,
        position: int,
        commit_ts: int,
        txid: int,
        writes: Sequence[Write],
        locks: Sequence[Lock],
        large: Touched | None = None,
    ) -> None:
        """Append a record of the event at `position`: up to `FEW_KEYS` writes and locks, or else `large`.

        The kinds must be valid.
        """
        young, table_of_kind = self._young, self._table_of_kind
        keys, kinds, number = young.keys, young.kinds, _NUMBERS[len(young.stamps)]

        # Every key goes into the columns, for the checks of ranges. One that can conflict also goes into the dictionary
        # of its strength.
        for key, _, kind in writes:
            keys.append(key)
            kinds.append(kind)
            table = table_of_kind[kind]
            if table is not None:
                table[key] = number
        for key, kind in locks:
            keys.append(key)
            kinds.append(kind)
            table = table_of_kind[kind]
            if table is not None:
                table[key] = number

        # A large record is kept as it is, and its keys enter the dictionaries without Python work per key.
        if large is None:
            count = len(writes) + len(locks)
        else:
            if large.is_checked and large.is_noted:
                for strength, chosen in by_strength(large.keys, large.kinds):
                    young.tables[strength - 1].update(dict.fromkeys(chosen, number))
            young.large[number] = large
            count = len(large.keys) + len(large.hashes or ()) // _HASHES_PER_KEY

        young.ends.append(len(keys))
        young.stamps.append(commit_ts)
        young.txids.append(txid)
        self._young_txids.add(txid)
        young.position = position
        young.keys_count += count
        self.keys_count += count

        if number >= GENERATION_RECORDS or young.keys_count >= GENERATION_KEYS:
            self._seal()

    def add_large(self, position: int, touched: Touched) -> None:
        """Append a record of any size, without copying its keys. Its kinds must be valid."""
        self.add(position, touched.commit_ts, touched.txid, (), (), touched)

    def _seal(self) -> None:
        """Seal the young generation and begin a new one, unless it is empty."""
        young = self._young
        if not self._young_txids:
            return
        young.seal()
        self._sealed.append(young)

        # Ids that follow journal order are far greater than those of nodes, and would hide the greatest of these.
        node_ids_count = bisect_left(young.sorted_txids, FIRST_ORDERED_ID)
        if node_ids_count:
            self._note_sealed_below(young.sorted_txids[node_ids_count - 1] + 1)

        self.oldest_ts, self.sealed_ts = self._sealed[0].stamps[-1], young.stamps[-1]
        self._start_generation()

    def _note_sealed_below(self, txid: int) -> None:
        """Record that `commit_of` must search the sealed generations for the ids below `txid`."""
        self._unsealed_txids = range(max(self._unsealed_txids.start, txid), FIRST_ORDERED_ID)

    def put_before(self, older: Generations) -> None:
        """Take over the records of `older`, which end where these begin."""
        older._seal()  # only one generation can be young
        self._sealed[:0] = older._sealed
        self.keys_count += older.keys_count
        self.oldest_ts = min(self.oldest_ts, older.oldest_ts)
        self._note_sealed_below(older._unsealed_txids.start)
        self.sealed_ts = max(self.sealed_ts, older.sealed_ts)

    def drop_oldest(self) -> int:
        """Drop the oldest sealed generation and return `oldest_ts`. Further records of that event may remain."""
        dropped_ts = self.oldest_ts
        self.keys_count -= self._sealed.pop(0).keys_count
        self.oldest_ts = self._sealed[0].stamps[-1] if self._sealed else NEVER
        return dropped_ts

    def _after(self, commit_ts: int) -> list[_Generation]:
        """Return the generations that may have records after `commit_ts`, oldest first."""
        if commit_ts >= self.sealed_ts:
            return [self._young]
        return [*self._sealed[bisect_right(self._sealed, commit_ts, key=_newest_ts) :], self._young]

    def oldest_first(self, after_ts: int) -> Iterator[Touched]:
        """Yield the records after `after_ts` in log order. Nothing may be added or dropped meanwhile."""
        # The search begins at 1, because record 0 is a dummy.
        for each in self._after(after_ts):
            yield from each.records(range(bisect_right(each.stamps, after_ts, 1), len(each.stamps)))

    def newest_first(self, after_ts: int) -> Iterator[Touched]:
        """Yield the records after `after_ts` in reverse log order. Nothing may be added or dropped meanwhile."""
        for each in reversed(self._after(after_ts)):
            yield from each.records(reversed(range(bisect_right(each.stamps, after_ts, 1), len(each.stamps))))

    def last_accesses(self, keys: set[bytes], after_ts: int) -> LastAccesses:
        """Return the last accesses to `keys`. Those at or before `after_ts` may be missing."""
        # Record numbers mean nothing outside their generation, so the result gets a list of timestamps of its own.
        # Later generations overwrite the accesses of earlier ones.
        merged: tuple[_Table, _Table, _Table, _Table] = ({}, {}, {}, {})
        stamps = [0]
        for generation in self._after(after_ts):
            for place, table in enumerate(generation.tables):
                for key in table.keys() & keys if table else ():
                    merged[place][key] = len(stamps)
                    stamps.append(generation.stamps[table[key]])
        return (*merged, stamps)

    def txid_at(self, commit_ts: int) -> int:
        """Return the id of the transaction that committed at `commit_ts`, or 0 if there is no such record."""
        touched = next(self.oldest_first(commit_ts - 1), None)
        return touched.txid if touched is not None and touched.commit_ts == commit_ts else 0

    def commit_of(self, txid: int) -> tuple[int, int] | None:
        """Return (position, commit_ts) of the transaction's event, or None if there is no record of it."""
        if txid in self._young_txids:
            return self._young.commit_of(txid)
        if txid not in self._unsealed_txids:  # Rare, because ids grow with time.
            for generation in reversed(self._sealed):
                txids = generation.sorted_txids
                if txid <= txids[-1] and txids[bisect_left(txids, txid)] == txid:
                    return generation.commit_of(txid)
        return None
