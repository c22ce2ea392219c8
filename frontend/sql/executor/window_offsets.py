"""Validation of window frame offsets."""

from __future__ import annotations

from typing import Any

from frontend.errors import SqlError
from frontend.types.datetime import Interval
from frontend.types.interval import interval_key


def negative_offset() -> SqlError:
    """Build the 22013 error for an invalid frame offset."""
    return SqlError("22013", "invalid preceding or following size in window function")


def check_offset(offset: Any) -> None:
    """Raise 22013 if a frame offset is negative or NaN."""
    if isinstance(offset, Interval):
        check_interval_offset(offset)
    elif offset != offset or offset < 0:
        raise negative_offset()


def check_interval_offset(offset: Interval) -> None:
    """Raise 22013 if an interval frame offset is negative."""
    if interval_key(offset) < 0:
        raise negative_offset()
