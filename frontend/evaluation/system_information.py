"""Runtime state that the system catalog shows in addition to the schema, such as settings, sessions, and sizes.

The session implements `SystemInformation` and exposes it as `Context.system`; tests use a small fake. Each value is
fetched only when a relation that shows it is read.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypeVar

import msgspec

from frontend.errors import SqlError

if TYPE_CHECKING:
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Sequence as SequenceRecord
    from storage.catalog.objects import Table
    from storage.ranges.reports import Overview

Result = TypeVar("Result")
SignalName = Literal["cancel", "terminate"]
NO_SESSION = 0
"""The result of `SystemInformation.signal` if the process ID is not in use."""


class SettingRow(NamedTuple):
    """A row of pg_settings. `setting` does not include the unit."""

    name: str
    setting: str
    unit: str | None
    category: str
    short_description: str
    context: str
    kind: str  # bool, integer, real, string, enum
    source: str
    minimum: str | None
    maximum: str | None
    allowed: list[str] | None
    boot_value: str | None
    reset_value: str | None


PasswordUse = Literal["accepted", "ignored", "managed"]
"""A password is ignored if logins need a token, and managed if `boreal serve` sets it."""


class SessionRow(msgspec.Struct, array_like=True):
    """A row of pg_stat_activity. Timestamps are microseconds since 2000-01-01 UTC."""

    process_id: int
    role: int  # OID of the login role
    database: int  # OID
    application_name: str
    client_address: str | None
    client_port: int | None
    backend_start: int
    transaction_start: int | None
    query_start: int | None
    state_change: int | None
    state: str
    query: str
    tls: tuple[str | None, str | None, int | None]  # Version, cipher, and key bits; all None without TLS
    is_sender: bool = False  # True for a replication connection
    lock_awaited: str = ""  # Type of the awaited lock, as named in pg_locks
    certificate: bytes | None = None  # Client certificate in DER format
    awaits_worker: bool = False  # The statement is waiting for a forked worker slot
    awaits_budget: bool = False  # The statement is delayed because its role has exceeded its budget
    awaits_read: bool = False  # The statement is waiting for a storage node
    server_address: str | None = None
    server_port: int | None = None
    principal: str | None = None  # The ARN of the signer of the session's IAM token
    xid: int | None = None  # The low 32 bits of the transaction's ID, if it has asked for one


class WebhookRow(NamedTuple):
    """A row of sys.webhooks."""

    name: str
    url: str
    tables: str
    form: str
    owner: int
    confirmed_lsn: int
    attempts: int
    error: str


class WebhookFailureRow(NamedTuple):
    """A row of sys.webhook_failures. `failed_us` is in microseconds since 2000-01-01 UTC."""

    webhook: str
    identifier: str
    failed_us: int
    attempts: int
    error: str
    is_due: bool
    body: str


class AccessRuleRow(NamedTuple):
    """A row of pg_hba_file_rules: a rule, or a line with an error."""

    number: int | None
    file: str | None
    line: int | None
    kind: str | None = None
    databases: list[str] | None = None
    users: list[str] | None = None
    address: str | None = None
    netmask: str | None = None
    method: str | None = None
    options: list[str] | None = None
    error: str | None = None


class NameMappingRow(NamedTuple):
    """A row of pg_ident_file_mappings: a mapping, or a line with an error."""

    number: int | None
    file: str | None
    line: int | None
    name: str | None = None
    system_name: str | None = None
    role: str | None = None
    error: str | None = None


class PreparedStatementRow(NamedTuple):
    """One prepared statement of this session; `parameter_types` and `result_types` are type OIDs."""

    name: str
    statement: str
    prepare_time: int
    parameter_types: list[int]
    result_types: list[int] | None
    from_sql: bool


class CursorRow(NamedTuple):
    """One open cursor of this session."""

    name: str
    statement: str
    is_holdable: bool
    is_binary: bool
    is_scrollable: bool
    creation_time: int


class TableActivity(NamedTuple):
    """A node's row counts and ANALYZE history for one table.

    Timestamps are microseconds since the Unix epoch; None means never.

    Attributes:
        live: The current number of rows.
        inserted, updated, deleted: Rows changed by committed transactions of all nodes since this node started.
        changed: Rows written since the table was last analyzed, manually or automatically.
        auto_analyzed_at: When the table was last analyzed automatically.
        auto_analyze_count: How often the table has been analyzed automatically since it was created or rewritten.
    """

    live: int
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    changed: int = 0
    analyzed_at: int | None = None
    auto_analyzed_at: int | None = None
    auto_analyze_count: int = 0


class ColumnValues(NamedTuple):
    """Statistics for one column, identified by attribute number, as shown in pg_stats.

    Attributes:
        distinct: The number of distinct values or, if negative, the negated ratio of distinct values to rows.
        nulls: The fraction of rows in which the column is NULL.
        width: The average size of the non-null values in bytes.
        common, frequencies: The most common values, and the fraction of rows that has each of them.
        bounds: Histogram bounds, which divide the values into ranges with about equal numbers of rows.
        correlation: The correlation between value order and row order, or None if the values have no order.
    """

    number: int
    distinct: float
    nulls: float
    width: int
    common: list[Any]
    frequencies: list[float]
    bounds: list[Any]
    correlation: float | None


class DatabaseActivity(NamedTuple):
    """Activity counters for one database since this node was created or last crashed.

    Attributes:
        committed, rolled_back: Transactions of this node's sessions, including read-only ones.
        sessions: Sessions started on this node.
        deadlocks: Deadlocks among those sessions.
        temporary_files, temporary_bytes: Temporary files used by statements that exceeded their memory.
        inserted, updated, deleted: Rows changed by committed transactions of all nodes.
    """

    committed: int = 0
    rolled_back: int = 0
    sessions: int = 0
    deadlocks: int = 0
    temporary_files: int = 0
    temporary_bytes: int = 0
    inserted: int = 0
    updated: int = 0
    deleted: int = 0


class JobRow(NamedTuple):
    """A row of sys.jobs and, while the job's index is incomplete, of pg_stat_progress_create_index.

    Timestamps are microseconds since 2000-01-01 UTC.

    Attributes:
        role, process_id: The role OID and process ID of the session that started the job.
        index_oid, index_name: The index, or the table if the job validates a constraint.
    """

    job_id: str
    status: str
    details: str
    command: str
    role: int
    process_id: int
    database: int
    table: int
    index_oid: int
    index_name: str
    rows_total: int
    rows_done: int
    started_at: int
    updated_at: int
    kind: str


class StatementRow(msgspec.Struct, array_like=True):
    """A row of pg_stat_statements: call count and timing of one statement for a role and database (OIDs).

    `number` is the query ID, which is derived from the statement's text. `dpus` is (compute, read, write, multi-region
    write), without transaction minima. `region_waits_ms` is by cause (`frontend.transaction.region_waits`).
    """

    role: int
    database: int
    number: int
    text: str
    calls: int
    total_ms: float
    min_ms: float
    max_ms: float
    mean_ms: float
    deviation_ms: float
    bytes_read: int
    bytes_written: int
    dpus: tuple[float, float, float, float]
    region_waits_ms: tuple[float, ...]


class NodeStatements(msgspec.Struct, array_like=True):
    """The statement statistics of one process. Nodes exchange this, like `NodeActivity`."""

    node_id: int
    name: str
    region: str
    rows: list[StatementRow]


class UsageHour(NamedTuple):
    """The usage of all nodes in one hour, for sys.usage.

    Attributes:
        start: Unix time in seconds.
        rows: (role OID, role, database, application, transactions, bytes read, bytes written, and the compute, read,
            write and multi-region write DPUs).
        stored: The last measured bytes of each database, by name. None for the current hour.
    """

    start: int
    rows: list[tuple[Any, ...]]
    stored: dict[str, int] | None


class SlotRow(NamedTuple):
    """A replication slot. LSNs are None if the journal is no longer retained for the slot."""

    name: str
    plugin: str
    is_temporary: bool
    active_pid: int | None
    restart_lsn: int | None
    confirmed_lsn: int
    status: str
    safe_bytes: int | None
    transaction_count: int
    byte_count: int
    database: int = 0  # OID


class SenderRow(msgspec.Struct, array_like=True):
    """A replication connection. LSNs are None while it is not streaming. Lags are in microseconds."""

    session: SessionRow
    state: str
    lsns: tuple[int | None, int | None, int | None, int | None]  # sent, written, flushed, replayed
    lags: tuple[int | None, int | None, int | None]  # written, flushed, replayed
    reply_time: int | None


class NodeActivity(msgspec.Struct, array_like=True):
    """The clients of one node. Nodes exchange this, so a new field here or in a row goes last and has a default."""

    node_id: int
    name: str
    sessions: list[SessionRow]
    senders: list[SenderRow]  # The replication connections among `sessions`
    streams: list[SenderRow]  # The change streams of the HTTP port, which are not among `sessions`
    region: str = ""  # Version 0.2.0 does not send it.


Steps = Generator[float, None, Result]
"""A generator that yields the number of seconds to wait before resuming it, and finally returns a result."""


class ReplicationSlots(Protocol):
    """Replication slot operations for SQL functions. They raise 42501 unless the current role has REPLICATION."""

    def create(self, name: str, plugin: str, *, temporary: bool) -> Steps[int]:
        """Create a slot and return its LSN."""

    def drop(self, name: str) -> Steps[None]:
        """Drop a slot."""

    def advance(self, name: str, lsn: int) -> Steps[int]:
        """Advance a slot to `lsn`, but not beyond the end of the journal, and return the slot's new LSN."""

    def copy(self, source: str, name: str, plugin: str | None, temporary: bool | None) -> Steps[int]:
        """Create a slot at the same LSN as `source` and return that LSN. None arguments use the source's value."""

    def changes(
        self,
        name: str,
        upto_lsn: int | None,
        count_max: int | None,
        options: Sequence[tuple[str, str]],
        *,
        consumes: bool,
    ) -> Steps[list[tuple[int, int, bytes]]]:
        """Return the slot's next changes as (LSN, transaction ID, pgoutput message) tuples.

        If `consumes` is true, the slot advances beyond the returned changes.
        """

    def export_snapshot(self) -> Steps[str]:
        """Return a name for this transaction's snapshot, for use with SET TRANSACTION SNAPSHOT."""


