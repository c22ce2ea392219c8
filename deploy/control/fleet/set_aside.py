"""The files of removed members, which a host erases only when their cluster is known to have all their commits.

They also stay until the cluster has all its voters again, because until then they may be its second copy of the tables.

member removed ─▶ clusters/set-aside/ ─▶ a current member looks for its last hash ─▶ found: erased
                                                                                  ├▶ not found: a problem
                                                                                  └▶ unknown: a warning
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

from deploy.control.fleet.context import HostContext
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.state import Placement
from deploy.control.service.clusters import DATA_NAME
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.wake_file import DIFFERS_NAME, read_history, read_wake_time, write_note
from deploy.server.admin.api import Containment, fetch_containment
from journal.channel import Kind
from journal.errors import HistoryDiffers
from journal.event import ChainEnd

logger = logging.getLogger(__name__)

CHECK_SECONDS = 1.0
_CONTAINS = Kind[tuple[str, ChainEnd], Containment]("contains")


class SetAside:
    """Decides on the directories that `ClusterStore.set_aside` has made."""

    def __init__(self, context: HostContext) -> None:
        self._state = context.state
        self._links = context.links
        self._store = context.store
        self._supervisor = context.supervisor
        self._unknown: set[Path] = set()
        self._contained: set[Path] = set()
        context.links.serve(_CONTAINS, self._serve_contains)
        context.tasks.repeat("check the files of removed members", self._check, CHECK_SECONDS)

    def differing(self) -> list[Path]:
        """Return the directories, set aside or not yet, that have commits which their clusters lack."""
        unfit = self._supervisor.nodes_where(lambda it: it is NodeCondition.UNFIT)
        directories = [*self._store.all_set_aside(), *map(self._store.directory, unfit)]
        return sorted(each for each in directories if (each / DIFFERS_NAME).exists())

    def unknown(self) -> list[Path]:
        """Return the directories that cannot be compared: the member crashed, or its last event is not retained."""
        return sorted(self._unknown)

    async def _check(self) -> None:
        """Compare each new directory with its cluster, and erase those that are no longer needed."""
        found, failure = self._store.all_set_aside(), None
        self._unknown &= found.keys()
        self._contained &= found.keys()

        # A cluster without a quorum must not keep the others' directories waiting, so its error is raised last.
        for directory, key in found.items():
            if (directory / DIFFERS_NAME).exists():
                continue  # even if the cluster is deleted, which may be a step in replacing it with this copy

            placement = self._state.placements.get(key)
            assert directory not in self._unknown & self._contained
            is_replaced = placement is not None and len(placement.voters) >= len(placement.slots)
            if key in self._state.deleted or (directory in self._contained and is_replaced):
                await self._store.erase_set_aside(directory)
            elif directory not in self._unknown | self._contained:
                try:
                    await self._decide(directory, placement)
                except Unavailable as error:
                    failure = error
        if failure is not None:
            raise failure

    async def _decide(self, directory: Path, placement: Placement | None) -> None:
        """Find out whether a cluster has the last event of a directory. Raise Unavailable if no member answers."""
        # The wake time is 0 unless the member has stopped cleanly. Its note may then be older than its files.
        note = read_history(directory) if read_wake_time(directory) != 0 else None
        is_contained = await self._ask(placement, note.end) if note and placement else None
        if is_contained:
            self._contained.add(directory)
        elif is_contained is None:
            self._unknown.add(directory)
        else:
            # The verdict is stored, because the cluster may later drop the events that prove it.
            await asyncio.to_thread(write_note, directory, DIFFERS_NAME, "")
            logger.error("%s has commits that its cluster lacks. %s", directory, HistoryDiffers.next_step)

    async def _ask(self, placement: Placement, end: ChainEnd) -> bool | None:
        """Return whether a cluster has an event, or None if no member retains that position. Raises Unavailable."""
        has_answer = False
        for node in placement.nodes:  # the oldest member tends to retain the most
            if node.state == "member" and self._links.can_run(node.host, placement):
                with contextlib.suppress(Unavailable):
                    answer = await self._links.call(node.host, _CONTAINS, (node.identifier, end))
                    if answer.is_contained is not None:
                        return answer.is_contained
                    has_answer = True
        if not has_answer:
            raise Unavailable(f"no member of cluster {placement.key} has a quorum")
        return None

    async def _serve_contains(self, request: tuple[str, ChainEnd]) -> Containment:
        identifier, end = request
        async with self._supervisor.awake(identifier):
            return await asyncio.to_thread(fetch_containment, self._store.directory(identifier) / DATA_NAME, end)
