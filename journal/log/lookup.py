"""The interface for readers of the event log, and lookups by position, by LSN, by time, and by ranges of these."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Protocol

from journal.errors import DamagedHistory
from journal.event import Provenance, decode_event, decode_event_head
from journal.log.event_log import EventPlace, LocatedEvent, LocatedRecord, LookupKey, RecordBoundary
from journal.log.event_records import bodies_of
from journal.log.timelines import Timelines

HEADS_PER_STEP = 500
REST_SECONDS = 0.001
_READ_BYTES_MIN = 64 << 10
RECORDS_BYTES = 256 << 10
"""Bytes of records to read in one step, which takes less than a millisecond."""


class ReadableLog(Protocol):
    """What change streams and history queries need of an event log. `EventLog` documents the members.

    On a node without a log of its own (`storage.ranges.remote_log`), `lsn`, `find` and `records` wait for a journal
    member, and new events arrive meanwhile. The bounds of the retained events, and `written_lsn`, are as of the
    member's last reply.
    """

    on_append: Callable[[list[LocatedEvent]], None] | None

    @property
    def is_remote(self) -> bool: ...

    @property
    def timelines(self) -> Timelines: ...

    @property
    def position(self) -> int: ...

    @property
    def commit_ts(self) -> int: ...

    @property
    def large_behind(self) -> int: ...

    @property
    def first_position(self) -> int: ...

    @property
    def first_lsn(self) -> int: ...

    @property
    def retained_after(self) -> int: ...

    @property
    def written_lsn(self) -> int: ...

    @property
    def lsn(self) -> int: ...

    def find(self, key: LookupKey, value: int) -> EventPlace: ...

    def records(
        self, position: int, after: RecordBoundary | None = None, *, read_bytes: int = RECORDS_BYTES
    ) -> Iterator[LocatedRecord]: ...


def place_of(log: ReadableLog, position: int) -> EventPlace:
    """Return the place of the event at `position`, which may be the next event.

    Raises:
        IndexError: The position is not retained, or is beyond the next event.
    """
    # `find` returns the nearest place, so another position shows on which side of the log this one lies.
    place = log.find("position", position)
    if place.position > position:
        raise IndexError(f"position {position} is not retained; the oldest is {place.position}")
    if place.position < position:
        raise IndexError(f"there is no position {position}; the last is {place.position - 1}")
    return place


def lsn_of(log: ReadableLog, position: int) -> int:
    """Return the LSN at which the event at `position` starts, or will start if it is the next event.

    Raises:
        IndexError: The position is not retained, or is beyond the next event.
    """
    return place_of(log, position).lsn


def position_at_lsn(log: ReadableLog, lsn: int) -> int:
    """Return the position of the event that contains `lsn`, or the next position if there is none yet.

    Raises:
        IndexError: The LSN is not retained.
    """
    place = log.find("lsn", lsn)
    if lsn < place.lsn:
        raise IndexError(f"LSN {lsn} is not retained; the oldest is {place.lsn}")
    return place.position


def position_after(log: ReadableLog, commit_ts: int) -> int:
    """Return the position of the first event committed after `commit_ts` (µs since the Unix epoch).

    If there is no such event, return the position after the last event.

    Raises:
        IndexError: Some events after this time are not retained.
    """
    place = log.find("time", commit_ts)

    # This is checked after the search, because a remote log learns of removals from the reply.
    if commit_ts < log.retained_after:
        raise IndexError(f"not all events after {commit_ts} are retained; the oldest is position {log.first_position}")
    return place.position


def positions_between(log: ReadableLog, lsns: tuple[int, int], times: tuple[int, int]) -> tuple[int, int]:
    """Return the (first, last) retained positions that are within both an LSN range and a time range.

    All bounds are inclusive, and times are in µs since the Unix epoch. If no event matches, last is less than first.
    """
    end_lsn = log.lsn  # this writes the queued events, so it comes before `position` is read
    first, last = log.first_position, log.position

    # Each bound needs a search only if it lies within the log. An upper bound before the log matches nothing.
    if lsns[0] > log.first_lsn:
        first = max(first, log.find("lsn", lsns[0]).position)
    if lsns[1] < end_lsn:
        last = min(last, log.find("lsn", lsns[1]).position if lsns[1] >= log.first_lsn else 0)
    if times[0] > log.retained_after:
        first = max(first, log.find("time", times[0] - 1).position)  # "time" finds the first event after its argument
    if times[1] < log.commit_ts:
        last = min(last, log.find("time", times[1]).position - 1 if times[1] >= log.retained_after else 0)
    return first, last


def _until_damage(records: Iterator[LocatedRecord], after_lsn: int = 0) -> Iterator[LocatedRecord]:
    """End a batch before a damaged record that its reader may not need, unless it has none after `after_lsn`."""
    has_found = False
    try:
        for each in records:
            has_found = each.place.lsn > after_lsn
            yield each
    except DamagedHistory:
        if not has_found:
            raise


def next_records(log: ReadableLog, position: int, place: RecordBoundary | None, size: int) -> list[LocatedRecord]:
    """Return the next records, about `size` bytes, or an empty list at the end of the log.

    The batch starts at `place`, the boundary after a record that was returned earlier. If `place` is None, it starts at
    the record containing `position`.

    Raises:
        IndexError: The position is not retained.
    """
    found = []
    for each in _until_damage(log.records(position, place, read_bytes=size)):
        found.append(each)
        size -= len(each.record.payload)
        if size <= 0:
            break
    return found


def some_records(log: ReadableLog, position: int, place: RecordBoundary | None) -> list[LocatedRecord]:
    """Return `next_records` of about 256 KiB, from the oldest retained record if that is later than `position`."""
    while True:
        position = max(position, log.first_position)
        try:
            return next_records(log, position, place, RECORDS_BYTES)
        except IndexError:
            if position >= log.first_position:  # otherwise a remote log has only now learned of a removal
                raise


def author_of(log: ReadableLog, txid: int, times: tuple[int, int]) -> Generator[float, None, Provenance | None]:
    """Find the node, user and application of a transaction that committed with times[0] < commit_ts <= times[1].

    The times are in µs since the Unix epoch. The generator returns None if there is no such transaction. Between steps,
    it yields the number of seconds that the caller should sleep.
    """
    position, place = log.find("time", times[0]).position, None
    while found := some_records(log, position, place):
        # Only the leading fields are decoded, until the transaction is found.
        bodies = (each for located in found for each in bodies_of("event log", located.record))
        for count, (own, body) in enumerate(bodies, 1):
            head = decode_event_head(body)
            if head.txid == txid:
                return decode_event(body, b"", own).provenance
            if head.commit_ts > times[1]:
                return None
            if not count % HEADS_PER_STEP:
                yield REST_SECONDS
        place = found[-1].place
        yield REST_SECONDS
    return None


def read_batch(
    log: ReadableLog, position: int, after: RecordBoundary | None, through: int, size: int, after_lsn: int = 0
) -> list[LocatedRecord]:
    """Return about `size` bytes of the records with events from `position` to `through`, to send to another node.

    Records that end at or before `after_lsn` are left out. `after` and the errors are those of `EventLog.records`.
    """
    batch = []
    for located in _until_damage(log.records(position, after, read_bytes=max(size, _READ_BYTES_MIN)), after_lsn):
        record, _, _, end = located
        if record.term > through:  # the position of the record's first event
            break
        if end.lsn > after_lsn:
            batch.append(located)
            size -= len(record.payload)
            if size <= 0:
                break
    return batch
