"""An in-process test node: a storage view, a journal that commits synchronously, and sessions that execute SQL text.

The session implements enough for DDL and catalog tests. Statements are parsed, bound, planned and executed as in the
real session, either in autocommit mode or between `begin` and `commit`. Proposals go through the real adjudicator.
"""

from __future__ import annotations

import itertools
import random
import tempfile
import weakref
from collections.abc import Callable, Generator, Iterable
from pathlib import Path
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.system_information import (
    AccessRuleRow,
    ColumnValues,
    CursorRow,
    DatabaseActivity,
    JobRow,
    LockRow,
    NameMappingRow,
    NodeActivity,
    NodeStatements,
    PasswordUse,
    PreparedStatementRow,
    SettingRow,
    SlotRow,
    TableActivity,
)
from frontend.session.commands.ddl import DDL_STATEMENTS, run_statement
from frontend.sql.binder import bind
from frontend.sql.compiler.plan import compile_plan
from frontend.sql.ddl.draft import CatalogDraft, IdentifierAllocator
from frontend.sql.ddl.environment import QueryRun
from frontend.sql.ddl.sequence_allocator import SequenceAllocator
from frontend.sql.executor.state import ExecutionState
from frontend.sql.functions import load
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse
from frontend.sql.planner.optimizer import plan as plan_statement
from frontend.sql.planner.statistics import Statistics
from frontend.sql.system_catalog import registry as system_registry
from frontend.transaction.commit_errors import refusal
from frontend.transaction.messages import put_sequence_marks
from frontend.transaction.proposals import build_proposal
from frontend.transaction.transaction import Transaction
from frontend.types.registry import text_encoder
from journal.adjudication.adjudicator import Adjudicator
from journal.event import NO_PROVENANCE, Event, Outcome, Proposal, Verdict, Write
from storage.catalog.catalog import Catalog
from storage.catalog.databases import Catalogs
from storage.catalog.objects import Sequence, Table
from storage.encoding.sequence_marks import MARKS_KEY, with_mark
from storage.local.temporary_tables import TemporaryStore
from storage.mvcc.logical_sizes import Sizes
from storage.view import StorageView
from tests.frontend.fake_context import FakeContext

load()


def _remove(view: StorageView, directory: tempfile.TemporaryDirectory[str]) -> None:
    view.close()
    directory.cleanup()


class Node:
    """The storage view, journal and identifier allocator of one process.

    Attributes:
        held: If not None, proposals are queued in this list until `release` is called.
    """

    def __init__(self, path: Path | None = None) -> None:
        if path is None:
            directory = tempfile.TemporaryDirectory()
            self.view = StorageView(Path(directory.name) / "view")
            # Close the view before removing its files; otherwise RocksDB tries to write them again a second later.
            weakref.finalize(self, _remove, self.view, directory)
        else:
            self.view = StorageView(path)
        self.adjudicator = Adjudicator()
        self.predict_conflict = self.adjudicator.predict_conflict
        self.identifiers = IdentifierAllocator(0)
        self._ids = itertools.count(1 << 20)
        self.sequences = SequenceAllocator(self)
        self.formats: dict[str, int] = {}
        self.held: list[tuple[Proposal, Callable[[Verdict], None]]] | None = None

    @property
    def journal(self) -> Node:
        return self

    @property
    def next_transaction_id(self) -> Callable[[], int]:
        return lambda: next(self._ids)

    def node_formats(self) -> dict[str, int]:
        return self.formats

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        if self.held is not None:
            self.held.append((proposal, callback))
            return
        callback(self.decide(proposal))

    def release(self) -> None:
        """Adjudicate all held proposals and stop holding new ones."""
        held, self.held = self.held or [], None
        for proposal, callback in held:
            callback(self.decide(proposal))

    def decide(self, proposal: Proposal, pause_us: int = 1000) -> Verdict:
        verdict = self.adjudicator.judge(proposal, self.view.frontier.commit_ts + pause_us)
        if verdict.outcome is Outcome.COMMITTED:
            position, timestamp = verdict.position, verdict.commit_ts
            self.view.apply(
                [
                    Event(
                        position, timestamp, proposal.txid, NO_PROVENANCE, proposal.catalog_changes, proposal.locks, 0,
                        False, [], False, proposal.writes,
                    )
                ]
            )  # fmt: skip
        return verdict


