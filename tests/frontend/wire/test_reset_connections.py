"""A client that resets its TCP connection before the node accepts it neither logs in nor keeps a descriptor.

Such a socket has no peer address, although its data can be read. The node is paused to make that happen every time.
"""

from __future__ import annotations

import os
import signal
import socket
import struct
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.server import Server

pytestmark = pytest.mark.long
CLIENT_COUNT = 40


def message(kind: bytes, body: bytes) -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body


def test_a_reset_connection_is_not_local(tmp_path: Path) -> None:
    (rules := tmp_path / "hba.conf").write_text("local all all trust\nhost all all all reject\n")
    attack = message(b"", b"\0\3\0\0user\0postgres\0\0") + message(b"Q", b"INSERT INTO t SELECT\0")
    with Server(hba_file=str(rules)) as server, server.connect(host=str(server.data)) as admin:
        assert server.process is not None
        pid, health = server.process.pid, f"http://127.0.0.1:{server.http_port}/health"
        admin.execute("CREATE TABLE t ()")
        urlopen(health).close()
        descriptor_count = len(os.listdir(f"/proc/{pid}/fd"))
        os.kill(pid, signal.SIGSTOP)
        for port, data in [(server.port, attack), (server.http_port, b"GET /status HTTP/1.1\r\n\r\n")] * CLIENT_COUNT:
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.sendall(data)
        os.kill(pid, signal.SIGCONT)
        urlopen(health).close()  # Connections are accepted in order.
        for _ in range(CLIENT_COUNT):
            assert admin.execute("SELECT count(*) FROM t, pg_sleep(0.005)").fetchall() == [(0,)]
        assert len(os.listdir(f"/proc/{pid}/fd")) < descriptor_count + CLIENT_COUNT / 2
        assert "Traceback" not in server.log.read_text()
