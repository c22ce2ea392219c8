"""IAM-style login on a real node.

Goal: tokens from AWS's signer log in with verified TLS, every other token is refused with DSQL's error, and no secret
leaves the files that hold it.

Method: one node with the profile dsql, whose first key is imported with a marked secret. botocore signs the tokens.
The expected errors are those of AWS's connector tests and of published probes of DSQL.
"""

from __future__ import annotations

import asyncio
import base64
import datetime
import json
import os
import pty
import shlex
import ssl
import subprocess
import sys
import tarfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from unittest import mock

import asyncpg
import boto3
import psycopg
import pytest
from click.testing import CliRunner

from deploy.server.certificates import ensure_local_tls
from deploy.server.config import Config
from deploy.tools.cli.main import main
from frontend.session.protocol import revocations
from frontend.wire.auth.access_keys import AccessKey, AccessKeys
from frontend.wire.auth.admission import Authenticator, IamSession
from frontend.wire.auth.hba import Caller
from frontend.wire.auth.iam import IamLogin
from frontend.wire.auth.sigv4 import create_token
from loadtest.target import foreign_environment, free_port
from tests.server import Server

ID, SECRET = "FIRSTKEY", "marked-secret-0123456789"
SESSION = "marked-session" + "+/=" * 1500
ENDPOINT = Config().endpoint_name
MONA = "arn:aws:iam::000000000000:user/mona"
DENIED = "unable to accept connection, access denied"
BOREAL = (sys.executable, "-m", "deploy.cli")
AWS = boto3.Session()


def command(*words: object, **environment: str) -> str:
    """Run a `boreal` command that must succeed, and return its output."""
    result = CliRunner().invoke(main, list(map(str, words)), env=environment, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def run_command(*words: object) -> str:
    """Run a `boreal` command that needs its own process, and return its output."""
    return subprocess.check_output([*BOREAL, *map(str, words)], env=foreign_environment(), text=True)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    directory = tmp_path_factory.mktemp("iam")
    (directory / "policy.json").touch()
    node = Server(directory, profile="dsql", cluster_policy_file=str(directory / "policy.json"))
    node.settings |= {"audit_log": "true", "log_level": "debug"}
    given = {"AWS_ACCESS_KEY_ID": ID, "AWS_SECRET_ACCESS_KEY": SECRET}
    assert SECRET not in command("auth", "access-key", "create", "ci", "--import", "--data", node.data, **given)
    with node:
        execute(node, f"CREATE ROLE app LOGIN; CREATE ROLE unmapped LOGIN; AWS IAM GRANT app TO '{MONA}'")
        execute(node, f"CREATE ROLE locked; AWS IAM GRANT locked TO '{MONA}'; CREATE TABLE t (a int PRIMARY KEY)")
        yield node


@pytest.fixture
def policy(server: Server) -> Iterator[Path]:
    file = server.directory / "policy.json"
    yield file
    file.write_text("")


def execute(server: Server, text: str) -> list[tuple[object, ...]]:
    with server.connect() as connection:
        cursor = connection.execute(text)
        return cursor.fetchall() if cursor.description else []


def new_key(server: Server, name: str = "mona", **options: Any) -> AccessKey:
    return AccessKeys(server.data / "access-keys.json").create(name, **options)


def sign(
    key: AccessKey | None = None,
    *,
    admin: bool = True,
    host: str = ENDPOINT,
    region: str = "us-east-1",
    seconds: int = 900,
    age_seconds: int = 0,
    **credentials: str,
) -> str:
    """Return a token from botocore, by default the first key's for admin."""
    given = {"aws_access_key_id": key.id if key else ID, "aws_secret_access_key": key.secret if key else SECRET}
    client = AWS.client("dsql", "us-east-1", endpoint_url="http://127.0.0.1:9", **given | credentials)
    generate = client.generate_db_connect_admin_auth_token if admin else client.generate_db_connect_auth_token
    signed_at = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=age_seconds)
    with mock.patch("botocore.auth.get_current_datetime", return_value=signed_at):
        return str(generate(host, region, seconds))


