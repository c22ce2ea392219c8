"""Creates a database as a copy of its template: catalog objects, rows and sequence positions.

All databases allocate OIDs and storage ids from the same series, so a copy consists of the same records with new
numbers. In stored definitions only the references change. Rows are copied in their stored form,
because apart from the storage id prefix nothing in a key or value identifies the table. Only values of regclass and
similar types are renumbered. The copy reflects the template at the transaction's snapshot; a concurrent change to the
template on another node is ordered after the copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NoReturn

import msgspec

from frontend.errors import unsupported
from frontend.sql.binder.definitions import value_column
from frontend.sql.binder.references import OBJECT_TYPES
from frontend.sql.binder.types import Types
from frontend.sql.ddl.sequence_allocator import state_row
from frontend.sql.executor.large_objects import LargeObjectWriter
from frontend.sql.planner.statistics import statistics_key
from frontend.transaction.write_buffer import ENTRY_PUT, INSERT
from frontend.types import oids
from frontend.types.arrays import map_elements
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    FIRST_USER_OID,
    CatalogObject,
    Database,
    DatabaseMember,
    Extension,
    InstalledType,
    Role,
    Schema,
    Sequence,
    Table,
)
from storage.catalog.partitions import ancestors
from storage.catalog.references import (
    ColumnReference,
    ValueReference,
    definitions_of,
    joined,
    references_of,
    with_definitions,
    written_text,
)
from storage.encoding import keys
from storage.encoding.rows import row_encoder, table_decoder

if TYPE_CHECKING:
    from frontend.sql.ddl.draft import CatalogDraft
    from frontend.sql.ddl.environment import Batch, DdlEnvironment, Work

CHUNK_ROWS = 256

OID_FIELDS: Final = frozenset(
    {
        "array_type", "clustered_on", "column_uses", "constraint", "depends_on", "foreign_table", "grouped_keys",
        "index", "indexes", "multirange", "oid", "owned_by_table", "parent", "range", "referenced_by", "relation",
        "relations", "replica_index", "schema", "sequence", "subtype", "table", "type",
        "collation", "mappings", "state_types", "support", "disabled_constraints", "function", "constraint_uses",
        "children", "inherits", "difference", "source_type", "target_type",
    }
)  # fmt: skip
"""Fields of catalog records (and nested records) that hold OIDs of objects in the same database.

