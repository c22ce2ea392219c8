"""Destroy all hosts of a fleet of 20 clusters, and restore it from S3 as in docs/guides/backups.md.

Method: the scenario `lost_fleet` on the hosts of `test_fleet`. `pytest -s` shows its figures.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.control.service.settings import Addresses
from deploy.hosts.inventory import DIRECTORY
from deploy.server.backup.encryption import make_key
from tests.deploy.control.fleet.fleets import EAST
from tests.deploy.control.fleet.lost_fleet import Site, lose_and_restore
from tests.deploy.server.keys.places import Disk
from tests.docs.transcript import code_blocks
from tests.hosts import test_fleet
from tests.hosts.test_deploy import ROOT, bucket_for
from tests.hosts.test_fleet import ADDRESSES, Operator, operate

pytestmark = test_fleet.pytestmark
KEY_FILE = "/etc/boreal/customer"


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    yield from operate(tmp_path, "encrypt")


def test_twenty_clusters_return_from_s3(operator: Operator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page, machines = (ROOT / "docs/guides/backups.md").read_text("utf-8"), operator.machines
    [settings] = [block for block in code_blocks(page, "toml") if "restore_public_key" in block]
    reference = (ROOT / "docs/reference/restore.md").read_text("utf-8")
    [command] = [block for block in code_blocks(reference, "sh") if block.startswith("boreal fleet restore")]
    settings = settings.replace("age1…", make_key(tmp_path / "fleet-restore.key"))
    settings += f'\nbackup_seconds = 60\nkms_keys_allowed = ["file:{KEY_FILE}"]\n'
    operator.inventory.write_text(operator.inventory.read_text().replace("[hosts]", f"{settings}[hosts]"))
    operator.by_name["east4"].remove()  # the guide's inventory has no spare host
    hosts, key = [each for each in machines.all if each.name != "east4"], os.urandom(32)

    with bucket_for(operator) as variables:

        def give_credentials() -> None:
            for each in hosts:
                (file := operator.file(each.name, "/etc/boreal/service.env")).parent.mkdir(exist_ok=True)
                file.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))

        def destroy() -> None:
            for each in hosts:
                each.power_off()
            for each in hosts:
                each.remove()
                each.boot(machines.base)
            give_credentials()

        def restore() -> None:
            monkeypatch.chdir(tmp_path)
            monkeypatch.setenv("PYTHONPATH", str(ROOT))
            words = (*shlex.split(command)[1:], "--yes", "--package", operator.package)
            done = machines.operate(sys.executable, "-m", "deploy.cli", *words)
            print(done.stdout)
            assert done.returncode == 0, done.stderr

        def is_on_disk(text: str) -> bool:
            for each in hosts:
                each.run("sync -f /var/lib")
            return any(Disk(each.image, each.image).readable([text]) for each in hosts)

        give_credentials()
        operator.deploy()
        for each in hosts:
            operator.file(each.name, KEY_FILE).write_bytes(key)
            each.run(f"chown boreal {KEY_FILE}")
        addresses = Addresses(
            api_url=operator.client(EAST).meta.endpoint_url,
            region=EAST,
            pg_address=ADDRESSES["east1"],
            pg_port=5432,
            ca_file=shutil.copy(operator.kept / "ca.pem", tmp_path),
        )
        site = Site(
            addresses=lambda: addresses,
            command=lambda words: hosts[0].run(f"boreal {words} --data {DIRECTORY}"),
            kms_key=f"file:{KEY_FILE}",
            has_zones=True,
            backup_seconds=60,
            destroy=destroy,
            restore=restore,
            is_on_disk=is_on_disk,
        )
        lose_and_restore(site, 20)
