"""Dispatch of DDL statements to the modules in `frontend.sql.ddl`, and the session interface that they use.

    session ──execute_ddl()──▶ one module per statement family ──▶ CatalogDraft, Transaction

`execute_ddl` is a generator that yields periodically while it works and returns the command tag.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from frontend.access.privileges import has_lost_privileges
from frontend.errors import SqlError, unsupported
from frontend.evaluation.ddl_report import DdlReport
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.modules import import_all
from frontend.offload.tasks import TICK, Signal, is_sleep
from frontend.services.index_derivation import derive_index
from frontend.session.commands.transactions import require_outside_block
from frontend.session.state.as_of import commit_ts_of
from frontend.session.state.client import clients_of
from frontend.session.state.table_locks import checks_below, checks_of, take_locks
from frontend.settings.settings import split_identifiers
from frontend.sql.compiler.domains import is_checking_domain
from frontend.sql.compiler.foreign_keys import pending_checks
from frontend.sql.ddl import extension_members, extension_scripts, invariants, lock_levels, reports
from frontend.sql.ddl.administration import schemas
from frontend.sql.ddl.draft import CatalogDraft, share_of
from frontend.sql.ddl.environment import EXECUTORS, Batch, Copier, DdlEnvironment, QueryRun, Steps, executes
from frontend.sql.ddl.stored import definitions
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.dsql import checks
from frontend.sql.dsql.transaction import StrictTransaction
from frontend.sql.executor.state import ExecutionState
from frontend.sql.parser import ast
from frontend.sql.parser.ast.base import nodes
from frontend.sql.parser.commands.restore import RestoreTable
from journal.raft.free_space import COPIES
from storage.catalog.catalog import Catalog
from storage.catalog.objects import CatalogObject, Schema, Table
from storage.catalog.partitions import all_parents, ancestors, has_columns_of, parents_of, partitions_of
from storage.encoding.messages import ERASURE_KEY

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.services.plans.plan_cache import Arguments
    from frontend.session.state.client import Client
    from frontend.transaction.transaction import Transaction
    from journal.event import Write
    from storage.catalog.databases import Catalogs
    from storage.mvcc.index_jobs import Job


class SessionEnvironment:
    """The session's implementation of `DdlEnvironment`."""

    __slots__ = ("_arguments", "_client", "copier", "later", "locks_changes", "report", "submitted")

    def __init__(self, client: Client, arguments: Arguments, *, locks_changes: bool = True) -> None:
        self.locks_changes = locks_changes
        self._client = client
        self._arguments = arguments
        self.submitted: list[Job] = []
        self.later: list[ast.Reindex] | None = None
        self.copier: Copier | None = None
        self.report: DdlReport | None = None

    @property
    def transaction(self) -> Transaction:
        return self._client.block.current()

    @property
    def draft(self) -> CatalogDraft:
        return self._client.block.current_draft()

    @property
    def context(self) -> Context:
        return self._client.context

    @property
    def catalogs(self) -> Catalogs:
        """Return the catalogs of all databases at the transaction's snapshot."""
        return self._client.view.history.catalogs_at(self._client.block.current().snapshot)

    @property
    def has_several(self) -> bool:
        return self._client.block.has_several

    def commit_ts(self, position: int) -> int:
        """Return the commit timestamp (µs) of a journal position. Raise 22023 unless the transaction can see it."""
        found = (
            commit_ts_of(self._client.context, position)
            if 0 < position <= self._client.view.frontier.position
            else None
        )
        if found is None or found > self._client.block.settle(self.transaction.snapshot):
            raise SqlError("22023", f"position {position} is not in the journal")
        return found

    def require_retained(self, snapshot: int) -> None:
        """Raise 72000 if row versions of a snapshot (µs) have expired, or if their erasure has been requested."""
        view = self._client.view
        if snapshot < max(view.horizon, int.from_bytes(view.store.get(ERASURE_KEY, view.snapshot) or b"")):
            raise SqlError("72000", "snapshot too old", detail="The rows are older than retention_hours, or erased.")

    def catalog_at(self, snapshot: int) -> Catalog:
        """Return the database's catalog at an earlier snapshot (µs). Raise as `require_retained` does."""
        self.require_retained(snapshot)
        return self._client.view.history.catalogs_at(snapshot).of(self.draft.catalog.database_oid) or Catalog({}, 0)

    def has_deferred_checks(self, table: int) -> bool:
        """Check whether the table with this OID has constraint checks deferred until COMMIT."""
        return any(check.table.oid == table for check in pending_checks(self._client.block.constraints.pending))

    def lock_tables(self, relations: Iterable[CatalogObject], mode: int) -> None:
        """Lock relations until the transaction ends, or raise `LockConflict`."""
        block, services = self._client.block, self._client.services
        locks = take_locks(block, relations, mode, is_ddl=True)
        if not (self.transaction.takes_locks and (services.options.is_alone or services.region.fixed_coordinator)):
            locks += checks_below(block.snapshot_catalog, locks)
        checks_of(block).add_locks(self.transaction, locks)

    def room_bytes(self) -> float:
        """Return how much one transaction can write through a stateless gateway. Infinity at a node with tables."""
        backend, overflow = self._client.services.backend, self._client.services.options.overflow
        if backend.remote is None or overflow is None:
            return float("inf")
        # All of it passes through this disk and those of the members, and may arrive in one range.
        member_bytes = backend.member_room_bytes() // COPIES
        rooms = overflow.room_bytes(), member_bytes, backend.remote.disk_room.transaction_bytes_max
        return max(min(rooms), overflow.memory_bytes_max)  # A full disk has an error of its own.

    def types_in_other_sessions(self) -> list[int]:
        """Return the OIDs of the column types in the temporary tables of this node's other sessions."""
        others = [each.block.temporary for each in clients_of(self._client.services) if each is not self._client]
        tables = [table for objects in others if objects is not None for table in objects.tables]
        return [column.type for table in tables for column in table.columns if not column.dropped]

    def execution(self) -> ExecutionState:
        """Return a new execution state in the current transaction."""
        return self._client.runner.execution(())

    def derive_index(self, first: Write) -> Generator[float, None, bool]:
        """Try to have the storage views compute a new index's entries, and return whether they have."""
        services = self._client.services
        return derive_index(
            services.view,
            services.backend.begin_derivation,
            services.backend.member_room_bytes,
            self.transaction,
            first,
        )

    def run_query(self, query: ast.Statement, *, stored: str = "") -> QueryRun:
        """Plan and start a query, as for CREATE TABLE AS."""
        client = self._client
        assert isinstance(query, ast.Select)
        client.block.current()
        if stored:
            planned = client.services.planner.plan_stored(client.context, query, stored)
        else:
            planned = client.services.planner.plan_inner(client.context, query, self._arguments)
        planned.check_privileges()
        state = client.runner.start(planned, () if stored else self._arguments.values)
        batches: Iterator[Batch | float] = iter(planned.compiled.run(state))
        described = zip(planned.bound.plan.columns, planned.bound.columns, strict=True)
        return QueryRun(tuple([replace(column, collation=shown.collation) for column, shown in described]), batches)


