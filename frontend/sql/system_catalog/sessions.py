"""System views of run-time state: settings, activity, locks, prepared statements, cursors and time zones."""

from __future__ import annotations

import datetime
import zoneinfo
from collections.abc import Iterator
from decimal import Decimal

from cryptography import x509

from frontend.evaluation.context import Context
from frontend.evaluation.system_information import NodeActivity, SessionRow
from frontend.sql.system_catalog.registry import Row, rows_by_process, rows_of
from frontend.types.datetime import Interval
from frontend.types.network import peer_address
from frontend.types.zones import abbreviations, zone_of_abbreviation
from storage.catalog.objects import READ_ALL_STATS_ROLE_OID

POSTGRES_EPOCH_US = 946_684_800_000_000


@rows_of("pg_catalog", "pg_settings", from_catalog=False)
def _pg_settings(context: Context) -> Iterator[Row]:
    for setting in context.system.settings():
        yield (
            setting.name, setting.setting, setting.unit, setting.category, setting.short_description, None,
            setting.context, setting.kind, setting.source, setting.minimum, setting.maximum, setting.allowed,
            setting.boot_value, setting.reset_value, None, None, False,
        )  # fmt: skip


@rows_of("pg_catalog", "pg_hba_file_rules", from_catalog=False)
def _pg_hba_file_rules(context: Context) -> Iterator[Row]:
    return iter(context.system.access_rules())


@rows_of("pg_catalog", "pg_ident_file_mappings", from_catalog=False)
def _pg_ident_file_mappings(context: Context) -> Iterator[Row]:
    return iter(context.system.name_mappings())


def sessions_and_streams(node: NodeActivity) -> list[SessionRow]:
    """Return the clients of a node that pg_stat_activity lists."""
    return [*node.sessions, *[stream.session for stream in node.streams]]


@rows_by_process("pg_catalog", "pg_stat_activity")
def _pg_stat_activity(context: Context, process_id: int) -> Iterator[Row]:
    """Yield one row per session of the cluster. Every role sees all sessions, but their details require privileges."""
    for session in [session for node in context.system.activity(process_id) for session in sessions_and_streams(node)]:
        role = context.authority.objects.get(session.role)  # The role or the database may have been dropped meanwhile.
        database = context.authority.objects.get(session.database)
        who = (
            session.database, None if database is None else database.name, session.process_id, None, session.role,
            None if role is None else role.name, session.application_name,
        )  # fmt: skip
        if not sees_session_of(context, session.role):
            yield (*who, *[None] * 10, session.xid, None, None, "<insufficient privilege>", None)
            continue

        # (wait_event_type, wait_event). A session that runs no statement is waiting for its client.
        wait: tuple[str | None, str | None] = (None, None)
        if session.state != "active":
            wait = ("Client", "ClientRead")
        elif session.lock_awaited:
            wait = ("Lock", session.lock_awaited)
        elif session.awaits_worker:
            wait = ("IPC", "ForkedWorker")
        elif session.awaits_budget:
            wait = ("Timeout", "DpuBudget")
        elif session.awaits_read:
            wait = ("IO", "DataFileRead")

        backend = "walsender" if session.is_sender else "client backend"
        yield (
            *who, peer_address(session.client_address), None, session.client_port, session.backend_start,
            session.transaction_start, session.query_start, session.state_change, *wait, session.state, session.xid,
            None, None, session.query, backend,
        )  # fmt: skip


@rows_by_process("pg_catalog", "pg_stat_ssl")
def _pg_stat_ssl(context: Context, process_id: int) -> Iterator[Row]:
    for session in [session for node in context.system.activity(process_id) for session in node.sessions]:
        seen = sees_session_of(context, session.role)
        version, cipher, bits = session.tls if seen else (None, None, None)
        certificate = (
            _certificate(session.certificate) if seen and session.certificate is not None else (None, None, None)
        )
        yield (session.process_id, version is not None if seen else None, version, cipher, bits, *certificate)


