"""Call counts and execution times per statement, for pg_stat_statements.

Statements that differ only in their literals or comments share an entry. When there are `STATEMENTS_MAX` entries, the
least executed 5% are evicted, as in PostgreSQL, but not those that have taken the most time. Sessions report their
statements unless `pg_stat_statements.track` is `none` (`frontend.session.protocol.statement_timer`). They only append
to lists, which `StatementStatistics.gather` aggregates once a second.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import zip_longest
from operator import attrgetter
from pathlib import Path
from sys import getsizeof
from typing import NamedTuple

import msgspec

from frontend.evaluation.system_information import StatementRow
from frontend.sql.parser.fingerprint import LIFTED_CHARACTERS_MAX, fingerprint, without_comments
from frontend.sql.parser.redaction import normalized
from frontend.transaction.dpu import dpus
from frontend.transaction.region_waits import CAUSES
from journal.durable_files import replace_file

STATEMENTS_MAX = 5000
_EVICTION_COUNT = STATEMENTS_MAX // 20

KNOWN_BYTES_MAX = 8 << 20
KNOWN_CHARACTERS_MAX = 100_000
"""Limits of the caches from SQL text to entry: the size of the texts in all of them, and the length of a text."""

TOOL_MARKS = ("/* boreal console */ ", "/* boreal mcp */ ")
"""The only comments that entries keep. The console and the MCP server use them to leave out their own statements."""

logger = logging.getLogger(__name__)


class _Key(NamedTuple):
    role: int
    database: int
    text: str


class _Totals(NamedTuple):
    text: str
    calls: int
    mean: float
    squares: float
    shortest: float
    longest: float
    cpu_seconds: float
    bytes_read: int
    bytes_written: int
    region_seconds: tuple[float, ...] = (0.0,) * len(CAUSES)


Entry = tuple[_Key, _Totals]
"""A statement's statistics as they are saved."""


@dataclass(eq=False, slots=True)
class StatementTimings:
    """Execution time statistics of one statement, in milliseconds.

    Attributes:
        latest: Recent execution times in seconds, not yet aggregated.
        latest_inline: The same for executions that did not wait, whose times are also their CPU times.
        is_open: False once the entry has been evicted or reset. A session that holds it must then look it up again.
        cpu_seconds, bytes_read, bytes_written, region_seconds: Totals from the sessions' meters.
        query_id: The statement's `queryid`, a signed 64-bit hash of its text.
    """

    text: str
    latest: list[float] = field(default_factory=list)
    latest_inline: list[float] = field(default_factory=list)
    is_open: bool = True
    calls: int = 0
    mean: float = 0.0
    squares: float = 0.0
    shortest: float = math.inf
    longest: float = 0.0
    cpu_seconds: float = 0.0
    bytes_read: int = 0
    bytes_written: int = 0
    region_seconds: tuple[float, ...] = (0.0,) * len(CAUSES)
    query_id: int = field(init=False)

    def __post_init__(self) -> None:
        self.query_id = int.from_bytes(blake2b(self.text.encode(), digest_size=8).digest(), signed=True)

    def gather(self) -> None:
        """Merge the buffered timings into the aggregates.

        `squares` is the sum of squared deviations from the mean. Two such sums are merged with Chan's formula, which is
        numerically stable.
        """
        runs = self.latest + self.latest_inline
        if not (count := len(runs)):
            return
        mean = sum(runs) / count
        squares = (1000 * math.dist(runs, [mean] * count)) ** 2
        self._add(count, 1000 * mean, squares, 1000 * min(runs), 1000 * max(runs))
        self.cpu_seconds += sum(self.latest_inline)
        self.latest.clear()
        self.latest_inline.clear()

    def merge(self, other: _Totals) -> None:
        """Add the executions that another process has counted."""
        if other.calls:
            self._add(other.calls, other.mean, other.squares, other.shortest, other.longest)
        self.cpu_seconds += other.cpu_seconds
        self.bytes_read += other.bytes_read
        self.bytes_written += other.bytes_written
        # The statistics that an earlier release has saved have fewer causes.
        self.region_seconds = tuple(map(sum, zip_longest(self.region_seconds, other.region_seconds, fillvalue=0.0)))

    def _add(self, count: int, mean: float, squares: float, shortest: float, longest: float) -> None:
        apart, calls = mean - self.mean, self.calls + count
        self.squares += squares + apart * apart * self.calls * count / calls
        self.mean += apart * count / calls
        self.calls = calls
        self.shortest = min(self.shortest, shortest)
        self.longest = max(self.longest, longest)


NO_TIMINGS = StatementTimings("", is_open=False)
"""Stands for an entry that has not been looked up yet."""


