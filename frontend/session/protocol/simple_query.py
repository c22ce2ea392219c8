"""The Query message as a task, for anything other than a single inline statement with a cached plan.

Several statements in one message form one implicit transaction. Text that is slow to parse is parsed in a forked
worker.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.offload.tasks import TICK, Signal
from frontend.services.plans.plan_cache import PLANNABLE, describe
from frontend.session.commands import bulk_values, copy, dispatch
from frontend.session.commands.results import stream
from frontend.session.protocol.read_barrier import reads_now
from frontend.session.state import as_of
from frontend.session.state.block_state import ENDED, FAILED
from frontend.session.state.portals import BATCH_ROWS
from frontend.session.state.prepared import in_failed_transaction
from frontend.sql.executor.spilling import SpilledRows
from frontend.sql.parser import ast
from frontend.sql.parser.ast import is_transaction_exit
from frontend.sql.parser.statements import Parsed
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.session.state.runner import Placement

_UNPARSED = ast.Select()
"""Stands for a query or DML statement whose text `PlanService.plan_text` parses if it has no plan for it."""


def run(client: Client, sql: str) -> Generator[Signal]:
    """Run all statements of a Query message."""
    if (yield from bulk_values.run(client, sql)):
        return
    parsed = client.services.planner.parse_query(sql)
    yield from _run_all(client, parsed, len(parsed), sql)


def run_planned(client: Client, sql: str) -> Generator[Signal]:
    """Run a Query message that has had a cached plan, and so is one query or DML statement, without parsing it."""
    return _run_all(client, [Parsed(_UNPARSED, sql, 1)], 1, sql)


def begin_statement(client: Client) -> None:
    """Begin a statement: reset its timestamps, start statement_timeout, and clear the undo callbacks for retries."""
    client.context.begin_statement(client.block.state.in_block or client.block.transaction is not None)
    client.limits.begin_statement()
    client.block.statement.restorers.clear()


def run_large(client: Client, sql: str) -> Generator[Signal]:
    """Run a Query message that is slow to parse.

    A forked worker parses it, and also runs it if it is a single query or DML statement.
    """
    if (yield from bulk_values.run(client, sql)):
        return
    begin_statement(client)
    block = client.block
    began = block.transaction is None
    run = partial(client.runner.execute, partial(_read_large, client, sql), "worker")
    result = yield from run() if block.state.in_block else client.runner.until_committed(run)
    if isinstance(result, bytes):
        client.connection.send(result)
        client.limits.idle()
        return
    if began:
        block.forget_unused_transaction()
    yield from _run_all(client, _read_again(client, result), len(result), None)


def _read_large(client: Client, sql: str) -> Generator[Signal, None, bytes | list[tuple[str, int, bool]]]:
    """Parse a large Query message in a forked worker.

    If it is a single query or DML statement, run it and return its CommandComplete. Otherwise return (text, position,
    must run in a worker) for each statement.
    """
    parsed = client.services.planner.parse(sql)
    if len(parsed) == 1 and isinstance(parsed[0].statement, PLANNABLE) and client.block.state is not FAILED:
        return (yield from _plan_and_stream(client, parsed[0], sql))
    return [
        (each.source, each.position, len(each.source) > TEXT_HERE_MAX and isinstance(each.statement, PLANNABLE))
        for each in parsed
    ]


def _read_again(client: Client, pieces: list[tuple[str, int, bool]]) -> Iterator[Parsed]:
    """Yield the statements of a large message. Large ones get a placeholder and are parsed in a worker."""
    for source, position, is_large in pieces:
        statement = _UNPARSED if is_large else client.services.planner.parse(source)[0].statement
        yield Parsed(statement, source, position)


def _run_all(client: Client, parsed: Iterable[Parsed], count: int, whole: str | None) -> Generator[Signal]:
    """Run the statements of a Query message. `whole` is its text, or None if it was too large."""
    connection, block = client.connection, client.block
    if not count:
        connection.send(messages.EMPTY_QUERY_RESPONSE)
        return
    several = count > 1
    block.move("new message")
    for place, statement in enumerate(parsed):
        last = place == count - 1
        if block.state is FAILED and not is_transaction_exit(statement.statement):
            raise in_failed_transaction()
        begin_statement(client)
        if several:
            block.move("several statements")
        if place:
            yield TICK
        if several and block.takes_snapshot and reads_now(client, statement.statement):
            client.context.catch_up()
        run = partial(_run_statement, client, statement, None if several else whole)
        is_alone = not (several or block.state.in_block or isinstance(statement.statement, ast.Transaction))
        try:
            reply = yield from client.runner.until_committed(run) if is_alone else run()
        except SqlError as error:
            if whole is None and error.position and not isinstance(statement.statement, PLANNABLE):
                error.position += statement.position - 1  # the statement was parsed separately
            raise
        if not (is_alone or block.state.in_block) and (last or block.state is ENDED):
            yield from client.runner.commit()
        connection.send(reply)
    client.limits.idle()


def _run_statement(client: Client, parsed: Parsed, whole: str | None) -> Generator[Signal, None, bytes]:
    """Run one statement and send its rows. Return CommandComplete, preceded by any rows held until commit.

    `whole` is the text of the message if it contains only this statement. `Session.query` uses it to look up cached
    plans.
    """
    node, text = parsed.statement, parsed.source
    if isinstance(node, ast.AsOfQuery):
        yield from as_of.begin(client.context, node.as_of)
        parsed, whole = Parsed(node.query, node.source, parsed.position), None
        node = node.query
    if isinstance(node, PLANNABLE):
        where: Placement = "worker" if len(text) > TEXT_HERE_MAX else "anywhere"
        reply: bytes = yield from client.runner.execute(partial(_plan_and_stream, client, parsed, whole), where)
        return reply
    if isinstance(node, ast.Copy):
        return (yield from copy.run(client, node))
    result = yield from dispatch.run(client, node, text)
    if result.columns is not None:
        if client.block.transaction is not None:
            client.block.transaction.results_sent = True
        formats = result.formats or (0,) * len(result.columns)
        client.connection.send(describe(result.columns, formats))
        encode = client.replies.encoder(result.columns, formats, (client.context.catalog.version, *result.columns))
        rows = result.rows
        if isinstance(rows, SpilledRows):
            while rows.total:
                yield from client.replies.send_rows(encode, rows.take_first(BATCH_ROWS))
        else:
            yield from client.replies.send_rows(encode, list(rows))
    return messages.command_complete(result.tag)


def _plan_and_stream(client: Client, parsed: Parsed, whole: str | None) -> Generator[Signal, None, bytes]:
    """Plan a statement and run it to completion (see `stream`)."""
    planned, parameters = client.services.planner.plan_text(client.context, parsed, whole)
    return (yield from stream(client, planned, parameters, planned.text_formats, describes=True))
