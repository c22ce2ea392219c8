"""`boreal fleet recover` continues a fleet from its last region, and the lost hosts cannot undo that.

Method: hosts lose their power under the clients of `clients`, and the operator runs the real command from a computer
that is no host. Every check goes through the URLs that were printed before the loss. A commit may be lost only if it
was acknowledged within a round trip of the loss, because the survivor is then the one member that may lack it.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import shutil
import signal
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import DEFAULT, AsyncMock, Mock

import psycopg
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from deploy.control import machine
from deploy.control.fleet import control, conversion, fencing, recovery, restoration
from deploy.control.fleet.commands import PLAN_RECOVERY, RECOVER
from deploy.control.fleet.fencing import Fenced, Recovery
from deploy.control.fleet.server import prepare_directory
from deploy.control.fleet.state_backup import read_saved_state
from deploy.control.service import backups
from deploy.control.service.background_commands import CommandFailed
from deploy.control.service.recovery_points import POINTS
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.wake_file import DAMAGED_NAME, is_unfit
from deploy.server.backup import target
from deploy.server.backup.encryption import new_key
from deploy.server.data.view_consumer import BASE_NAME, VIEW_NAME
from deploy.server.sql_connection import SqlConnection
from deploy.tools.cli.main import main
from journal.errors import BorealError, CorruptData, DirectoryLost
from journal.runtime import survivor
from tests.simulation.fleet import checks, faults, programs, scenarios
from tests.simulation.fleet.clients import SCHEMA, Client, Ledger, open_shop, query, verify
from tests.simulation.fleet.fleet import EAST, OHIO, REGIONS, WAN_SECONDS, WEST, Host, NoAnswer, run_on, until
from tests.simulation.fleet.launcher import simulated
from tests.simulation.fleet.random_run import LARGE_BYTES
from tests.simulation.fleet.scenarios import boreal
from tests.simulation.fleet.system.boreal import BUCKET_URL, KMS_KEY, scratch
from tests.simulation.fleet.system.kernel import Process, kernel
from tests.simulation.fleet.system.network import network
from tests.simulation.fleet.test_operator_api import source
from tests.simulation.fleet.trace import trace

pytestmark = pytest.mark.timeout(900)
release = pytest.mark.release

IN_FLIGHT_SECONDS = max(WAN_SECONDS)
RECOVER_COMMAND = partial(CliRunner().invoke, main, ["fleet", "recover", "--yes"])


class Disaster:
    """A deployed fleet, the URLs of its clusters, and the hosts that it has lost."""

    def __init__(self, *regions: str, **settings: Any) -> None:
        pytest.MonkeyPatch().setattr(ServiceSettings, "api_uses_tls", False)  # The run has a process of its own.
        deployed = scenarios.Fleet(
            *regions, wan_seconds=WAN_SECONDS, api_host="0.0.0.0", domain="example.com", idle_seconds=3, **settings
        ).__enter__()
        source(deployed)
        self.fleet = deployed.simulated
        self.urls: dict[str, str] = {}
        self.lost: list[Host] = []
        self.outage = contextlib.ExitStack()

    def create(self, name: str, **members: object) -> str:
        """Create a cluster with one order, and return its identifier."""
        identifier = self.fleet.create(name, **members)
        self.urls[name] = self.fleet.url(name, "")
        self.run(name, f"{SCHEMA}; INSERT INTO orders VALUES (0)")
        return identifier

    def run(self, name: str, statement: str) -> list[tuple[Any, ...]]:
        return query(self.fleet.operator, self.urls[name], statement)

    def sleep(self) -> None:
        until(lambda: not self.fleet.running_nodes())

    def lose(self, hosts: Sequence[Host]) -> None:
        """Cut the power of some hosts, and wait until the others have noticed."""
        computers = self.fleet.computers(hosts)
        self.outage.enter_context(faults.recorded("power failure", computers, computers, str(hosts)))
        self.lost += hosts
        for host in hosts:
            host.is_enabled = False
            host.computer.power_off()
            checks.expected[host.computer] = (Fenced,)
        time.sleep(10)

    def keep_only(self, region: str) -> None:
        self.lose([each for each in self.fleet.hosts if each.region != region])

    def recover(self) -> str:
        began = kernel.now
        output = boreal("fleet", "recover", "--yes")
        trace(f"recovered in {kernel.now - began:.1f} s:\n{output}")
        return output

    def bring_back(self, hosts: Sequence[Host]) -> None:
        """Start lost hosts once, as systemd does."""
        for host in hosts:
            host.computer.power_on()
            host.start()
            host.is_enabled = False

    def replace_lost(self) -> None:
        """Add a new host for each lost one, and wait until the status is clean."""
        for host in self.lost:
            self.fleet.hosts.remove(host)
            self.fleet.retired.append(host)
        for host in self.lost:
            self.fleet.add_host(host.region)
        self.fleet.settle(300)

    def lose_all(self) -> str:
        """Destroy all hosts, and return the text of `fleet.key`."""
        key = self.fleet.hosts[0].settings.fleet_key_file.read_text()
        self.lose(hosts := list(self.fleet.hosts))
        for host in hosts:
            host.destroy()
        return key

    def restore(self, region: str, key: str) -> None:
        """Restore the fleet on a new host, and wait until that has saved its state."""
        host, states = self.fleet.add_host(region), scratch[0] / "backups/fleet/state"
        host.kill()
        before = max(states.iterdir())

        async def restore() -> None:
            host.directory.parent.mkdir(exist_ok=True)
            prepare_directory(host.settings)
            await restoration.restore(host.settings, BUCKET_URL, read_saved_state(BUCKET_URL, key), trace)

        run_on(host.computer, lambda: asyncio.run(restore()))
        host.start()
        until(lambda: host.is_serving and max(states.iterdir()) > before)

    @contextlib.contextmanager
    def unchanged_by(self, hosts: Sequence[Host]) -> Iterator[None]:
        """Check that some hosts end up fenced, and have neither written to the bucket nor lost a cluster's files."""

        def files() -> set[Path]:
            return {each for host in hosts for each in host.directory.glob("clusters/*/data/journal")}

        def checked(method: Any) -> Any:
            def call(*arguments: Any) -> Any:
                if kernel.current.process.computer in self.fleet.computers(hosts):
                    trace.problem(f"a lost host changes the bucket: {arguments[1]}")
                return method(*arguments)

            return call

        before, bucket = files(), vars(target)["BucketTarget"]
        with pytest.MonkeyPatch().context() as patch:
            patch.setattr(bucket, "put", checked(bucket.put))
            patch.setattr(bucket, "remove", checked(bucket.remove))
            yield
            until(lambda: all(is_fenced(each) and not each.computer.processes for each in hosts), 30)
        assert before
        assert files() == before


