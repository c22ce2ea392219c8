"""Tests of the `LocalCluster` fixture, and of members that start without a quorum."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import msgspec
import psycopg
import pytest

from deploy.server.config import ConfigError
from deploy.server.sandbox.durations import parse_duration_us, parse_wan
from deploy.server.sandbox.faults import ClusterError
from tests.deploy.tools.cli.terminal import paste
from tests.local_cluster import LocalCluster
from tests.member import load_member
from tests.stopwatch import stopwatch

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent.parent
WITHIN_SECONDS = 60.0


def test_durations() -> None:
    assert [parse_duration_us(text) for text in ("12ms", "250us", "-1.5s", "3")] == [12_000, 250, -1_500_000, 3000]
    with pytest.raises(ClusterError, match="12 m"):
        parse_duration_us("12 m")


def test_wan() -> None:
    links = {(0, 1): (6000, 6000, 0), (0, 2): (30_000, 32_000, 0), (1, 2): (30_000, 30_000, 500)}
    assert parse_wan("12ms, 30ms+32ms,60ms~500us", 3) == links
    for wrong in ("12ms", "12ms,62ms,-60ms", "12ms,62ms,60ms,1ms", "1,1,1~-1"):
        with pytest.raises(ClusterError, match="negative" if "-" in wrong else "1-2, 1-3, 2-3"):
            parse_wan(wrong, 3)


def test_make_writes_node_configurations(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path, settings={"leader_preferred": "n1", "heartbeat_ms": "50", "drain_seconds": "2"})
    configs = [load_member(tmp_path / node.name / "boreal.toml", {}, {}) for node in made.nodes]
    assert [config.node.is_witness for config in configs] == [False, False, True]
    assert [config.node.peer_address[1] for config in configs] == [node.peer_port for node in made.nodes]
    assert all(
        config.consensus.heartbeat_ms == 50
        and config.consensus.leader_preferred == "n1"
        and config.lifecycle.drain_seconds == 2
        for config in configs
    )
    assert LocalCluster.open(tmp_path).nodes == made.nodes
    with pytest.raises(ClusterError, match="already"):
        LocalCluster.make(tmp_path)
    with pytest.raises(ClusterError, match="no local cluster"):
        LocalCluster.open(tmp_path / "n1")
    with pytest.raises(ConfigError, match=r"boreal\.toml.*fast_comit"):
        LocalCluster.make(tmp_path / "wrong", settings={"fast_comit": "true"})
    fixed = LocalCluster.make(tmp_path / "fixed", regions=5, witness=False, base_port=20_000)
    assert (fixed.nodes[4].pg_port, fixed.nodes[4].http_port, fixed.nodes[4].peer_port) == (20_005, 20_105, 20_205)
    assert not any(node.witness for node in fixed.nodes)


def test_stop_ends_nodes_that_joined_later(tmp_path: Path) -> None:
    """`stop` finds a node added by another process. A script that locks the data directory simulates the node."""
    made = LocalCluster.make(tmp_path)
    other = LocalCluster.open(tmp_path)
    other.nodes = (*other.nodes, msgspec.structs.replace(other.nodes[0], name="n4", founder=False))
    other._write()
    program = (
        "import sys, time, pathlib; from deploy.server.data_directory import lock\n"
        "with lock(pathlib.Path(sys.argv[1])): print('locked', flush=True); time.sleep(60)"
    )
    made.data("n4").mkdir(parents=True)
    with subprocess.Popen(
        [sys.executable, "-c", program, str(made.data("n4"))], cwd=ROOT, stdout=subprocess.PIPE
    ) as node:
        assert node.stdout is not None
        assert node.stdout.readline() == b"locked\n"
        assert made.stop() == []
        assert node.wait(5) == -signal.SIGTERM


def test_faults_are_written(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path)
    made.set_wan(parse_wan("12ms,62ms,60ms", 3))
    made.partition(["n1"])
    made.partition(["n3"], one_way=True)
    made.skew("n2", -5000)
    first, second, third = (made.faults(node.name) for node in made.nodes)
    assert first.delays_ms == {"n2": 6.0, "n3": 31.0}
    assert second.delays_ms == {"n1": 6.0, "n3": 30.0}
    assert (first.cut, second.cut, third.cut) == (("n2", "n3"), ("n1",), ("n1", "n2"))
    assert second.skew_us == -5000
    made.heal()
    assert all(not made.faults(node.name).cut and not made.faults(node.name).skew_us for node in made.nodes)
    assert made.faults("n1") == made.faults("n1").__class__(delays_ms={"n2": 6.0, "n3": 31.0})
    made.bridge("n3")
    assert [made.faults(node.name).cut for node in made.nodes] == [("n2",), ("n1",), ()]
    made.heal()
    made.drop_inbound(["n1"])
    made.slow_disk("n2", 80.0)
    made.fill_disk("n3")
    assert [made.faults(node.name).cut for node in made.nodes] == [(), ("n1",), ("n1",)]
    assert (made.faults("n2").disk_delay_ms, made.faults("n3").disk_full) == (80.0, True)
    made.heal()
    assert made.faults("n2") == made.faults("n2").__class__(delays_ms={"n1": 6.0, "n3": 30.0})
    assert not made.faults("n3").disk_full
    for names in ([], ["n1", "n2", "n3"], ["n4"]):
        with pytest.raises(ClusterError):
            made.partition(names)
    for act in (made.kill, made.pause, made.resume):
        with pytest.raises(ClusterError, match="n1 is not running"):
            act("n1")


def test_start_refuses_the_settings_and_the_directory_of_a_member(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path)
    try:
        for name in ("n1", "n3"):
            made.start(name)
        made.wait_until_ready(["n1", "n3"])
    finally:
        made.stop()
    start = f"{sys.executable} -m deploy.cli start --pg-port 0 --http-port 0"
    for options, problem in {
        f"--config {tmp_path}/n1/boreal.toml": "is for clusters of several nodes",
        f"--data {made.data('n1')}": "belongs to a member of a cluster with n3",
        f"--data {made.data('n3')}": "belongs to a member of a cluster with n1",
    }.items():
        done = paste(f"{start} {options}")
        assert done.returncode == 1
        assert problem in done.stderr
        assert "upgrades.md#moving-a-hand-made-cluster-into-a-fleet" in done.stderr
    try:  # the attempts have changed nothing that the members need
        for name in ("n1", "n3"):
            made.start(name)
        made.wait_until_ready(["n1", "n3"])
    finally:
        made.stop()


def test_one_of_three_waits_for_the_others(tmp_path: Path) -> None:
    """A node without quorum reports that in its log, status and /ready, rejects queries, and can be stopped."""
    made = LocalCluster.make(tmp_path, settings={"join_seconds": "1"})
    try:
        made.start("n1")
        until(lambda: "waiting for a majority" in made.log("n1").read_text(), made)
        status = made.status("n1", WITHIN_SECONDS)
        assert status is not None
        assert status.cluster is not None
        assert (status.ready, status.leader, status.cluster.leader, status.cluster.has_majority) == (
            False,
            False,
            None,
            False,
        )
        assert "majority" in status.waiting_for
        with pytest.raises(urllib.error.HTTPError, match="503"):
            urllib.request.urlopen(f"{made.nodes[0].url}/ready", timeout=30)
        with psycopg.connect(made.nodes[0].dsn, autocommit=True) as connection:
            for sql in ("CREATE TABLE t (id int)", "SELECT count(*) FROM pg_class"):
                elapsed = stopwatch(*filter(None, [made.process("n1")]))
                with pytest.raises(psycopg.errors.CannotConnectNow):
                    connection.execute(sql)
                assert elapsed() < 3
    finally:
        assert made.stop() == []


def test_node_waiting_for_quorum_can_be_stopped(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path, settings={"join_seconds": "300"})
    try:
        made.start("n3")
        until(lambda: made.status("n3") is not None, made)
        process = made.process("n3")
        assert process is not None
        began = time.monotonic()
        os.kill(process, signal.SIGTERM)
        found: dict[str, int] = {}
        until(lambda: bool(found.update(made.ended()) or found), made)
        assert found == {"n3": 0}
        assert time.monotonic() - began < 10
        assert "Traceback" not in made.log("n3").read_text()
    finally:
        assert made.stop() == []


def test_without_certificates_on_loopback(tmp_path: Path) -> None:
    made = LocalCluster.make(tmp_path, settings={"peer_tls": "off"})
    try:
        for name in ("n1", "n3"):
            made.start(name)
        made.wait_until_ready(["n1", "n3"])
    finally:
        assert made.stop() == []


def until(what: Callable[[], bool], cluster: LocalCluster) -> None:
    began = time.monotonic()
    while not what():
        assert time.monotonic() - began < WITHIN_SECONDS, [cluster.log(node.name) for node in cluster.nodes]
        time.sleep(0.05)
