"""What a node and its copy say to each other, through a pair of sockets that keep packets apart.

    copy ──▶ node   ALIVE    it can read
                    OUTPUT   messages for the client, in wire format, whole ones
                    QUESTION (verb, arguments); the copy waits for the answer
                    CLAIMS, WRITES, RESULT   at the end: what it has claimed and changed, and what the work returns
                    FAILURE  or: the error; CLAIMS, FAILURE: another transaction has what it needs
    node ──▶ copy   ANSWER   (True, value) or (False, error)

**Whole messages.** A copy may be killed at any time, and half a message would make what follows it, the error, part of a row. So the node
keeps what it gets of a long one until the rest is there.

All but OUTPUT are pickled: both ends are one program, and one is the other's child. What is longer than a packet comes in parts, of which
all but the last are marked PART.
"""

from __future__ import annotations

import pickle
import socket
from collections.abc import Iterator
from typing import Any, Final

from frontend.errors import SqlError

PACKET_BYTES: Final = 64 << 10
"""The longest packet, its first byte (the kind) included."""

OUTPUT, QUESTION, ANSWER, CLAIMS, READS, WRITES, RESULT, FAILURE, PART, ALIVE = b"o?!cswrf+a"

_PART = bytes((PART,))
_SIZE = PACKET_BYTES - 1


Packet = tuple[bytes, memoryview]
"""What `sendmsg` gets."""


def send_output(to: socket.socket, data: bytes | bytearray | memoryview) -> None:
    """Messages for the client, of any length."""
    for packet in _packets(OUTPUT, memoryview(data)):
        to.sendmsg(packet)


def send(to: socket.socket, kind: int, value: object) -> None:
    """Say one thing; waits for room."""
    for packet in packets_of(kind, value):
        to.sendmsg(packet)


def packets_of(kind: int, value: object) -> Iterator[Packet]:
    """One thing, for who sends it himself."""
    return _packets(kind, memoryview(pickle.dumps(value, pickle.HIGHEST_PROTOCOL)))


def _packets(kind: int, data: memoryview) -> Iterator[Packet]:
    last = (len(data) - 1) // _SIZE * _SIZE
    for start in range(0, last, _SIZE):
        yield _PART, data[start : start + _SIZE]
    yield bytes((kind,)), data[last:]


def receive(source: socket.socket) -> Any:
    """Wait for one thing that is said, whatever its kind. Raises EOFError when the other side has gone."""
    parts = []
    while True:
        packet = source.recv(PACKET_BYTES)
        if not packet:
            raise EOFError("the other side has gone")
        parts.append(packet[1:])
        if packet[0] != PART:
            return pickle.loads(b"".join(parts))


Described = tuple[type[Exception], tuple[Any, ...], dict[str, Any]]


def describe_error(error: Exception) -> Described:
    """An error with everything that it carries; exceptions whose constructors take more than `args` do not pickle."""
    return type(error), error.args, dict(error.__dict__)


def rebuild_error(described: Described) -> Exception:
    """The error that `describe_error` was given."""
    kind, arguments, attributes = described
    error = kind.__new__(kind, *arguments)
    error.args = arguments
    error.__dict__.update(attributes)
    return error


def out_of_memory() -> SqlError:
    """53200, as PostgreSQL says it when an allocation fails."""
    return SqlError("53200", "out of memory", detail="The statement has used the memory that copy_bytes_max allows.")
