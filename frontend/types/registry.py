"""The registry of all data types: OIDs, names, text and binary formats, type modifiers and ordering.

    pg_type row (pg_type.json)  +  TypeBehavior (one module per family of types)  ->  TypeEntry

`type_by_oid` and `type_by_name` look up entries. Array entries are derived from their element type. User-defined types
also have entries, which consult the catalog of the calling context for anything that can change (`user_types.py`).

`text_encoder`, `binary_encoder`, `text_decoder` and `binary_decoder` return functions specialized for the session's
settings (DateStyle, TimeZone, IntervalStyle, bytea_output, extra_float_digits). Encoding a row then costs just one call
per value: 0.1 to 0.2 µs for integers and text. These functions are valid until the settings change.

The Python representation of each type is listed in the package's DESIGN.md. NULL is never passed to these functions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context, StreamContext
from frontend.evaluation.large_values import guarded_conversion
from frontend.types import (
    arrays,
    bits,
    boolean_queries,
    characters,
    cube,
    datetime_types,
    floats,
    geometry,
    hstore,
    integers,
    json_types,
    jsonpath,
    lquery,
    ltree,
    money,
    network,
    numeric,
    oids,
    pgvector,
    ranges,
    records,
    reg_types,
    snapshots,
    tsquery,
    tsvector,
)
from frontend.types.aclitem import parse_access_item
from frontend.types.interface import Decoder, Encoder, Input, Output, Receive, Send, TypeBehavior
from frontend.types.pg_type import PgTypeRow, pg_type_rows, type_oids_by_name
from frontend.types.user_types import row_reader, user_array_behavior, user_behavior
from storage.catalog import type_oids
from storage.encoding.ascii_case import lower_ascii


@dataclass(frozen=True, slots=True)
class TypeEntry:
    """The registry entry for one type.

    Attributes:
        name: The internal name (int4). `sql_name` is the name that format_type prints without a modifier (integer).
        length: The size in bytes, or -1 for varlena and -2 for cstring, as in pg_type.typlen.
        element: The element type OID of an array type, otherwise 0. `array` is the OID of this type's array type.
        input: Parses text under a type modifier. Raises SqlError (22P02, 22003, 22007, 22008, …).
        output: Formats a value as text.
        receive, send: The binary equivalents of `input` and `output`. Malformed data raises 22P03.
        apply_typmod: Coerces a value, given (value, typmod, whether the cast is explicit). Raises 22001, 22003, …
        typmod_in: Encodes the modifiers as written into the stored integer. `typmod_out` formats that as "(10,2)".
        sort_key: The key function to sort by, or None if Python's order of the values is the type's order.
        hash_key: Maps equal values to the same dictionary key, or is None if the value itself can be the key.
    """

    oid: int
    name: str
    sql_name: str
    length: int
    by_value: bool
    category: str
    preferred: bool
    element: int
    array: int
    delimiter: str
    input: Input
    output: Output
    receive: Receive
    send: Send
    apply_typmod: Callable[[Any, int, bool], Any]
    typmod_in: Callable[[Sequence[str]], int]
    typmod_out: Callable[[int], str]
    behavior: TypeBehavior
    sort_key: Callable[[Any], Any] | None
    hash_key: Callable[[Any], Any] | None


# SQL names of the types whose internal name is different.
SQL_NAMES: dict[int, str] = {
    oids.BOOL: "boolean",
    oids.CHAR: '"char"',
    oids.INT2: "smallint",
    oids.INT4: "integer",
    oids.INT8: "bigint",
    oids.FLOAT4: "real",
    oids.FLOAT8: "double precision",
    oids.BPCHAR: "character",
    oids.VARCHAR: "character varying",
    oids.TIME: "time without time zone",
    oids.TIMETZ: "time with time zone",
    oids.TIMESTAMP: "timestamp without time zone",
    oids.TIMESTAMPTZ: "timestamp with time zone",
    oids.ANY: '"any"',
    oids.BIT: "bit",
    oids.VARBIT: "bit varying",
}

# "character" and "bit" without a length imply a length of 1, so the unconstrained types are printed under other names.
_LENGTH_ONE_BY_DEFAULT = {oids.BPCHAR: "bpchar", oids.BIT: '"bit"'}

_WITHOUT_MODIFIER = frozenset({oids.BOOL, oids.INT2, oids.INT4, oids.INT8, oids.FLOAT4, oids.FLOAT8})
"""Types that format_type always prints without a modifier."""

_ALIASES: dict[str, int] = {
    "int": oids.INT4,
    "integer": oids.INT4,
    "smallint": oids.INT2,
    "bigint": oids.INT8,
    "boolean": oids.BOOL,
    "real": oids.FLOAT4,
    "float": oids.FLOAT8,
    "double precision": oids.FLOAT8,
    "decimal": oids.NUMERIC,
    "dec": oids.NUMERIC,
    "character varying": oids.VARCHAR,
    "char varying": oids.VARCHAR,
    "character": oids.BPCHAR,
    "char": oids.BPCHAR,
    '"char"': oids.CHAR,
    "national character": oids.BPCHAR,
    "national char": oids.BPCHAR,
    "nchar": oids.BPCHAR,
    "timestamp without time zone": oids.TIMESTAMP,
    "timestamp with time zone": oids.TIMESTAMPTZ,
    "time without time zone": oids.TIME,
    "time with time zone": oids.TIMETZ,
    "bit varying": oids.VARBIT,
}

_BEHAVIORS: dict[int, TypeBehavior] = {
    **integers.BEHAVIORS,
    **floats.BEHAVIORS,
    **numeric.BEHAVIORS,
    **characters.BEHAVIORS,
    **datetime_types.BEHAVIORS,
    **json_types.BEHAVIORS,
    **reg_types.BEHAVIORS,
    **network.BEHAVIORS,
    **bits.BEHAVIORS,
    **geometry.BEHAVIORS,
    oids.MONEY: money.BEHAVIOR,
    oids.JSONPATH: jsonpath.BEHAVIOR,
    **dict.fromkeys((oids.PG_SNAPSHOT, oids.TXID_SNAPSHOT), snapshots.BEHAVIOR),
    oids.TSVECTOR: tsvector.BEHAVIOR,
    oids.TSQUERY: tsquery.BEHAVIOR,
    oids.ACLITEM: replace(characters.BEHAVIORS[oids.CSTRING], input=parse_access_item, text_decoder=None),
}
_BEHAVIORS[type_oids.CASELESS_TEXT] = replace(
    characters.BEHAVIORS[oids.TEXT], sort_key=lower_ascii, hash_key=lower_ascii
)
_BEHAVIORS[oids.REFCURSOR] = characters.BEHAVIORS[oids.TEXT]
_BEHAVIORS[type_oids.HSTORE] = hstore.BEHAVIOR
_BEHAVIORS[type_oids.LTREE] = ltree.BEHAVIOR
_BEHAVIORS[type_oids.LQUERY_OID] = lquery.BEHAVIOR
_BEHAVIORS[type_oids.LTXTQUERY_OID] = boolean_queries.LTXTQUERY
_BEHAVIORS[type_oids.QUERY_INT_OID] = boolean_queries.QUERY_INT
_BEHAVIORS[type_oids.VECTOR] = pgvector.VECTOR.behavior()
_BEHAVIORS[type_oids.HALFVEC] = pgvector.HALFVEC.behavior()
_BEHAVIORS[type_oids.CUBE] = cube.BEHAVIOR
_PLAIN_BOUND = replace(characters.BEHAVIORS[oids.TEXT], hash_key=ranges.plain_key)
for _kind in ranges.RANGE_FORMS.values():
    _BEHAVIORS[_kind.oid] = ranges.range_behavior(_kind, _BEHAVIORS.get(_kind.subtype, _PLAIN_BOUND))
    _BEHAVIORS[_kind.multirange] = ranges.multirange_behavior(_kind, _BEHAVIORS[_kind.oid])


LIKE_BUILT_IN = {
    type_oids.PLAIN_RANGE: 3906,
    type_oids.PLAIN_RANGE + 1: 3907,
    type_oids.PLAIN_MULTIRANGE: 4532,
    type_oids.PLAIN_MULTIRANGE + 1: 6151,
    type_oids.CASELESS_TEXT: oids.TEXT,
    type_oids.CASELESS_TEXT + 1: 1009,
    type_oids.HSTORE: oids.JSONB,
    type_oids.HSTORE + 1: 3807,
    type_oids.LTREE: oids.JSONB,
    type_oids.LTREE + 1: 3807,
    **dict.fromkeys((type_oids.LQUERY_OID, type_oids.LTXTQUERY_OID, type_oids.QUERY_INT_OID), oids.JSONPATH),
    **dict.fromkeys((type_oids.VECTOR, type_oids.HALFVEC, type_oids.CUBE), oids.BYTEA),
    **dict.fromkeys((type_oids.VECTOR + 1, type_oids.HALFVEC + 1, type_oids.CUBE + 1), 1001),
}
"""Maps storage forms that are not PostgreSQL types, and query types, to the type whose pg_type row they borrow."""
_STRING_FORMS = frozenset(
    {oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN, oids.CSTRING, oids.BYTEA, oids.BIT, oids.VARBIT, oids.JSON}
    | {oids.JSONB, oids.JSONPATH, oids.TSVECTOR, oids.TSQUERY, type_oids.CASELESS_TEXT, type_oids.HSTORE}
    | {type_oids.LTREE, type_oids.VECTOR, type_oids.HALFVEC}
    | {oids.PATH, oids.POLYGON, type_oids.CUBE, oids.PG_SNAPSHOT, oids.TXID_SNAPSHOT}
)
_SHORT_RANGES = (3904, 3908, 3910, 3912, 3926)  # of integers, timestamps and dates
_SHORT_FORMS = frozenset({oids.INET, oids.CIDR, oids.VOID, *_SHORT_RANGES})
_ARRAY_SUBSCRIPT_HANDLER = 6179  # pg_proc.oid


def like_built_in(oid: int) -> int:
    """Return the built-in type whose pg_type row a user-defined type borrows."""
    form = type_oids.form_of(oid)
    return LIKE_BUILT_IN.get(oid) or LIKE_BUILT_IN.get(form, form)


def is_known_type(oid: int) -> bool:
    """Check whether `oid` is a built-in PostgreSQL type. Boreal does not necessarily support it."""
    return oid in pg_type_rows()


@cache
def type_by_oid(oid: int) -> TypeEntry:
    """Return the entry for a built-in type, a user-defined type or a table's row type.

    Raises 42704 for an unknown OID. An unsupported type has an entry, but its functions raise 0A000.
    """
    fact = pg_type_rows().get(oid)
    if fact is None:
        if type_oids.is_user_type(oid):
            form = pg_type_rows()[like_built_in(oid)]
            form = form._replace(oid=oid, array=type_oids.array_of(oid))
            if type_oids.holds_labels(oid):
                form = form._replace(length=4, by_value=True, category="E", preferred=False, collation=0)
            return _entry(form, _behavior_of(oid))
        if oid >= oids.FIRST_USER_OID:
            record = pg_type_rows()[oids.RECORD]
            return _entry(record._replace(oid=oid, kind="c", category="C"), _behavior_of(oid))
        raise SqlError("42704", f"type with OID {oid} does not exist")
    return _entry(fact, _behavior_of(oid))


@cache
def _behavior_of(oid: int) -> TypeBehavior:
    behavior = _BEHAVIORS.get(oid)
    if behavior is not None:
        return behavior
    element = type_oids.element_of(oid)
    if element:
        return user_array_behavior(element, _behavior_of(element))
    if type_oids.is_user_type(oid):
        form = _behavior_of(type_oids.form_of(oid))
        # The type of an extension has no definition that could change, and only earth has constraints.
        is_defined = type_oids.number_of(oid) or oid == type_oids.EARTH_OID
        return user_behavior(oid, _behavior_of, form) if is_defined else form
    if oid >= oids.FIRST_USER_OID:
        return _row_type_behavior(oid)
    if oid == oids.RECORD:
        return records.record_behavior(_behavior_of)
    if oid == oids.ANYARRAY:
        return arrays.any_array_behavior(_behavior_of)
    if oid in arrays.VECTOR_ELEMENTS:
        element = arrays.VECTOR_ELEMENTS[oid]
        return arrays.vector_behavior(element, _behavior_of(element))
    fact = pg_type_rows()[oid]
    if is_array(oid) and is_supported(oid):
        return arrays.array_behavior(fact.element, fact.delimiter, _behavior_of(fact.element))
    return _unsupported_behavior(sql_name(oid))


def _row_type_behavior(oid: int) -> TypeBehavior:
    """Build the behavior of a relation's row type or its array type.

    The OID alone does not distinguish the two, so output and comparison decide by the value.
    """
    row, rows = _behavior_of(oids.RECORD), _behavior_of(oids.RECORDARRAY)

    def behavior(value: Any) -> TypeBehavior:
        return rows if isinstance(value, list) else row

    def key(name: str, value: Any) -> Any:
        function = getattr(behavior(value), name)
        return value if function is None else function(value)

    return TypeBehavior(
        lambda text, typmod, context: row_reader(oid, _behavior_of, context).input(text, typmod, context),
        lambda value, context: behavior(value).output(value, context),
        lambda data, typmod, context: row_reader(oid, _behavior_of, context).receive(data, typmod, context),
        lambda value, context: behavior(value).send(value, context),
        sort_key=partial(key, "sort_key"),
        hash_key=partial(key, "hash_key"),
    )


def is_supported(oid: int) -> bool:
    """Check whether Boreal supports values of the type."""
    if oid in _BEHAVIORS or oid == oids.RECORD or oid in arrays.VECTOR_ELEMENTS or type_oids.is_user_type(oid):
        return True
    element = pg_type_rows()[oid].element if is_array(oid) else 0
    return element not in arrays.VECTOR_ELEMENTS and element != 0 and is_supported(element)


def type_by_name(name: str) -> TypeEntry:
    """Return the entry for a built-in type by internal or SQL name. A trailing "[]" selects its array type.

    `"char"` with quotes is the one-byte type, and `char` without them is bpchar. Raises 42704 for an unknown name.
    """
    if name.endswith("[]"):
        array = type_by_name(name[:-2].rstrip())
        return array if is_array(array.oid) else type_by_oid(array.array)
    oid = _ALIASES.get(name.lower()) or type_oids_by_name().get(name) or type_oids_by_name().get(name.lower())
    if oid is None:
        raise SqlError("42704", f'type "{name}" does not exist')
    return type_by_oid(oid)


def is_array(oid: int) -> bool:
    """Check whether a type is a true array. int2vector and oidvector have elements but are not true arrays."""
    fact = pg_type_rows().get(oid)
    if fact is None:
        return type_oids.element_of(oid) != 0
    return fact.subscript == _ARRAY_SUBSCRIPT_HANDLER and oid not in arrays.VECTOR_ELEMENTS


def element_type(oid: int) -> int:
    """Return the element type of a true array type, or 0 for any other type."""
    return type_oids.element_of(oid) or (pg_type_rows()[oid].element if oid in pg_type_rows() and is_array(oid) else 0)


def sql_name(oid: int) -> str:
    """Return the name that format_type prints without a modifier, or "???" if the type is not built in."""
    fact = pg_type_rows().get(oid)
    if fact is None:
        return "???"
    if is_array(oid):
        return sql_name(fact.element) + "[]"
    return SQL_NAMES.get(oid, fact.name)


def format_type(oid: int, typmod: int | None = None) -> str:
    """Implement format_type(oid, typmod) for built-in types. A `typmod` of None means that none was given."""
    if oid == 0:
        return "-"
    fact = pg_type_rows().get(oid)
    if fact is None:
        return "???"
    if is_array(oid):
        return format_type(fact.element, typmod) + "[]"
    modified = typmod is not None and typmod >= 0 and oid not in _WITHOUT_MODIFIER
    if oid in _LENGTH_ONE_BY_DEFAULT and typmod is not None and not modified:
        return _LENGTH_ONE_BY_DEFAULT[oid]
    name = SQL_NAMES.get(oid, fact.name)
    if not modified:
        return name
    assert typmod is not None
    modifier = type_by_oid(oid).typmod_out(typmod)
    first, separator, rest = name.partition(" with")  # The modifier goes before the suffix: time(3) with time zone.
    return f"{first}{modifier}{separator}{rest}"


def text_encoder(oid: int, context: Context) -> Encoder:
    """Return a function that encodes a value as text bytes, specialized for the session's current settings."""
    entry = type_by_oid(oid)
    if entry.behavior.text_encoder is not None:
        return entry.behavior.text_encoder(context)
    output = entry.output
    return lambda value: output(value, context).encode()