class TestSession:
    """A session that executes SQL text. It implements DdlEnvironment and SystemInformation."""

    __test__ = False

    def __init__(self, node: Node) -> None:
        self.node = node
        self.context = SessionContext(self)
        self.transaction_or_none: Transaction | None = None
        self.draft_or_none: CatalogDraft | None = None
        self.base: Catalog = node.view.catalogs.first
        self.in_block = False
        self.marks: list[Any] = []
        self.draw_from(node.sequences)

    def draw_from(self, allocator: SequenceAllocator) -> None:
        """Take the values of sequences from an allocator, which may stand for another node."""
        self.sequences = allocator.session(self)
        self.sequences.marks = self

    def last_slot_in_flight(self, range_id: bytes, *, may_wait: bool) -> int:
        return -1  # This node applies each commit immediately.

    def add_mark(self, mark: bytes) -> None:
        marks, _ = self.transaction.buffer.writes.get(MARKS_KEY, (b"", 0))
        put_sequence_marks(self.transaction, with_mark(marks, mark))

    # ── DdlEnvironment ─────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def transaction(self) -> Transaction:
        if self.transaction_or_none is None:
            view = self.node.view
            self.base = view.catalogs.first
            self.transaction_or_none = Transaction(view.store, view.snapshot, self.node.next_transaction_id)
        return self.transaction_or_none

    @property
    def draft(self) -> CatalogDraft:
        transaction = self.transaction
        if self.draft_or_none is None:
            self.draft_or_none = CatalogDraft(self.base, transaction, self.node.identifiers)
        return self.draft_or_none

    @property
    def catalog(self) -> Catalog:
        if self.draft_or_none is not None:
            return self.draft_or_none.catalog
        return self.base if self.transaction_or_none is not None else self.node.view.catalogs.first

    @property
    def catalogs(self) -> Catalogs:
        return self.node.view.history.catalogs_at(self.transaction.snapshot)

    @property
    def later(self) -> None:
        return None

    @property
    def has_several(self) -> bool:
        return self.in_block

    def has_deferred_checks(self, table: int) -> bool:
        return False

    locks_changes = True
    copier = report = None

    def lock_tables(self, relations: object, mode: int) -> None:
        """Take no locks, because this node has no lock table."""

    def room_bytes(self) -> float:
        return float("inf")

    def derive_index(self, first: Write) -> Generator[float, None, bool]:
        yield from ()
        return False  # as on a node that has no journal to send steps to

    def run_query(self, query: ast.Statement, *, stored: str = "") -> QueryRun:
        bound = bind(query, self.catalog, self.context.search_path, (), system_registry, self.context)
        compiled = compile_plan(
            plan_statement(bound, self.catalog, Statistics(self.node.view, TemporaryStore(self.node.view.store, 0)))
        )
        state = ExecutionState(self.transaction, (), self.context)
        return QueryRun(bound.columns, iter(compiled.run(state)))

    # ── running ────────────────────────────────────────────────────────────────────────────────────────────────────

    def execute(self, sql: str) -> list[list[str | None]]:
        """Execute all statements in `sql` and return the rows of the last one in text format.

        Raises:
            SqlError: A statement failed. The transaction has been rolled back.
        """
        rows: list[list[str | None]] = []
        for parsed in parse(sql):
            try:
                rows = self._one(parsed.statement)
                if not self.in_block:
                    self.commit()
            except SqlError:
                self.rollback()
                raise
        return rows

    def tag(self, sql: str) -> str:
        """Execute one DDL statement and return its command tag."""
        self.execute(sql)
        return self.last_tag

    def _one(self, statement: ast.Statement) -> list[list[str | None]]:
        if isinstance(statement, DDL_STATEMENTS):
            steps = run_statement(self, statement)  # type: ignore[arg-type]
            try:
                while True:
                    assert next(steps) == []
            except StopIteration as end:
                self.last_tag: str = end.value
            return []
        assert isinstance(statement, ast.Select | ast.Insert | ast.Update | ast.Delete), statement
        bound = bind(statement, self.catalog, self.context.search_path, (), system_registry, self.context)
        transaction = self.transaction
        transaction.depend(bound.relations)
        self.column_names = [column.name for column in bound.columns]
        compiled = compile_plan(
            plan_statement(bound, self.catalog, Statistics(self.node.view, TemporaryStore(self.node.view.store, 0)))
        )
        state = ExecutionState(transaction, (), self.context)
        rows = [row for batch in compiled.run(state) for row in batch]
        encoders = [text_encoder(column.type, self.context) for column in bound.columns]
        return [
            [None if value is None else encode(value).decode() for value, encode in zip(row, encoders, strict=True)]
            for row in rows
        ]

    def begin(self) -> None:
        self.in_block = True

    def commit(self) -> None:
        """Commit the transaction. Raise SqlError 40001 if the adjudicator reports a conflict."""
        transaction, self.transaction_or_none = self.transaction_or_none, None
        self.draft_or_none = None
        self.in_block = False
        if transaction is None or not transaction.must_propose:
            return
        verdict = self.node.decide(build_proposal(transaction, NO_PROVENANCE))
        if verdict.outcome in (Outcome.CONFLICT, Outcome.SCHEMA_CONFLICT):
            raise SqlError("40001", verdict.outcome.name)
        if verdict.outcome is not Outcome.COMMITTED:
            raise refusal(verdict)

    def rollback(self) -> None:
        self.transaction_or_none = None
        self.draft_or_none = None
        self.in_block = False

    def savepoint(self, name: str) -> None:
        self.marks.append((self.transaction.buffer.mark(), self.draft.mark()))

    def rollback_to(self, name: str) -> None:
        writes, draft = self.marks[-1]
        self.transaction.buffer.rollback_to(writes)
        self.draft.restore(draft)

    def wait_for_wake(self, seconds: float) -> None:
        """Adjudicate the held proposals. A statement calls this when it has to wait for sequence values."""
        assert self.node.held, "nothing would ever end this"
        self.node.release()

    def wake(self) -> None:
        """Do nothing: `wait_for_wake` never blocks in this session."""

    # ── SystemInformation ──────────────────────────────────────────────────────────────────────────────────────────

    def settings(self) -> Iterable[SettingRow]:
        return []

    def replication_slots(self) -> Iterable[SlotRow]:
        return []

    def extension_directory(self) -> None:
        return None

    def password_use(self, role: str) -> PasswordUse:
        """Return what logins would do with a password that SQL sets for a role."""
        return "accepted"

    def access_rules(self) -> Iterable[AccessRuleRow]:
        return []

    def name_mappings(self) -> Iterable[NameMappingRow]:
        return []

    def activity(self, process_id: int = 0) -> list[NodeActivity]:
        return []

    def prepared_statements(self) -> Iterable[PreparedStatementRow]:
        return []

    def cursors(self) -> Iterable[CursorRow]:
        return []

    def database_activity(self, database: int) -> DatabaseActivity:
        return DatabaseActivity()

    def lock_moves(self) -> dict[int, int]:
        return {}

    def locks(self, process_id: int = 0) -> Iterable[LockRow]:
        return []

    def describe_own_wait(self, done: object) -> None:
        return None

    def started_us(self) -> int:
        return 0

    def current_query(self) -> str:
        return ""

    def row_count(self, table: Table) -> float:
        found = Statistics(self.node.view, TemporaryStore(self.node.view.store, 0)).analyzed_rows(table)
        return -1.0 if found is None else float(found)

    def jobs(self) -> Iterable[JobRow]:
        return []

    def statements(self) -> list[NodeStatements]:
        return []

    def reset_statements(self, role: int, database: int, number: int) -> None:
        """Do nothing: this session keeps no statement statistics."""

    def table_activity(self, table: Table) -> TableActivity:
        return Statistics(self.node.view, TemporaryStore(self.node.view.store, 0)).activity(table)

    def column_values(self, table: Table) -> Iterable[ColumnValues]:
        return []

    def measure_sizes(self, table: Table | None = None) -> Generator[None, None, Sizes]:
        return self.node.view.sizes.measure_sizes()

    def estimate_bytes(self, table: Table) -> int:
        return self.node.view.sizes.estimate_bytes(table.storage)

    def reader(self) -> Transaction:
        view = self.node.view
        return self.transaction_or_none or Transaction(view.store, view.snapshot, lambda: 0, read_only=True)

    def sequence_position(self, sequence: Sequence) -> tuple[int, bool]:
        return self.node.sequences.position(sequence)[:2]

    def sequence_last_value(self, sequence: Sequence) -> int | None:
        last, is_called = self.sequence_position(sequence)
        return last if is_called else None


