"""Lookups in the event log by LSN, by time, and by ranges of either."""

from __future__ import annotations

from collections.abc import Generator

from journal.event import Provenance
from journal.log.event_log import EventLog, LocatedEvent, LocatedRecord, RecordBoundary

HEADS_PER_STEP = 500
REST_SECONDS = 0.001
RECORDS_BYTES = 256 << 10
"""Bytes of records to read in one step, which takes less than a millisecond."""


def lsn_of(log: EventLog, position: int) -> int:
    """Return the LSN at which the event at `position` starts, or will start if it is the next event.

    Raises:
        IndexError: The position is not retained, or is beyond the next event.
    """
    end = log.lsn
    if position == log.position + 1:
        return end
    for events, _ in log.located(position):
        for event, lsn, _ in events:
            if event.position == position:
                return lsn
    raise IndexError(f"there is no position {position}; the last is {log.position}")


def position_at_lsn(log: EventLog, lsn: int) -> int:
    """Return the position of the event that contains `lsn`, or the next position if there is none yet.

    Raises:
        IndexError: The LSN is not retained.
    """
    located = event_at_lsn(log, lsn)
    return log.position + 1 if located is None else located.event.position


def event_at_lsn(log: EventLog, lsn: int) -> LocatedEvent | None:
    """Return the event or event part that contains `lsn`, or None if the log does not reach that far.

    Raises:
        IndexError: The LSN is not retained.
    """
    if lsn >= log.lsn:
        return None
    if lsn < log.first_lsn:
        raise IndexError(f"LSN {lsn} is not retained; the oldest is {log.first_lsn}")
    for events, _ in log.located(log.position_near(lsn)):
        for located in events:
            if located.end_lsn > lsn:
                return located
    return None


def position_after(log: EventLog, commit_ts: int) -> int:
    """Return the position of the first event committed after `commit_ts` (µs since the Unix epoch).

    If there is no such event, return the position after the last event.

    Raises:
        IndexError: Some events after this time are not retained.
    """
    if commit_ts < log.retained_after:
        raise IndexError(f"not all events after {commit_ts} are retained; the oldest is position {log.first_position}")
    for head in log.heads(commit_ts):
        if head.commit_ts > commit_ts:
            return head.position
    return log.position + 1


def positions_between(log: EventLog, lsns: tuple[int, int], times: tuple[int, int]) -> tuple[int, int]:
    """Return the (first, last) retained positions that are within both an LSN range and a time range.

    All bounds are inclusive, and times are in µs since the Unix epoch. If no event matches, last is less than first.
    """
    first, last = log.first_position, log.position
    if lsns[0] > log.first_lsn:
        first = max(first, position_at_lsn(log, lsns[0]))
    if lsns[1] < log.lsn:
        last = min(last, position_at_lsn(log, lsns[1]) if lsns[1] >= log.first_lsn else 0)
    if times[0] > log.retained_after:
        first = max(first, position_after(log, times[0] - 1))
    if times[1] < log.commit_ts:
        last = min(last, position_after(log, times[1]) - 1 if times[1] >= log.retained_after else 0)
    return first, last


def some_records(log: EventLog, position: int, place: RecordBoundary | None) -> list[LocatedRecord]:
    """Return the next batch of event log records, about 256 KiB, or an empty list at the end of the log.

    The batch starts at `place`, the boundary after a record that was returned earlier. If `place` is None, it starts at
    the record containing `position`, or at the oldest retained record if that is later.
    """
    found = []
    size = 0
    for each in log.records(max(position, log.first_position), place, read_bytes=RECORDS_BYTES):
        found.append(each)
        size += len(each.record.payload)
        if size >= RECORDS_BYTES:
            break
    return found


def author_of(log: EventLog, txid: int, times: tuple[int, int]) -> Generator[float, None, Provenance | None]:
    """Find the node, user and application of a transaction that committed with times[0] < commit_ts <= times[1].

    The times are in µs since the Unix epoch. The generator returns None if there is no such transaction. Between steps,
    it yields the number of seconds that the caller should sleep.
    """
    for count, head in enumerate(log.heads(max(times[0], log.retained_after)), 1):
        if head.txid == txid:
            return next(log.read(head.position)).provenance
        if head.commit_ts > times[1]:
            return None
        if not count % HEADS_PER_STEP:
            yield REST_SECONDS
    return None
