"""Encrypt a cluster under systemd, revoke its key and bring it back, following docs/guides/encryption.md.

Method: as in `tests.hosts.test_deploy`, with /var/lib on an ext4 image whose raw bytes are searched for marked values,
and with moto in place of AWS KMS. The journal is kept short, so that old files are deleted before the encryption. The
tests build on each other and must run in order.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from tests.deploy.server.keys.places import Disk
from tests.hosts import test_deploy
from tests.hosts.machines import Machine, run
from tests.hosts.test_deploy import (
    CONFIGURATION,
    Operator,
    bucket_for,
    operate,
    start_backup,
    wait_for_backup,
    wait_until_ready,
)

pytestmark = test_deploy.pytestmark

MARKS = {"mark-of-a-deleted-row", "mark-of-a-current-row"}
SHORT_JOURNAL = """retention_hours = 48
journal_bytes_max = 1_000_000
journal_segment_bytes = 1_048_576
journal_compressed = false
conflict_window_seconds = 5
"""
KMS_URL = "http://10.0.0.1:5000"


class Kms(NamedTuple):
    """A key of a running KMS, a function that calls its API, and the variables for its client and the bucket's."""

    uri: str
    call: Callable[[str], str]
    variables: dict[str, str]


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    yield from operate(tmp_path_factory.mktemp("operator"), "encrypt")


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
            uri = call("create_key()['KeyMetadata']['Arn']")
            yield Kms(uri, call, {**variables, "AWS_ENDPOINT_URL_KMS": KMS_URL})
        finally:
            server.kill()


def readable(host: Machine) -> set[str]:
    host.run("sync -f /var/lib")
    return Disk(host.image, host.image).readable(MARKS)


def outgrow_journal(operator: Operator, node: str) -> None:
    """Write until every member has removed the events that it has now."""
    position = int(operator.ask(node, "SELECT max(position) FROM sys.journal"))
    while True:
        operator.ask(node, "INSERT INTO filler SELECT repeat(md5(n::text), 30) FROM generate_series(1, 1000) n")
        statuses = [json.loads(host.run("boreal status --json")) for host in operator.machines.all]
        if all(each["journal_begins"] > position for each in statuses):
            return


def current_rows(operator: Operator, node: str) -> int:
    return int(operator.ask(node, "SELECT count(*) FROM marked WHERE value LIKE 'mark-of-a-current-row%'"))


def test_existing_cluster_is_encrypted(operator: Operator, kms: Kms) -> None:
    members = operator.machines.all
    operator.deploy(SHORT_JOURNAL)
    operator.ask("n1", "CREATE TABLE marked (value text PRIMARY KEY); CREATE TABLE filler (value text)")
    operator.ask("n1", "INSERT INTO marked SELECT 'mark-of-a-deleted-row' || n FROM generate_series(1, 100) n")
    operator.ask("n1", "DELETE FROM marked")
    outgrow_journal(operator, "n1")
    operator.ask("n1", "INSERT INTO marked SELECT 'mark-of-a-current-row' || n FROM generate_series(1, 100) n")
    assert [readable(host) for host in members[:2]] == [MARKS] * 2
    assert "mark-of-a-current-row" in readable(members[2])  # the witness may have reused the blocks of the deleted rows

    with operator.writers("n1", "n2") as reports:
        for host in members:
            (host.root / "etc/boreal/kms.env").write_text("".join(f"{k}={v}\n" for k, v in kms.variables.items()))
            with (host.root / CONFIGURATION).open("a") as file:
                file.write(f'kms_key = "{kms.uri}"\nkms_check_seconds = 5\n')
            environment = shlex.join(f"{name}={value}" for name, value in kms.variables.items())
            encrypt = f"env {environment} boreal auth key encrypt --data /var/lib/boreal --kms-key {kms.uri}"
            assert "warning" not in host.run(f"systemctl stop boreal; {encrypt} 2>&1; systemctl start boreal")
            wait_until_ready(*members)
    written = int(operator.ask("n1", "SELECT count(*) FROM written"))
    assert written >= sum(int(str(report["written"])) for report in reports) > 0
    operator.ask("n1", "INSERT INTO marked VALUES ('mark-of-a-current-row')")
    assert current_rows(operator, "n2") == 101
    assert [readable(host) for host in members] == [set()] * 3


def test_revoked_key_and_reboot(operator: Operator, kms: Kms) -> None:
    members = operator.machines.all
    start_backup(members[0], kms.variables)
    assert not wait_for_backup(operator, kms.variables)["unencrypted"]
    kms.call(f"disable_key(KeyId='{kms.uri}')")
    for host in members:
        host.run("while cat /var/lib/boreal/journal/identity > /dev/null; do sleep 0.5; done")
    members[2].power_off()
    members[2].boot(operator.machines.base)
    kms.call(f"enable_key(KeyId='{kms.uri}')")
    wait_until_ready(*members)
    assert current_rows(operator, "n1") == 101
    operator.ask("n1", "INSERT INTO filler VALUES ('')")
    wait_for_backup(operator, kms.variables)
