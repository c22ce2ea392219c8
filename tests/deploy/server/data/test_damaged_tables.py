"""Damaged tables are repaired while a sound copy exists, and nothing is deleted when none does.

Method: real nodes start on copies of prepared data directories, whose files have been damaged. The content of each row
is a function of its key. The enumeration crosses each kind of RocksDB file with each kind of damage.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import shutil
import urllib.request
from collections.abc import Callable
from itertools import product
from pathlib import Path

import psycopg
import pytest

from deploy.server.config import Config
from deploy.server.data import view_rebuild
from deploy.server.data.view_consumer import mark_damaged
from deploy.server.node.exit_status import EXIT_FAILURE, EXIT_JOURNAL, EXIT_VIEW
from deploy.server.node.server import Node
from journal.errors import BorealError
from storage.base_snapshot import copy_durably
from tests.deploy.server.data.damage import (
    ROWS,
    boreal,
    copy_of,
    expected,
    fingerprint,
    flip,
    largest,
    load,
    refusal,
    rows_of,
    truncate,
    write_directories,
    zero,
)
from tests.server import ScaleOut, Server, start_together

pytestmark = [pytest.mark.long, pytest.mark.xdist_group("damaged tables"), pytest.mark.timeout(600)]
slow, release = pytest.mark.slow, pytest.mark.release
SALVAGE = "boreal data salvage"
FULL = "frontend,journal,storage"


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    write_directories(root := tmp_path_factory.mktemp("written"))
    return root


def scrub(node: Server, status: int = 0) -> list[str]:
    problems: list[str] = boreal("data", "scrub", "tables", "--data", node.data, status=status)["problems"]
    return problems


def salvage(node: Server) -> tuple[Server, dict[str, list[str]]]:
    """Return a stopped node on the salvaged data directory, and the command's output."""
    before, saved = fingerprint(node.data), Server(node.directory / "saved")
    report = boreal("data", "salvage", saved.data, "--from", node.data)
    assert fingerprint(node.data) == before
    return saved, report


def assert_works(node: Server, count: int = ROWS) -> None:
    with node:
        assert rows_of(node) == expected(count)
        load(node, count, count + 1)
    assert node.verify()["ok"]


def damage_both_logs(node: Server) -> None:
    """Damage an event, and the Raft entry from which it could be repaired."""
    for log in ("events", "raft"):
        flip(min(node.data.glob(f"journal/{log}/{log}-*.log")))


# ── The journal contradicts the tables ──


@pytest.mark.parametrize("state", ["missing", pytest.param("empty", marks=slow)])
def test_a_node_without_its_journal_refuses_to_start_until_that_is_back(
    written: Path, tmp_path: Path, state: str
) -> None:
    node = copy_of(written, "whole", tmp_path)
    journal = (node.data / "journal").rename(tmp_path / "journal")
    if state == "empty":
        (node.data / "journal").mkdir()
    before = fingerprint(node.data / "view")
    for _ in range(2):
        status, output = refusal(node)
        assert (status, SALVAGE in output) == (EXIT_JOURNAL, True), output
    assert (fingerprint(node.data / "view"), list(node.data.glob("journal/*"))) == (before, [])

    saved, report = salvage(node)
    assert "There are none if the node last stopped cleanly" in "".join(report["losses"])
    assert_works(saved)
    journal.rename(node.data / "journal")
    assert_works(node)


@pytest.mark.parametrize(
    ("name", "journal", "is_marked"),
    [
        ("whole", "whole-old", False),
        pytest.param("whole", "whole-old", True, marks=slow),
        pytest.param("based", "based-old", False, marks=release),
        pytest.param("whole", "based", False, marks=slow),
    ],
)
def test_an_older_or_foreign_journal_is_refused(
    written: Path, tmp_path: Path, name: str, journal: str, is_marked: bool
) -> None:
    node = copy_of(written, name, tmp_path)
    shutil.rmtree(node.data / "journal")
    shutil.copytree(written / journal / "data/journal", node.data / "journal")
    if is_marked:
        mark_damaged(node.data)
    for _ in range(2):
        status, output = refusal(node)
        assert (status, SALVAGE in output) == (EXIT_JOURNAL, True), output
    assert_works(salvage(node)[0])


