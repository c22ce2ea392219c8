"""CREATE, ALTER and DROP for user-defined types, and the matching updates of stored SQL text.

Stored rows contain neither type names nor enum labels (`frontend/types/enums.py`), but defaults, checks, indexes,
policies and views are stored as text, such as `'sad'::public.mood`. Renaming a type or a label also updates that text.
"""

from __future__ import annotations

from struct import Struct

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.kinds import MemberKind, change_member_owner, implements, missing
from frontend.sql.parser import ast
from frontend.types.enums import UncommittedLabel, first_keys, key_after, key_between
from storage.catalog import type_oids
from storage.catalog.objects import (
    CompositeType,
    Domain,
    EnumLabel,
    EnumType,
    InstalledType,
    Schema,
    Table,
    UserMultirange,
    UserType,
    View,
    is_temporary,
)

LABEL_BYTES_MAX = 63
_REAL = Struct("f")


# ── finding and naming ──────────────────────────────────────────────────────────────────────────────────────────────


_KINDS: dict[str, tuple[type[UserType], str]] = {
    "domain": (Domain, "{} is not a domain"),
    "enum": (EnumType, "{} is not an enum"),
    "composite": (CompositeType, '"{}" is not a composite type'),
}


def require_type(environment: DdlEnvironment, parts: list[str], kind: str = "type") -> UserType:
    """Return the user-defined type with this name.

    Args:
        kind: "enum", "domain" or "composite" to require that kind of type.

    Raises:
        SqlError: 42704 if there is no such type, 42809 if it is of another kind, 42501 if it is built in (0A000 for a
            superuser).
    """
    wanted = _KINDS.get(kind)
    relation = names.find_relation(environment, names.relation_name(parts)) if wanted is not None else None
    found = _find(environment, parts) if not isinstance(relation, Table | View) else None
    if wanted is not None and (found is not None or relation is not None) and not isinstance(found, wanted[0]):
        raise SqlError("42809", wanted[1].format(parts[-1]))
    if found is None:
        raise missing("type", parts)
    _refuse_member(found, "alter")
    return found


def _refuse_member(found: UserType, verb: str) -> None:
    if isinstance(found, InstalledType):
        raise names.required_by(f"type {found.name}", f"extension {found.extension}", verb)


def _require_schema(environment: DdlEnvironment, parts: list[str]) -> None:
    if len(parts) > 1 and environment.draft.catalog.schema(parts[-2]) is None and parts[-2] != "pg_catalog":
        raise missing("schema", [parts[-2]], "3F000")


def _find(environment: DdlEnvironment, parts: list[str]) -> UserType | None:
    catalog = environment.draft.catalog
    types = Types(catalog)
    _require_schema(environment, parts)
    oid = types.lookup(parts, environment.context.search_path)
    if oid is None:
        return None
    made = catalog.user_type(oid)
    if made is None:
        relation = types.row_relation(oid)
        if relation is not None:
            raise SqlError("42809", f"{relation.name} is a table's row type", hint="Use ALTER TABLE instead.")
        if environment.context.principal.is_superuser:
            raise unsupported(f"changing the built-in type {types.name(oid)}")
        raise SqlError("42501", f"must be owner of type {types.name(oid)}")
    if made.oid != oid:
        hint = f"You can alter type {made.name}, which will alter the array type as well."
        raise SqlError("42809", f"cannot alter array type {types.name(oid)}", hint=hint)
    return made


def require_free_name(environment: DdlEnvironment, schema: int, name: str) -> None:
    """Raise 42710 if a type, or the row type of a relation, already has this name in the schema."""
    if is_temporary(schema):  # Fail before allocating OIDs, which a role with only TEMPORARY could exhaust.
        raise unsupported(f'a dependency of permanent object "{name}" on a temporary object')
    catalog = environment.draft.catalog
    relation = catalog.relation(schema, name)
    if catalog.type(schema, name) is not None or isinstance(relation, Table | View):
        raise SqlError("42710", f'type "{name}" already exists')


