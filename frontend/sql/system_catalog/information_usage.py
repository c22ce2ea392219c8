"""The views of information_schema about who may use an object, and about which objects use it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

from frontend.access.acl import PUBLIC, access_of, default_acl
from frontend.errors import unsupported
from frontend.evaluation.context import Context
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.information_routines import specific_name
from frontend.sql.system_catalog.information_schema import SCHEMA, granted
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.relations import CONSTRAINT_OID, PROC_OID, REWRITE_OID, rule_oid
from storage.catalog.objects import CompositeType, Domain, Routine, Sequence, Table, View

REFUSED = (
    "data_type_privileges", "routine_column_usage", "sql_features", "sql_implementation_info", "sql_parts",
    "sql_sizing",
)  # fmt: skip
"""The relations whose rows Boreal does not compute. An empty result would be wrong."""

_Named = CompositeType | Domain | Routine | Sequence | Table | View


def _refuse(name: str, context: Context) -> Iterator[Row]:
    raise unsupported(f"{SCHEMA}.{name}")


for _name in REFUSED:
    rows_of(SCHEMA, _name, from_catalog=False)(partial(_refuse, _name))


def _rows(context: Context, schema: str, name: str) -> Iterable[Row]:
    relation = registry.find(schema, name)
    assert relation is not None
    return relation.rows(context)


def _names(context: Context, item: _Named) -> Row:
    """Return an object's database, schema and name. For a routine, that is its specific name."""
    name = specific_name(item.name, item.oid) if isinstance(item, Routine) else item.name
    return context.database_name, context.catalog.objects[item.schema].name, name


@rows_of(SCHEMA, "usage_privileges", "role_usage_grants")
def _usage_privileges(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for item in catalog.objects.values():
        # PostgreSQL lists a sequence only after its first GRANT or REVOKE.
        if isinstance(item, Domain) or (isinstance(item, Sequence) and item.acl is not None):
            kind = "DOMAIN" if isinstance(item, Domain) else "SEQUENCE"
            for grantor, grantee, code, grantable in granted(catalog, access_of(item).acl, item.owner):
                if code == "U":
                    yield (grantor, grantee, *_names(context, item), kind, "USAGE", grantable)
    schemas = {oid: name for oid, name, *_ in _rows(context, "pg_catalog", "pg_namespace")}
    for _, name, schema, owner, *_ in _rows(context, "pg_catalog", "pg_collation"):
        for grantor, grantee, _, _ in granted(catalog, ((PUBLIC, owner, "U"),), owner):
            yield (grantor, grantee, context.database_name, schemas[schema], name, "COLLATION", "USAGE", "NO")


@rows_of(SCHEMA, "udt_privileges", "role_udt_grants")
def _udt_privileges(context: Context) -> Iterator[Row]:
    for item in context.catalog.objects.values():
        if isinstance(item, CompositeType | Table | View):
            acl = access_of(item).acl if isinstance(item, CompositeType) else default_acl("type", item.owner)
            for grantor, grantee, _, grantable in granted(context.catalog, acl, item.owner):
                yield (grantor, grantee, *_names(context, item), "TYPE USAGE", grantable)


@rows_of(SCHEMA, "administrable_role_authorizations", from_catalog=False)
def _administrable_roles(context: Context) -> Iterator[Row]:
    return (row for row in _rows(context, SCHEMA, "applicable_roles") if row[-1] == "YES")


@rows_of(SCHEMA, "collation_character_set_applicability", from_catalog=False)
def _collation_character_sets(context: Context) -> Iterator[Row]:
    return ((*row[:3], None, None, "UTF8") for row in _rows(context, SCHEMA, "collations"))


def _uses(context: Context, user_class: int, users: dict[int, Row], *kinds: type[_Named]) -> Iterator[Row]:
    """Yield the names of each of `users`, followed by those of each object that it uses and the current role owns."""
    pairs = [(row[1], row[4]) for row in _rows(context, "pg_catalog", "pg_depend") if row[0] == user_class]
    for user, oid in dict.fromkeys(pairs):
        used = context.catalog.objects.get(oid)
        if user in users and isinstance(used, _Named) and type(used) in kinds and context.principal.owns(used):
            yield (*users[user], *_names(context, used))


@rows_of(SCHEMA, "view_routine_usage", from_catalog=False)
def _view_routine_usage(context: Context) -> Iterator[Row]:
    views = {rule_oid(view.oid): _names(context, view) for view in context.catalog.all_of(View)}
    return _uses(context, REWRITE_OID, views, Routine)


@rows_of(SCHEMA, "check_constraint_routine_usage", from_catalog=False)
def _check_constraint_routine_usage(context: Context) -> Iterator[Row]:
    checks = {
        check.oid: (*_names(context, item)[:2], check.name)
        for item in context.catalog.objects.values()
        if isinstance(item, Table | Domain)
        for check in item.constraints
    }
    return _uses(context, CONSTRAINT_OID, checks, Routine)


def _used_by_routines(context: Context, *kinds: type[_Named]) -> Iterator[Row]:
    routines = context.catalog.all_members(Routine)
    users = {each.oid: (*_names(context, each), *_names(context, each)[:2], each.name) for each in routines}
    return _uses(context, PROC_OID, users, *kinds)


@rows_of(SCHEMA, "routine_routine_usage", from_catalog=False)
def _routine_routine_usage(context: Context) -> Iterator[Row]:
    return (row[:3] + row[6:] for row in _used_by_routines(context, Routine))


@rows_of(SCHEMA, "routine_sequence_usage", from_catalog=False)
def _routine_sequence_usage(context: Context) -> Iterator[Row]:
    return _used_by_routines(context, Sequence)


@rows_of(SCHEMA, "routine_table_usage", from_catalog=False)
def _routine_table_usage(context: Context) -> Iterator[Row]:
    return _used_by_routines(context, Table, View)
