"""Privileges: Boreal denies exactly what PostgreSQL denies, with the same error messages.

Method: a matrix of statements × privileges × roles (`tests.compat.privilege_matrix`). `make test` runs a few thousand
cells, and `make fuzz` runs all 13,000. A test fails if a statement type is missing from the matrix, so that a new
statement cannot skip its privilege check unnoticed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import psycopg
import pytest

from frontend.services.plans.plan_cache import PLANNABLE
from frontend.session.commands import dispatch
from frontend.session.commands.ddl import DDL_STATEMENTS
from frontend.sql.parser import ast
from frontend.sql.parser.commands.restore import RestoreTable
from frontend.sql.parser.statements import parse
from tests.compat import privilege_matrix
from tests.compat.privilege_matrix import STATEMENTS, Case
from tests.oracle import Oracle
from tests.server import Server
from tests.tiers import FUZZ

Connection = psycopg.Connection[tuple[object, ...]]

SHARE = 1 if FUZZ else 20
"""Sampling interval: each case with grants runs every n-th statement, at a different offset than the last case."""

MISSING = {
    "SELECT pg_ls_dir('.')": "reads the server's files",
    "SELECT pg_read_file('PG_VERSION')": "reads the server's files",
    "SELECT pg_reload_conf()": "settings are read at start",
    "UPDATE pg_class SET relname = 'x' WHERE oid = 1": "system catalogs are read-only, even for superusers",
    "DELETE FROM pg_authid": "system catalogs are read-only, even for superusers",
}
"""Statements that Boreal rejects even for roles that may run them in PostgreSQL, with the reason."""

KEY_CHECKS = "INSERT INTO child VALUES (2, 5)"
"""Boreal checks foreign keys even if the referenced table's owner has revoked its own privileges."""

EXEMPT_STATEMENTS: dict[type[ast.Statement], str] = {
    RestoreTable: "PostgreSQL lacks it; see test_restore_table.py",
    ast.AsOfQuery: "its query asks",
    ast.SetTransaction: "the session's own",
    ast.SetConstraints: "the transaction's own",
    ast.Reset: "the session's own",
    ast.Show: "see tests of settings",
    ast.Discard: "the session's own",
    ast.Deallocate: "the session's own",
    ast.Transaction: "the session's own",
    ast.Fetch: "DECLARE has asked",
    ast.CloseCursor: "the session's own",
    ast.CreateDatabase: "in no block: tests/compat/test_databases.py",
    ast.DropDatabase: "in no block: tests/compat/test_databases.py",
    ast.SecurityLabel: "not in PostgreSQL: tests/frontend/session/test_history_privilege.py",
    ast.IamGrant: "not in PostgreSQL: tests/deploy/server/node/test_iam.py compares it with setting a password",
    ast.AlterExtension: "PostgreSQL here has no extension that Boreal could change",
}


@pytest.fixture(scope="module")
def servers(oracle: Oracle, boreal: Server) -> Iterator[tuple[Connection, Connection]]:
    """Yield superuser connections (PostgreSQL, Boreal), with the matrix's roles and objects created."""
    with psycopg.connect(oracle.dsn, autocommit=True) as theirs, boreal.connect() as ours:
        for connection in (theirs, ours):
            privilege_matrix.make_roles(connection)
        yield theirs, ours
        for connection in (theirs, ours):
            privilege_matrix.remove_roles(connection)


def _has_maintain(statement: str, case: Case) -> bool:
    """Check whether GRANT ALL allows a statement through MAINTAIN, which the oracle lacks (sql_later/maintain.sql)."""
    tables = {"REINDEX": "(t|ALL TABLES)", "CLUSTER": "(t|ALL TABLES)", "REFRESH": "ALL TABLES"}.get(statement[:7])
    is_granted = tables is not None and any(re.match(f"GRANT ALL ON {tables} ", each) for each in case.changes)
    return is_granted and case.role in ("reader", "member")


def _alike(statement: str, case: Case, theirs: str, ours: str) -> bool:
    if statement in MISSING and not theirs:
        return ours.startswith(("0A000", "42501"))
    if statement == KEY_CHECKS and case.changes == ("REVOKE ALL ON t FROM rm_owner",):
        return theirs.startswith("42501") and not ours
    if "must be owner" in theirs and _has_maintain(statement, case):
        return not ours
    if " ON ALL " in statement:  # The first table denied depends on the physical order of PostgreSQL's catalog.
        return ours[:5] == theirs[:5]
    if statement == "CREATE MATERIALIZED VIEW rm_empty.w AS SELECT a FROM t" and "schema rm_empty" in ours:
        return ours[:5] == theirs[:5]  # If both privileges are missing, PostgreSQL names the table's.
    # PostgreSQL revokes a table-level privilege from the system columns first, so its message names one of them.
    return ours == theirs.replace('column "tableoid" of', 'column "a" of')


