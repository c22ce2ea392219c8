"""Triggers, partitions, collations and routines, combined with everything that reads or copies a database's history.

Goal: change streams, AS OF, undo, backups, dumps and erasure give the same rows as the transactions did, also if an old
build wrote the first of them.

Method: one workload runs on one schema, and the answers to `QUERIES` are recorded after each transaction. PostgreSQL
with ICU judges those answers. Each feature must then reproduce them, and a copy must also continue the workload.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
import pytest

from frontend.types.collators import Collator
from loadtest.builds import checkout
from storage.catalog.objects import Locale
from tests.cluster.test_erasure import SETTINGS, Markers, erase, flush, run
from tests.cluster.test_moving_consumer import lines, wait_until
from tests.compat import test_pg_dump
from tests.frontend.stream.test_undo import commit, undo
from tests.oracle import Oracle, icu_oracle, needs_icu
from tests.server import Server

pytestmark = [pytest.mark.release, needs_icu, pytest.mark.timeout(900), pytest.mark.xdist_group("combined_features")]

Connection = psycopg.Connection[Any]

# What build 679c49a5 can run.
PLAIN = [
    """
    CREATE TABLE person (id int PRIMARY KEY, name text NOT NULL, mail text, city text);
    CREATE INDEX ON person (lower(city));
    CREATE TABLE sale_old (note text, gone int, year int NOT NULL, id int NOT NULL, person int, amount int);
    ALTER TABLE sale_old DROP gone;
    CREATE TABLE audit (what text, detail text);
    CREATE VIEW resident AS SELECT id, city FROM person WHERE city IS NOT NULL
    """,
    """
    INSERT INTO person VALUES (1, 'Émile', 'E@x', 'Århus'), (2, 'adam', 'a@x', 'Zug'), (3, 'Zoë', NULL, NULL);
    INSERT INTO sale_old VALUES ('ä', 2001, 1, 1, 5), ('Z', 2002, 2, 2, 6), (NULL, 2003, 3, 2, 7)
    """,
    "UPDATE person SET city = 'Ulm' WHERE id = 2; DELETE FROM sale_old WHERE id = 3",
]
SCHEMA = """
CREATE COLLATION blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE COLLATION numbers (provider = icu, locale = 'de-u-kn');
CREATE FUNCTION mirror(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN reverse(t); END';
CREATE FUNCTION is_small(n int) RETURNS boolean IMMUTABLE RETURN n < 1000;
CREATE FUNCTION usual() RETURNS int STABLE RETURN (SELECT count(*) FROM person);
ALTER TABLE person ALTER name TYPE text COLLATE numbers, ALTER mail TYPE text COLLATE blind, ADD UNIQUE (mail),
    ADD eman text GENERATED ALWAYS AS (mirror(name)) STORED, ENABLE ROW LEVEL SECURITY;
CREATE INDEX ON person (name);
CREATE UNIQUE INDEX ON person (mirror(city)) WHERE is_small(id);
CREATE POLICY few ON person USING (is_small(id * 400));
CREATE TABLE tag (name text COLLATE blind PRIMARY KEY, uses int) PARTITION BY RANGE (name);
CREATE TABLE tag_a PARTITION OF tag FOR VALUES FROM (MINVALUE) TO ('m');
CREATE TABLE tag_m PARTITION OF tag DEFAULT;
CREATE TABLE sale (
    id int, year int, person int REFERENCES person ON DELETE CASCADE ON UPDATE CASCADE,
    amount int DEFAULT usual() CHECK (is_small(amount)), note text, PRIMARY KEY (id, year)
) PARTITION BY RANGE (year);
CREATE INDEX ON sale (mirror(note) COLLATE numbers);
ALTER TABLE sale_old ADD CONSTRAINT sale_amount_check CHECK (is_small(amount));
ALTER TABLE sale ATTACH PARTITION sale_old FOR VALUES FROM (2000) TO (2010);
CREATE TABLE sale_new PARTITION OF sale FOR VALUES FROM (2010) TO (2020) PARTITION BY HASH (id);
CREATE TABLE sale_0 PARTITION OF sale_new FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE sale_1 PARTITION OF sale_new FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE sale_rest PARTITION OF sale DEFAULT;
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    CASE TG_NAME
    WHEN 'mark' THEN NEW.note := NEW.note || '!';
    WHEN 'each_row' THEN INSERT INTO public.audit VALUES (TG_OP, OLD.name);
    WHEN 'whole' THEN INSERT INTO public.audit SELECT TG_OP, sum(amount) FROM changed;
    WHEN 'late' THEN
        INSERT INTO public.tag VALUES (coalesce(NEW.note, ''), 1) ON CONFLICT (name) DO UPDATE SET uses = tag.uses + 1;
    ELSE INSERT INTO public.audit VALUES (TG_OP, TG_TABLE_NAME);
    END CASE;
    RETURN NEW;
END $$;
CREATE TRIGGER mark BEFORE INSERT ON sale FOR EACH ROW EXECUTE FUNCTION fire();
CREATE TRIGGER each_row AFTER UPDATE OR DELETE ON person FOR EACH ROW EXECUTE FUNCTION fire();
CREATE TRIGGER whole AFTER UPDATE ON sale REFERENCING NEW TABLE AS changed EXECUTE FUNCTION fire();
CREATE TRIGGER emptied BEFORE DELETE OR TRUNCATE ON sale EXECUTE FUNCTION fire();
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON sale INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fire();
GRANT SELECT ON person TO PUBLIC
"""
# One transaction per line.
WORKLOAD = """
INSERT INTO person VALUES (4, 'a10', 'Ö@x', 'Bern'), (5, 'a9', 'o@x', 'bern'); INSERT INTO tag VALUES ('B', 0)
INSERT INTO sale (id, year, person, note) SELECT g, 1995 + g, g % 5 + 1, chr(65 + g) FROM generate_series(3, 30) g
UPDATE sale SET year = year + 7, amount = amount + 1 WHERE id % 3 = 0
UPDATE person SET mail = upper(mail), name = name || '2' WHERE mail = 'ö@X'; UPDATE tag SET name = lower(name)
UPDATE person SET city = city || '-'; UPDATE person SET city = CASE id WHEN 4 THEN 'bern' ELSE 'Bern' END WHERE id > 3
UPDATE tag SET name = 'Z' || name WHERE name < 'F'
UPDATE person SET id = 6 WHERE id = 1; DELETE FROM person WHERE id = 3
ALTER TABLE sale DETACH PARTITION sale_old
UPDATE sale_old SET amount = 0; INSERT INTO sale VALUES (40, 2005, 2, 1, 'd')
DELETE FROM sale WHERE year < 2010; ALTER TABLE sale ATTACH PARTITION sale_old FOR VALUES FROM (2000) TO (2010)
INSERT INTO sale VALUES (1, 2001, 2, 9, 'x'), (41, 2001, 2, 9, 'x') ON CONFLICT (id, year) DO UPDATE SET amount = 99
CREATE OR REPLACE FUNCTION usual() RETURNS int STABLE RETURN 77; REINDEX TABLE person
INSERT INTO sale (id, year, person) SELECT g, 2015, 4 FROM generate_series(100, 1300) g
DELETE FROM sale WHERE id > 102
TRUNCATE sale; INSERT INTO sale VALUES (50, 2011, 5, 1, 'n'), (51, 2025, 5, 1, 'o'), (52, 2001, 2, 1, 'p')
UPDATE sale SET year = 4030 - year; DELETE FROM audit WHERE what = 'UPDATE'
""".strip("\n").splitlines()
TABLES = ["person", "audit", "tag_a", "tag_m", "sale_old", "sale_0", "sale_1", "sale_rest"]
QUERIES = [
    "SELECT tableoid::regclass::text, * FROM sale ORDER BY id, year",
    "SELECT name, uses FROM tag WHERE name >= 'D' ORDER BY name",
    "SELECT * FROM resident JOIN person USING (id) ORDER BY name",
    "SELECT id FROM person WHERE mail = 'ö@X'",
    "SELECT id FROM person WHERE lower(city) = 'ulm'",
    "SELECT id FROM person WHERE mirror(city) = 'nreB' AND is_small(id)",
    "SELECT id FROM sale WHERE mirror(note) COLLATE numbers > '!m' ORDER BY id",
]
MIDDLE = 8
"""The transaction before which copies are made. A partition is detached then."""


class State(NamedTuple):
    """The rows of each table that has any, as JSON, and the answers to the queries."""

    rows: dict[str, Counter[str]]
    answers: list[object]


def text_of(row: object) -> str:
    return json.dumps(row, sort_keys=True)


def rows_of(db: Connection, tables: Iterable[str] = TABLES) -> dict[str, Counter[str]]:
    found = {name: db.execute(f"SELECT to_jsonb(t) FROM public.{name} t".encode()).fetchall() for name in tables}
    return {name: Counter([text_of(row) for (row,) in rows]) for name, rows in found.items() if rows}


def state_of(db: Connection, *, with_policy: bool = True) -> State:
    with db.transaction(force_rollback=True):
        db.execute("SET LOCAL enable_seqscan = off")
        state = State(rows_of(db), [db.execute(query.encode()).fetchall() for query in QUERIES])
        if with_policy:
            db.execute("SET LOCAL ROLE pg_monitor")
            state.answers.append(db.execute("SELECT id FROM person ORDER BY id").fetchall())
    return state


def position_of(db: Connection) -> int:
    return int(db.execute("SELECT max(position) FROM sys.journal").fetchall()[0][0])


def new_database(server: Server | Oracle, script: str) -> Connection:
    """Run a script in a new database with the locale C, and connect to it."""
    create = "CREATE DATABASE other TEMPLATE template0 LOCALE_PROVIDER libc LOCALE 'C';\n\\connect other\n"
    test_pg_dump.run("psql", server, "--set=ON_ERROR_STOP=1", script=create + script)
    return psycopg.connect(server.dsn, dbname="other", autocommit=True, prepare_threshold=None)


@pytest.fixture(scope="module")
def expected() -> list[State]:
    """Return PostgreSQL's state before each transaction of the workload, and after the last."""
    with icu_oracle() as postgresql, new_database(postgresql, ";".join(PLAIN)) as db:
        return [state_of(db) for sql in [SCHEMA, *WORKLOAD] if commit(db, sql)]


@pytest.fixture(scope="module", params=["", "679c49a5"], ids=["new", "upgraded"])
def first_build(request: pytest.FixtureRequest) -> Iterator[Path]:
    if request.param:
        with checkout(request.param) as tree:
            yield tree
    else:
        yield Path(__file__).parents[2]


@pytest.fixture
def node(first_build: Path, request: pytest.FixtureRequest) -> Iterator[Server]:
    """Return a node with the schema, whose plain tables `first_build` has written before it was killed."""
    # Only erasure needs the conflict window of one second, which a transaction on a busy machine can outlast.
    server = Server(**SETTINGS) if request.function is test_erasure else Server()
    this_build, server.checkout = server.checkout, first_build
    with server:
        with server.connect() as db:
            txid = [commit(db, sql) for sql in PLAIN][-1]
        server.kill()
        server.checkout = this_build
        server.start()
        with server.connect(prepare_threshold=None) as db:
            undo(db, undo(db, txid))
            commit(db, SCHEMA)
        yield server
        assert server.stop() == 0
        assert server.verify()["ok"]
        assert "Traceback" not in server.log.read_text()


@pytest.fixture
def db(node: Server) -> Iterator[Connection]:
    with node.connect(prepare_threshold=None) as connection:
        yield connection


def work(db: Connection, expected: list[State], start: int = 0, stop: int = len(WORKLOAD)) -> None:
    """Run a part of the workload, and check each state."""
    assert state_of(db) == expected[start]
    for number in range(start, stop):
        commit(db, WORKLOAD[number])
        assert state_of(db) == expected[number + 1], WORKLOAD[number]


def test_as_of(db: Connection, expected: list[State]) -> None:
    db.execute("GRANT HISTORY ON person TO PUBLIC")
    times: list[object] = []
    reindexed = next(number for number, sql in enumerate(WORKLOAD) if "REINDEX" in sql)
    for part in (WORKLOAD[:reindexed], WORKLOAD[reindexed:]):
        superseded = times.copy()  # A policy that calls functions refuses to read across a new function and a REINDEX.
        for sql in part:
            commit(db, sql)
            times += db.execute("SELECT clock_timestamp()").fetchall()[0]
        for time, state in zip(times, expected[1:], strict=False):
            db.execute(f"BEGIN AS OF SYSTEM TIME '{time}'".encode())
            if time in superseded:
                assert state_of(db, with_policy=False) == (state.rows, state.answers[:-1])
                with pytest.raises(psycopg.errors.InsufficientPrivilege, match="at a past snapshot"):
                    state_of(db)
            else:
                assert state_of(db) == state
            db.execute("COMMIT")


def test_undo(db: Connection, expected: list[State]) -> None:
    for number, sql in enumerate(WORKLOAD):
        txid = commit(db, sql)
        if not re.search("ALTER|CREATE|TRUNCATE", sql):
            txid = undo(db, txid)
            assert state_of(db) == expected[number], sql
            undo(db, txid)
        assert state_of(db) == expected[number + 1], sql


def apply(rows: dict[str, Counter[str]], table: str, operation: str, before: object, after: object) -> None:
    if operation == "truncate":
        rows[table].clear()
    if before:
        assert rows[table][text_of(before)] > 0
        rows[table][text_of(before)] -= 1
    if after:
        rows[table][text_of(after)] += 1


def test_change_streams(node: Server, db: Connection, expected: list[State]) -> None:
    start = db.execute("SELECT pg_current_wal_lsn()").fetchall()[0][0]
    txids = {commit(db, sql): state.rows for sql, state in zip(WORKLOAD, expected[1:], strict=True)}
    end = position_of(db)

    rows = defaultdict(Counter, {name: each.copy() for name, each in expected[0].rows.items()})
    for txid, wanted in txids.items():
        changes = 'SELECT "table", operation, before, after FROM sys.journal WHERE txid = %s ORDER BY lsn'
        for change in db.execute(changes, [txid]):
            apply(rows, *change)
        assert {name: +each for name, each in rows.items() if +each} == wanted

    rows.clear()
    compared = set()
    with closing(lines(node, f"snapshot=true&from={start}")) as stream:
        for line in stream:
            assert "error" not in line
            for each in line.get("changes", ()):
                apply(rows, each["table"].removeprefix("public."), each["op"], each.get("before"), each.get("after"))
            if (txid := int(line.get("txid", 0))) in txids and not line.get("more"):
                assert {name: +each for name, each in rows.items() if +each} == txids[txid]
                compared.add(txid)
                if line["position"] == end:
                    break
    assert compared == txids.keys()


@pytest.mark.parametrize("via_root", [False, True])
def test_logical_replication(node: Server, db: Connection, expected: list[State], via_root: bool) -> None:
    """The subscriber has the same schema. Its triggers do not fire, and it computes generated columns itself."""
    db.execute("ALTER TABLE audit REPLICA IDENTITY FULL")
    schema = test_pg_dump.run("pg_dump", node, "--schema-only")
    db.execute(f"CREATE PUBLICATION p FOR ALL TABLES WITH (publish_via_partition_root = {via_root})".encode())
    with icu_oracle() as subscriber, new_database(subscriber, schema) as copy:
        log = subscriber.directory / "log"
        copy.execute(f"CREATE SUBSCRIPTION s CONNECTION '{node.dsn}' PUBLICATION p".encode())
        wait_until(lambda: not copy.execute("SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'").fetchall())
        for sql, state in zip(WORKLOAD, expected[1:], strict=True):
            commit(db, sql)
            with suppress(AssertionError):  # The comparison below shows the difference.
                wait_until(lambda: "ERROR" in log.read_text() or rows_of(copy) == state.rows)  # noqa: B023
            assert rows_of(copy) == state.rows, (sql, re.findall("ERROR.*", log.read_text()))
            for ddl in re.findall("ALTER TABLE .*", sql):
                copy.execute(ddl.encode())
                copy.execute("ALTER SUBSCRIPTION s REFRESH PUBLICATION WITH (copy_data = false)")


def test_backup(node: Server, db: Connection, expected: list[State], tmp_path: Path) -> None:
    target = tmp_path / "backup"
    work(db, expected, stop=3)
    run("data", "backup", target, "--data", node.data, "--base")
    work(db, expected, 3, MIDDLE)
    middle = db.execute("SELECT clock_timestamp()").fetchall()[0][0].isoformat()
    work(db, expected, MIDDLE)
    run("data", "backup", target, "--data", node.data)
    run("data", "backup", "verify", target)
    for start, options in (MIDDLE, ["--at", middle]), (MIDDLE, ["--at", middle, "--recent"]), (len(WORKLOAD), []):
        restored = Server(tmp_path / f"restored{len(options)}")
        run("data", "restore", target, "--data", restored.data, *options)
        with restored, restored.connect(prepare_threshold=None) as copy:
            work(copy, expected, start)
        assert restored.verify()["ok"]


def test_dump(node: Server, db: Connection, expected: list[State]) -> None:
    work(db, expected, stop=MIDDLE)
    dump = test_pg_dump.run("pg_dump", node)
    with icu_oracle() as postgresql:
        for server in node, postgresql:
            with new_database(server, dump) as copy:
                work(copy, expected, MIDDLE)


def test_erasure(node: Server, db: Connection, expected: list[State]) -> None:
    markers = Markers()
    insertions = """
        INSERT INTO person VALUES (9, '{name}', '{mail}', '{city}')
        INSERT INTO sale VALUES (9, 2005, 9, 1, '{moved}'), (10, 2050, 9, 1, '{detached}')
        ANALYZE
        UPDATE sale SET year = 2015 WHERE id = 9
        ALTER TABLE sale DETACH PARTITION sale_rest
    """
    markers.run(node, insertions)
    # An index on a function has the function's result, and an index with a collation has only a sort key.
    forms = {purpose: marker.encode() for purpose, marker in markers.items()}
    forms |= {f"mirrored {each}": forms[each][::-1] for each in ("name", "city")}
    collator = Collator(Locale(icu="und"))
    forms |= {f"key of {each}": collator.key(markers[each]) for each in ("mail", "moved", "detached")}

    def found() -> set[str]:
        flush(node)
        contents = [path.read_bytes() for path in node.data.rglob("*") if path.is_file()]
        parts = [(purpose, form[start : start + 12]) for purpose, form in forms.items() for start in (4, 24, 44)]
        return {purpose for purpose, part in parts if any(part in content for content in contents)}

    assert found() == forms.keys()
    db.execute("ALTER TABLE sale ATTACH PARTITION sale_rest DEFAULT")
    db.execute("CREATE OR REPLACE FUNCTION mirror(t text) RETURNS text IMMUTABLE RETURN t")
    db.execute("DELETE FROM person WHERE id = 9; DELETE FROM tag; DELETE FROM audit")
    db.execute("CREATE OR REPLACE FUNCTION mirror(t text) RETURNS text IMMUTABLE RETURN reverse(t)")
    assert erase(node, "--before", "now")["finished"]
    assert not found()
    work(db, expected)
