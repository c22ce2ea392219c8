"""Silent or very slow clients cannot lock out other clients or stop a node.

Goal: while any one port has more bad connections than the node has file descriptors, an administrator can log in,
commits become durable in new files, the other ports respond, and the node keeps running afterwards.

Method: start a node with a low file descriptor limit. Many connections each send the start of a first message, continue
byte by byte, and reconnect when they are closed. `make test` uses hundreds of connections and `make fuzz` thousands.
"""

from __future__ import annotations

import resource
import socket
import struct
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import TracebackType

import pytest

from frontend.wire.codec import messages
from loadtest.target import free_port
from tests.frontend.wire.serving import make_certificate, startup_packet
from tests.server import Server
from tests.tiers import FUZZ

CROWD = 3000 if FUZZ else 700
DESCRIPTORS = 1024 if FUZZ else 512
LOGIN_SECONDS_MAX = 20
"""Far below the 60 s after which the node closes silent connections anyway."""

SSL_REQUEST = struct.pack("!II", 8, messages.SSL_REQUEST)
BEGINNINGS = {
    "postgresql": (
        b"", b"\0", SSL_REQUEST, SSL_REQUEST + b"\x16\x03", startup_packet(user="postgres")[:-9], b"\x16\x03\x01\x02",
    ),
    "http": (
        b"", b"GET /metr", b"GET /metrics HTTP/1.1\r\nHost: x\r\nX-Slow: ",
        b"POST / HTTP/1.1\r\nContent-Length: 99\r\n\r\n",
    ),
    "peers": (b"", b"\0\0", b"\0\0\x01\0", b"\xff\xff\xff\xff"),
}  # fmt: skip


class Crowd(threading.Thread):
    """A thread that keeps many connections to one port open without ever completing a request."""

    def __init__(self, port: int, beginnings: tuple[bytes, ...]) -> None:
        super().__init__(daemon=True)
        self.port = port
        self.beginnings = beginnings
        self.connections: list[socket.socket | None] = [None] * CROWD
        self.complete = threading.Event()
        self.stopping = False

    def run(self) -> None:
        while not self.stopping:
            for place, connection in enumerate(self.connections):
                if self.stopping:
                    break
                if connection is None:
                    self.connections[place] = self.connect(place)
                elif place % 3 == 0:
                    try:
                        connection.send(b"x")
                    except BlockingIOError:
                        pass
                    except OSError:
                        connection.close()
                        self.connections[place] = None
            self.complete.set()
            time.sleep(0.05)

    def connect(self, place: int) -> socket.socket | None:
        connection = socket.socket()
        connection.settimeout(0.2)
        try:
            connection.connect(("127.0.0.1", self.port))
            connection.setblocking(False)
            connection.send(self.beginnings[place % len(self.beginnings)])
        except OSError:  # the listen queue is full, or the node has already closed the connection
            connection.close()
            return None
        return connection

    def __enter__(self) -> Crowd:
        self.start()
        assert self.complete.wait(300)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stopping = True
        self.join()
        for connection in self.connections:
            if connection is not None:
                connection.close()


@pytest.fixture(scope="module")
def besieged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    directory: Path = tmp_path_factory.mktemp("endpoints")
    certificate, key = make_certificate(directory)
    server = Server(
        directory,
        members=f"node-1=127.0.0.1:{free_port()}",
        peer_tls="off",
        tls_certificate_file=str(certificate),
        tls_key_file=str(key),
        journal_segment_bytes=str(64 << 10),
    )
    server.descriptors_max = DESCRIPTORS
    with server:
        with server.connect() as connection:
            connection.execute("create table kept (a int primary key, b text)")
        yield server
        assert server.stop() == 0
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.fuzz
@pytest.mark.parametrize("port", BEGINNINGS)
def test_administrator_can_log_in_during_a_connection_flood(besieged: Server, port: str) -> None:
    number = {
        "postgresql": besieged.port,
        "http": besieged.http_port,
        "peers": int(besieged.settings["members"].rpartition(":")[2]),
    }[port]
    with Crowd(number, BEGINNINGS[port]):
        for sslmode in ("disable", "require"):
            with besieged.connect(connect_timeout=LOGIN_SECONDS_MAX, sslmode=sslmode) as connection:
                connection.execute("truncate kept")
                for each in range(8):
                    connection.execute("insert into kept values (%s, repeat('x', 50000))", (each,))
                assert connection.execute("select count(*) from kept").fetchone() == (8,)
        url = f"http://127.0.0.1:{besieged.http_port}/ready"
        with urllib.request.urlopen(url, timeout=LOGIN_SECONDS_MAX) as answer:
            assert answer.status == 200
    assert besieged.process is not None
    assert besieged.process.poll() is None


@pytest.mark.fuzz
def test_connections_beyond_the_limit_are_refused(besieged: Server) -> None:
    """Sessions are limited to fit the file descriptor limit, with the last slots reserved for superusers.

    Without this limit, running out of descriptors would stop the node.
    """
    with besieged.connect() as connection:
        connection.execute("drop role if exists guest")
        connection.execute("create role guest login")
        row = connection.execute("select current_setting('max_connections')::int").fetchone()
        assert row is not None
        most = int(str(row[0]))
        assert most < DESCRIPTORS
        held = []
        refusals: set[str] = set()
        for _ in range(most + 5):
            try:
                held.append(besieged.connect(user="guest"))
            except Exception as error:
                refusals.add(str(error).rpartition("FATAL:  ")[2])
        assert refusals == {"remaining connection slots are reserved for roles with the SUPERUSER attribute"}
        assert len(held) == most - 1 - 3
        besieged.connect().close()
        for each in held:
            with suppress(Exception):
                each.close()
