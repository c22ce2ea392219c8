"""Access control lists (ACLs): the privileges granted on an object, by grantor and grantee.

This is the equivalent of PostgreSQL's aclitem[] and acl.c. An ACL is a tuple of (grantee, grantor, privilege codes)
entries. For example, the codes `r*w` mean SELECT with grant option, and UPDATE.

Grants form trees rooted at the owner, because every grantor must hold the grant option. REVOKE therefore checks for
dependent grants (`revoked`). All functions here depend only on ACLs and OIDs; `frontend.access.privileges` resolves the
privileges that a role inherits from other roles.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import lru_cache, partial
from typing import Literal, NamedTuple

import msgspec

from frontend.errors import SqlError
from storage.catalog.objects import TRAITS, AclEntry, CatalogObject, Database, Index, Role, Table, View

PUBLIC = 0
"""The grantee OID of the PUBLIC pseudo-role, which includes every role."""

AclKind = Literal["table", "column", "sequence", "schema", "database", "function", "type", "large object"]
"""Object kinds that have distinct sets of privileges. Views count as tables."""

ALL_PRIVILEGES: dict[AclKind, str] = {
    "table": "arwdDxt",
    "column": "arwx",
    "sequence": "rwU",
    "schema": "UC",
    "database": "CTc",
    "function": "X",
    "type": "U",
    "large object": "rw",
}
"""All privilege codes of each object kind, in the order in which aclitem prints them."""

MAINTAIN = "m"
"""PostgreSQL 17's privilege to run ANALYZE, VACUUM, REINDEX, CLUSTER, REFRESH and LOCK TABLE on a relation.

The owner always has it. It is not in the default ACL, which stays that of PostgreSQL 16 and of earlier releases.
"""

HISTORY = "H"
"""The privilege to read earlier states of a table or view.

It is not part of GRANT ALL, and the owner always has it. It is stored in the ACL but left out of aclitem values,
because pg_dump and drivers reject unknown privilege codes. pg_dump finds it in a security label instead.
"""


class HistoryGrant(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """One element of the JSON array in a relation's security label.

    Attributes:
        history: The grantee's name, or "public".
        grantor: None for the owner, so that the label can be restored under another one.
    """

    history: str
    grantable: bool = False
    grantor: str | None = None


GRANTABLE_PRIVILEGES: dict[AclKind, str] = {**ALL_PRIVILEGES, "table": ALL_PRIVILEGES["table"] + MAINTAIN + HISTORY}
"""The privilege codes that can be granted by name, all of which REVOKE ALL removes."""

_PUBLIC_PRIVILEGES: dict[AclKind, str] = {"database": "Tc", "function": "X", "type": "U"}
"""The privileges that PUBLIC has on an object with the default ACL."""

_PRIVILEGE_ORDER = "arwdDxtXUCTcmH"

Acl = tuple[AclEntry, ...]


class Access(NamedTuple):
    """The inputs to a privilege check on one object: its kind, owner, and ACL (the default ACL if it has none)."""

    kind: AclKind
    owner: int
    acl: Acl


Held = Callable[[int, Access], frozenset[str]]
"""A callback that returns a role's privileges and grant options on an object, including inherited ones."""


def default_acl(kind: AclKind, owner: int) -> Acl:
    """Return the default ACL for an object of this kind and owner (PostgreSQL's acldefault)."""
    if kind == "column":
        return ()
    public = _PUBLIC_PRIVILEGES.get(kind)
    own = (owner, owner, ALL_PRIVILEGES[kind])
    return (own,) if public is None else ((PUBLIC, owner, public), own)


def access_of(item: CatalogObject) -> Access:
    """Return the kind, owner, and effective ACL of a catalog object."""
    kind = TRAITS[type(item)].acl_kind
    return Access(kind, item.owner, item.acl if item.acl is not None else default_acl(kind, item.owner))


# ── privilege codes ─────────────────────────────────────────────────────────────────────────────────────────────────


@lru_cache(maxsize=10_000)
def parse_privileges(text: str) -> frozenset[str]:
    """Parse the privilege codes of an ACL entry into a set: `r*w` becomes {"r", "r*", "w"}."""
    return frozenset(text.replace("*", "")) | {
        text[place - 1] + "*" for place, letter in enumerate(text) if letter == "*"
    }


def format_privileges(letters: Collection[str]) -> str:
    """Format a set of privilege codes and grant options as the text of an ACL entry, such as `r*w`."""
    return "".join(
        [letter + ("*" if letter + "*" in letters else "") for letter in _PRIVILEGE_ORDER if letter in letters]
    )


def options(letters: Collection[str]) -> frozenset[str]:
    """Return the grant option for each privilege code: "r" becomes "r*"."""
    return frozenset([letter + "*" for letter in letters])


# ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _replaced(acl: Acl, grantee: int, grantor: int, letters: Collection[str]) -> Acl:
    """Return `acl` with the entry for (grantee, grantor) replaced in place, appended if new, or removed if empty."""
    text = format_privileges(letters)
    entry = (grantee, grantor, text)
    place = next((at for at, old in enumerate(acl) if old[:2] == (grantee, grantor)), None)
    if place is None:
        return (*acl, entry) if text else acl
    return (*acl[:place], *((entry,) if text else ()), *acl[place + 1 :])


