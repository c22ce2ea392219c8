"""Tests that each receiver receives its share of the feed: never less than it needs, and no more than that.

The expected writes come from filtering the proposals or the member's event log, one write at a time.
"""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from typing import Any

import pytest

from journal.event import FIRST_TABLE, NO_PROVENANCE, Event, Proposal, Write, WriteKind, decode_writes, encode_writes
from journal.remote import feed_server, links, receiver, shares
from journal.remote.shares import EVERYTHING, KEYS, WITHHELD, Divider, HotKeys, Interest, events_in
from tests.journal.cluster import put
from tests.journal.remote.ports import PortCluster, with_ports
from tests.journal.remote.test_client import SYSTEM, TINY, Recorder, is_live, logged, until

LONG = b"v" * 100


@pytest.fixture(autouse=True)
def _timing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "TICK_SECONDS", 0.05)


def key_of(number: int) -> bytes:
    return FIRST_TABLE + b"\0\0" + bytes([number])


def interest_in(*ranges: tuple[int, int]) -> Interest:
    return Interest.of([(key_of(low), key_of(high)) for low, high in ranges])


def within(writes: list[Write], *ranges: tuple[int, int]) -> list[Write]:
    return [each for each in writes if each[0] < FIRST_TABLE or any(low <= each[0][-1] < high for low, high in ranges)]


def event_of(position: int, writes: list[Write]) -> Event:
    return Event(position, position, position, NO_PROVENANCE, [], [], 0, False, [], False, writes)


def random_writes(chance: Random, size: int) -> list[Write]:
    keys = [key_of(number) for number in chance.sample(range(100), size)]
    if chance.random() < 0.2:
        keys.insert(chance.randrange(size + 1), SYSTEM)
    return [(key, chance.randbytes(100), int(WriteKind.UNCHECKED)) for key in keys]


def test_every_way_to_divide_equals_filtering_each_write() -> None:
    chance = Random(1)
    for _ in range(200):
        chosen = [
            [(low := chance.randrange(100), low + chance.randrange(30)) for _ in range(chance.randrange(4))]
            for _ in range(chance.randint(1, 5))
        ]
        interests = [EVERYTHING, *(interest_in(*ranges) for ranges in chosen)]
        divider = Divider({each.share: each for each in interests}, HotKeys())
        events = [event_of(position, random_writes(chance, chance.randrange(4))) for position in range(1, 6)]
        divided = divider.divide(events)
        assert events_in(divided, EVERYTHING) == events
        for ranges, interest in zip(chosen, interests[1:], strict=True):
            filtered = [event_of(each.position, within(each.writes, *ranges)) for each in events]
            expected = [each for each in filtered if each.writes or each.position == 5]
            assert events_in(divided, interest) == divider.select(events, interest.share) == expected
            packed = divider.fragment(7, {7: encode_writes(events[0].writes)}.__getitem__, interest.share)
            assert decode_writes(packed) == filtered[0].writes
            steps = event_of(1, [(key_of(200), b"step", int(WriteKind.DERIVE))])
            assert divider.part(steps, interest.share) == steps


def test_a_gateway_gets_the_values_that_are_short_or_hot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shares, "HOT_KEYS_MAX", 3)
    hot = HotKeys()

    def sent(key: bytes, value: bytes) -> bytes:
        return hot.withhold([event_of(1, [(key, value, 1)])])[0].writes[0][1]

    assert [sent(key_of(1), value) for value in (b"", b"short", LONG, LONG)] == [b"", b"short", WITHHELD, LONG]
    assert sent(key_of(1), LONG * 100) == WITHHELD
    assert sent(SYSTEM, LONG * 100) == LONG * 100
    assert {sent(key_of(number), LONG) for number in range(2, 10)} == {WITHHELD}
    assert sent(key_of(1), LONG) == WITHHELD


def test_a_gateway_has_its_own_values_and_an_observer_has_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiver, "NARROW_TICKS", 1)

    async def work(cluster: PortCluster) -> None:
        replica, client, view = cluster.replicas[0], await cluster.client(predicts=True), Recorder()

        async def value_seen(txid: int, submit: Any) -> bytes:
            await client.reached((await submit(put(txid, 0, b"%d" % txid, value=LONG))).position)
            return view.events[-1].writes[0][1]

        await replica.submit(put(1, 0, b"from a page", value=LONG))
        client.want(KEYS)
        client.subscribe(view, 0, rows=False)
        assert [await value_seen(2, replica.submit), await value_seen(3, client.submit)] == [WITHHELD, LONG]
        assert view.events[0].writes[0][1] == WITHHELD
        await replica.submit(put(4, 0, b"on its way", value=LONG))
        assert view.position == 3
        observed: list[Event] = []
        client.observe(observed.extend)
        await value_seen(5, replica.submit)
        assert [(each.position, each.part, each.writes) for each in observed] == logged(replica)[3:]
        client.observe(None)
        await until(lambda: client._receiver.interest == KEYS)
        assert await value_seen(6, replica.submit) == WITHHELD

    with_ports(work)


