"""Allocates transaction ids. No id is ever reused, even if its proposal never reached the journal.

    id = microseconds of the host's clock (53 bits) | node number (10 bits)

A reused id would get the old transaction's verdict, and a client asking for the old transaction's status would get that
of the new one. Within a process, ids only increase. Across restarts, neither the clock (which may have been set back)
nor the journal (proposals may have been lost) shows which ids were used. So the node keeps a high-water mark on disk:
any id below it may have been used. The mark advances by `_RESERVED_US` whenever the ids reach it, and a restarted node
starts at the mark.

The mark is overwritten in place, alternating between two slots. A torn write therefore leaves the other slot intact,
and a full disk does not matter. It is kept in two files. After a restart the ids are ahead of the clock, so a node that
had lost its only copy of the newest mark would start at the same id again. So would an old copy of a member's
directory, which therefore looks for its ids in the journal once it has caught up (`skip_used`).

A transaction whose id SQL reveals gets an `ordered_id` instead (`frontend.services.transaction_registry`).

Hot path: `TransactionIds.next` runs once per writing transaction, with two fsyncs per `_RESERVED_US` of ids.
"""

from __future__ import annotations

import logging
import struct
import zlib
from collections.abc import Callable, Iterable
from typing import Protocol

from journal.disk_files import fatal_io
from journal.environment import Disk, DiskFile
from journal.errors import NodeFatal
from journal.event import FIRST_ORDERED_ID
from journal.invariants import Check, checked_by
from journal.log.segment import ForgivingReader

logger = logging.getLogger(__name__)

NODE_BITS = 10
"""Bits of a transaction id that hold the node number. The other bits are microseconds and last until the year 2112."""

NODE_MAX = (1 << NODE_BITS) - 1

LEASED_NODES = range(767, 511, -1)
"""The numbers that stateless gateways lease, in order of preference (`frontend.services.node_leases`).

Members count up from 1, and inventories count non-voting replicas down from `NODE_MAX`.
"""

BLOCK_MAX = 1_000_000
"""Maximum number of ids in one `TransactionIds.block`, which puts the ids one second ahead of the clock."""

_RESERVED_US = 4_000_000
"""How far ids may run ahead of the clock after each restart.

`journal.proposals.transaction_status` allows for this with `CLOCKS_APART_US_MAX`.
"""

AHEAD_US_MAX = 15 * _RESERVED_US
"""How far ids are ahead of the journal's time after as many restarts in a row as could happen within seconds."""

_NAMES = ("transaction-ids", "transaction-ids-copy")
_SLOT = struct.Struct("<QI")  # the mark (µs) and its CRC
_SLOT_BYTES = 512  # One sector each, so that a torn write damages only one slot.
_SLOTS = 2


class TimestampSource(Protocol):
    """The source of the timestamps in transaction ids: the only part of a clock that they need."""

    def wall_us(self) -> int:
        """Return the time in microseconds since the Unix epoch."""


