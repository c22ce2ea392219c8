"""Compares this host's sleeping members with their peers, because a host may have returned from an old disk image.

    a host connects ─▶ fetch its members' `history` notes ─▶ wake each local member that lacks something ─▶ ready

Members that run compare by themselves (`journal.runtime.histories`).
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import msgspec

from deploy.control import machine
from deploy.control.fleet.context import HostContext
from deploy.control.fleet.state import Node, Placement
from deploy.control.service.clusters import DATA_NAME, SYSTEM, Cluster
from deploy.control.service.node_condition import NodeCondition
from deploy.control.service.wake_file import HISTORY_NAME, HistoryNote, read_history
from deploy.server.admin.api import ControlError, fetch_node_state
from journal.channel import Kind
from journal.settings import AppliedBy

logger = logging.getLogger(__name__)

CHECK_SECONDS = 0.5
APPLY_SECONDS_MAX = 3.0
WAKING_MAX = 4
PAUSE_SECONDS = 2.0
"""The pause between two looks at a member that has not caught up."""
_PAGE_COUNT = 1000
_NOTES = Kind[list[str], list[HistoryNote | None]]("history notes")


async def is_ready(directory: Path) -> bool:
    """Check whether the node of the record in `directory` runs, has a quorum and has caught up."""
    try:
        picture = await asyncio.to_thread(fetch_node_state, directory / DATA_NAME)
        return bool(msgspec.json.decode(picture)["status"]["ready"])
    except ControlError, LookupError, RecursionError, TypeError, ValueError:  # the answer may be forged
        return False


class Comparison:
    """Finds and wakes the members on this host that are behind."""

    def __init__(self, context: HostContext) -> None:
        self._state = context.state
        self._links = context.links
        self._tasks = context.tasks
        self._store = context.store
        self._supervisor = context.supervisor
        self._compared: dict[str, set[Node]] = {}  # by connected host, its members
        self._versions: dict[str, int] = {}  # by connected host, this host's version when it had compared all
        self._behind: dict[str, dict[Node, HistoryNote]] = {}  # by local identifier, the peers that have more
        self._waking: set[str] = set()
        self._tried_at: dict[str, float] = {}
        context.links.serve(_NOTES, self._notes)
        context.links.on_change.append(self._forget_absent)
        context.tasks.repeat(
            "compare this host's members with their peers",
            self.compare,
            CHECK_SECONDS,
            rests_if=lambda: context.state.is_alone,
        )
        self._wake_soon = context.tasks.repeat(
            "wake the members that are behind", self._wake, CHECK_SECONDS, rests_if=lambda: context.state.is_alone
        )

    def start(self) -> None:
        """Start looking for members whose files were replaced while the service was stopped."""
        self._tasks.spawn(self._find_replaced())

    async def is_current(self) -> bool:
        """Check whether each member has its files, and all that its connected peers have. Raises Unavailable."""
        present, name = self._links.present, self._links.name
        newest = max(each.version for each in present.values())  # an old image may lack whole clusters
        if not await self._links.wait_until(lambda: present[name].applied_version >= newest, APPLY_SECONDS_MAX):
            return False
        await self._find_replaced()
        await self.compare()
        return not self._behind

    async def compare(self) -> None:
        """Compare with the members on connected hosts, once for each connection. Raises Unavailable."""
        links = self._links
        version = links.present[links.name].applied_version
        hosts = [name for name in links.present if name != links.name and self._versions.get(name) != version]
        await asyncio.gather(*[self._compare_with(name, version) for name in hosts if links.is_up(name)])

    async def _compare_with(self, host: str, version: int) -> None:
        """Compare the notes of the members that share a journal with a host, as of this version of the records."""
        compared = self._compared.setdefault(host, set())
        shared = [
            (own, peer)
            for each in self._state.placements.values()
            if (own := _member_on(each, self._links.name)) and (peer := _member_on(each, host))
            if self._store.get(own.identifier) is not None
        ]

        # A peer is compared once for each connection. From then on, the holds wake both members together.
        compared.intersection_update(peer for _, peer in shared)
        pairs = [(own, peer) for own, peer in shared if peer not in compared]

        for start in range(0, len(pairs), _PAGE_COUNT):
            page = pairs[start : start + _PAGE_COUNT]
            their_notes = await self._links.call(host, _NOTES, [peer.identifier for _, peer in page])
            own_notes = await self._notes([own.identifier for own, _ in page])
            for (own, peer), ours, theirs in zip(page, own_notes, their_notes, strict=True):
                if theirs and _may_lack(ours, theirs):
                    self._behind.setdefault(own.identifier, {})[peer] = theirs
                compared.add(peer)

        # If the connection has ended meanwhile, the host may have returned from another disk image.
        if self._compared.get(host) is compared:
            self._versions[host] = version

    def _forget_absent(self) -> None:
        for name in self._compared.keys() - self._links.present.keys():
            del self._compared[name]
            self._versions.pop(name, None)

    async def _notes(self, identifiers: list[str]) -> list[HistoryNote | None]:
        return await asyncio.to_thread(lambda: [read_history(self._store.directory(each)) for each in identifiers])

    async def _find_replaced(self) -> None:
        """Find the sleeping members whose notes may not describe their files."""
        asleep = [each for each in self._store.all() if not self._supervisor.is_awake(each.identifier)]
        for record in await asyncio.to_thread(lambda: list(filter(self._is_replaced, asleep))):
            if self._can_run(record.identifier) and not self._supervisor.is_awake(record.identifier):
                self._behind.setdefault(record.identifier, {})

    def _is_replaced(self, record: Cluster) -> bool:
        """Check whether a member's data directory is missing, or was put in place after its note was written."""
        directory = self._store.directory(record.identifier)
        note, data = directory / HISTORY_NAME, directory / DATA_NAME
        try:
            if record.kms_key:  # the names of its files are encrypted
                return note.exists() and not any(data.iterdir())
            return note.stat().st_mtime_ns < (data / "journal" / "identity").stat().st_ctime_ns
        except OSError:
            return note.exists()

    def _can_run(self, identifier: str) -> bool:
        """Check whether waking a member can help. The status reports the others in its own ways."""
        record, supervisor = self._store.get(identifier), self._supervisor
        if record is None or not record.takes_clients or record.placement not in self._state.placements:
            return False
        is_locked = any(each.condition(record.placement).is_locked for each in self._links.present.values())
        return not supervisor.condition(identifier).is_failing and not is_locked

    def applied_by(self, record: Cluster) -> AppliedBy:
        """Return what a member that starts must not vote against, even if other old copies are the first to connect."""
        # The history of an unfit peer has been rejected, and must not bind a vote.
        notes = {
            peer.name: note
            for peer, note in self._behind.get(record.identifier, {}).items()
            if not any(
                each.condition(record.placement, peer.number) is NodeCondition.UNFIT
                for each in self._links.present.values()
            )
        }
        if record.membership is not None and (own := read_history(self._store.directory(record.identifier))):
            notes[record.membership.own.name] = own
        return tuple([(name, note.applied) for name, note in notes.items()])

    async def _wake(self) -> None:
        """Start catching up the members that are behind, a few at a time, and those tried longest ago first."""
        now = machine.monotonic()
        self._behind = {name: peers for name, peers in self._behind.items() if self._can_run(name)}
        self._tried_at = {name: self._tried_at.get(name, -PAUSE_SECONDS) for name in self._behind}
        due = [name for name, at in self._tried_at.items() if now - at >= PAUSE_SECONDS and name not in self._waking]

        assert len(self._waking) <= WAKING_MAX
        for identifier in sorted(due, key=self._tried_at.__getitem__)[: WAKING_MAX - len(self._waking)]:
            self._waking.add(identifier)
            self._tasks.spawn(self._catch_up(identifier))

    async def _catch_up(self, identifier: str) -> None:
        try:
            async with self._supervisor.awake(identifier):
                if await is_ready(self._store.directory(identifier)):
                    self._behind.pop(identifier, None)
                    logger.info("cluster %s: the member on this host has caught up", identifier)
        finally:
            self._tried_at[identifier] = machine.monotonic()
            self._waking.remove(identifier)
            self._wake_soon()


def _may_lack(ours: HistoryNote | None, theirs: HistoryNote) -> bool:
    """Check whether a peer has more than this host's member, or something else. If it has less, its host wakes it."""
    return ours is None or (ours.end != theirs.end and ours.end.position <= theirs.end.position)


def _member_on(placement: Placement, host: str) -> Node | None:
    """Return a host's member of a cluster that can sleep."""
    members = (node for node in placement.nodes if node.host == host and node.state == "member")
    return next(members, None) if placement.key != SYSTEM else None
