"""Binding of FROM items: tables, views, virtual relations, WITH queries, subqueries, functions and joins.

Each item produces a source, which will supply its rows, and namespace items, which define how it can be named. Views
are expanded inline from their stored text, so later stages see a single plan. Visibility between items follows
PostgreSQL's transformFromClause.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from frontend.access.privileges import history_denied
from frontend.builtin.lookup import searched_schemas
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import coerce, common_type, to_boolean
from frontend.sql.binder.collations import inherit
from frontend.sql.binder.definitions import parse_query
from frontend.sql.binder.expressions import bind_clause
from frontend.sql.binder.locking import with_locking
from frontend.sql.binder.missing_members import refuse_missing
from frontend.sql.binder.operations import make_operator
from frontend.sql.binder.scopes import (
    JoinSource,
    NamespaceItem,
    PlanSource,
    ScopeColumn,
    Source,
    TableSource,
    VirtualSource,
    behind_barrier,
    check_conflicts,
    make_join,
    set_lateral,
)
from frontend.sql.binder.statement import CommonTableEntry, Query, StatementBinding, reference
from frontend.sql.binder.table_samples import bind_sample
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredPrivileges, has_option
from frontend.sql.plan.transition_tables import TransitionTable
from frontend.sql.plan.virtual_relations import VirtualRelation
from frontend.sql.plan.walk import conjunction
from storage.catalog.objects import Column, Index, Table, View
from storage.catalog.objects import Sequence as SequenceRecord

Bound = tuple[Source, list[NamespaceItem]]


def bind_from(query: Query, items: Sequence[ast.FromItem]) -> list[Source]:
    """Bind the FROM items, add them to the query's namespace, and return their sources in order."""
    sources = []
    for item in items:
        source, names = bind_item(query, item)
        check_conflicts(query.namespace, names)
        set_lateral(names, True, True)
        query.namespace.extend(names)
        sources.append(source)
    set_lateral(query.namespace, False, True)
    return sources


def join_sources(sources: Sequence[Source], condition: logical.Expression | None = None) -> logical.Plan:
    """Build the cross join of the sources, or a single empty row if there are none, filtered by `condition`."""
    plan = sources[0].build() if sources else logical.OneRow(columns=())
    for source in sources[1:]:
        plan = make_join("inner", plan, source.build(), None)
    return plan if condition is None else logical.Filter(columns=plan.columns, input=plan, condition=condition)


def bind_item(query: Query, item: ast.FromItem) -> Bound:
    """Bind one FROM item and return (source, namespace items)."""
    match item:
        case ast.TableItem():
            return _bind_table_item(query, item)
        case ast.SubqueryItem():
            return _bind_subquery(query, item)
        case ast.FunctionItem():
            from frontend.sql.binder.function_items import bind_function_item

            return bind_function_item(query, item)
        case ast.JoinItem():
            return _bind_join(query, item)
    raise unsupported(type(item).__name__, position=item.position)


# ── relations ───────────────────────────────────────────────────────────────────────────────────────────────────────


def find_relation(
    binding: StatementBinding, node: ast.RelationName
) -> tuple[Table | View | SequenceRecord | Index | VirtualRelation, str]:
    """Resolve a relation name along the search path and return (relation, schema name).

    Raises 42P01 if the relation does not exist.
    """
    if node.catalog is not None and node.catalog != binding.context.database_name:
        raise SqlError(
            "0A000",
            f'cross-database references are not implemented: "{node.catalog}.{node.schema}.{node.name}"',
            position=node.position,
        )
    names = (node.name,) if node.schema is None else (node.schema, node.name)
    for schema, record in searched_schemas(binding.catalog, binding.search_path, names):
        virtual = binding.system.find(schema, node.name)
        if virtual is not None:
            return virtual, schema
        if record is not None:
            relation = binding.catalog.relation(record.oid, node.name)
            if relation is not None:
                return relation, schema
    if node.name.startswith("pg_"):
        refuse_missing(binding.catalog, "view", node.name, node.position)
    shown = f"{node.schema}.{node.name}" if node.schema else node.name
    hint = None
    if binding.context.reads_history:
        hint = "No relation had this name at the time that the query reads. Check the name, or read AS OF a later time."
    raise SqlError("42P01", f'relation "{shown}" does not exist', hint=hint, position=node.position)


def cannot_open_index(name: str, position: int = 0) -> SqlError:
    """Return the error for an index that is named where a table is required."""
    detail = "This operation is not supported for indexes."
    return SqlError("42809", f'cannot open relation "{name}"', detail=detail, position=position)


