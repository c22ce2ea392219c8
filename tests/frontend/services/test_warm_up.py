"""A restarted node plans its recent statements again, without side effects and with the current privileges.

Method: a node runs in this process and is restarted on the same directory, so the tests can see what it plans.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from deploy.server.data_directory import RECENT_STATEMENTS_NAME
from frontend.services.plans import warm_up
from frontend.sql.parser.fingerprint import fingerprint, without_values
from storage.optimizations import ENABLED
from tests.metamorphic import test_switches

pytestmark = pytest.mark.long

SCHEMA = """
create table t (id int primary key, s text, d date); insert into t values (1, 'secret', '2024-01-01');
create role clerk; create schema side; create table side.u (); create table gone ();
grant select on t, side.u to clerk; grant usage on schema side to clerk;
create sequence drawn; create domain checked as int check (nextval('drawn') > 0); create type pair as (a int)
"""
QUERIES = [
    "select id from t where s = 'secret' and d = '2024-01-01' order by 1 /* secret */",
    "select id from t where %s::int is null or s is not null",
    "update t set s = s where id = 1 returning id",
]


@pytest.fixture(autouse=True)
def _always_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(test_switches, "TABLES", "")
    monkeypatch.setattr(warm_up, "IDLE_SHARE", 1000)


@contextmanager
def warmed(directory: Path) -> Iterator[test_switches.TracedNode]:
    with closing(test_switches.TracedNode(str(directory))) as node:
        assert node.node.sql is not None
        asyncio.run_coroutine_threadsafe(node.node.sql.warm_up.finished.wait(), node.loop).result()
        yield node


def are_planned(node: test_switches.TracedNode) -> list[bool]:
    runs = [node.run(sql) for sql in QUERIES]
    assert all(rows == ["(1,)"] for rows, _, _ in runs)
    return ["_Variant.__init__" not in called for _, called, _ in runs]


def test_restarts(tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    file, of_clerk = tmp_path / RECENT_STATEMENTS_NAME, [b"select from t", b"select from side.u"]
    listed = f"select id from t where id in ({', '.join(['%s'] * 9)})".encode(), [1] * 9
    with warmed(tmp_path) as node:
        execute = node.connection.execute
        execute(SCHEMA)
        assert not any(are_planned(node))
        execute("select nextval('drawn') from gone")
        execute("select '(1)'::pair, %s", [1])
        execute(*listed)
        for sql in (b"set role clerk", *of_clerk, b"reset role"):
            execute(sql)
        execute("revoke all on t from clerk; revoke all on schema side from clerk; drop table gone")
        execute("drop type pair; create type pair as (a checked)")
    assert b"secret" not in file.read_bytes()
    with warmed(tmp_path):
        pass  # A process without clients passes the statements on.
    with warmed(tmp_path) as node:
        assert node.node.services is not None
        cached = node.node.services.planner.prepared_plans.entries
        before = dict(cached)
        assert all(are_planned(node))
        assert (node.connection.execute(*listed).fetchall(), cached) == ([(1,)], before)
        assert node.connection.execute("select nextval('drawn')").fetchall() == [(1,)]
        node.connection.execute("set role clerk")
        for sql in of_clerk:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                node.connection.execute(sql)
    assert "internal error" not in caplog.text

    content = file.read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(ENABLED, "plan_warm_up", False)
        with warmed(tmp_path) as node:
            assert not any(are_planned(node))
    assert not file.exists()

    file.write_bytes(content.replace(b"update", b"upd@te"))
    with warmed(tmp_path) as node:
        assert not any(are_planned(node))
    assert "the checksum is wrong" in caplog.text

    with warmed(tmp_path) as node:
        assert all(are_planned(node))
        assert node.node.sql is not None
        asyncio.run_coroutine_threadsafe(node.node.sql.erase(1), node.loop).result()
    assert not file.exists()


def test_the_file_has_no_value_that_the_log_redacts(tmp_path: Path) -> None:
    values = [
        "'7654321'", "E'7654321'", "$$7654321$$", "7654321", ".7654321", "0x7654321", "interval '7654321' day",
        "null /* 7654321 */", "null /* /* 7654321 */ */", "1 in (1, 2, 3, 4, 5, 6, 7, 7654321)",
    ]  # fmt: skip
    listed = ", ".join([f"${number}" for number in range(1, 10)])
    with warmed(tmp_path) as node, node.connection.transaction():
        client = node.connection.pgconn
        for value in [*values, *values, "true"]:
            for start in ("", "declare c cursor for "):
                sql = f"{start}select {value} as password"
                for end, count in (("", None), ("", 0), (", $1", 1), (f" where pi() in ({listed})", 9)):
                    text = (sql + end).encode()
                    result = client.exec_(text) if count is None else client.exec_params(text, [b"7654321"] * count)
                    assert not result.error_message
                    client.exec_(b"close all")
    content = (tmp_path / RECENT_STATEMENTS_NAME).read_bytes()
    assert b"7654321" not in content
    assert b"select '' as password" in content
    assert b"select true as password, $1" in content


def test_only_the_kept_literals_have_their_values() -> None:
    text = """select "a7", 'x''7', 7.7, 77777777777 from t where a in (7, -7, 7, 7, 7, 7, 7, 7) order by 2 -- 7"""
    blank = without_values(text, [4])
    assert blank == """select "a7", '', 1.0, 4294967296 from t where a in (1, -1, 1, 1, 1, 1, 1, 1) order by 2"""
    assert fingerprint(blank)[0] == fingerprint(text)[0]
