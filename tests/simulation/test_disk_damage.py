"""While each record of the journal has one sound copy, damage loses nothing and needs no operator.

Method: write a history with several segments of both logs and with large transactions, and stop or kill the members.
Then enumerate each kind of file against each kind of damage, alone and in pairs, on one node and over three members and
their archive. Each case starts from copies of the disks. The expected hashes are those from before the damage. Random
seeds add damage to running members under load, between crashes and partitions.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from random import Random
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace as replace_fields

from journal.disk_files import encode_checked, write_file
from journal.errors import CorruptData, DamagedHistory
from journal.event import Outcome, Proposal, WriteKind, chain_hash
from journal.log.event_log import EventLog
from journal.log.event_records import bodies_of
from journal.log.raft_log import KIND_ENTRY
from journal.log.segment import Record, sound_records
from journal.log.timelines import Timelines, save_timelines
from journal.raft.timeouts import FILE_NAME as TIMEOUT_NAME
from journal.runtime.replica import Replica
from tests.journal.simulated import Loss, SimulatedDisk
from tests.simulation.cluster import REPLICA_SETTINGS, Cluster, SimulatedNode
from tests.simulation.damage import KINDS, damage, scrub, used_bytes
from tests.simulation.loop import SimulatedLoop
from tests.simulation.run import Plan, deterministic_world, run_seed
from tests.simulation.shape import Shape
from tests.tiers import seeds, share

SETTINGS = replace(REPLICA_SETTINGS, event_segment_bytes=22 << 10, raft_segment_bytes=12 << 10, compact_bytes=1 << 20)
JOURNAL = SETTINGS.directory
TIMELINES = Timelines().branch(1 << 24, b"")
WITNESS = 2
ARCHIVE = -1
"""Takes the place of a member's number in a `Damage`."""

FILES: dict[str, tuple[str, str, int]] = {
    "oldest raft": ("raft/raft-", ".log", 0),
    "newest raft": ("raft/raft-", ".log", -1),
    "oldest events": ("events/events-", ".log", 0),
    "middle events": ("events/events-", ".log", 1),
    "newest events": ("events/events-", ".log", -1),
    "snapshot": ("snapshot", "", 0),
    "checkpoint": ("checkpoint", "", 0),
    "identity": ("identity", "", 0),
    "middle index": ("events/events-", ".index", 1),
    "newest index": ("events/events-", ".index", -1),
    "timelines": ("events/timelines", "", 0),
    "pauses": ("events/pauses", "", 0),
    "transaction ids": ("transaction-ids", "", 0),
    "election timeout": (TIMEOUT_NAME, "", 0),
}
"""(prefix, suffix, place among the sorted paths) of each kind of file."""
PAIRED_FILES = list(FILES)[:8]
OLD_EVENTS = ("oldest events", "middle events")
"""The Raft log no longer has the entries of these."""


class Damage(NamedTuple):
    """`place` is where in the used part of the file it strikes, from 0 to 1."""

    member: int
    file: str
    kind: str
    place: float = 0.5


@dataclass
class Stopped:
    """The disks of a stopped cluster, an earlier content of each file, and the hashes of all events."""

    disks: list[SimulatedDisk]
    older: list[dict[str, bytes]]
    hashes: list[bytes]
    position: int
    lsn: int
    seconds: float


def simulate[Result](main: Callable[[SimulatedLoop], Awaitable[Result]]) -> Result:
    with deterministic_world(), contextlib.closing(SimulatedLoop(lambda: 0.0005)) as loop:
        return loop.run_until_complete(main(loop), seconds_max=600)


def new_cluster(loop: SimulatedLoop, count: int, problems: list[str]) -> Cluster:
    shape = Shape(voters=count, good_clocks=True, witness="n3", preferred="n1")
    return Cluster(1, loop, lambda node, what: None, problems.append, shape, settings=SETTINGS)


def replica_of(node: SimulatedNode) -> Replica:
    assert node.replica is not None
    return node.replica


