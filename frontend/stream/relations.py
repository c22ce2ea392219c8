"""A table as one moment's events know it: how its rows are read, and what tells them apart."""

from __future__ import annotations

import copy
from collections.abc import Collection
from typing import Any, NamedTuple

from storage.catalog.databases import Catalogs
from storage.catalog.objects import Catalog, Column, Index, MaterializedView, Table, UserType
from storage.encoding import keys
from storage.encoding.rows import table_decoder


class KeyOnly(list[Any]):
    """A row of which nothing but the primary key is known."""


class StreamedType(NamedTuple):
    """A type that users made, with its schema's name."""

    schema: str
    record: UserType


def _types_of(table: Table, catalog: Catalog) -> dict[int, StreamedType]:
    found = {}
    for column in table.columns:
        record = None if column.dropped else catalog.user_type(column.type)
        if record is not None:
            found[column.type] = StreamedType(catalog.objects[record.schema].name, record)
    return found


class StreamedRelation:
    """A version of a table. Two of the same table are different objects if anything differs that a consumer can see.

    Attributes:
        table: the catalog's record; schema: its schema's name; database: OID of the one that has it.
        prefix: of the keys of its rows.
        key_prefix: of the keys that have its primary key's values: the same, unless that is an index beside the rows.
        columns: those that there are, in order.
        identity: attribute numbers of the columns by which a consumer finds an old row, as REPLICA IDENTITY says.
        is_full: these are all columns: with FULL, and where there is nothing better. So no update or delete is ever without an identity.
        unique: attribute numbers of each unique key of columns besides the one that the rows are stored under.
        has_unique_expression: there are further unique keys, which the row alone does not tell.
        moves_silently: a unique key may have changed in any update, not only in a `KEY_UPDATE`: one that no foreign key can refer to.
        decode: a stored row to its values.
        types: those of its columns that users made, by the columns' type; an array type has its elements'.
        encoders: for doors: what they made for rows of this version.
    """

    __slots__ = (
        "columns", "database", "decode", "encoders", "has_unique_expression", "identity", "is_full", "key_prefix", "moves_silently", "oid", "prefix",
        "schema", "table", "types", "unique",
    )  # fmt: skip

    def __init__(self, table: Table, catalog: Catalog) -> None:
        self.table = table
        self.oid = table.oid
        self.database = catalog.database_oid
        schema = catalog.objects.get(table.schema)
        self.schema = schema.name if schema is not None else ""
        self.prefix = keys.prefix(table.storage, 0)
        self.columns: tuple[Column, ...] = tuple([column for column in table.columns if not column.dropped])
        indexes = catalog.indexes_of(table)
        self.key_prefix = keys.prefix(table.storage, next((index.index_id for index in indexes if index.primary), 0))
        identity = _identity(table, indexes)
        self.is_full = not identity
        self.identity = identity or tuple([column.number for column in self.columns])
        secondary = [index for index in indexes if index.unique and not index.holds_rows]
        unique = [tuple([part.number for part in index.key]) for index in secondary]
        self.unique = tuple([numbers for numbers in unique if all(numbers)])
        self.has_unique_expression = len(self.unique) < len(unique)
        self.moves_silently = self.has_unique_expression or any(
            index.predicate is not None or not index.immediate for index in secondary
        )
        self.decode = table_decoder(table.columns)
        self.types = _types_of(table, catalog)
        self.encoders: dict[Any, Any] = {}

    def without(self, numbers: Collection[int]) -> StreamedRelation:
        """Return a variant whose JSON encoding leaves out some columns, given by attribute number."""
        variant = copy.copy(self)
        variant.columns = tuple([column for column in self.columns if column.number not in numbers])
        variant.identity = tuple([number for number in self.identity if number not in numbers])
        variant.encoders = {}
        return variant

    def key_only(self, key: bytes) -> KeyOnly | None:
        """What a key under `key_prefix` tells of a row; None: nothing."""
        numbers = self.table.key_columns
        values = keys.row_key_values(key, [self.table.columns[number - 1].type for number in numbers])
        if not values:
            return None
        row = KeyOnly([None] * len(self.table.columns))
        for number, value in zip(numbers, values, strict=True):
            row[number - 1] = value
        return row

    @property
    def name(self) -> str:
        """Without its schema."""
        return self.table.name


def _identity(table: Table, indexes: list[Index]) -> tuple[int, ...]:
    """The key of an index that identifies rows; nothing where there is none, or it is not to be used."""
    kind = table.replica_identity
    for index in indexes:
        if index.primary if kind == "d" else kind == "i" and index.oid == table.replica_index and index.valid:
            return tuple(sorted([part.number for part in index.key]))
    return ()


class Relations:
    """The tables of all databases at one moment, by the prefix of their rows' keys. Materialized views are none: consumers have what they are made of.

    Args:
        before: those of the moment before; tables that have not changed are the same objects.
    """

    __slots__ = ("by_oid", "by_prefix", "catalogs")

    def __init__(self, catalogs: Catalogs, before: Relations | None = None) -> None:
        self.catalogs = catalogs
        known = before.by_oid if before is not None else {}
        self.by_oid: dict[int, StreamedRelation] = {}
        for catalog in catalogs.by_database.values():
            for item in catalog.objects.values():
                if isinstance(item, Table) and not isinstance(item, MaterializedView):
                    old = known.get(item.oid)
                    is_same = (
                        old is not None
                        and old.table == item
                        and old.schema == catalog.objects[item.schema].name
                        and old.types == _types_of(item, catalog)
                    )
                    self.by_oid[item.oid] = old if is_same and old is not None else StreamedRelation(item, catalog)
        self.by_prefix = {relation.prefix: relation for relation in self.by_oid.values()}