def find_common_table(query: Query, name: str) -> tuple[CommonTableEntry, Query] | None:
    """Return the visible WITH query called `name` and the level that defines it, or None."""
    level: Query | None = query
    while level is not None:
        entry = level.common_tables.get(name)
        if entry is not None:
            return entry, level
        level = level.parent
    return None


def _bind_table_item(query: Query, item: ast.TableItem) -> Bound:
    node = item.relation
    binding = query.binding
    position = node.position or item.position
    if item.sample is not None:
        source, names = _bind_table_item(query, msgspec.structs.replace(item, sample=None))
        if not isinstance(source, TableSource):
            message = "TABLESAMPLE clause can only be applied to tables and materialized views"
            raise SqlError("0A000", message, position=position)
        source.sample = bind_sample(query, source, item.sample)
        return source, names
    if node.schema is None:
        found = find_common_table(query, node.name)
        if found is not None:
            from frontend.sql.binder.ctes import bind_reference

            return bind_reference(query, found[0], found[1], item)
    alias = item.alias.name if item.alias is not None else node.name
    variables = None if binding.view_depth or node.schema is not None else binding.variables
    if variables is not None and node.name in variables.transition_tables:
        binding.calls_routines = True  # A cursor must read the rows at OPEN. Another trigger may be running at FETCH.
        table: Any = TransitionTable(node.name, binding.catalog.table(variables.relation))
        return _bind_virtual(query, table, alias, None, item.alias, None)
    relation, schema = find_relation(binding, node)
    shown_schema = schema if item.alias is None else None
    if isinstance(relation, Table):
        scanned, items = table_item(query, relation, alias, shown_schema, item.alias, "r")
        scanned.is_only = item.only
        binding.use_item(position, items[0])
        return scanned, items
    if isinstance(relation, View):
        return _bind_view(query, relation, alias, shown_schema, item.alias, position)
    if isinstance(relation, Index):
        raise cannot_open_index(relation.name, position)
    privileges = binding.require(relation, "r", query)
    if isinstance(relation, SequenceRecord):
        binding.use_relation(relation.oid, relation.version)
        relation = binding.system.sequence_relation(shown_schema or "", relation)
    return _bind_virtual(query, relation, alias, shown_schema, item.alias, privileges)


def _bind_virtual(
    query: Query,
    relation: VirtualRelation,
    alias: str,
    schema: str | None,
    written: ast.Alias | None,
    privileges: RequiredPrivileges | None,
) -> Bound:
    binding = query.binding
    if (binding.securing or binding.variables is not None) and binding.context.reads_history:
        principal = binding.context.principal  # An old catalog has memberships and privileges that have been revoked.
        if not (principal.is_superuser or principal.reads_all_history):
            raise history_denied("table", relation.name)
    source = VirtualSource(query, alias, relation)
    source.privileges = privileges
    columns = [
        ScopeColumn(name, type_oid, typmod, source, number, privileges=privileges)
        for number, (name, type_oid, typmod) in enumerate(relation.columns, 1)
    ]
    names = NamespaceItem(alias, rename(columns, written), source, schema=schema, relation_oid=relation.oid)
    return source, [names]


def table_item(
    query: Query,
    table: Table,
    alias: str,
    schema: str | None,
    written: ast.Alias | None,
    privilege_codes: str,
    row_ids: Sequence[int] = (),
    written_through: RequiredPrivileges | None = None,
) -> tuple[TableSource, list[NamespaceItem]]:
    """Bind a table as a FROM item or DML target and return (source, namespace items).

    The source's `privileges.acting_role` is the role that reads the table.

    Args:
        written: The alias clause, whose column list renames the columns, or None.
        privilege_codes: The privileges to require: any of "r" (SELECT), "a" (INSERT), "w" (UPDATE) and "d" (DELETE).
        written_through: The required privileges of the view through which the statement writes the table, if any.
    """
    query.binding.use_relation(table.oid, table.version)
    source = TableSource(query, alias, table, row_ids)
    if isinstance(table, logical.ViewTarget):
        source.view_plan = _view_plan(query, table.view, alias)
    privileges = source.privileges = query.binding.require(table, privilege_codes, query, written_through)
    columns = [
        ScopeColumn(column.name, column.type, column.typmod, source, column.number, privileges=privileges)
        for column in table.columns
        if not column.dropped
    ]
    item = NamespaceItem(alias, rename(columns, written), source, schema=schema, relation_oid=table.oid)
    return source, [item]


