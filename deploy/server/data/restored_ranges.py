"""The range map of a restored cluster, which must not name the nodes of the cluster that was backed up.

A restore ends with one new event that deletes the map, the registrations and the leases. If storage nodes are restored
too, the same event gives them their ranges. No other code needs to know that the cluster was restored.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from journal.event import Write, WriteKind
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.encoding.messages import (
    ERASURE_KEY,
    LOCKS_STORAGE_ID,
    PRESENCE_STORAGE_ID,
    RANGES_STORAGE_ID,
    WRONG_TIMES_KEY,
)
from storage.ranges.range_map import NODE_PREFIX, RANGE_PREFIX, KeyRange, RangeReplica, StorageNodeRecord
from storage.store import all_pairs
from storage.view import StorageView

_encode = msgspec.msgpack.Encoder().encode


def map_writes(view: StorageView, holders: Mapping[Bounds, str]) -> list[Write]:
    """Return the writes that replace the old cluster's map. There are none if it never had one.

    Args:
        holders: The storage node that restores each range, or "" if unknown. It is empty for full members.
    """
    rows = dict.fromkeys(_stored_keys(view, RANGES_STORAGE_ID), b"")
    for bounds, name in holders.items():
        rows[RANGE_PREFIX + bounds.low] = _encode(KeyRange(*bounds, (RangeReplica(name, "serving"),) if name else ()))
        if name:  # Nothing listens on port 0. The node replaces this record when it starts.
            rows[NODE_PREFIX + name.encode()] = _encode(StorageNodeRecord(name, "", "127.0.0.1", 0))
    if rows:
        rows |= dict.fromkeys(_stored_keys(view, PRESENCE_STORAGE_ID), b"")
        rows |= dict.fromkeys(_stored_keys(view, LOCKS_STORAGE_ID), b"")  # no session of the old cluster is here
        rows.pop(ERASURE_KEY, None)  # the backup may have the history that was erased
        rows.pop(WRONG_TIMES_KEY, None)
    return [(key, value, int(WriteKind.UPDATE if value else WriteKind.DELETE)) for key, value in sorted(rows.items())]


def _stored_keys(view: StorageView, storage: int) -> list[bytes]:
    low = storage.to_bytes(4)
    return [key for key, _ in all_pairs(view.store.scan(low, keys.successor(low), view.snapshot))]
