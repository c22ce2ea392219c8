"""Syntax tree nodes for roles, privileges and row-level security policies."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, FunctionSignature, Node, Option, RelationName, RoleName, Statement
from frontend.sql.parser.ast.session import Reset, Set


class Privilege(Node):
    """One item of a GRANT or REVOKE list.

    `name` is a privilege (select, insert etc.), a role name as written, or None for ALL.
    """

    name: str | None
    columns: list[str] = []


class Grant(Statement):
    """GRANT or REVOKE of privileges on objects.

    Attributes:
        privileges: Empty for ALL PRIVILEGES.
        object_kind: table, sequence, database, schema, function, procedure, routine, language, type, domain, foreign
            server etc.
        all_in_schema: True for ALL ... IN SCHEMA, in which case `objects` are the schemas.
        grant_option: True for WITH GRANT OPTION and for REVOKE GRANT OPTION FOR.
    """

    grant: bool
    privileges: list[Privilege]
    object_kind: str
    grantees: list[RoleName]
    objects: list[list[str]] = []
    functions: list[FunctionSignature] = []
    all_in_schema: bool = False
    grant_option: bool = False
    granted_by: RoleName | None = None
    cascade: bool = False


class GrantRole(Statement):
    """GRANT or REVOKE of role membership. The options are admin, inherit and set, each "true" or "false"."""

    grant: bool
    roles: list[str]
    grantees: list[RoleName]
    options: list[Option] = []
    granted_by: RoleName | None = None
    cascade: bool = False


class AlterDefaultPrivileges(Statement):
    roles: list[RoleName]
    schemas: list[str]
    action: Grant


class CreateRole(Statement):
    """CREATE ROLE, CREATE USER (which implies LOGIN) or CREATE GROUP. The options are:

    - superuser, createdb, createrole, inherit, login, replication, bypassrls: "true" or "false";
    - password: a string, or None for NULL;
    - connection limit, valid until, sysid: a string;
    - in role, role, admin: a list of role names.
    """

    kind: Literal["role", "user", "group"]
    name: str
    options: list[Option] = []


class AlterRole(Statement):
    role: RoleName
    options: list[Option]
    add_members: bool | None = None  # ALTER GROUP ... ADD or DROP USER; the members are in the option "role"


class IamGrant(Statement):
    """`AWS IAM GRANT role TO 'arn'`, or `AWS IAM REVOKE role FROM 'arn'` if `grant` is False."""

    grant: bool
    role: RoleName
    arn: str


class AlterRoleSetting(Statement):
    """`ALTER ROLE {role | ALL} [IN DATABASE database] {SET | RESET} ...`. `role` is None for ALL."""

    role: RoleName | None
    database: str | None
    setting: Set | Reset


class CreatePolicy(Statement):
    """CREATE POLICY. Empty `roles` means PUBLIC.

    `command` is "r" (SELECT), "a" (INSERT), "w" (UPDATE), "d" (DELETE) or "*" (ALL).
    """

    name: str
    relation: RelationName
    permissive: bool = True
    command: Literal["*", "r", "a", "w", "d"] = "*"
    roles: list[RoleName] = []
    using: Expression | None = None
    check: Expression | None = None


class AlterPolicy(Statement):
    """ALTER POLICY with TO, USING or WITH CHECK. A clause that was not specified is None."""

    name: str
    relation: RelationName
    roles: list[RoleName] | None = None
    using: Expression | None = None
    check: Expression | None = None


class DropRole(Statement):
    roles: list[RoleName]
    if_exists: bool = False


class ReassignOwned(Statement):
    roles: list[RoleName]
    new_role: RoleName


class DropOwned(Statement):
    roles: list[RoleName]
    cascade: bool = False