# ── enums ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.CreateEnum)
@as_generator
def create_enum(environment: DdlEnvironment, node: ast.CreateEnum) -> str:
    """Execute CREATE TYPE … AS ENUM."""
    draft = environment.draft
    name = names.relation_name(node.names)
    schema = names.creation_schema(environment, name)
    require_free_name(environment, schema.oid, name.name)
    oid = draft.new_type_oid(type_oids.ENUM)
    first_places: dict[str, int] = {}
    for place, label in enumerate(node.labels):
        _check_label(label)
        if first_places.setdefault(label, place) != place:
            raise SqlError(
                "23505",
                'duplicate key value violates unique constraint "pg_enum_typid_label_index"',
                detail=f"Key (enumtypid, enumlabel)=({oid}, {label}) already exists.",
                schema="pg_catalog",
                table="pg_enum",
                constraint="pg_enum_typid_label_index",
            )
    keys = first_keys(len(node.labels))
    labels = [
        EnumLabel(draft.new_oid(), label, key, float(place))
        for place, (label, key) in enumerate(zip(node.labels, keys, strict=True), 1)
    ]
    owner = names.current_role_oid(environment)
    acl = initial_acl(draft.catalog, "T", owner, schema.oid)
    draft.put(EnumType(oid=oid, name=name.name, schema=schema.oid, owner=owner, acl=acl, labels=tuple(labels)))
    return "CREATE TYPE"


def _check_label(label: str) -> None:
    if len(label.encode()) > LABEL_BYTES_MAX:
        detail = f"Labels must be {LABEL_BYTES_MAX} bytes or less."
        raise SqlError("42602", f'invalid enum label "{label}"', detail=detail)


@executes(ast.AlterEnum)
@as_generator
def alter_enum(environment: DdlEnvironment, node: ast.AlterEnum) -> str:
    """Execute ALTER TYPE … ADD VALUE or RENAME VALUE."""
    record = require_type(environment, node.names, "enum")
    assert isinstance(record, EnumType)
    names.require_owner(environment, record)
    _check_label(node.label)
    known = [label.name for label in record.labels]
    if node.renamed is not None and node.renamed not in known:
        raise _no_label(node.renamed)
    if node.label in known:
        names.report_duplicate(
            environment, "42710", f'enum label "{node.label}" already exists', skips=node.if_not_exists
        )
        return "ALTER TYPE"
    if node.renamed is None:
        environment.draft.put(_with_label(environment, record, node))
    else:
        _rename_label(environment, record, node.renamed, node.label)
    return "ALTER TYPE"


def _no_label(label: str) -> SqlError:
    return SqlError("22023", f'"{label}" is not an existing enum label')


def _with_label(environment: DdlEnvironment, record: EnumType, node: ast.AlterEnum) -> EnumType:
    """Return the enum with the label of ADD VALUE inserted: BEFORE or AFTER its neighbor, or else at the end."""
    labels = list(record.labels)
    place = len(labels)
    if node.place:
        place = next((at for at, label in enumerate(labels) if label.name == node.neighbor), -1)
        if place < 0:
            raise _no_label(node.neighbor)
        place += node.place == "after"

    # Stored values are ordered by their keys, so the new key must fit between the existing ones, which cannot change.
    before = labels[place - 1].key if place else ""
    key = key_between(before, labels[place].key) if place < len(labels) else key_after(before)

    # `order` is only shown in pg_enum. When a float4 has no room between the neighbors, all are renumbered.
    order = _shown_order([label.order for label in labels], place)
    labels.insert(place, UncommittedLabel(environment.draft.new_oid(), node.label, key, order))
    if order in (
        labels[place - 1].order if place else None,
        labels[place + 1].order if place + 1 < len(labels) else None,
    ):
        labels = [msgspec.structs.replace(label, order=float(at)) for at, label in enumerate(labels, 1)]
    return msgspec.structs.replace(record, labels=tuple(labels))


