"""Authentication on every endpoint of a node that is reachable from other machines.

Goal: with a realistic set of HBA rules, each authentication method admits the intended clients and rejects all others.

Method: one real node listens on all addresses of this machine. psycopg, asyncpg and pg8000 connect over loopback and
over the machine's external address, which the node treats as remote.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import json
import signal
import socket
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import asyncpg
import jwt
import pg8000.native
import psycopg
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from deploy.server.certificates import _make, load_token_key, make_authority, make_client, make_node, make_token_key
from frontend.wire.auth.tokens import CLOCK_SECONDS_MAX, LIFE_SECONDS_MAX, sign
from journal.frames import write_frame
from journal.raft.transport import PROTOCOL_VERSION, Hello, _encode
from loadtest.target import free_port
from tests.frontend.http.sql_client import HttpSql, bridge, rows_of
from tests.frontend.http.stream_client import Line, follow, run
from tests.server import Server

HBA = """
local    all  all                   peer
host     all  postgres,mona,paul    127.0.0.0/8     scram-sha-256
host     all  banned                all             reject
host     all  office                10.255.255.0/24 scram-sha-256
hostssl  all  app,gone              all             token
hostssl  all  dana,berta            all             cert
hostssl  all  team                  all             cert map=people
hostssl  all  fritz                 all             scram-sha-256 clientcert=verify-full
hostssl  all  all                   all             scram-sha-256
"""
ROLES = "".join(
    f"create role {name} login password 'right';"
    for name in ("paul", "mona", "banned", "office", "app", "gone", "dana", "berta", "team", "fritz")
)


def own_address() -> str:
    """Return a non-loopback address of this machine, or "" if it has none."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))  # sends nothing
        except OSError:
            return ""
        address: str = probe.getsockname()[0]
        return "" if address.startswith("127.") else address


ELSEWHERE = own_address()
needs_external_address = pytest.mark.skipif(not ELSEWHERE, reason="this machine has no address but loopback's")


class Keys:
    """The certificates, token keys and rule files that the node and its clients use."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        for authority in ("server", "clients", "foreign"):
            make_authority(directory / authority)
        make_node("db", ["127.0.0.1", *([ELSEWHERE] if ELSEWHERE else [])], directory / "server", directory / "server")
        for authority, names in (("clients", ("dana", "fritz", "anna.team")), ("foreign", ("dana",))):
            for name in names:
                make_client(name, directory / authority, directory / authority)
        for key in ("old", "new", "forger"):
            make_token_key(directory / key)
        self.old, self.new, self.forger = (
            load_token_key(directory / key / "token.key") for key in ("old", "new", "forger")
        )
        self.trust("old", "new")
        (directory / "hba").write_text(HBA)
        (directory / "ident").write_text("people /^[a-z]+\\.team$ team\n")

    def trust(self, *keys: str) -> None:
        """Write the node's token key file so that it trusts exactly these keys."""
        text = "".join((self.directory / key / "token.pem").read_text() for key in keys)
        (self.directory / "tokens.pem").write_text(text)

    def certificate(self, name: str, authority: str = "clients") -> dict[str, str]:
        """Return the libpq connection options for a client certificate."""
        files = self.directory / authority
        return {"sslcert": str(files / f"{name}.pem"), "sslkey": str(files / f"{name}.key")}


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Keys:
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def server(keys: Keys) -> Iterator[Server]:
    directory = keys.directory
    with Server(
        pg_host="0.0.0.0",
        http_host="0.0.0.0",
        hba_file=str(directory / "hba"),
        ident_file=str(directory / "ident"),
        token_keys_file=str(directory / "tokens.pem"),
        tls_client_ca_file=str(directory / "clients" / "ca.pem"),
        tls_certificate_file=str(directory / "server" / "db.pem"),
        tls_key_file=str(directory / "server" / "db.key"),
    ) as running:
        with administrator(running) as connection:
            connection.execute(ROLES)
            connection.execute("grant pg_monitor to mona")
        yield running


def administrator(server: Server) -> psycopg.Connection[tuple[object, ...]]:
    """Connect as the superuser over the Unix socket."""
    return psycopg.connect(f"host={server.data} port={server.port} user=postgres dbname=postgres", autocommit=True)


