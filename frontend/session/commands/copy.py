"""COPY FROM STDIN and COPY TO STDOUT: the link between the wire codecs and the SQL engine.

    FROM STDIN   CopyData ──decoder──▶ fields ──type input──▶ values ──INSERT plan──▶ write buffer
    TO STDOUT    plan ──▶ rows ──type output──▶ fields ──encoder──▶ CopyData

COPY FROM binds `INSERT INTO table (columns) VALUES ($1, …)`. If every column is a field or a constant and any foreign
keys can be checked in bulk, rows are passed in batches to the table's RowWriter, which knows when it can skip the reads
for duplicate keys. Otherwise the compiled INSERT plan runs once per row. Either way, constraints, indexes and defaults
use the same code as INSERT. The work per batch is bounded, and the task yields between time slices. Errors report their
location: `COPY t, line 3, column a: "x"`. Server-side files and programs are rejected, because clients must not access
a node's files.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial, reduce
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from frontend.access.privileges import object_kind
from frontend.errors import SqlError, unsupported
from frontend.evaluation.large_values import SMALL_BYTES_MAX, UNISOLATED_BYTES_MAX, VALUE_BYTES_MAX, value_bytes
from frontend.evaluation.safepoints import STATEMENT_METHODS, SUSPENDABLE
from frontend.locks.table import LockConflict
from frontend.offload.offloadable import run_offloadable
from frontend.offload.tasks import COPY_WAIT, TICK, Signal
from frontend.services.plans.plan_cache import NO_ARGUMENTS
from frontend.session.commands.copy_errors import ERROR_OPTIONS, SkippedRows, skipped_rows
from frontend.session.commands.results import end_retries
from frontend.session.state import as_of
from frontend.session.state.copy_input import CopyInput
from frontend.session.state.runner import Attempt, drain
from frontend.session.state.table_locks import note_plan
from frontend.settings import read_only
from frontend.sql.binder.write_targets import as_written
from frontend.sql.compiler import bulk_foreign_keys, foreign_keys
from frontend.sql.compiler.bulk_foreign_keys import ReferencedKeys
from frontend.sql.compiler.foreign_keys import AffectedConstraints
from frontend.sql.compiler.plan import compile_new_row
from frontend.sql.compiler.row_writer import row_writer
from frontend.sql.compiler.triggers import EventQueue, Triggers
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.lock_levels import concerns_writers
from frontend.sql.dsql.checks import check_syntax
from frontend.sql.executor.operators import run_to_end
from frontend.sql.parser import ast
from frontend.sql.plan.logical import (
    ApplyTypmod,
    Column,
    ColumnRef,
    Constant,
    Delete,
    Insert,
    Merge,
    ParameterRef,
    Plan,
    Project,
    Scan,
    Update,
    Values,
)
from frontend.transaction.commit_errors import OC001
from frontend.transaction.write_only_buffer import WriteOnlyBuffer
from frontend.types import oids
from frontend.types.casts import typmod_cast
from frontend.types.column_codecs import (
    ALWAYS_PLAIN,
    TEXT_VALUED_TYPES,
    ColumnReader,
    column_reader,
    column_writer,
    each,
)
from frontend.types.encodings import IncrementalRecoder, Recoder, binary_recoder, find_encoding, recoder_for
from frontend.types.registry import binary_decoder, binary_encoder, is_short, type_by_oid
from frontend.types.user_types import checked_in_domain
from frontend.wire.client_encoding import copy_data_to_client
from frontend.wire.codec import messages
from frontend.wire.codec.copy_in import COPY_DEFAULT, ColumnRows, Decoder, Row, make_decoder
from frontend.wire.codec.copy_options import CopyOptions
from frontend.wire.codec.copy_out import BinaryEncoder, make_text_encoder
from frontend.wire.codec.row_encoder import add_field
from storage.catalog.objects import AnyView, Domain, MaterializedView, Table, View, is_temporary
from storage.catalog.objects import Column as TableColumn
from storage.catalog.objects import Sequence as CatalogSequence
from storage.catalog.type_oids import element_of
from storage.encoding.keys import prefix, successor
from storage.encoding.rows import columns_decoder
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.services.plans.plan_cache import PlannedStatement
    from frontend.session.state.client import Client
    from frontend.sql.executor.state import ExecutionState

ROWS_PER_YIELD = 500
COPY_TO_BATCH_ROWS = 256  # batch size of COPY TO


def run(client: Client, node: ast.Copy) -> Generator[Signal, None, bytes]:
    """Run COPY and return the CommandComplete message. Raise 0A000 for a server-side file or program."""
    if client.context.is_read_only_session and (node.from_ or node.filename is not None):
        raise read_only.refused(f"execute COPY {'FROM' if node.from_ else 'TO a file or program'}")
    if client.services.options.profile.is_strict:
        check_syntax(client.context, node)
    if node.filename is not None:
        what = "a program" if node.program else "a file"
        raise unsupported(
            f"COPY to or from {what} on the server", hint="Use COPY … FROM STDIN or TO STDOUT, or psql's \\copy."
        )
    skipping = skipped_rows(client.context, node.options, is_from=node.from_)
    if node.from_:
        client.block.settle()  # It cannot be retried if it refers to a row that is in flight.
        count = yield from _copy_in(client, node, skipping)
    else:
        count = yield from _copy_out(client, node)
    return messages.command_complete(f"COPY {count}")


# ── options ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _options(
    node: ast.Copy, columns: Sequence[str], target: Table | None, client_encoding: str | None
) -> tuple[CopyOptions, Recoder | None]:
    """Parse the WITH list into codec options and a recoder for the data's encoding (None if not needed).

    `target` is None when a query is copied. Unknown or repeated options raise 42601.
    """
    values: dict[str, Any] = {}
    for option in node.options:
        name, value = option.name.lower(), option.value
        if name in values:
            raise SqlError("42601", "conflicting or redundant options", position=option.position or None)
        if name == "format":
            if value not in ("text", "csv", "binary"):
                raise SqlError("22023", f'COPY format "{value}" not recognized', position=option.position or None)
            values[name] = value
        elif name in ("delimiter", "null", "quote", "escape", "default"):
            values[name] = str(value)
        elif name == "header":
            values[name] = _header(value, node.from_)
        elif name in ("force_quote", "force_not_null", "force_null"):
            values[name] = _column_places(value, columns, name, target)
        elif name == "freeze":
            values[name] = boolean_option(name, value)
        elif name == "encoding":
            values[name] = _encoding(str(value), option.position)
        elif name in ERROR_OPTIONS:  # `skipped_rows` reads these.
            values[name] = value
        else:
            raise SqlError("42601", f'option "{option.name}" not recognized', position=option.position or None)
    for name in ("freeze", *ERROR_OPTIONS):
        values.pop(name, None)
    encoding = values.pop("encoding", None) or client_encoding
    return CopyOptions(**values).resolved(copy_from=node.from_), recoder_for(encoding)


def _encoding(name: str, position: int) -> str:
    encoding = find_encoding(name)
    if encoding is None:
        raise SqlError(
            "22023", 'argument to option "encoding" must be a valid encoding name', position=position or None
        )
    return encoding.name


def _header(value: object, copy_from: bool) -> str:
    if isinstance(value, str) and value.lower() == "match":
        if not copy_from:
            raise SqlError("0A000", 'cannot use "match" with HEADER in COPY TO')
        return "match"
    try:
        return "names" if boolean_option("header", value) else "none"
    except SqlError as error:
        raise SqlError(error.sqlstate, f'{error.message} or "match"') from None


def _column_places(value: object, columns: Sequence[str], option: str, target: Table | None) -> frozenset[int]:
    if value == "*":
        return frozenset(range(len(columns)))
    names = value if isinstance(value, list) else [str(value)]
    for name in names:
        if name not in columns:
            if target is None:
                raise SqlError("42703", f'column "{name}" does not exist')
            if not any(column.name == name and not column.dropped for column in target.columns):
                raise SqlError("42703", f'column "{name}" of relation "{target.name}" does not exist')
            raise SqlError("42P10", f'{option.upper()} column "{name}" not referenced by COPY')
    return frozenset(columns.index(name) for name in names)


# ── FROM ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _target(client: Client, node: ast.Copy) -> tuple[Table, list[TableColumn]]:
    assert node.relation is not None
    relation = client.services.planner.resolve_relation(client.context, node.relation)
    relation = as_written(relation, "INSERT")
    if isinstance(relation, MaterializedView):
        raise SqlError("42809", f'cannot copy to materialized view "{node.relation.name}"')
    if not isinstance(relation, Table):
        if isinstance(relation, View):
            raise SqlError(
                "42809",
                f'cannot copy to view "{node.relation.name}"',
                hint="To enable copying to a view, provide an INSTEAD OF INSERT trigger.",
            )
        kind = "sequence" if isinstance(relation, CatalogSequence) else "index"
        raise SqlError("42809", f'cannot copy to {kind} "{node.relation.name}"')
    return relation, _chosen_columns(relation, node.columns)


def _chosen_columns(relation: Table, names: Sequence[str]) -> list[TableColumn]:
    """Return the named columns, or all columns if `names` is empty. Generated columns cannot be copied."""
    live = {column.name: column for column in relation.columns if not column.dropped}
    if not names:
        return [column for column in live.values() if not column.generated]
    chosen: list[TableColumn] = []
    for name in names:
        column = live.get(name)
        if column is None:
            raise SqlError("42703", f'column "{name}" of relation "{relation.name}" does not exist')
        if column.generated:
            raise SqlError(
                "42P10", f'column "{name}" is a generated column', detail="Generated columns cannot be used in COPY."
            )
        if column in chosen:
            raise SqlError("42701", f'column "{name}" specified more than once')
        chosen.append(column)
    return chosen


def _check_freeze(client: Client, table: Table) -> None:
    """Raise 0A000 or 55000 unless the table got its storage in the current subtransaction."""
    if table.partition_key is not None:
        raise SqlError("0A000", "cannot perform COPY FREEZE on a partitioned table")
    if (draft := client.block.draft) is not None:
        savepoints = client.block.savepoints.stack
        mark = savepoints[-1].draft if savepoints else None
        before = (draft.mark().base if mark is None else mark.catalog).objects.get(table.oid)
        if before is None or (isinstance(before, Table) and before.storage != table.storage):
            return
    reason = "the table was not created or truncated in the current subtransaction"
    raise SqlError("55000", f"cannot perform COPY FREEZE because {reason}")


def _prepared(
    client: Client, node: ast.Copy
) -> Generator[Signal, None, tuple[CopyOptions, Recoder | None, Decoder[Row], _Inserter]]:
    """Build the options, recoder, decoder and inserter for COPY FROM.

    The transaction depends on the table's definition from here on, which protects it against concurrent DDL.
    """
    table, columns = _target(client, node)
    if client.block.current().read_only and not is_temporary(table.oid):
        raise SqlError("25006", "cannot execute COPY FROM in a read-only transaction")
    client.block.current().begin_dml()
    if not is_temporary(table.oid):
        client.runner.identify_writer()
    names = [column.name for column in columns]
    options, recoder = _options(node, names, table, client.context.get_setting("client_encoding"))
    if any(option.name == "freeze" and boolean_option("freeze", option.value) for option in node.options):
        _check_freeze(client, table)
    without_default = [column.name for column in columns if column.default is None and not column.identity]
    decoder = make_decoder(options, names, without_default)
    yield TICK
    if node.where is not None and isinstance(client.context.catalog.objects.get(table.oid), View):
        raise unsupported("COPY into a view with WHERE")
    inserter = _Inserter(client, table, columns, options, recoder, node.where)
    with inserter.using_tables():
        inserter.begin()
    return options, recoder, decoder, inserter


def _copy_in(client: Client, node: ast.Copy, skipping: SkippedRows | None) -> Generator[Signal, None, int]:
    transaction = client.block.current()
    options, recoder, decoder, inserter = yield from client.runner.execute(lambda: _prepared(client, node))
    if client.block.statement.is_alone and inserter.writes_columns and not is_temporary(inserter.table.oid):
        transaction.buffer.write_only = WriteOnlyBuffer() if ENABLED.write_only_buffers else None
    code = 1 if options.format == "binary" else 0
    recoded = None if recoder is None or code else IncrementalRecoder(recoder.encoding)
    copy_input = client.copy_input = CopyInput()
    client.connection.send(messages.copy_in_response(code, [code] * len(inserter.columns)))
    client.connection.begin_copy_in()
    count = fed_bytes = 0
    finished = False
    while not finished:
        if not copy_input.chunks and not copy_input.ended:
            yield COPY_WAIT
            continue
        rows: Sequence[Row] = ()
        try:
            if copy_input.chunks:
                data = copy_input.take()
                fed_bytes += len(data)
                if recoded is not None:
                    data = recoded.to_server(data)
                rows = decoder.feed(data)
            else:
                rows = decoder.finish()
                finished = True
        except SqlError as error:
            error.context = decoder.error_context(inserter.table.name)
            raise
        has_large = fed_bytes > VALUE_BYTES_MAX and any(map(inserter.is_large, rows))
        for start in range(0, len(rows), 1 if has_large else ROWS_PER_YIELD):
            if skipping is not None:
                batch = rows[start : start + (1 if has_large else ROWS_PER_YIELD)]
                yield from inserter.insert_valid(batch, decoder, start, skipping)
            elif has_large and inserter.is_large(rows[start]):
                yield from inserter.insert_large(rows[start], decoder, start)
            else:
                yield from inserter.insert(rows[start : start + (1 if has_large else ROWS_PER_YIELD)], decoder, start)
            yield TICK
        if rows:
            copy_input.fit_batches(fed_bytes, len(rows))
            fed_bytes = 0
        count += len(rows)
        if recoded is not None and recoded.failure is not None:
            recoded.failure.context = decoder.error_context(inserter.table.name)
            raise recoded.failure
    client.copy_input = None
    if skipping is not None:
        skipping.report()
        count -= skipping.count
    with inserter.using_tables():
        yield from inserter.finish()
    transaction.results_sent = True  # the input has been consumed, so the statement cannot be retried
    skipped: int = inserter.skipped
    # PostgreSQL counts a row even if an INSTEAD OF trigger returns NULL for it.
    is_view = isinstance(client.context.catalog.objects.get(inserter.table.oid), View)
    return count if is_view else count - skipped


class _Inserter:
    """Converts decoded COPY fields to rows and inserts them using an INSERT plan.

    Attributes:
        writes_columns: Whole batches are written directly, bypassing the plan, which might read its own writes.
        skipped: The number of rows that fail the WHERE condition, or for which a trigger has returned NULL.

    If the plan calls routines, all its executions share one queue, so that COPY is one statement for triggers.
    """

    def __init__(
        self,
        client: Client,
        table: Table,
        columns: list[TableColumn],
        options: CopyOptions,
        recoder: Recoder | None,
        where: ast.Expression | None,
    ) -> None:
        self._where = where
        binary = options.format == "binary"
        self._client = client
        self.table = table
        self.columns = columns
        self.skipped = 0
        self._convert = [_field_input(client, column, binary, recoder) for column in columns]
        # Typmods are applied per field, so that an error names the column and not just the row.
        self._fit = [typmod_cast(column.type, column.typmod, explicit=False) for column in columns]
        planned = self._planned(columns)
        self._relations, self._objects = planned.relations, client.context.catalog.objects
        self._events = EventQueue() if planned.bound.calls_routines else None
        self._plain = self._row_inserter(planned)
        has_units = any(column.type == oids.INTERVAL and column.typmod >= 0 for column in columns)
        convert = self._convert if binary or has_units else None
        insert = planned.bound.plan
        assert isinstance(insert, Insert)
        self._target = insert.target
        is_bulk = ENABLED.bulk_inserts and self._events is None and where is None
        self._assemble = assembler(insert, self.columns, convert, client.context) if is_bulk else None
        self._writer = row_writer(insert.target) if self._assemble is not None else None
        self._references: ReferencedKeys | None = None
        if self._writer is not None and not self._writer.stores_batches:
            self._writer = None
        if self._writer is not None and insert.target.checked_later:
            gatherer = bulk_foreign_keys.referenced_keys_factory(insert.target)
            if gatherer is None:
                self._writer = None
            else:
                self._references = gatherer()
        self.writes_columns = self._writer is not None
        self._prefetching: tuple[Callable[[ExecutionState], list[Any]], AffectedConstraints] | None = None
        if client.view.store.is_remote and ENABLED.batched_reads and self._events is None and where is None:
            links = AffectedConstraints(insert.target, row_writer(insert.target), None)
            self._prefetching = compile_new_row(insert), links
        # keyed by the indexes of the non-DEFAULT fields
        self._partial: dict[tuple[int, ...], Callable[[Sequence[Any]], None]] = {}
        self._may_have_markers = options.default is not None

    def _planned(self, columns: Sequence[TableColumn]) -> PlannedStatement:
        """Plan a single-row INSERT with one parameter for each of `columns`."""
        client = self._client
        # A trigger may have changed search_path or renamed the schema since COPY began.
        objects = client.context.catalog.objects
        table = objects.get(self.table.oid)
        if not isinstance(table, Table | View):
            raise SqlError("42P01", f'relation "{self.table.name}" does not exist')
        values: list[ast.Expression] = [ast.Parameter(number=number) for number in range(1, len(columns) + 1)]
        insert = ast.Insert(
            relation=ast.RelationName(name=table.name, schema=objects[table.schema].name),
            columns=[ast.InsertColumn(name=column.name) for column in columns],
            query=ast.Select(values=[values]) if columns else None,
            overriding="system" if any(column.identity for column in columns) else None,
            copy_where=self._where,
        )
        planned = client.services.planner.plan_node(client.context, insert, [column.type for column in columns])
        planned.check_privileges()
        if isinstance(planned.bound.plan, Insert) and planned.bound.plan.target.policies:
            raise SqlError(
                "0A000", "COPY FROM not supported with row-level security", hint="Use INSERT statements instead."
            )
        transaction = client.block.current()
        if transaction.schema_checks is not None:
            note_plan(client.context, transaction, planned)
        transaction.depend(planned.relations)
        return planned

    def _row_inserter(self, planned: PlannedStatement) -> Callable[[Sequence[Any]], None]:
        """Return a function that inserts one row of values by running the plan."""
        state = self._client.runner.execution(())
        state.events = self._events
        run_inline = planned.compiled.run_inline

        def insert_row(row: Sequence[Any]) -> None:
            state.parameters, state.processed = row, 0
            run_inline(state)
            self.skipped += not state.processed

        return insert_row

    def using_tables(self) -> AbstractContextManager[None]:
        """Keep triggers from redefining the table. While a row is inserted, its plan does that."""
        tables = frozenset([each.table.oid for each in (self._target, *self._target.leaves)])
        return self._client.block.current().using(tables)

    def begin(self) -> None:
        """Fire the BEFORE STATEMENT triggers."""
        if self._events is not None:
            self._events.is_shared = True
            self._firing = Triggers(self._target, "INSERT").begin(self._client.runner.execution(()), self._events)

    def insert(self, rows: Sequence[Row], decoder: Decoder[Row], start: int) -> Generator[Signal]:
        """Insert decoded rows. Errors report the input line and column."""
        if self._writer is not None and (yield from self._with_lock_wait(partial(self._insert_batch, rows))):
            return
        if self._prefetching is not None and not self._has_markers(rows):
            yield from self._with_lock_wait(partial(self._store_prefetching, *self._prefetching, rows, decoder, start))
            return
        # In a cluster, this asks the other nodes once for the locks of all rows.
        if self._client.block.current().has_remote_locks or self._events is not None:
            yield from self._with_lock_wait(partial(self._store_all, rows, decoder, start))
            return
        for number, fields in enumerate(rows, start):
            row = self._read(fields, decoder, number)
            yield from self._with_lock_wait(partial(self._store, fields, row, decoder, number))

    def insert_valid(
        self, rows: Sequence[Row], decoder: Decoder[Row], start: int, skipping: SkippedRows
    ) -> Generator[Signal]:
        """Insert the rows whose fields can be converted, and pass the others to `skipping`.

        Each field is converted twice, so that the rows between two bad ones can take the ordinary path together.
        """
        if len(rows) == 1 and self.is_large(rows[0]):

            def check() -> Generator[Signal, None, str | None]:
                yield TICK
                return self._rejection(rows[0], decoder, start)

            if (location := (yield from run_offloadable(self._client, check(), immediately=True))) is None:
                yield from self.insert_large(rows[0], decoder, start)
            else:
                skipping.skip(self.table.name, location)
            return

        first = 0
        for place, fields in enumerate(rows):
            if (location := self._rejection(fields, decoder, start + place)) is not None:
                if first < place:
                    yield from self.insert(rows[first:place], decoder, start + first)
                skipping.skip(self.table.name, location)
                first = place + 1
        if first < len(rows):
            yield from self.insert(rows[first:], decoder, start + first)

    def _rejection(self, fields: Row, decoder: Decoder[Row], number: int) -> str | None:
        """Return the CONTEXT line of the first field that its type rejects, or None if there is none."""
        context = self._client.context
        for field, column, convert, fit in zip(fields, self.columns, self._convert, self._fit, strict=True):
            try:
                if field is None:
                    if isinstance(context.catalog.user_type(column.type), Domain) and not element_of(column.type):
                        checked_in_domain(column.type, None, context)
                elif field is not COPY_DEFAULT:
                    value = convert(field)
                    if fit is not None:
                        fit(value)
            except SqlError as error:
                location = decoder.error_context(self.table.name, number, column.name, field)
                if error.is_soft:
                    return location
                error.context = location
                raise
        return None

    def _store_all(self, rows: Sequence[Row], decoder: Decoder[Row], start: int) -> None:
        for number, fields in enumerate(rows, start):
            self._store(fields, self._read(fields, decoder, number), decoder, number)

    def _store_prefetching(
        self,
        new_row: Callable[[ExecutionState], list[Any]],
        links: AffectedConstraints,
        rows: Sequence[Row],
        decoder: Decoder[Row],
        start: int,
    ) -> None:
        """Insert rows one by one, after computing all of them, so that their checks share round trips."""
        state = self._client.runner.execution(())
        made: list[list[Any]] = []
        invalid: SqlError | None = None
        try:
            for number, fields in enumerate(rows, start):
                state.parameters = self._read(fields, decoder, number)
                try:
                    made.append(new_row(state))
                except SqlError as error:
                    self._locate(error, decoder, number)
                    raise
        except SqlError as error:
            invalid = error  # An error in an earlier row comes first.
        transaction, context, insert = state.transaction, state.context, links.writer.insert
        links.writer.prefetch(transaction, made, context)
        queue: list[foreign_keys.Work] = []
        try:
            for row in made:
                queue.append((links, insert(transaction, row, context), None, row))
        except SqlError as error:
            self._locate(error, decoder, start + len(queue))
            raise
        if invalid is not None:
            raise invalid
        if links.writer.target.checked_later:
            run_to_end(foreign_keys.finish_statement(state, queue))

    def _has_markers(self, rows: Sequence[Row]) -> bool:
        return self._may_have_markers and any(COPY_DEFAULT in fields for fields in rows)

    def _locate(self, error: SqlError, decoder: Decoder[Row], number: int) -> None:
        # PostgreSQL updates indexes after it has discarded the line, so a unique violation does not quote it.
        if not error.has_stack:
            error.context = decoder.error_context(self.table.name, number, quoted=error.sqlstate != "23505")

    def context_line(self, error: SqlError) -> str | None:
        """Return the line of CONTEXT for a routine that `_store` has called."""
        decoder, number = self._storing
        return decoder.error_context(self.table.name, number, quoted=True)

    def _with_lock_wait(self, insert: Callable[[], Any]) -> Generator[Signal, None, Any]:
        """Call `insert` and return its result. On a lock conflict, wait for the other transaction and retry.

        The first attempt keeps the snapshot: advancing it for each row would validate all earlier rows again.
        """

        def attempt() -> Generator[Signal, None, Any]:
            yield from ()
            self._require_same_definitions()
            return insert()

        if self._events is not None:
            return (yield from self._with_events(self._events, attempt))
        block = self._client.block
        block.statement.begin()
        lock_count = len(block.current().locked_keys)
        try:
            result = insert()
            block.confirm_new_locks(lock_count)
        except (LockConflict, SqlError) as error:
            return (yield from self._client.runner.execute(attempt, after=error))
        return result

    def _require_same_definitions(self) -> None:
        """Raise 40001 if another region has changed a table. A retry has a newer snapshot, but keeps the plan."""
        transaction, objects = self._client.block.current(), self._client.context.catalog.objects
        for oid, _ in self._relations if objects is not self._objects else ():
            if oid not in transaction.catalog_changes and concerns_writers(self._objects.get(oid), objects.get(oid)):
                raise SqlError("40001", OC001, detail="A table has changed during COPY.")
        transaction.depend(self._relations)

    def _with_events(self, events: EventQueue, attempt: Attempt) -> Generator[Signal, None, Any]:
        """Run a part of a COPY that calls routines, and retry it as a statement if it conflicts."""
        restore, skipped = events.restorer(), self.skipped

        def restoring() -> Generator[Signal, None, Any]:
            restore()
            self.skipped = skipped
            return (yield from attempt())

        return self._client.runner.execute(restoring)

    def _read(self, fields: Row, decoder: Decoder[Row], number: int) -> Row:
        """Convert a row's fields to values, skipping DEFAULT markers."""
        row: list[Any] = []
        place = 0
        try:
            for place, field in enumerate(fields):
                if field is not COPY_DEFAULT:
                    fit = self._fit[place]
                    value = None if field is None else self._convert[place](field)
                    row.append(value if value is None or fit is None else fit(value))
            return row
        except SqlError as error:
            error.context = decoder.error_context(self.table.name, number, self.columns[place].name, fields[place])
            raise

    def _store(self, fields: Row, row: Row, decoder: Decoder[Row], number: int) -> None:
        """Insert `row`, the converted form of `fields`."""
        insert_row = self._plain if COPY_DEFAULT not in fields else self._with_defaults(fields)
        self._storing = decoder, number
        try:
            insert_row(row)
        except SqlError as error:
            self._locate(error, decoder, number)
            raise

    def _with_defaults(self, fields: Row) -> Callable[[Sequence[Any]], None]:
        """Return the insert function for a row that has DEFAULT markers in some columns."""
        given = tuple(place for place, field in enumerate(fields) if field is not COPY_DEFAULT)
        insert_row = self._partial.get(given)
        if insert_row is None:
            planned = self._planned([self.columns[place] for place in given])
            insert_row = self._partial[given] = self._row_inserter(planned)
        return insert_row

    def is_large(self, fields: Row) -> bool:
        """Check whether a field is so large that parsing it would block other sessions."""
        return any(
            len(field) > VALUE_BYTES_MAX and column.type not in TEXT_VALUED_TYPES
            for field, column in zip(fields, self.columns, strict=False)
            if field is not None and field is not COPY_DEFAULT
        )

    def insert_large(self, fields: Row, decoder: Decoder[Row], number: int) -> Generator[Signal]:
        """Insert a row whose fields are parsed in a forked worker, because C calls cannot be preempted."""

        def read() -> Generator[Signal, None, Row]:
            yield TICK
            return self._read(fields, decoder, number)

        row = yield from run_offloadable(self._client, read(), immediately=True)
        yield from self._with_lock_wait(partial(self._store, fields, row, decoder, number))

    def _insert_batch(self, rows: Sequence[Row]) -> bool:
        """Insert a whole batch of rows.

        Return False, with nothing written, if a row has an error or a DEFAULT marker. The caller then inserts the rows
        one by one, which locates the error.
        """
        if self._has_markers(rows):
            return False
        assemble, writer = self._assemble, self._writer
        assert assemble is not None
        assert writer is not None
        client = self._client
        try:
            # Nothing reaches the write buffer before the whole batch has passed all checks.
            made = assemble(rows)
            writer.insert_many(client.block.current(), made, client.context)
        except (SqlError, AttributeError, TypeError) as error:
            if isinstance(error, SqlError) and error.sqlstate[:2] in ("40", "53", "54", "55", "57", "58"):
                raise  # Buffering has failed, perhaps after the change log has received the rows.
            return False
        if self._references is not None:
            self._references.add(made)
        return True

    def finish(self) -> Generator[Signal]:
        """Check the foreign keys of all rows inserted in bulk, or run the queue. Call this after the last row."""
        client, references, events = self._client, self._references, self._events
        if events is not None:
            events.is_shared = False
            self._firing.end()
            finish = partial(foreign_keys.finish_statement, client.runner.execution(()), events)
            yield from self._with_events(events, lambda: (TICK for _ in finish()))
        if references is None:
            return

        def attempt() -> Generator[Signal]:
            self._require_same_definitions()
            for _ in references.finish(client.runner.execution(())):
                yield TICK

        client.block.statement.begin()
        lock_count = len(client.block.current().locked_keys)
        try:
            yield from attempt()
            client.block.confirm_new_locks(lock_count)
        except (LockConflict, SqlError) as error:
            yield from client.runner.execute(attempt, after=error)


