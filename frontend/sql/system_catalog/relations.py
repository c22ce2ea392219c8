"""pg_class, pg_attribute and the catalogs of defaults, indexes, constraints, sequences, rules, namespaces and comments.

The system relations are listed too. Their rows come from PostgreSQL's built-in catalog data and are prepared once.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple

from frontend.access.privileges import builtin_access
from frontend.builtin import catalog_rows
from frontend.builtin.extensions import EXTENSION_CLASSES, EXTENSION_METHODS, ExtensionClass
from frontend.builtin.procs import operator_named, type_named
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.definitions import casts_of, parse_query
from frontend.sql.binder.queries import bind_query
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import Types
from frontend.sql.deparse.stored_text import shown
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.object_ddl import acl_texts
from frontend.sql.system_catalog.registry import Objects, Row, VirtualRelation, rows_by_object, rows_of
from frontend.types import oids
from frontend.types.arrays import AnyArray
from frontend.types.casts import is_binary_coercible, is_preferred
from frontend.types.registry import is_known_type, like_built_in
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    SPATIAL_CLASSES,
    SYS_SCHEMA_OID,
    TRAITS,
    AnyView,
    CatalogObject,
    Column,
    CompositeType,
    Constraint,
    Database,
    Domain,
    Extension,
    Index,
    KeyPart,
    MaterializedView,
    Role,
    Schema,
    Table,
    View,
    is_temporary,
)
from storage.catalog.objects import Sequence as SequenceRecord
from storage.catalog.partitions import inherited_from, parents_of, partitions_of
from storage.catalog.references import written_text
from storage.catalog.type_oids import element_of, form_of, holds_labels
from storage.encoding.rows import encode_value, table_decoder

CLASS_OID = 1259
CONSTRAINT_OID = 2606
NAMESPACE_OID = 2615
AUTHID_OID = 1260
ATTRDEF_OID = 2604
REWRITE_OID = 2618
POLICY_OID = 3256
TRIGGER_OID = 2620
PUBLICATION_OID = 6104
PUBLICATION_REL_OID = 6106
PUBLICATION_NAMESPACE_OID = 6237
COLLATION_OID = 3456
TYPE_OID = 1247
PROC_OID = 1255
INT4_ARRAY_OID = 1007
EXTENSION_OID = 3079
HEAP = 2
ACCESS_METHODS = {"btree": 403, "hash": 405, "gist": 783, "gin": 2742, "brin": 3580, "spgist": 4000} | {
    name: oid for name, (_, oid) in EXTENSION_METHODS.items()
}
"""The OID of each access method in pg_am."""
ACCESS_METHOD_OID = 2601
CAST_OID = 2605
OPERATOR_OID = 2617
OPERATOR_CLASS_OID = 2616
OPERATOR_FAMILY_OID = 2753

# Objects without their own catalog record get OIDs in the upper half of the OID space, derived from their parent's OID.
_DEFAULT_BASE = 0x80000000
_RULE_BASE = 0xC0000000
_COLUMNS_MAX = 1600


def class_of(item: CatalogObject) -> int:
    """Return the OID of the system relation that lists objects of this kind."""
    relation = registry.find("pg_catalog", TRAITS[type(item)].system_catalog)
    assert relation is not None
    return relation.oid


def default_oid(table_oid: int, number: int) -> int:
    """Return the pg_attrdef.oid of a column's default."""
    return _DEFAULT_BASE + (table_oid * _COLUMNS_MAX + number) % 0x40000000


def rule_oid(view_oid: int) -> int:
    """Return the pg_rewrite.oid of a view's _RETURN rule."""
    return _RULE_BASE + view_oid % 0x3FFFFFFF


class TypeLayout(NamedTuple):
    """The properties of a column's type that pg_attribute duplicates from pg_type."""

    length: int
    by_value: bool
    alignment: str
    storage: str
    collation: int


@cache
def _layouts() -> dict[int, TypeLayout]:
    return {
        row[0]: TypeLayout(row[4], row[5], row[22], row[23], row[28]) for row in catalog_rows.builtin_rows("pg_type")
    }


_ROW_LAYOUT = TypeLayout(-1, False, "d", "x", 0)
_LABEL_LAYOUT = TypeLayout(4, True, "i", "p", 0)


