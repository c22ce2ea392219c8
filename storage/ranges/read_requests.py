"""The requests that a storage node answers, and their replies. The kinds of requests are listed at the end.

Every read names a snapshot and stands alone, so that any replica can answer it. A reply covers only as much as one
storage view has and can read in a few milliseconds, and the gateway asks again for the rest. The reply to any read
may instead be a string, which is one of the refusals below, or the number of a reply that is too large for one message
and must be fetched with `PIECE`.
"""

from __future__ import annotations

import msgspec

from journal.channel import Kind
from journal.feeds.base_transfer import BasePiece
from storage.encoding.bounds import Bounds
from storage.ranges.range_map import StorageNodeRecord
from storage.ranges.reports import Overview, StorageReport

NOT_HERE = "does not have the range"
BEHIND = "has not received the snapshot yet"
TOO_OLD = "has removed the snapshot's row versions"
BUSY = "is overloaded"
DAMAGED = "has a damaged replica"

Pair = tuple[bytes, bytes]
Version = tuple[int, bytes]


class GetRequest(msgspec.Struct, array_like=True, gc=False):
    """A request for the values of keys, in ascending order. The reply has those of one or more leading keys."""

    snapshot: int
    keys: list[bytes]


class VersionsRequest(msgspec.Struct, array_like=True, gc=False):
    """Like `GetRequest`, for the newest version of each key at a snapshot of its own."""

    wanted: list[tuple[bytes, int]]


class Projection(msgspec.Struct, array_like=True, frozen=True):
    """The arguments of `Store.scan_columns`. `added` is encoded with msgpack."""

    places: tuple[int, ...]
    added: bytes


class ScanRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A request for the first rows with low <= key < high, or the last ones if `is_reverse`.

    Attributes:
        limit: The number of rows to read at most. A scan with a projection rounds it up to whole pages.
        sample_every: Return only a random one in this many of the rows that are read.
        bytes_max: If not 0, a reply with more bytes of rows than this is replaced by one that makes no progress.
        pushdown: If not empty, a `storage.pushdown.Pushdown` encoded with msgpack. `limit` then counts the rows that
            are returned, and is not exact.
        only_filters: Apply only the pushdown's condition.
    """

    snapshot: int
    low: bytes
    high: bytes
    limit: int
    is_reverse: bool = False
    projection: Projection | None = None
    sample_every: int = 1
    bytes_max: int = 0
    pushdown: bytes = b""
    only_filters: bool = False


class ScanReply(msgspec.Struct, array_like=True, gc=False):
    """The next rows of a scan, which may be none.

    Attributes:
        resume: The new `low`, or `high` for a reverse scan. The scan has ended when the two meet.
        pairs: The rows of a scan without a projection.
        pages: Those of a scan with one, as (msgpack array of columns, size of the keys and whole rows).
        rows_read, bytes_read: The number and size of the rows from which `pairs` was sampled.
        rejected: Empty unless a pushdown was applied. The number and size of the rows that its condition has rejected
            before each of `pairs`, and after the last. The sizes of `pages` include such rows, so theirs is 0.
        has_many_rows: Merging or cutting has not even halved many rows, and is not worth its cost for this scan.
    """

    resume: bytes
    pairs: list[Pair] = []
    pages: list[tuple[bytes, int]] = []
    rows_read: int = 0
    bytes_read: int = 0
    rejected: list[tuple[int, int]] = []
    has_many_rows: bool = False


class TotalsRequest(msgspec.Struct, array_like=True):
    """A request for totals over the whole storage view that has `key`. `storages` are the storage ids to count."""

    snapshot: int
    key: bytes
    storages: list[int] = []


class TableTotal(msgspec.Struct, array_like=True):
    """The `RowCount` of a storage id, and the estimated size of its rows."""

    rows: int
    changes: int
    size_bytes: int


class Totals(msgspec.Struct, array_like=True):
    """Totals over the keys from `low` to `high`: `tables` in reply to `COUNT`, and `sizes` in reply to `SIZES`.

    Attributes:
        is_exact: Whether the row counts are those at the snapshot. Everything else is as of the view's frontier.
    """

    low: bytes
    high: bytes
    tables: dict[int, TableTotal] = {}
    is_exact: bool = False
    sizes: dict[bytes, int] = {}


class ViewStatus(msgspec.Struct, array_like=True):
    """The bounds of a storage view, the snapshots that it can read (`horizon` to `snapshot`), and its disk's room."""

    low: bytes
    high: bytes
    horizon: int
    snapshot: int
    room_bytes: int


class Offer(msgspec.Struct, array_like=True, frozen=True):
    """The reply to `BORROW`: the number and size of a checkpoint, or the reason for which there is none."""

    number: int = 0
    size_bytes: int = 0
    refusal: str = ""
    is_busy: bool = False


# Answered by `storage.ranges.read_server`.
GET = Kind[GetRequest, list[bytes | None] | str | int]("get")
VERSIONS = Kind[VersionsRequest, list[Version | None] | str | int]("versions")
SCAN = Kind[ScanRequest, ScanReply | str | int]("scan")
COUNT = Kind[TotalsRequest, Totals | str | int]("count rows")
SIZES = Kind[TotalsRequest, Totals | str | int]("measure sizes")
PIECE = Kind[tuple[int, int], bytes]("reply piece")
"""Given the number of a large reply and an offset, returns the next bytes of its encoding, or b"" at the end."""
HOLD = Kind[int, list[ViewStatus]]("hold snapshot")
"""Sent every second with the gateway's oldest snapshot. The node keeps it readable while the channel is open."""

# Answered by `storage.ranges.transfer`. The last two name a checkpoint by its number.
BORROW = Kind[Bounds, Offer]("borrow range")
NEXT_PIECE = Kind[int, BasePiece]("next range piece")
RETURN = Kind[int, None]("return range")

# Answered by `storage.ranges.storage_node`. The body is 0.
REPORT = Kind[int, StorageReport]("storage report")
SERVED = Kind[int, tuple[StorageNodeRecord, list[Bounds]]]("served ranges")

# Answered by `storage.ranges.placer`, on members. The body is 0.
OVERVIEW = Kind[int, Overview]("ranges overview")
