"""Value formatting for change streams, independent of session settings: ISO dates in UTC, exact floats, hex bytea."""

from __future__ import annotations

from typing import Any

from frontend.evaluation.context import stream_context
from frontend.types import oids
from frontend.types.registry import binary_encoder, text_encoder
from frontend.wire.codec.row_encoder import ValueEncoder
from storage.catalog.catalog import Catalog

_INLINE_TYPES = (
    frozenset({oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.XID, oids.CID, oids.BOOL}) | oids.STRING_TYPES
)
"""Types that the row encoder formats inline, without an output function."""


def value_encoder(type_oid: int, format_code: int, catalog: Catalog) -> ValueEncoder | None:
    """Return a type's output function for `frontend.wire.codec.row_encoder`, or None if it needs none.

    `format_code` is 0 for text and 1 for binary.
    """
    if format_code:
        return binary_encoder(type_oid, stream_context(catalog))
    return None if type_oid in _INLINE_TYPES else text_encoder(type_oid, stream_context(catalog))


def value_text(type_oid: int, catalog: Catalog) -> Any:
    """Return a function that formats a value of the type as a str."""
    encode = text_encoder(type_oid, stream_context(catalog))
    return lambda value: encode(value).decode()
