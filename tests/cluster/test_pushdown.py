"""Storage nodes filter, aggregate and cut a gateway's scans, and lookups share round trips, with unchanged results.

Method: one member, two storage nodes with a few ranges, and four gateways. The second pushes nothing down,
the third forks its statements, and the fourth has columns. Results are compared with PostgreSQL's, on values whose
order or equality is special. Bytes are those that the gateway's process reads, and round trips are its waits.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.cluster.test_waiting_statements import Connection, until, value, waits
from tests.oracle import Oracle
from tests.server import ScaleOut

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.xdist_group("pushdown")]

ROWS = 20_000

LARGE = f"""
    CREATE TABLE sale (id int PRIMARY KEY, shop int, v int, price numeric, note text, code int UNIQUE, k int);
    CREATE INDEX ON sale (k);
    INSERT INTO sale SELECT i, i % 10, i * 7919 % 10007, i % 1000 * 0.01, repeat(md5(i::text), 4), i, i
        FROM generate_series(1, {ROWS}) i;
    CREATE TABLE item (id int PRIMARY KEY, batch int, sale int);
    CREATE INDEX ON item (batch);
    INSERT INTO item SELECT i, (i - 1) / 1000, i * 7919 % {ROWS} + 1 FROM generate_series(1, 12000) i;
    ANALYZE
