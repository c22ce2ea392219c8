"""Events to row changes: the only place that knows both, used by every door.

The decoder carries the catalogs along, so that each row is read by the schema of its own time.

**Order.** An event has one write for each row: what is left of everything that the transaction did to it. Who applies these one by one may meet two
rows with the same unique value, when one takes over what another had. Then the removals of that table come first. Two rows that exchange values are
removed and inserted again.

**Rows in a new storage.** TRUNCATE and ALTER TABLE give a table a new storage (`Table.generation` tells them apart). Rows that were only moved
(`WriteKind.MOVED`) are no changes. Where a transaction has moved rows and changed some, all are removed as they were, and inserted as they are.

**Numbers.** Changes are numbered from the event's first byte on. An event has at least twelve bytes for each write, and no write makes more than two
changes, so all fit.

Large events are read twice: first only to see what is in them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

import msgspec

from frontend.stream.changes import Change, Definition, Message, Operation, Part, TableName
from frontend.stream.relations import KeyOnly, Relations, StreamedRelation
from journal.event import Event, Write, WriteKind
from journal.log.event_log import Located
from journal.value_chunks import Joiner
from storage.before_images import BeforeImages, HistoryRemoved
from storage.catalog.databases import Catalogs
from storage.encoding import keys
from storage.encoding.messages import (
    JOBS_STORAGE_ID,
    LOCKS_STORAGE_ID,
    MESSAGES_PREFIX,
    METADATA_KEY,
    PRESENCE_STORAGE_ID,
    SLOTS_STORAGE_ID,
    decode_message,
)
from storage.view import View, changed_objects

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
        for storage in (SLOTS_STORAGE_ID, LOCKS_STORAGE_ID, PRESENCE_STORAGE_ID, JOBS_STORAGE_ID)
    ]
)
"""Storages whose transactions do nothing else."""
_FIRST_CHANGE = 2
"""Behind an event's LSN: there stands BEGIN, and the event before ends at the LSN itself."""

CHANGES_PER_PART = 1000

ReadParts = Callable[[], Iterator[Located]]
"""Reads all parts of a large event, from the first one on."""