def layout_of(type_oid: int) -> TypeLayout:
    """Return the storage layout of a type's values. All row types and their arrays share one layout."""
    if holds_labels(type_oid):
        return _LABEL_LAYOUT
    if holds_labels(element_of(type_oid)):
        return _layouts()[INT4_ARRAY_OID]
    return _layouts().get(form_of(type_oid), _ROW_LAYOUT)


def with_changed_acls(catalog: Catalog, kind: str, rows: Sequence[Row], place: int) -> Iterator[Row]:
    """Yield rows about built-in objects, with ACLs replaced where GRANT or REVOKE has changed them.

    Each row must have the object's OID in its first column and the ACL at index `place`.
    """
    changed = {item.oid: acl_texts(catalog, item.acl) for item in catalog.database.builtin_acls if item.kind == kind}
    for row in rows:
        yield (*row[:place], changed[row[0]], *row[place + 1 :]) if row[0] in changed else row


# ── pg_class ────────────────────────────────────────────────────────────────────────────────────────────────────────

BOUND_PREFIX = "{PARTITIONBOUNDSPEC :partition "
"""relpartbound only names the partition, because the text of its bound depends on the settings of the session."""

_RELACL = 30
_RELTUPLES = 10
_RELPAGES = 9


def _with_statistics(row: Row, context: Context) -> Row:
    """Return a pg_class row with the row count of the last ANALYZE and the table's page count filled in."""
    if row[0] < oids.FIRST_USER_OID or row[16] not in "rm":
        return row
    table = context.catalog.objects.get(row[0])
    if not isinstance(table, Table):
        return row
    count = context.system.row_count(table)
    if count < 0:
        return row
    pages = (context.system.estimate_bytes(table) + 8191) // 8192
    return (*row[:_RELPAGES], pages, float(count), *row[_RELTUPLES + 1 :])


def _persistence(catalog: Catalog, item: Table | View | Index | SequenceRecord | CompositeType) -> str:
    """Return relpersistence: "p" (permanent), "u" (unlogged) or "t" (temporary). An index has its table's."""
    if is_temporary(item.oid):
        return "t"
    if isinstance(item, Index):
        item = catalog.table(item.table)
    return "u" if not isinstance(item, View | Index | CompositeType) and item.unlogged else "p"


def _class_row(catalog: Catalog, item: Table | View | Index | SequenceRecord | CompositeType) -> Row:
    """Return the pg_class row of a relation."""
    # Each kind overrides the defaults of the columns that apply to it. `kind` is relkind, and `width` is relnatts.
    method = storage = row_type = checks = 0
    has_index = has_triggers = False
    options: dict[str, str] = {}
    row_security, replica_identity, populated = (False, False), "n", True
    match item:
        case Table():
            kind, method, storage, row_type, width = "r", HEAP, item.storage, item.type, len(item.columns)
            has_index, options, replica_identity = bool(item.indexes), item.options, item.replica_identity
            if isinstance(item, MaterializedView):
                kind, populated = "m", item.populated
            else:
                kinds = [constraint.kind for constraint in item.constraints]
                checks, has_triggers = kinds.count("c"), bool("f" in kinds or item.referenced_by or item.triggers)
                row_security = item.row_security, item.row_security_forced
        case View():
            kind, row_type, width, has_triggers = "v", item.type, len(item.columns), bool(item.triggers)
            options = item.options | ({"check_option": item.check_option} if item.check_option else {})
        case Index():
            kind, method, storage = "i", ACCESS_METHODS[item.method], item.oid
            width, options = len(item.key) + len(item.include), item.options
        case SequenceRecord():
            kind, storage, width = "S", item.oid, 3  # last_value, log_cnt and is_called
        case CompositeType():
            kind, row_type, width = "c", item.oid, len(item.attributes)

    # A partitioned table (p) and its indexes (I) have no storage of their own.
    oid, acl = (item.relation, None) if isinstance(item, CompositeType) else (item.oid, item.acl)
    is_partition = isinstance(item, Table | Index) and bool(item.parent)
    table = catalog.table(item.table) if isinstance(item, Index) else item
    has_partitions = isinstance(item, Table) and bool(item.partitions or item.children)
    if isinstance(table, Table) and table.partition_key is not None:
        kind, method, storage = ("p", 0, 0) if item is table else ("I", method, 0)
        has_partitions = has_partitions or any(
            catalog.index(index).parent == oid for each in partitions_of(catalog, table) for index in each.indexes
        )

    # reltuples is -1 for a table that has not been analyzed. A sequence is one row on one page.
    if kind == "S":
        pages, tuples = 1, 1.0
    else:
        pages, tuples = 0, 0.0 if kind in "viIc" else -1.0
    return (
        oid, item.name, item.schema, row_type, 0, item.owner, method, storage, 0,
        pages, tuples, 0, 0, has_index, False,
        _persistence(catalog, item), kind, width, checks, kind in "vm", has_triggers, has_partitions, *row_security,
        populated, replica_identity, is_partition, 0, 0, 0, acl_texts(catalog, acl),
        [f"{name}={value}" for name, value in options.items() if not name.startswith("toast.")] or None,
        f"{BOUND_PREFIX}{oid}}}" if is_partition and item is table else None, 0,
    )  # fmt: skip


