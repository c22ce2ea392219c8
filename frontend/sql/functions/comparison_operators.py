"""Comparison operators (=, <>, <, <=, >, >=), btree three-way comparisons, and the larger/smaller functions.

PostgreSQL has about 300 such functions, one for each operator and pair of types. They are registered by looping over
the operators in the built-in catalog: the argument types determine how values are compared (`_PLAIN_GROUPS`, `_KEYS`),
and the operator selects one of the six forms. Most pairs use Python's own comparison and are inlined, as in "({0} <
{1})". The inline templates for floats also handle NaN.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any

from frontend.builtin import procs
from frontend.builtin.registry import SCALARS, scalar
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.types import oids, tids, tsquery, tsvector
from frontend.types.arrays import vector_key
from frontend.types.casts import element_type
from frontend.types.characters import bpchar_key, char_to_byte
from frontend.types.datetime import (
    DATE_INFINITY,
    DATE_NEGATIVE_INFINITY,
    TIMESTAMP_INFINITY,
    TIMESTAMP_NEGATIVE_INFINITY,
    context_zone,
    is_infinite_timestamp,
)
from frontend.types.datetime_types import timetz_key
from frontend.types.floats import float_key
from frontend.types.interval import interval_key
from frontend.types.json_types import compare_jsonb, jsonb_equal, jsonb_key
from frontend.types.numeric import numeric_key
from frontend.types.records import field_types
from frontend.types.registry import hash_key, sort_key, type_by_oid
from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND
from storage.encoding.records import Record

OPERATORS: dict[str, Callable[[Any, Any], bool]] = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_PYTHON = {"=": "==", "<>": "!=", "<": "<", "<=": "<=", ">": ">", ">=": ">="}
_PATTERN_OPERATORS = {"~<~": "<", "~<=~": "<=", "~>~": ">", "~>=~": ">="}

# These types are compared with Python's own operators: each with itself, and those of a group with each other.
_PLAIN_TYPES = (
    oids.OID, oids.BOOL, oids.BYTEA, oids.DATE, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.UUID, oids.INET,
    oids.BIT, oids.VARBIT, oids.MACADDR, oids.MACADDR8, oids.PG_LSN, oids.XID8, oids.CID, oids.TID, oids.ANYENUM,
    oids.MONEY,
)  # fmt: skip
_PLAIN_GROUPS = [{oids.INT2, oids.INT4, oids.INT8}, {oids.TEXT, oids.NAME}, {oids.XID, oids.INT4}]
_PLAIN_GROUPS += [{oid} for oid in _PLAIN_TYPES]
_FLOATS = frozenset({oids.FLOAT4, oids.FLOAT8})
_FLOAT_TEMPLATES = {
    "=": "({0} == {1} or ({0} != {0} and {1} != {1}))",
    "<>": "({0} != {1} and ({0} == {0} or {1} == {1}))",
    "<": "({0} < {1} or ({1} != {1} and {0} == {0}))",
    "<=": "({0} <= {1} or {1} != {1})",
    ">": "({0} > {1} or ({0} != {0} and {1} == {1}))",
    ">=": "({0} >= {1} or {0} != {0})",
}


# Types whose values are compared by a sort key.
_KEYS: dict[int, Callable[[Any], Any]] = {
    oids.FLOAT4: float_key,
    oids.FLOAT8: float_key,
    oids.NUMERIC: numeric_key,
    oids.BPCHAR: bpchar_key,
    oids.CHAR: char_to_byte,
    oids.INTERVAL: interval_key,
    oids.TIMETZ: timetz_key,
    oids.JSONB: jsonb_key,
    oids.OIDVECTOR: vector_key,
    oids.TSVECTOR: tsvector.sort_key,
    oids.TSQUERY: tsquery.sort_key,
}
_POLYMORPHIC = frozenset({oids.ANYARRAY, oids.ANYRANGE, oids.ANYMULTIRANGE, oids.RECORD})


def _date_to_timestamp(value: int) -> int:
    if value == DATE_INFINITY:
        return TIMESTAMP_INFINITY
    if value == DATE_NEGATIVE_INFINITY:
        return TIMESTAMP_NEGATIVE_INFINITY
    return min(value * MICROSECONDS_PER_DAY, TIMESTAMP_INFINITY - 1)  # The date range exceeds the timestamp range.


def _local_to_utc(context: Context, value: int) -> int:
    """Convert a local timestamp to UTC without a range check, since the result is only compared."""
    if is_infinite_timestamp(value):
        return value
    utc = value - context_zone(context).offset_of_local(value) * MICROSECONDS_PER_SECOND
    return min(utc, TIMESTAMP_INFINITY - 1)


def comparable_timestamp(context: Context | None, value: int, oid: int, other: int) -> int:
    """Convert a date or timestamp of type `oid` to microseconds for comparison with type `other`.

    `context` supplies the session time zone. It is required only if `other` is timestamptz and `oid` is not.
    """
    if oid == oids.DATE:
        value = _date_to_timestamp(value)
    if other == oids.TIMESTAMPTZ and oid != oids.TIMESTAMPTZ:
        assert context is not None
        value = _local_to_utc(context, value)
    return value


_DATETIME_TYPES = frozenset({oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ})


def numeric_compare(symbol: str) -> Callable[[Decimal, Decimal], bool]:
    """Build the numeric comparison for the ordering operator `symbol`.

    It uses Decimal's comparison, and falls back to sort keys when a NaN makes that raise.
    """
    compare = OPERATORS[symbol]

    def numeric_comparison(left: Decimal, right: Decimal) -> bool:
        try:
            return compare(left, right)
        except InvalidOperation:
            return compare(numeric_key(left), numeric_key(right))

    return numeric_comparison


def _by_key(compare: Callable[[Any, Any], Any], key: Callable[[Any], Any]) -> Callable[[Any, Any], Any]:
    return lambda left, right: compare(key(left), key(right))


def three_way(left: Any, right: Any) -> int:
    """Return -1, 0 or 1 if `left` is less than, equal to or greater than `right`."""
    return int(left > right) - int(left < right)


def _register(name: str, symbol: str, left: int, right: int) -> None:
    """Register the function for one operator and pair of types. Unsupported types are skipped."""
    compare = OPERATORS[symbol]
    pair = {left, right}

    # The first case that fits applies, so the special ones precede the general. The most common types get an `inline`
    # template, which generated code evaluates without a call.
    if pair == {oids.TID} and symbol not in ("=", "<>"):
        scalar(name)(tids.ordering(compare))
    elif any(pair <= group for group in _PLAIN_GROUPS):
        template = f"({{0}} {_PYTHON[symbol]} {{1}})"
        scalar(name, inline=template)(compare)
    elif pair <= _FLOATS:  # Unlike in Python, NaN equals itself and is greater than all numbers.
        scalar(name, inline=_FLOAT_TEMPLATES[symbol])(_by_key(compare, float_key))
    elif pair == {oids.NUMERIC}:
        if symbol in ("=", "<>"):
            scalar(name, inline=_FLOAT_TEMPLATES[symbol])(_by_key(compare, numeric_key))
        else:
            function = numeric_compare(symbol)
            scalar(name, inline="numeric_compare({0}, {1})", names={"numeric_compare": function})(function)
    elif pair == {oids.BPCHAR}:  # Trailing spaces are not significant.
        template = f'({{0}}.rstrip(" ") {_PYTHON[symbol]} {{1}}.rstrip(" "))'
        scalar(name, inline=template)(_by_key(compare, bpchar_key))
    elif pair == {oids.JSONB} and symbol in ("=", "<>"):  # Equality is cheaper to test than order.
        scalar(name)(jsonb_equal if symbol == "=" else lambda one, other: not jsonb_equal(one, other))
    elif pair == {oids.JSONB}:
        scalar(name)(lambda one, other: compare(compare_jsonb(one, other), 0))
    elif left == right and left in _KEYS:
        scalar(name)(_by_key(compare, _KEYS[left]))
    elif pair <= _DATETIME_TYPES:
        _register_datetime_comparison(name, compare, left, right)
    elif pair == {oids.RECORD}:
        scalar(name, context=True)(of_records(compare))
    elif left == right and left in _POLYMORPHIC:
        # These get their key when the actual type is known.
        is_of_ranges = symbol in ("=", "<>") and left != oids.ANYARRAY and left != oids.RECORD
        scalar(name, typed=True)(_polymorphic(compare, hash_key if is_of_ranges else sort_key))


def _register_datetime_comparison(name: str, compare: Callable[[Any, Any], Any], left: int, right: int) -> None:
    if oids.TIMESTAMPTZ in (left, right):

        def with_zone(context: Context, one: int, two: int) -> Any:
            return compare(
                comparable_timestamp(context, one, left, right), comparable_timestamp(context, two, right, left)
            )

        scalar(name, context=True)(with_zone)
        return

    def without_zone(one: int, two: int) -> Any:
        return compare(comparable_timestamp(None, one, left, right), comparable_timestamp(None, two, right, left))

    scalar(name)(without_zone)


_FLAT = frozenset({int, str, bool, float, Decimal, bytes, type(None)})


def refuse_geometric(oid: int) -> None:
    """Raise 42883 if the elements or fields to compare have a geometric type, whose = is no equivalence of values."""
    if oid in oids.GEOMETRIC_TYPES:
        raise SqlError("42883", f"could not identify an equality operator for type {type_by_oid(oid).name}")


def _refuse_nested_geometric(left: Any, right: Any) -> None:
    """Raise 42883 if the comparison of two rows, or arrays of rows, gets to a geometric field at any depth."""
    if isinstance(left, Record | list) and isinstance(right, Record | list):
        for place, (one, other) in enumerate(zip(left, right, strict=False)):
            if isinstance(left, Record):
                refuse_geometric(element_type(left.types[place]) if isinstance(one, list) else left.types[place])
            elif not isinstance(one, Record | list | None):
                return
            _refuse_nested_geometric(one, other)
            if one != other:
                return


def _dissimilar(context: Context, one: int, other: int, place: int) -> SqlError:
    pair = " and ".join(map(Types(context.catalog).name, (one, other)))
    return SqlError("42804", f"cannot compare dissimilar column types {pair} at record column {place + 1}")


_SENT_AS_STORED = frozenset(
    {oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.UNKNOWN, oids.BYTEA, oids.JSON, oids.UUID, oids.MACADDR}
)
"""Types whose binary format sorts like PostgreSQL's stored form, as that of the built-in by-value types does."""


