"""Dependencies on roles: REASSIGN OWNED, DROP OWNED, and the objects that prevent DROP ROLE."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice

import msgspec

from frontend.access.acl import GRANTABLE_PRIVILEGES, Access, Acl, AclKind, named_roles, owned_by, revoked
from frontend.access.privileges import Principal
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.administration import large_objects
from frontend.sql.ddl.administration.databases import change_database_owner
from frontend.sql.ddl.administration.publications import change_publication_owner
from frontend.sql.ddl.dependencies import DropTarget, Removal, describe_relation
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants import default_privileges, role_grants
from frontend.sql.ddl.grants.privileges import best_grantor
from frontend.sql.ddl.kinds import change_member_owner
from frontend.sql.ddl.routines.event_triggers import change_event_trigger_owner
from frontend.sql.executor.large_objects import LargeObjects
from frontend.sql.parser import ast
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    FIRST_USER_OID,
    TRAITS,
    CatalogObject,
    Database,
    EventTrigger,
    Index,
    Member,
    Policy,
    Publication,
    Role,
    Schema,
    Table,
    View,
)

_LARGE_OBJECTS_SHOWN_MAX = 100


@executes(ast.ReassignOwned)
@as_generator
def reassign_owned(environment: DdlEnvironment, node: ast.ReassignOwned) -> str:
    """Execute REASSIGN OWNED BY … TO …."""
    old = _roles(environment, node.roles, "reassign", "reassign ownership of objects")
    new = names.resolve_role(environment, node.new_role)
    if not environment.context.principal.has_privileges_of(new.oid):
        detail = f'Only roles with privileges of role "{new.name}" may reassign objects to it.'
        raise SqlError("42501", "permission denied to reassign objects", detail=detail)
    owned = [item for item in _objects(environment) if item.owner in old]
    if owned:  # Views and SECURITY DEFINER functions act with their owner's attributes.
        names.require_settable(environment, new.oid)
    for item in owned:
        if isinstance(item, Publication):
            change_publication_owner(environment, item, new.oid)
        elif isinstance(item, Database):
            change_database_owner(environment, item, new.oid)
        elif isinstance(item, EventTrigger):
            change_event_trigger_owner(environment, item, new.oid)
        elif isinstance(item, Member):
            change_member_owner(environment, item, node.new_role)
        else:
            if isinstance(item, Schema) and item.owner != new.oid:
                environment.context.principal.require_database("C")
            environment.draft.put(owned_by(item, new.oid))
    for each in names.large_objects(environment).objects():
        if each.owner in old:
            large_objects.change_owner(environment, each, new.oid)
    return "REASSIGN OWNED"


@executes(ast.DropOwned)
@as_generator
def drop_owned(environment: DdlEnvironment, node: ast.DropOwned) -> str:
    """Execute DROP OWNED: drop the objects that the roles own, and revoke the privileges granted to them."""
    old = _roles(environment, node.roles, "drop", "drop objects")
    removal = Removal(environment, cascade=node.cascade)
    for item in _objects(environment):
        if item.owner in old:
            if isinstance(item, Publication):
                environment.draft.drop(item.oid)
            elif not isinstance(item, Index | Database):
                removal.add(DropTarget.of(item))
    removal.run()
    environment.draft.put(*[_without(item, old, environment) for item in _objects(environment)])
    writer = names.large_objects(environment)
    for each in writer.objects():
        if each.owner in old:
            writer.remove(each.oid)
        elif each.roles & old:
            acl = _remaining_acl(environment, old, f"large object {each.oid}", each.access, each.owner)
            writer.put(msgspec.structs.replace(each, acl=acl))
    for role in old:
        role_grants.forget_grantor(environment, role)
        default_privileges.forget_role(environment, role)
    return "DROP OWNED"


def _roles(environment: DdlEnvironment, written: Collection[ast.RoleName], verb: str, what: str) -> frozenset[int]:
    """Return the OIDs of the named roles. Raise 42501 unless the current role has the privileges of each."""
    found = [names.resolve_role(environment, role) for role in written]
    for role in found:
        if not environment.context.principal.has_privileges_of(role.oid):
            detail = f'Only roles with privileges of role "{role.name}" may {verb} objects owned by it.'
            raise SqlError("42501", f"permission denied to {verb} objects", detail=detail)
    for role in found:
        if role.oid < FIRST_USER_OID:
            message = f"cannot {what} owned by role {role.name} because they are required by the database system"
            raise SqlError("2BP01", message)
    return frozenset([role.oid for role in found])


def _objects(environment: DdlEnvironment) -> list[CatalogObject]:
    return [item for item in environment.draft.catalog.objects.values() if not isinstance(item, Role)]


def _remaining_acl(environment: DdlEnvironment, roles: Collection[int], name: str, usual: Access, holder: int) -> Acl:
    """Return an ACL without the privileges granted to or by these roles, and those that depend on them.

    As in PostgreSQL, a grant remains unless the current role could revoke it, as its grantor or as the owner. It
    causes a warning. `name` and `holder` are the name and owner of the record that stores the ACL.
    """
    catalog, may_act_as = environment.draft.catalog, environment.context.principal.has_privileges_of

    def held(role: int, access: Access) -> frozenset[str]:
        return Principal(catalog, role).held(access)

    (kind, owner, acl), every = usual, GRANTABLE_PRIVILEGES[usual.kind]
    for role in roles:  # PostgreSQL revokes as one grantor only.
        by, _ = best_grantor(environment.context.principal, usual, every)
        usual = usual._replace(acl=revoked(usual, by, role, every, False, True, held))
    for to, by, _ in acl:
        if by in roles or (to in roles and (may_act_as(by) or may_act_as(owner))):
            acl = revoked(Access(kind, holder, acl), by, to, every, False, True, held)
    if set(usual.acl) - set(acl):
        message = f'privileges that other grantors have granted for "{name}" were revoked too'
        environment.context.notice("01000", message, detail="PostgreSQL would keep them.", severity="WARNING")
    for to, by, _ in acl:
        if to in roles:
            grantee, grantor = catalog.objects[to].name, catalog.objects[by].name
            message = f'role "{grantee}" keeps the privileges that role "{grantor}" has granted for "{name}"'
            environment.context.notice("01006", message, severity="WARNING")
    return acl


def _without(item: CatalogObject, roles: Collection[int], environment: DdlEnvironment) -> CatalogObject:
    """Return the object with each `_remaining_acl`. The built-in ACLs of other databases are not changed."""
    catalog = environment.draft.catalog

    def kept(acl: Acl, kind: AclKind, owner: int = item.owner) -> Acl:
        return _remaining_acl(environment, roles, item.name, Access(kind, owner, acl), item.owner)

    if item.acl and item.owner not in roles:
        item = msgspec.structs.replace(item, acl=kept(item.acl, TRAITS[type(item)].acl_kind))
    if isinstance(item, Table | View):
        columns = tuple(
            [
                msgspec.structs.replace(column, acl=kept(column.acl, "column") or None) if column.acl else column
                for column in item.columns
            ]
        )
        item = msgspec.structs.replace(item, columns=columns)
    if isinstance(item, Table):
        return msgspec.structs.replace(item, policies=_policies(environment, item, roles))
    if isinstance(item, Database) and item.oid == catalog.database_oid:
        return msgspec.structs.replace(
            item,
            builtin_acls=tuple(
                [
                    msgspec.structs.replace(
                        one, acl=kept(one.acl, "table" if one.kind == "relation" else one.kind, BOOTSTRAP_ROLE_OID)
                    )
                    for one in item.builtin_acls
                ]
            ),
        )
    return item


def _policies(environment: DdlEnvironment, table: Table, roles: Collection[int]) -> tuple[Policy, ...]:
    """Return the table's policies with these roles removed, omitting policies that have no role left.

    Only the table's owner may change them, since a role could otherwise free itself from a restrictive policy.
    """
    if not environment.context.principal.owns(table):
        for policy in table.policies:
            for name in [environment.draft.catalog.objects[role].name for role in policy.roles if role in roles]:
                message = f'role "{name}" could not be removed from policy "{policy.name}" for table "{table.name}"'
                environment.context.notice("01006", message, severity="WARNING")
        return table.policies
    kept = []
    for policy in table.policies:
        remaining = tuple([role for role in policy.roles if role not in roles])
        if remaining:
            kept.append(msgspec.structs.replace(policy, roles=remaining))
    return tuple(kept)


def uses_of(environment: DdlEnvironment, role: int) -> Iterator[str]:
    """Yield a line of DROP ROLE's error detail for each dependency on the role."""
    yield from _uses_by_objects(environment, role)

    # Large objects are not in the catalog, and there can be any number of them.
    used = (each for each in names.large_objects(environment).objects() if role in each.roles)
    for each in islice(used, _LARGE_OBJECTS_SHOWN_MAX):
        yield f"{'owner of' if each.owner == role else 'privileges for'} large object {each.oid}"

    # The database's own record has the privileges on built-in objects, and the default privileges.
    database = environment.draft.catalog.database
    for builtin in database.builtin_acls:
        if _mentions(builtin.acl, role):
            yield f"privileges for a built-in {builtin.kind}"
    for default in database.default_acls:
        if default.role == role or _mentions(default.acl, role):
            owner = environment.draft.catalog.objects[default.role].name
            yield f"privileges for default privileges on new objects belonging to role {owner}"

    yield from _uses_in_other_databases(environment, role)


