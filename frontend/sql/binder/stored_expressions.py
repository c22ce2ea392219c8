"""Binding of a table's stored expressions.

These are defaults, CHECK constraints, generated columns, index keys and predicates, and publication row filters. DDL
binds them to validate them as PostgreSQL does and to determine their types. DML binds them into each `WriteTarget`.
They see one row of one table, and the caller may choose the column ids.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Literal

from frontend.builtin.procs import proc_by_signature
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.coercion import coerce, coerce_to, to_boolean, unknown_to_text
from frontend.sql.binder.collations import Derived, derive
from frontend.sql.binder.definitions import casts_of
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.scopes import NamespaceItem, RowSource, ScopeColumn
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.sql.plan.virtual_relations import NoSystemRelations, SystemRelations
from frontend.sql.plan.walk import references, walk
from frontend.types import oids
from frontend.types.ranges import MULTIRANGE_TYPES, RANGE_TYPES
from frontend.types.registry import is_array, is_known_type
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Table, is_temporary

ExpressionKind = Literal[
    "DEFAULT", "CHECK", "GENERATED AS", "index expression", "index predicate", "USING", "PUBLICATION WHERE"
]
STORED_PATH = ("pg_catalog",)
"""The search path for binding stored text, in which all names outside pg_catalog are schema-qualified."""

_CONDITIONS: dict[str, str] = {"CHECK": "CHECK", "index predicate": "WHERE", "PUBLICATION WHERE": "PUBLICATION WHERE"}
"""The expression kinds that must be boolean, each with the construct name used in error messages."""


@dataclass(frozen=True, slots=True)
class BoundExpression:
    """A bound default, constraint or other stored expression of a table.

    Attributes:
        columns_used: The attribute numbers that the expression references, in ascending order.
        relations: OIDs of the sequences and other relations named by regclass constants.
        functions: The pg_proc OIDs of the functions that it calls.
        collation: The OID of its collation, 0 for none, or `collations.CONFLICT`.
    """

    expression: logical.Expression
    columns_used: tuple[int, ...]
    relations: tuple[int, ...]
    functions: Set[int]
    collation: int


def row_namespace(
    query: Query,
    name: str,
    columns: Sequence[Column],
    ids: Mapping[int, int],
    schema: str | None = None,
    table: Table | None = None,
    privileges: RequiredPrivileges | None = None,
) -> NamespaceItem:
    """Build a namespace item for the columns of one row, with column `ids` by attribute number.

    `table` is reported to clients as the origin of the columns. If `privileges` is given, referencing a column requires
    the SELECT privilege on it.
    """
    source = RowSource(query, name, columns, table)
    source.privileges = privileges
    binding = query.binding
    scope = []
    for column in columns:
        if column.dropped:
            continue
        identifier = ids[column.number]
        binding.owners[identifier] = query
        binding.provenance[identifier] = (source, column.number)
        binding.collations[identifier] = Derived(column.collation)
        value = logical.ColumnRef(type=column.type, typmod=column.typmod, id=identifier)
        scope.append(ScopeColumn(column.name, column.type, column.typmod, None, column.number, value, privileges))
    return NamespaceItem(name, scope, source, schema=schema, relation_oid=0 if table is None else table.oid)


def bind_in_row(
    query: Query,
    node: ast.Expression,
    kind: ExpressionKind,
    target: tuple[str, int, int] | None = None,
) -> logical.Expression:
    """Bind a stored expression at a query level whose namespace is the table's row.

    `target` is the (column name, type, typmod) that the value is assigned to, if any.
    """
    binding = query.binding
    with query.clause("WHERE" if kind == "PUBLICATION WHERE" else kind):
        value = bind(query, node)
    if kind in _CONDITIONS:
        value = to_boolean(binding, value, _CONDITIONS[kind])
    if query.set_returning:
        raise SqlError("0A000", "set-returning functions are not allowed here")
    if target is not None:
        return assign(binding, value, *target, what="expression" if kind != "DEFAULT" else "default")
    return unknown_to_text(binding, value)


def assign(
    binding: StatementBinding,
    value: logical.Expression,
    column: str,
    type_oid: int,
    typmod: int,
    what: Literal["expression", "default", "generation"] = "expression",
) -> logical.Expression:
    """Convert a value to a column's type and typmod. Raise 42804 if there is no assignment cast."""
    if (
        type_oid >= oids.FIRST_USER_OID
        and value.type == type_oid
        and any(is_temporary(each.relation.oid) for each in binding.required_privileges())
        and references(value)
    ):
        # Another node may have added a constraint to the domain, without checking this session's temporary tables.
        value = coerce(binding, value, binding.types.plain(type_oid), "i")
    result = coerce_to(binding, value, type_oid, typmod, "a")
    if result is None:
        types = binding.types
        subject = "default expression" if what == "default" else "expression"
        raise SqlError(
            "42804",
            f'column "{column}" is of type {types.name(type_oid)} but {subject} is of type {types.name(value.type)}',
            hint="You will need to rewrite or cast the expression.",
            position=value.position,
            routine="transformAssignedExpr" if what == "expression" else "cookDefault",
        )
    return result


