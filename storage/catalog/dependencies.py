"""The parts of a catalog that a plan depends on, found by recording the lookups of the code that makes the plan.

    Catalog ──▶ RecordingCatalog ──binder, planner──▶ plan
                       └──▶ CatalogDependencies.hold(a later catalog): would each lookup give the same result?

Objects are recorded one by one, and so are names that were not found, because a new object can hide another. Code that
lists one of the catalog's maps depends on all of it, and code that reads any other attribute on the whole catalog. No
caller has to know what it depends on, so a new feature cannot forget a dependency.

Values refer to collations and text search objects that planning need not look up. A plan therefore also depends on all
such objects that exist, and on the extensions and casts. Compiled code looks up the definition of a value's type when
it runs.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from storage import optimizations
from storage.catalog.catalog import Catalog, Member
from storage.catalog.maps import KeysOf, differing
from storage.catalog.objects import Routine, SchemaMember, UserType

Key = TypeVar("Key")
Value = TypeVar("Value")

_MAPS = frozenset({"_members", "_row_types", *[name for name in Catalog.__slots__ if name.endswith("_by_name")]})


class CatalogDependencies:
    """The lookups that were made in a catalog, with their results. It does not keep the catalog alive.

    Attributes:
        lookups: The keys that were looked up and their results, by the attribute name of the catalog's map.
        listed: The maps that were read as a whole, by attribute name.
        calls: The results of the catalog's methods, by (method, arguments).
        names: The dotted names that were looked up in a session's search path.
    """

    __slots__ = ("_holds_for", "_members", "_types", "by_oid", "calls", "is_everything", "listed", "lookups", "names")

    def __init__(self, catalog: Catalog) -> None:
        self._holds_for = catalog.database_oid, catalog.version
        self._types, self._members = catalog._type_by_name, catalog._members
        self.by_oid: dict[int, Any] = {}
        self.lookups: dict[str, dict[Any, Any]] = {"objects": self.by_oid}
        self.listed: dict[str, object] = {"extensions": catalog.extensions, "casts": catalog.casts}
        self.calls: dict[tuple[Callable[..., object], tuple[Hashable, ...]], object] = {}
        self.names: set[tuple[str, ...]] = set()
        self.is_everything = False

    def hold(self, catalog: Catalog) -> bool:
        """Check whether every lookup has the same result in `catalog`. Asking again for the same one is fast."""
        identity = catalog.database_oid, catalog.version
        if identity == self._holds_for:
            return True

        # A plan that depends on the whole catalog holds for no other version, and no plan holds in another database.
        if self.is_everything or catalog.database_oid != self._holds_for[0]:
            return False

        # Catalog versions share their unchanged objects, so a lookup must find the identical object, or again nothing.
        for name, results in self.lookups.items():
            find = getattr(catalog, name).get
            for key, found in results.items():
                if find(key) is not found:
                    return False

        # A map that was listed may have been rebuilt with the same contents.
        for name, whole in self.listed.items():
            if (now := getattr(catalog, name)) is not whole and now != whole:
                return False
        for (method, arguments), result in self.calls.items():
            if method(catalog, *arguments) != result:
                return False

        # Values can refer to schema members without a lookup, so none that existed may have changed. Routines are
        # exempt, because planning looks up each one that it uses.
        if self._members is not catalog._members:
            if any(
                kind is not Routine and differing(each, catalog._members.get(kind, {}))
                for kind, each in self._members.items()
            ):
                return False
            self._members = catalog._members

        self._holds_for = identity
        return True

    def has_same_types(self, catalog: Catalog) -> bool:
        """Check whether no type has been altered or dropped in `catalog`, including those that were not looked up."""
        if self._types is not catalog._type_by_name and differing(self._types, catalog._type_by_name):
            return False
        self._types = catalog._type_by_name
        return True

    def results(self) -> list[object]:
        """Return the objects that were looked up one by one, and None for each key that was not found."""
        return [found for results in self.lookups.values() for found in results.values()]


class RecordingCatalog(Catalog):
    """A catalog that records its lookups in `dependencies`."""

    __slots__ = ("_catalog", "dependencies")

    def __init__(self, catalog: Catalog) -> None:
        self._catalog, self.database_oid, self.extensions = catalog, catalog.database_oid, catalog.extensions
        self.casts = catalog.casts
        self.dependencies = dependencies = CatalogDependencies(catalog)
        self.objects = _Recording("objects", catalog.objects, dependencies)

    def __getattr__(self, name: str) -> Any:
        if name in _MAPS:
            setattr(self, name, recording := _Recording(name, getattr(self._catalog, name), self.dependencies))
            return recording
        if name == "_catalog":
            raise AttributeError("a plan used the catalog that it was made with")
        found = getattr(self._catalog, name)
        if name == "temporary_schema":
            self.dependencies.listed[name] = found
        else:
            self.dependencies.is_everything = True
        return found

    def records(self, catalog: Catalog) -> bool:
        """Check whether the lookups are made in `catalog`."""
        return catalog is self._catalog

    def _called[Value](self, method: Callable[..., Value], *arguments: Hashable) -> Value:
        """Record the result of a method, which changes less often than the maps that it reads."""
        found = self.dependencies.calls[method, arguments] = method(self._catalog, *arguments)
        return found

    def members(self, kind: builtins.type[Member], schema_oid: int, name: str) -> Sequence[Member]:
        return self._called(Catalog.members, kind, schema_oid, name)

    def has_members(self, kind: builtins.type[SchemaMember]) -> bool:
        return self._called(Catalog.has_members, kind)

    def types_named(self, name: str) -> list[UserType]:
        return self._called(Catalog.types_named, name)

    def derived[Value](self, compute: Callable[[Catalog], Value]) -> Value:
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
            for name in ("_catalog", *self.dependencies.lookups):
                setattr(self, name, None)  # An interruption may have left it unset.
                delattr(self, name)


class _Recording(Mapping[Key, Value]):
    """The map of a catalog that has the attribute name `name`, whose lookups are added to `dependencies`."""

    __slots__ = ("_dependencies", "_found", "_name", "_whole")

    def __init__(self, name: str, whole: Mapping[Key, Value], dependencies: CatalogDependencies) -> None:
        self._name, self._whole, self._dependencies = name, whole, dependencies
        self._found = dependencies.lookups.setdefault(name, {})

    def __getitem__(self, key: Key) -> Value:
        self._found[key] = self._whole.get(key)
        return self._whole[key]

    def _listed(self) -> Mapping[Key, Value]:
        if self._name in ("objects", "_by_name", "_row_types"):  # These are large, and most DDL changes them.
            self._dependencies.is_everything = True
        else:
            self._dependencies.listed[self._name] = self._whole
        return self._whole

    def __iter__(self) -> Iterator[Key]:
        return iter(self._listed())

    def __len__(self) -> int:
        return len(self._listed())
