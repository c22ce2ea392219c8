"""Name resolution for the columns and tables of FROM clauses.

A `Source` is a FROM item that yields rows. It builds its plan node only after the whole query level is bound, because a
table scan outputs only the referenced columns (`TableSource.use` assigns a column id on first use). A `NamespaceItem`
defines how a source or join can be named: by its alias, by its columns, by both, or by neither while it is hidden.

The rules are PostgreSQL's (see parse_relation.c). Lookups proceed outward level by level, and the first level that has
the name wins. Two candidates on one level are ambiguous. Earlier FROM items are visible only to LATERAL items.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.collations import Derived, row_collations
from frontend.sql.binder.statement import Query, reference
from frontend.sql.binder.transaction_ids import ACTIVITY
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.required_privileges import RequiredPrivileges
from frontend.sql.plan.virtual_relations import VirtualRelation
from frontend.sql.plan.walk import free_columns, produced_columns, references
from frontend.types import oids
from frontend.types.collations import C_COLLATION
from storage.catalog.objects import Column, Table, View
from storage.catalog.partitions import with_descendants

SYSTEM_COLUMNS: dict[str, tuple[int, int]] = {
    "ctid": (logical.CTID, oids.TID),
    "xmin": (logical.XMIN, oids.XID),
    "cmin": (logical.CMIN, oids.CID),
    "xmax": (logical.XMAX, oids.XID),
    "cmax": (logical.CMAX, oids.CID),
    "tableoid": (logical.TABLEOID, oids.OID),
}


class Source:
    """A FROM item that yields rows.

    Attributes:
        nullable: Whether the item is on the nullable side of an outer join.
        relation_name: The name of the table that the alias refers to.
        privileges: The privileges required on the relation, and the role that needs them. None if the item is not a
            relation.
        written_partition: The value of tableoid in RETURNING, if the statement writes a partitioned table.
    """

    privileges: RequiredPrivileges | None = None
    written_partition: logical.Expression | None = None

    def __init__(self, query: Query, alias: str) -> None:
        self.query = query
        self.alias = alias
        self.nullable = False
        self.relation_name: str | None = None
        self._presence: logical.Column | None = None
        query.sources.append(self)

    def match_marker(self) -> logical.Column:
        """Return an extra column of a subquery or join that is NULL only where an outer join found no row."""
        if self._presence is None:
            self._presence = self.query.column("*", oids.BOOL)
            self.query.binding.provenance[self._presence.id] = (self, 0)
        return self._presence

    def _with_presence(self, plan: logical.Plan) -> logical.Plan:
        if self._presence is None:
            return plan
        values = (*map(reference, plan.columns), logical.Constant(type=oids.BOOL, value=True))
        return logical.Project(columns=(*plan.columns, self._presence), input=plan, expressions=values)

    def build(self) -> logical.Plan:
        """Build the plan node. Call this only after all expressions of the query level are bound."""
        raise NotImplementedError

    def column_name(self, attribute: int) -> str:
        """Return the name of the column with this attribute number, for error messages."""
        raise NotImplementedError

    def origin(self, attribute: int) -> tuple[int, int]:
        """Return a column's (table OID, attribute number) for clients, or zeros if it is not in a relation."""
        return 0, 0


