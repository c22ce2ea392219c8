"""The history store: superseded row versions, stored separately from current data.

    key + commit timestamp ───move────▶ HISTORY_PREFIX + key + commit timestamp ──collect──▶ deleted
       superseded, and no open snapshot needs it           older than the retention period

An old version is kept for the retention period, a day or more, for AS OF queries and change streams. If it stayed next
to the current row, every current read would step over it: a queue with one job left would be as slow to read as all the
jobs it ever held. A version therefore moves to the history store as soon as no open transaction needs it. Reads at
older snapshots merge both key ranges (`storage.mvcc.scans.MergedScan`).

The garbage queue records which keys were superseded when. It is processed twice: by this module, a few seconds behind
the frontier, and by `storage.mvcc.garbage`, one retention period behind. The key of the last queue record that this
module has handled is written in the same batch as the moved versions, so each version is always in exactly one place.
If a step ends within a record (`storage.steps`), that batch also splits the record in two, so a record is never partly
handled.

The move costs two writes per version, and two more when the version is deleted. This work runs when the CPU is
otherwise idle.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import islice
from typing import Any

import msgspec
from rocksdict import WriteBatch

from storage import steps
from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.versions import (
    HISTORY_PREFIX,
    LIMITED,
    VERSION_LENGTH,
    check,
    inverted,
    stored_between,
    timestamp_of,
    versions_of,
)
from storage.mvcc.staged_writes import QUEUE_PREFIX, decode_keys

RECORD_KEY = keys.prefix(0, 6)

_U64 = struct.Struct(">Q")
_FIRST_USER_KEY = keys.prefix(FIRST_USER_STORAGE_ID, 0)
_STEPS_PER_KEY = 5  # about the cost of a seek
_SPLIT_INCREMENT = 1 << 44
"""Added to the number of a queue record to number its remainder. All other records have lower numbers."""


def superseded_at(record: bytes) -> int:
    """Return the commit timestamp (µs) at which the row versions listed in a garbage queue record were superseded.

    `record` is the record's key. Returns 0 for b"".
    """
    return int(_U64.unpack_from(record, keys.PREFIX_LENGTH)[0]) if record else 0


def belongs_in_history(key: bytes) -> bool:
    """Check whether superseded versions of `key` get moved to the history store, a separate key range.

    This holds for user tables and indexes, but not for the catalog, sequences and other system data.
    """
    return key >= _FIRST_USER_KEY


def next_versions(
    database: Any, record: bytes, limit: int, keys_max: int, batch: WriteBatch
) -> tuple[bytes, dict[bytes, bytes]]:
    """Find the next superseded versions to move to the history store.

    Args:
        record: Key of the last garbage queue record whose versions were moved, or b"" initially.
        limit: Commit timestamp (µs). No transaction reads at an older snapshot.
        keys_max: Approximate maximum number of keys to process.
        batch: Receives the two halves of the last record, if only some of its keys fit in the step.

    Returns:
        (key of the last record processed, values by key with version suffix). The record is `record` if there is
            nothing to do.
    """
    superseding: list[bytes] = []
    records: list[bytes] = []  # the record that lists each of them
    high = QUEUE_PREFIX + _U64.pack(max(0, limit))
    done = 0
    for stored, value in stored_between(database, record + b"\x00" if record else QUEUE_PREFIX, high):
        if done >= keys_max:
            break
        suffix = inverted(superseded_at(stored))
        queued = decode_keys(value)
        done += len(queued)
        superseding += [key + suffix for key in queued if key >= _FIRST_USER_KEY]  # `belongs_in_history`, inlined
        records += [stored] * (len(superseding) - len(records))
        record = stored
    found, count = _find_superseded(database, sorted(superseding))
    if count < len(superseding):  # key order is faster, but only the queue's order allows stopping early
        found, count = _find_superseded(database, superseding)
        record = records[count - 1]
        queued = decode_keys(next(stored_between(database, record, high))[1])
        end = [place for place, key in enumerate(queued, 1) if belongs_in_history(key)][
            count - 1 - records.index(record)
        ]
        if queued[end:]:
            remainder = record[:-8] + _U64.pack(int.from_bytes(record[-8:]) + _SPLIT_INCREMENT)
            batch.put(record, msgspec.msgpack.encode(queued[:end]))
            batch.put(remainder, msgspec.msgpack.encode(queued[end:]))
    return record, found


def _find_superseded(database: Any, superseding: list[bytes]) -> tuple[dict[bytes, bytes], int]:
    """Find the version that precedes each of these stored keys, and that one too if it is a tombstone.

    Only one older version is read for each: earlier records moved the others, and a counter may have thousands. The
    versions of a row that is updated often follow each other, and need one seek together. So do the rows of a large
    update: the iterator steps from key to key for as long as that takes `_STEPS_PER_KEY` on average.

    Returns:
        (values by stored key, how many of `superseding` fit in one step).
    """
    found: dict[bytes, bytes] = {}
    iterator, stored, size = database.iter(read_opt=LIMITED), b"", 0
    steps_left = len(superseding) // 16
    for count, newer in enumerate(superseding):
        if size >= steps.BYTES_MAX:
            return found, count
        if steps_left:
            steps_left += _STEPS_PER_KEY
            while steps_left and stored and stored < newer:
                iterator.next()
                stored = iterator.key()
                steps_left -= 1
        if stored != newer:
            iterator.seek(newer)
            if (stored := iterator.key()) is None:
                check(iterator, database)
        if stored == newer:
            size += len(value := iterator.value())
            if not value:
                found[stored] = b""
            iterator.next()
            stored = iterator.key()
        if stored is None:
            for older, value in islice(versions_of(database, newer[:-VERSION_LENGTH], timestamp_of(newer) - 1), 1):
                found[older] = value
                size += len(value)
        elif stored[:-VERSION_LENGTH] == newer[:-VERSION_LENGTH]:
            found[stored] = value = iterator.value()
            size += len(value)
    return found, len(superseding)


def versions(database: Any, low: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield every version in the history store from the key `low` on as (original stored key, value), in key order."""
    for stored, value in stored_between(database, HISTORY_PREFIX + low, keys.successor(HISTORY_PREFIX)):
        yield stored[len(HISTORY_PREFIX) :], value
