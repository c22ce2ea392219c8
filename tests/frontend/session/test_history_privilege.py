"""Tests of the HISTORY privilege.

Goal: without the privilege, no kind of historical read shows a role data that it could not read then or may not read
now. With it, the current privileges decide.

Method: hide a secret, change the privileges, and try every way to read the earlier state.
"""

from __future__ import annotations

import json
import os
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from typing import Any

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from frontend.stream.slots import snapshot_name
from tests.frontend.http.stream_client import changes_until, follow, run
from tests.oracle import client
from tests.server import Server

Connection = psycopg.Connection[Any]
SECRET = "123-45-6789"
TABLE = f"CREATE TABLE t (id int PRIMARY KEY, ssn text); INSERT INTO t VALUES (1, '{SECRET}')"
_numbers = count()


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        yield running


@pytest.fixture
def admin(server: Server) -> Iterator[Connection]:
    """Yield a superuser's connection to a new database, after creating the roles eve and staff."""
    name = f"d{next(_numbers)}"
    with server.connect() as first:
        first.execute(f"CREATE DATABASE {name}")
        first.execute("CREATE ROLE eve LOGIN REPLICATION; CREATE ROLE staff")
        with server.connect(dbname=name) as connection:
            yield connection
        first.execute(f"ALTER ROLE eve RENAME TO eve_{name}; ALTER ROLE staff RENAME TO staff_{name}")


@pytest.fixture
def eve(server: Server, admin: Connection) -> Iterator[Connection]:
    with server.connect(dbname=admin.info.dbname, user="eve") as connection:
        yield connection


def value(connection: Connection, sql: str) -> Any:
    return connection.execute(sql).fetchall()[0][0]


def position(connection: Connection) -> int:
    """Return a position at which everything committed so far is visible."""
    _, low, _ = value(connection, "SELECT pg_export_snapshot()").split("-")
    return int(low, 16)


def past_reads(query: str, place: int) -> list[str]:
    clause = f"AS OF POSITION {place}"
    return [
        f"{query} {clause}",
        f"BEGIN {clause}; {query}",
        f"BEGIN; SET TRANSACTION {clause}; {query}",
        f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{snapshot_name(place)}'; {query}",
        f"BEGIN; DECLARE c CURSOR FOR {query} {clause}; FETCH ALL c",
        f"DEALLOCATE ALL; PREPARE p AS {query} {clause}; EXECUTE p",
        f"EXPLAIN ANALYZE {query} {clause}",
    ]


def assert_refused(connection: Connection, query: str, place: int) -> None:
    wrapped = [f"BEGIN AS OF POSITION {place}; DO $do$BEGIN PERFORM q FROM ({query}) q; END$do$"]
    # Temporary objects are newer than the snapshot, but visible in it.
    for create, read in (
        (f"CREATE TEMP VIEW wrapper AS SELECT q::text FROM ({query}) q", "TABLE wrapper"),
        (
            f"CREATE FUNCTION pg_temp.w() RETURNS text RETURN (SELECT max(q::text) FROM ({query}) q)",
            "SELECT pg_temp.w()",
        ),
    ):
        with suppress(psycopg.ProgrammingError):  # The query may be invalid in the present.
            connection.execute(create.replace("CREATE", "CREATE OR REPLACE", 1))
            wrapped.append(f"{read} AS OF POSITION {place}")
    for sql in (*past_reads(query, place), *wrapped):
        # A snapshot omits the temporary objects that depend on a newer table.
        omitted = (psycopg.errors.UndefinedTable, psycopg.errors.UndefinedObject) if sql in wrapped[1:] else ()
        with pytest.raises((InsufficientPrivilege, *omitted)):
            connection.execute(sql)
        connection.execute("ROLLBACK")
    with (
        pytest.raises(InsufficientPrivilege),
        connection.cursor().copy(f"COPY ({query} AS OF POSITION {place}) TO STDOUT") as copy,
    ):
        list(copy)
    connection.execute("DISCARD TEMP")


GRANT = "GRANT SELECT ON t TO eve"
BLANK = "UPDATE t SET ssn = NULL"
MASK = "CREATE OR REPLACE VIEW v AS SELECT id, 'hidden'::text AS ssn FROM t"
MEMBER = "CREATE TABLE member (who name); INSERT INTO member VALUES ('eve'); GRANT SELECT ON member TO eve"
POLICY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING"
BY_MEMBER = f"{MEMBER}; {GRANT}; {POLICY} (current_user IN (SELECT who FROM member))"
VIEW = "CREATE VIEW v AS SELECT * FROM t"

