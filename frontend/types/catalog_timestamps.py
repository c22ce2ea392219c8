"""Moments in the catalog (VALID UNTIL of a role): texts that mean the same to everybody."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from frontend.types import oids
from frontend.types.registry import type_by_oid

if TYPE_CHECKING:
    from frontend.evaluation.context import Context


def moment_of(stored: str) -> int:
    """A `stored_moment` in microseconds since 2000-01-01 UTC."""
    moment: int = type_by_oid(oids.TIMESTAMPTZ).input(stored, -1, cast("Context", _StoredMoments()))
    return moment


class _StoredMoments:
    """The part of a Context that moments in the catalog are read with; see `storage.catalog.objects.Role.valid_until`."""

    date_style = ("ISO", "YMD")
    time_zone = "UTC"


def stored_moment(text: str, context: Context) -> str:
    """A timestamptz as a session wrote it (`now`, `tomorrow`, in its zone and style), in the form that means the same to everybody."""
    kind = type_by_oid(oids.TIMESTAMPTZ)
    return kind.output(kind.input(text, -1, context), cast("Context", _StoredMoments()))
