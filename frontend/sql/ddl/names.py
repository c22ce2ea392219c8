"""Name lookup for DDL statements, and generation of names that a statement omits.

Messages and SQLSTATEs match PostgreSQL's. System schemas can be looked up but never modified.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from frontend.access.memberships import can_set_role
from frontend.access.privileges import not_owner, restricted
from frontend.builtin.lookup import SearchPath
from frontend.errors import SqlError, unsupported
from frontend.settings.settings import split_identifiers
from frontend.sql.executor.large_objects import LargeObject, LargeObjectWriter
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.objects import (
    FIRST_TEMPORARY_OID,
    CatalogObject,
    Column,
    Constraint,
    Database,
    Index,
    MaterializedView,
    Relation,
    Role,
    Schema,
    SchemaMember,
    Table,
    UserType,
    View,
    is_temporary,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser import ast

NAME_BYTES_MAX = 63


def unsupported_detail(item: Relation) -> str:
    """Return the detail of an error for an operation that does not apply to the relation's kind."""
    return f"This operation is not supported for {item.kind_name}{'es' if isinstance(item, Index) else 's'}."


def written(name: ast.RelationName) -> str:
    """Return the name as the user wrote it, for messages."""
    return name.name if name.schema is None else f"{name.schema}.{name.name}"


def relation_name(parts: list[str]) -> ast.RelationName:
    """Convert a dotted name of one to three parts to a relation name. Raise 42601 if it has more."""
    from frontend.sql.parser import ast

    if len(parts) > 3:
        raise SqlError("42601", f"improper relation name (too many dotted names): {'.'.join(parts)}")
    schema = parts[-2] if len(parts) > 1 else None
    return ast.RelationName(name=parts[-1], schema=schema, catalog=parts[0] if len(parts) > 2 else None)


# ── schemas ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def find_schema(environment: DdlEnvironment, name: str) -> Schema:
    """Return the user schema with this name. Raise 3F000 if there is none, or 42501 for a system schema."""
    found = environment.draft.catalog.schema(name)
    if found is None:
        if name in registry.SYSTEM_SCHEMAS:
            raise SqlError("42501", f"permission denied for schema {name}")
        raise SqlError("3F000", f'schema "{name}" does not exist')
    return found


def creation_schema(
    environment: DdlEnvironment, name: ast.RelationName, persistence: ast.Persistence = "permanent"
) -> Schema:
    """Return the schema in which CREATE puts a new relation.

    This is the named schema, or else the first one in the search path. Temporary relations go into the session's
    temporary schema.

    Raises:
        SqlError: 42501 if the current role may not create objects in the schema.
    """
    check_database(environment, name)
    if _is_for_temporary(environment, name, persistence):
        if persistence == "unlogged":
            raise SqlError("42P16", "only temporary relations may be created in temporary schemas")
        if environment.context.is_restricted:
            raise restricted("create temporary table")
        return temporary_schema(environment)
    if name.schema is not None:
        if name.schema in registry.SYSTEM_SCHEMAS:
            raise SqlError(
                "42501",
                f'permission denied to create "{written(name)}"',
                detail="System catalog modifications are currently disallowed.",
            )
        found = find_schema(environment, name.schema)
        if persistence == "temporary":
            raise SqlError("42P16", "cannot create temporary relation in non-temporary schema")
        environment.context.principal.require_schema(found, "C")
        return found
    for candidate in environment.context.search_path:
        first = environment.draft.catalog.schema(candidate)
        if first is not None and not is_temporary(first.oid):
            environment.context.principal.require_schema(first, "C")
            return first
    raise SqlError("3F000", "no schema has been selected to create in")


def _is_for_temporary(environment: DdlEnvironment, name: ast.RelationName, persistence: ast.Persistence) -> bool:
    """Check whether a new relation goes into the session's temporary schema.

    It does if the statement says TEMPORARY, if the name is qualified with that schema, or if the name is unqualified
    and that schema comes first in search_path.
    """
    schema = name.schema
    if schema is None:
        if persistence == "temporary":
            return True
        schema = next(iter(split_identifiers(environment.context.get_setting("search_path") or "") or ()), None)
    own = environment.draft.catalog.temporary_schema
    return schema == "pg_temp" or (own is not None and schema == own.name)


