"""Adjacent releases share a cluster. Builds before 0.2.0 are refused, and their data opens after a full stop.

Method: a node of `tests.next_release` fetches the events of three members. These are upgraded one at a time, with
commits at each in between. A node of this release then fetches the events from them. Earlier builds come from git.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, chdir, suppress
from functools import partial
from pathlib import Path

import pytest

from deploy.server.admin.api import ControlError, LeaderOrder, MemberOrder, send_admin_request
from loadtest.builds import RELEASE_0_2_0, checkout
from tests.cluster.test_moving_consumer import value_of, wait_until
from tests.cluster.test_region_activity import rows, warnings_of
from tests.deploy.control.fleet.fleets import EAST, Fleet, boreal, until
from tests.deploy.kept import ASKED, MADE, SMALL
from tests.server import NEXT_RELEASE, ScaleOut, Server, free_port
from tests.tiers import needs_full_node

pytestmark = [pytest.mark.release, needs_full_node("it starts its own cluster")]

UNRELEASED = "df2fb07a"
REFUSAL = "builds before 0.2.0 need a full stop"
INSERT = "INSERT INTO t SELECT count(*) + 1 FROM t RETURNING id"


def test_catch_up_between_builds(tmp_path: Path) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first = cluster.members[0]
    previous = first.module

    def catch_up(name: str, module: str) -> None:
        own = {"node_name": name, "node_id": name[1:], "peer_port": str(free_port()), "join_seconds": "0.1"}
        node = Server(tmp_path / name, **first.settings | own)
        node.module = module
        node.launch()  # It never becomes ready, because it is not added to the cluster.
        try:
            wait_until(lambda: all(text in node.log.read_text() for text in ("caught up with", "listening after")))
            assert node.stop() == 0
        finally:
            node.kill()
        assert node.verify()["ok"]

    with cluster:
        with first.connect() as connection:
            connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
            connection.execute("CREATE TABLE large AS SELECT repeat('x', 100) || generate_series(1, 30000) AS a")
        catch_up("n4", NEXT_RELEASE)
        inserted = []
        for member in cluster.members:
            assert member.stop() == 0
            member.module = NEXT_RELEASE
            member.start()
            inserted += [value_of(each, INSERT) for each in cluster.members]
        assert inserted == list(range(1, 10))
        catch_up("n5", previous)


def test_removals_while_a_member_runs_release_0_2_0(tmp_path: Path) -> None:
    """That release reads the entries, snapshots and rejections that list removed names, and can remove a member."""
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first, second, third = cluster.members
    current = first.checkout

    def is_done(node: Server, order: LeaderOrder | MemberOrder) -> bool:
        with suppress(ControlError):
            send_admin_request(node.data, order)
            return True
        return False

    def order_at(leader: Server, order: MemberOrder) -> None:
        def attempt() -> bool:
            for other in {first, second} - {leader}:
                is_done(other, LeaderOrder(leader.settings["node_name"]))
            return is_done(leader, order)

        until(attempt)

    with checkout(RELEASE_0_2_0) as previous:
        second.checkout = third.checkout = previous
        with cluster:
            with first.connect() as connection:
                connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")

            # A member of the old release misses its removal, and gets the reason from the new one.
            assert third.stop() == 0
            order_at(first, MemberOrder("remove", "n3", is_repeatable=True))
            assert [value_of(each, INSERT) for each in (first, second)] == [1, 2]
            third.launch()
            wait_until(lambda: "n3 was removed from the cluster" in third.log.read_text())
            third.kill()

            # The two members exchange their releases, so that each reads the files of the other release.
            first.checkout, second.checkout = previous, current
            for member in (first, second):
                assert member.stop() == 0
                member.start()
            order_at(first, MemberOrder("add", "n4", "127.0.0.1", free_port(), is_repeatable=True))
            order_at(first, MemberOrder("remove", "n4", is_repeatable=True))
            assert [value_of(each, INSERT) for each in (first, second)] == [3, 4]


def test_views_of_the_cluster_name_a_member_that_runs_release_0_2_0(tmp_path: Path) -> None:
    """That release reports its sessions, but not its locks, statements or conflicts. It sees the others' sessions."""
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first, _, third = cluster.members
    with checkout(RELEASE_0_2_0) as third.checkout, cluster, first.connect() as new, third.connect() as old:
        for here, there in ((new, old), (old, new)):
            until(partial(rows, here, f"SELECT FROM pg_stat_activity WHERE pid = {there.info.backend_pid}"))
        for view in ("sys.locks", "sys.statements", "sys.conflicts"):
            warnings = warnings_of(new)
            rows(new, f"TABLE {view}")
            assert 'node "n3" did not answer' in warnings


