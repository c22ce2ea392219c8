"""Reads a replication slot of PostgreSQL, and decodes version 1 of pgoutput.

psycopg has no interface for replication, but its libpq wrapper can exchange the CopyData messages. See "Streaming
Replication Protocol" and "Logical Replication Message Formats" in the PostgreSQL manual.
"""

from __future__ import annotations

import select
import struct
from enum import Enum
from typing import NamedTuple

import psycopg
from psycopg import pq
from psycopg.errors import error_from_result

from deploy.tools.importer.sessions import LOCK_SECONDS_MAX, Session

_XLOG_DATA_BYTES = 25
_INT16 = struct.Struct("!H").unpack_from
_INT32 = struct.Struct("!I").unpack_from
_INT64 = struct.Struct("!Q").unpack_from
_TYPE = struct.Struct("!Ii").unpack_from
_STATUS = struct.Struct("!cQQQQ?").pack


class Unchanged(Enum):
    """Stands for a TOASTed value that an UPDATE has not changed, which PostgreSQL does not send again."""

    VALUE = "unchanged"


Values = list[str | None | Unchanged]


class Begin(NamedTuple):
    """The start of a transaction, whose commit record starts at `lsn`."""

    lsn: int


class Commit(NamedTuple):
    """The end of a transaction, whose commit record ends at `lsn`."""

    lsn: int


class Keepalive(NamedTuple):
    """All transactions that commit before `lsn` have been sent."""

    lsn: int


class Relation(NamedTuple):
    """The name, type OID and type modifier of each column in the table's next changes, and the replica identity."""

    oid: int
    columns: list[tuple[str, int, int]]
    identity: set[int]


class Change(NamedTuple):
    """A changed row, and the size of its message.

    Attributes:
        old: The replica identity before an update or delete, or None for an insert.
        new: The row after an insert or update, or None for a delete.
    """

    oid: int
    old: Values | None
    new: Values | None
    size_bytes: int


class Truncate(NamedTuple):
    """The tables that one statement has emptied."""

    oids: tuple[int, ...]


Message = Begin | Commit | Keepalive | Relation | Change | Truncate


class Stream:
    """The changes of a slot, starting with the first transaction that commits at or after `lsn`.

    All methods raise psycopg.Error if the source reports an error or the connection is lost.
    """

    def __init__(self, session: Session, slot: str, publications: list[str], lsn: int) -> None:
        self._connection = session.pgconn
        options = f"proto_version '1', publication_names '{','.join(publications)}'"
        command = f"START_REPLICATION SLOT {slot} LOGICAL {lsn >> 32:X}/{lsn & 0xFFFFFFFF:X} ({options})"
        result = self._connection.exec_(command.encode())
        if result.status != pq.ExecStatus.COPY_BOTH:
            raise error_from_result(result)

    def receive(self, timeout_seconds: float) -> Message | None:
        """Return the next message, or None if the source is silent for that long."""
        while True:
            size, data = self._connection.get_copy_data(1)
            if size > 0:
                if (message := decode(bytes(data))) is not None:
                    return message
            elif size < 0:
                result = self._connection.get_result()
                if result is not None and result.status == pq.ExecStatus.FATAL_ERROR:
                    raise error_from_result(result)
                raise psycopg.OperationalError("the source has ended the replication stream")
            elif select.select([self._connection.socket], [], [], timeout_seconds)[0]:
                self._connection.consume_input()
            else:
                return None

    def confirm(self, lsn: int, *, wants_reply: bool = False) -> None:
        """Let the source discard the transactions that commit before `lsn`, and optionally ask for a Keepalive."""
        self._connection.put_copy_data(_STATUS(b"r", lsn, lsn, lsn, 0, wants_reply))
        while self._connection.flush():
            if not select.select([], [self._connection.socket], [], LOCK_SECONDS_MAX)[1]:
                raise psycopg.OperationalError("the source does not read the replication connection")


def decode(data: bytes) -> Message | None:
    """Decode the contents of one CopyData message. Return None for a type or origin, which the import does not need."""
    if data[:1] == b"k":
        return Keepalive(_INT64(data, 1)[0])
    kind, at = data[_XLOG_DATA_BYTES : _XLOG_DATA_BYTES + 1], _XLOG_DATA_BYTES + 1
    if kind in b"IUD":
        first, end = _values(data, at + 5)
        old = None if kind == b"I" else first
        if kind == b"D":
            new = None
        elif end == len(data):
            new = first
        else:  # An update has the old row first, unless its key is that of the new row.
            new = _values(data, end + 1)[0]
        return Change(_INT32(data, at)[0], old, new, len(data))
    if kind == b"B":
        return Begin(_INT64(data, at)[0])
    if kind == b"C":
        return Commit(_INT64(data, at + 9)[0])
    if kind == b"T":
        return Truncate(struct.unpack_from(f"!{_INT32(data, at)[0]}I", data, at + 5))
    if kind == b"R":
        return _relation(data, at)
    if kind in b"YO":
        return None
    raise psycopg.InternalError(f"the source sent the unknown pgoutput message {kind!r}")


def _values(data: bytes, at: int) -> tuple[Values, int]:
    """Decode the TupleData at an offset, and return it with the offset of its end."""
    values: Values = []
    (count,), at = _INT16(data, at), at + 2
    for _ in range(count):
        kind, at = data[at : at + 1], at + 1
        if kind == b"t":
            start = at + 4
            at = start + _INT32(data, at)[0]
            values.append(data[start:at].decode())
        else:
            values.append({b"n": None, b"u": Unchanged.VALUE}[kind])
    return values, at


def _relation(data: bytes, at: int) -> Relation:
    relation = Relation(_INT32(data, at)[0], [], set())
    at = data.index(0, data.index(0, at + 4) + 1) + 2  # after the schema, the name and the kind of identity
    (count,), at = _INT16(data, at), at + 2
    for position in range(count):
        end = data.index(0, at + 1)
        if data[at] & 1:
            relation.identity.add(position)
        type_oid, modifier = _TYPE(data, end + 1)
        relation.columns.append((data[at + 1 : end].decode(), type_oid, modifier))
        at = end + 9
    return relation
