"""Compiles expressions into functions of one row, for table rewrites, validation and publication row filters.

A row is a list indexed by attribute number - 1, as returned by `storage.encoding.rows.row_decoder`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from frontend.sql.compiler.codegen import Function, Module, Scope, row_bindings
from frontend.sql.compiler.expressions import Expressions, plain_function
from frontend.sql.plan import logical

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.executor.state import ExecutionState
    from storage.catalog.objects import Table

Row = Sequence[Any]


def _begin(table: Table, context: Context) -> tuple[Function, Expressions, Scope]:
    """Start generating a function of a row, in which each column's id is its attribute number."""
    module = Module(plain=True)
    function, compiler = plain_function("compute", ["row", f"context={module.bind(context, 'context')}"], module)
    return function, compiler, row_bindings("row", [0 if column.dropped else column.number for column in table.columns])


def row_values(
    table: Table, expressions: Sequence[logical.Expression], context: Context
) -> Callable[[Row], tuple[Any, ...]]:
    """Compile a function that returns the tuple of the expressions' values for a row."""
    function, compiler, scope = _begin(table, context)
    return function.compile(f"expressions of {table.name}", compiler.tuple_of(expressions, scope))


def start_values(expressions: Sequence[logical.Expression]) -> Callable[[ExecutionState], tuple[Any, ...]]:
    """Compile expressions without columns or subqueries into a function of the execution state.

    The function uses the state's parameters and context, and returns the tuple of values.
    """
    function, compiler = plain_function("compute", ["state"])
    values = compiler.tuple_of(expressions, {})
    if frame := function.module.frame:
        function.preamble.insert(0, f"state.frame = [{', '.join(frame)}]")
    return function.compile("probe", values)


def row_test(table: Table, conditions: Sequence[logical.Expression], context: Context) -> Callable[[Row], bool]:
    """Compile a function that checks whether any of the conditions is TRUE (not NULL) for a row."""
    function, compiler, scope = _begin(table, context)
    tests = [compiler.test(condition, scope) for condition in conditions]
    return function.compile(f"row filter of {table.name}", " or ".join(tests))
