"""The catalogs of a storage view: the newest ones, which follow the events, and those of older snapshots."""

from __future__ import annotations

import struct
from collections import ChainMap
from collections.abc import Iterable, Iterator
from typing import Any, Protocol

import msgspec

from journal.event import Event
from storage.catalog.databases import Catalogs, CurrentCatalog, first_catalogs
from storage.catalog.history import CatalogCache
from storage.catalog.objects import (
    C_LOCALE,
    CATALOG_STORAGE_ID,
    DATABASE_OID,
    FIRST_USER_STORAGE_ID,
    CatalogObject,
    Database,
    Index,
    Locale,
    Table,
    decode_object,
)
from storage.encoding import keys
from storage.encoding.versions import inverted, stored_under, timestamp_of
from storage.mvcc.garbage import dropped_record
from storage.mvcc.row_counts import RowCounts
from storage.mvcc.store import VersionedStore

CATALOG_PREFIX = keys.prefix(CATALOG_STORAGE_ID, 0)

Records = list[tuple[bytes, bytes]]
"""Records that queue dropped data for garbage collection. They must be written together with their events."""


class AppliedEvents(Protocol):
    """What the catalog history and the table sizes read of their `storage.view.StorageView`."""

    store: VersionedStore
    snapshot: int

    @property
    def horizon(self) -> int: ...

    def written_database(self) -> Any: ...


