"""Compiled partition keys: the leaf that a row belongs to, and the test of a partition's bound."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from frontend.access.privileges import may_reveal_values
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.compiler.codegen import Module, row_bindings
from frontend.sql.compiler.expressions import plain_function
from frontend.sql.deparse.stored_text import key_names
from frontend.sql.partition_bounds import bounds_of
from frontend.sql.plan import logical
from frontend.types.registry import type_by_oid
from storage.catalog.objects import Table

Row = list[Any]
KeyFunction = Callable[[Row, "Context"], tuple[Any, ...]]


def _key_functions(target: logical.WriteTarget, keys: Sequence[logical.BoundKey]) -> list[KeyFunction]:
    """Compile each key into a function of the target's row. Partitions of one level usually share a function."""

    distinct: list[tuple[logical.Expression | None, ...]] = []
    for key in keys:
        if key.parts not in distinct:
            distinct.append(key.parts)
    module = Module(plain=True)
    scope = row_bindings("row", target.row_ids)
    for number, parts in enumerate(distinct):
        function, expressions = plain_function(f"key{number}", ["row", "context"], module)
        function.finish(expressions.tuple_of([part for part in parts if part is not None], scope))
    names = module.execute(f"partition key of {target.table.name}")
    return [names[f"key{distinct.index(key.parts)}"] for key in keys]


def bound_test(target: logical.WriteTarget, child: int = 0) -> Callable[[Row, Context], bool]:
    """Return a function that checks whether each ancestor of the target would route a row toward the target.

    Args:
        child: OID of the partition that the first of `target.ancestors` must choose, if that is not the target.
    """
    children = [child or target.table.oid, *[key.table.oid for key in target.ancestors]]
    functions = _key_functions(target, target.ancestors)
    finders = [bounds_of(key.table).find for key in target.ancestors]
    levels = list(zip(finders, functions, children, strict=False))
    return lambda row, context: all(find(*key_of(row, context)) == child for find, key_of, child in levels)


def router(target: logical.WriteTarget) -> Callable[[Row, Context], int]:
    """Return a function from a row of a partitioned table to the OID of its leaf. It raises 23514 if there is none."""
    root, width = target.table.oid, len(target.table.columns)
    if target.table.partition_key is None:  # See `logical.Scan` for the rows of an inheritance child.
        return lambda row, _: row[width] if len(row) > width else root
    functions = _key_functions(target, target.keys)
    levels = {key.table.oid: (bounds_of(key.table), each) for key, each in zip(target.keys, functions, strict=True)}

    def route(row: Row, context: Context) -> int:
        oid = root
        while (level := levels.get(oid)) is not None:
            values = level[1](row, context)
            oid = level[0].find(*values)
            if not oid:
                raise _no_partition(level[0].table, values, context)
        return oid

    return route


def _no_partition(table: Table, values: Sequence[Any], context: Context) -> SqlError:
    assert table.partition_key is not None
    parts = table.partition_key.parts
    detail = None
    if may_reveal_values(context.principal, table, [part.number for part in parts]):
        names = key_names(context.catalog, table, parts)
        texts = [
            "null" if value is None else type_by_oid(part.type).output(value, context)
            for part, value in zip(parts, values, strict=True)
        ]
        detail = f"Partition key of the failing row contains ({names}) = ({', '.join(texts)})."
    return SqlError(
        "23514",
        f'no partition of relation "{table.name}" found for row',
        detail=detail,
        schema=context.catalog.objects[table.schema].name,
        table=table.name,
    )
