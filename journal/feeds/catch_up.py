"""Catch-up: a member whose next Raft entry has been compacted everywhere gets the missing events from a peer's feed.

    the leader reports that the member lags, or the member is empty and joining
      ─▶ write the "catching-up" marker (durable) ─▶ records to the event log and the subscribers ─▶ cut
      ─▶ event log durable ─▶ snapshot durable ─▶ Raft log starts after the cut ─▶ remove the marker ─▶ resume Raft

This is Raft's InstallSnapshot (§7), with the event log as the snapshot. The *cut* is the Raft entry up to which the
feed has delivered all events. The transfer never uses the leader's Raft path, and followers are tried before the
leader. During catch-up, the node applies nothing from its Raft log and does not stand for election. It may vote,
because its Raft log is unchanged until the cut is durable.

**At the cut**, the paper's rule applies. If the Raft log has the cut's entry with the cut's term, the entries after it
are kept. Otherwise, the whole log is replaced. No committed data is lost: everything committed up to the cut is in the
event log, and a later entry that follows a mismatched entry cannot be committed.

**Joining.** A node with an empty directory has lost any earlier votes and acknowledgments. Until it has caught up, it
ignores vote requests and AppendEntries. If the configuration at the cut lists it as a voter, that vote belongs to its
previous data directory, because only a learner that has acknowledged entries is promoted. A lagging peer may have an
outdated configuration, so the node asks all peers repeatedly. If they all keep listing it as a voter, the node stops
and must be replaced by a new member. The answer of a peer without a leader does not count, because after a restart that
peer may not have reapplied the removal.

**After a crash during catch-up**, the node finds the marker and resumes. The marker indicates that the event log may be
ahead of the Raft log, which would otherwise be treated as corruption. It is removed last.

**If the peers no longer retain the needed events**, the member first fetches the base snapshot
(`journal.feeds.base_transfer`), restarts, and continues from it.

After each batch, the adjudicator restarts at the end of the event log. It reloads the last window on demand.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Protocol

from journal.configuration import Peer
from journal.disk_files import fatal_io, read_file, reading, remove_durably, write_file
from journal.environment import Disk
from journal.errors import BorealError, CorruptData, DirectoryLost, RestartWanted
from journal.event import Event
from journal.feeds.base_transfer import BaseWanted
from journal.feeds.remote_feed import FeedClient, FeedCut, FeedHeader, FeedMessage, FeedRecords, FeedRefused
from journal.log.event_log import EventLog

logger = logging.getLogger(__name__)

RETRY_SECONDS = 0.3
_MARK = "catching-up"
_STILL_VOTER_MAX = 3
"""Number of times per peer that a joining member may be reported as a voter before it stops."""


class CatchUpMarker(enum.Enum):
    """The content of the marker file that lets a restarted node resume an interrupted catch-up from a peer."""

    NONE = b""
    BEHIND = b"behind"
    JOINING = b"joining"
    """The directory was empty. Until the node has caught up, it must not vote or acknowledge entries."""


def read_mark(disk: Disk, directory: str, *, if_damaged: CatchUpMarker = CatchUpMarker.BEHIND) -> CatchUpMarker:
    """Read the catch-up marker, or return `CatchUpMarker.NONE` if no catch-up was in progress."""
    if _MARK not in disk.names(directory):
        return CatchUpMarker.NONE
    path = f"{directory}/{_MARK}"
    try:
        with reading(path):
            # An empty file is damaged too, and must not be read as the value of NONE.
            return CatchUpMarker(read_file(disk, path) or b"nothing")
    except ValueError, CorruptData:
        logger.warning("%s is damaged; catching up again", path)
        return if_damaged


def write_mark(disk: Disk, directory: str, mark: CatchUpMarker) -> None:
    """Write the catch-up marker atomically and durably. Raises NodeFatal."""
    with fatal_io(f"cannot write {directory}/{_MARK}"):
        write_file(disk, f"{directory}/{_MARK}", mark.value)


def remove_mark(disk: Disk, directory: str) -> None:
    """Remove the catch-up marker durably. Raises NodeFatal."""
    remove_durably(disk, f"{directory}/{_MARK}")


class LaggingMember(Protocol):
    """The member that is catching up, implemented by a replica's `feeds`."""

    @property
    def events(self) -> EventLog:
        """Return the event log that received records are appended to."""
        ...

    def sources(self) -> list[Peer]:
        """Return the peers to request a feed from, in order of preference."""
        ...

    async def take_base(self, peer: Peer, stream: AsyncIterator[FeedMessage]) -> None:
        """Write the base snapshot from `stream` to disk. Raises BaseReceived when it is complete."""
        ...

    @property
    def base_wanted(self) -> BaseWanted:
        """Return the part of a base snapshot that this member needs."""
        ...

    def take_records(self, events: list[Event]) -> None:
        """Publish events that have been appended to the event log."""
        ...

    def require_room(self) -> None:
        """Raise FeedRefused if the member has no disk space for further events."""
        ...

    async def continue_after(self, cut: FeedCut) -> None:
        """Make the received events durable and resume Raft replication after `cut`, the last Raft entry they cover."""
        ...

    def end_if_restored(self) -> None:
        """Raise LogRestored if the member no longer needs a feed, because its damaged Raft log is whole again."""
        ...


