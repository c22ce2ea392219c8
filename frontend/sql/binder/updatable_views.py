"""INSERT, UPDATE and DELETE through automatically updatable views.

A view is updatable if it selects from one table or updatable view and has no grouping, DISTINCT, set operation, limit
or set-returning function. A statement that writes to it writes to the base table. The view's columns become names for
the table's, and its WHERE clause restricts the rows that UPDATE and DELETE see. Other views are rejected with
PostgreSQL's "not automatically updatable" error (55000).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.assignments import Assigned, bind_assignments
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.from_items import find_relation, query_of, rename, table_item
from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn, TableSource
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.targets import bind_targets
from frontend.sql.binder.write_targets import as_written, new_row_ids
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredPrivileges, has_option
from frontend.sql.plan.walk import conjunction
from storage.catalog.objects import Table, View

MakeItem = Callable[[Table, str, RequiredPrivileges], NamespaceItem]
_VERBS = {"INSERT": "insert into", "UPDATE": "update", "DELETE": "delete from"}
_HINTS = {
    "INSERT": "To enable inserting into the view, provide an INSTEAD OF INSERT trigger or an unconditional "
    "ON INSERT DO INSTEAD rule.",
    "UPDATE": "To enable updating the view, provide an INSTEAD OF UPDATE trigger or an unconditional "
    "ON UPDATE DO INSTEAD rule.",
    "DELETE": "To enable deleting from the view, provide an INSTEAD OF DELETE trigger or an unconditional "
    "ON DELETE DO INSTEAD rule.",
}


@dataclass(slots=True)
class WrittenView:
    """A view that is the target of an INSERT, UPDATE or DELETE.

    Attributes:
        item: The view's columns, as expressions over the base table's row.
        filters: The WHERE clauses of the view and its underlying views, innermost view first.
        attributes: The table attribute number for each view column that is a plain table column.
        barriers: Those of the view and its underlying views that have security_barrier.
        levels: One pair for this view, each underlying view, and finally the table: (required privileges, map from the
            table's attribute numbers to the relation's own).
        checks: The conditions that CHECK OPTION imposes on written rows, innermost view first.
        paths: For each column in `attributes`, its attribute number at each of the `levels`.
    """

    item: NamespaceItem
    filters: tuple[logical.ViewCheck, ...]
    attributes: dict[str, int]
    barriers: tuple[View, ...]
    levels: tuple[tuple[RequiredPrivileges, dict[int, int]], ...]
    checks: tuple[logical.ViewCheck, ...]
    paths: dict[str, tuple[int, ...]]

    @property
    def condition(self) -> logical.Expression | None:
        """Return the conjunction of `filters`, or None if there are none."""
        return conjunction([each.condition for each in self.filters])

    def require_columns(self, names: Iterable[str], written: Callable[[RequiredPrivileges], set[int]]) -> None:
        """Record that the statement writes these view columns, in the required privileges of every level.

        `written` selects the set to update in each level's record, such as its inserted or updated columns.
        """
        for name in self.paths.keys() & names:
            for (privileges, _), number in zip(self.levels, self.paths[name], strict=True):
                written(privileges).add(number)


def base_table(binding: StatementBinding, view: View, command: str) -> Table:
    """Return the base table of an updatable view. Raise 55000 if the view is not updatable."""
    binding.use_relation(view.oid, view.version)
    inner = _simple_source(binding, view, command)
    with binding.inside_view(view.name):
        relation = as_written(find_relation(binding, inner.relation)[0], command)
        if isinstance(relation, Table):
            binding.use_relation(relation.oid, relation.version)
            return relation
        if isinstance(relation, View):
            return base_table(binding, relation, command)
    raise _not_updatable(view, command, "Views that do not select from a single table or view")


def _not_updatable(view: View, command: str, what: str) -> SqlError:
    return SqlError(
        "55000",
        f'cannot {_VERBS.get(command)} view "{view.name}"',
        detail=f"{what} are not automatically updatable.",
        hint=_HINTS.get(command),
    )


def _simple_source(binding: StatementBinding, view: View, command: str) -> ast.TableItem:
    """Return the single table or view that `view` selects from. Raise 55000 if it is not that simple."""
    select = query_of(binding, view)
    for condition, what in (
        (select.distinct is not None, "Views containing DISTINCT"),
        (bool(select.group_by), "Views containing GROUP BY"),
        (select.having is not None, "Views containing HAVING"),
        (select.operation is not None, "Views containing UNION, INTERSECT, or EXCEPT"),
        (select.with_ is not None, "Views containing WITH"),
        (select.limit is not None or select.offset is not None, "Views containing LIMIT or OFFSET"),
    ):
        if condition:
            raise _not_updatable(view, command, what)
    if len(select.from_) != 1 or not isinstance(select.from_[0], ast.TableItem):
        raise _not_updatable(view, command, "Views that do not select from a single table or view")
    if select.from_[0].sample is not None:
        raise _not_updatable(view, command, "Views containing TABLESAMPLE")
    return select.from_[0]


def view_target(
    query: Query,
    view: View,
    alias: str,
    schema: str | None,
    command: str,
    row_ids: tuple[int, ...],
    make: MakeItem,
    privileges: RequiredPrivileges,
    is_checked: bool = False,
) -> WrittenView:
    """Bind a view as a DML target, over the base table row whose column ids are `row_ids`.

    Args:
        make: Builds the namespace item of the base table.
        privileges: The privileges that the statement requires on this view.
        is_checked: A view above this one has a cascaded CHECK OPTION.
    """
    binding = query.binding
    binding.check_unrestricted(view)
    select = query_of(binding, view)
    source = _simple_source(binding, view, command)
    inner_alias = source.alias.name if source.alias is not None else source.relation.name
    with binding.inside_view(view.name, view):
        relation = as_written(find_relation(binding, source.relation)[0], command)
        filters: tuple[logical.ViewCheck, ...] = ()
        barriers: tuple[View, ...] = (view,) if has_option(view, "security_barrier") else ()
        levels: tuple[tuple[RequiredPrivileges, dict[int, int]], ...]
        checks: tuple[logical.ViewCheck, ...] = ()
        if isinstance(relation, View):
            lower = binding.require(relation, "", query, privileges)
            cascades = is_checked or view.check_option == "cascaded"
            below = view_target(query, relation, inner_alias, None, command, row_ids, make, lower, cascades)
            inner, filters, levels, checks = below.item, below.filters, below.levels, below.checks
            barriers += below.barriers
        else:
            assert isinstance(relation, Table)
            inner = make(relation, inner_alias, privileges)
            assert inner.source is not None
            assert inner.source.privileges is not None
            if isinstance(inner.source, TableSource):
                inner.source.is_only = source.only
            levels = ((inner.source.privileges, {column.number: column.number for column in relation.columns}),)
        inner.columns = rename(inner.columns, source.alias)  # the column names at the time the view was created
        calls = (len(query.aggregates), len(query.windows), len(query.set_returning))
        with query.seeing_only(inner):  # Without its alias, a target has the name of the column that it shows.
            targets = bind_targets(query, [ast.Target(each.expression) for each in select.targets])
        if select.where is not None:
            with query.seeing_only(inner), query.clause("WHERE"):
                where = to_boolean(binding, bind(query, select.where), "WHERE")
                if command != "DELETE" and (is_checked or view.check_option):
                    again = to_boolean(binding, bind(query, select.where), "WHERE")  # with subqueries of its own
                    checks += (logical.ViewCheck(condition=again, view=view.name),)
            filters += (logical.ViewCheck(condition=where, view=view.name),)
    for count, now, what in zip(
        calls,
        (len(query.aggregates), len(query.windows), len(query.set_returning)),
        ("aggregate functions", "window functions", "set-returning functions"),
        strict=True,
    ):
        if now > count:
            raise _not_updatable(view, command, f"Views that return {what}")
    numbers = {identifier: number for number, identifier in enumerate(row_ids, 1) if identifier}
    paths: dict[str, tuple[int, ...]] = {}
    attributes: dict[str, int] = {}
    own: dict[int, int] = {}
    columns = []
    for column, target in zip(view.columns, targets, strict=True):
        value = target.expression
        columns.append(ScopeColumn(column.name, value.type, value.typmod, None, column.number, value, privileges))
        if isinstance(value, logical.ColumnRef) and value.id in numbers:
            path: tuple[int, ...] = (numbers[value.id],)
            if isinstance(relation, View):
                # Only the name identifies the column of the view below, whose privileges are checked: that view may
                # show a table column twice, or inside a row whose field the binder has folded into the table's column.
                pairs = zip(inner.columns, relation.columns, strict=True)
                path = next((below.paths.get(real.name, ()) for seen, real in pairs if seen.name == target.name), ())
                if path[-1:] != (numbers[value.id],):
                    continue
            paths[column.name] = (column.number, *path)
            attributes[column.name] = numbers[value.id]
            own.setdefault(numbers[value.id], column.number)
    if not attributes and command not in ("DELETE", ""):
        raise _not_updatable(view, command, "Views that have no updatable columns")
    item = NamespaceItem(alias, columns, None, schema=schema, relation_oid=view.oid)
    return WrittenView(item, filters, attributes, barriers, ((privileges, own), *levels), checks, paths)


def require_checkable(binding: StatementBinding, view: View) -> None:
    """Raise 0A000 if the view's own query is not automatically updatable, and so cannot have a CHECK OPTION."""
    query = Query(binding)

    def make(table: Table, alias: str, above: RequiredPrivileges) -> NamespaceItem:
        return table_item(query, table, alias, None, None, "", row_ids, above)[1][0]

    try:
        row_ids = new_row_ids(query, base_table(binding, view, "UPDATE"))
        view_target(query, view, view.name, None, "UPDATE", row_ids, make, binding.require(view, "", query))
    except SqlError as error:
        if error.sqlstate != "55000":
            raise
        if error.message == _not_updatable(view, "UPDATE", "").message:
            message = "WITH CHECK OPTION is supported only on automatically updatable views"
            raise SqlError("0A000", message, hint=error.detail) from None


