"""The commands find a local fleet and its clusters without options, whichever region has failed.

Method: one real fleet runs in the working directory. The commands run in this process, except those that change it.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import psycopg
import pytest
from click.testing import CliRunner

from deploy.control.fleet.state_backup import read_saved_state
from deploy.control.service.bills import KINDS
from deploy.control.service.local_hosts import FAULTS_NAME, all_hosts
from deploy.server import host_faults
from deploy.server.backup.encryption import make_key
from deploy.server.backup.target import BackupError
from deploy.server.keys.kms import KeyInaccessible, wrap
from deploy.server.sandbox.faults import FaultSettings, read_faults
from deploy.tools.cli.discovery import fleet_client
from deploy.tools.cli.main import main
from loadtest.service import wait_until
from loadtest.target import foreign_environment
from tests.deploy.control.fleet.fleets import until
from tests.deploy.tools.cli.terminal import ROOT, paste

pytestmark = pytest.mark.long
BOREAL = f"{sys.executable} -m deploy.cli"


@pytest.fixture(autouse=True)
def _working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def boreal(command: str, status: int | None = 0) -> str:
    result = CliRunner().invoke(main, shlex.split(command), prog_name="boreal", catch_exceptions=False)
    assert status in (None, result.exit_code), result.output
    return result.output


@contextlib.contextmanager
def running(command: str, **variables: str) -> Iterator[str]:
    """Yield the first line that a server prints, and then end it with `boreal stop`."""
    words, environment = shlex.split(f"{BOREAL} {command}"), foreign_environment() | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True, env=environment | variables) as process:
        assert process.stdout is not None
        try:
            assert "ready" in (line := process.stdout.readline())
            yield line
            boreal("stop")
            assert process.wait(60) == 0
        finally:
            process.kill()


def states() -> dict[str, str]:
    return {each["host"]["region"]: each["state"] for each in json.loads(boreal("status --json", None))["hosts"]}


def faults() -> list[FaultSettings]:
    return [read_faults(host / FAULTS_NAME) for host in all_hosts(Path("boreal-service"))]


def write(number: int) -> None:
    """Insert a row, and retry during an election."""
    wait_until(lambda: "INSERT 0" in boreal(f"sql shop 'INSERT INTO t VALUES ({number}) ON CONFLICT DO NOTHING'", None))


@pytest.mark.release
def test_a_local_fleet_is_restored_with_its_url_and_bill(tmp_path: Path) -> None:
    public = make_key(tmp_path / "saved.key")
    settings = (
        f'backup_target = "{tmp_path}/backups"\nbackup_encrypt_to = ["{public}"]\nbackup_seconds = 5\napi_port = 0'
    )
    Path("fleet.toml").write_text(settings)

    def replication_dpus() -> float:
        return float(fleet_client(None).call("GetBill")["accounts"][0]["multi_region_write_dpu"])

    def is_saved() -> bool:
        with contextlib.suppress(BackupError):  # The object is being replaced.
            rows = read_saved_state(f"{tmp_path}/backups", Path("saved.key").read_text()).rows
            months = [json.loads(row.body) for row in rows if row.key.startswith("usage-month/")]
            [cluster] = fleet_client(None).call("GetOverview")["clusters"]
            is_billed = any(work[KINDS.index("multi_region_write_dpu")] for _, (work, *_), _ in months)
            return is_billed and (cluster["backup"] or {}).get("currentAt", 0) > written
        return False

    with running("serve --regions east,ohio,west --zones 1 --pg-port 0 --config fleet.toml"):
        fleet_client(None).call("CreateNamedCluster", name="shop", multiRegion=True)
        url = fleet_client(None).call("GetClusterUrl", name="shop")["url"]
        boreal("sql shop -c 'CREATE TABLE t AS SELECT generate_series(1, 1000) AS id'")
        boreal("fleet quota 000000000000 clusters=17")
        written = time.time()
        until(is_saved)
        billed = replication_dpus()
    shutil.rmtree("boreal-service")
    restored = paste(f"{BOREAL} fleet restore backups --key saved.key --config fleet.toml", directory=tmp_path)
    assert "(shop): its last commit" in restored.stdout, restored.stderr
    with running(restored.stderr.split("`")[1].removeprefix("boreal ") + " --config fleet.toml"):
        until(lambda: not json.loads(boreal("status --json", None))["problems"])
        assert fleet_client(None).call("GetClusterUrl", name="shop")["url"] == url
        assert "1000" in boreal("sql shop -c 'SELECT count(*) FROM t'")
        assert "2 of 17" in boreal("fleet quota")
        assert replication_dpus() == billed > 0


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_full_disk_and_an_unreachable_bucket_or_kms(tmp_path: Path) -> None:
    def status() -> str:
        return boreal("status --json", None)

    Path("fleet.toml").write_text(f'backup_target = "{tmp_path}/backups"\nbackup_seconds = 2\n')
    with running("serve --regions east,ohio,west --zones 1 --pg-port 0 --api-port 0 --config fleet.toml"):
        fleet_client(None).call("CreateNamedCluster", name="shop", multiRegion=True)
        boreal("sql shop -c 'CREATE TABLE t (id int)'")
        boreal("sandbox full-disk ohio")
        until(lambda: "is full, with 0 of" in status())
        until(lambda: "ERROR" not in boreal("sql shop --region east -c 'INSERT INTO t VALUES (1)'", None))
        boreal("sandbox heal")
        until(lambda: not json.loads(status())["problems"])

        assert "a command of its own" in boreal("sandbox partition east --from bucket --from ohio", 2)
        boreal("sandbox partition east ohio west --from bucket --from kms")
        boreal("sql shop -c 'INSERT INTO t VALUES (2)'")
        boreal("fleet quota 000000000000 clusters=17")
        until(lambda: host_faults.REASON in status())

        (key := tmp_path / "kms.key").write_bytes(bytes(32))
        with patch.dict(os.environ, {host_faults.VARIABLE: f"boreal-service/{FAULTS_NAME}"}):
            with pytest.raises(KeyInaccessible, match="could not be reached"):
                wrap(f"file:{key}", bytes(32))
            boreal("sandbox heal")
            wrap(f"file:{key}", bytes(32))
        until(lambda: host_faults.REASON not in status())


def seconds_to_commit(url: str) -> float:
    with psycopg.connect(url, autocommit=True) as connection:
        began = time.monotonic()
        connection.execute(f"COMMENT ON TABLE t IS '{began}'")
        return time.monotonic() - began


@pytest.mark.timeout(600)
def test_a_fleet_without_its_first_region(tmp_path: Path) -> None:
    with running("serve --regions east,ohio,west --zones 1 --pg-port 0 --api-port 0"):
        fleet_client(None).call("CreateNamedCluster", name="shop", multiRegion=True)
        url = fleet_client(None).call("GetClusterUrl", name="shop")["url"]
        boreal("sql shop -c 'CREATE TABLE t (id int PRIMARY KEY)'")
        assert "--cluster NAME" in boreal("sql -c 'TABLE t'", 1)
        assert "shoq does not exist" in boreal("sql shoq -c 'TABLE t'", 1)
        assert "one of east, ohio, west" in boreal("sandbox kill ohio north", 1)
        boreal("sandbox slow-disk ohio west --by 300ms")  # every majority has one of them
        wait_until(lambda: seconds_to_commit(url) >= 0.3)
        boreal("sandbox heal")
        assert not any(each.disk_delay_ms for each in faults())
        assert "no host is left" in boreal("sandbox degrade east --from easta --loss 5", 1)
        boreal("sandbox degrade east --deaf --delay 400ms")  # every commit needs a message to the client's region
        wait_until(lambda: seconds_to_commit(url) >= 0.4)
        boreal("sandbox partition west --from ohio --flap 1s --one-way")
        assert [each.troubled_peers for each in faults()] == [{"1", "2"}, {"0"}, {"0", "1"}]
        boreal("sandbox heal")
        assert not any(each.troubled_peers for each in faults())
        for command, advice in {
            "kill east": "boreal sandbox kill",
            "sandbox revive": "boreal sandbox heal",
            "sql --cluster shop --port 1 -c 'TABLE t'": "use --region",
            "sql shop --cluster other -c 'TABLE t'": "another name",
            "sql shop --region west -c 'TABLE t'": "--region east or ohio",
            "sql --region east -c 'TABLE t'": "requires the name of a cluster",
            "data undo shop 1": "TXID [CLUSTER|URL]",
        }.items():
            assert advice in boreal(command, None)
        assert "boreal cluster branch" in paste(f"{BOREAL} data branch b", directory=tmp_path).stderr
        port = boreal("sql shop --region ohio --plain 'SELECT inet_server_port()'")
        assert f",127.0.0.1:{port.strip()}/" in url
        assert Path("boreal-service/.gitignore").exists()

        boreal("sandbox kill east")
        write(1)
        wait_until(lambda: states() == {"east": "silent", "ohio": "up", "west": "up"})
        for text in ("(shop)", "region east is unreachable", "use the console at http://"):
            assert text in boreal("status", 1)
        assert "witness" in boreal("status shop", 1)
        assert '{"id": 1}' in boreal("data history --cluster shop")
        both = f"{BOREAL} sql shop --plain 'TABLE t' && {BOREAL} data backup b --cluster shop"
        done = paste(f". boreal-service/dsql.env; {both}", directory=tmp_path)
        assert (done.returncode, done.stdout[:2]) == (0, "1\n"), done.stderr
        boreal("sandbox revive")
        wait_until(lambda: set(states().values()) == {"up"})

        # One link is cut, and then the other, which leaves the region cut off.
        boreal("sandbox partition east --from ohio")
        wait_until(lambda: "the network between east and ohio is slow or cut" in boreal("status", None))
        boreal("sandbox partition east --from west")
        wait_until(lambda: states()["east"] == "silent")
        write(2)
        boreal("sandbox heal")
        wait_until(lambda: set(states().values()) == {"up"})

        # The commands avoid a frozen host, and the fleet can stop with one.
        boreal("sandbox freeze east")
        wait_until(lambda: states() == {"east": "silent", "ohio": "up", "west": "up"})
        boreal("sandbox kill ohio")
    assert "`boreal serve`" in boreal("status", 1)
    with running("serve"), psycopg.connect(url) as connection:
        assert connection.execute("TABLE t ORDER BY id").fetchall() == [(1,), (2,)]
        assert fleet_client(None).call("GetClusterUrl", name="shop")["url"] == url


def test_a_node_remembers_its_options() -> None:
    with running("start --profile dsql --pg-host 127.0.0.2 --pg-port 0 --http-port 0"):
        pass
    with running("start", BOREAL_PG_HOST="127.0.0.3") as line:
        assert ".dsql." in line
        assert " on 127.0.0.3:" in line
