"""Retention for replication slots: what a slot keeps from being deleted, and when the slot is invalidated.

    events after the slot's LSN ──▶ their event log segments are kept
    their before-images         ──▶ garbage collection stops at the commit timestamp of the first of these events

A node keeps both for `retention_hours` in any case, so a slot that lags by less costs nothing. A slot that lags by more
is honored up to a limit in bytes, measured in LSNs, which are the same on every node. Beyond that limit, the next
garbage collection invalidates the slot, which is then reported as *lost*. Any node may write the invalidation, because
all nodes reach the same decision. A second node finds nothing left to write.
A member that is running out of disk space invalidates lagging slots sooner (`invalidate_needing`).

The rule needs the slots' rows and the event log, but no SQL (`member_slots`). Storage nodes and stateless gateways
have no event log, and ask their journal member what the slots need (`ask_needed_us`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Literal, NamedTuple

from frontend.stream.slots import Slots
from journal.channel import Kind
from journal.errors import BorealError, DamagedHistory

if TYPE_CHECKING:
    from frontend.errors import SqlError
    from frontend.stream.slots import Slot
    from journal.channel import Endpoint
    from journal.event import Verdict
    from journal.log.lookup import ReadableLog
    from journal.log.timelines import Timelines
    from journal.runtime.replica import Replica
    from storage.view import StorageView

Status = Literal["reserved", "extended", "unreserved", "lost"]
"""pg_replication_slots.wal_status.