# name: (SQL run before the position that is read, SQL run after it, query)
ATTACKS = {
    "masked view": (VIEW, f"{MASK}; GRANT SELECT ON v TO eve", "SELECT * FROM v"),
    "masked view, granted before": (f"{VIEW}; GRANT SELECT ON v TO eve", MASK, "SELECT * FROM v"),
    "view given away": (VIEW, f"{MASK}; ALTER VIEW v OWNER TO eve", "SELECT * FROM v"),
    "own view": (f"{VIEW}; ALTER VIEW v OWNER TO eve", f"{BLANK}; {GRANT}", "SELECT * FROM v"),
    "policy with a subquery": (BY_MEMBER, "DELETE FROM member", "SELECT * FROM t"),
    "history of one of its tables": (BY_MEMBER, "DELETE FROM member; GRANT HISTORY ON t TO eve", "SELECT * FROM t"),
    "policy hides the row now": (f"{GRANT}; {POLICY} (id = 1)", "UPDATE t SET id = 2", "SELECT * FROM t"),
    "policy hid it then": (
        f"{GRANT}; {POLICY} (false)",
        f"{BLANK}; ALTER TABLE t DISABLE ROW LEVEL SECURITY",
        "SELECT * FROM t",
    ),
    "blanked": ("", f"{BLANK}; {GRANT}", "SELECT * FROM t"),
    "grant all": ("", f"{BLANK}; GRANT ALL ON t TO eve", "SELECT * FROM t"),
    "revoke all": ("GRANT HISTORY ON t TO eve", f"{BLANK}; REVOKE ALL ON t FROM eve; {GRANT}", "SELECT * FROM t"),
    "history without select": ("", "GRANT HISTORY ON t TO eve; GRANT pg_read_all_history TO eve", "SELECT * FROM t"),
    "read all data": ("", f"{BLANK}; GRANT pg_read_all_data TO eve", "SELECT * FROM t"),
    "dropped column": (GRANT, "ALTER TABLE t DROP COLUMN ssn", "SELECT ssn FROM t"),
    "dropped column in a row": (GRANT, "ALTER TABLE t DROP COLUMN ssn", "SELECT to_json(t) FROM t"),
    "dropped key in ctid": (
        f"ALTER TABLE t DROP CONSTRAINT t_pkey; TRUNCATE t; ALTER TABLE t ADD PRIMARY KEY (ssn); {GRANT}; "
        f"INSERT INTO t VALUES (1, '{SECRET}')",
        "ALTER TABLE t DROP COLUMN ssn",
        "SELECT ctid FROM t",
    ),
    "column privilege": ("GRANT SELECT (id) ON t TO eve", f"{BLANK}; GRANT SELECT (ssn) ON t TO eve", "TABLE t"),
    "membership": ("GRANT SELECT ON t TO staff", f"{BLANK}; GRANT staff TO eve", "SELECT * FROM t"),
    "schema opened": (
        f"{GRANT}; REVOKE USAGE ON SCHEMA public FROM PUBLIC",
        f"{BLANK}; GRANT USAGE ON SCHEMA public TO eve",
        "SELECT * FROM t",
    ),
    "moved to a closed schema": (GRANT, "CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s", "SELECT * FROM t"),
    "recreated": ("", f"ALTER TABLE t RENAME TO old; CREATE TABLE t (id int); {GRANT}", "SELECT * FROM t"),
    "former owner": (
        "ALTER TABLE t OWNER TO eve",
        "ALTER TABLE t OWNER TO staff; COMMIT; DROP TABLE t",
        "SELECT * FROM t",
    ),
    "dropped table": ("GRANT pg_read_all_data TO eve", "DROP TABLE t", "SELECT * FROM t"),
    "passwords": ("", "GRANT SELECT ON pg_authid TO eve", "SELECT rolpassword FROM pg_authid"),
}


@pytest.mark.parametrize("name", ATTACKS)
def test_historical_read_is_denied(admin: Connection, eve: Connection, name: str) -> None:
    before, after, query = ATTACKS[name]
    admin.execute(f"{TABLE}; {before}")
    place = position(admin)
    admin.execute(after)
    assert admin.execute(f"{query} AS OF POSITION {place}").fetchall()
    assert_refused(eve, query, place)
    assert SECRET not in str(eve.execute("SELECT * FROM sys.journal").fetchall()) or "HISTORY ON t" in after


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (GRANT, ""),
        ("GRANT SELECT (ssn) ON t TO staff; GRANT staff TO eve", ""),
        ("", "GRANT SELECT, HISTORY ON t TO eve"),
        ("", f"{GRANT}; GRANT pg_read_all_history TO eve"),
        ("", "ALTER TABLE t OWNER TO eve"),
        (f"{GRANT}; {POLICY} (id = 1)", "GRANT HISTORY ON t TO PUBLIC"),
    ],
)
def test_historical_read_is_allowed(admin: Connection, eve: Connection, before: str, after: str) -> None:
    admin.execute(f"{TABLE}; {before}")
    place = position(admin)
    admin.execute(f"{BLANK}; {after}")
    assert value(eve, f"SELECT ssn FROM t AS OF POSITION {place}") == SECRET
    assert (SECRET in str(eve.execute("SELECT * FROM sys.journal").fetchall())) == (
        bool(after) and "POLICY" not in before
    )


