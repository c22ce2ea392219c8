"""Non-row data of a transaction: client metadata and messages for CDC consumers, and NOTIFY notifications.

They are sent as writes to reserved storage ids that belong to no table, so events need no extra fields for them. The
storage view retains the latest ones, but they are never read from there.
"""

from __future__ import annotations

import struct

import msgspec

from storage.catalog.objects import DATABASE_OID, STATISTICS_STORAGE_ID
from storage.encoding import keys

MESSAGES_STORAGE_ID = 4
"""Index 0 is the metadata, 1 the messages, and 2 the change log (`journal.event.JOURNAL_ONLY`)."""
SLOTS_STORAGE_ID = 5
"""Positions of CDC consumers (`frontend.stream.slots`)."""
NOTIFICATIONS_STORAGE_ID = 6
"""Index 0 is the notifications, and 1 is `storage.encoding.sequence_marks`. It is `journal.event.OBSERVED`."""
LOCKS_STORAGE_ID = 7
"""The advisory locks of version 0.2.0. Its journals and backups still have such rows."""
PRESENCE_STORAGE_ID = 8
"""Which nodes have sessions in which databases (`frontend.services.database_usage`)."""
JOBS_STORAGE_ID = 9
"""Concurrent index builds and constraint validations (`storage.mvcc.index_jobs`)."""
RANGES_STORAGE_ID = 10
"""The range map (`storage.ranges.range_map`)."""
LARGE_OBJECT_OIDS_PREFIX = keys.prefix(19, 0)
"""How many OIDs each node has given to large objects (`frontend.sql.ddl.draft`)."""
MESSAGES_PREFIX = MESSAGES_STORAGE_ID.to_bytes(4, "big")
METADATA_KEY = keys.prefix(MESSAGES_STORAGE_ID, 0)
NOTIFICATIONS_PREFIX = keys.prefix(NOTIFICATIONS_STORAGE_ID, 0)
AUTO_STATISTICS_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 2)
"""The results of automatic ANALYZE (`frontend.sql.planner.auto_statistics`)."""
ERASURE_KEY = keys.prefix(PRESENCE_STORAGE_ID, 3)
"""The timestamp (µs, 8 bytes) before which every node must erase its history (`deploy.server.data.erasure`)."""
STATUS_REQUESTS_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 9)
"""Requests for the status of transactions, and their answers (`frontend.services.status_requests`)."""
OPEN_TRANSACTIONS_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 10)
"""The open transactions whose IDs SQL has revealed (`frontend.services.transaction_registry`)."""
TRANSACTION_HEARTBEATS_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 11)
WRONG_TIMES_KEY = keys.prefix(PRESENCE_STORAGE_ID, 12)
"""The periods for which commit timestamps are wrong (`storage.wrong_times`)."""
TRACKED_DATABASES_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 20)
"""The databases in which every writer takes an ID (`frontend.session.state.tracked_writers`)."""
DERIVED_KEY = keys.prefix(JOBS_STORAGE_ID, 3)
"""Written by every transaction that derives an index (`storage.mvcc.derived_indexes`)."""
ERASED_PREFIXES = (STATISTICS_STORAGE_ID.to_bytes(4), MESSAGES_PREFIX, NOTIFICATIONS_PREFIX, AUTO_STATISTICS_PREFIX)
"""System keys that can quote rows. Erasure deletes their old versions even if no newer one exists."""

_encode = msgspec.msgpack.Encoder().encode


class StoredMessage(msgspec.Struct, array_like=True, frozen=True):
    """A message from pg_logical_emit_message.

    Attributes:
        database: The OID of the database in which it was emitted.
        total_bytes: The memory that a change stream needs for it and the earlier messages of its transaction.
    """

    prefix: str
    content: bytes
    database: int = DATABASE_OID
    is_transactional: bool = True
    total_bytes: int = 0


class StoredNotification(msgspec.Struct, array_like=True, frozen=True):
    """A NOTIFY notification. `process_id` and `database` (an OID) identify the sending session."""

    channel: str
    payload: str
    process_id: int
    database: int = DATABASE_OID


_decode = msgspec.msgpack.Decoder(StoredMessage).decode
_decode_notification = msgspec.msgpack.Decoder(StoredNotification).decode


def message_key(number: int) -> bytes:
    """Return the storage key of a transaction's message with this zero-based number."""
    return keys.prefix(MESSAGES_STORAGE_ID, 1) + struct.pack(">I", number)


def encode_message(message: StoredMessage) -> bytes:
    """Serialize a message as the value of a write."""
    return _encode(message)


def decode_message(value: bytes) -> StoredMessage:
    """Deserialize a value produced by `encode_message`."""
    return _decode(value)


def notification_key(number: int) -> bytes:
    """Return the storage key of a transaction's notification with this zero-based number."""
    return NOTIFICATIONS_PREFIX + struct.pack(">I", number)


def encode_notification(notification: StoredNotification) -> bytes:
    """Serialize a notification as the value of a write."""
    return _encode(notification)


def decode_notification(value: bytes) -> StoredNotification:
    """Deserialize a value produced by `encode_notification`."""
    return _decode_notification(value)
