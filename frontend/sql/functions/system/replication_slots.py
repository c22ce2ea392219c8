"""Functions for logical replication slots and snapshot export (PostgreSQL manual, 9.27.5 and 9.27.6).

The output plugin is pgoutput, whose messages are binary. Any waiting for the journal happens in `Context.system`.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import Steps
from frontend.types import oids
from storage.encoding.records import Record, record_class

_SlotAndLsn = record_class((oids.NAME, oids.PG_LSN))
ChangeRow = tuple[int, int, bytes]


@scalar(
    "pg_create_logical_replication_slot(name,name,bool,bool)",
    "pg_create_logical_replication_slot(name,name,bool,bool,bool)",
    context=True,
    blocking=True,
)
def pg_create_logical_replication_slot(
    context: Context, name: str, plugin: str, is_temporary: bool, is_two_phase: bool, fails_over: bool = False
) -> Steps[Record]:
    """Create a slot. `fails_over` changes nothing, because every slot that is not temporary works on all nodes."""
    if fails_over and is_temporary:
        raise SqlError("0A000", "cannot enable failover for a temporary replication slot")
    if is_two_phase:
        raise SqlError("0A000", "two-phase commit in a replication slot is not supported")
    return _SlotAndLsn((name, (yield from context.system.slots.create(name, plugin, temporary=is_temporary))))


@scalar("pg_drop_replication_slot(name)", context=True, blocking=True)
def pg_drop_replication_slot(context: Context, name: str) -> Steps[str]:
    yield from context.system.slots.drop(name)
    return ""


@scalar("pg_replication_slot_advance(name,pg_lsn)", context=True, blocking=True)
def pg_replication_slot_advance(context: Context, name: str, lsn: int) -> Steps[Record]:
    return _SlotAndLsn((name, (yield from context.system.slots.advance(name, lsn))))


@scalar(
    "pg_copy_logical_replication_slot(name,name)",
    "pg_copy_logical_replication_slot(name,name,bool)",
    "pg_copy_logical_replication_slot(name,name,bool,name)",
    context=True,
    blocking=True,
)
def pg_copy_logical_replication_slot(
    context: Context, source: str, name: str, is_temporary: bool | None = None, plugin: str | None = None
) -> Steps[Record]:
    return _SlotAndLsn((name, (yield from context.system.slots.copy(source, name, plugin, is_temporary))))


@scalar("pg_export_snapshot()", context=True, blocking=True)
def pg_export_snapshot(context: Context) -> Steps[str]:
    return context.system.slots.export_snapshot()


def _changes(
    context: Context,
    name: str | None,
    upto_lsn: int | None,
    count_max: int | None,
    options: list[Any] | None,
    *,
    consumes: bool,
) -> Steps[list[ChangeRow]]:
    slot, pairs = _checked(name, options)
    return (yield from context.system.slots.changes(slot, upto_lsn, count_max, pairs, consumes=consumes))


def _reject_text_output(
    context: Context,
    name: str | None,
    upto_lsn: int | None,
    count_max: int | None,
    options: list[Any] | None,
    *,
    function: str,
) -> Steps[list[ChangeRow]]:
    """Validate the slot and options, then raise 0A000 because the text functions cannot return binary output."""
    slot, pairs = _checked(name, options)
    yield from context.system.slots.changes(slot, 1, None, pairs, consumes=False)
    raise SqlError(
        "0A000",
        f'logical decoding output plugin "pgoutput" produces binary output, but function '
        f'"{function}(name,pg_lsn,integer,text[])" expects textual data',
    )


for _verb in ("get", "peek"):
    _name, _arguments = f"pg_logical_slot_{_verb}", "(name,pg_lsn,int4,_text)"
    set_returning(f"{_name}_binary_changes{_arguments}", context=True, blocking=True)(
        partial(_changes, consumes=_verb == "get")
    )
    set_returning(f"{_name}_changes{_arguments}", context=True, blocking=True)(
        partial(_reject_text_output, function=f"{_name}_changes")
    )


def _checked(name: str | None, options: list[Any] | None) -> tuple[str, list[tuple[str, str]]]:
    """Validate the arguments and return (slot name, plugin options as (name, value) pairs).

    `options` is a flat array of alternating names and values.
    """
    if name is None:
        raise SqlError("22004", "slot name must not be null")
    if options is None:
        raise SqlError("22004", "options array must not be null")
    if any(isinstance(item, list) for item in options):
        raise SqlError("0A000", "array must be one-dimensional")
    if None in options:
        raise SqlError("0A000", "array must not contain nulls")
    if len(options) % 2:
        raise SqlError("0A000", "array must have even number of elements")
    return name, list(zip(options[::2], options[1::2], strict=True))
