"""Where triggers meet lock waits, pg_restore, database copies, the journal and undo.

Single-session behavior is compared with PostgreSQL in sql/triggers.sql, and at random in `test_random_routines.py`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psycopg
import pytest
from psycopg import errors

from tests.compat.test_pg_dump import run
from tests.server import Server

Connection = psycopg.Connection[Any]

SCHEMA = """
CREATE TABLE total (id int PRIMARY KEY, n int);
INSERT INTO total VALUES (1, 0);
CREATE TABLE item (id int PRIMARY KEY, parent int REFERENCES item, revision int DEFAULT 0);
CREATE FUNCTION count_rows() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    UPDATE total SET n = n + (SELECT count(*) FROM added); RETURN NULL;
END $$;
CREATE FUNCTION revise() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    NEW.revision := NEW.revision + 1; RETURN NEW;
END $$;
CREATE TRIGGER counted AFTER INSERT ON item REFERENCING NEW TABLE added EXECUTE FUNCTION count_rows();
CREATE TRIGGER revised BEFORE INSERT OR UPDATE ON item FOR EACH ROW EXECUTE FUNCTION revise();
"""
STATE = "SELECT (SELECT n FROM total), count(*), sum(revision) FROM item"


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def db(node: Server) -> Iterator[Connection]:
    with node.connect() as connection:
        connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC")
        connection.execute(SCHEMA)
        yield connection


def commit_when_awaited(holder: Connection, waiter: Connection, work: Any) -> None:
    """Call `work` in a thread, and commit the holder's transaction once the waiter is blocked."""
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(work)
        blockers = f"SELECT pg_blocking_pids({waiter.pgconn.backend_pid})"
        while holder.execute(blockers).fetchone() == ([],):
            assert not future.done(), future.result()
        holder.execute("COMMIT")
        future.result()


@pytest.mark.parametrize("held", ["UPDATE total SET n = n", "INSERT INTO item VALUES (3); DELETE FROM item"])
def test_a_copy_that_waits_fires_its_triggers_once(node: Server, db: Connection, held: str) -> None:
    def copy() -> None:
        with db.cursor().copy("COPY item (id, parent) FROM STDIN") as sink:
            sink.write("1\t3\n2\t1\n3\t1\n")

    with node.connect() as holder:
        holder.execute(f"BEGIN; {held}; UPDATE total SET n = 10")
        commit_when_awaited(holder, db, copy)
    assert db.execute(STATE).fetchall() == [(13, 3, 3)]


@pytest.mark.parametrize(("target", "expected"), [("item", 3), ("shown", 5)])
def test_the_row_count_of_a_copy_that_waits(node: Server, db: Connection, target: str, expected: int) -> None:
    """As in PostgreSQL (sql/rare_forms.sql), a row that a trigger skips counts only for a view."""
    db.execute("""
        CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.id % 2 = 0 THEN RETURN NULL; END IF;
            UPDATE total SET n = n; RETURN NEW;
        END $$;
        CREATE VIEW shown AS TABLE item;
        CREATE TRIGGER odd BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION odd();
        CREATE TRIGGER odd INSTEAD OF INSERT ON shown FOR EACH ROW EXECUTE FUNCTION odd()""")
    cursor = db.cursor()

    def copy() -> None:
        with cursor.copy(f"COPY {target} (id) FROM STDIN") as sink:
            sink.write("2\n3\n4\n5\n7\n")

    with node.connect() as holder:
        holder.execute("BEGIN; UPDATE total SET n = 10")
        commit_when_awaited(holder, db, copy)
    assert cursor.rowcount == expected


@pytest.mark.parametrize("ending", ["COMMIT", "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"])
def test_deferred_triggers_that_wait_take_effect_once(node: Server, db: Connection, ending: str) -> None:
    db.execute("""
        CREATE TABLE late (id int);
        CREATE FUNCTION add_item() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO item VALUES (NEW.id); RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION add_item();
        BEGIN; INSERT INTO late VALUES (1), (2);
    """)
    db.execute("COMMIT; BEGIN; INSERT INTO late VALUES (3), (4)")
    with node.connect() as holder:
        holder.execute("BEGIN; UPDATE total SET n = 10")
        commit_when_awaited(holder, db, lambda: db.execute(ending))
    assert db.execute(STATE).fetchall() == [(12, 4, 4)]


