"""Navigation among partitions and inheritance children, and the correspondence between the columns of these tables.

A partitioned table has no rows. They are in the *leaves* of its tree, which are ordinary tables. All tables of a tree
have the same column names, but a table that was attached may number its columns differently.

An inheritance parent has rows of its own, and so is one of its own leaves for a statement that includes its children.
A child can have more columns, and several parents. Indexes, foreign keys and triggers cover a partitioned table's
`subtree`, but never an inheritance child. Queries and changes of columns cover both kinds (`with_descendants`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Constraint, Partition, Table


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


def with_descendants(catalog: Catalog, table: Table) -> list[Table]:
    """Return the table and its partitions or inheritance children at all levels, each once, in the order of a scan."""
    if not table.children:
        return subtree(catalog, table)
    found, seen = [table], {table.oid}
    for each in found:
        found += [catalog.table(oid) for oid in each.children if oid not in seen]
        seen.update(each.children)
    return found


def parents_of(catalog: Catalog, table: Table) -> list[Table]:
    """Return the table's inheritance parents, or the table that it is a partition of."""
    return [catalog.table(oid) for oid in ((table.parent,) if table.parent else table.inherits)]


def all_parents(catalog: Catalog, table: Table) -> dict[int, Table]:
    """Return, by OID, the tables of which this one is a partition or inheritance child, at any level."""
    found: dict[int, Table] = {}
    waiting = [table]
    for each in waiting:
        waiting += [found.setdefault(up.oid, up) for up in parents_of(catalog, each) if up.oid not in found]
    return found


def inheritable_check(table: Table, name: str) -> Constraint | None:
    """Return the table's check constraint of this name, or None if it has none or that is NO INHERIT."""
    checks = [each for each in table.constraints if each.kind == "c" and not each.no_inherit]
    return next((each for each in checks if each.name == name), None)


def inherited_from(catalog: Catalog, table: Table, part: Column | Constraint) -> list[Table]:
    """Return the direct parents from which the table has one of its columns or constraints."""
    parents = parents_of(catalog, table)
    if isinstance(part, Column):
        return [up for up in parents if any(each.name == part.name and not each.dropped for each in up.columns)]
    if table.parent:
        return parents if part.parent else []
    return [up for up in parents if inheritable_check(up, part.name)]


def with_orphans_local(catalog: Catalog, child: Table) -> Table:
    """Return a child with the columns and checks that it no longer inherits from any parent marked as its own."""
    parents = parents_of(catalog, child)
    columns = {each.name for up in parents for each in up.columns if not each.dropped}
    checks = {each.name for up in parents for each in up.constraints if each.kind == "c" and not each.no_inherit}

    def kept[Part: (Column, Constraint)](parts: Sequence[Part], inherited: set[str]) -> tuple[Part, ...]:
        return tuple([each if each.name in inherited else replace(each, is_local=True) for each in parts])

    return replace(child, columns=kept(child.columns, columns), constraints=kept(child.constraints, checks))


def sole_copies[Part: (Column, Constraint)](catalog: Catalog, table: Table, part: Part) -> list[tuple[Table, Part]]:
    """Return (descendant, its copy) for the inheritance children that have a column or check only through `table`."""
    if isinstance(part, Constraint) and inheritable_check(table, part.name) is None:
        return []
    found, losing = [(table, part)], {table.oid}
    for parent, _ in found:
        for child in [catalog.table(oid) for oid in parent.children if oid not in losing]:
            parts: Sequence[Any] = child.columns if isinstance(part, Column) else child.constraints
            for copy in parts:
                is_copy = copy.name == part.name and not copy.is_local
                if is_copy and all(each.oid in losing for each in inherited_from(catalog, child, copy)):
                    found.append((child, copy))
                    losing.add(child.oid)
    return found[1:]


def has_columns_of(child: Table, parent: Table) -> bool:
    """Check whether `child` has all columns of `parent`, with the same types."""
    own, wanted = [
        {(each.name, each.type, each.typmod) for each in table.columns if not each.dropped} for table in (child, parent)
    ]
    return own >= wanted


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


def references_to(catalog: Catalog, table: Table, *, only_enforced: bool = True) -> list[tuple[Table, Constraint]]:
    """Return (referencing table, constraint) for each foreign key that references the table's rows.

    A foreign key that references an ancestor is rewritten to reference this table. The copies of a foreign key in the
    partitions of the referencing table are left out, and by default so are keys that are NOT ENFORCED.
    """
    found = []
    for referenced in (table, *ancestors(catalog, table)):
        for other in map(catalog.table, referenced.referenced_by):
            for constraint in other.constraints:
                if constraint.kind != "f" or constraint.foreign_table != referenced.oid or constraint.parent:
                    continue
                if only_enforced and not constraint.enforced:
                    continue
                if referenced is not table:
                    numbers = column_numbers(referenced, table)
                    columns = tuple([numbers[number] for number in constraint.foreign_columns])
                    constraint = replace(constraint, foreign_table=table.oid, foreign_columns=columns)
                found.append((other, constraint))
    return found


def row_layout(source: Table, target: Table) -> tuple[int, ...] | None:
    """Return for each attribute of `target` its index in a row of `source`, or -1 if it is dropped.

    Return None if rows of the two tables are interchangeable. Those of an inheritance child never are.
    """
    numbers = column_numbers(target, source)
    is_alike = len(source.columns) == len(target.columns) and all(mine == other for mine, other in numbers.items())
    if is_alike and (source.oid == target.oid or not source.inherits):
        return None
    return tuple([numbers.get(column.number, 0) - 1 for column in target.columns])


def row_converter(source: Table, target: Table) -> Callable[[Sequence[Any]], list[Any]] | None:
    """Return a function from a row of `source` to the same row in `target`, or None if no conversion is needed."""
    layout = row_layout(source, target)
    if layout is None:
        return None
    return lambda row: [None if place < 0 else row[place] for place in layout]
