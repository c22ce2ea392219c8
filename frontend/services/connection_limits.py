"""Counts the sessions of the whole region for the CONNECTION LIMIT of a role or a database.

A login that is subject to a limit opens its session, takes a ticket, and asks every other node for the sessions of the
same role or database. Each node lists its established sessions and the undecided logins with an earlier ticket.

Tickets come from a logical clock (Lamport, "Time, Clocks, and the Ordering of Events", 1978): a node that has seen a
ticket issues only later ones. Of two concurrent logins, the later one therefore always counts the earlier one, so the
limit is not exceeded, and the earlier one is not refused because of the later one. No node has a special role, and
nothing has to be released when a node fails.

A node that does not answer within `ANSWER_SECONDS_MAX` is left out, so that its failure cannot lock a role out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

import msgspec

from frontend.access.memberships import LoggedIn
from frontend.services.region import ANSWER_SECONDS_MAX, Region
from journal.channel import Channel, Kind, Reply


class _Request(msgspec.Struct, array_like=True):
    login: LoggedIn
    ticket: int
    with_streams: bool
    node: str


_LOGINS = Kind[_Request, list[LoggedIn]]("logins")


class ConnectionLimits:
    """This node's part in counting the region's sessions.

    Args:
        logins: Returns the role and database of each session of this node, and of each HTTP stream if passed True.
    """

    def __init__(self, region: Region, logins: Callable[[bool], Mapping[object, LoggedIn]]) -> None:
        self._region = region
        self._logins = logins
        self._clock = 0
        self._undecided: dict[object, int] = {}  # tickets by session
        region.serve(_LOGINS, self._answer)

    def count(self, session: object, done: Callable[[list[LoggedIn]], None], *, with_streams: bool) -> None:
        """Call `done` with the logins that precede a session which has just been opened on this node.

        `done` must close the session if it exceeds a limit.
        """
        here = dict(self._logins(with_streams))
        login = here.pop(session)
        self._clock = self._undecided[session] = self._clock + 1

        def answered(replies: dict[str, list[LoggedIn]]) -> None:
            try:
                done([*here.values(), *[other for others in replies.values() for other in others]])
            finally:  # A closed session ends in the next iteration, and must not count as established until then.
                asyncio.get_running_loop().call_soon(self._undecided.pop, session)

        request = _Request(login, self._clock, with_streams, self._region.name)
        self._region.ask_all(_LOGINS, request, answered, seconds_max=ANSWER_SECONDS_MAX)

    def _answer(self, link: Channel, request: _Request, reply: Reply) -> None:
        self._clock = max(self._clock, request.ticket)
        role, database = request.login
        reply(
            [
                login
                for session, login in self._logins(request.with_streams).items()
                if (login.role == role or login.database == database)
                and (self._undecided.get(session, 0), self._region.name) < (request.ticket, request.node)
            ]
        )