AdvisoryKey = tuple[int, int, int]
"""The (classid, objid, objsubid) of an advisory lock, as shown in pg_locks."""


class LockRow(NamedTuple):
    """A row of pg_locks: a lock that a session holds or is waiting for.

    Attributes:
        waits_since: The start of the wait in microseconds since the Unix epoch, or None if the lock is held.
    """

    locktype: str
    database: int | None
    classid: int | None
    objid: int | None
    objsubid: int | None
    process_id: int
    mode: str
    granted: bool
    waits_since: int | None
    relation: int | None = None
    transactionid: int | None = None


class JournalControlData(NamedTuple):
    """The identity and end position of a node's journal.

    Attributes:
        system_identifier: An identifier that is the same on all nodes of a cluster.
        committed_at: The commit time of the last transaction, in microseconds since 2000-01-01 UTC.
    """

    system_identifier: int
    end_lsn: int
    committed_at: int
    timeline: int


class JournalRange(NamedTuple):
    """A filter on journal changes. A change must meet all conditions, and ranges include both bounds.

    Attributes:
        positions, lsns: (first, last).
        times: (first, last), in microseconds since the Unix epoch.
        schemas, tables: Names as of the time of the change. None matches all.
    """

    positions: tuple[int, int]
    lsns: tuple[int, int]
    times: tuple[int, int]
    schemas: frozenset[str] | None
    tables: frozenset[str] | None


