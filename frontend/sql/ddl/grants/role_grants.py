"""GRANT role TO role and REVOKE role FROM role, with the ADMIN, INHERIT and SET options of PostgreSQL 16.

Every grant has a grantor. Unless the grantor is the bootstrap superuser, it must hold a grant that allows it to grant
the role. Grants therefore form trees. When a revoked grant has dependent grants, RESTRICT raises 2BP01 and CASCADE
revokes them too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from frontend.access.memberships import best_grantor, has_privileges_of, is_admin_of, is_superuser, roles_of
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from storage.catalog.catalog import Catalog
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, DATABASE_OWNER_ROLE_OID, Membership, Role


class GrantOptions(NamedTuple):
    """The WITH ADMIN, INHERIT and SET options of a role grant. None means not specified.

    A new grant defaults to no ADMIN, the member's own INHERIT attribute, and SET.
    """

    admin: bool | None = None
    inherit: bool | None = None
    settable: bool | None = None


class Grant(NamedTuple):
    """A role membership, with the OID of the member that holds it."""

    member: int
    membership: Membership


@executes(ast.GrantRole)
@as_generator
def grant_role(environment: DdlEnvironment, node: ast.GrantRole) -> str:
    """Execute GRANT role TO role or REVOKE role FROM role."""
    options = _options(node.options)
    grantor = None if node.granted_by is None else names.resolve_role(environment, node.granted_by).oid
    members = [names.resolve_role(environment, grantee).oid for grantee in node.grantees]
    for name in node.roles:
        role = names.require_role(environment, name)
        require_grantable(environment, role, granting=node.grant)
        if node.grant:
            add_members(environment, role.oid, members, options, grantor)
        else:
            remove_members(environment, role.oid, members, options, grantor, cascade=node.cascade)
    return "GRANT ROLE" if node.grant else "REVOKE ROLE"


def _options(written: Sequence[Option]) -> GrantOptions:
    """Parse grant options. The last value of a repeated option wins; REVOKE … OPTION FOR names only one."""
    found: dict[str, bool] = {}
    for option in written:
        if option.name not in ("admin", "inherit", "set"):
            raise SqlError("42601", f'unrecognized role option "{option.name}"', position=option.position)
        found[option.name] = option.value != "false"
    return GrantOptions(found.get("admin"), found.get("inherit"), found.get("set"))


def require_grantable(environment: DdlEnvironment, role: Role, *, granting: bool) -> None:
    """Raise 42501 unless the current role may grant (or revoke) the role."""
    catalog, current = environment.draft.catalog, environment.context.role_oid
    if granting and role.oid == DATABASE_OWNER_ROLE_OID:
        raise SqlError("XX000", f'role "{role.name}" cannot have explicit members')
    verb = "grant" if granting else "revoke"
    message = f'permission denied to {verb} role "{role.name}"'
    if role.superuser:
        if not is_superuser(catalog, current):
            detail = f"Only roles with the SUPERUSER attribute may {verb} roles with the SUPERUSER attribute."
            raise SqlError("42501", message, detail=detail)
    elif not is_admin_of(catalog, current, role.oid):
        detail = f'Only roles with the ADMIN option on role "{role.name}" may {verb} this role.'
        raise SqlError("42501", message, detail=detail)


# ── granting ───────────────────────────────────────────────────────────────────────────────────────────────────────


def add_members(
    environment: DdlEnvironment,
    role: int,
    members: Sequence[int],
    options: GrantOptions = GrantOptions(),  # noqa: B008 - immutable
    grantor: int | None = None,
) -> None:
    """Grant the role to each member, or update the options of an existing grant.

    Args:
        grantor: The role to record as grantor. None selects the best grantor available to the current role.
    """
    draft = environment.draft
    draft.hold(draft.catalog.objects[role])  # A concurrent REVOKE … CASCADE must not miss these grants.
    grantor = _grantor(environment, role, grantor, granting=True)
    role_name = draft.catalog.objects[role].name
    for member in members:
        member_name = draft.catalog.objects[member].name
        if member == DATABASE_OWNER_ROLE_OID:
            raise SqlError("XX000", f'role "{member_name}" cannot be a member of any role')
        if member in roles_of(draft.catalog, role):
            raise SqlError("0LP01", f'role "{role_name}" is a member of role "{member_name}"')
    if options.admin and grantor != BOOTSTRAP_ROLE_OID:
        _refuse_circles(draft.catalog, role, members, grantor)
    for member in members:
        record = draft.catalog.objects[member]
        assert isinstance(record, Role)
        old = next((item for item in record.member_of if (item.role, item.grantor) == (role, grantor)), None)
        base = old or Membership(role, admin=False, inherit=record.inherit, settable=True, grantor=grantor)
        given = {name: value for name, value in options._asdict().items() if value is not None}
        new = msgspec.structs.replace(base, **given)
        if old is None:
            draft.put(msgspec.structs.replace(record, member_of=(*record.member_of, new)))
        elif new == old:
            environment.context.notice(
                "00000",
                f'role "{record.name}" has already been granted membership in role "{role_name}" by role '
                f'"{draft.catalog.objects[grantor].name}"',
            )
        else:
            _replace(environment, {Grant(member, old): new})


def _grantor(environment: DdlEnvironment, role: int, given: int | None, *, granting: bool) -> int:
    """Return the OID of the role in whose name the current role grants or revokes."""
    catalog, current = environment.draft.catalog, environment.context.role_oid
    if given is None:
        if is_superuser(catalog, current):
            return BOOTSTRAP_ROLE_OID
        best = best_grantor(catalog, current, role)
        if best is None:
            raise SqlError("XX000", "no possible grantors")
        return best
    name = catalog.objects[given].name
    if not has_privileges_of(catalog, current, given):
        if granting:
            raise SqlError(
                "42501",
                f'permission denied to grant privileges as role "{name}"',
                detail=f'Only roles with privileges of role "{name}" may grant privileges as this role.',
            )
        raise SqlError(
            "42501",
            f'permission denied to revoke privileges granted by role "{name}"',
            detail=f'Only roles with privileges of role "{name}" may revoke privileges granted by this role.',
        )
    if granting and given != BOOTSTRAP_ROLE_OID and best_grantor(catalog, given, role) != given:
        raise SqlError(
            "42501",
            f'permission denied to grant privileges as role "{name}"',
            detail=f'The grantor must have the ADMIN option on role "{catalog.objects[role].name}".',
        )
    return given


def _refuse_circles(catalog: Catalog, role: int, members: Sequence[int], grantor: int) -> None:
    """Raise 0LP01 if the grantor's own ADMIN OPTION depends on a member to which it is granting that option."""
    grants = _grants_of(catalog, role)
    gone: dict[Grant, Membership | None] = {}
    for member in members:
        for grant in grants:
            if grant.member == member:
                _take(grants, grant, gone, cascade=True)
    if not any(item.member == grantor and item.membership.admin and item not in gone for item in grants):
        raise SqlError("0LP01", "ADMIN option cannot be granted back to your own grantor")


