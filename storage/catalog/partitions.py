"""Navigation in a tree of partitions, and the correspondence between the columns of its tables.

A partitioned table has no rows. They are in the *leaves* of its tree, which are ordinary tables. All tables of a tree
have the same column names, but a table that was attached may number its columns differently.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from storage.catalog.catalog import Catalog
from storage.catalog.objects import Constraint, Partition, Table


def ancestors(catalog: Catalog, table: Table) -> list[Table]:
    """Return the table's parent, that table's parent, and so on."""
    found = []
    while table.parent:
        table = catalog.table(table.parent)
        found.append(table)
    return found


def partitions_of(catalog: Catalog, table: Table) -> list[Table]:
    """Return the table's direct partitions, in the order of their bounds."""
    return [catalog.table(partition.table) for partition in table.partitions]


def subtree(catalog: Catalog, table: Table) -> list[Table]:
    """Return the table and its partitions at all levels, each table before its partitions."""
    return [table, *[each for child in partitions_of(catalog, table) for each in subtree(catalog, child)]]


def leaves(catalog: Catalog, table: Table) -> list[Table]:
    """Return the tables that hold the table's rows. That is the table itself, unless it is partitioned."""
    return [each for each in subtree(catalog, table) if each.partition_key is None]


def bound_of(parent: Table, oid: int) -> Partition:
    """Return the entry of the partition with this OID in its parent."""
    return next(partition for partition in parent.partitions if partition.table == oid)


def column_numbers(source: Table, target: Table) -> dict[int, int]:
    """Map the attribute numbers of `source` to those of the columns of the same names in `target`."""
    numbers = {column.name: column.number for column in target.columns if not column.dropped}
    return {each.number: numbers[each.name] for each in source.columns if not each.dropped and each.name in numbers}


def references_to(catalog: Catalog, table: Table) -> list[tuple[Table, Constraint]]:
    """Return (referencing table, constraint) for each foreign key that references the table's rows.

    A foreign key that references an ancestor is rewritten to reference this table. The copies of a foreign key in the
    partitions of the referencing table are left out.
    """
    found = []
    for referenced in (table, *ancestors(catalog, table)):
        for other in map(catalog.table, referenced.referenced_by):
            for constraint in other.constraints:
                if constraint.kind != "f" or constraint.foreign_table != referenced.oid or constraint.parent:
                    continue
                if referenced is not table:
                    numbers = column_numbers(referenced, table)
                    columns = tuple([numbers[number] for number in constraint.foreign_columns])
                    constraint = replace(constraint, foreign_table=table.oid, foreign_columns=columns)
                found.append((other, constraint))
    return found


def row_layout(source: Table, target: Table) -> tuple[int, ...] | None:
    """Return for each attribute of `target` its index in a row of `source`, or -1 if it is dropped.

    Return None if rows of the two tables are interchangeable.
    """
    numbers = column_numbers(target, source)
    if len(source.columns) == len(target.columns) and all(mine == other for mine, other in numbers.items()):
        return None
    return tuple([numbers.get(column.number, 0) - 1 for column in target.columns])


def row_converter(source: Table, target: Table) -> Callable[[Sequence[Any]], list[Any]] | None:
    """Return a function from a row of `source` to the same row in `target`, or None if no conversion is needed."""
    layout = row_layout(source, target)
    if layout is None:
        return None
    return lambda row: [None if place < 0 else row[place] for place in layout]
