"""Tests that long or expensive statements run in forked workers, with the same results as in the node process.

Goal: other sessions are served while one statement runs long. That statement ends immediately when it is canceled. Its
results, writes, sequence values and setting changes are the same as without offloading.

Method: a real process offloads statements (a) when they turn out to be expensive, or (b) always, in `make
release-check` only. Expected values are computed here or follow from the SQL.

`HEAVY` is a regular expression whose back reference makes it backtrack 1.6^n times. Matching it is a single call into
C, which only `kill -9` can interrupt.
"""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
import urllib.request
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest
from psycopg import errors, pq
from rocksdict import Rdict

from frontend.offload import offloadable, worker_pool
from frontend.offload.tasks import TICK
from frontend.offload.worker_pool import WorkerPool
from storage.fork_pin import ForkPin
from tests.server import Server
from tests.tiers import FUZZ

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("offload")]  # The tests share one node.

HEAVY = r"(repeat('a', {}) || 'b') ~ '^(a|aa)+(x?)\2$'"
SHORT = HEAVY.format(24)
ENDLESS = HEAVY.format(100)
ENDED_SECONDS_MAX = 60.0
"""A generous timeout, because other tests may occupy the CPUs. `ENDLESS` would never finish."""

WAIT_SHARE_MAX = 0.8
"""The longest single wait allowed for another session, as a fraction of the statement's run time.

A statement that never yields makes it nearly 1. Each statement must take much longer than a garbage collection or a
fork, which no session can avoid waiting for.
"""

Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(
    scope="module", params=["12", pytest.param("0", marks=pytest.mark.release)], ids=["when_heavy", "always"]
)
def node(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(slice_ms_max=request.param, forked_worker_bytes_max=str(400 << 20)) as server:
        yield server


@pytest.fixture
def connection(node: Server) -> Iterator[Connection]:
    with node.connect() as connection:
        connection.execute("drop table if exists t")
        connection.execute("create table t (a int primary key, b text, n serial)")
        connection.execute("insert into t (a, b) select i, 'row' from generate_series(1, 10) i")
        yield connection


def metric(node: Server, name: str) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/metrics") as answer:
        lines = answer.read().decode().splitlines()
    return float(next(line.split()[1] for line in lines if line.startswith(f"{name} ")))


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + ENDED_SECONDS_MAX
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def worker_pids(node: Server) -> list[int]:
    assert node.process is not None
    children = Path(f"/proc/{node.process.pid}/task/{node.process.pid}/children").read_text().split()
    return [int(child) for child in children]


def longest_wait_share(node: Server, probe: Connection, run: Callable[[], object]) -> float:
    """Return the highest latency of a point read on `probe` during `run`, as a fraction of the duration of `run`.

    A latency counts only up to the time for which the node was busy, because other processes may occupy the CPUs.
    """
    probe.execute("select b from t where a = 1")
    began = asked = time.monotonic()
    before = node.busy_seconds
    longest = 0.0
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        while not running.done():
            probe.execute("select b from t where a = 1")
            answered, busy = time.monotonic(), node.busy_seconds
            longest = max(longest, min(answered - asked, busy - before))
            asked, before = answered, busy
    running.result()  # Re-raise any exception from `run`.
    return longest / (asked - began)


# ── Other sessions are served ────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("prepared", [False, True], ids=["simple", "extended"])
def test_others_are_served_while_a_statement_does_not_yield(
    node: Server, connection: Connection, prepared: bool
) -> None:
    with node.connect() as probe, node.connect(prepare_threshold=0 if prepared else None) as hostile:

        def run() -> None:
            with pytest.raises(errors.QueryCanceled):
                hostile.execute(
                    f"select {ENDLESS}, %s::int" if prepared else f"select {ENDLESS}", (1,) if prepared else None
                )

        thread = threading.Thread(target=run)
        thread.start()
        wait_until(lambda: metric(node, "boreal_copies") >= 1)
        for number in range(20):
            probe.execute("update t set b = %s where a = 1", (str(number),))
            assert probe.execute("select b from t where a = 1").fetchall() == [(str(number),)]
        assert thread.is_alive()
        hostile.cancel()
        thread.join(ENDED_SECONDS_MAX)
        assert not thread.is_alive()
        wait_until(lambda: not worker_pids(node))
        assert hostile.execute("select 1").fetchone() == (1,)


@pytest.mark.parametrize(
    "text",
    [
        "explain analyze select {}",
        "copy (select {}) to stdout",
        "execute endless",
        "create table made as select {} as is_found",
        "declare c no scroll cursor with hold for select {}",
        "alter table t add check (a = 1 or {})",
    ],
    ids=lambda text: text.split()[0],
)
def test_others_are_served_while_a_utility_statement_does_not_yield(
    node: Server, connection: Connection, text: str
) -> None:
    with node.connect() as probe:
        connection.execute(f"prepare endless as select {ENDLESS}")
        connection.execute("set statement_timeout = 500")

        def run() -> None:
            with pytest.raises(errors.QueryCanceled, match="statement timeout"), connection.cursor() as cursor:
                if text.startswith("copy"):
                    with cursor.copy(text.format(ENDLESS)) as rows:
                        rows.read()
                else:
                    cursor.execute(text.format(ENDLESS))

        assert longest_wait_share(node, probe, run) < WAIT_SHARE_MAX


def test_a_prepared_statement_that_waits_and_is_then_offloaded_returns_its_full_result(
    node: Server, connection: Connection
) -> None:
    """The node has no values of the new sequence yet, so the statement waits for one before it is offloaded."""
    connection.execute("drop table if exists drawing")
    connection.execute("create table drawing (n serial, found boolean)")
    insert = f"insert into drawing (found) values ({HEAVY.format('%s::int')}) returning n, found"
    assert connection.execute(insert, (24,), prepare=True).fetchall() == [(1, False)]


# ── Termination ──────────────────────────────────────────────────────────────────────────────────────────────────────


def test_statement_timeout_ends_the_worker(node: Server, connection: Connection) -> None:
    connection.execute("set statement_timeout = 200")
    with pytest.raises(errors.QueryCanceled, match="statement timeout"):
        connection.execute(f"select {ENDLESS}")
    with pytest.raises(errors.QueryCanceled, match="statement timeout"):
        connection.execute(f"select {ENDLESS} from t where a = %s", (1,))
    wait_until(lambda: not worker_pids(node))


def test_worker_ends_when_its_client_disconnects(node: Server) -> None:
    client = node.connect()
    client.pgconn.send_query(f"select {ENDLESS}".encode())
    wait_until(lambda: bool(worker_pids(node)))
    with socket.socket(fileno=os.dup(client.fileno())) as connected:
        connected.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: not worker_pids(node))
    client.close()


