"""Translation of the journal's verdicts into client errors: 40001 with table and key, 54000, 40003, and others."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from frontend.access.privileges import may_reveal_values
from frontend.errors import SqlError, truncated
from frontend.evaluation.context import output_context
from frontend.types.registry import type_by_oid
from journal.event import OVER_QUOTA, Outcome, Verdict
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_USER_STORAGE_ID, Index, Table
from storage.encoding import keys
from storage.encoding.rows import row_encoder, table_decoder
from storage.waiting import ReadFailed, WouldBlock

if TYPE_CHECKING:
    from collections.abc import Mapping

    from frontend.evaluation.context import Context
    from storage.local.write_spill import Write
    from storage.store import Store

OC000 = "change conflicts with another transaction, please retry: (OC000)"
OC001 = "schema has been updated by another transaction, please retry: (OC001)"

OID_MAX = 0xFFFFFFFF
"""The largest OID. A larger dependency is an advisory lock (`frontend.locks.takeovers`)."""

_NOT_WRITTEN = (b"", 0)


class ConflictKey(NamedTuple):
    """The table and key on which a conflict occurred.

    Attributes:
        table: The table, or None if the key belongs to no table.
        columns: The attribute numbers of the key columns. 0 stands for an expression.
        values: The values of those columns, or None if they are not available.
        catalog: The catalog that defines the types of the values.
    """

    table: Table | None
    columns: tuple[int, ...]
    values: tuple[Any, ...] | None
    catalog: Catalog | None = None

    def stored_values(self) -> bytes:
        """Return `values` as a stored row of the key's columns, or b"" if they are not available."""
        if self.table is None or self.values is None:
            return b""
        return row_encoder([self.table.columns[number - 1] for number in self.columns])(self.values)


def verdict_error(
    verdict: Verdict, catalog: Catalog, lost: ConflictKey | None, context: Context, txid: int
) -> SqlError:
    """Return the client error for a transaction that did not commit or whose outcome is unknown.

    Args:
        lost: The conflicting key, if the verdict is a conflict.
    """
    outcome = verdict.outcome
    if outcome == Outcome.CONFLICT and lost is not None:
        table = lost.table
        detail = _describe(lost, verdict.key, context)
        winner = (
            f"Transaction {verdict.winner} committed a change to " if verdict.winner else "Another transaction changed "
        )
        return SqlError(
            "40001",
            OC000,
            detail=f"{winner}{detail}.",
            schema=_schema_name(table, catalog),
            table=table.name if table else None,
        )
    if outcome == Outcome.SCHEMA_CONFLICT and verdict.relation > OID_MAX:
        return SqlError(
            "40001",
            "an advisory lock held by this session was granted to another session",
            detail="The lock was taken over by a node that could not reach this one.",
        )
    if outcome == Outcome.SCHEMA_CONFLICT and verdict.relation < 0:  # `frontend.transaction.schema_checks`
        detail = f"Transaction {verdict.winner} changed a name or a definition that this transaction has used."
        return SqlError("40001", OC001, detail=detail)
    if outcome == Outcome.SCHEMA_CONFLICT:
        relation = catalog.objects.get(verdict.relation)
        name = f'"{relation.name}"' if relation is not None else f"object {verdict.relation}"
        return SqlError("40001", OC001, detail=f"Transaction {verdict.winner} changed the definition of {name}.")
    if outcome == Outcome.UNKNOWN:
        return SqlError(
            "40003",
            "the outcome of the transaction is unknown",
            detail=f"Transaction {txid}: {verdict.reason or 'no verdict was received'}.",
            hint=f"Before you retry, run this on any node: SELECT sys.transaction_status({txid}).",
        )
    if outcome == Outcome.GIVEN_UP:
        return SqlError(
            "40001",
            OC000,
            detail=f"Transaction {txid} was aborted by another node, because its own node did not answer.",
        )
    return refusal(verdict)


class LateDuplicate(SqlError):
    """A unique violation that is found after its statement, because another node has committed the same key first."""


def late_duplicate(lost: ConflictKey, key: bytes, context: Context) -> LateDuplicate | None:
    """Return the error for a conflict on a key that the transaction has inserted, or None unless it is a table's."""
    table, columns, values, catalog = lost
    if table is None or len(key) <= keys.PREFIX_LENGTH:
        return None
    current, index_id = catalog or context.catalog, int.from_bytes(key[4:6])
    indexes = [each for each in map(current.objects.get, table.indexes) if isinstance(each, Index)]
    name = next((each.name for each in indexes if each.index_id == index_id), f"{table.name}_pkey")

    detail = None
    if values is not None and may_reveal_values(context.principal, table, columns):
        detail = f"Key {_key_text(table, columns, values, output_context(context, current))} already exists."
    message, schema = f'duplicate key value violates unique constraint "{name}"', _schema_name(table, current)
    return LateDuplicate("23505", message, detail=detail, schema=schema, table=table.name, constraint=name)


NO_ROOM_FOR_RANGE = "too little space is left on the storage nodes of a range"


