"""The running statement's place in its transaction, and the marks from which it is undone before a retry."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from frontend.session.state.savepoints import INTERNAL_SAVEPOINT

if TYPE_CHECKING:
    from frontend.services.node_state import Services
    from frontend.session.state.block_interfaces import Block, Restorers
    from frontend.session.state.deferred_constraints import DeferredConstraints
    from frontend.session.state.participants import Participants
    from frontend.session.state.savepoints import Savepoints
    from frontend.session.state.transaction_modes import TransactionModes
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.draft import DraftMark


class CompoundStatement(NamedTuple):
    """A running statement, such as DO, that executes other statements. Its savepoint is `INTERNAL_SAVEPOINT`.

    Attributes:
        restorers: Callbacks, by name, that undo its finished statements' changes to session state. The first of each
            name is kept.
        was_alone: Whether, when it began, the transaction was going to end with it.
    """

    restorers: Restorers
    was_alone: bool


@dataclass(slots=True, eq=False, repr=False)
class CurrentStatement:
    """The state of a session's running statement, and of those that enclose it.

    Attributes:
        compounds: The running compound statements, such as DO, from the outermost to the innermost.
        is_nested: A routine is running a utility statement as part of the statement that has called it.
        refuses_ddl: A DDL statement is running that cannot have others nested in it.
        is_alone: The transaction ends with the current statement, whatever that statement does.
        restorers: Callbacks, by name, that undo the current statement's changes to session state before a retry. Code
            that changes such state first adds a callback, unless one with that name exists.
    """

    _block: Block
    _services: Services
    _settings: Settings
    _modes: TransactionModes
    _constraints: DeferredConstraints
    _participants: Participants
    _savepoints: Savepoints
    restorers: Restorers
    compounds: list[CompoundStatement] = field(default_factory=list)
    is_alone: bool = False
    is_nested: bool = False
    refuses_ddl: bool = False
    _draft_before: DraftMark | None = None
    _participants_before: tuple[int, ...] | None = None

    def begin(self) -> None:
        """Mark the start of a statement, so that `undo` can roll it back. Hot path."""
        block = self._block
        self._draft_before = block.draft.mark() if block.draft is not None else None
        self._constraints.count_before = len(self._constraints.pending)
        self._participants_before = self._participants.mark() if self._participants.are_enlisted else None
        if self.restorers:
            self._retire_restorers()
        if block.transaction is not None:  # a transaction that starts later has no earlier writes to preserve
            block.transaction.begin_statement()

    def undo(self) -> None:
        """Roll back the current statement's effects, but keep its locks."""
        block = self._block
        transaction = block.transaction
        assert transaction is not None
        transaction.undo_statement()
        if self._services.row_locks.queues:
            self._services.row_locks.grant_after_downgrade(transaction)
        del self._constraints.pending[self._constraints.count_before :]
        self._restore_session()
        if self._participants.are_enlisted:
            self._participants.roll_back(self._participants_before, runs_again=True)
        block.restore_draft(self._draft_before)

    def restart_transaction(self) -> None:
        """Restart a single-statement transaction after a conflict. It keeps its locks.

        The client must not have received any of the statement's results.
        """
        block = self._block
        block.draft = None
        self._restore_session()
        self._constraints.pending.clear()
        self._participants.roll_back(None, runs_again=True)
        block.restart()

    def remember_settings(self) -> None:
        """Register a callback that restores the settings if the current statement is retried. Call before changing
        them.
        """
        if "settings" not in self.restorers:
            self.restorers["settings"] = partial(self._modes.restore, self._settings.mark(), self._modes.read_only)

    def _restore_session(self) -> None:
        """Undo the current statement's changes to session state by running the callbacks that it registered."""
        while self.restorers:
            self.restorers.popitem()[1]()

    def begin_compound(self) -> None:
        """Let the current statement execute others, each with its own `begin`."""
        self._savepoints.create(INTERNAL_SAVEPOINT)
        self.compounds.append(CompoundStatement({}, self.is_alone))
        self.is_alone = False  # a later statement may read an earlier one's writes

    def undo_compound(self) -> Iterator[None]:
        """Roll back everything that the innermost enclosing statement, such as DO, has done. Yield between batches."""
        self._collect_restorers()
        self._restore_session()
        yield from self._savepoints.prepare_rollback_to(INTERNAL_SAVEPOINT)
        self._savepoints.rollback_to(INTERNAL_SAVEPOINT)

    def end_compound(self) -> None:
        """End the innermost statement that executes others, such as DO. A retry then undoes it as a single
        statement.
        """
        self._collect_restorers()
        self.is_alone = self.compounds.pop().was_alone
        if self._savepoints:  # a terminated session has no savepoints left
            self._savepoints.release(INTERNAL_SAVEPOINT, ends_read_only=False)

    def _retire_restorers(self) -> None:
        """Drop a finished statement's restorers, or pass them to the compound statement that encloses it."""
        if self.compounds:
            kept = self.compounds[-1].restorers
            for name, restore in self.restorers.items():
                kept.setdefault(name, restore)
        self.restorers.clear()

    def _collect_restorers(self) -> None:
        self._retire_restorers()
        kept = self.compounds[-1].restorers
        self.restorers.update(kept)
        kept.clear()
