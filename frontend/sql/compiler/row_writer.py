"""`RowWriter`: all the steps of writing one row of a table, compiled once per table version.

    insert   generated columns → NOT NULL (23502) → CHECK (23514) → duplicate checks (23505) → row → index entries
    update   the same for the changed columns; a new primary key moves the row and all its index entries
    delete   the row and its index entries become tombstones

INSERT, UPDATE, DELETE, foreign key actions, COPY and index backfill all use it, so the key layout is defined in one
place:

    row      prefix(storage, 0) + primary key columns, or an 8-byte row id                     → msgpack array
    entry    prefix(storage, index) + key columns with NULL markers [+ the row key's suffix]   → the row key's suffix
             an inverted index has one entry per item of the value: see frontend.sql.executor.gin
    list     a row's entries in an index that calls a function: see frontend.sql.executor.entry_lists

The suffix is appended in non-unique indexes, and in unique indexes if a key part is NULL and NULLs are distinct. Such
entries never collide and are not checked at COMMIT. Deferrable unique constraints store their entries like non-unique
indexes; their rows are checked at the end of the statement (`foreign_keys.py`). A plain UPDATE of columns that no
foreign key could reference is a non-key update.

Hot path: the functions are generated code that works on `row`, a list ordered by attribute number. Inserting a row of
four columns takes 3 µs, plus 2.5 µs for the duplicate check's read. `insert_many` skips that read when the keys cannot
exist, and takes 1 µs per row. Benchmarked by tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property, partial
from struct import Struct
from typing import Any, NamedTuple

from frontend.access.privileges import may_reveal_values
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_value_size, value_bytes
from frontend.locks import table as locks
from frontend.sql.compiler.codegen import Binding, Function, Module, Scope
from frontend.sql.compiler.exclusion import Exclusion
from frontend.sql.compiler.expressions import is_atom, plain_function
from frontend.sql.compiler.partition_routing import bound_test
from frontend.sql.deparse.stored_text import key_names
from frontend.sql.executor import key_ranges
from frontend.sql.executor.change_logging import begin_change, log_inserts, log_row
from frontend.sql.executor.entry_lists import EntryLists
from frontend.sql.executor.gin import entry_maker, index_classes
from frontend.sql.executor.key_types import part_column, row_key_columns
from frontend.sql.executor.prefetching import prefetch_keys
from frontend.sql.plan import logical, walk
from frontend.sql.plan.walk import references
from frontend.transaction.dpu import ACCESS_BYTES_MIN
from frontend.transaction.transaction import KEY_SHARE, Transaction
from frontend.transaction.write_buffer import (
    DELETE,
    ENTRY_DELETE,
    ENTRY_PUT,
    INSERT,
    KEY_UPDATE,
    MOVED,
    UNIQUE_DELETE,
    UNIQUE_PUT,
    UPDATE,
)
from frontend.types.registry import is_container, type_by_oid
from frontend.types.representations import checked_encoder
from frontend.types.streamed_size import RowLimit
from storage.catalog.objects import Index, KeyPart, Table
from storage.catalog.partitions import row_converter
from storage.encoding.change_log import NEW_KEY
from storage.encoding.keys import PREFIX_LENGTH, KeyColumn, column_encoder, prefix, successor
from storage.encoding.rows import heads_decoder, row_encoder, table_decoder
from storage.optimizations import ENABLED

Row = list[Any]
NewWrite = tuple[bytes, bytes, int]
"""(key that has not been written before, its post-image, kind of write)."""

Scanner = Callable[["Transaction", list[tuple[bytes, bytes]], "Context"], list[NewWrite]]
"""A function from (transaction, stored (key, row) pairs, context) to the writes for those rows, in row order."""

WRITERS_MAX = 512
_FREE_SCANS_MAX = 12
"""Maximum number of range scans per `_DuplicateCheck`. It suffices for a batch of random keys, where a new smallest key
appears about once each time the number of keys doubles.
"""

_ROW_ID = Struct(">IHQ")

_PUT_LIST = "transaction.put(*write)"

_writers: OrderedDict[tuple[Hashable, ...], tuple[tuple[object, ...], RowWriter]] = OrderedDict()


def index_columns(bound: logical.BoundIndex) -> list[KeyColumn]:
    """Return the encoding of each key column of an index."""
    return [part_column(key.type, part) for key, part in zip(bound.keys, bound.index.key, strict=True)]


def with_generated(target: logical.WriteTarget, assigned: frozenset[int]) -> frozenset[int]:
    """Return the attributes that an UPDATE assigns, and the generated columns that it therefore computes again."""
    assigned_ids = {target.row_ids[number - 1] for number in assigned}
    return assigned.union([number for number, value in target.generated if references(value) & assigned_ids])


def row_writer(target: logical.WriteTarget) -> RowWriter:
    """Return the cached `RowWriter` for this version of the table and its indexes."""
    parts: tuple[object, ...] = (target.table, *[bound.index for bound in target.indexes])
    if target.table.parent or target.keys or target.routed_from:
        parts += (*[key.table for key in target.ancestors], target.keys, target.routed_from)
    expressions = target.generated, target.checks, target.indexes, target.ancestors
    identity = (*map(id, parts), *walk.catalog_facts(expressions))
    found = _writers.get(identity)
    if found is not None:
        _writers.move_to_end(identity)
        return found[1]
    from frontend.sql.compiler.partition_writer import PartitionWriter

    writer = PartitionWriter(target) if target.keys else RowWriter(target)
    _writers[identity] = (parts, writer)
    if len(_writers) > WRITERS_MAX:
        _writers.popitem(last=False)
    return writer


class RowWriter:
    """Compiled functions that write the rows of one table.

    Attributes:
        exclusions: The table's exclusion constraints, by the OIDs of their indexes.
        decode: Decodes stored bytes to a row.
        fits(row, context): For a partition that is written directly, checks whether the row is within its bound.
        referable: Attribute numbers of the columns that a foreign key could reference.
    """

    def __init__(self, target: logical.WriteTarget) -> None:
        self.target = target
        self.table = target.table
        self.decode = table_decoder(target.table.columns)

        # The indexes are grouped by how their entries are written. The primary one has none, since it holds the rows.
        self.primary = next((bound.index for bound in target.indexes if bound.index.holds_rows), None)
        others = [bound for bound in target.indexes if not bound.index.holds_rows]
        self.secondary = [bound for bound in others if bound.index.is_ordered]
        self.inverted = [bound for bound in others if bound.index.is_inverted]
        self.without_entries = [bound for bound in others if bound.index.structure == "none"]

        # A foreign key can reference the primary key, or a unique index that is immediate, complete and on plain
        # columns, or a temporal key.
        self.referable = frozenset(self.table.row_key).union(
            *[
                [part.number for part in bound.index.key]
                for bound in self.secondary
                if (bound.index.exclusive or bound.index.temporal_key)
                and bound.predicate is None
                and all(part.number for part in bound.index.key)
            ]
        )

        self.exclusions = {
            bound.index.oid: Exclusion(target, bound, index_columns(bound)) for bound in others if bound.index.operators
        }
        self.fits = bound_test(target) if target.ancestors else None
        self._variants: dict[tuple[object, Hashable], Callable[..., Any]] = {}

    @cached_property
    def prepare(self) -> Callable[..., None]:
        """Return a function of (row, context) that computes generated columns, and checks NOT NULL and CHECK."""
        return self._variant(_WriterSource.write_prepare)

    @cached_property
    def insert(self) -> Callable[..., bytes]:
        """Return a function of (transaction, row, context) that prepares and stores a row, and returns its key.

        It raises 23505 for a duplicate.
        """
        return self._variant(_WriterSource.write_store, "insert")

    @cached_property
    def store(self) -> Callable[..., bytes]:
        """Return a function like `insert`, for a row that is already prepared."""
        return self._variant(_WriterSource.write_store, "store")

    @cached_property
    def delete(self) -> Callable[..., None]:
        """Return a function of (transaction, key, row, context) that deletes the row and its index entries."""
        return self._variant(_WriterSource.write_delete)

    @cached_property
    def insert_many(self) -> Callable[..., int]:
        """Return a function of (transaction, rows, context, row_kind=INSERT) that inserts a batch of rows.

        Rewrite jobs pass MOVED. It does not check exclusion constraints (see `stores_batches`).
        """
        return self._variant(_WriterSource.write_insert_many)

    @cached_property
    def moved_writes(self) -> Callable[..., list[NewWrite]]:
        """Return a function of (transaction, rows, context) that prepares rewritten rows and lists their writes.

        The caller must look for duplicate keys.
        """
        return self._variant(_WriterSource.write_moved)

    @cached_property
    def streamed_limit(self) -> RowLimit:
        """Return the limit on the size of rows that applies while the table is published."""
        return RowLimit(self.table)

    def _variant(self, write: Callable[..., None], *arguments: Hashable) -> Callable[..., Any]:
        """Return the function that a method of `_WriterSource` generates, compiling it on first use."""
        found = self._variants.get((write, arguments))
        if found is None:
            source = _WriterSource(self, Module(plain=True))
            write(source, *arguments)
            names = source.module.execute("writer")
            found = self._variants[write, arguments] = names[source.expressions.function.name]
        return found

    @property
    def stores_batches(self) -> bool:
        """Check whether `insert_many` enforces all constraints that `insert` does."""
        return not any(bound.operators for target in (self.target, *self.target.leaves) for bound in target.indexes)

    def read(self, transaction: Transaction, key: bytes) -> Row:
        """Return the row with this key, which must exist."""
        return self.decode(transaction.get(key) or b"")

    def checked_keys(self, changed: frozenset[int] | None = None) -> list[logical.BoundIndex | None]:
        """Return the unique indexes in which a write looks for duplicates; None stands for the key of the rows.

        Args:
            changed: The attributes that an UPDATE assigns, or None for an INSERT.
        """
        touched = with_generated(self.target, changed or frozenset())
        touched_ids = {self.target.row_ids[number - 1] for number in touched}
        found: list[logical.BoundIndex | None] = [
            bound
            for bound in self.secondary
            if bound.index.exclusive and (changed is None or references((bound.keys, bound.predicate)) & touched_ids)
        ]
        return [None, *found] if any(changed is None or number in touched for number in self.table.row_key) else found

    def prefetch(
        self,
        transaction: Transaction,
        rows: Iterable[Row | None],
        context: Context,
        changed: frozenset[int] | None = None,
        *,
        with_rows: bool = False,
    ) -> None:
        """Fetch from a remote store what the duplicate checks of these new rows will read, ignoring None.

        Args:
            changed: The attributes that an UPDATE assigns, or None for an INSERT.
            with_rows: Also fetch the rows that they conflict with.
        """
        if transaction.store.storage_nodes is not None:  # A secondary process usually reads files instead.
            prefetch_keys(transaction, self.unique_keys(rows, context, changed), with_rows=with_rows)

    def unique_keys(self, rows: Iterable[Row | None], context: Context, changed: frozenset[int] | None) -> list[bytes]:
        """Return the keys that the duplicate checks of these rows will read. The arguments are those of `prefetch`."""
        found: list[bytes] = self._variant(_WriterSource.write_unique_keys, changed)(filter(None, rows), context)
        return found

    def generate(self, key: bytes | None, row: Row, context: Context, changed: frozenset[int] | None) -> None:
        """Compute the generated columns in place, as they will be stored, without checking any constraint.

        An UPDATE passes the old row's key and the attributes that it assigns. An INSERT passes None for both.
        """
        self._variant(_WriterSource.write_generate, changed)(row, context)

    def updater(self, changed: frozenset[int]) -> Callable[..., bytes]:
        """Return the update function for statements that assign the attributes `changed`.

        The function takes (transaction, key, old, new, context) and returns the row's key after the update.
        """
        return self._variant(_WriterSource.write_update, changed)

    def update(self, transaction: Transaction, key: bytes, old: Row, new: Row, context: Context | None = None) -> bytes:
        """Replace a row, assuming that any column may have changed, and return its new key."""
        everything = frozenset([column.number for column in self.table.columns if not column.dropped])
        return self.updater(everything)(transaction, key, old, new, context)

    def check_outdated_update(self, key: bytes, new: Row, context: Context) -> None:
        """Raise the error, if any, that an update meets before it finds that a routine has changed the row."""
        self.prepare(new, context)

    def conflict_finder(self, arbiters: tuple[int, ...], skips: bool) -> Callable[..., bytes | None]:
        """Return a function that finds the existing row that a new row conflicts with, for ON CONFLICT.

        The function takes (transaction, row, context) and returns the conflicting row's key, or None.

        Args:
            arbiters: OIDs of the unique indexes to check; empty for all of them.
            skips: The action is DO NOTHING, so no write or lock of the existing row follows.
        """
        return self._variant(_WriterSource.write_conflict, arbiters, skips)

    def entry_maker(self, index_oid: int) -> Callable[..., tuple[bytes, bytes, bool] | None]:
        """Return a function that computes a row's entry in one index, for the backfill of CREATE INDEX.

        The function takes (row, row key, context) and returns (entry key, value, whether the entry must be unique), or
        None if the index predicate excludes the row. Two unique entries with equal keys are a duplicate.
        """
        return self._variant(_WriterSource.write_entry, index_oid)

    def scanner(self, index_oid: int | None) -> Scanner:
        """Return a function that computes the writes of an index build or table rewrite for a batch of rows.

        The function takes (transaction, a few hundred stored (key, row) pairs, context) and returns the writes in row
        order.

        Args:
            index_oid: The index being built; None for a table rewrite, which writes the rows and all index entries.
        """
        return self._variant(_WriterSource.write_scanned, index_oid)

    def items_maker(self, index_oid: int) -> Callable[..., list[bytes]]:
        """Return a function from (row, row key, context) to the row's entry keys in an inverted (GIN) index.

        The value to store in each entry is the row key without its table prefix.
        """
        return self._variant(_WriterSource.write_items, index_oid)

    # ── errors ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _error(self, sqlstate: str, message: str, context: Context | None, **fields: Any) -> SqlError:
        found = context.catalog.objects.get(self.table.schema) if context is not None else None
        return SqlError(sqlstate, message, schema=found.name if found else None, table=self.table.name, **fields)

    def not_null_violation(self, row: Row, context: Context | None) -> SqlError:
        """Build the 23502 error for the first NOT NULL column that is NULL in `row`."""
        checked = [each.columns[0] for each in self.table.constraints if each.is_not_null]
        number = min(each for each in (*self.target.not_null, *self.table.row_key, *checked) if row[each - 1] is None)
        name = self.table.columns[number - 1].name
        message = f'null value in column "{name}" of relation "{self.table.name}" violates not-null constraint'
        return self._error("23502", message, context, detail=self._failing_row(row, context), column=name)

    def check_violation(self, name: str, row: Row, context: Context | None) -> SqlError:
        """Build the 23514 error for a row that violates the CHECK constraint `name`, or 23502 for NOT NULL."""
        if any(each.name == name and each.is_not_null for each in self.table.constraints):
            return self.not_null_violation(row, context)
        message = f'new row for relation "{self.table.name}" violates check constraint "{name}"'
        return self._error("23514", message, context, detail=self._failing_row(row, context), constraint=name)

    def partition_violation(self, row: Row, context: Context | None) -> SqlError:
        """Build the 23514 error for a row that is written to a partition but lies outside its bound."""
        message = f'new row for relation "{self.table.name}" violates partition constraint'
        return self._error("23514", message, context, detail=self._failing_row(row, context))

    def deferrable_arbiter(self, index: str, context: Context | None) -> SqlError:
        """Build the 55000 error for a deferrable ON CONFLICT arbiter, whose conflicts are unknown until COMMIT."""
        message = "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters"
        return self._error("55000", message, context, constraint=index)

    def duplicate(
        self, index: Index | None, types: Sequence[int], values: Sequence[Any], context: Context, key: bytes
    ) -> SqlError:
        """Build the 23505 error for a duplicate of the row or index entry stored under `key`."""
        name = index.name if index is not None else f"{self.table.name}_pkey"
        parts = [KeyPart(number=number) for number in self.table.row_key] if index is None else index.key
        numbers, names = [part.number for part in parts], key_names(context.catalog, self.table, parts)
        texts = ", ".join([value_text(kind, value, context) for kind, value in zip(types, values, strict=True)])
        may_reveal = may_reveal_values(context.principal, self.table, numbers)
        detail = f"Key ({names})=({texts}) already exists." if may_reveal else None
        message = f'duplicate key value violates unique constraint "{name}"'
        error = self._error("23505", message, context, detail=detail, constraint=name)
        error.violating_key = key
        return error

    def _failing_row(self, row: Row, context: Context | None) -> str | None:
        table = self.target.routed_from or self.table
        convert = row_converter(self.table, table)
        return _failing_row(table, row if convert is None else convert(row), context)


def check_option_violation(view: str, table: Table, row: Row, context: Context) -> SqlError:
    """Build the 44000 error for a row of `table` that the view through which it was written does not show."""
    message = f'new row violates check option for view "{view}"'
    return SqlError("44000", message, detail=_failing_row(table, row, context))


def _failing_row(table: Table, row: Row, context: Context | None) -> str | None:
    """Return the "Failing row contains" DETAIL with the values that the role may see, or None if none.

    Column names are included if some columns are hidden.
    """
    live = [column for column in table.columns if not column.dropped]
    visible = live
    if context is not None and not may_reveal_values(context.principal, table, [0]):
        visible = [column for column in live if may_reveal_values(context.principal, table, [column.number])]
        if not visible:
            return None
    texts = []
    for column in visible:
        value = row[column.number - 1]
        text = value_text(column.type, value, context)
        texts.append(text if len(text.encode()) <= 64 else text.encode()[:64].decode(errors="ignore") + "...")
    names = "" if visible is live else f"({', '.join([column.name for column in visible])}) = "
    return f"Failing row contains {names}({', '.join(texts)})."


def value_text(type_oid: int, value: Any, context: Context | None) -> str:
    """Format a value for the DETAIL of an error."""
    if value is None:
        return "null"
    return type_by_oid(type_oid).output(value, context)  # type: ignore[arg-type]


def _with_suffix(items: str) -> str:
    """Return the source of a row's entry keys in an inverted index, given that of its items."""
    return f"[item + suffix for item in {items}]"