class TableSource(Source):
    """A table in FROM. `use(attribute)` returns the scan's output column for an attribute or pseudo-attribute.

    For the target of UPDATE or DELETE, `row_ids` fixes the column ids. Columns referenced after `close` are not added
    to the scan, because RETURNING reads them from the written row.

    Attributes:
        restriction: A condition evaluated before the statement's own conditions, like row-level security.
        barriers: The security barrier views that `restriction` comes from.
        named: The attributes referenced individually, not only as part of a whole-row reference.
        written_xmax: The value of xmax in RETURNING.
        view_plan: The query that supplies the rows if `table` is a `ViewTarget`.
        is_only: The table is named with ONLY, which excludes its partitions and inheritance children.
        sample: Adds TABLESAMPLE to the scan.
    """

    view_plan: logical.Plan | None = None
    restriction: logical.Expression | None = None
    barriers: tuple[View, ...] = ()
    written_xmax: logical.Expression | None = None
    is_only = False
    sample: Callable[[logical.Plan], logical.Plan] | None = None

    def __init__(self, query: Query, alias: str, table: Table, row_ids: Sequence[int] = ()) -> None:
        super().__init__(query, alias)
        self.table = table
        self.relation_name = table.name
        self.named: set[int] = set()
        self._columns: dict[int, logical.Column] = {}
        self._row_ids = row_ids
        self._scanned: tuple[int, ...] | None = None
        self._security: logical.Expression | None = None
        self._secured = False

    def close(self) -> None:
        """Limit the scan's output to the attributes used so far."""
        if self.table.children:  # RETURNING and policies are bound later, and must not take it for a constant.
            self.use(logical.TABLEOID)
        self._scanned = tuple(sorted(self._columns))

    def system_ids(self) -> dict[str, int]:
        """Return the column ids of the system columns used so far, by name."""
        used = self._columns
        return {name: used[attribute].id for name, (attribute, _) in SYSTEM_COLUMNS.items() if attribute in used}

    def yields(self, attribute: int) -> bool:
        """Check whether the scan outputs the attribute or can still be extended to do so."""
        return self._scanned is None or attribute in self._scanned

    def column_name(self, attribute: int) -> str:
        return self.table.columns[attribute - 1].name if attribute > 0 else _PSEUDO_ATTRIBUTES[attribute][0]

    def origin(self, attribute: int) -> tuple[int, int]:
        return (self.table.oid, attribute) if attribute > logical.ROW_KEY else (0, 0)

    def use(self, attribute: int) -> logical.Column:
        """Return the output column for an attribute, creating it on first use."""
        self.named.add(attribute)
        column = self._columns.get(attribute)
        if column is None:
            if attribute > 0:
                record = self.table.columns[attribute - 1]
                name, type_oid, typmod = record.name, record.type, record.typmod
            else:
                name, type_oid = _PSEUDO_ATTRIBUTES[attribute]
                typmod = -1
            binding = self.query.binding
            identifier = self._row_ids[attribute - 1] if attribute > 0 and self._row_ids else binding.new_id()
            binding.owners[identifier] = self.query
            binding.provenance[identifier] = (self, attribute)
            if attribute > 0:
                binding.collations[identifier] = Derived(record.collation)
            column = logical.Column(
                id=identifier,
                name=name,
                type=type_oid,
                typmod=typmod,
                table=self.table.oid,
                attribute=attribute if attribute > logical.ROW_KEY else 0,
            )
            self._columns[attribute] = column
        return column

    def require_row_keys(self, *, with_contents: bool = False) -> None:
        """Require the privileges for a value that reveals row keys. A child's key may be a column of its own.

        Args:
            with_contents: The value also has a checksum of all columns.
        """
        from frontend.sql.binder.row_security import require_all_rows

        assert self.privileges is not None
        self.privileges.select(logical.CTID)
        binding, shared = self.query.binding, {each.name for each in self.table.columns if not each.dropped}
        required = [self.privileges]
        for child in (
            with_descendants(binding.catalog, self.table)[1:] if self.table.children and not self.is_only else ()
        ):
            revealed = [each.number for each in child.columns if not each.dropped] if with_contents else child.row_key
            if own := [number for number in revealed if child.columns[number - 1].name not in shared]:
                required.append(privileges := binding.require(child, "r", self.query))
                privileges.selected.update(own)
                require_all_rows(binding, privileges)  # The child's policies do not apply to this scan.
        # A view's reader could test guesses of the columns that the view hides against the checksum.
        for each in required if with_contents and self.privileges.acting_role is not None else ():
            reader = binding.require(each.relation, "r", self.query)
            reader.acting_role = None
            reader.select(logical.CTID)
            require_all_rows(binding, reader)

    def build(self) -> logical.Plan:
        from frontend.sql.binder.row_security import barrier

        if not self._secured:
            self._secured = True
            self._security = barrier(self)

        # The scan reads the columns that the query uses, and those that the row-level security policies need.
        attributes = self._scanned
        if attributes is None:
            attributes = tuple(sorted(self._columns))
        elif self._security is not None:
            asked = free_columns(self._security)
            named = [attribute for attribute, column in self._columns.items() if column.id in asked]
            attributes = tuple(sorted({*attributes, *named}))
        own = logical.Scan(
            columns=tuple([self._columns[attribute] for attribute in attributes]),
            table=self.table,
            alias=self.alias,
            attributes=attributes,
        )

        # Partitions, children or the plan of a view take the place of the plain scan, with the same columns.
        scan: logical.Plan = own
        if (self.table.partition_key is not None or self.table.children) and not self.is_only:
            from frontend.sql.binder.partitions import partitioned_scan

            scan = partitioned_scan(self.query.binding, own)
        if self.view_plan is not None:
            scan = _view_as_scan(self.view_plan, own.columns, attributes)

        # The policies are a security barrier: only leakproof conditions of the query may move below this filter.
        if self._security is not None:
            scan = logical.Filter(columns=scan.columns, input=scan, condition=self._security, security=True)
            scan = behind_barrier(scan, self.barriers) if self.barriers else scan
        if self.sample is not None:
            return self.sample(scan)
        return scan


