"""Dispatch of DDL statements to the modules in `frontend.sql.ddl`, and the session interface that they use.

    session ──execute_ddl()──▶ one module per statement family ──▶ CatalogDraft, Transaction

`execute_ddl` is a generator that yields periodically while it works and returns the command tag.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any

from frontend.errors import unsupported
from frontend.evaluation.safepoints import SUSPENDABLE
from frontend.offload.tasks import TICK, Signal
from frontend.session.commands.transactions import require_alone
from frontend.sql.ddl import (
    alter,
    comments,
    composites,
    databases,
    default_privileges,
    domains,
    drops,
    extensions,
    indexes,
    materialized_views,
    owned,
    policies,
    privileges,
    publications,
    ranges,
    reindex_cluster,
    renames,
    role_grants,
    roles,
    schemas,
    sequences,
    tables,
    truncate,
    user_types,
    vacuum_analyze,
    views,
)
from frontend.sql.ddl.draft import CatalogDraft
from frontend.sql.ddl.environment import Batch, DdlEnvironment, QueryRun, Steps
from frontend.sql.executor.state import Sleep
from frontend.sql.parser import syntax, syntax_commands, syntax_types, syntax_upkeep

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.gateway.plan_cache import Arguments
    from frontend.session.state.client import Client
    from frontend.transaction.transaction import Transaction
    from storage.catalog.databases import Catalogs
    from storage.mvcc.index_jobs import Job


class SessionEnvironment:
    """The session's implementation of `DdlEnvironment`."""

    __slots__ = ("_arguments", "_client", "submitted")

    def __init__(self, client: Client, arguments: Arguments) -> None:
        self._client = client
        self._arguments = arguments
        self.submitted: list[Job] = []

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
        return self._client.view.catalogs_at(self._client.block.current().snapshot)

    @property
    def has_several(self) -> bool:
        return self._client.block.has_several

    def waits_for_commit(self, table: int) -> bool:
        """Check whether the table with this OID has constraint checks deferred until COMMIT."""
        return any(check.table.oid == table for check in self._client.block.deferred)

    def run_query(self, query: syntax.Statement, *, stored: bool = False) -> QueryRun:
        """Plan and start a query, as for CREATE TABLE AS."""
        client = self._client
        if not isinstance(query, syntax.Select):
            raise unsupported("CREATE TABLE AS EXECUTE")
        client.block.current()
        if stored:
            planned = client.gateway.plan_stored(client.context, query)
        else:
            planned = client.gateway.plan_inner(client.context, query, self._arguments)
        planned.check_privileges()
        state = client.runner.start(planned, () if stored else self._arguments.values)
        batches: Iterator[Batch] = iter(planned.compiled.run(state))
        return QueryRun(planned.bound.plan.columns, batches)


def _create_schema(environment: DdlEnvironment, node: syntax_commands.CreateSchema) -> Steps:
    return schemas.create_schema(environment, node, run_statement)


def _rename(environment: DdlEnvironment, node: syntax_commands.Rename) -> Steps:
    run = databases.rename_database if node.kind == "database" else renames.rename
    return run(environment, node)


