"""The range map of a restored cluster, which must not name the nodes of the cluster that was backed up.

A restore ends with one new event that deletes the map, the registrations and the leases. If storage nodes are restored
too, the same event gives them their ranges. It also stores a *fingerprint* of the restore, which each restored storage
node has in a file and compares at its first start: a node that was restored to a later point would otherwise serve rows
that the new cluster never had.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from journal.errors import BorealError
from journal.event import Write, WriteKind
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.encoding.messages import PRESENCE_STORAGE_ID, RANGES_STORAGE_ID
from storage.ranges.range_map import NODE_PREFIX, RANGE_PREFIX, RESTORE_KEY, KeyRange, RangeReplica, StorageNodeRecord
from storage.view import StorageView

FINGERPRINT_NAME = "restored"

_encode = msgspec.msgpack.Encoder().encode


class OtherRestore(BorealError):
    """A storage node and the members were restored differently."""

    sqlstate = "55000"
    next_step = "Empty the directory, and run `boreal restore` with the same target, --at and --storage-nodes as there."


def map_writes(view: StorageView, holders: Mapping[Bounds, str], fingerprint: bytes) -> list[Write]:
    """Return the writes that replace the old cluster's map. There are none if it never had one.

    Args:
        holders: The storage node that restores each range. It is empty if the members restore all tables.
    """
    rows = dict.fromkeys(_stored_keys(view, RANGES_STORAGE_ID), b"")
    for bounds, name in holders.items():
        rows[RANGE_PREFIX + bounds.low] = _encode(KeyRange(*bounds, (RangeReplica(name, "serving"),)))
        rows[NODE_PREFIX + name.encode()] = _encode(StorageNodeRecord(name, "", "", 0))  # until the node registers
        rows[RESTORE_KEY] = fingerprint
    if rows:
        rows |= dict.fromkeys(_stored_keys(view, PRESENCE_STORAGE_ID), b"")
    return [(key, value, int(WriteKind.UPDATE if value else WriteKind.DELETE)) for key, value in sorted(rows.items())]


def _stored_keys(view: StorageView, storage: int) -> list[bytes]:
    low = storage.to_bytes(4)
    scan = view.store.scan(low, keys.successor(low), view.snapshot)
    found: list[bytes] = []
    while not scan.done:
        found += [key for key, _ in scan.fetch(1024)]
    return found


def confirm_restore(directory: Path, view: StorageView) -> None:
    """Raise OtherRestore if a storage node's directory comes from another restore than the members' system keys."""
    file = directory / FINGERPRINT_NAME
    if file.exists() and file.read_bytes() != view.store.get(RESTORE_KEY, view.snapshot):
        raise OtherRestore(f"{directory} was not restored in the same way as the members")
