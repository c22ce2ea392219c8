"""The ALTER TABLE actions on columns.

ADD COLUMN does not touch existing rows: a stored row that is too short reads as the column's `missing` value. The table
is rewritten only if the default differs from row to row (nextval, random, identity, a generation expression). DROP
COLUMN only marks the column in the catalog. ALTER TYPE rewrites the table unless the stored values stay the same
(varchar to text, or to a longer varchar).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.evaluation.ddl_report import COMPUTED_DEFAULT, CONVERTED_COLUMN
from frontend.locks.modes import ACCESS_EXCLUSIVE
from frontend.sql.binder.coercion import cast_path
from frontend.sql.binder.definitions import casts_of
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import Types
from frontend.sql.compiler.row_functions import Row
from frontend.sql.ddl import names
from frontend.sql.ddl.dependencies import DropTarget, Removal, describe_relation
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.names import report_duplicate, report_missing
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.ddl.table_parts import constraints, not_null, table_rewrite
from frontend.sql.ddl.table_parts.columns import (
    COLUMNS_MAX,
    column_type,
    define_column,
    define_identity,
    table_constraints,
    with_default,
    with_locale,
)
from frontend.sql.ddl.table_parts.indexes import rebound_index
from frontend.sql.ddl.table_parts.sequences import altered
from frontend.sql.parser import ast
from frontend.sql.parser.ast.base import same
from frontend.sql.planner.statistics import forget_columns
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.publications import identity_index, needed_columns
from frontend.transaction.transaction import make_readable
from frontend.types import oids
from frontend.types.representations import checked_value
from storage.catalog.objects import (
    AnyView,
    CatalogObject,
    Column,
    Constraint,
    Domain,
    Index,
    Routine,
    Sequence,
    Table,
    View,
)
from storage.catalog.partitions import sole_copies, subtree
from storage.catalog.type_oids import is_user_type

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment, Work

    Action = ast.AlterTableAction
    Handler = Callable[[DdlEnvironment, int, Action], Work]


# ── adding and dropping ─────────────────────────────────────────────────────────────────────────────────────────────


def _add_column(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    assert action.column is not None
    draft = environment.draft
    table = draft.catalog.table(oid)
    name = action.column.name
    if names.find_column(table, name) is not None:
        report_duplicate(
            environment,
            "42701",
            f'column "{name}" of relation "{table.name}" already exists',
            skips=action.if_not_exists,
        )
        return
    if len(table.columns) >= COLUMNS_MAX:
        raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
    defined = define_column(environment, table, action.column, len(table.columns) + 1)
    if defined.sequence is not None:
        draft.put(defined.sequence)
    column = defined.column
    whole = msgspec.structs.replace(table, columns=(*table.columns, column))
    column = with_default(environment, whole, column, defined.default)
    whole = with_column(whole, column)
    for node in table_constraints(defined.constraints):
        yield from _stay_readable(environment)
        if node.kind == "primary key":
            if table.primary_key is not None:
                raise SqlError("42P16", f'multiple primary keys for table "{table.name}" are not allowed')
            column = msgspec.structs.replace(column, not_null=True)
    whole = with_column(whole, column)
    yield from fill_new_column(environment, table, whole, column)
    for node in table_constraints(defined.constraints):
        yield from constraints.add_constraint(environment, oid, node, fresh=False)


def _stay_readable(environment: DdlEnvironment) -> Work:
    """Do without the write-only buffer, because the statement reads rows or calls functions outside its rewrite."""
    for _ in make_readable(environment.transaction):
        yield []


def fill_new_column(environment: DdlEnvironment, before: Table, after: Table, column: Column) -> Work:
    """Give existing rows a value for the new column: one constant, a value computed per row, or NULL."""
    draft = environment.draft
    default = Types(draft.catalog).default_of(column) or ("NULL" if is_user_type(column.type) else None)
    if column.generated:
        compute = expressions.row_function(environment, [column.default or "NULL"], after, [column])
    elif column.identity:
        context = environment.context

        def compute(_: Row) -> tuple[Any, ...]:
            return (context.sequence_functions.next_identity_value(column.sequence),)
    elif default is not None:
        volatility = expressions.volatility_of_text(environment, default, column)
        compute = expressions.row_function(environment, [default], after, [column])
        if volatility != "v":
            if _has_constraints(environment, column.type):
                table_rewrite.announce(environment, before, COMPUTED_DEFAULT)
            yield from _stay_readable(environment)
            try:
                value = compute([None] * len(after.columns))[0]
            except SqlError:  # A domain rejects the value. That is an error only if the table has rows.
                draft.put(after)
                for chunk in table_rewrite.table_rows(environment, after):
                    if chunk:
                        raise
                return
            missing = None if value is None else checked_value(value, column)
            changed = with_column(after, msgspec.structs.replace(column, missing=missing))
            draft.put(changed)
            if value is None and column.not_null:
                yield from table_rewrite.require_empty(environment, changed, column)
            return
    else:
        draft.put(after)
        if column.not_null:
            yield from table_rewrite.require_empty(environment, after, column)
        return

    def extend(row: list[Any]) -> list[Any]:
        row.append(None)
        row[-1] = compute(row)[0]
        if row[-1] is None and column.not_null:
            raise table_rewrite.contains_null(environment, after, column)
        return row

    draft.put(after)
    table_rewrite.announce(environment, after, COMPUTED_DEFAULT)
    visible = draft.catalog
    after = table_rewrite.in_new_storage(environment, after)
    draft.put(after)
    yield from table_rewrite.rewrite_rows(environment, before, after, extend, visible)


def _drop_column(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    table = environment.draft.catalog.table(oid)
    name = action.name or ""
    column = names.find_column(table, name)
    if column is None:
        report_missing(
            environment, "42703", f'column "{name}" of relation "{table.name}" does not exist', skips=action.if_exists
        )
        return
    dropped = [(table, column), *sole_copies(environment.draft.catalog, table, column)]
    targets = [DropTarget("column", owner.oid, each.number) for owner, each in dropped]
    Removal(environment, cascade=action.cascade).run(*targets)
    for owner, _ in dropped:
        yield from table_rewrite.release_row_key(environment, owner)


# ── defaults and identity ───────────────────────────────────────────────────────────────────────────────────────────


@as_generator
def _set_default(environment: DdlEnvironment, oid: int, action: Action) -> None:
    relation = environment.draft.catalog.objects[oid]
    assert isinstance(relation, Table | View)
    column = names.require_column(relation, action.name or "")
    if column.identity or column.generated:
        kind, clause = ("an identity", "IDENTITY") if column.identity else ("a generated", "EXPRESSION")
        hint = None if action.kind == "set default" else f"Use ALTER TABLE ... ALTER COLUMN ... DROP {clause} instead."
        raise SqlError("42601", f'column "{column.name}" of relation "{relation.name}" is {kind} column', hint=hint)
    text: str | None = None
    if action.expression is not None:
        bound = expressions.bind_default(environment, action.expression, column)
        text = None if bound.is_null else bound.text
    environment.draft.put(with_column(relation, msgspec.structs.replace(column, default=text)))


@as_generator
def _drop_expression(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    if not column.generated:
        message = f'column "{column.name}" of relation "{table.name}" is not a stored generated column'
        report_missing(environment, "55000", message, skips=action.if_exists)
        return
    if column.is_virtual:
        detail = f'Column "{column.name}" of relation "{table.name}" is a virtual generated column.'
        message = "ALTER TABLE / DROP EXPRESSION is not supported for virtual generated columns"
        raise SqlError("0A000", message, detail=detail)
    environment.draft.put(with_column(table, msgspec.structs.replace(column, generated=False, default=None)))


def _set_expression(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    """Give a generated column another expression, compute it for all rows, and check the constraints on it again."""
    draft = environment.draft
    before, visible = draft.catalog.table(oid), draft.catalog
    column = names.require_column(before, action.name or "")
    if not column.generated:
        raise SqlError("55000", f'column "{column.name}" of relation "{before.name}" is not a generated column')
    changed = with_default(environment, before, column, action.expression)
    after = with_column(before, changed)
    references = constraints.check_reference_types(environment, after, changed)
    _lock_references(environment, references)
    checks = [each for each in table_rewrite.checks_with_routines(environment, after) if column.number in each.columns]
    if references or checks:
        yield from _stay_readable(environment)
    compute = expressions.row_function(environment, [changed.default or "NULL"], after, [changed])

    def recompute(row: list[Any]) -> list[Any]:
        row[column.number - 1] = compute(row)[0]
        return row

    if not column.is_virtual:
        table_rewrite.announce(environment, before, COMPUTED_DEFAULT)
    forget_columns(environment.transaction, before, {column.number})
    after = table_rewrite.in_new_storage(environment, after)
    draft.put(after)
    yield from table_rewrite.rewrite_rows(environment, before, after, recompute, visible)
    yield from _validate_rewritten(environment, oid, checks, references)


def _lock_references(environment: DdlEnvironment, references: Iterable[tuple[int, Constraint]]) -> None:
    """Lock both sides of some foreign keys, given as (OID of the referencing table, constraint)."""
    catalog = environment.draft.catalog
    for child, constraint in references:
        parents = subtree(catalog, catalog.table(constraint.foreign_table))
        environment.lock_tables([catalog.table(child), *parents], ACCESS_EXCLUSIVE)


def _validate_rewritten(
    environment: DdlEnvironment, oid: int, checks: list[Constraint], references: Iterable[tuple[int, Constraint]]
) -> Work:
    """Validate the checks and foreign keys that the rewrite of a table could not."""
    table = environment.draft.catalog.table(oid)
    for check in checks:
        yield from table_rewrite.as_owner(environment, table, table_rewrite.validate_check(environment, table, check))
    for child, constraint in references:
        if constraint.validated:
            yield from table_rewrite.validate_foreign_key(
                environment, environment.draft.catalog.table(child), constraint
            )


@as_generator
def _add_identity(environment: DdlEnvironment, oid: int, action: Action) -> None:
    assert action.constraint is not None
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    if not column.not_null:
        raise SqlError(
            "55000",
            f'column "{column.name}" of relation "{table.name}" must be declared NOT NULL before identity can be added',
        )
    if column.identity:
        raise SqlError("55000", f'column "{column.name}" of relation "{table.name}" is already an identity column')
    if column.default is not None:
        raise SqlError("55000", f'column "{column.name}" of relation "{table.name}" already has a default value')
    changed, sequence = define_identity(environment, table, column, action.constraint)
    environment.draft.put(sequence, with_column(table, changed))


def _identity_column(environment: DdlEnvironment, oid: int, action: Action) -> tuple[Table, Column | None]:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    if column.identity:
        return table, column
    message = f'column "{column.name}" of relation "{table.name}" is not an identity column'
    report_missing(environment, "55000", message, skips=action.if_exists)
    return table, None


@as_generator
def _set_identity(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table, column = _identity_column(environment, oid, action)
    if column is None:
        return
    rest = []
    for option in action.sequence:
        if option.name == "generated":
            column = msgspec.structs.replace(column, identity="a" if option.value else "d")
        elif option.name in ("as", "owned by", "sequence name"):
            message = f'sequence option "{option.name.replace(" ", "_")}" not supported here'
            raise SqlError("42601", message, position=option.position)
        else:
            rest.append(option)
    environment.draft.put(with_column(table, column))
    if rest:
        sequence = environment.draft.catalog.objects[column.sequence]
        assert isinstance(sequence, Sequence)
        environment.draft.put(altered(environment, sequence, rest))


@as_generator
def _drop_identity(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table, column = _identity_column(environment, oid, action)
    if column is None:
        return
    environment.draft.put(with_column(table, msgspec.structs.replace(column, identity="", sequence=0)))
    Removal(environment, cascade=False).run(DropTarget("relation", column.sequence))


# ── NOT NULL ────────────────────────────────────────────────────────────────────────────────────────────────────────


def _set_not_null(environment: DdlEnvironment, oid: int, action: Action) -> Work:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    not_null.require_inheritable(table, column)
    marked = not_null.with_flag(column, action.value or None)
    if marked != column:
        environment.draft.put(with_column(table, marked))
    if not column.not_null:
        yield from table_rewrite.validate_not_null(environment, with_column(table, marked), column)


@as_generator
def _drop_not_null(environment: DdlEnvironment, oid: int, action: Action) -> None:
    table = environment.draft.catalog.table(oid)
    column = names.require_column(table, action.name or "")
    if column.identity:
        raise SqlError("42601", f'column "{column.name}" of relation "{table.name}" is an identity column')
    keys = [each.key for each in environment.draft.catalog.indexes_of(table) if each.is_declared_primary]
    if any(part.number == column.number for key in keys for part in key):
        raise SqlError("42P16", f'column "{column.name}" is in a primary key')
    identity = identity_index(environment.draft.catalog, table)
    if identity is not None and column.number in [part.number for part in identity.key]:
        raise SqlError("42P16", f'column "{column.name}" is in index used as replica identity')
    nullable = msgspec.structs.replace(column, not_null=False, not_null_name=None, not_null_comment=None)
    environment.draft.put(with_column(table, nullable))


@as_generator
def _set_statistics(environment: DdlEnvironment, oid: int, action: Action) -> None:
    relation = environment.draft.catalog.objects[oid]
    if isinstance(relation, Index):
        _refuse_index_statistics(environment.draft.catalog.table(relation.table), relation, action.number or 0)
    elif isinstance(relation, Table) and action.name is not None:
        column = names.require_column(relation, action.name)
        target = -1 if action.number is None else action.number
        if target < -1:
            raise SqlError("22023", f"statistics target {target} is too low")
        environment.draft.put(
            with_column(relation, msgspec.structs.replace(column, statistics_target=min(target, 10000)))
        )


def _refuse_index_statistics(table: Table, index: Index, number: int) -> None:
    """Raise an error for SET STATISTICS on index column `number` (1-based), unless it is an expression."""
    if not 0 < number < 32768:
        raise SqlError("22023", "column number must be in range from 1 to 32767")
    if number > len(index.key) + len(index.include):
        raise SqlError("42703", f'column number {number} of relation "{index.name}" does not exist')
    if number > len(index.key):
        name = table.columns[index.include[number - len(index.key) - 1] - 1].name
        raise SqlError("0A000", f'cannot alter statistics on included column "{name}" of index "{index.name}"')
    if index.key[number - 1].number:
        name = table.columns[index.key[number - 1].number - 1].name
        raise SqlError(
            "0A000",
            f'cannot alter statistics on non-expression column "{name}" of index "{index.name}"',
            hint="Alter statistics on table column instead.",
        )


# ── type ────────────────────────────────────────────────────────────────────────────────────────────────────────────


_STORED_SETTINGS = [("search_path", "pg_catalog, pg_temp")]
"""When a stored definition is bound again, the names of built-in objects must not find another role's."""


