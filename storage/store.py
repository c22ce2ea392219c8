"""The interface through which SQL reads rows and index entries.

    Transaction ──▶ Store ─┬─ VersionedStore   this node's storage view (`storage.mvcc.store`)
                           ├─ RemoteStore      the storage nodes, behind a cache (`storage.ranges.remote_store`)
                           └─ TemporaryStore   temporary tables, over one of those (`storage.local.temporary_tables`)

A snapshot is a commit timestamp in microseconds. One that is later than the node's frontier, such as `NEWEST`, means
the frontier at the time of the call.

On a remote store, every method and every `fetch` may wait (`storage.waiting`), except where it says otherwise. Other
sessions run and the frontier advances meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol

from storage.pushdown import Pushdown

NEWEST = (1 << 63) - 1
"""A snapshot that is later than every commit."""


class Scan(Protocol):
    """A scan of a key range that returns batches until `done` is set."""

    done: bool

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` more (key, value) pairs. A short or empty batch does not end the scan."""


def all_pairs(scan: Scan, batch_count: int = 1000) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rest of a scan. This never lets other work run, so it is for small ranges."""
    while not scan.done:
        yield from scan.fetch(batch_count)


class ProjectedScan(Protocol):
    """A scan of selected columns of a table that returns batches until `done` is set.

    Attributes:
        fetched_bytes: The size of the keys and whole rows from which the last batch was taken.
    """

    done: bool
    fetched_bytes: int

    def fetch(self) -> Iterable[tuple[Any, ...]]:
        """Return the next few hundred rows, with values as msgpack decodes them. The batch may be empty."""


class SampledScan(Scan, Protocol):
    """A scan that returns only some of the rows that it reads. The attributes count all that it has read so far."""

    rows_read: int
    bytes_read: int


Match = tuple[tuple[bytes, bytes] | None, tuple[int, int] | None]
"""A (key, value) pair, or None, with the number and size of the rows that a storage node has rejected before it.

The second part is None if the node has ignored the pushdown.
"""


class MatchingScan(Protocol):
    """A scan that may leave out the rows which fail a condition, and returns batches until `done` is set."""

    done: bool

    def fetch(self, limit: int) -> list[Match]:
        """Return up to `limit` more matches. A short or empty batch does not end the scan."""


class StorageNodes(Protocol):
    """Scans whose rows are processed where they are stored (`storage.pushdown`). Starting one never waits.

    Both methods return None if the pushdown is too large to send.
    """

    def scan_matching(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, *, reverse: bool = False
    ) -> MatchingScan | None:
        """Start a scan of at least those pairs with low <= key < high whose rows pass the pushdown's condition."""

    def scan_reduced(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, report: Callable[[int], None] | None
    ) -> ProjectedScan | None:
        """Start a scan of the pushdown's columns, in which a merged or cut row has its weight as a further column.

        Args:
            report: Called with the number of rejected rows for each reply to which the pushdown was applied.
        """


class Store(Protocol):
    """Reads at a snapshot. Keys have no version suffix, and a deleted key is absent unless a method says otherwise."""

    @property
    def is_remote(self) -> bool:
        """Check whether a read can cost a round trip, so that `prefetch` is worth collecting keys for."""

    @property
    def storage_nodes(self) -> StorageNodes | None:
        """Return the scans that run at storage nodes, or None for a local store."""

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the value of `key`, or None."""

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        """Return the same as `get`, for a row that is likely to be read again, as in a join."""

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the values of the leading `keys` that are cached. Never waits. `keys` is not empty."""

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        """Return the value of each key, or None. The keys belong to one table, and may be repeated."""

    def known_range(self, low: bytes, high: bytes, snapshot: int) -> Sequence[tuple[bytes, bytes]] | None:
        """Return all pairs with low <= key < high if they are few and cached, and otherwise None."""

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        """Fetch up to a few thousand keys of any tables in one round trip, so that reading them next does not wait.

        Absent keys are remembered too, and long rows may be left out. A local store does nothing.
        """

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Fetch the first few pairs of a few hundred (low, high) ranges in one round trip, and return them all.

        The next `scan` of each range begins with its pairs, without waiting. A local store returns nothing.
        With `takes_all`, the scans will read their ranges to the end, so that more pairs are fetched.
        """

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        """Return (commit timestamp, value) of the newest version of `key`, or None. A deletion has the value b""."""

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        """Check whether any of the keys has a version after `snapshot` and no later than `newest`."""

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        """Start a scan of the pairs with low <= key < high, where an empty `high` is unbounded. Never waits."""

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        """Start a scan of selected columns of a whole table. Never waits.

        Args:
            low, high: The table's key prefix and the exclusive upper bound of its keys.
            places: Zero-based positions of the wanted columns (attribute number - 1).
            added: For every column of the table, its value in rows written before the column was added.
        """

    def sample(self, storage: int, snapshot: int, rows: int) -> SampledScan | None:
        """Start a scan of at least about `rows` random rows of a table, or return None if a plain scan is as cheap."""

    def count_rows(self, storage: int, snapshot: int, /) -> int | None:
        """Return the exact number of rows under a storage id, or None if counting them requires a scan."""

    def estimate_bytes(self, storage: int, /) -> int:
        """Return an estimate of the logical size of the rows under a storage id. Never waits."""
