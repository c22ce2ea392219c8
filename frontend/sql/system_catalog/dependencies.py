"""pg_depend and pg_shdepend, derived from catalog records. pg_dump, \\d and ORMs use them to find related objects."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.access.acl import PUBLIC, Acl
from frontend.builtin.procs import proc_by_oid
from frontend.evaluation.context import Context, plain_context
from frontend.sql.binder.references import known_references
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.initial_objects import default_acl_oid, extension_members
from frontend.sql.system_catalog.publications import needed_columns
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.relations import (
    ATTRDEF_OID,
    AUTHID_OID,
    CLASS_OID,
    COLLATION_OID,
    CONSTRAINT_OID,
    NAMESPACE_OID,
    POLICY_OID,
    PROC_OID,
    PUBLICATION_NAMESPACE_OID,
    PUBLICATION_OID,
    PUBLICATION_REL_OID,
    REWRITE_OID,
    TRIGGER_OID,
    TYPE_OID,
    class_of,
    default_oid,
    rule_oid,
)
from frontend.sql.system_catalog.routines import routine_dependencies
from frontend.sql.system_catalog.text_search import text_search_dependencies
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    FIRST_USER_OID,
    CatalogObject,
    CompositeType,
    Database,
    Domain,
    EventTrigger,
    Extension,
    Index,
    MaterializedView,
    Policy,
    Publication,
    Role,
    Sequence,
    Table,
    TableAttachment,
    UserMultirange,
    UserRange,
    UserType,
    View,
)
from storage.catalog.references import SEPARATOR, definitions_of, used_oids
from storage.catalog.type_oids import array_of, is_user_type

_DEFAULT_ACL_OID = 826


@rows_of("pg_catalog", "pg_depend")
def _pg_depend(context: Context) -> Iterator[Row]:
    # A row is the dependent's (class, OID, column), the same for what it depends on, and the kind: normal (n),
    # automatic (a), internal (i), or a partition's primary (P) and secondary (S). Built-in objects need no rows.
    yield from extension_members(context)
    catalog = context.catalog
    yield from text_search_dependencies(catalog)
    yield from routine_dependencies(catalog)
    for cast in catalog.casts.values():
        used = (TYPE_OID, cast.source_type), (TYPE_OID, cast.target_type), (PROC_OID, cast.function)
        yield from [(class_of(cast), cast.oid, 0, kind, oid, 0, "n") for kind, oid in used if oid >= FIRST_USER_OID]
    for default in catalog.database.default_acls:
        if default.schema:
            yield (_DEFAULT_ACL_OID, default_acl_oid(default), 0, NAMESPACE_OID, default.schema, 0, "a")

    for item in catalog.objects.values():
        yield from dict.fromkeys(_definitions(catalog, item))
        if (schema := getattr(item, "schema", 0)) and not isinstance(item, Index):
            yield (class_of(item), item.oid, 0, NAMESPACE_OID, schema, 0, "n")
        if isinstance(item, TableAttachment):
            for number in item.numbers or (0,):
                yield (class_of(item), item.oid, 0, CLASS_OID, item.table, number, "a")
        if isinstance(item, Publication):
            yield from _publication(catalog, item)
        if isinstance(item, UserType):
            yield from _user_type(item)
        if isinstance(item, EventTrigger):
            yield (class_of(item), item.oid, 0, PROC_OID, item.function, 0, "n")
        yield from _relation(catalog, item)


def _user_type(item: UserType) -> Iterator[Row]:
    """Yield the dependencies of a type on what it is made of, and those of its array type and parts on it."""
    if array_of(item.oid):
        yield (TYPE_OID, array_of(item.oid), 0, TYPE_OID, item.oid, 0, "i")
    if isinstance(item, CompositeType):  # Its attributes are the columns of a relation in pg_class.
        yield (CLASS_OID, item.relation, 0, TYPE_OID, item.oid, 0, "i")
        for attribute in item.attributes:
            if is_user_type(attribute.type) and not attribute.dropped:
                yield (CLASS_OID, item.relation, attribute.number, TYPE_OID, attribute.type, 0, "n")
    if isinstance(item, UserMultirange):  # Like an array type, it cannot be dropped by itself.
        yield (TYPE_OID, item.oid, 0, TYPE_OID, item.range, 0, "i")
    if isinstance(item, UserRange):
        used = (TYPE_OID, item.subtype), (PROC_OID, item.difference), (COLLATION_OID, item.collation)
        yield from [(TYPE_OID, item.oid, 0, kind, oid, 0, "n") for kind, oid in used if oid >= FIRST_USER_OID]
    if isinstance(item, Domain):
        if is_user_type(item.type):
            yield (TYPE_OID, item.oid, 0, TYPE_OID, item.type, 0, "n")
        for check in item.constraints:
            yield (CONSTRAINT_OID, check.oid, 0, TYPE_OID, item.oid, 0, "a")


def _relation(catalog: Catalog, item: CatalogObject) -> Iterator[Row]:
    """Yield the dependencies of a table, view, index or sequence and of its parts. Other objects have none here."""
    if isinstance(item, Table | View):
        yield (TYPE_OID, item.array_type, 0, TYPE_OID, item.type, 0, "i")
        yield from _triggers(item)
    match item:
        case View() | MaterializedView():
            yield (TYPE_OID, item.type, 0, CLASS_OID, item.oid, 0, "i")
            yield from _columns(item)
            # In PostgreSQL, it is the view's rule that depends on what the query reads.
            rule = rule_oid(item.oid)
            yield (REWRITE_OID, rule, 0, CLASS_OID, item.oid, 0, "i")
            yield from _relations_read(REWRITE_OID, rule, item)
            for constraint in item.grouped_keys:
                yield (REWRITE_OID, rule, 0, CONSTRAINT_OID, constraint, 0, "n")
        case Table():
            yield (TYPE_OID, item.type, 0, CLASS_OID, item.oid, 0, "i")
            yield from _table(item)
        case Index():
            if item.parent:
                yield (CLASS_OID, item.oid, 0, CLASS_OID, item.parent, 0, "P")
                yield (CLASS_OID, item.oid, 0, CLASS_OID, item.table, 0, "S")
            # The index of a constraint depends on the columns only through that constraint.
            if item.constraint:
                yield (CLASS_OID, item.oid, 0, CONSTRAINT_OID, item.constraint, 0, "i")
            else:
                for number in [*(part.number for part in item.key), *item.include]:
                    yield (CLASS_OID, item.oid, 0, CLASS_OID, item.table, number, "a")
        case Sequence():
            if item.owned_by_table:
                # An identity column's sequence is internal to it. A serial column's can be dropped by itself.
                table = catalog.objects.get(item.owned_by_table)
                identity = isinstance(table, Table) and table.columns[item.owned_by_column - 1].identity
                kind = "i" if identity else "a"
                yield (CLASS_OID, item.oid, 0, CLASS_OID, item.owned_by_table, item.owned_by_column, kind)


def _definitions(catalog: Catalog, item: CatalogObject) -> Iterator[Row]:
    """Yield the dependencies on the objects that an object's stored definitions name, apart from its `depends_on`."""
    for definition in definitions_of(item):
        if SEPARATOR not in definition.stored and "." not in definition.stored:
            continue
        part, number = definition.part, definition.number
        if part == "query":
            user = REWRITE_OID, rule_oid(item.oid)
        elif part in ("default", "column"):
            user = ATTRDEF_OID, default_oid(item.oid, number)
        else:
            user = (PART_CLASSES[part], number) if number else (class_of(item), item.oid)
        references = known_references(catalog, registry, plain_context(catalog), item, definition)
        for oid in sorted(used_oids(references).difference(getattr(item, "depends_on", ()))):
            if (used := catalog.objects.get(oid)) is not None and not isinstance(used, Role | Extension):
                yield (*user, 0, class_of(used), oid, 0, "n")
            elif catalog.user_type(oid) or catalog.relation_of_type(oid):
                yield (*user, 0, TYPE_OID, oid, 0, "n")