def behind_barrier(plan: logical.Plan, views: tuple[View, ...]) -> logical.Plan:
    """Protect the rows that the plan of security barrier views hides, from outer conditions and from its own errors."""
    concealed = logical.Concealed(columns=plan.columns, input=plan, views=views)
    nothing = logical.Constant(type=oids.BOOL, value=True)
    return logical.Filter(columns=plan.columns, input=concealed, condition=nothing, security=True)


def _view_as_scan(plan: logical.Plan, columns: tuple[logical.Column, ...], attributes: tuple[int, ...]) -> logical.Plan:
    """Project a view's query onto the columns that a scan would produce. Its rows have no key."""
    fields = tuple(map(reference, plan.columns))
    values: dict[int, logical.Expression] = dict(enumerate(fields, 1))
    values[logical.ROW_KEY] = logical.Constant(type=oids.BYTEA, value=b"")
    names = tuple([column.name for column in plan.columns])
    values[logical.WHOLE_ROW] = logical.RowConstructor(type=oids.INTERNAL, fields=fields, names=names)
    return logical.Project(columns=columns, input=plan, expressions=tuple([values[each] for each in attributes]))


_PSEUDO_ATTRIBUTES = {number: (name, type_oid) for name, (number, type_oid) in SYSTEM_COLUMNS.items()} | {
    logical.ROW_KEY: ("row_key", oids.BYTEA),
    logical.WHOLE_ROW: ("whole_row", oids.INTERNAL),
}


_FIRST_NORMAL_XID = 3


_CATALOG_KEYS = {
    "pg_aggregate": "aggfnoid", "pg_attribute": "attrelid attnum", "pg_db_role_setting": "setdatabase setrole",
    "pg_description": "objoid classoid objsubid", "pg_foreign_table": "ftrelid", "pg_index": "indexrelid",
    "pg_inherits": "inhrelid inhseqno", "pg_init_privs": "objoid classoid objsubid", "pg_range": "rngtypid",
    "pg_partitioned_table": "partrelid", "pg_sequence": "seqrelid", "pg_shdescription": "objoid classoid",
}  # fmt: skip
"""The primary keys of system tables that have no column `oid`."""


