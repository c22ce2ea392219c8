"""sys.undo_sql: the SQL statements that reverse a committed transaction.

    event ──▶ (row before, row after) for each key ──▶ compare with the rows as they are now ──▶ statements

    SET CONSTRAINTS ALL DEFERRED NO ACTION;    foreign keys are checked at the end, and cascade nothing
    DELETE …;  UPDATE …;  INSERT …;            for each table, in this order, which frees unique values first
    SET CONSTRAINTS ALL IMMEDIATE;

The event already contains the rows that cascades changed, so running the actions again could only do harm. Without
them, no order among tables or rows is needed, even for cycles. Rows that may have exchanged unique values are deleted
and inserted again, and so are rows that an UPDATE cannot restore or find.

Rows are compared by value, not by version, so that a transaction can be undone after all later ones have been. Each
statement repeats the comparison and fails unless it changes exactly its rows, which makes the statements safe at any
isolation level and at any later time. In a table without a primary key, the comparison counts equal rows.

The statements qualify every name, because another role may have put a function or type into the search path.

Stored rows are decoded with the table's current definition. That accounts for renamed, added and dropped columns, and
is possible as long as the table has the same storage.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain
from time import perf_counter
from typing import NamedTuple, TypeVar

from frontend.access.privileges import Principal, history_denied, readable_columns
from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.errors import SqlError
from frontend.evaluation.context import Context, stream_context
from frontend.sql.binder.types import Types
from frontend.sql.functions.text_output import output_function
from frontend.stream.journal_table import SLICE_SECONDS, ReadRecords
from frontend.transaction.transaction import Transaction
from frontend.types import oids
from frontend.types.records import quote_field
from journal.event import Event, WriteKind, decode_event, decode_event_head
from journal.log.event_records import bodies_of
from journal.proposals.transaction_ids import time_of_transaction
from journal.proposals.transaction_status import CLOCKS_APART_US_MAX
from journal.value_chunks import ChunkAssembler
from storage.catalog.catalog import Catalog
from storage.catalog.differences import emptied_tables, other_changes
from storage.catalog.objects import MaterializedView, Table
from storage.encoding import keys
from storage.encoding.large_values import apply_patch, is_abridged
from storage.encoding.rows import table_decoder
from storage.store import Scan
from storage.view import StorageView
from storage.waiting import ReadFailed

ROWS_MAX = 100_000
BYTES_MAX = 32 << 20
"""Limit on the stored size of a transaction's rows, before and after together."""
BATCH_ROWS = 100
"""Rows in one INSERT, in one step of a scan, and in one read from a storage node."""
KEYS_SHOWN_MAX = 20
KEY_CHARACTERS_MAX = 200
CLOCKS_CLOSE_US = 1_000_000
"""The error of a transaction id's timestamp that the first search allows for. The second allows for much more."""

_UNCAST = (oids.INT2, oids.INT4, oids.INT8, oids.TEXT, oids.VARCHAR, oids.UUID)
"""Types for which `column = 'literal'` is known to read the literal as the column's type."""

Result = TypeVar("Result")
Work = Generator[None, None, Result]
"""A generator that yields after each small amount of work."""

Texts = tuple[str | None, ...]
"""A row as the output of its columns' types under fixed settings, without dropped columns."""

Span = Callable[[int, int], tuple[int, int]]
"""A function from a range of commit timestamps (µs) to the first and last visible position in it."""


class _Change(NamedTuple):
    key: bytes
    before: Texts | None
    after: Texts | None


def undo_statements(
    view: StorageView, read: ReadRecords, span: Span, context: Context, transaction: Transaction, txid: int
) -> Generator[float, None, list[str]]:
    """Return the statements that reverse the transaction `txid`, yielding a pause after each time slice.

    Args:
        transaction: The caller's transaction, whose view of the rows is compared with what `txid` left.

    Raises:
        SqlError: 42704 if the transaction is not in the journal; 42501 unless the role may read the history of all of
            its tables; 0A000 if it contained DDL, unless it only dropped or truncated tables; 54000 if it is too large;
            55000 if its rows have changed since, or their old versions are gone.
    """
    statements: list[str] = []
    end = perf_counter() + SLICE_SECONDS
    for statement in _statements(view, _find(read, span, txid), context, transaction, txid):
        if statement is not None:
            statements.append(statement)
        if perf_counter() > end:
            yield 0.0
            end = perf_counter() + SLICE_SECONDS
    return statements