STATEMENT_METHODS.add(_Inserter._store)

Assembler = Callable[[Sequence[Row]], list[Any]]


def assembler(
    plan: Plan, columns: Sequence[TableColumn], convert: Sequence[Callable[[Any], Any]] | None, context: Context
) -> Assembler | None:
    """Build a function that converts decoded fields, column by column, to rows in attribute order.

    Return None unless the plan is an INSERT … VALUES ($1, …) that stores its parameters and constants without further
    computation. Hot path: about 1.5 µs per row of ten columns.

    Args:
        convert: One input function per field, as needed for binary data; None to use the bulk text readers.
    """
    if not isinstance(plan, Insert) or plan.on_conflict is not None or plan.returning:
        return None
    if not columns:
        return None
    places: dict[int, int] = {}
    if isinstance(plan.source, Values):
        if len(plan.source.rows) != 1:
            return None
        places = {
            column.id: value.number - 1
            for column, value in zip(plan.source.columns, plan.source.rows[0], strict=True)
            if isinstance(value, ParameterRef)
        }
    readers: list[tuple[int, ColumnReader]] = []  # (field index, reader); the index is -1 for a constant
    for value in plan.values:
        fit = None
        if isinstance(value, ApplyTypmod):
            fit = typmod_cast(value.type, value.typmod, value.explicit)
            value = value.operand
        if value is None or isinstance(value, Constant):
            constant = None if value is None else value.value
            readers.append((-1, partial(_repeated, constant if fit is None or constant is None else fit(constant))))
            continue
        place = value.number - 1 if isinstance(value, ParameterRef) else -1
        if isinstance(value, ColumnRef):
            place = places.get(value.id, -1)
        if place < 0:
            return None
        readers.append(
            (place, column_reader(columns[place].type, context, fit) if convert is None else each(convert[place], fit))
        )
    is_changed = bool(plan.target.generated)

    def assemble(rows: Sequence[Row]) -> list[Any]:
        fields: Sequence[Any] = rows.columns if isinstance(rows, ColumnRows) else list(zip(*rows, strict=True))
        made = zip(*[read(fields[place]) for place, read in readers], strict=True)
        return list(map(list, made)) if is_changed else list(made)

    return assemble