class VirtualSource(Source):
    """A virtual relation in FROM. Like a table, it outputs only the referenced columns."""

    def __init__(self, query: Query, alias: str, relation: VirtualRelation) -> None:
        super().__init__(query, alias)
        self.relation = relation
        self._columns: dict[int, logical.Column] = {}

    def column_name(self, attribute: int) -> str:
        return self._described(attribute)[0]

    def key_columns(self) -> tuple[int, ...]:
        """Return the attribute numbers of the primary key that a system table has in PostgreSQL, if any."""
        key = _CATALOG_KEYS.get(self.relation.name, "oid").split() if self.relation.is_table else []
        return tuple([number for number, column in enumerate(self.relation.columns, 1) if column[0] in key])

    def _described(self, attribute: int) -> tuple[str, int, int]:
        if attribute > 0:
            return self.relation.columns[attribute - 1]
        name, type_oid = _PSEUDO_ATTRIBUTES[attribute]
        return name, type_oid, -1

    def origin(self, attribute: int) -> tuple[int, int]:
        return self.relation.oid, attribute

    def use(self, attribute: int) -> logical.Column:
        """Return the output column for a 1-based attribute number, creating it on first use."""
        column = self._columns.get(attribute)
        if column is None:
            name, type_oid, typmod = self._described(attribute)
            binding = self.query.binding
            identifier = binding.new_id()
            binding.owners[identifier] = self.query
            binding.provenance[identifier] = (self, attribute)
            binding.collations[identifier] = Derived(C_COLLATION)
            column = logical.Column(
                id=identifier, name=name, type=type_oid, typmod=typmod, table=self.relation.oid, attribute=attribute
            )
            self._columns[attribute] = column
        return column

    def build(self) -> logical.Plan:
        attributes = sorted(attribute for attribute in self._columns if attribute > 0)
        self.query.binding.needs_plan_checks |= self.relation.name == ACTIVITY
        scan = logical.VirtualScan(
            columns=tuple([self._columns[attribute] for attribute in attributes]),
            relation=self.relation,
            alias=self.alias,
            positions=tuple([attribute - 1 for attribute in attributes]),
        )
        system = [column for attribute, column in self._columns.items() if attribute < 0]
        if not system:
            return scan
        # Catalog rows are computed anew after DDL, so all of them count as written by the latest DDL.
        xmin = _FIRST_NORMAL_XID + self.query.binding.catalog.version % 2**31
        values = {logical.TABLEOID: self.relation.oid, logical.XMIN: xmin}
        constants = [logical.Constant(type=column.type, value=values.get(column.attribute, 0)) for column in system]
        expressions = (*[reference(column) for column in scan.columns], *constants)
        return logical.Project(columns=(*scan.columns, *system), input=scan, expressions=expressions)


class PlanSource(Source):
    """A subquery, view, function or WITH query in FROM. All its columns are created up front.

    Attributes:
        keeps_locks: Whether the query has its own locking clause, so that its rows are locked inside it.
    """

    def __init__(self, query: Query, alias: str, plan: logical.Plan, relation_oid: int = 0) -> None:
        super().__init__(query, alias)
        self.plan = plan
        self.relation_oid = relation_oid
        self.keeps_locks = False
        binding = query.binding
        for place, column in enumerate(plan.columns):
            binding.owners[column.id] = query
            binding.provenance[column.id] = (self, place + 1)

    def column_name(self, attribute: int) -> str:
        return self.plan.columns[attribute - 1].name if attribute else "*"

    def origin(self, attribute: int) -> tuple[int, int]:
        if self.relation_oid:
            return self.relation_oid, attribute
        column = self.plan.columns[attribute - 1]
        return column.table, column.attribute

    def build(self) -> logical.Plan:
        return self._with_presence(self.plan)


class FunctionSource(PlanSource):
    """Functions in FROM.

    Attributes:
        fields: For each column, the result type of its function and its 0-based index in that result.
        row_type: The type of a whole row, which has a name only if it is the result of one function.
    """

    fields: Sequence[tuple[int, int]] = ()
    row_type = oids.RECORD

    def use(self, attribute: int) -> logical.Column:
        """Return the output column with this number, and record that it is read."""
        if attribute <= len(self.fields):
            self.query.binding.use_field(*self.fields[attribute - 1])
        return self.plan.columns[attribute - 1]


