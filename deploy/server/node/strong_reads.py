"""Strong reads in a cluster: implements `frontend.evaluation.strong_reads.StrongReads` on the journal.

    local    this node holds the leader lease or a read lease, so its own log has every commit
    index    ask a member with a lease how far to read, with one request for all waiting reads

A stateless gateway asks its member, which answers by one of these paths (`RemoteReads`). A secondary process of a
single node only waits for its feed if it is behind its main process (`SecondaryProcessReads`).
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.strong_reads import BarrierDone
from frontend.sql.ddl.sequence_allocator import is_reservation
from journal.event import FIRST_TABLE, RELATION_BYTES, Proposal, Verdict
from journal.reads.in_flight import Accept
from journal.runtime.reads import Reads
from storage.encoding import keys, messages
from storage.encoding.sequence_marks import MARKS_KEY, split_marks

if TYPE_CHECKING:
    from journal.remote.client import JournalClient
    from storage.view import StorageView

_BACKGROUND = (
    keys.prefix(messages.LOCKS_STORAGE_ID, 1),  # the heartbeats of advisory locks in version 0.2.0
    *[
        storage.to_bytes(RELATION_BYTES)
        for storage in (
            messages.MESSAGES_STORAGE_ID,
            messages.NOTIFICATIONS_STORAGE_ID,
            messages.PRESENCE_STORAGE_ID,
            messages.JOBS_STORAGE_ID,
            messages.RANGES_STORAGE_ID,
        )
    ],
)
"""The system keys that only streams, background work and utility statements depend on."""


def affects_all(proposal: Proposal) -> bool:
    """Check whether a proposal writes a system key that statements read outside their snapshot, as setval does."""
    is_system = any(key < FIRST_TABLE and not key.startswith(_BACKGROUND) for key, _, _ in proposal.writes)
    return is_system and not is_reservation(proposal)


def written_keys(proposal: Proposal) -> list[bytes]:
    """Return the keys of a proposal, and one for each mark of a sequence, which nextval can skip without a wait."""
    marks = [mark for key, value, _ in proposal.writes if key == MARKS_KEY for mark in split_marks(value)]
    return [key for key, _, _ in proposal.writes if key != MARKS_KEY] + [MARKS_KEY + mark for mark in marks]


class ReplicaReads:
    """Implements `frontend.evaluation.strong_reads.StrongReads` for a cluster member."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        reads.affects_all, reads.written_keys = affects_all, written_keys

    @property
    def path(self) -> str:
        """Return `local` if this node has a lease, and otherwise `index`."""
        return "local" if self._reads.leased_index() else "index"

    @property
    def waits(self) -> bool:
        """Check whether a strong read must call `barrier` first, because this node may lack commits. Hot path."""
        return not self._reads.is_current

    def barrier(self, done: BarrierDone, accept: Accept | None = None) -> None:
        """Call `done` with None once this node has every commit acknowledged before this call, or else with 57P03."""
        self._reads.barrier(partial(_deliver, done), accept=accept)


class RemoteReads:
    """Implements `frontend.evaluation.strong_reads.StrongReads` for a stateless gateway, which has to ask a member."""

    path = "index"

    def __init__(self, client: JournalClient) -> None:
        self._client = client

    @property
    def waits(self) -> bool:
        """Return True: only a member knows what has been committed."""
        return True

    def barrier(self, done: BarrierDone, accept: Accept | None = None) -> None:
        """Call `done` with None once this node has every commit acknowledged before this call, or else with 57P03."""
        self._client.barrier(lambda verdict: done(None if verdict is None else read_error(verdict)), accept=accept)


class SecondaryProcessReads(RemoteReads):
    """The same for a secondary process of a single node. Its switch is `shared_position`.

    Args:
        position: Shared memory with the position of the main process's storage view. That process stores it before it
            tells a client or a secondary process of the commit, so a secondary process that has reached it has every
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

    def barrier(self, done: BarrierDone, accept: Accept | None = None) -> None:
        """Call `done` with None once this node has every commit acknowledged before this call, or else with 57P03."""
        if (position := self._position[0]) > self._client.frontier.position:
            self._client.await_position(
                position, lambda verdict: done(None if verdict is None else read_error(verdict))
            )
        else:
            super().barrier(done, accept)


def _deliver(done: BarrierDone, verdict: Verdict | None) -> None:
    """Call `done` later, because a barrier may end while it is starting."""
    asyncio.get_running_loop().call_soon(done, None if verdict is None else read_error(verdict))


def read_error(verdict: Verdict) -> SqlError:
    """Build the client error (SQLSTATE 57P03) for a read whose node could not confirm that it is up to date."""
    message = "this node cannot currently confirm that its data is up to date"
    return SqlError("57P03", message, detail=verdict.reason or None, hint="Retry, if possible in another region.")
