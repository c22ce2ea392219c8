"""Goal: typical application queries return the same rows as in PostgreSQL and read no more rows than necessary.

Method: the fifty queries of `loadtest.applications` run on a small shop database in Boreal and in PostgreSQL, both as
written and with lifted literals. Results are compared in the order that each query requests. Every row and index entry
read is counted. Each bound below is the higher of the two counts measured when the bound was recorded: it guards
against regressions and is not a proven minimum. Execution time is measured by `loadtest.applications`, not here.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import psycopg
import pytest

from frontend.services.jobs.auto_analyze import AutoAnalyze
from frontend.sql.compiler import codegen
from frontend.sql.executor import operators
from frontend.sql.planner.statistics import ANALYZED_ROWS_MIN
from frontend.transaction.transaction import Transaction
from loadtest.application_queries import QUERIES, Query, Value
from loadtest.shop import INDEXES, SCHEMA, TABLES, Shop, load
from storage.cache.row_pages import RangeScan
from storage.catalog.objects import Table
from storage.mvcc import scans
from storage.mvcc import store as mvcc
from tests.frontend.sql.engine import Engine
from tests.frontend.sql.oracle_catalog import read_catalog
from tests.oracle import Oracle

pytestmark = pytest.mark.xdist_group("applications")  # create the tables only once

ORDERS = 3000
INSERTED_ROWS = 400

TIED = ("joinedload in a subquery", "row_number over a customer's orders", "orderBy a relation's count")
"""Queries whose ORDER BY does not determine the order of all rows."""

ROWS_READ_MAX = {
    "order list, select_related": 320,
    "order list, page 50": 1324,
    "orders with number of items": 120,
    "customers with number of orders": 3032,
    "admin, newest first": 404,
    "number of orders": 0,
    "one order": 1,
    "items of some orders, prefetch_related": 8,
    "items with their products": 6,
    "orders by a customer's address": 34,
    "does a customer have orders": 1,
    "customers with an order, Exists": 750,
    "latest order of each customer, Subquery": 384,
    "products of a category by slug": 6,
    "orders of a customer": 32,
    "joinedload in a subquery": 100,
    "selectinload": 20,
    "order list with two joins": 500,
    "count of a filtered query": 16,
    "keyset page": 20,
    "outer join, rows without a match": 6,
    "products that a customer bought": 196,
    "any() of a relation": 570,
    "row_number over a customer's orders": 32,
    "orders of a week": 58,
    "best customers of a day": 308,
    "findMany, newest": 48,
    "findUnique": 1,
    "findMany, by a relation's field": 34,
    "include, one statement for each table": 8,
    "include, LATERAL joins": 100,
    "orderBy a relation's count": 604,
    "some: orders with an expensive item": 488,
    "none: products without a bad review": 700,
    "_count of a relation": 33,
    "groupBy status": 32,
    "cursor page": 41,
    "contains, in one category": 4,
    "last": 1,
    "joins and a page": 868,
    "eager_load, distinct ids of a page": 60,
    "has_many through": 6,
    "where.missing": 600,
    "find_each": 1024,
    "exists?": 2,
    "open orders, newest first": 1392,
    "group.count": 3000,
    "average rating of a product": 0,
    "or: either of two conditions": 4,
    "best sold of a category": 272,
}
"""The maximum number of rows and index entries that each query may read.