@rows_by_object("pg_catalog", "pg_class", keys=("oid", "relname"), overlay=_with_statistics)
def _pg_class(context: Context, objects: Objects) -> Iterator[Row]:
    yield from with_changed_acls(context.catalog, "relation", catalog_rows.system_class_rows(), _RELACL)
    for relation in objects:
        if isinstance(relation, VirtualRelation) and relation.schema == "sys":
            yield (
                relation.oid, relation.name, SYS_SCHEMA_OID, 0, 0, BOOTSTRAP_ROLE_OID, 0, 0, 0, 0, 0.0, 0, 0, False,
                False, "p", "v", len(relation.columns), 0, False, False, False, False, False, True, "n", False, 0, 0, 0,
                acl_texts(context.catalog, builtin_access(context.catalog, "relation", relation.oid).acl),
                None, None, 0,
            )  # fmt: skip
    for item in objects:
        if isinstance(item, Table | View | Index | SequenceRecord | CompositeType):
            yield _class_row(context.catalog, item)


# ── pg_attribute ────────────────────────────────────────────────────────────────────────────────────────────────────


def _attribute(relation: int, name: str, type_oid: int, number: int, typmod: int = -1, **fields: Any) -> Row:
    """Return the pg_attribute row of a column that has no record in the catalog. `fields` are those of `Column`."""
    fields["collation"] = layout_of(type_oid).collation
    return _column_row(relation, Column(number=number, name=name, type=type_oid, typmod=typmod, **fields), None)


def _column_row(relation: int, column: Column, acl: list[str] | None, is_local: bool = True, parents: int = 0) -> Row:
    layout, dropped = layout_of(column.type), column.dropped
    missing = None
    if column.missing is not None and not dropped:
        missing = AnyArray(table_decoder([column])(encode_value([])), column.type)
    return (
        relation, column.name, 0 if dropped else column.type, layout.length, column.number, -1, column.typmod,
        int(_is_array(column.type)), layout.by_value, layout.alignment, column.stored or layout.storage,
        column.compressed, column.not_null, column.default is not None, missing is not None,
        column.identity, "v" if column.is_virtual else "s" * column.generated, dropped, is_local, parents,
        0 if dropped else column.statistics_target, column.collation, acl,
        [f"{option}={value}" for option, value in column.options.items()] if column.options else None, None, missing,
    )  # fmt: skip


@cache
def _array_types() -> frozenset[int]:
    return frozenset(row[0] for row in catalog_rows.builtin_rows("pg_type") if row[7] == "A" and row[4] == -1)


def _is_array(type_oid: int) -> bool:
    return element_of(type_oid) != 0 or (type_oid in _array_types() and type_oid not in (22, 30))


# (name, type, number) of the system columns, in pg_attribute's order.
_SYSTEM_ATTRIBUTES = (
    ("tableoid", 26, -6),
    ("cmax", 29, -5),
    ("xmax", 28, -4),
    ("cmin", 29, -3),
    ("xmin", 28, -2),
    ("ctid", 27, -1),
)


def _system_attributes(relation: int) -> Iterator[Row]:
    for name, type_oid, number in _SYSTEM_ATTRIBUTES:
        yield _attribute(relation, name, type_oid, number, not_null=True, statistics_target=0)


