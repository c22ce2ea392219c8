"""A transaction's draft of the catalog: the schema at its snapshot plus its own uncommitted DDL.

    Catalog @ snapshot ──put / drop──▶ CatalogDraft.catalog          what the transaction's later statements see
                              └──────▶ Transaction.put               the same change as rows of the catalog relation

A catalog change is an ordinary row, so COMMIT, savepoints (the write buffer's undo list), adjudication, replay and `AS
OF` need no special handling for DDL. The draft writes these keys, all under the reserved storage id 1:

- Index 0: OID → the record (`storage.catalog.objects.encode_object`), empty once dropped. This is the catalog itself.
  Two DDL transactions on the same object conflict, and the first committer wins.
- Index 1: (namespace OID, name) → OID. Makes two concurrent `CREATE TABLE x` conflict although their OIDs differ.
- Index 2: storage id → table OID. Prevents reuse of a storage id even after a DROP, because older snapshots can still
  read the dropped table's rows.
- Index 3: OID → no value. Prevents reuse of an OID by any kind of object, because statistics, settings and open
  transactions may still refer to the former object.
- Index 4: type number → OID. Does the same for the numbers that type OIDs are built from
  (`storage/catalog/type_oids.py`).
- Index 5: (database OID, kind, name) → OID. Like index 1, for the schemas, publications and extensions of databases
  other than `postgres`, and for all casts and event triggers.
- Index 6: (schema OID, kind, name, argument types) → OID. Like index 1, for routines and other `SchemaMember`s.

Index 15 belongs to `frontend.sql.executor.large_objects`.

An object that is only depended on (a schema, a referenced table) is locked FOR KEY SHARE. A concurrent DROP then
conflicts in either commit order, while two transactions that depend on the object do not conflict. A new schema locks
its database in the same way, except for `postgres`, which cannot be dropped. So does every object that begins to refer
to a role.

**Identifiers.** OIDs and storage ids come from the node's `IdentifierAllocator`, which all its sessions share. They
ascend, so that OID order is creation order as clients expect (pg_dump, \\d), and two concurrent transactions on a node
never get the same one. Each identifier is greater than the newest one in the journal, whichever node allocated that,
and each node uses its own residue modulo `STRIDE` to avoid collisions. That is only an optimization. Correctness rests
on indexes 2 and 3: if two nodes do choose the same identifier, the second to commit gets 40001. No counter is written,
so concurrent DDL does not conflict on one. Gaps are harmless.

Identifiers ascend through the first three quarters of their range. After that, a node probes that part at random for
those that the stride or failed DDL have left unused. The last quarter consists of `SHARES` reserves, one for superusers
and the others by the session's role, so that one role cannot use up all identifiers.

Temporary objects take ascending numbers from separate ranges, which start at `FIRST_TEMPORARY_OID` and
`keys.FIRST_TEMPORARY_STORAGE_ID`. They are in the draft like other objects, but no key is written for them and their
dependencies are not locked.

Rejected alternatives: a counter row (every pair of concurrent DDL transactions would conflict) and random OIDs (no
creation order).
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from random import Random
from typing import NamedTuple

import msgspec

from frontend.access.acl import named_roles
from frontend.errors import SqlError, unsupported
from frontend.locks.table import MustRetry
from frontend.sql.ddl.format_gate import older_nodes, require_readable
from frontend.transaction.schema_checks import check_id, parts_id
from frontend.transaction.temporary import own_versions
from frontend.transaction.transaction import KEY_SHARE, Transaction
from frontend.transaction.visibility import Reader
from frontend.transaction.write_buffer import (
    DELETE,
    ENTRY_DELETE,
    INSERT,
    KEY_UPDATE,
    UNCHECKED,
    UNIQUE_DELETE,
    UNIQUE_PUT,
    UPDATE,
)
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    C_LOCALE,
    CATALOG_STORAGE_ID,
    DATABASE_OID,
    FIRST_TEMPORARY_OID,
    FIRST_USER_OID,
    FIRST_USER_STORAGE_ID,
    INDEX_ID_MAX,
    TEMPLATE0_OID,
    TEMPLATE1_OID,
    CatalogObject,
    CompositeType,
    Database,
    DatabaseMember,
    EnumType,
    EventTrigger,
    Extension,
    Index,
    InstalledType,
    Publication,
    Role,
    Routine,
    Schema,
    SchemaMember,
    Table,
    UserCast,
    UserType,
    View,
    decode_object,
    encode_object,
    is_temporary,
)
from storage.encoding import keys
from storage.encoding.messages import LARGE_OBJECT_OIDS_PREFIX
from storage.store import NEWEST, Store

STRIDE = 16
"""Step between consecutive identifiers of a node. Up to this many nodes can run DDL without collisions."""

SHARES = 32
PROBES_MAX = 200

LAST_TEMPORARY_OID = 0x7FFFFFFF
"""Clients read larger OIDs as negative numbers, and the system catalog uses them for synthetic OIDs."""
LAST_TEMPORARY_STORAGE_ID = 0xFFFFFFFE

OBJECT_INDEX = 0
NAME_INDEX = 1
STORAGE_INDEX = 2
IDENTIFIER_INDEX = 3
TYPE_INDEX = 4
DATABASE_NAME_INDEX = 5
MEMBER_NAME_INDEX = 6

# Namespaces for the names of objects that are not in a schema.
SCHEMA_NAMES = 0
ROLE_NAMES = 0xFFFFFFFF
DATABASE_NAMES = 0xFFFFFFFE
PUBLICATION_NAMES = 0xFFFFFFFD
TYPE_NAMES = 0x80000000
"""Added to the schema OID to give types their own namespace, because an index may have the name of a type."""
EXTENSION_NAMES = 0xFFFFFFFC

FIELDS_MAX = 20_000
FIELD_LEVELS_MAX = 50
CHANGED_BYTES_MAX = 64 << 20
"""Limit on the records that one transaction writes. Every node decodes them in one step."""

_U32 = struct.Struct(">I")
_OBJECT_PREFIX = keys.prefix(CATALOG_STORAGE_ID, OBJECT_INDEX)
_NAME_PREFIX = keys.prefix(CATALOG_STORAGE_ID, NAME_INDEX)
_STORAGE_PREFIX = keys.prefix(CATALOG_STORAGE_ID, STORAGE_INDEX)
_IDENTIFIER_PREFIX = keys.prefix(CATALOG_STORAGE_ID, IDENTIFIER_INDEX)
_TYPE_PREFIX = keys.prefix(CATALOG_STORAGE_ID, TYPE_INDEX)
_DATABASE_NAME_PREFIX = keys.prefix(CATALOG_STORAGE_ID, DATABASE_NAME_INDEX)
_MEMBER_NAME_PREFIX = keys.prefix(CATALOG_STORAGE_ID, MEMBER_NAME_INDEX)
_KINDS_IN_DATABASES: dict[type[CatalogObject], bytes] = {
    Schema: b"s",
    Publication: b"p",
    Extension: b"e",
    EventTrigger: b"t",
}


def object_key(oid: int) -> bytes:
    """Return the storage key of a catalog object's record."""
    return _OBJECT_PREFIX + _U32.pack(oid)