def enter(server: Server, user: str, password: str = "", host: str = "127.0.0.1", **options: str) -> str:
    """Log in and return `current_user`. Raises psycopg.OperationalError if the login is rejected."""
    options = {"sslmode": "require", "sslcert": "/none", **options}
    with psycopg.connect(
        host=host, port=server.port, user=user, password=password, dbname="postgres", connect_timeout=60, **options
    ) as connection:
        (name,) = connection.execute("select current_user").fetchone() or ("",)
        return str(name)


LoginOptions = Callable[[Keys], dict[str, str]]
OPEN: dict[str, tuple[str, LoginOptions]] = {
    "password": ("paul", lambda keys: {"password": "right"}),
    "password, bound to the certificate": ("paul", lambda keys: {"password": "right", "channel_binding": "require"}),
    "password, from this machine, without TLS": ("paul", lambda keys: {"password": "right", "sslmode": "disable"}),
    "token": ("app", lambda keys: {"password": sign(keys.old, "app", "boreal", 900)}),
    "token of the next key": ("app", lambda keys: {"password": sign(keys.new, "app", "boreal", 900)}),
    "certificate": ("dana", lambda keys: keys.certificate("dana")),
    "certificate by a map": ("team", lambda keys: keys.certificate("anna.team")),
    "password and certificate": ("fritz", lambda keys: {"password": "right", **keys.certificate("fritz")}),
}


@pytest.mark.parametrize("way", OPEN)
def test_valid_credentials_are_accepted(server: Server, keys: Keys, way: str) -> None:
    user, options = OPEN[way]
    assert enter(server, user, **options(keys)) == user


def test_pg_stat_ssl_shows_the_client_certificate(server: Server, keys: Keys) -> None:
    files = keys.certificate("dana")
    with psycopg.connect(host="127.0.0.1", port=server.port, user="dana", dbname="postgres", **files) as connection:  # type: ignore[arg-type]
        shown = connection.execute(
            "select client_dn, client_serial, issuer_dn from pg_stat_ssl where pid = pg_backend_pid()"
        )
        made = x509.load_pem_x509_certificate(Path(files["sslcert"]).read_bytes())
        assert shown.fetchone() == ("/CN=dana", made.serial_number, "/CN=Boreal cluster authority")


def token(key: Ed25519PrivateKey, since: float = 0.0, seconds: float = 900.0, **claims: object) -> dict[str, str]:
    """Return login options with a token that has arbitrary claims, as any holder of the key could sign."""
    now = time.time()
    content = {"sub": "app", "aud": "boreal", "iat": now + since, "exp": now + since + seconds, **claims}
    return {"password": jwt.encode(content, jwt.Key.load(key, "EdDSA"))}


def unsigned(keys: Keys) -> dict[str, str]:
    return {
        "password": jwt.encode(
            {"sub": "app", "aud": "boreal", "iat": time.time(), "exp": time.time() + 60}, None, "none"
        )
    }


def altered(keys: Keys) -> dict[str, str]:
    """Return login options with a token whose role name was replaced after signing."""
    head, body, signature = sign(keys.old, "paul", "boreal", 900).split(".")
    changed = base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)).replace(b'"paul"', b'"app"')
    return {"password": f"{head}.{encoded(changed)}.{signature}"}


def signed_by_secret(keys: Keys) -> dict[str, str]:
    """Return login options with a token signed by HS256, using the public key as the secret."""
    public = (keys.directory / "old" / "token.pem").read_bytes()
    content = {"sub": "app", "aud": "boreal", "iat": time.time(), "exp": time.time() + 60}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, content))
    return {"password": f"{signed}.{encoded(hmac.digest(public, signed.encode(), hashlib.sha256))}"}


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


