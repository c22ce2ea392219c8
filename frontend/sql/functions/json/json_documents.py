"""Operators and functions that read and modify json and jsonb (PostgreSQL manual, 9.16, tables 9.45 to 9.48).

A json value is the text as written, and a jsonb value is canonical text (`frontend.types.json_types`). Reads return
slices of that text (`json_scanning`, about 1 µs for a small document). Modifications parse it into Python values and
serialize the result as canonical text. Construction from SQL values is in `json_construction`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.large_values import joined
from frontend.sql.functions.json.json_scanning import (
    as_text,
    descend,
    element,
    element_start,
    elements,
    kind_of,
    label_of,
    member,
    member_reader,
    member_start,
    member_text_reader,
    members,
    path_index,
    path_reader,
    path_start,
    readable,
    text_at,
    value_at,
    values_of,
)
from frontend.types.arrays import flatten
from frontend.types.json_types import JsonNumber, dump_json, key_order, parse_json
from storage.optimizations import ENABLED


def _invalid_parameter(message: str) -> SqlError:
    return SqlError("22023", message)


# ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("json_object_field(json,text)")
def json_object_field(document: str, key: str) -> str | None:
    return member(readable(document), key)


@scalar("jsonb_object_field(jsonb,text)", prepare=(1, member_reader))
def jsonb_object_field(document: str, key: str) -> str | None:
    return value_at(document, member_start(document, 0, key))


@scalar("json_object_field_text(json,text)")
def json_object_field_text(document: str, key: str) -> str | None:
    return as_text(member(readable(document), key))


@scalar("jsonb_object_field_text(jsonb,text)", prepare=(1, member_text_reader))
def jsonb_object_field_text(document: str, key: str) -> str | None:
    return text_at(document, member_start(document, 0, key))


@scalar("json_array_element(json,int4)")
def json_array_element(document: str, index: int) -> str | None:
    return element(readable(document), index)


@scalar("json_array_element_text(json,int4)")
def json_array_element_text(document: str, index: int) -> str | None:
    return as_text(element(readable(document), index))


@scalar("jsonb_array_element(jsonb,int4)")
def jsonb_array_element(document: str, index: int) -> str | None:
    """Return an array element. As in PostgreSQL, a scalar document counts as an array of one element."""
    if document[0] not in "{[":
        return document if index in (0, -1) else None
    return value_at(document, element_start(document, 0, index)) if document[0] == "[" else None


@scalar("jsonb_array_element_text(jsonb,int4)")
def jsonb_array_element_text(document: str, index: int) -> str | None:
    return as_text(jsonb_array_element(document, index))


@scalar("json_extract_path(json,_text)")
def json_extract_path(document: str, path: list[str | None]) -> str | None:
    return descend(readable(document).strip(" \t\n\r"), path)


@scalar("jsonb_extract_path(jsonb,_text)", prepare=(1, partial(path_reader, False)))
def jsonb_extract_path(document: str, path: list[str | None]) -> str | None:
    return value_at(document, path_start(document, path))


@scalar("json_extract_path_text(json,_text)")
def json_extract_path_text(document: str, path: list[str | None]) -> str | None:
    return as_text(json_extract_path(document, path))


@scalar("jsonb_extract_path_text(jsonb,_text)", prepare=(1, partial(path_reader, True)))
def jsonb_extract_path_text(document: str, path: list[str | None]) -> str | None:
    return text_at(document, path_start(document, path))


scalar("json_typeof(json)", "jsonb_typeof(jsonb)")(kind_of)


def _array_length(document: str) -> int:
    kind = kind_of(document)
    if kind == "object":
        raise _invalid_parameter("cannot get array length of a non-array")
    if kind != "array":
        raise _invalid_parameter("cannot get array length of a scalar")
    return sum(1 for _ in elements(document))


scalar("json_array_length(json)", "jsonb_array_length(jsonb)")(_array_length)


@set_returning("json_each(json)")
def json_each(document: str) -> Iterable[tuple[str, str]]:
    if (kind := kind_of(document)) != "object":
        raise _invalid_parameter(f"cannot deconstruct {'an array as an object' if kind == 'array' else 'a scalar'}")
    return [(key, document[start:end]) for key, (start, end) in members(readable(document))]


@set_returning("json_each_text(json)")
def json_each_text(document: str) -> Iterable[tuple[str, str | None]]:
    return [(key, as_text(value)) for key, value in json_each(document)]


@set_returning("jsonb_each(jsonb)")
def jsonb_each(document: str, function: str = "jsonb_each") -> Iterable[tuple[str, str]]:
    if kind_of(document) != "object":
        raise _invalid_parameter(f"cannot call {function} on a non-object")
    return [(key, document[start:end]) for key, (start, end) in members(document)]


@set_returning("jsonb_each_text(jsonb)")
def jsonb_each_text(document: str) -> Iterable[tuple[str, str | None]]:
    return [(key, as_text(value)) for key, value in jsonb_each(document, "jsonb_each_text")]


def _keys(document: str, function: str) -> list[str]:
    kind = kind_of(document)
    if kind != "object":
        raise _invalid_parameter(f"cannot call {function} on {'an array' if kind == 'array' else 'a scalar'}")
    return [key for key, _ in members(readable(document))]


for _type in ("json", "jsonb"):
    set_returning(f"{_type}_object_keys({_type})")(partial(_keys, function=f"{_type}_object_keys"))


def _json_elements(document: str, function: str) -> list[str]:
    kind = kind_of(document)
    if kind != "array":
        raise _invalid_parameter(f"cannot call {function} on a {'non-array' if kind == 'object' else 'scalar'}")
    return [document[start:end] for start, end in elements(document)]


@set_returning("jsonb_array_elements(jsonb)")
def _jsonb_elements(document: str) -> list[str]:
    kind = kind_of(document)
    if kind != "array":
        raise _invalid_parameter(f"cannot extract elements from {'an object' if kind == 'object' else 'a scalar'}")
    return [document[start:end] for start, end in elements(document)]


@set_returning("json_array_elements(json)")
def json_array_elements(document: str) -> Iterable[str]:
    return _json_elements(document, "json_array_elements")


@set_returning("json_array_elements_text(json)")
def json_array_elements_text(document: str) -> Iterable[str | None]:
    return map(as_text, _json_elements(readable(document), "json_array_elements_text"))


@set_returning("jsonb_array_elements_text(jsonb)")
def jsonb_array_elements_text(document: str) -> Iterable[str | None]:
    return map(as_text, _jsonb_elements(document))


# ── predicates ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _contains(whole: Any, part: Any) -> bool:
    if isinstance(part, dict):
        return isinstance(whole, dict) and all(
            key in whole and _contains(whole[key], value) for key, value in part.items()
        )
    if isinstance(part, list):
        return isinstance(whole, list) and all(any(_contains(each, wanted) for each in whole) for wanted in part)
    return type(whole) is type(part) and bool(whole == part)  # In Python, true equals 1.


def _document_contains(whole: Any, part: Any) -> bool:
    """Check containment at the top level, where an array also contains a scalar that is one of its elements."""
    return _contains(whole, [part] if isinstance(whole, list) and not isinstance(part, (dict, list)) else part)


_SEARCHES_MAX = 8
"""With more keys or fragments than this, reading a document once is faster than searching it for each."""

_STRING = r'"[^"\\]*(?:\\.[^"\\]*)*"'
_FRAGMENT = re.compile(rf"((?:{_STRING}: )?(?:{_STRING}|true|false|null|-?[0-9]+|[\[{{]))(?:\.[0-9]+)?")
"""A scalar or an opening bracket, with its key if it has one. A fraction is left out, because 1.0 equals 1."""


def _containment_test(part: str) -> Callable[[str], bool]:
    """Return a function that computes `document @> part`, for many documents.

    A document that contains `part` has all its fragments as substrings, so most others are rejected without being
    parsed. Of the remaining objects, only the members that `part` names are parsed.
    """
    wanted = values_of(part)
    found = dict.fromkeys([match[1] for match in islice(_FRAGMENT.finditer(part), 8 * _SEARCHES_MAX)])
    fragments = [each for each in found if each[-1] not in "[{"] or [*found]
    fragments = sorted(fragments, key=len, reverse=True)[:_SEARCHES_MAX]
    by_member = isinstance(wanted, dict) and 0 < len(wanted) <= _SEARCHES_MAX

    # A string, a boolean and null have one spelling each, which is not the start of any other value's.
    searches = [
        (key, label_of(key), value, "" if isinstance(value, dict | list | Decimal) else dump_json(value))
        for key, value in (wanted.items() if by_member else ())
    ]

    def test(document: str) -> bool:
        for fragment in fragments:
            if fragment not in document:
                return False
        if not by_member:
            return _document_contains(values_of(document), wanted)
        for key, label, value, spelling in searches:
            if (start := member_start(document, 0, key, label)) < 0:
                return False
            if not (document.startswith(spelling, start) if spelling else _contains(values_of(document, start), value)):
                return False
        return True

    return test


@scalar("jsonb_contains(jsonb,jsonb)", prepare=(1, _containment_test))
def jsonb_contains(document: str, part: str) -> bool:
    """Implement `@>`: check whether `document` contains every member and element of `part`."""
    return _document_contains(values_of(document), values_of(part))


@scalar("jsonb_contained(jsonb,jsonb)", prepare=(0, _containment_test))
def jsonb_contained(part: str, document: str) -> bool:
    return jsonb_contains(document, part)


def _top_strings(document: str) -> set[str]:
    """Return the strings that `?` tests: an object's keys, an array's string elements, or the string itself."""
    kind = kind_of(document)
    if kind == "object":
        return {key for key, _ in members(document)}
    if kind == "array":
        return {str(as_text(document[start:end])) for start, end in elements(document) if document[start] == '"'}
    return {str(as_text(document))} if kind == "string" else set()


def _existence_test(key: str) -> Callable[[str], bool]:
    """Return a function that computes `document ? key`, for many documents. Most lack even the text of the key."""
    spelling = dump_json(key)
    return lambda document: spelling in document and jsonb_exists(document, key)


@scalar("jsonb_exists(jsonb,text)", prepare=(1, _existence_test))
def jsonb_exists(document: str, key: str) -> bool:
    return member_start(document, 0, key) >= 0 if document[0] == "{" else key in _top_strings(document)


def _any_or_all(decisive: bool, document: str, keys: list[Any]) -> bool:
    """Return `decisive` if `document ? key` is that for one of the keys that are not NULL, and else its opposite."""
    if keys and isinstance(keys[0], list):
        keys = [*flatten(keys)]
    is_searched = document[0] == "{" and len(keys) <= _SEARCHES_MAX and ENABLED.jsonb_text_search
    strings = None if is_searched else _top_strings(document)
    for key in keys:
        if key is not None and decisive == (member_start(document, 0, key) >= 0 if strings is None else key in strings):
            return decisive
    return not decisive


def _any_or_all_test(decisive: bool, keys: list[Any]) -> Callable[[str], bool]:
    """Return a function that computes `_any_or_all` of a document, for many documents."""
    flat = [*flatten(keys)] if keys and isinstance(keys[0], list) else keys
    if len(flat) > _SEARCHES_MAX:
        return lambda document: _any_or_all(decisive, document, flat)
    searches = [(key, dump_json(key)) for key in flat if key is not None]

    def test(document: str) -> bool:
        for key, spelling in searches:
            if (spelling in document and jsonb_exists(document, key)) is decisive:
                return decisive
        return not decisive

    return test


scalar("jsonb_exists_any(jsonb,_text)", prepare=(1, partial(_any_or_all_test, True)))(partial(_any_or_all, True))
scalar("jsonb_exists_all(jsonb,_text)", prepare=(1, partial(_any_or_all_test, False)))(partial(_any_or_all, False))


# ── changing ────────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("jsonb_concat(jsonb,jsonb)")
def jsonb_concat(left: str, right: str) -> str:
    """Implement `||`: merge two objects, or concatenate any other operands into one array."""
    first, second = parse_json(left), parse_json(right)
    if isinstance(first, dict) and isinstance(second, dict):
        return dump_json(first | second)
    return dump_json(
        (first if isinstance(first, list) else [first]) + (second if isinstance(second, list) else [second])
    )


def _is_string(value: Any, text: str) -> bool:
    return isinstance(value, str) and not isinstance(value, JsonNumber) and value == text


@scalar("jsonb_delete(jsonb,text)")
def jsonb_delete(document: str, key: str) -> str:
    return jsonb_delete_all(document, [key])


@scalar("jsonb_delete(jsonb,_text)")
def jsonb_delete_all(document: str, keys: list[str | None]) -> str:
    _require_one_dimension(keys)
    value = parse_json(document)
    if isinstance(value, dict):
        return dump_json({name: item for name, item in value.items() if name not in keys})
    if isinstance(value, list):
        return dump_json([item for item in value if not any(key is not None and _is_string(item, key) for key in keys)])
    raise _invalid_parameter("cannot delete from scalar")


@scalar("jsonb_delete(jsonb,int4)")
def jsonb_delete_index(document: str, index: int) -> str:
    value = parse_json(document)
    if isinstance(value, dict):
        raise _invalid_parameter("cannot delete from object using integer index")
    if not isinstance(value, list):
        raise _invalid_parameter("cannot delete from scalar")
    if -len(value) <= index < len(value):
        del value[index]
    return dump_json(value)


_DELETE, _SET, _SET_EXISTING, _INSERT_BEFORE, _INSERT_AFTER = range(5)


def _change(value: Any, path: list[str | None], level: int, operation: int, new: Any) -> Any:
    """Return `value` with `operation` applied at `path[level:]`."""
    step = path[level]
    if step is None:
        raise SqlError("22004", f"path element at position {level + 1} is null")
    is_last = level == len(path) - 1

    # Only the last step can add, replace or delete a key. If an earlier one is missing, nothing changes.
    if isinstance(value, dict):
        present = step in value
        if is_last:
            if operation == _DELETE:
                return {key: item for key, item in value.items() if key != step}
            if present and operation in (_INSERT_BEFORE, _INSERT_AFTER):
                raise SqlError(
                    "22023",
                    "cannot replace existing key",
                    hint="Try using the function jsonb_set to replace key value.",
                )
            return value if not present and operation == _SET_EXISTING else value | {step: new}
        return value | {step: _change(value[step], path, level + 1, operation, new)} if present else value

    if isinstance(value, list):
        index = path_index(step)
        if index is None:
            raise SqlError("22P02", f'path element at position {level + 1} is not an integer: "{step}"')
        return _change_array(value, index, is_last, path, level, operation, new)
    return value  # A path that runs into a scalar changes nothing either.


def _change_array(
    value: list[Any], index: int, is_last: bool, path: list[str | None], level: int, operation: int, new: Any
) -> list[Any]:
    size = len(value)
    place = index + size if index < 0 else index
    if not 0 <= place < size:
        if not is_last or operation in (_DELETE, _SET_EXISTING):
            return value
        return [new, *value] if place < 0 else [*value, new]
    before, old, after = value[:place], value[place], value[place + 1 :]
    if not is_last:
        return [*before, _change(old, path, level + 1, operation, new), *after]
    if operation == _DELETE:
        return before + after
    if operation == _INSERT_BEFORE:
        return [*before, new, old, *after]
    if operation == _INSERT_AFTER:
        return [*before, old, new, *after]
    return [*before, new, *after]


def _require_one_dimension(array: list[Any]) -> None:
    if array and isinstance(array[0], list):
        raise SqlError("2202E", "wrong number of array subscripts")


def _changed(document: str, path: list[str | None], operation: int, new: str | None) -> str:
    _require_one_dimension(path)
    value = parse_json(document)
    if not isinstance(value, (dict, list)):
        raise _invalid_parameter(
            "cannot delete path in scalar" if operation == _DELETE else "cannot set path in scalar"
        )
    if not path or (not value and operation in (_DELETE, _SET_EXISTING)):
        return document
    return dump_json(_change(value, path, 0, operation, None if new is None else parse_json(new)))


@scalar("jsonb_delete_path(jsonb,_text)")
def jsonb_delete_path(document: str, path: list[str | None]) -> str:
    return _changed(document, path, _DELETE, None)


@scalar("jsonb_set(jsonb,_text,jsonb,bool)")
def jsonb_set(document: str, path: list[str | None], new: str, create_missing: bool) -> str:
    return _changed(document, path, _SET if create_missing else _SET_EXISTING, new)


@scalar("jsonb_insert(jsonb,_text,jsonb,bool)")
def jsonb_insert(document: str, path: list[str | None], new: str, insert_after: bool) -> str:
    return _changed(document, path, _INSERT_AFTER if insert_after else _INSERT_BEFORE, new)


@scalar("jsonb_set_lax(jsonb,_text,jsonb,bool,text)")
def jsonb_set_lax(
    document: str | None,
    path: list[str | None] | None,
    new: str | None,
    create_missing: bool | None,
    null_treatment: str | None,
) -> str | None:
    if document is None or path is None or create_missing is None:
        return None
    if new is not None and null_treatment is not None:
        return jsonb_set(document, path, new, create_missing)
    if null_treatment not in ("raise_exception", "use_json_null", "delete_key", "return_target"):
        raise _invalid_parameter(
            'null_value_treatment must be "delete_key", "return_target", "use_json_null", or "raise_exception"'
        )
    if null_treatment == "raise_exception":
        raise SqlError(
            "22004",
            "JSON value must not be null",
            detail='Exception was raised because null_value_treatment is "raise_exception".',
            hint="To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is not passed.",
        )
    if null_treatment == "use_json_null":
        return jsonb_set(document, path, "null", create_missing)
    return jsonb_delete_path(document, path) if null_treatment == "delete_key" else document


def _without_nulls(value: Any, in_arrays: bool) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(item, in_arrays) for key, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item, in_arrays) for item in value if item is not None or not in_arrays]
    return value


@scalar("jsonb_strip_nulls(jsonb)", "jsonb_strip_nulls(jsonb,bool)")
def jsonb_strip_nulls(document: str, in_arrays: bool = False) -> str:
    return dump_json(_without_nulls(parse_json(document), in_arrays))


@scalar("json_strip_nulls(json)", "json_strip_nulls(json,bool)")
def json_strip_nulls(document: str, in_arrays: bool = False) -> str:
    """Return the document without null-valued object members (and elements, `in_arrays`) and without whitespace."""
    kind = kind_of(document)
    if kind == "object":
        kept = [
            f"{dump_json(key)}:{json_strip_nulls(document[start:end], in_arrays)}"
            for key, (start, end) in members(document)
            if document[start:end] != "null"
        ]
        return "{" + ",".join(kept) + "}"
    if kind == "array":
        items = (json_strip_nulls(document[start:end], in_arrays) for start, end in elements(document))
        return "[" + ",".join(item for item in items if item != "null" or not in_arrays) + "]"
    text = document.strip(" \t\n\r")
    return dump_json(str(as_text(text))) if kind == "string" else text


def _pretty(value: Any, indent: str, write: list[str]) -> None:
    if isinstance(value, dict):
        inner = indent + "    "
        write.append("{\n")
        for place, key in enumerate(sorted(value, key=key_order)):
            write.append(f"{',' + chr(10) if place else ''}{inner}{dump_json(key)}: ")
            _pretty(value[key], inner, write)
        write.append(f"{chr(10) if value else ''}{indent}}}")
    elif isinstance(value, list):
        inner = indent + "    "
        write.append("[\n")
        for place, item in enumerate(value):
            write.append(f"{',' + chr(10) if place else ''}{inner}")
            _pretty(item, inner, write)
        write.append(f"{chr(10) if value else ''}{indent}]")
    else:
        write.append(dump_json(value))


@scalar("jsonb_pretty(jsonb)")
def jsonb_pretty(document: str) -> str:
    write: list[str] = []
    _pretty(parse_json(document), "", write)
    return joined("", write)