def name_key(item: CatalogObject) -> bytes:
    """Return the storage key that reserves the object's name."""
    name = item.name.encode() + b"\x00"
    if isinstance(item, UserCast):
        return _DATABASE_NAME_PREFIX + struct.pack(">IcII", item.database, b"c", item.source_type, item.target_type)
    if isinstance(item, SchemaMember):
        return member_name_key(type(item), item.schema, item.name, item.signature or ())
    if isinstance(item, EventTrigger) or (isinstance(item, DatabaseMember) and item.database != DATABASE_OID):
        return _DATABASE_NAME_PREFIX + _U32.pack(item.database) + _KINDS_IN_DATABASES[type(item)] + name
    return plain_name_key(_namespace_of(item), item.name)


def plain_name_key(namespace: int, name: str) -> bytes:
    """Return the key that reserves a name in a namespace. For a relation, pass its schema's OID."""
    return _NAME_PREFIX + _U32.pack(namespace) + name.encode() + b"\x00"


def member_name_key(kind: type[SchemaMember], schema: int, name: str, signature: Iterable[int]) -> bytes:
    """Return the key that reserves a name with these argument types among a schema's objects of one kind."""
    names = f"{kind.__struct_config__.tag}\x00{name}\x00".encode()
    return b"".join([_MEMBER_NAME_PREFIX, _U32.pack(schema), names, *map(_U32.pack, signature)])


