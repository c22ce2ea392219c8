"""Table metadata for logical decoding: how to decode and identify the rows of one version of a table."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.types.registry import type_by_oid
from frontend.types.streamed_size import RowLimit
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import Column, Domain, Index, MaterializedView, Table, UserType
from storage.catalog.partitions import ancestors
from storage.encoding import keys
from storage.encoding.rows import table_decoder

Mask = Callable[[Any], Any]


class KeyOnly(list[Any]):
    """A row of which only the primary key is known."""


OMITTED = object()


class PartialRow(list[Any]):
    """A row with `OMITTED` values, which are too large to be sent (`frontend.types.streamed_size`) or have expired."""

    def with_nulls(self) -> list[Any]:
        """Return the row with NULL for the omitted values."""
        return [None if value is OMITTED else value for value in self]


class StreamedType(NamedTuple):
    """A user-defined type, and the schema and name under which logical replication announces it."""

    record: UserType
    base: tuple[str, str]


def _base_name(oid: int, catalog: Catalog) -> tuple[str, str]:
    """Return the schema and name of a type, or of a domain's base type. The schema of a built-in type is empty."""
    while isinstance(record := catalog.user_type(oid), Domain) and record.oid == oid:
        oid = record.type
    if record is None:
        return "", type_by_oid(oid).name
    return catalog.objects[record.schema].name, record.name if record.oid == oid else "_" + record.name


def _types_of(table: Table, catalog: Catalog) -> dict[int, StreamedType]:
    found = {}
    for column in table.columns:
        record = None if column.dropped else catalog.user_type(column.type)
        if record is not None:
            found[column.type] = StreamedType(record, _base_name(column.type, catalog))
    return found


def _ancestor_names(table: Table, catalog: Catalog) -> list[tuple[str, str]]:
    return [(catalog.objects[each.schema].name, each.name) for each in ancestors(catalog, table)]


