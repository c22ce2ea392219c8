"""One host is a fleet of one, and grows into a replicated fleet without losing a row, its history or a credential.

Method: run the commands of docs/guides/serve.md on real processes. The service of release 0.2.0 comes from git.
"""

from __future__ import annotations

import asyncio
import json
import shlex
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, chdir, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import psutil
import psycopg
import pytest

from deploy.control.fleet.commands import STATUS, ask
from deploy.control.fleet.first_host import ensure_fleet
from deploy.control.fleet.identity import found, read_host
from deploy.control.fleet.links import Presence
from deploy.control.fleet.placement import Capacity, new_placement, with_node
from deploy.control.fleet.repair import Repair
from deploy.control.fleet.state import GENERATION_SHIFT, Slot, State
from deploy.control.fleet.trust import Trust
from deploy.control.service.recovery_points import POINTS, RecoveryPoint
from deploy.control.service.settings import ServiceSettings
from loadtest.builds import RELEASE_0_2_0, checkout
from loadtest.target import foreign_environment, free_ports
from tests.deploy.control.fleet.fleets import EAST, OHIO, Fleet, boreal, until
from tests.deploy.control.fleet.one_host import context_with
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


def remove_state(directory: Path) -> None:
    for file in directory.glob("fleet.db*"):
        file.unlink()


def backups_of(service: Service) -> list[dict[str, Any]]:
    client = service.client(service_name="backup")
    return list(client.list_recovery_points_by_backup_vault(BackupVaultName="Default")["RecoveryPoints"])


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


def test_a_host_joins_with_flags_after_failing_at_another_address(tmp_path: Path, ports: dict[str, int]) -> None:
    second = tmp_path / "second"
    with Service(tmp_path, "--fleet-host", "127.0.0.1", **ports) as first:
        token = boreal("fleet", "token", "--data", first.directory).strip()
        expired = token[:-32] + "0" * 32
        assert "expired" in boreal("fleet", "join", expired, "--data", second, "--fleet-host", "127.0.0.9", status=1)

        options = "--data", str(second), "--fleet-host", "127.0.0.2", "--region", OHIO
        assert f"`boreal serve {shlex.join(options)}`" in boreal("fleet", "join", token, *options)
    assert (read_host(second).address, read_host(second).region) == ("127.0.0.2", OHIO)
    assert "belongs to the host 127.0.0.2" in boreal("fleet", "join", token, *options[:4], status=1)


