"""A restore yields exactly the journal's state at the requested point, or fails and names the faulty object.

Method: one node writes a known history and is backed up as it goes, with a base snapshot in the middle. Restored
directories are compared with the node's own journal by the hash chain value at that position, and are replayed by
`verify_directory`. The backup is then damaged, truncated, encrypted, written by two processes concurrently, and
interrupted before each of its steps.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deploy.server.backup import create
from deploy.server.backup.create import MERGED_MIN, BackupWriter, mergeable
from deploy.server.backup.encryption import EncryptingTarget, make_key, read_identities
from deploy.server.backup.journal_reader import JournalReader, RecordBoundary, Removed
from deploy.server.backup.listing import EVENTS, MARK, Segment, exact_time
from deploy.server.backup.manifests import read_manifest
from deploy.server.backup.planning import RestorePoint, parse_restore_point
from deploy.server.backup.prune import expire, read_backup, spans, verify
from deploy.server.backup.restore import Restored, restore
from deploy.server.backup.segments import BYTES_MAX, next_segment
from deploy.server.backup.target import BackupError, DirectoryTarget, OtherHistory
from deploy.server.config import Config
from deploy.server.data.verify import verify_directory
from deploy.server.data_directory import RESTORING_NAME
from journal.errors import BorealError, CorruptData
from journal.log.compression import load_zstd
from journal.log.event_log import EventLog
from journal.runtime.host import SystemDisk
from loadtest.target import foreign_environment
from tests.bucket import bucket
from tests.server import Server

Written = tuple[Segment, RecordBoundary] | None

ROWS = 40
BASE_AT = 20
ALL = RestorePoint()


class History(NamedTuple):
    """A node's data directory, its backup, and the commit timestamp (µs) and chain hash of each journal position."""

    data: Path
    backup: Path
    commit_ts: dict[int, int]
    hashes: dict[int, str]


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[History]:
    """Insert rows 0, 1, 2 … in one transaction each, then commit a large multi-part transaction, with backups."""
    directory = tmp_path_factory.mktemp("history")
    backup = directory / "backup"
    with Server(directory / "node") as server:
        with server.connect() as connection:
            connection.execute("CREATE TABLE item (number integer PRIMARY KEY, name text)")
            taker = BackupWriter(EncryptingTarget(DirectoryTarget(backup)), server.data)
            for number in range(ROWS):
                connection.execute("INSERT INTO item VALUES (%s, 'item')", [number])
                if number % 7 == 0:
                    taker.advance()
                if number == BASE_AT:
                    taker.take_base()
            connection.execute("INSERT INTO item SELECT n, repeat('x', 400) FROM generate_series(1000, 7000) n")
        server.stop()
        taker.advance()
        log = EventLog(SystemDisk(), str(server.data / "journal" / "events"), segment_bytes=0)
        events = [event for event in log.verified_events() if not event.more]
        log.abandon()
        yield History(
            server.data,
            backup,
            {event.position: event.commit_ts for event in events},
            {event.position: event.hash.hex() for event in events},
        )


@pytest.fixture
def copied(history: History, tmp_path: Path) -> Path:
    """Return a copy of the backup that the test may damage."""
    copy = tmp_path / "copied"
    shutil.copytree(history.backup, copy)
    return copy


def opened(path: Path) -> EncryptingTarget:
    return EncryptingTarget(DirectoryTarget(path))


def silent(what: str, done: int, total: int) -> None:
    assert done <= total


def restored(
    target: EncryptingTarget | Path, directory: Path, point: RestorePoint = ALL, *, is_recent: bool = False
) -> Restored:
    """Restore into `directory`, and verify the restored tables against a replay of the restored journal."""
    target = opened(target) if isinstance(target, Path) else target
    found = restore(target, Config.of(data_directory=str(directory)), point, is_recent=is_recent, progress=silent)
    report = verify_directory(directory)
    assert report.ok
    assert (report.events, report.frontier, report.begins) == (found.position, found.position, found.first)
    return found


@pytest.mark.parametrize("position", [1, 2, BASE_AT - 3, BASE_AT + 2, BASE_AT + 5, ROWS + 1, ROWS + 2])
def test_restore_to_a_position(history: History, tmp_path: Path, position: int) -> None:
    found = restored(history.backup, tmp_path / "data", RestorePoint(position=position))
    assert (found.position, found.hash) == (position, history.hashes[position])