"""

VALUES = {
    "int8": ["0", "1", "-1", "9223372036854775807", "9223372036854775806", "-9223372036854775808"],
    "int2": ["0", "7", "32767"],
    "float8": ["0", "-0", "1.5", "NaN", "Infinity", "-Infinity"],
    "float4": ["0.1", "NaN", "-2"],
    "numeric": ["1", "1.00", "10", "9.5", "-0.0000001", "1e1200", "NaN", "Infinity", "-Infinity"],
    "text": ["", "a", "a ", "B", "é", "a%b_c\\"],
    "varchar(5)": ["a", "a ", "ab"],
    "bpchar": ["a", "a ", "a\t", "b"],
    "bool": ["true", "false"],
    "date": ["2024-02-29", "infinity", "-infinity"],
    "timestamptz": ["2024-01-01 00:00+00", "infinity", "0001-01-01 BC"],
    "uuid": ["00000000-0000-0000-0000-00000000000a", "ffffffff-0000-0000-0000-000000000000"],
    "bytea": ["\\x", "\\x00", "\\xff"],
}
"""For each type whose comparisons are pushed down, the values of its column in the table `odd`, apart from NULL."""

COLUMNS = {kind: f"c{number}" for number, kind in enumerate(VALUES)}


def odd_tables() -> str:
    picks = [
        f"(ARRAY[{', '.join(map(quoted, values))}, NULL]::{kind}[])[i / 3 % {len(values) + 1} + 1] AS {COLUMNS[kind]}"
        for kind, values in VALUES.items()
    ]
    return f"""
        CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad');
        CREATE TABLE odd (gone int, id int PRIMARY KEY, g int, part int, list int[], span interval, mood mood,
            {", ".join(f"{column} {kind}" for kind, column in COLUMNS.items())});
        INSERT INTO odd SELECT 0, i, nullif(i % 4, 3), i / 3 % 10, ARRAY[i % 2], i % 3 * interval '1 day',
            (enum_range(NULL::mood))[i % 4], {", ".join(picks)} FROM generate_series(1, 700) i;
        ALTER TABLE odd DROP gone, ADD late int DEFAULT 5;
        UPDATE odd SET late = nullif(id % 7, 0) WHERE id % 5 = 0;
        CREATE TABLE parted (id int, g int, n numeric) PARTITION BY RANGE (id);
        CREATE TABLE parted1 PARTITION OF parted FOR VALUES FROM (0) TO (300);
        CREATE TABLE parted2 (n numeric, g int, id int);
        ALTER TABLE parted ATTACH PARTITION parted2 DEFAULT;
        INSERT INTO parted SELECT id, g, late * 0.5 FROM odd;
        CREATE TABLE forebear (id int PRIMARY KEY, g int);
        CREATE TABLE heir (n numeric, g int, id int NOT NULL);
        ALTER TABLE heir INHERIT forebear;
        INSERT INTO forebear SELECT id, g FROM odd;
        INSERT INTO heir SELECT n, g, id FROM parted;
        CREATE ROLE pushdown_tenant;
        CREATE TABLE secret (id int PRIMARY KEY, tenant int, pin int, note text);
        INSERT INTO secret SELECT i, i % 3, CASE i % 3 WHEN 0 THEN 42 ELSE i % 10 END, 'n' || i FROM odd o (i);
        GRANT SELECT ON secret TO pushdown_tenant;
        ALTER TABLE secret ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON secret USING (tenant = current_setting('app.tenant')::int);
        CREATE SEQUENCE calls;
        ANALYZE odd, parted, forebear, secret
    """


def quoted(text: str) -> str:
    return f"'{text}'"


@pytest.fixture(scope="module")
def cluster() -> Iterator[ScaleOut]:
    cluster = ScaleOut(None, gateways=0, range_bytes_max="2000000", range_replicas="1", storage_timeout_seconds="100")
    cluster.new_gateway(forked_workers_max="0")
    cluster.new_gateway(forked_workers_max="0", optimizations_off="storage_pushdown")
    cluster.new_gateway(slice_ms_max="0")
    cluster.new_gateway(analytics_bytes_max="0")
    with cluster:
        with cluster.gateways[0].connect() as connection:
            connection.execute(odd_tables())
            connection.execute(LARGE)
            until(lambda: value(connection, "SELECT count(DISTINCT range_name) >= 2 FROM sys.ranges"))
        yield cluster


@pytest.fixture
def gateway(cluster: ScaleOut) -> Iterator[Connection]:
    with cluster.gateways[0].connect() as connection:
        yield connection


@pytest.fixture
def without(cluster: ScaleOut) -> Iterator[Connection]:
    """Connect to the gateway that pushes nothing down."""
    with cluster.gateways[1].connect() as connection:
        yield connection


@pytest.fixture(scope="module")
def postgres(oracle: Oracle) -> Iterator[Connection]:
    with psycopg.connect(oracle.dsn) as connection:
        connection.execute("CREATE SCHEMA pushdown; SET search_path = pushdown")
        connection.execute(odd_tables())
        yield connection
        connection.rollback()


def texts(connection: Connection, sql: str) -> list[tuple[bytes | None, ...]]:
    """Return the rows as the server has sent them, which shows the scale of a numeric and the sign of a zero."""
    result = connection.execute(sql.encode()).pgresult
    assert result is not None
    return [tuple(result.get_value(row, at) for at in range(result.nfields)) for row in range(result.ntuples)]


def explained(connection: Connection, sql: str) -> str:
    options = "ANALYZE, COSTS OFF, TIMING OFF, SUMMARY OFF"
    return "\n".join(line for (line,) in connection.execute(f"EXPLAIN ({options}) {sql}".encode()))


# ── results ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("kind", VALUES)
def test_comparisons(gateway: Connection, postgres: Connection, kind: str) -> None:
    """A merged row is tested again only with the first row's value, so a count shows any row too many or too few."""
    column, constants = COLUMNS[kind], [f"'{each}'::{kind}" for each in VALUES[kind]]
    first, last = constants[0], constants[-1]
    conditions = [f"{column} {sign} {each}" for each in constants for sign in ("=", "<>", "<", "<=", ">", ">=")]
    conditions += [
        f"{last} > {column}",
        f"{column} IS NULL OR {column} = {first} AND g > 0",
        f"{column} IS NOT NULL",
        f"{column} IN ({first}, {last}, NULL)",
        f"{column} NOT IN ({first}, {last})",
        f"{column} = ANY (ARRAY[[{first}], [{last}]])",
        f"{column} <> ALL (ARRAY[{first}, NULL])",
        f"{column} <> ALL ('{{}}'::{kind}[])",
    ]
    for condition in conditions:
        sql = f"SELECT count(*), sum(id) FROM odd WHERE {condition}"
        assert texts(gateway, sql) == texts(postgres, sql), condition
    for condition in (conditions[2], *conditions[-8:]):
        assert "Storage Filter" in explained(gateway, f"SELECT count(*) FROM odd WHERE {condition}"), condition


