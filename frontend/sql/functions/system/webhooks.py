"""SQL functions that manage webhooks (docs/reference/webhooks.md), such as sys.create_webhook."""

from __future__ import annotations

from collections.abc import Generator

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context


@scalar("sys.create_webhook(text,text,text,text,text,int4)", context=True, blocking=True)
def create_webhook(
    context: Context, name: str, url: str, tables: str, secret: str, form: str, attempts: int
) -> Generator[float, None, str]:
    """Create a webhook that sends every later transaction to `url`, in order, and return its signing secret.

    `tables` is a list such as `account,sales."Order"`, or empty for all tables. An empty `secret` is replaced by a
    random one. `format` is one of the [message formats](change-streams.md#message-formats). A message that cannot be
    delivered in `attempts` tries is recorded in sys.webhook_failures. Only superusers may call this function, because
    the node may be able to reach addresses that its clients cannot.
    """
    arguments = url, tables, secret, form, attempts
    return str((yield from context.system.change_webhooks("create_webhook", name, *arguments)))


@scalar("sys.drop_webhook(text)", context=True, blocking=True)
def drop_webhook(context: Context, name: str) -> Generator[float]:
    """Stop sending to a webhook and discard its undelivered messages."""
    yield from context.system.change_webhooks("drop_webhook", name)


@scalar("sys.resend_webhook_failures(text)", context=True, blocking=True)
def resend_webhook_failures(context: Context, name: str) -> Generator[float, None, int]:
    """Resend all messages that could not be delivered to a webhook, and return their number."""
    return int((yield from context.system.change_webhooks("resend_webhook_failures", name)))


@scalar("sys.resume_webhook(text)", context=True, blocking=True)
def resume_webhook(context: Context, name: str) -> Generator[float]:
    """Resume a webhook paused by a [restore](restore.md#after-a-restore), from its backed-up position."""
    yield from context.system.change_webhooks("resume_webhook", name)
