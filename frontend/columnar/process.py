"""The DuckDB process. A node starts it with exec, and never imports this module.

    main thread: reads requests in order, changes tables ──▶ query threads ◀── the monitor interrupts them

Each version of a row is a row of DuckDB's, with the commit timestamps `since` and `until` of itself and its successor.
A snapshot is therefore a filter, and a change does not affect the queries that are running.

DuckDB may use no files but those in the directory of saved columns, which is the working directory. Its error messages
quote values, so only their classes are reported.
"""

from __future__ import annotations

import math
import os
import re
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, cast

import duckdb
import msgspec

from frontend.columnar import messages
from frontend.columnar.macros import MACROS
from frontend.columnar.messages import NEVER, Answer, ColumnFormat, Query
from frontend.offload.channel import Channel
from journal import system

QUERIES_MAX = 16
"""Further queries are refused for now, so that none waits behind long ones. Each runs on one thread."""
TABLES_SHARE = 0.7
"""The part of the memory that tables may fill. The rest is for the queries."""
RESULT_BYTES_MAX = 32 << 20
BATCH_ROWS = 256
MEASURED_ROWS = 2000
MONITOR_SECONDS = 0.02
DEAF_SECONDS_MAX = 5.0
"""The process ends if a query uses this much CPU time after it has been interrupted."""
NICENESS = 5

OPTIMIZERS = (
    "build_side_probe_side", "column_lifetime", "common_aggregate", "common_subexpressions", "deliminator",
    "compressed_materialization", "duplicate_groups", "empty_result_pullup", "expression_rewriter", "filter_pullup",
    "filter_pushdown", "in_clause", "join_filter_pushdown", "join_order", "reorder_filter", "statistics_propagation",
    "top_n", "unused_columns",
)  # fmt: skip
"""The optimizers of DuckDB that are used. Newer ones are a risk, and some would lose an overflow or a LIMIT."""

_decode_row = msgspec.msgpack.Decoder().decode
_to_json = msgspec.json.Encoder().encode


@dataclass(eq=False)
class _Table:
    """One table. `spoiled` has the numbers of the columns with a value that their format cannot represent."""

    name: str
    serial: int
    formats: list[ColumnFormat]
    since: int
    spoiled: set[int] = field(default_factory=set)
    used_at: float = field(default_factory=time.monotonic)


@dataclass
class _Running:
    """A query. `clock` is its thread's CPU clock, and `deadline` the reading at which it is interrupted."""

    cursor: duckdb.DuckDBPyConnection
    clock: Callable[[], float] | None = None
    deadline: float = math.inf
    is_canceled: bool = False


