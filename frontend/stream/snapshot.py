"""All rows of some tables at one moment, in the order of their keys, a few at a time.

Nothing is held between two reads, neither a transaction nor a file: a place is a table and a key, and any member can go on there, as long as
garbage collection has left that moment's rows (`retention_hours`).
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from frontend.stream.changes import Row
from frontend.stream.relations import StreamedRelation
from frontend.stream.tail import STEP_SECONDS, Tail
from storage.before_images import HistoryRemoved
from storage.encoding import keys
from storage.mvcc.store import StoredScan

ROWS_MAX = 500
_BEHIND_KEY = b"\xff" * 9
"""Greater than every version's suffix."""


class TableSnapshot:
    """Reads the tables.

    Args:
        commit_ts: of the last transaction whose effect is seen.
        relations: by that moment's catalog.
        table, key: where to go on; see `frontend.stream.cursors`.
    """

    def __init__(
        self, tail: Tail, commit_ts: int, relations: Sequence[StreamedRelation], table: int = 0, key: bytes = b""
    ) -> None:
        self._tail = tail
        self._commit_ts = commit_ts
        self._left = sorted([each for each in relations if each.oid >= table], key=lambda each: each.oid, reverse=True)
        self._key = key if self._left and self._left[-1].oid == table else b""
        self._scan: StoredScan | None = None  # one that has met nothing but removed rows yet

    async def next(self) -> tuple[StreamedRelation, list[tuple[bytes, Row]]] | None:
        """Some rows with their keys, perhaps none; None: that was all.

        Raises:
            HistoryRemoved: that moment's rows are not all there any more.
        """
        if not self._left:
            return None
        began = time.monotonic()
        view, relation = self._tail.view, self._left[-1]
        scan, self._scan = self._scan, None
        if scan is None:
            low = self._key + _BEHIND_KEY if self._key else relation.prefix
            scan = view.store.scan(low, keys.successor(relation.prefix), self._commit_ts)
        rows: list[tuple[bytes, Row]] = []
        while not scan.done and len(rows) < ROWS_MAX and time.monotonic() - began < STEP_SECONDS:
            rows += [(key, relation.decode(value)) for key, value in scan.fetch(100)]
        if view.horizon > self._commit_ts:
            raise HistoryRemoved(view.horizon)
        if rows:
            self._key = rows[-1][0]
        if scan.done:
            self._left.pop()
            self._key = b""
        elif not rows:
            self._scan = scan
        await self._tail.rest(time.monotonic() - began)
        return relation, rows
