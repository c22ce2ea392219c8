"""CREATE INDEX and ADD PRIMARY KEY on real nodes, with enough rows for ingested files.

Method: after concurrent writes and after a kill, an index must give the same rows as a scan, and `boreal data verify`
must find the storage view equal to a replay. `make fuzz` has enough rows for bulk transactions, and also builds through
a stateless gateway, for a storage node and a member with all tables.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from journal.settings import BULK_KEYS_MAX_DEFAULT
from tests.server import ScaleOut, Server
from tests.tiers import FUZZ, needs_full_node

ROWS = BULK_KEYS_MAX_DEFAULT + 1000 if FUZZ else 25_000
TABLE = f"""
create table t (id int, name text);
insert into t select i, 'customer ' || i * 7919 % 1000003 from generate_series(1, {ROWS}) i
"""


def assert_index_is_complete(server: Server, column: str) -> None:
    with server.connect() as connection:
        expected = sorted(connection.execute(f"select {column}, id from t".encode()).fetchall())
        query = f"select {column}, id from t where {column} > %s order by {column} limit 500"
        found: list[tuple[object, ...]] = []
        after: object = "" if column == "name" else -ROWS
        assert "Index" in str(connection.execute(f"explain {query}".encode(), [after]).fetchall())
        while page := connection.execute(query.encode(), [after]).fetchall():
            found += page
            after = page[-1][0]
        assert found == expected


def build_with_a_writer(builder: Server, writer: Server) -> None:
    """Build the indexes of `TABLE`, while another session changes its rows."""

    def write() -> None:
        with writer.connect() as connection:
            for number in range(1, 10):
                with suppress(psycopg.errors.SerializationFailure):
                    connection.execute("insert into t values (%s, %s)", (-number, f"new {number}"))
                time.sleep(0.05)

    with builder.connect() as connection, ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        for sql in ("create index on t (name)", "alter table t add primary key (id)"):
            try:
                connection.execute(sql.encode())
            except psycopg.errors.SerializationFailure:
                writing.result()
                connection.execute(sql.encode())
        writing.result()
        with pytest.raises(psycopg.errors.UniqueViolation, match=r"=\(1\) is duplicated"):
            connection.execute(f"create unique index on t (mod(id, {ROWS - 1})) where id > 0".encode())
        with pytest.raises(psycopg.errors.UniqueViolation):
            connection.execute(f"insert into t values ({ROWS}, '')".encode())


@pytest.mark.fuzz
@needs_full_node("the test looks into the storage view's directory")
def test_builds_survive_writers_and_a_kill(tmp_path: Path) -> None:
    with Server(tmp_path) as server:
        with server.connect() as connection:
            connection.execute(TABLE)
        with server.connect() as connection, ThreadPoolExecutor(1) as pool:
            building = pool.submit(connection.execute, "create index killed on t (name, upper(name))")
            while not (building.done() or any(server.data.glob("**/[0-9]*.load"))):
                time.sleep(0.002)
            server.kill()
            is_acknowledged = building.exception() is None
        server.start()
        with server.connect() as connection:
            exists = connection.execute("select to_regclass('killed') is not null").fetchone() == (True,)
            assert exists or not is_acknowledged
            if exists:
                assert_index_is_complete(server, "name")
                connection.execute("drop index killed")
        build_with_a_writer(server, server)
        assert_index_is_complete(server, "name")
        assert_index_is_complete(server, "id")
        assert server.stop() == 0
        report = server.verify()
        assert report["ok"], report


@pytest.mark.fuzz
@pytest.mark.release
def test_every_node_gets_the_index(tmp_path: Path) -> None:
    with ScaleOut(tmp_path, storage_nodes=1, member_roles="journal,storage,frontend") as cluster:
        member, gateway = cluster.members[0], cluster.gateways[0]
        with member.connect() as connection:
            connection.execute(TABLE)
        build_with_a_writer(gateway, member)
        for server in (member, gateway):
            assert_index_is_complete(server, "name")
            assert_index_is_complete(server, "id")
        assert cluster.stop() == 0
        for server in (member, *cluster.storage_nodes):
            report = server.verify()
            assert report["ok"], report
