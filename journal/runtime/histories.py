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

    def __init__(self, core: Core, applier: Applier, reads: Reads, identities: Identities) -> None:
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
        self._reported: dict[str, History] = {}
        self._applied_by = dict(core.settings.applied_by)
        self._differences: dict[str, str] = {}
        self._exposed_by = ""
        self._has_begun = False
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
        if not self._has_begun:  # a single node never gets here
            self._has_begun = True
            identities.add_start(self._wall_us())
            self._lifetime.later(COMPARE_SECONDS, self._send)
            self._lifetime.soon(self._ask_if_caught_up)
        checksum, seen = self._checksum(log.last_index), identities.last_start_of(peer)
        events, last = self._events, self._consensus.last()
        lost = log.loss.last if log.loss is not None else _NO_ENTRY
        return History(events.end, self.applied, last, checksum, term, identities.starts, seen, events.commit_ts, lost)

    def _checksum(self, index: int) -> int | None:
        """Return the CRC of a retained entry, or None for the first, which may stand for a different one."""
        return zlib.crc32(self._log.entry(index)[0]) if index > self._log.first_index else None

    def _send(self) -> None:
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
        try:
            found = self._find_difference(theirs)
        except NodeFatal as error:
            self._lifetime.fail(error)
            raise ConnectionAbortedError(str(error)) from error
        if found:
            difference = f"{self._name} and {name} have committed different transactions: {found}"
            self._record(name, difference)
            return difference
        if self._identities.compare_starts(name, theirs.starts, theirs.seen):
            logger.warning("%s has seen a later state of this data directory: not voting until it has caught up", name)
            self._exposed_by = name
            self._lifetime.soon(self._ask_if_caught_up)
        self._reported[name] = theirs
        if name not in self._differences:
            self._applied_by[name] = max(theirs.applied, self._applied_by.get(name, _NO_ENTRY))
            if self._consensus.is_leader and self._ahead_of(self._consensus.last()):
                self._transport.run_before_next_tick(self._consensus.step_down)
        return ""

    def on_history(self, name: str, theirs: History) -> None:
        """Compare again with a connected peer. It sends nothing unless it has accepted this member's history."""
        if self.compare(name, theirs):
            self._transport.disconnect(name)
        else:
            self._differences.pop(name, None)

    def _find_difference(self, theirs: History) -> str:
        """Check what this member can check. If the peer is ahead, it checks the rest."""
        log = self._log
        with suppress(DamagedHistory):  # the members compare again every few seconds, and so after the repair
            if self._events.contains(theirs.end) is False:
                return f"their hashes differ at position {theirs.end.position}"
        if theirs.end.position < self._events.first_position - 1:
            if self._identities.has_forgotten(theirs.seen) or self._pauses.excludes(theirs.commit_ts):
                return _TOO_OLD
            if theirs.commit_ts > self._events.retained_after:
                return f"their commit timestamps differ at position {theirs.end.position}"
        (term, index), (own_term, own_index) = theirs.applied, self.applied
        if 0 < index <= own_index and (log.term_of(index) != term if index >= log.first_index else term > own_term):
            return f"Raft entry {index} has two terms"
        term, index = theirs.last
        is_shared = log.first_index < index <= log.last_index and log.term_of(index) == term
        if is_shared and theirs.last_checksum not in (None, self._checksum(index)):
            return f"term {term} has two versions of Raft entry {index}"
        return ""

    async def prepare_removal(self, through_ts: int) -> None:
        """Remember the pauses among the events up to `through_ts` (µs) that some peer is not known to have."""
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
        if self._ahead_of(last) or self._lacks_lost_entries(last):
            return False
        if not self._identities.has_gone_back:
            return True
        # Whatever this member has acknowledged or voted for, another voter knows of it.
        others = self._consensus.voters - self._differences.keys() - {self._name}
        reported = [self._reported.get(name) if self._transport.identity_of(name) else None for name in others]
        return all(each is not None and max(each.last, each.lost) <= last and each.term < term for each in reported)

    def _lacks_lost_entries(self, last: EntryId) -> bool:
        """Check whether a log that ends with `last` is behind what this member had before its log was damaged."""
        loss = self._log.loss
        return loss is not None and (last < loss.last or last[1] < loss.applied_index)

    def _ahead_of(self, last: EntryId) -> list[str]:
        """Return the members that have applied an entry which a log that ends with `last` cannot have."""
        return [name for name, (term, index) in self._applied_by.items() if term > last[0] or index > last[1]]

    @property
    def waiting_for(self) -> str:
        """Return what keeps this member from being elected, or ""."""
        if self._lacks_lost_entries(self._consensus.last()):
            return "a member that has the entries which its damaged Raft log has lost"
        if self._identities.has_gone_back:
            cause = "its data directory is an old copy" if self._log.loss is None else "its Raft log was damaged"
            return f"a leader or all other members, because {cause}"
        names = self._ahead_of(self._consensus.last())
        return f"the transactions that {names[0]} has applied" if names else ""

    def _ask_if_caught_up(self) -> None:
        def answered(refusal: Verdict | None) -> None:
            self._lifetime.soon(self._on_caught_up if refusal is None else self._ask_if_caught_up)

        if self._identities.has_gone_back or self._log.loss is not None:
            self._reads.barrier(answered, for_client=False)

    def _on_caught_up(self) -> None:
        self._log.end_loss()
        self._identities.end_going_back()
