"""The submission of transactions to the journal: in one proposal, or in fragments if they are large or old."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from frontend.services.backend import Backend
from frontend.services.patches import Patcher
from frontend.transaction.commit_errors import NO_ROOM_FOR_RANGE
from frontend.transaction.conflict_log import ConflictLog
from frontend.transaction.proposals import build_chunks, build_header, build_proposal
from frontend.transaction.transaction import Transaction
from journal.event import FIRST_TABLE, Outcome, Proposal, Provenance, Verdict
from journal.histogram import Histogram
from storage import waiting
from storage.encoding.large_values import UNCHANGED_BYTES_MIN

LARGE_TRANSACTION_BYTES = 512 << 10
"""Size above which a transaction is submitted in fragments."""

LARGE_TRANSACTION_WRITES = 10_000
"""Number of writes above which a transaction is submitted in fragments, even if each write is small.

This spreads the adjudication and application of a large DELETE, for example, over several steps.
"""

OLD_US = 20_000_000
"""Snapshot age, relative to the newest snapshot, from which a transaction is submitted in fragments.

That commit path rechecks for conflicts before the transaction is ordered, so no snapshot is too old for it.
"""

FRAGMENT_BYTES = 512 << 10


class Committer:
    """Submits the transactions of one node.

    Attributes:
        commits: Histogram of the time that sessions have waited for the journal at COMMIT.
        room: Paces the writers. A member has one only while that is needed.
    """

    def __init__(self, backend: Backend) -> None:
        self._view = backend.view
        self._journal = backend.journal
        self._remote = backend.remote
        self.room = None if backend.remote is None else backend.remote.disk_room
        self.commits = Histogram()
        self.conflicts = ConflictLog()

    def propose(
        self, transaction: Transaction, provenance: Provenance, metadata: bytes, callback: Callable[[Verdict], None]
    ) -> None:
        """Submit a transaction to the journal and pass the verdict to `callback`.

        If the transaction commits, the callback runs after this node's storage view has applied the event.
        """
        transaction.proposed = True
        buffer = transaction.buffer
        if buffer.write_only is not None:
            buffer.merge_if_small()
        if self.room is not None:
            room, lag_seconds = self.room, 0 if self._remote is None else self._remote.write_delay_seconds
            if buffer.bytes > room.transaction_bytes_max and _writes_tables(transaction):
                _delayed(0, callback, Verdict(Outcome.DISK_FULL, reason=NO_ROOM_FOR_RANGE))
                return
            if seconds := max(lag_seconds, room.delay_seconds(buffer.bytes)):
                callback = partial(_delayed, seconds, callback)
        if (
            buffer.write_only is None
            and len(buffer.writes) <= LARGE_TRANSACTION_WRITES
            and self._view.snapshot - transaction.snapshot < OLD_US
        ):
            if buffer.bytes < UNCHANGED_BYTES_MIN:
                self._journal.propose(build_proposal(transaction, provenance, metadata), callback)
                return
            if buffer.bytes <= LARGE_TRANSACTION_BYTES:
                self._propose_patched(transaction, build_proposal(transaction, provenance, metadata), callback)
                return
        patch = Patcher(transaction, self._view).patch
        chunks = map(patch, build_chunks(transaction, FRAGMENT_BYTES, LARGE_TRANSACTION_WRITES, metadata))
        begun = None
        if buffer.write_only is not None:
            begun, buffer.write_only.begun = buffer.write_only.begun, None
        self._journal.propose_large(build_header(transaction, provenance), chunks, callback, begun)

    def _propose_patched(
        self, transaction: Transaction, proposal: Proposal, callback: Callable[[Verdict], None]
    ) -> None:
        """Submit a proposal without its unchanged large values. A gateway may first have to fetch the old rows."""

        def propose(_: object, error: BaseException | None) -> None:
            if error is not None:
                raise error
            self._journal.propose(proposal, callback)

        patch = Patcher(transaction, self._view).patch
        waiting.start(partial(patch, proposal.writes), propose)


def _delayed(seconds: float, callback: Callable[[Verdict], None], verdict: Verdict) -> None:
    """Pass on a verdict later, so that its session writes less while the storage nodes lag or disks fill."""
    asyncio.get_running_loop().call_later(seconds, callback, verdict)


def _writes_tables(transaction: Transaction) -> bool:
    """Check whether a transaction writes any keys that the storage nodes have. DROP TABLE, for one, does not."""
    return transaction.buffer.write_only is not None or any(key >= FIRST_TABLE for key in transaction.buffer.writes)