def binary_encoder(oid: int, context: Context) -> Encoder:
    """Return a function that encodes a value in the binary format."""
    entry = type_by_oid(oid)
    if entry.behavior.binary_encoder is not None:
        return entry.behavior.binary_encoder(context)
    send = entry.send
    return lambda value: send(value, context)


def text_decoder(oid: int, typmod: int, context: Context) -> Decoder:
    """Return a function that decodes a value from text bytes, such as a Bind parameter or COPY field."""
    entry = type_by_oid(oid)
    if entry.behavior.text_decoder is not None:
        return entry.behavior.text_decoder(typmod, context)
    parse, decode = entry.input, characters.decode_utf8
    return lambda data: parse(decode(data), typmod, context)


def binary_decoder(oid: int, typmod: int, context: Context) -> Decoder:
    """Return a function that decodes a value from the binary format, such as a Bind parameter or COPY field."""
    entry = type_by_oid(oid)
    if entry.behavior.binary_decoder is not None:
        return entry.behavior.binary_decoder(typmod, context)
    receive = entry.receive
    return lambda data: receive(data, typmod, context)


def sort_key(oid: int) -> Callable[[Any], Any] | None:
    """Return the type's sort key function, or None if Python's order of its values is correct."""
    return type_by_oid(oid).sort_key