@pytest.mark.parametrize("commit", ["679c49a5", "3582c461", UNRELEASED])
def test_a_build_with_another_protocol_needs_a_full_stop(tmp_path: Path, commit: str) -> None:
    cluster = ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles="journal,storage,frontend")
    first, current = cluster.members[0], cluster.members[0].checkout
    with checkout(commit) as previous:
        for member in cluster.members:
            member.checkout = previous
        with cluster:
            with first.connect() as connection:
                connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
            assert first.stop() == 0
            for member in cluster.members:
                member.checkout = current
            first.launch()
            wait_until(lambda: REFUSAL in first.log.read_text())
            assert value_of(cluster.members[1], INSERT) == 1
            cluster.kill()
            cluster.start()
            assert [value_of(each, INSERT) for each in cluster.members] == [2, 3, 4]


def test_a_data_directory_and_a_backup_from_before_the_first_release(tmp_path: Path) -> None:
    node, restored = (Server(tmp_path / name, **SMALL) for name in ("node", "restored"))
    with checkout(UNRELEASED) as node.checkout, chdir(node.checkout), node:
        with node.connect() as connection:
            for statement in MADE:
                connection.execute(statement)
        boreal("backup", tmp_path / "backup", "--data", node.data)  # that build has no `data` group
        assert node.stop() == 0
    node.checkout = restored.checkout
    boreal("data", "restore", tmp_path / "backup", "--data", restored.data)
    for each in (node, restored):
        with each:
            answers = {query: value_of(each, query) for query in ASKED if query.startswith("SELECT")}
            assert answers.items() <= ASKED.items()
            assert value_of(each, "INSERT INTO shop.item (name) VALUES ('new') RETURNING id > 4")
        assert each.verify()["ok"]


def test_a_fleet_from_before_the_first_release(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    current = Path.cwd()
    with ExitStack() as running, checkout(UNRELEASED) as previous:
        with chdir(previous):  # `python -m` prefers the current directory
            fleet = Fleet(tmp_path, EAST, EAST, EAST)
            running.push(fleet)
            fleet.launch(0)
            for number in (1, 2):
                fleet.data(number).mkdir(parents=True)
                (fleet.data(number) / "fleet.key").write_bytes((fleet.data(0) / "fleet.key").read_bytes())
                fleet.launch(number)
            status = [sys.executable, "-m", "deploy.cli", "fleet", "status", "--data", str(fleet.data(0))]
            until(lambda: subprocess.run(status, check=False).returncode == 0)
        cluster = fleet.client().create_cluster()
        until(lambda: fleet.client().get_cluster(identifier=cluster["identifier"])["status"] == "ACTIVE")
        fleet.run(0, cluster, "CREATE TABLE t (id bigint PRIMARY KEY)")
        assert fleet.run(1, cluster, INSERT) == [(1,)]
        fleet.stop(2)
        ports = ("--pg-port", 0, "--api-port", 0)
        assert "release 0.2.0 first" in boreal("serve", "--config", fleet.config(2), *ports, status=1)
        with checkout(RELEASE_0_2_0) as first_release, chdir(first_release):
            fleet.start(2)
            until(lambda: REFUSAL in capfd.readouterr().err)
            for number in range(3):
                fleet.stop(number)
            fleet.start(0, 1, 2)
            fleet.settle()
            until(lambda: not fleet.status().warnings)  # all hosts have their own keys
            assert [fleet.run(number, cluster, INSERT) for number in range(3)] == [[(2,)], [(3,)], [(4,)]]

            # Those keys have certificates from the CA that the hosts shared, which this release does not know.
            with chdir(current):
                for number in range(3):
                    fleet.stop(number)
                    fleet.start(number)
                    fleet.settle()
                    assert fleet.run(number, cluster, INSERT) == [(5 + number,)]