def _statements(
    view: StorageView, parts: Iterator[Event | None], context: Context, transaction: Transaction, txid: int
) -> Iterator[str | None]:
    if context.get_setting("standard_conforming_strings") == "off":  # The session would misread the statements.
        raise SqlError("0A000", "sys.undo_sql is not supported with standard_conforming_strings off")
    while (first := next(parts)) is None:
        yield None
    if first.catalog_changes:
        yield (yield from _restore_statement(view, first, parts, context))
        return
    tables = yield from _read_changes(view, chain([first], parts), context, txid)
    if not tables:
        raise SqlError("55000", f'transaction {txid} changed no rows in database "{context.database_name}"')
    changed: list[str] = []
    for table in tables:
        changed += yield from table.changed_since(transaction, view)
    if changed:
        more = f"\nand {len(changed) - KEYS_SHOWN_MAX} more" if len(changed) > KEYS_SHOWN_MAX else ""
        message = f"cannot undo transaction {txid} because {len(changed)} of its rows changed later"
        hint = "Find the later transactions in sys.journal. Undo them first, unless they have repaired these rows."
        if all(table.is_restored for table in tables):
            message = f"transaction {txid} has already been undone"
            hint = "Its rows have their earlier values, so there is nothing to do."
        raise SqlError("55000", message, detail="\n".join(changed[:KEYS_SHOWN_MAX]) + more, hint=hint)
    # The comments are part of the first statement, because some drivers cannot run a text without a statement.
    comments = ""
    for table in tables:
        comments += yield from table.summary()
    yield f"{comments}SET CONSTRAINTS ALL DEFERRED NO ACTION;"
    for table in tables:
        yield from table.statements()
    yield "SET CONSTRAINTS ALL IMMEDIATE;"


def _restore_statement(view: StorageView, first: Event, rest: Iterable[Event | None], context: Context) -> Work[str]:
    """Return RESTORE TABLE for a transaction with DDL, or raise 0A000 if that would not reverse all of it."""
    _require_retained(view, first)
    before, after = [
        view.history.catalogs_at(snapshot).of(context.catalog.database_oid) or Catalog({}, 0)
        for snapshot in (first.commit_ts - 1, first.commit_ts)
    ]
    refusal = f"cannot undo transaction {first.txid} because it"
    tables, written = emptied_tables(before, after), set()
    remaining = {keys.prefix(table.storage, 0): table for table in after.all_of(Table)}
    for event in chain([first], rest):
        yield None
        if event is None:
            continue
        _require_no_large_objects(event, context)
        for key, _, kind in event.writes:
            if (table := remaining.get(key[: keys.PREFIX_LENGTH])) is not None:
                written.add(table.name)
                if kind == WriteKind.MOVED:  # Builds before 0.2.0 recorded a rewrite of changed rows like TRUNCATE.
                    tables.pop(table.oid, None)
    if not tables:
        message = f"{refusal} contained DDL other than DROP TABLE and TRUNCATE"
        raise SqlError("0A000", message, hint="sys.schema_changes lists the objects that it changed.")
    names = []
    for table in tables.values():
        context.principal.require_owner(table)
        names.append(f"{quote_identifier(before.objects[table.schema].name)}.{quote_identifier(table.name)}")
    statement = f"RESTORE TABLE {', '.join(names)} BEFORE POSITION {first.position};"
    if others := other_changes(before, after, tables) + [f'write to table "{name}"' for name in sorted(written)]:
        message, hint = f"{refusal} did more than drop or truncate tables", f"To get only them back, run: {statement}"
        raise SqlError("0A000", message, detail="\n".join(others[:KEYS_SHOWN_MAX]), hint=hint)
    return statement


# ── reading the transaction ─────────────────────────────────────────────────────────────────────────────────────────


