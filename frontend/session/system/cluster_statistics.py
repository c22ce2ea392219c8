"""The statement statistics and the recent conflicts of all nodes of the cluster.

Each process keeps its own. A statement asks the others when it needs them, and applies the privilege rules itself.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from frontend.evaluation.system_information import NodeStatements
from frontend.session.state.region_requests import ClusterReports, serve_report, warn_about
from frontend.transaction.commit_errors import ConflictKey
from frontend.transaction.conflict_log import Conflict, NodeConflicts
from journal.channel import Kind
from journal.event import Provenance
from storage.catalog.objects import Table
from storage.encoding.rows import table_decoder

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client
    from storage.catalog.catalog import Catalog

TEXTS_CHARACTERS_MAX = 2_000_000
"""The total length of the statement texts that a node reports. Beyond that, it shortens the longest ones."""


class _SentConflict(msgspec.Struct, array_like=True):
    """A `Conflict` as nodes exchange it.

    Attributes:
        columns: Those of `ConflictKey`, or None for a schema conflict.
        types, values: The type OIDs of these columns, and their values as a stored row. Both are empty if unknown.
    """

    occurred_at: int
    seen_ts: int
    relation: int
    isolation: str
    txid: int
    provenance: Provenance
    winner: int
    columns: tuple[int, ...] | None
    types: tuple[int, ...]
    values: bytes


ReportedConflicts = dict[str, tuple[str, list[_SentConflict]]]
"""The region and the conflicts of each node, by name."""

_STATEMENTS = Kind[int, NodeStatements]("statement rows")
_RESET = Kind[tuple[int, int, int], bool]("reset statement statistics")
_CONFLICTS = Kind[int, tuple[str, list[_SentConflict]]]("conflicts")
"""The body is a database's OID. The reply has the node's region and its conflicts in that database."""


def serve_cluster_statistics(services: Services) -> None:
    """Answer the requests that this module sends from other nodes."""

    def reset(wanted: tuple[int, int, int]) -> bool:
        services.statement_statistics.reset(*wanted)
        return True

    def conflicts_in(database: int) -> tuple[str, list[_SentConflict]]:
        latest = services.committer.conflicts.latest
        return services.region.label, [_sent(each) for each in latest if each.database == database]

    serve_report(services, _STATEMENTS, lambda _: _shortened(_node_statements(services)))
    serve_report(services, _RESET, reset)
    serve_report(services, _CONFLICTS, conflicts_in)


# ── statements ──────────────────────────────────────────────────────────────────────────────────────────────────────


def statements(client: Client, reports: ClusterReports) -> list[NodeStatements]:
    """Implement `SystemInformation.statements`."""
    others = _replies_of_all(client, reports, _STATEMENTS, 0, "Its statement statistics are left out.")
    return [_node_statements(client.services), *others.values()]


def reset_statements(client: Client, reports: ClusterReports, role: int, database: int, number: int) -> None:
    """Implement `SystemInformation.reset_statements`."""
    reports.forget()
    _replies_of_all(client, reports, _RESET, (role, database, number), "It may keep its statement statistics.")
    client.services.statement_statistics.reset(role, database, number)


def _replies_of_all[Body: int | tuple[int, ...], Result](
    client: Client, reports: ClusterReports, kind: Kind[Body, Result], body: Body, detail: str
) -> dict[str, Result]:
    """Return the replies by node name. Warn also about a member that has stopped, which has saved its statistics."""
    replies, services = reports.replies(kind, body, detail), client.services
    warn_about(client, services.region.left_at.keys() & services.backend.possible_sql_members(), detail)
    return replies


def _node_statements(services: Services) -> NodeStatements:
    rows = services.statement_statistics.rows(is_multi_region=services.usage.is_multi_region())
    return NodeStatements(services.backend.node_id, services.region.name, services.region.label, rows)


def _shortened(node: NodeStatements) -> NodeStatements:
    """Cut the texts at the greatest length with which they fit in `TEXTS_CHARACTERS_MAX`."""
    room, rows = TEXTS_CHARACTERS_MAX, sorted(node.rows, key=lambda row: len(row.text))
    for place, row in enumerate(rows):
        row.text = row.text[: room // (len(rows) - place)]
        room -= len(row.text)
    return node


# ── conflicts ───────────────────────────────────────────────────────────────────────────────────────────────────────


def reported_conflicts(client: Client, reports: ClusterReports) -> ReportedConflicts:
    """Return the recent conflicts of the other nodes in the session's database."""
    return reports.replies(_CONFLICTS, client.login.database, "Its conflicts are left out.")


def conflicts(client: Client, others: ReportedConflicts) -> list[NodeConflicts]:
    """Return the conflicts of this node and those that others have reported. This may run in a forked worker."""
    services, catalog = client.services, client.block.newest.catalog
    own = [each for each in services.committer.conflicts.latest if each.database == catalog.database_oid]
    found = [NodeConflicts(services.region.name, services.region.label, own)]
    for name, (region, sent) in others.items():
        found.append(NodeConflicts(name, region, [*map(partial(_received, catalog), sent)]))
    return found


def _sent(conflict: Conflict) -> _SentConflict:
    lost, types, values = conflict.lost, tuple[int, ...](), b""
    if lost is not None and lost.table is not None and lost.values is not None:
        types, values = tuple([lost.table.columns[number - 1].type for number in lost.columns]), lost.stored_values()
    return _SentConflict(
        conflict.occurred_at, conflict.seen_ts, conflict.relation, conflict.isolation, conflict.txid,
        conflict.provenance, conflict.winner, None if lost is None else lost.columns, types, values,
    )  # fmt: skip


def _received(catalog: Catalog, sent: _SentConflict) -> Conflict:
    """Rebuild a conflict with this node's catalog. The key has no values if its columns have changed since."""
    lost, table = None, catalog.objects.get(sent.relation)
    if sent.columns is not None:
        lost = ConflictKey(table if isinstance(table, Table) else None, sent.columns, None)
    if lost is not None and lost.table is not None and sent.types and max(lost.columns) <= len(lost.table.columns):
        columns = [lost.table.columns[number - 1] for number in lost.columns]
        if tuple([column.type for column in columns if not column.dropped]) == sent.types:
            lost = lost._replace(values=tuple(table_decoder(columns)(sent.values)), catalog=catalog)
    return Conflict(
        sent.occurred_at, sent.seen_ts, catalog.database_oid, sent.relation, lost, sent.isolation, sent.txid,
        sent.provenance, sent.winner,
    )  # fmt: skip
