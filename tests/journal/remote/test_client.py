"""Tests the member's port and the journal client together, in one process over loopback.

Members are killed, drained, partitioned or muted in the middle of each operation. The expected events and verdicts come
from the members' own event logs and adjudicators. Every wait is for a condition, never for a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest

from journal.channel import Kind
from journal.event import Event, Fragment, LockStrength, Outcome, Proposal, Verdict, Write, WriteKind, encode_writes
from journal.proposals.transaction_status import TransactionStatus
from journal.remote import client as client_module
from journal.remote import commits, feed_server, links, messages, port, relays
from journal.remote.client import EventsUnavailable, JournalClient
from journal.remote.shares import EVERYTHING
from journal.runtime.replica import Replica
from tests.journal.cluster import PREFIX, View, put, reached
from tests.journal.remote.ports import PortCluster, with_ports
from tests.journal.simulated import SimulatedDisk

SYSTEM = b"\0\0\0\1\0\0"
REGIONS = {0: "east", 1: "west", 2: "north"}
TINY: dict[str, Any] = {"entry_bytes_max": 4 << 10}


@pytest.fixture(autouse=True)
def _timing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Notice failures sooner, but never give up because the machine is slow."""
    monkeypatch.setattr(links, "TICK_SECONDS", 0.05)
    for module in (commits, client_module):
        monkeypatch.setattr(module, "LEADER_SECONDS_MAX", 600)
    monkeypatch.setattr(commits, "IN_DOUBT_SECONDS_MAX", 600)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(120):
        while not condition():  # noqa: ASYNC110 - the conditions are on private state of several nodes
            await asyncio.sleep(0.002)


async def barrier(client: JournalClient) -> Verdict | None:
    done: asyncio.Future[Verdict | None] = asyncio.get_running_loop().create_future()
    client.barrier(done.set_result)
    return await done


def rows(chunk: int, size: int = 40, kind: int = WriteKind.INSERT) -> list[Write]:
    return [(PREFIX + b"%d-%d" % (chunk, row), b"x" * 50, kind) for row in range(size)]


def logged(replica: Replica) -> list[tuple[int, int, list[Write]]]:
    return [(event.position, event.part, event.writes) for event in replica.events.read(1)]


class Recorder(View):
    """A subscriber that keeps all events, and that can stage rows like a storage view."""

    is_behind = False

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Event] = []
        self.staged: dict[int, list[Write]] = {}
        self.published: list[int] = []
        self.on_event: Callable[[Event], object] = lambda event: None

    def __call__(self, events: list[Event]) -> None:
        super().__call__(events)
        self.events += events
        self.on_event(events[-1])

    def stage(self, txid: int, writes: list[Write]) -> None:
        self.staged.setdefault(txid, []).extend(writes)

    def unstage(self, txid: int) -> None:
        del self.staged[txid]

    def publish(self, event: Event) -> None:
        event.writes = self.staged.pop(event.txid) + event.writes
        self.published.append(event.txid)
        self([event])

    def move(self) -> int:
        return 0

    @property
    def seen(self) -> list[tuple[int, int, list[Write]]]:
        return [(event.position, event.part, event.writes) for event in self.events]


async def following(
    cluster: PortCluster, region: str = "", *, early: bool = False, is_gateway: bool = False
) -> tuple[JournalClient, Recorder]:
    """Return a client that follows the journal from its beginning, and has been made a receiver by its member."""
    client, view = await cluster.client(region=region, predicts=is_gateway), Recorder()
    client.subscribe(view, 0, view if early else None, rows=not is_gateway)
    await until(lambda: is_live(client) and (not region or client.channel and client.channel.region == region))
    return client, view


def delay(cluster: PortCluster, kind: Kind[Any, Any]) -> None:
    """Make the first member handle one kind of request late, so that other requests overtake it."""
    handlers = cluster.endpoints[0].handlers
    decode, handler = handlers[kind.name]

    def later(*arguments: Any) -> None:
        asyncio.get_running_loop().call_later(0.1, handler, *arguments)

    handlers[kind.name] = decode, later


def is_live(client: JournalClient) -> bool:
    return client.channel is not None and client._receiver._live is client.channel


# ---- one member -----------------------------------------------------------------------------------------------------


