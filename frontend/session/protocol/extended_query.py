"""The Execute message as a task, for portals that cannot run inline: fetches rows or runs a utility statement."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial

from frontend.errors import Interrupted, SqlError
from frontend.offload.interruptible import Work
from frontend.offload.tasks import Signal
from frontend.services.plans.plan_cache import Arguments
from frontend.session.commands import copy, cursors, dispatch
from frontend.session.commands.results import stream
from frontend.session.protocol import simple_query
from frontend.session.state.block_state import FAILED
from frontend.session.state.client import Client
from frontend.session.state.portals import BATCH_ROWS, Portal, Rows
from frontend.session.state.prepared import LONG, PreparedStatement, in_failed_transaction
from frontend.session.state.replies import command_complete
from frontend.sql.executor.spilling import count_of
from frontend.sql.parser import ast
from frontend.sql.parser.ast import is_transaction_exit
from frontend.wire.codec import messages


def run(client: Client, portal: Portal, row_count_max: int, sync_follows: bool) -> Generator[Signal]:
    """Handle an Execute message: run the portal and send its rows, yielding so that other sessions can run.

    Args:
        row_count_max: Maximum number of rows to return, or 0 for all.
        sync_follows: The next message is known to be a Sync.

    Raises:
        SqlError: 55000 if the portal cannot be run; 25P02 in a failed transaction; any error of the statement.
    """
    connection, replies = client.connection, client.replies
    prepared = portal.prepared
    node = prepared.node if prepared is not None else None
    if node is None and portal.planned is None:
        connection.send(messages.EMPTY_QUERY_RESPONSE)
        return
    planned = portal.planned
    if portal.failed or (portal.finished and not (planned.returns_rows if planned is not None else portal.tag)):
        raise SqlError("55000", f'portal "{portal.name}" cannot be run')
    if client.block.state is FAILED and (node is None or not is_transaction_exit(node)):
        raise in_failed_transaction()
    simple_query.begin_statement(client)
    if not sync_follows:  # The client may pause before the next statement of the transaction.
        client.context.take_timestamps()
    if planned is None:
        assert node is not None
        assert prepared is not None
        if not portal.tag and not (yield from _run_command(client, portal, node, prepared, sync_follows)):
            return
    elif portal.state is not None and not portal.finished:
        yield from client.throttle.wait()
    elif not portal.finished:
        if not row_count_max:
            yield from _complete(client, partial(_run_whole, client, portal))
            return
        yield from cursors.start_bound(client, portal, row_count_max)
    count = 0
    while not portal.finished:
        wanted = min(row_count_max - count, BATCH_ROWS) if row_count_max else BATCH_ROWS
        rows: Rows = []
        if portal.kept is not None:  # FETCH may have moved a declared cursor, and may return to these rows.
            rows = yield from cursors.forward(portal, wanted)
        elif portal.has_rows or not portal.exhausted:
            rows = yield from portal.take_ready(wanted)
            portal.place += count_of(rows)
        count += count_of(rows)
        if count_of(rows) and (planned is None or planned.returns_rows):
            owner = planned if planned is not None else (client.context.catalog.version, *portal.columns)
            yield from replies.send_rows(replies.encoder(portal.columns, portal.formats, owner), rows)
        if row_count_max and count >= row_count_max:
            connection.send(messages.PORTAL_SUSPENDED)
            return
        if portal.kept is None:
            portal.finished = portal.exhausted and not portal.has_rows
        elif count_of(rows) < wanted:
            break
    if planned is None:
        tag = messages.command_complete(_counted(portal.tag, count))
    elif planned.returns_rows or portal.state is None:
        tag = command_complete(planned.tag, count)
    else:
        tag = command_complete(planned.tag, portal.state.processed)
    _send_or_hold(client, tag)


def _run_whole(client: Client, portal: Portal) -> Generator[Signal, None, bytes]:
    """Run a portal to completion in a single Execute. The work may be offloaded to a forked worker."""
    portal.exhausted = portal.finished = True
    is_large = portal.prepared is not None and portal.prepared.node is LONG

    def attempt() -> Work:
        return stream(client, cursors.plan_of(client, portal), portal.parameters, portal.formats, describes=False)

    try:
        reply: bytes = yield from client.runner.execute(attempt, "worker" if is_large else "anywhere")
    except Exception, Interrupted:
        portal.failed = True
        raise
    return reply


def _run_command(
    client: Client, portal: Portal, node: ast.Statement, prepared: PreparedStatement, sync_follows: bool
) -> Generator[Signal, None, bool]:
    """Run a utility statement. Return True if it left rows in the portal, False if its reply is complete."""
    if isinstance(node, ast.Copy):
        tag = yield from copy.run(client, node)
        portal.finished = True
        _send_or_hold(client, tag)
        return False
    arguments = Arguments(portal.parameters, prepared.parameters)
    is_alone = client.block.transaction is None and not client.block.state.in_block
    client.block.statement.is_alone = is_alone and sync_follows
    try:
        result = yield from dispatch.run(client, node, prepared.sql, arguments)
    finally:
        client.block.statement.is_alone = False
    if result.columns is not None:
        portal.take_result(result.rows, result.tag)
        return True
    portal.finished = True
    _send_or_hold(client, messages.command_complete(result.tag))
    if is_alone and client.replies.held_reply:
        client.replies.repeat = partial(_repeat_command, client, node, prepared.sql, arguments)
    return False


def _repeat_command(client: Client, node: ast.Statement, sql: str, arguments: Arguments) -> Work:
    result = yield from dispatch.run(client, node, sql, arguments)
    return messages.command_complete(result.tag)


def _complete(client: Client, run: Callable[[], Work]) -> Generator[Signal]:
    """Run a statement and send or hold the rest of its reply.

    If it is the first statement since Sync, it remains retryable as long as the client has received none of its reply.
    """
    is_alone = client.block.transaction is None and not client.block.state.in_block
    _send_or_hold(client, (yield from run()))
    transaction = client.block.transaction
    if is_alone and client.replies.held_reply and transaction is not None and not transaction.results_sent:
        client.replies.repeat = run


def _send_or_hold(client: Client, reply: bytes) -> None:
    """Send the end of a statement's reply, or hold it back if Sync still has to commit its writes or marks."""
    block, transaction = client.block, client.block.transaction
    if (
        not block.state.in_block
        and transaction is not None
        and (transaction.must_propose or block.commit.sequence_marks)
    ):
        client.replies.held_reply = reply
    else:
        client.connection.send(reply)


def _counted(tag: str, count: int) -> str:
    """Replace the row count in a command tag, if it has one, with the count returned by one Execute."""
    words, _, number = tag.rpartition(" ")
    return f"{words} {count}" if number.isdigit() else tag
