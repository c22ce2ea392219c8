"""A pair of databases, the real command between them, and a comparison that does not use the importer's code."""

from __future__ import annotations

import secrets
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from loadtest.target import foreign_environment
from tests.fork_server import ForkedProcess
from tests.oracle import Oracle, client
from tests.server import Server

SHOP, CHANGES = Path(__file__).with_name("shop.sql").read_text().split("\n-- changes\n")
WAIT_SECONDS_MAX = 300
READY = "Ready for the cut-over"
TABLES = """SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'm') AND relispopulated AND nspname !~ '^(pg_|sys$|information_schema|boreal_import)'"""


class Command:
    """A running `boreal data import`."""

    def __init__(self, arguments: list[str], variables: dict[str, str], log: Path) -> None:
        self._log = log
        with log.open("wb") as output:
            command = ["deploy.cli", "data", "import", "--pg-dump", client("pg_dump"), *arguments]
            environment = {**foreign_environment(), **variables}
            self.process = ForkedProcess(command, environment, output, has_sql=False, is_piped=False)

    @property
    def output(self) -> str:
        return self._log.read_text()

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition, and fail if the command ends first."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            has_ended = self.process.poll() is not None
            if condition():
                return
            assert not has_ended, self.output
            assert time.monotonic() < deadline, self.output
            time.sleep(0.01)

    def wait_for(self, text: str) -> Command:
        self.wait_until(lambda: text in self.output)
        return self

    def finish(self, status: int = 0) -> str:
        """Wait for the command to exit with this status, and return its output."""
        assert self.process.wait(WAIT_SECONDS_MAX) == status, self.output
        return self.output

    def kill(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()


class Move:
    """Sessions of a new database in PostgreSQL (`source`) and of one in Boreal (`target`)."""

    def __init__(self, oracle: Oracle, node: Server, name: str, directory: Path) -> None:
        self.name, self.node, self._directory = name, node, directory
        self.dsn = f"{oracle.dsn} dbname={name}"
        self.source = psycopg.connect(self.dsn, autocommit=True)
        self.target = node.connect(dbname=name)
        self.commands: list[Command] = []

    def start(self, *options: str, **variables: str) -> Command:
        source = [] if "IMPORT_SOURCE" in variables else [self.dsn]
        target = [] if "--into" in options else ["-p", str(self.node.port), "-d", self.name]
        arguments = [*source, *target, *options]
        self.commands.append(Command(arguments, variables, self._directory / str(len(self.commands))))
        return self.commands[-1]

    def run(self, *options: str, status: int = 0, **variables: str) -> str:
        return self.start(*options, **variables).finish(status)

    def pause_when_ready(self, *options: str) -> None:
        """Import up to the cut-over, and kill the command."""
        self.start(*options).wait_for(READY).kill()

    def restart_node(self) -> None:
        """Kill Boreal's node, and start it again."""
        self.target.close()
        self.node.kill()
        self.node.start()
        self.target = self.node.connect(dbname=self.name)

    def in_target(self, query: str) -> object:
        """Return the first value of a query in Boreal, or None if there is no row or a table does not exist yet."""
        try:
            return (self.target.execute(query).fetchone() or [None])[0]
        except psycopg.errors.UndefinedTable, psycopg.errors.InvalidSchemaName:
            return None

    def leftovers(self) -> list[tuple[object, ...]]:
        """Return the slots and publications of the source's database."""
        return self.source.execute(
            "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND NOT temporary "
            "UNION ALL SELECT pubname FROM pg_publication"
        ).fetchall()

    def assert_equal(self) -> None:
        """Check that both databases have the same tables and rows, and that the import has left nothing behind."""
        names = sorted(self.source.execute(TABLES).fetchall())
        assert sorted(self.target.execute(TABLES).fetchall()) == names
        for (name,) in names:
            query = f"SELECT t::text FROM ONLY {name} AS t"
            assert sorted(self.target.execute(query).fetchall()) == sorted(self.source.execute(query).fetchall()), name
        assert self.leftovers() == []
        assert self.in_target("SELECT to_regnamespace('boreal_import')") is None


@contextmanager
def new_move(oracle: Oracle, node: Server) -> Iterator[Move]:
    """Yield a pair of empty databases, and drop both afterward."""
    name = f"move_{secrets.token_hex(4)}"
    oracle.execute(f"CREATE DATABASE {name}")
    with node.connect() as admin:
        admin.execute(f"CREATE DATABASE {name}")
    with tempfile.TemporaryDirectory() as directory:
        move = Move(oracle, node, name, Path(directory))
        try:
            yield move
        finally:
            for command in move.commands:
                command.kill()
            move.source.close()
            move.target.close()
            oracle.execute(f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{name}'")
            oracle.execute(f"DROP DATABASE {name}")
            with node.connect() as admin:
                admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
