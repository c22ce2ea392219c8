"""DDL operations on rows: building indexes, validating constraints and rewriting tables.

Each operation scans the table in time slices, as the transaction sees it, including its own uncommitted rows. It
first locks the table against writers (`frontend.sql.ddl.lock_levels`). For the writers that no lock reaches, the
scanned key range is added to the ranges that COMMIT checks (`ReadSet.ranges`). In the opposite order, a transaction
that was planned against the old table definition depends on its version and fails with OC001. The validation of a
foreign key also locks the rows that it references. A constraint that writers enforce already needs none of this.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import msgspec

from frontend.access.privileges import may_reveal_values
from frontend.builtin.lookup import may_call_routine
from frontend.errors import SqlError
from frontend.evaluation.context import steps_as
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.locks.modes import DDL_SHARE
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import STORED_PATH
from frontend.sql.binder.write_targets import bind_own_target, new_row_ids
from frontend.sql.compiler.foreign_keys import PendingCheck, parent_finder, prefetch_checks
from frontend.sql.compiler.row_writer import RowWriter, value_text
from frontend.sql.ddl import names
from frontend.sql.ddl.lock_levels import FOREIGN_KEY_LEVEL
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.sorted_writes import DuplicateKey, SortedWrites
from frontend.sql.deparse.stored_text import key_names
from frontend.sql.executor.change_logging import begin_change
from frontend.sql.executor.entry_lists import EntryLists
from frontend.sql.executor.key_types import in_parent_types
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.system_catalog import registry
from frontend.transaction.limits import TransactionTooLarge, disk_errors
from frontend.transaction.schema_checks import row_range
from frontend.transaction.transaction import KEY_SHARE, make_readable
from frontend.transaction.write_buffer import ENTRY_PUT, MOVED
from frontend.types.registry import type_by_oid
from storage.catalog.objects import REWRITE_STEP, Column, Constraint, Index, Table, is_temporary
from storage.catalog.partitions import leaves, subtree
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.mvcc.derived_indexes import first_step
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.compiler.row_writer import NewWrite, Scanner
    from frontend.sql.ddl.environment import Batch, DdlEnvironment, Work
    from frontend.transaction.transaction import Transaction
    from storage.catalog.catalog import Catalog
    from storage.store import Store

CHUNK_ROWS = 256
PRESENT_MAX = 100_000
"""Maximum number of referenced keys that foreign key validation caches as present."""
PARENT_LOCKS_MAX = 1000
"""Maximum number of referenced rows that the validation of a new foreign key locks."""

Row = list[Any]

_kind = itemgetter(2)


def table_writer(environment: DdlEnvironment, table: Table) -> RowWriter:
    """Return a writer for rows of the table, as defined after this transaction's uncommitted DDL."""
    binding = StatementBinding(environment.draft.catalog, STORED_PATH, registry, environment.context)
    binding.view_depth = 1  # Stored names need no USAGE on their schemas.
    target = bind_own_target(binding, table, new_row_ids(Query(binding), table))
    check_functions(environment.context, binding.functions)
    return RowWriter(target)


class RowSink:
    """Inserts complete rows into a table that this transaction has created.

    Attributes:
        count: The number of rows inserted.
    """

    def __init__(self, environment: DdlEnvironment, table: Table) -> None:
        self._environment = environment
        self._writer = table_writer(environment, table)
        self._tables = frozenset([table.oid])
        self.count = 0

    def __enter__(self) -> RowSink:
        """Keep the functions that compute the rows from changing the table's definition."""
        self._transaction = self._environment.transaction
        self._transaction.tables_in_use += (self._tables,)
        return self

    def __exit__(self, *_: object) -> None:
        self._transaction.stop_using(self._tables)

    def insert(self, row: Row) -> None:
        """Insert one row, given as a list of values in attribute order."""
        self._writer.insert(self._environment.transaction, row, self._environment.context)
        self.count += 1

    def insert_many(self, rows: Sequence[Sequence[Any]]) -> None:
        """Insert a batch of a few hundred rows, for callers that need not know which row caused an error."""
        environment = self._environment
        self.count += self._writer.insert_many(environment.transaction, [*map(list, rows)], environment.context)


