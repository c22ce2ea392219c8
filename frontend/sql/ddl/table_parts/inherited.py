"""What partitions and inheritance children get from a parent: copies of its columns, indexes and constraints.

Each partition has its own copy of an index or constraint, whose `parent` field names the original. Row writers, index
builds and `boreal data verify` therefore treat a partition like any table. An equivalent index or constraint that the
partition already has becomes the copy.

An inheritance child gets only columns and checks. They can come from several parents, and so correspond by name.
"""

from __future__ import annotations

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Work
from frontend.sql.ddl.stored.definitions import meaning_in
from frontend.sql.ddl.table_parts import constraints, indexes, not_null, table_rewrite
from frontend.sql.ddl.table_parts.columns import DefinedColumn
from frontend.transaction.transaction import make_readable
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, Constraint, Index, Relation, Table
from storage.catalog.partitions import all_parents, column_numbers, partitions_of, subtree


def column_copy(column: Column, number: int) -> Column:
    """Return a child's copy of a column. Identity, privileges, comments and planner settings are not inherited."""
    return replace(
        column, number=number, identity="", sequence=0, missing=None, comment=None, acl=None, statistics_target=-1,
        options={}, not_null_comment=None,
    )  # fmt: skip


def check_generation(above: Column, own: DefinedColumn) -> None:
    """Raise 42611 unless a new child's definition of a column agrees with its parent's on whether it is generated."""
    if own.column.generated and not above.generated:
        raise SqlError(
            "42611",
            f'child column "{above.name}" specifies generation expression',
            hint="A child table column cannot be generated unless its parent column is.",
        )
    has_default = own.default is not None or own.column.default is not None
    if above.generated and (own.column.identity or (has_default and not own.column.generated)):
        what = "identity" if own.column.identity else "default"
        raise SqlError("42611", f'column "{above.name}" inherits from generated column but specifies {what}')
    if own.column.generated:
        require_same_generation(above, own.column)


def require_same_generation(above: Column, own: Column, code: str = "42611") -> None:
    """Raise an error with this SQLSTATE if one of two generated columns is STORED and the other VIRTUAL."""
    if above.is_virtual != own.is_virtual:
        theirs, mine = ["VIRTUAL" if each.is_virtual else "STORED" for each in (above, own)]
        detail = f"Parent column is {theirs}, child column is {mine}."
        raise SqlError(code, f'column "{above.name}" inherits from generated column of different kind', detail=detail)


def require_attachable(catalog: Catalog, parent: Table, child: Table) -> None:
    """Raise 42P07 if `parent` is `child` or one of its descendants, or 0A000 if a trigger of `child` is in the way."""
    if parent.oid == child.oid or child.oid in all_parents(catalog, parent):
        detail = f'"{parent.name}" is already a child of "{child.name}".'
        raise SqlError("42P07", "circular inheritance not allowed", detail=detail)
    role, where = ("a partition", "on partitions")
    if parent.partition_key is None:
        role, where = ("an inheritance child", "in inheritance hierarchies")
    for trigger in child.triggers:
        if trigger.per_row and (trigger.old_table or trigger.new_table):
            message = f'trigger "{trigger.name}" prevents table "{child.name}" from becoming {role}'
            raise SqlError("0A000", message, detail=f"ROW triggers with transition tables are not supported {where}.")


def require_columns_and_checks(catalog: Catalog, parent: Table, child: Table) -> None:
    """Raise 42804, 42P21 or 42P17 unless an existing table has the columns and checks of its future parent."""
    for wanted in [each for each in parent.columns if not each.dropped]:
        column, found = f'column "{wanted.name}"', names.find_column(child, wanted.name)
        if found is None:
            raise SqlError("42804", f"child table is missing {column}")
        require_same_type(wanted, child, found)
        if wanted.not_null and not found.not_null:
            if (own_check := not_null.check_of(child, found)) is not None:
                kind = "non-inherited" if own_check.no_inherit else "NOT VALID"
                message = (
                    f'constraint "{own_check.name}" conflicts with {kind} constraint on child table "{child.name}"'
                )
                raise SqlError("42P17", message)
            raise SqlError("42804", f"{column} in child table must be marked NOT NULL")
        if wanted.generated != found.generated:
            raise SqlError("42804", f"{column} in child table must {'not ' * found.generated}be a generated column")
        require_same_generation(wanted, found, "42804")
    own = {each.name for each in child.constraints if each.kind == "c"}
    for check in [each for each in parent.constraints if each.kind == "c" and not each.no_inherit]:
        if check.is_not_null and check.name not in own:
            column_in_child = names.require_column(child, parent.columns[check.columns[0] - 1].name)
            other = not_null.check_of(child, column_in_child)
            if column_in_child.not_null or (other is not None and not other.no_inherit):
                continue  # NOT NULL corresponds by column and not by name. The child gets a copy of the check.
        if check.name not in own:
            raise SqlError("42804", f'child table is missing constraint "{check.name}"')
        _equivalent_constraint(catalog, child, check)