def alter_types(environment: DdlEnvironment, before: Table, actions: list[Action]) -> Work:
    """Apply all ALTER COLUMN … TYPE actions of a statement in one pass over the table.

    Every USING expression sees the original row values.

    Args:
        before: The table as it was before the statement. USING may read columns that the statement has dropped.
    """
    draft = environment.draft
    source, visible = draft.catalog.table(before.oid), draft.catalog
    changes: list[tuple[Column, Column]] = []
    texts: list[str] = []
    is_rewritten = False
    for action in actions:
        column, changed, bound = _with_type(environment, before, action)
        if any(other.number == column.number for other, _ in changes):
            raise SqlError("0A000", f'cannot alter type of column "{column.name}" twice')
        if source.storage != before.storage and any(source.columns[number - 1].dropped for number in bound.columns):
            raise unsupported("USING with a column that is dropped together with the primary key")
        is_rewritten = is_rewritten or action.expression is not None or not _same_storage(column, changed)
        changes.append((column, changed))
        texts.append(bound.text)
    if environment.report and not all(_keeps_values(environment, a, *c) for a, c in zip(actions, changes, strict=True)):
        table_rewrite.announce(environment, source, CONVERTED_COLUMN)
    after, retyped = source, {column.number for column, _ in changes}
    for column, changed in changes:
        # If the table is not rewritten, rows that predate the column must still read as its `missing` value.
        missing = column.missing if _same_storage(column, changed) else changed.missing
        after = with_column(after, msgspec.structs.replace(changed, missing=missing))
    references: dict[int, tuple[int, Constraint]] = {}
    with environment.context.overridden(_STORED_SETTINGS):
        for index in draft.catalog.indexes_of(source):
            rebound = rebound_index(environment, index, source, after, retyped)
            if rebound != index:
                draft.put(rebound)
                is_rewritten |= [part.compared_as for part in rebound.key] != [part.compared_as for part in index.key]
                # The expressions now have the current casts, which may give other entries.
                sources = [index.predicate, rebound.predicate, *[part.expression for part in index.key + rebound.key]]
                is_rewritten |= any(casts_of(draft.catalog, text) for text in sources if text)
        for item in draft.catalog.attachments_of(source.oid):
            assert isinstance(item, CatalogObject)
            nodes = [expressions.with_typed_literals(environment, text, source, after) for text in item.expressions]
            rebound_texts = [
                expressions.bind_row_expression(environment, node, after, "USING", None).text for node in nodes
            ]
            draft.put(msgspec.structs.replace(item, expressions=tuple(rebound_texts)))
        after = _rebound_checks(environment, source, after, retyped)
        for _, changed in changes:
            for child, constraint in constraints.check_reference_types(environment, after, changed):
                references[constraint.oid] = child, constraint
    _lock_references(environment, references.values())
    checks = [each for each in table_rewrite.checks_with_routines(environment, after) if retyped & {*each.columns}]
    if references or checks or not is_rewritten:
        yield from _stay_readable(environment)
    if not is_rewritten:
        draft.put(after)
        for check in after.constraints:
            if check.kind == "c" and check.validated and retyped.intersection(check.columns):
                yield from table_rewrite.validate_check(environment, after, check)
        return
    forget_columns(environment.transaction, source, retyped)
    after = table_rewrite.in_new_storage(environment, after)
    draft.put(after)
    compute = expressions.row_function(environment, texts, before, [changed for _, changed in changes])
    places = [column.number - 1 for column, _ in changes]
    dropped = [column.number - 1 for column in source.columns if column.dropped]

    def convert(row: list[Any]) -> list[Any]:
        values = compute(row)
        for place in dropped:
            row[place] = None
        for place, value in zip(places, values, strict=True):
            row[place] = value
        return row

    yield from table_rewrite.rewrite_rows(
        environment, msgspec.structs.replace(source, columns=before.columns), after, convert, visible
    )
    yield from _validate_rewritten(environment, after.oid, checks, references.values())


