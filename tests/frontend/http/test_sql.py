"""Tests of SQL over HTTP and over WebSocket, and of the protection against pages of other origins.

Goal: both forms run ordinary sessions within their limits, a failed or abandoned request has no effect, and nothing
passes from one request to the next.

Method: one node with small limits. Requests have the form that `@neondatabase/serverless` sends; the driver itself runs
in tests/products. psycopg uses the WebSocket through a bridge. Tokens, certificates and remote clients are tested in
tests/deploy/server/node/test_authentication.py, and several nodes in tests/cluster/test_three_regions.py.
"""

from __future__ import annotations

import asyncio
import gzip
import http.client
import select
import signal
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import aiohttp
import psycopg
import pytest

from frontend.http.connections import INCOMPLETE_BYTES_MAX
from frontend.http.sql_request import login_messages
from frontend.wire.codec.messages import message
from tests.frontend.http.sql_client import HttpSql, bridge, rows_of
from tests.frontend.wire.serving import make_certificate
from tests.server import Server

Database = psycopg.Connection[tuple[object, ...]]

HBA = """
host all postgres all trust
host all all      all scram-sha-256
"""
FRIEND = "https://app.example.com"
LOGIN = b"".join(login_messages({"Neon-Connection-String": "postgresql://postgres@db/postgres"}))


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    hba = tmp_path_factory.mktemp("access") / "hba"
    hba.write_text(HBA)
    certificate, key = make_certificate(hba.parent)
    with Server(
        hba_file=str(hba),
        tls_certificate_file=str(certificate),
        tls_key_file=str(key),
        audit_log="true",
        http_sql_rows_max="1000",
        http_sql_result_bytes_max="1000000",
        http_sql_request_bytes_max="2000000",
        http_allowed_hosts="db.internal",
        http_allowed_origins=FRIEND,
    ) as running:
        yield running
        assert "Traceback" not in running.log.read_text()


@pytest.fixture
def database(server: Server) -> Iterator[Database]:
    with server.connect() as connection:
        connection.execute("create table t (id int primary key, v text); create role app login password 'p@ss/w'")
        yield connection
        connection.execute("drop table t; drop role app")


@pytest.fixture
def client(server: Server) -> Iterator[HttpSql]:
    with closing(HttpSql(server.http_port)) as made:
        yield made


@pytest.fixture(scope="module")
def websocket_dsn(server: Server) -> Iterator[str]:
    with bridge(f"ws://127.0.0.1:{server.http_port}/v2") as dsn:
        yield dsn


def wait_for_sessions(database: Database, condition: str, count: int) -> None:
    """Wait until exactly `count` other sessions meet the condition. The test's time limit bounds the wait."""
    query = f"select count(*) from pg_stat_activity where pid <> pg_backend_pid() and {condition}"
    while database.execute(query).fetchone() != (count,):
        time.sleep(0.01)


# ── POST /sql ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_results_have_the_form_of_node_postgres(client: HttpSql, database: Database) -> None:
    inserted = client.post({"query": "insert into t values ($1, $2), (2, null)", "params": ["1", "é\n😀"]})
    assert (inserted["command"], inserted["rowCount"], inserted["fields"]) == ("INSERT", 2, [])
    answer = client.post({"query": "select * from t order by id"}, {"Neon-Array-Mode": "false"})
    assert answer["rows"] == [{"id": "1", "v": "é\n😀"}, {"id": "2", "v": None}]
    assert [(field["name"], field["dataTypeID"]) for field in answer["fields"]] == [("id", 23), ("v", 25)]
    dropped = client.post({"query": "drop table if exists absent"})
    assert (dropped["command"], dropped["rowCount"], dropped["notices"][0]["severity"]) == ("DROP", None, "NOTICE")
    assert client.rows("") == []
    assert client.batch() == []


def test_parameters_of_other_json_types_are_passed_as_their_text(client: HttpSql) -> None:
    body = b'{"query": "select $1::numeric, $2::bool, $3::jsonb, $4::int", "params": [%b, true, {"a":[1]}, null]}'
    digits = "0.12345678901234567890123"
    assert client.post(body % digits.encode())["rows"] == [[digits, "t", '{"a": [1]}', None]]


def test_errors_have_their_fields(client: HttpSql, database: Database) -> None:
    error = client.post({"query": "insert into t values (1), (1)"})
    assert [error[name] for name in ("severity", "code", "table", "constraint")] == ["ERROR", "23505", "t", "t_pkey"]
    assert client.post({"query": "select absent"})["position"] == "8"


