"""A damaged journal is repaired while a sound copy exists, and otherwise fails only the readers of the lost records.

Method: real nodes and fleets start on damaged files. The journal's files against all kinds of damage, in pairs too, are
enumerated in tests/simulation/test_disk_damage.py. These tests add what that lacks: the tables, SQL, the real archive,
gateways and the status.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import time
from collections.abc import Callable, Iterator
from itertools import combinations_with_replacement, product
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import psycopg
import pytest
from click.testing import CliRunner

from deploy.server.backup.prune import read_backup, spans
from deploy.server.data.retention import CHECK_SECONDS
from deploy.server.data.view_consumer import mark_damaged
from deploy.server.node.exit_status import EXIT_JOURNAL
from deploy.tools.cli.main import main
from storage.maintenance import COLLECT_SECONDS
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Fleet, until
from tests.deploy.server.backup.test_backup import opened, restored, run_boreal
from tests.deploy.server.data.damage import (
    ROWS,
    boreal,
    copy_of,
    expected,
    flip,
    largest,
    load,
    refusal,
    rows_of,
    truncate,
    zero,
)
from tests.server import ScaleOut, Server

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("damaged journal"), pytest.mark.timeout(600)]
slow, release = pytest.mark.slow, pytest.mark.release

SMALL_SEGMENTS = {"journal_segment_bytes": "65536", "journal_compressed": "false"}
"""With these, `ROWS` rows fill several event files, and the Raft log no longer has the first."""
HISTORY = "SELECT count(*) FROM sys.journal WHERE \"table\" = 't'"
DAMAGES: dict[str, Callable[[Path], None]] = {"flip": flip, "zero": zero, "truncate": truncate, "remove": Path.unlink}


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directories `whole`, whose Raft log has all entries, and `compacted`, which has an archive."""
    root = tmp_path_factory.mktemp("written")
    with Server(root / "whole", journal_compressed="false") as node:
        load(node, 0, ROWS)
    with Server(root / "compacted", archive=str(root / "archive"), **SMALL_SEGMENTS) as node:
        load(node, 0, ROWS)
        until(lambda: not any(node.data.glob("journal/raft/raft-000000000[1-4].log")))
        until(lambda: is_archived(node))
    return root


def boreal_status(node: Server) -> dict[str, object]:
    with urlopen(f"http://127.0.0.1:{node.http_port}/status") as response:
        status: dict[str, object] = json.load(response)
    return status


def is_archived(node: Server) -> bool:
    status = boreal_status(node)
    return status.get("archive_position") == status["position"]


def oldest(node: Server, log: str) -> Path:
    """Return the oldest segment that has more than a header."""
    return next(each for each in sorted(node.data.glob(f"journal/{log}/*.log")) if any(each.read_bytes()[2000:2100]))


def history_count(node: Server) -> object:
    with node.connect() as connection:
        return connection.execute(HISTORY).fetchall()[0][0]


def repaired_history_count(node: Server) -> object:
    """Read the history until the repair that the first reader causes has ended."""
    while True:
        try:
            return history_count(node)
        except psycopg.errors.DataCorrupted:
            time.sleep(0.1)


@pytest.mark.parametrize("log", ["raft", pytest.param("events", marks=slow)])
def test_one_log_repairs_the_other(written: Path, tmp_path: Path, log: str) -> None:
    node = copy_of(written, "whole", tmp_path, journal_compressed="false")
    flip(oldest(node, log))
    with node:
        assert rows_of(node) == expected()
        assert repaired_history_count(node) == ROWS
        load(node, ROWS, ROWS + 1)
    assert node.verify()["ok"]


@slow
def test_a_damaged_event_and_damaged_tables_are_rebuilt_from_the_raft_log(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "whole", tmp_path, journal_compressed="false")
    flip(oldest(node, "events"))
    flip(largest(node.data / "view"))
    mark_damaged(node.data)
    with node:
        assert rows_of(node) == expected()


@pytest.mark.parametrize("kind", [pytest.param(each, marks=() if each == "flip" else release) for each in DAMAGES])
def test_the_archive_repairs_an_event_file(written: Path, tmp_path: Path, kind: str) -> None:
    shutil.copytree(written / "archive", tmp_path / "archive")
    node = copy_of(written, "compacted", tmp_path, archive=str(tmp_path / "archive"), **SMALL_SEGMENTS)
    with node:
        DAMAGES[kind](oldest(node, "events"))
        assert boreal("data", "scrub", "journal", "--data", node.data)["problems"] == []
        assert history_count(node) == ROWS
    assert node.verify()["ok"]


