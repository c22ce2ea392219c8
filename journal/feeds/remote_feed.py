"""A feed over a channel, which sends event log records for the receiver to verify.

    request(position) ─▶ header with the membership ─▶ records … ─▶ cut: resume Raft after this entry

A member that lacks entries which its peers have compacted requests records up to a *cut* (`journal.feeds.catch_up`).
The cut is a Raft index, with its term, up to which the records contain all events, so that the member's Raft log can
start there. It precedes the first fragment of every undecided large transaction, because fragments exist only in the
Raft log. Nodes that are not members follow the journal through `journal.remote.receiver` instead.

Records are sent as the event log holds them, without decoding or encoding events. The receiver verifies the position,
timestamp and hash chain of every event (`EventLog.append_record`), so a feed can lag but cannot deliver wrong data. Any
member can serve a feed. Each message is the reply to a request, and the receiver keeps `WINDOW` requests open, which
limits the data in flight.

**The load on the serving member** is bounded, because its event loop also serves clients and the leader. One step sends
`BATCH_BYTES` (or a single larger record) and takes one or two milliseconds if the events are small. The feed then
sleeps, so that all feeds together use at most `LOOP_SHARE` of the event loop's time. For a single feed, that is about
the rate at which the receiver can verify and apply events. Consumers prefer a member that is not the leader, and the
header reports whether the sender is.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable, Iterator
from functools import partial

import msgspec

from journal.adjudication.state_machine import StateMachine
from journal.callbacks import resolve_future
from journal.channel import Channel, Endpoint, Kind, Reply
from journal.configuration import Configuration, Peer
from journal.errors import BorealError
from journal.feeds.base_transfer import BaseEnd, BasePiece, BaseSnapshotProvider, BaseWanted, read_base
from journal.log.event_log import EventLog, RecordBoundary
from journal.log.event_segments import SegmentHeader
from journal.log.lookup import read_batch
from journal.log.timelines import Timelines
from journal.raft.membership import Membership
from journal.raft.transport import FEED
from journal.settings import WINDOWS_KEPT

logger = logging.getLogger(__name__)

BATCH_BYTES = 64 << 10
LOOP_SHARE = 0.25
PAUSE_SECONDS_MIN = 0.001
"""Shorter pauses are accumulated, because event loop timers are no more precise than this."""
PAUSE_SECONDS_MAX = 0.1
"""Upper limit on a pause, in case the preceding step was itself delayed, for example by the host."""
FEEDS_MAX = 64
WINDOW = 8
SILENCE_SECONDS_MAX = 5.0
_CUT_SECONDS_MAX = 1.0
"""If sending the records up to a cut takes longer than this, the feed continues to a newer cut."""


class FeedRequest(msgspec.Struct, array_like=True):
    """A request for the next message of a feed. A channel has one feed, which its first request defines.

    Attributes:
        position: The first position to send.
        parts_known: Number of parts of the event at `position` that the consumer already has.
        base: The part of the base snapshot to send instead of events, if any.
    """

    position: int
    parts_known: int = 0
    base: BaseWanted = BaseWanted.NOTHING


class FeedHeader(msgspec.Struct, array_like=True, tag=1):
    """The first message of a feed.

    Attributes:
        refused: The reason for rejecting the request, or empty if data follows.
        leads: Whether the sender is the leader, in which case another member is preferable.
        begins_later: Whether the sender has removed the events at the requested position.
    """

    refused: str
    configuration: Configuration
    leads: bool = False
    begins_later: bool = False
    timelines: Timelines = Timelines()


class FeedRecords(msgspec.Struct, array_like=True, tag=2):
    """Zero or more event log records as (kind, Raft index, payload)."""

    records: list[tuple[int, int, bytes]]


class FeedCut(msgspec.Struct, array_like=True, tag=3):
    """The last message of a catch-up feed: all events up to this Raft entry were sent, so Raft resumes after it.

    `is_newest` is True if, according to the sender's leader, no configuration is newer than `configuration`. It is
    False while there is no leader.
    """

    raft_index: int
    raft_term: int
    position: int
    configuration: Configuration
    is_newest: bool = True


class FeedRefused(BorealError):
    """The peer cannot serve this feed, because the position is not retained (`begins_later`) or is ahead of the
    peer.
    """

    sqlstate = "57P03"

    def __init__(self, message: str, *, begins_later: bool = False) -> None:
        super().__init__(message)
        self.begins_later = begins_later


FeedMessage = FeedHeader | FeedRecords | FeedCut | BasePiece | BaseEnd
_NEXT = Kind[FeedRequest, FeedMessage]("log.feed")
_Requests = asyncio.Queue[Reply]


class FeedServer:
    """Serves the feeds of one replica, at most `FEEDS_MAX` at a time.

    Args:
        spawn: Starts a background task.
        leads: Checks whether the replica is the leader.
        cut: Returns the newest cut, whose position the server fills in.

    Attributes:
        base: Provides the base snapshot. None on a witness.
        lost_through: Returns the position up to which events may be lost through damage, or 0.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        events: EventLog,
        machine: StateMachine,
        membership: Membership,
        spawn: Callable[[Coroutine[None, None, None]], object],
        leads: Callable[[], bool],
        cut: Callable[[], FeedCut],
    ) -> None:
        self._disk = endpoint.environment.disk
        self._monotonic = endpoint.environment.clock.monotonic
        self._events = events
        self._machine = machine
        self._membership = membership
        self._spawn = spawn
        self._leads = leads
        self._cut = cut
        self._count = 0  # of the feeds that are being served
        self.base: BaseSnapshotProvider | None = None
        self.lost_through: Callable[[], int] = lambda: 0
        self._requests: dict[Channel, _Requests] = {}
        endpoint.serve(_NEXT, self._on_request)

    def _on_request(self, channel: Channel, request: FeedRequest, reply: Reply) -> None:
        """Queue a request for the channel's feed to answer. The first request starts that feed."""
        requests = self._requests.get(channel)
        if requests is None:
            requests = self._requests[channel] = _Requests()
            channel.may_be_silent = True  # a slow fsync at the receiver must not restart a long transfer
            channel.on_closed.append(lambda _: self._requests.pop(channel).put_nowait(reply))  # wakes `_send`
            self._spawn(self._serve(channel, request, requests))

        # A receiver never has more requests open than the window, so this one is not following the protocol.
        if requests.qsize() < WINDOW:
            requests.put_nowait(reply)
        else:
            channel.close()

    async def _serve(self, channel: Channel, request: FeedRequest, requests: _Requests) -> None:
        """Send one feed: the header, and then the events or the base snapshot, unless the header refuses."""
        events, send = self._events, partial(self._send, channel, requests)
        refused, begins_later = self._refusal(request), request.position < self._beginning().next_position
        header = FeedHeader(refused, self._membership.configuration, self._leads(), begins_later, events.timelines)
        reply = requests.get_nowait()  # `_on_request` has queued the first request before this task runs.
        reply(header)
        if refused:
            level = logging.INFO if begins_later else logging.WARNING  # the peer then asks for the base snapshot
            logger.log(level, "refused a feed request from %s: %s", channel.name, refused)
            return

        self._count += 1
        assert self._count <= FEEDS_MAX
        try:
            if request.base is BaseWanted.NOTHING:
                await send(self._until_cut(request.position, request.parts_known))
                if self.base is not None:  # The receiver no longer needs the events kept since its base snapshot.
                    self.base.end_loan(channel.name)
            elif request.base is not BaseWanted.BEGINNING and self.base is not None:
                # The end names the first event after the snapshot, so it is sent while retention is still held back.
                async with self.base.lend(channel.name) as directory:
                    await send(read_base(self._disk, directory))
                    await send([self._base_end()])
            else:
                await send([self._base_end()])
        except (BorealError, IndexError, OSError) as error:  # the next events to send may have been removed
            logger.info("the feed to %s ended: %s", channel.name, error)
            channel.flush()  # The records that were sent are still of use to the receiver.
            channel.close()
        finally:
            self._count -= 1

    def _beginning(self) -> SegmentHeader:
        """Return the start of the events that a feed can send. Lost events count as removed, with all earlier ones."""
        lost_through = self.lost_through()
        headers = (each.header for each in self._events.files.all if each.may_be_first)
        return next((each for each in headers if each.next_position > lost_through), self._events.beginning)

    def _base_end(self) -> BaseEnd:
        """Return the last message of a base snapshot, which says where the receiver's event log begins."""
        events, beginning = self._events, self._beginning()
        # The receiver must not adjudicate an entry from before the floor that has let this member remove recent events.
        if beginning.previous_ts > max(events.commit_ts - WINDOWS_KEPT * self._machine.adjudicator.window_us, 0):
            position = max(events.position, beginning.judged_through)
            beginning = msgspec.structs.replace(beginning, judged_through=position)
        return BaseEnd(beginning)

    def _refusal(self, request: FeedRequest) -> str:
        """Return why this member cannot serve a request, or ""."""
        first, last = self._beginning().next_position, self._machine.frontier.position
        if self._count >= FEEDS_MAX:
            return f"this member is already serving the maximum of {FEEDS_MAX} feeds"

        # Any member can say where its log begins, but only some have the files.
        if request.base in (BaseWanted.FILES, BaseWanted.SYSTEM_FILES):
            if self.base is None:
                return "this member has no base snapshot"
            if request.base is BaseWanted.FILES and not self.base.has_tables:
                return 'this member has no tables; if no member has, the new one needs roles = ["journal"] too'
        if request.base is not BaseWanted.NOTHING:
            return ""

        # The position after the last event is valid: that receiver needs only a cut.
        if request.position < first:
            return f"position {request.position} is not retained; the oldest is {first}"
        if request.position > last + 1:
            return f"position {request.position} is ahead of this member's, which is {last}"
        return ""

    async def _send(self, channel: Channel, requests: _Requests, messages: Iterable[FeedMessage]) -> None:
        """Send the messages, and sleep between them to keep the feed within its share of the event loop's time."""
        worked_seconds, began = 0.0, self._monotonic()

        # Producing a message reads the disk, so it counts as work. Waiting for the next request does not.
        for message in messages:
            worked_seconds += self._monotonic() - began
            reply = await requests.get()
            if channel.is_closed:
                raise ConnectionResetError("the peer has closed the feed")
            began = self._monotonic()
            reply(message)
            channel.flush()
            worked_seconds += self._monotonic() - began

            # Each feed may work for `LOOP_SHARE / _count` of the time, and sleeps for the rest.
            pause_seconds = worked_seconds * (self._count / LOOP_SHARE - 1)
            if pause_seconds < PAUSE_SECONDS_MIN:
                await asyncio.sleep(0)
            else:
                worked_seconds = 0.0
                await asyncio.sleep(min(pause_seconds, PAUSE_SECONDS_MAX))
            began = self._monotonic()

    def _until_cut(self, position: int, skip: int) -> Iterator[FeedRecords | FeedCut]:
        """Yield the records from `position` on, except the first `skip` parts, and then a recent cut."""
        loop = asyncio.get_running_loop()
        while True:
            cut, began = self._cut(), loop.time()
            position = yield from self._records(position, cut.raft_index, skip)
            skip = 0  # It applies only to the first event.
            if loop.time() - began < _CUT_SECONDS_MAX:
                break

            # Sending took so long that the Raft logs may have been compacted past this cut, so continue to a newer one.
        cut.position = position - 1
        yield cut

    def _records(self, position: int, index_max: int, skip: int) -> Generator[FeedRecords, None, int]:
        """Yield the records of published events up to the Raft index `index_max`. Return the next position."""
        place: RecordBoundary | None = None  # It saves each later read the search for its position.
        while position <= self._machine.frontier.position:
            # The log may already have parts of an event that is not published, and events after the cut.
            end = self._machine.frontier.position
            read = read_batch(self._events, position, place, end, BATCH_BYTES)
            batch = [each for each in read if each.last <= end and each.record.index <= index_max]
            if not batch:
                break
            _, last, is_complete, place = batch[-1]
            yield FeedRecords([(record.kind, record.index, record.payload) for record, *_ in batch[skip:]])

            # A batch may end within a large event, and the known parts may fill several batches.
            position = last + 1 if is_complete else last
            skip = max(0, skip - len(batch))
        return position


