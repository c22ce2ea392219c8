"""Virtual relations: pg_catalog, information_schema and sys, computed from the live catalog when they are read.

    binder ──find("pg_catalog", "pg_class")──▶ VirtualRelation ──rows(context)──▶ tuples in column order

Every system relation of PostgreSQL 16 exists here, with PostgreSQL's OID and full column list (`facts.py`). A function
registered with `@rows_of` computes its rows. A relation without such a function is empty, because Boreal has none of
the objects that it would list (foreign servers, subscriptions and so on).

Most rows depend only on the catalog, which is immutable, so they are computed once per catalog and cached until a
different catalog is queried (`from_catalog=True`). Such relations also answer equality lookups (`lookup`) from an index
that is built on the first lookup of a column, so that the nested loops in psql's and drivers' queries do not scan. A
relation registered with `@rows_by_object` answers a lookup by a table's name or OID from that table alone, so the cost
of the first query after DDL does not grow with the size of the database.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cache
from itertools import chain
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from frontend.builtin import catalog_rows
from frontend.evaluation.context import Context
from frontend.evaluation.safepoints import SHARED_CACHE_BUILDERS
from frontend.modules import import_all
from frontend.sql.parser.nonstandard_strings import is_standard
from frontend.sql.plan.virtual_relations import VirtualScanRequest
from frontend.sql.system_catalog.visibility import RULES, Shown, shown_to
from frontend.types.arrays import flatten
from storage.catalog.catalog import Catalog
from storage.catalog.maps import KeyIndex
from storage.catalog.objects import (
    INFORMATION_SCHEMA_OID,
    PG_CATALOG_OID,
    SYS_SCHEMA_OID,
    CatalogObject,
    CompositeType,
    Table,
)
from storage.catalog.objects import Sequence as SequenceRecord
from storage.optimizations import ENABLED

Row = tuple[Any, ...]
RowsFunction = Callable[[Context], Iterable[Row]]
ProcessRowsFunction = Callable[[Context, int], Iterable[Row]]
BatchesFunction = Callable[[Context, VirtualScanRequest], Iterable[list[Row]]]
StoredRows = Callable[[Context, dict[str, Any]], Iterable[Row]]
Overlay = Callable[[Row, Context], Row]

SYSTEM_SCHEMAS: dict[str, int] = {
    "pg_catalog": PG_CATALOG_OID,
    "information_schema": INFORMATION_SCHEMA_OID,
    "sys": SYS_SCHEMA_OID,
}
"""The OIDs, by name, of the read-only schemas that every database has."""

FIRST_SYS_RELATION_OID = 15000

CACHED_DATABASES_MAX = 8
"""Maximum number of databases for whose catalogs a relation caches rows."""
_OWN = 0
"""The cache key, in place of a database OID, for a catalog that is private to one session."""


PARTIAL_LOOKUPS_MAX = 64
"""After this many distinct lookups in one catalog, computing all rows once is cheaper than further lookups."""


class _RowCache(Struct, eq=False):
    """A relation's cached results for one catalog and, if the rows depend on it, one search path.

    Attributes:
        settings: The search path and standard_conforming_strings, if the rows depend on them.
        rows: All rows, or None until a statement needs them.
        indexes: Indexes over `rows`, by column position (from 0) and value.
        found: Results of lookups that were answered without `rows`, by column position and value.
    """

    catalog: Catalog
    settings: tuple[Sequence[str], bool] | None
    rows: list[Row] | None = None
    indexes: dict[int, dict[Any, list[Row]]] = {}
    found: dict[tuple[int, Any], list[Row]] = {}


class VirtualRelation(Struct, eq=False):
    """One system relation, whose rows are computed on demand.

    Attributes:
        oid, schema, schema_oid, name: The same as in PostgreSQL.
        columns: (name, type OID, typmod) of each column. Attribute numbers start at 1.
        row_type: OID of the relation's row type; 0 for relations in sys.
        not_null: For each column, whether pg_attribute reports it as NOT NULL.
        conditioned: Indexes of the columns whose query conditions are pushed down to `batches`.
        order: Index of the column by which `batches` orders the rows, or -1 if there is none.
        lookup_keys: Indexes of the columns by which `lookup` finds rows without computing all of them.
        process_key: Index of the column with a process ID if `lookup` by it can spare asking other nodes, or -1.
    """

    schema: str
    name: str
    oid: int
    row_type: int
    columns: tuple[tuple[str, int, int], ...]
    not_null: tuple[bool, ...]
    conditioned: frozenset[int] = frozenset()
    order: int = -1
    lookup_keys: frozenset[int] = frozenset()
    process_key: int = -1
    _rows: RowsFunction | None = None
    _rows_of_process: ProcessRowsFunction | None = None
    _batches: BatchesFunction | None = None
    _from_catalog: bool = False
    _by_search_path: bool = False
    _rows_about: ObjectRowsFunction | None = None
    _overlay: Overlay | None = None
    _stored: StoredRows | None = None
    _kept: dict[int, _RowCache] = {}

    def __repr__(self) -> str:
        return f"<VirtualRelation {self.schema}.{self.name}>"

    @property
    def is_indexed(self) -> bool:
        """Return True if `lookup` is cheaper than reading all rows."""
        return self._from_catalog and self._rows is not None

    @property
    def is_table(self) -> bool:
        """Return True if PostgreSQL has this relation as a table, with system columns, rather than as a view."""
        return self.schema != "sys" and self.oid not in catalog_rows.system_view_oids()

    @property
    def description(self) -> str:
        """Return the relation's description, which is the docstring of its row function."""
        function = self._rows or self._batches
        return (inspect.getdoc(function) or "") if function is not None else ""

    def rows(self, context: Context) -> Iterable[Row]:
        """Return the rows visible to the session, with one value per column. Callers must not modify the list."""
        rows = self._all_rows(context)
        shown = self._shown(context)
        return rows if shown is None else [seen for row in rows if (seen := shown(row)) is not None]

    def with_first_rows(self, first: RowsFunction) -> VirtualRelation:
        """Return a copy that lists the rows of `first`, and computes its own only afterward."""
        return replace(self, process_key=-1, _rows=lambda context: [*first(context), *self._all_rows(context)])

    def batches(self, context: Context, reading: VirtualScanRequest) -> Iterable[list[Row]]:
        """Return batches of rows, limited to what the statement requests in `reading`."""
        assert self._batches is not None
        return self._batches(context, reading)

    def _shown(self, context: Context) -> Shown | None:
        if (self.schema, self.name) not in RULES:
            return None
        places = {name: place for place, (name, _, _) in enumerate(self.columns)}
        return shown_to(self.schema, self.name, places, context)

    def _all_rows(self, context: Context) -> Iterable[Row]:
        function = self._rows
        if self._batches is not None:
            everything = VirtualScanRequest((), frozenset(range(len(self.columns))), False)
            return chain.from_iterable(self._batches(context, everything))
        if function is None:
            return ()
        if not self._from_catalog:
            return function(context)
        rows, overlay = self._kept_rows(self._current(context), context), self._overlay
        if self._stored is not None:
            return chain(rows, self._stored(context, {}))
        return rows if overlay is None else [overlay(row, context) for row in rows]

    def _current(self, context: Context) -> _RowCache:
        """Return the row cache for the session's catalog.

        All sessions share the cache and a statement can be interrupted at any point, so only complete results may be
        stored in it.
        """
        catalog = context.catalog
        path = (context.search_path, is_standard(context)) if self._by_search_path else None
        # A session's private catalog must not evict the cache of the shared one.
        place = catalog.database_oid if catalog.version >= 0 else _OWN
        kept = self._kept.get(place)
        if kept is None or kept.catalog is not catalog or kept.settings != path:
            kept = _RowCache(catalog, path)
            if place not in self._kept and len(self._kept) >= CACHED_DATABASES_MAX:
                self._kept = {}
            self._kept[place] = kept
        return kept

    def _kept_rows(self, kept: _RowCache, context: Context) -> list[Row]:
        assert self._rows is not None
        if kept.rows is None:
            kept.rows = list(self._rows(context))
        return kept.rows

    def _kept_lookup(self, position: int, value: Any, context: Context) -> list[Row]:
        kept = self._current(context)
        index = kept.indexes.get(position)
        if index is not None:
            return index.get(value, [])
        if (position, value) in kept.found:
            return kept.found[position, value]
        if position in self.lookup_keys and len(kept.found) < PARTIAL_LOOKUPS_MAX and ENABLED.partial_catalogs:
            assert self._rows_about is not None
            rows = self._rows_about(context, _objects_for(context.catalog, value))
            found = kept.found[position, value] = [row for row in rows if row[position] == value]
            return found
        index = {}
        for row in self._kept_rows(kept, context):
            index.setdefault(row[position], []).append(row)
        kept.indexes[position] = index
        return index.get(value, [])

    def lookup(self, position: int, value: Any, context: Context) -> Iterable[Row]:
        """Return the rows whose column at `position` (from 0) equals `value`. NULL matches no row."""
        if value is None:
            return ()
        if position == self.process_key and self._rows_of_process is not None and isinstance(value, int):
            return [row for row in self._rows_of_process(context, value) if row[position] == value]
        if not self.is_indexed or isinstance(value, list):  # A list cannot be the key of an index.
            return [row for row in self.rows(context) if row[position] == value]

        # The cached rows have an index. Stored rows are not cached, and are read with the value as a hint.
        found = self._kept_lookup(position, value, context)
        if self._stored is not None:
            stored = self._stored(context, {self.columns[position][0]: value})
            found = found + [row for row in stored if row[position] == value]

        # Only the rows found are then given their current values, and filtered for what the role may see.
        if found and self._overlay is not None:
            overlay = self._overlay
            found = [overlay(row, context) for row in found]
        shown = self._shown(context) if found else None
        return found if shown is None else [seen for row in found if (seen := shown(row)) is not None]

    def lookup_any(self, position: int, values: list[Any] | None, context: Context) -> Iterable[Row]:
        """Return the rows whose column at `position` equals any element of an array, each row once."""
        return [row for value in dict.fromkeys(flatten(values or [])) for row in self.lookup(position, value, context)]


