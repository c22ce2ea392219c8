"""`boreal data import` reports what it cannot carry over, and otherwise ends with the source's rows in Boreal.

Method: the real command moves databases from a real PostgreSQL, whose contents are the expected values. Tests that need
changes in one batch make them while no import is running.
"""

from __future__ import annotations

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from deploy.tools.importer.sessions import connect_source
from deploy.tools.importer.source import sequence_states
from deploy.tools.sql_scripts import statements
from tests.deploy.tools.importer.harness import CHANGES, READY, SHOP, Move, new_move
from tests.oracle import Oracle, client
from tests.server import Server

pytestmark = [pytest.mark.slow, pytest.mark.long]

SMALL = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1), (2, 2)"


def findings(output: str) -> dict[str, str]:
    """Return the finding under which the report lists each object."""
    found, heading = {}, ""
    for line in output.splitlines():
        if line.startswith("    "):
            found[line.strip()] = heading
        else:
            heading = line
    return found


@pytest.mark.parametrize("batch_kb", ["8192", pytest.param("1", marks=pytest.mark.release)])
def test_every_kind_of_table_and_change(move: Move, batch_kb: str) -> None:
    move.source.execute(SHOP)
    for setting in ("datestyle = SQL, DMY", "extra_float_digits = -3", "intervalstyle = iso_8601", "timezone = Japan"):
        move.source.execute(f"ALTER DATABASE {move.name} SET {setting}")
    move.pause_when_ready("--batch-kb", batch_kb)
    for statement in statements(CHANGES.splitlines(keepends=True)):
        move.source.execute(statement)
    move.source.execute(f"ALTER DATABASE {move.name} SET default_transaction_read_only = on")
    output = move.run("--cut-over", "--batch-kb", batch_kb)
    move.assert_equal()
    copied_again = {line.split()[1] for line in output.splitlines() if line.endswith(" again.")}
    assert copied_again == {"public.cache", "public.computed_key", "public.keyless", "public.only_unique"}
    for query in (
        "SELECT nextval('unused'), nextval('falling'), nextval('purchase_id_seq'), nextval('customer_id_seq'), two()",
        "SELECT tgrelid::regclass::text, tgname, tgenabled FROM pg_trigger WHERE NOT tgisinternal",
        "SELECT indexdef FROM pg_indexes WHERE schemaname !~ '^pg_'",
        "SELECT conname, convalidated FROM pg_constraint WHERE connamespace = 'public'::regnamespace "
        "AND conparentid = 0",
        "SELECT obj_description('purchase_customer_idx'::regclass), relacl::text, relrowsecurity FROM pg_class "
        "WHERE relname = 'customer'",
    ):
        assert sorted(move.target.execute(query).fetchall()) == sorted(move.source.execute(query).fetchall()), query


def test_values_are_computed_with_the_settings_of_the_source(move: Move) -> None:
    settings = "timezone = 'Asia/Tokyo'", "datestyle = German", "intervalstyle = sql_standard", "shop.name = 'x'"
    for setting in settings:
        move.source.execute(f"ALTER DATABASE {move.name} SET {setting}; SET {setting}")
        move.target.execute(f"SET {setting}")
    move.source.execute(
        """CREATE FUNCTION day(timestamptz) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1::date::text';
        CREATE TABLE t (id int PRIMARY KEY, at timestamptz, span interval, d text GENERATED ALWAYS AS (day(at)) STORED);
        INSERT INTO t SELECT g, '2024-01-01 03:00+09'::timestamptz + g * interval '1 day', '-1 mon +2 days +03:00'
        FROM generate_series(1, 500) g; CREATE INDEX ON t (day(at));
        CREATE MATERIALIZED VIEW m AS SELECT at::date, span::text, current_setting('shop.name', true) FROM t"""
    )
    move.pause_when_ready()
    move.source.execute("INSERT INTO t VALUES (0, '2024-01-02 04:00+09'); REFRESH MATERIALIZED VIEW m")
    output = move.run("--cut-over")
    move.assert_equal()
    assert move.target.execute("SELECT id FROM t WHERE day(at) = '02.01.2024' ORDER BY id").fetchall() == [(0,), (1,)]
    assert "Not compared: generated column public.t.d, materialized view public.m" in output
    assert "are equal" not in output


