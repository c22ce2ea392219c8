"""Builds storage view keys and key ranges from the values of an access path, for scans and index nested loops.

    primary key   prefix(storage, 0)  + columns without NULL marker                      value: the row
    index         prefix(storage, id) + columns with NULL marker [+ row key's suffix]    value: the row key's suffix

A range condition on the column after the leading equalities becomes a half-open key range. NULL entries are never part
of a range: non-NULL values lie between the markers 02 and 03 (ascending) or FD and FE (descending, where all bytes are
complemented). Integer bounds outside the range of the column's type are clamped rather than rejected, so that
`int4_column < $1::bigint` works for every $1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from struct import Struct
from typing import Any

from frontend.types.collators import Collator
from storage.encoding.keys import KeyColumn, column_encoder, key_encoder, successor

INTEGER_RANGES: dict[int, tuple[int, int]] = {
    21: (-(2**15), 2**15 - 1),
    23: (-(2**31), 2**31 - 1),
    20: (-(2**63), 2**63 - 1),
    26: (0, 2**32 - 1),
}

Range = tuple[bytes, bytes]

UNBOUNDED = object()
"""Sentinel for the upper bound of a range that turns out at run time to have none."""


def integer_packer(column: KeyColumn) -> tuple[Callable[..., bytes], int] | None:
    """Return (pack, bias) such that `pack(storage, 0, value + bias)` is the row key for `value`.

    Return None unless the primary key column is an ascending, non-nullable int4 or int8.
    """
    if column.nullable or column.descending:
        return None
    if column.type == 23:
        return Struct(">IHI").pack, 0x80000000
    if column.type == 20:
        return Struct(">IHQ").pack, 0x8000000000000000
    return None


def key_maker(key_prefix: bytes, columns: Sequence[KeyColumn]) -> Callable[..., bytes]:
    """Return a function that encodes the columns' values, given as separate arguments, into a key."""
    if columns and all(column.type in _PACKED and not column.descending for column in columns):
        return _integer_key_maker(key_prefix, tuple(columns))  # type: ignore[arg-type]  # integers have no collator
    encoders = [column_encoder(column) for column in columns]
    if not encoders:
        return lambda: key_prefix
    if len(encoders) == 1:
        (only,) = encoders
        return lambda value: key_prefix + only(value)
    if len(encoders) == 2:
        first, second = encoders
        return lambda a, b: key_prefix + first(a) + second(b)
    return lambda *values: (
        key_prefix + b"".join([encode(value) for encode, value in zip(encoders, values, strict=True)])
    )


_PACKED = {21: ("H", 1 << 15), 23: ("I", 1 << 31), 20: ("Q", 1 << 63)}
"""The `struct` format and bias of each integer type in a key, by type OID."""


@lru_cache(1000)
def _integer_key_maker(key_prefix: bytes, columns: tuple[KeyColumn, ...]) -> Callable[..., bytes]:
    """Return a faster `key_maker` function for keys of ascending integers.

    Hot path: the function encodes the whole key with one `struct` call.
    """
    names = [f"v{place}" for place in range(len(columns))]
    form, values = f">{len(key_prefix)}s", ["key_prefix"]
    for name, column in zip(names, columns, strict=True):
        letter, bias = _PACKED[column.type]
        form += ("B" if column.nullable else "") + letter
        values += ["2"] * column.nullable + [f"{name} + {bias}"]
    pack = f"lambda {', '.join(names)}: pack({', '.join(values)})"
    nullable = [name for name, column in zip(names, columns, strict=True) if column.nullable]
    if nullable:
        encode = key_encoder(key_prefix, columns)
        tests = " or ".join([f"{name} is None" for name in nullable])
        pack = pack.replace(": ", f": encode(({', '.join(names)},)) if {tests} else ", 1)
    else:
        encode = None
    made: Callable[..., bytes] = eval(pack, {"pack": Struct(form).pack, "key_prefix": key_prefix, "encode": encode})
    return made


def values_range(base: bytes, column: KeyColumn) -> Range:
    """Return the range of all keys that start with `base` and whose next column is not NULL."""
    if not column.nullable:
        return base, successor(base)
    if column.descending:
        return base + b"\xfd", base + b"\xfe"
    return base + b"\x02", base + b"\x03"