SHARED_CACHE_BUILDERS.add(VirtualRelation._kept_rows, VirtualRelation._kept_lookup, KeyIndex.cover)

Objects = Collection[CatalogObject | VirtualRelation]
ObjectRowsFunction = Callable[[Context, Objects], Iterable[Row]]


def _objects_for(catalog: Catalog, key: object) -> Objects:
    """Return the objects that a name or an OID may refer to, and the indexes of the tables among them.

    For a name, these are the relations and types with that name in any schema. For an OID, it is the object with that
    OID, or the object whose row type, array type or pg_class entry has it.
    """
    found: list[CatalogObject | VirtualRelation | None]
    if isinstance(key, str):
        found = [find(schema, key) for schema in SYSTEM_SCHEMAS]
        found += catalog.named(key)
    elif key == 0:  # 0 means "no relation", as in domain constraints.
        found = [*catalog.types]
    else:
        assert isinstance(key, int)
        item = catalog.objects.get(key) or catalog.user_type(key) or catalog.relation_of_type(key)
        found = [find_by_oid(key), item]
        if item is None:
            found += [each for each in catalog.types if isinstance(each, CompositeType) and each.relation == key]
    indexes = [index for each in found if isinstance(each, Table) for index in catalog.indexes_of(each)]
    # Remove duplicates: an index may have the same name as a table in another schema.
    return {id(each): each for each in (*found, *indexes) if each is not None}.values()