@pytest.mark.parametrize("kind", VALUES)
def test_first_rows(gateway: Connection, postgres: Connection, kind: str) -> None:
    for order in ("", "DESC", "NULLS FIRST", "DESC NULLS LAST"):
        for count in (1, 40, 680):
            sql = f"SELECT id FROM odd WHERE late > 0 ORDER BY {COLUMNS[kind]} {order}, -id LIMIT {count} OFFSET 2"
            assert texts(gateway, sql) == texts(postgres, sql), sql
    assert "Storage Sort Key" in explained(gateway, sql)


INTEGER, FLOAT, NUMBER, TEXT, PADDED = (COLUMNS[kind] for kind in ("int8", "float8", "numeric", "text", "bpchar"))

MERGED = [
    "SELECT g, count(*), count(late), count(list), sum(late), avg(late), min(late), max(late) FROM odd GROUP BY g",
    f"SELECT g, sum({INTEGER}), avg({INTEGER}), min({TEXT}), max({COLUMNS['date']}) FROM odd GROUP BY g",
    f"SELECT part, sum({NUMBER}), avg({NUMBER}) FROM odd WHERE late % 10 <> 3 GROUP BY part",
    f"SELECT sum({NUMBER}), avg({NUMBER}), min({NUMBER}), max({NUMBER}) FROM odd WHERE {NUMBER} BETWEEN -1 AND 10",
    f"SELECT sum({NUMBER}), min({NUMBER}), max({NUMBER}), max({FLOAT}), min({FLOAT}) FROM odd",
    f"SELECT sum({NUMBER}) FROM odd WHERE {NUMBER} <> 'NaN'",
    f"SELECT {NUMBER}::text, count(*) FROM odd GROUP BY 1",
    f"SELECT {NUMBER} = 1, count(*) FROM odd GROUP BY {NUMBER}",
    f"SELECT {PADDED}::text, count(*), max({PADDED})::text FROM odd GROUP BY {PADDED}",
    "SELECT mood, count(*) FROM odd WHERE mood <> 'glad' GROUP BY mood",
    "SELECT g, part, count(*), sum(late), grouping(g) FROM odd GROUP BY ROLLUP (g, part) HAVING count(*) > 17",
    "SELECT count(*) FILTER (WHERE g = 1), sum(late) FILTER (WHERE late > 2), count(DISTINCT part), count(1) FROM odd",
    "SELECT g, sum(g), count(nullif(g, 1)) FROM odd WHERE g + part > 3 AND late = 5 GROUP BY g",
    f"SELECT count(*) FROM odd WHERE {TEXT} LIKE 'a_%'",
    f"SELECT count(*) FROM odd WHERE {TEXT} LIKE '%\\%b\\_%'",
    f"SELECT count(*) FROM odd WHERE NOT {COLUMNS['bool']} OR late IS NULL",
    "SELECT count(*), sum(late), min(late) FROM odd WHERE g = 9",
    "SELECT count(*) FROM odd WHERE id > 100",
    "SELECT sum(id), max(id) FROM odd WHERE id BETWEEN 100 AND 600 AND g = 1",
    "SELECT x, sum(y) FROM (SELECT g + 1 AS x, late AS y FROM odd) q GROUP BY x",
    "SELECT count(*) FROM odd WHERE g = (SELECT min(g) + 1 FROM parted)",
    "SELECT i, (SELECT count(*) FROM odd WHERE late < i) FROM generate_series(0, 6) i",
    "SELECT DISTINCT g, late FROM odd WHERE part < 5",
    "SELECT g, count(*), avg(n), max(id) FROM parted WHERE n > 1 GROUP BY g",
    "SELECT g, count(*), max(id) FROM forebear WHERE id > 5 GROUP BY g",
    "SELECT count(*) FROM parted WHERE id + g > 5 AND g < 2",
]

FILTERED = [
    "SELECT odd, ctid IS NULL FROM odd WHERE late = 3",
    "SELECT id FROM odd WHERE late = 3 ORDER BY id DESC LIMIT 4",
    "SELECT id FROM odd WHERE id > 20 AND late = 3 AND id % 2 = 0 ORDER BY id LIMIT 4",
    "SELECT id, late FROM odd WHERE id < 400 AND late IS NULL",
    "SELECT id FROM odd WHERE late = 2 AND span > '1 day' FOR UPDATE",
    f"SELECT {FLOAT}::text, count(*) FROM odd WHERE g = 1 GROUP BY 1",
    "SELECT sum(late + g), count(odd) FROM odd WHERE g > 0",
    "SELECT list, count(*) FROM odd WHERE g > 0 GROUP BY list",
    "SELECT id FROM parted WHERE n = 1.50",
]

