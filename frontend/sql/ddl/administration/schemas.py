"""CREATE, ALTER and DROP SCHEMA. The elements of CREATE SCHEMA run as separate statements in the new schema."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from frontend.access.acl import owned_by
from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import steps_as
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, Steps
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.kinds import RecordKind, implements
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Schema, is_temporary

# The statements that create an element of a schema, in the order of their execution.
_ELEMENTS = (ast.CreateSequence, ast.CreateTable, ast.CreateView, ast.CreateIndex, ast.CreateTrigger)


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
    _check_name(name)
    if environment.draft.catalog.schema(name) is not None or name in registry.SYSTEM_SCHEMAS:
        names.report_duplicate(environment, "42P06", f'schema "{name}" already exists', skips=node.if_not_exists)
        return "CREATE SCHEMA"
    add_schema(environment, name, owner)
    if node.elements:
        context = environment.context
        # This must be the setting itself, so that the SET clause of a function that an element calls replaces it.
        path = filter(None, [quote_identifier(name), (context.get_setting("search_path") or "").strip()])
        with context.settings_undone():
            context.set_setting("search_path", ", ".join(path), True)
            for element in sorted(node.elements, key=_execution_rank):
                yield from steps_as(context, owner, run(environment, _inside(element, name)))
    return "CREATE SCHEMA"


def add_schema(environment: DdlEnvironment, name: str, owner: int) -> Schema:
    """Create a schema whose name is free. Raise 42501 without CREATE on the database, 42939 for a reserved name."""
    environment.context.principal.require_database("C")
    _check_name(name)
    draft = environment.draft
    acl, database = initial_acl(draft.catalog, "n", owner), draft.catalog.database_oid
    draft.put(schema := Schema(oid=draft.new_oid(), name=name, owner=owner, acl=acl, database=database))
    return schema


def _execution_rank(element: ast.Statement) -> int:
    """Return an element's rank in execution order: sequences, tables, views, indexes, triggers, then GRANT.

    This order allows an element to refer to one that is written after it.
    """
    return _ELEMENTS.index(type(element)) if type(element) in _ELEMENTS else len(_ELEMENTS)


def _inside(element: ast.Statement, schema: str) -> ast.Statement:
    """Qualify a schema element's name with the new schema. Raise 42P15 if it names another schema."""
    if isinstance(element, _ELEMENTS):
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


def _check_name(name: str) -> None:
    if name.startswith("pg_"):
        raise SqlError(
            "42939",
            f'unacceptable schema name "{name}"',
            detail='The prefix "pg_" is reserved for system schemas.',
        )


@implements("schema")
class _Schemas(RecordKind[Schema]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Schema:
        return names.find_schema(environment, parts[-1])

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> Schema:
        if parts[-1] in registry.SYSTEM_SCHEMAS:
            raise SqlError("2BP01", f"cannot drop schema {parts[-1]} because it is required by the database system")
        return super().find_droppable(environment, parts, node)

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        draft = environment.draft
        schema = names.find_schema(environment, node.names[-1])
        if is_temporary(schema.oid):
            raise unsupported("ALTER SCHEMA pg_temp RENAME")
        if draft.catalog.schema(node.new_name) is not None or node.new_name in registry.SYSTEM_SCHEMAS:
            raise SqlError("42P06", f'schema "{node.new_name}" already exists')
        names.require_owner(environment, schema)
        environment.context.principal.require_database("C")
        _check_name(node.new_name)
        draft.put(replace(schema, name=node.new_name))

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        schema = names.find_schema(environment, node.names[-1])
        owner = names.resolve_role(environment, node.role)
        if schema.owner != owner.oid:
            names.require_owner(environment, schema)
            names.require_settable(environment, owner.oid)
            environment.context.principal.require_database("C")
            environment.draft.put(owned_by(schema, owner.oid))
