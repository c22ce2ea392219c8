"""Assignment to jsonb subscripts, as in `SET document['a'][2]['b'] = value` (PostgreSQL manual, 8.14.5).

Unlike `jsonb_set`, an assignment creates any missing containers along the path: objects for text subscripts, and arrays
padded with nulls for integer subscripts. SQL NULL is stored as JSON null. A path that runs into a scalar is an error
rather than a no-op.
"""

from __future__ import annotations

from typing import Any

from frontend.errors import SqlError
from frontend.sql.functions.json.json_scanning import path_index
from frontend.types.json_types import dump_json, parse_json

Step = str | int | None

ELEMENTS_MAX = 10_000_000
"""The most nulls that an array is padded with (54000 beyond that). PostgreSQL's limit is 256 MB."""


def assign_member(document: str | None, path: tuple[Step, ...], new: str | None) -> str:
    """Return `document` with the member at `path` replaced or created.

    A NULL document starts as an empty array if the first subscript is an integer, and otherwise as an empty object.
    Raises 22004 for a NULL subscript, 22P02 for a non-integer array subscript, and 22023 if the path runs into a scalar
    or a negative subscript is out of range.
    """
    if None in path:
        raise SqlError("22004", "jsonb subscript in assignment must not be null")
    steps = [str(step) for step in path]
    if document is not None:
        value = parse_json(document)
    else:
        value = [] if isinstance(path[0], int) else {}
    return dump_json(_assigned(value, steps, 0, None if new is None else parse_json(new)))


def _assigned(value: Any, steps: list[str], level: int, new: Any) -> Any:
    if level == len(steps):
        return new
    step = steps[level]
    if isinstance(value, dict):
        made = _assigned(value[step], steps, level + 1, new) if step in value else _made(steps, level + 1, new)
        return value | {step: made}
    if not isinstance(value, list):
        raise SqlError(
            "22023",
            "cannot replace existing key",
            detail="The path assumes key is a composite object, but it is a scalar value.",
        )
    index = path_index(step)
    if index is None:
        raise SqlError("22P02", f'path element at position {level + 1} is not an integer: "{step}"')
    place = index + len(value) if index < 0 else index
    if place < 0:
        raise SqlError("22023", f"path element at position {level + 1} is out of range: {index}")
    if place < len(value):
        return [*value[:place], _assigned(value[place], steps, level + 1, new), *value[place + 1 :]]
    return [*value, *_nulls(place - len(value)), _made(steps, level + 1, new)]


def _made(steps: list[str], level: int, new: Any) -> Any:
    """Wrap `new` in the objects and arrays for the missing part of the path, `steps[level:]`."""
    for step in reversed(steps[level:]):
        index = path_index(step)
        new = {step: new} if index is None else [*_nulls(index), new]
    return new


def _nulls(count: int) -> list[None]:
    if count > ELEMENTS_MAX:
        raise SqlError("54000", f"total size of jsonb array elements exceeds the maximum of {ELEMENTS_MAX}")
    return [None] * count
