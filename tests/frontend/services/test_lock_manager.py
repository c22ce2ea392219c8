"""The lock manager keeps up with another node's messages, and leases locks only while that is safe and pays.

Method: the tests pass messages to a manager with a clock and a storage view of their own, and look at what it sends.
"""

from __future__ import annotations

import asyncio
import time
from itertools import count
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from frontend.locks.table import KEY_SHARE, UPDATE, LockTable
from frontend.services.locks.lease_table import PAUSE_SECONDS_MAX, REQUESTS_MIN
from frontend.services.locks.region_locks import RegionLocks
from frontend.services.region import Region
from frontend.transaction.lock_leases import GRANT, RECALL, RETURN, HeldLeases, Leases, Request
from frontend.transaction.remote_locks import REQUESTS_MAX, TAKE, Answer, Release, Take
from journal.channel import Channel, Kind
from storage.view import StorageView


class Link:
    region = ""

    def __init__(self) -> None:
        self.on_closed: list[Any] = []
        self.sent: list[tuple[Kind[Any, Any], Any]] = []

    def send(self, kind: Kind[Any, Any], body: Any) -> None:
        self.sent.append((kind, body))

    def taken(self) -> list[tuple[Kind[Any, Any], Any]]:
        """Remove and return the messages that were sent."""
        sent, self.sent = self.sent, []
        return sent


def test_queued_messages_are_handled_together_in_bounded_steps() -> None:
    async def main() -> None:
        view = cast("StorageView", SimpleNamespace(snapshot=1, observers=()))
        region = cast("Region", SimpleNamespace(wall_us=lambda: 0, serve=lambda *_: None))
        manager, link = RegionLocks(region, LockTable(), view, time.monotonic, lambda: None), cast("Channel", Link())
        answers: list[Answer] = []
        manager._on_message(link, Release(0, 0, snapshot=2), answers.append)
        for owner in range(1, REQUESTS_MAX + 1):
            manager._on_message(link, Take(owner, 0, 0, 0, [(owner.to_bytes(8), UPDATE)]), answers.append)
        assert not answers
        view.snapshot = 2
        manager.frontier.check()
        await asyncio.sleep(0)
        assert 100 < len(answers) < REQUESTS_MAX
        for _ in range(5):
            await asyncio.sleep(0)
        assert answers == [Answer(2, 1)] * REQUESTS_MAX

    asyncio.run(main())


# ── leases ────────────────────────────────────────────────────────────────────────────────────────────────────────

OID, STORAGE = 20_000, b"tabl"
ROW: Request = (STORAGE + b"\0\0one", UPDATE)
OTHER_ROW: Request = (STORAGE + b"\0\0two", UPDATE)


class Manager:
    def __init__(self) -> None:
        self.now = 0.0
        self.view = SimpleNamespace(snapshot=1, observers=())
        region = cast("Region", SimpleNamespace(wall_us=lambda: 0, serve=lambda *_: None))
        self.locks = RegionLocks(region, LockTable(), cast("StorageView", self.view), lambda: self.now, lambda: None)
        self._owners = count(1)

    def receive(self, link: Link, message: Take | Release | Leases) -> list[Answer]:
        """Return a list to which the answer is added."""
        answers: list[Answer] = []
        self.locks._on_message(cast("Channel", link), message, answers.append)
        return answers

    def take(self, link: Link, request: Request, *, wants_leases: bool = True) -> tuple[int, list[Answer]]:
        owner = next(self._owners)
        return owner, self.receive(link, Take(owner, 0, 0, 0, [request], wants_leases))

    def write(self, link: Link, request: Request, times: int = REQUESTS_MIN, *, wants_leases: bool = True) -> None:
        for _ in range(times):
            self.receive(link, Release(self.take(link, request, wants_leases=wants_leases)[0], 0))


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_a_request_waits_for_the_locks_and_the_commits_of_the_lease() -> None:
    async def main() -> None:
        manager, holder, other = Manager(), Link(), Link()
        manager.write(holder, ROW)
        assert holder.taken() == [(GRANT, Leases([STORAGE], 1))]
        (_, refused), (_, granted) = manager.take(other, ROW), manager.take(other, OTHER_ROW)
        withdrawn, unanswered = manager.take(other, (STORAGE + b"\0\0three", UPDATE))
        manager.receive(other, Release(withdrawn, 0))
        assert manager.take(other, (b"else\0\0one", UPDATE))[1] == [Answer(1, 1)]
        assert holder.taken() == [(RECALL, [STORAGE])]
        manager.take(holder, ROW)
        manager.receive(holder, Leases([STORAGE], 2))
        await settle()
        assert refused == granted == []
        manager.view.snapshot = 2
        manager.locks.maintain()
        await settle()
        assert (refused, granted, unanswered) == ([Answer(2, 0)], [Answer(2, 1)], [])

    asyncio.run(main())


