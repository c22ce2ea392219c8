"""Requests from a running statement to the other SQL nodes of the region (`frontend.gateway.region`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from frontend.session.state.client import Client

Body = TypeVar("Body")


def ask_region(client: Client, kind: str, body: object, reply_type: type[Body]) -> dict[str, Body]:
    """Send a request to all other live nodes of the region, wait, and return their replies by node name.

    The caller may be at any depth of a statement, but the statement must run as a task in the node's main process: not
    as an inline plan, and not in a forked worker. A node that is lost meanwhile is left out.

    Raises:
        SqlError: The statement was canceled or timed out.
    """
    tasks = client.tasks
    found: list[dict[str, Body]] = []
    is_waiting = False

    def done(replies: dict[str, Body]) -> None:
        found.append(replies)
        if is_waiting:
            tasks.wake()

    client.gateway.region.ask_all(kind, body, reply_type, done)
    is_waiting = True
    try:
        while not found:
            tasks.wait_for_wake(1.0)
    finally:
        is_waiting = False
    return found[0]