@executes(ast.CreateSchema)
def _create_schema(environment: DdlEnvironment, node: ast.CreateSchema) -> Steps:
    return schemas.create_schema(environment, node, run_statement)


import_all("frontend.sql.ddl")

_RUN_QUERIES = (
    ast.CreateMaterializedView,
    ast.RefreshMaterializedView,
    ast.Truncate,
    ast.CreateExtension,
    ast.AlterExtension,
)
"""The statements whose functions, triggers or scripts may run DDL on other tables, as may those of CREATE TABLE AS."""

_ON_PRIVILEGES = (
    ast.Grant, ast.GrantRole, ast.IamGrant, ast.AlterDefaultPrivileges, ast.CreateRole, ast.AlterRole,
    ast.AlterRoleSetting, ast.DropRole, ast.DropOwned, ast.ReassignOwned, ast.SecurityLabel, RestoreTable,
)  # fmt: skip
"""The statements that need the current catalog, because their effect depends on records that they do not write."""

DDL_STATEMENTS: tuple[type[ast.Statement], ...] = tuple(EXECUTORS)
"""The statement types that `execute_ddl` accepts. The session handles all others itself."""


def _names_changed_object(statement: ast.Statement, context: Context, snapshot: Catalog) -> bool:
    """Check whether a name in the statement may mean something else in the current catalog, or a changed object."""
    newest, path = context.authority, split_identifiers(context.get_setting("search_path") or "") or ()
    words = _strings_in(statement)
    schemas_reached = {*words, *path, *context.search_path, context.current_user}

    # The statement is not bound, so any string in it counts as a name. Comparing the catalogs in both directions finds
    # the objects that were created as well as those that were dropped or changed.
    for catalog, other in ((snapshot, newest), (newest, snapshot)):
        for oid, item in catalog.objects.items():
            if (counterpart := other.objects.get(oid)) is item or counterpart == item:
                continue
            # A changed schema can change what any name in it, or after it in the search path, refers to.
            if isinstance(item, Schema) and item.name in schemas_reached:
                return True
            # A statement that names a table also reaches its partitions and children.
            for each in (item, *all_parents(catalog, item).values()) if isinstance(item, Table) else (item,):
                schema = catalog.objects.get(getattr(each, "schema", 0))
                if each.name in words and (not isinstance(schema, Schema) or schema.name in schemas_reached):
                    return True
    return False