PART_CLASSES = {
    "constraint": CONSTRAINT_OID,
    "policy": POLICY_OID,
    "trigger": TRIGGER_OID,
    "publication entry": PUBLICATION_REL_OID,
}


def _relations_read(kind: int, oid: int, reader: View | MaterializedView | Policy, own: int = 0) -> Iterator[Row]:
    """Yield the dependencies on the columns that `reader` uses, and on its other relations except `own`."""
    for relation, number in reader.column_uses:
        yield (kind, oid, 0, CLASS_OID, relation, number, "n")
    used = {own, *[relation for relation, _ in reader.column_uses]}
    for relation in reader.depends_on:
        if relation not in used:
            yield (kind, oid, 0, CLASS_OID, relation, 0, "n")


def _triggers(relation: Table | View) -> Iterator[Row]:
    for trigger in relation.triggers:
        if trigger.function >= FIRST_USER_OID or "." in proc_by_oid(trigger.function).name:
            yield (TRIGGER_OID, trigger.oid, 0, PROC_OID, trigger.function, 0, "n")
        for oid in filter(None, (relation.oid, trigger.foreign_table)):
            yield (TRIGGER_OID, trigger.oid, 0, CLASS_OID, oid, 0, "a")
        for number in sorted(trigger.columns_used):
            yield (TRIGGER_OID, trigger.oid, 0, CLASS_OID, relation.oid, number, "n")
        if trigger.parent:
            yield (TRIGGER_OID, trigger.oid, 0, TRIGGER_OID, trigger.parent, 0, "P")
            yield (TRIGGER_OID, trigger.oid, 0, CLASS_OID, relation.oid, 0, "S")
        if trigger.constraint is not None:
            yield (CONSTRAINT_OID, trigger.constraint.oid, 0, TRIGGER_OID, trigger.oid, 0, "i")


