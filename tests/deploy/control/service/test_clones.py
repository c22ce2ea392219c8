"""A cluster made from a past time of another one holds exactly the transactions up to that time.

Method: boto3 and psycopg against a real service. Retention of a day cannot be waited for, so the clone of a journal
whose start has been removed is tested on a node in this process.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest

from deploy.control.service import clone_process
from deploy.control.service.clone_process import create_clone
from deploy.control.service.clusters import CloneOrder, Cluster, ClusterStore
from deploy.control.service.settings import ServiceSettings
from deploy.server.admin.api import ControlError, RetentionOrder, borrow_checkpoint, keep_awake, send_admin_request
from deploy.server.backup import create
from deploy.server.backup.target import Unreachable
from deploy.server.data import retention
from deploy.server.data.verify import verify_directory
from storage.base_snapshot import open_base
from tests.deploy.control.service.aws import QUICKLY, Dsql, Service, refused
from tests.deploy.server.data.test_retention import Written, connect, running
from tests.frontend.http.webhook_receiver import Receiver

pytestmark = pytest.mark.slow


def source(cluster: dict[str, Any], at: datetime) -> dict[str, Any]:
    timespec = {"seconds": int(at.timestamp()), "nanoseconds": at.microsecond * 1000}
    return {"pointInTime": {"sourceClusterIdentifier": cluster["identifier"], "target": {"timespec": timespec}}}


def wait(dsql: Dsql, cluster: dict[str, Any]) -> dict[str, Any]:
    """Return the description of a cluster once it is no longer CREATING."""
    while (cluster := dsql.get_cluster(identifier=cluster["identifier"]))["status"] == "CREATING":
        time.sleep(0.1)
    return cluster


@pytest.mark.timeout(600)
def test_a_dropped_table_is_recovered(tmp_path: Path) -> None:
    """The service is killed while it makes the clone."""
    receiver = Receiver()
    store, old = ClusterStore(ServiceSettings(data_directory=str(tmp_path / "service"))), {"identifier": "o" * 26}
    month_old = Cluster(**old, account="0" * 12, recovery_days=3, recoverable_since=time.time() - 30 * 86_400)
    asyncio.run(store.save(month_old))
    assert store.node_config(month_old).retention.journal_retention_hours == 72
    with Service(tmp_path, webhook_destinations_allowed="127.0.0.1") as service:
        dsql = service.client()
        original = dsql.create_cluster(recoveryPeriodInDays=7, deletionProtectionEnabled=False)
        with service.connect(original) as connection:
            connection.execute("CREATE TABLE t (id int PRIMARY KEY)")
            connection.execute("INSERT INTO t VALUES (1), (2)")
            connection.execute("SELECT sys.create_webhook('billing', %s, 't')", [receiver.url])
            connection.execute("SELECT pg_create_logical_replication_slot('old', 'pgoutput')")
            before = datetime.now(UTC)
            connection.execute("INSERT INTO t VALUES (10)")
            connection.execute("DROP TABLE t")
        data = service.directory / "clusters" / original["identifier"] / "data"
        with keep_awake(data), borrow_checkpoint(data, oldest=True):  # no clone can proceed while this is lent
            recovered, unwanted = (
                dsql.create_cluster(source=source(original, before), deletionProtectionEnabled=False) for _ in range(2)
            )
            assert (recovered["status"], recovered["recoveryDetails"]) == ("CREATING", {"recoveryPeriodInDays": 7})
            refused("ConflictException", "still CREATING", dsql.delete_cluster, identifier=original["identifier"])
            with pytest.raises(psycopg.OperationalError, match="CREATING"):
                service.connect(recovered)
            dsql.delete_cluster(identifier=unwanted["identifier"])
            dsql.get_waiter("cluster_not_exists").wait(identifier=unwanted["identifier"], WaiterConfig=QUICKLY)
            service.kill()
    (service.directory / "clusters" / recovered["identifier"] / "data/half-restored").mkdir(parents=True)
    with Service(tmp_path, webhook_destinations_allowed="127.0.0.1") as service:
        dsql = service.client()
        recovered = wait(dsql, recovered)
        assert recovered["status"] == "ACTIVE"
        assert recovered["source"] == {"pointInTime": {"sourceClusterArn": original["arn"]}}
        assert not list(service.directory.glob("clusters/*/scratch"))
        with service.connect(recovered) as connection:
            assert connection.execute("SELECT id FROM t ORDER BY id").fetchall() == [(1,), (2,)]
            slot = connection.execute("SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'old'")
            assert slot.fetchall() == [("lost",)]
            control = Receiver()
            connection.execute("SELECT sys.create_webhook('control', %s, 't')", [control.url])
            connection.execute("INSERT INTO t VALUES (3)")
            while not control.rows():
                time.sleep(0.02)
            assert 3 not in [number for _, number in receiver.rows()]
            paused = connection.execute("SELECT name FROM sys.webhooks WHERE error LIKE 'paused%'")
            assert paused.fetchall() == [("billing",)]
        with service.connect(original) as connection:
            assert connection.execute("SELECT to_regclass('t')").fetchall() == [(None,)]

        window = dsql.get_cluster(identifier=original["identifier"])["recoveryDetails"]
        earliest = window["earliestRecoverableTime"]
        for at in (earliest - timedelta(microseconds=1), datetime.now(UTC) + timedelta(hours=1)):
            refused("ValidationException", "can be recovered from", dsql.create_cluster, source=source(original, at))
        empty = wait(dsql, dsql.create_cluster(source=source(original, earliest)))
        with service.connect(empty) as connection:
            assert connection.execute("SELECT to_regclass('t')").fetchall() == [(None,)]

        (data / "journal/events/timelines").write_text("bad")
        failed = wait(dsql, dsql.create_cluster(source=source(original, before), deletionProtectionEnabled=False))
        assert (failed["status"], failed["statusReason"]) == ("FAILED", {"error": "INTERNAL_ERROR"})
        refused("ConflictException", "FAILED", dsql.create_cluster, source=source(failed, before))
        dsql.delete_cluster(identifier=failed["identifier"])
        three_days_ago = datetime.now(UTC) - timedelta(days=3)
        dsql.update_cluster(**old, recoveryPeriodInDays=35)  # this cannot bring events back
        earliest = dsql.get_cluster(**old)["recoveryDetails"]["earliestRecoverableTime"]
        assert three_days_ago <= earliest <= datetime.now(UTC) - timedelta(days=3, seconds=-1)
        dsql.update_cluster(identifier=empty["identifier"], recoveryPeriodInDays=0)
        refused("ValidationException", "is 0", dsql.create_cluster, source=source(empty, datetime.now(UTC)))
    receiver.close()
    control.close()


@pytest.mark.timeout(600)
def test_a_clone_survives_a_crash_of_its_source(tmp_path: Path) -> None:
    with Service(tmp_path) as service:
        dsql = service.client()
        original = dsql.create_cluster()
        with service.connect(original) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1 AS i")
        data = service.directory / "clusters" / original["identifier"] / "data"
        pid = int((data / "lock").read_text())

        def descriptors() -> int:
            return sum("socket:" in str(path.resolve()) for path in Path(f"/proc/{pid}/fd").iterdir())

        with borrow_checkpoint(data, oldest=True):
            count = descriptors()
            created = dsql.create_cluster(source=source(original, datetime.now(UTC)))
            while descriptors() <= count:  # until the clone has asked for the base snapshot
                time.sleep(0.05)
            os.kill(pid, signal.SIGKILL)
        assert wait(dsql, created)["status"] == "ACTIVE"
        with service.connect(created) as connection:
            assert connection.execute("TABLE t").fetchall() == [(1,)]


def test_no_clone_is_made_of_a_source_that_has_stopped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its event log may lack acknowledged commits until it has run again."""
    with contextlib.ExitStack() as node:
        node.enter_context(running(tmp_path / "source", crash=True))

        def writer_then_crash(*arguments: Any) -> create.BackupWriter:
            with node:
                return create.BackupWriter(*arguments)

        monkeypatch.setattr(clone_process, "BackupWriter", writer_then_crash)
        with pytest.raises(ControlError):
            create_clone(CloneOrder(f"{tmp_path}/source", 1 << 61, f"{tmp_path}/scratch", f"{tmp_path}/clone", 1 << 20))


