"""Storage nodes upload their own ranges, and no fault of one of them spoils or stops a base snapshot.

Method: each storage node is a real `RangeUploader` with a port of its own, over views that are replays of one journal.
Faults are injected into its archive, its files and its port. Each base snapshot is restored and compared with the
tables of the node that wrote the journal. The last tests use real processes.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest

from deploy.server.admin.api import RangeLocation, RangeLocations, fetch_range_locations
from deploy.server.backup import range_copies, range_uploads
from deploy.server.backup.create import BackupWriter, decode_mark, read_through
from deploy.server.backup.encryption import SUFFIX, EncryptingTarget, make_key, read_identities
from deploy.server.backup.listing import FILES, RANGES, Base
from deploy.server.backup.manifests import FileUploader, read_manifest
from deploy.server.backup.parts import read_parts
from deploy.server.backup.planning import RestorePoint
from deploy.server.backup.prune import read_backup, verify
from deploy.server.backup.replay import download_tables
from deploy.server.backup.restore import restore
from deploy.server.backup.target import BackupError, BucketTarget, DirectoryTarget
from deploy.server.backup.upload_requests import Refused, UploadChannels, UploadRequest
from deploy.server.config import Config
from deploy.server.node import range_uploader
from deploy.server.node.range_uploader import RangeUploader
from journal.channel import Endpoint
from journal.configuration import Peer
from journal.errors import CorruptData
from journal.runtime.host import real_environment
from storage.comparison import differing_versions
from storage.encoding.bounds import ALL_KEYS, Bounds
from storage.ranges.storage_node import StorageNode
from storage.view import StorageView
from tests.bucket import bucket
from tests.deploy.control.fleet.fleets import until
from tests.deploy.server.backup.test_backup import opened, silent
from tests.deploy.server.backup.test_by_range import Cluster, History, replay
from tests.deploy.server.backup.test_by_range import history as history
from tests.deploy.server.backup.test_ranges_end_to_end import boreal
from tests.member import load_member
from tests.server import ScaleOut, Server, free_port

pytestmark = pytest.mark.xdist_group("range uploads")

CALL, PUT_FILES, FETCH = UploadChannels._call, FileUploader.put_files, range_copies._fetch


class Node:
    """A storage node without its journal client.

    Attributes:
        asked, damaged: The keys whose views it has been asked for, and the views that it has reported as damaged.
        before_put, after_put: Called in its upload's thread.
    """

    def __init__(self, directory: Path, views: list[StorageView]) -> None:
        self.directory, self.views = directory, views
        self.peer = Peer(directory.name, "127.0.0.1", free_port())
        self.endpoint = Endpoint(real_environment(), "shop", self.peer.name, "")
        self.uploader: RangeUploader | None = None
        self.may_upload = True
        self.asked: list[bytes] = []
        self.damaged: list[StorageView] = []
        self.before_put: Callable[[], object] = int
        self.after_put: Callable[[], object] = int
        self._numbers = itertools.count()

    async def start(self, settings: Config) -> None:
        if settings.archive.archive:
            self.uploader = RangeUploader(self.endpoint, cast(StorageNode, self), settings, lambda: self.may_upload)
        await self.endpoint.listen(self.peer.host, self.peer.port)

    async def stop(self) -> None:
        if self.uploader is not None:
            await self.uploader.close()
        await self.endpoint.close()

    def replica_for(self, key: bytes) -> StorageView | None:
        return next((view for view in self.views if view.bounds.low <= key < view.bounds.high), None)

    def current_view(self, key: bytes) -> StorageView | None:
        self.asked.append(key)
        return self.replica_for(key)

    def unused_path(self) -> Path:
        return self.directory / f"{next(self._numbers)}.new"

    def replace_damaged(self, view: StorageView) -> None:
        self.damaged.append(view)


class Site:
    """A member's archive and its storage nodes, each of which has every range in the map.

    Attributes:
        copies: The stand-in for the member, whose `positions` shrink with each range that the member copies.
    """

    def __init__(self, history: History, replays: Path, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self.history, self.replays, self.directory = history, replays, directory
        self.archive = shutil.copytree(
            history.backup, directory / "archive", ignore=shutil.ignore_patterns(FILES, RANGES)
        )
        self.nodes: list[Node] = []
        self.ranges = history.ranges
        self.released = threading.Event()
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()
        last = history.positions[-1]
        self.copies = Cluster(history.data, history.ranges, last, [last] * 20, directory)
        self.copies.install(patch)
        self.writer = BackupWriter(opened(self.archive), history.data)

        def put_files(files: FileUploader, path: Path, now_ns: int | None = None) -> object:
            node = next((each for each in self.nodes if each.directory == path.parent), None)
            if node is None:
                return PUT_FILES(files, path, now_ns)
            node.before_put()
            stored = PUT_FILES(files, path, now_ns)
            node.after_put()
            return stored

        patch.setattr(FileUploader, "put_files", put_files)
        patch.setattr(UploadChannels, "_call", CALL)
        patch.setattr(range_copies, "fetch_range_locations", self.locations)
        patch.setattr(range_copies, "RETRY_SECONDS", 0.01)
        patch.setattr(range_uploads, "PATIENCE_SECONDS", 1e9)

    def locations(self, directory: Path) -> RangeLocations:
        peers = [node.peer for node in self.nodes]
        return RangeLocations("shop", "n1", "", None, [RangeLocation(*each, peers) for each in self.ranges])

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        return asyncio.run_coroutine_threadsafe(work, self.loop).result()

    def add(self, ranges: list[Bounds] | None = None, **settings: Any) -> Node:
        directory, views = self.directory / f"s{len(self.nodes) + 1}", []
        for bounds in self.history.ranges if ranges is None else ranges:
            if not (source := self.replays / str(bounds)).exists():
                replay(self.history.data, source, bounds, self.history.positions[-1])
            views.append(StorageView(shutil.copytree(source, directory / source.name), bounds=bounds))
        node = Node(directory, views)
        usual = {"archive": str(self.archive), "cluster": decode_mark(opened(self.archive)).database}
        self.run(node.start(Config.of(**usual | settings)))
        self.nodes.append(node)
        return node

    def close(self) -> None:
        self.released.set()
        for node in self.nodes:
            self.run(node.stop())
            for view in node.views:
                view.close()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()

    @property
    def copied_count(self) -> int:
        return 20 - len(self.copies.positions)

    def take(self) -> Base:
        base = self.writer.take_base()
        self.check(base)
        return base

    def check(self, base: Base, target: EncryptingTarget | None = None) -> None:
        """Restore a base snapshot, and compare it with the tables of the node that wrote the journal."""
        download_tables(target or opened(self.archive), base, path := self.directory / "restored", silent)
        with closing(StorageView(path)) as view, closing(StorageView(self.history.data / "view")) as wanted:
            assert not differing_versions(view, wanted)
        shutil.rmtree(path)


@pytest.fixture(scope="module")
def replays(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("replays")


@pytest.fixture
def site(history: History, replays: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with closing(Site(history, replays, tmp_path, monkeypatch)) as made:
        yield made


def table_files(site: Site, base: Base) -> set[str]:
    parts = read_parts(target := opened(site.archive), base)[1:]
    files = [file for part in parts for file in read_manifest(target, part.base.manifest)]
    return {file.object_name for file in files if file.name.endswith(".sst")}


def test_nodes_upload_concurrently_and_only_new_files(site: Site) -> None:
    first, second = site.add(), site.add()
    both = threading.Barrier(2)

    def meet(node: Node) -> None:
        node.before_put = int
        both.wait()

    first.before_put, second.before_put = lambda: meet(first), lambda: meet(second)
    base = site.take()
    assert sorted(first.asked + second.asked) == [each.low for each in site.ranges]
    assert site.writer.range_progress == "4 ranges are done"

    assert table_files(site, site.take()) == table_files(site, base)
    assert not set(first.asked) & set(second.asked)
    assert site.copied_count == 0
    assert not list(site.directory.glob("s?/*.new"))


@pytest.mark.parametrize("change", ["split", "merged", "moved"])
def test_the_map_may_differ_from_the_replicas(site: Site, change: str) -> None:
    ranges = site.history.ranges
    halves = [Bounds(ranges[0].low, ranges[1].high), Bounds(ranges[2].low, ranges[3].high)]
    if change == "split":
        site.add(), site.add()
        site.ranges = halves
    elif change == "merged":
        site.add(halves), site.add([ranges[0], Bounds(ranges[1].low, ranges[2].high), ranges[3]])
    else:
        site.add(ranges[::2]), site.add(ranges[1::2])
    site.take()
    assert site.copied_count == 0


@pytest.mark.parametrize("fault", ["dead", "killed", "stalled", "slow", "damaged", "failing"])
def test_another_replica_takes_over(site: Site, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    def fail() -> None:
        raise BackupError("access denied")

    faulty, _ = site.add(), site.add()
    if fault == "dead":
        site.run(faulty.stop())
    elif fault == "killed":
        faulty.before_put = lambda: site.run(faulty.endpoint.close())
    elif fault == "failing":
        faulty.before_put = fail
    elif fault == "damaged":
        for file in faulty.directory.glob("*/*.sst"):
            with file.open("r+b") as damaged:
                damaged.write(b"damaged")
    elif fault == "slow":
        faulty.before_put = site.released.wait
        monkeypatch.setattr(range_uploads, "PATIENCE_SECONDS", 0.1)
    else:
        faulty.before_put = stall(site, monkeypatch)
    site.take()
    assert site.copied_count == 0
    assert bool(faulty.asked) == (fault != "dead")
    assert len(faulty.damaged) == (len(faulty.asked) if fault == "damaged" else 0)
    until(lambda: not list(faulty.directory.glob("*.new")))


def stall(site: Site, patch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Return a step that never ends, and that looks as if it had begun long ago. No other upload can time out."""

    def step() -> None:
        cast(Any, threading.current_thread()).stepped_at -= range_uploader.TRANSFER_SECONDS_MAX
        site.released.wait()

    patch.setattr(range_uploader, "WATCH_SECONDS", 0.01)
    return step


