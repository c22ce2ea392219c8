"""The sys.journal table: the journal's row changes, with the author and commit time of each.

    conditions ──▶ range of positions ──▶ event log records ──▶ Decoder ──▶ rows, in short time slices

An event is skipped without being decoded if its bytes do not contain the key prefix of any requested table. For
newest-first order, the log is split into chunks, each of which is read forward and then reversed. The chunks grow as
long as they fit the memory limit.

Rows are decoded with the schema that was current when they were written, as far back as the storage view retains it.
Older changes have no before-images, and list the large values that an update has not changed under "__omitted".
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Generator, Iterator
from functools import partial
from itertools import takewhile
from time import perf_counter
from typing import Any, NamedTuple

from frontend.access.privileges import readable_columns
from frontend.errors import SqlError
from frontend.evaluation.context import Context, output_context
from frontend.evaluation.system_information import JournalColumn, JournalRange
from frontend.sql.functions.json.json_construction import json_string, to_json_text, to_jsonb_text
from frontend.stream.changes import Change, Operation, Part, Row
from frontend.stream.decoder import Decoder
from frontend.stream.relations import OMITTED, KeyOnly, PartialRow, Relations, StreamedRelation
from frontend.types import oids
from frontend.types.datetime import UNIX_EPOCH_MICROSECONDS
from frontend.types.json_types import key_order
from journal.event import Event, WriteKind, decode_event, decode_event_head
from journal.log.event_log import LocatedEvent, LocatedRecord, RecordBoundary
from journal.log.event_records import EVENT_PREFIX_BYTES, KIND_EVENTS, bodies_of
from journal.value_chunks import ChunkAssembler
from storage.catalog.differences import differences
from storage.catalog.objects import Index, Table
from storage.encoding import keys
from storage.encoding.messages import MESSAGES_PREFIX
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.view import StorageView

SLICE_SECONDS = 0.001
ROWS_MAX = 500
"""Maximum number of rows in a batch."""
PREFIXES_MAX = 8
"""With more tables than this, searching an event for their key prefixes is slower than decoding it."""
WRITES_MAX = 500
"""Events with more writes than this are decoded incrementally."""
CHUNK_MIN, CHUNK_MAX = 16, 1024
"""Initial and maximum number of positions in a chunk of a newest-first scan."""
CHUNK_BYTES_MAX = 4 << 20

OPERATIONS = ("insert", "update", "delete", "truncate")

_MOVED = int(WriteKind.MOVED)

ReadRecords = Callable[[int, RecordBoundary | None], list[LocatedRecord]]
"""A function that reads the next event log records from a position or a `RecordBoundary`.