def is_fenced(host: Host) -> bool:
    return (host.directory / fencing.FILE_NAME).exists()


def line_of(output: str, name: str) -> str:
    [line] = [each for each in output.splitlines() if each.startswith(f"  {name} (")]
    return line


def safe_orders(clients: Sequence[Client], lost_at: float) -> list[int]:
    """Return the acknowledged orders that every member had at some time."""
    ledger = clients[0].ledger
    count = sum(each.ended_at < lost_at - IN_FLIGHT_SECONDS for client in clients for each in client.commits)
    assert count > 5
    return ledger.acknowledged[:count]


@pytest.mark.parametrize(
    ("last", "host_count"),
    [
        pytest.param(OHIO, 1, marks=pytest.mark.slow),
        pytest.param(EAST, 1, marks=release),
        pytest.param(EAST, 2, marks=release),
        pytest.param(OHIO, 2, marks=release),
    ],
)
@simulated
def test_the_last_region_continues(last: str, host_count: int) -> None:
    disaster = Disaster(*REGIONS, *(EAST, OHIO) * (host_count - 1), backup_target=BUCKET_URL)
    fleet = disaster.fleet
    disaster.create("asleep")
    disaster.sleep()
    fleet.create("unused")
    disaster.urls["unused"] = fleet.url("unused", EAST)
    shop, clients = open_shop(fleet)
    time.sleep(8)
    assert "nothing to recover" in boreal("fleet", "recover", "--yes", status=1)

    lost_at = kernel.now
    disaster.keep_only(last)
    kept, old_journal = safe_orders(clients, lost_at), fleet.placement(shop).journal

    # Nothing changes without the operator's consent.
    declined = run_on(fleet.operator, partial(CliRunner().invoke, main, ["fleet", "recover"], input="n\n"))
    assert declined.exit_code == 1
    assert "continues from its member" in line_of(declined.output, "shop")
    assert fleet.placement(shop).journal == old_journal

    output = disaster.recover()
    assert "3 continued cluster(s) serve" in output
    assert "EMPTY" in line_of(output, "unused")
    assert "EMPTY" not in line_of(output, "asleep")
    assert disaster.run("asleep", "SELECT id FROM orders") == [(0,)]
    assert disaster.run("unused", "SELECT 1") == [(1,)]
    count = len(clients[0].ledger.acknowledged)
    recovered_at = kernel.now
    until(lambda: all(client.commits[-1].ended_at > recovered_at for client in clients), 30)
    assert "no redundancy" in boreal("status", status=1)

    # The lost hosts have a majority of every old journal, and one client's URL lists them first.
    with disaster.unchanged_by(disaster.lost):
        disaster.bring_back(disaster.lost)
    assert not any(each.is_serving for each in disaster.lost)

    disaster.replace_lost()
    for client in clients:
        client.stop()
    assert all(len(each.voters) == 3 for each in fleet.state.placements.values())
    kept += clients[0].ledger.acknowledged[count:]
    verify(clients[0].ledger, clients[0].url, kept)
    until(lambda: any((scratch[0] / "backups/fleet" / fleet.placement(shop).journal).glob("events/*")))
    assert not [each for host in fleet.any_host().status().hosts for each in host.warnings if "backup" in each]
    assert "nothing to recover" in boreal("fleet", "recover", "--yes", status=1)

    # The new members have it all, so the fleet can now lose the region that had survived.
    disaster.lose(fleet.hosts_in(last))
    verify(clients[0].ledger, clients[0].url, kept)


