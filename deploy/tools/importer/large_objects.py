"""Compares and copies large objects, whose changes logical replication does not carry."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import NamedTuple

from deploy.tools.importer.progress import ProgressStore
from deploy.tools.importer.sessions import Session, literal, value

OBJECTS_PER_QUERY = 1000
CHUNK_BYTES = 1 << 20
_OBJECT_BYTES = 4096
"""What an object adds to a batch besides its data."""

_LISTING = f"""
SELECT oid, lomowner::regrole::text, coalesce(lomacl, acldefault('L', lomowner))::text[],
       obj_description(oid, 'pg_largeobject'), sha256(lo_get(oid, 0, {CHUNK_BYTES})),
       lo_get(oid, {CHUNK_BYTES}, 1) <> ''
FROM pg_largeobject_metadata WHERE oid BETWEEN {{}} AND {{}}
"""
_GRANTS = """
SELECT grantor::regrole::text, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, privilege_type,
       is_grantable
FROM pg_largeobject_metadata, aclexplode(lomacl) WHERE oid = {}
"""


class Summary(NamedTuple):
    """A large object, with the hash of its first chunk. `owner` is SQL."""

    owner: str
    acl: set[str]
    comment: str | None
    digest: bytes
    has_more: bool


def differing(source: Session, target: Session) -> Iterator[tuple[int, Summary | None]]:
    """Yield the OID of each object that differs, and its summary unless the source lacks it. This reads all data."""
    low = 0
    while low < 2**32:
        bound = (
            f"SELECT oid FROM pg_largeobject_metadata WHERE oid >= {low} ORDER BY 1 OFFSET {OBJECTS_PER_QUERY} LIMIT 1"
        )
        high = value(source, bound) or 2**32 - 1
        wanted, found = [
            {oid: Summary(owner, {*acl}, *rest) for oid, owner, acl, *rest in each.execute(_LISTING.format(low, high))}
            for each in (source, target)
        ]
        for oid in sorted({*wanted, *found}):
            if wanted.get(oid) != found.get(oid) or (wanted[oid].has_more and _rest_differs(source, target, oid)):
                yield oid, wanted.get(oid)
        low = high + 1


def _rest_differs(source: Session, target: Session, oid: int) -> bool:
    for offset in count(CHUNK_BYTES, CHUNK_BYTES):
        query = f"SELECT sha256(nullif(lo_get({oid}, {offset}, {CHUNK_BYTES}), ''))"
        digests = {value(source, query), value(target, query)}
        if len(digests) > 1 or None in digests:
            break
    return len(digests) > 1


def copy_differing(source: Session, target: Session, store: ProgressStore, batch_bytes: int) -> None:
    """Make Boreal's objects equal to those in the source's open transaction, with a commit after each batch."""
    store.begin()
    pending_bytes = 0
    for oid, wanted in differing(source, target):
        for size_bytes in _copy(source, target, oid, wanted):
            if (pending_bytes := pending_bytes + size_bytes) >= batch_bytes:
                target.execute("COMMIT")
                store.begin()
                pending_bytes = 0
    target.execute("COMMIT")


def _copy(source: Session, target: Session, oid: int, wanted: Summary | None) -> Iterator[int]:
    """Replace or remove one object, and yield the size of each step."""
    target.execute(f"SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE oid = {oid}")
    yield _OBJECT_BYTES
    if wanted is None:
        return
    name, owner = f"LARGE OBJECT {oid}", wanted.owner
    statements = [f"SELECT lo_create({oid})", f"ALTER {name} OWNER TO {owner}"]
    if wanted.comment:
        statements.append(f"COMMENT ON {name} IS {literal(wanted.comment)}")
    if value(source, f"SELECT lomacl IS NOT NULL FROM pg_largeobject_metadata WHERE oid = {oid}"):
        statements.append(f"REVOKE ALL ON {name} FROM {owner}")
        grants, options = source.execute(_GRANTS.format(oid)).fetchall(), [(owner, "SELECT"), (owner, "UPDATE")]
        for option in options:  # The list grows, so that each grantor has its grant option before it uses it.
            for grantor, grantee, privilege, is_grantable in grants:
                if (grantor, privilege) == option:
                    grant = f"GRANT {privilege} ON {name} TO {grantee}{' WITH GRANT OPTION' * is_grantable}"
                    statements += [f"SET ROLE {grantor}", grant, "RESET ROLE"]
                    options += {(grantee, privilege)} - {*options} if is_grantable else ()
    target.execute("; ".join(statements))
    for offset in count(0, CHUNK_BYTES):
        ((data,),) = source.execute(f"SELECT lo_get({oid}, {offset}, {CHUNK_BYTES})", binary=True)
        target.execute("SELECT lo_put(%s, %s, %b)", (oid, offset, data))
        yield len(data)
        if len(data) < CHUNK_BYTES:
            return