def _names_of(item: CatalogObject | None) -> dict[bytes, int]:
    """Map the name keys of an object and of the extension types in its record to their OIDs."""
    if item is None:
        return {}
    types = item.types if isinstance(item, Extension) else ()
    return {name_key(one): one.oid for one in (item, *types)}


def storage_key(storage_id: int) -> bytes:
    """Return the key that records which table a storage id (the key prefix of its rows) was allocated to."""
    return _STORAGE_PREFIX + _U32.pack(storage_id)


def identifier_key(oid: int) -> bytes:
    """Return the storage key that marks an OID as allocated."""
    return _IDENTIFIER_PREFIX + _U32.pack(oid)


def _build_key(table: Table, index: Index) -> bytes:
    """Return a key that a transaction writes when it builds the index."""
    return keys.prefix(table.storage, index.index_id) if is_temporary(index.oid) else object_key(index.oid)


def _namespace_of(item: CatalogObject) -> int:
    """Return the namespace in which the object's name must be unique."""
    assert not isinstance(item, UserCast | EventTrigger)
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


class Space(NamedTuple):
    """One kind of identifier: the prefix of the keys that mark them as used, their range, and a node's step."""

    prefix: bytes
    numbers: range
    stride: int


OIDS = Space(_IDENTIFIER_PREFIX, range(FIRST_USER_OID, type_oids.USER_BIT), STRIDE)
STORAGE_IDS = Space(_STORAGE_PREFIX, range(FIRST_USER_STORAGE_ID, keys.FIRST_LARGE_OBJECTS_STORAGE_ID), STRIDE)
TYPE_NUMBERS = Space(_TYPE_PREFIX, range(1, type_oids.NUMBER_MAX + 1), 1)
LARGE_OBJECT_OIDS = range(1 << 28, LAST_TEMPORARY_OID)
"""Other objects seldom have these. The length is odd, so a node that steps by `STRIDE` reaches them all."""


def share_of(role: int, *, is_superuser: bool) -> int:
    """Return the number of the reserve of identifiers for the sessions of the role with this OID."""
    return 0 if is_superuser else 1 + role % (SHARES - 1)


