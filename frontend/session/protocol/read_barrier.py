"""Which messages read what other transactions write: before them a strong read makes sure that this node has the newest."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.gateway.plan_cache import PLANNABLE
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.sql.parser import syntax, syntax_commands
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.session.state.transaction_block import TransactionBlock

_QUERY, _PARSE, _DESCRIBE, _BIND = b"QPDB"
_WITHOUT_SNAPSHOT = (
    syntax_commands.Transaction,
    syntax_commands.Set,
    syntax_commands.SetTransaction,
    syntax_commands.SetConstraints,
    syntax_commands.Reset,
    syntax_commands.Show,
    syntax_commands.Discard,
    syntax_commands.Deallocate,
    syntax_commands.CloseCursor,
    syntax_commands.Notify,
    syntax_commands.Unlisten,
    syntax_commands.EmptyStatement,
)
"""Statements that read nothing which other transactions write."""


def snapshot_shown(block: TransactionBlock) -> str:
    """The commit timestamp that the running transaction reads at, for AS OF SYSTEM TIME; empty before it has one."""
    return str(block.transaction.snapshot) if block.transaction is not None else ""


def _unwrapped(node: syntax.Statement) -> syntax.Statement:
    """The query that EXPLAIN, COPY, PREPARE or DECLARE CURSOR is about; any other statement as it is."""
    while True:
        inner: syntax.Statement | None = None
        if isinstance(node, syntax_commands.Explain | syntax_commands.Prepare):
            inner = node.statement
        elif isinstance(node, syntax_commands.Copy | syntax_commands.DeclareCursor):
            inner = node.query
        if inner is None:
            return node
        node = inner


def wants_snapshot(client: Client, kind: int, body: bytes) -> bool:
    """See `session_contract.Session`. What is wrong with the message is for its handler to say."""
    if client.block.transaction is not None or client.block.status == "E":
        return False
    try:
        if kind in (_QUERY, _PARSE) and len(body) > TEXT_HERE_MAX:
            return True
        if kind == _QUERY:
            return any(_reads_now(client, each.statement) for each in client.gateway.parse(body[:-1].decode()))
        if kind == _PARSE:
            return any(
                isinstance(each.statement, PLANNABLE) for each in client.gateway.parse(messages.parse_parse(body)[1])
            )
        if kind == _DESCRIBE:
            target, name = messages.parse_target(body, "DESCRIBE")
            return target == "S" and isinstance(client.statements.find(name).node, PLANNABLE)
        if kind == _BIND:
            node = client.statements.find(messages.parse_bind(body).statement).node
        else:
            prepared = client.portals.find(messages.parse_execute(body)[0]).prepared
            node = prepared.node if prepared is not None else None
    except (SqlError, UnicodeDecodeError):
        return False
    return node is not None and _reads_now(client, node)


def _reads_now(client: Client, node: syntax.Statement) -> bool:
    """Not a command about the session only, nor a query AS OF, for which nobody else is asked."""
    if isinstance(node, syntax_commands.Execute) and (prepared := client.statements.by_name.get(node.name)) is not None:
        node = prepared.node or node
    return not isinstance(_unwrapped(node), (*_WITHOUT_SNAPSHOT, syntax.AsOfQuery))
