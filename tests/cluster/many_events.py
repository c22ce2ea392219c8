"""Quickly build a local cluster whose journal holds many events.

Usage: python -m tests.cluster.many_events DIR EVENTS

All three nodes run in this process. Each event is a single-row insert, proposed in batches at the leader's replica just
as its gateway would propose it. The production code adjudicates, replicates, fsyncs, applies to both storage views and
compacts. Only the cost of a client is omitted: pgbench reaches 3,000 events per second, and this tool about 9,000.

`boreal sandbox start --data DIR`, and therefore `python -m loadtest.regions join --directory DIR`, can then use the
resulting cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import time
from pathlib import Path
from random import Random

import psycopg
import uvloop

from deploy.server.node.server import Node
from journal.event import Outcome, Proposal, Verdict, WriteKind
from loadtest.regions.join import FILLED_TABLE
from loadtest.regions.measure import TABLES
from storage.catalog.objects import Table
from storage.encoding.keys import KeyColumn, key_encoder, prefix
from storage.encoding.rows import encode_row
from tests.local_cluster import LocalCluster
from tests.member import load_member

UNDECIDED_MAX = 256
ROUND_EVENTS = 20_000
LEADER_SECONDS_MAX = 30.0
_INT8 = 20


async def run(directory: Path, events: int) -> None:
    """Create the cluster if it does not exist, and commit until its journal reaches position `events`."""
    is_new = not (directory / "cluster.json").exists()
    if is_new:
        cluster = LocalCluster.make(directory, settings={"leader_preferred": "n1"})
    else:
        cluster = LocalCluster.open(directory)
    nodes = [Node(load_member(directory / place.name / "boreal.toml", {}, {})) for place in cluster.nodes]
    async with contextlib.AsyncExitStack() as stack:
        await asyncio.gather(*(node.start() for node in nodes))
        for node in nodes:  # the leader stops last
            stack.push_async_callback(node.stop)
        leader = nodes[0]
        async with asyncio.timeout(LEADER_SECONDS_MAX):
            while not (leader.is_ready and leader.replica.is_leader):  # noqa: ASYNC110 - there is no event of it
                await asyncio.sleep(0.05)
        if is_new:
            await asyncio.to_thread(_make_tables, cluster.node("n1").dsn)
        await fill(leader, events)


def _make_tables(dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        for statement in (*TABLES, FILLED_TABLE):
            connection.execute(statement)


async def fill(node: Node, events: int) -> None:
    """Propose single-row inserts until the journal reaches position `events`.

    Proposals that are rejected because of a leader change are replaced by new ones.

    Raises:
        RuntimeError: A proposal was rejected for any other reason.
    """
    view, replica = node.view, node.replica
    assert view is not None
    table = next(
        each for each in view.catalogs.first.objects.values() if isinstance(each, Table) and each.name == "filled"
    )
    key_of = key_encoder(prefix(table.storage, 0), [KeyColumn(_INT8, nullable=False)])
    provenance = (node.config.node.node_id, "postgres", "many_events")
    dependencies = [(table.oid, table.version)]
    chance = Random(replica.frontier.position)
    room = asyncio.Semaphore(UNDECIDED_MAX)
    refused: list[Verdict] = []

    def decided(verdict: Verdict) -> None:
        room.release()
        if verdict.outcome not in (Outcome.COMMITTED, Outcome.UNKNOWN):
            refused.append(verdict)

    began = said = time.monotonic()
    while (missing := events - replica.frontier.position) > 0:
        for _ in range(min(missing, ROUND_EVENTS)):
            await room.acquire()
            identity = chance.getrandbits(63)
            write = (key_of([identity]), encode_row([identity, 1]), int(WriteKind.INSERT))
            txid = replica.transaction_ids.next()
            proposal = Proposal(txid, view.snapshot, [write], dependencies=dependencies, provenance=provenance)
            replica.propose(proposal, decided)
        for _ in range(UNDECIDED_MAX):
            await room.acquire()
        for _ in range(UNDECIDED_MAX):
            room.release()
        if any(verdict.outcome is not Outcome.NOT_LEADER for verdict in refused):
            raise RuntimeError(f"refused: {refused[0].outcome.name} {refused[0].reason}")
        if refused:
            refused.clear()
            await asyncio.sleep(1)
        if time.monotonic() - said > 10:
            said = time.monotonic()
            print(f"{replica.frontier.position} events after {said - began:.0f} s", flush=True)
    print(f"{replica.frontier.position} events after {time.monotonic() - began:.0f} s", flush=True)


def main() -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.many_events",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument("events", type=int, metavar="EVENTS")
    given = parser.parse_args()
    uvloop.run(run(given.directory, given.events))
    return 0


if __name__ == "__main__":
    sys.exit(main())
