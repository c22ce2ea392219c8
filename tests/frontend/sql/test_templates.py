"""Goal: CREATE DATABASE … TEMPLATE, which gives every object a new OID, finds all catalog fields that hold an OID.

Method: every integer field of a catalog record must either be registered as an OID within the same database or be
listed in this module. The behavior of copied databases is compared with PostgreSQL in tests/compat/test_databases.py.
"""

from __future__ import annotations

import types
import typing
from typing import Any

import msgspec

from frontend.sql.ddl.administration.templates import OID_FIELDS
from storage.catalog.objects import CatalogObject, Database, DefaultAcl, Role

NOT_OF_THE_DATABASE = {
    "acl", "acls", "compared_as", "database", "difference", "operator_class", "owner", "role", "roles",
}  # fmt: skip
"""Fields that hold OIDs of roles, built-in objects or databases."""
NUMBERS = {
    "condition_columns", "high", "inherit_gaps", "low", "modulus", "numbers", "remainder", "target",
    "cache", "columns", "first", "foreign_columns", "generation", "include", "increment", "index_id", "maximum",
    "minimum", "next_index_id", "number", "on_delete_columns", "owned_by_column", "row_key", "start",
    "statistics_target", "storage", "typmod", "version",
}  # fmt: skip


def numeric_fields(kind: Any, seen: set[Any]) -> set[str]:
    """Return the names of the integer fields of a record type and of the record types nested in it."""
    found: set[str] = set()
    if kind in seen:
        return found
    seen.add(kind)
    for name, hint in typing.get_type_hints(kind).items():
        parts = [hint]
        while parts:
            part = parts.pop()
            if part is int:
                found.add(name)
            elif isinstance(part, type) and issubclass(part, msgspec.Struct):
                found |= numeric_fields(part, seen)
            elif typing.get_origin(part) in (tuple, dict, typing.Union, types.UnionType):
                parts += typing.get_args(part)
    return found


def test_every_integer_field_is_classified() -> None:
    seen: set[Any] = {Role, Database}
    kinds = [kind for kind in typing.get_args(CatalogObject) if kind not in seen]
    found = set().union(*[numeric_fields(kind, seen) for kind in (*kinds, DefaultAcl)])
    assert found - OID_FIELDS - NOT_OF_THE_DATABASE == NUMBERS
    assert not OID_FIELDS - found
