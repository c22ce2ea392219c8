"""INHERITS, and ALTER TABLE … INHERIT and NO INHERIT.

A child has its own copies of its parents' columns and checks, which correspond by name. The catalog stores only whether
the child also defines one itself (`is_local`). The parents that it comes from are looked up (`inherited_from`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Work, as_generator
from frontend.sql.ddl.stored.definitions import meaning_in
from frontend.sql.ddl.table_parts import constraints, inherited
from frontend.sql.ddl.table_parts.columns import DefinedColumn
from frontend.sql.parser import ast
from frontend.sql.system_catalog.relations import layout_of
from frontend.types.collations import collation_names
from storage.catalog.objects import Column, MaterializedView, Table, is_temporary
from storage.catalog.partitions import inheritable_check, with_descendants, with_orphans_local
from storage.catalog.references import ColumnReference, references_of

_STORAGES = {"p": "PLAIN", "e": "EXTERNAL", "x": "EXTENDED", "m": "MAIN"}
_COMPRESSIONS = {"p": "pglz", "l": "lz4"}


def parents_of_new(environment: DdlEnvironment, written: Sequence[ast.RelationName], child: Table) -> list[Table]:
    """Return the tables named in INHERITS, after checking that `child` may inherit from them."""
    found: dict[int, Table] = {}
    for name in written:
        names.refuse_system_relation(environment, name, "INHERITS")
        parent = names.require_relation(environment, name)
        if parent.oid in found:
            raise _inherited_twice(parent.name)
        if not isinstance(parent, Table) or isinstance(parent, MaterializedView):
            raise SqlError("42809", f'inherited relation "{parent.name}" is not a table or foreign table')
        _check_parent(environment, parent, child, f'partition "{parent.name}"')
        found[parent.oid] = parent
    return list(found.values())


def _inherited_twice(name: str) -> SqlError:
    return SqlError("42P07", f'relation "{name}" would be inherited from more than once')


def _check_parent(environment: DdlEnvironment, parent: Table, child: Table, as_partition: str) -> None:
    for is_wrong, what in (
        (parent.partition_key is not None, f'partitioned table "{parent.name}"'),
        (parent.parent, as_partition),
        (is_temporary(parent.oid) and not is_temporary(child.oid), f'temporary relation "{parent.name}"'),
    ):
        if is_wrong:
            raise SqlError("42809", f"cannot inherit from {what}")
    names.require_owner(environment, parent)
    if is_temporary(child.oid) and not is_temporary(parent.oid):  # Other sessions' DDL could not reach the child.
        raise SqlError("0A000", "a temporary table that inherits from a permanent table is not supported")


def link(environment: DdlEnvironment, parent_oid: int, child_oid: int) -> None:
    """Record that one table inherits from another."""
    draft = environment.draft
    parent, child = draft.catalog.table(parent_oid), draft.catalog.table(child_oid)
    draft.put(
        replace(parent, children=tuple(sorted((*parent.children, child_oid)))),
        replace(child, inherits=(*child.inherits, parent_oid)),
    )


# ── CREATE TABLE ────────────────────────────────────────────────────────────────────────────────────────────────────


def merged_columns(
    environment: DdlEnvironment, parents: Sequence[Table], own: Sequence[DefinedColumn]
) -> list[DefinedColumn]:
    """Return the columns of a new child in their order: those of its parents, and then the rest of its own.

    Raises:
        SqlError: 42804, 42P21 or 42611 if two definitions of one name conflict.
    """
    catalog, notice = environment.draft.catalog, environment.context.notice
    merged: dict[str, DefinedColumn] = {}
    defaults: dict[str, list[tuple[Table, str]]] = {}

    # Columns of the same name in several parents become one, at the place of the first.
    for parent in parents:
        for column in [each for each in parent.columns if not each.dropped]:
            if (earlier := merged.get(column.name)) is None:
                copy = replace(inherited.column_copy(column, len(merged) + 1), is_local=False)
            else:
                notice("00000", f'merging multiple inherited definitions of column "{column.name}"')
                copy = _merged(environment, earlier.column, column, is_inherited=True)
            merged[column.name] = DefinedColumn(copy, None, None, [])
            if column.default is not None:
                defaults.setdefault(column.name, []).append((parent, column.default))

    # A column of the child is appended, or merged with the inherited one at that column's place.
    for defined in own:
        column, earlier = defined.column, merged.get(defined.column.name)
        if earlier is None:
            column = replace(column, number=len(merged) + 1)
        else:
            if earlier.column.number == column.number:
                notice("00000", f'merging column "{column.name}" with inherited definition')
            else:
                detail = "User-specified column moved to the position of the inherited column."
                notice("00000", f'moving and merging column "{column.name}" with inherited definition', detail=detail)
            if defined.copies_storage:
                column = replace(column, stored=column.stored or layout_of(column.type).storage)
            column = _merged(environment, earlier.column, column, is_inherited=False)
            inherited.check_generation(earlier.column, defined)
            # A default of the child overrides the inherited ones, which then need not agree.
            if defined.default is not None or defined.column.default is not None or column.identity:
                column = replace(column, default=defined.column.default)
                defaults.pop(column.name, None)
        sequence = defined.sequence and replace(defined.sequence, owned_by_column=column.number)
        merged[column.name] = defined._replace(column=column, sequence=sequence)

    # Parents may spell the same default differently, so the meanings are compared.
    for name, given in defaults.items():
        if len(given) > 1 and len({meaning_in(catalog, parent, text) for parent, text in given}) > 1:
            what, remedy = ("default values", "default")
            if merged[name].column.generated:
                what, remedy = ("generation expressions", "generation expression")
            hint = f"To resolve the conflict, specify a {remedy} explicitly."
            raise SqlError("42611", f'column "{name}" inherits conflicting {what}', hint=hint)
    return list(merged.values())


def _merged(environment: DdlEnvironment, first: Column, second: Column, *, is_inherited: bool) -> Column:
    """Combine an inherited column with another parent's, or with the child's own definition."""
    catalog = environment.draft.catalog
    subject = f'{"inherited " * is_inherited}column "{first.name}"'

    def conflict(code: str, what: str, describe: Callable[[Column], str], subject: str = subject) -> SqlError:
        return SqlError(code, f"{subject} has a {what} conflict", detail=f"{describe(first)} versus {describe(second)}")

    def storage(column: Column) -> str:
        return _STORAGES[column.stored or layout_of(column.type).storage]

    path = tuple(environment.context.search_path)
    if (first.type, first.typmod) != (second.type, second.typmod):
        raise conflict("42804", "type", lambda each: Types(catalog).written(each.type, path, each.typmod))
    if first.collation != second.collation:
        raise conflict(
            "42P21", "collation", lambda each: f'"{".".join(collation_names(catalog, each.collation, path))}"'
        )
    if (is_inherited or second.stored) and storage(first) != storage(second):
        raise conflict("42804", "storage parameter", storage)
    if first.compressed and second.compressed and first.compressed != second.compressed:
        raise conflict(
            "42804", "compression method", lambda each: _COMPRESSIONS[each.compressed], f'column "{first.name}"'
        )
    if is_inherited and (first.generated, first.is_virtual) != (second.generated, second.is_virtual):
        raise SqlError("42804", f"{subject} has a generation conflict")
    both = replace(first, not_null=first.not_null or second.not_null, compressed=first.compressed or second.compressed)
    if is_inherited:
        return replace(both, default=first.default or second.default)
    both = replace(both, not_null_name=second.not_null_name or first.not_null_name)
    return replace(both, is_local=True, identity=second.identity, sequence=second.sequence, comment=second.comment)


def inherit_checks(environment: DdlEnvironment, parents: Sequence[Table], oid: int) -> None:
    """Give a new child the checks of its parents.

    Raises:
        SqlError: 42710 if two of one name differ, 0A000 if one refers to its table's whole row.
    """
    draft = environment.draft
    for parent in parents:
        for check in [each for each in parent.constraints if each.kind == "c" and not each.no_inherit]:
            used = references_of(check.expression or "")
            if any(isinstance(each, ColumnReference) and not each.oid for each in used):
                detail = f'Constraint "{check.name}" contains a whole-row reference to table "{parent.name}".'
                raise SqlError("0A000", "cannot convert whole-row table reference", detail=detail)
            child = draft.catalog.table(oid)
            if (found := inheritable_check(child, check.name)) is None:
                copy = replace(inherited.constraint_copy(parent, check, child), oid=draft.new_oid(oid))
                draft.put(constraints.with_constraint(child, replace(copy, validated=check.enforced)))
            elif not constraints.is_same_check(draft.catalog, child, found, check):
                message = f'check constraint name "{check.name}" appears multiple times but with different expressions'
                raise SqlError("42710", message)
            elif check.enforced and not found.enforced:
                draft.put(constraints.with_replaced(child, replace(found, enforced=True, validated=True)))


# ── ALTER TABLE ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _require_not_partition(table: Table) -> None:
    if table.parent:
        raise SqlError("42809", "cannot change inheritance of a partition")


def _inherit(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> Work:
    assert action.relation is not None
    draft = environment.draft
    child = draft.catalog.table(oid)
    _require_not_partition(child)
    if child.partition_key is not None:
        raise SqlError("42809", "cannot change inheritance of partitioned table")
    names.refuse_system_relation(environment, action.relation, "INHERIT")
    parent = names.require_relation(environment, action.relation)
    if not isinstance(parent, Table) or isinstance(parent, MaterializedView):
        message = f'ALTER action INHERIT cannot be performed on relation "{parent.name}"'
        raise SqlError("42809", message, detail=names.unsupported_detail(parent))
    _check_parent(environment, parent, child, "a partition")
    inherited.require_attachable(draft.catalog, parent, child)
    if parent.oid in child.inherits:
        raise _inherited_twice(parent.name)
    inherited.require_columns_and_checks(draft.catalog, parent, child)
    for table in with_descendants(draft.catalog, child):  # Two concurrent statements must not close a cycle.
        draft.hold(table)
    link(environment, parent.oid, oid)
    yield from inherited.inherit_not_null(environment, parent, oid)


@as_generator
def _no_inherit(environment: DdlEnvironment, oid: int, action: ast.AlterTableAction) -> None:
    assert action.relation is not None
    draft = environment.draft
    child = draft.catalog.table(oid)
    _require_not_partition(child)
    parent = names.require_relation(environment, action.relation)
    if not isinstance(parent, Table) or parent.oid not in child.inherits:
        raise SqlError("42P01", f'relation "{parent.name}" is not a parent of relation "{child.name}"')
    kept = {number: each for each, number in child.inherit_numbers.items() if each != parent.oid}
    gaps = tuple([number for number in range(1, max(kept, default=0)) if number not in kept])
    child = replace(child, inherits=tuple(kept.values()), inherit_gaps=gaps)
    draft.put(
        replace(parent, children=tuple([each for each in parent.children if each != oid])),
        with_orphans_local(draft.catalog, child),
    )


HANDLERS: dict[str, Callable[[DdlEnvironment, int, ast.AlterTableAction], Work]] = {
    "inherit": _inherit,
    "no inherit": _no_inherit,
}