@slow
def test_an_older_journal_does_not_replace_tables_that_cannot_be_opened(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "whole", tmp_path)
    shutil.rmtree(node.data / "journal")
    shutil.copytree(written / "whole-old/data/journal", node.data / "journal")
    truncate(largest(node.data / "view"))
    tables = fingerprint(node.data / "view", "*.sst")
    assert refusal(node)[0] == EXIT_JOURNAL
    assert fingerprint(node.data / "view", "*.sst") == tables


@slow
def test_a_base_snapshot_ahead_of_the_journal_is_kept(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "whole-old", tmp_path)
    shutil.rmtree(node.data / "view")
    shutil.copytree(written / "whole/data/view", node.data / "base")
    assert refusal(node)[0] == EXIT_JOURNAL
    assert_works(salvage(node)[0])


@release
def test_members_whose_journals_are_all_old_keep_their_tables(tmp_path: Path) -> None:
    with ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=FULL) as cluster:
        load(cluster.members[0], 0, 200)
        cluster.stop()
        for node in cluster.members:
            shutil.copytree(node.data / "journal", node.directory / "old")
        cluster.start()
        load(cluster.members[0], 200, ROWS)
        assert [len(rows_of(node)) for node in cluster.members] == [ROWS] * 3
        cluster.stop()
        for node in cluster.members:
            shutil.rmtree(node.data / "journal")
        assert refusal(cluster.members[0])[0] == EXIT_JOURNAL
        for node in cluster.members:
            (node.directory / "old").rename(node.data / "journal")
            node.launch()
        first = next(node for node in cluster.members if node.process and node.process.wait() == EXIT_JOURNAL)
    assert_works(salvage(first)[0])


# ── Only proven corruption causes a rebuild ──


def test_a_held_lock_is_not_damage(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "whole", tmp_path)
    before = fingerprint(node.data / "view", "*.sst")
    with (node.data / "view/LOCK").open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        status, output = refusal(node)
    assert (status, "Nothing has been deleted" in output) == (EXIT_FAILURE, True), output
    assert fingerprint(node.data / "view", "*.sst") == before


@slow
@pytest.mark.parametrize("is_damaged", [False, True])
def test_the_files_are_checked_after_a_read_error(written: Path, tmp_path: Path, is_damaged: bool) -> None:
    node = copy_of(written, "whole", tmp_path)
    mark_damaged(node.data, may_be_transient=True)
    if is_damaged:
        flip(largest(node.data / "view"))
    assert_works(node)
    assert ("rebuilding the storage view" in node.log.read_text()) == is_damaged
    assert not any(node.data.glob("view.*"))


# ── Each kind of file against each kind of damage ──


def unreadable(path: Path) -> None:
    """Make every read of a file fail with EIO."""
    path.unlink()
    path.symlink_to("/proc/self/mem")


DAMAGE: dict[str, Callable[[Path], None] | None] = {
    "flipped": flip,
    "truncated": truncate,
    "zeroed": zero,
    "missing": Path.unlink,
    "unreadable": unreadable,
    "outdated": None,
}
QUICK = [("based", "view", "*.sst", "flipped"), ("based", "base", "*.sst", "flipped")]
SLOW = [("based", "base", "CURRENT", "missing"), ("based", "view", "MANIFEST-*", "outdated")]
CASES = [
    (name, folder, pattern, kind)
    for (name, folder), pattern, kind in product(
        [("whole", "view"), ("based", "view"), ("based", "base")],
        ["*.sst", "MANIFEST-*", "CURRENT", "OPTIONS-*"],
        DAMAGE,
    )
]


def marks_of(case: tuple[str, ...]) -> list[pytest.MarkDecorator]:
    if case in QUICK:
        return []
    return [slow if case in SLOW else release]