def _with_type(
    environment: DdlEnvironment, before: Table, action: Action
) -> tuple[Column, Column, expressions.BoundText]:
    """Return (old column, column with the new type, bound expression that converts the values)."""
    assert action.type is not None
    draft = environment.draft
    table = draft.catalog.table(before.oid)
    column = names.require_column(table, action.name or "")
    type_oid, typmod, collation = column_type(environment, column.name, action.type, action.collation)
    types = Types(draft.catalog)
    using = action.expression
    if column.generated and using is not None:
        detail = f'Column "{column.name}" is a generated column.'
        raise SqlError("42611", "cannot specify USING when altering type of generated column", detail=detail)
    source = using if using is not None else ast.ColumnReference(names=[column.name])
    fields = types.stored_fields(type_oid)
    target = msgspec.structs.replace(column, type=type_oid, typmod=typmod, collation=collation, fields=fields)
    target = with_locale(environment, target)
    bound = expressions.bind_using(environment, source, before, target, explicit=using is not None)
    _require_no_dependents(environment, table, column)
    if column.generated:  # Its expression must be assignable to the new type.
        expressions.row_function(environment, [column.default or "NULL"], table, [target])
    default = _converted_default(environment, column, target, types)
    if column.identity:
        if type_oid not in (oids.INT2, oids.INT4, oids.INT8):
            raise SqlError("22023", "identity column type must be smallint, integer, or bigint")
        if type_oid != column.type:
            sequence = draft.catalog.objects[column.sequence]
            assert isinstance(sequence, Sequence)
            new_type = ast.SequenceOption(name="as", value=action.type)
            draft.put(altered(environment, sequence, [new_type]))
    return column, msgspec.structs.replace(target, default=default, missing=None), bound


