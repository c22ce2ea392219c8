"""Move a running cluster to separate roles, following "Separate roles" in docs/guides/deploy.md.

Method: as in `tests.hosts.test_deploy`, on hosts of their own. Clients write throughout, and every row that one of them
was told had committed must be there afterward. The tests build on each other and must run in order.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.hosts.package import build
from tests.docs.transcript import code_blocks
from tests.hosts import test_deploy
from tests.hosts.machines import Machine
from tests.hosts.test_deploy import ADDRESSES, PAGE, Operator, operate

pytestmark = test_deploy.pytestmark

FOLLOWER = '\n[hosts.g2]\naddress = "10.0.2.9"\nregion = "south"\ngateway = true\n'
ROWS = 100_000
DIGEST = "SELECT count(*) || ' ' || sum(hashtext(n || filler)) FROM loaded"


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    yield from operate({**ADDRESSES, "g2": "10.0.2.9", "s1": "10.0.1.5", "s2": "10.0.1.6", "s3": "10.0.1.7"})


@pytest.fixture(scope="module")
def package(operator: Operator) -> Path:
    return build(operator.inventory.parent / "packages")


def machine(operator: Operator, name: str) -> Machine:
    return next(each for each in operator.machines.all if each.name == name)


def edit(operator: Operator, before: str, after: str) -> None:
    text = operator.inventory.read_text()
    assert text.count(before) == 1
    operator.inventory.write_text(text.replace(before, after))


def written(operator: Operator, node: str, writer: str) -> int:
    """Return the number of a writer's rows, after checking that there is no gap among them."""
    found = f"SELECT count(*) || ' ' || coalesce(max(number) + 1, 0) FROM written WHERE name = '{writer}'"
    count, end = operator.ask(node, found).split()
    assert count == end
    return int(count)


def test_from_three_nodes_to_separate_roles(operator: Operator, package: Path) -> None:
    edit(operator, "retention_hours = 48", "retention_hours = 48\nrange_bytes_max = 4_000_000")
    operator.inventory.write_text(operator.inventory.read_text() + FOLLOWER)
    operator.hosts("deploy", "--package", package, "--yes")
    operator.ask("n1", "CREATE TABLE written (name text, number int, PRIMARY KEY (name, number))")
    operator.ask("n1", f"CREATE TABLE loaded AS SELECT n, md5(n::text) AS filler FROM generate_series(1, {ROWS}) n")
    digest = operator.ask("n1", DIGEST)

    for name in ("n1", "n2"):
        edit(operator, f"[hosts.{name}]\n", f'[hosts.{name}]\nroles = ["journal"]\n')
    assert "n1 has no tables, so they need a place" in operator.hosts("deploy", "--yes", fails=True)
    (added,) = (block for block in code_blocks(PAGE, "toml") if block.startswith("[hosts.s1]"))
    edit(operator, "gateway = true\n", f'roles = ["frontend"]\n\n{added}\n')
    with operator.writers("n1", "n2", then=("g1", "g2")) as reports:
        said = operator.hosts("deploy", "--package", package, "--yes")
    assert (
        said.index("s1, s2 are ready")
        < said.index("g1 is ready")
        < min(map(said.index, ("n1 is ready", "n2 is ready")))
    )
    assert "written in north (g1), read in south (g2)" in said
    for report in reports:
        assert written(operator, "g1", str(report["name"])) == written(operator, "g2", str(report["name"]))
        assert written(operator, "g1", str(report["name"])) >= int(str(report["written"])) > 0
    print("longest pause:", max(float(str(report["longest_pause_seconds"])) for report in reports), "s")
    assert operator.ask("g1", DIGEST) == operator.ask("g2", DIGEST) == digest

    statuses = json.loads(operator.hosts("status", "--json"))
    assert [member["name"] for member in statuses["n1"]["cluster"]["members"]] == ["n1", "n2", "n3"]
    assert len(statuses["n1"]["storage"]["ranges"]) > 1
    for name in ("n1", "n2"):
        assert int(machine(operator, name).run("cat /var/lib/boreal/view/*.sst | wc -c")) < 500_000
    assert operator.hosts("deploy", "--yes").count(": up to date") == 7


def test_storage_hosts_come_and_go(operator: Operator, package: Path) -> None:
    """One deployment adds s3, restarts all others for a new setting, and drains s1. Then s2 is lost and replaced."""
    digest, before = operator.ask("g1", DIGEST), written(operator, "g1", "g1")
    edit(operator, '[hosts.s1]\naddress = "10.0.1.5"', '[hosts.s3]\naddress = "10.0.1.7"')
    edit(operator, "retention_hours = 48", "retention_hours = 36")
    with operator.writers("g1") as reports:
        said = operator.hosts("deploy", "--package", package, "--yes")
        assert "s1: is not in the inventory" in said
        assert "no replicas remain on s1" in said
        machine(operator, "s1").remove()
        machine(operator, "s2").remove()
        assert "s2: not responding" in operator.hosts("status", fails=True)
        assert operator.ask("g1", DIGEST) == digest
        machine(operator, "s2").boot(operator.machines.base)
        operator.hosts("replace", "s2", "--package", package, "--yes")
        machine(operator, "s3").power_off()
        assert operator.ask("g2", DIGEST) == digest
    assert written(operator, "g2", "g1") - before >= int(str(reports[0]["written"])) > 0