def test_a_killed_worker_fails_only_its_own_statement(node: Server, connection: Connection) -> None:
    connection.pgconn.send_query(f"select {ENDLESS}".encode())

    def is_answered() -> bool:
        for worker in worker_pids(node):
            with suppress(ProcessLookupError):  # The worker may have exited already.
                os.kill(worker, signal.SIGKILL)
        connection.pgconn.consume_input()
        return not connection.pgconn.is_busy()

    wait_until(is_answered)
    result = connection.pgconn.get_result()
    assert result is not None
    assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"53200"
    while connection.pgconn.get_result():
        pass
    assert connection.execute("select count(*) from t").fetchone() == (10,)


def test_worker_memory_is_bounded(connection: Connection) -> None:
    assert connection.execute("select length(repeat('x', 10000000))").fetchone() == (10_000_000,)
    with pytest.raises(errors.OutOfMemory):
        connection.execute("select length(repeat('x', 500000000))")


# ── Results ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_large_result_is_complete(connection: Connection) -> None:
    rows = connection.execute(f"select i, i * 2, 'text ' || i from generate_series(1, 30000) i where not {SHORT}")
    assert rows.fetchall() == [(number, number * 2, f"text {number}") for number in range(1, 30_001)]


def test_writes_and_savepoints(node: Server, connection: Connection) -> None:
    def changed() -> object:
        return connection.execute("select a, b from t where b <> 'row' order by a").fetchall()

    connection.execute("begin")
    connection.execute("insert into t (a, b) values (100, 'before')")
    connection.execute("savepoint s")
    connection.execute(f"update t set b = 'twice' where a in (1, 100) and not {SHORT}")
    connection.execute(f"delete from t where a = 2 and not {SHORT}")
    assert changed() == [(1, "twice"), (100, "twice")]
    connection.execute("rollback to s")
    assert changed() == [(100, "before")]
    assert connection.execute("select count(*) from t").fetchone() == (11,)
    connection.execute(f"update t set b = 'kept' where a = 3 and not {SHORT}")
    connection.execute("commit")
    with node.connect() as other:
        assert other.execute("select a, b from t where b <> 'row' order by a").fetchall() == [
            (3, "kept"),
            (100, "before"),
        ]


