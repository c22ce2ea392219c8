"""The initial snapshot of a change stream: all rows of some tables at one timestamp, in key order, in batches.

No transaction or file is held between reads. The resume point is a table and a key, so any cluster member can continue
from it until garbage collection removes the row versions for that timestamp (`retention_hours`).
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from frontend.errors import SqlError
from frontend.stream.changes import Row
from frontend.stream.relations import StreamedRelation
from frontend.stream.tail import STEP_SECONDS, JournalTailer
from storage import waiting
from storage.before_images import HistoryRemoved, old_versions
from storage.catalog.catalog import Catalog
from storage.encoding import keys
from storage.store import Scan

ROWS_MAX = 500
BYTES_MAX = 1 << 20
_BEHIND_KEY = b"\xff" * 9
"""A suffix that sorts after every version suffix of a key."""


class TableSnapshot:
    """Reads the rows of a set of tables, in OID and key order, as of one commit timestamp.

    Args:
        commit_ts: Commit timestamp of the last visible transaction, in microseconds since the Unix epoch.
        catalog, relations: The database and its tables, as defined at that timestamp.
        table, key: Resume after this row key in the table with this OID. The defaults start at the beginning.

    Raises:
        SqlError: 22023 if `key` is not a key of that table.
    """

    def __init__(
        self,
        tail: JournalTailer,
        commit_ts: int,
        catalog: Catalog,
        relations: Sequence[StreamedRelation],
        table: int = 0,
        key: bytes = b"",
    ) -> None:
        self._tail = tail
        self._commit_ts = commit_ts
        self._catalog = catalog
        self._left = sorted([each for each in relations if each.oid >= table], key=lambda each: each.oid, reverse=True)
        self._key = key if self._left and self._left[-1].oid == table else b""
        # The client supplies the key. A scan from a lower one would return the rows of other tables.
        if self._key and not self._key.startswith(self._left[-1].prefix):
            raise SqlError("22023", "the key in the cursor does not belong to its table")
        self._scan: Scan | None = None  # kept while it has found only deleted rows, or if it is remote and reads ahead

    async def next(self) -> tuple[StreamedRelation, list[tuple[bytes, Row]]] | None:
        """Return the next (table, [(key, row), ...]) batch, which may be empty, or None at the end.

        Raises:
            HistoryRemoved: Row versions for the snapshot's timestamp have been garbage-collected.
            ReadFailed: No storage node has answered.
        """
        if not self._left:
            return None
        began = time.monotonic()
        with old_versions(self._commit_ts + 1):
            batch = await waiting.call(self._read, began)
        await self._tail.throttle(time.monotonic() - began)
        return batch

    def _read(self, began: float) -> tuple[StreamedRelation, list[tuple[bytes, Row]]]:
        view, relation = self._tail.view, self._left[-1]
        scan, self._scan = self._scan, None
        if scan is None:
            low = self._key + _BEHIND_KEY if self._key else relation.prefix
            scan = view.store.scan(low, keys.successor(relation.prefix), self._commit_ts)
        rows: list[tuple[bytes, Row]] = []
        size_bytes, count, is_cut = 0, 1, False
        while not scan.done and len(rows) < ROWS_MAX and size_bytes < BYTES_MAX:
            pairs = scan.fetch(min(count, ROWS_MAX - len(rows)))
            for key, value in pairs:
                if size_bytes > BYTES_MAX:  # The next call reads the other rows again.
                    is_cut = True
                    break
                row, row_bytes = relation.read(value, lambda _: self._catalog)
                rows.append((key, row))
                size_bytes += row_bytes
            count *= 2
            if count > 8 and time.monotonic() - began > STEP_SECONDS:  # Even a busy node sends a few rows together.
                break
        if view.horizon > self._commit_ts:
            raise HistoryRemoved(view.horizon)
        if rows:
            self._key = rows[-1][0]
        if is_cut:
            return relation, rows
        if scan.done:
            self._left.pop()
            self._key = b""
        elif not rows or view.store.is_remote:
            self._scan = scan
        return relation, rows
