"""An operator administers a fleet from a computer that is no host, with only the variables of a `dsql.env`.

The tests run the real commands against simulated hosts, whose sockets have no blocking TLS. The API therefore speaks
plain HTTP here; `tests/deploy/control/fleet/test_operator_commands.py` has TLS and real processes.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from deploy.control.fleet.admission import join
from deploy.control.fleet.commands import (
    CREATE_KEY,
    LIST_TOKENS,
    OPERATOR_REQUESTS,
    PUBLISH,
    RESTART,
    START_ROTATION,
    STATUS,
    TOKEN,
    FleetStatus,
    NewKey,
    OnBehalf,
    Successor,
)
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.state_backup import read_saved_state
from deploy.control.fleet.status import StatusJudge
from deploy.control.service.client import HostAddress, ServiceError, hosts_variables
from deploy.control.service.fleet_keys import FleetKeys
from deploy.control.service.settings import HOST_NAME_FILE_NAME, ServiceSettings
from deploy.server.backup.encryption import new_key
from deploy.server.client_environment import key_variables
from deploy.tools.cli.fleet_admin import fleet_admin
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, OPERATOR_ACTION, AccessKey, Trust, new_credentials
from journal.channel import SILENT_SECONDS
from tests.deploy.control.fleet.test_encrypted_backups import has_plain
from tests.simulation.fleet import faults
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WAN_SECONDS, WEST
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY
from tests.simulation.fleet.system.kernel import Process, kernel


def deployed(*regions: str, **settings: Any) -> Fleet:
    """Return a fleet whose API other computers can reach."""
    pytest.MonkeyPatch().setattr(ServiceSettings, "api_uses_tls", False)  # The run has a process of its own.
    return Fleet(*regions, api_host="0.0.0.0", **settings)


def source(fleet: Fleet) -> Path:
    """Set the variables that `boreal fleet deploy` writes, and return the operator's directory."""
    kept, own = fleet.root / "laptop", fleet.settings(0)
    shutil.copytree(own.tls_directory, kept, ignore=shutil.ignore_patterns("*.key", "server*"))
    hosts = [HostAddress(each.computer.address, own.api_port, own.pg_port) for each in fleet.simulated.hosts]
    os.environ.update(
        **key_variables(fleet.services[0].key),
        **hosts_variables(own.api_url, hosts),
        AWS_ENDPOINT_URL_DSQL=own.api_url,
        AWS_REGION=own.region,
        AWS_CA_BUNDLE=str(kept / "ca.pem"),
        DSQL_PGSSLROOTCERT=str(kept / "ca.pem"),
    )
    return kept


def create_shop(fleet: Fleet, *options: str) -> str:
    """Create a cluster as an operator does, and return its ID in the first region."""
    boreal("cluster", "create", "shop", *options)
    fleet.settle()
    [identifier] = [key for key, name in fleet.status().cluster_names.items() if name == "shop"]
    return str(identifier)


def audited(fleet: Fleet, name: str) -> list[dict[str, object]]:
    files = [file for number in range(len(fleet.regions)) if (file := fleet.data(number) / "audit.log").exists()]
    entries = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    return [each for each in entries if each["eventName"] == name]


@simulated
def test_commands_use_a_host_that_works() -> None:
    with deployed(EAST, EAST, OHIO, WEST) as fleet:
        source(fleet)
        boreal("cluster", "create", "shop", "--multi-region")
        fleet.settle()
        assert "witness" in boreal("status", "shop")
        [token] = boreal("fleet", "token").split()
        [entry] = audited(fleet, "FleetToken")
        assert fleet.services[0].key.id in str(entry["userIdentity"])
        assert token.rpartition("/")[2] not in (fleet.data(0) / "audit.log").read_text()

        # A chosen host carries out a request, unless that would hide which key has obtained access.
        assert (
            fleet_admin(fleet.data(0))
            .ask(TOKEN, OnBehalf(), host=fleet.name(2))
            .startswith(fleet.host(2).computer.address)
        )
        with pytest.raises(ServiceError, match="cannot be forwarded"):
            fleet_admin(None).ask(TOKEN, OnBehalf(), host=fleet.name(2))
        assert len(fleet_admin(None).ask(LIST_TOKENS, True, host=fleet.name(2))[0]) == 2

        # The first host is silent.
        with fleet.frozen(0):
            began = kernel.now
            assert "shop" in boreal("cluster", "list")
            assert kernel.now - began < 15
            boreal("fleet", "quota", "222222222222", "clusters=7")
        assert len(audited(fleet, "FleetSetQuotas")) == 1

        # The first region answers, but has no quorum. The majority's view counts, and each host can still be asked.
        until(lambda: not fleet.status().problems)
        hosts = fleet.simulated.hosts
        with faults.cut(faults.around_hosts(fleet.simulated, hosts[:2])):
            until(lambda: fleet.host(2).status().problems and fleet.host(0).status().problems)
            until(lambda: f"region {EAST} is unreachable" in boreal("status", status=1))
            views = [each.ask(STATUS, True).problems for each in fleet_admin(None).each_host()]
            assert ["cannot reach a majority" in " ".join(each) for each in views] == [True, True, False, False]

        fleet.kill(0)
        assert "7" in boreal("fleet", "quota", "222222222222")
        fleet.kill(1, 2, 3)
        assert "no host of the fleet answers" in boreal("status", status=1)


