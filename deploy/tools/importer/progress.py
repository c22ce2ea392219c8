"""Keeps the progress of an import in Boreal, where it commits together with the work that it describes.

A process *claims* the import by storing its own token. Each of its transactions begins with an update that matches only
that token. Therefore the newest process takes over, and an older one, or a COMMIT that a killed one had sent, cannot
write after the newest one has read the progress.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import msgspec
from msgspec import Struct
from psycopg.errors import InvalidSchemaName, UndefinedTable

from deploy.tools.importer.rows import disable_event_triggers
from deploy.tools.importer.schema import Definition, Table
from deploy.tools.importer.sessions import PREFIX, Session, literal, value

_SCHEMA = f"""
CREATE SCHEMA {PREFIX};
CREATE TABLE {PREFIX}.plan (plan text);
CREATE TABLE {PREFIX}.progress (id int PRIMARY KEY, token text, progress text);
CREATE TABLE {PREFIX}.copied (table_oid int8 PRIMARY KEY, lsn int8);
ALTER TABLE {PREFIX}.plan ENABLE ROW LEVEL SECURITY;
ALTER TABLE {PREFIX}.progress ENABLE ROW LEVEL SECURITY;
ALTER TABLE {PREFIX}.copied ENABLE ROW LEVEL SECURITY;
"""
"""The plan contains SQL that a superuser runs. Row-level security keeps out the members of pg_write_all_data."""


class Replaced(Exception):
    """Another process has claimed, finished or aborted the import."""


class Plan(Struct, frozen=True):
    """What the check has decided. It never changes.

    Attributes:
        name: The name of the slot, and the start of the names of the publications.
        source: The system identifier of the source, and the name of its database.
        digests: The title and digest of each definition on the source, including those that were skipped.
        source_tables: All tables of the source.
        skipped: The OIDs of the tables that Boreal does not support.
        left_out: The titles of the definitions that Boreal does not support.
        steps: The definitions to create after the copy, in order.
        views: The materialized views, as in `Definition.name`, each after those that it reads.
        triggers: The statements that enable the triggers which are disabled until the cut-over.
    """

    name: str
    source: str
    digests: frozenset[tuple[str, str]]
    source_tables: list[Table]
    skipped: frozenset[int]
    left_out: frozenset[str]
    steps: list[Definition]
    views: list[str]
    triggers: list[str]

    @property
    def tables(self) -> list[Table]:
        """Return the tables to import."""
        return [table for table in self.source_tables if table.oid not in self.skipped]


class Position(NamedTuple):
    """A place in the stream: after all transactions that commit before `lsn`, and `changes` of the one at `lsn`."""

    lsn: int
    changes: int = 0


class Progress(Struct, frozen=True):
    """How far the import has come.

    Attributes:
        position: The end of the applied changes, or None until the slot exists.
        steps: The number of `Plan.steps` that are done. The next one may be done too.
        is_rehearsed: Whether the slow parts of the cut-over have been tried, and the tables compared.
        cut_over_us: The timestamp of Boreal's snapshot at the cut-over, or 0 before it.
    """

    position: Position | None = None
    steps: int = 0
    is_rehearsed: bool = False
    cut_over_us: int = 0


def exists(target: Session) -> bool:
    """Check whether the database has an import."""
    # The plan contains SQL, so one that an ordinary role has planted must not count.
    owner = f"SELECT rolsuper FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner WHERE nspname = '{PREFIX}'"
    return bool(value(target, owner))


def create_tables(target: Session) -> None:
    """Create the empty tables. Call this before the source's default privileges are created, which would apply."""
    target.execute(_SCHEMA)


def store_plan(target: Session, plan: Plan, token: str) -> None:
    """Store a new import, in the caller's transaction."""
    with target.cursor().copy(f"COPY {PREFIX}.plan FROM STDIN") as sink:
        sink.write_row([msgspec.json.encode(plan).decode()])
    target.execute(f"INSERT INTO {PREFIX}.progress VALUES (1, {literal(token)}, '{{}}')")


def read_plan(target: Session) -> Plan:
    """Return the plan of the database's import."""
    return msgspec.json.decode(value(target, f"SELECT plan FROM {PREFIX}.plan"), type=Plan)


def claim(target: Session, token: str) -> None:
    """Take the import over, after the transaction that another process may be running."""
    target.execute(f"UPDATE {PREFIX}.progress SET token = {literal(token)}")


class ProgressStore:
    """The stored progress of the import that `token` has claimed. All methods raise Replaced if it has lost the claim.

    After any error, the attributes may be ahead of Boreal, and the caller must open a new store.

    Attributes:
        copied: For each table whose copy is complete, the LSN of its snapshot. Earlier commits are in the copy.
    """

    def __init__(self, target: Session, token: str) -> None:
        self._target = target
        self._token = token
        with self.transaction():
            stored = value(target, f"SELECT progress FROM {PREFIX}.progress")
            self.progress = msgspec.json.decode(stored, type=Progress)
            self.copied: dict[int, int] = dict(target.execute(f"SELECT table_oid, lsn FROM {PREFIX}.copied").fetchall())

    def begin(self) -> None:
        """Begin a transaction that no other process of the import can run concurrently with."""
        self._target.execute("BEGIN")
        fence = f"UPDATE {PREFIX}.progress SET token = token WHERE id = 1 AND token = {literal(self._token)}"
        try:
            if not self._target.execute(fence).rowcount:
                raise Replaced
        except UndefinedTable, InvalidSchemaName:
            raise Replaced from None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Call `begin`, and commit at the end. After an error, the caller must close the session."""
        self.begin()
        yield
        self._target.execute("COMMIT")

    def update(self, **fields: object) -> None:
        """Change fields of `progress`, in the open transaction."""
        self.progress = msgspec.structs.replace(self.progress, **fields)
        stored = literal(msgspec.json.encode(self.progress).decode())
        self._target.execute(f"UPDATE {PREFIX}.progress SET progress = {stored} WHERE id = 1")

    def save(self, **fields: object) -> None:
        """Change fields of `progress`, in a transaction of their own."""
        with self.transaction():
            self.update(**fields)

    def set_copied(self, table: Table, lsn: int | None) -> None:
        """Record the LSN of a table's complete copy, or None while it is incomplete, in the open transaction."""
        if self.copied.pop(table.oid, None) is not None:
            self._target.execute(f"DELETE FROM {PREFIX}.copied WHERE table_oid = {table.oid}")
        if lsn is not None:
            self._target.execute(f"INSERT INTO {PREFIX}.copied VALUES ({table.oid}, {lsn})")
            self.copied[table.oid] = lsn

    def drop(self) -> None:
        """Remove the import from the database."""
        with self.transaction():
            enabling = disable_event_triggers(self._target)
            self._target.execute("; ".join([f"DROP SCHEMA {PREFIX} CASCADE", *enabling]))
