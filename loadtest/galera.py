"""MariaDB with Galera over the links of `regions/wan.py`: a node in two regions, and an arbitrator in the third.

It needs Debian's packages mariadb-server, galera-4 and galera-arbitrator-4, and does not use their system service.

Members tell each other the addresses from which they see their peers connect, and would bypass a proxy that they know
only from their settings. So each member listens on a loopback address of its own, and its proxy on another with the
same port. Connections to a member come from the address of the sender's proxy, which is all that a member can learn.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any, Self

import psycopg
import pymysql

from loadtest.postgresql import UNPRIVILEGED
from loadtest.regions.wan import delaying_proxy
from loadtest.service import wait_until
from loadtest.target import free_ports
from loadtest.tpcc import tables
from loadtest.tpcc.values import Scale

SERVER, ARBITRATOR = Path("/usr/sbin/mariadbd"), Path("/usr/bin/garbd")
PROVIDER = Path("/usr/lib/galera/libgalera_smm.so")
SETTINGS = {
    "wsrep_on": "ON", "wsrep_provider": PROVIDER, "wsrep_cluster_name": "bench", "wsrep_sync_wait": 1,
    "wsrep_slave_threads": 4, "binlog_format": "ROW", "innodb_autoinc_lock_mode": 2, "innodb_buffer_pool_size": "256M",
    "innodb_flush_log_at_trx_commit": 1, "transaction_isolation": "READ-COMMITTED", "character_set_server": "utf8mb4",
}  # fmt: skip
_OWN_HOSTS = ("127.0.1.1", "127.0.1.2", "127.0.1.3")
_PROXY_HOSTS = ("127.0.2.1", "127.0.2.2", "127.0.2.3")
_DEADLOCK = 1213
"""MariaDB's error for a deadlock, and for a conflict with a transaction of another node."""


def version() -> str:
    """Return MariaDB's version. Exit with advice if a package is missing."""
    if not all(each.exists() for each in (SERVER, ARBITRATOR, PROVIDER)):
        raise SystemExit("Galera is not installed; run: apt-get install mariadb-server galera-4 galera-arbitrator-4")
    return subprocess.check_output([SERVER, "--version"], text=True).split()[2].partition("-")[0]


class GaleraCluster(ExitStack):
    """A cluster with the database `bench`. It has only its first node, and thus no delay, until `grow` is called."""

    def __enter__(self) -> Self:
        self.ports, self._group_ports = free_ports(2), free_ports(3)
        # Under root, the rsync that copies the data to a new node would lose its access to the files.
        self._user = UNPRIVILEGED if os.geteuid() == 0 else None
        with ExitStack() as undo:
            undo.push(self.__exit__)
            self._directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="boreal-galera-")))
            if self._user:
                shutil.chown(self._directory, self._user)
            for region, port in enumerate(self._group_ports):
                proxy, member = (_PROXY_HOSTS[region], port), (_OWN_HOSTS[region], port)
                self.enter_context(delaying_proxy(proxy, member, region, _origin_of))
            install = ["mariadb-install-db", *self._data_options(0), "--auth-root-authentication-method=normal"]
            subprocess.run(
                [*install, "--skip-test-db"], check=True, stdout=subprocess.DEVNULL, user=self._user, cwd="/"
            )
            self._start_node(0, "gcomm://")
            with Session(self.ports[0], database=None) as session:
                session.execute("CREATE DATABASE bench")
            undo.pop_all()
        return self

    def grow(self) -> None:
        """Add the second region's node, which copies the first one's data, and the arbitrator."""
        first = f"gcomm://{_PROXY_HOSTS[0]}:{self._group_ports[0]}"
        subprocess.run(["mkdir", self._directory / "1"], check=True, user=self._user)
        self._start_node(1, first)
        options = f"{self._listen_option(2)};base_dir={self._directory}"
        self._start([ARBITRATOR, "--group", "bench", "--address", first, "--options", options], "arbitrator")
        wait_until(lambda: self._status(0, "wsrep_cluster_size") == "3")

    def _data_options(self, region: int) -> list[str]:
        return ["--no-defaults", f"--datadir={self._directory / str(region)}"]

    def _listen_option(self, region: int) -> str:
        return f"gmcast.listen_addr=tcp://{_OWN_HOSTS[region]}:{self._group_ports[region]}"

    def _start_node(self, region: int, cluster_address: str) -> None:
        # The copy of the data is not measured, so it does not pass through the proxies.
        copy_port, increment_port = free_ports(2)
        settings = SETTINGS | {
            "port": self.ports[region], "bind_address": "127.0.0.1", "socket": self._directory / f"{region}.socket",
            "wsrep_cluster_address": cluster_address, "wsrep_node_name": f"node{region}",
            "wsrep_node_address": "127.0.0.1", "wsrep_sst_receive_address": f"127.0.0.1:{copy_port}",
            "wsrep_provider_options": f"{self._listen_option(region)};ist.recv_addr=127.0.0.1:{increment_port}",
        }  # fmt: skip
        options = [f"--{name}={value}" for name, value in settings.items()]
        process, log = self._start([SERVER, *self._data_options(region), *options], f"node{region}")

        def is_ready() -> bool:
            if process.poll() is not None:
                raise RuntimeError(f"MariaDB did not start:\n{log.read_text()}")
            return self._status(region, "wsrep_local_state_comment") == "Synced"

        wait_until(is_ready)

    def _start(self, command: Sequence[str | Path], name: str) -> tuple[subprocess.Popen[bytes], Path]:
        log = self._directory / f"{name}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(command, stdout=file, stderr=file, user=self._user, cwd=self._directory)
        self.enter_context(process)
        self.callback(process.kill)
        return process, log

    def _status(self, region: int, name: str) -> str | None:
        """Return a node's status variable, or None if the node does not accept statements yet."""
        try:
            with Session(self.ports[region], database=None) as session:
                return str(session.execute("SHOW STATUS LIKE %s", (name,)).fetchone()[1])
        except pymysql.OperationalError:
            return None


