"""Rows of large transactions, handed to a view before the transaction commits.

    fragment applied ──▶ queue ──a few rows a turn──▶ view.stage            proposal commits ──▶ view.publish, then view.move, a few rows a turn

Between a large event's verdict and its end nothing else is applied, so every COMMIT waits for what is done there. Writing the rows takes
most of it. A view that can keep them apart (`EarlyView`) gets them as soon as their fragments are ordered, in pieces between which
other work of the loop goes on, and has next to nothing left to do when the event comes.

Nothing depends on it: a transaction whose fragments did not all come this way, because the node was started among them, is published
with all its writes. The pieces are counted, not timed, so that a simulation does the same thing again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from journal.event import Event, Write, decode_writes

ROWS_PER_STEP = 500
"""Staged at once: one to two milliseconds."""

QUEUE_MAX = 2
"""How many fragments may wait here before senders have to wait."""


UNMOVED_MAX = 4
"""The same for events that leave work to the view after they are published."""

PAUSE_SECONDS = 0.05
"""How long a view that is behind is left alone with what nobody waits for."""


class EarlyView(Protocol):
    """A view that takes rows before they are committed."""

    @property
    def is_behind(self) -> bool:
        """Whether it has to catch up with what it was given, so that large transactions should wait before they send more."""
        ...

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Take further rows of a transaction that may commit; no reader sees them yet."""
        ...

    def unstage(self, txid: int) -> None:
        """The transaction does not commit, or its event comes with all its writes."""
        ...

    def publish(self, event: Event) -> None:
        """The transaction's event, of which all writes but those in `event` have been staged."""
        ...

    def move(self) -> int:
        """Do a piece of the work that is left after `publish`; of how many events some is left."""
        ...


class _Transaction:
    """What has become of one transaction's fragments."""

    __slots__ = ("come", "has_rows", "is_dropped", "staged", "txid")

    def __init__(self, txid: int) -> None:
        self.txid = txid
        self.come = 0
        self.staged = 0
        self.has_rows = False  # in the view
        self.is_dropped = False


class Ahead:
    """The queue before one view.

    Args:
        load: the packed writes of the fragment in this Raft entry.
        soon: calls a function in one of the loop's next turns, unless the journal has stopped by then.
        at_leisure: the same, when others do not need the loop.
        later: the same after some seconds.
        on_room: called when there may be room for more.
    """

    def __init__(
        self,
        view: EarlyView,
        load: Callable[[int], bytes],
        soon: Callable[[Callable[[], None]], object],
        at_leisure: Callable[[Callable[[], None]], object],
        later: Callable[[float, Callable[[], None]], object],
        on_room: Callable[[], None],
    ) -> None:
        self._view = view
        self._load = load
        self._soon = soon
        self._at_leisure = at_leisure
        self._later = later
        self._on_room = on_room
        self._queue: deque[tuple[_Transaction, int, list[Write] | None]] = deque()  # with the Raft index
        self._transactions: dict[int, _Transaction] = {}
        self._rows: list[Write] | None = None  # of the first fragment in the queue; staged up to `_place`
        self._place = 0
        self._unmoved = 0  # events published
        self._moves_next = False
        self._comes_soon = self._comes_at_leisure = False

    @property
    def is_full(self) -> bool:
        """Whether more fragments should not be sent now."""
        return len(self._queue) >= QUEUE_MAX or self._unmoved >= UNMOVED_MAX or self._view.is_behind

    def add(self, txid: int, number: int, index: int, writes: list[Write] | None = None) -> None:
        """The next fragment of a transaction is in the Raft entry `index`.

        Args:
            writes: what is in it, if it has been decoded. It is read again later where many wait here.
        """
        transaction = self._transactions.get(txid)
        if transaction is None:
            if number:
                return  # the first ones came before there was a view
            transaction = self._transactions[txid] = _Transaction(txid)
        transaction.come += 1
        self._queue.append((transaction, index, writes if len(self._queue) < QUEUE_MAX else None))
        self._schedule()

    def drop(self, txid: int) -> None:
        """Nothing more is expected of the transaction: it does not commit, or its event has been published."""
        transaction = self._transactions.pop(txid, None)
        if transaction is not None:
            transaction.is_dropped = True
            if transaction.has_rows:
                self._view.unstage(txid)

    def clear(self) -> None:
        """Drop all."""
        for txid in list(self._transactions):
            self.drop(txid)

    def has(self, txid: int, fragments_count: int) -> bool:
        """Whether all fragments of the transaction went this way; the last ones may still be in the queue."""
        transaction = self._transactions.get(txid)
        return transaction is not None and transaction.come == fragments_count

    def is_staged(self, txid: int, fragments_count: int) -> bool:
        """Whether the view has the rows of so many fragments."""
        transaction = self._transactions.get(txid)
        return transaction is not None and transaction.staged == fragments_count

    def publish(self, event: Event) -> None:
        """The end of an event whose rows are staged."""
        del self._transactions[event.txid]
        self._view.publish(event)
        self._unmoved += 1
        self._schedule()

    def _schedule(self) -> None:
        # A client waits for what is in the queue, and senders do where too much is unmoved.
        if self._queue or self._unmoved >= UNMOVED_MAX:
            if not self._comes_soon:
                self._comes_soon = True
                self._soon(self._step_soon)
        elif not (self._comes_soon or self._comes_at_leisure):
            self._comes_at_leisure = True
            self._at_leisure(self._step_at_leisure)

    def _step_soon(self) -> None:
        if self._has_to_pause(self._step_soon):
            return
        self._comes_soon = False
        self._step()

    def _step_at_leisure(self) -> None:
        if self._has_to_pause(self._step_at_leisure):
            return
        self._comes_at_leisure = False
        self._step()

    def _has_to_pause(self, step: Callable[[], None]) -> bool:
        """Rows that only have to get into their place wait for a view that is behind: the step comes later then."""
        if self._queue or not self._view.is_behind:
            return False
        self._later(PAUSE_SECONDS, step)
        return True

    def _step(self) -> None:
        """A millisecond or two of work, staging and moving by turns."""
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
        transaction, index, writes = self._queue[0]
        if not transaction.is_dropped:
            if self._rows is None:
                self._rows = decode_writes(self._load(index)) if writes is None else writes
                self._place = 0
                return
            rows = self._rows[self._place : self._place + ROWS_PER_STEP]
            if rows:
                transaction.has_rows = True
                self._view.stage(transaction.txid, rows)
            self._place += ROWS_PER_STEP
            if self._place < len(self._rows):
                return
            transaction.staged += 1
        self._rows = None
        self._queue.popleft()
        self._on_room()
