"""Every failure of the `boreal` command is a plain sentence with a next step, without Python's own wording.

Method: a table of wrong commands runs in a directory of broken files, against ports on which other programs listen.
Commands run in this process, except those that start a node.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import shlex
import socket
import socketserver
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

import deploy
from deploy.server.certificates import make_authority
from deploy.server.config import ConfigError
from deploy.server.data_directory import lock
from deploy.tools.cli import discovery
from deploy.tools.cli.main import main
from deploy.tools.cli.reference import all_commands
from deploy.tools.cli.target import Target
from journal.errors import EXTRAS_HINT
from tests.deploy.tools.cli.terminal import paste
from tests.local_cluster import LocalCluster

PYTHON_TEXT = re.compile(r"Traceback|Errno|urlopen|\w+Error|\$\.|`(int|str)`|_ssl\.c|codec|cryptography\.io|unexpected")
REPLIES = {
    "ssh": b"SSH-2.0-other\r\n",
    "web": b"HTTP/1.0 200 OK\r\n\r\n<html>",
    "empty": b"HTTP/1.0 404 Not Found\r\n\r\n",
}

# command | what is wrong | what to do
CASES = """
status --url http://127.0.0.1:{closed} | connection refused | `boreal start`
status --url http://mona:secret@127.0.0.1:{closed} | http://mona@127.0.0.1 | `boreal start`
status --url http://127.0.0.1:{ssh} | not the address of a Boreal node | --url
status --url http://127.0.0.1:{web} | not the address of a Boreal node | --url
status --url http://127.0.0.1:{empty} | 404 Not Found | --url
status --url https://127.0.0.1:{web} | TLS error | uses TLS
status --url https://127.0.0.1:{web} --ca missing | missing: no such file | Check the path
status --url localhost | not an HTTP URL | --url
status --url http:// | no host given | `boreal status --help`
sql -c x postgresql://127.0.0.1:{closed} | connection refused | `boreal start`
sql -c x postgresql://127.0.0.1:{web} | did not complete a PostgreSQL login | PostgreSQL port
sql -c x postgresql://127.0.0.1:{ssh} | did not complete a PostgreSQL login | PostgreSQL port
sql -c x postgresql://mona:secret@host:port | invalid host or port | postgresql://ROLE@
sql -c x postgresql://host?sslmode=maybe | sslmode maybe | verify-full
sql -c x --data missing | no node is running in missing | `boreal demo`
sql -c x -h 127.0.0.1 -p {closed} | port {closed}: connection refused | `boreal start`
sql -c x -p 1 --data junk | in only one way | --host and --port
sql SELECT 1 | put the SQL in quotes | -c
service list-clusters --data missing | no service is running in missing | `boreal serve`
start --config missing | missing: no such file | Check the path
start --config binary | not valid UTF-8 | convert it
start --config text | line 1 | must be TOML
start --config junk | is a directory | Name a file
start --config wrong.toml | pg_port: must be an integer, not a string | Correct the setting
demo --pg-port 99999 | pg_port: must be an integer <= 65535 | Correct the setting
data history show db:5433 | not a postgresql:// URL | ROLE@HOST
data history --cluster shop | no service is running in boreal-service | `boreal serve`
sql --cluster shop -p 1 | cluster shop excludes | --port
backup list target | No such command | `boreal data backup`
drain | has been removed | `boreal stop`
hosts deploy fleet.toml | has been removed | `boreal fleet`
cluster kill east | has been removed | `boreal sandbox kill`
sandbox start | has been removed | #moving-a-hand-made-cluster
node member list | has been removed | #moving-a-hand-made-cluster
start --config old.toml | copies_max has been removed | forked_workers_max
status shop --url http://host | in only one way | CLUSTER
data verify --data missing | holds no journal | --data
stop --data missing | no node is running | --data
stop --data text | not a directory | Name a directory
data scrub --data missing | no node is running | `boreal start`
data scrub --data junk | not in the expected format | `boreal status`
node recover --data junk | holds no journal | data directory of a member
sandbox kill east | no local fleet is running in boreal-service | `boreal serve --regions`
sandbox degrade east | name a fault | --delay, --loss or --bandwidth
sandbox degrade east --delay 1s,-1s | --delay | between 0 and 60s
sandbox skew east --by soon | not a valid duration | write 12ms
auth cert ca --out new --days 99999999 | --days | 36500
auth cert node n9 --host h --ca junk --out new | not in PEM format | `boreal auth cert ca
auth cert node n9 --host hôte --ca authority --out new | not a valid name | use ASCII
auth cert client a/b --ca authority --out new | cannot name a certificate | no slash
auth token --role mona --key text | not in PEM format | `boreal auth cert token-key`
data backup list missing | holds no backup | `boreal data backup TARGET`
data backup list ftp://host | ftp://host | s3://bucket/folder
data backup verify junk --key text | does not contain | `boreal data backup key`
data backup expire junk --keep nan | nan is not a number | --help
data backup key text | already exists | another path
data restore junk --data new | is damaged | another copy
data restore junk --at soon | neither a position nor a time | `boreal data restore --help`
status --inventory wrong.toml | there is no setting pg_port | Correct the setting
fleet join token | fleet_host is not set | --fleet-host
fleet check binary | not valid UTF-8 | convert it
"""


@pytest.fixture(scope="module")
def ports() -> Iterator[dict[str, int]]:
    """Yield the ports of servers that send `REPLIES`, and a port that refuses connections."""
    with contextlib.ExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        found = {"closed": closed.getsockname()[1]}
        for name, reply in REPLIES.items():

            def respond(connection: socket.socket, *_: object, reply: bytes = reply) -> None:
                connection.recv(65536)
                connection.sendall(reply)

            server = stack.enter_context(socketserver.TCPServer(("127.0.0.1", 0), respond))
            threading.Thread(target=server.serve_forever, args=(0.05,)).start()
            stack.callback(server.shutdown)
            found[name] = server.server_address[1]
        yield found


@pytest.fixture(autouse=True)
def broken_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    Path("binary").write_bytes(b"\xff\x00")
    Path("text").write_text("some words")
    Path("wrong.toml").write_text('pg_port = "high"')
    Path("old.toml").write_text("copies_max = 2")
    Path("junk").mkdir()
    for name in ("control.json", "cluster.json", "ca.pem", "boreal-backup.json"):
        Path("junk", name).write_text("junk")
    umask = os.umask(0o022)  # `boreal data restore` changes it
    yield
    os.umask(umask)


def failure(command: str) -> str:
    """Run a command that must fail, and return its output."""
    result = CliRunner().invoke(main, shlex.split(command), prog_name="boreal", catch_exceptions=False)
    assert result.exit_code in (1, 2), result.output
    return result.output


@pytest.mark.parametrize("case", CASES.strip().splitlines(), ids=lambda case: case.partition(" | ")[0])
def test_an_error_says_what_is_wrong_and_what_to_do(case: str, ports: dict[str, int]) -> None:
    command, problem, next_step = case.format(**ports).split(" | ")
    if " authority" in command:
        make_authority(Path("authority"))
    output = failure(command)
    assert problem in output
    assert next_step in output
    assert not PYTHON_TEXT.search(output), output
    assert "secret@" not in output


def test_a_node_that_cannot_start_logs_the_next_step(ports: dict[str, int], tmp_path: Path) -> None:
    command = f"BOREAL_LOG_FORMAT=json {sys.executable} -m deploy.cli start --pg-port 0 --http-port {ports['web']}"
    done = paste(command, directory=tmp_path)
    assert '"level":"critical"' in done.stderr
    assert done.returncode == 1
    assert f"http_port {ports['web']}: address already in use. Stop the program" in done.stderr
    assert not PYTHON_TEXT.search(done.stderr)


def test_a_demo_that_cannot_start_prints_an_error_and_a_hint(tmp_path: Path) -> None:
    with lock(tmp_path):
        done = paste(f"{sys.executable} -m deploy.cli demo --data {tmp_path}")
    assert done.returncode == 1
    error, hint = done.stderr.splitlines()
    assert error == f"Error: data directory {tmp_path} is in use by process {os.getpid()}"
    assert hint.startswith("Hint: ")
    assert f"`boreal stop --data {tmp_path}`" in hint


def test_a_failed_search_says_where_it_looked(ports: dict[str, int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "local", lambda: Target(port=ports["closed"], is_guess=True))
    output = failure("sql -c x")
    assert f"in ./boreal-data or on port {ports['closed']}" in output
    assert "change to the directory in which it was started" in output


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (
            OSError(errno.EACCES, "Permission denied", "ca/ca.key"),
            "ca/ca.key: permission denied\nHint: Run the command as",
        ),
        (OSError(errno.EROFS, "Read-only file system", "ca"), "ca: read-only file system\nHint: Choose a path"),
        (OSError(errno.ENOSPC, "No space left on device"), "no space left on device\nHint: Free some disk space"),
        (
            ModuleNotFoundError("No module named 'x'", name="x"),
            "package x is missing or cannot be loaded\nHint: Install",
        ),
        (KeyboardInterrupt(), "Aborted!"),
    ],
)
def test_errors_that_a_test_cannot_cause(error: BaseException, expected: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr("deploy.server.certificates.make_authority", fail)
    assert expected in failure("auth cert ca --out ca")


def test_a_missing_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyrage", None)
    monkeypatch.setitem(sys.modules, "obstore", None)
    for command in ("data backup key new", "data backup list s3://backups"):
        assert EXTRAS_HINT in failure(command)


def test_no_message_advises_to_install_a_package_by_name() -> None:
    """Boreal is not on PyPI, and pip does not reach the environment of pipx."""
    root = Path(deploy.__file__).parent.parent
    files = [file for folder in ("deploy", "frontend", "storage", "journal") for file in (root / folder).rglob("*.py")]
    advice = re.compile(r"pipx? (install|inject) '?\w|boreal-db\[")
    assert [file for file in files if advice.search(file.read_text("utf-8"))] == []


def test_an_unexpected_error_saves_its_traceback(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("deploy.server.certificates.make_authority", lambda *_, **__: {}["absent"])
    output = failure("auth cert ca --out ca")
    (saved,) = tmp_path.glob("boreal-error-*")
    assert str(saved) in output
    assert "report it" in output
    assert "KeyError" not in output
    assert "KeyError: 'absent'" in saved.read_text()


def test_the_help_lists_every_command_once_with_its_whole_summary() -> None:
    sections = CliRunner().invoke(main, ["--help"], terminal_width=60).output.partition("Run a node or a fleet:")[2]
    assert sorted(re.findall(r"^  (\S+)", sections, re.MULTILINE)) == sorted(main.commands)
    assert "..." not in sections
    assert len(main.commands) <= 16


def test_every_command_reports_its_errors() -> None:
    for name, command in all_commands(main, "boreal"):
        assert isinstance(command, click.Group) or command.callback.__module__ == "deploy.tools.cli.errors", name


def test_a_rejected_setting_does_not_spoil_the_next_attempt() -> None:
    with pytest.raises(ConfigError):
        LocalCluster.make(Path("cluster"), settings={"color": "red"})
    LocalCluster.make(Path("cluster"))
    assert "color" not in Path("cluster/n1/boreal.toml").read_text()
