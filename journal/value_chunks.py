"""Values that are larger than a fragment: they travel in pieces, and are whole again before anybody reads them.

    (key, 10 MB, INSERT) ──cut──▶ (key, 512 kB, PIECE), (key, 512 kB, PIECE) … (key, the rest, INSERT)      a fragment each
                                                     │ Raft log, event log
    (key, 10 MB, INSERT) ◀──Joiner── parts of the event, or staged fragments

A fragment is encoded, sent, written, decoded, applied and written again, each in one step of the loop, which takes some milliseconds. A
value of 10 MB in one fragment made others wait for 100 ms and more, several times.

The pieces of a value are consecutive writes of the same key. All but the last have `WriteKind.PIECE`, which the adjudicator never checks;
the last one has the write's own kind. A piece is always the last write of its part, and the next part begins with what follows it.

So whoever reads the events of the event log, or of a subscription, gives them to a `Joiner` first if it looks at values. Whoever looks
at keys only has to pass over the writes of this kind. Small events, which have no parts, have no pieces either.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from journal.errors import CorruptData
from journal.event import Event, Write, WriteKind

PIECE = int(WriteKind.PIECE)


def cut(write: Write, piece_bytes: int) -> Iterator[Write]:
    """The write in pieces of about the same size, none larger than `piece_bytes`."""
    key, value, kind = write
    count = -(-len(value) // piece_bytes)
    size = -(-len(value) // count)
    last = (count - 1) * size
    for start in range(0, last, size):
        yield key, value[start : start + size], PIECE
    yield key, value[last:], kind


class Joiner:
    """Puts the values of one reader's events together again. Between two parts it holds the pieces of one value at most."""

    __slots__ = ("_key", "_pieces")

    def __init__(self) -> None:
        self._key = b""
        self._pieces: list[bytes] = []

    def whole(self, event: Event) -> Event:
        """The next event, or part of one, with whole values only: a value is in the part that has its last piece.

        Raises:
            CorruptData: as `join`.
        """
        if not event.part:
            self._pieces = []  # of an event whose end this reader has not seen
        writes = self.join(event.writes)
        return event if writes is event.writes else msgspec.structs.replace(event, writes=writes)

    def join(self, writes: list[Write]) -> list[Write]:
        """The writes of the next part of one transaction, with whole values only. `writes` itself stays as it is.

        Raises:
            CorruptData: a value does not go on where it must.
        """
        if self._pieces:
            key, value, kind = writes[0] if writes else (b"", b"", PIECE)
            if key != self._key:
                raise CorruptData(f"the value of key {self._key.hex()} ends after {len(self._pieces)} pieces")
            self._pieces.append(value)
            if kind == PIECE:
                return []
            writes = [(key, b"".join(self._pieces), kind), *writes[1:]]
            self._pieces = []
        if writes and writes[-1][2] == PIECE:
            self._key, value, _ = writes[-1]
            self._pieces = [value]
            return writes[:-1]
        return writes
