"""A base snapshot whose ranges are at different positions restores to the same state as a replay of the journal.

Method: one node writes a history with updates, deletes, dropped and rewritten tables and a large transaction. Storage
nodes are stood in for by replaying that journal into views of key ranges, each up to a position of its own, and by
collecting their garbage. `BackupWriter` stores them, and `verify_directory` compares each restore with a replay.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from deploy.server import config
from deploy.server.admin.api import ControlFile, RangeLocation, RangeLocations, fetch_position
from deploy.server.backup import create, prune, range_copies, shares, verify_cluster
from deploy.server.backup.create import BackupWriter
from deploy.server.backup.journal_reader import JournalReader
from deploy.server.backup.listing import RANGES, Base, begun_ns
from deploy.server.backup.manifests import read_manifest
from deploy.server.backup.parts import read_parts
from deploy.server.backup.planning import RestorePoint, plan
from deploy.server.backup.prune import expire, read_backup, spans, verify
from deploy.server.backup.rebuild import rebuild_view
from deploy.server.backup.restore import restore
from deploy.server.backup.segments import next_segment
from deploy.server.backup.target import BackupError, Unreachable
from deploy.server.backup.upload_requests import Refused, UploadChannels, UploadRequest
from deploy.server.data.verify import verify_directory, verify_storage_node
from journal.configuration import Peer
from journal.errors import CorruptData
from storage.catalog.objects import Table
from storage.comparison import apply_all, compare, contents, differing_versions
from storage.encoding import keys
from storage.encoding.bounds import ALL_KEYS, NO_KEYS, SYSTEM_KEYS, Bounds
from storage.ranges.range_map import END_KEY, FIRST_KEY, RangeMap
from storage.ranges.transfer import RangeUnavailable
from storage.view import StorageView
from tests.deploy.server.backup.test_backup import opened, restored, silent
from tests.member import load_member
from tests.server import Server

pytestmark = pytest.mark.xdist_group("by range")

STATEMENTS = [
    "CREATE TABLE item (id integer PRIMARY KEY, body text, name text UNIQUE)",
    # Updates of the rows with a large body are patches, which need the previous version.
    "INSERT INTO item SELECT n, CASE WHEN n % 6 = 0 THEN repeat(md5(n::text), 100 + n % 4 * 300) END, 'item ' || n "
    "FROM generate_series(1, 60) n",
    "CREATE TABLE early AS SELECT generate_series(1, 20) AS n",
    "CREATE TABLE late AS SELECT generate_series(1, 20) AS n",
    "UPDATE item SET name = name || 'a' WHERE id % 2 = 0",
    "DELETE FROM item WHERE id % 10 = 5",
    "DROP TABLE early",
    "UPDATE item SET name = name || 'b' WHERE id % 4 = 0",  # the oldest part is here
    "DELETE FROM item WHERE id % 10 = 2",
    "TRUNCATE late",
    "INSERT INTO item (id, name) VALUES (5, 'again'), (45, 'once more')",
    "CREATE TABLE wide AS SELECT n, repeat('x', 4000) AS filler FROM generate_series(1, 600) n",
    "UPDATE item SET name = name || 'c' WHERE id % 3 = 0",  # the newest part is here
    "DELETE FROM wide WHERE n > 10",
    "INSERT INTO late VALUES (1); UPDATE item SET name = name || 'd' WHERE id % 6 = 0",
]
OLDEST, NEWEST = 7, 12
MEMBERS = "n1=127.0.0.1:1"


class History(NamedTuple):
    """A node's data directory, the position after each statement, the ranges, and a backup with one base by range."""

    data: Path
    positions: list[int]
    ranges: list[Bounds]
    backup: Path
    base: Base


def replay(data: Path, path: Path, bounds: Bounds, position: int, *, collects: bool = False) -> None:
    with closing(StorageView(path, bounds=bounds)) as view:
        apply_all(view, JournalReader(data).events(0, position))
        while view.move_to_history(view.snapshot + 1):
            pass
        while collects and view.collect(view.snapshot + 1):
            pass