class CatalogHistory:
    """The catalogs of all databases at every retained snapshot.

    Attributes:
        newest: The catalogs at the frontier.
        is_within_ddl: A multi-part DDL event is incomplete. Only its first part is flagged as DDL.
        has_changes: `note` has seen a whole event that `advance` has not put into effect.
    """

    def __init__(self, view: AppliedEvents, row_counts: RowCounts) -> None:
        self._view = view
        self._row_counts = row_counts
        self._first_locale = C_LOCALE
        self._cache = CatalogCache()
        self._current_catalogs: dict[int, CurrentCatalog] = {}
        self._changed_objects: dict[int, CatalogObject | None] = {}  # applied but not yet in `newest`
        self._changed_version = 0
        self._filled: dict[bytes, int] = {}  # the key prefixes that those events wrote to, with a commit timestamp
        self._released: dict[bytes, int] = {}  # the same for the prefixes that indexes have given up
        self.is_within_ddl = self.has_changes = False
        self.newest = self.load_catalogs(view.snapshot)

    def current_catalog(self, database: int) -> CurrentCatalog:
        """Return a reference that tracks a database's newest catalog. Raises KeyError for an unknown database."""
        current = self._current_catalogs.get(database)
        if current is None:
            current = self._current_catalogs[database] = CurrentCatalog(self.newest.by_database[database])
        return current

    def assume_locale(self, locale: Locale) -> None:
        """Give the initial databases this locale for as long as the journal has no catalog record."""
        self._first_locale = locale
        if not self.newest.version:
            self._set_catalogs(first_catalogs(locale))

    def load_catalogs(self, snapshot: int) -> Catalogs:
        """Load the catalogs as of `snapshot` from RocksDB."""
        found: dict[int, CatalogObject | None] = {}
        version = 0
        suffix = inverted(snapshot)
        last = b""
        for stored, value in stored_under(self._view.written_database(), CATALOG_PREFIX):
            key = stored[:-8]
            if key == last or stored[-8:] < suffix:
                continue
            last = key
            commit_ts = timestamp_of(stored)
            version = max(version, commit_ts)
            oid = int.from_bytes(key[keys.PREFIX_LENGTH :], "big")
            found[oid] = _with_version(decode_object(value), commit_ts) if value else None
        return first_catalogs().replace(found, version).at(version) if found else first_catalogs(self._first_locale)

    def catalogs_at(self, snapshot: int) -> Catalogs:
        """Return the catalogs as of `snapshot`, from the cache if they were requested recently.

        A returned catalog's version distinguishes it from every other catalog of its database that a retained snapshot
        can see.

        Args:
            snapshot: A commit timestamp (µs) between the garbage collection cutoff (`horizon`) and that of the last
                applied event, inclusive.
        """
        if snapshot >= self.newest.version:
            return self.newest
        found = self._cache.find(snapshot)
        if found is None:
            found = self.load_catalogs(snapshot)
            if found.version < self._view.horizon:
                # The tombstones of dropped objects may have been garbage-collected, and with them the true version. No
                # other catalog up to the horizon can be read, so the horizon serves as the version.
                found = found.at(self._view.horizon)
            self._cache.put(found, snapshot, self._next_catalog_change(snapshot))
        return found

    def last_known(self, oid: int) -> CatalogObject | None:
        """Return a catalog object, or its last version if it was dropped.

        Returns None if the object never existed or its history has been garbage-collected.
        """
        found = self.newest.find(oid)
        if found is not None:
            return found
        key = CATALOG_PREFIX + oid.to_bytes(4, "big")
        dropped = self._view.store.get_version(key, self._view.snapshot)
        if dropped is None or dropped[0] <= self._view.horizon:
            return None
        last = self._view.store.get_version(key, dropped[0] - 1)
        return _with_version(decode_object(last[1]), last[0]) if last is not None and last[1] else None

    def _next_catalog_change(self, snapshot: int) -> int:
        """Return the commit timestamp of the first catalog change after `snapshot`. One must exist."""
        change = self.newest.version
        for stored, _ in stored_under(self._view.written_database(), CATALOG_PREFIX):
            if snapshot < (commit_ts := timestamp_of(stored)) < change:
                change = commit_ts
        return change

    def has_prefix(self, prefix: bytes) -> bool:
        """Check whether the newest catalogs have a table, index or database with this key prefix, or reserve it."""
        storage, index_id = struct.unpack(">IH", prefix)
        if storage - keys.FIRST_LARGE_OBJECTS_STORAGE_ID in self.newest.by_database:
            return True
        table = self.newest.table_stored_at(storage)
        if table is None or index_id == 0:
            return table is not None or storage in self.newest.first.database.reserved_storage
        indexes = [self.newest.find(oid) for oid in table.indexes]
        return any(isinstance(index, Index) and index_id in index.index_ids for index in indexes)

    def note_staged(self, places: Iterable[bytes], commit_ts: int) -> None:
        """Record the key prefixes to which the next DDL event has written before it committed."""
        self._filled.update(dict.fromkeys(places, commit_ts))

    def note(self, event: Event) -> Records:
        """Record the catalog changes of an event or part."""
        records: Records = []
        if not event.part:
            if self.is_within_ddl:
                # The same event is being delivered again from its start.
                self._changed_objects, self._filled, self._released = {}, {}, {}
            elif event.more:
                records = self.advance()  # earlier changes take effect now, this event's with its last part
        self.is_within_ddl, self.has_changes = event.more, not event.more
        self._filled.update({write[0][: keys.PREFIX_LENGTH]: event.commit_ts for write in event.writes})
        changed = self._changed_objects
        # The objects as they were before this event, if they differ from `newest`. A large event's do not.
        earlier: ChainMap[int, CatalogObject | None] = ChainMap({}, changed)
        for oid, after in changed_objects(event):
            before = changed[oid] if oid in changed else self.newest.find(oid)
            earlier.maps[0].setdefault(oid, before)
            changed[oid] = after
            self._changed_version = event.commit_ts
            if isinstance(before, Table) and (not isinstance(after, Table) or after.storage != before.storage):
                records.append(dropped_record(struct.pack(">I", before.storage), event.commit_ts))
                self._row_counts.dropped(before.storage, self.newest.database_of(oid) or 0)
            elif isinstance(before, Index) and (not isinstance(after, Index) or after.index_id != before.index_id):
                is_pending = not event.part and before.table in earlier
                table = earlier[before.table] if is_pending else self.newest.find(before.table)
                if isinstance(table, Table):
                    for index_id in before.index_ids:
                        self._released[keys.prefix(table.storage, index_id)] = event.commit_ts
            elif isinstance(before, Database) and after is None:
                records.append(dropped_record(keys.large_objects_prefix(oid)[:4], event.commit_ts))
            elif oid == DATABASE_OID and isinstance(before, Database) and isinstance(after, Database):
                for storage in sorted({*before.reserved_storage} - {*after.reserved_storage}):
                    self._filled[keys.prefix(storage, 0)] = event.commit_ts
        return records

    def advance(self) -> Records:
        """Put the recorded changes into effect."""
        records: Records = []
        if self._changed_objects:
            catalogs, version = self.newest, self._changed_version
            if not catalogs.version and self._first_locale != C_LOCALE:
                catalogs = first_catalogs().at(version)  # see `first_catalogs`
            self._set_catalogs(catalogs.replace(self._changed_objects, version))
            self._changed_objects = {}
        # No record names a table or index that one transaction has both filled and dropped, truncated or rewritten.
        for place, commit_ts in self._filled.items():
            if place >= keys.prefix(FIRST_USER_STORAGE_ID, 0) and not self.has_prefix(place):
                dropped = place if self.has_prefix(place[:4] + bytes(2)) else place[:4]
                records.append(dropped_record(dropped, max(commit_ts, self.newest.version)))
        # REINDEX CONCURRENTLY passes a prefix from one index to another.
        records += [dropped_record(*each) for each in self._released.items() if not self.has_prefix(each[0])]
        self._filled, self._released, self.has_changes = {}, {}, False
        return records

    def _set_catalogs(self, catalogs: Catalogs) -> None:
        self.newest = catalogs
        for database, current in [*self._current_catalogs.items()]:
            catalog = catalogs.of(database)
            if catalog is None:
                del self._current_catalogs[database]
                catalog = current.catalog.replace({database: None}, catalogs.version)
            current.catalog = catalog
            current.has_published |= any(catalog.publications)


def owned_prefixes(catalogs: Catalogs) -> set[bytes]:
    """Return the key prefixes of all tables, indexes and large objects."""
    owned = set(map(keys.large_objects_prefix, catalogs.by_database))
    for table in catalogs.tables():
        indexes = [catalogs.find(oid) for oid in table.indexes]
        index_ids = [0, *[each for index in indexes if isinstance(index, Index) for each in index.index_ids]]
        owned.update([keys.prefix(table.storage, index_id) for index_id in index_ids])
    return owned


def changed_objects(event: Event) -> Iterator[tuple[int, CatalogObject | None]]:
    """Yield (OID, new object or None if dropped) for each catalog write in an event or event part."""
    for key, value, _ in event.writes:
        if key[: keys.PREFIX_LENGTH] == CATALOG_PREFIX:
            oid = int.from_bytes(key[keys.PREFIX_LENGTH :], "big")
            yield oid, _with_version(decode_object(value), event.commit_ts) if value else None


def _with_version(item: CatalogObject, version: int) -> CatalogObject:
    return msgspec.structs.replace(item, version=version)