def commit_until_the_end(disaster: Disaster, name: str, holder: str, cut_off: str) -> None:
    """Commit order 1 with only two regions, and lose all but `holder` before that hears that the entry is committed."""
    fleet, writer = disaster.fleet, next(each for each in (EAST, OHIO) if each != holder)
    url = fleet.url(name, writer)
    disaster.outage.enter_context(faults.cut(faults.around_hosts(fleet, fleet.hosts_in(cut_off))))

    def write() -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            for _ in range(200):  # The writer's own node becomes the leader, and the backup has all but the last one.
                connection.execute("UPDATE stock SET sold = sold")
            time.sleep(5)
            connection.execute("INSERT INTO orders VALUES (1)")
            for host in fleet.hosts_in(writer):
                for other in fleet.hosts:
                    network.link(host.computer, other.computer).cut_count += host is not other
                network.link(host.computer, fleet.bucket).cut_count += 1

    time.sleep(10)
    run_on(fleet.offices[writer], write, 200)
    disaster.keep_only(holder)


@release
@simulated
def test_the_last_acknowledged_commit_survives_in_a_followers_log() -> None:
    disaster = Disaster(*REGIONS, kms_key=KMS_KEY)
    disaster.create("shop")
    commit_until_the_end(disaster, "shop", OHIO, WEST)
    disaster.recover()
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]
    assert disaster.run("shop", "SELECT timeline_id FROM pg_control_checkpoint()") == [(2,)]


@release
@simulated
def test_a_witness_adds_its_commits_to_the_backup() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL, restore_public_key=new_key()[1])
    fleet = disaster.fleet
    disaster.create("shop")
    time.sleep(10)
    commit_until_the_end(disaster, "shop", WEST, OHIO)
    line = line_of(disaster.recover(), "shop")
    assert f"once {EAST} or {OHIO} has a host from its backup and the journal on host" in line

    # Rows stay out of the witness's region. One host in a region of the cluster is enough.
    time.sleep(20)
    assert not [each for each in fleet.state.placements.values() if each.nodes and each.key != "system"]
    assert "yet to be restored" in boreal("status", status=1)
    fleet.add_host(OHIO)
    until(lambda: all(each.status == "ACTIVE" for each in fleet.state.clusters.values()))
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]
    fleet.add_host(EAST)
    until(lambda: all(len(each.voters) == 3 for each in fleet.state.placements.values()))


@release
@simulated
def test_a_cluster_without_tables_or_a_backup_is_unavailable_and_not_empty() -> None:
    disaster = Disaster(EAST, OHIO, WEST, WEST, WEST)
    fleet = disaster.fleet
    disaster.create("shop")
    local = disaster.create("local", regions=[WEST], witnessRegion=None)
    before = fleet.placement(local)
    disaster.keep_only(WEST)

    output = disaster.recover()
    assert "UNAVAILABLE" in line_of(output, "shop")
    assert "left alone" in line_of(output, "local")
    assert fleet.placement(local) == before
    assert disaster.run("local", "SELECT id FROM orders") == [(0,)]

    disaster.replace_lost()
    assert "shop (" in boreal("status")
    with pytest.raises(psycopg.OperationalError, match="status is FAILED"):
        disaster.run("shop", "SELECT 1")
    assert [each for host in fleet.hosts_in(WEST) for each in host.directory.glob("clusters/set-aside/*/data/journal")]


@release
@simulated
def test_backups_are_preferred_to_a_stale_survivor() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    fleet = disaster.fleet
    shop = disaster.create("shop")
    disaster.sleep()
    [stale] = fleet.hosts_in(OHIO)
    with faults.powered_off(stale):
        time.sleep(10)
        disaster.run("shop", "INSERT INTO orders VALUES (1)")
        boreal("cluster", "url", "shop", "--new-password")  # Only the state in the bucket has this change.
        disaster.urls["shop"] = fleet.url("shop", EAST)
        disaster.sleep()
        time.sleep(5)
        disaster.keep_only(OHIO)
    until(lambda: stale.is_serving)

    assert "is restored from its backup" in line_of(disaster.recover(), "shop")
    until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]
    disaster.replace_lost()