class FeedClient:
    """Opens feeds from peers."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint

    async def open(
        self, peer: Peer, position: int, parts_known: int = 0, *, base: BaseWanted = BaseWanted.NOTHING
    ) -> AsyncGenerator[FeedMessage]:
        """Request a peer's event log from `position` on, and yield a header, messages with records, and a cut.

        Args:
            parts_known: Number of parts of the event at `position` that the caller already has.
            base: The part of the base snapshot to yield instead of records, if any.

        Raises:
            OSError: The connection failed or was idle for too long.
            FeedRefused: The peer rejected the request.
        """
        channel, request = await self._endpoint.connect(peer, FEED), FeedRequest(position, parts_known, base)
        replies: deque[asyncio.Future[FeedMessage | None]] = deque()
        window = 1  # The caller may choose another peer when it has read the header.
        try:
            while True:
                # Several open requests hide the round trip, and bound what the sender can have in flight.
                while len(replies) < window:
                    replies.append(asyncio.Future())
                    channel.request(_NEXT, request, partial(resolve_future, replies[-1]))
                async with asyncio.timeout(SILENCE_SECONDS_MAX):
                    message = await replies.popleft()

                # A request gets None when its channel closes.
                if message is None:
                    raise ConnectionError(f"the feed of {peer.name} ended")
                if isinstance(message, FeedHeader) and message.refused:
                    raise FeedRefused(f"{peer.name}: {message.refused}", begins_later=message.begins_later)
                yield message
                if isinstance(message, FeedCut | BaseEnd):
                    return
                window = WINDOW
        finally:
            channel.close()
