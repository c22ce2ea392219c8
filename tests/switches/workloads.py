"""The data set, and for each optimization switch a workload of the kind that the optimization exists for.

A workload is one operation that an application could send, at an ordinary size. The operation takes its values from a
random generator, so that repeating it resembles many requests.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Literal, NamedTuple
from uuid import uuid4

import psycopg

from loadtest import bulk, restarts, shop, tpch
from loadtest.application_queries import QUERIES, Query
from loadtest.applications import Side
from loadtest.builds import wait_until_idle
from loadtest.compare import SCRIPTS, run
from loadtest.datasets import Connection, connect
from loadtest.operators import EVENT_TABLE, SYSBENCH_TABLE, run_script
from loadtest.target import Target
from loadtest.tpch_queries import TPCH_QUERIES, text

TPCH_SCALE = 0.02
PGBENCH_SCALE = 5
DATA_SET = f"a shop with {shop.ORDERS:,} orders, TPC-H at scale {TPCH_SCALE} and pgbench at scale {PGBENCH_SCALE}"

_ARTICLES = """
CREATE TABLE article (id bigint PRIMARY KEY, title text NOT NULL, tags int[] NOT NULL, day date NOT NULL, score int);
INSERT INTO article SELECT i, 'Title ' || i, ARRAY[i % 500, 500 + i % 37], date '2022-01-01' + i / 20, i * 7919 % 1000
    FROM generate_series(1, 20000) i;
CREATE INDEX ON article USING gin (tags);
CREATE INDEX ON article (day, id);
CREATE INDEX ON article (title);
CREATE INDEX ON article (score) WHERE score > 900
"""
_EMBEDDINGS = """
CREATE EXTENSION IF NOT EXISTS vector;
CREATE TABLE IF NOT EXISTS embedding AS SELECT i AS id,
    ARRAY(SELECT sin(i * j) FROM generate_series(1, 384) j)::vector(384) AS v FROM generate_series(1, 1500) i;
CREATE INDEX IF NOT EXISTS embedding_id ON embedding (id);
CREATE INDEX IF NOT EXISTS embedding_v ON embedding USING hnsw (v vector_cosine_ops)
"""
_NEAREST = "SELECT id FROM embedding ORDER BY v <=> (SELECT v FROM embedding WHERE id = {category}) LIMIT 10"


def load(connection: Connection) -> None:
    """Create and fill all tables. Those of TPC-H are in the schema `tpch`."""
    shop.load(connection, shop.Shop())
    for statement in _ARTICLES.split(";"):
        connection.execute(statement.encode())
    run("pgbench", Target("Boreal", connection.info.host, connection.info.port), "-i", "-s", str(PGBENCH_SCALE))
    connection.execute("CREATE SCHEMA tpch; SET search_path = tpch")
    tpch.load(connection, TPCH_SCALE)


Operation = Callable[[Side, Random], object]
Measure = Literal[
    "CPU time", "peak memory", "longest wait of another session", "bytes that the member sends", "latency"
]


class Workload(NamedTuple):
    """An operation to repeat, the statements (separated by ";") that prepare it, and what is measured.

    If `needs_gateway` is set, the operation runs at a stateless gateway, whose database is empty before the setup.
    A workload with `cluster`, the numbers of gateways and storage nodes, runs on a new cluster of the working tree.
    With two `processes`, the session that binds parameters on the server is at the second process.
    """

    description: str
    operation: Operation
    setup: str = ""
    measure: Measure = "CPU time"
    needs_gateway: bool = False
    cluster: tuple[int, int] | None = None
    processes: int = 1


_VALUES: dict[str, Callable[[Random], object]] = {
    "order": lambda chance: chance.randint(1, shop.ORDERS),
    "customer": lambda chance: chance.randint(1, 15_000),
    "active": lambda chance: 97 * chance.randint(1, 150),  # one of the customers who are using the shop right now
    "product": lambda chance: chance.randint(1, 5000),
    "category": lambda chance: chance.randint(1, 100),
    "day": lambda chance: f"2023-{chance.randint(1, 12):02}-{chance.randint(1, 28):02}",
    "prefix": lambda chance: f"Title {chance.randint(100, 199)}",
    "pattern": lambda _: "%twice%",
    "nothing": lambda _: None,
}


def sql(description: str, statement: str, setup: str = "", *, in_text: bool = False) -> Workload:
    """Build a workload from a statement in which `{name}` stands for a value from `_VALUES`.

    The statement is prepared, unless `in_text` has the client write the values into its text.
    """
    names = re.findall(r"\{(\w+)\}", statement)
    template = re.sub(r"\{\w+\}", "%s", statement.replace("%", "%%")).encode()

    def operation(side: Side, chance: Random) -> None:
        side.sessions[in_text].execute(template, [_VALUES[name](chance) for name in names])

    return Workload(description, operation, setup)


def script(description: str, *statements: str) -> Workload:
    """Build a workload from statements that run in separate transactions."""
    return Workload(description, lambda side, _: [side.sessions[True].execute(each.encode()) for each in statements])


ACCESS_RULES = "local all app password\nlocal all all trust\nhost all all 127.0.0.0/8 trust\n"
"""The nodes' hba_file. The role `app` sends its password in cleartext, as every request over HTTP does."""