@rows_by_process("pg_catalog", "pg_stat_gssapi")
def _pg_stat_gssapi(context: Context, process_id: int) -> Iterator[Row]:
    for session in [session for node in context.system.activity(process_id) for session in node.sessions]:
        if sees_session_of(context, session.role):
            yield (session.process_id, False, None, False, False)


def _certificate(encoded: bytes) -> tuple[str, Decimal, str]:
    """Return (subject, serial number, issuer) of a DER-encoded certificate."""
    certificate = x509.load_der_x509_certificate(encoded)
    subject, issuer = (
        "".join(f"/{part.rfc4514_string()}" for part in name)  # Approximates OpenSSL's format for names.
        for name in (certificate.subject, certificate.issuer)
    )
    return subject, Decimal(certificate.serial_number), issuer


def sees_session_of(context: Context, role: int) -> bool:
    """Check whether the current role may see the activity of sessions of `role`.

    This requires the privileges of that role or of pg_read_all_stats.
    """
    principal = context.principal
    return principal.has_privileges_of(READ_ALL_STATS_ROLE_OID) or principal.has_privileges_of(role)


@rows_of("pg_catalog", "pg_stat_progress_create_index", from_catalog=False)
def _pg_stat_progress_create_index(context: Context) -> Iterator[Row]:
    """Yield the progress of concurrent index builds on all nodes."""
    for job in context.system.jobs():
        if job.kind != "INDEX_BUILD" or job.status not in ("submitted", "processing"):
            continue
        database = context.authority.objects.get(job.database)
        where = job.process_id, job.database, None if database is None else database.name
        if not sees_session_of(context, job.role):
            yield (*where, *[None] * 13)
            continue
        phase = "initializing" if job.status == "submitted" else "building index: scanning table"
        yield (*where, job.table, job.index_oid, job.command, phase, 0, 0, 0, 0, 0, job.rows_total, job.rows_done, 0, 0)


@rows_by_process("pg_catalog", "pg_locks")
def _pg_locks(context: Context, process_id: int) -> Iterator[Row]:
    """Yield the locks of the whole cluster."""
    for lock in context.system.locks(process_id):
        waits_since = None if lock.waits_since is None else lock.waits_since - POSTGRES_EPOCH_US
        yield (
            lock.locktype, lock.database, lock.relation, None, None, None, lock.transactionid, lock.classid, lock.objid,
            lock.objsubid, f"{lock.process_id}/0", lock.process_id, lock.mode, lock.granted, False, waits_since,
        )  # fmt: skip


@rows_of("pg_catalog", "pg_prepared_statements", from_catalog=False)
def _pg_prepared_statements(context: Context) -> Iterator[Row]:
    for statement in context.system.prepared_statements():
        yield (*statement, 0, 0)


@rows_of("pg_catalog", "pg_cursors", from_catalog=False)
def _pg_cursors(context: Context) -> Iterator[Row]:
    yield from context.system.cursors()


def _now(context: Context) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(
        (context.transaction_timestamp + POSTGRES_EPOCH_US) / 1_000_000, datetime.UTC
    )


@rows_of("pg_catalog", "pg_timezone_names", from_catalog=False)
def _pg_timezone_names(context: Context) -> Iterator[Row]:
    now = _now(context)
    for name in sorted(zoneinfo.available_timezones()):
        local = now.astimezone(zoneinfo.ZoneInfo(name))
        offset = local.utcoffset() or datetime.timedelta()
        microseconds = (offset.days * 86_400 + offset.seconds) * 1_000_000
        yield (name, local.tzname(), Interval(0, 0, microseconds), bool(local.dst()))


@rows_of("pg_catalog", "pg_timezone_abbrevs", from_catalog=False)
def _pg_timezone_abbrevs(context: Context) -> Iterator[Row]:
    for name, entry in sorted(abbreviations().items()):
        zone = zone_of_abbreviation(name)
        if zone is not None:
            offset = zone.offset_at(context.transaction_timestamp)
            is_daylight = entry.is_daylight
            if entry.zone is not None:
                is_daylight = bool(_now(context).astimezone(zoneinfo.ZoneInfo(entry.zone)).dst())
            yield (name.upper(), Interval(0, 0, offset * 1_000_000), is_daylight)
