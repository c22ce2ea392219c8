"""Binding of INSERT, UPDATE and DELETE.

INSERT computes one expression per table column from the columns of its source. A single-row VALUES needs no source.
UPDATE and DELETE scan their target, joined with FROM or USING, for the key and the stored contents of each row to
change.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.assignments import assign_part, bind_assignments, part_type
from frontend.sql.binder.coercion import coerce_to
from frontend.sql.binder.ctes import bind_with, wrap_with
from frontend.sql.binder.expressions import bind_clause, bind_elements
from frontend.sql.binder.from_items import bind_from, join_sources, table_item
from frontend.sql.binder.on_conflict import bind_on_conflict
from frontend.sql.binder.operations import call_by_name
from frontend.sql.binder.queries import Body, add_sets, bind_query, projected
from frontend.sql.binder.row_security import conflict_checks, row_checks
from frontend.sql.binder.row_versions import WrittenRelation, add_old_and_new, view_over_row
from frontend.sql.binder.scopes import (
    NamespaceItem,
    RowSource,
    Source,
    TableSource,
    check_conflicts,
    not_written_yet,
    set_lateral,
)
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.stored_expressions import assign, row_namespace
from frontend.sql.binder.targets import Target, bind_targets, resolve_unknown_targets
from frontend.sql.binder.triggers import bind_target
from frontend.sql.binder.updatable_views import (
    WrittenView,
    base_table,
    bind_view_assignments,
    check_distinct,
    check_writable,
    view_target,
)
from frontend.sql.binder.volatile_calls import separate_sets
from frontend.sql.binder.write_targets import (
    by_number,
    default_value,
    find_target,
    new_row_ids,
    partition_column,
)
from frontend.sql.parser import ast
from frontend.sql.parser.ast.base import nodes
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.sql.plan.walk import conjunction, references
from frontend.types import oids
from storage.catalog.objects import Column, Table, View
from storage.catalog.partitions import ancestors

Modification = ast.Insert | ast.Update | ast.Delete


def bind_modification(binding: StatementBinding, node: Modification, parent: Query | None) -> logical.Plan:
    """Bind an INSERT, UPDATE or DELETE and return its plan, whose columns are those of RETURNING."""
    binding.writes = True
    query = Query(binding, parent)
    if node.with_ is not None:
        bind_with(query, node.with_)
    plan: logical.Plan
    if isinstance(node, ast.Insert):
        plan = InsertBinding(query, node).plan()
    elif isinstance(node, ast.Update):
        plan = _bind_update(query, node)
    else:
        plan = _bind_delete(query, node)
    return wrap_with(query, plan)


def bind_returning(
    query: Query, targets: Sequence[ast.Target], view: View | None = None, written: WrittenView | None = None
) -> tuple[tuple[logical.Column, ...], tuple[logical.Expression, ...]]:
    """Bind RETURNING and return (columns, expressions).

    If the target is a view, clients see the view's columns as the origin of the results.
    """
    bound: list[Target] = bind_targets(query, targets, "RETURNING")
    if targets and not bound:
        raise SqlError("42601", "RETURNING must have at least one column", position=targets[0].expression.position)
    if view is not None and written is not None:
        shown = [column.value() for column in written.item.columns]
        for target in bound:
            if target.expression in shown:
                target.table, target.attribute = view.oid, shown.index(target.expression) + 1
    resolve_unknown_targets(query, bound)
    columns = []
    for target in bound:
        column = query.new_column(target.name, target.expression)
        columns.append(replace(column, table=target.table, attribute=target.attribute))
    return tuple(columns), tuple([target.expression for target in bound])


def _written_name(node: ast.RelationName, alias: ast.Alias | None) -> str:
    return alias.name if alias is not None else node.name


# ── INSERT ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class InsertBinding:
    """The state of binding one INSERT statement or one INSERT action of MERGE."""

    def __init__(self, query: Query, node: ast.Insert) -> None:
        self.query = query
        self.node = node
        self.binding = query.binding
        relation, self.schema = find_target(self.binding, node.relation, "INSERT")
        self.view = relation if isinstance(relation, View) else None
        self.table = base_table(self.binding, relation, "INSERT") if isinstance(relation, View) else relation
        self.privileges = self.binding.require(relation, "a", query)
        self.row_ids = new_row_ids(query, self.table)
        self.written: WrittenView | None = None
        if self.view is not None:
            self.written = self._view_over(self.view, self.row_ids, *self._names())
        self.columns = self._target_columns()
        # The target is hidden until RETURNING, but registered so that naming it in VALUES reports "invalid reference"
        # instead of a missing table.
        RowSource(query, _written_name(node.relation, node.alias), self.table.columns, self.table)

    def _names(self) -> tuple[str, str | None]:
        """Return the name of the target in expressions, and its schema unless it has an alias."""
        return _written_name(self.node.relation, self.node.alias), self.schema if self.node.alias is None else None

    def _view_over(self, view: View, ids: tuple[int, ...], name: str, schema: str | None) -> WrittenView:
        target = WrittenRelation(self.table, view, "INSERT", self.privileges)
        return view_over_row(self.query, target, ids, name, schema)

    def _row_item(self, ids: tuple[int, ...], is_excluded: bool) -> NamespaceItem:
        """Return the target's columns over the row with these column ids."""
        name, schema = ("excluded", None) if is_excluded else self._names()
        if self.view is not None:
            return self._view_over(self.view, ids, name, schema).item
        table, query = self.table, self.query
        shown = None if is_excluded else table
        item = row_namespace(query, name, table.columns, by_number(table, ids), schema, shown, self.privileges)
        if is_excluded and isinstance(item.source, RowSource):
            item.source.row_type = table.type or oids.RECORD
        return item

    def _default(self, column: Column) -> logical.Expression:
        """Bind a column's default. View defaults override the table's, and the outermost view wins."""
        for privileges, own in self.written.levels if self.written is not None else ():
            if isinstance(privileges.relation, View) and column.number in own:
                default = privileges.relation.columns[own[column.number] - 1].default
                if default is not None:
                    self._check_override(column, column.generated)
                    column = msgspec.structs.replace(column, default=default)
                    break
        if self.table.parent and column.default is None and not column.identity:
            column = self._with_inherited_identity(column)
        return default_value(self.binding, column)

    def _with_inherited_identity(self, column: Column) -> Column:
        """Return a partition's column with the identity of the nearest ancestor that has one for it."""
        for table in ancestors(self.binding.catalog, self.table):
            for above in table.columns:
                if above.identity and above.name == column.name and not above.dropped:
                    return msgspec.structs.replace(column, identity=above.identity, sequence=above.sequence)
        return column

    def _target_columns(self) -> list[tuple[Column, ast.InsertColumn | None]]:
        live = {column.name: column for column in self.table.columns if not column.dropped}
        if self.view is not None and self.written is not None:
            columns, attributes = self.table.columns, self.written.attributes
            # View columns that are not table columns keep their position; `_check_width` rejects values for them.
            live = {
                column.name: columns[attributes[column.name] - 1] if column.name in attributes else column
                for column in self.view.columns
            }
        if not self.node.columns:
            return [(column, None) for column in live.values()]
        chosen: list[tuple[Column, ast.InsertColumn | None]] = []
        for written in self.node.columns:
            position = written.position
            column = live.get(written.name)
            if column is None:
                raise SqlError(
                    "42703",
                    f'column "{written.name}" of relation "{(self.view or self.table).name}" does not exist',
                    position=position,
                )
            if any(
                before and before.name == written.name and not (before.steps and written.steps) for _, before in chosen
            ):
                raise SqlError("42701", f'column "{written.name}" specified more than once', position=position)
            chosen.append((column, written))
        return chosen

    def row_values(self) -> tuple[logical.Plan, tuple[logical.Expression | None, ...]]:
        """Bind the inserted values and return (source plan, one expression per table attribute).

        The expression is None for dropped and generated columns.
        """
        binding, query, node = self.binding, self.query, self.node
        values: dict[int, logical.Expression] = {}
        source: logical.Plan = logical.OneRow(columns=())
        select = node.query
        if select is None:
            pass
        elif select.values is not None and not _is_general(select):
            source, values = self._from_values(select.values, select.repeated)
        else:
            source, values = self._from_query(bind_query(binding, select, query, resolve_unknowns=False))
        if self.view is not None and self.written is not None:
            for shown in self.view.columns:
                if shown.default is not None:
                    check_writable(self.view, self.written, shown.name, "INSERT")
        computed: list[logical.Expression | None] = []
        for column in self.table.columns:
            value = None if column.dropped else values.get(column.number) or self._default(column)
            computed.append(None if column.generated else value)
        return source, tuple(computed)

    def _filtered(
        self, values: tuple[logical.Expression | None, ...], where: ast.Expression
    ) -> tuple[logical.Plan, tuple[logical.Expression | None, ...]]:
        """Apply the condition of COPY FROM to the result of `row_values`, so that it sees the defaults."""
        query, table = self.query, self.table
        for each in nodes(where):
            if isinstance(each, ast.Parameter):  # The parameters of this statement are the fields.
                raise SqlError("42P02", f"there is no parameter ${each.number}", position=each.position)
        columns = [query.new_column("", value) if value else None for value in values]
        ids = {number: column.id if column else self.binding.new_id() for number, column in enumerate(columns, 1)}
        query.namespace = [row_namespace(query, table.name, table.columns, ids, self.schema, table, self.privileges)]
        condition = bind_clause(query, where, "COPY WHERE", "WHERE")
        for column in table.columns:
            if column.generated and ids[column.number] in references(condition):
                message = "generated columns are not supported in COPY FROM WHERE conditions"
                raise SqlError("42P10", message, detail=f'Column "{column.name}" is a generated column.')
        row = logical.Values(columns=(*filter(None, columns),), rows=((*filter(None, values),),))
        # Even a constant condition must not skip the defaults. No optimization looks through an OFFSET.
        tested = (*row.columns, query.new_column("", condition))
        source: logical.Plan = logical.Project(
            columns=tested, input=row, expressions=(*map(reference, row.columns), condition)
        )
        source = logical.Limit(
            columns=tested, input=source, count=None, offset=logical.Constant(type=oids.INT8, value=0)
        )
        source = logical.Filter(columns=tested, input=source, condition=reference(tested[-1]))
        return source, tuple([reference(column) if column else None for column in columns])

    def plan(self) -> logical.Plan:
        """Bind the statement and build the Insert node."""
        binding, query, node = self.binding, self.query, self.node

        # The rows to insert: a source plan, and an expression over it for each column.
        select = node.query
        query.single_row_insert = select is not None and len(select.values or ()) == 1 and not select.repeated
        source, values = self.row_values()
        if query.set_returning:
            values = tuple(separate_sets(query, values))
            source = add_sets(source, query.set_returning)
        if node.copy_where is not None:
            source, values = self._filtered(values, node.copy_where)

        # The table that receives them. ON CONFLICT DO UPDATE makes it the target of updates too.
        row_ids = self.row_ids
        updates = node.on_conflict is not None and node.on_conflict.assignments
        target = bind_target(binding, self.table, row_ids, ("INSERT", "UPDATE") if updates else ("INSERT",))
        on_conflict = None
        if node.on_conflict is not None:
            on_conflict = bind_on_conflict(
                query, node.on_conflict, target, self.privileges, self._row_item, self.written
            )

        # RETURNING sees only the written row. Its xmax is how clients tell an inserted row from an updated one.
        query.namespace = [self._row_item(row_ids, False) if self.written is None else self.written.item]
        xmax = logical.Column(id=binding.new_id(), name="xmax", type=oids.XID)
        binding.owners[xmax.id] = query
        for item in query.namespace:
            if isinstance(item.source, RowSource):
                item.source.xmax = xmax
        partition_id = partition_column(query, self.table, query.namespace[0].source)
        columns: tuple[logical.Column, ...] = ()
        returning: tuple[logical.Expression, ...] = ()
        if node.returning:
            relation = WrittenRelation(self.table, self.view, "INSERT", self.privileges)
            target = replace(target, versions=add_old_and_new(query, node, relation))
            columns, returning = bind_returning(query, node.returning, self.view, self.written)

        # The policies come last, because SELECT policies apply too if the clauses above read a column.
        privileges = self.privileges if self.written is None else self.written.levels[-1][0]
        target = replace(target, policies=row_checks(query, privileges, row_ids, "a"), partition_id=partition_id)
        if self.written is not None:
            target = replace(target, view_checks=self.written.checks)
        if on_conflict is not None and on_conflict.assignments is not None:
            # DO UPDATE is also checked against the existing row and its updated version.
            existing, updated = conflict_checks(query, privileges, on_conflict.existing_ids, row_ids)
            on_conflict = replace(on_conflict, existing_policies=existing, updated_policies=updated)
            if self.view is not None:
                filters = self._view_over(self.view, on_conflict.existing_ids, *self._names()).filters
                on_conflict = replace(on_conflict, view_filters=filters)
        return logical.Insert(
            columns=columns,
            target=target,
            source=source,
            values=values,
            on_conflict=on_conflict,
            returning=returning,
            xmax_id=xmax.id,
        )

    def _check_width(self, width: int, position_of_extra: int) -> None:
        """Check a source row of `width` values against the target columns, and record which of them need privileges."""
        if width > len(self.columns):
            raise SqlError(
                "42601",
                "INSERT has more expressions than target columns",
                position=position_of_extra,
            )
        # Without a column list a row may be short, and the remaining columns get their defaults.
        if self.node.columns and width < len(self.columns):
            missing = self.columns[width][1]
            raise SqlError(
                "42601",
                "INSERT has more target columns than expressions",
                position=missing.position if missing is not None else None,
            )

        # A stored statement must keep its targets when the table's columns change, so their names are recorded.
        if self.binding.spelling is not None:
            live = [column.name for column in (self.view or self.table).columns if not column.dropped]
            self.binding.spelling.inserts.append((self.node, live[:width]))

        if self.view is None or self.written is None:
            self.privileges.inserted.update([column.number for column, _ in self.columns[:width]])
            return

        # Through a view, each target must be writable, and no two may stand for the same column of the table.
        names = [item.name for item in self.node.columns] or [column.name for column in self.view.columns]
        for name in names[:width]:
            check_writable(self.view, self.written, name, "INSERT")
        check_distinct(self.table, self.written, names[:width])
        self.written.require_columns(names[:width], lambda privileges: privileges.inserted)

    def _from_values(
        self, rows: Sequence[Sequence[ast.Expression]], repeated: bool
    ) -> tuple[logical.Plan, dict[int, logical.Expression]]:
        """Bind the VALUES of an INSERT. Return the source plan, and the value of each column by attribute number.

        Unlike in a VALUES query, the rows need no common type: each value is converted directly to its column's type.
        """
        query = self.query

        # Bind the rows. None stands for DEFAULT, and `t.*` expands to several values.
        width = 0
        bound: list[list[logical.Expression | None]] = []
        with query.clause("VALUES"):
            for row in rows:
                members: list[logical.Expression | None] = []
                for item in row:
                    if isinstance(item, ast.SetToDefault):
                        members.append(None)
                    else:
                        members.extend(bind_elements(query, [item]))
                if bound and len(members) != width:
                    first = (members[0] or row[0]) if row else None
                    raise SqlError(
                        "42601",
                        "VALUES lists must all be the same length",
                        position=first.position if first is not None else None,
                    )
                width = len(members)
                extra = row[len(self.columns)].position if len(row) > len(self.columns) else 0
                self._check_width(width, extra)
                bound.append(members)

        # Column by column, convert the values and fill in the defaults. No None remains afterward.
        columns = [column for column, _ in self.columns[:width]]
        slots = [self._slot(place) for place in range(width)]
        for place, column in enumerate(columns):
            given = any(row[place] is not None for row in bound)
            ignored = self._check_override(column, given)
            for members in bound:
                value = members[place]
                if value is None or ignored:
                    members[place] = self._default_of(place)
                else:
                    members[place] = self._converted(place, value)

        # A single row needs no Values node, unless it is the template for many rows of parameters.
        if len(bound) == 1 and not repeated:
            return logical.OneRow(columns=()), self._whole([value for value in bound[0] if value is not None])
        outputs = [
            query.column(column.name, type_oid, typmod)
            for column, (type_oid, typmod) in zip(columns, slots, strict=True)
        ]
        listed = tuple([tuple([value for value in row if value is not None]) for row in bound])
        plan = logical.Values(columns=tuple(outputs), rows=listed, repeated=repeated)
        return plan, self._whole([reference(output) for output in outputs])

    # An INSERT target is a column or part of one: INSERT INTO t (a[1], a[2], b.x). Each target is a slot with its own
    # type.

    def _slot(self, place: int) -> tuple[int, int]:
        column, written = self.columns[place]
        if written is None or not written.steps:
            return column.type, column.typmod
        return part_type(self.binding, column, written)

    def _converted(self, place: int, value: logical.Expression) -> logical.Expression:
        """Convert a value to the type of target slot `place`."""
        column, written = self.columns[place]
        if written is None or not written.steps:
            return assign(self.binding, value, column.name, column.type, column.typmod)
        converted = coerce_to(self.binding, value, *self._slot(place), "a")
        return converted or self._with_part(place, value, None)  # `_with_part` raises the specific error

    def _default_of(self, place: int) -> logical.Expression:
        column, written = self.columns[place]
        if written is not None and written.steps:
            part = "an array element" if isinstance(written.steps[0], ast.Index) else "a subfield"
            raise SqlError("0A000", f"cannot set {part} to DEFAULT", position=written.position)
        return self._default(column)

    def _with_part(
        self, place: int, value: logical.Expression, before: logical.Expression | None
    ) -> logical.Expression:
        """Return the column's value with `value` assigned to one part. `before` supplies the other parts."""
        column, written = self.columns[place]
        assert written is not None
        nothing = logical.Constant(type=column.type, typmod=column.typmod, value=None)
        return assign_part(self.query, column, written, value, before or nothing)

    def _whole(self, given: Sequence[logical.Expression]) -> dict[int, logical.Expression]:
        """Combine the values of all slots into whole column values, by attribute number."""
        values: dict[int, logical.Expression] = {}
        for place, value in enumerate(given):
            column, written = self.columns[place]
            if written is not None and written.steps:
                value = self._with_part(place, value, values.get(column.number))
            values[column.number] = value
        return values

    def _check_override(self, column: Column, given: bool) -> bool:
        """Check whether explicit values for a column are ignored (OVERRIDING USER VALUE).

        Raises 428C9 if the column does not accept explicit values.
        """
        if not given:
            return False
        if column.generated:
            raise SqlError(
                "428C9",
                f'cannot insert a non-DEFAULT value into column "{column.name}"',
                detail=f'Column "{column.name}" is a generated column.',
            )
        if column.identity and self.node.overriding == "user":
            return True
        if column.identity == "a" and self.node.overriding != "system":
            raise SqlError(
                "428C9",
                f'cannot insert a non-DEFAULT value into column "{column.name}"',
                detail=f'Column "{column.name}" is an identity column defined as GENERATED ALWAYS.',
                hint="Use OVERRIDING SYSTEM VALUE to override.",
            )
        return False

    def _from_query(self, body: Body) -> tuple[logical.Plan, dict[int, logical.Expression]]:
        binding = self.binding
        extra = body.targets[len(self.columns)].position if len(body.targets) > len(self.columns) else 0
        self._check_width(len(body.targets), extra)
        pairs = list(zip(self.columns, body.targets, strict=False))
        ignored: set[int] = set()
        for place, ((column, _), target) in enumerate(pairs):
            if self._check_override(column, True):
                ignored.add(column.number)
            if target.expression.type == oids.UNKNOWN:
                target.expression = assign(binding, target.expression, column.name, self._slot(place)[0], -1)
        positions = [target.expression.position or target.position for target in body.targets]
        plan = projected(body)
        given: list[logical.Expression] = []
        for place, ((column, _), _target) in enumerate(pairs):
            value = reference(plan.columns[place], positions[place])
            given.append(value if column.number in ignored else self._converted(place, value))
        values = self._whole(given)
        return plan, {number: value for number, value in values.items() if number not in ignored}


