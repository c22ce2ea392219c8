"""Tracks which nodes have sessions in which databases, so that DROP DATABASE can reject a database in use.

Each node has one row, which it rewrites a second or two after its set of databases changes. The information is
therefore approximate, but connecting has no extra cost. Sessions that the check misses are terminated after the drop
(`frontend.session.protocol.dropped_databases`). The row of a crashed node counts until the node restarts or is
removed, its leased number expires, or the drop is forced. DROP DATABASE uses the rows only of nodes that do not answer.

The `postgres` database cannot be dropped, so sessions in it are not recorded.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from typing import TYPE_CHECKING

import msgspec

from frontend.services.node_leases import has_left
from frontend.transaction.proposer import Proposer
from journal.event import Proposal, Verdict, WriteKind
from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys
from storage.encoding.messages import PRESENCE_STORAGE_ID
from storage.store import all_pairs

if TYPE_CHECKING:
    from storage.view import StorageView

LINGERING_POLLS = 2
"""Number of one-second polls for which a database counts as in use after its last session ends.

This avoids repeated writes for clients that have no connection pool and reconnect constantly.
"""

_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 0)
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[int]).decode


class DatabaseUsage:
    """Publishes through the journal which databases have sessions on this node, and reads the same for other nodes.

    A single-node cluster knows all of its sessions and publishes nothing.
    """

    def __init__(
        self, node_id: int, next_number: Callable[[], int], view: StorageView, journal: Proposer, *, is_alone: bool
    ) -> None:
        self._key = _PREFIX + node_id.to_bytes(4, "big")
        self._next_number = next_number
        self._view = view
        self._journal = journal
        self._is_alone = is_alone
        self._used: dict[int, int] = {}  # by database OID: polls left until the entry expires
        self._is_writing = False

    def update(self, used: Set[int]) -> None:
        """Publish the OIDs of the databases in which this node has sessions. Called once a second."""
        if self._is_alone:
            return
        lingering = {database: looks - 1 for database, looks in self._used.items() if looks > 1}
        self._used = {**lingering, **dict.fromkeys(used - {DATABASE_OID}, LINGERING_POLLS)}
        self._publish()

    def leave(self, done: Callable[[], None]) -> None:
        """Clear this node's row at shutdown, after its sessions have ended, and then call `done`."""
        self._used = {}
        if self._is_alone or not self._publish(done):
            done()

    def _publish(self, done: Callable[[], None] = lambda: None) -> bool:
        """Propose a new row if it differs from the stored one, and return whether a write was started."""
        view = self._view
        stored = view.store.get(self._key, view.snapshot)
        now = sorted(self._used)
        if self._is_writing or (_decode(stored) if stored else []) == now:
            return False
        self._is_writing = True
        write = (self._key, _encode(now) if now else b"", int(WriteKind.UNCHECKED))

        def decided(verdict: Verdict) -> None:
            self._is_writing = False  # on failure too: the next poll compares with the stored row again
            done()

        self._journal.propose(Proposal(self._next_number(), view.snapshot, [write]), decided)
        return True

    def clear_all(self, is_gone: Callable[[int], bool]) -> None:
        """Clear the rows of the nodes that will never return. A later call retries a failure."""
        rows = all_pairs(self._view.store.scan(_PREFIX, keys.successor(_PREFIX), self._view.snapshot))
        writes = [(key, b"", int(WriteKind.UNCHECKED)) for key, _ in rows if is_gone(int.from_bytes(key[-4:]))]
        if writes:
            self._journal.propose(Proposal(self._next_number(), self._view.snapshot, writes), lambda _: None)

    def nodes_in(self, database: int) -> set[int]:
        """Return the IDs of the nodes whose row names the database."""
        view = self._view
        scan = view.store.scan(_PREFIX, keys.successor(_PREFIX), view.snapshot)
        found = {int.from_bytes(key[-4:]) for key, value in all_pairs(scan) if database in _decode(value)}
        return {node for node in found if not has_left(view, node)}