@pytest.mark.parametrize("has_archive", [pytest.param(False, marks=slow), pytest.param(True, marks=release)])
@pytest.mark.parametrize("kind", [pytest.param(each, marks=() if each == "flip" else release) for each in DAMAGES])
def test_lost_history_stops_no_backup(written: Path, tmp_path: Path, kind: str, has_archive: bool) -> None:
    """The backup is begun after the loss. It has the events before the damage, and continues from a base snapshot."""
    backup = tmp_path / "backup"
    settings = SMALL_SEGMENTS | ({"archive": str(backup)} if has_archive else {})
    node = copy_of(written, "compacted", tmp_path, **settings)
    DAMAGES[kind](sorted(node.data.glob("journal/events/*.log"))[1])
    with node:
        if has_archive:
            until(lambda: (status := boreal_status(node)).get("archive_position") == status["position"])
        else:
            assert boreal("data", "scrub", "journal", "--data", node.data, status=1)["problems"]
            assert run_boreal("data", "backup", backup, "--data", node.data).returncode == 0
    assert [span.first == 1 for span in spans(read_backup(opened(backup)))] == [True, False]
    restored(backup, tmp_path / "restored" / "data")
    with Server(tmp_path / "restored") as other:
        assert rows_of(other) == expected()


def test_lost_history_fails_only_its_reader(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "compacted", tmp_path, **SMALL_SEGMENTS)
    flip(path := oldest(node, "events"))
    damaged = path.read_bytes()
    with node, node.connect() as other:
        with pytest.raises(psycopg.errors.DataCorrupted, match=path.name):
            history_count(node)
        assert other.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]
        load(node, ROWS, ROWS + 1)
        recent = "SELECT count(*) FROM sys.journal WHERE position = %s"
        assert other.execute(recent, [boreal_status(node)["position"]]).fetchall() == [(1,)]

        # The status names the file, and a base snapshot becomes the second copy of the tables.
        until(lambda: path.name in str(boreal_status(node).get("problems")))
        until((node.data / "base").exists)
    assert path.read_bytes() == damaged

    flip(largest(node.data / "view"))
    mark_damaged(node.data)
    with node:
        assert rows_of(node) == expected(ROWS + 1)


@slow
def test_history_before_a_lost_event_stays_readable(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "compacted", tmp_path, **SMALL_SEGMENTS)
    flip(node.data / "journal/events/events-0000000002.log")
    with node, node.connect() as connection:
        assert connection.execute("SELECT DISTINCT position FROM sys.journal WHERE position < 3").fetchall()
        with pytest.raises(psycopg.errors.DataCorrupted):
            history_count(node)


@slow
def test_a_node_that_is_older_than_its_archive_says_so(written: Path, tmp_path: Path) -> None:
    shutil.copytree(written / "archive", tmp_path / "archive")
    old, new = (
        copy_of(written, "compacted", tmp_path / name, archive=str(tmp_path / "archive")) for name in ("old", "new")
    )
    with new:
        load(new, ROWS, ROWS + 1)
        until(lambda: is_archived(new))
    with old:
        until(lambda: "is an old copy" in str(boreal_status(old).get("problems")))


@slow
def test_a_node_without_its_journal_and_its_tables_does_not_start_empty(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "compacted", tmp_path)
    for name in ("journal", "view"):
        shutil.rmtree(node.data / name)
    assert refusal(node)[0] == EXIT_JOURNAL


@release
def test_the_fleet_forgets_the_damage_of_members_whose_journals_are_back(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=0.3) as fleet:
        first, _ = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t AS SELECT 1")
        fleet.sleep()
        journals = [next(fleet.data(host).glob(f"clusters/{'?' * 26}*/data/journal")) for host in (0, 1)]
        for number, journal in enumerate(journals):
            journal.rename(tmp_path / f"journal-{number}")
        with contextlib.suppress(psycopg.OperationalError):
            fleet.connect(0, first).close()
        until(lambda: "member(s) on host" in str(fleet.status().problems))

        for number, journal in enumerate(journals):
            (tmp_path / f"journal-{number}").rename(journal)

        def has_recovered() -> bool:
            try:
                return fleet.run(0, first, "TABLE t") == [(1,)] and not fleet.status().problems
            except psycopg.OperationalError as error:  # A member that keeps failing is started again after a pause.
                if "the cluster has failed" not in str(error):
                    raise
                return False

        until(has_recovered)


@release
def test_a_gateway_reports_lost_history(tmp_path: Path) -> None:
    with ScaleOut(tmp_path, members=1, storage_nodes=1, gateways=1, **SMALL_SEGMENTS) as cluster:
        gateway, member = cluster.gateways[0], cluster.members[0]
        load(gateway, 0, ROWS)
        until(lambda: not any(member.data.glob("journal/raft/raft-000000000[1-4].log")))
        flip(oldest(member, "events"))
        with pytest.raises(psycopg.errors.DataCorrupted):
            history_count(gateway)
        assert rows_of(gateway) == expected()


