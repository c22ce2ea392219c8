"""Bring back a cluster that has lost its majority, following docs/guides/lost-cluster.md.

Method: as in `tests.hosts.test_deploy`. Hosts are destroyed or switched off, also while a client writes, and one
command must bring back every row that a survivor or the backup had. The tests build on each other and run in order.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.backup.encryption import make_key
from deploy.hosts.inventory import read
from deploy.hosts.package import build
from tests.docs.transcript import code_blocks
from tests.hosts import test_deploy
from tests.hosts.test_deploy import ADDRESSES, ROOT, Operator, bucket_for, operate
from tests.hosts.test_scale_out import DIGEST, machine, written

pytestmark = test_deploy.pytestmark

TIMELINE = "SELECT timeline_id FROM pg_control_checkpoint()"
LOAD = "CREATE TABLE loaded AS SELECT n, md5(n::text) AS filler FROM generate_series(1, 30000) n"


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    yield from operate({name: ADDRESSES[name] for name in ("n1", "n2", "n3")})


@pytest.fixture(scope="module")
def package(operator: Operator) -> Path:
    return build(operator.inventory.parent / "packages")


@pytest.fixture(scope="module")
def key(operator: Operator) -> Iterator[Path]:
    """Add an encrypted backup to the inventory, and yield the file of its secret key."""
    file = operator.inventory.with_name("shop-backup.key")
    page = (ROOT / "docs" / "guides" / "backups.md").read_text("utf-8")
    section = code_blocks(page, "toml")[0].replace("age1…", make_key(file))
    operator.inventory.write_text(f"{operator.inventory.read_text()}\n{section}\n")
    with bucket_for(operator) as variables:
        operator.inventory.with_name("s3.env").write_text("".join(f"{one}={two}\n" for one, two in variables.items()))
        yield file


def destroy(operator: Operator, *names: str) -> None:
    """Replace hosts with empty ones, all at the same time."""
    for name in names:
        machine(operator, name).power_off()
    for name in names:
        machine(operator, name).remove()
        machine(operator, name).boot(operator.machines.base)


def wait_for_backup(operator: Operator, node: str) -> str:
    """Wait until the inventory's backup target has all that a node has committed, and return the target."""
    backup = read(operator.inventory).backup
    assert backup is not None
    position = int(operator.ask(node, "SELECT max(position) FROM sys.journal"))
    variables = operator.inventory.with_name("s3.env").read_text().splitlines()
    command = ("env", *variables, sys.executable, "-m", "deploy.cli", "backup", "list", backup.target, "--json")
    deadline = time.monotonic() + 300
    while not any(span["last"] >= position for span in json.loads(operator.machines.operate(*command).stdout)["spans"]):
        assert time.monotonic() < deadline, operator.hosts("logs")
        time.sleep(2)
    return backup.target


def assert_complete(operator: Operator) -> None:
    """Check that all three members vote, and that nothing is left to do."""
    members = json.loads(operator.hosts("status", "--json"))["n3"]["cluster"]["members"]
    assert [member["name"] for member in members if member["voter"]] == ["n1", "n2", "n3"]
    assert operator.hosts("deploy", "--yes").count(": up to date") == len(read(operator.inventory).hosts)


def test_all_hosts_are_destroyed(operator: Operator, package: Path, key: Path) -> None:
    operator.hosts("deploy", "--package", package, "--yes")
    operator.ask("n1", "CREATE TABLE written (name text, number int, PRIMARY KEY (name, number))")
    operator.ask("n1", LOAD)
    digest, target = operator.ask("n1", DIGEST), wait_for_backup(operator, "n1")
    assert "a majority of the members is running" in operator.hosts("restore", target, "--yes", fails=True)
    assert "a majority of the members is running" in operator.hosts("recover", "--yes", fails=True)

    destroy(operator, "n1", "n2", "n3")
    for said in (operator.hosts("status", fails=True), operator.hosts("replace", "n1", "--yes", fails=True)):
        assert "boreal hosts restore" in said
        assert "boreal hosts recover" in said
    assert "no member has survived" in operator.hosts("recover", "--package", package, "--yes", fails=True)
    assert "--key FILE" in operator.hosts("restore", target, "--package", package, "--yes", fails=True)
    assert "IS LOST" in operator.hosts("restore", target, "--key", key, "--package", package, "--yes")
    assert operator.ask("n1", DIGEST) == operator.ask("n2", DIGEST) == digest
    assert operator.ask("n2", TIMELINE) == "2"
    assert wait_for_backup(operator, "n1") == "s3://backups/shop-generation-2"
    assert_complete(operator)


