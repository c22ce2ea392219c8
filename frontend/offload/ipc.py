"""The IPC protocol between a node and its forked worker, over a socket pair that preserves packet boundaries.

    worker ──▶ node   ALIVE      the startup read succeeded
                      OUTPUT     complete wire protocol messages for the client
                      REQUEST    (verb, arguments); the worker blocks until the response arrives
                      READS      at the end: additions to the read set
                      LOCKS, WRITES, RESULT   on success: acquired locks, writes, and the return value
                      FAILURE    on failure: the error, preceded by LOCKS if it is a lock conflict
    node ──▶ worker   ANSWER     (True, value) or (False, error)

**Complete messages.** A worker may be killed at any time. If the client had received half a message, it would read the
error that follows as part of a row. The node therefore buffers a long message until all of it has arrived.

All payloads except OUTPUT are pickled, which is safe because both ends are the same program, as parent and child. A
payload that exceeds one packet is split, and every packet but the last has the kind PART.
"""

from __future__ import annotations

import pickle
import socket
from collections.abc import Iterator
from typing import Any, Final

from frontend.errors import SqlError

PACKET_BYTES: Final = 64 << 10
"""The maximum packet size, including the first byte, which is the packet kind."""

OUTPUT, REQUEST, ANSWER, LOCKS, READS, WRITES, RESULT, FAILURE, PART, ALIVE = b"o?!cswrf+a"

_PART = bytes((PART,))
_SIZE = PACKET_BYTES - 1


Packet = tuple[bytes, memoryview]
"""The buffers of one packet for `sendmsg`: (kind byte, payload)."""


def send_output(to: socket.socket, data: bytes | bytearray | memoryview) -> None:
    """Send complete wire protocol messages of any length from a worker to the node, for relay to the client."""
    for packet in _packets(OUTPUT, memoryview(data)):
        to.sendmsg(packet)


def send(to: socket.socket, kind: int, value: object) -> None:
    """Pickle and send one value, blocking while the socket buffer is full."""
    for packet in packets_of(kind, value):
        to.sendmsg(packet)


def packets_of(kind: int, value: object) -> Iterator[Packet]:
    """Pickle one value and return its packets, for a caller that sends them itself."""
    return _packets(kind, memoryview(pickle.dumps(value, pickle.HIGHEST_PROTOCOL)))


def _packets(kind: int, data: memoryview) -> Iterator[Packet]:
    last = (len(data) - 1) // _SIZE * _SIZE
    for start in range(0, last, _SIZE):
        yield _PART, data[start : start + _SIZE]
    yield bytes((kind,)), data[last:]


def receive(source: socket.socket) -> Any:
    """Block until one pickled value of any kind arrives, and return it. Raise EOFError if the peer has closed."""
    parts = []
    while True:
        packet = source.recv(PACKET_BYTES)
        if not packet:
            raise EOFError("the peer process closed the socket")
        parts.append(packet[1:])
        if packet[0] != PART:
            return pickle.loads(b"".join(parts))


Described = tuple[type[Exception], tuple[Any, ...], dict[str, Any]]


def describe_error(error: Exception) -> Described:
    """Return a picklable (type, args, attributes) form of an error.

    Exceptions whose constructors take more than `args` cannot be pickled directly.
    """
    return type(error), error.args, dict(error.__dict__)


def rebuild_error(described: Described) -> Exception:
    """Rebuild an error from the result of `describe_error`."""
    kind, arguments, attributes = described
    error = kind.__new__(kind, *arguments)
    error.args = arguments
    error.__dict__.update(attributes)
    return error


def out_of_memory() -> SqlError:
    """Return PostgreSQL's 53200 error, for a worker that exceeded its memory limit."""
    return SqlError("53200", "out of memory", detail="The statement has used the memory that copy_bytes_max allows.")
