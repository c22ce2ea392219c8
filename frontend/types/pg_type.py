"""The built-in pg_type rows of PostgreSQL 16, stored in `frontend/builtin` and indexed by OID and by name.

The data files were dumped from a real server, and are loaded once, on first use. Procedures, operators and casts are in
`frontend/builtin/procs.py`.
"""

from __future__ import annotations

import json
from functools import cache
from importlib import resources
from typing import Any, NamedTuple

from frontend.types import oids


def load_rows(name: str) -> tuple[list[str], list[list[Any]]]:
    """Return (column names, rows) of a dumped system catalog, e.g. `load_rows("pg_type")`."""
    document = json.loads(resources.files("frontend.builtin").joinpath(f"{name}.json").read_bytes())
    return document["columns"], document["rows"]


UNEQUAL = frozenset({oids.JSON, 142, oids.JSONPATH, oids.PG_SNAPSHOT, oids.TXID_SNAPSHOT}) | oids.GEOMETRIC_TYPES
"""Types that do not support equality: they have no operator class, whatever operators they may have."""

UNORDERED = UNEQUAL | {oids.XID, oids.CID, oids.ACLITEM}
"""Types that do not support sorting."""


class PgTypeRow(NamedTuple):
    """One row of pg_type. `kind` is typtype: b (base), c (composite), p (pseudo), r (range) or m (multirange)."""

    oid: int
    name: str
    length: int
    by_value: bool
    kind: str
    category: str
    preferred: bool
    delimiter: str
    relation: int
    subscript: int
    element: int
    array: int
    collation: int
    has_modifier: bool


@cache
def pg_type_rows() -> dict[int, PgTypeRow]:
    """Return the built-in pg_type rows by OID."""
    columns, rows = load_rows("pg_type")
    at = {name: index for index, name in enumerate(columns)}
    return {
        row[at["oid"]]: PgTypeRow(
            row[at["oid"]],
            row[at["typname"]],
            row[at["typlen"]],
            row[at["typbyval"]],
            row[at["typtype"]],
            row[at["typcategory"]],
            row[at["typispreferred"]],
            row[at["typdelim"]],
            row[at["typrelid"]],
            row[at["typsubscript"]],
            row[at["typelem"]],
            row[at["typarray"]],
            row[at["typcollation"]],
            row[at["typmodin"]] != "-",
        )
        for row in rows
    }


@cache
def type_oids_by_name() -> dict[str, int]:
    """Return the OIDs of the built-in types by pg_type.typname."""
    return {fact.name: fact.oid for fact in pg_type_rows().values()}
