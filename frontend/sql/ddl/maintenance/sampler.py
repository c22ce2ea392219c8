"""The row sample that ANALYZE takes from a table scan. `frontend.sql.planner.sampling` turns it into statistics."""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.evaluation.large_values import ValueTooLarge, value_bytes
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.sql.binder.definitions import stored_expression
from frontend.sql.binder.stored_expressions import STORED_PATH, bind_expression
from frontend.sql.compiler.row_functions import row_values
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.planner.access_paths import bound_parts
from frontend.sql.planner.sampling import Analysis, ColumnStatistics, IndexedExpression, analyzed_column
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Table
from storage.encoding.rows import table_decoder

SAMPLE_ROWS = 1000
REMOTE_SAMPLE_ROWS = SAMPLE_ROWS * 3 // 2
"""The rows to request from a store that samples by itself (`Store.sample`)."""
SAMPLE_BYTES_MAX = 8 << 20
"""The stored size of a sample. A table with large rows has a smaller one."""

_ROWS_PER_STEP = 100


class Sampler:
    """Samples the rows of a full table scan, keeping about one to two times `SAMPLE_ROWS` of a large table.

    Rows are chosen at random, because taking every n-th row could be biased. The seed is fixed, so the sample is
    repeatable.
    """

    def __init__(self, table: Table, catalog: Catalog | None) -> None:
        self._catalog = catalog
        self._table = table
        self._every = 1
        self._chance = random.Random(table.storage)
        self._sample: list[bytes] = []
        self.rows = 0

    def take(self, chunk: Sequence[tuple[bytes, bytes]]) -> None:
        """Add the next batch of (key, encoded row) pairs from the scan."""
        self._sample += [value for _, value in self._some(chunk, self._every)]
        self.rows += len(chunk)
        while len(self._sample) >= 2 * SAMPLE_ROWS or sum(map(len, self._sample)) > SAMPLE_BYTES_MAX:
            self._sample = self._some(self._sample, 2)
            self._every *= 2

    def _some[Item](self, items: Sequence[Item], every: int) -> list[Item]:
        """Choose one in `every` items at random, preserving their order."""
        if every == 1:
            return list(items)
        count = len(items) // every + (self._chance.randrange(every) < len(items) % every)
        return [items[place] for place in sorted(self._chance.sample(range(len(items)), count))]

    def analyze(self) -> Generator[None, None, Analysis]:
        """Compute the table's statistics, yielding after each column or every few milliseconds of work."""
        decode = table_decoder(self._table.columns)
        rows = [decode(value) for value in self._sample]
        columns: dict[int, ColumnStatistics] = {}
        for column in self._table.columns:
            if not column.dropped:
                values = [row[column.number - 1] for row in rows]
                columns[column.number] = analyzed_column(column, values, self.rows)
                yield
        expressions: dict[str, ColumnStatistics] = {}
        for expression, compute in self._indexed_expressions():
            values, size = [], 0
            try:
                for row in rows:
                    values += compute(row)
                    if (size := size + value_bytes(values[-1])) > SAMPLE_BYTES_MAX:
                        break
                    if len(values) % _ROWS_PER_STEP == 0:
                        yield
            except SqlError, ValueTooLarge:
                continue  # The expression needs a session or a privilege, or its values are too large.
            expressions[expression.name] = analyzed_column(expression.column, values, self.rows)
        return Analysis(self.rows, columns, expressions)

    def _indexed_expressions(self) -> Iterator[tuple[IndexedExpression, Callable[[Sequence[Any]], tuple[Any, ...]]]]:
        table, catalog = self._table, self._catalog
        if catalog is None:
            return
        context = plain_context(catalog, table.owner)
        for index in catalog.indexes_of(table):
            # The expression of a partial or invalid index may never end on some rows.
            bound = (
                bound_parts(table, index, catalog) if index.is_ordered and index.valid and not index.predicate else None
            )
            for part, key in zip(index.key, () if bound is None else bound[0], strict=False):
                if part.expression is None:
                    continue
                try:
                    node = stored_expression(catalog, part.expression)
                    called = bind_expression(
                        node, catalog, STORED_PATH, context, "index expression", table=table, stored=part.expression
                    )
                    check_functions(context, called.functions)
                except SqlError:
                    continue  # Estimates would reveal to the owner the results of a function that it may not call.
                yield IndexedExpression(key.type, part.expression), row_values(table, [key], context)


SUSPENDABLE.add(Sampler.analyze)