FAILED = "password authentication failed"
CLOSED: dict[str, tuple[str, LoginOptions, str]] = {
    "unknown role": ("absent", lambda keys: {"password": "right"}, FAILED),
    "wrong password": ("paul", lambda keys: {"password": "wrong"}, FAILED),
    "token in place of a password": ("paul", lambda keys: {"password": sign(keys.old, "paul", "boreal", 900)}, FAILED),
    "password in place of a token": ("app", lambda keys: {"password": "right"}, FAILED),
    "rejected": ("banned", lambda keys: {"password": "right"}, "pg_hba.conf rejects connection"),
    "another network's": ("office", lambda keys: {"password": "right", "sslmode": "disable"}, "no pg_hba.conf entry"),
    "expired token": (
        "app",
        lambda keys: token(keys.old, since=-900 - CLOCK_SECONDS_MAX - 1),
        "it expired 3[12] s ago",
    ),
    "token of the future": (
        "app",
        lambda keys: token(keys.old, since=CLOCK_SECONDS_MAX + 60),
        "in the future; check the clocks",
    ),
    "token for too long": ("app", lambda keys: token(keys.old, seconds=LIFE_SECONDS_MAX + 1), "longer than 7 days"),
    "token without an end": (
        "app",
        lambda keys: token(keys.old, exp=float("nan")),
        "not positive or is longer than 7 days",
    ),
    "token of another cluster": ("app", lambda keys: token(keys.old, aud="test"), 'for the cluster "test"'),
    "token of another role": ("app", lambda keys: token(keys.old, sub="paul"), 'for the role "paul"'),
    "forged token": ("app", lambda keys: token(keys.forger), FAILED),
    "altered token": ("app", altered, FAILED),
    "unsigned token": ("app", unsigned, FAILED),
    "token signed by a publicly known secret": ("app", signed_by_secret, FAILED),
    "token without TLS": (
        "app",
        lambda keys: {**token(keys.old), "sslmode": "disable"},
        "no pg_hba.conf entry .* no encryption",
    ),
    "no certificate": ("dana", lambda keys: {"password": "right"}, "requires a valid client certificate"),
    "another one's certificate": ("berta", lambda keys: keys.certificate("dana"), "certificate authentication failed"),
    "certificate that the map does not know": (
        "team",
        lambda keys: keys.certificate("dana"),
        "certificate authentication failed",
    ),
    "another authority's certificate": (
        "dana",
        lambda keys: keys.certificate("dana", "foreign"),
        "(?i)unknown ca|closed",
    ),
    "password without the certificate": (
        "fritz",
        lambda keys: {"password": "right"},
        "requires a valid client certificate",
    ),
    "certificate without the password": (
        "fritz",
        lambda keys: {"password": "wrong", **keys.certificate("fritz")},
        FAILED,
    ),
}


@pytest.mark.parametrize("way", CLOSED)
def test_invalid_credentials_are_rejected(server: Server, keys: Keys, way: str) -> None:
    user, options, message = CLOSED[way]
    with pytest.raises(psycopg.OperationalError, match=message) as raised:
        enter(server, user, **options(keys))
    if message == FAILED:
        assert "DETAIL" not in str(raised.value)  # reveal nothing to an unauthenticated client


@needs_external_address
def test_from_other_machines_only_over_tls(server: Server, keys: Keys) -> None:
    assert enter(server, "paul", "right", ELSEWHERE) == "paul"
    with pytest.raises(psycopg.OperationalError, match="no encryption\nHINT.*sslmode=require"):
        enter(server, "paul", "right", ELSEWHERE, sslmode="disable")


@pytest.mark.parametrize("user", ["paul", "app"])
def test_drivers(server: Server, keys: Keys, user: str) -> None:
    """Passwords and tokens work with the drivers' default settings, and with server certificate verification."""
    password = "right" if user == "paul" else sign(keys.old, "app", "boreal", 900)
    verifying = ssl.create_default_context(cafile=str(keys.directory / "server" / "ca.pem"))

    async def by_asyncpg(tls: ssl.SSLContext | None) -> str:
        connection = await asyncpg.connect(
            host="127.0.0.1", port=server.port, user=user, password=password, database="postgres", ssl=tls
        )
        try:
            return str(await connection.fetchval("select current_user"))
        finally:
            await connection.close()

    for tls in (None, verifying):
        assert asyncio.run(by_asyncpg(tls)) == user
        connection = pg8000.native.Connection(
            user, host="127.0.0.1", port=server.port, password=password, database="postgres", ssl_context=tls
        )
        assert connection.run("select current_user") == [[user]]
        connection.close()


