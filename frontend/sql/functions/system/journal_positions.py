"""WAL position (LSN) functions and logical decoding messages (PostgreSQL manual, 9.27.3, 9.27.4 and 9.27.6).

The event log (`journal.log.event_log`) takes the place of PostgreSQL's write-ahead log, so an LSN means the same on
every node. The names that pg_walfile_name returns do not correspond to real files, but they work for tools that count
in 16 MB segments.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context
from frontend.types import oids
from storage.encoding.records import record_class

_CONTROL_VERSION = 1300
_CATALOG_VERSION = 202307071
_SEGMENT_BITS = 24


@scalar(
    "pg_current_wal_lsn()", "pg_current_wal_insert_lsn()", "pg_current_wal_flush_lsn()", context=True, blocking=True
)
def pg_current_wal_lsn(context: Context) -> Generator[float, None, int]:
    """Return an LSN that follows everything the session has seen.

    The write, insert and flush positions are the same, because the event log only contains durable events.
    """
    return context.system.end_lsn()


@scalar("pg_last_wal_receive_lsn()", "pg_last_wal_replay_lsn()", "pg_last_xact_replay_timestamp()")
def not_in_recovery() -> None:
    """Return NULL, as on a server that is not a standby: every node accepts commits."""
    return


@scalar("sys.oldest_position()", context=True)
def oldest_position(context: Context) -> int:
    """Return the oldest position that this node's journal retains. `sys.journal` is complete from there on."""
    return context.system.oldest_position()


@scalar("sys.oldest_readable_time()", context=True)
def oldest_readable_time(context: Context) -> int | None:
    """Return the earliest time at which `AS OF` finds data on this node, or NULL if nothing has been committed."""
    return context.system.oldest_readable_time()


def _segment(lsn: int) -> int:
    """Return the 16 MB segment number of an LSN. An LSN on a boundary belongs to the earlier segment."""
    return max(lsn - 1, 0) >> _SEGMENT_BITS


@scalar("pg_walfile_name(pg_lsn)", context=True)
def pg_walfile_name(context: Context, lsn: int) -> str:
    segment = _segment(lsn)
    return f"{context.system.control().timeline:08X}{segment >> 8:08X}{segment & 0xFF:08X}"


@scalar("pg_walfile_name_offset(pg_lsn)", context=True)
def pg_walfile_name_offset(context: Context, lsn: int) -> tuple[str, int]:
    return record_class((oids.TEXT, oids.INT4))((pg_walfile_name(context, lsn), lsn & ((1 << _SEGMENT_BITS) - 1)))


@set_returning("pg_walfile_name_offset(pg_lsn)", context=True)
def pg_walfile_name_offset_row(context: Context, lsn: int) -> Iterable[tuple[str, int]]:
    """Return the result of `pg_walfile_name_offset` as a single row, for calls in FROM."""
    return (pg_walfile_name_offset(context, lsn),)


@set_returning("pg_control_system()", context=True)
def pg_control_system(context: Context) -> Iterator[tuple[int, int, int, int]]:
    """Yield PostgreSQL's control file and catalog versions, the system identifier and the commit time.

    The system identifier is the same on all nodes and unique to this cluster.
    """
    control = context.system.control()
    yield _CONTROL_VERSION, _CATALOG_VERSION, control.system_identifier, control.committed_at


@set_returning("pg_control_checkpoint()", context=True)
def pg_control_checkpoint(context: Context) -> Iterator[tuple[Any, ...]]:
    """Yield the end of the journal as the checkpoint, since everything in the journal is durable.

    Boreal has no counters that can wrap around, so the columns for them are NULL.
    """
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
    "pg_logical_emit_message(bool,text,bytea)",
    "pg_logical_emit_message(bool,text,bytea,bool)",
    context=True,
    blocking=True,
)
def emit_message(
    context: Context, is_transactional: bool, prefix: str, content: str | bytes, flush: bool = False
) -> Generator[float, None, int]:
    """Emit a logical decoding message and return its LSN.

    `flush` is ignored: a message is always durable once the function returns or, if it is transactional, once the
    transaction commits.
    """
    data = content.encode() if isinstance(content, str) else content
    return context.system.emit_message(is_transactional, prefix, data)