def require_same_type(wanted: Column, child: Table, found: Column) -> None:
    """Raise 42804 or 42P21 unless a child's column has the type and collation of its parent's."""
    if (found.type, found.typmod) != (wanted.type, wanted.typmod):
        raise SqlError("42804", f'child table "{child.name}" has different type for column "{found.name}"')
    if found.collation != wanted.collation:
        raise SqlError("42P21", f'child table "{child.name}" has different collation for column "{found.name}"')


def inherit_all(environment: DdlEnvironment, parent_oid: int, child_oid: int, *, fresh: bool) -> Work:
    """Give a new partition the indexes and constraints of its parent. `fresh` means that it has no rows."""
    catalog = environment.draft.catalog
    parent = catalog.table(parent_oid)
    for index in catalog.indexes_of(parent):
        yield from _inherit_index(environment, index, child_oid, fresh, needs_valid=True)
    for constraint in parent.constraints:
        if constraint.kind in "cf":
            yield from _inherit_constraint(environment, parent, constraint, child_oid, fresh)

    # As in PostgreSQL, the rows must also meet a foreign key that is NOT VALID, unless their table had it already.
    for before in () if fresh else subtree(catalog, catalog.table(child_oid)):
        table, known = environment.draft.catalog.table(before.oid), {each.oid for each in before.constraints}
        for key in table.constraints:
            if key.kind == "f" and key.enforced and not key.validated and key.oid not in known:
                yield from table_rewrite.validate_foreign_key(environment, table, key)


def inherit_not_null(environment: DdlEnvironment, parent: Table, child_oid: int) -> Work:
    """Give an existing table that has become a child the NOT NULL checks that `require_columns_and_checks` excused."""
    own = {each.name for each in environment.draft.catalog.table(child_oid).constraints}
    for check in parent.constraints:
        if check.is_not_null and not check.no_inherit and check.name not in own:
            yield from _inherit_constraint(environment, parent, check, child_oid, False)


def to_partitions(environment: DdlEnvironment, oid: int, added: Index | Constraint) -> Work:
    """Give every partition of the table with this OID a new index or constraint, and every child a new check."""
    parent = environment.draft.catalog.table(oid)
    if isinstance(added, Constraint) and added.kind == "c" and not added.no_inherit:
        for child in parent.children:
            yield from _inherit_constraint(environment, parent, added, child, False)
    if isinstance(added, Constraint) and added.kind not in "cf":
        added = environment.draft.catalog.index(added.index)
    for partition in parent.partitions:
        if isinstance(added, Index):
            yield from _inherit_index(environment, added, partition.table, False)
        else:
            yield from _inherit_constraint(environment, parent, added, partition.table, False)


def _owner(table: Table, index: Index) -> Constraint | None:
    return next((each for each in table.constraints if each.oid == index.constraint), None)


# ── indexes ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _renumbered(parent: Table, index: Index, child: Table) -> Index:
    numbers = column_numbers(parent, child)
    key = tuple([replace(part, number=numbers.get(part.number, 0)) for part in index.key])
    return replace(index, key=key, include=tuple([numbers[number] for number in index.include]))


def _is_equivalent(catalog: Catalog, wanted: Index, found: Index) -> bool:
    """Check whether two indexes of one table have the same entries and enforce the same rule."""
    table = catalog.table(found.table)

    def described(index: Index) -> object:
        key = [replace(part, expression=meaning_in(catalog, table, part.expression)) for part in index.key]
        fields = (
            index.method,
            index.include,
            index.unique,
            index.nulls_not_distinct,
            index.operators,
            index.temporal_key,
        )
        return key, meaning_in(catalog, table, index.predicate), fields

    return described(wanted) == described(found)


