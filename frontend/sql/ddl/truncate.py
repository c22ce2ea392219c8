"""TRUNCATE gives each table new, empty storage. Older snapshots can read the old rows until they are removed."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.errors import SqlError
from frontend.sql.ddl import names, table_rewrite
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.sequences import restarted
from storage.catalog.objects import Sequence, Table
from storage.catalog.partitions import ancestors, subtree

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser import ast


@as_generator
def truncate(environment: DdlEnvironment, node: ast.Truncate) -> str:
    """Execute TRUNCATE tables [RESTART IDENTITY] [CASCADE]."""
    catalog, principal = environment.draft.catalog, environment.context.principal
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
        chosen.update({each.oid: each for each in subtree(catalog, table)})
    waiting = list(chosen.values())
    while waiting:
        table = waiting.pop(0)
        for oid in [oid for each in (table, *ancestors(catalog, table)) for oid in each.referenced_by]:
            if oid in chosen:
                continue
            referencing = catalog.table(oid)
            if not node.cascade:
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
    draft = environment.draft
    for table in chosen.values():
        names.require_no_pending(environment, table, "TRUNCATE")
    owned: list[Sequence] = []
    if node.restart_identity:
        owned = [
            item for item in catalog.objects.values() if isinstance(item, Sequence) and item.owned_by_table in chosen
        ]
        for sequence in owned:
            principal.require_owner(sequence)
    emptied = [
        msgspec.structs.replace(table, storage=draft.new_storage_id(table.oid), generation=table.generation + 1)
        for table in chosen.values()
    ]
    records = [record for table in emptied for record in table_rewrite.under_primary_key(environment, table)]
    # Use a single `put`: each one copies the catalog, and test suites truncate hundreds of tables after each test.
    draft.put(*records, *[restarted(environment, sequence) for sequence in owned])
    return "TRUNCATE TABLE"
