"""Interfaces for the parts of a session that this package reads and changes when it offloads a statement."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from frontend.evaluation.context import Context

if TYPE_CHECKING:
    import random

    from frontend.offload.tasks import TaskRunner
    from frontend.settings.settings import Settings
    from frontend.sql.ddl.sequence_allocator import SessionSequences
    from frontend.sql.executor.temporary_files import Counts
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection
    from storage.view import StorageView


class WorkerLink(Protocol):
    """A forked worker's channel to its node."""

    def ask(self, verb: str, *arguments: Any) -> Any:
        """Send a request for this session to the node, and return its result or raise its error."""

    def region_waits(self) -> list[float]:
        """Make the node confirm the statement's locks, and return its waits for other regions."""

    def end_retries(self, lock_count: int) -> None:
        """Make the node confirm the locks after the first `lock_count`. After a conflict, it kills the worker."""

    def answer(self, reply: bytes, tag: bytes, *, is_final: bool) -> NoReturn:
        """Finish the statement with its messages (`reply`) and its CommandComplete message (`tag`), and exit.

        If `is_final` is false, the statement may still be retried, so `reply` is handed to the node instead of being
        sent.
        """

    def finish(self, end: BaseException) -> NoReturn:
        """Report the exception that ended the statement to the node, and exit."""


class OffloadConstraintState(Protocol):
    """The deferred checks that run at COMMIT."""

    pending: list[Any]


class OffloadBlockState(Protocol):
    """The parts of a session's transaction block that offloading to a forked worker uses."""

    @property
    def transaction(self) -> Transaction | None: ...

    @property
    def constraints(self) -> OffloadConstraintState: ...

    @property
    def counts(self) -> Counts:
        """Return the activity counters of the session's database."""

    def confirm_new_locks(self, start: int) -> None: ...

    def settle(self) -> int:
        """Wait for the commits in flight, which would never reach a forked worker."""


class OffloadContextState(Context, Protocol):
    """The session's expression context, with the additional state that offloading needs."""

    login_role_oid: int
    sequences: SessionSequences
    random: random.Random
    statement_us: int
    transaction_us: int
    settings: Settings

    @property
    def is_acting(self) -> bool:
        """Check whether the running code is inside `acting_as`."""

    def set_setting(self, name: str, value: str | None, is_local: bool) -> str:
        """Execute SET [LOCAL], or RESET if `value` is None."""


class OffloadReplyState(Protocol):
    """The parts of a session's reply sender that offloading to a forked worker uses."""

    worker_side: WorkerLink | None
    """The channel to the node, to which a forked worker sends its replies. None in the node."""


class OffloadSessionState(Protocol):
    """The parts of a session that offloading uses."""

    @property
    def connection(self) -> Connection: ...

    @property
    def tasks(self) -> TaskRunner: ...

    @property
    def block(self) -> OffloadBlockState: ...

    @property
    def context(self) -> OffloadContextState: ...

    @property
    def replies(self) -> OffloadReplyState: ...

    @property
    def view(self) -> StorageView: ...