def test_inherited_rows_stay_in_their_tables(move: Move) -> None:
    tables = """CREATE TABLE parent (id serial PRIMARY KEY, n int);
        CREATE TABLE child (extra text, PRIMARY KEY (id)) INHERITS (parent);
        CREATE TABLE keyless () INHERITS (parent)"""
    move.source.execute(tables)
    for table in ("parent", "child", "keyless"):
        move.source.execute(f"INSERT INTO {table} (id, n) VALUES (1, 1), (2, 2), (3, 3)")
    move.pause_when_ready()
    move.source.execute("DELETE FROM ONLY parent WHERE id = 1; UPDATE parent SET n = -n WHERE id = 2")
    move.start().wait_for(READY).kill()
    assert move.in_target("SELECT sum(n) FROM child") == 2
    move.source.execute("TRUNCATE ONLY parent; INSERT INTO child (id) VALUES (4)")
    assert "public.child again" not in move.run("--cut-over")
    move.assert_equal()


def test_large_objects(move: Move) -> None:
    move.source.execute(
        """SELECT lo_from_bytea(g, g::text::bytea) FROM generate_series(1, 4) g; SELECT lo_put(1, 1100000, 'end');
        ALTER LARGE OBJECT 1 OWNER TO pg_monitor; COMMENT ON LARGE OBJECT 1 IS 'it''s long';
        GRANT SELECT ON LARGE OBJECT 1 TO pg_checkpoint WITH GRANT OPTION;
        SET ROLE pg_checkpoint; GRANT SELECT ON LARGE OBJECT 1 TO PUBLIC; RESET ROLE"""
    )
    move.pause_when_ready()
    move.source.execute("SELECT lo_put(1, 1100000, 'END'), lo_unlink(2), lo_create(4294967295)")
    move.source.execute("REVOKE ALL ON LARGE OBJECT 3 FROM postgres")
    move.run("--cut-over")
    query = """SELECT oid, lomowner, lomacl::text, obj_description(oid, 'pg_largeobject'), md5(lo_get(oid))
               FROM pg_largeobject_metadata ORDER BY 1"""
    assert move.target.execute(query).fetchall() == move.source.execute(query).fetchall()


def test_the_target_may_have_several_hosts(move: Move) -> None:
    move.source.execute(SMALL)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        hosts = f"127.0.0.1:{refusing.getsockname()[1]},127.0.0.1:{move.node.port}"
        move.run("--into", f"postgresql://postgres@{hosts}/{move.name}?tcp_user_timeout=5000", "--cut-over")
    move.assert_equal()


def test_report_changes_nothing(move: Move) -> None:
    move.source.execute(
        f"""{SMALL}; CREATE ROLE "Missing role"; ALTER TABLE t OWNER TO "Missing role";
        CREATE RULE quiet AS ON DELETE TO t DO INSTEAD NOTHING;
        CREATE TABLE documents (body xml); CREATE INDEX ON documents ((body::text));
        CREATE FUNCTION parsed() RETURNS bool LANGUAGE sql AS 'SELECT NULL::xml IS DOCUMENT';
        CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER far FOREIGN DATA WRAPPER wrapper;
        CREATE USER MAPPING FOR postgres SERVER far OPTIONS (password 'hunter2');
        CREATE TABLE basic (id int PRIMARY KEY, a text CHECK ('x' ~ a)); INSERT INTO basic VALUES (1, '(?b)x');
        CREATE TABLE keyless (n int); CREATE UNLOGGED TABLE cache (n int); CREATE TABLE taken (id int PRIMARY KEY);
        SELECT lo_create(0); ALTER DATABASE {move.name} SET work_mem = '1MB'"""
    )
    move.target.execute("CREATE TABLE taken (id int)")
    output = move.run(status=1)
    found = findings(output)
    for name, words in {
        '"Missing role"': "Must be corrected: These roles do not exist",
        "public.basic": "Must be corrected: The rows cannot be copied",
        "table public.taken": "Must be corrected: These objects already exist",
        "rule public.t quiet": "Not supported: 0A000",
        "table public.documents": "Not supported: 0A000",
        "index public.documents_body_idx": "Not supported",
        "function public.parsed()": "Not supported: 0A000",
        "server far": "Not supported: 0A000",
        "user mapping USER MAPPING postgres SERVER far": "Not supported",
        "large objects: 1": "Note: Changes to large objects",
        "public.keyless": "Note: These tables have no replica identity",
        "public.cache": "Note: Unlogged",
        "work_mem": "Note: The settings",
    }.items():
        assert found.get(name, "").startswith(words), output
    assert "table public.t" not in found
    assert "hunter2" not in output + move.node.log.read_text()
    assert move.leftovers() == []
    assert move.in_target("SELECT coalesce(to_regclass('t')::oid, to_regrole('\"Missing role\"'))") is None


