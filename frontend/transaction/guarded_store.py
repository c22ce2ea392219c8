"""A store that includes the commits that were in flight when the session's last read barrier completed.

Every read returns what it would at the snapshot after those commits (`journal.reads.in_flight`). It waits for those
that write its keys, and then reads at the last one that has been applied, because the others make no difference.

Code that uses a snapshot without this store must first call `snapshot_for` or `TransactionBlock.settle`. A commit that
changes anything else that a statement can observe is not left in flight (`affects_all` in
`deploy.server.node.strong_reads`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from journal.event import Verdict
from journal.reads.in_flight import REFERENCED, Entry
from storage import waiting
from storage.encoding.keys import prefix, successor
from storage.pushdown import Pushdown
from storage.store import NEWEST, MatchingScan, ProjectedScan, SampledScan, Scan, StorageNodes, Store


class GuardOwner(Protocol):
    """The session's transaction block."""

    @property
    def checks_ranges(self) -> bool: ...
    def wait_for_commit(self, pending: waiting.Pending) -> None: ...
    def note_read_at(self, snapshot: int) -> None: ...


class GuardedStore:
    """Implements `Store` and `StorageNodes` for one session. Its reads raise what `storage.waiting.wait` does.

    Attributes:
        inner: The store that has the rows.
        last: The last entry in flight. It may be replaced only while the session reads at no snapshot.
    """

    __slots__ = ("_owner", "inner", "is_remote", "last")

    def __init__(self, inner: Store, owner: GuardOwner) -> None:
        self.inner = inner
        self.is_remote = inner.is_remote
        self._owner = owner
        self.last: Entry | None = None

    @property
    def may_wait(self) -> bool:
        """Check whether any of the commits is still in flight."""
        return self.last is not None and self.last.snapshot is None

    def settled(self, snapshot: int) -> int:
        """Wait for all commits in flight, and return the snapshot that includes them."""
        if self.last is not None and self.last.snapshot is None:
            self._wait(self.last)
        return self._advanced(snapshot)

    def covering(self, low: bytes, high: bytes, snapshot: int) -> int:
        """Wait for the commits in flight that write in a key range, and return the snapshot at which to read it."""
        last = self.last
        if last is None or snapshot >= NEWEST:
            return snapshot
        if last.snapshot is None and (writer := last.owner.last_writer(low, high, last)) is not None:
            self._wait(writer)
        return self._advanced(snapshot)

    def wait_for_references(self, key: bytes, snapshot: int) -> None:
        """Wait for the commits in flight whose foreign key checks would conflict with FOR UPDATE of a row."""
        self.covering(REFERENCED + key, REFERENCED + key + b"\0", snapshot)

    def _advanced(self, snapshot: int) -> int:
        if (last := self.last) is None:
            return snapshot
        applied = last.owner.snapshot if last.snapshot is None else last.snapshot
        if applied <= snapshot:
            return snapshot
        if not last.is_exact:
            message = "the snapshot was lost when this node was cut off from the journal"
            raise waiting.ReadFailed(message, sqlstate="40001", hint="Retry the transaction.")
        self._owner.note_read_at(applied)
        return applied

    def _wait(self, entry: Entry) -> None:
        pending = waiting.Pending()

        def done(refusal: Verdict | None) -> None:
            pending.finish(None if refusal is None else waiting.ReadFailed(refusal.reason))

        entry.owner.wait(entry, done)
        self._owner.wait_for_commit(pending)

    def _covering_keys(self, keys: Sequence[bytes], snapshot: int) -> int:
        for key in keys if self.may_wait else ():
            self.covering(key, key + b"\0", snapshot)
        return self._advanced(snapshot)

    # ── Store ────────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def storage_nodes(self) -> StorageNodes | None:
        return None if self.inner.storage_nodes is None else self

    def get(self, key: bytes, snapshot: int) -> bytes | None:
        return self.inner.get(key, self.covering(key, key + b"\0", snapshot))

    def get_joined(self, key: bytes, snapshot: int) -> bytes | None:
        return self.inner.get_joined(key, self.covering(key, key + b"\0", snapshot))

    def get_version(self, key: bytes, snapshot: int) -> tuple[int, bytes] | None:
        return self.inner.get_version(key, self.covering(key, key + b"\0", snapshot))

    def get_known(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        return [] if self.may_wait else self.inner.get_known(keys, self._advanced(snapshot))

    def get_each(self, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
        return self.inner.get_each(keys, self._covering_keys(keys, snapshot))

    def known_range(self, low: bytes, high: bytes, snapshot: int) -> Sequence[tuple[bytes, bytes]] | None:
        return None  # `scan` applies the guard.

    def prefetch(self, keys: Sequence[bytes], snapshot: int) -> None:
        self.inner.prefetch(keys, self._advanced(snapshot))

    def prefetch_scans(
        self, ranges: Sequence[tuple[bytes, bytes]], snapshot: int, *, reverse: bool = False, takes_all: bool = False
    ) -> list[tuple[bytes, bytes]]:
        for low, high in ranges if self.may_wait and self.is_remote else ():
            self.covering(low, high, snapshot)
        return self.inner.prefetch_scans(ranges, self._advanced(snapshot), reverse=reverse, takes_all=takes_all)

    def changed(self, keys: Sequence[bytes], snapshot: int, newest: int) -> bool:
        is_lost = self.last is not None and not self.last.is_exact
        return self.inner.changed(keys, snapshot if is_lost else self._advanced(snapshot), newest)

    def scan(self, low: bytes, high: bytes, snapshot: int, *, reverse: bool = False) -> Scan:
        last = self.last
        if last is None or last.snapshot is not None or not (writes := last.owner.writes(low, high, last)):
            return self.inner.scan(low, high, self._advanced(snapshot), reverse=reverse)
        # A scan with a LIMIT often ends before the first key that it would have to wait for.
        if reverse:
            middle = high if writes[0][0] <= low else successor(writes[-1][0])
            free, rest = (middle, high), (low, middle)
        else:
            middle = writes[0][0]
            free, rest = (low, middle), (middle, high)
        if self._owner.checks_ranges or not low < middle < high:
            return _SplitScan(None, lambda: self._scan_after_wait(low, high, snapshot, reverse))
        first = self.inner.scan(*free, self._advanced(snapshot), reverse=reverse)
        return _SplitScan(first, lambda: self._scan_after_wait(*rest, snapshot, reverse))

    def _scan_after_wait(self, low: bytes, high: bytes, snapshot: int, reverse: bool) -> Scan:
        return self.inner.scan(low, high, self.covering(low, high, snapshot), reverse=reverse)

    def scan_columns(
        self, low: bytes, high: bytes, snapshot: int, places: Sequence[int], added: Sequence[Any]
    ) -> ProjectedScan:
        return self.inner.scan_columns(low, high, self.covering(low, high, snapshot), places, added)

    def sample(self, storage: int, snapshot: int, rows: int) -> SampledScan | None:
        return self.inner.sample(storage, snapshot_for(self, storage, snapshot), rows)

    def count_rows(self, storage: int, snapshot: int, /) -> int | None:
        return self.inner.count_rows(storage, snapshot_for(self, storage, snapshot))

    def estimate_bytes(self, storage: int, /) -> int:
        return self.inner.estimate_bytes(storage)

    # ── StorageNodes ─────────────────────────────────────────────────────────────────────────────────────────────────

    def scan_matching(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, *, reverse: bool = False
    ) -> MatchingScan | None:
        nodes = self.inner.storage_nodes
        assert nodes is not None
        return nodes.scan_matching(low, high, self.covering(low, high, snapshot), pushdown, reverse=reverse)

    def scan_reduced(
        self, low: bytes, high: bytes, snapshot: int, pushdown: Pushdown, report: Callable[[int], None] | None
    ) -> ProjectedScan | None:
        nodes = self.inner.storage_nodes
        assert nodes is not None
        return nodes.scan_reduced(low, high, self.covering(low, high, snapshot), pushdown, report)


class _SplitScan:
    """A scan whose second part starts only when it is needed."""

    def __init__(self, first: Scan | None, start_second: Callable[[], Scan]) -> None:
        self._first = first
        self._second: Scan | None = None
        self._start_second = start_second
        self.done = False

    def fetch(self, limit: int) -> list[tuple[bytes, bytes]]:
        if self._first is not None and not self._first.done:
            return self._first.fetch(limit)
        self._second = self._second or self._start_second()
        pairs = [] if self._second.done else self._second.fetch(limit)
        self.done = self._second.done
        return pairs


def snapshot_for(store: Store, storage: int, snapshot: int) -> int:
    """Return the snapshot at which a copy of a table has the rows that `store` returns at `snapshot`. This may wait."""
    if isinstance(store, GuardedStore):
        return store.covering(prefix(storage, 0), prefix(storage, 1), snapshot)
    return snapshot