def rename(columns: list[ScopeColumn], alias: ast.Alias | None) -> list[ScopeColumn]:
    """Apply the column name list of an alias. Raise 42P10 if the list is too long."""
    if alias is None or not alias.columns:
        return columns
    if len(alias.columns) > len(columns):
        raise SqlError(
            "42P10",
            f'table "{alias.name}" has {len(columns)} columns available but {len(alias.columns)} columns specified',
        )
    return [
        column.renamed(alias.columns[place]) if place < len(alias.columns) else column
        for place, column in enumerate(columns)
    ]


def query_of(binding: StatementBinding, view: View) -> ast.Select:
    """Return the shared syntax tree of a view's query.

    Only a client's own statement may read a view AS OF a time when it had another query. For a policy or routine, this
    raises 42501.
    """
    if (binding.securing or binding.variables is not None) and binding.context.reads_history:
        now = binding.context.authority.objects.get(view.oid)
        if not isinstance(now, View) or now.query != view.query:
            raise binding.newer_than_snapshot()
    return binding.stored(view.query, parse_query)


def _view_plan(query: Query, view: View, alias: str) -> logical.Plan:
    from frontend.sql.binder.queries import bind_query

    binding = query.binding
    binding.use_relation(view.oid, view.version)
    binding.check_unrestricted(view)
    if not binding.expands_views:
        columns = [query.column(column.name, column.type, column.typmod) for column in view.columns]
        return logical.Values(columns=tuple(columns), rows=())
    select = query_of(binding, view)
    with binding.inside_view(view.name, view):
        plan = bind_query(binding, with_locking(query, select, alias), None).finish()
    plan = _as_declared(query, plan, view.columns)
    return behind_barrier(plan, (view,)) if has_option(view, "security_barrier") else plan


def _bind_view(
    query: Query, view: View, alias: str, schema: str | None, written: ast.Alias | None, position: int
) -> Bound:
    privileges = query.binding.require(view, "r", query)
    plan = _view_plan(query, view, alias)
    source = PlanSource(query, alias, plan, view.oid)
    source.privileges = privileges
    source.keeps_locks = bool(query_of(query.binding, view).locking)
    columns = [
        ScopeColumn(column.name, column.type, column.typmod, None, declared.number, reference(column), privileges)
        for column, declared in zip(plan.columns, view.columns, strict=True)
    ]
    item = NamespaceItem(alias, rename(columns, written), source, schema=schema, relation_oid=view.oid)
    query.binding.use_item(position, item)
    return source, [item]


def _as_declared(query: Query, plan: logical.Plan, declared: Sequence[Column]) -> logical.Plan:
    """Project a view's query onto the column names and types that the view was created with."""
    columns = []
    expressions: list[logical.Expression] = []
    for actual, column in zip(plan.columns, declared, strict=True):
        value: logical.Expression = reference(actual)
        wanted, name = column.type, column.name
        if actual.type != wanted:
            value = coerce(query.binding, value, wanted, "a")
        expressions.append(value)
        columns.append(inherit(query.binding, query.column(name, wanted, column.typmod), [value]))
    return logical.Project(columns=tuple(columns), input=plan, expressions=tuple(expressions))


# ── subqueries ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _bind_subquery(query: Query, item: ast.SubqueryItem) -> Bound:
    from frontend.sql.binder.queries import bind_query

    before = query.lateral_active
    query.lateral_active = before or item.lateral
    try:
        with query.clause("sub-SELECT in FROM"):
            select = with_locking(query, item.query, None if item.alias is None else item.alias.name)
            plan = bind_query(query.binding, select, query).finish()
    finally:
        query.lateral_active = before
    alias = item.alias.name if item.alias is not None else "unnamed_subquery"
    source = PlanSource(query, alias, plan)
    source.keeps_locks = bool(item.query.locking)
    columns = [
        ScopeColumn(column.name, column.type, column.typmod, expression=reference(column)) for column in plan.columns
    ]
    names = NamespaceItem(alias, rename(columns, item.alias), source)
    names.relation_visible = item.alias is not None
    return source, [names]


