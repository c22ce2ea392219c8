"""What a role may do because of the roles that it is a member of (PostgreSQL's acl.c).

A membership has three options, each its own way through the graph of roles:

    inherit    the member has the role's privileges at all times     has_privileges_of
    settable   the member may SET ROLE to it                         can_set_role
    admin      the member may grant it to others                     is_admin_of, best_grantor

All are functions of the catalog and of OIDs: an OID that is no role's (it was dropped) is a member of nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal, NamedTuple

from storage.catalog.objects import DATABASE_OWNER_ROLE_OID, Catalog, Membership, Role

Way = Literal["member", "inherit", "settable"]


class LoggedIn(NamedTuple):
    """OIDs of who has logged in, and of the database where."""

    role: int
    database: int


def is_superuser(catalog: Catalog, role: int) -> bool:
    """Whether the role exists and is a superuser."""
    item = catalog.objects.get(role)
    return isinstance(item, Role) and item.superuser


def memberships_of(catalog: Catalog, role: int, way: Way = "member") -> Iterator[tuple[int, Membership]]:
    """(who holds it, membership) of everything that can be reached from the role, nearest first; each holder once.

    Memberships that do not lead on in this way are given too: their other options count."""
    seen = {role}
    waiting = [role]
    for holder in waiting:
        item = catalog.objects.get(holder)
        if not isinstance(item, Role):
            continue
        implicit = (Membership(DATABASE_OWNER_ROLE_OID),) if holder == catalog.database.owner else ()
        for membership in (*item.member_of, *implicit):
            yield holder, membership
            if _leads_on(membership, way) and membership.role not in seen:
                seen.add(membership.role)
                waiting.append(membership.role)


def _leads_on(membership: Membership, way: Way) -> bool:
    return membership.inherit if way == "inherit" else membership.settable if way == "settable" else True


def roles_of(catalog: Catalog, role: int, way: Way = "member") -> frozenset[int]:
    """The role itself and all that it is a member of in this way, directly or not."""
    found = {role}
    for _, membership in memberships_of(catalog, role, way):
        if _leads_on(membership, way):
            found.add(membership.role)
    return frozenset(found)


def has_privileges_of(catalog: Catalog, member: int, role: int) -> bool:
    """Whether the member has the role's privileges now: it is the role, a superuser, or inherits them."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member, "inherit")


def can_set_role(catalog: Catalog, member: int, role: int) -> bool:
    """Whether the member may SET ROLE to the role, and give it objects."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member, "settable")


def is_member_of(catalog: Catalog, member: int, role: int) -> bool:
    """Whether the member is the role, a superuser, or a member of it in any way."""
    return member == role or is_superuser(catalog, member) or role in roles_of(catalog, member)


def is_admin_of(catalog: Catalog, member: int, role: int) -> bool:
    """Whether the member may grant the role to others. No role may do that with itself."""
    if is_superuser(catalog, member):
        return True
    if member == role:
        return False
    return any(item.role == role and item.admin for _, item in memberships_of(catalog, member))


def best_grantor(catalog: Catalog, member: int, role: int) -> int | None:
    """The role in whose name the member grants `role`: the nearest whose privileges it inherits and that has ADMIN OPTION."""
    if member == role:
        return None
    for holder, membership in memberships_of(catalog, member, "inherit"):
        if membership.role == role and membership.admin:
            return holder
    return None