def _stored_rows(
    environment: DdlEnvironment, table: Table, chunk_rows: int = CHUNK_ROWS, *, allows_writers: bool = False
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield all rows of the table in chunks of (key, encoded row). Raise as `_exclude_writes` does."""
    _begin_scan(environment, table, allows_writers=allows_writers)
    scan = environment.transaction.scan(*row_range(table.storage))
    while not scan.done:
        yield scan.fetch(chunk_rows)


def _begin_scan(environment: DdlEnvironment, table: Table, *, allows_writers: bool = False) -> None:
    names.require_unused(environment, table, "rebuild or validate")
    assert not environment.transaction.buffer.write_only, "a write-only statement tried to read its own writes"
    if not allows_writers:
        _exclude_writes(environment, table)
    environment.draft.scanned.add(table.oid)


def _exclude_writes(environment: DdlEnvironment, table: Table) -> None:
    """Block the table's writers or raise `LockConflict`, and make COMMIT fail if it is written nevertheless."""
    environment.lock_tables([table], DDL_SHARE)
    ranges = environment.transaction.reads.ranges
    if row_range(table.storage) not in ranges:
        ranges.append(row_range(table.storage))


def table_rows(
    environment: DdlEnvironment, table: Table, *, allows_writers: bool = False
) -> Iterator[list[tuple[bytes, Row]]]:
    """Yield all rows of the table in chunks of (key, decoded row). By default, concurrent writes wait or conflict."""
    decode = table_decoder(table.columns)
    for pairs in _stored_rows(environment, table, allows_writers=allows_writers):
        yield [(key, decode(value)) for key, value in pairs]


def table_bytes(store: Store, snapshot: int, table: Table) -> int:
    """Estimate the size of a table's committed rows at the storage nodes. Return 0 if this node has the rows."""
    if not store.is_remote or is_temporary(table.oid):
        return 0
    store.count_rows(table.storage, snapshot)  # A gateway that has just started has no estimate yet.
    return store.estimate_bytes(table.storage)


def _too_large(table: Table, room_bytes: float, *, is_rewrite: bool) -> SqlError:
    return TransactionTooLarge(
        "54000",
        f'table "{table.name}" is too large to be {"rewritten" if is_rewrite else "indexed"} in one transaction',
        detail=f"transaction_bytes_max and the free disk space of the nodes allow {int(room_bytes) >> 20} MiB.",
        hint="ALTER TABLE, CREATE INDEX, REINDEX, CLUSTER and VACUUM FULL of one table have no such limit outside a "
        "transaction block, without CONCURRENTLY, in a session that has not used temporary objects.",
    )


_YIELD: Batch = []


# ── indexes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def build_index(environment: DdlEnvironment, table: Table, index: Index) -> Work:
    """Write the entries of a new index for all existing rows, unless the storage views can derive them.

    A rewrite job gives the whole table new storage instead, so the caller must read the table's record again.

    Raises:
        SqlError: 23505 for duplicate keys in a unique index, 23502 for a NULL in a primary key.
    """
    environment.draft.note_build(table, index)
    if environment.copier is not None and table.partition_key is None:
        after = in_new_storage(environment, environment.draft.catalog.table(table.oid), only_moves=True)
        yield from rewrite_rows(environment, table, after)
        if index.primary:
            columns = [table.columns[number - 1] for number in sorted({part.number for part in index.key})]
            yield from validate_not_null(environment, table, *[each for each in columns if not each.not_null])
        return
    first = first_step(table, index) if _may_derive(environment, table, index) else None
    if first is not None:
        names.require_unused(environment, table, "rebuild or validate")
        _exclude_writes(environment, table)
        if (yield from environment.derive_index(first)):
            return
    # Compiling a writer is a quarter of the time of loading a schema. An expression may fail even without rows.
    if index.has_expressions or any(_stored_rows(environment, table, 1)):
        yield from as_owner(environment, table, _build_index(environment, table, index))


def _may_derive(environment: DdlEnvironment, table: Table, index: Index) -> bool:
    is_rewritten_next = index.primary and not ENABLED.late_keys
    is_journaled = not (is_temporary(table.oid) or environment.context.is_rollback_only)
    return ENABLED.derived_indexes and is_journaled and not is_rewritten_next


def as_owner[Pause, Result](
    environment: DdlEnvironment, table: Table, work: Generator[Pause, None, Result]
) -> Generator[Pause, None, Result]:
    """Run work on a table as its owner, so that the owner's functions do not get a maintainer's privileges."""
    context = environment.context
    with context.settings_undone():
        if not context.principal.owns(table):  # Its search path could make the owner's functions call its own.
            context.set_setting("search_path", "pg_catalog, pg_temp", True)
        return (yield from steps_as(context, table.owner, work, restricted=True))


def _build_index(environment: DdlEnvironment, table: Table, index: Index) -> Work:
    scanner = table_writer(environment, table).scanner(index.oid)
    nulls: list[bytes] = []  # The first row with a NULL in the primary key.

    def scan(transaction: Transaction, pairs: list[tuple[bytes, bytes]], context: Context) -> list[NewWrite]:
        found = scanner(transaction, pairs, context)
        if index.primary and not nulls and ENTRY_PUT in map(_kind, found):
            nulls.append(pairs[[*map(_kind, found)].index(ENTRY_PUT)][1])
        return found

    with _indexing(environment):
        yield from _write_scanned(environment, table, table, scan, [index])
    if nulls:  # Checked last, because PostgreSQL reports duplicates first.
        row = table_decoder(table.columns)(nulls[0])
        number = min([part.number for part in index.key if row[part.number - 1] is None])
        raise contains_null(environment, table, table.columns[number - 1])


@contextmanager
def _indexing(environment: DdlEnvironment) -> Iterator[None]:
    draft = environment.draft
    try:
        draft.is_indexing = True
        yield
    finally:
        draft.is_indexing = False


def _write_scanned(
    environment: DdlEnvironment, before: Table, after: Table, scan: Scanner, indexes: list[Index]
) -> Work:
    """Scan `before`, and write and check the output of `scan`: the entries of `indexes`, and any rows of `after`.

    Rows are sorted apart from entries, because they usually ascend already.
    """
    transaction, context, buffer = environment.transaction, environment.context, environment.transaction.buffer
    room_bytes, is_rewrite = environment.room_bytes(), after.storage != before.storage
    is_read = is_temporary(after.oid) or any(each.operators or (each.unique and not each.exclusive) for each in indexes)
    may_collide = any(each.unique and not each.holds_rows for each in indexes)
    rows = SortedWrites(transaction, is_unread=not is_read)
    entries = SortedWrites(transaction, is_unread=not is_read, may_collide=may_collide)
    _begin_scan(environment, before)
    # A function that `scan` calls may write, and then it or a deferred check may read any of the writes.
    write_only, buffer.write_only, size_bytes = buffer.write_only, None, buffer.bytes
    try:
        for pairs in _stored_rows(environment, before):
            found = scan(transaction, pairs, context)
            if is_rewrite:
                yield from (_YIELD for _ in rows.add([write for write in found if write[2] == MOVED]))
                found = [write for write in found if write[2] != MOVED]
            yield from (_YIELD for _ in entries.add(found))
            if buffer.bytes + rows.size_bytes + entries.size_bytes > room_bytes:
                raise _too_large(before, room_bytes, is_rewrite=is_rewrite)
            yield _YIELD
        if buffer.bytes == size_bytes:
            buffer.write_only = write_only
        for _ in chain(rows.write(), entries.write()):
            yield _YIELD
    except DuplicateKey as duplicate:
        key, value, _ = duplicate.write
        index = next(each for each in indexes if key.startswith(keys.prefix(after.storage, each.index_id)))
        if not index.holds_rows:
            value = yield from _written_row(transaction, keys.prefix(after.storage, 0) + value)
        raise not_unique(environment, after, index, table_decoder(after.columns)(value)) from None
    finally:
        rows.close()
        entries.close()
    for index in indexes:
        yield from check_distinct(environment, after, index)


def _written_row(transaction: Transaction, key: bytes) -> Generator[Batch, None, bytes]:
    """Return the row under `key`, even if it is in the write-only buffer."""
    if (stored := transaction.get(key)) is not None:
        return stored
    assert transaction.buffer.write_only is not None
    with disk_errors():
        for writes in transaction.buffer.write_only.written():
            for written, value, _ in writes:
                if written == key:
                    return value
            yield _YIELD
    raise AssertionError("an index entry has no row")


def check_distinct(environment: DdlEnvironment, table: Table, index: Index) -> Work:
    """Check a deferrable unique (23505) or exclusion (23P01) constraint, whose entries do not collide on write."""
    if index.operators:  # An exclusion constraint is checked row by row, with a search of its index.
        for _ in make_readable(environment.transaction):
            yield _YIELD
        exclusion = table_writer(environment, table).exclusions[index.oid]
        for chunk in table_rows(environment, table):
            for row_key, stored in chunk:
                exclusion.validate(environment.transaction, stored, environment.context, row_key)
                yield _YIELD
    if index.exclusive or not index.unique:  # Such an index has already refused any duplicate, or allows them.
        return

    # An entry is the key followed by the row's key. In index order, duplicates are thus adjacent.
    transaction, decode = environment.transaction, table_decoder(table.columns)
    low = keys.prefix(table.storage, index.index_id)
    scan = transaction.scan(low, keys.successor(low))
    last = b""
    while not scan.done:
        for entry, suffix in scan.fetch(CHUNK_ROWS):
            key = entry[: -len(suffix)]
            if key == last:
                # Keys with a NULL are encoded alike, but count as distinct unless the index is NULLS NOT DISTINCT.
                row = decode(transaction.get(keys.prefix(table.storage, 0) + suffix) or b"")
                if index.nulls_not_distinct or all(row[part.number - 1] is not None for part in index.key):
                    raise not_unique(environment, table, index, row)
            last = key
        yield _YIELD


def entries_maker(
    environment: DdlEnvironment, table: Table, index: Index
) -> Callable[[Row, bytes], list[tuple[bytes, bytes, bool]]]:
    """Return a function that maps (row, row key) to the row's index entries as (key, value, is_unique)."""
    writer, context = table_writer(environment, table), environment.context
    if not index.is_ordered:
        items_of = writer.items_maker(index.oid)
        return lambda row, key: [(entry, key[keys.PREFIX_LENGTH :], False) for entry in items_of(row, key, context)]
    entry_of = writer.entry_maker(index.oid)

    def entries(row: Row, key: bytes) -> list[tuple[bytes, bytes, bool]]:
        entry = entry_of(row, key, context)
        return [] if entry is None else [entry]

    return entries


def writes_maker(
    environment: DdlEnvironment, table: Table, index: Index
) -> Callable[[Row, bytes], list[tuple[bytes, bytes, bool]]]:
    """Return a function like that of `entries_maker`, which adds the row's entry list if the index has such lists."""
    entries_of = entries_maker(environment, table, index)
    if not index.has_entry_lists:
        return entries_of
    lists = EntryLists(table.storage, index)

    def writes(row: Row, key: bytes) -> list[tuple[bytes, bytes, bool]]:
        entries = entries_of(row, key)
        is_unique = any(unique for _, _, unique in entries)
        listed = lists.writes(key[keys.PREFIX_LENGTH :], [entry for entry, _, _ in entries], is_unique)
        return [*entries, *[(list_key, value, False) for list_key, value, _ in listed]]

    return writes


def index_key_text(environment: DdlEnvironment, table: Table, index: Index, row: Row) -> str:
    """Format the row's key in an index as error messages do: `(a, lower(b))=(1, x)`."""
    texts: list[str] = []
    expression_texts = [part.expression for part in index.key if part.expression is not None]
    computed = (
        iter(expressions.row_function(environment, expression_texts, table)(row)) if expression_texts else iter(())
    )
    for part in index.key:
        if part.expression is None:
            value = row[part.number - 1]
        else:
            value = next(computed)
        texts.append(value_text(part.type, value, environment.context))
    return f"({key_names(environment.draft.catalog, table, index.key)})=({', '.join(texts)})"


def not_unique(environment: DdlEnvironment, table: Table, index: Index, row: Row) -> SqlError:
    """Build error 23505 for a row whose key in a new unique index is duplicated."""
    is_shown = may_reveal_values(environment.context.principal, table, [part.number for part in index.key])
    detail = (
        f"Key {index_key_text(environment, table, index, row)} is duplicated." if is_shown else "Duplicate keys exist."
    )
    message = f'could not create unique index "{index.name}"'
    return names.table_error(environment, table, "23505", message, detail=detail, constraint=index.name)


# ── rewriting ───────────────────────────────────────────────────────────────────────────────────────────────────────


def in_new_storage(environment: DdlEnvironment, table: Table, *, only_moves: bool = False) -> Table:
    """Return the table record with a new storage id (key prefix) that has no rows, for `rewrite_rows` to fill.

    CDC consumers treat the rewritten rows as the rows they already have. If this transaction has changed some rows of
    the table, `Table.generation` is incremented instead, which tells them that the contents were replaced.

    Args:
        only_moves: PostgreSQL would not rewrite the table for this operation, so an index whose build failed stays
            invalid.
    """
    begin_change(environment.transaction, table, environment.context)  # A change log cannot begin after the rewrite.
    low = keys.prefix(table.storage, 0)
    writes = environment.transaction.writes
    changed = any(kind != MOVED and key.startswith(low) for key, (_, kind) in writes.items())
    storage = environment.draft.new_storage_id(table.oid)
    _complete_indexes(environment, table, only_moves)
    return msgspec.structs.replace(table, storage=storage, generation=table.generation + changed * REWRITE_STEP)


def under_primary_key(environment: DdlEnvironment, table: Table) -> tuple[Table] | tuple[Table, Index]:
    """Return the catalog records that store a table's rows under its primary key, if it has one.

    The result is (table, primary key index), or only (table,) if the index does not change. The table must have new,
    empty storage. The caller writes the records with `CatalogDraft.put`.
    """
    if table.primary_key is None or table.row_key:
        return (table,)
    if not ENABLED.clustered_keys:  # The caller may have released the index id for reuse.
        return (msgspec.structs.replace(table, next_index_id=table.next_index_id + 1),)
    index = environment.draft.catalog.index(table.primary_key.index)
    return (
        msgspec.structs.replace(table, row_key=table.primary_key.columns),
        msgspec.structs.replace(index, index_id=0, holds_rows=True, primary_added_later=False),
    )


def release_row_key(environment: DdlEnvironment, before: Table) -> Work:
    """Move a table's rows to new storage under hidden row ids, if the primary key that held them has been dropped."""
    current = environment.draft.catalog.objects.get(before.oid)
    if isinstance(current, Table) and current.row_key and current.primary_key is None:
        environment.context.principal.require_owner(current)  # The rewrite runs functions as the owner.
        changed = msgspec.structs.replace(in_new_storage(environment, current, only_moves=True), row_key=())
        environment.draft.put(changed)
        yield from rewrite_rows(environment, msgspec.structs.replace(before, indexes=()), changed)


def cluster_on_primary_key(environment: DdlEnvironment, table: Table) -> Work:
    """Rewrite a table whose primary key is a separate index, so that its rows are stored under that key."""
    records = under_primary_key(environment, in_new_storage(environment, table, only_moves=True))
    environment.draft.put(*records)
    for index in records[1:]:
        environment.draft.note_build(records[0], index)
    yield from rewrite_rows(environment, table, records[0])


def _complete_indexes(environment: DdlEnvironment, table: Table, only_kept: bool) -> None:
    """Mark the table's unfinished indexes as valid, because the rewrite writes all their entries.

    With `only_kept`, mark only the indexes that writers maintain.
    """
    catalog = environment.draft.catalog
    indexes = [catalog.objects.get(oid) for oid in table.indexes if table.partition_key is None]
    unfinished = [index for index in indexes if isinstance(index, Index) and not index.valid]
    if only_kept:
        unfinished = [index for index in unfinished if index.is_maintained]
    environment.draft.put(*[msgspec.structs.replace(index, valid=True, immediate=True) for index in unfinished])


def checks_with_routines(environment: DdlEnvironment, table: Table) -> list[Constraint]:
    """Return the valid CHECK constraints that `rewrite_rows` skips, because their routines would see no rows."""
    checks = [each for each in table.constraints if each.kind == "c" and each.validated]
    return [each for each in checks if may_call_routine(environment.draft.catalog, each.expression)]


def announce(environment: DdlEnvironment, table: Table, reason: int) -> None:
    """Report to event triggers that PostgreSQL would now rewrite the table. Raise any error of a trigger."""
    if (report := environment.report) is not None and table.partition_key is None:
        report.rewrites[table.oid] = report.rewrites.get(table.oid, 0) | reason
        if report.fire_rewrites is not None:
            scanned = environment.draft.scanned
            added = {table.oid} - scanned  # The rewrite could not read rows that already have the new columns.
            scanned |= added
            report.fire_rewrites()
            scanned -= added


def rewrite_rows(
    environment: DdlEnvironment,
    before: Table,
    after: Table,
    transform: Callable[[Row], Row] | None = None,
    visible: Catalog | None = None,
) -> Work:
    """Copy every row of `before` into `after`, which has a new storage id, and write all index entries.

    `transform` is part of the statement, and runs as the current role. Everything else runs as the table's owner.
    The functions that it calls use the catalog `visible`, in which the table still has all its former rows.
    A rewrite job replaces the storage id, so the caller must read the table's record again.
    """
    if environment.copier is not None:
        _begin_scan(environment, before)
        environment.draft.put(after)  # No other transaction may change the record while the snapshot advances.
        after = msgspec.structs.replace(after, storage=(yield from environment.copier.prepare(before, after)))
        environment.draft.put(after)
        if transform is None:  # Only `insert_many` finds duplicates among the rows of earlier batches.
            before, transform = msgspec.structs.replace(before, columns=after.columns), list
    skipped = checks_with_routines(environment, after)
    enforced = tuple(
        [each for each in after.constraints if each.kind != "c" or (each.validated and each not in skipped)]
    )
    columns = tuple([msgspec.structs.replace(each, generated=False) for each in after.columns])  # Keep their values.
    writer = table_writer(environment, msgspec.structs.replace(after, constraints=enforced, columns=columns))
    role = environment.context.role_oid
    yield from as_owner(environment, after, _rewrite_rows(environment, before, after, writer, transform, role, visible))


def _rewrite_rows(
    environment: DdlEnvironment,
    before: Table,
    after: Table,
    writer: RowWriter,
    transform: Callable[[Row], Row] | None,
    role: int,
    visible: Catalog | None,
) -> Work:
    transaction, context = environment.transaction, environment.context
    copier, room_bytes = environment.copier, environment.room_bytes()
    if copier is None and table_bytes(transaction.store, transaction.snapshot, before) > room_bytes:
        raise _too_large(before, room_bytes, is_rewrite=True)
    indexes = [index for index in environment.draft.catalog.indexes_of(after) if index.is_maintained]
    if transform is None:
        with _indexing(environment):
            yield from _write_scanned(environment, before, after, writer.scanner(None), indexes)
        return
    width = len(after.columns)
    places = [column.number - 1 for column in after.columns if column.not_null and not column.dropped]
    decode = table_decoder(before.columns)

    def rewrite[Result](
        write: Callable[..., Result], target: Transaction, pairs: list[tuple[bytes, bytes]], context: Context
    ) -> Result:
        with context.acting_as(role), environment.draft.showing(visible or environment.draft.catalog):
            rows = [transform(decode(value)) for _, value in pairs]
        for row in rows:
            row.extend([None] * (width - len(row)))
        null = _first_null(rows, places)
        try:
            with context.settings_undone():  # The owner's functions must not change what `transform` calls next.
                result = write(target, rows if null is None else rows[: null[0]], context)
        except SqlError as error:
            raise while_rewriting(error, after) from None
        if null is not None:
            raise contains_null(environment, after, after.columns[null[1]])
        return result

    if copier is None:
        yield from _write_scanned(environment, before, after, partial(rewrite, writer.moved_writes), indexes)
        return
    for batch, pairs in copier.chunks(before, after):
        rewrite(partial(writer.insert_many, row_kind=MOVED), batch, pairs, context)
        if transaction.buffer.bytes > room_bytes:
            raise _too_large(before, room_bytes, is_rewrite=True)
        yield _YIELD
    for index in environment.draft.catalog.indexes_of(after):
        yield from check_distinct(environment, after, index)


def _first_null(rows: list[Row], places: list[int]) -> tuple[int, int] | None:
    """Return (row index, column index) of the first NULL in the columns `places`, or None."""
    for place in places:
        if [row for row in rows if row[place] is None]:
            return min((at, where) for at, row in enumerate(rows) for where in places if row[where] is None)
    return None


def while_rewriting(error: SqlError, table: Table) -> SqlError:
    """Reword a row writer's error as PostgreSQL reports it for an operation on a whole table."""
    if error.sqlstate == "23505":
        error.message = f'could not create unique index "{error.constraint}"'
        error.args = (error.message,)
        error.detail = (error.detail or "").replace("already exists.", "is duplicated.")
    elif error.sqlstate == "23514" and error.constraint:
        error.message = f'check constraint "{error.constraint}" of relation "{table.name}" is violated by some row'
        error.args = (error.message,)
        error.detail = None
    return error


# ── checking ────────────────────────────────────────────────────────────────────────────────────────────────────────


def contains_null(environment: DdlEnvironment, table: Table, column: Column) -> SqlError:
    """Build error 23502 for a column that contains NULL and is being made NOT NULL."""
    message = f'column "{column.name}" of relation "{table.name}" contains null values'
    return names.table_error(environment, table, "23502", message, column=column.name)


def is_empty(environment: DdlEnvironment, table: Table) -> Generator[Batch, None, bool]:
    """Check whether the table has no rows."""
    for pairs in _stored_rows(environment, table):
        if pairs:
            return False
        yield _YIELD
    return True


def require_empty(environment: DdlEnvironment, table: Table, column: Column) -> Work:
    """Raise 23502 if the table has rows, which would have no value for the new NOT NULL column."""
    if not (yield from is_empty(environment, table)):
        raise contains_null(environment, table, column)


def validate_not_null(environment: DdlEnvironment, table: Table, *columns: Column) -> Work:
    """Raise 23502 if a row has NULL in one of the columns."""
    places = [column.number - 1 for column in columns]
    for chunk in table_rows(environment, table) if columns else ():
        null = _first_null([row for _, row in chunk], places)
        if null is not None:
            raise contains_null(environment, table, table.columns[null[1]])
        yield _YIELD


def validate_constraint(
    environment: DdlEnvironment, table: Table, constraint: Constraint, *, is_enforced: bool = False
) -> Work:
    """Raise 23514 or 23503 if a row violates the CHECK or foreign key constraint. Yield after each chunk of rows.

    Args:
        is_enforced: Other transactions check the constraint on these same rows, so they may go on writing.
    """
    validate = validate_check if constraint.kind == "c" else validate_foreign_key
    return validate(environment, table, constraint, is_enforced=is_enforced)


def validate_check(
    environment: DdlEnvironment, table: Table, constraint: Constraint, *, is_enforced: bool = False
) -> Work:
    """Raise 23514 if a row violates the CHECK constraint."""
    assert constraint.expression is not None
    compute = expressions.row_function(environment, [constraint.expression], table)
    for chunk in table_rows(environment, table, allows_writers=is_enforced):
        for _, row in chunk:
            if compute(row)[0] is False:
                if constraint.is_not_null:
                    raise contains_null(environment, table, table.columns[constraint.columns[0] - 1])
                message = f'check constraint "{constraint.name}" of relation "{table.name}" is violated by some row'
                raise names.table_error(environment, table, "23514", message, constraint=constraint.name)
        yield _YIELD


def validate_foreign_key(
    environment: DdlEnvironment, table: Table, constraint: Constraint, *, is_enforced: bool = False
) -> Work:
    """Raise 23503 if a row violates the foreign key.

    Unless the key `is_enforced` (see `validate_constraint`), this transaction must conflict with those that remove a
    referenced row. It locks such rows. Beyond `PARENT_LOCKS_MAX`, it conflicts with any write to their table.
    """
    catalog, transaction = environment.draft.catalog, environment.transaction
    parent = catalog.table(constraint.foreign_table)
    locks_left = 0 if is_enforced else PARENT_LOCKS_MAX
    if not is_enforced:
        environment.lock_tables(subtree(catalog, parent), FOREIGN_KEY_LEVEL)
    finder = parent_finder(catalog, parent, constraint)
    places = [number - 1 for number in constraint.columns]
    # Keys that were found already. Many rows share a parent, but arrays cannot be hashed.
    present: set[tuple[Any, ...]] = set()
    hashable = not any(type_by_oid(table.columns[place].type).element for place in places)
    for chunk in table_rows(environment, table, allows_writers=is_enforced):
        referencing = [tuple([row[place] for place in places]) for _, row in chunk]
        if transaction.store.is_remote:  # Fetch the parents of a chunk together.
            unknown = [values for values in referencing if not (hashable and values in present)]
            checks = [PendingCheck(table, constraint, b"", values, False) for values in unknown]
            prefetch_checks(transaction, environment.context, checks, catalog)
        for values in referencing:
            if hashable and values in present:
                continue
            if None in values:  # A key with a NULL references nothing.
                if constraint.match_full and any(value is not None for value in values):
                    raise _violates(
                        environment,
                        table,
                        constraint,
                        "MATCH FULL does not allow mixing of null and nonnull key values.",
                    )
                continue

            # A value that the parent's type cannot represent has no parent either.
            wanted = in_parent_types(table, parent, constraint, values, environment.context)
            if wanted is None or not (keys_found := finder.find_all(transaction, wanted)):
                labels = ", ".join(table.columns[place].name for place in places)
                texts = ", ".join(
                    value_text(table.columns[place].type, value, environment.context)
                    for place, value in zip(places, values, strict=True)
                )
                may_reveal = may_reveal_values(environment.context.principal, table, constraint.columns)
                shown = f"Key ({labels})=({texts})" if may_reveal else "Key"
                raise _violates(environment, table, constraint, f'{shown} is not present in table "{parent.name}".')

            # The last permitted row lock is followed by the conflict with all writes, which covers the remaining rows.
            if locks_left:
                for key in keys_found:
                    transaction.lock(key, KEY_SHARE)
                locks_left -= 1
                for leaf in () if locks_left else leaves(catalog, parent):
                    _exclude_writes(environment, leaf)
            if hashable and len(present) < PRESENT_MAX:
                present.add(values)
        yield _YIELD


def _violates(environment: DdlEnvironment, table: Table, constraint: Constraint, detail: str) -> SqlError:
    message = f'insert or update on table "{table.name}" violates foreign key constraint "{constraint.name}"'
    return names.table_error(environment, table, "23503", message, detail=detail, constraint=constraint.name)


SUSPENDABLE.add(entries_maker)  # An index build calls it without a session.
