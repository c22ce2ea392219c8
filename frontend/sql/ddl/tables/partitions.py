"""PARTITION OF, ATTACH PARTITION and DETACH PARTITION.

A new bound takes keys away from the default partition. Attaching therefore scans the default partition, which conflicts
with concurrent writes that commit first, and writes its record, which conflicts with those that commit later.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from frontend.access.privileges import may_reveal_values
from frontend.errors import SqlError
from frontend.locks.modes import ACCESS_EXCLUSIVE, DDL_SHARE
from frontend.sql.binder.partitions import bind_keys
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.binder.write_targets import by_number, new_row_ids
from frontend.sql.compiler.foreign_keys import parent_finder
from frontend.sql.compiler.partition_routing import bound_test
from frontend.sql.compiler.periods import PeriodFinder
from frontend.sql.compiler.row_writer import value_text
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Work
from frontend.sql.ddl.lock_levels import FOREIGN_KEY_LEVEL
from frontend.sql.ddl.routines import triggers
from frontend.sql.ddl.table_parts import bound_checks, inherited, partition_keys, table_rewrite
from frontend.sql.ddl.table_parts.columns import DefinedColumn, define_column
from frontend.sql.executor.key_types import in_parent_types
from frontend.sql.parser import ast
from frontend.sql.partition_bounds import bounds_of
from frontend.sql.plan.logical import WriteTarget
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Index, MaterializedView, PartitionKey, Table, is_temporary
from storage.catalog.partitions import ancestors, column_numbers, leaves, references_to, subtree

_VIOLATED = 'partition constraint of relation "{}" is violated by some row'


def parent_of_new(environment: DdlEnvironment, name: ast.RelationName, child: Table) -> Table:
    """Return the table named in PARTITION OF, after checking that `child` may become its partition."""
    parent = names.require_relation(environment, name)
    if not isinstance(parent, Table) or isinstance(parent, MaterializedView):
        raise SqlError("42809", f'inherited relation "{parent.name}" is not a table or foreign table')
    names.require_owner(environment, parent)
    names.require_no_pending(environment, parent, "CREATE TABLE .. PARTITION OF")
    _check_persistence(parent, child, "create")
    if parent.partition_key is None:
        raise SqlError("42P17", f'"{parent.name}" is not partitioned')
    return parent


def inherited_columns(
    environment: DdlEnvironment, parent: Table, child: Table, nodes: Sequence[ast.ColumnDefinition]
) -> list[DefinedColumn]:
    """Return the columns of a new partition: its parent's, with the options that the statement gives for them."""
    options: dict[str, ast.ColumnDefinition] = {}
    for node in nodes:
        if options.setdefault(node.name, node) is not node:
            raise SqlError("42701", f'column "{node.name}" specified more than once')
        if any(constraint.kind == "identity" for constraint in node.constraints):
            raise SqlError("0A000", "identity columns are not supported on partitions")
        if names.find_column(parent, node.name) is None:
            raise SqlError("42703", f'column "{node.name}" does not exist')
    found = []
    for number, column in enumerate([column for column in parent.columns if not column.dropped], 1):
        own = inherited.column_copy(column, number)
        plain = replace(own, not_null=False, generated=False)
        defined = define_column(
            environment, child, options.get(own.name, ast.ColumnDefinition(own.name, None)), number, plain
        )
        inherited.check_generation(own, defined)
        if defined.column.not_null:
            own = replace(own, not_null=True, not_null_name=defined.column.not_null_name or own.not_null_name)
        found.append(defined._replace(column=own))
    return found


def attach(
    environment: DdlEnvironment, parent_oid: int, child_oid: int, bound: ast.PartitionBound, *, fresh: bool
) -> Work:
    """Make a table with matching columns a partition, and give it the parent's indexes and constraints.

    Args:
        fresh: The statement has created the table, which has no rows.
    """
    draft = environment.draft
    parent, child = draft.catalog.table(parent_oid), draft.catalog.table(child_oid)
    partition = partition_keys.new_partition(environment, parent, child, bound)
    default = bounds_of(parent).default
    for oid in filter(None, (child_oid, default)):
        environment.lock_tables(subtree(draft.catalog, draft.catalog.table(oid)), ACCESS_EXCLUSIVE)
    for oid in [each.foreign_table for each in parent.constraints if each.kind == "f"]:
        environment.lock_tables(subtree(draft.catalog, draft.catalog.table(oid)), FOREIGN_KEY_LEVEL)
    for referencing, _ in references_to(draft.catalog, parent):  # Their writers must learn of the new partition.
        environment.lock_tables([referencing, parent], FOREIGN_KEY_LEVEL)
    draft.put(
        replace(parent, partitions=partition_keys.with_partition(parent, partition)), replace(child, parent=parent.oid)
    )
    yield from inherited.inherit_all(environment, parent.oid, child.oid, fresh=fresh)
    triggers.inherit_triggers(environment, parent, draft.catalog.table(child.oid))
    if not fresh:
        yield from _validate(environment, child.oid, _VIOLATED, levels=None)
    if default:
        message = 'updated partition constraint for default partition "{}" would be violated by some row'
        yield from _validate(environment, default, message)