def _find(read: ReadRecords, span: Span, txid: int) -> Iterator[Event | None]:
    """Yield the parts of a transaction's event, and None for each other event. The id tells where to start looking."""
    began_us = time_of_transaction(txid)
    close_us = began_us - CLOCKS_CLOSE_US
    joiner, parts = ChunkAssembler(), 0
    for times in (close_us, 2**63), (began_us - CLOCKS_APART_US_MAX, close_us):
        first, last = span(*times)
        found = read(first, None) if first <= last else []
        while found and found[0].record.term <= last:
            for own, body in (each for located in found for each in bodies_of("event log", located.record)):
                head = decode_event_head(body)
                if head.txid != txid or head.position > last or (event := decode_event(body, b"", own)).part != parts:
                    yield None
                    continue
                parts += 1
                yield joiner.whole(event)
                if not event.more:
                    return
            found = read(first, found[-1].place)
    hint = "The transaction did not commit, wrote nothing, or is no longer retained."
    if 0 < txid < 2**40:  # an id contains a timestamp, so it is much greater
        hint = f"If this is a position, get its txid with: SELECT txid FROM sys.journal WHERE position = {txid} LIMIT 1"
    raise SqlError("42704", f"transaction {txid} is not in the journal", hint=hint)


def _read_changes(
    view: StorageView, parts: Iterable[Event | None], context: Context, txid: int
) -> Work[list[_TableUndo]]:
    """Return the changes of the transaction in the session's database, by table."""
    then: dict[bytes, Table] = {}
    tables: dict[bytes, _TableUndo] = {}
    rows = size = 0
    for event in parts:
        yield None
        if event is None:
            continue
        if not event.part:
            _require_retained(view, event)
            catalog = view.history.catalogs_at(event.commit_ts).of(context.catalog.database_oid)
            objects = catalog.objects.values() if catalog is not None else ()
            then = {keys.prefix(item.storage, 0): item for item in objects if isinstance(item, Table)}
        _require_no_large_objects(event, context)
        writes = [write for write in event.writes if write[0][: keys.PREFIX_LENGTH] in then]
        for place, (key, value, _) in enumerate(writes):
            yield None
            prefix = key[: keys.PREFIX_LENGTH]
            if prefix not in tables:
                tables[prefix] = _TableUndo(_current_table(context, then[prefix], txid), event, context)
            try:
                if not place % BATCH_ROWS:
                    view.store.prefetch([each[0] for each in writes[place : place + BATCH_ROWS]], event.commit_ts - 1)
                before = view.store.get(key, event.commit_ts - 1)
            except ReadFailed as error:  # a storage node knows its horizon before the gateway does
                raise _not_retained(event) if error.sqlstate == "72000" else error from None
            _require_retained(view, event)
            after = apply_patch(value, before) if is_abridged(key, value) else value
            rows, size = rows + 1, size + len(before or b"") + len(after)
            if rows > ROWS_MAX or size > BYTES_MAX:
                raise SqlError(
                    "54000",
                    f"transaction {txid} is too large to undo",
                    detail=f"The limits are {ROWS_MAX} rows and {BYTES_MAX >> 20} MiB.",
                    hint="Read the earlier rows with AS OF, and write them back.",
                )
            tables[prefix].add(key, before, after)
    return list(tables.values())


def _require_no_large_objects(event: Event, context: Context) -> None:
    prefix = keys.large_objects_prefix(context.catalog.database_oid)
    if any(key.startswith(prefix) for key, _, _ in event.writes):
        hint = "Read the earlier data with AS OF, and write it back."
        raise SqlError("0A000", f"cannot undo transaction {event.txid} because it changed large objects", hint=hint)


def _require_retained(view: StorageView, event: Event) -> None:
    if event.commit_ts <= view.horizon:
        raise _not_retained(event)


def _not_retained(event: Event) -> SqlError:
    message = f"cannot undo transaction {event.txid} because the earlier versions of its rows are not retained"
    return SqlError("55000", message, hint="The setting retention_hours determines how long they are kept.")


