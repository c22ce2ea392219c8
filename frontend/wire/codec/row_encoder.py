"""Encodes rows as DataRow messages, with one generated function per combination of column types and formats.

    encode = compile_row_encoder([(23, 0, None), (25, 0, None), (1700, 1, numeric_to_binary)])
    wire_bytes = encode([(1, "a", Decimal("2.5")), (2, None, None)])

Python source is generated once per *shape* (the code template that each column needs) and cached. A call of
`compile_row_encoder` only binds the types' output functions to it. The generated function unpacks a row into local
variables, converts each to its length and bytes with type-specific code, and takes a precomputed header from a table.
No loop over columns and no type lookup runs per row:

    for v0, v1 in rows:
        f0 = NULL if v0 is None else INT_TEXT…
        body = f0 + f1
        parts.append(HEAD[len(body)]); parts.append(body)

Hot path: every result row passes through here. A row of one integer in text format costs 0.35 µs alone and 0.17 µs in a
batch; a pgbench account row costs 0.7 µs and 0.5 µs. tests/frontend/wire/bench_wire.py guards these figures.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from struct import Struct
from typing import Any, Protocol

from frontend.evaluation.large_values import check_value_size

ALL = 1 << 62
"""The value of `bytes_max` that means no limit."""

ValueEncoder = Callable[[Any], bytes]
"""A type's output function for one format, which converts a non-NULL value to its wire bytes."""


TupleEncoder = Callable[[Sequence[Any]], bytes]
"""A function that encodes the replicated columns of a row."""


class RowEncoder(Protocol):
    """A function that encodes rows as concatenated DataRow messages.

    Each row has exactly one value per column, with None for NULL.
    """

    def __call__(self, rows: Iterable[Sequence[object]], bytes_max: int = ALL, /) -> bytes:
        """Encode the rows, stopping after the row with which the total size of long rows exceeds `bytes_max`.

        A caller that sets `bytes_max` must pass an iterator, and continues from where it stopped.
        """


SMALL = 1024
"""Rows and fields shorter than this use precomputed length fields. Such rows do not count toward `bytes_max`."""

_INT16 = Struct("!h").pack
_INT32 = Struct("!i").pack
_LENGTHS = [_INT32(length) for length in range(SMALL)]

INTEGER_OIDS = frozenset({20, 21, 23, 26, 28, 29})
"""int8, int2, int4, oid, xid and cid, whose text form is decimal digits."""
CHAR_OID = 18
"""The "char" type, whose empty value is a zero byte in binary format."""

STRING_OIDS = frozenset({18, 19, 25, 114, 142, 705, 1042, 1043, 2275, 2278})
"""Types whose values are str and are sent as UTF-8 in both formats.

These are "char", name, text, json, xml, unknown, bpchar, varchar, cstring and void.
"""

# Code templates that encode a non-NULL column value `{v}` into `{f}`, prefixed with its length.
_TEMPLATES = {
    # At most 20 digits, so the length is always in the table.
    "integer_text": "{f} = b'%d' % {v}; {f} = LENGTHS[len({f})] + {f}",
    "boolean_text": "{f} = TRUE_TEXT if {v} else FALSE_TEXT",
    "boolean_binary": "{f} = TRUE_BINARY if {v} else FALSE_BINARY",
    "int2_binary": "{f} = PACK_INT2(2, {v})",
    "int4_binary": "{f} = PACK_INT4(4, {v})",
    "oid_binary": "{f} = PACK_OID(4, {v})",
    "int8_binary": "{f} = PACK_INT8(8, {v})",
    "float4_binary": "{f} = PACK_FLOAT4(4, {v})",
    "float8_binary": "{f} = PACK_FLOAT8(8, {v})",
    "string": "{f} = {v}.encode(); n = len({f}); {f} = (LENGTHS[n] if n < SMALL else INT32(n)) + {f}",
    "bytes": "n = len({v}); {f} = (LENGTHS[n] if n < SMALL else INT32(n)) + {v}",
    "function": "{f} = E{i}({v}); n = len({f}); {f} = (LENGTHS[n] if n < SMALL else INT32(n)) + {f}",
}

