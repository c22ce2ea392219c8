"""Quotas, the operator's commands and the bill. The arithmetic runs in this process, and the rest on one host."""

from __future__ import annotations

import asyncio
import contextlib
import csv
import json
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
from click.testing import CliRunner

from deploy.control.service import bills
from deploy.control.service.accounts import Accounts, Size
from deploy.control.service.bills import DELETED_TS, Batch, Books, month_of
from deploy.control.service.client import ServiceError
from deploy.control.service.clusters import Cluster, ClusterStore
from deploy.control.service.ledger import Ledger
from deploy.control.service.model import ApiError
from deploy.control.service.settings import ServiceSettings
from deploy.control.service.tables import TableCache
from deploy.tools.cli.main import main
from frontend.errors import SqlError
from frontend.wire.auth.access_keys import AccessKey
from tests.deploy.control.fleet.fleets import until
from tests.deploy.control.service.aws import MemoryTables, Service, denying, refused

APRIL, DAY, GIB = int(datetime(2025, 4, 1, tzinfo=UTC).timestamp()), 86_400, 1 << 30
Connection = psycopg.Connection[tuple[Any, ...]]


def accounts_of(directory: Path, names: str) -> Accounts:
    clusters = {name: Cluster(identifier=name, account=name) for name in names}
    return Accounts(ServiceSettings(data_directory=str(directory)), clusters)


@pytest.mark.parametrize(("names", "counts"), [("a", [80]), ("ab", [40, 40]), ("abcdefghij", [40, 30, 8, 2])])
def test_accounts_leave_connections_to_each_other(tmp_path: Path, names: str, counts: list[int]) -> None:
    accounts = accounts_of(tmp_path, names)
    for name, count in zip(names, counts, strict=False):
        releases = [accounts.take_connection("sessions", 80, name) for _ in range(count)]
        with pytest.raises(SqlError, match="too many sessions"):
            accounts.take_connection("sessions", 80, name)
        releases[0]()
        accounts.take_connection("sessions", 80, name)


def test_large_changes_throttle_only_their_account(tmp_path: Path) -> None:
    async def change(accounts: Accounts, names: str) -> None:
        for name in names:
            with accounts.calling(name, 2):
                accounts.charge_change(GIB)

    asyncio.run(change(accounts_of(tmp_path, "a"), "aaa"))
    with pytest.raises(ApiError, match="account a has changed too many"):
        asyncio.run(change(accounts_of(tmp_path, "ab"), "aba"))


def poster(accounts: Accounts, names: set[object]) -> Callable[[Batch], None]:
    cache = TableCache()
    accounts.read = cache.read

    def post(batch: Batch) -> None:
        for key, new in Books(accounts, [batch]).changes.items():
            cache.put(*key, "" if new is None else msgspec.json.encode(new).decode())
            names.add(key)

    return post