@release
@simulated
def test_the_survivor_with_the_most_commits_continues() -> None:
    disaster = Disaster(EAST, EAST, OHIO, WEST)
    fleet = disaster.fleet
    shop = disaster.create("shop")
    fleet.settle()
    disaster.sleep()
    [standby] = [fleet.host_named(each.host) for each in fleet.placement(shop).nodes if each.is_standby]
    with faults.powered_off(standby):
        time.sleep(10)
        disaster.run("shop", "INSERT INTO orders VALUES (1)")
        voter = fleet.voters(shop)[EAST]
        disaster.keep_only(EAST)
        voter.kill()  # It must not bring the standby up to date.
        voter.start()
    until(lambda: standby.is_serving and voter.is_serving)
    assert voter.name in line_of(disaster.recover(), "shop")
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]


@release
@simulated
def test_hosts_that_answer_are_not_given_up() -> None:
    disaster = Disaster(*REGIONS)
    fleet, last = disaster.fleet, disaster.fleet.hosts[0]
    disaster.create("shop")
    with faults.frozen(fleet.hosts[1]), faults.frozen(fleet.hosts[2]):
        time.sleep(10)
        assert "still answers" in boreal("fleet", "recover", "--yes", "--data", last.directory, status=1)

    # The operator's machine reaches the majority, of which a host that is cut off knows nothing.
    fleet.settle()
    with faults.cut(faults.around_hosts(fleet, [last])):
        time.sleep(10)
        assert "nothing to recover" in boreal("fleet", "recover", "--yes", status=1)
        [plan] = until(lambda: list(filter(None, last.ask(PLAN_RECOVERY, False))))

    # A plan ends with the outage, and its stopped members run again.
    fleet.settle(30)
    with pytest.raises(BorealError, match="has changed since the plan"):
        last.ask(RECOVER, (plan.coordinator, plan.id))
    disaster.lose([fleet.hosts[1]])
    assert disaster.run("shop", "SELECT id FROM orders") == [(0,)]


@release
@pytest.mark.parametrize("way", ["alone", "bucket only", "while running"])
@simulated
def test_lost_hosts_are_fenced(way: str) -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL if way != "alone" else "")
    fleet, [last] = disaster.fleet, disaster.fleet.hosts_in(OHIO)
    disaster.create("shop")
    time.sleep(5)
    others = [each for each in fleet.hosts if each is not last]

    if way == "while running":
        # They reach only each other, and cannot know. The clients that reach them make commits which the fleet lacks.
        outside = [last.computer, fleet.bucket, fleet.operator]
        with faults.cut(faults.Path("around the majority", faults._links(fleet.computers(others), outside), [], [])):
            checks.expected.update({each.computer: (Fenced,) for each in others})
            time.sleep(10)
            disaster.recover()
            time.sleep(70)
            assert all(each.is_serving for each in others)
            for each in others:
                each.is_enabled = False
        with disaster.unchanged_by(others):
            pass
    else:
        disaster.lose(others)
        disaster.recover()
        time.sleep(2)
        with contextlib.ExitStack() as partition, disaster.unchanged_by(others):
            if way == "bucket only":
                partition.enter_context(faults.cut(faults.around_hosts(fleet, others)))
            for returning in [others] if way == "bucket only" else [[each] for each in others]:
                disaster.bring_back(returning)
                for _ in range(100):
                    assert not any(each.is_serving for each in others)
                    time.sleep(0.1)

    # They stay down even where nothing could tell them again.
    with faults.cut(faults.Path("all", faults._links(fleet.computers(others), [last.computer, fleet.bucket]), [], [])):
        disaster.bring_back(others)
        time.sleep(20)
        assert not any(each.computer.processes for each in others)
    assert disaster.run("shop", "SELECT id FROM orders") == [(0,)]


@release
@simulated
def test_a_forged_notice_in_the_bucket_stops_no_host() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    disaster.lose(disaster.fleet.hosts[2:])
    forged = Recovery(1 << 62, (), ()).signed(hashlib.sha256(b"another key").digest())
    run_on(disaster.fleet.operator, partial(fencing.publish, BUCKET_URL, [forged]))
    time.sleep(3 * fencing.CHECK_SECONDS)
    assert len(disaster.fleet.serving) == 2


