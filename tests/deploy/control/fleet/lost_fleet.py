"""The scenario in which a whole fleet is lost and restored. It runs on loopback, and on hosts with systemd."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import boto3
import psycopg
import pytest
from botocore.config import Config

from deploy.control.service.client import ServiceClient
from deploy.control.service.settings import Addresses
from tests.deploy.control.fleet.fleets import EAST, OHIO, WEST, Described, until
from tests.deploy.control.service.aws import denying, fetch, refused

ACCOUNTS = ("000000000000", "111111111111", "222222222222")
SECRET = "q8Zr3KmW5xTb"


class Site(NamedTuple):
    """A running fleet in three regions.

    Attributes:
        addresses: Returns those of a host. Its `ca_file` must be a copy from before the loss.
        command: Runs `boreal` with these words for that host, and returns the standard output.
        has_zones: `EAST` has three hosts, so that a cluster can have a single region.
        restore: Returns when the restored fleet has no problem.
        is_on_disk: Checks whether a host's disk has a text in plain.
    """

    addresses: Callable[[], Addresses]
    command: Callable[[str], str]
    kms_key: str
    has_zones: bool
    backup_seconds: int
    destroy: Callable[[], None]
    restore: Callable[[], None]
    is_on_disk: Callable[[str], bool]


class Tenant:
    """The clients of a new access key."""

    def __init__(self, site: Site, account: str) -> None:
        self.site = site
        self.key = json.loads(site.command(f"auth access-key create tenant --account {account} --json"))

    def dsql(self, region: str = EAST) -> Any:
        addresses = self.site.addresses()
        key = {"aws_access_key_id": self.key["id"], "aws_secret_access_key": self.key["secret"]}
        return boto3.client(
            "dsql", region, endpoint_url=addresses.api_url, verify=addresses.ca_file, config=Config(proxies={}), **key
        )

    def call(self, operation: str, **members: object) -> Described:
        return ServiceClient(self.site.addresses(), self.key["id"], self.key["secret"]).call(operation, **members)

    def create(self, number: int) -> str:
        """Create a cluster, and return its URL. Odd ones have a password, others a token, a policy and a KMS key."""
        is_multi_region = number % 5 < 2 or not self.site.has_zones
        if number % 2:
            self.call("CreateNamedCluster", name=f"shop{number}", multiRegion=is_multi_region)
            return str(self.call("GetClusterUrl", name=f"shop{number}")["url"])
        members = {
            "kmsEncryptionKey": self.site.kms_key,
            "policy": denying("DeleteCluster"),
            "tags": {"n": str(number)},
        }
        witness = {"witnessRegion": WEST}
        cluster = self.dsql().create_cluster(
            **members, **({"multiRegionProperties": witness} if is_multi_region else {})
        )
        if is_multi_region:
            peer = self.dsql(OHIO).create_cluster(
                **members, multiRegionProperties={**witness, "clusters": [cluster["arn"]]}
            )
            self.dsql().update_cluster(
                identifier=cluster["identifier"], multiRegionProperties={**witness, "clusters": [peer["arn"]]}
            )
        token, at = (
            self.dsql().generate_db_connect_admin_auth_token(cluster["endpoint"], EAST, 86_400),
            self.site.addresses(),
        )
        return (
            f"host={cluster['endpoint']} hostaddr={at.pg_address} port={at.pg_port} user=admin dbname=postgres "
            f"password={token} sslmode=verify-full sslrootcert={at.ca_file}"
        )

    def clusters(self) -> list[Described]:
        found = []
        for dsql in map(self.dsql, (EAST, OHIO)):
            for identifier in [each["identifier"] for each in dsql.list_clusters()["clusters"]]:
                found.append(dsql.get_cluster(identifier=identifier) | {"ResponseMetadata": 0, "recoveryDetails": 0})
                if "n" in found[-1]["tags"]:
                    refused("AccessDeniedException", "DeleteCluster", dsql.delete_cluster, identifier=identifier)
        return [each for each in found if each["status"] != "DELETING"]

    def backed_up_at(self) -> float:
        time.sleep(1)
        backups = [each["backup"] for each in self.call("GetOverview")["clusters"]]
        return min((each["currentAt"] if each else 0 for each in backups), default=time.time())


def lose_and_restore(site: Site, cluster_count: int) -> None:
    """Run the scenario, and print how long the restore took, and how many seconds of commits were lost."""
    tenants = [Tenant(site, account) for account in ACCOUNTS]
    revoked = Tenant(site, ACCOUNTS[0])
    urls = [tenants[(number + 1) % 3].create(number) for number in range(cluster_count)]
    for number, url in enumerate(urls):
        fetch(url, f"CREATE TABLE t AS SELECT {time.time()}::float8 AS at, '{'' if number % 2 else SECRET}' AS note")
    written_at = time.time()
    until(lambda: all(each.backed_up_at() > written_at for each in tenants))
    deleted = tenants[0].create(999)
    tenants[0].call("DeleteNamedCluster", name="shop999", force="true")
    before, times = [each.clusters() for each in tenants], []
    # The last cluster commits until the loss, so it shows how far the backups lag.
    while not times or time.time() < times[0] + 1.5 * site.backup_seconds:
        time.sleep(0.5)
        times.append(time.time())
        fetch(urls[-1], f"INSERT INTO t VALUES ({times[-1]})")
    site.command(f"auth access-key revoke {revoked.key['id']}")

    site.destroy()
    began = time.monotonic()
    site.restore()
    seconds = time.monotonic() - began

    assert [each.clusters() for each in tenants] == before
    refused("UnrecognizedClientException", "", revoked.dsql().list_clusters)
    with pytest.raises(psycopg.OperationalError, match="does not exist"):
        psycopg.connect(deleted)
    kept = [at for (at,) in fetch(urls[-1], "SELECT at FROM t ORDER BY at")]
    assert kept[1:] == times[: len(kept) - 1]
    for number, url in enumerate(urls):
        copied = fetch(url, "INSERT INTO t SELECT * FROM t WHERE note IS NOT NULL RETURNING note")
        assert copied == [("" if number % 2 else SECRET,)]
    assert not site.is_on_disk(SECRET)
    print(
        f"restored {cluster_count} clusters in {seconds:.0f} s; a backup every {site.backup_seconds} s lacked "
        f"{times[-1] - max(kept[-1], times[0]):.1f} s of commits"
    )
    written_at = time.time()
    until(lambda: all(each.backed_up_at() > written_at for each in tenants))
