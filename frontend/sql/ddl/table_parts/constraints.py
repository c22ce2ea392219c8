"""Adds key, exclusion, check and foreign key constraints to a table.

CREATE TABLE and ALTER TABLE share these functions. `fresh` means that the table has no rows yet, so there is nothing to
build or validate. PRIMARY KEY and UNIQUE create an index named after the constraint. An empty table stores its future
rows under the primary key. If the table already has rows, they stay where they are and the primary key is a secondary
index.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, cast

import msgspec

from frontend.access.privileges import denied
from frontend.builtin.procs import cast_between, operator_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.scopes import SYSTEM_COLUMNS
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import INDEX_OPTIONS, checked_options
from frontend.sql.ddl.environment import DdlEnvironment, Work
from frontend.sql.ddl.lock_levels import FOREIGN_KEY_LEVEL
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.ddl.stored.definitions import meaning_in
from frontend.sql.ddl.table_parts import indexes, not_null, table_rewrite
from frontend.sql.executor.key_types import is_key_compatible
from frontend.sql.parser import ast
from frontend.transaction.transaction import make_readable
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    Column,
    Constraint,
    Index,
    IndexMethod,
    MaterializedView,
    Table,
    is_temporary,
)
from storage.catalog.partitions import subtree
from storage.optimizations import ENABLED

Action = Literal["a", "r", "c", "n", "d"]
_ACTIONS: dict[str, Action] = {
    "no action": "a",
    "restrict": "r",
    "cascade": "c",
    "set null": "n",
    "set default": "d",
}


def add_constraint(environment: DdlEnvironment, table_oid: int, node: ast.Constraint, *, fresh: bool) -> Work:
    """Add one table constraint. Unless the table is `fresh` (empty), build its index or validate the rows."""
    table = environment.draft.catalog.table(table_oid)
    if node.kind == "not null":
        yield from _add_not_null(environment, table, node, fresh)
        return
    same = next((constraint for constraint in table.constraints if constraint.name == node.name), None)
    if same is not None:
        if node.kind != "check" or node.expression is None or (same.is_local and not (fresh and same.parent)):
            raise _exists(table, same)
        text = expressions.bind_row_expression(environment, node.expression, table, "CHECK", None).text
        validated, enforced = _is_validated(node, fresh), node.enforced is not False
        is_tightened = enforced and not same.enforced  # A child may enforce what its parent does not.
        if is_tightened and (table.children or table.partitions):
            raise unsupported("enforcing an inherited check in a table that has children of its own")
        if is_tightened:
            same = msgspec.structs.replace(same, enforced=True, validated=validated)
        elif enforced != same.enforced:
            message = f'constraint "{same.name}" conflicts with NOT ENFORCED constraint on relation "{table.name}"'
            raise SqlError("42P17", message)
        added = msgspec.structs.replace(same, expression=text, no_inherit=node.no_inherit, validated=validated)
        merge_check(environment, table, same, added)
        environment.draft.put(table := with_replaced(table, msgspec.structs.replace(same, is_local=True)))
        if is_tightened and validated and not fresh:
            yield from table_rewrite.validate_check(environment, table, same)
        return
    match node.kind:
        case "primary key" | "unique" if node.has_period:
            yield from _add_temporal_key(environment, table, node, fresh)
        case "primary key" | "unique":
            yield from _add_key(environment, table, node, fresh)
        case "exclusion":
            yield from _add_exclusion(environment, table, node, fresh)
        case "check":
            yield from _add_check(environment, table, node, fresh)
        case "foreign key":
            yield from _add_foreign_key(environment, table, node, fresh)
        case _:
            raise unsupported(f"{node.kind} constraint")


def _is_validated(node: ast.Constraint, fresh: bool) -> bool:
    """Check whether all rows will be known to meet a new check or foreign key."""
    return node.enforced is not False and (fresh or not node.not_valid)


def _exists(table: Table, constraint: Constraint) -> SqlError:
    return SqlError("42710", f'constraint "{constraint.name}" for relation "{table.name}" already exists')


def is_same_check(catalog: Catalog, table: Table, found: Constraint, check: Constraint) -> bool:
    """Check whether a constraint of the table is a check that means the same as `check` does for the table's rows."""
    meanings = [meaning_in(catalog, table, each.expression) for each in (found, check)]
    return found.kind == "c" and meanings[0] == meanings[1]