class IdentifierAllocator:
    """Allocates the OIDs and storage ids of one node.

    Args:
        node: The node's number in the cluster. The node allocates identifiers congruent to it modulo `STRIDE`.
    """

    def __init__(self, node: int = 0) -> None:
        self._residue = node % STRIDE
        self._last: Counter[bytes] = Counter()  # by `Space.prefix`
        self._draws = 0
        self._last_temporary_oid = FIRST_TEMPORARY_OID - 1
        self._last_temporary_storage_id = keys.FIRST_TEMPORARY_STORAGE_ID - 1

    def oid(self, transaction: Transaction, catalog: Catalog, share: int = 0) -> int:
        """Return an OID that no committed object has had. Raise 54000 if none is left for `share`."""
        if not self._last[OIDS.prefix]:  # Account for objects whose OIDs have no identifier key.
            self._last[OIDS.prefix] = max(_used_oids(catalog), default=0)
        while (oid := self.allocate(transaction, OIDS, share)) in catalog.objects:
            pass
        return oid

    def allocate(self, transaction: Transaction, space: Space, share: int) -> int:
        """Return an identifier that no committed transaction has had. Raise 54000 if none is left for `share`."""
        share_size = len(space.numbers) // 4 // SHARES
        common = space.numbers[: -share_size * SHARES]
        value = max(self._last[space.prefix] + 1, _newest(transaction, space.prefix) + 1, common.start)
        if (value := value + (self._residue - value) % space.stride) in common:
            self._last[space.prefix] = value
            return value
        self._draws += 1
        random = Random(f"{self._residue} {self._draws} {transaction.snapshot}")
        for numbers in (common, space.numbers[len(common) + share * share_size :][:share_size]):
            for value in random.sample(numbers, min(PROBES_MAX, len(numbers))):
                key = space.prefix + _U32.pack(value)
                if transaction.written(key) is None and transaction.store.get(key, NEWEST) is None:
                    return value
        hint = "Log in as another role. Each has a reserve, and so do superusers."
        raise SqlError("54000", "the identifiers that this role can give to new objects are used up", hint=hint)

    def large_object_oid(self, transaction: Transaction, store: Store) -> int:
        """Return the node's next OID for a large object. As in PostgreSQL, these wrap around, so it may be in use.

        The count is stored without a conflict check, so that a restart does not reuse the OIDs of removed objects.
        """
        key = LARGE_OBJECT_OIDS_PREFIX + bytes([self._residue])
        stored = int.from_bytes(store.get(key, NEWEST) or b"")
        count = self._last[key] = max(self._last[key], stored) + 1
        transaction.put(key, count.to_bytes(8), UNCHECKED)
        return LARGE_OBJECT_OIDS[(count * STRIDE + self._residue) % len(LARGE_OBJECT_OIDS)]

    def temporary_oid(self, catalog: Catalog) -> int:
        """Return a temporary OID that is not in use in this session's catalog.

        The counter wraps around, which takes several weeks at a million allocations per hour.
        """
        while True:
            self._last_temporary_oid += 1
            if self._last_temporary_oid > LAST_TEMPORARY_OID:
                self._last_temporary_oid = FIRST_TEMPORARY_OID
            if self._last_temporary_oid not in catalog.objects:
                return self._last_temporary_oid

    def temporary_storage_id(self) -> int:
        """Return a storage id that no temporary table on this node has used. Raise 54000 if none is left.

        These ids cannot be reused, because the storage id alone determines which table a row belongs to.
        """
        if self._last_temporary_storage_id == LAST_TEMPORARY_STORAGE_ID:
            raise SqlError("54000", "this node has run out of identifiers for temporary tables and must be restarted")
        self._last_temporary_storage_id += 1
        return self._last_temporary_storage_id


def _newest(transaction: Transaction, prefix: bytes) -> int:
    """Return the greatest identifier under `prefix`, regardless of the snapshot, or 0 if there is none."""
    scan = transaction.store.scan(prefix, keys.successor(prefix), 2**63 - 1, reverse=True)
    for key, _ in scan.fetch(1):
        return int(_U32.unpack_from(key, keys.PREFIX_LENGTH)[0])
    return 0


def _used_oids(catalog: Catalog) -> Iterable[int]:
    for item in catalog.objects.values():
        if isinstance(item, UserType) or is_temporary(item.oid):
            continue  # These have separate OID ranges.
        yield item.oid
        if isinstance(item, Table | View):
            yield item.type
            yield item.array_type
            for trigger in item.triggers:
                yield trigger.oid
        if isinstance(item, Table):
            for constraint in item.all_constraints:
                yield constraint.oid
            for policy in item.policies:
                yield policy.oid


def _require_few_fields(item: Table | CompositeType) -> None:
    """Raise 54000 if a record's `Column.fields`, which grow exponentially with nesting, are too many or too deep."""
    level = [column.fields for column in (item.columns if isinstance(item, Table) else item.attributes)]
    count = 0
    for _ in range(FIELD_LEVELS_MAX):
        if (count := count + sum(map(len, level))) > FIELDS_MAX:
            break
        if not (level := [field.fields for fields in level for field in fields if field.fields]):
            return
    detail = f"They can have {FIELDS_MAX} attributes in all, in {FIELD_LEVELS_MAX} levels."
    raise SqlError("54000", f'the composite types in "{item.name}" are too complex', detail=detail)


