"""Temporary Boreal nodes and databases for tests.

    with boreal.testing.Node() as node:           # takes about a second, so start one for all tests
        with node.database() as database:         # takes milliseconds, so create one for each test
            connection = psycopg.connect(database.dsn)

With pytest, use the fixture `boreal_database`, which does the same and needs no import or configuration.

**What databases share.** Each database has its own schemas, tables, sequences, extensions and privileges. As in
PostgreSQL, roles belong to the node: a role that a test creates or alters stays so for later tests. Drop it, give it a
unique name, or start a separate `Node`.

A node is a separate process. By default it listens on loopback and trusts every connection from this machine. The
process and its data are removed when the `with` block ends, and also when the test process is killed.

**Aurora DSQL.** `Node(profile="dsql")` and `Node(profile="dsql-strict")` require TLS and IAM tokens. Their DSNs contain
a token for `admin`, and `environment` has the variables with which AWS's connectors log in by themselves. The fixture
`boreal_dsql` sets those variables.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import select
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self
from urllib.parse import quote

import psycopg

__all__ = ["Database", "Node", "NodeError", "database"]

Setting = str | int | float | bool | Path | Sequence[str]

_TIMEOUT_SECONDS = 120.0
"""Time limit for starting, stopping and each statement. A first start may have to compile the server to bytecode."""
_LOG_CHARACTERS_MAX = 8000
_SUPERUSER = "postgres"
_COMMAND = (sys.executable, "-P", str(Path(__file__).with_name("__main__.py")))
_READY = re.compile(r"(psql -h|on) (?P<host>\S+)( -p |:)(?P<port>\d+) .*?HTTP on (?P<http>[^\s,]+)")

# The node runs under this shell script, whose arguments are the temporary directory and the node's command. `read`
# returns when the test process writes a line or dies, so the cleanup does not depend on the test process. The script
# closes its own standard output so that the test process sees the end of the file if the node exits.
_SUPERVISOR = """
directory=$1; shift
"$@" </dev/null &
exec >&-
read -r line
kill -KILL $!
wait
rm -rf "$directory"
"""


class NodeError(RuntimeError):
    """A node did not start, or could not create or drop a database. The message ends with the node's log."""