class TransactionIds:
    """Allocator of unique transaction ids for one node.

    Args:
        source: The host's clock.
        node: The node number, from 0 to `NODE_MAX`.
        after_us: High-water mark of earlier allocators. All new ids have a later timestamp.
        reserve: Durably records that ids up to a timestamp (µs) may have been used. None if ids need not be unique
            across restarts.
        limit: Returns the latest timestamp that an id should have, whatever the host's clock says. An id from the
            future would make a search for its transaction begin too late.
    """

    __slots__ = ("_last_us", "_limit", "_node", "_reserve", "_reserved_us", "_source", "_wall_us")

    def __init__(
        self,
        source: TimestampSource,
        node: int,
        *,
        after_us: int = 0,
        reserve: Callable[[int], None] | None = None,
        limit: Callable[[], int] | None = None,
    ) -> None:
        if not 0 <= node <= NODE_MAX:
            raise ValueError(f"node number {node} is not within 0 … {NODE_MAX}")
        self._source, self._wall_us = source, source.wall_us
        self._node = node
        self._reserve = reserve
        self._limit = limit
        self._last_us = after_us
        self._reserved_us = after_us

    @property
    def last_us(self) -> int:
        """Return the timestamp (µs) of the newest id."""
        return self._last_us

    def _check_next(self) -> Check:
        last_before_us = self._last_us
        txid = yield
        assert txid >> NODE_BITS > last_before_us, "ids only grow"
        assert self._reserve is None or txid >> NODE_BITS <= self._reserved_us, "the durable mark covers every id"

    @checked_by(_check_next)
    def next(self) -> int:
        """Return a new id of at most 63 bits. Errors from `reserve` propagate."""
        # Ids increase even if the clock stands still or goes back.
        now = self._wall_us()
        if now <= self._last_us:
            now = self._last_us + 1

        # The mark must be durable before an id beyond it is used. The limit may bring the id back below the mark.
        if now > self._reserved_us and self._reserve is not None:
            if self._limit is not None:  # A clock that is far ahead always gets here.
                now = max(min(now, self._limit()), self._last_us + 1)
            if now > self._reserved_us:
                self._reserve(now + _RESERVED_US)
                self._reserved_us = now + _RESERVED_US

        self._last_us = now
        return (now << NODE_BITS) | self._node

    def block(self, count: int) -> range:
        """Allocate a range of ids for a process that creates transactions or rows on this node's behalf.

        No other transaction gets these ids. Each id moves the allocator one microsecond further ahead of the clock.
        Errors from `reserve` propagate.

        Args:
            count: Number of ids, from 1 to `BLOCK_MAX`.
        """
        if not 0 < count <= BLOCK_MAX:
            raise ValueError(f"a block of {count} ids is not within 1 … {BLOCK_MAX}")

        # The block takes consecutive microseconds from `first` on, and the mark must cover the last of them.
        first = self.next()
        last_us = self._last_us + count - 1
        if last_us > self._reserved_us and self._reserve is not None:
            self._reserve(last_us + _RESERVED_US)
            self._reserved_us = last_us + _RESERVED_US

        self._last_us = last_us
        return range(first, first + (count << NODE_BITS), 1 << NODE_BITS)

    def skip_used(self, txids: Iterable[int], present_us: int) -> None:
        """Durably continue after all that a forgotten process can have reserved. Errors from `reserve` propagate.

        Args:
            txids: The ids of all nodes that have committed within `AHEAD_US_MAX` before `present_us`.
            present_us: The journal's newest commit timestamp. The host's clock may have gone back with its disk.
        """
        own = [txid for txid in txids if txid < FIRST_ORDERED_ID and node_of_transaction(txid) == self._node]
        self._last_us = max(self._last_us, present_us, time_of_transaction(max(own, default=0))) + _RESERVED_US
        if self._reserve is not None:
            self._reserve(self._last_us)
            self._reserved_us = self._last_us

    def end_reservation(self) -> int:
        """Give up the reserved ids, so that the next one needs `reserve` again. Return the newest id's timestamp."""
        self._reserved_us = self._last_us
        return self._last_us

    def several(self, count: int) -> Iterable[int]:
        """Return `count` new ids for the rows of one statement. Errors from `reserve` propagate."""
        if isinstance(self._source, _Blocks):  # ids past the current block belong to other processes
            return [self.next() for _ in range(count)]
        return self.block(count) if count else ()

    def draw_from(self, blocks: Callable[[], range]) -> None:
        """Take all further ids from blocks that the parent process allocates with `block`. For forked workers.

        Args:
            blocks: Returns the next block.
        """
        self._source = _Blocks(blocks)
        self._wall_us = self._source.wall_us
        self._reserve = None  # The parent's mark covers every block.