def _grants(catalog: Catalog) -> list[Grant]:
    roles = catalog.all_of(Role)
    return [Grant(role.oid, membership) for role in roles for membership in role.member_of]


def _grants_of(catalog: Catalog, role: int) -> list[Grant]:
    return [each for each in _grants(catalog) if each.membership.role == role]


# ── revoking ───────────────────────────────────────────────────────────────────────────────────────────────────────


def remove_members(
    environment: DdlEnvironment,
    role: int,
    members: Sequence[int],
    options: GrantOptions = GrantOptions(),  # noqa: B008 - immutable
    grantor: int | None = None,
    *,
    cascade: bool = False,
) -> None:
    """Revoke the role from each member or, if `options` names an option, only that option."""
    catalog = environment.draft.catalog
    environment.draft.hold(catalog.objects[role])
    grantor = _grantor(environment, role, grantor, granting=False)
    grants = _grants_of(catalog, role)
    changed: dict[Grant, Membership | None] = {}
    for member in members:
        found = next((item for item in grants if (item.member, item.membership.grantor) == (member, grantor)), None)
        if found is None:
            environment.context.notice(
                "01000",
                f'role "{catalog.objects[member].name}" has not been granted membership in role '
                f'"{catalog.objects[role].name}" by role "{catalog.objects[grantor].name}"',
                severity="WARNING",
            )
        elif options.inherit is not None:
            changed[found] = msgspec.structs.replace(found.membership, inherit=False)
        elif options.settable is not None:
            changed[found] = msgspec.structs.replace(found.membership, settable=False)
        else:
            rest = None if options.admin is None else msgspec.structs.replace(found.membership, admin=False)
            _take(grants, found, changed, rest, cascade=cascade)
    _replace(environment, changed)


def _take(
    grants: Sequence[Grant],
    grant: Grant,
    taken: dict[Grant, Membership | None],
    rest: Membership | None = None,
    *,
    cascade: bool,
) -> None:
    """Record in `taken` that only `rest` remains of the grant, and nothing of the grants that depend on it.

    No grant in `taken` keeps its ADMIN option.

    Raises:
        SqlError: 2BP01 if there are dependent grants and `cascade` is False.
    """
    if taken.get(grant, grant) is None:
        return
    taken[grant] = rest
    member = grant.member
    if not grant.membership.admin or any(
        item.member == member and item.membership.admin and item not in taken for item in grants
    ):
        return
    for item in grants:
        if item.membership.grantor == member and taken.get(item, item) is not None:
            if not cascade:
                raise SqlError("2BP01", "dependent privileges exist", hint="Use CASCADE to revoke them too.")
            _take(grants, item, taken, cascade=True)


def _replace(environment: DdlEnvironment, changes: dict[Grant, Membership | None]) -> None:
    """Replace the given memberships in their members' records. A value of None removes the membership."""
    for member in dict.fromkeys(grant.member for grant in changes):
        record = environment.draft.catalog.objects[member]
        assert isinstance(record, Role)
        kept = []
        for membership in record.member_of:
            new = changes.get(Grant(member, membership), membership)
            if new is not None:
                kept.append(new)
        environment.draft.put(msgspec.structs.replace(record, member_of=tuple(kept)))


def forget_role(environment: DdlEnvironment, role: int) -> None:
    """Remove all members from a role that is about to be dropped."""
    _replace(environment, dict.fromkeys(_grants_of(environment.draft.catalog, role)))


def forget_grantor(environment: DdlEnvironment, role: int) -> None:
    """Remove the memberships that a role has granted."""
    grants = [each for each in _grants(environment.draft.catalog) if each.membership.grantor == role]
    _replace(environment, dict.fromkeys(grants))


def grants_by(catalog: Catalog, grantor: int) -> Iterator[Grant]:
    """Yield the grants made by a role that prevent dropping it. Memberships in or of the role do not count."""
    for each in _grants(catalog):
        if each.membership.grantor == grantor and grantor not in (each.member, each.membership.role):
            yield each