def _log_in(side: Side, chance: Random) -> None:
    address = f"host={tempfile.gettempdir()} port={side.target.port}"
    psycopg.connect(f"{address} user=app password=secret dbname=postgres").close()


def _insert_rows(side: Side, chance: Random) -> None:
    side.sessions[False].execute("CREATE TABLE document (id int PRIMARY KEY, body bytea)")
    for number in range(500):
        side.sessions[False].execute("INSERT INTO document VALUES (%s, %s)", (number, chance.randbytes(1000)))


def _application(query: Query) -> Workload:
    return Workload(
        f"{query.mapper}: {query.name}", lambda side, _: side.session(query).execute(query.text.encode(), query.values)
    )


APPLICATIONS = {query.name: _application(query) for query in QUERIES}
TPCH = {
    query.number: sql(f"TPC-H query {query.number}", text(query, TPCH_SCALE), "SET search_path = tpch")
    for query in TPCH_QUERIES
}


def pgbench(name: str, protocol: str, transactions: int, clients: int = 8) -> Workload:
    """Build a workload in which each pgbench client runs `transactions` transactions."""
    options = ["-n", *SCRIPTS[name], "-M", protocol, "-c", str(clients), "-t", str(transactions), "--max-tries=100"]
    return Workload(f"pgbench {name}, {protocol}", lambda side, _: run("pgbench", side.target, *options))


_UNDERESTIMATED = (
    "SELECT count(*), sum(quantity) FROM product p JOIN order_item i ON i.product_id = p.id "
    "WHERE p.category_id % 2 = 0 AND p.id % 2 = 0"
)
_ITEMS = (
    "DROP TABLE IF EXISTS item; "
    "CREATE TABLE item (id bigint PRIMARY KEY, product_id bigint NOT NULL {}, quantity int, price numeric(10,2))"
)


def _copy_items(description: str, rows: int, references: str = "") -> Workload:
    lines = "".join(f"{i}\t{1 + i * 7 % 500}\t{1 + i % 5}\t{i % 500}.25\n" for i in range(rows))

    def operation(side: Side, _: Random) -> None:
        side.sessions[True].execute("TRUNCATE item")
        with side.sessions[True].cursor().copy("COPY item FROM STDIN") as copy:
            copy.write(lines)

    return Workload(description, operation, _ITEMS.format(references))


def _bulk_copy(side: Side, _: Random) -> None:
    bulk.copy(side.target, 400_000, Path())
    wait_until_idle(side.target)  # Much of the gain is in flushes and compactions.
    side.sessions[True].execute("DROP TABLE copied")


