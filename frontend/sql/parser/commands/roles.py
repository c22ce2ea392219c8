"""Parser for roles and privileges: CREATE ROLE, ALTER ROLE, GRANT, REVOKE, default privileges and REASSIGN OWNED."""

from __future__ import annotations

from typing import Literal

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_function_signature, parse_role, parse_roles
from frontend.sql.parser.commands.settings import parse_set_or_reset, parse_variable_name
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES, LABELS

ROLE_FLAGS = ("superuser", "createrole", "replication", "createdb", "login", "bypassrls")
# Keywords after GRANT ... ON → object kind.
GRANT_KINDS = {
    ("table",): "table",
    ("sequence",): "sequence",
    ("foreign", "data", "wrapper"): "foreign data wrapper",
    ("foreign", "server"): "foreign server",
    ("function",): "function",
    ("procedure",): "procedure",
    ("routine",): "routine",
    ("database",): "database",
    ("domain",): "domain",
    ("language",): "language",
    ("large", "object"): "large object",
    ("parameter",): "parameter",
    ("schema",): "schema",
    ("tablespace",): "tablespace",
    ("type",): "type",
}
RESERVED_AFTER_OBJECTS = {"to", "from"}  # in GRANT ... ON sequence TO ..., "sequence" is a table name
ALL_IN_SCHEMA = {
    "tables": "table",
    "sequences": "sequence",
    "functions": "function",
    "procedures": "procedure",
    "routines": "routine",
}


@production("create role, create user, create group")
def parse_create_role(parser: Parser) -> ast.CreateRole:
    """Parse CREATE ROLE."""
    position = parser.begin("create")
    kind: Literal["role", "user", "group"] = parser.one_of("role", "user", "group")
    role = parse_role(parser)
    if role.kind == "public":
        raise SqlError("42939", 'role name "public" is reserved', position=role.position)
    if role.kind != "name":
        raise SqlError("42939", f"{role.kind.upper()} cannot be used as a role name here", position=role.position)
    parser.accept("with")
    result = ast.CreateRole(kind, role.name, position=position)
    while (option := _parse_role_option(parser, creating=True)) is not None:
        result.options.append(option)
    return result


def _parse_role_option(parser: Parser, *, creating: bool) -> ast.Option | None:
    """Parse one option of CREATE ROLE or ALTER ROLE. Return None if no option follows."""
    position = parser.position
    word = parser.type
    if parser.accept("password"):
        return ast.Option("password", None if parser.accept("null") else parser.string(), position=position)
    if parser.accept_any("encrypted", "unencrypted"):
        parser.expect("password")
        if word == "unencrypted":
            raise SqlError(
                "0A000",
                "UNENCRYPTED PASSWORD is no longer supported",
                hint="Remove UNENCRYPTED to store the password in encrypted form instead.",
                position=position,
            )
        return ast.Option("password", parser.string(), position=position)
    if parser.accept("inherit"):
        return ast.Option("inherit", "true", position=position)
    if parser.accept_phrase("connection", "limit"):
        return ast.Option("connection limit", str(parser.signed_integer()), position=position)
    if parser.accept_phrase("valid", "until"):
        return ast.Option("valid until", parser.string(), position=position)
    if parser.accept("user"):  # USER is an old spelling of ROLE.
        return ast.Option("role", _parse_role_names(parser), position=position)

    # As in PostgreSQL, flags such as LOGIN and NOLOGIN are identifiers. INHERIT is a keyword, but NOINHERIT is not.
    if word == "IDENT":
        name = parser.values[parser.index]
        flag = name.removeprefix("no")
        if flag in ROLE_FLAGS or name == "noinherit":
            parser.advance()
            return ast.Option(flag, "true" if flag == name else "false", position=position)
        raise SqlError("42601", f'unrecognized role option "{name}"', position=position)

    # Only CREATE ROLE accepts these.
    if creating:
        if parser.accept("sysid"):
            return ast.Option("sysid", str(parser.integer()), position=position)
        if parser.accept_any("admin", "role"):
            return ast.Option(word, _parse_role_names(parser), position=position)
        if parser.accept("in"):
            parser.one_of("role", "group")
            return ast.Option("in role", _parse_role_names(parser), position=position)
    return None


def _parse_role_names(parser: Parser) -> list[str]:
    return [role.name if role.kind == "name" else role.kind for role in parse_roles(parser)]