class Decoder:
    """Decodes the events behind a position, in order.

    Args:
        view: has applied all events that are decoded here.
        commit_ts: of the last event that is not decoded here: its catalogs are the first ones (µs).
        before_images: whether updates come with the whole row before. Deletes always do.
        tables: the only ones whose changes somebody wants, by their names at the time; None: all. Others' changes may be left out.
        known: tables that another decoder has had.
        beyond_history: go on where the view has forgotten what rows and tables were. Rows before are None then, or `KeyOnly`, and tables are told
            as they were when it begins to know them.
    """

    def __init__(
        self,
        view: View,
        commit_ts: int,
        *,
        before_images: bool,
        tables: frozenset[TableName] | None = None,
        known: Relations | None = None,
        beyond_history: bool = False,
    ) -> None:
        self._view = view
        self._beyond_history = beyond_history
        self._catalogs_ts = 0  # the moment at which the catalogs were so
        self._relations = Relations(self._catalogs_at(commit_ts), known)
        self._past = BeforeImages(view)
        self._removed: _RemovedKeys | None = None  # of an event from before the view's horizon
        self.tables = tables
        self._by_prefix = self._wanted()
        self.before_images = before_images

    @property
    def relations(self) -> Relations:
        """The tables as the last event left them."""
        return self._relations

    def release(self) -> None:
        """Nothing follows for a while: hold no files."""
        self._past.release()

    def decode(self, located: Located) -> Part:
        """A whole event that came in one part. HOT."""
        event, lsn, end_lsn = located
        node, user, application = event.provenance
        catalogs = self._relations.catalogs
        if self._beyond_history:
            self._note_age(event, lambda: iter((event.writes,)))
        part = Part(event.position, event.commit_ts, event.txid, node, user, application, "", lsn, end_lsn, catalogs)
        if event.catalog_changes:
            survey = _Survey(self._relations, self._next_relations(event, is_whole=True))
            part.catalogs, part.catalogs_before = survey.after.catalogs, catalogs
            survey.look(event.writes)
            self._begin(part, survey)
            part.changes = self._all_changes(survey, event, lsn)
            self._end(survey)
        else:
            by_prefix = self._by_prefix
            rows = []
            for write in event.writes:
                relation = by_prefix.get(write[0][:_PREFIX_LENGTH])
                if relation is not None:
                    rows.append((relation, write))
                elif write[0].startswith(MESSAGES_PREFIX):
                    _note_message(part, write)
                elif write[0].startswith(_SILENT):
                    part.is_silent = True
            if len(rows) > 1 and any(relation.unique or relation.has_unique_expression for relation, _ in rows):
                survey = _Survey(self._relations, self._relations)
                survey.look(event.writes)
                part.changes = self._all_changes(survey, event, lsn)
            else:
                number = lsn + _FIRST_CHANGE
                part.changes = [
                    self._change(relation, write, event.commit_ts, number + place)
                    for place, (relation, write) in enumerate(rows)
                ]
        self._past.passed(event)
        return part

    def decode_large(self, read: ReadParts) -> Iterator[Part | None]:
        """A large event, in parts of bounded size; the last one is empty. None: there is nothing to tell yet, and some milliseconds are over."""
        read = _with_whole_values(read)
        parts = read()
        first = last = next(parts)
        event = first.event
        survey = _Survey(
            self._relations, self._next_relations(event, is_whole=False) if event.catalog_changes else self._relations
        )
        survey.look(event.writes)
        for last in parts:
            yield None
            survey.look(last.event.writes)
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
            return (located.event.writes for located in read())

        self._note_age(event, writes)
        for change in self._changes(survey, writes, event.commit_ts, first.lsn):
            if change is None:
                yield None
                continue
            part.changes.append(change)
            if len(part.changes) >= CHANGES_PER_PART:
                yield part
                part = _following(part, more=True)
        yield part
        # Before the last part: nobody asks for anything behind it.
        self._end(survey)
        self._past.passed(last.event)
        yield _following(part, more=False)

    # ── the catalogs ───────────────────────────────────────────────────────────────────────────────────────────────

    def _catalogs_at(self, commit_ts: int) -> Catalogs:
        view = self._view
        self._catalogs_ts = max(commit_ts, view.horizon) if self._beyond_history else commit_ts
        return view.catalogs_at(self._catalogs_ts)

    def _next_relations(self, event: Event, *, is_whole: bool) -> Relations:
        """The tables as an event leaves them that changes some. A whole event says by itself what it has changed: to load all there was takes 0.1 s where there is much."""
        if not is_whole or event.commit_ts <= self._catalogs_ts:
            return Relations(self._catalogs_at(event.commit_ts), self._relations)
        self._catalogs_ts = event.commit_ts
        catalogs = self._relations.catalogs.replace(dict(changed_objects(event)), event.commit_ts)
        return Relations(catalogs, self._relations)

    def _begin(self, part: Part, survey: _Survey) -> None:
        part.definitions = survey.definitions()
        for write in survey.messages:
            _note_message(part, write)

    def _end(self, survey: _Survey) -> None:
        self._relations = survey.after
        self._by_prefix = self._wanted()

    def _wanted(self) -> dict[bytes, StreamedRelation]:
        by_prefix, tables = self._relations.by_prefix, self.tables
        if tables is None:
            return by_prefix
        return {prefix: each for prefix, each in by_prefix.items() if (each.schema, each.name) in tables}

    # ── rows ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _change(self, relation: StreamedRelation, write: Write, commit_ts: int, lsn: int) -> Change:
        key, value, kind = write
        if kind in (_WRITE_INSERT, _WRITE_MOVED):
            return Change(lsn, INSERT, relation, None, relation.decode(value))
        if kind == _WRITE_UPDATE and not (self.before_images or relation.is_full):
            return Change(lsn, UPDATE, relation, None, relation.decode(value))
        try:
            stored = self._past.get(key, commit_ts)
        except HistoryRemoved:
            if not self._beyond_history:
                raise
            if kind == _WRITE_DELETE:
                return Change(lsn, DELETE, relation, self._key_only(relation, key), None)
            return Change(lsn, UPDATE, relation, None, relation.decode(value))
        before = relation.decode(stored) if stored is not None else None
        if kind == _WRITE_DELETE:
            return Change(lsn, DELETE, relation, before, None)
        return Change(lsn, UPDATE if before is not None else INSERT, relation, before, relation.decode(value))

    def _note_age(self, event: Event, read: Callable[[], Iterator[list[Write]]]) -> None:
        self._removed = _RemovedKeys(read) if event.commit_ts <= self._view.horizon else None

    def _key_only(self, relation: StreamedRelation, key: bytes) -> KeyOnly | None:
        """What is still known of a row that was deleted before the view's horizon."""
        if relation.key_prefix == relation.prefix:
            return relation.key_only(key)
        entry = None if self._removed is None else self._removed.next(relation.key_prefix)
        return None if entry is None else relation.key_only(entry)

    def _all_changes(self, survey: _Survey, event: Event, lsn: int) -> list[Change]:
        changes = self._changes(survey, lambda: iter((event.writes,)), event.commit_ts, lsn)
        return [change for change in changes if change is not None]

    def _changes(
        self, survey: _Survey, read: Callable[[], Iterator[list[Write]]], commit_ts: int, lsn: int
    ) -> Iterator[Change | None]:
        """All changes of an event, in an order in which they can be applied; None before each part of it."""
        lsn += _FIRST_CHANGE
        for relation in survey.truncated():
            yield Change(lsn, TRUNCATE, relation, None, None)
            lsn += 1
        for relation in survey.replaced:
            for rows in self._rows_before(relation, commit_ts):
                yield None
                for row in rows:
                    yield Change(lsn, DELETE, relation, row, None)
                    lsn += 1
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
        for writes in read():
            yield None
            for key, value, kind in writes:
                prefix = key[:_PREFIX_LENGTH]
                told = chosen.get(prefix)
                if told is None or (kind == _WRITE_DELETE and prefix in prefixes):
                    continue
                if prefix in survey.renewed and not value:
                    continue  # removed again
                is_new = prefix in survey.renewed or prefix in replaced
                yield self._change(told, (key, value, _WRITE_INSERT if is_new else kind), commit_ts, lsn)
                lsn += 1

    def _rows_before(self, relation: StreamedRelation, commit_ts: int) -> Iterator[list[list[Any]]]:
        """All rows of a table right before an event."""
        view = self._view
        if commit_ts <= view.horizon:
            if self._beyond_history:
                return
            raise HistoryRemoved(view.horizon)
        scan = view.store.scan(relation.prefix, keys.successor(relation.prefix), commit_ts - 1)
        while not scan.done:
            yield scan.fetch_rows(CHANGES_PER_PART, relation.decode)

    def _exchanges(
        self,
        relation: StreamedRelation,
        survey: _Survey,
        read: Callable[[], Iterator[list[Write]]],
        commit_ts: int,
    ) -> bool:
        """Whether a new or updated row takes over a unique value from an updated one, or may do so."""
        if not survey.updates.get(relation.prefix, 0) or commit_ts <= self._view.horizon:
            return False  # nobody applies what comes from beyond history
        if relation.has_unique_expression or survey.is_large:
            return True
        held: dict[Any, bytes] = {}
        taken: list[tuple[Any, bytes]] = []
        for key, value, kind in chain.from_iterable(read()):
            if not value or key[:_PREFIX_LENGTH] != relation.prefix:
                continue
            before = self._past.get(key, commit_ts) if kind != _WRITE_INSERT else None
            after = relation.decode(value)
            for place, numbers in enumerate(relation.unique):
                if before is not None:
                    old = relation.decode(before)
                    held[place, _comparable([old[number - 1] for number in numbers])] = key
                taken.append(((place, _comparable([after[number - 1] for number in numbers])), key))
        return any(held.get(values, key) != key for values, key in taken)