def test_serializable_reads_made_in_a_worker_are_checked_at_commit(node: Server, connection: Connection) -> None:
    """The many ranges that the worker reads are merged into fewer in the read set."""
    connection.execute("create table if not exists read_there (a int primary key)")
    connection.execute("truncate read_there")
    connection.execute("insert into read_there select generate_series(1, 200)")
    connection.execute("begin isolation level serializable")
    for number in range(3):
        connection.execute("select count(*) from t where a between %s and 5", (number,))
    filler = "/* " + "x" * 20_000 + " */"
    counted = "select count(*) from read_there where a between i and i + 1"
    assert connection.execute(f"select sum(({counted})) from generate_series(1, 100) i {filler}").fetchone() == (200,)
    with node.connect() as other:
        other.execute("delete from read_there where a = 50")
    connection.execute("insert into t (a) values (99)")
    with pytest.raises(errors.SerializationFailure):
        connection.execute("commit")


def test_sequences_settings_and_row_ids_are_managed_by_the_node(connection: Connection) -> None:
    drawn = connection.execute(
        f"insert into t (a, b) select i, 'new' from generate_series(100, 199) i where not {SHORT} returning n"
    ).fetchall()
    assert len({*drawn, *connection.execute("select n from t where a <= 10").fetchall()}) == 110
    assert connection.execute("select currval('t_n_seq') = max(n), lastval() = max(n) from t").fetchone() == (
        True,
        True,
    )
    connection.execute(f"select set_config('application_name', 'set ' || ({SHORT})::text, false)")
    assert connection.execute("show application_name").fetchone() == ("set false",)
    assert connection.info.parameter_status("application_name") == "set false"
    connection.execute("create table if not exists keyless (x int)")
    connection.execute(f"insert into keyless select 1 from generate_series(1, 50) where not {SHORT}")
    connection.execute("insert into keyless values (2)")
    connection.execute(f"insert into keyless select 3 from generate_series(1, 50) where not {SHORT}")
    assert connection.execute("select count(*) from keyless").fetchone() == (101,)
    connection.execute("drop table keyless")


only_when_heavy = pytest.mark.parametrize("node", ["12"], ids=["when_heavy"], indirect=True)


@only_when_heavy
def test_system_catalog_rows_are_built_once(node: Server, connection: Connection) -> None:
    """If a forked worker built the catalog rows of a large schema, the next statement could not reuse them."""
    columns = ", ".join([f"c{number} int" for number in range(1600)])
    connection.execute("".join([f"create table if not exists wide_{number} ({columns});" for number in range(3)]))
    query = "select count(*) from pg_attribute where attrelid = 'wide_1'::regclass and attnum > 0"
    assert connection.execute(query).fetchone() == (1600,)
    before = metric(node, "boreal_copies_made_total")
    for _ in range(3):
        assert connection.execute(query).fetchone() == (1600,)
    assert metric(node, "boreal_copies_made_total") == before
    connection.execute("".join([f"drop table wide_{number};" for number in range(3)]))


