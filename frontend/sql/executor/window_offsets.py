"""Validation of window frame offsets."""

from __future__ import annotations

from typing import Any

from frontend.errors import SqlError
from frontend.types.datetime import Interval
from frontend.types.interval import interval_key


def check_offset(offset: Any) -> None:
    """Raise 22013 if a frame offset is negative or NaN."""
    size = interval_key(offset) if isinstance(offset, Interval) else offset
    if size != size or size < 0:
        raise SqlError("22013", "invalid preceding or following size in window function")