def _columns(relation: Table | View) -> Iterator[Row]:
    for column in relation.columns:
        if column.default is not None and not column.dropped:
            oid = default_oid(relation.oid, column.number)
            yield (ATTRDEF_OID, oid, 0, CLASS_OID, relation.oid, column.number, "i" if column.generated else "a")
        if is_user_type(column.type) and not column.dropped:
            yield (CLASS_OID, relation.oid, column.number, TYPE_OID, column.type, 0, "n")
        if column.collation >= FIRST_USER_OID and not column.dropped:
            yield (CLASS_OID, relation.oid, column.number, COLLATION_OID, column.collation, 0, "n")


def _table(table: Table) -> Iterator[Row]:
    yield from _columns(table)
    if table.parent:
        yield (CLASS_OID, table.oid, 0, CLASS_OID, table.parent, 0, "a")
    for policy in table.policies:
        yield (POLICY_OID, policy.oid, 0, CLASS_OID, table.oid, 0, "a")
        yield from _relations_read(POLICY_OID, policy.oid, policy, table.oid)
    for parent in table.inherits:
        yield (CLASS_OID, table.oid, 0, CLASS_OID, parent, 0, "n")
    for constraint in table.constraints:
        if constraint.parent and constraint.kind != "c":
            yield (CONSTRAINT_OID, constraint.oid, 0, CONSTRAINT_OID, constraint.parent, 0, "P")
            yield (CONSTRAINT_OID, constraint.oid, 0, CLASS_OID, table.oid, 0, "S")
        for number in constraint.columns:
            yield (CONSTRAINT_OID, constraint.oid, 0, CLASS_OID, table.oid, number, "a")
            if constraint.kind == "c":
                yield (CONSTRAINT_OID, constraint.oid, 0, CLASS_OID, table.oid, number, "n")
        if constraint.kind == "f":
            for number in constraint.foreign_columns:
                yield (CONSTRAINT_OID, constraint.oid, 0, CLASS_OID, constraint.foreign_table, number, "n")
            yield (CONSTRAINT_OID, constraint.oid, 0, CLASS_OID, constraint.index, 0, "n")


def _publication(catalog: Catalog, item: Publication) -> Iterator[Row]:
    for table in item.tables:
        yield (PUBLICATION_REL_OID, table.oid, 0, PUBLICATION_OID, item.oid, 0, "a")
        yield (PUBLICATION_REL_OID, table.oid, 0, CLASS_OID, table.table, 0, "a")
        for number in sorted(needed_columns(catalog, table)):
            yield (PUBLICATION_REL_OID, table.oid, 0, CLASS_OID, table.table, number, "n")
    for schema in item.schemas:
        yield (PUBLICATION_NAMESPACE_OID, schema.oid, 0, PUBLICATION_OID, item.oid, 0, "a")
        yield (PUBLICATION_NAMESPACE_OID, schema.oid, 0, NAMESPACE_OID, schema.schema, 0, "a")


@rows_of("pg_catalog", "pg_shdepend")
def _pg_shdepend(context: Context) -> Iterator[Row]:
    for item in context.catalog.objects.values():
        if isinstance(item, Role | Index):
            continue
        kind, database = class_of(item), 0 if isinstance(item, Database) else context.catalog.database_oid
        yield from on_roles((database, kind, item.oid, 0), "o", {item.owner})
        yield from on_roles((database, kind, item.oid, 0), "a", _roles_in(item.acl) - {item.owner})
        for column in item.columns if isinstance(item, Table | View) else ():
            if not column.dropped:
                yield from on_roles(
                    (database, kind, item.oid, column.number), "a", _roles_in(column.acl) - {item.owner}
                )
        for policy in item.policies if isinstance(item, Table) else ():
            yield from on_roles((database, POLICY_OID, policy.oid, 0), "r", set(policy.roles))
    for default in context.catalog.database.default_acls:
        address = context.catalog.database_oid, _DEFAULT_ACL_OID, default_acl_oid(default), 0
        yield from on_roles(address, "o", {default.role})
        yield from on_roles(address, "a", _roles_in(default.acl) - {default.role})


def _roles_in(acl: Acl | None) -> set[int]:
    return {role for grantee, grantor, _ in acl or () for role in (grantee, grantor)}


def on_roles(address: Row, kind: str, roles: set[int]) -> list[Row]:
    """Return the rows of pg_shdepend for one object and kind of dependency."""
    return [(*address, AUTHID_OID, role, kind) for role in sorted(roles - {PUBLIC, BOOTSTRAP_ROLE_OID})]
