"""Tests of authentication and authorization for change streams over HTTP.

Goal: a role receives over HTTP only what it could SELECT, and nothing after that privilege is revoked.

Method: a node that requires passwords, roles with various privileges, and streams that stay open while privileges
change.
"""

from __future__ import annotations

import socket
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from frontend.http.stream_request import PARAMETERS
from tests.compat.test_replication_streams import ending
from tests.frontend.http.stream_client import TRANSPORTS, Line, Refused, follow, run
from tests.frontend.wire.serving import make_certificate
from tests.server import Server

Database = psycopg.Connection[tuple[object, ...]]

ROLES = """
create table open (id int primary key, secret text);
create table closed (id int primary key);
create table partly (id int primary key, secret text);
create table secured (id int primary key);
alter table secured enable row level security;
create schema hidden; create table hidden.t (id int);
create role reader login password 'right'; create role owner login password 'right'; \
create role no_login password 'right';
create role expired login password 'right' valid until '2001-01-01';
grant select on open, secured, hidden.t to reader; grant select (id) on partly to reader;
"""


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    return make_certificate(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def server(certificate: tuple[Path, Path]) -> Iterator[Server]:
    files = {"tls_certificate_file": str(certificate[0]), "tls_key_file": str(certificate[1])}
    with Server(authentication="scram", **files) as running:
        with administrator(running) as connection:
            connection.execute(ROLES)
        yield running


def administrator(server: Server) -> Database:
    """Connect as the superuser through the Unix socket, which needs no password."""
    return psycopg.connect(f"host={server.data} port={server.port} user=postgres dbname=postgres", autocommit=True)


@pytest.fixture
def database(server: Server) -> Iterator[Database]:
    with administrator(server) as opened:
        yield opened


def refused(server: Server, auth: tuple[str, str] | None = ("reader", "right"), **parameters: str) -> Refused:
    async def first() -> Line:
        return await anext(follow(server, auth=auth, **parameters))

    with pytest.raises(Refused) as raised:
        run(first())
    return raised.value


@pytest.mark.parametrize(
    ("auth", "status"),
    [
        (None, 401),
        (("postgres", ""), 401),
        (("reader", "wrong"), 401),
        (("unknown", "right"), 401),
        (("expired", "right"), 401),
        (("no_login", "right"), 401),
    ],
)
def test_requests_without_valid_credentials_are_rejected(
    server: Server, auth: tuple[str, str] | None, status: int
) -> None:
    assert refused(server, auth).status == status
    for path in ("health", "ready"):
        assert urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/{path}").status == 200


@pytest.mark.parametrize("table", ["closed", "partly", "secured", "hidden.t"])
def test_streaming_a_table_requires_select_on_all_of_it(server: Server, table: str) -> None:
    found = refused(server, tables=table)
    assert (found.status, found.error["code"]) == (403, "42501")


def test_stream_without_a_table_list_has_only_readable_tables(server: Server, database: Database) -> None:
    async def read() -> list[Line]:
        streams = [follow(server, transport, auth=("reader", "right")) for transport in TRANSPORTS]
        for stream in streams:
            await anext(stream)
        for table in ("closed", "secured", "hidden.t"):
            database.execute(f"insert into {table} values (1)")
        database.execute("insert into partly values (1, 'x'); insert into open values (1, 'x')")
        return [await anext(stream) for stream in streams]

    for line in run(read()):
        assert line["changes"] == [{"op": "insert", "table": "public.open", "after": {"id": 1, "secret": "x"}}]


@pytest.mark.parametrize(
    ("change", "back"),
    [
        ("revoke select on open from reader", "grant select on open to reader"),
        ("alter role reader nologin", "alter role reader login"),
        ("alter table open enable row level security", "alter table open disable row level security"),
        ("revoke usage on schema public from public", "grant usage on schema public to public"),
    ],
)
def test_streams_end_when_access_is_revoked(server: Server, database: Database, change: str, back: str) -> None:
    async def read() -> list[Line]:
        streams = [follow(server, transport, auth=("reader", "right"), tables="open") for transport in TRANSPORTS]
        for stream in streams:
            await anext(stream)
        database.execute(f"begin; insert into open values (2, 'never delivered'); {change}; commit")
        return [line for stream in streams async for line in stream]

    try:
        told = run(read())
    finally:
        database.execute(f"delete from open where id = 2; {back}")
    assert [line["error"]["code"] in ("42501", "28000") for line in told] == [True] * 3


def test_a_forged_cursor_reaches_no_other_table(server: Server, database: Database) -> None:
    database.execute(
        "create table earlier as select 'secret' as word; create table later as select 'plain' as word;"
        "grant select on later to reader"
    )

    async def first_rows(**parameters: str) -> Line:
        async for line in follow(server, auth=("reader", "right"), tables="later", **parameters):
            if "heartbeat" not in line:
                return line
        raise AssertionError("the stream ended")

    start, _, key = run(first_rows(snapshot="true"))["cursor"].rpartition("-")
    lower = f"{int(key[:8], 16) - 1:08x}"
    for forged in ("00", "000000", key[:6], lower, f"{lower}0000", f"{lower}000000", "ff"):
        assert run(first_rows(begin=f"{start}-{forged}"))["error"]["code"] == "22023"
    for own in ("", key[:12] + "00"):
        assert [change["after"] for change in run(first_rows(begin=f"{start}-{own}"))["changes"]] == [{"word": "plain"}]


def test_a_cursor_inside_a_hidden_transaction_reveals_no_author(server: Server, database: Database) -> None:
    async def first(user: str, **parameters: str) -> Line:
        lines = follow(server, auth=(user, "right"), **parameters)
        return await anext(line async for line in lines if "heartbeat" not in line)

    database.execute("create table bulk (word text); grant select on bulk to owner")
    [(before,)] = database.execute("select pg_current_wal_lsn()::text").fetchall()
    database.execute("insert into bulk select repeat(md5(n::text), 30) from generate_series(1, 1500) n")
    database.execute("insert into open values (4, 'x'); commit; delete from open where id = 4")
    part = run(first("owner", begin=before))
    assert part["more"]
    assert [change["table"] for change in run(first("reader", begin=part["cursor"]))["changes"]] == ["public.open"]


@pytest.mark.parametrize(
    ("published", "change"),
    [
        ("t", "alter table t alter id type int8; alter table t add secret text; insert into t values (2, 'secret')"),
        ("t", "alter table t add secret text; insert into t values (2, 'secret')"),
        ("t", "truncate t; alter table t add secret text; insert into t values (2, 'secret')"),
        ("t (id), u (id) where (decode(secret, 'hex') = '')", "insert into u values (1, 'ab'), (2, 'secret')"),
    ],
)
def test_a_slot_shows_no_column_without_select(server: Server, database: Database, published: str, change: str) -> None:
    database.execute(
        "create table t (id int primary key); insert into t values (1); create table u (id int, secret text);"
        "create role subscriber login replication password 'right'; grant select (id) on t, u to subscriber;"
        f"create publication columns for table {published}"
    )
    try:
        with server.connect(user="subscriber", password="right") as subscriber:
            subscriber.execute("select pg_create_logical_replication_slot('columns', 'pgoutput')")
            database.execute(change)
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                subscriber.execute(
                    "select pg_logical_slot_get_binary_changes("
                    "'columns', null, null, 'proto_version', '1', 'publication_names', 'columns')"
                )
    finally:
        database.execute("select pg_drop_replication_slot('columns')")
        database.execute("drop publication columns; drop table t, u; drop role subscriber")


def test_a_stream_ends_when_its_role_is_dropped(server: Server, database: Database) -> None:
    async def read() -> list[Line]:
        stream = follow(server, auth=("leaver", "right"))
        await anext(stream)
        database.execute("drop role leaver")
        return [line async for line in stream]

    database.execute("create role leaver login password 'right'")
    assert [line["error"]["code"] for line in run(read())] == ["28000"]


def test_the_same_port_serves_tls(server: Server, database: Database, certificate: tuple[Path, Path]) -> None:
    context = ssl.create_default_context(cafile=certificate[0])

    async def read() -> list[Line]:
        streams = [follow(server, transport, auth=("reader", "right"), tls=context) for transport in TRANSPORTS]
        for stream in streams:
            await anext(stream)
        database.execute("insert into open select g, repeat('x', 10000) from generate_series(100, 200) g")
        return [await anext(stream) for stream in streams]

    assert [len(line["changes"]) for line in run(read())] == [101] * 3


def test_cross_origin_requests_are_rejected(server: Server) -> None:
    """A browser sends its saved credentials for this address, whichever site the page came from."""
    request = urllib.request.Request(
        f"http://127.0.0.1:{server.http_port}/v1/stream", headers={"Origin": "http://elsewhere"}
    )
    with pytest.raises(urllib.error.HTTPError) as raised:
        urllib.request.urlopen(request)
    assert raised.value.code == 403


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ("alter role victim password 'other'", "28000"),
        ("alter role victim valid until '2001-01-01'", "28000"),
        ("select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'victim'", "57P01"),
        ("select pg_cancel_backend(pid) from pg_stat_replication where usename = 'victim'", "57014"),
    ],
)
def test_streams_are_listed_and_can_be_ended(server: Server, database: Database, change: str, code: str) -> None:
    listed = (
        "select count(distinct pid) from pg_stat_activity join pg_stat_replication using (pid) where query ~ 'v1/s'"
    )

    async def read() -> list[Line]:
        streams = [follow(server, transport, auth=("victim", "right")) for transport in TRANSPORTS]
        for stream in streams:
            await anext(stream)
        assert database.execute(f"{listed} and pg_stat_activity.usename = 'victim'").fetchone() == (3,)
        database.execute(change)
        database.execute("insert into open values (3, 'never delivered')")
        return [line for stream in streams async for line in stream]

    database.execute("create role victim login password 'right' in role reader")
    try:
        assert [line["error"]["code"] for line in run(read())] == [code] * 3
    finally:
        database.execute("delete from open where id = 3; drop role victim")


