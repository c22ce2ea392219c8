"""A proxy that measures a server's CPU time for each statement of an unmodified application.

    application ──▶ proxy ──▶ server        reads the server's CPU clocks at each request and each ReadyForQuery

The clocks cover all of the server's processes, so background work counts for the statement during which it runs, and
concurrent statements share the time equally. Statements that differ only in their values are counted together.
The proxy's delays leave the CPU's caches colder, which raises the times of short statements on any server.
"""

from __future__ import annotations

import re
import socket
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BufferedReader
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

from loadtest.target import Target

SETTLE_SECONDS = 0.0002
"""The pause before the clocks are read. Linux updates another process's clock when that process stops running."""

_ENCRYPTION_REQUESTS = (80877103).to_bytes(4), (80877104).to_bytes(4)
_VALUE = re.compile(r"(?:'(?:[^']|'')*'|\$?-?\d[\d.]*|\bNULL\b)(?:::\w+(?: WITH TIME ZONE)?)*")
_REPEATED = re.compile(r"(\?|\(\?\))(?:, ?\1)+")


def normalized(text: str) -> str:
    """Replace each value of a statement, and each list of values or rows, by a question mark."""
    return _REPEATED.sub(r"\1", _REPEATED.sub(r"\1", _VALUE.sub("?", " ".join(text.split()))))


class StatementTimes:
    """The number of calls and the CPU time of each normalized statement on the server with this main process."""

    def __init__(self, process: int) -> None:
        self.calls: Counter[str] = Counter()
        self.seconds: defaultdict[str, float] = defaultdict(float)
        self._process = process
        self._clocks: dict[int, float] = {}
        self._running: dict[object, str] = {}
        self._lock = threading.Lock()

    def note(self, connection: object, text: str | None) -> None:
        """Record that a connection begins a statement, or with None that it has become idle."""
        with self._lock:
            used = self._advance()
            for running in self._running.values():
                self.seconds[running] += used / len(self._running)
            if text is not None:
                self._running[connection] = normalized(text)
            elif connection in self._running:
                self.calls[self._running.pop(connection)] += 1

    def _advance(self) -> float:
        """Return the CPU time since the last call. `cpu_time_seconds` would take longer than most statements."""
        before, self._clocks = self._clocks, {}
        children = Path(f"/proc/{self._process}/task/{self._process}/children").read_text().split()
        for process in (self._process, *map(int, children)):
            with suppress(OSError):  # the process has just exited
                self._clocks[process] = time.clock_gettime(~process << 3 | 2)  # as from clock_getcpuclockid
        return sum([seconds - before.get(process, 0.0) for process, seconds in self._clocks.items()])


def _messages(stream: BufferedReader) -> Iterator[bytes]:
    while len(header := stream.read(5)) == 5:
        yield header + stream.read(int.from_bytes(header[1:]) - 4)


def _pass_requests(client: socket.socket, server: socket.socket, times: StatementTimes) -> None:
    prepared: dict[bytes, bytes] = {}
    with client.makefile("rb") as stream, server.makefile("wb") as output:
        while size := stream.read(4):
            if (body := stream.read(int.from_bytes(size) - 4)) not in _ENCRYPTION_REQUESTS:
                server.sendall(size + body)
                break
            client.sendall(b"N")
        for message in _messages(stream):
            kind, fields = message[:1], message[5:].split(b"\0", 2)
            if kind == b"P":
                prepared[fields[0]] = fields[1]
            if kind in b"QPB":
                text = fields[0] if kind == b"Q" else prepared.get(fields[kind == b"B"], b"")
                times.note(client, text.decode(errors="replace"))
            output.write(message)
            if kind not in b"PBDEC":  # These travel with their Sync or Flush, as they do without a proxy.
                output.flush()


def _pass_replies(client: socket.socket, server: socket.socket, times: StatementTimes) -> None:
    with suppress(ConnectionError), server.makefile("rb") as stream, client.makefile("wb") as output:
        for message in _messages(stream):
            if message[:1] == b"Z":
                time.sleep(SETTLE_SECONDS)
                times.note(client, None)
            output.write(message)
            if message[:1] != b"D":
                output.flush()
    times.note(client, None)
    with suppress(OSError):  # the client has left first
        client.shutdown(socket.SHUT_RDWR)


@contextmanager
def measuring_proxy(target: Target, times: StatementTimes) -> Iterator[int]:
    """Run a proxy for `target` that adds to `times`, and yield its port on the loopback address."""

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection((target.host, target.port)) as server:
                for each in (self.request, server):
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                replies = threading.Thread(target=_pass_replies, args=(self.request, server, times), daemon=True)
                replies.start()
                with suppress(ConnectionError):  # the application may exit without closing its sessions
                    _pass_requests(self.request, server, times)
                with suppress(OSError):  # the server has left first
                    server.shutdown(socket.SHUT_WR)
                replies.join(60)

    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy.server_address[1]
        finally:
            proxy.shutdown()
