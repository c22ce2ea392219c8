"""The catalog: the relations, columns, constraints, sequences, views and roles that exist at one timestamp.

A `Catalog` is an immutable snapshot. DDL builds a new one with `replace`-style methods and records which relation OIDs
changed. The changed records are sent in the proposal like any other row (one msgpack record per object, in the reserved
catalog relation, storage id 1). As a result, `AS OF` queries see the schema of their time, and a restart loads the
catalog with one scan.

    Catalog
      ├─ schemas       oid → Schema
      ├─ relations     oid → Relation: Table | View | Sequence | Index
      │                (one OID space and one namespace, like pg_class)
      ├─ types         oid → UserType: EnumType | Domain | CompositeType | UserRange | UserMultirange | InstalledType
      ├─ members       oid → SchemaMember, such as a Routine or Collation
      ├─ casts         (source type, target type) → UserCast
      ├─ roles         oid → Role
      ├─ publications  oid → Publication
      ├─ extensions    name → Extension
      └─ databases     oid → Database: its owner, and the ACLs of objects in it that have no record of their own

One `Catalog` holds what the sessions of one database see: the cluster-wide roles and databases, and the objects of that
database. `storage.catalog.databases` holds the catalogs of all databases. The record classes are in
`storage.catalog.objects`.
"""

from __future__ import annotations

import builtins
import re
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import Any, TypeVar, cast

import msgspec

from storage.catalog import type_oids
from storage.catalog.maps import KeyIndex, KeysOf, updated
from storage.catalog.objects import (
    DATABASE_OID,
    CatalogObject,
    Database,
    EventTrigger,
    Extension,
    Index,
    InstalledType,
    Publication,
    Relation,
    Role,
    Routine,
    Schema,
    SchemaMember,
    Table,
    TableAttachment,
    UserCast,
    UserType,
    View,
    is_temporary,
)
from storage.catalog.objects import Sequence as SequenceRecord
from storage.catalog.references import unresolved_texts

Member = TypeVar("Member", bound=SchemaMember)

_MENTIONED_MIN = 1000
_MENTION = re.compile(rb"(?<![0-9])[0-9]{4,10}(?![0-9])")
"""Matches the numbers from `_MENTIONED_MIN` on that are short enough to be OIDs."""
_MENTIONS_MAX, _SEARCHED_BYTES_MAX = 200, 256 << 10
"""A record with more numbers or bytes, such as one with a long comment, has only the key `_ANY_OID`."""
_ANY_OID = -1