def tls_context(keys: Keys, options: dict[str, str]) -> ssl.SSLContext | None:
    """Return the TLS configuration that corresponds to libpq's connection options."""
    if options.get("sslmode") == "disable":
        return None
    context = ssl.create_default_context(cafile=str(keys.directory / "server" / "ca.pem"))
    if "sslcert" in options:
        context.load_cert_chain(options["sslcert"], options["sslkey"])
    return context


@pytest.mark.parametrize("way", OPEN)
def test_sql_over_http_accepts_the_same_credentials(server: Server, keys: Keys, way: str) -> None:
    user, options = OPEN[way][0], OPEN[way][1](keys)
    password, tls = options.get("password", "unused"), tls_context(keys, options)
    query = "select current_user, ssl::text from pg_stat_ssl where pid = pg_backend_pid()"
    expected = [user, "true" if tls else "false"]
    assert rows_of(server.http_port, query, user, password, tls=tls) == [expected]
    with (
        bridge(f"{'wss' if tls else 'ws'}://127.0.0.1:{server.http_port}/v2", tls) as dsn,
        psycopg.connect(dsn, user=user, password=password) as connection,
    ):
        assert connection.execute(query).fetchall() == [tuple(expected)]


@pytest.mark.parametrize("way", [way for way in CLOSED if "authority" not in way and CLOSED[way][0] != "app"])
def test_sql_over_http_rejects_the_same_credentials(server: Server, keys: Keys, way: str) -> None:
    """Wrong tokens are left out, because so many failures for one role would be throttled."""
    user, options = CLOSED[way][0], CLOSED[way][1](keys)
    with closing(
        HttpSql(server.http_port, user, options.get("password", ""), tls=tls_context(keys, options))
    ) as client:
        assert CLOSED[way][2] in client.post({"query": "select 1"})["message"]


@pytest.mark.parametrize("scope", ["database borne", "role all"])
def test_a_bearer_token_stops_working_when_it_is_revoked(server: Server, keys: Keys, scope: str) -> None:
    headers = {
        "Neon-Connection-String": "postgresql://app@db/borne",
        "Authorization": f"Bearer {token(keys.old, since=-60)['password']}",
    }
    with administrator(server) as connection, closing(HttpSql(server.http_port, tls=tls_context(keys, {}))) as client:
        connection.execute("create database borne")
        assert client.post({"query": "select current_user"}, headers)["rows"] == [["app"]]
        (revoked_at,) = connection.execute("select now()").fetchone() or ("",)
        connection.execute(f"alter {scope} set boreal.tokens_valid_from = '{revoked_at}'")
        try:
            assert "revoked" in client.post({"query": "select 1"}, headers)["detail"]
        finally:
            connection.execute(f"alter {scope} reset boreal.tokens_valid_from")
            connection.execute("drop database borne with (force)")


@needs_external_address
def test_sql_over_http_from_other_machines(server: Server, keys: Keys) -> None:
    login, query = ("paul", "right"), "select host(inet_client_addr())"
    assert rows_of(server.http_port, query, *login, host=ELSEWHERE, tls=tls_context(keys, {})) == [[ELSEWHERE]]
    assert rows_of(server.http_port, query, *login, host=ELSEWHERE) == "28000"


def test_a_stream_ends_when_its_token_is_revoked(server: Server, keys: Keys) -> None:
    stolen = token(keys.old, since=-60)["password"]

    async def read() -> list[Line]:
        stream = follow(server, auth=("app", stolen), tls=unverified, database="streamed")
        await anext(stream)
        (revoked_at,) = connection.execute("select now()").fetchone() or ("",)
        connection.execute(f"alter database streamed set boreal.tokens_valid_from = '{revoked_at}'")
        return [line async for line in stream if "heartbeat" not in line]

    unverified = ssl.create_default_context()
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    with administrator(server) as connection:
        connection.execute("create database streamed")
        assert [line["error"]["code"] for line in run(read())] == ["28000"]