_HANDLERS: dict[type[syntax.Statement], Callable[[DdlEnvironment, Any], Steps]] = {
    syntax_commands.CreateTable: tables.create_table,
    syntax_commands.CreateIndex: indexes.create_index,
    syntax_commands.CreateView: views.create_view,
    syntax_commands.CreateMaterializedView: materialized_views.create_materialized_view,
    syntax_commands.RefreshMaterializedView: materialized_views.refresh_materialized_view,
    syntax_commands.CreateSchema: _create_schema,
    syntax_commands.CreateSequence: sequences.create_sequence,
    syntax_commands.AlterSequence: sequences.alter_sequence,
    syntax_commands.AlterTable: alter.alter_relation,
    syntax_commands.Rename: _rename,
    syntax_commands.SetSchema: renames.set_schema,
    syntax_commands.SetOwner: renames.set_owner,
    syntax_commands.Drop: drops.drop,
    syntax_commands.Comment: comments.comment,
    syntax_commands.CreatePolicy: policies.create_policy,
    syntax_commands.AlterPolicy: policies.alter_policy,
    syntax_types.CreateEnum: user_types.create_enum,
    syntax_types.AlterEnum: user_types.alter_enum,
    syntax_types.CreateComposite: composites.create_composite,
    syntax_types.AlterComposite: composites.alter_composite,
    syntax_types.CreateRange: ranges.create_range,
    syntax_types.CreateDomain: domains.create_domain,
    syntax_types.AlterDomain: domains.alter_domain,
    syntax_commands.CreatePublication: publications.create_publication,
    syntax_commands.AlterPublication: publications.alter_publication,
    syntax_upkeep.CreateExtension: extensions.create_extension,
    syntax_upkeep.AlterExtension: extensions.alter_extension,
    syntax_commands.CreateRole: roles.create_role,
    syntax_commands.AlterRole: roles.alter_role,
    syntax_commands.AlterRoleSetting: roles.alter_role_setting,
    syntax_commands.DropRole: roles.drop_role,
    syntax_commands.ReassignOwned: owned.reassign_owned,
    syntax_commands.DropOwned: owned.drop_owned,
    syntax_upkeep.CreateDatabase: databases.create_database,
    syntax_upkeep.AlterDatabase: databases.alter_database,
    syntax_upkeep.DropDatabase: databases.drop_database,
    syntax_commands.GrantRole: role_grants.grant_role,
    syntax_commands.Grant: privileges.grant,
    syntax_commands.AlterDefaultPrivileges: default_privileges.alter_default_privileges,
    syntax_commands.Vacuum: vacuum_analyze.vacuum,
    syntax_upkeep.Reindex: reindex_cluster.reindex,
    syntax_upkeep.Cluster: reindex_cluster.cluster,
    syntax.Truncate: truncate.truncate,
}

DDL_STATEMENTS: tuple[type[syntax.Statement], ...] = tuple(_HANDLERS)
"""The statement types that `execute_ddl` accepts. The session handles all others itself."""


def run_statement(environment: DdlEnvironment, statement: syntax.Statement) -> Steps:
    """Run one DDL statement. Raises SqlError as PostgreSQL does."""
    return (yield from _HANDLERS[type(statement)](environment, statement))


def _require_alone(client: Client, statement: syntax.Statement) -> None:
    """Raise 25001 for a statement that PostgreSQL does not allow in a transaction block.

    PostgreSQL runs these in several transactions. Applications should not come to rely on more than it allows.
    """
    match statement:
        case syntax_commands.Vacuum(analyze_only=False):
            name = "VACUUM"
        case syntax_upkeep.CreateDatabase():
            name = "CREATE DATABASE"
        case syntax_upkeep.DropDatabase():
            name = "DROP DATABASE"
        case syntax_commands.CreateIndex(concurrently=True):
            name = "CREATE INDEX CONCURRENTLY"
        case syntax_commands.Drop(concurrently=True):
            name = "DROP INDEX CONCURRENTLY"
        case syntax_upkeep.Reindex(concurrently=True):
            name = "REINDEX CONCURRENTLY"
        case syntax_upkeep.Reindex(relation=None, kind=kind):
            name = f"REINDEX {kind.upper()}"
        case syntax_upkeep.Cluster(relation=None):
            name = "CLUSTER"
        case _:
            return
    require_alone(client, name)


def execute_ddl(
    client: Client, statement: syntax.Statement, environment: SessionEnvironment
) -> Generator[Signal, None, str]:
    """Run a DDL statement in a session and return its command tag."""
    _require_alone(client, statement)
    steps = run_statement(environment, statement)
    try:
        while True:
            pause = next(steps)
            yield pause if isinstance(pause, Sleep) else TICK
    except StopIteration as end:
        tag: str = end.value
        return tag


SUSPENDABLE.add(execute_ddl)  # until COMMIT, it changes only the session's own catalog draft