FILES: dict[str, Callable[[Server], Path]] = {
    "raft": lambda node: max(node.data.glob("journal/raft/*.log")),
    "events": lambda node: oldest(node, "events"),
    "tables": lambda node: largest(node.data / "view"),
    "archive": lambda node: largest(node.directory.parent / "archive/events", "*"),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScaleOut]:
    root, roles = tmp_path_factory.mktemp("cluster"), "frontend,journal,storage"
    archive = str(root / "archive")
    with ScaleOut(root, members=3, storage_nodes=0, gateways=0, member_roles=roles, archive=archive) as started:
        load(started.members[0], 0, ROWS)
        yield started


@release
@pytest.mark.fuzz
@pytest.mark.parametrize(
    ("first", "second", "kind"),
    [
        (*files, kind)
        for files, kind in product(combinations_with_replacement(FILES, 2), DAMAGES)
        if files[0] != "archive"
    ],
)
def test_pairs_over_three_members_and_their_archive(cluster: ScaleOut, first: str, second: str, kind: str) -> None:
    """Each case continues with the files that the previous one has repaired."""
    one, other, _ = cluster.members
    until(lambda: any(map(is_archived, cluster.members)))
    cluster.stop()
    DAMAGES[kind](FILES[first](one))
    DAMAGES[kind](FILES[second](other))
    cluster.start()
    for node in cluster.members:
        until(lambda node=node: scrubs_clean(node))  # type: ignore[misc]
    for node in cluster.members:
        assert (rows_of(node), history_count(node)) == (expected(), ROWS)


def scrubs_clean(node: Server) -> bool:
    result = CliRunner().invoke(main, ["data", "scrub", "--data", str(node.data)], catch_exceptions=False)
    return result.exit_code == 0


@release
def test_a_sleeping_cluster_wakes_with_two_damaged_raft_logs(tmp_path: Path) -> None:
    with Fleet(tmp_path, EAST, OHIO, WEST, idle_seconds=0.3) as fleet:
        first, second = fleet.pair()
        fleet.run(0, first, "CREATE TABLE t (id int PRIMARY KEY, payload text)")
        for number in range(10):
            fleet.run(0, first, f"INSERT INTO t VALUES ({number}, repeat('x', 500))")
        fleet.sleep()
        nodes = fleet.nodes_of(first)
        for host, share in ((0, 0.4), (2, 0.7)):
            (path,) = fleet.data(host).glob(f"clusters/{'?' * 26}*/data/journal/raft/raft-*1.log")
            content = bytearray(path.read_bytes())
            content[int(share * len(content.rstrip(b"\0")))] ^= 4
            path.write_bytes(content)
        assert fleet.run(1, second, "SELECT count(*) FROM t") == [(10,)]
        assert fleet.run(0, first, "INSERT INTO t VALUES (10, '') RETURNING id") == [(10,)]
        assert (fleet.nodes_of(first), fleet.status().problems) == (nodes, [])


@release
def test_background_work_and_streams_outlast_the_loss_of_the_oldest_events(tmp_path: Path) -> None:
    node = Server(
        tmp_path, retention_hours="1", journal_retention_hours="1", conflict_window_seconds="1", **SMALL_SEGMENTS
    )
    with node:
        with node.connect() as connection:
            connection.execute("SELECT pg_create_logical_replication_slot('lagging', 'pgoutput')")
        load(node, 0, ROWS)
        until(lambda: not any(node.data.glob("journal/raft/raft-000000000[1-4].log")))
    min(node.data.glob("journal/events/*.log")).unlink()

    with node, node.connect() as connection:
        assert boreal_status(node)["journal_begins"] == 1
        assert connection.execute("SELECT slot_name FROM pg_replication_slots").fetchall() == [("lagging",)]
        try:
            with urlopen(f"http://127.0.0.1:{node.http_port}/v1/stream?from=beginning") as response:
                answer = response.read()
        except HTTPError as error:
            answer = error.read()
        assert b'"XX001"' in answer
        recent = boreal_status(node)["position"]
        urlopen(f"http://127.0.0.1:{node.http_port}/v1/stream?from={recent}").close()

        # Retention and the collection of row versions look at the oldest event and at the slot every few seconds.
        time.sleep(max(CHECK_SECONDS, COLLECT_SECONDS) + 1)
        boreal("data", "history", "erase", "--before", "now", "--yes", "--expire-slots", "--data", node.data)
        assert history_count(node) == 0
        assert rows_of(node) == expected()
        assert boreal("data", "scrub", "journal", "--data", node.data)["problems"] == []
