"""How a node of the service gets the connections of its peers, and waits for them when its demand starts or ends."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl

from deploy.control import machine
from deploy.server.node.client import Client
from deploy.server.node.journal_part import CLUSTER_STATUS, JournalPart
from deploy.server.node.member import Member
from journal.callbacks import result_of
from journal.configuration import Peer
from journal.environment import ConnectionHandler, Network
from journal.raft.listener import PENDING_CONNECTIONS_MAX, PeerListener
from journal.runtime.host import with_keepalive
from journal.runtime.report import ClusterStatus

logger = logging.getLogger(__name__)

LEADER_SECONDS_MAX = 3.0
STALLED_SECONDS_MAX = 600.0
"""How long to wait for a connected member whose log does not grow. It may be receiving a base snapshot."""
_POLL_SECONDS = (0.02, 1.0)


class HostedNetwork:
    """A network that opens no port. The service accepts the connections, and `outgoing` opens the node's own."""

    def __init__(self, outgoing: Network) -> None:
        self._outgoing = outgoing
        self._listener: PeerListener | None = None
        self._early: list[machine.Socket] = []

    async def listen(
        self, handler: ConnectionHandler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> PeerListener:
        """Call `handler` for each connection that has been or will be adopted."""
        self._listener = PeerListener(with_keepalive(handler), [], tls)
        while self._early:
            self.adopt(self._early.pop(0))
        return self._listener

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection or raise OSError."""
        return await self._outgoing.connect(host, port, tls)

    def adopt(self, connected: machine.Socket) -> None:
        """Take over an accepted socket from which nothing has been read."""
        if self._listener is None:
            self._early.append(connected)
            if len(self._early) > PENDING_CONNECTIONS_MAX:
                self._early.pop(0).close()
            return
        try:
            connected.setblocking(False)
            self._listener.adopt(connected, connected.getpeername()[0])
        except OSError as error:
            logger.info("a peer left before it could be served: %s", error)
            connected.close()


async def wait_for_quorum(journal: Member | Client) -> None:
    """Wait for at most `join_seconds` until a node that has just asked for holds can serve strong reads."""
    consensus = journal.config.consensus
    barrier = journal.replica.reads.barrier if isinstance(journal, Member) else journal.client.barrier
    # Members that were told to stop before the holds arrived must not be taken for the quorum.
    await asyncio.sleep(consensus.heartbeat_ms / 1000)
    with contextlib.suppress(TimeoutError):  # the client gets the usual error of a member without a quorum
        async with asyncio.timeout(consensus.join_seconds):
            while await result_of(barrier) is not None:  # noqa: ASYNC110 - each probe waits itself
                await asyncio.sleep(_POLL_SECONDS[0])


async def wait_for_members(journal: JournalPart) -> bool:
    """Wait while reachable members catch up. Return whether all members are known to have every earlier commit."""
    target = least_missing = 0
    pause, longest = _POLL_SECONDS
    answered_at = progress_at = machine.monotonic()
    while machine.monotonic() < min(answered_at + LEADER_SECONDS_MAX, progress_at + STALLED_SECONDS_MAX):
        if (report := await _fetch_leader_report(journal)) is not None:
            target, answered_at = target or report.last_index, machine.monotonic()
            newer_count = report.last_index - target  # clients of other nodes may still be writing
            lagging = [each for each in report.members if (each.entries_behind or 0) > max(newer_count, 0)]
            able = [each for each in lagging if each.connected and not each.is_disk_full]
            if not able:
                return not lagging
            missing = sum((each.entries_behind or 0) - newer_count for each in able)
            if not least_missing or missing < least_missing:
                least_missing, progress_at = missing, answered_at
        await asyncio.sleep(pause)
        pause = min(2 * pause, longest)
    return False


async def _fetch_leader_report(journal: JournalPart) -> ClusterStatus | None:
    """Return the state of the members as the leader sees it, or None if no leader answers."""
    report = journal.replica.report() if isinstance(journal, Member) else await journal.fetch_cluster()
    if report is None or report.leader == journal.name:
        return report
    if (leader := next((each for each in report.members if each.name == report.leader), None)) is None:
        return None
    journal.endpoint = journal.endpoint or journal.context.open_endpoint()  # a witness has needed none so far
    try:
        async with asyncio.timeout(LEADER_SECONDS_MAX):
            with contextlib.closing(
                await journal.endpoint.connect(Peer(leader.name, leader.host, leader.port))
            ) as link:
                report = await link.call(CLUSTER_STATUS, 0)
    except OSError as error:
        logger.info("could not ask %s which members lag: %s", leader.name, error)
        return None
    return report if report.leader == leader.name else None
