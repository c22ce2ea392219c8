"""The version archive: superseded row versions, stored separately from current data.

    key + commit timestamp ──archive──▶ ARCHIVE_PREFIX + key + commit timestamp ──collect──▶ deleted
       superseded, and no open snapshot needs it           older than the retention period

An old version is kept for the retention period, a day or more, for AS OF queries and change streams. If it stayed next
to the current row, every current read would step over it: a queue with one job left would be as slow to read as all the
jobs it ever held. A version is therefore archived as soon as no open transaction needs it. Reads at older snapshots
merge both key ranges (`storage.mvcc.scans.MergedScan`).

The garbage queue records which keys were superseded when. It is processed twice: by this module, a few seconds behind
the frontier, and by `storage.mvcc.garbage`, one retention period behind. The key of the last archived queue record is
written in the same batch as the moved versions, so each version is always in exactly one place.

Archiving costs two writes per version, and two more when the version is deleted. This work runs when the CPU is
otherwise idle.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

from storage.catalog.objects import FIRST_USER_STORAGE_ID
from storage.encoding import keys
from storage.encoding.versions import ARCHIVE_PREFIX, VERSION_LENGTH, damage, inverted, key_of, stored_between
from storage.mvcc.staged_writes import QUEUE_PREFIX, decode_keys

RECORD_KEY = keys.prefix(0, 6)

_U64 = struct.Struct(">Q")
_FIRST_USER_KEY = keys.prefix(FIRST_USER_STORAGE_ID, 0)


def superseded_at(record: bytes) -> int:
    """Return the commit timestamp (µs) at which the row versions listed in a garbage queue record were superseded.

    `record` is the record's key. Returns 0 for b"".
    """
    return int(_U64.unpack_from(record, keys.PREFIX_LENGTH)[0]) if record else 0


def is_archivable(key: bytes) -> bool:
    """Check whether superseded versions of `key` get moved to the archive, a separate key range.

    This holds for user tables and indexes, but not for the catalog, sequences and other system data.
    """
    return key >= _FIRST_USER_KEY


def next_versions(database: Any, record: bytes, limit: int, keys_max: int) -> tuple[bytes, dict[bytes, bytes]]:
    """Find the next superseded versions to move to the archive.

    Args:
        record: Key of the last garbage queue record that was archived, or b"" initially.
        limit: Commit timestamp (µs). No transaction reads at an older snapshot.
        keys_max: Approximate maximum number of keys to process.

    Returns:
        (key of the last record processed, values by key with version suffix). The record is `record` if there is
            nothing to do.
    """
    superseding: list[bytes] = []
    high = QUEUE_PREFIX + _U64.pack(max(0, limit))
    done = 0
    for stored, value in database.items(from_key=record + b"\x00" if record else QUEUE_PREFIX):
        if stored >= high or done >= keys_max:
            break
        suffix = inverted(superseded_at(stored))
        for key in decode_keys(value):
            done += 1
            if is_archivable(key):
                superseding.append(key + suffix)
        record = stored
    else:
        raise damage(database, record or QUEUE_PREFIX)
    return record, _find_superseded(database, superseding)


def _find_superseded(database: Any, superseding: list[bytes]) -> dict[bytes, bytes]:
    """Return the version that precedes each of these stored keys, and that one too if it is a tombstone, in key order.

    Only one older version is read for each: earlier records archived the others, and a counter may have thousands. The
    versions of a row that is updated often follow each other, and need one seek together.
    """
    found: dict[bytes, bytes] = {}
    iterator, stored = database.iter(), b""
    for newer in sorted(superseding):
        if stored != newer:
            iterator.seek(newer)
            stored = key_of(iterator, database)
        if stored == newer:
            if not iterator.value():
                found[stored] = b""
            iterator.next()
            stored = key_of(iterator, database)
        if stored[:-VERSION_LENGTH] == newer[:-VERSION_LENGTH]:
            found[stored] = iterator.value()
    return found


def versions(database: Any, low: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield every archived version from the key `low` on as (original stored key, value), in key order."""
    for stored, value in stored_between(database, ARCHIVE_PREFIX + low, keys.successor(ARCHIVE_PREFIX)):
        yield stored[len(ARCHIVE_PREFIX) :], value
