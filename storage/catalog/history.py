"""An LRU cache of historical catalogs.

All snapshots between two catalog changes see the same catalogs, so one entry serves a whole time interval:

    ──┬──────────── v1 ───────────┬─────── v2 ───────┬──── now ──▶
      └ change    ▲   ▲ snapshots └ change           └ change: the current catalogs, not cached here

Loading an entry scans all catalog records (about 10 µs per table), and plans are cached by catalog version. Clients
that repeatedly read at nearby timestamps therefore pay these costs only once.
"""

from __future__ import annotations

from typing import NamedTuple

from storage.catalog.databases import Catalogs

CATALOGS_MAX = 8
"""Maximum number of cache entries. The least recently used one is evicted."""


class _Entry(NamedTuple):
    catalogs: Catalogs
    since: int
    """The oldest snapshot known to see these catalogs (commit timestamp, µs)."""
    until: int
    """The first snapshot that sees a later version."""


class CatalogCache:
    """Historical catalogs by the time interval in which they were current, most recently used last."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []

    def find(self, snapshot: int) -> Catalogs | None:
        """Return the catalogs at `snapshot` (commit timestamp, µs), or None if they are not cached."""
        for place, entry in enumerate(self._entries):
            if entry.since <= snapshot < entry.until:
                self._entries.append(self._entries.pop(place))
                return entry.catalogs
        return None

    def put(self, catalogs: Catalogs, snapshot: int, until: int) -> None:
        """Add catalogs to the cache.

        Args:
            snapshot: The snapshot at which they were loaded.
            until: Commit timestamp of the first catalog change after `snapshot`.
        """
        self._entries.append(_Entry(catalogs, min(catalogs.version, snapshot), until))
        del self._entries[:-CATALOGS_MAX]