@only_when_heavy
def test_plans_for_many_partitions_are_made_once(node: Server, connection: Connection) -> None:
    """If a forked worker made such a plan, it would be lost, and the next statement would need a worker again."""
    connection.execute("create table parted (id int primary key, v int) partition by list (id)")
    connection.execute("".join([f"create table part_{n} partition of parted for values in ({n});" for n in range(250)]))
    connection.execute("insert into part_7 values (7, 0)")
    query = "update parted set v = v + 1 where id = 7 returning v"
    assert connection.execute(query, prepare=False).fetchone() == (1,)
    before = metric(node, "boreal_copies_made_total")
    for count in range(2, 5):
        assert connection.execute(query, prepare=False).fetchone() == (count,)
    assert metric(node, "boreal_copies_made_total") == before
    connection.execute("drop table parted")


def test_sequences_continue_after_the_last_value_used(connection: Connection) -> None:
    """Workers reserve sequence values in batches and return the unused ones, whether they succeed or fail."""
    connection.execute("drop sequence if exists s")
    connection.execute("create sequence s increment -2 maxvalue 0 start 0")
    drawn = connection.execute(
        "select nextval('s'), (a + 1) / a from t, generate_series(1, 3000) where a < 10"
    ).fetchall()
    assert [value for value, _ in drawn] == list(range(0, -2 * 27_000, -2))
    assert connection.execute("select currval('s'), lastval(), nextval('s')").fetchone() == (-53_998, -53_998, -54_000)
    with pytest.raises(errors.DivisionByZero):
        connection.execute("select 1 / (nextval('s') + 60000) from generate_series(1, 30000)")
    assert connection.execute("select currval('s'), nextval('s')").fetchone() == (-60_000, -60_002)
    mixed = "select case i when 900 then setval('s', -100) else nextval('s') end from generate_series(1, 1000) i"
    assert connection.execute(mixed).fetchall()[-1] == (-300,)
    assert connection.execute("select nextval('s')").fetchone() == (-302,)


def test_identity_columns_need_no_privilege_on_their_sequence(node: Server, connection: Connection) -> None:
    connection.execute("create table if not exists numbered (id int generated always as identity, v int)")
    with suppress(errors.DuplicateObject):
        connection.execute("create role writer login")
    connection.execute("grant insert on numbered to writer")
    with psycopg.connect(node.dsn.replace("user=postgres", "user=writer"), autocommit=True) as writer:
        assert writer.execute("insert into numbered (v) select 1 from generate_series(1, 30000)").rowcount == 30_000


def test_a_worker_can_terminate_and_cancel_sessions(node: Server, connection: Connection) -> None:
    other = node.connect()
    ended = f"select pg_terminate_backend(%s, 5000) where not {SHORT}"
    assert connection.execute(ended, (other.info.backend_pid,)).fetchone() == (True,)
    with pytest.raises(errors.AdminShutdown):
        other.execute("select 1")
    itself = node.connect()
    with pytest.raises(errors.AdminShutdown):
        itself.execute(f"select pg_terminate_backend(pg_backend_pid()) where not {SHORT}")
    with pytest.raises(errors.QueryCanceled):
        connection.execute(f"select pg_cancel_backend(pg_backend_pid()) where not {SHORT}")
    wait_until(lambda: not worker_pids(node))


def test_a_worker_shares_the_session_timestamp_and_random_state(connection: Connection) -> None:
    connection.execute("begin")
    (first,) = connection.execute(f"select now() where not {SHORT}").fetchall()
    assert connection.execute("select now()").fetchall() == [first]
    connection.execute("commit")
    numbers = []
    for condition in (SHORT, "false"):
        connection.execute("select setseed(0.5)")
        numbers.append([connection.execute(f"select random() where not {condition}").fetchone() for _ in range(2)])
        numbers[-1].append(connection.execute("select random()").fetchone())
    assert numbers[0] == numbers[1]


