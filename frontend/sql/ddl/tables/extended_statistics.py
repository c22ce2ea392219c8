"""CREATE, ALTER and DROP STATISTICS. Statistics objects are only recorded: ANALYZE and the planner ignore them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import MemberKind, implements, missing, skip_missing
from frontend.sql.ddl.lock_levels import ATTACHMENT_LEVEL
from frontend.sql.ddl.stored import expressions
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES
from frontend.sql.parser import ast
from frontend.sql.parser.commands.statistics import AlterStatistics, CreateStatistics
from frontend.sql.system_catalog.extended_statistics import KINDS
from frontend.sql.system_catalog.relations import default_operator_class
from storage.catalog.objects import ExtendedStatistics, Table

DIMENSIONS_MAX = 8
TARGET_MAX = 10_000


@executes(CreateStatistics)
@as_generator
def create_statistics(environment: DdlEnvironment, node: CreateStatistics) -> str:
    """Execute CREATE STATISTICS."""
    table = names.require_relation(environment, node.relation)
    if not isinstance(table, Table):
        detail = names.unsupported_detail(table)
        raise SqlError("42809", f'cannot define statistics for relation "{table.name}"', detail=detail)
    names.require_owner(environment, table)
    environment.lock_tables([table], ATTACHMENT_LEVEL)
    schema = names.schema_of(environment, table)
    if node.names:
        schema = names.creation_schema(environment, names.relation_name(node.names), "permanent")
        if environment.draft.catalog.members(ExtendedStatistics, schema.oid, node.names[-1]):
            names.report_duplicate(
                environment, "42710", f'statistics object "{node.names[-1]}" already exists', skips=node.if_not_exists
            )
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
    message = "statistics creation on virtual generated columns is not supported"
    expressions.refuse_virtual_columns(environment, table, made.numbers, made.expressions, message)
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


@implements("statistics")
class _Statistics(MemberKind[ExtendedStatistics]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> ExtendedStatistics:
        catalog, context, name = environment.draft.catalog, environment.context, names.relation_name(parts)
        for schema in filter(None, map(catalog.schema, [name.schema] if name.schema else context.search_path)):
            context.principal.require_schema(schema, "U")
            for found in catalog.members(ExtendedStatistics, schema.oid, name.name):
                return found
        raise missing("statistics object", parts)

    def set_schema(self, environment: DdlEnvironment, node: ast.SetSchema) -> None:
        item, schema = self.find_owned(environment, node.names), names.find_schema(environment, node.schema)
        if schema.oid != item.schema:
            self.move(environment, replace(item, schema=schema.oid))

    def copy_like(
        self, environment: DdlEnvironment, source: int, table: Table, numbers: Mapping[int, int], *, with_comments: bool
    ) -> None:
        draft = environment.draft
        for item in [item for item in draft.catalog.all_members(ExtendedStatistics) if item.table == source]:
            own = tuple([numbers[number] for number in item.numbers])
            name = _new_name(environment, table, [*own, *item.expressions])
            item = replace(
                item, comment=item.comment if with_comments else None, target=-1, numbers=own, table=table.oid
            )
            draft.put(replace(item, oid=draft.new_oid(table.oid), name=name, schema=table.schema, owner=table.owner))


@executes(AlterStatistics)
@as_generator
def alter_statistics(environment: DdlEnvironment, node: AlterStatistics) -> str:
    """Execute ALTER STATISTICS … SET STATISTICS."""
    if node.target < -1:
        raise SqlError("22023", f"statistics target {node.target} is too low")
    with skip_missing(environment, node.if_exists):
        found = _Statistics("statistics").find_owned(environment, node.names)
        environment.draft.put(replace(found, target=min(node.target, TARGET_MAX)))
    return "ALTER STATISTICS"
