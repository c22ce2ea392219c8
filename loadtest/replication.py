"""A minimal PostgreSQL logical replication client, which counts transactions and measures the lag of each."""

from __future__ import annotations

import socket
import threading
import time
from array import array
from struct import Struct

from loadtest.target import Target

POSTGRES_EPOCH_US = 946_684_800_000_000
STATUS_SECONDS = 1.0
_FRAME = Struct("!cI").unpack_from
_XLOG_DATA = Struct("!qqq").unpack_from
_BEGIN_TIME = Struct("!q").unpack_from
_KEEPALIVE = Struct("!qqB").unpack_from
_STATUS = Struct("!cIcqqqqB").pack


class ReplicationError(Exception):
    """The server sent an error or closed the connection."""


class ReplicationClient:
    """A replication connection to a server that uses trust authentication."""

    def __init__(self, target: Target) -> None:
        self._socket = socket.create_connection((target.host, target.port))
        self._buffer = b""
        parameters = b"user\0postgres\0database\0postgres\0replication\0database\0application_name\0stream\0\0"
        self._socket.sendall(Struct("!II").pack(len(parameters) + 8, 196608) + parameters)
        self._until_ready()

    def _messages(self) -> list[tuple[bytes, bytes]]:
        """Block until at least one complete message has arrived, and return all of them as (type, body)."""
        found: list[tuple[bytes, bytes]] = []
        while not found:
            data = self._socket.recv(1 << 18)
            if not data:
                raise ReplicationError("the server has closed the connection")
            data = self._buffer + data if self._buffer else data
            place, size = 0, len(data)
            while size - place >= 5:
                kind, length = _FRAME(data, place)
                end = place + 1 + length
                if end > size:
                    break
                found.append((kind, data[place + 5 : end]))
                place = end
            self._buffer = data[place:]
        return found

    def _until_ready(self) -> list[tuple[bytes, bytes]]:
        answer: list[tuple[bytes, bytes]] = []
        while not answer or answer[-1][0] != b"Z":
            answer += self._messages()
        for kind, body in answer:
            if kind == b"E":
                raise ReplicationError(body.replace(b"\0", b" ").decode())
        return answer

    def command(self, text: str) -> None:
        """Run a non-streaming replication command and wait for it to complete."""
        self._send_query(text)
        self._until_ready()

    def _send_query(self, text: str) -> None:
        body = text.encode() + b"\0"
        self._socket.sendall(Struct("!cI").pack(b"Q", len(body) + 4) + body)

    def start(self, slot: str, publication: str) -> None:
        """Send START_REPLICATION, starting from the slot's confirmed position."""
        options = f"proto_version '1', publication_names '{publication}'"
        self._send_query(f"START_REPLICATION SLOT {slot} LOGICAL 0/0 ({options})")
        if self._buffer:
            raise ReplicationError("nothing should have come yet")

    def receive(self, lags_us: array[int] | None = None) -> tuple[int, int]:
        """Receive the available messages and return (number of transactions, last LSN).

        Keepalives that request a reply are answered.

        Args:
            lags_us: If given, each transaction's time from COMMIT to arrival is appended to it.
        """
        count, last = 0, 0
        for kind, body in self._messages():
            if kind == b"E":
                raise ReplicationError(body.replace(b"\0", b" ").decode())
            if kind != b"d":
                continue
            if body[:1] == b"k":
                last, _, wants_answer = _KEEPALIVE(body, 1)
                if wants_answer:
                    self.confirm(last)
            elif body[25:26] == b"B":
                if lags_us is not None:
                    committed = _BEGIN_TIME(body, 34)[0] + POSTGRES_EPOCH_US
                    lags_us.append(max(0, time.time_ns() // 1000 - committed))
            elif body[25:26] == b"C":
                count += 1
                last = _BEGIN_TIME(body, 35)[0]
        return count, last

    def receive_commits(self) -> list[int]:
        """Receive the available messages and return the commit LSNs of their transactions."""
        return [_BEGIN_TIME(body, 27)[0] for kind, body in self._messages() if kind == b"d" and body[25:26] == b"C"]

    def confirm(self, lsn: int) -> None:
        """Report everything before `lsn` as written, flushed and applied."""
        now = time.time_ns() // 1000 - POSTGRES_EPOCH_US
        self._socket.sendall(_STATUS(b"d", 38, b"r", lsn, lsn, lsn, now, 0))

    def close(self) -> None:
        """Close the socket without sending a Terminate message."""
        self._socket.close()


class Consumer:
    """A replication consumer that runs in its own thread.

    Attributes:
        count: Number of transactions received so far.
        lags_us: Each transaction's time from COMMIT to arrival.
    """

    def __init__(self, target: Target, slot: str, publication: str) -> None:
        self._client = ReplicationClient(target)
        self._client.start(slot, publication)
        self.count = 0
        self.lags_us: array[int] = array("q")
        self._ended = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        confirmed_at, last = time.monotonic(), 0
        while not self._ended:
            try:
                count, lsn = self._client.receive(self.lags_us)
            except OSError, ReplicationError:
                if self._ended:
                    return
                raise
            self.count += count
            last = max(last, lsn)
            if time.monotonic() - confirmed_at > STATUS_SECONDS:
                confirmed_at = time.monotonic()
                self._client.confirm(last)

    def stop(self) -> None:
        """Stop the thread and close the connection."""
        self._ended = True
        self._client._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._client.close()