def _require_no_dependents(environment: DdlEnvironment, table: Table, column: Column) -> None:
    """Raise 0A000 if a generated column, view, policy or publication depends on the column's type."""
    draft, oid = environment.draft, table.oid

    def refusal(how: str, user: str) -> SqlError:
        detail = f'{user} depends on column "{column.name}"'
        return SqlError("0A000", f"cannot alter type of a column used {how}", detail=detail)

    for other in table.columns:
        if other.generated and not other.dropped and other.number != column.number:
            used = expressions.columns_of_text(environment, other.default or "", table)
            if column.number in used:
                raise SqlError(
                    "0A000",
                    "cannot alter type of a column used by a generated column",
                    detail=f'Column "{column.name}" is used by generated column "{other.name}".',
                )

    # Views, routines with an SQL-standard body and policies record the columns that they use. The policy may be another
    # table's. Each kind has its own pass, so the error does not depend on the order of `users`.
    users = draft.catalog.mentioning(oid)
    for view in users:
        if isinstance(view, AnyView) and (oid, column.number) in view.column_uses:
            raise refusal("by a view or rule", f"rule _RETURN on {view.kind_name} {view.name}")
    for routine in users:
        if isinstance(routine, Routine) and (oid, column.number) in routine.column_uses:
            raise refusal("by a function or procedure", describe_relation(environment, routine))
    for reader in users:
        for policy in reader.policies if isinstance(reader, Table) else ():
            if (oid, column.number) in policy.column_uses:
                raise refusal("in a policy definition", f"policy {policy.name} on table {reader.name}")

    # A trigger uses a column in UPDATE OF or in WHEN.
    for trigger in table.triggers:
        if column.number in trigger.columns_used:
            raise refusal("in a trigger definition", f"trigger {trigger.name} on table {table.name}")
    for publication in draft.catalog.publications:
        for entry in publication.tables:
            if entry.table == oid and column.number in needed_columns(draft.catalog, entry):
                described = f"{describe_relation(environment, table)} in publication {publication.name}"
                raise refusal("by a publication WHERE clause", f"publication of {described}")