def test_a_role_s_tokens_are_revoked(server: Server, keys: Keys) -> None:
    stolen, fresh = token(keys.old, since=-60, sub="gone"), token(keys.old, sub="gone")
    assert enter(server, "gone", **stolen) == "gone"
    with administrator(server) as connection:
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"tokens_valid_from"):
            connection.execute("alter role gone set boreal.tokens_valid_from = 'now'")
        with pytest.raises(psycopg.errors.CantChangeRuntimeParam):
            connection.execute("set boreal.tokens_valid_from = '2026-12-20 14:03:00+00'")
        (revoked_at,) = connection.execute("select now() - interval '30 seconds'").fetchone() or ("",)
        connection.execute(f"alter role gone set boreal.tokens_valid_from = '{revoked_at}'")
    with pytest.raises(psycopg.OperationalError, match="it was revoked"):
        enter(server, "gone", **stolen)
    # A session of that role cannot undo the revocation.
    thief = {"host": "127.0.0.1", "port": server.port, "dbname": "postgres", "sslmode": "require"}
    with psycopg.connect(user="gone", **fresh, **thief, autocommit=True) as connection:  # type: ignore[arg-type]
        connection.execute("alter role gone set work_mem = '1MB'")
        connection.execute("alter role gone reset all")
        for change in ("reset boreal.tokens_valid_from", "set boreal.tokens_valid_from = ''"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(f"alter role gone {change}")
    with administrator(server) as connection:
        assert connection.execute("select rolconfig from pg_roles where rolname = 'gone'").fetchone() == (
            [f"boreal.tokens_valid_from={revoked_at}"],
        )
        with psycopg.connect(user="gone", **fresh, **thief, autocommit=True) as session:  # type: ignore[arg-type]
            connection.execute("alter role gone valid until '2001-01-01'")
            with pytest.raises(psycopg.errors.InvalidAuthorizationSpecification):
                session.execute("select pg_sleep(1000)")
    with pytest.raises(psycopg.OperationalError, match="it was revoked"):
        enter(server, "gone", **fresh)


def reload(server: Server, message: str) -> None:
    """Send SIGHUP and wait until the node logs `message`."""
    assert server.process is not None
    before = server.log.read_text().count(message)
    server.process.send_signal(signal.SIGHUP)
    deadline = time.monotonic() + 30
    while server.log.read_text().count(message) == before:
        assert time.monotonic() < deadline
        time.sleep(0.02)


READ = "reloaded certificates and access rules"


def test_keys_change_without_a_restart(server: Server, keys: Keys) -> None:
    old, new = token(keys.old), token(keys.new)
    keys.trust("new")
    try:
        assert enter(server, "app", **old) == "app"  # still accepted until the node reloads its keys
        reload(server, READ)
        with pytest.raises(psycopg.OperationalError, match=FAILED):
            enter(server, "app", **old)
        assert enter(server, "app", **new) == "app"
    finally:
        keys.trust("old", "new")
        reload(server, READ)
    assert enter(server, "app", **old) == "app"


def test_rules_change_without_a_restart(server: Server, keys: Keys) -> None:
    file = keys.directory / "hba"
    try:
        file.write_text(f"host all paul all reject\n{HBA}host all all all faith\n")
        with administrator(server) as connection:
            errors = connection.execute(
                "select line_number, error from pg_hba_file_rules where error is not null"
            ).fetchall()
            assert errors == [(12, 'invalid authentication method "faith"')]
            reload(server, f'{file}: line 12: invalid authentication method "faith"')
            assert enter(server, "paul", "right") == "paul"  # the previous rules still apply
            file.write_text(f"host all paul all reject\n{HBA}")
            reload(server, READ)
            with pytest.raises(psycopg.OperationalError, match="rejects connection"):
                enter(server, "paul", "right")
            shown = connection.execute(
                "select rule_number, file_name, type, user_name, auth_method from pg_hba_file_rules limit 1"
            )
            assert shown.fetchall() == [(1, str(file), "host", ["paul"], "reject")]
    finally:
        file.write_text(HBA)
        reload(server, READ)
    assert enter(server, "paul", "right") == "paul"


def test_password_guessing_does_not_lock_out_other_clients(server: Server, keys: Keys) -> None:
    for _ in range(7):
        with pytest.raises(psycopg.OperationalError, match=FAILED):
            enter(server, "postgres", "guess")
    with administrator(server) as connection:  # while the next guess would be throttled
        assert connection.execute("select 1").fetchone() == (1,)
    assert enter(server, "paul", "right") == "paul"


# ── HTTP ──


def ask(server: Server, keys: Keys, url: str, login: str = "", certificate: str = "") -> int:
    """Send a GET request and return the HTTP status code."""
    context = ssl.create_default_context(cafile=str(keys.directory / "server" / "ca.pem"))
    if certificate:
        files = keys.certificate(certificate)
        context.load_cert_chain(files["sslcert"], files["sslkey"])
    request = urllib.request.Request(url)
    if login:
        request.add_header("Authorization", f"Basic {base64.b64encode(login.encode()).decode()}")
    try:
        with urllib.request.urlopen(request, context=context, timeout=60) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        error.close()
        return error.code


@needs_external_address
def test_http_from_other_machines(server: Server, keys: Keys) -> None:
    secure, plain = (f"{scheme}://{ELSEWHERE}:{server.http_port}" for scheme in ("https", "http"))
    for path in ("health", "ready"):  # open for load balancers
        assert [ask(server, keys, f"{base}/{path}") for base in (secure, plain)] == [200, 200]
    with administrator(server) as connection:
        connection.execute("grant pg_monitor to app, dana")
    for path in ("status", "metrics", "metrics?history"):
        for login, status in (("", 401), ("paul:right", 403), ("mona:wrong", 401), ("mona:right", 200)):
            assert ask(server, keys, f"{secure}/{path}", login) == status, (path, login)
        assert ask(server, keys, f"{plain}/{path}", "mona:right") == 403
        assert ask(server, keys, f"{secure}/{path}", f"app:{token(keys.old)['password']}") == 200
        assert ask(server, keys, f"{secure}/{path}", f"app:{token(keys.forger)['password']}") == 401
        assert ask(server, keys, f"{secure}/{path}", certificate="dana") == 200
        assert ask(server, keys, f"http://127.0.0.1:{server.http_port}/{path}") == 200


# ── Peer port ──


def test_the_peer_port_is_for_members(tmp_path: Path) -> None:
    """The peer port rejects client certificates, whether signed by the client CA or by the members' CA."""
    for authority in ("members", "clients"):
        make_authority(tmp_path / authority)
    for name in ("n1", "n2"):
        make_node(name, ["127.0.0.1"], tmp_path / "members", tmp_path / "members")
    make_client("n2", tmp_path / "clients", tmp_path / "clients")
    make_client("n2", tmp_path / "members", tmp_path / "strays")
    # A corporate CA might issue such a certificate to a client that is also a host.
    usages, names = [x509.ExtendedKeyUsageOID.CLIENT_AUTH], x509.SubjectAlternativeName([x509.DNSName("n2")])
    _make("n2", tmp_path / "members", tmp_path / "hosts", 1, usages, names)
    port = free_port()
    files = tmp_path / "members"

    async def knock(directory: str) -> bytes:
        """Connect to the peer port as n2 with the certificate in `directory`, and return the response."""
        context = ssl.create_default_context(cafile=str(files / "ca.pem"))
        context.load_cert_chain(tmp_path / directory / "n2.pem", tmp_path / directory / "n2.key")
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            write_frame(writer, _encode(Hello(PROTOCOL_VERSION, "boreal", "n2")))
            return await asyncio.wait_for(reader.read(), 60)
        except ssl.SSLError, ConnectionError:
            return b""

    with Server(
        node_name="n1",
        members=f"n1=127.0.0.1:{port}",
        peer_ca_file=str(files / "ca.pem"),
        peer_certificate_file=str(files / "n1.pem"),
        peer_key_file=str(files / "n1.key"),
    ) as node:
        assert b"n2 is not a member of the cluster" in asyncio.run(knock("members"))
        for directory in ("clients", "strays", "hosts"):
            assert asyncio.run(knock(directory)) == b"", directory
        log = node.log.read_text()
        assert "the certificate of n2 names only []" in log
        assert "the certificate of n2 is for clients, not for members" in log
