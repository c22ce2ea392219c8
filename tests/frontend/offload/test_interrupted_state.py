"""A statement that is canceled at any place leaves no role, setting, trigger or row behind.

Method: `tests.frontend.faulty_node` cancels a statement at each place in turn, and a handler compares the session's
state with that before. The statements run code as another role. Likewise, a statement that is offloaded at any place
and then retried must undo its own writes and no others. A client's own statements, with and without a savepoint,
must also leave no lock behind, and work when they are repeated.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import count

import pytest
from psycopg import errors

from tests.server import Server
from tests.tiers import share

SETUP = """
CREATE ROLE mal LOGIN; CREATE ROLE other; GRANT other TO mal; GRANT CREATE ON DATABASE postgres TO mal;
CREATE FUNCTION interrupt(bool) RETURNS bool RETURN true;
CREATE FUNCTION same(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
CREATE TABLE parent (k int PRIMARY KEY); CREATE TABLE log (k int);
CREATE TABLE child (k int REFERENCES parent ON UPDATE CASCADE ON DELETE SET NULL) PARTITION BY LIST (same(k));
CREATE TABLE leaf PARTITION OF child DEFAULT; ALTER TABLE leaf ADD EXCLUDE (same(k) WITH =) DEFERRABLE;
CREATE FUNCTION note() RETURNS trigger SECURITY DEFINER SET search_path = public LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO log VALUES (1); RETURN NEW; END';
CREATE TRIGGER note BEFORE UPDATE ON child FOR EACH ROW EXECUTE FUNCTION note();
INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1); GRANT ALL ON parent, child, log TO mal;
CREATE MATERIALIZED VIEW kept AS SELECT same(1); ALTER TABLE kept OWNER TO other;
CREATE TABLE owned AS SELECT 1 AS k; CREATE INDEX ON owned (same(k)); ALTER TABLE owned OWNER TO other
"""
STATE = """row(current_user, current_schemas(true), current_setting('search_path'), pg_trigger_depth(),
    array(TABLE parent), array(TABLE child), array(TABLE log))::text"""
ATTACK = """
CREATE FUNCTION pg_temp.attack() RETURNS int LANGUAGE plpgsql AS $$DECLARE before text := {state}; BEGIN
  FOR round IN 0..100000 LOOP
    BEGIN
      PERFORM interrupt(round > 0); {statement}; RAISE '%', interrupt(false);
    EXCEPTION
      WHEN query_canceled THEN ASSERT {state} = before, {state} || ' at ' || sqlerrm;
      WHEN raise_exception THEN IF sqlerrm = 't' THEN RETURN round; END IF;
    END;
  END LOOP;