@pytest.mark.parametrize(
    ("body", "headers", "code"),
    [
        (b"", {}, "22023"),
        (b"{}", {}, "22023"),
        (b'{"query": "\xff"}', {}, "22023"),
        (b'{"query": "select $1", "params": ["\\ud800"]}', {}, "22023"),
        pytest.param(b'{"query": "select $1", "params": [' + b"[" * 100_000, {}, "22023", id="nested"),
        ({"query": "select 1", "queries": []}, {}, "22023"),
        ({"query": "select 1", "other": 1}, {}, "22023"),
        ({"query": "select 1\0"}, {}, "22021"),
        ({"query": "select 1", "params": [0] * 65536}, {}, "54023"),
        ({"queries": [{"query": ""}] * 10_001}, {}, "54000"),
        ({"queries": [{"query": "select 1", "params": [0] * 60_000}] * 5}, {}, "54000"),
        pytest.param(gzip.compress(b'{"query": "select 1"}'), {"Content-Encoding": "gzip"}, "0A000", id="gzip"),
        ({"query": "select $1"}, {}, "08P01"),
        ({"query": "select 1; select 2"}, {}, "42601"),
        ({"query": "copy t from stdin"}, {}, "0A000"),
        ({"query": "copy t to stdout"}, {}, "0A000"),
        ({"queries": [{"query": "set client_encoding = latin1"}, {"query": "select chr(233)"}]}, {}, "0A000"),
        ({"query": "select 1"}, {"Neon-Raw-Text-Output": "false"}, "0A000"),
        ({"query": "select 1"}, {"Neon-Batch-Read-Only": "true"}, "22023"),
        ({"queries": []}, {"Neon-Batch-Isolation-Level": "Serializable; drop table t"}, "22023"),
        ({"query": "select 1"}, {"Neon-Connection-String": ""}, "22023"),
        ({"query": "select 1"}, {"Neon-Connection-String": "postgres://a@["}, "22023"),
        ({"query": "select 1"}, {"Neon-Connection-String": "postgres://app%00user%00postgres@db/postgres"}, "22021"),
        ({"query": "select 1"}, {"Neon-Connection-String": "postgres://postgres@db/absent"}, "3D000"),
        ({"query": "select 1"}, {"Neon-Connection-String": "postgres://postgres@db/postgres?absent=1"}, "42704"),
        ({"query": "select 1"}, {"Authorization": "Basic YTpi"}, "22023"),
        ({"query": "select 1" + " " * 2_000_000}, {}, "54000"),
    ],
)
def test_bad_requests_are_refused(
    client: HttpSql, database: Database, body: object, headers: dict[str, str], code: str
) -> None:
    assert client.post(body, headers)["code"] == code
    assert client.rows("select 1") == [["1"]]


def test_a_batch_is_one_transaction(client: HttpSql, database: Database) -> None:
    assert client.batch("insert into t values (1)", "select 1 / 0") == "22012"
    assert client.batch("insert into t values (2)", "select id from t") == [[], [["2"]]]
    modes = {
        "Neon-Batch-Isolation-Level": "Serializable",
        "Neon-Batch-Read-Only": "true",
        "Neon-Batch-Deferrable": "true",
    }
    shown = [f"show transaction_{name}" for name in ("isolation", "read_only", "deferrable")]
    assert client.batch(*shown, headers=modes) == [[["serializable"]], [["on"]], [["on"]]]
    assert client.batch("delete from t", headers=modes) == "25006"


def test_a_batch_cannot_end_its_own_transaction(client: HttpSql, database: Database) -> None:
    for end in "COMMIT", "; /* a */ -- b\n end work", "abort", "rollback transaction and chain":
        assert client.batch("insert into t values (1)", end, "insert into t values (2)", "select 1 / 0") == "2D000"
    assert client.rows("table t") == []
    undone = "savepoint a", "insert into t values (1)", "rollback work /* a */ to a", "ROLLBACK TO SAVEPOINT a"
    assert client.batch(*undone, "table t -- commit") == [[]] * 5


def test_the_limit_on_a_result_counts_the_names_that_every_row_repeats(client: HttpSql) -> None:
    columns = ", ".join(f"null as {'c' * 60}{number}" for number in range(20))
    query = {"query": f"select {columns} from generate_series(1, 1000)"}
    assert len(client.post(query)["rows"]) == 1000
    assert client.post(query, {"Neon-Array-Mode": "false"}).get("code") == "54000"


def test_an_error_at_commit_is_reported(client: HttpSql, database: Database) -> None:
    database.execute("alter table t add parent int references t deferrable initially deferred")
    orphan = "insert into t values (1, '', 2) returning id"
    assert [client.rows(orphan), client.batch(orphan), client.rows("table t")] == ["23503", "23503", []]


