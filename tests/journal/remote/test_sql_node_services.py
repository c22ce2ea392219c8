"""At most one node is in charge of the cluster-wide jobs at any time, and one is after every failure.

Method: three members and two gateways run in one process, with a short lease. Members 0 and 1 serve no SQL, and member
2 does. Every wait of the test checks every few milliseconds who is in charge.
"""

from __future__ import annotations

import asyncio

import pytest

from journal.proposals.transaction_ids import node_of_transaction
from journal.remote import sql_node_services
from journal.remote.messages import SQL_MEMBERS, TRANSACTION_ID
from journal.remote.sql_node_services import JobLease, SqlNodeServices
from tests.journal.cluster import Gates, run
from tests.journal.remote.ports import PortCluster

FULL_NODE = 2


def test_one_node_is_in_charge_through_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sql_node_services, "JOB_LEASE_SECONDS", 0.5)
    monkeypatch.setattr(sql_node_services, "_ASK_SECONDS", 0.02)
    cluster = PortCluster(3)
    services: dict[int, SqlNodeServices] = {}
    leases: dict[str, JobLease] = {}
    asked = [0]

    async def lead(number: int) -> None:
        while (leader := await cluster.leader()) is not cluster.replicas[number]:
            leader.members.transfer(f"node-{number}", lambda _: None)
            for _ in range(20):
                await in_charge()

    async def in_charge() -> str:
        await asyncio.sleep(0.005)
        found = [name for name, lease in leases.items() if lease.is_held]
        found += ["full node"] if services[FULL_NODE].leads_alone else []
        assert len(found) <= 1
        return "".join(found)

    async def wait_for(leader: int, *names: str) -> str:
        asked[0] = leader
        while (name := await in_charge()) not in names:
            await lead(leader)
        return name

    async def work() -> None:
        cluster.regions = dict.fromkeys(range(3), "north")
        for number in range(3):
            replica = await cluster.start(number, runs_sql=number == FULL_NODE)
            services[number] = SqlNodeServices(replica, cluster.endpoints[number])
        endpoints = {name: cluster.endpoint(name, "north") for name in ("g1", "g2")}
        leases.update({name: JobLease(each, lambda: cluster.peer(asked[0])) for name, each in endpoints.items()})
        tasks = [asyncio.create_task(lease.run()) for lease in leases.values()]
        try:
            first = await wait_for(0, "g1", "g2")
            (second,) = leases.keys() - {first}
            gate = endpoints[first].environment.network
            assert isinstance(gate, Gates)
            gate.cut(cluster.ports[0])
            await wait_for(0, second)
            await lead(FULL_NODE)  # the holder still asks the old leader, and must be waited out
            await wait_for(FULL_NODE, "full node")
            await wait_for(1, "g1", "g2")
            channel = await endpoints[second].connect(cluster.peer(1))
            assert node_of_transaction(await channel.call(TRANSACTION_ID, 0)) == 1
            assert await channel.call(SQL_MEMBERS, "north") == {"node-2": cluster.peer(FULL_NODE)}
            assert not await channel.call(SQL_MEMBERS, "south")
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await asyncio.gather(*(each.close() for each in endpoints.values()))
            await cluster.stop()

    run(work())