It returns [] at the end of the log.
"""


def _removed(position: int) -> SqlError:
    """Build the error (55000) for an event that retention removed while it was being read."""
    return SqlError(
        "55000", f"position {position} was removed from the journal while it was read", hint="Retry the query."
    )


Members = tuple[tuple[int, str, int], ...]
"""(index in the row, JSON-encoded column name, type OID) for each column, in jsonb key order."""


class _Shown(NamedTuple):
    """The columns of a table that the role may read.

    `key` holds the primary key columns. It is empty if the table has no primary key or the role may not read all of
    them.
    """

    columns: Members
    key: Members


class JournalScan:
    """One scan of sys.journal.

    Args:
        view: A storage view that has applied all events up to the last position to be read.
        read: Reads records from the event log.
        context: Supplies the role for privilege checks and the settings for formatting values.
        columns: The `JournalColumn` values that the query needs.
    """

    def __init__(
        self, view: StorageView, read: ReadRecords, context: Context, wanted: JournalRange, columns: frozenset[int]
    ) -> None:
        self._view = view
        self._read = read
        self._context = context
        self._wanted = wanted
        self._columns = columns
        self._principal = context.principal
        self._shown: dict[StreamedRelation, _Shown | None] = {}
        self._relations: Relations | None = None
        self._looked_at: Relations | None = None
        self._prefixes: frozenset[bytes] = frozenset()

    def batches(self, first: int, last: int, *, is_reversed: bool) -> Iterator[list[tuple[Any, ...]]]:
        """Yield batches of rows for the positions `first` to `last`, inclusive. A batch may be empty."""
        rows = self._backwards(first, last) if is_reversed else self._forwards(first, last)
        batch: list[tuple[Any, ...]] = []
        end = perf_counter() + SLICE_SECONDS
        for row in rows:
            if row is not None:
                batch.append(row)
            if perf_counter() > end or len(batch) >= ROWS_MAX:
                yield batch
                batch = []
                end = perf_counter() + SLICE_SECONDS
        yield batch

    # ── Transactions ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _forwards(self, first: int, last: int) -> Iterator[tuple[Any, ...] | None]:
        for part in self._parts(first, last):
            yield from (None,) if part is None else self._rows(part)

    def _backwards(self, first: int, last: int) -> Iterator[tuple[Any, ...] | None]:
        size = CHUNK_MIN
        while last >= first:
            begin = max(first, last - size + 1)
            if begin == last:
                yield from self._forwards(last, last)
            else:
                parts = yield from self._read_chunk(begin, last)
                if parts is None:
                    size = max(size // 4, 1)
                    continue
                for part in reversed(parts):
                    yield from self._rows(part)
            last = begin - 1
            size = min(size * 4, CHUNK_MAX)

    def _read_chunk(self, first: int, last: int) -> Generator[None, None, list[Part] | None]:
        """Decode the transactions at positions `first` to `last`. Return None if they are too large to buffer."""
        parts: list[Part] = []
        size_bytes = 0
        for part in self._parts(first, last):
            yield None
            if part is not None:
                size_bytes += part.size_bytes
                if part.more or size_bytes > CHUNK_BYTES_MAX:
                    return None
                parts.append(part)
        return parts

    def _parts(self, first: int, last: int) -> Iterator[Part | None]:
        """Yield the decoded transactions in the range that may be relevant, and None after work without output."""
        decoder: Decoder | None = None
        done = first - 1
        before: RecordBoundary | None = None
        batch: list[LocatedRecord] = []

        # The decoder looks ahead at these events, to fetch their before-images from storage nodes in batches.
        def upcoming() -> Iterator[Event]:
            events = (each.event for found in batch if found.last >= done for each in found.events())
            return takewhile(lambda event: event.position <= last, events)

        # A log record holds consecutive events, or one part of a large event. Its `term` is the first position. Records
        # can begin before the range, and `done` also skips the later parts of a large event.
        for found in self._records(first, None, batch):
            record, lsn = found.record, found.place.lsn - len(found.record.payload)
            position = record.term
            for own, body in bodies_of("event log", record):
                end = lsn + EVENT_PREFIX_BYTES + len(body)
                if done < position <= last:
                    done = position
                    if decoder is None:
                        decoder = self._decoder(decode_event_head(body).commit_ts - 1)
                        decoder.expect(upcoming)

                    # Most events are ruled out by their bytes. A large one may reach a requested table in any part.
                    self._update_prefixes(decoder.relations)
                    concerns = self._concerns(body)
                    if record.kind != KIND_EVENTS and not concerns:
                        concerns = yield from self._concerns_later(position, before)
                    if concerns:
                        # A small event is decoded in one step. Any other is read again from the record before it, and
                        # decoded in parts.
                        event = decode_event(body, b"", own)
                        part = None
                        if not event.more and len(event.writes) <= WRITES_MAX:
                            event = self._reduced(event, bool(event.catalog_changes))
                            part = decoder.decode(LocatedEvent(event, lsn, end))
                        if part is None:
                            yield from decoder.decode_large(partial(self._parts_of, position, before))
                        else:
                            yield part
                        self._relations = decoder.relations
                    else:
                        yield None
                lsn = end
                position += 1
            before = found.place
            if done >= last:
                return

    def _records(
        self, position: int, place: RecordBoundary | None, batch: list[LocatedRecord] | None = None
    ) -> Iterator[LocatedRecord]:
        """Yield the records from `position` or `place` on, and keep the ones that were read last in `batch`."""
        while found := self._read(position, place):
            if batch is not None:
                batch[:] = found
            yield from found
            place = found[-1].place

    def _parts_of(self, position: int, before: RecordBoundary | None) -> Iterator[LocatedEvent]:
        """Yield the parts of the large event at `position`, starting from the first."""
        changes_tables = False  # known from the first part
        next_part = 0
        joiner = ChunkAssembler()
        for found in self._records(position, before):
            record, lsn = found.record, found.place.lsn - len(found.record.payload)
            if record.term > position:
                break
            for place, (own, body) in enumerate(bodies_of("event log", record)):
                end = lsn + EVENT_PREFIX_BYTES + len(body)
                if record.kind != KIND_EVENTS or record.term + place == position:
                    event = decode_event(body, b"", own)
                    if event.position != position:
                        break
                    if event.part != next_part:
                        raise _removed(position)
                    next_part += 1
                    changes_tables = changes_tables or bool(event.catalog_changes)
                    yield LocatedEvent(self._reduced(joiner.whole(event), changes_tables), lsn, end)
                    if not event.more:
                        return
                lsn = end
        raise _removed(position)

    def _decoder(self, commit_ts: int) -> Decoder:
        images = JournalColumn.BEFORE in self._columns
        return Decoder(
            self._view, commit_ts, before_images=images, known=self._relations, beyond_history=True, is_net=True
        )

    # ── Filtering ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _update_prefixes(self, relations: Relations) -> None:
        """Recompute the key prefixes of the requested tables if the set of tables has changed."""
        if relations is not self._looked_at:
            self._looked_at = relations
            self._prefixes = frozenset(
                [each.prefix for each in relations.by_oid.values() if self._visible_columns(each) is not None]
            )

    def _concerns(self, body: bytes) -> bool:
        """Check whether an encoded event part may contain rows of a requested table or a catalog change."""
        prefixes = self._prefixes
        return len(prefixes) > PREFIXES_MAX or CATALOG_PREFIX in body or any(prefix in body for prefix in prefixes)

    def _concerns_later(self, position: int, before: RecordBoundary | None) -> Generator[None, None, bool]:
        """Apply `_concerns` to all parts of a large event, yielding after each record."""
        for found in self._records(position, before):
            yield None
            if found.record.term == position:
                if self._concerns(found.record.payload):
                    return True
                if found.is_complete:
                    break
        return False

    def _reduced(self, event: Event, changes_tables: bool) -> Event:
        """Remove the writes that need not be decoded from `event`, and return it.

        Writes to other tables are kept if the query needs LSNs, because the LSN of a change depends on all writes
        before it.
        """
        if event.commit_ts <= self._view.horizon:
            # Beyond the retention horizon, the rewrite that moved these rows is no longer known.
            event.writes = [write for write in event.writes if write[2] != _MOVED]
        if JournalColumn.LSN not in self._columns and not changes_tables:
            length, prefixes = keys.PREFIX_LENGTH, self._prefixes
            event.writes = [
                write for write in event.writes if write[0][:length] in prefixes or write[0].startswith(MESSAGES_PREFIX)
            ]
        return event

    def _visible_columns(self, relation: StreamedRelation) -> _Shown | None:
        """Return the visible columns of a table, or None if it is not requested or not readable."""
        if relation not in self._shown:
            wanted = self._wanted
            is_wanted = (wanted.tables is None or relation.name in wanted.tables) and (
                wanted.schemas is None or relation.schema in wanted.schemas
            )
            self._shown[relation] = self._permitted(relation) if is_wanted else None
        return self._shown[relation]

    def _permitted(self, relation: StreamedRelation) -> _Shown | None:
        """Return the columns that the role may read, or None if there are none or the table is in another database.

        The role's current privileges apply, even to old changes.
        """
        if relation.database != self._principal.catalog.database_oid:
            return None
        numbers = readable_columns(self._principal, relation.oid, [column.number for column in relation.columns])
        if not numbers and not self._principal.is_superuser:
            return None
        key = relation.key_columns
        is_whole = set(key) <= set(numbers)
        return _Shown(members(relation.table, numbers), members(relation.table, key) if is_whole else ())

    # ── Rows ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _rows(self, part: Part) -> Iterator[tuple[Any, ...] | None]:
        lsns = self._wanted.lsns
        committed_at = part.commit_ts + UNIX_EPOCH_MICROSECONDS
        metadata = part.metadata or None
        if not part.changes:
            return
        context = output_context(self._context, part.of(self._principal.catalog.database_oid).output_catalog)
        for change in part.changes:
            relation = change.relation
            shown = self._visible_columns(relation)
            if shown is None or not lsns[0] <= change.lsn <= lsns[1]:
                yield None
                continue
            yield (
                part.position,
                change.lsn,
                committed_at,
                part.txid,
                part.node,
                part.user,
                part.application,
                metadata,
                relation.schema,
                relation.name,
                OPERATIONS[change.operation],
                *self._documents(change, shown, context),
            )

    def _documents(self, change: Change, shown: _Shown, context: Context) -> tuple[str | None, str | None, str | None]:
        """Return the jsonb values of the columns (key, before, after). Those not needed or not known are None."""
        columns = self._columns
        after, before = change.after, change.before
        row = after if change.operation != Operation.DELETE else before
        includes_before = JournalColumn.BEFORE in columns and not isinstance(before, KeyOnly)
        return (
            jsonb_object(row, shown.key, context) if JournalColumn.KEY in columns and shown.key else None,
            jsonb_object(before, shown.columns, context) if includes_before else None,
            jsonb_object(after, shown.columns, context) if JournalColumn.AFTER in columns else None,
        )


class SchemaChangeScan(JournalScan):
    """One scan of sys.schema_changes. A role sees the objects that it owns, or owned when they were dropped."""

    def _visible_columns(self, relation: StreamedRelation) -> None:
        return None

    def _reduced(self, event: Event, changes_tables: bool) -> Event:
        event.writes = [write for write in event.writes if write[0].startswith((CATALOG_PREFIX, MESSAGES_PREFIX))]
        return event

    def _rows(self, part: Part) -> Iterator[tuple[Any, ...] | None]:
        principal = self._principal
        part = part.of(principal.catalog.database_oid)
        if part.number or part.catalogs_before is None or not part.catalog_before.objects:
            return
        objects = part.output_catalog.objects
        commit = part.position, part.commit_lsn, part.commit_ts + UNIX_EPOCH_MICROSECONDS, part.txid
        author = part.node, part.user, part.application, part.metadata or None
        for operation, item in differences(part.catalog_before, part.catalog):
            if principal.reads_all_history or principal.owns(objects[item.table] if isinstance(item, Index) else item):
                schema = objects.get(getattr(item, "schema", 0))
                yield (*commit, *author, schema and schema.name, item.name, operation, item.kind_name)


def members(table: Table, numbers: Collection[int]) -> Members:
    """Return (index in the row, JSON key text, type) for the columns with these attribute numbers.

    The entries are in jsonb key order. `jsonb_object` uses them to format rows.
    """
    columns = [column for column in table.columns if column.number in numbers]
    return tuple(
        [
            (column.number - 1, json_string(column.name) + ": ", column.type)
            for column in sorted(columns, key=lambda column: key_order(column.name))
        ]
    )


def jsonb_object(row: Row | None, members: Members, context: Context) -> str | None:
    """Format the given columns of `row` as the text of a jsonb object. Return None if `row` is None."""
    if row is None:
        return None
    if isinstance(row, PartialRow) and (names := [_name(each) for each in members if row[each[0]] is OMITTED]):
        present = [each for each in members if row[each[0]] is not OMITTED and _name(each) != "__omitted"]
        present.append((len(row), '"__omitted": ', oids.TEXTARRAY))
        row, members = [*row, names], tuple(sorted(present, key=lambda each: key_order(_name(each))))
    return "{" + ", ".join([name + _jsonb_text(row[place], oid, context) for place, name, oid in members]) + "}"


def _name(member: tuple[int, str, int]) -> str:
    return str(json.loads(member[1].removesuffix(": ")))


def _jsonb_text(value: Any, oid: int, context: Context) -> str:
    try:
        return to_jsonb_text(value, oid, context)
    except SqlError as error:
        if not error.sqlstate.startswith("22"):
            raise
        return json_string(to_json_text(value, oid, context))  # json allows more than jsonb, such as "\u0000".