def test_errors_come_with_all_their_fields(connection: Connection) -> None:
    with pytest.raises(errors.UniqueViolation) as raised:
        connection.execute(f"insert into t (a) select 1 where not {SHORT}")
    assert raised.value.diag.constraint_name == "t_pkey"
    assert raised.value.diag.table_name == "t"
    assert "(a)=(1)" in (raised.value.diag.message_detail or "")
    assert connection.execute("select count(*) from t").fetchone() == (10,)


# ── SQL texts that take long to parse ────────────────────────────────────────────────────────────────────────────────


def test_large_texts(node: Server, connection: Connection) -> None:
    made = metric(node, "boreal_copies_made_total")
    # The rows have two different forms.
    values = ", ".join([f"({number} {'+-'[number % 2]} 0, 'x')" for number in range(1000, 2000)])
    assert connection.execute(f"insert into t (a, b) values {values}").rowcount == 1000
    assert metric(node, "boreal_copies_made_total") > made
    filler = "/* " + "x" * 20_000 + " */"
    connection.execute(
        f"begin isolation level serializable; {filler} delete from t where a > 1500; commit; delete from t"
    )
    assert connection.execute("select count(*) from t").fetchone() == (0,)
    with pytest.raises(errors.UndefinedColumn) as raised:
        connection.execute(f"select 1; {filler} select nope")
    assert raised.value.diag.statement_position == str(len(f"select 1; {filler} select ") + 1)


@pytest.mark.fuzz
@pytest.mark.parametrize(
    "text",
    [
        "select %s::int where 5 in (" + ", ".join(["12345"] * 40_000) + ")",
        "select %s::int from " + " natural join ".join(f"t t{number}" for number in range(60)),
        "select "
        + ", ".join(f"coalesce(a, {each}) * {each} + length(b)" for each in range(1500 if FUZZ else 400))
        + " from t where a = %s",
    ],
    ids=["long text", "many joins", "many columns"],
)
def test_others_are_served_while_a_statement_is_prepared(node: Server, connection: Connection, text: str) -> None:
    with node.connect(prepare_threshold=0) as hostile, node.connect() as probe:
        assert longest_wait_share(node, probe, lambda: hostile.execute(text, (1,))) < WAIT_SHARE_MAX


def test_preparing_a_statement_can_be_cancelled(connection: Connection) -> None:
    joins = " natural join ".join(f"t t{number}" for number in range(60))
    connection.execute("set statement_timeout = 100")
    with pytest.raises(errors.QueryCanceled, match="statement timeout"):
        connection.execute(f"select %s::int from {joins}", (1,))
    connection.execute("reset statement_timeout")
    assert connection.execute("select count(*) from t where a <> %s", (1,)).fetchone() == (9,)


def test_others_are_served_while_parameters_are_decoded(node: Server, connection: Connection) -> None:
    numbers = "{" + ",".join(["1"] * 200_000) + "}"
    with node.connect(prepare_threshold=0) as client, node.connect() as probe:
        cursor = client.cursor()
        assert (
            longest_wait_share(node, probe, lambda: cursor.execute("select cardinality(%s::int[])", (numbers,)))
            < WAIT_SHARE_MAX
        )
        assert cursor.fetchone() == (200_000,)


def test_a_worker_cannot_use_a_sequence_that_it_does_not_know(node: Server, connection: Connection) -> None:
    connection.execute("create sequence known; select pg_advisory_lock(7)")
    [(last,)] = connection.execute("select 'known'::regclass::int8")
    filler = "/* " + "x" * (1 << 20) + " */"  # The statement runs in a worker.
    sql = f"select {filler} nextval(({last} + 16 + length(pg_advisory_lock(7)::text))::oid::regclass)"
    with node.connect() as other, ThreadPoolExecutor() as threads:
        running = threads.submit(other.execute, sql)
        wait_until(lambda: bool(connection.execute("select 1 from pg_locks where not granted").fetchall()))
        connection.execute("create sequence later")
        assert connection.execute("select 'later'::regclass::int8 - %s", (last,)).fetchall() == [(16,)]
        connection.execute("select pg_advisory_unlock(7)")
        assert isinstance(running.exception(), errors.UndefinedTable)


