"""Functions of one row, made of expressions over it: what rewrites and validates tables, and the row filters of publications.

A row is a list by attribute number - 1, as `storage.encoding.rows.row_decoder` gives it.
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
    """A function of a row, in which each column has its attribute number as id."""
    module = Module(plain=True)
    function = Function(module, "compute", ["row", f"context={module.bind(context, 'context')}"], "plain")
    scope: Scope = {
        column.number: Binding(f"row[{column.number - 1}]") for column in table.columns if not column.dropped
    }
    return module, function, Expressions(function, PlanCompiler(module, False)), scope


def row_values(
    table: Table, expressions: Sequence[logical.Expression], context: Context
) -> Callable[[Row], tuple[Any, ...]]:
    """The expressions' values."""
    module, function, compiler, scope = _begin(table, context)
    codes = [compiler.code(expression, scope) for expression in expressions]
    function.finish(f"({', '.join(codes)},)")
    values: Callable[[Row], tuple[Any, ...]] = module.execute(f"expressions of {table.name}")["compute"]
    return values


def start_values(expressions: Sequence[logical.Expression]) -> Callable[[ExecutionState], tuple[Any, ...]]:
    """Compile expressions without columns or subqueries into a function of an execution's parameters and context."""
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
    """Whether one of the conditions is true; NULL is not."""
    module, function, compiler, scope = _begin(table, context)
    function.finish(" or ".join([compiler.test(condition, scope) for condition in conditions]))
    test: Callable[[Row], bool] = module.execute(f"row filter of {table.name}")["compute"]
    return test