def test_statements_that_need_their_own_transaction_or_a_worker(client: HttpSql, database: Database) -> None:
    assert client.rows("create index concurrently on t (v)") == []
    assert client.rows("select count(*) from generate_series(1, 1000000) g where g % 7 = 0") == [["142857"]]
    assert client.batch("select pg_sleep(0.01)", "select 1 -- " + "x" * 1_500_000) == [[[""]], [["1"]]]


@pytest.mark.parametrize(
    "statement",
    [
        "insert into t select generate_series(1, 1001) returning id",
        "insert into t values (1) returning repeat('x', 1000000)",
        "select generate_series(1, 1000000000000)",
    ],
)
def test_a_result_beyond_a_limit_has_no_effect(client: HttpSql, database: Database, statement: str) -> None:
    assert [client.rows(statement), client.batch("insert into t values (0)", statement)] == ["54000"] * 2
    assert client.rows("table t") == []
    assert len(client.rows("select repeat('x', 900) from generate_series(1, 1000)")) == 1000


def test_nothing_passes_to_the_next_request(client: HttpSql, database: Database) -> None:
    state = "select current_user, current_setting('timezone'), to_regclass('mine'), (select count(*) from pg_locks)"
    before = client.rows(state)
    changes = ("create temp table mine ()", "select pg_advisory_lock(1)", "set timezone = 'Japan'", "set role app")
    assert client.batch(*changes) == [[], [[""]], [], []]
    assert client.rows("begin") == []
    assert client.rows(state) == before
    assert client.rows("insert into t values (1)") == []
    assert database.execute("select id from t").fetchall() == [(1,)]


def test_a_client_that_leaves_is_rolled_back(client: HttpSql, database: Database) -> None:
    client.send({"queries": [{"query": "insert into t values (1)"}, {"query": "select pg_sleep(1000)"}]})
    wait_for_sessions(database, "query ~ 'pg_sleep' and client_addr = '127.0.0.1'", 1)
    client.close()
    wait_for_sessions(database, "query ~ 'pg_sleep'", 0)
    assert database.execute("table t").fetchall() == []


@pytest.mark.parametrize(("function", "code"), [("pg_cancel_backend", "57014"), ("pg_terminate_backend", "57P01")])
def test_an_administrator_can_end_a_request(client: HttpSql, database: Database, function: str, code: str) -> None:
    named = {"Neon-Connection-String": "postgres://postgres@db/postgres?application_name=edge"}
    client.send({"query": "select pg_sleep(1000)"}, named)
    wait_for_sessions(database, "application_name = 'edge' and query ~ 'pg_sleep'", 1)
    database.execute(f"select {function}(pid) from pg_stat_activity where application_name = 'edge'")
    assert client.receive()["code"] == code


def test_changes_to_a_role_apply_to_the_next_request(server: Server, database: Database) -> None:
    with closing(HttpSql(server.http_port, "app", "p@ss/w")) as app:
        assert [app.rows("select current_user"), app.rows("table t")] == [[["app"]], "42501"]
        assert rows_of(server.http_port, "select 1", "app", "wrong") == "28P01"
        for change, outcome in [
            ("connection limit 0", "53300"),
            ("connection limit 1", [["1"]]),
            ("valid until '2001-01-01'", "28P01"),
            ("valid until 'infinity'", [["1"]]),
            ("password 'other'", "28P01"),
        ]:
            database.execute(f"alter role app {change}")
            assert app.rows("select 1") == outcome, change
    assert any("login refused" in line and "app" in line for line in server.log.read_text().splitlines())


def test_http_basic_takes_the_place_of_the_connection_string(server: Server, database: Database) -> None:
    with closing(HttpSql(server.http_port)) as plain:
        del plain.headers["Neon-Connection-String"]
        assert plain.rows("select user, inet_server_port()") == [["postgres", str(server.http_port)]]
        right, wrong = ({"Authorization": f"Basic {b64encode(each).decode()}"} for each in (b"app:p@ss/w", b"app:no"))
        assert plain.post({"query": "select user"}, right)["rows"] == [["app"]]
        assert plain.post({"query": "select user"}, wrong)["code"] == "28P01"


def test_a_burst_of_first_logins_is_neither_throttled_nor_evicted(server: Server, database: Database) -> None:
    """More requests wait for a lock than the HTTP port has slots for unauthenticated connections."""
    database.execute("select pg_advisory_lock(7)")
    clients = [HttpSql(server.http_port, "app", "p@ss/w") for _ in range(300)]
    for sent, each in enumerate(clients, 1):
        each.send({"query": "select pg_advisory_xact_lock_shared(7)"})
        if sent % 50 == 0:
            wait_for_sessions(database, "usename = 'app'", sent)
    database.execute("select pg_advisory_unlock(7)")
    assert [each.receive().get("rowCount") for each in clients] == [1] * 300
    for each in clients:
        each.close()


