"""Tests of inventories with separate roles: what is refused, and in which order hosts change.

Method: handwritten facts and overviews, and a rollout whose commands are recorded instead of run.
tests/hosts/test_scale_out.py makes the same changes on real hosts.
"""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from deploy.config import ConfigError
from deploy.data.view_consumer import BASE_NAME, COLUMNS_NAME, VIEW_NAME
from deploy.hosts import credentials, plan
from deploy.hosts.checks import Facts, check_host
from deploy.hosts.inventory import CONFIGURATION, DATA_DIRECTORY, SOCKET_UNIT, Inventory, read
from deploy.hosts.nodes import Nodes
from deploy.hosts.remote import Remote
from deploy.hosts.rollout import Rollout
from deploy.hosts.storage_checks import check_storage, ranges_short, retired_nodes
from storage.ranges.reports import NodeOverview, Overview, RangeOverview, ReplicaOverview
from tests.deploy.hosts.test_hosts import BARE, PACKAGE, SHOP

GB = 1 << 30


def host(name: str, roles: str, region: str = "north") -> str:
    return f'[hosts.{name}]\naddress = "{name}.example"\nregion = "{region}"\nroles = ["{roles}"]\n'


WITHOUT_TABLES = SHOP.replace('"north"', '"north"\nroles = ["journal"]').replace(
    '"south"', '"south"\nroles = ["journal"]'
)
SEPARATE = WITHOUT_TABLES + host("g1", "frontend") + host("s1", "storage") + host("s2", "storage")


def inventory(directory: Path, text: str) -> Inventory:
    (directory / "shop.toml").write_text(text)
    return read(directory / "shop.toml")


def running(of: Inventory, name: str) -> Facts:
    files = of.files(name, Path())
    return replace(BARE, is_active=True, has_data=True, release=PACKAGE.name, releases=[PACKAGE.name], files=files)


def overview(*ranges: str, size_bytes: int = 0) -> Overview:
    """Build an overview of nodes in the north. Each range is given as `s1:serving s2:building`."""
    replicas = [[ReplicaOverview(one[:2], one[3:], 0) for one in each.split()] for each in ranges]
    names = [replica.node for each in replicas for replica in each]
    nodes = [
        NodeOverview(
            name=name,
            region="north",
            address="",
            is_reachable=True,
            is_draining=False,
            replicas=names.count(name),
            size_bytes=names.count(name) * size_bytes,
            disk_free_bytes=None,
            disk_total_bytes=None,
        )
        for name in dict.fromkeys(names)
    ]
    return Overview(
        [RangeOverview(name="", begins_in="", size_bytes=size_bytes, replicas=each) for each in replicas], nodes
    )


