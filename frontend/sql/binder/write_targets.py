"""Binding of everything needed to write a table row: checks, generated columns, index keys and foreign keys.

All expressions refer to one row whose column ids are `row_ids`. Defaults are bound separately, because INSERT evaluates
a default only if the column has no value.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from frontend.access.privileges import denied, object_kind
from frontend.builtin.registry import IDENTITY_VALUE
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.from_items import cannot_open_index, find_relation
from frontend.sql.binder.operations import call_by_name, make_operator
from frontend.sql.binder.partitions import bind_keys, use_descendants, use_subtree
from frontend.sql.binder.scopes import Source, TableSource
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.stored_expressions import assign, bind_in_row, row_namespace
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from storage.catalog.objects import Column, Index, KeyPart, MaterializedView, Sequence, Table, View
from storage.catalog.partitions import ancestors, references_to
from storage.catalog.type_oids import is_user_type


def as_written[Found](relation: Found, operation: str) -> Found | logical.ViewTarget:
    """Return a view whose INSTEAD OF trigger performs `operation` as a `ViewTarget`, and other relations unchanged."""
    if isinstance(relation, View) and relation.has_instead_trigger(operation):
        return logical.ViewTarget.of(relation)
    return relation


def find_target(binding: StatementBinding, node: ast.RelationName, operation: str = "") -> tuple[Table | View, str]:
    """Return (table or view, schema name) for a DML target. Raise an error for other relation kinds."""
    if binding.variables is not None and node.schema is None and node.name in binding.variables.transition_tables:
        raise SqlError("0A000", f'relation "{node.name}" cannot be the target of a modifying statement')
    relation, schema = find_relation(binding, node)
    relation = as_written(relation, operation)
    if isinstance(relation, MaterializedView):
        raise SqlError("42809", f'cannot change materialized view "{relation.name}"')
    if isinstance(relation, Table):
        binding.use_relation(relation.oid, relation.version)
        return relation, schema
    if isinstance(relation, View):
        return relation, schema
    if isinstance(relation, Sequence):
        raise SqlError("42809", f'cannot change sequence "{relation.name}"')
    if isinstance(relation, Index):
        raise cannot_open_index(relation.name, node.position)
    if not binding.context.principal.is_superuser:
        raise denied(object_kind(relation), relation.name)
    raise unsupported(f'writing to the system catalog "{relation.name}"')


def new_row_ids(query: Query, table: Table) -> tuple[int, ...]:
    """Allocate column ids for one row, indexed by attribute number - 1. Dropped columns get 0."""
    binding = query.binding
    ids = []
    for column in table.columns:
        if column.dropped:
            ids.append(0)
            continue
        identifier = binding.new_id()
        binding.owners[identifier] = query
        ids.append(identifier)
    return tuple(ids)


def by_number(table: Table, row_ids: tuple[int, ...]) -> dict[int, int]:
    """Map attribute numbers to column ids, omitting dropped columns."""
    return {column.number: row_ids[column.number - 1] for column in table.columns if not column.dropped}


def bind_write_target(binding: StatementBinding, table: Table, row_ids: tuple[int, ...]) -> logical.WriteTarget:
    """Bind everything that writing the row with these column ids involves, also in the table's partitions."""
    target = bind_own_target(binding, table, row_ids)
    if table.partition_key is None:
        return target
    return with_leaves(binding, target)


def with_leaves(binding: StatementBinding, target: logical.WriteTarget) -> logical.WriteTarget:
    """Return the target of a partitioned table or inheritance parent, with those of all tables that hold its rows."""
    table = target.table
    tables = use_descendants(binding, table)
    partitioned = [each for each in tables if each.partition_key is not None]
    keys = bind_keys(binding, partitioned, table, by_number(table, target.row_ids))
    query = Query(binding)
    leaves = [_bind_table(binding, each, new_row_ids(query, each)) for each in tables if each.partition_key is None]
    return replace(
        target,
        keys=keys or (logical.BoundKey(table=table, parts=()),),
        leaves=tuple([replace(leaf, routed_from=table) for leaf in leaves]),
        **any_constraints(leaves),
    )


def any_constraints(leaves: Collection[logical.WriteTarget]) -> dict[str, Any]:
    """Return `checked_later` and `referencing` for a partitioned table: those of any leaf that has some."""
    return {
        "checked_later": next((leaf.checked_later for leaf in leaves if leaf.checked_later), ()),
        "referencing": next((leaf.referencing for leaf in leaves if leaf.referencing), ()),
    }


def bind_own_target(binding: StatementBinding, table: Table, row_ids: tuple[int, ...]) -> logical.WriteTarget:
    """Bind the table's constraints, generated columns, indexes and partition bound, but not its partitions."""
    target = _bind_table(binding, table, row_ids)
    if not table.parent:
        return target
    above = ancestors(binding.catalog, table)
    return replace(target, ancestors=bind_keys(binding, above, table, by_number(table, row_ids)))


def partition_column(query: Query, table: Table, source: Source | None) -> int:
    """Make tableoid in RETURNING refer to the partition of the written row, and return that column's id, or 0."""
    if table.partition_key is None or source is None:
        return 0
    # The expressions of a view are already bound to the scan's column. Like `row_ids`, its id serves for both rows.
    scanned = source.system_ids() if isinstance(source, TableSource) else {}
    identifier = scanned.get("tableoid") or query.binding.new_id()
    query.binding.owners[identifier] = query
    source.written_partition = logical.ColumnRef(type=oids.OID, id=identifier)
    return identifier


