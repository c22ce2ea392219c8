"""Compares a member's history with those of its peers, because a disk may have been replaced with an old image.

Raft assumes that a member never forgets an entry or a vote. An old image forgets both, so that a term can have two
leaders, and an index two committed entries. Members therefore send each other their `History` in every hello, before
any Raft message, and again every `COMPARE_SECONDS`. These rules follow (PROOFS.md, "Old disk images"):

1. No member votes for a candidate that lacks an entry which a peer has applied.
2. A member has *gone back* if a peer remembers a start of it that its directory does not know. It does not vote until
   it has caught up, unless all other voters are connected and the candidate has everything that they have.
3. Members *differ* if neither history continues the other. They exchange no messages, and one that can no longer be
   part of a majority stops. Its files stay as they are. Where the hashes are no longer retained, commit timestamps
   are compared (`journal.log.pauses`).
4. A member whose Raft log has lost entries through damage votes as if it still had them, until it has caught up. If it
   cannot tell what it has lost, it has gone back (PROOFS.md, "Damaged logs").
"""

from __future__ import annotations

import logging
import zlib
from contextlib import suppress

from journal.errors import DamagedHistory, HistoryDiffers, NodeFatal
from journal.event import Verdict
from journal.log.pauses import Pauses
from journal.proposals.transaction_ids import AHEAD_US_MAX, TransactionIds
from journal.raft.identity import Identities
from journal.raft.messages import EntryId, History
from journal.runtime.applier import Applier
from journal.runtime.core import Core
from journal.runtime.reads import Reads

logger = logging.getLogger(__name__)

COMPARE_SECONDS = 2.0
_NO_ENTRY = (0, 0)
_TOO_OLD = "the first has run from an old disk image, and no longer retains the events that would show otherwise"