def merge_check(environment: DdlEnvironment, table: Table, found: Constraint, added: Constraint) -> None:
    """Let a child's constraint serve as a new check of the same name. Raise 42710 or 42P17 if it cannot."""
    if not is_same_check(environment.draft.catalog, table, found, added):
        raise _exists(table, found)
    for is_wrong, kind in (
        (found.no_inherit, "non-inherited"),
        (added.no_inherit, "inherited"),
        (added.enforced and not found.enforced, "NOT ENFORCED"),
        (added.validated and not found.validated, "NOT VALID"),
    ):
        if is_wrong:
            message = f'constraint "{found.name}" conflicts with {kind} constraint on relation "{table.name}"'
            raise SqlError("42P17", message)
    environment.context.notice("00000", f'merging constraint "{found.name}" with inherited definition')


def with_constraint(table: Table, constraint: Constraint) -> Table:
    """Return the table with a constraint added. Constraints are sorted by name, which is the check order.

    Raises:
        SqlError: 42P16 for a NO INHERIT check on a partitioned table, which has no rows of its own.
    """
    if constraint.kind == "c" and constraint.no_inherit and table.partition_key is not None:
        if constraint.is_not_null:
            raise SqlError("0A000", "not-null constraints on partitioned tables cannot be NO INHERIT")
        raise SqlError("42P16", f'cannot add NO INHERIT constraint to partitioned table "{table.name}"')
    ordered = sorted((*table.constraints, constraint), key=lambda item: item.name)
    return msgspec.structs.replace(table, constraints=tuple(ordered))


def with_replaced(table: Table, constraint: Constraint) -> Table:
    """Return the table with `constraint` in place of the constraint that has its OID."""
    replaced = [constraint if each.oid == constraint.oid else each for each in table.constraints]
    return msgspec.structs.replace(table, constraints=tuple(replaced))


def with_validated(table: Table, constraint: Constraint) -> Table:
    """Return the table with one of its constraints marked as validated."""
    return with_replaced(table, msgspec.structs.replace(constraint, validated=True))


def choose_name(environment: DdlEnvironment, table: Table, addition: str | None, label: str) -> str:
    """Generate a constraint name. Like PostgreSQL, avoid the names of all table constraints in the schema."""
    return names.choose_name(
        table.name, addition, label, lambda name: names.has_constraint(environment, table.schema, name)
    )


# ── keys ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def _add_key(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    """Add a primary key or unique constraint. With USING INDEX it adopts that index, and otherwise builds its own."""
    primary = node.kind == "primary key"
    if primary and node.deferrable:
        raise unsupported("DEFERRABLE PRIMARY KEY", position=node.position)
    if primary and table.primary_key is not None:
        raise SqlError("42P16", f'multiple primary keys for table "{table.name}" are not allowed')
    if node.tablespace not in (None, "pg_default"):
        raise SqlError("42704", f'tablespace "{node.tablespace}" does not exist')
    if node.index is not None:
        if table.partition_key is not None:
            raise SqlError("0A000", "ALTER TABLE / ADD CONSTRAINT USING INDEX is not supported on partitioned tables")
        yield from _adopt_index(environment, table, node, primary)
        return

    # A primary key makes its columns NOT NULL, but does not validate such a constraint that they already have.
    columns = _key_columns(table, node)
    if primary:
        not_null.require_valid_for_key(table, columns)
    constraint_oid = environment.draft.new_oid(table.oid)
    index = indexes.index_record(
        environment,
        table,
        [indexes.element_of(column.name) for column in columns],
        name=node.name,
        label="pkey" if primary else "key",
        including=[indexes.element_of(name) for name in node.including],
        unique=True,
        nulls_not_distinct=not node.nulls_distinct,
        options=checked_options(node.options, INDEX_OPTIONS["btree"]),
        primary=primary,
        constraint=constraint_oid,
        immediate=not node.deferrable,
    )
    yield from install_key(environment, table, index, _key_constraint(index, node), fresh)


