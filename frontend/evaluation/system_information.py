"""What the catalogue shows beyond the schema: the settings, sessions and sizes that only a running session knows.

The session implements `SystemInformation` and offers it as `Context.system`; tests use a small fake. Everything is asked for
when a relation is read, never before.
"""

from __future__ import annotations

import enum
from collections.abc import Generator, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

if TYPE_CHECKING:
    from storage.catalog.objects import Sequence as SequenceRecord
    from storage.catalog.objects import Table

Result = TypeVar("Result")


class SettingRow(NamedTuple):
    """One setting as pg_settings shows it; `setting` without its unit."""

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


class SessionRow(NamedTuple):
    """One session as pg_stat_activity shows it. Timestamps are microseconds since 2000-01-01 UTC."""

    process_id: int
    role: int  # OID of who has logged in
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
    tls: tuple[str | None, str | None, int | None]  # version, cipher, bits of its key; None without TLS
    is_sender: bool = False  # a replication connection
    lock_awaited: str = ""  # its kind, as pg_locks calls it
    certificate: bytes | None = None  # the client's, in DER
    awaits_worker: bool = False  # its statement waits for a place among the forked workers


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
    """A row of sys.webhook_failures. `failed_us`: µs since 2000-01-01 UTC."""

    webhook: str
    identifier: str
    failed_us: int
    attempts: int
    error: str
    is_due: bool
    body: str


class AccessRuleRow(NamedTuple):
    """A row of pg_hba_file_rules: a rule, or a line with a fault."""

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
    """A row of pg_ident_file_mappings: a mapping, or a line with a fault."""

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
    """What a node knows of a table's rows and of who has looked at them. Times: µs since the Unix epoch; None: never.

    Attributes:
        live: rows that there are.
        inserted, updated, deleted: by committed transactions of all nodes since this one was started.
        changed: rows written since somebody has looked at their values.
        looked_at_count: how often this node has looked by itself since it was started, and `looked_at` when.
    """

    live: int
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    changed: int = 0
    analyzed_at: int | None = None
    looked_at: int | None = None
    looked_at_count: int = 0


class ColumnValues(NamedTuple):
    """What is known of the values of a table's column (by attribute number), as pg_stats has it.

    Attributes:
        distinct: how many different ones there are; negative: as a share of the rows, times -1.
        nulls: the share of rows in which it is NULL.
        width: average bytes of the others.
        common, frequencies: the most common values, and the share of rows that each has.
        bounds: of ranges that have about as many rows each.
        correlation: between the order of the values and that of the rows; None: they have no order.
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
    """What has happened in a database since this node was started.

    Attributes:
        committed, rolled_back: transactions of this node's sessions, those that only read included.
        sessions: how many have begun here.
        deadlocks: among them.
        temporary_files, temporary_bytes: that statements have needed beside their memory.
        inserted, updated, deleted: rows, by committed transactions of all nodes.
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
    """A row of sys.jobs, and where its index is not complete one of pg_stat_progress_create_index. Times: µs since 2000-01-01 UTC.

    Attributes:
        role: OID of whose session has asked for it; process_id: of the session.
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


class StatementRow(NamedTuple):
    """How often a statement ran for a role in a database (OIDs), and how long it took. `number` is made of its text."""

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


class SlotRow(NamedTuple):
    """One replication slot. LSNs are None where nothing is kept for it any more."""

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


class SenderRow(NamedTuple):
    """One replication connection of this node; without LSNs if it sends nothing now. Lags in microseconds."""

    session: SessionRow
    state: str
    lsns: tuple[int | None, int | None, int | None, int | None]  # sent, written, flushed, replayed
    lags: tuple[int | None, int | None, int | None]  # written, flushed, replayed
    reply_time: int | None


Steps = Generator[float, None, Result]
"""Yields how many seconds to wait before it goes on."""


class ReplicationSlots(Protocol):
    """What functions do with replication slots; 42501 unless the current role is for replication."""

    def create(self, name: str, plugin: str, *, temporary: bool) -> Steps[int]:
        """A new slot; its LSN."""

    def drop(self, name: str) -> Steps[None]:
        """Remove it."""

    def advance(self, name: str, lsn: int) -> Steps[int]:
        """Skip everything before an LSN, or what there is; where it is then."""

    def copy(self, source: str, name: str, plugin: str | None, temporary: bool | None) -> Steps[int]:
        """A new slot where another one is; None: like that."""

    def changes(
        self,
        name: str,
        upto_lsn: int | None,
        count_max: int | None,
        options: Sequence[tuple[str, str]],
        *,
        consumes: bool,
    ) -> Steps[list[tuple[int, int, bytes]]]:
        """The next changes (LSN, transaction id, message of pgoutput); `consumes`: the slot goes on behind them."""

    def export_snapshot(self) -> Steps[str]:
        """A name for what this transaction reads."""


AdvisoryKey = tuple[int, int, int]
"""classid, objid and objsubid of an advisory lock, as pg_locks has them."""


class LockRow(NamedTuple):
    """A lock that a session has or waits for; see pg_locks. Times are µs since the Unix epoch.

    Attributes:
        waits_since: None for a lock that it has.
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