@release
@pytest.mark.parametrize("step", ["survey", "commit", "conversion", "converted"])
@simulated
def test_a_recovery_is_finished_after_a_crash(step: str) -> None:
    disaster = Disaster(EAST, EAST, OHIO, WEST)
    fleet, names = disaster.fleet, ("first", "second")
    identifiers = [disaster.create(each) for each in names]
    fleet.settle()
    disaster.keep_only(EAST)
    reached: list[bool] = []

    def pausing(work: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            result = work(*arguments, **options)
            if not reached:
                reached.append(True)
                time.sleep(1000)
            return result

        return call

    if name := {"survey": "survey", "conversion": "complete_events", "converted": "found_cluster"}.get(step):
        vars(survivor)[name] = pausing(vars(survivor)[name])
    command = Process(fleet.operator, "recover", RECOVER_COMMAND)
    while not (reached or (step == "commit" and fleet.placement(identifiers[0]).is_recovered)):
        time.sleep(0.001)
    command.kill()
    survivors = fleet.hosts_in(EAST)
    with faults.powered_off(survivors[0]), faults.powered_off(survivors[1]):
        time.sleep(1)
    until(lambda: all(each.is_serving for each in survivors))

    assert "2 continued cluster(s) serve" in disaster.recover()
    for name in names:
        assert disaster.run(name, "INSERT INTO orders VALUES (1) RETURNING (SELECT count(*) FROM orders)") == [(1,)]


@release
@simulated
def test_a_survivor_that_loses_its_files_does_not_continue_empty() -> None:
    disaster = Disaster(*REGIONS)
    fleet, last = disaster.fleet, disaster.fleet.hosts[0]
    shop = disaster.create("shop")
    disaster.keep_only(EAST)
    [plan] = until(lambda: list(filter(None, last.ask(PLAN_RECOVERY, False))))
    shutil.rmtree(last.directory / "clusters" / shop / "data")
    checks.expected[last.computer] = (CorruptData,)
    [result] = until(lambda: list(filter(None, last.ask(RECOVER, (plan.coordinator, plan.id)))))
    assert (result.serving_count, len(result.failures)) == (0, 1)
    with pytest.raises(psycopg.OperationalError):
        query(fleet.offices[EAST], disaster.urls["shop"], "SELECT 1")


@release
@simulated
def test_a_cluster_is_recovered_while_the_system_cluster_works() -> None:
    disaster = Disaster(*[EAST] * 5)
    fleet = disaster.fleet
    shop = disaster.create("shop")
    system = {each.host for each in fleet.placement("system").nodes}
    hosts = sorted((each.host for each in fleet.placement(shop).nodes), key=system.__contains__)
    assert system.isdisjoint(hosts[:2])
    disaster.urls["shop"] = fleet.url("shop", EAST)
    disaster.lose(list(map(fleet.host_named, hosts[:2])))

    assert "1 continued cluster(s) serve" in disaster.recover()
    until(lambda: len(fleet.placement(shop).voters) == 3)
    assert disaster.run("shop", "SELECT id FROM orders") == [(0,)]


@release
@pytest.mark.parametrize(("key", "fault"), [("shop", "lost"), ("shop", "damaged"), ("system", "damaged")])
@simulated
def test_a_member_that_cannot_vote_is_no_part_of_a_quorum(key: str, fault: str) -> None:
    disaster = Disaster(*REGIONS)
    fleet, [host] = disaster.fleet, disaster.fleet.hosts_in(EAST)
    shop = disaster.create("shop")
    disaster.sleep()
    disaster.lose(fleet.hosts_in(WEST))
    directory = host.directory / "clusters" / (shop if key == "shop" else key)
    checks.expected[host.computer] = (CorruptData, DirectoryLost)
    with faults.powered_off(host):
        if fault == "lost":
            shutil.rmtree(directory / "data")
        else:
            overwrite(directory / "data/journal")
    until(lambda: host.is_serving)
    with contextlib.suppress(psycopg.OperationalError, NoAnswer):  # A member finds its fault when it is woken.
        disaster.run("shop", "SELECT 1")
    until(lambda: is_unfit(directory) or (directory / DAMAGED_NAME).exists())
    time.sleep(10)

    output = disaster.recover()
    expected = f"continues from its member on host {fleet.hosts_in(OHIO)[0].name}" if key == "shop" else "left alone"
    assert expected in line_of(output, "shop")
    assert disaster.run("shop", "INSERT INTO orders VALUES (1) RETURNING (SELECT count(*) FROM orders)") == [(1,)]
    disaster.replace_lost()


def overwrite(directory: Path) -> None:
    """Damage all files below a directory."""
    files = [each for each in directory.rglob("*") if each.is_file()]
    assert files
    for file in files:
        file.write_bytes(b"\xa5" * min(file.stat().st_size, 1 << 16))


def grown_shop(layout: str) -> tuple[Disaster, str, int]:
    """Return a fleet with a cluster that has storage nodes, its identifier, and the number of rows in `bulk`."""
    settings: dict[str, Any] = {"gateways_max": 1, "grow_seconds": 2}
    disaster = Disaster(EAST, EAST, OHIO, OHIO, WEST, backup_target=BUCKET_URL, **settings)
    fleet, row_count = disaster.fleet, 300 if layout == "ranged" else 3000
    shop = disaster.create("shop")
    disaster.run(
        "shop", f"CREATE TABLE bulk AS SELECT g, repeat(md5(g::text), 32) FROM generate_series(1, {row_count}) g"
    )
    if layout == "ranged":
        vars(conversion)["DISK_PARTS"] = fleet.hosts[0].computer.disk_bytes // LARGE_BYTES
    else:
        vars(conversion)["DISK_PARTS"] = fleet.hosts[0].computer.disk_bytes // (5 << 20)  # more than half, but not all

    def has_grown() -> bool:
        disaster.run("shop", "SELECT 1")
        placement = fleet.placement(shop)
        return placement.layout == layout and {each.state for each in placement.extras} == {"member"}

    until(has_grown, 400)
    return disaster, shop, row_count


@release
@pytest.mark.parametrize("layout", ["full", "ranged"])
@simulated
def test_a_cluster_with_storage_nodes_is_recovered(layout: str) -> None:
    disaster, _, row_count = grown_shop(layout)
    fleet = disaster.fleet
    ledger = Ledger(fleet, "shop")
    client = Client(ledger, OHIO)
    until(lambda: len(client.commits) > 20)
    lost_at = kernel.now
    disaster.keep_only(OHIO)
    kept = safe_orders([client], lost_at)

    assert ("is restored" if layout == "ranged" else "continues") in line_of(disaster.recover(), "shop")
    recovered_at = kernel.now
    until(lambda: client.commits[-1].ended_at > recovered_at, 120)
    client.stop()
    verify(ledger, client.url, kept, fleet.offices[OHIO])
    disaster.replace_lost()
    assert disaster.run("shop", "SELECT count(*) FROM bulk WHERE repeat = repeat(md5(g::text), 32)") == [(row_count,)]


@release
@pytest.mark.parametrize("place", ["members", "backup"])
@simulated
def test_unusable_base_snapshots_of_a_ranged_cluster_stop_no_other(place: str) -> None:
    disaster, shop, row_count = grown_shop("ranged")
    fleet, survivors = disaster.fleet, disaster.fleet.hosts_in(OHIO)
    vars(conversion)["DISK_PARTS"] = 1
    disaster.create("other")
    disaster.sleep()
    disaster.keep_only(OHIO)
    disaster.sleep()
    if place == "backup":
        folder = scratch[0] / "backups/fleet" / shop
        overwrite(folder / "files")
        min(folder.glob("events/*")).unlink()  # or the restore would replay all events instead
    else:
        members = [node for node in fleet.placement(shop).nodes if fleet.host_named(node.host) in survivors]
        for data in (fleet.host_named(it.host).directory / "clusters" / it.identifier / "data" for it in members):
            overwrite(data / VIEW_NAME)
            shutil.copytree(data / VIEW_NAME, data / BASE_NAME, dirs_exist_ok=True)

    assert "is restored" in line_of(disaster.recover(), "shop")
    assert disaster.run("other", "SELECT id FROM orders") == [(0,)]
    if place == "backup":
        until(lambda: f"keeps failing, such as {shop}" in boreal("status", status=1))
    else:
        until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
        assert disaster.run("shop", "SELECT count(*) FROM bulk") == [(row_count,)]


@release
@pytest.mark.parametrize("fault", ["crash", "hang", "no process"])
@simulated
def test_a_backup_that_takes_no_last_commits_stops_no_other_cluster(fault: str) -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    fleet, [last] = disaster.fleet, disaster.fleet.hosts_in(WEST)
    shop = disaster.create("shop")
    other = disaster.create("other", regions=[EAST, WEST], witnessRegion=OHIO)
    time.sleep(10)
    commit_until_the_end(disaster, "shop", WEST, OHIO)
    run = programs.Processes.run

    async def failing(self: programs.Processes, program: machine.Program) -> machine.Exit:
        if not (program.module.endswith("survivor_process") and BUCKET_URL in program.input):
            return await run(self, program)
        if fault == "no process":
            raise OSError(errno.EAGAIN, "Resource temporarily unavailable")
        if fault == "hang":
            await asyncio.Event().wait()
        return machine.Exit(-signal.SIGSEGV, b"")

    with pytest.MonkeyPatch().context() as patch:
        patch.setattr(programs.Processes, "run", failing)
        patch.setattr(recovery, "SURVEY_SECONDS_MAX", 20.0)
        output = boreal("fleet", "recover", "--yes", status=1)
    assert f"cluster shop ({shop}) was not recovered" in output
    assert query(fleet.offices[WEST], fleet.url("other", WEST), "SELECT id FROM orders") == [(0,)]

    # The cluster has lost nothing by waiting.
    journal = fleet.placement(other).journal
    time.sleep(20)  # The changes of the state that follow a recovery would end the next plan.
    assert f"from its backup and the journal on host {last.name}" in line_of(disaster.recover(), "shop")
    assert fleet.placement(other).journal == journal
    fleet.add_host(OHIO)
    until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]