def test_a_month_with_replicas_retries_sleep_and_a_deletion(tmp_path: Path) -> None:
    accounts = accounts_of(tmp_path, "a")
    post, work = poster(accounts, set()), {("a", "a", APRIL // 3600): (1e5, 1e5, 2e5, 1e5, 5e4)}
    for host in "xyxy":
        post(Batch(host, 1, dict(work), {"a": Size(2, APRIL + 10 * DAY, 3 * GIB, "a", 2)}))
    post(Batch("lagging", 1, {}, {"a": Size(1, APRIL + 11 * DAY, GIB, "a", 2)}))
    accounts.clusters = {}
    for host in "xy":
        post(Batch(host, 2, {}, {"a": Size(DELETED_TS, APRIL + 45.5 * DAY, 0, "a")}))
    post(Batch("lagging", 2, {}, {"a": Size(3, APRIL + 12 * DAY, GIB, "a", 2)}))
    found = [Books(accounts, []).bill("", month_of(APRIL) + age, APRIL + 62 * DAY, is_hourly=True) for age in range(3)]
    figures = [[each["accounts"][0][name] for name in ("total_dpu", "gigabyte_months", "cost")] for each in found]
    assert figures == [[1_100_000, 4, 8.99], [0, 3, 0.66], [0, 0, 0]]
    assert [sum(hour["gigabyte_months"] for hour in each["hours"]) for each in found] == pytest.approx([4, 3, 0])


@pytest.mark.parametrize("error_days", [-20_000, -900, 900])
def test_a_wrong_clock_does_not_move_later_storage(tmp_path: Path, error_days: int) -> None:
    accounts = accounts_of(tmp_path, "a")
    post, reports = poster(accounts, set()), [(0, 0, GIB), (0, error_days, GIB), (15, 15, 3 * GIB)]
    for number, (commit_day, clock_day, size_bytes) in enumerate(reports, 1):
        size = Size((APRIL + commit_day * DAY) * 10**6, APRIL + clock_day * DAY, size_bytes, "a")
        post(Batch("host", number, {}, {"a": size}))
    assert Books(accounts, []).bill("a", month_of(APRIL), APRIL + 40 * DAY)["accounts"][0]["gigabyte_months"] == 2


def test_years_of_usage_take_a_fixed_number_of_rows(tmp_path: Path) -> None:
    accounts, names = accounts_of(tmp_path, "a"), set[object]()
    post = poster(accounts, names)
    for day in range(1, 3650, 5):
        post(Batch("host", day, {("a", f"cluster {day}", day * 24): (1.0,) * 5}))
    assert len(names) == bills.DAYS_KEPT + bills.MONTHS_KEPT + 1
    assert Books(accounts, []).bill("a", month_of(3600 * DAY), 3650 * DAY)["accounts"][0]["total_dpu"] == 6 * 5


def test_a_crash_between_the_commit_and_the_file_counts_nothing_twice(tmp_path: Path) -> None:
    async def run() -> float:
        settings, tables = ServiceSettings(data_directory=str(tmp_path)), MemoryTables()
        store = ClusterStore(settings)
        store.accounts.read = tables.read
        for is_posted in (True, False, True, False):
            ledger = Ledger(settings, store, tables)
            ledger.add_work(Cluster(identifier="a", account="a"), (1.0, 0, 0, 0, 0))
            await ledger.save()
            if is_posted:
                await ledger.post()
        books, now = Books(store.accounts, ledger.batches()), time.time()
        return float(sum(books.bill("a", month_of(now) - age, now)["accounts"][0]["total_dpu"] for age in (0, 1)))

    assert asyncio.run(run()) == 4


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with Service(tmp_path_factory.mktemp("accounts"), profile="postgres") as started:
        yield started


def command(service: Service, words: str, status: int = 0) -> str:
    result = CliRunner().invoke(main, [*words.split(), "--data", str(service.directory)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def connect(service: Service, key: AccessKey, cluster: dict[str, Any]) -> Connection:
    return service.connect(cluster, service.client(key).generate_db_connect_admin_auth_token(cluster["endpoint"]))


def failure(work: Callable[[], object]) -> str:
    try:
        work()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


@pytest.mark.release
def test_a_tenant_gets_out_of_its_byte_quota(service: Service) -> None:
    dsql = service.client(key := service.new_key(account="1" * 12), parameter_validation=False)
    assert "0 of 1,048,576" in command(service, f"fleet quota {key.account} bytes=1MB")
    with connect(service, key, cluster := dsql.create_cluster()) as session:

        def insert(count: int = 300) -> str:
            statement = "INSERT INTO t SELECT repeat(md5(n::text), 32) FROM generate_series(1, %s) n"
            return failure(lambda: session.execute(statement, [count]))

        def stored_bytes() -> int:
            return int(json.loads(command(service, "fleet quota --json"))[key.account]["use"]["bytes"])

        session.execute("CREATE TABLE t (v text)")
        for cure in ("DELETE FROM t", "TRUNCATE t", "DROP TABLE t; CREATE TABLE t (v text)"):
            until(lambda: "storage quota" in insert() and stored_bytes() > 1 << 20)
            assert "storage quota" in insert(20_000)
            assert 900 <= session.execute("SELECT count(*) FROM t").fetchall()[0][0] <= 1500
            source = {"pointInTime": {"sourceClusterIdentifier": cluster["identifier"]}}
            refused("ServiceQuotaExceededException", "may store at most", dsql.create_cluster, source=source)
            session.execute(cure.encode())
            until(lambda: stored_bytes() == 0 and not insert())


@pytest.mark.release
def test_deletions_of_every_kind_work_at_the_quota(service: Service) -> None:
    key = service.new_key(account="4" * 12)
    with connect(service, key, service.client(key).create_cluster()) as session:
        session.execute(
            """CREATE TABLE t (n int PRIMARY KEY, u int UNIQUE, a int[]); CREATE INDEX ON t USING gin (a);
            INSERT INTO t SELECT n, n, ARRAY[n] FROM generate_series(1, 9) n;
            CREATE TABLE nulled (n int REFERENCES t ON DELETE SET NULL); INSERT INTO nulled VALUES (2);
            CREATE TABLE cascaded (n int REFERENCES t ON DELETE CASCADE); INSERT INTO cascaded VALUES (3);
            CREATE TABLE log (n int PRIMARY KEY);
            CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (4); RETURN old; END';
            CREATE TRIGGER f AFTER DELETE ON t FOR EACH ROW WHEN (old.n = 4) EXECUTE FUNCTION f();
            CREATE TABLE big (v text PRIMARY KEY);
            INSERT INTO big SELECT repeat(md5(n::text), 8) FROM generate_series(1, 20000) n"""
        )
        command(service, f"fleet quota {key.account} bytes=0")
        until(lambda: failure(lambda: session.execute("INSERT INTO nulled VALUES (NULL)")))
        for statement in (
            "INSERT INTO log VALUES (0)",
            "UPDATE t SET a = '{0}', u = -u",
            "CREATE TABLE c AS TABLE t",
            "CREATE INDEX ON big (v)",
        ):
            assert "storage quota" in failure(partial(session.execute, statement)), statement
        for number in range(1, 5):
            assert session.execute("DELETE FROM t WHERE n = %s", [number]).rowcount == 1
        assert session.execute("DELETE FROM big").rowcount == 20000
        session.execute("DROP TABLE t CASCADE")


@pytest.mark.release
def test_quotas_of_clusters_connections_and_calls(service: Service) -> None:
    dsql = service.client(key := service.new_key(account="2" * 12))
    assert "one of bytes, clusters" in command(service, f"fleet quota {key.account} cluster=2", 2)
    command(service, f"fleet quota {key.account} clusters=2 awake_clusters=1 connections=2")
    first, second = dsql.create_cluster(), dsql.create_cluster()
    assert refused("ServiceQuotaExceededException", "at most 2", dsql.create_cluster)["quotaCode"] == "clusters"
    with connect(service, key, first), connect(service, key, first):
        assert "too many clients" in failure(lambda: connect(service, key, first))
        assert "at most 1 clusters awake" in failure(lambda: connect(service, key, second))
        command(service, f"fleet quota {key.account} awake_clusters=default calls_per_second=1")
        until(lambda: "too many clients" in failure(lambda: connect(service, key, second).close()))
    with pytest.raises(dsql.exceptions.ThrottlingException):
        list(iter(dsql.list_clusters, None))
    service.client().list_clusters()


@pytest.mark.release
def test_the_operator_suspends_unlocks_deletes_and_bills(service: Service, tmp_path: Path) -> None:
    dsql = service.client(key := service.new_key(account="3" * 12))
    name = (cluster := dsql.create_cluster(policy=denying("*"), bypassPolicyLockoutSafetyCheck=True))["identifier"]
    refused("AccessDeniedException", "", dsql.get_cluster, identifier=name)
    command(service, f"fleet unlock {name}")
    with contextlib.closing(connect(service, key, cluster)) as session:
        session.execute("CREATE TABLE t (n int PRIMARY KEY, v text); CREATE PUBLICATION p FOR TABLE t")
        session.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
        session.execute("INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, 100) n")
        options = "'proto_version', '1', 'publication_names', 'p'"
        session.execute(f"SELECT FROM pg_logical_slot_get_binary_changes('s', NULL, NULL, {options})".encode())
        command(service, f"fleet suspend {name}")
        until(lambda: failure(lambda: session.execute("SELECT")))
    assert "suspended" in failure(lambda: connect(service, key, cluster))
    assert dsql.get_cluster(identifier=name)["status"] == "INACTIVE"
    command(service, f"fleet resume {name}")
    connect(service, key, cluster).close()
    command(service, f"fleet delete-cluster {name} --yes")
    assert "does not exist" in command(service, f"fleet suspend {name}", 1)
    logs = "".join(each.read_text() for each in service.directory.rglob("*.log") if "audit" in str(each))
    assert all(f'"{verb}Cluster"' in logs for verb in ("Unlock", "Suspend", "Resume", "Delete"))

    [line] = service.call("GetBill", key)["accounts"]
    assert (line["account"], line["cost"]) == (key.account, 0)
    assert line["stream_dpu"] == pytest.approx(100_000 * 0.0000023283, rel=0.1)
    with pytest.raises(ServiceError, match="GetFleet"):
        service.call("GetBill", key, account="0" * 12)
    (tmp_path / "prices").write_text("million_dpus = 1e6\nfree_dpus = 1")
    command(service, f"fleet prices {tmp_path / 'prices'}")
    [row] = csv.DictReader(command(service, f"service bill --csv --account {key.account}").splitlines())
    assert float(row["cost"]) == pytest.approx(float(row["total_dpu"]) - 1)
    for words in ("fleet quota", "service bill", "service bill --by cluster", "service bill --by hour"):
        assert key.account in command(service, words)