def _with_whole_values(read: ReadParts) -> ReadParts:
    def whole() -> Iterator[Located]:
        joiner = Joiner()
        return (located._replace(event=joiner.whole(located.event)) for located in read())

    return whole


class _RemovedKeys:
    """The entries that an event takes from primary keys beside the rows: one for each row that it deletes. Which belongs to which row is of no
    matter, since nothing else is told of these rows."""

    def __init__(self, read: Callable[[], Iterator[list[Write]]]) -> None:
        self._read = read
        self._entries: dict[bytes, Iterator[bytes]] = {}

    def next(self, prefix: bytes) -> bytes | None:
        """A further one of the index with this prefix. One that is given to a new row in the same event is a `KEY_UPDATE`."""
        if prefix not in self._entries:
            self._entries[prefix] = (
                key
                for key, _, kind in chain.from_iterable(self._read())
                if kind in (WriteKind.UNIQUE_DELETE, WriteKind.KEY_UPDATE) and key.startswith(prefix)
            )
        return next(self._entries[prefix], None)


class _Survey:
    """What is in an event, before its changes are told.

    Attributes:
        before, after: the tables as the event found and left them.
        updates: by prefix of a table's rows: how many updates may have changed a unique value.
        renewed: prefixes of storages of which all rows are sent, as inserts.
        replaced: tables, as they were, whose rows are all removed before; `truncated` finds them.
        messages: writes of the client's messages.
        is_large: the event came in parts.
    """

    def __init__(self, before: Relations, after: Relations) -> None:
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
        self._looks = 0

    def look(self, writes: Iterable[Write]) -> None:
        """The event's writes, or those of its next part."""
        self._looks += 1
        self.is_large = self._looks > 1
        known = (self.after.by_prefix, self.before.by_prefix)
        for write in writes:
            key, _, kind = write
            prefix = key[:_PREFIX_LENGTH]
            relation = known[0].get(prefix) or known[1].get(prefix)
            if relation is None:
                if key.startswith(MESSAGES_PREFIX):
                    self.messages.append(write)
                continue
            (self._moved if kind == _WRITE_MOVED else self._changed).add(prefix)
            if kind == _WRITE_INSERT:
                self._additions.add(prefix)
            elif kind == _WRITE_DELETE:
                self._removals.add(prefix)
            elif kind == _WRITE_KEY_UPDATE or relation.moves_silently:
                self.updates[prefix] = self.updates.get(prefix, 0) + 1

    def definitions(self) -> list[Definition]:
        """Tables that are new, others, or gone."""
        if self.after is self.before:
            return []
        old, new = self.before.by_oid, self.after.by_oid
        changed = [Definition(relation, False) for oid, relation in new.items() if old.get(oid) is not relation]
        return changed + [Definition(relation, True) for oid, relation in old.items() if oid not in new]

    def truncated(self) -> list[StreamedRelation]:
        """Tables that TRUNCATE has emptied. From now on `renewed` and `replaced` are known, too."""
        found: list[StreamedRelation] = []
        if self.after is self.before:
            return found
        for oid, relation in self.after.by_oid.items():
            old = self.before.by_oid.get(oid)
            if old is relation or (old is not None and old.prefix == relation.prefix):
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
        """Whose rows are told, by prefix: all tables', but neither those that were only moved, nor those that stayed behind."""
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
        """Tables with unique keys of which the event removes some rows and adds or changes others."""
        found = []
        for prefix in self._changed - self.renewed:
            relation = chosen.get(prefix)
            if relation is None or not (relation.unique or relation.has_unique_expression):
                continue
            updates = self.updates.get(prefix, 0)
            if updates + (prefix in self._removals) + (prefix in self._additions) > 1:
                found.append(relation)
        return found


def _following(part: Part, *, more: bool) -> Part:
    """The next part of the same transaction, empty."""
    return msgspec.structs.replace(
        part, number=part.number + 1, more=more, changes=[], definitions=[], messages=[], encoded={}, parts={}
    )


def _comparable(value: Any) -> Any:
    """The same for equal values, and fit for a dictionary."""
    return tuple([_comparable(item) for item in value]) if isinstance(value, list) else value


def _note_message(part: Part, write: Write) -> None:
    key, value, _ = write
    if key == METADATA_KEY:
        part.metadata = value.decode()
    else:
        message = decode_message(value)
        part.messages.append(Message(message.prefix, message.content, message.database))
