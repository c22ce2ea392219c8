"""The conversion of tables to Parquet files, for `boreal data export`.

    one REPEATABLE READ transaction ──COPY as CSV──▶ a temporary file ──DuckDB──▶ a Parquet file ──▶ the target

This is an ordinary client, so privileges apply, and the node needs no columns. A value is never rounded: a column whose
type has no exact counterpart in Parquet is written as text.

The session keeps its search_path, which the functions of a view may need. Another role may have put objects there, so
every name in these statements is qualified.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

import duckdb
import msgspec

from deploy.tools.cli.errors import CommandError
from frontend.types import oids

if TYPE_CHECKING:
    from deploy.server.backup.target import Target
    from deploy.tools.cli.sql_client import Client

PART_BYTES = 128 << 20
"""The size of the CSV text that makes one Parquet file."""
MANIFEST_NAME = "export.json"

_BEGIN = """
BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
SET row_security = off; SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0;
SET TimeZone = 'UTC'; SET DateStyle = 'ISO'; SET IntervalStyle = 'iso_8601'; SET bytea_output = 'hex';
SET extra_float_digits = 1
"""
_RELATIONS = """
SELECT nspname, relname, relkind = 'r' AND relhassubclass
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE
"""
_ALL_TABLES = """
(relkind IN ('r', 'p') OR (relkind = 'm' AND relispopulated)) AND NOT relispartition AND relpersistence <> 't'
AND nspname NOT IN ('pg_catalog', 'information_schema', 'sys') ORDER BY 1, 2
"""

_WITH_ERA = r"regexp_replace(x, '^(\S+)(.*) BC$', '\1 (BC)\2')"
_CONVERSIONS = {
    oids.BOOL: "x::BOOLEAN", oids.INT2: "x::SMALLINT", oids.INT4: "x::INTEGER", oids.INT8: "x::BIGINT",
    oids.OID: "x::UINTEGER", oids.FLOAT4: "x::FLOAT", oids.FLOAT8: "x::DOUBLE", oids.UUID: "x::UUID",
    oids.JSON: "x::JSON", oids.JSONB: "x::JSON", oids.BYTEA: "unhex(x[3:])", oids.TIME: "x::TIME",
    oids.DATE: f"{_WITH_ERA}::DATE", oids.TIMESTAMP: f"{_WITH_ERA}::TIMESTAMP",
    oids.TIMESTAMPTZ: f"{_WITH_ERA}::TIMESTAMPTZ",
}  # fmt: skip
"""By type OID, DuckDB's expression for the value whose text is `x`."""


class Exported(msgspec.Struct):
    """An entry of the manifest. `files` are relative to the target."""

    schema: str
    name: str
    rows: int = 0
    files: list[str] = []


class _Column(NamedTuple):
    name: str
    type_oid: int
    type_modifier: int


def export_tables(client: Client, names: Sequence[str], target: Target) -> Iterator[Exported]:
    """Export the named relations, or else all tables, and yield each when it is complete.

    Raises:
        CommandError: DuckDB cannot convert a value.
        BackupError: The target cannot be written.
        psycopg.Error: A name is unknown, the role may not read all rows, or the connection was lost.
    """
    client.run(_BEGIN)
    if names:
        rows = [row for name in names for row in client.run(f"{_RELATIONS} c.oid = $1::pg_catalog.regclass", name)]
    else:
        rows = client.run(_RELATIONS + _ALL_TABLES)
    found = dict.fromkeys(map(tuple, rows))
    tables = [Exported(schema, name) for schema, name, _ in found]
    [[snapshot]] = client.run("SHOW boreal.snapshot")
    with tempfile.TemporaryDirectory(prefix="boreal-export-") as directory:
        settings = {"temp_directory": directory, "memory_limit": "1GB", "autoinstall_known_extensions": False}
        with duckdb.connect(config=settings) as database:  # type: ignore[arg-type]
            for table, (_, _, has_children) in zip(tables, found, strict=True):
                _Writer(database, Path(directory), target, table).copy(client, is_only=has_children == "t")
                yield table
        manifest = Path(directory, MANIFEST_NAME)
        manifest.write_bytes(msgspec.json.format(msgspec.json.encode({"snapshot": int(snapshot), "tables": tables})))
        target.put(MANIFEST_NAME, manifest)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _conversion(client: Client, relation: str, column: _Column) -> tuple[str, str]:
    """Return the expression that COPY sends for a column, and DuckDB's for the value if `x` is that text."""
    name, kind = _quoted(column.name), column.type_oid
    is_array = "typcategory = 'A' AND typlen < 0"
    elements = client.run(f"SELECT typelem FROM pg_catalog.pg_type WHERE oid = {kind} AND {is_array}")
    if not elements:
        return name, _decimal(client, relation, name, column) if kind == oids.NUMERIC else _CONVERSIONS.get(kind, "x")
    is_no_list = f"pg_catalog.array_ndims({name}) > 1 OR pg_catalog.array_lower({name}, 1) <> 1"
    if client.run(f"SELECT 1 FROM {relation} WHERE {is_no_list} LIMIT 1"):
        return name, "x"
    element = int(elements[0][0])
    inner = _CONVERSIONS.get(element, "x")
    if element == oids.NUMERIC:
        inner = _decimal(client, f"{relation} t, pg_catalog.unnest(t.{name}) u (element)", "u.element", column)
    sent = f"pg_catalog.to_json({name}::pg_catalog.text[])"
    if element >= oids.FIRST_USER_OID:  # The type's owner can define its cast to text, which must not run as this role.
        text = "CASE WHEN e IS DISTINCT FROM NULL THEN pg_catalog.concat(e) END"
        texts = f"SELECT {text} FROM (SELECT pg_catalog.unnest({name})) u (e)"
        sent = f"CASE WHEN {name} IS NOT NULL THEN pg_catalog.to_json(ARRAY({texts})) END"
    return sent, f"""list_transform(from_json_strict(x, '["VARCHAR"]'), lambda x: {inner})"""