def _strings_in(statement: ast.Statement) -> set[str]:
    """Return all strings in the syntax tree of a statement, including the parts of dotted names."""
    values = [getattr(node, name) for node in nodes(statement) for name in node.__struct_fields__]
    words = set()
    while values:
        if isinstance(value := values.pop(), str):
            words.add(value)
        elif isinstance(value, list | tuple):
            values += value
    return words


def run_statement(environment: DdlEnvironment, statement: ast.Statement) -> Steps:
    """Run one DDL statement. Raises SqlError as PostgreSQL does."""
    run = EXECUTORS[type(statement)]
    draft = environment.draft
    principal = environment.context.principal
    # DDL works on the records of the snapshot, and COMMIT detects conflicts only on those that it writes.
    is_outdated = not environment.transaction.is_read_committed and principal.catalog is not draft.catalog
    if is_outdated and (
        isinstance(statement, _ON_PRIVILEGES)
        or principal.catalog.database.default_acls != draft.catalog.database.default_acls
        or has_lost_privileges(principal, draft.catalog)
        or _names_changed_object(statement, environment.context, draft.catalog)
    ):
        detail = "Owners, privileges, roles or definitions have changed since the transaction's snapshot."
        raise SqlError("40001", "could not serialize access due to a concurrent schema change", detail=detail)
    is_superuser = principal.is_superuser and environment.context.role_oid == environment.context.session_role_oid
    draft.share = share_of(environment.context.session_role_oid, is_superuser=is_superuser)
    named = lock_levels.lock_named(environment, statement)
    before, start, held_count = draft.catalog, len(draft.touched), len(draft.held)
    try:
        if draft.extension:
            extension_scripts.check_statement(environment, statement)
        if environment.report is not None:
            reports.begin_statement(environment, statement)
        tag = yield from run(environment, statement)
        for oid in draft.touched[start:]:  # CASCADE may have dropped a column of a primary key.
            if isinstance(table := before.objects.get(oid), Table) and table.primary_key is not None:
                yield from table_rewrite.release_row_key(environment, table)
        touched = list(dict.fromkeys(draft.touched[start:]))
        invariants.check(draft, before, touched)
        definitions.add_references(environment, before, touched)
        _require_complete(draft, touched)
        _require_matching_partitions(before, draft.catalog, touched)
        if environment.locks_changes:
            changed = {*draft.touched[start:], *draft.held[held_count:]}
            lock_levels.lock_changed(environment, statement, before, changed, named)
        if draft.extension:
            extension_members.adopt(draft, before, touched, is_grant=isinstance(statement, ast.Grant))
        if environment.report is not None:
            reports.add_statement(environment, statement, before, touched)
    finally:
        del draft.touched[start:], draft.held[held_count:]
        draft.scanned.clear()
    return tag


def _require_complete(draft: CatalogDraft, touched: list[int]) -> None:
    """Raise XX000 if a changed table lists an object that does not exist. No node could work with such a catalog."""
    objects = draft.catalog.objects
    for table in map(objects.get, touched):
        if isinstance(table, Table):
            related = table.parent, *table.inherits, *table.children, *[each.table for each in table.partitions]
            for oid in (table.schema, *table.indexes, *related):
                if oid and oid not in objects:
                    raise SqlError("XX000", f'table "{table.name}" would refer to the missing object {oid}')


