"""Tests that transaction ids are never reused, whatever happens to the clock, the journal and the disk.

Method: the high-water mark file on a simulated disk, torn and corrupted; and node restarts between which the clock goes
backward.
"""

from __future__ import annotations

import errno
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.errors import NodeFatal
from journal.proposals.transaction_ids import (
    BLOCK_MAX,
    NODE_BITS,
    IdMark,
    TransactionIds,
    node_of_transaction,
    ordered_id,
)
from tests.journal.simulated import Loss, SimulatedDisk
from tests.journal.test_event import Wall

MARK_PATHS = ("/j/transaction-ids", "/j/transaction-ids-copy")


def disk_with_directory() -> SimulatedDisk:
    disk = SimulatedDisk()
    disk.make_directory("/j")
    return disk


def ids_of(disk: SimulatedDisk, wall: Wall) -> TransactionIds:
    mark = IdMark(disk, "/j")
    return TransactionIds(wall, 3, after_us=mark.us, reserve=mark.write)


def test_ids_increase_and_fit_63_bits() -> None:
    wall = Wall()
    wall.now = 4 * 10**15  # the year 2096
    ids = TransactionIds(wall, 1023)
    found = [ids.next() for _ in range(100)]
    wall.now -= 10**12
    found += [ids.next() for _ in range(100)]
    assert found == sorted(set(found))
    assert found[-1] < 2**63
    assert {node_of_transaction(txid) for txid in found} == {1023}
    with pytest.raises(ValueError):
        TransactionIds(wall, 1024)


@pytest.mark.long
@given(
    st.lists(
        st.tuples(st.integers(0, 10**9), st.lists(st.integers(0, BLOCK_MAX), min_size=1), st.sampled_from(Loss)),
        min_size=1,
        max_size=8,
    ),
    st.integers(0, 2**32),
)
def test_no_id_is_used_again_after_a_crash(lives: list[tuple[int, list[int], Loss]], seed: int) -> None:
    """Check that single ids (count 0) and blocks of ids, represented by their first and last, only increase."""
    disk, wall, chance = disk_with_directory(), Wall(), Random(seed)
    used: list[int] = []
    for clock_us, counts, loss in lives:
        wall.now = clock_us
        ids = ids_of(disk, wall)
        for count in counts:
            block = ids.block(count) if count else [ids.next()]
            assert len(block) == (count or 1)
            assert {node_of_transaction(txid) for txid in block[:: max(count - 1, 1)]} == {3}
            used += sorted({block[0], block[-1]})
        disk.crash(chance, loss)
    assert used == sorted(set(used))


def test_torn_mark_falls_back_to_the_previous_one(caplog: pytest.LogCaptureFixture) -> None:
    disk = disk_with_directory()
    mark = IdMark(disk, "/j")
    mark.write(1_000)
    mark.write(2_000)
    files = [disk.open(path) for path in MARK_PATHS]
    for file in files:
        file.write(b"\xff" * 5, 512)
    again = IdMark(disk, "/j")
    assert again.us == 1_000
    again.write(3_000)
    assert IdMark(disk, "/j").us == 3_000
    for file in files:
        file.write(b"\xff" * 5, 0)
        file.write(b"\xff" * 5, 512)
    assert IdMark(disk, "/j").us == 0  # the node starts, and its ids follow the last commit timestamp
    assert "/j/transaction-ids is damaged" in caplog.text


@pytest.mark.parametrize("path", MARK_PATHS)
@pytest.mark.parametrize("damage", ["lost write", "newest slot", "zeros", "removed"])
def test_no_id_is_used_again_after_damage_to_one_file(path: str, damage: str) -> None:
    """Check quick restarts, after which the ids are ahead of the clock and only the mark keeps them unique."""
    disk, wall = disk_with_directory(), Wall()
    used = [ids_of(disk, wall).next()]
    older = disk.content(path)
    used.append(ids_of(disk, wall).next())

    if damage == "removed":
        disk.remove(path)
    elif damage == "newest slot":
        disk.open(path).write(b"\xff" * 5, 512)
    else:
        disk.open(path).write(older if damage == "lost write" else bytes(len(older)), 0)

    assert ids_of(disk, wall).next() > max(used)


def test_an_old_copy_skips_the_ids_that_have_committed_since() -> None:
    wall = Wall()
    lost, restored, other = (TransactionIds(wall, node, after_us=5_000_000) for node in (7, 7, 8))
    committed = [lost.next(), other.block(BLOCK_MAX)[-1], ordered_id(1, 1 << 50)]
    row_ids = lost.block(1000)

    restored.skip_used(committed, wall.now)
    assert row_ids[-1] < restored.next() < row_ids[-1] + (5_000_000 << NODE_BITS)


def test_ids_are_reserved_seldom_and_a_failure_hands_out_none() -> None:
    wall, marks = Wall(), list[int]()
    ids = TransactionIds(wall, 0, reserve=marks.append)
    for _ in range(1000):
        wall.now += 10_000
        ids.next()
    assert 2 <= len(marks) <= 4

    disk = disk_with_directory()
    failing = ids_of(disk, wall)
    for operation in ("write", "synchronize"):
        disk.fail(operation, errno.EIO)
        with pytest.raises(NodeFatal, match="/j/transaction-ids"):
            failing.next()
