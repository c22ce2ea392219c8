"""The tools `top_statements`, `conflicts` and `health`, which report what the cluster's nodes have observed."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from deploy.tools.mcp.database import APPLICATION, OWN_STATEMENT, Call, Record, Session
from deploy.tools.mcp.queries import Limit

TRACKING_NOTE = (
    "No statements are recorded for this role and database, perhaps because pg_stat_statements.track is none. This "
    "result uses the latest statement of each open session."
)

_ORDERS = {
    "cost": "sum(total_dpu)",
    "read": "sum(read_dpu)",
    "time": "sum(total_exec_time)",
    "slowest": "max(max_exec_time)",
    "calls": "sum(calls)",
}

_HEALTH_CHECKS = {
    "long_transactions": (
        "Some transactions have been open for more than a minute. They may hold locks and delay garbage collection.",
        """SELECT pid, usename AS role, application_name, state, (now() - xact_start)::text AS age, query
           FROM pg_stat_activity WHERE xact_start < now() - interval '1 min' ORDER BY xact_start""",
    ),
    "lock_waits": (
        "Some sessions are waiting for locks.",
        """SELECT pid, pg_blocking_pids(pid) AS blocked_by, query FROM pg_stat_activity
           WHERE pid IN (SELECT pid FROM pg_locks WHERE NOT granted)""",
    ),
    "connections": (
        "More than 80% of this node's connections are in use.",
        """SELECT count(*)::int AS used, current_setting('max_connections')::int AS allowed FROM sys.sessions
           WHERE node = (SELECT node FROM sys.sessions WHERE pid = pg_backend_pid())
           HAVING count(*) > 0.8 * current_setting('max_connections')::int""",
    ),
    "recent_conflicts": (
        "Transactions failed with 40001 in the last 10 minutes. The tool `conflicts` shows where.",
        """SELECT count(*)::int AS transactions FROM sys.conflicts WHERE occurred_at > now() - interval '10 min'
           HAVING count(*) > 0""",
    ),
    "failed_jobs": (
        "An index build or a validation has failed.",
        "SELECT job_type, object_name, details FROM sys.jobs WHERE status = 'failed'",
    ),
    "invalid_indexes": (
        "Queries cannot use some indexes, because their builds have failed or not yet finished.",
        "SELECT indexrelid::regclass::text AS index FROM pg_index WHERE NOT indisvalid",
    ),
    "inactive_slots": (
        "Replication slots without a consumer prevent the cleanup of the journal.",
        "SELECT slot_name FROM pg_replication_slots WHERE NOT active",
    ),
    "sequences_near_their_end": (
        "Some sequences have used more than 80% of their values.",
        """SELECT schemaname AS schema, sequencename AS sequence, last_value, max_value FROM pg_sequences
           WHERE NOT cycle AND increment_by > 0 AND last_value > 0.2 * min_value + 0.8 * max_value""",
    ),
}
"""For each problem, its description and the query that finds it."""


def top_statements(
    call: Call,
    order_by: Annotated[
        Literal["cost", "read", "time", "slowest", "calls"],
        Field(description="Total DPUs, read DPUs, total time, longest execution, or calls."),
    ] = "cost",
    limit: Limit = 10,
) -> dict[str, object]:
    """List the most expensive statements that the cluster has run in this database, from pg_stat_statements.

    Literals are shown as $1, $2, …. The statements of other roles need the role pg_read_all_stats.
    """
    with call.session() as session:
        return {"statements": workload(call, session, order_by, limit)}


def workload(call: Call, session: Session, order: str, limit: int) -> list[Record]:
    """Return the recorded statements that come first in one of the `_ORDERS`. Each has `query` and `role`.

    If none are recorded, return the latest statements of the open sessions, and note that in `call`.
    """
    recorded = f"""
        SELECT max(query) AS query, pg_get_userbyid(userid) AS role, sum(calls)::int8 AS calls,
               round(sum(total_exec_time)::numeric, 1)::float8 AS total_ms,
               round(sum(total_exec_time)::numeric / sum(calls), 3)::float8 AS mean_ms,
               round(max(max_exec_time)::numeric, 3)::float8 AS max_ms,
               round(sum(total_dpu)::numeric, 5)::float8 AS total_dpu,
               round(sum(read_dpu)::numeric, 5)::float8 AS read_dpu,
               round(sum(write_dpu)::numeric, 5)::float8 AS write_dpu, string_agg(DISTINCT region, ', ') AS regions
        FROM sys.statements
        WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND query !~ $1
        GROUP BY userid, queryid ORDER BY {_ORDERS[order]} DESC LIMIT $2"""
    if found := session.records(recorded, OWN_STATEMENT, limit):
        return found
    call.notes.append(TRACKING_NOTE)
    latest = """
        SELECT query, usename AS role, count(*)::int AS sessions FROM pg_stat_activity
        WHERE datname = current_database() AND application_name <> $1 AND query NOT IN ('', '<insufficient privilege>')
          AND usename IS NOT NULL AND query !~ $3 GROUP BY 1, 2 ORDER BY 3 DESC, 1 LIMIT $2"""
    return session.records(latest, APPLICATION, limit, OWN_STATEMENT)


def conflicts(call: Call, limit: Limit = 20) -> dict[str, object]:
    """Show where transactions failed with 40001, grouped by table and key, with the applications on both sides.

    Each node remembers the last 1,000 conflicts of its clients. Look up `last_winner_txid` with `history`.
    """
    sql = """
        SELECT kind, schema, "table", key, count(*)::int AS conflicts, max(occurred_at) AS latest,
               string_agg(DISTINCT application, ', ') AS failed_applications,
               string_agg(DISTINCT winner_application, ', ') AS winning_applications,
               (array_agg(winner_txid ORDER BY occurred_at DESC))[1] AS last_winner_txid
        FROM sys.conflicts GROUP BY 1, 2, 3, 4 ORDER BY 5 DESC, 6 DESC"""
    with call.session() as session:
        return {"conflicts": session.records(sql, rows_max=limit)}


def health(call: Call) -> dict[str, object]:
    """Check the cluster for long transactions, lock waits, conflicts, failed jobs and other problems.

    The state of members, disks and backups is not visible in SQL. An operator sees it with `boreal status`.
    """
    summary = """
        SELECT version(), current_setting('boreal.profile') AS profile, current_database() AS database,
               current_user AS role, pg_postmaster_start_time() AS started_at,
               pg_size_pretty(pg_database_size(current_database())) AS size,
               (SELECT count(*)::int FROM pg_stat_activity) AS sessions,
               pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all_sessions"""
    with call.session() as session:
        (node,) = session.records(summary)
        findings = {name: session.records(sql, rows_max=10) for name, (_, sql) in _HEALTH_CHECKS.items()}
    problems = {name: found for name, found in findings.items() if found}
    call.notes += [_HEALTH_CHECKS[name][0] for name in problems] or ["No problems were found."]
    return {**node, "writes_allowed": call.database.allows_writes, "problems": problems}
