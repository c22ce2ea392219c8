"""Superseded versions of rows, apart from what is read now.

    key + commit timestamp ──settle──▶ PAST_PREFIX + key + commit timestamp ──collect──▶ gone
       superseded, and nobody reads so far back            older than the retention

An old version is kept for the retention, a day and longer, for whoever asks how things were (AS OF, change streams). If it stayed beside the row,
every read of the present would pass over it: a queue with one job left would be read as slowly as all jobs that ever were in it. So it is put aside as
soon as no open transaction needs it. Reads at a snapshot from before then look into both places (`storage.mvcc.scans.PastScan`).

The queue of garbage says what was superseded when. It is gone through twice: here, some seconds behind the present, and by `View.collect`, the retention
behind it. `record`, the last of its records that was settled, is stored together with what was moved, so that a version is in one place at any time.

What is settled has its price, two writes for each version and two when it goes. They are made when others do not need the processor.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import msgspec
from rocksdict import WriteBatch

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.versions import PAST_PREFIX, VERSION_LENGTH, check, damage, inverted
from storage.mvcc.staged_writes import QUEUE_PREFIX

RECORD_KEY = keys.prefix(0, 6)

_U64 = struct.Struct(">Q")
_FIRST_USER_KEY = keys.prefix(FIRST_USER_STORAGE_ID, 0)
_decode_keys = msgspec.msgpack.Decoder(list[bytes]).decode


def superseded_at(record: bytes) -> int:
    """The commit timestamp (µs) in the key of a record of the queue; 0 where there is none."""
    return int(_U64.unpack_from(record, keys.PREFIX_LENGTH)[0]) if record else 0


def is_movable(key: bytes) -> bool:
    """Whether superseded versions of a view key are put aside: those of the catalogue, sequences and the like stay beside it."""
    return key >= _FIRST_USER_KEY


def settle(database: Any, record: bytes, limit: int, keys_max: int) -> tuple[bytes, WriteBatch]:
    """What puts some more superseded versions aside.

    Args:
        record: the last one that was settled, b"" at the beginning.
        limit: commit timestamp (µs); nobody reads at a snapshot before it.
        keys_max: at about so many it ends.

    Returns:
        The last record that is settled then, the same if there is nothing to do; and what has to be written.
    """
    batch = WriteBatch(raw_mode=True)
    iterator = database.iter()
    high = QUEUE_PREFIX + _U64.pack(max(0, limit))
    done = 0
    for stored, value in database.items(from_key=record + b"\x00" if record else QUEUE_PREFIX):
        if stored >= high or done >= keys_max:
            break
        before = inverted(superseded_at(stored))
        for key in _decode_keys(value):
            done += 1
            if is_movable(key):
                _put_aside(database, iterator, key, before, batch)
        record = stored
    else:
        raise damage(database, record or QUEUE_PREFIX)
    batch.put(RECORD_KEY, record)
    return record, batch


def _put_aside(database: Any, iterator: Any, key: bytes, superseding: bytes, batch: WriteBatch) -> None:
    """The version of `key` before the superseding one, and that as well if it is a tombstone."""
    iterator.seek(key + superseding)
    while True:
        stored = iterator.key()
        if stored is None:
            check(iterator, database)
            raise damage(database, key)
        if stored[:-VERSION_LENGTH] != key:
            return
        value = iterator.value()
        is_older = stored[-VERSION_LENGTH:] != superseding
        if is_older or not value:
            batch.put(PAST_PREFIX + stored, value)
            batch.delete(stored)
        if is_older:
            return  # what it has superseded itself went with an earlier record, and would have to be passed over: thousands for a counter
        iterator.next()


def versions(database: Any) -> Iterator[tuple[bytes, bytes]]:
    """All that is aside, under the keys that it had."""
    length = len(PAST_PREFIX)
    last = PAST_PREFIX
    for stored, value in database.items(from_key=PAST_PREFIX):
        if not stored.startswith(PAST_PREFIX):
            return
        last = stored
        yield stored[length:], value
    raise damage(database, last)
