"""Dates and times as servers, drivers and dumps write them: `2024-02-29` and `2024-02-29 10:11:12.5+02`. `datetime_input` reads all others, and says what is wrong."""

from __future__ import annotations

from datetime import datetime

from frontend.types.zones import MICROSECONDS_PER_DAY, MICROSECONDS_PER_SECOND

_EPOCH = datetime(2000, 1, 1)
_ISO_DATE_CHARACTERS = 10
_ISO_TIMESTAMP_CHARACTERS = 19
_BEHIND_SECONDS = ("", ".", "+", "-")
_OFFSET_SECONDS_MAX = 15 * 3600


def usual_date(text: str) -> int | None:
    """Days since 2000-01-01; None: it is written otherwise, or there is no such day."""
    if len(text) != _ISO_DATE_CHARACTERS or text[4] + text[7] != "--":
        return None
    try:
        return (datetime.fromisoformat(text) - _EPOCH).days
    except ValueError:
        return None


def usual_moment(text: str) -> tuple[int, int | None] | None:
    """Of a timestamp as servers and drivers write them, the local microseconds and the offset from UTC in seconds, None where there is none. None: it is written
    otherwise, or wrong, and `datetime_input` says what it is. Loading a table takes a fifth of the time by this."""
    if (
        len(text) < _ISO_TIMESTAMP_CHARACTERS
        or text[4] + text[13] + text[16] != "-::"
        or text[10] not in " T"
        or text[19:20] not in _BEHIND_SECONDS
        or (text[26:27].isdigit() and text[20:26].isdigit())
    ):
        return None  # Python would take more than PostgreSQL, and cut digits where that rounds
    offset = None
    if text[-3] in "+-" and text.isascii() and text[-2:].isdigit():
        offset = int(text[-3:]) * 3600
        text = text[:-3]
        if abs(offset) > _OFFSET_SECONDS_MAX:
            return None
    try:
        since = datetime.fromisoformat(text) - _EPOCH
    except (ValueError, TypeError):  # no such day; another form of offset
        return None
    return since.days * MICROSECONDS_PER_DAY + since.seconds * MICROSECONDS_PER_SECOND + since.microseconds, offset