def _repeated(constant: Any, fields: Sequence[Any]) -> Sequence[Any]:
    return (constant,) * len(fields)


def _field_input(client: Client, column: TableColumn, binary: bool, recoder: Recoder | None) -> Callable[[Any], Any]:
    """Return the function that converts a field to a value of the column's type.

    The typmod is applied later, as an assignment cast, unless it affects parsing (interval).
    """
    context = client.context
    if binary:
        decode = binary_decoder(column.type, -1, context)
        recode = None if recoder is None else binary_recoder(column.type, recoder.to_server)
        return decode if recode is None else lambda field: decode(recode(field))
    parse = type_by_oid(column.type).input
    typmod = column.typmod if column.type == oids.INTERVAL else -1  # "5" is five days for `interval day`
    return lambda field: parse(field, typmod, context)


# ── TO ─────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _query(client: Client, node: ast.Copy) -> ast.Statement:
    if node.query is not None:
        return node.query
    assert node.relation is not None
    relation = client.services.planner.resolve_relation(client.context, node.relation)
    if isinstance(relation, AnyView):
        raise SqlError(
            "42809",
            f'cannot copy from {object_kind(relation)} "{node.relation.name}"',
            hint="Try the COPY (SELECT ...) TO variant.",
        )
    if not isinstance(relation, Table):
        kind = "sequence" if isinstance(relation, CatalogSequence) else "index"
        raise SqlError("42809", f'cannot copy from {kind} "{node.relation.name}"')
    if relation.partition_key is not None:
        message = f'cannot copy from partitioned table "{relation.name}"'
        raise SqlError("42809", message, hint="Try the COPY (SELECT ...) TO variant.")
    columns = _chosen_columns(relation, node.columns)
    return ast.Select(
        targets=[ast.Target(expression=ast.ColumnReference(names=[column.name])) for column in columns],
        from_=[ast.TableItem(relation=node.relation, only=True)],
    )


