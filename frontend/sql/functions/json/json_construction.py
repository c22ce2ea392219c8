"""JSON construction from SQL values (PostgreSQL manual, 9.16, table 9.47), and the JSON aggregates.

`to_json_text` dispatches on the value's type. Numbers and booleans are unquoted, dates and times use ISO 8601
regardless of DateStyle, json is embedded unchanged, arrays and rows become arrays and objects, and any other value
becomes a string of its text output. The jsonb result is the canonical form of the same text. Field names of rows come
from `records.Record.names` and default to f1, f2, …
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from json.encoder import encode_basestring
from typing import Any

from frontend.builtin.registry import aggregate, scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import check_value_size, joined
from frontend.sql.binder.types import Types
from frontend.sql.functions.text_output import output_text, types_for
from frontend.types import oids
from frontend.types.arrays import VECTOR_ELEMENTS, dimensions, flatten
from frontend.types.casts import element_type
from frontend.types.datetime import context_zone, format_date, format_timestamp
from frontend.types.hstore import json_text
from frontend.types.json_types import canonical_jsonb, dump_json, key_order
from frontend.types.records import field_types
from frontend.types.registry import is_array, type_by_oid
from storage.catalog.type_oids import HSTORE_OID, form_of
from storage.encoding.records import Record

_ISO = ("ISO", "MDY")
_NUMBERS = frozenset({oids.FLOAT4, oids.FLOAT8, oids.NUMERIC})
_INTEGERS = frozenset({oids.INT2, oids.INT4, oids.INT8})
_UNCHECKED_DEPTH_MAX = 1000
_INFINITE = frozenset({2**63 - 1, -(2**63), 2147483647, -2147483648})


def json_string(text: str) -> str:
    """Return `text` as a quoted JSON string."""
    return encode_basestring(text)


def _iso_datetime_text(value: int, oid: int, context: Context) -> str:
    if oid == oids.DATE:
        return format_date(value, _ISO)
    text = format_timestamp(value, _ISO, context_zone(context) if oid == oids.TIMESTAMPTZ else None)
    if value in _INFINITE:
        return text
    date, _, rest = text.partition(" ")
    clock, space, era = rest.partition(" ")
    if oid == oids.TIMESTAMPTZ and ":" not in clock.replace("+", "-").rsplit("-", 1)[1]:
        clock += ":00"
    return f"{date}T{clock}{space}{era}"


def to_json_text(value: Any, oid: int, context: Context) -> str:
    """Convert a value of type `oid` to json text."""
    if value is None:
        return "null"
    if oid >= oids.FIRST_USER_OID:  # A domain is converted like its base type.
        oid = Types(context.catalog).plain(oid)

    # Types with a JSON form of their own. NaN and Infinity are not JSON numbers, and become strings.
    if oid in _INTEGERS:
        return str(value)
    if oid == oids.BOOL:
        return "true" if value else "false"
    if oid in _NUMBERS:
        text = type_by_oid(oid).output(value, context)
        return text if text[-1].isdigit() else f'"{text}"'
    if oid in (oids.JSON, oids.JSONB):
        return str(value)
    if oid == HSTORE_OID:
        return json_text(value)
    if oid in (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return f'"{_iso_datetime_text(value, oid, context)}"'

    # Arrays of every sort become JSON arrays, and rows become objects.
    if isinstance(value, list) and oid >= oids.FIRST_USER_OID and not is_array(oid):
        return _array_text(value, oids.RECORD, context, ",")  # An array of a table's row type.
    if isinstance(value, list) and is_array(oid):
        return _array_text(value, type_by_oid(oid).element, context, ",")
    if oid == oids.ANYARRAY:
        return f"[{','.join([to_json_text(item, value.element, context) for item in value])}]"
    if oid in VECTOR_ELEMENTS:
        return _array_text(value, VECTOR_ELEMENTS[oid], context, ",")
    if isinstance(value, tuple) and (isinstance(value, Record) or oid == oids.RECORD):
        return _record_text(value, context, ",")

    # Any other value becomes a string with its text.
    return json_string(output_text(value, oid, context))


def to_jsonb_text(value: Any, oid: int, context: Context) -> str:
    """Convert a value of type `oid` to jsonb text. Raise 54001 if it is nested too deeply to be parsed again."""
    text = to_json_text(value, oid, context)
    if isinstance(value, list):
        is_canonical = False
    elif oid == oids.JSONB:
        is_canonical = text.count("[") + text.count("{") <= _UNCHECKED_DEPTH_MAX
    elif text[0] == '"':
        is_canonical = oid != oids.JSON and oid < oids.FIRST_USER_OID  # a domain may be over json
    else:
        is_canonical = value is None or oid in _INTEGERS or oid == oids.BOOL
    return text if is_canonical else canonical_jsonb(text)


def _jsonb_object_text(members: Iterable[tuple[str, str]]) -> str:
    """Return the jsonb object with these keys and jsonb values. The last value of a key wins."""
    by_key = dict(members)
    parts = [f"{json_string(key)}: {by_key[key]}" for key in sorted(by_key, key=key_order)]
    return "{" + joined(", ", parts) + "}"


def _array_text(array: list[Any], element: int, context: Context, separator: str) -> str:
    items = (
        _array_text(item, element, context, ",") if isinstance(item, list) else to_json_text(item, element, context)
        for item in array
    )
    return f"[{separator.join(items)}]"


def field_names(record: tuple[Any, ...]) -> tuple[str, ...]:
    """Return the field names of a row, or f1, f2, … if it has none."""
    if isinstance(record, Record) and record.names:
        return record.names
    return tuple(f"f{place}" for place in range(1, len(record) + 1))


def _record_text(record: tuple[Any, ...], context: Context, separator: str) -> str:
    fields = zip(field_names(record), record, field_types(record), strict=True)
    return (
        "{"
        + separator.join(f"{json_string(name)}:{to_json_text(item, oid, context)}" for name, item, oid in fields)
        + "}"
    )


@scalar("to_json(anyelement)", context=True, typed=True)
def to_json(context: Context, value: Any, *, argument_types: tuple[int, ...]) -> str:
    return to_json_text(value, argument_types[0], context)


@scalar("to_jsonb(anyelement)", context=True, typed=True)
def to_jsonb(context: Context, value: Any, *, argument_types: tuple[int, ...]) -> str:
    if argument_types[0] == oids.JSONB:
        return str(value)
    return to_jsonb_text(value, argument_types[0], context)


@scalar("array_to_json(anyarray)", "array_to_json(anyarray,bool)", context=True, typed=True)
def array_to_json(context: Context, array: list[Any], pretty: bool = False, *, argument_types: tuple[int, ...]) -> str:
    return _array_text(array, element_type(argument_types[0]), context, ",\n " if pretty else ",")


@scalar("row_to_json(record)", "row_to_json(record,bool)", context=True)
def row_to_json(context: Context, record: tuple[Any, ...], pretty: bool = False) -> str:
    return _record_text(record, context, ",\n " if pretty else ",")


# ── build ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def key_text(key: Any, oid: int, context: Context) -> str:
    """Convert a value to the text of an object key. Raises 22023 if it is not a scalar."""
    if oid in (oids.JSON, oids.JSONB) or isinstance(key, (list, Record)) or is_array(oid) or oid == oids.RECORD:
        raise SqlError("22023", "key value must be scalar, not array, composite, or json")
    if oid in (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return _iso_datetime_text(key, oid, context)
    if oid == oids.BOOL:
        return "true" if key else "false"
    return output_text(key, oid, context)


def _pairs(
    name: str, arguments: tuple[Any, ...], argument_types: tuple[int, ...], context: Context
) -> Iterator[tuple[str, str]]:
    if len(arguments) % 2:
        raise SqlError(
            "22023",
            "argument list must have even number of elements",
            hint=f"The arguments of {name}() must consist of alternating keys and values.",
        )
    types = types_for(arguments, argument_types)
    convert = to_json_text if name == "json_build_object" else to_jsonb_text
    for place in range(0, len(arguments), 2):
        if arguments[place] is None:
            if name == "json_build_object":
                raise SqlError("22004", "null value not allowed for object key")
            raise SqlError("22023", f"argument {place + 1}: key must not be null")
        key = key_text(arguments[place], types[place], context)
        yield key, convert(arguments[place + 1], types[place + 1], context)


@scalar("json_build_object(any)", "json_build_object()", context=True, typed=True)
def json_build_object(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> str:
    pairs = _pairs("json_build_object", arguments, argument_types, context)
    return "{" + _json_members_text(pairs) + "}"


@scalar("jsonb_build_object(any)", "jsonb_build_object()", context=True, typed=True)
def jsonb_build_object(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> str:
    return _jsonb_object_text(_pairs("jsonb_build_object", arguments, argument_types, context))


@scalar("json_build_array(any)", "json_build_array()", context=True, typed=True)
def json_build_array(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> str:
    types = types_for(arguments, argument_types)
    return "[" + ", ".join(to_json_text(item, oid, context) for item, oid in zip(arguments, types, strict=False)) + "]"


@scalar("jsonb_build_array(any)", "jsonb_build_array()", context=True, typed=True)
def jsonb_build_array(context: Context, *arguments: Any, argument_types: tuple[int, ...]) -> str:
    values = zip(arguments, types_for(arguments, argument_types), strict=False)
    return "[" + joined(", ", [to_jsonb_text(item, oid, context) for item, oid in values]) + "]"


def build_object(
    types: tuple[int, ...], binary: bool, absent: bool, unique: bool, context: Context, *arguments: Any
) -> str:
    """Implement JSON_OBJECT(key: value, …).

    Args:
        binary: Return jsonb instead of json.
        absent: Omit members whose value is NULL (ABSENT ON NULL).
        unique: Raise 22030 for a duplicate key (WITH UNIQUE KEYS).
    """
    name = "jsonb_build_object" if binary else "json_build_object"
    seen: set[str] = set()
    members = []
    for (key, text), value in zip(_pairs(name, arguments, types, context), arguments[1::2], strict=True):
        if unique and key in seen:
            raise _repeated_key(key, binary)
        seen.add(key)
        if value is not None or not absent:
            members.append((key, text))
    return _jsonb_object_text(members) if binary else "{" + _json_members_text(members) + "}"


def _json_members_text(members: Iterable[tuple[str, str]]) -> str:
    return joined(", ", [f"{json_string(key)} : {text}" for key, text in members])


def _repeated_key(key: str, binary: bool) -> SqlError:
    return SqlError("22030", f"duplicate JSON object key value{'' if binary else ': ' + json_string(key)}")


def build_array(
    types: tuple[int, ...], binary: bool, absent: bool, unique: bool, context: Context, *arguments: Any
) -> str:
    """Implement JSON_ARRAY(value, …).

    Args:
        binary: Return jsonb instead of json.
        absent: Omit NULL values (ABSENT ON NULL).
        unique: Ignored, because arrays have no keys.
    """
    values, convert = zip(arguments, types, strict=True), to_jsonb_text if binary else to_json_text
    items = [convert(value, oid, context) for value, oid in values if value is not None or not absent]
    return "[" + joined(", ", items) + "]"


BUILDERS: dict[str, Callable[..., str]] = {"object": build_object, "array": build_array}
"""The implementation of each kind of `logical.JsonBuild`."""


def _text_pairs(keys: list[Any], values: list[Any] | None) -> list[tuple[str, str | None]]:
    """Return the (key, value) pairs for the one-array and two-array forms of json_object."""
    shape = dimensions(keys)
    if values is not None:
        other = dimensions(values)
        if len(shape) > 1 or len(shape) != len(other):
            raise SqlError("2202E", "wrong number of array subscripts")
        if len(keys) != len(values):
            raise SqlError("2202E", "mismatched array dimensions")
        flat = [item for pair in zip(keys, values, strict=True) for item in pair]
    else:
        if len(shape) == 1 and shape[0] % 2:
            raise SqlError("2202E", "array must have even number of elements")
        if len(shape) == 2 and shape[1] != 2:
            raise SqlError("2202E", "array must have two columns")
        if len(shape) > 2:
            raise SqlError("2202E", "wrong number of array subscripts")
        flat = list(flatten(keys))
    if None in flat[::2]:
        raise SqlError("22004", "null value not allowed for object key")
    return list(zip(flat[::2], flat[1::2], strict=True))


@scalar("json_object(_text)", "json_object(_text,_text)")
def json_object(keys: list[Any], values: list[Any] | None = None) -> str:
    members = (
        f"{json_string(key)} : {'null' if value is None else json_string(value)}"
        for key, value in _text_pairs(keys, values)
    )
    return "{" + ", ".join(members) + "}"


@scalar("jsonb_object(_text)", "jsonb_object(_text,_text)")
def jsonb_object(keys: list[Any], values: list[Any] | None = None) -> str:
    return dump_json(dict(_text_pairs(keys, values)))


# ── aggregates ──────────────────────────────────────────────────────────────────────────────────────────────────────


class JsonArray:
    """json_agg and jsonb_agg. In json output, elements that are arrays or rows start on a new line."""

    def __init__(self, binary: bool, strict: bool, context: Context, *, argument_types: tuple[int, ...]) -> None:
        self.context = context
        self.oid = oid = argument_types[0]
        self.convert = to_jsonb_text if binary else to_json_text
        self.strict = strict
        self.any = False
        self.texts: list[str] = []
        of_rows = form_of(oid) == oids.RECORD or form_of(oid) >= oids.FIRST_USER_OID  # A row type, or an array of one.
        self.separator = ", \n " if not binary and (of_rows or is_array(oid)) else ", "

    def add(self, value: Any) -> None:
        self.any = True
        if value is None and self.strict:
            return
        if self.texts:
            self.texts.append(", " if value is None else self.separator)
        self.texts.append(self.convert(value, self.oid, self.context))

    def result(self) -> str | None:
        if not self.any:
            return None
        check_value_size(sum(map(len, self.texts)))
        return "[" + "".join(self.texts) + "]"


class JsonObject:
    """json_object_agg and jsonb_object_agg with their strict and unique variants."""

    def __init__(
        self, binary: bool, strict: bool, unique: bool, context: Context, *, argument_types: tuple[int, ...]
    ) -> None:
        self.context = context
        self.key_type, self.value_type = argument_types[:2]
        self.binary = binary
        self.strict = strict
        self.unique = unique
        self.seen: set[str] = set()
        self.any = False
        self.members: list[tuple[str, str]] = []

    def add(self, key: Any, value: Any) -> None:
        self.any = True
        if key is None:
            if self.binary:
                raise SqlError("22023", "field name must not be null")
            raise SqlError("22004", "null value not allowed for object key")
        name = key_text(key, self.key_type, self.context)
        if self.unique:
            if name in self.seen:
                raise _repeated_key(name, self.binary)
            self.seen.add(name)
        if value is None and self.strict:
            return
        convert = to_jsonb_text if self.binary else to_json_text
        self.members.append((name, convert(value, self.value_type, self.context)))

    def result(self) -> str | None:
        if not self.any:
            return None
        check_value_size(sum(map(len, chain.from_iterable(self.members))))  # before duplicate keys are removed
        return _jsonb_object_text(self.members) if self.binary else "{ " + _json_members_text(self.members) + " }"


for _prefix, _binary in (("json", False), ("jsonb", True)):
    for _suffix, _strict in (("", False), ("_strict", True)):
        aggregate(f"{_prefix}_agg{_suffix}(anyelement)", skips_null=False, typed=True, context=True)(
            partial(JsonArray, _binary, _strict)
        )
        for _unique_suffix, _unique in (("", False), ("_unique", True)):
            aggregate(
                f"{_prefix}_object_agg{_unique_suffix}{_suffix}(any,any)", skips_null=False, typed=True, context=True
            )(partial(JsonObject, _binary, _strict, _unique))
