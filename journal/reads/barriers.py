"""Read barriers for strong reads (the `local` and `index` paths): wait until the node has applied enough.

    read barrier ─▶ collect ─▶ one ReadIndex request to the leader ─▶ its index ─▶ applied locally ─▶ callback
                       └─ reads that arrive within a millisecond of the last request join the next one

A response is valid only for the reads that were batched into its request or an earlier one. Requests are pipelined, so
a read takes one round trip plus at most a millisecond, and does not wait for the rest of another read's round trip
first.

The leader responds once it is certain that it is still the leader: immediately if it holds the lease, otherwise when a
majority has acknowledged a heartbeat sent after the request arrived (Raft §8, ReadIndex). A new leader also waits until
it knows what its predecessors have committed (`Consensus.knows_commits`). The returned index covers every
commit that may have been acknowledged to a client: `Consensus.read_index`. The holder of a read lease answers in the
same way, for itself and the other members of its region (`journal.runtime.leases`).

Requests are idempotent and may be retried. A wait is rejected (57P03) after `read_timeout_seconds`, so a minority
partition fails closed. A node that remains in contact with the quorum is only busy, as during a bulk load, and its
reads wait longer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from journal.environment import WallClock
from journal.event import Outcome, Verdict
from journal.invariants import Check, checked_by
from journal.raft.consensus import Consensus
from journal.raft.forwarding import Post
from journal.raft.messages import ReadAnswer, ReadRequest
from journal.raft.timeouts import ROUND_TRIPS
from journal.reads.in_flight import Accept, Entry
from journal.reads.in_flight import ReadCallback as ReadCallback

WAITERS_MAX = 100_000
UNCONFIRMED_MAX = 10_000
OUTSTANDING_MAX = 64
"""Maximum number of ReadIndex requests that this node has in flight."""
SPACING_SECONDS = 0.001
"""Minimum interval between pipelined requests, even if the round trip to the leader is shorter."""
BUSY_ANSWER_SECONDS, BUSY_APPLY_SECONDS = 2.0, 30.0
"""How much longer a read on a busy node waits for the leader's response, and for the entries that it names."""


class _Waiter(NamedTuple):
    deadline: float
    callback: ReadCallback
    accept: Accept | None


class _Asked(NamedTuple):
    """A read that waits for the response to request `number`, or to a later request."""

    number: int
    waiter: _Waiter


class _UnconfirmedRequest(NamedTuple):
    """A ReadIndex request that waits on the leader until a majority has confirmed the leadership."""

    asked: float
    deadline: float
    answer: Callable[[int, str], None]