class Control(NamedTuple):
    """What a node's journal is, and how far it has come.

    Attributes:
        system_identifier: the same at all nodes of a cluster.
        committed_at: of the last transaction (µs since 2000-01-01 UTC).
    """

    system_identifier: int
    end_lsn: int
    committed_at: int
    timeline: int


class JournalRange(NamedTuple):
    """Which changes somebody wants to know: those that meet all of it. Both ends of each range belong to it.

    Attributes:
        positions, lsns: from, to.
        times: likewise, µs since the Unix epoch.
        schemas, tables: names of that time; None: all.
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


class SystemInformation(Protocol):
    """The session's side of the catalogue."""

    def settings(self) -> Iterable[SettingRow]:
        """All settings that the current role may see, by name."""

    def access_rules(self) -> Iterable[AccessRuleRow]:
        """What the file with the access rules says at this moment."""

    def name_mappings(self) -> Iterable[NameMappingRow]:
        """What the file with the maps says at this moment."""

    def sessions(self) -> Iterable[SessionRow]:
        """The sessions of this node."""

    def other_nodes_in(self, database: int) -> int:
        """How many other nodes have sessions in a database, by its OID, as far as is known here."""

    def webhooks(self) -> Iterable[WebhookRow]:
        """All webhooks, by name."""

    def webhook_failures(self) -> Iterable[WebhookFailureRow]:
        """What could not be delivered."""

    def change_webhooks(self, function: str, name: str, *arguments: str | int) -> Generator[float, None, str | int]:
        """Run a webhook function (`frontend.session.system.webhook_functions`). Yields like `transaction_status`."""

    def role_of(self, process_id: int) -> int | None:
        """OID of the role that a session of this node logged in as; None where there is no such session."""

    def cancel(self, process_id: int) -> None:
        """Stop what a session of this node runs, if it runs something. 57014 where it is the asking one."""

    def terminate(self, process_id: int) -> None:
        """End a session of this node."""

    def replication_slots(self) -> Iterable[SlotRow]:
        """All of the database, by name."""

    def http_streams(self) -> Iterable[SenderRow]:
        """List the open change streams of this node's HTTP port."""

    def senders(self) -> Iterable[SenderRow]:
        """The replication connections of this node."""

    @property
    def slots(self) -> ReplicationSlots:
        """For functions."""

    def prepared_statements(self) -> Iterable[PreparedStatementRow]:
        """PREPAREd and Parse-d named statements of this session."""

    def cursors(self) -> Iterable[CursorRow]:
        """Open cursors and portals of this session."""

    def started_us(self) -> int:
        """When this node was started, µs since 2000."""

    def current_query(self) -> str:
        """What the client has sent last."""

    def row_count(self, table: Table) -> float:
        """Rows at the last ANALYZE, -1 where there was none."""

    def jobs(self) -> Iterable[JobRow]:
        """Indexes that are built beside writers, at whatever node, and those that were lately."""

    def wait_for_job(self, job_id: str) -> Generator[float, None, None]:
        """Return when a job is complete, raise why it has failed. Yields like `transaction_status`."""

    def statements(self) -> Iterable[StatementRow]:
        """What pg_stat_statements shows."""

    def reset_statements(self, role: int, database: int, number: int) -> None:
        """Forget those of a role, in a database, with this number; 0: of all."""

    def table_activity(self, table: Table) -> TableActivity:
        """What has happened to its rows."""

    def column_values(self, table: Table) -> Iterable[ColumnValues]:
        """What is known of its columns' values; nothing where nobody has looked."""

    def relation_bytes(self, storage_id: int, index_id: int | None) -> int:
        """Approximate bytes of a table's rows (index 0), one index, or all of a storage id (None)."""

    def database_bytes(self, database: int) -> int:
        """The same for all tables of a database, by its OID."""

    def sequence_position(self, sequence: SequenceRecord) -> tuple[int, bool]:
        """What the sequence relation shows: last_value, and whether nextval goes on behind it (is_called)."""

    def transaction_status(self, txid: int) -> Generator[float, None, str]:
        """committed, aborted, in progress, unknown; yields how many seconds to wait before it goes on."""

    def control(self) -> Control:
        """About this node's journal."""

    def oldest_position(self) -> int:
        """The first transaction that this node's journal still has."""

    def changes(
        self, wanted: JournalRange, columns: frozenset[int], *, is_reversed: bool
    ) -> Iterator[list[tuple[Any, ...]]]:
        """Rows of sys.journal that the transaction sees and the role may see, in order of their transactions; a list after some milliseconds' work.

        Args:
            columns: of `JournalColumn`; the others are None.
            is_reversed: the latest transaction first.
        """

    def conflicts(self) -> Iterator[list[tuple[Any, ...]]]:
        """Rows of sys.conflicts that the role may see, in the same way."""

    def end_lsn(self) -> Generator[float, None, int]:
        """Where this node's journal ends; everything that the session has seen lies before. Yields like `transaction_status`."""

    def emit_message(self, is_transactional: bool, prefix: str, content: bytes) -> Generator[float, None, int]:
        """Tell those who follow the journal something, with this transaction or at once. Returns `end_lsn`, and yields like it."""

    def notify(self, channel: str, payload: str) -> None:
        """Tell those who listen, with the COMMIT of this transaction. 22023 for what cannot be sent."""

    def channels(self) -> list[str]:
        """What this session listens to."""

    def notifications_used(self) -> float:
        """How much of the room for notifications the session has used for which most wait, from 0 to 1."""

    def database_activity(self, database: int) -> DatabaseActivity:
        """What has happened in the database with this OID."""

    def locks(self) -> Iterable[LockRow]:
        """Whatever a session has locked, or waits for."""

    def blocking(self, process_id: int) -> list[int]:
        """The sessions that one waits for."""

    def take_lock(
        self, key: AdvisoryKey, is_shared: bool, in_transaction: bool, waits: bool
    ) -> Generator[float, None, bool]:
        """Take an advisory lock, for the session or the transaction; False: it cannot be had without waiting. Yields like `transaction_status`."""

    def give_lock_back(self, key: AdvisoryKey, is_shared: bool) -> Generator[float, None, bool]:
        """Once what was taken for the session; False: there is nothing."""

    def give_locks_back(self) -> Generator[float, None, None]:
        """All that were taken for the session."""

    def sequence_last_value(self, sequence: SequenceRecord) -> int | None:
        """The last value that any session may have been given; None before the first."""
