"""`boreal data verify` checks indexes, constraints and row counts against the rows.

Method: a data directory in which an earlier build committed duplicates (kept/duplicates.sql), repaired with the
statements of docs/reference/corruption.md; and a healthy database into which one faulty event at a time is applied.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from deploy.server.data.verify import verify_directory
from deploy.server.data_directory import VERIFY_PREFIX
from frontend.sql.ddl.maintenance import integrity
from frontend.sql.ddl.maintenance.integrity import check_integrity
from journal.errors import CorruptData
from journal.event import NO_PROVENANCE, Event, Write, WriteKind
from loadtest.target import foreign_environment
from storage.catalog.objects import Table
from storage.encoding import keys
from storage.encoding.bounds import NO_KEYS
from storage.encoding.rows import row_encoder, table_decoder
from storage.view import StorageView
from tests.deploy.kept import DIRECTORY, SMALL
from tests.server import Server
from tests.tiers import sample

ROOT = Path(__file__).parents[4]
pytestmark = pytest.mark.xdist_group("verify")


@pytest.fixture
def old(tmp_path: Path) -> Server:
    with tarfile.open(DIRECTORY / "duplicates.tar.xz") as tar:
        tar.extractall(tmp_path)
    return Server(tmp_path, **SMALL)


def test_duplicates_of_an_earlier_build_are_named(old: Server) -> None:
    command = [sys.executable, "-m", "deploy.cli", "data", "verify", "--data", str(old.data)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT, env=foreign_environment())
    assert done.returncode == 1
    assert {line for line in done.stdout.splitlines() if ": public." in line} == {
        *(f"postgres: public.tag: tag_code_key: duplicate key: (code)=({code})" for code in range(300)),
        "postgres: public.u: u_email_key: duplicate key: (email)=(user1)",
        "other: public.tag: tag_name_key: duplicate key: (name)=(b)",
        "other: public.half: half_name_key: duplicate key: (name)=(x)",
        "other: public.half: half_name_key: index entry missing: (name)=(x)",
        "other: public.half: half_name_key: index entry missing: (name)=(y)",
    }


def test_the_number_of_named_violations_is_bounded(old: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(integrity, "NAMED_MAX", 2)
    found = verify_directory(old.data).integrity
    assert (len(found.violations), found.counts.total()) == (2 + 5, 300 + 5)


def test_the_documented_repair_works(old: Server) -> None:
    section = (ROOT / "docs" / "reference" / "corruption.md").read_text().partition("## Repairing violations")[2]
    repair = section[section.index("BEGIN;") : section.index("COMMIT;") + len("COMMIT;")]
    with old, old.connect() as first, old.connect(dbname="other") as other:
        first.execute(repair)
        first.execute(repair.replace("tag", "u").replace("code", "email"))
        other.execute(repair.replace("code", "name"))
        with pytest.raises(psycopg.errors.UniqueViolation):
            other.execute("REINDEX TABLE half")
        other.execute("DELETE FROM half WHERE id = 3")
        other.execute("REINDEX TABLE half")
        assert first.execute("SELECT count(*), count(DISTINCT code) FROM tag").fetchall() == [(300, 300)]
        assert first.execute("SELECT count(*) FROM u WHERE email = 'user1'").fetchall() == [(1,)]
        assert other.execute("SELECT id FROM half WHERE name = 'y'").fetchall() == [(4,)]
    report = verify_directory(old.data)
    assert report.ok, report.to_text()


def test_a_witness_needs_no_base_snapshot(tmp_path: Path) -> None:
    with Server(tmp_path / "node", conflict_window_seconds="1") as node, node.connect() as connection:
        connection.execute("CREATE TABLE t (id int)")
        erase = [
            sys.executable,
            "-m",
            "deploy.cli",
            "data",
            "history",
            "erase",
            "-y",
            "--before",
            "now",
            "--data",
            node.data,
        ]
        subprocess.run(erase, check=True, cwd=ROOT, env=foreign_environment())
        connection.execute("INSERT INTO t VALUES (1)")
    full = verify_directory(node.data)
    shutil.rmtree(node.data / "base")
    with pytest.raises(CorruptData, match="and the journal begins at"):
        verify_directory(shutil.copytree(node.data, tmp_path / "damaged"))
    shutil.rmtree(node.data / "view")
    report = verify_directory(node.data)
    assert (report.ok, report.begins, report.hash) == (True, full.begins, full.hash)
    assert "only the journal was checked" in report.to_text()
    assert not (node.data / "view").exists()
    StorageView(node.data / "view", bounds=NO_KEYS).close()  # as earlier releases did
    assert verify_directory(node.data) == report


HEALTHY = """
CREATE TABLE parent (id bigint PRIMARY KEY);
INSERT INTO parent VALUES (1), (2);
CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES parent, amount int NOT NULL CHECK (amount > 0), name text,
    tags text[], place int UNIQUE DEFERRABLE, at timestamptz CHECK (at < now()), note text);