@release
@pytest.mark.parametrize(("last", "other"), [(OHIO, WEST), (WEST, OHIO)], ids=["full", "witness"])
@pytest.mark.parametrize("failure_count", [1, 100], ids=["briefly", "for long"])
@simulated
def test_a_backup_is_not_preferred_to_a_member_that_cannot_be_read_at_present(
    last: str, other: str, failure_count: int
) -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    fleet, shop = disaster.fleet, disaster.create("shop")
    time.sleep(10)
    commit_until_the_end(disaster, "shop", last, other)

    with pytest.MonkeyPatch().context() as patch:
        outcomes = [OSError(errno.ENOSPC, "No space left on device")] * failure_count + [DEFAULT] * 100
        patch.setattr(survivor, "survey", Mock(side_effect=outcomes, wraps=survivor.survey))
        patch.setattr(recovery, "read_position", lambda _: None)  # The member could not store that either.
        assert f"cluster shop ({shop}) was not recovered" in boreal("fleet", "recover", "--yes", status=1)

    time.sleep(20)  # The changes of the state that follow a recovery would end the next plan.
    disaster.recover()
    if last == WEST:
        fleet.add_host(OHIO)
    until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]


@release
@simulated
def test_a_backup_without_a_base_snapshot_is_not_preferred_to_a_survivor() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    shop, [stale] = disaster.create("shop"), disaster.fleet.hosts_in(OHIO)
    disaster.sleep()
    folder = scratch[0] / "backups/fleet" / shop
    first_events = list(folder.glob("events/*"))
    with faults.powered_off(stale):
        time.sleep(10)
        disaster.run("shop", "INSERT INTO orders VALUES (1)")
        disaster.sleep()
        disaster.keep_only(OHIO)
        for each in (*first_events, *folder.glob("bases/*/*")):
            each.unlink()
    until(lambda: stale.is_serving)

    assert "continues from its member" in line_of(disaster.recover(), "shop")
    assert disaster.run("shop", "SELECT id FROM orders") == [(0,)]


