"""A revoked key or a Deny takes effect on every connected host, also on one that is busy or cannot write."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import resource
import time
from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

import psycopg
import pytest
from msgspec.structs import replace

from deploy.control.fleet.host_keys import HostKey
from deploy.control.fleet.nodes import LocalNodes
from deploy.control.fleet.registry import Registry
from deploy.control.fleet.state import Host, Node, Placement, Slot, State
from deploy.control.fleet.tasks import Tasks
from deploy.control.service.api import AwsService
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.model import ApiError
from deploy.control.service.operations import Caller
from deploy.control.service.settings import ServiceSettings
from frontend.wire.auth.access_keys import AccessKey
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until
from tests.deploy.control.fleet.one_host import context_with
from tests.deploy.control.service.test_revoked_sessions import wait_for_revocation
from tests.deploy.server.monitoring.test_traces import Trace, collecting

pytestmark = pytest.mark.timeout(900)
DENY = json.dumps({"Statement": {"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnect*", "Resource": "*"}})


@pytest.mark.release
def test_sessions_are_traced_and_revoked_in_every_region(tmp_path: Path) -> None:
    with (
        collecting() as variables,
        patch.dict(os.environ, variables),
        Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=1) as fleet,
    ):
        (east, ohio), key, trace = fleet.pair(), fleet.services[0].new_key(), Trace()
        until(lambda: all(each.keys.find(key.id) for each in fleet.services.values()))
        fleet.run(2, ohio, f"CREATE TABLE t (k int PRIMARY KEY) {trace.comment}")
        until(lambda: any("journal commit" in waits for _, waits in trace.statements()))
        revoked = [fleet.connect(number, each, key=key) for number in fleet.services for each in (east, ohio)]
        with fleet.connect(2, ohio) as denied, fleet.connect(2, east) as kept:
            time.sleep(5)  # the members pause
            fleet.services[2].keys.revoke(key.id)
            revoked_at = time.monotonic()
            for each in revoked:
                wait_for_revocation(each)
            print(f"6 direct and proxied sessions ended within {time.monotonic() - revoked_at:.1f} s")
            fleet.client(OHIO).put_cluster_policy(identifier=ohio["identifier"], policy=DENY)
            wait_for_revocation(denied)
            kept.execute("BEGIN; ROLLBACK")


@pytest.mark.release
def test_a_host_that_cannot_store_a_deny_takes_no_clients(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST) as fleet:
        _, cluster = fleet.pair()
        fleet.run(1, cluster, "SELECT")
        earlier = resource.prlimit(fleet.services[1].pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
        fleet.client(OHIO).put_cluster_policy(identifier=cluster["identifier"], policy=DENY)
        for number in (0, 1):  # the other region's node has the new policy
            with pytest.raises(psycopg.OperationalError, match="access denied"):
                fleet.connect(number, cluster).close()
        assert any("cannot store" in each for each in fleet.status().problems)
        resource.prlimit(fleet.services[1].pid, resource.RLIMIT_FSIZE, earlier)
        fleet.settle()
        with pytest.raises(psycopg.OperationalError, match="access denied"):
            fleet.connect(1, cluster).close()


@pytest.mark.parametrize("changed", ["a" * 26, "peer"])
def test_no_node_runs_with_a_policy_that_could_not_be_replaced(tmp_path: Path, changed: str) -> None:
    settings, name = ServiceSettings(data_directory=str(tmp_path)), "a" * 26
    settings.fleet_key_file.write_text("00" * 32)
    cluster = Cluster(identifier=name, account="0" * 12, placement=name, peers=("peer",))
    member, gateway = Node(1, "host", Slot(EAST, "full", name)), Node(1001, "host", Slot(EAST, "gateway", name))
    store, supervisor = ClusterStore(settings), Mock(demanded=(), remove=AsyncMock())
    links, tasks = Mock(present={}), Tasks()
    links.name = "host"

    async def run(state: State) -> None:
        state.hosts["host"] = Host(name="host", region=EAST, zone="a", address="127.0.0.1", port=7400)
        state.clusters[name], state.placements[name] = cluster, Placement(name, (member.slot,), (member, gateway))
        state.clusters["peer"] = replace(cluster, identifier="peer", peers=(name,))
        trust = Mock(key=HostKey("host"), certificates={})
        context = context_with(
            settings=settings, state=state, links=links, tasks=tasks, store=store, supervisor=supervisor
        )
        nodes = LocalNodes(context, Mock(), trust)
        await nodes._apply()
        (store.directory(name) / "policy.json.tmp").mkdir()  # the member's record cannot be written
        state.clusters[changed] = replace(state.clusters[changed], policy=DENY)
        nodes._stale.add(name)
        with pytest.raises(IsADirectoryError):
            await nodes._apply()
        await asyncio.sleep(0)
        assert {call.args[0] for call in supervisor.remove.mock_calls} == {member.identifier, gateway.identifier}

    with contextlib.closing(State(tmp_path, settings.read_fleet_key())) as state:
        asyncio.run(run(state))


def test_no_change_waits_for_the_sessions_of_a_single_node_that_gets_peers(tmp_path: Path) -> None:
    settings, name = ServiceSettings(data_directory=str(tmp_path)), "a" * 26
    settings.fleet_key_file.write_text("00" * 32)
    founder = Node(1, "host", Slot(EAST, "full", name), is_founder=True)
    links, tasks, drained = Mock(present={}), Tasks(), list[str]()
    links.name = "host"

    async def run(state: State) -> None:
        has_applied = asyncio.Event()

        async def restart(identifier: str) -> None:
            assert asyncio.current_task() is not applying, "an open transaction would delay all later changes"
            await has_applied.wait()
            drained.append(identifier)

        state.hosts["host"] = Host(name="host", region=EAST, zone="a", address="127.0.0.1", port=7400)
        state.clusters[name] = Cluster(identifier=name, account="0" * 12, placement=name)
        state.placements[name] = Placement(name, (founder.slot,), (founder,), last_number=1)
        store, supervisor = ClusterStore(settings), Mock(demanded=(), restart=restart)
        trust, applying = Mock(key=HostKey("host"), certificates={}), asyncio.current_task()
        context = context_with(
            settings=settings, state=state, links=links, tasks=tasks, store=store, supervisor=supervisor
        )
        nodes = LocalNodes(context, Mock(), trust)
        await nodes._apply()

        state.placements[name] = replace(state.placements[name], slots=(founder.slot,) * 3)
        nodes._stale.add(name)
        await nodes._apply()
        has_applied.set()
        await asyncio.sleep(0)
        assert drained == [name]

    with contextlib.closing(State(tmp_path, settings.read_fleet_key())) as state:
        asyncio.run(run(state))


@pytest.mark.parametrize("is_temporary", [False, True])
def test_other_services_refuse_a_key_whose_revocation_arrives_during_the_call(is_temporary: bool) -> None:
    key, control = AccessKey("KEY", "secret", "arn:aws:iam::1:role/a", ("*",), 0), Mock(**{"state.keys": {}})

    async def call(_: object, caller: Caller) -> dict[str, object]:
        control.state.keys[key.id] = replace(key, revoked_at=1)
        caller.require("DeleteCluster", "arn:aws:dsql:region:1:cluster/a")
        return {}

    service = Registry(context_with(state=control.state, control=control), Mock()).guard(AwsService("backup", {}, call))
    with pytest.raises(ApiError, match="security token"):
        asyncio.run(service.call(None, Caller(key.new_session("web", 900) if is_temporary else key, "::1")))