async def on[Result](node: SimulatedNode, work: Awaitable[Result]) -> Result:
    result: Result = await node.call(node.cluster.loop.create_task, work)
    return result


async def commit(cluster: Cluster, number: int, *, rows_count: int = 1, snapshot: int = 0) -> Outcome:
    """Propose a transaction at the leader, waiting for one if necessary. More than 20 rows make it a large one."""
    writes = [
        (b"\0\0\0\7\0\1%d/%d" % (number, row), b"%090d" % number, int(WriteKind.UPDATE)) for row in range(rows_count)
    ]
    proposal = None
    for _ in range(400):
        if (leader := cluster.leader) is not None and not leader.witness:
            replica = replica_of(leader)
            # A repeated proposal commits at most once.
            proposal = proposal or Proposal(
                replica.transaction_ids.next(), snapshot or replica.frontier.commit_ts, writes
            )
            verdict = await on(leader, replica.submit(replace_fields(proposal)))
            if verdict.outcome not in (Outcome.NOT_LEADER, Outcome.UNKNOWN):
                return verdict.outcome
        await asyncio.sleep(0.05)
    raise AssertionError(f"no leader: {[str(node) for node in cluster.nodes]}, {cluster.stopped_by}")


async def agree(cluster: Cluster) -> None:
    """Wait until the running members have applied the same entries, and have written their events."""

    def agrees() -> bool:
        replicas = [replica_of(node) for node in cluster.nodes if node.up]
        indices = {index for each in replicas for index in (each.log.last_index, each.applier.index)}
        return len(replicas) == len(cluster.members) and len(indices) == 1

    await cluster.wait_for(agrees, 20, "the members do not agree")
    await asyncio.sleep(0.01)


async def stop(cluster: Cluster, *, is_clean: bool) -> None:
    for node in cluster.nodes:
        if node.up and is_clean:
            replica_of(node).transfers_at_stop = False
            await on(node, replica_of(node).stop())
        node.crash(Loss.NOTHING)


def hashes_of(events: EventLog) -> list[bytes]:
    return [event.hash for event in events.verified_events()]


def has_two_raft_segments(node: SimulatedNode) -> bool:
    segments = replica_of(node).log.written_segments()
    return len(segments) > 1 and segments[-1].end > 2000


@cache
def stopped_cluster(count: int, is_clean: bool) -> Stopped:
    async def main(loop: SimulatedLoop) -> Stopped:
        cluster = new_cluster(loop, count, problems := list[str]())
        for node in cluster.nodes:
            save_timelines(node.disk, f"{JOURNAL}/events", TIMELINES)
            write_file(node.disk, f"{JOURNAL}/events/pauses", encode_checked([(5, 10)]))
            write_file(node.disk, f"{JOURNAL}/{TIMEOUT_NAME}", encode_checked(0.0))

        older: list[dict[str, bytes]] = [{} for _ in cluster.nodes]
        for number in range(200):
            if number > 130 and all(map(has_two_raft_segments, cluster.nodes)):
                break
            if number == 100:
                await agree(cluster)
                for node in cluster.nodes:
                    await on(node, replica_of(node).keeper.compact_now())
            if number in (0, 50, 120):  # each start begins a term
                await stop(cluster, is_clean=True)
                cluster.start()
            assert await commit(cluster, number, rows_count=50 if number % 45 == 20 else 1) is Outcome.COMMITTED
            await asyncio.sleep(0.03)
            for node, contents in zip(cluster.nodes, older, strict=True):
                for path in node.disk.paths():
                    contents.setdefault(path, node.disk.content(path))

        await agree(cluster)
        events = replica_of(cluster.nodes[0]).events
        assert all(map(has_two_raft_segments, cluster.nodes))
        hashes, position, lsn = hashes_of(events), events.position, events.lsn
        await stop(cluster, is_clean=is_clean)
        assert not problems
        return Stopped([node.disk for node in cluster.nodes], older, hashes, position, lsn, loop.time())

    return simulate(main)


