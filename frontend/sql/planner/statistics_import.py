"""Stores statistics that were computed elsewhere, in the row in which ANALYZE stores its own.

The next ANALYZE, manual or automatic, replaces them. The planner counts a table's rows itself, so an imported row count
only scales the distinct counts that are given as fractions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from frontend.sql.planner.sampling import Analysis, ColumnStatistics, IndexedExpression, with_known_values
from frontend.sql.planner.statistics import Statistics, record, stored_for_update
from storage.catalog.objects import Column, KeyPart, Table

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction

_FIELDS = {"null_frac": "nulls", "avg_width": "width", "n_distinct": "distinct", "correlation": "correlation"}
"""The fields of `ColumnStatistics`, by their names in pg_stats."""


class StatisticsImport:
    """Makes one change to a table's statistics, as part of a transaction."""

    def __init__(self, transaction: Transaction, table: Table, statistics: Statistics) -> None:
        self._transaction, self._table = transaction, table
        stored = stored_for_update(transaction, table)
        self._analysis = stored or Analysis(statistics.activity(table).live)

    def set_rows(self, count: int) -> None:
        """Store the table's row count."""
        record(self._transaction, self._table, replace(self._analysis, rows=count))

    def set_column(self, target: Column | KeyPart, given: Mapping[str, Any] | None) -> None:
        """Change the statistics of a column or index expression, and keep those that are not given.

        Args:
            given: Valid values by their names in pg_stats, with lists for arrays. None removes all statistics.
        """
        columns, expressions = dict(self._analysis.columns), dict(self._analysis.expressions)
        if isinstance(target, Column):
            _put(columns, target.number, target, given)
        else:
            expression = IndexedExpression(target.type, target.expression or "")
            _put(expressions, expression.name, expression.column, given)
        record(self._transaction, self._table, replace(self._analysis, columns=columns, expressions=expressions))


def _put[Key](known: dict[Key, ColumnStatistics], key: Key, column: Column, given: Mapping[str, Any] | None) -> None:
    old = known.pop(key, None)
    if given is None:
        return
    if old is None or not old.describes(column):
        old = ColumnStatistics(0.0)
    values, bounds = old.known_values(column)
    shares = given.get("most_common_freqs", old.frequencies)
    common = list(zip(given.get("most_common_vals", values), shares, strict=True))
    changed = replace(old, **{field: given[name] for name, field in _FIELDS.items() if name in given})
    known[key] = with_known_values(changed, column, common, given.get("histogram_bounds", bounds))