def temporary_schema(environment: DdlEnvironment) -> Schema:
    """Return the session's temporary schema, creating it if needed. Raise 42501 without TEMPORARY privilege."""
    context, draft = environment.context, environment.draft
    if "T" not in context.principal.database_privileges():
        raise SqlError("42501", f'permission denied to create temporary tables in database "{context.database_name}"')
    found = draft.catalog.temporary_schema
    if found is None:
        name = f"pg_temp_{context.backend_pid}"
        found = Schema(oid=draft.new_oid(FIRST_TEMPORARY_OID), name=name, database=draft.catalog.database_oid)
        draft.put(found)
    return found


def large_objects(environment: DdlEnvironment) -> LargeObjectWriter:
    """Return the writer for the large objects of the session's database."""
    return LargeObjectWriter(environment.transaction, environment.draft.catalog.database_oid)


def find_large_object(environment: DdlEnvironment, number: str) -> LargeObject:
    """Return the large object whose OID a statement has written as `number`. Raise 42704 if there is none."""
    return large_objects(environment).require(type_by_oid(oids.OID).input(number, -1, environment.context))


def find_database(environment: DdlEnvironment, name: str) -> Database:
    """Return the database with this name. Raise 3D000 if it does not exist."""
    found = environment.draft.catalog.database_named(name)
    if found is None:
        raise SqlError("3D000", f'database "{name}" does not exist')
    return found


def check_database(environment: DdlEnvironment, name: ast.RelationName) -> None:
    """Raise 0A000 if the name refers to another database."""
    if name.catalog is not None and name.catalog != environment.context.database_name:
        text = f"{name.catalog}.{written(name)}"
        raise SqlError("0A000", f'cross-database references are not implemented: "{text}"')


# ── relations ───────────────────────────────────────────────────────────────────────────────────────────────────────


def look_up(environment: DdlEnvironment, name: ast.RelationName) -> Relation | registry.VirtualRelation | None:
    """Resolve a name to a user or system relation, or return None if there is none.

    Raises:
        SqlError: 42501 if the current role lacks USAGE on the named schema.
    """
    check_database(environment, name)
    catalog = environment.draft.catalog
    if isinstance(path := environment.context.search_path, SearchPath):
        path.depend_on(frozenset([(name.name,) if name.schema is None else (name.schema, name.name)]))
    if name.schema is not None:
        system = registry.find(name.schema, name.name)
        if system is not None:
            return system
        schema = catalog.schema(name.schema)
        if schema is None:
            return None
        environment.context.principal.require_schema(schema, "U")
        return catalog.relation(schema.oid, name.name)
    for candidate in environment.context.search_path:
        found = catalog.relation_in([candidate], name.name)
        if found is not None:
            return found
        system = registry.find(candidate, name.name)
        if system is not None:
            return system
    return None


def refuse_system_relation(environment: DdlEnvironment, name: ast.RelationName, command: str) -> None:
    """Raise 0A000 if the name is a system relation, for a command that PostgreSQL allows on those."""
    if isinstance(look_up(environment, name), registry.VirtualRelation):
        raise unsupported(f'{command} for the system catalog "{name.name}"')


def find_relation(environment: DdlEnvironment, name: ast.RelationName) -> Relation | None:
    """Return the user relation with this name, or None.

    Raises:
        SqlError: 42501 if the name is a system relation, or the current role lacks USAGE on the named schema.
    """
    found = look_up(environment, name)
    if isinstance(found, registry.VirtualRelation):
        raise SqlError("42501", f'permission denied: "{name.name}" is a system catalog')
    return found


def missing_relation(environment: DdlEnvironment, name: ast.RelationName) -> SqlError:
    """Build the error for a missing relation: 3F000 if its schema is unknown, otherwise 42P01.

    As in PostgreSQL's utility statements, the error has no position.
    """
    if name.schema is not None and environment.draft.catalog.schema(name.schema) is None:
        return SqlError("3F000", f'schema "{name.schema}" does not exist')
    return SqlError("42P01", f'relation "{written(name)}" does not exist')


def require_relation(environment: DdlEnvironment, name: ast.RelationName) -> Relation:
    """Return the relation with this name. Raise 3F000 for an unknown schema, 42P01 for an unknown relation."""
    found = find_relation(environment, name)
    if found is None:
        raise missing_relation(environment, name)
    return found


def relation_to_alter(environment: DdlEnvironment, name: ast.RelationName, *, if_exists: bool) -> Relation | None:
    """Return the relation that an ALTER statement names, or send a notice and return None if IF EXISTS skips it."""
    found = find_relation(environment, name) if if_exists else require_relation(environment, name)
    if found is None:
        environment.context.notice("00000", f'relation "{name.name}" does not exist, skipping')
    return found