The sample of ANALYZE is the same in every run. With another one, "open orders, newest first" may scan its table, which
costs about as much as its index scan.
"""


class Reads:
    """A counter of the rows and index entries that transactions read.

    Plans also yield when a time slice ends, and LIMIT stops a plan only at a yield. The counter therefore stops the
    clock of the plans that are compiled while it is installed, so that counts do not depend on the machine's speed.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.rows = 0
        get = Transaction.get

        def counted_get(transaction: Transaction, key: bytes) -> bytes | None:
            self.rows += 1
            return get(transaction, key)

        get_each = mvcc.VersionedStore.get_each

        def counted_get_each(store: mvcc.VersionedStore, keys: Sequence[bytes], snapshot: int) -> list[bytes | None]:
            self.rows += len(keys)
            return get_each(store, keys, snapshot)

        patch.setattr(codegen, "perf_counter", lambda: 0.0)
        patch.setattr(Transaction, "get", counted_get)
        patch.setattr(Transaction, "get_joined", counted_get)
        patch.setattr(mvcc.VersionedStore, "get_known", lambda *_: [])  # simulate empty caches
        patch.setattr(mvcc.VersionedStore, "known_range", lambda *_: None)
        patch.setattr(mvcc.VersionedStore, "get_each", counted_get_each)
        for kind in (mvcc.SharedIteratorScan, RangeScan, scans.Scan, scans.ReverseScan):
            patch.setattr(kind, "fetch", self._counted(kind.fetch))

    def _counted(self, fetch: Any) -> Any:
        def counted(scan: Any, *arguments: Any) -> Any:
            before = self.rows
            found = fetch(scan, *arguments)
            self.rows = before + len(found)  # one scan may fetch from another
            return found

        return counted


class Sides:
    """The shop database in PostgreSQL and in Boreal."""

    def __init__(self, connection: psycopg.Connection[Any], engine: Engine) -> None:
        self.connection = connection
        self.engine = engine


