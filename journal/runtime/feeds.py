"""Connects a replica to event feeds: it serves them, and catches up from one when needed entries are compacted.

The feed protocol is in `journal.feeds.remote_feed`, and the catch-up procedure in `journal.feeds.catch_up`.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator

from journal.channel import Endpoint
from journal.configuration import Peer
from journal.errors import NodeFatal
from journal.event import Event, Outcome, Verdict
from journal.feeds.base_transfer import (
    RECEIVED_FILES_NAME,
    BaseEnd,
    BasePiece,
    BaseReceived,
    BaseWanted,
    BaseWriter,
    write_received,
)
from journal.feeds.catch_up import (
    CatchUp,
    CatchUpMarker,
    LogRestored,
    NotReady,
    StillVoter,
    adopt_timelines,
    remove_mark,
    write_mark,
)
from journal.feeds.remote_feed import FeedClient, FeedCut, FeedHeader, FeedMessage, FeedRefused, FeedServer
from journal.log.snapshot import load_snapshot
from journal.raft.messages import Behind
from journal.runtime.applier import Applier
from journal.runtime.compaction import LogCompactor
from journal.runtime.core import Core
from journal.runtime.members import Members
from journal.runtime.proposer import Proposer
from journal.runtime.recovery import adjudicator_for

STALLED_SECONDS_MAX = 20.0
"""How long a large transaction that sends no fragments may delay a member's catch-up."""


