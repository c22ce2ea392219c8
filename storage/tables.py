"""What the SQL engine sees of a storage view outside a transaction. Within one, it sees `storage.store.Store`."""

from typing import Protocol

from storage.catalog.databases import Catalogs
from storage.mvcc.row_counts import RowCount, RowWrites
from storage.store import Store


class Counters(Protocol):
    """The counters of each storage id. Reading them never waits, and they are approximate on a stateless gateway."""

    def row_count(self, storage: int) -> RowCount: ...

    def row_writes(self, storage: int) -> RowWrites: ...


class Tables(Protocol):
    """The definitions, rows and sizes of all tables at `snapshot`, which is the node's newest."""

    @property
    def snapshot(self) -> int: ...

    @property
    def catalogs(self) -> Catalogs: ...

    @property
    def store(self) -> Store: ...

    @property
    def sizes(self) -> Counters: ...
