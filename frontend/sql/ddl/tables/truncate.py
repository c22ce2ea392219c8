"""TRUNCATE gives each table new, empty storage. Older snapshots can read the old rows until they are removed."""

from __future__ import annotations

import msgspec

from frontend.errors import SqlError
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.triggers import bind_target
from frontend.sql.binder.write_targets import new_row_ids
from frontend.sql.compiler.foreign_keys import finish_statement
from frontend.sql.compiler.triggers import EventQueue, Firing, Triggers
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Steps, executes
from frontend.sql.ddl.lock_levels import level_of
from frontend.sql.ddl.table_parts import table_rewrite
from frontend.sql.ddl.table_parts.sequences import restarted
from frontend.sql.executor.change_logging import log_truncate
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Sequence, Table
from storage.catalog.partitions import ancestors, with_descendants
from storage.encoding.change_log import CASCADE, RESTART_IDENTITY


@executes(ast.Truncate)
def truncate(environment: DdlEnvironment, node: ast.Truncate) -> Steps:
    """Execute TRUNCATE tables [RESTART IDENTITY] [CASCADE]."""
    catalog, principal = environment.draft.catalog, environment.context.principal

    # A named table brings its partitions and children, without a check of their privileges.
    chosen: dict[int, Table] = {}
    for target in node.targets:
        table = names.require_table(environment, target.relation)
        principal.require_relation(table, "D")
        if target.only and table.partition_key is not None:
            raise SqlError(
                "42809",
                "cannot truncate only a partitioned table",
                hint="Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly.",
            )
        chosen.update({each.oid: each for each in ([table] if target.only else with_descendants(catalog, table))})

    # Every table that references one of these, or one of its ancestors, must be emptied too. CASCADE adds it.
    waiting = list(chosen.values())
    while waiting:
        table = waiting.pop(0)
        referenced = {each.oid for each in (table, *ancestors(catalog, table))}
        for oid in [oid for each in (table, *ancestors(catalog, table)) for oid in each.referenced_by]:
            if oid in chosen:
                continue
            referencing = catalog.table(oid)
            if not node.cascade:
                if not any(each.enforced and each.foreign_table in referenced for each in referencing.constraints):
                    continue  # Its foreign keys are NOT ENFORCED.
                raise SqlError(
                    "0A000",
                    "cannot truncate a table referenced in a foreign key constraint",
                    detail=f'Table "{referencing.name}" references "{table.name}".',
                    hint=f'Truncate table "{referencing.name}" at the same time, or use TRUNCATE ... CASCADE.',
                )
            environment.context.notice("00000", f'truncate cascades to table "{referencing.name}"')
            principal.require_relation(referencing, "D")
            chosen[oid] = referencing
            waiting.append(referencing)

    for table in chosen.values():
        names.require_no_pending(environment, table, "TRUNCATE")
    owned: list[Sequence] = []
    if node.restart_identity:
        owned = [item for oid in chosen for item in catalog.owned_sequences(oid)]
        for sequence in owned:
            principal.require_owner(sequence)

    # BEFORE triggers fire for all tables before any is emptied, and AFTER triggers when all are.
    environment.lock_tables(chosen.values(), level_of(node))  # The triggers may read them.
    queue = EventQueue()
    with environment.transaction.using(frozenset(chosen)):
        firings = [_begin_triggers(environment, table, queue) for table in chosen.values() if table.triggers]
        flags = CASCADE * node.cascade | RESTART_IDENTITY * node.restart_identity
        log_truncate(environment.transaction, chosen.values(), environment.context, flags)
        _empty(environment, list(chosen), [sequence.oid for sequence in owned])
        for firing in firings:
            firing.end()
        if queue:
            yield from finish_statement(environment.execution(), queue)
    return "TRUNCATE TABLE"


def _begin_triggers(environment: DdlEnvironment, table: Table, queue: EventQueue) -> Firing:
    context = environment.context
    binding = StatementBinding(environment.draft.catalog, (), registry, context)
    target = bind_target(binding, table, new_row_ids(Query(binding), table), ("TRUNCATE",))
    return Triggers(target, "TRUNCATE").begin(environment.execution(), queue)


def _empty(environment: DdlEnvironment, tables: list[int], sequences: list[int]) -> None:
    """Empty the tables and restart the sequences. They are given by OID, because a trigger may have changed them."""
    draft = environment.draft
    owned = [item for item in map(draft.catalog.objects.get, sequences) if isinstance(item, Sequence)]
    emptied = [
        msgspec.structs.replace(table, storage=draft.new_storage_id(table.oid), generation=table.generation + 1)
        for table in map(draft.catalog.table, tables)
    ]
    records = [record for table in emptied for record in table_rewrite.under_primary_key(environment, table)]
    # Use a single `put`: each one copies the catalog, and test suites truncate hundreds of tables after each test.
    draft.put(*records, *[restarted(environment, sequence) for sequence in owned])
