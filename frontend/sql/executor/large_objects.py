"""The stored form of a database's large objects, without privilege checks or descriptors.

    large_objects_prefix(database) "m" OID        owner and ACL
    large_objects_prefix(database) "p" OID page   up to `PAGE_BYTES` of data; missing pages and bytes are zeros
    _COMMENTS database OID                        comment

The first two are ordinary rows that belong to no table, so change streams ignore them. Comments are system keys, which
every gateway has, because a lookup in pg_description must not wait for a storage node.

Writers of pages lock the object FOR KEY SHARE, and so conflict with removal, truncation and changes of privileges.
The object's database and roles are locked in the same way.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from frontend.access.acl import Access, Acl, default_acl
from frontend.errors import SqlError
from frontend.evaluation.large_values import TEXT_BYTES_MAX, check_value_size
from frontend.transaction.transaction import KEY_SHARE, Transaction
from frontend.transaction.visibility import Reader
from frontend.transaction.write_buffer import DELETE, INSERT, KEY_UPDATE, UPDATE
from storage.catalog.objects import CATALOG_STORAGE_ID, DATABASE_OID, FIRST_USER_OID
from storage.encoding import keys

LARGE_OBJECT_CLASS_OID = 2613
"""The OID of pg_largeobject, by which other system catalogs refer to large objects."""
PAGE_BYTES = 2048
OBJECT_BYTES_MAX = (2**31 - 1) * PAGE_BYTES
BATCH_ROWS = 256

_COMMENTS = keys.prefix(CATALOG_STORAGE_ID, 15)


class LargeObject(msgspec.Struct, frozen=True, array_like=True):
    """A row of pg_largeobject_metadata."""

    oid: int
    owner: int
    acl: Acl | None = None

    @property
    def access(self) -> Access:
        """Return the inputs to a privilege check."""
        return Access(
            "large object", self.owner, default_acl("large object", self.owner) if self.acl is None else self.acl
        )

    @property
    def roles(self) -> set[int]:
        """Return the OIDs of the owner, the grantees and the grantors."""
        return {self.owner}.union(*[entry[:2] for entry in self.acl or ()])


_encode = msgspec.msgpack.Encoder().encode
_decode_object = msgspec.msgpack.Decoder(LargeObject).decode
_decode_page = msgspec.msgpack.Decoder(tuple[bytes]).decode


class LargeObjects:
    """Reads the large objects of the database with the OID `database`."""

    def __init__(self, reader: Reader, database: int) -> None:
        self.reader, self._database = reader, database
        prefix = keys.large_objects_prefix(database)
        self._objects, self._pages, self._comments = prefix + b"m", prefix + b"p", _COMMENTS + database.to_bytes(4)

    def find(self, oid: int) -> LargeObject | None:
        """Return an object, or None if it does not exist."""
        stored = self.reader.get(self._objects + oid.to_bytes(4))
        return _decode_object(stored) if stored else None

    def require(self, oid: int) -> LargeObject:
        """Return an object, or raise 42704."""
        if (found := self.find(oid)) is None:
            raise SqlError("42704", f"large object {oid} does not exist")
        return found

    def objects(self, oids: range = range(2**32)) -> Iterator[LargeObject]:
        """Yield the objects in a nonempty range of OIDs, in order."""
        for _, stored in self._pairs(self._objects + oids[0].to_bytes(4), self._objects + oids[-1].to_bytes(4)):
            yield _decode_object(stored)

    def pages(self, oids: range) -> Iterator[tuple[int, int, bytes]]:
        """Yield (OID, page number, data) for a nonempty range of OIDs, in order."""
        for key, stored in self._pairs(self._pages_of(oids[0]), self._pages_of(oids[-1])):
            yield int.from_bytes(key[-8:-4]), int.from_bytes(key[-4:]), _decode_page(stored)[0]

    def comments(self, oid: int | None = None) -> Iterator[tuple[int, str]]:
        """Yield (OID, comment) for one object or all. Like other catalog data, these are not metered."""
        if oid is None:
            scan = self.reader.peek_range(self._comments, keys.successor(self._comments))
            while not scan.done:
                yield from [(int.from_bytes(key[-4:]), text.decode()) for key, text in scan.fetch(BATCH_ROWS)]
        elif 0 < oid < 2**32 and (stored := self.reader.peek(self._comments + oid.to_bytes(4))):
            yield oid, stored.decode()

    def size_bytes(self, oid: int) -> int:
        """Return the offset of an object's end."""
        scan = self.reader.scan(self._pages_of(oid), keys.successor(self._pages_of(oid)), reverse=True)
        while not scan.done:
            for key, stored in scan.fetch(1):
                return int.from_bytes(key[-4:]) * PAGE_BYTES + len(_decode_page(stored)[0])
        return 0

    def read(self, oid: int, offset: int, size_bytes: int) -> bytes:
        """Return part of an object, which is shorter at the object's end. Raise 54000 if it is too large."""
        end = min(offset + size_bytes, self.size_bytes(oid))
        if end <= offset:
            return b""
        if end - offset > TEXT_BYTES_MAX:
            raise SqlError("54000", "large object read request is too large")
        check_value_size(end - offset)
        start = offset - offset % PAGE_BYTES
        data = bytearray(end - start)
        for key, stored in self._pairs(self._page_at(oid, offset), self._page_at(oid, end - 1)):
            place, (page,) = int.from_bytes(key[-4:]) * PAGE_BYTES - start, _decode_page(stored)
            data[place : place + len(page)] = page
        return bytes(memoryview(data)[offset - start : end - start])

    def _pages_of(self, oid: int) -> bytes:
        return self._pages + oid.to_bytes(4)

    def _page_at(self, oid: int, offset: int) -> bytes:
        return self._pages + (oid << 32 | offset // PAGE_BYTES).to_bytes(8)

    def _pairs(self, first: bytes, last: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs from the key prefix `first` through the key prefix `last`, without later writes."""
        scan = self.reader.scan(first, keys.successor(last))
        while not scan.done:
            yield from scan.fetch(BATCH_ROWS)


class LargeObjectWriter(LargeObjects):
    """Changes the large objects of a database. Every method may raise `LockConflict`."""

    def __init__(self, transaction: Transaction, database: int) -> None:
        super().__init__(transaction, database)
        self._transaction = transaction

    def create(self, item: LargeObject) -> None:
        """Add an empty object. Raise 23505 if its OID is in use."""
        key, table = self._objects + item.oid.to_bytes(4), "pg_largeobject_metadata"
        if self._transaction.find(key) is not None:
            index, detail = f"{table}_oid_index", f"Key (oid)=({item.oid}) already exists."
            message = f'duplicate key value violates unique constraint "{index}"'
            raise SqlError("23505", message, detail=detail, schema="pg_catalog", table=table, constraint=index)
        self.put(item, INSERT)

    def put(self, item: LargeObject, kind: int = KEY_UPDATE) -> None:
        """Store an object's owner and ACL."""
        self._rely_on(*[role for role in sorted(item.roles) if role >= FIRST_USER_OID])
        self._transaction.put(self._objects + item.oid.to_bytes(4), _encode(item), kind)

    def remove(self, oid: int) -> None:
        """Delete an existing object with its data and comment."""
        self._rely_on()
        self._transaction.put(self._objects + oid.to_bytes(4), b"", DELETE)
        self._delete(self._pages_of(oid), self._pages_of(oid))
        self._delete(key := self._comments + oid.to_bytes(4), key)

    def write(self, oid: int, offset: int, data: bytes) -> None:
        """Overwrite or extend part of an object with nonempty data."""
        is_new, end = self._lock(oid), offset + len(data)
        existing = dict(self._pairs(self._page_at(oid, offset), self._page_at(oid, end - 1)))
        for start in range(offset - offset % PAGE_BYTES, end, PAGE_BYTES):
            key, skipped = self._page_at(oid, start), max(offset - start, 0)
            part = data[start + skipped - offset : start + PAGE_BYTES - offset]
            old = _decode_page(existing[key])[0] if key in existing else b""
            page = old[:skipped].ljust(skipped, b"\0") + part + old[skipped + len(part) :]
            self._transaction.put(key, _encode((page,)), UPDATE if key in existing else INSERT, is_new)

    def truncate(self, oid: int, size_bytes: int) -> None:
        """Shorten an object, or extend it with zeros. As in PostgreSQL, the last page may be empty."""
        item = self.require(oid)
        if self._transaction.written(self._objects + oid.to_bytes(4)) is None:
            # Conflict with the writers of pages that the snapshot does not have. Two truncations would deadlock if they
            # took the shared lock of `_lock` first.
            self.put(item)
        key, kept = self._page_at(oid, size_bytes), size_bytes % PAGE_BYTES
        stored = self.reader.get(key)
        page = (_decode_page(stored)[0][:kept] if stored else b"").ljust(kept, b"\0")
        self._transaction.put(key, _encode((page,)), UPDATE if stored else INSERT)
        self._delete(keys.successor(key), self._pages_of(oid))

    def set_comment(self, oid: int, text: str | None) -> None:
        """Replace an object's comment, or remove it if `text` is empty."""
        self._lock(oid)
        self._delete(key := self._comments + oid.to_bytes(4), key)
        if text:
            self._transaction.put(key, text.encode(), INSERT)

    def copy_from(self, template: int) -> Iterator[None]:
        """Fill a new database with the objects of another. Yield after each row."""
        source = LargeObjects(self.reader, template)
        for item in source.objects():
            self.put(item, INSERT)
            yield
        for old, new in (source._pages, self._pages), (source._comments, self._comments):
            for key, stored in self._pairs(old, old):
                self._transaction.put(new + key[len(old) :], stored, INSERT, is_private=True)
                yield

    def drop_comments(self) -> None:
        """Delete all comments, for DROP DATABASE. The storage views discard the rows by themselves."""
        self._delete(self._comments, self._comments)

    def _delete(self, first: bytes, last: bytes) -> None:
        for key, _ in self._pairs(first, last):
            self._transaction.put(key, b"", DELETE)

    def _lock(self, oid: int) -> bool:
        """Keep an object from being removed, or raise 42704. Return whether other transactions cannot see it yet."""
        self.require(oid)
        if (written := self._transaction.written(key := self._objects + oid.to_bytes(4))) is not None:
            return written[1] == INSERT
        self._rely_on()
        self._transaction.lock(key, KEY_SHARE)
        return False

    def _rely_on(self, *roles: int) -> None:
        """Conflict with DROP DATABASE, and with DROP ROLE for the roles with these OIDs."""
        for oid in (self._database, *roles):
            key = keys.prefix(CATALOG_STORAGE_ID, 0) + oid.to_bytes(4)
            if oid != DATABASE_OID and key not in self._transaction.writes:
                self._transaction.lock(key, KEY_SHARE)