@release
@pytest.mark.parametrize("backup_target", ["", BUCKET_URL])
@simulated
def test_a_survivor_whose_kms_is_down_is_not_given_up(backup_target: str) -> None:
    disaster = Disaster(*REGIONS, kms_key=KMS_KEY, backup_target=backup_target)
    fleet, [last] = disaster.fleet, disaster.fleet.hosts_in(OHIO)
    disaster.create("shop")
    time.sleep(10)
    commit_until_the_end(disaster, "shop", OHIO, WEST)
    with faults.without_kms(last):
        output = boreal("fleet", "recover", "--yes", status=1)
    assert "continues from its member" in line_of(output, "shop")
    assert "EMPTY" not in output

    until(lambda: "1 continued" in run_on(fleet.operator, RECOVER_COMMAND, 200).output)
    assert disaster.run("shop", "SELECT id FROM orders ORDER BY 1") == [(0,), (1,)]


@release
@simulated
def test_a_survey_that_crashes_does_not_hold_up_the_fleet() -> None:
    disaster = Disaster(*REGIONS)
    broken, _ = disaster.create("broken"), disaster.create("shop")
    disaster.keep_only(EAST)
    original = survivor.survey

    def crash(disk: Any, settings: Any) -> tuple[int, int]:
        if broken in settings.directory:
            raise MemoryError
        return original(disk, settings)

    vars(survivor)["survey"] = crash
    checks.expected[disaster.fleet.hosts[0].computer] = (MemoryError,)
    output = boreal("fleet", "recover", "--yes", status=1)
    assert "1 continued cluster(s) serve" in output
    assert "cannot be read at present" in line_of(output, "broken")
    assert disaster.run("shop", "SELECT id FROM orders") == [(0,)]


@release
@simulated
def test_a_second_recovery_finds_the_backup_from_before_the_first() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL, backup_seconds=60)
    fleet, [last] = disaster.fleet, disaster.fleet.hosts_in(OHIO)
    shop = disaster.create("shop")
    until(lambda: shop in fleet.state.read(POINTS))
    disaster.keep_only(OHIO)

    # The steward never reaches the bucket again, so the new journal gets no backup.
    with faults.without_bucket(last):
        disaster.recover()
        witness, other = fleet.add_host(WEST), fleet.add_host(EAST)
        until(lambda: all(len(each.voters) == 3 for each in fleet.state.placements.values()))
        disaster.lose([last, other])

    words = ["fleet", "recover", "--yes", "--data", str(witness.directory)]  # dsql.env lists only lost hosts
    output = run_on(witness.computer, partial(CliRunner().invoke, main, words), 200).output
    assert "from its backup" in line_of(output, "shop"), output
    fleet.add_host(OHIO)
    until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
    assert query(fleet.operator, fleet.url("shop", OHIO), "SELECT id FROM orders") == [(0,)]


