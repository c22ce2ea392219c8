"""What a forked worker needs in order to read a RocksDB database of its parent.

Only the calling thread survives a fork, so a lock that one of RocksDB's threads holds is never released in the worker.
A read takes such a lock only to pick up a new state of the database, after a flush or a compaction. Freeing the last
iterator of an earlier state takes it too, so the worker never frees an iterator that it has inherited.
"""

from __future__ import annotations

import gc
from typing import Any
from weakref import WeakSet

_STATE_NUMBER = "rocksdb.current-super-version-number"

ITERATOR_OWNERS: WeakSet[object] = WeakSet()
"""The readers that have a RocksDB iterator in an attribute, and that a forked worker could go on using."""


def inherited_iterators() -> object:
    """Return an object that keeps the present iterators of `ITERATOR_OWNERS` alive, even if they are replaced."""
    return gc.get_referents(*ITERATOR_OWNERS)


class ForkPin:
    """The newest state of a database, picked up immediately before a fork.

    The worker must keep the pin alive, because freeing the state takes a lock. The parent must release it.
    """

    def __init__(self, database: Any) -> None:
        self._database = database
        self._state_number = database.property_int_value(_STATE_NUMBER)
        self._iterator = database.iter()

    def is_current(self) -> bool:
        """Check in the parent, after the fork, that the state is unchanged, so that the worker needs no lock."""
        return bool(self._database.property_int_value(_STATE_NUMBER) == self._state_number)

    def try_read(self) -> None:
        """Read once, as the worker's first action. Never returns if the read needs a lock that was held at the fork."""
        self._database.get(b"")
