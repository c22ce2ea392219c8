"""Conversion of any value to text, for functions that accept "any": concat, format, ||, quote_literal and others.

PostgreSQL has two conversions: the type's output function (`output_text`, where true is "t") and the cast to text
(`cast_to_text`, where true is "true" and bpchar loses its padding). The choice is visible in a function's result, so
both are provided.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.network import full_text
from frontend.types.registry import type_by_oid

_PLAIN_TEXT = frozenset(
    {oids.TEXT, oids.VARCHAR, oids.NAME, oids.UNKNOWN, oids.CSTRING, oids.JSON, oids.JSONB, oids.UUID, oids.BPCHAR}
)
_PLAIN_INTEGERS = frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID})


def output_text(value: Any, oid: int, context: Context) -> str:
    """Convert a value to text with the output function of type `oid`."""
    if oid in _PLAIN_TEXT or oid in _PLAIN_INTEGERS:
        return str(value)
    return type_by_oid(oid).output(value, context)


def cast_to_text(value: Any, oid: int, context: Context) -> str:
    """Convert a value of type `oid` to text as `value::text` does."""
    if oid == oids.BOOL:
        return "true" if value else "false"
    if oid == oids.BPCHAR:
        return str(value).rstrip(" ")
    if oid == oids.INET:
        return full_text(value)
    return output_text(value, oid, context)


def output_function(oid: int, context: Context) -> Callable[[Any], str]:
    """Return a function equivalent to `output_text` for one type, so that the type is looked up only once."""
    if oid in _PLAIN_TEXT or oid in _PLAIN_INTEGERS:
        return str
    output = type_by_oid(oid).output
    return lambda value: output(value, context)


def types_for(arguments: Sequence[Any], argument_types: Sequence[int]) -> Sequence[int]:
    """Return one type per argument, repeating the last type for the expanded elements of a VARIADIC array."""
    missing = len(arguments) - len(argument_types)
    return [*argument_types, *list(argument_types[-1:]) * missing] if missing > 0 else argument_types
