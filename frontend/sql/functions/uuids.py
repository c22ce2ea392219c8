"""UUIDs (PostgreSQL's manual, 9.14): random ones, ones that ascend with time, and what they tell.

A uuid's value is its canonical text. Version 7 (RFC 9562) begins with the time: 48 bits of milliseconds, and in the next 12 bits the
fraction of one, so that those that a process makes one after the other ascend.
"""

from __future__ import annotations

import os
import uuid

from frontend.builtin.registry import scalar
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.datetime_arithmetic import timestamptz_plus_interval
from frontend.types.datetime import UNIX_EPOCH_MICROSECONDS, Interval

_STEP_NS = 245
"""The least by which the time of a version 7 moves on: 1 in those 12 bits."""
_GREGORIAN_TICKS = 0x01B21DD213814000
"""Of 100 ns between 1582-10-15, from which version 1 counts, and 1970."""
_MILLISECONDS_MAX = 1 << 48

_newest_ns = 0


@scalar("gen_random_uuid()", "uuidv4()")
def gen_random_uuid() -> str:
    return str(uuid.uuid4())


@scalar("uuidv7()", context=True)
def uuidv7(context: Context) -> str:
    return _version_7(_ascending_ns(context))


@scalar("uuidv7(interval)", context=True)
def shifted_uuidv7(context: Context, shift: Interval) -> str:
    """As if the clock were ahead by `shift`."""
    microseconds, rest = divmod(_ascending_ns(context), 1000)
    moved = timestamptz_plus_interval(context, microseconds + UNIX_EPOCH_MICROSECONDS, shift)
    return _version_7((moved - UNIX_EPOCH_MICROSECONDS) * 1000 + rest)


def _ascending_ns(context: Context) -> int:
    """Nanoseconds since 1970, later than the last time, whether the clock was set back or is too coarse."""
    global _newest_ns
    now = (context.clock_timestamp() - UNIX_EPOCH_MICROSECONDS) * 1000
    _newest_ns = max(now, _newest_ns + _STEP_NS)
    return _newest_ns


def _version_7(nanoseconds: int) -> str:
    milliseconds, rest = divmod(nanoseconds, 1_000_000)
    if not 0 <= milliseconds < _MILLISECONDS_MAX:
        raise SqlError(
            "22008",
            "timestamp out of range for UUID version 7",
            detail="UUID version 7 supports timestamps from 1970-01-01 to approximately year 10889.",
        )
    fraction = (rest << 12) // 1_000_000
    number = milliseconds << 80 | 7 << 76 | fraction << 64 | 2 << 62 | int.from_bytes(os.urandom(8)) >> 2
    return str(uuid.UUID(int=number))


@scalar("uuid_extract_version(uuid)")
def version(value: str) -> int | None:
    return uuid.UUID(value).version


@scalar("uuid_extract_timestamp(uuid)")
def timestamp(value: str) -> int | None:
    """Of versions 1 and 7; the others have none."""
    found = uuid.UUID(value)
    if found.version == 1:
        return (found.time - _GREGORIAN_TICKS) // 10 + UNIX_EPOCH_MICROSECONDS
    if found.version == 7:
        return (found.int >> 80) * 1000 + UNIX_EPOCH_MICROSECONDS
    return None