@dataclass(frozen=True)
class Database:
    """The connection parameters of a database. `user` is a superuser.

    Attributes:
        password: Empty, or under a dsql profile an IAM token that is valid for a week.
        environment: Under a dsql profile, the environment variables for AWS's clients and libpq. Otherwise empty.
    """

    host: str
    port: int
    user: str
    name: str
    password: str = field(default="", repr=False)
    environment: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)

    @property
    def dsn(self) -> str:
        """Return the URL `postgresql://user@host:port/name`, with the password and the local CA if there are any."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        password = f":{quote(self.password, safe='')}" if self.password else ""
        authority = self.environment.get("PGSSLROOTCERT")
        options = f"?sslmode=verify-full&sslrootcert={quote(authority)}" if authority else ""
        return f"postgresql://{self.user}{password}@{host}:{self.port}/{self.name}{options}"


class Node:
    """A context manager that runs a single node in a temporary directory, on free ports.

    Args:
        branch_from: The data directory of a running node or full member. This node then starts as a copy-on-write
            branch of it, with its data and roles, but not its settings.
        **settings: Node settings, such as `retention_hours=1` (see docs/reference/settings.md). `BOREAL_*` environment
            variables are ignored, so that settings meant for another node cannot affect tests.

    Attributes:
        initial_database: The database `postgres`.
        dsn, environment: Those of `initial_database`.
        endpoint: Under a dsql profile, the cluster's host name. Otherwise the node's address.
        http_url: Base URL of the HTTP listener, such as `http://127.0.0.1:41234`.

    Raises:
        NodeError: On entering the block, if the node does not start, for example because a setting is invalid.
    """

    initial_database: Database
    dsn: str
    environment: Mapping[str, str]
    endpoint: str
    http_url: str
    data_directory: Path

    def __init__(self, *, branch_from: Setting = "", **settings: Setting) -> None:
        self._source = branch_from
        self._settings = settings

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="boreal-"))
            self._log = Path(directory, "log")
            settings = {"data_directory": f"{directory}/data", "pg_port": 0, "http_port": 0, **self._settings}
            self.data_directory = Path(str(settings["data_directory"]))
            if self._source:
                settings["kms_key"] = self._create_branch()
            with self._log.open("wb") as log:
                supervisor = subprocess.Popen(
                    ["/bin/sh", "-c", _SUPERVISOR, "boreal.testing", directory, *_COMMAND, "start"],
                    bufsize=0,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    env=_environment(settings),
                    start_new_session=True,  # a signal to the test's process group must not kill the supervisor
                )
            cleanup.callback(_stop, supervisor)
            ready = self._wait_until_ready(supervisor)
            self._host, self._port = ready["host"], int(ready["port"])
            self._socket = Path(
                str(settings.get("pg_socket_directory") or self.data_directory), f".s.PGSQL.{self._port}"
            )
            initial = Database(self._host, self._port, _SUPERUSER, "postgres")
            if settings.get("profile", "postgres") != "postgres":
                initial = self._with_token(initial, self.data_directory / "dsql.env")
            self.initial_database, self.dsn, self.environment = initial, initial.dsn, initial.environment
            self.endpoint = initial.environment.get("CLUSTER_ENDPOINT", self._host)
            self.http_url = f"http://{ready['http']}"
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._cleanup.close()

    @contextmanager
    def database(self) -> Iterator[Database]:
        """Create an empty database with a unique name. Drop it after the block, ending any sessions still using it.

        The profile dsql-strict allows only one database, as DSQL does. It therefore starts another node for the block.

        Raises:
            NodeError: The database cannot be created or dropped, for example because the node has stopped.
        """
        if self._settings.get("profile") == "dsql-strict":
            with Node(**self._settings) as node:
                yield node.initial_database
            return
        name = f"test_{secrets.token_hex(6)}"
        self._execute(f"CREATE DATABASE {name}")
        try:
            environment = {**self.environment, "PGDATABASE": name} if self.environment else {}
            yield replace(self.initial_database, name=name, environment=environment)
        finally:
            self._execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")

    def branch(self) -> Node:
        """Return a node for a `with` block, which starts with this node's settings and all that it has committed."""
        own = ("data_directory", "pg_port", "http_port")
        settings = {name: value for name, value in self._settings.items() if name not in own}
        return Node(branch_from=self.data_directory, **settings)

    def _create_branch(self) -> str:
        """Create the data directory from the source, and return its KMS key or ""."""
        command = [*_COMMAND, "data", "branch", str(self.data_directory), "--from", str(self._source), "--json"]
        command += ["--kms-key", str(self._settings.get("kms_key", ""))]
        try:
            output = subprocess.check_output(
                command, stderr=subprocess.PIPE, env=_environment({}), text=True, timeout=_TIMEOUT_SECONDS
            )
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            raise NodeError(f"could not branch from {self._source}: {error.stderr or error!s}") from None
        return str(json.loads(output)["kms_key"])

    def _with_token(self, database: Database, file: Path) -> Database:
        """Add the variables that the node has written to `file`, and a token for admin if they include a key."""
        environment = dict(word.split("=", 1) for word in shlex.split(file.read_text()) if word != "export")
        token = ""
        if "AWS_ACCESS_KEY_ID" in environment:
            command = [*_COMMAND, "auth", "token", "--iam", "--role", "admin", "--expires", "7d"]
            token = subprocess.check_output(command, env={**_environment({}), **environment}, text=True).strip()
        return replace(database, user="admin", password=token, environment=environment)

    def _wait_until_ready(self, supervisor: subprocess.Popen[bytes]) -> re.Match[str]:
        """Wait for the line that the node prints when it accepts connections, and return the addresses in it."""
        assert supervisor.stdout is not None
        output = select.poll()
        output.register(supervisor.stdout, select.POLLIN)
        if not output.poll(_TIMEOUT_SECONDS * 1000):
            raise self._error(f"the Boreal node did not start within {_TIMEOUT_SECONDS:g} s")
        line = supervisor.stdout.readline().decode(errors="replace")
        ready = _READY.search(line)
        if ready is None:
            raise self._error(f"the Boreal node did not start{line and ': '}{line.strip()}")
        return ready

    def _execute(self, statement: str) -> None:
        # The Unix socket needs no password even with authentication="scram". It is missing if its path is too long.
        host = str(self._socket.parent.absolute()) if self._socket.exists() else self._host
        try:
            _run_as_superuser(host, self._port, statement)
        except psycopg.Error as error:
            raise self._error(f"{statement} failed: {error.diag.message_primary or error}") from error

    def _error(self, message: str) -> NodeError:
        if not self._log.exists():
            return NodeError(f"{message}. The node has stopped; use it only inside its `with` block.")
        log = self._log.read_text(errors="replace")[-_LOG_CHARACTERS_MAX:]
        # The node received the settings as environment variables, but the caller wrote them as arguments.
        log = re.sub(r"environment variable BOREAL_(\w+)", lambda name: f"argument {name[1].lower()}", log)
        return NodeError(f"{message}. The node's log:\n{log}")


