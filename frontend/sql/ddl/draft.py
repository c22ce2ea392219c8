"""A transaction's draft of the catalog: the schema at its snapshot plus its own, uncommitted DDL.

    Catalog @ snapshot ──put / drop──▶ CatalogDraft.catalog          what the transaction's later statements see
                              └──────▶ Transaction.put               the same change as rows of the catalog relation

A change is a row like any other, so COMMIT, savepoints (the write buffer's undo list), adjudication, replay and `AS OF`
need nothing of their own. These kinds of key are written, all in the reserved storage id 1:

| index | key | value | what it is for |
| --- | --- | --- | --- |
| 0 | OID | the record (`storage.catalog.objects.encode_object`), empty when dropped | the catalog itself; two DDL transactions on one object conflict (first committer wins) |
| 1 | namespace OID, name | OID | two concurrent `CREATE TABLE x` conflict although their OIDs differ |
| 2 | storage id | OID of the table | a storage id is never given out twice, also not after a DROP, since rows of the dropped table stay readable by older snapshots |
| 3 | OID | – | an OID is never given out twice, to whatever kind of object: statistics, settings and open transactions may still know the former one |
| 4 | number | OID | the same for the numbers that types' OIDs are made of (`storage/catalog/type_oids.py`) |
| 5 | database OID, kind, name | OID | as 1, for schemas, publications and extensions of other databases than `postgres` |

What an object merely needs (its schema, a referenced table) is locked FOR KEY SHARE, so that dropping it concurrently
conflicts in either order while two users of it do not. So does a new schema with its database, unless that is `postgres`, which stays.

**Identifiers.** OIDs and storage ids come from `IdentifierAllocator`, one a node, shared by its sessions: ascending, so that
creation order is OID order as clients expect (pg_dump, \\d), and never equal for two concurrent transactions of a node. Each begins after
the newest one in the journal, whichever node gave it, and uses its own residue modulo `STRIDE`, so that nodes do not meet. That is manners;
the keys 2 and 3 are the proof: should two nodes choose the same one all the same, the second to commit gets 40001. No counter is written,
so that concurrent DDL does not conflict over one. Gaps are harmless.

What is temporary has numbers of ranges of their own, from `FIRST_TEMPORARY_OID` and `keys.FIRST_TEMPORARY_STORAGE_ID` on, ascending likewise. It is in the draft like
everything else, and nothing of it is written: no key, and no lock on what it needs.

The rejected alternatives: a counter row (every pair of concurrent DDL transactions would conflict); random OIDs (no order).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.transaction.temporary import own_versions
from frontend.transaction.transaction import (
    DELETE,
    INSERT,
    KEY_SHARE,
    KEY_UPDATE,
    UNIQUE_DELETE,
    UNIQUE_PUT,
    UPDATE,
    Transaction,
)
from storage.catalog import type_oids
from storage.catalog.objects import (
    CATALOG_STORAGE_ID,
    DATABASE_OID,
    FIRST_TEMPORARY_OID,
    FIRST_USER_OID,
    FIRST_USER_STORAGE_ID,
    Catalog,
    CatalogObject,
    Database,
    Extension,
    ExtensionType,
    Publication,
    Role,
    Schema,
    Table,
    UserType,
    View,
    encode_object,
    is_temporary,
)
from storage.encoding import keys

STRIDE = 16
"""Distance between two identifiers of one node; up to this many nodes run DDL without ever choosing the same one."""

LAST_TEMPORARY_OID = 0x7FFFFFFF
"""Clients take larger OIDs for negative numbers, and the system catalogue makes them up."""
LAST_TEMPORARY_STORAGE_ID = 0xFFFFFFFE

OBJECT_INDEX = 0
NAME_INDEX = 1
STORAGE_INDEX = 2
IDENTIFIER_INDEX = 3
TYPE_INDEX = 4
DATABASE_NAME_INDEX = 5

# Namespaces of names that are in no schema.
SCHEMA_NAMES = 0
ROLE_NAMES = 0xFFFFFFFF
DATABASE_NAMES = 0xFFFFFFFE
PUBLICATION_NAMES = 0xFFFFFFFD
TYPE_NAMES = 0x80000000
"""Added to the schema's OID: an index may be named like a type."""
EXTENSION_NAMES = 0xFFFFFFFC