class Catalog:
    """An immutable set of the catalog objects of one database, with the lookups that name resolution needs.

    `version` is the newest version of any of its objects, and is part of plan cache keys. Names are matched exactly, so
    callers must case-fold them first.

    Attributes:
        database_oid: OID of the database.
        temporary_schema: The temporary schema of the session that owns this catalog, if it has one. The name `pg_temp`
            also resolves to it.
    """

    __slots__ = (
        "_by_name", "_publication_by_name", "_role_by_name", "_row_types", "_schema_by_name", "_type_by_name",
        "_database_by_name", "_derived", "_indexes", "_members", "_protected", "database_oid", "extensions",
        "casts", "event_triggers", "objects", "temporary_schema", "version",
    )  # fmt: skip

    def __init__(self, objects: dict[int, CatalogObject], version: int, database_oid: int = DATABASE_OID) -> None:
        self.objects: Mapping[int, CatalogObject] = objects
        self.version = version
        self.database_oid = database_oid
        self.temporary_schema: Schema | None = None
        self._schema_by_name: Mapping[str, Schema] = {}
        self._role_by_name: Mapping[str, Role] = {}
        self._database_by_name: Mapping[str, Database] = {}
        self._publication_by_name: Mapping[str, Publication] = {}
        self._by_name: Mapping[tuple[int, str], Relation] = {}
        self._type_by_name: Mapping[tuple[int, str], UserType] = {}
        self._members: dict[builtins.type, Mapping[tuple[int, str], list[Any]]] = {}
        self.casts: Mapping[tuple[int, int], UserCast] = {}
        self._row_types: Mapping[int, Table | View] = {}
        self._derived: dict[Callable[[Catalog], Any], Any] = {}
        self._indexes: dict[KeysOf, KeyIndex] = {}  # shared with the catalogs that `replace` makes
        self._protected: tuple[object, Catalog | None] = (None, None)
        self.extensions: Mapping[str, Extension] = {}
        self.event_triggers: Mapping[str, EventTrigger] = {}
        self._update_lookups((), objects.values())

    def replace(self, changed: dict[int, CatalogObject | None], version: int) -> Catalog:
        """Return a new catalog at `version`, with the `changed` objects (by OID) added, replaced or, if None, removed.

        The data types that an extension provides are added or removed together with the extension.
        """
        before = self.objects
        if any(isinstance(item, Extension) for oid, new in changed.items() for item in (before.get(oid), new)):
            changed = self._with_extension_types(changed)
        new = Catalog.__new__(Catalog)
        for name in Catalog.__slots__:
            setattr(new, name, getattr(self, name))
        new.objects, new.version, new._derived, new._protected = updated(before, changed), version, {}, (None, None)
        new._update_lookups([*filter(None, map(before.get, changed))], [*filter(None, changed.values())])
        return new

    def _update_lookups(self, removed: Collection[CatalogObject], added: Collection[CatalogObject]) -> None:
        """Replace the lookups that these objects are in. Other catalogs may share the former ones."""
        # None deletes an entry. Removals come first, so that the new version of a changed object replaces the old one.
        # Schema members can share a name, as overloaded routines do, so the whole group of a name is collected by OID.
        changes: dict[str, dict[Any, Any]] = {}
        members: dict[builtins.type, dict[tuple[int, str], dict[int, Any]]] = {}
        for items, is_added in ((removed, False), (added, True)):
            for item in items:
                entry = item if is_added else None
                if isinstance(item, SchemaMember):
                    kind, name = type(item), (item.schema, item.name)
                    if name not in members.setdefault(kind, {}):
                        members[kind][name] = {each.oid: each for each in self.members(kind, *name)}
                    members[kind][name][item.oid] = entry
                    continue
                for lookup, key in _lookup_keys(item):
                    changes.setdefault(lookup, {})[key] = entry

        for lookup, entries in changes.items():
            setattr(self, lookup, updated(getattr(self, lookup), entries))

        schema = self._schema_by_name.get("pg_temp")
        self.temporary_schema = schema if schema is not None and is_temporary(schema.oid) else None

        # Each group becomes a list in OID order. Empty groups and kinds are removed, as if they had never existed.
        for kind, named in members.items():
            lists = {name: sorted(filter(None, by_oid.values()), key=_oid_of) for name, by_oid in named.items()}
            by_name = updated(self._members.get(kind, {}), {name: each or None for name, each in lists.items()})
            self._members = {**self._members, kind: by_name}
            if not any(lists.values()) and not by_name:
                del self._members[kind]

    def with_protection_of(
        self,
        current: Catalog,
        resolve_calls: Callable[[Catalog, set[str]], dict[int, CatalogObject]],
        *,
        is_historical: bool,
    ) -> Catalog:
        """Return this older snapshot's catalog with the routines, casts and views of `current`, at the same version.

        Names find only the current routines. A dropped one remains for the old definitions that have its OID.

        Args:
            resolve_calls: Returns a catalog's objects, in which calls of routines with the given names have OIDs.
                Otherwise a newer routine could take over a call in a definition without references.
            is_historical: Views keep their old query and owner, and gain the security options that they have now.
        """
        if current is self:
            return self
        key, found = self._protected
        if key != (current.version, is_historical):
            pairs = (self, current), (current, self)
            names = {each.name for a, b in pairs for each in a.all_members(Routine) if b.objects.get(each.oid) != each}
            objects = resolve_calls(self, names)
            for former in self.casts.values():
                del objects[former.oid]
            for oid, now in sorted(current.objects.items(), key=lambda pair: not isinstance(pair[1], Schema)):
                then = objects.get(oid)
                if isinstance(now, Schema) and then is None:  # It may hold routines, whatever had its name before.
                    is_taken = self.schema(now.name) is not None
                    objects[oid] = msgspec.structs.replace(now, name=f"pg_{oid}") if is_taken else now
                elif isinstance(now, UserCast) or (isinstance(now, Routine) and now.schema in objects):
                    objects[oid] = now
                elif isinstance(now, View) and isinstance(then, View) and now is not then:
                    objects[oid] = _protected_view(then, now, is_historical)
            routines = {name: each for name, each in current._members.get(Routine, {}).items() if name[0] in objects}
            found = None
            if objects != self.objects or routines != self._members.get(Routine, {}):
                found = Catalog(objects, self.version, self.database_oid)
                found._members[Routine] = routines
            self._protected = (current.version, is_historical), found
        return found or self

    def _with_extension_types(self, changed: dict[int, CatalogObject | None]) -> dict[int, CatalogObject | None]:
        complete = dict(changed)
        for oid in changed:
            former = self.objects.get(oid)
            if isinstance(former, Extension):
                complete.update(dict.fromkeys([made.oid for made in former.types]))
        for item in changed.values():
            if isinstance(item, Extension):
                complete.update({made.oid: made for made in item.types})
        return complete

    def holder_of(self, oid: int) -> Extension | None:
        """Return the extension whose record contains type `oid`, or None if the object has its own record."""
        if not isinstance(self.objects.get(oid), InstalledType):
            return None
        return next((item for item in self.extensions.values() if any(made.oid == oid for made in item.types)), None)

    def schema(self, name: str) -> Schema | None:
        """Look up a user schema by name. pg_catalog, information_schema and sys are in
        `frontend/sql/system_catalog`.
        """
        return self._schema_by_name.get(name)

    def relation(self, schema_oid: int, name: str) -> Relation | None:
        """Return the table, view, index or sequence with this name in the schema, or None."""
        return self._by_name.get((schema_oid, name))

    def relation_in(self, schemas: Iterable[str], name: str) -> Relation | None:
        """Return the relation with this name in the first of the named schemas that has one, or None."""
        for schema in map(self.schema, schemas):
            if schema is not None and (found := self.relation(schema.oid, name)) is not None:
                return found
        return None

    def all_of[Kind: CatalogObject](self, kind: builtins.type[Kind]) -> list[Kind]:
        """Return the objects of a class and its subclasses, in the order of `objects`."""
        return [item for item in self.objects.values() if isinstance(item, kind)]

    def candidates(self, keys_of: KeysOf, keys: Iterable[Hashable]) -> list[CatalogObject]:
        """Return, in OID order, the objects to which `keys_of` gives one of these keys, and possibly some others.

        The first call with a function reads all objects. Later ones, in any version, read only the changed objects.
        """
        index = self._index(keys_of)
        oids = set[int]().union(*[index.get(key, ()) for key in keys])
        return [*filter(None, map(self.objects.get, sorted(oids)))]

    def _index(self, keys_of: KeysOf) -> Mapping[Hashable, set[int]]:
        index = self._indexes.get(keys_of)
        if index is None or index.is_bloated:
            index = self._indexes[keys_of] = KeyIndex(keys_of)
        index.cover(self.objects)
        return index.oids

    def mentioning(self, *oids: int) -> list[CatalogObject]:
        """Return, in OID order, the objects whose records contain one of these OIDs, and possibly some others.

        The OID may be in any field or stored definition, so a new kind of dependency needs no code here. That of a type
        or relation also stands for its row type and array type.
        """
        wanted = set(oids)
        for item in map(self.objects.get, oids):
            if isinstance(item, Table | View) and item.type:
                wanted |= {item.type, item.array_type or item.type}
            elif isinstance(item, UserType):
                wanted.add(type_oids.array_of(item.oid))
        if min(wanted, default=_MENTIONED_MIN) < _MENTIONED_MIN:
            return sorted(self.objects.values(), key=_oid_of)
        return self.candidates(_mentions, [*wanted, _ANY_OID])

    def naming(self, words: Collection[str]) -> list[CatalogObject]:
        """Return, in OID order, the objects with one of these words in `unresolved_texts`, and possibly others."""
        texts = list(self._index(unresolved_texts)) if words else ()
        return self.candidates(unresolved_texts, [text for word in words for text in texts if word in str(text)])

    def owned_sequences(self, table: int) -> list[SequenceRecord]:
        """Return the sequences that belong to the columns of the relation with this OID, in OID order."""
        found = self.candidates(_owning_table, [table])
        return [item for item in found if isinstance(item, SequenceRecord) and item.owned_by_table == table]

    def table_stored_at(self, storage: int) -> Table | None:
        """Return the table that has this storage id, or None."""
        found = self.candidates(_storage, [storage])
        return next((item for item in found if isinstance(item, Table) and item.storage == storage), None)

    def members[Member: SchemaMember](
        self, kind: builtins.type[Member], schema_oid: int, name: str
    ) -> Sequence[Member]:
        """Return the objects of one kind with this name in the schema. Only routines can be more than one."""
        by_name = self._members.get(kind)
        return () if by_name is None else by_name.get((schema_oid, name), ())

    def all_members[Member: SchemaMember](self, kind: builtins.type[Member]) -> list[Member]:
        """Return the objects of one kind in all schemas, ordered by OID."""
        found = [item for items in self._members.get(kind, {}).values() for item in items]
        return sorted(found, key=_oid_of)

    def attachments_of(self, table: int) -> list[TableAttachment]:
        """Return the schema members that are defined on the table with this OID."""
        kinds = [kind for kind in self._members if issubclass(kind, TableAttachment)]
        return [item for kind in kinds for item in self.all_members(kind) if item.table == table]

    def has_members(self, kind: builtins.type[SchemaMember]) -> bool:
        """Check whether any object of this kind exists."""
        return kind in self._members

    def in_schema(self, schema_oid: int, name: str) -> list[CatalogObject]:
        """Return the objects of all kinds with this name in the schema, ordered by OID."""
        key = schema_oid, name
        found = [self._by_name.get(key), self._type_by_name.get(key)]
        found += [item for by_name in self._members.values() for item in by_name.get(key, ())]
        return sorted(filter(None, found), key=_oid_of)

    def named(self, name: str) -> list[Relation | UserType]:
        """Return the relations and types with this name in all schemas, ordered by OID."""
        keys = {(schema.oid, name) for schema in self._schema_by_name.values()}
        found = [item for key in keys for item in (self._by_name.get(key), self._type_by_name.get(key)) if item]
        return sorted(found, key=_oid_of)

    def types_named(self, name: str) -> list[UserType]:
        """Return the user-defined types with this name in all schemas, ordered by OID."""
        return [item for item in self.named(name) if isinstance(item, UserType)] if self._type_by_name else []

    def type(self, schema_oid: int, name: str) -> UserType | None:
        """Return the user-defined type with this name in the schema, or None.

        Row types are not included: they are found under the names of their relations.
        """
        return self._type_by_name.get((schema_oid, name))

    def user_type(self, oid: int) -> UserType | None:
        """Return the record of a user-defined type (for an array type, of its element type), or None."""
        item = self.objects.get(type_oids.element_of(oid) or oid) if type_oids.is_user_type(oid) else None
        return item if isinstance(item, UserType) else None

    @property
    def types(self) -> Iterable[UserType]:
        """Return all user-defined types."""
        return self._type_by_name.values()

    def relation_of_type(self, oid: int) -> Table | View | None:
        """Return the relation whose row type, or array of the row type, is `oid`; None if there is none."""
        return self._row_types.get(oid)

    def derived[Derived](self, compute: Callable[[Catalog], Derived]) -> Derived:
        """Return `compute(self)`, which is computed once for this catalog. Callers must not modify it."""
        if compute not in self._derived:
            self._derived[compute] = compute(self)
        return cast(Derived, self._derived[compute])

    def table(self, oid: int) -> Table:
        """Return the table with this OID. Raises KeyError if there is none."""
        item = self.objects[oid]
        if not isinstance(item, Table):
            raise KeyError(oid)
        return item

    def index(self, oid: int) -> Index:
        """Return the index with this OID. Raises KeyError if there is none."""
        item = self.objects[oid]
        if not isinstance(item, Index):
            raise KeyError(oid)
        return item

    def indexes_of(self, table: Table) -> list[Index]:
        """Return the table's indexes in OID order, including that of the primary key."""
        return [self.index(oid) for oid in table.indexes]

    def role(self, name: str) -> Role | None:
        """Return the role with this name, or None."""
        return self._role_by_name.get(name)

    def publication(self, name: str) -> Publication | None:
        """Return the publication with this name, or None."""
        return self._publication_by_name.get(name)

    @property
    def publications(self) -> Iterable[Publication]:
        """Return all publications of the database."""
        return self._publication_by_name.values()

    @property
    def database(self) -> Database:
        """Return the record of the database that this catalog describes."""
        item = self.objects.get(self.database_oid)
        return item if isinstance(item, Database) else _NAMELESS

    @property
    def databases(self) -> Iterable[Database]:
        """Return all databases of the cluster, ordered by OID."""
        return sorted(self._database_by_name.values(), key=_oid_of)

    def database_named(self, name: str) -> Database | None:
        """Return the database with this name, or None."""
        return self._database_by_name.get(name)


