"""The built-in rows of PostgreSQL's system catalogs, loaded from `frontend/builtin/*.json` as tuples.

The data of one catalog is stored in up to two files. `pg_x.json` has the columns that the whole frontend uses.
`pg_x_rest.json` has the columns or rows that are needed only to answer catalog queries. A column with the same value in
every row is stored once, under "constants". Files are loaded on first use, so a process whose clients never query
pg_proc does not build its rows.

The relations have the columns of PostgreSQL 16. pg_class, pg_constraint and pg_stats end with those added since.
"""

from __future__ import annotations

import json
from functools import cache
from importlib import resources
from typing import Any, NamedTuple

from storage.catalog.objects import INFORMATION_SCHEMA_OID

# The OID that initdb assigned to information_schema in the PostgreSQL instance that the data was dumped from.
_DUMPED_INFORMATION_SCHEMA = 12404

# Maps each information_schema domain to the (type OID, typmod) of its base type, which Boreal reports instead.
# PostgreSQL's wire protocol also reports a domain as its base type.
_SHOWN_TYPES: dict[int, tuple[int, int]] = {
    12418: (23, -1),
    12421: (1043, -1),
    12423: (19, -1),
    12429: (1184, 2),
    12431: (1043, 7),
}


class SystemColumn(NamedTuple):
    """A column of a system relation."""

    name: str
    type: int
    typmod: int
    not_null: bool


class SystemRelation(NamedTuple):
    """A PostgreSQL system relation, as described by pg_class and pg_attribute."""

    oid: int
    row_type: int
    columns: tuple[SystemColumn, ...]


class _FactFile(NamedTuple):
    columns: list[str]
    constants: dict[str, Any]
    rows: list[list[Any]]


def _load(name: str) -> _FactFile | None:
    path = resources.files("frontend.builtin").joinpath(f"{name}.json")
    if not path.is_file():
        return None
    document = json.loads(path.read_bytes())
    return _FactFile(document["columns"], document.get("constants", {}), document["rows"])


def _require(name: str) -> _FactFile:
    file = _load(name)
    if file is None:
        raise FileNotFoundError(f"frontend/builtin/{name}.json")
    return file


@cache
def catalog_relations() -> dict[str, SystemRelation]:
    """Return the relations of pg_catalog by name."""
    found: dict[str, tuple[int, int, list[SystemColumn]]] = {}
    for name, oid, row_type, column, _, type_oid, typmod, not_null in _require("catalog_columns").rows:
        shown, modifier = _SHOWN_TYPES.get(type_oid, (type_oid, typmod))
        found.setdefault(name, (oid, row_type, []))[2].append(SystemColumn(column, shown, modifier, not_null))
    return {name: SystemRelation(oid, row_type, tuple(columns)) for name, (oid, row_type, columns) in found.items()}


@cache
def information_schema_relations() -> dict[str, SystemRelation]:
    """Return the views of information_schema by name, with domains replaced by their base types."""
    oids = {row[1]: (row[0], row[3]) for row in system_class_rows() if row[2] == INFORMATION_SCHEMA_OID}
    found: dict[str, list[SystemColumn]] = {}
    for name, column, _, type_oid, _, typmod in _require("information_schema_columns").rows:
        shown, modifier = _SHOWN_TYPES.get(type_oid, (type_oid, typmod))
        found.setdefault(name, []).append(SystemColumn(column, shown, modifier, False))
    return {name: SystemRelation(*oids[name], tuple(columns)) for name, columns in found.items()}


@cache
def system_class_rows() -> list[tuple[Any, ...]]:
    """Return the pg_class rows of the system relations, in pg_class column order."""
    rows = builtin_rows("pg_class")
    return [
        (row[0], row[1], INFORMATION_SCHEMA_OID if row[2] == _DUMPED_INFORMATION_SCHEMA else row[2], *row[3:])
        for row in rows
    ]


@cache
def system_view_oids() -> frozenset[int]:
    """Return the OIDs of the system relations that are views."""
    return frozenset([row[0] for row in system_class_rows() if row[16] == "v"])


@cache
def builtin_rows(name: str) -> list[tuple[Any, ...]]:
    """Return the built-in rows of the pg_catalog relation `name`, in that relation's column order.

    Array values are lists. This includes aclitem arrays, which the files store in text form.
    """
    # A relation's columns can be divided between a base file and a rest file. If their numbers of rows differ, the rest
    # file stands alone. Otherwise the rest file adds columns to the base file's rows, joined by the first column.
    base, rest = _load(name), _load(f"{name}_rest")
    main = rest if rest is not None and base is not None and len(rest.rows) != len(base.rows) else base or rest
    if main is None:
        return []
    sources: dict[str, Any] = {}
    relation = catalog_relations()[name]
    extra: dict[Any, list[Any]] = {}
    extra_columns: dict[str, int] = {}
    if rest is not None and main is base:
        extra = {row[0]: row for row in rest.rows}
        extra_columns = {column: place for place, column in enumerate(rest.columns)}
        sources.update(rest.constants)
    sources.update(main.constants)
    main_columns = {column: place for place, column in enumerate(main.columns)}
    getters: list[tuple[int, Any]] = []  # (source, index): 0 is the main file, 1 the rest file, 2 the constants
    constants: list[Any] = []
    for column in relation.columns:
        if column.name in extra_columns:
            getters.append((1, extra_columns[column.name]))
        elif column.name in main_columns:
            getters.append((0, main_columns[column.name]))
        else:
            getters.append((2, len(constants)))
            constants.append(sources[column.name])

    acl_places = {place for place, column in enumerate(relation.columns) if column.type == 1034}
    namespace_places = {place for place, column in enumerate(relation.columns) if column.name.endswith("namespace")}
    rows: list[tuple[Any, ...]] = []
    for row in main.rows:
        found = row, extra.get(row[0], []), constants
        values = [found[which][at] for which, at in getters]
        for place in acl_places:
            if isinstance(values[place], str):
                values[place] = values[place].strip("{}").split(",")
        for place in namespace_places:
            if values[place] == _DUMPED_INFORMATION_SCHEMA:
                values[place] = INFORMATION_SCHEMA_OID
        rows.append(tuple(values))
    return rows