UNCHANGED = [
    "SELECT count(*) FROM odd WHERE late > 0 OR late IS NULL OR g = ANY (ARRAY[1 / (SELECT 0)])",
    f"SELECT count(*) FROM odd WHERE {TEXT} COLLATE \"C\" > 'B' AND late <> ALL (NULL::int[])",
    "SELECT count(*) FROM odd WHERE mood > 'fine'",
    "SELECT id FROM odd ORDER BY mood, id LIMIT 5",
    "SELECT min(mood), max(span) FROM odd",
    "SELECT count(*) FROM odd WHERE late = ANY (ARRAY(SELECT generate_series(5, 40000)))",
    f"SELECT count(*) FROM odd WHERE late = ANY ('{{{', '.join(map(str, range(5, 40_000)))}}}')",
    "SELECT id, CASE WHEN g = 9 THEN (SELECT g FROM odd WHERE id = o.id + 1 / (g - g)) END FROM odd o",
    "SELECT id, (SELECT late FROM odd WHERE id = o.id + 1), (SELECT pin FROM secret WHERE id = o.g) FROM odd o",
    "SELECT id FROM odd o WHERE g = 1 AND (SELECT late FROM odd WHERE id = o.id + 1) < 5 AND part > 1",
    "SELECT id FROM (SELECT id, 1 / (id - 9) AS x FROM odd ORDER BY id) o "
    "WHERE (SELECT 1 FROM odd WHERE id = x) IS NULL LIMIT 3",
]


@pytest.mark.parametrize("mode", ["plain", "serializable", "own writes", "forked"])
def test_queries(cluster: ScaleOut, postgres: Connection, mode: str) -> None:
    with cluster.gateways[2 if mode == "forked" else 0].connect() as gateway:
        gateway.execute("BEGIN ISOLATION LEVEL SERIALIZABLE" if mode == "serializable" else "BEGIN")
        postgres.execute("SAVEPOINT s")
        if mode == "own writes":
            for connection in (gateway, postgres):
                connection.execute("UPDATE odd SET late = 3, g = 1 WHERE part = 4; DELETE FROM parted WHERE n = 2")
                connection.execute("UPDATE forebear SET g = 9 WHERE id % 50 = 0")
        for sql in (*MERGED, *FILTERED, *UNCHANGED):
            assert sorted(texts(gateway, sql), key=repr) == sorted(texts(postgres, sql), key=repr), sql[:200]
        postgres.execute("ROLLBACK TO s")
        gateway.execute("ROLLBACK")


def test_explain_shows_the_work_and_the_same_row_counts(gateway: Connection, without: Connection) -> None:
    for sql in (*MERGED, *FILTERED, "SELECT id FROM odd WHERE g = 1 ORDER BY late, id LIMIT 5"):
        plan = explained(gateway, sql)
        assert re.search(
            "Storage (Aggregates|Group Key|Sort Key)" if sql not in FILTERED else "Storage Filter", plan
        ), sql
        counts = re.compile(r"actual rows=\d+ loops=\d+|Removed by Filter: \d+")
        assert counts.findall(plan) == counts.findall(plain := explained(without, sql)), sql
        assert "Storage" not in plain
    assert explained(gateway, "SELECT g, avg(late) FROM odd WHERE part < 5 AND g + 1 > 1 GROUP BY g").endswith(
        "Storage Filter: (part < 5)\n        Storage Group Key: g\n        Storage Aggregates: avg(late)"
    )
    assert explained(gateway, "SELECT id FROM odd WHERE g = 1 LIMIT 20").endswith("Storage Limit: 20")


