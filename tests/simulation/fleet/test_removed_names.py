"""A fleet that gives a new member a name which its journal has removed goes on with the next name.

Method: remove the next name by hand, as if the numbers had begun again, and then drain a host.
"""

from __future__ import annotations

import contextlib
from functools import partial
from unittest.mock import patch

import pytest

from deploy.control.service.clusters import DATA_NAME
from deploy.server.admin.api import ControlError, MemberOrder, send_admin_request
from tests.simulation.fleet.clients import open_shop
from tests.simulation.fleet.fleet import EAST, Fleet, run_on, until
from tests.simulation.fleet.launcher import simulated


@pytest.mark.slow
@simulated
def test_joining_node_with_a_removed_name_is_replaced() -> None:
    fleet = Fleet(EAST, EAST, EAST, EAST)
    identifier, _ = open_shop(fleet, pause_seconds=1.0)
    fleet.settle()
    hosts = [fleet.host_named(node.host) for node in fleet.placement(identifier).nodes]

    def remove_next_name() -> bool:
        for host in hosts:
            data = host.directory / "clusters" / identifier / DATA_NAME
            with contextlib.suppress(ControlError):  # only the leader takes the order
                run_on(host.computer, partial(send_admin_request, data, MemberOrder("remove", "node-4")))
                return True
        return False

    until(remove_next_name)

    # The checker expects only leaving members to stop as removed, and this one is joining.
    with patch("tests.simulation.fleet.checks.LogChecker._check_removal"):
        fleet.drain(hosts[0])
        until(lambda: [node.name for node in fleet.placement(identifier).nodes] == ["node-2", "node-3", "node-5"], 60.0)
    fleet.settle()