@pytest.mark.parametrize("before_us", [0, 1])
def test_restore_to_a_time_includes_commits_up_to_that_time(history: History, tmp_path: Path, before_us: int) -> None:
    point = parse_restore_point(exact_time(history.commit_ts[30] - before_us))
    found = restored(history.backup, tmp_path / "data", point, is_recent=True)
    assert found.hash == history.hashes[30 - before_us]
    assert found.first > 1


def test_restore_point_outside_the_backup_is_rejected(history: History, tmp_path: Path) -> None:
    last = max(history.commit_ts)
    for point, message in (
        (RestorePoint(position=last + 1), f"the backup ends at position {last}"),
        (RestorePoint(commit_ts=history.commit_ts[last] + 1), "it may be missing commits between"),
        (RestorePoint(commit_ts=history.commit_ts[1] - 1), "the restore point is before the start of the backup"),
        (RestorePoint(position=0), "the restore point is before the start of the backup"),
    ):
        with pytest.raises(BackupError, match=message):
            restored(history.backup, tmp_path / "data", point)
    for text in ("yesterday", "2026-01-31T12:00:00"):
        with pytest.raises(BackupError, match="2026-01-31T12:00:00Z"):
            parse_restore_point(text)


def _flip(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def _cut(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-100])


def _empty(path: Path) -> None:
    path.write_bytes(b"")


@pytest.mark.parametrize("damage", [_flip, _cut, _empty, Path.unlink])
@pytest.mark.parametrize("place", ["events/*", "files/*", "bases/*/manifest*", "boreal-backup.json"])
def test_a_damaged_object_is_named_and_avoided(
    history: History,
    copied: Path,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    damage: Callable[[Path], None],
    place: str,
) -> None:
    """Only base snapshot files are deleted here. `test_missing_objects` covers other missing objects."""
    files = sorted(copied.glob(place))
    damaged = max(files, key=lambda each: each.stat().st_size) if place == "files/*" else files[min(1, len(files) - 1)]
    if damage is Path.unlink and place != "files/*":
        return
    damage(damaged)
    with pytest.raises((BackupError, CorruptData), match=re.escape(damaged.name)):
        verify(opened(copied), silent)
    if place == MARK:  # only a scrub leaves a copy of it
        with pytest.raises(BackupError, match=MARK):
            restored(copied, tmp_path / "data")
        return
    found = restored(copied, tmp_path / "data")
    assert found.hash == history.hashes[ROWS + 2]
    assert damaged.name in caplog.text
    assert (found.first > 1) == ("was not restored" in caplog.text) == (place == "events/*")


def test_missing_objects(copied: Path, tmp_path: Path, history: History) -> None:
    """A missing segment before the base snapshot loses only earlier restore points.

    A missing segment after the base snapshot loses all restore points from that segment on.
    """
    pieces = read_backup(opened(copied)).segments
    base = read_backup(opened(copied)).bases[0]
    before, behind = pieces[1], next(piece for piece in pieces if piece.first > base.position)
    (copied / before.name).unlink()
    with pytest.raises(CorruptData, match=f"lacks events between positions {before.first - 1} and"):
        verify(opened(copied), silent)
    found = restored(copied, tmp_path / "later")
    assert (found.first, found.hash) == (before.last + 1, history.hashes[ROWS + 2])
    assert restored(copied, tmp_path / "earlier", RestorePoint(position=before.first - 1)).position == before.first - 1
    (copied / behind.name).unlink()
    for position in (before.last, behind.last, behind.last + 1):
        with pytest.raises(BackupError, match="lacks the events before position"):
            restored(copied, tmp_path / "data", RestorePoint(position=position))
    shutil.rmtree(copied / base.folder)
    assert [span.last for span in spans(read_backup(opened(copied)))] == [before.first - 1]
    (copied / "boreal-backup.json").unlink()
    with pytest.raises(BackupError, match="but is not a Boreal backup"):
        restored(copied, tmp_path / "data")


