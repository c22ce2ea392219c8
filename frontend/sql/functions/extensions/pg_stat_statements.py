"""The functions of the pg_stat_statements extension. Its view selects from `pg_stat_statements()`."""

from __future__ import annotations

import math
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import StatementRow
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID

_UNTRACKED_COLUMNS = (0,) * 10 + (0.0,) * 4 + (0, 0, Decimal(0)) + (0, 0.0) * 4
"""Zeros for the buffer, I/O timing, WAL and JIT columns, which do not apply or are not tracked per statement."""


@set_returning("pg_stat_statements.pg_stat_statements(bool)", context=True)
def pg_stat_statements(context: Context, with_text: bool) -> Iterator[tuple[Any, ...]]:
    principal = context.principal
    sees_all = principal.has_privileges_of(READ_ALL_STATS_ROLE_OID)
    for each in merged([row for node in context.system.statements() for row in node.rows]):
        is_seen = sees_all or principal.has_privileges_of(each.role)
        visible_text = each.text if is_seen else "<insufficient privilege>"
        text = visible_text if with_text else None
        yield (
            each.role, each.database, True, each.number if is_seen else None, text, 0, 0.0, 0.0, 0.0, 0.0, 0.0,
            each.calls, each.total_ms, each.min_ms, each.max_ms, each.mean_ms, each.deviation_ms, None,
            *_UNTRACKED_COLUMNS, each.bytes_read, each.bytes_written, *each.dpus, sum(each.dpus),
        )  # fmt: skip


def merged(rows: list[StatementRow]) -> Iterator[StatementRow]:
    """Combine the rows that several nodes have for the same statement, role and database."""
    by_statement: dict[tuple[int, int, int], list[StatementRow]] = {}
    for row in rows:
        by_statement.setdefault((row.role, row.database, row.number), []).append(row)

    for key, parts in by_statement.items():
        if len(parts) == 1:
            yield parts[0]
            continue
        calls, total_ms = sum([each.calls for each in parts]), sum([each.total_ms for each in parts])
        mean_ms = total_ms / calls

        # The variance of all executions is that within each node plus that of the nodes' means.
        squares = sum([each.calls * (each.deviation_ms**2 + (each.mean_ms - mean_ms) ** 2) for each in parts])
        compute, read, write, multi_region = map(sum, zip(*[each.dpus for each in parts], strict=True))
        yield StatementRow(
            *key,
            max([each.text for each in parts], key=len),  # A node may have shortened it.
            calls,
            total_ms,
            min([each.min_ms for each in parts]),
            max([each.max_ms for each in parts]),
            mean_ms,
            math.sqrt(squares / calls),
            sum([each.bytes_read for each in parts]),
            sum([each.bytes_written for each in parts]),
            (compute, read, write, multi_region),
            tuple(map(sum, zip(*[each.region_waits_ms for each in parts], strict=False))),
        )


@scalar("pg_stat_statements.pg_stat_statements_reset()", context=True)
def reset_all(context: Context) -> str:
    return reset(context, 0, 0, 0)


@scalar("pg_stat_statements.pg_stat_statements_reset(oid,oid,int8)", context=True)
def reset(context: Context, role: int, database: int, number: int) -> str:
    if not context.principal.is_superuser:
        raise SqlError("42501", "permission denied for function pg_stat_statements_reset")
    context.system.reset_statements(role, database, number)
    return ""