def test_verdicts_come_after_the_events_and_reads_share_a_barrier() -> None:
    async def work(cluster: PortCluster) -> None:
        replica = cluster.replicas[0]
        assert replica.machine.feed_output is None
        for txid in range(1, 200):
            replica.propose(put(txid, 0, b"%d" % txid, value=bytes(5000)), lambda verdict: None)
        await reached(replica, 199)
        client, view = await cluster.client(), View()
        delay(cluster, messages.READ)
        client.subscribe(view, 0)  # it needs several pages to catch up
        seen: list[tuple[Outcome, int]] = []
        for proposal in (put(200, 0, b"199"), put(201, 0, b"new")):
            client.propose(proposal, lambda verdict: seen.append((verdict.outcome, view.position)))
        assert await client.resolve(201) is TransactionStatus.PENDING
        await until(lambda: len(seen) == 2)
        assert dict(seen)[Outcome.CONFLICT] >= 199
        assert dict(seen)[Outcome.COMMITTED] == 200

        decode, handler = cluster.endpoints[0].handlers[messages.BARRIER.name]
        requests: list[object] = []
        cluster.endpoints[0].handlers[messages.BARRIER.name] = decode, lambda *each: requests.append(handler(*each))
        verdict = await replica.submit(put(202, 0, b"other"))
        assert await asyncio.gather(*[barrier(client) for _ in range(50)]) == [None] * 50
        assert (view.position, len(requests)) == (201, 1)
        assert (client.closed_now_us() or 0) > verdict.commit_ts
        assert [await client.commit_ts(each) for each in (0, 201, 202)] == [0, verdict.commit_ts, None]
        assert await client.resolve(201) is TransactionStatus.COMMITTED
        txid = replica.transaction_ids.next()
        assert await client.resolve(txid) is TransactionStatus.ABORTED
        assert (await client.submit(put(txid, 0, b"late"))).outcome is Outcome.GIVEN_UP
        await client.stop()
        await until(lambda: replica.machine.feed_output is None)

    with_ports(work)


def test_without_a_member_a_sent_proposal_is_unknown_and_others_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster)
        cluster.mute(client, 0)
        sent = asyncio.ensure_future(client.submit(put(1, 0, b"a")))
        await reached(cluster.replicas[0], 1)
        for module, name in ((commits, "LEADER"), (commits, "IN_DOUBT"), (client_module, "LEADER")):
            monkeypatch.setattr(module, f"{name}_SECONDS_MAX", 0.05)
        cluster.cut(client, 0)
        assert (await sent).outcome is Outcome.UNKNOWN
        refused = await client.submit(put(2, 0, b"b"))
        assert refused.outcome is Outcome.NOT_LEADER
        assert "node-0" in refused.reason
        assert await barrier(client) is not None
        assert (client.has_quorum, client.leader_name, client.channel) == (False, None, None)
        with pytest.raises(ConnectionError, match="no journal member"):
            await client.call(messages.STATUS, 0)
        cluster.heal()
        await client.reached(1)
        assert cluster.replicas[0].frontier.position == 1

    with_ports(work)


@pytest.mark.parametrize("events_count", [1, 3])
def test_another_history_stops_the_client_before_it_commits_or_reads(events_count: int) -> None:
    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster)
        for txid in (1, 2):
            assert (await client.submit(put(txid, 0, b"%d" % txid))).committed
        cluster.cut(client, 0)
        await cluster.crash(0)
        cluster.disks[0] = SimulatedDisk()
        await cluster.start(0)
        delay(cluster, messages.COMMIT_TS)
        for txid in range(events_count):
            await cluster.commit(10 + txid)
        waiting = asyncio.gather(client.submit(put(3, client.frontier.commit_ts, b"3")), barrier(client))
        cluster.heal()
        error = await client.lifetime.failed
        assert isinstance(error, EventsUnavailable)
        assert "restored or replaced" in str(error)
        verdict, refusal = await waiting
        assert verdict.outcome is Outcome.NOT_LEADER
        assert refusal is not None
        assert (view.position, cluster.replicas[0].frontier.position) == (2, events_count)

    with_ports(work)