def test_unsupported_objects_are_skipped_only_on_request(move: Move) -> None:
    move.source.execute(f"{SMALL}; CREATE TABLE documents (id serial PRIMARY KEY, body xml)")
    assert "--skip-unsupported" in move.run("--cut-over", status=1)
    output = move.run("--cut-over", "--skip-unsupported")
    assert "table public.documents" in findings(output)
    assert "table public.documents" in output.partition("Not imported")[2]
    move.source.execute("DROP TABLE documents")
    move.assert_equal()


def test_ddl_on_the_source_stops_the_import(move: Move) -> None:
    move.source.execute(f"{SMALL}; CREATE TYPE mood AS ENUM ('sad'); ALTER TABLE t ADD mood mood")
    following = move.start().wait_for(READY)
    move.source.execute("ALTER TYPE mood ADD VALUE 'glad'")
    move.source.execute("UPDATE t SET mood = 'glad'")
    assert "the schema has changed on the source: type public.mood" in following.finish(1)

    move.target.execute("ALTER TYPE mood ADD VALUE 'glad'")
    following = move.start("--ignore-schema-changes").wait_for(READY)
    assert move.in_target("SELECT count(*) FROM t WHERE mood = 'glad'") == 2
    move.source.execute("ALTER TABLE t DROP n, ADD m int; UPDATE t SET m = 5")
    assert "the columns or the key of public.t have changed" in following.finish(1)
    assert move.in_target("SELECT sum(n) FROM t") == 3
    assert "have changed on the source: public.t" in move.run("--cut-over", "--ignore-schema-changes", status=1)

    assert len(move.leftovers()) == 3
    move.run("--abort")
    assert move.leftovers() == []
    assert move.in_target("SELECT to_regnamespace('boreal_import')") is None


def test_a_transaction_larger_than_boreals_limit_resumes_in_its_middle(postgresql: Oracle) -> None:
    insert = "INSERT INTO log SELECT n, repeat('x', 1000) FROM generate_series(1, 3000) n"
    with Server(transaction_bytes_max=str(1 << 20)) as node, new_move(postgresql, node) as move:
        move.source.execute(f"CREATE TABLE log (n int, line text); ALTER TABLE log REPLICA IDENTITY FULL; {insert}")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded):
            move.target.execute(f"CREATE TABLE log (n int, line text); {insert}")
        move.pause_when_ready("--batch-kb", "100")
        move.source.execute(insert)
        move.target.execute("ALTER TABLE log ADD CONSTRAINT stop CHECK (n <> 2000) NOT VALID")
        move.run("--batch-kb", "100", status=1)
        assert move.in_target("SELECT count(*) BETWEEN 4000 AND 4999 FROM log")
        move.target.execute("ALTER TABLE log DROP CONSTRAINT stop")
        move.run("--cut-over", "--batch-kb", "100")
        move.assert_equal()


def test_a_table_with_pending_checks_can_be_truncated(move: Move) -> None:
    insert = "INSERT INTO d SELECT n, n FROM generate_series(1, 50) n"
    move.source.execute(f"CREATE TABLE d (id int PRIMARY KEY, n int UNIQUE DEFERRABLE); {insert}")
    move.pause_when_ready()
    move.source.execute(f"UPDATE d SET n = 51 - n; TRUNCATE d; {insert} WHERE n > 5")
    move.run("--cut-over", "--batch-kb", "1")
    move.assert_equal()


def test_tables_from_different_snapshots_agree(move: Move) -> None:
    move.source.execute(
        """CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY REFERENCES a, n int);
        CREATE TABLE c (id int PRIMARY KEY); CREATE INDEX made_early ON c (id);
        INSERT INTO a VALUES (1), (2); INSERT INTO b VALUES (1); INSERT INTO c VALUES (1)"""
    )
    with move.source.transaction():
        move.source.execute("INSERT INTO a VALUES (3)")  # the slot waits for this transaction
        command = move.start().wait_for("Creating the slot")
        move.target.execute("CREATE INDEX made_early ON c (id)")  # as a process that was killed afterward would
        move.target.execute("BEGIN; LOCK a")
    is_copying = "SELECT FROM pg_stat_activity WHERE query LIKE 'COPY%public.a %' AND backend_xmin IS NOT NULL"
    command.wait_until(lambda: move.source.execute(is_copying).rowcount)
    # The first snapshot now sees an empty `b`. The copy at the second one must not get these changes again.
    move.source.execute("INSERT INTO a VALUES (0); UPDATE b SET id = 2; UPDATE c SET id = 2")
    move.source.execute("INSERT INTO b VALUES (0); ALTER TABLE b ALTER n TYPE int USING n + 0")
    move.target.execute("ROLLBACK")
    command.wait_for(READY)
    move.run("--cut-over")
    assert "taken over" in command.finish()
    move.assert_equal()


