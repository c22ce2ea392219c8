"""CREATE and REFRESH MATERIALIZED VIEW. A materialized view is a table that holds the result of a stored query.

REFRESH runs the query as the view's owner and fills new storage, like a table rewrite. Concurrent readers see the old
rows, so CONCURRENTLY makes no difference. Its preconditions are still checked as in PostgreSQL, so that applications do
not come to rely on weaker ones.

Journal events contain the rows, as for any table, because another node or a replay could not reproduce the query's
result. CDC consumers do not receive these rows.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.definitions import parse_query, stored_tree
from frontend.sql.compiler.row_writer import value_text
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import TABLE_OPTIONS, checked_options
from frontend.sql.ddl.environment import Batch, DdlEnvironment, Steps, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.table_rewrite import RowSink, as_owner, while_rewriting
from frontend.sql.ddl.tables.tables import query_columns
from frontend.sql.parser import ast
from frontend.sql.system_catalog.object_ddl import qualified_name
from storage.catalog.objects import MaterializedView, Table, is_temporary


@executes(ast.CreateMaterializedView)
def create_materialized_view(environment: DdlEnvironment, node: ast.CreateMaterializedView) -> Steps:
    """Execute CREATE MATERIALIZED VIEW. If the view is populated, the command tag is "SELECT <row count>"."""
    query = expressions.bind_view(environment, node.query)
    if any(map(is_temporary, query.relations)):
        raise SqlError("0A000", "materialized views must not use temporary tables or views")
    schema = names.creation_schema(environment, node.relation)
    draft = environment.draft
    if not names.check_free_name(environment, schema.oid, node.relation.name, skips=node.if_not_exists):
        return "CREATE MATERIALIZED VIEW"
    columns = query_columns(environment, node.columns, query.columns)
    owner = names.current_role_oid(environment)
    oid = draft.new_oid(schema.oid)
    view = MaterializedView(
        oid=oid,
        name=node.relation.name,
        schema=schema.oid,
        owner=owner,
        acl=initial_acl(draft.catalog, "r", owner, schema.oid),
        storage=draft.new_storage_id(oid),
        columns=columns,
        type=draft.new_oid(schema.oid),
        array_type=draft.new_oid(schema.oid),
        options=checked_options(node.options, TABLE_OPTIONS),
        query=query.text,
        depends_on=query.relations,
        column_uses=query.column_uses,
        grouped_keys=query.grouped_keys,
        populated=node.with_data,
    )
    draft.put(view)
    draft.rely_on(schema.oid, *query.relations)
    if not node.with_data:
        return "CREATE MATERIALIZED VIEW"
    count = yield from as_owner(environment, view, _fill(environment, view))
    return f"SELECT {count}"


@executes(ast.RefreshMaterializedView)
def refresh_materialized_view(environment: DdlEnvironment, node: ast.RefreshMaterializedView) -> Steps:
    """Execute REFRESH MATERIALIZED VIEW [CONCURRENTLY] [WITH NO DATA]."""
    found = names.require_relation(environment, node.relation)
    if not isinstance(found, Table):
        raise SqlError("42809", f'"{found.name}" is not a table or materialized view')
    environment.context.principal.require_maintain(found)
    if not isinstance(found, MaterializedView):
        raise SqlError("0A000", f'"{found.name}" is not a materialized view')
    names.require_unused(environment, found, "REFRESH MATERIALIZED VIEW")
    if node.concurrently:
        _check_concurrently(environment, found, with_data=node.with_data)
    draft = environment.draft
    fresh = msgspec.structs.replace(
        found, storage=draft.new_storage_id(found.oid), generation=found.generation + 1, populated=node.with_data
    )
    # The query is bound with the current routines, so its calls must be resolved if the snapshot has others.
    resolved = environment.context.definitions.objects[found.oid]
    assert isinstance(resolved, MaterializedView)
    draft.put(fresh)
    if node.with_data:
        fresh = msgspec.structs.replace(fresh, query=resolved.query)
        yield from as_owner(environment, fresh, _fill(environment, fresh, concurrently=node.concurrently))
    return "REFRESH MATERIALIZED VIEW"


def _check_concurrently(environment: DdlEnvironment, view: MaterializedView, *, with_data: bool) -> None:
    if not view.populated:
        raise SqlError("0A000", "CONCURRENTLY cannot be used when the materialized view is not populated")
    if not with_data:
        raise SqlError("42601", "CONCURRENTLY and WITH NO DATA options cannot be used together")
    indexes = environment.draft.catalog.indexes_of(view)
    if not any(
        index.unique and index.predicate is None and all(part.number for part in index.key) for index in indexes
    ):
        raise SqlError(
            "55000",
            f'cannot refresh materialized view "{qualified_name(environment.draft.catalog, view)}" concurrently',
            hint="Create a unique index with no WHERE clause on one or more columns of the materialized view.",
        )


def _fill(
    environment: DdlEnvironment, view: MaterializedView, *, concurrently: bool = False
) -> Generator[Batch | float, None, int]:
    """Run the view's query, store the resulting rows, and return their number."""
    run = environment.run_query(stored_tree(environment.draft.catalog, view.query, parse_query), stored=view.query)
    if [column.type for column in run.columns] != [column.type for column in view.columns]:
        message = f'the query of materialized view "{view.name}" no longer returns the types of its columns'
        raise SqlError("42804", message, hint="Drop the materialized view and create it again.")
    with RowSink(environment, view) as sink:
        for batch in run.batches:
            if not isinstance(batch, list):
                yield batch
                continue
            for row in batch:
                try:
                    sink.insert(list(row))
                except SqlError as error:
                    if concurrently and error.sqlstate == "23505":
                        raise _has_duplicates(environment, view, row) from None
                    raise while_rewriting(error, view) from None
            yield []
    return sink.count


def _has_duplicates(environment: DdlEnvironment, view: MaterializedView, row: tuple[Any, ...]) -> SqlError:
    texts = [
        value_text(column.type, value, environment.context) for column, value in zip(view.columns, row, strict=True)
    ]
    return SqlError(
        "21000",
        f'new data for materialized view "{view.name}" contains duplicate rows without any null columns',
        detail=f"Row: ({','.join(texts)})",
    )