def test_full_disk_is_reported(history: History, tmp_path: Path) -> None:
    """Uses a 1 MB file system, which only root can mount."""
    small = tmp_path / "small"
    small.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", small], capture_output=True).returncode:
        pytest.skip("only root can mount a small file system")
    try:
        with pytest.raises((BorealError, OSError), match="No space left"):
            restored(history.backup, small / "data")
        assert (small / "data" / RESTORING_NAME).exists()
        file = tmp_path / "large"
        file.write_bytes(bytes(2 << 20))
        with pytest.raises(BackupError, match="No space left"):
            DirectoryTarget(small).put("events/large", file)
        assert DirectoryTarget(small).items(EVENTS) == []
    finally:
        subprocess.run(["umount", small], check=True)


def test_restore_needs_an_empty_directory_and_an_incomplete_one_does_not_start(
    history: History, tmp_path: Path
) -> None:
    directory = tmp_path / "data"
    (directory / "journal").mkdir(parents=True)
    with pytest.raises(BackupError, match="is not empty: it holds journal"):
        restored(history.backup, directory)
    (directory / RESTORING_NAME).touch()
    with pytest.raises(RuntimeError, match="did not complete: run `boreal data restore` again"), Server(tmp_path):
        pass
    (directory / "log").unlink(missing_ok=True)
    assert restored(history.backup, directory).position == ROWS + 2


def copy_as_format_1(source: EncryptingTarget, target: EncryptingTarget) -> None:
    """Store a backup with uncompressed segments, and with each base snapshot's files next to its manifest."""
    listing, suffix = read_backup(source), target.suffix
    target.put(MARK, [json.dumps({"format": 1, "database": json.loads(source.read(MARK))["database"]}).encode()])
    for segment in listing.segments:
        target.put(segment.name.rpartition("-")[0] + suffix, [load_zstd().decompress(source.read(segment.name))])
    for base in listing.bases:
        files = []
        for file in read_manifest(source, base.manifest):
            target.put(f"{base.folder}/{file.name}{suffix}", [source.read(file.object_name)])
            files.append({"name": file.name, "byte_count": file.byte_count, "sha256": file.sha256})
        digest = hashlib.sha256(json.dumps(files, separators=(",", ":")).encode()).hexdigest()
        target.put(f"{base.folder}/manifest{suffix}", [json.dumps({"files": files, "sha256": digest}).encode()])


def test_a_backup_of_format_1_is_continued_and_expires(history: History, tmp_path: Path) -> None:
    copy_as_format_1(opened(history.backup), target := opened(tmp_path / "old"))
    target.remove([read_backup(target).segments[-1].name])
    assert (writer := BackupWriter(target, history.data)).advance()
    assert restored(target, tmp_path / "data", is_recent=True).hash == history.hashes[ROWS + 2]
    new = writer.put_base(tmp_path / "data" / "view")
    expire(target, new.commit_ts)
    assert [item.name for item in target.items("bases")] == [verify(target, silent).bases[0].manifest]


def test_encrypted_with_the_operators_key(history: History, tmp_path: Path) -> None:
    recipients = [make_key(tmp_path / "right")]
    make_key(tmp_path / "wrong")
    plain, sealed = opened(history.backup), EncryptingTarget(DirectoryTarget(tmp_path / "sealed"), recipients)
    copy_as_format_1(plain, sealed)
    for key, message in ((None, "its secret key is needed"), ("wrong", "cannot decrypt .*[.]age")):
        identities = read_identities(tmp_path / key if key else None)
        with pytest.raises(BackupError, match=message):
            restored(EncryptingTarget(DirectoryTarget(tmp_path / "sealed"), (), identities), tmp_path / "data")
    identities = read_identities(tmp_path / "right")
    found = restored(EncryptingTarget(DirectoryTarget(tmp_path / "sealed"), (), identities), tmp_path / "data")
    assert found.hash == history.hashes[found.position]


def new_target(history: History, path: Path) -> Path:
    """Create an empty target that already names the database, because a stopped node cannot report the name."""
    return shutil.copytree(history.backup, path, ignore=shutil.ignore_patterns("events", "bases", "files"))