def _entry(acl: Acl, grantee: int, grantor: int) -> frozenset[str]:
    return next((parse_privileges(text) for to, by, text in acl if (to, by) == (grantee, grantor)), frozenset())


def granted(access: Access, grantor: int, grantee: int, letters: Collection[str], with_option: bool, held: Held) -> Acl:
    """Return the ACL that results from a GRANT.

    Args:
        letters: One-letter privilege codes, as in PostgreSQL's aclitem.
        held: Returns a role's privileges and grant options on the object, including inherited ones.

    Raises:
        SqlError: 0LP01 if a grant option would go to PUBLIC, or back to a role from which the grantor received it.
    """
    acl = access.acl
    if with_option:
        if grantee == PUBLIC:
            raise SqlError("0LP01", "grant options can only be granted to roles")
        if grantor != access.owner:
            _check_circular_grant(access, grantor, grantee, letters, held)
        letters = frozenset(letters) | options(letters)
    return _replaced(acl, grantee, grantor, _entry(acl, grantee, grantor) | frozenset(letters))


def _check_circular_grant(access: Access, grantor: int, grantee: int, letters: Collection[str], held: Held) -> None:
    wanted = options(letters)
    acl = access.acl
    for to, by, text in acl:
        if to == grantee and parse_privileges(text) & wanted:
            acl = revoked(access._replace(acl=acl), by, to, letters, True, True, held)
    if not held(grantor, access._replace(acl=acl)) >= wanted:
        raise SqlError("0LP01", "grant options cannot be granted back to your own grantor")


def revoked(
    access: Access, grantor: int, grantee: int, letters: Collection[str], only_option: bool, cascade: bool, held: Held
) -> Acl:
    """Return the ACL that results from a REVOKE, without the grants that depended on the revoked grant options.

    Args:
        only_option: Revoke only the grant options (REVOKE GRANT OPTION FOR).

    Raises:
        SqlError: 2BP01 if dependent grants exist and `cascade` is false.
    """
    before = _entry(access.acl, grantee, grantor)
    lost = options(letters) if only_option else options(letters) | frozenset(letters)
    acl = _replaced(access.acl, grantee, grantor, before - lost)
    lost &= before
    if grantee == access.owner or not any(len(letter) > 1 for letter in lost):
        return acl
    abandoned = {letter[0] for letter in lost - held(grantee, access._replace(acl=acl)) if len(letter) > 1}
    for to, by, text in acl:
        hanging = parse_privileges(text) & abandoned
        if by == grantee and hanging:
            if not cascade:
                raise SqlError("2BP01", "dependent privileges exist", hint="Use CASCADE to revoke them too.")
            acl = revoked(access._replace(acl=acl), by, to, hanging, False, True, held)
    return acl


def merged(one: Acl, other: Acl) -> Acl:
    """Return the union of two ACLs."""
    for grantee, grantor, text in other:
        one = _replaced(one, grantee, grantor, _entry(one, grantee, grantor) | parse_privileges(text))
    return one


def with_owner(acl: Acl | None, old: int, new: int) -> Acl | None:
    """Return an ACL in which the new owner has replaced the old one as grantee and grantor."""
    return acl and merged(
        (), tuple([(new if to == old else to, new if by == old else by, text) for to, by, text in acl])
    )


def owned_by[Owned: CatalogObject](item: Owned, owner: int) -> Owned:
    """Return a copy of `item` with a new owner, who also replaces the old owner in its ACL and those of its columns."""
    changed = partial(with_owner, old=item.owner, new=owner)
    changes: dict[str, object] = {"owner": owner, "acl": changed(item.acl)}
    if isinstance(item, Table | View):
        changes["columns"] = tuple([msgspec.structs.replace(each, acl=changed(each.acl)) for each in item.columns])
    return msgspec.structs.replace(item, **changes)


def named_roles(item: CatalogObject | None) -> set[int]:
    """Return the OIDs of the roles that an object refers to: as owner, grantee, grantor, group or a policy's target."""
    if item is None or isinstance(item, Index):  # An index has the owner of its table, and no privileges.
        return set()
    if isinstance(item, Role):
        return {oid for each in item.member_of for oid in (each.role, each.grantor)}

    # Any other object has an owner and an ACL. Some kinds have more ACLs, or name roles outside them.
    found, acls = {item.owner}, [item.acl]
    if isinstance(item, Table | View):
        acls += [column.acl for column in item.columns]
    if isinstance(item, Table):
        found.update(*[policy.roles for policy in item.policies])
    if isinstance(item, Database):
        found.update([each.role for each in item.default_acls])
        acls += [each.acl for each in item.default_acls] + [each.acl for each in item.builtin_acls]
    # An ACL entry begins with its grantee and grantor.
    return found.union(*[entry[:2] for acl in acls for entry in acl or ()])