class StatementStatistics:
    """The statement statistics of one process since the last reset or crash. The owner calls `gather` once a second."""

    def __init__(self) -> None:
        self._times: dict[_Key, StatementTimings] = {}
        self._known: dict[tuple[int, int], dict[str, StatementTimings]] = {}
        self._known_bytes = 0

    def known(self, role: int, database: int) -> Mapping[str, StatementTimings]:
        """Return the cache of `times` for a role and database. It stays current, and has only open entries."""
        return self._known.setdefault((role, database), {})

    def times(self, role: int, database: int, sql: str, alias: str = "") -> StatementTimings:
        """Return the entry for a statement, and cache it, because finding it takes longer than a short statement.

        Args:
            alias: What to cache the entry under in place of `sql`: its plan cache key.
        """
        known, alias = self._known.setdefault((role, database), {}), alias or sql
        if (times := known.get(alias)) is not None:
            return times

        # The event loop must not scan a very long text. The entry has only its beginning anyway.
        mark = next(filter(sql.startswith, TOOL_MARKS), "")
        sql = sql[: LIFTED_CHARACTERS_MAX + 1].removeprefix(mark)
        shape, _ = fingerprint(without_comments(sql), keeps_signs_and_casts=True)
        key = _Key(role, database, mark + normalized(sql, shape))
        if (times := self._times.get(key)) is None:
            if len(self._times) >= STATEMENTS_MAX:
                self._evict()
            times = self._times[key] = StatementTimings(key.text)

        if alias and len(alias) <= KNOWN_CHARACTERS_MAX:
            if self._known_bytes >= KNOWN_BYTES_MAX:
                self._forget_known()
            known[alias] = times
            self._known_bytes += getsizeof(alias)
        return times

    def _forget_known(self) -> None:
        for known in self._known.values():
            known.clear()
        self._known_bytes = 0

    def _evict(self) -> None:
        """Discard the least executed entries. A statement that was slow once must outlast a flood of unique texts."""
        self.gather()
        by_time = sorted(self._times.items(), key=lambda entry: entry[1].calls * entry[1].mean)
        candidates = by_time[: len(by_time) * 4 // 5]
        for key, times in sorted(candidates, key=lambda entry: entry[1].calls)[:_EVICTION_COUNT]:
            times.is_open = False
            del self._times[key]
        self._forget_known()

    def gather(self) -> None:
        """Aggregate the timings that the sessions have buffered."""
        for times in self._times.values():
            if times.latest or times.latest_inline:
                times.gather()

    def rows(self, *, is_multi_region: bool = False) -> list[StatementRow]:
        """Return one pg_stat_statements row per statement of which an execution has finished."""
        self.gather()
        return [
            StatementRow(
                key.role,
                key.database,
                times.query_id,
                times.text,
                times.calls,
                times.mean * times.calls,
                times.shortest,
                times.longest,
                times.mean,
                math.sqrt(times.squares / times.calls),
                times.bytes_read,
                times.bytes_written,
                dpus(times.cpu_seconds, times.bytes_read, times.bytes_written, is_multi_region=is_multi_region),
                tuple([1000 * each for each in times.region_seconds]),
            )
            for key, times in self._times.items()
            if times.calls and times.text.strip("; ")  # Drivers test their connections with an empty query.
        ]

    def entries(self) -> list[Entry]:
        """Return all statistics, for `merge`."""
        self.gather()
        return [(key, _Totals(*attrgetter(*_Totals._fields)(times))) for key, times in self._times.items()]

    def merge(self, entries: list[Entry]) -> None:
        """Add the statistics of another process. Beyond `STATEMENTS_MAX` entries, evict the least executed."""
        for key, totals in entries:
            self._times.setdefault(key._replace(text=totals.text), StatementTimings(totals.text)).merge(totals)
        while len(self._times) > STATEMENTS_MAX:
            self._evict()

    def save(self, file: Path) -> None:
        """Write the entries to a file, if there are any, for a node that stops. A failure is logged."""
        try:
            if entries := self.entries():
                replace_file(file, msgspec.msgpack.encode(entries))
        except OSError as error:
            logger.warning("could not save pg_stat_statements: %s", error)

    def load(self, file: Path) -> None:
        """Add what `save` wrote, and delete the file, so that a crash cannot undo a reset. A failure is logged."""
        try:
            content = file.read_bytes()
            file.unlink()
            self.merge(msgspec.msgpack.decode(content, type=list[Entry]))
        except FileNotFoundError:
            return
        except (OSError, ValueError, msgspec.DecodeError) as error:
            logger.warning("could not load pg_stat_statements: %s", error)

    def reset(self, role: int, database: int, number: int) -> None:
        """Discard the entries that match a role OID, database OID and query id; 0 matches any."""
        for key, times in list(self._times.items()):
            if role in (0, key.role) and database in (0, key.database) and number in (0, times.query_id):
                self._times.pop(key).is_open = False
        self._forget_known()
