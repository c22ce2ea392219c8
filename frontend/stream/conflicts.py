"""The sys.conflicts table: for each commit conflict, the aborted transaction, the winner and the key.

A role sees the conflicts on tables that it may read. A role with the privileges of pg_read_all_stats sees all
conflicts, but not the values of keys that it may not read.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import Any

from frontend.access.privileges import readable_columns
from frontend.evaluation.context import Context, output_context
from frontend.stream.journal_table import jsonb_object, members
from frontend.transaction.conflict_log import Conflict, NodeConflicts
from journal.event import NO_PROVENANCE, Provenance
from journal.proposals.transaction_ids import time_of_transaction
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID, Schema, Table

CLOCKS_APART_US_MAX = 1_000_000
"""Allowance for clock skew: a transaction ID may come from a clock that is ahead of its commit timestamp."""

FindAuthor = Callable[[int, int, int], Generator[float, None, Provenance | None]]
"""A generator function that looks up the provenance of a committed transaction, yielding while it searches.

Its arguments are (transaction ID, after, through), where the last two bound the commit timestamp. It returns None if
the transaction is not found in that range.
"""


def conflict_rows(
    nodes: Iterable[NodeConflicts], context: Context, known: Mapping[int, Provenance], find: FindAuthor
) -> Iterator[list[tuple[Any, ...]]]:
    """Yield batches of sys.conflicts rows for the transaction conflicts that the role may see.

    Empty batches are yielded while `find` searches for the origin of a winning transaction that is not `known`, so that
    the caller can let other sessions run.
    """
    sees_all = context.principal.has_privileges_of(READ_ALL_STATS_ROLE_OID)
    for node, conflict in [(each, conflict) for each in nodes for conflict in each.conflicts]:
        key = _key(conflict, context)
        if key is None and not sees_all:
            continue
        winner = known.get(conflict.winner)
        if winner is None and conflict.winner:
            after = time_of_transaction(conflict.winner) - CLOCKS_APART_US_MAX
            finding = find(conflict.winner, after, conflict.seen_ts)
            try:
                while True:
                    next(finding)
                    yield []
            except StopIteration as end:
                winner = end.value
        yield [(*_row(conflict, key or None, winner, context), node.name, node.region or None)]


def _key(conflict: Conflict, context: Context) -> str | None:
    """Return the conflicting key as jsonb text, "" if it is unknown or hidden, or None if the table is unreadable."""
    principal, lost = context.principal, conflict.lost
    table = principal.catalog.objects.get(conflict.relation) if lost is None else lost.table
    if not isinstance(table, Table):
        return "" if principal.is_superuser else None
    readable = readable_columns(principal, table.oid, [column.number for column in table.columns if not column.dropped])
    if not readable and not principal.is_superuser:
        return None
    if lost is None or lost.values is None or not set(lost.columns) <= set(readable):
        return ""
    row = [None] * len(table.columns)
    for number, value in zip(lost.columns, lost.values, strict=True):
        row[number - 1] = value
    return jsonb_object(row, members(table, lost.columns), output_context(context, lost.catalog or context.catalog))


def _row(conflict: Conflict, key: str | None, author: Provenance | None, context: Context) -> tuple[Any, ...]:
    lost = conflict.lost
    catalog = context.authority
    relation = catalog.objects.get(conflict.relation) if lost is None else lost.table
    schema = catalog.objects.get(getattr(relation, "schema", 0))
    node, user, application = conflict.provenance
    winner_node, winner, winner_application = author or NO_PROVENANCE
    is_known = bool(winner_node)
    if lost is None:
        kind = "schema"
    else:
        kind = "row" if lost.columns else "table"
    return (
        conflict.occurred_at,
        kind,
        conflict.isolation,
        schema.name if isinstance(schema, Schema) else None,
        relation.name if relation is not None else None,
        key,
        conflict.txid,
        node,
        user,
        application,
        conflict.winner or None,
        winner_node if is_known else None,
        winner if is_known else None,
        winner_application if is_known else None,
    )
