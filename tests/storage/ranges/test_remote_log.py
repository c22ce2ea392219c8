"""The event log as a stateless gateway reads it.

Goal: every lookup, record, LSN and error equals that of a member's own log, also across a change of member.

Method: replicas and a journal client in one process. The member's `EventLog` is the reference.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from typing import Any

import pytest

from journal.event import Proposal, Write
from journal.log import lookup
from journal.log.event_log import EventLog, LocatedEvent, LocatedRecord
from journal.remote.client import JournalClient
from storage import waiting
from storage.encoding import keys
from storage.ranges import remote_log
from storage.ranges.remote_log import RemoteEventLog
from tests.journal.remote.ports import PortCluster, with_ports

TABLE = keys.prefix(2000, 0)


async def connect(cluster: PortCluster) -> tuple[JournalClient, RemoteEventLog]:
    client = await cluster.client()
    client.subscribe(lambda _: None, 0, rows=False)
    log = RemoteEventLog(client)
    await log.start()
    return client, log


async def commit(client: JournalClient, numbers: range, *, value_bytes: int = 3000) -> None:
    """Commit one transaction per number, five at a time, so that records hold several events."""
    for first in numbers[::5]:
        snapshot = client.frontier.commit_ts
        proposals = [
            Proposal(
                number, snapshot, [(TABLE + b"%d" % number, bytes(value_bytes), 0)], [(TABLE + b"l%d" % number, 1)]
            )
            for number in range(first, first + 5)
        ]
        assert all(verdict.committed for verdict in await asyncio.gather(*map(client.submit, proposals)))


async def commit_large(client: JournalClient, txid: int, chunks_count: int = 4) -> None:
    async def chunks() -> AsyncIterator[list[Write]]:
        for chunk in range(chunks_count):
            yield [(TABLE + b"%d.%d.%d" % (txid, chunk, row), bytes(2000), 0) for row in range(100)]

    assert (await client.propose_large(Proposal(txid, client.frontier.commit_ts), chunks())).committed


def flat(records: Iterable[LocatedRecord]) -> list[tuple[Any, ...]]:
    return [(each.record.term, each.last, each.is_complete, each.place.lsn, each.record.payload) for each in records]


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except IndexError as error:
        return str(error)


def compare(own: EventLog, remote: RemoteEventLog, events: list[LocatedEvent]) -> None:
    assert (remote.lsn, remote.position, remote.first_position) == (own.lsn, own.position, own.first_position)
    for event, lsn, end_lsn in events[:: len(events) // 12] + [each for each in events if each.event.part]:
        for function, value in (
            (lookup.place_of, event.position),
            (lookup.position_at_lsn, lsn),
            (lookup.position_at_lsn, end_lsn - 1),
            (lookup.position_after, event.commit_ts - 1),
            (lookup.position_after, event.commit_ts),
            (lambda log, position: flat(log.records(position)), event.position),
        ):
            assert outcome(function, remote, value) == outcome(function, own, value)
        if event.position >= own.first_position:
            assert remote.find("lsn", end_lsn - 1) == (event.position, event.commit_ts, lsn)
    for position in own.position + 1, own.position + 2:
        assert outcome(lookup.lsn_of, remote, position) == outcome(lookup.lsn_of, own, position)
    assert lookup.position_at_lsn(remote, 2**64 - 1) == lookup.position_after(remote, 2**64) == own.position + 1


def test_lookups_and_records_equal_the_members_before_and_after_a_removal() -> None:
    async def work(cluster: PortCluster) -> None:
        client, log = await connect(cluster)
        await commit(client, range(1, 101))
        await commit_large(client, 1000)
        await commit(client, range(101, 201))
        own = cluster.replicas[0].events
        events = [each for record in own.records(1) for each in record.events("log")]
        await waiting.call(compare, own, log, events)
        own.remove_before(own.beginnings()[0])
        assert log.first_position == 1 < own.first_position
        found = await waiting.call(lookup.some_records, log, 1, None)
        assert found[0].record.term == own.first_position
        while client.status.first_position == 1:  # noqa: ASYNC110 - cached lookups expire with the member's status
            await asyncio.sleep(0.01)
        await waiting.call(compare, own, log, events)

    with_ports(work, event_segment_bytes=256 << 10)


def test_new_events_get_the_members_lsns_and_cost_no_request_each() -> None:
    async def work(cluster: PortCluster) -> None:
        client, log = await connect(cluster)
        await commit(client, range(1, 11))
        handlers, requests = cluster.endpoints[0].handlers, list[object]()
        decode, handler = handlers["log.find"]
        handlers["log.find"] = decode, lambda *arguments: (requests.append(arguments), handler(*arguments))  # type: ignore[assignment,func-returns-value]
        received: list[LocatedEvent] = []
        log.on_append = received.extend
        for first in 100, 200:
            await commit(client, range(first, first + 50), value_bytes=first)
            while not received or received[-1].event.position < log.position:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            await commit_large(client, first * 10)
        own = [each for record in cluster.replicas[0].events.records(11) for each in record.events("log")]
        expected = [each for each in own if each.event.position > 10 and not (each.event.more or each.event.part)]
        assert [(each.event.position, *each[1:]) for each in received] == [
            (each.event.position, *each[1:]) for each in expected
        ]
        assert len(requests) == 2  # at the start, and after the first large event

    with_ports(work)


def test_reading_continues_at_another_member_inside_a_large_event() -> None:
    async def work(cluster: PortCluster) -> None:
        client, log = await connect(cluster)
        await commit(client, range(1, 21))
        await commit_large(client, 1000, 8)
        await commit(client, range(21, 41))
        records, found = log.records(1, read_bytes=1), list[LocatedRecord]()
        while sum(not each.is_complete for each in found) < 2:
            found.append(await waiting.call(next, records))
        await cluster.crash(cluster.member_of(client))
        found += await waiting.call(list, records)
        assert flat(found) == flat(cluster.replicas[cluster.member_of(client)].events.records(1))

    with_ports(work, members=3)


def test_reads_fail_without_a_member_and_inline_lookups_can_be_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: PortCluster) -> None:
        client, log = await connect(cluster)
        await commit(client, range(1, 6))
        with pytest.raises(waiting.WouldBlock) as blocked:
            log.find("position", 3)
        assert blocked.value.pending is not None
        await waiting.call(waiting.wait, blocked.value.pending)
        assert log.find("position", 3) == cluster.replicas[0].events.find("position", 3)
        monkeypatch.setattr(remote_log, "ANSWER_SECONDS_MAX", 0.1)
        await cluster.crash(0)
        with pytest.raises(waiting.ReadFailed, match="no journal member has answered") as failed:
            await waiting.call(partial(lookup.position_after, log, 0))
        assert failed.value.sqlstate == "57P03"

    with_ports(work)