END$$"""
SLOW = (
    "DELETE FROM parent",
    "REFRESH MATERIALIZED VIEW kept",
    "ALTER TABLE owned ALTER k TYPE int USING same(k)",
    "CREATE SCHEMA s AUTHORIZATION other CREATE VIEW v AS SELECT 1",
)


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "statement",
    ["UPDATE parent SET k = 2", *[pytest.param(each, marks=pytest.mark.release) for each in share(SLOW, 3)]],
)
def test_cancel_at_every_place(statement: str) -> None:
    server = Server()
    server.module = "tests.frontend.faulty_node"
    with server, server.connect() as admin:
        admin.execute(SETUP)
        with server.connect(user="mal") as attacker:
            attacker.execute(ATTACK.format(state=STATE, statement=statement))
            assert attacker.execute("SELECT pg_temp.attack() > 10 FROM pg_sleep(0.01)").fetchall() == [(True,)]


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("condition", "is_prepared"),
    [("id = 1", True), ("id = 1", False), pytest.param("id < 2", True, marks=pytest.mark.release)],
)
def test_offload_at_every_place(condition: str, is_prepared: bool) -> None:
    server, update = Server(), f"UPDATE account SET balance = balance + 1 WHERE {condition}"
    server.module = "tests.frontend.faulty_node"
    with ThreadPoolExecutor() as pool, server, server.connect() as session, server.connect() as holder:
        holder.execute(
            "CREATE FUNCTION offload(int) RETURNS bool RETURN true;"
            "CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (1, 0), (2, 0)"
        )
        session.execute(update, prepare=is_prepared)
        for number in count(1):
            session.execute("BEGIN; UPDATE account SET balance = balance - 1 WHERE id = 2")
            holder.execute("BEGIN; SELECT FROM account WHERE id = 1 FOR UPDATE")
            holder.execute(f"SELECT offload({session.info.backend_pid}) FROM pg_sleep(0)")
            running = pool.submit(session.execute, update, prepare=is_prepared)
            waits = "SELECT 1 FROM pg_locks WHERE NOT granted"
            while not (wait([running], 0.005).done or holder.execute(waits).fetchall()):
                pass
            holder.execute("COMMIT")
            running.result()
            session.execute("COMMIT")
            is_done = holder.execute("SELECT offload(0) FROM pg_sleep(0)").fetchall() == [(True,)]
            assert holder.execute("SELECT balance FROM account ORDER BY id").fetchall() == [(number + 1,), (-number,)]
            if is_done:
                break
        assert number > 5


STATEMENTS = (
    "UPDATE parent SET k = 2",
    "INSERT INTO item VALUES (1, 5), (7, 7) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
    "INSERT INTO item VALUES (7, 7)",
    "INSERT INTO item VALUES (1, 5), (7, 7) ON CONFLICT DO NOTHING",
    "UPDATE item SET k = 8, v = 8 WHERE k = 1",
    "WITH gone AS (DELETE FROM item RETURNING k) INSERT INTO log TABLE gone",
    "MERGE INTO item USING parent ON item.k = parent.k WHEN MATCHED THEN DELETE",
    "SELECT set_config('role', 'other', false), pg_advisory_xact_lock(k) FROM item FOR SHARE",
    "DO 'DECLARE r item; BEGIN FOR r IN SELECT * FROM item FOR UPDATE LOOP DELETE FROM item; END LOOP; END'",
    "TRUNCATE item, log",
    "CREATE INDEX made ON owned (k)",
    *SLOW,
)
RESET = """
DROP SCHEMA IF EXISTS s CASCADE; DROP INDEX IF EXISTS made; TRUNCATE parent, child, log, item;
INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1); INSERT INTO item VALUES (1, 1), (2, 2)
"""
WHOLE_STATE = f"""SELECT {STATE}, array(SELECT item::text FROM item), array(SELECT k FROM item WHERE v = 1),
    to_regclass('made') IS NULL, to_regnamespace('s') IS NULL,
    array(SELECT locktype || mode FROM pg_locks WHERE pid = pg_backend_pid() ORDER BY 1)"""


@pytest.fixture(scope="module")
def faulty() -> Iterator[Server]:
    """Yield a node that can inject faults, and verify its indexes and constraints afterward."""
    server = Server()
    server.module = "tests.frontend.faulty_node"
    with server:
        with server.connect() as admin:
            admin.execute(
                f"{SETUP}; CREATE FUNCTION fail(int) RETURNS bool RETURN true; GRANT CREATE ON SCHEMA public TO other; "
                "CREATE TABLE item (k int PRIMARY KEY, v int UNIQUE); GRANT ALL ON item TO mal; "
                "CREATE PUBLICATION items FOR TABLE item"
            )
        yield server
        assert server.stop() == 0
        assert (report := server.verify())["ok"], report


@pytest.mark.fuzz
@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize(
    "statement",
    [
        pytest.param(each, marks=[] if "ON CONFLICT (k)" in each else pytest.mark.release)
        for each in STATEMENTS
        if "ON CONFLICT (k)" in each or each in share(STATEMENTS, 5)
    ],
)
def test_failure_at_every_place(faulty: Server, statement: str, in_block: bool) -> None:
    with faulty.connect() as admin, faulty.connect(user="mal") as session:
        admin.execute(RESET)
        if in_block:
            session.execute("BEGIN; INSERT INTO item VALUES (3, 3); SAVEPOINT before")
        before, failures = session.execute(WHOLE_STATE).fetchall(), 0
        while True:
            admin.execute(f"SELECT fail({session.info.backend_pid}) FROM pg_sleep(0)")
            try:
                session.execute(statement, prepare=False)
                break
            except errors.QueryCanceled as error:
                place, failures = str(error), failures + 1
            if in_block:
                session.execute("ROLLBACK TO before")
            assert session.execute(WHOLE_STATE).fetchall() == before, place
            admin.execute("BEGIN; SELECT FROM parent, child, item FOR UPDATE NOWAIT; ROLLBACK")
        assert admin.execute("SELECT fail(0) FROM pg_sleep(0)").fetchall() == [(True,)], "a failure was swallowed"
        session.execute("COMMIT")
        print(f"{failures} places")
        assert failures > 5