@scalar("btrecordimagecmp(record,record)", context=True)
def compare_images(context: Context, left: Record, right: Record, *, orders: bool = True) -> int:
    """Compare two rows by the binary format of their fields, which tells 1.0 from 1.00. NULLs sort last.

    Raises:
        SqlError: 0A000 if the caller `orders` the rows, and their order depends on PostgreSQL's storage format.
    """
    for place, (oid, other) in enumerate(zip(field_types(left), field_types(right), strict=False)):
        if oid != other:
            raise _dissimilar(context, oid, other, place)
        send = type_by_oid(oid).send
        images = [(1,) if row[place] is None else (0, send(row[place], context)) for row in (left, right)]
        if order := three_way(*images):
            if orders and (1,) not in images:
                types = Types(context.catalog)
                base = types.base(oid)[0]
                if base not in _SENT_AS_STORED and not (base < oids.FIRST_USER_OID and types.fact(base).by_value):
                    raise unsupported(f"ordering rows by the representation of type {types.name(oid)}")
            return order
    if len(left) != len(right):
        raise SqlError("42804", "cannot compare record types with different numbers of columns")
    return 0


def _by_images(compare: Callable[[int, int], bool]) -> Callable[..., bool]:
    orders = compare not in (operator.eq, operator.ne)
    return lambda context, left, right: compare(compare_images(context, left, right, orders=orders), 0)


