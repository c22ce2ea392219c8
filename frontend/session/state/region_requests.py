"""Requests from a running statement to the other SQL nodes of the region (`frontend.services.region`)."""

from __future__ import annotations

from collections.abc import Callable, Set
from typing import TYPE_CHECKING

from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.transaction.region_waits import REQUEST, timed_as
from journal.channel import Body, Kind, Result

if TYPE_CHECKING:
    from frontend.session.state.client import Client


def all_nodes(client: Client) -> set[str]:
    """Return the `among` that makes `ask_region` ask the nodes of all regions."""
    region = client.services.region
    return {*region.links, *region.lost_at, *region.distant_links}


def ask_region(
    client: Client,
    kind: Kind[Body, Result],
    body: Body,
    is_final: Callable[[Result], bool] = lambda reply: False,
    *,
    among: Set[str] | None = None,
) -> dict[str, Result]:
    """Send a request to all other live nodes of the region, wait, and return their replies by node name.

    The caller may be at any depth of a statement, but the statement must run as a task in the node's main process: not
    as an inline plan, and not in a forked worker. A node that was recently lost, or does not answer within
    `ANSWER_SECONDS_MAX`, is left out with a warning to the client.

    Args:
        is_final: Checks whether a reply makes the remaining ones unnecessary.
        among: Ask only the nodes with these names, which may be in any region.

    Raises:
        SqlError: The statement was canceled or timed out.
    """
    tasks, region = client.tasks, client.services.region
    expected = {name for name in (*region.links, *region.lost_at) if among is None or name in among}
    is_distant = among is not None and not among.isdisjoint(region.distant_links)
    found: list[dict[str, Result]] = []
    is_waiting = False

    def done(replies: dict[str, Result]) -> None:
        found.append(replies)
        if is_waiting:
            tasks.wake()

    region.ask_all(kind, body, done, seconds_max=ANSWER_SECONDS_MAX, is_final=is_final, among=among)
    is_waiting = True
    try:
        with timed_as(REQUEST, client.meter.region_waits if is_distant else None):
            while not found:
                tasks.wait_for_wake(1.0)
    finally:
        is_waiting = False
    missed = expected.difference(found[0]) & {*region.links, *region.lost_at}  # not those that have left on purpose
    if missed and not any(map(is_final, found[0].values())):
        _warn_once(client, missed)
    return found[0]


def _warn_once(client: Client, names: set[str]) -> None:
    """Warn about each node once per statement, which may ask once for each of its rows."""
    statement_us = client.context.statement_timestamp
    warned = client.missed_nodes[1] if client.missed_nodes[0] == statement_us else frozenset()
    client.missed_nodes = statement_us, warned | names
    for name in sorted(names - warned):
        message, detail = f'node "{name}" did not answer', "Its sessions and their locks are left out."
        client.context.notice("01000", message, severity="WARNING", detail=detail)
