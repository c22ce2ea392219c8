"""sys.journal (the history of row changes) and sys.conflicts (failed transactions and their winners).

Goal: the rows match what the statements did, for any query, whether it runs in the node or in a forked worker.
Pushed-down conditions save work without changing the result. A role sees no data that it lacks the privileges to read.

Method: the tests use real nodes, one of which offloads its statements to forked workers. Each filtered result is
compared with the same conditions applied to a copy of all rows.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import psycopg
import pytest
from psycopg import errors

from frontend.access.privileges import Principal
from frontend.evaluation.context import Context
from frontend.evaluation.system_information import JournalColumn, JournalRange
from frontend.stream.journal_table import JournalScan
from journal.log.lookup import some_records
from journal.proposals.transaction_ids import LEASED_NODES
from storage.catalog.catalog import Catalog
from storage.catalog.objects import BOOTSTRAP_ROLE_OID
from tests.frontend.stream.test_decoder import Journal
from tests.server import Server
from tests.tiers import SCALE_OUT, needs_full_node

Connection = psycopg.Connection[Any]

CHANGES = """
create table accounts (id int primary key, owner text, balance numeric(10,2), secret text)
create table plain (a int, b timestamptz)
insert into accounts values (1, 'alice', 10.50, 's1'), (2, 'bob', 20, 's2')
insert into plain values (1, '2026-01-31 12:00Z')
update accounts set balance = balance - 1 where id = 1
update accounts set id = 3 where id = 2
begin; delete from accounts where id = 3; insert into plain values (2, null); commit
alter table accounts rename column owner to holder
insert into accounts values (4, 'carol', 0, 's4')
alter table accounts rename to customers
update customers set holder = 'Carol' where id = 4
truncate plain
create table gone (x int)
insert into gone values (1)
drop table gone
insert into plain select g from generate_series(1, 3000) g
insert into customers select g, 'many' from generate_series(100, 200) g
"""


def run(connection: Connection, statements: str) -> None:
    for statement in statements.strip().splitlines():
        connection.execute(statement.encode())


def rows(connection: Connection, sql: str, *parameters: object) -> list[tuple[Any, ...]]:
    return connection.execute(sql.encode(), parameters or None).fetchall()


@pytest.fixture(scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["here", "offloaded"])
def node(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(slice_ms_max=request.param) as server:
        with server.connect() as connection:
            connection.execute('set boreal.metadata = \'{"why": "test"}\'')
            connection.execute("set application_name = 'bank'")
            run(connection, CHANGES)
        yield server


@pytest.fixture
def connection(node: Server) -> Iterator[Connection]:
    with node.connect() as connection:
        yield connection


def test_changes_show_historical_names_and_row_images(connection: Connection) -> None:
    """Each change has the table and column names of its commit time, and the row before and after."""
    found = rows(
        connection,
        'select "table", operation, key, before, after from sys.journal '
        "where \"table\" in ('accounts', 'customers') and (key ->> 'id')::int < 100 order by position, lsn",
    )
    alice = {"id": 1, "owner": "alice", "balance": 10.5, "secret": "s1"}
    bob = {"id": 2, "owner": "bob", "balance": 20, "secret": "s2"}
    carol = {"id": 4, "holder": "carol", "balance": 0, "secret": "s4"}
    assert found == [
        ("accounts", "insert", {"id": 1}, None, alice),
        ("accounts", "insert", {"id": 2}, None, bob),
        ("accounts", "update", {"id": 1}, alice, alice | {"balance": 9.5}),
        ("accounts", "delete", {"id": 2}, bob, None),
        ("accounts", "insert", {"id": 3}, None, bob | {"id": 3}),
        ("accounts", "delete", {"id": 3}, bob | {"id": 3}, None),
        ("accounts", "insert", {"id": 4}, None, carol),
        ("customers", "update", {"id": 4}, carol, carol | {"holder": "Carol"}),
    ]


def test_changes_record_user_application_and_metadata(connection: Connection) -> None:
    found = rows(connection, "select distinct username, application, metadata, node, schema from sys.journal")
    assert found == [("postgres", "bank", {"why": "test"}, LEASED_NODES[0] if SCALE_OUT else 1, "public")]
    txid = rows(connection, "select txid from sys.journal order by position desc limit 1")[0][0]
    assert rows(connection, "select sys.transaction_status(%s)", txid) == [("committed",)]


def test_truncate_and_dropped_tables_are_shown(connection: Connection) -> None:
    assert rows(connection, "select key, before, after from sys.journal where operation = 'truncate'") == [
        (None, None, None)
    ]
    assert rows(connection, "select after from sys.journal where \"table\" = 'gone'") == [({"x": 1},)]


CONDITIONS = (
    "position > {0}",
    "position between {0} and {1}",
    "{1} >= position",
    "position = {0}",
    "position in ({0}, {1}, null)",
    "position = any(array[{0}, {1}]::bigint[])",
    "position > null",
    "committed_at > (select at from commits where position = {0})",
    "committed_at <= (select at from commits where position = {0})",
    "lsn >= (select lsn from commits where position = {0})",
    "lsn < (select lsn from commits where position = {1})",
    "\"table\" = 'plain'",
    "\"table\" in ('accounts', 'customers')",
    "\"table\" = 'nothing'",
    "schema = 'public'",
    "schema <> 'public'",
    "operation = 'insert'",
)


def test_pushed_down_conditions_do_not_change_results(connection: Connection) -> None:
    """The results are compared with the same conditions on an ordinary table that holds all rows."""
    connection.execute("drop table if exists everything, commits")
    connection.execute(
        'create table everything as select position, lsn, committed_at, schema, "table", operation, key from '
        "sys.journal"
    )
    connection.execute(
        "create table commits as select position, min(committed_at) as at, min(lsn) as lsn from everything group by "
        "position"
    )
    last = rows(connection, "select max(position) from commits")[0][0]
    draw = random.Random(7)
    for _ in range(40):
        low, high = sorted([draw.randint(1, last), draw.randint(1, last)])
        chosen = " and ".join(draw.sample(CONDITIONS, draw.randint(1, 3))).format(low, high)
        counted = (
            f"select count(*), min(lsn), max(lsn), count(key), max(key ->> 'id') from {{}} where position <= {last} "
            f"and {chosen}"
        )
        assert rows(connection, counted.format("sys.journal")) == rows(connection, counted.format("everything")), chosen
        latest = f"select position from {{}} where position <= {last} and {chosen} order by position desc limit 3"
        assert rows(connection, latest.format("sys.journal")) == rows(connection, latest.format("everything")), chosen
    connection.execute("drop table everything, commits")


def test_journal_table_is_read_at_the_transaction_snapshot(node: Server, connection: Connection) -> None:
    position = rows(connection, "select max(position) from sys.journal")[0][0]
    assert (
        rows(connection, f"select max(position) from sys.journal as of position {position - 2}")[0][0] <= position - 2
    )
    with node.connect() as other:
        connection.execute("begin isolation level repeatable read")
        before = rows(connection, "select count(*), max(position) from sys.journal")
        other.execute("update customers set secret = 'later' where id = 1")
        assert rows(connection, "select count(*), max(position) from sys.journal") == before
        connection.execute("commit")
        assert rows(connection, "select max(position) from sys.journal")[0][0] > before[0][1]


def test_long_journal_scan_can_be_canceled(connection: Connection) -> None:
    connection.execute("set statement_timeout = 300")
    with pytest.raises(errors.QueryCanceled):
        connection.execute("select count(*) from sys.journal a, sys.journal b, sys.journal c where a.after = b.after")


def test_privileges_restrict_visible_tables_and_columns(node: Server, connection: Connection) -> None:
    """Columns that a role may not SELECT are omitted, and so are tables of which it may not read all rows."""
    run(
        connection,
        """
        create role auditor login
        create role read_all login in role pg_read_all_data, pg_read_all_history
        create table secured (id int primary key)
        alter table secured enable row level security
        grant select, history on secured to auditor
        insert into secured values (1)
        """,
    )
    connection.execute("set role auditor")
    assert rows(connection, "select count(*) from sys.journal") == [(0,)]
    connection.execute("reset role")
    connection.execute("grant select (id, holder), history on customers to auditor")
    connection.execute("set role auditor")
    assert rows(connection, 'select distinct "table" from sys.journal order by 1') == [("accounts",), ("customers",)]
    assert rows(
        connection,
        (
            "select key, before, after from sys.journal where \"table\" = 'customers' and operation = 'update' order "
            "by position limit 1"
        ),
    ) == [({"id": 4}, {"id": 4, "holder": "carol"}, {"id": 4, "holder": "Carol"})]
    connection.execute("reset role")
    connection.execute("revoke select (id) on customers from auditor")
    connection.execute("set role auditor")
    assert rows(
        connection,
        (
            "select key, after from sys.journal where \"table\" = 'customers' and operation = 'update' order by "
            "position limit 1"
        ),
    ) == [(None, {"holder": "Carol"})]
    connection.execute("reset role")
    connection.execute("set role read_all")
    tables = {name for (name,) in rows(connection, 'select distinct "table" from sys.journal')}
    assert {"accounts", "customers", "plain"} <= tables
    assert not tables & {"gone", "secured"}
    connection.execute("reset role")
    run(connection, "drop table secured\ndrop owned by auditor, read_all\ndrop role auditor, read_all")


def test_conflicts(node: Server, connection: Connection) -> None:
    connection.execute("create table hot (id int primary key, n int)")
    connection.execute("insert into hot values (1, 0)")
    connection.execute("create role watcher in role pg_monitor")
    connection.execute("create role outsider")
    with node.connect(application_name="slow") as loser, node.connect(application_name="fast") as winner:
        loser.execute("begin isolation level repeatable read")
        txid = rows(loser, "select txid_current()")[0][0]
        loser.execute("update hot set n = 1")
        winner.execute("update hot set n = 2")
        with pytest.raises(errors.SerializationFailure):
            loser.execute("commit")
        won = rows(winner, "select max(txid) from sys.journal where \"table\" = 'hot' and operation = 'update'")[0][0]
    query = (
        'select kind, isolation, "table", key, txid, username, application, winner_txid, winner_username, '
        "winner_application from sys.conflicts where txid = %s"
    )
    expected = ("row", "repeatable read", "hot", {"id": 1}, txid, "postgres", "slow", won, "postgres", "fast")
    assert rows(connection, query, txid) == [expected]
    connection.execute("set role watcher")
    assert rows(connection, query, txid) == [(*expected[:3], None, *expected[4:])]
    connection.execute("set role outsider")
    assert rows(connection, query, txid) == []
    connection.execute("reset role")
    run(connection, "drop table hot\ndrop role watcher\ndrop role outsider")


def test_the_oldest_position(connection: Connection) -> None:
    assert rows(connection, "select sys.oldest_position()") == [(1,)]


def test_large_transactions(connection: Connection) -> None:
    """Large transactions are split into parts, and only the first part carries the new table's definition."""
    connection.execute("create table big as select g as n from generate_series(1, 12000) g")
    wanted = "from sys.journal where \"table\" = 'big'"
    assert rows(connection, f"select count(*), sum((after ->> 'n')::int) {wanted}") == [(12000, 72_006_000)]
    assert rows(connection, f"select count(distinct lsn) {wanted}") == [(12000,)]
    latest = f"select after {wanted} order by position desc limit 1"
    assert rows(connection, latest) == [({"n": 1},)]