def _insert_values(side: Side, chance: Random) -> None:
    first = chance.getrandbits(48) << 10
    rows = ", ".join(f"({first + i}, {chance.randint(1, 5000)}, 1, {chance.randint(1, 500)}.25)" for i in range(1000))
    side.sessions[True].execute(f"INSERT INTO item VALUES {rows}".encode())


def _new_session(side: Side, _: Random) -> None:
    with connect(side.target) as session:
        for query in QUERIES[6:11]:
            session.execute(query.text.encode(), query.values)


def _after_ddl(side: Side, _: Random) -> None:
    side.sessions[True].execute("CREATE TABLE unrelated ()")
    side.sessions[True].execute("DROP TABLE unrelated")  # in one transaction, the two would change nothing
    for query in QUERIES[6:11]:
        side.session(query).execute(query.text.encode(), query.values)


def _traced(side: Side, chance: Random) -> None:
    for query in QUERIES[6:11]:
        side.session(query).execute(f"{query.text} /*traceparent='{chance.getrandbits(64):x}'*/".encode(), query.values)


def _new_join(side: Side, chance: Random) -> None:
    side.sessions[True].execute(
        f"SELECT r.id AS c{uuid4().hex}, c.country, p.name, k.name FROM review r "
        "JOIN customer c ON c.id = r.customer_id JOIN product p ON p.id = r.product_id "
        "JOIN category k ON k.id = p.category_id WHERE r.id = 7 ORDER BY r.id LIMIT 1".encode()
    )


def _in_list(side: Side, chance: Random) -> None:
    items = ", ".join(map(str, chance.sample(range(1, 5000), chance.randint(10, 500))))
    side.sessions[True].execute(f"SELECT id, name FROM product WHERE id IN ({items})".encode())


_COPY = _copy_items("COPY of 10,000 rows into a table with a primary key", 10_000)
_INSERT = Workload("INSERT with 1,000 rows of literals", _insert_values, _ITEMS.format(""))
_INDEX = script("CREATE INDEX on 30,000 rows", "CREATE INDEX made ON review (created_at)", "DROP INDEX made")
_POINT_READ = "SELECT * FROM customer_order WHERE id = {order}"
_PARTITIONS = (
    "CREATE TABLE visit (id bigint, product_id int) PARTITION BY HASH (product_id); "
    + "".join(f"CREATE TABLE v{n} PARTITION OF visit FOR VALUES WITH (MODULUS 20, REMAINDER {n}); " for n in range(20))
    + "INSERT INTO visit SELECT i, i % 5000 FROM generate_series(1, 20000) i"
)
_ONE_PARTITION = "SELECT id FROM visit WHERE product_id = {product}"

_EVENTS = f"DROP TABLE IF EXISTS event; {EVENT_TABLE.format(rows=2000)}"
_REVIEWS = "CREATE TABLE copied (id bigint NOT NULL, rating int, body text)"
_FILL = "INSERT INTO copied SELECT id, rating, body FROM review"

