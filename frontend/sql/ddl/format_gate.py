"""Refuses DDL during a rolling upgrade if a node of an earlier release could not read its catalog records.

Such a node would stop at a record of an unknown kind. An unknown field is worse, because the node ignores it: it would
write rows without firing a table's triggers, or encode keys without their collation.

The formats are those of `journal.raft.transport.RECORD_FORMAT`. A new kind of record states its format in `TRAITS`, and
a new field or value needs a condition in `required_format`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from frontend.errors import SqlError
from storage.catalog.catalog import Catalog
from storage.catalog.objects import TRAITS, CatalogObject


def required_format(item: CatalogObject) -> int:
    """Return the oldest record format that has everything in a record, or 0 if release 0.2.0 can read it."""
    return TRAITS[type(item)].record_format


def require_readable(item: CatalogObject, committed: Catalog, node_formats: Callable[[], Mapping[str, int]]) -> None:
    """Raise 55000 unless all nodes can read the record.

    Args:
        committed: The catalog without the transaction's own changes.
        node_formats: Returns the format that each node reads, or 0 if it has not said so.
    """
    required = required_format(item)
    older = {name: known for name, known in node_formats().items() if known < required} if required else {}
    # A node that is down must not block DDL for good. It is current if an earlier statement has passed this check.
    if older and any(required_format(each) >= required for each in committed.objects.values()):
        older = {name: known for name, known in older.items() if known}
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
