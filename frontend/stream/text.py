"""Values as every consumer gets them, whoever they are: ISO dates in UTC, exact floats, bytea in hex."""

from __future__ import annotations

from typing import Any

from frontend.evaluation.context import plain_context
from frontend.types import oids
from frontend.types.registry import binary_encoder, text_encoder
from frontend.wire.codec.row_encoder import ValueEncoder
from storage.catalog.objects import Catalog

_OF_THEIR_OWN = (
    frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL}) | oids.STRING_TYPES
)
"""Types that the row encoder has code for."""


def value_encoder(type_oid: int, format_code: int, catalog: Catalog) -> ValueEncoder | None:
    """A type's output function for `frontend.wire.codec.row_encoder`; None where that needs none."""
    if format_code:
        return binary_encoder(type_oid, plain_context(catalog))
    return None if type_oid in _OF_THEIR_OWN else text_encoder(type_oid, plain_context(catalog))


def value_text(type_oid: int, catalog: Catalog) -> Any:
    """The same as a function from a value to str."""
    encode = text_encoder(type_oid, plain_context(catalog))
    return lambda value: encode(value).decode()
