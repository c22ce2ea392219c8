"""CREATE, ALTER and DROP ROLE, USER and GROUP, and their permission checks.

These statements are allowed for superusers, and for roles with CREATEROLE that have the ADMIN option on the target
role. The DETAIL of a permission error says what is missing, in PostgreSQL's wording. Role membership is handled in
`role_grants.py`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TypedDict

import msgspec

from frontend.access.memberships import is_admin_of, is_superuser
from frontend.errors import SqlError, unsupported
from frontend.settings.settings import DPU_PER_MINUTE, definitions
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import without_repeats
from frontend.sql.ddl.arguments.setting_values import changed_settings, written_value
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants import role_grants
from frontend.sql.ddl.kinds import ObjectKind, implements
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.types.catalog_timestamps import to_catalog_timestamp
from frontend.wire.auth.scram import (
    SCRAM,
    VERIFIER_LENGTH_MAX,
    make_verifier,
    parse_verifier,
    password_matches,
    require_normalizable,
)
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, DATABASE_OID, FIRST_USER_OID, Database, Membership, Role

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
"""Maximum iteration count of a client-supplied SCRAM verifier.

Checking a password at this count takes 50 ms, during which the node serves no other session.
"""
IAM_PRINCIPALS_MAX = 1000
"""Maximum number of IAM principals that are mapped to one role."""

_RESERVED = frozenset({"public", "none", "current_role", "current_user", "session_user"})
_OWN_ATTRIBUTES = {
    "CREATEDB": "create_database",
    "REPLICATION": "replication",
    "BYPASSRLS": "bypass_rls",
    "SUPERUSER": "superuser",
}
"""Attributes that a role can give to another role only if it has them itself."""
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


@executes(ast.CreateRole)
@as_generator
def create_role(environment: DdlEnvironment, node: ast.CreateRole) -> str:
    """Execute CREATE ROLE, USER or GROUP."""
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
    _check_password_use(environment, node.name, fields)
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
        # The creator gets ADMIN on the new role. It does not inherit the role's privileges, but may grant them to
        # itself.
        mine = Membership(role.oid, admin=True, inherit=False, settable=False)
        creator = _current(environment)  # Reload: IN ROLE may have changed the record.
        assert creator is not None
        draft.put(msgspec.structs.replace(creator, member_of=(*creator.member_of, mine)))
    role_grants.add_members(environment, role.oid, [member.oid for member in named.get("role", ())])
    administrators = [member.oid for member in named.get("admin", ())]
    role_grants.add_members(environment, role.oid, administrators, role_grants.GrantOptions(admin=True))
    return "CREATE ROLE"


def check_role_name(name: str) -> None:
    """Raise 42939 for a reserved name. No role may take such a name, and no predefined role may lose it."""
    if name in _RESERVED:
        raise SqlError("42939", f'role name "{name}" is reserved')
    if name.startswith("pg_"):
        raise SqlError(
            "42939", f'role name "{name}" is reserved', detail='Role names starting with "pg_" are reserved.'
        )


def _current(environment: DdlEnvironment) -> Role | None:
    """Return the current role, or None if it has been dropped. A dropped role may not manage roles."""
    role = environment.draft.catalog.objects.get(environment.context.role_oid)
    return role if isinstance(role, Role) else None


def _denied(action: str, detail: str) -> SqlError:
    return SqlError("42501", f"permission denied to {action}", detail=detail)


def _fields(environment: DdlEnvironment, options: Sequence[Option]) -> _Fields:
    fields: _Fields = {}
    for option in without_repeats(options):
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
            fields["valid_until"] = to_catalog_timestamp(option.value, environment.context)
        elif option.name == "sysid":
            environment.context.notice("00000", "SYSID can no longer be specified")
    return fields


def _check_password_use(environment: DdlEnvironment, name: str, fields: Mapping[str, object]) -> None:
    """Refuse to change a password that the service manages, and give notice of one that no login can use."""
    use = environment.context.system.password_use(name) if "password" in fields else None
    if use == "managed":
        hint = "Change it with `boreal cluster url NAME --new-password`."
        raise SqlError("55000", f'the password of role "{name}" is managed by the service', hint=hint)
    if use == "ignored" and fields["password"]:
        message = (
            f'role "{name}" cannot log in with this password: use AWS IAM GRANT and a token, or the profile postgres'
        )
        environment.context.notice("00000", message)


def _verifier(environment: DdlEnvironment, password: str | list[str] | None) -> str | None:
    """Return the SCRAM verifier to store for a password, or None for a null or empty password.

    A password that is already a verifier is stored unchanged.
    """
    if password is None:
        return None
    assert isinstance(password, str)
    if len(password) > VERIFIER_LENGTH_MAX and password.startswith(f"{SCRAM}$"):
        detail = f"Encrypted passwords must be no longer than {VERIFIER_LENGTH_MAX} bytes."
        raise SqlError("54000", "encrypted password is too long", detail=detail)
    verifier = parse_verifier(password)
    if verifier is not None and verifier.iterations > ITERATIONS_MAX:
        raise unsupported(f"a SCRAM verifier of more than {ITERATIONS_MAX} iterations")
    if not password or (verifier is not None and password_matches(verifier, "")):
        environment.context.notice("00000", "empty string is not a valid password, clearing password")
        return None
    if verifier is not None:
        return password
    if len(password) == 35 and password.startswith("md5") and set(password[3:]) <= set("0123456789abcdef"):
        raise unsupported("MD5 password", hint="Specify the plaintext password or its SCRAM-SHA-256 verifier.")
    require_normalizable(password)
    return str(make_verifier(password))


@executes(ast.AlterRole)
@as_generator
def alter_role(environment: DdlEnvironment, node: ast.AlterRole) -> str:
    """Execute ALTER ROLE with options, or ALTER GROUP … ADD | DROP USER."""
    _refuse_reserved(node.role)
    fields = _fields(environment, node.options)
    role = names.resolve_role(environment, node.role)
    members = [name for option in node.options if isinstance(option.value, list) for name in option.value]
    _require_alterable(environment, role, fields, members=bool(members))
    _check_password_use(environment, role.name, fields)
    if role.oid == BOOTSTRAP_ROLE_OID and fields.get("superuser") is False:
        raise SqlError(
            "0A000",
            "permission denied to alter role",
            detail="The bootstrap user must have the SUPERUSER attribute.",
        )
    if fields:
        environment.draft.put(msgspec.structs.replace(role, **fields))
    if members:
        change = role_grants.remove_members if node.add_members is False else role_grants.add_members
        change(environment, role.oid, [names.require_role(environment, name).oid for name in members])
    return "ALTER ROLE"


@executes(ast.IamGrant)
@as_generator
def iam_grant(environment: DdlEnvironment, node: ast.IamGrant) -> str:
    """Execute AWS IAM GRANT or REVOKE, which allows or forbids an IAM principal to log in as a role.

    A mapping gives the same access as the role's password, so it requires the same privileges as setting that.
    """
    context, arn = environment.context, node.arn
    _refuse_reserved(node.role)
    role = names.resolve_role(environment, node.role)
    if role.oid != context.role_oid:
        require_administrator(environment, role, "alter")
    if not re.fullmatch(r"arn:aws:iam::\d{12}:(user|role)/[\w+=,.@/-]{1,576}", arn, re.ASCII):
        hint = "Write arn:aws:iam::ACCOUNT:user/NAME or arn:aws:iam::ACCOUNT:role/NAME, with an account of 12 digits."
        raise SqlError("22023", "invalid ARN of an IAM user or role", hint=hint)
    principals = dict(role.iam_principals)
    if not node.grant:
        if principals.pop(arn, None) is None:
            context.notice("00000", f'role "{role.name}" has not been granted to "{arn}", skipping')
    elif role.name == "admin":
        raise unsupported('AWS IAM GRANT of role "admin"', hint="Allow the principal the action dsql:DbConnectAdmin.")
    else:
        principals.setdefault(arn, context.role_oid)
        if len(principals) > IAM_PRINCIPALS_MAX:
            raise SqlError("54000", f"a role can be granted to at most {IAM_PRINCIPALS_MAX} IAM principals")
    environment.draft.put(msgspec.structs.replace(role, iam_principals=principals))
    return "AWS IAM GRANT" if node.grant else "AWS IAM REVOKE"


def _refuse_reserved(node: ast.RoleName) -> None:
    if node.kind == "name" and node.name.startswith("pg_"):
        raise SqlError("42939", f'role name "{node.name}" is reserved', detail="Cannot alter reserved roles.")


def _require_alterable(environment: DdlEnvironment, role: Role, fields: _Fields, *, members: bool) -> None:
    """Raise 42501 unless the current role may change these fields of `role` and, if `members`, its members."""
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
    """Raise 42501 unless the current role may drop, rename or alter `role`.

    A superuser role requires a superuser. Any other role requires CREATEROLE and the ADMIN option on it.
    """
    current = _current(environment)
    if current is not None and current.superuser:
        return
    if role.superuser:
        raise _denied(f"{verb} role", _SUPERUSERS_ONLY.format(verb))
    if current is None or not (current.create_role and is_admin_of(environment.draft.catalog, current.oid, role.oid)):
        raise _denied(f"{verb} role", _administrators_only(verb, role))


@executes(ast.AlterRoleSetting)
@as_generator
def alter_role_setting(environment: DdlEnvironment, node: ast.AlterRoleSetting) -> str:
    """Execute ALTER ROLE … SET | RESET, which changes the initial session settings of one role or of all."""
    draft = environment.draft
    database = None if node.database is None else names.find_database(environment, node.database)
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
        role = msgspec.structs.replace(role, settings=_changed_role_settings(environment, role, node.setting))
    else:
        before = role.settings_in(database.oid)
        role = role.with_settings_in(database.oid, changed_settings(environment, before, node.setting))
    draft.put(role)
    return "ALTER ROLE"


def _changed_role_settings(environment: DdlEnvironment, role: Role, change: ast.Set | ast.Reset) -> dict[str, str]:
    """Return a role's settings after a SET or RESET. Only its administrators can change its budget."""
    if (change.name or "").lower() == DPU_PER_MINUTE:
        require_administrator(environment, role, "alter")
        settings = {name: value for name, value in role.settings.items() if name.lower() != DPU_PER_MINUTE}
        if isinstance(change, ast.Set) and (value := written_value(change)) is not None:
            definition = definitions()[DPU_PER_MINUTE]
            settings[DPU_PER_MINUTE] = definition.parse(value, definition)
        return settings
    settings = changed_settings(environment, role.settings, change)
    if change.name is None and (role.superuser or role.oid != environment.context.role_oid):  # an administrator
        settings.pop(DPU_PER_MINUTE, None)
    return settings


