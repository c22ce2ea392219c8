"""Positions in the journal, and messages for those who follow it (PostgreSQL's manual, 9.27.3, 9.27.4 and 9.27.6).

What PostgreSQL calls the write-ahead log is the event log here (`journal.log.event_log`): an LSN means the same at every node. No file of it has the
name that pg_walfile_name gives; tools that count in segments of 16 MB get along with it.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context

_CONTROL_VERSION = 1300
_CATALOG_VERSION = 202307071
_SEGMENT_BITS = 24


@scalar(
    "pg_current_wal_lsn()", "pg_current_wal_insert_lsn()", "pg_current_wal_flush_lsn()", context=True, blocking=True
)
def pg_current_wal_lsn(context: Context) -> Generator[float, None, int]:
    """Everything that this session has seen lies before; what is in the event log is durable."""
    return context.system.end_lsn()


@scalar("pg_last_wal_receive_lsn()", "pg_last_wal_replay_lsn()", "pg_last_xact_replay_timestamp()")
def not_in_recovery() -> None:
    """NULL, as at a server that is no standby: every node commits."""
    return


@scalar("sys.oldest_position()", context=True)
def oldest_position(context: Context) -> int:
    """The first transaction that this node's journal still has: `sys.journal` is complete from there on."""
    return context.system.oldest_position()


def _segment(lsn: int) -> int:
    """A position between two segments belongs to the first one."""
    return max(lsn - 1, 0) >> _SEGMENT_BITS


@scalar("pg_walfile_name(pg_lsn)", context=True)
def pg_walfile_name(context: Context, lsn: int) -> str:
    segment = _segment(lsn)
    return f"{context.system.control().timeline:08X}{segment >> 8:08X}{segment & 0xFF:08X}"


@scalar("pg_walfile_name_offset(pg_lsn)", context=True)
def pg_walfile_name_offset(context: Context, lsn: int) -> tuple[str, int]:
    return pg_walfile_name(context, lsn), lsn & ((1 << _SEGMENT_BITS) - 1)


@set_returning("pg_walfile_name_offset(pg_lsn)", context=True)
def pg_walfile_name_offset_row(context: Context, lsn: int) -> Iterable[tuple[str, int]]:
    """The same in FROM."""
    return (pg_walfile_name_offset(context, lsn),)


@set_returning("pg_control_system()", context=True)
def pg_control_system(context: Context) -> Iterator[tuple[int, int, int, int]]:
    """PostgreSQL's versions of its own files, and the number that all nodes of this cluster have, and no other's."""
    control = context.system.control()
    yield _CONTROL_VERSION, _CATALOG_VERSION, control.system_identifier, control.committed_at


@set_returning("pg_control_checkpoint()", context=True)
def pg_control_checkpoint(context: Context) -> Iterator[tuple[Any, ...]]:
    """Everything in the journal is as durable as behind a checkpoint. There are no counters that could run out: what tells of them is NULL."""
    control = context.system.control()
    lsn = control.end_lsn
    yield (
        lsn,
        lsn,
        pg_walfile_name(context, lsn),
        control.timeline,
        control.timeline,
        False,
        *[None] * 11,
        control.committed_at,
    )


@scalar(
    "pg_logical_emit_message(bool,text,text)",
    "pg_logical_emit_message(bool,text,text,bool)",
    context=True,
    blocking=True,
)
def emit_text(
    context: Context, is_transactional: bool, prefix: str, content: str, flush: bool = False
) -> Generator[float, None, int]:
    return context.system.emit_message(is_transactional, prefix, content.encode())


@scalar(
    "pg_logical_emit_message(bool,text,bytea)",
    "pg_logical_emit_message(bool,text,bytea,bool)",
    context=True,
    blocking=True,
)
def emit_bytes(
    context: Context, is_transactional: bool, prefix: str, content: bytes, flush: bool = False
) -> Generator[float, None, int]:
    """Every message is durable when the function returns or the transaction has committed, whatever `flush` says."""
    return context.system.emit_message(is_transactional, prefix, content)