def _current_table(context: Context, then: Table, txid: int) -> Table:
    """Return the current definition of a table that the transaction changed, if the role may undo those changes."""
    now = context.catalog.objects.get(then.oid)
    numbers = [column.number for column in (now if isinstance(now, Table) else then).columns if not column.dropped]
    principal = context.principal
    if not principal.is_superuser and (not numbers or readable_columns(principal, then.oid, numbers) != numbers):
        raise history_denied("table", then.name)
    if isinstance(then, MaterializedView):
        raise SqlError("0A000", f'cannot undo transaction {txid} because it refreshed "{then.name}"')
    if not isinstance(now, Table) or now.storage != then.storage:
        reason = f'table "{then.name}" was later dropped, truncated or rewritten'
        raise SqlError("55000", f"cannot undo transaction {txid} because {reason}")
    return now


# ── one table ───────────────────────────────────────────────────────────────────────────────────────────────────────


class _TableUndo:
    """A transaction's changes to one table, and the statements that reverse them.

    Attributes:
        is_restored: `changed_since` has found all rows as they were before the transaction.
    """

    def __init__(self, table: Table, event: Event, context: Context) -> None:
        catalog = context.catalog
        plain = stream_context(catalog)
        self._table, self._event = table, event
        self._name = f"{quote_identifier(catalog.objects[table.schema].name)}.{quote_identifier(table.name)}"
        self._own_rows = f"ONLY {self._name}" if table.children else self._name
        self._columns = columns = [column for column in table.columns if not column.dropped]
        self._names = [quote_identifier(column.name) for column in columns]
        self._decode = table_decoder(table.columns)
        self._outputs = [(column.number - 1, output_function(column.type, plain)) for column in columns]
        places = {column.number: place for place, column in enumerate(columns)}
        self._key = [places[number] for number in table.key_columns]
        # An implicit cast can make = ambiguous. The comparison of the whole row covers such a column.
        ambiguous = {source for (source, _), cast in catalog.casts.items() if cast.context == "i"}
        types = Types(catalog)
        self._key_casts = {
            place: _cast(types, columns[place].type)
            for place in self._key
            if (base := types.plain(columns[place].type)) not in ambiguous or types.category(base) not in "AER"
        }
        is_trusted = Principal(catalog, table.owner).has_privileges_of(context.principal.role)
        self._untrusted_owner = None if is_trusted else quote_identifier(catalog.objects[table.owner].name)
        self._unique: set[int] = set()  # the places of the columns on which a unique or exclusion index may depend
        for index in catalog.indexes_of(table):
            if (index.unique or index.operators) and not index.holds_rows:
                numbers = [part.number for part in index.key]
                is_plain = all(numbers) and index.predicate is None
                self._unique.update([places[number] for number in numbers] if is_plain else places.values())
        self._changes: list[_Change] = []
        self._copies: dict[Texts, int] = {}  # without a primary key: how often the transaction left each changed row
        self._had_equal_rows = False  # whether the table had any of those rows before the transaction
        self.is_restored = True

    def add(self, key: bytes, before: bytes | None, after: bytes) -> None:
        """Add the stored row under `key` before and after the transaction. An empty value means no row."""
        change = _Change(key, self._texts(before), self._texts(after))
        if change.before != change.after:
            self._changes.append(change)

    def _texts(self, stored: bytes | None) -> Texts | None:
        if not stored:
            return None
        row = self._decode(stored)
        return tuple([None if row[place] is None else output(row[place]) for place, output in self._outputs])

    def changed_since(self, transaction: Transaction, view: StorageView) -> Work[list[str]]:
        """Return a description of each row that is not as the transaction left it."""
        changed: list[Texts] = []
        for place, (key, before, after) in enumerate(self._changes if self._key else ()):
            yield None
            if not place % BATCH_ROWS:
                batch = self._changes[place : place + BATCH_ROWS]
                transaction.store.prefetch([change.key for change in batch], transaction.snapshot)
            now = self._texts(transaction.get(key))
            self.is_restored &= now == before
            if now != after:
                changed.append(after or before or ())
        # A row that was deleted and inserted again has a new hidden id, so count the equal rows.
        if not self._table.row_key and (changed or not self._key):
            low = keys.prefix(self._table.storage, 0)
            added = Counter([after for _, _, after in self._changes if after is not None])
            added.subtract([before for _, before, _ in self._changes if before is not None])
            try:
                left = yield from self._count(view.store.scan(low, keys.successor(low), self._event.commit_ts), added)
            except ReadFailed as error:
                raise _not_retained(self._event) if error.sqlstate == "72000" else error from None
            _require_retained(view, self._event)
            found = yield from self._count(transaction.scan(low, keys.successor(low)), added)
            changed = [row for row in added if found[row] != left[row]]
            self.is_restored = all(found[row] == left[row] - count for row, count in added.items())
            self._copies, self._had_equal_rows = left, any(left[row] > count for row, count in added.items())
        described = []
        for row in changed:
            yield None
            described.append(self._describe(row))
        return described

    def _count(self, scan: Scan, rows: Iterable[Texts]) -> Work[dict[Texts, int]]:
        """Return how often a scan finds each of the rows."""
        counts = dict.fromkeys(rows, 0)
        while counts and not scan.done:
            yield None
            for _, stored in scan.fetch(BATCH_ROWS):
                if (row := self._texts(stored)) in counts:
                    counts[row] += 1
        return counts

    def _describe(self, row: Texts) -> str:
        """Return the table and primary key of a row, or all of its values if there is no primary key."""
        places = self._key or range(len(row))
        names = ", ".join([self._names[place] for place in places])
        values = ", ".join(["null" if (text := row[place]) is None else text for place in places])
        return f"{self._name} ({names})=({values[:KEY_CHARACTERS_MAX]})"

    def summary(self) -> Work[str]:
        """Return a comment line that says what the statements do, or "" if there are none."""
        counts: Counter[str] = Counter()
        places: set[int] = set()
        for _, before, after in self._changes:
            yield None
            if before is None or after is None:
                counts["delete {}" if before is None else "insert {} again"] += 1
            else:
                counts["restore {1} in {0}"] += 1
                places.update([place for place, old in enumerate(before) if old != after[place]])
        names = ", ".join([self._names[place] for place in sorted(places)])
        actions = [action.format(f"{count} row{'s' * (count > 1)}", names) for action, count in sorted(counts.items())]
        if actions and self._untrusted_owner is not None:
            actions.append(f"its owner {self._untrusted_owner} can make constraints run code with your privileges")
        # A line break in a name would end the comment.
        line = "".join([each if each.isprintable() else "?" for each in f"{self._name}: {'; '.join(actions)}"])
        return f"-- {line}\n" if actions else ""

    def statements(self) -> Iterator[str | None]:
        """Yield the statements, and None after work without output."""
        deleted = [after for _, before, after in self._changes if before is None and after is not None]
        inserted = [before for _, before, after in self._changes if after is None and before is not None]
        updated: list[tuple[Texts, Texts, list[int]]] = []
        for _, before, after in self._changes:
            yield None
            if before is not None and after is not None:
                updated.append((before, after, [place for place, old in enumerate(before) if old != after[place]]))
        replaced = {place for place, column in enumerate(self._columns) if column.identity == "a"}
        if sum(not self._unique.isdisjoint(places) for _, _, places in updated) > 1:
            replaced |= self._unique
        updates = []
        for before, after, places in updated:
            yield None
            if self._key and replaced.isdisjoint(places):
                updates.append(self._update(before, after, places))
            else:
                deleted.append(after)
                inserted.append(before)
        if self._key:
            for row in deleted:
                yield _checked(f"DELETE FROM {self._own_rows} AS t WHERE {self._where(row)}", 1, self._describe(row))
        elif self._changes:
            if self._had_equal_rows:  # no key or row lock would stop a concurrent undo of the same transaction
                yield f"LOCK TABLE {self._own_rows} IN SHARE ROW EXCLUSIVE MODE;"
            yield (yield from self._check_copies())
            if deleted:
                yield (yield from self._delete_equal(deleted))
        yield from updates
        for start in range(0, len(inserted), BATCH_ROWS):
            yield self._insert(inserted[start : start + BATCH_ROWS])

    def _where(self, row: Texts) -> str:
        casts = self._key_casts.items()
        key = "".join([f"{self._names[place]} = {_literal(row[place])}{cast} AND " for place, cast in casts])
        return f"{key}sys.row_text(ROW(t.*)) = {_row_literal(row)}"

    def _update(self, before: Texts, after: Texts, places: list[int]) -> str:
        values = [(place, "DEFAULT" if self._columns[place].generated else _literal(before[place])) for place in places]
        assignments = ", ".join([f"{self._names[place]} = {value}" for place, value in values])
        statement = f"UPDATE {self._own_rows} AS t SET {assignments} WHERE {self._where(after)}"
        return _checked(statement, 1, self._describe(after))

    def _check_copies(self) -> Work[str]:
        """Return a statement that fails unless the table has each changed row as often as the transaction left it."""
        wanted = yield from _values(self._copies)
        found = f"SELECT sys.row_text(ROW(t.*)) AS content FROM {self._own_rows} AS t"
        equal = (
            f"SELECT FROM {wanted} LEFT JOIN ({found}) AS t USING (content) "
            "GROUP BY wanted.content, copies HAVING pg_catalog.count(t.content) = copies"
        )
        check = f"sys.check_undo(pg_catalog.count(*), {len(self._copies)}, {quote_string(self._name)})"
        return f"SELECT {check} FROM ({equal}) AS t;"

    def _delete_equal(self, rows: list[Texts]) -> Work[str]:
        """Return a statement that deletes an equal row for each of `rows`, in one scan of the table."""
        wanted = yield from _values(Counter(rows))
        numbered = (
            "SELECT t.ctid AS place, copies, pg_catalog.row_number() OVER (PARTITION BY content) AS number "
            f"FROM (SELECT ctid, sys.row_text(ROW(t.*)) AS content FROM {self._own_rows} AS t) AS t "
            f"JOIN {wanted} USING (content)"
        )
        chosen = f"SELECT place FROM ({numbered}) AS numbered WHERE number <= copies"
        return _checked(f"DELETE FROM {self._own_rows} WHERE ctid IN ({chosen})", len(rows), self._name)

    def _insert(self, rows: list[Texts]) -> str:
        places = [place for place, column in enumerate(self._columns) if not column.generated]
        names = ", ".join([self._names[place] for place in places])
        overriding = " OVERRIDING SYSTEM VALUE" * any(column.identity == "a" for column in self._columns)
        values = ", ".join([f"({', '.join([_literal(row[place]) for place in places])})" for row in rows])
        empty_rows = f"SELECT FROM pg_catalog.generate_series(1, {len(rows)})"
        source = f"({names}){overriding} VALUES {values}" if places else empty_rows
        return _checked(f"INSERT INTO {self._name} {source}", len(rows), self._name)