def test_concurrent_statements_lose_no_update_of_a_trigger(node: Server, db: Connection) -> None:
    def insert(first: int) -> None:
        with node.connect() as connection:
            for key in range(first, first + 25):
                connection.execute("INSERT INTO item VALUES (%s)", [key])

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(insert, range(0, 100, 25)))
    assert db.execute(STATE).fetchall() == [(100, 100, 100)]


def test_pg_restore_can_disable_triggers(node: Server, db: Connection, tmp_path: Path) -> None:
    db.execute("INSERT INTO item VALUES (1, 2), (2, 1)")
    run("pg_dump", node, "--format=custom", "--data-only", f"--file={tmp_path / 'dump'}")
    db.execute("TRUNCATE item, total")
    run("pg_restore", node, "--data-only", "--disable-triggers", "--exit-on-error", str(tmp_path / "dump"))
    db.execute("INSERT INTO item VALUES (3)")
    assert db.execute(STATE).fetchall() == [(3, 3, 3)]
    with pytest.raises(errors.ForeignKeyViolation):
        db.execute("INSERT INTO item VALUES (4, 5)")


def test_a_database_copy_has_its_own_triggers_and_rewrites_fire_none(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE original")
        with node.connect(dbname="original") as original:
            original.execute(f"{SCHEMA} INSERT INTO item VALUES (1)")
        admin.execute("CREATE DATABASE copied TEMPLATE original")
        admin.execute("DROP DATABASE original")
    with node.connect(dbname="copied") as copied:
        copied.execute("ALTER TABLE item ALTER parent TYPE bigint; INSERT INTO item VALUES (2)")
        assert copied.execute(STATE).fetchall() == [(2, 2, 2)]


def test_a_database_copy_renumbers_references_to_its_objects(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE referring")
        with node.connect(dbname="referring") as original:
            original.execute("""
                CREATE TEXT SEARCH CONFIGURATION own (COPY = english);
                CREATE TABLE page (id int PRIMARY KEY, language regconfig, body text, sources regclass[]);
                CREATE INDEX ON page USING gin (to_tsvector(language, body));
                INSERT INTO page VALUES (1, 'own', 'ships', '{page,NULL,pg_class}'), (2, NULL, NULL, NULL)""")
        admin.execute("CREATE DATABASE renumbered TEMPLATE referring")
        with node.connect(dbname="renumbered") as copied:
            query = "SELECT language::text, sources::text FROM page WHERE to_tsvector(language, body) @@ 'ship'"
            assert copied.execute(query).fetchall() == [("own", "{page,NULL,pg_class}")]
            copied.execute("CREATE INDEX ON page (language)")
        with pytest.raises(errors.FeatureNotSupported, match=r"page\.language"):
            admin.execute("CREATE DATABASE refused TEMPLATE renumbered")


def test_a_database_copy_renumbers_references_inside_composite_values(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE nested")
        with node.connect(dbname="nested") as original:
            original.execute("""
                CREATE TYPE c AS (gone int, r regclass, o oid); ALTER TYPE c DROP ATTRIBUTE gone;
                CREATE TABLE t (one c, many c[]); INSERT INTO t VALUES ('(t,1)', '{"(t,2)",NULL}'), (NULL, NULL);
                CREATE VIEW v AS SELECT one::text, many::text FROM t WHERE one = '(t,1)'::c""")
        admin.execute("CREATE DATABASE nested_copy TEMPLATE nested")
        with node.connect(dbname="nested_copy") as copied:
            assert copied.execute("TABLE v").fetchall() == [("(t,1)", '{"(t,2)",NULL}')]
            copied.execute("ALTER TABLE t RENAME TO u")
            assert copied.execute("SELECT one FROM v").fetchall() == [("(u,1)",)]
            copied.execute("CREATE TABLE p (r regclass) PARTITION BY LIST (r)")
            copied.execute("CREATE TABLE p1 PARTITION OF p FOR VALUES IN ('u')")
        with pytest.raises(errors.FeatureNotSupported, match='partition key of "p"'):
            admin.execute("CREATE DATABASE refused TEMPLATE nested_copy")


@pytest.mark.parametrize(
    "derived",
    [
        "CREATE FUNCTION f(t) RETURNS oid IMMUTABLE RETURN $1.r; CREATE INDEX ON t (f(t))",
        'ALTER TABLE t RENAME r TO "a""b"; CREATE INDEX ON t (("a""b"::oid::int8))',
        "ALTER TABLE t ADD g oid GENERATED ALWAYS AS (r::oid) STORED",
        "CREATE TABLE u (LIKE t) PARTITION BY LIST ((r::oid::int8)); ALTER TABLE u ATTACH PARTITION t DEFAULT",
    ],
)
def test_a_database_copy_is_refused_if_stored_values_follow_from_references(node: Server, derived: str) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE deriving")
        with node.connect(dbname="deriving") as original:
            original.execute(f"CREATE TABLE t (r regclass); INSERT INTO t VALUES ('t'); {derived}".encode())
        with pytest.raises(errors.FeatureNotSupported, match="by OID"):
            admin.execute("CREATE DATABASE refused TEMPLATE deriving")
        admin.execute("DROP DATABASE deriving")


def test_routines_and_triggers_are_streamed_as_the_net_changes_of_one_transaction(node: Server) -> None:
    with node.connect() as admin:
        admin.execute("CREATE DATABASE streamed")
    with node.connect(dbname="streamed") as db:
        db.execute(f"""{SCHEMA}
            CREATE PROCEDURE fill() LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO item VALUES (1); INSERT INTO item VALUES (2);
                UPDATE item SET parent = 1; DELETE FROM item WHERE id = 2;
                BEGIN INSERT INTO item VALUES (3); RAISE 'undone'; EXCEPTION WHEN raise_exception THEN END;
            END $$""")
        db.execute("CALL fill()")
    url = f"http://127.0.0.1:{node.http_port}/v1/stream?from=beginning&heartbeat=0.1&database=streamed"
    with urlopen(url, timeout=60) as lines:
        events = (event.get("changes", ()) for event in map(json.loads, lines))
        changes = next(each for each in events if any(change["table"].endswith("item") for change in each))
    assert sorted([(change["op"], *change["after"].values()) for change in changes]) == [
        ("insert", 1, 1, 2),
        ("update", 1, 2),
    ]


def test_an_undo_reverses_what_triggers_wrote_and_fires_none(node: Server, db: Connection) -> None:
    db.execute("INSERT INTO item VALUES (1), (2); CREATE ROLE editor; GRANT ALL ON item, total TO editor")
    with db.transaction():
        db.execute("UPDATE item SET parent = 1; INSERT INTO item VALUES (3)")
        (txid,) = db.execute("SELECT txid_current()").fetchall()[0]
    assert db.execute("SELECT count(*) FROM sys.journal WHERE txid = %s", [txid]).fetchall() == [(4,)]
    undo = "\n".join([statement for (statement,) in db.execute("SELECT sys.undo_sql(%s)", [txid])])
    with pytest.raises(errors.InsufficientPrivilege, match="suspend the triggers"):
        db.execute(f"SET LOCAL ROLE editor; {undo}")
    db.execute(undo)
    assert db.execute(STATE).fetchall() == [(2, 2, 2)]


@pytest.mark.parametrize(
    "needs_task",
    [
        "RAISE NOTICE 'x'",
        "PERFORM pg_sleep(0.001)",
        "FOR i IN 1..100000 LOOP END LOOP",
        "PERFORM to_tsvector('english', repeat('running words ', 4000) || NEW.id)",
        "EXECUTE 'SET LOCAL work_mem = 100'",
        "PERFORM pg_advisory_xact_lock(1)",
    ],
)
def test_an_abandoned_first_attempt_leaves_no_trace(db: Connection, needs_task: str) -> None:
    db.execute(f"""
        CREATE TABLE numbered (id serial PRIMARY KEY); CREATE TABLE audit (id serial, depth int);
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO audit (depth) VALUES (pg_trigger_depth());
            IF NEW.id = 20 THEN {needs_task}; END IF;
            RETURN NULL;
        END $$;
        CREATE TRIGGER audit AFTER INSERT ON numbered FOR EACH ROW EXECUTE FUNCTION audit();
    """)
    for _ in range(22):
        db.execute("INSERT INTO numbered DEFAULT VALUES", prepare=True)
    totals = "SELECT count(*), max(id), max(depth), (SELECT max(id) FROM numbered) FROM audit"
    assert db.execute(totals).fetchall() == [(22, 22, 1, 22)]
