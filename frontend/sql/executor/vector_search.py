"""The rows of a `VectorScan`: an index's candidates, in widening rounds, and the rest of the table if they are too few.

The index knows only committed rows and may be absent altogether. Every row is read at the statement's snapshot, the
transaction's own rows are always returned, and the scan ends early only when the plan above it has enough rows.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.sql.plan.physical import AccessPath
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.guarded_store import snapshot_for
from storage.encoding import keys
from storage.local.write_spill import SpilledWrites

if TYPE_CHECKING:
    from frontend.sql.executor.state import ExecutionState
    from frontend.sql.plan.vector_search import VectorScan
    from frontend.transaction.visibility import Reader

CHUNK_ROWS = 128
GROWTH_MIN, GROWTH_MAX = 2, 16
"""By how much the number of candidates grows from one round to the next."""
CANDIDATES_MAX = 20_000
OWN_ROWS_MAX = 5_000
"""A transaction that has written more of the table's rows compares all rows."""
TIES_MAX = 8
"""A search that needs ties compares all rows if it finds more. A graph does not lead to all of many equal vectors."""
RANK_ERROR = 1e-5
"""The relative difference up to which two ranks, which have single precision, may stand for the same distance."""

Pairs = Iterable[tuple[bytes, bytes]]


class Question(NamedTuple):
    """A request for candidates from the index with the OID `oid`. See `frontend.vectors.messages.Search`."""

    oid: int
    index_id: int
    storage: int
    metric: str
    snapshot: int
    vector: bytes | str
    row_count: int
    breadth: int
    probes_max: int


class Candidates(NamedTuple):
    """Row keys without their prefix, nearest first, and for each a rank that grows with the distance."""

    keys: list[bytes]
    ranks: list[float]


