"""The server's side of the web console: its files, its SQL, and the WebSocket of `boreal serve`.

Method: send plain HTTP requests, and run the console's statements, which are read from its source, with psycopg.
`test_console_in_browser.py` operates the pages.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import posixpath
import re
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import psycopg
import pytest

from deploy.control.service.console import SESSIONS_MAX
from deploy.server.config import Config
from deploy.tools.cli.usage import Prices
from frontend.http.web_console import DIRECTORY
from frontend.wire.auth.access_keys import AccessKeys
from frontend.wire.auth.sigv4 import create_token
from tests.deploy.control.service.aws import Service
from tests.frontend.http.sql_client import bridge, rows_of
from tests.server import Server

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("console files")]

BROWSER = {"Accept": "text/html,*/*"}
OWN_SOURCES = [path for path in DIRECTORY.rglob("*.*") if path.parent.name != "vendor"]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as node:
        yield node


@pytest.fixture(scope="module")
def strict() -> Iterator[Server]:
    with Server(profile="dsql-strict") as node:
        yield node


def get(port: int, path: str, headers: dict[str, str] | None = None) -> tuple[int, Any, bytes]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.headers, response.read()


def test_every_file_that_the_page_needs_is_served_and_no_other_exists(server: Server) -> None:
    types = {".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
    seen, wanted = set(), ["/"]
    while wanted:
        seen.add(path := wanted.pop())
        status, headers, body = get(server.http_port, path, BROWSER)
        file = DIRECTORY / (path.removeprefix("/console").lstrip("/") or "index.html")
        assert (status, headers.get_content_type(), body) == (200, types[file.suffix], file.read_bytes())
        policy = set(headers["Content-Security-Policy"].split("; "))
        assert {"default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"} <= policy
        assert (headers["X-Content-Type-Options"], headers["Cache-Control"]) == ("nosniff", "no-cache")
        assert get(server.http_port, path, BROWSER | {"If-None-Match": headers["ETag"]})[::2] == (304, b"")
        if file in OWN_SOURCES:
            names = re.findall(r'(?:^import .* from |src=|<link .* href=)"(.*?)"', body.decode(), re.M)
            wanted += {posixpath.normpath(posixpath.join(posixpath.dirname(path), name)) for name in names} - seen
    unused = {f"/console/{path.relative_to(DIRECTORY)}" for path in DIRECTORY.rglob("*.*")} - seen
    assert unused == {"/console/index.html", "/console/vendor/LICENSES.txt", "/console/vendor/renew.sh"}
    assert get(server.http_port, "/console/main.js", {"If-None-Match": '"of another release"'})[0] == 200


@pytest.mark.parametrize(
    "name",
    ["../web_console.py", "%2e%2e/app.py", "..%2fapp.py", "/etc/passwd", "vendor/renew.sh", "vendor", "main.js%00", ""],
)
def test_no_other_file_is_reachable(server: Server, name: str) -> None:
    assert get(server.http_port, f"/console/{name}")[0] == 404


def test_the_sources_insert_no_markup_and_fit_120_columns() -> None:
    for path in OWN_SOURCES:
        assert re.findall(r"(?im)innerHTML|outerHTML|AdjacentHTML|\beval\(|^.{121,}", path.read_text()) == [], path


def test_the_default_prices_are_those_of_the_command() -> None:
    [listed] = re.findall(r"DEFAULT_PRICES = (.*);", (DIRECTORY / "pages/usage.js").read_text())
    rates = {name: each for name, each in msgspec.structs.asdict(Prices()).items() if not name.startswith("free_")}
    assert json.loads(re.sub(r"(\w+):", r'"\1":', listed)) == rates  # Only an account's bill has a free tier.


def test_the_site_says_how_to_sign_in(server: Server, strict: Server) -> None:
    trusting, iam = (json.loads(get(node.http_port, "/console/site.json")[2]) for node in (server, strict))
    assert (trusting["trusts"], trusting["profile"], trusting["endpoint"]) == (True, "postgres", "")
    assert (iam["trusts"], iam["region"], iam["endpoint"]) == (False, "us-east-1", Config().endpoint_name)
    assert get(server.http_port, "/console/site.json", {"Origin": "http://example.com"})[0] == 403


def test_an_iam_login_on_loopback_needs_a_token_but_no_tls(strict: Server) -> None:
    [key] = AccessKeys(strict.data / "access-keys.json").all()
    token = create_token(key.id, key.secret, "us-east-1", Config().endpoint_name, "DbConnectAdmin")
    answers = [rows_of(strict.http_port, "SELECT current_user", "admin", secret) for secret in (token, "")]
    assert answers == [[["admin"]], "08006"]


@pytest.mark.parametrize("profile", ["server", "strict"])
def test_the_statements_run(profile: str, request: pytest.FixtureRequest) -> None:
    statements = dict(re.findall(r"const (\w+) = `(.*?)`;", (DIRECTORY / "statements.js").read_text(), re.S))
    journal = statements.pop("JOURNAL")
    with request.getfixturevalue(profile).connect(cursor_factory=psycopg.RawCursor) as connection:
        for text in ("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (7)", "CREATE ROLE guest"):
            connection.execute(text)
        if profile == "strict":  # the pages do not offer these
            del statements["CANCEL"], statements["TERMINATE"]
        [(txid,)] = connection.execute("SELECT txid::text FROM sys.journal")
        [(oid,)] = connection.execute("SELECT 't'::regclass::oid::text")
        period = ["1970-01-01Z", "2999-01-01Z"]
        values = {
            "CHANGES": [*period, "id=7", "10"],
            "TABLE_CHANGES": [*period, '{"id": 7}', "10", "public", "t"],
            "SCHEMA_CHANGES": [*period, "10", "public", "t"],
            "UNDO": [txid],
            **dict.fromkeys(("TABLE", "TABLE_COLUMNS", "TABLE_PARTS"), [oid]),
            **dict.fromkeys(("CANCEL", "TERMINATE"), ["1"]),
            "USAGE": period[:1],
            "COLUMN_ORDER": ['["t"]'],
            "SET_METADATA": ["{}"],
        }

        def run(name: str) -> list[Any]:
            return list(connection.execute(statements[name].replace("${JOURNAL}", journal), values.get(name)))

        rows = {name: run(name) for name in statements}
        assert [rows[name][0][-1] for name in ("CHANGES", "TABLE_CHANGES")] == [[["id", None, "7", True]]] * 2
        assert rows["HISTORY_TABLES"] == [("public", "t")]
        assert [row[-3:] for row in rows["SCHEMA_CHANGES"]] == [("t", "create", "table")]
        assert rows["COLUMN_ORDER"] == [("public", "t", ["id"])]
        assert 0 < rows["READABLE_AGE"][0][0] < 86_400_000
        connection.execute("SET ROLE guest")
        rows = {name: run(name) for name in statements if name != "UNDO"}
        assert rows["CHANGES"] == rows["SCHEMA_CHANGES"] == rows["HISTORY_TABLES"] == []


def test_the_times_of_the_slider_are_valid(server: Server) -> None:
    with server.connect() as connection:
        for point in ("interval '-86400 s'", "'-30 seconds'", "'2020-01-31T12:00:00.000Z'"):
            assert connection.execute(f"SELECT 1 AS OF SYSTEM TIME {point}").fetchall() == [(1,)]


# ── under `boreal serve` ────────────────────────────────────────────────────────────────────────────────────────────


async def log_in(stack: AsyncExitStack, url: str, token: str, address: str = "127.0.0.1") -> str:
    """Log in as admin from a loopback `address`. Return the SQLSTATE of the refusal, or "" and stay connected."""
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(address, 0)))
    socket = await stack.enter_async_context((await stack.enter_async_context(session)).ws_connect(url))
    startup, password = b"\0\3\0\0user\0admin\0database\0postgres\0\0", token.encode() + b"\0"
    await socket.send_bytes(
        (len(startup) + 4).to_bytes(4) + startup + b"p" + (len(password) + 4).to_bytes(4) + password
    )
    received = b""
    while not (found := re.search(rb"\0C(\w{5})\0M|Z\0\0\0\x05I", received)):
        received += await socket.receive_bytes()
    return (found[1] or b"").decode()


def test_the_service_proxies_sessions_with_the_address_of_the_client(tmp_path: Path) -> None:
    deny = {"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnectAdmin", "Resource": "*"}
    policy = {
        "Version": "2012-10-17",
        "Statement": [{**deny, "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.9"}}}],
    }
    with Service(tmp_path) as service:
        cluster = service.client().create_cluster(policy=json.dumps(policy))
        token = service.client().generate_db_connect_admin_auth_token(cluster["endpoint"])
        port, path = int(service.addresses.api_url.rpartition(":")[2]), f"/console/sql/{cluster['identifier']}"
        url = service.addresses.api_url + path
        assert get(port, "/", BROWSER)[2] == (DIRECTORY / "index.html").read_bytes()
        assert b"dsql API" in get(port, "/")[2]
        assert [get(port, path, headers)[0] for headers in ({}, {"Origin": "http://example.com"})] == [400, 403]
        with bridge(url) as dsn, psycopg.connect(dsn, user="admin", password=token) as connection:
            long = "x" * 1_000_000
            assert connection.execute("SELECT host(inet_client_addr()), %s", [long]).fetchall() == [("127.0.0.1", long)]

        async def attempts() -> None:
            async with AsyncExitStack() as stack:
                assert await log_in(stack, url, token, "127.0.0.9") == "08006"
                assert await log_in(stack, url, "") == "08006"
                assert await log_in(stack, url + "x", token) == "08004"
                outcomes = [await log_in(stack, url, token) for _ in range(SESSIONS_MAX + 1)]
                # The session of psycopg may still be closing.
                assert (set(outcomes[: SESSIONS_MAX - 1]), outcomes[-1]) == ({""}, "53300")
            async with AsyncExitStack() as stack:
                while (outcome := await log_in(stack, url, token)) == "53300":  # until the closed sessions are released
                    pass
                assert outcome == ""

        asyncio.run(attempts())
