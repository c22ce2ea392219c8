"""CREATE, ALTER and DROP ROLE, USER and GROUP, and who may do that: superusers, and with CREATEROLE those who administer a role.

The DETAIL of a refusal says what is missing, in PostgreSQL's words. Membership is in `role_grants.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

import msgspec

from frontend.access.memberships import is_admin_of, is_superuser
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names, role_grants
from frontend.sql.ddl.databases import find_database
from frontend.sql.ddl.environment import at_once
from frontend.sql.ddl.setting_values import changed_settings
from frontend.sql.parser import syntax_commands
from frontend.types.catalog_timestamps import stored_moment
from frontend.wire.auth.scram import make_verifier, parse_verifier, password_matches
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, DATABASE_OID, FIRST_USER_OID, Database, Membership, Role

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser.syntax import Option

_FLAGS = {
    "superuser": "superuser",
    "createdb": "create_database",
    "createrole": "create_role",
    "inherit": "inherit",
    "login": "login",
    "replication": "replication",
    "bypassrls": "bypass_rls",
}
ITERATIONS_MAX = 100_000
"""Of a verifier that comes from outside: comparing a password with it takes as long as these, 50 ms, and nobody is served meanwhile."""

_RESERVED = frozenset({"public", "none", "current_role", "current_user", "session_user"})
_OWN_ATTRIBUTES = {
    "CREATEDB": "create_database",
    "REPLICATION": "replication",
    "BYPASSRLS": "bypass_rls",
    "SUPERUSER": "superuser",
}
"""Attributes that only a role that has them may give to others."""
_SUPERUSERS_ONLY = "Only roles with the SUPERUSER attribute may {} roles with the SUPERUSER attribute."


class _Fields(TypedDict, total=False):
    superuser: bool
    create_database: bool
    create_role: bool
    inherit: bool
    login: bool
    replication: bool
    bypass_rls: bool
    connection_limit: int
    password: str | None
    valid_until: str | None


@at_once
def create_role(environment: DdlEnvironment, node: syntax_commands.CreateRole) -> str:
    """CREATE ROLE | USER | GROUP."""
    draft = environment.draft
    fields = _fields(environment, node.options)
    creator = _current(environment)
    if creator is None or not (creator.superuser or creator.create_role):
        raise _denied("create role", "Only roles with the CREATEROLE attribute may create roles.")
    if not creator.superuser:
        for word, attribute in _OWN_ATTRIBUTES.items():
            if fields.get(attribute) and not getattr(creator, attribute):
                detail = f"Only roles with the {word} attribute may create roles with the {word} attribute."
                raise _denied("create role", detail)
    check_role_name(node.name)
    if draft.catalog.role(node.name) is not None:
        raise SqlError("42710", f'role "{node.name}" already exists')
    if node.kind == "user" and "login" not in fields:
        fields["login"] = True
    role = Role(oid=draft.new_oid(), name=node.name, **fields)
    draft.put(role)
    named = {
        option.name: [names.require_role(environment, name) for name in option.value]
        for option in node.options
        if isinstance(option.value, list)
    }
    for group in named.get("in role", ()):
        role_grants.require_grantable(environment, group, granting=True)
        role_grants.add_members(environment, group.oid, [role.oid])
    if not creator.superuser:
        # The creator administers what it made. It may grant itself the role's rights, which it does not have by itself.
        mine = Membership(role.oid, admin=True, inherit=False, settable=False)
        creator = _current(environment)  # as `in role` has left it
        assert creator is not None
        draft.put(msgspec.structs.replace(creator, member_of=(*creator.member_of, mine)))
    role_grants.add_members(environment, role.oid, [member.oid for member in named.get("role", ())])
    administrators = [member.oid for member in named.get("admin", ())]
    role_grants.add_members(environment, role.oid, administrators, role_grants.GrantOptions(admin=True))
    return "CREATE ROLE"


def check_role_name(name: str) -> None:
    """42939 for the names that no role may get, and that no predefined role may lose."""
    if name in _RESERVED:
        raise SqlError("42939", f'role name "{name}" is reserved')
    if name.startswith("pg_"):
        raise SqlError(
            "42939", f'role name "{name}" is reserved', detail='Role names starting with "pg_" are reserved.'
        )


def _current(environment: DdlEnvironment) -> Role | None:
    """The current role; None where it was dropped, which may do nothing here."""
    role = environment.draft.catalog.objects.get(environment.context.role_oid)
    return role if isinstance(role, Role) else None


def _denied(action: str, detail: str) -> SqlError:
    return SqlError("42501", f"permission denied to {action}", detail=detail)


def _fields(environment: DdlEnvironment, options: Sequence[Option]) -> _Fields:
    fields: _Fields = {}
    seen: set[str] = set()
    for option in options:
        if option.name in seen:
            raise SqlError("42601", "conflicting or redundant options", position=option.position or None)
        seen.add(option.name)
        flag = _FLAGS.get(option.name)
        if flag is not None:
            fields[flag] = option.value == "true"  # type: ignore[literal-required]
        elif option.name == "password":
            fields["password"] = _verifier(environment, option.value)
        elif option.name == "connection limit":
            limit = int(option.value) if isinstance(option.value, str) else -1
            if limit < -1:
                raise SqlError("22023", f"invalid connection limit: {limit}")
            fields["connection_limit"] = limit
        elif option.name == "valid until":
            assert isinstance(option.value, str)
            fields["valid_until"] = stored_moment(option.value, environment.context)
        elif option.name == "sysid":
            environment.context.notice("00000", "SYSID can no longer be specified")
    return fields


def _verifier(environment: DdlEnvironment, password: str | list[str] | None) -> str | None:
    """What is stored for a password: its SCRAM verifier; a verifier given as such stays as it is."""
    if password is None:
        return None
    assert isinstance(password, str)
    verifier = parse_verifier(password)
    if verifier is not None and verifier.iterations > ITERATIONS_MAX:
        raise unsupported(f"a SCRAM verifier of more than {ITERATIONS_MAX} iterations")
    if not password or (verifier is not None and password_matches(verifier, "")):
        environment.context.notice("00000", "empty string is not a valid password, clearing password")
        return None
    if verifier is not None:
        return password
    if len(password) == 35 and password.startswith("md5") and set(password[3:]) <= set("0123456789abcdef"):
        raise unsupported("MD5 password", hint="Give the password itself, or its SCRAM-SHA-256 verifier.")
    return str(make_verifier(password))


@at_once
def alter_role(environment: DdlEnvironment, node: syntax_commands.AlterRole) -> str:
    """ALTER ROLE … options, and ALTER GROUP … ADD | DROP USER."""
    _refuse_reserved(node.role)
    fields = _fields(environment, node.options)
    role = names.resolve_role(environment, node.role)
    _require_alterable(environment, role, fields, members=node.add_members is not None)
    if node.add_members is not None:
        members = [
            names.require_role(environment, name).oid
            for option in node.options
            for name in (option.value if isinstance(option.value, list) else ())
        ]
        change = role_grants.add_members if node.add_members else role_grants.remove_members
        change(environment, role.oid, members)
        return "ALTER ROLE"
    if role.oid == BOOTSTRAP_ROLE_OID and fields.get("superuser") is False:
        raise SqlError(
            "0A000",
            "permission denied to alter role",
            detail="The bootstrap user must have the SUPERUSER attribute.",
        )
    environment.draft.put(msgspec.structs.replace(role, **fields))
    return "ALTER ROLE"


def _refuse_reserved(node: syntax_commands.RoleName) -> None:
    if node.kind == "name" and node.name.startswith("pg_"):
        raise SqlError("42939", f'role name "{node.name}" is reserved', detail="Cannot alter reserved roles.")


def _require_alterable(environment: DdlEnvironment, role: Role, fields: _Fields, *, members: bool) -> None:
    """42501 unless the current role may make these changes to `role`; `members`: or add and drop its members."""
    current = _current(environment)
    if current is not None and current.superuser:
        return
    if role.superuser:
        raise _denied("alter role", _SUPERUSERS_ONLY.format("alter"))
    if "superuser" in fields:
        raise _denied("alter role", "Only roles with the SUPERUSER attribute may change the SUPERUSER attribute.")
    administers = current is not None and is_admin_of(environment.draft.catalog, current.oid, role.oid)
    if current is None or not (current.create_role and administers):
        if fields.keys() - {"password"}:
            raise _denied("alter role", _administrators_only("alter", role))
        if "password" in fields and (current is None or role.oid != current.oid):
            raise _denied(
                "alter role",
                "To change another role's password, the current user must have the CREATEROLE attribute and the ADMIN "
                "option on the role.",
            )
    else:
        for word, attribute in _OWN_ATTRIBUTES.items():
            if attribute in fields and not getattr(current, attribute):
                detail = f"Only roles with the {word} attribute may change the {word} attribute."
                raise _denied("alter role", detail)
    if members and not administers:
        detail = f'Only roles with the ADMIN option on role "{role.name}" may add or drop members.'
        raise _denied("alter role", detail)


def _administrators_only(verb: str, role: Role) -> str:
    return f'Only roles with the CREATEROLE attribute and the ADMIN option on role "{role.name}" may {verb} this role.'


def require_administrator(environment: DdlEnvironment, role: Role, verb: str) -> None:
    """42501 unless the current role may drop or rename `role`: superusers only by superusers, others by who administers them."""
    current = _current(environment)
    if current is not None and current.superuser:
        return
    if role.superuser:
        raise _denied(f"{verb} role", _SUPERUSERS_ONLY.format(verb))
    if current is None or not (current.create_role and is_admin_of(environment.draft.catalog, current.oid, role.oid)):
        raise _denied(f"{verb} role", _administrators_only(verb, role))


@at_once
def alter_role_setting(environment: DdlEnvironment, node: syntax_commands.AlterRoleSetting) -> str:
    """ALTER ROLE … SET | RESET: what a session of the role, or of any, begins with."""
    draft = environment.draft
    database = None if node.database is None else find_database(environment, node.database)
    if node.role is None:
        if database is not None:
            names.require_owner(environment, database)
            settings = changed_settings(environment, database.settings, node.setting)
            draft.put(msgspec.structs.replace(database, settings=settings))
        else:
            if not is_superuser(draft.catalog, environment.context.role_oid):
                detail = "Only roles with the SUPERUSER attribute may alter settings globally."
                raise _denied("alter setting", detail)
            first = draft.catalog.objects[DATABASE_OID]
            assert isinstance(first, Database)
            settings = changed_settings(environment, first.default_settings, node.setting)
            draft.put(msgspec.structs.replace(first, default_settings=settings))
        return "ALTER ROLE"
    _refuse_reserved(node.role)
    role = names.resolve_role(environment, node.role)
    if role.superuser or role.oid != environment.context.role_oid:
        require_administrator(environment, role, "alter")
    if database is None:
        role = msgspec.structs.replace(role, settings=changed_settings(environment, role.settings, node.setting))
    else:
        before = role.settings_in(database.oid)
        role = role.with_settings_in(database.oid, changed_settings(environment, before, node.setting))
    draft.put(role)
    return "ALTER ROLE"


@at_once
def drop_role(environment: DdlEnvironment, node: syntax_commands.DropRole) -> str:
    """DROP ROLE; 2BP01 while the role owns something or has privileges."""
    draft, context = environment.draft, environment.context
    current = _current(environment)
    if current is None or not (current.superuser or current.create_role):
        detail = "Only roles with the CREATEROLE attribute and the ADMIN option on the target roles may drop roles."
        raise _denied("drop role", detail)
    chosen: list[Role] = []
    for spec in node.roles:
        if spec.kind != "name":
            raise SqlError("22023", "cannot use special role specifier in DROP ROLE")
        role = draft.catalog.role(spec.name)
        if role is None:
            if not node.if_exists:
                raise SqlError("42704", f'role "{spec.name}" does not exist')
            context.notice("00000", f'role "{spec.name}" does not exist, skipping')
            continue
        if role.oid == context.role_oid:
            raise SqlError("55006", "current user cannot be dropped")
        if role.oid == context.session_role_oid:
            raise SqlError("55006", "session user cannot be dropped")
        require_administrator(environment, role, "drop")
        if role.oid < FIRST_USER_OID:
            raise SqlError("2BP01", f"cannot drop role {role.name} because it is required by the database system")
        role_grants.forget_role(environment, role.oid)
        chosen.append(role)
    for role in chosen:
        lines = _uses(environment, role)
        if lines:
            raise SqlError(
                "2BP01",
                f'role "{role.name}" cannot be dropped because some objects depend on it',
                detail="\n".join(lines),
            )
    draft.drop(*[role.oid for role in chosen])
    return "DROP ROLE"


def _uses(environment: DdlEnvironment, role: Role) -> list[str]:
    from frontend.sql.ddl.owned import uses_of

    catalog = environment.draft.catalog
    lines = list(uses_of(environment, role.oid))
    for grant in role_grants.grants_by(catalog, role.oid):
        member, group = catalog.objects[grant.member].name, catalog.objects[grant.membership.role].name
        lines.append(f"privileges for membership of role {member} in role {group}")
    return lines