"reserved": within normal retention. "extended": retained only for the slot. "unreserved": about to be invalidated.
"lost": invalidated.
"""


_NEEDED = Kind[bool, int]("slots.needed")

FOUND_MAX = 2000
"""Size of the LSN-to-event cache. It exceeds the maximum number of slots."""


class OldestNeededEvent(NamedTuple):
    """The oldest event that a consumer still needs: its start LSN and its commit timestamp.

    The timestamp is in microseconds since the Unix epoch. The row versions that the event replaced must stay readable.
    """

    lsn: int
    commit_ts: int


class SlotRetention:
    """Applies the retention rules for replication slots on one node.

    Args:
        bytes_max: How far a slot may lag, in bytes of events.
        retention_us: How long history is kept regardless of slots, or 0 to keep it forever.
    """

    def __init__(self, slots: Slots, log: ReadableLog, *, bytes_max: int, retention_us: int) -> None:
        self._slots = slots
        self._log = log
        self._bytes_max = bytes_max
        self._retention_us = retention_us
        self._found: dict[int, OldestNeededEvent] = {}  # cache, keyed by the LSN that was looked up

    def needed(self) -> OldestNeededEvent | None:
        """Return the oldest event that any slot still needs, or None if all slots are caught up."""
        if self._log.large_behind:
            return OldestNeededEvent(
                self._log.first_lsn, 0
            )  # a lookup would write out the whole pending large event, so keep everything for now
        slots = [slot for slot in self._slots.all() if not slot.lost]
        return self._first_of(min(slots, key=lambda slot: slot.confirmed_lsn)) if slots else None

    def needed_lsn(self) -> int | None:
        """Return the LSN from which the event log must be kept for slots, or None if all slots are caught up."""
        needed = self.needed()
        return None if needed is None else needed.lsn

    def needed_us(self) -> int:
        """Return the highest garbage collection horizon that the slots allow, in µs since the Unix epoch.

        It is never beyond this node's next event, so it also holds for a node that has applied more events.
        """
        needed = self.needed()
        return self._log.commit_ts + 1 if needed is None else needed.commit_ts

    def serve(self, endpoint: Endpoint) -> None:
        """Answer `ask_needed_us` on a journal member's endpoint."""
        endpoint.serve(_NEEDED, lambda _channel, _body, reply: reply(self.needed_us()))

    def invalidate_lagging(self, now_us: int) -> None:
        """Invalidate the slots that lag beyond both the byte limit and the retention period.

        Args:
            now_us: The journal's clock, in microseconds since the Unix epoch.
        """
        if self._log.large_behind:
            return
        for slot in self._slots.all():
            if self.status(slot, now_us) == "unreserved" and self._is_old(slot, now_us):
                limit = f"{self._bytes_max >> 20} MB"
                self._slots.invalidate(slot, f"Its consumer was more than {limit} (slot_bytes_max) behind", _ignore)

    def needing(self, before_us: int) -> list[Slot]:
        """Return the slots that need events from before a timestamp. The list is empty while that is unknown."""
        slots = [] if self._log.large_behind else [slot for slot in self._slots.all() if not slot.lost]
        return [slot for slot in slots if (needed := self._first_of(slot)) and needed.commit_ts < before_us]

    def invalidate_needing(self, before_us: int, fate: str = "erased") -> None:
        """Start invalidating the slots that `needing` returns."""
        for slot in self.needing(before_us):
            self._slots.invalidate(slot, f"Changes that its consumer had not confirmed were {fate}", _ignore)

    def status(self, slot: Slot, now_us: int) -> Status:
        """Return the slot's pg_replication_slots.wal_status at `now_us` (microseconds since the Unix epoch).

        The result is "reserved" (within normal retention), "extended" (history is retained only for the slot),
        "unreserved" (over the byte limit and about to be invalidated), or "lost" (invalidated).
        """
        if slot.lost:
            return "lost"
        if self._retention_us and self.safe_bytes(slot) < 0:
            return "unreserved"
        return "extended" if self._is_old(slot, now_us) else "reserved"

    def safe_bytes(self, slot: Slot) -> int:
        """Return how many more bytes of events can be written before the slot exceeds its limit.

        The result is negative if the limit is already exceeded.
        """
        return self._bytes_max - (self._log.written_lsn - slot.confirmed_lsn)

    def _is_old(self, slot: Slot, now_us: int) -> bool:
        """Check whether the slot needs events that are older than the retention period."""
        if not self._retention_us or self._log.large_behind:
            return False
        needed = self._first_of(slot)
        return needed is not None and needed.commit_ts < now_us - self._retention_us

    def _first_of(self, slot: Slot) -> OldestNeededEvent | None:
        lsn = max(slot.confirmed_lsn, self._log.first_lsn)
        if slot.confirmed_lsn < lsn - 1 and self._log.retained_after:
            # Its events are only in the archive or on other members, so it may need any row version.
            return self._found.get(slot.confirmed_lsn) or OldestNeededEvent(lsn, 1)
        needed = self._found.get(lsn)
        if needed is None:
            try:
                place = self._log.find("lsn", lsn)
            except DamagedHistory:  # until the repair, the slot may need any row version since the log's beginning
                return OldestNeededEvent(lsn, self._log.retained_after + 1)
            if not place.commit_ts:
                return None
            if len(self._found) >= FOUND_MAX:
                self._found.clear()
            needed = self._found[lsn] = OldestNeededEvent(place.lsn, place.commit_ts)
        return needed


async def ask_needed_us(call: Callable[[Kind[bool, int], bool], Awaitable[int]]) -> int:
    """Return `SlotRetention.needed_us` of this node's journal member, or 0 (keep everything) if it does not answer.

    Args:
        call: `JournalClient.call`.
    """
    try:
        return await call(_NEEDED, True)
    except OSError, BorealError:
        return 0


def member_slots(view: StorageView, replica: Replica, node_id: int) -> Slots:
    """Return the slots of a journal member that serves no SQL. `view` needs only the system keys."""
    return Slots(_Member(view, replica, replica.transaction_ids.next, node_id))


class _Member(NamedTuple):
    """A `frontend.stream.slots.Node` without sessions."""

    view: StorageView
    journal: Replica
    next_transaction_id: Callable[[], int]
    node_id: int

    @property
    def timelines(self) -> Timelines:
        return self.journal.events.timelines


def _ignore(result: SqlError | Verdict) -> None:
    """Ignore the result. If the write failed for lack of a quorum, the next garbage collection retries it."""
