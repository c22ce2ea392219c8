"""The foreign key checks and actions of a statement whose queue exceeds `work_mem` give the same results as PostgreSQL.

Method: with the least `work_mem`, statements change a few thousand rows that have parents, children and grandchildren.
"""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server

SCHEMA = """
create table parent (id int primary key, price numeric) partition by hash (id);
create table parent_0 partition of parent for values with (modulus 2, remainder 0);
create table parent_1 partition of parent for values with (modulus 2, remainder 1);
create table child (id int primary key, parent int references parent on delete cascade on update cascade);
create table grandchild (owner int references parent on delete cascade on update cascade, child int references child);
create index on child (parent); create index on grandchild (owner); create index on grandchild (child);
insert into parent select i, i / 7.0 from generate_series(1, 1500) i;
insert into child select i, i from generate_series(1, 1500) i;
insert into grandchild values (1500, 1), (1499, 700);
set work_mem = '64kB'
"""

STATEMENTS = (
    "delete from child",
    "update child set parent = parent + 1",
    "delete from parent where id < 1500",
    "update parent set id = -id where id > 300",
    "update child set parent = -301 where id > 100 and id <> 700",
    "delete from child where id > 800",
    # The check of the first child passes only after the action of the last parent.
    "with gone as (delete from parent returning id) select count(*) from gone",
)

TOTALS = "select (select sum(id) from parent), (select sum(parent) from child), (select sum(owner) from grandchild)"
FILES = "select temp_files from pg_stat_database where datname = current_database()"


def _outcome(connection: psycopg.Connection[Any], statement: str) -> object:
    try:
        return connection.execute(statement.encode()).rowcount, connection.execute(TOTALS).fetchall()
    except psycopg.errors.ForeignKeyViolation as error:
        return error.diag.message_detail


@pytest.mark.long
def test_a_spilled_queue_keeps_its_rows_and_their_order() -> None:
    with Server() as server, Oracle() as oracle, server.connect() as ours, psycopg.connect(oracle.dsn) as theirs:
        for connection in (ours, theirs):
            connection.autocommit = True
            connection.execute(SCHEMA)
        for statement in STATEMENTS:
            files = ours.execute(FILES).fetchall()
            expected = _outcome(theirs, statement)
            assert _outcome(ours, statement) == expected, statement
            if not isinstance(expected, str):  # A forked worker that fails does not report its files.
                assert ours.execute(FILES).fetchall() > files, statement
