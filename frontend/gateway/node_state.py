"""What the sessions of one process share: the view, the way to the journal, plans, identifiers.

Gateway ── view ─────── reads at a snapshot
        ── propose ──▶  journal replica ──verdict──▶ session
        ── plans, parsed: caches keyed by text, catalog version and name resolution
        ── identifiers: transaction ids, row ids, OIDs, sequence blocks
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol

from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import Context
from frontend.evaluation.safepoints import PLANNING
from frontend.evaluation.strong_reads import LocalReads, StrongReads
from frontend.gateway.advisory_locks import AdvisoryLocks
from frontend.gateway.cluster_locks import JournalledLocks
from frontend.gateway.database_usage import Presence
from frontend.gateway.index_builds import IndexBuilds
from frontend.gateway.notifications import Notifications
from frontend.gateway.plan_cache import NO_ARGUMENTS, PLANS_MAX, Arguments, BoundedCache, LiftedPlan, PlannedStatement
from frontend.gateway.plan_variants import plan_statement
from frontend.gateway.statement_statistics import StatementStatistics
from frontend.offload.watchdog import Watchdog
from frontend.offload.worker_pool import Copies
from frontend.sql import functions
from frontend.sql.binder import bind
from frontend.sql.binder.types import Types
from frontend.sql.compiler.plan import refuse
from frontend.sql.ddl.draft import IdentifierAllocator
from frontend.sql.ddl.sequence_allocator import SequenceAllocator
from frontend.sql.parser import syntax
from frontend.sql.parser.bulk_values import LongValues, parse_template
from frontend.sql.parser.fingerprint import LIFTED_CHARACTERS_MAX, fingerprint
from frontend.sql.parser.statements import Parsed, parse
from frontend.sql.plan.logical import ApplyTypmod
from frontend.sql.plan.required_privileges import Snapshot, history_refusal, refusal
from frontend.sql.plan.walk import walk
from frontend.sql.planner.optimizer import plan
from frontend.sql.planner.statistics import Statistics
from frontend.sql.system_catalog import registry as system_registry
from frontend.stream.slots import Slots
from frontend.stream.tail import Tail
from frontend.transaction.conflict_log import Conflicts
from frontend.transaction.locks import Claims
from frontend.transaction.transaction import Transaction
from frontend.transaction.write_only_buffer import keep_few
from frontend.types import oids
from frontend.types.registry import is_known_type, type_by_oid
from frontend.wire.auth.hba import AccessRule, FaultyLine, NameMapping
from journal.event import Proposal, Provenance, Verdict
from journal.histogram import Histogram
from journal.log.timelines import Timelines
from journal.proposals.large_transaction import Chunk
from storage.catalog.objects import MaterializedView
from storage.local.temporary_tables import TemporaryStore
from storage.local.write_spill import Overflow
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from pathlib import Path

    from frontend.evaluation.system_information import SenderRow
    from frontend.stream.retention import SlotRetention
    from frontend.wire.session_contract import TransactionStatus
    from storage.catalog.objects import Catalog, Relation
    from storage.view import View

PARSED_TEXT_MAX = 2000
"""Longer texts are not remembered by the parse cache."""

LARGE_TRANSACTION_BYTES = 512 << 10
"""From here on a transaction travels as fragments."""

LARGE_TRANSACTION_WRITES = 10_000
"""The same for many small writes, such as a DELETE's: judging and applying them is not to be one step."""

OLD_US = 20_000_000
"""The same for one whose snapshot is so much older than the newest: its COMMIT looks again before it is ordered, and none is too old for that."""

FRAGMENT_BYTES = 512 << 10


Foresee = Callable[
    [
        int,
        int,
        Mapping[bytes, tuple[bytes, int]],
        Mapping[bytes, int],
        Sequence[tuple[bytes, bytes]],
        Mapping[int, int],
    ],
    Verdict | None,
]


