"""Partitions in the system catalog: pg_inherits, pg_partitioned_table, and the functions that describe partitions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from frontend.builtin.keywords import quote_string
from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context
from frontend.sql.deparse.stored_text import shown
from frontend.sql.parser.nonstandard_strings import as_shown
from frontend.sql.system_catalog import object_ddl
from frontend.sql.system_catalog.registry import Objects, Row, rows_by_object
from frontend.sql.system_catalog.relations import key_collation, operator_class_oid
from frontend.types import oids
from frontend.types.registry import type_by_oid
from storage.catalog.catalog import Catalog
from storage.catalog.objects import MINVALUE, Index, KeyPart, Partition, PartitionKey, Table
from storage.catalog.partitions import bound_of, partitions_of
from storage.encoding.rows import decode_value

STRATEGIES = {"r": "RANGE", "l": "LIST", "h": "HASH"}

_BARE = {oids.BOOL: "true|false", oids.INT4: r"\d+", oids.NUMERIC: r"\d+\.\d+"}
"""The constants that PostgreSQL prints without quotes, because the parser gives them the same type."""


@rows_by_object("pg_catalog", "pg_inherits", keys=("inhrelid",))
def _pg_inherits(context: Context, objects: Objects) -> Iterator[Row]:
    for item in objects:
        if isinstance(item, Table | Index) and item.parent:
            yield (item.oid, item.parent, 1, False)
        elif isinstance(item, Table):
            yield from [(item.oid, parent, place, False) for parent, place in item.inherit_numbers.items()]


@rows_by_object("pg_catalog", "pg_partitioned_table", keys=("partrelid",))
def _pg_partitioned_table(context: Context, objects: Objects) -> Iterator[Row]:
    for item in objects:
        if isinstance(item, Table) and (key := item.partition_key) is not None:
            method = "hash" if key.strategy == "h" else "btree"
            yield (
                item.oid,
                key.strategy,
                len(key.parts),
                next((each.table for each in item.partitions if each.is_default), 0),
                [part.number for part in key.parts],
                [operator_class_oid(context.catalog, part, method) for part in key.parts],
                [key_collation(item, part) for part in key.parts],
                shown(context.catalog, *[part.expression for part in key.parts]),
            )


# ── definitions ─────────────────────────────────────────────────────────────────────────────────────────────────────


@scalar("pg_get_partkeydef(oid)", context=True)
def pg_get_partkeydef(context: Context, oid: int) -> str | None:
    table = context.catalog.objects.get(oid)
    if not isinstance(table, Table) or table.partition_key is None:
        return None
    parts = [object_ddl.key_definition(context, table, part, "btree") for part in table.partition_key.parts]
    return f"{STRATEGIES[table.partition_key.strategy]} ({', '.join(parts)})"


def _constant(context: Context, part: KeyPart, data: bytes | int, *, is_typed: bool = False) -> str:
    if isinstance(data, int):
        return "MINVALUE" if data == MINVALUE else "MAXVALUE"
    value = decode_value(data, part.type)
    if value is None:
        return "NULL"
    text = str(value).lower() if part.type == oids.BOOL else type_by_oid(part.type).output(value, context)
    if part.type in _BARE and re.fullmatch(_BARE[part.type], text):
        return text
    quoted = as_shown(context, quote_string(text))
    return f"{quoted}::{object_ddl.type_text(context, part.type, part.typmod)}" if is_typed else quoted


def values_text(context: Context, key: PartitionKey, values: Sequence[bytes | int]) -> str:
    """Return the values of a list bound, or one end of a range bound, in parentheses."""
    parts = key.parts * len(values) if key.strategy == "l" else key.parts
    return f"({', '.join([_constant(context, part, value) for part, value in zip(parts, values, strict=True)])})"


def bound_definition(context: Context, oid: int) -> str | None:
    """Return the FOR VALUES clause of the partition with this OID, which pg_get_expr prints for relpartbound."""
    table = context.catalog.objects.get(oid)
    if not isinstance(table, Table) or not table.parent:
        return None
    parent = context.catalog.table(table.parent)
    bound, key = bound_of(parent, oid), parent.partition_key
    assert key is not None
    if bound.is_default:
        return "DEFAULT"
    if key.strategy == "h":
        return f"FOR VALUES WITH (modulus {bound.modulus}, remainder {bound.remainder})"
    if key.strategy == "l":
        return f"FOR VALUES IN {values_text(context, key, bound.values)}"
    return f"FOR VALUES FROM {values_text(context, key, bound.low)} TO {values_text(context, key, bound.high)}"


@scalar("pg_get_partition_constraintdef(oid)", context=True)
def pg_get_partition_constraintdef(context: Context, oid: int) -> str | None:
    """Return the condition that a partition's rows satisfy. Rows are not tested with it, but by routing them."""
    table = context.catalog.objects.get(oid)
    conditions: list[str] = []
    while isinstance(table, Table) and table.parent:
        parent = context.catalog.table(table.parent)
        conditions[:0] = _Conditions(context, parent).of(bound_of(parent, table.oid))
        table = parent
    return _joined("AND", conditions) if conditions else None


def _joined(word: str, conditions: Sequence[str]) -> str:
    return conditions[0] if len(conditions) == 1 else f"({f' {word} '.join(conditions)})"


