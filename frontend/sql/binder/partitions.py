"""Binding of scans that include partitions or inheritance children, and of the partition keys that route rows."""

from __future__ import annotations

from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import bind_in_row, row_namespace
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import replace
from storage.catalog.objects import Table
from storage.catalog.partitions import column_numbers, subtree, with_descendants


def use_subtree(binding: StatementBinding, table: Table) -> list[Table]:
    """Make the statement depend on a table and all its partitions, and return them, the table first."""
    tables = subtree(binding.catalog, table)
    for each in tables:
        binding.use_relation(each.oid, each.version)
    return tables


def use_descendants(binding: StatementBinding, table: Table) -> list[Table]:
    """Do the same as `use_subtree`, but include inheritance children."""
    tables = with_descendants(binding.catalog, table)
    for each in tables:
        binding.use_relation(each.oid, each.version)
    return tables


def bind_keys(
    binding: StatementBinding, partitioned: list[Table], table: Table, ids: dict[int, int]
) -> tuple[logical.BoundKey, ...]:
    """Bind the keys of the `partitioned` tables over a row of `table`, which belongs to the same tree.

    Args:
        ids: The row's column ids by attribute number. Key parts that need other columns are None.
    """
    own = {column.number: binding.new_id() for column in table.columns if not column.dropped}
    renamed: dict[int, logical.Expression] = {}
    found = []
    with binding.inside_view(table.name):
        query = Query(binding)
        item = row_namespace(query, table.name, table.columns, own)
        query.namespace.append(item)
        values = dict(zip(own, [column.value() for column in item.columns], strict=True))
        for number in ids.keys() & own.keys():
            column = values[number]
            assert isinstance(column, logical.ColumnRef)
            renamed[own[number]] = replace(column, id=ids[number])
        for each in partitioned:
            assert each.partition_key is not None
            numbers = column_numbers(each, table)
            parts = [
                values[numbers[part.number]]
                if part.expression is None
                else bind_in_row(query, binding.stored_expression(part.expression), "index expression")
                for part in each.partition_key.parts
            ]
            usable = [
                walk.substitute(part, renamed) if walk.references(part) <= renamed.keys() else None for part in parts
            ]
            found.append(logical.BoundKey(table=each, parts=tuple(usable)))
    return tuple(found)


def partitioned_scan(binding: StatementBinding, scan: logical.Scan) -> logical.PartitionedScan:
    """Turn the scan of a partitioned table or inheritance parent into a scan of all tables that hold its rows."""
    tables = use_descendants(binding, scan.table)
    ids = {attribute: column.id for attribute, column in zip(scan.attributes, scan.columns, strict=True)}
    return logical.PartitionedScan(
        columns=scan.columns,
        table=scan.table,
        alias=scan.alias,
        attributes=scan.attributes,
        leaves=tuple([each for each in tables if each.partition_key is None]),
        keys=bind_keys(binding, [each for each in tables if each.partition_key is not None], scan.table, ids),
    )