def require_table(environment: DdlEnvironment, name: ast.RelationName) -> Table:
    """Return the table with this name. Raise 42809 if the name is another kind of relation."""
    found = require_relation(environment, name)
    if not isinstance(found, Table) or isinstance(found, MaterializedView):
        raise not_a(found, "table")
    return found


def require_unused(environment: DdlEnvironment, table: Table, command: str) -> None:
    """Raise 55006 if an enclosing statement or trigger uses the table, and would go on with its old definition."""
    firing = {data.relation.oid for data in environment.context.firing if data is not None}
    if any(table.oid in tables for tables in (firing, *environment.transaction.tables_in_use)):
        raise SqlError(
            "55006", f'cannot {command} "{table.name}" because it is being used by active queries in this session'
        )


def require_no_pending(environment: DdlEnvironment, table: Table, command: str) -> None:
    """Raise 55006 if an enclosing statement uses the table, or if it has pending checks, which DDL would lose."""
    require_unused(environment, table, command)
    if environment.has_deferred_checks(table.oid):
        raise SqlError("55006", f'cannot {command} "{table.name}" because it has pending trigger events')


def not_a(item: Relation, kind: str) -> SqlError:
    """Build error 42809 for a relation of the wrong kind, such as `"x" is not a table`."""
    return SqlError("42809", f'"{item.name}" is not {"an" if kind == "index" else "a"} {kind}')


def check_free_name(environment: DdlEnvironment, schema: int, name: str, *, skips: bool = False) -> bool:
    """Raise 42P07 if the schema has a relation of this name. With `skips`, send a notice and return False instead."""
    is_free = environment.draft.catalog.relation(schema, name) is None
    if not is_free:
        report_duplicate(environment, "42P07", f'relation "{name}" already exists', skips=skips)
    return is_free


def required_by(part: str, owner: str, verb: str = "drop") -> SqlError:
    """Return the error for an object that can be dropped or altered only through the object that it belongs to."""
    hint = f"You can {verb} {owner} instead."
    return SqlError("2BP01", f"cannot {verb} {part} because {owner} requires it", hint=hint)


def table_error(environment: DdlEnvironment, table: Table, sqlstate: str, message: str, **fields: Any) -> SqlError:
    """Return an error whose fields name the table and its schema."""
    return SqlError(sqlstate, message, schema=schema_of(environment, table).name, table=table.name, **fields)


def require_no_type(environment: DdlEnvironment, schema: int, name: str) -> None:
    """Raise 42710 if an existing type has the name that a new relation's row type would get."""
    if environment.draft.catalog.type(schema, name) is not None:
        hint = (
            "A relation has an associated type of the same name, so you must use a name that doesn't conflict with any "
            "existing type."
        )
        raise SqlError("42710", f'type "{name}" already exists', hint=hint)


def schema_of(environment: DdlEnvironment, item: Relation | UserType | SchemaMember) -> Schema:
    """Return the schema that contains the object."""
    found = environment.draft.catalog.objects[item.schema]
    assert isinstance(found, Schema)
    return found


def find_column(table: Table | View, name: str) -> Column | None:
    """Return the column with this name, or None. Dropped columns are ignored."""
    for column in table.columns:
        if column.name == name and not column.dropped:
            return column
    return None


def require_column(table: Table | View, name: str) -> Column:
    """Return the column with this name. Raise 42703 if there is none."""
    found = find_column(table, name)
    if found is None:
        raise SqlError("42703", f'column "{name}" of relation "{table.name}" does not exist')
    return found


def require_constraint(table: Table, name: str) -> Constraint:
    """Return the table's constraint with this name. Raise 42704 if there is none."""
    for constraint in table.constraints:
        if constraint.name == name:
            return constraint
    raise SqlError("42704", f'constraint "{name}" of relation "{table.name}" does not exist')


# ── roles ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def require_role(environment: DdlEnvironment, name: str) -> Role:
    """Return the role with this name. Raise 42704 if there is none."""
    found = environment.draft.catalog.role(name)
    if found is None:
        raise SqlError("42704", f'role "{name}" does not exist')
    return found