def install_key(environment: DdlEnvironment, table: Table, index: Index, constraint: Constraint, fresh: bool) -> Work:
    """Add a constraint and its new index to the table, and build the index unless the table is `fresh` (empty)."""
    primary = index.primary
    changed = indexes.attach(environment, with_constraint(table, constraint), index)
    if primary and (fresh or (yield from table_rewrite.is_empty(environment, changed))):
        if not fresh:  # Older snapshots and other transactions may still see rows in the old storage.
            changed = table_rewrite.in_new_storage(environment, changed, only_moves=True)
        changed = msgspec.structs.replace(with_not_null(changed, index), next_index_id=table.next_index_id)
        environment.draft.put(*table_rewrite.under_primary_key(environment, changed))
    elif not fresh:
        yield from table_rewrite.build_index(environment, changed, index)
        if primary:
            changed = with_not_null(environment.draft.catalog.table(table.oid), index)
            environment.draft.put(changed)
            if not ENABLED.late_keys:
                for _ in make_readable(environment.transaction):
                    yield []
                yield from table_rewrite.cluster_on_primary_key(environment, changed)


def _key_constraint(index: Index, node: ast.Constraint) -> Constraint:
    return Constraint(
        oid=index.constraint,
        name=index.name,
        kind="p" if index.primary else "u",
        columns=tuple(part.number for part in index.key),
        index=index.oid,
        deferrable=node.deferrable,
        initially_deferred=node.initially_deferred,
    )


def with_not_null(table: Table, index: Index) -> Table:
    """Return the table with the key columns of `index` marked NOT NULL."""
    numbers = {part.number for part in index.key}
    for number in sorted(numbers):
        not_null.require_inheritable(table, table.columns[number - 1])
    marked = [
        msgspec.structs.replace(column, not_null=True) if column.number in numbers else column
        for column in table.columns
    ]
    return msgspec.structs.replace(table, columns=tuple(marked))


def _key_columns(table: Table, node: ast.Constraint) -> list[Column]:
    what = "primary key" if node.kind == "primary key" else "unique"
    found: list[Column] = []
    for name in node.columns:
        column = names.find_column(table, name)
        if column is None:
            raise SqlError("42703", f'column "{name}" named in key does not exist', position=node.position)
        if column in found:
            raise SqlError("42701", f'column "{name}" appears twice in {what} constraint', position=node.position)
        found.append(column)
    for name in node.including:
        if names.find_column(table, name) is None:
            raise SqlError("42703", f'column "{name}" named in key does not exist', position=node.position)
    return found


