"""One host is a fleet of one, and grows into a replicated fleet without losing a row, its history or a credential.

Method: run the commands of docs/guides/serve.md on real processes. The service of release 0.2.0 comes from git.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import psycopg
import pytest

from deploy.control.fleet.commands import STATUS, ask
from loadtest.builds import checkout
from loadtest.target import free_ports
from tests.deploy.control.fleet.fleets import EAST, OHIO, Fleet, boreal, until
from tests.deploy.control.service.aws import Service, cluster_command, fetch

pytestmark = pytest.mark.long

ACCOUNT = "222222222222"


class Shop(NamedTuple):
    """A cluster whose table had the rows 1 to 3 at `before`, and now has 2 and 30."""

    url: str
    before: str
    history: list[tuple[Any, ...]]
    ca: str


def query(url: str, statement: str) -> list[tuple[Any, ...]]:
    """Run a statement, and repeat it while the cluster's node restarts or has no quorum."""
    rows: list[list[tuple[Any, ...]]] = []

    def has_run() -> bool:
        try:
            rows.append(fetch(url, statement))
        except psycopg.OperationalError as error:
            if "password" in str(error) or "does not exist" in str(error):
                raise
        return bool(rows)

    until(has_run)
    return rows[0]


def history_of(url: str) -> list[tuple[Any, ...]]:
    return query(url, """SELECT * FROM sys.journal WHERE "table" = 't' ORDER BY position""")


def create_shop(service: Service) -> Shop:
    url = cluster_command(service.directory, "create", "shop")
    fetch(url, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)")
    [(before,)] = fetch(url, "SELECT now()::text")
    fetch(url, "DELETE FROM t WHERE id = 1; UPDATE t SET id = 30 WHERE id = 3")
    boreal("fleet", "quota", ACCOUNT, "clusters=7", "--data", service.directory)
    return Shop(url, before, history_of(url), Path(service.addresses.ca_file).read_text())


def check_rows(shop: Shop, url: str) -> None:
    assert query(url, "SELECT id FROM t ORDER BY id") == [(2,), (30,)]
    assert query(url, f"SELECT id FROM t ORDER BY id AS OF SYSTEM TIME '{shop.before}'") == [(1,), (2,), (3,)]
    assert len(shop.history) >= 5
    assert history_of(url) == shop.history


def check_shop(shop: Shop, service: Service) -> None:
    """Check the rows, their history, the URL and the quota."""
    check_rows(shop, shop.url)
    assert cluster_command(service.directory, "url", "shop", "--single-host").split("@")[0] == shop.url.split("@")[0]
    quotas = json.loads(boreal("fleet", "quota", "--json", "--data", service.directory))
    assert quotas[ACCOUNT]["quotas"]["clusters"] == 7


def is_trusted(service: Service, ca: str) -> bool:
    """Check whether a client with this CA accepts the certificate of the clusters."""
    (file := service.directory.parent / "client-ca.pem").write_text(ca)
    [identifier] = [each["identifier"] for each in service.call("ListNamedClusters")["clusters"]][:1]
    address = {"host": f"{identifier}.{service.addresses.zone}", "hostaddr": "127.0.0.1", "password": "wrong"}
    with pytest.raises(psycopg.OperationalError) as caught:
        psycopg.connect(**address, port=service.addresses.pg_port, sslmode="verify-full", sslrootcert=file)
    return "certificate verify failed" not in str(caught.value)


def problems(service: Service) -> list[str]:
    return ask(service.directory, STATUS, True).problems


@contextmanager
def joined_host(first: Service, directory: Path) -> Iterator[Service]:
    """Join a new host without seeds, and run it."""
    directory.mkdir()
    [port], config = free_ports(1), directory / "service.toml"
    config.write_text(f'data_directory = "{directory / "service"}"\nfleet_host = "127.0.0.1"\nfleet_port = {port}\n')
    boreal("fleet", "join", boreal("fleet", "token", "--data", first.directory).strip(), "--config", config)
    with Service(directory, "--config", str(config)) as service:
        yield service


def grow_and_lose_the_first_host(shop: Shop, root: Path, ports: dict[str, int]) -> None:
    with ExitStack() as running:
        first = running.enter_context(Service(root, "--fleet-host", "127.0.0.1", **ports))
        second = running.enter_context(joined_host(first, root / "second"))

        # Two hosts share their clusters and still create more, but the status says that nothing is replicated.
        check_rows(shop, cluster_command(second.directory, "url", "shop"))
        fetch(other := cluster_command(second.directory, "create", "other"), "CREATE TABLE t AS SELECT 1")
        assert "fewer than three voters" in boreal("status", "--data", first.directory, status=1)

        running.enter_context(joined_host(first, root / "third"))
        until(lambda: not problems(first))
        assert [len(each.voters) for each in ask(first.directory, STATUS, True).placements] == [3, 3, 3]
        check_shop(shop, first)

        first.kill()
        check_rows(shop, cluster_command(second.directory, "url", "shop"))
        assert query(other, "TABLE t") == [(1,)]


@pytest.fixture
def ports() -> dict[str, int]:
    return dict(zip(("pg_port", "fleet_port"), free_ports(2), strict=True))


def test_one_host_runs_no_node_while_idle_and_admits_no_host_without_an_address(tmp_path: Path) -> None:
    with Service(tmp_path) as service:
        assert len(psutil.Process(service.pid).children(recursive=True)) == 1  # the fork server
        assert json.loads(boreal("status", "--json", "--data", service.directory))["ready"]
        assert "--fleet-host" in boreal("fleet", "token", "--data", service.directory, status=1)