def test_a_clone_reaches_back_to_the_start_of_the_journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CHECK_SECONDS", 0.2)
    monkeypatch.setattr(create, "BEHIND_SECONDS_MAX", 30.0)
    written, directory = Written(), tmp_path / "source"

    def clone_at(name: str, seconds: float) -> None:
        create_clone(
            CloneOrder(
                str(directory), round(seconds * 1e6), f"{tmp_path}/{name}-scratch", f"{tmp_path}/{name}", 1 << 20
            )
        )

    with running(directory) as node:
        too_early = time.time()
        written.write_until_removed(node)
        send_admin_request(directory, RetentionOrder(86_400_000_000))
        at = time.time()
        with connect(node) as connection:
            connection.execute("drop table t")
        clone_at("clone", at)
        with pytest.raises(Unreachable):
            clone_at("early", too_early)
        assert node.retention is not None
        assert node.retention._limits.age_us == 86_400_000_000
        with borrow_checkpoint(directory, oldest=True) as path, contextlib.closing(open_base(path)) as base:
            start_us = base.frontier.commit_ts
        clone_at("start", start_us / 1e6)
    with running(tmp_path / "clone") as node:
        written.check(node)

    directory = tmp_path / "start"  # its journal has no events
    with running(directory) as node, connect(node) as connection:
        rows = connection.execute("TABLE t ORDER BY i").fetchall()
        clone_at("second", time.time())
    with running(tmp_path / "second") as node, connect(node) as connection:
        assert connection.execute("TABLE t ORDER BY i").fetchall() == rows != []
        connection.execute("DELETE FROM t")
    assert verify_directory(tmp_path / "second").ok
