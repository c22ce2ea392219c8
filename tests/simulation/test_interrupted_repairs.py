"""A repair of the journal is safe where it meets crashes, large transactions, catch-up and failing disks.

Method: as in tests/simulation/test_disk_damage.py, whose clusters these tests use.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
from random import Random

import pytest

from journal.event import Outcome
from journal.log.raft_log import load_loss
from journal.runtime import survivor
from tests.journal.simulated import Loss, SimulatedDisk
from tests.simulation.cluster import Cluster, SimulatedNode
from tests.simulation.damage import damage, scrub, used_bytes
from tests.simulation.loop import SimulatedLoop
from tests.simulation.test_disk_damage import (
    WITNESS,
    Damage,
    agree,
    commit,
    damaged_disks,
    flip_entry,
    hashes_of,
    new_cluster,
    on,
    path_of,
    replica_of,
    simulate,
    started,
    stopped_cluster,
)
from tests.tiers import share

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


def is_applying(node: SimulatedNode) -> bool:
    return node.up and not replica_of(node).applier.is_suspended


async def require_history(cluster: Cluster, hashes: list[bytes]) -> None:
    """Require that the cluster commits, and that all members that run have these events."""
    assert await commit(cluster, 1000) is Outcome.COMMITTED
    await agree(cluster)
    for node in cluster.members:
        assert await on(node, scrub(replica_of(node))) == []
        assert hashes_of(replica_of(node).events)[: len(hashes)] == hashes


@pytest.mark.parametrize("third", ["lagging", "damaged"])
@pytest.mark.parametrize("rows_count", [1, 50], ids=["small", "large"])
@pytest.mark.parametrize("places", [(2, 5, 7), (5, 2, 1), (1, 6, 3)], ids=str)
def test_killed_members_have_lost_different_entries_that_they_had_applied(
    places: tuple[int, ...], rows_count: int, third: str
) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 3, problems := list[str]())
        if third == "lagging":
            cluster.nodes[WITNESS].crash(Loss.NOTHING)
        for number in range(1, 9):
            assert await commit(cluster, number, rows_count=rows_count) is Outcome.COMMITTED
        await asyncio.sleep(0.1)
        replica = replica_of(cluster.nodes[0])
        hashes, last_index = hashes_of(replica.events), replica.log.last_index
        for node, place in zip(cluster.nodes, places, strict=True):
            if node.up:
                node.crash(Loss.NOTHING)
                flip_entry(node, last_index - place)

        cluster.start()
        await cluster.wait_for(lambda: all(map(is_applying, cluster.nodes)), 20, "a member waits for a feed")
        await require_history(cluster, hashes)
        assert not problems

    simulate(main)


@pytest.mark.fuzz
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("file", ["newest raft", "newest events", "snapshot"])
def test_a_crash_at_each_step_of_a_repair(count: int, file: str) -> None:
    stopped = stopped_cluster(count, True)

    def play(kind: str, operations: int, loss: Loss) -> None:
        async def main(loop: SimulatedLoop) -> None:
            await asyncio.sleep(stopped.seconds)
            cluster = new_cluster(loop, count, problems := list[str]())
            for node, disk in zip(cluster.nodes, damaged_disks(stopped, [Damage(0, file, kind)]), strict=False):
                node.disk, node.is_damaged, node.has_rows = disk, True, False
            first, images = cluster.nodes[0], list[SimulatedDisk]()

            def take_image() -> None:
                images.append(first.disk.after_crash(Random(operations), loss))
                loop.call_soon(restart, context=cluster.context)  # the start would go on to listen if it were killed

            def restart() -> None:
                first.crash(Loss.NOTHING)
                first.disk = images[0]
                first.start()

            first.disk.stop_after(operations, take_image)
            cluster.start()
            await asyncio.sleep(1)
            first.disk.stop_after(1 << 30, take_image)
            await require_history(cluster, stopped.hashes)
            assert not problems

        try:
            simulate(main)
        except Exception as error:
            error.add_note(f"in the case {kind}, {operations}, {loss}")
            raise

    for case in share(list(itertools.product(("flip", "remove"), range(60), (Loss.NOTHING, Loss.SOME))), 53):
        play(*case)


def test_a_member_that_has_only_been_surveyed_knows_that_it_may_have_lost_a_vote() -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 3, problems := list[str]())
        for number in range(1, 9):
            assert await commit(cluster, number) is Outcome.COMMITTED
        await agree(cluster)
        node = cluster.nodes[1]
        hashes, last_index = hashes_of(replica_of(node).events), replica_of(node).log.last_index
        node.crash(Loss.NOTHING)
        flip_entry(node, last_index - 3)

        survivor.survey(node.disk, cluster.replica_settings(node))
        assert load_loss(node.disk, f"{cluster.settings.directory}/raft") is not None
        node.start()
        await require_history(cluster, hashes)
        assert not problems

    simulate(main)


def test_a_failed_fsync_during_the_scrub_stops_the_node() -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 1, [])
        node, replica = cluster.nodes[0], replica_of(cluster.nodes[0])
        path = path_of(node.disk, "newest raft")
        damage(node.disk, path, "flip", used_bytes(node.disk, path) // 2)

        async def commit_nothing_then_fail() -> object:
            verdict = await replica.commit_nothing()
            node.disk.fail("synchronize", errno.EIO, path="/events-")
            return verdict

        vars(replica.repair)["commit_nothing"] = commit_nothing_then_fail
        scrubbing = node.call(loop.create_task, scrub(replica))
        await cluster.wait_for(lambda: bool(cluster.stopped_by) or scrubbing.done(), 10, "the scrub does not end")
        assert "cannot fsync" in str(cluster.stopped_by)

    simulate(main)