_BINARY_KINDS = {
    16: "boolean_binary",
    17: "bytes",
    20: "int8_binary",
    21: "int2_binary",
    23: "int4_binary",
    26: "oid_binary",
    28: "oid_binary",
    29: "oid_binary",
    700: "float4_binary",
    701: "float8_binary",
}

_FIELD_BYTES_MAX = 16 << 20
"""The most that one field counts toward the size of its row, so that a few large values are never refused."""


def add_field(row_bytes: int, field_bytes: int) -> int:
    """Return a row's size with one more field, after `check_value_size`: many fields can share one large value."""
    row_bytes += min(field_bytes, _FIELD_BYTES_MAX)
    if row_bytes > _FIELD_BYTES_MAX:
        check_value_size(row_bytes)
    return row_bytes


_GLOBALS: dict[str, object] = {
    "ADD_FIELD": add_field,
    "ALL": ALL,
    "LENGTHS": _LENGTHS,
    "INT32": _INT32,
    "SMALL": SMALL,
    "NULL": b"\xff\xff\xff\xff",
    "TRUE_TEXT": b"\0\0\0\1t",
    "FALSE_TEXT": b"\0\0\0\1f",
    "TRUE_BINARY": b"\0\0\0\1\1",
    "FALSE_BINARY": b"\0\0\0\1\0",
    "PACK_INT2": Struct("!ih").pack,
    "PACK_INT4": Struct("!ii").pack,
    "PACK_OID": Struct("!iI").pack,
    "PACK_INT8": Struct("!iq").pack,
    "PACK_FLOAT4": Struct("!if").pack,
    "PACK_FLOAT8": Struct("!id").pack,
}


def column_kind(type_oid: int, format_code: int, has_encoder: bool) -> str:
    """Return the name of the code template that the generated row encoder uses for a column.

    Common types have a specialized template, such as "string" or "integer_text". All others get "function", which calls
    the type's output function.

    Raises:
        ValueError: The type needs an output function and `has_encoder` is False.
    """
    if type_oid in STRING_OIDS and not (type_oid == CHAR_OID and format_code == 1):
        return "string"
    if format_code == 0:
        if type_oid in INTEGER_OIDS:
            return "integer_text"
        if type_oid == 16:
            return "boolean_text"
    elif type_oid in _BINARY_KINDS:
        return _BINARY_KINDS[type_oid]
    if not has_encoder:
        raise ValueError(f"type {type_oid} in format {format_code} needs an encoder")
    return "function"


def compile_row_encoder(columns: Sequence[tuple[int, int, ValueEncoder | None]]) -> RowEncoder:
    """Build the DataRow encoder for rows with these columns.

    Args:
        columns: For each column, (type OID, format code, the type's output function for that format). The format is 0
            for text or 1 for binary. The function may be None for types with a template of their own (see
            `column_kind`).
    """
    kinds = tuple(column_kind(oid, format_code, encoder is not None) for oid, format_code, encoder in columns)
    encoders = [encoder for (_, _, encoder), kind in zip(columns, kinds, strict=True) if kind == "function"]
    return _factory(kinds)(*encoders)


def compile_tuple_encoder(columns: Sequence[tuple[int, int, int, ValueEncoder | None]]) -> TupleEncoder:
    """Build an encoder for the TupleData format of logical replication.

    After the column count, each column is `n` for NULL, or `t` or `b` followed by the length and the value.

    Args:
        columns: For each column, (index in the row, type OID, 0 for text or 1 for binary, output function). The
            function may be None for types with a template of their own (see `column_kind`).
    """
    kinds = tuple([column_kind(oid, format_code, encoder is not None) for _, oid, format_code, encoder in columns])
    encoders = [encoder for (*_, encoder), kind in zip(columns, kinds, strict=True) if kind == "function"]
    tags = tuple([format_code for _, _, format_code, _ in columns])
    encode: TupleEncoder = _tuple_factory(kinds, tuple([place for place, *_ in columns]), tags)(*encoders)
    return encode