def test_a_new_role_does_not_see_earlier_definitions(admin: Connection) -> None:
    admin.execute(f"CREATE VIEW v AS SELECT '{SECRET}' AS s")
    place = position(admin)
    admin.execute("CREATE OR REPLACE VIEW v AS SELECT '' AS s; CREATE ROLE newcomer; SET ROLE newcomer")
    assert_refused(admin, "SELECT definition FROM pg_views", place)
    assert_refused(admin, "SELECT pg_get_viewdef('v')", place)
    admin.execute("CREATE AGGREGATE pg_temp.shown(oid) (sfunc = oidlarger, stype = oid, finalfunc = pg_get_viewdef)")
    for sql in ("DO $$BEGIN RAISE '%', pg_get_viewdef('v'); END$$", "SELECT pg_temp.shown('v'::regclass)"):
        with pytest.raises(InsufficientPrivilege):
            admin.execute(f"BEGIN AS OF POSITION {place}; {sql}")
        admin.execute("ROLLBACK")


def test_a_group_shows_only_the_time_of_the_membership(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; GRANT SELECT ON t TO staff")
    before = position(admin)
    admin.execute("UPDATE t SET ssn = 'masked'; GRANT staff TO eve")
    for session in (admin, eve):
        session.execute("SET ROLE staff")
    assert value(admin, f"SELECT ssn FROM t AS OF POSITION {before}") == SECRET  # The plan is now cached.
    assert value(eve, f"SELECT ssn FROM t AS OF POSITION {position(admin)}") == "masked"
    with pytest.raises(InsufficientPrivilege):
        eve.execute(f"SELECT ssn FROM t AS OF POSITION {before}")
    assert_refused(eve, "SELECT ssn FROM t", before)


def test_a_newer_mask_is_not_applied_to_former_column_names(admin: Connection, eve: Connection) -> None:
    mask = "CREATE OR REPLACE FUNCTION mask(j jsonb) RETURNS jsonb RETURN j - '{}'"
    admin.execute(f"{TABLE}; {mask.format('ssn')}; CREATE VIEW v AS SELECT mask(to_jsonb(t)) FROM t")
    admin.execute("GRANT SELECT, HISTORY ON v TO eve")
    place = position(admin)
    admin.execute("ALTER TABLE t RENAME ssn TO number")
    assert value(eve, f"TABLE v AS OF POSITION {place}") == {"id": 1}
    admin.execute(mask.format("number"))
    assert_refused(eve, "SELECT mask FROM v", place)


def test_a_new_role_cannot_import_removed_rows(server: Server, admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; GRANT SELECT ON t TO staff")
    eve.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    begin = (
        f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{value(eve, 'SELECT pg_export_snapshot()')}'"
    )
    admin.execute("TRUNCATE t; CREATE ROLE importer LOGIN IN ROLE staff")
    with (
        server.connect(dbname=admin.info.dbname, user="importer") as late,
        pytest.raises(psycopg.errors.SerializationFailure),
    ):
        late.execute(f"{begin}; TABLE t")


def test_describe_follows_a_migration_under_read_committed(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; {VIEW}; GRANT SELECT ON v TO eve")
    eve.execute("BEGIN; PREPARE p AS TABLE v; EXECUTE p")
    admin.execute(f"ALTER TABLE t ADD c int; {GRANT}")
    assert eve.pgconn.describe_prepared(b"p").error_message == b""


def test_opening_a_schema_does_not_show_its_earlier_rows(admin: Connection, eve: Connection) -> None:
    admin.execute(f"CREATE SCHEMA closed; SET search_path = closed; {TABLE}; GRANT SELECT ON t TO eve")
    place = position(admin)
    admin.execute("DELETE FROM t; GRANT USAGE ON SCHEMA closed TO eve")
    assert_refused(eve, "SELECT ssn FROM closed.t", place)


@pytest.mark.parametrize("effect", ["INSERT INTO scratch SELECT", "OPEN c FOR TABLE t"])
def test_planning_in_the_past_leaves_nothing_behind(admin: Connection, eve: Connection, effect: str) -> None:
    admin.execute(
        f"""{TABLE}; GRANT SELECT, HISTORY ON t TO eve; CREATE FUNCTION definer() RETURNS int SECURITY DEFINER RETURN 1;
        CREATE FUNCTION f() RETURNS bool LANGUAGE plpgsql AS $$DECLARE c refcursor; BEGIN {effect}; RETURN true; END$$;
        CREATE DOMAIN d AS int CHECK (f())"""
    )
    eve.execute("CREATE TEMP TABLE scratch ()")
    with pytest.raises(psycopg.errors.ActiveSqlTransaction):
        eve.execute(f"PREPARE p AS SELECT '{{1}}'::d[] AS OF POSITION {position(admin)}")
    assert value(eve, "SELECT definer()") == 1


def test_statistics_of_a_dropped_column_are_not_shown(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; INSERT INTO t VALUES (2, '{SECRET}')")
    admin.execute("ANALYZE t")
    assert SECRET in str(admin.execute("SELECT most_common_vals::text FROM pg_stats").fetchall())
    place = position(admin)
    admin.execute(f"ALTER TABLE t DROP ssn; {GRANT}")
    assert SECRET not in str(
        eve.execute(f"SELECT most_common_vals::text FROM pg_stats AS OF POSITION {place}").fetchall()
    )


def test_plans_cached_for_current_reads_are_not_used_for_historical_reads(admin: Connection, eve: Connection) -> None:
    """No DDL runs between the two positions, so the catalog version is the same."""
    admin.execute(f"{TABLE}; {BY_MEMBER}; CREATE VIEW v AS SELECT * FROM t; GRANT SELECT ON v TO eve")
    place = position(admin)
    admin.execute("DELETE FROM member; DELETE FROM t")
    eve.execute("SET default_transaction_read_only = on")
    for table in ("t", "v"):
        for prepare in (False, True):
            for _ in range(2):
                for _ in range(3):
                    assert eve.execute(f"SELECT * FROM {table} WHERE id = 1", prepare=prepare).fetchall() == []
                eve.execute(f"BEGIN AS OF POSITION {place}")
                with pytest.raises(InsufficientPrivilege):
                    eve.execute(f"SELECT * FROM {table} WHERE id = 1", prepare=prepare)
                eve.pgconn.exec_(b"ROLLBACK")  # With execute(), psycopg would discard its prepared statements.


def test_a_portal_bound_before_as_of_does_not_read_history(server: Server, admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; {BY_MEMBER}")
    place = position(admin)
    admin.execute("DELETE FROM member")

    def message(kind: bytes, body: bytes) -> bytes:
        return kind + struct.pack("!i", len(body) + 4) + body

    for row_count_max in (0, 5):
        with server.connect(dbname=admin.info.dbname, user="eve") as connection:
            connection.execute("BEGIN")
            with socket.socket(fileno=os.dup(connection.fileno())) as raw:
                raw.settimeout(60)
                raw.sendall(
                    message(b"P", b"s\0SELECT ssn FROM t\0\0\0")
                    + message(b"B", b"p\0s\0" + bytes(6))
                    + message(b"S", b"")
                    + message(b"Q", b"SET TRANSACTION AS OF POSITION %d\0" % place)
                    + message(b"E", b"p\0" + struct.pack("!i", row_count_max))
                    + message(b"S", b"")
                )
                reply = b""
                while reply.count(b"Z\0\0\0\5") < 3:
                    reply += raw.recv(4096)
            connection.close()
        assert SECRET.encode() not in reply


def test_an_open_transaction_reads_the_current_definition_of_a_view(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; {VIEW}")
    eve.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    admin.execute(f"{MASK}; GRANT SELECT ON v TO eve")
    assert eve.execute("SELECT DISTINCT ssn FROM v").fetchall() == [("hidden",)]
    eve.execute("ROLLBACK")


def test_an_open_transaction_cannot_use_a_new_grant_on_a_dropped_column(admin: Connection, eve: Connection) -> None:
    admin.execute(TABLE)
    eve.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    admin.execute(f"ALTER TABLE t DROP ssn; {GRANT}")
    with pytest.raises(psycopg.errors.SerializationFailure):
        eve.execute("TABLE t")
    eve.execute("ROLLBACK")


def test_a_refresh_does_not_disturb_the_readers_of_a_view(admin: Connection, eve: Connection) -> None:
    admin.execute("CREATE MATERIALIZED VIEW m AS SELECT 1 a; CREATE VIEW v AS TABLE m; GRANT SELECT ON v TO eve")
    eve.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    admin.execute("REFRESH MATERIALIZED VIEW m; CREATE TABLE other (); ALTER ROLE staff PASSWORD 'new'")
    assert value(eve, "TABLE v") == 1
    eve.execute("ROLLBACK")


def test_a_former_owner_cannot_read_a_dropped_table(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; ALTER TABLE t OWNER TO eve")
    eve.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    admin.execute("ALTER TABLE t OWNER TO staff")
    admin.execute("DROP TABLE t")
    with pytest.raises(psycopg.errors.SerializationFailure):
        eve.execute("TABLE t")
    eve.execute("ROLLBACK")


def test_importing_the_snapshot_of_an_open_transaction_is_not_a_historical_read(
    admin: Connection, eve: Connection
) -> None:
    admin.execute(f"{TABLE}; {BY_MEMBER}")
    admin.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    begin = (
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT "
        f"'{value(admin, 'SELECT pg_export_snapshot()')}'"
    )
    eve.execute(begin)
    assert value(eve, "SELECT ssn FROM t") == SECRET
    eve.execute("COMMIT")
    admin.execute("COMMIT")
    eve.execute(begin)
    with pytest.raises(InsufficientPrivilege):
        eve.execute("SELECT ssn FROM t")
    eve.execute("ROLLBACK")


@pytest.mark.parametrize("exporter", ["transaction", "slot"])
def test_an_imported_snapshot_is_writable_while_it_is_exported(
    server: Server, admin: Connection, exporter: str
) -> None:
    admin.execute(f"{TABLE}; INSERT INTO t VALUES (2, '')")
    with server.connect(dbname=admin.info.dbname, replication="database") as other:
        if exporter == "slot":
            [(_, _, name, _)] = other.execute("CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")
        else:
            other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            [(name,)] = other.execute("SELECT pg_export_snapshot()")
        begin = f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'"
        admin.execute("UPDATE t SET ssn = 'later' WHERE id = 1; INSERT INTO t VALUES (3, ''); CREATE TABLE later ()")
        admin.execute(f"{begin}; CREATE TABLE copied AS TABLE t; UPDATE t SET ssn = 'own' WHERE id = 2; COMMIT")
        assert admin.execute("TABLE copied ORDER BY id").fetchall() == [(1, SECRET), (2, "")]
        assert admin.execute("TABLE t ORDER BY id").fetchall() == [(1, "later"), (2, "own"), (3, "")]
        for conflicting in (
            "DELETE FROM t WHERE id = 1",
            "INSERT INTO t VALUES (3, 'x')",
            "CREATE TABLE later (a int)",
        ):
            with pytest.raises(psycopg.errors.SerializationFailure):
                admin.execute(f"{begin}; {conflicting}; COMMIT")
            admin.execute("ROLLBACK")
        other.execute("IDENTIFY_SYSTEM" if exporter == "slot" else "COMMIT")
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            admin.execute(f"{begin}; INSERT INTO t VALUES (4, '')")
        admin.execute("ROLLBACK")


def test_importing_a_snapshot_from_another_database_is_a_historical_read(
    server: Server, admin: Connection, eve: Connection
) -> None:
    admin.execute(TABLE)
    with server.connect(user="eve") as elsewhere:
        elsewhere.execute("BEGIN")
        name = value(elsewhere, "SELECT pg_export_snapshot()")
        admin.execute(f"{BLANK}; {GRANT}")
        with pytest.raises(InsufficientPrivilege):
            eve.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'; TABLE t")
        eve.execute("ROLLBACK")


@pytest.mark.parametrize("end", ["ROLLBACK TO a", "RELEASE a"])
def test_ending_a_savepoint_does_not_make_a_historical_snapshot_writable(admin: Connection, end: str) -> None:
    admin.execute(TABLE)
    place = position(admin)
    for enter in (
        f"SET TRANSACTION AS OF POSITION {place}",
        f"SELECT 1 AS OF POSITION {place}",
        f"SET TRANSACTION SNAPSHOT '{snapshot_name(place)}'",
    ):
        with pytest.raises(psycopg.errors.ActiveSqlTransaction):
            admin.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT a; {enter}; {end}; DELETE FROM t")
        admin.execute("ROLLBACK")
    assert admin.execute(f"BEGIN AS OF POSITION {place}; SAVEPOINT a; SELECT 1 AS OF POSITION {place}; COMMIT")


def test_grants_are_shown_without_breaking_tools(server: Server, admin: Connection) -> None:
    admin.execute("ALTER DEFAULT PRIVILEGES GRANT HISTORY ON TABLES TO staff")
    admin.execute(f"{TABLE}; GRANT SELECT, HISTORY ON t TO eve WITH GRANT OPTION")
    assert value(admin, "SELECT relacl::text FROM pg_class WHERE relname = 't'") == (
        "{postgres=arwdDxt/postgres,eve=r*/postgres}"
    )
    listed = "SELECT grantee, is_grantable FROM information_schema.table_privileges WHERE privilege_type = 'HISTORY'"
    assert sorted(admin.execute(listed).fetchall()) == [("eve", "YES"), ("staff", "NO")]
    dsn = f"{server.dsn} dbname={admin.info.dbname}"
    dumped = subprocess.run([client("pg_dump"), dsn], capture_output=True, text=True, check=True).stdout
    assert "GRANT SELECT ON TABLE public.t TO eve WITH GRANT OPTION" in dumped
    subprocess.run([client("psql"), dsn, "-c", r"\dp", "-c", r"\ddp"], capture_output=True, check=True)
    admin.execute("REVOKE HISTORY ON t FROM eve")
    asked = "SELECT has_table_privilege('eve', 't', 'HISTORY'), has_table_privilege('staff', 't', 'HISTORY')"
    assert admin.execute(asked).fetchall() == [(False, True)]


def test_a_dump_restores_the_grants(server: Server, admin: Connection) -> None:
    admin.execute(f"{TABLE}; CREATE VIEW v AS TABLE t; CREATE MATERIALIZED VIEW m AS TABLE t")
    admin.execute("GRANT SELECT, HISTORY ON t TO eve WITH GRANT OPTION; GRANT HISTORY ON v, m TO PUBLIC")
    admin.execute("SET ROLE eve; GRANT HISTORY ON t TO staff; RESET ROLE")
    listed = "SELECT * FROM information_schema.table_privileges WHERE table_schema = 'public' ORDER BY 1, 2, 5, 6"
    before, dsn = admin.execute(listed).fetchall(), f"{server.dsn} dbname={admin.info.dbname}"
    dumped = subprocess.run([client("pg_dump"), "--clean", dsn], capture_output=True, check=True).stdout
    subprocess.run([client("psql"), dsn, "--set=ON_ERROR_STOP=1"], input=dumped, capture_output=True, check=True)
    assert admin.execute(listed).fetchall() == before
    assert value(admin, "SELECT has_table_privilege('eve', 'm', 'HISTORY')")
    kinds = admin.execute("SELECT objname, objtype FROM pg_seclabels JOIN pg_seclabel USING (objoid) ORDER BY 1")
    assert kinds.fetchall() == [("m", "materialized view"), ("t", "table"), ("v", "view")]
    for role, label, sqlstate in (
        ("eve", "[]", "42501"),
        ("NONE", "secret", "22023"),
        ("NONE", f"[{' ' * 2**20}]", "54000"),
        ("NONE", '[{"history": "unknown"}]', "42704"),
        ("NONE", '[{"history": "staff", "grantor": "eve"}]', "0LP01"),
        ("NONE", '[{"history": "public", "grantable": true}]', "0LP01"),
    ):
        with pytest.raises(psycopg.errors.lookup(sqlstate)):
            admin.execute(f"SET ROLE {role}; SECURITY LABEL FOR boreal ON TABLE t IS '{label}'")
    admin.execute("SECURITY LABEL FOR boreal ON TABLE t IS NULL")
    assert admin.execute(listed).fetchall() == [row for row in before if (row[4], row[5]) != ("t", "HISTORY")]


def test_a_dump_restores_the_privileges_in_sys(server: Server, admin: Connection) -> None:
    checks = []
    for privilege, kind, name in (
        ("SELECT", "table", "sys.journal"),
        ("EXECUTE", "function", "sys.undo_sql(bigint)"),
        ("USAGE", "schema", "sys"),
    ):
        admin.execute(f"REVOKE {privilege} ON {kind} {name} FROM PUBLIC; GRANT {privilege} ON {kind} {name} TO staff")
        checks += [f"has_{kind}_privilege('{role}', '{name}', '{privilege}')" for role in ("eve", "staff")]
    admin.execute(
        "REVOKE ALL ON ALL ROUTINES IN SCHEMA sys FROM PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA sys TO staff"
    )
    dsn = f"{server.dsn} dbname={admin.info.dbname}"
    admin.execute(f"CREATE DATABASE {admin.info.dbname}_2")
    dumped = subprocess.run([client("pg_dump"), dsn], capture_output=True, check=True).stdout
    subprocess.run([client("psql"), f"{dsn}_2", "--set=ON_ERROR_STOP=1"], input=dumped, check=True)
    with server.connect(dbname=f"{admin.info.dbname}_2") as restored:
        assert restored.execute(f"SELECT {', '.join(checks)}").fetchone() == (False, True) * 3
        acls = "SELECT oid, relacl FROM pg_class UNION ALL SELECT oid, proacl FROM pg_proc"
        assert restored.execute(acls).fetchall() == admin.execute(acls).fetchall()


# ── Change streams ───────────────────────────────────────────────────────────────────────────────────────────────────


def streamed(server: Server, admin: Connection, user: str = "eve", **parameters: str) -> str:
    """Insert a marker row, and return the HTTP change stream up to that row as JSON text."""
    last = f"last{next(_numbers)}"
    admin.execute(
        f"ALTER TABLE t ADD IF NOT EXISTS note text; INSERT INTO t (id, note) VALUES ({last[4:]} + 9, '{last}')"
    )
    lines = follow(server, auth=(user, ""), database=admin.info.dbname, **parameters)
    return json.dumps(run(changes_until(lines, last)))


@pytest.mark.parametrize("change", [f"{BLANK}; {GRANT}", f"ALTER TABLE t DROP ssn; {GRANT}"])
def test_a_new_grant_does_not_expose_earlier_changes(
    server: Server, admin: Connection, eve: Connection, change: str
) -> None:
    admin.execute("CREATE PUBLICATION p FOR ALL TABLES")
    slot = admin.info.dbname
    admin.execute(f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    admin.execute(f"{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL")
    place = position(admin)
    admin.execute(change)  # One transaction: the UPDATE's before-image is as secret as the INSERT.
    assert SECRET not in streamed(server, admin, begin="beginning")
    assert SECRET not in streamed(server, admin, begin=str(place), snapshot="true")

    async def named() -> list[Any]:
        lines = follow(server, auth=("eve", ""), database=admin.info.dbname, begin="beginning", tables="t")
        return [line["error"]["code"] async for line in lines if "heartbeat" not in line]

    assert run(named()) == ["42501"]
    peek = (
        f"SELECT data FROM pg_logical_slot_peek_binary_changes('{slot}', NULL, NULL, 'proto_version', '1', "
        "'publication_names', 'p')"
    )
    with pytest.raises(InsufficientPrivilege):
        eve.execute(peek)
    admin.execute("GRANT HISTORY ON t TO eve")
    assert SECRET in str(eve.execute(peek).fetchall())
    assert SECRET in streamed(server, admin, begin="beginning", tables="t")


def test_a_consumer_resumes_without_the_privilege(server: Server, admin: Connection, eve: Connection) -> None:
    admin.execute("CREATE PUBLICATION p FOR ALL TABLES")
    slot = admin.info.dbname
    eve.execute(f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    place = position(admin)
    admin.execute(f"{TABLE}; {GRANT}")
    admin.execute(BLANK)
    assert SECRET in streamed(server, admin, begin=str(place), tables="t")
    admin.execute("ALTER TABLE t DROP ssn")
    for form in ("transaction", "debezium", "dsql"):

        async def first_row(user: str, form: str = form) -> str:
            lines = follow(server, auth=(user, ""), database=slot, begin=str(place), tables="t", format=form)
            return await anext(text async for line in lines if '"id": 1' in (text := json.dumps(line)))

        assert [SECRET in run(first_row(user)) for user in ("postgres", "eve", "postgres")] == [True, False, True]
    changes = (
        f"pg_logical_slot_get_binary_changes('{slot}', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
    )
    assert value(eve, f"SELECT count(*) FROM {changes} WHERE get_byte(data, 0) = ascii('I')") == 2


def create_slot(admin: Connection) -> str:
    """Create a slot for all tables, and return the query for its messages."""
    admin.execute("CREATE PUBLICATION p FOR ALL TABLES")
    admin.execute("SELECT pg_create_logical_replication_slot(current_database(), 'pgoutput')")
    options = "'proto_version', '1', 'publication_names', 'p'"
    return f"SELECT data FROM pg_logical_slot_peek_binary_changes(current_database(), NULL, NULL, {options})"


def test_a_table_without_columns_requires_select(server: Server, admin: Connection, eve: Connection) -> None:
    peek, place = create_slot(admin), position(admin)
    admin.execute(f"{TABLE}; {GRANT}; CREATE TABLE bare (); INSERT INTO bare DEFAULT VALUES")
    for grant in ("GRANT HISTORY ON bare TO eve", "REVOKE HISTORY ON bare FROM eve; GRANT SELECT ON bare TO eve"):
        admin.execute(grant)
        assert "bare" not in streamed(server, admin, begin=str(place))
        with pytest.raises(InsufficientPrivilege):
            eve.execute(peek)


@pytest.mark.parametrize("hide", ["REVOKE ALL ON u FROM eve", "ALTER TABLE u ENABLE ROW LEVEL SECURITY"])
def test_rows_of_a_dropping_transaction_are_hidden(
    server: Server, admin: Connection, eve: Connection, hide: str
) -> None:
    peek, place = create_slot(admin), position(admin)
    admin.execute("CREATE TABLE t (id int); CREATE TABLE u AS SELECT 'open' v; GRANT SELECT, HISTORY ON t, u TO eve")
    admin.execute(f"{hide}; UPDATE u SET v = '{SECRET}'; INSERT INTO u VALUES ('{SECRET}'); DROP TABLE u")
    for reader in (admin, eve, admin):
        for text in streamed(server, admin, reader.info.user, begin=str(place)), str(reader.execute(peek).fetchall()):
            assert ("open" in text, SECRET in text) == (True, reader is admin)
    assert SECRET not in str(eve.execute(f"SELECT after FROM sys.journal WHERE position > {place}").fetchall())


def test_streams_hide_dropped_attributes(server: Server, admin: Connection) -> None:
    admin.execute("CREATE TYPE c AS (ssn text, b text); CREATE DOMAIN d AS c; CREATE TYPE n AS (x d[])")
    starts = [{"begin": str(position(admin))}]
    row = f"ROW('{SECRET}', 'kept')::c"
    admin.execute(f"CREATE TABLE t AS SELECT 1 id, {row} c, ROW(ARRAY[{row}::d, NULL])::n n; {GRANT}")
    starts.append({"begin": str(position(admin)), "snapshot": "true"})
    admin.execute("ALTER TYPE c DROP ATTRIBUTE ssn; ALTER TABLE t ALTER c TYPE text")
    for start in starts:
        text = streamed(server, admin, tables="t", **start)
        assert (text.count(SECRET), text.count("(,kept)")) == (0, 2)
    admin.execute("GRANT HISTORY ON t TO eve")
    assert [streamed(server, admin, **start).count(SECRET) for start in starts] == [2, 2]


def test_snapshot_cursors_do_not_show_a_dropped_key(server: Server, admin: Connection) -> None:
    admin.execute(f"CREATE TABLE t (ssn text PRIMARY KEY, n int); INSERT INTO t VALUES ('{SECRET}', 1); {GRANT}")
    place = position(admin)
    admin.execute("ALTER TABLE t DROP ssn")

    async def first_line(user: str) -> Any:
        lines = follow(server, auth=(user, ""), database=admin.info.dbname, begin=str(place), snapshot="true")
        return await anext(line async for line in lines if "heartbeat" not in line)

    assert SECRET.encode().hex() in run(first_line("postgres"))["cursor"]
    assert run(first_line("eve")).get("error", {}).get("code") == "42501"


def test_a_new_replication_role_gets_no_earlier_messages(admin: Connection, eve: Connection) -> None:
    slot = admin.info.dbname
    admin.execute("CREATE PUBLICATION p")
    admin.execute(f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
    admin.execute(f"SELECT pg_logical_emit_message(true, 'p', '{SECRET}')")
    options = "'proto_version', '1', 'publication_names', 'p', 'messages', 'true'"
    peek = f"SELECT data FROM pg_logical_slot_peek_binary_changes('{slot}', NULL, NULL, {options})"
    assert SECRET in str(eve.execute(peek).fetchall())
    admin.execute("ALTER ROLE staff REPLICATION; SET ROLE staff")
    with pytest.raises(InsufficientPrivilege):
        admin.execute(peek)
    admin.execute("RESET ROLE; GRANT pg_read_all_history TO staff; SET ROLE staff")
    assert SECRET in str(admin.execute(peek).fetchall())


def test_emitting_a_message_requires_a_write_privilege(admin: Connection) -> None:
    emit = "SELECT pg_logical_emit_message(false, 'p', 'm')"
    admin.execute(f"{TABLE}; GRANT SELECT ON t TO staff; SET ROLE staff; CREATE TEMP TABLE own (a int)")
    with pytest.raises(InsufficientPrivilege):
        admin.execute(emit)
    admin.execute("RESET ROLE; GRANT INSERT (id) ON t TO staff; SET ROLE staff")
    admin.execute(emit)
    admin.execute("RESET ROLE; REVOKE EXECUTE ON FUNCTION pg_logical_emit_message(bool, text, text) FROM PUBLIC")
    admin.execute("SET ROLE staff")
    with pytest.raises(InsufficientPrivilege):
        admin.execute(emit)


def test_a_parameter_cannot_move_its_statement_into_the_past(admin: Connection, eve: Connection) -> None:
    admin.execute(f"""{TABLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true);
        GRANT SELECT ON t TO eve;
        CREATE FUNCTION go(text) RETURNS bool LANGUAGE plpgsql AS $$BEGIN
          FOR i IN 1..300000 LOOP EXIT WHEN i < 0; END LOOP;  -- Bind then restarts as a task, which may run SET.
          IF current_setting('transaction_read_only') = 'off' THEN
            EXECUTE format('SET TRANSACTION AS OF SYSTEM TIME %L', $1);
          END IF;
          RETURN true;
        END$$;
        CREATE DOMAIN past AS text CHECK (go(VALUE))""")
    then = value(admin, "SELECT now()::text")
    admin.execute("UPDATE t SET ssn = ''")
    with pytest.raises(psycopg.errors.ActiveSqlTransaction):
        eve.execute("SELECT ssn FROM t WHERE %s::past[] IS NOT NULL", [f'{{"{then}"}}'])


def test_as_of_applies_a_policy_with_its_current_function(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; CREATE FUNCTION ok(text) RETURNS bool LANGUAGE sql AS 'SELECT true'")
    then = value(admin, "SELECT now()::text")
    admin.execute("""CREATE OR REPLACE FUNCTION ok(text) RETURNS bool LANGUAGE sql AS 'SELECT $1 = current_user';
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (ok(ssn));
        GRANT SELECT, HISTORY ON t TO eve""")
    assert eve.execute(f"SELECT ssn FROM t AS OF SYSTEM TIME '{then}'").fetchall() == []


@pytest.mark.parametrize("condition", ["EXISTS (TABLE pg_auth_members)", "is_member()"])
def test_a_policy_does_not_read_old_memberships(admin: Connection, eve: Connection, condition: str) -> None:
    admin.execute(f"""{TABLE}; CREATE FUNCTION is_member() RETURNS bool RETURN EXISTS (TABLE pg_auth_members);
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING ({condition});
        GRANT SELECT, HISTORY ON t TO eve""")
    with pytest.raises(InsufficientPrivilege, match="pg_auth_members"):
        eve.execute(f"SELECT ssn FROM t AS OF SYSTEM TIME '{value(admin, 'SELECT now()::text')}'")


def test_only_the_owner_sets_the_security_label(admin: Connection, eve: Connection) -> None:
    admin.execute(f"{TABLE}; GRANT ALL ON t TO eve")
    with pytest.raises(InsufficientPrivilege):
        eve.execute("""SECURITY LABEL FOR boreal ON TABLE t IS '[{"history": "eve"}]'""")
