"""Benchmark of the feed with many receivers. Run `python -m tests.journal.remote.bench_feed [RECEIVERS ...]`.

The first table gives the cost of each step in one process, without sockets, in batches of 100. Half of the receivers
are storage nodes, and each key has two replicas. The second table comes from one member in a process of its own, with
all receivers in this process: the member's CPU time and output for dividing and sending each batch; its status requests
and CPU time in each second in which the receivers are idle, with the keep-alive frames; and its requests and CPU time
when every gateway needs one read barrier. Transactions are those of `bench_port`, and there is no TLS.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import uvloop

from deploy.server.node.process import tune_garbage_collection
from journal.adjudication.adjudicator import Adjudicator
from journal.callbacks import result_of
from journal.channel import Endpoint, Kind
from journal.configuration import Peer
from journal.event import Event
from journal.remote import links, messages, receiver, relays
from journal.remote.client import JournalClient
from journal.remote.port import MemberPort
from journal.remote.shares import COMMON, EVERYTHING, KEYS, Divider, HotKeys, Interest, events_in
from journal.runtime.host import real_environment
from journal.runtime.replica import Replica, ReplicaSettings
from loadtest.target import free_ports
from tests.journal.bench_commit import proposal_of


class Use(NamedTuple):
    """A member's CPU time in all and for the feed, the feed's size, its direct receivers, and their requests."""

    seconds: float
    feed_seconds: float
    feed_bytes: int
    batches_count: int
    direct_count: int
    statuses_count: int
    barriers_count: int


USE = Kind[int, Use]("use")

BATCHES = 200
TICK_SECONDS = 2.0  # unless it is idle, this process cannot keep up with the ticks of a thousand receivers
IDLE_TICK_SECONDS, IDLE_SECONDS = links.TICK_SECONDS, 10


def interest_of(number: int, nodes_count: int) -> Interest:
    """Return two of as many equal parts of the keys of each table and index as there are storage nodes."""
    parts = [(each % nodes_count, each % nodes_count + 1) for each in (number, number + 1)]
    prefixes = (b"\0\0\x40\x01\0\0\x80", b"\0\0\x40\x02\0\0\x80", b"\0\0\x40\x02\0\x01\x80")
    edges = [[(edge * 1_000_000_007 // nodes_count).to_bytes(7) for edge in part] for part in parts]
    return Interest.of([(prefix + low, prefix + high) for prefix in prefixes for low, high in edges])


def spread(number: int) -> int:
    """Return a number for `proposal_of` whose key is far from that of the previous number."""
    return number * 78_047


def cost_us(work: Callable[[Any], object], batches: list[Any]) -> float:
    began = time.thread_time()
    for batch in batches:
        work(batch)
    return (time.thread_time() - began) * 1e6 / len(batches) / 100


def steps(sizes: list[int]) -> None:
    made = [proposal_of(spread(number), 0) for number in range(1, BATCHES * 100 + 1)]
    events = [Event(n, n, p.txid, p.provenance, [], [], 0, False, [], False, p.writes) for n, p in enumerate(made, 1)]
    batches = [events[start : start + 100] for start in range(0, len(events), 100)]
    tune_garbage_collection()
    print("per transaction                     member µs   receiver µs   receiver bytes")
    cases = {"a receiver of everything": [EVERYTHING], "a gateway": [KEYS]}
    cases |= {
        f"one of {size // 2} storage nodes": [interest_of(n, size // 2) for n in range(size // 2)] for size in sizes
    }
    for name, interests in cases.items():
        named, own = {each.share: each for each in interests}, interests[0]
        member_us = cost_us(Divider(named, HotKeys()).divide, batches)
        divided = [*map(Divider(named, HotKeys()).divide, batches)]
        receiver_us = cost_us(partial(events_in, interest=own), divided)
        if own.ranges is None:
            receiver_us += cost_us(Adjudicator().restore, [events_in(each, own) for each in divided])
        size = sum(len(each.get(share, b"")) for each in divided for share in (COMMON, own.share)) / len(events)
        print(f"{name:35} {member_us:9.2f} {receiver_us:13.2f} {size:16.1f}")


async def member(directory: str, port: int) -> None:
    relays.RESPONSIVE_SECONDS = 60
    replica = Replica(real_environment(), ReplicaSettings(directory=directory), address=("127.0.0.1", port))
    await replica.start()
    endpoint = Endpoint(replica.environment, "boreal", "node-0", "")
    feed = MemberPort(replica, endpoint).feed
    published, seconds, size_bytes, count = feed.published, 0.0, 0, 0

    def measured(events: list[Event]) -> None:
        nonlocal seconds, size_bytes, count
        began = time.thread_time()
        published(events)
        for place in feed.trees.direct:
            size_bytes += place.channel._queued_bytes
            place.channel.flush()
        seconds, count = seconds + time.thread_time() - began, count + 1

    def counted(name: str, handler: Any, *request: Any) -> None:
        requests[name] += 1
        handler(*request)

    feed.published = measured  # type: ignore[method-assign]
    requests = {messages.STATUS.name: 0, messages.BARRIER.name: 0}
    for name in requests:
        decode, handler = endpoint.handlers[name]
        endpoint.handlers[name] = decode, partial(counted, name, handler)
    endpoint.serve(
        USE,
        lambda channel, _, reply: reply(
            Use(time.process_time(), seconds, size_bytes, count, len(feed.trees.direct), *requests.values())
        ),
    )
    tune_garbage_collection()
    await replica.lifetime.failed


async def follow(number: int, size: int, peer: Peer, *, is_relayed: bool) -> JournalClient:
    client = JournalClient(Endpoint(real_environment(), "boreal", f"f{number}", ""), [peer])
    listening: Any = await client.endpoint.listen("127.0.0.1", 0)
    await client.start()
    client.want(interest_of(number // 2, size // 2) if number % 2 else KEYS)
    address = Peer(f"f{number}", "127.0.0.1", listening.sockets[0].getsockname()[1])
    client.subscribe(lambda events: None, address=address if is_relayed else None)
    return client


async def measure(peer: Peer, size: int, *, is_relayed: bool) -> str:
    clients: list[JournalClient] = []
    for start in range(0, size, 25):
        chosen = range(start, min(start + 25, size))
        clients += await asyncio.gather(*[follow(each, size, peer, is_relayed=is_relayed) for each in chosen])
    await asyncio.sleep(2 * TICK_SECONDS)
    use = partial(clients[0].call, USE, 0)
    while is_relayed and (await use()).direct_count > 2 * relays.FANOUT:  # noqa: ASYNC110 - set-up
        await asyncio.sleep(0.5)
    row, number, rounds = f"{size:9} {'on' if is_relayed else 'off':>6}", 0, min(BATCHES, BATCHES * 100 // size)
    links.TICK_SECONDS = IDLE_TICK_SECONDS
    await asyncio.sleep(2 * TICK_SECONDS)
    before = await use()
    await asyncio.sleep(IDLE_SECONDS)
    idle, links.TICK_SECONDS = await use(), TICK_SECONDS
    row += f" {(idle.statuses_count - before.statuses_count) / IDLE_SECONDS:16.0f}"
    row += f" {(idle.seconds - before.seconds) / IDLE_SECONDS * 1000:6.1f}"
    await asyncio.sleep(TICK_SECONDS)
    before, began = await use(), time.monotonic()
    for _ in range(rounds):
        assert not any(await asyncio.gather(*[result_of(gateway.barrier) for gateway in clients[::2]]))
    read = await use()
    await asyncio.sleep(time.monotonic() - began)
    idle_seconds = (await use()).seconds - read.seconds
    row += f" {(read.barriers_count - before.barriers_count) / rounds:16.0f}"
    row += f" {(read.seconds - before.seconds - idle_seconds) / rounds * 1000:6.2f}"
    for batch in (1, 100):
        before = await use()
        for _ in range(rounds):
            numbers, number = range(number + 1, number + batch + 1), number + batch
            proposals = [proposal_of(spread(each), clients[0].frontier.commit_ts) for each in numbers]
            verdicts = await asyncio.gather(*map(clients[0].submit, proposals))
            assert all(verdict.committed for verdict in verdicts), verdicts
            for client in clients:
                await client.reached(verdicts[-1].position)
        _, seconds, size_bytes, count, *_ = (now - then for now, then in zip(await use(), before, strict=True))
        row += f" {seconds / count * 1e6:14.0f} {size_bytes / count / 1000:7.1f}"
    await asyncio.gather(*[client.stop() for client in clients])
    await asyncio.gather(*[client.endpoint.close() for client in clients])
    return row


async def main(sizes: list[int]) -> None:
    links.TICK_SECONDS, receiver.RELAY_SECONDS, relays._ATTACH_SECONDS_MAX = TICK_SECONDS, 60, 60
    links.SILENT_TICKS, relays.BARRIER_SECONDS_MAX = 300, 60
    print("receivers relays  idle: requests/s, ms/s  barriers: requests, ms     batch of 1: µs, kB   of 100: µs, kB")
    for size, is_relayed in [(size, is_relayed) for size in sizes for is_relayed in (False, True)]:
        with tempfile.TemporaryDirectory() as directory:
            (port,) = free_ports(1)
            command = ("-m", "tests.journal.remote.bench_feed", "--member", str(Path(directory) / "j"), str(port))
            process = await asyncio.create_subprocess_exec(sys.executable, *command)
            try:
                print(await measure(Peer("node-0", "127.0.0.1", port), size, is_relayed=is_relayed), flush=True)
            finally:
                process.kill()
                await process.wait()


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        uvloop.run(member(sys.argv[2], int(sys.argv[3])))
    else:
        chosen = [int(each) for each in sys.argv[1:]] or [10, 100, 1000]
        steps(chosen)
        uvloop.run(main(chosen))