def replace_key(environment: DdlEnvironment, oid: int, key: PartitionKey) -> Work:
    """Give a table's partition key the collations of another ICU version. Raise 23514 if rows would have to move."""
    before = environment.draft.catalog.table(oid)
    table = replace(before, partition_key=key, partitions=())
    for partition in before.partitions:
        table = replace(table, partitions=partition_keys.with_partition(table, partition))
    environment.draft.put(table)
    for partition in table.partitions:
        yield from table_rewrite.as_owner(environment, table, _validate(environment, partition.table, _VIOLATED))


def _bound_test(environment: DdlEnvironment, oid: int, leaf: Table, levels: int | None) -> Callable[..., bool]:
    """Compile the bound of partition `oid` for rows of `leaf`, without the keys in between, which others may own."""
    catalog = environment.draft.catalog
    binding = StatementBinding(catalog, (), registry, environment.context)
    row_ids = new_row_ids(Query(binding), leaf)
    keys = bind_keys(binding, ancestors(catalog, catalog.table(oid))[:levels], leaf, by_number(leaf, row_ids))
    check_functions(environment.context, binding.functions)
    target = WriteTarget(table=leaf, row_ids=row_ids, generated=(), checks=(), not_null=(), indexes=(), ancestors=keys)
    return bound_test(target, oid)


def _validate(environment: DdlEnvironment, oid: int, message: str, levels: int | None = 1) -> Work:
    """Raise 23514 if the table has a row outside its bound, and make concurrent writers conflict.

    Args:
        levels: The number of ancestors whose keys are checked, or None for all.
    """
    draft = environment.draft
    for table in subtree(draft.catalog, draft.catalog.table(oid)):
        draft.hold(table)
        fits = None
        for chunk in table_rewrite.table_rows(environment, table):
            for _, row in chunk:
                fits = fits or _bound_test(environment, oid, table, levels)
                if not fits(row, environment.context):
                    raise names.table_error(environment, table, "23514", message.format(table.name))
            yield []


def _check_persistence(parent: Table, child: Table, verb: str) -> None:
    if is_temporary(parent.oid) != is_temporary(child.oid):
        own, other = ("temporary", "permanent") if is_temporary(child.oid) else ("permanent", "temporary")
        raise SqlError("42809", f'cannot {verb} a {own} relation as partition of {other} relation "{parent.name}"')


def _partitioned(environment: DdlEnvironment, oid: int) -> Table:
    table = environment.draft.catalog.table(oid)
    if table.partition_key is None:
        raise SqlError("42P17", f'table "{table.name}" is not partitioned')
    return table