# ── WebSocket ────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_driver_works_over_the_websocket(websocket_dsn: str, database: Database) -> None:
    database.execute("grant all on t to app")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(websocket_dsn, user="app", password="wrong")
    with psycopg.connect(websocket_dsn, user="app", password="p@ss/w") as app:
        with app.cursor().copy("copy t from stdin") as copy:
            for number in range(3000):
                copy.write_row((number, "x" * 1000))
        assert len(app.execute("table t").fetchall()) == 3000  # beyond the limits of POST /sql
        app.rollback()
        with ThreadPoolExecutor() as pool:
            sleeping = pool.submit(app.execute, "select pg_sleep(1000)")
            wait_for_sessions(database, "query ~ 'pg_sleep'", 1)
            app.cancel_safe()
            assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)
    assert database.execute("table t").fetchall() == []


def test_a_pipelined_login_and_a_client_that_stops_reading(server: Server, database: Database) -> None:
    """The session stops producing rows while its client does not read, and ends when the client leaves."""
    database.execute("create sequence produced")
    endless = b"select nextval('produced'), repeat('x', 10000) from generate_series(1, 100000)\0"

    def rows_when_stalled() -> int:
        counts = [-2, -1]
        while counts[-1] != counts[-2] or counts[-1] <= 1:
            time.sleep(0.3)
            counts.append(int(str(database.execute("select last_value from produced").fetchall()[0][0])))
        return counts[-1]

    async def stall() -> int:
        async with aiohttp.ClientSession() as session:
            websocket = await session.ws_connect(f"ws://127.0.0.1:{server.http_port}/v2")
            await websocket.send_bytes(LOGIN + message(b"Q", endless))
            return rows_when_stalled()  # blocks the event loop, so nothing is read

    assert asyncio.run(stall()) < 50_000
    wait_for_sessions(database, "query ~ 'produced'", 0)


@pytest.mark.parametrize(
    ("sent", "close_code", "reply"), [("text", 1000, b"C08P01"), (b"x" * 2_000_001, 1009, b"")], ids=["text", "long"]
)
def test_bad_websocket_messages_end_the_session(
    server: Server, sent: str | bytes, close_code: int, reply: bytes
) -> None:
    async def exchange() -> None:
        async with aiohttp.ClientSession() as session:
            websocket = await session.ws_connect(f"ws://127.0.0.1:{server.http_port}/v2")
            with suppress(ConnectionError):  # the server may close the connection before all has been sent
                await (websocket.send_str(sent) if isinstance(sent, str) else websocket.send_bytes(sent))
            assert reply in b"".join([frame.data async for frame in websocket if isinstance(frame.data, bytes)])
            assert websocket.close_code in (close_code, 1006)  # closing with unread input may reset the connection

    asyncio.run(exchange())


def test_clients_that_have_not_logged_in_share_a_memory_limit(server: Server) -> None:
    size = 1_900_000
    head = "".join([f"{name}: {value}\r\n" for name, value in UPGRADE.items()])
    with ExitStack() as stack:
        clients = []
        for _ in range(INCOMPLETE_BYTES_MAX // size + 2):
            clients.append(stack.enter_context(socket.create_connection(("127.0.0.1", server.http_port), timeout=60)))
            clients[-1].sendall(f"GET /v2 HTTP/1.1\r\nHost: localhost\r\n{head}\r\n".encode())
            assert clients[-1].recv(1000).startswith(b"HTTP/1.1 101")
            with suppress(ConnectionError):
                clients[-1].sendall(b"\x82\xff" + size.to_bytes(8) + bytes(size))  # the frame lacks its last four bytes
        select.select(clients, [], [], 60)
        assert "closed an HTTP connection" in server.log.read_text()


# ── Browsers ─────────────────────────────────────────────────────────────────────────────────────────────────────────

UPGRADE = {
    "Upgrade": "websocket",
    "Connection": "upgrade",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}
REQUESTS = [
    ("POST", "/sql", {"Neon-Connection-String": "postgres://postgres@db/postgres"}, 200),
    ("GET", "/v2", UPGRADE, 101),
    ("GET", "/", UPGRADE, 101),
    ("GET", "/v1/stream", UPGRADE, 101),
    *[("GET", path, {}, 200) for path in ("/", "/v1/stream", "/status", "/metrics", "/health", "/ready")],
]


def respond(server: Server, method: str, path: str, headers: dict[str, str]) -> http.client.HTTPResponse:
    with closing(http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=60)) as connection:
        connection.request(method, path, b'{"query": "select 1"}' if method == "POST" else None, headers)
        return connection.getresponse()


