"""CREATE INDEX, which also indexes the partitions of a partitioned table."""

from __future__ import annotations

from typing import cast

import msgspec

from frontend.builtin.extensions import EXTENSION_METHODS, VECTOR_METHODS
from frontend.builtin.lookup import index_calls_routine
from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import INDEX_OPTIONS, checked_options
from frontend.sql.ddl.environment import DdlEnvironment, Steps, executes
from frontend.sql.ddl.table_parts import index_jobs, inherited, table_rewrite
from frontend.sql.ddl.table_parts.indexes import attach, check_features, check_method, index_record
from frontend.sql.parser import ast
from frontend.sql.planner.vector_search import is_installed
from storage.catalog.objects import IndexMethod, Table, is_temporary
from storage.catalog.partitions import subtree


@executes(ast.CreateIndex)
def create_index(environment: DdlEnvironment, node: ast.CreateIndex) -> Steps:
    """Execute CREATE [UNIQUE] INDEX."""
    if not node.asynchronous and environment.context.get_setting("disable_sync_create_index") == "on":
        raise SqlError("0A000", "unsupported mode. please use CREATE INDEX ASYNC.")  # Aurora DSQL's text
    found = names.require_relation(environment, node.relation)
    names.require_owner(environment, found)
    if not isinstance(found, Table):
        detail = names.unsupported_detail(found)
        raise SqlError("42809", f'cannot create index on relation "{found.name}"', detail=detail)
    names.require_no_pending(environment, found, "CREATE INDEX")
    if found.partition_key is not None and (node.concurrently or node.asynchronous):
        raise SqlError("0A000", f'cannot create index on partitioned table "{found.name}" concurrently')
    if node.tablespace not in (None, "pg_default"):
        raise SqlError("42704", f'tablespace "{node.tablespace}" does not exist')
    if (
        node.method in EXTENSION_METHODS
        and EXTENSION_METHODS[node.method][0] not in environment.draft.catalog.extensions
    ):
        raise SqlError("42704", f'access method "{node.method}" does not exist')
    check_method(node.method, unique=node.unique)
    method = cast(IndexMethod, node.method or "btree")
    check_features(method, node.elements, node.including)
    for each in [found] if node.only else subtree(environment.draft.catalog, found):
        environment.context.principal.require_schema(names.schema_of(environment, each), "C")
    if node.name is not None and not names.check_free_name(
        environment, found.schema, node.name, skips=node.if_not_exists
    ):
        return "CREATE INDEX"
    # A job starts after COMMIT, which a rollback-only session never reaches.
    is_large = environment.later is not None and found.partition_key is None  # The session waits for a job.
    is_job = (node.concurrently or node.asynchronous or is_large) and not (
        is_temporary(found.oid) or environment.context.is_rollback_only
    )
    index = index_record(
        environment,
        found,
        node.elements,
        name=node.name,
        label="idx",
        including=node.including,
        unique=node.unique,
        nulls_not_distinct=not node.nulls_distinct,
        predicate=node.where,
        options=checked_options(node.options, INDEX_OPTIONS[method]),
        method=method,
    )
    if method in VECTOR_METHODS and not is_installed():
        message = f'index "{index.name}" is not used until the extra "vectors" is installed, so searches read all rows'
        environment.context.notice("00000", message)
    # A job cannot run routines. The client of ASYNC still gets one, which only reports that the index is complete.
    builds_later = is_job and not index_calls_routine(environment.draft.catalog, index)
    if builds_later or (node.only and found.partitions):
        index = msgspec.structs.replace(index, valid=False)
    table = attach(environment, found, index)
    if builds_later or (is_job and node.asynchronous):
        command = "CREATE INDEX CONCURRENTLY" if node.concurrently else "CREATE INDEX"
        index_jobs.submit(environment, table, index, "CREATE INDEX ASYNC" if node.asynchronous else command)
    if not builds_later:
        yield from table_rewrite.build_index(environment, table, index)
    if not node.only:
        yield from inherited.to_partitions(environment, table.oid, index)
    return "CREATE INDEX"