@pytest.mark.parametrize(
    ("name", "folder", "pattern", "kind"), [pytest.param(*case, marks=marks_of(case)) for case in CASES]
)
def test_damage_needs_no_operator(
    written: Path, tmp_path: Path, name: str, folder: str, pattern: str, kind: str
) -> None:
    node = copy_of(written, name, tmp_path)
    path = largest(node.data / folder, pattern)
    if (damage := DAMAGE[kind]) is not None:
        damage(path)
    elif pattern == "*.sst":  # they never change, so the wrong content is that of another file
        shutil.copyfile(min((written / "whole/data/view").glob(pattern), key=lambda each: each.stat().st_size), path)
    else:
        shutil.copyfile(largest(written / "whole-old/data/view", pattern), path)
    with node:
        assert scrub(node) == []
        assert rows_of(node) == expected()
    assert not any(node.data.glob("view.*"))
    if folder == "base":
        shutil.rmtree(node.data / "view")
        assert_works(node)


@slow
def test_a_statement_that_meets_damage_stops_the_node_and_the_next_start_rebuilds(
    written: Path, tmp_path: Path
) -> None:
    node = copy_of(written, "based", tmp_path)
    flip(largest(node.data / "view"))
    node.start()
    with pytest.raises(psycopg.Error):
        rows_of(node)
    assert node.process is not None
    assert node.process.wait() == EXIT_VIEW
    assert_works(node)


@slow
@pytest.mark.parametrize("step", ["building", "built", "deleting", "deleted"])
def test_a_rebuild_survives_a_crash(written: Path, tmp_path: Path, step: str) -> None:
    node = copy_of(written, "based", tmp_path)
    view = node.data / "view"
    mark_damaged(node.data)
    shutil.copytree(view, node.data / ("view.new" if step == "building" else "view.rebuilt"))
    flip(largest(view))
    if step == "building":
        largest(node.data / "view.new").unlink()
    elif step == "deleting":
        (view / "CURRENT").unlink()
    elif step == "deleted":
        shutil.rmtree(view)
    assert_works(node)
    assert not any(node.data.glob("view.*"))


@slow
def test_a_crash_between_two_base_snapshots_loses_neither(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "based", tmp_path)
    (node.data / "base").rename(node.data / "base.replaced")
    (node.data / "view").rename(node.data / "base.new")
    assert_works(node)


@slow
@pytest.mark.parametrize("is_base_sound", [True, False])
def test_a_disk_that_cannot_hold_both_views(
    written: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_base_sound: bool
) -> None:
    def copy_if_there_is_room(source: Path, target: Path) -> None:
        if (node.data / "view").exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        copy_durably(source, target)

    async def start_and_stop() -> None:
        await (running := Node(Config.of(data_directory=str(node.data), pg_port=0, http_port=0))).start()
        await running.stop()

    monkeypatch.setattr(view_rebuild, "copy_durably", copy_if_there_is_room)
    node = copy_of(written, "based", tmp_path)
    mark_damaged(node.data)
    if is_base_sound:
        asyncio.run(start_and_stop())
        assert_works(node)
    else:
        flip(largest(node.data / "base"))
        with pytest.raises(BorealError, match="free some space"):
            asyncio.run(start_and_stop())
        assert_works(salvage(node)[0])


# ── No sound copy ──


def test_a_view_that_cannot_be_rebuilt_is_kept_and_salvaged(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "whole", tmp_path)
    damage_both_logs(node)
    flip(damaged := largest(node.data / "view"))
    mark_damaged(node.data)
    content = damaged.read_bytes()
    status, output = refusal(node)
    assert (status, SALVAGE in output, damaged.read_bytes() == content) == (EXIT_JOURNAL, True, True), output

    saved, report = salvage(node)
    assert [each for each in report["losses"] if "public.other" in each] == []
    with saved:
        assert rows_of(saved, "other") == [(0, "sound")]
        found = rows_of(saved)
        with saved.connect() as connection:
            assert connection.execute("SELECT count(*) FROM t").fetchall() == [(len(found),)]
            for line in report["repairs"]:
                connection.execute(line.partition("run: ")[2].encode())
    assert set(found) <= set(expected())
    assert len(found) > ROWS - 100  # a block of 8 kB has about 40 rows
    assert any("public.t in database postgres" in each for each in report["losses"])
    assert saved.verify()["ok"]