def test_configurations(tmp_path: Path) -> None:
    shop = inventory(tmp_path, SEPARATE)
    nodes = [shop.node(name) for name in shop.hosts]
    assert [node.node.kind for node in nodes] == [
        *["member without tables"] * 2,
        "witness",
        "gateway",
        *["storage node"] * 2,
    ]
    assert {tuple(member.name for member in node.node.members) for node in nodes} == {("n1", "n2", "n3")}
    assert shop.node("s1").node.peer_address == ("s1.example", 7433)
    assert [(node.lifecycle.fork_gateways, node.lifecycle.idle_exit_seconds) for node in nodes[3:5]] == [
        (True, 300),
        (False, 0),
    ]
    assert [name for name in shop.hosts if SOCKET_UNIT in shop.files(name, tmp_path)] == ["g1"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (WITHOUT_TABLES, "n1 has no tables, so they need a place"),
        (SHOP + host("g1", "frontend"), "g1 has no tables, so they need a place"),
        (WITHOUT_TABLES + host("s1", "storage"), "no host serves SQL"),
        (SHOP + host("n4", 'journal", "frontend'), "n4: roles must be one role, or all three"),
        (SHOP + 'roles = ["storage"]', "n3: roles contradicts witness"),
        (SEPARATE + "gateway = true", "s2: roles contradicts gateway"),
    ],
)
def test_wrong_roles(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        inventory(tmp_path, text)


def test_only_changes_that_drop_tables_are_made_in_place(tmp_path: Path) -> None:
    def refusals(before: str, after: str, name: str) -> list[str]:
        facts = running(inventory(tmp_path, before), name)
        return [
            each.text.partition(";")[0] for each in check_host(inventory(tmp_path, after).node(name), facts, None, 0)
        ]

    follower = SEPARATE.replace('roles = ["frontend"]', "gateway = true")
    assert refusals(SHOP, SEPARATE, "n1") == refusals(SHOP, SEPARATE, "n3") == refusals(follower, SEPARATE, "g1") == []
    assert refusals(SEPARATE, SHOP, "n1") == ["a member without tables cannot become a full node"]
    swapped = WITHOUT_TABLES + host("s1", "frontend") + host("s2", "storage")
    assert refusals(SEPARATE, swapped, "s1") == ["a storage node cannot become a gateway"]


def test_the_tables_must_fit(tmp_path: Path) -> None:
    shop = inventory(tmp_path, SEPARATE)

    def stops(first_bytes: int, second_bytes: int, found: Overview, table_bytes: int = 0) -> bool:
        facts = {"s1": replace(BARE, disk_free_bytes=first_bytes), "s2": replace(BARE, disk_free_bytes=second_bytes)}
        facts["n1"] = replace(BARE, table_bytes=table_bytes)
        return any(finding.stops for _, finding in check_storage(shop, facts, found, 2))

    assert not stops(10 * GB, 10 * GB, Overview(), 10 * GB)
    assert stops(100 * GB, 9 * GB, Overview(), 10 * GB)  # each of two hosts needs everything
    leaving = overview("s1:serving s9:serving", size_bytes=10 * GB)
    assert not stops(GB, 10 * GB, leaving)
    assert stops(GB, 9 * GB, leaving)
    assert retired_nodes(shop, leaving) == ["s9"]

    lonely = inventory(tmp_path, WITHOUT_TABLES + host("g1", "frontend", "south") + host("s1", "storage"))
    notes = [(name, each.stops) for name, each in check_storage(lonely, {"s1": BARE}, Overview(), 2)]
    assert notes == [("s1", False), ("g1", False)]


def test_ranges_short(tmp_path: Path) -> None:
    shop = inventory(tmp_path, SEPARATE)
    found = overview(
        "s1:serving s2:serving", "s1:leaving s2:serving", "s1:serving s2:building", "s1:unreachable s2:serving"
    )
    assert [ranges_short(shop, found, replicas) for replicas in (1, 2, 3)] == [0, 2, 2]
    assert ranges_short(shop, Overview(), 2) == 1
    assert ranges_short(inventory(tmp_path, SEPARATE + host("s3", "storage", "south")), found, 1) == 4


def test_order_of_the_move(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before, nodes = inventory(tmp_path, SHOP), Nodes(inventory(tmp_path, SEPARATE), tmp_path)
    steps: list[str] = []
    overviews = [Overview(), overview("s1:serving s2:building"), overview("s1:serving s2:serving")]

    def run(remote: Remote, script: str, given: bytes = b"") -> str:
        steps.extend([remote.name] if "systemctl enable" in script else [])
        assert "member add" not in script
        return ""

    def storage() -> Overview:
        steps.append("ranges")
        return overviews.pop(0)

    monkeypatch.setattr(Remote, "run", run)
    monkeypatch.setattr("deploy.hosts.rollout.time.sleep", lambda seconds: None)
    monkeypatch.setattr(nodes, "storage", storage)
    monkeypatch.setattr(nodes, "cluster", lambda: SimpleNamespace(leader="n1", members=[]))
    rollout = Rollout(nodes, tmp_path, lambda: tmp_path, print)
    rollout.facts = {name: running(before, name) if name in before.hosts else BARE for name in nodes.remotes}
    plans = [
        plan.make(name, facts, PACKAGE.name, nodes.inventory.files(name, tmp_path), {})
        for name, facts in rollout.facts.items()
    ]
    assert [each.name for each in plans if "STOP SERVING SQL" in " ".join(each.sentences)] == ["n1", "n2"]
    assert CONFIGURATION not in plans[2].files
    rollout.apply_plans(plans)
    assert (sorted(steps[:2]), steps[2:]) == (["s1", "s2"], ["ranges", "ranges", "ranges", "g1", "n2", "n1"])


def test_a_follower_that_becomes_a_gateway_keeps_no_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    facts = running(inventory(tmp_path, SEPARATE.replace('roles = ["frontend"]', "gateway = true")), "g1")
    nodes = Nodes(inventory(tmp_path, SEPARATE), tmp_path)
    scripts: list[str] = []

    def run(remote: Remote, script: str, given: bytes = b"") -> str:
        scripts.append(script)
        return ""

    monkeypatch.setattr(Remote, "run", run)
    monkeypatch.setattr(nodes, "storage", lambda: overview("s1:serving s2:serving"))
    monkeypatch.setattr(nodes, "cluster", lambda: SimpleNamespace(leader="n1", members=[]))
    rollout = Rollout(nodes, tmp_path, lambda: tmp_path, print)
    rollout.facts = {"g1": facts}
    rollout.apply_plans([plan.make("g1", facts, PACKAGE.name, nodes.inventory.files("g1", tmp_path), {})])
    (removal,) = [script for script in scripts if "ExecStartPre=rm -rf" in script]
    for name in (VIEW_NAME, BASE_NAME, COLUMNS_NAME):
        assert f"{DATA_DIRECTORY}/{name}" in removal


def test_aliases_are_in_the_certificate(tmp_path: Path) -> None:
    authority = credentials.authority(tmp_path, "clients")
    made = credentials.make(authority, "g1", "10.0.1.9", "db.example.com")
    assert credentials.is_certificate_current(made["node.pem"], made["ca.pem"], "g1", "10.0.1.9", "db.example.com")
    assert not credentials.is_certificate_current(made["node.pem"], made["ca.pem"], "g1", "10.0.1.9")