class RowSource(Source):
    """A single table row with fixed column ids. It replaces FROM in stored expressions, RETURNING and ON CONFLICT.

    Attributes:
        xmax: In INSERT … RETURNING, the column that identifies the rows that ON CONFLICT updated.
        is_partitioned: The row can be in a partition or child of the table, so that tableoid is not a constant.
    """

    xmax: logical.Column | None = None
    table_oid = 0
    is_partitioned = False
    row_type = oids.RECORD

    def __init__(self, query: Query, alias: str, columns: Sequence[Column], table: Table | None = None) -> None:
        super().__init__(query, alias)
        if table is not None:
            self.table_oid = table.oid
            self.is_partitioned = table.partition_key is not None
            self.row_type = table.type or oids.RECORD
            self.relation_name = table.name
        self.by_number = {column.number: column for column in columns}

    def column_name(self, attribute: int) -> str:
        return self.by_number[attribute].name if attribute else "*"

    def origin(self, attribute: int) -> tuple[int, int]:
        return (self.table_oid, attribute) if self.table_oid else (0, 0)


class JoinSource(Source):
    """A join of two sources. `condition` is set once the join condition is bound."""

    def __init__(self, query: Query, kind: str, left: Source, right: Source) -> None:
        super().__init__(query, "")
        self.kind = kind
        self.left = left
        self.right = right
        self.condition: logical.Expression | None = None

    def column_name(self, attribute: int) -> str:
        return "*"

    def build(self) -> logical.Plan:
        return self._with_presence(make_join(self.kind, self.left.build(), self.right.build(), self.condition))


def make_join(kind: str, left: logical.Plan, right: logical.Plan, condition: logical.Expression | None) -> logical.Join:
    """Build a Join node, marked as lateral if the right side refers to columns of the left."""
    lateral = not free_columns(right).isdisjoint(produced_columns(left))
    return logical.Join(
        columns=left.columns + right.columns,
        kind=kind,  # type: ignore[arg-type]  # one of the four join kinds of the syntax tree
        left=left,
        right=right,
        condition=condition,
        lateral=lateral,
    )


class ScopeColumn(msgspec.Struct, eq=False):
    """A column in scope: either a table attribute, created on first use, or an expression such as a USING column.

    If `privileges` is given, the column belongs to a relation and referencing it requires SELECT on its attribute.
    `*` leaves out a column that `is_hidden`.
    """

    name: str
    type: int
    typmod: int
    source: TableSource | VirtualSource | FunctionSource | None = None
    attribute: int = 0
    expression: logical.Expression | None = None
    privileges: RequiredPrivileges | None = None
    is_hidden: bool = False

    def reference(self, position: int = 0) -> logical.Expression:
        """Return the column's value at text position `position`, and require the SELECT privilege on it."""
        if self.privileges is not None:
            self.privileges.select(self.attribute)
        return self.value(position)

    def value(self, position: int = 0) -> logical.Expression:
        """Return the column's value for an implicit use, which requires no privilege."""
        if self.source is not None:
            return reference(self.source.use(self.attribute), position)
        assert self.expression is not None
        return replace(self.expression, position=position) if position else self.expression

    @property
    def relation_oid(self) -> int:
        """Return the OID of the relation whose privileges protect the column, or 0."""
        return 0 if self.privileges is None else self.privileges.relation.oid

    def renamed(self, name: str) -> ScopeColumn:
        """Return a copy of the column with another name."""
        return msgspec.structs.replace(self, name=name)


class NamespaceItem(msgspec.Struct, eq=False):
    """The names under which a FROM item and its columns are visible.

    Attributes:
        name, schema: The alias, or the table's own name and schema. None for a join without an alias.
        relation_visible: Whether `name.column` resolves to this item.
        columns_visible: Whether unqualified column names resolve to this item.
        lateral_only: Whether the item is currently visible only to LATERAL items.
        lateral_ok: Whether a LATERAL reference to the item is allowed.
        source: The source of the rows, or None for a join.
        join: The join, if it has an alias.
        scalar: Whether the item is a scalar function, so that a whole-row reference is the value itself.
    """

    name: str | None
    columns: list[ScopeColumn]
    source: Source | None
    schema: str | None = None
    join: JoinSource | None = None
    scalar: bool = False
    relation_oid: int = 0
    relation_visible: bool = True
    columns_visible: bool = True
    lateral_only: bool = False
    lateral_ok: bool = True