@pytest.mark.parametrize(
    ("case", "reason"),
    [
        ("no archive", "has no archive, or runs an earlier release"),
        ("private directory", "is not the target of this backup"),
        ("other database", "is the archive of"),
        ("other key", "do not have the same keys"),
        ("no permission", "host has not confirmed"),
        ("one-way mirror", "files that it has uploaded are not in"),
        ("stalled", "has made no progress"),
    ],
)
def test_the_member_copies_what_no_replica_can_upload(
    site: Site, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, case: str, reason: str
) -> None:
    private = shutil.copytree(site.archive, site.directory / "private")
    before = sorted(private.rglob("*"))
    settings: dict[str, dict[str, Any]] = {
        "no archive": {"archive": ""},
        "private directory": {"archive": str(private)},
        "other database": {"cluster": "other"},
        "other key": {"archive_encrypt_to": (make_key(site.directory / "key"),)},
        "one-way mirror": {"archive": str(private)},
    }
    node = site.add(**settings.get(case, {}))
    if case == "one-way mirror":
        (private / RANGES).symlink_to(site.archive / RANGES)
    elif case == "no permission":
        node.may_upload = False
        monkeypatch.setattr(range_uploader, "WAIT_SECONDS_MAX", 0)
    elif case == "stalled":
        node.before_put = stall(site, monkeypatch)
    with caplog.at_level(logging.WARNING):
        site.take()
    assert site.copied_count == 4
    assert site.writer.range_progress.startswith("4 ranges are done, 4 of them through this member (s1: ")
    assert reason in site.writer.range_progress
    assert [reason in message for message in caplog.messages] == [True]
    assert case == "one-way mirror" or sorted(private.rglob("*")) == before


