"""Deploy a fleet on hosts that are not untouched, and check that `boreal fleet check` finds what would stop that.

Method: three hosts with systemd and only Debian's own Python (`tests.hosts.machines`). The operator logs in as a user
with sudo, and both sides have the umask 077. The first host has an empty disk at the default directory, and the second
one in the `data_directory` of the inventory. The tests build on each other and must run in order.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from deploy.hosts.inventory import DIRECTORY
from deploy.hosts.package import build
from deploy.server.backup.encryption import make_key
from tests.hosts import test_deploy
from tests.hosts.machines import SUDO_USER, Machines
from tests.hosts.test_deploy import ADDRESSES, bucket_for

pytestmark = test_deploy.pytestmark

DISK = "/srv/private/disk"
SECRET = "a row that only the fleet may read"


class Operator(test_deploy.Operator):
    """Has an inventory, and the variables of a bucket."""

    variables: dict[str, str]
    package: Path

    def fleet(self, verb: str, *, fails: bool = False) -> str:
        options = ("--package", self.package, *(("--yes",) if verb == "deploy" else ()))
        command = (sys.executable, "-m", "deploy.cli", "fleet", verb, self.kept / "fleet.toml", *options)
        began, done = time.monotonic(), self.machines.operate("sh", "-c", 'umask 077; exec "$@"', "sh", *command)
        print(f"\n$ boreal fleet {verb}   ({time.monotonic() - began:.0f} s)\n{done.stdout}{done.stderr}")
        assert bool(done.returncode) == fails
        return done.stdout + done.stderr

    def write_variables(self, **changes: str) -> None:
        lines = [f"{name}={value}\n" for name, value in (self.variables | changes).items()]
        (self.kept / "service.env").write_text("".join(lines))

    def processes(self) -> list[str]:
        return [each.run("systemctl show boreal-serve --property=MainPID") for each in self.machines.all]


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    (place := Path(tempfile.gettempdir()) / "boreal-test-disks").mkdir(exist_ok=True)
    with closing(Machines(place, ADDRESSES, SUDO_USER)) as machines:
        made = Operator(machines, tmp_path_factory.mktemp("operator"))
        made.package = build(place / "packages")
        machines.boot()
        for machine in machines.all:
            machine.run("printf 'Defaults umask=0077\\nDefaults umask_override\\n' > /etc/sudoers.d/umask")
            assert machine.run(f"runuser -u {SUDO_USER} -- sudo sh -c umask; ! ls /usr/bin/python3.14") == "0077\n"

        # A container has no block devices, so the disks are directories that /etc/fstab mounts.
        for machine, mount_point in zip(machines.all, (DIRECTORY, DISK), strict=False):
            machine.run(f"umask 077; mkdir -p /disk/lost+found {mount_point}")
            machine.run(f"echo /disk {mount_point} none bind,nofail >> /etc/fstab; systemctl daemon-reload; mount -a")

        own = {"n2": f', data_directory = "{DISK}/boreal"'}
        (made.kept / "fleet.toml").write_text(
            'domain = "example.com"\nsettings.backup_target = "s3://backups/boreal"\n'
            f'settings.restore_public_key = "{make_key(made.kept / "restore.key")}"\n'
            + "".join(
                f'hosts.{name} = {{ address = "{address}", region = "north"{own.get(name, "")} }}\n'
                for name, address in ADDRESSES.items()
            )
        )
        with bucket_for(made) as made.variables:
            made.write_variables()
            yield made


def test_check_finds_the_obstacles_and_leaves_nothing_behind(operator: Operator) -> None:
    n1, n2, n3 = operator.machines.all
    n1.run(f"mount -o remount,bind,ro {DIRECTORY}")
    n2.run(f"umount {DISK}")
    n3.run("mount -t tmpfs -o noexec none /opt")
    found = operator.fleet("check", fails=True)
    assert f"n1: cannot write to {DIRECTORY}: Read-only file system" in found
    assert f"n2: the disk for its data is not mounted at {DISK}" in found
    assert "n3: cannot install the package in /opt/boreal/releases: its file system is mounted with noexec" in found

    n1.run(f"mount -o remount,bind,rw {DIRECTORY}")
    n2.run("mount -a")
    n3.run("umount /opt")
    operator.write_variables(AWS_SECRET_ACCESS_KEY="wrong")
    assert operator.fleet("check", fails=True).count("backup_target does not work") == 3
    assert [each.run("ls -A /opt") for each in operator.machines.all] == [""] * 3


def test_the_fleet_is_deployed(operator: Operator) -> None:
    n1, n2, n3 = operator.machines.all
    operator.write_variables()
    assert "warning" not in operator.fleet("deploy")
    n1.run("test -f /disk/fleet.key")
    n2.run("test -f /disk/boreal/fleet.key")
    assert operator.fleet("check").count(": up to date") == 3

    n3.run("boreal cluster create shop")
    statements = (
        f"CREATE EXTENSION vector; CREATE TABLE t (note text, v vector(2)); INSERT INTO t VALUES ('{SECRET}', '[1,2]')",
        "CREATE INDEX ON t USING hnsw (v vector_l2_ops)",
    )
    for statement in statements:
        assert "is not used" not in n2.run(f'boreal sql shop -c "{statement}" 2>&1')


def test_changed_variables_are_tried_and_then_restart_the_host(operator: Operator) -> None:
    before = operator.processes()
    operator.write_variables(AWS_SECRET_ACCESS_KEY="wrong")
    assert "nothing has been changed" in operator.fleet("deploy", fails=True)
    assert operator.processes() == before

    # Without the operator's file, each host keeps its own.
    (operator.kept / "service.env").unlink()
    operator.machines.all[1].run("echo TZ=UTC >> /etc/boreal/service.env")
    assert operator.fleet("deploy").count(": up to date") == 2
    assert [old != new for old, new in zip(before, operator.processes(), strict=True)] == [False, True, False]


def test_a_host_restores_from_the_bucket_with_the_variables_of_the_service(operator: Operator) -> None:
    n3 = operator.machines.all[2]
    source = n3.run(
        "boreal cluster show shop --json | python3 -c 'import json; print(json.loads(input())[\"identifier\"])'"
    )
    target = f"s3://backups/boreal/fleet/{source.strip()}"
    assert "encrypted" in n3.run(f"boreal data backup list {target}").splitlines()
    restored = n3.run(f"boreal service restore-cluster {target} --profile postgres --data {DIRECTORY}").strip()
    assert SECRET in n3.run(f"boreal sql {restored} --plain -c 'TABLE t'")


def test_a_host_without_its_disk_does_not_start(operator: Operator) -> None:
    n2 = operator.machines.all[1]
    n2.run("mv /etc/fstab /etc/fstab.saved; sync")
    n2.power_off()
    n2.boot(operator.machines.base)
    assert n2.run(f"systemctl is-active boreal-serve || ls -A {DISK}; ls -A {DIRECTORY}") == "inactive\n"
    assert f"n2: the disk for its data is not mounted at {DISK}" in operator.fleet("deploy", fails=True)

    n2.run("mv /etc/fstab.saved /etc/fstab; sync")
    n2.power_off()
    n2.boot(operator.machines.base)
    n2.run("until systemctl is-active boreal-serve; do sleep 1; done; until boreal status; do sleep 1; done")
    assert SECRET in n2.run("boreal sql shop --plain -c 'TABLE t'")


def test_the_data_moves_to_another_directory(operator: Operator) -> None:
    n3, inventory = operator.machines.all[2], operator.kept / "fleet.toml"
    inventory.write_text(inventory.read_text().replace("hosts.n3 = {", 'hosts.n3 = { data_directory = "/home/data",'))
    assert f"n3: its data is in {DIRECTORY}" in operator.fleet("deploy", fails=True)

    # The files also lose their owner, as they do on a disk from another machine.
    key = n3.run(f"systemctl stop boreal-serve; cat {DIRECTORY}/host.key")
    n3.run(f"mkdir /home/data; mv {DIRECTORY}/* /home/data; chown -R --from=boreal 4711 /home/data")
    assert "join the fleet" not in operator.fleet("deploy")
    assert n3.run(f"runuser -u boreal -- cat {DIRECTORY}/host.key") == key
    assert SECRET in n3.run("boreal sql shop --plain -c 'TABLE t'")


def test_a_host_returns_with_another_address(operator: Operator) -> None:
    n1, inventory = operator.machines.all[0], operator.kept / "fleet.toml"
    old, new = n1.address, "10.0.9.9"
    n1.run(f"sed -i s/{old}/{new}/ /etc/systemd/network/10-host0.network; sync")
    n1.power_off()
    n1.address = new
    n1.boot(operator.machines.base)

    inventory.write_text(inventory.read_text().replace(f'"{old}"', f'"{new}"'))
    assert "join the fleet" not in operator.fleet("deploy")
    n1.run("until boreal status; do sleep 1; done")

    # The other two have a quorum only if they reach each other at the new address.
    operator.machines.all[1].power_off()
    n1.run("until boreal sql shop -c 'CREATE TABLE IF NOT EXISTS moved ()'; do sleep 1; done")