class Journal(Protocol):
    """What the gateway needs of `journal.runtime.replica.Replica`."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Order the proposal; the callback comes after its event was applied by the subscribers."""

    def propose_large(self, proposal: Proposal, chunks: Iterator[Chunk], callback: Callable[[Verdict], None]) -> None:
        """The same for a transaction that does not fit one block."""

    @property
    def foresee(self) -> Foresee:
        """`journal.adjudication.adjudicator.Adjudicator.foresee` of this node. To be asked for each time: after catching up it is another one."""

    def resolve(self, txid: int, callback: Callable[[str], None]) -> None:
        """What became of a transaction: committed, aborted, in progress, unknown. The question decides it."""


class History(Protocol):
    """What reads in the past need to know of the journal."""

    def commit_ts(self, position: int) -> int | None:
        """The commit timestamp (µs since the Unix epoch) of the event at a position; None where the journal no longer retains it.

        Args:
            position: from 1 to the view's frontier.
        """

    def closed_us(self) -> int | None:
        """The time up to which no event can be added to the view any more; None where this node cannot tell."""


class PlanningContext(Context, Protocol):
    """What plans are made for."""

    def scope(self) -> int:
        """A number that is the same exactly for sessions that resolve names alike and may do the same."""

    @property
    def has_snapshot(self) -> bool:
        """Whether the schema that a plan is made for stays: then planning may stand still while others run."""

    @property
    def reads_past(self) -> bool:
        """Whether the transaction reads at a moment that the client chose, which takes further privileges."""


class OpenBlock(Protocol):
    """The transaction of a session."""

    @property
    def status(self) -> TransactionStatus:
        """Idle, in a block, in a failed one."""

    @property
    def transaction(self) -> Transaction | None:
        """Once its snapshot is fixed."""

    @property
    def oldest_snapshot(self) -> int:
        """The oldest that it, or a cursor in it, still reads at."""

    @property
    def exported(self) -> tuple[tuple[int, int], ...]:
        """(database OID, journal position) of each snapshot that it has exported."""


class OpenSession(Protocol):
    """What the node knows of a session."""

    @property
    def block(self) -> OpenBlock: ...


class HttpStream(Protocol):
    """What sessions know of an open `/v1/stream`."""

    def row(self) -> SenderRow:
        """Describe it for the statistics views."""

    def cancel(self) -> None:
        """End it with 57014."""

    def terminate(self, error: SqlError) -> None:
        """End it with this error."""


class DatabaseCounts:
    """What a node's sessions have done in a database. They count by themselves: one addition for each transaction, or temporary file."""

    __slots__ = ("committed", "rolled_back", "sessions", "temporary_bytes", "temporary_files")

    def __init__(self) -> None:
        self.committed = self.rolled_back = self.sessions = self.temporary_bytes = self.temporary_files = 0


