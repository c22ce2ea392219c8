"""Writing through simple views.

A view over one table (or another such view) without grouping, DISTINCT, set operations, limits or set-returning functions is
updatable: a statement that writes it writes the table below. The view's columns become names for the table's, its WHERE
restricts what UPDATE and DELETE see. What PostgreSQL calls not automatically updatable is refused in its words (55000).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import to_boolean
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.from_items import find_relation, parse_view, rename
from frontend.sql.binder.scopes import NamespaceItem, ScopeColumn
from frontend.sql.binder.statement import Query, StatementBinding, has_option
from frontend.sql.binder.targets import bind_targets
from frontend.sql.parser import syntax
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import RequiredRights
from storage.catalog.objects import Table, View

MakeItem = Callable[[Table, str, RequiredRights], NamespaceItem]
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
    """A view as the target of a statement.

    Attributes:
        item: its columns as expressions over the table's row.
        condition: its WHERE (and those of views below), or None.
        attributes: the table's attribute number behind each view column that is one.
        barrier: it, or one of the views below it, has security_barrier.
        levels: what the statement needs of this view, of each view below it, and of the table at last; with the relation's own
            attribute numbers by the table's.
    """

    item: NamespaceItem
    condition: logical.Expression | None
    attributes: dict[str, int]
    barrier: bool
    levels: tuple[tuple[RequiredRights, dict[int, int]], ...]

    def require_columns(self, names: Iterable[str], written: Callable[[RequiredRights], set[int]]) -> None:
        """Note that the statement writes columns of the view: in `written` of the rights on every level."""
        numbers = [self.attributes[name] for name in names if name in self.attributes]
        for rights, own in self.levels:
            written(rights).update([own[number] for number in numbers if number in own])


def base_table(binding: StatementBinding, view: View, command: str) -> Table:
    """The table that writing the view writes. 55000 where the view is not simple enough."""
    binding.use_relation(view.oid, view.version)
    if view.check_option:
        raise unsupported(f"{command} on a view with CHECK OPTION")
    inner = _simple_source(view, command)
    with binding.inside_view(view.name):
        relation, _ = find_relation(binding, inner.relation)
        if isinstance(relation, Table):
            binding.use_relation(relation.oid, relation.version)
            return relation
        if isinstance(relation, View):
            return base_table(binding, relation, command)
    raise _not_updatable(view, command, "Views that do not select from a single table or view")


def _not_updatable(view: View, command: str, what: str) -> SqlError:
    return SqlError(
        "55000",
        f'cannot {_VERBS[command]} view "{view.name}"',
        detail=f"{what} are not automatically updatable.",
        hint=_HINTS[command],
    )


def _simple_source(view: View, command: str) -> syntax.TableItem:
    """The one table or view that a simple view selects from."""
    select = parse_view(view.query)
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
    if len(select.from_) != 1 or not isinstance(select.from_[0], syntax.TableItem) or select.from_[0].sample:
        raise _not_updatable(view, command, "Views that do not select from a single table or view")
    return select.from_[0]


def view_target(
    query: Query,
    view: View,
    alias: str,
    schema: str | None,
    command: str,
    row_ids: tuple[int, ...],
    make: MakeItem,
    rights: RequiredRights,
) -> WrittenView:
    """The view over the row with these ids.

    Args:
        make: gives the table's own namespace item.
        rights: what the statement needs of this view.
    """
    binding = query.binding
    binding.check_unrestricted(view)
    select = parse_view(view.query)
    source = _simple_source(view, command)
    inner_alias = source.alias.name if source.alias is not None else source.relation.name
    with binding.inside_view(view.name, view):
        relation, _ = find_relation(binding, source.relation)
        condition = None
        barrier = has_option(view, "security_barrier")
        levels: tuple[tuple[RequiredRights, dict[int, int]], ...]
        if isinstance(relation, View):
            lower = binding.require(relation, "", query, rights)
            below = view_target(query, relation, inner_alias, None, command, row_ids, make, lower)
            inner, condition, levels = below.item, below.condition, below.levels
            barrier = barrier or below.barrier
        else:
            assert isinstance(relation, Table)
            inner = make(relation, inner_alias, rights)
            assert inner.source is not None
            assert inner.source.rights is not None
            levels = ((inner.source.rights, {column.number: column.number for column in relation.columns}),)
        inner.columns = rename(inner.columns, source.alias, 0)  # the names that it had when the view was made
        before = query.namespace
        query.namespace = [inner]
        calls = (len(query.aggregates), len(query.windows), len(query.set_returning))
        targets = bind_targets(query, select.targets)
        if select.where is not None:
            with query.clause("WHERE"):
                where = to_boolean(binding, bind(query, select.where), "WHERE")
            condition = where if condition is None else _both(condition, where)
        query.namespace = before
    for count, now, what in zip(
        calls,
        (len(query.aggregates), len(query.windows), len(query.set_returning)),
        ("aggregate functions", "window functions", "set-returning functions"),
        strict=True,
    ):
        if now > count:
            raise _not_updatable(view, command, f"Views that return {what}")
    numbers = {identifier: number for number, identifier in enumerate(row_ids, 1) if identifier}
    attributes: dict[str, int] = {}
    own: dict[int, int] = {}
    columns = []
    for column, target in zip(view.columns, targets, strict=True):
        value = target.expression
        columns.append(ScopeColumn(column.name, value.type, value.typmod, None, column.number, value, rights))
        if isinstance(value, logical.ColumnRef) and value.id in numbers:
            attributes[column.name] = numbers[value.id]
            own.setdefault(numbers[value.id], column.number)
    if not attributes and command != "DELETE":
        raise _not_updatable(view, command, "Views that have no updatable columns")
    item = NamespaceItem(alias, columns, None, schema=schema, relation_oid=view.oid)
    return WrittenView(item, condition, attributes, barrier, ((rights, own), *levels))


def _both(left: logical.Expression, right: logical.Expression) -> logical.Expression:
    return logical.BooleanOperation(type=left.type, operator="and", arguments=(left, right))


def as_named_table(table: Table, view: View, written: WrittenView) -> Table:
    """The table with its columns under the view's names, and with the view's defaults, to look assigned columns up in. The view may show a
    column several times."""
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
    """42601 where a statement gives values for two columns of the view that are one of the table."""
    seen: dict[int, str] = {}
    for name in names:
        number = written.attributes.get(name, 0)
        if number and seen.setdefault(number, name) != name:
            raise SqlError("42601", f'multiple assignments to same column "{table.columns[number - 1].name}"')


def check_writable(view: View, written: WrittenView, name: str, command: str) -> None:
    """55000/0A000 for a view column that is no column of the table."""
    if name not in written.attributes and any(column.name == name for column in view.columns):
        raise SqlError(
            "0A000",
            f'cannot {_VERBS[command]} column "{name}" of view "{view.name}"',
            detail="View columns that are not columns of their base relation are not updatable.",
        )