def _cast(types: Types, oid: int) -> str:
    """Return the cast, if one is needed, for a literal that is compared with a key column of this type."""
    if oid in _UNCAST:
        return ""
    if oid < oids.FIRST_USER_OID:
        return f"::pg_catalog.{quote_identifier(types.fact(oid).name)}"
    return f"::{types.written(oid)}"


def _literal(text: str | None) -> str:
    return "NULL" if text is None else quote_string(text)


def _row_literal(row: Texts) -> str:
    """Return the result of sys.row_text for a row, as a literal."""
    return quote_string(f"({','.join(['' if text is None else quote_field(text) for text in row])})")


def _values(copies: dict[Texts, int]) -> Work[str]:
    """Return a FROM item with the text of each row and its number of copies."""
    values = []
    for row, count in copies.items():
        yield None
        values.append(f"({_row_literal(row)}, {count})")
    return f"(VALUES {', '.join(values)}) AS wanted (content, copies)"


def _checked(statement: str, rows: int, what: str) -> str:
    """Wrap a statement so that it fails unless it changes exactly `rows` rows."""
    check = f"sys.check_undo(pg_catalog.count(*), {rows}, {quote_string(what)})"
    return f"WITH done AS ({statement} RETURNING 1) SELECT {check} FROM done;"
