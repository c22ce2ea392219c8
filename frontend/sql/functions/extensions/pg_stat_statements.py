"""The functions of the pg_stat_statements extension. Its view selects from `pg_stat_statements()`."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID

_UNTRACKED_COLUMNS = (0,) * 10 + (0.0,) * 4 + (0, 0, Decimal(0)) + (0, 0.0) * 4
"""Zeros for the buffer, I/O timing, WAL and JIT columns, which do not apply or are not tracked per statement."""


@set_returning("pg_stat_statements.pg_stat_statements(bool)", context=True)
def pg_stat_statements(context: Context, with_text: bool) -> Iterator[tuple[Any, ...]]:
    principal = context.principal
    sees_all = principal.has_privileges_of(READ_ALL_STATS_ROLE_OID)
    for each in context.system.statements():
        is_seen = sees_all or principal.has_privileges_of(each.role)
        visible_text = each.text if is_seen else "<insufficient privilege>"
        text = visible_text if with_text else None
        yield (
            each.role, each.database, True, each.number if is_seen else None, text, 0, 0.0, 0.0, 0.0, 0.0, 0.0,
            each.calls, each.total_ms, each.min_ms, each.max_ms, each.mean_ms, each.deviation_ms, None,
            *_UNTRACKED_COLUMNS, each.bytes_read, each.bytes_written, *each.dpus, sum(each.dpus),
        )  # fmt: skip


@scalar("pg_stat_statements.pg_stat_statements_reset()", context=True)
def reset_all(context: Context) -> None:
    reset(context, 0, 0, 0)


@scalar("pg_stat_statements.pg_stat_statements_reset(oid,oid,int8)", context=True)
def reset(context: Context, role: int, database: int, number: int) -> None:
    if not context.principal.is_superuser:
        raise SqlError("42501", "permission denied for function pg_stat_statements_reset")
    context.system.reset_statements(role, database, number)
