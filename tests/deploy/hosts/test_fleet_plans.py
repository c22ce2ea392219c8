"""What `boreal fleet deploy` decides for a fleet, given made-up facts. tests/hosts/test_fleet.py uses real hosts."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from deploy.control.fleet.commands import FleetStatus, HostStatus
from deploy.control.fleet.identity import found
from deploy.control.fleet.state import Host, Node, Placement, Slot, State
from deploy.control.fleet.status import backup_warnings
from deploy.control.service.settings import ServiceSettings
from deploy.hosts.disks import STARTED_VARIABLES_FILE, unit_files
from deploy.hosts.inventory import CONFIGURATION, DIRECTORY, Inventory, read_inventory, read_variables
from deploy.hosts.remote import RemoteError, RolloutError
from deploy.hosts.rollout import (
    FINGERPRINT_NAME,
    HOST_FILE,
    KEY_FILE,
    PACKAGE_FILE,
    SOCKET_FILE,
    STATUS_TRIES_MAX,
    UNFINISHED_FILE,
    Rollout,
)
from deploy.hosts.variables import VARIABLES_FILE
from deploy.server.config import ConfigError, load, load_settings
from tests.deploy.hosts.test_hosts import BARE, PACKAGE

HOSTS = "".join(f'hosts.h{n} = {{ address = "10.0.0.{n}", region = "north" }}\n' for n in range(3))


def read(directory: Path, line: str = "") -> Inventory:
    (directory / "fleet.toml").write_text(f'domain = "example.com"\n{HOSTS}{line}')
    return read_inventory(directory / "fleet.toml")


def inspect(
    directory: Path, keys: list[str], line: str = "", file: str = "", protocol: int = 0, configuration: str = ""
) -> tuple[str, list[list[str]]]:
    """Return the findings and the plan for running hosts with these keys, after a line is added to the inventory."""
    facts = {}
    for (name, text), key in zip(read(directory).configurations().items(), keys, strict=True):
        files = {CONFIGURATION: configuration or text, KEY_FILE: key, UNFINISHED_FILE: "", SOCKET_FILE: "", file: "1"}
        files = defaultdict(str, unit_files(DIRECTORY, BARE.disk, "") | files)
        files[PACKAGE_FILE] = msgspec.json.encode(PACKAGE).decode()
        facts[name] = replace(BARE, is_active=True, release=PACKAGE.name, files=files)
    rollout = Rollout(read(directory, line), directory, directory, lambda: directory, print)
    rollout.variables = read_variables(directory / "fleet.toml")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("deploy.hosts.rollout.describe", lambda _: replace(PACKAGE, protocol=protocol))
        patch.setattr("deploy.hosts.rollout.fetch_facts", lambda remote, *_: (facts[remote.name], 0.0))
        findings = rollout.inspect_hosts(upgrade=bool(protocol))
    return " ".join(each.text for host in findings.values() for each in host), list(rollout.plan().values())


def test_there_is_never_a_second_fleet(tmp_path: Path) -> None:
    assert [steps[0] for steps in inspect(tmp_path, [""] * 3)[1]] == ["create a NEW fleet", *["join the fleet"] * 2]
    assert inspect(tmp_path, ["", "", "k"])[1][0][0] == "join the fleet"
    assert "another fleet" in inspect(tmp_path, ["k", "k", "l"])[0]
    (tmp_path / FINGERPRINT_NAME).write_text("0")
    assert "no listed host is in the fleet" in inspect(tmp_path, [""] * 3)[0]
    assert "another fleet" in inspect(tmp_path, ["k"] * 3)[0]


def test_hosts_that_have_run_alone_become_one_fleet(tmp_path: Path) -> None:
    findings, plans = inspect(tmp_path, ["k", "l", ""], configuration='pg_host = "0.0.0.0"')
    assert not findings
    assert [steps[1] for steps in plans] == ["create a NEW fleet", *["join the fleet"] * 2]


def test_what_needs_a_restart(tmp_path: Path) -> None:
    assert inspect(tmp_path, ["k"] * 3) == ("", [[]] * 3)
    assert inspect(tmp_path, ["k"] * 3, file=UNFINISHED_FILE) == ("", [["restart the service"]] * 3)
    assert "restart the service" in inspect(tmp_path, ["k"] * 3, "settings.awake_max = 5")[1][0]
    assert "restart the service" in inspect(tmp_path, ["k"] * 3, "settings.fleet_port = 5")[1][0]
    assert "profile cannot be changed" in inspect(tmp_path, ["k"] * 3, 'settings.profile = "postgres"')[0]


def test_other_variables_than_the_running_ones_need_a_restart(tmp_path: Path) -> None:
    for file in (VARIABLES_FILE, STARTED_VARIABLES_FILE):  # a host's own file has been added, or deleted
        assert inspect(tmp_path, ["k"] * 3, file=file) == ("", [["restart the service"]] * 3)

    (tmp_path / "service.env").write_text("AWS_REGION=north\n")
    assert inspect(tmp_path, ["k"] * 3)[1] == [[f"write {VARIABLES_FILE}", "restart the service"]] * 3
    (tmp_path / "service.env").write_text("\nexport AWS_SECRET_ACCESS_KEY=secret\n")
    with pytest.raises(ConfigError, match="service.env: line 2 is not NAME=VALUE, without `export`$"):
        inspect(tmp_path, ["k"] * 3)


def test_the_data_directory(tmp_path: Path) -> None:
    own = 'hosts.h3 = { address = "10.0.0.3", region = "north", data_directory = "/srv/db/" }'
    inventory = read(tmp_path, f'settings.data_directory = "/mnt/data"\n{own}')
    assert [inventory.data_directory(name) for name in ("h0", "h3")] == ["/mnt/data", "/srv/db"]
    assert inventory.service("h3").data_directory == DIRECTORY
    for invalid in ("data", "/", "/mnt/a b", "/mnt/../etc", "/mnt/$(id)", f"{DIRECTORY}/inner"):
        with pytest.raises(ConfigError, match="data_directory must be an absolute path"):
            read(tmp_path, f'settings.data_directory = "{invalid}"')


def test_a_deployed_fleet_warns_without_backups(tmp_path: Path) -> None:
    def warnings(line: str) -> str:
        return " ".join(Rollout(read(tmp_path, line), tmp_path, tmp_path, lambda: tmp_path, print).warnings())

    assert "the fleet will have no backups" in warnings("")
    assert "not encrypted" in warnings(target := 'settings.backup_target = "s3://backups"')
    assert not warnings(f'{target}\nsettings.restore_public_key = "age1{"q" * 58}"')

    local = Host(name="h", region="north", zone="a", address="127.0.0.1", port=7400, client_host="127.0.0.1")
    deployed = replace(local, address="10.0.0.1")
    saved = replace(deployed, backup_target="s3://backups")
    assert backup_warnings([local] * 3) == backup_warnings([saved] * 3) == []
    assert backup_warnings([deployed] * 3)[0].startswith("the fleet has no backups")
    assert backup_warnings([saved, saved, deployed])[0].startswith("1 host(s) have no backups")


@pytest.mark.parametrize("failure", ['{"error": "the service does not answer"}', RemoteError("ssh has timed out")])
def test_a_wait_ends_only_after_several_unanswered_requests_in_a_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: str | RemoteError
) -> None:
    """The error of a wait would roll the host back."""
    rollout = Rollout(read(tmp_path), tmp_path, tmp_path, lambda: tmp_path, print)
    behind, ready = (msgspec.json.encode(FleetStatus([], [], [], each)).decode() for each in (["it lags"], []))
    missed = [failure] * (STATUS_TRIES_MAX - 1)
    monkeypatch.setattr("deploy.hosts.rollout.POLL_SECONDS", 0)
    answers = [*missed, behind, *missed, ready, *missed, failure]
    monkeypatch.setattr(rollout.remotes["h0"], "run", Mock(side_effect=answers))
    assert not rollout._wait("h0", lambda status: status.problems).problems
    with pytest.raises(RemoteError, match=r"does not answer|has timed out"):
        rollout._wait("h0", lambda status: status.problems)


@pytest.mark.parametrize(
    ("installed", "is_downgrade"),
    [
        ({"version": "0.10.0", "committed_at": 1}, True),
        ({"committed_at": 6}, True),
        ({"committed_at": 4}, False),
        ({"committed_at": 0, "has_python": False}, False),
        ({"version": "0.1.0", "committed_at": 6}, False),
    ],
)
def test_a_downgrade_is_announced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installed: dict[str, object], is_downgrade: bool
) -> None:
    wanted = replace(PACKAGE, has_python=True, committed_at=5)
    about = msgspec.json.encode(replace(wanted, name="other", **installed)).decode()
    facts = replace(BARE, is_active=True, release="other", files=defaultdict(str, {KEY_FILE: "k", PACKAGE_FILE: about}))
    monkeypatch.setattr("deploy.hosts.rollout.describe", lambda _: wanted)
    monkeypatch.setattr("deploy.hosts.rollout.fetch_facts", lambda *_: (facts, 0.0))
    rollout = Rollout(read(tmp_path), tmp_path, tmp_path, lambda: tmp_path, print)
    rollout.inspect_hosts(upgrade=True)
    assert rollout.plan()["h0"][0] == f"{'DOWNGRADE from other to' if is_downgrade else 'install'} {wanted.name}"


@pytest.mark.parametrize("first_address", [None, ("10.0.0.9", 7400)])
def test_a_fleet_with_a_moved_host_does_not_return_to_the_first_release(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first_address: tuple[str, int] | None
) -> None:
    host = Host(name="h", region="north", zone="a", address="10.0.0.1", port=7400, first_address=first_address)
    files = defaultdict(str, {KEY_FILE: "k", HOST_FILE: msgspec.json.encode(host).decode()})
    facts = replace(BARE, is_active=True, release="other", files=files)
    monkeypatch.setattr("deploy.hosts.rollout.describe", lambda _: replace(PACKAGE, has_python=False))
    monkeypatch.setattr("deploy.hosts.rollout.fetch_facts", lambda *_: (facts, 0.0))
    findings = Rollout(read(tmp_path), tmp_path, tmp_path, lambda: tmp_path, print).inspect_hosts(upgrade=True)
    assert any(each.stops and "has moved" in each.text for each in findings["h0"]) == (first_address is not None)


@pytest.mark.parametrize(
    ("dead", "release", "obstacle"),
    [
        (3, "old", ""),
        (1, "old", "without h0, cluster c would have no quorum, because h1 is silent"),
        (3, "older", "host h-3 is silent"),
    ],
)
def test_an_upgrade_with_a_host_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, dead: int, release: str, obstacle: str
) -> None:
    """The status is that of release 0.2.0, which knows no names. The fourth host has no member."""
    hosts = [
        Host(name=f"h-{n}", region="r", zone="", address=f"10.0.0.{n}", port=7400, release="old") for n in range(4)
    ]
    slot = Slot("r", "full", "c")
    placement = Placement("c", (slot,) * 3, tuple(Node(n, f"h-{n}", slot) for n in range(3)), release=release)
    statuses = [HostStatus(each, "silent" if n == dead else "up", 1) for n, each in enumerate(hosts)]
    answer = msgspec.json.encode(FleetStatus(statuses, [placement], [], [f"host h-{dead} is silent"])).decode()

    rollout = Rollout(read(tmp_path), tmp_path, tmp_path, lambda: tmp_path, print)
    rollout.facts["h0"], rollout._releases["h0"] = replace(BARE, release="old"), "new"
    monkeypatch.setattr("deploy.hosts.rollout.STALLED_SECONDS_MAX", -1)
    monkeypatch.setattr(rollout.remotes["h0"], "run", Mock(return_value=answer))
    monkeypatch.setattr(rollout, "_change", change := Mock())
    with pytest.raises(RolloutError, match=obstacle) if obstacle else contextlib.nullcontext():
        rollout._restart("h0")
    assert change.called == (not obstacle)


def test_what_earlier_releases_had_is_refused(tmp_path: Path) -> None:
    assert "builds before 0.2.0 need a full stop" in inspect(tmp_path, ["k"] * 3, protocol=6)[0]
    assert "full stop" not in inspect(tmp_path, ["k", "k", ""])[0]
    assert "disable boreal.socket" in inspect(tmp_path, [""] * 3, file=SOCKET_FILE)[0]
    with pytest.raises(ConfigError, match="describes a single cluster"):
        read(tmp_path, 'cluster = "shop"')
    with pytest.raises(ConfigError, match="there is no setting fork_gateways"):
        load(None, {"BOREAL_FORK_GATEWAYS": "true"}, {})


def test_settings(tmp_path: Path) -> None:
    inventory = read(tmp_path, 'settings = { cluster_settings.forked_workers_max = 1, kms_keys_allowed = ["vault:*"] }')
    (tmp_path / "service.toml").write_text(inventory.configurations()["h1"])
    settings = load_settings(ServiceSettings, tmp_path / "service.toml", {}, {})
    assert (settings.cluster_settings, settings.kms_keys_allowed) == ({"forked_workers_max": 1}, ("vault:*",))
    for line, text in (('settings.region = "x"', "is derived"), ("settings.idle = 1", "no setting idle")):
        with pytest.raises(ConfigError, match=text):
            read(tmp_path, line)


def test_an_interrupted_creation_can_be_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = ServiceSettings(data_directory=str(tmp_path), fleet_host="127.0.0.1")
    monkeypatch.delattr(State, "apply")
    with pytest.raises(AttributeError):
        asyncio.run(found(settings))
    assert not settings.fleet_key_file.exists()
    monkeypatch.undo()
    asyncio.run(found(settings))
    settings.fleet_key_file.unlink()
    with pytest.raises(ConfigError, match="already belongs"):
        asyncio.run(found(settings))


def test_an_erased_host_is_given_up_also_at_another_address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def host(name: str, address: str) -> Host:
        return Host(name=name, region="north", zone="", address=address, port=7400)

    statuses = [
        HostStatus(host("h-old", "10.9.9.1"), "silent", 1, label="h0.h-old"),
        HostStatus(host("h-new", "10.0.0.0"), "up", 0, label="h0.h-new"),
        HostStatus(host("h-down", "10.0.0.1"), "silent", 1, label="h1"),
        HostStatus(host("h-other", "10.9.9.2"), "silent", 1, label="unlisted"),
    ]
    rollout = Rollout(read(tmp_path), tmp_path, tmp_path, lambda: tmp_path, say := Mock())
    answer = msgspec.json.encode(FleetStatus(statuses, [], [], [])).decode()
    monkeypatch.setattr(rollout.remotes["h0"], "run", run := Mock(return_value=answer))
    rollout._drain_predecessors("h0")
    assert [each.args[0].split()[3] for each in run.call_args_list if "drain" in each.args[0]] == ["h-old"]
    assert "run `boreal fleet drain unlisted`" in say.call_args.args[0]
