"""The pg_proc entries of functions from PostgreSQL releases newer than the version that Boreal reports.

They are kept separate from `frontend/builtin/*.json`, because tests compare those files with a real PostgreSQL 16.
`frontend/sql/functions/__init__.py` explains how to add one.
"""

from __future__ import annotations

from typing import NamedTuple


class NewerFunction(NamedTuple):
    """A strict, non-variadic scalar function from a newer PostgreSQL release.

    Attributes:
        release: The PostgreSQL major version that added it.
        oid: Its pg_proc.oid in that release. If PostgreSQL added arguments to an existing function and kept the OID,
            this is an OID assigned by Boreal.
        signature: Name and internal argument type names, as in `frontend.builtin.registry`.
        result: Internal name of the result type.
        volatility: i immutable, s stable, v volatile.
        argument_names: Names for calls in named notation (`descending => true`).
    """

    release: int
    oid: int
    signature: str
    result: str
    volatility: str = "i"
    argument_names: tuple[str, ...] = ()


LATER_FUNCTIONS = (
    NewerFunction(17, 6330, "to_bin(int4)", "text"),
    NewerFunction(17, 6331, "to_bin(int8)", "text"),
    NewerFunction(17, 6332, "to_oct(int4)", "text"),
    NewerFunction(17, 6333, "to_oct(int8)", "text"),
    NewerFunction(17, 6339, "random(int4,int4)", "int4", "v", ("min", "max")),
    NewerFunction(17, 6340, "random(int8,int8)", "int8", "v", ("min", "max")),
    NewerFunction(17, 6341, "random(numeric,numeric)", "numeric", "v", ("min", "max")),
    NewerFunction(17, 6342, "uuid_extract_timestamp(uuid)", "timestamptz"),
    NewerFunction(17, 6343, "uuid_extract_version(uuid)", "int2"),
    NewerFunction(
        17, 15510, "pg_logical_emit_message(bool,text,text,bool)", "pg_lsn", "v",
        ("transactional", "prefix", "message", "flush"),
    ),
    NewerFunction(
        17, 15511, "pg_logical_emit_message(bool,text,bytea,bool)", "pg_lsn", "v",
        ("transactional", "prefix", "message", "flush"),
    ),
    NewerFunction(18, 6364, "crc32(bytea)", "int8"),
    NewerFunction(18, 6381, "array_reverse(anyarray)", "anyarray"),
    NewerFunction(18, 6382, "reverse(bytea)", "bytea"),
    NewerFunction(18, 6388, "array_sort(anyarray)", "anyarray"),
    NewerFunction(18, 6389, "array_sort(anyarray,bool)", "anyarray", "i", ("array", "descending")),
    NewerFunction(18, 6390, "array_sort(anyarray,bool,bool)", "anyarray", "i", ("array", "descending", "nulls_first")),
    NewerFunction(18, 6412, "casefold(text)", "text"),
    NewerFunction(18, 6428, "uuidv4()", "uuid", "v"),
    NewerFunction(18, 6429, "uuidv7()", "uuid", "v"),
    NewerFunction(18, 6430, "uuidv7(interval)", "uuid", "v", ("shift",)),
)  # fmt: skip
