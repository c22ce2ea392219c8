"""Notifications, logical decoding messages and the marks of sequences, which a transaction buffers as writes."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.transaction.write_buffer import UNCHECKED
from storage.encoding.messages import (
    StoredMessage,
    StoredNotification,
    decode_message,
    decode_notification,
    encode_message,
    encode_notification,
    message_key,
    notification_key,
)
from storage.encoding.sequence_marks import MARKS_KEY
from storage.local.write_spill import in_memory

if TYPE_CHECKING:
    from frontend.transaction.transaction import Transaction

_MESSAGE_OVERHEAD_BYTES = 100

NOTIFICATION_BYTES_MAX = 512 << 10
"""The limit on a transaction's total NOTIFY data, which is sent in the proposal itself even if writes are chunked."""


def emit_message(transaction: Transaction, message: StoredMessage, bytes_max: int) -> None:
    """Write a logical decoding message for CDC consumers. Allowed in READ ONLY transactions, as in PostgreSQL.

    Raises:
        SqlError: 54000 if the transaction's messages exceed `bytes_max`. A change stream holds them all in memory.
    """
    writes = transaction.buffer.writes
    # Find the first free message number. There are no gaps, because ROLLBACK TO removes only the latest messages.
    number = bisect_left(range(len(writes) + 1), True, key=lambda number: message_key(number) not in writes)
    total_bytes = decode_message(writes[message_key(number - 1)][0]).total_bytes if number else 0
    total_bytes += len(message.prefix) + len(message.content) + _MESSAGE_OVERHEAD_BYTES
    if total_bytes > bytes_max:
        hint = "Emit them in several transactions, or raise memory_bytes."
        raise SqlError("54000", f"the logical messages of a transaction cannot exceed {bytes_max >> 20} MB", hint=hint)
    _put_message(transaction, message_key(number), encode_message(replace(message, total_bytes=total_bytes)))


def queue_notification(transaction: Transaction, notification: StoredNotification) -> None:
    """Queue a notification for delivery at COMMIT, unless an identical one is already queued.

    This is allowed in READ ONLY transactions, as in PostgreSQL.

    Raises:
        SqlError: 54000 if the transaction's notifications exceed `NOTIFICATION_BYTES_MAX`.
    """
    notified = transaction.buffer.notified
    if notified is None:
        values = [transaction.buffer.writes[key][0] for key in notification_keys(transaction)]
        notified = transaction.buffer.notified = {decode_notification(value) for value in values}
        transaction.buffer.notified_bytes = sum(map(len, values))
    if notification in notified:
        return
    value = encode_notification(notification)
    if transaction.buffer.notified_bytes + len(value) > NOTIFICATION_BYTES_MAX:
        raise SqlError("54000", "too many notifications in one transaction")
    _put_message(transaction, notification_key(len(notified)), value)
    notified.add(notification)
    transaction.buffer.notified_bytes += len(value)


def _put_message(transaction: Transaction, key: bytes, value: bytes) -> None:
    read_only, transaction.read_only = transaction.read_only, False
    try:
        transaction.put(key, value, UNCHECKED)
    finally:
        transaction.read_only = read_only


def put_sequence_marks(transaction: Transaction, marks: bytes) -> None:
    """Add the marks of shared sequences to a transaction that is about to be proposed. They count against no limit."""
    in_memory(transaction.buffer.writes)[MARKS_KEY] = marks, UNCHECKED


def observed_keys(transaction: Transaction) -> list[bytes]:
    """Return the keys of the writes that nodes take from the event as they apply it."""
    return notification_keys(transaction) + [MARKS_KEY] * (MARKS_KEY in transaction.buffer.writes)


def notification_keys(transaction: Transaction) -> list[bytes]:
    """Return the keys of the queued notifications. They are consecutive: ROLLBACK TO removes only the latest."""
    found: list[bytes] = []
    while (key := notification_key(len(found))) in transaction.buffer.writes:
        found.append(key)
    return found
