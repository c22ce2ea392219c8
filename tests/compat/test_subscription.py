"""An unmodified PostgreSQL subscribes to Boreal with `CREATE SUBSCRIPTION`.

Goal: the subscriber's tables equal Boreal's row for row: after an initial copy concurrent with pgbench, after every
kind of change, and after connections, the subscriber or the node are killed. Method: real PostgreSQL 16 and 18 servers
subscribe, and the sorted rows of each table are compared.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from loadtest.postgresql import INSTALLED, INSTALLED_LATER
from tests.compat.test_pgbench import pgbench
from tests.oracle import Oracle, client
from tests.server import Server
from tests.stopwatch import stopwatch
from tests.tiers import FUZZ

EQUAL_SECONDS_MAX = 60.0

SETTINGS = {"fsync": "off", "timezone": "UTC", "lc_messages": "C", "wal_retrieve_retry_interval": "200ms"}

Connection = psycopg.Connection[tuple[object, ...]]

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("subscription")]

TYPES = {
    "bool": ["true", "false"],
    "int2": ["-32768"],
    "int4": ["2147483647"],
    "int8": ["-9223372036854775808"],
    "float4": ["1.1", "nan", "-infinity"],
    "float8": ["0.1", "1e300", "-0"],
    "numeric": ["12345678901234567890.123450", "nan"],
    "numeric(8,2)": ["1.5"],
    "text": ["naïve ☃ \\ ' \t", ""],
    "varchar(9)": ["abc "],
    "char(5)": ["ab"],
    "name": ["n"],
    "bytea": ["\\x00ff5c"],
    "date": ["2024-02-29", "infinity", "0044-03-15 BC"],
    "time": ["23:59:59.999999"],
    "timetz": ["12:00:00+05:30"],
    "timestamp": ["2024-02-29 12:34:56.789012"],
    "timestamptz": ["2024-02-29 12:34:56.789012+02", "infinity"],
    "interval": ["1 year 2 mons -3 days 04:05:06.5"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "json": ['{"a":  [1, null]}'],
    "jsonb": ['{"b": 1, "a": "x"}'],
    "inet": ["192.168.0.1/24", "::1"],
    "cidr": ["10.0.0.0/8"],
    "macaddr": ["08:00:2b:01:02:03"],
    "point": ["(1.5,NaN)"],
    "path": ["[(0,0),(1,2)]"],
    "box[]": ["{(1,1),(0,0);NULL}"],
    "bit(3)": ["101"],
    "varbit": ["10101010101", ""],
    "int4range": ["[1,5)", "empty"],
    "tstzrange": ["[2024-02-29 12:34:56+02,)"],
    "nummultirange": ["{[1.50,2],(3,)}", "{}"],
    "daterange[]": ['{"[2024-01-01,2024-02-01)",NULL,empty}'],
    "int4[]": ["{1,NULL,3}", "{}", "{{1,2},{3,4}}", "[0:1]={1,2}"],
    "text[]": ['{a,"b c",NULL,"NULL","\\""}'],
    "pg_lsn": ["16/B374D848"],
}


class Pair:
    """A Boreal node and a PostgreSQL server that subscribes to it.

    Attributes:
        ours, theirs: Connections to the node and to the subscriber.
    """

    def __init__(self, node: Server, subscriber: Oracle) -> None:
        self.node = node
        self.subscriber = subscriber
        self.ours: Connection = node.connect()
        self.theirs: Connection = psycopg.connect(subscriber.dsn, autocommit=True)

    def both(self, statement: str) -> None:
        """Run a DDL statement on the subscriber and then on the node."""
        self.theirs.execute(statement)  # type: ignore[call-overload]
        self.ours.execute(statement)  # type: ignore[call-overload]

    def subscribe(self, name: str = "s", publication: str = "everything", options: str = "") -> None:
        target = f"host=127.0.0.1 port={self.node.port} user=postgres dbname=postgres"
        self.theirs.execute(  # type: ignore[call-overload]
            f"create subscription {name} connection '{target}' publication {publication} {options}"
        )

    def rows(self, connection: Connection, table: str) -> list[tuple[object, ...]]:
        return sorted(connection.execute(f"select t::text from {table} t"))  # type: ignore[call-overload]

    def wait_until_equal(self, *tables: str) -> None:
        """Wait until the subscriber has all rows of `tables` that are committed on the node so far."""
        assert self.node.process is not None
        assert self.subscriber.process is not None
        watch = stopwatch(self.node.process.pid, self.subscriber.process.pid)
        for table in tables:
            wanted = self.rows(self.ours, table)
            while (found := self.rows(self.theirs, table)) != wanted:
                log = (self.subscriber.directory / "log").read_text()
                assert watch() < EQUAL_SECONDS_MAX, f"{set(found) ^ set(wanted)}\n{log[-3000:]}"
                time.sleep(0.1)

    def wait_until_copied(self) -> None:
        """Wait until all tables are synchronized, since a table has its own worker during the initial copy."""
        watch = stopwatch()
        while self.theirs.execute("select from pg_subscription_rel where srsubstate <> 'r'").fetchall():
            assert watch() < EQUAL_SECONDS_MAX
            time.sleep(0.05)

    def close(self) -> None:
        self.ours.close()
        self.theirs.close()


@pytest.fixture(
    scope="module", params=[INSTALLED, pytest.param(INSTALLED_LATER, marks=pytest.mark.release)], ids=["16", "18"]
)
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    with (
        Server() as node,
        Oracle(SETTINGS, installed=request.param) as subscriber,
        closing(Pair(node, subscriber)) as found,
    ):
        found.ours.execute("create publication everything for all tables")
        found.subscribe()
        yield found


def test_documented_example_works(pair: Pair) -> None:
    """Run the CREATE PUBLICATION and CREATE SUBSCRIPTION statements from docs/guides/cdc.md."""
    page = (Path(__file__).parent.parent.parent / "docs" / "guides" / "cdc.md").read_text("utf-8")
    publish, subscribe = re.findall(
        r"^```sql\n(CREATE (?:PUBLICATION|SUBSCRIPTION) .*?;)\n```", page, re.MULTILINE | re.DOTALL
    )
    assert f"port={5433}" in subscribe
    pair.both("create table account (owner text primary key, balance numeric(10,2))")
    pair.ours.execute("insert into account values ('alice', 100), ('bob', 20)")
    pair.ours.execute(publish.replace("everything", "page"))
    pair.theirs.execute(subscribe.replace("5433", str(pair.node.port)).replace("everything", "page"))
    pair.wait_until_equal("account")
    pair.ours.execute("update account set balance = balance - 30 where owner = 'alice'")
    pair.wait_until_equal("account")
    pair.theirs.execute("drop subscription copy")
    pair.theirs.execute("truncate account")  # The other subscription will copy this table too.


@pytest.mark.fuzz
@pytest.mark.release
def test_initial_copy_concurrent_with_pgbench(pair: Pair) -> None:
    pgbench(pair.node, "-i", "-q", "-s", "1")
    subprocess.run([client("pgbench"), "-i", "-I", "dtp", "-q", pair.subscriber.dsn], check=True, capture_output=True)
    running = subprocess.Popen(
        [client("pgbench"), "-h", "127.0.0.1", "-p", str(pair.node.port), "-U", "postgres", "-n", "-c", "4"]
        + ["-T", "20" if FUZZ else "3", "--max-tries=100", "postgres"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    pair.theirs.execute("alter subscription s refresh publication")
    output, _ = running.communicate()
    assert running.returncode == 0, output
    pair.wait_until_equal("pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history")


def test_every_type(pair: Pair) -> None:
    columns = ", ".join(f"c{place} {kind}" for place, kind in enumerate(TYPES))
    pair.both(f"create table types (id serial primary key, {columns})")
    pair.theirs.execute("alter subscription s refresh publication")
    for row in range(max(map(len, TYPES.values()))):
        values = [texts[row] if row < len(texts) else None for texts in TYPES.values()]
        marks = ", ".join(f"%s::text::{kind}" for kind in TYPES)
        pair.ours.execute(f"insert into types values (default, {marks})", values)  # type: ignore[call-overload]
    pair.wait_until_equal("types")
    pair.ours.execute("update types set c2 = 5, c8 = c8 || '!' where id = 1; delete from types where id = 3")
    pair.wait_until_equal("types")


def test_column_list_with_part_of_the_key(pair: Pair) -> None:
    """PostgreSQL refuses these writes. Boreal identifies the rows by all published columns."""
    with Server() as node, closing(Pair(node, pair.subscriber)) as own:  # The shared node publishes all columns.
        own.ours.execute("create table part (a int, b int, v int, primary key (a, b))")
        own.ours.execute("create publication part for table part (a, v)")
        own.theirs.execute("create table part (a int, v int)")
        own.both("create view published as select a, v from part")
        own.subscribe("part", "part", "with (copy_data = false)")
        own.ours.execute("insert into part values (1, 1, 1), (1, 2, 2), (1, 3, 3)")
        own.ours.execute("update part set v = 5 where b = 2")
        own.ours.execute("delete from part where b = 3")
        own.wait_until_equal("published")
        own.theirs.execute("drop subscription part")


CHANGES = """
insert into m select g, 'e' || g, g from generate_series(1, 9) g
begin; update m set email = null where id = 1; update m set email = 'e1' where id = 2; \
update m set email = 'e2' where id = 1; commit
begin; delete from m where id = 4; insert into m values (40, 'e4', 0); commit
begin; insert into m values (41, 'new', 0); update m set email = 'old' where id = 5; \
update m set email = 'e5' where id = 41; commit
update m set id = id + 100 where id > 5
begin; truncate m; insert into m values (1, 'again', 1), (2, 'b', 2); commit
begin; insert into m values (3, 'gone', 1); savepoint a; insert into m values (4, 'undone', 1); rollback to a; \
delete from m where id = 3; commit
insert into keyless values (1, 'a'), (1, 'a'), (null, null)
update keyless set v = 'b' where n = 1
delete from keyless where n is null
"""


def test_user_defined_types(pair: Pair) -> None:
    """The subscriber resolves the types by name, and enum labels added later are replicated too."""
    pair.both(
        "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN positive AS int; CREATE TYPE place AS (street text, "
        "felt mood)"
    )
    pair.both("CREATE TABLE person (id positive PRIMARY KEY, now mood, moods mood[], lives place)")
    pair.ours.execute("INSERT INTO person VALUES (1, 'ok', '{sad,ok}', ('a b', 'sad')), (2, NULL, NULL, NULL)")
    pair.theirs.execute("ALTER SUBSCRIPTION s REFRESH PUBLICATION")
    pair.wait_until_equal("person")
    pair.both("ALTER TYPE mood ADD VALUE 'great' BEFORE 'ok'")
    pair.ours.execute("UPDATE person SET now = 'great', moods = '{great}' WHERE id = 2")
    pair.ours.execute("INSERT INTO person VALUES (3, 'great')")
    pair.wait_until_equal("person")


def test_truncate_and_table_rewrite(pair: Pair) -> None:
    """Tables linked by a foreign key are truncated together.

    Changes made in a transaction that rewrites the table are replicated, even if TRUNCATE is not published.
    """
    pair.both("create table parent (id int primary key, a int)")
    pair.both("create table child (id int primary key, p int references parent)")
    pair.ours.execute("create publication rewritten for table parent, child with (publish = 'insert, update, delete')")
    pair.ours.execute("insert into parent values (1, 1), (2, 2), (3, 3); insert into child values (1, 1)")
    pair.theirs.execute("alter subscription s refresh publication")
    pair.wait_until_equal("parent", "child")
    pair.wait_until_copied()
    pair.ours.execute("truncate parent, child")
    pair.wait_until_equal("parent", "child")
    pair.theirs.execute("alter subscription s set publication rewritten")
    pair.ours.execute("insert into parent values (1, 1), (2, 2), (3, 3)")
    pair.wait_until_equal("parent")
    pair.theirs.execute("alter table parent alter a type bigint")
    pair.ours.execute(
        "begin; update parent set a = 7 where id = 3; alter table parent alter a type bigint; delete from parent "
        "where id = 1; commit"
    )
    pair.ours.execute("insert into parent values (4, 4)")
    pair.wait_until_equal("parent")
    pair.theirs.execute("alter subscription s set publication everything with (copy_data = false)")


def test_changes_that_could_violate_unique_constraints(pair: Pair) -> None:
    pair.both("create table m (id int primary key, email text unique, n int)")
    pair.both("create table keyless (n int, v text)")
    pair.theirs.execute("alter subscription s refresh publication")
    for line in CHANGES.strip().splitlines():
        pair.ours.execute(line)  # type: ignore[call-overload]
    pair.wait_until_equal("m", "keyless")


def test_ddl_while_streaming(pair: Pair) -> None:
    pair.both("create table d (id int primary key, v int)")
    pair.theirs.execute("alter subscription s refresh publication")
    pair.ours.execute("insert into d select g, g from generate_series(1, 100) g")
    pair.wait_until_equal("d")
    pair.both("alter table d add column w text default 'w'")
    pair.ours.execute("insert into d values (101, 1, 'x'); update d set v = v + 1 where id < 50")
    pair.both("alter table d alter column v type text")
    pair.ours.execute("update d set v = v || '.' where id = 60; insert into d values (102, 'text', null)")
    pair.wait_until_equal("d")
    pair.ours.execute("alter table d drop column w")
    pair.theirs.execute("alter table d drop column w")
    pair.ours.execute("begin; update d set v = 'last' where id = 1; delete from d where id = 2; commit")
    pair.wait_until_equal("d")


@pytest.mark.fuzz
def test_a_large_transaction(pair: Pair) -> None:
    count = 1_000_000 if FUZZ else 30_000
    pair.both("create table large (id int primary key, v text)")
    pair.theirs.execute("alter subscription s refresh publication")
    pair.ours.execute(f"insert into large select g, md5(g::text) from generate_series(1, {count}) g")  # type: ignore[call-overload]
    pair.ours.execute(
        "begin; update large set v = v || 'x' where id % 3 = 0; delete from large where id % 7 = 0; commit"
    )
    pair.wait_until_equal("large")


@pytest.mark.fuzz
@pytest.mark.release
def test_replication_resumes_after_either_side_is_killed(pair: Pair) -> None:
    pair.both("create table k (id int primary key, v int)")
    pair.theirs.execute("alter subscription s refresh publication")
    pair.ours.execute("insert into k select g, 0 from generate_series(1, 50) g")
    for turn in range(20 if FUZZ else 3):
        for value in range(100):
            pair.ours.execute("update k set v = v + 1 where id = %s", (value % 50 + 1,))
            if value == 50:
                pair.theirs.execute("select pg_terminate_backend(pid) from pg_stat_subscription where pid is not null")
        if turn % 2 == 0:
            pair.ours.close()
            pair.node.kill()
            pair.node.start()
            pair.ours = pair.node.connect()
    pair.wait_until_equal("k")


def test_dropped_subscriptions_leave_no_slot(pair: Pair) -> None:
    pair.theirs.execute("drop subscription s")
    with psycopg.connect(pair.node.dsn) as connection:
        assert connection.execute("select count(*) from pg_replication_slots").fetchone() == (0,)


def test_publication_with_row_filter_and_column_list(pair: Pair) -> None:
    pair.ours.execute("create table f (id int primary key, v int, secret text)")
    pair.theirs.execute("create table f (id int primary key, v int)")
    pair.ours.execute("insert into f select g, g, 'x' from generate_series(1, 20) g")
    pair.ours.execute("create publication chosen for table f (id, v) where (v > 10)")
    pair.subscribe("chosen", "chosen")
    pair.ours.execute(
        "update f set v = v + 5; delete from f where id = 20; insert into f values (30, 30, ''), (31, 0, '')"
    )
    wanted = [(f"({row[0]},{row[1]})",) for row in pair.ours.execute("select id, v from f where v > 10")]
    watch = stopwatch()
    while sorted(pair.rows(pair.theirs, "f")) != sorted(wanted):
        assert watch() < EQUAL_SECONDS_MAX, pair.rows(pair.theirs, "f")
        time.sleep(0.05)
    pair.theirs.execute("drop subscription chosen")


def test_partitions_published_as_their_root(pair: Pair) -> None:
    """Only the partitions have keys, so the root's replica identity is the whole row."""
    pair.theirs.execute("create table log (id int, day int, v text)")
    pair.ours.execute("""
        create table log (id int, day int, v text) partition by list (day);
        create table log1 partition of log (primary key (id)) for values in (1);
        create table log2 (v text, day int, id int primary key); alter table log attach partition log2 default;
        insert into log values (1, 1, 'a'), (2, 2, 'b'), (3, 2, 'c');
        create publication by_root for table log with (publish_via_partition_root)
    """)
    pair.subscribe("by_root", "by_root")
    pair.wait_until_copied()
    pair.ours.execute("update log set v = v || '!'")
    pair.ours.execute("update log set day = 1 where id = 2; delete from log where id = 3")
    pair.wait_until_equal("log")
    pair.theirs.execute("drop subscription by_root")
    pair.both("drop table log")
