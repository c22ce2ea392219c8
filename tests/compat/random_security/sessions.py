"""An empty database and three roles, on Boreal and on PostgreSQL."""

from __future__ import annotations

from contextlib import ExitStack
from typing import NamedTuple, Self

import psycopg

ROLES = ("sec_owner", "sec_reader", "sec_group")
_DATABASE = "random_security"


class Outcome(NamedTuple):
    """What a client observes. `rows` are sorted, and `error` is (SQLSTATE, message and detail) or None."""

    rows: list[str]
    error: tuple[str, str] | None
    notices: frozenset[str]

    @property
    def sqlstate(self) -> str | None:
        return self.error and self.error[0]


class Session:
    """A connection in autocommit mode."""

    def __init__(self, dsn: str, role: str, database: str = _DATABASE) -> None:
        self.connection = psycopg.connect(dsn, dbname=database, user=role, autocommit=True, prepare_threshold=None)
        self._notices: set[str] = set()
        self.connection.add_notice_handler(lambda notice: self._notices.add(notice.message_primary or ""))

    def run(self, sql: str) -> Outcome:
        """Run statements, which may fail. The rows are those of the first one."""
        self._notices.clear()
        try:
            cursor = self.connection.execute(sql.encode())
            rows = sorted(map(repr, cursor.fetchall())) if cursor.description is not None else []
        except psycopg.Error as error:
            if error.sqlstate in (None, "XX000"):
                error.add_note(sql)
                raise
            message = f"{error.diag.message_primary} {error.diag.message_detail or ''}"
            return Outcome([], (error.sqlstate or "", message), frozenset(self._notices))
        return Outcome(rows, None, frozenset(self._notices))

    def values(self, sql: str) -> list[str]:
        """Return the first column of a query that must succeed."""
        return [str(row[0]) for row in self.connection.execute(sql.encode())]


class Both(NamedTuple):
    """The sessions of one role on the two servers."""

    boreal: Session
    oracle: Session

    def run(self, sql: str) -> tuple[Outcome, Outcome]:
        return self.boreal.run(sql), self.oracle.run(sql)

    def require(self, sql: str) -> None:
        """Run statements that must succeed on both servers."""
        errors = [outcome.error for outcome in self.run(sql)]
        assert errors == [None, None], (sql, errors)


class Pair:
    """A context manager that creates the database and `ROLES` on both servers, and drops them afterward."""

    def __init__(self, boreal_dsn: str, oracle_dsn: str) -> None:
        self._dsns = boreal_dsn, oracle_dsn
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        for dsn in self._dsns:
            admin = self._stack.enter_context(psycopg.connect(dsn, autocommit=True))
            admin.execute("; ".join([f"CREATE ROLE {role} LOGIN" for role in ROLES]).encode())
            self._stack.callback(admin.execute, f"DROP ROLE {', '.join(ROLES)}".encode())
            admin.execute(f"CREATE DATABASE {_DATABASE}".encode())
            self._stack.callback(admin.execute, f"DROP DATABASE {_DATABASE} WITH (FORCE)".encode())
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def connect(self, role: str = "postgres") -> Both:
        """Open a session on each server."""
        both = Both(*[Session(dsn, role) for dsn in self._dsns])
        for session in both:
            self._stack.callback(session.connection.close)
        return both
