"""Role membership checks (PostgreSQL's acl.c).

A membership has three options, each of which defines its own traversal of the role graph:

    inherit    the member has the role's privileges at all times     has_privileges_of
    settable   the member may SET ROLE to the role                   can_set_role
    admin      the member may grant the role to others               is_admin_of, best_grantor

All functions depend only on the catalog and OIDs. The OID of a dropped role has no memberships.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from typing import Literal, NamedTuple

from storage.catalog.catalog import Catalog
from storage.catalog.objects import DATABASE_OWNER_ROLE_OID, Membership, Role

Way = Literal["member", "inherit", "settable"]


class LoggedIn(NamedTuple):
    """The OIDs of a session's login role and database."""

    role: int
    database: int


def is_superuser(catalog: Catalog, role: int) -> bool:
    """Check whether the role exists and is a superuser."""
    item = catalog.objects.get(role)
    return isinstance(item, Role) and item.superuser


def memberships_of(catalog: Catalog, role: int, way: Way = "member") -> Iterator[tuple[int, Membership]]:
    """Yield (member OID, membership) for the memberships of `role` and of every role reachable from it.

    The traversal is breadth-first, visits each role once, and follows only memberships that have the option `way`
    ("member" follows all). Memberships that are not followed are still yielded, because their other options apply.
    Those of one role come in OID order, which decides between equally near grantors.
    """
    seen = {role}
    waiting = [role]
    for holder in waiting:
        item = catalog.objects.get(holder)
        if not isinstance(item, Role):
            continue
        implicit = (Membership(DATABASE_OWNER_ROLE_OID),) if holder == catalog.database.owner else ()
        for membership in (*sorted(item.member_of, key=attrgetter("role")), *implicit):
            yield holder, membership
            if _leads_on(membership, way) and membership.role not in seen:
                seen.add(membership.role)
                waiting.append(membership.role)


def _leads_on(membership: Membership, way: Way) -> bool:
    if way == "inherit":
        return membership.inherit
    if way == "settable":
        return membership.settable
    return True


def roles_of(catalog: Catalog, role: int, way: Way = "member") -> frozenset[int]:
    """Return `role` and all roles reachable from it through memberships that have the option `way`."""
    found = {role}
    for _, membership in memberships_of(catalog, role, way):
        if _leads_on(membership, way):
            found.add(membership.role)
    return frozenset(found)


def has_privileges_of(catalog: Catalog, member: int, role: int) -> bool:
    """Check whether `member` has the privileges of `role`: it is that role, is a superuser, or inherits them."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member, "inherit")


def can_set_role(catalog: Catalog, member: int, role: int) -> bool:
    """Check whether `member` may SET ROLE to `role` and make it the owner of objects."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member, "settable")


def is_member_of(catalog: Catalog, member: int, role: int) -> bool:
    """Check whether `member` is `role`, a superuser, or a direct or indirect member of `role`."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member)


def is_admin_of(catalog: Catalog, member: int, role: int) -> bool:
    """Check whether `member` may grant `role` to others. Only a superuser may grant its own role."""
    if is_superuser(catalog, member):
        return True
    if member == role:
        return False
    return any(item.role == role and item.admin for _, item in memberships_of(catalog, member))


def best_grantor(catalog: Catalog, member: int, role: int) -> int | None:
    """Return the role to record as grantor when `member` grants `role`, or None if there is none.

    This is the nearest role that has ADMIN OPTION on `role` and whose privileges `member` has.
    """
    if member == role:
        return None
    for holder, membership in memberships_of(catalog, member, "inherit"):
        if membership.role == role and membership.admin:
            return holder
    return None
