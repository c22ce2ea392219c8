"""Adapts the variables of a running body when DDL changes their row types.

A row value has one place for each field that is not dropped, and expressions select fields by place. The values must
therefore follow when a field is added or dropped. PostgreSQL needs nothing like this: it selects by attribute number.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.types.arrays import map_elements
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import FIRST_USER_OID, Column
from storage.encoding.records import record_class_for


def has_fields(catalog: Catalog, type_oid: int) -> bool:
    """Check whether a type is a row type, or an array of or a domain over one."""
    return bool(_columns(Types(catalog), type_oid))


def reshaped(context: Context, before: Catalog, type_oids: Sequence[int], values: Sequence[Any]) -> Sequence[Any]:
    """Return values, which had these types in the catalog `before`, with the fields that the types have now.

    An added field is NULL. One whose type has changed is converted through text, which raises that type's errors.
    """
    if before is context.catalog:
        return values
    return [_reshaped(context, Types(before), oid, value) for oid, value in zip(type_oids, values, strict=True)]


def _columns(types: Types, type_oid: int) -> Sequence[Column]:
    return types.attributes(types.element(type_oid) or type_oid) or ()


def _reshaped(context: Context, before: Types, type_oid: int, value: Any) -> Any:
    old, new = _columns(before, type_oid), _columns(Types(context.catalog), type_oid)
    if value is None or not new:
        return value
    if isinstance(value, list):
        return map_elements(lambda row: _reshaped(context, before, type_oid, row), value)
    old, new = [each for each in old if not each.dropped], [each for each in new if not each.dropped]
    record = record_class_for(new)
    is_changed = [(each.number, each.type) for each in old] != [(each.number, each.type) for each in new]
    was_current = value.types == tuple([each.type for each in old])
    if not was_current or (is_changed and (value.names, value.types) == (record.names, record.types)):
        return value  # The statement that met the change has assigned it, or it predates `before`.
    fields = {column.number: (column, item) for column, item in zip(old, value, strict=True)}
    items = []
    for column in new:
        former, item = fields.get(column.number, (column, None))
        if item is not None and (former.type, former.typmod) != (column.type, column.typmod):
            if column.type >= FIRST_USER_OID:  # Its input could run another role's domains, also in a definer.
                raise SqlError("42804", f'the type of field "{column.name}" has changed while a function was running')
            text = type_by_oid(former.type).output(item, context)
            items.append(type_by_oid(column.type).input(text, column.typmod, context))
        else:
            items.append(_reshaped(context, before, column.type, item))
    return record(items)