def _require_matching_partitions(before: Catalog, catalog: Catalog, touched: list[int]) -> None:
    """Raise 42P16 unless partitions and children still have their parents' columns. CASCADE may have reached some."""
    for oid in touched:
        old, table = before.objects.get(oid), catalog.objects.get(oid)
        if isinstance(old, Table) and isinstance(table, Table) and old.columns != table.columns:
            for other in (*ancestors(catalog, table), *partitions_of(catalog, table)):
                if not (has_columns_of(other, table) and has_columns_of(table, other)):
                    message = f'"{table.name}" and "{other.name}" of one partition tree must have the same columns'
                    raise SqlError("42P16", message, hint="Drop the generated column from the partitioned table first.")
            for parent in parents_of(catalog, table):
                if not has_columns_of(table, parent):
                    message = f'child table "{table.name}" must have all columns of "{parent.name}"'
                    raise SqlError("42P16", message, hint="Drop the generated column from the parent table first.")


def _run_strictly(environment: DdlEnvironment, statement: ast.Statement) -> Steps:
    """Run one DDL statement under DSQL's rules for transactions and schemas."""
    transaction, before = environment.transaction, environment.context.catalog
    assert isinstance(transaction, StrictTransaction)
    is_trial = environment.context.is_rollback_only  # its transaction stands for a migration of several transactions
    if is_trial:
        transaction.has_dml, transaction.row_count = False, 0
    transaction.begin_ddl()
    checks.apply_numeric_default(statement)
    tag = yield from run_statement(environment, statement)
    refusals = checks.schema_refusals(environment.context.catalog, transaction.catalog_changes, before)
    checks.enforce(environment.context, (refusal for _, refusal in refusals))
    transaction.end_ddl(environment.context.catalog, is_trial=is_trial)
    return tag


def require_alone(client: Client, statement: ast.Statement) -> str:
    """Raise 25001 for a statement that PostgreSQL does not allow in a transaction block. Return its name, or "".

    PostgreSQL runs these in several transactions. Applications should not come to rely on more than it allows.
    """
    match statement:
        case ast.Vacuum(analyze_only=False):
            name = "VACUUM"
        case ast.CreateDatabase():
            name = "CREATE DATABASE"
        case ast.DropDatabase():
            name = "DROP DATABASE"
        case ast.CreateIndex(concurrently=True):
            name = "CREATE INDEX CONCURRENTLY"
        case ast.Drop(concurrently=True):
            name = "DROP INDEX CONCURRENTLY"
        case ast.AlterTable(actions=[ast.AlterTableAction(kind="detach partition", value="concurrently")]):
            name = "ALTER TABLE ... DETACH CONCURRENTLY"
        case ast.Reindex(concurrently=True):
            name = "REINDEX CONCURRENTLY"
        case ast.Reindex(relation=None, kind=kind):
            name = f"REINDEX {kind.upper()}"
        case ast.Cluster(relation=None):
            name = "CLUSTER"
        case _:
            return ""
    require_outside_block(client, name)
    return name


def execute_ddl(
    client: Client, statement: ast.Statement, environment: SessionEnvironment, report: DdlReport | None
) -> Generator[Signal, None, str]:
    """Run a DDL statement in a session, fill the report for its event triggers, and return its command tag."""
    require_alone(client, statement)
    block, environment.report = client.block, report
    # The enclosing statement would go on with the catalog records that it has read before.
    if block.statement.refuses_ddl or is_checking_domain():
        raise unsupported("DDL in a function that a domain or another DDL statement calls")
    checks_of(block)
    has_query = isinstance(statement, ast.CreateTable) and statement.query is not None
    block.statement.refuses_ddl = not (has_query or isinstance(statement, _RUN_QUERIES))
    steps = (_run_strictly if client.services.options.profile.is_strict else run_statement)(environment, statement)
    try:
        while True:
            pause = next(steps)
            yield pause if is_sleep(pause) else TICK
    except StopIteration as end:
        tag: str = end.value
        return tag
    finally:
        block.statement.refuses_ddl = False
        steps.close()


SUSPENDABLE.add(execute_ddl)  # until COMMIT, it changes only the session's own catalog draft