def _copy_out(client: Client, node: ast.Copy) -> Generator[Signal, None, int]:
    query = _query(client, node)
    if isinstance(query, ast.AsOfQuery):
        yield from as_of.begin(client.context, query.as_of)
        query = query.query
    count: int = yield from client.runner.execute(partial(_copy_rows, client, node, query), "anywhere")
    return count


def _copy_rows(client: Client, node: ast.Copy, query: ast.Statement) -> Generator[Signal, None, int]:
    """Plan the query of COPY … TO, send its rows, and return the row count."""
    planned = client.services.planner.plan_inner(client.context, query, NO_ARGUMENTS)
    columns = planned.columns
    if not columns and isinstance(planned.bound.plan, Insert | Update | Delete | Merge):
        raise SqlError("0A000", "COPY query must have a RETURNING clause")
    names = [column.name for column in columns]
    target = (
        client.services.planner.resolve_relation(client.context, node.relation) if node.relation is not None else None
    )
    options, recoder = _options(
        node,
        names,
        target if isinstance(target, Table) else None,
        client.context.get_setting("client_encoding"),
    )
    lock_count = len(client.block.current().locked_keys)
    state = client.runner.start(planned, ())
    planned.check_privileges()
    as_stored = _stored_columns(planned) if options.format != "binary" else None
    batches: Iterable[Any] = planned.steps(state) if as_stored is None else _stored_rows(state, as_stored[0])
    if planned.writes:  # buffer the rows, because the statement may be retried
        gathered: list[list[Any]] = []
        yield from drain(batches, lambda rows: gathered.append(rows[:]))
        batches = gathered
    if planned.writes or state.transaction.has_remote_locks:
        end_retries(client, state.transaction, lock_count)
    connection = client.connection
    code = 1 if options.format == "binary" else 0
    connection.send(messages.copy_out_response(code, [code] * len(columns)))
    if recoder is not None:
        names = [name.translate(recoder.to_ascii) for name in names]
    encoder: Any = BinaryEncoder(names) if code else make_text_encoder(options, names)
    text_recoder = None if code else recoder
    encode = _encoder_of(client, columns, encoder, recoder, options.format, as_stored)

    unbounded = [] if as_stored else [itemgetter(n) for n, column in enumerate(columns) if not is_short(column.type)]

    def send(rows: list[Any]) -> Generator[Signal]:
        # Rows are encoded many at a time, and all their fields can share one large value.
        if sum([value_bytes([*map(field, rows)]) for field in unbounded]) <= UNISOLATED_BYTES_MAX:
            yield from client.replies.send_rows(encode, rows)
            return
        for row in rows:
            reduce(add_field, map(value_bytes, row), 0)
            yield from client.replies.send_rows(encode, [row])
        rows.clear()

    beginning = encoder.begin()
    if beginning:
        connection.send(beginning if text_recoder is None else copy_data_to_client(text_recoder, beginning))
    count = yield from drain(batches, send)
    ending = encoder.finish()
    if ending:
        connection.send(ending)
    connection.send(messages.COPY_DONE)
    return count