def _mentions(value: object, catalog: Catalog, text: str) -> bool:
    """Check whether part of a record refers to a temporary object, which other sessions cannot resolve.

    The reference may be the object's OID, the OID of its row type, or the schema prefix `text` in stored SQL text.
    """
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
    """A saved state of a transaction's uncommitted catalog changes, to which `CatalogDraft.restore` can return."""

    catalog: Catalog
    changes: frozenset[int]
    base: Catalog
    new_oid_count: int


class CatalogDraft:
    """The catalog as one transaction sees and changes it.

    Args:
        node_formats: Returns the record formats of the nodes (`frontend.sql.ddl.format_gate`).

    Attributes:
        catalog: The catalog for name resolution and planning. Until the first change it is the same object that was
            passed to the constructor.
        share: The reserve of identifiers that the running statement may use (`share_of`).
        extension: The OID of the extension whose script is running, or 0.
        is_indexing: DDL is computing index entries for existing rows, and would miss the writes of a routine.
        touched: The OIDs of the objects that the running DDL statements have changed, in order.
        held, scanned: Those that they have passed to `hold`, and those of the tables whose rows they have read.
        new_oids: The OIDs that the transaction has allocated and not rolled back, except temporary ones.
    """

    __slots__ = (
        "_allocator", "_base", "_bytes", "_node_formats", "_over", "_record_bytes", "_transaction", "catalog",
        "extension", "held", "is_indexing", "new_oids", "scanned", "share", "touched",
    )  # fmt: skip

    def __init__(
        self,
        catalog: Catalog,
        transaction: Transaction,
        allocator: IdentifierAllocator,
        node_formats: Callable[[], Mapping[str, int]] = dict,
    ) -> None:
        self.catalog = catalog
        self._node_formats = node_formats
        self._transaction = transaction
        self._allocator = allocator
        self._base = catalog
        self._over = (catalog, catalog, catalog)
        self._bytes = 0
        self.is_indexing = False
        self.share = self.extension = 0
        self._record_bytes: dict[int, int] = {}
        self.touched: list[int] = []
        self.held: list[int] = []
        self.scanned: set[int] = set()
        self.new_oids: list[int] = []

    def over(self, newest: Catalog) -> Catalog:
        """Return the newer catalog `newest` with this transaction's uncommitted DDL applied. `self` is unchanged.

        An object that another transaction has changed too keeps that change, which may be a REVOKE. This transaction
        cannot commit then.
        """
        if newest is self._base:
            return self.catalog
        mine, base, merged = self._over
        if mine is not self.catalog or base is not newest:
            changes = {
                oid: self.catalog.objects.get(oid)
                for oid in self._transaction.catalog_changes
                if newest.objects.get(oid) == self._base.objects.get(oid)
            }
            merged = newest.replace(changes, next(own_versions)) if changes else newest
            self._over = (self.catalog, newest, merged)
        return merged

    def move(self, newest: Catalog) -> None:
        """Reapply this transaction's uncommitted DDL to a newer catalog, so that it sees DDL committed by others.

        The other transactions must not have changed any object that this one has changed.
        """
        self.catalog = self.over(newest)
        self._base = newest

    def require_tables_of(self, snapshot: int, relations: Iterable[tuple[int, int]]) -> None:
        """Raise `MustRetry` if `move` has brought in one of a plan's relations or indexes from after `snapshot`.

        A VOLATILE function moves the draft for good, but its caller goes on reading at the statement's snapshot.
        """
        base = self._base
        for item in [base.objects.get(oid) for oid, _ in relations if not is_temporary(oid)]:
            indexes = base.indexes_of(item) if isinstance(item, Table) else ()
            if item is not None and any(each.version > snapshot for each in (item, *indexes)):
                raise MustRetry

    def note_build(self, table: Table, index: Index) -> None:
        """Record that the transaction builds an index. A temporary one has no catalog row that would show it."""
        if is_temporary(index.oid):
            self._transaction.put(_build_key(table, index), b"", ENTRY_DELETE)

    def indexes_after(self, view: Reader, tables: Iterable[int]) -> list[Index]:
        """Return the indexes that this transaction has built on the tables with these OIDs since it opened `view`.

        Raises:
            SqlError: 55006 if it has moved the rows of such a table under their primary key.
        """
        found = []
        for table in map(self.catalog.objects.get, tables):
            if isinstance(table, Table) and (table.oid not in self.new_oids or view.written(object_key(table.oid))):
                for index in self.catalog.indexes_of(table):
                    if view.written(key := _build_key(table, index)) != self._transaction.written(key):
                        found.append(index)
        for index in found:
            if index.holds_rows:
                name = self.catalog.table(index.table).name
                message = f'a non-volatile function cannot read "{name}" in the statement that built "{index.name}"'
                raise SqlError("55006", message, hint="Call the function in a separate statement.")
        return found

    @contextmanager
    def showing(self, earlier: Catalog) -> Iterator[None]:
        """Let the routines that run in the block see an earlier `catalog` of this statement. They cannot run DDL."""
        mark, self.catalog = self.mark(), earlier
        try:
            yield
        finally:
            self.restore(mark)  # A VOLATILE function may have called `move`.

    def for_database(self, catalog: Catalog) -> CatalogDraft:
        """Return a `CatalogDraft` through which the same transaction can change another database's catalog."""
        draft = CatalogDraft(catalog, self._transaction, self._allocator, self._node_formats)
        draft.share = self.share
        return draft

    # ── identifiers ────────────────────────────────────────────────────────────────────────────────────────────────

    def new_oid(self, within: int = 0) -> int:
        """Allocate an OID for a new object.

        Args:
            within: OID of the schema or relation that contains the object. If that is temporary, so is the new OID.
        """
        if is_temporary(within):
            return self._allocator.temporary_oid(self.catalog)
        oid = self._allocator.oid(self._transaction, self.catalog, self.share)
        self._transaction.put(identifier_key(oid), b"\x01", UNIQUE_PUT)
        self.new_oids.append(oid)
        return oid

    def new_type_oid(self, kept_as: int) -> int:
        """Allocate an OID for a new type whose values are stored like those of the type `kept_as`."""
        number = self._allocator.allocate(self._transaction, TYPE_NUMBERS, self.share)
        oid = type_oids.type_oid(kept_as, number)
        self._transaction.put(_TYPE_PREFIX + _U32.pack(number), _U32.pack(oid), UNIQUE_PUT)
        self.new_oids.append(oid)
        return oid

    def new_storage_id(self, table_oid: int) -> int:
        """Allocate a storage id (the key prefix of rows) for a new table, or for an existing one being rewritten."""
        if is_temporary(table_oid):
            return self._allocator.temporary_storage_id()
        storage_id = self._allocator.allocate(self._transaction, STORAGE_IDS, self.share)
        self._transaction.put(storage_key(storage_id), _U32.pack(table_oid), UNIQUE_PUT)
        return storage_id

    # ── changes ────────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, *items: CatalogObject) -> None:
        """Create the objects, replacing any existing objects with the same OIDs."""
        self.apply({item.oid: item for item in items})

    def is_readable(self, record_format: int) -> bool:
        """Check whether all nodes of the cluster can read records of this format."""
        return not older_nodes(record_format, self._base, self._node_formats)

    def hold(self, item: CatalogObject) -> None:
        """Write an object unchanged, so that concurrent DDL on it waits or conflicts as if it had changed."""
        self.held.append(item.oid)
        if not is_temporary(item.oid) and item.oid not in self._transaction.catalog_changes:
            require_readable(item, self._base, self._node_formats)
            self._transaction.catalog_changes.add(item.oid)
            self._transaction.put(
                object_key(item.oid), encode_object(item), UPDATE if isinstance(item, Role) else KEY_UPDATE
            )

    def drop(self, *oids: int) -> None:
        """Remove the objects with these OIDs from the catalog."""
        self.apply(dict.fromkeys(oids))

    def apply(self, changes: Mapping[int, CatalogObject | None]) -> None:
        """Apply a set of changes, keyed by OID, in one step. None drops an object; no-ops are not written."""
        transaction, before = self._transaction, self.catalog
        changed: dict[int, CatalogObject | None] = {}
        for oid, item in self._by_record(changes).items():
            old = before.objects.get(oid)
            if isinstance(item, Table | CompositeType):
                _require_few_fields(item)
            if old == item:
                continue
            assert not isinstance(item, DatabaseMember) or item.database == before.database_oid
            if isinstance(item, Index) and item.index_id > INDEX_ID_MAX:
                message = f"indexes cannot be created or rebuilt more than {INDEX_ID_MAX} times on one table"
                raise SqlError("54000", message, hint="Run REINDEX TABLE, which resets the count.")
            changed[oid] = item
            if is_temporary(oid):
                transaction.catalog_changes.add(oid)
                continue
            self._store_initial_locale()  # first, because `hold` skips an object that is listed as changed
            transaction.catalog_changes.add(oid)
            own = before.temporary_schema
            if own is not None and item is not None and _mentions(item, before, f"{own.name}."):
                what = "a cast" if isinstance(item, UserCast) else f'permanent object "{item.name}"'
                raise unsupported(f"a dependency of {what} on a temporary object")
            old_names, new_names = _names_of(old), _names_of(item)
            if transaction.schema_checks is not None:
                transaction.schema_checks.changed.update(self._changed_meanings(old, item))
            for name in old_names.keys() - new_names.keys():
                transaction.put(name, b"", UNIQUE_DELETE)
            if item is None:
                transaction.put(object_key(oid), b"", DELETE)
                continue
            require_readable(item, self._base, self._node_formats)
            self.rely_on(*sorted([role for role in named_roles(item) - named_roles(old) if role >= FIRST_USER_OID]))
            if (schema := getattr(item, "schema", 0)) != getattr(old, "schema", 0):
                self.rely_on(schema)
            # Only DROP conflicts with the transactions that rely on a database or a role.
            changed_kind = UPDATE if isinstance(item, Database | Role) else KEY_UPDATE
            transaction.put(object_key(oid), self._encoded(item), INSERT if old is None else changed_kind)
            if old is None and isinstance(item, DatabaseMember) and item.database != DATABASE_OID:
                self.rely_on(item.database)
            for name in new_names.keys() - old_names.keys():
                transaction.put(name, _U32.pack(new_names[name]), UNIQUE_PUT)
        if changed:
            self.catalog = before.replace(changed, next(own_versions))
        self.touched += changed

    def _changed_meanings(self, old: CatalogObject | None, new: CatalogObject | None) -> Iterator[int]:
        """Yield the IDs that plans depend on if this change makes their names mean something else."""
        database = self._base.database_oid
        for name in self._dotted_names(old) ^ self._dotted_names(new):
            yield from (check_id(database), check_id(database, *name))
        match old, new:
            case Table(), Table() if (old.partitions, old.children) != (new.partitions, new.children):
                yield parts_id(old.oid)
            case EnumType(), EnumType() if not {*old.labels} <= {*new.labels}:
                yield parts_id(old.oid)
            case CompositeType(), CompositeType() if old.attributes != new.attributes:
                yield parts_id(old.oid)

    def _dotted_names(self, item: CatalogObject | None) -> set[tuple[str, ...]]:
        """Return the names by which other transactions can find an object. A new or renamed schema covers its own."""
        if isinstance(item, Schema):
            return {(item.name,)}
        schema = self._base.objects.get(getattr(item, "schema", 0))
        if item is None or schema is None or isinstance(item, Index | Routine):  # Calls find the current routines.
            return set()
        return {(schema.name, each.name) for each in (item.types if isinstance(item, Extension) else [item])}

    def committed(self, oid: int) -> CatalogObject | None:
        """Return an object without this transaction's changes, or None if the transaction has created it."""
        return self._base.objects.get(oid)

    def _encoded(self, item: CatalogObject) -> bytes:
        record = encode_object(item)
        decode_object(record)  # Only decoding checks the fields. It must fail here, and not in `apply` on every node.
        total = self._bytes + len(record) - self._record_bytes.get(item.oid, 0)
        if total > CHANGED_BYTES_MAX:
            message = f"the definitions that one transaction changes cannot exceed {CHANGED_BYTES_MAX >> 20} MB"
            raise SqlError("54000", message, hint="Divide the DDL into several transactions.")
        self._bytes, self._record_bytes[item.oid] = total, len(record)
        return record

    def _store_initial_locale(self) -> None:
        """Write the initial databases' records if their locale is still provisional (`first_catalogs`).

        The locale C needs no records. Its first DDL locks `template0` instead, and so conflicts with that of a node
        whose setting names another locale. Later DDL need not.
        """
        for oid in (TEMPLATE1_OID, TEMPLATE0_OID, DATABASE_OID):
            database = self.catalog.objects.get(oid)
            if not isinstance(database, Database) or database.version:
                continue
            if database.locale != C_LOCALE:
                self.hold(database)
            elif oid == TEMPLATE0_OID and not any(
                item.version and not is_temporary(item.oid) for item in self._base.objects.values()
            ):
                self.rely_on(oid)

    def _by_record(self, changes: Mapping[int, CatalogObject | None]) -> Mapping[int, CatalogObject | None]:
        """Return `changes` with each change to an extension's type folded into the extension's record."""
        holders = {oid: holder for oid in changes if (holder := self.catalog.holder_of(oid)) is not None}
        if not holders:
            return changes
        found = {oid: item for oid, item in changes.items() if oid not in holders}
        for oid, holder in holders.items():
            made, extension = changes[oid], found.get(holder.oid, holder)
            if isinstance(made, InstalledType) and isinstance(extension, Extension):
                types = tuple([made if one.oid == oid else one for one in extension.types])
                found[holder.oid] = msgspec.structs.replace(extension, types=types)
        return found

    def keep_free(self, name_keys: Iterable[bytes]) -> None:
        """Make concurrent DDL wait or conflict if it takes one of these unused names, or keeps it free too."""
        for key in sorted(name_keys):
            self._transaction.put(key, b"", UNIQUE_DELETE)

    def rely_on(self, *oids: int) -> None:
        """Lock objects that this transaction's DDL depends on, so that a concurrent DROP or ALTER conflicts.

        Nothing is locked if any of the objects is temporary: the dependent object is then temporary too, and must not
        make other sessions wait.
        """
        if any(map(is_temporary, oids)):
            return
        for oid in oids:
            item = self.catalog.holder_of(oid) or self.catalog.objects.get(oid)
            if item is not None and object_key(item.oid) not in self._transaction.writes:
                self._transaction.lock(object_key(item.oid), KEY_SHARE)

    # ── savepoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def mark(self) -> DraftMark:
        """Return the state of the transaction's catalog changes, for `restore` on ROLLBACK TO SAVEPOINT.

        This is cheap because catalogs are immutable.
        """
        return DraftMark(self.catalog, frozenset(self._transaction.catalog_changes), self._base, len(self.new_oids))

    def restore(self, mark: DraftMark) -> None:
        """Undo the in-memory catalog changes made since `mark` was taken.

        The session must also call `WriteBuffer.rollback_to`, which undoes the catalog rows.
        """
        self.catalog = mark.catalog
        del self.new_oids[mark.new_oid_count :]
        if mark.base is not self._base:  # The draft was rebased after the mark was taken.
            changes = {oid: mark.catalog.objects.get(oid) for oid in mark.changes}
            self.catalog = self._base.replace(changes, next(own_versions)) if changes else self._base
        self._transaction.catalog_changes.intersection_update(mark.changes)
