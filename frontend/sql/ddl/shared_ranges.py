"""Lets several nodes draw ordered values from one sequence, without a message for each value.

    slot    0   1   2   3   4   5   6 …      the reserved values of a range, shared by the members A and B
    owner   A   B   A   B   A   B   A
    A draws 0, 2 and 4, and commits the mark 4 ─▶ B sees the mark, skips 1 and 3, and draws 5

A transaction commits the last slot that it has drawn (`storage.encoding.sequence_marks`), and every member skips past
the marks in the events that it applies. A snapshot that includes a commit therefore leads to greater values.

The reservation that opens or extends a range has an *announcement* among its writes. Opening begins a new epoch of the
sequence, which ends all earlier ranges and blocks, and lies above them. So a range's members never change.

Nothing here is durable. A member is a process, and uses only a range whose opening and later events it has all seen.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Protocol

import msgspec

from journal.event import Event, Write, WriteKind
from storage.encoding.sequence_marks import ANNOUNCEMENTS_PREFIX, MARKS_KEY, PREFIX, RANGE_ID, decode_mark, split_marks

ACTIVE_US = 60_000_000
"""A member that has committed no mark for this long, in the journal's time, is left out of the next reservation."""
MEMBERS_MAX = 64
RANGES_MAX = 10_000
"""Beyond this number, the node leaves its oldest range, and opens another when it needs a value."""


class StateRows(Protocol):
    """Reads system rows, as `storage.mvcc.store.VersionedStore` does."""

    def version_if_changed(self, key: bytes, since: int, newest: int) -> tuple[int, bytes] | None: ...


class View(Protocol):
    """The part of the node's storage view that sequences use."""

    observers: tuple[Callable[[Sequence[Event]], None], ...]

    @property
    def store(self) -> StateRows: ...

    @property
    def snapshot(self) -> int: ...


class Announcement(msgspec.Struct, array_like=True, frozen=True):
    """The state of a range after a reservation. With a single member, it only says who has the sequence's blocks.

    Attributes:
        range_id: See `storage.encoding.sequence_marks.RANGE_ID`.
        members: The member at place p of n owns the slots p, p + n, and so on.
        active_us: For each member, the journal's time at which it is last known to have drawn.
        first, increment: The value of slot 0, and the difference between two slots.
        slots_count, added_count: How many slots are reserved, and how many of them by this reservation.
    """

    range_id: bytes
    members: tuple[int, ...]
    active_us: tuple[int, ...]
    first: int
    increment: int
    slots_count: int
    added_count: int

    @property
    def is_opening(self) -> bool:
        """Check whether this is the first reservation of the range."""
        return self.added_count == self.slots_count

    def value_of(self, slot: int) -> int:
        """Return the sequence's value in a slot."""
        return self.first + slot * self.increment

    def activity(self, commit_ts: int) -> dict[int, int]:
        """Return `active_us` by member. The first member of a new range has asked for it, at its commit timestamp."""
        active_us = dict(zip(self.members, self.active_us, strict=True))
        return active_us | {self.members[0]: commit_ts} if self.is_opening else active_us

    def write(self) -> Write:
        """Return the write that publishes the announcement."""
        return _announcement_key(self.range_id), _encode(self), int(WriteKind.UNCHECKED)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Announcement).decode


def _announcement_key(range_id: bytes) -> bytes:
    """Return one of 256 keys. A dropped sequence thus leaves nothing, and a collision only costs a takeover."""
    oid, _, _ = RANGE_ID.unpack(range_id)
    return ANNOUNCEMENTS_PREFIX + bytes([oid % 256])


def _sequence_of(range_id: bytes) -> tuple[int, int]:
    oid, generation, _ = RANGE_ID.unpack(range_id)
    return oid, generation


def _recent(active_us: dict[int, int], now_us: int, own: int) -> dict[int, int]:
    return {member: at_us for member, at_us in active_us.items() if member != own and now_us - at_us < ACTIVE_US}