def _bind_table(binding: StatementBinding, table: Table, row_ids: tuple[int, ...]) -> logical.WriteTarget:
    """Bind the table's stored expressions, which cannot see the names in the statement's scope."""
    ids = by_number(table, row_ids)
    owners = {identifier: binding.owners.get(identifier) for identifier in ids.values()}
    provenance = {identifier: binding.provenance.get(identifier) for identifier in ids.values()}
    with binding.inside_view(table.name):
        query = Query(binding)
        query.namespace.append(row_namespace(query, table.name, table.columns, ids, None, table))
        generated = []
        for column in table.columns:
            if column.generated and not column.dropped and column.default is not None:
                value = bind_in_row(
                    query,
                    binding.stored_expression(column.default),
                    "GENERATED AS",
                    (column.name, column.type, column.typmod),
                )
                generated.append((column.number, value))
        checks = [
            (constraint, bind_in_row(query, binding.stored_expression(constraint.expression), "CHECK"))
            for constraint in table.constraints
            if constraint.kind == "c" and constraint.expression is not None and constraint.enforced
        ]
        indexes = [
            _bind_index(query, table, index, ids)
            for index in binding.catalog.indexes_of(table)
            if index.is_maintained and (index.structure != "none" or index.has_expressions)
        ]
    # The row belongs to the statement's query level, not to the temporary level used above.
    binding.owners.update({identifier: owner for identifier, owner in owners.items() if owner is not None})
    binding.provenance.update({identifier: origin for identifier, origin in provenance.items() if origin is not None})
    referencing = references_to(binding.catalog, table)
    for other, _ in referencing:
        use_subtree(binding, other)
    checked_later = []
    parents = []
    for constraint in table.constraints:
        if constraint.kind == "f" and constraint.enforced:
            other = binding.catalog.table(constraint.foreign_table)
            use_subtree(binding, other)
            checked_later.append(constraint)
            parents.append(other)
        elif constraint.kind in "ux" and not binding.catalog.index(constraint.index).immediate:
            checked_later.append(constraint)
    # PostgreSQL checks these with triggers, which fire in name order: unique constraints first, and each kind in
    # creation order.
    checked_later.sort(key=lambda constraint: (constraint.kind == "f", constraint.oid))
    referencing.sort(key=lambda pair: pair[1].oid)
    return logical.WriteTarget(
        table=table,
        row_ids=row_ids,
        generated=tuple(generated),
        checks=tuple(checks),
        not_null=tuple([column.number for column in table.columns if column.not_null and not column.dropped]),
        indexes=tuple(indexes),
        checked_later=tuple(checked_later),
        parents=tuple(parents),
        referencing=tuple(referencing),
    )


def _bind_index(query: Query, table: Table, index: Index, ids: dict[int, int]) -> logical.BoundIndex:
    keys = tuple([bind_key_part(query, table, part, ids) for part in index.key])
    operators = []
    query.binding.casts = {}  # Those of an expression must not affect the operators.
    for name, key, part in zip(index.operators, keys, index.key, strict=False):
        collation = part.collation or (table.columns[part.number - 1].collation if part.number else 0)
        left, right = (logical.CaseValue(type=key.type, collation=collation, slot=slot) for slot in (0, 1))
        operators.append(make_operator(query.binding, name, left, right, 0))
    return logical.BoundIndex(
        index=index,
        keys=keys,
        operators=tuple(operators),
        predicate=None
        if index.predicate is None
        else bind_in_row(query, query.binding.stored_expression(index.predicate), "index predicate"),
    )


def bind_key_part(query: Query, table: Table, part: KeyPart, ids: dict[int, int]) -> logical.Expression:
    """Bind one column or expression of an index key over the row."""
    if part.expression is not None:
        return bind_in_row(query, query.binding.stored_expression(part.expression), "index expression")
    column = table.columns[part.number - 1]
    return logical.ColumnRef(type=column.type, typmod=column.typmod, id=ids[part.number])


def default_value(binding: StatementBinding, column: Column) -> logical.Expression:
    """Bind the value of an omitted column: the next identity value, the default, or NULL."""
    if column.identity:
        sequence = logical.Constant(type=oids.REGCLASS, value=column.sequence)
        number = replace(call_by_name(binding, "nextval", (oids.REGCLASS,), [sequence]), signature=IDENTITY_VALUE)
        return assign(binding, number, column.name, column.type, column.typmod)
    default = binding.types.default_of(column)
    if default is None or column.generated:
        if is_user_type(column.type) and not column.generated:
            nothing = logical.Constant(type=oids.UNKNOWN, value=None)  # a domain may reject NULL
            return assign(binding, nothing, column.name, column.type, column.typmod)
        return logical.Constant(type=column.type, typmod=column.typmod, value=None)
    with binding.inside_view(column.name):
        query = Query(binding)
        return bind_in_row(
            query, binding.stored_expression(default), "DEFAULT", (column.name, column.type, column.typmod)
        )
