"""Creating, dropping and listing webhooks (`frontend.stream.webhooks`) in a session.

A change is a set of writes in the session's transaction, so it commits and rolls back with that transaction and its
savepoints. The webhook sender updates the slot's row about once per second, which must not abort the transaction. The
row is therefore overwritten without a conflict check, and conflicts are detected on the slot's guard key
(`frontend.stream.slots.guard_key`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import msgspec

from frontend.errors import SqlError
from frontend.evaluation.system_information import WebhookFailureRow, WebhookRow
from frontend.locks.table import LockConflict
from frontend.session.state.clock import POSTGRES_EPOCH_US
from frontend.stream.changes import TableName
from frontend.stream.destinations import SETTING
from frontend.stream.selection import parse_tables
from frontend.stream.slots import Slot, decode_slot, duplicate_slot_error, encode_slot, guard_key, lost, slot_key
from frontend.stream.webhooks import (
    PLUGIN,
    Failure,
    Webhook,
    check_webhook,
    decode_failure,
    decode_webhook,
    encode_failure,
    encode_webhook,
    failure_key,
    failures_prefix,
    new_secret,
)
from frontend.transaction.lock_requests import confirm_locks
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_buffer import DELETE, INSERT, UNCHECKED, UPDATE
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.store import all_pairs

if TYPE_CHECKING:
    from frontend.session.state.client import Client

Rows = Iterator[WebhookRow]
FailureRows = Iterator[WebhookFailureRow]

PAUSED = "paused because the database was restored from a backup; sys.resume_webhook resumes it"


def change(client: Client, function: str, lsn: int, name: str, *arguments: str | int) -> str | int:
    """Run a webhook function in the session's transaction, and return its result.

    Args:
        function: the name of the function in the schema `sys`.
        lsn: the current end of the journal, where a new webhook starts.

    Raises:
        SqlError: 25006 in a read-only transaction; 42501 for a role that is not a superuser; 55006 while another open
            transaction changes the same webhook; 42704, 42710, 42P01 or 22023 for bad arguments.
    """
    transaction = client.block.current()
    if transaction.read_only:
        raise SqlError("25006", f"cannot execute sys.{function}() in a read-only transaction")
    if not client.context.is_superuser:
        raise SqlError("42501", "permission denied to use webhooks", hint="Only superusers may.")
    transaction.results_sent = True  # a SELECT sends its rows as it goes, so it must not be retried
    try:
        transaction.put(guard_key(name), b"", DELETE)
        confirm_locks(transaction)
        result = _FUNCTIONS[function](client, transaction, lsn, name, *arguments)
    except LockConflict:
        hint = "Try again when that transaction has ended."
        raise SqlError("55006", f'webhook "{name}" is being changed by another transaction', hint=hint) from None
    # A URL's path, query and user name may be secrets.
    host = urlsplit(str(arguments[0])).hostname if function == "create_webhook" else None
    client.context.audit("webhook", function=function, name=name, host=host)
    return result


def _create(
    client: Client,
    transaction: Transaction,
    lsn: int,
    name: str,
    url: str,
    tables: str,
    secret: str,
    form: str,
    attempts: int,
) -> str:
    webhook = Webhook(url, tables, secret or new_secret(), form, attempts)
    check_webhook(webhook)
    if not client.services.options.webhook_destinations.could_allow(host := urlsplit(url).hostname or ""):
        hint = f"Ask the operator to add it to the setting {SETTING}."
        raise SqlError("42501", f'permission denied to send webhooks to "{host}"', hint=hint)
    if tables:
        _require_tables(client, parse_tables(tables))
    key = slot_key(name)
    if transaction.get(key) is not None:
        raise duplicate_slot_error(name)
    replaces = key in transaction.writes  # this transaction has dropped a webhook of the same name
    if not replaces:
        written = transaction.buffer.written_keys(slot_key(""), keys.successor(slot_key("")))
        client.services.slots.require_new(name, sum(_is_created_by(transaction, each) for each in written))
    slot = Slot(
        name,
        PLUGIN,
        lsn,
        client.context.role_oid,
        time.time_ns() // 1000,
        definition=encode_webhook(webhook),
        database=client.login.database,
    )
    _delete_failures(transaction, name)  # the sender may have recorded one while an earlier webhook was being dropped
    transaction.put(key, encode_slot(slot), UNCHECKED if replaces else INSERT)
    return webhook.secret


def _drop(client: Client, transaction: Transaction, lsn: int, name: str) -> str:
    _require(client, transaction, name)
    _delete_failures(transaction, name)
    key = slot_key(name)
    transaction.put(key, b"", DELETE if _is_created_by(transaction, key) else UNCHECKED)
    return ""


def _is_created_by(transaction: Transaction, key: bytes) -> bool:
    return transaction.writes.get(key, (b"", UNCHECKED))[1] == INSERT


def _resend(client: Client, transaction: Transaction, lsn: int, name: str) -> int:
    _require(client, transaction, name)
    failures = _failures(transaction, name)
    for failure in failures:
        transaction.put(failure_key(failure), encode_failure(msgspec.structs.replace(failure, is_due=True)), UPDATE)
    return len(failures)


def _resume(client: Client, transaction: Transaction, lsn: int, name: str) -> str:
    slot = _require(client, transaction, name)
    if slot.lost:
        raise lost(slot)
    if slot.is_paused:
        transaction.put(slot_key(name), encode_slot(msgspec.structs.replace(slot, is_paused=False)), UNCHECKED)
    return ""


_FUNCTIONS: dict[str, Callable[..., str | int]] = {
    "create_webhook": _create,
    "drop_webhook": _drop,
    "resend_webhook_failures": _resend,
    "resume_webhook": _resume,
}


def _require_tables(client: Client, names: Iterable[TableName]) -> None:
    catalog = client.context.catalog
    for schema_name, name in sorted(names):
        schema = catalog.schema(schema_name)
        if schema is None or not isinstance(catalog.relation(schema.oid, name), Table):
            raise SqlError("42P01", f'table "{schema_name}.{name}" does not exist')


def _require(client: Client, transaction: Transaction, name: str) -> Slot:
    value = transaction.get(slot_key(name))
    if value is None or (slot := decode_slot(value, client.services.backend.timelines)).plugin != PLUGIN:
        raise SqlError("42704", f'webhook "{name}" does not exist')
    return slot


def _delete_failures(transaction: Transaction, name: str) -> None:
    for failure in _failures(transaction, name):
        transaction.put(failure_key(failure), b"", UNCHECKED)


def _failures(transaction: Transaction, name: str) -> list[Failure]:
    return [decode_failure(value) for value in _values(transaction, failures_prefix(name))]


def _values(transaction: Transaction, prefix: bytes) -> Iterator[bytes]:
    return (value for _, value in all_pairs(transaction.scan(prefix, keys.successor(prefix))))


# ── listing ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def rows(client: Client) -> Rows:
    """List the webhooks that the session's transaction sees, by name."""
    for slot in _webhooks(client):
        hook = decode_webhook(slot.definition)
        error = slot.lost or (PAUSED if slot.is_paused else hook.error)
        yield WebhookRow(
            slot.name, hook.url, hook.tables, hook.form, slot.owner, slot.confirmed_lsn, hook.attempts, error
        )


def failure_rows(client: Client) -> FailureRows:
    """List the undelivered messages of the webhooks that the session's transaction sees."""
    for slot in _webhooks(client):
        for each in _failures(_reader(client), slot.name):
            failed_us, body = each.failed_us - POSTGRES_EPOCH_US, each.body.decode()
            yield WebhookFailureRow(slot.name, each.identifier, failed_us, each.attempts, each.error, each.is_due, body)


def _webhooks(client: Client) -> list[Slot]:
    slots = [decode_slot(value, client.services.backend.timelines) for value in _values(_reader(client), slot_key(""))]
    return [slot for slot in slots if slot.plugin == PLUGIN]


def _reader(client: Client) -> Transaction:
    return client.block.transaction or client.block.reader()
