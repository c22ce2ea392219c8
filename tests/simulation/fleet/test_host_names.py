"""Nothing that an operator reads has a host's ID, while hosts join, fail, are replaced and are removed.

Method: each host is named before its first start. The run collects the log of every process as its standard error
would have it, and keeps asking for the status and the console's overview.
"""

from __future__ import annotations

import io
import logging
import re
import time

import msgspec
import pytest

from deploy.control.fleet.commands import LOG, LogQuery
from deploy.control.fleet.host_labels import LogNames
from deploy.control.service.maintenance import Maintenance
from deploy.control.service.settings import ServiceSettings
from deploy.server.debug import log_copy
from tests.simulation.fleet import faults
from tests.simulation.fleet import fleet as simulation
from tests.simulation.fleet.fleet import EAST, REGIONS
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.scenarios import Fleet, boreal, until
from tests.simulation.fleet.system.kernel import kernel
from tests.simulation.fleet.test_operator_api import create_shop, deployed, source

HOST_ID = re.compile("h-[0-9a-f]{10}")


class StandardError(logging.Handler):
    """Collects the text of each record, with the names that its process knows at that time."""

    def __init__(self, seen: list[str]) -> None:
        super().__init__()
        self._seen = seen

    def emit(self, record: logging.LogRecord) -> None:
        handler = logging.StreamHandler(written := io.StringIO())
        if kernel.thread is not None:
            vars(kernel.thread.process).get("log_names", LogNames()).install(handler)
        handler.emit(record)
        self._seen.append(written.getvalue())


def name_new_hosts() -> None:
    def named(**settings: object) -> ServiceSettings:
        name = str(settings["data_directory"]).split("/")[-2]
        return msgspec.convert(settings | {"host_name": name}, ServiceSettings)

    pytest.MonkeyPatch().setattr(simulation, "ServiceSettings", named)


def observe(fleet: Fleet, seen: list[str], seconds: float) -> None:
    """Collect what the first host shows for some time."""
    until_at = kernel.now + seconds
    while kernel.now < until_at:
        status = fleet.status()
        seen += [*status.problems, *status.warnings, *(text for each in status.hosts for text in each.warnings)]
        seen.append(str(fleet.host(0).call("GetOverview")))
        time.sleep(2)


@pytest.mark.slow
@pytest.mark.timeout(900)
@simulated
def test_no_text_has_the_id_of_a_host() -> None:
    seen: list[str] = []
    logging.root.addHandler(StandardError(seen))
    name_new_hosts()
    with deployed(*REGIONS, EAST, host_lost_seconds=15) as fleet:
        source(fleet)
        create_shop(fleet, "--multi-region")
        boreal("fleet", "token")
        boreal("fleet", "token", "--reusable", "--data", fleet.data(0))
        with faults.cut(faults.between_hosts(fleet.host(0), fleet.host(1))):
            observe(fleet, seen, 8)
        with faults.wrong_clock(fleet.host(2)):
            observe(fleet, seen, 4)

        # A host is lost. The errors of the requests to it have its ID.
        fleet.power_off(3)
        observe(fleet, seen, 12)
        seen.append(boreal("fleet", "token", "--list"))
        until(lambda: len(fleet.status().hosts) == 3)
        observe(fleet, seen, 1)
        seen.append(boreal("fleet", "rotate", "--data", fleet.data(0)))
        observe(fleet, seen, 1)
        seen += [line for number in range(4) for line in (fleet.data(number) / "audit.log").read_text().splitlines()]

        # The simulation keeps no copy of the log, so this stands for one.
        stored = log_copy.Entry(time.time(), logging.INFO, f"lost the connection to host {fleet.name(3)}")
        log_copy._append(fleet.data(0) / log_copy.FOLDER_NAME, msgspec.json.encode(stored) + b"\n")
        assert [each.text for each in fleet.host(0).ask(LOG, LogQuery(60, 1, 0))] == [
            "lost the connection to host host4"
        ]

    assert {"lost the connection to host host4\n", "host host4 is silent"} <= set(seen)
    assert not (leaks := sorted(set(filter(HOST_ID.search, seen)))), "\n".join(leaks)


@pytest.mark.slow
@simulated
def test_a_warning_names_the_cluster_that_it_gives_as_an_example() -> None:
    with deployed(*REGIONS) as fleet:
        source(fleet)
        create_shop(fleet, "--multi-region")
        for peer in fleet.host(0).call("GetNamedCluster", name="shop")["regions"]:
            warning = f"the backup of 1 cluster(s) has failed, such as {peer['identifier']}"
            pytest.MonkeyPatch().setattr(Maintenance, "warnings", [f"{warning}: timed out"])
            assert f"{warning} (shop): timed out" in fleet.status().hosts[0].warnings


def test_the_log_has_names_in_errors_too() -> None:
    handler, names = logging.StreamHandler(written := io.StringIO()), LogNames()
    names.install(handler)
    names.in_text = lambda text: HOST_ID.sub("east1", text)
    error = OSError("host h-0123456789 is silent")
    fields = {"msg": "%s, %s", "args": (error, ["h-0123456789"]), "exc_info": (OSError, error, None)}
    handler.emit(logging.makeLogRecord(fields))
    assert written.getvalue() == "host east1 is silent, ['east1']\nOSError: host east1 is silent\n"
