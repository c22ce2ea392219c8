"""Logical decoding: converts journal events to row changes for all change stream endpoints.

This is the only module that knows both representations. The decoder tracks catalog changes, so each row is decoded with
the schema that was current when it was written.

**Published tables** have a change log (`storage.encoding.change_log`), which lists every change in statement order with
the definitions of that time. Their other writes are ignored. The next two paragraphs describe the remaining tables.

**Order.** An event has one write per row, which is the net effect of the transaction on that row. If one row takes over
a unique value from another, a consumer that applies the changes one by one could see a temporary duplicate. In that
case the table's deletes are emitted first. Two rows that swap values are deleted and reinserted.

**Table rewrites.** TRUNCATE and ALTER TABLE give a table new storage, and `Table.generation` distinguishes the two
cases. Rows that were only moved (`WriteKind.MOVED`) produce no changes. If a transaction moved a table's rows and also
changed some, all old rows are emitted as deletes and all new rows as inserts.

**LSNs.** Changes are numbered consecutively from the start of the event. An event has at least twelve bytes per write,
and a write produces at most two changes, so all numbers fall inside the event. Only the old rows of a table that was
both truncated and rewritten have no writes. If the numbers run out for those, one TRUNCATE stands for the rest.

**Parts.** A small event can decode to any size, because it contains neither before-images nor the defaults of added
columns. A part therefore ends by the number and size of its rows. It never ends by time, so that cursors are the same
on every node. A large event is read twice. The first pass only surveys its contents.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain
from typing import Any

import msgspec

from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.stream.changes import Change, Definition, Message, Operation, Part, TableName
from frontend.stream.relations import OMITTED, KeyOnly, PartialRow, Relations, StreamedRelation
from frontend.transaction.temporary import own_versions
from frontend.types.collators import collator_of, equality_key
from journal.event import FIRST_ORDERED_ID, JOURNAL_ONLY, Event, Write, WriteKind
from journal.log.event_log import LocatedEvent
from journal.value_chunks import ChunkAssembler
from storage.before_images import HistoryRemoved, Upcoming, before_images_of, old_versions
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import CatalogObject, KeyPart, decode_object
from storage.encoding import keys
from storage.encoding.change_log import (
    COMPLETE,
    LAST_TABLE,
    NEW_KEY,
    RECORD_PREFIX,
    TABLE_PREFIX,
    ObjectRecord,
    RowRecord,
    TruncateRecord,
    decode_record,
)
from storage.encoding.large_values import MARK, apply_patch, decode_abridged
from storage.encoding.messages import (
    ERASURE_KEY,
    JOBS_STORAGE_ID,
    LOCKS_STORAGE_ID,
    MESSAGES_PREFIX,
    METADATA_KEY,
    PRESENCE_STORAGE_ID,
    RANGES_STORAGE_ID,
    SLOTS_STORAGE_ID,
    decode_message,
)
from storage.mvcc.catalog_history import changed_objects
from storage.view import StorageView

INSERT = int(Operation.INSERT)
UPDATE = int(Operation.UPDATE)
DELETE = int(Operation.DELETE)
TRUNCATE = int(Operation.TRUNCATE)

_WRITE_INSERT = int(WriteKind.INSERT)
_WRITE_UPDATE = int(WriteKind.UPDATE)
_WRITE_DELETE = int(WriteKind.DELETE)
_WRITE_KEY_UPDATE = int(WriteKind.KEY_UPDATE)
_WRITE_MOVED = int(WriteKind.MOVED)

_PREFIX_LENGTH = 6
_SILENT = tuple(
    [
        storage.to_bytes(4, "big")
        for storage in (SLOTS_STORAGE_ID, LOCKS_STORAGE_ID, PRESENCE_STORAGE_ID, JOBS_STORAGE_ID, RANGES_STORAGE_ID)
    ]
)
"""Key prefixes of internal storage. A client's transaction writes there only to end its registration."""
_FIRST_CHANGE = 2
"""Offset of the first change from the event's LSN. The previous event ends at offset 0, and BEGIN is at offset 1."""

