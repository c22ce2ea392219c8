"""The machine-readable identities of objects and their parts, for pg_identify_object() and event triggers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import written_name
from frontend.builtin.registry import scalar
from frontend.errors import unsupported
from frontend.evaluation.context import Context
from frontend.evaluation.ddl_report import Address
from frontend.sql.binder.types import Types
from frontend.sql.executor.large_objects import LARGE_OBJECT_CLASS_OID
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.large_objects import large_objects
from frontend.sql.system_catalog.relations import (
    ATTRDEF_OID,
    CLASS_OID,
    CONSTRAINT_OID,
    NAMESPACE_OID,
    POLICY_OID,
    PROC_OID,
    PUBLICATION_NAMESPACE_OID,
    PUBLICATION_REL_OID,
    REWRITE_OID,
    TRIGGER_OID,
    TYPE_OID,
    class_of,
    default_oid,
    rule_oid,
)
from frontend.sql.system_catalog.routines import find_proc
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    AnyView,
    CatalogObject,
    CompositeType,
    Domain,
    Extension,
    Publication,
    Routine,
    Table,
    UserCast,
    UserType,
    View,
    is_temporary,
)
from storage.catalog.type_oids import array_of
from storage.encoding.records import Record, record_class

_SQL_TYPES = (
    "bigint", "bit", "boolean", "character", "double", "integer", "interval", "numeric", "real", "smallint", "time",
    "timestamp",
)  # fmt: skip
"""The first words of the types that SQL's grammar names, and that therefore get no schema."""

_KINDS = {
    CLASS_OID: "relation", TYPE_OID: "type", PROC_OID: "routine", NAMESPACE_OID: "schema", TRIGGER_OID: "trigger",
    CONSTRAINT_OID: "constraint", POLICY_OID: "policy", ATTRDEF_OID: "default value",
    LARGE_OBJECT_CLASS_OID: "large object",
}  # fmt: skip


class Identity(NamedTuple):
    """An object's identity, in the order of the last columns of pg_event_trigger_dropped_objects().

    Attributes:
        name: None unless the name is unique in the schema or database.
        names, arguments: As pg_identify_object_as_address() returns them.
    """

    kind: str
    schema: str | None
    name: str | None
    text: str
    names: list[str]
    arguments: list[str]


Entry = tuple[Address, Identity]


def address_of(item: CatalogObject) -> Address:
    """Return the address of a whole object."""
    return class_of(item), item.oid, 0


def _named(kind: str, *names: str) -> Identity:
    """Return the identity for (name), (schema, name) or (schema, relation, column)."""
    text = ".".join(map(quote_identifier, names))
    return Identity(kind, names[0] if names[1:] else None, None if names[2:] else names[-1], text, [*names], [])


def _names(catalog: Catalog, item: CatalogObject) -> list[str]:
    schema = None if isinstance(item, Extension) else catalog.objects.get(getattr(item, "schema", 0))
    if schema is None:
        return [item.name]
    return ["pg_temp" if is_temporary(schema.oid) else schema.name, item.name]


def _type_text(catalog: Catalog, oid: int) -> str:
    if item := catalog.user_type(oid) or catalog.relation_of_type(oid):
        is_array = oid != (item.type if isinstance(item, Table | View) else item.oid)
        return _named("type", *_names(catalog, item)).text + "[]" * is_array
    text = Types(catalog).written(oid)
    return text if text.removesuffix("[]").split()[0] in _SQL_TYPES else f"pg_catalog.{text}"


def _type(catalog: Catalog, oid: int, schema: str, name: str) -> Identity:
    text = _type_text(catalog, oid)
    return Identity("type", schema, name, text, [text], [])


def _routine(catalog: Catalog, named: Identity, signature: Sequence[int]) -> Identity:
    arguments = [_type_text(catalog, oid) for oid in signature]
    return named._replace(name=None, text=f"{named.text}({','.join(arguments)})", arguments=arguments)


def _part(kind: str, name: str, whole: Identity) -> Identity:
    return Identity(kind, whole.schema, None, f"{quote_identifier(name)} on {whole.text}", [*whole.names, name], [])


def identities(catalog: Catalog, item: CatalogObject) -> Iterator[Entry]:
    """Yield the address and identity of an object, and then those of the parts that its record contains."""
    # Most objects are identified by their name. A routine also needs its argument types, and a cast has only types.
    whole = _named(item.kind_name, *_names(catalog, item))
    if isinstance(item, Routine):
        whole = _routine(catalog, whole, item.signature)
    elif isinstance(item, UserCast):
        source, target = _type_text(catalog, item.source_type), _type_text(catalog, item.target_type)
        whole = Identity("cast", None, None, f"({source} AS {target})", [source], [target])
    if not isinstance(item, UserType):
        yield address_of(item), whole

    # A type comes with its array type, and a relation with a row type and an array of that.
    if isinstance(item, UserType | Table | View):
        own, array = (item.oid, array_of(item.oid)) if isinstance(item, UserType) else (item.type, item.array_type)
        for oid, name in ((own, item.name), (array, Types(catalog).array_name(item.schema, item.name))):
            if oid:
                yield (TYPE_OID, oid, 0), _type(catalog, oid, whole.names[0], name)

    # In PostgreSQL, the attributes of a composite type are the columns of a relation in pg_class.
    match item:
        case Table() | View():
            yield from _relation_parts(item, whole)
        case CompositeType():
            yield (CLASS_OID, item.relation, 0), whole._replace(kind="composite type")
            for each in [each for each in item.attributes if not each.dropped]:
                yield (CLASS_OID, item.relation, each.number), _named("composite type column", *whole.names, each.name)
        case Domain():
            for check in item.constraints:
                part = _part("domain constraint", check.name, whole)
                yield (CONSTRAINT_OID, check.oid, 0), part._replace(names=[whole.text], arguments=[check.name])
        case Publication():
            entries = [(PUBLICATION_REL_OID, "relation", one.oid, one.table) for one in item.tables]
            entries += [(PUBLICATION_NAMESPACE_OID, "namespace", one.oid, one.schema) for one in item.schemas]
            for class_oid, kind, oid, published in entries:
                part = _named(f"publication {kind}", *_names(catalog, catalog.objects[published]))
                text = f"{part.text if part.schema else part.name} in publication {item.name}"
                yield (class_oid, oid, 0), Identity(part.kind, None, None, text, part.names, [item.name])