def bind_expression(
    node: ast.Expression,
    catalog: Catalog,
    search_path: Sequence[str],
    context: Context,
    kind: ExpressionKind,
    *,
    table: Table | None = None,
    target: tuple[str, int, int] | None = None,
    system: SystemRelations | None = None,
    stored: str | None = None,
) -> BoundExpression:
    """Bind and validate a default, CHECK, generation expression, index key or predicate for DDL.

    Args:
        table: The table whose columns the expression may reference (except in DEFAULT). Their ids are their numbers.
        target: The (column name, type, typmod) that the value is assigned to.
        stored: The stored definition that `node` comes from, whose casts apply instead of the database's.

    Raises:
        SqlError: 0A000 for a subquery, or a column reference in DEFAULT; 42803 for an aggregate; 42P20 for a window
            function; 42P17 if an index or generation expression is not immutable; or any other expression error.
    """
    binding = StatementBinding(catalog, search_path, system or NoSystemRelations(), context)
    binding.warns_of_path = search_path is not STORED_PATH
    binding.view_depth = int(search_path is STORED_PATH)
    if stored is not None:
        binding.casts = casts_of(catalog, stored)
    columns = () if table is None else table.columns
    ids = {column.number: column.number for column in columns}
    for _ in range(max(ids.values(), default=0)):
        binding.new_id()
    query = Query(binding)
    if table is not None:
        schema = catalog.objects[table.schema].name
        query.namespace.append(row_namespace(query, table.name, columns, ids, schema, table))
    expression = bind_in_row(query, node, kind, target)
    if binding.parameters:
        raise SqlError("42P02", "there is no parameter $1", position=node.position)
    _check_volatility(expression, kind)
    binding.check_literals()
    used = {item.id for item in walk(expression) if isinstance(item, logical.ColumnRef) and item.id in ids}
    relations = {
        item.value
        for item in walk(expression)
        if isinstance(item, logical.Constant) and item.type == oids.REGCLASS and item.value is not None
    }
    return BoundExpression(
        expression, tuple(sorted(used)), tuple(sorted(relations)), binding.functions, derive(binding, expression).oid
    )


def _check_volatility(expression: logical.Expression, kind: ExpressionKind) -> None:
    message = {
        "index expression": "functions in index expression must be marked IMMUTABLE",
        "index predicate": "functions in index predicate must be marked IMMUTABLE",
        "GENERATED AS": "generation expression is not immutable",
    }.get(kind)
    if message is not None and not is_immutable(expression):
        raise SqlError("42P17", message)


def is_immutable(expression: logical.Expression) -> bool:
    """Check whether the expression's value depends only on the columns that it references."""
    for item in walk(expression):
        if isinstance(item, logical.Call) and item.volatile != "i":
            if item.signature not in _CONCATENATIONS:
                return False
            # PostgreSQL inlines these functions first, so the volatility is that of the operand's cast to text.
            if any(has_changing_text(operand.type) for operand in item.arguments):
                return False
        if isinstance(item, logical.Cast):
            path = item.path
            while path.element is not None:
                path = path.element
            if path.method == "function" and path.signature is not None:
                proc = proc_by_signature(path.signature)
                if proc is not None and proc.volatility != "i":
                    return False
            if path.method == "io" and (has_changing_text(path.source) or has_changing_text(path.target)):
                return False
    return True


def has_changing_text(oid: int) -> bool:
    """Check whether a value's text form can vary with settings or the catalog.

    As in PostgreSQL, this is assumed for every array type, because of its elements.
    """
    return oid in _SETTING_DEPENDENT or is_array(oid) or not is_known_type(oid)


_CONCATENATIONS = frozenset({"textanycat(text,anynonarray)", "anytextcat(anynonarray,text)"})
# Types whose text form depends on settings or the catalog. Their I/O conversions are STABLE, not IMMUTABLE.
_SETTING_DEPENDENT = frozenset(
    {oids.DATE, oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL, oids.MONEY, oids.RECORD}
    | {oids.REGCLASS, oids.REGPROC, oids.REGPROCEDURE, oids.REGOPER, oids.REGOPERATOR, oids.REGTYPE, oids.REGROLE}
    | {oids.REGNAMESPACE, oids.REGCONFIG, oids.REGDICTIONARY, oids.REGCOLLATION}
    | RANGE_TYPES.keys()
    | MULTIRANGE_TYPES.keys()
)
