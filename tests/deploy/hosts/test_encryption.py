"""Tests of the checks and plans of `boreal hosts` for an inventory that has a KMS key. They need no host."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from deploy.hosts import package, plan, rollout
from deploy.hosts.checks import check_host
from deploy.hosts.inventory import CONFIGURATION, KMS_UNITS, Inventory, read
from tests.deploy.hosts.test_hosts import BARE, SHOP

KEY = "arn:aws:kms:eu-west-1:111122223333:key/1234"


def _inventory(directory: Path, key: str = KEY) -> Inventory:
    (directory / "shop.toml").write_text(SHOP.replace("[settings]", f'[settings]\nkms_key = "{key}"'))
    return read(directory / "shop.toml")


@pytest.mark.parametrize(
    ("key", "facts", "text"),
    [
        (KEY, {"encryption": "unsupported"}, "tune2fs -O encrypt"),
        (KEY, {"encryption": "mount point"}, "mount the disk at its parent"),
        (KEY, {"encryption": "locked"}, "is locked"),
        (KEY, {"encryption": "plain", "data_bytes": 99 << 30}, "needs room"),
        (KEY, {"encryption": "plain"}, None),
        ("", {"encryption": "encrypted"}, "needs its kms_key"),
        ("", {"encryption": "unsupported"}, None),
    ],
)
def test_check(tmp_path: Path, key: str, facts: dict[str, object], text: str | None) -> None:
    found = check_host(_inventory(tmp_path, key).node("n1"), replace(BARE, **facts), None, 0.0)
    assert [(text in each.text, each.stops) for each in found] == ([(True, True)] if text else [])


def test_plain_host_is_encrypted_once(tmp_path: Path) -> None:
    before, after = (_inventory(tmp_path, key).files("n3", tmp_path) for key in ("", KEY))
    assert after.keys() - before.keys() == set(KMS_UNITS)
    assert all({"MemorySwapMax=0", "LimitCORE=0"} <= set(after[path].splitlines()) for path in KMS_UNITS)
    running = replace(BARE, is_active=True, has_data=True, release="r", releases=["r"], files=before)
    assert plan.make("n3", replace(running, encryption="plain"), "r", before, {}).is_empty
    first = plan.make("n3", replace(running, encryption="plain"), "r", after, {})
    assert (first.encrypts, first.effect) == (True, plan.Effect.RESTART)
    resumed = plan.make("n3", replace(running, encryption="encrypted", is_active=False), "r", after, {})
    assert (resumed.encrypts, resumed.effect, CONFIGURATION in resumed.files) == (False, plan.Effect.START, True)
    assert plan.make("n3", replace(running, encryption="encrypted", files=after), "r", after, {}).is_empty


def test_package_has_the_client_and_its_dependencies(tmp_path: Path) -> None:
    names = {each.partition("=")[0] for each in package._requirements(_inventory(tmp_path).kms_packages)}
    assert {"boto3", "botocore"} <= names
    assert not _inventory(tmp_path, "file:/run/key").kms_packages


@pytest.mark.parametrize("status", [0, 1])
def test_units_start_again_if_encryption_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int) -> None:
    (tmp_path / "r/bin").mkdir(parents=True)
    systemctl = (
        'case "$*" in "is-active boreal.service") echo activating ;; is-*) echo inactive ;; *) echo "$@" ;; esac'
    )
    for name, text in (("systemctl", systemctl), ("r/bin/boreal", f'echo "$1 $2"; exit {status}')):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setattr(rollout, "RELEASES", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    done = subprocess.run(
        ["sh", "-ec", rollout.encryption_script("r", KEY)], capture_output=True, text=True, check=False
    )
    assert done.returncode == status
    assert done.stdout.splitlines() == [
        "stop boreal.service",
        "key encrypt",
        *["start --no-block boreal.service"] * status,
    ]
