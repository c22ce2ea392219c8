"""pg_stat_activity, signals and connection limits cover the sessions of all nodes of a region.

Method: three members of one region run as real processes. Sessions on one node observe, signal and compete with those
on another. The expected results are PostgreSQL's for sessions of one server. The last tests kill and pause a node.
"""

from __future__ import annotations

import base64
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from psycopg import errors

from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.session.system.activity import TEXT_CHARACTERS_MAX
from frontend.wire.cancellation import NODE_SHIFT
from tests.region import gateway_region, region
from tests.server import Server

pytestmark = [pytest.mark.xdist_group("region_activity"), pytest.mark.timeout(300)]

Connection = psycopg.Connection[tuple[Any, ...]]

IN_WORKER = " " * TEXT_HERE_MAX
"""A prefix that makes a statement run in a forked worker."""


@pytest.fixture(
    scope="module",
    params=[region, pytest.param(gateway_region, marks=pytest.mark.release)],
    ids=["members", "gateways"],
)
def nodes(request: pytest.FixtureRequest) -> Iterator[list[Server]]:
    with request.param() as started:
        with started[0].connect() as connection:
            connection.execute(
                "CREATE ROLE alice LOGIN; CREATE ROLE bob LOGIN; CREATE ROLE few LOGIN CONNECTION LIMIT 3;"
                "CREATE ROLE signaler LOGIN IN ROLE pg_signal_backend"
            )
            connection.execute("CREATE DATABASE small CONNECTION LIMIT 3")
        yield started


def rows(connection: Connection, sql: str) -> list[tuple[Any, ...]]:
    return connection.execute(sql.encode()).fetchall()


def warnings_of(connection: Connection) -> list[str | None]:
    """Return a list to which the connection's notices are appended."""
    found: list[str | None] = []
    connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
    return found


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def try_login(node: Server, **options: str) -> Connection | str:
    """Return the connection, or the text of the refusal."""
    try:
        return node.connect(**options)
    except psycopg.OperationalError as error:
        return str(error)


def wait_until_gone(node: Server, condition: str) -> None:
    with node.connect() as observer:
        until(lambda: not rows(observer, f"SELECT FROM pg_stat_activity WHERE {condition}"))


def test_every_kind_of_statement_sees_the_sessions_of_other_nodes(nodes: list[Server]) -> None:
    with nodes[0].connect() as here, nodes[1].connect(application_name="far") as there:
        pid, warnings = there.info.backend_pid, warnings_of(here)
        there.execute("BEGIN")
        there.execute("SELECT 'é'")
        query = "SELECT pid, state, query FROM pg_stat_activity WHERE application_name = 'far'"
        expected = [(pid, "idle in transaction", "SELECT 'é'")]
        assert rows(here, query) == rows(here, IN_WORKER + query) == expected
        assert here.execute(f"{query} AND pid = %s".encode(), (pid,), prepare=True).fetchall() == expected
        with here.cursor().copy(f"COPY ({query}) TO STDOUT".encode()) as copy:
            assert [row[0] for row in copy.rows()] == [str(pid)]
        with here.transaction():
            here.execute(f"CREATE TEMP TABLE seen AS {query}; DECLARE held CURSOR WITH HOLD FOR {query}".encode())
            here.execute(f"DECLARE plain CURSOR FOR {query}".encode())
            assert rows(here, "TABLE seen") == rows(here, "FETCH ALL plain") == expected
        assert rows(here, "FETCH ALL held") == expected
        there.execute(f"SELECT '{'x' * 5000}'".encode())
        assert len(rows(here, query)[0][2]) == TEXT_CHARACTERS_MAX
        where = f"SELECT node, node_name, ssl FROM sys.sessions JOIN pg_stat_ssl USING (pid) WHERE pid = {pid}"
        assert rows(here, where) == [
            (int(nodes[1].settings.get("node_id", pid >> NODE_SHIFT)), nodes[1].settings["node_name"], False)
        ]
        assert not warnings


def test_backends_are_counted_and_dropping_a_database_finds_them(nodes: list[Server]) -> None:
    with nodes[0].connect() as here:
        here.execute("CREATE DATABASE used")
        with nodes[1].connect(dbname="used") as second, nodes[2].connect(dbname="used"):
            ((oid, count),) = rows(here, "SELECT datid, numbackends FROM pg_stat_database WHERE datname = 'used'")
            assert count == 2
            assert rows(here, f"SELECT pg_stat_get_db_numbackends({oid})") == [(2,)]
            with pytest.raises(errors.ObjectInUse) as refused:
                here.execute("DROP DATABASE used")
            assert refused.value.diag.message_detail == "There are 2 other sessions using the database."
            here.execute("DROP DATABASE used WITH (FORCE)")
            with pytest.raises(errors.AdminShutdown):
                second.execute("SELECT 1")


def test_privileges_apply_to_the_sessions_of_other_nodes(nodes: list[Server]) -> None:
    with ExitStack() as stack:
        target, superuser = [stack.enter_context(nodes[1].connect(user=name)) for name in ("alice", "postgres")]
        alice, bob, signaler = [
            stack.enter_context(nodes[0].connect(user=name)) for name in ("alice", "bob", "signaler")
        ]
        pid = target.info.backend_pid
        target.execute("SELECT 'secret'")
        shown = f"SELECT usename, state, query FROM pg_stat_activity WHERE pid = {pid}"
        assert rows(alice, shown) == [("alice", "idle", "SELECT 'secret'")]
        assert rows(bob, shown) == rows(bob, IN_WORKER + shown) == [("alice", None, "<insufficient privilege>")]
        for function in ("pg_cancel_backend", "pg_terminate_backend"):
            for caller, victim in ((bob, target), (signaler, superuser)):
                with pytest.raises(errors.InsufficientPrivilege):
                    rows(caller, f"SELECT {function}({victim.info.backend_pid})")
                victim.execute("SELECT 1")
        assert rows(alice, f"SELECT pg_cancel_backend({pid})") == [(True,)]
        assert rows(signaler, f"SELECT pg_terminate_backend({pid}, 60000)") == [(True,)]


