"""No transaction, link, bucket policy or temporary directory stops the archive.

Method: real nodes write to S3 servers behind a link that is slow and stalls, or whose policy forbids deleting and
overwriting. The result is restored. The quick tests shrink the sizes of objects and the time limits.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from deploy.server.admin.api import fetch_position
from deploy.server.backup import archiver, create, manifests, segments
from deploy.server.backup import target as targets
from deploy.server.backup.archiver import Archiver
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget, make_key, read_identities
from deploy.server.backup.listing import EVENTS
from deploy.server.backup.prune import expire, read_backup, verify
from deploy.server.backup.replay import backup_events
from deploy.server.backup.target import BackupError, DirectoryTarget, open_target
from deploy.server.config import Config
from deploy.server.node.archive_reader import ArchiveReader
from loadtest.target import foreign_environment
from tests.bucket import bucket
from tests.deploy.control.fleet.fleets import until
from tests.deploy.server.backup.test_archive import commit
from tests.deploy.server.backup.test_backup import Ended, Ending, _flip, opened, restored, silent
from tests.server import Server
from tests.slow_bucket import SlowLink, SmallBucket

pytestmark = pytest.mark.xdist_group("stuck_archive")

ADDRESS = "s3://backups/a"
OBJECT_BYTES = 256 << 10


def copy_random(server: Server, byte_count: int) -> int:
    """Commit this many random bytes in one transaction, and return its position."""
    with server.connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS noise (content bytea)")
        with connection.cursor().copy("COPY noise FROM STDIN (FORMAT BINARY)") as copy:
            for _ in range(byte_count // 20_000):
                copy.write_row([os.urandom(20_000)])
    return fetch_position(server.data)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("stuck")) as started:
        commit(started, "CREATE TABLE t (n integer)")
        copy_random(started, 3_000_000)
        commit(started)
        yield started


@pytest.fixture
def small_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in ((segments, "BYTES_MAX"), (create, "BYTES_MAX"), (manifests, "OBJECT_BYTES_MAX")):
        monkeypatch.setattr(module, name, OBJECT_BYTES, raising=False)
    for module in (segments, manifests):
        monkeypatch.setattr(module, "CHUNK_OBJECT_BYTES", OBJECT_BYTES, raising=False)


def use(variables: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> EncryptingTarget:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    return EncryptingTarget(open_target(ADDRESS))


@pytest.mark.long
@pytest.mark.usefixtures("small_objects")
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_large_events_and_files_become_chunks_that_survive_interruptions(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_encrypted: bool
) -> None:
    """Each writer dies after two objects, so the backup ends only if the next one keeps the earlier chunks."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    path, recipients = tmp_path / "archive", [make_key(tmp_path / "key")] if is_encrypted else []
    for _ in range(20):
        with suppress(Ended):
            BackupWriter(EncryptingTarget(Ending(path, 2), recipients), server.data).advance_to_now()
    target = EncryptingTarget(DirectoryTarget(path), (), read_identities(tmp_path / "key" if is_encrypted else None))
    assert restored(target, tmp_path / "replayed").position == (position := fetch_position(server.data))

    base = BackupWriter(target, server.data).take_base()
    assert max(item.byte_count for item in target.items("")) < 1.01 * OBJECT_BYTES < base.byte_count / 8
    assert restored(target, tmp_path / "recent", is_recent=True).position == position
    verify(target, silent)


@pytest.mark.long
@pytest.mark.usefixtures("small_objects")
@pytest.mark.parametrize("has_other_copy", [False, True])
def test_readers_go_on_in_another_segment_within_a_large_event(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_other_copy: bool
) -> None:
    """The other copy is one object, as release 0.2.0 writes it."""
    BackupWriter(target := opened(path := tmp_path / "archive"), server.data).advance_to_now()
    [large] = [each for each in read_backup(target).segments if each.chunks]
    events = list(backup_events(target, 0, large.last, tmp_path))
    _flip(path / (damaged := large.chunks[-2]))
    reader = ArchiveReader(Config.of(data_directory=str(tmp_path), archive=str(path)))
    if not has_other_copy:
        for attempt in (lambda: restored(path, tmp_path / "data"), lambda: reader._copy("position", large.last, 0)):
            with pytest.raises(BackupError, match=re.escape(damaged)):
                attempt()
        return
    monkeypatch.setattr(segments, "BYTES_MAX", 1 << 30)
    writer = BackupWriter(target, server.data)
    writer._put_through(writer._reader.boundary_before(large.first), large.last)
    assert list(backup_events(target, 0, large.last, tmp_path)) == events
    assert restored(path, tmp_path / "data").first == 1
    assert (log := asyncio.run(reader.fetch_events("position", large.last)))
    assert sum(len(each.writes) for each in log.read(large.last)) >= 150


