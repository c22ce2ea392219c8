"""Functions of PostgreSQL releases after the one that Boreal presents: what pg_proc says of them there.

`frontend/builtin/*.json` are the facts of PostgreSQL 16, which tests compare with a real one; these stand beside them. How one is added
is told by `frontend/sql/functions/__init__.py`.
"""

from __future__ import annotations

from typing import NamedTuple


class LaterFunction(NamedTuple):
    """One function that takes its arguments by place, is strict, and returns one value.

    Attributes:
        release: PostgreSQL's major version that brought it.
        oid: pg_proc.oid there; one of Boreal's own for a function that has got further arguments, and kept its OID.
        signature: with pg_type's internal names, as `frontend.builtin.registry` has it.
        result: type of the result, named likewise.
        volatility: i immutable, s stable, v volatile.
        argument_names: for calls by name (`descending => true`).
    """

    release: int
    oid: int
    signature: str
    result: str
    volatility: str = "i"
    argument_names: tuple[str, ...] = ()


LATER_FUNCTIONS = (
    LaterFunction(17, 6330, "to_bin(int4)", "text"),
    LaterFunction(17, 6331, "to_bin(int8)", "text"),
    LaterFunction(17, 6332, "to_oct(int4)", "text"),
    LaterFunction(17, 6333, "to_oct(int8)", "text"),
    LaterFunction(17, 6339, "random(int4,int4)", "int4", "v", ("min", "max")),
    LaterFunction(17, 6340, "random(int8,int8)", "int8", "v", ("min", "max")),
    LaterFunction(17, 6341, "random(numeric,numeric)", "numeric", "v", ("min", "max")),
    LaterFunction(17, 6342, "uuid_extract_timestamp(uuid)", "timestamptz"),
    LaterFunction(17, 6343, "uuid_extract_version(uuid)", "int2"),
    LaterFunction(17, 15510, "pg_logical_emit_message(bool,text,text,bool)", "pg_lsn", "v", ("transactional", "prefix", "message", "flush")),
    LaterFunction(17, 15511, "pg_logical_emit_message(bool,text,bytea,bool)", "pg_lsn", "v", ("transactional", "prefix", "message", "flush")),
    LaterFunction(18, 6364, "crc32(bytea)", "int8"),
    LaterFunction(18, 6381, "array_reverse(anyarray)", "anyarray"),
    LaterFunction(18, 6382, "reverse(bytea)", "bytea"),
    LaterFunction(18, 6388, "array_sort(anyarray)", "anyarray"),
    LaterFunction(18, 6389, "array_sort(anyarray,bool)", "anyarray", "i", ("array", "descending")),
    LaterFunction(18, 6390, "array_sort(anyarray,bool,bool)", "anyarray", "i", ("array", "descending", "nulls_first")),
    LaterFunction(18, 6412, "casefold(text)", "text"),
    LaterFunction(18, 6428, "uuidv4()", "uuid", "v"),
    LaterFunction(18, 6429, "uuidv7()", "uuid", "v"),
    LaterFunction(18, 6430, "uuidv7(interval)", "uuid", "v", ("shift",)),
)  # fmt: skip