@simulated
def test_only_an_operators_key_reaches_the_requests() -> None:
    with deployed(*REGIONS) as fleet:
        source(fleet)
        keys, trust = fleet.services[0].keys, Trust("https://example.com", "sts.amazonaws.com", ("*",))
        others: list[AccessKey] = [
            keys.create("shop"),
            keys.create("shop", actions=["*"]),
            keys.create("admin", actions=["dsql:GetFleet"]),
            keys.create("admin", account="222222222222", actions=["*", OPERATOR_ACTION]),
            keys.create("role/admin", actions=["*", OPERATOR_ACTION], trust=trust).new_session("ci", 900),
        ]
        for key in others:
            os.environ.update(key_variables(key))
            with pytest.raises(ServiceError, match="is not an operator"):
                fleet_admin(None).ask(STATUS, True)
            with pytest.raises(ServiceError, match="is not an operator"):
                fleet_admin(None).ask(TOKEN, OnBehalf())

        os.environ.update(key_variables(colleague := keys.create("ada", actions=[OPERATOR_ACTION])))
        assert len(fleet_admin(None).ask(STATUS, True).hosts) == 3
        assert not {"commit", "rows", "forward"} & OPERATOR_REQUESTS.keys()
        keys.revoke(colleague.id)
        assert "security token" in boreal("status", status=1)


@pytest.mark.slow
@pytest.mark.timeout(900)
@simulated
def test_an_operator_restores_a_backup_as_a_new_cluster() -> None:
    secret, public = new_key()
    with deployed(*REGIONS, EAST, backup_target=BUCKET_URL, backup_encrypt_to=(public,), idle_seconds=1) as fleet:
        (key := source(fleet) / "backup.key").write_text(secret)
        shop = create_shop(fleet, "--multi-region")
        old = fleet.client().get_cluster(identifier=shop)
        fleet.run(0, old, "CREATE TABLE t AS SELECT 1 AS n")
        time.sleep(2)
        between = datetime.fromtimestamp(time.time(), UTC).isoformat()
        time.sleep(2)
        fleet.run(0, old, "INSERT INTO t VALUES (2)")
        fleet.sleep()  # A cluster uploads its commits before it sleeps.
        regions = "--peer-region", OHIO, "--witness-region", WEST
        restore = "service", "restore-cluster", f"{BUCKET_URL}/fleet/{shop}", *regions

        # The first host is down, so the request is forwarded to the region's other one.
        fleet.kill(0)
        until(lambda: f"host {fleet.name(0)} is silent" in fleet.status().problems)
        earlier = boreal(*restore, "--key", key, "--at", between).strip()
        assert fleet.run(3, fleet.client(number=3).get_cluster(identifier=earlier), "TABLE t") == [(1,)]
        fleet.start(0)

        # A failure leaves no cluster behind.
        assert "cannot decrypt" in boreal(*restore, status=1)
        assert "could not restore" in boreal(*restore, "--key", key, "--at", "2001-01-01T00:00:00Z", status=1)
        assert "holds no backup" in boreal(*restore[:2], f"{BUCKET_URL}/missing", *regions, status=1)
        assert "no credentials" in boreal(*restore[:2], "s3://ada:hunter2@backups", status=2)
        assert {each.key for each in fleet.status().placements} == {"system", shop, earlier}

        # A tenant may not read the hosts' bucket, but may be given a cluster.
        tenant = fleet.services[0].keys.create("admin", account="222222222222", actions=["*", OPERATOR_ACTION])
        fleet.host(0).ask(PUBLISH, True)
        given = boreal(*restore, "--key", key, "--account", tenant.account).strip()
        assert fleet.services[0].client(tenant).get_cluster(identifier=given)["status"] == "ACTIVE"
        os.environ.update(key_variables(tenant))
        assert "is not an operator" in boreal(*restore, "--key", key, "--host", fleet.name(0), status=1)

        done = [each for each in audited(fleet, "FleetRestoreCluster") if "errorCode" not in each]
        assert len(done) == 4
        assert all(fleet.services[0].key.id in str(each) and BUCKET_URL in str(each) for each in done)
        files = [file for number in range(4) for file in fleet.data(number).rglob("*") if file.is_file()]
        assert not [file for file in files if re.search(f"{secret}|hunter2".encode(), file.read_bytes())]


