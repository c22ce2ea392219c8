"""Applies the source's changes to Boreal, exactly once.

Many transactions of the source become one transaction of Boreal, which also stores the position in the stream. Only
their net effect is written: for each table, one DELETE of the old rows and one COPY of the new ones. A row that is
updated a thousand times is thus written once. Unlike a sequence of UPDATEs, this cannot violate a unique index,
and needs no special case for a changed key or an identity column.
"""

from __future__ import annotations

import time
from collections import Counter

import psycopg

from deploy.tools.importer.pgoutput import (
    Begin,
    Change,
    Commit,
    Keepalive,
    Message,
    Relation,
    Stream,
    Truncate,
    Unchanged,
)
from deploy.tools.importer.pgoutput import Values as StreamedValues
from deploy.tools.importer.progress import Position, ProgressStore
from deploy.tools.importer.schema import Column, Published, Table
from deploy.tools.importer.sessions import START_OVER, ImportFailure, Session, computing, error_text, literal

BATCH_CHANGES_MAX = 20_000
BATCH_SECONDS = 0.2
"""How long a change waits for others once the applier has caught up. Before that, only full batches are written."""
IDLE_SAVE_SECONDS = 10.0
"""How often the position is stored while only other tables change, so that the source can discard its WAL."""
KEYS_PER_DELETE = 2000
FOREVER = 1 << 64
"""An LSN that the source never reaches."""
_POLL_SECONDS = 0.02

Row = tuple[str | None, ...]


class RefusedValue(Exception):
    """Boreal has refused a value in a change of `table`. The stream keeps it even if the row is corrected."""

    def __init__(self, table: Table, error: psycopg.Error) -> None:
        super().__init__(f"a changed row of {table.name} cannot be imported: {error_text(error)}")
        self.table = table


class NetChanges:
    """The changes to one table that have not been written yet."""

    def __init__(self, target: Session, table: Table) -> None:
        self._target = target
        self._table = table
        self._key = table.key or tuple(range(len(table.columns)))
        self._key_columns = [table.columns[position] for position in self._key]
        self._deleted: Counter[Row] = Counter()
        self._inserted: dict[Row, list[Row]] = {}  # only a table without a key can have several rows for one

    def add(self, old: StreamedValues | None, new: StreamedValues | None) -> int:
        """Record a change, and return the number of characters that had to be read from Boreal for it."""
        fetched_size = 0

        # An update is a delete and an insert. If the old row is itself still waiting to be inserted, the two cancel
        # out. Otherwise its values are known only in a table without a key, where the whole row serves as one.
        if old is not None:
            key = _known([old[position] for position in self._key])
            if (pending := self._inserted.get(key)) is not None:
                before: Row | None = pending.pop()
                if not pending:
                    del self._inserted[key]
            else:
                self._deleted[key] += 1
                before = None if self._table.key else key

            # The source leaves out large values that an update has not changed. They are taken from the old row.
            if new is not None and Unchanged.VALUE in new:
                if before is None:
                    before = self._fetch(key)
                    fetched_size = sum(len(each or "") for each in before)
                new = [was if now is Unchanged.VALUE else now for was, now in zip(before, new, strict=True)]

        if new is not None:
            row = _known(new)
            self._inserted.setdefault(tuple(row[position] for position in self._key), []).append(row)
        return fetched_size

    def _fetch(self, key: Row) -> Row:
        names = ", ".join(column.quoted for column in self._table.columns)
        query = f"SELECT {names} FROM ONLY {self._table.name} WHERE ({self._key_names()}) = ({self._constants(key)})"
        result = self._target.execute(query).pgresult
        if result is None or result.ntuples != 1:
            raise self._missing_rows()
        values = (result.get_value(0, position) for position in range(result.nfields))
        return tuple(None if each is None else each.decode() for each in values)

    def write(self) -> None:
        """Write the changes in the open transaction. Raise ImportFailure if Boreal lacks a row that has changed."""
        deleted = list(self._deleted.items())
        for start in range(0, len(deleted), KEYS_PER_DELETE):
            keys = deleted[start : start + KEYS_PER_DELETE]
            if self._target.execute(self._delete(keys)).rowcount != sum(count for _, count in keys):
                raise self._missing_rows()
        if self._inserted:
            with computing(self._target), self._target.cursor().copy(self._table.copy_in) as sink:
                for rows in self._inserted.values():
                    for row in rows:
                        sink.write_row(row)

    def _delete(self, keys: list[tuple[Row, int]]) -> str:
        name = self._table.name
        if self._table.key:
            listed = ", ".join(f"({self._constants(key)})" for key, _ in keys)
            # A gateway reads all keys of a plain list in one round trip, but a list of rows is slow to plan.
            values = "VALUES " if len(self._key) > 1 else ""
            return f"DELETE FROM ONLY {name} WHERE ({self._key_names()}) IN ({values}{listed})"
        # Rows are matched as text, since some types have no equality. Of equal rows, only that many are deleted.
        listed = ", ".join(f"(ROW({self._constants(key)})::text, {count})" for key, count in keys)
        return f"""DELETE FROM ONLY {name} WHERE ctid IN (SELECT id FROM (
            SELECT id, copies, row_number() OVER (PARTITION BY image) AS number
            FROM (SELECT ctid, ROW({self._key_names()})::text FROM ONLY {name}) AS stored (id, image)
            JOIN (VALUES {listed}) AS deleted (image, copies) USING (image)) AS matched WHERE number <= copies)"""

    def _key_names(self) -> str:
        return ", ".join(_comparable(each, each.quoted) for each in self._key_columns)

    def _constants(self, key: Row) -> str:
        pairs = zip(key, self._key_columns, strict=True)
        return ", ".join(_comparable(each, f"{literal(text)}::{each.type_name}") for text, each in pairs)

    def _missing_rows(self) -> ImportFailure:
        return ImportFailure(
            f"the source has changed a row of {self._table.name} that Boreal does not have",
            f"Another client may have written to the table in Boreal. {START_OVER}",
        )


