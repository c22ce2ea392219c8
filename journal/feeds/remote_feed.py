"""A feed over a network connection, which sends event log records for the receiver to verify.

    request(position) ─▶ header with the membership ─▶ records … ─▶ cut: resume Raft after this entry

A member that lacks entries which its peers have compacted requests records up to a *cut* (`journal.feeds.catch_up`).
The cut is a Raft index, with its term, up to which the records contain all events, so that the member's Raft log can
start there. It precedes the first fragment of every undecided large transaction, because fragments exist only in the
Raft log. Nodes that are not members follow the journal through `journal.remote.follower` instead.

Records are sent as the event log holds them, without decoding or encoding events. The receiver verifies the position,
timestamp and hash chain of every event (`EventLog.append_record`), so a feed can lag but cannot deliver wrong data. Any
member can serve a feed. TCP flow control limits the data in flight to a few hundred kilobytes.

**The load on the serving member** is bounded, because its event loop also serves clients and the leader. One step sends
`BATCH_BYTES` (or a single larger record) and takes one or two milliseconds if the events are small. The feed then
sleeps, so that all feeds together use at most `LOOP_SHARE` of the event loop's time. For a single feed, that is about
the rate at which the receiver can verify and apply events. Consumers prefer a member that is not the leader, and the
header reports whether the sender is.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple, Protocol

import msgspec

from journal.configuration import Configuration, Peer
from journal.environment import Disk, Environment, WallClock
from journal.errors import BorealError, CorruptData
from journal.feeds.base_transfer import BaseEnd, BasePiece, BaseSnapshotProvider, BaseWanted, read_base
from journal.frames import read_frame, write_frame
from journal.log.event_log import EventLog, LocatedRecord, RecordBoundary
from journal.log.timelines import Timelines
from journal.raft.transport import dial

logger = logging.getLogger(__name__)

BATCH_BYTES = 64 << 10
LOOP_SHARE = 0.25
PAUSE_SECONDS_MIN = 0.001
"""Shorter pauses are accumulated, because event loop timers are no more precise than this."""
PAUSE_SECONDS_MAX = 0.1
"""Upper limit on a pause, in case the preceding step was itself delayed, for example by the host."""
FEEDS_MAX = 64
SILENCE_SECONDS_MAX = 5.0
_CUT_SECONDS_MAX = 1.0


class FeedRequest(msgspec.Struct, array_like=True):
    """The first frame that a consumer sends after the hello.

    Attributes:
        position: The first position to send.
        until_cut: Always True. Earlier releases require the field.
        parts_known: Number of parts of the event at `position` that the consumer already has.
        base: The part of the base snapshot to send instead of events, if any.
        needs_tables: False if a base snapshot of only the system keys will do. It is a field of its own, which earlier
            releases ignore, because they reject `BaseWanted.SYSTEM_FILES`.
    """

    position: int
    until_cut: bool
    parts_known: int = 0
    base: BaseWanted = BaseWanted.NOTHING
    needs_tables: bool = True


class FeedHeader(msgspec.Struct, array_like=True, tag=1):
    """The response to a `FeedRequest`.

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
    """Zero or more event log records as (kind, Raft index, payload), and the sender's closed timestamp."""

    records: list[tuple[int, int, bytes]]
    closed_us: int


class FeedCut(msgspec.Struct, array_like=True, tag=3):
    """The last message of a catch-up feed: all events up to this Raft entry were sent.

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


class Cut(NamedTuple):
    """The point at which a member can resume Raft replication: an entry, its term, and the configuration there.

    `is_newest` is True if, according to the sender's leader, there is no newer configuration. It is False while there
    is no leader.
    """

    raft_index: int
    raft_term: int
    configuration: Configuration
    is_newest: bool


class FeedSource(Protocol):
    """The replica state that a feed server needs, implemented by a replica's `feeds`."""

    @property
    def events(self) -> EventLog:
        """Return the event log."""
        ...

    @property
    def frontier(self) -> tuple[int, int]:
        """Return (position, commit_ts) of the last published event."""
        ...

    @property
    def closed_us(self) -> int:
        """Return the closed timestamp in µs, up to which no further event can appear."""
        ...

    @property
    def configuration(self) -> Configuration:
        """Return the cluster membership."""
        ...

    @property
    def is_leader(self) -> bool:
        """Check whether this replica is the leader."""
        ...

    @property
    def disk(self) -> Disk:
        """Return the disk that holds the base snapshot."""
        ...

    @property
    def base(self) -> BaseSnapshotProvider | None:
        """Return the provider of the base snapshot, or None if this member has none."""
        ...

    def cut(self) -> Cut:
        """Return the point at which a member can resume Raft once it has all event log records up to that point."""
        ...