def test_files_that_are_pruned_meanwhile_are_uploaded_again(site: Site) -> None:
    def prune_once() -> None:
        node.after_put = int
        (max((site.archive / FILES).iterdir(), key=lambda each: each.stat().st_mtime_ns)).unlink()

    node = site.add()
    node.after_put = prune_once
    site.take()
    verify(opened(site.archive), silent)


def test_a_range_without_a_replica_fails_the_base_snapshot_which_resumes_later(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_copies, "COPY_SECONDS_MAX", -1)
    with pytest.raises(BackupError, match="it has no serving replica"):
        site.writer.take_due_base()
    node = site.add()
    lost = node.views.pop(1)
    with pytest.raises(BackupError, match=r"no replica could upload the range .*; s1: it has no replica"):
        site.writer.take_due_base()
    assert not read_backup(opened(site.archive)).bases

    node.views.append(lost)
    site.writer.take_due_base()
    site.check(*read_backup(opened(site.archive)).bases)
    assert [node.asked.count(each.low) for each in site.ranges] == [1, 2, 1, 1]


def test_a_part_that_is_damaged_and_cannot_be_deleted_is_not_resumed(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(range_copies, "COPY_SECONDS_MAX", -1)
    with pytest.raises(BackupError, match="it has no serving replica"):
        site.writer.take_due_base()
    [manifest] = opened(site.archive).items(RANGES)
    (site.archive / manifest.name).write_bytes(b"damaged")
    monkeypatch.setattr(DirectoryTarget, "remove", Mock(side_effect=BackupError("deletion is forbidden")))
    site.add()
    site.writer.take_due_base()
    site.check(*read_backup(opened(site.archive)).bases)


def test_uploads_are_encrypted_to_the_keys_of_the_archive(site: Site) -> None:
    site.add()
    store, key = DirectoryTarget(site.archive), site.directory / "key"
    base = BackupWriter(EncryptingTarget(store, [make_key(key)]), site.history.data).take_base()
    assert site.copied_count == 0
    assert all(item.name.endswith(SUFFIX) for item in store.items(FILES))
    site.check(base, EncryptingTarget(store, (), read_identities(key)))


def test_a_request_names_neither_a_target_nor_a_key(site: Site) -> None:
    node, target = site.add(), opened(site.archive)
    system = read_parts(target, site.take())[0].base
    before, usual = target.items(""), UploadRequest(site.ranges[0].low, 0, system.manifest, (), 1)
    with closing(UploadChannels(site.locations(site.directory))) as channels:
        own_key = msgspec.structs.replace(usual, recipients=(make_key(site.directory / "key"),))
        assert isinstance(channels.request(node.peer, own_key).result(), Refused)
        for name in ("../archive/" + system.manifest, "/etc/passwd", system.manifest.partition("_")[0]):
            with pytest.raises(ConnectionError):
                channels.request(node.peer, msgspec.structs.replace(usual, system_manifest=name)).result()
    assert target.items("") == before


def test_a_copy_through_the_member_times_out_only_when_it_stalls(
    site: Site, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def fetch_range(channel: object, bounds: Bounds, path: Path) -> None:
        await asyncio.Event().wait()

    node, sizes = site.add([]), [1, 2, 3, 3]
    monkeypatch.setattr(range_copies, "fetch_range", fetch_range)
    monkeypatch.setattr(range_copies, "_size_bytes", lambda _: sizes.pop(0))
    monkeypatch.setattr(range_copies, "STALL_SECONDS", 0.01)
    with pytest.raises(TimeoutError, match="has sent nothing"):
        asyncio.run(FETCH(site.locations(tmp_path), node.peer, ALL_KEYS, tmp_path / "copy"))
    assert not sizes


@pytest.mark.long
def test_damage_among_a_views_own_records_is_not_backed_up(tmp_path: Path) -> None:
    with Server(tmp_path / "node") as server, server.connect() as connection:
        connection.execute("CREATE TABLE t (id text PRIMARY KEY, n int)")
        connection.execute("INSERT INTO t SELECT md5(n::text), n FROM generate_series(1, 3000) n")
        connection.execute("UPDATE t SET n = -n")  # the queue of garbage then fills several blocks
    file = max((server.data / "view").glob("*.sst"), key=lambda each: each.stat().st_size)
    content = file.read_bytes()
    for offset in range(0, len(content) * 9 // 10, len(content) // 10):
        copy = shutil.copytree(file.parent, tmp_path / str(offset))
        (copy / file.name).write_bytes(content[:offset] + bytes([content[offset] ^ 1]) + content[offset + 1 :])
        with pytest.raises(CorruptData):
            read_through(copy, ALL_KEYS)


TOTALS = "SELECT count(*), sum(id), md5(string_agg(body, '' ORDER BY id)) FROM item"


def totals(node: Server) -> object:
    with node.connect() as client:
        return client.execute(TOTALS).fetchone()


@pytest.mark.slow
def test_a_members_archive_is_uploaded_by_its_storage_nodes_and_restored(tmp_path: Path) -> None:
    def uploads() -> list[int]:
        return [node.log.read_text().count("uploaded the range") for node in cluster.storage_nodes]

    def is_split() -> bool:
        ranges = fetch_range_locations(member.data).ranges
        return len(ranges) >= 8 and all(len(each.replicas) == 2 for each in ranges)

    archive, key = tmp_path / "archive", tmp_path / "key"
    settings = {"archive": str(archive), "archive_encrypt_to": make_key(key), "range_bytes_max": "100000"}
    target = EncryptingTarget(DirectoryTarget(archive), (), read_identities(key))
    with ScaleOut(tmp_path / "cluster", storage_nodes=3, **settings) as cluster:
        member, silent_node = cluster.members[0], cluster.storage_nodes[0]
        until(lambda: read_backup(target).bases if archive.exists() and sum(uploads()) else None)  # the member's own
        with cluster.gateways[0].connect() as client:
            client.execute("CREATE TABLE item (id int PRIMARY KEY, body text)")
            client.execute("INSERT INTO item SELECT n, md5(n::text) || md5(n || '.') FROM generate_series(1, 12000) n")
        until(is_split)
        expected, before = totals(cluster.gateways[0]), uploads()

        os.kill(silent_node.pid, signal.SIGSTOP)
        began_ns = time.time_ns()
        done = boreal("data", "backup", archive, "--base", "--data", member.data)
        assert (done.returncode, "took a base snapshot" in done.stderr) == (0, True), done.stderr
        assert "through this member" not in done.stderr + member.log.read_text()
        assert sum(uploads()) - sum(before) >= 8
        assert uploads()[0] == before[0]
        os.kill(silent_node.pid, signal.SIGCONT)

        done = boreal("data", "backup", tmp_path / "private", "--data", member.data)
        assert "through this member" in done.stderr
        assert f"its archive, {archive}, is not the target of this backup" in done.stderr
        assert cluster.stop() == 0
    assert int(verify(target, silent).bases[-1].folder.partition("/")[2]) > began_ns

    single = Server(tmp_path / "single")
    assert boreal("data", "restore", archive, "--key", key, "--recent", "--data", single.data).returncode == 0
    with single:
        assert totals(single) == expected
    copy = ScaleOut(tmp_path / "copy", cluster="copy")
    for node in (*copy.members, *copy.storage_nodes):
        environment = {f"BOREAL_{name.upper()}": value for name, value in node.settings.items()}
        loaded = load_member(None, environment | {"BOREAL_DATA_DIRECTORY": str(node.data)}, {})
        restore(target, loaded, RestorePoint(), is_recent=True, progress=silent, storage_nodes=("s1", "s2"))
    with copy:
        assert totals(copy.gateways[0]) == expected


@pytest.mark.release
@pytest.mark.parametrize("others", [0, 1])
def test_a_storage_node_without_credentials_for_the_bucket(
    site: Site, monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    def open_archive(settings: Config, *, decrypts: bool) -> EncryptingTarget:
        with lock, monkeypatch.context() as patch:  # the nodes share this process's environment
            if settings.node.node_name == "denied":
                patch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
            return EncryptingTarget(BucketTarget(settings.archive.archive))

    address, lock = "s3://backups/shop", threading.Lock()
    with bucket() as environment:
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(range_uploader, "open_archive", open_archive)
        store = BucketTarget(address)
        for item in DirectoryTarget(site.archive).items(""):
            store.put(item.name, site.archive / item.name)
        for name in ("denied", "allowed")[: 1 + others]:
            site.add(archive=address, node_name=name)
        writer = BackupWriter(target := EncryptingTarget(store), site.history.data)
        site.check(writer.take_base(), target)
    assert site.copied_count == (0 if others else 4)


@pytest.mark.release
def test_a_running_node_replaces_the_replica_that_a_base_snapshot_finds_damaged(tmp_path: Path) -> None:
    def is_placed() -> bool:
        ranges = fetch_range_locations(cluster.members[0].data).ranges
        return bool(ranges) and all(len(each.replicas) == 2 for each in ranges)

    def back_up() -> None:
        done = boreal("data", "backup", archive, "--base", "--data", cluster.members[0].data)
        assert "took a base snapshot" in done.stderr
        assert "through this member" not in done.stderr

    archive = tmp_path / "archive"
    with ScaleOut(tmp_path / "cluster", archive=str(archive)) as cluster:
        with cluster.gateways[0].connect() as client:
            client.execute("CREATE TABLE item AS SELECT n AS id, md5(n::text) AS body FROM generate_series(1, 5000) n")
        until(is_placed)
        expected = totals(cluster.gateways[0])
        back_up()
        chosen = max(cluster.storage_nodes, key=lambda node: node.log.read_text().count("uploaded the range"))
        with max(chosen.data.glob("ranges/*/*.sst"), key=lambda each: each.stat().st_size).open("r+b") as file:
            file.write(b"damaged")
        back_up()
        until(lambda: "built a replica" in chosen.log.read_text().partition("Corruption")[2])
    verify(opened(archive), silent)
    single = Server(tmp_path / "single")
    assert boreal("data", "restore", archive, "--recent", "--data", single.data).returncode == 0
    with single:
        assert totals(single) == expected