class SessionContext(FakeContext):
    """The evaluation context of a TestSession, backed by that session's catalog and sequences."""

    firing = ()

    def __init__(self, session: TestSession) -> None:
        super().__init__()
        self.session = session
        self.random = random.Random(1)
        self.details: list[str | None] = []
        del self.catalog

    def __getattr__(self, name: str) -> Any:
        if name == "catalog":
            return self.session.catalog
        if name == "system":
            return self.session
        raise AttributeError(name)

    def next_sequence_value(self, sequence_oid: int) -> int:
        return self.session.sequences.next_value(sequence_oid, self.session.catalog)

    def current_sequence_value(self, sequence_oid: int) -> int:
        return self.session.sequences.current_value(sequence_oid, self.session.catalog)

    def last_sequence_value(self) -> int:
        return self.session.sequences.last_value(self.session.catalog)

    def prepare_sequence_change(self, before: Any, after: Any, *, restarts: bool) -> None:
        if before.cache != after.cache:  # Only the tests of CACHE depend on the blocks of other nodes ending.
            self.session.sequences.prepare_change(before, after, restarts=restarts)

    def set_sequence_value(self, sequence_oid: int, value: int, is_called: bool) -> int:
        return self.session.sequences.set_value(sequence_oid, value, is_called, self.session.catalog)

    def notice(
        self,
        sqlstate: str,
        message: str,
        *,
        severity: str = "NOTICE",
        detail: str | None = None,
        hint: str | None = None,
    ) -> None:
        self.notices.append((sqlstate, message))
        self.details.append(detail)