FeedMessage = FeedHeader | FeedRecords | FeedCut | BasePiece | BaseEnd
_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(FeedRequest).decode
_decode_message = msgspec.msgpack.Decoder(FeedMessage).decode


class _FeedWriter:
    """Sends one feed's messages, throttled to the feed's share of the event loop's time."""

    def __init__(self, writer: asyncio.StreamWriter, clock: WallClock, share: Callable[[], float]) -> None:
        self.writer = writer
        self._clock = clock
        self._share = share
        self._worked = 0.0

    async def send(self, message: FeedRecords | BasePiece, began: float) -> None:
        """Send a message prepared since `began` (monotonic seconds), then sleep to keep the feed within its share."""
        write_frame(self.writer, _encode(message))
        self._worked += self._clock.monotonic() - began
        await self.writer.drain()
        pause = self._worked * (1 / self._share() - 1)
        if pause < PAUSE_SECONDS_MIN:
            await asyncio.sleep(0)
            return
        self._worked = 0.0
        await asyncio.sleep(min(pause, PAUSE_SECONDS_MAX))


class FeedServer:
    """Serves the feeds of one replica, at most `FEEDS_MAX` at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop, source: FeedSource, clock: WallClock) -> None:
        self._loop = loop
        self._clock = clock
        self._source = source
        self._count = 0

    async def serve(self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one feed connection until it ends.

        Raises:
            OSError: The connection failed.
            ValueError: The peer sent an invalid request.
        """
        request = _decode_request(await read_frame(reader))
        refused = self._refusal(request)
        source = self._source
        begins_later = request.position < source.events.first_position
        header = FeedHeader(refused, source.configuration, source.is_leader, begins_later, source.events.timelines)
        write_frame(writer, _encode(header))
        if refused:
            logger.warning("refused a feed request from %s: %s", name, refused)
            await writer.drain()
            return
        self._count += 1
        out = _FeedWriter(writer, self._clock, lambda: LOOP_SHARE / self._count)
        try:
            if request.base is not BaseWanted.NOTHING:
                await self._send_base(out, request.base)
            else:
                await self._until_cut(out, request.position, request.parts_known)
        except (BorealError, IndexError) as error:  # the next events to send may have been removed
            logger.info("the feed to %s ended: %s", name, error)
        finally:
            self._count -= 1

    def _refusal(self, request: FeedRequest) -> str:
        first, last = self._source.events.first_position, self._source.frontier[0]
        if self._count >= FEEDS_MAX:
            return f"this member is already serving the maximum of {FEEDS_MAX} feeds"
        if request.base is BaseWanted.FILES:
            if self._source.base is None:
                return "this member has no base snapshot"
            if request.needs_tables and not self._source.base.has_tables:
                return 'this member has no tables; if no member has, the new one needs roles = ["journal"] too'
        if request.base is not BaseWanted.NOTHING:
            return ""
        if request.position < first:
            return f"position {request.position} is not retained; the oldest is {first}"
        if request.position > last + 1:
            return f"position {request.position} is ahead of this member's, which is {last}"
        return ""

    async def _send_base(self, out: _FeedWriter, wanted: BaseWanted) -> None:
        source = self._source
        if wanted is BaseWanted.FILES and source.base is not None:
            async with source.base.lend() as directory:
                began = self._clock.monotonic()
                for piece in read_base(source.disk, directory):
                    await out.send(piece, began)
                    began = self._clock.monotonic()
                write_frame(out.writer, _encode(BaseEnd(source.events.beginning)))
        else:
            write_frame(out.writer, _encode(BaseEnd(source.events.beginning)))
        await out.writer.drain()

    async def _until_cut(self, out: _FeedWriter, position: int, skip: int) -> None:
        while True:
            cut = self._source.cut()
            began = self._loop.time()
            position = await self._send(out, position, cut.raft_index, skip)
            skip = 0
            if self._loop.time() - began < _CUT_SECONDS_MAX:
                break
            # Sending took so long that the Raft logs may have been compacted past this cut, so continue to a newer one.
        message = FeedCut(cut.raft_index, cut.raft_term, position - 1, cut.configuration, cut.is_newest)
        write_frame(out.writer, _encode(message))
        await out.writer.drain()

    async def _send(self, out: _FeedWriter, position: int, index_max: int, skip: int) -> int:
        """Send the available records from `position` on, except the first `skip` parts. Return the next position."""
        place: RecordBoundary | None = None
        while position <= self._source.frontier[0]:
            began = self._clock.monotonic()
            batch: list[tuple[int, int, bytes]] = []
            size = 0
            for record, last, is_complete, behind in _records_until(self._source, position, place, index_max):
                place = behind
                if skip:
                    skip -= 1
                    continue
                batch.append((record.kind, record.index, record.payload))
                size += len(record.payload)
                position = last + is_complete
                if size >= BATCH_BYTES:
                    break
            await out.send(FeedRecords(batch, self._source.closed_us), began)
            if not batch:
                break
        return position