_U32 = struct.Struct(">I")
_OBJECT_PREFIX = keys.prefix(CATALOG_STORAGE_ID, OBJECT_INDEX)
_NAME_PREFIX = keys.prefix(CATALOG_STORAGE_ID, NAME_INDEX)
_STORAGE_PREFIX = keys.prefix(CATALOG_STORAGE_ID, STORAGE_INDEX)
_IDENTIFIER_PREFIX = keys.prefix(CATALOG_STORAGE_ID, IDENTIFIER_INDEX)
_TYPE_PREFIX = keys.prefix(CATALOG_STORAGE_ID, TYPE_INDEX)
_DATABASE_NAME_PREFIX = keys.prefix(CATALOG_STORAGE_ID, DATABASE_NAME_INDEX)
_IN_DATABASES = Schema | Publication | Extension
"""What names its database itself."""
_KINDS_IN_DATABASES: dict[type[CatalogObject], bytes] = {Schema: b"s", Publication: b"p", Extension: b"e"}


def object_key(oid: int) -> bytes:
    """The view key of a catalog object."""
    return _OBJECT_PREFIX + _U32.pack(oid)


def name_key(item: CatalogObject) -> bytes:
    """The view key under which the object's name is taken."""
    name = item.name.encode() + b"\x00"
    if isinstance(item, _IN_DATABASES) and item.database != DATABASE_OID:
        return _DATABASE_NAME_PREFIX + _U32.pack(item.database) + _KINDS_IN_DATABASES[type(item)] + name
    return _NAME_PREFIX + _U32.pack(_namespace_of(item)) + name


def _names_of(item: CatalogObject | None) -> dict[bytes, int]:
    """The keys under which its name is taken, and the names of what its record has in it; with the OIDs."""
    if item is None:
        return {}
    types = item.types if isinstance(item, Extension) else ()
    return {name_key(one): one.oid for one in (item, *types)}


def storage_key(storage_id: int) -> bytes:
    """The view key that says which table a storage id was given to."""
    return _STORAGE_PREFIX + _U32.pack(storage_id)


def identifier_key(oid: int) -> bytes:
    """The view key that says that an OID was given to something."""
    return _IDENTIFIER_PREFIX + _U32.pack(oid)


def _namespace_of(item: CatalogObject) -> int:
    """Where the object's name must be unique."""
    if isinstance(item, Schema):
        return SCHEMA_NAMES
    if isinstance(item, Database):
        return DATABASE_NAMES
    if isinstance(item, Publication):
        return PUBLICATION_NAMES
    if isinstance(item, UserType):
        return TYPE_NAMES + item.schema
    if isinstance(item, Extension):
        return EXTENSION_NAMES
    return ROLE_NAMES if isinstance(item, Role) else item.schema


class IdentifierAllocator:
    """Gives out OIDs and storage ids of one node.

    Args:
        node: number of the node in the cluster; its residue modulo STRIDE is what it allocates from.
    """

    def __init__(self, node: int = 0) -> None:
        self._residue = node % STRIDE
        self._last_oid = 0
        self._last_storage_id = 0
        self._last_type = 0
        self._last_temporary_oid = FIRST_TEMPORARY_OID - 1
        self._last_temporary_storage_id = keys.FIRST_TEMPORARY_STORAGE_ID - 1

    def oid(self, transaction: Transaction, catalog: Catalog) -> int:
        """An OID that nothing has or had, and that no other call on this node gets."""
        if not self._last_oid:  # objects from before OIDs were noted
            self._last_oid = max(_used_oids(catalog), default=0)
        self._last_oid = max(self._last_oid, _newest(transaction, _IDENTIFIER_PREFIX))
        self._last_oid = self._after(self._last_oid, FIRST_USER_OID)
        return self._last_oid

    def storage_id(self, transaction: Transaction) -> int:
        """A storage id that no table has or had."""
        self._last_storage_id = max(self._last_storage_id, _newest(transaction, _STORAGE_PREFIX))
        self._last_storage_id = self._after(self._last_storage_id, FIRST_USER_STORAGE_ID)
        return self._last_storage_id

    def type_number(self, transaction: Transaction) -> int:
        """A number that no type has or had. All nodes draw from the same ones: there are but four million, and CREATE TYPE is rare."""
        self._last_type = max(self._last_type, _newest(transaction, _TYPE_PREFIX)) + 1
        if self._last_type > type_oids.NUMBER_MAX:
            raise SqlError("54000", f"a database can have {type_oids.NUMBER_MAX} types in all its life")
        return self._last_type

    def temporary_oid(self, catalog: Catalog) -> int:
        """An OID that nothing of this session has. They begin again after some weeks of a million an hour."""
        while True:
            self._last_temporary_oid += 1
            if self._last_temporary_oid > LAST_TEMPORARY_OID:
                self._last_temporary_oid = FIRST_TEMPORARY_OID
            if self._last_temporary_oid not in catalog.objects:
                return self._last_temporary_oid

    def temporary_storage_id(self) -> int:
        """A storage id that no temporary table of this node has or had: rows are found by nothing else."""
        if self._last_temporary_storage_id == LAST_TEMPORARY_STORAGE_ID:
            raise SqlError("54000", "this node has no more identifiers for temporary tables until it is restarted")
        self._last_temporary_storage_id += 1
        return self._last_temporary_storage_id

    def _after(self, last: int, first: int) -> int:
        """The smallest identifier of this node that is greater than `last` and not below `first`."""
        value = max(last + 1, first)
        return value + (self._residue - value) % STRIDE