class StreamedRelation:
    """One version of a table. Any change that a consumer can see produces a new object.

    Attributes:
        table: The table's catalog record.
        schema: The name of its schema.
        ancestors: For a partition, (schema, name) of the partitioned tables above it.
        database: The OID of its database.
        prefix: The key prefix of its rows.
        key_prefix: The prefix of the keys that contain its primary key values. It equals `prefix` unless the primary
            key is a separate index.
        columns: Its columns in order, excluding dropped ones.
        key_columns: Attribute numbers of its primary key, which may be a temporal one.
        identity: Attribute numbers of the REPLICA IDENTITY columns, by which a consumer finds an old row.
        is_full: True if the identity is the whole row: with REPLICA IDENTITY FULL, or if there is no usable key. Every
            update and delete therefore has an identity.
        unique: Attribute numbers of each unique key on plain columns, except the key that the rows are stored under.
        unique_parts: The parts of those keys.
        has_unique_expression: True if the table also has unique indexes on expressions, or exclusion constraints.
        moves_silently: True if any update, not only a `KEY_UPDATE`, may change a unique key. This applies to unique
            keys that no foreign key can reference.
        decode: Decodes a stored row to its values.
        extra_bytes: What a row may gain over its stored size: column names, and the defaults of added columns.
        types: The user-defined types of its columns, by column type OID. An array type maps to its element type.
        encoders: Cache for the encoded names of this version. Row encoders do not belong here, because the output of a
            value can depend on any object in the catalog.
        masks: By attribute number, the functions that remove hidden attributes from values. See `without`.
        written_in: For logged changes of a transaction with DDL, the catalog under which they were made.
        checked_in: Catalogs from within that transaction under which a consumer must have had access too, because the
            changes may show values that were never committed.
    """

    def __init__(self, table: Table, catalog: Catalog) -> None:
        self.table = table
        self.oid = table.oid
        self.database = catalog.database_oid
        schema = catalog.objects.get(table.schema)
        self.schema = schema.name if schema is not None else ""
        self.ancestors = _ancestor_names(table, catalog)
        self.prefix = keys.prefix(table.storage, 0)
        self.columns: tuple[Column, ...] = tuple([column for column in table.columns if not column.dropped])

        # Without a usable key, a consumer finds the old row by all its columns.
        indexes = catalog.indexes_of(table)
        self.key_prefix = keys.prefix(table.storage, next((index.index_id for index in indexes if index.primary), 0))
        self.key_columns = table.declared_key_columns(indexes)
        identity = identity_columns(table, indexes)
        self.is_full = not identity
        self.identity = identity or tuple([column.number for column in self.columns])

        # The decoder must notice when one row takes over another's unique value. It can compare keys on plain
        # columns. With an expression or an exclusion constraint, it has to assume that this may have happened.
        secondary = [index for index in indexes if (index.unique or index.operators) and not index.holds_rows]
        plain = [index.key for index in secondary if not index.operators and all(part.number for part in index.key)]
        self.unique_parts = tuple(plain)
        self.unique = tuple([tuple([part.number for part in key]) for key in plain])
        self.has_unique_expression = len(self.unique) < len(secondary)
        self.moves_silently = self.has_unique_expression or any(
            index.predicate is not None or not index.immediate for index in secondary
        )

        self.decode = table_decoder(table.columns)
        self._limit = RowLimit(table)
        self.extra_bytes = sum([len(column.name) + len(column.missing or b"") for column in table.columns])
        self.types = _types_of(table, catalog)
        self.encoders: dict[Any, Any] = {}
        self.masks: dict[int, Mask] = {}
        self.written_in: Catalog | None = None
        self.checked_in: tuple[Catalogs, ...] = ()

    def read(self, stored: bytes, catalog_of: Callable[[int], Catalog]) -> tuple[list[Any], int]:
        """Decode a row for a consumer, as a `PartialRow` if it is too large. Return it with its size in bytes.

        `catalog_of` returns the catalog with which the consumer prints the values of a database (OID).
        """
        if self._limit.is_small(stored):
            return self.decode(stored), len(stored) + self.extra_bytes
        stored, size_bytes, omitted = self._limit.fit(stored, self.written_in or catalog_of(self.database))
        row = self.decode(stored)
        for column in omitted:
            row[column.number - 1] = OMITTED
        return PartialRow(row) if omitted else row, size_bytes + sum([len(column.name) for column in self.columns])

    def is_among(self, names: Collection[tuple[str, str]]) -> bool:
        """Check whether the (schema, name) pairs include the table, or a table that it is a partition of."""
        return any(name in names for name in ((self.schema, self.name), *self.ancestors))

    def without(self, numbers: Collection[int], masks: dict[int, Mask]) -> StreamedRelation:
        """Return a variant whose JSON encoding leaves out some columns and masks others, by attribute number."""
        variant = copy.copy(self)
        variant.columns = tuple([column for column in self.columns if column.number not in numbers])
        variant.identity = tuple([number for number in self.identity if number not in numbers])
        variant.masks = masks
        return variant

    def key_only(self, key: bytes) -> KeyOnly | None:
        """Build a row from the primary key values in `key`, or return None if they cannot be recovered.

        `key` must start with `key_prefix`.
        """
        numbers = self.table.key_columns
        columns = [self.table.columns[number - 1] for number in numbers]
        values = keys.row_key_values(key, [column.type for column in columns], [column.locale for column in columns])
        if not values:
            return None
        row = KeyOnly([None] * len(self.table.columns))
        for number, value in zip(numbers, values, strict=True):
            row[number - 1] = value
        return row

    @property
    def name(self) -> str:
        """Return the table name without its schema."""
        return self.table.name


def identity_columns(table: Table, indexes: list[Index]) -> tuple[int, ...]:
    """Return the attribute numbers of the replica identity index, or () if no index serves as the identity."""
    kind = table.replica_identity
    for index in indexes:
        if (
            index.is_declared_primary
            if kind == "d"
            else kind == "i" and index.oid == table.replica_index and index.valid
        ):
            return tuple(sorted([part.number for part in index.key]))
    return ()


class Relations:
    """The tables of all databases in one catalog version, by OID and by row key prefix.

    Materialized views are excluded, because consumers receive the tables that they are computed from.

    Args:
        before: The previous version. Unchanged tables keep their `StreamedRelation` objects.
    """

    __slots__ = ("by_oid", "by_prefix", "catalogs")

    def __init__(self, catalogs: Catalogs, before: Relations | None = None) -> None:
        self.catalogs = catalogs
        known = before.by_oid if before is not None else {}
        self.by_oid: dict[int, StreamedRelation] = {}
        for catalog in catalogs.by_database.values():
            for item in catalog.all_of(Table):
                if not isinstance(item, MaterializedView):
                    old = known.get(item.oid)
                    is_same = (
                        old is not None
                        and old.table == item
                        and old.schema == catalog.objects[item.schema].name
                        and old.ancestors == _ancestor_names(item, catalog)
                        and old.types == _types_of(item, catalog)
                    )
                    self.by_oid[item.oid] = old if is_same and old is not None else StreamedRelation(item, catalog)
        self.by_prefix = {relation.prefix: relation for relation in self.by_oid.values()}


SUSPENDABLE.add(Relations.__init__, StreamedRelation.read)
