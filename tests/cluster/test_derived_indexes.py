"""Indexes that the storage views derive from their own rows, on real nodes with tiny thresholds.

`boreal data verify` is the oracle: it computes every entry with the gateway's own code, and compares the storage view
with a replay. The event log shows whether an index was derived, or its entries were sent.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress

import psycopg
import pytest

from deploy.server.admin.api import fetch_range_locations
from deploy.server.backup.verify_cluster import verify_cluster
from journal.event import FIRST_TABLE, WriteKind
from journal.log.event_log import EventLog
from journal.runtime.host import real_environment
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.slow, pytest.mark.long]

TABLE = """
create type mood as enum ('sad', 'fine', 'happy'); create domain code as varchar(9);
create table t (id int, gone int, n numeric, s text, c char(4), f float8, at timestamptz, u uuid, m mood, d code,
    r int4range, a int[], i interval, j jsonb);
insert into t select g, g, g % 70 * 0.25, nullif('s' || g * 7 % 400, 's0'), 'c' || g % 5, nullif(g % 9, 0) - 4.5,
    '2026-01-01'::timestamptz + g * interval '1 hour', md5(g::text)::uuid, (enum_range(null::mood))[g % 4],
    'd' || g % 11, int4range(g % 3, g % 7 + 2), array[g % 2, null], g % 48 * interval '1 hour', to_jsonb(g)
from generate_series(1, 400) g;
alter table t drop gone, add later int default 7;
update t set later = id where id % 3 = 0; delete from t where id % 50 = 1;
update t set n = 1e131071 * (id - 3) where id in (2, 4)
"""
DERIVED = (
    "alter table t add primary key (id)",
    "alter table t add unique (s)",
    "create unique index on t (u, f) nulls not distinct",
    "create index on t (n desc, f nulls first, c, s desc nulls last) include (at)",
    "create index on t (later, m, d, at)",
    "create index on t (r, a, i, r)",
    "create index on t using hash (d)",
)
SENT = (
    "create index on t (lower(s))",
    "create index on t (n) where f > 0",
    'create index on t (s collate "en-x-icu")',
    "create index on t (j)",
    "create index on t using gin (a)",
    "alter table t add unique (at) deferrable",
    "begin; create index on t (c); commit",
)


def tiny(node: Server) -> Server:
    node.module = "tests.tiny_thresholds"
    return node


def derived_count(node: Server) -> int:
    """Count the derived indexes in a stopped node's event log, and check that their events have no entries."""
    kinds: defaultdict[int, set[int]] = defaultdict(set)
    with closing(EventLog(real_environment().disk, str(node.data / "journal" / "events"), segment_bytes=0)) as log:
        for event in log.read(1):
            kinds[event.position].update([kind for key, _, kind in event.writes if key >= FIRST_TABLE])
    derived = [each for each in kinds.values() if WriteKind.DERIVE in each]
    assert all(len(each) == 1 for each in derived)
    return len(derived)


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.05)


def test_plain_indexes_are_derived_and_others_are_sent() -> None:
    with tiny(Server(roles="journal,storage,frontend")) as node:
        with node.connect() as connection:
            connection.execute(TABLE)
            for sql, error in (
                ("create unique index on t (c)", r"Key \(c\)=\(c0  \) is duplicated"),
                ("create unique index on t (m) nulls not distinct", "is duplicated"),
                ("alter table t add primary key (s)", 'column "s" of relation "t" contains null values'),
            ):
                with pytest.raises(psycopg.IntegrityError, match=error):
                    connection.execute(sql)
            for sql in DERIVED + SENT:
                connection.execute(sql, binary=sql in DERIVED[::2])  # binary results need the extended protocol
            with connection.pipeline():  # one transaction, which reads its own index
                connection.execute("create unique index on t (at, id)")
                found = connection.execute("select id from t where at = '2026-01-01 02:00'")
            assert found.fetchall() == [(2,)]
            with pytest.raises(psycopg.errors.UniqueViolation):
                connection.execute("insert into t (id, s) values (1000, 's14')")
            connection.execute("update t set s = s || 'x', n = n + 1, later = 0 where id % 5 = 0")
        node.kill()
        node.start()
        assert node.stop() == 0
        assert node.verify()["ok"]
        assert derived_count(node) == len(DERIVED)


def test_builds_that_are_canceled_or_meet_writers_leave_right_indexes() -> None:
    with tiny(Server(roles="journal,storage,frontend")) as node:
        with node.connect() as builder, node.connect() as writer:
            builder.execute("create table t as select g as id, g as a from generate_series(1, 1500) g")
            is_done = threading.Event()

            def disturb() -> None:
                for number in range(1, 16):
                    time.sleep(0.004 * number)
                    writer.execute("update t set a = -a where id = %s", [number]) if number % 3 else builder.cancel()
                is_done.set()

            thread = threading.Thread(target=disturb)
            thread.start()
            while not is_done.is_set():
                with suppress(psycopg.errors.QueryCanceled, psycopg.errors.SerializationFailure):
                    builder.execute("create unique index on t (a)")
            thread.join()
            writer.execute("create index on t (a)")
        assert node.stop() == 0
        assert node.verify()["ok"]
        assert derived_count(node) > 0


def test_members_and_a_later_replay_of_ranges_derive_the_same_entries() -> None:
    settings = {"member_roles": "journal,storage,frontend", "range_bytes_max": "150000", "locale": "C"}
    with ScaleOut(members=3, storage_nodes=0, gateways=0, **settings) as cluster:
        first, second, third = cluster.members
        with first.connect() as connection:
            connection.execute("create table t as select g as id, g % 97 as a from generate_series(1, 10000) g")
        for node, sql in ((second, "alter table t add primary key (id)"), (third, "create index on t (a)")):
            with node.connect() as connection:
                connection.execute(sql)

        def is_split() -> bool:
            ranges = fetch_range_locations(first.data).ranges
            return any(each.low[4:6] > bytes(2) for each in ranges) and all(each.replicas for each in ranges)

        cluster.new_storage_node().start()
        until(is_split)
        with first.connect() as connection:
            connection.execute("create index on t (a, id)")  # Its entries are sent, because a range lacks the rows.
        report = verify_cluster(first.data, None, checks_tables=True)
        assert report.ok, report.problems
        assert all(line.endswith("equal to a replay of the journal") for line in report.passed)
        assert cluster.stop() == 0
        assert (derived_count(first), first.verify()["ok"]) == (2, True)