class CatchUp:
    """One member's catch-up, which tries the peers round-robin, with a pause between attempts, until it succeeds."""

    def __init__(self, client: FeedClient, member: LaggingMember, running: Callable[[], bool]) -> None:
        self._client = client
        self._member = member
        self._running = running

    async def run(self) -> None:
        """Fetch events until the member can continue through Raft replication.

        Raises:
            NodeFatal: The disk failed, or no feed continues this member's event log because its history has diverged.
        """
        attempt = corrupt_count = still_voter_count = 0
        lacking_count = 0  # failed attempts since a peer reported that it has removed the needed events
        while self._running():
            sources = self._member.sources()
            if sources:
                peer = sources[attempt % len(sources)]
                try:
                    # A base snapshot costs far more than events, so every peer is asked for those first.
                    if lacking_count > len(sources):
                        await self._base_from(peer)
                    # The leader is spared until the other peers have had their turn.
                    if await self._from(peer, spares_leader=attempt < len(sources) - 1):
                        return
                except CorruptData as error:
                    # One peer's records may be damaged. If all fail repeatedly, it is this member that differs.
                    corrupt_count += 1
                    logger.error("%s", error)
                    if corrupt_count > 2 * len(sources):
                        raise
                except StillVoter as error:
                    # Either the peer lags and has not seen the removal yet, or the member was never removed.
                    still_voter_count += 1
                    if still_voter_count >= _STILL_VOTER_MAX * len(sources):
                        raise DirectoryLost(str(error)) from error
                    logger.warning("%s reports that %s", peer.name, error)
                except (OSError, FeedRefused) as error:
                    # These are retried without limit, because the member is of no use until a peer serves it.
                    needs_base = isinstance(error, FeedRefused) and error.begins_later
                    level = logging.INFO if needs_base else logging.WARNING
                    logger.log(level, "catching up from %s failed: %s", peer.name, error)
                    if lacking_count or needs_base:
                        lacking_count += 1
                    if lacking_count > 2 * len(sources):
                        # No peer had a usable base snapshot. One that was unreachable may still retain the events.
                        lacking_count = 0

            attempt += 1
            if attempt >= len(sources):  # the peers may all be waiting for a feed too
                self._member.end_if_restored()
            await asyncio.sleep(RETRY_SECONDS)

    async def _base_from(self, peer: Peer) -> None:
        """Fetch the base snapshot from `peer`. This always raises, with BaseReceived indicating success."""
        member = self._member
        logger.info(
            "fetching the base snapshot from %s: no peer retains position %d", peer.name, member.events.position + 1
        )
        async with aclosing(self._client.open(peer, member.events.position + 1, base=member.base_wanted)) as stream:
            await member.take_base(peer, stream)

    async def _from(self, peer: Peer, *, spares_leader: bool) -> bool:
        """Take one peer's feed, and return whether the catch-up is complete. Raises what `run` handles."""
        member = self._member
        events = member.events
        logger.info("catching up from %s, from position %d on", peer.name, events.position + 1)

        # An earlier feed may have ended within a large event, whose parts are not sent again.
        async with aclosing(self._client.open(peer, events.position + 1, events.open_part)) as stream:
            async for message in stream:
                if not self._running():
                    return False
                if isinstance(message, FeedHeader):
                    # A joining member ignores the leader's Raft messages, so only this header identifies the leader.
                    if message.leads and spares_leader:
                        logger.info("%s is the leader: trying another member first", peer.name)
                        return False
                    adopt_timelines(events, message)
                elif isinstance(message, FeedRecords):
                    await self._take(peer, message)
                    member.require_room()  # only between messages, when all that was appended has been published
                    await asyncio.sleep(0)  # taking a message that has already arrived does not yield
                elif isinstance(message, FeedCut):
                    await self._end(peer, message)
                    return True
        return False

    async def _take(self, peer: Peer, message: FeedRecords) -> None:
        """Append a message's records and publish their events as one batch.

        Each part of a large event is published separately. Even a short one may take milliseconds, so other work runs
        in between.
        """
        events, member = self._member.events, self._member
        appended: list[Event] = []
        try:
            for kind, index, payload in message.records:
                found = events.append_record(f"the feed of {peer.name}", kind, index, payload)
                is_part = found[0].part or found[0].more
                if is_part and appended:  # The small events before it go first.
                    member.take_records(appended)
                    appended = []
                appended += found
                if is_part:
                    member.take_records(appended)
                    appended = []
                    await asyncio.sleep(0)
                    if not self._running():
                        return
        finally:
            # Even after an error, the subscribers must receive every event that is in the event log.
            if appended:
                member.take_records(appended)

    async def _end(self, peer: Peer, message: FeedCut) -> None:
        """Resume Raft after a feed's cut, or raise FeedRefused if this member cannot continue from there."""
        events = self._member.events

        # With events beyond the cut, the member would apply their entries a second time.
        if message.position != events.position or message.raft_index < events.raft_index:
            raise FeedRefused(f"{peer.name} is not ahead of this member")

        # After a base snapshot, verdicts up to `judged_through` may depend on events that this member never had.
        if events.position < events.beginning.judged_through:
            raise FeedRefused(f"{peer.name} cannot hand over at position {events.beginning.judged_through} yet")

        # Being listed as a voter counts against this member only if the peer's configuration is known to be the newest.
        try:
            await self._member.continue_after(message)
        except StillVoter as error:
            if message.is_newest:
                raise
            raise FeedRefused(f"{peer.name} may have an outdated configuration, according to which {error}") from error
        logger.info("caught up with %s at position %d, Raft entry %d", peer.name, events.position, message.raft_index)


class StillVoter(BorealError):
    """A node that is joining with an empty data directory is still listed as a voter.

    That vote belongs to the node's previous data directory, so the member must be replaced by a new one.
    """

    sqlstate = "58000"


class LogRestored(RestartWanted):
    """A member has got back the entries that its damaged Raft log had lost. It restarts to continue from them."""


class NotReady(BorealError):
    """This member cannot serve the request, because it is catching up itself."""

    sqlstate = "57P03"


def adopt_timelines(events: EventLog, header: FeedHeader) -> None:
    """Give an empty event log the sender's timelines, so that LSNs are the same on every member. Raises OSError."""
    if not events.position and events.timelines != header.timelines:
        events.set_timelines(header.timelines)
