"""ALTER DEFAULT PRIVILEGES, and the initial ACLs that it gives to new objects (PostgreSQL's pg_default_acl).

A role's global default ACL replaces the built-in default for the object kind. A per-schema default ACL adds to it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.access.acl import GRANTABLE_PRIVILEGES, Access, Acl, AclKind, default_acl, granted, merged, revoked
from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import as_generator, executes
from frontend.sql.ddl.grants import privileges
from frontend.sql.parser import ast
from storage.catalog.catalog import Catalog
from storage.catalog.objects import DefaultAcl

if TYPE_CHECKING:
    from typing import Literal

    from frontend.sql.ddl.environment import DdlEnvironment

    ObjectKind = Literal["r", "S", "f", "T", "n"]

_KINDS: dict[str, tuple[ObjectKind, AclKind]] = {
    "table": ("r", "table"),
    "sequence": ("S", "sequence"),
    "function": ("f", "function"),
    "routine": ("f", "function"),
    "type": ("T", "type"),
    "schema": ("n", "schema"),
}
_ACL_KINDS: dict[ObjectKind, AclKind] = {"r": "table", "S": "sequence", "n": "schema", "T": "type", "f": "function"}


def initial_acl(catalog: Catalog, kind: ObjectKind, owner: int, schema: int = 0) -> Acl | None:
    """Return the initial ACL of a new object, or None if it equals the built-in default for its kind."""
    everywhere = _stored(catalog, kind, owner, 0)
    here = _stored(catalog, kind, owner, schema) if schema else None
    if everywhere is None and here is None:
        return None
    default = default_acl(_ACL_KINDS[kind], owner)
    acl = merged(default if everywhere is None else everywhere, here or ())
    # PostgreSQL replaces an empty ACL with the default. For functions and types, that would admit PUBLIC.
    return None if set(acl) == set(default) or (not acl and kind not in "fT") else acl


def _stored(catalog: Catalog, kind: ObjectKind, role: int, schema: int) -> Acl | None:
    for item in catalog.database.default_acls:
        if (item.kind, item.role, item.schema) == (kind, role, schema):
            return item.acl
    return None


@executes(ast.AlterDefaultPrivileges)
@as_generator
def alter_default_privileges(environment: DdlEnvironment, node: ast.AlterDefaultPrivileges) -> str:
    """Execute ALTER DEFAULT PRIVILEGES [FOR ROLE …] [IN SCHEMA …] GRANT | REVOKE."""
    action = node.action
    kind, acl_kind = _KINDS[action.object_kind]
    if any(privilege.columns for privilege in action.privileges):
        raise SqlError("0LP01", "default privileges cannot be set for columns")
    grantees = privileges.grantees_of(environment, action)
    letters = privileges.named_codes(action)
    privileges.require_possible(
        letters or (), GRANTABLE_PRIVILEGES[acl_kind], "relation" if acl_kind == "table" else acl_kind
    )
    if kind == "n" and node.schemas:
        raise SqlError("0LP01", "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS")
    chosen = privileges.all_codes(environment, acl_kind, is_grant=action.grant) if letters is None else letters

    # Each pair of role and schema has its own entry. Schema 0 stands for the entry that applies in all schemas.
    context = environment.context
    roles = [names.resolve_role(environment, role).oid for role in node.roles] or [context.role_oid]
    for role in roles:
        if not context.principal.has_privileges_of(role):
            raise SqlError("42501", "permission denied to change default privileges")
        for schema in [names.find_schema(environment, name).oid for name in node.schemas] or [0]:
            before = _stored(environment.draft.catalog, kind, role, schema)
            # A schema's entry only adds to that one, so it starts empty instead of with the built-in default.
            default = () if schema else default_acl(acl_kind, role)
            acl = _changed(
                environment, Access(acl_kind, role, default if before is None else before), action, grantees, chosen
            )
            _store(environment, DefaultAcl(role, schema, kind, acl))
            # Functions and types are the kinds that PUBLIC may use by default, so an empty ACL differs most for them.
            if kind in "fT" and not schema and not acl:
                message = f"no role will have privileges on a new {acl_kind}, not even its owner"
                detail = "PostgreSQL ignores empty default privileges, and grants the usual ones to PUBLIC."
                context.notice("01000", message, detail=detail, severity="WARNING")
    return "ALTER DEFAULT PRIVILEGES"


def _changed(
    environment: DdlEnvironment,
    access: Access,
    action: ast.Grant,
    grantees: tuple[int, ...],
    letters: frozenset[str],
) -> Acl:
    authority, role = environment.context.authority, access.owner

    def held(other: int, access: Access) -> frozenset[str]:
        return Principal(authority, other).held(access)

    for grantee in grantees:
        if action.grant:
            acl = granted(access, role, grantee, letters, action.grant_option, held)
        else:
            acl = revoked(access, role, grantee, letters, action.grant_option, action.cascade, held)
        access = access._replace(acl=acl)
    return access.acl


def forget_role(environment: DdlEnvironment, role: int) -> None:
    """Remove a role's default privileges, and its entries in those of other roles."""
    for each in environment.draft.catalog.database.default_acls:
        acl = _unchanged(each) if each.role == role else tuple([entry for entry in each.acl if entry[0] != role])
        if acl != each.acl or each.role == role:
            _store(environment, msgspec.structs.replace(each, acl=acl))


def _unchanged(item: DefaultAcl) -> Acl:
    """Return the ACL with which the entry has no effect."""
    return () if item.schema else default_acl(_ACL_KINDS[item.kind], item.role)


def _store(environment: DdlEnvironment, changed: DefaultAcl) -> None:
    is_default = set(changed.acl) == set(_unchanged(changed))
    database = environment.draft.catalog.database
    key = (changed.kind, changed.role, changed.schema)
    kept = tuple([item for item in database.default_acls if (item.kind, item.role, item.schema) != key])
    environment.draft.put(msgspec.structs.replace(database, default_acls=kept if is_default else (*kept, changed)))
