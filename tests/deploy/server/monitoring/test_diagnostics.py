"""`boreal status` describes a node's problems in plain sentences.

Goal: a healthy node reports no problems, and each fault is named.

Method: use handwritten status reports, and a real node with a slowed disk.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path

import psycopg
import pytest

from deploy.server.certificates import certificate_expiry_times, make_authority, make_node
from deploy.server.config import Config
from deploy.server.monitoring.diagnostics import REFUSED_PER_MINUTE_MAX, problems_of
from deploy.server.monitoring.status import NodeStatus, fetch_status
from deploy.server.sandbox.faults import FaultSettings, write_faults
from journal.runtime.report import MemberStatus, SlowLink
from tests.deploy.server.monitoring.test_status import status
from tests.server import Server

DAY = 86_400


def member(status: NodeStatus, name: str) -> MemberStatus:
    assert status.cluster is not None
    return next(each for each in status.cluster.members if each.name == name)


def healthy() -> NodeStatus:
    made = status()
    member(made, "n3").connected = True
    member(made, "n3").entries_behind = 0
    return made


def test_healthy_node_has_no_problems() -> None:
    assert not list(problems_of(healthy(), {"tls_certificate_file": time.time() + 60 * DAY}))


@pytest.mark.parametrize(
    ("room_gb", "full_in_hours", "trend_minutes", "expected"),
    [
        (14, 100, 60, ""),  # 97% full
        (9, 100, 60, "9216 MB are left, which last 4 days"),
        (200, 5, 1, ""),
        (200, 5, 40, "which last 5 hours"),
        (0, 0, 60, "The disk is full"),
    ],
)
def test_free_space_on_a_large_disk(room_gb: int, full_in_hours: int, trend_minutes: int, expected: str) -> None:
    node = healthy()
    node.disk_total_bytes, node.disk_room_bytes = 500 << 30, room_gb << 30
    node.disk_full_in_seconds, node.disk_trend_seconds = full_in_hours * 3600, trend_minutes * 60
    assert [expected in each for each in problems_of(node, {})] == [True] * bool(expected)


def test_each_problem_is_named() -> None:
    ill = healthy()
    ill.waiting_for = "a majority of the members"
    ill.disk_ms = 103.2
    ill.journal_held_by = "a replication slot"
    ill.refused_per_minute, ill.refused_for = 61, "counters"
    assert ill.cluster is not None
    ill.cluster.clock_distrusted = True
    member(ill, "n2").entries_behind = 12_345
    member(ill, "n2").disk_ms = 140.4
    member(ill, "n3").connected = False
    member(ill, "n4").clock_offset_us = -312_000
    certificates: Mapping[str, float] = {
        "peer_certificate_file": time.time() + 7.1 * DAY,
        "tls_certificate_file": time.time() - 2.1 * DAY,
    }
    said = list(problems_of(ill, certificates))
    for place, words in enumerate(
        (
            ("not ready", "a majority"),
            ("n3 (10.0.0.3:7433)", "cannot be reached"),
            ("One more failure will lose quorum",),
            ("The disk is slow", "103 ms", "because n1 is the leader"),
            ("The disk of n2", "140 ms", "clients of n2"),
            ("n2 is 12,345", "behind the leader"),
            ("clock of n4", "312 ms behind"),
            ("This host's clock", "more than its error bound"),
            ("peer_certificate_file", "expires in 7 days"),
            ("tls_certificate_file", "expired 2 days ago"),
            ("61 transactions", "write conflicts on counters"),
            ("journal", "a replication slot"),
        )
    ):
        assert all(word in said[place] for word in words), said[place]
    assert len(said) == 12


def slow_link(one: str, other: str, round_trip_ms: float, usual_ms: float) -> SlowLink:
    return SlowLink(ends=(one, other), round_trip_ms=round_trip_ms, usual_round_trip_ms=usual_ms)


def test_a_slow_member_is_named_with_its_round_trips() -> None:
    node = healthy()
    assert node.cluster is not None
    node.cluster.slow_links = [slow_link("n1", "n2", 1000, 80), slow_link("n2", "n3", 101, 100)]
    member(node, "n2").is_slow = member(node, "n2").is_delayed = True
    (said,) = problems_of(node, {})
    assert said.startswith("n2 (10.0.0.2) is slow")
    assert "1000 ms to n1 (usually 80 ms), 101 ms to n3 (usually 100 ms, but recently much longer)" in said


def test_a_single_slow_link_blames_neither_end() -> None:
    node = healthy()
    assert node.cluster is not None
    node.cluster.slow_links = [slow_link("n1", "n2", 1000, 990)]
    member(node, "n2").is_delayed = True

    # The delay is in one direction, so the clock of n2 seems to be off by half of it.
    member(node, "n2").clock_offset_us, member(node, "n2").clock_offset_error_us = 460_000, 500_000
    (said,) = problems_of(node, {})
    assert said.startswith("The link between n1 and n2 is slow: round trips take 1000 ms (since the members started).")
    assert "The clients of n2 are delayed." in said


def test_a_disk_is_reported_for_as_long_as_it_counts_as_slow() -> None:
    node = healthy()
    member(node, "n2").is_slow, member(node, "n2").disk_ms = True, 1.0
    (said,) = problems_of(node, {})
    assert said.startswith("The disk of n2 has recently been slow.")


def test_isolated_node_reports_a_single_problem() -> None:
    alone = healthy()
    assert alone.cluster is not None
    alone.cluster.has_majority = False
    for other in ("n2", "n3", "n4"):
        member(alone, other).connected = False
    (said,) = problems_of(alone, {})
    assert "cannot reach any other voting member (n2, n3)" in said


def test_certificate_expiry_times(tmp_path: Path) -> None:
    make_authority(tmp_path)
    make_node("n1", ["127.0.0.1"], tmp_path, tmp_path, days=10)
    file = str(tmp_path / "n1.pem")
    ends = certificate_expiry_times(Config.of(tls_certificate_file=file, tls_client_ca_file=str(tmp_path / "none")))
    assert ends == {"tls_certificate_file": pytest.approx(time.time() + 10 * DAY, abs=DAY / 2)}


def test_slow_disk_is_reported_until_it_recovers(tmp_path: Path) -> None:
    faults = tmp_path / "faults.json"
    write_faults(faults, FaultSettings(disk_delay_ms=60))
    with Server(faults_file=str(faults)) as server, server.connect() as connection:
        url = f"http://127.0.0.1:{server.http_port}"
        connection.execute("create table t (id int primary key)")
        for number in range(10):
            connection.execute("insert into t values (%s)", (number,))
        (said,) = fetch_status(url).problems
        assert said.startswith("The disk is slow")
        write_faults(faults, FaultSettings())
        number = 10
        while fetch_status(url).problems:  # the speed of the real disk is unknown
            connection.execute("insert into t values (%s)", (number,))
            number += 1


def test_row_contention_is_reported() -> None:
    with Server() as server, server.connect() as winner, server.connect(autocommit=False) as loser:
        winner.execute("create table counters (id int primary key, n int)")
        winner.execute("insert into counters values (1, 0)")
        loser.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        for _ in range(REFUSED_PER_MINUTE_MAX + 1):
            loser.execute("select n from counters")
            winner.execute("update counters set n = n + 1")
            with pytest.raises(psycopg.errors.SerializationFailure):
                loser.execute("update counters set n = n + 1")
                loser.commit()
            loser.rollback()
        said = fetch_status(f"http://127.0.0.1:{server.http_port}").problems
        assert any("write conflicts on counters" in each for each in said)
