"""The reg* types: OIDs of catalog objects that are read and printed as names.

Resolving a name depends on the catalog and the search path, which belong to a higher layer. That layer installs a pair
of functions for each type with `set_name_resolver`. A resolver for regtype over PostgreSQL's built-in
types is installed by default. The other types print and accept only numbers until they have a resolver.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.integers import parse_unsigned
from frontend.types.interface import TypeBehavior, check_length

ToText = Callable[[int, Context], str | None]
FromText = Callable[[str, Context], int]

_RESOLVERS: dict[int, tuple[ToText, FromText]] = {}
_NAMES = {
    "regproc": oids.REGPROC,
    "regprocedure": oids.REGPROCEDURE,
    "regoper": oids.REGOPER,
    "regoperator": oids.REGOPERATOR,
    "regclass": oids.REGCLASS,
    "regtype": oids.REGTYPE,
    "regconfig": oids.REGCONFIG,
    "regdictionary": oids.REGDICTIONARY,
    "regnamespace": oids.REGNAMESPACE,
    "regrole": oids.REGROLE,
    "regcollation": oids.REGCOLLATION,
}


def set_name_resolver(kind: str, to_text: ToText, from_text: FromText) -> None:
    """Install the functions that convert between OIDs and names for a reg* type, such as "regclass".

    Args:
        to_text: Returns the name of an OID as the session would write it, or None if there is no such object.
        from_text: Returns the OID for a name as written, possibly quoted and schema-qualified. Raises 42P01, 42704 or a
            similar error for an unknown name.
    """
    _RESOLVERS[_NAMES[kind]] = (to_text, from_text)


def _behavior(oid: int) -> TypeBehavior:
    """Build the behavior of a reg* type, whose values are OIDs that are read and written as names."""
    name = next(name for name, candidate in _NAMES.items() if candidate == oid)

    def input_name(text: str, typmod: int, context: Context) -> int:
        # A dash means no object, and a number is taken as an OID without a check that the object exists.
        if text == "-":
            return 0
        if text.isdigit() and text.isascii():
            return parse_unsigned(text, "oid", 32)
        resolver = _RESOLVERS.get(oid)
        if resolver is None:
            raise SqlError("42704", f'{name} "{text}" does not exist')
        return resolver[1](text, context)

    def output_name(value: int, context: Context) -> str:
        if value == 0:
            return "0" if oid in (oids.REGOPER, oids.REGOPERATOR) else "-"  # A dash is the name of an operator.

        # An OID that names no object is shown as a number.
        resolver = _RESOLVERS.get(oid)
        text = resolver[0](value, context) if resolver is not None else None
        return str(value) if text is None else text

    def receive(data: bytes, typmod: int, context: Context) -> int:
        return int.from_bytes(check_length(data, 4), "big")

    def send(value: int, context: Context) -> bytes:
        return struct.pack(">I", value)

    return TypeBehavior(input_name, output_name, receive, send)


BEHAVIORS: dict[int, TypeBehavior] = {oid: _behavior(oid) for oid in _NAMES.values()}