def _origin_of(host: str) -> tuple[int, str]:
    region = _OWN_HOSTS.index(host)
    return region, _PROXY_HOSTS[region]


class Session:
    """An autocommit connection to a node, with as much of psycopg's interface and PostgreSQL's SQL as TPC-C uses."""

    def __init__(self, port: int, database: str | None = "bench") -> None:
        self._connection = pymysql.connect(
            host="127.0.0.1", port=port, user="root", database=database, autocommit=True, ssl_disabled=True
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def execute(self, query: str | bytes, values: Sequence[object] | None = None, *, prepare: bool = False) -> Any:
        """Run a statement and return its cursor. Raise psycopg's SerializationFailure after a conflict."""
        text, cursor = query if isinstance(query, str) else query.decode(), self._connection.cursor()
        text = re.sub(r"IS DISTINCT FROM (\S+)", r"<=> \1 = 0", re.sub(r"\blines\b", "`lines`", text))
        try:
            # MariaDB's UPDATE has no RETURNING. The additional SELECT does not leave the node.
            if values and (update := re.fullmatch(r"(UPDATE (\w+) .* (WHERE .*)) RETURNING (.*)", text)):
                cursor.execute(update[1], values)
                text, values = f"SELECT {update[4]} FROM {update[2]} {update[3]}", values[-update[3].count("%s") :]
            cursor.execute(text, values)
        except pymysql.OperationalError as error:
            if error.args[0] == _DEADLOCK:
                raise psycopg.errors.SerializationFailure(str(error)) from error
            raise
        return cursor

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run the `with` block in a transaction. As in psycopg, `psycopg.Rollback` ends it without an error."""
        self.execute("BEGIN")
        try:
            yield
        except BaseException as error:
            self.execute("ROLLBACK")
            if not isinstance(error, psycopg.Rollback):
                raise
        else:
            self.execute("COMMIT")

    def load_tpcc(self, scale: Scale) -> None:
        """Create and fill TPC-C's tables, with the same rows, indexes and foreign keys as `tables.load`."""
        keys = {}
        for statement in tables.SCHEMA.split(";")[:-1]:
            self.execute(statement.replace(" timestamp", " datetime"))
            if key := re.search(r"PRIMARY KEY \((.*)\)\)", statement) or re.search(r"(\w+) int PRIMARY KEY", statement):
                keys[statement.split()[2]] = key[1]

        for table in tables.TABLES:
            rows = ([None if each == tables.NULL else each for each in row] for row in tables.Rows(scale).of(table))
            while chunk := list(islice(rows, tables.CHUNK_ROWS)):
                insert = f"INSERT INTO {table} VALUES ({', '.join(['%s'] * len(chunk[0]))})"
                self._connection.cursor().executemany(insert, chunk)

        # MariaDB does not take a reference without columns to mean the primary key.
        for statement in tables.AFTER_LOADING.split(";")[:-1]:
            self.execute(re.sub(r"REFERENCES (\w+)", lambda found: f"{found[0]} ({keys[found[1]]})", statement))
        self.execute(f"ANALYZE TABLE {', '.join(tables.TABLES)}")