@pytest.mark.slow
@pytest.mark.timeout(900)
@simulated
def test_a_backup_that_a_kms_key_protects_needs_no_key_of_the_operator() -> None:
    with deployed(*[EAST] * 3, backup_target=BUCKET_URL, kms_key=KMS_KEY, idle_seconds=1) as fleet:
        source(fleet)
        old = fleet.client().create_cluster()
        fleet.run(0, old, "CREATE TABLE t AS SELECT 1 AS n")
        fleet.sleep()
        assert any(fleet.root.glob(f"backups/fleet/{old['identifier']}/keys/*"))
        new = boreal("service", "restore-cluster", f"{BUCKET_URL}/fleet/{old['identifier']}").strip()
        assert fleet.run(0, fleet.client().get_cluster(identifier=new), "TABLE t") == [(1,)]


@pytest.mark.slow
@pytest.mark.timeout(900)
@simulated
def test_an_operator_removes_erased_values_from_the_backup() -> None:
    value = "a value that must be forgotten"
    with deployed(*[EAST] * 3, backup_target=BUCKET_URL, cluster_settings={"conflict_window_seconds": 5}) as fleet:
        source(fleet)
        shop = create_shop(fleet)
        cluster, bucket = fleet.client().get_cluster(identifier=shop), fleet.root / "backups"
        fleet.run(0, cluster, f"CREATE TABLE t AS SELECT '{value}' AS v")
        fleet.run(0, cluster, "DELETE FROM t")
        until(lambda: has_plain(bucket, value))

        erase = "data", "history", "erase", "--cluster", "shop", "--yes"
        assert "still holds old values" in boreal(*erase, "--before", "now")
        assert "no available host backs" in boreal(*erase, "--expire-backups", "--backup", "s3://other", status=1)
        assert has_plain(bucket, value)
        assert "expired" in boreal(*erase, "--expire-backups")
        assert not has_plain(bucket, value)
        assert "holds no erased values" in boreal(*erase)
        assert audited(fleet, "FleetExpireErasedBackup")


@simulated
def test_hosts_have_the_operators_names() -> None:
    with deployed(*REGIONS, WEST) as fleet:
        source(fleet)
        name_hosts(fleet, "east1", "ohio1", "west1", "west2")
        boreal("cluster", "create", "shop", "--multi-region")
        fleet.settle()

        def has_no_id(text: str) -> str:
            assert not re.search("h-[0-9a-f]{10}", text), text
            return text

        assert "east1" in has_no_id(boreal("status", "shop"))
        assert "members of host east1" in has_no_id(boreal("fleet", "drain", "east1", status=1))
        assert "members of host east1" in boreal("fleet", "drain", fleet.host(0).computer.address, status=1)
        assert "it has" in has_no_id(boreal("fleet", "drain", "east9", status=1))
        assert "ohio1" in has_no_id(str(fleet.host(0).call("GetOverview")))
        assert "west2 is running" in boreal("fleet", "remove", "west2", status=1)

        # A host that has lost its disk returns under its name, and then has a predecessor.
        old = fleet.name(3)
        fleet.destroy(3)
        until(lambda: "host west2 is silent" in fleet.status().problems)
        has_no_id(boreal("status", status=1))
        fleet.start(3)
        (fleet.data(3) / HOST_NAME_FILE_NAME).write_text("west2")
        until(lambda: f"host west2.{old} is silent" in fleet.status().problems)
        assert f"west2.{fleet.name(3)} at" in boreal("fleet", "remove", "west2", status=1)
        boreal("fleet", "remove", f"west2.{old}")
        fleet.settle()
        assert sorted(each.label for each in fleet.status().hosts) == ["east1", "ohio1", "west1", "west2"]


