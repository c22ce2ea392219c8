"""The archive is incremental, is read back, and follows a node by itself.

Method: real nodes write to directories and to an S3 server. Targets damage what they store or disappear, and the result
is restored. `ARCHIVE_ROWS=5000000` runs the measurement with 1 GB.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner

from deploy.server import confinement
from deploy.server.admin.api import fetch_position
from deploy.server.backup import archiver, create, encryption, prune
from deploy.server.backup.archiver import Archiver
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.encryption import EncryptingTarget, make_key, read_identities
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.listing import EVENTS, FILES, Base, segment_stem
from deploy.server.backup.manifests import read_manifest
from deploy.server.backup.prune import expire, expire_erased, predates_erasure, read_backup, verify
from deploy.server.backup.replay import backup_events
from deploy.server.backup.segments import next_segment, put_segment, segment_bytes
from deploy.server.backup.target import BackupError, BrokeredTarget, DirectoryTarget, OtherHistory, open_target
from deploy.server.backup.threads import finish
from deploy.server.config import Config
from deploy.server.debug.node_state import shown_settings
from deploy.server.keys import kms
from deploy.tools.cli.backup import list_backup
from journal.errors import CorruptData
from tests.bucket import bucket
from tests.deploy.control.fleet.fleets import until
from tests.deploy.server.backup.test_backup import Ended, Ending, opened, restored, silent
from tests.server import Server, slowness

pytestmark = pytest.mark.xdist_group("archive")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("archive")) as started:
        commit(started, "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n")
        yield started


def commit(server: Server, statement: str = "INSERT INTO t VALUES (0)") -> int:
    with server.connect() as connection:
        connection.execute(statement.encode())
    return fetch_position(server.data)


def files_of(target: EncryptingTarget, base: Base, suffix: str = "") -> set[str]:
    return {each.object_name for each in read_manifest(target, base.manifest) if each.name.endswith(suffix)}


def stored_files(target: EncryptingTarget) -> set[str]:
    return {item.name for item in target.items(FILES)}


def test_files_are_shared_replaced_and_deleted_without_the_secret_key(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DirectoryTarget(path := tmp_path / "archive")
    writer = BackupWriter(target := EncryptingTarget(store, [make_key(tmp_path / "key")]), server.data)
    position = commit(server)
    writer.advance_to_now()
    view = tmp_path / "first" / "view"
    restored(readable := EncryptingTarget(store, (), read_identities(tmp_path / "key")), view.parent)
    with pytest.raises(Ended):
        BackupWriter(EncryptingTarget(Ending(path, 3)), server.data).put_base(view)
    left, first = stored_files(target), writer.put_base(view)
    assert left >= (shared := files_of(target, first, ".sst")) == files_of(target, writer.put_base(view), ".sst")

    (path / min(shared)).write_bytes((path / min(shared)).read_bytes()[::-1])
    last, everything = writer.put_base(view), stored_files(target)
    assert len(expire(target, last.commit_ts)[0]) == 2
    assert stored_files(target) == everything
    monkeypatch.setattr(prune, "GRACE_SECONDS", 0)
    expire(target, last.commit_ts)
    assert stored_files(target) == files_of(target, last)
    assert restored(readable, tmp_path / "second", is_recent=True).position >= position

    target.remove(sorted(files_of(target, last, ".sst")))
    expire(target, 0)
    assert not read_backup(target).bases


def test_erasure_reaches_files_that_no_manifest_names(server: Server, tmp_path: Path) -> None:
    BackupWriter(target := opened(tmp_path), server.data)
    target.put_checked(f"{FILES}/abc-{time.time_ns() - 1000}", "", [b"private"])
    (left := tmp_path / FILES / ".unfinished-1").touch()
    os.utime(left, (0, 0))
    assert predates_erasure(target, 0, finished_us := time.time_ns() // 1000)
    assert files_of(target, expire_erased(target, server.data)) == stored_files(target)
    assert not predates_erasure(target, 0, finished_us)
    assert not left.exists()


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_wrongly_stored_segment_does_not_count(server: Server, tmp_path: Path, is_killed: bool) -> None:
    class Damaging(DirectoryTarget):
        def put(self, name: str, file: Path) -> None:
            file.write_bytes(file.read_bytes()[::-1])
            super().put(name, file)
            if is_killed:
                raise Ended

    (writer := BackupWriter(opened(tmp_path), server.data)).advance_to_now()
    position = commit(server)
    with pytest.raises(Ended if is_killed else BackupError):
        BackupWriter(EncryptingTarget(Damaging(tmp_path)), server.data).advance_to_now()
    assert BackupWriter(opened(tmp_path), server.data, is_passive=True).newest == writer.newest
    BackupWriter(opened(tmp_path), server.data).advance_to_now()
    assert verify(opened(tmp_path), silent).segments[-1].last >= position


def test_a_wrongly_stored_object_without_a_checksum_is_noticed(tmp_path: Path) -> None:
    class Damaging(DirectoryTarget):
        def put(self, name: str, file: Path) -> None:
            file.write_bytes(file.read_bytes()[::-1])
            super().put(name, file)

    with pytest.raises(BackupError, match="other contents"):
        EncryptingTarget(Damaging(tmp_path)).put_and_compare("fleet/state/1", [b"state"])


def test_a_damaged_wrapped_key_is_reported_and_keeps_the_base_snapshot(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "kms").write_bytes(os.urandom(32))
    for module in (archiver, create):
        monkeypatch.setattr(module, "kms_key_of", lambda _: f"file:{tmp_path}/kms")
    monkeypatch.setattr("deploy.server.keys.directory.forbid_core_dumps", lambda: None)
    BackupWriter(opened(path := tmp_path / "archive"), server.data).advance_to(position := commit(server))

    def examine() -> tuple[bool, bool]:
        member = Archiver(Config.of(data_directory=str(server.data), archive=str(path)), lambda: position, lambda: True)
        return "cannot be unwrapped" not in str(finish(member.scrub())), asyncio.run(member.confirm_tables())

    assert examine() == (True, True)
    [file] = (path / encryption.KEYS).iterdir()
    key = kms.decode(file.read_bytes())
    file.write_bytes(
        msgspec.json.encode(kms.WrappedKey(key.uri, key.ciphertext[:-1] + bytes([key.ciphertext[-1] ^ 4])))
    )
    assert examine() == (False, False)


@pytest.mark.parametrize("lost", [(0,), (1,), (1, 2), (1, 3), (0, 2)], ids=str)
def test_lost_segments_are_reported_and_repaired(server: Server, tmp_path: Path, lost: tuple[int, ...]) -> None:
    writer = BackupWriter(target := opened(tmp_path), server.data)
    for _ in range(5):
        writer.advance_to(position := commit(server))
    target.remove([writer.listing.segments[each].name for each in lost])
    with pytest.raises(CorruptData, match="cannot be restored"):
        verify(target, silent)
    assert "cannot be restored" in CliRunner().invoke(list_backup, [str(tmp_path)]).output
    writer.refresh()
    writer.advance()
    writer.take_due_base()
    writer.advance_to_now()
    [span] = prune.spans(listing := verify(target, silent))
    assert span.last >= position
    assert (span.first > 1) == bool(listing.bases) == (0 in lost)


def test_an_idle_node_repairs_an_archive_that_was_unmounted(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("mounted", "below"):
        BackupWriter(opened(tmp_path / name), server.data).advance_to(commit(server))
    (path := tmp_path / "archive").symlink_to("below")
    config = Config.of(data_directory=str(server.data), archive=str(path), archive_keep_days=0)
    (member := Archiver(config, lambda: fetch_position(server.data), lambda: True))._step(False)
    path.unlink()
    path.symlink_to("mounted")
    position = commit(server)
    member._step(True)
    monkeypatch.setattr(archiver, "RELIST_SECONDS", 0)
    member._step(False)
    [span] = prune.spans(verify(opened(path), silent))
    assert span.first == 1 < position <= span.last


def test_a_directory_error_names_no_temporary_file(tmp_path: Path) -> None:
    (tmp_path / "object").mkdir()
    (file := tmp_path / "file").touch()
    for operation in (DirectoryTarget(tmp_path).put, DirectoryTarget(tmp_path).get):
        with pytest.raises(BackupError, match=r"/object: Is a directory$"):
            operation("object", file)


def test_an_operators_target_is_not_an_isolated_clusters_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confinement, "current", confinement.Confinement(0, ""))
    assert [type(open_target("a", is_archive=each)) for each in (False, True)] == [DirectoryTarget, BrokeredTarget]


def test_members_learn_what_is_archived(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"UPLOAD_SECONDS": 0.1, "RELIST_SECONDS": 0.1, "RETRY_SECONDS": (0.1, 0.1)}.items():
        monkeypatch.setattr(archiver, name, value)
    (path := tmp_path / "archive").touch()
    config, position = Config.of(data_directory=str(server.data), archive=str(path)), commit(server)
    uploader, other = (
        Archiver(config, lambda: position, lambda: True),
        Archiver(config, lambda: position, lambda: False),
    )
    uploader.start()
    other.start()
    try:
        until(lambda: uploader.state.error)
        assert (uploader.state.position, other.state.position) == (0, 0)
        path.unlink()
        uploader.request_base()
        until(lambda: uploader.state.bases and not uploader.state.error)
        began, position = time.time(), commit(server)
        until(lambda: other.state.position >= position and other.state.current_at > began)
        assert (other.state.first, other.state.is_readable) == (1, True)
        assert other.state.bases == tuple(read_backup(opened(path)).bases)
        path.rename(tmp_path / "lost")
        position = commit(server)
        until(lambda: uploader.state.position >= position)
    finally:
        for each in (uploader, other):
            asyncio.run(each.close())
    assert restored(path, tmp_path / "data").position >= position


@pytest.mark.parametrize("case", ["failing", "other key", "password", "other bucket", "unwritten bucket"])
def test_a_member_relies_only_on_an_archive_that_it_can_use(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    position, address = commit(server), "https://u:p@host/a" if case == "password" else "s3://bucket/a"
    BackupWriter(target := opened(tmp_path / "a"), server.data).advance_to_now()
    for name, value in {"UPLOAD_SECONDS": 0.05, "IDLE_SECONDS": 0, "RETRY_SECONDS": (0, 0)}.items():
        monkeypatch.setattr(archiver, name, value)
    monkeypatch.setattr(archiver, "open_archive", Mock(return_value=target))
    config = Config.of(data_directory=str(server.data), archive=address)
    (member := Archiver(config, lambda: position, lambda: False, is_hosted=case == "other bucket")).start()
    try:
        until(lambda: member.held_after)
        assert member.address_for(position) == ("" if case == "password" else address)
        if case == "failing":
            monkeypatch.setattr(EncryptingTarget, "items", Mock(side_effect=BackupError("no such bucket")))
        elif case == "other key":
            monkeypatch.setattr(EncryptingTarget, "kms_keys", lambda _: ("file:old",))
            for module in (archiver, create):
                monkeypatch.setattr(module, "kms_key_of", lambda _: "file:new")
        elif case != "password":
            (tmp_path / "a").rename(tmp_path / "elsewhere")
        wanted = {"failing": 0, "unwritten bucket": 0, "other bucket": None}.get(case, member.held_after)
        until(
            lambda: (
                (member.address_for(position), member.held_after, bool(member.state.error))
                == ("", wanted, case == "failing")
            )
        )
    finally:
        asyncio.run(member.close())


@pytest.mark.parametrize("case", ["replaced", "a copy is behind", "a copy is ahead"])
def test_another_history_in_the_target_is_noticed_and_left_alone(server: Server, tmp_path: Path, case: str) -> None:
    (writer := BackupWriter(target := opened(tmp_path), server.data)).advance_to_now()
    for _ in range(2):
        commit(server)
    writer.advance_to_now()
    commit(server)
    BackupWriter(opened(tmp_path.with_suffix(".other")), server.data).advance_to_now()  # waits for the journal's files
    assert (own := writer.newest)
    if case == "replaced":
        create._put_mark(target, create.Mark(create.FORMAT, "other"))
    else:
        foreign = own._replace(last=own.last + (1 if case == "a copy is ahead" else -1), after="0" * 16)
        target.put_checked(segment_stem(foreign), "", [b"other events"])
    before = target.items("")
    for attempt in (
        writer.advance if case == "replaced" else writer.refresh,
        lambda: BackupWriter(target, server.data),
    ):
        with pytest.raises(OtherHistory):
            attempt()
    assert target.items("") == before


def test_a_replay_does_not_continue_with_the_events_of_another_database(server: Server, tmp_path: Path) -> None:
    with Server() as other:
        commit(other, "CREATE TABLE t ()")
        BackupWriter(target := opened(tmp_path / "mixed"), other.data).advance_to_now()
    [foreign] = read_backup(target).segments
    reader = JournalReader(server.data)
    while (last := commit(server)) <= foreign.last:
        pass
    BackupWriter(opened(tmp_path / "own"), server.data).advance_to_now()  # waits for the journal's files
    assert (found := next_segment(reader, begin := reader.boundary_before(foreign.last + 1)))
    put_segment(target, found[0], segment_bytes(reader, begin, found[1]))
    with pytest.raises(CorruptData, match="different databases"):
        list(backup_events(target, 0, last, tmp_path))


def test_a_forked_worker_holds_up_no_archive_thread(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = EncryptingTarget(
        DirectoryTarget(tmp_path / "a"), [make_key(key := tmp_path / "key")], read_identities(key)
    )
    (writer := BackupWriter(target, server.data)).advance_to_now()
    assert writer.newest
    with target.content(writer.newest.name, tmp_path / "a" / writer.newest.name) as stream:
        assert stat.S_ISSOCK(os.fstat(stream.fileno()).st_mode)  # which a worker closes
    with ExitStack() as worker:

        def fork_and_fail(_: object, notes: BinaryIO) -> None:
            worker.callback(os.close, os.dup(notes.fileno()))
            raise BackupError(notes.name)

        writer.base_after_ns = 1
        monkeypatch.setattr(writer, "take_base", fork_and_fail)
        with pytest.raises(BackupError) as failed:
            writer.take_due_base()
        fcntl.flock(worker.enter_context(Path(str(failed.value)).open()), fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.parametrize(
    "address", ["https://u:hunter2@127.0.0.1:9/a", "https://127.0.0.1:9/a?sig=hunter2", "x://u:hunter2@b"]
)
def test_the_secrets_of_an_address_are_not_shown(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("deploy.server.backup.target.RETRY_SECONDS", 0)
    with pytest.raises(BackupError) as failed:
        open_target(address).items("")
    assert "hunter2" not in f"{failed.value} {shown_settings(Config.of(archive=address))}"


def test_a_huge_manifest_is_not_read_into_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "READ_BYTES_MAX", 10)
    (tmp_path / "manifest").write_bytes(bytes(11))
    with pytest.raises(BackupError, match="too large"):
        read_manifest(opened(tmp_path), "manifest")


@pytest.mark.release
@pytest.mark.timeout(7200)
def test_a_backup_after_one_percent_of_the_rows_have_changed(tmp_path: Path) -> None:
    sizes: list[int] = []

    class Counting(DirectoryTarget):
        def put(self, name: str, file: Path) -> None:
            sizes.append(file.stat().st_size)
            super().put(name, file)

    count, target = int(os.environ.get("ARCHIVE_ROWS", "30000")), EncryptingTarget(Counting(tmp_path / "archive"))
    text = " || ".join(["md5(random()::text)"] * 6)
    with Server(tmp_path / "node") as server:
        commit(server, "CREATE TABLE t (id uuid PRIMARY KEY, body text)")
        commit(server, f"INSERT INTO t SELECT gen_random_uuid(), {text} FROM generate_series(1, {count})")
        (writer := BackupWriter(target, server.data)).advance_to_now()
        data_bytes = min(writer.take_base().byte_count, count * (16 + 6 * 32))  # the files may still have garbage
        sizes.clear()
        position = commit(server, f"UPDATE t SET body = {text} WHERE random() < 0.01")
        writer.advance_to_now()
        writer.take_due_base()
        share = sum(sizes) / data_bytes
        assert restored(target, tmp_path / "data", is_recent=True).position >= position
        writer.take_base()  # its size depends on RocksDB's compactions
    print(f"of {data_bytes} bytes, the backup uploaded {share:.1%}, and {sum(sizes) / data_bytes:.1%} with --base")
    assert 0 < share <= 0.05


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_restore_from_s3_lacks_only_seconds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seconds_max, acknowledged = 10 * slowness(), list[float]()
    with bucket() as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        target, server = EncryptingTarget(open_target("s3://backups/a")), Server(tmp_path, archive="s3://backups/a")
        server.environment |= variables
        with server:
            commit(server, "CREATE TABLE t (n integer)")
            until(lambda: target.items(EVENTS))
            BackupWriter(target, server.data).take_base()
            with server.connect() as connection:
                while not acknowledged or acknowledged[-1] < acknowledged[0] + 25:
                    connection.execute("INSERT INTO t VALUES (1)")
                    acknowledged.append(time.monotonic())
                    time.sleep(0.02)
            server.kill()
            shutil.rmtree(server.data)
            restored(target, server.data)
            server.settings["archive"] = str(tmp_path / "second")
            server.start()
            with server.connect() as connection:
                [(count,)] = connection.execute("SELECT count(*) FROM t").fetchall()
    assert isinstance(count, int)
    assert count
    lost_seconds = acknowledged[-1] - acknowledged[count - 1]
    print(f"the restore lacks {len(acknowledged) - count} of {len(acknowledged)} commits: {lost_seconds:.1f} s")
    assert lost_seconds <= seconds_max
