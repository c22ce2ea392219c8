"""Tests for READ COMMITTED bugs that a comparison with PostgreSQL cannot reveal.

tests/compat/test_interleavings.py, tests/cluster/test_lock_waits.py and the simulation cover the rest.
"""

from __future__ import annotations

import urllib.request

from prometheus_client.parser import text_string_to_metric_families

from tests.frontend.session.test_protocol import SYNC, bind, execute, parse, query
from tests.frontend.wire.serving import RawClient, closing_raw
from tests.server import Server


def test_a_table_that_changes_between_bind_and_execute(boreal: Server) -> None:
    """PostgreSQL makes ALTER TABLE wait. In Boreal the bound plan keeps the old schema.

    If the snapshot advanced past the DDL, the INSERT would commit into storage that the table no longer uses.
    """
    with closing_raw(RawClient.to(("127.0.0.1", boreal.port))) as client, boreal.connect() as other:
        other.execute("drop table if exists bound; create table bound (id int primary key, v int)")
        client.start()
        client.send(
            query("begin; select count(*) from bound"), parse("insert into bound values (2, 2)"), bind(portal="p"), SYNC
        )
        client.read_until_ready(2)
        other.execute("alter table bound alter column v type text")
        client.send(execute(portal="p"), SYNC, query("commit"))
        is_committed = (b"C", b"COMMIT\0") in client.read_until_ready(2)
        assert other.execute("select * from bound").fetchall() == ([(2, "2")] if is_committed else [])
        other.execute("drop table bound")


def test_versions_that_a_cursor_reads_are_retained(boreal: Server) -> None:
    """The cursor's transaction already sees newer rows.

    Garbage collection removes only versions older than the oldest snapshot, which the metric reports.
    """
    with boreal.connect() as reader, boreal.connect() as writer:
        writer.execute("drop table if exists kept; create table kept as select i from generate_series(1, 5000) i")
        reader.execute("begin; declare c cursor for select i from kept; fetch 1 from c")
        writer.execute("update kept set i = 0 where i = 5000")
        reader.execute("select count(*) from kept")
        with urllib.request.urlopen(f"http://127.0.0.1:{boreal.http_port}/metrics") as answer:
            families = text_string_to_metric_families(answer.read().decode())
        assert next(each for each in families if each.name == "boreal_oldest_snapshot_age_seconds").samples[0].value > 0
        assert reader.execute("fetch all from c").fetchall()[-1] == (5000,)
        writer.execute("drop table kept")


def test_copy_checks_constraints_against_the_state_when_each_row_arrives(boreal: Server) -> None:
    """COPY may run for hours, during which other sessions can delete the conflicting rows."""
    with boreal.connect() as loader, boreal.connect() as other:
        other.execute("drop table if exists loaded; create table loaded (id int primary key, v int default 0)")
        other.execute("insert into loaded values (1), (2), (3)")
        with loader.cursor().copy("copy loaded (id) from stdin") as rows:
            rows.write_row((4,))
            other.execute("delete from loaded where id = 2")
            rows.write_row((2,))
        assert other.execute("select id from loaded order by id").fetchall() == [(1,), (2,), (3,), (4,)]
        other.execute("drop table loaded")