class Histories:
    """Applies the rules of the module docstring for one replica."""

    def __init__(
        self, core: Core, applier: Applier, reads: Reads, identities: Identities, transaction_ids: TransactionIds
    ) -> None:
        self._lifetime = core.lifetime
        self._name = core.settings.name
        self._wall_us = core.environment.clock.wall_us
        self._log = core.log
        self._events = core.events
        self._pauses = Pauses(core.environment.disk, f"{core.settings.directory}/events", core.events)
        self._transport = core.transport
        self._consensus = core.consensus
        self._applier = applier
        self._reads = reads
        self._identities = identities
        self._transaction_ids = transaction_ids

        self._reported: dict[str, History] = {}
        """The last history of each peer that has been accepted."""
        self._applied_by = dict(core.settings.applied_by)
        """The latest entry that each member is known to have applied (rule 1).

        A fleet's host supplies what it knows at the start, because the first peers to connect may be old images too.
        That can include this member's own name.
        """
        self._differences: dict[str, str] = {}
        """A description for each peer that differs (rule 3)."""
        self._exposed_by = ""
        """The peer that has shown that this member has gone back (rule 2)."""
        self._has_begun = False
        """Whether `own` has recorded this start and begun the periodic comparisons."""

        # A member that cannot tell what its log has lost is as unreliable as an old image (rule 4).
        if core.log.loss is not None and not core.log.loss.is_exact:
            identities.begin_going_back()

    @property
    def applied(self) -> EntryId:
        """Return the last applied entry, or (0, 0) if the Raft log does not have it."""
        index, log = self._applier.index, self._log
        is_known = not self._applier.is_suspended and log.first_index <= index <= log.last_index
        return (log.term_of(index), index) if is_known else _NO_ENTRY

    def own(self, peer: str) -> History:
        """Return this member's history as it is sent to `peer`."""
        identities, log, term = self._identities, self._log, self._consensus.raftCurrentTerm

        # The first hello records this start, durably, before a peer can remember it. A single node never gets here.
        if not self._has_begun:
            self._has_begun = True
            identities.add_start(self._wall_us())
            self._lifetime.later(COMPARE_SECONDS, self._send)
            self._lifetime.soon(self._ask_if_caught_up)

        checksum, seen = self._checksum(log.last_index), identities.last_start_of(peer)
        events, last = self._events, self._consensus.last()
        lost = log.loss.last if log.loss is not None else _NO_ENTRY
        history = History(
            events.end, self.applied, last, checksum, term, identities.starts, seen, events.commit_ts, lost
        )
        history.is_sticky = self._consensus.is_sticky or self._consensus.abstains or identities.has_gone_back
        return history

    def _checksum(self, index: int) -> int | None:
        """Return the CRC of a retained entry, or None for the first, which may stand for a different one."""
        return zlib.crc32(self._log.entry(index)[0]) if index > self._log.first_index else None

    def _send(self) -> None:
        """Send this member's history to the accepted peers, and schedule the next round."""
        # A removed member is forgotten, because its name may be given to a new one.
        peers = self._transport.nodes
        self._reported = {name: each for name, each in self._reported.items() if name in peers}
        self._differences = {name: each for name, each in self._differences.items() if name in peers}

        for name in self._reported:
            self._transport.post(name, self.own(name))
        self._lifetime.later(COMPARE_SECONDS, self._send)

    # ---- differences ------------------------------------------------------------------------------------------------

    def compare(self, name: str, theirs: History) -> str:
        """Take note of a peer's history, and return how it differs from this member's, or "".

        Raises:
            OSError: This member's disk has failed, so the peer must not be accepted.
        """
        # The comparison reads both logs. If that fails, the node stops, and the connection must not go on meanwhile.
        try:
            found = self._find_difference(theirs)
        except NodeFatal as error:
            self._lifetime.fail(error)
            raise ConnectionAbortedError(str(error)) from error
        if found:
            difference = f"{self._name} and {name} have committed different transactions: {found}"
            self._record(name, difference)
            return difference

        # Rule 2. A strong read that succeeds later shows that this member has caught up.
        if self._identities.compare_starts(name, theirs.starts, theirs.seen):
            logger.warning("%s has seen a later state of this data directory: not voting until it has caught up", name)
            self._exposed_by = name
            self._lifetime.soon(self._ask_if_caught_up)

        # Rule 1. What a differing peer has applied belongs to another history, and does not count. A leader that lacks
        # an applied entry was elected by members that had forgotten it, and would overwrite it.
        self._reported[name] = theirs
        if name not in self._differences:
            self._applied_by[name] = max(theirs.applied, self._applied_by.get(name, _NO_ENTRY))
            if self._consensus.is_leader and self._ahead_of(self._consensus.last()):
                self._transport.run_before_next_tick(self._consensus.step_down)

            # The history answers the pre-vote's question, which saves a waking cluster a round trip.
            if not theirs.is_sticky:
                self._consensus.count_pre_vote(name, theirs.term, max(theirs.last, theirs.lost))
        return ""

    def on_history(self, name: str, theirs: History) -> None:
        """Compare again with a connected peer. It sends nothing unless it has accepted this member's history."""
        if self.compare(name, theirs):
            self._transport.disconnect(name)
        else:
            self._differences.pop(name, None)

    def _find_difference(self, theirs: History) -> str:
        """Return how a peer's history differs from this member's, or "".

        It checks only what this member can check. If the peer is ahead, the peer checks the rest.
        """
        log = self._log

        # Equal positions have equal hashes. `contains` gives None if this log does not have the peer's position.
        with suppress(DamagedHistory):  # the members compare again every few seconds, and so after the repair
            if self._events.contains(theirs.end) is False:
                return f"their hashes differ at position {theirs.end.position}"

        # The hash at the peer's position has been removed. That leaves commit timestamps: the peer's last one must be
        # among those of the removed events. A member that has run from an old image cannot rely on that.
        if theirs.end.position < self._events.first_position - 1:
            if self._identities.has_forgotten(theirs.seen) or self._pauses.excludes(theirs.commit_ts):
                return _TOO_OLD
            if theirs.commit_ts > self._events.retained_after:
                return f"their commit timestamps differ at position {theirs.end.position}"

        # An applied entry is committed, so it has one term. If it has been compacted here, its term at least cannot
        # exceed that of a later entry.
        term, index = theirs.applied
        own_term, own_index = self.applied
        if 0 < index <= own_index:
            has_two_terms = log.term_of(index) != term if index >= log.first_index else term > own_term
            if has_two_terms:
                return f"Raft entry {index} has two terms"

        # An index and a term name one entry, unless forgotten votes have given that term two leaders.
        term, index = theirs.last
        is_shared = log.first_index < index <= log.last_index and log.term_of(index) == term
        if is_shared and theirs.last_checksum not in (None, self._checksum(index)):
            return f"term {term} has two versions of Raft entry {index}"
        return ""

    async def prepare_removal(self, through_ts: int) -> None:
        """Remember the pauses among the events up to `through_ts` (µs) that some peer is not known to have."""
        # A peer that has not reported, or that differs, may have none of the events.
        reached = {name: each.commit_ts for name, each in self._reported.items() if name not in self._differences}
        shared_ts = min((reached.get(peer.name, 0) for peer in self._transport.peers), default=through_ts)
        try:
            await self._pauses.remember(shared_ts, through_ts)
        except (OSError, DamagedHistory) as error:  # the removal may be what ends either condition
            logger.warning("could not record the commit times of the events that are being removed: %s", error)

    def on_difference(self, name: str, difference: str) -> None:
        """Handle a difference that the peer `name` has found."""
        self._record(name, difference)
        if difference.endswith(_TOO_OLD):  # no other peer can tell, and its base snapshot would replace these files
            self._lifetime.fail(HistoryDiffers(difference))

    def _record(self, name: str, difference: str) -> None:
        """Remember that a peer differs, and stop the node if the voters that agree with it cannot form a majority."""
        if name not in self._differences:
            logger.error("%s. %s", difference, HistoryDiffers.next_step)
        self._differences[name] = difference
        self._applied_by.pop(name, None)
        if name == self._exposed_by:  # it is too late to wait for that peer's commits
            self._identities.end_going_back()

        voters = self._consensus.voters
        if 2 * len(voters & self._differences.keys()) >= len(voters):
            self._lifetime.soon(lambda: self._lifetime.fail(HistoryDiffers(difference)))  # the peer gets its reply

    def differs(self, name: str) -> bool:
        """Check whether a peer differed from this member when they last compared."""
        return name in self._differences

    # ---- votes ------------------------------------------------------------------------------------------------------

    def may_elect(self, term: int, last: EntryId) -> bool:
        """Check whether this member may vote in `term` for a candidate, possibly itself, whose log ends with `last`."""
        # Rules 1 and 4 bind every member. The rest is the exception of rule 2.
        if self._ahead_of(last) or self._lacks_lost_entries(last):
            return False
        if not self._identities.has_gone_back:
            return True

        # Whatever this member has acknowledged or voted for, another voter knows of it. So all of them must be
        # connected, none may have more than the candidate, and none may have reached the term.
        others = self._consensus.voters - self._differences.keys() - {self._name}
        for name in others:
            theirs = self._reported.get(name)
            if theirs is None or not self._transport.identity_of(name):
                return False
            if max(theirs.last, theirs.lost) > last or theirs.term >= term:
                return False
        return True

    def _lacks_lost_entries(self, last: EntryId) -> bool:
        """Check whether a log that ends with `last` is behind what this member had before its log was damaged."""
        loss = self._log.loss
        _, last_index = last
        return loss is not None and (last < loss.last or last_index < loss.applied_index)

    def _ahead_of(self, last: EntryId) -> list[str]:
        """Return the members that have applied an entry which a log that ends with `last` cannot have."""
        last_term, last_index = last
        return [name for name, (term, index) in self._applied_by.items() if term > last_term or index > last_index]

    @property
    def waiting_for(self) -> str:
        """Return what keeps this member from being elected, or ""."""
        # These are rules 4, 2 and 1, as `may_elect` applies them to this member's own log.
        if self._lacks_lost_entries(self._consensus.last()):
            return "a member that has the entries which its damaged Raft log has lost"
        if self._identities.has_gone_back:
            cause = "its data directory is an old copy" if self._log.loss is None else "its Raft log was damaged"
            return f"a leader or all other members, because {cause}"
        names = self._ahead_of(self._consensus.last())
        return f"the transactions that {names[0]} has applied" if names else ""

    def _ask_if_caught_up(self) -> None:
        """Repeat a strong read until one succeeds, if this member's votes are restricted.

        The member has then applied everything that was committed, including whatever it had forgotten or lost.
        """

        def answered(refusal: Verdict | None) -> None:
            self._lifetime.soon(self._on_caught_up if refusal is None else self._ask_if_caught_up)

        if self._identities.has_gone_back or self._log.loss is not None:
            self._reads.barrier(answered, for_client=False)

    def _on_caught_up(self) -> None:
        """Durably lift the restrictions on this member's votes (rules 2 and 4)."""
        if self._identities.has_gone_back:
            self._skip_used_ids()
        self._log.end_loss()
        self._identities.end_going_back()

    def _skip_used_ids(self) -> None:
        """Replace the old copy's mark of transaction ids. A reused id would get another transaction's verdict."""
        events, txids = self._events, list[int]()
        events.write_behind()  # The events that have just been applied are the ones that matter.
        with suppress(DamagedHistory):  # The repair takes longer than ids stay ahead of the clock.
            txids += (txid for _, txid in events.transaction_ids(events.commit_ts - AHEAD_US_MAX, events.commit_ts))
        self._transaction_ids.skip_used(txids, events.commit_ts)