class Search:
    """One execution of a `VectorSearch`.

    Attributes:
        missing_count: How many more rows must pass the plan's filters. The generated code counts it down.
    """

    __slots__ = ("_last_rank", "_needs_ties", "_seen", "_wanted_count", "missing_count")

    def __init__(self, wanted_count: int, needs_ties: bool) -> None:
        self._needs_ties = needs_ties
        self.missing_count = self._wanted_count = wanted_count
        self._seen: set[bytes] = set()
        self._last_rank = -math.inf

    def chunks(
        self, state: ExecutionState, scan: VectorScan, vector: bytes | str | None, hides_rows: bool
    ) -> Iterator[Pairs | float]:
        """Yield the (key, stored row) pairs of a scan in chunks, and between them seconds to wait.

        Args:
            vector: The vector to search for. With None, the whole table is returned.
            hides_rows: A policy or a security barrier applies. How many candidates it rejects would reveal how near
                hidden rows are to any vector, so the meter is charged for the whole table.
        """
        reader, low = state.reader, keys.prefix(scan.table.storage, 0)
        assert reader is not None
        high, self._seen = keys.successor(low), set()
        if hides_rows:
            reader.meter.read += max(reader.store.estimate_bytes(scan.table.storage), ACCESS_BYTES_MIN)
        own = _own_keys(state, reader, low, high)
        if vector is not None and own is not None:
            if reader.serializable:
                reader.peek_range(low, high)  # Any new row might be nearer.
            self._seen.update(own)
            has_enough = yield from self._candidates(state, reader, scan, vector, is_metered=not hides_rows)
            for start in range(0, len(own), CHUNK_ROWS):
                yield _existing(reader, own[start : start + CHUNK_ROWS], is_metered=not hides_rows)
            if has_enough:
                return
        rest = reader.peek_range(low, high) if hides_rows else reader.scan(low, high)
        while not rest.done:
            pairs, seen = rest.fetch(CHUNK_ROWS), self._seen
            yield [pair for pair in pairs if pair[0] not in seen] if seen else pairs

    def _candidates(
        self, state: ExecutionState, reader: Reader, scan: VectorScan, vector: bytes | str, *, is_metered: bool
    ) -> Generator[Pairs | float, None, bool]:
        """Yield the rows that the index proposes, and return whether enough of them have passed."""
        assert isinstance(scan.path, AccessPath)
        index, setting, wanted = scan.path.index, state.context.get_setting, self._wanted_count
        assert index is not None
        storage, low = scan.table.storage, keys.prefix(scan.table.storage, 0)
        count, count_max, probes_max = 2 * wanted, CANDIDATES_MAX, 0
        if index.method == "hnsw":
            breadth = int(setting("hnsw.ef_search") or 0)
            count, count_max = max(count, breadth), min(count_max, int(setting("hnsw.max_scan_tuples") or 0))
        else:
            breadth, probes_max = int(setting("ivfflat.probes") or 0), int(setting("ivfflat.max_probes") or 0)
        snapshot = snapshot_for(reader.store, storage, reader.snapshot)
        while wanted <= count_max:
            count = min(count, count_max)
            found: Candidates = yield from state.context.system.search_vectors(
                Question(index.oid, index.index_id, storage, scan.metric, snapshot, vector, count, breadth, probes_max)
            )
            start = 0
            while start < len(found.keys):
                end = start + min(max(wanted, start), CHUNK_ROWS)
                ranks = dict(zip(map(low.__add__, found.keys[start:end]), found.ranks[start:end], strict=True))
                yield self._until_enough(reader, ranks, is_metered=is_metered)
                if self.missing_count <= 0:
                    return not self._needs_ties or (yield from self._ties(reader, scan, found, is_metered=is_metered))
                start = end
            if len(found.keys) < count or count == count_max:
                break
            # Ask for half as many more as the share of passing rows suggests. Lists are read in proportion.
            growth = min(max(3 * wanted // max(2 * (wanted - self.missing_count), 1), GROWTH_MIN), GROWTH_MAX)
            count *= growth
            breadth = max(breadth, min(breadth * GROWTH_MIN, probes_max))
        return False

    def _until_enough(self, reader: Reader, ranks: dict[bytes, float], *, is_metered: bool) -> Pairs:
        """Yield new candidates while rows are missing."""
        for pair in _existing(reader, [key for key in ranks if key not in self._seen], is_metered=is_metered):
            if self.missing_count <= 0:
                return
            self._seen.add(pair[0])
            self._last_rank = max(self._last_rank, ranks[pair[0]])
            yield pair

    def _ties(
        self, reader: Reader, scan: VectorScan, found: Candidates, *, is_metered: bool
    ) -> Generator[Pairs, None, bool]:
        """Yield the other candidates that are as near as the farthest row so far, or return False if more may exist."""
        last, low = self._last_rank, keys.prefix(scan.table.storage, 0)
        error = RANK_ERROR * (1.0 if scan.metric == "cosine" else abs(last))
        start, end = bisect_left(found.ranks, last - error), bisect_right(found.ranks, last + error)
        if end == len(found.ranks) or end - start > TIES_MAX:
            return False
        rest = [key for key in map(low.__add__, found.keys[:end]) if key not in self._seen]
        for place in range(0, len(rest), CHUNK_ROWS):
            yield _existing(reader, rest[place : place + CHUNK_ROWS], is_metered=is_metered)
        return True


def _existing(reader: Reader, wanted: list[bytes], *, is_metered: bool) -> Pairs:
    """Read the rows with these keys, and leave out those that the reader does not see."""
    values: Iterable[Any] = ()
    if wanted:
        values = (reader.get_each if is_metered else reader.peek_each)(wanted, 0)
    return (pair for pair in zip(wanted, values, strict=True) if pair[1] is not None)


def _own_keys(state: ExecutionState, reader: Reader, low: bytes, high: bytes) -> list[bytes] | None:
    """Return the keys of at least those rows that the transaction has written, or None if there are too many."""
    if not reader.may_have_written(low, high):
        return []
    buffer = state.transaction.buffer
    own = [*islice(buffer.written_keys(low, high), OWN_ROWS_MAX + 1)]
    return None if len(own) > OWN_ROWS_MAX or type(buffer.writes) is SpilledWrites else own