@pytest.mark.release
def test_texts_too_long_for_the_plan_cache(node: Server, connection: Connection) -> None:
    filler = "/* " + "x" * (1 << 20) + " */"
    made = metric(node, "boreal_copies_made_total")
    sql = f"select {filler} a, b from t where a = %s"
    assert connection.execute(sql, (1,), prepare=True).fetchall() == [(1, "row")]
    assert connection.execute(sql, (2,), prepare=True).fetchall() == [(2, "row")]
    assert metric(node, "boreal_copies_made_total") >= made + 3  # One to prepare, and one per execution.
    changed = connection.execute(f"update t set b = %s {filler} where a < 3 returning a", ("new",), binary=True)
    assert changed.fetchall() == [(1,), (2,)]
    with node.connect() as other:
        other.execute("alter table t alter b type varchar")
    with pytest.raises(errors.FeatureNotSupported, match="cached plan must not change result type"):
        connection.execute(sql, (2,), prepare=True)
    connection.execute(f"create table if not exists long as select {filler} %s::int as a", (1,))
    connection.execute("drop table long")
    with pytest.raises(errors.UndefinedColumn) as raised:
        connection.execute(f"select {filler} nope, %s::int", (1,))
    assert raised.value.diag.statement_position == str(len(f"select {filler} ") + 1)
    client = connection.pgconn
    assert client.prepare(b"long", f"select {filler} a from t order by a".encode()).status == pq.ExecStatus.COMMAND_OK
    description = client.describe_prepared(b"long")
    assert [description.fname(number) for number in range(description.nfields)] == [b"a"]
    assert connection.execute("execute long").fetchall() == [(number,) for number in range(1, 11)]


@pytest.mark.parametrize("is_scheduled", [True, False])
def test_a_worker_that_cannot_read_is_forked_again(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_scheduled: bool
) -> None:
    """This happens when another thread holds a RocksDB lock at the time of the fork."""
    monkeypatch.setattr(worker_pool, "ALIVE_SECONDS", 1.0 if is_scheduled else 0.01)
    if not is_scheduled:
        monkeypatch.setattr(worker_pool.system, "activity", lambda _: (False, 0.0))
    database = Rdict(str(tmp_path))
    lock = threading.Lock()
    lock.acquire()

    class HeldView:
        forks = 0

        def prepare_fork(self) -> ForkPin:
            self.forks += 1
            pin = ForkPin(database)
            if self.forks < 3:
                database[b"key"] = b"value"
                database.flush()
                monkeypatch.setattr(pin, "try_read", lock.acquire)
            return pin

    view = HeldView()
    pool = WorkerPool(1)
    process, _ = pool._fork(view, None)  # type: ignore[arg-type]
    if not process.pid:
        os._exit(0)
    assert (view.forks, pool.hung) == (3, 2)
    assert os.waitpid(process.pid, 0) == (process.pid, 0)
    process.channel.close()


