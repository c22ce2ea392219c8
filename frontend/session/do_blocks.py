"""DO: runs a body of PL/pgSQL (`frontend/sql/parser/procedural.py`), as one statement of its transaction.

    outermost savepoint ─ settle ─▶ statement, statement …          another transaction has a row: all of it again (`frontend.session.turns`)
                                     └ block with EXCEPTION: savepoint ─▶ error ─▶ back to it ─▶ handler

The outermost savepoint is there only so that what is written can be undone at all: with the last savepoint a transaction forgets how.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError, unsupported
from frontend.functions.rendering import output_text
from frontend.gateway.plans import NO_ARGUMENTS, PLANNABLE, PlannedStatement
from frontend.isolation.claims import KeyIsBusy
from frontend.offload.tasks import TICK, Signal
from frontend.sql.parser import procedural, syntax_commands
from frontend.types import oids

if TYPE_CHECKING:
    from frontend.session.client import Client
    from frontend.session.prepared import PreparedStatement
    from frontend.sql.parser.statements import Parsed
    from frontend.sql.parser.syntax import Statement

Steps = Generator[Signal, None, None]
Command = Callable[["Client", "Statement", str], Generator[Signal, None, Any]]
"""How a statement is run that has no plan (`frontend.session.commands.run`)."""

_SAVEPOINT = " DO"
_QUERY_CANCELED = "57014"
"""WHEN OTHERS does not catch a cancel or timeout."""

_REFUSED = (
    syntax_commands.Transaction,
    syntax_commands.Copy,
    syntax_commands.DeclareCursor,
    syntax_commands.Fetch,
    syntax_commands.CloseCursor,
    syntax_commands.Do,
    syntax_commands.Discard,
    syntax_commands.Vacuum,
)


def run(client: Client, node: syntax_commands.Do, command: Command) -> Steps:
    """Run the body.

    Raises:
        SqlError: of a statement in it, with CONTEXT; 42704, an unknown language; 0A000, what is not done.
    """
    if node.body is None:
        raise SqlError("42601", "no inline code specified")
    language = (node.language or "plpgsql").lower()
    if language != "plpgsql":
        if language in ("c", "internal", "sql"):
            raise SqlError("0A000", f'language "{language}" does not support inline code execution')
        raise SqlError("42704", f'language "{language}" does not exist')
    body = procedural.parse_body(node.body)
    block = client.block
    block.savepoint(_SAVEPOINT)
    try:
        yield from client.turns.settle(lambda: _Execution(client, command).body(body))
    finally:
        if block.savepoints:  # a session that is ended has none any more
            block.release(_SAVEPOINT)


class _Execution:
    """One run of a body."""

    __slots__ = ("_client", "_command", "_has_waited", "_located")

    def __init__(self, client: Client, command: Command) -> None:
        self._client = client
        self._command = command
        self._has_waited = False
        self._located: SqlError | None = None  # whose CONTEXT says where it was

    def body(self, body: procedural.Block) -> Steps:
        """All of it."""
        block, prepared = self._client.block, self._client.statements.by_name
        block.restorers["prepared"] = partial(_put_back, prepared, prepared.copy())
        with block.running_do():
            yield from self.block(body)

    def statements(self, statements: Sequence[procedural.Statement]) -> Steps:
        for statement in statements:
            try:
                yield from self._in_turn(statement)
            except SqlError as error:
                if error is not self._located:
                    self._located = error
                    error.position = None  # it would be one in the body
                    error.context = "\n".join(filter(None, (error.context, _where(statement))))
                raise

    def block(self, block: procedural.Block) -> Steps:
        """BEGIN … END."""
        if not block.handlers:
            yield from self.statements(block.statements)
            return
        transaction = self._client.block
        transaction.savepoint(_SAVEPOINT)
        try:
            yield from self.statements(block.statements)
        except SqlError as error:
            handler = _handler(block, error)
            if handler is None:
                raise
            transaction.rollback_to(_SAVEPOINT)
            caught = handler
        else:
            return
        finally:  # also where the body is going to run again
            if len(transaction.savepoints) > 1:
                transaction.release(_SAVEPOINT)
        yield from self.statements(caught.statements)

    def _in_turn(self, statement: procedural.Statement) -> Steps:
        """A statement waits for others where it stands, so that handlers catch a lock timeout or a deadlock. After that the body runs again."""
        try:
            yield from self._statement(statement)
        except (KeyIsBusy, SqlError) as end:
            busy = self._client.turns.in_the_way(end)
            if busy is None or self._has_waited:
                raise
            yield from self._client.turns.wait_for_all(busy)
            self._has_waited = True
            raise busy from None

    def _statement(self, statement: procedural.Statement) -> Steps:
        if isinstance(statement, procedural.Block):
            yield from self.block(statement)
        elif isinstance(statement, procedural.Run):
            yield from self._run(statement.parsed, discards=statement.discards)
        elif isinstance(statement, procedural.Execute):
            yield from self._execute(statement)
        elif isinstance(statement, procedural.If):
            yield from self._if(statement)
        elif isinstance(statement, procedural.Raise):
            yield from self._raise(statement)

    def _run(self, parsed: Parsed, *, discards: bool = False) -> Steps:
        client, node = self._client, parsed.statement
        if isinstance(node, _REFUSED):
            raise unsupported(f"{parsed.source.split(maxsplit=1)[0].upper()} in DO")
        try:
            if not isinstance(node, PLANNABLE):
                yield from self._command(client, node, parsed.source)
                if (transaction := client.block.current()).patient:
                    client.turns.claim_definitions(transaction)
                return
            planned = client.gateway.plan_inner(client.context, node, NO_ARGUMENTS)
            if discards or not planned.columns:
                yield from self._rows(planned, [])
                return
        except SqlError as error:
            if error.position is None:
                error.context = "\n".join(filter(None, (error.context, f'SQL statement "{parsed.source}"')))
            raise
        hint = "If you want to discard the results of a SELECT, use PERFORM instead."
        reads = planned.tag == "SELECT"
        raise SqlError("42601", "query has no destination for result data", hint=hint if reads else None)

    def _rows(self, planned: PlannedStatement, rows: list[Any]) -> Steps:
        """Run a plan to its end; the first row is put into `rows`."""
        for batch in planned.steps(self._client.runner.start(planned, ())):
            if isinstance(batch, list):
                if not rows:
                    rows.extend(batch[:1])
                yield TICK
            else:
                yield batch

    def _value(self, query: Parsed) -> Generator[Signal, None, tuple[Any, int]]:
        """The value that an expression has, and its type."""
        client = self._client
        planned = client.gateway.plan_inner(client.context, query.statement, NO_ARGUMENTS)
        if len(planned.columns) != 1:
            raise SqlError("42601", f"query returned {len(planned.columns)} columns")
        rows: list[Any] = []
        yield from self._rows(planned, rows)
        return (rows[0][0] if rows else None), planned.columns[0].type

    def _if(self, statement: procedural.If) -> Steps:
        for condition, statements in statement.branches:
            value, kind = yield from self._value(condition)
            if kind != oids.BOOL:
                raise unsupported("a condition in DO that is not boolean")
            if value:
                yield from self.statements(statements)
                return
        yield from self.statements(statement.otherwise)

    def _execute(self, statement: procedural.Execute) -> Steps:
        client = self._client
        value, kind = yield from self._value(statement.text)
        if value is None:
            raise SqlError("22004", "query string argument of EXECUTE is null")
        for parsed in client.gateway.parse(output_text(value, kind, client.context)):
            yield from self._run(parsed, discards=True)

    def _raise(self, statement: procedural.Raise) -> Steps:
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


def _put_back(prepared: dict[str, PreparedStatement], before: dict[str, PreparedStatement]) -> None:
    prepared.clear()
    prepared.update(before)


def _handler(block: procedural.Block, error: SqlError) -> procedural.Handler | None:
    """The first that names the error, its class (…000), or OTHERS."""
    code = error.sqlstate
    for handler in block.handlers:
        if handler.sqlstates is None:
            if code != _QUERY_CANCELED:
                return handler
        elif code in handler.sqlstates or f"{code[:2]}000" in handler.sqlstates:
            return handler
    return None


def _where(statement: procedural.Statement) -> str:
    kinds = {"Run": "SQL statement", "Raise": "RAISE", "Execute": "EXECUTE", "If": "IF"}
    kind = kinds.get(type(statement).__name__, "statement block")
    if isinstance(statement, procedural.Run) and statement.discards:
        kind = "PERFORM"
    return f"PL/pgSQL function inline_code_block line {statement.line} at {kind}"
