"""Gets the fragments of one large transaction from a member into the log, whichever member leads.

    enqueue_fragment ─▶ unconfirmed ─▶ applied on this member: forgotten
                           └─ new route, or a refusal for lack of a leader ─▶ sent again, in order

Members ignore a fragment that is not the next of its transaction (`journal.adjudication.staging`), so repeating one is
harmless. The proposal is sent only when all fragments are in the log, and is then valid under any leader.
A gateway follows the same rules in `journal.remote.commits`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from journal.event import Fragment, Outcome, Proposal, Verdict
from journal.proposals.pending import Callback
from journal.raft.forwarding import REFUSALS
from journal.runtime.core import Core

UNCONFIRMED_MAX = 32
"""The sender waits while it has this many fragments that this member has not applied."""
_POLL_SECONDS = 0.005
_RETRY_SECONDS = 0.05

_NO_LEADER = Verdict(Outcome.NOT_LEADER, reason="no leader has accepted the rows of the transaction")


class Steps(Protocol):
    """The methods of `journal.runtime.proposer.Proposer` that a sender combines. None of them repeats anything."""

    def route(self) -> object: ...
    async def enqueue_fragment(self, fragment: Fragment, refused: Callback) -> Verdict | None: ...
    def has_staged(self, txid: int, fragments_count: int) -> bool: ...
    async def renewed(self, header: Proposal) -> int: ...
    async def submit(self, proposal: Proposal) -> Verdict: ...
    def abandon(self, txid: int) -> None: ...


class FragmentSender:
    """Implements `journal.proposals.large_transaction.Orderer` on a member.

    The transaction fails with NOT_LEADER if fragments keep getting lost for `unknown_after_seconds`.
    """

    def __init__(self, core: Core, proposer: Steps, txid: int) -> None:
        self._lifetime = core.lifetime
        self._settings = core.settings
        self._machine = core.machine
        self._consensus = core.consensus
        self._proposer = proposer
        self._txid = txid
        self.entry_bytes_max = core.settings.entry_bytes_max
        self.now_us = core.clock.now_us
        self.has_staged = proposer.has_staged

        # `_unconfirmed` holds consecutive fragments, from the number `_confirmed_count` on.
        self._unconfirmed: deque[Fragment] = deque()
        self._confirmed_count = 0
        self._confirmed_at = 0.0
        self._is_watching = self._is_repeating = self._is_abandoned = False

        # The present attempt, and the end of the transaction.
        self._route = proposer.route()
        self._is_refused = False
        self._lost_since: float | None = None
        self._refusal: Verdict | None = None
        self._refused: Callback = lambda verdict: None

    async def enqueue_fragment(self, fragment: Fragment, refused: Callback) -> Verdict | None:
        """Wait for room, and send a fragment. Return why the transaction has failed, or None.

        `refused` receives the reason for a later failure.
        """
        self._refused = refused
        await self._wait_while(lambda: len(self._unconfirmed) >= UNCONFIRMED_MAX or self._lost_since is not None)
        if self._refusal is not None:
            return self._refusal

        if not self._unconfirmed:  # Nothing can have been lost, so any route will do.
            self._route, self._is_refused = self._proposer.route(), False
            self._confirmed_at = self._lifetime.loop.time()
        self._unconfirmed.append(fragment)
        await self._send(fragment)
        if not self._is_watching and self._refusal is None:
            self._is_watching = True
            self._lifetime.spawn(self._watch())
        return self._refusal

    async def renewed(self, header: Proposal) -> int:
        """Wait until all fragments are in the log, and return the newest snapshot that gives the same verdict."""
        await self._wait_while(lambda: bool(self._unconfirmed) or self._is_repeating)
        return header.snapshot if self._refusal else await self._proposer.renewed(header)

    async def submit(self, proposal: Proposal) -> Verdict:
        """Submit the transaction's proposal, again if its leader is lost first, and return its verdict."""
        assert self._refusal or not self._unconfirmed, "the fragments precede the proposal"
        lifetime, verdict = self._lifetime, self._refusal
        deadline = lifetime.loop.time() + self._settings.unknown_after_seconds
        while verdict is None:
            verdict = await self._proposer.submit(proposal)
            is_serving = lifetime.running and not lifetime.draining
            if verdict.outcome is Outcome.NOT_LEADER and is_serving and lifetime.loop.time() < deadline:
                verdict = None
                await asyncio.sleep(_RETRY_SECONDS)

        # A proposal in the log drops its fragments, whatever the verdict. A refused one has never got there.
        if proposal.fragments and verdict.outcome in REFUSALS:
            self.abandon(self._txid)
        return verdict

    def abandon(self, txid: int) -> None:
        """Stop sending, and ask all members to discard the fragments."""
        self._refusal = self._refusal or _NO_LEADER
        self._unconfirmed.clear()
        self._is_abandoned = True
        self._proposer.abandon(txid)

    async def _wait_while(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition has ended or the transaction has failed. `_watch` sees to one or the other."""
        self._confirm()
        while self._refusal is None and condition():
            if not self._lifetime.running:
                self._fail(Verdict(Outcome.NOT_LEADER, reason="this node is stopping"))
                return
            await asyncio.sleep(_POLL_SECONDS)
            self._confirm()

    def _applied_count(self) -> int:
        staged = self._machine.staging.get(self._txid)
        return staged.fragments_count if staged is not None else 0

    def _confirm(self) -> None:
        """Forget the fragments that this member has applied."""
        applied_count = self._applied_count()
        while self._unconfirmed and self._confirmed_count < applied_count:
            self._unconfirmed.popleft()
            self._confirmed_count += 1
            self._confirmed_at, self._lost_since = self._lifetime.loop.time(), None

    async def _watch(self) -> None:
        """Repeat lost fragments until all are confirmed or the transaction has failed."""
        settings = self._settings
        silence_seconds_max = max(settings.window_us / 1e6, settings.unknown_after_seconds)
        while self._unconfirmed and self._refusal is None and self._lifetime.running:
            now = self._lifetime.loop.time()
            if self._may_have_lost():
                self._lost_since = now if self._lost_since is None else self._lost_since
                if now - self._lost_since > settings.unknown_after_seconds:
                    self._fail(_NO_LEADER)
                else:
                    await self._repeat()
            elif now - self._confirmed_at > silence_seconds_max:  # The earlier fragments have expired by now.
                self._fail(_NO_LEADER)
            await asyncio.sleep(_POLL_SECONDS)
            self._confirm()
        self._is_watching = False

    def _may_have_lost(self) -> bool:
        """Check whether the fragments of the present attempt may never be applied."""
        has_shrunk = self._applied_count() < self._confirmed_count  # They have expired, or are being replayed.
        has_route = self._consensus.leader_name is not None and self._route == self._proposer.route()
        return self._is_refused or has_shrunk or not has_route

    async def _repeat(self) -> None:
        """Begin a new attempt with all unconfirmed fragments. The pause lets the refusals of the last one arrive."""
        await asyncio.sleep(_RETRY_SECONDS)
        self._route, self._is_refused = self._proposer.route(), False
        number = 0
        while self._refusal is None and not self._may_have_lost():
            self._confirm()
            number = max(number, self._confirmed_count)
            if number - self._confirmed_count == len(self._unconfirmed):
                return

            # A copy that followed the proposal or the abandonment would stay staged until it expires.
            self._is_repeating = True
            await self._send(self._unconfirmed[number - self._confirmed_count])
            self._is_repeating = False
            if self._is_abandoned:
                self._proposer.abandon(self._txid)
            number += 1

    async def _send(self, fragment: Fragment) -> None:
        """Queue a fragment for the present leader."""
        if (refusal := await self._proposer.enqueue_fragment(fragment, self._on_refusal)) is not None:
            self._fail(refusal)

    def _on_refusal(self, verdict: Verdict) -> None:
        """Handle the news that a queued fragment will not be ordered, or may not be."""
        if verdict.outcome in (Outcome.NOT_LEADER, Outcome.UNKNOWN):
            self._is_refused = True
        elif self._unconfirmed:  # Otherwise only a superfluous copy has been refused.
            self._fail(verdict)

    def _fail(self, verdict: Verdict) -> None:
        """End the transaction. The first reason stays."""
        if self._refusal is None:
            self._refusal = verdict
            self._refused(verdict)
