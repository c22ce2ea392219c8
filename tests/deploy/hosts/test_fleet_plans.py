"""What `boreal hosts` decides for a fleet, given made-up facts. tests/hosts/test_fleet.py uses real hosts."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from deploy.config import ConfigError, load_settings
from deploy.fleet.identity import found
from deploy.fleet.state import State
from deploy.hosts import fleet_rollout
from deploy.hosts.fleet_inventory import CONFIGURATION, FleetInventory, read_fleet
from deploy.hosts.fleet_rollout import FINGERPRINT_NAME, KEY_FILE, UNFINISHED_FILE, FleetRollout
from deploy.service.settings import ServiceSettings
from tests.deploy.hosts.test_hosts import BARE

HOSTS = "".join(f'hosts.h{n} = {{ address = "10.0.0.{n}", region = "north" }}\n' for n in range(3))


def read(directory: Path, line: str = "") -> FleetInventory:
    (directory / "fleet.toml").write_text(f'domain = "example.com"\n{HOSTS}{line}')
    return read_fleet(directory / "fleet.toml")


def inspect(directory: Path, keys: list[str], line: str = "", unfinished: str = "") -> tuple[str, list[list[str]]]:
    """Return the findings and the plan for running hosts with these keys, after a line is added to the inventory."""
    facts = {}
    for (name, text), key in zip(read(directory).configurations().items(), keys, strict=True):
        files = {CONFIGURATION: text, KEY_FILE: key, UNFINISHED_FILE: unfinished}
        facts[name] = replace(BARE, is_active=True, release="1", files=files)
    rollout = FleetRollout(read(directory, line), directory, directory, lambda: directory, print)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fleet_rollout, "fetch_facts", lambda remote, *_: (facts[remote.name], 0.0))
        findings = rollout.inspect_hosts(upgrade=False)
    return " ".join(each.text for host in findings.values() for each in host), list(rollout.plan().values())


def test_there_is_never_a_second_fleet(tmp_path: Path) -> None:
    assert [steps[0] for steps in inspect(tmp_path, [""] * 3)[1]] == ["create a NEW fleet", *["join the fleet"] * 2]
    assert inspect(tmp_path, ["", "", "k"])[1][0][0] == "join the fleet"
    assert "another fleet" in inspect(tmp_path, ["k", "k", "l"])[0]
    (tmp_path / FINGERPRINT_NAME).write_text("0")
    assert "no listed host is in the fleet" in inspect(tmp_path, [""] * 3)[0]
    assert "another fleet" in inspect(tmp_path, ["k"] * 3)[0]


def test_what_needs_a_restart(tmp_path: Path) -> None:
    assert inspect(tmp_path, ["k"] * 3) == ("", [[]] * 3)
    assert inspect(tmp_path, ["k"] * 3, unfinished="1") == ("", [["restart the service"]] * 3)
    assert "restart the service" in inspect(tmp_path, ["k"] * 3, "settings.awake_max = 5")[1][0]
    assert "fleet_port cannot be changed" in inspect(tmp_path, ["k"] * 3, "settings.fleet_port = 5")[0]


def test_settings(tmp_path: Path) -> None:
    inventory = read(tmp_path, 'settings = { cluster_settings.copies_max = 1, kms_keys_allowed = ["vault:*"] }')
    (tmp_path / "service.toml").write_text(inventory.configurations()["h1"])
    settings = load_settings(ServiceSettings, tmp_path / "service.toml", {}, {})
    assert (settings.cluster_settings, inventory.kms_packages) == ({"copies_max": 1}, {"hvac"})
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