def _is_general(select: ast.Select) -> bool:
    """Check whether VALUES has clauses that require binding it as a general query."""
    return any((select.with_, select.order_by, select.limit is not None, select.offset is not None, select.locking))


# ── UPDATE, DELETE ──────────────────────────────────────────────────────────────────────────────────────────────────


@dataclass(slots=True)
class ScannedTarget:
    """The target of an UPDATE, DELETE or MERGE."""

    table: Table
    source: TableSource
    row_ids: tuple[int, ...]
    privileges: RequiredPrivileges
    view: View | None = None
    written: WrittenView | None = None


def bind_target_item(query: Query, item: ast.TableItem, command: str, privilege_codes: str) -> ScannedTarget:
    """Bind the scanned target of a statement, and add it to the namespace. Require these privileges on it."""
    relation, schema = find_target(query.binding, item.relation, command)
    alias = _written_name(item.relation, item.alias)
    shown_schema = schema if item.alias is None else None
    if isinstance(relation, Table):
        row_ids = new_row_ids(query, relation)
        source, names = table_item(query, relation, alias, shown_schema, item.alias, privilege_codes, row_ids)
        assert source.privileges is not None
        source.is_only = item.only
        set_lateral(names, True, False)
        query.namespace.extend(names)
        return ScannedTarget(relation, source, row_ids, source.privileges)
    table = base_table(query.binding, relation, command)
    row_ids = new_row_ids(query, table)
    privileges = query.binding.require(relation, privilege_codes, query)
    made: list[TableSource] = []

    def make(base: Table, base_alias: str, above: RequiredPrivileges) -> NamespaceItem:
        source, names = table_item(query, base, base_alias, None, None, "", row_ids, above)
        made.append(source)
        return names[0]

    written = view_target(query, relation, alias, shown_schema, command, row_ids, make, privileges)
    set_lateral([written.item], True, False)
    query.namespace.append(written.item)
    return ScannedTarget(table, made[0], row_ids, privileges, relation, written)


