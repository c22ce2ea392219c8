"""The isolation level and access mode of a session's transaction, and the rules for changing them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.settings.read_only import refused, require_harmless
from frontend.settings.settings import READ_ONLY_SESSION
from frontend.transaction.transaction import Transaction

if TYPE_CHECKING:
    from frontend.session.state.block_interfaces import Block
    from frontend.settings.settings import Settings

MODES = ("transaction_isolation", "transaction_read_only", "transaction_deferrable")
"""Settings that are modes of the current transaction. They are reset at its end, however they were set."""


class PastTransaction(Transaction):
    """A transaction at a snapshot that the client chose. It stays read-only whatever happens to the session's modes.

    Otherwise a role could write under the policies' former data, and see old values in the errors of its writes.
    """

    __slots__ = ()


class TransactionModes:
    """The modes of the current transaction, which mirror the settings in `MODES`.

    Attributes:
        as_of: The snapshot set by AS OF, or None.
        is_rollback_only: The session's transactions can write, but never commit or take locks, and stay in memory.
    """

    def __init__(self, block: Block, settings: Settings) -> None:
        self._block = block
        self._settings = settings
        self._defaults = (False, False, False)
        self.is_rollback_only = False
        self.reset()

    def reset(self) -> None:
        """Return to the session's default modes."""
        self.serializable, self.read_committed, self.read_only = self._defaults
        self.as_of: int | None = None

    def load_defaults(self) -> None:
        """Recompute the default modes after a default_transaction_* setting has changed."""
        settings = self._settings
        isolation = settings.get("default_transaction_isolation")
        self._defaults = (
            isolation == "serializable",
            isolation in ("read committed", "read uncommitted"),
            settings.get("default_transaction_read_only") == "on",
        )
        self._block.is_used = True

    def pin(self) -> None:
        """Pin the current transaction's modes, so that a change of the defaults does not affect them."""
        for name in MODES:
            self._settings.pin(name)

    def set_all(self, modes: list[tuple[str, str]]) -> None:
        """Apply (parameter, value) pairs to the transaction that is about to begin. Raises like `set`."""
        settings = self._settings
        for name, value in modes:
            if settings.get(name) != value:
                settings.set(name, self.set(name, value), local=True, in_transaction=True)

    def set(self, name: str, value: str | None) -> str:
        """Validate and apply a transaction mode from SET, SET TRANSACTION or BEGIN; return the value to store.

        Raises:
            SqlError: 0A000 for RESET (`value` is None); 25001 if it is too late in the transaction to change the mode.
        """
        block = self._block
        if value is None:
            raise SqlError("0A000", f'parameter "{name}" cannot be reset')

        # Setting the current value is allowed at any time.
        wanted = self._settings.normalize(name, value)
        if wanted == self._settings.get(name):
            return wanted

        # The rules and messages are PostgreSQL's. A mode is fixed once the first query has started the `Transaction`,
        # and cannot change under a savepoint.
        transaction = block.transaction
        nested = bool(block.savepoints)
        if name == "transaction_isolation":
            if nested:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction")
            if transaction is not None:
                raise SqlError("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
            if self.is_rollback_only:
                require_harmless(name, wanted, is_rollback_only=True)
            self.serializable = wanted == "serializable"
            self.read_committed = wanted in ("read committed", "read uncommitted")  # They are the same level.
        elif name == "transaction_read_only":
            # A transaction may become read-only at any time, but not read-write.
            if wanted == "off":
                if self._settings.get(READ_ONLY_SESSION) == "on":
                    raise refused("set transaction read-write mode")
                if nested:
                    raise SqlError("25001", "cannot set transaction read-write mode inside a read-only transaction")
                if transaction is not None:
                    raise SqlError("25001", "transaction read-write mode must be set before any query")
            self._set_read_only(wanted == "on")
        elif nested:  # The remaining mode, transaction_deferrable, is only checked.
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE cannot be called within a subtransaction")
        elif transaction is not None:
            raise SqlError("25001", "SET TRANSACTION [NOT] DEFERRABLE must be called before any query")

        block.is_used = True
        return wanted

    def restore(self, mark: int, read_only: bool) -> None:
        """Roll the settings back to `mark`, together with the access mode that applied there."""
        self._settings.rollback_to(mark)
        self._set_read_only(read_only)

    def end_read_only(self, was_read_only: bool) -> None:
        """Make the transaction writable again if READ ONLY was set after a savepoint that is being released."""
        if self.read_only != was_read_only:
            self._set_read_only(False)
            self._settings.set("transaction_read_only", "off", local=True, in_transaction=True)

    def _set_read_only(self, read_only: bool) -> None:
        block = self._block
        self.read_only, block.is_used = read_only, True
        if block.transaction is not None and not isinstance(block.transaction, PastTransaction):
            block.transaction.read_only = read_only