@pytest.mark.parametrize("prefix", ["", IN_WORKER], ids=["node", "worker"])
def test_cancel_and_terminate_reach_other_nodes(nodes: list[Server], prefix: str) -> None:
    with ThreadPoolExecutor(1) as pool, nodes[0].connect() as here, nodes[2].connect() as there:
        pid, warnings = there.info.backend_pid, warnings_of(here)
        sleeping = pool.submit(there.execute, "SELECT pg_sleep(200)")
        until(lambda: rows(here, f"SELECT FROM pg_stat_activity WHERE pid = {pid} AND state = 'active'"))
        assert rows(here, f"{prefix}SELECT pg_cancel_backend({pid})") == [(True,)]
        assert isinstance(sleeping.exception(), errors.QueryCanceled)
        assert rows(here, f"{prefix}SELECT pg_terminate_backend({pid}, 60000)") == [(True,)]
        assert not rows(here, f"SELECT FROM pg_stat_activity WHERE pid = {pid}")
        with pytest.raises(errors.AdminShutdown):
            there.execute("SELECT 1")
        unknown = f"{prefix}SELECT pg_cancel_backend({pid}), pg_terminate_backend(-1)"
        assert rows(here, unknown) == [(False, False)]
        assert warnings == [f"PID {number} is not a PostgreSQL backend process" for number in (pid, -1)]


@pytest.mark.parametrize(
    ("options", "message"),
    [({"user": "few"}, 'role "few"'), ({"user": "alice", "dbname": "small"}, 'database "small"')],
)
def test_racing_logins_fill_a_limit_exactly(nodes: list[Server], options: dict[str, str], message: str) -> None:
    for _ in range(5):
        with ThreadPoolExecutor(9) as pool:
            results = list(pool.map(lambda node: try_login(node, **options), nodes * 3))
        admitted = [result for result in results if not isinstance(result, str)]
        assert len(admitted) == 3
        assert all(f"too many connections for {message}" in result for result in results if isinstance(result, str))
        nodes[0].connect(dbname="small").close()  # superusers are exempt
        for connection in admitted:
            connection.close()
        wait_until_gone(nodes[0], "usename = 'few' OR datname = 'small'")


def test_streams_are_listed_and_limited_across_nodes(nodes: list[Server]) -> None:
    def follow(node: Server) -> Any:
        headers = {"Authorization": "Basic " + base64.b64encode(b"few:").decode()}
        url = f"http://127.0.0.1:{node.http_port}/v1/stream"
        return urllib.request.urlopen(urllib.request.Request(url, headers=headers))

    with nodes[0].connect() as here, nodes[0].connect(user="few"), follow(nodes[1]), follow(nodes[2]):
        with pytest.raises(urllib.error.HTTPError) as refused:
            follow(nodes[1])
        with refused.value as response:
            assert b"53300" in response.read()
        ended = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_replication WHERE usename = 'few'"
        assert rows(here, ended) == [(True,), (True,)]
    wait_until_gone(nodes[0], "usename = 'few'")


def _warning_about(node: Server) -> str:
    return f'node "{node.settings["node_name"]}" did not answer'


def test_a_dead_node_causes_a_warning_and_its_sessions_stop_counting(nodes: list[Server]) -> None:
    lost = nodes[2]
    listed = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'few' AND pg_blocking_pids(pid) = '{}'"
    with ExitStack() as stack:
        here = stack.enter_context(nodes[0].connect())
        warnings = warnings_of(here)
        held = [stack.enter_context(node.connect(user="few")) for node in (nodes[1], lost, lost)]
        pid = held[1].info.backend_pid
        assert isinstance(try_login(nodes[0], user="few"), str)
        assert rows(here, listed) == [(3,)]
        lost.kill()
        assert rows(here, listed) == rows(here, IN_WORKER + listed) == [(1,)]
        assert rows(here, f"SELECT pg_terminate_backend({pid})") == [(False,)]
        assert warnings == [_warning_about(lost)] * 3 + [f"PID {pid} is not a PostgreSQL backend process"]
        nodes[0].connect(user="few").close()


@pytest.mark.release
def test_a_silent_node_causes_a_warning_and_its_sessions_stop_counting() -> None:
    """With the real timeouts, a slow node counts as silent too, so this test waits for what must happen eventually."""
    with region(has_timeouts=True) as nodes, ExitStack() as stack:
        lost, here = nodes[2], stack.enter_context(nodes[0].connect())
        assert lost.process is not None
        here.execute("CREATE ROLE one LOGIN CONNECTION LIMIT 1")
        here.execute("BEGIN; TABLE sys.sessions")  # a new transaction would need the Raft leader, which may be `lost`
        warnings, held = warnings_of(here), stack.enter_context(lost.connect(user="one"))
        listed = f"SELECT FROM sys.sessions WHERE pid = {held.info.backend_pid}"
        lost.process.send_signal(signal.SIGSTOP)
        try:
            with ThreadPoolExecutor(1) as pool:
                login = pool.submit(nodes[0].connect, user="one")
                assert not rows(here, listed)
                login.result().close()
            assert _warning_about(lost) in warnings
        finally:
            lost.process.send_signal(signal.SIGCONT)
        until(lambda: rows(here, listed))
