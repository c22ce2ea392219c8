"""Tests of sys.transaction_status, which gives a client the outcome of a COMMIT during which its connection was lost.

Goal: the client knows the transaction ID in advance (txid_current) or from error 40003. The reported outcome is correct
and never changes.

Method: a running node. tests/journal/proposals/test_transaction_status.py tests the outcomes with several journal
members.
"""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg import errors

from tests.server import Server


def value(connection: psycopg.Connection[Any], sql: str, *parameters: object) -> Any:
    row = connection.execute(sql, parameters).fetchone()
    assert row is not None
    return row[0]


@pytest.fixture(autouse=True)
def table(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.execute("create table if not exists status_of (a bigint)")


def test_a_forked_worker_sees_its_own_transaction_in_progress(boreal: Server) -> None:
    """The statement's text is so long that it runs in a worker, which asks the node for the ID."""
    with boreal.connect(autocommit=False) as connection:
        own = f"select sys.transaction_status(txid_current()) /* {'padding ' * 5000} */"
        assert value(connection, own) == "in progress"
        connection.execute("insert into status_of values (txid_current())")
        connection.commit()


def test_committed_in_progress_and_aborted(boreal: Server) -> None:
    with boreal.connect() as writer, boreal.connect() as asker:
        writer.execute("begin")
        txid = value(writer, "select txid_current()")
        assert value(writer, "select sys.transaction_status(%s)", txid) == "in progress"
        writer.execute("insert into status_of values (%s)", (txid,))
        assert value(asker, "select sys.transaction_status(%s)", txid) == "in progress"
        writer.execute("commit")
        assert value(asker, "select sys.transaction_status(%s)", txid) == "committed"
        assert value(asker, "select txid_status(%s)", txid) == "committed"
        assert value(asker, "select pg_xact_status(%s::text::xid8)", txid) == "committed"
        writer.execute("begin")
        lost = value(writer, "select txid_current()")
        writer.execute("insert into status_of values (%s)", (lost,))
        writer.execute("rollback")
        assert value(asker, "select sys.transaction_status(%s)", lost) == "aborted"
        assert value(asker, "select pg_xact_status(%s::text::xid8)", lost) == "aborted"


def test_status_of_invalid_and_future_ids_is_unknown(boreal: Server) -> None:
    with boreal.connect() as connection:
        assert value(connection, "select sys.transaction_status(0)") == "unknown"
        assert value(connection, "select txid_status(0)") is None
        assert value(connection, "select sys.transaction_status(null)") is None
        far = value(connection, "select txid_current() + 3600::int8 * 1000000 * 1024")
        assert value(connection, "select sys.transaction_status(%s)", far) == "unknown"


def test_several_ids_in_one_query_and_in_expressions(boreal: Server) -> None:
    with boreal.connect() as connection:
        ids = [value(connection, "select txid_current()") for _ in range(3)]
        rows = connection.execute(
            "select sys.transaction_status(each) || '!' from unnest(%s::int8[]) each", (ids,)
        ).fetchall()
        assert rows == [("committed!",)] * 3


def test_function_is_listed_in_the_catalog(boreal: Server) -> None:
    with boreal.connect() as connection:
        row = connection.execute(
            "select n.nspname, p.proname, pg_get_function_arguments(p.oid), pg_get_function_result(p.oid) "
            "from pg_proc p join pg_namespace n on n.oid = pronamespace where n.nspname = 'sys'"
        ).fetchone()
        assert row == ("sys", "transaction_status", "txid bigint", "text")
        for sql in (
            "select transaction_status(1)",
            "select sys.transaction_status('x'::text)",
            "select sys.nothing(1)",
        ):
            with pytest.raises(errors.UndefinedFunction):
                connection.execute(sql)


def test_an_id_is_assigned_on_request_or_on_the_first_write(boreal: Server) -> None:
    with boreal.connect() as connection:
        connection.execute("begin")
        assert value(connection, "select txid_current_if_assigned()") is None
        txid = value(connection, "select txid_current()")
        assert value(connection, "select txid_current_if_assigned()") == txid
        connection.execute("rollback")
        connection.execute("begin")
        connection.execute("insert into status_of values (1)")
        assert value(connection, "select pg_current_xact_id_if_assigned()") is not None
        connection.execute("rollback")


def test_a_statement_that_waits_can_be_cancelled(boreal: Server) -> None:
    with boreal.connect() as connection:
        txid = value(connection, "insert into status_of values (0) returning txid_current()")
        # Every call waits for the journal for at least 2 ms, so the statement would take minutes.
        lookups = f"select count(sys.transaction_status({txid} + 0 * n)) from generate_series(1, 100000) n"
        for sql in ("select pg_sleep(60)", lookups):
            connection.execute("begin; set local statement_timeout = 100")
            with pytest.raises(errors.QueryCanceled):
                connection.execute(sql)
            connection.execute("rollback")
        assert value(connection, "select sys.transaction_status(%s)", txid) == "committed"
        assert value(connection, "select pg_sleep(0.001)") == ""
