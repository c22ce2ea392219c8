"""Binding of common table expressions (WITH queries), including recursive and data-modifying ones.

Entries are bound in the order written. Under RECURSIVE an entry is bound at its first reference, so that forward
references work. The non-recursive term of a recursive query is bound first, and defines the columns that the recursive
term sees.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.coercion import common_type, common_typmod, to_common
from frontend.sql.binder.collations import collation_of_column, combine, inexact_collators, inherit
from frontend.sql.binder.scopes import NamespaceItem, PlanSource, ScopeColumn, Source
from frontend.sql.binder.statement import CommonTableEntry, Query, outward, reference
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import free_columns
from frontend.types import oids
from frontend.types.collations import collation_names

if TYPE_CHECKING:
    from frontend.sql.binder.queries import Body


def bind_with(query: Query, node: ast.With) -> None:
    """Register and bind the WITH queries of one query level."""
    for table in node.tables:
        if table.name in query.common_tables:
            raise SqlError("42712", f'WITH query name "{table.name}" specified more than once', position=table.position)
        if not isinstance(table.query, ast.Select) and query.parent is not None:
            raise SqlError(
                "0A000",
                "WITH clause containing a data-modifying statement must be at the top level",
                position=table.position,
            )
        entry = CommonTableEntry(query.binding.new_id(), table.name, table, enclosing=query.binding.common_table)
        if not node.recursive:
            _bind_entry(query, entry)
        query.common_tables[table.name] = entry
    if node.recursive:
        for entry in list(query.common_tables.values()):
            if entry.definition is None:
                _bind_entry(query, entry)


def wrap_with(query: Query, plan: logical.Plan) -> logical.Plan:
    """Wrap `plan` in a With node if the query level has WITH queries."""
    entries = sorted(query.common_tables.values(), key=lambda entry: entry.order)
    definitions = tuple([entry.definition for entry in entries if entry.definition is not None])
    return logical.With(columns=plan.columns, ctes=definitions, body=plan) if definitions else plan


def _bind_entry(query: Query, entry: CommonTableEntry) -> None:
    """Bind a WITH query. After a forward reference, this happens in the middle of binding another one."""
    binding = query.binding
    before, binding.common_table = binding.common_table, entry
    is_visible = query.common_tables.get(entry.name) is entry  # only under RECURSIVE
    try:
        if is_visible and _mentions(entry.node.query, entry.name):
            _bind_recursive(query, entry)
        else:
            _bind_plain(query, entry)
    finally:
        binding.common_table = before


def _bind_plain(query: Query, entry: CommonTableEntry) -> None:
    """Bind a WITH query that does not refer to itself."""
    from frontend.sql.binder.dml import bind_modification
    from frontend.sql.binder.merge import bind_merge
    from frontend.sql.binder.queries import bind_query

    table = entry.node
    if table.traversals:
        raise SqlError("42601", "WITH query is not recursive", position=table.position)
    binding = query.binding
    entry.state = "binding"
    modifies = False
    if isinstance(table.query, ast.Select):
        plan = bind_query(binding, table.query, query).finish()
    elif isinstance(table.query, ast.Insert | ast.Update | ast.Delete):
        plan = bind_modification(binding, table.query, query)
        modifies = True
        entry.returning = bool(table.query.returning)
    else:
        assert isinstance(table.query, ast.Merge)
        plan = bind_merge(binding, table.query, query)
        modifies = True
        entry.returning = bool(table.query.returning)
    _finish_entry(query, entry, plan.columns)
    entry.definition = logical.CteDefinition(
        id=entry.id, name=entry.name, plan=plan, materialized=table.materialized, modifies=modifies
    )


def _finish_entry(query: Query, entry: CommonTableEntry, columns: Sequence[logical.Column]) -> None:
    entry.columns = _renamed(entry, columns)
    entry.state = "bound"
    entry.order = query.binding.new_id()


def _renamed(entry: CommonTableEntry, columns: Sequence[logical.Column]) -> tuple[logical.Column, ...]:
    """Apply the WITH query's column name list, which may be shorter than `columns`."""
    names = entry.node.columns
    if len(names) > len(columns):
        raise SqlError(
            "42P10",
            f'WITH query "{entry.name}" has {len(columns)} columns available but {len(names)} columns specified',
            position=entry.node.position,
        )
    return tuple(
        [replace(column, name=names[place]) if place < len(names) else column for place, column in enumerate(columns)]
    )


