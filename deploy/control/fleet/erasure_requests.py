"""Passes the requests of `boreal data history erase` to a member of the cluster, on whichever host has one."""

from __future__ import annotations

from deploy.control import machine
from deploy.control.fleet.commands import ERASE_HISTORY, ERASURE_STATUS
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.service.clusters import DATA_NAME
from deploy.server.admin.api import ErasureOrder, ErasureStatus, send_erasure_request
from journal.channel import Kind

THREADS_MAX = 2
_TO_MEMBER = Kind[tuple[str, ErasureOrder], ErasureStatus]("erasure of a member")


class ErasureRequests:
    """Registers the handlers. The members carry out an erasure among themselves, so any full one may be asked."""

    def __init__(self, context: HostContext) -> None:
        self._state = context.state
        self._links = context.links
        self._store = context.store
        self._supervisor = context.supervisor
        self._threads = machine.thread_pool(THREADS_MAX)  # A silent node must not block the threads that save.
        context.links.serve(ERASE_HISTORY, self._route)
        context.links.serve(ERASURE_STATUS, lambda identifier: self._route((identifier, ErasureOrder())))
        context.links.serve(_TO_MEMBER, self._send)

    async def _route(self, request: tuple[str, ErasureOrder]) -> ErasureStatus:
        identifier, order = request
        cluster = self._state.clusters.get(identifier)
        if cluster is None or (placement := self._state.placements.get(cluster.placement)) is None:
            raise Unavailable(f"cluster {identifier} does not exist, or has no nodes")

        for node in placement.voters:
            if node.slot.role == "full" and self._links.can_run(node.host, placement):
                return await self._links.call(node.host, _TO_MEMBER, (node.identifier, order))
        raise Unavailable(f"no full member of cluster {identifier} is available")

    async def _send(self, request: tuple[str, ErasureOrder]) -> ErasureStatus:
        identifier, order = request
        async with self._supervisor.awake(identifier):
            data = self._store.directory(identifier) / DATA_NAME
            try:
                return await machine.in_thread(self._threads, send_erasure_request, data, order)
            except (ValueError, RecursionError) as error:  # A tenant may have taken over the process.
                raise Unavailable(f"the reply of cluster {identifier} is invalid or too large") from error