def _relation_parts(item: Table | View, whole: Identity) -> Iterator[Entry]:
    for column in [each for each in item.columns if not each.dropped]:
        named = _named(f"{whole.kind} column", *whole.names, column.name)
        yield (CLASS_OID, item.oid, column.number), named
        if column.default is not None and not column.identity:
            default = named._replace(kind="default value", text=f"for {named.text}")
            yield (ATTRDEF_OID, default_oid(item.oid, column.number), 0), default
    if isinstance(item, AnyView):
        yield (REWRITE_OID, rule_oid(item.oid), 0), _part("rule", "_RETURN", whole)._replace(schema=None)
    for trigger in item.triggers:
        yield (TRIGGER_OID, trigger.oid, 0), _part("trigger", trigger.name, whole)
    if isinstance(item, Table):
        for constraint in item.all_constraints:
            yield (CONSTRAINT_OID, constraint.oid, 0), _part("table constraint", constraint.name, whole)
        for policy in item.policies:
            yield (POLICY_OID, policy.oid, 0), _part("policy", policy.name, whole)


def identify(catalog: Catalog, address: Address) -> Identity | None:
    """Return the identity of an object or part that has a record, or None. Only sql_drop gives a trigger a schema."""
    class_oid, oid, _ = address
    if class_oid == LARGE_OBJECT_CLASS_OID:  # It has no record, so the caller must know that it exists.
        return Identity("large object", None, None, str(oid), [str(oid)], [])
    if class_oid in (ATTRDEF_OID, REWRITE_OID):  # These OIDs are computed, and are in no record.
        holders: Sequence[CatalogObject] = [*catalog.all_of(Table), *catalog.all_of(View)]
    else:
        holders = [own] if (own := catalog.objects.get(oid) or catalog.user_type(oid)) else catalog.mentioning(oid)
    found = next((each for item in holders for place, each in identities(catalog, item) if place == address), None)
    return found._replace(schema=None) if found and class_oid in (ATTRDEF_OID, POLICY_OID, TRIGGER_OID) else found


def _identify_any(context: Context, class_oid: int, oid: int, number: int) -> Identity | None:
    """Identify an object that may be built in. Raise 0A000 if it may be one of an unsupported kind."""
    catalog = context.catalog
    if class_oid == LARGE_OBJECT_CLASS_OID and large_objects(context).find(oid) is None:
        return None
    if found := identify(catalog, (class_oid, oid, number)):
        return found
    if class_oid == TYPE_OID and oid in pg_type_rows():
        return _type(catalog, oid, "pg_catalog", Types(catalog).fact(oid).name)
    if class_oid == PROC_OID and (proc := find_proc(context, oid)):
        schema, name = written_name(catalog, proc)
        named = _named("aggregate" if proc.kind == "a" else "function", schema or "pg_catalog", name)
        return _routine(catalog, named, proc.argument_types)
    if class_oid == NAMESPACE_OID:
        return next((_named("schema", name) for name, each in registry.SYSTEM_SCHEMAS.items() if each == oid), None)
    if class_oid not in _KINDS or registry.find_by_oid(oid):
        raise unsupported("identifying this kind of built-in or missing object")
    return None


@scalar("pg_identify_object(oid,oid,int4)", context=True)
def pg_identify_object(context: Context, class_oid: int, oid: int, number: int) -> Record:
    record = record_class((oids.TEXT,) * 4, ("type", "schema", "name", "identity"))
    if (found := _identify_any(context, class_oid, oid, number)) is None:
        return record((_KINDS[class_oid], None, None, None))
    schema, name = found.names[:2] if number else (found.schema, found.name)
    if schema == "pg_temp" and context.catalog.temporary_schema is not None:
        schema = context.catalog.temporary_schema.name
    return record((found.kind, schema and quote_identifier(schema), name and quote_identifier(name), found.text))


@scalar("pg_identify_object_as_address(oid,oid,int4)", context=True)
def pg_identify_object_as_address(context: Context, class_oid: int, oid: int, number: int) -> Record:
    record = record_class((oids.TEXT, oids.TEXTARRAY, oids.TEXTARRAY), ("type", "object_names", "object_args"))
    found = _identify_any(context, class_oid, oid, number)
    return record((found.kind, found.names, found.arguments) if found else (_KINDS[class_oid], None, None))