def _adopt_index(environment: DdlEnvironment, table: Table, node: ast.Constraint, primary: bool) -> Work:
    """Execute ADD PRIMARY KEY | UNIQUE USING INDEX.

    The constraint takes over an existing unique index, which is renamed to the constraint's name.
    """
    catalog = environment.draft.catalog
    found = catalog.relation(table.schema, node.index or "")
    if not isinstance(found, Index):
        raise SqlError("42704", f'index "{node.index}" does not exist', position=node.position)
    if found.constraint:
        raise SqlError("55000", f'index "{found.name}" is already associated with a constraint')
    if found.table != table.oid:
        raise SqlError("55000", f'index "{found.name}" does not belong to table "{table.name}"')
    if not found.valid:
        raise SqlError("55000", f'index "{found.name}" is not valid', position=node.position)
    if node.deferrable and (found.parent or _is_referenced(environment, found)):
        raise unsupported("making the index of a foreign key or partitioned index DEFERRABLE", position=node.position)
    detail = "Cannot create a primary key or unique constraint using such an index."
    if not found.unique:
        raise SqlError("42809", f'"{found.name}" is not a unique index', detail=detail)
    if any(part.expression is not None for part in found.key):
        raise SqlError("42809", f'index "{found.name}" contains expressions', detail=detail)
    if found.predicate is not None:
        raise SqlError("42809", f'"{found.name}" is a partial index', detail=detail)
    if any(part.descending or part.nulls_first or part.operator_class or part.collation for part in found.key):
        raise SqlError(
            "42809",
            f'index "{found.name}" column number 1 does not have default sorting behavior',
            detail=detail,
        )
    name = node.name or found.name
    if name != found.name:
        environment.context.notice(
            "00000", f'ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index "{found.name}" to "{name}"'
        )
        names.check_free_name(environment, table.schema, name)
    if primary and found.nulls_not_distinct:
        raise SqlError("42P16", "primary keys cannot use NULLS NOT DISTINCT indexes")
    constraint_oid = environment.draft.new_oid(table.oid)
    index = msgspec.structs.replace(
        found, name=name, constraint=constraint_oid, primary_added_later=primary, immediate=not node.deferrable
    )
    changed = with_constraint(table, _key_constraint(index, node))
    environment.draft.put(with_not_null(changed, index) if primary else changed, index)
    if primary:
        columns = [table.columns[number - 1] for number in sorted({part.number for part in found.key})]
        yield from table_rewrite.validate_not_null(environment, table, *[each for each in columns if not each.not_null])
    if node.deferrable:  # its entries have the format of a non-unique index
        yield from indexes.rebuild_index(environment, index.oid, concurrently=False)


def _is_referenced(environment: DdlEnvironment, index: Index) -> bool:
    tables = (each for each in environment.draft.catalog.mentioning(index.oid) if isinstance(each, Table))
    return any(each.kind == "f" and each.index == index.oid for table in tables for each in table.constraints)


# ── exclusion constraints ───────────────────────────────────────────────────────────────────────────────────────────


