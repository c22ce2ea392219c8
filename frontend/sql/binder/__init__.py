"""The binder: syntax tree → bound plan. It knows what every name and operator means, and every type.

    parser ──syntax tree──▶ bind(…) ──▶ BoundStatement (logical.py) ──▶ planner

PostgreSQL's parse analysis is the specification: the same names are found, the same overloads chosen, the same conversions
put in, and the same errors raised with their SQLSTATE, message and position. The modules follow its chapters:

    statement      StatementBinding, Query: what is known and collected while a statement is bound
    scopes         what a name means: FROM items, columns, outer levels
    types          type facts and type names, row types of tables included
    coercion       conversions, common types              resolution, polymorphism   which function or operator
    expressions    dispatch, literals, CASE, arrays …     predicates                 IN, LIKE, BETWEEN, rows, ANY
    calls          functions      aggregates  GROUP BY    windows   OVER             operations  building calls
    targets        select lists   labels      AS-less     sorting   ORDER BY         clauses     what may stand where
    queries        SELECT, VALUES, UNION                  grouping_sets              ROLLUP, CUBE
    from_items     tables, views, joins                   function_items             f() in FROM
    common_tables  WITH           locking     FOR UPDATE
    write_targets  what writing a table's rows needs      modification, assignments, conflicts, updatable_views

Binding has no side effects and reads nothing but the catalog, so a plan may be cached by (text, parameter types, catalog
version, search_path, settings that literals depend on). Binding a point SELECT takes about 0.1 ms.

**Lifted literals.** A statement whose literals were lifted (`lifted=True`) binds as its original would, except where a tree
must know a literal's value or two literals must be equal (`SELECT a + 1 … GROUP BY a + 1`). Such statements raise an
SqlError; so on any SqlError a caller binds the original text once more, which also gives errors their right positions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Literal

from frontend.errors import unsupported
from frontend.sql.binder import calls, json_syntax, predicates
from frontend.sql.binder.dml import bind_modification
from frontend.sql.binder.merge import bind_merge
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.stored_expressions import BoundExpression, bind_expression
from frontend.sql.binder.types import Types
from frontend.sql.parser import syntax
from frontend.sql.plan import logical
from frontend.sql.plan.virtual_relations import NoSystemRelations, SystemRelations, VirtualRelation

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from storage.catalog.objects import Catalog

__all__ = [
    "BoundExpression",
    "NoSystemRelations",
    "SystemRelations",
    "VirtualRelation",
    "bind",
    "bind_expression",
]

# Importing these enters their rules into the table of expressions.
_RULES = (calls, json_syntax, predicates)


def _as_told(column: logical.Column, types: Types) -> logical.Column:
    """Clients are told of what a domain is over, as by PostgreSQL."""
    base, typmod = types.base(column.type, column.typmod)
    return column if base == column.type else replace(column, type=base, typmod=typmod)


def bind(
    statement: syntax.Statement,
    catalog: Catalog,
    search_path: Sequence[str],
    parameter_types: Sequence[int],
    system: SystemRelations,
    context: Context,
    lifted: bool = False,
    stored: bool = False,
) -> logical.BoundStatement:
    """Bind a SELECT, VALUES, INSERT, UPDATE, DELETE or MERGE.

    Args:
        search_path: existing schemas in the order of look-up; pg_catalog is searched first unless it is named.
        parameter_types: declared OIDs of $1…; 0 is unspecified, and the list may be short.
        system: finds virtual relations (`frontend.sql.system_catalog.registry`).
        context: for literals, whose meaning may depend on settings (DateStyle, TimeZone).
        lifted: the statement's Parameters are lifted literals.
        stored: the catalog keeps the statement, which was checked when it was made: names in it need no right to their schemas.

    Raises:
        SqlError: as PostgreSQL's parse analysis does; 0A000 for what Boreal does not do.
    """
    binding = StatementBinding(catalog, search_path, system, context, parameter_types, lifted)
    binding.view_depth = int(stored)
    command: Literal["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE"]
    columns: tuple[logical.Column, ...]
    if isinstance(statement, syntax.Select):
        command = "SELECT"
        plan = bind_query(binding, statement, None).finish()
        columns = plan.columns
    elif isinstance(statement, syntax.Insert | syntax.Update | syntax.Delete):
        plan = bind_modification(binding, statement, None)
        columns = plan.columns
        command = (
            "INSERT"
            if isinstance(statement, syntax.Insert)
            else "UPDATE"
            if isinstance(statement, syntax.Update)
            else "DELETE"
        )
    elif isinstance(statement, syntax.Merge):
        command, columns = "MERGE", ()
        plan = bind_merge(binding, statement)
    else:
        raise unsupported(type(statement).__name__.upper(), position=statement.position or None)
    return logical.BoundStatement(
        plan=plan,
        columns=tuple([_as_told(column, binding.types) for column in columns]),
        command=command,
        parameters=binding.finished_parameters(),
        relations=tuple(binding.relations.items()),
        writes=binding.writes,
        volatile=binding.volatile,
        notices=tuple(binding.notices),
        rights=tuple(binding.rights),
        functions=frozenset(binding.functions),
        momentary=binding.literal_context.is_momentary,
    )