def test_the_same_bytes_are_metered(gateway: Connection, without: Connection) -> None:
    for sql in (*MERGED, *FILTERED):
        plans = [value(each, f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) {sql}") for each in (gateway, without)]
        pushed, plain = (plan[0]["Statement DPU Estimate"]["Read"] for plan in plans)
        assert pushed == plain > 0, sql


def test_a_volatile_condition_sees_every_row(gateway: Connection) -> None:
    def calls(sql: str) -> int:
        first: int = value(gateway, "SELECT nextval('calls')")
        gateway.execute(sql)
        return int(value(gateway, "SELECT currval('calls')")) - first

    assert calls("SELECT count(*) FROM odd WHERE nextval('calls') > 0 AND g = 1") == 700
    assert calls("SELECT count(nextval('calls')) FROM odd") == 700
    assert calls("SELECT * FROM (SELECT late, nextval('calls') FROM odd) q ORDER BY late LIMIT 1") == 700
    sql = (
        "SELECT count(*) FROM odd WHERE id + 0 > current_setting('a.b')::int AND set_config('a.b', id::text, true) > ''"
    )
    gateway.execute("SET a.b = 1")
    assert value(gateway, sql) == 699


def test_an_operand_fails_only_if_a_row_reaches_it(gateway: Connection) -> None:
    sql = "SELECT count(*) FROM odd WHERE g = %s AND late = 1 / %s"
    assert value(gateway, sql, 9, 0) == 0
    with pytest.raises(psycopg.errors.DivisionByZero):
        value(gateway, sql, 1, 0)


def test_serializable_detects_a_write_to_a_rejected_row(gateway: Connection, without: Connection) -> None:
    gateway.execute("CREATE TABLE skew AS SELECT 1 AS n; CREATE TABLE other (n int)")
    for sql in ("SELECT count(*) FROM skew WHERE n = 0", "SELECT FROM skew WHERE n = 0 LIMIT 1"):
        gateway.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        assert "Storage Filter" in explained(gateway, sql)
        gateway.execute("INSERT INTO other VALUES (1)")
        without.execute("UPDATE skew SET n = n + 1")
        with pytest.raises(psycopg.errors.SerializationFailure):
            gateway.execute("COMMIT")


def test_an_earlier_snapshot(gateway: Connection) -> None:
    gateway.execute("CREATE TABLE past AS SELECT generate_series(1, 10) AS n")
    then = value(gateway, "SELECT max(position) FROM sys.journal")
    gateway.execute("UPDATE past SET n = 0")
    assert value(gateway, f"SELECT sum(n) FROM past WHERE n > 7 AS OF POSITION {then}") == 27


def test_row_security(gateway: Connection) -> None:
    """Only hidden rows have the pin 42, and none has 43. Nothing that the tenant sees tells the two apart."""
    gateway.execute("SET ROLE pushdown_tenant; SET app.tenant = 1")
    assert texts(gateway, "SELECT tenant, count(*), max(pin) FROM secret GROUP BY tenant") == [(b"1", b"234", b"9")]
    assert texts(gateway, "SELECT pin FROM secret ORDER BY pin DESC LIMIT 1") == [(b"9",)]
    assert value(gateway, "SELECT count(*) FROM secret WHERE 1 / (pin - 42) = 0") == 234
    assert "Storage Filter: (tenant = " in explained(gateway, "SELECT count(*) FROM secret")
    gateway.execute("BEGIN; RESET ROLE")
    for policy in ("tenant = 1", "tenant + 0 = 1"):  # The second one is not pushed down.
        gateway.execute(f"RESET ROLE; ALTER POLICY own ON secret USING ({policy}); SET ROLE pushdown_tenant")
        assert value(gateway, "SELECT max(pin) FROM secret") == 9
        assert texts(gateway, "SELECT pin FROM secret ORDER BY pin DESC LIMIT 1") == [(b"9",)]
        for sql in ("SELECT count(*) FROM secret WHERE pin = {}", "SELECT id FROM secret WHERE pin = {} LIMIT 1"):
            plan = explained(gateway, sql.format(42))
            assert ("Storage Filter" in plan) == (policy == "tenant = 1")
            assert plan.replace("42", "43") == explained(gateway, sql.format(43))
    gateway.execute("""RESET ROLE; ALTER POLICY own ON secret USING (tenant = current_setting('app.tenant')::int);
        SET ROLE pushdown_tenant; SET LOCAL app.tenant = 1""")
    assert value(gateway, "SELECT max(pin) FROM secret") == 9
    assert explained(gateway, "SELECT max(pin) FROM secret").count("Storage") > 1  # the filter and the aggregate
    gateway.execute("ROLLBACK")


def round_trips(connection: Connection, sql: str) -> Any:
    return value(connection, f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")[0]["Storage Round Trips"]


def test_round_trips_do_not_depend_on_hidden_values(gateway: Connection) -> None:
    """A reply ends after 8 matches, and a prefetched key stays in the cache. Neither may show the pin of row 8."""
    gateway.execute("""
        CREATE TABLE vault (id int PRIMARY KEY, tenant int, pin int);
        INSERT INTO vault SELECT i, 2, i * 100 FROM generate_series(1, 200) i;
        CREATE TABLE probe AS SELECT generate_series(50000, 53000) AS id;
        ALTER TABLE probe ADD PRIMARY KEY (id);
        ALTER TABLE vault ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON vault USING ((SELECT id FROM probe WHERE id = vault.tenant) > 0);
        CREATE TABLE safe AS SELECT * FROM vault;
        CREATE VIEW barrier WITH (security_barrier) AS SELECT * FROM safe WHERE tenant + 0 = 1;
        ALTER TABLE safe ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON safe USING (tenant + 0 = 1);
        GRANT SELECT ON vault, probe, safe, barrier TO pushdown_tenant;
        ANALYZE vault, probe, safe;
        SET ROLE pushdown_tenant
    """)
    for relation in ("safe", "barrier"):
        sql = f"SELECT FROM {relation} WHERE id < 8 OR id = 8 AND pin > {{}} LIMIT 1"
        assert "Storage" not in explained(gateway, sql.format(799))
        assert "Storage" not in explained(gateway, f"SELECT pin, count(*) FROM {relation} GROUP BY pin")
    gateway.execute("""
        SELECT v.id FROM (VALUES (6), (7)) s (n)
        LEFT JOIN vault v ON v.id > n AND v.id < n + 3 AND (SELECT id FROM probe WHERE id = v.pin) > n
    """)
    assert [round_trips(gateway, f"SELECT FROM probe WHERE id = {pin}") for pin in (801, 800)] == [1, 1]


# ── bytes and round trips ─────────────────────────────────────────────────────────────────────────────────────────────


def received_bytes(cluster: ScaleOut, connection: Connection, sql: str) -> int:
    """Return the least that the first gateway reads in three runs. The first may import modules, or meet a job."""

    def read_bytes() -> int:
        return int(Path(f"/proc/{cluster.gateways[0].pid}/io").read_text().split()[1])

    sizes = []
    for _ in range(3):
        before = read_bytes()
        connection.execute(sql.encode())
        sizes.append(read_bytes() - before)
    return min(sizes)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM sale WHERE v < 5",
        "SELECT id FROM sale WHERE note LIKE '%abcd%'",
        "SELECT shop, count(*) FROM sale GROUP BY shop",
        "SELECT sum(price), avg(v) FROM sale WHERE price > 0.5",
        "SELECT count(*) FROM sale WHERE id > 100",
        "SELECT * FROM sale WHERE v < 20 LIMIT 10",
        "SELECT id FROM sale ORDER BY v LIMIT 5",
        "DELETE FROM sale WHERE v = -1",
    ],
)
def test_a_scan_moves_a_hundredth_of_the_table(cluster: ScaleOut, gateway: Connection, sql: str) -> None:
    table_bytes = value(gateway, "SELECT pg_table_size('sale')")
    assert 0 < received_bytes(cluster, gateway, sql) <= table_bytes / 100