@lru_cache(maxsize=4096)
def _tuple_factory(kinds: tuple[str, ...], places: tuple[int, ...], formats: tuple[int, ...]) -> Callable[..., Any]:
    functions = ", ".join(f"E{index}" for index, kind in enumerate(kinds) if kind == "function")
    lines = [f"def factory({functions}):", "    def encode(row, LENGTHS=LENGTHS):"]
    for index, (kind, place, format_code) in enumerate(zip(kinds, places, formats, strict=True)):
        statement = _TEMPLATES[kind].format(f=f"f{index}", v="v", i=index)
        lines += [
            f"        v = row[{place}]",
            f"        if v is None: f{index} = b'n'",
            "        else:",
            f"            {statement}",
            f"            f{index} = {b'b' if format_code else b't'!r} + f{index}",
        ]
    fields = ", ".join(f"f{index}" for index in range(len(kinds)))
    lines += [f"        return b''.join((COUNT, {fields}))", "    return encode"]
    namespace: dict[str, Any] = {**_GLOBALS, "COUNT": Struct("!H").pack(len(kinds))}
    exec(compile("\n".join(lines) + "\n", f"<tuple encoder {' '.join(kinds)}>", "exec"), namespace)
    factory: Callable[..., Any] = namespace["factory"]
    return factory


@lru_cache(maxsize=4096)
def _heads(count: int) -> list[bytes]:
    """Return the DataRow headers for short rows with `count` columns, indexed by the length of their fields."""
    return [b"D" + _INT32(length + 6) + _INT16(count) for length in range(SMALL)]


@lru_cache(maxsize=4096)
def _factory(kinds: tuple[str, ...]) -> Callable[..., RowEncoder]:
    count = len(kinds)
    namespace: dict[str, Any] = {**_GLOBALS, "HEADS": _heads(count), "COUNT": Struct("!H").pack(count)}
    exec(compile(_source(kinds), f"<row encoder {' '.join(kinds)}>", "exec"), namespace)
    factory: Callable[..., RowEncoder] = namespace["factory"]
    return factory


def _source(kinds: tuple[str, ...]) -> str:
    """Generate the source of `factory(E…) -> encode(rows)` for these column templates."""
    functions = ", ".join(f"E{index}" for index, kind in enumerate(kinds) if kind == "function")
    values = "".join(f"v{index}, " for index in range(len(kinds)))
    fields = ["body"] if len(kinds) == 1 else [f"f{index}" for index in range(len(kinds))]
    is_wide = len(kinds) > 4
    lines = [
        f"def factory({functions}):",
        "    def encode(rows, bytes_max=ALL, LENGTHS=LENGTHS, HEADS=HEADS, NULL=NULL, long_bytes=0):",
        "        parts = []",
        f"        for {values.rstrip()} in rows:" if kinds else "        for _ in rows:",
    ]
    for index, kind in enumerate(kinds):
        statement = _TEMPLATES[kind].format(f=fields[index], v=f"v{index}", i=index)
        if is_wide:
            statement = statement.replace("INT32(n)", "(long_bytes := ADD_FIELD(long_bytes, n)) and INT32(n)")
        lines += [
            f"            if v{index} is None:",
            f"                {fields[index]} = NULL",
            "            else:",
            f"                {statement}",
        ]
    # Concatenation is faster for few fields, a single join for many.
    if not fields:
        lines.append("            body = b''")
    elif len(fields) > 3:
        lines.append(f"            body = b''.join(({', '.join(fields)}))")
    elif len(fields) > 1:
        lines.append(f"            body = {' + '.join(fields)}")
    lines += [
        "            n = len(body)",
        "            if n < SMALL:",
        "                parts.append(HEADS[n])",
        "                parts.append(body)",
        "                continue",
        "            parts += b'D' + INT32(n + 6) + COUNT, body",
        "            bytes_max -= n",
        "            long_bytes = 0",
        "            if bytes_max < 0:",
        "                break",
        "        return b''.join(parts)",
        "    return encode",
    ]
    return "\n".join(lines) + "\n"
