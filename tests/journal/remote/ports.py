"""A fixture for tests of gateways and storage nodes: replicas with ports, and clients of them, all in one process.

    async def work(cluster: PortCluster) -> None:
        client = await cluster.client("g1", predicts=True)
        client.subscribe(view := View(), 0)
        assert (await client.submit(put(1, 0, b"a"))).committed
    with_ports(work, members=3)

`cluster.endpoints[number]` is a member's endpoint, for further handlers, and `cluster.on_started` runs after each start
of a member. `crash`, `partition` and `heal` come from `tests.journal.cluster.Cluster`; `cut` and `mute` affect clients.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from journal.channel import Endpoint
from journal.environment import Environment
from journal.remote.client import JournalClient
from journal.remote.port import MemberPort
from journal.runtime.host import SystemClock
from journal.runtime.replica import Replica
from tests.journal.cluster import Cluster, Gates, run
from tests.journal.simulated import Loss, SimulatedDisk


class PortCluster(Cluster):
    """Members with ports on loopback. `regions` gives a member's region by its number; the default is ""."""

    def __init__(self, founders: int = 1, total: int | None = None, **options: Any) -> None:
        super().__init__(founders, total, **options)
        self.regions: dict[int, str] = {}
        self.endpoints: dict[int, Endpoint] = {}
        self.member_ports: dict[int, MemberPort] = {}
        self.clients: list[JournalClient] = []
        self.on_started: list[Callable[[int, Replica, Endpoint], None]] = []

    async def start(self, number: int, **options: Any) -> Replica:
        region = self.regions.get(number, "")
        replica = await super().start(number, region=region, **options)
        if number not in self.witnesses:
            endpoint = Endpoint(replica.environment, replica.settings.cluster, replica.name, region)
            self.endpoints[number], self.member_ports[number] = endpoint, MemberPort(replica, endpoint)
            for callback in self.on_started:
                callback(number, replica, endpoint)
        return replica

    def endpoint(self, name: str, region: str = "") -> Endpoint:
        """Return the endpoint for a new node that is not a member."""
        return Endpoint(Environment(SystemClock(), Random(name), SimulatedDisk(), Gates()), "boreal", name, region)

    async def client(self, name: str = "client", region: str = "", *, predicts: bool = False) -> JournalClient:
        """Return a started client with its own endpoint (`client.endpoint`). It is stopped with the cluster."""
        members = [self.peer(number) for number in range(self.founders)]
        client = JournalClient(self.endpoint(name, region), members, predicts=predicts)
        await client.start()
        self.clients.append(client)
        return client

    def member_of(self, client: JournalClient) -> int:
        """Return the number of the member that a client uses."""
        assert client.channel is not None
        return int(client.channel.name.removeprefix("node-"))

    def gate_of(self, client: JournalClient) -> Gates:
        gate = client.environment.network
        assert isinstance(gate, Gates)
        return gate

    def cut(self, client: JournalClient, number: int) -> None:
        """Close a client's connection to a member, and refuse new ones until `heal`."""
        self.gate_of(client).cut(self.ports[number])

    def mute(self, client: JournalClient, number: int) -> None:
        """Make a client receive nothing more from a member, which notices nothing, and refuse new connections."""
        self.gate_of(client).blocked.add(self.ports[number])
        for writer in self.gate_of(client).open[self.ports[number]]:
            if not writer.is_closing():
                writer.transport.pause_reading()  # type: ignore[attr-defined]

    def heal(self) -> None:
        super().heal()
        for client in self.clients:
            self.gate_of(client).blocked.clear()

    async def crash(self, number: int, loss: Loss = Loss.NOTHING) -> None:
        endpoint = self.endpoints.pop(number, None)
        for channel in endpoint.channels if endpoint else ():
            channel.close()  # first, so that no last message is sent
        await super().crash(number, loss)
        if endpoint is not None:
            await endpoint.close()

    async def drain(self, number: int) -> None:
        """Stop a member gracefully."""
        await self.replicas.pop(number).stop()
        await self.endpoints.pop(number).close()

    async def stop(self) -> None:
        for client in self.clients:
            await client.stop()
            await client.endpoint.close()
        for number in [*self.replicas]:
            await self.crash(number)


def with_ports(
    work: Callable[[PortCluster], Awaitable[None]],
    *,
    members: int = 1,
    regions: dict[int, str] | None = None,
    witness: int | None = None,
    **options: Any,
) -> None:
    """Run `work` on a new cluster. `options` are `ReplicaSettings`."""

    async def main() -> None:
        cluster = PortCluster(members, **options)
        cluster.regions = regions or {}
        cluster.witnesses = set() if witness is None else {witness}
        for number in range(members):
            await cluster.start(number)
        try:
            await work(cluster)
        finally:
            await cluster.stop()

    run(main())
