"""pg_seclabel and pg_seclabels. The only labels are those that carry HISTORY grants through pg_dump."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from frontend.access.acl import HISTORY, PUBLIC, HistoryGrant
from frontend.evaluation.context import Context
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.relations import CLASS_OID
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.objects import MaterializedView, Table, View


def _labels(context: Context) -> Iterator[tuple[Table | View, str]]:
    objects = context.catalog.objects
    for item in objects.values():
        if isinstance(item, Table | View):
            grants = [
                HistoryGrant(
                    "public" if grantee == PUBLIC else objects[grantee].name,
                    f"{HISTORY}*" in letters,
                    None if grantor == item.owner else objects[grantor].name,
                )
                for grantee, grantor, letters in item.acl or ()
                if HISTORY in letters
            ]
            if grants:
                yield item, msgspec.json.encode(grants).decode()


@rows_of("pg_catalog", "pg_seclabel")
def _pg_seclabel(context: Context) -> Iterator[Row]:
    for item, label in _labels(context):
        yield item.oid, CLASS_OID, 0, "boreal", label


@rows_of("pg_catalog", "pg_seclabels", from_catalog=False)
def _pg_seclabels(context: Context) -> Iterator[Row]:
    for item, label in _labels(context):
        kind = "materialized view" if isinstance(item, MaterializedView) else type(item).__name__.lower()
        name = type_by_oid(oids.REGCLASS).output(item.oid, context)
        yield item.oid, CLASS_OID, 0, kind, item.schema, name, "boreal", label
