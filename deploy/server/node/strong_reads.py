"""Strong reads in a cluster: implements `frontend.evaluation.strong_reads.StrongReads` on the journal.

    local    this node holds the leader lease, so it knows what is committed and waits only to apply it
    index    ask the leader how far to read, with one request for all waiting reads (`Reads.barrier`)
    clock    wait until the closed timestamp has passed "now" on every clock (`Reads.wait_closed`)

The first two paths use the same call, because the replica knows when it can answer without a request. With fast commit
a lease is not sufficient (journal/DESIGN.md), and that call waits as long as necessary.

**The clock path.** Let e bound the error of every member's clock. A commit timestamp comes from the leader's clock,
which is at most e ahead of true time, and this node's clock is at most e behind. A read that waits until now + 2e is
closed therefore sees everything that was acknowledged before it began. A configured bound is taken as e. The kernel's
bound covers only this host, so the others are assumed to be within `ERROR_US_MAX`, above which a node does not rely on
its clock either. Bounds can be wrong, so members compare their clocks, and the clock path is used only while no
comparison contradicts them (`Reads.may_read_by_clock`).

The clock path also asks the leader and uses whichever confirmation arrives first, since either is sufficient. With
accurate clocks and a commit lead, the clock confirms the read before the request is even sent.

A stateless gateway asks its member, which answers by one of these paths (`RemoteReads`). A local gateway of a
single node asks only if it is behind its main process (`LocalGatewayReads`).
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Literal

from deploy.server.config import ConsensusSettings
from frontend.errors import SqlError
from frontend.evaluation.strong_reads import BarrierDone
from journal.environment import WallClock
from journal.event import Verdict
from journal.reads.barriers import ReadCallback
from journal.runtime.reads import Reads

if TYPE_CHECKING:
    from journal.remote.client import JournalClient
    from storage.view import StorageView

ERROR_US_MAX = 10_000
"""A clock whose error bound exceeds this is not used for reads."""

Path = Literal["local", "index", "clock"]


class ReplicaReads:
    """Makes sure that a read on a cluster member sees every commit acknowledged before it began.

    Implements `frontend.evaluation.strong_reads.StrongReads`.

    Args:
        reads: The replica's read interface.
        timeout_seconds: Timeout of a read on the clock path. The replica has its own timeout for the other paths.
    """

    def __init__(self, reads: Reads, clock: WallClock, settings: ConsensusSettings, timeout_seconds: float) -> None:
        self._reads = reads
        self._clock = clock
        self._preference = settings.read_path
        self._error_us = settings.clock_error_us if settings.clock_error_us >= 0 else None
        self._fast_commit = settings.fast_commit
        self._timeout = timeout_seconds

    @property
    def path(self) -> Path:
        """Return how a strongly consistent read would now make sure that it sees all earlier commits.

        `local` relies on this node's leader lease, `index` asks the leader (Raft ReadIndex), and `clock` waits until
        the leader has promised that no further commit will have a timestamp before the read's start.
        """
        preference = self._preference
        if preference == "index":
            return "index"
        if preference == "clock":
            return "clock" if self._uncertainty_us() is not None else "index"
        if self._reads.has_lease and not self._fast_commit:
            return "local"
        return "clock" if preference == "auto" and self._uncertainty_us() is not None else "index"

    @property
    def clock_trusted(self) -> bool:
        """Check whether comparison with the other members confirms this host's clock error bound."""
        return self._reads.clock_trusted

    @property
    def waits(self) -> bool:
        """Check whether a strongly consistent read must call `barrier` first, because this node may lack commits.

        Hot path: takes 1 µs on a follower and 5 µs on the leader, which computes its lease.
        """
        if self._reads.is_current and self._preference != "clock":
            return False
        if self._preference in ("index", "local"):
            return True
        uncertainty_us = self._uncertainty_us()
        return uncertainty_us is None or self._reads.closed_us < self._clock.wall_us() + uncertainty_us

    def barrier(self, done: BarrierDone) -> None:
        """Call `done` with None once this node has every commit that was acknowledged before this call.

        If that cannot be confirmed, call `done` with a 57P03 error.
        """
        self.confirm(partial(_deliver, done))

    def confirm(self, callback: ReadCallback) -> None:
        """Like `barrier`, but with the journal's callback, which may run within this call."""
        reads = self._reads
        pending = _PendingBarrier(callback, 1)
        if self.path == "clock" and (uncertainty_us := self._uncertainty_us()) is not None:
            pending.answers_left = 2
            reads.wait_closed(self._clock.wall_us() + uncertainty_us, pending.answer, self._timeout)
        if not pending.ended:
            reads.barrier(pending.answer)

    def _uncertainty_us(self) -> int | None:
        """Return how far this clock may be behind the timestamp of an already acknowledged commit.

        Return None if the clock error is unknown or too large, or if the members' clocks contradict each other.
        """
        if not self._reads.may_read_by_clock:
            return None
        if self._error_us is not None:
            return 2 * self._error_us if self._error_us <= ERROR_US_MAX else None
        own_us = self._reads.clock_error_us
        return own_us + ERROR_US_MAX if own_us is not None and own_us <= ERROR_US_MAX else None


class _PendingBarrier:
    """A barrier that awaits one or two results. It completes on the first success, or else on the last failure."""

    __slots__ = ("_done", "answers_left", "ended")

    def __init__(self, done: ReadCallback, answers: int) -> None:
        self._done = done
        self.answers_left = answers
        self.ended = False

    def answer(self, verdict: Verdict | None) -> None:
        """Record one result, where None means success."""
        if self.ended:
            return
        self.answers_left -= 1
        if verdict is None or not self.answers_left:
            self.ended = True
            self._done(verdict)


class RemoteReads:
    """Implements `frontend.evaluation.strong_reads.StrongReads` for a stateless gateway, which has to ask a member."""

    path = "index"
    clock_trusted = False

    def __init__(self, client: JournalClient) -> None:
        self._client = client

    @property
    def waits(self) -> bool:
        """Return True: only a member knows what has been committed."""
        return True

    def barrier(self, done: BarrierDone) -> None:
        """Call `done` with None once this node has every commit acknowledged before this call, or else with 57P03."""
        self._client.barrier(lambda verdict: done(None if verdict is None else read_error(verdict)))


class LocalGatewayReads(RemoteReads):
    """The same for a local gateway of a single node. Its switch is `shared_position`.

    Args:
        position: Shared memory with the position of the main process's storage view. That process stores it before it
            tells a client or a local gateway of the commit, so a local gateway that has reached it has every
            acknowledged commit.
    """

    def __init__(self, client: JournalClient, view: StorageView, position: memoryview) -> None:
        super().__init__(client)
        self._view = view
        self._position = position

    @property
    def waits(self) -> bool:
        """Check whether the main process has a commit that this one lacks. Hot path: once or twice per statement."""
        return self._view.frontier.position < self._position[0]


def _deliver(done: BarrierDone, verdict: Verdict | None) -> None:
    """Call `done` later, because a barrier may end while it is starting."""
    asyncio.get_running_loop().call_soon(done, None if verdict is None else read_error(verdict))


def read_error(verdict: Verdict) -> SqlError:
    """Build the client error (SQLSTATE 57P03) for a read whose node could not confirm that it is up to date."""
    return SqlError(
        "57P03", "this node cannot currently confirm that its data is up to date", detail=verdict.reason or None
    )
