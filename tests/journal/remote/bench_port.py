"""Benchmark of members without tables. Run `python -m tests.journal.remote.bench_port [DIRECTORY]`.

Three members run as processes, each with a storage view of the system keys. This process is their clients. One of them
submits 1 to 1,000 proposals at a time and waits for the verdicts; the proposals resemble pgbench's simple update. The
table gives the CPU time of each process in µs per transaction, including fsync but without TLS. "per receiver" is the
increase at the serving member for each further client that follows the feed.

`--profile` prints the leader's profile at batches of 100 instead. `--large` commits a million rows, with one member, a
gateway and a storage node in this process, and prints their CPU time between the verdict and its effects.
"""

from __future__ import annotations

import asyncio
import cProfile
import pstats
import sys
import tempfile
import time
from pathlib import Path

import msgspec
import uvloop

from deploy.server.node.process import tune_garbage_collection
from journal.adjudication.adjudicator import Adjudicator
from journal.channel import Channel, Endpoint, Kind, Reply, encode
from journal.configuration import Peer
from journal.event import Event, Proposal, Verdict
from journal.remote.client import JournalClient
from journal.remote.port import MemberPort
from journal.runtime.host import real_environment
from journal.runtime.replica import Replica, ReplicaSettings
from loadtest.target import free_ports
from storage.encoding.bounds import SYSTEM_KEYS
from storage.view import StorageView
from tests.journal.bench_commit import proposal_of

CPU = Kind[int, float]("cpu")
PROFILE = Kind[bool, bool]("profile")

NAMES = ("leader", "serving", "third")
SECONDS = 2.0
FURTHER_RECEIVERS = 8


async def member(name: str, directory: str, peers: list[Peer]) -> None:
    own = next(peer for peer in peers if peer.name == name)
    settings = ReplicaSettings(NAMES.index(name), name, region=name, directory=directory, leader_preferred="leader")
    others = [peer for peer in peers if peer is not own]
    replica = Replica(real_environment(), settings, address=(own.host, own.port), peers=others)
    await replica.start()
    view = StorageView(Path(directory) / "view", bounds=SYSTEM_KEYS, later=lambda work: loop.call_later(0.001, work))
    loop, profile = asyncio.get_running_loop(), cProfile.Profile()
    replica.subscribe(view.apply, 0, view)
    endpoint = Endpoint(replica.environment, settings.cluster, name, name)
    MemberPort(replica, endpoint)

    def on_profile(channel: Channel, starts: bool, reply: Reply) -> None:
        if starts:
            profile.enable()
        else:
            pstats.Stats(profile).sort_stats("tottime").print_stats(25)
            sys.stdout.flush()
        reply(True)

    endpoint.serve(CPU, lambda channel, _, reply: reply(time.process_time()))
    endpoint.serve(PROFILE, on_profile)
    tune_garbage_collection()
    await replica.lifetime.failed


class Load:
    """The clients, and channels for asking the members for their CPU time."""

    def __init__(self, peers: list[Peer]) -> None:
        self.peers = peers
        self.number = 0
        self.channels: list[Channel] = []

    async def client(self, region: str, *, predicts: bool = False) -> JournalClient:
        client = JournalClient(Endpoint(real_environment(), "boreal", "client", region), self.peers, predicts=predicts)
        await client.start()
        while client.leader_name != "leader" or client.channel is None or client.channel.name != region:  # noqa: ASYNC110 - set-up
            await asyncio.sleep(0.05)
        client.subscribe(lambda events: None)
        return client

    async def cpu(self) -> list[float]:
        return [*[await channel.call(CPU, 0) for channel in self.channels], time.process_time()]

    async def measure(self, client: JournalClient, batch: int) -> list[float]:
        """Return the µs per transaction of each member and of this process."""
        first, before, end = self.number, await self.cpu(), time.monotonic() + SECONDS
        verdicts: list[Verdict] = []
        answered = asyncio.Event()

        def answer(verdict: Verdict) -> None:
            verdicts.append(verdict)
            if len(verdicts) == batch:
                answered.set()

        while time.monotonic() < end:
            for _ in range(batch):
                self.number += 1
                client.propose(proposal_of(self.number, client.frontier.commit_ts), answer)
            await answered.wait()
            assert all(verdict.committed for verdict in verdicts), verdicts
            verdicts.clear()
            answered.clear()
        return [(now - then) * 1e6 / (self.number - first) for now, then in zip(await self.cpu(), before, strict=True)]