@cache
def _system_relation_attributes(relation: VirtualRelation) -> list[Row]:
    rows = list(_system_attributes(relation.oid)) if relation.is_table else []
    for number, (name, type_oid, typmod) in enumerate(relation.columns, 1):
        rows.append(_attribute(relation.oid, name, type_oid, number, typmod, not_null=relation.not_null[number - 1]))
    return rows


def _columns(
    catalog: Catalog, relation: int, columns: Sequence[Column], parents: Sequence[Table] = ()
) -> Iterator[Row]:
    counts = Counter([each.name for parent in parents for each in parent.columns if not each.dropped])
    is_partition = any(parent.partition_key for parent in parents)
    for column in columns:
        is_local = column.dropped or (column.is_local and not is_partition)
        yield _column_row(relation, column, acl_texts(catalog, column.acl), is_local, counts[column.name])


def key_column_name(table: Table, part: KeyPart, used: Sequence[str]) -> str:
    """Return an index attribute's name: its column's name, or else a function name or expr, expr1 and so on."""
    if part.number:
        return table.columns[part.number - 1].name
    text = written_text(part.expression or "")
    head = text.split("(", 1)[0]
    base = head if head.isidentifier() and "(" in text else "expr"
    name, suffix = base, 0
    while name in used:
        suffix += 1
        name = f"{base}{suffix}"
    return name


@rows_by_object("pg_catalog", "pg_attribute", keys=("attrelid",))
def _pg_attribute(context: Context, objects: Objects) -> Iterator[Row]:
    catalog = context.catalog
    for item in objects:
        match item:
            case VirtualRelation():
                yield from _system_relation_attributes(item)
            case Table():
                yield from _system_attributes(item.oid)
                yield from _columns(catalog, item.oid, item.columns, parents_of(catalog, item))
            case View():
                yield from _columns(catalog, item.oid, item.columns)
            case CompositeType():
                yield from _columns(catalog, item.relation, item.attributes)
            case Index():
                table = catalog.table(item.table)
                used: list[str] = []
                for number, part in enumerate(item.key, 1):
                    name = key_column_name(table, part, used)
                    used.append(name)
                    yield _attribute(item.oid, name, part.type, number, part.typmod)
                for number, included in enumerate(item.include, len(item.key) + 1):
                    column = table.columns[included - 1]
                    yield _attribute(item.oid, column.name, column.type, number, column.typmod)
            case SequenceRecord():
                yield from _system_attributes(item.oid)
                yield _attribute(item.oid, "last_value", 20, 1, not_null=True)
                yield _attribute(item.oid, "log_cnt", 20, 2, not_null=True)
                yield _attribute(item.oid, "is_called", 16, 3, not_null=True)


@rows_by_object("pg_catalog", "pg_attrdef", keys=("adrelid",))
def _pg_attrdef(context: Context, objects: Objects) -> Iterator[Row]:
    for item in objects:
        if isinstance(item, Table | View):
            for column in item.columns:
                if column.default is not None and not column.dropped:
                    yield (
                        default_oid(item.oid, column.number),
                        item.oid,
                        column.number,
                        shown(context.catalog, column.default),
                    )


# ── pg_index, pg_constraint ─────────────────────────────────────────────────────────────────────────────────────────


@cache
def _operator_classes(method: str) -> tuple[dict[int, int], dict[str, int]]:
    """Return the operator class OIDs of an access method, as (default classes by type, all classes by name)."""
    by_type: dict[int, int] = {}
    by_name: dict[str, int] = {}
    for row in catalog_rows.builtin_rows("pg_opclass"):
        if row[1] == ACCESS_METHODS[method]:
            by_name[row[2]] = row[0]
            if row[7]:
                by_type[row[6]] = row[0]
    return by_type, by_name


@cache
def default_operator_class(type_oid: int, method: str = "btree") -> int:
    """Return the OID of the type's default operator class for `method`, or 0 (GetDefaultOpClass)."""
    by_type, _ = _operator_classes(method)
    form = like_built_in(type_oid)
    if not holds_labels(type_oid) and is_known_type(form):
        type_oid = form
    if type_oid in by_type:
        return by_type[type_oid]
    fitting = [each for each in by_type if is_binary_coercible(type_oid, each)]
    return by_type[max(fitting, key=is_preferred)] if fitting else 0