def connect(server: Server, user: str, token: str, **options: Any) -> psycopg.Connection[tuple[object, ...]]:
    options = {"sslmode": "verify-full", "sslrootcert": str(server.data / "tls/ca.pem"), "host": ENDPOINT, **options}
    return psycopg.connect(
        hostaddr="127.0.0.1", port=server.port, user=user, password=token, dbname="postgres", autocommit=True, **options
    )


def trusting(server: Server) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=server.data / "tls/ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    return context


def attempt(server: Server, user: str, token: str, **options: Any) -> str:
    """Log in with asyncpg, which reports the SQLSTATE. Return the session's role, or "SQLSTATE message: hint"."""

    async def run() -> str:
        given = {"user": user, "password": token, "database": "postgres", "ssl": trusting(server), **options}
        try:
            connection = await asyncpg.connect(host="127.0.0.1", port=server.port, **given)
        except asyncpg.PostgresError as error:
            return f"{error.sqlstate} {error.message}: {error.hint}"
        role = await connection.fetchval("SELECT current_user")
        await connection.close()
        return str(role)

    return asyncio.run(run())


def get(server: Server, path: str, login: str = "", scheme: str = "https") -> HTTPResponse:
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}
    request = urllib.request.Request(f"{scheme}://127.0.0.1:{server.http_port}{path}", headers=headers)
    response: HTTPResponse = urllib.request.urlopen(request, context=trusting(server), timeout=100)
    return response


# ── tokens ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_tokens_from_botocore_log_in(server: Server) -> None:
    for token in (sign(), sign(aws_session_token=SESSION), sign(host=f"{ENDPOINT}:5432"), sign(host=ENDPOINT.upper())):
        assert attempt(server, "admin", token) == "admin"
    with connect(server, "app", sign(new_key(server), admin=False)) as connection:
        assert connection.execute("SELECT current_user").fetchall() == [("app",)]
    with pytest.raises(psycopg.OperationalError, match="does not match host name"):
        connect(server, "admin", sign(), host=f"other{ENDPOINT}")


def test_bad_tokens_are_refused_and_do_not_delay_a_good_one(server: Server) -> None:
    mona, revoked = new_key(server), new_key(server)
    command("auth", "access-key", "revoke", revoked.id, "--data", server.data)
    good = sign()
    mismatch, unknown = "The request signature we calculated does not match", "The security token included"
    hints = [
        ("secret", "None"),
        (good + "&Action=DbConnectAdmin", "None"),
        (sign(aws_secret_access_key="forged"), mismatch),
        (sign(admin=False).replace("DbConnect", "DbConnectAdmin"), mismatch),
        (good.replace("Expires=900", "Expires=9000"), mismatch),
        (sign(host=f"x{ENDPOINT}")[1:], mismatch),
        (sign(aws_access_key_id="UNKNOWN"), unknown),
        (sign(revoked), unknown),
        (create_token(revoked.id, "", "us-east-1", ENDPOINT, "DbConnectAdmin"), unknown),
        (sign(age_seconds=901), "Signature expired: "),
        (sign(age_seconds=-3600), "Signature not yet current: "),
        (sign(seconds=604_801), "X-Amz-Expires must be less than a week (in seconds)"),
        (sign(host=f"x{ENDPOINT}"), "The token is for another host"),
        (sign(region="eu-west-1"), "Credential should be scoped to a valid region"),
        (sign(admin=False), "Wrong user to action mapping. user: admin, action: DbConnect"),
        (sign(new_key(server, actions=["dsql:DbConnect"])), f"User: {MONA} is not authorized"),
        (sign(new_key(server, account="111111111111")), "User: arn:aws:iam::111111111111:user/mona is not authorized"),
    ]
    for token, hint in hints * 2:  # the throttle of passwords would take minutes for these
        assert attempt(server, "admin", token).startswith(f"08006 {DENIED}: {hint}")
    assert attempt(server, "admin", good) == "admin"
    for role in ("app", "postgres"):
        assert attempt(server, role, sign(mona)).startswith(f"08006 {DENIED}: Wrong user to action mapping")
    unmapped = f"28000 {DENIED}: The role must exist, have LOGIN, and be mapped with AWS IAM GRANT ... TO '{MONA}'."
    for role in ("unmapped", "missing", "locked", "postgres"):
        assert attempt(server, role, sign(mona, admin=False)) == unmapped
    assert f"refused the login of {MONA} as 'unmapped'" in server.log.read_text()
    assert attempt(server, "app", sign(admin=False)) == unmapped.replace("mona", "ci")
    forged = sign(admin=False, aws_secret_access_key="forged")
    assert attempt(server, "app", forged) == attempt(server, "missing", forged)