def _shown_order(orders: list[float], place: int) -> float:
    """Return PostgreSQL's sort order, a float4, for a label inserted at index `place`.

    If the result equals the order of an adjacent label, the caller renumbers all labels.
    """
    if place == len(orders):
        return orders[-1] + 1 if orders else 1.0
    middle = (orders[place - 1] + orders[place]) / 2 if place else orders[0] - 1
    rounded: float = _REAL.unpack(_REAL.pack(middle))[0]
    return rounded


def _rename_label(environment: DdlEnvironment, record: EnumType, old: str, new: str) -> None:
    labels = tuple(
        [msgspec.structs.replace(label, name=new) if label.name == old else label for label in record.labels]
    )
    environment.draft.put(msgspec.structs.replace(record, labels=labels))


# ── any type ────────────────────────────────────────────────────────────────────────────────────────────────────────


@implements("type", "domain")
class _Types(MemberKind[UserType]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> UserType:
        return require_type(environment, parts, self.keyword)

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> UserType:
        _require_schema(environment, parts)
        _refuse_dependent(environment, parts)
        found = _find(environment, parts)
        if found is None:
            raise missing("type", parts)
        if self.keyword == "domain" and not isinstance(found, Domain):
            raise SqlError("42809", f'"{".".join(parts)}" is not a domain')
        _refuse_member(found, "drop")
        if not environment.context.principal.owns(names.schema_of(environment, found)):
            names.require_owner(environment, found)
        return found

    def require_free_name(self, environment: DdlEnvironment, item: UserType, schema: Schema) -> None:
        if environment.draft.catalog.type(schema.oid, item.name) is not None:
            raise SqlError("42710", f'type "{item.name}" already exists in schema "{schema.name}"')
        require_free_name(environment, schema.oid, item.name)

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        record = self.find_owned(environment, node.names)  # A type can be renamed without CREATE on its schema.
        require_free_name(environment, record.schema, node.new_name)
        environment.draft.put(msgspec.structs.replace(record, name=node.new_name))

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        types = Types(environment.draft.catalog)
        oid = types.lookup(node.names, environment.context.search_path) if self.keyword == "type" else None
        if oid is not None and (types.row_relation(oid) is not None or type_oids.element_of(oid)):
            raise unsupported("COMMENT on an array type or on the row type of a relation")
        super().comment(environment, node)

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        # Any role may name the present owner, which changes nothing.
        change_member_owner(environment, self.find(environment, node.names), node.role)


def move(environment: DdlEnvironment, oid: int, schema: Schema) -> None:
    """Move a type to another schema. Raise 42710 if its name is already in use there."""
    record = environment.draft.catalog.objects[oid]
    assert isinstance(record, UserType)
    require_free_name(environment, schema.oid, record.name)
    environment.draft.put(msgspec.structs.replace(record, schema=schema.oid))


def _refuse_dependent(environment: DdlEnvironment, parts: list[str]) -> None:
    """Raise 2BP01 for a row, array or multirange type, which is dropped only with its parent object.

    Built-in types raise the same error.
    """
    types = Types(environment.draft.catalog)
    oid = types.lookup(parts, environment.context.search_path)
    if oid is None:
        return
    name = types.name(oid)
    made = environment.draft.catalog.user_type(oid)
    relation = types.row_relation(oid)
    if relation is not None:
        owner = f"{relation.kind_name} {relation.name}"
    elif isinstance(made, UserMultirange) and made.oid == oid:
        owner = f"type {types.name(made.range)}"
    elif type_oids.element_of(oid):
        owner = f"type {types.name(type_oids.element_of(oid))}"
    elif not type_oids.is_user_type(oid):
        raise SqlError("2BP01", f"cannot drop type {name} because it is required by the database system")
    else:
        return
    raise names.required_by(f"type {name}", owner)
