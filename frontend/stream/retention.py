"""What replication slots hold back, and when one is given up.

    the events behind a slot's LSN ──▶ segments of the event log must stay
    the rows as they were before   ──▶ garbage collection stops at the commit timestamp of the first of these events

A node keeps both for `retention_hours` in any case, so that a slot that is no further behind costs nothing. One that is further behind is
kept up to a number of bytes, counted in LSNs, which mean the same at every node. Beyond, the next collection gives it up: the slot is *lost*, and
says so. Any node may write that, since all would come to the same; the second one finds nothing to be written.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

from journal.log.lookup import event_behind

if TYPE_CHECKING:
    from frontend.errors import SqlError
    from frontend.stream.slots import Slot, Slots
    from journal.event import Verdict
    from journal.log.event_log import EventLog

Status = Literal["reserved", "extended", "unreserved", "lost"]
"""pg_replication_slots.wal_status: kept anyway; kept for the slot; about to be given up; given up."""


FOUND_MAX = 2000
"""LSNs whose events are remembered: more than there can be slots."""


class Needed(NamedTuple):
    """The first event that somebody still needs: where it begins, and its commit timestamp (µs since the Unix epoch), before which the rows that
    it has changed must stay readable."""

    lsn: int
    commit_ts: int


class SlotRetention:
    """Of one node.

    Args:
        bytes_max: how far behind a slot may be.
        retention_us: what is kept in any case; 0: everything.
    """

    def __init__(self, slots: Slots, log: EventLog, *, bytes_max: int, retention_us: int) -> None:
        self._slots = slots
        self._log = log
        self._bytes_max = bytes_max
        self._retention_us = retention_us
        self._found: dict[int, Needed] = {}  # by the LSN that was looked for

    def needed(self) -> Needed | None:
        """The oldest event that any slot still needs; None where all have everything."""
        if self._log.large_behind:
            return Needed(
                self._log.first_lsn, 0
            )  # looking would write all of it at once, so for the moment everything is needed
        slots = [slot for slot in self._slots.all() if not slot.lost]
        return self._first_of(min(slots, key=lambda slot: slot.confirmed_lsn)) if slots else None

    def give_up(self, now_us: int) -> None:
        """Write off the slots that hold back too much.

        Args:
            now_us: the journal's clock, µs since the Unix epoch.
        """
        if self._log.large_behind:
            return
        for slot in self._slots.all():
            if self.status(slot, now_us) == "unreserved" and self._is_old(slot, now_us):
                limit = f"{self._bytes_max >> 20} MB"
                self._slots.lose(slot, f"Its consumer was more than {limit} (slot_bytes_max) behind", _ignore)

    def status(self, slot: Slot, now_us: int) -> Status:
        """See `Status`."""
        if slot.lost:
            return "lost"
        if self._retention_us and self.safe_bytes(slot) < 0:
            return "unreserved"
        return "extended" if self._is_old(slot, now_us) else "reserved"

    def safe_bytes(self, slot: Slot) -> int:
        """How many bytes of events may still be written before the slot is in danger; below 0: it is."""
        return self._bytes_max - (self._log.written_lsn - slot.confirmed_lsn)

    def _is_old(self, slot: Slot, now_us: int) -> bool:
        """Whether only the slot holds back what it needs."""
        if not self._retention_us or self._log.large_behind:
            return False
        needed = self._first_of(slot)
        return needed is not None and needed.commit_ts < now_us - self._retention_us

    def _first_of(self, slot: Slot) -> Needed | None:
        lsn = max(slot.confirmed_lsn, self._log.first_lsn)
        needed = self._found.get(lsn)
        if needed is None:
            located = event_behind(self._log, lsn)
            if located is None:
                return None
            if len(self._found) >= FOUND_MAX:
                self._found.clear()
            needed = self._found[lsn] = Needed(located.lsn, located.event.commit_ts)
        return needed


def _ignore(result: SqlError | Verdict) -> None:
    """Without a majority nothing is written, and the next collection tries again."""