def test_a_read_is_repeated_after_a_late_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster)
        monkeypatch.setattr(client_module, "LEADER_SECONDS_MAX", 0.3)
        monkeypatch.setattr(links, "SILENT_TICKS", 10_000)
        handlers, name = cluster.endpoints[0].handlers, messages.BARRIER.name
        usual = handlers[name]

        def refuse_late(channel: object, body: object, reply: Callable[[object], None]) -> None:
            handlers[name] = usual
            asyncio.get_running_loop().call_later(0.4, reply, messages.Confirmed(Verdict(Outcome.NOT_LEADER)))

        handlers[name] = usual[0], refuse_late
        assert await barrier(client) is None
        assert handlers[name] is usual

    with_ports(work)


def test_removed_events_come_from_another_member_or_stop_the_client() -> None:
    async def work(cluster: PortCluster) -> None:
        for txid in range(1, 60):
            await (await cluster.leader()).submit(put(txid, 0, b"%d" % txid, value=bytes(3000)))
        last = await cluster.commit(60)
        await cluster.agree(last.position)

        def remove(number: int) -> None:
            events = cluster.replicas[number].events
            events.remove_before(events.beginnings()[-1])

        remove(0)
        client, view = await following(cluster, "east")
        assert view.position == last.position
        remove(1)
        remove(2)
        with pytest.raises(EventsUnavailable):
            [each async for each in client.events(0)]
        assert client.lifetime.running
        late = await cluster.client()
        late.subscribe(View(), 0)
        assert "position 1 any more" in str(await late.lifetime.failed)

    with_ports(work, members=3, regions=REGIONS, event_segment_bytes=32 << 10)


def test_a_receiver_that_does_not_read_costs_bounded_memory_and_catches_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relays, "UNSENT_BYTES_MAX", 1 << 20)

    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster)
        replica, feed = cluster.replicas[0], cluster.member_ports[0].feed
        (channel,) = feed.receivers
        cluster.mute(client, 0)
        txids = count(1)
        while feed.receivers:
            assert (await replica.submit(put(txid := next(txids), 0, b"%d" % txid, value=bytes(200_000)))).committed
            assert channel.unsent_bytes < 2 << 20
        last = await cluster.commit(next(txids))
        cluster.heal()
        transport: Any = cluster.gate_of(client).open[cluster.ports[0]][-1].transport
        transport.resume_reading()
        await client.reached(last.position)
        assert view.seen == logged(replica)

    with_ports(work)


def test_bad_messages_close_only_their_channel_and_channels_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    def fragment(packed: bytes, kind: int = LockStrength.EXCLUSIVE) -> list[Fragment]:
        return [Fragment(1, 0, 0, 0, 1, 1, [(PREFIX[:4], kind)], packed)]

    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster)
        await cluster.commit(7)
        other = cluster.endpoint("other")
        for kind, body in (
            (messages.PROPOSE, "text"),
            (messages.STAGE, []),
            (messages.STAGE, fragment(b"\xc1")),
            (messages.STAGE, fragment(encode_writes([(PREFIX, b"", 99)]))),
            (messages.STAGE, fragment(encode_writes([]), 99)),
            (messages.FRAGMENT, {1: -5}),
        ):
            channel = await other.connect(cluster.peer(0))
            with pytest.raises(ConnectionError):
                await channel.call(kind, body)
            assert channel.is_closed
        channel = await other.connect(cluster.peer(0))
        for position, part in ((-1, 0), (1, 5), (1, -1), (1 << 63, 0)):
            await channel.call(messages.READ, messages.Read(position, part, True, False, EVERYTHING))
        assert (await client.submit(put(1, 0, b"a", kind=99))).outcome is Outcome.MALFORMED
        await until(lambda: len(cluster.endpoints[0].channels) == 2)
        monkeypatch.setattr(port, "CHANNELS_MAX", 2)
        with pytest.raises(ConnectionRefusedError, match="2 connections"):
            await other.connect(cluster.peer(0))
        assert (await client.submit(put(2, 0, b"a"))).committed
        await other.close()

    with_ports(work)