@executes(ast.DropRole)
@as_generator
def drop_role(environment: DdlEnvironment, node: ast.DropRole) -> str:
    """Execute DROP ROLE. Raise 2BP01 if the role still owns objects or holds privileges."""
    draft, context = environment.draft, environment.context
    current = _current(environment)
    if current is None or not (current.superuser or current.create_role):
        detail = "Only roles with the CREATEROLE attribute and the ADMIN option on the target roles may drop roles."
        raise _denied("drop role", detail)

    # As in PostgreSQL, the first pass removes the members of all the roles. A membership in one of them that another
    # has granted then does not count as a dependency in the second pass.
    chosen: list[Role] = []
    for spec in node.roles:
        if spec.kind != "name":
            raise SqlError("22023", "cannot use special role specifier in DROP ROLE")
        role = draft.catalog.role(spec.name)
        if role is None:
            names.report_missing(environment, "42704", f'role "{spec.name}" does not exist', skips=node.if_exists)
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
    from frontend.sql.ddl.administration.owned import uses_of

    catalog = environment.draft.catalog
    lines = list(uses_of(environment, role.oid))
    for grant in role_grants.grants_by(catalog, role.oid):
        member, group = catalog.objects[grant.member].name, catalog.objects[grant.membership.role].name
        lines.append(f"privileges for membership of role {member} in role {group}")
    return lines