def _comparable(column: Column, value: str) -> str:
    return f"ROW({value})::text" if column.is_ambiguous else value


def _known(values: StreamedValues) -> Row:
    """Return the values as a row. Raise ImportFailure if PostgreSQL has left one out."""
    row = tuple(each for each in values if each is not Unchanged.VALUE)
    if len(row) < len(values):  # releases before 14.2 omit an unchanged key that is TOASTed
        raise ImportFailure("the source has sent a row without its key", f"Update PostgreSQL. {START_OVER}")
    return row


class ChangeApplier:
    """Reads the stream from the stored position, and applies it in batches of about `batch_bytes`.

    Attributes:
        applied: The number of changes that this object has applied.
    """

    def __init__(
        self, stream: Stream, target: Session, store: ProgressStore, tables: list[Table], batch_bytes: int
    ) -> None:
        assert store.progress.position is not None
        self._stream, self._target, self._store, self._batch_bytes = stream, target, store, batch_bytes
        self._tables = {table.oid: table for table in tables}
        self._position = self._stored = store.progress.position
        self._received: Position | None = None  # within a transaction of the source
        self._held: Message | None = None
        self._pending: dict[int, NetChanges] = {}
        self._pending_bytes = self._pending_changes = 0
        self._is_open = False
        self._unchecked: set[int] = set()  # the written tables with constraints that COMMIT has yet to check
        self._due = time.monotonic() + IDLE_SAVE_SECONDS
        self.applied = 0

    @property
    def lsn(self) -> int:
        """Return the LSN before which all transactions have been applied."""
        return self._position.lsn

    def apply_until(self, lsn: int, *, seconds_max: float = float("inf")) -> bool:
        """Commit exactly the transactions that commit before `lsn`, and return True.

        Return False after `seconds_max`, at the end of a transaction of the source.

        Raises:
            ImportFailure: A table's columns have changed, or Boreal lacks a row.
            RefusedValue: Boreal does not support a value.
        """
        deadline = time.monotonic() + seconds_max
        poll_seconds = BATCH_SECONDS if lsn == FOREVER else _POLL_SECONDS
        while self._received is not None or (self._position.lsn < lsn and time.monotonic() < deadline):
            message, self._held = self._held or self._stream.receive(poll_seconds), None
            if message is None:
                if self._received is None:  # only a reply shows that the source has passed WAL without changes
                    self._stream.confirm(self._stored.lsn, wants_reply=True)
            elif isinstance(message, Begin) and message.lsn >= lsn:
                self._held, self._position = message, max(self._position, Position(message.lsn))
            else:
                self._handle(message)
            is_full = self._pending_bytes >= self._batch_bytes or self._pending_changes >= BATCH_CHANGES_MAX
            is_due = lsn == FOREVER and self._received is None and time.monotonic() >= self._due
            if is_full or is_due:
                self._write()
        if self._is_open:
            self._write()
        return self._position.lsn >= lsn

    def _handle(self, message: Message) -> None:
        if isinstance(message, Change | Truncate):
            assert self._received is not None
            self._received = Position(self._received.lsn, self._received.changes + 1)
            if self._received > self._position:  # otherwise an earlier process has committed this part
                self._apply(message, self._received.lsn)
                self._position = self._received
        elif isinstance(message, Begin):
            self._received = Position(message.lsn)
        elif isinstance(message, Relation):
            self._check_columns(message)
        elif isinstance(message, Commit) or (isinstance(message, Keepalive) and self._received is None):
            self._received, self._position = None, max(self._position, Position(message.lsn))

    def _apply(self, message: Change | Truncate, lsn: int) -> None:
        oids = (message.oid,) if isinstance(message, Change) else message.oids
        tables = [self._tables[oid] for oid in oids if lsn >= self._store.copied[oid]]
        if not tables:
            return
        self._begin()
        self.applied += 1
        self._pending_changes += 1
        if isinstance(message, Truncate):
            for table in tables:
                self._pending.pop(table.oid, None)
            if self._unchecked.isdisjoint(oids):
                # On the source, the statement has also emptied the referencing tables that are not published.
                self._target.execute(f"TRUNCATE {', '.join(f'ONLY {table.name}' for table in tables)} CASCADE")
            else:  # TRUNCATE refuses a table with pending checks. The cut-over copies the unpublished tables again.
                self._target.execute("; ".join(f"DELETE FROM ONLY {table.name}" for table in tables))
            return
        if message.oid not in self._pending:
            self._pending[message.oid] = NetChanges(self._target, tables[0])
        self._pending_bytes += message.size_bytes + self._pending[message.oid].add(message.old, message.new)

    def _begin(self) -> None:
        if not self._is_open:
            self._store.begin()
            self._target.execute("SET CONSTRAINTS ALL DEFERRED")
            self._is_open, self._due = True, time.monotonic() + BATCH_SECONDS

    def _write(self) -> None:
        """Write the pending changes, and commit them with the position unless a constraint may be violated here."""
        for oid, changes in self._pending.items():
            try:
                changes.write()
            except (psycopg.NotSupportedError, psycopg.DataError) as error:
                raise RefusedValue(self._tables[oid], error) from None
        self._unchecked.update(oid for oid in self._pending if self._tables[oid].has_deferrable)
        self._pending, self._pending_bytes, self._pending_changes = {}, 0, 0
        if self._received is not None and self._unchecked:
            return
        if self._is_open or self._position != self._stored:
            self._begin()
            self._store.update(position=self._position)
            self._target.execute("COMMIT")
            self._stored, self._is_open, self._unchecked = self._position, False, set()
            self._stream.confirm(self._stored.lsn)
        self._due = time.monotonic() + IDLE_SAVE_SECONDS

    def _check_columns(self, relation: Relation) -> None:
        """Raise ImportFailure before changes are applied that have other columns or another key than the copy."""
        table = self._tables.get(relation.oid)
        if table is None:
            raise ImportFailure("a table has been added to the import's publication", START_OVER)
        columns = [(each.name, each.type_oid, each.type_modifier) for each in table.columns]
        has_key = table.published is not Published.ALL or relation.identity >= set(table.key or range(len(columns)))
        if relation.columns != columns or not has_key:
            raise ImportFailure(f"the columns or the key of {table.name} have changed on the source", START_OVER)