@pytest.mark.fuzz
def test_matrix(servers: tuple[Connection, Connection]) -> None:
    different = []
    cells = 0
    for number, case in enumerate(privilege_matrix.cases()):
        share = SHARE if case.changes else 1
        statements = [text for place, text in enumerate(STATEMENTS) if (place + number) % share == 0]
        theirs, ours = [privilege_matrix.answers(connection, case, statements) for connection in servers]
        cells += len(statements)
        different += [
            f"{case}: {statement}\n    PostgreSQL: {expected or 'done'}\n    Boreal: {found or 'done'}"
            for statement, expected, found in zip(statements, theirs, ours, strict=True)
            if not _alike(statement, case, expected, found)
        ]
    assert not different, f"{len(different)} of {cells} cells differ:\n" + "\n".join(different[:50])
    assert cells > 3000


def test_every_statement_is_in_the_matrix() -> None:
    """Every statement type is either in the matrix or listed with the reason why it is exempt."""
    known = {*PLANNABLE, *DDL_STATEMENTS, *dispatch.HANDLERS, ast.Copy, ast.AsOfQuery}
    asked = {type(item.statement) for text in STATEMENTS for item in parse(text)}
    assert not {item.__name__ for item in known - asked - set(EXEMPT_STATEMENTS)}, (
        "no statement of the matrix is of this kind"
    )
    assert not {item.__name__ for item in asked & set(EXEMPT_STATEMENTS)}


REVOKED = """
CREATE ROLE rv_reader;
CREATE TABLE rv_t (a int PRIMARY KEY);
INSERT INTO rv_t VALUES (1);
GRANT SELECT ON rv_t TO rv_reader
"""


def test_revoke_takes_effect_immediately(boreal: Server) -> None:
    """This includes prepared statements, transactions with an older snapshot, and AS OF reads.

    PostgreSQL applies a REVOKE by the next transaction at the latest.
    """
    with boreal.connect() as administrator, boreal.connect() as reader:
        administrator.execute(REVOKED)
        reader.execute("SET ROLE rv_reader")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        for _ in range(3):
            assert reader.execute("SELECT a FROM rv_t WHERE a = %s", (1,), prepare=True).fetchall() == [(1,)]
        reader.execute("SAVEPOINT s")
        ((granted,),) = reader.execute("SHOW boreal.snapshot").fetchall()
        past = f"SELECT a FROM rv_t AS OF SYSTEM TIME {granted}".encode()
        assert administrator.execute(past).fetchall() == [(1,)]
        administrator.execute("REVOKE SELECT ON rv_t FROM rv_reader")
        for parameters in ((1,), None):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                sql = "SELECT a FROM rv_t WHERE a = " + ("1" if parameters is None else "%s")
                reader.execute(sql.encode(), parameters, prepare=parameters is not None)
            reader.execute("ROLLBACK TO s")
        reader.execute("ROLLBACK")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            reader.execute(past)
        administrator.execute("DROP TABLE rv_t; DROP ROLE rv_reader")


def test_catalog_shows_granted_privileges(oracle: Oracle, boreal: Server) -> None:
    """Compare the ACLs that pg_dump and psql read."""
    made = """
    CREATE ROLE gr_a; CREATE ROLE gr_b; CREATE SCHEMA gr;
    CREATE TABLE gr.t (a int, b int); CREATE SEQUENCE gr.s;
    GRANT SELECT, INSERT ON gr.t TO gr_a WITH GRANT OPTION;
    GRANT UPDATE (b), SELECT (a, b) ON gr.t TO gr_b;
    GRANT USAGE ON SEQUENCE gr.s TO PUBLIC;
    ALTER DEFAULT PRIVILEGES IN SCHEMA gr GRANT SELECT ON TABLES TO gr_b;
    ALTER DEFAULT PRIVILEGES FOR ROLE gr_a REVOKE ALL ON SEQUENCES FROM gr_a;
    CREATE TABLE gr.later (a int)
    """
    asked = (
        "SELECT relname, relacl::text FROM pg_class WHERE relnamespace = 'gr'::regnamespace ORDER BY 1",
        "SELECT attname, attacl::text FROM pg_attribute WHERE attrelid = 'gr.t'::regclass AND attnum > 0 ORDER BY 1",
        "SELECT defaclrole::regrole::text, defaclobjtype, defaclacl::text FROM pg_default_acl ORDER BY 1, 2",
        "SELECT grantee, column_name, privilege_type, is_grantable FROM information_schema.column_privileges "
        "WHERE table_schema = 'gr' AND table_name = 't' ORDER BY 1, 2, 3",
    )
    answers = []
    for dsn in (oracle.dsn, boreal.dsn):
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute(made)
            answers.append([connection.execute(sql.encode()).fetchall() for sql in asked])
            connection.execute("DROP OWNED BY gr_a, gr_b; DROP SCHEMA gr CASCADE; DROP ROLE gr_a, gr_b")
    assert answers[1] == answers[0]