class Feeds:
    """One replica's two roles in feeds: serving them to peers, and catching up from a peer.

    Implements `journal.feeds.catch_up.LaggingMember`.

    Args:
        tls: Context for connecting to peers, or None for plain TCP.

    Attributes:
        events: The event log.
        endpoint: This member's end of the feeds' channels.
        server: Serves the peers' requests.
    """

    def __init__(
        self,
        core: Core,
        applier: Applier,
        members: Members,
        proposer: Proposer,
        keeper: LogCompactor,
        tls: ssl.SSLContext | None,
    ) -> None:
        self._lifetime = core.lifetime
        self._settings = core.settings
        self._environment = core.environment
        self._clock = core.clock
        self._log = core.log
        self._machine = core.machine
        self._transport = core.transport
        self._consensus = core.consensus
        self._membership = core.membership
        self._forwarder = core.forwarder
        self._wake = core.wake
        self._applier = applier
        self._members = members
        self._proposer = proposer
        self._stalled_since: dict[tuple[int, int], float] = {}  # by (transaction id, number of fragments)
        self._keeper = keeper
        self._joins = False
        self._task: asyncio.Task[None] | None = None
        self.events = core.events
        self.endpoint = Endpoint(core.environment, core.settings.cluster, core.settings.name, "", client_tls=tls)
        self.server = FeedServer(
            self.endpoint,
            core.events,
            core.machine,
            core.membership,
            core.lifetime.spawn,
            lambda: core.consensus.is_leader,
            self.cut,
        )

    # ---- serving feeds ----------------------------------------------------------------------------------------------

    def cut(self) -> FeedCut:
        """Return the Raft entry after which a member that has this node's events can resume Raft replication.

        Raises:
            NotReady: This member is still catching up, or has no such entry until some large transactions have ended.
        """
        applied = self._applier.index
        if self._applier.is_suspended or not applied:
            raise NotReady("this member is still catching up")

        # Fragments exist only in the Raft log, so the receiver must resume before all that it will need.
        replay_from = self._machine.staging.replay_index()
        if replay_from is not None and replay_from <= self._log.first_index:
            self._abandon_stalled()
            raise NotReady("large transactions are in progress, and the Raft log no longer has their beginning")
        index = applied if replay_from is None else min(applied, replay_from - 1)

        configuration = self._membership.at(index)
        # An entry of the current leader's term comes after everything committed in earlier terms.
        is_newest = (
            self._consensus.leader_name is not None and self._log.term_of(applied) == self._consensus.raftCurrentTerm
        )

        # Large transactions can hold the cut before a membership change, such as the one that adds the receiver.
        if configuration != self._membership.at(applied):
            is_newest = False
            self._abandon_stalled()
        position = 0  # The server fills it in when it has sent the records.
        return FeedCut(index, self._log.term_of(index), position, configuration, is_newest)

    def _abandon_stalled(self) -> None:
        """Abandon the large transactions that have not grown while they delayed a catch-up. Their senders may be lost.

        Fragments otherwise expire in log time, which stands still in an idle cluster.
        """
        # Each new fragment gives a transaction a new key, which restarts its time. Ended transactions drop out.
        now = self._lifetime.loop.time()
        states = [(each.txid, each.fragments_count) for each in self._machine.staging.transactions()]
        self._stalled_since = {state: self._stalled_since.get(state, now) for state in states}

        stalled_seconds_max = min(STALLED_SECONDS_MAX, self._settings.window_us / 1e6)
        for (txid, _), since in self._stalled_since.items():
            if now - since > stalled_seconds_max:
                self._proposer.abandon(txid)

    def notify_behind(self, name: str) -> None:
        """Notify a peer that the entries it needs have been compacted. Leader only."""
        self._transport.post(name, Behind(self._log.first_index))

    # ---- catching up ------------------------------------------------------------------------------------------------

    def catch_up(self, joins: bool) -> None:
        """Suspend applying and start fetching, through a feed, the events that the peers' Raft logs no longer have.

        Args:
            joins: Whether this node began with an empty data directory and has not caught up since, even if it has
                restarted. The catch-up then fails with StillVoter if the node turns out to be a voter.
        """
        applier = self._applier
        if applier.is_suspended or not self._lifetime.running or applier.is_publishing_large:
            return  # the leader will repeat its notification

        # The feed continues at the end of the event log, so all applied events must be there, and no more may come.
        self.events.write_behind()
        applier.is_suspended = True
        self._joins = joins
        self._task = self._lifetime.spawn(self._catch_up())

    def stop(self) -> None:
        """Cancel the catch-up in progress, if any."""
        # The caller may be that task itself, which must not cancel its own cleanup.
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()

    async def _catch_up(self) -> None:
        """Run a catch-up to its end. Any failure stops the node, and so does a need to restart (`RestartWanted`)."""
        disk, directory = self._environment.disk, self._settings.directory
        try:
            # The events are about to get ahead of the Raft log. Without the marker, a restart would take that for
            # damage.
            write_mark(disk, directory, CatchUpMarker.JOINING if self._joins else CatchUpMarker.BEHIND)
            await CatchUp(FeedClient(self.endpoint), self, lambda: self._lifetime.running).run()
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            self._lifetime.fail(error)

    def sources(self) -> list[Peer]:
        """Return the peers to request a feed from, best first.

        Followers come before the leader, then connected peers first, then witnesses first, since they have no clients.
        There are none while this member is paused for lack of disk space.
        """
        leader, transport = self._consensus.leader_name, self._transport

        def cost(peer: Peer) -> tuple[bool, bool, bool, str]:
            return peer.name == leader, not transport.is_connected(peer.name), not peer.witness, peer.name

        return [] if transport.is_paused else sorted(transport.peers, key=cost)

    @property
    def base_wanted(self) -> BaseWanted:
        """Return the kind of base snapshot that this member needs. A witness needs no table files."""
        if self._settings.witness:
            return BaseWanted.BEGINNING
        return BaseWanted.FILES if self._settings.has_tables else BaseWanted.SYSTEM_FILES

    async def take_base(self, peer: Peer, stream: AsyncIterator[FeedMessage]) -> None:
        """Write a peer's base snapshot to disk and stop the node, which installs the snapshot when it restarts.

        Raises:
            BaseReceived: The snapshot is complete, and the node must restart.
            FeedRefused: The snapshot is older than this node's event log.
            NodeFatal: No directory is configured for base snapshots.
        """
        disk, directory = self._environment.disk, self._settings.base_directory
        if not directory:
            raise NodeFatal(
                f"{peer.name} has removed events that this member needs, and no directory is configured for a base "
                "snapshot"
            )

        writer = None if self._settings.witness else BaseWriter(disk, f"{directory}/{RECEIVED_FILES_NAME}")
        try:
            async for message in stream:
                if isinstance(message, FeedHeader):
                    adopt_timelines(self.events, message)
                elif isinstance(message, BasePiece) and writer is not None:
                    writer.write(message)
                    await asyncio.sleep(0)  # taking a message that has already arrived does not yield
                elif isinstance(message, BaseEnd):
                    # Installing the snapshot discards this node's events, which must not take the node back.
                    position = message.beginning.next_position - 1
                    if position < self.events.position:
                        raise FeedRefused(f"{peer.name} still has the events after position {self.events.position}")

                    # The marker makes the next start install the files, so it comes after they are durable.
                    if writer is not None:
                        writer.finish()
                    write_received(disk, directory, message.beginning)
                    raise BaseReceived(
                        f"the journal restarts after position {position}, from the base snapshot of {peer.name}"
                    )
        finally:
            if writer is not None:
                writer.close()

    def take_records(self, events: list[Event]) -> None:
        """Publish events received from a feed, and deliver the verdicts of proposals that this node forwarded."""
        assert self._applier.is_suspended, "only the feed publishes events during a catch-up"

        # Open transactions advance their snapshots past these events unless the adjudicator predicts a conflict. A new
        # one reads them from the event log only if it is asked.
        self._machine.adjudicator = adjudicator_for(self.events, self._settings)
        self._machine.publish_from_feed(events)

        # This node's own timestamps must come after these, in case it leads later.
        last = events[-1]
        self._clock.observe(last.commit_ts)

        # The entries of these events will never be applied here, so this is the only chance to answer their proposers.
        if self._forwarder.undecided:
            for event in events:
                if not event.more:
                    verdict = Verdict(Outcome.COMMITTED, event.position, event.commit_ts)
                    self._applier.answer(self._forwarder.take(event.txid), verdict)

    def require_room(self) -> None:
        """Raise FeedRefused if this member has paused for lack of disk space."""
        if self._transport.is_paused:
            raise FeedRefused("this member's disk is full")

    async def continue_after(self, cut: FeedCut) -> None:
        """Finish catch-up and resume Raft replication after the Raft entry that `cut` names.

        The event log must have all events up to that entry.

        Raises:
            StillVoter: This node started with an empty directory but is configured as a voter.
            MemberRemoved: The entries that the feed has replaced include this node's removal.
        """
        # A voter that lost its disk has forgotten its votes and acknowledgments, and must not act as that voter again.
        own = cut.configuration.member(self._settings.name)
        if self._joins and own is not None and own.voter:
            raise StillVoter(
                f"{self._settings.name} is a voting member, but its data directory was empty, so its Raft state is "
                "lost. Its fleet replaces it with a new member"
            )

        # The order is what makes a crash safe: the events, then the snapshot, then the Raft log, and last the marker.
        await self._keeper.make_durable(cut.raft_index, cut.configuration)

        # The Raft log may be replaced only while no fsync is in flight.
        installed = self._lifetime.loop.create_future()

        def install() -> None:
            self._begin_after(cut)
            installed.set_result(None)

        self._transport.run_before_next_tick(install)
        await installed
        remove_mark(self._environment.disk, self._settings.directory)

        # The node is an ordinary member again. Reads that waited for the skipped entries can complete.
        assert self._applier.index == cut.raft_index, "no entry is applied during a catch-up"
        self._members.on_resumed()
        self._applier.is_suspended = False
        self._consensus.abstains = False
        self._applier.on_progress()
        self._wake()

    def end_if_restored(self) -> None:
        """Raise LogRestored if a Raft log that has replaced a damaged one continues the events again."""
        log, events = self._log, self.events

        # Only a salvaged log has obsolete segments. After a base snapshot, the events up to `judged_through` cannot be
        # computed from entries at all.
        if self._joins or not log.obsolete or events.position < events.beginning.judged_through:
            return

        # A committed entry confirms all earlier ones. The next start also needs the fragments of large transactions.
        disk, directory = self._environment.disk, self._settings.directory
        snapshot = load_snapshot(disk, directory)
        needed = snapshot.staged_from or snapshot.raft_index + 1
        applied = max(snapshot.raft_index, events.raft_index, 1)
        has_beginning = log.first_index < max(needed, 2)  # The first entry is a placeholder, except for entry 1.
        has_committed_end = applied < min(self._consensus.committed_index, log.durable_index)
        if has_beginning and has_committed_end:
            remove_mark(disk, directory)
            raise LogRestored("the Raft log has all entries again, so no feed is needed")

    def _begin_after(self, cut: FeedCut) -> None:
        """Make every component continue after the cut. It runs between two ticks, while no fsync is in flight."""
        # A log that has the cut's entry keeps the later ones, which it may have acknowledged (Raft §7).
        index, log = cut.raft_index, self._log
        has_entry = log.first_index <= index <= log.last_index and log.term_of(index) == cut.raft_term
        if not has_entry:
            log.begin_after(index, cut.raft_term)
        assert log.term_of(index) == cut.raft_term, "the Raft log continues the events"
        log.commit_floor = index
        self._consensus.begin_after(index)

        # Whatever was derived from the skipped entries is outdated: fragments, the configuration, and its timing.
        self._machine.continue_with(adjudicator_for(self.events, self._settings))
        self._membership.rebase(cut.configuration)
        self._members.identities.forget_others()  # members may have been removed and re-added meanwhile
        self._members.retime()
        self._applier.continue_after(index, cut.raft_term)