def hash_key(oid: int) -> Callable[[Any], Any] | None:
    """Return the type's hash key function, or None if its values can be used as dictionary keys directly."""
    return type_by_oid(oid).hash_key


def is_string(oid: int) -> bool:
    """Check whether the values of a type are `str` or `bytes` of any length."""
    return type_oids.form_of(oid) in _STRING_FORMS and not type_oids.holds_labels(oid)


def is_short(oid: int) -> bool:
    """Check whether all values of a type have a small size, such as integers, enums and ranges of dates."""
    form = type_oids.form_of(oid)
    fact = pg_type_rows().get(form)
    is_fixed = fact is not None and fact.length > 0 and fact.kind == "b"
    return is_fixed or form in _SHORT_FORMS or (type_oids.holds_labels(oid) and form == oids.TEXT)


def is_container(oid: int) -> bool:
    """Check whether the values of a type may consist of other values of any size, as arrays and rows do."""
    return not (is_short(oid) or is_string(oid) or type_oids.form_of(oid) == oids.NUMERIC)


def _guarded(behavior: TypeBehavior, oid: int) -> TypeBehavior:
    """Return the behavior with functions that do not block the event loop on a large value. They must be linear.

    Change streams, which have no session, convert any stored value in the node, so that no value can end a stream.
    """

    def writer(write: Callable[[Any, Context], Any]) -> Any:
        guarded = guarded_conversion(write)
        return lambda value, context: (write if isinstance(context, StreamContext) else guarded)(value, context)

    def factory(make: Callable[..., Any]) -> Any:
        return lambda *given: make(*given) if isinstance(given[-1], StreamContext) else guarded_conversion(make(*given))

    wrappers: dict[str, Callable[[Any], Any]] = {"text_decoder": factory, "binary_decoder": factory}
    wrappers |= dict.fromkeys(("input", "receive", "sort_key", "hash_key"), guarded_conversion)
    if is_container(oid):
        wrappers |= {"output": writer, "send": writer, "text_encoder": factory, "binary_encoder": factory}
    found = [(name, wrap, getattr(behavior, name)) for name, wrap in wrappers.items()]
    return replace(behavior, **{name: wrap(function) for name, wrap, function in found if function is not None})


