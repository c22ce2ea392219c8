"""Computes records of the event log again from the Raft log, which is their second copy until it is compacted.

Adjudication is a deterministic function of the log, so applying the same entries after the same events gives the same
bytes. The caller verifies that with the hash chain (`journal.log.event_repair`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec

from journal.adjudication.state_machine import StateMachine
from journal.event import Event, chain_hash, encode_event_body
from journal.log.event_log import EventLog
from journal.log.event_records import KIND_EVENTS, kind_of_part
from journal.log.event_repair import Copied
from journal.log.event_segments import SegmentHeader
from journal.log.raft_log import Entry, RaftLog
from journal.log.raft_salvage import SoundEntries
from journal.runtime.recovery import adjudicator_for, apply_entry, load_fragment, restage
from journal.settings import ReplicaSettings

_LOST_ENTRIES_MAX = 16
"""If more entries than this are compacted after the last sound event, one of them is taken to have had the next."""


class _Computed(NamedTuple):
    """A record without its hashes. `place` is (position, part) of its first event."""

    place: tuple[int, int]
    kind: int
    raft_index: int
    bodies: list[bytes]


class _Collecting(EventLog):
    """Takes the place of an event log that ends at a point, and collects the records that would be appended."""

    def __init__(self, point: SegmentHeader) -> None:
        self.position, self.commit_ts = point.next_position - 1, point.previous_ts
        self.computed: deque[_Computed] = deque()

    def append_later(self, raft_index: int, events: list[Event]) -> None:
        """Collect the record of one Raft entry."""
        bodies = [encode_event_body(event, event.writes) for event in events]
        self.computed.append(_Computed((events[0].position, 0), KIND_EVENTS, raft_index, bodies))

    def append_part(self, raft_index: int, event: Event, packed: bytes) -> None:
        """Collect the record of one part of a large event."""
        body = encode_event_body(event, msgspec.Raw(packed))
        self.computed.append(_Computed((event.position, event.part), kind_of_part(event, packed), raft_index, [body]))


class EventReplay:
    """Applies Raft entries again, for the repair of one segment.

    Args:
        salvaged: The sound entries of a damaged log that `log` has replaced.
    """

    def __init__(
        self, settings: ReplicaSettings, events: EventLog, log: RaftLog, salvaged: SoundEntries | None
    ) -> None:
        self._settings = settings
        self._events = events
        self._log = log
        self._salvaged = salvaged
        self._computed: Iterator[_Computed | None] = iter(())

    def entry(self, index: int) -> Entry:
        """Return an entry from either log. Raises IndexError if neither has it."""
        # The first entry of a salvaged log only stands for the real one, which the damaged files may still have.
        is_placeholder = index <= self._log.first_index
        if self._salvaged is not None and is_placeholder:
            return self._salvaged.entry(index)
        return self._log.entry(index)

    def indices_of_kind(self, kind: int, through: int) -> list[int]:
        """Return `RaftLog.indices_of_kind` of both logs."""
        older = self._salvaged.indices_of_kind(kind, min(through, self._log.first_index)) if self._salvaged else []
        return sorted({*older, *self._log.indices_of_kind(kind, through)})

    def find(self, point: SegmentHeader) -> Iterator[Copied | None]:
        """Yield None after each step of work, and last the record after `point` if the entries lead to it.

        Raises:
            BorealError: An entry is damaged, or an earlier event that a verdict depends on.
        """
        # Continuing an earlier replay avoids the events that it has computed, which are still damaged in the log.
        wanted = point.next_position, point.open_part
        for is_new in (False, True):
            if is_new:
                self._computed = self._compute_from(point)
            for computed in self._computed:
                if computed is None or computed.place < wanted:
                    yield None
                elif computed.place == wanted:
                    yield _with_hashes(computed, point.previous_hash)
                    return
                else:
                    break  # This replay has passed the record, so only a new one can give it.

    def _compute_from(self, point: SegmentHeader) -> Iterator[_Computed | None]:
        """Yield the records after the last complete event at `point`."""
        # A state machine of its own is put into the state that the real one had at that point. It has no subscribers.
        collecting = _Collecting(point)
        adjudicator = adjudicator_for(self._events, self._settings, after=(collecting.position, collecting.commit_ts))
        machine = StateMachine(collecting, adjudicator, partial(load_fragment, self))
        try:
            restage(machine, self, point.raft_index)
        except IndexError:  # compaction has just removed a fragment
            return

        # A lost entry had no event if the next record belongs to a later entry. If it had one, the result is wrong,
        # and the hash chain shows that.
        first = max(point.raft_index + 1, self._salvaged.first_index if self._salvaged else self._log.first_index)
        if first > point.raft_index + 1 + _LOST_ENTRIES_MAX:
            return
        for index in range(first, self._events.raft_index + 1):
            with suppress(IndexError):  # Neither log has the entry. See above.
                for _ in apply_entry(machine, index, self.entry(index)[0]):
                    while collecting.computed:
                        yield collecting.computed.popleft()
            yield None


def _with_hashes(computed: _Computed, previous_hash: bytes) -> Copied:
    """Complete a record as the event log stores it: for each event its length, its chain hash and its body."""
    pieces: list[bytes] = []
    for body in computed.bodies:
        previous_hash = chain_hash(previous_hash, body)
        pieces += (len(body).to_bytes(4, "little"), previous_hash, body)
    return computed.kind, computed.raft_index, b"".join(pieces)
