"""NOTIFY as a function, and what a session listens to (PostgreSQL's manual, NOTIFY and 9.27.1)."""

from __future__ import annotations

from collections.abc import Generator, Iterable

from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context


@scalar("pg_notify(text,text)", context=True, blocking=True)
def pg_notify(context: Context, channel: str | None, payload: str | None) -> Generator[float, None, str]:
    """It waits for nothing, but the statement has to: what it says is only sent with the COMMIT."""
    context.system.notify(channel or "", payload or "")
    yield from ()
    return ""


@set_returning("pg_listening_channels()", context=True)
def pg_listening_channels(context: Context) -> Iterable[str]:
    return context.system.channels()


@scalar("pg_notification_queue_usage()", context=True)
def pg_notification_queue_usage(context: Context) -> float:
    """Each session has room of its own here: of the fullest one at this node."""
    return context.system.notifications_used()