def installed_classes(catalog: Catalog, method: str) -> list[ExtensionClass]:
    """Return the operator classes that the installed extensions have for an access method."""
    return [each for each in EXTENSION_CLASSES if each.method == method and each.extension in catalog.extensions]


def extension_class(catalog: Catalog, name: str | None, type_oid: int, method: str) -> ExtensionClass | None:
    """Return the extension's operator class with this name, or for None the type's default. Return None if built in."""
    classes = installed_classes(catalog, method)
    if name is not None or not classes:
        return next((each for each in classes if each.name == name), None)
    base = Types(catalog).base(type_oid)[0]
    defaults = {type_named(each.type): each for each in classes if each.is_default}
    if base in defaults or default_operator_class(base, method):
        return defaults.get(base)
    fitting = [each for each in defaults if is_binary_coercible(base, each)]
    return defaults[max(fitting, key=is_preferred)] if fitting else None


def operator_class_oid(catalog: Catalog, part: KeyPart, method: str) -> int:
    """Return the OID of an index key column's operator class."""
    if (found := extension_class(catalog, part.operator_class, part.type, method)) is not None:
        return found.oid
    if part.operator_class:
        return _operator_classes(method)[1][part.operator_class]
    # Earlier releases let btree_gin and btree_gist index every type that has an order.
    return default_operator_class(part.type, method) or default_operator_class(part.type)


def operator_family_name(catalog: Catalog, part: KeyPart, method: str) -> str:
    """Return the name of the family of an index key column's operator class."""
    oid = operator_class_oid(catalog, part, method)
    own = [row for _, row in extension_operator_classes(catalog)]
    family = next(row[5] for row in (*catalog_rows.builtin_rows("pg_opclass"), *own) if row[0] == oid)
    return str(next(row[2] for row in (*catalog_rows.builtin_rows("pg_opfamily"), *own) if row[0] == family))


def extension_operator_classes(catalog: Catalog) -> Iterator[tuple[Extension, Row]]:
    """Yield (extension, pg_opclass row) for the operator classes of installed extensions."""
    for each in EXTENSION_CLASSES:
        if (extension := catalog.extensions.get(each.extension)) is not None:
            key_type = oids.INT4 if each.extension == "pg_trgm" else 0
            own = each.oid, type_named(each.type), each.is_default, key_type
            yield extension, (each.oid, ACCESS_METHODS[each.method], each.name, extension.schema, extension.owner, *own)


@rows_of("pg_catalog", "pg_opclass")
def _pg_opclass(context: Context) -> Iterator[Row]:
    yield from catalog_rows.builtin_rows("pg_opclass")
    for _, row in extension_operator_classes(context.catalog):
        yield row


@rows_of("pg_catalog", "pg_opfamily")
def _pg_opfamily(context: Context) -> Iterator[Row]:
    yield from catalog_rows.builtin_rows("pg_opfamily")
    for _, row in extension_operator_classes(context.catalog):
        yield row[:5]


def key_collation(table: Table, part: KeyPart) -> int:
    """Return the OID of the collation of one part of an index key or partition key, or 0 if it has none."""
    return part.collation or (
        table.columns[part.number - 1].collation if part.number else layout_of(part.type).collation
    )


@rows_by_object("pg_catalog", "pg_index", keys=("indexrelid", "indrelid"))
def _pg_index(context: Context, objects: Objects) -> Iterator[Row]:
    catalog = context.catalog
    for item in objects:
        if not isinstance(item, Index):
            continue
        table = catalog.table(item.table)
        constraint = next((each for each in table.constraints if each.oid == item.constraint), None)
        collations = [key_collation(table, part) for part in item.key]
        yield (
            item.oid,
            item.table,
            len(item.key) + len(item.include),
            len(item.key),
            item.unique or bool(item.temporal_key),
            item.nulls_not_distinct,
            item.is_declared_primary,
            bool(item.operators),
            constraint is None or not constraint.deferrable,  # indimmediate
            table.clustered_on == item.oid,
            item.valid,
            False,  # indcheckxmin
            item.is_maintained,  # indisready
            True,  # indislive
            table.replica_index == item.oid,
            [*(part.number for part in item.key), *item.include],  # indkey, with 0 for an expression
            collations,
            [operator_class_oid(catalog, part, item.method) for part in item.key],
            [(1 if part.descending else 0) | (2 if part.nulls_first else 0) for part in item.key],  # indoption
            shown(catalog, *[part.expression for part in item.key]),
            shown(catalog, item.predicate),
        )


