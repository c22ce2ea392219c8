"""pg_notify and the LISTEN status functions (PostgreSQL manual, NOTIFY and 9.27.1)."""

from __future__ import annotations

from collections.abc import Generator, Iterable

from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context


@scalar("pg_notify(text,text)", context=True, blocking=True)
def pg_notify(context: Context, channel: str | None, payload: str | None) -> Generator[float, None, str]:
    """Queue a notification, which is sent when the transaction commits.

    The function itself never waits. It is registered as blocking because the calling statement has to wait for the
    commit.
    """
    context.system.notify(channel or "", payload or "")
    yield from ()
    return ""


@set_returning("pg_listening_channels()", context=True)
def pg_listening_channels(context: Context) -> Iterable[str]:
    return context.system.channels()


@scalar("pg_notification_queue_usage()", context=True)
def pg_notification_queue_usage(context: Context) -> float:
    """Return the fraction in use of the fullest notification queue on this node. Each session has its own."""
    return context.system.notifications_used()
