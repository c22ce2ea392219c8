"""What goes along when a statement goes on in a copy of the node: the parts of a session that this room reads and changes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from frontend.evaluation.context import Context

if TYPE_CHECKING:
    import random

    from frontend.offload.tasks import TaskRunner
    from frontend.sql.ddl.sequence_allocator import SessionSequences
    from frontend.sql.executor.temporary_files import Counts
    from frontend.transaction.transaction import Transaction
    from frontend.wire.session_contract import Connection
    from storage.catalog.objects import Catalog
    from storage.view import View


class Away(Protocol):
    """In a copy of the node: the way back."""

    def ask(self, verb: str, *arguments: Any) -> Any:
        """Have the node do something for this session; raises what it raises there."""

    def answer(self, reply: bytes, tag: bytes, *, is_final: bool) -> NoReturn:
        """The statement has ended: with these messages, and this CommandComplete."""

    def finish(self, end: BaseException) -> NoReturn:
        """The statement has ended with an exception."""


class PortableBlock(Protocol):
    """The transaction."""

    @property
    def transaction(self) -> Transaction | None: ...

    @property
    def deferred(self) -> list[Any]:
        """Checks for COMMIT."""

    @property
    def counts(self) -> Counts:
        """What was done in this database."""


class PortableContext(Context, Protocol):
    """What expressions ask of the session."""

    login_role_oid: int
    sequences: SessionSequences
    random: random.Random
    times: tuple[int, int]

    def set_setting(self, name: str, value: str | None, is_local: bool) -> str:
        """SET [LOCAL]; None: RESET."""

    def sequence_catalog(self, sequence_oid: int) -> Catalog:
        """Where a sequence's definition is read."""


class PortableReplies(Protocol):
    """What the client is told."""

    away: Away | None
    """In a copy: where the answer goes."""


class PortableSession(Protocol):
    """A session, as those see it who carry its statements away."""

    @property
    def connection(self) -> Connection: ...

    @property
    def tasks(self) -> TaskRunner: ...

    @property
    def block(self) -> PortableBlock: ...

    @property
    def context(self) -> PortableContext: ...

    @property
    def replies(self) -> PortableReplies: ...

    @property
    def view(self) -> View: ...