CHANGES_PER_PART = 1000
BYTES_PER_PART = 1 << 20
"""A part ends with the change that takes its decoded rows beyond this size."""

ReadParts = Callable[[], Iterator[LocatedEvent]]
"""A function that iterates over all parts of a large event, starting from the first on every call."""


class Decoder:
    """Decodes consecutive journal events into transactions with row changes (`Part` objects), for CDC.

    Args:
        view: A storage view that has applied every event to be decoded.
        commit_ts: Commit timestamp, in microseconds, of the event before the first one to decode. The initial catalogs
            are read at this timestamp.
        before_images: Whether updates include the complete old row. Deletes always do.
        tables: The tables whose changes are needed, by their names at the time of the change, or None for all. Changes
            to other tables may be omitted.
        known: Table metadata from another decoder, for reuse.
        beyond_history: Also decode events older than the oldest timestamp that the storage view can still read. Their
            before-images are None or contain only the primary key, and they use the table schemas as of that timestamp.
            Large values that an update has not changed are `OMITTED`.
            This is for queries, which also get complete rows of any size.
        is_net: Ignore the change log, and report the net effect on the rows of published tables too.
        pause: Called between reads from storage, whose cost is unknown. It may suspend the decoder, as a read may.
    """

    def __init__(
        self,
        view: StorageView,
        commit_ts: int,
        *,
        before_images: bool,
        tables: frozenset[TableName] | None = None,
        known: Relations | None = None,
        beyond_history: bool = False,
        is_net: bool = False,
        pause: Callable[[], None] = lambda: None,
    ) -> None:
        self._view = view
        self._pause = pause
        self._is_net = is_net
        self._part_bytes = 0  # of the rows decoded for the current part
        self._beyond_history = beyond_history
        self._catalogs_ts = 0  # timestamp as of which the current catalogs are valid
        self._relations = Relations(self._catalogs_at(commit_ts), known)
        self._changed_catalogs: Callable[[int], Catalog] | None = None  # set within a transaction that has DDL
        self._old_rows = before_images_of(view)
        self._upcoming: Upcoming = tuple
        self._removed: _RemovedKeys | None = None  # set for an event older than the retention horizon
        self.tables = tables
        self._unwanted = self._unwanted_prefixes()
        self.before_images = before_images

    @property
    def relations(self) -> Relations:
        """Return the tables as of the last decoded event."""
        return self._relations

    def release(self) -> None:
        """Release the storage files held for before-images, because the decoder will be idle for a while."""
        self._old_rows.release()

    def expect(self, upcoming: Upcoming) -> None:
        """Name the events that are being decoded or come next, so that remote before-images are fetched in batches."""
        self._upcoming = self._old_rows.upcoming = upcoming

    def decode(self, located: LocatedEvent) -> Part | None:
        """Decode the next journal event into a transaction with its row changes. Hot path.

        The event must fit in one log record. Use `decode_large` for one that spans several, and if the result is None,
        which means that the rows do not fit in one part.
        """
        self._part_bytes = 0
        event, lsn, end_lsn = located
        node, user, application = event.provenance
        catalogs = self._relations.catalogs
        if self._beyond_history:
            self._note_age(event, lambda: iter((event.writes,)))
        part = Part(event.position, event.commit_ts, event.txid, node, user, application, "", lsn, end_lsn, catalogs)
        if event.catalog_changes:
            survey = _Survey(self._relations, self._next_relations(event, is_whole=True), self._is_net)
            part.catalogs, part.catalogs_before = survey.after.catalogs, catalogs
            survey.add_writes(event.writes)
            self._begin(part, survey)
            if not self._fill(part, survey, event):
                return None
            self._end(survey)
        else:
            # All rows are numbered, so that a cursor means the same to a decoder with other `tables`.
            by_prefix, unwanted = self._relations.by_prefix, self._unwanted
            rows = []
            for write in event.writes:
                relation = by_prefix.get(write[0][:_PREFIX_LENGTH])
                if relation is not None:
                    rows.append((relation, write))
                elif write[0].startswith(JOURNAL_ONLY):
                    part.is_logged = not self._is_net
                elif write[0].startswith(MESSAGES_PREFIX):
                    _note_message(part, write)
                elif write[0].startswith(_SILENT) and (event.txid < FIRST_ORDERED_ID or len(event.writes) == 1):
                    part.is_erasure = write[0] == ERASURE_KEY  # the last write of its transaction
                    part.is_silent = not part.is_erasure
            if unwanted and all(relation.prefix in unwanted for relation, _ in rows):
                rows.clear()
            if part.is_logged or (len(rows) > 1 and any(each.unique or each.has_unique_expression for each, _ in rows)):
                survey = _Survey(self._relations, self._relations, self._is_net)
                survey.add_writes(event.writes)
                if not self._fill(part, survey, event):
                    return None
            else:
                number = lsn + _FIRST_CHANGE
                for relation, write in rows:
                    if self._part_bytes > BYTES_PER_PART:
                        return None
                    if relation.prefix not in unwanted:
                        part.changes.append(self._change(relation, write, event.commit_ts, number))
                    number += 1
        size_bytes, part.row_bytes = end_lsn - lsn, self._part_bytes
        part.size_bytes = size_bytes if size_bytes > self._part_bytes else self._part_bytes
        self._old_rows.advance_past(event)
        return part

    def decode_large(self, read: ReadParts) -> Iterator[Part | None]:
        """Decode one large transaction incrementally, yielding its changes in chunks (`Part`) of bounded size.

        The last chunk is empty and has `more` set to False. None is yielded after each few milliseconds of work without
        output, so that the caller can let the event loop run.

        Args:
            read: Iterates over the event's log records, starting from the first on every call.
        """
        read = _with_whole_values(read)
        parts = read()
        first = last = next(parts)
        event = first.event
        after = self._next_relations(event, is_whole=False) if event.catalog_changes else self._relations
        survey = _Survey(self._relations, after, self._is_net)
        survey.add_writes(event.writes)
        for last in parts:
            yield None
            survey.add_writes(last.event.writes)
        node, user, application = event.provenance
        catalogs = survey.after.catalogs
        lsns = first.lsn, last.end_lsn
        part = Part(
            event.position, event.commit_ts, event.txid, node, user, application, "", *lsns, catalogs, more=True
        )
        if event.catalog_changes:
            part.catalogs_before = self._relations.catalogs
        self._begin(part, survey)

        def writes() -> Iterator[list[Write]]:
            for located in read():
                self._old_rows.upcoming = partial(iter, (located.event,))
                yield located.event.writes

        self._note_age(event, lambda: (located.event.writes for located in read()))
        self._part_bytes = 0
        for change in self._changes(survey, writes, part):
            if change is None:
                yield None
                continue
            if not isinstance(change, Change):
                part.placed.append(change)
                continue
            part.changes.append(change)
            part.size_bytes = self._part_bytes
            if change.operation == TRUNCATE and not change.flags & LAST_TABLE:
                continue  # Tables that reference each other must be truncated together.
            if len(part.changes) >= CHANGES_PER_PART or part.size_bytes > BYTES_PER_PART:
                yield part
                part, self._part_bytes = _following(part, more=True), 0
        yield part
        # Update the state before yielding the last part, because callers do not resume the generator after it.
        self._end(survey)
        self._old_rows.advance_past(last.event)
        self.expect(self._upcoming)
        yield _following(part, more=False)

    # ── Catalogs ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _catalogs_at(self, commit_ts: int) -> Catalogs:
        view = self._view
        self._catalogs_ts = max(commit_ts, view.horizon) if self._beyond_history else commit_ts
        return view.history.catalogs_at(self._catalogs_ts)

    def _next_relations(self, event: Event, *, is_whole: bool) -> Relations:
        """Return the tables after an event that changes the catalog.

        If the event is complete (`is_whole`), apply its own catalog changes, because reloading a large catalog takes
        0.1 s.
        """
        if not is_whole or event.commit_ts <= self._catalogs_ts:
            return Relations(self._catalogs_at(event.commit_ts), self._relations)
        self._catalogs_ts = event.commit_ts
        catalogs = self._relations.catalogs.replace(dict(changed_objects(event)), event.commit_ts)
        return Relations(catalogs, self._relations)

    def _begin(self, part: Part, survey: _Survey) -> None:
        if part.catalogs_before is not None:
            self._changed_catalogs = cache(
                lambda oid: msgspec.structs.replace(part, database=oid, encoded={}).output_catalog
            )
        part.definitions = survey.definitions()
        part.is_logged = survey.has_log
        for write in survey.messages:
            _note_message(part, write)

    def _end(self, survey: _Survey) -> None:
        self._relations, self._changed_catalogs = survey.after, None
        self._unwanted = self._unwanted_prefixes()

    def _output_catalog(self, database: int) -> Catalog:
        """Return `Part.output_catalog` for the transaction that is being decoded."""
        if self._changed_catalogs is not None:
            return self._changed_catalogs(database)
        return self._relations.catalogs.by_database[database]

    def _unwanted_prefixes(self) -> set[bytes]:
        by_prefix, tables = self._relations.by_prefix, self.tables
        if tables is None:
            return set()
        return {prefix for prefix, each in by_prefix.items() if not each.is_among(tables)}

    # ── Rows ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _row(self, relation: StreamedRelation, stored: bytes) -> list[Any]:
        """Decode a row, and add its size to the current part."""
        if self._beyond_history:
            row, size_bytes = relation.decode(stored), len(stored) + relation.extra_bytes
        else:
            row, size_bytes = relation.read(stored, self._output_catalog)
        self._part_bytes += size_bytes
        return row

    def _written_row(self, relation: StreamedRelation, key: bytes, value: bytes, commit_ts: int) -> list[Any]:
        """Decode a row of an event. A patch takes its large values from the row that had `key` before the event."""
        if value < MARK:
            return self._row(relation, value)
        self._pause()
        try:
            return self._row(relation, apply_patch(value, self._old_rows.get(key, commit_ts)))
        except HistoryRemoved:
            if not self._beyond_history:
                raise
        rest, places = decode_abridged(value)
        return PartialRow([OMITTED if at in places else each for at, each in enumerate(self._row(relation, rest))])

    def _change(self, relation: StreamedRelation, write: Write, commit_ts: int, lsn: int) -> Change:
        key, value, kind = write
        after = self._written_row(relation, key, value, commit_ts) if value else None
        if kind in (_WRITE_INSERT, _WRITE_MOVED):
            return Change(lsn, INSERT, relation, None, after)
        if kind == _WRITE_UPDATE and not (self.before_images or relation.is_full):
            return Change(lsn, UPDATE, relation, None, after)
        self._pause()
        try:
            stored = self._old_rows.get(key, commit_ts)
        except HistoryRemoved:
            if not self._beyond_history:
                raise
            if kind == _WRITE_DELETE:
                return Change(lsn, DELETE, relation, self._key_only(relation, key), None)
            return Change(lsn, UPDATE, relation, None, after)
        before = None if stored is None else self._row(relation, stored)
        if kind == _WRITE_DELETE:
            return Change(lsn, DELETE, relation, before, None)
        return Change(lsn, UPDATE if before is not None else INSERT, relation, before, after)

    def _logged_change(
        self, value: bytes, tables: _LoggedTables, commit_ts: int, lsn: int
    ) -> tuple[Change | None, int]:
        """Decode a record of the change log. Return its change, if it has one that is wanted, and the next free LSN."""
        record = decode_record(value)
        if isinstance(record, ObjectRecord):
            tables.define(record)
            return None, lsn
        relation, flags = tables.get(record.table), record.flags
        if flags & NEW_KEY:
            lsn += 1
        if self.tables is not None and not relation.is_among(self.tables):
            return None, lsn + 1
        if isinstance(record, TruncateRecord):
            return Change(lsn, TRUNCATE, relation, None, None, flags), lsn + 1
        if record.old:
            before = self._written_row(relation, record.key, record.old, commit_ts)
            after = self._written_row(relation, record.key, record.new, commit_ts) if record.new else None
            return Change(lsn, UPDATE if record.new else DELETE, relation, before, after, flags), lsn + 1
        # A row filter that existed only within the transaction needs the old row too.
        kind = _WRITE_KEY_UPDATE if record.kind == _WRITE_UPDATE and relation.written_in else record.kind
        change = self._change(relation, (record.key, record.new, kind), commit_ts, lsn)
        return change._replace(flags=flags) if flags else change, lsn + 1

    def _note_age(self, event: Event, read: Callable[[], Iterator[list[Write]]]) -> None:
        self._removed = _RemovedKeys(read) if event.commit_ts <= self._view.horizon else None

    def _key_only(self, relation: StreamedRelation, key: bytes) -> KeyOnly | None:
        """Recover the primary key of a row deleted before the retention horizon, or None if that is impossible."""
        if relation.key_prefix == relation.prefix:
            return relation.key_only(key)
        entry = None if self._removed is None else self._removed.next(relation.key_prefix)
        return None if entry is None else relation.key_only(entry)

    def _fill(self, part: Part, survey: _Survey, event: Event) -> bool:
        """Add all changes of the event to `part`. Return False if they do not fit."""
        for change in self._changes(survey, lambda: iter((event.writes,)), part):
            if isinstance(change, Change):
                if part.size_bytes > BYTES_PER_PART:
                    return False
                part.changes.append(change)
                part.size_bytes = self._part_bytes
            elif change is not None:
                part.placed.append(change)
        return True

    def _changes(
        self, survey: _Survey, read: Callable[[], Iterator[list[Write]]], part: Part
    ) -> Iterator[Change | tuple[int, Message] | None]:
        """Yield an event's changes in an order in which they can be applied, and None before each batch of work.

        If it has a change log, also yield (LSN, message) for its messages.
        """
        commit_ts, lsn = part.commit_ts, part.lsn + _FIRST_CHANGE
        for relation in (truncated := survey.truncated()):
            yield Change(lsn, TRUNCATE, relation, None, None, LAST_TABLE if relation is truncated[-1] else 0)
            lsn += 1
        for relation in survey.replaced:
            reserved_lsn = part.commit_lsn - 2 * survey.row_count - len(survey.replaced)
            reserved_lsn -= len(survey.messages) * survey.has_log
            for stored in self._rows_before(relation, commit_ts):
                if stored is None:
                    yield None
                elif lsn < reserved_lsn:
                    yield Change(lsn, DELETE, relation, self._row(relation, stored), None)
                    lsn += 1
                else:  # A cursor beyond the event would skip later transactions.
                    yield Change(lsn, TRUNCATE, relation, None, None, LAST_TABLE)
                    lsn += 1
                    break
        chosen = survey.chosen()
        removed_first = survey.removed_first(chosen)
        replaced = {relation.prefix for relation in removed_first if self._exchanges(relation, survey, read, commit_ts)}
        if removed_first:
            prefixes = {relation.prefix for relation in removed_first}
            for writes in read():
                yield None
                for key, _, kind in writes:
                    prefix = key[:_PREFIX_LENGTH]
                    if prefix in prefixes and (
                        kind == _WRITE_DELETE or (prefix in replaced and kind in (_WRITE_UPDATE, _WRITE_KEY_UPDATE))
                    ):
                        yield self._change(chosen[prefix], (key, b"", _WRITE_DELETE), commit_ts, lsn)
                        lsn += 1
        else:
            prefixes = set()
        tables = _LoggedTables(survey) if survey.has_log else None
        for writes in read():
            yield None
            for key, value, kind in writes:
                prefix = key[:_PREFIX_LENGTH]
                target = chosen.get(prefix)
                if tables is not None and key.startswith(MESSAGES_PREFIX):
                    if key.startswith(RECORD_PREFIX):
                        change, lsn = self._logged_change(value, tables, commit_ts, lsn)
                        if change is not None:
                            yield change
                    elif prefix not in (JOURNAL_ONLY, METADATA_KEY):
                        yield lsn, _message(value)
                        lsn += 1
                if target is None or target.oid in survey.logged or (kind == _WRITE_DELETE and prefix in prefixes):
                    continue
                if prefix in survey.renewed and not value:
                    continue  # deleted later in the same transaction
                is_new = prefix in survey.renewed or prefix in replaced
                yield self._change(target, (key, value, _WRITE_INSERT if is_new else kind), commit_ts, lsn)
                lsn += 1

    def _rows_before(self, relation: StreamedRelation, commit_ts: int) -> Iterator[bytes | None]:
        """Yield the stored rows that the table had just before the event at `commit_ts`, and None for each batch."""
        view = self._view
        try:
            if commit_ts <= view.horizon:
                raise HistoryRemoved(view.horizon)
            scan = view.store.scan(relation.prefix, keys.successor(relation.prefix), commit_ts - 1)
            while not scan.done:
                with old_versions(commit_ts):
                    rows = scan.fetch(CHANGES_PER_PART)
                self._pause()
                yield None
                yield from [value for _, value in rows]
        except HistoryRemoved:
            if not self._beyond_history:
                raise

    def _exchanges(
        self,
        relation: StreamedRelation,
        survey: _Survey,
        read: Callable[[], Iterator[list[Write]]],
        commit_ts: int,
    ) -> bool:
        """Check whether a new or updated row might take over a unique value from another updated row."""
        if not survey.updates.get(relation.prefix, 0) or commit_ts <= self._view.horizon:
            return False  # changes older than the retention horizon are never applied
        if relation.has_unique_expression or survey.is_large:
            return True
        key_functions = [*map(_key_function, relation.unique_parts)]
        held: dict[Any, bytes] = {}
        taken: list[tuple[Any, bytes]] = []
        for key, value, kind in chain.from_iterable(read()):
            if not value or key[:_PREFIX_LENGTH] != relation.prefix:
                continue
            self._pause()
            try:
                before = self._old_rows.get(key, commit_ts) if kind != _WRITE_INSERT else None
            except HistoryRemoved:  # a storage node knows its horizon before the gateway does
                if self._beyond_history:
                    return False
                raise
            old = None if before is None else relation.read(before, self._output_catalog)[0]
            after = relation.read(value if value < MARK else apply_patch(value, before), self._output_catalog)[0]
            if isinstance(old, PartialRow) or isinstance(after, PartialRow):
                return True
            for place, key_of in enumerate(key_functions):
                if old is not None:
                    held[place, key_of(old)] = key
                taken.append(((place, key_of(after)), key))
        return any(held.get(values, key) != key for values, key in taken)