def _has_constraints(environment: DdlEnvironment, oid: int) -> bool:
    """Check whether a type is a domain that restricts its values."""
    domain = environment.draft.catalog.objects.get(oid)
    return isinstance(domain, Domain) and bool(
        domain.not_null or domain.constraints or _has_constraints(environment, domain.type)
    )


def _keeps_values(environment: DdlEnvironment, action: Action, before: Column, after: Column) -> bool:
    """Check whether PostgreSQL changes a column's type without a rewrite. Boreal's encoding may still need one."""
    context, using = environment.context, action.expression
    if isinstance(using, ast.Cast) and same(using.type, action.type):
        using = using.operand
    if using is not None and not (isinstance(using, ast.ColumnReference) and using.names[-1] == before.name):
        return False
    if (before.type, before.typmod) == (after.type, after.typmod):
        return True
    if _has_constraints(environment, after.type):
        return False
    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)
    source, (target, typmod) = binding.types.base(before.type)[0], binding.types.base(after.type)
    old, new = before.typmod, max(typmod, after.typmod)
    if source != target:
        if {source, target} == {oids.TIMESTAMP, oids.TIMESTAMPTZ}:
            return new in (-1, 6) and context.time_zone.removeprefix("Etc/") in ("UTC", "GMT", "<+00>-00")
        path = cast_path(binding, source, target, "a")
        return new == -1 and path is not None and path.method == "binary"
    if new in (-1, old):
        return True
    if target in (oids.TIME, oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return new == 6 or -1 < old < new
    has_same_scale = target == oids.NUMERIC and (new - old) % (1 << 16) == 0
    return -1 < old < new and (has_same_scale or target in (oids.VARCHAR, oids.VARBIT))


def _same_storage(before: Column, after: Column) -> bool:
    """Check whether stored values and index entries of the old type are also valid for the new type."""
    if (before.collation, before.locale, before.fields) != (after.collation, after.locale, after.fields):
        return False
    text = (oids.TEXT, oids.VARCHAR)
    if before.type in text and after.type in text:
        return after.typmod == -1 or (before.type == oids.VARCHAR and -1 < before.typmod <= after.typmod)
    if before.type != after.type:
        return False
    if before.typmod == after.typmod or after.typmod == -1:
        return before.type != oids.BPCHAR or before.typmod == after.typmod
    return before.type == oids.VARCHAR and -1 < before.typmod <= after.typmod


def _converted_default(environment: DdlEnvironment, before: Column, after: Column, types: Types) -> str | None:
    if before.default is None or before.generated:
        return before.default
    try:
        with environment.context.overridden(_STORED_SETTINGS):
            hint = "Drop the default, and set it again afterward."
            expressions.require_same_casts(environment, before.default, None, "converting a default", hint)
            node = expressions.stored(environment, before.default)
            return expressions.bind_default(environment, node, after, source=before).text
    except SqlError as error:
        if error.sqlstate != "42804":
            raise
        raise SqlError(
            "42804", f'default for column "{before.name}" cannot be cast automatically to type {types.name(after.type)}'
        ) from None


def _rebound_checks(environment: DdlEnvironment, before: Table, table: Table, retyped: set[int]) -> Table:
    """Return the table with the CHECK constraints on the columns with these numbers bound for their new types."""
    rebound = []
    for constraint in table.constraints:
        if constraint.kind == "c" and retyped.intersection(constraint.columns) and constraint.expression is not None:
            node = expressions.with_typed_literals(environment, constraint.expression, before, table)
            bound = expressions.bind_row_expression(environment, node, table, "CHECK", None)
            constraint = msgspec.structs.replace(constraint, expression=bound.text)
        rebound.append(constraint)
    return msgspec.structs.replace(table, constraints=tuple(rebound))


HANDLERS: dict[str, Handler] = {
    "add column": _add_column,
    "drop column": _drop_column,
    "set default": _set_default,
    "drop default": _set_default,
    "set expression": _set_expression,
    "drop expression": _drop_expression,
    "add identity": _add_identity,
    "set identity": _set_identity,
    "drop identity": _drop_identity,
    "set not null": _set_not_null,
    "drop not null": _drop_not_null,
    "set statistics": _set_statistics,
}
