"""The rows that RETURNING can name besides the statement's own FROM items: OLD, NEW, and the row that MERGE writes.

Each has column ids of its own, which the compiler binds to the row at hand, or to NULLs if there is none. A statement
that names neither OLD nor NEW gets no such ids.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, NamedTuple

from frontend.errors import SqlError
from frontend.sql.binder.scopes import NamespaceItem, RowSource
from frontend.sql.binder.statement import Query, reference
from frontend.sql.binder.stored_expressions import row_namespace
from frontend.sql.binder.updatable_views import WrittenView, view_target
from frontend.sql.binder.write_targets import by_number, new_row_ids
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.types import oids
from storage.catalog.objects import Table, View

_Statement = ast.Insert | ast.Update | ast.Delete | ast.Merge


class WrittenRelation(NamedTuple):
    """The target of a statement.

    Attributes:
        view: The automatically updatable view through which `table` is written by `command`, if any.
        privileges: Those on the view or else the table. Reading a column of any version of the row adds to them.
    """

    table: Table
    view: View | None
    command: str
    privileges: RequiredPrivileges


def view_over_row(
    query: Query, target: WrittenRelation, ids: tuple[int, ...], name: str, schema: str | None, table_id: int = 0
) -> WrittenView:
    """Bind the target's view over the table row with these column ids. `table_id` is that of its tableoid, or 0."""

    def table_row(table: Table, alias: str, above: RequiredPrivileges) -> NamespaceItem:
        privileges = query.binding.require(table, "", query, above)
        item = row_namespace(query, alias, table.columns, by_number(table, ids), None, table, privileges)
        if table_id and item.source is not None:
            item.source.written_partition = logical.ColumnRef(type=oids.OID, id=table_id)
        return item

    assert target.view is not None
    return view_target(query, target.view, name, schema, target.command, ids, table_row, target.privileges)


def bind_version(
    query: Query, target: WrittenRelation, kind: Literal["old", "new", "written"], name: str, schema: str | None = None
) -> tuple[NamespaceItem, logical.RowVersion]:
    """Return the names of one version of the target's row, and the ids by which they refer to it."""
    table, view = target.table, target.view
    ids, table_oid = new_row_ids(query, table), query.column("tableoid", oids.OID)
    if view is None:
        item = row_namespace(query, name, table.columns, by_number(table, ids), schema, table, target.privileges)
        source = item.source
        assert source is not None
        source.written_partition = reference(table_oid)
    else:
        item = view_over_row(query, target, ids, name, schema, table_oid.id).item
        source = item.source = RowSource(query, name, view.columns)
        item.relation_oid = 0  # A view has no tableoid.

    # Without a row, everything is NULL: the whole row, and also a constant or COALESCE in a view's select list.
    source.nullable = kind != "written"
    marker = source.match_marker()
    for column in item.columns:
        value = column.value()
        if source.nullable and not isinstance(value, logical.ColumnRef):
            null = logical.Constant(type=value.type, value=None)
            column.expression = logical.CaseExpression(
                type=value.type,
                typmod=value.typmod,
                operand=None,
                branches=((reference(marker), value),),
                otherwise=null,
            )
    return item, logical.RowVersion(kind, ids, marker.id, table_oid.id)


def add_old_and_new(query: Query, node: _Statement, target: WrittenRelation) -> tuple[logical.RowVersion, ...]:
    """Add the rows OLD and NEW to the namespace of RETURNING, as far as it needs them, and return them."""
    versions = []
    for kind, name in _names(query, node):
        item, version = bind_version(query, target, kind, name)
        item.columns_visible = False
        query.namespace = [*query.namespace, item]
        versions.append(version)
    return tuple(versions)


def _names(query: Query, node: _Statement) -> Iterator[tuple[Literal["old", "new"], str]]:
    """Yield the versions with their names. Raise 42601 or 42712 for an alias that is given twice or is taken."""
    taken = {item.name for item in query.namespace if item.relation_visible}
    defaults: list[Literal["old", "new"]] = ["old", "new"]
    for alias in node.row_aliases:
        if alias.kind not in defaults:
            message = f"{alias.kind.upper()} cannot be specified multiple times"
            raise SqlError("42601", message, position=alias.position)
        if alias.name in taken:
            raise SqlError("42712", f'table name "{alias.name}" specified more than once', position=alias.position)
        defaults.remove(alias.kind)
        taken.add(alias.name)
        yield alias.kind, alias.name

    # A routine's variable keeps its name too. In a trigger function, `RETURNING NEW.id` has always meant the variable.
    variables = query.binding.variables
    taken.update([names[0] for names in variables.references] if variables is not None else ())
    used = {each.names[0] for each in ast.nodes(node.returning) if isinstance(each, ast.ColumnReference) and each.names}
    yield from [(kind, kind) for kind in defaults if kind in used and kind not in taken]
