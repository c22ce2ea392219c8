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
    NewKey,
    OnBehalf,
    Successor,
)
from deploy.control.fleet.links import Unavailable
from deploy.control.fleet.status import StatusJudge
from deploy.control.service.client import HostAddress, ServiceError, hosts_variables
from deploy.control.service.settings import HOST_NAME_FILE_NAME, ServiceSettings
from deploy.server.client_environment import key_variables
from deploy.tools.cli.fleet_admin import fleet_admin
from frontend.wire.auth.access_keys import DEFAULT_ACCOUNT, OPERATOR_ACTION, AccessKey, Trust, new_credentials
from tests.simulation.fleet import faults
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WAN_SECONDS, WEST
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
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