def path_of(disk: SimulatedDisk, file: str) -> str:
    prefix, suffix, place = FILES[file]
    return [path for path in disk.paths() if path.startswith(f"{JOURNAL}/{prefix}") and path.endswith(suffix)][place]


def damaged_disks(stopped: Stopped, damages: Sequence[Damage]) -> list[SimulatedDisk]:
    """Return copies of the members' disks, and last one more of the first member's, which is the archive."""
    disks = [each.after_crash(Random(0), Loss.NOTHING) for each in [*stopped.disks, stopped.disks[0]]]
    for member, file, kind, place in damages:
        sound = stopped.disks[max(member, 0)]
        if kind == "remove all":
            for path in [each for each in sound.paths() if each.startswith(f"{JOURNAL}/{file}/")]:
                disks[member].overwrite(path, None)
        elif (path := path_of(sound, file)) in disks[member].paths():
            offset = round(place * (used_bytes(sound, path) - 1))
            damage(disks[member], path, kind, offset, stopped.older[max(member, 0)][path])
    return disks


class Ended(NamedTuple):
    """How a case has ended: "repaired", "history lost" or "refused", and the message in the last two cases."""

    outcome: str
    message: str = ""


def play(
    count: int, is_clean: bool, damages: Sequence[Damage], *, has_archive: bool = False, down: int | None = None
) -> Ended:
    """Start a damaged cluster, commit, scrub, and compare each member's events with the original ones."""
    stopped = stopped_cluster(count, is_clean)
    *disks, archive_disk = damaged_disks(stopped, damages)
    contents = {path: disks[0].content(path) for path in disks[0].paths() if path.endswith(".log")}

    async def archived_events(position: int) -> EventLog:
        return EventLog(archive_disk, f"{JOURNAL}/events")

    async def main(loop: SimulatedLoop) -> Ended:
        await asyncio.sleep(stopped.seconds)
        cluster = new_cluster(loop, count, problems := list[str]())
        cluster.archived_events = archived_events if has_archive else None
        for number, (node, disk) in enumerate(zip(cluster.nodes, disks, strict=True)):
            node.disk, node.is_damaged, node.absent = disk, True, number == down
            node.has_rows = False  # as if the tables were sound, so that no event is replayed
        cluster.start()

        await cluster.wait_for(lambda: bool(problems) or all(node.up for node in cluster.members), 40, "no start")
        if problems:
            assert isinstance(error := cluster.stopped_by[0], CorruptData), error
            disk = cluster.nodes[0].disk
            assert all(disk.content(path).rstrip(b"\0") == each.rstrip(b"\0") for path, each in contents.items())
            return Ended("refused", str(error))

        assert await commit(cluster, 1000) is Outcome.COMMITTED
        await agree(cluster)
        remaining = [problem for node in cluster.members for problem in await on(node, scrub(replica_of(node)))]
        await cluster.wait_for(lambda: all(not replica_of(node).log.loss for node in cluster.members), 20, "a loss")
        await check(cluster, is_complete=not remaining)

        # What has been repaired must be durable, and every member must vote again.
        await stop(cluster, is_clean=False)
        cluster.start()
        assert await commit(cluster, 1001) is Outcome.COMMITTED
        await check(cluster, is_complete=not remaining)
        assert not problems
        return Ended("history lost", " ".join(remaining)) if remaining else Ended("repaired")

    async def check(cluster: Cluster, *, is_complete: bool) -> None:
        await agree(cluster)
        for node in cluster.members:
            events = replica_of(node).events
            assert events.timelines == TIMELINES
            if is_complete:
                assert hashes_of(events)[: len(stopped.hashes)] == stopped.hashes
            else:
                with pytest.raises(DamagedHistory):
                    hashes_of(events)
            # The new events continue the original chain, at the original LSN.
            first_new = next(events.records(stopped.position + 1, events.boundary_near(stopped.lsn)))
            assert first_new.place.lsn - len(first_new.record.payload) == stopped.lsn
            assert follows(stopped.hashes[-1], first_new.record)

    return simulate(main)


def follows(previous_hash: bytes, record: Record) -> bool:
    own_hash, body = next(bodies_of("", record))
    return chain_hash(previous_hash, body) == own_hash