@pytest.mark.parametrize(("lost", "timeline"), [(("n1", "n3"), "3"), (("n1", "n2"), "4")])
def test_two_hosts_are_destroyed(operator: Operator, package: Path, lost: tuple[str, str], timeline: str) -> None:
    """The survivor is a full node, and then the witness. Every commit needs it, as the third member is off."""
    digest, before = operator.ask("n1", DIGEST), written(operator, "n1", "n1")
    machine(operator, lost[1]).run("systemctl stop boreal")
    with operator.writers("n1") as reports:
        while written(operator, "n1", "n1") < before + 20:
            time.sleep(1)
        destroy(operator, *lost)
    assert "ARE LOST" in operator.hosts("recover", "--package", package, fails=True)  # without --yes
    assert "keeps its data" in operator.hosts("recover", "--package", package, "--yes")
    for name in ("n1", "n2"):
        assert written(operator, name, "n1") - before >= int(str(reports[0]["written"]))
        assert (operator.ask(name, DIGEST), operator.ask(name, TIMELINE)) == (digest, timeline)
    assert wait_for_backup(operator, "n2") == f"s3://backups/shop-generation-{timeline}"
    assert_complete(operator)


def test_old_members_come_back(operator: Operator, package: Path) -> None:
    n1, n2, n3 = operator.machines.all
    n1.power_off()
    n3.power_off()
    assert "again to add n1, n3" in operator.hosts("recover", "--package", package, "--yes")
    operator.ask("n2", "CREATE TABLE new_side AS SELECT 1 AS n")
    process = test_deploy.process(n2)
    for each in (n1, n3):
        each.boot(operator.machines.base)
    n1.run("until /usr/local/bin/boreal status; do sleep 1; done")
    operator.ask("n1", "CREATE TABLE old_side AS SELECT 1 AS n")
    sides = "SELECT string_agg(relname, ' ') FROM pg_class WHERE relname LIKE '%side'"
    assert (operator.ask("n1", sides), operator.ask("n2", sides)) == ("old_side", "new_side")
    assert "it runs a member of shop (generation 4)" in operator.hosts("status", fails=True)
    assert "n1: this host has a node of generation 4" in operator.hosts("deploy", "--yes", fails=True)

    assert "old data of n1 is in /var/lib/boreal.old/1" in operator.hosts("recover", "--package", package, "--yes")
    assert (operator.ask("n1", sides), test_deploy.process(n2)) == ("new_side", process)
    n1.run("/usr/local/bin/boreal verify --data /var/lib/boreal.old/1")
    assert_complete(operator)


def test_interrupted_rollback_from_a_directory(operator: Operator, package: Path, tmp_path: Path) -> None:
    """The command is killed once while it restores, and once while it adds the second member."""
    digest, position = operator.ask("n1", DIGEST), operator.ask("n1", "SELECT max(position) FROM sys.journal")
    operator.ask("n1", "DELETE FROM loaded")
    n1, n2, _ = operator.machines.all
    n1.run("/usr/local/bin/boreal backup /srv/backup --data /var/lib/boreal")
    shutil.copytree(n1.root / "srv/backup", tmp_path / "backup")
    for each in operator.machines.all:
        each.run("systemctl stop boreal")
    assert "a majority of the members has its data" in operator.hosts("recover", "--package", package, fails=True)

    arguments = (tmp_path / "backup", "--at", position, "--package", package, "--yes")
    text, generation = operator.inventory.read_text(), read(operator.inventory).generation + 1
    for watched in (n1, n2):
        command = (sys.executable, "-m", "deploy.cli", "hosts", "restore", operator.inventory, *arguments)
        with subprocess.Popen(operator.machines.inside(*command), env=operator.machines.environment()) as process:
            while watched.run(f"grep -c 'generation = {generation}' /etc/boreal/boreal.toml || true").strip() != "1":
                assert process.poll() is None
                time.sleep(0.05)
            process.kill()
        watched.run("while pgrep -f 'hosts [s]tep'; do sleep 0.2; done")
    operator.ask("n1", "CREATE TABLE meanwhile AS SELECT 1 AS n")
    operator.inventory.write_text(text)  # as if it had been killed just after starting the first member
    assert "continuing the earlier run" in operator.hosts("restore", *arguments)
    assert operator.ask("n2", "TABLE meanwhile") == "1"
    assert operator.ask("n1", DIGEST) == operator.ask("n2", DIGEST) == digest
    n1.run("test ! -e /var/lib/boreal.upload")
    assert_complete(operator)
