"""The hstore extension (PostgreSQL manual, F.18): a set of text key/value pairs stored in a single value."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable, Sequence
from typing import Any

from frontend.builtin.registry import HSTORE_ASSIGNMENT, scalar, set_returning
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.sql.functions.comparison_operators import three_way
from frontend.sql.functions.hashing import hash_bytes, hash_bytes_extended
from frontend.sql.functions.json.json_construction import field_names, json_string
from frontend.sql.functions.json.json_records import columns_of_row_type, in_domain, record_of
from frontend.sql.functions.record_columns import checked_field, field_from_text
from frontend.types import oids
from frontend.types.arrays import flatten, lower_bounds, map_elements
from frontend.types.hstore import hstore_of, json_text, members, order_key
from frontend.types.json_types import JsonNumber, canonical_jsonb
from frontend.types.records import field_types
from frontend.types.registry import type_by_oid
from storage.encoding.records import Record

Texts = list[Any]


def _names(texts: Texts) -> list[str]:
    return [text for text in flatten(texts) if text is not None]


# ── lookup ──────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("hstore.fetchval(hstore,text)")
def fetchval(value: str, name: str) -> str | None:
    return members(value).get(name)


@scalar("hstore.slice_array(hstore,_text)")
def slice_array(value: str, names: Texts) -> Texts:
    return map_elements(members(value).get, names)


@scalar("hstore.slice(hstore,_text)")
def slice_of(value: str, names: Texts) -> str:
    found = members(value)
    return hstore_of([(name, found[name]) for name in _names(names) if name in found])


@scalar("hstore.exist(hstore,text)", "hstore.isexists(hstore,text)")
def exist(value: str, name: str) -> bool:
    return name in members(value)


@scalar("hstore.exists_any(hstore,_text)")
def exists_any(value: str, names: Texts) -> bool:
    return not members(value).keys().isdisjoint(_names(names))


@scalar("hstore.exists_all(hstore,_text)")
def exists_all(value: str, names: Texts) -> bool:
    return members(value).keys() >= set(_names(names))


@scalar("hstore.defined(hstore,text)", "hstore.isdefined(hstore,text)")
def defined(value: str, name: str) -> bool:
    return members(value).get(name) is not None


@scalar("hstore.hs_contains(hstore,hstore)", commuted="hstore.hs_contained(hstore,hstore)")
def hs_contains(value: str, part: str) -> bool:
    return members(value).items() >= members(part).items()


@scalar("hstore.akeys(hstore)")
def akeys(value: str) -> Texts:
    return list(members(value))


@scalar("hstore.avals(hstore)")
def avals(value: str) -> Texts:
    return list(members(value).values())


set_returning("hstore.skeys(hstore)")(akeys)
set_returning("hstore.svals(hstore)")(avals)


@set_returning("hstore.each(hstore)")
def each(value: str) -> Iterable[tuple[str, str | None]]:
    return members(value).items()


@scalar("hstore.hstore_to_array(hstore)")
def hstore_to_array(value: str) -> Texts:
    return [text for pair in members(value).items() for text in pair]


@scalar("hstore.hstore_to_matrix(hstore)")
def hstore_to_matrix(value: str) -> Texts:
    return [list(pair) for pair in members(value).items()]


# ── modification ────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar(HSTORE_ASSIGNMENT)
def with_member(value: str | None, name: str | None, text: str | None) -> str:
    """Return the hstore with one key set. NULL counts as an empty hstore."""
    if name is None:
        raise SqlError("22004", "hstore subscript in assignment must not be null")
    return hstore_of([(name, text), *({} if value is None else members(value)).items()])


@scalar("hstore.hs_concat(hstore,hstore)")
def hs_concat(value: str, more: str) -> str:
    return hstore_of([*members(more).items(), *members(value).items()])


@scalar("hstore.delete(hstore,text)")
def delete(value: str, name: str) -> str:
    return hstore_of([pair for pair in members(value).items() if pair[0] != name])


@scalar("hstore.delete(hstore,_text)")
def delete_all(value: str, names: Texts) -> str:
    gone = set(_names(names))
    return hstore_of([pair for pair in members(value).items() if pair[0] not in gone])


@scalar("hstore.delete(hstore,hstore)")
def delete_equal(value: str, other: str) -> str:
    gone = members(other).items()
    return hstore_of([pair for pair in members(value).items() if pair not in gone])


# ── construction ────────────────────────────────────────────────────────────────────────────────────────────────────


def _named(name: str | None, text: str | None) -> tuple[str, str | None]:
    if name is None:
        raise SqlError("22004", "null value not allowed for hstore key")
    return name, text


@scalar("hstore.hstore(text,text)", "hstore.tconvert(text,text)")
def from_pair(name: str | None, text: str | None) -> str | None:
    return None if name is None else hstore_of([(name, text)])


@scalar("hstore.hstore(_text)")
def from_array(texts: Texts) -> str:
    if texts and isinstance(texts[0], list):
        if isinstance(texts[0][0], list):
            raise SqlError("2202E", "wrong number of array subscripts")
        if len(texts[0]) != 2:
            raise SqlError("2202E", "array must have two columns")
    elif len(texts) % 2:
        raise SqlError("2202E", "array must have even number of elements")
    flat = list(flatten(texts))
    return hstore_of(map(_named, flat[::2], flat[1::2], strict=False))


@scalar("hstore.hstore(_text,_text)")
def from_arrays(names: Texts | None, texts: Texts | None) -> str | None:
    if names is None:
        return None
    for array in (names, texts or []):
        if array and isinstance(array[0], list):
            raise SqlError("2202E", "wrong number of array subscripts")
    if texts is not None and (len(texts), lower_bounds(texts)) != (len(names), lower_bounds(names)):
        raise SqlError("2202E", "arrays must have same bounds")
    return hstore_of(map(_named, names, texts if texts is not None else [None] * len(names), strict=False))


@scalar("hstore.hstore(record)", context=True, typed=True)
def from_record(context: Context, row: Record | None, *, argument_types: tuple[int, ...]) -> str | None:
    if row is None:
        columns = columns_of_row_type(context, argument_types[0], "hstore")
        return hstore_of([(name, None) for name, _, _ in columns])
    return hstore_of(
        [
            (name, None if item is None else type_by_oid(oid).output(item, context))
            for name, item, oid in zip(field_names(row), row, field_types(row), strict=True)
        ]
    )


@scalar("hstore.populate_record(anyelement,hstore)", context=True, typed=True)
def populate_record(
    context: Context, base: tuple[Any, ...] | None, value: str | None, *, argument_types: tuple[int, ...]
) -> Sequence[Any] | None:
    if value is None:
        return base
    given = members(value)
    if argument_types[0] == oids.RECORD:
        raise unsupported("populate_record of hstore for a record without a row type")
    columns = columns_of_row_type(context, argument_types[0], "populate_record")
    row = []
    for place, (name, oid, typmod) in enumerate(columns):
        if name not in given and base is not None:
            row.append(checked_field(base, place, oid))
        else:
            row.append(field_from_text(context, given.get(name), oid, typmod))
    return in_domain(context, argument_types[0], record_of(columns, row))


# ── JSON ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _loose(text: str | None) -> Any:
    """Convert a value for loose JSON output: `t` and `f` become booleans, and numeric text a number."""
    if text in ("t", "f"):
        return text == "t"
    try:
        return (
            text if text is None or isinstance(json.loads(text), bool | str | list | dict | None) else JsonNumber(text)
        )
    except ValueError:
        return text


scalar("hstore.hstore_to_json(hstore)")(json_text)


@scalar("hstore.hstore_to_json_loose(hstore)")
def hstore_to_json_loose(value: str) -> str:
    shown = []
    for name, text in members(value).items():
        item = _loose(text)
        shown.append(
            f"{json_string(name)}: {item if isinstance(item, JsonNumber) else json.dumps(item, ensure_ascii=False)}"
        )
    return "{" + ", ".join(shown) + "}"


scalar("hstore.hstore_to_jsonb(hstore)")(canonical_jsonb)


@scalar("hstore.hstore_to_jsonb_loose(hstore)")
def hstore_to_jsonb_loose(value: str) -> str:
    return canonical_jsonb(hstore_to_json_loose(value))


# ── comparing ───────────────────────────────────────────────────────────────────────────────────────────────────────

scalar("hstore.hstore_eq(hstore,hstore)", inline="({0} == {1})")(lambda one, other: one == other)
scalar("hstore.hstore_ne(hstore,hstore)", inline="({0} != {1})")(lambda one, other: one != other)
scalar("hstore.hstore_lt(hstore,hstore)")(lambda one, other: order_key(one) < order_key(other))
scalar("hstore.hstore_le(hstore,hstore)")(lambda one, other: order_key(one) <= order_key(other))
scalar("hstore.hstore_gt(hstore,hstore)")(lambda one, other: order_key(one) > order_key(other))
scalar("hstore.hstore_ge(hstore,hstore)")(lambda one, other: order_key(one) >= order_key(other))
scalar("hstore.hstore_cmp(hstore,hstore)")(lambda one, other: three_way(order_key(one), order_key(other)))


def _hashed_bytes(value: str) -> bytes:
    """Return PostgreSQL's stored form: the number of pairs, the end offset and flags of each text, and the texts."""
    pairs = members(value)
    words, data = [1 << 31 | len(pairs)], bytearray()
    for place, text in enumerate([text for pair in pairs.items() for text in pair]):
        data += (text or "").encode()
        words.append((place == 0) << 31 | (text is None) << 30 | len(data))
    return struct.pack(f"<{len(words)}I", *words) + data


scalar("hstore.hstore_hash(hstore)")(lambda value: hash_bytes(_hashed_bytes(value)))
scalar("hstore.hstore_hash_extended(hstore,int8)")(lambda value, seed: hash_bytes_extended(_hashed_bytes(value), seed))