def _operator(name: str, part: KeyPart) -> int:
    """Return the OID of the built-in operator that compares two values of a key part, or 0 if there is none."""
    classes = {row[0]: row[6] for row in catalog_rows.builtin_rows("pg_opclass")}
    operand = SPATIAL_CLASSES.get(part.operator_class or "") or classes.get(
        default_operator_class(part.type), part.type
    )
    operator = operator_named(name, operand, operand)
    return 0 if operator is None else operator.oid


def _equality(left: int, right: int) -> int:
    text = (25, 1043)
    left = 25 if left in text else left
    right = 25 if right in text else right
    operator = operator_named("=", left, right) or operator_named("=", left, left)
    if operator is None and _is_array(left):
        operator = operator_named("=", 2277, 2277)
    return 0 if operator is None else operator.oid


@rows_by_object("pg_catalog", "pg_constraint", keys=("conrelid",))
def _pg_constraint(context: Context, objects: Objects) -> Iterator[Row]:
    catalog = context.catalog
    for item in objects:
        if isinstance(item, Table | Domain):
            for constraint in item.all_constraints if isinstance(item, Table) else item.constraints:
                yield _constraint_row(catalog, item, constraint)


def _is_partitioned(table: Table | Domain, constraint: Constraint) -> bool:
    return isinstance(table, Table) and table.partition_key is not None and constraint.kind == "f"


def _constraint_row(catalog: Catalog, table: Table | Domain, constraint: Constraint) -> Row:
    """Return the pg_constraint row of a constraint of a table or domain."""
    is_foreign = constraint.kind == "f"
    keys: list[int] | None = list(constraint.columns)
    primary_foreign = primary = foreign = operators = None

    # An exclusion constraint has its columns and operators in its index.
    if constraint.kind == "x":
        index = catalog.index(constraint.index)
        keys = [part.number for part in index.key]
        operators = [_operator(name, part) for name, part in zip(index.operators, index.key, strict=True)]

    # A foreign key has three equality operators per column: parent with child, parent with parent, and child with
    # child.
    if is_foreign:
        assert isinstance(table, Table)
        target = catalog.table(constraint.foreign_table)
        pairs = [
            (target.columns[referenced - 1].type, table.columns[number - 1].type)
            for referenced, number in zip(constraint.foreign_columns, constraint.columns, strict=True)
        ]
        primary_foreign = [_equality(left, right) for left, right in pairs]
        primary = [_equality(left, left) for left, _ in pairs]
        foreign = [_equality(right, right) for _, right in pairs]
    match_type = "f" if constraint.match_full else "s"

    return (
        constraint.oid,
        constraint.name,
        table.schema,
        constraint.kind,
        constraint.deferrable,
        constraint.initially_deferred,
        constraint.validated,
        table.oid if isinstance(table, Table) else 0,
        table.oid if isinstance(table, Domain) else 0,
        constraint.index,
        0 if constraint.kind == "c" else constraint.parent,  # conparentid, which PostgreSQL does not set for checks
        constraint.foreign_table,
        constraint.on_update if is_foreign else " ",
        constraint.on_delete if is_foreign else " ",
        match_type if is_foreign else " ",
        constraint.is_local and not constraint.parent,
        len(inherited_from(catalog, table, constraint)) if isinstance(table, Table) else 0,
        # connoinherit: checks are inherited by default, and other constraints only among partitions.
        not constraint.is_detached_copy
        and (
            constraint.no_inherit
            or (constraint.kind != "c" and not constraint.parent and not _is_partitioned(table, constraint))
        ),
        keys or None,
        list(constraint.foreign_columns) if is_foreign else None,
        primary_foreign,
        primary,
        foreign,
        list(constraint.on_delete_columns) or None,
        operators,
        shown(catalog, constraint.expression),
        constraint.enforced,
        constraint.has_period or (constraint.kind == "x" and bool(catalog.index(constraint.index).temporal_key)),
    )


