"""Repairs damaged records of a running replica from whichever copy is sound, and scrubs its files.

    a reader, the scrub or the start finds damage ─▶ suspect ─▶ check ─▶ copy ─▶ check the copy ─▶ rename
                                                                           ▲
                                                           peers, the Raft log, the archive

**Events.** A damaged segment is rebuilt next to the old file, which stays until the copy has been read back
(`journal.log.event_repair`). A repair that finds no copy is repeated at growing intervals, because a peer or the
archive may return. Meanwhile only the readers of the damaged records fail.

**Raft entries.** A running node does not need an entry that it has applied, so it drops a damaged segment by
compaction. After a start with lost entries (`journal.runtime.recovery`), the leader sends them again. But if several
members have lost different entries, none of them can be elected. Until there is a leader, such a member therefore asks
its peers for the entries that follow its own, including those that they keep beyond a gap of their own (PROOFS.md,
"Damaged logs").
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any

from journal.channel import Channel, Kind, Reply
from journal.configuration import Peer
from journal.disk_files import remove_durably
from journal.errors import BorealError, CorruptData, DamagedHistory, NodeFatal
from journal.event import Verdict
from journal.log import raft_log
from journal.log.checkpoint import load_checkpoint
from journal.log.event_log import EventLog
from journal.log.event_repair import STEP_BYTES, Copied, SegmentCopy, check_segment, records_after
from journal.log.event_segments import Segment, SegmentHeader
from journal.log.raft_log import Entry, LogPoint, WrittenSegment
from journal.log.raft_salvage import EntryId, SoundEntries
from journal.pacing import OTHERS_SHARE
from journal.raft.transport import FEED
from journal.runtime.applier import Applier
from journal.runtime.compaction import LogCompactor
from journal.runtime.core import Core
from journal.runtime.feeds import Feeds
from journal.runtime.members import Members
from journal.runtime.recovery import adjudicator_for, restore_small_files
from journal.runtime.replay import EventReplay

logger = logging.getLogger(__name__)

REPLY_BYTES = 256 << 10
REPLY_SECONDS_MAX = 10.0
RETRY_SECONDS = (1.0, 600.0)
"""The (first, longest) pause after a repair that has found no copy."""
_STEP_SECONDS = 0.002
"""How long a repair works before it leaves the event loop to others."""
_RECORDS_PER_STEP = 16
_COMPACTIONS_MAX = 3
"""How many compactions the scrub tries before it reports that a damaged Raft segment is still in use."""
_DOUBLINGS_MAX = 16
"""Keeps the exponent of the growing pause small. `RETRY_SECONDS` limits the pause itself."""

_EVENTS_AFTER = Kind[SegmentHeader, list[Copied]]("repair.events")
_ENTRIES_AFTER = Kind[EntryId, list[Entry]]("repair.entries")

ArchivedEvents = Callable[[int], Awaitable[EventLog | None]]
"""Returns a log that has the event at a position, or None. It may raise BorealError or OSError."""
Source = Callable[[SegmentHeader], Awaitable[list[Copied]]]
"""Returns the records after a point, or an empty list. It may raise BorealError or OSError."""
OnLoop = Callable[[Coroutine[Any, Any, Any]], Generator[None, None, Any]]
"""Runs a coroutine on the event loop for a generator in another thread, and returns its result."""


@dataclass
class _Suspect:
    """A segment of the event log that may be damaged. `problem` is "" until a repair has failed."""

    due_at: float = 0.0
    attempts_count: int = 0
    problem: str = ""


def _first_term(entries: list[Entry]) -> int:
    """Return the term of the first entry, or -1 if there is none."""
    if not entries:
        return -1
    _, _, term = entries[0]
    return term


class Repair:
    """Finds and repairs the damage in one replica's files, and supplies sound records to its peers.

    Attributes:
        seal_log, commit_nothing: Those of the replica.
        on_lost: Called when a repair has failed for the first time.
    """

    seal_log: Callable[[], Awaitable[int]]
    commit_nothing: Callable[[], Awaitable[Verdict]]

    def __init__(
        self,
        core: Core,
        applier: Applier,
        members: Members,
        keeper: LogCompactor,
        feeds: Feeds,
        archived_events: ArchivedEvents | None,
    ) -> None:
        self._core = core
        self._lifetime = core.lifetime
        self._loop = core.lifetime.loop
        self._disk = core.environment.disk
        self._log = core.log
        self._events = core.events
        self._files = core.events.files
        self._applier = applier
        self._members = members
        self._keeper = keeper
        self._feeds = feeds
        self._archived_events = archived_events
        self.on_lost: Callable[[], None] = lambda: None

        self._suspects: dict[int, _Suspect] = {}  # by the segment's sequence number
        self._lock = asyncio.Lock()  # there is one file for the copy
        self._task: asyncio.Task[None] | None = None
        self._entries_task: asyncio.Task[None] | None = None
        self._entries_due_at = 0.0
        self._salvaged: SoundEntries | None = None  # of a damaged Raft log that was replaced; loaded on demand
        self._blocked_by: DamagedHistory | None = None  # Set while applying waits for a repair.
        self._channels: dict[str, Channel] = {}
        self._step_began = 0.0  # event loop time at which `_pace` last resumed

        feeds.endpoint.serve(_EVENTS_AFTER, self._on_events_request)
        feeds.endpoint.serve(_ENTRIES_AFTER, self._on_entries_request)

        # The entries of a replaced Raft log are the second copy of recent events, until compaction removes them. So
        # those events are checked now, while they can still be repaired from it, although no damage has been seen.
        if self._log.obsolete:
            for segment in self._segments_with_raft_copy():
                self._files.suspect(segment.header.sequence)

    def _segments_with_raft_copy(self) -> list[Segment]:
        """Return the newest event segments, which cover about as many bytes as a Raft log keeps."""
        settings = self._core.settings
        oldest_lsn = self._events.end.lsn - settings.compact_bytes - settings.raft_segment_bytes
        segments = self._files.all
        return [*(one for one, later in pairwise(segments) if later.header.lsn > oldest_lsn), segments[-1]]

    @property
    def problems(self) -> list[str]:
        """Return a sentence for each damaged segment for which no sound copy has been found."""
        return [each.problem for sequence, each in self._suspects.items() if each.problem and self._files.get(sequence)]

    @property
    def is_running(self) -> bool:
        """Check whether a segment of the event log is being checked or repaired."""
        return self._task is not None

    @property
    def lost_through(self) -> int:
        """Return the position up to which events may be lost for good, or 0."""
        # A segment ends just before the first position of the next one.
        next_segments = [self._files.get(sequence + 1) for sequence, each in self._suspects.items() if each.problem]
        return max((each.header.next_position - 1 for each in next_segments if each is not None), default=0)

    def on_timer(self) -> None:
        """Start the repairs that are due."""
        self._take_suspects()
        if self._suspects and self._task is None and self._due_suspects():
            self._task = self._lifetime.spawn(self._guarded(self._repair_due))

        # Lost Raft entries have a task of their own, because an election may be waiting for them.
        if self._log.loss is not None and self._entries_task is None and self._loop.time() > self._entries_due_at:
            self._entries_task = self._lifetime.spawn(self._guarded(self._fetch_entries))

        # The damaged log is of no more use once compaction has removed its files.
        if self._salvaged is not None and not self._log.obsolete:
            self._salvaged = None

    def stop(self) -> None:
        """Cancel the repairs in progress."""
        # The caller may be one of these tasks, which must not cancel its own cleanup.
        for task in (self._task, self._entries_task):
            if task is not None and task is not asyncio.current_task():
                task.cancel()

    async def _guarded(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run background work. Nothing awaits it, so an unexpected error must stop the node from here."""
        try:
            await work()
        except Exception as error:
            self._lifetime.fail(error)

    async def _pace(self) -> None:
        """Leave the event loop to other work after each few milliseconds. Raise CancelledError once the node stops."""
        if self._loop.time() - self._step_began > _STEP_SECONDS:
            await asyncio.sleep(OTHERS_SHARE * _STEP_SECONDS)
            self._step_began = self._loop.time()
        if not self._lifetime.running:
            raise asyncio.CancelledError

    # ---- scheduling the repair of events ----------------------------------------------------------------------------

    def _take_suspects(self) -> None:
        """Adopt the segments in which readers have met damage. One that is already known keeps its schedule."""
        for sequence in self._files.take_suspects():
            self._suspects.setdefault(sequence, _Suspect())

    def _due_suspects(self) -> list[int]:
        now = self._loop.time()
        return sorted(sequence for sequence, suspect in self._suspects.items() if suspect.due_at <= now)

    async def _repair_due(self) -> None:
        """Repair the suspects that are due, and let applying try again. Remaining damage suspends it again."""
        try:
            for sequence in self._due_suspects():  # oldest first, because a replay needs the earlier events
                await self._repair(sequence)
            self.resume_applying()
        finally:
            self._task = None

    def suspend_applying(self, error: DamagedHistory) -> None:
        """Apply no entries until the events that the next verdict depends on have been repaired."""
        # A repair that has already failed would keep a single node down, and it has no peer to wait for.
        if self._core.membership.is_alone and self.problems:
            self._lifetime.fail(CorruptData(f"{self.problems[0]} The next transaction depends on these events."))
            return

        assert not self._applier.is_suspended, "a repair and a catch-up never both suspend applying"
        logger.warning("applying waits for the repair of recent events: %s", error)
        self._blocked_by, self._applier.is_suspended = error, True

        # Commits now wait on this node, so repairs that have backed off are tried again soon.
        for suspect in self._suspects.values():
            suspect.due_at = min(suspect.due_at, self._loop.time() + RETRY_SECONDS[0])

        self._events.write_behind()
        # The adjudicator has already recorded the entry's earlier proposals. A new one reads its state from the log.
        self._core.machine.adjudicator = adjudicator_for(self._events, self._core.settings)

    def resume_applying(self) -> None:
        """End `suspend_applying`, because the repair has ended or a catch-up makes the verdict needless."""
        if self._blocked_by is not None:
            self._blocked_by, self._applier.is_suspended = None, False
            self._core.wake()

    async def require_events(self, after: int, seconds: float = REPLY_SECONDS_MAX) -> None:
        """Check the events after a position, and repair them. Wait up to `seconds` for peers that have a copy.

        Raises:
            CorruptData: Some of them are damaged, and no sound copy was found.
        """
        if after >= self._events.position:
            return

        # A single node has no peer that could still appear.
        deadline = self._loop.time() + (0 if self._core.membership.is_alone else seconds)
        first = max(after + 1, self._events.first_position)
        while True:
            # Reading the events is the check. A reader that meets damage reports its segment as a suspect.
            try:
                for count, _ in enumerate(self._events.records(first, read_bytes=4 * STEP_BYTES)):
                    if not count % _RECORDS_PER_STEP:
                        await asyncio.sleep(0)  # the member must answer its peers, but no client is served yet
                return
            except DamagedHistory:
                self._take_suspects()

            # After any successful repair, the events are read again immediately, because more damage may follow it.
            repairs_count = self._files.repairs_count
            for sequence in sorted(self._suspects):
                await self._repair(sequence)
            if self._files.repairs_count == repairs_count:
                if self._loop.time() >= deadline:
                    raise CorruptData(" ".join(self.problems) or f"the events after position {after} cannot be read")
                await asyncio.sleep(RETRY_SECONDS[0])

    # ---- repairing a segment of the event log -----------------------------------------------------------------------

    async def _repair(self, sequence: int) -> None:
        """Check a suspect and repair it, or record why that has failed and when to try again."""
        async with self._lock:
            suspect = self._suspects.get(sequence)
            if suspect is None:  # Another caller has repaired it while this one waited for the lock.
                return

            # The suspicion also ends if retention has removed the segment, or if the check finds nothing.
            segment, damage = self._files.get(sequence), ""
            try:
                if segment is not None:
                    damage = await self._find_damage(segment, segment.path)
                    if damage:
                        await self._rebuild(segment)
            except (CorruptData, OSError) as error:
                self._postpone(suspect, f"{damage or 'The check of the event log failed'}: {error}.")
            else:
                del self._suspects[sequence]

    def _postpone(self, suspect: _Suspect, problem: str) -> None:
        """Record why a repair has failed, and schedule the next attempt."""
        if problem != suspect.problem:  # Attempts can fail for days, so each cause is logged once.
            logger.error("could not repair the event log: %s", problem)

        # The pause doubles with each attempt, except while applying waits for the repair.
        first_seconds, longest_seconds = RETRY_SECONDS
        if self._blocked_by is not None:
            longest_seconds = first_seconds
        pause_seconds = first_seconds * 2 ** min(suspect.attempts_count, _DOUBLINGS_MAX)
        suspect.problem, suspect.due_at = problem, self._loop.time() + min(pause_seconds, longest_seconds)

        suspect.attempts_count += 1
        if suspect.attempts_count == 1:
            self.on_lost()

    def _check(self, segment: Segment, path: str) -> Iterator[None]:
        """Return the steps that verify the hash chain in the file at `path`, from this segment's header to the next."""
        following = self._files.get(segment.header.sequence + 1)
        return check_segment(self._disk, path, segment.header, segment.end if following is None else following.header)

    async def _find_damage(self, segment: Segment, path: str) -> str:
        """Return the first damage in the file at `path`, which should hold this segment, or ""."""
        try:
            for _ in self._check(segment, path):
                await self._pace()
        except CorruptData as error:
            # Retention may have removed or replaced the file during the check, which is no damage.
            return str(error) if self._is_retained(segment) else ""
        return ""

    def _is_retained(self, segment: Segment) -> bool:
        """Check whether the segment is still part of the log. A cut replaces it with another of the same number."""
        return segment is self._files.get(segment.header.sequence)

    async def _rebuild(self, segment: Segment) -> None:
        """Replace a damaged segment with a verified copy. Raises CorruptData or OSError, which leave it as it is."""
        assert self._lock.locked(), "only one repair uses the file for the copy"
        sequence, path = segment.header.sequence, self._files.repair_path

        # The next segment's header says where the copy must arrive, so the newest segment needs a successor first.
        async with self._keeper.lock:  # which keeps its thread from the files
            self._events.finish_segment(sequence)
        following = self._files.get(sequence + 1)
        if following is None:  # retention has removed both
            return

        try:
            # The copy is read back before it replaces anything, because this disk has already damaged one file.
            copy = await self._write_copy(segment, following.header)
            damage = await self._find_damage(segment, path)
            if damage:
                raise CorruptData(f"the repaired copy is damaged too: {damage}")
            async with self._keeper.lock:
                if self._is_retained(segment) and self._lifetime.running:
                    self._files.replace_with_repaired(segment, copy.index, copy.offset)
                    logger.warning("repaired %s with %d records from other copies", segment.path, copy.copied_count)
        finally:
            remove_durably(self._disk, path)
            self._close_channels()

    async def _write_copy(self, segment: Segment, end: SegmentHeader) -> SegmentCopy:
        """Durably write the repaired copy of a segment. Raises CorruptData or OSError."""
        # No source needs to be trusted: only the original events lead to the hash in `end`.
        replay = EventReplay(self._core.settings, self._events, self._log, self._salvaged_entries())
        sources: list[Source] = [partial(self._ask_peer, peer, _EVENTS_AFTER) for peer in self._feeds.sources()]
        sources += [partial(self._from_replay, replay), self._from_archive]

        with closing(self._disk.open(self._files.repair_path, create=True)) as file:
            while True:
                copy = SegmentCopy(file, segment, end, is_compressed=self._core.settings.events_compressed)
                try:
                    # The copy takes the sound records from the damaged file itself, and asks only for the others.
                    for needs_record in copy.write(self._disk):
                        if needs_record:
                            await self._add_from(sources, copy)
                        await self._pace()
                    break
                except CorruptData:
                    # The last source that was used may have another history, and may have led the copy astray.
                    if not copy.copied_count or len(sources) == 1:
                        raise
                    del sources[0]

            # A simulated file has no descriptor, and must not be used from a thread.
            if file.fileno() >= 0:
                await self._loop.run_in_executor(None, file.fsync)
            else:
                file.fsync()
        return copy

    async def _add_from(self, sources: list[Source], copy: SegmentCopy) -> None:
        """Add the next records to the copy from the first source that has them, and prefer that source from now on."""
        failures = []

        # A source that fails or lacks the records is skipped. Its error matters only if all of them do.
        for source in sources:
            try:
                copied = await source(copy.point)
            except (BorealError, OSError) as error:
                failures.append(str(error) or type(error).__name__)
                continue
            if copy.add(copied):
                sources.remove(source)  # `_write_copy` relies on the last one used being first.
                sources.insert(0, source)
                return

        position, reasons = copy.point.next_position, f" ({'; '.join(failures)})" if failures else ""
        raise CorruptData(f"the Raft log, the peers and the archive have no sound copy of position {position}{reasons}")

    async def _from_replay(self, replay: EventReplay, point: SegmentHeader) -> list[Copied]:
        """Return the record after `point`, computed again from the Raft log, or nothing."""
        for found in replay.find(point):
            if found is not None:
                return [found]
            await self._pace()
        return []

    async def _from_archive(self, point: SegmentHeader) -> list[Copied]:
        """Return the records after `point` from the archive, or nothing."""
        log = await self._archived_events(point.next_position) if self._archived_events is not None else None
        return records_after(log.files, point, REPLY_BYTES) if log is not None else []

    # ---- peers ------------------------------------------------------------------------------------------------------

    async def _ask_peer[Body, Item](self, peer: Peer, kind: Kind[Body, list[Item]], body: Body) -> list[Item]:
        """Send a request to a peer. Raises OSError, also if its release does not know the request."""
        async with asyncio.timeout(REPLY_SECONDS_MAX):
            channel = self._channels.get(peer.name)

            # A repair sends many requests, so the channel is kept until it ends.
            if channel is None or channel.is_closed:
                channel = await self._feeds.endpoint.connect(peer, FEED)

                # The repairs of events and of entries run concurrently, and the other may have connected meanwhile.
                other = self._channels.get(peer.name)
                if other is not None:
                    other.close()
                self._channels[peer.name] = channel
            return await channel.call(kind, body)

    def _close_channels(self) -> None:
        while self._channels:
            self._channels.popitem()[1].close()

    def _on_events_request(self, channel: Channel, point: SegmentHeader, reply: Reply) -> None:
        """Send a peer the sound records after `point`, or none. A stopped replica may have closed its files."""
        reply(records_after(self._files, point, REPLY_BYTES) if self._lifetime.running else [])

    def _on_entries_request(self, channel: Channel, previous: EntryId, reply: Reply) -> None:
        """Send a peer the entries that directly follow its last one, or none."""
        (term, index), log = previous, self._log
        if not self._lifetime.running:
            reply([])
        # The same index and term imply the same log up to there (Raft §5.3).
        elif log.first_index <= index < log.last_index and log.term_of(index) == term:
            reply(log.entries_within(index + 1, REPLY_BYTES))
        else:
            # This member may have them beyond a gap of its own, in the files of its damaged log.
            reply(self._salvaged_after(previous))

    # ---- lost Raft entries ------------------------------------------------------------------------------------------

    def _salvaged_entries(self) -> SoundEntries | None:
        """Return the sound entries of the damaged log that this one has replaced, while its files exist."""
        if self._salvaged is None and self._log.obsolete:
            self._salvaged = SoundEntries(self._disk, f"{self._core.settings.directory}/raft", LogPoint())
        return self._salvaged

    def _salvaged_after(self, previous: EntryId) -> list[Entry]:
        """Return the consecutive sound entries of the replaced log after `previous`, up to about `REPLY_BYTES`."""
        salvaged, found, size_bytes = self._salvaged_entries(), [], 0
        with suppress(CorruptData, FileNotFoundError):  # what has been read until then is sound
            while salvaged is not None and size_bytes < REPLY_BYTES and salvaged.follows(previous):
                _, previous_index = previous
                command, index, term = entry = salvaged.entry(previous_index + 1)
                found.append(entry)
                previous, size_bytes = (term, index), size_bytes + len(command)
        return found

    async def _fetch_entries(self) -> None:
        """Extend the Raft log toward the last entry that it has lost, as long as no leader does that."""
        consensus = self._core.consensus
        try:
            while True:
                loss, last = self._log.loss, consensus.last()
                if loss is None or consensus.leader_name is not None or last >= loss.last:
                    break
                entries = await self._best_entries_after(last, loss.last)
                if not entries:
                    break

                # The Raft log may change only while no fsync is in flight.
                appended: asyncio.Future[None] = self._loop.create_future()
                self._core.transport.run_before_next_tick(partial(self._append, last, entries, appended))
                await appended
        finally:
            # The pause gives an election time to make the next attempt needless.
            self._entries_task = None
            self._entries_due_at = self._loop.time() + self._core.settings.election_seconds_min

    async def _best_entries_after(self, last: EntryId, lost_last: EntryId) -> list[Entry]:
        """Return entries that follow `last`, from this member's damaged files or else from its peers, or none."""
        offers = [self._salvaged_after(last)]
        if not offers[0]:
            for peer in self._feeds.sources():
                with suppress(OSError):  # the next attempt asks it again
                    offers.append(await self._ask_peer(peer, _ENTRIES_AFTER, last))

        # The member takes back only what it once had, so that its log ends in no term that it has not seen.
        offers = [
            [(command, index, term) for command, index, term in offer if (term, index) <= lost_last] for offer in offers
        ]

        # Of two entries at one index, the one of the later term has replaced the other.
        return max(offers, key=_first_term)

    def _append(self, last: EntryId, entries: list[Entry], appended: asyncio.Future[None]) -> None:
        """Append fetched entries after `last`, unless a leader has appeared or the log has changed meanwhile."""
        consensus = self._core.consensus
        if consensus.leader_name is None and consensus.last() == last:
            (_, first_index, _), (_, last_index, last_term) = entries[0], entries[-1]
            assert last_term <= consensus.raftCurrentTerm, "the log ends in a term that this member has seen"
            for command, index, term in entries:
                self._log.add(command, index, term)
            self._members.on_log_changed()  # The entries may include a configuration.
            logger.info("restored the Raft entries %d to %d", first_index, last_index)
        if not appended.cancelled():
            appended.set_result(None)

    # ---- the scrub --------------------------------------------------------------------------------------------------

    def scrub(self, on_loop: OnLoop) -> Generator[None, None, list[str]]:
        """Read all files of the journal in steps, repair what is damaged, and return the damage that remains.

        It runs in a thread. Raises OSError if a file cannot be read for a reason that says nothing about its content.
        """
        # Only the reading happens in this thread. Whatever touches the replica's state goes through `on_loop`.
        suspects = []
        event_checks, raft_segments = yield from on_loop(self._list_files())
        for sequence, check in event_checks:
            try:
                yield from check
            except CorruptData:  # or retention has removed it, which the repair finds out
                suspects.append(sequence)
        problems: list[str] = yield from on_loop(self._repair_now(suspects))

        # The events come first, because their repair may need the entries that compaction deletes.
        for segment in raft_segments:
            try:
                yield from raft_log.check_segment(self._disk, segment, STEP_BYTES)
            except (CorruptData, FileNotFoundError) as error:
                if not (yield from on_loop(self._drop_raft_segment(segment))):
                    problems.append(f"{error}. A large transaction or the lack of a quorum keeps the file in use.")
        return problems

    async def _list_files(self) -> tuple[list[tuple[int, Iterator[None]]], list[WrittenSegment]]:
        """Restore the small files, and return (number, check) of each event segment and the Raft segments."""
        directory = self._core.settings.directory
        async with self._keeper.lock:
            restore_small_files(self._disk, directory, load_checkpoint(self._disk, directory))
        self._keeper.begin()  # the checkpoint itself may be damaged
        event_checks = [(each.header.sequence, self._check(each, each.path)) for each in self._files.all]
        return event_checks, self._log.written_segments()

    async def _repair_now(self, sequences: list[int]) -> list[str]:
        """Repair these segments and all other suspects, renew damaged index files, and return the `problems`."""
        for sequence in sequences:
            self._suspects.setdefault(sequence, _Suspect())
        try:
            for sequence in sorted(self._suspects):
                await self._repair(sequence)

            # Retention may remove segments during each pause.
            for segment in self._files.all.copy():
                if self._is_retained(segment):
                    self._files.renew_index_file(segment)
                await self._pace()
        except NodeFatal as error:  # The scrub's thread cannot stop the node itself.
            self._lifetime.fail(error)
            raise
        return self.problems

    async def _drop_raft_segment(self, segment: WrittenSegment) -> bool:
        """Compact the Raft log past a damaged segment, and return whether the segment is gone."""
        # Compaction never deletes the segment that is being written, so the log first moves on to a new one.
        if self._log.first_sequence <= segment.sequence:
            logger.warning("%s is damaged; compacting the Raft log", segment.path)
            await self.seal_log()

        for _ in range(_COMPACTIONS_MAX):
            if self._log.first_sequence > segment.sequence:
                break
            await self.commit_nothing()  # the log always keeps one entry
            try:
                await self._keeper.compact_now()
            except NodeFatal as error:  # after a failed fsync, a later one proves nothing
                self._lifetime.fail(error)
                raise
        return self._log.first_sequence > segment.sequence