class Gateway:
    """Shared state of a node's sessions.

    Args:
        view: the view that sessions read.
        journal: where COMMIT submits.
        history: for AS OF.
        next_transaction_id: unique ids, 63 bits.
        several_ids: as many of them at once as it is asked for; None: one by one.
        node_id: number of the node, part of row ids.
        transaction_bytes_max: post-images of one transaction (54000 above); with `overflow`, those of them that are in memory.
        overflow: takes the rest.
        temporary_bytes_max: memory of all temporary tables (53400 above).
        temporary_directory: where statements keep what is too much for memory; None: where the system has its own.
        reads: how strong reads make sure of recency.
        monotonic: seconds; the simulation's are virtual.
        copies: where long and heavy statements go on; None: nowhere but here.
        facts: parameters that the node's own settings decide, by lower-case name, as SHOW prints them.
        stream: what follows the journal at this node; None: nothing can.
        cluster: its name, from which its system identifier is made.
        is_alone: no other node has this journal, nor will have before this one is started again.

    Attributes:
        commits: how long sessions have waited for the journal at COMMIT.
        counts: by the databases' OIDs; see `counts_of`.
    """

    def __init__(
        self,
        view: View,
        journal: Journal,
        history: History,
        next_transaction_id: Callable[[], int],
        *,
        several_ids: Callable[[int], Iterable[int]] | None = None,
        node_id: int = 1,
        transaction_bytes_max: int = 256 << 20,
        overflow: Overflow | None = None,
        temporary_bytes_max: int = 512 << 20,
        temporary_directory: Path | None = None,
        reads: StrongReads | None = None,
        monotonic: Callable[[], float] = time.monotonic,
        copies: Copies | None = None,
        facts: Mapping[str, str] = MappingProxyType({}),
        stream: Tail | None = None,
        cluster: str = "",
        is_alone: bool = True,
    ) -> None:
        functions.load()
        self.reads: StrongReads = reads or LocalReads()
        self.view = view
        self.journal = journal
        self.history = history
        self.next_transaction_id = next_transaction_id
        self.several_ids = several_ids or (lambda count: [next_transaction_id() for _ in range(count)])
        self.node_id = node_id
        self.transaction_bytes_max = transaction_bytes_max
        self.overflow = overflow
        self.temporary_directory = temporary_directory
        self.temporary = TemporaryStore(view.store, temporary_bytes_max)
        self.sessions: set[OpenSession] = set()
        self.http_streams: dict[int, HttpStream] = {}  # by process id
        self.claims = Claims()
        self.conflicts = Conflicts()
        self.commits = Histogram()
        self.counts: dict[int, DatabaseCounts] = {}
        self.copies = copies or Copies()
        self.watchdog: Watchdog | None = None
        self.plans: BoundedCache[Any, LiftedPlan] = BoundedCache(PLANS_MAX)
        self.prepared_plans: BoundedCache[Any, PlannedStatement] = BoundedCache(PLANS_MAX)
        self.parsed: BoundedCache[str, list[Parsed]] = BoundedCache(PLANS_MAX)
        self.identifiers = IdentifierAllocator(node_id)
        self.statistics = Statistics(view, self.temporary)
        self.sequences = SequenceAllocator(self, monotonic)
        self._scopes: BoundedCache[Any, int] = BoundedCache(10_000)
        self._scope_numbers = count(1)
        self.draining = False
        self.stream = stream
        self.slots = Slots(self)
        self.notifications = Notifications(view)
        self.statement_statistics = StatementStatistics()
        self.locks = (
            AdvisoryLocks(node_id, next_transaction_id)
            if is_alone
            else JournalledLocks(node_id, next_transaction_id, view, journal, monotonic)
        )
        self.index_builds = IndexBuilds(self, monotonic)
        self.presence = Presence(node_id, next_transaction_id, view, journal, is_alone=is_alone)
        self.slot_retention: SlotRetention | None = None
        self.started_us = time.time_ns() // 1000
        # What the files say at this moment, for the catalogue.
        self.access_rules: Callable[[], list[AccessRule | FaultyLine]] = list
        self.name_mappings: Callable[[], list[NameMapping | FaultyLine]] = list
        self.system_identifier = int.from_bytes(hashlib.sha256(cluster.encode()).digest()[:8], "big") >> 1
        self.facts: dict[str, Callable[[], str]] = {name: partial(str, value) for name, value in facts.items()}

    @property
    def timelines(self) -> Timelines:
        """The restores that led to this database."""
        return self.stream.log.timelines if self.stream is not None else Timelines()

    def counts_of(self, database: int) -> DatabaseCounts:
        """Of one database, by its OID."""
        return self.counts.setdefault(database, DatabaseCounts())

    # ── parsing and planning ───────────────────────────────────────────────────────────────────────────────────────

    def parse(self, sql: str) -> list[Parsed]:
        """All statements of a text, remembered for short texts."""
        found = self.parsed.get(sql)
        if found is None:
            found = parse(sql)
            if len(sql) <= PARSED_TEXT_MAX:
                self.parsed.put(sql, found)
        return found

    def scope(
        self,
        catalog: Catalog,
        authority_version: int,
        role: int,
        search_path: tuple[str, ...],
        settings: Any,
        is_past: bool,
    ) -> int:
        """A number for everything beside the text that a plan depends on.

        Args:
            authority_version: of the catalog that decides what the role may do.
            role: OID of the current role.
            is_past: see `PlanningContext.reads_past`.
        """
        key = (
            self.statistics.version,
            catalog.database_oid,
            catalog.version,
            authority_version,
            role,
            is_past,
            search_path,
            settings.get("timezone"),
            settings.get("datestyle"),
            settings.get("intervalstyle"),
            settings.get("row_security"),
            settings.get("restrict_nonsystem_relation_kind"),
        )
        found = self._scopes.get(key)
        if found is None:
            found = next(self._scope_numbers)  # in one step: a session's planning may stand still between any two
            self._scopes.put(key, found)
        return found

    def is_planned(self, sql: str, parameter_types: Sequence[int], scope: int) -> bool:
        """Whether `parse` and `plan` of a prepared statement's text have nothing to do."""
        return len(sql) <= PARSED_TEXT_MAX and (sql, tuple(parameter_types), scope) in self.prepared_plans.entries

    def plan(
        self, context: PlanningContext, node: syntax.Statement, sql: str, parameter_types: Sequence[int]
    ) -> PlannedStatement:
        """The plan of a prepared statement's text, shared by sessions that resolve names alike."""
        key = (sql, tuple(parameter_types), context.scope())
        found = self.prepared_plans.get(key)
        if found is None:
            found = self._plan(context, node, parameter_types, lifted=False)
            if not found.bound.momentary and ENABLED.plan_cache:
                self.prepared_plans.put(key, found)
        return found

    def plan_text(
        self, context: PlanningContext, parsed: Parsed, whole: str | None
    ) -> tuple[PlannedStatement, Sequence[Any]]:
        """The plan of an unprepared statement and its literals as parameters.

        Args:
            whole: the whole text where the statement is alone in it, else None.
        """
        text = parsed.source if whole is None else whole
        if whole is not None and len(whole) > LIFTED_CHARACTERS_MAX:  # read once, planned as it is, and not kept
            return self._plan_literally(context, parsed.statement), ()
        if not ENABLED.literal_lifting:
            return self._plan_literally(context, parsed.statement), ()
        key, values = fingerprint(text)
        literals: Sequence[Any] = values or ()
        scope = context.scope()
        found = self.plans.get((key, scope))
        if found is not None and found.fixed:
            found = self.plans.get((key, scope, found.fixed_values(literals)))
        try:
            if found is None:
                found = self._plan_lifted(context, text, key, scope, literals)
            return found.planned, self.literal_values(context, found, text, literals)
        except SqlError as error:
            if error.position and whole is None:
                error.position += parsed.position - 1
            raise

    def literal_values(
        self, context: PlanningContext, lifted: LiftedPlan, text: str, literals: Sequence[Any]
    ) -> Sequence[Any]:
        """The literals of a text as its plan wants them. Input errors get the position of their literal."""
        try:
            return lifted.parameters(literals, context)
        except SqlError:
            self._plan_as_written(context, text)  # raises the same, at its position
            raise

    def _plan_as_written(self, context: PlanningContext, text: str) -> PlannedStatement:
        """The plan of an unprepared statement with its literals in place; 42P02 where it asks for parameters."""
        return self._plan_literally(context, parse(text)[0].statement)

    def _plan_literally(self, context: PlanningContext, statement: syntax.Statement) -> PlannedStatement:
        planned = self._plan(context, statement, (), lifted=False)
        _check_given(planned, statement, 0)
        return planned

    def _plan_lifted(
        self, context: PlanningContext, text: str, key: str, scope: int, literals: Sequence[Any]
    ) -> LiftedPlan:
        again = parse(text, lift=True)[0]
        if again.lifted is None:
            return LiftedPlan(self._plan_as_written(context, text), (), ())
        try:
            planned = self._plan(context, again.statement, (), lifted=True)
        except SqlError:
            # Where the tree must know a literal's value, and for errors at the right position: the text as it is.
            planned = self._plan_as_written(context, text)
            again.fixed = list(range(len(literals)))
        lifted = LiftedPlan(planned, again.lifted, again.fixed)
        if planned.bound.momentary or not ENABLED.plan_cache:
            return lifted
        if lifted.fixed:
            self.plans.put((key, scope, lifted.fixed_values(literals)), lifted)
        self.plans.put((key, scope), lifted)
        return lifted

    def _plan(
        self,
        context: PlanningContext,
        node: syntax.Statement,
        parameter_types: Sequence[int],
        *,
        lifted: bool,
        stored: bool = False,
    ) -> PlannedStatement:
        catalog = context.catalog
        bound = bind(
            node,
            catalog,
            context.search_path,
            parameter_types,
            system_registry,
            context,
            lifted=lifted,
            stored=stored,
        )
        for notice in bound.notices:
            context.notice("00000", notice)
        refused = refusal(context.principal, bound.rights, bound.functions)
        if refused is not None:
            return PlannedStatement(bound, refuse(plan(bound, catalog, self.statistics), refused), refused)
        snapshot = Snapshot(catalog, context.reads_past, self.view.last_known)
        error = history_refusal(context.principal, bound.rights, bound.functions, snapshot)
        if error is not None:
            refusing = refuse(plan(bound, catalog, self.statistics), error.message, "42501", error.hint)
            return PlannedStatement(bound, refusing, error.message)
        empty = next((one.relation.name for one in bound.rights if _is_unpopulated(one.relation)), None)
        if empty is not None:
            reason = f'materialized view "{empty}" has not been populated'
            hint = "Use the REFRESH MATERIALIZED VIEW command."
            return PlannedStatement(bound, refuse(plan(bound, catalog, self.statistics), reason, "55000", hint))
        return plan_statement(bound, catalog, self.statistics)

    def plan_node(
        self, context: PlanningContext, node: syntax.Statement, parameter_types: Sequence[int] = ()
    ) -> PlannedStatement:
        """A plan of its own for a statement inside another one."""
        return self._plan(context, node, parameter_types, lifted=False)

    def plan_inner(self, context: PlanningContext, node: syntax.Statement, arguments: Arguments) -> PlannedStatement:
        """The same for one that runs at once (DECLARE, EXPLAIN, CREATE TABLE AS, COPY); 42P02 where it asks for parameters that
        nobody gave."""
        planned = self.plan_node(context, node, arguments.types)
        _check_given(planned, node, len(arguments.values))
        return planned

    def plan_long_values(
        self, context: PlanningContext, values: LongValues, types: Sequence[int]
    ) -> PlannedStatement | None:
        """The plan of a text with a long list of rows, which runs over rows of parameters; None where it is to be planned as any other.

        Args:
            types: what the columns' values are; 0 is unspecified.
        """
        key = (values.template, values.values_at, tuple(types), context.scope())
        found = self.prepared_plans.get(key)
        if found is None:
            try:
                node = parse_template(values)
                if node is None:
                    return None
                found = self._plan(context, node, types, lifted=False)
            except SqlError:
                return None  # the text as it is has the same error, at its position
            if oids.INTERVAL in found.parameters and any(
                isinstance(item, ApplyTypmod) and item.type == oids.INTERVAL for item in walk(found.bound.plan)
            ):
                return None  # '5' is five days as an interval day, and a parameter is read without that
            if not found.bound.momentary:
                self.prepared_plans.put(key, found)
        return found

    def plan_stored(self, context: PlanningContext, node: syntax.Statement) -> PlannedStatement:
        """The plan of a query that the catalog keeps, whose names have their schemas."""
        return self._plan(context, node, (), lifted=False, stored=True)

    def resolve_relation(self, context: PlanningContext, name: syntax.RelationName) -> Relation:
        """The user relation that a command's name means along the search path; 42P01, without a position as PostgreSQL has
        it for commands, where there is none."""
        catalog = context.catalog
        for schema in (name.schema,) if name.schema is not None else context.search_path:
            if system_registry.find(schema, name.name) is not None:
                raise unsupported(f'this command on the system catalog "{name.name}"')
            record = catalog.schema(schema)
            relation = catalog.relation(record.oid, name.name) if record is not None else None
            if relation is not None:
                return relation
        shown = f"{name.schema}.{name.name}" if name.schema else name.name
        raise SqlError("42P01", f'relation "{shown}" does not exist')

    def resolve_type(self, context: PlanningContext, name: syntax.TypeName) -> tuple[int, int]:
        """(OID, typmod) of a type as written; 42704 where it does not exist."""
        return Types(context.catalog).resolve(name, context.search_path)

    def is_type(self, context: PlanningContext, oid: int) -> bool:
        """Whether there is a type of this OID: built in, made by users, or the row type of a relation."""
        if is_known_type(oid) or context.catalog.user_type(oid) is not None:
            return True
        return Types(context.catalog).row_relation(oid) is not None

    def plan_cast(self, context: PlanningContext, expression: syntax.Expression, type_oid: int) -> PlannedStatement:
        """The plan of an expression without columns, cast to a type: an argument of EXECUTE."""
        is_builtin = is_known_type(type_oid)
        names = (
            ["pg_catalog", type_by_oid(type_oid).name]
            if is_builtin
            else Types(context.catalog).qualified_name(type_oid)
        )
        cast = syntax.Cast(operand=expression, type=syntax.TypeName(names=names))
        return self.plan_inner(context, syntax.Select(targets=[syntax.Target(expression=cast)]), NO_ARGUMENTS)

    def oldest_snapshot(self) -> int:
        """The oldest snapshot that a session still reads at; garbage collection stays behind it.

        Whatever runs in slices has its transaction in its session's block from its first slice to its last, a single
        statement as well as a block; what runs inline is over before anybody can ask.
        """
        oldest = self.index_builds.oldest_snapshot or self.view.snapshot
        for session in self.sessions:
            oldest = min(oldest, session.block.oldest_snapshot)
        return oldest

    def oldest_changing_snapshot(self) -> int:
        """The oldest snapshot of a transaction that may still change something: COMMIT has to know what others have changed since."""
        oldest = self.view.snapshot
        for session in self.sessions:
            transaction = session.block.transaction
            if transaction is not None and not transaction.read_only:
                oldest = min(oldest, transaction.snapshot)
        return oldest

    # ── committing ─────────────────────────────────────────────────────────────────────────────────────────────────

    def propose(
        self, transaction: Transaction, provenance: Provenance, metadata: bytes, callback: Callable[[Verdict], None]
    ) -> None:
        """Submit a transaction; the callback gets the verdict when this node's view has applied the event."""
        transaction.proposed = True
        keep_few(transaction)
        if (
            transaction.unread is None
            and transaction.bytes <= LARGE_TRANSACTION_BYTES
            and len(transaction.writes) <= LARGE_TRANSACTION_WRITES
            and self.view.snapshot - transaction.snapshot < OLD_US
        ):
            self.journal.propose(transaction.proposal(provenance, metadata), callback)
        else:
            chunks = transaction.chunks(FRAGMENT_BYTES, LARGE_TRANSACTION_WRITES, metadata)
            self.journal.propose_large(transaction.header(provenance), chunks, callback)


def _is_unpopulated(relation: object) -> bool:
    return isinstance(relation, MaterializedView) and not relation.populated


def _check_given(planned: PlannedStatement, statement: syntax.Statement, given: int) -> None:
    """42P02 for the first parameter that has no value."""
    if len(planned.parameters) > given:
        parameters = (node for node in syntax.nodes(statement) if isinstance(node, syntax.Parameter))
        first = next(node for node in parameters if node.number > given)
        raise SqlError("42P02", f"there is no parameter ${first.number}", position=first.position or None)


PLANNING.add(Gateway.parse, Gateway.plan, Gateway.plan_text, Gateway.plan_node, Gateway.plan_long_values)
