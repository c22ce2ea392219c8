"""Timestamps stored in the catalog (a role's VALID UNTIL), as text that does not depend on session settings."""

from __future__ import annotations

from typing import cast

from frontend.evaluation.context import Context
from frontend.types import oids
from frontend.types.registry import type_by_oid


def parse_catalog_timestamp(stored: str) -> int:
    """Parse text produced by `to_catalog_timestamp` into microseconds since 2000-01-01 UTC."""
    timestamp: int = type_by_oid(oids.TIMESTAMPTZ).input(stored, -1, cast("Context", _CatalogTimestampContext()))
    return timestamp


class _CatalogTimestampContext:
    """The fixed `Context` settings for catalog timestamps. See `storage.catalog.objects.Role.valid_until`."""

    date_style = ("ISO", "YMD")
    time_zone = "UTC"


def to_catalog_timestamp(text: str, context: Context) -> str:
    """Convert timestamptz input to the catalog's format, ISO text in UTC.

    The input is interpreted with the session's time zone and DateStyle, and may be relative (`now`, `tomorrow`).
    """
    kind = type_by_oid(oids.TIMESTAMPTZ)
    return kind.output(kind.input(text, -1, context), cast("Context", _CatalogTimestampContext()))