def _bind_recursive(query: Query, entry: CommonTableEntry) -> None:
    """Bind a WITH query that refers to itself."""
    from frontend.sql.binder import traversals
    from frontend.sql.binder.queries import bind_query, projected
    from frontend.sql.binder.targets import Target

    select = entry.node.query
    if not isinstance(select, ast.Select):
        raise SqlError(
            "42P19",
            f'recursive query "{entry.name}" must not contain data-modifying statements',
            position=entry.node.position,
        )
    _check_recursion(entry, select)
    assert select.left is not None
    assert select.right is not None
    binding = query.binding
    entry.state = "binding"
    outer = query
    if select.with_ is not None:
        outer = Query(binding, query)
        bind_with(outer, select.with_)
    base_body = bind_query(binding, select.left, outer)
    positions = [target.position for target in base_body.targets]
    base = base_body.finish()
    entry.columns = _renamed(entry, own := base.columns)
    names = [column.name for column in entry.columns]
    if entry.node.traversals:
        traversals.check_clauses(entry.node, select, names)
        base = traversals.with_added_columns(outer, entry.node, names, base, is_step=False)
        entry.columns = base.columns
    step = bind_query(binding, select.right, outer, resolve_unknowns=False)
    columns = _unite(query, entry, own, positions, step) + base.columns[len(own) :]
    if entry.node.traversals:
        if entry.self_reference is not step.query:
            raise SqlError(
                "0A000",
                f'with a SEARCH or CYCLE clause, the recursive reference to WITH query "{entry.name}" must be at the '
                "top level of its right-hand SELECT",
            )
        step.targets += [Target(column.name, reference(column)) for column in entry.extended]
        recursive_step = traversals.with_added_columns(outer, entry.node, names, projected(step), is_step=True)
    else:
        recursive_step = projected(step)
    if outer is not query:
        # The recursive query has its own WITH clause, which both terms need.
        base, recursive_step = wrap_with(outer, base), wrap_with(outer, recursive_step)
    entry.definition = logical.CteDefinition(
        id=entry.id,
        name=entry.name,
        plan=base,
        recursive_step=recursive_step,
        distinct=not select.all_rows,
        collators=inexact_collators(binding, columns),
        materialized=entry.node.materialized,
    )
    entry.columns = columns
    entry.state = "bound"
    entry.order = binding.new_id()


def _unite(
    query: Query, entry: CommonTableEntry, base: Sequence[logical.Column], positions: Sequence[int], step: Body
) -> tuple[logical.Column, ...]:
    """Return the columns of a recursive query, and convert the recursive term's targets to their types.

    The non-recursive term determines the types.
    """
    if entry.self_reference is not None and entry.self_reference.aggregates:
        raise SqlError(
            "42P19",
            "aggregate functions are not allowed in a recursive query's recursive term",
            position=entry.self_reference.aggregate_position,
        )
    if len(step.targets) != len(base):
        raise SqlError(
            "42601",
            "each UNION query must have the same number of columns",
            position=step.targets[0].position if step.targets else None,
        )
    assert entry.columns is not None
    binding = query.binding
    columns = []
    for place, (column, target, named) in enumerate(zip(base, step.targets, entry.columns, strict=False)):
        left: logical.Expression = reference(column)
        common = common_type(binding, [left, target.expression], "UNION")
        assert common is not None
        typmod = -1
        if common == column.type:
            target.expression = to_common(binding, target.expression, common, "UNION")
            typmod = common_typmod([left, target.expression], common)
        if common != column.type or typmod != column.typmod:
            name = binding.types.name
            raise SqlError(
                "42804",
                f'recursive query "{entry.name}" column {place + 1} has type {name(column.type, column.typmod)} '
                f"in non-recursive term but type {name(common, typmod)} overall",
                hint="Cast the output of the non-recursive term to the correct type.",
                position=positions[place],
            )
        own, overall = collation_of_column(binding, column), combine(binding, [left, target.expression]).oid
        if own != overall and min(own, overall) > 0:
            one, other = [collation_names(binding.catalog, oid)[-1] for oid in (own, overall)]
            raise SqlError(
                "42P21",
                f'recursive query "{entry.name}" column {place + 1} has collation "{one}" in non-recursive term but '
                f'collation "{other}" overall',
                hint="Use the COLLATE clause to set the collation of the non-recursive term.",
                position=positions[place],
            )
        columns.append(inherit(binding, query.column(named.name, common, column.typmod), [left]))
    return tuple(columns)