SUSPENDABLE.add(Decoder.decode, Decoder.decode_large)


def _with_whole_values(read: ReadParts) -> ReadParts:
    def whole() -> Iterator[LocatedEvent]:
        joiner = ChunkAssembler()
        return (located._replace(event=joiner.whole(located.event)) for located in read())

    return whole


class _RemovedKeys:
    """The primary key index entries that an event removes, for tables whose primary key is a separate index.

    There is one entry per deleted row. It does not matter which entry is matched with which row, because the key is all
    that is reported for these rows.
    """

    def __init__(self, read: Callable[[], Iterator[list[Write]]]) -> None:
        self._read = read
        self._entries: dict[bytes, Iterator[bytes]] = {}

    def next(self, prefix: bytes) -> bytes | None:
        """Return the next removed entry of the index with this key prefix, or None if there are no more.

        An entry that the same event reassigns to a new row appears as a `KEY_UPDATE`.
        """
        if prefix not in self._entries:
            self._entries[prefix] = (
                key
                for key, _, kind in chain.from_iterable(self._read())
                if kind in (WriteKind.UNIQUE_DELETE, WriteKind.KEY_UPDATE) and key.startswith(prefix)
            )
        return next(self._entries[prefix], None)


class _LoggedTables:
    """The tables as they were defined at the current record of a change log."""

    def __init__(self, survey: _Survey) -> None:
        self._survey = survey
        self._catalogs = survey.before.catalogs
        self._pending: dict[int, CatalogObject | None] = {}
        self._last: dict[int, StreamedRelation] = {}

    def define(self, record: ObjectRecord) -> None:
        """Apply a change of the catalog."""
        self._pending[record.oid] = decode_object(record.value) if record.value else None

    def get(self, oid: int) -> StreamedRelation:
        """Return the table with this OID."""
        survey = self._survey
        if survey.after is survey.before:
            return survey.before.by_oid[oid]
        if self._pending:
            self._catalogs, self._pending = self._catalogs.replace(self._pending, next(own_versions)), {}
        last = self._last.get(oid)
        catalog = self._catalogs.by_database[last.database if last else self._catalogs.database_of(oid) or 0]
        if last is not None and last.written_in is catalog:
            return last
        relation = self._last[oid] = StreamedRelation(catalog.table(oid), catalog)
        relation.written_in = catalog
        if last is not None and last.checked_in and last.table is relation.table:
            relation.checked_in = (*last.checked_in[:-1], self._catalogs)
        elif oid in survey.overwritten or not _keeps_values(relation, survey.after.by_oid.get(oid)):
            relation.checked_in = (*(last.checked_in if last else ()), self._catalogs)
        return relation