@simulated
def test_restarts_and_removals_that_the_fleet_cannot_bear_are_refused() -> None:
    with deployed(*REGIONS, EAST, idle_seconds=3600) as fleet:
        source(fleet)
        name_hosts(fleet, "east1", "ohio1", "west1", "east2")
        boreal("cluster", "create", "shop", "--multi-region")
        fleet.settle()

        def starts() -> dict[str, float]:
            return {each.label: each.started_at for each in fleet_admin(None).ask(STATUS, True).hosts}

        def restart(*names: str, status: int = 0) -> tuple[str, set[str]]:
            before, computers = starts(), fleet.simulated.computers(fleet.simulated.hosts)
            with faults.recorded("upgrade", computers, computers, "all hosts"):
                output = boreal("fleet", "restart", *names, status=status)
            return output, {name for name, started_at in starts().items() if started_at != before[name]}

        assert restart()[1] == {"east1", "ohio1", "west1", "east2"}
        fleet.settle()

        # Without the witness, each voter is needed. The host that has no vote is not.
        fleet.kill(2)
        until(lambda: "host west1 is silent" in fleet.status().problems)
        status = fleet.status()
        voters = {node.host for each in status.placements for node in each.voters}
        spare = {each.label for each in status.hosts if each.host.name not in voters}
        output, restarted = restart(status=1)
        assert restarted == spare
        assert "skipped west1: it is down" in output
        assert "would have no quorum, because west1 is silent" in output
        with pytest.raises(Unavailable, match="without ohio1"):  # The host itself refuses too.
            fleet_admin(None).ask(RESTART, True, host="ohio1")

        # The dead host may go, because its clusters have a quorum without it.
        boreal("fleet", "remove", "west1")


@pytest.mark.parametrize("is_powered_off", [False, True])
@pytest.mark.parametrize("down", [0, 2])
@simulated
def test_a_restart_is_refused_promptly_while_a_needed_host_is_down(down: int, is_powered_off: bool) -> None:
    with deployed(*REGIONS, idle_seconds=3600) as fleet:
        source(fleet)
        name_hosts(fleet, "east1", "ohio1", "west1")
        create_shop(fleet, "--multi-region")
        (fleet.power_off if is_powered_off else fleet.kill)(down)
        time.sleep(SILENT_SECONDS + 2)
        for names in (["ohio1"], []):
            began = kernel.now
            assert "would have no quorum, because" in boreal("fleet", "restart", *names, status=1)
            assert kernel.now - began < 5, kernel.now - began


@simulated
def test_a_restart_waits_for_a_host_that_is_catching_up() -> None:
    with deployed(*REGIONS, idle_seconds=3600) as fleet:
        source(fleet)
        name_hosts(fleet, "east1", "ohio1", "west1")
        ready_at, completed = kernel.now + 15, StatusJudge.completed

        def with_late_host(judge: StatusJudge, status: FleetStatus) -> FleetStatus:
            if kernel.now < ready_at:
                status.hosts[2].state, status.problems = "starting", ["host west1 is starting"]
            return completed(judge, status)

        pytest.MonkeyPatch().setattr(StatusJudge, "completed", with_late_host)
        computers = fleet.simulated.computers(fleet.simulated.hosts)
        with faults.recorded("upgrade", computers, computers, "all hosts"):
            assert "ohio1 is up" in boreal("fleet", "restart", "ohio1")
        assert kernel.now > ready_at


@simulated
def test_what_a_lost_disks_key_has_added_prevents_a_rotation() -> None:
    with deployed(*REGIONS, WEST) as fleet:
        source(fleet)
        role = "auth", "access-key", "create", "role/thief", "--issuer", "https://example.com", "--subject", "*"
        key_id = json.loads(boreal(*role, "--json"))["id"]
        newcomer = fleet.simulated.add_host(WEST)
        vars(newcomer)["_join"] = lambda: asyncio.run(join(newcomer.settings, fleet_admin(None).ask(TOKEN, OnBehalf())))
        until(lambda: newcomer.is_serving)
        fleet.settle()
        assert "confirm" not in str(fleet.status().warnings)

        fleet.kill(3)
        until(lambda: f"host {fleet.name(3)} is silent" in fleet.status().problems)
        boreal("fleet", "remove", fleet.name(3))
        doubts = boreal("fleet", "rotate", "--data", fleet.data(0), status=1).splitlines()
        for name in (key_id, newcomer.name):
            assert any(f"confirm {name}`" in each and "the API, with a key" in each for each in doubts)


