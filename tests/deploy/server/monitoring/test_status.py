"""Tests of the `boreal status` output for a cluster member, as JSON and as tables.

Method: build a replica report by hand, round-trip its JSON, and print its tables.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import msgspec
import pytest

from deploy.server.monitoring.status import NodeStatus, render
from deploy.server.text_tables import show, table
from journal.configuration import Member
from journal.reads.clock_skew import ClockOffset
from journal.runtime.report import ClusterStatus, MemberStatus, role_of
from tests.journal.cluster import Cluster, three

NOW_US = 1_800_000_000_000_000


def member_status(member: Member, connected: bool, behind: int, heard: float | None, **more: Any) -> MemberStatus:
    more |= {name: getattr(member, name) for name in ("name", "host", "port", "witness", "voter")}
    return MemberStatus(
        role=role_of(member, "n1"), connected=connected, entries_behind=behind, heard_ms_ago=heard, **more
    )


REPORT = ClusterStatus(
    cluster="c",
    has_majority=True,
    read_path="local",
    closed_lag_ms=40.0,
    clock_trusted=False,
    leader="n1",
    term=7,
    lease_ms=391.5,
    catching_up=False,
    last_index=120,
    committed_index=118,
    applied_index=117,
    closed_us=NOW_US - 40_000,
    clock_error_us=None,
    members=[
        member_status(Member("n1", "10.0.0.1", 7433), True, 0, None),
        member_status(Member("n2", "10.0.0.2", 7433), True, 2, 12.5, clock_offset_us=300, clock_offset_error_us=40),
        member_status(Member("n3", "10.0.0.3", 7433, True, True), False, 120, None),
        member_status(Member("n4", "10.0.0.4", 7433, False), True, 1, 3.5),
    ],
)


def status(has_majority: bool = True) -> NodeStatus:
    return NodeStatus(
        ready=has_majority,
        draining=False,
        leader=True,
        name="n1",
        node_id=1,
        region="north",
        roles=("journal", "storage", "frontend"),
        version="0",
        position=98,
        journal_position=99,
        sessions=3,
        transactions_open=1,
        uptime_seconds=1.5,
        resident_bytes=1,
        waiting_for="" if has_majority else "a majority of the members",
        cluster=msgspec.structs.replace(deepcopy(REPORT), has_majority=has_majority),
    )


def printed(what: NodeStatus, capsys: pytest.CaptureFixture[str]) -> list[str]:
    show(render(what))
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


def test_json() -> None:
    decoded = msgspec.json.decode(msgspec.json.encode(status()))
    assert "waiting_for" not in decoded
    cluster = decoded["cluster"]
    assert (cluster["leader"], cluster["term"], cluster["lease_ms"]) == ("n1", 7, 391.5)
    assert (cluster["last_index"], cluster["committed_index"], cluster["applied_index"]) == (120, 118, 117)
    assert (cluster["closed_us"], cluster["closed_lag_ms"], cluster["clock_error_us"]) == (NOW_US - 40_000, 40.0, None)
    assert cluster["read_path"] == "local"
    assert [(each["name"], each["role"], each["entries_behind"]) for each in cluster["members"]] == [
        ("n1", "leader", 0),
        ("n2", "follower", 2),
        ("n3", "witness", 120),
        ("n4", "learner", 1),
    ]
    assert msgspec.json.decode(msgspec.json.encode(status()), type=NodeStatus) == status()


def test_a_replica_reports_its_state(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(cluster: Cluster) -> None:
        await cluster.commit(1)
        leader, (follower, _) = await cluster.leader(), await cluster.followers()
        with monkeypatch.context() as patch:
            patch.setattr(leader.environment.clock, "wall_us", lambda: NOW_US)
            patch.setattr(leader.reads.closed, "closed_us", NOW_US - 40_000)
            patch.setattr(leader.reads.clock_watch, "offset", lambda name: ClockOffset(300, 40, None, None))
            report = leader.report(has_majority=True)
        assert (report.leader, report.has_majority, report.closed_lag_ms) == (leader.name, True, 40.0)
        assert report.last_index >= report.committed_index >= report.applied_index > 1
        assert sorted(each.role for each in report.members) == ["follower", "follower", "leader"]
        assert {(each.clock_offset_us, each.clock_offset_error_us) for each in report.members} == {(300, 40)}
        assert None not in [report.lease_ms, *(each.entries_behind for each in report.members)]
        assert {follower.report().lease_ms, *(each.entries_behind for each in follower.report().members)} == {None}

    three(work)


def test_tables(capsys: pytest.CaptureFixture[str]) -> None:
    lines = printed(status(), capsys)
    for line in (
        "ready yes",
        "region north",
        "term 7",
        "closed timestamp age ms 40.0",
        "clock error us –",
        "clock trusted no",
        "read path local",
    ):
        assert line in lines
    assert "n2 follower 10.0.0.2:7433 yes 2 12.5 +300 ± 40" in lines
    assert "n3 witness 10.0.0.3:7433 no 120 – –" in lines
    assert not any(line.startswith("waiting for") for line in lines)
    assert "waiting for a majority of the members" in printed(status(has_majority=False), capsys)


def test_a_single_node_has_no_members(capsys: pytest.CaptureFixture[str]) -> None:
    alone = msgspec.structs.replace(status(), cluster=None)
    assert "cluster" not in msgspec.json.decode(msgspec.json.encode(alone))
    assert not any("members" in line for line in printed(alone, capsys))


def test_tables_fit_a_terminal_of_80_columns_and_lose_nothing_if_they_cannot(
    capsys: pytest.CaptureFixture[str],
) -> None:
    show(render(status()))
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80
    long = "2001:db8:85a3:8d3:1319:8a2e:370:7348 " * 9
    wide = table("name", "address")
    wide.add_row("n1", long)
    show(wide)
    assert capsys.readouterr().out.splitlines()[-1] == f"n1    {long}".rstrip()
