"""A cluster outgrows its hosts without a command, and keeps its features.

Method: real hosts, each on a file system of its own. The clients compute the expected checksums from what they have
sent. BOREAL_TEST_HOST_MB=1024 gives the acceptance run its full scale.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from deploy.control.fleet.state import Placement
from frontend.services.node_leases import EXPIRY_SECONDS
from tests.cluster.test_faults import small_disk
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Described, Fleet, boreal
from tests.deploy.control.fleet.test_restoration import destroy
from tests.deploy.control.fleet.test_restoration import public_path as public_path
from tests.deploy.control.service.kinesis import ROLES, TARGETS, Target, ids, running_aws
from tests.deploy.control.service.test_accounts import command
from tests.deploy.server.keys.places import key_file, mounted_disk

HOST_MB = int(os.environ.get("BOREAL_TEST_HOST_MB", "96"))
pytestmark = [pytest.mark.release, pytest.mark.timeout(3600 + 15 * HOST_MB)]

ROW_BYTES = 1900
SETTINGS = {
    "idle_seconds": 2,
    "wake_seconds_max": 300,
    "gateways_max": 2,
    "profile": "postgres",
    "cluster_settings.replica_lost_seconds": 15,
}
CHECKSUM = "SELECT count(*), sum(id * ('x' || substr(md5(body), 1, 7))::bit(28)::int) FROM bulk"


class Site:
    """A fleet with one cluster, into whose table `bulk` rows are loaded."""

    def __init__(self, fleet: Fleet, resizes: list[Callable[[int], None]], cluster: Described | None = None) -> None:
        self.fleet, self.resizes, self.began = fleet, resizes, time.monotonic()
        self.cluster: Described = cluster or fleet.client().create_cluster(deletionProtectionEnabled=False)
        self.row_count = self.checksum = 0
        self.run("CREATE TABLE bulk (id bigint PRIMARY KEY, tag int, body bytea); CREATE TABLE t (id int PRIMARY KEY)")

    def run(self, statement: str, cluster: Described | None = None) -> list[tuple[object, ...]]:
        return self.fleet.run(min(self.fleet.services), cluster or self.cluster, statement)

    @property
    def placement(self) -> Placement:
        return self.fleet.placement_of(min(self.fleet.services), self.cluster)

    def wait(self, what: str, condition: Callable[[], object] = lambda: True) -> None:
        while not condition():
            time.sleep(0.5)
        used = [shutil.disk_usage(self.fleet.data(each)).used >> 20 for each in sorted(self.fleet.services)]
        print(f"{time.monotonic() - self.began:.0f} s: {what}; MB by host: {used}", flush=True)

    def load(self, megabytes: int, random_bytes: int = ROW_BYTES) -> None:
        """Add rows in one session, without any retry."""
        end = self.row_count + (megabytes << 20) // ROW_BYTES
        with self.fleet.connect(0, self.cluster) as session:
            while self.row_count < end:
                keys = range(self.row_count + 1, self.row_count + 1 + 2 * HOST_MB)
                rows = [(key, key % 1000, random.randbytes(random_bytes).ljust(ROW_BYTES)) for key in keys]
                with session.cursor().copy("COPY bulk FROM STDIN (FORMAT binary)") as copy:
                    copy.set_types(["int8", "int4", "bytea"])
                    for row in rows:
                        copy.write_row(row)
                self.row_count += len(rows)
                self.checksum += sum(key * int(hashlib.md5(body).hexdigest()[:7], 16) for key, _, body in rows)
        self.wait(f"loaded {self.row_count * ROW_BYTES >> 20} MB")

    @contextlib.contextmanager
    def writer(self) -> Iterator[None]:
        """Commit rows in one session, without any retry."""
        stop, seconds = threading.Event(), list[float]()

        def write() -> None:
            with self.fleet.connect(1, self.cluster) as session:
                while not stop.wait(0.25):
                    began = time.monotonic()
                    session.execute("INSERT INTO t VALUES (%s)", [len(seconds)])
                    seconds.append(time.monotonic() - began)

        with ThreadPoolExecutor(1) as thread, contextlib.ExitStack() as ending:
            ending.callback(stop.set)
            writing = thread.submit(write)
            yield
        writing.result()
        assert self.run("SELECT count(*) FROM t") == [(len(seconds),)]
        print(f"the writer made {len(seconds)} commits without an error; the slowest took {max(seconds):.1f} s")

    def grow(self, megabytes: int, random_bytes: int = ROW_BYTES) -> None:
        with self.writer():
            self.load(megabytes, random_bytes)
            self.wait("ranged", lambda: self.placement.layout == "ranged")

    def check(self, what: str, cluster: Described | None = None) -> None:
        assert self.run(CHECKSUM, cluster) == [(self.row_count, self.checksum)]
        self.wait(f"the checksum matches {what}")

    def await_clone(self, clone: Described) -> None:
        dsql, name = self.fleet.client(), clone["identifier"]
        self.wait("copied", lambda: dsql.get_cluster(identifier=name)["status"] != "CREATING")
        assert self.fleet.placement_of(0, clone).layout == "ranged"

    def sleep(self) -> None:
        self.fleet.sleep()
        self.wait("asleep")
        self.run("SELECT * FROM bulk WHERE id = 1")
        self.wait("awake")
        self.check("after sleep")

    def branch(self) -> None:
        self.await_clone(branch := self.fleet.branch(self.cluster))
        self.check("in a branch", branch)
        self.run("DELETE FROM bulk WHERE id = 1", branch)
        assert self.run("SELECT id FROM bulk WHERE id = 1") == [(1,)]
        dsql, name = self.fleet.client(), branch["identifier"]
        dsql.update_cluster(identifier=name, deletionProtectionEnabled=False)
        dsql.delete_cluster(identifier=name)
        self.wait("the branch is deleted", lambda: not any(self.fleet.root.glob(f"*/service/clusters/{name}*")))
        assert any((self.fleet.root / "archive/fleet" / name / "ranges").iterdir())

    def lose_a_range(self) -> None:
        """Destroy the files of the storage nodes that have the first range."""
        self.fleet.sleep()  # the archive then has a base snapshot by range
        names = [
            name
            for (name,) in self.run(
                "SELECT node_name FROM sys.ranges WHERE range_name = (SELECT min(range_name) FROM sys.ranges)"
            )
        ]
        nodes = {node.host: node for node in self.placement.extras if node.name in names}
        hosts = [each for each in self.fleet.services if self.fleet.name(each) in nodes]
        assert len(hosts) >= 2
        self.fleet.power_off(*hosts)
        for each in hosts:
            shutil.rmtree(self.fleet.data(each) / "clusters" / nodes[self.fleet.name(each)].identifier / "data")
        self.fleet.start(*hosts)
        self.check("after the loss of both replicas")

    def restore(self) -> None:
        fleet = self.fleet
        fleet.sleep()
        key = shutil.copy(fleet.data(0) / "fleet.key", fleet.root)
        destroy(fleet)
        boreal("fleet", "restore", fleet.root / "archive", "--key", key, "--config", fleet.config(0))
        fleet.start(*range(len(fleet.regions)))
        self.await_clone(self.cluster)
        self.check("after the loss of the fleet")


@contextlib.contextmanager
def site_of(path: Path, host_count: int, **settings: object) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        resizes = [stack.enter_context(small_disk(path / str(number), HOST_MB)) for number in range(host_count)]
        fleet = Fleet(path, *[EAST] * host_count, backup_target=str(path / "archive"), **SETTINGS, **settings)
        yield Site(stack.enter_context(fleet), resizes)


def test_eight_hosts_hold_twice_the_size_of_one(tmp_path: Path) -> None:
    with site_of(tmp_path, 8) as site:
        # Compressed, the rows still fit on no host. Two uncompressed replicas would leave no room for the journal.
        site.grow(2 * HOST_MB, random_bytes=ROW_BYTES * 6 // 10)
        site.run("CREATE INDEX ON bulk (tag)")
        assert site.run("SELECT count(*) FROM bulk WHERE tag = 0") == [(site.row_count // 1000,)]
        site.sleep()
        site.lose_a_range()
        site.restore()
        for resize in site.resizes:  # a branch has two replicas of its own
            resize(2 * HOST_MB)
        site.branch()


@pytest.mark.parametrize("feature", [Site.branch, Site.lose_a_range, Site.restore])
def test_a_grown_cluster_is_copied_from_its_archive(tmp_path: Path, feature: Callable[[Site], None]) -> None:
    with site_of(tmp_path, 3) as site:
        site.grow(HOST_MB // 4, random_bytes=16)
        feature(site)


def test_a_grown_cluster_streams_is_metered_and_fills_its_fleet(tmp_path: Path) -> None:
    with running_aws(), site_of(tmp_path, 3, stream_targets_allowed=[TARGETS], stream_roles_allowed=[ROLES]) as site:
        site.grow(HOST_MB // 4, random_bytes=16)
        stream = (kinesis := Target(site.cluster)).attach(dsql := site.fleet.client())
        site.sleep()
        site.run("INSERT INTO t VALUES (-7)")
        kinesis.await_rows(-7)
        dsql.delete_stream(**ids(stream))
        [listed] = site.fleet.services[0].call("GetOverview")["clusters"]
        assert {each["role"] for each in listed["members"]} == {"journal", "gateway", "storage"}
        assert 1 < listed["sizeBytes"] / (site.row_count * ROW_BYTES) < 1.1
        for data in map(site.fleet.data, range(3)):
            total, _, free = shutil.disk_usage(data)
            (data.parent / "junk").write_bytes(bytes(max(free - total * 3 // 10, 0)))
        with pytest.raises(psycopg.errors.DiskFull):
            site.load(HOST_MB)
        site.sleep()
        assert site.run("DELETE FROM bulk WHERE id = 1 RETURNING id") == [(1,)]
        site.run("DROP TABLE bulk")


@contextlib.contextmanager
def tenant_site(path: Path, regions: list[str], log_level: str = "warning") -> Iterator[tuple[Site, Described]]:
    """Yield an isolated cluster with a KMS key in each region, and its peer or else the cluster again."""
    keys, witness = [key_file(path / region) for region in (EAST, OHIO)], {"witnessRegion": WEST}
    with mounted_disk(path, size="3G") as disk:
        settings = {"backup_target": str(disk.path / "archive"), "kms_keys_allowed": keys, "isolate_accounts": True}
        for number in range(len(regions)):
            (disk.path / str(number)).mkdir(0o755)
        with Fleet(disk.path, *regions, storage_nodes_max=2, log_level=log_level, **SETTINGS, **settings) as fleet:
            options = {"multiRegionProperties": witness} if OHIO in regions else {}
            first = second = fleet.client().create_cluster(kmsEncryptionKey=keys[0], **options)
            if OHIO in regions:
                peers = witness | {"clusters": [first["arn"]]}
                second = fleet.client(OHIO).create_cluster(kmsEncryptionKey=keys[1], multiRegionProperties=peers)
                peers = witness | {"clusters": [second["arn"]]}
                fleet.client().update_cluster(identifier=first["identifier"], multiRegionProperties=peers)
            fleet.settle()
            site = Site(fleet, [], first)
            site.run(f"CREATE TABLE secret AS SELECT '{(mark := 'r7Qx2LmV9zKd')}' AS s")
            yield site, second
        assert not disk.readable([mark])


def set_quota(site: Site, quota: str) -> None:
    command(site.fleet.services[min(site.fleet.services)], f"fleet quota {site.cluster['arn'].split(':')[4]} {quota}")


def grow_within_a_share(site: Site, peer: Described) -> None:
    site.run(
        "CREATE EXTENSION vector; CREATE TABLE v AS SELECT i, ARRAY[i, 0]::vector(2) e FROM generate_series(1, 300) i;"
        "CREATE INDEX ON v USING hnsw (e vector_l2_ops)"
    )
    set_quota(site, "share_percent=2")  # the cluster is converted at 7.4 MB
    site.load(5, random_bytes=16)
    site.wait("storage nodes", lambda: sum(node.state == "member" for node in site.placement.extras) >= 2)
    site.grow(3, random_bytes=16)


def query_both_regions(site: Site, peer: Described) -> None:
    for cluster in (site.cluster, peer):
        site.check("in a region", cluster)
        assert site.run("SELECT i FROM v ORDER BY e <-> '[7.1,0]' LIMIT 3", cluster) == [(7,), (8,), (6,)]
        report = "SELECT i, count(*), rank() OVER (ORDER BY sum(id)) FROM bulk JOIN v ON i = tag WHERE id <= 3000"
        assert site.run(f"{report} GROUP BY i ORDER BY i", cluster) == [(i, 3, i) for i in range(1, 301)]


def sleep_with_idle_sessions(site: Site, peer: Described) -> None:
    fleet = site.fleet
    with fleet.connect(0, site.cluster) as near, fleet.connect(1, peer) as far:
        far.execute("LISTEN news")
        for key, seconds in ((-1, 0), (-2, EXPIRY_SECONDS + 10)):
            site.wait("paused", lambda: len(list(fleet.root.glob(f"*/service/clusters/{'?' * 26}*/wake-at"))) <= 2)
            time.sleep(seconds)
            site.wait("waking")
            near.execute(f"INSERT INTO t VALUES ({key}); NOTIFY news; SELECT pg_advisory_lock(1)")
            site.wait("awake")
            assert [each.channel for each in far.notifies(stop_after=1)] == ["news"]
            assert far.execute("SELECT min(id), pg_try_advisory_lock(1) FROM t").fetchall() == [(key, False)]
            near.execute("SELECT pg_advisory_unlock(1)")


def drain_above_the_quota(site: Site, peer: Described) -> None:
    def takes_rows() -> bool:
        with contextlib.suppress(psycopg.errors.DiskFull):
            return bool(site.run("INSERT INTO secret VALUES (repeat('x', 1000)) RETURNING 1"))
        return False

    set_quota(site, f"bytes={1 << 20}")
    site.wait("above the quota", lambda: not takes_rows())
    host = next(node.host for node in site.placement.extras if (node.slot.region, node.slot.role) == (EAST, "storage"))
    site.fleet.drain(host)
    site.wait("drained", lambda: all(node.host != host for node in site.placement.all_nodes))
    site.fleet.sleep()
    assert not takes_rows()
    site.check("after a drain")
    set_quota(site, f"bytes={1 << 30}")
    site.wait("below the quota", takes_rows)


def lose_all_storage_nodes(site: Site, peer: Described) -> None:
    site.fleet.sleep()
    for node in site.placement.extras:
        [data] = site.fleet.root.glob(f"*/service/clusters/{node.identifier}/data")
        shutil.rmtree(data)
    query_both_regions(site, peer)


def restart_a_voter(site: Site, peer: Described) -> None:
    """Take the steps of an upgrade for one host."""
    fleet = site.fleet
    fleet.stop(voter := fleet.voter_of(peer))
    with fleet.connect(0, peer) as session, session.transaction():
        fleet.wait_for_voter(peer, 5 - voter)
    site.check("after a takeover", peer)
    fleet.start(voter)
    fleet.settle()


@pytest.mark.parametrize(
    "regions", [[EAST] * 4, [EAST, OHIO, WEST, EAST, OHIO, EAST, EAST]], ids=["single", "standbys"]
)
def test_a_tenant_grows_and_keeps_its_features(public_path: Path, regions: list[str]) -> None:
    with tenant_site(public_path, regions) as (site, peer):
        grow_within_a_share(site, peer)
        query_both_regions(site, peer)
        sleep_with_idle_sessions(site, peer)
        drain_above_the_quota(site, peer)
        lose_all_storage_nodes(site, peer)
        if OHIO in regions:
            restart_a_voter(site, peer)
        site.await_clone(branch := site.fleet.branch(site.cluster))
        site.check("in a branch", branch)


def test_the_storage_nodes_of_a_tenant_upload_its_ranges(public_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with tenant_site(public_path, [EAST] * 3, log_level="info") as (site, peer):
        grow_within_a_share(site, peer)
        site.await_clone(branch := site.fleet.branch(site.cluster))  # which needs a base snapshot by range
        site.check("in a branch", branch)
        files = list((site.fleet.root / "archive/fleet").glob("*/files/*"))
        assert {file.suffix for file in files} == {".age"}
    log = capfd.readouterr().err
    assert "uploaded the range" in log
    assert "through this member" not in log
