"""Copies the audit entries of each host to all others. This needs no quorum, and adds nothing to the control state."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Sequence

from deploy.control import machine
from deploy.control.fleet.links import Links, Unavailable
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.audit_store import PAGE_BYTES, AuditStore, StoredEntry
from journal.channel import Kind

logger = logging.getLogger(__name__)

COPY_SECONDS = 1.0
SPREAD_SECONDS_MAX = 1.0
GATHER_SECONDS_MAX = 5.0
_ENTRIES = Kind[dict[str, int], list[StoredEntry]]("audit entries")
_COPY_FROM = Kind[str, bool]("copy audit entries")


class AuditReplicator:
    """Implements `audit.Replication`. Every `COPY_SECONDS`, it also asks a random host for what this one lacks."""

    def __init__(self, store: AuditStore, links: Links, tasks: Tasks) -> None:
        self._store = store
        self._links = links
        self._tasks = tasks
        links.serve(_ENTRIES, lambda positions: asyncio.to_thread(store.after, positions))
        links.serve(_COPY_FROM, self._copy_from)
        tasks.repeat("copy audit entries", self._copy_from_any, COPY_SECONDS)

    async def spread(self) -> None:
        """Ask two other hosts to copy this one's entries, and wait for the first."""
        calls = [self._links.call(host, _COPY_FROM, self._links.name) for host in self._others()[:2]]
        await self._wait(calls, SPREAD_SECONDS_MAX, asyncio.FIRST_COMPLETED)

    async def gather(self) -> None:
        """Copy the entries of all hosts that answer in time."""
        await self._wait(list(map(self._copy_from, self._others())), GATHER_SECONDS_MAX, asyncio.ALL_COMPLETED)

    async def _copy_from_any(self) -> None:
        for host in self._others()[:1]:
            await _attempt(self._copy_from(host))

    def _others(self) -> list[str]:
        hosts = [host for host in self._links.present if host != self._links.name]
        return sorted(hosts, key=lambda _: machine.random_fraction())

    async def _wait(self, calls: Sequence[Awaitable[bool]], seconds_max: float, until: str) -> None:
        if running := [self._tasks.spawn(_attempt(call)) for call in calls]:
            await asyncio.wait(running, timeout=seconds_max, return_when=until)

    async def _copy_from(self, host: str) -> bool:
        while page := await self._links.call(host, _ENTRIES, await asyncio.to_thread(self._store.positions)):
            await asyncio.to_thread(self._store.merge, page)
            if sum(len(entry.body) for entry in page) < PAGE_BYTES:
                break
        return True


async def _attempt(call: Awaitable[bool]) -> None:
    try:
        await call
    except Unavailable as error:
        logger.info("audit entries will be copied later: %s", error)