class _Superuser:
    """A minimal evaluation context with a superuser's settings and privileges."""

    time_zone = "UTC"
    extra_float_digits = 1

    def __init__(self, catalog: Catalog) -> None:
        self.catalog = catalog
        self.principal = Principal(catalog, BOOTSTRAP_ROLE_OID)


def _changes_after_garbage_collection(directory: Path, changes: str) -> list[tuple[Any, ...]]:
    """Return (operation, key, before) for each change to `customers` after old versions are garbage-collected."""
    server = Server(directory)
    server.start()
    with server.connect() as connection:
        run(connection, changes)
    server.stop()
    journal = Journal(server.data)
    try:
        last = journal.log.commit_ts
        while journal.view.collect(last - 1):
            pass
        assert journal.view.horizon > 0
        everything = (0, 2**64)
        wanted = JournalRange(everything, everything, everything, None, frozenset({"customers"}))
        history = JournalScan(
            journal.view,
            lambda position, place: some_records(journal.log, position, place),
            cast(Context, _Superuser(journal.view.catalogs.first)),
            wanted,
            frozenset(JournalColumn),
        )
        batches = history.batches(1, journal.log.position, is_reversed=False)
        found = [row for batch in batches for row in batch]
        return [(row[JournalColumn.OPERATION], row[JournalColumn.KEY], row[JournalColumn.BEFORE]) for row in found]
    finally:
        journal.close()


