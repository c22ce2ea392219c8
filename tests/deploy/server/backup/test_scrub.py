"""Damage in a backup is found, repaired from what the node has, and avoided by restores.

Method: bits are flipped in the objects of real nodes' backups, and objects are deleted. The expected hashes are those
of a restore from before the damage.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy.server.admin.api import fetch_position
from deploy.server.backup import prune, scrub
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget, make_key, read_identities
from deploy.server.backup.listing import MARK, Listing
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prune import expire, read_backup, spans, verify
from deploy.server.backup.rebuild import rebuild_view
from deploy.server.backup.status_file import read_record
from deploy.server.backup.target import BackupError, DirectoryTarget
from deploy.server.backup.threads import finish
from deploy.server.config import Config
from deploy.server.node.archive_reader import ArchiveReader
from deploy.tools.cli.backup import list_backup, scrub_backup
from storage.encoding.bounds import ALL_KEYS
from tests.deploy.control.fleet.fleets import until
from tests.deploy.server.backup.test_archive import commit, files_of
from tests.deploy.server.backup.test_backup import _flip, opened, restored, run_boreal, silent
from tests.deploy.server.backup.test_stuck_archive import copy_random
from tests.server import ScaleOut, Server

pytestmark = pytest.mark.xdist_group("archive_scrub")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A node with a backup of five segments, and base snapshots after the second and the fourth."""
    with Server(tmp_path_factory.mktemp("scrub")) as started:
        commit(started, "CREATE TABLE t (n integer)")
        writer = BackupWriter(opened(started.directory / "backup"), started.data)
        for number in range(5):
            writer.advance_to(commit(started))
            if number in (1, 3):
                writer.take_base()
        yield started


@pytest.fixture
def path(server: Server, tmp_path: Path) -> Path:
    return shutil.copytree(server.directory / "backup", tmp_path / "backup")


def newer_file(path: Path, listing: Listing) -> str:
    older, newer = [files_of(opened(path), base) for base in listing.bases]
    return max(newer - older, key=lambda name: (path / name).stat().st_size)


def make_unreadable(file: Path) -> None:
    """Make a read fail with EIO."""
    file.unlink()
    file.symlink_to("/proc/self/mem")


@pytest.mark.parametrize("damage", [_flip, Path.unlink, make_unreadable])
@pytest.mark.parametrize("case", ["newer base", "both bases", "old segment", "between the bases"])
def test_a_restore_finds_another_path(
    path: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture, case: str, damage: Callable[[Path], None]
) -> None:
    listing = read_backup(opened(path))
    names, first = {
        "newer base": ([newer_file(path, listing)], 1),
        "both bases": ([base.manifest for base in listing.bases], 1),
        "old segment": ([listing.segments[1].name], listing.segments[2].first),
        "between the bases": ([listing.segments[2].name], listing.segments[3].first),
    }[case]
    for name in names:
        damage(path / name)
    found, end = restored(path, tmp_path / "data"), listing.segments[-1]
    assert (found.first, found.position, found.hash[:16]) == (first, end.last, end.after)
    assert ("was not restored" in caplog.text) == (first > 1)
    assert rebuild_view(opened(path), ALL_KEYS, tmp_path / "view").position == end.last


def test_a_failed_restore_names_the_object_and_the_latest_position(path: Path, tmp_path: Path) -> None:
    last = read_backup(opened(path)).segments[-1]
    _flip(path / last.name)
    for attempt in (
        lambda: restored(path, tmp_path / "data"),
        lambda: rebuild_view(opened(path), ALL_KEYS, tmp_path / "view"),
    ):
        with pytest.raises(BackupError, match=f"{re.escape(last.name)}.*--at {last.first - 1}"):
            attempt()
    assert restored(path, tmp_path / "data", RestorePoint(last.first - 1)).position == last.first - 1