class Ranges(Recorder):
    """A subscriber that keeps the writes of the ranges that it has at the time, like a storage node."""

    def __init__(self) -> None:
        super().__init__()
        self.ranges: dict[tuple[int, int], list[Write]] = {}
        self.unwanted_count = 0

    def __call__(self, events: list[Event]) -> None:
        for event in events:
            self.unwanted_count += len(event.writes) - len(within(event.writes, *self.ranges))
            for bounds, kept in self.ranges.items():
                kept += within(event.writes, bounds)


def test_ranges_that_are_added_under_load_miss_no_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_server, "PAGE_BYTES", 20_000)
    monkeypatch.setattr(receiver, "NARROW_TICKS", 1)

    async def work(cluster: PortCluster) -> None:
        replica, chance, txids = cluster.replicas[0], Random(2), count(1)
        client, view = await cluster.client(), Ranges()
        view.ranges[0, 10] = []
        client.want(interest_in(*view.ranges))
        client.subscribe(view, 0, view)
        is_writing = True

        async def write(size: int) -> None:
            while is_writing:
                assert (await replica.submit(Proposal(next(txids), 0, random_writes(chance, size)))).committed
                await asyncio.sleep(0.002)

        writers = asyncio.gather(*map(write, (1, 1, 2, 90)))
        await until(lambda: view.published and client.frontier.position > 30)
        assert not view.unwanted_count
        for low in range(10, 100, 15):
            bounds, past = (low, low + 10), list[Write]()
            async for events in client.events(0, interest_in(bounds)):
                past += [write for event in events for write in within(event.writes, bounds)]
            view.ranges[bounds] = past
            if len(view.ranges) > 3:
                del view.ranges[next(iter(view.ranges))]
            client.want(interest_in(*view.ranges))
            client.restage()
            await client.reached(replica.frontier.position + 10)
        is_writing = False
        await writers
        await client.reached(replica.frontier.position)
        written = [write for _, _, writes in logged(replica) for write in writes]
        assert view.ranges == {bounds: within(written, bounds) for bounds in view.ranges}
        await until(lambda: client._receiver.interest == interest_in(*view.ranges) and is_live(client))

    with_ports(work, **TINY)


def test_a_range_catches_up_with_a_load_of_several_pages_per_round_trip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_server, "PAGE_BYTES", 3000)

    async def work(cluster: PortCluster) -> None:
        replica, chance, txids = cluster.replicas[0], Random(3), iter(range(1, 30))
        client, view = await cluster.client(), Ranges()
        client.subscribe(view, 0, view)
        read_page = client._receiver._page

        async def load() -> None:
            assert (await replica.submit(Proposal(next(txids), 0, random_writes(chance, 90)))).committed
            await client.reached(replica.frontier.position)

        async def read_after_load(request: Any) -> Any:
            await load()
            return await read_page(request)

        for _ in range(10):
            await load()
        monkeypatch.setattr(client._receiver, "_page", read_after_load)
        batches = [events async for events in client.events(0, interest_in((0, 10)))]
        past = [write for events in batches for event in events for write in event.writes]
        assert past == within([write for _, _, writes in logged(replica) for write in writes], (0, 10))

    with_ports(work, **TINY)


def test_a_batch_of_the_former_interest_is_not_delivered() -> None:
    async def work(cluster: PortCluster) -> None:
        client, view = await cluster.client(), Ranges()
        client.want(interest_in((0, 1)))
        client.subscribe(view, 0)
        await until(lambda: is_live(client))
        write = key_of(5), LONG, 0
        await cluster.replicas[0].submit(Proposal(1, 0, [write]))
        assert not client.frontier.position
        view.ranges[5, 6] = []
        client.want(interest_in((5, 6)))
        await client.reached(1)
        assert view.ranges == {(5, 6): [write]}

    with_ports(work)