def damages_of(member: int, files: Sequence[str], places: Sequence[float] = (0.5,)) -> Iterator[Damage]:
    for file, kind in itertools.product(files, KINDS):
        for place in places[:1] if kind in ("remove", "outdate") else places:
            yield Damage(member, file, kind, place)


def expect(outcomes: Sequence[str], count: int, is_clean: bool, *damages: Damage, **options: Any) -> None:
    try:
        ended = play(count, is_clean, damages, **options)
        assert ended.outcome in outcomes, ended
    except Exception as error:
        error.add_note(f"in the case {damages}")
        raise


def loses_end(each: Damage) -> bool:
    """Check whether damage hides where the Raft log has ended. Only a clean stop records that elsewhere."""
    return each.file == "newest raft" and (each.kind in ("truncate", "remove", "outdate") or each.place == 1)


def pairs_on_one_member() -> list[tuple[Damage, Damage]]:
    cases = itertools.product(damages_of(0, PAIRED_FILES), damages_of(0, PAIRED_FILES, (0.3,)))
    return [(one, other) for one, other in cases if one.file < other.file]


def loses_both_copies(one: Damage, other: Damage) -> bool:
    """Check whether a small file is damaged together with the checkpoint, which has its only copy."""
    return one.file == "checkpoint" and other.file in ("identity", "snapshot")


REPAIRED, REFUSED, HISTORY_LOST = ["repaired"], ["refused"], ["history lost"]
enumeration = pytest.mark.parametrize("is_clean", [False, True], ids=["killed", "stopped"])
pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.mark.fuzz
@enumeration
@pytest.mark.parametrize("has_archive", [False, True], ids=["alone", "archive"])
def test_one_damaged_file_on_a_single_node(is_clean: bool, has_archive: bool) -> None:
    for each in share(list(damages_of(0, list(FILES), (0.5, 0, 1))), 11):
        is_only_header = each.place == 0 and each.kind == "flip"
        outcomes = REPAIRED
        if each.file in OLD_EVENTS and not has_archive and not is_only_header:
            outcomes = HISTORY_LOST
        elif loses_end(each) and not is_clean:
            outcomes = REFUSED  # an acknowledged commit may have followed the last event
        expect(outcomes, 1, is_clean, each, has_archive=has_archive)


@pytest.mark.fuzz
@enumeration
def test_two_damaged_files_on_a_single_node_with_an_archive(is_clean: bool) -> None:
    for one, other in share(pairs_on_one_member(), 47):
        outcomes = REPAIRED
        if (loses_end(one) or loses_end(other)) and (not is_clean or one.file == "checkpoint"):
            outcomes = REFUSED
        elif loses_both_copies(one, other):
            outcomes = REPAIRED + REFUSED  # the node can do without some versions of these files
        elif (one.file, other.file) == ("newest events", "newest raft") and not is_clean:
            outcomes = REPAIRED + REFUSED  # after the checkpoint, each of these logs is repaired only from the other
        expect(outcomes, 1, is_clean, one, other, has_archive=True)


@pytest.mark.fuzz
@enumeration
def test_one_damaged_file_in_a_cluster(is_clean: bool) -> None:
    cases = [each for member in (0, WITNESS) for each in damages_of(member, list(FILES), (0.5, 0, 1))]
    for each in share(cases, 43):
        expect(REPAIRED, 3, is_clean, each)


@pytest.mark.fuzz
@enumeration
def test_two_damaged_files_on_one_member(is_clean: bool) -> None:
    for one, other in share([each for each in pairs_on_one_member() if not loses_both_copies(*each)], 127):
        expect(REPAIRED, 3, is_clean, one, other)


@pytest.mark.fuzz
@enumeration
@pytest.mark.parametrize("second", [1, WITNESS])
def test_damaged_files_on_two_members(is_clean: bool, second: int) -> None:
    cases = itertools.product(damages_of(0, PAIRED_FILES), damages_of(second, PAIRED_FILES))
    for one, other in share(list(cases), 331):
        expect(REPAIRED, 3, is_clean, one, other)


