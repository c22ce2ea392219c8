"""`boreal node debug bundle` collects diagnostics from a healthy, hung or stopped node, and contains no user data.

Method: run real nodes with all logging enabled, and put one marker word into every value, statement and password. Then
search the bundle for that word and for the node's tokens and keys.
"""

from __future__ import annotations

import io
import json
import os
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from deploy.server.certificates import make_token_key
from deploy.server.config import Config
from deploy.server.debug.bundle import CollectedPart, run_with_limits, take
from deploy.server.debug.collectors import Subject, log
from deploy.server.debug.log_redaction import redact
from deploy.server.debug.stacks import NoStacks
from deploy.server.debug.stacks import take as take_stacks
from loadtest.target import foreign_environment
from tests.server import Server

SECRET = "mellon"
LOST = "SELECT * FROM t WHERE a = 'mellon'"


def bundle(server: Server, *options: str) -> dict[str, str]:
    """Create a bundle with the CLI, as a user would for support. Return its contents by file name."""
    done = subprocess.run(
        [sys.executable, "-m", "deploy.cli", "node", "debug", "bundle", "-o", "-", "--data", server.data, *options],
        capture_output=True,
        check=False,
        env=foreign_environment(),
    )
    assert done.returncode == 0, done.stderr.decode()
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        found = {}
        for member in archive:
            content = archive.extractfile(member)
            assert content is not None
            found[Path(member.name).name] = content.read().decode()
    assert found["SUMMARY.txt"] == done.stderr.decode().rstrip("\n")
    return found


def test_bundle_contains_no_user_data(tmp_path: Path) -> None:
    make_token_key(tmp_path)
    rules = tmp_path / "hba"
    rules.write_text("local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n")
    server = Server(
        tmp_path / SECRET[:3],
        audit_log="true",
        log_lock_waits="true",
        hba_file=str(rules),
        token_keys_file=str(tmp_path / "token.pem"),
    )
    server.environment["MELLON"] = SECRET
    with server:
        local = {"host": str(server.data)}
        with server.connect(**local) as connection:
            connection.execute("ALTER ROLE ALL SET log_min_duration_statement = 0")
        with server.connect(**local) as connection:
            connection.execute("CREATE TABLE t (a text PRIMARY KEY)")
            connection.execute(f"CREATE ROLE app LOGIN PASSWORD '{SECRET}'")
            connection.execute(f"INSERT INTO t VALUES ('{SECRET}'), ('a\n{SECRET}: {SECRET}')")
            connection.execute(f"COMMENT ON TABLE t IS '{SECRET}'")
            connection.execute("SELECT %s", [SECRET])
            connection.execute("SET ROLE app")
            for statement in (LOST, f"INSERT INTO t VALUES ('{SECRET}')", f"SELECT '{SECRET}'::int"):
                with suppress(psycopg.Error):
                    connection.execute(statement)
        with pytest.raises(psycopg.OperationalError):
            server.connect(password=SECRET)
        assert SECRET in server.log.read_text()
        found = bundle(server)
        hidden = [SECRET, json.loads((server.data / "control.json").read_text())["token"]]
        hidden += (tmp_path / "token.key").read_text().splitlines()[1:-1]
    for name, content in found.items():
        assert not [each for each in hidden if each in content], name
    assert "duration" in found["log.txt"]
    assert "login refused" in found["log.txt"]
    assert json.loads(found["status.json"])["ready"]
    assert found["problems.txt"] == "none"
    assert "boreal_commit_seconds_bucket" in found["metrics.txt"]
    assert "_periodic_cleanup" in found["tasks.txt"]
    assert "deploy/tools/cli/main.py" in found["stacks.txt"]
    assert json.loads(found["settings-in-force.json"])["audit_log"]
    assert "journal/events" in found["files.txt"]


def parts(server: Server, log: Path | None = None) -> dict[str, CollectedPart]:
    subject = Subject(Config.of(data_directory=str(server.data)), "none.service", log, 100)
    return {part.name: part for part in take(subject, seconds_max=3)}


def test_a_node_that_hangs_or_has_ended() -> None:
    with Server() as server:
        assert server.process is not None
        server.process.send_signal(signal.SIGSTOP)
        hung = parts(server)
        server.process.send_signal(signal.SIGCONT)
        server.kill()
        ended = parts(server, server.log)
    assert hung["node.json"].error == "timed out after 3 s"
    assert "is stopped" in hung["stacks.txt"].error
    assert b"T (stopped)" in hung["process.txt"].content
    assert "does not respond" in ended["node.json"].error
    assert "no node is running" in ended["process.txt"].error
    for found in (hung, ended):
        assert b"listening after" in found["log.txt"].content
        assert b"journal/events" in found["files.txt"].content


