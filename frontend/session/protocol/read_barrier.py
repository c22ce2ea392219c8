"""Selection of the protocol messages that need a read barrier.

Before a message that reads other transactions' writes, the barrier ensures that this node has the latest commits (a
strong read).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.offload.offloadable import TEXT_HERE_MAX
from frontend.services.plans.plan_cache import PLANNABLE
from frontend.settings.settings import IDENTITY
from frontend.sql.parser import ast
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.parameter_lists import find_lists
from frontend.wire.codec import messages

if TYPE_CHECKING:
    from frontend.session.state.client import Client
    from frontend.session.state.transaction_block import TransactionBlock

_QUERY, _PARSE, _DESCRIBE, _BIND, _FUNCTION_CALL = b"QPDBF"
_WITHOUT_SNAPSHOT = (
    ast.Transaction,
    ast.SetTransaction,
    ast.SetConstraints,
    ast.Reset,
    ast.Show,
    ast.Discard,
    ast.Deallocate,
    ast.CloseCursor,
    ast.Fetch,
    ast.Notify,
    ast.Unlisten,
    ast.EmptyStatement,
)
"""Statements that read no data written by other transactions."""


def snapshot_shown(block: TransactionBlock) -> str:
    """Return the transaction's snapshot as a value for AS OF SYSTEM TIME, or "" if it has none yet."""
    return str(block.settle(block.transaction.snapshot)) if block.transaction is not None else ""


def _unwrapped(node: ast.Statement) -> ast.Statement:
    """Return the query inside EXPLAIN, COPY, PREPARE or DECLARE CURSOR, or else the statement itself."""
    while True:
        inner: ast.Statement | None = None
        if isinstance(node, ast.Explain | ast.Prepare):
            inner = node.statement
        elif isinstance(node, ast.Copy | ast.DeclareCursor):
            inner = node.query
        if inner is None:
            return node
        node = inner


def wants_snapshot(client: Client, kind: int, body: bytes) -> bool:
    """Check whether this node must catch up with the latest commits (a read barrier) before handling a message.

    This is the case if the message, of type `kind`, reads current data or schema at a new snapshot.
    Return False for an invalid message, whose handler reports the error.
    """
    if not client.block.takes_snapshot:
        return False
    try:
        if kind in (_QUERY, _PARSE) and len(body) > TEXT_HERE_MAX:
            return True
        if kind == _QUERY:
            sql = body[:-1].decode()
            key, literals = fingerprint(sql)
            if (
                literals is not None
                and client.services.planner.cached_lifted(client.context, key, literals) is not None
            ):
                return True  # Hot path: a query with a cached plan is not parsed.
            return any(reads_now(client, each.statement) for each in client.services.planner.parse(sql))
        if kind == _PARSE:
            sql = messages.parse_parse(body)[1]
            if (lists := find_lists(sql)) is not None and client.services.planner.parse_lists(lists) is not None:
                return True
            return any(isinstance(each.statement, PLANNABLE) for each in client.services.planner.parse(sql))
        if kind == _FUNCTION_CALL:
            return True
        if kind == _DESCRIBE:
            target, name = messages.parse_target(body, "DESCRIBE")
            return target == "S" and isinstance(client.statements.find(name).node, PLANNABLE)
        if kind == _BIND:
            node = client.statements.find(messages.parse_bind(body).statement).node
        else:
            portal = client.portals.find(messages.parse_execute(body)[0])
            node = portal.prepared.node if portal.prepared is not None and portal.state is None else None
    except SqlError, UnicodeDecodeError:
        return False
    return node is not None and reads_now(client, node)


def reads_now(client: Client, node: ast.Statement) -> bool:
    """Check whether a statement reads current data, unlike session-only commands and AS OF queries."""
    if isinstance(node, ast.Execute) and (prepared := client.statements.by_name.get(node.name)) is not None:
        node = prepared.node or node
    if isinstance(node, ast.Set):  # A session keeps a role that it has set, so the membership must be current.
        return node.values is not None and node.name.lower() in IDENTITY
    return not isinstance(_unwrapped(node), (*_WITHOUT_SNAPSHOT, ast.AsOfQuery))