def _require_alike(left: Record, right: Record, context: Context) -> None:
    """Raise 42804 if two records differ in a field type or in length before they differ in a value."""
    for place, (one, other) in enumerate(zip(left.types, right.types, strict=False)):
        if one != other and oids.UNKNOWN not in (one, other):
            raise _dissimilar(context, one, other, place)
        refuse_geometric(one)
        if left[place] != right[place]:
            return
    if len(left) != len(right):
        raise SqlError("42804", "cannot compare record types with different numbers of columns")


def of_records(compare: Callable[[Any, Any], Any], key: Callable[[Any], Any] | None = None) -> Callable[..., Any]:
    """Return the function that applies `compare` to the sort keys of two records, by default those of the locale C."""
    key = key or sort_key(oids.RECORD)
    assert key is not None

    def compared(context: Context, left: Any, right: Any) -> Any:
        if (
            isinstance(left, Record)
            and isinstance(right, Record)
            and (left.types != right.types or not oids.GEOMETRIC_TYPES.isdisjoint(left.types))
        ):
            _require_alike(left, right, context)
        if not _FLAT.issuperset(map(type, left)):
            _refuse_nested_geometric(left, right)
        return compare(key(left), key(right))

    return compared


def _polymorphic(
    compare: Callable[[Any, Any], Any], key_of: Callable[[int], Callable[[Any], Any] | None] = sort_key
) -> Callable[..., Any]:
    def compared(left: Any, right: Any, *, argument_types: tuple[int, ...]) -> Any:
        refuse_geometric(element := element_type(argument_types[0]))
        if element == oids.RECORD or element >= oids.FIRST_USER_OID:
            _refuse_nested_geometric(left, right)
        left_key, right_key = key_of(argument_types[0]), key_of(argument_types[1])
        return compare(left if left_key is None else left_key(left), right if right_key is None else right_key(right))

    return compared


