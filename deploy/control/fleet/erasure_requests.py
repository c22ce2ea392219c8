"""Passes the requests of `boreal data history erase` to a member of the cluster, on whichever host has one."""

from __future__ import annotations

import asyncio
from functools import partial

from deploy.control import machine
from deploy.control.fleet.commands import CHECK_ERASED, ERASE_HISTORY, ERASURE_STATUS, EXPIRE_ERASED, BackupCheck
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.state import Node
from deploy.control.fleet.tasks import EXPECTED
from deploy.control.service.backups import BackupScope, expire_erased_backup
from deploy.control.service.clusters import DATA_NAME, Cluster
from deploy.server.admin.api import ErasureOrder, ErasureStatus, send_erasure_request
from deploy.server.backup.encryption import EncryptingTarget
from deploy.server.backup.prune import predates_erasure
from deploy.server.backup.target import open_target
from journal.channel import Kind

THREADS_MAX = 2
REPLY_SECONDS_MAX = 20.0
"""How long a request waits for the backup target. One that has been forwarded ends after `CALL_SECONDS_MAX`."""
_TO_MEMBER = Kind[tuple[str, ErasureOrder], ErasureStatus]("erasure of a member")
_CHECK_HERE = Kind[str, bool]("check the backup of a member")
_EXPIRE_HERE = Kind[str, bool]("expire the backup of a member")


class ErasureRequests:
    """Registers the handlers. The members carry out an erasure among themselves, so any full one may be asked."""

    def __init__(self, context: HostContext, backups: BackupScope) -> None:
        self._settings = context.settings
        self._tasks = context.tasks
        self._backups = backups
        self._state = context.state
        self._links = context.links
        self._store = context.store
        self._supervisor = context.supervisor
        self._threads = machine.thread_pool(THREADS_MAX)  # A silent node must not block the threads that save.
        self._expiries: dict[str, asyncio.Future[str]] = {}  # by member; the result is the error, or ""
        context.links.serve(ERASE_HISTORY, self._route)
        context.links.serve(ERASURE_STATUS, lambda identifier: self._route((identifier, ErasureOrder())))
        context.links.serve(_TO_MEMBER, self._send)
        context.links.serve(CHECK_ERASED, partial(self._route_to_backup, _CHECK_HERE))
        context.links.serve(EXPIRE_ERASED, partial(self._route_to_backup, _EXPIRE_HERE))
        context.links.serve(_CHECK_HERE, self._check)
        context.links.serve(_EXPIRE_HERE, self._expire)

    def _members(self, identifier: str) -> list[Node]:
        """Return the full members of a cluster that can run. Raise Unavailable if there are none."""
        cluster = self._state.clusters.get(identifier)
        if cluster is None or (placement := self._state.placements.get(cluster.placement)) is None:
            raise Unavailable(f"cluster {identifier} does not exist, or has no nodes")
        full = [node for node in placement.voters if node.slot.role == "full"]
        if not (members := [node for node in full if self._links.can_run(node.host, placement)]):
            raise Unavailable(f"no full member of cluster {identifier} is available")
        return members

    async def _route(self, request: tuple[str, ErasureOrder]) -> ErasureStatus:
        identifier, order = request
        node = self._members(identifier)[0]
        return await self._links.call(node.host, _TO_MEMBER, (node.identifier, order))

    async def _route_to_backup(self, kind: Kind[str, bool], check: BackupCheck) -> bool:
        """Send a request to a member whose host backs it up to an address. A tenant's process may have named that."""
        members = self._members(check.identifier)
        placement = self._state.placements[self._state.clusters[check.identifier].placement]
        folder = placement.key if placement.is_single else f"fleet/{placement.journal}"
        for node in members:
            if (target := self._state.hosts[node.host].backup_target) and check.address == f"{target}/{folder}":
                return await self._links.call(node.host, kind, node.identifier)
        raise Unavailable(f"no available host backs cluster {check.identifier} up to {check.address}")

    async def _send(self, request: tuple[str, ErasureOrder]) -> ErasureStatus:
        identifier, order = request
        async with self._supervisor.awake(identifier):
            data = self._store.directory(identifier) / DATA_NAME
            try:
                return await machine.in_thread(self._threads, send_erasure_request, data, order)
            except (ValueError, RecursionError) as error:  # A tenant may have taken over the process.
                raise Unavailable(f"the reply of cluster {identifier} is invalid or too large") from error

    def _record(self, identifier: str) -> Cluster:
        if (record := self._store.get(identifier)) is None:
            raise Unavailable(f"host {self._links.name} has no member of cluster {identifier}")
        return record

    async def _check(self, identifier: str) -> bool:
        address = self._settings.archive_of(self._record(identifier).backup_folder)
        status = await self._send((identifier, ErasureOrder()))

        def check() -> bool:
            return predates_erasure(EncryptingTarget(open_target(address)), status.journal_begins, status.finished_us)

        try:
            return await asyncio.wait_for(machine.in_thread(self._threads, check), REPLY_SECONDS_MAX)
        except TimeoutError:
            raise Unavailable(f"{self._settings.backup_address} has not answered") from None

    async def _expire(self, identifier: str) -> bool:
        """Start to expire a member's backup, unless that is in progress. Return whether it has finished."""
        record = self._record(identifier)

        # A success that no request has collected may be of an earlier erasure. The repetition then has little to do.
        if (expiry := self._expiries.get(identifier)) is None or (expiry.done() and not expiry.result()):
            expiry = self._expiries[identifier] = asyncio.get_running_loop().create_future()
            self._tasks.spawn(self._run_expiry(record, expiry))
        await asyncio.wait([expiry], timeout=REPLY_SECONDS_MAX)
        if not expiry.done():
            return False
        self._expiries.pop(identifier, None)
        if error := expiry.result():
            raise Unavailable(f"could not expire the backup: {error}")
        return True

    async def _run_expiry(self, record: Cluster, result: asyncio.Future[str]) -> None:
        outcome = "the host's log says why"
        try:
            await self._backups.require_target(self._backups.group(record.journal_key))
            await expire_erased_backup(self._store, record, self._settings.archive_of(record.backup_folder))
            outcome = ""
        except EXPECTED as error:
            outcome = str(error) or repr(error)
        finally:
            result.set_result(outcome)
