"""Requests from a running statement to the other SQL nodes (`frontend.services.region`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Set
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from frontend.services.region import ANSWER_SECONDS_MAX
from frontend.transaction.region_waits import REQUEST, timed_as
from journal.channel import Body, Channel, Kind, Reply, Result, encode

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.client import Client

REUSE_SECONDS = 1.0
"""How long a statement reuses the replies of other nodes, so that a nested loop does not ask once for each row."""

BACKLOG_BYTES_MAX = 8 << 20
"""A node sends no report on a link that has this much unsent. The locks share the link, which must not overflow."""

REPORT_BYTES_MAX = 32 << 20
"""A node sends no larger report. With the backlog, it stays below the sizes at which a link closes."""

SESSIONS_LEFT_OUT = "Its sessions and their locks are left out."

_LINK_POLL_SECONDS = 0.01


def all_nodes(client: Client) -> set[str]:
    """Return the names of the other nodes that may have sessions, in any region, whether or not they have a link."""
    backend, region = client.services.backend, client.services.region
    possible = {*region.expected_names(), *region.lost_at, *backend.possible_sql_members()}
    return possible - {region.name, "", *region.left_at}


def serve_report[Body, Result](services: Services, kind: Kind[Body, Result], report: Callable[[Body], Result]) -> None:
    """Answer one kind of request of `ClusterReports` with the result of `report`."""

    def answer(link: Channel, body: Body, reply: Reply) -> None:
        encoded = encode(report(body) if link.unsent_bytes < BACKLOG_BYTES_MAX else None)
        reply(msgspec.Raw(encoded) if len(encoded) <= REPORT_BYTES_MAX else None)

    services.region.serve(kind, answer)


@dataclass(slots=True)
class _Request:
    """One request to all nodes. `replies` are by node name, and None until all have arrived or the time is up."""

    expected: set[str]
    replies: dict[str, Any] | None = None
    is_awaited: bool = False
    expiry: asyncio.TimerHandle | None = None


@dataclass(slots=True)
class ClusterReports:
    """What the other nodes of all regions have reported to a session's current statement.

    A statement waits once for each kind of report, and only once for a node that is silent. Like `ask_region`, the
    methods must be called in the node's main process.
    """

    _client: Client
    _statement_us: int = 0
    _requests: dict[tuple[str, Hashable], _Request] = field(default_factory=dict)
    _silent: set[str] = field(default_factory=set)

    def prefetch[Body: Hashable](self, kind: Kind[Body, Any], body: Body) -> None:
        """Send a request that the statement may need later, so that it shares the round trip of the next one."""
        self._request(kind, body)

    def replies[Body: Hashable, Result](
        self, kind: Kind[Body, Result], body: Body, detail: str = SESSIONS_LEFT_OUT
    ) -> dict[str, Result]:
        """Return the replies to a request by node name. The caller must not change them.

        Args:
            detail: That of the warning about each node that has not replied.

        Raises:
            SqlError: The statement was canceled or timed out.
        """
        client, request = self._client, self._request(kind, body)
        if request.replies is None:
            request.is_awaited = True
            try:
                with timed_as(REQUEST, client.meter.region_waits if client.services.region.distant_links else None):
                    while request.replies is None:
                        client.tasks.wait_for_wake(1.0)
            finally:
                request.is_awaited = False

        missed = request.expected - request.replies.keys() - client.services.region.left_at.keys()
        if missed:
            warn_about(client, missed, detail)
        return request.replies

    def forget(self) -> None:
        """Discard the replies, because the statement has changed what the nodes would report."""
        for request in self._requests.values():
            if request.expiry is not None:
                request.expiry.cancel()
        self._requests.clear()

    def _request[Body: Hashable](self, kind: Kind[Body, Any], body: Body) -> _Request:
        client, key = self._client, (kind.name, body)
        if self._statement_us != client.context.statement_timestamp:
            self.forget()
            self._statement_us, self._silent = client.context.statement_timestamp, set()
            self._await_links()
        if (request := self._requests.get(key)) is not None:
            return request

        request = _Request(all_nodes(client))
        if not request.expected:
            request.replies = {}
            return request
        self._requests[key] = request
        done = partial(self._note_replies, key, request, client.connection.loop.time())
        client.services.region.ask_all(
            kind, body, done, seconds_max=ANSWER_SECONDS_MAX, among=request.expected - self._silent
        )
        return request

    def _await_links(self) -> None:
        """Wait for the links that are being made, as after a cluster has woken. Those nodes are probably alive."""
        client = self._client
        deadline = client.connection.loop.time() + ANSWER_SECONDS_MAX
        while client.services.region.sought and client.connection.loop.time() < deadline:
            client.tasks.wait_for_wake(_LINK_POLL_SECONDS)

    def _note_replies(self, key: tuple[str, Hashable], request: _Request, sent: float, replies: dict[str, Any]) -> None:
        request.replies, loop = replies, self._client.connection.loop
        if self._requests.get(key) is request:
            request.expiry = loop.call_later(REUSE_SECONDS, self._requests.pop, key)
            if loop.time() - sent > ANSWER_SECONDS_MAX * 0.9:  # A timer may fire slightly early.
                self._silent |= request.expected - replies.keys()
        if request.is_awaited:
            self._client.tasks.wake()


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
    expected = {*region.links, *region.lost_at} if among is None else among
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
    if (missed := expected - found[0].keys()) and not any(map(is_final, found[0].values())):
        warn_about(client, missed & all_nodes(client), SESSIONS_LEFT_OUT)  # not those that have left on purpose
    return found[0]


def warn_about(client: Client, names: Set[str], detail: str, problem: str = "did not answer") -> None:
    """Warn about each of these nodes once per statement, which may ask once for each of its rows."""
    statement_us = client.context.statement_timestamp
    warned = client.missed_nodes[1] if client.missed_nodes[0] == statement_us else frozenset()
    client.missed_nodes = statement_us, warned | names
    for name in sorted(names - warned):
        client.context.notice("01000", f'node "{name}" {problem}', severity="WARNING", detail=detail)