def test_past_events_join_the_live_feed_without_a_gap_under_load() -> None:
    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster)
        replica, txids = cluster.replicas[0], count(1)

        async def write() -> None:
            while True:
                txid = next(txids)
                await replica.submit(put(txid, 0, *[b"%d-%d" % (txid, n) for n in range(600 if txid % 20 == 0 else 1)]))

        writer = asyncio.ensure_future(write())
        await client.reached(50)
        found: list[Event] = []
        async for events in client.events(3):
            found += events
            await asyncio.sleep(0)
        assert found == view.events[3:]
        assert not client._receiver._part
        writer.cancel()

    with_ports(work, **TINY)


# ---- choosing and losing members ------------------------------------------------------------------------------------


def test_a_client_learns_the_members_and_prefers_a_follower_that_is_no_witness() -> None:
    async def work(cluster: PortCluster) -> None:
        client = JournalClient(cluster.endpoint("client"), [cluster.peer(1)])
        channels: list[str] = []
        client.on_connected.append(lambda channel: channels.append(channel.name))
        await client.start()
        cluster.clients.append(client)
        await until(lambda: client.leader_name == "node-1" and channels[-1:] == ["node-2"])
        assert "node-0" not in client._links.all
        assert not client.is_multi_region()

    with_ports(work, members=3, witness=0, leader_preferred="node-1")


def test_every_kind_of_failure_moves_the_client_away_and_back_and_fails_no_commit() -> None:
    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster, "east")
        await until(client.is_multi_region)
        committed: list[int] = []
        txids, is_running = count(1), True

        async def write() -> None:
            while is_running:
                txid = next(txids)
                verdict = await client.submit(put(txid, client.frontier.commit_ts, b"%d" % txid))
                assert verdict.committed, verdict
                assert view.position >= verdict.position
                committed.append(txid)
                assert await barrier(client) is None
                await asyncio.sleep(0.01 * (txid % 3))

        async def progress(is_at_home: bool) -> None:
            await until(lambda: client.channel and (client.channel.region == "east") == is_at_home)
            target = len(committed) + 6
            await until(lambda: len(committed) > target or any(each.done() for each in writers))

        writers = [asyncio.ensure_future(write()) for _ in range(4)]
        for fault in (partial(cluster.mute, client), cluster.partition, partial(cluster.cut, client)):
            await progress(True)
            fault(0)
            await progress(False)
            cluster.heal()
        for stop, number in ((cluster.crash, 0), (cluster.drain, 0), (cluster.drain, 1), (cluster.drain, 2)):
            await progress(True)
            await stop(number)
            await progress(number != 0)
            await cluster.start(number)
        is_running = False
        await asyncio.gather(*writers)
        assert sorted(event.txid for event in view.events) == sorted(committed)
        await cluster.agree(view.position)
        assert view.seen == logged(cluster.replicas[0])

    with_ports(work, members=3, regions=REGIONS, leader_preferred="node-0")


def test_a_lost_verdict_is_learned_from_another_member() -> None:
    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster, "east")
        cluster.mute(client, 0)
        first, second = await asyncio.gather(client.submit(put(1, 0, b"a")), client.submit(put(2, 0, b"a")))
        assert (first.outcome, first.position) == (Outcome.COMMITTED, 1)
        assert (second.outcome, second.winner) == (Outcome.CONFLICT, 1)
        assert (await cluster.commit(3)).position == 2
        await client.reached(2)
        assert [event.txid for event in view.events] == [1, 3]

    with_ports(work, members=3, regions=REGIONS)


def test_a_repeated_proposal_that_left_the_conflict_window_is_unknown_and_does_not_commit_again() -> None:
    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster)
        replica = cluster.replicas[0]
        cluster.mute(client, 0)
        sent = asyncio.ensure_future(client.submit(put(1, 0, b"a", kind=WriteKind.UNCHECKED)))
        await reached(replica, 1)
        replica.clock.observe(replica.frontier.commit_ts + 2 * replica.settings.window_us)
        await cluster.commit(2)
        cluster.cut(client, 0)
        cluster.heal()
        assert (await sent).outcome is Outcome.UNKNOWN
        assert replica.frontier.position == 2

    with_ports(work)


# ---- large transactions ---------------------------------------------------------------------------------------------