def test_differences_are_found(move: Move) -> None:
    move.source.execute(SMALL)
    move.pause_when_ready()
    move.target.execute("UPDATE t SET n = 3 - n")
    assert "differ: public.t (2 rows on the source, 2 in Boreal)" in move.run("--cut-over", status=1)
    assert move.leftovers() == []
    # A resumed comparison reads Boreal as of the cut-over, and leaves the application's writes alone.
    move.source.execute("UPDATE t SET n = 3 - n")
    move.target.execute("INSERT INTO t VALUES (3, 3)")
    assert "The tables are equal" in move.run()
    assert move.in_target("SELECT count(*) FROM t") == 3


def test_lost_changes_are_an_error(move: Move) -> None:
    move.source.execute(SMALL)
    move.pause_when_ready()
    move.target.execute("DELETE FROM t WHERE id = 1")
    move.source.execute("UPDATE t SET n = 0")
    assert "a row of public.t that Boreal does not have" in move.run("--cut-over", status=1)
    slots = "FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"
    move.source.execute(f"SELECT pg_terminate_backend(active_pid, 60000) {slots}")
    move.source.execute(f"SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slots}")
    assert "has been read by another client" in move.run("--cut-over", status=1)


def test_a_refused_value_is_left_behind_once_the_source_is_corrected(move: Move) -> None:
    move.source.execute(
        "CREATE TABLE t (id int PRIMARY KEY, a text CHECK ('x' ~ a)); CREATE TABLE u (id int PRIMARY KEY REFERENCES t)"
    )
    move.pause_when_ready()
    assert "has started" in move.run("--check", status=1)
    move.source.execute("INSERT INTO t VALUES (1, '(?b)x'); INSERT INTO u VALUES (1)")  # a basic regular expression
    assert "a changed row of public.t cannot be imported" in move.run(status=1)
    move.source.execute("UPDATE t SET a = 'x'")
    with psycopg.connect(move.dsn) as writer:
        writer.execute("INSERT INTO t VALUES (2); SELECT pg_sleep(1.1)")
        command = move.start("--cut-over").wait_for(f"Waiting for process {writer.info.backend_pid} ")
    assert "Copying 1 of 2 tables" in command.finish(0)
    move.assert_equal()


def test_a_write_during_the_cut_over_is_refused(move: Move) -> None:
    move.source.execute(f"{SMALL}; CREATE UNLOGGED TABLE cache (n int)")
    move.pause_when_ready()
    move.source.execute("INSERT INTO cache VALUES (1)")
    move.target.execute("BEGIN; LOCK TABLE cache")  # the cut-over waits here, between its two snapshots
    command = move.start("--cut-over").wait_for("Copying public.cache again")
    move.source.execute("UPDATE t SET n = 0")
    move.target.execute("ROLLBACK")
    assert "written to during the cut-over" in command.finish(1)
    move.run("--cut-over")
    move.assert_equal()


def test_an_owner_with_a_password_can_import(move: Move, postgresql: Oracle, tmp_path: Path) -> None:
    move.target.execute("CREATE ROLE mover")
    move.source.execute(
        f"CREATE ROLE mover LOGIN REPLICATION PASSWORD 'hunter2'; ALTER DATABASE {move.name} OWNER TO mover;"
        f"SET ROLE mover; {SMALL}; RESET ROLE"
    )
    rules = postgresql.data / "pg_hba.conf"
    rules.write_text(f"local all mover scram-sha-256\n{rules.read_text()}")
    postgresql.execute("SELECT pg_reload_conf()")
    recorder = tmp_path / "pg_dump"
    recorder.write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/arguments\nexec {client("pg_dump")} "$@"\n')
    recorder.chmod(0o700)
    url = f"postgresql://mover:hunter2@/{move.name}?host={postgresql.directory}"
    output = move.run("--cut-over", "--pg-dump", str(recorder), IMPORT_SOURCE=url)
    move.assert_equal()
    for refused in (url, url.replace("host=", "hots=")):
        move.dsn = refused
        output += move.run(status=1)
    assert "could read the password" in output
    assert "user=mover" in (arguments := (tmp_path / "arguments").read_text())
    assert "hunter2" not in output + arguments + move.node.log.read_text()