@pytest.mark.fuzz
@pytest.mark.parametrize("file", OLD_EVENTS)
def test_the_archive_supplies_what_all_members_have_lost(file: str) -> None:
    for kinds in share(list(itertools.product(KINDS, repeat=2)), 17):
        damages = [Damage(0, file, kinds[0]), Damage(1, file, kinds[1]), Damage(WITNESS, file, "remove")]
        expect(REPAIRED, 3, True, *damages, has_archive=True)


@pytest.mark.fuzz
def test_a_node_and_its_archive_have_different_records_damaged() -> None:
    for own, archived in share(list(itertools.product(("flip", "zero", "unreadable"), KINDS[:3])), 4):
        damages = [Damage(0, "middle events", own, 0.2), Damage(ARCHIVE, "middle events", archived, 0.8)]
        expect(REPAIRED, 1, True, *damages, has_archive=True)


@pytest.mark.parametrize(("count", "outcome"), [(1, "refused"), (3, "repaired")])
def test_the_whole_event_log_is_missing(count: int, outcome: str) -> None:
    expect([outcome], count, True, Damage(0, "events", "remove all"))


def test_a_record_without_any_sound_copy_fails_only_its_readers() -> None:
    damages = [Damage(member, "oldest events", "remove") for member in range(3)]
    ended = play(3, True, damages)
    assert ended.outcome == "history lost"
    assert "events-0000000001.log is missing" in ended.message


@pytest.mark.parametrize("file", ["oldest raft", "newest raft", "middle events", "newest events"])
def test_two_damaged_members_need_no_third(file: str) -> None:
    expect(REPAIRED, 3, True, Damage(0, file, "flip", 0.2), Damage(WITNESS, file, "flip", 0.7), down=1)


# ---- entries and events that are still needed -----------------------------------------------------------------------


def flip_entry(node: SimulatedNode, index: int) -> None:
    """Flip a bit in the payload of a Raft entry."""
    for path in [path for path in node.disk.paths() if "/raft-" in path and path.endswith(".log")]:
        for record in sound_records(node.disk.open(path), path, int(path[-14:-4])):
            if (record.kind, record.index) == (KIND_ENTRY, index):
                node.disk.flip(path, record.end - 3)
                node.is_damaged = True
    assert node.is_damaged


async def started(loop: SimulatedLoop, count: int, problems: list[str]) -> Cluster:
    """Return a cluster that fsyncs its event logs only once, so that a power failure takes all later events."""
    cluster = new_cluster(loop, count, problems)
    cluster.settings = replace(SETTINGS, event_log_sync_seconds=1000, window_us=600_000_000)
    cluster.start()
    assert await commit(cluster, 0) is Outcome.COMMITTED
    await agree(cluster)
    for node in cluster.nodes:
        await on(node, replica_of(node).keeper.compact_now())
        node.has_rows = False
    return cluster


async def commit_without_third(cluster: Cluster) -> tuple[list[bytes], int]:
    """Commit on two members, and cut the power. Return the hashes of all events, and the last Raft index."""
    cluster.nodes[WITNESS].crash(Loss.NOTHING)
    for number in range(1, 9):
        assert await commit(cluster, number) is Outcome.COMMITTED
    await asyncio.sleep(0.1)
    replica = replica_of(cluster.nodes[0])
    found = hashes_of(replica.events), replica.log.last_index
    for node in cluster.nodes:
        node.crash(Loss.EVERYTHING)
    return found


@pytest.mark.parametrize("places", [(2, 5), (5, 2), (3, 4), (0, 1), (6, 0)], ids=str)
def test_members_that_have_lost_different_entries_complete_each_other(places: tuple[int, int]) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 3, problems := list[str]())
        hashes, last_index = await commit_without_third(cluster)
        for node, place in zip(cluster.nodes, places, strict=False):
            flip_entry(node, last_index - place)
        cluster.start()
        assert await commit(cluster, 100) is Outcome.COMMITTED
        await agree(cluster)
        assert [hashes_of(replica_of(node).events)[:-1] for node in cluster.nodes] == [hashes] * 3
        assert not problems

    simulate(main)