StoredColumns = tuple[Table, tuple[int, ...]]
"""A table and a selection of its attribute numbers."""


def _stored_columns(planned: PlannedStatement) -> StoredColumns | None:
    """Return the table and attributes if the plan is a plain full scan of stored columns, else None."""
    plan = planned.compiled.statement.plan
    if isinstance(plan, Project) and isinstance(plan.input, Scan):
        scan, expressions = plan.input, plan.expressions
        places = {column.id: attribute for column, attribute in zip(scan.columns, scan.attributes, strict=True)}
        numbers = tuple([places.get(item.id, 0) if isinstance(item, ColumnRef) else 0 for item in expressions])
    elif isinstance(plan, Scan):
        scan, numbers = plan, plan.attributes
    else:
        return None
    if sum([len(column.missing or b"") for column in scan.table.columns]) > SMALL_BYTES_MAX:
        return None  # The stored rows would not show how large they are.
    is_whole = scan.path is None or (scan.path.full and scan.path.index is None and not scan.path.reverse)
    is_plain = numbers and min(numbers) > 0 and len(set(numbers)) == len(numbers)
    return (scan.table, numbers) if is_whole and is_plain else None


def _stored_rows(state: ExecutionState, table: Table) -> Iterator[list[Any]]:
    """Yield all rows of a table in batches, in their stored encoding."""
    start = prefix(table.storage, 0)
    scan = state.transaction.scan(start, successor(start))
    while not scan.done:
        yield [value for _, value in scan.fetch(COPY_TO_BATCH_ROWS)]


