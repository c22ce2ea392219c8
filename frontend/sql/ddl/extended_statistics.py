"""CREATE, ALTER and DROP STATISTICS. Statistics objects are only recorded: ANALYZE and the planner ignore them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.access.acl import owned_by
from frontend.access.privileges import Principal, not_owner
from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.ddl import expressions, names
from frontend.sql.ddl.columns import SYSTEM_COLUMN_NAMES
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import as_generator
from frontend.sql.parser import ast
from frontend.sql.system_catalog.extended_statistics import KINDS
from frontend.sql.system_catalog.relations import default_operator_class
from storage.catalog.objects import ExtendedStatistics, Schema, Table

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from frontend.sql.ddl.environment import DdlEnvironment

DIMENSIONS_MAX = 8
TARGET_MAX = 10_000


@as_generator
def create_statistics(environment: DdlEnvironment, node: ast.CreateStatistics) -> str:
    """Execute CREATE STATISTICS."""
    table = names.require_relation(environment, node.relation)
    if not isinstance(table, Table):
        detail = names.unsupported_detail(table)
        raise SqlError("42809", f'cannot define statistics for relation "{table.name}"', detail=detail)
    names.require_owner(environment, table)
    schema = names.schema_of(environment, table)
    if node.names:
        schema = names.creation_schema(environment, names.relation_name(node.names), "permanent")
        if environment.draft.catalog.members(ExtendedStatistics, schema.oid, node.names[-1]):
            if not node.if_not_exists:
                raise SqlError("42710", f'statistics object "{node.names[-1]}" already exists')
            environment.context.notice("42710", f'statistics object "{node.names[-1]}" already exists, skipping')
            return "CREATE STATISTICS"
    environment.context.principal.require_schema(schema, "C")
    parts = _parts(environment, table, node.expressions)
    made = ExtendedStatistics(
        oid=environment.draft.new_oid(schema.oid),
        name=node.names[-1] if node.names else _new_name(environment, table, parts),
        schema=schema.oid,
        owner=names.current_role_oid(environment),
        table=table.oid,
        numbers=tuple(sorted([part for part in parts if isinstance(part, int)])),
        expressions=tuple([part for part in parts if isinstance(part, str)]),
        kinds=_kinds(node.kinds, parts),
    )
    environment.draft.put(made)
    environment.draft.rely_on(table.oid)
    return "CREATE STATISTICS"


def _parts(environment: DdlEnvironment, table: Table, nodes: Sequence[ast.Expression]) -> list[int | str]:
    """Return an attribute number for each column, and the text of each other expression."""
    if len(nodes) > DIMENSIONS_MAX:
        raise SqlError("54011", f"cannot have more than {DIMENSIONS_MAX} columns in statistics")
    parts: list[int | str] = []
    types = Types(environment.draft.catalog)
    for node in nodes:
        part: int | str
        if isinstance(node, ast.ColumnReference) and len(node.names) == 1:
            if node.names[0] in SYSTEM_COLUMN_NAMES:
                raise SqlError("0A000", "statistics creation on system columns is not supported")
            if (column := names.find_column(table, node.names[0])) is None:
                raise SqlError("42703", f'column "{node.names[0]}" does not exist')
            part, type_oid, what = column.number, column.type, f'column "{column.name}" cannot be used in'
        else:
            bound = expressions.bind_row_expression(environment, node, table, "USING", None)
            part, type_oid, what = bound.text, bound.type, "expression cannot be used in multivariate"
        if len(nodes) > 1 and not default_operator_class(types.plain(type_oid)):
            reason = f"its type {types.name(type_oid)} has no default btree operator class"
            raise SqlError("0A000", f"{what} statistics because {reason}")
        if part in parts:
            noun = "column name" if isinstance(part, int) else "expression"
            raise SqlError("42701", f"duplicate {noun} in statistics definition")
        parts.append(part)
    return parts


def _kinds(written: Sequence[str], parts: Sequence[int | str]) -> str:
    if len(parts) == 1 and isinstance(parts[0], int):
        raise SqlError("42P17", "extended statistics require at least 2 columns")
    if len(parts) == 1 and written:
        raise SqlError(
            "0A000", "when building statistics on a single expression, statistics kinds may not be specified"
        )
    for name in written:
        if name not in KINDS.values():
            raise SqlError("42601", f'unrecognized statistics kind "{name}"')
    return "".join([letter for letter, name in KINDS.items() if name in written or (len(parts) > 1 and not written)])


def _new_name(environment: DdlEnvironment, table: Table, parts: Sequence[int | str]) -> str:
    words = [table.columns[part - 1].name if isinstance(part, int) else "expr" for part in parts]
    members = environment.draft.catalog.members
    return names.choose_name(
        table.name,
        names.index_name_addition(words),
        "stat",
        lambda name: bool(members(ExtendedStatistics, table.schema, name)),
    )


def copy_statistics(
    environment: DdlEnvironment, source: int, table: Table, numbers: Mapping[int, int], *, with_comments: bool
) -> None:
    """Copy the statistics objects of the table with OID `source`, for LIKE. `numbers` maps the attribute numbers."""
    draft = environment.draft
    for item in [item for item in draft.catalog.all_members(ExtendedStatistics) if item.table == source]:
        own = tuple([numbers[number] for number in item.numbers])
        name = _new_name(environment, table, [*own, *item.expressions])
        item = replace(item, comment=item.comment if with_comments else None, target=-1, numbers=own, table=table.oid)
        draft.put(replace(item, oid=draft.new_oid(table.oid), name=name, schema=table.schema, owner=table.owner))


def _owned(environment: DdlEnvironment, parts: Sequence[str], *, if_exists: bool = False) -> ExtendedStatistics | None:
    """Return the statistics object with this name, which the current role must own."""
    catalog, name = environment.draft.catalog, names.relation_name([*parts])
    for schema in filter(None, map(catalog.schema, [name.schema] if name.schema else environment.context.search_path)):
        environment.context.principal.require_schema(schema, "U")
        for found in catalog.members(ExtendedStatistics, schema.oid, name.name):
            if not environment.context.principal.owns(found):
                raise not_owner("statistics object", found.name)
            return found
    if not if_exists:
        raise SqlError("42704", f'statistics object "{".".join(parts)}" does not exist')
    environment.context.notice("00000", f'statistics object "{".".join(parts)}" does not exist, skipping')
    return None


@as_generator
def alter_statistics(environment: DdlEnvironment, node: ast.AlterStatistics) -> str:
    """Execute ALTER STATISTICS."""
    if node.target is not None and node.target < -1:
        raise SqlError("22023", f"statistics target {node.target} is too low")
    found = _owned(environment, node.names, if_exists=node.if_exists)
    if found is None:
        return "ALTER STATISTICS"
    draft, principal = environment.draft, environment.context.principal
    schema = draft.catalog.objects[found.schema] if node.schema is None else names.find_schema(environment, node.schema)
    assert isinstance(schema, Schema)
    if node.target is not None:
        draft.put(replace(found, target=min(node.target, TARGET_MAX)))
    elif node.owner is not None:
        owner = names.resolve_role(environment, node.owner).oid
        if owner != found.owner and not principal.is_superuser:
            names.require_settable(environment, owner)
            Principal(principal.catalog, owner).require_schema(schema, "C")
        draft.put(owned_by(found, owner))
    elif node.new_name is not None or schema.oid != found.schema:
        name = node.new_name or found.name
        principal.require_schema(schema, "C")
        if draft.catalog.members(ExtendedStatistics, schema.oid, name):
            raise SqlError("42710", f'statistics object "{name}" already exists in schema "{schema.name}"')
        draft.put(replace(found, name=name, schema=schema.oid))
    return "ALTER STATISTICS"


def comment(environment: DdlEnvironment, parts: Sequence[str], text: str | None) -> None:
    """Execute COMMENT ON STATISTICS."""
    found = _owned(environment, parts)
    assert found is not None
    environment.draft.put(replace(found, comment=text))


def drop_statistics(environment: DdlEnvironment, node: ast.Drop) -> None:
    """Execute DROP STATISTICS."""
    removal = Removal(environment, cascade=node.cascade)
    for found in filter(None, [_owned(environment, parts, if_exists=node.if_exists) for parts in node.objects]):
        removal.add(DropTarget("member", found.oid))
    removal.run()