def _attach_partition(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> Work:
    assert action.relation is not None
    catalog = environment.draft.catalog
    if isinstance(relation := catalog.objects[oid], Index):
        if action.bound is not None:
            raise SqlError("42P17", f'"{relation.name}" is not a partitioned table')
        inherited.attach_index(environment, relation, names.require_relation(environment, action.relation))
        return
    parent, child = _partitioned(environment, oid), names.require_table(environment, action.relation)
    names.require_owner(environment, child)
    names.require_no_pending(environment, child, "ALTER TABLE")
    if child.parent:
        raise SqlError("42809", f'"{child.name}" is already a partition')
    if child.inherits or child.children:
        raise SqlError("42809", f"cannot attach inheritance {'child' if child.inherits else 'parent'} as partition")
    inherited.require_attachable(catalog, parent, child)
    _check_persistence(parent, child, "attach")
    numbers = column_numbers(parent, child)
    for column in child.columns:
        if not column.dropped and column.number not in numbers.values():
            raise SqlError(
                "42804",
                f'table "{child.name}" contains column "{column.name}" not found in parent "{parent.name}"',
                detail="The new partition may contain only the columns present in parent.",
            )
    inherited.require_columns_and_checks(catalog, parent, child)
    for key in parent.constraints:
        if key.foreign_table == child.oid:
            reason = f'it is referenced by foreign key "{key.name}"'
            raise SqlError("0A000", f'cannot attach table "{child.name}" as a partition because {reason}')
    assert action.bound is not None
    yield from attach(environment, oid, child.oid, action.bound, fresh=False)


def _detach_partition(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> Work:
    """Execute DETACH PARTITION, after which the partition is a table of its own."""
    assert action.relation is not None
    draft = environment.draft
    parent, child = _partitioned(environment, oid), names.require_relation(environment, action.relation)
    if action.value == "concurrently" and bounds_of(parent).default:
        raise SqlError("55000", "cannot detach partitions concurrently when a default partition exists")
    if not isinstance(child, Table) or child.parent != oid:
        raise SqlError("42P01", f'relation "{child.name}" is not a partition of relation "{parent.name}"')
    # CONCURRENTLY takes a single transaction here, so there is never anything to finalize.
    if action.value == "finalize":
        detail = "There's no pending concurrent detach."
        raise SqlError("55000", f'cannot complete detaching partition "{child.name}"', detail=detail)

    # The rows leave the parent, so no foreign key may still need them. The locks keep writers from adding a reference.
    environment.lock_tables(subtree(draft.catalog, child), ACCESS_EXCLUSIVE)
    for referencing, _ in references_to(draft.catalog, parent):
        environment.lock_tables(subtree(draft.catalog, referencing), DDL_SHARE)
    for table in subtree(draft.catalog, child):
        names.require_no_pending(environment, table, "ALTER TABLE")
        draft.hold(table)
    yield from _require_unreferenced(environment, parent, child)

    # As in PostgreSQL, CONCURRENTLY leaves the former bound as a CHECK constraint.
    if action.value == "concurrently":
        yield from bound_checks.add_bound_check(environment, child)
        child = draft.catalog.table(child.oid)

    # The table keeps its copies of the parent's constraints and indexes, but loses those of the triggers.
    kept = [
        replace(each, parent=0, is_detached_copy=True)
        if each.parent and each.kind != "c" and not each.no_inherit
        else replace(each, parent=0)
        for each in child.constraints
    ]
    draft.put(
        replace(parent, partitions=tuple([each for each in parent.partitions if each.table != child.oid])),
        replace(child, parent=0, constraints=tuple(kept)),
        *[replace(index, parent=0) for index in draft.catalog.indexes_of(child)],
    )
    own = [each for each in child.triggers if not each.parent]
    triggers.put_triggers(environment, draft.catalog.table(child.oid), own)


def _require_unreferenced(environment: DdlEnvironment, parent: Table, child: Table) -> Work:
    """Raise 23503 if a foreign key that references `parent` or one of its ancestors needs a row of `child`."""
    catalog, context = environment.draft.catalog, environment.context
    numbers = column_numbers(parent, child)
    for referencing, declared in references_to(catalog, parent):
        # Point the foreign key at the partition, and look up the key of every referencing row there.
        referenced = tuple([numbers[number] for number in declared.foreign_columns])
        finder = parent_finder(catalog, child, replace(declared, foreign_table=child.oid, foreign_columns=referenced))
        find = finder.overlapping if isinstance(finder, PeriodFinder) else finder.find_all
        for leaf in leaves(catalog, referencing):
            # Each partition of the referencing table may have its columns in another order.
            places = [column_numbers(referencing, leaf)[number] - 1 for number in declared.columns]
            for chunk in table_rewrite.table_rows(environment, leaf):
                for values in [tuple([row[place] for place in places]) for _, row in chunk]:
                    # A key with a NULL references nothing.
                    key = None if None in values else in_parent_types(referencing, parent, declared, values, context)
                    if key is not None and find(environment.transaction, key):
                        columns = [leaf.columns[place] for place in places]
                        texts = [
                            value_text(each.type, value, context) for each, value in zip(columns, values, strict=True)
                        ]
                        shown = f"({', '.join([each.name for each in columns])})=({', '.join(texts)})"
                        is_shown = may_reveal_values(context.principal, referencing, declared.columns)
                        raise SqlError(
                            "23503",
                            f'removing partition "{child.name}" violates foreign key constraint "{declared.name}"',
                            detail=f'Key {shown} is still referenced from table "{referencing.name}".'
                            if is_shown
                            else None,
                        )
                yield []  # Yield after each chunk, so that other sessions can run.


HANDLERS: dict[str, Callable[[DdlEnvironment, int, ast.AlterTableAction], Work]] = {
    "attach partition": _attach_partition,
    "detach partition": _detach_partition,
}