def _inherit_index(
    environment: DdlEnvironment, index: Index, child_oid: int, fresh: bool, *, needs_valid: bool = False
) -> Work:
    draft = environment.draft
    parent, child = draft.catalog.table(index.table), draft.catalog.table(child_oid)
    wanted, owner = _renumbered(parent, index, child), _owner(parent, index)
    for found in draft.catalog.indexes_of(child):
        has_owner = owner is None or (
            found.constraint and (found.primary, found.immediate) == (index.primary, index.immediate)
        )
        if (
            (found.valid or not needs_valid)
            and not found.parent
            and has_owner
            and _is_equivalent(draft.catalog, wanted, found)
        ):
            _link(environment, index, found)
            while not found.valid and (above := draft.catalog.index(found.oid).parent):
                found = replace(draft.catalog.index(above), valid=False)
                draft.put(found)
            return
    if index.primary and child.primary_key is not None:
        raise SqlError("42P16", f'multiple primary keys for table "{child.name}" are not allowed')
    if index.is_declared_primary:
        label = "pkey"
    elif index.operators and not index.temporal_key:
        label = "excl"
    else:
        label = "idx" if owner is None else "key"
    copy = replace(
        wanted,
        constraint=0 if owner is None else draft.new_oid(child_oid),
        oid=draft.new_oid(child_oid),
        name=indexes.choose_copy_name(environment, child, wanted.key, wanted.include, label),
        version=0,
        owner=child.owner,
        comment=None,
        schema=child.schema,
        table=child_oid,
        index_id=child.next_index_id,
        holds_rows=False,
        primary_added_later=index.primary,
        valid=True,
        parent=index.oid,
    )
    for _ in make_readable(environment.transaction):  # the statement reads one partition after writing another
        yield []
    if owner is not None:
        columns = tuple([column_numbers(parent, child)[number] for number in owner.columns])
        own = replace(
            owner,
            oid=copy.constraint,
            name=copy.name,
            columns=columns,
            index=copy.oid,
            comment=None,
            parent=owner.oid,
            no_inherit=False,
        )
        yield from constraints.install_key(environment, child, copy, own, fresh)
    else:
        child = indexes.attach(environment, child, copy)
        if not fresh:
            yield from table_rewrite.build_index(environment, child, copy)
    yield from to_partitions(environment, child_oid, copy)


def _link(environment: DdlEnvironment, index: Index, found: Index) -> None:
    """Attach a partition's index, and its constraint if there is one, to those of the partitioned table."""
    child = environment.draft.catalog.table(found.table)
    environment.draft.put(replace(found, parent=index.oid))
    if index.constraint and (owner := _owner(child, found)) is not None:
        environment.draft.put(
            constraints.with_replaced(child, replace(owner, parent=index.constraint, no_inherit=True))
        )


def attach_index(environment: DdlEnvironment, index: Index, found: Relation) -> None:
    """Execute ALTER INDEX … ATTACH PARTITION. The index becomes valid when every partition has a valid one."""
    catalog = environment.draft.catalog
    parent = catalog.table(index.table)
    if parent.partition_key is None:
        raise SqlError("42P17", f'index "{index.name}" is not partitioned')
    if not isinstance(found, Index):
        raise SqlError("42P17", f'"{found.name}" is not an index')
    child = catalog.table(found.table)
    for is_wrong, code, detail in (
        (
            any(other.parent == index.oid and other is not found for other in catalog.indexes_of(child)),
            "55000",
            f'Another index is already attached for partition "{child.name}".',
        ),
        (found.parent not in (0, index.oid), "55000", f'Index "{found.name}" is already attached to another index.'),
        (
            child.parent != parent.oid,
            "55000",
            f'Index "{found.name}" is not an index on any partition of table "{parent.name}".',
        ),
        (
            child.parent == parent.oid and not _is_equivalent(catalog, _renumbered(parent, index, child), found),
            "42P17",
            "The index definitions do not match.",
        ),
        (
            index.constraint and not found.constraint,
            "42P17",
            f'The index "{index.name}" belongs to a constraint in table "{parent.name}" but no constraint exists for '
            f'index "{found.name}".',
        ),
        (found.valid and index.immediate != found.immediate, "42P17", "The index definitions do not match."),
    ):
        if is_wrong:
            message = f'cannot attach index "{found.name}" as a partition of index "{index.name}"'
            raise SqlError(code, message, detail=detail)
    environment.draft.hold(parent)
    _link(environment, index, found)
    _validate_if_complete(environment, index.oid)


def _validate_if_complete(environment: DdlEnvironment, oid: int) -> None:
    catalog = environment.draft.catalog
    index = catalog.index(oid)
    children = partitions_of(catalog, catalog.table(index.table))
    if all(any(each.parent == oid and each.valid for each in catalog.indexes_of(child)) for child in children):
        environment.draft.put(replace(index, valid=True))
        if index.parent:
            _validate_if_complete(environment, index.parent)


# ── checks and foreign keys ─────────────────────────────────────────────────────────────────────────────────────────


def constraint_copy(parent: Table, constraint: Constraint, child: Table) -> Constraint:
    """Return a child's copy of a check or foreign key. It still needs an OID of its own."""
    numbers = column_numbers(parent, child)
    columns = [numbers[number] for number in constraint.columns]
    return replace(
        constraint,
        columns=tuple(sorted(columns) if constraint.kind == "c" else columns),
        on_delete_columns=tuple([numbers[number] for number in constraint.on_delete_columns]),
        comment=None,
        parent=constraint.oid if child.parent else 0,
        is_local=bool(child.parent),
        no_inherit=False,
    )