def find_column(query: Query, name: str, position: int) -> logical.Expression | None:
    """Resolve an unqualified column name, searching outward through the query levels.

    Return None if it is not found. Raises 42702 if it is ambiguous.
    """
    level: Query | None = query
    while level is not None:
        found: ScopeColumn | None = None
        found_in: NamespaceItem | None = None
        for item in level.namespace:
            if not item.columns_visible or (item.lateral_only and not level.lateral_active):
                continue
            for column in item.columns:
                if column.name == name:
                    if found is not None:
                        raise SqlError("42702", f'column reference "{name}" is ambiguous', position=position)
                    found, found_in = column, item
        if found is not None and found_in is not None:
            _check_lateral(found_in, position)
            query.binding.use_column(position, found_in, name)
            return found.reference(position)
        if name in SYSTEM_COLUMNS:
            system: logical.Expression | None = None
            for item in level.namespace:
                if item.columns_visible and not (item.lateral_only and not level.lateral_active):
                    candidate = system_column(item, name, position)
                    if candidate is not None:
                        if system is not None:
                            raise SqlError("42702", f'column reference "{name}" is ambiguous', position=position)
                        system = candidate
            if system is not None:
                return system
        level = level.parent
    return None


def qualifier_of(query: Query, name: str, found: logical.Expression) -> str | None:
    """Return the FROM item name that qualifies column `name`, which was resolved to `found`.

    Return None if no qualifier would refer to that item unambiguously.
    """
    provenance = query.binding.provenance
    sources = {provenance[each][0] for each in references(found) if each in provenance}
    names: list[str | None] = []
    level: Query | None = query
    while level is not None:
        items = [
            each
            for each in level.namespace
            if each.relation_visible and (level.lateral_active or not each.lateral_only)
        ]
        names += [item.name for item in items]
        for item in items:
            if item.join is not None:
                is_owner = sources <= _joined(item.join)
            elif item.source is not None:
                is_owner = item.source in sources and isinstance(found, logical.ColumnRef)
            else:
                is_owner = item.columns_visible and bool(item.relation_oid)  # A view that the statement writes.
            if is_owner and [column.type for column in item.columns if column.name == name] == [found.type]:
                return item.name if names.count(item.name) == 1 else None
        if any(source.query is level for source in sources):
            break
        level = level.parent
    return None


def _joined(source: Source) -> set[Source]:
    return _joined(source.left) | _joined(source.right) if isinstance(source, JoinSource) else {source}


def _check_lateral(item: NamespaceItem, position: int) -> None:
    if item.lateral_only and not item.lateral_ok:
        raise SqlError(
            "42P10",
            f'invalid reference to FROM-clause entry for table "{item.name}"',
            detail="The combining JOIN type must be INNER or LEFT for a LATERAL reference.",
            position=position,
        )


def system_column(item: NamespaceItem, name: str, position: int) -> logical.Expression | None:
    """Bind a system column (ctid, xmin, tableoid, …), or return None if the item has no such column."""
    if name not in SYSTEM_COLUMNS or (isinstance(item.source, TableSource) and item.source.view_plan is not None):
        return None
    if item.source is not None and name != "tableoid" and item.source.query.kind == "MERGE WHEN":
        message = f'cannot use system column "{name}" in MERGE WHEN condition'
        raise SqlError("42P10", message, position=position)
    if item.source is not None and item.source.privileges is not None:
        item.source.privileges.select(SYSTEM_COLUMNS[name][0])

    # A stored table. Its scan supplies the column, except where the row is one that the statement writes.
    if name == "tableoid" and item.source is not None and item.source.written_partition is not None:
        return replace(item.source.written_partition, position=position)
    if isinstance(item.source, TableSource):
        if name == "ctid" and item.source.privileges is not None:
            item.source.require_row_keys(with_contents=True)
        item.source.query.binding.needs_plan_checks |= name == "xmin"
        if name == "xmax" and item.source.written_xmax is not None:
            return replace(item.source.written_xmax, position=position)
        if item.source.yields(SYSTEM_COLUMNS[name][0]):
            return reference(item.source.use(SYSTEM_COLUMNS[name][0]), position)
        if name == "tableoid":
            return logical.Constant(type=oids.OID, value=item.source.table.oid, position=position)
        raise not_written_yet(name, position)

    # A system catalog has them too, but its rows have no address.
    if isinstance(item.source, VirtualSource) and item.source.relation.is_table:
        if name == "ctid":
            raise unsupported("system column ctid of a system catalog or a sequence", position=position)
        return reference(item.source.use(SYSTEM_COLUMNS[name][0]), position)

    # A row that is not read from a table, as in RETURNING or a constraint, has only what is known without storage.
    if name == "tableoid" and item.relation_oid and isinstance(item.source, RowSource):
        if item.source.query.kind in ("CHECK", "GENERATED AS"):  # A copy or a dump would keep this table's OID.
            raise unsupported("tableoid in a CHECK constraint or a generated column", position=position)
        if item.source.is_partitioned:
            raise not_written_yet(name, position)
        return logical.Constant(type=oids.OID, value=item.relation_oid, position=position)
    if isinstance(item.source, RowSource) and item.source.privileges is not None:
        if name == "xmax" and item.source.xmax is not None:
            return reference(item.source.xmax, position)
        raise not_written_yet(name, position)
    if isinstance(item.source, RowSource) and item.source.query.kind == "POLICY":
        raise unsupported(f"system column {name} of a policy's row", position=position)
    return None