LATE_KEY = """
create table customers (region text, id int, note text)
insert into customers select 'r', g from generate_series(1, 6) g
alter table customers add primary key (region, id)
update customers set id = 10 where id = 1
begin; update customers set note = 'x' where id = 3; insert into customers values ('r', 7); \
delete from customers where id in (2, 3, 7); commit
begin; delete from customers where id = 4; insert into customers values ('r', 4); commit
insert into customers values ('r', 11)
"""


@pytest.mark.long
@needs_full_node("it decodes the data directory of a full node")
def test_deletes_report_a_primary_key_that_was_added_later(tmp_path: Path) -> None:
    """Such rows are not stored under their primary key, so the key is taken from elsewhere in the event."""
    told = [
        (operation, json.loads(key)["id"])
        for operation, key, _ in _changes_after_garbage_collection(tmp_path, LATE_KEY)
        if key is not None
    ]
    assert told[-7:] == [
        ("delete", 1), ("insert", 10), ("delete", 2), ("delete", 3), ("delete", 4), ("insert", 4), ("insert", 11),
    ]  # fmt: skip


@needs_full_node("it decodes the data directory of a full node")
def test_changes_are_reported_after_old_versions_are_collected(tmp_path: Path) -> None:
    """The event log may outlive old row versions. The changes are then still reported, but without before-images."""
    told = _changes_after_garbage_collection(tmp_path, CHANGES)
    assert told[:8] == [
        ("insert", '{"id": 1}', None),
        ("insert", '{"id": 2}', None),
        ("update", '{"id": 1}', None),
        ("delete", '{"id": 2}', None),
        ("insert", '{"id": 3}', None),
        ("delete", '{"id": 3}', None),
        ("insert", '{"id": 4}', None),
        ("update", '{"id": 4}', None),
    ]


def test_json_that_jsonb_refuses_is_shown_as_a_string(connection: Connection) -> None:
    connection.execute(r"""create table odd_json (j json); insert into odd_json values ('["\u0000"]')""")
    assert rows(
        connection, """select after from sys.journal where "table" = 'odd_json' and operation = 'insert'"""
    ) == [({"j": r'["\u0000"]'},)]
    connection.execute("drop table odd_json")
