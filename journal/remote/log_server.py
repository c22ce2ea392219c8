"""A member's side of reading its event log from a node that has none (`storage.ranges.remote_log`).

Requests name positions and LSNs, which are the same on every member, so the member keeps no state for a reader and any
member can answer the next request. Records are sent as the log holds them. Each request is one short step of background
work.
"""

from __future__ import annotations

from functools import partial

from journal.channel import Channel, Endpoint, Reply
from journal.errors import DamagedHistory
from journal.log.event_log import EventLog, EventPlace
from journal.log.lookup import RECORDS_BYTES, read_batch
from journal.remote.messages import FIND, RECORDS, Answer, Extent, Find, Records, SentRecord
from journal.runtime.replica import Replica

REQUESTS_MAX = 4096
"""Limit on the requests that wait at one member. Further ones are answered with None, and the reader repeats them."""

BEHIND_SECONDS_MAX = 2.0
"""How long a request waits for the member to write the events that the reader already has."""

_RETRY_SECONDS = 0.005


class LogServer:
    """Answers the requests for the event log of one started replica."""

    def __init__(self, replica: Replica, endpoint: Endpoint) -> None:
        self._replica = replica
        self._count = 0
        endpoint.serve(FIND, self._on_request)
        endpoint.serve(RECORDS, self._on_request)

    def _on_request(self, channel: Channel, request: Find | Records, reply: Reply) -> None:
        """Queue a request as background work, so that reading the past does not delay commits."""
        if self._count >= REQUESTS_MAX:
            reply(None)
            return
        self._count += 1
        lifetime = self._replica.lifetime
        deadline = lifetime.loop.time() + BEHIND_SECONDS_MAX
        lifetime.in_background(partial(self._answer, request, reply, deadline))

    def _answer(self, request: Find | Records, reply: Reply, deadline: float) -> None:
        """Answer a request as one step of background work, or try again shortly if the events are not written yet."""
        replica = self._replica
        lifetime, log = replica.lifetime, replica.events
        answer: Answer[EventPlace | list[SentRecord]] | None = None

        # Any read would write a queued large event out in one step, and commits would wait for that.
        if replica.frontier.position >= request.through and not log.large_behind:
            log.write_behind()
            extent = Extent(log.first_position, log.first_lsn, log.retained_after, log.written_lsn, log.timelines)
            try:
                answer = Answer(extent, _find(log, request) if isinstance(request, Find) else _records(log, request))
            except DamagedHistory as error:
                # An older reader would take `nothing` for the result, so it gets no answer.
                nothing: EventPlace | list[SentRecord] = EventPlace(0, 0, 0) if isinstance(request, Find) else []
                answer = Answer(extent, nothing, f"{replica.name}: {error}") if request.reads_damage else None
        elif lifetime.loop.time() < deadline:
            replica.applier.mark_active()  # An idle member defers applying.
            again = partial(self._answer, request, reply, deadline)
            lifetime.later(_RETRY_SECONDS, partial(lifetime.in_background, again))
            return

        # Without an answer, the reader repeats its request.
        assert self._count > 0, "a request is answered once"
        self._count -= 1
        reply(answer)


def _find(log: EventLog, request: Find) -> EventPlace:
    """Return the place that a request names, as if the log ended with its position `through`."""
    place = log.find(request.key, request.value)

    # The reader must not learn of events that it does not have yet, so it gets the end of its own log.
    if place.position > request.through:
        return log.find("position", request.through + 1)._replace(commit_ts=0)
    return place


def _records(log: EventLog, request: Records) -> list[SentRecord]:
    """Return the requested records, or none if the first position has been removed."""
    if request.position < log.first_position:
        return []

    # The reader chooses the size, but one step must stay short. Its LSN saves reading a large event from the start.
    size = max(1, min(request.size, RECORDS_BYTES))
    after = log.boundary_near(request.after_lsn) if request.after_lsn else None
    batch = read_batch(log, request.position, after, request.through, size, request.after_lsn)

    # In the event log, a record's `term` field holds its first position.
    return [(record.kind, record.term, last, place.lsn, record.payload) for record, last, _, place in batch]
