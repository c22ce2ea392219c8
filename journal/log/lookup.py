"""Places in the event log by other names than positions: by LSN, and by time; and what lies between them."""

from __future__ import annotations

from collections.abc import Generator

from journal.event import Provenance
from journal.log.event_log import EventLog, Found, Located, Place

HEADS_PER_STEP = 500
REST_SECONDS = 0.001
RECORDS_BYTES = 256 << 10
"""Of records that are read at once: less than a millisecond's work."""


def lsn_of(log: EventLog, position: int) -> int:
    """The LSN of an event's first byte; of the position after the last, where it will be.

    Raises:
        IndexError: the position is not retained, or there is no such event yet.
    """
    end = log.lsn
    if position == log.position + 1:
        return end
    for events, _ in log.located(position):
        for event, lsn, _ in events:
            if event.position == position:
                return lsn
    raise IndexError(f"there is no position {position}; the last is {log.position}")


def position_behind(log: EventLog, lsn: int) -> int:
    """The position of `event_behind`. Where there is none yet, the one after the last.

    Raises:
        IndexError: what was there is not retained.
    """
    located = event_behind(log, lsn)
    return log.position + 1 if located is None else located.event.position


def event_behind(log: EventLog, lsn: int) -> Located | None:
    """The first event, or part of a large one, that ends behind an LSN: the one that holds it. None where there is none yet.

    Raises:
        IndexError: what was there is not retained.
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
    """The first event that was committed after this time (µs since the Unix epoch), or the position after the last.

    Raises:
        IndexError: not all events after this time are retained.
    """
    if commit_ts < log.retained_after:
        raise IndexError(f"not all events after {commit_ts} are retained; the oldest is position {log.first_position}")
    for head in log.heads(commit_ts):
        if head.commit_ts > commit_ts:
            return head.position
    return log.position + 1


def positions_between(log: EventLog, lsns: tuple[int, int], times: tuple[int, int]) -> tuple[int, int]:
    """The first and the last event retained that lie between two LSNs and two times, all included (µs since the Unix epoch). Where there are
    none, the last is before the first."""
    first, last = log.first_position, log.position
    if lsns[0] > log.first_lsn:
        first = max(first, position_behind(log, lsns[0]))
    if lsns[1] < log.lsn:
        last = min(last, position_behind(log, lsns[1]) if lsns[1] >= log.first_lsn else 0)
    if times[0] > log.retained_after:
        first = max(first, position_after(log, times[0] - 1))
    if times[1] < log.commit_ts:
        last = min(last, position_after(log, times[1]) - 1 if times[1] >= log.retained_after else 0)
    return first, last


def some_records(log: EventLog, position: int, place: Place | None) -> list[Found]:
    """Records from the one that holds a position on, or from a place on, as many as are read at once; none at the log's end."""
    found = []
    size = 0
    for each in log.records(max(position, log.first_position), place, read_bytes=RECORDS_BYTES):
        found.append(each)
        size += len(each.record.payload)
        if size >= RECORDS_BYTES:
            break
    return found


def author_of(log: EventLog, txid: int, times: tuple[int, int]) -> Generator[float, None, Provenance | None]:
    """Who has committed a transaction between two times, both excluded but the last; None where nobody has. Yields seconds to rest between steps."""
    for count, head in enumerate(log.heads(max(times[0], log.retained_after)), 1):
        if head.txid == txid:
            return next(log.read(head.position)).provenance
        if head.commit_ts > times[1]:
            return None
        if not count % HEADS_PER_STEP:
            yield REST_SECONDS
    return None
