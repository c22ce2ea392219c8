"""Compiles the key and the predicate of a vector index into a function of a stored row. This module is preemptible."""

from __future__ import annotations

from collections.abc import Callable

from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.sql.binder.definitions import stored_expression
from frontend.sql.binder.stored_expressions import STORED_PATH, bind_expression
from frontend.sql.compiler.row_functions import row_test, row_values
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.plan.walk import conjunction, references
from frontend.sql.planner.vector_search import indexed_vector
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Index, Table
from storage.encoding.rows import heads_decoder

VectorOf = Callable[[bytes], bytes | str | None]
"""Returns the indexed value of a stored row, or None."""


def compile_index(catalog: Catalog, table: Table, index: Index) -> VectorOf | None:
    """Return None if the index needs a session, is too complex, or calls a function that its owner may not execute."""
    if (bound := indexed_vector(table, index, catalog)) is None:
        return None
    context, predicate = plain_context(catalog, table.owner), conjunction(bound.predicate)
    try:
        for text in filter(None, (index.key[0].expression, index.predicate)):
            node = stored_expression(catalog, text)
            called = bind_expression(node, catalog, STORED_PATH, context, "index expression", table=table, stored=text)
            check_functions(context, called.functions)  # The rows that a search finds would reveal their results.
        values_of = row_values(table, [bound.key], context)
        is_covered = None if predicate is None else row_test(table, [predicate], context)
    except SqlError:
        return None
    decode = heads_decoder(table.columns, references((bound.key, bound.predicate)))

    def vector_of(stored: bytes) -> bytes | str | None:
        (row,) = decode([stored])
        try:
            return values_of(row)[0] if is_covered is None or is_covered(row) else None
        except SqlError:  # The row has no vector. A search that compares all rows reports the error.
            return None

    return vector_of


SUSPENDABLE.add(compile_index)