def _keeps_values(earlier: StreamedRelation, final: StreamedRelation | None) -> bool:
    """Check whether the DDL between two versions of a table has removed no rows, columns or attributes."""
    if final is None or (final.prefix, final.ancestors) != (earlier.prefix, earlier.ancestors):
        return False
    pairs = zip(earlier.table.columns, final.table.columns, strict=False)
    return all((old.dropped, old.fields) == (new.dropped, new.fields) for old, new in pairs)


class _Survey:
    """A summary of an event's writes, collected before its changes are emitted.

    Attributes:
        before, after: The tables before and after the event.
        updates: For each table's row key prefix, the number of updates that may have changed a unique value.
        renewed: Key prefixes of new table storage, all of whose rows are emitted as inserts.
        replaced: Old versions of the tables whose rows are all emitted as deletes first. Filled by `truncated`.
        messages: The writes that contain the client's logical messages.
        row_count: The number of writes to rows and to the change log.
        has_log: True if the event has a change log, and the decoder uses it.
        logged: The OIDs of the tables whose changes come from that log.
        overwritten: If the event has DDL, those of them in which the transaction has changed its own rows.
        is_large: True if the event is stored in several parts.
    """

    def __init__(self, before: Relations, after: Relations, is_net: bool) -> None:
        self._is_net = is_net
        self.has_log = False
        self.logged: set[int] = set()
        self.overwritten: set[int] = set()
        self.before = before
        self.after = after
        self.updates: dict[bytes, int] = {}
        self._removals: set[bytes] = set()
        self._additions: set[bytes] = set()
        self._changed: set[bytes] = set()
        self._moved: set[bytes] = set()
        self.replaced: list[StreamedRelation] = []
        self.messages: list[Write] = []
        self.renewed: set[bytes] = set()
        self.is_large = False
        self._looks = self.row_count = 0

    def add_writes(self, writes: Iterable[Write]) -> None:
        """Add the writes of the event, or of its next part, to the summary."""
        self._looks += 1
        self.is_large = self._looks > 1
        known = (self.after.by_prefix, self.before.by_prefix)
        for write in writes:
            key, _, kind = write
            prefix = key[:_PREFIX_LENGTH]
            relation = known[0].get(prefix) or known[1].get(prefix)
            if relation is None:
                if prefix == JOURNAL_ONLY:
                    if not self._is_net:
                        self._add_logged(key, write[1])
                elif key.startswith(MESSAGES_PREFIX):
                    self.messages.append(write)
                continue
            self.row_count += 1
            (self._moved if kind == _WRITE_MOVED else self._changed).add(prefix)
            if kind == _WRITE_INSERT:
                self._additions.add(prefix)
            elif kind == _WRITE_DELETE:
                self._removals.add(prefix)
            elif kind == _WRITE_KEY_UPDATE or relation.moves_silently:
                self.updates[prefix] = self.updates.get(prefix, 0) + 1

    def _add_logged(self, key: bytes, value: bytes) -> None:
        self.has_log = True
        self.row_count += 1
        if key.startswith(TABLE_PREFIX) and value == COMPLETE:
            self.logged.add(int.from_bytes(key[len(TABLE_PREFIX) :]))
        elif self.after is not self.before and key.startswith(RECORD_PREFIX):
            record = decode_record(value)
            if isinstance(record, RowRecord) and record.old:
                self.overwritten.add(record.table)

    def definitions(self) -> list[Definition]:
        """Return the tables that the event created, altered or dropped."""
        if self.after is self.before:
            return []
        old, new = self.before.by_oid, self.after.by_oid
        changed = [
            Definition(relation, False, old.get(oid)) for oid, relation in new.items() if old.get(oid) is not relation
        ]
        return changed + [Definition(relation, True) for oid, relation in old.items() if oid not in new]

    def truncated(self) -> list[StreamedRelation]:
        """Return the tables that TRUNCATE emptied. Also fill `renewed` and `replaced`."""
        found: list[StreamedRelation] = []
        if self.after is self.before:
            return found
        for oid, relation in self.after.by_oid.items():
            old = self.before.by_oid.get(oid)
            if old is relation or oid in self.logged or (old is not None and old.prefix == relation.prefix):
                continue
            is_other = old is not None and old.table.generation != relation.table.generation
            if old is not None and not is_other and relation.prefix not in self._changed:
                continue
            self.renewed.add(relation.prefix)
            if is_other and relation.prefix not in self._moved:
                found.append(relation)
            elif old is not None:
                self.replaced.append(old)
        return found

    def chosen(self) -> dict[bytes, StreamedRelation]:
        """Return the tables whose writes are emitted, by row key prefix.

        This excludes storage whose rows were only moved, and the old storage of rewritten tables.
        """
        if self.after is self.before:
            return self.after.by_prefix
        old = {
            relation.prefix: relation for oid, relation in self.before.by_oid.items() if oid not in self.after.by_oid
        }
        for oid, relation in self.after.by_oid.items():
            before = self.before.by_oid.get(oid)
            if relation.prefix in self.renewed or (before is not None and before.prefix == relation.prefix):
                old[relation.prefix] = relation
        return old

    def removed_first(self, chosen: dict[bytes, StreamedRelation]) -> list[StreamedRelation]:
        """Return the tables whose deletes must be emitted first.

        These have unique keys, and the event has writes to them that could pass a unique value from one row to another.
        """
        found = []
        for prefix in self._changed - self.renewed:
            relation = chosen.get(prefix)
            if (
                relation is None
                or relation.oid in self.logged
                or not (relation.unique or relation.has_unique_expression)
            ):
                continue
            updates = self.updates.get(prefix, 0)
            if updates + (prefix in self._removals) + (prefix in self._additions) > 1:
                found.append(relation)
        return found


def _following(part: Part, *, more: bool) -> Part:
    """Return an empty next part of the same transaction."""
    return msgspec.structs.replace(
        part, number=part.number + 1, more=more, changes=[], definitions=[], messages=[], size_bytes=0, encoded={},
        parts={}, placed=[],
    )  # fmt: skip


def _key_function(parts: Sequence[KeyPart]) -> Callable[[list[Any]], Any]:
    """Return a function of a row whose results are equal if rows conflict in a unique key, as 'a' and 'A' may."""
    columns = [(part.number - 1, equality_key(part.type, collator_of(part.locale)) or _comparable) for part in parts]
    return lambda row: tuple([None if row[place] is None else key(row[place]) for place, key in columns])


def _comparable(value: Any) -> Any:
    """Return a hashable form of `value` that preserves equality."""
    return tuple([_comparable(item) for item in value]) if isinstance(value, list) else value


def _note_message(part: Part, write: Write) -> None:
    key, value, _ = write
    if key == METADATA_KEY:
        part.metadata = value.decode()
    else:
        part.messages.append(_message(value))


def _message(value: bytes) -> Message:
    stored = decode_message(value)
    return Message(stored.prefix, stored.content, stored.database, stored.is_transactional)