# ── sequences, rules, namespaces, comments ──────────────────────────────────────────────────────────────────────────


@rows_of("pg_catalog", "pg_sequence")
def _pg_sequence(context: Context) -> Iterator[Row]:
    for item in context.catalog.all_of(SequenceRecord):
        yield (item.oid, item.type, item.start, item.increment, item.maximum, item.minimum, item.cache, item.cycle)


_TOKEN_ESCAPES = re.compile(r'[ \n\t(){}\\]|^[<"0-9]|^[+-](?=[0-9.])')
"""Matches the characters that must be escaped with a backslash in a name inside a node tree."""


def _query_tree(context: Context, view: AnyView) -> str:
    """Return a view's pg_rewrite.ev_action: a node tree with only the target list and each column's origin."""
    binding = StatementBinding(context.catalog, (), registry, context)
    binding.row_security = False
    try:
        with binding.inside_view(view.name):
            binding.casts = casts_of(context.catalog, view.query)
            targets = bind_query(binding, binding.stored(view.query, parse_query), None).finish().columns
    except SqlError:
        return "<>"  # An unreadable view, such as a circular one, must not make pg_rewrite unreadable.
    entries = []
    for column, target in zip(view.columns, targets, strict=True):
        name = _TOKEN_ESCAPES.sub(r"\\\g<0>", column.name)
        entries.append(
            f"{{TARGETENTRY :resno {column.number} :resname {name} :resorigtbl {target.table} "
            f":resorigcol {target.attribute} :resjunk false}}"
        )
    listed = f"({' '.join(entries)})" if entries else "<>"
    return f"({{QUERY :commandType 1 :targetList {listed} :override 0}})"


@rows_by_object("pg_catalog", "pg_rewrite", keys=("ev_class",))
def _pg_rewrite(context: Context, objects: Objects) -> Iterator[Row]:
    for item in objects:
        if isinstance(item, AnyView):
            yield (rule_oid(item.oid), "_RETURN", item.oid, "1", "O", True, "<>", _query_tree(context, item))


@rows_of("pg_catalog", "pg_namespace")
def _pg_namespace(context: Context) -> Iterator[Row]:
    usage = ["postgres=UC/postgres", "=U/postgres"]
    system = [(oid, name, BOOTSTRAP_ROLE_OID, usage) for name, oid in registry.SYSTEM_SCHEMAS.items()]
    yield from with_changed_acls(context.catalog, "schema", system, 3)
    for item in context.catalog.all_of(Schema):
        yield (item.oid, item.name, item.owner, acl_texts(context.catalog, item.acl))


@rows_of("pg_catalog", "pg_description")
def _pg_description(context: Context) -> Iterator[Row]:
    for item in context.catalog.objects.values():
        if isinstance(item, Role | Database):  # Their comments are in pg_shdescription.
            continue
        if item.comment is not None:
            yield (item.oid, class_of(item), 0, item.comment)

        # A column is addressed by its relation and number. The other parts have OIDs of their own.
        if isinstance(item, Table | View | CompositeType):
            columns, oid = (
                (item.attributes, item.relation) if isinstance(item, CompositeType) else (item.columns, item.oid)
            )
            for column in columns:
                if column.comment is not None and not column.dropped:
                    yield (oid, CLASS_OID, column.number, column.comment)
        if isinstance(item, Table | Domain):
            for constraint in item.all_constraints if isinstance(item, Table) else item.constraints:
                if constraint.comment is not None:
                    yield (constraint.oid, CONSTRAINT_OID, 0, constraint.comment)
        for trigger in item.triggers if isinstance(item, Table | View) else ():
            if trigger.comment is not None:
                yield (trigger.oid, TRIGGER_OID, 0, trigger.comment)
        if isinstance(item, Table):
            for policy in item.policies:
                if policy.comment is not None:
                    yield (policy.oid, POLICY_OID, 0, policy.comment)


@rows_of("pg_catalog", "pg_shdescription")
def _pg_shdescription(context: Context) -> Iterator[Row]:
    for item in context.catalog.objects.values():
        if isinstance(item, Role | Database) and item.comment is not None:
            yield (item.oid, class_of(item), item.comment)