def _decimal(client: Client, source: str, name: str, column: _Column) -> str:
    """Return the conversion to the declared precision, or else to one that fits all values, or else to text."""
    precision, scale = divmod(column.type_modifier - 4, 1 << 16)
    if 0 <= scale <= precision <= 38:
        query = f"SELECT 1 FROM {source} WHERE {name} = 'NaN' LIMIT 1"
        return "x" if client.run(query) else f"x::DECIMAL({precision}, {scale})"
    extremes = f"pg_catalog.max(pg_catalog.scale({name})), pg_catalog.trunc(pg_catalog.max(pg_catalog.abs({name})))"
    [[scale, largest]] = client.run(f"SELECT {extremes} FROM {source}")
    scale, largest = int(scale or 0), largest or "0"
    return f"x::DECIMAL(38, {scale})" if largest.isdigit() and len(largest) + scale <= 38 else "x"


class _Writer:
    """Writes the Parquet files of one table."""

    def __init__(self, database: duckdb.DuckDBPyConnection, directory: Path, target: Target, table: Exported) -> None:
        self._database = database
        self._csv, self._parquet = directory / "part.csv", directory / "part.parquet"
        self._target = target
        self._table = table
        self._lines: list[bytes] = []
        self._size_bytes = 0
        self._items: list[str] = []

    def copy(self, client: Client, *, is_only: bool) -> None:
        """Export the table. `is_only` leaves out its inheritance children, which are exported like other tables."""
        relation = f"{'ONLY ' * is_only}{_quoted(self._table.schema)}.{_quoted(self._table.name)}"
        sent = ["0"]  # so that no line is empty
        empty = client.query(f"SELECT * FROM {relation} LIMIT 0")
        for place, name in enumerate(client.names(empty)):
            column = _Column(name, empty.ftype(place), empty.fmod(place))
            expression, conversion = _conversion(client, relation, column)
            self._items.append(f"list_transform([c{len(sent)}], lambda x: {conversion})[1] AS {_quoted(column.name)}")
            sent.append(expression)
        if not self._items:
            raise CommandError(f"{relation} has no columns, which Parquet requires", "Name the other tables with -t.")
        for line in client.copy_out(f"COPY (SELECT {', '.join(sent)} FROM {relation}) TO STDOUT (FORMAT csv)"):
            self._add_row(line)
        if self._lines or not self._table.files:
            self._write_part()

    def _add_row(self, line: bytes) -> None:
        self._lines.append(line)
        self._size_bytes += len(line)
        if self._size_bytes >= PART_BYTES:
            self._write_part()

    def _write_part(self) -> None:
        table, longest = self._table, max(map(len, self._lines), default=0)
        with self._csv.open("wb") as file:
            file.writelines(self._lines)
        columns = ", ".join(f"'c{place}': 'VARCHAR'" for place in range(len(self._items) + 1))
        source = (
            f"read_csv($csv, columns = {{{columns}}}, auto_detect = false, header = false, delim = ',', quote = '\"', "
            f"escape = '\"', new_line = '\\n', allow_quoted_nulls = false, parallel = false, "
            f"max_line_size = {longest + (2 << 20)})"
        )
        statement = f"COPY (SELECT {', '.join(self._items)} FROM {source}) TO $out (FORMAT parquet, COMPRESSION zstd)"
        try:
            [(count,)] = self._database.execute(
                statement, {"csv": str(self._csv), "out": str(self._parquet)}
            ).fetchall()
            if count != len(self._lines):
                raise duckdb.Error(f"{count} of {len(self._lines)} rows were read")
        except duckdb.Error as error:
            message = f"{table.schema}.{table.name} cannot be converted: {str(error).splitlines()[0]}"
            raise CommandError(message, "Export a view that casts the column to text.") from None
        folders = [quote(name, safe="").replace(".", "%2E") for name in (table.schema, table.name)]
        table.files.append(f"{folders[0]}/{folders[1]}/part-{len(table.files):05}.parquet")
        self._target.put(table.files[-1], self._parquet)
        table.rows += count
        self._lines, self._size_bytes = [], 0