def test_a_large_transaction_survives_its_member_and_the_leader_and_is_staged_early() -> None:
    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster, "east", is_gateway=True)
        storage, view = await following(cluster, "east", early=True)

        async def chunks() -> AsyncIterator[list[Write]]:
            for chunk in range(40):
                if chunk in (10, 25):
                    number = 0 if chunk == 10 else cluster.number_of(await cluster.leader())
                    await cluster.crash(number)
                    await cluster.start(number)
                yield rows(chunk)
            await until(lambda: len(view.staged.get(1, ())) == 40 * 40)

        header = Proposal(1, 0, [(SYSTEM, b"last", 0)], catalog_changes=[5])
        assert (await client.propose_large(header, chunks())).committed
        await storage.reached(1)
        (event,) = view.events
        assert event.writes == [write for chunk in range(40) for write in rows(chunk)] + header.writes
        assert (event.catalog_changes, view.published) == ([5], [1])
        await cluster.agree(1)
        await until(lambda: not any(each.forwarder.fragment_bytes for each in cluster.replicas.values()))

    with_ports(work, members=3, regions=REGIONS, **TINY)


def test_staged_rows_are_completed_from_the_log_or_discarded() -> None:
    async def work(cluster: PortCluster) -> None:
        storage, view = await following(cluster, early=True)
        replica = cluster.replicas[0]
        large = {txid: replica.begin_large(txid, 0) for txid in (1, 2, 3)}
        for txid, each in large.items():
            await each.add(rows(txid))
            await each.add(rows(10 + txid))
        await until(lambda: [len(each) for each in view.staged.values()] == [80] * 3)
        storage.restage()
        assert not view.staged
        large[2].abandon()
        await until(lambda: {txid: len(each) for txid, each in view.staged.items()} == {1: 80, 3: 80})
        cluster.cut(storage, 0)
        await large[1].add(rows(20))
        await large[1].add(rows(21))
        assert (await large[1].commit(Proposal(1, 0, catalog_changes=[9]))).committed
        assert not (await large[3].commit(put(3, 0, b"1-0"))).committed
        assert (await replica.propose_large(Proposal(4, 0), [rows(30), rows(31)])).committed
        cluster.heal()
        await until(lambda: view.position == 2 and not view.staged)
        first = view.events[0]
        assert (first.writes, first.catalog_changes) == (rows(1) + rows(11) + rows(20) + rows(21), [9])
        assert view.published == [1]
        assert view.seen[1:] == logged(replica)[5:]

    with_ports(work, **TINY)


@pytest.mark.parametrize(("lacking", "is_pushed"), [(3, True), (12, False)])
def test_a_few_lacking_fragments_come_with_the_commit(lacking: int, is_pushed: bool) -> None:
    async def work(cluster: PortCluster) -> None:
        storage, view = await following(cluster, early=True)
        replica, feed = cluster.replicas[0], cluster.member_ports[0].feed
        await until(lambda: all(each.wants_fragment for each in feed.receivers.values()))
        view.is_behind = True  # it takes one more fragment
        large = replica.begin_large(1, 0)
        await large.add(rows(0))
        await until(lambda: view.staged)
        for chunk in range(1, lacking):
            await large.add(rows(chunk))
        pages: list[object] = []
        decode, handler = cluster.endpoints[0].handlers[messages.READ.name]
        cluster.endpoints[0].handlers[messages.READ.name] = decode, lambda *each: pages.append(handler(*each))
        assert (await large.commit(Proposal(1, 0))).committed
        await storage.reached(1)
        assert view.events[0].writes == [write for chunk in range(lacking) for write in rows(chunk)]
        assert (view.published, not pages) == ([1], is_pushed)

    with_ports(work, **TINY)


def test_the_feed_resumes_inside_a_large_event_at_another_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed_server, "PAGE_BYTES", 5000)

    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster, "east")
        view.on_event = lambda event: event.part == 11 and cluster.cut(client, 0)  # type: ignore[func-returns-value]
        verdict = await client.submit(Proposal(1, 0, [write for chunk in range(30) for write in rows(chunk)]))
        assert verdict.committed
        assert cluster.member_of(client) != 0
        await cluster.agree(1)
        assert view.seen == logged(cluster.replicas[0])
        assert view.parts > 15

    with_ports(work, members=3, regions=REGIONS, **TINY)


# ---- predicting conflicts -------------------------------------------------------------------------------------------


