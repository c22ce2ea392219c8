"""Which nodes of a cluster have sessions in which databases, so that nobody drops a database in which others work.

Each node has one row, and writes it anew when that has changed, a second or two later. So nothing of this is exact, and logging in costs nothing. What slips
through is ended behind the drop (`frontend.session.protocol.dropped_databases`). The row of a node that has crashed stays until it is back, or the drop is forced.

Nobody can drop `postgres`, and who is there is not told.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from typing import TYPE_CHECKING, Protocol

import msgspec

from journal.event import Proposal, Verdict, WriteKind
from storage.catalog.objects import DATABASE_OID
from storage.encoding import keys
from storage.encoding.messages import PRESENCE_STORAGE_ID

if TYPE_CHECKING:
    from storage.view import View

LINGERING_LOOKS = 2
"""So many looks, a second apart, a database stays among those in use when nobody is there: clients without a pool come again and again."""

_PREFIX = keys.prefix(PRESENCE_STORAGE_ID, 0)
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[int]).decode


class Journal(Protocol):
    """The way to the journal."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Order the proposal; the callback comes when this node's view has applied its event."""


class Presence:
    """Of one node. Alone it knows all sessions itself."""

    def __init__(
        self, node_id: int, next_number: Callable[[], int], view: View, journal: Journal, *, is_alone: bool
    ) -> None:
        self._key = _PREFIX + node_id.to_bytes(4, "big")
        self._next_number = next_number
        self._view = view
        self._journal = journal
        self._is_alone = is_alone
        self._used: dict[int, int] = {}  # for how many looks more, by database
        self._is_writing = False

    def settle(self, used: Set[int]) -> None:
        """Once a second: this node's sessions are in these databases."""
        if self._is_alone:
            return
        lingering = {database: looks - 1 for database, looks in self._used.items() if looks > 1}
        self._used = {**lingering, **dict.fromkeys(used - {DATABASE_OID}, LINGERING_LOOKS)}
        self._tell()

    def leave(self, done: Callable[[], None]) -> None:
        """The node stops, and its sessions have ended. `done` is called when others know."""
        self._used = {}
        if self._is_alone or not self._tell(done):
            done()

    def _tell(self, done: Callable[[], None] = lambda: None) -> bool:
        """Write the row, if it is another one; whether that has begun."""
        view = self._view
        stored = view.store.get(self._key, view.snapshot)
        now = sorted(self._used)
        if self._is_writing or (_decode(stored) if stored else []) == now:
            return False
        self._is_writing = True
        write = (self._key, _encode(now) if now else b"", int(WriteKind.UNCHECKED))

        def decided(verdict: Verdict) -> None:
            self._is_writing = False  # whatever has become of it: the next look says what is to be told then
            done()

        self._journal.propose(Proposal(self._next_number(), view.snapshot, [write]), decided)
        return True

    def others(self, database: int) -> int:
        """How many other nodes have sessions in a database."""
        view, count = self._view, 0
        scan = view.store.scan(_PREFIX, keys.successor(_PREFIX), view.snapshot)
        while not scan.done:
            count += sum(key != self._key and database in _decode(value) for key, value in scan.fetch(100))
        return count