def _put_kind(unique: str) -> str:
    """Return the source of the write kind of a new index entry, given that of the test whether it is unique."""
    return f"{UNIQUE_PUT} if {unique} else {ENTRY_PUT}" if unique else str(ENTRY_PUT)


def _is_foreign_entry(transaction: Transaction, entry: bytes, suffix: bytes) -> bool:
    """Check whether an entry of a unique index that is being built points to a duplicate of the row with `suffix`."""
    if transaction.get(entry) in (None, suffix):
        return False
    transaction.lock(entry, KEY_SHARE)  # If the other row is deleted, the build may give the entry to this one.
    return True


class _Moved(NamedTuple):
    """Names of the locals that hold one index's old and new entry in an UPDATE, and whether each must be unique."""

    old: str
    new: str
    unique_old: str
    unique_new: str


class _WriterSource:
    """Generates the source of a `RowWriter`'s functions."""

    def __init__(self, writer: RowWriter, module: Module) -> None:
        self.writer = writer
        self.target = writer.target
        self.table = writer.table
        self.module = module
        self.storage = self.table.storage

    def _function(self, name: str, parameters: list[str]) -> Function:
        function, self.expressions = plain_function(name, parameters, self.module)
        return function

    def _scope(self, row: str, checked: bool) -> Scope:
        never = {*self.target.not_null, *self.table.row_key} if checked else set()
        return {
            identity: Binding(f"{row}[{place}]", place + 1 not in never)
            for place, identity in enumerate(self.target.row_ids)
            if identity
        }

    # ── preparing ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _touched(self, changed: frozenset[int]) -> frozenset[int]:
        """Return the attributes whose constraints and indexes an UPDATE of `changed` maintains."""
        if ENABLED.narrow_updates:
            return with_generated(self.target, changed)
        return frozenset([column.number for column in self.table.columns if not column.dropped])

    def _generate(self, function: Function, row: str, changed: frozenset[int] | None) -> None:
        for number, expression in self.target.generated:
            if changed is None or number in with_generated(self.target, changed):
                code = self.expressions.code(expression, self._scope(row, False))
                function.line(f"{row}[{number - 1}] = {code}")

    def write_generate(self, changed: frozenset[int] | None) -> None:
        function = self._function("generate", ["row", "context"])
        self._generate(function, "row", changed)
        function.finish("None")

    def _prepare(self, function: Function, row: str, changed: frozenset[int] | None) -> None:
        """Emit generated columns and the NOT NULL and CHECK tests. `changed` is None for a new row."""
        touched = self._touched(changed or frozenset())
        self._generate(function, row, changed)
        for column in self.table.columns:
            # An array or row can refer to one value many times, and is expanded only when it is encoded.
            if not column.dropped and is_container(column.type) and (changed is None or column.number in touched):
                check, size = self.module.bind(check_value_size, "check_size"), self.module.bind(value_bytes, "size")
                function.line(f"{check}({size}({row}[{column.number - 1}]))")
        numbers = sorted({*self.target.not_null, *self.table.row_key})
        if changed is not None:
            numbers = [number for number in numbers if number in touched]
        writer = self.module.bind(self.writer, "writer")
        bound = ""
        if self.target.ancestors:
            fits = self.module.bind(self.writer.fits, "fits")
            bound = f"if not {fits}({row}, context): raise {writer}.partition_violation({row}, context)"
        if bound and changed is not None:  # PostgreSQL tests the bound first in an UPDATE, and last in an INSERT.
            function.line(bound)
        if numbers:
            tests = " or ".join([f"{row}[{number - 1}] is None" for number in numbers])
            function.line(f"if {tests}: raise {writer}.not_null_violation({row}, context)")
        strict = self._scope(row, True)
        for constraint, expression in self.target.checks:  # Also for unchanged columns: a function may have changed.
            with function.block(f"if {self.expressions.fails(expression, strict)}:"):
                function.line(f"raise {writer}.check_violation({constraint.name!r}, {row}, context)")
        if bound and changed is None:
            function.line(bound)

    def write_prepare(self) -> None:
        function = self._function("prepare", ["row", "context=None"])
        function.line("pass")
        self._prepare(function, "row", None)
        function.finish()

    # ── keys ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _row_key(self, row: str, row_id: str = "transaction.next_row_id()") -> str:
        """Return the source of the row's key: the encoded primary key, or a hidden row id."""
        columns = row_key_columns(self.table)
        storage = self.module.bind(self.storage, "storage")  # Without a literal, partitions share their compiled code.
        if not columns:
            pack = self.module.bind(_ROW_ID.pack, "pack")
            return f"{pack}({storage}, 0, {row_id})"
        values = [f"{row}[{number - 1}]" for number in self.table.row_key]
        packer = key_ranges.integer_packer(columns[0]) if len(columns) == 1 else None
        if packer is not None:
            return f"{self.module.bind(packer[0], 'pack')}({storage}, 0, {values[0]} + {packer[1]})"
        maker = self.module.bind(key_ranges.key_maker(prefix(self.storage, 0), columns), "make_key")
        return f"{maker}({', '.join(values)})"

    def _entry(
        self, function: Function, bound: logical.BoundIndex, row: str, suffix: str, name: str
    ) -> tuple[str, list[str]]:
        """Emit code that assigns the index entry's key to `name`; return (unique test, key values).

        The unique test is source that is true if the entry must be unique: "" for never, "True" for always. The caller
        tests the predicate of a partial index.
        """
        scope = self._scope(row, True)
        base = self.module.bind(prefix(self.storage, bound.index.index_id), "entries_at")
        values: list[str] = []
        tests: list[str] = []
        codes: list[str] = []
        for key, column in zip(bound.keys, index_columns(bound), strict=True):
            binding = self.expressions.value(key, scope)
            code = binding.code if is_atom(binding.code) else function.local(binding.code)
            values.append(code)
            if binding.nullable:
                tests.append(f"{code} is not None")
            codes.append(f"{self.module.bind(column_encoder(column), 'encode')}({code})")
        text = " + ".join([base, *[codes[place] for place in bound.index.entry_order]])
        if not bound.index.exclusive:
            function.line(f"{name} = {text} + {suffix}")
            return "", values
        if bound.index.nulls_not_distinct or not tests:
            function.line(f"{name} = {text}")
            return "True", values
        unique = function.local(" and ".join(tests), "unique")
        function.line(f"{name} = {text} if {unique} else {text} + {suffix}")
        return unique, values

    def _items(self, function: Function, bound: logical.BoundIndex, row: str) -> str:
        """Emit code that computes a row's inverted index entries without the row suffix; return the set's name."""
        name = self.module.fresh("items")
        make = self.module.bind(
            entry_maker(self.storage, bound.index.index_id, index_classes(bound.index)), "entries_of"
        )
        if bound.predicate is not None:
            function.line(f"{name} = set()")
        with self._if_indexed(function, bound, row):
            keys = [self.expressions.code(key, self._scope(row, True)) for key in bound.keys]
            function.line(f"{name} = {make}({', '.join(keys)})")
        return name

    def _evaluate(self, function: Function, indexes: list[logical.BoundIndex], row: str = "row") -> None:
        """Emit the expressions of indexes without entries, whose errors reject the row as in any other index."""
        for bound in indexes:
            with self._if_indexed(function, bound, row):
                function.line(self.expressions.tuple_of(bound.keys, self._scope(row, True)))

    def _lists(self, bound: logical.BoundIndex) -> str:
        """Return the name of the index's `EntryLists`, or "" if it has none."""
        return self.module.bind(EntryLists(self.storage, bound.index), "lists") if bound.index.has_entry_lists else ""

    def _add_list(self, function: Function, bound: logical.BoundIndex, entries: str, unique: str, add: str) -> None:
        """Emit code that runs the statement `add` for the `write` of a new row's entry list, if there is one."""
        if lists := self._lists(bound):
            function.line(f"for write in {lists}.writes(suffix, {entries}, {unique or False}): {add}")

    def _unless_listed(
        self, function: Function, bound: logical.BoundIndex, is_listed: str
    ) -> AbstractContextManager[object]:
        """Open a block for computing an old row's entries, where no entry list names them.

        While an index is being built, the build may commit a row's entries after this transaction's snapshot.
        """
        if not bound.index.has_entry_lists:
            return nullcontext()
        return function.block(f"if not {is_listed} and {not bound.index.valid}:")

    def _is_foreign(self, bound: logical.BoundIndex, entry: str, unique: str, suffix: str) -> str:
        """Return source that tests whether an old row's computed entry belongs to another row, or "" if it cannot."""
        if bound.index.valid or not unique:
            return ""
        return f"{unique} and {self.module.bind(_is_foreign_entry, 'is_foreign')}(transaction, {entry}, {suffix})"

    def _duplicate(self, bound: logical.BoundIndex | None, values: list[str], row: str, key: str) -> str:
        """Return source that raises 23505 for a duplicate of the key in the local `key`."""
        writer = self.module.bind(self.writer, "writer")
        if bound is None:
            types = tuple([self.table.columns[number - 1].type for number in self.table.row_key])
            values = [f"{row}[{number - 1}]" for number in self.table.row_key]
            index = self.writer.primary
        else:
            types = tuple([key.type for key in bound.keys])
            index = bound.index
        listed = f"({', '.join(values)},)"
        bound_index = self.module.bind(index, "index") if index is not None else "None"
        return f"raise {writer}.duplicate({bound_index}, {types!r}, {listed}, context, {key})"

    # ── the change log ─────────────────────────────────────────────────────────────────────────────────────────────

    def _log(self, function: Function, arguments: str) -> None:
        """Emit the call of `log_row` that precedes the write of a row, given its arguments from `kind` on."""
        log, table = self.module.bind(log_row, "log_row"), self.module.bind(self.table, "table")
        begin = self.module.bind(begin_change, "begin_change")
        with function.block(f"if transaction.database.has_published and {begin}(transaction, {table}, context):"):
            function.line(f"{log}(transaction, {table}, {arguments})")

    def _within_limit(self, encoded: str) -> str:
        return f"{self.module.bind(self.writer, 'writer')}.streamed_limit.require({encoded}, context)"

    def _log_update(self, function: Function, touched: frozenset[int], encode: str) -> None:
        key_columns = sorted(touched.intersection(self.target.key_columns))
        kind = KEY_UPDATE if key_columns or touched & self.writer.referable else UPDATE
        same = " and ".join([f"old[{number - 1}] == new[{number - 1}]" for number in key_columns])
        self._log(function, f"{kind}, key, {self._within_limit(f'{encode}(new)')}, 0 if {same or True} else {NEW_KEY}")

    def _log_inserts(self, function: Function, writes: str) -> None:
        """Emit the logging of a batch, given the source of a `for` clause that assigns each `value` and `kind`."""
        begin, log = self.module.bind(begin_change, "begin_change"), self.module.bind(log_inserts, "log_inserts")
        table = self.module.bind(self.table, "table")
        with function.block(f"if row_kind == {INSERT} and {begin}(transaction, {table}, context):"):
            row = self._within_limit("value")
            function.line(f"{log}(transaction, {table}, [{row} for {writes} if kind == {INSERT}])")

    # ── inserting ──────────────────────────────────────────────────────────────────────────────────────────────────

    def write_store(self, name: str) -> None:
        encode = self.module.bind(checked_encoder(self.table.columns), "encode_row")
        function = self._function(name, ["transaction", "row", "context=None"])
        if name == "insert":
            self._prepare(function, "row", None)
        function.line(f"key = {self._row_key('row')}")
        if self.table.row_key:
            function.line(f"if transaction.find(key) is not None: {self._duplicate(None, [], 'row', 'key')}")
        if self.writer.secondary or self.writer.inverted:
            function.line("suffix = key[6:]")
        puts = [(bound, *self._check_entry(function, bound)) for bound in self.writer.secondary]
        self._exclude(function, self.writer.secondary, "row, context")
        self._evaluate(function, self.writer.without_entries)
        self._log(function, f"{INSERT}, b'', {self._within_limit(f'{encode}(row)')}")
        is_private = "" if self.table.row_key else ", True"  # No other transaction has the new row id.
        function.line(f"transaction.put(key, {encode}(row), {INSERT}{is_private})")
        for bound, entry, kind in puts:
            with nullcontext() if bound.predicate is None else function.block(f"if {entry} is not None:"):
                function.line(f"transaction.put({entry}, suffix, {kind})")
                self._add_list(function, bound, f"[{entry}]", f"({kind}) == {UNIQUE_PUT}", _PUT_LIST)
        for bound in self.writer.inverted:
            items = self._items(function, bound, "row")
            function.line(f"for item in {items}: transaction.put(item + suffix, suffix, {ENTRY_PUT})")
            self._add_list(function, bound, _with_suffix(items), "", _PUT_LIST)
        function.finish("key")

    def _exclude(
        self, function: Function, indexes: list[logical.BoundIndex], arguments: str, condition: str = ""
    ) -> None:
        """Emit the checks of those exclusion constraints among `indexes` that are not deferrable."""
        for bound in indexes:
            if bound.operators and bound.index.immediate:
                exclusion = self.module.bind(self.writer.exclusions[bound.index.oid], "exclusion")
                function.line(f"{condition}{exclusion}.check(transaction, {arguments})")

    def _if_indexed(self, function: Function, bound: logical.BoundIndex, row: str) -> AbstractContextManager[None]:
        """Open a block for the rows that satisfy the index's predicate, if it has one."""
        test = "" if bound.predicate is None else self.expressions.test(bound.predicate, self._scope(row, True))
        return function.only_if(test)

    @contextmanager
    def _row_entry(
        self, function: Function, bound: logical.BoundIndex, suffix: str = "suffix"
    ) -> Iterator[tuple[str, str, list[str]]]:
        """Open a block for the index entry of `row`, if it has one. Yield its local and the results of `_entry`."""
        with self._if_indexed(function, bound, "row"):
            entry = self.module.fresh("entry")
            yield entry, *self._entry(function, bound, "row", suffix, entry)

    def _check_entry(self, function: Function, bound: logical.BoundIndex) -> tuple[str, str]:
        """Emit an index entry's key and its duplicate check, if any. Return the sources of its key and write kind."""
        with self._row_entry(function, bound) as (entry, unique, values):
            if unique:
                test = ("" if unique == "True" else f"{unique} and ") + f"transaction.find({entry}) is not None"
                function.line(f"if {test}: {self._duplicate(bound, values, 'row', entry)}")
        if bound.predicate is not None:
            function.preamble.append(f"{entry} = None")
            if unique not in ("", "True"):
                function.preamble.append(f"{unique} = False")
        return entry, str(UNIQUE_PUT) if unique == "True" else _put_kind(unique)

    def write_conflict(self, arbiters: tuple[int, ...], skips: bool) -> None:
        """Generate `conflict`, which returns the key of the row that a new row conflicts with, or None."""
        function = self._function("conflict", ["transaction", "row", "context=None"])
        rows_at = self.module.bind(prefix(self.storage, 0), "rows_at")

        def result(row_key: str, cause: str, strength: int = locks.KEY_SHARE) -> str:
            return f"transaction.rely_on({cause}, {strength}); " * skips + f"return {row_key}"

        for bound in self.target.indexes:
            index = bound.index
            if not (index.unique or index.operators) or (arbiters and index.oid not in arbiters):
                continue
            if not index.immediate:
                # As in PostgreSQL, this error is raised only if no earlier index has found a conflict.
                function.line(
                    f"raise {self.module.bind(self.writer.deferrable_arbiter, 'deferrable')}({index.name!r}, context)"
                )
                break
            if index.operators:
                exclusion = self.module.bind(self.writer.exclusions[index.oid], "exclusion")
                function.line(f"key = {exclusion}.find(transaction, row, context)")
                function.line(f"if key is not None: {result('key', 'key', locks.SHARE)}")
                continue
            if index.holds_rows:
                function.line(f"key = {self._row_key('row')}")
                function.line(f"if transaction.find(key, True) is not None: {result('key', 'key')}")
                continue
            with self._row_entry(function, bound, "b''") as (entry, unique, _):
                look_up = f"found = transaction.find({entry}, True)"
                function.line(look_up if unique == "True" else f"{look_up} if {unique} else None")
                function.line(f"if found is not None: {result(f'{rows_at} + found', entry)}")
        function.finish("None")

    def write_unique_keys(self, changed: frozenset[int] | None) -> None:
        """Generate `unique_keys`, which lists the keys that storing some rows would check. It skips invalid rows."""
        function = self._function("unique_keys", ["rows", "context"])
        checked = self.writer.checked_keys(changed)
        function.line("found = []; append = found.append")
        with function.block("for row in rows:"):
            with function.block("try:"):
                if self.target.generated:
                    function.line("row = [*row]")
                self._generate(function, "row", None)
                for number in sorted({*self.target.not_null, *self.table.row_key}):
                    function.line(f"if row[{number - 1}] is None: continue")
                if None in checked:
                    function.line(f"append({self._row_key('row')})")
                for bound in filter(None, checked):
                    with self._row_entry(function, bound, "b''") as (entry, unique, _):
                        function.line(f"if {unique}: append({entry})")
            function.line(f"except {self.module.bind(SqlError, 'SqlError')}: continue  # storing the row raises it")
        function.finish("found")

    def write_entry(self, index_oid: int) -> None:
        function = self._function("entry", ["row", "key", "context=None"])
        bound = next(item for item in self.writer.secondary if item.index.oid == index_oid)
        function.line("suffix = key[6:]")
        with self._row_entry(function, bound) as (entry, unique, _):
            function.line(f"return {entry}, suffix, {unique or 'False'}")
        function.finish("None")

    def write_items(self, index_oid: int) -> None:
        function = self._function("items", ["row", "key", "context=None"])
        self._evaluate(function, [item for item in self.writer.without_entries if item.index.oid == index_oid])
        bound = next((item for item in self.writer.inverted if item.index.oid == index_oid), None)
        function.finish(f"[item + key[6:] for item in {self._items(function, bound, 'row')}]" if bound else "[]")

    def write_scanned(self, index_oid: int | None) -> None:
        """Generate `scanned`, which decodes only the columns that keys need and leaves the row bytes as is."""
        moves = index_oid is None
        secondary = [bound for bound in self.writer.secondary if moves or bound.index.oid == index_oid]
        inverted = [bound for bound in self.writer.inverted if moves or bound.index.oid == index_oid]
        row_key = self.table.row_key if moves else ()
        evaluated = [bound for bound in self.writer.without_entries if moves or bound.index.oid == index_oid]
        used = references(tuple([(bound.keys, bound.predicate) for bound in (*secondary, *inverted, *evaluated)]))
        wanted = {number for number, identity in enumerate(self.target.row_ids, 1) if identity in used} | set(row_key)
        function = self._function("scanned", ["transaction", "pairs", "context=None"])
        function.line("found = []; append = found.append")
        decode = self.module.bind(heads_decoder(self.table.columns, wanted), "decode")
        with function.block(f"for (key, value), row in zip(pairs, {decode}([value for _, value in pairs])):"):
            if moves:
                function.line(f"key = {self._row_key('row')}")
                function.line(f"append((key, value, {MOVED}))")
            self._append_entries(function, secondary, inverted)
            self._evaluate(function, evaluated)
        function.finish("found")

    def write_insert_many(self) -> None:
        """Generate `insert_many`, which checks a batch of rows and buffers it in one step.

        `_DuplicateCheck` avoids most reads of the storage view.
        """
        if not self.writer.checked_keys():
            self._write_insert_private()
            return
        encode = self.module.bind(checked_encoder(self.table.columns), "encode_row")
        function = self._function("insert_many", ["transaction", "rows", "context=None", f"row_kind={INSERT}"])
        function.line("writes = transaction.buffer.writes; entries = {}; skipped = 0; unread = []")
        # COPY never reads the entries of a non-unique index. A change log cannot begin after unread writes.
        is_copy = f"transaction.buffer.write_only is not None and row_kind == {INSERT}"
        function.line(f"is_unread = {is_copy} and not transaction.database.has_published")

        def add_entry(entry: str, unique: str = "") -> None:
            if not unique:
                function.line(f"if is_unread: unread.append(({entry}, suffix, {ENTRY_PUT}))")
            function.line(f"{'' if unique else 'else: '}entries[{entry}] = (suffix, {_put_kind(unique)})")

        def is_taken(key: str, index_id: int) -> str:
            check = self.module.fresh("check")
            end = self.module.bind(successor(prefix(self.storage, index_id)), "end")
            arguments = f"transaction, {end}, {self.module.bind(self.writer, 'writer')}, rows, context"
            function.preamble.append(f"{check} = {self.module.bind(_DuplicateCheck, 'Check')}({arguments})")
            must_look = f"{key} < {check}.free or {key} in writes"
            return f"({key} in entries or ({check}.finds({key}) if {must_look} else not (skipped := skipped + 1)))"

        with self._each_new_row(function):
            if self.table.row_key:
                function.line(f"if {is_taken('key', 0)}: {self._duplicate(None, [], 'row', 'key')}")
            if self.writer.secondary or self.writer.inverted:
                function.line("suffix = key[6:]")
            self._evaluate(function, self.writer.without_entries)
            function.line(f"entries[key] = ({encode}(row), row_kind)")
            for bound in self.writer.secondary:
                with self._row_entry(function, bound) as (entry, unique, values):
                    if unique:
                        known = is_taken(entry, bound.index.index_id)
                        test = known if unique == "True" else f"{unique} and {known}"
                        function.line(f"if {test}: {self._duplicate(bound, values, 'row', entry)}")
                    add_entry(entry, unique)
                    self._add_list(function, bound, f"[{entry}]", unique, "entries[write[0]] = write[1:]")
            for bound in self.writer.inverted:
                items = self._items(function, bound, "row")
                with function.block(f"for item in {items}:"):
                    add_entry("item + suffix")
                self._add_list(function, bound, _with_suffix(items), "", "entries[write[0]] = write[1:]")
        function.line(f"transaction.meter.read += skipped * {ACCESS_BYTES_MIN}")  # as for lookups that find nothing
        self._log_inserts(function, "value, kind in entries.values()")
        # A key that this transaction deleted earlier is not new, so the two kinds of write must be combined.
        with function.block("if writes and not writes.keys().isdisjoint(entries):"):
            function.line("put = transaction.put")
            function.line("for key, (value, kind) in entries.items(): put(key, value, kind)")
        function.line("else: transaction.put_new(entries)")
        function.line("if unread: transaction.put_private(unread)")
        function.finish("len(rows)")

    def _write_insert_private(self) -> None:
        """Generate `insert_many` for a table whose keys all contain a new row id and so cannot collide."""
        function = self._function("insert_many", ["transaction", "rows", "context=None", f"row_kind={INSERT}"])
        self._list_writes(function, "row_kind")
        self._log_inserts(function, "_, value, kind in found")
        function.line("transaction.put_private(found)")
        function.finish("len(rows)")

    def write_moved(self) -> None:
        function = self._function("moved", ["transaction", "rows", "context"])
        self._list_writes(function, str(MOVED))
        function.finish("found")

    @contextmanager
    def _each_new_row(self, function: Function) -> Iterator[None]:
        """Open a loop over `rows`, in which `row` is prepared and `key` is its key."""
        each = "row in rows" if self.table.row_key else "row, row_id in zip(rows, transaction.row_ids(len(rows)))"
        with function.block(f"for {each}:"):
            self._prepare(function, "row", None)
            function.line(f"key = {self._row_key('row', 'row_id')}")
            yield

    def _list_writes(self, function: Function, row_kind: str) -> None:
        """Emit code that lists the writes of the new `rows` in `found`."""
        encode = self.module.bind(checked_encoder(self.table.columns), "encode_row")
        function.line("found = []; append = found.append")
        with self._each_new_row(function):
            function.line(f"append((key, {encode}(row), {row_kind}))")
            self._append_entries(function, self.writer.secondary, self.writer.inverted)
            self._evaluate(function, self.writer.without_entries)

    def _append_entries(
        self, function: Function, secondary: list[logical.BoundIndex], inverted: list[logical.BoundIndex]
    ) -> None:
        """Emit code that appends the index entries for the locals `row` and `key`."""
        if secondary or inverted:
            function.line("suffix = key[6:]")
        for bound in secondary:
            with self._row_entry(function, bound) as (entry, unique, _):
                function.line(f"append(({entry}, suffix, {_put_kind(unique)}))")
                self._add_list(function, bound, f"[{entry}]", unique, "append(write)")
        for bound in inverted:
            items = self._items(function, bound, "row")
            function.line(f"for item in {items}: append((item + suffix, suffix, {ENTRY_PUT}))")
            self._add_list(function, bound, _with_suffix(items), "", "append(write)")

    # ── deleting and updating ──────────────────────────────────────────────────────────────────────────────────────

    def write_delete(self) -> None:
        function = self._function("delete", ["transaction", "key", "row", "context=None"])
        self._log(function, f"{DELETE}, key, b''")
        function.line(f"transaction.put(key, b'', {DELETE})")
        if self.writer.secondary or self.writer.inverted:
            function.line("suffix = key[6:]")
        for bound in (*self.writer.inverted, *self.writer.secondary):
            lists = self._lists(bound)
            with self._unless_listed(function, bound, f"{lists}.remove_entries(transaction, suffix)"):
                if bound.index.is_inverted:
                    items = self._items(function, bound, "row")
                    function.line(f"for item in {items}: transaction.put(item + suffix, b'', {ENTRY_DELETE})")
                else:
                    with self._row_entry(function, bound) as (entry, unique, _):
                        kind = f"{UNIQUE_DELETE} if {unique} else {ENTRY_DELETE}" if unique else str(ENTRY_DELETE)
                        is_foreign = self._is_foreign(bound, entry, unique, "suffix")
                        with function.only_if(is_foreign and f"not ({is_foreign})"):
                            function.line(f"transaction.put({entry}, b'', {kind})")
                if lists:
                    function.line(f"{lists}.remove(transaction, suffix)")
        function.finish("None")

    def write_update(self, changed: frozenset[int]) -> None:
        function = self._function("update", ["transaction", "key", "old", "new", "context=None"])
        encode = self.module.bind(checked_encoder(self.table.columns), "encode_row")
        self._prepare(function, "new", changed)
        touched = self._touched(changed)
        # A row stored under a row id also moves when its key changes, so that CDC consumers see the old key deleted.
        moves = bool(touched & set(self.target.key_columns))
        touched_ids = {self.target.row_ids[number - 1] for number in touched}
        function.line("new_key = key")
        if moves:
            same = " and ".join([f"old[{number - 1}] == new[{number - 1}]" for number in self.target.key_columns])
            with function.block(f"if not ({same}):"):
                function.line(f"new_key = {self._row_key('new')}")
                if self.table.row_key:
                    duplicate = self._duplicate(None, [], "new", "new_key")
                    function.line(
                        f"if new_key != key and transaction.is_taken(new_key, key, {locks.UPDATE}): {duplicate}"
                    )

        def concerned(indexes: list[logical.BoundIndex]) -> list[logical.BoundIndex]:
            return [bound for bound in indexes if moves or references((bound.keys, bound.predicate)) & touched_ids]

        affected, inverted = concerned(self.writer.secondary), concerned(self.writer.inverted)
        if affected or inverted:
            function.line("old_suffix = key[6:]; suffix = new_key[6:]")
        # All duplicate checks run before the first write.
        entries = [_Moved(*[self.module.fresh(word) for word in _Moved._fields]) for _ in affected]
        for bound, names in zip(affected, entries, strict=True):
            function.line(f"{names.old} = {names.new} = None; {names.unique_old} = {names.unique_new} = False")
            with self._if_inputs_differ(function, bound):
                if lists := self._lists(bound):
                    function.line(f"listed, {names.unique_old} = {lists}.read(transaction, old_suffix)")
                    function.line(f"if listed: ({names.old},) = listed")
                with self._unless_listed(function, bound, "listed"), self._if_indexed(function, bound, "old"):
                    unique, _ = self._entry(function, bound, "old", "old_suffix", names.old)
                    function.line(f"{names.unique_old} = {unique or 'False'}")
                    if is_foreign := self._is_foreign(bound, names.old, unique, "old_suffix"):
                        function.line(f"if {is_foreign}: {names.old} = None")
                with self._if_indexed(function, bound, "new"):
                    unique, values = self._entry(function, bound, "new", "suffix", names.new)
                    if unique:
                        is_referable = bound.predicate is None and all(part.number for part in bound.index.key)
                        strength = locks.UPDATE if is_referable else locks.NO_KEY_UPDATE
                        function.line(f"{names.unique_new} = {unique}")
                        duplicate = self._duplicate(bound, values, "new", names.new)
                        with function.block(f"if {names.new} != {names.old} and {names.unique_new}:"):
                            function.line(f"if transaction.is_taken({names.new}, key, {strength}): {duplicate}")
            if bound.operators:  # Different spatial values can have the same entry.
                is_changed = f"{names.new} != {names.old} or {self._inputs_differ(bound)}"
                self._exclude(function, [bound], "new, context, key", f"if {is_changed}: ")
        for bound in concerned(self.writer.without_entries):
            with function.block(f"if {self._inputs_differ(bound)}:"):
                self._evaluate(function, [bound], "new")
        self._log_update(function, touched, encode)
        kind = self._update_kind(touched)
        if moves:
            with function.block("if new_key != key:"):
                function.line(f"transaction.put(key, b'', {DELETE})")
                function.line(f"transaction.put(new_key, {encode}(new), {INSERT})")
                function.line("transaction.note_move(key)")
            function.line(f"else: transaction.put(key, {encode}(new), {kind})")
        else:
            function.line(f"transaction.put(key, {encode}(new), {kind})")
        for bound, names in zip(affected, entries, strict=True):
            old, new = names.old, names.new
            with function.block(f"if {old} != {new}" + (" or new_key != key:" if moves else ":")):
                removal = f"transaction.put({old}, b'', {UNIQUE_DELETE} if {names.unique_old} else {ENTRY_DELETE})"
                function.line(f"if {old} is not None: {removal}")
                addition = f"transaction.put({new}, suffix, {UNIQUE_PUT} if {names.unique_new} else {ENTRY_PUT})"
                function.line(f"if {new} is not None: {addition}")
                if lists := self._lists(bound):
                    function.line(f"if {old} is not None: {lists}.remove(transaction, old_suffix)")
                self._add_list(function, bound, f"[{new}] if {new} else ()", names.unique_new, _PUT_LIST)
        for bound in inverted:
            with self._if_inputs_differ(function, bound):
                self._move_items(function, bound)
        function.finish("new_key")

    def _if_inputs_differ(self, function: Function, bound: logical.BoundIndex) -> AbstractContextManager[object]:
        """Open a block that an UPDATE skips if it stores the same values in the columns of an index on a function.

        PostgreSQL does not call the function then.
        """
        if not bound.index.has_entry_lists:
            return nullcontext()
        return function.block(f"if new_key != key or {self._inputs_differ(bound)}:")

    def _inputs_differ(self, bound: logical.BoundIndex) -> str:
        """Return a test whether an UPDATE changes the index's columns. It compares stored forms, as 1.0 equals 1.00."""
        used = references((bound.keys, bound.predicate))
        places = [place for place, identity in enumerate(self.target.row_ids) if identity in used]
        encode = self.module.bind(row_encoder([self.table.columns[place] for place in places]), "encode_inputs")
        old, new = [f"{encode}([{', '.join([f'{row}[{place}]' for place in places])}])" for row in ("old", "new")]
        return f"{old} != {new}"

    def _move_items(self, function: Function, bound: logical.BoundIndex) -> None:
        """Emit the changes of an UPDATE to an inverted index: delete removed items and add new ones.

        If the row key changed, all items are rewritten.
        """
        before, lists = self.module.fresh("items"), self._lists(bound)
        if lists:
            function.line(
                f"{before} = {{each[: -len(old_suffix)] for each in {lists}.read(transaction, old_suffix)[0]}}"
            )
        with self._unless_listed(function, bound, before):
            function.line(f"{before} = {self._items(function, bound, 'old')}")
        after = self._items(function, bound, "new")
        function.line(f"same = {before} & {after} if new_key == key else ()")
        with function.block(f"for item in {before}:"):
            function.line(f"if item not in same: transaction.put(item + old_suffix, b'', {ENTRY_DELETE})")
        with function.block(f"for item in {after}:"):
            function.line(f"if item not in same: transaction.put(item + suffix, suffix, {ENTRY_PUT})")
        if lists:
            with function.block(f"if {before} != {after} or new_key != key:"):
                function.line(f"if {before}: {lists}.remove(transaction, old_suffix)")
                self._add_list(function, bound, _with_suffix(after), "", _PUT_LIST)

    def _update_kind(self, touched: frozenset[int]) -> str:
        """Return the source of the write kind: KEY_UPDATE if a referenceable column changed, else UPDATE."""
        watched = sorted(self.writer.referable & touched)
        if not watched:
            return str(UPDATE)
        same = " and ".join([f"old[{number - 1}] == new[{number - 1}]" for number in watched])
        return f"{UPDATE} if {same} else {KEY_UPDATE}"


