"""The words of the change stream: what a committed transaction did to rows, as every door tells it.

    event ──decoder──▶ Part of Changes ──┬─▶ pgoutput, to subscribers of PostgreSQL's protocol
                                         ├─▶ JSON, over HTTP
                                         └─▶ rows of sys.journal

A transaction is one `Part`. A large one comes in several, so that nobody holds it whole.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from frontend.stream.relations import StreamedRelation
from storage.catalog.databases import Catalogs
from storage.catalog.objects import DATABASE_OID, Catalog

Row = Sequence[Any]
"""Values by attribute number - 1, as `storage.encoding.rows.row_decoder` gives them."""


TableName = tuple[str, str]
"""Schema and name."""


class Operation(enum.IntEnum):
    """What happened to a row, or to all of a table's."""

    INSERT = 0
    UPDATE = 1
    DELETE = 2
    TRUNCATE = 3


class Change(NamedTuple):
    """One change.

    Attributes:
        lsn: its own, growing, and the same at every replay.
        operation: an `Operation`.
        before: the row before an update or delete; None for an update whose row nobody asked for (`Decoder.before_images`).
        after: the row after an insert or update.
    """

    lsn: int
    operation: int
    relation: StreamedRelation
    before: Row | None
    after: Row | None


class Message(NamedTuple):
    """What pg_logical_emit_message put into a transaction, in this database."""

    prefix: str
    content: bytes
    database: int = DATABASE_OID


class Definition(NamedTuple):
    """A table as it is from this transaction on. One that `is_dropped` is there until the transaction's last change."""

    relation: StreamedRelation
    is_dropped: bool


class Part(msgspec.Struct):
    """A transaction, or a part of a large one.

    Attributes:
        position: of its event.
        commit_ts: µs since the Unix epoch.
        txid: the transaction's id.
        node, user, application: who.
        metadata: what the client had set as boreal.metadata: JSON, or "".
        lsn: of the event's first byte; end_lsn: of the first one behind it.
        number: 0, 1, 2 … within a large transaction.
        more: further parts follow.
        changes: in an order in which they can be applied one by one.
        definitions, messages: on the first part.
        catalogs: as the event left them.
        catalogs_before: as it found them; None if it did not change them.
        database: OID of the one whose consumers get it; of the transaction itself where it is for all (see `of`).
        is_silent: it only says how far a consumer is, or who has an advisory lock.
        encoded: for doors: what consumers that want the same thing send, made once.
        parts: of it for the consumers of each database.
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
    is_silent: bool = False
    catalogs_before: Catalogs | None = None
    encoded: dict[Any, Any] = {}
    parts: dict[int, Part] = {}

    def of(self, database: int) -> Part:
        """What concerns a database, the same object for all who ask. HOT: once a transaction for each consumer."""
        found = self.parts.get(database)
        if found is None:
            found = self.parts[database] = msgspec.structs.replace(
                self,
                database=database,
                changes=[change for change in self.changes if change.relation.database == database],
                definitions=[item for item in self.definitions if item.relation.database == database],
                messages=[message for message in self.messages if message.database == database],
                encoded={},
                parts={},
            )
        return found

    @property
    def catalog(self) -> Catalog:
        """Of its database, as the event left it; an empty one where the database was made later."""
        return self.catalogs.of(self.database) or _NOTHING

    @property
    def commit_lsn(self) -> int:
        """PostgreSQL's LSN of the COMMIT: within the event, behind all changes."""
        return self.end_lsn - 1


_NOTHING = Catalog({}, 0)
