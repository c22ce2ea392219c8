"""Damage to the files of a simulated disk, the scrub that finds it, and the fault `damage_disk`."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from typing import TYPE_CHECKING, Any

from journal.log.checkpoint import load_checkpoint
from journal.log.raft_log import segment_path
from journal.runtime.replica import Replica
from tests.journal.simulated import SECTOR_BYTES, Loss, SimulatedDisk
from tests.simulation.cluster import Cluster, SimulatedNode

if TYPE_CHECKING:
    from tests.simulation.nemesis import Nemesis

KINDS = ("flip", "truncate", "zero", "remove", "outdate", "unreadable")
_SCRUB_PAUSE_SECONDS = 0.7


def used_bytes(disk: SimulatedDisk, path: str) -> int:
    """Return the size of a file without its preallocated end."""
    return len(disk.content(path).rstrip(b"\0"))


def damage(disk: SimulatedDisk, path: str, kind: str, offset: int, older: bytes = b"") -> None:
    """Damage a file at an offset. With the kind "outdate", it gets the content `older`."""
    content, sector = disk.content(path), offset - offset % SECTOR_BYTES
    match kind:
        case "flip":
            disk.flip(path, offset, offset % 8)
        case "truncate":
            disk.overwrite(path, content[:offset])
        case "zero":
            disk.overwrite(
                path, (content[:sector] + bytes(SECTOR_BYTES) + content[sector + SECTOR_BYTES :])[: len(content)]
            )
        case "remove":
            disk.overwrite(path, None)
        case "outdate":
            disk.overwrite(path, older)
        case _:
            assert kind == "unreadable"
            disk.break_sector(path, offset)


async def scrub(replica: Replica) -> list[str]:
    """Run one scrub of the journal on the replica's own event loop, and return the damage that remains."""

    def on_loop(work: Coroutine[Any, Any, Any]) -> Generator[None, None, Any]:
        task = replica.lifetime.loop.create_task(work)
        while not task.done():
            yield
        return task.result()

    steps = replica.repair.scrub(on_loop)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return [*end.value, *replica.repair.problems]
        await asyncio.sleep(0.002)


def damage_disk(nemesis: Nemesis, cluster: Cluster) -> bool:
    """Damage a file of a member, which may be running, and scrub that member until it is sound.

    Only one member is damaged at a time, so that every committed record keeps a sound copy.
    """
    node, chance = nemesis.victim(cluster.members), nemesis.chance
    if any(each.is_damaged for each in cluster.nodes) or len(cluster.members) < 3:
        return False
    if chance.random() < 0.7:
        node.crash(chance.choice(list(Loss)))

    directory, disk = cluster.settings.directory, node.disk
    checkpoint = load_checkpoint(disk, directory)
    paths = [path for path in disk.paths() if used_bytes(disk, path) and not path.endswith((".tmp", ".making"))]
    if not checkpoint.files or not paths:
        node.start_unless_up()
        return False
    path, kind = chance.choice(paths + [each for each in paths if each.endswith(".log")] * 3), chance.choice(KINDS)
    end = used_bytes(disk, path)

    # Nothing can show that the records after the checkpoint are missing, unless a record before it is too.
    point = checkpoint.point
    if "/raft-" in path and path >= segment_path(f"{directory}/raft", point.sequence):
        if path > segment_path(f"{directory}/raft", point.sequence) or point.offset <= SECTOR_BYTES:
            kind = "unreadable"
        elif kind != "unreadable":
            end = point.offset - SECTOR_BYTES
    offset = chance.randrange(end)
    older = disk.content(path)[:offset].ljust(len(disk.content(path)), b"\0")

    cluster.trace(node.name, f"{path} is damaged: {kind} at {offset}")
    damage(disk, path, kind, offset, older)
    node.is_damaged = True
    cluster.loop.create_task(_scrub_until_sound(node), context=cluster.context)
    node.start_unless_up()
    return True


async def _scrub_until_sound(node: SimulatedNode) -> None:
    while node.is_damaged:
        await asyncio.sleep(_SCRUB_PAUSE_SECONDS)
        process, replica = node.process, node.replica
        if not node.up or process is None or replica is None:
            continue
        scrubbing = node.call(node.cluster.loop.create_task, scrub(replica))
        while process.alive and not scrubbing.done():  # noqa: ASYNC110 - the task of a dead process never ends
            await asyncio.sleep(0.02)
        if process.alive and not scrubbing.result():
            node.is_damaged = replica.log.loss is not None or replica.applier.is_suspended
    node.cluster.count("damage repaired")