def test_a_command_in_a_copy_does_not_reach_the_original(tmp_path: Path) -> None:
    with Service(tmp_path) as service:
        shutil.copytree(service.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock", "*.tmp"))
        assert "not running" in boreal("fleet", "rotate", "--data", tmp_path / "copy", status=1)


def test_a_branch_needs_no_room_among_the_awake_clusters(tmp_path: Path) -> None:
    with Service(tmp_path, awake_max=1) as service:
        shop = create_shop(service)
        with psycopg.connect(shop.url) as connection:
            connection.execute("TABLE t")  # The open transaction keeps the source from making room.
            trial = cluster_command(service.directory, "branch", "shop", "trial")
        assert query(trial, "SELECT id FROM t ORDER BY id") == [(2,), (30,)]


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
    with checkout(RELEASE_0_2_0) as previous, chdir(previous), Service(tmp_path, **ports) as service:
        shop = create_shop(service)
        assert not (service.directory / "fleet.key").exists()
    with Service(tmp_path, **ports) as service:
        check_shop(shop, service)
        assert is_trusted(service, shop.ca)
    grow_and_lose_the_first_host(shop, tmp_path, ports)


@pytest.mark.release
def test_a_service_of_the_first_release_joins_a_fleet(tmp_path: Path) -> None:
    with checkout(RELEASE_0_2_0) as previous, chdir(previous), Service(tmp_path / "1") as service:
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
            earlier.enter_context(chdir(earlier.enter_context(checkout(RELEASE_0_2_0))))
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
        assert is_trusted(service, new_ca := Path(service.addresses.ca_file).read_text())
        url = cluster_command(service.directory, "url", "shop")

    # The loss of the state must not undo the rotation.
    remove_state(service.directory)
    with Service(tmp_path, pg_port=port) as service:
        assert cluster_command(service.directory, "url", "shop") == url
        [service.key] = [each for each in service.keys.all() if each.revoked_at is None]
        assert is_trusted(service, new_ca)
        assert not is_trusted(service, shop.ca)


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


@pytest.mark.parametrize("has_lost_state", [False, True])
def test_a_fleet_of_one_never_passes_for_a_recovered_fleet(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_lost_state: bool
) -> None:
    """It may be an old disk image, and the other hosts would take a state of a later generation in place of theirs."""
    settings = ServiceSettings(data_directory=str(tmp_path), fleet_host="127.0.0.1")
    asyncio.run(ensure_fleet(settings))
    with closing(State(tmp_path, settings.read_fleet_key())) as state:
        asyncio.run(Trust(tmp_path, state).save())
        earlier = state.version

    monkeypatch.setattr(time, "time", lambda: (earlier >> GENERATION_SHIFT) + 60.0)
    if has_lost_state:
        remove_state(tmp_path)
    asyncio.run(ensure_fleet(settings) if has_lost_state else found(settings))
    with closing(State(tmp_path, settings.read_fleet_key())) as state:
        assert state.has_generation_of(earlier)
        assert state.is_alone == has_lost_state


def test_a_single_node_that_has_just_recovered_does_not_leave(tmp_path: Path) -> None:
    settings = ServiceSettings(data_directory=str(tmp_path))
    asyncio.run(ensure_fleet(settings))
    with closing(State(tmp_path, settings.read_fleet_key())) as state:
        [host], slot = state.hosts.values(), Slot(settings.region, "full", "shop")
        placement = with_node(new_placement([slot], settings), host.name, slot, is_founder=True)
        presence = Presence(host.name, (host.address, host.port), "", state.version)
        links = Mock(present={host.name: presence}, can_run=lambda *_: True, is_up=lambda _: True)
        repair = Repair(context_with(settings=settings, state=state, links=links), Mock(), lambda _: 0)
        repair._broken = {(host.name, "shop")}
        assert repair._planned(placement, Capacity(state.hosts, state.node_counts, {host.name}, ())) == placement


@pytest.mark.release
def test_a_cluster_without_its_directory_does_not_start_empty(tmp_path: Path, ports: dict[str, int]) -> None:
    settings = {**ports, "backup_target": tmp_path / "backups"}
    with Service(tmp_path, **settings) as service:
        shop = create_shop(service)
        [directory] = (service.directory / "clusters").iterdir()
        cluster_command(service.directory, "create", "lost")
        until(lambda: all(each.has_directory for each in ask(service.directory, STATUS, True).placements))
    directory.parent.rename(tmp_path / "away")

    with Service(tmp_path, **settings) as service:
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(shop.url)
        assert "2 member(s)" in boreal("status", "--data", service.directory, status=1)

        (tmp_path / "away" / directory.name).rename(directory)
        service.call("DeleteNamedCluster", name="lost", force="true")
        until(lambda: len(service.client().list_clusters()["clusters"]) == 1 and not problems(service))
        check_rows(shop, shop.url)


@pytest.mark.release
def test_a_deletion_ends_after_the_state_is_lost(tmp_path: Path) -> None:
    (target := tmp_path / "backups").touch()  # The last backup fails, so the deletion waits for its retries.
    with Service(tmp_path, backup_target=target) as service:
        fetch(cluster_command(service.directory, "create", "shop"), "CREATE TABLE t ()")
        service.call("DeleteNamedCluster", name="shop", force="true")
        service.kill()
    remove_state(service.directory)
    target.unlink()
    with Service(tmp_path, backup_target=target) as service:
        until(lambda: not service.client().list_clusters()["clusters"])


@pytest.mark.release
def test_clusters_and_backups_move_to_the_region_of_a_new_fleet(tmp_path: Path, ports: dict[str, int]) -> None:
    settings = {**ports, "backup_target": tmp_path / "backups"}
    with Service(tmp_path, **settings) as service:
        fetch(cluster_command(service.directory, "create", "gone"), "CREATE TABLE t ()")
        service.call("DeleteNamedCluster", name="gone", force="true")
        until(lambda: not service.client().list_clusters()["clusters"])
        [last] = backups_of(service)
        shop = create_shop(service)

    own = f'data_directory = "{service.directory}"\nfleet_host = "127.0.0.1"\nfleet_port = {ports["fleet_port"]}\n'
    (config := tmp_path / "service.toml").write_text(f'{own}region = "{OHIO}"\n')
    boreal("fleet", "init", "--config", config)
    with Service(tmp_path, "--config", str(config), **settings) as service:
        until(lambda: service.client().list_clusters()["clusters"])
        assert last["ResourceArn"].replace(EAST, OHIO) in [each["ResourceArn"] for each in backups_of(service)]
        check_rows(shop, shop.url)


@pytest.mark.release
def test_the_backup_from_before_replication_expires(
    tmp_path: Path, ports: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    environment = foreign_environment() | {"BOREAL_BACKUP_TARGET": str(target := tmp_path / "backups")}
    monkeypatch.setattr("tests.deploy.control.service.aws.foreign_environment", lambda: environment)
    with ExitStack() as running:
        first = running.enter_context(Service(tmp_path, "--fleet-host", "127.0.0.1", backup_seconds=2, **ports))
        fetch(cluster_command(first.directory, "create", "shop"), "CREATE TABLE t ()")
        until(lambda: backups_of(first))
        [folder] = target.iterdir()
        for name in ("second", "third"):
            running.enter_context(joined_host(first, tmp_path / name))

        def points() -> dict[str, RecoveryPoint]:
            keys = ServiceSettings(data_directory=str(first.directory)).read_fleet_key()
            with closing(State(first.directory, keys)) as state:
                return {each.folder: each for each in state.read(POINTS).values()}

        until(lambda: f"fleet/{folder.name}" in points())
        assert points()[folder.name].expires_at is not None
        assert len(backups_of(first)) == 2


@pytest.mark.release
def test_one_host_has_no_problem_after_a_second_has_left(tmp_path: Path, ports: dict[str, int]) -> None:
    with Service(tmp_path, "--fleet-host", "127.0.0.1", **ports) as first:
        shop = create_shop(first)
        [old] = ask(first.directory, STATUS, True).hosts
        with joined_host(first, tmp_path / "second") as second:
            boreal("fleet", "drain", old.host.name, "--data", first.directory)
            until(lambda: all(each.last_number == 2 for each in ask(second.directory, STATUS, True).placements))
            until(lambda: all(len(each.nodes) == 1 for each in ask(second.directory, STATUS, True).placements))
            first.kill()
            until(lambda: not problems(second))
            check_rows(shop, cluster_command(second.directory, "url", "shop"))
