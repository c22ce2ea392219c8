"""Webhooks (docs/stream.md): sys.create_webhook and its kin."""

from __future__ import annotations

from collections.abc import Generator

from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context


@scalar("sys.create_webhook(text,text,text,text,text,int4)", context=True, blocking=True)
def create_webhook(
    context: Context, name: str, url: str, tables: str, secret: str, form: str, attempts: int
) -> Generator[float, None, str]:
    """Have the node send every transaction from now on to an address, in order. Returns the secret that messages are signed with.

    `tables` is a list such as `account,sales."Order"`, or empty for all; an empty `secret` is replaced by a random one; `format` is one of
    [docs/stream.md](../stream.md#what-a-line-has); after so many `attempts` a message goes into sys.webhook_failures. For superusers only,
    since the node can reach what its clients perhaps cannot.
    """
    arguments = url, tables, secret, form, attempts
    return str((yield from context.system.change_webhooks("create_webhook", name, *arguments)))


@scalar("sys.drop_webhook(text)", context=True, blocking=True)
def drop_webhook(context: Context, name: str) -> Generator[float, None, None]:
    """Send nothing more to a webhook, and forget what could not be delivered."""
    yield from context.system.change_webhooks("drop_webhook", name)


@scalar("sys.resend_webhook_failures(text)", context=True, blocking=True)
def resend_webhook_failures(context: Context, name: str) -> Generator[float, None, int]:
    """Have everything sent once more that a webhook did not get. Returns how many messages that are."""
    return int((yield from context.system.change_webhooks("resend_webhook_failures", name)))


@scalar("sys.resume_webhook(text)", context=True, blocking=True)
def resume_webhook(context: Context, name: str) -> Generator[float, None, None]:
    """Resume a webhook that a [restore](../backups.md#afterwards) has paused, from the position it has in the backup."""
    yield from context.system.change_webhooks("resume_webhook", name)