def _check_recursion(entry: CommonTableEntry, select: ast.Select) -> None:
    """Raise 42P19 or 0A000 unless the query is a UNION whose second term refers to it once, in an allowed place."""
    position = entry.node.position
    if select.operation != "union" or select.left is None or select.right is None:
        raise SqlError(
            "42P19",
            f'recursive query "{entry.name}" does not have the form non-recursive-term UNION [ALL] recursive-term',
            position=position,
        )
    for clause, what in (
        (select.order_by[0].expression if select.order_by else None, "ORDER BY"),
        (select.offset, "OFFSET"),
        (select.limit, "LIMIT"),
        (select.locking[0] if select.locking else None, "FOR UPDATE/SHARE"),
    ):
        if clause is not None:
            place = 0 if isinstance(clause, ast.Locking) else clause.position
            raise SqlError("0A000", f"{what} in a recursive query is not implemented", position=place)
    found = [
        *_references(select.with_, entry.name, "a subquery"),
        *_references(select.left, entry.name, "its non-recursive term"),
        *_references(select.right, entry.name),
    ]
    for count, (place, within) in enumerate(sorted(found)):
        if within or count:
            problem = f"within {within}" if within else "more than once"
            message = f'recursive reference to query "{entry.name}" must not appear {problem}'
            raise SqlError("42P19", message, position=place)


def _mentions(node: object, name: str) -> bool:
    return next(_references(node, name), None) is not None


def _references(node: object, name: str, within: str = "") -> Iterator[tuple[int, str]]:
    """Yield (position, within) for each reference to `name` in FROM that no inner WITH query shadows.

    `within` names the enclosing construct that forbids a recursive reference, or is "" if there is none.
    """
    stack = [(node, within)]
    while stack:
        item, within = stack.pop()
        if isinstance(item, list | tuple):
            stack.extend((each, within) for each in item)
        elif isinstance(item, msgspec.Struct):
            if isinstance(item, ast.TableItem) and item.relation.schema is None and item.relation.name == name:
                yield item.relation.position, within
            clause: ast.With | None = getattr(item, "with_", None)
            if clause is not None and name in (names := [table.name for table in clause.tables]):
                if not clause.recursive:  # the shadowing starts after the inner query's definition
                    stack.append((clause.tables[: names.index(name) + 1], within))
                continue
            for field in item.__struct_fields__:
                child = getattr(item, field)
                if isinstance(child, ast.Select) and isinstance(item, ast.Expression):
                    stack.append((child, "a subquery"))
                elif isinstance(child, msgspec.Struct | list | tuple):
                    stack.append((child, within or _forbidding_operation(item, field)))


def _forbidding_operation(node: msgspec.Struct, side: str) -> str:
    """Return the name of a join or set operation if its operand `side` must not be recursive, or else ""."""
    if side not in ("left", "right"):
        return ""
    if isinstance(node, ast.JoinItem) and node.kind not in ("inner", side):
        return "an outer join"
    if isinstance(node, ast.Select):
        if node.operation == "except" and (node.all_rows or side == "right"):
            return "EXCEPT"
        if node.operation == "intersect" and node.all_rows:
            return "INTERSECT"
    return ""


def bind_reference(
    query: Query, entry: CommonTableEntry, owner: Query, item: ast.TableItem
) -> tuple[Source, list[NamespaceItem]]:
    """Bind a reference to a WITH query in FROM. `owner` is the query level that defines the entry."""
    from frontend.sql.binder.from_items import rename

    position = item.relation.position or item.position
    if entry.state == "unbound":
        _bind_entry(owner, entry)
    is_inside = any(each is entry for each in outward(query.binding.common_table))
    if entry.columns is None or (entry.state == "binding" and not is_inside):
        raise SqlError("0A000", "mutual recursion between WITH items is not implemented", position=entry.node.position)
    if not entry.returning:
        raise SqlError(
            "0A000",
            f'WITH query "{entry.name}" does not have a RETURNING clause',
            position=position,
        )
    if is_inside:
        entry.self_reference = query
    alias = item.alias.name if item.alias is not None else item.relation.name
    shapes = query.binding.shapes
    columns = []
    for column in entry.columns:
        if (shape := shapes.get(column.id)) and is_inside:  # The records of later iterations may have other modifiers.
            shape = tuple([replace(field, typmod=-1) for field in shape])
        mine = query.column(column.name, column.type, column.typmod, shape)
        inherit(query.binding, mine, [reference(column)])
        columns.append(replace(mine, table=column.table, attribute=column.attribute))
    changes = entry.definition is None or free_columns(entry.definition)  # the work table has no definition yet
    plan = logical.CteScan(
        columns=tuple(columns),
        cte=entry.id,
        positions=tuple(range(len(columns))),
        alias=alias,
        version=logical.ColumnRef(type=oids.INT8, id=entry.id) if changes else None,
    )
    source = PlanSource(query, alias, plan)
    scope = [ScopeColumn(column.name, column.type, column.typmod, expression=reference(column)) for column in columns]
    if added := sum([1 + (clause.mark is not None) for clause in entry.node.traversals]):
        if is_inside:
            entry.extended = tuple(columns[-added:])
        for each in scope[-added:]:
            each.is_hidden = query is not owner  # As in PostgreSQL, also in the subqueries of the main query.
    return source, [NamespaceItem(alias, rename(scope, item.alias), source)]