def _newest(transaction: Transaction, prefix: bytes) -> int:
    """The greatest identifier under a prefix, whatever the transaction's snapshot is; 0 where there is none."""
    scan = transaction.store.scan(prefix, keys.successor(prefix), 2**63 - 1, reverse=True)
    for key, _ in scan.fetch(1):
        return int(_U32.unpack_from(key, keys.PREFIX_LENGTH)[0])
    return 0


def _used_oids(catalog: Catalog) -> Iterable[int]:
    for item in catalog.objects.values():
        if isinstance(item, UserType) or is_temporary(item.oid):
            continue  # their OIDs are numbered by themselves
        yield item.oid
        if isinstance(item, Table | View):
            yield item.type
            yield item.array_type
        if isinstance(item, Table):
            for constraint in item.constraints:
                yield constraint.oid
            for policy in item.policies:
                yield policy.oid


def _mentions(value: object, catalog: Catalog, text: str) -> bool:
    """Whether a part of a record names something temporary: by its OID, that of its row type, or in a stored text. Nobody else would find that."""
    if isinstance(value, int):
        return is_temporary(value) and (value in catalog.objects or catalog.relation_of_type(value) is not None)
    if isinstance(value, str):
        return text in value
    if isinstance(value, msgspec.Struct):
        return any(_mentions(getattr(value, name), catalog, text) for name in value.__struct_fields__)
    if isinstance(value, tuple):
        return any(_mentions(part, catalog, text) for part in value)
    return False


class DraftMark(NamedTuple):
    """A moment of a draft, to go back to (`CatalogDraft.restore`)."""

    catalog: Catalog
    changes: frozenset[int]
    base: Catalog


