"""Goal: polymorphic types resolve as in PostgreSQL, in both the anyelement and the anycompatible family.

This includes combinations that no built-in function has.

Method: a function with each signature is created in PostgreSQL, and calls with all combinations of argument types are
prepared. The result type, or the failure to resolve the call, is the expected outcome.
"""

from __future__ import annotations

from itertools import product
from typing import Any

import psycopg
import pytest

from frontend.errors import SqlError
from frontend.sql.binder.coercion import can_coerce
from frontend.sql.binder.polymorphism import unify
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.system_catalog import registry
from frontend.types import oids
from frontend.types.registry import format_type, type_by_name
from storage.catalog.catalog import Catalog
from tests.oracle import Oracle

SIGNATURES = (
    ("anyelement", "anyrange", "anyelement"),
    ("anyarray", "anyrange", "anymultirange"),
    ("anyrange", "anymultirange", "anyarray"),
    ("anymultirange", "anynonarray", "anyrange"),
    ("anycompatible", "anycompatiblerange", "anycompatiblearray"),
    ("anycompatiblearray", "anycompatiblerange", "anycompatible"),
    ("anycompatiblerange", "anycompatiblemultirange", "anycompatible"),
    ("anycompatiblemultirange", "anycompatiblenonarray", "anycompatiblerange"),
)
"""Function signatures as (first argument type, second argument type, result type)."""
TYPES = (
    "unknown",
    "int4",
    "int8",
    "numeric",
    "text",
    "int4[]",
    "int4range",
    "int8range",
    "numrange",
    "int4multirange",
    "nummultirange",
    "int4range[]",
)


def ours(binding: StatementBinding, signature: tuple[str, ...], given: tuple[int, ...]) -> str | None:
    *declared, result = [type_by_name(name).oid for name in signature]
    try:
        wanted, found = unify(binding, given, declared, result)
    except SqlError:
        return None
    fits = all(can_coerce(binding, source, target, "i") for source, target in zip(given, wanted, strict=True))
    return binding.types.name(found) if fits else None


def theirs(connection: psycopg.Connection[Any], given: tuple[str, ...]) -> str | None:
    arguments = ["null" if name == "unknown" else f"null::{name}" for name in given]
    link = connection.pgconn
    if link.prepare(b"", f"select poly({', '.join(arguments)})".encode()).status == psycopg.pq.ExecStatus.FATAL_ERROR:
        return None
    return format_type(link.describe_prepared(b"").ftype(0))


@pytest.mark.parametrize("signature", SIGNATURES, ids=lambda signature: "-".join(signature))
def test_result_types(oracle: Oracle, signature: tuple[str, ...]) -> None:
    binding = StatementBinding(Catalog({}, 0), (), registry, None)  # type: ignore[arg-type]
    known = {name: oids.UNKNOWN if name == "unknown" else type_by_name(name).oid for name in TYPES}
    differences = []
    with psycopg.connect(oracle.dsn, autocommit=True) as connection:
        first, second, result = signature
        connection.execute("set check_function_bodies = off; create schema polymorphic; set search_path = polymorphic")
        connection.execute(
            f"create function poly({first}, {second}) returns {result} language sql as 'select null'".encode()
        )
        for given in product(TYPES, repeat=2):
            expected, found = (
                theirs(connection, given),
                ours(binding, signature, tuple([known[name] for name in given])),
            )
            if expected != found:
                differences.append(f"{given}: {expected}, not {found}")
        connection.execute("drop schema polymorphic cascade")
    assert not differences, "\n".join(differences)