@contextmanager
def database(**settings: Setting) -> Iterator[Database]:
    """Start a `Node` with `settings` and yield an empty database on it. Remove both after the block."""
    with Node(**settings) as node:
        if settings.get("profile") == "dsql-strict":
            yield node.initial_database
        else:
            with node.database() as created:
                yield created


def _run_as_superuser(host: str, port: int, statement: str) -> None:
    """Run a statement within the time limit. Raise psycopg.Error."""
    # libpq's variables, and the service in PGSERVICE, are meant for the test's own connections. So every parameter gets
    # its default. libpq does not report three of these, and refuses an empty value for them.
    unreported = {b"sslcertmode": b"allow", b"min_protocol_version": b"3.0", b"max_protocol_version": b"3.0"}
    login = {
        option.keyword.decode(): (option.compiled or unreported.get(option.keyword, b"")).decode()
        for option in psycopg.pq.Conninfo.get_defaults()
        if option.envvar and option.keyword != b"service"
    }
    login |= {"host": host, "port": str(port), "user": _SUPERUSER, "dbname": "postgres", "sslmode": "disable"}
    login |= {"connect_timeout": f"{_TIMEOUT_SECONDS:.0f}", "client_encoding": "UTF8"}
    with (
        psycopg.connect(psycopg.conninfo.make_conninfo("", **login), autocommit=True) as connection,
        socket.socket(fileno=os.dup(connection.fileno())) as own,
    ):
        # psycopg would wait forever for a node that hangs.
        limit = threading.Timer(_TIMEOUT_SECONDS, own.shutdown, [socket.SHUT_RDWR])
        limit.start()
        try:
            connection.execute(statement.encode())
        finally:
            limit.cancel()
            limit.join()


def _environment(settings: dict[str, Setting]) -> dict[str, str]:
    """Return the node's environment: that of this process, with `settings` as the only `BOREAL_*` variables."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("BOREAL_")}
    # uv does not compile what it installs. Without cached bytecode, every start would take seconds longer.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    for name, value in settings.items():
        environment[f"BOREAL_{name.upper()}"] = ",".join(value) if isinstance(value, list | tuple) else str(value)
    return environment


def _stop(supervisor: subprocess.Popen[bytes]) -> None:
    # Closing the pipe would not be enough, because a process that the test has forked may also have it open.
    supervisor.communicate(b"\n", timeout=_TIMEOUT_SECONDS)
