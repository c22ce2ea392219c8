"""Early apply: writes the rows of a large transaction to a storage view before the transaction commits.

    fragment applied ──▶ queue ──a few rows per step──▶ view.stage
    proposal commits ──▶ view.publish, then view.move, a few rows per step

Nothing else is applied between a large event's verdict and its last part, so every COMMIT waits for the work done in
that interval. Most of that work is writing the rows. A storage view that can hold uncommitted rows separately
(`EarlyView`) receives them as soon as their fragments are ordered, in small steps between which the event loop runs
other work. Almost nothing is then left to do when the event arrives.

This is only an optimization. If some fragments of a transaction did not pass through here, because the node started
partway through it, its event is published with all its writes. Steps are sized by row count rather than by time, so
that simulations are reproducible.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from journal.event import Event, Write, WriteKind, decode_writes
from journal.invariants import Check, checked_by

ROWS_PER_STEP = 500
"""Rows staged per step, which takes one to two milliseconds. A single DERIVE write takes as long."""

QUEUE_MAX = 2
"""Number of queued fragments at which senders have to wait."""


UNMOVED_MAX = 4
"""Number of published events with rows left to move at which senders have to wait."""

PAUSE_SECONDS = 0.05
"""Delay of background work while the storage view is behind."""


class EarlyView(Protocol):
    """A storage view that accepts rows before their transaction commits."""

    @property
    def is_behind(self) -> bool:
        """Check whether the storage view has a write backlog, so that large transactions should pause sending."""
        ...

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store more rows of an uncommitted transaction. They stay invisible to readers until `publish`."""
        ...

    def unstage(self, txid: int) -> None:
        """Discard a transaction's staged rows, because it aborted or its event will carry all its writes."""
        ...

    def publish(self, event: Event) -> None:
        """Apply a committed transaction: the writes in `event`, and all rows passed to `stage` earlier."""
        ...

    def move(self) -> int:
        """Do one step of the work left after `publish`, and return the number of events with work remaining."""
        ...


class _Transaction:
    """Progress of one transaction's fragments."""

    __slots__ = ("added", "has_rows", "is_dropped", "staged", "txid")

    def __init__(self, txid: int) -> None:
        self.txid = txid
        self.added = 0  # the fragments that have been queued
        self.staged = 0  # those of them that the storage view has completely
        self.has_rows = False  # whether the storage view holds any of its rows
        self.is_dropped = False


