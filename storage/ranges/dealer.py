"""The dealer: gives each of a node's partial storage views its share of the journal's events.

    event ──one bisect per write──▶ the views whose bounds contain the key ──▶ apply
                                    all other views                        ──▶ only their frontier moves

The views may overlap, as they do during a split. The parts of a large event go to every view, even if they are empty,
because a view relies on seeing the first and the last. So do the steps that derive an index.

Hot path: `Dealer.apply`. A view that has nothing in a batch of events costs 0.2 µs per batch.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from journal.errors import NodeFatal
from journal.event import Event, Write
from journal.remote.shares import Interest
from storage.encoding import keys
from storage.encoding.bounds import Bounds
from storage.mvcc.catalog_history import CATALOG_PREFIX
from storage.mvcc.derived_indexes import are_steps
from storage.optimizations import ENABLED
from storage.view import PARTIAL_FORMAT, Frontier, StorageView

_CATALOG = Bounds(CATALOG_PREFIX, keys.successor(CATALOG_PREFIX))


def owners(edges: list[bytes], views: Sequence[StorageView]) -> list[tuple[StorageView, ...]]:
    """Return the views, in their order, that have the keys below each of the sorted edges, and above the last.

    The edges must include the bounds of all views.
    """
    found: list[tuple[StorageView, ...]] = [()] * (len(edges) + 1)
    for view in views:
        for place in range(bisect_right(edges, view.bounds.low), bisect_right(edges, view.bounds.high)):
            found[place] += (view,)
    return found


class Dealer:
    """Applies events and staged writes to several partial storage views, as if they were one (`EarlyView`).

    A view may be ahead of the events, but not behind them.

    Args:
        on_error: Receives a view that is damaged or cannot be written. It must `remove` the view, or raise.
    """

    def __init__(self, on_error: Callable[[StorageView, NodeFatal], None]) -> None:
        self._on_error = on_error
        self.views: tuple[StorageView, ...] = ()
        self._edges: list[bytes] = []
        self._owners: list[tuple[StorageView, ...]] = [()]  # of the keys below each edge, and above the last

    def add(self, view: StorageView) -> None:
        """Start dealing to a view."""
        self._index((*self.views, view))

    def remove(self, view: StorageView) -> None:
        """Stop dealing to a view, if it is among `views`."""
        self._index(tuple(each for each in self.views if each is not view))

    @property
    def interest(self) -> Interest:
        """Return what the views need of the journal's events."""
        return Interest.of([view.bounds for view in self.views] if ENABLED.feed_shares else None)

    def _index(self, views: tuple[StorageView, ...]) -> None:
        self.views = views
        self._edges = sorted({*_CATALOG, *(edge for view in views for edge in view.bounds)})
        self._owners = owners(self._edges, views)
        self._owners[bisect_right(self._edges, _CATALOG.low)] = views

    def _deal(self, writes: list[Write]) -> dict[StorageView, list[Write]]:
        edges, views = self._edges, self._owners
        dealt: defaultdict[StorageView, list[Write]] = defaultdict(list)
        if are_steps(writes):
            return dict.fromkeys(self.views, writes)
        for write in writes:
            for view in views[bisect_right(edges, write[0])]:
                dealt[view].append(write)
        return dealt

    def apply(self, events: Sequence[Event]) -> None:
        """Apply the next events or event parts, in order. Small events without writes for any view may be missing."""
        shares: defaultdict[StorageView, list[Event]] = defaultdict(list)
        last = None
        for event in events:
            dealt = self._deal(event.writes)
            for view in self.views if event.more or event.part else dealt:
                shares[view].append(replace(event, writes=dealt[view]))
            if not event.more:
                last = event
        for view, share in shares.items():
            self._note(view, share)
            try:
                view.apply(share, is_selected=True)
            except NodeFatal as error:
                self._on_error(view, error)
        if last is not None:
            frontier = Frontier(last.position, last.commit_ts, PARTIAL_FORMAT)
            for view in self.views:
                view.skip_to(frontier)

    def _note(self, view: StorageView, share: list[Event]) -> None:
        """Do nothing. A subclass can watch what each view gets."""

    def _each(self, views: Sequence[StorageView], action: Callable[[StorageView], object]) -> None:
        for view in views:
            try:
                action(view)
            except NodeFatal as error:
                self._on_error(view, error)

    @property
    def is_behind(self) -> bool:
        """Check whether any view has a flush or compaction backlog."""
        return any(view.is_behind for view in self.views)

    def stage(self, txid: int, writes: list[Write]) -> None:
        """Store a batch of a large uncommitted transaction's writes."""
        dealt = self._deal(writes)
        self._each([*dealt], lambda view: view.stage(txid, dealt[view]))

    def unstage(self, txid: int) -> None:
        """Delete the writes that `stage` stored for a transaction."""
        self._each(self.views, lambda view: view.unstage(txid))

    def publish(self, event: Event) -> None:
        """Apply the event that commits a large transaction. Every view must have got its share of the staged writes."""
        self._each(self.views, lambda view: view.publish(event))

    def move(self) -> int:
        """Move some committed rows to their final keys in one view. Return how many transactions have rows to move."""
        unmoved = [view for view in self.views if view.store.layers]
        if unmoved:
            self._each([min(unmoved, key=lambda view: view.store.layers[-1].commit_ts)], StorageView.move)
        return len({layer.commit_ts for view in unmoved for layer in view.store.layers})
