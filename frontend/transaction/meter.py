"""The counters of one session's CPU time, bytes read and bytes written, from which its DPUs are computed.

    Reader.get, MeteredScan ──▶ read     ─┐
    Transaction.put ──────────▶ written  ─┼─▶ Meter ──once a second──▶ `frontend.services.usage`
    handlers, task slices ────▶ seconds  ─┘

Bytes are counted above all caches, as `frontend.transaction.dpu` defines them. A scan that may stop early counts
only the rows that the plan takes, because batch boundaries depend on caches and on deleted rows.

Reading the CPU clock is a system call that takes a third as long as a point read. Inline statements and a task's first
time slice never wait, so they are timed with `perf_counter`. Later slices and forked workers use the CPU clock.

Hot path: `end_transaction`, and the additions that `Transaction` and `Session` inline. Guarded by
tests/frontend/bench_transactions.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import sub
from time import perf_counter

from frontend.transaction.dpu import ACCESS_BYTES_MIN, READ_BYTES_MIN, WRITTEN_BYTES_MIN
from frontend.transaction.region_waits import RegionWaits
from storage.cache.column_pages import Row, size_of
from storage.store import MatchingScan, ProjectedScan, Scan

Pair = tuple[bytes, bytes]
Found = tuple[bytes, bytes | None]
LookUp = Callable[[Sequence[bytes], int], Iterable[bytes | None]]


class Meter:
    """Totals since the session began.

    Attributes:
        seconds: CPU time, without the interval that is being timed.
        read, written: Bytes, including the minimum for each lookup, scan and write.
        read_padding, written_padding: Bytes by which ended transactions fell short of their minima.
        transactions: The number of ended transactions.
        read_at_ends: The value of `read` at the end of the last transaction that `transactions` and `read_padding`
            include, and at the end of each later one. `settle` includes those.
        has_budget: Whether the session's role has a budget, which must be checked before each statement.
        region_waits: None unless the cluster had several regions when the session began.
    """

    __slots__ = (
        "_began", "_clock", "_written_before", "has_budget", "read", "read_at_ends", "read_padding", "seconds",
        "region_waits", "transactions", "written", "written_padding",
    )  # fmt: skip

    def __init__(self) -> None:
        self.seconds = self._began = 0.0
        self.read = self.written = self.read_padding = self.written_padding = self.transactions = 0
        self.read_at_ends = [0]
        self._written_before = 0  # when the current transaction began
        self._clock: Callable[[], float] | None = None
        self.has_budget = False
        self.region_waits: RegionWaits | None = None

    def start(self, clock: Callable[[], float] = perf_counter) -> None:
        """Start timing work that does not wait. `clock` returns seconds."""
        self._clock = clock
        self._began = clock()

    def stop(self) -> None:
        """Add the time since `start`, unless that has been done."""
        if self._clock is not None:
            self.seconds += self._clock() - self._began
            self._clock = None

    def reading(self) -> tuple[float, int, int]:
        """Return (CPU seconds up to this instant, bytes read, bytes written)."""
        return self.seconds + (0.0 if self._clock is None else self._clock() - self._began), self.read, self.written

    def since(self, reading: tuple[float, int, int]) -> tuple[float, int, int]:
        """Return what has been counted since an earlier `reading`, in the same form."""
        seconds, read, written = self.reading()
        return seconds - reading[0], read - reading[1], written - reading[2]

    @property
    def is_in_transaction(self) -> bool:
        """Check whether anything has been read or written since the last `end_transaction`."""
        return self.read != self.read_at_ends[-1] or self.written != self._written_before

    def end_transaction(self) -> None:
        """Count a transaction, and raise its reads and its writes to their minima if it had any."""
        self.read_at_ends.append(self.read)
        if self.written != self._written_before:
            count, self._written_before = self.written - self._written_before, self.written
            if count < WRITTEN_BYTES_MIN:
                self.written_padding += WRITTEN_BYTES_MIN - count

    def settle(self) -> None:
        """Bring `transactions` and `read_padding` up to date, which costs less for many transactions together."""
        ends = self.read_at_ends
        if len(ends) > 1:
            self.transactions += len(ends) - 1
            for size, count in Counter(map(sub, ends[1:], ends, strict=False)).items():
                self.read_padding += (READ_BYTES_MIN - size) * count if 0 < size < READ_BYTES_MIN else 0
            del ends[:-1]

    def count_lookup(self, key: bytes, value: bytes | None) -> bytes | None:
        """Count a lookup of `key` that found `value`, and return `value`."""
        size = 0 if value is None else len(key) + len(value)
        self.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN
        return value

    def count_lookups(self, keys: list[bytes], values: list[bytes | None]) -> None:
        """Count the lookups of `keys`, of which there is at least one, that found `values`."""
        found = [*filter(None, values)]
        key_sizes, sizes = {*map(len, keys)}, {*map(len, found)}  # few in most tables, so `min` and `max` are fast
        if max(key_sizes) + max(sizes, default=0) <= ACCESS_BYTES_MIN:
            self.read += ACCESS_BYTES_MIN * len(keys)
        elif len(found) == len(keys) and min(key_sizes) + min(sizes) >= ACCESS_BYTES_MIN:
            self.read += sum(map(len, keys)) + sum(map(len, found))
        else:
            for key, value in zip(keys, values, strict=True):
                size = len(key) + len(value) if value else 0
                self.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN

    def count_scanned(self, size: int, prepaid: int) -> int:
        """Count bytes of a scan whose minimum still covers `prepaid` bytes, and return how many it covers then."""
        if size <= prepaid:
            return prepaid - size
        self.read += size - prepaid
        return 0

    def count_writes(self, sizes: list[int]) -> None:
        """Count rows and index entries of these sizes as written."""
        self.written += metered_bytes(sizes)


def metered_bytes(sizes: list[int]) -> int:
    """Return the bytes that are counted for writing rows and index entries of these sizes."""
    return sum([size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN for size in sizes])


UNMETERED = Meter()
"""The meter of work that belongs to no session. It is never read."""


class MeteredScan:
    """A scan of a key range that counts its bytes. A short or empty batch does not end it; check `done`.

    The minimum is counted when the scan begins, and covers its first rows. Nested loop joins start a scan for each row,
    so the methods that count single rows call nothing.
    """

    __slots__ = ("_meter", "_prepaid", "_scan", "done")

    def __init__(self, scan: Scan, meter: Meter) -> None:
        self._scan = scan
        self._meter = meter
        self._prepaid = ACCESS_BYTES_MIN
        self.done = False
        meter.read += ACCESS_BYTES_MIN

    def fetch(self, limit: int) -> list[Pair]:
        """Return up to `limit` more (key, value) pairs, for a caller that uses all of them."""
        pairs = self._scan.fetch(limit)
        self.done = self._scan.done
        self._prepaid = self._meter.count_scanned(size_of(pairs), self._prepaid)
        return pairs

    def each(self, limit: int) -> Iterator[Pair]:
        """Yield up to `limit` more (key, value) pairs, and count only those that the caller takes."""
        pairs = self._scan.fetch(limit)
        self.done = self._scan.done
        meter, prepaid = self._meter, self._prepaid
        for pair in pairs:
            if not prepaid:
                meter.read += len(pair[0]) + len(pair[1])
            elif (prepaid := prepaid - len(pair[0]) - len(pair[1])) < 0:
                meter.read -= prepaid
                prepaid = 0
            yield pair
        self._prepaid = prepaid

    def fetch_indexed(self, limit: int, rows_at: bytes, look_up: LookUp, ahead: int) -> Iterable[Found]:
        """Return (key, value or None) of the rows of up to `limit` more index entries, for a caller that uses all.

        Args:
            rows_at: The key prefix of the table's rows.
            look_up, ahead: `Reader.peek_each`, and its batch size.
        """
        keys = [rows_at + suffix for _, suffix in self.fetch(limit)]
        if not keys:
            return ()
        values = [*look_up(keys, ahead)]
        self._meter.count_lookups(keys, values)
        return zip(keys, values, strict=True)

    def each_indexed(self, limit: int, rows_at: bytes, look_up: LookUp, ahead: int) -> Iterator[Found]:
        """Yield the same as `fetch_indexed` returns, and count only the entries and rows that the caller takes."""
        entries = self._scan.fetch(limit)
        self.done = self._scan.done
        if not entries:
            return
        keys = [rows_at + suffix for _, suffix in entries]
        meter, prepaid = self._meter, self._prepaid
        for (entry, suffix), key, value in zip(entries, keys, look_up(keys, ahead), strict=True):
            size = len(key) + len(value) if value else 0
            if size < ACCESS_BYTES_MIN:
                size = ACCESS_BYTES_MIN
            if not prepaid:
                size += len(entry) + len(suffix)
            elif (prepaid := prepaid - len(entry) - len(suffix)) < 0:
                size -= prepaid
                prepaid = 0
            meter.read += size
            yield key, value
        self._prepaid = prepaid


class KnownRange:
    """A faster `MeteredScan` for a few cached pairs, which its caller takes in one batch."""

    __slots__ = ("_meter", "done", "pairs")

    def __init__(self, pairs: Sequence[Pair], meter: Meter) -> None:
        self.pairs, self._meter, self.done = pairs, meter, False  # An empty batch leads to the plan's yield point too.
        size = 0
        for key, value in pairs:
            size += len(key) + len(value)
        meter.read += size if size > ACCESS_BYTES_MIN else ACCESS_BYTES_MIN

    def fetch(self, limit: int) -> Sequence[Pair]:
        """Return all pairs."""
        self.done = True
        return self.pairs

    def fetch_indexed(self, limit: int, rows_at: bytes, look_up: LookUp, ahead: int) -> Iterable[Found]:
        """Return (key, value or None) of the rows of all index entries."""
        self.done = True
        if not self.pairs:
            return ()
        if len(self.pairs) == 1:  # The iterators below would cost more than this row.
            key = rows_at + self.pairs[0][1]
            (value,) = look_up((key,), ahead)
            return ((key, self._meter.count_lookup(key, value)),)
        keys = [rows_at + suffix for _, suffix in self.pairs]
        return zip(keys, map(self._meter.count_lookup, keys, look_up(keys, ahead), strict=False), strict=True)


class MeteredMatches:
    """A scan that storage nodes filter. It counts the rows that they reject, as if the plan had read them.

    Args:
        report: Called with the number of rows that were rejected before each pair, and after the last of a reply.
    """

    __slots__ = ("_meter", "_prepaid", "_report", "_scan", "done")

    def __init__(self, scan: MatchingScan, meter: Meter, report: Callable[[int], None] | None) -> None:
        self._scan = scan
        self._meter = meter
        self._report = report
        self._prepaid = ACCESS_BYTES_MIN
        self.done = False
        meter.read += ACCESS_BYTES_MIN

    def each(self, limit: int) -> Iterator[Pair]:
        """Yield up to `limit` more (key, value) pairs, and count the rows up to the last one that the caller takes."""
        matches = self._scan.fetch(limit)
        self.done = self._scan.done
        for pair, rejected in matches:
            size = (len(pair[0]) + len(pair[1]) if pair else 0) + (rejected[1] if rejected else 0)
            self._prepaid = self._meter.count_scanned(size, self._prepaid)
            if rejected and self._report is not None:
                self._report(rejected[0])
            if pair:
                yield pair

    fetch = each


class MeteredColumns:
    """A scan of selected columns that counts the bytes of whole rows, one batch at a time."""

    __slots__ = ("_meter", "_prepaid", "_scan", "done")

    def __init__(self, scan: ProjectedScan, meter: Meter) -> None:
        self._scan = scan
        self._meter = meter
        self._prepaid = ACCESS_BYTES_MIN
        self.done = False
        meter.read += ACCESS_BYTES_MIN

    def fetch(self) -> Iterable[Row]:
        """Return the next few hundred rows. The result may be empty before the end; check `done`."""
        rows = self._scan.fetch()
        self.done = self._scan.done
        self._prepaid = self._meter.count_scanned(self._scan.fetched_bytes, self._prepaid)
        return rows
