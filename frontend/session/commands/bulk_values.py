"""Fast path for unprepared statements with thousands of rows in VALUES.

It builds no syntax tree or plan per row, and needs no forked worker to parse the text.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import TYPE_CHECKING

from frontend.offload.tasks import Signal
from frontend.services.plans.bulk_values import find_values, literal_rows
from frontend.services.plans.plan_service import PARSED_TEXT_MAX
from frontend.session.commands.results import stream
from frontend.session.state.block_state import FAILED

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.sql.parser.bulk_values import LongValues

TEXT_HERE_MAX = 16 << 20
"""Longer statements are parsed in a forked worker."""


def run(client: Client, sql: str) -> Generator[Signal, None, bool]:
    """Run a Query message if it is a single statement with a long VALUES list. Return whether it was run."""
    block = client.block
    if not PARSED_TEXT_MAX < len(sql) <= TEXT_HERE_MAX or block.state is FAILED:
        return False
    values = find_values(sql)
    if values is None:
        return False
    client.context.begin_statement(block.state.in_block or block.transaction is not None)
    client.limits.begin_statement()
    began = block.transaction is None
    work = partial(client.runner.execute, partial(_stream_rows, client, values), "anywhere")
    reply = yield from work() if block.state.in_block else client.runner.until_committed(work)
    if reply is None:
        if began:
            block.forget_unused_transaction()
        return False
    client.connection.send(reply)
    client.limits.idle()
    return True


def _stream_rows(client: Client, values: LongValues) -> Generator[Signal, None, bytes | None]:
    """Plan and run the statement like `stream`. Return None, with nothing done, if it needs a full parse."""
    planned = client.services.planner.plan_long_values(
        client.context, values, [column.type_oid for column in values.columns]
    )
    rows = None if planned is None else literal_rows(client.context, values, planned)
    if planned is None or rows is None:
        return None
    return (yield from stream(client, planned, rows, planned.text_formats, describes=True))
