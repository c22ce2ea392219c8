"""The event log as a stateless gateway reads it: old events from a journal member, new ones from its own feed.

    find, records ──request──▶ any member's `LogServer` ──raw records──▶ decoded here
    feed ──events──▶ their LSNs are computed here ──▶ on_append ──▶ change streams that keep up

The log ends at the gateway's frontier, whatever the member has, so the gateway's catalogs cover every event that it
returns. The feed carries no LSNs, because the member sends events before it writes them. While a change stream is open,
the gateway therefore asks for the LSN of one event and adds up the encoded sizes of the following ones. It asks again
after a large event, of which it receives only a summary.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from journal.channel import Body, Kind
from journal.errors import BorealError, DamagedHistory, StatementFailed
from journal.event import Event, encode_event_body
from journal.log.event_log import EventPlace, LocatedEvent, LocatedRecord, LookupKey, RecordBoundary
from journal.log.event_records import EVENT_PREFIX_BYTES, OPEN_KINDS
from journal.log.lookup import RECORDS_BYTES
from journal.log.segment import Record
from journal.log.timelines import Timelines
from journal.remote.client import JournalClient
from journal.remote.messages import FIND, RECORDS, Answer, Find, Records, SentRecord
from storage.waiting import Pending, ReadFailed, require_waiting, wait

ANSWER_SECONDS_MAX = 20.0
"""A read fails if no member has answered it for this long. That allows for an election and a change of member."""

UNLOCATED_MAX = 20_000
"""Limit on the new events that wait for an LSN. Beyond it they are dropped, and their readers ask the member."""

PLACES_MAX = 1000
_RETRY_SECONDS = 0.05
_VALUE_MAX = (1 << 64) - 1


class RemoteEventLog:
    """A `journal.log.lookup.ReadableLog` on a started journal client. Call `start` before anything else.

    `lsn`, `find` and `records` wait (`storage.waiting`), and raise `ReadFailed` (57P03) if no member answers.
    """

    is_remote = True
    large_behind = 0  # the member waits for its large events before it answers

    def __init__(self, client: JournalClient) -> None:
        self._client = client
        self.first_position = self.first_lsn = self.retained_after = self.written_lsn = 0
        self.timelines = Timelines()
        self._places: dict[int, EventPlace] = {}  # the results of lookups by position
        self._on_append: Callable[[list[LocatedEvent]], None] | None = None
        self._next = 0, 0  # a position and its LSN; that of the feed's next event, if it is known
        self._unlocated: list[Event] = []
        self._is_locating = False

    async def start(self) -> None:
        """Learn the timelines. Raises ReadFailed."""
        await self._find("position", self.position + 1)

    @property
    def position(self) -> int:
        """Return the position of the last event that the gateway has."""
        return self._client.frontier.position

    @property
    def commit_ts(self) -> int:
        """Return the commit timestamp (µs) of that event."""
        return self._client.frontier.commit_ts

    @property
    def lsn(self) -> int:
        """Return the LSN just past the last event that the gateway had at the time of the call."""
        return self.find("position", self.position + 1).lsn

    # ── old events ─────────────────────────────────────────────────────────────────────────────────────────────────

    def find(self, key: LookupKey, value: int) -> EventPlace:
        """Return `EventLog.find`. The lookup of an existing position is cached, so it can be repeated inline."""
        if key != "position" or value > self.position:
            require_waiting()
        elif (place := self._places.get(value)) is not None and place.position >= self._client.status.first_position:
            return place
        return self._wait(self._find(key, value))

    async def _find(self, key: LookupKey, value: int) -> EventPlace:
        request = Find(self.position, key, min(max(value, 0), _VALUE_MAX), reads_damage=True)
        place = await self._ask(FIND, request)
        if key == "position" and value <= request.through:
            if len(self._places) >= PLACES_MAX:
                self._places.clear()
            self._places[value] = place
        return place

    def records(
        self, position: int, after: RecordBoundary | None = None, *, read_bytes: int = RECORDS_BYTES
    ) -> Iterator[LocatedRecord]:
        """Yield `EventLog.records`. Only the LSN of a boundary has a meaning, so it is valid at every member."""
        require_waiting()
        through, lsn = self.position, after.lsn if after is not None else 0
        while position <= through:
            sent = self._wait(self._records(Records(through, position, lsn, read_bytes, reads_damage=True)))
            for kind, first, last, lsn, payload in sent:
                is_complete = kind not in OPEN_KINDS
                yield LocatedRecord(Record(0, kind, 0, 0, first, payload), last, is_complete, RecordBoundary(0, 0, lsn))
                position = last + is_complete
            if not sent:
                if position < self.first_position:
                    raise IndexError(f"position {position} is not retained; the oldest is {self.first_position}")
                return

    async def _records(self, request: Records) -> list[SentRecord]:
        sent = await self._ask(RECORDS, request)
        if sent:
            await self._client.reached(sent[-1][2])  # the last record may have events after the frontier
        return sent

    async def _ask[Body, Result](self, kind: Kind[Body, Answer[Result]], request: Body) -> Result:
        """Send a request until a member answers. That member needs no quorum, because it has the events."""
        client = self._client
        while True:
            try:
                answer = await (client.channel or client).call(kind, request)
                break
            except ConnectionError:
                if not client.lifetime.running:
                    raise ReadFailed("this gateway is stopping: connect to another node") from None
                await asyncio.sleep(_RETRY_SECONDS)
        if answer.damage:
            raise DamagedHistory(answer.damage)
        extent = answer.extent
        self.first_position, self.first_lsn = extent.first_position, extent.first_lsn
        self.retained_after, self.timelines = extent.retained_after, extent.timelines
        self.written_lsn = max(self.written_lsn, extent.written_lsn)
        return answer.found

    def _wait[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        pending, results = Pending(), list[Result]()

        async def run() -> None:
            error: StatementFailed | None = None
            try:
                async with asyncio.timeout(ANSWER_SECONDS_MAX):
                    results.append(await work)
            except DamagedHistory as failure:
                error = failure
            except (TimeoutError, BorealError) as failure:
                reason = str(failure) or f"no journal member has answered for {ANSWER_SECONDS_MAX:g} s"
                error = ReadFailed(f"could not read the journal: {reason}", hint="Check `boreal status`, and retry.")
            asyncio.get_running_loop().call_soon(pending.finish, error)

        self._client.lifetime.spawn(run())
        wait(pending)
        return results[0]

    # ── new events ─────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def on_append(self) -> Callable[[list[LocatedEvent]], None] | None:
        """Return the callback for new events. It gets an empty list when its readers must use `records` instead."""
        return self._on_append

    @on_append.setter
    def on_append(self, callback: Callable[[list[LocatedEvent]], None] | None) -> None:
        self._on_append = callback
        self._client.observe(None if callback is None else self._delivered)

    def _delivered(self, events: list[Event]) -> None:
        if len(self._unlocated) > UNLOCATED_MAX or any(event.more or event.part for event in events):
            self._unlocated = []
            self._report([])
            return
        if self._unlocated and self._unlocated[-1].position + 1 != events[0].position:
            self._unlocated = []  # there was no callback in between
        self._unlocated += events
        self._locate()

    def _locate(self) -> None:
        """Report the new events with their LSNs, or ask for the LSN of the first. Hot path of a change stream."""
        if not self._unlocated:
            return
        position, lsn = self._next
        if self._unlocated[0].position != position:
            if not self._is_locating:
                self._is_locating = True
                self._client.lifetime.spawn(self._ask_lsn(self._unlocated[0].position))
            return
        located = []
        for event in self._unlocated:
            body = encode_event_body(event, event.writes)
            begin, lsn = lsn, lsn + EVENT_PREFIX_BYTES + len(body)
            located.append(LocatedEvent(event, begin, lsn))
        self._unlocated, self._next = [], (position + len(located), lsn)
        self.written_lsn = max(self.written_lsn, lsn)
        self._report(located)

    async def _ask_lsn(self, position: int) -> None:
        try:
            place = await self._find("position", position)
        except ReadFailed, DamagedHistory:
            self._unlocated = []
            self._report([])  # the readers meet the same error when they use `records`
            return
        finally:
            self._is_locating = False
        self._next = place.position, place.lsn
        if place.position != position:  # removed already
            self._unlocated = []
            self._report([])
        self._locate()

    def _report(self, located: list[LocatedEvent]) -> None:
        if self._on_append is not None:
            self._on_append(located)
