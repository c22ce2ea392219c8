"""Call counts and execution times per statement, for pg_stat_statements.

Statements that differ only in their literals or comments share an entry. When there are `STATEMENTS_MAX` entries, the
least executed 5% are evicted, as in PostgreSQL. Sessions report their statements only if `pg_stat_statements.track` is
enabled (`frontend.session.protocol.statement_timer`).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import zip_longest
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

import msgspec

from frontend.evaluation.system_information import StatementRow
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.redaction import normalized
from frontend.transaction.dpu import dpus
from frontend.transaction.region_waits import CAUSES
from journal.durable_files import replace_file

STATEMENTS_MAX = 5000
_EVICTION_COUNT = STATEMENTS_MAX // 20

LATEST_MAX = 1000
"""Maximum number of buffered timings per statement. At this size, `StatementStatistics.add` aggregates them."""

KNOWN_MAX = 1000
KNOWN_CHARACTERS_MAX = 4000
"""Limits of the cache from SQL text to entry, per role and database: number of texts and length of a text."""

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
"""A statement's statistics as they are saved, or sent to another process."""


@dataclass(eq=False, slots=True)
class StatementTimings:
    """Execution time statistics of one statement, in milliseconds.

    Attributes:
        latest: Recent execution times in seconds, not yet aggregated. Sessions append directly until the list is full.
        cpu_seconds, bytes_read, bytes_written, region_seconds: Totals from the sessions' meters.
    """

    text: str
    latest: list[float] = field(default_factory=list)
    calls: int = 0
    mean: float = 0.0
    squares: float = 0.0
    shortest: float = math.inf
    longest: float = 0.0
    cpu_seconds: float = 0.0
    bytes_read: int = 0
    bytes_written: int = 0
    region_seconds: tuple[float, ...] = (0.0,) * len(CAUSES)

    @property
    def query_id(self) -> int:
        """Return the statement's `queryid`, a signed 64-bit hash of its text."""
        return int.from_bytes(blake2b(self.text.encode(), digest_size=8).digest(), signed=True)

    def gather(self) -> None:
        """Merge the buffered timings into the aggregates.

        `squares` is the sum of squared deviations from the mean. Two such sums are merged with Chan's formula, which is
        numerically stable.
        """
        runs, count = self.latest, len(self.latest)
        if not count:
            return
        mean = sum(runs) / count
        squares = (1000 * math.dist(runs, [mean] * count)) ** 2
        self._add(count, 1000 * mean, squares, 1000 * min(runs), 1000 * max(runs))
        runs.clear()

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

    def close(self) -> None:
        """Invalidate the entry by filling `latest`, so that sessions that hold it look the statement up again."""
        self.latest[:] = [0.0] * LATEST_MAX


class StatementStatistics:
    """The statement statistics of one node since the last reset or crash."""

    def __init__(self) -> None:
        self._times: dict[_Key, StatementTimings] = {}
        self._known: dict[tuple[int, int], dict[str, StatementTimings]] = {}

    def add(self, role: int, database: int, sql: str, seconds: float) -> StatementTimings:
        """Record one execution of a statement, and return its entry."""
        times = self.times(role, database, sql)
        times.latest.append(seconds)
        if len(times.latest) >= LATEST_MAX:
            times.gather()
        return times

    def times(self, role: int, database: int, sql: str) -> StatementTimings:
        """Return the entry for a statement.

        The result is cached by SQL text, because fingerprinting takes longer than running a short statement.
        """
        known = self._known.setdefault((role, database), {})
        times = known.get(sql)
        if times is None:
            times = self._times_of(role, database, sql)
            if len(sql) <= KNOWN_CHARACTERS_MAX:
                if len(known) >= KNOWN_MAX:
                    known.clear()
                known[sql] = times
        return times

    def _times_of(self, role: int, database: int, sql: str) -> StatementTimings:
        mark = next(filter(sql.startswith, TOOL_MARKS), "")
        text = mark + fingerprint(sql[len(mark) :], keeps_signs_and_casts=True)[0]
        key = _Key(role, database, text)
        times = self._times.get(key)
        if times is None:
            if len(self._times) >= STATEMENTS_MAX:
                self._evict()
            times = StatementTimings(normalized(sql, text))
            # To bound memory, long texts are truncated, and those with the same prefix share an entry.
            times = self._times.setdefault(key._replace(text=times.text) if len(text) > len(times.text) else key, times)
        return times

    def _evict(self) -> None:
        self._gather()
        for key in sorted(self._times, key=lambda each: self._times[each].calls)[:_EVICTION_COUNT]:
            self._times.pop(key).close()
        self._known.clear()

    def _gather(self) -> None:
        for times in self._times.values():
            times.gather()

    def rows(self, *, is_multi_region: bool = False) -> Iterator[StatementRow]:
        """Yield one pg_stat_statements row per statement that has been executed."""
        self._gather()
        for key, times in list(self._times.items()):
            if not times.calls:
                continue  # a session has looked the entry up, but no execution has finished yet
            deviation = math.sqrt(times.squares / times.calls)
            yield StatementRow(
                key.role,
                key.database,
                times.query_id,
                times.text,
                times.calls,
                times.mean * times.calls,
                times.shortest,
                times.longest,
                times.mean,
                deviation,
                times.bytes_read,
                times.bytes_written,
                dpus(times.cpu_seconds, times.bytes_read, times.bytes_written, is_multi_region=is_multi_region),
                tuple([1000 * each for each in times.region_seconds]),
            )

    def entries(self) -> list[Entry]:
        """Return all statistics, for `merge`."""
        self._gather()
        return [(key, _Totals(*attrgetter(*_Totals._fields)(times))) for key, times in self._times.items()]

    def merge(self, entries: list[Entry]) -> None:
        """Add the statistics of another process. Beyond `STATEMENTS_MAX` entries, evict the least executed."""
        for key, totals in entries:
            self._times.setdefault(key, StatementTimings(totals.text)).merge(totals)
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
                self._times.pop(key).close()
        self._known.clear()