@pytest.mark.long
def test_a_base_snapshot_restores_without_any_segment(path: Path, tmp_path: Path) -> None:
    listing = read_backup(opened(path))
    (path / listing.segments[-1].name).unlink()
    for segment in listing.segments[:-1]:
        _flip(path / segment.name)
    assert restored(path, tmp_path / "node" / "data").position == listing.bases[-1].position
    with Server(tmp_path / "node") as started, started.connect() as connection:
        connection.execute("INSERT INTO t VALUES (1)")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (5,)


@pytest.mark.long
def test_the_events_before_the_damage_in_a_segment_are_restored(tmp_path: Path) -> None:
    key = make_key(tmp_path / "key")
    target = EncryptingTarget(DirectoryTarget(tmp_path / "backup"), [key], read_identities(tmp_path / "key"))
    with Server(tmp_path / "node") as started:
        for _ in range(8):
            copy_random(started, 200_000)
        BackupWriter(target, started.data).advance_to_now()
    _flip(tmp_path / "backup" / read_backup(target).segments[0].name)
    with pytest.raises(BackupError, match="cannot decrypt") as failed:
        restored(target, tmp_path / "data")
    [position] = map(int, re.findall(r"--at (\d+)", str(failed.value)))
    assert restored(target, tmp_path / "data", RestorePoint(position)).position == position > 2


def test_an_event_is_fetched_from_before_a_gap(path: Path, tmp_path: Path) -> None:
    segments = read_backup(opened(path)).segments
    (path / segments[2].name).unlink()
    reader = ArchiveReader(Config.of(data_directory=str(tmp_path), archive=str(path)))
    assert reader._copy("position", segments[1].last, 0)
    assert reader._copy("position", segments[2].last, 0) is None


def test_expiry_keeps_the_older_base_snapshot_if_the_newer_is_damaged(path: Path) -> None:
    listing = read_backup(opened(path))
    _flip(path / newer_file(path, listing))
    assert expire(opened(path), 1 << 62)[0] == []
    assert read_backup(opened(path)).bases == listing.bases


