"""The payload format of event log records: a sequence of events.

Each event is preceded by the length of its body (4 bytes) and its hash chain value.
"""

from __future__ import annotations

from collections.abc import Iterator

from journal.errors import CorruptData
from journal.event import HASH_BYTES, Event, UnknownFormat, decode_event, decode_event_head, ends_with_chunk
from journal.log.segment import Record

KIND_HEADER = 1
KIND_EVENTS = 2
KIND_PART = 3
KIND_LAST_PART = 4
KIND_CHUNK = 5
"""An event part that ends with a value chunk (`journal.value_chunks`). It has its own kind so that older builds reject
it instead of mistaking the chunk for a whole value.
"""

OPEN_KINDS = (KIND_PART, KIND_CHUNK)
"""Kinds of records that are followed by more parts of the same event."""

_EVENT_KINDS = (KIND_EVENTS, KIND_LAST_PART, *OPEN_KINDS)

EVENT_PREFIX_BYTES = 4 + HASH_BYTES


def kind_of_part(event: Event, packed: bytes) -> int:
    """Return the kind of the record for one part of a large event, whose encoded writes are `packed`."""
    if ends_with_chunk(packed):
        return KIND_CHUNK
    return KIND_PART if event.more else KIND_LAST_PART


def bodies_of(path: str, record: Record) -> Iterator[tuple[bytes, bytes]]:
    """Yield (hash, body) for each event in a record. Raises CorruptData or UnknownFormat."""
    _check_kind(path, record)
    payload = record.payload
    offset, end = 0, len(payload)
    while offset < end:
        # `body` and `following` are the offsets of this event's body and of the next event.
        body = offset + EVENT_PREFIX_BYTES
        following = body + int.from_bytes(payload[offset : offset + 4], "little")
        if following > end:
            raise CorruptData(f"{path} at offset {record.offset}: an event extends past the end of its record")
        yield payload[offset + 4 : body], payload[body:following]
        offset = following


def count_events(path: str, record: Record) -> int:
    """Return the number of events in a record, without copying them. Raises CorruptData or UnknownFormat."""
    _check_kind(path, record)
    payload = record.payload
    # Each event begins with the length of its body, which leads to the next one.
    count, offset, end = 0, 0, len(payload)
    while offset < end:
        offset += EVENT_PREFIX_BYTES + int.from_bytes(payload[offset : offset + 4], "little")
        count += 1
    if offset > end:
        raise CorruptData(f"{path} at offset {record.offset}: an event extends past the end of its record")
    return count


def _check_kind(path: str, record: Record) -> None:
    if record.kind not in _EVENT_KINDS:
        raise UnknownFormat(f"{path} at offset {record.offset}: record of unknown kind {record.kind}")


def events_of(path: str, record: Record, previous: bytes) -> Iterator[Event]:
    """Yield the decoded events of a record. `previous` is the hash chain value before the record."""
    for own, body in bodies_of(path, record):
        yield decode_event(body, previous, own)
        previous = own


def first_timestamp(path: str, record: Record) -> int:
    """Return the commit timestamp of a record's first event."""
    for _, body in bodies_of(path, record):
        return decode_event_head(body).commit_ts
    raise CorruptData(f"{path} at offset {record.offset}: a record without events")