def not_written_yet(name: str, position: int) -> SqlError:
    """Build the 0A000 error for a system column whose value is not known until COMMIT."""
    return unsupported(f"system column {name} of a row that the statement writes", position=position)


def find_item(query: Query, schema: str | None, name: str, position: int) -> tuple[NamespaceItem, Query] | None:
    """Return the FROM item that a qualifier names and its query level, or None.

    Raises 42P09 if the name is ambiguous.
    """
    level: Query | None = query
    while level is not None:
        found: NamespaceItem | None = None
        for item in level.namespace:
            if not item.relation_visible or (item.lateral_only and not level.lateral_active):
                continue
            if item.name != name or (schema is not None and item.schema != schema):
                continue
            if found is not None:
                raise SqlError("42P09", f'table reference "{name}" is ambiguous', position=position)
            found = item
        if found is not None:
            _check_lateral(found, position)
            return found, level
        level = level.parent
    return None


def item_column(item: NamespaceItem, name: str, position: int) -> logical.Expression | None:
    """Bind column `name` of a FROM item, or return None if it has none. Raise 42702 if ambiguous."""
    found: ScopeColumn | None = None
    for column in item.columns:
        if column.name == name:
            if found is not None:
                raise SqlError("42702", f'column reference "{name}" is ambiguous', position=position)
            found = column
    if found is not None:
        return found.reference(position)
    return system_column(item, name, position)


def whole_row(query: Query, item: NamespaceItem, position: int) -> logical.Expression:
    """Build a whole-row reference, which is NULL if an outer join found no row."""
    if item.scalar:
        return item.columns[0].reference(position)
    source = item.source or item.join
    named = set(source.named) if isinstance(source, TableSource) else set()
    fields = set(query.binding.row_fields)
    columns = [column.reference(position) for column in item.columns]
    query.binding.row_fields = fields  # The whole row depends on none of its columns.
    row_type = oids.RECORD
    names = tuple([column.name for column in item.columns])
    if isinstance(source, TableSource):
        source.named = named
        # A table's row uses the field names of its row type, regardless of column aliases.
        row_type = source.table.type or oids.RECORD
        names = tuple([column.name for column in source.table.columns if not column.dropped])
    elif isinstance(source, RowSource):
        row_type = source.row_type
    elif isinstance(source, FunctionSource) and source.row_type != oids.RECORD:
        row_type, names = source.row_type, tuple([column.name for column in source.plan.columns])
    typmods = tuple([column.typmod for column in columns])
    collations = row_collations(query.binding, columns) if row_type == oids.RECORD else ()
    row = logical.RowConstructor(
        type=row_type, fields=tuple(columns), names=names, collations=collations, typmods=typmods, position=position
    )
    if source is None or not source.nullable:
        return row
    missing: logical.Expression
    if isinstance(source, TableSource):
        missing = logical.NullTest(type=oids.BOOL, operand=reference(source.use(logical.TABLEOID)), negated=False)
    elif isinstance(source, PlanSource | JoinSource | RowSource):
        missing = logical.NullTest(type=oids.BOOL, operand=reference(source.match_marker()), negated=False)
    else:  # a real row of a virtual relation is never entirely NULL
        missing = logical.NullTest(type=oids.BOOL, operand=row, negated=False, row=True)
    return logical.CaseExpression(
        type=row_type,
        operand=None,
        branches=((missing, logical.Constant(type=row_type, value=None)),),
        otherwise=row,
        position=position,
    )


