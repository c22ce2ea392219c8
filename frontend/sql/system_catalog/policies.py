"""Row-level security in the system catalog: pg_policy, pg_policies and row_security_active()."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.access.privileges import is_secured
from frontend.builtin.registry import scalar
from frontend.evaluation.context import Context
from frontend.sql.deparse.stored_text import shown
from frontend.sql.system_catalog.object_ddl import expression_text, schema_name
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.objects import Policy, Table

COMMANDS = {"*": "ALL", "r": "SELECT", "a": "INSERT", "w": "UPDATE", "d": "DELETE"}


def _policies(context: Context) -> Iterator[tuple[Table, Policy]]:
    for item in context.catalog.all_of(Table):
        for policy in sorted(item.policies, key=lambda policy: policy.oid):
            yield item, policy


@rows_of("pg_catalog", "pg_policy")
def _pg_policy(context: Context) -> Iterator[Row]:
    for table, policy in _policies(context):
        yield (
            policy.oid, policy.name, table.oid, policy.command, policy.permissive, list(policy.roles),
            shown(context.catalog, policy.using), shown(context.catalog, policy.check),
        )  # fmt: skip


@rows_of("pg_catalog", "pg_policies", from_catalog=False)
def _pg_policies(context: Context) -> Iterator[Row]:
    catalog = context.catalog
    for table, policy in _policies(context):
        names = ["public"] if policy.roles == (0,) else sorted([catalog.objects[role].name for role in policy.roles])
        texts = [None if text is None else expression_text(context, text) for text in (policy.using, policy.check)]
        yield (
            schema_name(catalog, table), table.name, policy.name, "PERMISSIVE" if policy.permissive else "RESTRICTIVE",
            names, COMMANDS[policy.command], *texts,
        )  # fmt: skip


@scalar("row_security_active(oid)", "row_security_active(text)", context=True)
def row_security_active(context: Context, relation: int | str) -> bool | None:
    """Check whether the table's policies apply to the current role. Return NULL for an unknown OID."""
    if isinstance(relation, str):
        relation = int(type_by_oid(oids.REGCLASS).input(relation, -1, context))
    item = context.authority.objects.get(relation)
    if item is None:
        return False if relation < oids.FIRST_USER_OID else None
    return isinstance(item, Table) and is_secured(item, context.principal)