@production("alter role, alter user, alter group")
def parse_alter_role(parser: Parser) -> ast.Statement:
    """Parse ALTER ROLE."""
    position = parser.begin("alter")
    group = parser.type == "group"
    parser.advance()
    if parser.type == "all" and not group:
        parser.advance()
        return _parse_role_setting(parser, None, position)
    role = parse_role(parser)
    if parser.accept_phrase("rename", "to"):
        return ast.Rename("role", parser.non_reserved_word(), names=[role.name], position=position)
    if group:
        add = parser.one_of("add", "drop") == "add"
        parser.expect("user")
        start = parser.position
        members = ast.Option("role", _parse_role_names(parser), position=start)
        return ast.AlterRole(role, [members], add, position=position)
    if parser.type in ("in", "set", "reset"):
        return _parse_role_setting(parser, role, position)
    parser.accept("with")
    result = ast.AlterRole(role, [], position=position)
    while (option := _parse_role_option(parser, creating=False)) is not None:
        result.options.append(option)
    return result


def _parse_role_setting(parser: Parser, role: ast.RoleName | None, position: int) -> ast.AlterRoleSetting:
    """Parse `[IN DATABASE name] {SET | RESET} ...` of ALTER ROLE. `role` is None for ALL."""
    database = parser.name() if parser.accept_phrase("in", "database") else None
    return ast.AlterRoleSetting(role, database, parse_set_or_reset(parser), position=position)


@production("reassign")
def parse_reassign(parser: Parser) -> ast.ReassignOwned:
    """Parse REASSIGN OWNED."""
    position = parser.begin("reassign", "owned", "by")
    roles = parse_roles(parser)
    parser.expect("to")
    return ast.ReassignOwned(roles, parse_role(parser), position=position)


@production("IDENT IDENT grant, IDENT IDENT revoke")
def parse_iam_grant(parser: Parser) -> ast.IamGrant:
    """Parse AWS IAM GRANT or AWS IAM REVOKE. AWS and IAM are not keywords."""
    position = parser.position
    if (parser.values[parser.index], parser.values[parser.index + 1]) != ("aws", "iam"):
        raise parser.error()
    parser.expect("IDENT", "IDENT")
    grant = parser.one_of("grant", "revoke") == "grant"
    role = parse_role(parser)
    parser.expect("to" if grant else "from")
    return ast.IamGrant(grant, role, parser.string(), position=position)


@production("grant")
def parse_grant(parser: Parser) -> ast.Statement:
    """Parse GRANT."""
    position = parser.begin("grant")
    privileges = _parse_privileges(parser)
    if parser.type == "on":
        result = _parse_grant_on(parser, True, privileges, position)
        parser.expect("to")
        result.grantees = _parse_grantees(parser)
        result.grant_option = parser.accept_phrase("with", "grant", "option")
        result.granted_by = _parse_granted_by(parser)
        return result
    if not privileges or privileges[0].name is None:
        raise parser.error()
    parser.expect("to")
    role_grant = ast.GrantRole(True, _parse_role_privileges(privileges), parse_roles(parser), position=position)
    if parser.accept("with"):
        role_grant.options = parser.list_of(_parse_role_grant_option, parser)
    role_grant.granted_by = _parse_granted_by(parser)
    return role_grant


def _parse_role_grant_option(parser: Parser) -> ast.Option:
    position = parser.position
    name = parser.label()
    if parser.accept("option"):
        value = "true"
    else:
        value = parser.one_of("true", "false")
    return ast.Option(name, value, position=position)


@production("revoke")
def parse_revoke(parser: Parser) -> ast.Statement:
    """Parse REVOKE."""
    position = parser.begin("revoke")
    option_for = None
    if parser.type in COLUMN_NAMES and parser.ahead() == "option":
        option_for = parser.label()
        parser.expect("option", "for")
    elif parser.accept_phrase("grant", "option", "for"):
        option_for = "grant"
    privileges = _parse_privileges(parser)
    if parser.type == "on" and option_for in (None, "grant"):
        result = _parse_grant_on(parser, False, privileges, position)
        parser.expect("from")
        result.grantees = _parse_grantees(parser)
        result.grant_option = option_for is not None
        result.granted_by = _parse_granted_by(parser)
        result.cascade = parser.cascade()
        return result
    if not privileges or privileges[0].name is None:
        raise parser.error()
    parser.expect("from")
    role_grant = ast.GrantRole(False, _parse_role_privileges(privileges), parse_roles(parser), position=position)
    if option_for is not None:
        role_grant.options.append(ast.Option(option_for, "false", position=position))
    role_grant.granted_by = _parse_granted_by(parser)
    role_grant.cascade = parser.cascade()
    return role_grant


def _parse_privileges(parser: Parser) -> list[ast.Privilege]:
    """Parse `ALL [PRIVILEGES] [(columns)]` or a privilege list. Return [] for ALL without columns."""
    position = parser.position
    if parser.accept("all"):
        parser.accept("privileges")
        if parser.type == "(":
            return [ast.Privilege(None, parser.names_in_parentheses(), position=position)]
        return []
    return parser.list_of(_parse_privilege, parser)


