"""BEGIN, COMMIT, ROLLBACK and savepoint statements, with PostgreSQL's checks and messages.

The state changes themselves are in `frontend.session.state.transaction_block`.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING

from frontend.errors import Interrupted, SqlError, unsupported
from frontend.offload.tasks import TICK, Signal
from frontend.session.state import as_of
from frontend.session.state.block_state import FAILED, IMPLICIT
from frontend.session.state.transaction_modes import MODES
from frontend.sql.compiler.triggers import NO_ACTION
from frontend.sql.parser import ast
from frontend.wire.codec import messages
from journal.errors import StatementFailed
from storage.catalog.objects import Table

if TYPE_CHECKING:
    from frontend.session.state.client import Client

_BEGIN_TAG = messages.command_complete("BEGIN")
_START_TAG = messages.command_complete("START TRANSACTION")
_COMMIT_TAG = messages.command_complete("COMMIT")
_ROLLBACK_TAG = messages.command_complete("ROLLBACK")


def require_outside_block(client: Client, what: str) -> None:
    """Raise 25001 if the command `what`, which cannot be rolled back, is in a transaction block or a routine."""
    if client.block.state.in_block or client.block.state is IMPLICIT:
        raise SqlError("25001", f"{what} cannot run inside a transaction block")
    if client.block.statement.compounds or client.block.statement.is_nested:
        raise SqlError("25001", f"{what} cannot be executed from a function")


def warn_outside_block(client: Client, what: str) -> None:
    """Send warning 25P01 if the command `what` has no lasting effect outside a transaction block."""
    if not client.block.has_several:
        client.context.send(SqlError("25P01", f"{what} can only be used in transaction blocks", severity="WARNING"))


def run_fast_path(client: Client, node: ast.Transaction, prefix: bytes = b"") -> bytes | None:
    """Run a common form of BEGIN, COMMIT or ROLLBACK directly, bypassing the session's task scheduler.

    Returns:
        The reply to send now (`prefix` and CommandComplete); b"" if it will be sent once the commit is durable; or
            None, with nothing done, if the statement needs the general path (`run`).
    """
    kind, block = node.kind, client.block
    if kind in ("begin", "start"):
        if block.state.in_block or block.transaction is not None:
            return None
        modes = node.modes
        if modes is not None and (
            modes.as_of is not None or (modes.isolation and client.services.options.profile.is_strict)
        ):
            return None
        block.begin([] if modes is None else mode_settings(modes))
        client.limits.idle()
        return prefix + (_BEGIN_TAG if kind == "begin" else _START_TAG)
    if node.chain or not block.state.in_block:
        return None
    if kind == "rollback" and block.commit.registration is None:
        block.rollback()
        return prefix + _ROLLBACK_TAG
    if kind != "commit" or block.state is FAILED or block.constraints.pending or client.portals.has_unfinished_hold:
        return None
    replies = client.replies
    replies.prefix = prefix
    replies.reply = prefix + _COMMIT_TAG
    block.move("commit")
    if block.commit.start(client.connection.suspend, replies.decided):
        replies.prefix = b""
        return replies.reply
    return b""


def apply_as_of(client: Client, modes: ast.TransactionModes | None) -> Generator[Signal]:
    """Apply AS OF in BEGIN or SET TRANSACTION: the whole block is read-only and uses that snapshot.

    Raises:
        SqlError: 0A000 if READ WRITE is also specified.
    """
    if modes is None or modes.as_of is None:
        return
    if modes.read_only is False:
        raise SqlError("0A000", "a transaction AS OF cannot be READ WRITE", position=modes.as_of.position or None)
    yield from as_of.begin(client.context, modes.as_of)


def mode_settings(modes: ast.TransactionModes | None) -> list[tuple[str, str]]:
    """Return a (parameter, value) pair for each transaction mode that a statement specifies."""
    settings: list[tuple[str, str]] = []
    if modes is None:
        return settings
    if modes.isolation is not None:
        settings.append(("transaction_isolation", modes.isolation))
    if modes.read_only is not None:
        settings.append(("transaction_read_only", "on" if modes.read_only else "off"))
    if modes.deferrable is not None:
        settings.append(("transaction_deferrable", "on" if modes.deferrable else "off"))
    return settings


def run(client: Client, node: ast.Transaction) -> Generator[Signal, None, str]:
    """Run any transaction control statement and return its command tag."""
    kind = node.kind
    if kind in ("begin", "start"):
        return (yield from _begin(client, node))
    if kind in ("commit", "rollback", "prepare transaction"):
        return (yield from _end(client, node))
    if kind in ("commit prepared", "rollback prepared"):
        require_outside_block(client, kind.upper())
        raise SqlError("42704", f'prepared transaction with identifier "{node.name}" does not exist')
    _require_block(client, node)
    name = node.name or ""
    if kind == "savepoint":
        client.block.savepoints.create(name)
        return "SAVEPOINT"
    if kind == "release":
        client.portals.savepoint_released(client.block.savepoints.release(name))
        return "RELEASE"
    for _ in client.block.savepoints.prepare_rollback_to(name):
        yield TICK
    client.portals.rolled_back_to(client.block.savepoints.rollback_to(name))
    client.block.move("rollback to")
    return "ROLLBACK"


def _begin(client: Client, node: ast.Transaction) -> Generator[Signal, None, str]:
    tag = "BEGIN" if node.kind == "begin" else "START TRANSACTION"
    if client.block.state.in_block:
        client.context.send(SqlError("25001", "there is already a transaction in progress", severity="WARNING"))
    else:
        # Earlier statements of the same Query message become part of the block.
        client.block.begin(mode_settings(node.modes))
        try:
            yield from apply_as_of(client, node.modes)
        except SqlError, StatementFailed, Interrupted:
            client.block.rollback()  # the block has not begun
            raise
    return tag


def _end(client: Client, node: ast.Transaction) -> Generator[Signal, None, str]:
    block = client.block
    modes = [(name, client.settings.show(name)[1]) for name in MODES] if node.chain else []
    if not block.state.in_block:
        if node.chain:
            raise SqlError("25P01", f"{node.kind.upper()} AND CHAIN can only be used in transaction blocks")
        client.context.send(SqlError("25P01", "there is no transaction in progress", severity="WARNING"))
    if node.kind == "prepare transaction" and block.has_several and block.state is not FAILED:
        block.move("commit")  # Like a failed COMMIT, the refusal ends the transaction.
        raise unsupported("PREPARE TRANSACTION")
    commits = node.kind != "rollback" and block.state is not FAILED
    if commits:
        block.move("commit")
        yield from client.portals.complete_holdable()
        yield from client.runner.commit()
    else:
        yield from client.runner.rollback()
    block.move("explicit end")
    if node.chain:
        block.begin(modes)
    return "COMMIT" if commits and node.kind == "commit" else "ROLLBACK"


def _require_block(client: Client, node: ast.Transaction) -> None:
    if client.block.state.in_block:
        return
    what = {"savepoint": "SAVEPOINT", "release": "RELEASE SAVEPOINT", "rollback to": "ROLLBACK TO SAVEPOINT"}[node.kind]
    raise SqlError("25P01", f"{what} can only be used in transaction blocks")


def set_constraints(client: Client, node: ast.SetConstraints) -> Generator[Signal]:
    """Run SET CONSTRAINTS for the rest of the transaction. IMMEDIATE also runs the pending checks."""
    warn_outside_block(client, "SET CONSTRAINTS")
    modes: dict[int | None, bool] = {None: node.deferred}
    if node.no_action:
        if client.context.is_acting:  # The mode would outlast this code, and apply to the caller's statements.
            place = "a security-definer function or a security-restricted operation"
            raise SqlError("42501", f"cannot suspend triggers and referential actions within {place}")
        modes[NO_ACTION] = True
    if node.constraints:
        modes = {}
        for name in node.constraints:
            modes |= dict.fromkeys(_constraint_oids(client, name, node.deferred), node.deferred)
            yield TICK
    if client.block.has_several:
        for _ in client.block.constraints.set_modes(modes):
            yield TICK


def _constraint_oids(client: Client, name: ast.RelationName, deferred: bool) -> list[int]:
    """Return the OIDs of all constraints with this name in the first searched schema that has any."""
    catalog = client.block.catalog
    for place in (name.schema,) if name.schema is not None else client.context.search_path:
        schema = catalog.schema(place)
        if schema is None and name.schema is not None:
            raise SqlError("3F000", f'schema "{name.schema}" does not exist')
        found = [
            constraint
            for item in catalog.all_of(Table)
            if schema is not None and item.schema == schema.oid
            for constraint in item.all_constraints
            if constraint.name == name.name
        ]
        if deferred and not all(constraint.deferrable for constraint in found):
            raise SqlError("42809", f'constraint "{name.name}" is not deferrable')
        if found:
            oids = [constraint.oid for constraint in found]
            partitions = [item for item in catalog.all_of(Table) if item.parent]
            level = set(oids)
            while level := {each.oid for item in partitions for each in item.all_constraints if each.parent in level}:
                oids += level  # the copies in partitions
            return oids
    raise SqlError("42704", f'constraint "{name.name}" does not exist')
