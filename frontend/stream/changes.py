"""Shared types of the change stream (CDC): the row changes of a committed transaction, as used by every endpoint.

    event ──decoder──▶ Part of Changes ──┬─▶ pgoutput, for PostgreSQL logical replication clients
                                         ├─▶ JSON, over HTTP
                                         └─▶ rows of sys.journal

A transaction is normally one `Part`. A large one is split into several, so that it is never in memory as a whole.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from frontend.stream.relations import StreamedRelation
from journal.event import FIRST_ORDERED_ID
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import DATABASE_OID

Row = Sequence[Any]
"""Column values indexed by attribute number - 1, as returned by `storage.encoding.rows.row_decoder`."""


TableName = tuple[str, str]
"""(schema, table name)."""


class Operation(enum.IntEnum):
    """The kind of a change. TRUNCATE applies to a whole table, and the others to one row."""

    INSERT = 0
    UPDATE = 1
    DELETE = 2
    TRUNCATE = 3


class Change(NamedTuple):
    """One row change or table truncation.

    Attributes:
        lsn: The change's own LSN. LSNs increase through the stream and are the same on every replay.
        operation: An `Operation` value.
        before: The row before an update or delete. It is None for an update if no consumer requested before-images
            (`Decoder.before_images`).
        after: The row after an insert or update.
        flags: See `storage.encoding.change_log`. With NEW_KEY, the LSN before `lsn` belongs to this change too.
    """

    lsn: int
    operation: int
    relation: StreamedRelation
    before: Row | None
    after: Row | None
    flags: int = 0


class Message(NamedTuple):
    """A message that pg_logical_emit_message added to a transaction. `database` is the OID of its database."""

    prefix: str
    content: bytes
    database: int = DATABASE_OID
    is_transactional: bool = True


class Definition(NamedTuple):
    """A change stream record of a table's schema, which is valid starting with the transaction that contains it.

    `is_dropped` means that the transaction drops the table, which still exists for all of that transaction's changes.
    `previous` is the version before the transaction. `has_left` means that the consumer's names no longer select it.
    """

    relation: StreamedRelation
    is_dropped: bool
    previous: StreamedRelation | None = None
    has_left: bool = False


class Part(msgspec.Struct):
    """A decoded transaction, or one part of a large one.

    Attributes:
        position: Journal position of the transaction's event.
        commit_ts: Commit timestamp in microseconds since the Unix epoch.
        txid: The transaction ID.
        node, user, application: The origin of the transaction.
        metadata: The session's boreal.metadata setting: JSON, or "".
        lsn: LSN of the event's first byte.
        end_lsn: LSN of the first byte after the event.
        number: Index of this part within the transaction, from 0.
        more: True if further parts follow.
        changes: The changes, in an order in which they can be applied one by one.
        definitions, messages: Table schema changes and logical messages. Set only on the first part.
        is_logged: True if the changes of published tables come from the change log instead of the net writes.
        placed: If so, the messages that lie among the changes of this part, each with its LSN.
        catalogs: The catalogs after the event.
        catalogs_before: The catalogs before the event, or None if it did not change them.
        database: OID of the database that the part was filtered for (see `of`).
        is_silent: True if the transaction only records consumer progress or advisory locks.
        is_erasure: True if it requests an erasure, which waits until every slot has moved past it.
        size_bytes: The size of the decoded rows, or of the event if that is larger and this is its only part.
        row_bytes: The size of the decoded rows if this is the only part; otherwise 0.
        encoded: Cache of encoded output, shared by consumers that use the same format and options.
        parts: Cache of the filtered copies that `of` returns, by database OID.
    """

    position: int
    commit_ts: int
    txid: int
    node: int
    user: str
    application: str
    metadata: str
    lsn: int
    end_lsn: int
    catalogs: Catalogs
    database: int = DATABASE_OID
    number: int = 0
    more: bool = False
    changes: list[Change] = []
    definitions: list[Definition] = []
    messages: list[Message] = []
    is_logged: bool = False
    placed: list[tuple[int, Message]] = []
    is_silent: bool = False
    is_erasure: bool = False
    catalogs_before: Catalogs | None = None
    size_bytes: int = 0
    row_bytes: int = 0
    encoded: dict[Any, Any] = {}
    parts: dict[int, Part] = {}

    @property
    def xid(self) -> int:
        """Return the 32-bit transaction ID for logical replication, which clients compare with a pg_snapshot."""
        return (self.txid if self.txid >= FIRST_ORDERED_ID else self.position) & 0xFFFFFFFF

    def of(self, database: int) -> Part:
        """Return this decoded transaction filtered to one database (OID). All callers get the same cached object.

        Hot path: called once per transaction for each consumer.
        """
        found = self.parts.get(database)
        if found is None:
            found = self.parts[database] = msgspec.structs.replace(
                self,
                database=database,
                changes=[change for change in self.changes if change.relation.database == database],
                definitions=[item for item in self.definitions if item.relation.database == database],
                messages=[message for message in self.messages if message.database == database],
                placed=self.placed and [pair for pair in self.placed if pair[1].database == database],
                encoded={},
                parts={},
            )
        return found

    def share(self, key: object, output: object, output_bytes: int) -> None:
        """Put output into `encoded`, unless it is far larger than `size_bytes`, which bounds the cached parts."""
        if output_bytes <= 16 * self.size_bytes:
            self.encoded[key] = output

    @property
    def catalog(self) -> Catalog:
        """Return the catalog of `database` as of the end of this transaction, or an empty one if it did not exist
        yet.
        """
        return self.catalogs.of(self.database) or _NOTHING

    @property
    def catalog_before(self) -> Catalog:
        """Return the catalog of `database` as of the start of this transaction, or an empty one."""
        return (self.catalogs_before or self.catalogs).of(self.database) or _NOTHING

    @property
    def output_catalog(self) -> Catalog:
        """Return the catalog for formatting values: `catalog` and the objects that this transaction has dropped.

        A row of a dropped or rewritten table may have both a dropped type and a new enum label.
        """
        if self.catalogs_before is None:
            return self.catalogs.of(self.database) or _NOTHING
        found: Catalog | None = self.encoded.get("catalog")
        if found is None:
            objects = {**self.catalog_before.objects, **self.catalog.objects}
            found = self.encoded["catalog"] = Catalog(objects, self.catalog.version, self.database)
        return found

    @property
    def commit_lsn(self) -> int:
        """Return the LSN of the COMMIT in PostgreSQL's terms: inside the event and after all its changes."""
        return self.end_lsn - 1


_NOTHING = Catalog({}, 0)
