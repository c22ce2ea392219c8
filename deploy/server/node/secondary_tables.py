"""A member as the only storage node of its secondary processes or gateways. It answers what its files cannot."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sequence

from deploy.server.node.journal_part import JournalPart
from journal.configuration import Peer
from journal.errors import NodeFatal
from journal.event import Event
from storage.direct.refresh import IS_CURRENT, serve_flushes
from storage.ranges.range_map import END_KEY, FIRST_KEY, KeyRange, RangeMap, RangeReplica, StorageNodeRecord
from storage.ranges.read_server import ReadServer
from storage.view import StorageView


def one_range(main: Peer, region: str) -> RangeMap:
    """Return a secondary process's range map. It is not in the journal, so it is gone when the node stops."""
    record = StorageNodeRecord(main.name, region, main.host, main.port)
    return RangeMap([KeyRange(FIRST_KEY, END_KEY, (RangeReplica(main.name, "serving"),))], [record])


class WholeView:
    """Implements `storage.ranges.read_server.Replicas`, and serves reads until the node stops.

    Create it after the SQL part, and before the journal part runs: it adds the secondary processes' snapshots to the
    node's own.

    Args:
        position: See `SharedMemory`. Without it, applying events costs nothing more until the first read arrives.
    """

    room_bytes = sys.maxsize  # the journal refuses writes when the disk is full, as it does without secondary processes

    def __init__(self, journal: JournalPart, position: memoryview | None = None) -> None:
        assert journal.view is not None
        assert journal.endpoint is not None
        self.views = (journal.view,)
        self.on_progress: list[Callable[[], None]] = []
        self.on_closing: list[Callable[[StorageView], None]] = []
        self._fail = journal.context.fail
        self._holds: dict[Hashable, int] = {}
        own_snapshot = journal.oldest_snapshot
        journal.oldest_snapshot = lambda: min([own_snapshot(), *self._holds.values()])
        self._position, self._is_observing = position, False
        if position is not None:
            self._observe()
        journal.context.closing.callback(ReadServer(journal.endpoint, self).close)
        serve_flushes(journal.endpoint, self)
        journal.endpoint.serve(IS_CURRENT, lambda channel, _, reply: reply(journal.has_joined))

    def _observe(self) -> None:
        [view], self._is_observing = self.views, True
        view.observers = (self._applied, *view.observers)  # first, because others answer clients
        self._applied(())

    def replica_for(self, key: bytes) -> StorageView:
        """Return the storage view, which has every key."""
        if not self._is_observing:
            self._observe()
        return self.views[0]

    def hold_snapshot(self, owner: Hashable, snapshot: int | None) -> None:
        """Keep the versions that `snapshot` reads out of the history store. None ends the owner's hold."""
        if snapshot is None:
            self._holds.pop(owner, None)
        else:
            self._holds[owner] = snapshot

    def note_read(self, view: StorageView, key: bytes, rows: int) -> None:
        """Do nothing, because the only range is never split or moved."""

    def report_damage(self, view: StorageView, error: NodeFatal) -> None:
        """Stop the node, whose next start rebuilds the storage view."""
        self._fail(error)

    def _applied(self, events: Sequence[Event]) -> None:
        if self._position is not None:
            self._position[0] = self.views[0].frontier.position
        for callback in self.on_progress:
            callback()
