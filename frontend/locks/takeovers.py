"""How an advisory lock stays exclusive while two nodes have no link.

The commit of a row lock's holder conflicts with that of a second holder. An advisory lock protects other things, and
may outlast many transactions, so the journal is told when one changes hands without its tokens:

    a node that may be running has no link ──▶ each grant commits a takeover, which lists the lock's ID
    any other node applies that event ──▶ it terminates the sessions that hold the lock
    their commits in flight depend on the ID ──▶ the journal rejects them

A node that is cut off from the journal applies nothing, so it terminates its holders after `CUT_OFF_SECONDS`. The
others wait for longer before they take its locks (`frontend.locks.peers.LOST_SECONDS`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from hashlib import blake2b

from frontend.locks.frontier import View
from frontend.locks.modes import EXCLUSIVE, SHARE
from journal.event import FIRST_ORDERED_ID, Event, Proposal, Verdict

CUT_OFF_SECONDS = 6.0

_FIRST_ID = 1 << 32  # above all OIDs
_ANY_TAKEOVER = _FIRST_ID
_NOT_YET = 1 << 63

logger = logging.getLogger(__name__)


class Holding:
    """One session's hold on an advisory lock.

    Attributes:
        identifier: The dependency of the session's commits.
        version: The commit timestamp (µs) after which a takeover concerns this hold.
        on_lost: Called when the lock has been taken over. It runs inside `apply`, so it must only schedule work.
        is_lost: Whether that has happened. The session must then propose nothing: the journal checks only the
            changes after a snapshot, and the session's next one includes the takeover.
    """

    __slots__ = ("identifier", "is_lost", "on_lost", "version")

    def __init__(self, identifier: int, version: int, on_lost: Callable[[], object]) -> None:
        self.identifier = identifier
        self.version = version
        self.on_lost = on_lost
        self.is_lost = False


class Takeovers:
    """The advisory locks that this node's sessions hold.

    Args:
        propose: Submits a proposal, and passes the verdict to a callback.
        on_takeover: Called when another node has taken over any lock.

    Attributes:
        is_needed: Checks whether a node that may be running has no link to this one.
    """

    def __init__(
        self,
        view: View,
        propose: Callable[[Proposal, Callable[[Verdict], None]], None],
        next_txid: Callable[[], int],
        monotonic: Callable[[], float],
        on_takeover: Callable[[], object],
    ) -> None:
        self.is_needed: Callable[[], bool] = lambda: False
        self._view = view
        self._propose = propose
        self._next_txid = next_txid
        self._monotonic = monotonic
        self._on_takeover = on_takeover
        self._holdings: dict[int, dict[Holding, None]] = {}  # by identifier
        self._proposed: dict[int, Holding] = {}  # by the transaction ID of this node's takeover
        self._quorum_at = monotonic()
        view.schema_observers.append(self._observe)

    def add(self, key: int, mode: int, on_lost: Callable[[], object]) -> Holding:
        """Record a lock that has just been granted. If a takeover `is_needed`, the caller must `take_over` next."""
        holding = Holding(_identifier(key, mode), self._view.snapshot, on_lost)
        self._holdings.setdefault(holding.identifier, {})[holding] = None
        return holding

    def remove(self, holding: Holding) -> None:
        """Forget a lock that has been released."""
        holdings = self._holdings.get(holding.identifier, {})
        if holdings.pop(holding, False) is None and not holdings:
            del self._holdings[holding.identifier]

    def take_over(self, holding: Holding, key: int, mode: int, done: Callable[[Verdict], None]) -> None:
        """Take a lock from the conflicting holders at all other nodes. It is valid only if the verdict says so."""
        losing = [_identifier(key, each) for each in ((EXCLUSIVE,) if mode == SHARE else (SHARE, EXCLUSIVE))]
        txid, holding.version = self._next_txid(), _NOT_YET
        self._proposed[txid] = holding

        def decided(verdict: Verdict) -> None:
            del self._proposed[txid]
            if holding.version == _NOT_YET and verdict.committed:  # The view was replaced, and has skipped the event.
                holding.version = verdict.commit_ts
            done(verdict)

        self._propose(Proposal(txid, self._view.snapshot, catalog_changes=[_ANY_TAKEOVER, *losing]), decided)

    def maintain(self, *, has_quorum: bool) -> None:
        """Terminate all holders if this node has been cut off for `CUT_OFF_SECONDS`. Call this once a second."""
        now = self._monotonic()
        if has_quorum:
            self._quorum_at = now
        elif self._holdings and now - self._quorum_at > CUT_OFF_SECONDS:
            logger.warning("no quorum for %g s: terminating the sessions that hold advisory locks", CUT_OFF_SECONDS)
            for holding in [each for holdings in self._holdings.values() for each in holdings]:
                self._lose(holding)

    def _lose(self, holding: Holding) -> None:
        self.remove(holding)
        holding.is_lost = True
        holding.on_lost()

    def _observe(self, event: Event) -> None:
        if event.catalog_changes[:1] != [_ANY_TAKEOVER]:
            return
        losers = [each for identifier in event.catalog_changes for each in self._holdings.get(identifier, ())]

        # This node's table has excluded its other sessions, so these are the taker's own locks.
        if (taker := self._proposed.get(event.txid)) is not None:
            for holding in (taker, *losers):
                holding.version = event.commit_ts
            return

        for holding in losers:
            if holding.version < event.commit_ts:
                self._lose(holding)
        self._on_takeover()


def _identifier(key: int, mode: int) -> int:
    """Hash a lock to an ID that no OID has, and almost certainly no transaction."""
    digest = blake2b(b"%d %d" % (key, mode), digest_size=8).digest()
    return _FIRST_ID + 1 + int.from_bytes(digest) % (FIRST_ORDERED_ID - _FIRST_ID - 1)
