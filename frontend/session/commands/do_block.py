"""DO: runs a PL/pgSQL body (parsed by `frontend.sql.parser.plpgsql`) in the session's transaction.

A DO is a compound statement (`frontend.session.state.runner.Runner.execute`): each statement in its body sees committed
data and waits for locks like any other, and the whole body is retried after a write conflict with another region. A
block with an EXCEPTION clause sets a savepoint, and rolls back to it before it runs a handler.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError, unsupported
from frontend.gateway.plan_cache import NO_ARGUMENTS, PLANNABLE, PlannedStatement
from frontend.offload.tasks import Interrupted, Signal, read_error
from frontend.session.state.retry import is_region_conflict
from frontend.session.state.transaction_block import INTERNAL_SAVEPOINT
from frontend.sql.deparse.stored_text import walk
from frontend.sql.functions.text_output import output_text
from frontend.sql.parser import ast, plpgsql
from frontend.types import oids
from storage.waiting import ReadFailed

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.session.state.prepared import PreparedStatement
    from frontend.sql.parser.ast import Statement
    from frontend.sql.parser.statements import Parsed

Steps = Generator[Signal, None, None]
Command = Callable[["Client", "Statement", str], Generator[Signal, None, Any]]
"""A function that runs a utility statement, like `frontend.session.commands.dispatch.run`."""

_QUERY_CANCELED = "57014"
"""WHEN OTHERS does not catch a cancel or timeout."""
_NEVER_CAUGHT = ("0A", "XX")
"""SQLSTATE classes that no handler catches: unsupported features and internal errors. PostgreSQL may well run the
statement, so a handler that ignored the error would let a migration succeed without doing its work."""

REFUSED = (
    ast.Transaction,
    ast.Copy,
    ast.DeclareCursor,
    ast.Fetch,
    ast.CloseCursor,
    ast.Discard,
    ast.Vacuum,
)
"""Statements that a DO cannot run, whether directly or as a prepared statement."""

_SEE_VARIABLES = (*PLANNABLE, ast.CreateTable, ast.Explain)


def run(client: Client, node: ast.Do, command: Command) -> Steps:
    """Run the body of a DO statement. Under READ COMMITTED, retry it after a cross-region conflict.

    Raises:
        SqlError: The error of a statement in the body, with CONTEXT; 42704 for an unknown language; 0A000 for an
            unsupported feature.
    """
    if node.body is None:
        raise SqlError("42601", "no inline code specified")
    language = (node.language or "plpgsql").lower()
    if language != "plpgsql":
        if language in ("c", "internal", "sql"):
            raise SqlError("0A000", f'language "{language}" does not support inline code execution')
        raise SqlError("42704", f'language "{language}" does not exist')
    body = plpgsql.parse_body(node.body)
    yield from client.runner.execute(lambda: _Execution(client, command).body(body), is_compound=True)


class _Execution:
    """One attempt at running a DO body."""

    __slots__ = ("_caught", "_client", "_command", "_located", "_variables")

    def __init__(self, client: Client, command: Command) -> None:
        self._client = client
        self._command = command
        self._located: SqlError | None = None  # the error whose CONTEXT already has its location
        self._caught: SqlError | None = None  # the error of the innermost running handler
        self._variables: dict[str, ast.Expression] = {"found": _boolean(False)}

    def body(self, body: plpgsql.Block) -> Steps:
        """Run the whole body, after registering how a retry restores the settings and prepared statements."""
        block, prepared = self._client.block, self._client.statements.by_name
        block.remember_settings()  # first, because a handler's savepoint may predate the first SET
        block.restorers["prepared"] = partial(_put_back, prepared, prepared.copy())
        yield from self.block(body)

    def statements(self, statements: Sequence[plpgsql.Statement]) -> Steps:
        for statement in statements:
            try:
                yield from _raising_sql_errors(self._statement(statement))
            except SqlError as error:
                if error is not self._located:
                    self._located = error
                    error.position = None  # the position would refer to the body, not the DO statement
                    error.context = "\n".join(filter(None, (error.context, _where(statement))))
                raise

    def block(self, block: plpgsql.Block) -> Steps:
        """Run a BEGIN … END block, including its exception handlers."""
        if not block.handlers:
            yield from self.statements(block.statements)
            return
        transaction = self._client.block
        transaction.savepoint(INTERNAL_SAVEPOINT)
        try:
            yield from self.statements(block.statements)
        except SqlError as error:
            handler = _handler(block, error)
            if handler is None or is_region_conflict(transaction, error):
                raise
            transaction.rollback_to(INTERNAL_SAVEPOINT)
            caught = error
        else:
            return
        finally:  # also if the body is about to be retried
            if transaction.savepoints:  # a terminated session has none left
                transaction.release(INTERNAL_SAVEPOINT)
        outer, outer_caught = self._variables, self._caught
        self._variables = outer | {"sqlstate": _text(caught.sqlstate), "sqlerrm": _text(caught.message)}
        self._caught = caught
        try:
            yield from self.statements(handler.statements)
        finally:
            self._caught = outer_caught
            self._variables = outer | {"found": self._variables["found"]}

    def _with_variables(self, node: Statement) -> Statement:
        """Return the statement with the current values attached to the names of FOUND, SQLSTATE and SQLERRM."""
        if not isinstance(node, _SEE_VARIABLES) or not self._references(node):
            return node
        node = deepcopy(node)
        for reference in self._references(node):
            reference.variable = self._variables[reference.names[0]]
        return node

    def _references(self, node: Statement) -> list[ast.ColumnReference]:
        query = node.query if isinstance(node, ast.CreateTable) else node
        names = [item for item in walk(query) if isinstance(item, ast.ColumnReference) and not item.star]
        return [item for item in names if len(item.names) == 1 and item.names[0] in self._variables]

    def _statement(self, statement: plpgsql.Statement) -> Steps:
        if isinstance(statement, plpgsql.Block):
            yield from self.block(statement)
        elif isinstance(statement, plpgsql.Run):
            yield from self._run(statement.parsed, discards=statement.discards)
        elif isinstance(statement, plpgsql.Execute):
            yield from self._execute(statement)
        elif isinstance(statement, plpgsql.If):
            yield from self._if(statement)
        elif isinstance(statement, plpgsql.Raise):
            yield from self._raise(statement)
        elif isinstance(statement, plpgsql.Reraise):
            self._located = self._caught  # keep the CONTEXT of the statement that failed
            raise self._caught or SqlError(
                "0Z002", "RAISE without parameters cannot be used outside an exception handler"
            )

    def _run(self, parsed: Parsed, *, discards: bool = False, dynamic: bool = False) -> Steps:
        """Run one SQL statement. A `dynamic` one comes from EXECUTE: it sees no variables and does not set FOUND."""
        client = self._client
        node = parsed.statement if dynamic else self._with_variables(parsed.statement)
        if isinstance(node, REFUSED):
            raise unsupported(f"{parsed.source.split(maxsplit=1)[0].upper()} in DO")
        try:
            if not isinstance(node, PLANNABLE):
                yield from self._command(client, node, parsed.source)
                return
            planned, _, found = yield from client.runner.execute(partial(self._first_row, node, takes_rows=discards))
            if not dynamic:
                self._variables["found"] = _boolean(found)
            if discards or not planned.columns:
                return
        except SqlError as error:
            if error.position is None:
                error.context = "\n".join(filter(None, (error.context, f'SQL statement "{parsed.source}"')))
            raise
        hint = "If you want to discard the results of a SELECT, use PERFORM instead."
        reads = planned.tag == "SELECT"
        raise SqlError("42601", "query has no destination for result data", hint=hint if reads else None)

    def _first_row(
        self, node: Statement, *, takes_rows: bool
    ) -> Generator[Signal, None, tuple[PlannedStatement, Any, bool]]:
        """Plan a statement and run it to completion. A statement with a result runs only if `takes_rows`.

        Return the plan, the first row or None, and whether any row was returned or written.
        """
        client = self._client
        planned = client.gateway.plan_inner(client.context, node, NO_ARGUMENTS)
        if planned.columns and not takes_rows:
            return planned, None, False
        first: list[Any] = []
        count = yield from client.runner.run_plan(planned, (), lambda rows: first.extend(rows[: not first]))
        return planned, first[0] if first else None, count > 0

    def _value(self, query: Parsed) -> Generator[Signal, None, tuple[Any, int]]:
        """Evaluate an expression, and return its value and type OID."""
        node = self._with_variables(query.statement)
        planned, row, _ = yield from self._client.runner.execute(partial(self._first_row, node, takes_rows=True))
        if len(planned.columns) != 1:
            raise SqlError("42601", f"query returned {len(planned.columns)} columns")
        return (None if row is None else row[0]), planned.columns[0].type

    def _if(self, statement: plpgsql.If) -> Steps:
        for condition, statements in statement.branches:
            value, kind = yield from self._value(condition)
            if kind != oids.BOOL:
                raise unsupported("a condition in DO that is not boolean")
            if value:
                yield from self.statements(statements)
                return
        yield from self.statements(statement.otherwise)

    def _execute(self, statement: plpgsql.Execute) -> Steps:
        client = self._client
        value, kind = yield from self._value(statement.text)
        if value is None:
            raise SqlError("22004", "query string argument of EXECUTE is null")
        for parsed in client.gateway.parse(output_text(value, kind, client.context)):
            yield from self._run(parsed, discards=True, dynamic=True)

    def _raise(self, statement: plpgsql.Raise) -> Steps:
        client = self._client
        pieces = statement.message.replace("%%", "\0").split("%")
        message = pieces[0]
        for argument, piece in zip(statement.arguments, pieces[1:], strict=True):
            value, kind = yield from self._value(argument)
            message += ("<NULL>" if value is None else output_text(value, kind, client.context)) + piece
        message = message.replace("\0", "%")
        if statement.severity == "ERROR":
            raise SqlError("P0001", message)
        sqlstate = "01000" if statement.severity == "WARNING" else "00000"
        client.context.send(SqlError(sqlstate, message, context=_where(statement), severity=statement.severity))


def _boolean(value: bool) -> ast.Expression:
    return ast.Constant(kind="boolean", value="true" if value else "false")


def _text(value: str) -> ast.Expression:
    return ast.Cast(ast.Constant(kind="string", value=value), ast.TypeName(["pg_catalog", "text"]))


def _put_back(prepared: dict[str, PreparedStatement], before: dict[str, PreparedStatement]) -> None:
    prepared.clear()
    prepared.update(before)


def _raising_sql_errors(steps: Steps) -> Steps:
    """Run `steps`, and raise a read that failed or was canceled as a SqlError, which exception handlers can catch."""
    try:
        yield from steps
    except Interrupted as end:
        raise end.error from None
    except ReadFailed as failure:
        raise read_error(failure) from None


def _handler(block: plpgsql.Block, error: SqlError) -> plpgsql.Handler | None:
    """Return the first handler that matches the SQLSTATE, its class (…000) or OTHERS, or else None."""
    code = error.sqlstate
    if code.startswith(_NEVER_CAUGHT):
        return None
    for handler in block.handlers:
        if handler.sqlstates is None:
            if code != _QUERY_CANCELED:
                return handler
        elif code in handler.sqlstates or f"{code[:2]}000" in handler.sqlstates:
            return handler
    return None


def _where(statement: plpgsql.Statement) -> str:
    kinds = {"Run": "SQL statement", "Raise": "RAISE", "Reraise": "RAISE", "Execute": "EXECUTE", "If": "IF"}
    kind = kinds.get(type(statement).__name__, "statement block")
    if isinstance(statement, plpgsql.Run) and statement.discards:
        kind = "PERFORM"
    elif isinstance(statement, plpgsql.Run) and isinstance(statement.parsed.statement, ast.Do):
        kind = "DO"
    return f"PL/pgSQL function inline_code_block line {statement.line} at {kind}"