def range_maker(
    key_prefix: bytes,
    columns: Sequence[KeyColumn],
    equal_count: int,
    low: bool | None,
    high: bool | None,
    not_null: bool,
) -> Callable[..., Range | None]:
    """Return a function from (equality values, low value, high value) to a key range, or None if empty.

    The function accepts two more arguments that extend inclusive bounds with values for the following columns, which
    must have the same sort direction.

    Args:
        low: Whether the lower bound is inclusive; None if there is no lower bound.
        high: The same for the upper bound.
    """
    make_base = key_maker(key_prefix, columns[:equal_count])
    if low is None and high is None and not not_null:

        def equal_range(values: tuple[Any, ...], low_value: Any, high_value: Any) -> Range | None:
            base = make_base(*values)
            return base, successor(base)

        return equal_range

    column = columns[equal_count]
    encode = column_encoder(column)
    limits = INTEGER_RANGES.get(column.type)
    following = columns[equal_count + 1 :]

    def bounded_range(
        values: tuple[Any, ...],
        low_value: Any,
        high_value: Any,
        low_rest: Sequence[Any] = (),
        high_rest: Sequence[Any] = (),
    ) -> Range | None:
        # A comparison with NULL is true for no row.
        if (low is not None and low_value is None) or (high is not None and high_value is None):
            return None

        # A bound may be of a wider integer type than the column, and cannot be encoded then. A bound beyond the
        # column's limits either excludes every value or none.
        with_low, with_high = low, None if high_value is UNBOUNDED else high
        if limits is not None:
            if with_low is not None:
                if low_value > limits[1]:
                    return None
                if low_value < limits[0]:
                    with_low = None
            if with_high is not None:
                if high_value < limits[0]:
                    return None
                if high_value > limits[1]:
                    with_high = None

        # Start from all non-NULL values, and narrow each end. `successor(key)` follows all entries that begin with
        # `key`, so it excludes a bound at the start and includes it at the stop. In a descending column, high values
        # come first.
        base = make_base(*values)
        start, stop = values_range(base, column)
        if column.descending:
            if with_high is not None:
                key = base + encode(high_value) + (_leading_key(following, high_rest) if high_rest else b"")
                start = key if with_high else successor(key)
            if with_low is not None:
                key = base + encode(low_value) + (_leading_key(following, low_rest) if low_rest else b"")
                stop = successor(key) if with_low else key
        else:
            if with_low is not None:
                key = base + encode(low_value) + (_leading_key(following, low_rest) if low_rest else b"")
                start = key if with_low else successor(key)
            if with_high is not None:
                key = base + encode(high_value) + (_leading_key(following, high_rest) if high_rest else b"")
                stop = successor(key) if with_high else key
        return (start, stop) if start < stop or not stop else None  # An empty `stop` is the end of the key space.

    return bounded_range


def _leading_key(columns: Sequence[KeyColumn], values: Sequence[Any]) -> bytes:
    """Encode values up to the first one that is NULL or does not fit its column."""
    key = b""
    for column, value in zip(columns, values, strict=False):
        if not distinct_lookup_values((value,), column.type, id):
            break
        key += column_encoder(column)(value)
    return key


def prefix_range_maker(
    key_prefix: bytes, columns: Sequence[KeyColumn], equal_count: int, text: str | None
) -> Callable[[tuple[Any, ...], Any, Any], Range | None]:
    """Return a function that gives the key range [start, end) of the strings that start with `text`.

    This serves LIKE 'text%' on the column after the first `equal_count`. The function takes the tuple of values for
    those leading columns, and two bounds like `range_maker`'s result. If `text` is None, the lower bound replaces it.
    Under a collation, the range also has other strings.
    """
    make_base = key_maker(key_prefix, columns[:equal_count])
    column = columns[equal_count]
    marker = b"\x02" if column.nullable else b""
    encode = column.collator.key_prefix if isinstance(column.collator, Collator) else str.encode
    column_encoder(column)  # Refuses keys of another ICU version.

    def encoded(prefix: str) -> bytes:
        body = marker + encode(prefix)
        return bytes([255 - byte for byte in body]) if column.descending else body

    fixed = None if text is None else encoded(text)

    def prefix_range(values: tuple[Any, ...], low_value: Any, high_value: Any) -> Range | None:
        if fixed is None and low_value is None:
            return None
        start = make_base(*values) + (encoded(low_value) if fixed is None else fixed)
        return start, successor(start)

    return prefix_range


def distinct_lookup_values(values: Sequence[Any] | None, type_oid: int, key: Callable[[Any], Any] | None) -> list[Any]:
    """Return the distinct non-NULL values of an IN list that the column's type can hold."""
    if values is None:
        return []
    limits = INTEGER_RANGES.get(type_oid)
    if limits is not None:
        return [*{value: None for value in values if value is not None and limits[0] <= value <= limits[1]}]
    if key is None:
        return [*{value: None for value in values if value is not None}]  # preemptible even if hashes collide
    return list({key(value): value for value in values if value is not None}.values())