def _register_operators() -> None:
    for compare in OPERATORS.values():
        scalar(f"record_image_{compare.__name__}(record,record)", context=True)(_by_images(compare))
    for fact in procs.all_operators():
        symbol = _PATTERN_OPERATORS.get(fact.name, fact.name)
        if symbol not in OPERATORS or not fact.function or fact.kind != "b":
            continue
        proc = procs.proc_by_oid(fact.function)
        signature = procs.signature_of(proc)
        if signature not in SCALARS:
            _register(signature, symbol, *proc.argument_types)


# btree three-way comparisons, and the larger/smaller functions that underlie max and min.
_THREE_WAY_SUFFIX = "cmp"


def _pair_key(left: int, right: int) -> Callable[[Any], Any] | None | bool:
    """Return the sort key shared by two types, None for Python's native order, or False if there is none."""
    if any({left, right} <= group for group in _PLAIN_GROUPS):
        return None
    if {left, right} <= _FLOATS:
        return float_key
    return _KEYS.get(left, False) if left == right else False


def _register_others() -> None:
    """Register the btree comparison functions, and the `larger` and `smaller` functions behind max and min."""
    for proc in procs.all_procs():
        # The functions are recognized in pg_proc by name and type. One that already has an implementation keeps it.
        if len(proc.argument_types) != 2 or proc.kind != "f":
            continue
        signature = procs.signature_of(proc)
        left, right = proc.argument_types
        is_comparison = proc.name.endswith(_THREE_WAY_SUFFIX) and proc.result_type == oids.INT4
        is_choice = proc.name.endswith(("larger", "smaller")) and left == right == proc.result_type
        if not (is_comparison or is_choice) or signature in SCALARS:
            continue

        # Records, polymorphic types and mixed datetime types cannot be compared by a key that is fixed now.
        if is_comparison and left == right == oids.RECORD:
            scalar(signature, context=True)(of_records(three_way))
            continue
        if left == right and left in _POLYMORPHIC:
            if is_comparison:
                scalar(signature, typed=True)(_polymorphic(three_way))
            else:
                scalar(signature, typed=True)(_polymorphic_choice(proc.name.endswith("larger")))
            continue
        if {left, right} <= _DATETIME_TYPES and left != right:
            _register_datetime_comparison(signature, three_way, left, right)
            continue

        key = _pair_key(left, right)
        if isinstance(key, bool):  # The types have no common key, so the function stays unimplemented.
            continue
        if is_comparison:
            scalar(signature)(three_way if key is None else _by_key(three_way, key))
        else:
            scalar(signature)(_choice(key, proc.name.endswith("larger")))


def _choice(key: Callable[[Any], Any] | None, larger: bool) -> Callable[[Any, Any], Any]:
    def choose(left: Any, right: Any) -> Any:
        one, two = (left, right) if key is None else (key(left), key(right))
        is_left = one > two if larger else one < two
        return left if is_left else right

    return choose


def _polymorphic_choice(larger: bool) -> Callable[..., Any]:
    def choose(left: Any, right: Any, *, argument_types: tuple[int, ...]) -> Any:
        key = sort_key(argument_types[0])
        return _choice(key, larger)(left, right)

    return choose


@scalar("btint2cmp(int2,int2)")
def int2_difference(left: int, right: int) -> int:
    """Return the difference rather than -1, 0 or 1, as PostgreSQL's btint2cmp does."""
    return left - right


_register_operators()
_register_others()


scalar("booland_statefunc(bool,bool)")(operator.and_)


scalar("boolor_statefunc(bool,bool)")(operator.or_)