class JournalColumn(enum.IntEnum):
    """The columns of sys.journal, by position."""

    POSITION = 0
    LSN = 1
    COMMITTED_AT = 2
    TXID = 3
    NODE = 4
    USERNAME = 5
    APPLICATION = 6
    METADATA = 7
    SCHEMA = 8
    TABLE = 9
    OPERATION = 10
    KEY = 11
    BEFORE = 12
    AFTER = 13


IdSource = Literal["xmin", "snapshot"]
"""The `xmin` of a committed row, or the result of a snapshot function. Their numbers are unrelated."""


def xmin_refusal(what: str) -> SqlError:
    """Return the 0A000 error for a use of `xmin` that would give a wrong result."""
    return SqlError(
        "0A000",
        f"{what} is not supported",
        detail="xmin identifies a version of a row, but not the transaction that wrote it.",
        hint="Store pg_current_xact_id() in a column of type xid8, or follow changes with logical replication.",
    )


class SystemInformation(Protocol):
    """The runtime state and operations that a session provides to system views and functions.

    Methods that may have to wait are generators, which yield the number of seconds to wait before resuming them.
    """

    def settings(self) -> Iterable[SettingRow]:
        """Return all settings that the current role may read, ordered by name."""

    def extension_directory(self) -> Path | None:
        """Return the directory with the control files and scripts of extensions, or None if the node has none."""

    def password_use(self, role: str) -> PasswordUse:
        """Return what logins would do with a password that SQL sets for a role."""

    def access_rules(self) -> Iterable[AccessRuleRow]:
        """Return the current contents of the host-based authentication file (pg_hba_file_rules)."""

    def name_mappings(self) -> Iterable[NameMappingRow]:
        """Return the current contents of the user name map file (pg_ident_file_mappings)."""

    def activity(self, process_id: int = 0) -> Sequence[NodeActivity]:
        """Return the clients of each node of the cluster, and warn about nodes that do not answer.

        This may wait for other nodes, so a function that calls it must be registered as blocking.

        Args:
            process_id: The only session that the caller needs, or 0. The result may have others too.
        """

    def own_login(self) -> SessionRow:
        """Do what `own_session` does, for a function that shows how the client has connected."""

    def own_session(self) -> SessionRow:
        """Describe the calling session."""

    def nodes_in(self, database: int) -> set[int]:
        """Return the IDs of the cluster's nodes that have recently reported sessions in the database with this OID."""

    def webhooks(self) -> Iterable[WebhookRow]:
        """Return all webhooks, ordered by name."""

    def webhook_failures(self) -> Iterable[WebhookFailureRow]:
        """Return the failed webhook deliveries."""

    def change_webhooks(self, function: str, name: str, *arguments: str | int) -> Generator[float, None, str | int]:
        """Run `sys.<function>` on the webhook `name` in this transaction, yielding seconds to wait.

        Return the signing secret for create_webhook, the number of messages to resend for resend_webhook_failures, and
        "" for drop_webhook and resume_webhook.
        """

    def signal(self, process_id: int, name: SignalName | None = None, role: int = 0) -> int | None:
        """Find a session or HTTP stream in any region and, if its login role has the OID `role`, signal it.

        Return the OID of its login role, `NO_SESSION`, or None if no node has answered for this process ID. Raise 57014
        if the calling session cancels itself. This may wait, like `activity`.
        """

    def replication_slots(self) -> Iterable[SlotRow]:
        """Return all replication slots, ordered by name."""

    @property
    def slots(self) -> ReplicationSlots:
        """Return the replication slot operations that SQL functions use."""

    def prepared_statements(self) -> Iterable[PreparedStatementRow]:
        """Return this session's named prepared statements, created by PREPARE or by a Parse message."""

    def cursors(self) -> Iterable[CursorRow]:
        """Return this session's open cursors and portals."""

    def started_us(self) -> int:
        """Return this node's start time in microseconds since 2000-01-01 UTC."""

    def session_id(self) -> str:
        """Return an identifier of the session that no other session of the cluster has had."""

    def system_user(self) -> str | None:
        """Return "method:identity" for the session's authentication, or None if it was trusted."""

    def current_query(self) -> str:
        """Return the query text that the client sent most recently."""

    def row_count(self, table: Table) -> float:
        """Return the table's row count at the last ANALYZE, or -1 if it has never been analyzed."""

    def jobs(self) -> Iterable[JobRow]:
        """Return the running and recently finished index builds and constraint validations of all nodes."""

    def wait_for_job(self, job_id: str) -> Generator[float]:
        """Wait for a job to complete, yielding seconds to wait. Raise the job's error if it failed."""

    def ranges(self) -> Overview:
        """Return the key ranges and the storage nodes. Raise 57P03 if no journal member answers."""

    def usage(self) -> Iterable[UsageHour]:
        """Return the usage of each hour that has any, oldest first, and always that of the current hour."""

    def statements(self) -> Sequence[NodeStatements]:
        """Return the statement statistics of each node of the cluster. This may wait and warn, like `activity`."""

    def reset_statements(self, role: int, database: int, number: int) -> None:
        """Discard the statement statistics that match a role OID, database OID, and query ID (`number`). 0 matches
        all.
        """

    def table_activity(self, table: Table) -> TableActivity:
        """Return the table's row counts and ANALYZE history."""

    def column_values(self, table: Table) -> Iterable[ColumnValues]:
        """Return the statistics of the table's columns, or no rows if the table has not been analyzed."""

    def measure_sizes(self, table: Table | None = None) -> Generator[None, None, Mapping[bytes, int]]:
        """Start measuring the logical sizes of `table` and its indexes, or of all permanent tables and indexes.

        The caller runs the measurement (`storage.mvcc.logical_sizes.finish`), so that it can be preempted.
        """

    def estimate_bytes(self, table: Table) -> int:
        """Estimate the logical size of a table's rows, without any read."""

    def database_catalog(self, database: int) -> Catalog | None:
        """Return the newest catalog of the database with this OID, or None if it has been dropped."""

    def sequence_position(self, sequence: SequenceRecord) -> tuple[int, bool]:
        """Return (last_value, is_called) of a sequence. If is_called is true, nextval continues after last_value."""

    def assign_transaction_id(self) -> int:
        """Give the transaction the ID that SQL shows, and return it. This waits for a commit."""

    def transaction_snapshot(self, snapshot: int | None) -> str:
        """Return the pg_snapshot value for a snapshot (µs) that the transaction reads at, or for its current one."""

    def note_id_source(self, source: IdSource) -> None:
        """Record that the client's statement, or a routine in it, has read this. Raise 0A000 once it has read both."""

    def track_writers(self) -> list[int]:
        """Give the database's writers IDs. Return the 32-bit IDs of the open transactions of other regions."""

    def transaction_status(self, txid: int) -> Generator[float, None, str]:
        """Return "committed", "aborted", "in progress", or "unknown" for a transaction, yielding seconds to wait."""

    def control(self) -> JournalControlData:
        """Return the identity and end position of this node's journal."""

    def oldest_position(self) -> int:
        """Return the position of the oldest transaction that this node's journal retains."""

    def oldest_readable_time(self) -> int | None:
        """Return the earliest timestamptz at which AS OF finds data, or None if nothing has been committed."""

    def changes(
        self, wanted: JournalRange, columns: frozenset[int], *, is_reversed: bool, is_ddl: bool = False
    ) -> Iterator[list[tuple[Any, ...]]]:
        """Yield the rows of sys.journal that are visible to the transaction and the role, in commit order.

        Each yielded batch takes a few milliseconds to produce.

        Args:
            columns: The `JournalColumn` values to fill in. All other columns are None.
            is_reversed: Start with the newest transaction.
            is_ddl: Yield the rows of sys.schema_changes instead.
        """

    def undo_statements(self, txid: int) -> Steps[list[str]]:
        """Return the statements that reverse a committed transaction (sys.undo_sql)."""

    def suspends_referential_actions(self) -> bool:
        """Check whether SET CONSTRAINTS ALL DEFERRED NO ACTION is in effect."""

    def conflicts(self) -> Iterator[list[tuple[Any, ...]]]:
        """Yield the rows of sys.conflicts (recent conflicts on all nodes) that the role may see, in batches.

        A batch may be empty. The caller can let other sessions run between batches.
        """

    def ask_columns(self, request: Any) -> Generator[float, None, Any]:
        """Return the node's answer to a request about its columns (`frontend.columnar`), yielding seconds to wait."""

    def search_vectors(self, question: Any) -> Generator[float, None, Any]:
        """Return the candidates from a vector index of the node (`frontend.vectors`), yielding seconds to wait."""

    def end_lsn(self) -> Generator[float, None, int]:
        """Return the end LSN of this node's journal, yielding seconds to wait.

        Everything that the session has seen precedes this LSN.
        """

    def reader(self) -> Any:
        """Return a `frontend.transaction.visibility.Reader` of what the session's transaction sees now."""

    def emit_message(self, is_transactional: bool, prefix: str, content: bytes) -> Generator[float, None, int]:
        """Write a logical decoding message (pg_logical_emit_message), yielding seconds to wait.

        A transactional message commits with this transaction; any other is written immediately. Return the end LSN of
        this node's journal.
        """

    def notify(self, channel: str, payload: str) -> None:
        """Queue a notification that listeners receive when this transaction commits. Raise 22023 if it is invalid."""

    def channels(self) -> list[str]:
        """Return the channels that this session listens on."""

    def notifications_used(self) -> float:
        """Return the used fraction, from 0 to 1, of the fullest notification queue of any session."""

    def database_activity(self, database: int) -> DatabaseActivity:
        """Return the activity counters of the database with this OID."""

    def lock_moves(self) -> Mapping[int, int]:
        """Return how often this region has awaited another one for each table's row locks, by storage ID."""

    def locks(self, process_id: int = 0) -> Iterable[LockRow]:
        """Return the locks that the cluster's sessions hold or are waiting for. It works like `activity`."""

    def describe_own_wait(self, done: Callable[[LockRow, list[int]], None]) -> None:
        """Call `done` with the lock that this session awaits, if any, and the process IDs that block it.

        This does not wait. In a cluster, `done` is called from the event loop when the other nodes have answered.
        """

    def blocking(self, process_id: int) -> list[int]:
        """Return the process IDs of the sessions that block the given session."""

    def take_lock(
        self, key: AdvisoryKey, is_shared: bool, in_transaction: bool, waits: bool
    ) -> Generator[float, None, bool]:
        """Acquire a session-level or transaction-level advisory lock, yielding seconds to wait.

        Return False if `waits` is false and the lock is not available.
        """

    def release_advisory_lock(self, key: AdvisoryKey, is_shared: bool) -> bool:
        """Release one acquisition of a session-level advisory lock. Return False if the session does not hold it."""

    def release_advisory_locks(self) -> None:
        """Release all session-level advisory locks of this session."""

    def sequence_last_value(self, sequence: SequenceRecord) -> int | None:
        """Return the last sequence value that any session may have received, or None if the sequence is unused."""
