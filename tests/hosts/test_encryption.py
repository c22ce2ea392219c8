"""Encrypt a deployed cluster, revoke its key and bring it back, following "With boreal hosts" in encryption.md.

Method: as in `tests.hosts.test_deploy`, with /var/lib on an ext4 image whose raw bytes are searched for marked values,
and with moto in place of AWS KMS. The journal is kept short, so the witness cannot rebuild the tables, and old files
are deleted before the encryption. The tests build on each other and must run in order.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from deploy.hosts.package import build
from tests.deploy.keys.places import Disk
from tests.docs.transcript import code_blocks
from tests.hosts import test_deploy
from tests.hosts.machines import Machine, run
from tests.hosts.test_deploy import ADDRESSES, PAGE, Operator, bucket_for, operate
from tests.hosts.test_lost_cluster import assert_complete, destroy, wait_for_backup
from tests.hosts.test_scale_out import edit, machine, written

pytestmark = test_deploy.pytestmark

MARKS = {"mark-of-a-deleted-row", "mark-of-a-current-row"}
SHORT_JOURNAL = """retention_hours = 48
journal_bytes_max = 1_000_000
journal_segment_bytes = 1_048_576
journal_compressed = false
conflict_window_seconds = 5
"""
BACKUP = '\n[backup]\ntarget = "s3://backups/shop"\nencrypt_to = []\ncredentials_file = "s3.env"\n'
KMS_URL = "http://10.0.0.1:5000"


class Kms(NamedTuple):
    """A key of a running KMS, a function that calls its API, and the hosts' kms.env."""

    uri: str
    call: Callable[[str], str]
    environment: str

    def admit(self, *hosts: Machine) -> None:
        for host in hosts:
            (host.root / "etc/boreal").mkdir(exist_ok=True)
            (host.root / "etc/boreal/kms.env").write_text(self.environment)


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    yield from operate({**ADDRESSES, "s1": "10.0.1.5", "s2": "10.0.1.6"}, "^encrypt")


@pytest.fixture(scope="module")
def package(operator: Operator) -> Path:
    return build(operator.inventory.parent / "packages", ["boto3"])


@pytest.fixture(scope="module")
def kms(operator: Operator) -> Iterator[Kms]:
    def call(code: str) -> str:
        client = f"boto3.client('kms', 'eu-west-1', None, True, None, '{KMS_URL}', 'testing', 'testing')"
        command = ("env", "NO_PROXY=10.0.0.1", "no_proxy=10.0.0.1", sys.executable, "-c")
        return run(*operator.machines.inside(*command, f"import boto3; print({client}.{code})")).strip()

    command = operator.machines.inside(sys.executable, "-m", "moto.server", "-H", "10.0.0.1", "-p", "5000")
    with bucket_for(operator) as variables, subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            operator.machines.all[0].run("until echo > /dev/tcp/10.0.0.1/5000; do sleep 0.5; done")
            lines = "".join(f"{name}={value}\n" for name, value in variables.items())
            operator.inventory.with_name("s3.env").write_text(lines)
            # systemd needs no quotes around the secret, which has spaces.
            uri = call("create_key()['KeyMetadata']['Arn']")
            yield Kms(uri, call, f"{lines}AWS_ENDPOINT_URL_KMS={KMS_URL}\n")
        finally:
            server.kill()


def readable(host: Machine) -> set[str]:
    host.run("sync -f /var/lib")
    return Disk(host.image, host.image).readable(MARKS)


def enable_encryption(operator: Operator, kms: Kms, *hosts: Machine) -> None:
    for host in hosts:
        host.features = "encrypt"
        host.power_off()  # some kernels forbid writing to a mounted device
        run("tune2fs", "-O", "encrypt", host.image)
        host.boot(operator.machines.base)
    kms.admit(*hosts)


def outgrow_journal(operator: Operator, node: str) -> None:
    """Write until every member has removed the events that it has now."""
    position = int(operator.ask(node, "SELECT max(position) FROM sys.journal"))
    while True:
        operator.ask(node, "INSERT INTO filler SELECT repeat(md5(n::text), 30) FROM generate_series(1, 1000) n")
        statuses = json.loads(operator.hosts("status", "--json"))
        if all(statuses[name].get("journal_begins", 0) > position for name in ("n1", "n2", "n3")):
            return


def current_rows(operator: Operator, node: str) -> int:
    return int(operator.ask(node, "SELECT count(*) FROM marked WHERE value LIKE 'mark-of-a-current-row%'"))


