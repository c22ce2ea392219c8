"""An operator administers a fleet from a computer that is no host, with only the variables of a `dsql.env`.

The tests run the real commands against simulated hosts, whose sockets have no blocking TLS. The API therefore speaks
plain HTTP here; `tests/deploy/control/fleet/test_operator_commands.py` has TLS and real processes.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

from deploy.control.fleet.commands import LIST_TOKENS, OPERATOR_REQUESTS, STATUS, TOKEN
from deploy.control.service.client import HostAddress, ServiceError, hosts_variables
from deploy.control.service.settings import ServiceSettings
from deploy.server.client_environment import key_variables
from deploy.tools.cli.fleet_admin import fleet_admin
from frontend.wire.auth.access_keys import OPERATOR_ACTION, AccessKey, Trust
from tests.simulation.fleet import faults
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WEST
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.system.kernel import kernel


def deployed(*regions: str) -> Fleet:
    """Return a fleet whose API other computers can reach."""
    pytest.MonkeyPatch().setattr(ServiceSettings, "api_uses_tls", False)  # The run has a process of its own.
    return Fleet(*regions, api_host="0.0.0.0")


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

        # A chosen host carries out a request, whichever way leads to the fleet.
        for admin in (fleet_admin(None), fleet_admin(fleet.data(0))):
            assert admin.ask(TOKEN, True, host=fleet.name(2)).startswith(fleet.host(2).computer.address)
        assert len(fleet_admin(None).ask(LIST_TOKENS, True)[0]) == 3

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
            for kind in (STATUS, TOKEN):
                with pytest.raises(ServiceError, match="is not an operator"):
                    fleet_admin(None).ask(kind, True)

        os.environ.update(key_variables(colleague := keys.create("ada", actions=[OPERATOR_ACTION])))
        assert len(fleet_admin(None).ask(STATUS, True).hosts) == 3
        assert not {"commit", "rows", "forward"} & OPERATOR_REQUESTS.keys()
        keys.revoke(colleague.id)
        assert "security token" in boreal("status", status=1)