def test_a_replication_stream_ends_when_its_password_changes(server: Server, database: Database) -> None:
    database.execute("create role sender login replication password 'right'; create publication p")
    connection = psycopg.pq.PGconn.connect(f"{server.dsn} replication=database user=sender password=right".encode())
    connection.exec_(b"CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput")
    started = connection.exec_(b"START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')")
    assert started.status == psycopg.pq.ExecStatus.COPY_BOTH
    database.execute("alter role sender password 'other'")
    assert ending(connection) == ["28000"]
    connection.finish()


@pytest.mark.parametrize("path", [b"/v1/stream", b"/control/position"])
def test_malformed_requests_are_not_server_errors(server: Server, path: bytes) -> None:
    def status(query: bytes = b"", **changed: bytes) -> int:
        headers = {"Host": b"localhost", "Authorization": b"Basic cmVhZGVyOnJpZ2h0"} | changed  # reader:right
        head = b"".join([b"%b: %b\r\n" % (name.replace("_", "-").encode(), text) for name, text in headers.items()])
        method = b"POST" if b"control" in path else b"GET"
        with socket.create_connection(("127.0.0.1", server.http_port), timeout=60) as connection:
            connection.sendall(b"%b %b%b HTTP/1.1\r\n%b\r\n" % (method, path, query, head))
            return int(connection.makefile("rb").readline().split()[1])

    assert [status(Origin=b"http://["), status(Host=b"["), status(Last_Event_ID=b"\xff")] == [400] * 3
    upgrade = {"Upgrade": b"websocket", "Connection": b"upgrade", "Sec_WebSocket_Version": b"13"}
    for text in (b"[", b"http://[::1", b"a:b:c", b"\xff", b"\xc3\xa4", b"%ff", b"%00", b"%ed%a0%80", b"9" * 5000, b""):
        for name in ("Host", "Origin", "Last_Event_ID", "Authorization", "Accept", "Sec_WebSocket_Key"):
            assert status(**{name: text}) < 500, (name, text)
            assert status(**upgrade, **{name: text}) < 500, (name, text)
        for name in (*PARAMETERS, "other"):
            assert status(b"?%b=%b" % (name.encode(), text)) < 500, (name, text)
    assert "Traceback" not in server.log.read_text()