def test_existing_cluster_is_encrypted(operator: Operator, package: Path, kms: Kms) -> None:
    members = operator.machines.all[:3]
    edit(operator, "retention_hours = 48\n", SHORT_JOURNAL)
    operator.hosts("deploy", "--package", package, "--yes")
    operator.ask("n1", "CREATE TABLE written (name text, number int, PRIMARY KEY (name, number))")
    operator.ask("n1", "CREATE TABLE marked (value text PRIMARY KEY); CREATE TABLE filler (value text)")
    operator.ask("n1", "INSERT INTO marked SELECT 'mark-of-a-deleted-row' || n FROM generate_series(1, 100) n")
    operator.ask("n1", "DELETE FROM marked")
    outgrow_journal(operator, "n1")
    operator.ask("n1", "INSERT INTO marked SELECT 'mark-of-a-current-row' || n FROM generate_series(1, 100) n")
    assert [readable(host) for host in members] == [MARKS] * 3

    edit(operator, "[settings]", f'[settings]\nkms_key = "{kms.uri}"\nkms_check_seconds = 5\n')
    assert operator.hosts("check", fails=True).count("cannot encrypt. Use ext4") == 3
    enable_encryption(operator, kms, *members)
    members[2].run("until /usr/local/bin/boreal status; do sleep 2; done")
    operator.inventory.write_text(operator.inventory.read_text() + BACKUP)
    with operator.writers("n1", "n2") as reports:
        said = operator.hosts("upgrade", "--package", package, "--yes")
    assert "warning" not in said
    for report in reports:
        assert written(operator, "n1", str(report["name"])) >= int(str(report["written"])) > 0
    operator.ask("n1", "INSERT INTO marked VALUES ('mark-of-a-current-row')")
    assert current_rows(operator, "n2") == 101
    assert [readable(host) for host in members] == [set()] * 3
    assert_complete(operator)


def test_revoked_key_and_reboot(operator: Operator, kms: Kms) -> None:
    members = operator.machines.all[:3]
    wait_for_backup(operator, "n1")
    kms.call(f"disable_key(KeyId='{kms.uri}')")
    for host in members:
        host.run("while cat /var/lib/boreal/journal/identity > /dev/null; do sleep 0.5; done")
    assert operator.hosts("status", fails=True).count("not responding") >= 3
    assert operator.hosts("check", fails=True).count("is locked") == 3
    members[2].power_off()
    members[2].boot(operator.machines.base)
    kms.call(f"enable_key(KeyId='{kms.uri}')")
    for host in members:
        host.run("until /usr/local/bin/boreal status; do sleep 2; done")
    assert current_rows(operator, "n1") == 101
    operator.ask("n1", "INSERT INTO filler VALUES ('')")
    wait_for_backup(operator, "n1")


def test_witness_completes_the_backup(operator: Operator, package: Path, kms: Kms) -> None:
    n1, n2, n3 = operator.machines.all[:3]
    n2.run("systemctl stop boreal boreal-backup")
    n1.run("systemctl stop boreal-backup")
    operator.ask("n1", "INSERT INTO marked VALUES ('mark-of-a-current-row, the last')")
    destroy(operator, "n1", "n2")
    kms.admit(n1, n2)
    assert "n3 lacks the tables, so it adds" in operator.hosts("recover", "--package", package, "--yes")
    assert current_rows(operator, "n1") == current_rows(operator, "n2") == 102
    wait_for_backup(operator, "n1")
    n3.run("test ! -e /var/lib/boreal.old/1/journal")  # it is locked
    assert [readable(host) for host in (n1, n2, n3)] == [set()] * 3
    assert_complete(operator)


def test_separate_roles(operator: Operator, package: Path, kms: Kms) -> None:
    """Members without tables are recovered while only the storage nodes have them, and then all is restored."""
    enable_encryption(operator, kms, *operator.machines.all[3:])
    for name in ("n1", "n2"):
        edit(operator, f"[hosts.{name}]\n", f'[hosts.{name}]\nroles = ["journal"]\n')
    (added,) = (block for block in code_blocks(PAGE, "toml") if block.startswith("[hosts.s1]"))
    edit(operator, "[backup]", f"{added}\n\n[backup]")
    operator.hosts("deploy", "--package", package, "--yes")
    outgrow_journal(operator, "g1")

    destroy(operator, "n1", "n3")
    kms.admit(machine(operator, "n1"), machine(operator, "n3"))
    assert "n2 keeps its data" in operator.hosts("recover", "--package", package, "--yes")
    assert current_rows(operator, "g1") == 102
    target = wait_for_backup(operator, "g1")

    destroy(operator, "n1", "n2", "n3", "s1", "g1")
    kms.admit(*operator.machines.all)
    said = operator.hosts("restore", target, "--package", package, "--yes")
    assert "restoring on n1, s1, s2" in said
    assert current_rows(operator, "g1") == 102
    wait_for_backup(operator, "g1")
    assert [readable(host) for host in operator.machines.all] == [set()] * 6
    assert_complete(operator)