class _Blocks:
    """Replaces the host's clock with the timestamps of id blocks that were allocated to this process."""

    def __init__(self, blocks: Callable[[], range]) -> None:
        self._blocks = blocks
        self._ids = iter(range(0))

    def wall_us(self) -> int:
        """Return the next reserved timestamp. It is later than the previous one, and no other transaction gets it."""
        for txid in self._ids:  # This takes one id, if the block has any left.
            return txid >> NODE_BITS
        self._ids = iter(self._blocks())
        return next(self._ids) >> NODE_BITS


def ordered_id(position: int, commit_ts: int) -> int:
    """Return the id that stands for an event in `pg_current_snapshot()`. These ids increase in journal order.

    The low 32 bits are those of the position, because replication clients compare only those, modulo 2³². The bits
    above are those of the time (µs), so that ids also increase across a dump and restore.
    """
    time_bits = (commit_ts << NODE_BITS) & -(1 << 32)  # The mask clears the low 32 bits.
    return FIRST_ORDERED_ID + time_bits + position


def time_of_transaction(txid: int) -> int:
    """Return when an id was assigned (µs). An `ordered_id` seems up to 4.2 s older, and 1 ns newer for each event."""
    return txid % FIRST_ORDERED_ID >> NODE_BITS


def node_of_transaction(txid: int) -> int:
    """Return the number of the node that allocated an id, which is not an `ordered_id`."""
    return txid & NODE_MAX


class IdMark:
    """The high-water mark of transaction ids, which survives damage to either of its two files.

    Raises:
        NodeFatal: A file cannot be created.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        self._files = [_MarkFile(disk, directory, name) for name in _NAMES]

    @property
    def us(self) -> int:
        """Return the timestamp (µs) up to which ids may have been used."""
        return max(file.us for file in self._files)

    def write(self, us: int) -> None:
        """Durably record that ids with timestamps up to `us` (µs) may have been used.

        Raises NodeFatal on an I/O error.
        """
        for file in self._files:
            file.write(us)

    def close(self) -> None:
        """Close the files."""
        for file in self._files:
            file.close()


class _MarkFile:
    """One copy of the mark, in two slots. `us` is its newest valid mark, or 0."""

    def __init__(self, disk: Disk, directory: str, name: str) -> None:
        self._path = f"{directory}/{name}"
        with fatal_io(f"cannot create {self._path}"):
            is_new = name not in disk.names(directory)
            self._file: DiskFile = disk.open(self._path, create=True)
            content = ForgivingReader(self._file).read(_SLOTS * _SLOT_BYTES, 0)
            if is_new or not content.strip(b"\0"):
                # No id has been allocated under this file yet, because no `write` has completed.
                # Allocating both slots now means that no later write needs disk space.
                self._file.write(bytes(_SLOTS * _SLOT_BYTES), 0)
                self._file.fsync()
                disk.fsync_directory(directory)

        # The larger valid mark is the newer one.
        slots = [content[place * _SLOT_BYTES :][: _SLOT.size] for place in range(_SLOTS)]
        marks = [_read(slot) for slot in slots]
        if not any(marks) and content.strip(b"\0"):
            logger.warning("%s is damaged, and is rewritten when transaction ids are next reserved", self._path)

        # The next write goes to the other slot, so that this mark survives if the write is torn.
        self.us = max(marks)
        self._next = 1 - marks.index(self.us) if self.us else 0

    def write(self, us: int) -> None:
        """Durably store a mark. Raises NodeFatal on an I/O error."""
        mark = us.to_bytes(8, "little")
        try:
            self._file.write(_SLOT.pack(us, zlib.crc32(mark)), self._next * _SLOT_BYTES)
            self._file.fsync()
        except OSError as error:
            raise NodeFatal(f"cannot write {self._path}: {error}") from error

        # The slots alternate only after a success, so the newest durable mark is never overwritten.
        self._next = 1 - self._next
        self.us = us

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def _read(slot: bytes) -> int:
    """Return the mark (µs) in a slot, or 0 if the slot is unused, torn or damaged."""
    if len(slot) < _SLOT.size:
        return 0
    us, checksum = _SLOT.unpack(slot)
    return int(us) if zlib.crc32(slot[:8]) == checksum and us else 0
