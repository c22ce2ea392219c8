"""`boreal sql`: how it finds a node, splits scripts, and prints results and errors.

Method: run the command against a real node. The real psql is the oracle for the output format.
"""

from __future__ import annotations

import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from deploy.hosts.requirements import OMITTED
from deploy.server.data_directory import lock
from deploy.tools.cli import discovery
from deploy.tools.cli.errors import CommandError
from deploy.tools.cli.main import main
from deploy.tools.cli.sql import run_statements
from deploy.tools.cli.sql_client import Client, PrintingClient
from deploy.tools.cli.target import Target, from_parameters
from deploy.tools.sql_scripts import statements
from loadtest.postgresql import client
from tests.deploy.tools.cli.terminal import ROOT, paste
from tests.server import Server

pytestmark = pytest.mark.xdist_group("boreal_sql")
BOREAL = f"{sys.executable} -m deploy.cli"

SCRIPT = r"""
CREATE TABLE shown (id int PRIMARY KEY, note text, price numeric(6,2), sold bool, tags text[]);
INSERT INTO shown VALUES (1, 'a;b', 1.5, true, '{x,y}'), (20, E'two\nlines\';', NULL, false, NULL) RETURNING id;
COPY shown (id, note) FROM STDIN;
300	日本語;
\.
SELECT * FROM shown ORDER BY id; SELECT $$;$$ AS ";", ':x' IS NULL AS never WHERE false;
/* a /* nested */ comment; */ COPY (SELECT id FROM shown ORDER BY id) TO STDOUT; -- the end;
BEGIN; SHOW transaction_isolation; DROP TABLE shown; COMMIT
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Server() as running:
        yield running


def sql(server: Server, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
    return paste(f"{BOREAL} sql --data {server.data} {shlex.join(arguments)}", given=given)


@pytest.mark.parametrize("options", ["", "-f script.sql --csv"])
def test_a_script_prints_what_psql_prints(server: Server, tmp_path: Path, options: str) -> None:
    (tmp_path / "script.sql").write_text(SCRIPT)
    run = partial(paste, given="" if options else SCRIPT, directory=tmp_path)
    expected = run(f"PGCLIENTENCODING=UTF8 {client('psql')} -X '{server.dsn}' {options}")
    done = run(f"{BOREAL} sql --data {server.data} {options}")
    assert (done.returncode, done.stderr, expected.stderr) == (0, "", "")
    assert done.stdout.splitlines() == [line.rstrip() for line in expected.stdout.splitlines()]


def test_the_first_error_ends_the_command(server: Server) -> None:
    create = "CREATE TABLE once (id int PRIMARY KEY); INSERT INTO once VALUES (1)"
    done = sql(server, "-c", create, "-c", "INSERT INTO once VALUES (1)", "-c", "SELECT 1")
    assert (done.returncode, done.stdout) == (1, "CREATE TABLE\nINSERT 0 1\n")
    assert done.stderr.startswith("ERROR:  23505: duplicate key")
    assert "\nDETAIL:  Key (id)=(1) already exists." in done.stderr
    done = sql(server, given="DROP TABLE IF EXISTS absent;\nSELECT absent(1);\nSELECT 1;")
    assert (done.returncode, done.stdout) == (1, "DROP TABLE\n")
    notice, error, line, caret, hint = done.stderr.splitlines()
    assert (notice[:7], error[:14], hint[:5]) == ("NOTICE:", "ERROR:  42883:", "HINT:")
    assert caret.index("^") == line.index("absent")


def test_a_url_and_its_overrides(server: Server) -> None:
    assert sql(server, given="CREATE DATABASE other; CREATE ROLE mona LOGIN;").returncode == 0
    ask = f"{BOREAL} sql postgresql://mona@127.0.0.1:{server.port}/other --plain -c 'SELECT user, current_database()'"
    assert paste(ask).stdout == "mona\tother\n"
    assert paste(f"{ask} -U postgres -d postgres").stdout == "postgres\tpostgres\n"


@pytest.mark.parametrize(
    ("variables", "arguments"),
    [
        ("PGHOST=127.0.0.1 PGPORT={0} PGUSER=lisa PGDATABASE=hers PGAPPNAME=a PGOPTIONS='-c a.b=1'", ""),
        ("PGHOST=127.0.0.1 PGPORT=1 PGUSER=absent PGDATABASE=hers PGAPPNAME=a", "-p {0} -U lisa"),
        ("PGUSER=lisa", "'postgresql://127.0.0.1:1,127.0.0.1:{0}/hers?connect_timeout=50&application_name=a'"),
        ("PGAPPNAME=a", "'postgresql:///hers?host=127.0.0.1&port={0}&user=lisa&options=-c%20a.b%3D1+2'"),
    ],
)
def test_variables_and_urls_mean_the_same_as_in_psql(server: Server, variables: str, arguments: str) -> None:
    with server.connect() as connection:
        if not connection.execute("SELECT FROM pg_roles WHERE rolname = 'lisa'").rowcount:
            connection.execute("CREATE ROLE lisa LOGIN")
            connection.execute("CREATE DATABASE hers")
    query = "SELECT user, current_database(), current_setting('application_name'), current_setting('a.b', true)"
    ours, theirs = [
        paste(f'{variables} {program} {arguments} --csv -c "{query}"'.format(server.port)).stdout
        for program in (f"{BOREAL} sql", f"{client('psql')} -X")
    ]
    assert ours == theirs
    assert "lisa,hers,a," in ours


def test_variables_that_are_refused_or_meant_for_another_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PGSERVICE", "production")
    with pytest.raises(CommandError, match="PGSERVICE is not supported"):
        from_parameters({"host": "db"})
    assert from_parameters({"host": "db"}, is_dsql_only=True) == Target("db")
    monkeypatch.setenv("PGHOST", "a.dsql.us-east-1.localhost")
    assert from_parameters({"host": "db"}) == Target("db")


@pytest.mark.parametrize(
    ("variables", "is_followed"),
    [
        ({"CLUSTER_ZONE": "us-central1-a"}, True),
        ({"CLUSTER_ZONE": "dsql.us-east-1.localhost", "PGHOSTADDR": "127.0.0.1", "PGHOST": "db"}, True),
        ({"CLUSTER_ZONE": "dsql.us-east-1.localhost", "PGHOSTADDR": "127.0.0.1"}, False),
    ],
)
def test_tls_is_never_silently_weaker(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], variables: dict[str, str], is_followed: bool
) -> None:
    for name, value in (variables | {"PGSSLMODE": "verify-full", "HOME": "/absent"}).items():
        monkeypatch.setenv(name, value)
    for is_dsql_only in (False, True):
        found = from_parameters({"host": "db"}, is_dsql_only=is_dsql_only)
        assert found == Target("db", sslmode="verify-full" if is_followed else "prefer")
        assert ("PGSSLMODE" in capsys.readouterr().err) != is_followed
    with pytest.raises(CommandError, match="needs sslrootcert"):
        from_parameters({"sslmode": "verify-ca"})


def test_the_password_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PGPASSWORD", raising=False)
    (path := tmp_path / "pgpass").write_text("db:*:*:other:wrong\nshort\ndb:5433:*:postgres:a\\:b\n*:*:*:*:late\n")
    for mode, expected in ((0o600, "a:b"), (0o640, "")):
        path.chmod(mode)
        assert Target("db", passfile=str(path)).find_password() == expected


def test_the_host_and_port_options_of_psql(server: Server) -> None:
    for options in (f"-h 127.0.0.1 -p {server.port}", f"--port {server.port}"):
        assert paste(f"{BOREAL} sql {options} --plain -c 'SELECT 1'").stdout == "1\n"


def test_backslash_commands_are_rejected(server: Server) -> None:
    for done in (sql(server, "-c", r"\dt"), sql(server, given="SELECT 1;\n\\dt\n")):
        assert done.returncode == 1
        assert done.stderr.startswith("Error: backslash commands work only in the interactive shell\nHint: ")


def test_the_search_order(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(discovery, "INSTALLED_SOCKETS", tmp_path / "run")
    assert discovery.local() == Target("127.0.0.1", 5433, is_guess=True)
    Path("boreal-data").symlink_to(server.data)
    assert discovery.local().port == server.port
    Path("boreal-service").mkdir()
    assert discovery.local().port == server.port
    with lock(Path("boreal-service")), pytest.raises(CommandError, match="both"):
        discovery.running_directory()
    Path("run").mkdir()
    Path("run/.s.PGSQL.7").touch()
    assert discovery.local().port == server.port
    Path("boreal-data").unlink()
    with pytest.raises(CommandError, match="nothing is running in boreal-service"):
        discovery.local()
    Path("boreal-service").rename("elsewhere")
    assert discovery.local().port == 7


def test_a_demo_is_found_only_on_the_default_port_and_without_a_database_here(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    (demo := tmp_path / "boreal-demo-1").symlink_to(server.data)
    assert discovery.node_directory(None) == Path("boreal-data")
    monkeypatch.setattr(Target, "port", server.port)
    assert discovery.node_directory(None) == demo
    Path("boreal-data").mkdir()
    assert discovery.node_directory(None) == Path("boreal-data")


def test_the_check_of_a_guessed_port_prints_nothing(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    with PrintingClient(Target(port=server.port, is_guess=True), is_plain=True) as guessed:
        assert guessed.execute("SELECT 1", ())
    assert capsys.readouterr().out == "1\n"


def test_a_statement_is_not_cut_off_at_a_nul_character(server: Server) -> None:
    done = sql(server, given="CREATE TABLE kept AS SELECT 1 AS n;\nDELETE FROM kept\0 WHERE false;")
    assert (done.returncode, done.stderr.splitlines()[0]) == (1, "Error: SQL cannot contain a NUL character")
    assert sql(server, "--plain", "-c", "TABLE kept").stdout == "1\n"


def test_variables_do_not_affect_a_named_node(server: Server) -> None:
    variables = (
        "PGHOSTADDR=192.0.2.1 PGSSLMODE=verify-full PGREQUIREAUTH=md5 PGOPTIONS=-cx PGTARGETSESSIONATTRS=standby"
    )
    variables += " PGSERVICE=none PGSSLCERTMODE=allow PGMAXPROTOCOLVERSION=latest PGTZ=nowhere"
    assert paste(f"{variables} {BOREAL} sql --socket {server.data} --plain -c 'SELECT 1'").stdout == "1\n"


def test_parameters_arrive_unchanged_and_take_precedence(server: Server) -> None:
    value = "two  words\\ -c a.c=1\t'\\"
    with Client(Target(port=server.port, options="-c a.b=theirs"), parameters={"a.b": value}) as connection:
        assert connection.run("SELECT current_setting('a.b'), current_setting('a.c', true)") == [[value, None]]


def test_a_wait_for_a_silent_server_ends(server: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(CommandError, match="timed out"):
        Client(Target(port=silent.getsockname()[1], connect_timeout=1))
    with Client(Target(port=server.port)) as connection:
        connection.timeout_seconds = 0.01
        with pytest.raises(TimeoutError):
            connection.run("SELECT pg_sleep(999)")


def test_without_locust_and_pgcli(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in OMITTED:
        monkeypatch.setitem(sys.modules, name, None)
    assert "needs Locust" in CliRunner().invoke(main, ["load", "--data", str(server.data)]).stderr
    assert CliRunner().invoke(main, ["sql", "--data", str(server.data), "--plain", "-c", "SELECT 1"]).stdout == "1\n"
    for stream in ("stdin", "stdout"):
        monkeypatch.setattr(sys, stream, Mock(isatty=lambda: True))
    with pytest.raises(CommandError, match="needs pgcli"):
        run_statements(Target(port=server.port), [], plain=False)


def test_a_server_starts_without_the_driver() -> None:
    modules = "deploy.tools.cli.main, deploy.server.node.server, deploy.control.fleet.server, deploy.control.fleet.host"
    subprocess.run([sys.executable, "-c", f"import sys, {modules}; assert 'psycopg' not in sys.modules"], check=True)


def test_a_fatal_error_is_printed(server: Server) -> None:
    done = sql(server, "-c", "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")
    assert done.returncode == 1
    assert done.stderr.startswith("FATAL:  57P01")
    assert "the connection to the node was lost" in done.stderr


def test_ctrl_c_cancels_the_statement(server: Server) -> None:
    sleeping = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query = 'SELECT pg_sleep(1000)'"
    command = [*BOREAL.split(), "sql", "--data", str(server.data), "-c", "SELECT pg_sleep(1000)"]
    # A test run that was started as a background job ignores SIGINT, and its children would inherit that.
    restore = partial(signal.signal, signal.SIGINT, signal.SIG_DFL)
    with (
        server.connect() as connection,
        subprocess.Popen(command, stderr=subprocess.PIPE, cwd=ROOT, preexec_fn=restore) as process,
    ):
        while connection.execute(sleeping).fetchone() == (0,):
            assert process.poll() is None
            time.sleep(0.05)
        process.send_signal(signal.SIGINT)
        assert process.communicate()[1].strip() == b"Aborted!"
        while connection.execute(sleeping).fetchone() != (0,):
            time.sleep(0.05)


def test_ctrl_c_is_not_lost_among_notices(server: Server) -> None:
    interrupt = Mock(side_effect=KeyboardInterrupt)
    with Client(Target(port=server.port), on_notice=interrupt) as connection, pytest.raises(KeyboardInterrupt):
        connection.run("DO $$BEGIN RAISE NOTICE 'interrupted here'; END$$")


def test_a_closed_pipe_ends_the_command_silently(server: Server) -> None:
    done = paste(f"{BOREAL} sql --data {server.data} --plain -c 'SELECT generate_series(1, 50000)' | head -n 1")
    assert (done.stdout, done.stderr) == ("1\n", "")


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT 'a;\nb''; c';",
        "SELECT E'a''\\';\n;';",
        "SELECT 'a\\', date'\\';",
        'SELECT 1 AS "a;\n""b";',
        "DO $x$ BEGIN\nPERFORM $$;$$;\nEND $x$;",
        "SELECT a$b$, $1;",
        "SELECT 1 -- it's;\n/* ;\n/* ' */ ; */;",
        "CREATE RULE r AS ON INSERT TO t DO (SELECT 1;\nSELECT 2);",
    ],
)
def test_semicolons_that_do_not_end_a_statement(statement: str) -> None:
    lines = f"{statement} {statement}\nSELECT 'open;".splitlines(keepends=True)
    assert list(statements(lines)) == [statement, statement, "SELECT 'open;"]
