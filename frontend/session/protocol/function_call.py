"""The FunctionCall message, which PostgreSQL calls its fast-path interface. Drivers use it for large objects.

The call runs as `SELECT function($1, …)`, and so has the privilege checks, limits and retries of any query.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import written_name
from frontend.errors import SqlError
from frontend.offload.tasks import Signal
from frontend.session.protocol.simple_query import begin_statement
from frontend.session.state.block_state import FAILED
from frontend.session.state.client import Client
from frontend.session.state.prepared import PreparedStatement, expand_formats, in_failed_transaction
from frontend.sql.system_catalog.routines import find_proc
from frontend.wire.codec import messages

_FIRST_FIELD = 7
"""The offset in a DataRow message of the first field, which has the format of a FunctionCallResponse's body."""


def run(client: Client, call: messages.FunctionCall) -> Generator[Signal]:
    """Call a function, commit unless a transaction block is open, and send the result."""
    if client.block.state is FAILED:
        raise in_failed_transaction()
    client.block.move("new message")
    is_alone = client.block.transaction is None and not client.block.state.in_block
    begin_statement(client)
    execute = partial(client.runner.execute, partial(_attempt, client, call), "anywhere")
    reply = yield from client.runner.until_committed(execute) if is_alone else execute()
    if not (is_alone or client.block.state.in_block):  # It follows an extended-query batch without Sync.
        yield from client.runner.commit()
    client.connection.send(reply)
    client.limits.idle()


def _attempt(client: Client, call: messages.FunctionCall) -> Generator[Signal, None, bytes]:
    prepared, rows = _statement(client, call), list[Any]()
    planned = client.statements.plan(prepared)
    assert planned is not None
    values = client.statements.decode(prepared, call.formats, call.arguments)
    encode = client.replies.encoder(planned.columns, expand_formats([call.result_format], 1, "result"), planned)
    yield from client.runner.run_plan(planned, values, rows.extend)
    return messages.message(b"V", encode(rows)[_FIRST_FIELD:])


def _statement(client: Client, call: messages.FunctionCall) -> PreparedStatement:
    if (proc := find_proc(client.context, call.oid)) is None:
        raise SqlError("42883", f"function with OID {call.oid} does not exist")
    schema, name = written_name(client.context.catalog, proc)
    if proc.kind != "f" or proc.returns_set:
        raise SqlError("0A000", f'cannot call function "{name}" via fastpath interface')
    count, contains = len(call.arguments), "function call message contains"
    if count != proc.argument_count:
        raise SqlError("08P01", f"{contains} {count} arguments but function requires {proc.argument_count}")
    if len(call.formats) not in (0, 1, count):
        raise SqlError("08P01", f"{contains} {len(call.formats)} argument formats but {count} arguments")
    arguments = [f"{'VARIADIC ' if proc.variadic and each == count else ''}${each}" for each in range(1, count + 1)]
    sql = client.current_sql = (
        f"SELECT {quote_identifier(schema or 'pg_catalog')}.{quote_identifier(name)}({', '.join(arguments)})"
    )
    return PreparedStatement("", sql, client.services.planner.parse(sql)[0].statement, proc.argument_types, 0)