def _lookup_keys(item: CatalogObject) -> list[tuple[str, Hashable]]:
    """Return (attribute of `Catalog`, key) for each lookup that finds an object other than a schema member."""
    match item:
        case Table() | View() if item.type:
            # A relation is also found by the OIDs of its row type and of that type's array.
            types = item.type, item.array_type or item.type
            return [("_by_name", (item.schema, item.name)), ("_row_types", types[0]), ("_row_types", types[1])]
        case Table() | View() | Index() | SequenceRecord():
            return [("_by_name", (item.schema, item.name))]
        case Schema():
            # The session's temporary schema has the alias pg_temp.
            return [("_schema_by_name", name) for name in (item.name, *["pg_temp"] * is_temporary(item.oid))]
        case EventTrigger():
            return [("event_triggers", item.name)]
        case UserCast():
            return [("casts", (item.source_type, item.target_type))]
        case Role():
            return [("_role_by_name", item.name)]
        case Database():
            return [("_database_by_name", item.name)]
        case Publication():
            return [("_publication_by_name", item.name)]
        case Extension():
            return [("extensions", item.name)]
    return [("_type_by_name", (item.schema, item.name))] if isinstance(item, UserType) else []


def _oid_of(item: CatalogObject) -> int:
    return item.oid


def _mentions(item: CatalogObject) -> set[int]:
    text = msgspec.json.encode(item)
    found = set(map(int, _MENTION.findall(text))) if len(text) <= _SEARCHED_BYTES_MAX else {_ANY_OID}
    return found if len(found) <= _MENTIONS_MAX else {_ANY_OID}


def _owning_table(item: CatalogObject) -> list[int]:
    return [item.owned_by_table] if isinstance(item, SequenceRecord) else []


def _storage(item: CatalogObject) -> list[int]:
    return [item.storage] if isinstance(item, Table) else []


def _protected_view(then: View, now: View, is_historical: bool) -> View:
    if not is_historical:  # The old version makes a transaction that writes through the view fail.
        return msgspec.structs.replace(now, name=then.name, schema=then.schema, version=then.version)
    # The old query may have relied on an option that is off now.
    enabled = {name: value for name, value in now.options.items() if value.lower().startswith(("t", "y", "on", "1"))}
    return msgspec.structs.replace(then, options={**then.options, **enabled})


_NAMELESS = Database(oid=DATABASE_OID, name="postgres")
"""Placeholder for catalogs that have no database records, as built by tests."""