@implements("role")
class _Roles(ObjectKind):
    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        role = names.require_role(environment, node.names[-1])
        if role.oid == environment.context.session_role_oid:
            raise SqlError("0A000", "session user cannot be renamed")
        if role.oid == environment.context.role_oid:
            raise SqlError("0A000", "current user cannot be renamed")
        check_role_name(role.name)
        check_role_name(node.new_name)
        if environment.draft.catalog.role(node.new_name) is not None:
            raise SqlError("42710", f'role "{node.new_name}" already exists')
        require_administrator(environment, role, "rename")
        _check_password_use(environment, role.name, {"password": None})  # a managed password stays with the name
        environment.draft.put(msgspec.structs.replace(role, name=node.new_name))

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        role = names.require_role(environment, node.names[-1])
        _require_may_comment(environment, role)
        environment.draft.put(msgspec.structs.replace(role, comment=node.text))


def _require_may_comment(environment: DdlEnvironment, role: Role) -> None:
    catalog, current = environment.draft.catalog, environment.context.role_oid
    if is_superuser(catalog, current):
        return
    if role.superuser:
        raise SqlError("42501", "permission denied", detail="The current user must have the SUPERUSER attribute.")
    asking = catalog.objects.get(current)
    if not (isinstance(asking, Role) and asking.create_role and is_admin_of(catalog, current, role.oid)):
        detail = f'The current user must have the ADMIN option on role "{role.name}".'
        raise SqlError("42501", "permission denied", detail=detail)
