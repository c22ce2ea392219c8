"""Workload and checker for values that nodes allocate in memory, and for large transactions.

Nodes allocate sequence values, generated keys and catalog OIDs from memory, outside the journal. Each client, on any
node, calls nextval() on one sequence, inserts rows with keys from a second sequence, creates tables, adds columns to
one shared table, and occasionally writes more than fits in one log entry. Every value returned to a client is recorded,
regardless of the transaction's outcome.

At the end, no value may have been allocated twice, every acknowledged table and column must exist, no rejected one may
exist, and each large transaction must be applied completely or not at all.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from random import Random

SCHEMA = (
    "CREATE SEQUENCE ticket",
    "CREATE TABLE stub (id bigserial PRIMARY KEY, client text NOT NULL)",
    "CREATE TABLE shared (id int PRIMARY KEY)",
    "CREATE TABLE pile (batch text, number int, filling text, PRIMARY KEY (batch, number))",
)
NAMES_MAX = 300
"""Limit on the total number of tables, columns and batches. Beyond it, clients only consume sequence values."""

Rows = Sequence[Sequence[object]]
Query = Callable[[str], Awaitable[Rows]]

IDENTIFIERS = (
    "SELECT oid FROM pg_class UNION ALL SELECT oid FROM pg_namespace",
    "SELECT oid FROM pg_type",
    "SELECT oid FROM pg_constraint",
)
"""One query per group of catalogs whose OIDs must be unique."""


@dataclass(frozen=True)
class Work:
    """One statement of the workload.

    Attributes:
        sequence: The sequence whose values the statement returns, or "".
        name: The name of the table, column or batch that the statement creates, or "".
        committed_max: The highest value of the sequence whose commit was acknowledged before the statement was sent.
    """

    sql: str
    sequence: str = ""
    name: str = ""
    committed_max: int = 0


class Allocations:
    """Generator of workload statements that also records allocated values and statement outcomes.

    Args:
        violation: Callback that receives a description of each invariant violation.
        draw_count_max: Maximum number of sequence values that one nextval() query fetches.
        batch_rows: Rows (70 bytes each) in a large transaction. Must be more than a SQL node sends in one proposal.

    Attributes:
        outcomes: Maps the name of a table, column or batch to "committed", "refused" or "unknown".
        drawn_count: Number of sequence values that clients have received.
    """

    def __init__(self, violation: Callable[[str], None], batch_rows: int, draw_count_max: int = 90) -> None:
        self._violation = violation
        self._batch_rows = batch_rows
        self._draw_count_max = draw_count_max
        self._given: dict[str, dict[int, str]] = {"ticket": {}, "stub": {}}
        self._committed_max = dict.fromkeys(self._given, 0)
        self.outcomes: dict[str, str] = {}
        self.drawn_count = 0

    def choose(self, chance: Random, name: str) -> Work:
        """Return a random next statement. `name` must be unique and a valid SQL identifier."""
        making = len(self.outcomes) < NAMES_MAX
        kind = chance.choices(("draw", "insert", "table", "column", "batch"), (5, 5, making, making, making))[0]
        if kind == "draw":
            sql = f"SELECT nextval('ticket') FROM generate_series(1, {chance.randint(1, self._draw_count_max)})"
            return Work(sql, "ticket", committed_max=self._committed_max["ticket"])
        if kind == "insert":
            count = chance.choice((1, 1, 1, 40))
            rows = f"SELECT '{name}' FROM generate_series(1, {count})" if count > 1 else f"VALUES ('{name}')"
            sql = f"INSERT INTO stub (client) {rows} RETURNING id"
            return Work(sql, "stub", committed_max=self._committed_max["stub"])
        self.outcomes[name] = "refused"
        if kind == "table":
            return Work(f"CREATE TABLE {name} (id int PRIMARY KEY, v text UNIQUE, CHECK (id > 0))", name=name)
        if kind == "column":
            return Work(f"ALTER TABLE shared ADD COLUMN {name} int", name=name)
        filling = f"SELECT '{name}', n, repeat('x', 60) FROM generate_series(1, {self._batch_rows}) n"
        return Work(f"INSERT INTO pile {filling}", name=name)

    def done(self, work: Work, rows: Rows, where: str) -> None:
        """Record that `work` was acknowledged with `rows`, and report any value that is repeated or too low."""
        if work.name:
            self.outcomes[work.name] = "committed"
        given = self._given.get(work.sequence, {})
        for row in rows if work.sequence else ():
            value = int(str(row[0]))
            self.drawn_count += 1
            if value in given:
                self._violation(f"{where} gives {value} of {work.sequence}, which {given[value]} gave before")
            elif value <= work.committed_max:
                self._violation(f"{where} gives {value} of {work.sequence} after {work.committed_max} has committed")
            given[value] = where
            self._committed_max[work.sequence] = max(self._committed_max[work.sequence], value)

    def refused(self, work: Work, sqlstate: str, where: str) -> None:
        """Check the SQLSTATE of a failed statement: fetching sequence values must never cause a conflict."""
        if sqlstate == "23505" and work.sequence or sqlstate == "40001" and work.sequence == "ticket":
            self._violation(f"{where}: who draws from {work.sequence} gets {sqlstate}")

    def unknown(self, work: Work) -> None:
        """Record that the client never learned the outcome of `work`."""
        if work.name:
            self.outcomes[work.name] = "unknown"

    async def judge(self, query: Query, node: str) -> None:
        """Verify the final state of one node. Call this for every node at the end of the run."""
        present = {str(row[0]) for row in await query("SELECT relname FROM pg_class WHERE relkind = 'r'")}
        present |= {
            str(row[0]) for row in await query("SELECT attname FROM pg_attribute WHERE attrelid = 'shared'::regclass")
        }
        for batch, count in await query("SELECT batch, count(*) FROM pile GROUP BY batch"):
            present.add(str(batch))
            if int(str(count)) != self._batch_rows:
                self._violation(f"{node}: {count} rows of batch {batch}")
        for name, outcome in self.outcomes.items():
            if outcome == "committed" and name not in present:
                self._violation(f"{node}: {name} was acknowledged and is lost")
            if outcome == "refused" and name in present:
                self._violation(f"{node}: {name} was refused and is there")
        for identifiers in IDENTIFIERS:
            twice = await query(
                f"SELECT oid, count(*) FROM ({identifiers}) all_of_them GROUP BY oid HAVING count(*) > 1"
            )
            if twice:
                self._violation(f"{node}: identifiers that were given twice: {twice[:3]}")