def test_ddl_waits_for_every_holder_or_the_end_of_its_link() -> None:
    async def main() -> None:
        manager, first, second = Manager(), Link(), Link()
        for link in (first, second):
            manager.write(link, (OID, KEY_SHARE))
        _, answers = manager.take(first, (OID, UPDATE))
        assert first.taken() == second.taken() == [(GRANT, Leases([OID], 1)), (RECALL, [OID])]
        manager.receive(first, Leases([OID], 1))
        manager.write(first, (OID, KEY_SHARE))
        await settle()
        assert not answers
        second.on_closed[0](second)
        await settle()
        assert answers == [Answer(1, 1)]
        manager.now += PAUSE_SECONDS_MAX
        manager.write(first, (OID, KEY_SHARE))
        assert not first.sent

    asyncio.run(main())


@pytest.mark.parametrize("strength", [KEY_SHARE, UPDATE])
def test_rows_are_not_leased_while_another_node_holds_one(strength: int) -> None:
    manager, writer, other = Manager(), Link(), Link()
    owner, _ = manager.take(other, (OTHER_ROW[0], strength))
    for _ in range(5):
        manager.now += 2
        manager.write(writer, ROW)
    assert not writer.sent
    manager.receive(other, Release(owner, 0))
    manager.now += 2
    manager.write(writer, ROW)
    assert writer.sent == [(GRANT, Leases([STORAGE], 1))]


@pytest.mark.parametrize(("burst_seconds", "recalls_max"), [(0.1, 1), (1.5, 16)])
def test_nodes_that_write_a_table_in_turn_rarely_recall(burst_seconds: float, recalls_max: int) -> None:
    """In five minutes the writer changes 3,000 or 200 times."""

    async def main() -> None:
        manager, links, recalls = Manager(), [Link(), Link()], 0
        for burst in range(round(300 / burst_seconds)):
            link, other = links[burst % 2], links[1 - burst % 2]
            for _ in range(10):
                manager.now += burst_seconds / 10
                manager.write(link, ROW, 1)
                if (RECALL, [STORAGE]) in other.taken():
                    recalls += 1
                    manager.receive(other, Leases([STORAGE], 1))
                    await settle()
            manager.locks.maintain()
        assert 0 < recalls <= recalls_max

    asyncio.run(main())


def test_versions_with_and_without_leases_work_together() -> None:
    class OldTake(msgspec.Struct, array_like=True):
        owner: int
        process_id: int
        database: int
        txid: int
        requests: list[Request]

    new, old = Take(1, 2, 3, 4, [ROW], wants_leases=True), OldTake(1, 2, 3, 4, [ROW])
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(new), type=OldTake) == old
    decoded = TAKE.decode_body(msgspec.Raw(msgspec.msgpack.encode(old)))
    assert decoded == Take(1, 2, 3, 4, [ROW], wants_leases=False)
    manager, old_node, new_node = Manager(), Link(), Link()
    manager.write(old_node, ROW, wants_leases=False)
    manager.write(new_node, ROW, 1)
    manager.now += 2
    manager.write(new_node, ROW)
    assert manager.take(old_node, ROW, wants_leases=False)[1] == []
    assert (old_node.sent, new_node.sent) == ([], [(GRANT, Leases([STORAGE], 1)), (RECALL, [STORAGE])])


def test_a_lease_is_used_from_its_snapshot_on_and_returned_when_idle() -> None:
    link, user = Link(), cast("Any", None)
    leases = HeldLeases(cast("Channel", link))
    leases.add(Leases([OID, STORAGE], 5))
    assert not leases.allow(user, [ROW], 4)
    assert not leases.allow(user, [(OID, UPDATE)], 5)
    for _ in range(3):
        assert leases.allow(user, [ROW], 5)
        leases.return_unused(6)
    assert link.taken() == [(RETURN, Leases([OID], 6))]
    assert not leases.allow(user, [(OID, KEY_SHARE), ROW], 6)