# ── joins ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _bind_join(query: Query, item: ast.JoinItem) -> Bound:
    start = len(query.sources)
    left, left_names = bind_item(query, item.left)
    middle = len(query.sources)
    set_lateral(left_names, True, item.kind in ("inner", "left"))
    depth = len(query.namespace)
    query.namespace.extend(left_names)
    right, right_names = bind_item(query, item.right)
    end = len(query.sources)
    del query.namespace[depth:]
    check_conflicts(left_names, right_names)
    join = JoinSource(query, item.kind, left, right)
    left_columns = _visible_columns(left_names)
    right_columns = _visible_columns(right_names)
    using = list(item.using)
    if item.natural:
        right_set = {column.name for column in right_columns}
        using = [column.name for column in left_columns if column.name in right_set]
        if query.binding.spelling is not None and not query.binding.view_depth:
            query.binding.spelling.natural.append((item, using))
    merged: list[ScopeColumn] = []
    if using:
        merged = _merge_columns(query, item, join, using, left_columns, right_columns)
    elif item.condition is not None:
        join.condition = _join_condition(query, [*left_names, *right_names], item.condition)
    _mark_nullable(query, item.kind, start, middle, end)
    left_rest = [column for column in left_columns if column.name not in using]
    right_rest = [column for column in right_columns if column.name not in using]
    columns = [*merged, *left_rest, *right_rest]
    inner = [*left_names, *right_names]
    extra = []
    if item.using_alias is not None and item.alias is None:  # a join alias hides the USING alias
        merged_item = NamespaceItem(item.using_alias, list(merged), None, columns_visible=False)
        check_conflicts(inner, [merged_item])
        extra.append(merged_item)
    if item.alias is not None:
        columns = rename(columns, item.alias)
        aliased = NamespaceItem(item.alias.name, columns, None)
        aliased.join, join.alias = join, item.alias.name
        return join, [aliased, *extra]
    for name in inner:
        name.columns_visible = False
    set_lateral(inner, False, True)
    return join, [*inner, *extra, NamespaceItem(None, columns, None, relation_visible=False)]


def _visible_columns(names: Sequence[NamespaceItem]) -> list[ScopeColumn]:
    return [column for item in names if item.columns_visible for column in item.columns]


def _mark_nullable(query: Query, kind: str, start: int, middle: int, end: int) -> None:
    if kind in ("right", "full"):
        for source in query.sources[start:middle]:
            source.nullable = True
    if kind in ("left", "full"):
        for source in query.sources[middle:end]:
            source.nullable = True


def _join_condition(query: Query, names: list[NamespaceItem], node: ast.Expression) -> logical.Expression:
    before = query.namespace
    set_lateral(names, False, True)
    query.namespace = names
    try:
        return bind_clause(query, node, "JOIN/ON")
    finally:
        query.namespace = before


def _merge_columns(
    query: Query,
    item: ast.JoinItem,
    join: JoinSource,
    using: Sequence[str],
    left_columns: Sequence[ScopeColumn],
    right_columns: Sequence[ScopeColumn],
) -> list[ScopeColumn]:
    binding = query.binding
    merged: list[ScopeColumn] = []
    conditions: list[logical.Expression] = []
    for place, name in enumerate(using):
        if name in using[:place]:
            raise SqlError("42701", f'column name "{name}" appears more than once in USING clause')
        left = _using_column(left_columns, name, "left").reference()
        right = _using_column(right_columns, name, "right").reference()
        with query.clause("JOIN/USING"):
            equal = make_operator(binding, "=", left, right, item.position)
            conditions.append(to_boolean(binding, equal, "JOIN/USING"))
        target = common_type(binding, [left, right], "JOIN/USING")
        assert target is not None
        typmod = left.typmod if left.type == right.type == target and left.typmod == right.typmod else -1
        left_value, right_value = (coerce(binding, side, target, "i") for side in (left, right))
        value: logical.Expression
        if item.kind == "full":
            value = logical.Coalesce(type=target, typmod=typmod, arguments=(left_value, right_value))
        elif item.kind == "right" or (item.kind == "inner" and left_value is not left and right_value is right):
            value = right_value
        else:
            value = left_value
        merged.append(ScopeColumn(name, target, typmod, expression=value))
    join.condition = conjunction(conditions)
    return merged


def _using_column(columns: Sequence[ScopeColumn], name: str, side: str) -> ScopeColumn:
    found = [column for column in columns if column.name == name]
    if not found:
        raise SqlError("42703", f'column "{name}" specified in USING clause does not exist in {side} table')
    if len(found) > 1:
        raise SqlError("42702", f'common column name "{name}" appears more than once in {side} table')
    return found[0]
