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
from collections.abc import AsyncGenerator, Callable, Generator, Iterator

import msgspec

from journal.adjudication.state_machine import StateMachine
from journal.configuration import Configuration, Peer
from journal.environment import Environment
from journal.errors import BorealError, CorruptData
from journal.feeds.base_transfer import BaseEnd, BasePiece, BaseSnapshotProvider, BaseWanted, read_base
from journal.frames import read_frame, write_frame
from journal.log.event_log import EventLog, RecordBoundary
from journal.log.timelines import Timelines
from journal.raft.membership import Membership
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
_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(FeedRequest).decode
_decode_message = msgspec.msgpack.Decoder(FeedMessage).decode


class FeedServer:
    """Serves the feeds of one replica, at most `FEEDS_MAX` at a time.

    Args:
        closed_us: Returns the closed timestamp.
        leads: Checks whether the replica is the leader.
        cut: Returns the newest cut, whose position the server fills in.

    Attributes:
        base: Provides the base snapshot. None on a witness.
    """

    def __init__(
        self,
        environment: Environment,
        events: EventLog,
        machine: StateMachine,
        membership: Membership,
        closed_us: Callable[[], int],
        leads: Callable[[], bool],
        cut: Callable[[], FeedCut],
    ) -> None:
        self._disk = environment.disk
        self._monotonic = environment.clock.monotonic
        self._events = events
        self._machine = machine
        self._membership = membership
        self._closed_us = closed_us
        self._leads = leads
        self._cut = cut
        self._count = 0
        self.base: BaseSnapshotProvider | None = None

    async def serve(self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one feed connection until it ends.

        Raises:
            OSError: The connection failed.
            ValueError: The peer sent an invalid request.
        """
        request, events = _decode_request(await read_frame(reader)), self._events
        refused, begins_later = self._refusal(request), request.position < events.first_position
        header = FeedHeader(refused, self._membership.configuration, self._leads(), begins_later, events.timelines)
        write_frame(writer, _encode(header))
        if refused:
            level = logging.INFO if begins_later else logging.WARNING  # the peer then asks for the base snapshot
            logger.log(level, "refused a feed request from %s: %s", name, refused)
            await writer.drain()
            return
        self._count += 1
        try:
            if request.base is BaseWanted.NOTHING:
                await self._send(writer, self._until_cut(request.position, request.parts_known))
            elif request.base is BaseWanted.FILES and self.base is not None:
                async with self.base.lend() as directory:
                    await self._send(writer, read_base(self._disk, directory))
                    write_frame(writer, _encode(BaseEnd(events.beginning)))
            else:
                write_frame(writer, _encode(BaseEnd(events.beginning)))
            await writer.drain()
        except (BorealError, IndexError) as error:  # the next events to send may have been removed
            logger.info("the feed to %s ended: %s", name, error)
        finally:
            self._count -= 1

    def _refusal(self, request: FeedRequest) -> str:
        first, last = self._events.first_position, self._machine.frontier.position
        if self._count >= FEEDS_MAX:
            return f"this member is already serving the maximum of {FEEDS_MAX} feeds"
        if request.base is BaseWanted.FILES:
            if self.base is None:
                return "this member has no base snapshot"
            if request.needs_tables and not self.base.has_tables:
                return 'this member has no tables; if no member has, the new one needs roles = ["journal"] too'
        if request.base is not BaseWanted.NOTHING:
            return ""
        if request.position < first:
            return f"position {request.position} is not retained; the oldest is {first}"
        if request.position > last + 1:
            return f"position {request.position} is ahead of this member's, which is {last}"
        return ""

    async def _send(self, writer: asyncio.StreamWriter, messages: Iterator[FeedMessage]) -> None:
        """Send the messages, and sleep between them to keep the feed within its share of the event loop's time."""
        worked_seconds, began = 0.0, self._monotonic()
        for message in messages:
            if writer.is_closing():  # uvloop would raise RuntimeError
                raise ConnectionResetError("the peer has closed the feed")
            write_frame(writer, _encode(message))
            if isinstance(message, FeedCut):
                return
            worked_seconds += self._monotonic() - began
            await writer.drain()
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
            skip = 0
            if loop.time() - began < _CUT_SECONDS_MAX:
                break
            # Sending took so long that the Raft logs may have been compacted past this cut, so continue to a newer one.
        cut.position = position - 1
        yield cut

    def _records(self, position: int, index_max: int, skip: int) -> Generator[FeedRecords, None, int]:
        """Yield the records of published events up to the Raft index `index_max`. Return the next position."""
        place: RecordBoundary | None = None
        while position <= (end := self._machine.frontier.position):
            batch: list[tuple[int, int, bytes]] = []
            size = 0
            for record, last, is_complete, behind in self._events.records(position, place, read_bytes=BATCH_BYTES):
                if last > end or record.index > index_max:
                    break
                place = behind
                if skip:
                    skip -= 1
                    continue
                batch.append((record.kind, record.index, record.payload))
                size += len(record.payload)
                position = last + is_complete
                if size >= BATCH_BYTES:
                    break
            yield FeedRecords(batch, self._closed_us())
            if not batch:
                break
        return position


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
    ) -> AsyncGenerator[FeedMessage, None]:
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