def _inherit_constraint(
    environment: DdlEnvironment, parent: Table, constraint: Constraint, child_oid: int, fresh: bool
) -> Work:
    draft = environment.draft
    child = draft.catalog.table(child_oid)
    wanted = constraint_copy(parent, constraint, child)
    if fresh and wanted.kind == "c":
        wanted = replace(wanted, validated=wanted.enforced)
    elif wanted.is_not_null and child.columns[wanted.columns[0] - 1].not_null:
        wanted, fresh = replace(wanted, validated=True), True  # The rows need no check.
    if child.inherits and (same := next((each for each in child.constraints if each.name == wanted.name), None)):
        constraints.merge_check(environment, child, same, wanted)
        return
    found = _equivalent_constraint(draft.catalog, child, wanted)
    if found is not None:
        no_inherit = found.kind == "f" and child.partition_key is None  # An attached key keeps its connoinherit.
        draft.put(constraints.with_replaced(child, replace(found, parent=constraint.oid, no_inherit=no_inherit)))
        if wanted.validated and not found.validated:
            yield from _validate_attached_key(environment, child_oid, found.oid)
        return
    name = wanted.name
    if any(each.name == name for each in child.constraints):
        addition = names.index_name_addition(child.columns[number - 1].name for number in wanted.columns)
        name = constraints.choose_name(environment, child, addition, "fkey")
    copy = replace(wanted, oid=draft.new_oid(child_oid), name=name)
    draft.put(constraints.with_constraint(child, copy))
    if copy.kind == "f":
        draft.put(constraints.referenced_by(draft.catalog.table(copy.foreign_table), child_oid))
        child = draft.catalog.table(child_oid)
        yield from constraints.begin_enforcing(environment, child, copy, validates=copy.validated and not fresh)
    elif copy.validated and not fresh:
        yield from table_rewrite.validate_constraint(environment, draft.catalog.table(child_oid), copy)
    yield from to_partitions(environment, child_oid, copy)


def _validate_attached_key(environment: DdlEnvironment, table_oid: int, key_oid: int) -> Work:
    """Validate a partition's own foreign key, and its copies, because it now serves for a valid one (23503)."""
    draft = environment.draft
    table = draft.catalog.table(table_oid)
    key = next(each for each in table.constraints if each.oid == key_oid)
    draft.put(table := constraints.with_validated(table, key))
    yield from constraints.begin_enforcing(environment, table, key, validates=True)
    for child in partitions_of(draft.catalog, table):
        for copy in [each for each in child.constraints if each.parent == key_oid and not each.validated]:
            yield from _validate_attached_key(environment, child.oid, copy.oid)


def _is_same_not_null(found: Constraint, wanted: Constraint) -> bool:
    return found.is_not_null and wanted.is_not_null and found.columns == wanted.columns


def _equivalent_constraint(catalog: Catalog, child: Table, wanted: Constraint) -> Constraint | None:
    """Return the partition's own constraint that can serve as `wanted`. Checks are matched by name.

    In a partition, a NOT NULL check is matched by its column.
    """
    for found in child.constraints:
        if wanted.kind == "f":
            same = replace(
                found,
                oid=wanted.oid,
                name=wanted.name,
                index=wanted.index,
                comment=None,
                parent=wanted.parent,
                no_inherit=False,
                is_detached_copy=wanted.is_detached_copy,
                validated=wanted.validated,
                enforced=wanted.enforced,
            )
            if found.parent or same != wanted:
                continue
            if found.enforced != wanted.enforced:
                message = f'constraint "{wanted.name}" enforceability conflicts with constraint "{found.name}"'
                raise SqlError("42P17", f'{message} on relation "{child.name}"')
            return found
        elif found.name == wanted.name or (child.parent and _is_same_not_null(found, wanted)):
            conflict = f'constraint "{found.name}" conflicts with %s constraint on child table "{child.name}"'
            if not constraints.is_same_check(catalog, child, found, wanted):
                message = f'child table "{child.name}" has different definition for check constraint "{found.name}"'
                raise SqlError("42804", message)
            if wanted.enforced and not found.enforced:
                raise SqlError("42P17", conflict.replace("%s", "NOT ENFORCED"))
            if found.no_inherit or (wanted.validated and not found.validated):
                raise SqlError("42P17", conflict.replace("%s", "non-inherited" if found.no_inherit else "NOT VALID"))
            return found
    return None