Role OIDs are not included, because roles are shared by all databases.
"""

_REFERENCES = OBJECT_TYPES - {oids.REGROLE}

Renumberer = Callable[[bytes], bytes]

_YIELD: Batch = []


def copy_database(environment: DdlEnvironment, source: Catalog, made: Database) -> Work:
    """Create the database `made` with a copy of every object, row and sequence position in `source`."""
    draft = environment.draft
    database = source.database
    items = [
        msgspec.structs.replace(item, types=_types_of(source, item)) if isinstance(item, Extension) else item
        for item in source.objects.values()
        if not isinstance(item, Role | Database | InstalledType)
    ]
    # In the initial databases, `public` has an OID below FIRST_USER_OID.
    schemas = [item.oid for item in items if isinstance(item, Schema)]
    numbers = new_numbers(draft, {*oids_in((*items, *database.default_acls)), *schemas})
    draft.put(
        msgspec.structs.replace(
            made,
            builtin_acls=database.builtin_acls,
            default_acls=tuple([_renumbered(acl, numbers) for acl in database.default_acls]),
        )
    )
    values = Renumbering(source, numbers)
    copies: list[CatalogObject] = []
    for item in items:
        copy = values.record(item)
        if isinstance(copy, Table):
            copy = msgspec.structs.replace(copy, storage=draft.new_storage_id(copy.oid))
        elif isinstance(copy, DatabaseMember):
            copy = msgspec.structs.replace(copy, database=made.oid)
        copies.append(copy)
    shared: dict[int, CatalogObject] = {
        item.oid: item for item in draft.catalog.objects.values() if isinstance(item, Role | Database)
    }
    draft.for_database(Catalog(shared, 0, made.oid)).put(*copies)
    for item, copy in zip(items, copies, strict=True):
        if isinstance(item, Table) and isinstance(copy, Table):
            yield from _copy_rows(environment, item, copy, _row_renumberer(values, item))
        elif isinstance(item, Sequence) and isinstance(copy, Sequence):
            key, value = state_row(copy, *environment.context.system.sequence_position(item))
            environment.transaction.put(key, value, INSERT)
    for _ in LargeObjectWriter(environment.transaction, made.oid).copy_from(source.database_oid):
        yield _YIELD


def _types_of(source: Catalog, extension: Extension) -> tuple[InstalledType, ...]:
    return tuple(
        [made for made in source.types if isinstance(made, InstalledType) and made.extension == extension.name]
    )


def new_numbers(draft: CatalogDraft, found: set[int]) -> dict[int, int]:
    """Map each of these OIDs to a newly allocated OID, preserving their order."""
    numbers = {oid: draft.new_oid() for oid in sorted(found) if not type_oids.is_user_type(oid)}
    types = {type_oids.element_of(oid) or oid for oid in found if type_oids.is_user_type(oid)}
    for oid in sorted(types, key=type_oids.number_of):
        if not type_oids.number_of(oid):
            continue  # An extension's type has the same OID in every database.
        numbers[oid] = draft.new_type_oid(oid)
        if (array := type_oids.array_of(oid)) != 0:
            numbers[array] = type_oids.array_of(numbers[oid])
    return numbers


def oids_in(value: Any, *, is_oid: bool = False) -> Iterator[int]:
    """Yield the OIDs of user objects in the `OID_FIELDS` of a record, or of a tuple of records."""
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from oids_in(getattr(value, name), is_oid=name in OID_FIELDS)
    elif isinstance(value, tuple):
        for part in value:
            yield from oids_in(part, is_oid=is_oid)
    elif is_oid and isinstance(value, int) and value >= FIRST_USER_OID:
        yield value


def _renumbered(value: Any, numbers: dict[int, int], *, is_oid: bool = False) -> Any:
    if isinstance(value, msgspec.Struct):
        fields = value.__struct_fields__
        changed = {name: _renumbered(getattr(value, name), numbers, is_oid=name in OID_FIELDS) for name in fields}
        return msgspec.structs.replace(value, **changed)
    if isinstance(value, tuple):
        return tuple([_renumbered(part, numbers, is_oid=is_oid) for part in value])
    return numbers.get(value, value) if is_oid else value


class Renumbering:
    """Renumbers the records of a catalog, and the `_REFERENCES` in its values at any depth."""

    def __init__(self, catalog: Catalog, numbers: dict[int, int]) -> None:
        self.catalog, self.numbers = catalog, numbers
        self._types = Types(catalog)
        self.renumberer = cache(self._renumberer)

    def _renumberer(self, oid: int) -> Callable[[Any], Any] | None:
        """Return the function for values of a type, or None if they have no references. It raises 0A000 in a range."""
        types = self._types
        oid = types.base(oid)[0]
        if oid in _REFERENCES:
            return lambda value: self.numbers.get(value, value)
        if types.element(oid) and (element := self.renumberer(types.element(oid))):
            return lambda array: array and map_elements(element, array)
        if (ranges := types.range_type(oid) or types.multirange_type(oid)) and self.renumberer(ranges.subtype):
            return lambda value: value and _refuse(f'range type "{types.name(oid)}"')
        fields = [self.renumberer(field.type) for field in types.fields(oid) or ()]
        if not any(fields):
            return None
        return lambda row: row and type(row)(each(v) if each else v for each, v in zip(fields, row, strict=True))

    def record(self, item: CatalogObject) -> CatalogObject:
        """Return a record with the OIDs of the copy."""
        stored = {each: self.definition(each.stored) for each in definitions_of(item)}
        copy: CatalogObject = _renumbered(with_definitions(item, stored) if stored else item, self.numbers)
        return copy

    def definition(self, stored: str) -> str:
        """Return a stored definition with the references of the copy."""
        references = [
            self._literal(each) if isinstance(each, ValueReference) else each for each in references_of(stored)
        ]
        return joined(written_text(stored), [_renumbered(each, self.numbers) for each in references])

    def _literal(self, reference: ValueReference) -> ValueReference:
        if (renumber := self.renumberer(reference.type)) is None:
            return reference
        if not isinstance(reference.value, str):
            return msgspec.structs.replace(reference, value=renumber(reference.value))
        columns = (value_column(self.catalog, reference.type),)
        (value,) = table_decoder(columns)(bytes.fromhex(reference.value))
        return msgspec.structs.replace(reference, value=row_encoder(columns)([renumber(value)]).hex())


def _refuse(what: str) -> NoReturn:
    raise unsupported(
        f"copying a template whose {what} refers to its objects by OID", hint="Copy the database with pg_dump instead."
    )


def _row_renumberer(values: Renumbering, table: Table) -> Renumberer | None:
    """Return a function that renumbers the `_REFERENCES` in a stored row, or None if the table has no such columns.

    The function raises 0A000 for a value that is part of a key, because index entries are copied as they are. So are
    partition bounds and generated columns.
    """
    catalog = values.catalog
    if table.partition_key and table.partitions and any(values.renumberer(p.type) for p in table.partition_key.parts):
        _refuse(f'partition key of "{table.name}"')
    columns = [(each, found) for each in table.columns if not each.dropped and (found := values.renumberer(each.type))]
    if not columns:
        return None
    decode, encode = table_decoder(table.columns), row_encoder(table.columns)
    parts = [(table, part) for index in catalog.indexes_of(table) for part in index.key if part.type != oids.TSVECTOR]
    for ancestor in ancestors(catalog, table):
        parts += [(ancestor, part) for part in (ancestor.partition_key.parts if ancestor.partition_key else ())]
    keyed = {each.columns[part.number - 1].name for each, part in parts if not part.expression}
    derived = [(each, part.expression) for each, part in parts]
    derived += [(table, each.default) for each in table.columns if each.generated and each.type != oids.TSVECTOR]
    for owner, stored in derived:
        # A definition of an old build may have no references, and then counts as the whole row.
        for used in (references_of(stored) or [ColumnReference(0, 0, 0)]) if stored else ():
            if isinstance(used, ColumnReference) and used.oid in (0, owner.oid):
                keyed |= {each.name for each in owner.columns if used.number in (0, each.number)}

    def renumber(stored: bytes) -> bytes:
        row = decode(stored)
        for column, renumber_value in columns:
            value = renumber_value(row[column.number - 1])
            if value != row[column.number - 1] and column.name in keyed:
                _refuse(f'key column "{table.name}.{column.name}"')
            row[column.number - 1] = value
        return encode(row)

    return renumber


def _copy_rows(environment: DdlEnvironment, source: Table, copy: Table, renumber: Renumberer | None) -> Work:
    """Copy a table's rows, index entries and planner statistics."""
    transaction = environment.transaction
    low, high = keys.prefix(source.storage, 0), keys.prefix(source.storage + 1, 0)
    storage, rows = copy.storage.to_bytes(4, "big"), low
    scan = transaction.scan(low, high)
    while not scan.done:
        for key, value in scan.fetch(CHUNK_ROWS):
            if key.startswith(rows):
                transaction.put(storage + key[4:], value if renumber is None else renumber(value), INSERT)
            else:
                transaction.put(storage + key[4:], value, ENTRY_PUT)
        yield _YIELD
    _copy_row(environment, statistics_key(source), statistics_key(copy))


def _copy_row(environment: DdlEnvironment, source: bytes, copy: bytes) -> None:
    transaction = environment.transaction
    value = transaction.get(source)
    if value is not None:
        transaction.put(copy, value, INSERT)