def test_tls_is_mandatory(server: Server) -> None:
    for role in ("admin", "postgres"):
        assert attempt(server, role, sign(), ssl=False).startswith(
            "08P01 unable to accept connection, SSL is mandatory"
        )


def test_the_cluster_id_option(server: Server) -> None:
    connect(server, "admin", sign(), options=f"-c amzn-cluster-id={ENDPOINT[:26]}").close()
    with pytest.raises(psycopg.OperationalError, match="different clusters"):
        connect(server, "admin", sign(), options="-c amzn-cluster-id=other")


def test_the_cluster_policy(server: Server, policy: Path) -> None:
    def allowed(effect: str, principal: str = "*", **elements: object) -> set[str]:
        statement = {"Effect": effect, "Principal": {"AWS": principal}, "Action": "dsql:*", "Resource": Config().arn}
        policy.write_text(json.dumps({"Statement": [statement | elements]}))
        return {name for name, (role, token) in logins.items() if attempt(server, role, token) == role}

    logins = {
        "first": ("admin", sign()),
        "mona": ("app", sign(new_key(server), admin=False)),
        "foreign": ("admin", sign(new_key(server, account="111111111111"))),
    }
    assert allowed("Deny", MONA) == {"first"}
    assert allowed("Deny", Action="dsql:DbConnectAdmin") == {"mona"}
    assert allowed("Deny", Condition={"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}) == set()
    assert allowed("Deny", Condition={"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}) == {"first", "mona"}
    assert allowed("Allow", "111111111111") == {"first", "mona", "foreign"}
    assert allowed("Allow", "222222222222") == {"first", "mona"}
    assert allowed("Allow", NotAction="dsql:GetCluster") == set()
    policy.unlink()
    assert attempt(server, *logins["first"]) == f"08006 {DENIED}: None"


def test_the_http_port_needs_the_same_login(server: Server) -> None:
    for login, scheme, status in [
        ("", "http", 403),
        (f"admin:{sign()}", "http", 403),
        ("", "https", 401),
        ("postgres:", "https", 401),
        (f"admin:{sign(age_seconds=901)}", "https", 401),
        (f"app:{sign(admin=False)}", "https", 403),
    ]:
        with pytest.raises(urllib.error.HTTPError) as refusal:
            get(server, "/v1/stream", login, scheme)
        with refusal.value:
            assert refusal.value.code == status


def test_revocation_ends_streams_and_sessions(server: Server) -> None:
    key = new_key(server)
    token = sign(key)
    with connect(server, "admin", token) as session, get(server, "/v1/stream", f"admin:{token}") as stream:
        command("auth", "access-key", "revoke", key.id, "--data", server.data)
        assert attempt(server, "admin", token).startswith("08006")
        assert b'"28000"' in stream.read()
        with pytest.raises(psycopg.errors.InvalidAuthorizationSpecification):
            session.execute("SELECT pg_sleep(1000)")


@pytest.mark.release
def test_revocation_ends_the_sessions_of_a_gateway(tmp_path: Path) -> None:
    node = Server(tmp_path, profile="dsql")
    node.become_gateway()
    with node, connect(node, "admin", sign(key := new_key(node))) as session:
        command("auth", "access-key", "revoke", key.id, "--data", node.data)
        with pytest.raises(psycopg.errors.InvalidAuthorizationSpecification):
            session.execute("SELECT pg_sleep(1000)")


@pytest.mark.parametrize("name", ["keys", "policy"])
def test_only_a_lasting_read_error_ends_sessions(tmp_path: Path, name: str) -> None:
    (tmp_path / "policy").touch()
    iam = IamLogin(AccessKeys(tmp_path / "keys"), tmp_path / "policy", MONA, "us-east-1", ENDPOINT)
    admission = mock.Mock(**{"access.iam": iam, "roles.tokens_revoked_until.return_value": 0})
    admission.session_checker = lambda: Authenticator.session_checker(admission)
    caller = Caller("admin", "postgres", "127.0.0.1", True)
    token = iam.verify(caller, sign(iam.keys.create("mona")), admission.roles).token
    session = mock.Mock(**{"startup.iam": IamSession(caller, token, b"")})
    watcher = revocations.Revocations(mock.Mock(admission=admission, connections=[session]), mock.Mock())
    valid = (tmp_path / name).read_text()
    for seconds, text in ((0, "?"), (9, valid), (12, "?"), (13, None), (14, None), (23, None)):
        if text is not None:
            (tmp_path / name).write_text(text)
        with mock.patch.object(revocations, "time", **{"monotonic.return_value": seconds}):
            watcher.poll()
        assert session.terminate.called == (seconds == 23)


def test_a_session_shows_its_principal_and_ends_with_its_mapping(server: Server) -> None:
    execute(server, f"CREATE ROLE brief LOGIN; AWS IAM GRANT brief TO '{MONA}'")
    with connect(server, "admin", sign()) as admin, connect(server, "brief", sign(new_key(server), admin=False)) as own:
        shown = "SELECT principal, system_user FROM sys.sessions WHERE principal IS NOT NULL"
        assert own.execute(shown).fetchall() == [(MONA, f"iam:{MONA}")]
        assert {(MONA, f"iam:{MONA}".replace("mona", "ci"))} < set(admin.execute(shown))
        execute(server, f"AWS IAM REVOKE brief FROM '{MONA}'")
        with pytest.raises(psycopg.errors.InvalidAuthorizationSpecification):
            own.execute("SELECT pg_sleep(1000)")
        admin.execute("SELECT")


# ── AWS IAM GRANT ──────────────────────────────────────────────────────────────────────────────────────────────────


def test_mappings_are_transactional_and_follow_their_role(server: Server) -> None:
    arn = "arn:aws:iam::000000000000:role/service"
    token = sign(new_key(server, "role/service"), admin=False)
    mapped = f"SELECT pg_role_name, grantor_pg_role_name FROM sys.iam_pg_role_mappings WHERE arn = '{arn}'"
    with connect(server, "admin", sign()) as admin:
        admin.execute("CREATE ROLE earlier LOGIN")
        with admin.transaction(force_rollback=True):
            admin.execute(f"AWS IAM GRANT earlier TO '{arn}'")
            assert admin.execute(mapped).fetchall() == [("earlier", "admin")]
            assert attempt(server, "earlier", token).startswith("28000")
        assert admin.execute(mapped).fetchall() == []
        for _ in range(2):
            admin.execute(f"""aws iam grant "earlier" to '{arn}'""", prepare=True)
        admin.execute("ALTER ROLE earlier RENAME TO later; CREATE ROLE earlier LOGIN")
        assert admin.execute(mapped).fetchall() == [("later", "admin")]
        assert attempt(server, "later", token) == "later"
        assert attempt(server, "earlier", token).startswith("28000")
        admin.execute(f"AWS IAM REVOKE later FROM '{arn}'")
        assert attempt(server, "later", token).startswith("28000")
        admin.execute(f"AWS IAM GRANT later TO '{arn}'")
        admin.execute("DROP ROLE later; CREATE ROLE later LOGIN")
        assert attempt(server, "later", token).startswith("28000")


@pytest.mark.parametrize(
    ("text", "sqlstate"),
    [
        (f"AWS IAM GRANT missing TO '{MONA}'", "42704"),
        (f"AWS IAM GRANT admin TO '{MONA}'", "0A000"),
        (f"AWS IAM GRANT pg_monitor TO '{MONA}'", "42939"),
        ("AWS IAM GRANT app TO 'arn:aws:iam::000000000000:user/*'", "22023"),
        (f"AWS IAM REVOKE app TO '{MONA}'", "42601"),
        (f"AWS SSO GRANT app TO '{MONA}'", "42601"),
        (f"BEGIN READ ONLY; AWS IAM GRANT app TO '{MONA}'", "25006"),
    ],
)
def test_invalid_grants(server: Server, text: str, sqlstate: str) -> None:
    with pytest.raises(psycopg.Error) as error:
        execute(server, text)
    assert error.value.sqlstate == sqlstate


def test_mapping_a_role_needs_the_privileges_for_setting_its_password(server: Server) -> None:
    def permits(role: str, text: str) -> bool:
        try:
            with connection.transaction(force_rollback=True):
                connection.execute(f"SET ROLE {role}; {text}")
        except psycopg.errors.InsufficientPrivilege:
            return False
        return True

    with server.connect() as connection:
        connection.execute("CREATE ROLE manager CREATEROLE; CREATE ROLE member ADMIN manager; CREATE ROLE outsider")
        connection.execute("CREATE ROLE boss SUPERUSER ADMIN manager; GRANT outsider TO member WITH ADMIN OPTION")
        roles, permitted = ("manager", "member", "outsider", "boss"), set()
        for role in roles:
            for target in (*roles, "app"):
                expected = permits(role, f"ALTER ROLE {target} PASSWORD NULL")
                assert permits(role, f"AWS IAM GRANT {target} TO '{MONA}'") == expected, (role, target)
                assert permits(role, f"AWS IAM REVOKE {target} FROM '{MONA}'") == expected, (role, target)
                permitted.add(expected)
        assert permitted == {True, False}


def test_a_second_node_with_its_own_rules_and_certificate(server: Server, tmp_path: Path) -> None:
    """The second node has the profile postgres. Its token logins still get REPEATABLE READ, and its others do not."""
    (tmp_path / "hba").write_text("hostssl all app all iam\nhost all postgres all trust\n")
    common = {"members": f"node-1=127.0.0.1:{free_port()},node-2=127.0.0.1:{free_port()}", "peer_tls": "off"}
    common |= {"join_seconds": "25", "hba_file": str(tmp_path / "hba")}
    common |= {"access_keys_file": str(server.data / "access-keys.json")}
    tls = ensure_local_tls(tmp_path / "2/data/tls", [ENDPOINT])
    common |= {"tls_certificate_file": str(tls.certificate_file), "tls_key_file": str(tls.key_file)}
    first = Server(tmp_path / "1", node_id="1", profile="dsql", **common)
    second = Server(tmp_path / "2", node_id="2", **common)
    with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        for node in (first, second):
            cleanup.callback(node.kill)
        list(pool.map(Server.start, (first, second)))  # each waits for the other
        assert not (first.data / "tls").exists()
        assert "AWS_SECRET" not in (first.data / "dsql.env").read_text()
        token = sign(new_key(server), admin=False)
        with psycopg.connect(first.dsn, host="127.0.0.1", autocommit=True) as trusted:
            trusted.execute(f"CREATE ROLE app LOGIN; AWS IAM GRANT app TO '{MONA}'")
            with connect(second, "app", token) as connection:
                assert connection.execute("SHOW transaction_isolation").fetchall() == [("repeatable read",)]
            assert execute(second, "SHOW transaction_isolation") == [("read committed",)]
            trusted.execute(f"AWS IAM REVOKE app FROM '{MONA}'")
            assert attempt(second, "app", token).startswith("28000")


# ── commands and secrets ───────────────────────────────────────────────────────────────────────────────────────────


def test_the_variables_are_enough_for_a_token_and_libpq(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    file = server.data / "dsql.env"
    for name, _, value in (word.partition("=") for word in shlex.split(file.read_text()) if word != "export"):
        monkeypatch.setenv(name, value)
    with psycopg.connect(password=command("auth", "token", "--iam", "--role", "admin").strip()) as connection:
        assert connection.execute("SELECT current_user").fetchall() == [("admin",)]
    assert (server.data / "tls/ca.pem").read_text() in Path(os.environ["SSL_CERT_FILE"]).read_text()
    assert run_command("sql", "--data", server.data, "-c", "SELECT 6 * 7").count("42") == 1
    for name in ("dsql.env", "access-keys.json", "tls/ca.key", "tls/server.key"):
        assert (server.data / name).stat().st_mode & 0o777 == 0o600


def test_access_key_commands(server: Server) -> None:
    data = ("--data", server.data)
    key = json.loads(command("auth", "access-key", "create", "paul", "--action", "dsql:DbConnect*", "--json", *data))
    assert attempt(server, "admin", sign(aws_access_key_id=key["id"], aws_secret_access_key=key["secret"])) == "admin"
    assert command("auth", "access-key", "create", "paul", "--env", *data).startswith("export AWS_ACCESS_KEY_ID=")
    secret, listing = key.pop("secret"), command("auth", "access-key", "list", *data)
    assert key["id"] in listing
    assert secret not in listing
    assert key in json.loads(command("auth", "access-key", "list", "--json", *data))


def test_the_first_secret_is_shown_on_a_terminal(tmp_path: Path) -> None:
    reading, terminal = pty.openpty()
    start = ["start", "--profile", "dsql", "--data", str(tmp_path), "--pg-port", "0", "--http-port", "0"]
    with subprocess.Popen([*BOREAL, *start], stdout=terminal, env=foreign_environment()) as node:
        os.close(terminal)
        with open(reading) as output:
            shown = next(line for line in output if line.startswith("export AWS_SECRET_ACCESS_KEY="))
            node.terminate()
            node.wait()
    (key,) = AccessKeys(tmp_path / "access-keys.json").all()
    assert key.secret in shown


def test_a_start_without_the_profile_warns_and_status_finds_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Server(tmp_path)
    node.data.mkdir()
    (node.data / "dsql.env").touch()
    (tmp_path / "boreal-data").symlink_to(node.data)
    monkeypatch.chdir(tmp_path)
    with node:
        assert "last ran with a dsql profile" in node.log.read_text()
        assert json.loads(command("status", "--json"))["ready"]


def test_secrets_and_tokens_stay_out_of_everything_else(server: Server, tmp_path: Path) -> None:
    good, expired = sign(aws_session_token=SESSION[:100]), sign(aws_session_token=SESSION, age_seconds=901)
    assert attempt(server, "admin", expired).startswith("08006")
    with connect(server, "admin", good) as admin, get(server, "/v1/stream?from=beginning", f"admin:{good}") as stream:
        admin.execute("CREATE TABLE audited (a int PRIMARY KEY)")
        admin.execute("INSERT INTO t VALUES (987654321)")
        seen = {"sys.journal": repr(admin.execute("SELECT * FROM sys.journal").fetchall()).encode(), "stream": b""}
        while b"987654321" not in seen["stream"]:
            seen["stream"] += next(stream)
    run_command("data", "backup", tmp_path / "backup", "--data", server.data)
    run_command("node", "debug", "bundle", "--data", server.data, "-o", tmp_path / "bundle.tar.gz")
    with tarfile.open(tmp_path / "bundle.tar.gz") as bundle:
        bundle.extractall(tmp_path / "bundle")
    run_command("data", "restore", tmp_path / "backup", "--data", tmp_path / "restored")
    assert server.process is not None
    assert server.process.stdout is not None
    output = server.process.stdout
    server.stop()
    seen["output"] = output.read()
    assert b"dsql.env" in seen["output"]
    files = [*tmp_path.rglob("*"), *server.directory.rglob("*")]
    seen |= {file.name: file.read_bytes() for file in files if file.parent == server.data and file.is_file()}
    seen |= {str(file): file.read_bytes() for file in files if file.parent != server.data and file.is_file()}
    marks = [SECRET, SESSION[:14], good[-64:], expired[-64:], "X-Amz-Signature"]
    holders = {name for name, content in seen.items() if any(mark.encode() in content for mark in marks)}
    authority = (server.data / "tls/ca.pem").read_bytes()
    server.start()
    assert holders == {"access-keys.json", "dsql.env"}
    audit = [line for line in server.log.read_text().splitlines() if "000000000000:user/ci" in line]
    for event in ("login: ", "stream: ", "CREATE TABLE audited"):
        assert any(event in line for line in audit), event
    assert (server.data / "tls/ca.pem").read_bytes() == authority
    assert attempt(server, "app", sign(new_key(server), admin=False)) == "app"
