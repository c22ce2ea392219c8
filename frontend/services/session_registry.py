"""The open sessions and HTTP streams of a node, and the activity counters of its databases."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Protocol

from frontend.errors import SqlError
from frontend.services.connection_limits import ConnectionLimits
from frontend.services.region import Region
from frontend.transaction.transaction import Transaction

if TYPE_CHECKING:
    from frontend.access.memberships import LoggedIn
    from frontend.evaluation.system_information import SenderRow
    from frontend.wire.session_contract import TransactionStatus


class OpenBlock(Protocol):
    """The transaction state of a session, as the registry sees it."""

    @property
    def transaction(self) -> Transaction | None:
        """Return the current transaction, or None until its snapshot is fixed."""

    @property
    def oldest_snapshot(self) -> int:
        """Return the oldest snapshot that the transaction or one of its cursors still reads."""

    @property
    def exported(self) -> tuple[tuple[int, int], ...]:
        """Return (database OID, journal position) for each snapshot that the transaction has exported."""


class OpenSession(Protocol):
    """A session, as the registry sees it."""

    @property
    def block(self) -> OpenBlock: ...

    @property
    def transaction_status(self) -> TransactionStatus: ...

    @property
    def login(self) -> LoggedIn: ...


class HttpStream(Protocol):
    """An open `/v1/stream` request, as sessions see it."""

    reader: LoggedIn

    def row(self) -> SenderRow:
        """Return the stream's row for the statistics views."""

    def cancel(self) -> None:
        """Cancel the stream with SQLSTATE 57014."""

    def terminate(self, error: SqlError) -> None:
        """End the stream with `error`."""


class MemoryHolder(Protocol):
    """An HTTP connection, as the memory guard sees it."""

    @property
    def held_bytes(self) -> int:
        """Estimate the memory that closing the connection would free."""

    def terminate(self, error: SqlError) -> None:
        """Close the connection."""


@dataclass(slots=True)
class DatabaseCounts:
    """Activity counters of one database on this node.

    Sessions increment them directly, with one addition per transaction or temporary file.
    """

    committed: int = 0
    rolled_back: int = 0
    sessions: int = 0
    temporary_bytes: int = 0
    temporary_files: int = 0

    def add(self, other: DatabaseCounts) -> None:
        """Add `other` to these counters."""
        for name, count in asdict(other).items():
            setattr(self, name, getattr(self, name) + count)


class SessionRegistry:
    """The clients of one node. Sessions and streams add and remove themselves.

    Attributes:
        http_connections: Lists the connections of the HTTP server, which sets it when it is loaded.
        draining: Whether new sessions are refused, because the node is stopping.
    """

    def __init__(self, region: Region) -> None:
        self.open: set[OpenSession] = set()
        self.http_streams: dict[int, HttpStream] = {}  # by process id
        self.http_connections: Callable[[], Sequence[MemoryHolder]] = list
        self.connection_limits = ConnectionLimits(region, self._logins)
        self.counts: dict[int, DatabaseCounts] = {}
        self.draining = False

    def counts_of(self, database: int) -> DatabaseCounts:
        """Return the activity counters of the database with this OID, creating them if necessary."""
        return self.counts.setdefault(database, DatabaseCounts())

    def _logins(self, with_streams: bool) -> dict[object, LoggedIn]:
        found: dict[object, LoggedIn] = {session: session.login for session in self.open}
        found.update((stream, stream.reader) for stream in self.http_streams.values() if with_streams)
        return found
