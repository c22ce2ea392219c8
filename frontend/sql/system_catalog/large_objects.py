"""pg_largeobject and pg_largeobject_metadata, and the rows of large objects in pg_description and pg_shdepend."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

from frontend.access.privileges import history_denied
from frontend.evaluation.context import Context
from frontend.sql.executor.large_objects import BATCH_ROWS, LARGE_OBJECT_CLASS_OID, LargeObjects
from frontend.sql.plan.virtual_relations import VirtualScanRequest
from frontend.sql.system_catalog.dependencies import on_roles
from frontend.sql.system_catalog.object_ddl import acl_texts
from frontend.sql.system_catalog.registry import Row, batches_of, stored_rows_of
from frontend.transaction.visibility import Reader


def large_objects(context: Context, reader: Reader | None = None) -> LargeObjects:
    """Return the large objects that `reader` sees, or else those that the session's transaction sees now."""
    return LargeObjects(reader or context.system.reader(), context.catalog.database_oid)


def _ranges(request: VirtualScanRequest) -> list[range]:
    """Return ascending, nonempty ranges that include all OIDs that satisfy the conditions."""
    low, high = 0, 2**32 - 1
    for _, operator, values in request.conditions:
        known = sorted({value for value in values if value is not None})
        if operator == "in" or not known:
            return [range(oid, oid + 1) for oid in known]
        low, high = (max(low, known[0]), high) if ">" in operator else (low, min(high, known[0]))
    return [range(low, high + 1)] if low <= high else []


def _batched(rows: Iterator[Row]) -> Iterator[list[Row]]:
    return iter(lambda: [*islice(rows, BATCH_ROWS)], [])


@batches_of("pg_catalog", "pg_largeobject_metadata", conditioned=("oid",))
def _pg_largeobject_metadata(context: Context, request: VirtualScanRequest) -> Iterator[list[Row]]:
    objects = large_objects(context, request.reader)
    found = (item for oids in _ranges(request) for item in objects.objects(oids))
    return _batched((item.oid, item.owner, acl_texts(context.catalog, item.acl)) for item in found)


@batches_of("pg_catalog", "pg_largeobject", conditioned=("loid",))
def _pg_largeobject(context: Context, request: VirtualScanRequest) -> Iterator[list[Row]]:
    if context.reads_history and not context.principal.reads_all_history:
        raise history_denied("table", "pg_largeobject")
    objects = large_objects(context, request.reader)
    return _batched(page for oids in _ranges(request) for page in objects.pages(oids))


@stored_rows_of("pg_description")
def _descriptions(context: Context, wanted: dict[str, Any]) -> Iterator[Row]:
    if wanted.get("classoid", LARGE_OBJECT_CLASS_OID) == LARGE_OBJECT_CLASS_OID:
        for oid, text in large_objects(context).comments(wanted.get("objoid")):
            yield oid, LARGE_OBJECT_CLASS_OID, 0, text


@stored_rows_of("pg_shdepend")
def _role_dependencies(context: Context, wanted: dict[str, Any]) -> Iterator[Row]:
    if wanted.get("classid", LARGE_OBJECT_CLASS_OID) == LARGE_OBJECT_CLASS_OID:
        for item in large_objects(context).objects(range(wanted.get("objid", 0), wanted.get("objid", 2**32 - 1) + 1)):
            address = context.catalog.database_oid, LARGE_OBJECT_CLASS_OID, item.oid, 0
            yield from on_roles(address, "o", {item.owner}) + on_roles(address, "a", item.roles - {item.owner})