class EarlyApplyQueue:
    """A queue that writes the rows of large transactions to one storage view before they commit.

    The rows arrive in fragments (one Raft entry each) and stay invisible to readers until the transaction's event is
    published.

    Args:
        load: Returns the packed writes of the fragment at a Raft index. If None, `add` must be given the writes.
        soon: Schedules a callback for an upcoming event loop iteration, unless the journal has stopped by then.
        in_background: Like `soon`, but runs the callback as paced background work.
        later: Like `soon`, but after a delay in seconds.
        on_room: Called when the queue may accept more fragments.
    """

    def __init__(
        self,
        view: EarlyView,
        load: Callable[[int], bytes] | None,
        soon: Callable[[Callable[[], None]], object],
        in_background: Callable[[Callable[[], None]], object],
        later: Callable[[float, Callable[[], None]], object],
        on_room: Callable[[], None],
    ) -> None:
        self._view = view
        self._load = load
        self._soon = soon
        self._in_background = in_background
        self._later = later
        self._on_room = on_room
        self._queue: deque[tuple[_Transaction, int, list[Write] | None]] = deque()  # int: the Raft index
        self._transactions: dict[int, _Transaction] = {}
        self._rows: list[Write] | None = None  # rows of the first queued fragment, staged up to `_place`
        self._place = 0
        self._unmoved = 0  # published events with rows left to move
        self._moves_next = False  # whether moving comes next, if there is staging to do too
        self._is_scheduled_soon = self._is_scheduled_in_background = False

    @property
    def is_full(self) -> bool:
        """Check whether large transactions should pause sending, because this queue or the view has a backlog."""
        return self.is_queue_full or self._view.is_behind

    @property
    def is_queue_full(self) -> bool:
        """Check whether this queue has a backlog. `on_room` is called when it shrinks."""
        return len(self._queue) >= QUEUE_MAX or self._unmoved >= UNMOVED_MAX

    def add(self, txid: int, number: int, index: int, writes: list[Write] | None = None) -> None:
        """Queue the next fragment of a transaction, which is stored in the Raft entry `index`.

        Args:
            writes: The fragment's writes, if already decoded. If the queue is long, they are dropped and read again
                later.
        """
        transaction = self._transactions.get(txid)
        if transaction is None:
            if number:
                return  # the first fragments arrived before the storage view subscribed
            transaction = self._transactions[txid] = _Transaction(txid)

        transaction.added += 1
        keeps = len(self._queue) < QUEUE_MAX or self._load is None
        self._queue.append((transaction, index, writes if keeps else None))
        self._schedule()

    def drop(self, txid: int) -> None:
        """Stop tracking a transaction that has aborted or whose event has been published."""
        transaction = self._transactions.pop(txid, None)
        if transaction is not None:
            transaction.is_dropped = True  # `_stage` skips the fragments that are still queued
            if transaction.has_rows:
                self._view.unstage(txid)

    def clear(self) -> None:
        """Drop all transactions."""
        for txid in list(self._transactions):
            self.drop(txid)

    def has(self, txid: int, fragments_count: int) -> bool:
        """Check whether all fragments of the transaction were added. The last ones may still be queued."""
        transaction = self._transactions.get(txid)
        return transaction is not None and transaction.added == fragments_count

    def is_staged(self, txid: int, fragments_count: int) -> bool:
        """Check whether the storage view has stored all rows that an uncommitted transaction has sent so far.

        `fragments_count` is the number of fragments (batches of writes) that the transaction has sent.
        """
        transaction = self._transactions.get(txid)
        return transaction is not None and transaction.staged == fragments_count

    def finish(self, txid: int) -> None:
        """Stage the queued fragments of a transaction now, without yielding to the event loop."""
        transaction = self._transactions[txid]
        while transaction.staged < transaction.added:
            self._stage()

    def _check_publish(self, event: Event) -> Check:
        transaction = self._transactions[event.txid]
        assert transaction.staged == transaction.added, "a transaction becomes visible only with all its rows"
        yield

    @checked_by(_check_publish)
    def publish(self, event: Event) -> None:
        """Pass the last part of a committed event to the storage view, which already holds its other rows."""
        del self._transactions[event.txid]  # not `drop`, which would discard the rows
        self._view.publish(event)
        self._unmoved += 1
        self._schedule()

    def _schedule(self) -> None:
        """Schedule the next step, unless one that is at least as urgent is scheduled already."""
        # Do not pace the work if a client is waiting for queued fragments or if senders are blocked by unmoved events.
        if self._queue or self._unmoved >= UNMOVED_MAX:
            if not self._is_scheduled_soon:
                self._is_scheduled_soon = True
                self._soon(self._step_soon)
        elif not (self._is_scheduled_soon or self._is_scheduled_in_background):
            self._is_scheduled_in_background = True
            self._in_background(self._step_in_background)

    def _step_soon(self) -> None:
        """Run an urgent step. During a pause it still counts as scheduled, so that no second one is."""
        if self._has_to_pause(self._step_soon):
            return
        self._is_scheduled_soon = False
        self._step()

    def _step_in_background(self) -> None:
        """Run a paced step, like `_step_soon`."""
        if self._has_to_pause(self._step_in_background):
            return
        self._is_scheduled_in_background = False
        self._step()

    def _has_to_pause(self, step: Callable[[], None]) -> bool:
        """Reschedule `step` and return True if only moves remain and the storage view is behind."""
        if self._queue or not self._view.is_behind:
            return False
        self._later(PAUSE_SECONDS, step)
        return True

    def _step(self) -> None:
        """Do one or two milliseconds of work, alternating between staging and moving rows."""
        # Senders wait for both kinds of work, so neither may starve the other.
        if self._unmoved and (self._moves_next or not self._queue):
            before, self._unmoved = self._unmoved, self._view.move()
            self._moves_next = False
            if self._unmoved < before:
                self._on_room()
        elif self._queue:
            self._stage()
            self._moves_next = True

        if self._queue or self._unmoved:
            self._schedule()

    def _stage(self) -> None:
        """Do one step for the first queued fragment: decode it, or stage some of its rows."""
        transaction, index, writes = self._queue[0]
        if not transaction.is_dropped:
            # Reading and decoding a fragment is a step of its own.
            if self._rows is None:
                self._rows = decode_writes(self._load(index)) if writes is None and self._load else writes
                self._place = 0
                return

            # A fragment with DERIVE writes has no others, so the kind of the first decides.
            is_derived = bool(self._rows) and self._rows[0][2] == WriteKind.DERIVE
            count = 1 if is_derived else ROWS_PER_STEP
            rows = self._rows[self._place : self._place + count]
            if rows:
                transaction.has_rows = True
                self._view.stage(transaction.txid, rows)
            self._place += count
            if self._place < len(self._rows):
                return
            transaction.staged += 1

        # The fragment is done, or no longer needed, so its sender may go on.
        self._rows = None
        self._queue.popleft()
        self._on_room()