class Cluster:
    """Stands in for a member without tables and for the storage nodes s1 and s2.

    Attributes:
        positions: The positions of the next copies. A copy at position 0 is refused, as during a move.
        wrong: The nodes on which the row with the name "item 1" is flipped.
    """

    def __init__(self, data: Path, ranges: list[Bounds], oldest: int, positions: list[int], scratch: Path) -> None:
        self.data, self.ranges, self.oldest, self.positions, self.scratch = data, ranges, oldest, positions, scratch
        self.wrong: set[str] = set()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        for module in (create, verify_cluster):
            patch.setattr(module, "borrow_checkpoint", self.borrow_checkpoint)
            patch.setattr(module, "read_control_file", lambda _: ControlFile("", "", "shop", is_partial=True))
        patch.setattr(range_copies, "fetch_range_locations", self.locations)
        patch.setattr(range_copies, "_fetch", self.fetch)
        patch.setattr(range_copies, "RETRY_SECONDS", 0)
        patch.setattr(UploadChannels, "_call", self.refuse)

    async def refuse(self, peer: Peer, request: UploadRequest) -> Refused:
        return Refused("it has no archive", cannot_upload=True)

    @contextmanager
    def borrow_checkpoint(self, directory: Path, *, oldest: bool = False) -> Iterator[Path]:
        path = self.scratch / "system"
        if not path.exists():
            replay(self.data, path, SYSTEM_KEYS, self.oldest)
        yield path

    def locations(self, directory: Path) -> RangeLocations:
        peers = [Peer("s1", "", 0), Peer("s2", "", 0)]
        return RangeLocations("shop", "n1", "", None, [RangeLocation(*each, peers) for each in self.ranges])

    async def fetch(self, locations: RangeLocations, peer: Peer, bounds: Bounds, path: Path) -> None:
        position = self.positions.pop(0)
        if not position:
            raise RangeUnavailable(f"{peer.name} has no copy of the range")
        replay(self.data, path, bounds, position, collects=peer.name == "s1")
        with closing(StorageView(path, bounds=bounds)) as view:
            for stored, value in list(contents(view)):
                if peer.name in self.wrong and value.endswith(b"item 1"):
                    view.written_database().raw[stored] = value.replace(b"item 1", b"itex 1")


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> History:
    directory = tmp_path_factory.mktemp("by_range")
    with Server(directory / "node") as server, server.connect() as connection:
        positions = []
        for statement in STATEMENTS:
            connection.execute(statement)
            positions.append(fetch_position(server.data))
    with closing(StorageView(server.data / "view")) as view:
        (item,) = [each for each in view.catalogs.tables() if isinstance(each, Table) and each.name == "item"]
        rows = [stored[:-8] for stored, _ in contents(view) if stored.startswith(keys.prefix(item.storage, 0))]
    edges = [FIRST_KEY, rows[20], keys.prefix(item.storage, 1), keys.prefix(item.storage + 1, 0), END_KEY]
    ranges = [Bounds(*pair) for pair in pairwise(edges)]
    oldest = positions[OLDEST]
    # The second range has moved away from both nodes briefly, and one replica of the third lags.
    copies = [positions[NEWEST], 0, 0, oldest, oldest - 1, positions[NEWEST - 1], positions[NEWEST - 3]]
    with pytest.MonkeyPatch.context() as patch:
        Cluster(server.data, ranges, oldest, copies, directory).install(patch)
        patch.setattr(create, "mergeable", lambda _: [])
        patch.setattr(create, "next_segment", lambda reader, place: next_segment(reader, place, place.position + 1))
        writer = BackupWriter(opened(directory / "backup"), server.data)
        while writer.advance():
            pass
        base = writer.take_base()
    assert not copies
    return History(server.data, positions, ranges, directory / "backup", base)


