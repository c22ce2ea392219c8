"""enum_first, enum_last and enum_range. They find the enum from the argument's type, so the value may be NULL."""

from __future__ import annotations

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types.enums import usable_key
from storage.catalog.objects import EnumType


def _enum(context: Context, oid: int) -> EnumType:
    record = context.catalog.user_type(oid)
    assert isinstance(record, EnumType)  # An anyenum parameter only accepts enums.
    return record


def _end(context: Context, oid: int, place: int) -> str:
    record = _enum(context, oid)
    if not record.labels:
        raise SqlError("55000", f"enum {record.name} contains no values")
    return usable_key(record, record.labels[place])


@scalar("enum_first(anyenum)", context=True, typed=True)
def enum_first(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> str:
    return _end(context, argument_types[0], 0)


@scalar("enum_last(anyenum)", context=True, typed=True)
def enum_last(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> str:
    return _end(context, argument_types[0], -1)


@scalar("enum_range(anyenum)", context=True, typed=True)
def enum_range_all(context: Context, value: str | None, *, argument_types: tuple[int, ...]) -> list[str]:
    return enum_range_bounds(context, None, None, argument_types=argument_types)


@scalar("enum_range(anyenum,anyenum)", context=True, typed=True)
def enum_range_bounds(
    context: Context, first: str | None, last: str | None, *, argument_types: tuple[int, ...]
) -> list[str]:
    record = _enum(context, argument_types[0])
    return [
        usable_key(record, label)
        for label in record.labels
        if (first is None or label.key >= first) and (last is None or label.key <= last)
    ]
