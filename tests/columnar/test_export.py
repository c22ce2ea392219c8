"""`boreal data export` writes Parquet files with exact values and proper types, at one snapshot.

Method: the command runs in this process against a node, and DuckDB reads the files back.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import duckdb
import pytest
from click.testing import CliRunner, Result

from deploy.server.backup.target import DirectoryTarget, open_target
from deploy.tools.cli import parquet
from deploy.tools.cli.main import main
from tests.bucket import bucket
from tests.server import Server

COLUMNS = [
    # PostgreSQL's type and value; DuckDB's type and text
    ("bool", "true", "BOOLEAN", "true"),
    ("smallint", "-3", "SMALLINT", "-3"),
    ("bigint", "9223372036854775807", "BIGINT", "9223372036854775807"),
    ("positive", "7", "INTEGER", "7"),
    ("float8", "-Infinity", "DOUBLE", "-inf"),
    ("real", "0.1", "FLOAT", "0.1"),
    ("numeric(15, 2)", "-12.5", "DECIMAL(15,2)", "-12.50"),
    ("numeric(5, 2)", "NaN", "VARCHAR", "NaN"),
    ("numeric", "12345678901234567890.0000001", "DECIMAL(38,7)", "12345678901234567890.0000001"),
    ("numeric", "1e40", "VARCHAR", "1" + "0" * 40),
    ("text", 'a,"b"\r\n\\.\n é', "VARCHAR", 'a,"b"\r\n\\.\n é'),
    ("text", "", "VARCHAR", ""),
    ("char(3)", "a", "VARCHAR", "a  "),
    ("bytea", "\\x00ff", "BLOB", "\\x00\\xFF"),
    ("uuid", "A" * 32, "UUID", "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"),
    ("jsonb", '{"a":1.10}', "JSON", '{"a": 1.10}'),
    ("date", "0044-03-15 BC", "DATE", "0044-03-15 (BC)"),
    ("timestamp", "infinity", "TIMESTAMP", "infinity"),
    ("timestamptz", "2026-01-31 12:00:00.000001+01", "TIMESTAMP WITH TIME ZONE", "2026-01-31 11:00:00.000001+00"),
    ("time", "23:59:59.5", "TIME", "23:59:59.5"),
    ("interval", "-1 mon 0.000001 s", "VARCHAR", "P-1MT0.000001S"),
    ("point", "(1.5,2)", "VARCHAR", "(1.5,2)"),
    ("box[]", "{(1,1),(0,0);NULL}", "VARCHAR[]", "['(1,1),(0,0)', NULL]"),
    ("int[]", "{1,NULL}", "INTEGER[]", "[1, NULL]"),
    ("numeric[]", "{1.5,2}", "DECIMAL(38,1)[]", "[1.5, 2.0]"),
    ("mood[]", "{sad,NULL}", "VARCHAR[]", "[sad, NULL]"),
    ("money", "1.5", "VARCHAR", "$1.50"),
    ("bool[]", "{t}", "BOOLEAN[]", "[true]"),
    ("int[]", "[0:0]={1}", "VARCHAR", "[0:0]={1}"),
    ("int[]", "{{1},{2}}", "VARCHAR", "{{1},{2}}"),
]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as server, server.connect() as connection:
        definitions = ", ".join(f'"c {place}:" {column[0]}' for place, column in enumerate(COLUMNS))
        connection.execute("""
            create type mood as enum ('sad'); create function never_run(mood) returns text return 'wrong';
            create cast (mood as text) with function never_run
        """)
        connection.execute(f'create domain positive as int; create table "../Odd" ({definitions})'.encode())
        values = [column[1] for column in COLUMNS]
        connection.execute(f'insert into "../Odd" values ({", ".join(["%s"] * len(values))})'.encode(), values)
        connection.execute("""
            insert into "../Odd" default values; create table empty (id int);
            create table parted (id int) partition by list (id); create table rest partition of parted default;
            insert into parted select generate_series(1, 100); create role reader login
        """)
        yield server


def export(server: Server, target: Path | str, *options: str, user: str = "postgres") -> Result:
    return CliRunner().invoke(
        main, ["data", "export", str(target), f"postgresql://{user}@127.0.0.1:{server.port}/postgres", *options]
    )


def test_types_parts_and_snapshot(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put = DirectoryTarget.put

    def write_and_put(target: DirectoryTarget, name: str, file: Path) -> None:
        with server.connect() as connection:
            connection.execute("insert into parted values (1000)")
        put(target, name, file)

    monkeypatch.setattr(DirectoryTarget, "put", write_and_put)
    monkeypatch.setattr(parquet, "PART_BYTES", 200)
    result = export(server, tmp_path)
    assert result.output == "public.../Odd: 2 rows\npublic.empty: 0 rows\npublic.parted: 100 rows\n"
    manifest = json.loads((tmp_path / "export.json").read_text())
    odd, empty, parted = ([str(tmp_path / name) for name in table["files"]] for table in manifest["tables"])
    with duckdb.connect() as database:
        database.execute("set timezone = 'UTC'")
        rows = database.read_parquet(odd)
        assert [*zip(rows.columns, map(str, rows.types), strict=True)] == [
            (f"c {place}:", column[2]) for place, column in enumerate(COLUMNS)
        ]
        texts = rows.project("columns(*)::varchar").fetchall()
        assert texts == [tuple(column[3] for column in COLUMNS), (None,) * len(COLUMNS)]
        assert database.read_parquet(empty).columns == ["id"]
        assert len(parted) == 3
        assert database.read_parquet(parted).aggregate("sum(id)").fetchall() == [(5050,)]
    with server.connect() as connection:
        then = f"select count(*) from parted as of system time {manifest['snapshot']}"
        assert connection.execute(then.encode()).fetchall() == [(100,)]
    assert "is not empty" in export(server, tmp_path).output


def test_an_export_is_complete_or_fails(server: Server, tmp_path: Path) -> None:
    assert "42P01" in export(server, tmp_path, "-t", "nothing").output
    assert "permission denied" in export(server, tmp_path, "-t", "parted", user="reader").output
    with server.connect() as connection:
        connection.execute("grant select on parted to reader; alter table parted enable row level security")
    result = export(server, tmp_path, "-t", "parted", user="reader")
    assert result.exit_code == 1
    assert "row-level security" in result.output
    assert not (tmp_path / "export.json").exists()


def test_a_child_table_is_not_exported_with_its_parent(server: Server, tmp_path: Path) -> None:
    with server.connect() as connection:
        connection.execute("create table heir () inherits (empty); insert into heir values (1), (2)")
        output = export(server, tmp_path, "-t", "empty", "-t", "heir").output
        connection.execute("drop table heir")
    assert output == "public.empty: 0 rows\npublic.heir: 2 rows\n"


@pytest.mark.release
@pytest.mark.timeout(300)
def test_export_to_a_bucket(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    with bucket() as environment:
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        assert export(server, "s3://backups/first", "-t", "empty").exit_code == 0
        names = [item.name for item in open_target("s3://backups/first").items("")]
        assert names == ["export.json", "public/empty/part-00000.parquet"]
        assert "is not empty" in export(server, "s3://backups/first").output
