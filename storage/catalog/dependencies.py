"""The parts of a catalog that a plan depends on, found by recording the lookups of the code that makes the plan.

    Catalog ──▶ RecordingCatalog ──binder, planner──▶ plan
                       └──▶ CatalogDependencies.hold(a later catalog): would each lookup give the same result?

Relations are recorded one by one, and so are names that were not found, because a new table can hide another. All other
objects change rarely, and a plan depends on all of them. Code that lists all objects or reads the version depends on
the whole catalog. No caller has to know what it depends on, so a new feature cannot forget a dependency.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, TypeVar

from storage import optimizations
from storage.catalog.catalog import Catalog
from storage.catalog.maps import KeysOf
from storage.catalog.objects import Table, View

Key = TypeVar("Key")
Value = TypeVar("Value")


class CatalogDependencies:
    """The lookups that were made in a catalog, with their results. It does not keep the catalog alive."""

    __slots__ = ("_holds_for", "_others", "by_name", "by_oid", "by_type", "is_everything", "names")

    def __init__(self, catalog: Catalog) -> None:
        self._holds_for = catalog.database_oid, catalog.version
        self._others = catalog.other_than_relations()
        self.by_oid: dict[int, Any] = {}
        self.by_name: dict[tuple[int, str], Any] = {}
        self.by_type: dict[int, Any] = {}
        self.names: set[tuple[str, ...]] = set()  # the dotted names that were looked up in a session's search path
        self.is_everything = False

    def hold(self, catalog: Catalog) -> bool:
        """Check whether every lookup has the same result in `catalog`. Asking again for the same one is fast."""
        identity = catalog.database_oid, catalog.version
        if identity == self._holds_for:
            return True
        if (
            self.is_everything
            or self._others != catalog.other_than_relations()
            or any(catalog.objects.get(oid) is not found for oid, found in self.by_oid.items())
            or any(catalog.relation(*name) is not found for name, found in self.by_name.items())
            or any(catalog.relation_of_type(oid) is not found for oid, found in self.by_type.items())
        ):
            return False
        self._holds_for = identity
        return True


class RecordingCatalog(Catalog):
    """A catalog that records its lookups of relations in `dependencies`."""

    __slots__ = ("_catalog", "dependencies")

    def __init__(self, catalog: Catalog) -> None:
        for name in Catalog.__slots__:
            if name != "version":
                setattr(self, name, getattr(catalog, name))
        self._catalog = catalog
        self.dependencies = dependencies = CatalogDependencies(catalog)
        self.objects = _Recording(catalog.objects, dependencies.by_oid, dependencies)
        self._by_name = _Recording(catalog._by_name, dependencies.by_name, dependencies)

    def __getattr__(self, name: str) -> Any:
        if name != "version":
            raise AttributeError(f"a plan used the catalog that it was made with ({name})")
        self.dependencies.is_everything = True
        return self._catalog.version

    def relation_of_type(self, oid: int) -> Table | View | None:
        found = self.dependencies.by_type[oid] = self._catalog.relation_of_type(oid)
        return found

    def derived(self, compute: Callable[[Catalog], Value]) -> Value:
        self.dependencies.is_everything = True
        return self._catalog.derived(compute)

    def _index(self, keys_of: KeysOf) -> Mapping[Hashable, set[int]]:
        self.dependencies.is_everything = True
        return self._catalog._index(keys_of)

    def __enter__(self) -> RecordingCatalog:
        return self

    def __exit__(self, *error: object) -> None:
        """With `check_plans`, make later lookups fail. A plan must not keep a catalog, because it outlives it."""
        if optimizations.check_plans:
            del self.objects, self._by_name, self._catalog


class _Recording(Mapping[Key, Value]):
    """A dict of a catalog, whose lookups are added to `found`."""

    __slots__ = ("_dependencies", "_found", "_whole")

    def __init__(self, whole: Mapping[Key, Value], found: dict[Key, Any], dependencies: CatalogDependencies) -> None:
        self._whole, self._found, self._dependencies = whole, found, dependencies

    def __getitem__(self, key: Key) -> Value:
        self._found[key] = self._whole.get(key)
        return self._whole[key]

    def __iter__(self) -> Iterator[Key]:
        self._dependencies.is_everything = True
        return iter(self._whole)

    def __len__(self) -> int:
        self._dependencies.is_everything = True
        return len(self._whole)