@pytest.mark.parametrize(
    "foreign",
    [
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": f"{FRIEND}.evil.example"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"},
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "iframe"},
        {"Host": "evil.example:8433", "Origin": "http://evil.example:8433", "Sec-Fetch-Site": "same-origin"},
        {"Host": "localhost.evil.example"},
    ],
    ids=str,
)
def test_pages_of_other_origins_get_nothing(server: Server, foreign: dict[str, str]) -> None:
    for method, path, headers, _ in [*REQUESTS, ("OPTIONS", "/sql", {}, 0), ("POST", "/control/absent", {}, 0)]:
        response = respond(server, method, path, headers | foreign)
        assert (response.status, response.getheader("Access-Control-Allow-Origin")) == (403, None), path


@pytest.mark.parametrize(
    "own",
    [
        {"Host": "localhost:1", "Origin": "http://localhost:1", "Sec-Fetch-Site": "same-origin"},
        {"Host": "[::1]:1", "Sec-Fetch-Site": "none"},
        {"Host": "DB.internal:1"},
        {"Origin": FRIEND, "Sec-Fetch-Site": "cross-site"},
    ],
    ids=str,
)
def test_own_and_allowed_pages_are_served(server: Server, own: dict[str, str]) -> None:
    for method, path, headers, status in REQUESTS:
        response = respond(server, method, path, headers | own)
        readable_by = FRIEND if own.get("Origin") == FRIEND else None
        assert (response.status, response.getheader("Access-Control-Allow-Origin")) == (status, readable_by), path


def test_trust_does_not_apply_to_an_unknown_host_name(server: Server) -> None:
    tls = ssl.create_default_context(cafile=server.settings["tls_certificate_file"])
    with closing(HttpSql(server.http_port, tls=tls)) as client:
        assert client.rows("select 1") == [["1"]]
        assert client.post({"query": "select 1"}, {"Host": "evil.example"})["code"] == "28P01"
        client.connection.request("GET", "/v1/stream", headers={"Host": "evil.example"})
        assert client.connection.getresponse().status == 401


def test_preflights_and_links(server: Server) -> None:
    preflight = respond(server, "OPTIONS", "/sql", {"Origin": FRIEND, "Access-Control-Request-Headers": "neon-a"})
    assert (preflight.status, preflight.getheader("Access-Control-Allow-Headers")) == (204, "neon-a")
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
    assert [respond(server, "GET", path, link).status for path in ("/", "/v1/stream")] == [200, 403]


# ── A node's life ────────────────────────────────────────────────────────────────────────────────────────────────────


def test_http_is_loaded_on_demand_and_requests_time_out() -> None:
    node = Server(http_sql_seconds_max="1")
    node.may_fork = False
    with node, node.connect() as database:
        assert node.process is not None
        mapped = Path(f"/proc/{node.process.pid}/maps")
        database.execute("create table t (id int)")
        assert "aiohttp" not in mapped.read_text()
        with closing(HttpSql(node.http_port)) as client:
            assert client.batch("insert into t values (1)", "select pg_sleep(1000)") == "57014"
        assert "aiohttp" in mapped.read_text()
        assert database.execute("table t").fetchall() == []


def test_draining_lets_transactions_finish() -> None:
    with Server(drain_seconds="60") as node, bridge(f"ws://127.0.0.1:{node.http_port}/v2") as dsn:
        assert node.process is not None
        with node.connect() as database, closing(HttpSql(node.http_port)) as client:
            idle, busy = (psycopg.connect(dsn, user="postgres", password="unused") for _ in range(2))
            busy.execute("select pg_advisory_xact_lock(1)")
            client.send({"query": "select pg_advisory_xact_lock(1)"})
            wait_for_sessions(database, "query ~ 'advisory'", 2)
            node.process.send_signal(signal.SIGTERM)
            while rows_of(node.http_port, "select 1") != "57P03":
                time.sleep(0.01)
            told: list[str | None] = []
            idle.add_notice_handler(lambda notice: told.append(notice.sqlstate))
            with pytest.raises(psycopg.OperationalError):
                list(idle.notifies(timeout=60))
            assert told == ["57P01"]
            busy.commit()
            assert client.receive()["rowCount"] == 1
            busy.close()
            idle.close()
        assert node.process.wait(60) == 0
        assert "Traceback" not in node.log.read_text()
