"""What a backup promises: whatever it gives back is what the journal had at that moment, and whatever it cannot give back it refuses, naming the object.

Method: one node writes a history of known content, and its backup is taken on the way, with a base in the middle. Restored directories are compared with the node's own
journal, by the hash chain's value at that position, and by `verify_directory`, which replays them. Then the backup is damaged, cut, encrypted, taken by two at once,
and given up before each of its steps.
"""

from __future__ import annotations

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

from deploy.backup import create
from deploy.backup.create import MERGED_MIN, Taker, mergeable
from deploy.backup.encryption import SealedTarget, make_key, read_identities
from deploy.backup.journal_reader import JournalReader, Place
from deploy.backup.listing import EVENTS, MARK, Piece, exact_time
from deploy.backup.planning import Moment, parse_moment
from deploy.backup.prune import expire, read_backup, spans, verify
from deploy.backup.restore import Restored, restore
from deploy.backup.segments import BYTES_MAX, next_piece
from deploy.backup.target import BackupError, DirectoryTarget, OtherHistory
from deploy.config import Config
from deploy.data.verify import verify_directory
from deploy.data_directory import RESTORING_NAME
from journal.errors import BorealError, CorruptData
from journal.log.event_log import EventLog
from journal.runtime.host import SystemDisk
from loadtest.target import foreign_environment
from tests.bucket import bucket
from tests.server import Server
from tests.soak import soak

Written = tuple[Piece, Place] | None

ROWS = 40
BASE_AT = 20
ALL = Moment()


class History(NamedTuple):
    """A node's directory, its backup, and what its journal has: per position the commit timestamp (µs) and the hash chain's value."""

    data: Path
    backup: Path
    commit_ts: dict[int, int]
    hashes: dict[int, str]


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[History]:
    """A table with the rows 0, 1, 2 …, each written by its own transaction, the last one a large transaction in parts."""
    directory = tmp_path_factory.mktemp("history")
    backup = directory / "backup"
    with Server(directory / "node") as server:
        with server.connect() as connection:
            connection.execute("CREATE TABLE item (number integer PRIMARY KEY, name text)")
            taker = Taker(SealedTarget(DirectoryTarget(backup)), server.data)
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
        events = [event for event in log.proven() if not event.more]
        log.abandon()
        yield History(
            server.data,
            backup,
            {event.position: event.commit_ts for event in events},
            {event.position: event.hash.hex() for event in events},
        )


@pytest.fixture
def copied(history: History, tmp_path: Path) -> Path:
    """The backup, to be damaged."""
    copy = tmp_path / "copied"
    shutil.copytree(history.backup, copy)
    return copy


def opened(path: Path) -> SealedTarget:
    return SealedTarget(DirectoryTarget(path))


def silent(what: str, done: int, total: int) -> None:
    assert done <= total


def restored(
    target: SealedTarget | Path, directory: Path, moment: Moment = ALL, *, is_recent: bool = False
) -> Restored:
    """Restore, and compare the tables with the replay of what was restored."""
    target = opened(target) if isinstance(target, Path) else target
    found = restore(target, Config(data_directory=str(directory)), moment, is_recent=is_recent, progress=silent)
    report = verify_directory(directory)
    assert report.ok
    assert (report.events, report.frontier, report.begins) == (found.position, found.position, found.first)
    return found


@pytest.mark.parametrize("position", [1, 2, BASE_AT - 3, BASE_AT + 2, BASE_AT + 5, ROWS + 1, ROWS + 2])
def test_every_position_comes_back(history: History, tmp_path: Path, position: int) -> None:
    found = restored(history.backup, tmp_path / "data", Moment(position=position))
    assert (found.position, found.hash) == (position, history.hashes[position])


@pytest.mark.parametrize("before_us", [0, 1])
def test_a_time_has_what_was_committed_up_to_it(history: History, tmp_path: Path, before_us: int) -> None:
    moment = parse_moment(exact_time(history.commit_ts[30] - before_us))
    found = restored(history.backup, tmp_path / "data", moment, is_recent=True)
    assert found.hash == history.hashes[30 - before_us]
    assert found.first > 1


def test_moments_that_the_backup_does_not_have(history: History, tmp_path: Path) -> None:
    last = max(history.commit_ts)
    for moment, message in (
        (Moment(position=last + 1), f"the backup ends at position {last}"),
        (Moment(commit_ts=history.commit_ts[last] + 1), "whether anything was committed between"),
        (Moment(commit_ts=history.commit_ts[1] - 1), "the backup begins later"),
        (Moment(position=0), "the backup begins later"),
    ):
        with pytest.raises(BackupError, match=message):
            restored(history.backup, tmp_path / "data", moment)
    for text in ("yesterday", "2026-01-31T12:00:00"):
        with pytest.raises(BackupError, match="2026-01-31T12:00:00Z"):
            parse_moment(text)


