"""Rights: Boreal refuses exactly what PostgreSQL refuses, with the same words.

The method is a matrix of statement × right × role (`privilege_matrix.py`), some thousand cells of it in `make test` and all 13,000 with
BOREAL_SOAK=1. A statement that nobody has put into it fails a test, so that a new one cannot forget to ask.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest

from frontend.gateway.plan_cache import PLANNABLE
from frontend.session.commands import dispatch
from frontend.session.commands.ddl import DDL_STATEMENTS
from frontend.sql.parser import syntax, syntax_commands, syntax_upkeep
from frontend.sql.parser.statements import parse
from tests.compat import privilege_matrix
from tests.compat.privilege_matrix import STATEMENTS, Case
from tests.oracle import Oracle
from tests.server import Server

Connection = psycopg.Connection[tuple[object, ...]]

SHARE = 1 if os.environ.get("BOREAL_SOAK") else 20
"""Of the cases in which something is granted, each runs one statement in so many; another one in the next case."""

MISSING = {
    "SELECT pg_ls_dir('.')": "reads the server's files",
    "SELECT pg_read_file('PG_VERSION')": "reads the server's files",
    "SELECT pg_reload_conf()": "settings are read at start",
    "UPDATE pg_class SET relname = 'x' WHERE oid = 1": "the catalogue is not written to, by a superuser neither",
    "DELETE FROM pg_authid": "the catalogue is not written to, by a superuser neither",
}
"""What Boreal refuses to those whom PostgreSQL allows it."""

KEY_CHECKS = "INSERT INTO child VALUES (2, 5)"
"""Foreign keys are checked without asking whether the referenced table's owner has taken its own rights away."""

ASKS_NOTHING: dict[type[syntax.Statement], str] = {
    syntax.AsOfQuery: "its query asks",
    syntax_commands.SetTransaction: "the session's own",
    syntax_commands.SetConstraints: "the transaction's own",
    syntax_commands.Reset: "the session's own",
    syntax_commands.Show: "see tests of settings",
    syntax_commands.Discard: "the session's own",
    syntax_commands.Deallocate: "the session's own",
    syntax_commands.Transaction: "the session's own",
    syntax_commands.Fetch: "DECLARE has asked",
    syntax_commands.CloseCursor: "the session's own",
    syntax_commands.Listen: "not supported",
    syntax_commands.Notify: "not supported",
    syntax_commands.Unlisten: "nothing can be listened to",
    syntax_commands.Call: "not supported",
    syntax_commands.Do: "not supported",
    syntax_commands.CreateMaterializedView: "not supported",
    syntax_commands.RefreshMaterializedView: "not supported",
    syntax_upkeep.CreateDatabase: "in no block: tests/compat/test_databases.py",
    syntax_upkeep.DropDatabase: "in no block: tests/compat/test_databases.py",
    syntax_upkeep.AlterExtension: "PostgreSQL here has no extension that Boreal could change",
}


@pytest.fixture(scope="module")
def servers(oracle: Oracle, boreal: Server) -> Iterator[tuple[Connection, Connection]]:
    """A superuser's connection to each, with the matrix's roles and tables."""
    with psycopg.connect(oracle.dsn, autocommit=True) as theirs, boreal.connect() as ours:
        for connection in (theirs, ours):
            privilege_matrix.make_roles(connection)
        yield theirs, ours
        for connection in (theirs, ours):
            privilege_matrix.remove_roles(connection)


def _alike(statement: str, case: Case, theirs: str, ours: str) -> bool:
    if statement in MISSING and not theirs:
        return ours.startswith(("0A000", "42501"))
    if statement == KEY_CHECKS and case.changes == ("REVOKE ALL ON t FROM rm_owner",):
        return theirs.startswith("42501") and not ours
    if " ON ALL " in statement:  # which table is refused first depends on where PostgreSQL's catalogue had room
        return ours[:5] == theirs[:5]
    # PostgreSQL takes a whole table's rights from system columns first, which nobody can grant.
    return ours == theirs.replace('column "tableoid" of', 'column "a" of')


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
    """Whatever can be run is either asked about here, or it is said why it needs no right."""
    known = {*PLANNABLE, *DDL_STATEMENTS, *dispatch.HANDLERS, syntax_commands.Copy, syntax.AsOfQuery}
    asked = {type(item.statement) for text in STATEMENTS for item in parse(text)}
    assert not {item.__name__ for item in known - asked - set(ASKS_NOTHING)}, (
        "no statement of the matrix is of this kind"
    )
    assert not {item.__name__ for item in asked & set(ASKS_NOTHING)}


REVOKED = """
CREATE ROLE rv_reader;
CREATE TABLE rv_t (a int PRIMARY KEY);
INSERT INTO rv_t VALUES (1);
GRANT SELECT ON rv_t TO rv_reader
"""


def test_a_right_that_is_taken_away_is_gone_at_once(boreal: Server) -> None:
    """Also for a statement that is prepared, a transaction with an older snapshot, and reads in the past. PostgreSQL notices at the next
    transaction at the latest."""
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


def test_catalogue_shows_what_was_granted(oracle: Oracle, boreal: Server) -> None:
    """Access lists as pg_dump and psql read them."""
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
