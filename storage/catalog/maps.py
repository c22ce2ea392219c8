"""Maps and indexes that let a catalog version be derived from another at a cost that does not depend on its size.

    version 1   dict ◀──────────────┬──────────────┐
    version 2            MapOverlay: 3 changes     │       a lookup tries the changes, and then the shared dict
    version 3                              MapOverlay: 5 changes

A statement can be preempted anywhere in this module, while other sessions use the same objects.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from itertools import compress
from operator import is_not
from sys import getsizeof
from typing import Any, TypeVar

import msgspec

from storage.catalog.objects import CatalogObject

Key = TypeVar("Key")
Value = TypeVar("Value")
KeysOf = Callable[[CatalogObject], Iterable[Hashable]]
"""A function of one record that returns the keys under which `Catalog.candidates` finds it."""

COPIED_MAX = 1000
"""The size up to which a map is copied for each version. Lookups in a plain dict are faster."""

CHANGES_MAX = 500
"""The number of changes beyond which an overlay becomes a plain dict again."""

ENTRY_BYTES = 300
"""The approximate memory of an entry or a record in a `KeyIndex`, apart from its key or its values."""

SPARE_BYTES = 8 << 20
"""By how much a `KeyIndex` may grow beyond twice its first size."""


class MapOverlay(Mapping[Key, Value]):
    """An immutable map: a shared dict with some changes, in which None removes a key. Iteration makes one copy."""

    __slots__ = ("_whole", "base", "changes")

    def __init__(self, base: Mapping[Key, Value], changes: dict[Key, Value | None]) -> None:
        self.base, self.changes = base, changes
        self._whole: dict[Key, Value] | None = None

    def whole(self) -> dict[Key, Value]:
        """Return the map as a dict, which the caller must not modify."""
        if self._whole is None:
            self._whole = _copied(self.base, self.changes)
        return self._whole

    def get(self, key: Key, default: Any = None) -> Any:
        found = self.changes[key] if key in self.changes else self.base.get(key)
        return default if found is None else found

    def __getitem__(self, key: Key) -> Value:
        found = self.changes[key] if key in self.changes else self.base[key]
        if found is None:
            raise KeyError(key)
        return found

    def __contains__(self, key: Any) -> bool:
        return self.get(key) is not None

    def __iter__(self) -> Iterator[Key]:
        return iter(self.whole())

    def __len__(self) -> int:
        return len(self.whole())

    def values(self) -> ValuesView[Value]:
        return self.whole().values()

    def items(self) -> ItemsView[Key, Value]:
        return self.whole().items()


def updated[Key, Value](before: Mapping[Key, Value], changes: Mapping[Key, Value | None]) -> Mapping[Key, Value]:
    """Return a map with these keys set or, for None, removed. `before` is unchanged."""
    if not changes:
        return before
    base, earlier = _parts(before)
    merged = {**earlier, **changes}
    if len(base) <= COPIED_MAX or len(merged) > CHANGES_MAX:
        return _copied(base, merged)
    return MapOverlay(base, merged)


def differing[Key, Value](mine: Mapping[Key, Value], other: Mapping[Key, Value]) -> list[Key]:
    """Return the keys of `mine` that `other` lacks or maps to another object."""
    (base, changes), (other_base, other_changes) = _parts(mine), _parts(other)
    keys = {*_not_identical(changes, other_changes), *(changes.keys() ^ other_changes.keys())}
    if base is not other_base:
        keys.update(_not_identical(base, other_base))
    return [key for key in keys if (value := mine.get(key)) is not None and value is not other.get(key)]


def _parts[Key, Value](whole: Mapping[Key, Value]) -> tuple[Mapping[Key, Value], Mapping[Key, Value | None]]:
    return (whole.base, whole.changes) if isinstance(whole, MapOverlay) else (whole, {})


def _not_identical[Key](mine: Mapping[Key, object], other: Mapping[Key, object]) -> Iterator[Key]:
    return compress(mine, map(is_not, mine.values(), map(other.get, mine), strict=False))


def _copied[Key, Value](base: Mapping[Key, Value], changes: Mapping[Key, Value | None]) -> dict[Key, Value]:
    found = dict(base)
    for key, value in changes.items():
        if value is None:
            found.pop(key, None)
        else:
            found[key] = value
    return found


class KeyIndex:
    """The OIDs of the records that have each key in some version of a catalog. All versions share one index.

    Entries are only ever added, so sessions can add theirs in any order, and stop at any point.

    Attributes:
        oids: The OIDs by key. They are complete for each map of objects that was passed to `cover`.
    """

    __slots__ = ("_bytes_max", "_covered", "_indexed", "_keys_of", "_size_bytes", "oids")

    def __init__(self, keys_of: KeysOf) -> None:
        self.oids: dict[Hashable, set[int]] = {}
        self._keys_of = keys_of
        self._covered: Mapping[int, CatalogObject] = {}
        self._indexed: dict[int, tuple[CatalogObject, int]] = {}  # with their sizes; lets a preempted `cover` continue
        self._size_bytes = self._bytes_max = 0

    @property
    def is_bloated(self) -> bool:
        """Check whether the index has grown so far beyond its first version that it should be built again.

        It also keeps the records and keys of rolled-back and temporary objects, which no other limit counts.
        """
        return 0 < self._bytes_max < self._size_bytes

    def cover(self, objects: Mapping[int, CatalogObject]) -> None:
        """Add the records of one version."""
        if objects is self._covered:
            return
        for oid in differing(objects, self._covered):
            known, known_bytes = self._indexed.get(oid, (None, 0))
            if (item := objects[oid]) is not known:
                for key in self._keys_of(item):
                    if oid not in (found := self.oids.setdefault(key, set())):
                        self._size_bytes += ENTRY_BYTES + getsizeof(key)
                        found.add(oid)
                size_bytes = ENTRY_BYTES + len(msgspec.msgpack.encode(item))
                self._indexed[oid] = item, size_bytes
                self._size_bytes += size_bytes - known_bytes
        self._covered = objects
        self._bytes_max = self._bytes_max or 2 * self._size_bytes + SPARE_BYTES
