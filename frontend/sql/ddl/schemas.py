"""CREATE SCHEMA. Its schema elements run as separate statements in the new schema."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError
from frontend.evaluation.context import steps_as
from frontend.sql.ddl import names
from frontend.sql.ddl.default_privileges import initial_acl
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Schema

if TYPE_CHECKING:
    from collections.abc import Callable

    from frontend.sql.ddl.environment import DdlEnvironment, Steps


def create_schema(
    environment: DdlEnvironment,
    node: ast.CreateSchema,
    run: Callable[[DdlEnvironment, ast.Statement], Steps],
) -> Steps:
    """Execute CREATE SCHEMA [name] [AUTHORIZATION role] [elements], using `run` to execute each element."""
    owner = (
        names.current_role_oid(environment)
        if node.authorization is None
        else names.resolve_role(environment, node.authorization).oid
    )
    name = node.name if node.name is not None else environment.draft.catalog.objects[owner].name
    environment.context.principal.require_database("C")
    names.require_settable(environment, owner)
    if name.startswith("pg_"):
        raise SqlError(
            "42939",
            f'unacceptable schema name "{name}"',
            detail='The prefix "pg_" is reserved for system schemas.',
        )
    if environment.draft.catalog.schema(name) is not None or name in registry.SYSTEM_SCHEMAS:
        if not node.if_not_exists:
            raise SqlError("42P06", f'schema "{name}" already exists')
        environment.context.notice("42P06", f'schema "{name}" already exists, skipping')
        return "CREATE SCHEMA"
    draft = environment.draft
    acl, database = initial_acl(draft.catalog, "n", owner), draft.catalog.database_oid
    draft.put(Schema(oid=draft.new_oid(), name=name, owner=owner, acl=acl, database=database))
    if node.elements:
        context = environment.context
        # This must be the setting itself, so that the SET clause of a function that an element calls replaces it.
        path = filter(None, [quote_identifier(name), (context.get_setting("search_path") or "").strip()])
        with context.settings_undone():
            context.set_setting("search_path", ", ".join(path), True)
            for element in sorted(node.elements, key=_execution_rank):
                yield from steps_as(context, owner, run(environment, _inside(element, name)))
    return "CREATE SCHEMA"


def _execution_rank(element: ast.Statement) -> int:
    """Return an element's rank in execution order: sequences, tables, views, indexes, triggers, then GRANT.

    This order allows an element to refer to one that is written after it.
    """
    order = (
        ast.CreateSequence,
        ast.CreateTable,
        ast.CreateView,
        ast.CreateIndex,
        ast.CreateTrigger,
    )
    return order.index(type(element)) if type(element) in order else len(order)


def _inside(element: ast.Statement, schema: str) -> ast.Statement:
    """Qualify a schema element's name with the new schema. Raise 42P15 if it names another schema."""
    if isinstance(
        element,
        ast.CreateTable | ast.CreateView | ast.CreateSequence | ast.CreateIndex | ast.CreateTrigger,
    ):
        if element.relation.schema not in (None, schema):
            raise SqlError(
                "42P15",
                (
                    f"CREATE specifies a schema ({element.relation.schema}) different from the one being created "
                    f"({schema})"
                ),
            )
        return replace(element, relation=replace(element.relation, schema=schema))  # Sessions share the parsed tree.
    if isinstance(element, ast.Grant):
        return element
    raise SqlError("0A000", "this kind of schema element is not supported")