CREATE UNIQUE INDEX by_expression ON t (lower(name));
CREATE INDEX partial ON t (amount) WHERE amount > 5;
CREATE INDEX inverted ON t USING gin (tags);
INSERT INTO t VALUES (1, 1, 1, 'A', '{x,y,x}', 1, NULL, 'old'), (2, NULL, 9, 'B', '{}', 2, NULL, NULL),
    (3, 2, 9, NULL, NULL, NULL, NULL, NULL), (4, 2, 9, NULL, '{NULL}', NULL, NULL, NULL);
ALTER TABLE t ADD CHECK (note <> 'old') NOT VALID, ADD COLUMN added int NOT NULL DEFAULT 7;
CREATE TABLE spot (at point, reach circle, EXCLUDE USING gist (reach WITH &&));
CREATE INDEX ON spot USING gist (at);
INSERT INTO spot VALUES ('(1,2)', '(1,2),3'), (NULL, NULL), ('(NaN,0)', '(9,9),1');
CREATE TABLE late (id int, n int);
INSERT INTO late VALUES (1, 99), (2, 99);
ALTER TABLE late ADD PRIMARY KEY (id), ADD FOREIGN KEY (n) REFERENCES parent NOT VALID;
CREATE TABLE zoned (at timestamptz PRIMARY KEY, wall timestamp REFERENCES zoned);
SET timezone = 'Asia/Tokyo';
INSERT INTO zoned VALUES ('2020-01-01 09:00', '2020-01-01 09:00');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE DOMAIN small AS positive CONSTRAINT below CHECK (VALUE < 10);
CREATE DOMAIN bygone AS timestamptz CHECK (VALUE < now());
CREATE TABLE typed (n small, at bygone);
INSERT INTO typed VALUES (5, NULL);
ALTER DOMAIN positive ADD CHECK (VALUE <> 5) NOT VALID;
CREATE FUNCTION shifted(n int) RETURNS int IMMUTABLE RETURN n + 1;
CREATE TABLE computed (id int PRIMARY KEY, n int);
CREATE UNIQUE INDEX by_routine ON computed (shifted(n));
INSERT INTO computed VALUES (1, 1), (2, 2), (3, 3);
CREATE OR REPLACE FUNCTION shifted(n int) RETURNS int IMMUTABLE RETURN n + 10;
DELETE FROM computed WHERE id = 3;
"""


@pytest.fixture(scope="module")
def healthy() -> Iterator[Path]:
    with Server(**SMALL) as server:
        with server.connect() as connection:
            for statement in HEALTHY.split(";"):
                connection.execute(statement)
            connection.execute("REINDEX TABLE t")
        server.stop()
        yield server.data


def test_a_healthy_database_passes(healthy: Path) -> None:
    report = verify_directory(healthy)
    assert report.ok, report.to_text()
    assert (report.integrity.table_count, report.integrity.row_count) == (7, 15)
    assert sorted(report.integrity.skipped) == [
        "postgres: public.t: t_at_check",
        "postgres: public.typed: at: bygone_check",
        "postgres: public.zoned: zoned_wall_fkey",
    ]


Fault = Callable[[StorageView], list[Write]]


def first_pair(view: StorageView, name: str, index_name: str = "") -> tuple[Table, bytes, bytes]:
    catalog = view.catalogs.first
    table = next(item for item in catalog.objects.values() if isinstance(item, Table) and item.name == name)
    index_id = next((index.index_id for index in catalog.indexes_of(table) if index.name == index_name), 0)
    low = keys.prefix(table.storage, index_id)
    return table, *view.store.scan(low, keys.successor(low), view.snapshot).fetch(1)[0]


def changed(name: str, kind: WriteKind = WriteKind.UPDATE, /, **values: object) -> Fault:
    """Overwrite the first row of a table without maintaining its indexes."""

    def writes(view: StorageView) -> list[Write]:
        table, key, value = first_pair(view, name)
        row = table_decoder(table.columns)(value)
        row = [values.get(column.name, old) for column, old in zip(table.columns, row, strict=True)]
        return [(key, row_encoder(table.columns)(row), int(kind))]

    return writes


def deferrable_duplicate(view: StorageView) -> list[Write]:
    """Give the first row the same `place` as the second, with correct index entries."""
    _, entry, suffix = first_pair(view, "t", "t_place_key")
    moved = entry[: -len(suffix) - 1] + b"\2" + suffix
    entries = [(entry, b"", int(WriteKind.ENTRY_DELETE)), (moved, suffix, int(WriteKind.ENTRY_PUT))]
    return changed("t", place=2)(view) + entries


def without(index_name: str, is_list: bool = False) -> Fault:
    """Delete the first row of `computed`, or else its entry or its entry list in an index, and nothing else."""

    def writes(view: StorageView) -> list[Write]:
        table, key, suffix = first_pair(view, "computed", index_name)
        if is_list:
            key = keys.prefix(table.storage, table.next_index_id - 1) + suffix
        return [(key, b"", int(WriteKind.ENTRY_DELETE if index_name else WriteKind.DELETE))]

    return writes


MISSING, STALE = "index entry missing", "index entry without a row"
FAULTS: dict[str, tuple[Fault, set[tuple[str, str]]]] = {
    "not null": (changed("t", amount=None), {("amount", "NULL in a NOT NULL column")}),
    "type": (changed("t", amount="text"), {("", "a value does not have its column's type")}),
    "check": (changed("t", amount=0), {("t_amount_check", "check constraint violated")}),
    "domain": (changed("typed", n=10), {("n: below", "check constraint violated")}),
    "base domain": (changed("typed", n=0), {("n: positive_check", "check constraint violated")}),
    "foreign key": (changed("t", parent=3), {("t_parent_fkey", "foreign key violated")}),
    "partial": (changed("t", amount=6), {("partial", MISSING)}),
    "expression": (changed("t", name="b"), {("by_expression", "duplicate key"), ("by_expression", STALE)}),
    "gin": (changed("t", tags=["x", "z"]), {("inverted", MISSING), ("inverted", STALE)}),
    "deferrable": (deferrable_duplicate, {("t_place_key", "duplicate key")}),
    "row key": (changed("parent", id=2), {("parent_pkey", "row stored under a different key")}),
    "late key": (changed("late", id=2), {("late_pkey", "duplicate key"), ("late_pkey", STALE)}),
    "routine, row": (without(""), {("by_routine", "entry list without a row")}),
    "routine, entry": (without("by_routine"), {("by_routine", "listed entry missing")}),
    "routine, list": (
        without("by_routine", True),
        {("by_routine", "index entry not listed for its row"), ("by_routine", MISSING)},
    ),
    "row count": (changed("parent", WriteKind.INSERT), {("", "the stored row count is 3, but there are 2 rows")}),
}


@pytest.mark.parametrize("name", FAULTS)
def test_each_kind_of_violation_is_found(name: str, healthy: Path, tmp_path: Path) -> None:
    fault, expected = FAULTS[name]
    shutil.copytree(healthy / "view", tmp_path / "view")
    view = StorageView(tmp_path / "view")
    try:
        position, commit_ts, _ = view.frontier
        view.apply([Event(position + 1, commit_ts + 1, 1, NO_PROVENANCE, [], [], 0, False, [], False, fault(view))])
        found = check_integrity(view, tmp_path / "scratch")
    finally:
        view.close()
    assert {(violation.name, violation.problem) for violation in found.violations} == expected


ERASED = {
    "t_a_idx", "hashed", "partial", "builtin", "routine", "partial_routine", "inverted", "spatial", "with_null",
    "later", "excluded",
}  # fmt: skip
REPAIRS: dict[str, set[str]] = {
    "VACUUM t": ERASED,
    "REINDEX INDEX p_a_idx": ERASED - {"t_a_idx"},
    "REINDEX INDEX CONCURRENTLY p_a_idx": ERASED - {"t_a_idx"},
    **{f"REINDEX {each}": set() for each in ("TABLE t", "TABLE p", "SCHEMA public", "DATABASE")},
    **{f"REINDEX (CONCURRENTLY) {each}": {"excluded"} for each in ("TABLE t", "TABLE p", "SCHEMA public", "DATABASE")},
    **{each: set() for each in ("VACUUM FULL", "VACUUM FULL ANALYZE p", "CLUSTER", "CLUSTER t USING t_pkey")},
}
"""The indexes of kept/erased_entries.sql that each statement does not rebuild in PostgreSQL either."""


@pytest.mark.long
@pytest.mark.parametrize(
    "statement", [pytest.param(each, marks=[] if each == "VACUUM t" else sample(each, 3)) for each in REPAIRS]
)
def test_erased_entries_are_found_and_repaired(tmp_path: Path, statement: str) -> None:
    with tarfile.open(DIRECTORY / "erased_entries.tar.xz") as tar:
        tar.extractall(tmp_path)
    indexes = "SELECT pg_get_indexdef(indexrelid), indisvalid, indisprimary FROM pg_index ORDER BY 1"
    with Server(tmp_path, **SMALL) as server:
        with server.connect() as connection:
            before = connection.execute(indexes).fetchall()
            connection.execute(statement)
            assert connection.execute(indexes).fetchall() == before
        assert server.stop() == 0
        view = StorageView(server.data / "view")
        try:
            while view.collect(view.snapshot + 1):  # It must delete only the former entries.
                pass
            found = check_integrity(view, tmp_path / "scratch")
        finally:
            view.close()
    assert {violation.name for violation in found.violations} == REPAIRS[statement]
    assert found.tables_to_reindex == [("postgres", "public.t")] * bool(REPAIRS[statement])
    assert found.skipped == ["postgres: public.t: routine_predicate (rows without entries)"]


def test_a_failed_verification_closes_the_view_before_it_unlocks_the_directory(
    healthy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the disk is full")

    monkeypatch.setattr("deploy.server.data.verify.compare", fail)
    with pytest.raises(OSError, match="the disk is full") as failure:
        verify_directory(healthy)
    monkeypatch.undo()
    assert failure.tb is not None  # It still refers to the view.
    assert verify_directory(healthy).ok


def test_a_verification_deletes_the_copy_of_one_that_was_killed(healthy: Path) -> None:
    (left := healthy / f"{VERIFY_PREFIX}killed" / "view").mkdir(parents=True)
    assert verify_directory(healthy).ok
    assert not left.parent.exists()