class Server:
    """The tables and queries of the process."""

    def __init__(self, node: Channel, bytes_max: int) -> None:
        self._node = node
        self._sending = threading.Lock()
        self._table_bytes_max = bytes_max * TABLES_SHARE
        self._unmeasured_rows = 0
        self._tables: dict[int, _Table] = {}
        self._running: dict[int, _Running] = {}
        self._has_work = threading.Event()
        self._threads = ThreadPoolExecutor(QUERIES_MAX)
        database = self._database = duckdb.connect(config={"threads": 1, "memory_limit": f"{bytes_max}B"})
        known = {name for (name,) in database.execute("SELECT name FROM duckdb_optimizers()").fetchall()}
        for setting in (
            f"disabled_optimizers = '{','.join(sorted(known - {*OPTIMIZERS}))}'",
            "error_on_division_by_zero = true",
            "scalar_subquery_error_on_multiple_rows = true",
            "default_null_order = 'nulls_last'",
            "temp_directory = ''",
            "autoinstall_known_extensions = false",
            "autoload_known_extensions = false",
            "python_enable_replacements = false",
            "enable_external_file_cache = false",
            "allowed_directories = ['.']",
            "enable_external_access = false",
            "lock_configuration = true",
        ):
            database.execute(f"SET GLOBAL {setting}")
        for head, body in MACROS.items():
            database.execute(f"CREATE MACRO {head} AS ({body})")

    def serve(self) -> None:
        """Handle requests until the node closes the socket."""
        threading.Thread(target=self._monitor, daemon=True).start()
        while (request := self._node.read()[0]) is not None:
            self._handle(request)

    def _handle(self, request: messages.Request) -> None:
        match request:
            case Query() if len(self._running) >= QUERIES_MAX:
                self._send(Answer(request.number, "busy"))
            case Query():
                running = self._running[request.number] = _Running(self._database.cursor())
                tables = {storage: self._tables.get(storage) for storage in request.columns}
                self._threads.submit(self._answer, request, running, tables)
                self._has_work.set()
            case messages.Cancel():
                if canceled := self._running.get(request.number):
                    canceled.is_canceled = True
            case messages.Drop():
                self._drop(request.storage)
            case _:
                try:
                    self._write(request)
                except duckdb.Error as error:
                    self._drop(request.storage, type(error).__name__)

    def _send(self, reply: messages.Reply) -> None:
        with self._sending:
            self._node.send(reply)

    # ── tables ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _write(self, request: messages.Create | messages.Restore | messages.Change | messages.Compact) -> None:
        execute = self._database.execute
        if isinstance(request, messages.Create):
            name = f"t{request.storage}"
            self._tables[request.storage] = _Table(name, request.serial, request.formats, request.since)
            columns = [f"a{each.number} {each.type}" for each in request.formats]
            columns += [f"d{each.number} INTEGER" for each in request.formats if each.conversion == "free"]
            execute(f"CREATE TABLE {name} ({', '.join(['key BLOB', 'since BIGINT', 'until BIGINT', *columns])})")
        elif (table := self._tables.get(request.storage)) is None:
            return  # The node has not yet read that it was dropped.
        elif isinstance(request, messages.Restore):
            execute(f"INSERT INTO {table.name} BY NAME FROM read_parquet(?, hive_partitioning = false)", [request.name])
            self._evict()
        elif isinstance(request, messages.Compact):
            table.since = request.since
            execute(f"CREATE OR REPLACE TABLE {table.name} AS FROM {table.name} WHERE until > {request.since}")
        else:
            self._change(table, request.versions, is_load=request.is_load)
            self._unmeasured_rows += len(request.versions)
            if self._unmeasured_rows >= MEASURED_ROWS:
                self._unmeasured_rows = 0
                self._evict()

    def _change(self, table: _Table, versions: list[messages.Version], *, is_load: bool) -> None:
        successors: dict[bytes, int] = {}
        added = []
        for commit_ts, key, row in reversed(versions):
            if row:
                added.append((key, commit_ts, successors.get(key, NEVER), _decode_row(row)))
            successors[key] = commit_ts
        if not is_load:
            source, texts = _source({"key": ("BLOB", [*successors]), "at_us": ("BIGINT", [*successors.values()])})
            self._database.execute(
                f"UPDATE {table.name} t SET until = at_us FROM ({source}) s WHERE t.key = s.key AND until = {NEVER}",
                texts,
            )
        if added:
            keys, since, until, rows = zip(*reversed(added), strict=True)
            columns = {"key": ("BLOB", keys), "since": ("BIGINT", since), "until": ("BIGINT", until)}
            source, texts = _source({**columns, **_columns(table, rows)})
            self._database.execute(f"INSERT INTO {table.name} BY NAME {source}", texts)

    def _evict(self) -> None:
        """Drop the least recently used table if the tables have more than their share of the memory."""
        used = self._database.execute("SELECT memory_usage_bytes FROM duckdb_memory() WHERE tag = 'IN_MEMORY_TABLE'")
        if used.fetchall()[0][0] > self._table_bytes_max:
            self._drop(min(self._tables, key=lambda storage: self._tables[storage].used_at), messages.EVICTED)

    def _drop(self, storage: int, reason: str = "") -> None:
        if (table := self._tables.pop(storage, None)) is not None:
            self._database.execute(f"DROP TABLE IF EXISTS {table.name}")
            if reason:
                self._send(messages.Dropped(table.serial, reason))

    # ── queries ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _answer(self, query: Query, running: _Running, tables: dict[int, _Table | None]) -> None:
        began = time.thread_time()
        clock = system.thread_clock()
        running.deadline = clock() + query.cpu_seconds_max
        running.clock = clock
        try:
            answer = self._refusal(query, tables) or Answer()
            if not answer.failure and not running.is_canceled:
                answer = _run(query, running.cursor)
                # A table may have been replaced or compacted before DuckDB began to read it.
                answer = self._refusal(query, tables) or answer
        except duckdb.OutOfRangeException, duckdb.ConversionException:
            answer = Answer(failure="overflow")
        except duckdb.InterruptException:
            answer = Answer(failure="time")
        except duckdb.OutOfMemoryException, MemoryError:
            answer = Answer(failure="memory")
        except duckdb.FatalException, duckdb.InternalException:
            os._exit(1)  # DuckDB refuses all further work.
        except Exception:  # The row engine raises PostgreSQL's error, if there is one.
            answer = Answer(failure="error")
        del self._running[query.number]
        answer.number, answer.cpu_seconds = query.number, time.thread_time() - began
        self._send(answer)

    def _refusal(self, query: Query, tables: dict[int, _Table | None]) -> Answer | None:
        for storage, table in tables.items():
            if table is None or table is not self._tables.get(storage):
                return Answer(failure="unavailable")
            table.used_at = time.monotonic()
            if query.snapshot < table.since:
                return Answer(failure="snapshot")
            if not table.spoiled.isdisjoint(query.columns[storage]):
                return Answer(failure="values", spoiled_storage=storage)
        return None

    def _monitor(self) -> None:
        """Interrupt canceled and overdue queries, repeatedly because DuckDB ignores that between two statements."""
        while self._has_work.wait():
            self._has_work.clear()
            while self._running:
                time.sleep(MONITOR_SECONDS)
                for running in [*self._running.values()]:
                    if running.clock is not None:
                        now = running.clock()
                        if running.is_canceled:
                            running.deadline = min(running.deadline, now)
                        if now > running.deadline + DEAF_SECONDS_MAX:
                            os._exit(1)
                        if now >= running.deadline:
                            running.cursor.interrupt()


