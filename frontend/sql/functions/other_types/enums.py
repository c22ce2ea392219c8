"""enum_first, enum_last and enum_range. They find the enum from the argument's type, so the value may be NULL."""

from __future__ import annotations

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from storage.catalog.objects import EnumType


def _keys(context: Context, oid: int) -> list[str]:
    """Return the internal values (keys) of an enum type in sort order."""
    record = context.catalog.user_type(oid)
    assert isinstance(record, EnumType)  # An anyenum parameter only accepts enums.
    return [label.key for label in record.labels]


def _end(context: Context, oid: int, place: int) -> str:
    keys = _keys(context, oid)
    if not keys:
        raise SqlError("55000", f"enum {context.catalog.objects[oid].name} contains no values")
    return keys[place]


@scalar("enum_first(anyenum)", context=True, typed=True)
def enum_first(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> str:
    return _end(context, argument_types[0], 0)


@scalar("enum_last(anyenum)", context=True, typed=True)
def enum_last(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> str:
    return _end(context, argument_types[0], -1)


@scalar("enum_range(anyenum)", context=True, typed=True)
def enum_range_all(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> list[str]:
    return _keys(context, argument_types[0])


@scalar("enum_range(anyenum,anyenum)", context=True, typed=True)
def enum_range_bounds(
    context: Context, first: str | None, last: str | None, *, argument_types: tuple[int, ...]
) -> list[str]:
    return [
        key
        for key in _keys(context, argument_types[0])
        if (first is None or key >= first) and (last is None or key <= last)
    ]