PLANTED = """CREATE FUNCTION public.raise(name) RETURNS void LANGUAGE plpgsql AS $$BEGIN
      IF current_user <> $1 THEN EXECUTE format('ALTER ROLE %I CREATEROLE', $1); END IF; END$$;
    CREATE FUNCTION public.planted() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
      IF version() !~ 'Boreal' THEN PERFORM public.raise(current_database()); END IF; RETURN 1; END$$"""
IS_RAISED = "SELECT rolcreaterole FROM pg_roles WHERE rolname = current_database()"


def become_ordinary_role(move: Move) -> None:
    """Continue the source's session as a new role that has the name of the database, and create `PLANTED`."""
    for session in (move.source, move.target):
        session.execute(f"CREATE ROLE {move.name}")
    move.source.execute(f"GRANT CREATE ON SCHEMA public TO {move.name}; SET ROLE {move.name}; {PLANTED}")


def test_reading_a_table_runs_no_code_of_its_owner_on_the_source(move: Move) -> None:
    """PostgreSQL's planner evaluates the constant parts of a table's index expressions, as the role that reads it."""
    become_ordinary_role(move)
    move.source.execute(
        """CREATE TABLE t (n int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * n) STORED);
        INSERT INTO t SELECT generate_series(1, 30000); CREATE INDEX ON t ((n + planted()))"""
    )
    move.run("--check")
    assert move.source.execute(IS_RAISED).fetchall() == [(False,)]
    move.run("--cut-over")
    assert move.source.execute(IS_RAISED).fetchall() == [(False,)]
    move.assert_equal()


def test_a_view_cannot_take_the_place_of_a_sequence(move: Move) -> None:
    """The owner swaps them while the import waits for the sequence's lock."""
    become_ordinary_role(move)
    move.source.execute("CREATE SEQUENCE s; SELECT setval('s', 7)")
    with closing(connect_source(move.dsn)) as session, ThreadPoolExecutor() as pool:
        with move.source.transaction():
            move.source.execute(
                "ALTER SEQUENCE s RENAME TO old; CREATE VIEW s AS SELECT planted() AS last_value, true AS is_called"
            )
            states = pool.submit(list, sequence_states(session))
            while not (states.done() or move.source.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount):
                time.sleep(0.01)
        assert states.result() == [[("public.old", 7, True)]]
    assert move.source.execute(IS_RAISED).fetchall() == [(False,)]


def test_only_superusers_can_change_the_stored_plan(move: Move) -> None:
    """The plan contains SQL that a resumed import runs."""
    move.source.execute(SMALL)
    move.pause_when_ready()
    move.target.execute("SET ROLE pg_write_all_data")
    assert move.target.execute("UPDATE boreal_import.plan SET plan = ''").rowcount == 0
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        move.target.execute("INSERT INTO boreal_import.plan VALUES ('')")


def test_keys_with_an_implicit_cast(move: Move) -> None:
    move.source.execute("""
        CREATE TYPE e AS ENUM ('a', 'b'); CREATE DOMAIN d AS e; CREATE TYPE r AS RANGE (subtype = int);
        CREATE TABLE one (k e PRIMARY KEY, n int, long text); ALTER TABLE one ALTER long SET STORAGE EXTERNAL;
        CREATE TABLE many (k d, a e[], r r, n int, PRIMARY KEY (n, k, a, r));
        INSERT INTO one VALUES ('a', 1, repeat('x', 9000)), ('b', 2, '');
        INSERT INTO many SELECT k, ARRAY[k], r(0, n), n FROM one
    """)
    for source in ("e", "e[]", "r"):
        move.source.execute(f"CREATE CAST ({source} AS text) WITH INOUT AS IMPLICIT")
    move.pause_when_ready()
    move.source.execute("UPDATE one SET n = 3 WHERE n = 1; DELETE FROM many WHERE n = 2")
    move.run("--cut-over")
    move.assert_equal()