def rows_by_object(
    schema: str, *names: str, keys: Collection[str], by_search_path: bool = False, overlay: Overlay | None = None
) -> Callable[[ObjectRowsFunction], ObjectRowsFunction]:
    """Register a function that computes the rows for given objects, so a lookup need not compute all rows.

    Args:
        names: The system relations in `schema` whose rows the function computes.
        keys: The columns that hold the name or OID of the object that a row describes.
        by_search_path: The rows also depend on the search path, as the text of expressions does.
        overlay: Updates a cached row with values that change independently of the catalog, such as row counts. It must
            not change columns that are used for lookups.
    """

    def register(function: ObjectRowsFunction) -> ObjectRowsFunction:
        def all_rows(context: Context) -> Iterable[Row]:
            return function(context, [*all_relations(), *context.catalog.objects.values()])

        all_rows.__doc__ = function.__doc__
        rows_of(schema, *names, overlay=overlay)(all_rows)
        for name in names:
            relation = _relations()[schema, name]
            places = {column: place for place, (column, _, _) in enumerate(relation.columns)}
            relation.lookup_keys = frozenset([places[column] for column in keys])
            relation._rows_about, relation._by_search_path = function, by_search_path
        return function

    return register


def rows_of(
    schema: str, *names: str, from_catalog: bool = True, overlay: Overlay | None = None
) -> Callable[[RowsFunction], RowsFunction]:
    """Register the decorated function as the row function of the named relations.

    Args:
        from_catalog: The rows depend only on `context.catalog`, and may be cached until it changes.
        overlay: Updates a cached row with values that change independently of the catalog, such as row counts. It must
            not change columns that are used for lookups.
    """

    def register(function: RowsFunction) -> RowsFunction:
        for name in names:
            relation = _relations()[schema, name]
            if relation._rows is not None:
                raise ValueError(f"{schema}.{name} has two row functions")
            relation._rows = function
            relation._from_catalog = from_catalog
            relation._overlay = overlay
        return function

    return register