class CatalogDraft:
    """The catalog as one transaction sees and changes it.

    Attributes:
        catalog: for name resolution and planning; the very object given at the start until the first change.
    """

    __slots__ = ("_allocator", "_base", "_over", "_transaction", "catalog")

    def __init__(self, catalog: Catalog, transaction: Transaction, allocator: IdentifierAllocator) -> None:
        self.catalog = catalog
        self._transaction = transaction
        self._allocator = allocator
        self._base = catalog
        self._over = (catalog, catalog, catalog)

    def over(self, newest: Catalog) -> Catalog:
        """This transaction's changes put into a newer catalog."""
        if newest is self._base:
            return self.catalog
        mine, base, merged = self._over
        if mine is not self.catalog or base is not newest:
            changes = {oid: self.catalog.objects.get(oid) for oid in self._transaction.catalog_changes}
            merged = newest.replace(changes, next(own_versions)) if changes else newest
            self._over = (self.catalog, newest, merged)
        return merged

    def move(self, newest: Catalog) -> None:
        """Others have changed the schema, and nothing that this transaction has changed: it sees their changes, too."""
        self.catalog = self.over(newest)
        self._base = newest

    def elsewhere(self, catalog: Catalog) -> CatalogDraft:
        """A draft of another database's catalog, in the same transaction."""
        return CatalogDraft(catalog, self._transaction, self._allocator)

    # ── identifiers ────────────────────────────────────────────────────────────────────────────────────────────────

    def new_oid(self, within: int = 0) -> int:
        """An OID for a new object.

        Args:
            within: OID of what it is in or belongs to, a schema or a relation: if that is temporary, so is the new object.
        """
        if is_temporary(within):
            return self._allocator.temporary_oid(self.catalog)
        oid = self._allocator.oid(self._transaction, self.catalog)
        self._transaction.put(identifier_key(oid), b"\x01", UNIQUE_PUT)
        return oid

    def new_type_oid(self, kept_as: int) -> int:
        """An OID for a new type with values like those of `kept_as`."""
        number = self._allocator.type_number(self._transaction)
        oid = type_oids.type_oid(kept_as, number)
        self._transaction.put(_TYPE_PREFIX + _U32.pack(number), _U32.pack(oid), UNIQUE_PUT)
        return oid

    def new_storage_id(self, table_oid: int) -> int:
        """A storage id for a new table, or for the rewritten rows of an old one."""
        if is_temporary(table_oid):
            return self._allocator.temporary_storage_id()
        storage_id = self._allocator.storage_id(self._transaction)
        self._transaction.put(storage_key(storage_id), _U32.pack(table_oid), UNIQUE_PUT)
        return storage_id

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, *items: CatalogObject) -> None:
        """Create the objects, or replace those with the same OID."""
        self.apply({item.oid: item for item in items})

    def hold(self, item: CatalogObject) -> None:
        """Write an object as it is: others who define it wait, or conflict, as if it had been changed."""
        if not is_temporary(item.oid) and item.oid not in self._transaction.catalog_changes:
            self._transaction.catalog_changes.add(item.oid)
            self._transaction.put(object_key(item.oid), encode_object(item), KEY_UPDATE)

    def drop(self, *oids: int) -> None:
        """Remove the objects."""
        self.apply(dict.fromkeys(oids))

    def apply(self, changes: Mapping[int, CatalogObject | None]) -> None:
        """Make all changes at once (None removes); what does not differ is not written."""
        transaction, before = self._transaction, self.catalog
        changed: dict[int, CatalogObject | None] = {}
        for oid, item in self._by_record(changes).items():
            old = before.objects.get(oid)
            if old == item:
                continue
            assert not isinstance(item, _IN_DATABASES) or item.database == before.database_oid
            changed[oid] = item
            transaction.catalog_changes.add(oid)
            if is_temporary(oid):
                continue
            own = before.temporary_schema
            if own is not None and item is not None and _mentions(item, before, f"{own.name}."):
                raise unsupported(f'"{item.name}", which is permanent and needs something temporary,')
            old_names, new_names = _names_of(old), _names_of(item)
            for name in old_names.keys() - new_names.keys():
                transaction.put(name, b"", UNIQUE_DELETE)
            if item is None:
                transaction.put(object_key(oid), b"", DELETE)
                continue
            changed_kind = UPDATE if isinstance(item, Database) else KEY_UPDATE
            transaction.put(object_key(oid), encode_object(item), INSERT if old is None else changed_kind)
            if old is None and isinstance(item, _IN_DATABASES) and item.database != DATABASE_OID:
                self.rely_on(item.database)
            for name in new_names.keys() - old_names.keys():
                transaction.put(name, _U32.pack(new_names[name]), UNIQUE_PUT)
        if changed:
            self.catalog = before.replace(changed, next(own_versions))

    def _by_record(self, changes: Mapping[int, CatalogObject | None]) -> Mapping[int, CatalogObject | None]:
        """The same changes, where those of an extension's types are changes of the extension."""
        holders = {oid: holder for oid in changes if (holder := self.catalog.holder_of(oid)) is not None}
        if not holders:
            return changes
        found = {oid: item for oid, item in changes.items() if oid not in holders}
        for oid, holder in holders.items():
            made, extension = changes[oid], found.get(holder.oid, holder)
            if isinstance(made, ExtensionType) and isinstance(extension, Extension):
                types = tuple([made if one.oid == oid else one for one in extension.types])
                found[holder.oid] = msgspec.structs.replace(extension, types=types)
        return found

    def rely_on(self, *oids: int) -> None:
        """What this transaction makes needs these objects: dropping or changing them concurrently conflicts. Only what is temporary needs
        something temporary, and no other session waits for that."""
        if any(map(is_temporary, oids)):
            return
        for oid in oids:
            item = self.catalog.holder_of(oid) or self.catalog.objects.get(oid)
            if item is not None and object_key(item.oid) not in self._transaction.writes:
                self._transaction.lock(object_key(item.oid), KEY_SHARE)

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> DraftMark:
        """The present moment; taken with every savepoint. It costs nothing: a catalog never changes."""
        return DraftMark(self.catalog, frozenset(self._transaction.catalog_changes), self._base)

    def restore(self, mark: DraftMark) -> None:
        """Go back to a mark. The rows are undone by `Transaction.rollback_to`, which the session calls beside this."""
        self.catalog = mark.catalog
        if mark.base is not self._base:  # it has moved since
            changes = {oid: mark.catalog.objects.get(oid) for oid in mark.changes}
            self.catalog = self._base.replace(changes, next(own_versions)) if changes else self._base
        self._transaction.catalog_changes.intersection_update(mark.changes)
