"""How often each statement ran, and how long it took: pg_stat_statements.

Statements that differ only in their literals are one. Of more than `STATEMENTS_MAX` those that ran least often are forgotten, a twentieth at a time, as in PostgreSQL.
Sessions tell of their statements only where `pg_stat_statements.track` asks for it (`frontend.session.protocol.statement_timer`).
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from hashlib import blake2b
from typing import NamedTuple

from frontend.evaluation.system_information import StatementRow
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.redaction import normalized

STATEMENTS_MAX = 5000
_FORGOTTEN_COUNT = STATEMENTS_MAX // 20

LATEST_MAX = 1000
"""Runs of a statement that wait to be put into its numbers. More are put there by `StatementStatistics.add`."""

KNOWN_MAX = 1000
KNOWN_CHARACTERS_MAX = 4000
"""Texts of a role in a database that are found at once."""


class _Key(NamedTuple):
    role: int
    database: int
    text: str


class Times:
    """Of one statement, in milliseconds.

    Attributes:
        latest: seconds of its latest runs, which are not yet in the other numbers. Sessions put them here themselves, as long as there is room.
    """

    __slots__ = ("calls", "latest", "longest", "mean", "shortest", "squares", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.latest: list[float] = []
        self.calls = 0
        self.mean = self.squares = self.longest = 0.0
        self.shortest = math.inf

    def gather(self) -> None:
        """Put the latest runs into the numbers. Squares are of distances from the mean, and two sets of them are joined by Chan's formula, which stays exact."""
        runs, count = self.latest, len(self.latest)
        if not count:
            return
        mean = sum(runs) / count
        squares = (1000 * math.dist(runs, [mean] * count)) ** 2
        apart, calls = 1000 * mean - self.mean, self.calls + count
        self.squares += squares + apart * apart * self.calls * count / calls
        self.mean += apart * count / calls
        self.calls = calls
        self.shortest = min(self.shortest, 1000 * min(runs))
        self.longest = max(self.longest, 1000 * max(runs))
        runs.clear()

    def close(self) -> None:
        """These numbers are forgotten. Sessions that still have `latest` find it full, and ask anew."""
        self.latest[:] = [0.0] * LATEST_MAX


class StatementStatistics:
    """Of one node, since it was started or since they were reset."""

    def __init__(self) -> None:
        self._times: dict[_Key, Times] = {}
        self._known: dict[tuple[int, int], dict[str, Times]] = {}

    def add(self, role: int, database: int, sql: str, seconds: float) -> None:
        """One more run of a statement."""
        times = self.times(role, database, sql)
        times.latest.append(seconds)
        if len(times.latest) >= LATEST_MAX:
            times.gather()

    def times(self, role: int, database: int, sql: str) -> Times:
        """Where a statement is counted. Finding that out takes longer than to run a short one: so it is kept."""
        known = self._known.setdefault((role, database), {})
        times = known.get(sql)
        if times is None:
            times = self._times_of(role, database, sql)
            if len(sql) <= KNOWN_CHARACTERS_MAX:
                if len(known) >= KNOWN_MAX:
                    known.clear()
                known[sql] = times
        return times

    def _times_of(self, role: int, database: int, sql: str) -> Times:
        text = fingerprint(sql)[0]
        key = _Key(role, database, text)
        times = self._times.get(key)
        if times is None:
            if len(self._times) >= STATEMENTS_MAX:
                self._forget()
            times = Times(normalized(sql, text))
            # Long texts would fill the memory: those that begin alike are one.
            times = self._times.setdefault(key._replace(text=times.text) if len(text) > len(times.text) else key, times)
        return times

    def _forget(self) -> None:
        self._gather()
        for key in sorted(self._times, key=lambda each: self._times[each].calls)[:_FORGOTTEN_COUNT]:
            self._times.pop(key).close()
        self._ask_again()

    def _ask_again(self) -> None:
        for known in self._known.values():
            known.clear()

    def _gather(self) -> None:
        for times in self._times.values():
            times.gather()

    def rows(self) -> Iterator[StatementRow]:
        """All there are."""
        self._gather()
        for key, times in list(self._times.items()):
            number = int.from_bytes(blake2b(times.text.encode(), digest_size=8).digest(), signed=True)
            deviation = math.sqrt(times.squares / times.calls)
            yield StatementRow(
                key.role,
                key.database,
                number,
                times.text,
                times.calls,
                times.mean * times.calls,
                times.shortest,
                times.longest,
                times.mean,
                deviation,
            )

    def reset(self, role: int, database: int, number: int) -> None:
        """Forget those of a role, in a database, with this number; 0: of all."""
        for key, row in zip(list(self._times), list(self.rows()), strict=True):
            if role in (0, row.role) and database in (0, row.database) and number in (0, row.number):
                self._times.pop(key).close()
        self._ask_again()