@pytest.mark.parametrize("has_key", [False, True])
@simulated
def test_a_rotation_asks_to_save_the_key_only_if_a_restore_needs_it(has_key: bool) -> None:
    secret, public = new_key()
    with deployed(*REGIONS, backup_target=BUCKET_URL, restore_public_key=public * has_key) as fleet:
        assert ("save-key" in boreal("fleet", "rotate", "--data", fleet.data(0))) != has_key
        if has_key:
            current, bucket = fleet.settings(0).read_fleet_key().current, str(fleet.root / "backups")
            until(lambda: current in FleetKeys.parse(read_saved_state(bucket, secret).fleet_key).all)


def name_hosts(fleet: Fleet, *names: str) -> None:
    """Name the running hosts as `boreal fleet deploy` does."""
    for number, name in enumerate(names):
        (fleet.data(number) / HOST_NAME_FILE_NAME).write_text(name)
    until(lambda: {each.label for each in fleet.status().hosts} == set(names))


@simulated
def test_two_operators_cannot_restart_two_voters_together() -> None:
    with deployed(*REGIONS, wan_seconds=WAN_SECONDS) as fleet:
        fleet.settle()
        hosts, refusals = fleet.simulated.hosts, []
        computers, survey = fleet.simulated.computers(hosts), StatusJudge.survey
        together_at = kernel.now + 5

        # Both hosts decide at the same time, each on a status that is still clean.
        async def delayed(judge: StatusJudge) -> Any:
            found = await survey(judge)
            await asyncio.sleep(together_at - kernel.now)
            return found

        def restart(number: int) -> None:
            try:
                hosts[number].ask(RESTART, True)
            except Unavailable as error:
                refusals.append(str(error))

        pytest.MonkeyPatch().setattr(StatusJudge, "survey", delayed)
        with faults.recorded("upgrade", computers, computers, "all hosts"):
            for number in (0, 1):
                Process(computers[number], "restart", partial(restart, number))
            time.sleep(10)
            assert refusals
            assert all("would have no quorum" in each for each in refusals)
            fleet.settle()


@simulated
def test_what_a_revoked_operators_key_has_obtained_does_not_last() -> None:
    with deployed(*REGIONS) as fleet:
        source(fleet)
        own, leaked = (
            key_variables(fleet.services[0].key),
            fleet.services[0].keys.create("ada", actions=[OPERATOR_ACTION]),
        )
        fleet.host(0).ask(PUBLISH, True)

        os.environ.update(key_variables(leaked))
        [used], [kept] = boreal("fleet", "token").split(), boreal("fleet", "token").split()
        [reusable] = [each for each in boreal("fleet", "token", "--reusable").split() if "reusable:" in each]
        trust = Trust("https://example.com", "sts.amazonaws.com", ("*",))
        role, second, application = (
            fleet_admin(None).ask(CREATE_KEY, NewKey(name, DEFAULT_ACCOUNT, (action,), its_trust))[0].id
            for name, action, its_trust in (
                ("role/ci", "*", trust),
                ("eve", OPERATOR_ACTION, None),
                ("shop", "*", None),
            )
        )
        joined = [add_host_with(fleet, each) for each in (used, reusable)]

        os.environ.update(own)
        boreal("auth", "access-key", "revoke", leaked.id)
        assert not fleet_admin(None).ask(LIST_TOKENS, True)[0], kept
        refusal = boreal("fleet", "rotate", "--data", fleet.data(0), status=1)
        assert [each for each in (*joined, role, second, application) if each not in refusal] == [application]
        boreal("fleet", "confirm", *joined, role, second)

        # A key that only ends with a rotation casts no doubt on what it has obtained.
        add_host_with(fleet, boreal("fleet", "token").strip())
        boreal("fleet", "rotate", "--data", fleet.data(0))
        boreal("fleet", "rotate", "--finish", "--yes", "--data", fleet.data(0))
        assert "fleet confirm" not in str(fleet.status().warnings)


@simulated
def test_the_successor_of_a_revoked_key_is_doubted() -> None:
    with deployed(*REGIONS) as fleet:
        source(fleet)
        stolen = fleet.services[0].keys.create("ada", actions=[OPERATOR_ACTION])
        fleet.host(0).ask(PUBLISH, True)
        os.environ.update(key_variables(stolen))
        fleet_admin(None).ask(START_ROTATION, successor := Successor(*new_credentials()))
        assert "fleet confirm" not in str(fleet.status().warnings)

        boreal("auth", "access-key", "revoke", stolen.id, "--data", fleet.data(0))
        until(lambda: f"fleet confirm {successor.key_id}" in str(fleet.status().warnings))


def add_host_with(fleet: Fleet, token: str) -> str:
    """Have a new host join with a token, and return its ID."""
    host = fleet.simulated.add_host(EAST)
    host.join_token = token
    until(lambda: host.is_serving)
    return host.name
