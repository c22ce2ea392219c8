"""Splits values larger than a fragment into chunks, and reassembles them before they are read.

    (key, 10 MB, INSERT) ──cut──▶ (key, 512 kB, PIECE), (key, 512 kB, PIECE) … (key, rest, INSERT)   one per fragment
                                                     │ Raft log, event log
    (key, 10 MB, INSERT) ◀──Joiner── parts of the event, or staged fragments

A fragment is encoded, sent, written, decoded, applied and written again, and each stage blocks the event loop for a few
milliseconds. A 10 MB value in a single fragment would block other sessions for 100 ms or more, several times.

The chunks of a value are consecutive writes of the same key. All but the last have `WriteKind.PIECE`, which the
adjudicator never checks. The last chunk has the kind of the original write. A PIECE write is always the last write of
its part, and the next part starts with the next chunk.

A consumer of the event log or of a subscription that reads values must therefore pass the events through a
`ChunkAssembler` first. A consumer that reads only keys must skip PIECE writes. Small events have no parts and therefore
no chunks.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from journal.errors import CorruptData
from journal.event import Event, Write, WriteKind

PIECE = int(WriteKind.PIECE)


def split_write(write: Write, chunk_bytes: int) -> Iterator[Write]:
    """Split a write into chunks of about equal size, none larger than `chunk_bytes`."""
    key, value, kind = write

    # Both divisions round up. Equal sizes avoid a tiny last chunk.
    count = -(-len(value) // chunk_bytes)
    size = -(-len(value) // count)
    last = (count - 1) * size  # where the last chunk begins
    for start in range(0, last, size):
        yield key, value[start : start + size], PIECE
    yield key, value[last:], kind


class ChunkAssembler:
    """Reassembles chunked values for one reader. Between two parts, it buffers the chunks of at most one value."""

    __slots__ = ("_key", "_pieces")

    def __init__(self) -> None:
        self._key = b""
        self._pieces: list[bytes] = []

    def whole(self, event: Event) -> Event:
        """Return the next event, or part of a large event, with values that were split into chunks reassembled.

        A reassembled value appears in the part that contains its last chunk.

        Raises:
            CorruptData: The previous part ended with an incomplete value, and this one does not continue it.
        """
        if not event.part:
            self._pieces = []  # discard chunks of an event whose end this reader never saw
        writes = self.join(event.writes)
        return event if writes is event.writes else msgspec.structs.replace(event, writes=writes)

    def join(self, writes: list[Write]) -> list[Write]:
        """Return the writes of a transaction's next part with only complete values. `writes` is not modified.

        Raises:
            CorruptData: The part does not start with the next chunk of an incomplete value.
        """
        # The first write continues the value with which the previous part ended.
        if self._pieces:
            key, value, kind = writes[0] if writes else (b"", b"", PIECE)
            if key != self._key:
                raise CorruptData(f"the value of key {self._key.hex()} ends after {len(self._pieces)} pieces")
            self._pieces.append(value)
            if kind == PIECE:
                return []  # a PIECE is the last write of its part, so there is no other
            writes = [(key, b"".join(self._pieces), kind), *writes[1:]]
            self._pieces = []

        # The last write may begin such a value. A write is (key, value, kind).
        if writes and writes[-1][2] == PIECE:
            self._key, value, _ = writes[-1]
            self._pieces = [value]
            return writes[:-1]
        return writes