WORKLOADS: dict[str, Workload] = {
    # Planner rewrites
    "constant_folding": TPCH[6],
    "boolean_simplification": sql(
        "optional filters, `$1 IS NULL OR …`",
        "SELECT id FROM review WHERE ({nothing}::int IS NULL OR rating = {nothing}::int) "
        "AND ({product}::int IS NULL OR product_id = {product})",
    ),
    "or_to_in_list": sql(
        "filter of ten equalities joined by OR",
        "SELECT count(*) FROM review WHERE " + " OR ".join(f"customer_id % 100 = {7 * i}" for i in range(10)),
    ),
    "or_factoring": sql(
        "OR whose arms repeat the join condition",
        "SELECT count(*) FROM product p, category c WHERE (c.id = p.category_id AND c.parent_id = 1 AND p.stock < 9) "
        "OR (c.id = p.category_id AND c.parent_id = 2 AND p.stock < 99) OR (c.id = p.category_id AND p.price > 490)",
    ),
    "date_comparisons": TPCH[6],
    "cte_inlining": sql(
        "WITH query filtered by its user",
        "WITH good AS (SELECT * FROM review WHERE rating > 3) SELECT * FROM good WHERE product_id = {product}",
    ),
    "filter_pushdown": sql(
        "one row of a grouped view",
        "SELECT * FROM (SELECT product_id, avg(rating) FROM review GROUP BY 1) r WHERE product_id = {product}",
    ),
    "subquery_joins": sql(
        "IN with a selective subquery",
        "SELECT * FROM product WHERE id IN (SELECT product_id FROM review WHERE customer_id = {customer})",
    ),
    "anti_joins": sql(
        "customers without an order, by LEFT JOIN … IS NULL",
        "SELECT c.id FROM customer c LEFT JOIN customer_order o ON o.customer_id = c.id "
        "WHERE o.id IS NULL AND c.id <= 500",
    ),
    "outer_join_reduction": APPLICATIONS["findMany, by a relation's field"],
    "implied_conditions": sql(
        "a customer's orders, each with the customer's total",
        "SELECT o.id, s.total FROM customer_order o LEFT JOIN (SELECT customer_id, sum(total) total "
        "FROM customer_order GROUP BY 1) s ON s.customer_id = o.customer_id WHERE o.customer_id = {active}",
    ),
    "or_side_conditions": TPCH[19],
    "transitive_equalities": TPCH[5],
    "limit_pushdown": sql(
        "page of a view with a computed column",
        "SELECT * FROM (SELECT id, (SELECT avg(rating) FROM review WHERE product_id = p.id) "
        "FROM (SELECT id FROM product ORDER BY id) p) q LIMIT 20 OFFSET 200",
    ),
    "negation_pushdown": sql("Django's exclude() on a key", "SELECT * FROM review WHERE NOT (id <= 29980)"),
    "one_time_filters": sql(
        "report guarded by a setting",
        "SELECT count(*) FROM review WHERE rating = 1 AND current_setting('application_name') = 'admin'",
    ),
    "early_stop": sql(
        "first page of numbered rows",
        "SELECT * FROM (SELECT id, row_number() OVER (ORDER BY id) FROM review) q LIMIT 20",
    ),
    "repeated_limits": sql(
        "newest rows of a UNION ALL", "SELECT id FROM review UNION ALL SELECT id FROM article ORDER BY 1 DESC LIMIT 20"
    ),
    # Access paths
    "partition_pruning": sql("visits of one product, in 20 partitions", _ONE_PARTITION, _PARTITIONS),
    "primary_key_scans": sql("one order by its key", _POINT_READ),
    "index_scans": APPLICATIONS["average rating of a product"],
    "list_scans": APPLICATIONS["include, one statement for each table"],
    "prefix_scans": sql("LIKE with a fixed prefix", "SELECT id FROM article WHERE title LIKE 'Title 123%'"),
    "converted_keys": sql("LIKE with a parameter", "SELECT id FROM article WHERE title LIKE {prefix} || '%'"),
    "compound_bounds": sql(
        "first page of the articles of several days",
        "SELECT * FROM article WHERE day IN (" + ", ".join(["{day}::date"] * 30) + ") ORDER BY day, id LIMIT 20",
    ),
    "implied_predicates": sql("range within a partial index", "SELECT id FROM article WHERE score > 995"),
    "inverted_index_scans": sql("articles with a tag", "SELECT id FROM article WHERE tags @> ARRAY[{category}::int]"),
    "distance_scans": sql(
        "nearest 10 of 20,000 points",
        "SELECT id FROM spot ORDER BY at <-> point({category}, 50) LIMIT 10",
        "CREATE TABLE spot (id int PRIMARY KEY, at point); CREATE INDEX ON spot USING gist (at); "
        "INSERT INTO spot SELECT i, point(i * 37 % 499, i % 101) FROM generate_series(1, 20000) i",
    ),
    "skipped_rechecks": sql(
        "text search through an expression index",
        "SELECT id FROM note WHERE to_tsvector('english', body) @@ to_tsquery('english', 'n' || {category})",
        "CREATE TABLE note AS SELECT i AS id, repeat('the quick brown fox ', 10) || 'n' || i % 100 AS body "
        "FROM generate_series(1, 3000) i; CREATE INDEX ON note USING gin (to_tsvector('english', body))",
    ),
    "or_scans": APPLICATIONS["or: either of two conditions"],
    "ordered_scans": APPLICATIONS["findMany, newest"],
    "incremental_sort": sql(
        "newest articles, ties by score", "SELECT * FROM article ORDER BY day DESC, score DESC LIMIT 20"
    ),
    "ordered_groups": APPLICATIONS["customers with number of orders"],
    "min_max_scans": sql("first and last day", "SELECT min(day), max(day) FROM article"),
    "catalog_lookups": sql(
        "columns of one table, as an ORM reads them",
        "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'review'::regclass",
    ),
    "partial_catalogs": script(
        "migration step: DDL, then the table's columns",
        "CREATE TABLE coupon (id bigint, code text)",
        "SELECT attname FROM pg_attribute WHERE attrelid = 'coupon'::regclass",
        "DROP TABLE coupon",
    ),
    "hash_lookups": sql(
        "correlated count without an index",
        "SELECT id, (SELECT count(*) FROM product WHERE stock = c.id) FROM category c",
    ),
    "hashed_exists": sql(
        "EXISTS in the select list, without an index",
        "SELECT id, EXISTS (SELECT FROM customer WHERE created_at = p.created_at) FROM product p",
    ),
    # Joins
    "join_reordering": APPLICATIONS["products that a customer bought"],
    "join_search": TPCH[5],
    "hash_joins": sql(
        "join without an index", "SELECT count(*) FROM category c JOIN product p ON p.stock = c.parent_id"
    ),
    "index_joins": APPLICATIONS["items with their products"],
    "unique_joins": sql(
        "average rating by country",
        "SELECT country, avg(rating) FROM review r JOIN customer c ON c.id = r.customer_id GROUP BY 1",
    ),
    "single_row_plans": Workload("first-time join of four tables by key", _new_join),
    "lateral_flattening": sql(
        "LATERAL subquery with a selective filter",
        "SELECT p.name, r.rating FROM product p, LATERAL (SELECT rating FROM review "
        "WHERE product_id = p.id AND customer_id = {customer}) r",
    ),
    "parameterized_subplans": APPLICATIONS["orderBy a relation's count"],
    "deduplicated_semi_joins": sql(
        "IN with a selective subquery",
        "SELECT * FROM product WHERE id IN (SELECT product_id FROM order_item WHERE order_id = {order})",
    ),
    # Compiler and executor
    "inline_plans": pgbench("select-only", "prepared", 200),
    "shared_yields": TPCH[9],
    "subquery_memoization": sql(
        "products that cost more than their category's average",
        "SELECT count(*) FROM product p WHERE price > (SELECT avg(price) FROM product "
        "WHERE category_id = p.category_id)",
    ),
    "hashed_subqueries": sql(
        "IN (SELECT …) under OR",
        "SELECT count(*) FROM product WHERE stock = 0 OR id IN (SELECT product_id FROM review WHERE id < 500)",
    ),
    "hashed_lists": sql("IN with 50 constants", f"SELECT count(*) FROM article WHERE score IN {(*range(0, 500, 10),)}"),
    "invariant_hoisting": sql(
        "filter on `now() - interval`", "SELECT count(*) FROM review WHERE created_at > now() - interval '30 days'"
    ),
    "precompiled_patterns": sql("search with LIKE '%…%'", "SELECT count(*) FROM customer WHERE email LIKE '%4711%'"),
    "prepared_operands": sql(
        "@> over 2,000 documents", """SELECT count(*) FROM event WHERE doc @> '{ "type": "buy" }'""", _EVENTS
    ),
    "jsonb_text_search": sql("->> over 2,000 documents", "SELECT count(doc ->> 'type') FROM event", _EVENTS),
    "merged_frames": sql(
        "moving average of 30 prices", "SELECT avg(price) OVER (ORDER BY id ROWS 29 PRECEDING) FROM product"
    ),
    "top_n_sort": sql("ten best of 20,000 rows", "SELECT * FROM article ORDER BY score DESC, title LIMIT 10"),
    "abbreviated_keys": sql("sort of 2,000 documents", "SELECT id FROM event ORDER BY doc OFFSET 1990", _EVENTS),
    "numeric_cache": sql(
        "sums of quantities and discounts", "SELECT sum(l_quantity), sum(l_discount) FROM tpch.lineitem"
    ),
    "in_place_arrays": sql(
        "PL/pgSQL fills an array of 5,000 elements",
        "DO $$ DECLARE a int[]; BEGIN FOR i IN 1..5000 LOOP a[i] := i; END LOOP; END $$",
    ),
    "spilling": sql("sort of 150,000 rows", "SELECT * FROM customer_order ORDER BY total OFFSET 149990")._replace(
        measure="peak memory"
    ),
    # Writes
    "bulk_inserts": _COPY,
    "bulk_foreign_keys": _copy_items("COPY of 10,000 rows with a foreign key", 10_000, "REFERENCES product"),
    "bulk_unique_checks": _COPY,
    "exclusion_neighbors": sql(
        "change of one of 500 bookings of a room",
        "UPDATE booking SET during = int4range(lower(during), lower(during) + 1 + {order} % 9) WHERE id = {category}",
        "CREATE TABLE booking (id int PRIMARY KEY, during int4range, EXCLUDE USING gist (during WITH &&)); "
        "INSERT INTO booking SELECT i, int4range(10 * i, 10 * i + 5) FROM generate_series(1, 500) i",
    ),
    "single_row_changes": sql(
        "PL/pgSQL updates 200 rows by key",
        "DO $$ BEGIN FOR i IN 1..200 LOOP UPDATE counter SET n = n + 1 WHERE id = i; END LOOP; END $$",
        "CREATE TABLE counter (id int PRIMARY KEY, n int); INSERT INTO counter SELECT generate_series(1, 200), 0",
    ),
    "narrow_updates": sql(
        "counter in 20 rows with a jsonb column under a GIN index",
        "UPDATE profile SET visits = visits + 1 WHERE id BETWEEN 1 AND 20",
        "CREATE TABLE profile (id bigint PRIMARY KEY, visits int, data jsonb); "
        "CREATE INDEX ON profile USING gin (data); "
        "INSERT INTO profile SELECT id, 0, to_jsonb(c) FROM customer c WHERE id <= 1000",
    ),
    "write_only_buffers": script(
        "CREATE INDEX on an expression of 30,000 rows", "CREATE INDEX made ON review ((id % 977))", "DROP INDEX made"
    ),
    "sorted_loads": Workload("COPY of 400,000 rows of ten columns into a new table", _bulk_copy),
    "derived_indexes": script(
        "CREATE INDEX on an integer of 400,000 rows", "CREATE INDEX made ON sale (customer_id)", "DROP INDEX made"
    )._replace(setup="CREATE TABLE sale AS SELECT i, i * 31 % 9973 AS customer_id FROM generate_series(1, 400000) i"),
    "clustered_keys": sql(
        "range of 100 primary keys",
        "SELECT sum(rating) FROM (SELECT rating FROM copied WHERE id > {customer} ORDER BY id LIMIT 100) q",
        f"{_REVIEWS}; ALTER TABLE copied ADD PRIMARY KEY (id); {_FILL}; ANALYZE copied",
    ),
    "late_keys": script(
        "load of 30,000 rows, then ADD PRIMARY KEY, as in pg_restore",
        _REVIEWS,
        _FILL,
        "ALTER TABLE copied ADD PRIMARY KEY (id)",
        "DROP TABLE copied",
    ),
    # Storage
    "recent_writes": pgbench("tpcb-like", "prepared", 100, clients=1),
    "row_cache": APPLICATIONS["order list with two joins"],
    "range_cache": APPLICATIONS["latest order of each customer, Subquery"],
    "index_pages": APPLICATIONS["orders of a week"],
    "row_pages": Workload(
        "100 transactions of sysbench's oltp_read_write",
        lambda side, chance: run_script(side.target, 100, chance.getrandbits(30)),
        SYSBENCH_TABLE,
    ),
    "column_pages": TPCH[6],
    "wide_columns": sql("? over 2,000 documents", "SELECT count(*) FROM event WHERE doc ? 'coupon'", _EVENTS),
    "large_values": script(
        "insert a row of 50 kB, and update its integer 200 times; a member, a gateway, a storage node",
        "CREATE TABLE attachment (id int PRIMARY KEY, n int, body text)",
        "INSERT INTO attachment SELECT 1, 0, string_agg(md5(i::text), '') FROM generate_series(1, 1600) i",
        *["UPDATE attachment SET n = n + 1 WHERE id = 1"] * 200,
    )._replace(measure="bytes that the member sends", cluster=(1, 1)),
    "batched_reads": APPLICATIONS["orders of a week"],
    "storage_pushdown": sql(
        "20 of 100,000 rows without an index, at a gateway; all nodes together",
        "SELECT * FROM visit WHERE product_id = {product}",
        "CREATE TABLE visit AS SELECT i AS id, i % 5000 + 1 AS product_id, md5(i::text) AS session, now() AS at "
        "FROM generate_series(1, 100000) i",
    )._replace(needs_gateway=True),
    "bloom_filters": sql(
        "look up a missing uuid among 50,000 rows of 1 kB",
        "SELECT body FROM upload WHERE id = md5('missing' || {order})::uuid",
        "CREATE TABLE upload (id uuid PRIMARY KEY, body text); "
        "INSERT INTO upload SELECT md5(i::text)::uuid, repeat(md5(i::text), 32) FROM generate_series(1, 50000) i",
    ),
    "tombstone_skip": sql(
        "job queue: poll for the oldest job after 2,000 were done",
        "SELECT * FROM job ORDER BY id LIMIT 1",
        "CREATE TABLE job (id bigserial PRIMARY KEY, task text); INSERT INTO job (task) SELECT name FROM product; "
        "DELETE FROM job WHERE id <= 2000",
    ),
    "row_hints": pgbench("select-only", "prepared", 1000),
    "row_counts": APPLICATIONS["number of orders"],
    "feed_shares": Workload(
        "500 inserts of 1 kB; a member, 4 gateways, 4 storage nodes with one replica of each range",
        _insert_rows,
        measure="bytes that the member sends",
        cluster=(4, 4),
    ),
    "feed_relays": Workload(
        "500 inserts of 1 kB; a member, 16 gateways, a storage node",
        _insert_rows,
        measure="bytes that the member sends",
        cluster=(16, 1),
    ),
    # Sessions
    "literal_lifting": sql("one order by its key, as a literal", _POINT_READ, in_text=True),
    "list_lifting": Workload("products by an IN list of 10 to 500 keys", _in_list),
    "plan_cache": Workload("five queries on a new connection", _new_session),
    "plan_dependencies": Workload("five queries after DDL on another table", _after_ddl),
    "plan_warm_up": Workload(
        "fifty application queries after a restart and idle time", lambda side, _: restarts.measure(side.target)
    ),
    "comment_removal": Workload("five queries, each with a new trace id in a comment", _traced),
    "plan_variants": sql(
        "optional filter, `$1 IS NULL OR …`",
        "SELECT id FROM review WHERE {product}::int IS NULL OR product_id = {product}",
    ),
    "custom_plans": sql(
        "join of two large tables, filtered by LIKE $1",
        "SELECT count(*) FROM customer_order o JOIN order_item i ON i.order_id = o.id "
        "WHERE note LIKE {pattern} AND quantity > {category} % 2",
    ),
    "bulk_values": _INSERT,
    "extended_fast_path": pgbench("select-only", "prepared", 200),
    "optimistic_execution": APPLICATIONS["average rating of a product"],
    "columnar_queries": TPCH[1]._replace(setup="SET search_path = tpch; SET boreal.analytics = always"),
    "measured_costs": sql(
        "report whose conditions leave far more rows than estimated",
        _UNDERESTIMATED,
        f"SET boreal.analytics = always; {_UNDERESTIMATED}; RESET boreal.analytics",
    ),
    "vector_indexes": sql("the 10 nearest of 1,500 vectors", _NEAREST, _EMBEDDINGS),
    "vector_kernels": sql("the 10 nearest of 1,500 vectors, exactly", _NEAREST.replace("<=>", "<->"), _EMBEDDINGS),
    "forking": sql(
        "regular expression over a long text",
        "SELECT length(regexp_replace(repeat('ab ', 300000), '(a)(b)', '\\2', 'g'))",
    )._replace(measure="longest wait of another session"),
    "password_cache": Workload("login with a password", _log_in, "CREATE ROLE app LOGIN PASSWORD 'secret'"),
    "shared_position": sql(
        "customer by key, at a secondary process", "SELECT * FROM customer WHERE id = {active}"
    )._replace(processes=2),
    "direct_reads": sql("one order by its key, at a secondary process", _POINT_READ)._replace(processes=2),
    "waits_by_key": sql(
        "row by key at the leader, while a region 12 ms away updates other rows", "SELECT n FROM counters WHERE id = 1"
    )._replace(measure="latency"),
}