def refusal(verdict: Verdict) -> SqlError:
    """Return the error for a proposal that did not commit, for outcomes that need no transaction or row details."""
    outcome = verdict.outcome
    if outcome == Outcome.TOO_OLD:
        return SqlError(
            "40001",
            OC000,
            detail=verdict.reason or "The transaction's snapshot is older than the conflict window.",
            hint="Retry the transaction; keep writing transactions shorter than the window.",
        )
    if outcome == Outcome.TOO_LARGE:
        return SqlError("54000", "transaction size limit exceeded", detail=verdict.reason or None)
    if outcome == Outcome.OVERLOADED:
        return SqlError("53400", "too many transactions are waiting to commit", detail=verdict.reason or None)
    if outcome == Outcome.DISK_FULL and verdict.reason == NO_ROOM_FOR_RANGE:
        return SqlError(
            "53100",
            f"could not commit the transaction: {NO_ROOM_FOR_RANGE}",
            hint="Add a storage node, or write less in one transaction. `boreal status` shows each node's free space.",
        )
    if outcome == Outcome.DISK_FULL and verdict.reason == OVER_QUOTA:
        return SqlError(
            "53100",
            f"could not commit the transaction: {OVER_QUOTA}",
            detail="Quotas limit the account's tables, their disk space including history, and its backups.",
            hint="Ask the operator which one it is: `boreal fleet quota` shows and changes them. For tables, use "
            "DELETE, TRUNCATE or DROP, or delete a cluster. For backups, delete a recovery point.",
        )
    if outcome == Outcome.DISK_FULL:
        return SqlError(
            "53100",
            "could not commit the transaction: no space left on the journal's disk",
            detail=verdict.reason or None,
            hint="Free disk space as described in docs/guides/disk-space.md. DROP and TRUNCATE still work.",
        )
    if outcome == Outcome.NOT_LEADER:
        return SqlError("57P03", "this node cannot commit transactions now", detail=verdict.reason or None)
    if outcome == Outcome.UNKNOWN:
        return SqlError("40003", "the outcome is unknown", detail=verdict.reason or None)
    return SqlError("XX000", f"proposal refused: {verdict.reason}")


def _schema_name(table: Table | None, catalog: Catalog) -> str | None:
    schema = catalog.objects.get(table.schema) if table is not None else None
    return schema.name if schema is not None else None


def resolve_conflict_key(
    key: bytes, catalog: Catalog, store: Store, snapshot: int, writes: Mapping[bytes, Write], began: int
) -> ConflictKey:
    """Resolve a storage key to its table, key columns, and key values.

    Args:
        snapshot: The commit timestamp at which to read the key's row.
        writes: The writes of the transaction that lost. They spare a remote store a read.
        began: That transaction's snapshot.
    """
    storage_id = int.from_bytes(key[:4], "big")
    index_id = int.from_bytes(key[4:6], "big")
    table = catalog.table_stored_at(storage_id)
    if table is None or len(key) <= keys.PREFIX_LENGTH:
        return ConflictKey(table, (), None)
    index = next((item for item in catalog.indexes_of(table) if item.index_id == index_id), None)
    columns = _key_columns(table, index)
    try:
        stored = _written_row(key, index_id, table, writes) if store.is_remote else None
        stored = stored or _stored_row(key, index_id, table, store, snapshot, began)
    except ReadFailed, WouldBlock:  # The conflict is reported even if its row cannot be read now.
        stored = None
    if not stored or not columns or not all(columns):
        return ConflictKey(table, columns, None)
    row = table_decoder(table.columns)(stored)
    return ConflictKey(table, columns, tuple([row[number - 1] for number in columns]), catalog)


def _describe(lost: ConflictKey, key: bytes, context: Context) -> str:
    """Describe a conflicting key as `table "t", key (id)=(1)`, omitting values that are unknown or hidden from the
    role.
    """
    table, columns, values, catalog = lost
    if table is None:
        storage_id = int.from_bytes(key[:4], "big")
        if storage_id >= keys.FIRST_LARGE_OBJECTS_STORAGE_ID:
            return "a large object"
        return "the catalog" if storage_id < FIRST_USER_STORAGE_ID else f"storage {storage_id}"
    if len(key) <= keys.PREFIX_LENGTH:
        return f'table "{table.name}"'
    if values is None or catalog is None or not may_reveal_values(context.principal, table, columns):
        return f'a row of table "{table.name}"'
    context = output_context(context, catalog)  # The transaction may have dropped the key's type.
    return f'table "{table.name}", key {_key_text(table, columns, values, context)}'


def _key_text(table: Table, columns: tuple[int, ...], values: tuple[Any, ...], context: Context) -> str:
    names = ", ".join(table.columns[number - 1].name for number in columns)
    texts = [
        "null" if value is None else type_by_oid(table.columns[number - 1].type).output(value, context)
        for number, value in zip(columns, values, strict=True)
    ]
    return f"({names})=({truncated(', '.join(texts))})"


def _key_columns(table: Table, index: Index | None) -> tuple[int, ...]:
    if index is None:
        return table.key_columns
    return tuple(part.number for part in index.key)


def _written_row(key: bytes, index_id: int, table: Table, writes: Mapping[bytes, Write]) -> bytes | None:
    """Return the row that the transaction has written under `key`, or for the index entry `key`."""
    value = writes.get(key, _NOT_WRITTEN)[0]
    return writes.get(keys.prefix(table.storage, 0) + value, _NOT_WRITTEN)[0] if index_id else value


def _stored_row(key: bytes, index_id: int, table: Table, store: Store, snapshot: int, began: int) -> bytes | None:
    """Return the row under `key` or for the index entry `key`, or a deleted one that was visible at `began`."""
    row_key = key
    if index_id:
        version = store.get_version(key, snapshot)
        suffix = version[1] if version is not None else b""
        if not suffix:
            # Entries of a deferrable unique constraint begin with the key.
            scan = store.scan(key, keys.successor(key), snapshot)
            while not suffix and not scan.done:
                suffix = next((value for _, value in scan.fetch(1)), b"")
        if not suffix:
            return None
        row_key = keys.prefix(table.storage, 0) + suffix
    version = store.get_version(row_key, snapshot)
    if version is not None and not version[1]:
        version = store.get_version(row_key, version[0] - 1)
        if version is not None and version[0] > began:
            return None
    return None if version is None else version[1]