def resolve_role(environment: DdlEnvironment, node: ast.RoleName) -> Role:
    """Resolve a role specification (a name, CURRENT_USER, SESSION_USER). Raise 42704 for PUBLIC."""
    match node.kind:
        case "current_role" | "current_user":
            return require_role(environment, environment.context.current_user)
        case "session_user":
            return require_role(environment, environment.context.session_user)
        case "public":
            raise SqlError("42704", 'role "public" does not exist')
    return require_role(environment, node.name)


def current_role_oid(environment: DdlEnvironment) -> int:
    """Return the OID of the current role, which owns the objects that the session creates."""
    return require_role(environment, environment.context.current_user).oid


def require_owner(environment: DdlEnvironment, item: CatalogObject) -> None:
    """Raise 42501 unless the current role has the privileges of the object's owner."""
    environment.context.principal.require_owner(item)


def require_owner_of_part(environment: DdlEnvironment, relation: Relation) -> None:
    """Raise 42501 unless the current role owns the relation, with the message for a column, trigger or other part."""
    if not environment.context.principal.owns(relation):
        raise not_owner("relation", relation.name)


def require_settable(environment: DdlEnvironment, role: int) -> None:
    """Raise 42501 unless the current role can SET ROLE to `role`, as required to make `role` an owner."""
    context = environment.context
    if not can_set_role(context.authority, context.role_oid, role):
        raise SqlError("42501", f'must be able to SET ROLE "{environment.draft.catalog.objects[role].name}"')


# ── generated names ─────────────────────────────────────────────────────────────────────────────────────────────────


def clipped(name: str, limit: int) -> str:
    """Truncate a name to at most `limit` bytes of UTF-8, at a character boundary."""
    data = name.encode()
    return name if len(data) <= limit else data[:limit].decode(errors="ignore")


def object_name(first: str, second: str | None, label: str) -> str:
    """Return `first_second_label`, truncating the longer part to fit, as PostgreSQL's makeObjectName does."""
    available = NAME_BYTES_MAX - len(label.encode()) - 1 - (1 if second is not None else 0)
    first_length = len(first.encode())
    second_length = len(second.encode()) if second is not None else 0
    while first_length + second_length > available:
        if first_length > second_length:
            first_length -= 1
        else:
            second_length -= 1
    parts = [clipped(first, first_length)]
    if second is not None:
        parts.append(clipped(second, second_length))
    return "_".join([*parts, label])


def choose_name(first: str, second: str | None, label: str, is_taken: Callable[[str], bool]) -> str:
    """Return the first unused name `first_second_label`, trying the labels label, label1, label2 and so on."""
    suffix = 0
    while True:
        candidate = object_name(first, second, label if not suffix else f"{label}{suffix}")
        if not is_taken(candidate):
            return candidate
        suffix += 1


def relation_is_taken(
    environment: DdlEnvironment, schema_oid: int, reserved: Collection[str] = ()
) -> Callable[[str], bool]:
    """Return a predicate that checks whether a name is used by a relation in the schema or is `reserved`.

    Args:
        reserved: Names that the current statement is about to use.
    """
    catalog = environment.draft.catalog

    return lambda name: name in reserved or catalog.relation(schema_oid, name) is not None


def has_constraint(environment: DdlEnvironment, schema_oid: int, name: str) -> bool:
    """Check whether any table in the schema has a constraint with this name."""
    catalog, key = environment.draft.catalog, (schema_oid, name)
    return any(key in _constraint_names(item) for item in catalog.candidates(_constraint_names, [key]))


def _constraint_names(item: CatalogObject) -> list[tuple[int, str]]:
    return [(item.schema, each.name) for each in item.constraints] if isinstance(item, Table) else []


def index_name_addition(columns: Iterable[str]) -> str:
    """Return the middle part of a generated index name: the column names joined by underscores."""
    return clipped("_".join(columns), NAME_BYTES_MAX)


def report_missing(environment: DdlEnvironment, sqlstate: str, message: str, *, skips: bool) -> None:
    """Raise the error for a missing object, or send it as a notice if IF EXISTS `skips` the object."""
    if not skips:
        raise SqlError(sqlstate, message)
    environment.context.notice("00000", f"{message}, skipping")


def report_duplicate(environment: DdlEnvironment, sqlstate: str, message: str, *, skips: bool) -> None:
    """Raise the error for an existing object, or send it as a notice if IF NOT EXISTS `skips` the object."""
    if not skips:
        raise SqlError(sqlstate, message)
    environment.context.notice(sqlstate, f"{message}, skipping")