def _add_temporal_key(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    """Add a key WITHOUT OVERLAPS, as an exclusion constraint. ALTER TABLE has made a primary key's columns NOT NULL."""
    columns = _key_columns(table, node)
    if len(columns) < 2:
        raise SqlError("42601", "constraint using WITHOUT OVERLAPS needs at least two columns")
    if not node.nulls_distinct:
        raise unsupported("NULLS NOT DISTINCT with WITHOUT OVERLAPS", position=node.position)
    for column in columns if node.kind == "primary key" else ():
        not_null.require_inheritable(table, column)
        table = with_column(table, not_null.with_flag(column, None))
    as_exclusion = msgspec.structs.replace(
        node,
        exclusion_method="gist",
        exclusion_elements=[indexes.element_of(each.name) for each in columns],
        exclusion_operators=[ast.OperatorName("&&" if each is columns[-1] else "=") for each in columns],
    )
    indexes.require_period(environment, columns[-1])
    yield from _add_exclusion(environment, table, as_exclusion, fresh)


def _add_exclusion(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    if node.tablespace not in (None, "pg_default"):
        raise SqlError("42704", f'tablespace "{node.tablespace}" does not exist')
    method = cast(IndexMethod, node.exclusion_method or "btree")
    including = [indexes.element_of(name) for name in node.including]
    indexes.check_method(method)
    indexes.check_features(method, node.exclusion_elements, including)
    if method not in ("btree", "hash", "gist", "spgist"):
        raise SqlError("0A000", f'access method "{method}" does not support exclusion constraints')
    index = indexes.index_record(
        environment,
        table,
        node.exclusion_elements,
        name=node.name,
        label={"primary key": "pkey", "unique": "key", "exclusion": "excl"}[node.kind],
        including=including,
        predicate=node.where,
        options=checked_options(node.options, INDEX_OPTIONS[method]),
        constraint=environment.draft.new_oid(table.oid),
        immediate=not node.deferrable,
        method=method,
    )

    # Whatever the method, the entries are sorted, so that a check can find the neighbors of a row.
    index = msgspec.structs.replace(
        index, structure="", operators=tuple([each.name for each in node.exclusion_operators])
    )
    if node.has_period:
        index = msgspec.structs.replace(index, temporal_key="p" if node.kind == "primary key" else "u")
    indexes.check_exclusion(environment, index)

    # The constraint lists all columns that it reads, since a change to any of them needs a new check.
    texts = [text for text in (index.predicate, *[part.expression for part in index.key]) if text is not None]
    read = {part.number for part in index.key}.union(
        *[expressions.columns_of_text(environment, text, table) for text in texts]
    )
    constraint = msgspec.structs.replace(_key_constraint(index, node), kind="x", columns=tuple(sorted(read - {0})))
    yield from install_key(environment, table, index, constraint, fresh)


# ── checks ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _add_not_null(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    """Add NOT NULL to a new table, or one that is NOT VALID or NO INHERIT to any. A column has only one."""
    column = names.require_column(table, node.columns[0])
    check = not_null.check_of(table, column)
    is_inherited = bool(table.parent or table.inherits)
    if (column.not_null and node.no_inherit) or (check is not None and check.no_inherit != node.no_inherit):
        if fresh and not is_inherited:
            message = f'conflicting NO INHERIT declaration for not-null constraint on column "{column.name}"'
            raise SqlError("42601", message)
        raise not_null.conflict(table, not_null.name_of(table, column) if check is None else check.name)

    # A new child's name for the constraint replaces that of its parent.
    if fresh and not is_inherited:
        not_null.require_one_name(column.not_null_name if check is None else check.name, node.name)
    elif fresh and column.not_null and node.name:
        column = msgspec.structs.replace(column, not_null_name=node.name)

    if column.not_null or (fresh and not node.no_inherit):
        environment.draft.put(with_column(table, not_null.with_flag(column, node.name)))
    elif check is not None:
        environment.draft.put(with_replaced(table, msgspec.structs.replace(check, is_local=True)))
    else:
        name = node.name or choose_name(environment, table, column.name, "not_null")
        as_check = msgspec.structs.replace(node, name=name, expression=not_null.condition(column))
        yield from _add_check(environment, table, as_check, fresh)


def _add_check(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    assert node.expression is not None
    bound = expressions.bind_row_expression(environment, node.expression, table, "CHECK", None)
    name = node.name
    if name is None:
        used = sorted(bound.columns)
        column = table.columns[used[0] - 1].name if len(used) == 1 else None
        name = choose_name(environment, table, column, "check")
    constraint = Constraint(
        oid=environment.draft.new_oid(table.oid),
        name=name,
        kind="c",
        columns=tuple(sorted(bound.columns)),
        expression=bound.text,
        validated=_is_validated(node, fresh),
        enforced=node.enforced is not False,
        no_inherit=node.no_inherit,
        is_not_null=node.kind == "not null",
    )
    changed = with_constraint(table, constraint)
    environment.draft.put(changed)
    if constraint.validated and not fresh:
        yield from table_rewrite.validate_check(environment, changed, constraint)


# ── foreign keys ────────────────────────────────────────────────────────────────────────────────────────────────────


def _add_foreign_key(environment: DdlEnvironment, table: Table, node: ast.Constraint, fresh: bool) -> Work:
    """Add a foreign key, and check the existing rows unless it is NOT VALID or the table is new (`fresh`)."""
    reference = node.references
    assert reference is not None
    schema = names.schema_of(environment, table)
    # PostgreSQL looks the table up by name again, which requires USAGE on its schema.
    environment.context.principal.require_schema(schema, "U")
    found = names.require_relation(environment, reference.relation)
    if not isinstance(found, Table) or isinstance(found, MaterializedView):
        raise SqlError("42809", f'referenced relation "{found.name}" is not a table')
    check_persistence(table, found)

    # Pair the columns with those of a unique index. The name comes before the type check, whose error shows it.
    columns = [_foreign_column(table, name) for name in node.columns]
    index, referenced = _referenced_temporal_key(environment, found, node) or _referenced_key(
        environment, found, reference.columns
    )
    if len(columns) != len(referenced):
        raise SqlError(
            "42830",
            "number of referencing and referenced columns for foreign key disagree",
        )
    require_references(environment, found, referenced)
    name = node.name
    if name is None:
        name = choose_name(environment, table, names.index_name_addition(column.name for column in columns), "fkey")
    for column in columns:
        _check_generated_action(column, reference)
    _check_types(environment, name, columns, referenced, has_period=node.has_period)

    # ON DELETE SET NULL or SET DEFAULT can be limited to some of the key's columns.
    on_delete_columns: list[int] = []
    for column_name in reference.on_delete_columns:
        column = _foreign_column(table, column_name)
        if column.number not in [item.number for item in columns]:
            raise SqlError(
                "42P10",
                f'column "{column_name}" referenced in ON DELETE SET action must be part of foreign key',
            )
        if column.number not in on_delete_columns:
            on_delete_columns.append(column.number)

    constraint = Constraint(
        oid=environment.draft.new_oid(table.oid),
        name=name,
        kind="f",
        columns=tuple(column.number for column in columns),
        index=index.oid,
        foreign_table=found.oid,
        foreign_columns=tuple(column.number for column in referenced),
        on_update=_ACTIONS[reference.on_update],
        on_delete=_ACTIONS[reference.on_delete],
        on_delete_columns=tuple(on_delete_columns),
        match_full=reference.match == "full",
        deferrable=node.deferrable,
        initially_deferred=node.initially_deferred,
        validated=_is_validated(node, fresh),
        enforced=node.enforced is not False,
        has_period=node.has_period,
    )

    # The referenced table lists the tables that reference it. For a self-reference, both changes are to one record.
    changed = with_constraint(table, constraint)
    if found.oid == table.oid:
        changed = referenced_by(changed, table.oid)
        environment.draft.put(changed)
    else:
        environment.draft.put(changed, referenced_by(found, table.oid))
    yield from begin_enforcing(environment, changed, constraint, validates=constraint.validated and not fresh)


def begin_enforcing(environment: DdlEnvironment, table: Table, constraint: Constraint, *, validates: bool) -> Work:
    """Make the writers of the table that a new foreign key references check it. Raise 23503 if validation fails."""
    draft = environment.draft
    tables = subtree(draft.catalog, draft.catalog.table(constraint.foreign_table))
    environment.lock_tables(tables, FOREIGN_KEY_LEVEL)
    for referenced in tables:
        draft.hold(referenced)
    if validates:
        yield from table_rewrite.validate_foreign_key(environment, table, constraint)


def check_persistence(table: Table, referenced: Table) -> None:
    """Raise 42P16 if the persistence (temporary, unlogged, permanent) of the two tables is incompatible.

    Referenced rows must not be able to disappear while the referencing rows remain.
    """
    if is_temporary(table.oid):
        if not is_temporary(referenced.oid):
            raise SqlError("42P16", "constraints on temporary tables may reference only temporary tables")
    elif table.unlogged:
        if is_temporary(referenced.oid):
            raise SqlError("42P16", "constraints on unlogged tables may reference only permanent or unlogged tables")
    elif is_temporary(referenced.oid) or referenced.unlogged:
        raise SqlError("42P16", "constraints on permanent tables may reference only permanent tables")


def require_references(environment: DdlEnvironment, table: Table, columns: Sequence[Column]) -> None:
    """Raise 42501 unless the current role has REFERENCES on the table or on each of the columns."""
    principal = environment.context.principal
    if "x" not in principal.relation_privileges(table) and not all(
        "x" in principal.column_privileges(table, column.number) for column in columns
    ):
        raise denied("table", table.name)


def referenced_by(table: Table, other: int) -> Table:
    """Return the table with a note that the table with OID `other` has a foreign key to it."""
    if other in table.referenced_by:
        return table
    return msgspec.structs.replace(table, referenced_by=(*table.referenced_by, other))


def forget_reference(environment: DdlEnvironment, table_oid: int, referenced_oid: int) -> None:
    """Remove a table from `referenced_by` of a table to which it no longer has a foreign key."""
    current = environment.draft.catalog.objects.get(referenced_oid)
    if isinstance(current, Table):
        others = tuple(oid for oid in current.referenced_by if oid != table_oid)
        environment.draft.put(msgspec.structs.replace(current, referenced_by=others))


def _foreign_column(table: Table, name: str) -> Column:
    column = names.find_column(table, name)
    if column is None:
        if name in SYSTEM_COLUMNS:
            raise SqlError("0A000", "system columns cannot be used in foreign keys")
        raise SqlError("42703", f'column "{name}" referenced in foreign key constraint does not exist')
    return column


def _check_generated_action(column: Column, reference: ast.ForeignKey) -> None:
    if not column.generated:
        return
    for event, action in (("ON UPDATE", reference.on_update), ("ON DELETE", reference.on_delete)):
        refused = ("cascade", "set null", "set default") if event == "ON UPDATE" else ("set null", "set default")
        if action in refused:
            raise SqlError("42601", f"invalid {event} action for foreign key constraint containing generated column")


def _referenced_temporal_key(
    environment: DdlEnvironment, table: Table, node: ast.Constraint
) -> tuple[Index, list[Column]] | None:
    """Return (index, columns) of the key that a foreign key with PERIOD references, or None if it has no PERIOD.

    Raises:
        SqlError: 42830 unless the two sides agree on PERIOD, 0A000 for an action other than NO ACTION.
    """
    reference = node.references
    assert reference is not None
    if reference.has_period != node.has_period and reference.columns:
        sides = ("referencing", "referenced") if node.has_period else ("referenced", "referencing")
        raise SqlError("42830", f"foreign key uses PERIOD on the {sides[0]} table but not the {sides[1]} table")

    # As for other keys, the order of the columns is free, except for the period.
    every = environment.draft.catalog.indexes_of(table)
    numbers = [_foreign_column(table, name).number for name in reference.columns]
    for index in [each for each in every if each.temporal_key and each.valid]:
        parts = [part.number for part in index.key]
        is_same = sorted(parts) == sorted(numbers) and (parts[-1] == numbers[-1] or not node.has_period)
        if is_same or (not numbers and index.temporal_key == "p"):
            break
    else:
        if not node.has_period:
            return None
        if numbers:
            message = f'there is no unique constraint matching given keys for referenced table "{table.name}"'
            raise SqlError("42830", message)
        _referenced_key(environment, table, [])
        raise SqlError("42830", "foreign key uses PERIOD on the referencing table but not the referenced table")

    if not node.has_period:
        if not numbers:
            raise SqlError("42830", "foreign key uses PERIOD on the referenced table but not the referencing table")
        if any(each.unique and {part.number for part in each.key} == set(numbers) for each in every):
            return None
        raise SqlError("42830", "foreign key must use PERIOD when referencing a primary key using WITHOUT OVERLAPS")
    if not index.immediate:
        raise SqlError("55000", f'cannot use a deferrable unique constraint for referenced table "{table.name}"')
    for event, action in (("ON UPDATE", reference.on_update), ("ON DELETE", reference.on_delete)):
        if action != "no action":
            raise SqlError("0A000", f"unsupported {event} action for foreign key constraint using PERIOD")
    return index, [table.columns[number - 1] for number in numbers or parts]


def _referenced_key(environment: DdlEnvironment, table: Table, columns: list[str]) -> tuple[Index, list[Column]]:
    """Return (unique index, columns) for the referenced columns. An empty list means the primary key."""
    catalog = environment.draft.catalog
    if not columns:
        key = table.primary_key
        if key is None:
            raise SqlError("42704", f'there is no primary key for referenced table "{table.name}"')
        return catalog.index(key.index), [table.columns[number - 1] for number in key.columns]

    referenced = [_foreign_column(table, name) for name in columns]
    numbers = [column.number for column in referenced]
    if len(set(numbers)) != len(numbers):
        raise SqlError("42830", "foreign key referenced-columns list must not contain duplicates")

    # The index must be unique on exactly these columns, in any order. An index that matches but cannot be used is
    # remembered for the error message.
    deferrable, refused = False, None
    for index in catalog.indexes_of(table):
        parts = [part.number for part in index.key]
        is_usable = index.unique and index.valid and index.predicate is None
        if not is_usable or 0 in parts or sorted(parts) != sorted(numbers):  # Column number 0 is an expression.
            continue
        if not index.immediate:
            deferrable = True
            continue
        if not index.has_own_equality:
            return index, referenced
        refused = index
    if refused is not None:
        raise _not_referable(refused)
    if deferrable:
        raise SqlError("55000", f'cannot use a deferrable unique constraint for referenced table "{table.name}"')
    raise SqlError("42830", f'there is no unique constraint matching given keys for referenced table "{table.name}"')


def _not_referable(index: Index) -> SqlError:
    return unsupported(f'a foreign key to the index "{index.name}" with an operator class of another type')


def _check_types(
    environment: DdlEnvironment, name: str, columns: list[Column], referenced: list[Column], *, has_period: bool
) -> None:
    types = Types(environment.draft.catalog)
    for place, (column, target) in enumerate(zip(columns, referenced, strict=True), 1):
        mine, theirs = types.plain(column.type), types.plain(target.type)
        if has_period and place == len(columns):
            if types.base(column.type)[0] == types.base(target.type)[0]:
                continue
        elif (
            is_key_compatible(mine, theirs)
            or operator_named("=", theirs, mine) is not None
            or (cast := cast_between(mine, theirs)) is not None
            and cast.context == "i"
        ):
            continue
        raise SqlError(
            "42804",
            f'foreign key constraint "{name}" cannot be implemented',
            detail=f'Key columns "{column.name}" and "{target.name}" are of incompatible types: '
            f"{types.name(column.type)} and {types.name(target.type)}.",
        )


def check_reference_types(environment: DdlEnvironment, table: Table, column: Column) -> list[tuple[int, Constraint]]:
    """Return (referencing table OID, constraint) for each foreign key that involves the column.

    Raises:
        SqlError: 42804 if the column's new type is incompatible with one of these foreign keys.
    """
    catalog = environment.draft.catalog
    found: list[tuple[int, Constraint]] = []
    for oid in {table.oid, *table.referenced_by}:
        child = table if oid == table.oid else catalog.table(oid)
        for constraint in child.constraints:
            if constraint.kind != "f":
                continue
            parent = table if constraint.foreign_table == table.oid else catalog.table(constraint.foreign_table)
            if (child is table and column.number in constraint.columns) or (
                parent is table and column.number in constraint.foreign_columns
            ):
                _check_types(
                    environment,
                    constraint.name,
                    [child.columns[number - 1] for number in constraint.columns],
                    [parent.columns[number - 1] for number in constraint.foreign_columns],
                    has_period=constraint.has_period,
                )
                if isinstance(index := catalog.objects.get(constraint.index), Index) and index.has_own_equality:
                    raise _not_referable(index)
                found.append((oid, constraint))
    return found
