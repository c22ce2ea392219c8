"""Refuses DDL during a rolling upgrade if a node of an earlier release could not read its catalog records.

Such a node would stop at a record of an unknown kind. An unknown field is worse, because the node ignores it: it would
write rows without firing a table's triggers, or encode keys without their collation.

The formats are those of `journal.raft.transport.RECORD_FORMAT`. A new kind of record states its format in `TRAITS`, and
a new field or value needs a condition in `required_format`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from frontend.access.acl import MAINTAIN, named_roles
from frontend.errors import SqlError
from frontend.sql.ddl.newer_syntax import syntax_format
from frontend.types.character_types import BUILTIN_LOCALES
from frontend.types.collations import BUILTIN_PROVIDER_COLLATIONS
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    MAINTAIN_ROLE_OID,
    TRAITS,
    CatalogObject,
    Collation,
    CompositeType,
    Database,
    Domain,
    Index,
    Table,
    View,
)

NEWER_DDL_FORMAT = 7
"""The first format that has the privileges, constraints and locales of PostgreSQL 17 and 18."""


def required_format(item: CatalogObject) -> int:
    """Return the oldest record format that has everything in a record, or 0 if release 0.2.0 can read it."""
    return max(TRAITS[type(item)].record_format, syntax_format(item), NEWER_DDL_FORMAT if _has_newer_ddl(item) else 0)


def _has_newer_ddl(item: CatalogObject) -> bool:
    # A node of release 0.2.0 knows neither the code of MAINTAIN nor the role pg_maintain.
    acls = [item.acl or ()]
    if isinstance(item, Database):
        acls += [each.acl for each in item.default_acls] + [each.acl for each in item.builtin_acls]
    if any(MAINTAIN in codes for acl in acls for _, _, codes in acl) or MAINTAIN_ROLE_OID in named_roles(item):
        return True

    # It would ignore the new fields, and could not find the collations of the provider builtin.
    match item:
        case Database() | Collation():
            return item.locale.ctype in BUILTIN_LOCALES
        case Table() if any(each.is_not_null or each.has_period or not each.enforced for each in item.constraints):
            return True
        case Table() if any(each.is_virtual for each in item.columns):
            return True
        case Index() if item.temporal_key or (item.operators and item.parent):
            return True
        case Table() | View():
            collations = [each.collation for each in item.columns]
        case CompositeType():
            collations = [each.collation for each in item.attributes]
        case Index():
            collations = [each.collation for each in item.key]
        case Domain():
            collations = [item.collation]
        case _:
            return False
    return not BUILTIN_PROVIDER_COLLATIONS.isdisjoint(collations)


def older_nodes(required: int, committed: Catalog, node_formats: Callable[[], Mapping[str, int]]) -> dict[str, int]:
    """Return the format of each node that may be unable to read the format `required`, by name.

    Args:
        committed: The catalog without the transaction's own changes.
        node_formats: Returns the format that each node reads, or 0 if it has not said so.
    """
    older = {name: known for name, known in node_formats().items() if known < required} if required else {}
    # A node that is down must not block DDL for good. It is current if an earlier statement has passed this check.
    if older and any(required_format(each) >= required for each in committed.objects.values()):
        return {name: known for name, known in older.items() if known}
    return older


def require_readable(item: CatalogObject, committed: Catalog, node_formats: Callable[[], Mapping[str, int]]) -> None:
    """Raise 55000 unless all nodes can read the record. The other arguments are those of `older_nodes`."""
    older = older_nodes(required_format(item), committed, node_formats)
    if older:
        raise SqlError(
            "55000",
            f'cannot store "{item.name}" until all nodes of the cluster are upgraded',
            detail=" ".join(
                f"{name} runs an earlier release{'' if known else ', or has not connected since this node started'}."
                for name, known in sorted(older.items())
            ),
            hint="Finish the upgrade, and start or remove the nodes that are down.",
        )
