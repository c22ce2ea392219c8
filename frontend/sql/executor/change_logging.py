"""Writes the change log (`storage.encoding.change_log`) for the tables that publications include.

The records and all state of this module are entries of the write buffer. Savepoints, retries, spilling and forked
workers therefore treat them like the rows.

A publication can change while a writer is open, because neither waits for the other. The newest catalog decides when
the log of a table begins. That log then starts with the table's earlier writes, and continues until COMMIT.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from frontend.transaction.write_buffer import DELETE, INSERT, KEY_UPDATE, UNCHECKED, UPDATE
from journal.event import JOURNAL_ONLY
from storage.catalog.objects import CATALOG_STORAGE_ID, Table
from storage.catalog.publications import is_published
from storage.encoding import keys
from storage.encoding.change_log import (
    COMPLETE,
    INCOMPLETE,
    LAST_TABLE,
    RECORD_PREFIX,
    TABLE_PREFIX,
    ObjectRecord,
    Record,
    RowRecord,
    TruncateRecord,
    encode_record,
)
from storage.local.write_spill import SpilledWrites

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.transaction.transaction import Transaction

_VERSION_PREFIX = JOURNAL_ONLY + b"v"
"""Followed by a version of the transaction's catalog whose objects are in the log."""
_HASH_PREFIX = JOURNAL_ONLY + b"h"
"""Followed by an OID. The value is the hash of that object's last record in the log."""
_CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)
_SCANNED_WRITES_MAX = 100
"""Up to this many buffered keys are examined faster than they are sorted."""


def begin_change(transaction: Transaction, table: Table, context: Context) -> bool:
    """Prepare the log for a change to the table's rows or storage. Return whether the change must be logged."""
    if not transaction.database.has_published:
        return False
    key = TABLE_PREFIX + table.oid.to_bytes(4)
    if (state := transaction.buffer.writes.get(key)) is None:
        if not is_published(context.authority, table.oid):
            return False
        earlier = _earlier_changes(transaction, table, context)
        transaction.put(key, INCOMPLETE if earlier is None else COMPLETE, UNCHECKED)
    else:
        earlier = [] if state[0] == COMPLETE else None
    if earlier is None:
        return False
    if transaction.catalog_changes:
        _log_definitions(transaction, context.catalog.version)
    for record in earlier:
        _append(transaction, record)
    return True


def log_row(transaction: Transaction, table: Table, kind: int, key: bytes, new: bytes, flags: int = 0) -> None:
    """Log a change for which `begin_change` has returned True, before the row is written. See `RowRecord`."""
    old = transaction.buffer.writes.get(key) if key else None
    _append(transaction, RowRecord(table.oid, kind, key, old[0] if old else b"", new, flags))


def log_inserts(transaction: Transaction, table: Table, rows: list[bytes]) -> None:
    """Log the insertion of encoded rows, for which `begin_change` has returned True."""
    transaction.put_new(
        {
            RECORD_PREFIX + number.to_bytes(8): (encode_record(RowRecord(table.oid, INSERT, b"", b"", row)), UNCHECKED)
            for number, row in zip(transaction.row_ids(len(rows)), rows, strict=True)
        }
    )


def log_truncate(transaction: Transaction, tables: Iterable[Table], context: Context, flags: int) -> None:
    """Log a TRUNCATE statement for those of its tables that are published, before they get new storage."""
    logged = [table for table in tables if begin_change(transaction, table, context)]
    for table in logged:
        _append(transaction, TruncateRecord(table.oid, flags | LAST_TABLE if table is logged[-1] else flags))


def _append(transaction: Transaction, record: Record) -> None:
    transaction.put(RECORD_PREFIX + transaction.next_row_id().to_bytes(8), encode_record(record), UNCHECKED)


def _log_definitions(transaction: Transaction, version: int) -> None:
    """Log the catalog objects that the transaction has changed since its previous record."""
    writes, version_key = transaction.buffer.writes, _VERSION_PREFIX + version.to_bytes(8, signed=True)
    if version_key in writes:
        return
    for oid in transaction.catalog_changes:
        suffix = oid.to_bytes(8)
        write, logged = writes.get(_CATALOG_PREFIX + suffix[4:]), writes.get(_HASH_PREFIX + suffix)
        value = write[0] if write else b""
        digest = hash(value).to_bytes(8, signed=True)
        if logged[0] != digest if logged else write is not None:
            _append(transaction, ObjectRecord(oid, value))
            transaction.put(_HASH_PREFIX + suffix, digest, UNCHECKED)
    transaction.put(version_key, b"\1", UNCHECKED)


def _earlier_changes(transaction: Transaction, table: Table, context: Context) -> list[RowRecord] | None:
    """Return the net effect of the transaction's writes to a table that was not published at the time.

    Return None if they are not in memory, or have replaced the table's storage. The table then gets no log.
    """
    buffer, low = transaction.buffer, keys.prefix(table.storage, 0)
    writes, committed = buffer.writes, transaction.database.catalog.objects.get(table.oid)
    if isinstance(committed, Table) and committed.storage != table.storage:
        return None
    if buffer.write_only or (isinstance(writes, SpilledWrites) and writes.may_have_spilled(low)):
        return None
    candidates = writes if len(writes) <= _SCANNED_WRITES_MAX else buffer.written_keys(low, keys.successor(low))
    found = [(key, *write) for key in candidates if key.startswith(low) and (write := writes.get(key))]
    if not found:
        return []
    # Updated rows may have exchanged unique values, so they are deleted first and then inserted.
    indexes = context.catalog.indexes_of(context.catalog.table(table.oid))
    may_swap = len(found) > 1 and any((each.unique or each.operators) and not each.holds_rows for each in indexes)
    deletes, others = [], []
    for key, value, kind in found:
        existed = committed is not None and kind in (UPDATE, KEY_UPDATE, DELETE)
        if existed and value and not may_swap:
            others.append(RowRecord(table.oid, kind, key, b"", value))
            continue
        if existed:
            deletes.append(RowRecord(table.oid, DELETE, key, b"", b""))
        if value:
            others.append(RowRecord(table.oid, INSERT, b"", b"", value))
    return deletes + others