@dataclass(slots=True)
class SharedRange:
    """This node's part in a range with several members.

    Attributes:
        announced, announced_us: The latest announcement, and its commit timestamp.
        next_slot: The lowest slot of this node that is above all known marks. It may not be reserved yet.
        active_us: For each member, the commit timestamp of its last mark.
    """

    announced: Announcement
    announced_us: int
    next_slot: int
    active_us: dict[int, int]

    @property
    def stride(self) -> int:
        """Return the distance between two slots of a member."""
        return len(self.announced.members)

    @property
    def left_count(self) -> int:
        """Return how many reserved values this node can still draw."""
        return len(range(self.next_slot, self.announced.slots_count, self.stride))

    @property
    def is_running_out(self) -> bool:
        """Check whether half of the latest reservation has been drawn or skipped."""
        return 2 * (self.announced.slots_count - self.next_slot) < self.announced.added_count

    def other_members(self, now_us: int) -> dict[int, int]:
        """Return the entries of `active_us` for the other members that still count as drawing."""
        return _recent(self.active_us, now_us, self.announced.members[self.next_slot % self.stride])

    def skip_past(self, slot: int) -> None:
        """Give up this node's slots up to one that another transaction has drawn."""
        if slot >= self.next_slot:
            self.next_slot += ((slot - self.next_slot) // self.stride + 1) * self.stride

    def take(self, count_max: int) -> range:
        """Take at least one and at most `count_max` slots."""
        assert self.left_count > 0, "only reserved values are issued"
        slots = range(self.next_slot, self.announced.slots_count, self.stride)[:count_max]
        self.next_slot = slots[-1] + self.stride
        return slots


class SharedRanges:
    """The ranges of which this process is a member. It reads the applied events only while it may have any.

    Args:
        new_id: Returns a number that no other process gets.
    """

    def __init__(self, view: View, new_id: Callable[[], int]) -> None:
        self._view = view
        self._new_id = new_id
        self._member = 0
        self._ranges: dict[tuple[int, int], SharedRange] = {}  # by OID and generation
        self._latest: dict[tuple[int, int], tuple[Announcement, int]] = {}  # of any range, with its commit timestamp
        self._announced_us: int | None = None  # None while the events are not read

    def find(self, range_id: bytes) -> SharedRange | None:
        """Return a range, if this node is one of its members."""
        shared = self._ranges.get(_sequence_of(range_id))
        return shared if shared is not None and shared.announced.range_id == range_id else None

    def leave(self, range_id: bytes) -> None:
        """Give up this node's values in any range of the same sequence."""
        self._ranges.pop(_sequence_of(range_id), None)

    def enter(self) -> int:
        """Return this process's number for an announcement, and start to look for that announcement."""
        if self._announced_us is None:  # The other observers resume sessions, which must find the marks.
            self._view.observers = (self._applied, *self._view.observers)
        self._announced_us = self._view.snapshot
        self._member = self._member or self._new_id()
        return self._member

    def other_members(self, range_id: bytes, *, is_contested: bool) -> dict[int, int]:
        """Return the other processes that have recently drawn from a range, and when (µs).

        Args:
            is_contested: This process has lost its values to another. Otherwise a single member may be the one that it
                has replaced, and does not count.
        """
        active_us: dict[int, int] = {}
        if (shared := self.find(range_id)) is not None:
            active_us = shared.active_us
        elif (latest := self._latest.get(_sequence_of(range_id)) or self._stored(range_id)) is not None:
            announced, commit_ts = latest
            if announced.range_id == range_id and (is_contested or len(announced.members) > 1):
                active_us = announced.activity(commit_ts)
        return dict(islice(_recent(active_us, self._view.snapshot, self._member).items(), MEMBERS_MAX - 1))

    def _stored(self, range_id: bytes) -> tuple[Announcement, int] | None:
        """Return the last announcement under a sequence's key, which may be another sequence's, and its timestamp."""
        row = self._view.store.version_if_changed(_announcement_key(range_id), -1, self._view.snapshot)
        return (_decode(row[1]), row[0]) if row is not None and row[1] else None

    def poll(self) -> None:
        """Stop reading the events if this node has no range, and no other node will add it to one."""
        since_us = self._announced_us
        if since_us is not None and not self._ranges and self._view.snapshot - since_us >= ACTIVE_US:
            self._view.observers = tuple([each for each in self._view.observers if each != self._applied])
            self._announced_us = None
            self._latest.clear()

    def _applied(self, events: Sequence[Event]) -> None:
        """Follow the marks and announcements. Hot path: runs for every event while a sequence is shared."""
        for event in events:
            for key, value, _ in event.writes:
                if not key.startswith(PREFIX):
                    continue
                if key == MARKS_KEY:
                    self._note_marks(value, event.commit_ts)
                else:
                    self._note_announcement(_decode(value), event.commit_ts)

    def _note_marks(self, value: bytes, commit_ts: int) -> None:
        for range_id, slot in map(decode_mark, split_marks(value)):
            if (shared := self.find(range_id)) is not None:
                shared.skip_past(slot)
                shared.active_us[shared.announced.members[slot % shared.stride]] = commit_ts

    def _note_announcement(self, announced: Announcement, commit_ts: int) -> None:
        sequence, members = _sequence_of(announced.range_id), announced.members
        _put_bounded(self._latest, sequence, (announced, commit_ts))

        # An extension is of no use to a process that has missed marks, or has left the range.
        if not announced.is_opening:
            if (shared := self.find(announced.range_id)) is not None:
                shared.announced, shared.announced_us = announced, commit_ts
        elif len(members) > 1 and self._member in members:
            shared = SharedRange(announced, commit_ts, members.index(self._member), announced.activity(commit_ts))
            _put_bounded(self._ranges, sequence, shared)
        else:
            self._ranges.pop(sequence, None)


def _put_bounded[Value](by_sequence: dict[tuple[int, int], Value], sequence: tuple[int, int], value: Value) -> None:
    """Store a value as the newest, and forget the oldest one beyond `RANGES_MAX`."""
    by_sequence.pop(sequence, None)
    by_sequence[sequence] = value
    if len(by_sequence) > RANGES_MAX:
        del by_sequence[next(iter(by_sequence))]