def _uses_by_objects(environment: DdlEnvironment, role: int) -> Iterator[str]:
    """Yield a line for each object, column and policy that names the role. Ownership hides an object's privileges."""
    for item in _objects(environment):
        described = describe_relation(environment, item)
        if item.owner == role and not isinstance(item, Index):
            yield f"owner of {described}"
        elif _mentions(item.acl, role):
            yield f"privileges for {described}"
        if isinstance(item, Table | View):
            for column in item.columns:
                if _mentions(column.acl, role):
                    yield f"privileges for column {column.name} of {described}"
            for policy in item.policies if isinstance(item, Table) else ():
                if role in policy.roles:
                    yield f"target of policy {policy.name} on {described}"


def _uses_in_other_databases(environment: DdlEnvironment, role: int) -> Iterator[str]:
    """Yield a line for each other database that depends on the role. As in PostgreSQL, it only counts the objects."""
    database = environment.draft.catalog.database
    for catalog in environment.catalogs.by_database.values():
        if catalog.database_oid != database.oid:
            own = [item for item in catalog.objects.values() if not isinstance(item, Role | Database)]
            count = sum(role in named_roles(item) for item in own) + _uses_defaults(catalog.database, role)
            count += sum(
                role in each.roles for each in LargeObjects(environment.transaction, catalog.database_oid).objects()
            )
            if count:
                yield f"{count} object{'' if count == 1 else 's'} in database {catalog.database.name}"


def _uses_defaults(database: Database, role: int) -> int:
    defaults = sum(each.role == role or _mentions(each.acl, role) for each in database.default_acls)
    return defaults + sum(_mentions(each.acl, role) for each in database.builtin_acls)


def _mentions(acl: Acl | None, role: int) -> bool:
    return any(role in (grantee, grantor) for grantee, grantor, _ in acl or ())