def bind_view_assignments(
    query: Query,
    table: Table,
    view: View,
    written: WrittenView,
    row: NamespaceItem,
    nodes: Sequence[ast.Assignment],
    command: str,
) -> Assigned:
    """Bind a SET list that names the view's columns, and require the UPDATE privilege on them at every level."""
    names = [column.name for node in nodes for column in node.columns]
    for name in names:
        check_writable(view, written, name, command)
    check_distinct(table, written, names)
    written.require_columns(names, lambda privileges: privileges.updated)
    return bind_assignments(query, _as_named_table(table, view, written), row, nodes, in_view=True)


def _as_named_table(table: Table, view: View, written: WrittenView) -> Table:
    """Return a copy of the table with the view's column names and defaults, for resolving SET targets.

    A table column appears several times if the view exposes it several times.
    """
    columns = tuple(
        [
            msgspec.structs.replace(
                table.columns[written.attributes[shown.name] - 1], name=shown.name, default=shown.default
            )
            for shown in view.columns
            if shown.name in written.attributes
        ]
    )
    return msgspec.structs.replace(table, name=view.name, columns=columns)


def check_distinct(table: Table, written: WrittenView, names: Iterable[str]) -> None:
    """Raise 42601 if two of the assigned view columns map to the same table column."""
    seen: dict[int, str] = {}
    for name in names:
        number = written.attributes.get(name, 0)
        if number and seen.setdefault(number, name) != name:
            raise SqlError("42601", f'multiple assignments to same column "{table.columns[number - 1].name}"')


def check_writable(view: View, written: WrittenView, name: str, command: str) -> None:
    """Raise 0A000 if `name` is a view column that is not a column of the base table."""
    if name not in written.attributes and any(column.name == name for column in view.columns):
        raise SqlError(
            "0A000",
            f'cannot {_VERBS[command]} column "{name}" of view "{view.name}"',
            detail="View columns that are not columns of their base relation are not updatable.",
        )
