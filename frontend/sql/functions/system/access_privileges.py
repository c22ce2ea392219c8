"""The has_*_privilege functions and pg_has_role (PostgreSQL manual, table 9.72), built on
`frontend.access.privileges.Principal`.

Each function has six overloads, which are registered in a loop: the role is given by name, by OID or omitted (the
current role), and the object by name or by OID. An unknown object OID yields NULL, whereas an unknown object name is an
error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from frontend.access.acl import PUBLIC, access_of
from frontend.access.memberships import can_set_role, has_privileges_of, is_admin_of, is_member_of
from frontend.access.privileges import Principal
from frontend.builtin import catalog_rows
from frontend.builtin.lookup import function_by_oid
from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS, find_by_oid
from frontend.types import oids
from frontend.types.registry import is_known_type, type_by_oid
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, Database, Schema, Sequence, Table, View

PrivilegeCodes = frozenset[str]


# ── roles ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _role_by_name(context: Context, name: str) -> int:
    role = context.authority.role(name)
    if role is None:
        raise SqlError("42704", f'role "{name}" does not exist')
    return role.oid


def principal_named(context: Context, role: str | int) -> Principal:
    """Return the principal for a role name or OID. The name "public" means the PUBLIC pseudo-role."""
    if isinstance(role, str):
        role = PUBLIC if role == "public" else _role_by_name(context, role)
    return Principal(context.authority, role)


# ── objects ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _relation(principal: Principal, oid: int) -> PrivilegeCodes | None:
    if find_by_oid(oid) is not None:
        return principal.builtin_relation_privileges(oid)
    item = principal.catalog.objects.get(oid)
    return principal.relation_privileges(item) if isinstance(item, Table | View | Sequence) else None


def _any_column(principal: Principal, oid: int) -> PrivilegeCodes | None:
    found = _relation(principal, oid)
    item = principal.catalog.objects.get(oid)
    if found is None or not isinstance(item, Table | View):
        return found
    return found.union(
        *[principal.column_privileges(item, column.number) for column in item.columns if not column.dropped]
    )


def _relation_by_name(context: Context, name: str) -> int:
    return int(type_by_oid(oids.REGCLASS).input(name, -1, context))


def _schema(principal: Principal, oid: int) -> PrivilegeCodes | None:
    known = oid in SYSTEM_SCHEMAS.values() or isinstance(principal.catalog.objects.get(oid), Schema)
    return principal.schema_privileges(oid) if known else None


def _schema_by_name(context: Context, name: str) -> int:
    if name in SYSTEM_SCHEMAS:
        return SYSTEM_SCHEMAS[name]
    schema = context.catalog.schema(name)
    if schema is None:
        raise SqlError("3F000", f'schema "{name}" does not exist')
    return schema.oid


def _database(principal: Principal, oid: int) -> PrivilegeCodes | None:
    database = principal.catalog.objects.get(oid)
    return principal.held(access_of(database)) if isinstance(database, Database) else None


def _database_by_name(context: Context, name: str) -> int:
    database = context.authority.database_named(name)
    if database is None:
        raise SqlError("3D000", f'database "{name}" does not exist')
    return database.oid


def _function(principal: Principal, oid: int) -> PrivilegeCodes | None:
    try:
        function_by_oid(principal.catalog, oid)
    except KeyError:
        return None
    return principal.function_privileges(oid)


def _function_by_name(context: Context, name: str) -> int:
    return int(type_by_oid(oids.REGPROCEDURE).input(name, -1, context))


def _type(principal: Principal, oid: int) -> PrivilegeCodes | None:
    return (
        principal.type_privileges(oid) if is_known_type(oid) or principal.catalog.user_type(oid) is not None else None
    )


def _type_by_name(context: Context, name: str) -> int:
    return int(type_by_oid(oids.REGTYPE).input(name, -1, context))


class Family(NamedTuple):
    """How a has_*_privilege function handles one kind of object.

    Attributes:
        codes: Maps each privilege name to its one-letter ACL code.
        by_name: Resolves an object name to its OID.
        privileges: Returns the codes that a principal holds on an OID, or None if there is no such object.
    """

    codes: dict[str, str]
    by_name: Callable[[Context, str], int]
    privileges: Callable[[Principal, int], PrivilegeCodes | None]


def _fixed_family(relation: str, kind: str, privilege: str, *, public: bool) -> Family:
    """Build the `Family` for a kind of object that cannot be created or granted.

    Only the built-in objects, which the bootstrap superuser owns, exist.
    """
    letter = privilege[0]

    def by_name(context: Context, name: str) -> int:
        oid: int | None = next((row[0] for row in catalog_rows.builtin_rows(relation) if row[1] == name), None)
        if oid is None:
            raise SqlError("42704", f'{kind} "{name}" does not exist')
        return oid

    def privileges(principal: Principal, oid: int) -> PrivilegeCodes | None:
        if all(row[0] != oid for row in catalog_rows.builtin_rows(relation)):
            return None
        if principal.has_privileges_of(BOOTSTRAP_ROLE_OID) or principal.is_superuser:
            return frozenset({letter, f"{letter}*"})
        return frozenset(letter if public else "")

    return Family({privilege: letter}, by_name, privileges)


_TABLE_PRIVILEGE_CODES = {
    "SELECT": "r", "INSERT": "a", "UPDATE": "w", "DELETE": "d", "TRUNCATE": "D", "REFERENCES": "x", "TRIGGER": "t",
    "MAINTAIN": "m", "HISTORY": "H",
}  # fmt: skip
_COLUMN_PRIVILEGE_CODES = {"SELECT": "r", "INSERT": "a", "UPDATE": "w", "REFERENCES": "x"}
FAMILIES: dict[str, Family] = {
    "has_table_privilege": Family(_TABLE_PRIVILEGE_CODES, _relation_by_name, _relation),
    "has_any_column_privilege": Family(_COLUMN_PRIVILEGE_CODES, _relation_by_name, _any_column),
    "has_sequence_privilege": Family({"USAGE": "U", "SELECT": "r", "UPDATE": "w"}, _relation_by_name, _relation),
    "has_schema_privilege": Family({"CREATE": "C", "USAGE": "U"}, _schema_by_name, _schema),
    "has_database_privilege": Family(
        {"CREATE": "C", "CONNECT": "c", "TEMPORARY": "T", "TEMP": "T"}, _database_by_name, _database
    ),
    "has_function_privilege": Family({"EXECUTE": "X"}, _function_by_name, _function),
    "has_type_privilege": Family({"USAGE": "U"}, _type_by_name, _type),
    "has_language_privilege": _fixed_family("pg_language", "language", "USAGE", public=True),
    "has_tablespace_privilege": _fixed_family("pg_tablespace", "tablespace", "CREATE", public=False),
    "has_server_privilege": _fixed_family("pg_foreign_server", "server", "USAGE", public=False),
    "has_foreign_data_wrapper_privilege": _fixed_family(
        "pg_foreign_data_wrapper", "foreign-data wrapper", "USAGE", public=False
    ),
}


def parse_privileges(text: str, codes: dict[str, str]) -> list[str]:
    """Parse a comma-separated list of privilege names into their ACL codes.

    A code is followed by `*` for WITH GRANT OPTION. Raises 22023 for a name that is not in `codes`.
    """
    result = []
    for part in text.split(","):
        name = part.strip().upper()
        plain = name.removesuffix("WITH GRANT OPTION").rstrip() if name.endswith(" WITH GRANT OPTION") else name
        if plain not in codes:
            raise SqlError("22023", f'unrecognized privilege type: "{part.strip()}"')
        result.append(codes[plain] + ("*" if plain != name else ""))
    return result


def _check_sequence(context: Context, oid: int) -> None:
    item = context.catalog.objects.get(oid)
    if isinstance(item, Table | View):
        raise SqlError("42809", f'"{item.name}" is not a sequence')


def _register(name: str, family: Family) -> None:
    def ask(context: Context, principal: Principal, target: str | int, privileges: str) -> bool | None:
        of_sequence = name == "has_sequence_privilege"
        if of_sequence:
            parse_privileges(
                privileges, family.codes
            )  # Match PostgreSQL's error order: only this function validates privileges before the object.
        oid = family.by_name(context, target) if isinstance(target, str) else target
        wanted = parse_privileges(privileges, family.codes)
        if of_sequence:
            _check_sequence(context, oid)
        held = family.privileges(principal, oid)
        return None if held is None else not held.isdisjoint(wanted)

    def for_current(context: Context, target: str | int, privileges: str) -> bool | None:
        return ask(context, context.principal, target, privileges)

    def for_role(context: Context, role: str | int, target: str | int, privileges: str) -> bool | None:
        return ask(context, principal_named(context, role), target, privileges)

    scalar(f"{name}(text,text)", f"{name}(oid,text)", context=True)(for_current)
    for role_type in ("name", "oid"):
        scalar(f"{name}({role_type},text,text)", f"{name}({role_type},oid,text)", context=True)(for_role)


for _name, _family in FAMILIES.items():
    _register(_name, _family)


@scalar("has_parameter_privilege(name,text,text)", "has_parameter_privilege(oid,text,text)", context=True)
def has_parameter_privilege(context: Context, role: str | int, parameter: str, privileges: str) -> bool:
    """Check whether `role` is a superuser, since privileges on parameters cannot be granted."""
    parse_privileges(privileges, {"SET": "s", "ALTER SYSTEM": "A"})
    return principal_named(context, role).is_superuser


@scalar("has_parameter_privilege(text,text)", context=True)
def has_own_parameter_privilege(context: Context, parameter: str, privileges: str) -> bool:
    return has_parameter_privilege(context, context.role_oid, parameter, privileges)


# ── columns ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _column_number(context: Context, relation: int, column: str | int) -> int | None:
    """Return the attribute number of a column given by name or number.

    Returns None if the relation or the number does not exist. Raises 42703 for an unknown column name.
    """
    system = find_by_oid(relation)
    item = context.catalog.objects.get(relation)
    if system is not None:
        numbers = {name: number for number, (name, _, _) in enumerate(system.columns, 1)}
    elif isinstance(item, (Table, View)):
        numbers = {definition.name: definition.number for definition in item.columns if not definition.dropped}
    else:
        return None
    if isinstance(column, int):
        return column if column in numbers.values() else None
    if column not in numbers:
        shown = system.name if system is not None else getattr(item, "name", "")
        raise SqlError("42703", f'column "{column}" of relation "{shown}" does not exist')
    return numbers[column]


def _column_privilege(
    context: Context, principal: Principal, relation: str | int, column: str | int, privileges: str
) -> bool | None:
    oid = _relation_by_name(context, relation) if isinstance(relation, str) else relation
    number = _column_number(context, oid, column)
    wanted = parse_privileges(privileges, _COLUMN_PRIVILEGE_CODES)
    held = _relation(principal, oid)
    if number is None or held is None:
        return None
    item = principal.catalog.objects.get(oid)
    if isinstance(item, Table | View):
        held |= principal.column_privileges(item, number)
    return not held.isdisjoint(wanted)


def _current_column_privilege(context: Context, relation: str | int, column: str | int, privileges: str) -> bool | None:
    return _column_privilege(context, context.principal, relation, column, privileges)


def _role_column_privilege(
    context: Context, role: str | int, relation: str | int, column: str | int, privileges: str
) -> bool | None:
    return _column_privilege(context, principal_named(context, role), relation, column, privileges)


for _relation_type in ("text", "oid"):
    for _column_type in ("text", "int2"):
        _tail = f"{_relation_type},{_column_type},text"
        scalar(f"has_column_privilege({_tail})", context=True)(_current_column_privilege)
        scalar(f"has_column_privilege(name,{_tail})", f"has_column_privilege(oid,{_tail})", context=True)(
            _role_column_privilege
        )


# ── membership ──────────────────────────────────────────────────────────────────────────────────────────────────────

_MEMBERSHIP = {"USAGE": has_privileges_of, "MEMBER": is_member_of, "SET": can_set_role}


def _has_role(context: Context, member: int, role: int, privileges: str) -> bool:
    checks = []
    for part in privileges.split(","):
        name = part.strip().upper()
        plain = name.removesuffix(" WITH GRANT OPTION").removesuffix(" WITH ADMIN OPTION").rstrip()
        if plain not in _MEMBERSHIP:
            raise SqlError("22023", f'unrecognized privilege type: "{part.strip()}"')
        checks.append(_MEMBERSHIP[plain] if plain == name else is_admin_of)
    return any(check(context.authority, member, role) for check in checks)


def _role_argument(context: Context, role: Any) -> int:
    return _role_by_name(context, role) if isinstance(role, str) else int(role)


@scalar("pg_has_role(name,text)", "pg_has_role(oid,text)", context=True)
def pg_has_role(context: Context, role: str | int, privileges: str) -> bool:
    return _has_role(context, context.role_oid, _role_argument(context, role), privileges)


@scalar(
    "pg_has_role(name,name,text)",
    "pg_has_role(name,oid,text)",
    "pg_has_role(oid,name,text)",
    "pg_has_role(oid,oid,text)",
    context=True,
)
def pg_has_role_of(context: Context, member: str | int, role: str | int, privileges: str) -> bool:
    return _has_role(context, _role_argument(context, member), _role_argument(context, role), privileges)
