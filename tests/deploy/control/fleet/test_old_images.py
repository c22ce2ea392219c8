"""Hosts that return from old disk images lose no commit unnoticed, and the fleet erases no last copy.

Method: copy the directories of real hosts, commit more, and put the copies back.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from frontend.wire.auth.access_keys import AccessKeys
from tests.deploy.control.fleet.fleets import EAST, Described, Fleet, boreal, until
from tests.server import Server

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

A, B, C = HOSTS = range(3)
ROWS = "SELECT count(*), max(i) FROM t"


def take_image(fleet: Fleet, number: int) -> None:
    shutil.copytree(fleet.data(number), fleet.root / f"image-{number}", ignore=shutil.ignore_patterns("*.sock", ".s.*"))


def put_back(fleet: Fleet, number: int) -> None:
    shutil.rmtree(fleet.data(number))
    (fleet.root / f"image-{number}").rename(fleet.data(number))
    for note in fleet.data(number).glob("clusters/*/history"):
        note.touch()  # in the image of a whole disk, no file looks like a copy


def create(fleet: Fleet) -> Described:
    cluster = dict(fleet.client().create_cluster())
    fleet.run(A, cluster, "CREATE TABLE t (i int PRIMARY KEY)")
    fleet.run(A, cluster, "INSERT INTO t VALUES (0)")
    return cluster


def fill(fleet: Fleet, cluster: Described) -> None:
    for first in range(1, 51, 10):
        fleet.run(A, cluster, f"INSERT INTO t SELECT generate_series({first}, {first + 9})")


def set_aside(fleet: Fleet) -> list[Path]:
    return [*fleet.root.glob("*/service/clusters/set-aside/*"), *fleet.root.glob("*/service/fleet.db.set-aside-*")]


def back_up(kept: Path, target: Path) -> None:
    """Open a member's files as docs/reference/recovery.md describes, and back them up."""
    boreal("node", "recover", "--yes", "--data", kept / "data")
    with Server(kept):
        boreal("data", "backup", target, "--data", kept / "data")


def test_the_image_of_a_new_fleet_starts_no_second_system_cluster(tmp_path: Path) -> None:
    take_image(fleet := Fleet(tmp_path, *[EAST] * 3, idle_seconds=1), A)
    with fleet:
        cluster = create(fleet)
        fleet.stop(A)
        put_back(fleet, A)
        fleet.start(A)
        until(lambda: all("set-aside/system" in each for each in fleet.status().problems))
        fleet.kill(B)
        fleet.client(number=C).tag_resource(resourceArn=cluster["arn"], tags={"later": ""})
        assert fleet.run(A, cluster, ROWS) == [(1, 0)]


@pytest.mark.parametrize("is_changed", [True, False], ids=["other API calls", "no API calls"])
def test_the_only_copy_of_lost_commits_is_reported_and_kept(tmp_path: Path, is_changed: bool) -> None:
    with Fleet(tmp_path, *[EAST] * 3, idle_seconds=1) as fleet:
        cluster, keys = create(fleet), [AccessKeys(fleet.data(each) / "access-keys.json") for each in HOSTS]
        key = keys[A].create("admin")
        until(lambda: all(key in each.all() for each in keys))
        fleet.sleep()
        fleet.stop(C)  # first, or it would see a later start of B, and prevent the loss
        fleet.stop(B)
        take_image(fleet, B)
        fleet.start(B)
        fill(fleet, cluster)
        boreal("auth", "access-key", "revoke", key.id, "--data", fleet.data(A))
        fleet.client().tag_resource(resourceArn=cluster["arn"], tags={"first": ""})
        fleet.sleep()
        fleet.stop(A)
        fleet.stop(B)
        put_back(fleet, B)
        fleet.start(B, C)
        fleet.run(B, cluster, "INSERT INTO t VALUES (1000)")
        if is_changed:
            for name in ("second", "third"):  # as many versions as were lost
                fleet.client().tag_resource(resourceArn=cluster["arn"], tags={name: ""})
        fleet.sleep()
        fleet.start(A)
        assert [fleet.run(number, cluster, ROWS) for number in HOSTS] == [[(2, 1000)]] * 3
        until(lambda: all(any(one.revoked_at for one in each.all()) for each in keys))
        until(lambda: all("recovery.md#old-disk-images" in each for each in fleet.status().problems))
        status = boreal("fleet", "status", "--data", fleet.data(B), status=1)
        assert "commits that their clusters lack" in status
        assert ("changes that the fleet has lost" in status) == is_changed
        fleet.client().tag_resource(resourceArn=cluster["arn"], tags={"last": ""})
        for number in HOSTS:
            tags = fleet.client(number=number).list_tags_for_resource(resourceArn=cluster["arn"])["tags"]
            assert tags.keys() == ({"second", "third", "last"} if is_changed else {"first", "last"})

        # The guide's procedure.
        [kept] = [each for each in set_aside(fleet) if each.name.startswith(cluster["identifier"])]
        back_up(kept, tmp_path / "lost")
        boreal("service", "restore-cluster", tmp_path / "lost", "--data", fleet.data(A))
        [name] = {each["identifier"] for each in fleet.client().list_clusters()["clusters"]} - {cluster["identifier"]}
        until(lambda: fleet.client().get_cluster(identifier=name)["status"] == "ACTIVE")
        assert fleet.run(A, dict(fleet.client().get_cluster(identifier=name)), ROWS) == [(51, 50)]
        subprocess.run(["rm", "-r", *set_aside(fleet)], check=True)
        fleet.settle()
