"""Compiles expressions into functions of one row, for table rewrites, validation and publication row filters.

A row is a list indexed by attribute number - 1, as returned by `storage.encoding.rows.row_decoder`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from frontend.sql.compiler.codegen import Binding, Function, Module, Scope
from frontend.sql.compiler.expressions import Expressions
from frontend.sql.compiler.plan import PlanCompiler
from frontend.sql.plan import logical

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.executor.state import ExecutionState
    from storage.catalog.objects import Table

Row = Sequence[Any]


def _begin(table: Table, context: Context) -> tuple[Module, Function, Expressions, Scope]:
    """Start generating a function of a row, in which each column's id is its attribute number."""
    module = Module(plain=True)
    function = Function(module, "compute", ["row", f"context={module.bind(context, 'context')}"], "plain")
    scope: Scope = {
        column.number: Binding(f"row[{column.number - 1}]") for column in table.columns if not column.dropped
    }
    return module, function, Expressions(function, PlanCompiler(module, False)), scope


def row_values(
    table: Table, expressions: Sequence[logical.Expression], context: Context
) -> Callable[[Row], tuple[Any, ...]]:
    """Compile a function that returns the tuple of the expressions' values for a row."""
    module, function, compiler, scope = _begin(table, context)
    codes = [compiler.code(expression, scope) for expression in expressions]
    function.finish(f"({', '.join(codes)},)")
    values: Callable[[Row], tuple[Any, ...]] = module.execute(f"expressions of {table.name}")["compute"]
    return values


def start_values(expressions: Sequence[logical.Expression]) -> Callable[[ExecutionState], tuple[Any, ...]]:
    """Compile expressions without columns or subqueries into a function of the execution state.

    The function uses the state's parameters and context, and returns the tuple of values.
    """
    module = Module(plain=True)
    function = Function(module, "compute", ["state"], "plain")
    compiler = Expressions(function, PlanCompiler(module, False))
    codes = [compiler.code(expression, {}) for expression in expressions]
    if module.frame:
        function.preamble.insert(0, f"state.frame = [{', '.join(module.frame)}]")
    function.finish(f"({', '.join(codes)},)")
    values: Callable[[ExecutionState], tuple[Any, ...]] = module.execute("probe")["compute"]
    return values


def row_test(table: Table, conditions: Sequence[logical.Expression], context: Context) -> Callable[[Row], bool]:
    """Compile a function that checks whether any of the conditions is TRUE (not NULL) for a row."""
    module, function, compiler, scope = _begin(table, context)
    function.finish(" or ".join([compiler.test(condition, scope) for condition in conditions]))
    test: Callable[[Row], bool] = module.execute(f"row filter of {table.name}")["compute"]
    return test