@pytest.fixture
def pruned(history: History, tmp_path: Path) -> Path:
    """Return a copy of the backup without the segments that its base snapshot replaces."""
    copy = shutil.copytree(history.backup, tmp_path / "pruned")
    expire(opened(copy), time.time_ns() // 1000)
    return copy


def test_segments_are_kept_from_the_oldest_part_and_restores_start_at_the_newest(
    history: History, pruned: Path, tmp_path: Path
) -> None:
    oldest, newest = history.positions[OLDEST], history.positions[NEWEST]
    listing = verify(opened(pruned), silent)
    assert [(base.oldest, base.position) for base in listing.bases] == [(oldest, newest)]
    assert listing.segments[0].first == oldest
    assert [span[:2] for span in spans(listing)] == [(newest, history.positions[-1])]
    with pytest.raises(Unreachable):
        restored(pruned, tmp_path / "early", RestorePoint(position=newest - 1))
    for segment in listing.segments[:2]:
        (pruned / segment.name).unlink()
    assert not spans(read_backup(opened(pruned)))
    writer = BackupWriter(opened(pruned), history.data)
    assert (writer.is_restorable, writer.base_is_due) == (False, True)
    with pytest.raises(Unreachable):
        restored(pruned, tmp_path / "gap")


@pytest.mark.parametrize("statement", [NEWEST, -1])
def test_merged_ranges_equal_a_replay(history: History, pruned: Path, tmp_path: Path, statement: int) -> None:
    position = history.positions[statement]
    assert restored(pruned, tmp_path / "data", RestorePoint(position=position)).position == position
    replay(history.data, tmp_path / "replay", ALL_KEYS, position, collects=True)
    with closing(StorageView(tmp_path / "data" / "view")) as view, closing(StorageView(tmp_path / "replay")) as wanted:
        assert not differing_versions(view, wanted)
        assert view.horizon == history.base.commit_ts
        while view.collect(view.snapshot + 1):
            pass
        assert list(contents(view)) == list(contents(wanted)), "some garbage is not in the queue"


def test_shares_with_other_bounds_than_the_parts_equal_a_replay(
    history: History, pruned: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    edges = [FIRST_KEY, history.ranges[2].low, keys.successor(history.ranges[3].low[:4]), END_KEY]
    ranges = [Bounds(*pair) for pair in pairwise(edges)]
    monkeypatch.setattr(shares, "_ranges", lambda _: ranges)  # a single node has no map
    target, point = opened(pruned), RestorePoint(position=history.positions[-2])
    planned = plan(read_backup(target), point, is_recent=True, is_witness=False)
    member, *nodes = [config.Config.of(data_directory=str(tmp_path / name)) for name in ("member", "s0", "s1")]
    assert shares.restore_member(target, member, planned, point) == (point.position, 3)
    assert verify_directory(tmp_path / "member").ok
    for number, node in enumerate(nodes):
        shares.restore_share(target, node, point.position, number, 2)
    for number, bounds in enumerate(ranges):
        replay(history.data, replayed := tmp_path / f"replay-{number}", bounds, point.position, collects=True)
        with (
            closing(StorageView(tmp_path / f"s{number % 2}/ranges/{number // 2}", bounds=bounds)) as view,
            closing(StorageView(replayed, bounds=bounds)) as wanted,
        ):
            assert (view.bounds, view.frontier) == (bounds, wanted.frontier)
            assert not differing_versions(view, wanted)


@pytest.mark.parametrize("is_missing", [True, False])
def test_an_incomplete_base_snapshot_replaces_nothing(history: History, tmp_path: Path, is_missing: bool) -> None:
    backup = shutil.copytree(history.backup, tmp_path / "backup")
    segments = read_backup(opened(backup)).segments
    file = backup / next(each.name for each in segments if each.first == history.base.oldest + 1)
    file.unlink() if is_missing else file.write_bytes(file.read_bytes()[::-1])
    assert expire(opened(backup), time.time_ns() // 1000) == ([], [])


def test_parts_are_abandoned_only_when_no_new_one_is_written(
    history: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = opened(shutil.copytree(history.backup, tmp_path / "backup"))
    target.remove([history.base.manifest])
    items = target.items(RANGES)
    newest_ns = max(begun_ns(item.name) for item in items)
    monkeypatch.setattr(prune, "expiry_time", lambda: time.time_ns() / 1e9 + 1)
    for now_ns, left in ((newest_ns - 1, items), (newest_ns + 1, [])):
        monkeypatch.setattr(time, "time_ns", lambda now_ns=now_ns: now_ns + round(prune.REMAINS_SECONDS) * 10**9)
        assert expire(target, 1 << 62) == ([], [])
        assert target.items(RANGES) == left


def test_a_damaged_part_is_named(history: History, pruned: Path, tmp_path: Path) -> None:
    part = read_parts(opened(pruned), history.base)[2]
    files = read_manifest(opened(pruned), part.base.manifest)
    file = pruned / next(each.object_name for each in files if each.name.endswith(".sst"))
    file.write_bytes(file.read_bytes()[:-1])
    for attempt in (lambda: verify(opened(pruned), silent), lambda: restored(pruned, tmp_path / "data")):
        with pytest.raises((CorruptData, BackupError), match=f"files/{file.name} is damaged"):
            attempt()


def test_a_lost_part_is_noticed_and_an_interrupted_base_snapshot_resumes(
    history: History, pruned: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target, last = opened(pruned), history.positions[-1]
    target.remove([read_parts(target, history.base)[2].base.manifest])
    cluster = Cluster(history.data, history.ranges, last, [last, last], tmp_path)
    cluster.install(monkeypatch)
    with pytest.raises(IndexError):  # at the third copy
        BackupWriter(target, history.data).take_due_base()
    cluster.positions += [last, last]
    BackupWriter(target, history.data).take_due_base()
    assert restored(pruned, tmp_path / "data").position == last


def restore_node(backup: Path, path: Path, role: str, point: RestorePoint, names: tuple[str, ...]) -> None:
    settings = {"members": MEMBERS, "peer_tls": "off", "roles": role, "node_name": path.name, "data_directory": path}
    settings |= {"peer_port": 2} if role == "storage" else {}
    environment = {f"BOREAL_{key.upper()}": str(value) for key, value in settings.items()}
    loaded = load_member(None, environment, {})
    restore(opened(backup), loaded, point, is_recent=True, progress=silent, storage_nodes=names)


def test_storage_nodes_share_the_ranges(history: History, pruned: Path, tmp_path: Path) -> None:
    point = RestorePoint(position=history.positions[-2])
    for name, role in (("n1", "journal"), ("s1", "storage"), ("s2", "storage")):
        restore_node(pruned, tmp_path / name, role, point, ("s2", "s1"))
    report = verify_directory(tmp_path / "n1")
    assert (report.ok, report.has_tables, report.events) == (True, False, point.position + 1)
    with closing(StorageView(tmp_path / "n1" / "view", bounds=NO_KEYS)) as view:
        new_map = RangeMap.read(view.store, view.snapshot)
    assert [Bounds(each.low, each.high) for each in new_map.ranges] == history.ranges
    assert sorted(new_map.nodes) == ["s1", "s2"]
    found = {}
    with closing(StorageView(history.data / "view")) as whole:
        for path in tmp_path.glob("s?/ranges/*"):
            with closing(StorageView(path, bounds=NO_KEYS)) as view:
                assert view.frontier.position == point.position
                assert not differing_versions(view, whole)
                found[view.bounds.low] = [path.parts[-3]]
    assert found == {each.low: [one.node for one in each.replicas] for each in new_map.ranges}

    assert verify_storage_node(tmp_path / "s1").ok
    file = max((tmp_path / "s1" / "ranges").glob("*/*.sst"), key=lambda each: each.stat().st_size)
    with file.open("r+b") as damaged:
        damaged.write(b"damaged")
    (problem,) = verify_storage_node(tmp_path / "s1").problems
    assert f"{file.parent}: it is damaged" in problem


@pytest.mark.parametrize(
    ("name", "role", "names", "message"),
    [
        ("n1", "journal", (), "name the nodes that restore them"),
        ("n1", "journal,storage,frontend", ("s1",), "omit storage_nodes"),
        ("s3", "storage", ("s1",), "s3 is not in storage_nodes"),
        ("g1", "frontend", ("s1",), "keeps no data"),
    ],
)
def test_roles_must_fit_the_list_of_storage_nodes(
    history: History, tmp_path: Path, name: str, role: str, names: tuple[str, ...], message: str
) -> None:
    with pytest.raises(BackupError, match=message):
        restore_node(history.backup, tmp_path / name, role, RestorePoint(), names)
    assert not (tmp_path / name).exists()


def test_a_whole_base_snapshot_is_not_restored_into_storage_nodes(history: History, tmp_path: Path) -> None:
    target = opened(shutil.copytree(history.backup, tmp_path / "backup"))
    replay(history.data, tmp_path / "whole", ALL_KEYS, history.positions[-1])
    whole = BackupWriter(target, history.data).put_base(tmp_path / "whole")
    assert [base.folder for base in expire(target, whole.commit_ts)[0]] == [history.base.folder]
    assert not target.items(RANGES)
    with pytest.raises(BackupError, match="one host must restore them all"):
        restore_node(tmp_path / "backup", tmp_path / "n1", "journal", RestorePoint(), ("s1",))


def test_a_partial_view_is_never_stored_as_a_whole_base_snapshot(history: History, tmp_path: Path) -> None:
    replay(history.data, tmp_path / "system", SYSTEM_KEYS, history.positions[0])
    writer = BackupWriter(opened(shutil.copytree(history.backup, tmp_path / "backup")), history.data)
    with pytest.raises(CorruptData, match="all keys"):
        writer.put_base(tmp_path / "system")


@pytest.mark.parametrize("source", ["journal", "backup"])
def test_a_flipped_row_is_named(
    history: History, pruned: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    positions = history.positions[OLDEST : OLDEST + 2 * len(history.ranges)]
    cluster = Cluster(history.data, history.ranges, positions[0], positions[::-1], tmp_path)
    cluster.install(monkeypatch)
    cluster.wrong = {"s2"}
    target = opened(pruned) if source == "backup" else None
    report = verify_cluster.verify_cluster(history.data, target, checks_tables=target is None)
    row = "the row (id)=(1) of public.item in database postgres"
    assert [each.partition(" on ")[2] for each in report.problems] == [
        f"s2: {row} differs from a replay of the {source}"
    ]
    assert len(report.passed) == len(history.ranges) - 1
    assert "stop its node" in report.to_text()
    if target is None:
        assert report.integrity is not None
        assert (report.integrity.row_count, report.integrity.violations) == (50 + 1 + 10, [])


@pytest.mark.parametrize("case", ["merged", "system", "all", "lost files"])
def test_a_view_is_rebuilt_from_manifests(history: History, tmp_path: Path, case: str) -> None:
    merged = Bounds(history.ranges[1].low, keys.prefix(1 << 20, 0))
    bounds = {"system": SYSTEM_KEYS, "all": ALL_KEYS}.get(case, merged)
    target = opened(shutil.copytree(history.backup, tmp_path / "backup"))
    if case == "lost files":
        shutil.rmtree(tmp_path / "backup" / "files")
    else:
        target.remove([read_backup(target).segments[0].name])  # a replay from position 1 is then impossible
    position = rebuild_view(target, bounds, tmp_path / "built").position
    assert position >= history.positions[-1]
    replay(history.data, tmp_path / "replayed", bounds, position)
    with (
        closing(StorageView(tmp_path / "built", bounds=bounds)) as built,
        closing(StorageView(tmp_path / "replayed", bounds=bounds)) as replayed,
    ):
        assert (built.bounds, compare(built, replayed)) == (bounds, [])