def test_collector_has_time_and_size_limits() -> None:
    def endless() -> str:
        subprocess.run(["sleep", "60"], check=False)
        return ""

    began = time.monotonic()
    assert run_with_limits(endless, 0.2) == (b"", "timed out after 0.2 s")
    assert time.monotonic() - began < 30
    assert run_with_limits(lambda: "a" * 100, 30, 10) == (b"a" * 10, "truncated to 10 bytes")
    assert run_with_limits(lambda: str(1 // 0), 30) == (b"", "division by zero")
    assert run_with_limits(lambda: "a" * 100_000, 30) == (b"a" * 100_000, "")


@pytest.fixture
def busy() -> Iterator[subprocess.Popen[bytes]]:
    """Yield a process that holds the GIL indefinitely, so that no other Python thread can run."""
    work = "from deploy.server.debug.stacks import install_handler; install_handler(); print(flush=True); "
    work += "import re; re.match('(a*)*b', 'a' * 99)"
    with subprocess.Popen([sys.executable, "-c", work], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process
        process.kill()


def test_stacks_of_an_unresponsive_process(busy: subprocess.Popen[bytes]) -> None:
    for _ in range(2):
        text = take_stacks(busy.pid)
        assert text.count("Current thread") == 3
        assert "in match" in text


def test_process_without_a_stack_dump_handler_is_left_running() -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        with pytest.raises(NoStacks):
            take_stacks(process.pid)
        assert process.poll() is None
        process.kill()


LINES = """\
2026-12-20 14:03:00,123 INFO deploy.server.node.server: the journal begins at position 7 now
2026-12-20 14:03:00,123 ERROR deploy.server.node.server: the node stops: 'mellon'; \
"it's mellon", behind key 6d656c6c6f6e6d656c6c6f6e6d656c6c6f6e
deploy.server.node.server: [Errno 13] Permission denied: '/var/lib/boreal/view'
frontend.session.protocol.statement_timer: process 7, role app, database "t": duration: 8.1 ms  statement: SELECT \
'mellon'
boreal.audit: refused: role app, reason permission denied for table t, statement SELECT 'mellon'
Traceback (most recent call last):
  File "/opt/boreal/a.py", line 1, in a
    return b[c]
           ~^^^
  File "<plan 7>", line 1, in a
    return row[0] == 'mellon'
sqlglot.errors.ParseError: Expecting ). Line 1, Col: 20.
  SELECT mellon
mellon: mellon
mellon

Fatal Python error: Segmentation fault
terminate called after throwing 'mellon'
{"time":"t","level":"info","logger":"a","message":"b  statement: mellon","statement":"mellon","exception":"KeyError: \
mellon"}"""
KEPT = """\
2026-12-20 14:03:00,123 INFO deploy.server.node.server: the journal begins at position 7 now
2026-12-20 14:03:00,123 ERROR deploy.server.node.server: the node stops: (8 characters); \
(13 characters), behind key (36 characters)
deploy.server.node.server: [Errno 13] Permission denied: '/var/lib/boreal/view'
frontend.session.protocol.statement_timer: process 7, role app, database "t": duration: 8.1 ms  statement: (15 \
characters)
boreal.audit: refused: role app, reason permission denied for table t, statement (15 characters)
Traceback (most recent call last):
  File "/opt/boreal/a.py", line 1, in a
    return b[c]
           ~^^^
  File "<plan 7>", line 1, in a
(29 characters)
sqlglot.errors.ParseError: (29 characters)
(15 characters)
(14 characters)
(6 characters)

Fatal Python error: Segmentation fault
(40 characters)
{"time":"t","level":"info","logger":"a","message":"b  statement: (6 characters)","exception":"(16 characters)"}"""


def test_log_redaction() -> None:
    assert list(redact(LINES.splitlines())) == KEPT.splitlines()


JOURNAL = """\
{"MESSAGE":"Starting boreal.service - Boreal SQL database \
node...","SYSLOG_IDENTIFIER":"systemd","PRIORITY":"6","__REALTIME_TIMESTAMP":"1797787064000000"}
{"MESSAGE":"boreal.audit: refused: role app, statement SELECT \
'mellon'","SYSLOG_IDENTIFIER":"boreal","PRIORITY":"4","__REALTIME_TIMESTAMP":"1797787065000000"}
{"MESSAGE":[109,101,108,108,111,110,255],"SYSLOG_IDENTIFIER":"boreal","PRIORITY":"6","__REALTIME_TIMESTAMP":"1797787066000000","_PID":"7"}
{"MESSAGE":"boreal.service: Main process exited, code=killed, \
status=9/KILL","SYSLOG_IDENTIFIER":"systemd","PRIORITY":"5","__REALTIME_TIMESTAMP":"1797787067000000"}
"""
"""Log entries in the format of `journalctl --output json`."""


def test_log_is_read_from_journald(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("deploy.server.debug.collectors._run", lambda *command: JOURNAL)
    text = log(Subject(Config.of(data_directory=str(tmp_path)), "boreal.service", None, 100))
    assert text.splitlines() == [
        "2026-12-20 17:17:44 <6> systemd: Starting boreal.service - Boreal SQL database node...",
        "2026-12-20 17:17:45 <4> boreal.audit: refused: role app, statement (15 characters)",
        "2026-12-20 17:17:46 <6> ",
        "2026-12-20 17:17:47 <5> systemd: boreal.service: Main process exited, code=killed, status=9/KILL",
    ]


def test_bundle_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    """The command also works if no node has ever used the data directory."""
    file = tmp_path / "bundle.tar.gz"
    command = [sys.executable, "-m", "deploy.cli", "node", "debug", "bundle", "-o", file, "--data", tmp_path / "none"]
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=foreign_environment())
    assert done.stdout == f"written: {file}, {file.stat().st_size:,} bytes\n"
    assert os.stat(file).st_mode & 0o777 == 0o600