@pytest.mark.parametrize("has_run_alone", [False, True])
def test_a_host_with_seeds_runs_no_fleet_of_its_own(tmp_path: Path, has_run_alone: bool) -> None:
    if has_run_alone:
        Service(tmp_path).__exit__()
    [port], config = free_ports(1), tmp_path / "service.toml"
    config.write_text(f'fleet_host = "127.0.0.1"\nfleet_port = {port}\nfleet_seeds = ["127.0.0.1:1"]\n')
    options = "--pg-port", 0, "--api-port", 0, "--data", tmp_path / "service", "--config", config
    assert "boreal fleet join" in boreal("serve", *options, status=1)
    assert (tmp_path / "service" / "fleet.key").exists() == has_run_alone


@pytest.mark.slow
def test_hosts_join_a_running_service(tmp_path: Path, ports: dict[str, int]) -> None:
    with Service(tmp_path, **ports) as service:
        shop = create_shop(service)
    with Service(tmp_path, "--fleet-host", "127.0.0.1", **ports) as service:
        assert is_trusted(service, shop.ca)
    grow_and_lose_the_first_host(shop, tmp_path, ports)


@pytest.mark.release
def test_a_service_of_the_first_release_becomes_a_fleet(tmp_path: Path, ports: dict[str, int]) -> None:
    with checkout("v0.2.0") as previous, chdir(previous), Service(tmp_path, **ports) as service:
        shop = create_shop(service)
        assert not (service.directory / "fleet.key").exists()
    with Service(tmp_path, **ports) as service:
        check_shop(shop, service)
        assert is_trusted(service, shop.ca)
    grow_and_lose_the_first_host(shop, tmp_path, ports)


@pytest.mark.release
def test_a_service_of_the_first_release_joins_a_fleet(tmp_path: Path) -> None:
    with checkout("v0.2.0") as previous, chdir(previous), Service(tmp_path / "1") as service:
        shop = create_shop(service)
    with Fleet(tmp_path, *[EAST] * 3) as fleet:
        check_rows(shop, cluster_command(fleet.data(0), "url", "shop", "--new-password"))
        assert ACCOUNT in boreal("fleet", "quota", "--data", fleet.data(0))


@pytest.mark.slow
def test_a_lost_state_is_rebuilt_from_the_clusters_and_the_region_can_change(
    tmp_path: Path, ports: dict[str, int]
) -> None:
    with Service(tmp_path, **ports) as service:
        shop = create_shop(service)
    with Service(tmp_path, region=OHIO, **ports) as service:
        check_shop(shop, service)
        assert len(service.client().list_clusters()["clusters"]) == 1
    (service.directory / "fleet.db").unlink()
    with Service(tmp_path, region=OHIO, **ports) as service:
        check_rows(shop, shop.url)
        assert cluster_command(service.directory, "url", "shop") == shop.url


@pytest.mark.release
@pytest.mark.parametrize("has_random_ca", [False, True])
def test_a_rotation_on_one_host_ends_the_old_password_and_ca(tmp_path: Path, has_random_ca: bool) -> None:
    with ExitStack() as earlier:
        if has_random_ca:
            earlier.enter_context(chdir(earlier.enter_context(checkout("v0.2.0"))))
        with Service(tmp_path, pg_port=(port := free_ports(1)[0])) as service:
            shop = create_shop(service)
    with Service(tmp_path, pg_port=port) as service:
        boreal("fleet", "rotate", "--data", service.directory)
        check_rows(shop, shop.url)
        assert is_trusted(service, shop.ca)

        boreal("fleet", "rotate", "--finish", "--yes", "--data", service.directory)
        [service.key] = [each for each in service.keys.all() if each.revoked_at is None]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            fetch(shop.url, "SELECT")
        check_rows(shop, cluster_command(service.directory, "url", "shop"))
        assert not is_trusted(service, shop.ca)
        assert is_trusted(service, Path(service.addresses.ca_file).read_text())


@pytest.mark.release
def test_an_image_from_the_time_alone_follows_the_fleet(tmp_path: Path, ports: dict[str, int]) -> None:
    """The image commits its new port before it hears the others, so its state contradicts theirs."""
    flags, image = ("--fleet-host", "127.0.0.1"), tmp_path / "image"
    with Service(tmp_path, *flags, **ports) as first:
        shop = create_shop(first)
    shutil.copytree(first.directory, image, ignore=shutil.ignore_patterns("*.sock", ".s.*"))
    with ExitStack() as running:
        with Service(tmp_path, *flags, **ports) as first:
            second, _ = (running.enter_context(joined_host(first, tmp_path / name)) for name in ("second", "third"))
            until(lambda: not problems(first))
        query(url := cluster_command(second.directory, "url", "shop"), "CREATE TABLE IF NOT EXISTS later AS SELECT 1")
        later = cluster_command(second.directory, "create", "later", status=1)
        assert "down, full or draining" in later

        shutil.rmtree(first.directory)
        image.rename(first.directory)
        with Service(tmp_path, *flags, **(ports | {"pg_port": 0})) as first:
            until(lambda: len(ask(first.directory, STATUS, True).hosts) == 3)
            assert len(ask(second.directory, STATUS, True).hosts) == 3
            check_rows(shop, url)
            assert query(url, "TABLE later") == [(1,)]
