"""Checks of pgvector's hnsw and ivfflat indexes.

These indexes have no entries in the journal. Each node computes them from the rows (`frontend.vectors`). The
definitions are checked as pgvector checks them, so that a dump loads into PostgreSQL.
"""

from __future__ import annotations

from frontend.builtin.extensions import VECTOR_CLASSES
from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.parser import ast
from storage.catalog.catalog import Catalog

_DIMENSIONS_MAX = {"vector": 2000, "halfvec": 4000, "bit": 64_000}


def checked_class(catalog: Catalog, element: ast.IndexElement, method: str, type_oid: int, typmod: int) -> str | None:
    """Return the name of a key's operator class, or None for the default. Raises 42704, 42804, 22023 or 54000."""
    types = Types(catalog)
    type_oid, typmod = types.base(type_oid, typmod)
    type_name = types.fact(type_oid).name
    default = "vector_l2_ops" if (method, type_name) == ("ivfflat", "vector") else None
    name = element.opclass[-1] if element.opclass else default
    if name is None:
        raise no_default_class(types.name(type_oid), method)
    if (method, name) not in VECTOR_CLASSES:
        raise SqlError("42704", f'operator class "{name}" does not exist for access method "{method}"')
    if not name.startswith(f"{type_name}_") or type_name not in _DIMENSIONS_MAX:
        raise SqlError("42804", f'operator class "{name}" does not accept data type {types.name(type_oid)}')
    if element.opclass_options:
        raise SqlError("22023", f"operator class {name} has no options")
    if typmod < 0:
        raise SqlError("22023", "column does not have dimensions")
    if typmod > (most := _DIMENSIONS_MAX[type_name]):
        raise SqlError("54000", f"column cannot have more than {most} dimensions for {method} index")
    return None if name == default else name


def no_default_class(type_name: str, method: str) -> SqlError:
    """Return the error for a key that needs an explicit operator class."""
    message = f'data type {type_name} has no default operator class for access method "{method}"'
    hint = "You must specify an operator class for the index or define a default operator class for the data type."
    return SqlError("42704", message, hint=hint)