def _parse_privilege(parser: Parser) -> ast.Privilege:
    position = parser.position
    if parser.accept_phrase("alter", "system"):
        return ast.Privilege("alter system", position=position)
    name = parser.accept_any("select", "references", "create") or parser.name()
    columns = parser.names_in_parentheses() if parser.type == "(" else []
    return ast.Privilege(name, columns, position=position)


def _parse_role_privileges(privileges: list[ast.Privilege]) -> list[str]:
    """Return the role names of `GRANT role TO ...`, which were parsed as a privilege list.

    Raise 0LP01 if one of them has a column list.
    """
    names = []
    for privilege in privileges:
        if privilege.columns or privilege.name is None:
            raise SqlError("0LP01", "column names cannot be included in GRANT/REVOKE ROLE", position=privilege.position)
        names.append(privilege.name)
    return names


def _parse_grant_on(parser: Parser, grant: bool, privileges: list[ast.Privilege], position: int) -> ast.Grant:
    """Parse the ON clause of GRANT (if `grant` is true) or REVOKE."""
    parser.expect("on")
    result = ast.Grant(grant, privileges, "table", [], position=position)
    if parser.accept("all"):
        result.object_kind = ALL_IN_SCHEMA[parser.one_of(*ALL_IN_SCHEMA)]
        parser.expect("in", "schema")
        result.all_in_schema = True
        result.objects = [[name] for name in parser.names()]
        return result

    # The kind is optional, and most of its words can also be table names. Such a word is the kind only if a name
    # follows.
    kind = (
        parser.words(GRANT_KINDS, strict=parser.type == "foreign")
        if parser.type in ("table", "foreign") or parser.ahead() in LABELS - RESERVED_AFTER_OBJECTS
        else None
    )
    result.object_kind = kind or "table"
    if kind in ("function", "procedure", "routine"):
        result.functions = parser.list_of(parse_function_signature, parser)
    elif kind == "parameter":
        result.objects = [[name] for name in parser.list_of(parse_variable_name, parser)]
    elif kind == "large object":
        result.objects = [[number] for number in parser.list_of(parser.number_text)]
    elif kind in (None, "table", "sequence"):
        for relation in parser.relations():
            parts = (relation.catalog, relation.schema, relation.name)
            result.objects.append([part for part in parts if part is not None])
    else:
        result.objects = parser.qualified_names()
    return result


def _parse_grantees(parser: Parser) -> list[ast.RoleName]:
    parser.accept("group")
    result = [parse_role(parser)]
    while parser.accept(","):
        parser.accept("group")
        result.append(parse_role(parser))
    return result


def _parse_granted_by(parser: Parser) -> ast.RoleName | None:
    return parse_role(parser) if parser.accept_phrase("granted", "by") else None


@production("alter default")
def parse_alter_default_privileges(parser: Parser) -> ast.AlterDefaultPrivileges:
    """Parse ALTER DEFAULT PRIVILEGES."""
    position = parser.begin("alter", "default", "privileges")
    roles: list[ast.RoleName] = []
    schemas: list[str] = []
    while parser.type in ("in", "for"):
        if parser.accept_phrase("in", "schema"):
            schemas += parser.names()
        else:
            parser.expect("for")
            parser.one_of("role", "user")
            roles += parse_roles(parser)
    start = parser.position
    grant = parser.one_of("grant", "revoke") == "grant"
    grant_option = not grant and parser.accept_phrase("grant", "option", "for")
    privileges = _parse_privileges(parser)
    parser.expect("on")
    if parser.type == "large" and parser.at_word("objects", 1):
        raise unsupported("ALTER DEFAULT PRIVILEGES ON LARGE OBJECTS", position=parser.position)
    kinds = {**ALL_IN_SCHEMA, "types": "type", "schemas": "schema"}
    del kinds["procedures"]
    action = ast.Grant(grant, privileges, kinds[parser.one_of(*kinds)], [], position=start)
    parser.expect("to" if grant else "from")
    action.grantees = _parse_grantees(parser)
    if grant:
        grant_option = parser.accept_phrase("with", "grant", "option")
    else:
        action.cascade = parser.cascade()
    action.grant_option = grant_option
    return ast.AlterDefaultPrivileges(roles, schemas, action, position=position)


@production("drop owned")
def parse_drop_owned(parser: Parser) -> ast.DropOwned:
    """Parse DROP OWNED."""
    position = parser.begin("drop", "owned", "by")
    return ast.DropOwned(parse_roles(parser), parser.cascade(), position=position)


@production("drop role, drop user, drop group")
def parse_drop_role(parser: Parser) -> ast.DropRole:
    """Parse DROP ROLE, DROP USER or DROP GROUP."""
    position = parser.begin("drop")
    parser.one_of("role", "user", "group")
    if_exists = parser.if_exists()
    return ast.DropRole(parse_roles(parser), if_exists, position=position)