def _run(query: Query, cursor: duckdb.DuckDBPyConnection) -> Answer:
    cursor.execute(f"SET VARIABLE snapshot = {query.snapshot}::BIGINT")
    results: list[list[bytes]] = []
    size_bytes = 0
    for statement in query.statements:
        results.append([])
        cursor.execute(statement)
        while rows := cursor.fetchmany(BATCH_ROWS):
            results[-1].append(msgspec.msgpack.encode(rows))
            if (size_bytes := size_bytes + len(results[-1][-1])) > RESULT_BYTES_MAX:
                return Answer(failure="size")
    return Answer(results=results)


# ── from stored rows to columns ───────────────────────────────────────────────────────────────────────────────────────

_Columns = dict[str, tuple[str, Sequence[Any]]]
"""(DuckDB type, values) by column name."""


def _source(columns: _Columns) -> tuple[str, list[str]]:
    """Return a SELECT of the values, and its parameters. JSON is nearly as fast as Arrow, and needs no library."""
    items = []
    for name, (kind, _) in columns.items():
        values = f"""unnest(from_json_strict(j_{name}, '["{"VARCHAR" if kind == "BLOB" else kind}"]'))"""
        items.append(f"from_base64({values}) AS {name}" if kind == "BLOB" else f"{values} AS {name}")
    source = f"SELECT {', '.join(items)} FROM (SELECT {', '.join(f'? AS j_{name}' for name in columns)})"
    return source, [_to_json(values).decode() for _, values in columns.values()]


def _columns(table: _Table, rows: Sequence[list[Any]]) -> _Columns:
    """Convert decoded rows. A column with a value that it cannot represent is spoiled, and NULL from then on."""
    width = max([each.number for each in table.formats], default=0)
    if min(map(len, rows)) < width:
        missing = {each.number: _decode_row(each.missing) for each in table.formats if each.missing is not None}
        for row in rows:
            row.extend(map(missing.get, range(len(row) + 1, width + 1)))
    stored = [*zip(*rows, strict=False)]
    found: _Columns = {}
    for each in table.formats:
        kind, values = each.type, cast("Sequence[Any]", stored[each.number - 1])
        try:
            if each.conversion == "padded":
                trimmed = {value: value and value.rstrip(" ") for value in set(values)}
                values = [*map(trimmed.__getitem__, values)]
            elif each.conversion == "float":
                _check_floats(values)
            elif each.conversion == "scaled":
                kind, values = "VARCHAR", _scaled(values, each.scale)  # INSERT converts the digits
            elif each.conversion == "free":
                values, scales = zip(*[_split(value, each.scale) for value in values], strict=True)
                found[f"d{each.number}"] = "INTEGER", scales
            found[f"a{each.number}"] = kind, values
        except ValueError:
            table.spoiled.add(each.number)
    return found


def _check_floats(values: Sequence[float | None]) -> None:
    """Raise ValueError for values that JSON lacks, and for -0, which would make the result of min depend on order."""
    if not {"nan", "inf", "-inf", "-0.0"}.isdisjoint(map(repr, values)):
        raise ValueError


def _scaled(texts: Sequence[str | None], scale: int) -> Sequence[str | int | None]:
    """Return stored numerics, which must all have this display scale, times 10 ** scale, as integers or digits."""
    encoded = _to_json(texts)
    fraction = rb"\.\d{%d}" % scale if scale else b""
    if not re.search(rb'[\[,]"(?!-?\d{1,%d}%s")' % (max(18 - scale, 1), fraction), encoded):
        digits: list[str | None] = msgspec.json.decode(encoded.replace(b".", b""))
        return digits
    values, scales = zip(*[_split(text, scale) for text in texts], strict=True)
    if {*scales} - {scale, None}:
        raise ValueError
    return values


def _split(text: str | None, scale: int) -> tuple[int | None, int | None]:
    """Return (a stored numeric times 10 ** scale, its display scale). Raise ValueError unless that is a BIGINT."""
    if text is None:
        return None, None
    number = Decimal(text)
    exponent = number.as_tuple().exponent
    if not isinstance(exponent, int) or not -scale <= exponent <= 0 or number.adjusted() + scale >= 18:
        raise ValueError
    return int(number.scaleb(scale)), -exponent


def main(bytes_max: int, directory: str) -> None:
    """Serve the node that has started this process, and exit when it closes the channel."""
    os.nice(NICENESS)
    if system.IS_LINUX:
        system.raise_oom_score()
    try:
        os.chdir(directory)
        Server(Channel.to_parent(messages.PROCESS_CODEC), bytes_max).serve()
    except ConnectionError:
        pass  # The node has ended.
    except Exception as error:
        os.write(2, f"the DuckDB process failed with {type(error).__name__}\n".encode())
        os._exit(1)
    os._exit(0)