@pytest.mark.long
def test_only_a_stall_ends_a_transfer(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The transaction needs several times the time limit in each direction, and some connections hang for good."""
    for name, value in {"STALL_SECONDS": 0.25, "RETRY_SECONDS": 0, "FIRST_BYTES_PER_SECOND": 1e9}.items():
        monkeypatch.setattr(targets, name, value)
    link = SlowLink(4e6, 5_000_000, 1000)
    with SmallBucket().serving() as direct, link.before(direct) as variables:
        target = use(variables, monkeypatch)

        def succeeds() -> bool:
            with suppress(BackupError):  # on a busy machine, any request may look stalled
                BackupWriter(target, server.data).advance_to_now()
                return restored(target, tmp_path / "data").position == fetch_position(server.data)
            return False

        until(succeeds)
    assert link.stall_count


@pytest.mark.long
def test_a_bucket_that_forbids_deleting_and_overwriting(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiver, "UPLOAD_SECONDS", 0.01)
    (locked := SmallBucket()).is_locked = True
    with locked.serving() as variables:
        target, position = use(variables, monkeypatch), fetch_position(server.data)
        config = Config.of(data_directory=str(server.data), archive=ADDRESS, archive_keep_days=0)
        (member := Archiver(config, lambda: position, lambda: True)).start()
        try:
            for _ in range(30):
                position = commit(server)
                deadline = time.monotonic() + 60
                while member.state.position < position:
                    assert time.monotonic() < deadline, member.state
                    time.sleep(0.01)
            until(lambda: "could not delete" in member.state.warning)
            assert not member.state.error
            assert max(locked.counts["put"] - 40, locked.counts["refused"] - 10) <= 0

            # The damaged object stays, so its replacement needs another name.
            name = min(name for name in locked.objects if EVENTS in name)
            locked.objects[name] = locked.objects[name][:-9]
            with closing(member.scrub()) as steps:
                list(steps)
        finally:
            asyncio.run(member.close())
        found = restored(target, tmp_path / "data")
    assert (found.first, found.position) == (1, position)


@pytest.mark.long
def test_a_merge_that_hangs_delays_no_upload(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archiver, "UPLOAD_SECONDS", 0.01)
    position, is_over = fetch_position(server.data), False
    monkeypatch.setattr(BackupWriter, "_merge", lambda self: self._mergeable() and until(lambda: is_over))
    config = Config.of(data_directory=str(server.data), archive=str(tmp_path))
    (member := Archiver(config, lambda: position, lambda: True)).start()
    try:
        for _ in range(create.MERGED_MIN + 4):
            position = commit(server)
            until(lambda: member.state.position >= position)  # noqa: B023 - it is called before the next round
        assert member._bases.tidy_thread
        assert member._bases.tidy_thread.is_alive()
    finally:
        is_over = True
        asyncio.run(member.close())


def test_commits_that_share_the_segment_of_a_base_snapshot_expire(server: Server, tmp_path: Path) -> None:
    commit(server)
    position = commit(server)
    writer = BackupWriter(opened(tmp_path / "archive"), server.data)
    writer.take_base()
    writer.advance_to_now()
    writer.keep_seconds = 1e-9
    assert writer.base_is_due

    writer.take_due_base()
    writer.advance_to_now()
    expire(writer.target, time.time_ns() // 1000)
    assert read_backup(writer.target).segments[0].first > position
    assert not writer.base_is_due


@pytest.mark.slow
def test_old_objects_expire_although_little_is_written(tmp_path: Path) -> None:
    target = opened(tmp_path / "archive")
    with Server(tmp_path / "node", archive=str(target), archive_keep_days=str(2 / 86_400)) as server:
        commit(server, "CREATE TABLE t (n integer)")
        until(lambda: target.items(EVENTS))
        position = commit(server)
        commit(server)  # The last event may stay, if a base snapshot is taken at its position.
        until(lambda: read_backup(target).segments[0].first > position)
    assert restored(target, tmp_path / "data").position > position


@pytest.mark.release
def test_the_leases_of_an_idle_node_are_not_uploaded_one_by_one(tmp_path: Path) -> None:
    target = opened(tmp_path / "archive")
    with Server(tmp_path / "node", archive=str(target), processes="3") as server:
        position = commit(server, "CREATE TABLE t (n integer)")
        until(lambda: target.items(EVENTS) and read_backup(target).segments[-1].last >= position)
        before = target.items(EVENTS)
        position = read_backup(target).segments[-1].last
        until(lambda: fetch_position(server.data) > position)
        time.sleep(2.5 * archiver.UPLOAD_SECONDS)  # a slow machine can only hide an upload
        assert target.items(EVENTS) == before
        position = commit(server)
        until(lambda: read_backup(target).segments[-1].last >= position)


def peak_bytes(process_id: int) -> int:
    found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{process_id}/status").read_text())
    return int(found[1]) << 10 if found else 0


@pytest.mark.release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("byte_count", "link"),
    [(10_000_000, (250_000,)), (1_000_000_000, (20_000_000, 400_000_000, 5, 3600, 10))],
    ids=["10MB", "1GB"],
)
def test_a_large_transaction_over_a_slow_link(tmp_path: Path, byte_count: int, link: tuple[int, ...]) -> None:
    """A real S3 server, and the default time limits. One in three stalls never ends."""
    memory_bytes, slow = 1 << 30, SlowLink(*link)
    with (
        bucket(volume_megabytes=1024) as direct,
        slow.before(direct) as variables,
        pytest.MonkeyPatch.context() as monkeypatch,
    ):
        target = use(direct, monkeypatch)
        server = Server(tmp_path / "node", archive=ADDRESS, memory_bytes=str(memory_bytes), processes="1")
        server.environment |= variables
        with server:
            commit(server, "CREATE TABLE t (n integer)")
            began = time.monotonic()
            position = copy_random(server, byte_count)
            committed_at = time.monotonic()
            assert server.process is not None
            commit_bytes = peak_bytes(server.process.pid)
            while not target.items(EVENTS) or read_backup(target).segments[-1].last < position:
                time.sleep(1)
            position = commit(server)  # which follows only when the transaction has been read back
            until(lambda: read_backup(target).segments[-1].last >= position)
            archived_at, node_bytes = time.monotonic(), peak_bytes(server.process.pid)
            server.kill()

        words = [sys.executable, "-m", "deploy.cli", "data", "restore", ADDRESS, "--data", tmp_path / "new" / "data"]
        with subprocess.Popen(words, env=foreign_environment() | variables) as restore:
            restore_bytes = 0
            while restore.poll() is None:
                restore_bytes = max(restore_bytes, peak_bytes(restore.pid))
                time.sleep(0.2)
        restored_at, largest = time.monotonic(), max(item.byte_count for item in target.items(""))
    print(
        f"committed in {committed_at - began:.0f} s, archived in {archived_at - committed_at:.0f} s, restored in "
        f"{restored_at - archived_at:.0f} s, with {slow.stall_count} stalls and {slow.byte_count >> 20} MiB sent. "
        f"Peak MiB: {commit_bytes >> 20} at the commit, {node_bytes >> 20} when archived, {restore_bytes >> 20} in the "
        f"restore. The largest object has {largest >> 20} MiB."
    )
    assert restore.returncode == 0
    assert max(node_bytes, restore_bytes) < memory_bytes
    assert largest < 65 << 20
    with Server(tmp_path / "new") as server, server.connect() as connection:
        assert connection.execute("SELECT sum(length(content)) FROM noise").fetchone() == (byte_count,)
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1,)
