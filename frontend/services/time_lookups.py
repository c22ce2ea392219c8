"""Decides whether a time that a client has given can be mapped to a journal position (`storage.wrong_times`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from storage.wrong_times import objection_to, read_wrong_times

if TYPE_CHECKING:
    from frontend.services.backend import History
    from storage.view import StorageView


def objection(view: StorageView, history: History, time_us: int) -> str:
    """Return a sentence that says why a time (µs since the Unix epoch) cannot be looked up, or "" if it can."""
    return objection_to(time_us, [*read_wrong_times(view), *history.doubtful_periods()])


def wrong_clock(history: History) -> str:
    """Return a sentence that says why this host's clock must not supply the time to look up, or "" if it may."""
    ahead_us = history.host_ahead_us()
    if not ahead_us:
        return ""
    side = "ahead of" if ahead_us > 0 else "behind"
    return f"The clock of this node's host is {abs(ahead_us) / 1e6:.1f} seconds {side} the journal's time."


def unknown_time(detail: str, instead: str, position: int | None = None) -> SqlError:
    """Build the error (22023) for a lookup by time. `instead` shows how to give a position."""
    return SqlError(
        "22023",
        "cannot tell which transactions had committed at that time",
        detail=detail,
        hint=f"Use a position instead of a time: {instead}. sys.journal shows the position of each transaction.",
        position=position,
    )
