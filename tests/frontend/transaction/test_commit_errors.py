"""Tests of the errors that clients receive for transactions that did not commit.

Method: check each outcome's SQLSTATE against Appendix A of the PostgreSQL manual. On a running node, provoke a conflict
on every kind of key and check the DETAIL field.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

import pytest
from psycopg import errors

from frontend.evaluation.context import Context
from frontend.transaction.commit_errors import resolve_conflict_key, verdict_error
from journal.event import Outcome, Verdict
from storage.catalog.bootstrap import bootstrap_catalog
from storage.mvcc.store import VersionedStore
from tests.frontend.fake_context import FakeContext
from tests.server import Server

SCHEMA = "verdicts"

STATES = {
    Outcome.CONFLICT: "40001",
    Outcome.SCHEMA_CONFLICT: "40001",
    Outcome.TOO_OLD: "40001",
    Outcome.TOO_LARGE: "54000",
    Outcome.OVERLOADED: "53400",
    Outcome.NOT_LEADER: "57P03",
    Outcome.MALFORMED: "XX000",
    Outcome.DISK_FULL: "53100",
    Outcome.UNKNOWN: "40003",
    Outcome.GIVEN_UP: "40001",
}


@pytest.mark.parametrize("outcome", [outcome for outcome in Outcome if outcome != Outcome.COMMITTED])
def test_every_outcome_has_its_sqlstate(outcome: Outcome) -> None:
    verdict = Verdict(outcome, winner=7, relation=99, reason="because")
    lost = resolve_conflict_key(verdict.key, bootstrap_catalog(), cast(VersionedStore, None), 1, {}, 1)
    error = verdict_error(verdict, bootstrap_catalog(), lost, cast(Context, FakeContext()), 17)
    assert error.sqlstate == STATES[outcome]
    assert error.message


def test_an_unknown_outcome_names_the_transaction() -> None:
    """The transaction ID is all that a client needs to query the outcome."""
    verdict = Verdict(Outcome.UNKNOWN, reason="the leader was lost")
    error = verdict_error(verdict, bootstrap_catalog(), None, cast(Context, FakeContext()), 17)
    assert (error.sqlstate, error.detail) == ("40003", "Transaction 17: the leader was lost.")
    assert error.hint == "Before you retry, run this on any node: SELECT sys.transaction_status(17)."


TABLES = """
create table pk (a int primary key, b int);
create table composite (a int, b text, c date, v int, primary key (a, b, c));
create table uniq (a int primary key, u text unique);
create table bare (a int, v int);
create table "Odd ""name" ("Key" numeric(5,2) primary key, v int);
insert into pk values (1, 0), (2, 0);
insert into composite values (1, 'x y', '2024-02-29', 0);
insert into uniq values (1, 'one'), (2, 'two');
insert into bare values (1, 0);
create type e as enum ('a'); create table labeled (k e primary key, v int); insert into labeled values ('a', 0);
insert into "Odd ""name" values (1.50, 0);
"""
CONFLICTS = {
    "row": ("update pk set b = 1 where a = 1", "update pk set b = 2 where a = 1", 'table "pk", key (a)=(1).'),
    "deleted": ("update pk set b = 1 where a = 1", "delete from pk where a = 1", 'table "pk", key (a)=(1).'),
    "inserted": ("insert into pk values (9, 1)", "insert into pk values (9, 2)", 'table "pk", key (a)=(9).'),
    "composite": (
        "update composite set v = 1",
        "update composite set v = 2",
        'table "composite", key (a, b, c)=(1, x y, 2024-02-29).',
    ),
    "unique": ("insert into uniq values (3, 'n')", "insert into uniq values (4, 'n')", 'table "uniq", key (u)=(n).'),
    "no_key": ("update bare set v = 1", "update bare set v = 2", 'a row of table "bare".'),
    "odd": ('update "Odd ""name" set v = 1', 'update "Odd ""name" set v = 2', '"Odd "name", key (Key)=(1.50).'),
    "locked": (
        "select * from pk where a = 1 for update; update pk set b = 1 where a = 2",
        "update pk set b = 2 where a = 1",
        'table "pk", key (a)=(1).',
    ),
}


@pytest.fixture
def node(boreal: Server) -> Iterator[Server]:
    with boreal.connect() as connection:
        connection.execute(f"drop schema if exists {SCHEMA} cascade")
        connection.execute(f"create schema {SCHEMA}")
        connection.execute(f"set search_path = {SCHEMA}")
        connection.execute(TABLES)
        yield boreal
        connection.execute(f"drop schema {SCHEMA} cascade")


@pytest.mark.parametrize("name", CONFLICTS)
def test_detail_names_the_key_and_the_winner(node: Server, name: str) -> None:
    loser_sql, winner_sql, expected = CONFLICTS[name]
    with node.connect() as loser, node.connect() as winner:
        for connection in (loser, winner):
            connection.execute(f"set search_path = {SCHEMA}")
        loser.execute("begin isolation level repeatable read")
        loser.execute(loser_sql)
        winner.execute("begin")
        winner.execute(winner_sql)
        row = winner.execute("select txid_current()").fetchone()
        assert row is not None
        winner.execute("commit")
        with pytest.raises(errors.SerializationFailure) as raised:
            loser.execute("commit")
        detail = raised.value.diag.message_detail or ""
        assert detail.startswith(f"Transaction {row[0]} committed a change to ")
        assert detail.endswith(expected)
        assert raised.value.diag.schema_name == SCHEMA
        assert raised.value.diag.table_name == expected.split('"')[1] or name == "odd"


@pytest.mark.parametrize(
    ("first", "concurrent", "last", "expected"),
    [
        ("update labeled set v = 1", ["update labeled set v = 2"], "drop type e cascade", r"key \(k\)=\(a\)"),
        (
            "select from pk where a = 7",
            ["insert into pk values (7)", "delete from pk where a = 7"],
            "delete from bare",
            'a row of table "pk"',
        ),
    ],
    ids=["dropped type", "row that the loser could never see"],
)
def test_detail_of_what_is_gone(node: Server, first: str, concurrent: list[str], last: str, expected: str) -> None:
    with node.connect() as loser, node.connect() as winner:
        for connection in (loser, winner):
            connection.execute(f"set search_path = {SCHEMA}")
        loser.execute(f"begin isolation level serializable; {first}")
        for sql in concurrent:
            winner.execute(sql)
        loser.execute(last)
        with pytest.raises(errors.SerializationFailure, match=expected):
            loser.execute("commit")


def test_detail_hides_the_key_from_a_role_that_cannot_read_it(node: Server) -> None:
    with node.connect() as owner, node.connect() as writer:
        for sql in (
            f"set search_path = {SCHEMA}",
            "drop role if exists verdicts_reader",
            "create role verdicts_reader",
            f"grant usage on schema {SCHEMA} to verdicts_reader",
            "create table hidden (secret text primary key, a int)",
            "insert into hidden values ('known', 1)",
            "grant select (a), update (a) on hidden to verdicts_reader",
        ):
            owner.execute(sql)
        writer.execute(f"set search_path = {SCHEMA}")
        writer.execute("set role verdicts_reader")
        writer.execute("begin isolation level repeatable read")
        writer.execute("update hidden set a = 2")
        owner.execute("update hidden set a = 3")
        with pytest.raises(errors.SerializationFailure) as raised:
            writer.execute("commit")
        owner.execute("drop owned by verdicts_reader")
        owner.execute("drop role verdicts_reader")
    assert (raised.value.diag.message_detail or "").endswith('committed a change to a row of table "hidden".')