def rows_by_process(schema: str, name: str) -> Callable[[ProcessRowsFunction], ProcessRowsFunction]:
    """Register the row function of a relation that has a column `pid`, and rows from all nodes.

    The function takes the only process ID whose rows are needed, or 0. It may return other rows too.
    """

    def register(function: ProcessRowsFunction) -> ProcessRowsFunction:
        def all_rows(context: Context) -> Iterable[Row]:
            return function(context, 0)

        all_rows.__doc__ = function.__doc__
        rows_of(schema, name, from_catalog=False)(all_rows)
        relation = _relations()[schema, name]
        relation.process_key = [column for column, _, _ in relation.columns].index("pid")
        relation._rows_of_process = function
        return function

    return register


def stored_rows_of(name: str) -> Callable[[StoredRows], StoredRows]:
    """Register a function that adds rows from outside the catalog to the cached ones of a relation in pg_catalog.

    The function takes the wanted values of columns by name, and may ignore them.
    """

    def register(function: StoredRows) -> StoredRows:
        _relations()["pg_catalog", name]._stored = function
        return function

    return register


def batches_of(
    schema: str, name: str, *, conditioned: Collection[str], order: str = ""
) -> Callable[[BatchesFunction], BatchesFunction]:
    """Register the decorated function as the batch source of a relation that is too large to read whole.

    Args:
        conditioned: The columns whose query conditions are passed to the function.
        order: The column by which the function orders its rows.
    """

    def register(function: BatchesFunction) -> BatchesFunction:
        relation = _relations()[schema, name]
        places = {column: place for place, (column, _, _) in enumerate(relation.columns)}
        relation._batches = function
        relation.conditioned = frozenset([places[column] for column in conditioned])
        relation.order = places[order] if order else -1
        return function

    return register


# Boreal's own relations in schema sys, with (name, type OID) of each column.
_SYS_COLUMNS: dict[str, tuple[tuple[str, int], ...]] = {
    "jobs": (
        ("job_id", 25),
        ("status", 25),
        ("details", 25),
        ("job_type", 25),
        ("class_id", 26),
        ("object_id", 26),
        ("object_name", 25),
        ("start_time", 1184),
        ("update_time", 1184),
    ),
    "ranges": (
        ("range_name", 25),
        ("begins_in", 25),
        ("bytes", 20),
        ("node_name", 25),
        ("region", 25),
        ("state", 25),
        ("events_behind", 20),
        ("reads_per_second", 701),
        ("writes_per_second", 701),
    ),
    "settings": (("name", 25), ("setting", 25), ("unit", 25), ("source", 25), ("context", 25)),
    "storage": (
        ("schema_name", 19),
        ("table_name", 19),
        ("table_id", 26),
        ("storage_id", 20),
        ("index_name", 19),
        ("index_id", 23),
        ("bytes", 20),
    ),
    "journal": (
        ("position", 20),
        ("lsn", 3220),
        ("committed_at", 1184),
        ("txid", 20),
        ("node", 23),
        ("username", 25),
        ("application", 25),
        ("metadata", 3802),
        ("schema", 25),
        ("table", 25),
        ("operation", 25),
        ("key", 3802),
        ("before", 3802),
        ("after", 3802),
    ),
    "conflicts": (
        ("occurred_at", 1184),
        ("kind", 25),
        ("isolation", 25),
        ("schema", 25),
        ("table", 25),
        ("key", 3802),
        ("txid", 20),
        ("node", 23),
        ("username", 25),
        ("application", 25),
        ("winner_txid", 20),
        ("winner_node", 23),
        ("winner_username", 25),
        ("winner_application", 25),
        ("node_name", 25),
        ("region", 25),
    ),
    "webhooks": (
        ("name", 25),
        ("url", 25),
        ("tables", 25),
        ("format", 25),
        ("owner", 26),
        ("confirmed_lsn", 3220),
        ("failed_attempts", 23),
        ("error", 25),
    ),
    "webhook_failures": (
        ("webhook", 25),
        ("message_id", 25),
        ("failed_at", 1184),
        ("attempts", 23),
        ("error", 25),
        ("is_due", 16),
        ("body", 25),
    ),
    "iam_pg_role_mappings": (
        ("iam_oid", 26),
        ("arn", 25),
        ("pg_role_oid", 26),
        ("pg_role_name", 19),
        ("grantor_pg_role_oid", 26),
        ("grantor_pg_role_name", 19),
    ),
    "usage": (
        ("hour", 1184),
        ("role", 25),
        ("database", 25),
        ("application", 25),
        ("transactions", 20),
        ("bytes_read", 20),
        ("bytes_written", 20),
        ("compute_dpu", 701),
        ("read_dpu", 701),
        ("write_dpu", 701),
        ("multi_region_write_dpu", 701),
        ("total_dpu", 701),
        ("stored_bytes", 20),
    ),
    "sessions": (("pid", 23), ("node", 23), ("node_name", 25), ("principal", 25), ("region", 25)),
    "statements": (
        ("userid", 26),
        ("dbid", 26),
        ("query", 25),
        ("calls", 20),
        ("total_exec_time", 701),
        ("mean_exec_time", 701),
        ("bytes_read", 20),
        ("bytes_written", 20),
        ("read_dpu", 701),
        ("write_dpu", 701),
        ("total_dpu", 701),
        ("read_barrier_ms", 701),
        ("commit_in_flight_ms", 701),
        ("cross_region_lock_ms", 701),
        ("sequence_ms", 701),
        ("transaction_id_ms", 701),
        ("commit_ms", 701),
        ("request_ms", 701),
        ("queryid", 20),
        ("max_exec_time", 701),
        ("node", 23),
        ("node_name", 25),
        ("region", 25),
    ),
}
_SYS_COLUMNS["schema_changes"] = (*_SYS_COLUMNS["journal"][:9], ("name", 25), ("operation", 25), ("kind", 25))
_SYS_COLUMNS["lock_moves"] = (*_SYS_COLUMNS["storage"][:3], ("moves", 20))
_SYS_COLUMNS["locks"] = (
    ("pid", 23),
    ("locktype", 25),
    ("database", 26),
    ("relation", 26),
    ("transactionid", 28),
    ("classid", 26),
    ("objid", 26),
    ("objsubid", 21),
    ("mode", 25),
    ("granted", 16),
    ("waitstart", 1184),
    ("blocked_by", 1007),
    ("node", 23),
    ("node_name", 25),
    ("region", 25),
)


