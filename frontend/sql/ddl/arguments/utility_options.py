"""Parses the parenthesized options of utility statements, following PostgreSQL's define.c."""

from __future__ import annotations

from frontend.errors import SqlError

_BOOLEANS = {"true": True, "on": True, "1": True, "false": False, "off": False, "0": False}


def boolean_option(name: str, value: object) -> bool:
    """Parse a Boolean option like PostgreSQL's defGetBoolean. No value means true; raise 42601 if invalid."""
    result = True if value is None else _BOOLEANS.get(str(value).lower())
    if result is None:
        raise SqlError("42601", f"{name} requires a Boolean value")
    return result