@pytest.mark.parametrize("place", [0, 3])
def test_a_damaged_member_elects_no_leader_that_lacks_its_lost_entries(place: int) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 3, problems := list[str]())
        damaged, sound, lagging = cluster.nodes
        hashes, last_index = await commit_without_third(cluster)
        flip_entry(damaged, last_index - place)
        damaged.start()
        lagging.start()
        await asyncio.sleep(10)
        assert cluster.leader is None
        assert "Raft log" in replica_of(damaged).histories.waiting_for

        sound.start()
        assert await commit(cluster, 100) is Outcome.COMMITTED
        await agree(cluster)
        assert [hashes_of(replica_of(node).events)[:-1] for node in cluster.nodes] == [hashes] * 3
        assert not problems

    simulate(main)


@pytest.mark.parametrize("place", [0, 3])
def test_a_single_node_refuses_to_start_without_an_acknowledged_entry(place: int) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, 1, problems := list[str]())
        node = cluster.nodes[0]
        for number in range(1, 9):
            assert await commit(cluster, number) is Outcome.COMMITTED
        last_index = replica_of(node).log.last_index
        node.crash(Loss.EVERYTHING)
        flip_entry(node, last_index - place)
        node.start()
        await cluster.wait_for(lambda: len(problems) > 1, 10, "the node has started")
        assert all("which may hold committed transactions" in each for each in problems)

    simulate(main)


@pytest.mark.parametrize("count", [1, 3])
def test_a_verdict_waits_for_the_repair_of_the_events_that_it_depends_on(count: int) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, count, problems := list[str]())
        snapshot = replica_of(cluster.nodes[0]).frontier.commit_ts
        for number in range(1, 90):
            assert await commit(cluster, number) is Outcome.COMMITTED
        await agree(cluster)
        await stop(cluster, is_clean=True)
        node = cluster.nodes[0]
        path = path_of(node.disk, "oldest events")
        assert path != path_of(node.disk, "newest events")
        damage(node.disk, path, "flip", used_bytes(node.disk, path) // 2)
        cluster.start()

        # The first transaction conflicts with an event after the damaged one.
        assert await commit(cluster, 80, snapshot=snapshot) is Outcome.CONFLICT
        assert await commit(cluster, 200, snapshot=snapshot) is Outcome.COMMITTED
        await agree(cluster)
        assert replica_of(node).events.files.repairs_count == 1
        assert len({tuple(hashes_of(replica_of(each).events)) for each in cluster.nodes}) == 1
        assert not problems

    simulate(main)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("file", ["newest raft", "newest events", "snapshot", "identity", "checkpoint"])
def test_the_scrub_repairs_a_running_node(count: int, file: str) -> None:
    async def main(loop: SimulatedLoop) -> None:
        cluster = await started(loop, count, problems := list[str]())
        for number in range(1, 20):
            assert await commit(cluster, number) is Outcome.COMMITTED
        await agree(cluster)
        node, incarnation = cluster.nodes[0], cluster.nodes[0].incarnation
        path = path_of(node.disk, file)
        damage(node.disk, path, "flip", used_bytes(node.disk, path) // 2)
        damaged = node.disk.content(path)
        assert await on(node, scrub(replica_of(node))) == []
        await asyncio.sleep(0.1)
        assert path not in node.disk.paths() or node.disk.content(path) != damaged
        assert (node.incarnation, problems) == (incarnation, [])

    simulate(main)


DAMAGE = Plan(seconds=6.0, faults=("damage_disk", "crash", "crash_all", "pause", "isolate", "cut", "transfer"))


@pytest.mark.fuzz(5)
@pytest.mark.parametrize("first", seeds([1], 4))
def test_seeds_with_damaged_disks(first: int) -> None:
    for seed in range(first, first + 4):
        result = run_seed(seed, DAMAGE)
        assert not result.problems, (seed, result.problems)
