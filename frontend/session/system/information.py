"""Live data for system views and functions: a session's settings, statements and cursors; node activity; sizes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from frontend.errors import SqlError, unsupported
from frontend.evaluation.system_information import (
    AccessRuleRow,
    ColumnValues,
    CursorRow,
    DatabaseActivity,
    IdSource,
    JobRow,
    JournalControlData,
    JournalRange,
    LockRow,
    NameMappingRow,
    NodeActivity,
    NodeStatements,
    PasswordUse,
    PreparedStatementRow,
    SessionRow,
    SettingRow,
    SignalName,
    SlotRow,
    Steps,
    TableActivity,
    UsageHour,
    xmin_refusal,
)
from frontend.locks.table import MustRetry
from frontend.services.status_requests import ENDED
from frontend.services.time_lookups import objection, unknown_time
from frontend.services.transaction_registry import LOWEST_ID
from frontend.session.commands import concurrent_index
from frontend.session.state.client import clients_of
from frontend.session.state.open_transactions import local_status
from frontend.session.state.region_requests import ClusterReports, all_nodes
from frontend.session.state.tracked_writers import require_tracking, untracked_snapshot
from frontend.session.system import cluster_statistics, node_statistics, pg_locks, webhook_functions
from frontend.session.system.activity import ACTIVITY, is_own_process, node_activity, send_signal, session_row
from frontend.session.system.hba_views import mapping_rows, rule_rows
from frontend.session.system.node_calls import runs_in_node, waits_in_node
from frontend.session.system.slot_functions import SlotFunctions
from frontend.settings.privileges import may_examine
from frontend.settings.settings import definitions, postgresql_setting_row, without_unit
from frontend.sql.compiler.triggers import NO_ACTION
from frontend.sql.ddl.sequence_allocator import state_key
from frontend.sql.ddl.table_parts.index_jobs import dsql_identifier
from frontend.stream.conflicts import conflict_rows
from frontend.stream.journal_table import JournalScan, SchemaChangeScan
from frontend.stream.undo import undo_statements
from frontend.transaction.commit_errors import refusal
from frontend.transaction.messages import emit_message, queue_notification
from frontend.transaction.read_set import ALL_TABLES
from frontend.transaction.region_waits import REQUEST, timed_as
from frontend.transaction.transaction import Transaction
from frontend.types.datetime import UNIX_EPOCH_MICROSECONDS
from frontend.types.snapshots import make_snapshot
from frontend.types.streamed_size import row_limit_bytes
from journal.event import FIRST_ORDERED_ID, NO_PROVENANCE
from journal.log.lookup import author_of, positions_between, some_records
from journal.process_time import expiry_time
from journal.trusted_time import FOREVER_US
from storage.catalog.objects import Sequence, Table, is_temporary
from storage.encoding import keys
from storage.encoding.messages import StoredMessage, StoredNotification
from storage.mvcc.logical_sizes import Sizes, known

if TYPE_CHECKING:
    from frontend.evaluation.system_information import AdvisoryKey
    from frontend.session.state.client import Client
    from frontend.stream.slots import Done
    from journal.event import Provenance
    from journal.log.event_log import LocatedRecord, RecordBoundary
    from journal.log.lookup import ReadableLog
    from storage.catalog.catalog import Catalog
    from storage.ranges.reports import Overview

CHANNEL_BYTES_MAX = 64
PAYLOAD_BYTES_MAX = 8000
"""Exclusive limit, as in PostgreSQL: the longest allowed payload is one byte shorter."""
STATUS_WAIT_SECONDS = 0.002
STATUS_SECONDS_MAX = 30.0
"""Timeout of a status lookup. It exceeds the time allowed for a strong read, a commit and the search."""


_CUSTOM_SETTING_ROW: dict[str, Any] = {
    "unit": None,
    "category": "Customized Options",
    "context": "user",
    "vartype": "string",
    "min_val": None,
    "max_val": None,
    "enumvals": None,
}
"""What pg_settings shows for a parameter that PostgreSQL does not have."""


class SessionInformation:
    """Supplies one session's data for the system views and administrative SQL functions.

    It implements `frontend.evaluation.system_information.SystemInformation`.
    """

    __slots__ = ("_client", "_id_source", "_reports")

    def __init__(self, client: Client) -> None:
        self._client = client
        self._reports = ClusterReports(client)
        self._id_source: tuple[int, IdSource] | None = None  # with the timestamp that identifies its statement

    @runs_in_node
    def assign_transaction_id(self) -> int:
        """Register the transaction and return its ID. One that can never commit a change keeps its ordinary ID."""
        client, block = self._client, self._client.block
        if block.is_historical or client.context.is_read_only_session:
            return block.current().txid
        self._require_task()
        return block.commit.register()

    def note_id_source(self, source: IdSource) -> None:
        """Record that the client's statement, or a routine in it, has read this. Raise 0A000 once it has read both."""
        statement_us, earlier = self._client.context.statement_timestamp, self._id_source
        if earlier is not None and earlier[0] == statement_us and earlier[1] != source:
            raise xmin_refusal("using xmin together with a snapshot function")
        self._id_source = statement_us, source

    def transaction_snapshot(self, snapshot: int | None) -> str:
        """Return the pg_snapshot value for a snapshot (µs) that the transaction reads at, or for its current one."""
        self._require_task()
        block = self._client.block
        transaction = block.current()
        if not block.is_historical:
            self._track_writers(snapshot)
        settled = block.settle(transaction.snapshot if snapshot is None else snapshot)
        xmax, open_ids, has_late_writers = self._open_transactions(settled)
        while xmax - 1 in open_ids:  # As in PostgreSQL, xmax follows the last transaction that has ended.
            open_ids.remove(xmax := xmax - 1)
        xmin = LOWEST_ID if has_late_writers else min(open_ids, default=xmax)
        return make_snapshot(xmin, xmax, open_ids - {transaction.assigned_id})

    def track_writers(self) -> list[int]:
        """Give the database's writers IDs. Return the 32-bit IDs of the open transactions of other regions."""
        self._require_task()
        self._start_tracking(False)
        return self._distant_ids()

    def _track_writers(self, snapshot: int | None) -> None:
        """Give the database's writers IDs. If they had none, repeat the statement with a newer snapshot if possible."""
        client, transaction = self._client, self._client.block.current()
        is_current = snapshot in (None, transaction.snapshot) and client.portals.oldest_snapshot is None

        # A fixed snapshot can move only if the statement that took it is undone. DO and CALL retry only their parts.
        block = client.block
        is_first = block.snapshot_statement_us == client.context.statement_timestamp or not block.has_several
        is_movable = transaction.is_read_committed or (is_first and not block.statement.compounds)
        may_retry = is_current and is_movable and not transaction.results_sent
        if self._start_tracking(may_retry) and may_retry:
            raise MustRetry

    @runs_in_node
    def _start_tracking(self, runs_again: bool) -> bool:
        block = self._client.block
        has_started = require_tracking(self._client, runs_again=runs_again)
        if has_started and runs_again and not block.current().is_read_committed:
            block.reset_snapshot()  # The statement is the transaction's first, and is about to be undone.
        return has_started

    @runs_in_node
    def _distant_ids(self) -> list[int]:
        services = self._client.services
        if not services.region.has_distant_nodes:
            return []
        # A transaction that is in both lists was open all the time, so its session is shown if its node has answered.
        before = services.transactions.open_at(services.view.snapshot, self._written_log)
        shown = {session.xid for node in self.activity() for session in node.sessions}
        after = services.transactions.open_at(services.view.snapshot, self._written_log)
        return sorted({txid & 0xFFFFFFFF for txid in before.keys() & after.keys()} - shown)

    def _require_task(self) -> None:
        """Raise `MustRetry` in a message handler, which cannot wait. A domain's CHECK can run there, even at Bind."""
        if self._client.replies.worker_side is None and not self._client.tasks.is_running_here:
            raise MustRetry

    @runs_in_node
    def _open_transactions(self, snapshot: int) -> tuple[int, set[int], bool]:
        """Return the next ID at a snapshot, the IDs of the open transactions, and whether some of them are late."""
        client = self._client
        registry, database, own = client.services.transactions, client.login.database, client.block.commit.registration
        unlisted: set[int] = set()
        if not registry.tracked_since(database, snapshot) and registry.complete_at.get(database) != snapshot:
            # One ID stands for the unknown writers. A reader that waits for it must not pass those that are still open.
            others = registry.late_at(database, client.view.snapshot) - {own.ticket if own else 0}
            if others and not client.block.is_historical:
                raise untracked_snapshot()
            unlisted.add(LOWEST_ID)
        try:
            open_ids = unlisted | {*registry.open_at(snapshot, self._written_log)}
            return registry.next_id(snapshot, self._written_log), open_ids, bool(registry.late_at(database, snapshot))
        except IndexError:
            raise SqlError("72000", "snapshot too old", detail="The journal no longer reaches back to it.") from None

    def transaction_status(self, txid: int) -> Steps[str]:
        """Return a transaction's status: "committed", "aborted", "in progress" or "unknown".

        A transaction that its node has given up, or whose node is silent, is fenced so that it can no longer commit.
        """
        if txid <= 0:
            return "unknown"  # not a valid transaction ID
        own = self._client.block.transaction
        if own is not None and own.assigned_id == txid:
            return "in progress"
        return (yield from self._resolve(txid))

    @waits_in_node
    def _resolve(self, txid: int) -> Steps[str]:
        services, ticket = self._client.services, txid
        if txid >= FIRST_ORDERED_ID:
            if (status := (yield from self._look_up(txid, fences=False))) != "in progress":
                return status
            if txid >= services.transactions.next_id(services.view.snapshot, self._written_log):
                return "unknown"
            ticket = services.transactions.open_at(services.view.snapshot, self._written_log).get(txid, 0)
        if not ticket:
            status = ENDED
        elif services.status_requests.is_own(ticket):
            status = local_status(services, ticket)
        elif ticket != txid or (status := (yield from self._look_up(txid, fences=False))) == "in progress":
            with timed_as(REQUEST, self._client.meter.region_waits):
                status = yield from services.status_requests.ask(ticket)
        return (yield from self._look_up(txid, fences=True)) if status == ENDED else status

    def _look_up(self, txid: int, *, fences: bool) -> Steps[str]:
        answers: list[str] = []
        self._client.services.backend.journal.resolve(txid, answers.append, fences=fences)
        waited = 0.0
        with timed_as(REQUEST, self._client.meter.region_waits):
            while not answers:
                if waited > STATUS_SECONDS_MAX:
                    return "unknown"
                yield STATUS_WAIT_SECONDS
                waited += STATUS_WAIT_SECONDS
        return answers[0]

    @runs_in_node
    def control(self) -> JournalControlData:
        """Return the system identifier and the latest LSN, commit time and timeline of this node's journal."""
        self._client.block.settle()
        log = self._written_log()
        return JournalControlData(
            self._client.services.options.system_identifier,
            log.lsn,
            log.commit_ts + UNIX_EPOCH_MICROSECONDS,
            log.timelines.number,
        )

    @runs_in_node
    def oldest_position(self) -> int:
        """Return the position of the oldest event that this node's journal retains."""
        return self._current_log().first_position

    @runs_in_node
    def oldest_readable_time(self) -> int | None:
        """Return the time of the first commit or the storage view's horizon, whichever is later."""
        services = self._client.services
        if not services.view.frontier.position:
            return None
        return max(services.view.horizon, services.backend.history.commit_ts(1) or 0) + UNIX_EPOCH_MICROSECONDS

    def commit_ts(self, position: int) -> int | None:
        """Return `History.commit_ts` for a forked worker."""
        return self._client.services.backend.history.commit_ts(position)

    def changes(
        self, wanted: JournalRange, columns: frozenset[int], *, is_reversed: bool, is_ddl: bool = False
    ) -> Iterator[list[tuple[Any, ...]]]:
        """Return the rows of sys.journal or sys.schema_changes, in batches."""
        client = self._client
        transaction = client.block.current()
        if transaction.serializable:
            transaction.reads.ranges.append(ALL_TABLES)
        for time_us in wanted.times:
            is_bound = -UNIX_EPOCH_MICROSECONDS < time_us < FOREVER_US
            if is_bound and (doubt := objection(client.services.view, client.services.backend.history, time_us)):
                raise unknown_time(doubt, "a condition on the column position")
        first, last = self.journal_span(wanted, client.block.settle(transaction.snapshot))
        scan = SchemaChangeScan if is_ddl else JournalScan
        history = scan(client.view, self.journal_records, client.context, wanted, columns)
        return history.batches(first, last, is_reversed=is_reversed)

    def undo_statements(self, txid: int) -> Steps[list[str]]:
        """Return the statements that reverse a committed transaction (sys.undo_sql)."""
        client = self._client
        transaction = client.block.current()

        def span(first_us: int, last_us: int) -> tuple[int, int]:
            wanted = JournalRange((0, 2**64), (0, 2**64), (first_us, last_us), None, None)
            return self.journal_span(wanted, client.block.settle(transaction.snapshot))

        return undo_statements(client.view, self.journal_records, span, client.context, transaction, txid)

    def suspends_referential_actions(self) -> bool:
        """Check whether SET CONSTRAINTS ALL DEFERRED NO ACTION is in effect."""
        return NO_ACTION in self._client.block.constraints.modes

    def conflicts(self) -> Iterator[list[tuple[Any, ...]]]:
        """Return the rows of sys.conflicts, in batches."""
        client = self._client
        nodes = cluster_statistics.conflicts(client, self.reported_conflicts())
        return conflict_rows(nodes, client.context, client.services.committer.conflicts.winners, self.author_of)

    @runs_in_node
    def reported_conflicts(self) -> cluster_statistics.ReportedConflicts:
        """Return the recent conflicts of the other nodes in the session's database."""
        return cluster_statistics.reported_conflicts(self._client, self._reports)

    @waits_in_node
    def author_of(self, txid: int, after: int, through: int) -> Steps[Provenance | None]:
        """Return the provenance of a transaction committed between two commit timestamps, or None."""
        author = yield from author_of(self._written_log(), txid, (after, through))
        if through <= self._client.view.snapshot:  # Otherwise this node may get the transaction later.
            self._client.services.committer.conflicts.note_winner(txid, author or NO_PROVENANCE)
        return author

    @runs_in_node
    def journal_span(self, wanted: JournalRange, snapshot: int) -> tuple[int, int]:
        """Return the first and last journal position that can match `wanted` and is visible at `snapshot`."""
        times = wanted.times[0], min(wanted.times[1], snapshot)
        first, last = positions_between(self._written_log(), wanted.lsns, times)
        return max(first, wanted.positions[0]), min(last, wanted.positions[1])

    @runs_in_node
    def journal_records(self, position: int, place: RecordBoundary | None) -> list[LocatedRecord]:
        """Return a batch of event log records, from the file location `place` or, if None, from journal `position`.

        A forked worker asks the node to read them, because the log keeps changing in the node, and the worker's copy
        may have been mid-update at the fork.
        """
        return some_records(self._written_log(), position, place)

    def _written_log(self) -> ReadableLog:
        """Return the event log, first waiting for any large event, which a read would have to write out in one step."""
        log = self._client.slots.tail.log
        while log.large_behind:
            self._client.tasks.wait_for_wake(STATUS_WAIT_SECONDS)
        return log

    def _current_log(self) -> ReadableLog:
        """Return the event log without waiting for large events. If it is remote, ask the member for its bounds."""
        log = self._client.slots.tail.log
        if log.is_remote:
            log.find("position", log.position + 1)
        return log

    def ask_columns(self, request: Any) -> Steps[Any]:
        """Return the answer of the node's `ColumnStore` to a request."""
        answer = yield from self._ask_columns(request)
        if self._client.replies.worker_side is not None:
            self._client.meter.seconds += answer.cpu_seconds  # for EXPLAIN; the node has charged its own meter
        return answer

    @waits_in_node
    def _ask_columns(self, request: Any) -> Steps[Any]:
        return (yield from self._client.services.columns.serve(request, self._client.tasks))

    @waits_in_node
    def search_vectors(self, question: Any) -> Steps[Any]:
        """Return the answer of the node's `VectorStore` to a question."""
        return (yield from self._client.services.vectors.search(question, self._client.tasks))

    @waits_in_node
    def end_lsn(self) -> Steps[int]:
        """Return the LSN of the end of this node's journal."""
        return (yield from self._client.slots.end())

    def reader(self) -> Transaction:
        """Return the transaction from which system catalogs read stored rows."""
        block = self._client.block
        if block.is_reader_waiting:  # `block.reader` would advance the snapshot in the middle of the statement.
            return self._client.runner.state.transaction
        return block.transaction or block.reader()

    def emit_message(self, is_transactional: bool, prefix: str, content: bytes) -> Steps[int]:
        """Write a logical decoding message (pg_logical_emit_message), and return the journal's end LSN.

        Raises:
            SqlError: 42501 if the role may not write to the journal; 25006 for a transactional message under AS OF.
        """
        client = self._client
        if not client.context.principal.may_grow_journal:
            raise SqlError(
                "42501",
                "permission denied for function pg_logical_emit_message",
                detail="Messages are kept in the journal, so only roles that may write to this database may emit them.",
                hint="Grant the role INSERT, UPDATE or DELETE on a table, or the REPLICATION attribute.",
            )
        if is_transactional:
            if client.block.is_historical:
                raise SqlError(
                    "25006",
                    "cannot execute pg_logical_emit_message() in a transaction that reads a historical snapshot",
                )
            emit_message(
                client.block.current(), StoredMessage(prefix, content, client.login.database), row_limit_bytes()
            )
        elif (worker_side := client.replies.worker_side) is not None:
            worker_side.ask("wait", "emit_message", (False, prefix, content), {})
        else:
            yield from client.tasks.in_node(
                client.slots.wait_for_verdict(partial(self._commit_message, prefix, content))
            )
        return (yield from self.end_lsn())

    def _commit_message(self, prefix: str, content: bytes, done: Done) -> None:
        """Commit a message in a separate transaction."""
        client = self._client
        services = client.services
        transaction = Transaction(services.view.store, services.view.snapshot, services.backend.next_transaction_id)
        emit_message(
            transaction,
            StoredMessage(prefix, content, client.login.database, is_transactional=False),
            row_limit_bytes(),
        )
        services.committer.propose(
            transaction,
            *client.block.commit.metadata(),
            lambda verdict: done(verdict if verdict.committed else refusal(verdict)),
        )

    def notify(self, channel: str, payload: str) -> None:
        """Queue a notification, to be delivered when this transaction commits.

        Raises:
            SqlError: 22023 for an invalid channel name or an oversized payload; 25006 under AS OF.
        """
        if not channel:
            raise SqlError("22023", "channel name cannot be empty")
        if len(channel.encode()) >= CHANNEL_BYTES_MAX:
            raise SqlError("22023", "channel name too long")
        if len(payload.encode()) >= PAYLOAD_BYTES_MAX:
            raise SqlError("22023", "payload string too long")
        client = self._client
        if client.block.is_historical:
            raise SqlError("25006", "cannot execute NOTIFY in a transaction that reads a historical snapshot")
        queue_notification(
            client.block.current(),
            StoredNotification(channel, payload, client.connection.startup.process_id, client.login.database),
        )

    def channels(self) -> list[str]:
        """Return the channels that this session listens to."""
        return list(self._client.inbox.channels)

    def notifications_used(self) -> float:
        """Return the usage of the fullest notification queue on this node, from 0 to 1."""
        return self._client.services.notifications.used

    @runs_in_node
    def database_activity(self, database: int) -> DatabaseActivity:
        """Return the activity counters of the database with this OID (pg_stat_database)."""
        return node_statistics.database_activity(self._client, database)

    @runs_in_node
    def lock_moves(self) -> Mapping[int, int]:
        """Return the counts of sys.lock_moves by storage ID."""
        return node_statistics.lock_moves(self._client)

    @runs_in_node
    def locks(self, process_id: int = 0) -> list[LockRow]:
        """Return the rows of pg_locks: all granted and awaited locks."""
        return pg_locks.lock_rows(self._client, self._reports, process_id)

    def describe_own_wait(self, done: Callable[[LockRow, list[int]], None]) -> None:
        """Call `done`, now or later, with the lock that this session awaits, if any, and the process IDs ahead."""
        pg_locks.describe_own_wait(self._client, done)

    @runs_in_node
    def blocking(self, process_id: int) -> list[int]:
        """Return the process IDs of the sessions that block the given one (pg_blocking_pids)."""
        return pg_locks.blocking(self._client, self._reports, process_id)

    @waits_in_node
    def take_lock(self, key: AdvisoryKey, is_shared: bool, in_transaction: bool, waits: bool) -> Steps[bool]:
        """Acquire an advisory lock. Return False if `waits` is false and the lock is not available."""
        return (
            yield from self._client.locks.take(key, is_shared=is_shared, in_transaction=in_transaction, waits=waits)
        )

    @runs_in_node
    def release_advisory_lock(self, key: AdvisoryKey, is_shared: bool) -> bool:
        """Release one session-level acquisition of an advisory lock. Return False if there is none."""
        return self._client.locks.unlock(key, is_shared=is_shared)

    @runs_in_node
    def release_advisory_locks(self) -> None:
        """Release all session-level advisory locks."""
        self._client.locks.unlock_all()

    def settings(self) -> Iterator[SettingRow]:
        """Yield the pg_settings rows that the role may see, ordered by name."""
        settings, principal = self._client.settings, self._client.context.principal
        table = definitions()
        for lowered in sorted(table):
            if not may_examine(principal, lowered):
                continue
            definition = table[lowered]
            fact = postgresql_setting_row(lowered) or _CUSTOM_SETTING_ROW
            value = settings.get(lowered) or ""
            unit = definition.unit or fact["unit"]
            yield SettingRow(
                definition.name,
                without_unit(value, unit),
                unit,
                fact["category"],
                definition.effect,
                fact["context"] if definition.settable else "internal",
                fact["vartype"],
                "default" if value == definition.default else "session",
                fact["min_val"],
                fact["max_val"],
                fact["enumvals"],
                without_unit(definition.default, unit),
                without_unit(settings.reset_value(lowered), unit),
            )

    def extension_directory(self) -> Path | None:
        """Return the directory with the control files and scripts of extensions, or None if the node has none."""
        return self._client.services.options.extension_directory

    def password_use(self, role: str) -> PasswordUse:
        """Return what logins would do with a password that SQL sets for a role."""
        return self._client.services.options.password_use(role)

    def access_rules(self) -> Iterator[AccessRuleRow]:
        """Return the rows of pg_hba_file_rules from the current contents of the file."""
        services = self._client.services
        return rule_rows(services.options.facts["hba_file"], services.options.access_rules())

    def name_mappings(self) -> Iterator[NameMappingRow]:
        """Return the rows of pg_ident_file_mappings from the current contents of the file."""
        services = self._client.services
        return mapping_rows(services.options.facts["ident_file"], services.options.name_mappings())

    @runs_in_node
    def activity(self, process_id: int = 0) -> list[NodeActivity]:
        """Return the clients of each node of the cluster, or only of this one if it has the given process ID."""
        client, others = self._client, {}
        if not is_own_process(client.services, process_id):
            pg_locks.prefetch(self._reports)
            others = self._reports.replies(ACTIVITY, 0)
        return [node_activity(client.services, client), *others.values()]

    def own_login(self) -> SessionRow:
        """Describe this session. Raise 0A000 on a disposable node, where a policy would see another connection."""
        if self._client.services.options.is_disposable:
            raise unsupported("asking a disposable node how the client has connected")
        return self.own_session()

    def own_session(self) -> SessionRow:
        """Describe this session."""
        return session_row(self._client, is_asking=True)

    def nodes_in(self, database: int) -> set[int]:
        """Return the IDs of the nodes that have recently reported sessions in the database with this OID."""
        return self._client.services.presence.nodes_in(database)

    def jobs(self) -> Iterator[JobRow]:
        """Yield the jobs of all databases."""
        for job, commit_ts in self._client.services.index_builds.jobs():
            details = ": ".join(filter(None, (job.message, job.detail)))
            yield JobRow(
                job.job_id, job.status, details, job.command, job.role, job.process_id, job.database, job.table,
                job.index if job.kind == "INDEX_BUILD" else job.table, job.name, max(job.rows_total, job.rows_done),
                job.rows_done, job.started_us, commit_ts + UNIX_EPOCH_MICROSECONDS, job.kind,
            )  # fmt: skip

    @waits_in_node
    def wait_for_job(self, job_id: str) -> Steps[None]:
        """Wait for a job to end, as CREATE INDEX CONCURRENTLY does. Raise its error, if any."""
        jobs = self._client.services.index_builds.jobs
        yield from concurrent_index.wait_for(
            self._client, lambda: next((job for job, _ in jobs() if job.job_id == job_id), None)
        )

    def ranges(self) -> Overview:
        """Return the key ranges and the storage nodes. Raise 57P03 if no journal member answers."""
        with closing(self.fetch_ranges()) as steps:
            try:
                while True:
                    self._client.tasks.wait_for_wake(next(steps))
            except StopIteration as end:
                return cast("Overview", end.value)

    @waits_in_node
    def fetch_ranges(self) -> Steps[Overview]:
        """Implement `ranges` in the node's main process, yielding seconds to wait."""
        fetching = asyncio.ensure_future(self._client.services.backend.fetch_ranges())
        while not fetching.done():
            yield STATUS_WAIT_SECONDS
        overview = fetching.result()
        if overview is None:
            raise SqlError("57P03", "no journal member has answered the request for the ranges")
        return overview

    def webhooks(self) -> webhook_functions.Rows:
        """Return all webhooks that the session's transaction sees."""
        return webhook_functions.rows(self._client)

    def webhook_failures(self) -> webhook_functions.FailureRows:
        """Return the undelivered messages of all webhooks."""
        return webhook_functions.failure_rows(self._client)

    def change_webhooks(self, function: str, name: str, *arguments: str | int) -> Steps[str | int]:
        """Run the SQL function `sys.<function>` on the webhook `name` in the session's transaction; return its
        result.
        """
        lsn = yield from self.end_lsn()
        return webhook_functions.change(self._client, function, lsn, name, *arguments)

    @runs_in_node
    def signal(self, process_id: int, name: SignalName | None = None, role: int = 0) -> int | None:
        """Find a session or HTTP stream of the cluster, optionally signal it, and return its login role's OID."""
        return send_signal(self._client, self._reports, process_id, name, role)

    @runs_in_node
    def replication_slots(self) -> list[SlotRow]:
        """Return all replication slots.

        For a consumer connected to this node, the reported LSN can be up to a second ahead of the slot's stored row.
        """
        return list(self._slot_rows())

    def _slot_rows(self) -> Iterator[SlotRow]:
        counters = node_statistics.slot_counters(self._client)
        services = self._client.services
        slots, retention, now_us = services.slots, services.slot_retention, round(expiry_time() * 1e6)
        streaming = {
            client.sender.slot.name: client.sender for client in clients_of(services) if client.sender is not None
        }
        if retention is not None and slots.all():
            self._current_log()
        for slot in slots.all():
            confirmed = slot.confirmed_lsn
            if slot.name in streaming:
                confirmed = max(confirmed, streaming[slot.name].flushed_lsn)
            counted = counters[slot.name]
            is_kept = retention is not None and not slot.lost
            yield SlotRow(
                slot.name,
                slot.plugin,
                slot.is_temporary,
                slot.pid or None,
                None if slot.lost else confirmed,
                confirmed,
                "reserved" if retention is None else retention.status(slot, now_us),
                retention.safe_bytes(slot) if retention is not None and is_kept else None,
                counted.transaction_count,
                counted.byte_count,
                slot.database,
            )

    @property
    def slots(self) -> SlotFunctions:
        """Return the implementation of the replication slot SQL functions for this session."""
        return SlotFunctions(self._client)

    def prepared_statements(self) -> Iterator[PreparedStatementRow]:
        """Yield the named prepared statements of this session."""
        for statement in self._client.statements.by_name.values():
            if statement.name:
                planned, known = statement.planned, [oid for oid, _ in statement.described_columns or ()]
                yield PreparedStatementRow(
                    statement.name,
                    statement.sql,
                    statement.prepared_us,
                    list(statement.parameters),
                    [column.type for column in planned.columns] if planned is not None else known or None,
                    statement.from_sql,
                )

    def cursors(self) -> Iterator[CursorRow]:
        """Yield the open cursors and portals of this session."""
        for portal in self._client.portals.by_name.values():
            yield CursorRow(
                portal.name,
                portal.sql or (portal.prepared.sql if portal.prepared is not None else ""),
                portal.hold,
                1 in portal.formats,
                portal.scroll,
                portal.created_us,
            )

    def started_us(self) -> int:
        """Return the node's start time in microseconds since 2000-01-01 UTC."""
        return self._client.services.started_us + UNIX_EPOCH_MICROSECONDS

    def session_id(self) -> str:
        """Return the session's identifier. The process id includes the node id, and may be reused later."""
        return dsql_identifier(self._client.connection.startup.process_id, self._client.started_us)

    def system_user(self) -> str | None:
        """Return SYSTEM_USER. Raise 0A000 if the identity is an external name, which the session does not keep."""
        self.own_login()
        startup = self._client.connection.startup
        if startup.authentication in ("peer", "cert"):
            raise unsupported(f"SYSTEM_USER after {startup.authentication} authentication")
        if startup.authentication == "iam":
            return f"iam:{startup.principal}" if startup.principal else f"password:{startup.user}"
        return None if startup.authentication == "trust" else f"{startup.authentication}:{startup.user}"

    def current_query(self) -> str:
        """Return the SQL text that the client sent last."""
        return self._client.current_sql

    def row_count(self, table: Table) -> float:
        """Return the table's row count at the last ANALYZE, or -1 if it has never been analyzed."""
        counted = self._client.services.statistics.analyzed_rows(table)
        return -1.0 if counted is None else float(counted)

    @runs_in_node
    def statements(self) -> list[NodeStatements]:
        """Return the statement statistics of each node of the cluster."""
        return cluster_statistics.statements(self._client, self._reports)

    def usage(self) -> Iterator[UsageHour]:
        """Return the usage of all nodes, hour by hour."""
        return self._client.services.usage.hours()

    @runs_in_node
    def reset_statements(self, role: int, database: int, number: int) -> None:
        """Reset the pg_stat_statements entries that match a role, database and query ID; 0 matches all."""
        if all_nodes(self._client):
            self._require_task()
        cluster_statistics.reset_statements(self._client, self._reports, role, database, number)

    def table_activity(self, table: Table) -> TableActivity:
        """Return the table's row activity counters."""
        if self._client.services.region.main and not is_temporary(table.oid):
            return self.node_table_activity(table)
        return self._client.services.statistics.activity(table)

    @runs_in_node
    def node_table_activity(self, table: Table) -> TableActivity:
        """Implement `table_activity` in a secondary process."""
        return node_statistics.table_activity(self._client, table)

    def column_values(self, table: Table) -> Iterator[ColumnValues]:
        """Yield the planner's statistics for each analyzed column of the table (pg_stats)."""
        analysis = self._client.services.statistics.analysis(table)
        for number, column in sorted(analysis.columns.items()) if analysis is not None else ():
            if number > len(table.columns) or (now := table.columns[number - 1]).dropped or not column.describes(now):
                continue
            common, bounds = column.known_values(now)
            correlation = column.correlation if column.values_count else None
            yield ColumnValues(
                number,
                column.distinct,
                column.nulls,
                column.width,
                common,
                list(column.frequencies),
                bounds,
                correlation,
            )

    def measure_sizes(self, table: Table | None = None) -> Generator[None, None, Sizes]:
        """Start measuring the logical sizes of `table` and its indexes, or of all permanent tables and indexes."""
        if table is not None and table.storage >= keys.FIRST_TEMPORARY_STORAGE_ID:
            return known(self._client.services.temporary.sizes(table.storage))
        return self._client.view.sizes.measure_sizes()

    def estimate_bytes(self, table: Table) -> int:
        """Estimate the logical size of a table's rows, without any read."""
        return self._client.services.temporary.estimate_bytes(table.storage)

    def database_catalog(self, database: int) -> Catalog | None:
        """Return the newest catalog of the database with this OID, or None if it has been dropped."""
        return self._client.view.catalogs.of(database)

    def sequence_position(self, sequence: Sequence) -> tuple[int, bool]:
        """Return the sequence's (last_value, is_called) as known on this node."""
        if is_temporary(sequence.oid) or self._client.block.modes.is_rollback_only:
            if (worker_side := self._client.replies.worker_side) is not None:
                position: tuple[int, bool] = worker_side.ask("system", "sequence_position", sequence)
                return position
            return self._client.context.sequences.state(sequence).position[:2]
        transaction = self._client.block.transaction
        if transaction is None or sequence.oid not in transaction.catalog_changes:  # Sequences ignore snapshots.
            newest = self._client.block.newest_catalog.objects.get(sequence.oid)
            sequence = newest if isinstance(newest, Sequence) and not self._client.block.is_historical else sequence
        if (guard := self._client.block.guard) is not None:
            guard.get(state_key(sequence.oid, sequence.generation), self._client.view.snapshot)  # a reservation
        return self._client.services.sequences.position(sequence)[:2]

    def sequence_last_value(self, sequence: Sequence) -> int | None:
        """Return the last value that any session may have received, or None if the sequence is unused."""
        last, is_called = self.sequence_position(sequence)
        return last if is_called else None