def run_boreal(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-m", "deploy.cli", *arguments]
    return subprocess.run(words, env=foreign_environment(), capture_output=True, text=True, check=False, umask=0o022)


def test_an_encrypted_target_accepts_no_plaintext(tmp_path: Path) -> None:
    key, target = make_key(tmp_path / "key"), tmp_path / "backup"
    with Server(tmp_path / "node") as server, server.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT 'first secret' AS note")
        assert run_boreal("data", "backup", target, "--data", server.data, "--encrypt-to", key).returncode == 0
        connection.execute("INSERT INTO t VALUES ('second secret')")
        assert run_boreal("data", "backup", target, "--data", server.data, "--base").returncode == 0
        with pytest.raises(BackupError, match=f"is encrypted to {key}"):
            BackupWriter(EncryptingTarget(DirectoryTarget(target), [make_key(tmp_path / "other")]), server.data)
    files = [path for path in target.rglob("*") if path.is_file()]
    assert not any(b"secret" in path.read_bytes() for path in files)
    [base] = read_backup(opened(target)).bases
    assert {path for path in files if path.suffix != ".age"} == {
        target / MARK,
        target / base.manifest,
        *target.glob("checks/*"),
    }
    assert (
        run_boreal("data", "restore", target, "--data", tmp_path / "restored", "--key", tmp_path / "key").returncode
        == 0
    )
    for directory in (target, server.data, tmp_path / "restored"):
        paths = [path for path in (directory, *directory.rglob("*")) if path.name != "backup.json"]
        assert [path for path in paths if path.stat().st_mode & 0o077] == []
    assert len(read_backup(opened(target)).bases) == 1


def test_targets_from_before_recipients_were_recorded(history: History, copied: Path, tmp_path: Path) -> None:
    key, target = make_key(tmp_path / "key"), new_target(history, tmp_path / "sealed")
    BackupWriter(EncryptingTarget(DirectoryTarget(target), [key]), history.data).advance()
    mark = json.loads((target / MARK).read_text())
    (target / MARK).write_text(json.dumps({"format": 1, "database": mark["database"]}))
    with pytest.raises(BackupError, match="give them once with --encrypt-to"):
        BackupWriter(opened(target), history.data)
    shutil.copytree(target / EVENTS, copied / EVENTS, dirs_exist_ok=True)
    assert "are not encrypted" in run_boreal("data", "backup", "list", copied).stdout


def test_a_running_backup_notices_that_the_target_is_encrypted_now(history: History, tmp_path: Path) -> None:
    target = new_target(history, tmp_path / "sealed")
    earlier = BackupWriter(opened(target), history.data)
    BackupWriter(EncryptingTarget(DirectoryTarget(target), [make_key(tmp_path / "key")]), history.data)
    assert earlier.advance()
    assert {path.suffix for path in (target / EVENTS).iterdir()} == {".age"}


def test_no_plaintext_is_in_a_temporary_file(history: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Search all unnamed files each time an object is stored or verified. The system's directory cannot be used."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    searched = []

    def search(*_: object) -> None:
        for path in Path("/proc/self/fd").iterdir():
            if os.path.realpath(path).startswith((f"{history.data}/#", "/memfd:boreal")):
                searched.append(path)
                content = path.read_bytes()  # compression would hide the rows from a search
                assert content.startswith((b"age-encryption.org/", b"{")) or not content

    class Searching(DirectoryTarget):
        def put(self, name: str, file: Path) -> None:
            search()
            super().put(name, file)

    target = Searching(new_target(history, tmp_path / "sealed"))
    BackupWriter(EncryptingTarget(target, [make_key(tmp_path / "key")]), history.data).advance()
    verify(EncryptingTarget(target, (), read_identities(tmp_path / "key")), search)
    assert len(searched) >= 2


@pytest.mark.parametrize("damage", [_flip, _cut, _empty])
def test_a_damaged_encrypted_object_is_refused(
    history: History, tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    target = DirectoryTarget(new_target(history, tmp_path / "sealed"))
    BackupWriter(EncryptingTarget(target, [make_key(tmp_path / "key")]), history.data).advance()
    damage(next((tmp_path / "sealed" / EVENTS).iterdir()))
    with pytest.raises(BackupError, match="cannot decrypt .*[.]age"):
        verify(EncryptingTarget(target, (), read_identities(tmp_path / "key")), silent)


def test_an_error_while_encrypting_stores_nothing(tmp_path: Path) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"x" * 100_000
        raise CorruptData("the journal is damaged")

    target = EncryptingTarget(DirectoryTarget(tmp_path / "sealed"), [make_key(tmp_path / "key")])
    with pytest.raises(CorruptData):
        target.put("events/piece.age", chunks())
    assert target.items("") == []


def test_following_a_growing_journal_reads_little(history: History, tmp_path: Path) -> None:
    """The node appends just after the reader reaches the end. The reader must not read the rest of the 64 MB file."""
    source = EventLog(SystemDisk(), str(history.data / "journal" / "events"), segment_bytes=0)
    records = [found.record for found in source.records(1)][:10]
    source.abandon()
    log = EventLog(SystemDisk(), str(tmp_path / "journal" / "events"))
    reader = JournalReader(tmp_path)
    place = reader.boundary_before(1)
    log.append_record("", records[0].kind, 1, records.pop(0).payload)
    tracemalloc.start()
    try:
        while records:
            for found in reader.read(place):
                place = found.place
                if records:
                    log.append_record("", records[0].kind, 1, records.pop(0).payload)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
        log.abandon()
    assert place.position >= 9
    assert peak_bytes < 8 << 20


class Ended(Exception):
    """Simulates the death of the backup process."""


class Ending(DirectoryTarget):
    """A target that raises `Ended` after `steps` write or delete operations."""

    def __init__(self, path: Path, steps: int) -> None:
        super().__init__(path)
        self.steps = steps

    def _step(self) -> None:
        self.steps -= 1
        if self.steps < 0:
            raise Ended

    def put(self, name: str, file: Path) -> None:
        self._step()
        super().put(name, file)

    def remove(self, names: Sequence[str]) -> None:
        for name in names:
            self._step()
            super().remove([name])


@pytest.fixture
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit each backup segment to two events, as if the journal were growing during the backup."""

    def write_small(reader: JournalReader, begin: RecordBoundary, through: int | None = None) -> Written:
        return next_segment(reader, begin, through or begin.position + 2)

    monkeypatch.setattr(create, "next_segment", write_small)


@pytest.mark.usefixtures("small_pieces")
def test_backup_interrupted_at_any_step_is_usable(history: History, tmp_path: Path) -> None:
    """Interrupt the backup after a varying number of steps. Each new run continues where the last one stopped."""
    backup = tmp_path / "backup"
    backup.mkdir()
    shutil.copy(history.backup / "boreal-backup.json", backup)
    last = ended = 0
    for attempt in range(200):
        try:
            taker = BackupWriter(EncryptingTarget(Ending(backup, attempt % 4 + 1)), history.data)
            while taker.advance():
                pass
            break
        except Ended:
            ended += 1
            found = spans(read_backup(opened(backup)))
            assert [span.first for span in found] == [1]
            assert found[0].last >= last
            last = found[0].last
    assert ended > 5
    assert len(verify(opened(backup), silent).segments) < 2 * MERGED_MIN
    assert restored(backup, tmp_path / "data").hash == history.hashes[ROWS + 2]


@pytest.mark.usefixtures("small_pieces")
def test_two_members_back_up_concurrently(history: History, tmp_path: Path) -> None:
    """The two backup writers do not coordinate, and one starts later."""
    shutil.copytree(history.backup, tmp_path / "backup", ignore=shutil.ignore_patterns("events", "bases", "files"))
    first, second = [BackupWriter(opened(tmp_path / "backup"), history.data) for _ in range(2)]
    for _ in range(5):
        first.advance()
    while first.advance() + second.advance():
        pass
    verify(opened(tmp_path / "backup"), silent)
    assert restored(tmp_path / "backup", tmp_path / "data").hash == history.hashes[ROWS + 2]


@given(st.lists(st.integers(300, 9_000_000), max_size=300))
def test_merging_bounds_segment_count_and_write_amplification(sizes: list[int]) -> None:
    pieces: list[Segment] = []
    written = 0
    for number, size in enumerate(sizes, 1):
        pieces.append(Segment(number, number, number, "", "", str(number), size))
        while run := mergeable(pieces):
            assert run == sorted(pieces)[-len(run) :]
            merged = run[0]._replace(
                last=run[-1].last, name=f"{number} merged", byte_count=sum([each.byte_count for each in run])
            )
            assert merged.byte_count <= BYTES_MAX
            written += merged.byte_count
            pieces = [piece for piece in pieces if piece not in run] + [merged]
    assert len(pieces) <= 30 + 2 * sum(sizes) // BYTES_MAX * MERGED_MIN
    assert written <= 12 * sum(sizes)


def test_old_objects_expire(copied: Path, tmp_path: Path, history: History) -> None:
    """Expiry removes what precedes the newest sufficiently old base snapshot, and nothing if there is none."""
    target = opened(copied)
    base = read_backup(target).bases[0]
    assert expire(target, base.commit_ts - 1) == ([], [])
    _, pieces = expire(target, base.commit_ts)
    assert pieces
    verify(target, silent)
    assert (
        restored(copied, tmp_path / "old", RestorePoint(position=base.position)).hash == history.hashes[base.position]
    )
    assert restored(copied, tmp_path / "new").hash == history.hashes[ROWS + 2]
    with pytest.raises(BackupError, match="lacks the events before position"):
        restored(copied, tmp_path / "older", RestorePoint(position=base.position - 1))


def test_other_objects_and_other_databases(history: History, tmp_path: Path) -> None:
    """A backup is written only to a target that is empty or holds this database's backup."""
    assert restored(history.backup, tmp_path / "node" / "data", RestorePoint(position=ROWS)).position == ROWS
    (tmp_path / "letters").mkdir()
    (tmp_path / "letters" / "to a friend").write_text("Dear …")
    with Server(tmp_path / "node") as server:
        with server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM item").fetchone() == (ROWS - 1,)
            connection.execute("INSERT INTO item VALUES (-1, 'elsewhere')")
        with pytest.raises(BackupError, match="holds to a friend but is not a Boreal backup"):
            BackupWriter(opened(tmp_path / "letters"), server.data)
        with pytest.raises(OtherHistory, match="it needs a target of its own"):
            BackupWriter(opened(history.backup), server.data)
        BackupWriter(opened(tmp_path / "own"), server.data).advance()
    with pytest.raises(OtherHistory, match="another timeline"):  # a stopped node cannot report its name
        BackupWriter(opened(history.backup), server.data).advance()
    assert restored(tmp_path / "own", tmp_path / "again").position > ROWS


@pytest.mark.release
def test_a_real_object_store(tmp_path: Path) -> None:
    """Use the CLI as an operator would: run a continuous backup, then restore to a point in time."""
    with bucket() as environment, Server(tmp_path / "node") as server:
        command = [sys.executable, "-m", "deploy.cli"]
        follow = subprocess.Popen(
            [
                *command,
                "data",
                "backup",
                "s3://backups/main",
                "--data",
                server.data,
                "--follow",
                "--every",
                "0.2",
                "--base",
            ],
            env={**foreign_environment(), **environment},
            stdout=subprocess.PIPE,
        )
        try:
            assert follow.stdout is not None
            assert follow.stdout.readline()
            with server.connect() as connection:
                connection.execute("CREATE TABLE item (number integer)")
                for number in range(50):
                    connection.execute("INSERT INTO item VALUES (%s)", [number])
                (restore_time,) = (
                    connection.execute(
                        "SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')"
                    ).fetchone()
                    or ()
                )
                connection.execute("DELETE FROM item")
        finally:
            follow.terminate()
            assert follow.wait(60) == 0
        server.kill()
        shutil.rmtree(server.data)
        done = subprocess.run(
            [*command, "data", "restore", "s3://backups/main", "--data", server.data, "--at", str(restore_time)],
            env={**foreign_environment(), **environment},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        server.start()
        with server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM item").fetchone() == (50,)


def test_segments_whose_events_were_removed_stay_unmerged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A continuous backup remembers where its segments begin, also after retention has removed those events."""

    def removed(reader: JournalReader, place: RecordBoundary, through: int | None = None) -> Written:
        if through is None:
            return next_segment(reader, place)
        raise Removed("the journal no longer retains these events")

    with Server(tmp_path / "node") as server, server.connect() as connection:
        writer = BackupWriter(opened(tmp_path / "backup"), server.data)
        monkeypatch.setattr(create, "next_segment", removed)
        for number in range(2 * MERGED_MIN):
            connection.execute(f"CREATE TABLE t{number} ()")
            writer.advance_to_now()
    assert mergeable(read_backup(opened(tmp_path / "backup")).segments)