def _bind_sources(
    query: Query, target: ScannedTarget, items: Sequence[ast.FromItem], where: ast.Expression | None
) -> tuple[list[Source], logical.Expression | None]:
    target_names = list(query.namespace)
    query.namespace = []
    sources = bind_from(query, items)
    check_conflicts(target_names, query.namespace)
    query.namespace = [*target_names, *query.namespace]
    set_lateral(query.namespace, False, True)
    condition = bind_clause(query, where, "WHERE") if where else None
    if target.written is not None and target.written.barriers:
        target.source.restriction, target.source.barriers = target.written.condition, target.written.barriers
    elif target.written is not None and target.written.condition is not None:
        condition = conjunction([part for part in (target.written.condition, condition) if part is not None])
    return [target.source, *sources], condition


def _returned(
    query: Query, node: ast.Update | ast.Delete, target: ScannedTarget, command: str
) -> tuple[tuple[logical.Column, ...], tuple[logical.Expression, ...], tuple[logical.RowVersion, ...]]:
    """Bind the RETURNING clause, if there is one, and return (columns, expressions, the rows OLD and NEW)."""
    if not node.returning:
        return (), (), ()
    versions = add_old_and_new(query, node, WrittenRelation(target.table, target.view, command, target.privileges))
    return *bind_returning(query, node.returning, target.view, target.written), versions