def test_a_reply_does_not_repeat_a_value_for_each_aggregate(cluster: ScaleOut, gateway: Connection) -> None:
    gateway.execute("CREATE TABLE wide AS SELECT 0 AS n, repeat('x', 100000) AS note")
    sql = f"SELECT {' + '.join(f'count(note) FILTER (WHERE n < {number})' for number in range(30))} FROM wide"
    assert value(gateway, sql) == 29
    assert received_bytes(cluster, gateway, sql) < 500_000


def test_groups_are_right_if_merging_ends_during_the_scan(gateway: Connection) -> None:
    sql = "SELECT count(*), sum(n), max(n) FROM (SELECT count(*) AS n FROM sale GROUP BY v) q"
    assert gateway.execute(sql).fetchall() == [(10_007, ROWS, 2)]


LOOKUPS = [
    "SELECT v FROM item i JOIN sale s ON s.id = i.sale WHERE batch = {}",
    "SELECT v FROM item i JOIN sale s ON s.code = i.sale WHERE batch = {}",
    "SELECT v FROM item i LEFT JOIN sale s ON s.k = i.sale WHERE batch = {}",
    "SELECT FROM item i WHERE batch = {} AND EXISTS (SELECT FROM sale WHERE k = i.sale)",
    "SELECT (SELECT v FROM sale WHERE id = i.sale) FROM item i WHERE batch = {}",
    "SELECT FROM item i WHERE batch = {} AND (SELECT max(v) FROM sale WHERE k = i.sale) >= 0",
    "SELECT sum((SELECT v FROM sale WHERE id = i.sale)) FROM item i WHERE batch = {} GROUP BY sale",
    "UPDATE item i SET sale = (SELECT code FROM sale WHERE id = i.sale) WHERE batch = {}",
]


