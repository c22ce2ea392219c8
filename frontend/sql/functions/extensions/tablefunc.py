"""The tablefunc extension (PostgreSQL manual, F.43): pivot tables, tree traversal and normally distributed numbers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, count, groupby, islice, zip_longest
from operator import itemgetter
from typing import Any, cast

from frontend.builtin.keywords import quote_literal
from frontend.builtin.registry import set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_value_size
from frontend.sql.functions.record_columns import field_from_text
from frontend.types import oids
from frontend.types.records import field_types
from frontend.types.registry import type_by_oid

Columns = Sequence[tuple[str, int, int]]
Texts = list[str | None]


def _query(context: Context, query: str) -> tuple[tuple[int, ...], Iterator[Texts]]:
    """Run a query. Return the types of its columns, which are () if it has no rows, and its rows in text form."""
    rows = iter(context.routines.query(query, ()))
    first = next(rows, None)
    types = () if first is None else field_types(cast(tuple[Any, ...], first))
    outputs = [type_by_oid(oid).output for oid in types]
    return types, (
        [None if value is None else output(value, context) for output, value in zip(outputs, row, strict=True)]
        for row in (() if first is None else chain([first], rows))
    )


def _row(context: Context, texts: Texts, columns: Columns) -> tuple[Any, ...]:
    """Convert texts to the types of the result's columns. Columns without a text are NULL."""
    return tuple([field_from_text(context, text, *column[1:]) for text, column in zip_longest(texts, columns)])


def _require_three_columns(is_valid: bool) -> None:
    if not is_valid:
        detail = "The provided SQL must return 3 columns: rowid, category, and values."
        raise SqlError("22023", "invalid source data SQL statement", detail=detail)


@set_returning("tablefunc.crosstab(text)", "tablefunc.crosstab(text,int4)", context=True, columns=True)
def crosstab(context: Context, query: str, ignored: int = 0, *, columns: Columns) -> Iterator[tuple[Any, ...]]:
    """Yield a row for each run of rows with the same name. Their values fill the columns from left to right."""
    types, rows = _query(context, query)
    if not types:
        return
    _require_three_columns(len(types) == 3)
    if len(columns) > 1 and columns[0][1] != types[0]:
        raise SqlError(
            "42804", "invalid return type", detail="SQL rowid datatype does not match return rowid datatype."
        )
    if {oid for _, oid, _ in columns[1:]} != {types[2]}:
        raise SqlError("42601", "return and sql tuple descriptions are incompatible")
    for name, run in groupby(rows, itemgetter(0)):
        yield _row(context, [name, *[row[2] for row in islice(run, len(columns) - 1)]], columns)


for _count in (2, 3, 4):
    set_returning(f"tablefunc.crosstab{_count}(text)", context=True)(
        partial(crosstab, columns=[("", oids.TEXT, -1)] * (_count + 1))
    )


@set_returning("tablefunc.crosstab(text,text)", context=True, columns=True)
def crosstab_by_category(context: Context, query: str, categories: str, *, columns: Columns) -> Iterator[Any]:
    """Yield a row for each run of rows with the same name. Each value goes to the column of its category."""
    if len(columns) < 2:
        raise SqlError("42601", "query-specified return tuple and crosstab function are not compatible")

    # The order of the categories is that of the value columns.
    no_categories = SqlError("42601", 'provided "categories" SQL must return 1 column of at least one row')
    places: dict[str | None, int] = {}
    for category, *others in _query(context, categories)[1]:
        if others:
            raise no_categories
        if category is None:
            raise SqlError("42601", 'provided "categories" SQL must not return NULL values')
        if category in places:
            raise SqlError("42710", "duplicate category name")
        places[category] = len(places)

    # The source has a row name, any extra columns, a category and a value. An empty source passes without checks.
    types, rows = _query(context, query)
    if not types:
        return
    if not places:
        raise no_categories
    _require_three_columns(len(types) >= 3)
    if (width := len(types) - 2 + len(places)) != len(columns):
        detail = f"Query-specified return tuple has {len(columns)} columns but crosstab returns {width}."
        raise SqlError("42601", "invalid return type", detail=detail)

    # The extra columns come from the first row of each run. Unknown categories are ignored.
    for _, run in groupby(rows, itemgetter(0)):
        leading: Texts = []
        values: Texts = [None] * len(places)
        for *names, category, value in run:
            leading = leading or names
            if category in places:
                values[places[category]] = value
        yield _row(context, leading + values, columns)


@set_returning(
    "tablefunc.connectby(text,text,text,text,int4)", "tablefunc.connectby(text,text,text,text,int4,text)",
    "tablefunc.connectby(text,text,text,text,text,int4)", "tablefunc.connectby(text,text,text,text,text,int4,text)",
    context=True, columns=True,
)  # fmt: skip
def connectby(context: Context, table: str, key: str, parent: str, *rest: Any, columns: Columns) -> Iterator[Any]:
    """Yield (key, parent, level[, branch][, serial number]) for a row and its descendants, depth first.

    As in PostgreSQL, the names are SQL text. `rest` is ([siblings' order,] first key, depth or 0[, delimiter]).
    """
    order = f" ORDER BY {rest[0]}" if isinstance(rest[1], str) else ""
    start, depth_max, *delimiter = rest[bool(order) :]
    given, wanted = (
        [each[1] for each in columns],
        [oids.INT4, *[oids.TEXT] * len(delimiter), *[oids.INT4] * bool(order)],
    )
    mismatch = SqlError(
        "42804", "invalid return type", detail="The columns are key, parent, level, branch and position."
    )
    if given[2:] != wanted or given[0] != given[1]:
        raise mismatch
    pending: list[tuple[Any, Any, tuple[str, ...]]] = [(start, None, ())]
    for serial in count(1):
        own, above, path = pending.pop()
        if own in path:
            raise SqlError("42P19", "infinite recursion detected")
        check_value_size(sum(map(len, path)) + len(path) * sum(map(len, delimiter)))
        branch = [each.join((*path, own or "")) for each in delimiter]
        yield _row(context, [own, above, str(len(path)), *branch, *[str(serial)] * bool(order)], columns)
        if own is not None and not 0 < depth_max <= len(path):
            condition = f"{parent} = {quote_literal(own)} AND {key} IS NOT NULL AND {key} <> {parent}"
            types, rows = _query(context, f"SELECT {key}, {parent} FROM {table} WHERE {condition}{order}")
            if types and list(types) != given[:2]:
                raise mismatch
            pending += [(child, named, (*path, own)) for child, named in rows][::-1]
        if not pending:
            return


@set_returning("tablefunc.normal_rand(int4,float8,float8)", context=True)
def normal_rand(context: Context, rows: int, mean: float, deviation: float) -> Iterator[float]:
    if rows < 0:
        raise SqlError("22023", "number of rows cannot be negative")
    return (context.random.gauss(mean, deviation) for _ in range(rows))
