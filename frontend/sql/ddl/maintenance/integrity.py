"""The integrity check of `boreal data verify`: indexes, constraints and row counts against the rows of their tables.

Each table is scanned once. Every index entry that a row should have is looked up, and the hits are counted; an index
with more entries than hits is scanned again to name the stale ones. Uniqueness is derived from the rows, because a
unique index has one entry for two duplicates, and none after one of them was deleted.

User-defined functions cannot run here. An index that calls one is checked against its entry lists, which must belong to
rows and name exactly its entries.

Memory is bounded: rows are read in batches, and the unique keys that lack an entry are remembered on disk.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, NamedTuple, cast

import msgspec
from rocksdict import Options, Rdict

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import index_calls_routine, may_call_routine
from frontend.errors import SqlError
from frontend.evaluation.context import Context, plain_context
from frontend.sql import functions
from frontend.sql.compiler.domains import domains_of, value_row
from frontend.sql.compiler.foreign_keys import parent_finder
from frontend.sql.compiler.row_writer import value_text
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.table_rewrite import Row, entries_maker, index_key_text, table_writer
from frontend.sql.executor.entry_lists import EntryLists
from frontend.sql.executor.key_types import in_parent_types, row_key_columns, types_of
from frontend.sql.system_catalog.object_ddl import qualified_name
from frontend.transaction.transaction import Transaction
from frontend.types import oids
from frontend.types.representations import checked_encoder
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Constraint, Index, Table
from storage.catalog.partitions import ancestors
from storage.encoding import keys
from storage.encoding.rows import table_decoder
from storage.tables import Tables

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment

BATCH_ROWS = 64
NAMED_MAX = 1000
"""Maximum number of violations listed for each index or constraint. Further ones are only counted."""
KEY_CHARACTERS_MAX = 300
_STALE = "index entry without a row"

RowCheck = Callable[[bytes, Row], None]


class Violation(NamedTuple):
    """One integrity violation.

    Attributes:
        table: The schema-qualified table name.
        name: The name of the index, constraint or column; empty for a wrong row count.
        key: The offending key, or the row's primary key, as `(a, b)=(1, 2)`.
    """

    database: str
    table: str
    name: str
    problem: str
    key: str


@dataclass
class Integrity:
    """The result of the check.

    Attributes:
        violations: at most `NAMED_MAX` for each index or constraint and problem.
        counts: all violations, by (database, table, name, problem).
        skipped: constraints that are not immutable, so that a valid row may fail them now; constraints that call
            user-defined functions, and such indexes without entry lists, whose entries must only point to rows;
            indexes in which such a function decides whether a row has entries.
    """

    table_count: int = 0
    row_count: int = 0
    violations: list[Violation] = field(default_factory=list)
    counts: Counter[tuple[str, str, str, str]] = field(default_factory=Counter)
    skipped: list[str] = field(default_factory=list)

    @property
    def tables_to_reindex(self) -> list[tuple[str, str]]:
        """Return (database, table) for each table with missing or surplus index entries."""
        return sorted({(database, table) for database, table, _, problem in self.counts if "entry" in problem})


def check_integrity(view: Tables, scratch: Path) -> Integrity:
    """Check every table of every database at the newest snapshot of a storage view that nothing else writes.

    Args:
        scratch: a directory that does not exist yet; the caller removes it.

    Raises:
        CorruptData: the storage view is damaged.
    """
    functions.load()
    result = Integrity()
    unindexed = Rdict(str(scratch), Options(raw_mode=True))
    try:
        for catalog in view.catalogs.by_database.values():
            for table in catalog.all_of(Table):
                _TableCheck(view, catalog, table, result, unindexed).run()
    finally:
        unindexed.close()
    return result


def key_text(view: Tables, key: bytes, value: bytes | None) -> str:
    """Name the row or index entry that is stored under a key, for a report. `value` is any version of it."""
    functions.load()
    storage, index_id = int.from_bytes(key[:4]), int.from_bytes(key[4 : keys.PREFIX_LENGTH])
    for catalog in view.catalogs.by_database.values():
        for table in catalog.all_of(Table):
            if table.storage == storage:
                name = f"{qualified_name(catalog, table)} in database {catalog.database.name}"
                if value and not index_id:
                    try:
                        row = _row_text(table, table_decoder(table.columns)(value), plain_context(catalog))
                        return f"the row {row[:KEY_CHARACTERS_MAX]} of {name}"
                    except msgspec.MsgspecError, ValueError, TypeError, LookupError:  # the value itself is damaged
                        pass
                index = next((each for each in catalog.indexes_of(table) if index_id in each.index_ids), None)
                kind = f"entry of index {index.name}" if index_id and index is not None else "row"
                return f"the {kind} with the key 0x{key[keys.PREFIX_LENGTH :].hex()} of {name}"
    return f"the key 0x{key.hex()}"


def _row_text(table: Table, row: Row, context: Context) -> str:
    every_column = [column.number for column in table.columns if not column.dropped]
    return _columns_text(table, table.key_columns or every_column, row, context)


def _columns_text(table: Table, numbers: Sequence[int], row: Row, context: Context) -> str:
    columns = [table.columns[number - 1] for number in numbers]
    labels = ", ".join(quote_identifier(column.name) for column in columns)
    texts = ", ".join(value_text(column.type, row[column.number - 1], context) for column in columns)
    return f"({labels})=({texts})"


class _TableCheck:
    def __init__(self, view: Tables, catalog: Catalog, table: Table, result: Integrity, unindexed: Rdict) -> None:
        self._view = view
        self._catalog = catalog
        self._table = table
        self._result = result
        self._unindexed = unindexed
        self._context = plain_context(catalog)
        # Binding a stored expression needs only these two parts of a session.
        self._environment = cast(
            "DdlEnvironment", SimpleNamespace(draft=SimpleNamespace(catalog=catalog), context=self._context)
        )
        self._name = qualified_name(catalog, table)
        self._decode, self._encode = table_decoder(table.columns), checked_encoder(table.columns)
        self._required = [column for column in table.columns if column.not_null and not column.dropped]
        self._indexes = [index for index in catalog.indexes_of(table) if index.is_maintained]
        self._with_routines = [index for index in self._indexes if index_calls_routine(catalog, index)]
        self._indexes = [index for index in self._indexes if index not in self._with_routines]
        self._entries_of = {
            index.oid: entries_maker(self._environment, table, index) for index in self._indexes if not index.holds_rows
        }
        self._hits: Counter[int] = Counter()

    def run(self) -> None:
        """Check one table: from its rows to the indexes and constraints, from the indexes back, and then the count."""
        # A row with a wrong type or NULL is reported once, since the other checks could not rely on its values.
        checks, row_count = list(self._row_checks()), 0
        for key, value in self._scan(0):
            row_count += 1
            if (row := self._typed_row(value)) is None:
                self._report("", "a value does not have its column's type", f"0x{key[keys.PREFIX_LENGTH :].hex()}")
                continue
            if nulls := self._null_columns(row):
                for name in nulls:
                    self._report(name, "NULL in a NOT NULL column", self._row_text(row))
                continue  # compiled expressions rely on NOT NULL
            for name, check in checks:
                try:
                    check(key, row)
                except SqlError as error:
                    self._report(name, f"cannot be evaluated (SQLSTATE {error.sqlstate})", self._row_text(row))

        # The rows had their entries. Now look for entries without a row, and for duplicates that entries can hide.
        for index in self._indexes:
            if not index.holds_rows:
                self._check_stale_entries(index)
                if index.unique and not index.immediate:
                    self._check_deferrable_unique(index)

        # Entries that a routine computed are compared with their lists. Without lists, only the row's existence can be.
        for index in (*self._indexes, *self._with_routines):
            if index.has_entry_lists:
                self._check_entry_lists(index)
            elif index in self._with_routines:
                self._skip(index.name)
                for entry, suffix in self._scan(index.index_id):
                    if self._get(keys.prefix(self._table.storage, 0) + suffix) is None:
                        self._report_key(index, _STALE, entry)

        stored_count = self._view.sizes.row_count(self._table.storage).rows
        if stored_count != row_count:
            self._report("", f"the stored row count is {stored_count}, but there are {row_count} rows", "")
        self._result.table_count += 1
        self._result.row_count += row_count

    def _typed_row(self, value: bytes) -> Row | None:
        """Decode a stored row. Return None if a value does not have its column's type."""
        try:
            self._encode(row := self._decode(value))
        except SqlError, ArithmeticError, LookupError, TypeError, ValueError:
            return None
        return row

    def _row_checks(self) -> Iterator[tuple[str, RowCheck]]:
        """Yield (object name, check) for all that each row must satisfy, and record what cannot be checked."""
        for index in self._indexes:
            yield index.name, self._row_key_check(index) if index.holds_rows else self._index_check(index)

        # Routines need a session, so entries that depend on one cannot be recomputed, only compared with their lists.
        for index in [each for each in self._with_routines if each.has_entry_lists and each.valid]:
            if index.is_ordered and not may_call_routine(self._catalog, index.predicate):
                yield index.name, self._listed_check(index)
            else:
                self._skip(f"{index.name} (rows without entries)")

        # A constraint that is NOT VALID may have violating rows. Unique constraints are covered by their indexes.
        for constraint in self._table.constraints:
            if constraint.validated and constraint.kind == "f":
                if self._depends_on_time_zone(constraint):
                    self._skip(constraint.name)
                else:
                    yield constraint.name, self._foreign_key_check(constraint)
            elif constraint.kind == "x" and self._catalog.index(constraint.index) not in self._with_routines:
                yield constraint.name, self._exclusion_check(constraint)
            elif constraint.validated and constraint.kind == "c" and constraint.expression is not None:
                if self._can_evaluate(constraint.expression, self._table):
                    yield constraint.name, self._condition_check(constraint.name, constraint.expression)
                else:
                    self._skip(constraint.name)

        for column in self._table.columns:
            if not column.dropped:
                yield from self._domain_checks(column)

        # A partition's rows must be within the bounds of every level above it.
        above = [each.partition_key for each in ancestors(self._catalog, self._table)]
        if any(may_call_routine(self._catalog, part.expression) for key in above if key for part in key.parts):
            self._skip("partition bound")
        elif above:
            yield "", self._bound_check()

    def _listed_check(self, index: Index) -> RowCheck:
        """Return a check that a row has an entry list in a B-tree, whatever the function computes for it."""
        lists = EntryLists(self._table.storage, index)
        is_indexed = expressions.row_function(self._environment, [index.predicate or "true"], self._table)

        def check(key: bytes, row: Row) -> None:
            if is_indexed(row)[0] and self._get(lists.start + key[keys.PREFIX_LENGTH :]) is None:
                self._report(index.name, "index entry missing", self._row_text(row))

        return check

    def _exclusion_check(self, constraint: Constraint) -> RowCheck:
        exclusion = table_writer(self._environment, self._table).exclusions[constraint.index]
        reader = Transaction(self._view.store, self._view.snapshot, int, read_only=True)

        def check(key: bytes, row: Row) -> None:
            if exclusion.find(reader, row, self._context, key, locks=False) is not None:
                self._report(constraint.name, "exclusion constraint violated", self._row_text(row))

        return check

    def _bound_check(self) -> RowCheck:
        fits = table_writer(self._environment, self._table).fits

        def check(key: bytes, row: Row) -> None:
            if fits is not None and not fits(row, self._context):
                self._report("", "row outside the partition's bound", self._row_text(row))

        return check

    def _domain_checks(self, column: Column) -> Iterator[tuple[str, RowCheck]]:
        for domain in domains_of(self._catalog, column.type):
            for constraint in domain.constraints:
                if not constraint.validated or constraint.expression is None:
                    continue
                name, value_table = f"{column.name}: {constraint.name}", value_row(domain)
                if self._can_evaluate(constraint.expression, value_table):
                    compute = expressions.row_function(self._environment, [constraint.expression], value_table)
                    yield name, partial(self._check_domain_value, name, column, compute)
                else:
                    self._skip(name)

    def _check_domain_value(
        self, name: str, column: Column, compute: Callable[[Row], tuple[object, ...]], key: bytes, row: Row
    ) -> None:
        """Report a value that violates a domain's CHECK constraint.

        NULL passes: as in PostgreSQL, an outer join can put a NULL into a column of any domain.
        """
        value = row[column.number - 1]
        if value is not None and compute([value])[0] is False:
            self._report(name, "check constraint violated", self._row_text(row))

    def _can_evaluate(self, text: str, table: Table) -> bool:
        is_builtin = not may_call_routine(self._catalog, text)
        return is_builtin and expressions.is_stored_immutable(self._environment, text, table)

    def _skip(self, name: str) -> None:
        self._result.skipped.append(f"{self._catalog.database.name}: {self._name}: {name}")

    def _null_columns(self, row: Row) -> list[str]:
        return [column.name for column in self._required if row[column.number - 1] is None]

    def _condition_check(self, name: str, expression: str) -> RowCheck:
        compute = expressions.row_function(self._environment, [expression], self._table)

        def check(key: bytes, row: Row) -> None:
            if compute(row)[0] is False:
                self._report(name, "check constraint violated", self._row_text(row))

        return check

    def _depends_on_time_zone(self, constraint: Constraint) -> bool:
        """Check whether the foreign key compares a timestamp or date with a timestamptz.

        The result of such a comparison depends on the time zone of the session that wrote the row.
        """
        own = types_of(self._table, constraint.columns)
        referenced = types_of(self._catalog.table(constraint.foreign_table), constraint.foreign_columns)
        return any(pair.count(oids.TIMESTAMPTZ) == 1 for pair in zip(own, referenced, strict=True))

    def _foreign_key_check(self, constraint: Constraint) -> RowCheck:
        parent = self._catalog.table(constraint.foreign_table)
        finder = parent_finder(self._catalog, parent, constraint)

        def check(key: bytes, row: Row) -> None:
            values = tuple([row[number - 1] for number in constraint.columns])
            if None in values:
                is_valid = not constraint.match_full or all(value is None for value in values)
            else:
                wanted = in_parent_types(self._table, parent, constraint, values, self._context)
                parent_key = None if wanted is None else finder.key(wanted)
                is_valid = parent_key is not None and self._get(parent_key) is not None
                if wanted is not None and constraint.has_period:
                    is_valid = bool(finder.find_all(self._environment.transaction, wanted))
            if not is_valid:
                text = _columns_text(self._table, constraint.columns, row, self._context)
                self._report(constraint.name, "foreign key violated", text)

        return check

    def _row_key_check(self, index: Index) -> RowCheck:
        """Return a check that a row is stored under its own primary key values, which rules out duplicates."""
        encode = keys.key_encoder(keys.prefix(self._table.storage, 0), row_key_columns(self._table))

        def check(key: bytes, row: Row) -> None:
            values = [row[number - 1] for number in self._table.row_key]
            if encode(values) != key:
                self._report(index.name, "row stored under a different key", self._row_text(row))

        return check

    def _index_check(self, index: Index) -> RowCheck:
        entries_of = self._entries_of[index.oid]

        def check(key: bytes, row: Row) -> None:
            for entry, suffix, is_unique in entries_of(row, key):
                stored = self._get(entry)
                if stored == suffix:
                    self._hits[index.oid] += 1
                elif not index.valid:
                    continue  # still being built
                elif is_unique and self._is_duplicate(index, entry, stored):
                    self._report(index.name, "duplicate key", self._key_text(index, row))
                else:
                    self._report(index.name, "index entry missing", self._key_text(index, row))

        return check

    def _is_duplicate(self, index: Index, entry: bytes, stored: bytes | None) -> bool:
        """Check whether another row has this unique key: the row that the entry points to, or an earlier one."""
        if stored is not None and self._belongs_to_row(index, entry, stored):
            return True
        digest = hashlib.sha256(entry).digest()
        was_seen = self._unindexed.get(digest) is not None
        self._unindexed[digest] = b""
        return was_seen

    def _belongs_to_row(self, index: Index, entry: bytes, suffix: bytes) -> bool:
        key = keys.prefix(self._table.storage, 0) + suffix
        value = self._get(key)
        if value is None:
            return False
        row = self._typed_row(value)
        if row is None or self._null_columns(row):
            return True  # reported by `run`, and not checked further
        try:
            entries = self._entries_of[index.oid](row, key)
        except SqlError:
            return False  # `run` reports the error for this row
        return any(entry == wanted for wanted, _, _ in entries)

    def _check_stale_entries(self, index: Index) -> None:
        if sum(1 for _ in self._scan(index.index_id)) == self._hits[index.oid]:
            return
        for entry, suffix in self._scan(index.index_id):
            if not self._belongs_to_row(index, entry, suffix):
                self._report_key(index, _STALE, entry)

    def _check_entry_lists(self, index: Index) -> None:
        lists, rows_at = EntryLists(self._table.storage, index), keys.prefix(self._table.storage, 0)
        hits = 0
        for key, value in self._scan(index.index_ids[1]):
            suffix = key[keys.PREFIX_LENGTH :]
            if self._get(rows_at + suffix) is None:
                self._report_key(index, "entry list without a row", key)
            for entry in lists.decode(value)[0]:
                if self._get(entry) == suffix:
                    hits += 1
                elif index.valid:
                    self._report_key(index, "listed entry missing", entry)
        if index.valid and sum(1 for _ in self._scan(index.index_id)) != hits:
            for entry, suffix in self._scan(index.index_id):
                if entry not in lists.decode(self._get(lists.start + suffix))[0]:
                    self._report_key(index, "index entry not listed for its row", entry)

    def _report_key(self, index: Index, problem: str, key: bytes) -> None:
        self._report(index.name, problem, f"0x{key[keys.PREFIX_LENGTH :].hex()}")

    def _check_deferrable_unique(self, index: Index) -> None:
        """Report duplicate keys in the index of a deferrable unique constraint.

        Its entries end with the row's key, so duplicates are adjacent.
        """
        previous = None
        for entry, suffix in self._scan(index.index_id):
            key = entry[: -len(suffix)]
            if key == previous and (value := self._get(keys.prefix(self._table.storage, 0) + suffix)) is not None:
                row = self._typed_row(value)
                if row and (index.nulls_not_distinct or all(row[part.number - 1] is not None for part in index.key)):
                    self._report(index.name, "duplicate key", self._key_text(index, row))
            previous = key

    def _get(self, key: bytes) -> bytes | None:
        return self._view.store.get(key, self._view.snapshot)

    def _scan(self, index_id: int) -> Iterator[tuple[bytes, bytes]]:
        low = keys.prefix(self._table.storage, index_id)
        scan = self._view.store.scan(low, keys.successor(low), self._view.snapshot)
        while not scan.done:
            yield from scan.fetch(BATCH_ROWS)

    def _key_text(self, index: Index, row: Row) -> str:
        if not index.is_ordered:
            return self._row_text(row)
        return index_key_text(self._environment, self._table, index, row)

    def _row_text(self, row: Row) -> str:
        return _row_text(self._table, row, self._context)

    def _report(self, name: str, problem: str, key: str) -> None:
        group = (self._catalog.database.name, self._name, name, problem)
        self._result.counts[group] += 1
        if self._result.counts[group] <= NAMED_MAX:
            shown = key if len(key) <= KEY_CHARACTERS_MAX else f"{key[:KEY_CHARACTERS_MAX]}..."
            self._result.violations.append(Violation(*group, shown))