async def drive(peers: list[Peer]) -> None:
    load = Load(peers)
    near, direct = await load.client("serving", predicts=True), await load.client("leader", predicts=True)
    load.channels = [await near.endpoint.connect(peer) for peer in peers]
    await direct.stop()
    if "--profile" in sys.argv:
        await load.channels[0].call(PROFILE, True)
        await load.measure(near, 100)
        await load.channels[0].call(PROFILE, False)
        print(load.number, "transactions")
        return
    print("batch  per second   leader  serving    third  gateway  per receiver  leader if it serves")
    for batch in (1, 10, 100, 1000):
        first, began = load.number, time.monotonic()
        alone = await load.measure(near, batch)
        rate = (load.number - first) / (time.monotonic() - began)
        further = [await load.client("serving") for _ in range(FURTHER_RECEIVERS)]
        each = ((await load.measure(near, batch))[1] - alone[1]) / FURTHER_RECEIVERS
        for client in further:
            await client.stop()
        direct = await load.client("leader")
        served = (await load.measure(direct, batch))[0]
        await direct.stop()
        print(f"{batch:5} {rate:11.0f}", *[f"{us:8.1f}" for us in alone], f"{each:13.2f} {served:20.1f}")


def following() -> None:
    """Print a client's CPU time for each event of other nodes, apart from the cost of a message."""
    made = [proposal_of(number, 0) for number in range(1, 100_001)]
    events = [Event(n, n, p.txid, p.provenance, [], [], 0, False, [], False, p.writes) for n, p in enumerate(made, 1)]
    batches = [encode(events[start : start + 100]) for start in range(0, len(events), 100)]
    del made, events
    decode, adjudicator = msgspec.msgpack.Decoder(list[Event]).decode, Adjudicator()
    for what, take in (("decode", len), ("decode and remember its keys", adjudicator.restore)):
        began = time.process_time()
        for batch in batches:
            take(decode(batch))
        print(f"{what}: {(time.process_time() - began) * 10:.2f} µs an event")


async def large(directory: str) -> None:
    peer = Peer("node-0", "127.0.0.1", free_ports(1)[0])
    replica = Replica(real_environment(), ReplicaSettings(directory=directory), address=(peer.host, peer.port))
    await replica.start()
    system, rows = StorageView(Path(directory) / "system", bounds=SYSTEM_KEYS), StorageView(Path(directory) / "rows")
    replica.subscribe(system.apply, 0, system)
    MemberPort(replica, Endpoint(replica.environment, "boreal", peer.name, ""))
    gateway, storage = clients = [
        JournalClient(Endpoint(real_environment(), "boreal", name, ""), [peer], predicts=name == "gateway")
        for name in ("gateway", "storage")
    ]
    for client in clients:
        await client.start()
    gateway.subscribe(lambda events: None, 0, rows=False)
    storage.subscribe(rows.apply, 0, rows)
    await gateway.submit(proposal_of(1, 0))
    await storage.reached(1)

    async def judged() -> float:
        while replica.adjudicator.position < 2:  # noqa: ASYNC110 - measurement
            await asyncio.sleep(0.001)
        return time.thread_time()

    began, at = time.thread_time(), asyncio.ensure_future(judged())
    chunks = (
        [(b"\0\0\x40\x03\0\0" + number.to_bytes(8), b"r" * 110, 0) for number in range(start, start + 4000)]
        for start in range(0, 1_000_000, 4000)
    )
    assert (await gateway.propose_large(Proposal(1, gateway.frontier.commit_ts), chunks)).committed
    await storage.reached(2)
    ended = time.thread_time()
    print(f"{ended - began:.2f} s in all, {(ended - await at) * 1000:.1f} ms after the verdict")
    for client in clients:
        await client.stop()
    await replica.stop()
    system.close()
    rows.close()


async def main(directory: str) -> None:
    ports = [str(port) for port in free_ports(3)]
    command = (sys.executable, "-m", "tests.journal.remote.bench_port", "--member")
    processes = [await asyncio.create_subprocess_exec(*command, name, f"{directory}/{name}", *ports) for name in NAMES]
    try:
        await asyncio.wait_for(drive(peers_on(ports)), 120)
    finally:
        for process in processes:
            process.kill()
            await process.wait()


def peers_on(ports: list[str]) -> list[Peer]:
    return [Peer(name, "127.0.0.1", int(port)) for name, port in zip(NAMES, ports, strict=True)]


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        uvloop.run(member(sys.argv[2], sys.argv[3], peers_on(sys.argv[4:])))
    else:
        following()
        with tempfile.TemporaryDirectory(dir=next((each for each in sys.argv[1:] if each[0] != "-"), None)) as base:
            uvloop.run(large(base) if "--large" in sys.argv else main(base))