SHARED_NODES = (
    "spilling",  # first, while the node with all switches on has used little memory
    "or_to_in_list date_comparisons cte_inlining anti_joins negation_pushdown one_time_filters repeated_limits "
    "prefix_scans inverted_index_scans distance_scans hashed_lists partial_catalogs bulk_values bulk_foreign_keys",
    "or_factoring implied_predicates converted_keys incremental_sort min_max_scans catalog_lookups hash_lookups "
    "lateral_flattening hashed_subqueries numeric_cache row_counts narrow_updates late_keys",
    "or_side_conditions compound_bounds or_scans ordered_groups hashed_exists precompiled_patterns "
    "subquery_memoization bulk_unique_checks tombstone_skip",
    "subquery_joins outer_join_reduction limit_pushdown list_scans top_n_sort transitive_equalities "
    "write_only_buffers clustered_keys exclusion_neighbors",
    "deduplicated_semi_joins implied_conditions early_stop join_search bulk_inserts",
    "parameterized_subplans row_hints unique_joins wide_columns",
    "primary_key_scans hash_joins partition_pruning",
    "index_scans constant_folding skipped_rechecks in_place_arrays",
    "ordered_scans invariant_hoisting jsonb_text_search",
    "join_reordering literal_lifting recent_writes",
    "range_cache column_pages merged_frames",
    "index_joins plan_variants prepared_operands",
)
"""Groups of switches that are off on one node together. No switch affects the workload of another one in its group.

Any other switch gets its own node.
"""

STANDARD = (
    *APPLICATIONS.values(),
    *[pgbench("select-only", protocol, 400) for protocol in ("simple", "prepared")],
    pgbench("simple-update", "prepared", 30),
    pgbench("tpcb-like", "prepared", 100, clients=1),
    _COPY,
    _INSERT,
    _INDEX,
    *TPCH.values(),
)
"""The standard benchmarks as workloads: `loadtest.applications`, pgbench, bulk loads and TPC-H."""