def check_conflicts(left: Sequence[NamespaceItem], right: Sequence[NamespaceItem]) -> None:
    """Raise 42712 if two FROM items of one query level have the same name."""
    for one in left:
        if not one.relation_visible:
            continue
        for other in right:
            if other.relation_visible and other.name == one.name:
                both_plain = one.schema is not None and other.schema is not None
                if both_plain and one.relation_oid and other.relation_oid and one.relation_oid != other.relation_oid:
                    continue  # s1.t and s2.t without aliases are distinguished by schema
                raise SqlError("42712", f'table name "{one.name}" specified more than once')


def set_lateral(items: Sequence[NamespaceItem], only: bool, usable: bool) -> None:
    """Set whether the items are visible `only` to LATERAL items, and whether those may use them."""
    for item in items:
        item.lateral_only = only
        item.lateral_ok = usable


def missing_column(query: Query, name: str, relation: str | None, position: int) -> SqlError:
    """Build the 42703 error for an unknown column, with PostgreSQL's hint about similar names."""
    if relation is not None:
        message = f"column {relation}.{name} does not exist"
    else:
        message = f'column "{name}" does not exist'
    return SqlError("42703", message, position=position, hint=_similar_columns(query, name, relation))


def _similar_columns(query: Query, name: str, relation: str | None) -> str | None:
    best: list[tuple[str, str]] = []
    distance_max = 3
    level: Query | None = query
    while level is not None:
        for item in level.namespace:
            if item.name is None or item.source is None:
                continue
            penalty = 0
            if relation is not None:
                penalty = _distance(relation, item.name)
            for column in item.columns:
                distance = penalty + _distance(name, column.name)
                if distance > len(name) // 2 or distance > distance_max:
                    continue
                if distance < distance_max:
                    best, distance_max = [], distance
                best.append((item.name, column.name))
        level = level.parent
    guesses = " or ".join([f'the column "{table}.{column}"' for table, column in best])
    return f"Perhaps you meant to reference {guesses}." if len(best) in (1, 2) else None


def _distance(source: str, target: str) -> int:
    """Return the Levenshtein distance, with a cost of 1 for each edit."""
    if source == target:
        return 0
    previous = list(range(len(target) + 1))
    for row, left in enumerate(source, 1):
        current = [row]
        for place, right in enumerate(target, 1):
            current.append(min(previous[place] + 1, current[place - 1] + 1, previous[place - 1] + (left != right)))
        previous = current
    return previous[-1]


def missing_relation(query: Query, name: str, position: int) -> SqlError:
    """Build the 42P01 error for an unknown qualifier, with PostgreSQL's hints about hidden FROM items."""
    level: Query | None = query
    while level is not None:
        for source in level.sources:
            table_name = source.relation_name
            if source.alias != name and table_name != name:
                continue
            detail = hint = None
            visible = [item for item in level.namespace if item.source is source]
            if source.alias != name and any(item.relation_visible for item in visible):
                hint = f'Perhaps you meant to reference the table alias "{source.alias}".'
            else:
                detail = (
                    f'There is an entry for table "{name}", but it cannot be referenced from this part of the query.'
                )
                if any(item.lateral_only for item in visible):
                    hint = "To reference that table, you must mark this subquery with LATERAL."
            return SqlError(
                "42P01",
                f'invalid reference to FROM-clause entry for table "{name}"',
                detail=detail,
                hint=hint,
                position=position,
            )
        level = level.parent
    return SqlError("42P01", f'missing FROM-clause entry for table "{name}"', position=position)