class _DuplicateCheck:
    """Duplicate check for the keys of one batch in one table or unique index. No state is kept between batches.

    Keys that are loaded in order are greater than all stored keys, so one short scan proves that none of them exists.
    On a remote store, where each scan is a round trip, the second scan covers the whole table or index. If a scan finds
    a key, the keys of all `rows` are prefetched.

    Attributes:
        free: The snapshot has no key between this one and the end of the table or index.
    """

    __slots__ = ("_end", "_prefetch", "_scans_left", "_transaction", "free")

    def __init__(
        self, transaction: Transaction, end: bytes, writer: RowWriter, rows: Sequence[Row], context: Context
    ) -> None:
        self._transaction = transaction
        self._prefetch = partial(writer.prefetch, transaction, rows, context) if transaction.store.is_remote else None
        self._scans_left = _FREE_SCANS_MAX if ENABLED.bulk_unique_checks else 0
        self.free = self._end = end

    def finds(self, key: bytes) -> bool:
        """Check whether the transaction sees `key`. Raises KeyIsBusy if another transaction is writing it."""
        transaction = self._transaction
        if self._scans_left and key < self.free and key not in transaction.buffer.writes:
            # The scan is not added to the serializable read set, because COMMIT checks the inserted keys themselves.
            low = key if self._prefetch is None or self.free == self._end else key[:PREFIX_LENGTH]
            scan = transaction.store.scan(low, self.free, transaction.snapshot)
            if not scan.fetch(1) and scan.done:
                self._scans_left -= 1
                self.free = low
                transaction.meter.read += ACCESS_BYTES_MIN
                return False
            self._scans_left = 0
        if self._prefetch is not None and not self._scans_left:
            self._prefetch()
            self._prefetch = None
        return transaction.find(key) is not None


def expression_function(expression: logical.Expression, *columns: logical.ColumnRef) -> Callable[..., Any]:
    """Compile an expression into a function that takes the context and one value for each of `columns`."""
    scope = {column.id: Binding(f"value{place}") for place, column in enumerate(columns)}
    function, expressions = plain_function("evaluate", ["context", *[each.code for each in scope.values()]])
    return function.compile("expression", expressions.code(expression, scope))