def _bind_update(query: Query, node: ast.Update) -> logical.Plan:
    target = bind_target_item(query, node.target, "UPDATE", "w")
    source = target.source
    sources, condition = _bind_sources(query, target, node.from_, node.where)
    row_item = query.namespace[0]
    if target.view is not None and target.written is not None:
        assigned = bind_view_assignments(
            query, target.table, target.view, target.written, row_item, node.assignments, "UPDATE"
        )
    else:
        assigned = bind_assignments(query, target.table, row_item, node.assignments)
        target.privileges.updated.update([number for number, _ in assigned.values])
    key = source.use(logical.ROW_KEY)
    row = source.use(logical.WHOLE_ROW)
    source.close()
    source.written_xmax = logical.Constant(type=oids.XID, value=0)  # the new row version has not been deleted
    partition_id = partition_column(query, target.table, source)
    columns, returning, versions = _returned(query, node, target, "UPDATE")
    plan = join_sources(sources, condition)
    if assigned.records:
        # Evaluate the subquery of (a, b) = (SELECT …) once per row.
        plan = logical.Project(
            columns=plan.columns + tuple([column for column, _ in assigned.records]),
            input=plan,
            expressions=tuple([reference(column) for column in plan.columns])
            + tuple([record for _, record in assigned.records]),
        )
    write_target = bind_target(query.binding, target.table, target.row_ids, ("UPDATE",), source.is_only)
    view_checks = () if target.written is None else target.written.checks
    system_ids = source.system_ids()
    for name, identifier in system_ids.items():  # The scan has only the old row's values.
        if name not in ("tableoid", "ctid") and identifier in references((returning, view_checks)):
            raise not_written_yet(name, 0)
    assert source.privileges is not None
    policies = row_checks(query, source.privileges, target.row_ids, "w")
    return logical.Update(
        columns=columns,
        target=replace(
            write_target, policies=policies, partition_id=partition_id, view_checks=view_checks, versions=versions
        ),
        source=plan,
        key_id=key.id,
        row_id=row.id,
        assignments=assigned.values,
        returning=returning,
        ctid_id=system_ids.get("ctid", 0),
    )


def _bind_delete(query: Query, node: ast.Delete) -> logical.Plan:
    target = bind_target_item(query, node.target, "DELETE", "d")
    source = target.source
    sources, condition = _bind_sources(query, target, node.using, node.where)
    key = source.use(logical.ROW_KEY)
    row = source.use(logical.WHOLE_ROW)
    this_transaction = call_by_name(query.binding, "pg_current_xact_id", (), [])
    source.written_xmax = call_by_name(query.binding, "xid", (oids.XID8,), [this_transaction])
    columns, returning, versions = _returned(query, node, target, "DELETE")
    source.close()
    write_target = bind_target(query.binding, target.table, target.row_ids, ("DELETE",), source.is_only)
    return logical.Delete(
        columns=columns,
        target=replace(write_target, versions=versions) if versions else write_target,
        source=join_sources(sources, condition),
        key_id=key.id,
        row_id=row.id,
        returning=returning,
    )
