"""Syntax tree nodes for transaction control and LOCK."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Node, RelationName, Statement
from frontend.sql.parser.ast.queries import AsOf, TableItem


class TransactionModes(Node):
    """The transaction modes of BEGIN or SET TRANSACTION. A mode that was not specified is None.

    `isolation` is "read uncommitted", "read committed", "repeatable read" or "serializable".
    """

    isolation: str | None = None
    read_only: bool | None = None
    deferrable: bool | None = None
    as_of: AsOf | None = None


class Transaction(Statement):
    """A transaction control statement. `kind` determines which fields are used:

    - begin, start: `modes`;
    - commit, rollback: `chain`;
    - savepoint, release, rollback to: `name` is the savepoint;
    - prepare transaction, commit prepared, rollback prepared: `name` is the transaction identifier.
    """

    kind: Literal[
        "begin",
        "start",
        "commit",
        "rollback",
        "savepoint",
        "release",
        "rollback to",
        "prepare transaction",
        "commit prepared",
        "rollback prepared",
    ]
    modes: TransactionModes | None = None
    chain: bool = False
    name: str | None = None


class SetTransaction(Statement):
    """SET TRANSACTION, or SET SESSION CHARACTERISTICS AS TRANSACTION if `session` is set.

    `snapshot` is the identifier given in SET TRANSACTION SNAPSHOT.
    """

    modes: TransactionModes
    session: bool = False
    local: bool = False
    snapshot: str | None = None


class SetConstraints(Statement):
    """SET CONSTRAINTS. Empty `constraints` means ALL. `no_action` is Boreal's ALL DEFERRED NO ACTION."""

    constraints: list[RelationName]
    deferred: bool
    no_action: bool = False


class Lock(Statement):
    """LOCK TABLE. `mode` is the lock mode in lower case, such as "access exclusive"."""

    targets: list[TableItem]
    mode: str = "access exclusive"
    nowait: bool = False


def is_transaction_exit(node: Statement) -> bool:
    """Check whether a statement is allowed in an aborted transaction block.

    These statements are COMMIT, ROLLBACK, ROLLBACK TO SAVEPOINT and PREPARE TRANSACTION.
    """
    return isinstance(node, Transaction) and node.kind in ("commit", "rollback", "rollback to", "prepare transaction")