@pytest.fixture(scope="module")
def sides(oracle: Oracle, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    with psycopg.connect(oracle.dsn, autocommit=True) as setup:
        setup.execute("drop database if exists applications")
        setup.execute("create database applications")
    with psycopg.connect(oracle.dsn.replace("dbname=postgres", "dbname=applications"), autocommit=True) as connection:
        shop = Shop(ORDERS)
        load(connection, shop)
        engine = Engine(Path(tmp_path_factory.mktemp("view")) / "v", read_catalog(connection))
        for table in TABLES:
            rows = [[None if value == r"\N" else value for value in row] for row in shop.rows(table)]
            for start in range(0, len(rows), INSERTED_ROWS):
                values = ", ".join([f"({', '.join(map(literal, row))})" for row in rows[start : start + INSERTED_ROWS]])
                engine.run(f"INSERT INTO {table} VALUES {values}")
        tables = [item for item in engine.catalog.objects.values() if isinstance(item, Table)]
        due = [table for table in tables if engine.statistics.needs_auto_analyze(table)]
        for _ in AutoAnalyze(engine.view, engine.statistics, lambda step: None).analyze(due):
            pass
        yield Sides(connection, engine)
    with psycopg.connect(oracle.dsn, autocommit=True) as setup:
        setup.execute("drop database applications")


def literal(value: object) -> str:
    if value is None:
        return "NULL"
    return str(value) if isinstance(value, int | float) else "'" + str(value).replace("'", "''") + "'"


def written(query: Query) -> str:
    """Return the query text with its parameter values inlined and scaled to the smaller data set."""

    def scaled(value: Value) -> str:
        if isinstance(value, int) and value > 1000:
            value = max(value * ORDERS // 150_000, 1)
        if isinstance(value, str):
            value = value.replace("customer4711@", "customer94@")
        return literal(value)

    values = iter(query.values)
    return re.sub("%s", lambda _: scaled(next(values)), query.text)


def test_schema_and_queries_match_the_load_test(sides: Sides) -> None:
    assert SCHEMA.count("CREATE TABLE") == len(TABLES)
    assert len(QUERIES) == 50
    assert len({query.name for query in QUERIES}) == 50
    assert INDEXES.count("CREATE INDEX") == 8


def theirs(sides: Sides, text: str) -> list[tuple[str | None, ...]]:
    """Return PostgreSQL's result rows in text format."""
    with sides.connection.cursor() as cursor:
        cursor.execute(text.encode(), prepare=False)
        result = cursor.pgresult
        assert result is not None
        return [
            tuple(
                [
                    None if (value := result.get_value(row, place)) is None else value.decode()
                    for place in range(result.nfields)
                ]
            )
            for row in range(result.ntuples)
        ]


@pytest.mark.parametrize("query", QUERIES, ids=lambda query: f"{query.mapper}: {query.name}")
def test_query(sides: Sides, query: Query, monkeypatch: pytest.MonkeyPatch) -> None:
    text = written(query)
    expected = theirs(sides, text)
    ordered = " ORDER BY " in query.text and query.name not in TIED
    for lifted in (False, True):
        reads = Reads(monkeypatch)
        found = sides.engine.run(text, lifted=lifted)
        monkeypatch.undo()
        assert (found.rows if ordered else sorted(found.rows, key=str)) == (
            expected if ordered else sorted(expected, key=str)
        )
        assert reads.rows <= ROWS_READ_MAX[query.name]


def test_column_statistics_match_postgresql(sides: Sides) -> None:
    """The statistics collected by automatic ANALYZE are compared with pg_stats for the same rows."""
    sides.connection.execute("ANALYZE")
    rows = sides.connection.execute(
        "SELECT tablename, attnum, n_distinct, null_frac, avg_width, most_common_vals::text, correlation, reltuples"
        " FROM pg_stats JOIN pg_class ON relname = tablename JOIN pg_attribute ON attrelid = pg_class.oid AND "
        "pg_attribute.attname = pg_stats.attname"
        " WHERE schemaname = 'public'"
    ).fetchall()
    assert len(rows) == 37
    schema = sides.engine.catalog.schema("public")
    assert schema is not None
    for name, attribute, distinct, nulls, _, common, correlation, tuples in rows:
        table = sides.engine.catalog.relation(schema.oid, name)
        assert isinstance(table, Table)
        analysis = sides.engine.statistics.analysis(table)
        if tuples < ANALYZED_ROWS_MIN:
            assert analysis is None
            continue
        assert analysis is not None
        assert analysis.rows == tuples
        ours = analysis.columns[attribute]
        expected, found = [-each * tuples if each < 0 else each for each in (distinct, ours.distinct)]
        assert expected / 1.5 <= found <= expected * 1.5, (name, attribute)
        assert abs(ours.nulls - nulls) < 0.05
        assert abs(ours.correlation - correlation) < 0.1 or expected < 20
        if common is not None and expected < 8:
            values, _ = ours.known_values(table.columns[attribute - 1])
            theirs = common.strip("{}").split(",")
            assert len(values) == len(theirs)


ORDERED = [
    "select o.id, c.id from customer_order o join customer c on c.id = o.customer_id order by o.id limit 7 offset 3",
    (
        "select o.id, c.id from customer_order o left join customer c on c.id = o.customer_id and c.is_active order by "
        "o.id desc limit 40"
    ),
    (
        "select o.id, i.id from customer_order o join order_item i on i.order_id = o.id where o.total > 500 order by "
        "o.id, i.id limit 9"
    ),
    (
        "select o.id, i.id from order_item i right join customer_order o on i.order_id = o.id order by o.id desc, i.id "
        "desc limit 9"
    ),
    "select o.placed_at, o.id, p.sku from order_item i join customer_order o on o.id = i.order_id join product p on "
    "p.id = i.product_id"
    " order by o.placed_at desc, i.id limit 11",
    "select distinct o.customer_id from customer_order o join order_item i on i.order_id = o.id order by 1 limit 5",
    "select distinct o.customer_id from customer_order o order by 1 desc limit 5 offset 2",
    (
        "select customer_id, count(*), sum(total), max(placed_at) from customer_order group by customer_id order by "
        "customer_id limit 6"
    ),
    (
        "select customer_id, status, count(*) from customer_order group by customer_id, status order by customer_id "
        "desc, status limit 17"
    ),
    "select customer_id, count(*) from customer_order group by 1 having count(*) > 12 order by 1 limit 5",
    "select c.id, c.email, count(o.id), count(distinct o.status) from customer c left join customer_order o on "
    "o.customer_id = c.id"
    " and o.total > 900 group by c.id order by c.id desc limit 8",
    "select parent_id, count(*) from category group by parent_id order by parent_id nulls first limit 3",
    "select parent_id, count(*) from category group by parent_id order by parent_id desc limit 3",
    "select parent_id, id from category order by parent_id desc, id desc limit 13",
    "select parent_id, id from category order by parent_id, id limit 95",
    (
        "select c.id from customer c where not exists (select 1 from review r where r.customer_id = c.id and r.rating "
        "> 1) order by c.id limit 4"
    ),
    (
        "select c.id from customer c where c.id in (select customer_id from customer_order where total < 20) order by "
        "c.id desc limit 4"
    ),
    (
        "select o.id from customer_order o, (select max(id) - 100 as high from customer_order) h where o.id < h.high "
        "order by o.id desc limit 3"
    ),
    (
        "select o.id, x.n from customer_order o cross join lateral (select count(*) n from order_item i where "
        "i.order_id = o.id) x order by o.id limit 3"
    ),
    (
        "select * from (select id, customer_id from customer_order order by id desc limit 50) t order by customer_id, "
        "id limit 5"
    ),
    (
        "select o.id from customer_order o where (o.customer_id = 5 and o.total > 10) or (o.customer_id = 5 and "
        "o.status = 'open') order by o.id"
    ),
    "select customer_id, count(*) from customer_order where false group by customer_id order by customer_id limit 5",
    "select id from customer_order order by placed_at desc, id limit 0",
]


@pytest.mark.parametrize("text", ORDERED)
def test_row_order_matches_postgresql(sides: Sides, text: str) -> None:
    """Each query fully determines the order of its result rows, so the order must be identical."""
    expected = theirs(sides, text)
    for lifted in (False, True):
        assert sides.engine.run(text, lifted=lifted).rows == expected


PAGES = [
    "select id from customer_order where (id, customer_id) > (2000, 0) order by id, customer_id limit 20",
    "select id from customer_order where (2000, 1000) >= (id, customer_id) order by id desc limit 20",
    "select id from customer_order where (placed_at, id) < ('2025-01-01', 0) order by placed_at desc, id desc limit 20",
    (
        "select count(*) from (select o.id, count(i.id) from customer_order o left join order_item i on i.order_id = "
        "o.id group by o.id limit 20) t"
    ),
    "select distinct on (id) id, status from customer_order order by id, status limit 10",
    (
        "select o.id, c.id from customer c right join customer_order o on o.customer_id = c.id order by o.id desc "
        "limit 20 offset 40"
    ),
]


@pytest.mark.parametrize("text", PAGES)
def test_a_page_reads_a_small_part_of_its_table(sides: Sides, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = theirs(sides, text)
    for lifted in (False, True):
        reads = Reads(monkeypatch)
        assert sides.engine.run(text, lifted=lifted).rows == expected
        monkeypatch.undo()
        assert 0 < reads.rows < ORDERS / 5


@pytest.mark.parametrize(
    "condition",
    [
        "(id, total) not in (select order_id, nullif(quantity, 3) from order_item)",
        "total in (select quantity * 50 from order_item) or id = 1",
        "status in (select slug from category) or id = 1",
    ],
)
def test_subqueries_of_other_types_are_hashed(sides: Sides, condition: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operators, "quantified_rows", lambda *_: pytest.fail("all rows are compared with all"))
    text = f"select count(*) from customer_order where {condition}"
    assert sides.engine.run(text).rows == theirs(sides, text)


def test_count_star_reflects_own_writes(sides: Sides) -> None:
    """count(*) uses the stored row count until the transaction itself writes."""
    count = "select count(*) from category"
    engine = sides.engine
    assert engine.run(count).rows == [("100",)]
    engine.begin()
    engine.run("insert into category (id, name, slug) values (1000, 'new', 'new')")
    assert engine.run(count).rows == [("101",)]
    engine.run("delete from category where slug in ('new', 'category-100')")
    assert engine.run(count).rows == [("99",)]
    engine.rollback()
    assert engine.run(count).rows == [("100",)]