@slow
def test_salvage_fills_gaps_from_the_base_snapshot(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "based", tmp_path)
    shutil.rmtree(node.data / "journal")
    flip(largest(node.data / "view"))
    saved, report = salvage(node)
    assert any("are as of position" in each for each in report["losses"])
    assert_works(saved)


@slow
@pytest.mark.parametrize("lost", ["view", "view/CURRENT", "base", "journal/raft"])
def test_salvage_uses_whatever_is_left(written: Path, tmp_path: Path, lost: str) -> None:
    node = copy_of(written, "based", tmp_path)
    (node.data / lost).rename(tmp_path / "lost")
    saved, report = salvage(node)
    assert bool(report["losses"]) == (lost in ("journal/raft", "view/CURRENT"))
    assert_works(saved)


@slow
def test_salvage_has_the_commits_of_a_killed_node(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "based", tmp_path)
    node.start()
    load(node, ROWS, ROWS + 500)
    assert "in use" in boreal("data", "salvage", tmp_path / "new", "--from", node.data, status=1)["error"]
    node.kill()
    shutil.rmtree(node.data / "base")
    saved, report = salvage(node)
    assert report["losses"] == []
    assert_works(saved, ROWS + 500)


@slow
def test_the_scrub_reports_what_it_cannot_repair_and_the_node_goes_on(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "based", tmp_path)
    for folder in ("view", "base"):
        flip(largest(node.data / folder))
    with node:
        problems = scrub(node, status=1)
        assert len(problems) == 2
        assert rows_of(node, "other") == [(0, "sound")]
        with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as metrics:
            assert b'boreal_scrub_problems{place="tables"} 2' in metrics.read()
    with node:
        assert set(problems) <= set(boreal("status", "--data", node.data)["problems"])


# ── Other copies ──


@release
def test_the_archive_replaces_a_damaged_view_and_base_snapshot(written: Path, tmp_path: Path) -> None:
    node = copy_of(written, "based", tmp_path, archive=str(tmp_path / "archive"))
    with node:
        load(node, ROWS, ROWS + 1)
        while not any((tmp_path / "archive").rglob("base*/*")):
            boreal("status", "--data", node.data)
    flip(largest(node.data / "view"))
    shutil.rmtree(node.data / "base", ignore_errors=True)
    (node.data / "base.archived").unlink(missing_ok=True)
    mark_damaged(node.data)
    with node:
        assert rows_of(node) == expected(ROWS + 1)


@release
@pytest.mark.parametrize("is_running", [False, True])
def test_a_peer_replaces_a_damaged_view_and_base_snapshot(tmp_path: Path, is_running: bool) -> None:
    short = {"conflict_window_seconds": "1", "journal_bytes_max": "1", "journal_segment_bytes": "65536"}
    with ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=FULL, **short) as cluster:
        writer, victim, count = cluster.members[0], cluster.members[2], ROWS
        load(writer, 0, count)
        while boreal("status", "--data", victim.data)["journal_begins"] < 10:
            load(writer, count, count := count + 1)
        victim.stop()
        for folder in ("view", "base"):
            flip(largest(victim.data / folder))
        if not is_running:
            mark_damaged(victim.data)
        start_together([victim])
        assert scrub(victim) == []
        assert rows_of(victim) == expected(count)
        assert "rebuilding the storage view from member" in victim.log.read_text()


@pytest.mark.parametrize("replicas", [pytest.param("2", marks=slow), pytest.param("1", marks=release)])
def test_a_storage_node_replaces_a_damaged_range(tmp_path: Path, replicas: str) -> None:
    with ScaleOut(tmp_path, storage_nodes=replicas, range_replicas=replicas) as cluster:
        gateway, victim = cluster.gateways[0], cluster.storage_nodes[0]
        load(gateway, 0, ROWS)
        while boreal("status", "--data", victim.data).get("replica_bytes", 0) < 100_000:
            victim.stop()  # this flushes its ranges
            victim.start()
        flip(damaged := largest(victim.data / "ranges", "*/*.sst"))
        assert scrub(victim) == []
        assert (damaged.name in victim.log.read_text(), damaged.exists()) == (True, False)
        for other in cluster.storage_nodes[1:]:
            other.stop()
        assert rows_of(gateway) == expected()