@pytest.mark.parametrize("sql", LOOKUPS)
def test_1000_lookups_take_20_round_trips(cluster: ScaleOut, gateway: Connection, sql: str) -> None:
    """Each statement has a batch of its own, whose rows are not in the gateway's cache."""
    sql = sql.format(LOOKUPS.index(sql))
    before = waits(cluster)  # This also counts the waits of background jobs.
    (document,) = value(gateway, f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")
    assert "'Actual Loops': 1000" in str(document)
    assert 8 <= document["Storage Round Trips"] <= min(20, waits(cluster) - before)


def test_explain_counts_round_trips(cluster: ScaleOut) -> None:
    with cluster.gateways[1].connect() as gateway, cluster.gateways[2].connect() as forking:
        assert [round_trips(gateway, "SELECT v FROM sale WHERE code = 77") for _ in range(2)] == [2, 0]
        assert texts(gateway, "EXPLAIN ANALYZE SELECT 1")[-1] == (b"Storage Round Trips: 0",)
        assert 8 <= round_trips(forking, LOOKUPS[0].format(11)) <= 20


def test_the_checks_of_an_insert_share_one_round_trip(gateway: Connection) -> None:
    gateway.execute("""
        CREATE TABLE refund (id int PRIMARY KEY, note text UNIQUE, sale int8 REFERENCES sale, item int REFERENCES item);
        CREATE TABLE remark (id int PRIMARY KEY, code int REFERENCES sale (code));
    """)
    for sql in (
        "INSERT INTO refund VALUES (9, 'a', 17001, 11001)",
        "INSERT INTO refund VALUES (8, 'b', 17002, NULL) ON CONFLICT (id) DO UPDATE SET note = 'c'",
        "INSERT INTO remark VALUES (9, 17003)",
    ):
        assert round_trips(gateway, sql) == 1, sql

    # The checks keep their order, and a key that no parent can have is only an error of its own check.
    with pytest.raises(psycopg.errors.UniqueViolation):
        gateway.execute("INSERT INTO refund VALUES (7, 'a', 1::int8 << 40, 0)")
    with pytest.raises(psycopg.errors.ForeignKeyViolation, match="refund_sale_fkey"):
        gateway.execute("INSERT INTO refund VALUES (7, 'd', 1::int8 << 40, 0)")
    gateway.execute("DROP TABLE refund, remark")


def test_columns_follow_the_commits_of_another_gateway(cluster: ScaleOut, gateway: Connection) -> None:
    """The feed has no long values, and no rows of a large transaction."""
    rows, query = (
        "SELECT g, 1, repeat('a', 100) FROM generate_series",
        "SELECT count(*), sum(n), sum(length(s)) FROM fact",
    )
    gateway.execute(f"CREATE TABLE fact (id int, n int, s text); INSERT INTO fact {rows}(1, 900) g")
    with cluster.gateways[3].connect() as reader:
        reader.execute("SET boreal.analytics = always")
        for change, expected in (
            ("SELECT", (900, 900, 90_000)),
            ("UPDATE fact SET n = 2, s = repeat('b', 50) WHERE id <= 10", (900, 910, 89_500)),
            ("UPDATE fact SET s = repeat('c', 100050) WHERE id = 1", (900, 910, 189_500)),
            ("UPDATE fact SET n = 12 WHERE id = 1; DELETE FROM fact WHERE id = 900", (899, 919, 189_400)),
            (f"INSERT INTO fact {rows}(1, 40000) g", (40_899, 40_919, 4_189_400)),
        ):
            gateway.execute(change)
            until(lambda: "DuckDB" in str(reader.execute(f"EXPLAIN ANALYZE {query}").fetchall()))
            assert reader.execute(query).fetchone() == expected