class _Conditions:
    """Prints the bounds of one table's partitions as lists of conditions, in PostgreSQL's form."""

    def __init__(self, context: Context, table: Table) -> None:
        assert table.partition_key is not None
        self._context, self._table, self._key = context, table, table.partition_key
        self._names = [
            object_ddl.column_list(table.columns, [part.number])
            if part.expression is None
            else object_ddl.expression_text(context, part.expression, table)
            for part in self._key.parts
        ]

    def of(self, bound: Partition) -> list[str]:
        """Return the conditions, to be joined by AND, that the rows of a partition satisfy."""
        others = [each for each in self._table.partitions if not each.is_default]
        present = [f"({name} IS NOT NULL)" for name in self._names]  # A range never contains NULL.
        if self._key.strategy == "h":
            arguments = f"'{self._table.oid}'::oid, {bound.modulus}, {bound.remainder}, {', '.join(self._names)}"
            return [f"satisfies_hash_partition({arguments})"]
        if not bound.is_default:
            return self._list(bound.values) if self._key.strategy == "l" else [*present, *self._range(bound)]

        # The default partition has the rows that no other accepts, and so no condition if it is the only one.
        if not others:
            return []
        if self._key.strategy == "l":
            return [f"(NOT {_joined('AND', self._list([value for each in others for value in each.values]))})"]
        ranges = [_joined("AND", self._range(each) or ["true"]) for each in others]
        return [f"(NOT {_joined('AND', [*present, _joined('OR', ranges)])})"]

    def _compared(self, place: int, operator: str, value: bytes | int) -> str:
        constant = _constant(self._context, self._key.parts[place], value, is_typed=True)
        return f"({self._operand(place)} {operator} {constant})"

    def _operand(self, place: int) -> str:
        return f"({self._names[place]})::text" if self._key.parts[place].type == oids.VARCHAR else self._names[place]

    def _list(self, values: Sequence[bytes]) -> list[str]:
        name, part = self._names[0], self._key.parts[0]
        present = [value for value in values if decode_value(value, part.type) is not None]
        array = ", ".join([_constant(self._context, part, value, is_typed=True) for value in present])
        tests = (
            [f"({self._operand(0)} = ANY (ARRAY[{array}]))"]
            if len(present) > 1 and not object_ddl.type_text(self._context, part.type, -1).endswith("[]")
            else [self._compared(0, "=", each) for each in present]
        )
        if len(present) == len(values):
            return [f"({name} IS NOT NULL)", _joined("OR", tests)]
        return [_joined("OR", [f"({name} IS NULL)", *tests])]

    def _range(self, bound: Partition) -> list[str]:
        first = 0
        while (
            first < len(bound.low) - 1 and isinstance(bound.low[first], bytes) and bound.low[first] == bound.high[first]
        ):
            first += 1
        conditions = [self._compared(place, "=", bound.low[place]) for place in range(first)]
        for values, operator in ((bound.low, ">"), (bound.high, "<")):
            arms = []
            for last in range(first, len(values)):
                if isinstance(values[last], int):
                    break
                following = values[last + 1] if last + 1 < len(values) else MINVALUE
                is_inclusive = isinstance(following, int) and (following == MINVALUE) == (operator == ">")
                equal = [self._compared(place, "=", values[place]) for place in range(first, last)]
                arms.append(_joined("AND", [*equal, self._compared(last, operator + "=" * is_inclusive, values[last])]))
            conditions += [_joined("OR", arms)] if arms else []
        return conditions


# ── trees ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _table_of(catalog: Catalog, item: Table | Index) -> Table:
    return item if isinstance(item, Table) else catalog.table(item.table)


def _member(catalog: Catalog, oid: int) -> Table | Index | None:
    """Return the table or index with this OID if it belongs to a partition tree."""
    item = catalog.objects.get(oid)
    if isinstance(item, Table | Index) and (item.parent or _table_of(catalog, item).partition_key):
        return item
    return None


@set_returning("pg_partition_ancestors(regclass)", context=True)
def pg_partition_ancestors(context: Context, oid: int) -> Iterator[int]:
    item = _member(context.catalog, oid)
    while item is not None:
        yield item.oid
        item = _member(context.catalog, item.parent)


@scalar("pg_partition_root(regclass)", context=True)
def pg_partition_root(context: Context, oid: int) -> int | None:
    return [None, *pg_partition_ancestors(context, oid)][-1]


@set_returning("pg_partition_tree(regclass)", context=True)
def pg_partition_tree(context: Context, oid: int) -> Iterator[tuple[Any, ...]]:
    """Yield (relation, parent, whether it is a leaf, level) for a table or index and its partitions, level by level."""
    catalog = context.catalog
    root = _member(catalog, oid)
    waiting = [] if root is None else [(root, 0)]
    for item, level in waiting:
        table = _table_of(catalog, item)
        yield (item.oid, item.parent or None, table.partition_key is None, level)
        tables = partitions_of(catalog, table)
        below: list[Table | Index] = [*tables, *[index for each in tables for index in catalog.indexes_of(each)]]
        waiting += [(each, level + 1) for each in sorted(below, key=lambda each: each.oid) if each.parent == item.oid]
