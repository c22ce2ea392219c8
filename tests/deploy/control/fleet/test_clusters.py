"""Multi-region clusters through AWS's client, on a fleet with one host in each of three regions."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner

from deploy.control.fleet.identity import read_host
from deploy.control.service import audit
from deploy.control.service.client import ServiceError
from deploy.server.admin.api import fetch_node_state
from deploy.tools.cli.main import main
from journal.channel import Endpoint
from journal.configuration import Peer
from journal.runtime.host import real_environment
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, boreal, until
from tests.deploy.control.service.aws import QUICKLY, cluster_command, denying, fetch, refused
from tests.wan import SMALL_WAN

pytestmark = [pytest.mark.xdist_group("fleet"), pytest.mark.timeout(600)]
INVALID = "ValidationException"


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("fleet"), EAST, OHIO, WEST, idle_seconds=0.3) as started:
        yield started


def test_the_console_shows_an_account_only_its_clusters_and_wakes_none(fleet: Fleet) -> None:
    host, account = fleet.services[2], "555555555555"
    tenant = host.new_key(account=account)
    viewer = host.new_key(account=account, actions=["dsql:ListClusters", "dsql:GetCluster"])
    [cluster, _] = host.call("CreateNamedCluster", tenant, name="seen", regions=[EAST, OHIO])["regions"]
    named = {"identifier": cluster["identifier"]}
    own, operators = host.call("GetOverview", tenant), host.call("GetOverview")
    assert [(each["name"], len(each["members"])) for each in own["clusters"]] == [("seen", 3)]
    assert [fleet.name(0) in str(each) for each in (own, operators)] == [False, True]
    assert fleet.name(0) not in str(host.call("GetOverview", host.new_key(actions=viewer.actions)))
    assert cluster["identifier"] not in str(operators)
    for key, message in ((host.key, "does not exist"), (viewer, "DbConnectAdmin")):
        with pytest.raises(ServiceError, match=message):
            host.call("GetClusterStatus", key, **named)
    with pytest.raises(ServiceError, match="ListClusters"):
        host.call("GetOverview", host.new_key(actions=["dsql:GetFleet"]))

    def is_asleep() -> bool:
        report, [listed] = host.call("GetClusterStatus", tenant, **named), host.call("GetOverview", tenant)["clusters"]
        return not any(report.values()) and {each["state"] for each in listed["members"]} == {"asleep"}

    began = time.monotonic()
    until(is_asleep)
    assert not any(fleet.root.glob(f"*/*/clusters/{cluster['identifier']}/data"))
    with psycopg.connect(host.call("GetClusterUrl", tenant, name="seen")["url"]) as connection:
        connection.execute("SELECT 1")  # the open transaction keeps the cluster awake
        until(lambda: (host.call("GetClusterStatus", tenant, **named)["status"] or {}).get("region") == EAST)
        connection.commit()
        until(is_asleep)  # the node pauses for its idle session
    lines = (host.directory / audit.FILE_NAME).read_text().splitlines()
    count = sum("GetClusterStatus" in line and tenant.id in line for line in lines)
    assert 1 <= count <= 2 + (time.monotonic() - began) // 60
    host.call("DeleteNamedCluster", tenant, name="seen", force="true")


def test_a_pair_is_created_used_and_deleted(fleet: Fleet) -> None:
    east, ohio = fleet.client(EAST, 2), fleet.client(OHIO, 1)
    first, second = fleet.pair()
    one, other = {"identifier": first["identifier"]}, {"identifier": second["identifier"]}
    assert (first["status"], second["status"]) == ("PENDING_SETUP", "PENDING_SETUP")
    ohio.get_waiter("cluster_active").wait(**other, WaiterConfig=QUICKLY)
    properties = {"witnessRegion": WEST, "clusters": [first["arn"], second["arn"]]}
    assert east.get_cluster(**one)["multiRegionProperties"] == properties
    refused("ResourceNotFoundException", "does not exist", east.get_cluster, **other)
    assert first["arn"] not in [each["arn"] for each in ohio.list_clusters()["clusters"]]
    east.update_cluster(**one, multiRegionProperties=properties)
    refused(INVALID, "only while", east.update_cluster, **one, multiRegionProperties={**properties, "clusters": []})

    fleet.run(0, first, "CREATE TABLE t AS SELECT 1 AS id")
    fleet.sleep()
    fleet.run(1, second, "INSERT INTO t VALUES (2)")
    assert fleet.run(2, first, "SELECT sum(id), host(inet_client_addr()) FROM t") == [(3, "127.0.0.1")]

    assert east.delete_cluster(**one)["status"] == "PENDING_DELETE"
    assert east.update_cluster(**one, deletionProtectionEnabled=True)["status"] == "ACTIVE"
    assert ohio.delete_cluster(**other)["status"] == "PENDING_DELETE"
    assert fleet.run(1, second, "SELECT count(*) FROM t") == [(2,)]
    east.update_cluster(**one, deletionProtectionEnabled=False)
    assert east.delete_cluster(**one)["status"] == "DELETING"
    ohio.get_waiter("cluster_not_exists").wait(**other, WaiterConfig=QUICKLY)
    until(lambda: not any(any(fleet.root.glob(f"*/*/clusters/{each['identifier']}*")) for each in (first, second)))


@pytest.mark.release
def test_a_cluster_that_wakes_plans_its_recent_statements(fleet: Fleet) -> None:
    cluster, _ = fleet.pair()
    fleet.run(0, cluster, "CREATE TABLE t (id int PRIMARY KEY, v int)")
    data, processes = fleet.data(0) / "clusters" / cluster["identifier"] / "data", set()

    def plan_count() -> int:
        state = json.loads(fetch_node_state(data))
        return int(re.findall(r"^boreal_cached_plans (\d+)", state["metrics"], re.MULTILINE)[0])

    for number in range(3):  # The last process gets its statements from one that has only used plans of the warm-up.
        with fleet.connect(0, cluster) as connection:
            connection.execute("BEGIN")  # The open transaction keeps the cluster awake.
            connection.execute("SELECT 1")
            if number:
                until(lambda: plan_count() >= 4)
            connection.execute(f"SELECT v FROM t WHERE id = {number}".encode())
            connection.execute("SELECT count(*) FROM t a JOIN t b ON a.v = b.id WHERE a.id > %s", [number])
            connection.execute("UPDATE t SET v = 0 WHERE id = %s", [number])
            assert plan_count() == 4
            processes.add((data / "lock").read_text())
        fleet.sleep()
    assert len(processes) == 3


def test_injected_faults_reach_nodes_proxies_and_hosts(fleet: Fleet) -> None:
    first, _ = fleet.pair()
    fleet.run(0, first, "CREATE TABLE t (id int)")
    fleet.sleep()  # new processes read the delays before they connect
    fleet.faults.set_wan(dict.fromkeys(SMALL_WAN, 60_000))
    with fleet.connect(0, first) as direct, fleet.connect(1, first) as proxied:

        def seconds_of(connection: psycopg.Connection[Any], statement: bytes) -> float:
            began = time.monotonic()
            connection.execute(statement)
            return time.monotonic() - began

        assert min(seconds_of(direct, b"INSERT INTO t VALUES (1)") for _ in range(10)) >= 0.06
        assert min(seconds_of(proxied, b"") for _ in range(10)) >= 0.06
        fleet.faults.set_wan(SMALL_WAN)
    fleet.faults.partition([2])
    until(lambda: f"host {fleet.name(2)} is silent" in fleet.status().problems)
    fleet.faults.heal()
    fleet.settle()


def test_a_proxied_session_outlives_the_restart_of_its_regions_only_node(fleet: Fleet) -> None:
    first, _ = fleet.pair()
    fleet.run(0, first, "CREATE TABLE t (id int)")
    lock = fleet.data(0) / "clusters" / first["identifier"] / "data" / "lock"
    with fleet.connect(2, first) as session:
        session.execute("SET app.id = 7; SET default_transaction_isolation = 'read committed'")
        with session.transaction():
            session.execute("INSERT INTO t VALUES (1)")
        os.kill(int(old := lock.read_text()), signal.SIGTERM)
        until(lambda: session.execute("") and lock.read_text() not in ("", old))
        with session.transaction():
            session.execute("INSERT INTO t VALUES (current_setting('app.id')::int)")
        assert session.execute("SELECT sum(id) FROM t").fetchone() == (8,)


def test_the_command_line_reaches_every_region(fleet: Fleet) -> None:
    def run(*words: str, status: int = 0) -> str:
        result = CliRunner().invoke(main, ["service", *words, "--data", str(fleet.data(0))], catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.output

    _, second = fleet.pair()
    name = second["identifier"]
    fleet.run(1, second, "CREATE TABLE t AS SELECT 7")
    assert second["endpoint"] in run("get-cluster", name)
    assert name in run("list-clusters", "--region", OHIO)
    assert second["endpoint"] in run("get-cluster", second["arn"], "--region", EAST)
    assert run("sql", second["endpoint"], "--plain", "-c", "TABLE t") == "7\n"
    assert "boreal status ID" in boreal("sql", "--data", fleet.data(0) / "clusters" / name / "data", status=1)


def test_a_named_cluster_is_created_branched_and_deleted(fleet: Fleet) -> None:
    run, before = partial(cluster_command, fleet.data(0)), len(fleet.client().list_clusters()["clusters"])
    for *words, advice in [
        ("--multi-region",),
        ("--regions", f"{EAST},mars", f"choose from {EAST}"),
        ("--regions", f"{EAST},{OHIO}", "--witness", OHIO, "different regions"),
    ]:
        assert advice in run("create", "shop", *words, status=1)
    assert len(fleet.client().list_clusters()["clusters"]) == before
    url = run("create", "shop", "--multi-region")
    assert re.search(f"shop +{EAST}, {OHIO} +{WEST} +asleep", run("list"))
    fetch(url, "CREATE TABLE t AS SELECT 7")
    in_ohio = run("url", "shop", "--region", OHIO)
    assert fetch(in_ohio, "SELECT *, inet_server_port() FROM t") == [(7, fleet.services[1].addresses.pg_port)]
    assert fetch(run("branch", "shop", "trial"), "TABLE t") == [(7,)]
    assert fetch(run("url", "shop", "--new-password", "--region", OHIO), "TABLE t") == [(7,)]
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        fetch(in_ohio, "SELECT")

    peer = {"identifier": json.loads(run("show", "shop", "--json"))["regions"][1]["identifier"]}
    for action, *words in [
        ("DbConnectAdmin", "url", "shop"),
        ("CreateClusterFromSource", "branch", "shop", "other"),
        ("DeleteCluster", "delete", "shop", "--force"),
        ("UpdateCluster", "delete", "shop", "--force"),
    ]:
        fleet.client(OHIO).put_cluster_policy(**peer, policy=denying(action))
        assert f"not authorized to perform: dsql:{action}" in run(*words, status=1)
    fleet.client(OHIO).delete_cluster_policy(**peer)
    run("delete", "trial")
    run("delete", "shop", "--force")
    assert len(fleet.client().list_clusters()["clusters"]) == before
    refused("ResourceNotFoundException", "does not exist", fleet.client(OHIO).get_cluster, **peer)


def test_peers_accept_each_others_tokens_under_both_policies(fleet: Fleet) -> None:
    (first, second), (unrelated, _) = fleet.pair(), fleet.pair()
    token, foreign = (
        fleet.client().generate_db_connect_admin_auth_token(each["endpoint"]) for each in (first, unrelated)
    )
    fleet.run(1, second, "SELECT")
    fleet.services[1].connect(second, token).close()
    with pytest.raises(psycopg.OperationalError, match="access denied"):
        fleet.services[1].connect(second, foreign)
    for region, each in ((EAST, first), (OHIO, second)):
        fleet.client(region).put_cluster_policy(identifier=each["identifier"], policy=denying("DbConnectAdmin"))
        with pytest.raises(psycopg.OperationalError, match="not authorized"):
            fleet.services[1].connect(second, token)
        fleet.client(region).delete_cluster_policy(identifier=each["identifier"])


@pytest.mark.release
def test_strict_peers_refuse_each_others_tokens_but_share_a_url(fleet: Fleet) -> None:
    made = json.loads(
        cluster_command(fleet.data(0), "create", "strict", "--multi-region", "--profile=dsql-strict", "--json")
    )
    first, second = made["regions"]
    fleet.run(1, second, "SELECT 1")
    with pytest.raises(psycopg.OperationalError, match="access denied"):
        fleet.services[1].connect(second, fleet.client().generate_db_connect_admin_auth_token(first["endpoint"]))
    assert fetch(made["url"], "SELECT 1", port=fleet.services[1].addresses.pg_port) == [(1,)]
    cluster_command(fleet.data(0), "delete", "strict", "--force")


def test_http_is_proxied(fleet: Fleet) -> None:
    first, _ = fleet.pair()
    fleet.run(0, first, "SELECT 1")
    witness, token = fleet.services[2].addresses, fleet.client().generate_db_connect_admin_auth_token(first["endpoint"])
    context = ssl.create_default_context(cafile=witness.ca_file)
    headers = {"Neon-Connection-String": "postgresql://admin@host/postgres", "Authorization": f"Bearer {token}"}
    with closing(HTTPConnection(first["endpoint"])) as connection:
        plain = socket.create_connection((witness.pg_address, witness.pg_port), source_address=("127.0.0.2", 0))
        connection.sock = context.wrap_socket(plain, server_hostname=connection.host)
        connection.request("POST", "/sql", '{"query": "SELECT host(inet_client_addr())"}', headers)
        assert json.load(connection.getresponse())["rows"] == [{"host": "127.0.0.2"}]
    with pytest.raises(psycopg.OperationalError, match="access denied"):  # only the cluster checks passwords
        psycopg.connect(
            host="localhost",
            port=witness.pg_port,
            password="wrong",
            sslmode="require",
            options=f"-c amzn-cluster-id={first['identifier']}",
        )


def test_three_peers_need_no_witness(fleet: Fleet) -> None:
    clients = [fleet.client(region, number) for number, region in enumerate(fleet.regions)]
    clusters = [each.create_cluster(multiRegionProperties={"multiRegionEnabled": True}) for each in clients]
    with pytest.raises(psycopg.OperationalError, match="status is PENDING_SETUP"):
        fleet.connect(1, clusters[0])
    peers = {"multiRegionProperties": {"clusters": [each["arn"] for each in clusters]}}
    with ThreadPoolExecutor() as threads:
        list(
            threads.map(
                lambda dsql, each: dsql.update_cluster(identifier=each["identifier"], **peers), clients, clusters
            )
        )
    fleet.run(2, clusters[2], "CREATE TABLE t AS SELECT 7")
    assert fleet.run(0, clusters[0], "TABLE t") == [(7,)]


def test_requests_that_cannot_be_met(fleet: Fleet) -> None:
    east, ohio = fleet.client(EAST), fleet.client(OHIO)
    refused(INVALID, "needs hosts in 3 zones", east.create_cluster)
    pending = east.create_cluster(multiRegionProperties={"witnessRegion": WEST})["arn"]
    for text, properties in {
        "is required": {},
        "3 different regions": {"witnessRegion": OHIO},
        "no host in eu-west-1": {"witnessRegion": "eu-west-1"},
        "another witnessRegion": {"clusters": [pending]},
        "is not a cluster": {"witnessRegion": WEST, "clusters": [pending.replace(EAST, WEST)]},
        "must be PENDING_SETUP": {"witnessRegion": WEST, "clusters": [fleet.pair()[0]["arn"]]},
    }.items():
        refused(INVALID, text, ohio.create_cluster, multiRegionProperties=properties)
    joining = {"multiRegionProperties": {"witnessRegion": WEST, "clusters": [pending]}}
    foreign = fleet.client(OHIO, key=fleet.services[0].new_key(account="1" * 12))
    refused(INVALID, "is not a cluster of account", foreign.create_cluster, **joining)
    limited = fleet.client(OHIO, key=fleet.services[0].new_key(actions=["dsql:CreateCluster", "dsql:Put*"]))
    refused("AccessDeniedException", "AddPeerCluster", limited.create_cluster, **joining)
    refused("InvalidSignatureException", "valid region", fleet.client("eu-west-1").list_clusters)


def test_calls_on_different_hosts_are_serializable(fleet: Fleet) -> None:
    clients = [fleet.client(EAST, number) for number in range(3)]
    request = {"multiRegionProperties": {"witnessRegion": WEST}, "clientToken": "once"}
    with ThreadPoolExecutor() as threads:
        [arn] = set(threads.map(lambda dsql: dsql.create_cluster(**request)["arn"], clients))
        list(threads.map(lambda n: clients[n % 3].tag_resource(resourceArn=arn, tags={str(n): ""}), range(12)))
    assert len(clients[1].list_tags_for_resource(resourceArn=arn)["tags"]) == 12


def test_keys_and_policies_reach_every_host(fleet: Fleet) -> None:
    first, second = fleet.pair()
    key_id = json.loads(
        boreal("auth", "access-key", "create", "app", "--json", "--data", fleet.data(2)).split("\n")[0]
    )["id"]
    until(lambda: fleet.services[1].keys.find(key_id))
    key = fleet.services[1].keys.find(key_id)
    assert key is not None
    fleet.connect(1, second, key=key).close()
    assert key.secret not in boreal("sql", "--data", fleet.data(0) / "clusters/system/data", "-c", "TABLE records")
    boreal("auth", "access-key", "revoke", key_id, "--data", fleet.data(0))
    with pytest.raises(psycopg.OperationalError, match="access denied"):
        fleet.connect(1, second, key=key)
    deny = {"Effect": "Deny", "Principal": "*", "Action": "dsql:DbConnectAdmin", "Resource": "*"}
    deny["Condition"] = {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [deny]})
    fleet.client(EAST, 1).put_cluster_policy(identifier=first["identifier"], policy=policy)
    with pytest.raises(psycopg.OperationalError, match="access denied"):
        fleet.connect(2, first)
    fleet.connect(2, second).close()
    with pytest.raises(psycopg.OperationalError, match="does not exist"):
        fleet.connect(0, first | {"endpoint": first["endpoint"].replace(first["identifier"], "system")})


def test_a_proxied_client_moves_large_values_and_cancels(fleet: Fleet) -> None:
    first, _ = fleet.pair()
    with fleet.connect(2, first) as connection:
        assert connection.execute("SELECT %s::text", [text := "x" * 5_000_000]).fetchone() == (text,)
        done = threading.Event()
        canceling = threading.Thread(target=until, args=[lambda: connection.cancel() or done.is_set()])
        canceling.start()
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("SELECT pg_sleep(1000)")
        done.set()
        canceling.join()


def test_a_member_has_no_credentials_for_hosts_or_other_clusters(fleet: Fleet) -> None:
    first, _ = fleet.pair()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(fleet.data(0) / "clusters" / first["identifier"] / "peer.key")
    [system] = [each.journal for each in fleet.status().placements if each.key == "system"]

    async def connect(cluster: str, server_name: str) -> None:
        endpoint = Endpoint(real_environment(), cluster, "node-1", "", None, context)
        await endpoint.connect(Peer("node-1", f"{server_name}@127.0.0.1", read_host(fleet.data(0)).port))
        await endpoint.close()

    with fleet.connect(0, first) as connection, connection.transaction():
        asyncio.run(connect(first["identifier"], f"{first['identifier']}-1"))
    for names in (("fleet", "host"), (system, f"{system}-1")):
        with pytest.raises((ConnectionResetError, ssl.SSLError)):  # a refused hello would be ConnectionRefusedError
            asyncio.run(connect(*names))
