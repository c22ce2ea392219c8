"""Runs the real libpq, and so psycopg, over the simulated network.

    libpq ◀── a real socket pair ──▶ Bridge ◀── a simulated connection ──▶ the server

libpq makes its own system calls. It is told to connect to a real port that nothing reads, and its descriptor is then
replaced with one end of a socket pair. Bytes cross the pair immediately, so no real time is involved. TLS, SCRAM,
the attempts on several hosts and the timeouts in a URL thus work as they do for users.
"""

from __future__ import annotations

import _socket
import contextlib
import os
import select
import socket
from typing import Any

from psycopg import pq, waiting
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.simulation.fleet.system import sockets
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.system.network import LOOPBACK, Endpoint, File, network
from tests.simulation.fleet.system.standard_library import real_poll

_RealConnection = pq.PGconn
_CHUNK_BYTES = 64 << 10
_TCP_OPTIONS = {
    "tcp_user_timeout": socket.TCP_USER_TIMEOUT,
    "keepalives_idle": socket.TCP_KEEPIDLE,
    "keepalives_interval": socket.TCP_KEEPINTVL,
    "keepalives_count": socket.TCP_KEEPCNT,
}

_bridges: dict[int, Bridge] = {}  # by the inode of libpq's end
_listeners: list[Any] = []


class Bridge(File):
    """The stand-in for the descriptor of one connection attempt."""

    def __init__(self, descriptor: int, parameters: dict[str, Any]) -> None:
        super().__init__()
        theirs, self._ours = _socket.socketpair()
        for end in (theirs, self._ours):
            end.setblocking(False)
        os.dup2(theirs.fileno(), descriptor)
        theirs.close()
        self._descriptor, self._inode = descriptor, os.fstat(descriptor).st_ino
        self._has_ended_input = False
        _bridges[self._inode] = self

        self._process = process = kernel.current.process
        host, port = str(parameters.get("hostaddr") or parameters["host"]), int(parameters.get("port") or 5432)
        self.endpoint = Endpoint(process.computer, socket.AF_UNIX if host.startswith("/") else socket.AF_INET)
        self._number = sockets.open_descriptor(self.endpoint)
        self.endpoint.watchers[self] = self.notify
        self.endpoint.options[socket.SOL_SOCKET, socket.SO_KEEPALIVE] = 1
        for name in _TCP_OPTIONS.keys() & parameters.keys():
            self.endpoint.options[socket.IPPROTO_TCP, _TCP_OPTIONS[name]] = int(parameters[name])
        if host.startswith("/"):
            network.connect(self.endpoint, os.path.realpath(f"{host}/.s.PGSQL.{port}"))
        else:
            network.connect(self.endpoint, (network.resolve(host)[0], port))

        # libpq does not wait after its last message and its close.
        process.before_wait = [*process.before_wait, self._send]

    def _send(self) -> None:
        """Pass on what libpq has written."""
        endpoint = self.endpoint
        with contextlib.suppress(BlockingIOError):
            while data := self._receive():
                if endpoint.peer is not None and not (endpoint.error or endpoint.has_ended_output):
                    endpoint.send(data)
            self._process.before_wait = [each for each in self._process.before_wait if each != self._send]
            del _bridges[self._inode]
            self._ours.close()
            sockets.close_descriptor(self._number)

    def _receive(self) -> bytes:
        try:
            return bytes(self._ours.recv(_CHUNK_BYTES))
        except ConnectionResetError:  # libpq has closed with unread input
            return b""

    def events(self) -> int:
        """Pass the server's bytes to libpq, and return what it can do now."""
        endpoint = self.endpoint
        if endpoint.peer is None and not endpoint.error:
            return 0
        with contextlib.suppress(BlockingIOError):
            while endpoint.inbox:
                endpoint.take(self._ours.send(endpoint.inbox[:_CHUNK_BYTES]))
            if (endpoint.error or endpoint.has_ended_input) and not self._has_ended_input:
                self._has_ended_input = True
                self._ours.shutdown(socket.SHUT_WR)
        self._send()
        (real := real_poll()).register(self._descriptor, select.POLLIN | select.POLLOUT)
        return sum(events for _, events in real.poll(0))


class PGconn:
    """Takes the place of `psycopg.pq.PGconn`, of which callers use only this constructor."""

    __module__ = _RealConnection.__module__

    @staticmethod
    def connect_start(conninfo: bytes) -> Any:
        """Begin to connect to the one address in `conninfo`."""
        parameters = conninfo_to_dict(conninfo.decode())
        assert parameters.get("sslmode") in ("disable", "require"), "libpq would open a second, real connection"
        if not _listeners:
            _listeners.append(listener := socket.SocketType())
            listener.bind((LOOPBACK, 0))
            listener.listen()
        real = {"hostaddr": LOOPBACK, "port": _listeners[0].getsockname()[1], "gssencmode": "disable"}
        connection = _RealConnection.connect_start(make_conninfo("", **parameters | real).encode())
        os.close(_listeners[0]._accept()[0])
        Bridge(connection.socket, parameters)
        return connection


def install() -> None:
    """Make psycopg connect and wait through the simulation. Call this after `standard_library.install`."""
    sockets.real_files.append(lambda descriptor: _bridges[os.fstat(descriptor).st_ino])
    vars(pq)["PGconn"] = PGconn
    vars(waiting).update(wait=waiting.wait_poll, wait_connect=waiting.wait_connect_gen)
