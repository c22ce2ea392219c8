"""Tracks each member's free disk space, so that writes stop before the disks are really full.

A member's *room* is its free space beyond its reserve. Members report it in their `ClockAnswer` messages.

| members without room           | what happens                                                                       |
| ------------------------------ | ---------------------------------------------------------------------------------- |
| the leader                     | It transfers the leadership to a full member that has room.                        |
| a minority, or a non-voter     | Writes go on. The member follows until half of its reserve is used, then *pauses*. |
| so many that no quorum is left | The leader refuses proposals that add data (`journal.proposals.queue`).            |

A paused member drops Raft messages and fetches no events, as in a network partition, but still reports its room.

A journal that shares its disks may also have a *quota*. It stops the same proposals, but makes no member unready.

Hot path: the leader subtracts each entry from `left_bytes`, and measures nothing until that is used up.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from journal.raft.disks import FRESH_SECONDS

UNLIMITED = 1 << 62
"""The room of a member that does not measure it, as in a simulation."""
COPIES = 3
"""How often a member stores the bytes of an entry: in the Raft log, the event log and the storage view."""
GRACE_BYTES = COPIES * (16 << 20)
"""How far beyond a quota's first limit a deletion may also write rows, as its triggers and foreign keys do."""
SEEDING_FACTOR = 20
"""Divides `pacing_bytes` while storage nodes copy the tables, which takes far longer than removing old events."""


class _Report(NamedTuple):
    """A member's room, with this node's `_spent` and monotonic time when it was reported."""

    room_bytes: int
    spent_bytes: int
    at: float


class FreeSpace:
    """The room of all members, as known to one member.

    Attributes:
        measure: Returns this member's room in bytes, which is negative while it uses its reserve.
        measure_storage: Returns the same for the fullest storage node that shares its disk. It counts like a quorum's.
        reserve_bytes: The size of this member's reserve.
        voters: Returns the names of the voting members.
        disk_bytes: How much more a quorum can store, as of the last `refresh`.
        left_bytes: The same within the quota, less what was ordered since.
        pacing_bytes: The room by which writers are paced while old events or tables leave the disk, or else 0.
    """

    def __init__(self, own: str, monotonic: Callable[[], float]) -> None:
        self._own = own
        self._monotonic = monotonic
        self._reports: dict[str, _Report] = {}
        self._spent_bytes = 0
        self.measure: Callable[[], int] = lambda: UNLIMITED
        self.measure_storage: Callable[[], int] = lambda: UNLIMITED
        self.voters: Callable[[], Collection[str]] = lambda: (own,)
        self.reserve_bytes = self.pacing_bytes = 0

        # `left_bytes` counts down from `_granted_bytes`. The ends of the quota are values of `_spent`.
        self.left_bytes = self._granted_bytes = self._own_bytes = self._quorum_bytes = UNLIMITED
        self.disk_bytes = self._quota_end = self._spare_end = UNLIMITED
        self._knows_quorum = False  # whether a majority of the voters has reported

    def set_quota(self, room_bytes: int, spare_bytes: int) -> None:
        """Limit the disk space that the next proposals may take: those that add rows, and all of them."""
        # Move what has been used of the last grant into the total, before the grant is replaced.
        self._spent_bytes = self._spent()
        self._quota_end, self._spare_end = self._spent_bytes + room_bytes, self._spent_bytes + spare_bytes
        self.left_bytes = self._granted_bytes = min(self.left_bytes, room_bytes)

    @property
    def quota_bytes(self) -> int:
        """Return what is left of the first limit of `set_quota`."""
        return self._quota_end - self._spent()

    @property
    def spare_bytes(self) -> int:
        """Return what is left of the second limit of `set_quota`."""
        return self._spare_end - self._spent()

    def record(self, name: str, room_bytes: int) -> None:
        """Record the room that a member reported."""
        self._reports[name] = _Report(room_bytes, self._spent(), self._monotonic())

    def _spent(self) -> int:
        """Return the bytes that this node has ordered since it started. Only differences of it have a meaning."""
        return self._spent_bytes + self._granted_bytes - self.left_bytes

    def room_bytes(self, name: str) -> int | None:
        """Return a member's room, less what this node has ordered since its report. None if it has not reported."""
        if name == self._own:
            return self._own_bytes
        report = self._reports.get(name)
        if report is None or self._monotonic() - report.at > FRESH_SECONDS:
            return None
        return report.room_bytes - (self._spent() - report.spent_bytes)

    def least_room_bytes(self) -> int:
        """Return the room of the fullest member that has reported, including this one, within the quota."""
        rooms = (self.quota_bytes, *map(self.room_bytes, (self._own, *self._reports)))
        return min(room for room in rooms if room is not None)

    def pace(self, own_bytes: int, journal_bytes: int, *, is_seeding: bool = False) -> None:
        """Set `pacing_bytes`, given this member's room and the size of its events. A full member slows no writer.

        Args:
            is_seeding: Whether the members keep tables until the storage nodes have copied them.
        """
        now = self._monotonic()
        rooms = [own_bytes, *(each.room_bytes for each in self._reports.values() if now - each.at <= FRESH_SECONDS)]
        least = min([room for room in rooms if room > 0], default=0)

        if is_seeding:
            self.pacing_bytes = least // SEEDING_FACTOR
        elif least < 2 * journal_bytes:
            self.pacing_bytes = least  # Old events take much of the disk, so pacing gains time to remove them.
        else:
            self.pacing_bytes = 0

    def is_full(self, name: str) -> bool:
        """Check whether a member is known to have no room."""
        room = self.room_bytes(name)
        return room is not None and room <= 0

    def refresh(self, *, leads: bool) -> None:
        """Measure this member's room, and recompute `left_bytes`."""
        self._own_bytes = self.measure()

        # A commit needs only a majority, so the limit is the fullest member of the majority with the most room.
        voters = self.voters()
        rooms = sorted((room for room in map(self.room_bytes, voters) if room is not None), reverse=True)
        quorum = rooms[: len(voters) // 2 + 1]
        self._knows_quorum = len(quorum) > len(voters) // 2
        self._quorum_bytes = min(quorum, default=UNLIMITED)

        # A leader cannot pause, so it stops where another member would.
        self.disk_bytes = min(self._quorum_bytes, self._own_bytes + self.reserve_bytes // 2 if leads else UNLIMITED)
        self.disk_bytes = min(self.disk_bytes, self.measure_storage())

        # Begin a new grant, from which the leader subtracts its entries until the next call.
        self._spent_bytes = self._spent()
        self.left_bytes = self._granted_bytes = min(self.disk_bytes, self._quota_end - self._spent_bytes)

    @property
    def refuses_writes(self) -> bool:
        """Check whether the last `refresh` found too little room for proposals that add data."""
        return self.disk_bytes <= 0

    @property
    def allows_deletes(self) -> bool:
        """Check whether there is room for deleting rows, which takes space before it frees any."""
        return min(self.disk_bytes, self._own_bytes) > -self.reserve_bytes // 2

    @property
    def must_pause(self) -> bool:
        """Check whether this member has used half of its reserve, and the others may go on writing without it."""
        # If a quorum is full too, the leader accepts only what frees space, and may need this member to commit it.
        is_quorum_full = self._knows_quorum and self._quorum_bytes <= 0
        return self._own_bytes < -self.reserve_bytes // 2 and not is_quorum_full
