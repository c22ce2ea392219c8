"""What a session keeps between transactions, in a form that another node of the cluster can continue."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from frontend.access.memberships import LoggedIn
from frontend.session.protocol.handlers import Session
from frontend.session.protocol.startup import session_class
from frontend.session.state.prepared import PreparedStatement
from frontend.sql.parser import ast
from frontend.wire.codec.messages import admin_shutdown
from storage.catalog.objects import Role

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.wire.session_contract import Connection

STATEMENT_CHARACTERS_MAX = 16 << 10
"""The new node parses each prepared statement without yielding."""
CHARACTERS_MAX = 1 << 20
"""Limit on the prepared statements and the settings together."""


class SavedStatement(msgspec.Struct, frozen=True):
    """A `PreparedStatement` without its syntax tree and its plan."""

    name: str
    sql: str
    declared: tuple[int, ...]
    prepared_us: int
    from_sql: bool
    parameters: tuple[int, ...]
    described_columns: list[tuple[int, str]] | None


class SavedSession(msgspec.Struct, frozen=True):
    """The state of a session. Its settings include SET ROLE and SET SESSION AUTHORIZATION."""

    login: LoggedIn
    started_us: int
    is_read_only: bool
    settings: tuple[dict[str, str], dict[str, str]]
    sequences: tuple[dict[int, int], int]
    random: tuple[int, tuple[int, ...], float | None]
    statements: list[SavedStatement]


def save_session(connection: Connection) -> SavedSession | None:
    """Return the state of a session that is between messages, or None if it depends on this node or is too large."""
    session = connection.session
    if not isinstance(session, Session) or connection.startup.replication or _is_bound(session):
        return None
    # A session that an administrator is locking out must remain visible to pg_terminate_backend.
    if not _may_continue(session.services, session.login) or connection.startup.is_revoked():
        return None
    context, settings, prepared = session.context, session.settings.save(), session.statements.by_name.values()
    lengths = [len(each.sql) for each in prepared]
    total = sum(lengths) + sum(len(name) + len(value) for layer in settings for name, value in layer.items())
    if max(lengths, default=0) > STATEMENT_CHARACTERS_MAX or total > CHARACTERS_MAX:
        return None
    if any(each.from_sql and not _is_only_prepare(each.sql) for each in prepared):
        return None
    return SavedSession(
        session.login,
        session.started_us,
        context.is_read_only_session,
        settings,
        context.sequences.save(),
        context.random.getstate(),
        [_save_statement(each) for each in prepared],
    )


async def session_factory(services: Services, saved: SavedSession) -> Callable[[Connection], Session]:
    """Return the function that continues a saved session. The node must have passed a read barrier.

    Raises:
        SqlError: FATAL 57P01 if its role may no longer log in, or its database has been dropped.
    """
    statements = {}
    for each in saved.statements:
        parsed = services.planner.parse(each.sql)
        node = parsed[0].statement if parsed else None
        if each.from_sql:
            assert isinstance(node, ast.Prepare)
            node = node.statement
        statements[each.name] = PreparedStatement(node=node, **msgspec.structs.asdict(each))
        await asyncio.sleep(0)
    if not _may_continue(services, saved.login):
        raise admin_shutdown()

    def restore(session: Session) -> None:
        context = session.context
        session.started_us, context.is_read_only_session = saved.started_us, saved.is_read_only
        session.settings.restore(*saved.settings)
        context.identity_changed()
        context.sequences.restore(*saved.sequences)
        context.random.setstate(saved.random)
        session.statements.by_name.update(statements)
        session.limits.watch()

    return lambda connection: session_class(services)(connection, services, saved.login, restore)


def _is_bound(session: Session) -> bool:
    block = session.block
    return bool(
        block.state.in_block
        or block.transaction is not None
        or block.temporary is not None
        or session.context.tries_changes  # its sequences are private
        or session.portals.by_name
        or session.inbox.channels
        or session.locks.has_any
        or session.slots.temporary
    )


def _may_continue(services: Services, login: LoggedIn) -> bool:
    role = services.view.catalogs.first.objects.get(login.role)
    return isinstance(role, Role) and role.login and services.view.catalogs.of(login.database) is not None


def _is_only_prepare(sql: str) -> bool:
    """Check whether the message that has run a PREPARE was nothing else, so that its text defines the statement."""
    return sql.lstrip().lower().startswith("prepare") and ";" not in sql.rstrip("; \n")


def _save_statement(prepared: PreparedStatement) -> SavedStatement:
    saved = msgspec.convert(prepared, SavedStatement, from_attributes=True)
    if prepared.planned is None or isinstance(prepared.node, ast.AsOfQuery):
        return saved
    columns = [(column.type, column.name) for column in prepared.planned.columns]
    return msgspec.structs.replace(saved, described_columns=columns)
