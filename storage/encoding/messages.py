"""What a transaction tells beside rows: the client's metadata and messages for its consumers, and notifications for those who listen.

They travel as writes of storages that no table has, so that events need no place of their own for them. The view keeps the latest ones, which nobody
reads there.
"""

from __future__ import annotations

import struct

import msgspec

from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys

MESSAGES_STORAGE_ID = 4
SLOTS_STORAGE_ID = 5
"""How far consumers are (`frontend.stream.slots`)."""
NOTIFICATIONS_STORAGE_ID = 6
LOCKS_STORAGE_ID = 7
"""Advisory locks (`frontend.gateway.cluster_locks`)."""
PRESENCE_STORAGE_ID = 8
"""Which nodes have sessions in which databases (`frontend.gateway.database_usage`)."""
JOBS_STORAGE_ID = 9
"""Indexes that are built beside writers (`storage.mvcc.index_jobs`)."""
MESSAGES_PREFIX = MESSAGES_STORAGE_ID.to_bytes(4, "big")
METADATA_KEY = keys.prefix(MESSAGES_STORAGE_ID, 0)
NOTIFICATIONS_PREFIX = keys.prefix(NOTIFICATIONS_STORAGE_ID, 0)

_encode = msgspec.msgpack.Encoder().encode


class StoredMessage(msgspec.Struct, array_like=True, frozen=True):
    """A message of pg_logical_emit_message; `database` is the OID of the one where it was sent."""

    prefix: str
    content: bytes
    database: int = DATABASE_OID


class StoredNotification(msgspec.Struct, array_like=True, frozen=True):
    """A notification; `process_id` is that of the session that sent it, `database` the OID of the one where it was."""

    channel: str
    payload: str
    process_id: int
    database: int = DATABASE_OID


_decode = msgspec.msgpack.Decoder(StoredMessage).decode
_decode_notification = msgspec.msgpack.Decoder(StoredNotification).decode


def message_key(number: int) -> bytes:
    """Of a transaction's message number 0, 1, 2 …"""
    return keys.prefix(MESSAGES_STORAGE_ID, 1) + struct.pack(">I", number)


def encode_message(message: StoredMessage) -> bytes:
    """The value of a message."""
    return _encode(message)


def decode_message(value: bytes) -> StoredMessage:
    """The inverse of `encode_message`."""
    return _decode(value)


def notification_key(number: int) -> bytes:
    """Of a transaction's notification number 0, 1, 2 …"""
    return NOTIFICATIONS_PREFIX + struct.pack(">I", number)


def encode_notification(notification: StoredNotification) -> bytes:
    """The value of a notification."""
    return _encode(notification)


def decode_notification(value: bytes) -> StoredNotification:
    """The inverse of `encode_notification`."""
    return _decode_notification(value)