def _records_until(
    source: FeedSource, position: int, after: RecordBoundary | None, index_max: int
) -> Iterator[LocatedRecord]:
    """Yield the records of published events from `position` on, up to Raft index `index_max`."""
    end = source.frontier[0]
    for found in source.events.records(position, after, read_bytes=BATCH_BYTES):
        if found.last > end or found.record.index > index_max:
            return
        yield found


class FeedClient:
    """Opens feed connections to peers.

    Args:
        name: This node's name.
        tls: The client TLS context, or None for an unencrypted connection.
    """

    def __init__(self, environment: Environment, cluster: str, name: str, tls: ssl.SSLContext | None = None) -> None:
        self._environment = environment
        self._cluster = cluster
        self._name = name
        self._tls = tls

    async def open(
        self, peer: Peer, position: int, parts_known: int = 0, *, base: BaseWanted = BaseWanted.NOTHING
    ) -> AsyncIterator[FeedMessage]:
        """Request a peer's event log from `position` on, and yield a header, messages with records, and a cut.

        Args:
            parts_known: Number of parts of the event at `position` that the caller already has.
            base: The part of the base snapshot to yield instead of records, if any.

        Raises:
            OSError: The connection failed or was idle for too long.
            FeedRefused: The peer rejected the request.
            CorruptData: The peer sent a message that cannot be decoded.
        """
        reader, writer = await dial(self._environment, self._cluster, self._name, peer, "feed", self._tls)
        try:
            needs_tables = base is not BaseWanted.SYSTEM_FILES
            wanted = base if needs_tables else BaseWanted.FILES
            write_frame(writer, _encode(FeedRequest(position, True, parts_known, wanted, needs_tables)))
            while True:
                async with asyncio.timeout(SILENCE_SECONDS_MAX):
                    frame = await read_frame(reader)
                message = _decode_message(frame)
                if isinstance(message, FeedHeader) and message.refused:
                    raise FeedRefused(f"{peer.name}: {message.refused}", begins_later=message.begins_later)
                yield message
                if isinstance(message, FeedCut | BaseEnd):
                    return
        except asyncio.IncompleteReadError as error:
            raise ConnectionError(f"the feed of {peer.name} ended") from error
        except (msgspec.MsgspecError, ValueError) as error:
            raise CorruptData(f"the feed of {peer.name} could not be decoded: {error}") from error
        finally:
            writer.close()