@pytest.mark.parametrize("number", [0, 1])
def test_expiry_deletes_nothing_because_a_manifest_cannot_be_read(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(prune, "GRACE_SECONDS", 0)
    before, manifest = opened(path).items(""), path / read_backup(opened(path)).bases[number].manifest
    content = manifest.read_bytes()
    make_unreadable(manifest)
    with suppress(BackupError):
        expire(opened(path), 0)
    assert manifest.is_symlink()
    manifest.unlink()
    manifest.write_bytes(content)
    assert opened(path).items("") == before


def test_an_unreadable_manifest_still_expires(path: Path) -> None:
    older, newer = read_backup(opened(path)).bases
    make_unreadable(path / older.manifest)
    expire(opened(path), 1 << 62)
    assert read_backup(opened(path)).bases == [newer]


def test_a_restore_names_a_base_snapshot_after_the_last_event(
    path: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    listing = read_backup(opened(path))
    opened(path).remove([each.name for each in listing.segments[-2:]])
    position = listing.bases[-1].position
    assert restored(path, tmp_path / "data").position < position
    assert f"--at {position}" in caplog.text
    assert restored(path, tmp_path / "later", RestorePoint(position)).position == position


@pytest.mark.long
@pytest.mark.parametrize("case", ["first segment", "last segment", "file", "lost file", "manifest", "marker"])
def test_the_next_backup_repairs_what_a_scrub_has_found(server: Server, path: Path, case: str) -> None:
    def listed() -> str:
        return CliRunner().invoke(list_backup, [str(path)]).output

    listing = read_backup(opened(path))
    assert "restorable" not in listed()
    assert CliRunner().invoke(scrub_backup, [str(path)]).exit_code == 0
    assert "restorable from the first transaction" in listed()
    assert "last read in full" in listed()
    name = {
        "first segment": listing.segments[0].name,
        "last segment": listing.segments[-1].name,
        "manifest": listing.bases[-1].manifest,
        "marker": MARK,
    }.get(case) or newer_file(path, listing)
    (Path.unlink if case == "lost file" else _flip)(path / name)
    finish(scrub.read_all(opened(path)))
    assert ("warning" in listed()) == (case != "marker")
    assert ("the first transaction" in listed()) == (case != "first segment")

    (writer := BackupWriter(opened(path), server.data)).advance_to_now()
    writer.take_due_base()
    assert scrub.conclude(opened(path)) == []
    assert [span[:2] for span in spans(verify(opened(path), silent))] == [(1, fetch_position(server.data))]
    json.loads((path / MARK).read_text())


@pytest.mark.slow
def test_the_command_reads_its_backup_in_full_when_that_is_due(server: Server, path: Path) -> None:
    _flip(path / read_backup(opened(path)).segments[0].name)
    assert run_boreal("data", "backup", path, "--data", server.data).returncode == 0
    assert spans(verify(opened(path), silent))[0].first == 1
    assert (record := read_record(server.data))
    assert record.read_at


@pytest.mark.slow
def test_a_node_repairs_its_archive_and_removes_no_event_that_is_damaged_there(tmp_path: Path) -> None:
    """The journal keeps hardly anything, so the first damage is found just before the events would be removed."""
    target = opened(path := tmp_path / "archive")

    def status() -> dict[str, object]:
        found: dict[str, object] = json.loads(run_boreal("status", "--data", node.data, "--json").stdout)
        return found

    with Server(tmp_path / "node", archive=str(path), journal_segment_bytes=str(1 << 20)) as node:
        commit(node, "CREATE TABLE t (n integer)")
        for _ in range(4):
            position = copy_random(node, 900_000)
        until(lambda: read_backup(target).segments[-1].last >= position if target.items("events") else False)
        node.stop()
        _flip(path / (damaged := read_backup(target).segments[0].name))
        scrubbed = [{"place": "archive", "read_at": (path / damaged).stat().st_mtime}]
        (node.data / "scrub.json").write_text(json.dumps(scrubbed))  # so that no scrub is due
        node.settings |= {"journal_bytes_max": "1", "conflict_window_seconds": "1"}
        node.start()
        until(lambda: commit(node) and not (node.data / "journal" / "events" / "events-0000000001.log").exists())
        until(lambda: not (path / damaged).exists())
        assert spans(verify(target, silent))[0].first == 1

        # Now only a new base snapshot can make the archive restorable again.
        _flip(path / (damaged := read_backup(target).segments[0].name))
        assert damaged in run_boreal("data", "scrub", "--data", node.data).stdout
        assert damaged in str(status()["problems"])
        assert "the first transaction" not in CliRunner().invoke(list_backup, [str(path)]).output
        assert read_backup(target).bases
    assert restored(path, tmp_path / "data").position >= position


@pytest.mark.release
def test_any_member_repairs_the_archive(tmp_path: Path) -> None:
    target = opened(path := tmp_path / "archive")
    roles = "journal,storage,frontend"
    with ScaleOut(tmp_path, members=3, storage_nodes=0, gateways=0, member_roles=roles, archive=str(path)) as cluster:
        commit(cluster.members[0], "CREATE TABLE t (n integer)")

        def damage_and_scrub(member: Server) -> None:
            position = commit(member)
            until(lambda: target.items("events") and read_backup(target).segments[-1].last >= position)
            _flip(path / scrub.read_sound(target)[0].segments[0].name)
            # A follower repairs nothing until it has opened the archive, which it tries every ten seconds.
            until(lambda: run_boreal("data", "scrub", "archive", "--data", member.data).returncode == 0)
            assert spans(scrub.read_sound(target)[0])[0].first == 1

        for member in cluster.members:
            damage_and_scrub(member)
    assert restored(path, tmp_path / "data").first == 1


@pytest.mark.release
def test_a_continuous_backup_scrubs_its_target(server: Server, path: Path) -> None:
    _flip(path / (damaged := read_backup(opened(path)).segments[0].name))
    words = [
        sys.executable,
        "-m",
        "deploy.cli",
        "data",
        "backup",
        path,
        "--data",
        server.data,
        "--follow",
        "--every",
        "0.2",
    ]
    with subprocess.Popen(words) as follow:
        try:
            until(lambda: not (path / damaged).exists())
        finally:
            follow.terminate()
    assert spans(verify(opened(path), silent))[0].first == 1