class ReadBarriers:
    """Both sides of the ReadIndex protocol: the reading node's and the leader's.

    Args:
        leased_index: Returns the index that a reader must have applied, or 0 if this node has no lease.
        in_flight: Takes the term and index of an unapplied entry, and returns it if a reader can wait for it by key.
        nearby_holder: Returns a member to ask instead of the leader, or None.
        has_applied: Checks whether this node has applied the entry (term, index), or one that has replaced it.
        is_catching_up: Checks whether this node is copying events from a peer, which can take hours.
        wake: Schedules a driver iteration.
        timeout_seconds: Time after which a waiting read is rejected. It is extended like the election timeout.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: WallClock,
        consensus: Consensus,
        post: Post,
        *,
        leased_index: Callable[[], int],
        in_flight: Callable[[int, int], Entry | None],
        nearby_holder: Callable[[], str | None],
        has_applied: Callable[[int, int], bool],
        is_catching_up: Callable[[], bool],
        wake: Callable[[], None],
        timeout_seconds: float,
    ) -> None:
        self._loop = loop
        self._clock = clock
        self._consensus = consensus
        self._post = post
        self._leased_index = leased_index
        self._in_flight = in_flight
        self._nearby_holder = nearby_holder
        self._has_applied = has_applied
        self._is_catching_up = is_catching_up
        self._wake = wake
        self._timeout = timeout_seconds

        # A read passes through `_collecting` (no request yet), `_asked` (no response yet) and `_waiting` (not applied).
        self._collecting: list[_Waiter] = []
        self._for_clients = False  # Whether the leader should send this node its commit index promptly.
        self._asked: list[_Asked] = []
        self._asked_at = 0.0
        self._outstanding: set[int] = set()
        # Start at the clock, so that a response meant for an earlier process of this node cannot match a new request.
        self._number = clock.wall_us()
        self._asks: asyncio.TimerHandle | None = None  # for `_ask_collected`
        self._waiting: list[tuple[int, int, list[_Waiter]]] = []  # with the term and index that they wait for

        # The leader's side.
        self._unconfirmed: list[_UnconfirmedRequest] = []

    @property
    def busy(self) -> bool:
        """Return whether any local read or ReadIndex request is waiting."""
        return bool(self._collecting or self._asked or self._waiting or self._unconfirmed)

    def request(self, callback: ReadCallback, *, for_client: bool = True, accept: Accept | None = None) -> None:
        """Call `callback(None)` once this node has applied every commit that may have been acknowledged so far.

        The callback may run within this call. It receives a rejection verdict instead if too many reads are waiting or
        the wait times out.

        Args:
            for_client: False if the caller only checks whether strong reads are possible.
            accept: Lets the barrier complete while commits are in flight.
        """
        # With a lease of either kind, this node knows the index without asking.
        index = self._leased_index()
        if index:
            term = self._consensus.raftCurrentTerm
            if self._has_applied(term, index):
                callback(None)
            else:
                self._wait_for(term, index, [self._waiter(callback, accept)])
            return

        # The read waits for the next request. The answer to one that has left may miss a commit acknowledged since.
        if len(self._collecting) >= WAITERS_MAX:
            callback(Verdict(Outcome.OVERLOADED, reason=f"{WAITERS_MAX} reads are waiting for the leader"))
            return
        self._collecting.append(self._waiter(callback, accept))
        self._for_clients |= for_client
        self._ask_when_due()

    # ---- reader side ------------------------------------------------------------------------------------------------

    def on_response(self, answer: ReadAnswer) -> None:
        """Handle the leader's response to a ReadIndex request."""
        # Earlier requests are no longer awaited, because this response, or its retry, covers their reads.
        number = answer.number
        self._outstanding = {each for each in self._outstanding if each > number}
        if answer.refused:
            return  # the next timer tick retries, possibly with another leader

        # A late response is still valid for the reads that were requested up to its number.
        known = [asked.waiter for asked in self._asked if asked.number <= number]
        self._asked = [asked for asked in self._asked if asked.number > number]
        self._wait_for(answer.term, answer.index, known)

        # Reads may have been held back by `OUTSTANDING_MAX`.
        if self._collecting:
            self._ask_when_due()
        elif not self._asked:
            self._for_clients = False

    def on_lease(self) -> None:
        """Give the reads that wait for a response the index of this node's lease, if it has got one since."""
        if (self._collecting or self._asked) and (index := self._leased_index()):
            waiters = [asked.waiter for asked in self._asked] + self._collecting
            self._collecting, self._asked = [], []
            self._wait_for(self._consensus.raftCurrentTerm, index, waiters)

    def _check_progressed(self) -> Check:
        yield
        assert not any(self._has_applied(term, index) for term, index, _ in self._waiting), (
            "no read waits for an applied entry"
        )

    @checked_by(_check_progressed)
    def progressed(self) -> None:
        """Release the reads whose index has now been applied."""
        if not self._waiting:
            return

        # `_wait_for` puts back those that must wait longer.
        waiting, self._waiting = self._waiting, []
        for term, index, waiters in waiting:
            self._wait_for(term, index, waiters)

    def on_timer(self) -> None:
        """Reject the reads that have timed out, and resend requests that got no response."""
        if not self.busy:
            return
        now = self._loop.time()
        self._expire_reads(now)

        for question in self._unconfirmed:
            if question.deadline <= now:
                question.answer(0, "the leader could not confirm its leadership with a quorum")
        self._unconfirmed = [question for question in self._unconfirmed if question.deadline > now]

        # Requests can be refused or lost. A quarter of the timeout, plus a round trip between regions, leaves time for
        # several attempts. They go to the leader, because a holder may be what has failed.
        is_late = now - self._asked_at > self._timeout / 4 + self._consensus.timing.extension / ROUND_TRIPS
        if (self._collecting or self._asked) and (not self._outstanding or is_late):
            self._outstanding.clear()  # assume that they were lost
            self._ask(of_leader=True)
        self.check()

    def _expire_reads(self, now: float) -> None:
        """Reject this node's reads whose deadline has passed, later if the node is only busy and not cut off."""
        consensus = self._consensus
        leader = consensus.leader_name or "not known"
        refused = Verdict(Outcome.NOT_LEADER, reason=f"strong reads cannot be confirmed (the leader is {leader})")

        # A leader without a quorum steps down, and a leader that has been silent for so long would have been replaced.
        is_following = (
            consensus.leader_name and consensus.silence_seconds < self._timeout + consensus.timing.election_max
        )

        # A leader that has failed during a pause is replaced only now, and the first reads wait for that.
        is_busy = (consensus.is_leader or is_following or consensus.has_just_resumed) and not self._is_catching_up()

        # Reads that wait for an index. Those with a deadline up to `due` have expired.
        due = now - BUSY_ANSWER_SECONDS if is_busy else now
        self._collecting = self._expire(self._collecting, due, refused)
        if self._asked:
            self._expire([asked.waiter for asked in self._asked], due, refused)
            self._asked = [asked for asked in self._asked if asked.waiter.deadline > due]

        # Reads that wait for entries, which can take long behind a large transaction.
        if is_busy:
            due = now - BUSY_APPLY_SECONDS
        elif consensus.holders or consensus.announced:
            # When a holder fails, the entries that it lacks are applied only after its lease has expired.
            due = now - consensus.timing.election_max
        waiting, self._waiting = self._waiting, []
        for term, index, waiters in waiting:
            remaining = self._expire(waiters, due, refused)
            if remaining:
                self._waiting.append((term, index, remaining))

    def stop(self, reason: str) -> None:
        """Reject all waiting reads with `reason`."""
        if self._asks is not None:
            self._asks.cancel()
            self._asks = None

        # The peers' unconfirmed requests are just dropped. Their senders repeat them.
        refused = Verdict(Outcome.NOT_LEADER, reason=reason)
        waiters = (
            self._collecting
            + [asked.waiter for asked in self._asked]
            + [waiter for _, _, each in self._waiting for waiter in each]
        )
        self._collecting, self._asked, self._waiting, self._unconfirmed = [], [], [], []
        for waiter in waiters:
            self._loop.call_soon(waiter.callback, refused)

    def _ask_when_due(self) -> None:
        """Send a request for the collected reads, now or after a delay.

        It is sent now if none is in flight, otherwise `SPACING_SECONDS` after the last one. If `OUTSTANDING_MAX`
        requests are in flight, it waits for a response.
        """
        if len(self._outstanding) >= OUTSTANDING_MAX or self._asks is not None:
            return

        # A lone read is not delayed. Under load, the spacing lets many reads share a request.
        wait = self._asked_at + SPACING_SECONDS - self._loop.time() if self._outstanding else 0.0
        if wait <= 0:
            self._ask()
        else:
            self._asks = self._loop.call_later(wait, self._ask_collected)

    def _ask_collected(self) -> None:
        """Send the request that `_ask_when_due` has delayed, unless a retry has taken its reads meanwhile."""
        self._asks = None
        if self._collecting and len(self._outstanding) < OUTSTANDING_MAX:
            self._ask()

    def _check_ask(self, *, of_leader: bool = False) -> Check:
        assert len(self._outstanding) < OUTSTANDING_MAX
        number_before, collected = self._number, {id(waiter) for waiter in self._collecting}
        yield
        numbers = [number for number, waiter in self._asked if id(waiter) in collected]
        assert all(number > number_before for number in numbers), "a read's request leaves after the read began"
        assert len(numbers) + len(self._collecting) == len(collected), "each read is in exactly one list"

    @checked_by(_check_ask)
    def _ask(self, *, of_leader: bool = False) -> None:
        """Send a request for all collected reads: to a holder in this region if possible, and else to the leader."""
        self._number += 1
        self._asked_at = self._loop.time()
        consensus = self._consensus
        number = self._number

        # The request of a read that has used a quarter of its time may have gone to a holder that has failed.
        is_slow = self._asked and self._asked[0].waiter.deadline - self._asked_at < 0.75 * self._timeout_seconds
        holder = None if of_leader or is_slow else self._nearby_holder()
        name = holder or consensus.leader_name

        # A leader without its lease answers its own request, once a majority has confirmed it. If no request can be
        # sent, the reads stay collected, and the timer tries again.
        if consensus.is_leader:
            self._confirm_leadership(lambda index, refused: self.on_response(self._answer(number, index, refused)))
        elif name is None or not self._post(name, ReadRequest(number, self._for_clients)):
            return

        self._outstanding.add(number)
        self._asked += [_Asked(number, waiter) for waiter in self._collecting]
        self._collecting = []

    def _wait_for(self, term: int, index: int, waiters: list[_Waiter]) -> None:
        """Release reads that must see the entry (term, index), or keep them until `progressed` finds it applied."""
        if self._has_applied(term, index):
            self._release(waiters)
            return

        # A reader with `accept` can start now, and wait only if it meets a key that an unapplied entry writes.
        entry = self._in_flight(term, index) if any(waiter.accept for waiter in waiters) else None
        if entry is not None:
            for waiter in waiters:
                if waiter.accept is not None:
                    waiter.accept(entry)
                    self._loop.call_soon(waiter.callback, None)
            waiters = [waiter for waiter in waiters if waiter.accept is None]
        if waiters:
            self._waiting.append((term, index, waiters))

    def _release(self, waiters: list[_Waiter]) -> None:
        """Let reads proceed, in callbacks of their own, so that no statement runs inside the applier."""
        for waiter in waiters:
            self._loop.call_soon(waiter.callback, None)

    @property
    def _timeout_seconds(self) -> float:
        """Return how long a read may wait, which is longer between distant regions."""
        return self._timeout + 2 * self._consensus.timing.extension

    def _waiter(self, callback: ReadCallback, accept: Accept | None) -> _Waiter:
        return _Waiter(self._loop.time() + self._timeout_seconds, callback, accept)

    def _expire(self, waiters: list[_Waiter], now: float, refused: Verdict) -> list[_Waiter]:
        """Reject the waiters whose deadline is at or before `now`, and return the others."""
        if not waiters or (len(waiters) == 1 and waiters[0].deadline > now):  # The usual cases need no new list.
            return waiters
        for waiter in waiters:
            if waiter.deadline <= now:
                self._loop.call_soon(waiter.callback, refused)
        return [waiter for waiter in waiters if waiter.deadline > now]

    # ---- leader side ------------------------------------------------------------------------------------------------

    def on_request(self, name: str, request: ReadRequest) -> None:
        """Handle a ReadIndex request from the peer `name`."""

        def answer(index: int, refused: str) -> None:
            self._post(name, self._answer(request.number, index, refused))

        # A lease, also a follower's read lease, allows an immediate answer. Only a leader can do without one.
        index = self._leased_index()
        if index:
            answer(index, "")
        elif not self._consensus.is_leader:
            answer(0, "this node is not the leader")
        elif len(self._unconfirmed) >= UNCONFIRMED_MAX:
            answer(0, "too many reads are waiting")
        else:
            self._confirm_leadership(answer)

    def check(self) -> None:
        """Respond to the waiting ReadIndex requests that can now be confirmed or must be rejected.

        The driver calls this once per iteration.
        """
        if self._waiting and self._consensus.announced:
            self.progressed()  # An entry can arrive after the response that names it.
        if self._collecting and self._consensus.is_leader:
            self.on_lease()  # These reads have waited for the election.
        if not self._unconfirmed:
            return

        questions = self._unconfirmed
        if not self._consensus.is_leader:
            self._unconfirmed = []
            for question in questions:
                question.answer(0, "this node is no longer the leader")
        elif self._consensus.knows_commits:
            # A majority has acknowledged a heartbeat sent at `confirmed`, so no other leader existed when the requests
            # up to that time arrived.
            confirmed = self._consensus.confirmed_since()
            self._unconfirmed = [question for question in questions if question.asked > confirmed]
            target = self._consensus.read_index
            for question in questions:
                if question.asked <= confirmed:
                    question.answer(target, "")

    def _check_answer(self, number: int, index: int, refused: str) -> Check:
        consensus = self._consensus
        assert bool(index) != bool(refused), "an answer has either an index or a reason"
        if index and consensus.is_leader:
            assert consensus.knows_commits, "a leader answers only when it knows what is committed"
            assert index >= consensus.committed_index, "the answer covers every commit"
        yield

    @checked_by(_check_answer)
    def _answer(self, number: int, index: int, refused: str) -> ReadAnswer:
        return ReadAnswer(number, index, refused, self._consensus.raftCurrentTerm)

    def _confirm_leadership(self, answer: Callable[[int, str], None]) -> None:
        """Send heartbeats now, and keep the request until `check` finds that a majority has acknowledged them."""
        assert self._consensus.is_leader
        deadline = self._loop.time() + self._timeout_seconds
        self._unconfirmed.append(_UnconfirmedRequest(self._clock.monotonic(), deadline, answer))
        self._consensus.replication.send_heartbeats()
        self._wake()