def _entry(fact: PgTypeRow, behavior: TypeBehavior) -> TypeEntry:
    name = sql_name(fact.oid) if fact.oid in pg_type_rows() else fact.name
    if not (is_short(fact.oid) or fact.category == "S" or type_oids.form_of(fact.oid) == oids.NUMERIC):
        behavior = _guarded(behavior, fact.oid)

    def refuse_modifier(modifiers: Sequence[str]) -> int:
        if not is_supported(fact.oid):
            raise unsupported(f"type {name}")
        raise SqlError("42601", f'type modifier is not allowed for type "{fact.name}"')

    def print_modifier(typmod: int) -> str:
        return f"({typmod})"

    return TypeEntry(
        oid=fact.oid,
        name=fact.name,
        sql_name=name,
        length=fact.length,
        by_value=fact.by_value,
        category=fact.category,
        preferred=fact.preferred,
        element=(type_oids.element_of(fact.oid) or fact.element) if is_array(fact.oid) else 0,
        array=fact.array,
        delimiter=fact.delimiter,
        input=behavior.input,
        output=behavior.output,
        receive=behavior.receive,
        send=behavior.send,
        apply_typmod=behavior.apply_typmod,
        typmod_in=behavior.typmod_in or refuse_modifier,
        typmod_out=behavior.typmod_out or print_modifier,
        behavior=behavior,
        sort_key=behavior.sort_key,
        hash_key=behavior.hash_key,
    )


def _type_to_text(oid: int, context: Context) -> str | None:
    return format_type(oid) if oid in pg_type_rows() else None


def _type_from_text(text: str, context: Context) -> int:
    name = " ".join(re.sub(r"\([0-9, ]*\)", " ", text).split())
    return type_by_name(name.removeprefix("pg_catalog.")).oid


reg_types.set_name_resolver("regtype", _type_to_text, _type_from_text)


def _unsupported_behavior(name: str) -> TypeBehavior:
    """Build the behavior of an unsupported type, which is known by name but raises 0A000 when used."""

    def refuse_input(text: str, typmod: int, context: Context) -> Any:
        raise unsupported(f"type {name}")

    def refuse_output(value: Any, context: Context) -> str:
        raise unsupported(f"type {name}")

    def refuse_receive(data: bytes, typmod: int, context: Context) -> Any:
        raise unsupported(f"type {name}")

    def refuse_send(value: Any, context: Context) -> bytes:
        raise unsupported(f"type {name}")

    return TypeBehavior(refuse_input, refuse_output, refuse_receive, refuse_send)