def test_a_gateway_predicts_what_the_members_decide_without_receiving_large_rows() -> None:
    chance = Random(1)
    keys = [bytes([0, 0, 7, table, 0, 0, row]) for table in range(4) for row in range(200)]
    kinds = [WriteKind.INSERT, WriteKind.UPDATE, WriteKind.DELETE, WriteKind.ENTRY_PUT]

    async def work(cluster: PortCluster) -> None:
        client, view = await following(cluster, "east", is_gateway=True)
        snapshots = [0]
        for txid in range(1, 61):
            if txid % 20 == 10:  # the next events come from an event log
                cluster.heal()
                cluster.cut(client, cluster.member_of(client))
            size = {0: 190, 1: 60}.get(txid % 8, 2)  # bulk, large or small
            chosen = chance.sample(keys[(start := 200 * chance.randrange(4)) : start + 200], size + 1)
            writes = [(key, b"x" * 100, chance.choice(kinds)) for key in chosen[1:]] + [(SYSTEM + chosen[0], b"s", 8)]
            locks = [(chosen[0], int(chance.choice([*LockStrength])))]
            changes = [1000 + txid] * (txid % 7 == 0)
            verdict = await client.submit(Proposal(txid, snapshots[-1], writes, locks, catalog_changes=changes))
            assert verdict.committed
            assert view.rows[SYSTEM + chosen[0]] == b"s"
            locked = client.adjudicator.predict_conflict(0, snapshots[-1], {chosen[0]: (b"", 0)}, {}, (), {})
            assert locked is not None
            assert locked.winner == txid
            snapshots.append(verdict.commit_ts)
        await cluster.agree(60)
        outcomes = set()
        for _ in range(2000):
            table = chance.choice(keys)[:4]
            question = (
                0,
                chance.choice(snapshots[-chance.choice([3, 10, 61]) :]),
                {chance.choice(keys): (b"", int(chance.choice(kinds)))},
                {chance.choice(keys): int(chance.choice([*LockStrength]))},
                [(table, table + b"\xff")] * (chance.random() < 0.2),
                {1000 + chance.randrange(60): 0},
            )
            own, theirs = (each.adjudicator.predict_conflict(*question) for each in (client, cluster.replicas[0]))
            assert (own and own.outcome) == (theirs and theirs.outcome)
            outcomes.add(own and own.outcome)
        assert outcomes == {None, Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT}
        parts = [event for event in view.events if event.more]
        assert {event.bulk for event in parts} == {False, True}
        assert not any(value == b"x" * 100 for event in parts for _, value, _ in event.writes)
        for position in {event.position for event in parts}:
            written = [write for event in parts if event.position == position for write in event.writes]
            counts = [int.from_bytes(value) if len(key) == 4 else 1 for key, value, _ in written]
            assert sum(counts) == (191 if position % 8 == 0 else 61)

    with_ports(work, members=3, regions=REGIONS, bulk_keys_max=100, **TINY)


def test_a_gateway_renews_a_snapshot_that_has_left_the_window_and_bounds_its_memory() -> None:
    async def work(cluster: PortCluster) -> None:
        client, _ = await following(cluster, is_gateway=True)
        replica = cluster.replicas[0]
        client.adjudicator.kept_since = old = (await cluster.commit(1)).commit_ts
        await replica.submit(put(2, old, *[b"2-%d" % each for each in range(33_000)]))  # seals a generation
        replica.clock.observe(old + 2 * replica.settings.window_us)
        await client.reached((await cluster.commit(3)).position)
        assert (await client.submit(put(4, old, b"a"))).outcome is Outcome.TOO_OLD
        assert (await client.propose_large(Proposal(5, old), [[(PREFIX + b"a", b"", 0)]])).committed
        assert not (await client.propose_large(Proposal(6, old), [[(PREFIX + b"2-7", b"", 0)]])).committed
        assert client.adjudicator.predict_conflict(0, old, {PREFIX + b"b": (b"", 0)}, {}, (), {}) is None
        client.adjudicator.keys_max = 1000
        await client.reached((await cluster.commit(7)).position)
        verdict = client.adjudicator.predict_conflict(0, old, {PREFIX + b"b": (b"", 0)}, {}, (), {})
        assert verdict is not None
        assert verdict.outcome is Outcome.TOO_OLD

    with_ports(work)