@pytest.mark.long
@pytest.mark.parametrize("begin", ["begin", "begin isolation level repeatable read"])
def test_a_statement_that_writes_more_than_a_worker_may_hold(begin: str) -> None:
    """The statement restarts once in the node process, and the worker's writes are discarded."""
    settings = {"forked_worker_bytes_max": str(32 << 20), "transaction_memory_bytes": str(1 << 20)}
    with Server(slice_ms_max="0", **settings) as node, node.connect() as connection:
        connection.execute("create table t (a int primary key, b text)")
        connection.execute(begin)
        connection.execute("insert into t values (0, 'before')")
        made = metric(node, "boreal_copies_made_total")
        connection.execute("insert into t select i, repeat('x', 4000) from generate_series(1, 20000) i")
        assert metric(node, "boreal_copies_made_total") == made + 1
        returned = connection.execute("update t set b = 'y' where a < 2000 returning a").fetchall()
        assert sorted(returned) == [(number,) for number in range(2000)]
        assert metric(node, "boreal_copies_made_total") == made + 2
        # A statement that has started streaming rows must stay in its worker, so that no row is sent twice.
        returned = connection.execute("update t set b = repeat('z', 4000) where a > 18000 returning a").fetchall()
        assert sorted(returned) == [(number,) for number in range(18001, 20001)]
        connection.execute("commit")
        assert connection.execute("select count(*), sum(length(b)) from t").fetchall() == [(20001, 2000 + 18001 * 4000)]


def test_work_is_not_offloaded_while_it_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """The verdict or the lock grant is delivered to the node process."""
    monkeypatch.setattr(offloadable, "WORK_SECONDS_MAX", -1.0)
    session = Mock()
    session.workers.always = session.block.transaction.stays_in_node = False
    session.block.transaction.buffer.writes = {}
    session.workers.fork.return_value.follow.return_value = iter(["from the worker"])
    signals = [1.0, 1.0, TICK, TICK]
    assert list(offloadable.run_offloadable(session, (signal for signal in signals))) == [
        *signals[:3],
        "from the worker",
    ]


def test_work_is_measured_in_cpu_time() -> None:
    """To the wall clock, sleeping looks the same as waiting for a CPU."""

    def work() -> Generator[object]:
        for _ in range(3):
            time.sleep(offloadable.WORK_SECONDS_MAX)
            yield TICK

    session = Mock()
    session.workers.always = session.block.transaction.stays_in_node = False
    session.block.transaction.buffer.writes = {}
    assert list(offloadable.run_offloadable(session, work())) == [TICK] * 3
    session.workers.fork.assert_not_called()


def test_no_role_occupies_all_workers() -> None:
    sleeping = b"select length(repeat('x', 2000000 + g)), pg_sleep(600) from generate_series(1, 1) g"
    long_text = f"select 7 where 7 in ({', '.join(map(str, range(3500)))})"
    waits = "select count(*) from pg_stat_activity where usename = 'greedy' and wait_event = 'ForkedWorker'"
    with Server(forked_workers_max="2") as server, server.connect() as connection:
        connection.execute("create role greedy login; set statement_timeout = '30s'")
        greedy = [server.connect(user="greedy") for _ in range(3)]
        for each in greedy[:2]:
            each.pgconn.send_query(sleeping)
        wait_until(lambda: len(worker_pids(server)) == 2)
        greedy[2].pgconn.send_query(long_text.encode())  # This statement is first in the queue.
        assert connection.execute(long_text).fetchall() == [(7,)]
        wait_until(lambda: connection.execute(waits).fetchone() == (2,))
        for each in greedy[:2]:
            each.close()
        result = greedy[2].pgconn.get_result()
        assert result is not None
        assert result.get_value(0, 0) == b"7"
        greedy[2].close()


def test_a_worker_that_waits_for_a_lock_frees_its_slot_for_the_holder() -> None:
    long_text = f"select 7 where 7 in ({', '.join(map(str, range(3500)))})"
    waiters = "select count(*) from pg_locks where locktype = 'advisory' and not granted"
    with Server(forked_workers_max="2") as server, server.connect() as holder, server.connect() as waiter:
        holder.execute("set statement_timeout = '30s'; select pg_advisory_lock(1)")
        waiter.pgconn.send_query(long_text.replace("select 7", "select pg_advisory_lock(1)").encode())
        wait_until(lambda: holder.execute(waiters).fetchone() == (1,))
        assert worker_pids(server)
        assert holder.execute(long_text).fetchall() == [(7,)]
        holder.execute("select pg_advisory_unlock(1)")
        result = waiter.pgconn.get_result()
        assert result is not None
        assert result.ntuples == 1
        waiter.close()
