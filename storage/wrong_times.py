"""The periods for which commit timestamps are known to be wrong, so that a time in them cannot be mapped to a position.

The list is one system key. It therefore reaches every node, survives restarts and the removal of old events, and is
restored with the tables. `journal.trusted_time` finds the periods.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

import msgspec

from journal.event import Write, WriteKind
from journal.trusted_time import FOREVER_US, Period
from storage.encoding.messages import WRONG_TIMES_KEY
from storage.view import StorageView


def read_wrong_times(view: StorageView) -> list[Period]:
    """Return the stored periods, sorted."""
    value = view.store.get(WRONG_TIMES_KEY, view.snapshot)
    return msgspec.msgpack.decode(value, type=list[Period]) if value else []


def wrong_times_write(periods: list[Period]) -> Write:
    """Return the write that replaces the stored periods. It conflicts with a concurrent one."""
    return WRONG_TIMES_KEY, msgspec.msgpack.encode(periods), int(WriteKind.UPDATE)


def objection_to(time_us: int, periods: Iterable[Period]) -> str:
    """Return a sentence that says why a time (µs since the Unix epoch) cannot be looked up, or "" if it can."""
    for first_us, last_us in periods:
        if first_us < time_us <= last_us:
            if last_us == FOREVER_US:
                return f"The clocks disagree, so commit timestamps after {_text(first_us)} may be wrong."
            return f"A clock has been wrong, and so are commit timestamps from {_text(first_us)} to {_text(last_us)}."
    return ""


def _text(time_us: int) -> str:
    return datetime.fromtimestamp(time_us / 1e6, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
