"""The built-in function metadata matches PostgreSQL's, and every implementation has a pg_proc entry.

Method: the metadata is compared with the reference PostgreSQL's system catalogs, and each key of the registry is looked
up with `proc_by_signature`.
"""

from __future__ import annotations

import psycopg

import frontend.sql.functions
from frontend.builtin import procs, registry
from frontend.builtin.registry import PSEUDO_FUNCTIONS
from frontend.types import oids
from tests.oracle import Oracle


def test_signatures_are_unique() -> None:
    signatures = [procs.signature_of(proc) for proc in procs.all_procs()]
    assert len(signatures) == len(set(signatures))


def test_procs_match_postgresql(oracle: Oracle) -> None:
    with psycopg.connect(oracle.dsn) as connection:
        facts = {
            row[0]: row[1:]
            for row in connection.execute(
                "select oid::int8, proname, prokind, proisstrict, proretset, prorettype::int8, "
                "proargtypes::oid[]::int8[]"
                " from pg_proc where pronamespace = 'pg_catalog'::regnamespace"
            )
        }
    later = set(procs.newer_procs())
    assert not facts.keys() & {proc.oid for proc in later}
    for proc in procs.all_procs():
        kind = proc.kind
        expected = (proc.name, kind, proc.is_strict, proc.returns_set, proc.result_type, list(proc.argument_types))
        assert proc in later or facts[proc.oid] == expected


def test_output_columns() -> None:
    (json_each,) = procs.procs_by_name("json_each")
    assert json_each.output_columns == [("key", 25), ("value", 114)]
    assert procs.procs_by_name("lower")[0].output_columns == []


def test_registered_signatures_exist_with_their_kind() -> None:
    frontend.sql.functions.load()
    for table, kinds, returns_set in (
        (registry.SCALARS, "fp", False),
        (registry.AGGREGATES, "a", False),
        (registry.WINDOWS, "w", False),
        (registry.SET_RETURNING, "f", True),
    ):
        for signature in table:
            if signature in PSEUDO_FUNCTIONS:
                continue
            proc = procs.proc_by_signature(signature)
            assert proc is not None, f"{signature} is not in pg_proc"
            assert proc.kind in kinds, signature
            # In FROM, a function that returns one record is treated like a set-returning function.
            one_record = table is registry.SET_RETURNING and proc.result_type in (oids.RECORD, oids.ANYELEMENT)
            assert proc.returns_set is returns_set or one_record, signature