def _encoder_of(
    client: Client,
    columns: Sequence[Column],
    encoder: Any,
    recoder: Recoder | None,
    copy_format: str,
    as_stored: StoredColumns | None,
) -> Callable[[Iterator[Any], int], bytes]:
    """Return a function that encodes rows as CopyData messages, for `Replies.send_rows`.

    Args:
        as_stored: If given, the rows are bytes in the stored encoding of this table.
    """
    if copy_format == "binary":
        return _binary_encoder_of(client, columns, encoder, recoder)

    writers = [column_writer(column.type, client.context) for column in columns]
    plain = [column.type in ALWAYS_PLAIN for column in columns]
    decode = None if as_stored is None else columns_decoder(as_stored[0].columns, as_stored[1], (oids.NUMERIC,))

    def encode(rows: Iterator[Any], bytes_max: int) -> bytes:
        pieces: list[bytes] = []
        while bytes_max > 0 and (some := list(islice(rows, COPY_TO_BATCH_ROWS))):
            # A batch is converted by columns, which costs one call for each column instead of one for each value.
            turned = zip(*some, strict=True) if decode is None else decode(some)
            texts = [write(values) for write, values in zip(writers, turned, strict=True)]

            # A character that becomes ASCII in the client's encoding may become a delimiter or a backslash, so it is
            # converted before the fields are escaped.
            if recoder is not None and recoder.to_ascii:
                texts = [[text and text.translate(recoder.to_ascii) for text in column] for column in texts]

            # Without any column, only the rows tell how many empty lines to send.
            encoded = encoder.columns_of(texts, plain) if texts else encoder.rows(some)
            pieces.append(encoded if recoder is None else copy_data_to_client(recoder, encoded))
            bytes_max -= len(encoded)
        return b"".join(pieces)

    return encode


def _binary_encoder_of(
    client: Client, columns: Sequence[Column], encoder: Any, recoder: Recoder | None
) -> Callable[[Iterator[Any], int], bytes]:
    """Return the result of `_encoder_of` for the binary format, which is encoded row by row."""
    outputs = [_field_output(client, column, recoder) for column in columns]

    def encode(rows: Iterator[Any], bytes_max: int) -> bytes:
        fields = (
            [None if value is None else output(value) for output, value in zip(outputs, row, strict=True)]
            for row in rows
        )
        encoded: bytes = encoder.rows(fields, bytes_max)
        return encoded

    return encode


def _field_output(client: Client, column: Column, recoder: Recoder | None) -> Callable[[Any], Any]:
    encode = binary_encoder(column.type, client.context)
    recode = None if recoder is None else binary_recoder(column.type, recoder.to_client)
    return encode if recode is None else lambda value: recode(encode(value))


SUSPENDABLE.add(_copy_in)