def _flip(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def _cut(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-100])


def _empty(path: Path) -> None:
    path.write_bytes(b"")


@pytest.mark.parametrize("damage", [_flip, _cut, _empty, Path.unlink])
@pytest.mark.parametrize("place", ["events/*", "bases/*/*.sst", "bases/*/manifest", "boreal-backup.json"])
def test_a_damaged_object_is_refused_by_name(
    copied: Path, tmp_path: Path, damage: Callable[[Path], None], place: str
) -> None:
    """What is missing is another test's, but for files of a base."""
    files = sorted(copied.glob(place))
    damaged = files[len(files) // 2]
    if damage is Path.unlink and damaged.suffix != ".sst":
        return
    damage(damaged)
    for attempt in (lambda: restored(copied, tmp_path / "data"), lambda: verify(opened(copied), silent)):
        with pytest.raises((BackupError, CorruptData), match=re.escape(damaged.name)):
            attempt()


def test_missing_objects(copied: Path, tmp_path: Path, history: History) -> None:
    """Without a piece before the base, only the moments in it and before it are lost; without one behind it, all that follow."""
    pieces = read_backup(opened(copied)).pieces
    base = read_backup(opened(copied)).bases[0]
    before, behind = pieces[1], next(piece for piece in pieces if piece.first > base.position)
    (copied / before.name).unlink()
    with pytest.raises(CorruptData, match=f"lacks events between the positions {before.first - 1} and"):
        verify(opened(copied), silent)
    found = restored(copied, tmp_path / "later")
    assert (found.first, found.hash) == (before.last + 1, history.hashes[ROWS + 2])
    assert restored(copied, tmp_path / "earlier", Moment(position=before.first - 1)).position == before.first - 1
    (copied / behind.name).unlink()
    for position in (before.last, behind.last, behind.last + 1):
        with pytest.raises(BackupError, match="lacks the events before position"):
            restored(copied, tmp_path / "data", Moment(position=position))
    shutil.rmtree(copied / base.folder)
    assert [span.last for span in spans(read_backup(opened(copied)))] == [before.first - 1]
    (copied / "boreal-backup.json").unlink()
    with pytest.raises(BackupError, match="and no backup of Boreal's"):
        restored(copied, tmp_path / "data")


def test_a_full_disk_says_so(history: History, tmp_path: Path) -> None:
    """A file system of a megabyte, where root can have one."""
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


def test_only_new_directories_are_written_and_only_whole_ones_used(history: History, tmp_path: Path) -> None:
    directory = tmp_path / "data"
    (directory / "journal").mkdir(parents=True)
    with pytest.raises(BackupError, match="is not empty: it holds journal"):
        restored(history.backup, directory)
    (directory / RESTORING_NAME).touch()
    with pytest.raises(RuntimeError, match="has not ended: run `boreal restore` again"), Server(tmp_path):
        pass
    (directory / "log").unlink(missing_ok=True)
    assert restored(history.backup, directory).position == ROWS + 2


def test_encrypted_with_the_operators_key(history: History, tmp_path: Path) -> None:
    recipients = [make_key(tmp_path / "right")]
    make_key(tmp_path / "wrong")
    plain, sealed = opened(history.backup), SealedTarget(DirectoryTarget(tmp_path / "sealed"), recipients)
    for item in plain.items(""):
        sealed.put(item.name if item.name == MARK else f"{item.name}.age", [plain.read(item.name)])
    for key, message in ((None, "its secret key is needed"), ("wrong", "cannot decrypt .*[.]age")):
        identities = read_identities(tmp_path / key if key else None)
        with pytest.raises(BackupError, match=message):
            restored(SealedTarget(DirectoryTarget(tmp_path / "sealed"), (), identities), tmp_path / "data")
    identities = read_identities(tmp_path / "right")
    found = restored(SealedTarget(DirectoryTarget(tmp_path / "sealed"), (), identities), tmp_path / "data")
    assert found.hash == history.hashes[found.position]


def new_target(history: History, path: Path) -> Path:
    """Make an empty target for the stopped node, which cannot tell its database's name."""
    return shutil.copytree(history.backup, path, ignore=shutil.ignore_patterns("events", "bases"))


def run_boreal(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-m", "deploy.cli", *arguments]
    return subprocess.run(words, env=foreign_environment(), capture_output=True, text=True, check=False, umask=0o022)


def test_an_encrypted_target_accepts_no_plaintext(tmp_path: Path) -> None:
    key, target = make_key(tmp_path / "key"), tmp_path / "backup"
    with Server(tmp_path / "node") as server, server.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT 'first secret' AS note")
        assert run_boreal("backup", target, "--data", server.data, "--encrypt-to", key).returncode == 0
        connection.execute("INSERT INTO t VALUES ('second secret')")
        assert run_boreal("backup", target, "--data", server.data, "--base").returncode == 0
        with pytest.raises(BackupError, match=f"is encrypted to {key}"):
            Taker(SealedTarget(DirectoryTarget(target), [make_key(tmp_path / "other")]), server.data)
    files = [path for path in target.rglob("*") if path.is_file()]
    assert [path.name for path in files if path.suffix != ".age" or b"secret" in path.read_bytes()] == [MARK]
    assert run_boreal("restore", target, "--data", tmp_path / "restored", "--key", tmp_path / "key").returncode == 0
    for directory in (target, server.data, tmp_path / "restored"):
        paths = [path for path in (directory, *directory.rglob("*")) if path.name != "backup.json"]
        assert [path for path in paths if path.stat().st_mode & 0o077] == []
    assert len(read_backup(opened(target)).bases) == 1


def test_targets_from_before_recipients_were_recorded(history: History, copied: Path, tmp_path: Path) -> None:
    key, target = make_key(tmp_path / "key"), new_target(history, tmp_path / "sealed")
    Taker(SealedTarget(DirectoryTarget(target), [key]), history.data).advance()
    mark = json.loads((target / MARK).read_text())
    (target / MARK).write_text(json.dumps({"format": 1, "database": mark["database"]}))
    with pytest.raises(BackupError, match="give them once with --encrypt-to"):
        Taker(opened(target), history.data)
    shutil.copytree(target / EVENTS, copied / EVENTS, dirs_exist_ok=True)
    assert "are not encrypted" in run_boreal("backup", "list", copied).stdout


def test_a_running_backup_notices_that_the_target_is_encrypted_now(history: History, tmp_path: Path) -> None:
    target = new_target(history, tmp_path / "sealed")
    earlier = Taker(opened(target), history.data)
    Taker(SealedTarget(DirectoryTarget(target), [make_key(tmp_path / "key")]), history.data)
    assert earlier.advance()
    assert {path.suffix for path in (target / EVENTS).iterdir()} == {".age"}


def test_no_plaintext_is_in_a_temporary_file(history: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whenever an object is stored or has been checked, every named and unnamed temporary file is searched."""
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    searched = []

    def search(*_: object) -> None:
        assert list(temporary.iterdir()) == []  # so a killed process leaves nothing either
        for path in Path("/proc/self/fd").iterdir():
            if str(temporary) in os.path.realpath(path):
                searched.append(path)
                assert b"x" * 400 not in path.read_bytes()

    class Searching(DirectoryTarget):
        def put(self, name: str, file: Path) -> None:
            search()
            super().put(name, file)

    target = Searching(new_target(history, tmp_path / "sealed"))
    Taker(SealedTarget(target, [make_key(tmp_path / "key")]), history.data).advance()
    verify(SealedTarget(target, (), read_identities(tmp_path / "key")), search)
    assert len(searched) >= 3


@pytest.mark.parametrize("damage", [_flip, _cut, _empty])
def test_a_damaged_encrypted_object_is_refused(
    history: History, tmp_path: Path, damage: Callable[[Path], None]
) -> None:
    target = DirectoryTarget(new_target(history, tmp_path / "sealed"))
    Taker(SealedTarget(target, [make_key(tmp_path / "key")]), history.data).advance()
    damage(next((tmp_path / "sealed" / EVENTS).iterdir()))
    with pytest.raises(BackupError, match="cannot decrypt .*[.]age"):
        verify(SealedTarget(target, (), read_identities(tmp_path / "key")), silent)


def test_an_error_while_encrypting_stores_nothing(tmp_path: Path) -> None:
    def chunks() -> Iterator[bytes]:
        yield b"x" * 100_000
        raise CorruptData("the journal is damaged")

    target = SealedTarget(DirectoryTarget(tmp_path / "sealed"), [make_key(tmp_path / "key")])
    with pytest.raises(CorruptData):
        target.put("events/piece.age", chunks())
    assert target.items("") == []


def test_following_a_growing_journal_reads_little(history: History, tmp_path: Path) -> None:
    """The node appends right after the reader has found the end. That must not cost the rest of the 64 MB file."""
    source = EventLog(SystemDisk(), str(history.data / "journal" / "events"), segment_bytes=0)
    records = [found.record for found in source.records(1)][:10]
    source.abandon()
    log = EventLog(SystemDisk(), str(tmp_path / "journal" / "events"))
    reader = JournalReader(tmp_path)
    place = reader.place_before(1)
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
    """The process that took the backup."""


class Ending(DirectoryTarget):
    """A target whose user ends before one of the steps that change something."""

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
    """A piece has two events, as if the journal grew while it is backed up."""

    def write_small(reader: JournalReader, begin: Place, through: int | None = None) -> Written:
        return next_piece(reader, begin, through or begin.position + 2)

    monkeypatch.setattr(create, "next_piece", write_small)


@pytest.mark.usefixtures("small_pieces")
def test_a_backup_that_ends_anywhere_can_be_used(history: History, tmp_path: Path) -> None:
    """It ends before each of its steps, some further than the time before; who comes after goes on."""
    backup = tmp_path / "backup"
    backup.mkdir()
    shutil.copy(history.backup / "boreal-backup.json", backup)
    last = ended = 0
    for attempt in range(200):
        try:
            taker = Taker(SealedTarget(Ending(backup, attempt % 4 + 1)), history.data)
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
    assert len(verify(opened(backup), silent).pieces) < 2 * MERGED_MIN
    assert restored(backup, tmp_path / "data").hash == history.hashes[ROWS + 2]


@pytest.mark.usefixtures("small_pieces")
def test_two_members_back_up_at_once(history: History, tmp_path: Path) -> None:
    """Neither knows of the other; one begins later."""
    shutil.copytree(history.backup, tmp_path / "backup", ignore=shutil.ignore_patterns("events", "bases"))
    first, second = [Taker(opened(tmp_path / "backup"), history.data) for _ in range(2)]
    for _ in range(5):
        first.advance()
    while first.advance() + second.advance():
        pass
    verify(opened(tmp_path / "backup"), silent)
    assert restored(tmp_path / "backup", tmp_path / "data").hash == history.hashes[ROWS + 2]


@given(st.lists(st.integers(300, 9_000_000), max_size=300))
def test_pieces_stay_few_and_are_seldom_written_again(sizes: list[int]) -> None:
    pieces: list[Piece] = []
    written = 0
    for number, size in enumerate(sizes, 1):
        pieces.append(Piece(number, number, number, "", "", str(number), size))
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


def test_what_is_too_old_goes(copied: Path, tmp_path: Path, history: History) -> None:
    """What came before the newest base that is old enough; nothing where there is no such base."""
    target = opened(copied)
    base = read_backup(target).bases[0]
    assert expire(target, base.commit_ts - 1) == ([], [])
    _, pieces = expire(target, base.commit_ts)
    assert pieces
    verify(target, silent)
    assert restored(copied, tmp_path / "old", Moment(position=base.position)).hash == history.hashes[base.position]
    assert restored(copied, tmp_path / "new").hash == history.hashes[ROWS + 2]
    with pytest.raises(BackupError, match="lacks the events before position"):
        restored(copied, tmp_path / "older", Moment(position=base.position - 1))


def test_other_objects_and_other_databases(history: History, tmp_path: Path) -> None:
    """Only what is empty or holds this database's backup is written to."""
    assert restored(history.backup, tmp_path / "node" / "data", Moment(position=ROWS)).position == ROWS
    (tmp_path / "letters").mkdir()
    (tmp_path / "letters" / "to a friend").write_text("Dear …")
    with Server(tmp_path / "node") as server:
        with server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM item").fetchone() == (ROWS - 1,)
            connection.execute("INSERT INTO item VALUES (-1, 'elsewhere')")
        with pytest.raises(BackupError, match="holds to a friend, and no backup"):
            Taker(opened(tmp_path / "letters"), server.data)
        with pytest.raises(OtherHistory, match="it needs a target of its own"):
            Taker(opened(history.backup), server.data)
        Taker(opened(tmp_path / "own"), server.data).advance()
    with pytest.raises(OtherHistory, match="another timeline"):  # it is stopped, and cannot say its name
        Taker(opened(history.backup), server.data).advance()
    assert restored(tmp_path / "own", tmp_path / "again").position > ROWS


@soak
def test_a_real_object_store(tmp_path: Path) -> None:
    """By the command, as an operator does it: a backup that follows, and one of its moments."""
    with bucket() as environment, Server(tmp_path / "node") as server:
        command = [sys.executable, "-m", "deploy.cli"]
        follow = subprocess.Popen(
            [*command, "backup", "s3://backups/main", "--data", server.data, "--follow", "--every", "0.2", "--base"],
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
                (moment,) = (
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
            [*command, "restore", "s3://backups/main", "--data", server.data, "--at", str(moment)],
            env={**foreign_environment(), **environment},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        server.start()
        with server.connect() as connection:
            assert connection.execute("SELECT count(*) FROM item").fetchone() == (50,)
