"""Login restrictions: CONNECTION LIMIT of roles and databases, VALID UNTIL, NOLOGIN and nonexistent roles.

Method: the same login attempts on PostgreSQL and Boreal must fail with the same errors. Passwords are tested on a node
that requires one from every client.
"""

from __future__ import annotations

from contextlib import ExitStack

import psycopg
import pytest

from tests.oracle import Oracle
from tests.server import Server


def attempt(stack: ExitStack, dsn: str, role: str, **options: str) -> str:
    """Try to log in. Return "in" and keep the connection open in `stack`, or return the server's error."""
    try:
        stack.enter_context(psycopg.connect(dsn, user=role, **options))  # type: ignore[arg-type]
    except psycopg.OperationalError as error:
        return str(error).rpartition("FATAL:")[2].strip()
    return "in"


def test_login_restrictions_match_postgresql(boreal: Server, oracle: Oracle) -> None:
    told = []
    for dsn in (boreal.dsn, oracle.dsn):
        with psycopg.connect(dsn, autocommit=True) as administrator, ExitStack() as stack:
            for statement in (
                "CREATE ROLE logins_two LOGIN CONNECTION LIMIT 2",
                "CREATE ROLE logins_super LOGIN SUPERUSER CONNECTION LIMIT 0",
                "CREATE ROLE logins_none NOLOGIN",
                "CREATE ROLE logins_any LOGIN VALID UNTIL '2001-01-01'",
            ):
                administrator.execute(statement)
            answers = [
                attempt(stack, dsn, role)
                for role in ("logins_two",) * 3 + ("logins_super", "logins_none", "logins_absent", "logins_any")
            ]
            administrator.execute("ALTER ROLE logins_two CONNECTION LIMIT 3")
            answers.append(attempt(stack, dsn, "logins_two"))
            administrator.execute("ALTER DATABASE postgres CONNECTION LIMIT 0")
            answers.append(attempt(stack, dsn, "logins_any"))
            answers.append(attempt(stack, dsn, "logins_super"))
            administrator.execute("ALTER DATABASE postgres CONNECTION LIMIT -1")
            answers.append(attempt(stack, dsn, "logins_any"))
            administrator.execute("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
            answers.append(attempt(stack, dsn, "logins_any"))
            answers.append(attempt(stack, dsn, "logins_super"))
            administrator.execute("GRANT CONNECT ON DATABASE postgres TO PUBLIC")
            stack.close()
            administrator.execute("DROP ROLE logins_two, logins_super, logins_none, logins_any")
            told.append(answers)
    assert told[0] == told[1]
    assert told[0].count("in") == 8


def test_password_expires_at_valid_until(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("logins")
    with Server(directory) as node, node.connect() as administrator:
        administrator.execute("CREATE ROLE now_good LOGIN PASSWORD 'pass' VALID UNTIL 'tomorrow'")
        administrator.execute("CREATE ROLE now_bad LOGIN PASSWORD 'pass' VALID UNTIL 'yesterday'")
        administrator.execute("CREATE ROLE now_none LOGIN PASSWORD NULL")
        administrator.execute("ALTER ROLE postgres PASSWORD 'first'")
    with Server(directory, authentication="scram") as node, ExitStack() as stack:
        assert attempt(stack, node.dsn, "now_good", password="pass") == "in"
        refused = 'password authentication failed for user "{}"'
        assert attempt(stack, node.dsn, "now_good", password="other") == refused.format("now_good")
        assert attempt(stack, node.dsn, "now_bad", password="pass") == refused.format("now_bad")
        assert attempt(stack, node.dsn, "now_none", password="") != "in"
        with psycopg.connect(node.dsn, user="now_good", password="pass", autocommit=True) as own:
            assert own.execute("SELECT SYSTEM_USER").fetchall() == [("scram-sha-256:now_good",)]
            own.execute("ALTER ROLE CURRENT_USER PASSWORD 'newer'")
        assert attempt(stack, node.dsn, "now_good", password="newer") == "in"
        assert attempt(stack, node.dsn, "now_good", password="pass") == refused.format("now_good")