@release
@pytest.mark.parametrize("backup", ["recorded", "unrecorded", "without a start"])
@simulated
def test_a_recovered_fleet_is_restored_from_its_latest_usable_backup(backup: str) -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL, backup_seconds=60)
    fleet = disaster.fleet
    shop = disaster.create("shop")
    until(lambda: shop in fleet.state.read(POINTS))
    disaster.sleep()
    disaster.keep_only(OHIO)

    with pytest.MonkeyPatch().context() as patch:
        if backup != "recorded":  # The nodes still upload their commits, but no host checks and records the backup.
            patch.setattr(backups, "run_command", AsyncMock(side_effect=CommandFailed("interrupted")))
        disaster.recover()
        disaster.replace_lost()
        disaster.sleep()
        journal = fleet.placement(shop).journal
        first_events = list((folder := scratch[0] / "backups/fleet" / journal).glob("events/*"))
        disaster.run("shop", "INSERT INTO orders VALUES (1)")
        disaster.sleep()
        until(lambda: (journal in fleet.state.read(POINTS)) == (backup == "recorded"))
        time.sleep(5)
        key = disaster.lose_all()
    if backup == "without a start":
        for each in (*first_events, *folder.glob("bases/*/*")):
            each.unlink()

    # The first restored fleet is lost too, before it has a host that could take the cluster.
    disaster.restore(WEST, key)
    disaster.restore(EAST, disaster.lose_all())
    fleet.add_host(OHIO)
    fleet.add_host(WEST)
    until(lambda: fleet.state.clusters[shop].status == "ACTIVE")
    rows = query(fleet.operator, fleet.url("shop", EAST), "SELECT id FROM orders ORDER BY 1")
    assert rows == ([(0,)] if backup == "without a start" else [(0,), (1,)])


@release
@simulated
def test_a_busy_host_seeds_the_new_system_cluster_at_the_first_attempt() -> None:
    disaster = Disaster(*REGIONS)
    for number in range(10):
        disaster.fleet.create(f"shop{number}")
    disaster.keep_only(OHIO)
    run = SqlConnection.run

    def run_slowly(*arguments: Any) -> Any:
        time.sleep(0.5)
        return run(*arguments)

    pytest.MonkeyPatch().setattr(SqlConnection, "run", run_slowly)
    began = kernel.now
    disaster.recover()
    assert kernel.now - began < control.SQL_SECONDS_MAX


@release
@simulated
def test_a_host_that_the_fleet_has_removed_cannot_continue_it() -> None:
    disaster = Disaster(*REGIONS, WEST, backup_target=BUCKET_URL)
    fleet, old = disaster.fleet, disaster.fleet.hosts[2]
    disaster.create("shop")
    others = fleet.computers([each for each in fleet.hosts if each is not old])
    with faults.cut(faults.Path("around the old host", faults._links([old.computer], others), [], [])):
        time.sleep(10)
        boreal("fleet", "remove", old.name)
        time.sleep(5)
        assert "has been removed" in boreal("fleet", "recover", "--yes", "--data", old.directory, status=1)


@release
@simulated
def test_a_fleet_that_was_restored_elsewhere_is_not_continued_too() -> None:
    disaster = Disaster(*REGIONS, backup_target=BUCKET_URL)
    fleet, [last] = disaster.fleet, disaster.fleet.hosts_in(OHIO)
    disaster.create("shop")
    time.sleep(5)
    with faults.powered_off(last):
        disaster.keep_only(OHIO)
        settings = replace(fleet.hosts[0].settings, data_directory=str(scratch[0] / "restored"))
        key = last.settings.fleet_key_file.read_text()

        async def restore() -> None:
            prepare_directory(settings)
            await restoration.restore(settings, BUCKET_URL, read_saved_state(BUCKET_URL, key), trace)

        run_on(fleet.operator, lambda: asyncio.run(restore()))
        restored = fleet.hosts[0]
        shutil.rmtree(restored.directory)
        settings.directory.rename(restored.directory)
        hosts = faults._links([last.computer], [restored.computer])
        disaster.outage.enter_context(faults.cut(faults.Path("between the two fleets", hosts, [], [])))
        disaster.bring_back([restored])
        time.sleep(20)
    until(lambda: last.is_serving)
    assert "elsewhere" in boreal("fleet", "recover", "--yes", "--data", last.directory, status=1)
