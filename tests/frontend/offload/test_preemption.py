"""Tests that a statement's transaction and scans stay intact if it is preempted or offloaded at any watchdog tick.

Method: a node whose watchdog interrupts the running statement at every tick executes a few hundred rounds of statements
with known results. The ticks fall at random points, so a bug shows in most runs but not in all. `make fuzz` has twenty
times as many rounds.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from tests.server import Server
from tests.tiers import FUZZ

pytestmark = pytest.mark.xdist_group("left_anywhere")

SCALE = 20 if FUZZ else 1


@pytest.fixture(scope="module")
def node() -> Iterator[Server]:
    with Server(slice_ms_max="0.5", transaction_memory_bytes=str(1 << 20)) as server:
        yield server


@pytest.mark.fuzz
def test_own_rows_are_read_once_each(node: Server) -> None:
    """The first scan after many writes sorts their keys."""
    keys = random.Random(1).sample(range(1, 10**7), 8000)
    with node.connect() as connection:
        connection.execute("create table own (id int primary key, v int)")
        for _ in range(8 * SCALE):
            connection.execute("begin; insert into own values (0, 0); select sum(v) from own")
            for written in range(2000, len(keys) + 1, 2000):
                with connection.cursor().copy("copy own from stdin") as copy:
                    copy.write("".join(f"{key}\t1\n" for key in keys[written - 2000 : written]))
                for _ in range(2):
                    assert connection.execute("select sum(v) from own").fetchall() == [(written,)]
            connection.execute("rollback")


@pytest.mark.fuzz
def test_rollback_to_savepoint_undoes_all_spilled_writes(node: Server) -> None:
    with node.connect() as connection:
        connection.execute("create table undone (id int primary key); create table filler (pad text)")
        connection.execute("begin")
        with connection.cursor().copy("copy filler from stdin") as copy:
            copy.write(f"{'x' * 20_000}\n" * 70)
        connection.execute("savepoint before")
        for _ in range(60 * SCALE):
            connection.execute("insert into undone select generate_series(1, 450) on conflict do nothing")
            connection.execute("rollback to before")
            assert connection.execute("select id from undone").fetchall() == []
        connection.execute("rollback")


@pytest.mark.fuzz
def test_scans_have_no_gaps_while_staged_writes_are_merged(node: Server) -> None:
    newest = "select max(id) - min(id) + 1, count(v) from (select id, v from moved order by id desc limit 4000) rows"
    is_loaded = Event()

    def read() -> None:
        with node.connect() as reader:
            while not is_loaded.is_set():
                assert reader.execute(newest).fetchall() == [(4000, 4000)]

    with node.connect() as loader, ThreadPoolExecutor() as pool:
        loader.execute("create table moved (id int primary key, v int, pad text)")
        loader.execute("insert into moved select generate_series(0, 3999), 0")
        readers = [pool.submit(read) for _ in range(3)]
        try:
            for first in range(4000, 4000 * 6 * SCALE, 4000):
                with loader.cursor().copy("copy moved from stdin") as copy:
                    copy.write("".join(f"{key}\t0\t{'x' * 600}\n" for key in range(first, first + 4000)))
                loader.execute("update moved set v = v + 1 where id <= 520")
        finally:
            is_loaded.set()
        for reader in readers:
            reader.result()


@pytest.mark.fuzz
def test_a_statement_is_not_offloaded_while_the_node_acts_on_its_behalf(node: Server) -> None:
    """A forked worker would wait forever for a verdict that is delivered to the node process."""
    with node.connect() as connection:
        connection.execute("set statement_timeout = '60s'")
        for _ in range(150 * SCALE):
            connection.execute("select pg_create_logical_replication_slot('halfway', 'pgoutput')")
            connection.execute("select pg_drop_replication_slot('halfway')")
        assert connection.execute("select from pg_replication_slots").fetchall() == []
