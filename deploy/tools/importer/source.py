"""The only changes that an import makes to the source: a slot, two publications, and temporary slots for snapshots."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager

from deploy.tools.importer.progress import Plan
from deploy.tools.importer.schema import USER_SCHEMAS, Published, Table
from deploy.tools.importer.sessions import (
    LOCK_SECONDS_MAX,
    PREFIX,
    Session,
    column,
    connect_source,
    literal,
    parse_lsn,
    value,
)

SEQUENCES_PER_QUERY = 200
_ACTIONS = {Published.ALL: "insert, update, delete, truncate", Published.INSERTS: "insert, truncate"}


def identify(conninfo: str) -> str:
    """Return the system identifier and database of the source. Raise psycopg.Error if the role may not replicate."""
    with connect_source(conninfo, for_replication=True) as session:
        [(system, _, _, database)] = session.execute("IDENTIFY_SYSTEM").fetchall()
    return f"{system}/{database}"


def publications(plan: Plan) -> list[str]:
    """Return the names of the import's publications."""
    return [f"{plan.name}_{published.value}" for published in _ACTIONS]


def create_slot(source: Session, plan: Plan) -> int:
    """Create the publications and the slot, in place of those of an interrupted attempt. Return the slot's LSN."""
    drop_slot(source, plan)
    for name, (published, actions) in zip(publications(plan), _ACTIONS.items(), strict=True):
        # FOR ALL TABLES would make updates fail on a table that is created later without a key.
        tables = ", ".join(f"ONLY {table.name}" for table in plan.tables if table.published is published)
        source.execute(f"CREATE PUBLICATION {name} {tables and f'FOR TABLE {tables}'} WITH (publish = '{actions}')")
    return parse_lsn(value(source, f"SELECT lsn FROM pg_create_logical_replication_slot('{plan.name}', 'pgoutput')"))


def release_slot(source: Session, plan: Plan) -> int | None:
    """End the session that uses the slot. Return the slot's confirmed LSN, or None if the slot is missing or lost."""
    slot = f"FROM pg_replication_slots WHERE slot_name = '{plan.name}'"
    source.execute(f"SELECT pg_terminate_backend(active_pid, {LOCK_SECONDS_MAX * 1000}) {slot}")
    lsn = value(source, f"SELECT confirmed_flush_lsn {slot} AND wal_status <> 'lost'")
    return None if lsn is None else parse_lsn(lsn)


def drop_slot(source: Session, plan: Plan) -> None:
    """Drop the slot and the publications, if they exist."""
    release_slot(source, plan)
    source.execute(
        f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{plan.name}'"
    )
    source.execute(f"DROP PUBLICATION IF EXISTS {', '.join(publications(plan))}")


def sequence_states(source: Session) -> Iterator[list[tuple[str, int, bool]]]:
    """Yield the name, `last_value` and `is_called` of all sequences, in batches."""
    sequences = f"FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'S' AND {USER_SCHEMAS}"
    oids = column(source, f"SELECT c.oid {sequences}")
    for start in range(0, len(oids), SEQUENCES_PER_QUERY):
        batch = f"{sequences} AND c.oid IN ({', '.join(map(str, oids[start : start + SEQUENCES_PER_QUERY]))})"
        with source.transaction():
            # This locks them. Otherwise an owner could give a name to a view, which would run as the import's role.
            source.execute(f"SELECT pg_sequence_last_value(c.oid) {batch}")
            names = column(source, f"SELECT format('%I.%I', nspname, relname) {batch}")
            reads = [f"SELECT {literal(name)}, last_value, is_called FROM {name}" for name in names]
            states = source.execute(" UNION ALL ".join(reads)).fetchall() if reads else []
        if states:
            yield states


class Snapshot:
    """A read-only transaction of `session` that sees exactly the transactions that commit before `lsn`."""

    def __init__(self, session: Session, lsn: int) -> None:
        self.session = session
        self.lsn = lsn

    @contextmanager
    def reading(self, table: Table) -> Iterator[bool]:
        """Lock a table against DDL, and yield whether the snapshot can still read it.

        It cannot after TRUNCATE or a rewrite, which make a table look empty to older snapshots. The lock is released at
        the end, so that such statements wait only for the table that is being read.
        """
        self.session.execute(f"SAVEPOINT reading; LOCK TABLE ONLY {table.name} IN ACCESS SHARE MODE")
        current_file = f"pg_relation_filenode({literal(table.name)})"
        yield bool(value(self.session, f"SELECT relfilenode = {current_file} FROM pg_class WHERE oid = {table.oid}"))
        self.session.execute("ROLLBACK TO reading; RELEASE reading")


@contextmanager
def take_snapshot(conninfo: str) -> Iterator[Snapshot]:
    """Yield the snapshot of a new temporary slot. PostgreSQL first waits for open transactions that write."""
    session = connect_source(conninfo)
    try:
        with connect_source(conninfo, for_replication=True) as exporter:
            slot = f"{PREFIX}_snapshot_{secrets.token_hex(4)}"
            command = f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT"
            [(_, lsn, name, _)] = exporter.execute(command).fetchall()
            session.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '{name}'")
            exporter.execute(f"DROP_REPLICATION_SLOT {slot}")
        yield Snapshot(session, parse_lsn(lsn))
    finally:
        session.close()