@cache
def _relations() -> dict[tuple[str, str], VirtualRelation]:
    found: dict[tuple[str, str], VirtualRelation] = {}
    for schema, described in (
        ("pg_catalog", catalog_rows.catalog_relations()),
        ("information_schema", catalog_rows.information_schema_relations()),
    ):
        for name, fact in described.items():
            columns = tuple([(column.name, column.type, column.typmod) for column in fact.columns])
            not_null = tuple([column.not_null for column in fact.columns])
            found[schema, name] = VirtualRelation(schema, name, fact.oid, fact.row_type, columns, not_null)
    for oid, (name, described_columns) in enumerate(_SYS_COLUMNS.items(), FIRST_SYS_RELATION_OID):
        columns = tuple([(column, type_oid, -1) for column, type_oid in described_columns])
        found["sys", name] = VirtualRelation("sys", name, oid, 0, columns, (False,) * len(columns))
    return found


@cache
def _loaded() -> dict[tuple[str, str], VirtualRelation]:
    import_all("frontend.sql.system_catalog")
    return _relations()


@cache
def _by_oid() -> dict[int, VirtualRelation]:
    return {relation.oid: relation for relation in _loaded().values()}


def find(schema: str, name: str) -> VirtualRelation | None:
    """Return the system relation with this schema and name, or None."""
    return _loaded().get((schema, name)) if schema in SYSTEM_SCHEMAS else None


def find_by_oid(oid: int) -> VirtualRelation | None:
    """Return the system relation with this OID, or None."""
    return _by_oid().get(oid)


def sequence_relation(schema: str, sequence: SequenceRecord) -> VirtualRelation:
    """Return the virtual relation that a query reads when its FROM clause names a sequence."""

    def rows(context: Context) -> Iterable[Row]:
        last, is_called = context.system.sequence_position(sequence)
        yield (last, 0, is_called)

    columns = (("last_value", 20, -1), ("log_cnt", 20, -1), ("is_called", 16, -1))
    return VirtualRelation(schema, sequence.name, sequence.oid, 0, columns, (True,) * 3, _rows=rows)


def all_relations() -> Iterable[VirtualRelation]:
    """Return all system relations."""
    return _loaded().values()
