"""Access lists: what was granted on an object, by whom and to whom (PostgreSQL's aclitem[], its acl.c).

    Access(kind, owner, acl)     acl: (grantee, grantor, letters), …     `r*w` is SELECT with the right to grant it on, and UPDATE

Grants form trees below the owner: a role that granted must have been able to. So REVOKE asks for what hangs on it (`revoked`).
Everything here is a function of lists and OIDs; who has whose rights is for `frontend.access.privileges` to say.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import lru_cache
from typing import Literal, NamedTuple, TypeVar

import msgspec

from frontend.errors import SqlError
from storage.catalog.objects import AclEntry, CatalogObject, Database, Schema, Sequence, UserType

PUBLIC = 0
"""The grantee that is everybody."""

AclKind = Literal["table", "column", "sequence", "schema", "database", "function", "type"]
"""Kinds of objects as far as their privileges differ; views are tables here."""

ALL_LETTERS: dict[AclKind, str] = {
    "table": "arwdDxt",
    "column": "arwx",
    "sequence": "rwU",
    "schema": "UC",
    "database": "CTc",
    "function": "X",
    "type": "U",
}
"""All privileges of a kind of object, in the order in which aclitem prints them."""

HISTORY = "H"
"""The privilege to read a table or view in the past. It is not part of GRANT ALL, and the owner always has it. It is
stored in the ACL but left out of aclitem values, because pg_dump and drivers reject unknown privilege codes."""

GRANTABLE_LETTERS: dict[AclKind, str] = {**ALL_LETTERS, "table": ALL_LETTERS["table"] + HISTORY}
"""What can be granted by name, and what REVOKE ALL takes away."""

_PUBLIC_LETTERS: dict[AclKind, str] = {"database": "Tc", "function": "X", "type": "U"}
"""What everybody may do with an object whose access list nobody has changed."""

_LETTER_ORDER = "arwdDxtXUCTcH"

Acl = tuple[AclEntry, ...]
Owned = TypeVar("Owned", bound=CatalogObject)


class Access(NamedTuple):
    """What decides about an object: who owns it, and its access list, the kind's default where it has none of its own."""

    kind: AclKind
    owner: int
    acl: Acl


Held = Callable[[int, Access], frozenset[str]]
"""(role, access) → its privileges and grant options, by all roles whose rights it has."""


def default_acl(kind: AclKind, owner: int) -> Acl:
    """The access list of an object that nobody has changed (PostgreSQL's acldefault)."""
    if kind == "column":
        return ()
    public = _PUBLIC_LETTERS.get(kind)
    own = (owner, owner, ALL_LETTERS[kind])
    return (own,) if public is None else ((PUBLIC, owner, public), own)


def acl_kind(item: CatalogObject) -> AclKind:
    """How the object's access list is to be read."""
    if isinstance(item, Schema):
        return "schema"
    if isinstance(item, Database):
        return "database"
    if isinstance(item, UserType):
        return "type"
    return "sequence" if isinstance(item, Sequence) else "table"


def access_of(item: CatalogObject) -> Access:
    """What decides about an object of the catalog."""
    kind = acl_kind(item)
    return Access(kind, item.owner, item.acl if item.acl is not None else default_acl(kind, item.owner))


# ── letters ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@lru_cache(maxsize=10_000)
def letters_of(text: str) -> frozenset[str]:
    """The privileges of an entry: `r*w` is r, r* and w."""
    return frozenset(text.replace("*", "")) | {
        text[place - 1] + "*" for place, letter in enumerate(text) if letter == "*"
    }


def text_of(letters: Collection[str]) -> str:
    """Privileges and grant options as an entry has them."""
    return "".join([letter + ("*" if letter + "*" in letters else "") for letter in _LETTER_ORDER if letter in letters])


def options(letters: Collection[str]) -> frozenset[str]:
    """The grant options for privileges."""
    return frozenset([letter + "*" for letter in letters])


# ── changes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _replaced(acl: Acl, grantee: int, grantor: int, letters: Collection[str]) -> Acl:
    """The list with this entry: in its old place, at the end where it is new, gone where it is empty."""
    text = text_of(letters)
    entry = (grantee, grantor, text)
    place = next((at for at, old in enumerate(acl) if old[:2] == (grantee, grantor)), None)
    if place is None:
        return (*acl, entry) if text else acl
    return (*acl[:place], *((entry,) if text else ()), *acl[place + 1 :])


def _entry(acl: Acl, grantee: int, grantor: int) -> frozenset[str]:
    return next((letters_of(text) for to, by, text in acl if (to, by) == (grantee, grantor)), frozenset())


def granted(access: Access, grantor: int, grantee: int, letters: Collection[str], with_option: bool, held: Held) -> Acl:
    """The list after a GRANT. 0LP01 where a grantor would get his own grant option back from a grantee."""
    acl = access.acl
    if with_option:
        if grantee == PUBLIC:
            raise SqlError("0LP01", "grant options can only be granted to roles")
        if grantor != access.owner:
            _refuse_circles(access, grantor, grantee, letters, held)
        letters = frozenset(letters) | options(letters)
    return _replaced(acl, grantee, grantor, _entry(acl, grantee, grantor) | frozenset(letters))


def _refuse_circles(access: Access, grantor: int, grantee: int, letters: Collection[str], held: Held) -> None:
    wanted = options(letters)
    acl = access.acl
    for to, by, text in acl:
        if to == grantee and letters_of(text) & wanted:
            acl = revoked(access._replace(acl=acl), by, to, letters, True, True, held)
    if not held(grantor, access._replace(acl=acl)) >= wanted:
        raise SqlError("0LP01", "grant options cannot be granted back to your own grantor")


def revoked(
    access: Access, grantor: int, grantee: int, letters: Collection[str], only_option: bool, cascade: bool, held: Held
) -> Acl:
    """The list after a REVOKE, with what the grantee had granted only because of it. 2BP01 for that without `cascade`."""
    before = _entry(access.acl, grantee, grantor)
    lost = options(letters) if only_option else options(letters) | frozenset(letters)
    acl = _replaced(access.acl, grantee, grantor, before - lost)
    lost &= before
    if grantee == access.owner or not any(len(letter) > 1 for letter in lost):
        return acl
    abandoned = {letter[0] for letter in lost - held(grantee, access._replace(acl=acl)) if len(letter) > 1}
    for to, by, text in acl:
        hanging = letters_of(text) & abandoned
        if by == grantee and hanging:
            if not cascade:
                raise SqlError("2BP01", "dependent privileges exist", hint="Use CASCADE to revoke them too.")
            acl = revoked(access._replace(acl=acl), by, to, hanging, False, True, held)
    return acl


def merged(one: Acl, other: Acl) -> Acl:
    """What either list allows."""
    for grantee, grantor, text in other:
        one = _replaced(one, grantee, grantor, _entry(one, grantee, grantor) | letters_of(text))
    return one


def owned_by(item: Owned, owner: int) -> Owned:
    """The object with another owner, who takes the old one's place in the access list, too (PostgreSQL's aclnewowner)."""
    if item.acl is None:
        return msgspec.structs.replace(item, owner=owner)
    acl: Acl = ()
    for grantee, grantor, text in item.acl:
        to = owner if grantee == item.owner else grantee
        by = owner if grantor == item.owner else grantor
        acl = merged(acl, ((to, by, text),))
    return msgspec.structs.replace(item, owner=owner, acl=acl)
