"""No path through a backup gets around wrong timestamps, and no wrong clock decides what a backup keeps.

Method: a real node's backup. Periods with wrong timestamps are put into the node's file, and objects are written with a
shifted clock. tests/cluster/test_wrong_clocks.py shows that real steps lead to such periods.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.control.service.clone_process import create_clone
from deploy.control.service.clusters import CloneOrder
from deploy.server.admin.api import fetch_position
from deploy.server.backup import archiver
from deploy.server.backup.archiver import Archiver
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.listing import TIMES, Segment, segment_stem
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prune import expire_erased, predates_erasure, read_backup
from deploy.server.backup.target import Unreachable
from deploy.server.config import Config
from deploy.server.data.wrong_times import FILE_NAME
from deploy.tools.cli.backup import expire_backup
from journal.durable_files import replace_file
from tests.deploy.control.fleet.fleets import until
from tests.deploy.server.backup.test_archive import commit, files_of, stored_files
from tests.deploy.server.backup.test_backup import opened, restored
from tests.server import Server

pytestmark = pytest.mark.xdist_group("archive_wrong_times")

DAY_US = 86_400_000_000


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A node with a backup that has two base snapshots."""
    with Server(tmp_path_factory.mktemp("wrong_times")) as started:
        commit(started, "CREATE TABLE t (n integer)")
        writer = BackupWriter(opened(started.directory / "backup"), started.data)
        for _ in range(2):
            writer.advance_to(commit(started))
            writer.take_base()
        writer.advance_to(commit(started))
        yield started


@pytest.fixture
def path(server: Server, tmp_path: Path) -> Iterator[Path]:
    yield shutil.copytree(server.directory / "backup", tmp_path / "backup")
    (server.data / FILE_NAME).unlink(missing_ok=True)


def doubt(server: Server, first_us: int, last_us: int) -> None:
    replace_file(server.data / FILE_NAME, json.dumps([[first_us, last_us]]).encode())


def shift(monkeypatch: pytest.MonkeyPatch, days: int) -> None:
    true_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: true_ns() + days * DAY_US * 1000)


@pytest.mark.parametrize("after_us", [0, 1])
def test_a_restore_refuses_a_wrong_time_and_suggests_no_position(
    server: Server, path: Path, tmp_path: Path, after_us: int
) -> None:
    at_us = read_backup(opened(path)).bases[-1].commit_ts + after_us
    doubt(server, at_us - 10, at_us + 10)
    BackupWriter(opened(path), server.data).advance()
    with pytest.raises(Unreachable, match=r"--at POSITION`$"):
        restored(path, tmp_path / "data", RestorePoint(commit_ts=at_us))


@pytest.mark.parametrize("from_archive", [False, True])
def test_a_copy_refuses_a_wrong_time_after_the_last_timestamp(
    server: Server, path: Path, tmp_path: Path, from_archive: bool
) -> None:
    """The clock has been behind, so the last commit may have come after that time."""
    (writer := BackupWriter(opened(path), server.data)).advance_to_now()
    assert writer.newest is not None
    doubt(server, last_us := writer.newest.commit_ts, last_us + DAY_US)
    writer.advance()
    folders = str(tmp_path / "scratch"), str(tmp_path / "copy")
    order = CloneOrder(str(server.data), last_us + 1, *folders, 1 << 20, backup=str(path) if from_archive else "")
    with pytest.raises(Unreachable, match="cannot tell"):
        create_clone(order)


def test_an_archive_gets_and_regains_a_period_without_a_commit(
    server: Server, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiver, "UPLOAD_SECONDS", 0.01)
    position, target = fetch_position(server.data), opened(path)
    config = Config.of(data_directory=str(server.data), archive=str(path))
    (member := Archiver(config, lambda: position, lambda: True)).start()
    try:
        until(lambda: member.state.position == position)
        doubt(server, 1, 2)
        until(lambda: target.items(TIMES))
        shutil.rmtree(path / TIMES)
        monkeypatch.setattr(archiver, "IDLE_SECONDS", 0.0)
        monkeypatch.setattr(archiver, "RELIST_SECONDS", 0.0)
        until(lambda: target.items(TIMES))
    finally:
        asyncio.run(member.close())


@pytest.mark.parametrize(("lasted_us", "bases_count"), [(60_000_000, 2), (DAY_US, 1)])
def test_the_command_expires_nothing_by_commits_just_after_a_jump(
    path: Path, monkeypatch: pytest.MonkeyPatch, lasted_us: int, bases_count: int
) -> None:
    """The host has booted with a wrong clock, which both its node and the command use."""
    target = opened(path)
    last = read_backup(target).segments[-1]
    for position, commit_ts in enumerate([40 * DAY_US, 40 * DAY_US + lasted_us], last.last + 1):
        target.put_checked(segment_stem(Segment(position, position, last.commit_ts + commit_ts, "", "")), "", [])
    shift(monkeypatch, 42)
    assert CliRunner().invoke(expire_backup, [str(path), "--keep", "35"]).exit_code == 0
    assert len(read_backup(target).bases) == bases_count


@pytest.mark.parametrize(("writer_days", "eraser_days"), [(40, 0), (0, -40)])
def test_erasure_reaches_a_base_snapshot_whatever_the_clocks_say(
    server: Server, tmp_path: Path, writer_days: int, eraser_days: int
) -> None:
    (writer := BackupWriter(target := opened(tmp_path), server.data)).advance_to(commit(server))
    with pytest.MonkeyPatch.context() as monkeypatch:
        shift(monkeypatch, writer_days)
        writer.take_base()
    writer.base_after_ns = time.time_ns()
    assert writer.base_is_due
    assert predates_erasure(target, 0, time.time_ns() // 1000)

    commit(server)
    with pytest.MonkeyPatch.context() as monkeypatch:
        shift(monkeypatch, eraser_days)
        new = expire_erased(target, server.data)
    assert [base.folder for base in read_backup(target).bases] == [new.folder]
    assert stored_files(target) == files_of(target, new)
