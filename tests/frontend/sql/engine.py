"""A SQL engine for tests, without wire protocol, session or journal.

SQL text goes through the parser, binder, planner and compiler and runs on a real storage view. COMMIT applies the
transaction's writes to the storage view as an event. The catalog is imported from PostgreSQL (`oracle_catalog`), so
that planner and executor tests do not depend on Boreal's DDL. Result values are returned in text format.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Any

from frontend.services.plans import plan_variants
from frontend.services.plans.plan_cache import LiftedPlan
from frontend.sql import functions
from frontend.sql.binder import bind
from frontend.sql.compiler.foreign_keys import check_deferred
from frontend.sql.compiler.plan import CompiledPlan, compile_plan
from frontend.sql.executor.state import WORK_BYTES_MAX, ExecutionState
from frontend.sql.parser.fingerprint import fingerprint
from frontend.sql.parser.statements import parse
from frontend.sql.planner.optimizer import plan as plan_statement
from frontend.sql.planner.statistics import Statistics
from frontend.sql.system_catalog import registry
from frontend.transaction.transaction import Transaction
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import type_by_oid
from journal.event import NO_PROVENANCE, Event
from storage.catalog.catalog import Catalog
from storage.catalog.dependencies import RecordingCatalog
from storage.local.temporary_tables import TemporaryStore
from storage.view import StorageView
from tests.frontend.fake_context import FakeContext

functions.load()


class Context(FakeContext):
    """An evaluation context whose sequences are in-memory counters."""

    def __init__(self) -> None:
        super().__init__()
        self.sequences: dict[int, int] = {}

    def next_sequence_value(self, sequence_oid: int) -> int:
        self.sequences[sequence_oid] = self.sequences.get(sequence_oid, 0) + 1
        return self.sequences[sequence_oid]


class Result:
    """The result of a statement: its rows in text format, the row count for the command tag, and the executed plan."""

    def __init__(self, rows: list[tuple[str | None, ...]], processed: int, plan: CompiledPlan) -> None:
        self.rows = rows
        self.processed = processed
        self.plan = plan


class Engine:
    """A single session on its own storage view."""

    def __init__(self, directory: Path, catalog: Catalog) -> None:
        self.view = StorageView(directory)
        self.catalog = catalog
        self.context = Context()
        self.context.catalog = catalog
        self.statistics = Statistics(self.view, TemporaryStore(self.view.store, 0))
        self._row_ids = count(1)
        self.transaction: Transaction | None = None
        self.deferred: list[Any] = []
        self.yields_max = 0
        self.work_bytes_max = WORK_BYTES_MAX

    def begin(self) -> Transaction:
        self.transaction = Transaction(self.view.store, self.view.snapshot, lambda: next(self._row_ids))
        self.deferred = []
        return self.transaction

    def commit(self) -> None:
        transaction, self.transaction = self.transaction, None
        assert transaction is not None
        if self.deferred:
            for _ in check_deferred(transaction, self.context, self.deferred):
                pass
        if not transaction.writes:
            return
        frontier = self.view.frontier
        writes = [(key, value, kind) for key, (value, kind) in transaction.writes.items()]
        self.view.apply(
            [
                Event(
                    position=frontier.position + 1,
                    commit_ts=frontier.commit_ts + 10,
                    txid=transaction.txid,
                    provenance=NO_PROVENANCE,
                    catalog_changes=[],
                    locks=[],
                    part=0,
                    more=False,
                    relations=[],
                    bulk=False,
                    writes=writes,
                    previous_hash=b"",
                    hash=b"",
                )
            ]
        )

    def rollback(self) -> None:
        self.transaction = None

    def compile_lifted(self, sql: str) -> tuple[CompiledPlan, Sequence[Any]]:
        """Compile `sql` with its literals lifted to parameters, as the simple query protocol does.

        Returns:
            The compiled plan and the parameter values.
        """
        parsed = parse(sql, lift=True)[0]
        with RecordingCatalog(self.catalog) as catalog:
            bound = bind(
                parsed.statement, catalog, ("public",), (), registry, self.context, lifted=parsed.lifted is not None
            )
            planned = plan_variants.plan_statement(bound, catalog, self.statistics)
        lifted = LiftedPlan(planned, parsed.lifted or (), parsed.fixed)
        _, literals = fingerprint(parsed.source)
        return planned.compiled, lifted.parameters(literals or (), self.context)

    def compile(self, sql: str, parameter_types: Sequence[int] = (), instrument: bool = False) -> CompiledPlan:
        statement = parse(sql)[0].statement
        bound = bind(statement, self.catalog, ("public",), parameter_types, registry, self.context)
        return compile_plan(plan_statement(bound, self.catalog, self.statistics), instrument=instrument)

    def state(self, parameters: Sequence[Any] = ()) -> ExecutionState:
        assert self.transaction is not None
        return ExecutionState(
            self.transaction, parameters, self.context, work_bytes_max=self.work_bytes_max, deferred=self.deferred
        )

    def run(
        self, sql: str, parameters: Sequence[Any] = (), parameter_types: Sequence[int] = (), lifted: bool = False
    ) -> Result:
        """Execute one statement in the open transaction, or in autocommit mode if none is open."""
        own = self.transaction is None
        if own:
            self.begin()
        try:
            if lifted:
                plan, parameters = self.compile_lifted(sql)
            else:
                plan = self.compile(sql, parameter_types)
            state = self.state(parameters)
            rows: list[Any] = []
            for batch in (plan.run_inline(state),) if plan.inline else plan.run(state):
                if isinstance(batch, list):
                    rows.extend(batch)
            outputs = [
                type_by_oid(column.type if column.type in pg_type_rows() else oids.RECORD).output
                for column in plan.columns
            ]
            texts = [
                tuple(
                    [
                        None if value is None else output(value, self.context)
                        for output, value in zip(outputs, row, strict=True)
                    ]
                )
                for row in rows
            ]
            if own:
                self.commit()
            return Result(texts, state.processed, plan)
        finally:
            if own:
                self.transaction = None
