"""DROP TABLE, VIEW, INDEX, SEQUENCE, SCHEMA, PUBLICATION, TYPE and related statements.

For a kind of object that Boreal cannot create, DROP reports that the object does not exist.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontend.builtin.installed_extensions import extension_operators
from frontend.builtin.procs import operator_named
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import cast_path
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.ddl import (
    collations,
    extended_statistics,
    extensions,
    names,
    policies,
    publications,
    routines,
    text_search,
    triggers,
    user_types,
)
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.sequences import is_identity
from frontend.sql.system_catalog import registry
from storage.catalog.objects import FIRST_USER_OID, Index, Relation, Sequence, Table, is_temporary

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser import ast

_RELATIONS = frozenset(names.KIND_NAMES.values())

# Object kinds that PostgreSQL has and Boreal cannot create. DROP reports them as missing (SQLSTATE 42704, or 42P01 for
# relations).
_NEVER_EXISTING = {
    "foreign table": "foreign table",
    "subscription": "subscription",
    "foreign data wrapper": "foreign-data wrapper",
    "server": "server",
    "event trigger": "event trigger",
    "language": "language",
    "access method": "access method",
}


@as_generator
def drop(environment: DdlEnvironment, node: ast.Drop) -> str:
    """Execute a DROP statement for a list of objects of one kind."""
    tag = f"DROP {node.kind.upper()}"
    if node.kind == "schema":
        _drop_schemas(environment, node)
        return tag
    if node.kind == "publication":
        publications.drop_publications(environment, node)
        return tag
    if node.kind in ("type", "domain"):
        user_types.drop_types(environment, node)
        return tag
    if node.kind == "statistics":
        extended_statistics.drop_statistics(environment, node)
        return tag
    if node.kind == "collation":
        collations.drop_collations(environment, node)
        return tag
    if node.kind == "extension":
        extensions.drop_extensions(environment, node)
        return tag
    if node.kind in text_search.KINDS:
        text_search.drop(environment, node)
        return tag
    if node.kind in _RELATIONS:
        _drop_relations(environment, node)
        return tag
    if node.kind in ("operator", "cast"):
        for signature in node.functions:
            _drop_operator_or_cast(environment, node, signature)
        return tag
    if node.functions:
        routines.drop_routines(environment, node)
        return tag
    if node.kind in ("trigger", "rule", "policy"):
        _drop_table_part(environment, node)
        return tag
    described = _NEVER_EXISTING.get(node.kind)
    if described is None:
        raise unsupported(tag)
    for parts in node.objects:
        if not node.if_exists:
            code = "42P01" if "view" in described or "table" in described else "42704"
            raise SqlError(code, f'{described} "{".".join(parts)}" does not exist')
        environment.context.notice("00000", f'{described} "{".".join(parts)}" does not exist, skipping')
    return tag


def _drop_operator_or_cast(environment: DdlEnvironment, node: ast.Drop, signature: ast.FunctionSignature) -> None:
    """Report that an operator or cast does not exist. Raise 0A000 if it does, because it is then built in."""
    context, arguments, name = environment.context, signature.arguments or [], ".".join(signature.names)
    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)
    try:
        schema = signature.names[0] if len(signature.names) > 1 else None
        if schema is not None and schema not in registry.SYSTEM_SCHEMAS:
            names.find_schema(environment, schema)
        found = [binding.types.resolve(argument, binding.search_path)[0] for argument in arguments]
    except SqlError as error:
        error.position = None
        if not node.if_exists or error.sqlstate not in ("3F000", "42704"):
            raise
        context.notice("00000", f"{error.message}, skipping")
        return
    shown = [binding.types.name(oid) for oid in found]
    if node.kind == "cast":
        path = cast_path(binding, found[0], found[1], "e")
        exists = path is not None and path.method != "io" and max(found) < FIRST_USER_OID
        missing = SqlError("42704", "cast from type {} to type {} does not exist".format(*shown))
        written = [".".join(each.names) + "[]" * len(each.dimensions) for each in arguments]
        skipped = "cast from type {} to type {}".format(*written)
    else:
        left, right = [0, *found][-2:]
        keys = [name] if schema is None else signature.names[1:] if schema == "pg_catalog" else []
        keys += extension_operators(binding.catalog, signature.names[-1], schema)
        exists = any(operator_named(key, left, right) for key in keys)
        missing = SqlError("42883", f"operator does not exist: {' '.join([*shown[:-1], name, shown[-1]])}")
        skipped = f"operator {name}"
    if exists:
        raise unsupported(f"dropping a built-in {node.kind}")
    if not node.if_exists:
        raise missing
    context.notice("00000", f"{skipped} does not exist, skipping")


def _has_policy(table: Relation, name: str) -> bool:
    return isinstance(table, Table) and any(policy.name == name for policy in table.policies)


def _drop_table_part(environment: DdlEnvironment, node: ast.Drop) -> None:
    for parts in node.objects:
        name = names.relation_name(parts[:-1])
        table = names.find_relation(environment, name)
        if table is None:
            missing = names.missing_relation(environment, name)
            message, code = missing.message, missing.sqlstate
        else:
            message = f'{node.kind} "{parts[-1]}" for relation "{".".join(parts[:-1])}" does not exist'
            if node.kind == "trigger" and (not node.if_exists or triggers.find_trigger(table, parts[-1])):
                triggers.drop_trigger(environment, parts)
                continue
            code = "42704"
            if node.kind == "policy" and (not node.if_exists or _has_policy(table, parts[-1])):
                policies.drop_policy(environment, parts)
                continue
        if not node.if_exists:
            raise SqlError(code, message)
        environment.context.notice("00000", f"{message}, skipping")


def _drop_schemas(environment: DdlEnvironment, node: ast.Drop) -> None:
    removal = Removal(environment, cascade=node.cascade)
    for parts in node.objects:
        name = parts[-1]
        if name in registry.SYSTEM_SCHEMAS:
            raise SqlError("2BP01", f"cannot drop schema {name} because it is required by the database system")
        schema = environment.draft.catalog.schema(name)
        if schema is None:
            if not node.if_exists:
                raise SqlError("3F000", f'schema "{name}" does not exist')
            environment.context.notice("00000", f'schema "{name}" does not exist, skipping')
            continue
        names.require_owner(environment, schema)
        removal.add(DropTarget("schema", schema.oid))
    removal.run()


def _drop_relations(environment: DdlEnvironment, node: ast.Drop) -> None:
    removal = Removal(environment, cascade=node.cascade)
    for parts in node.objects:
        name = names.relation_name(parts)
        missing_schema = name.schema is not None and (
            environment.draft.catalog.schema(name.schema) is None and name.schema not in registry.SYSTEM_SCHEMAS
        )
        found = None if missing_schema else names.find_relation(environment, name)
        if found is None:
            _missing(environment, node, name.schema if missing_schema else None, parts)
            continue
        actual = names.kind_name(found)
        if actual != node.kind:
            raise SqlError(
                "42809",
                str(names.not_a(found, node.kind)),
                hint=f"Use DROP {actual.upper()} to remove {'an' if actual == 'index' else 'a'} {actual}.",
            )
        if not environment.context.principal.owns(names.schema_of(environment, found)):
            names.require_owner(environment, found)
        _check_droppable(environment, found)
        if (
            node.concurrently
            and isinstance(found, Index)
            and not is_temporary(found.oid)
            and environment.draft.catalog.table(found.table).partition_key
        ):
            raise SqlError("0A000", f'cannot drop partitioned index "{found.name}" concurrently')
        removal.add(DropTarget("relation", found.oid))
    removal.run()


def _missing(environment: DdlEnvironment, node: ast.Drop, missing_schema: str | None, parts: list[str]) -> None:
    if missing_schema is not None:
        if not node.if_exists:
            raise SqlError("3F000", f'schema "{missing_schema}" does not exist')
        environment.context.notice("00000", f'schema "{missing_schema}" does not exist, skipping')
        return
    if not node.if_exists:
        code = "42704" if node.kind == "index" else "42P01"
        raise SqlError(code, f'{node.kind} "{parts[-1]}" does not exist')
    environment.context.notice("00000", f'{node.kind} "{parts[-1]}" does not exist, skipping')


def _check_droppable(environment: DdlEnvironment, found: Relation) -> None:
    """Raise 2BP01 for a relation that is part of an extension, an index, a constraint or an identity column."""
    catalog = environment.draft.catalog
    for extension in catalog.extensions.values():
        if found.oid in extension.relations:
            message = f"cannot drop view {found.name} because extension {extension.name} requires it"
            raise SqlError("2BP01", message, hint=f"You can drop extension {extension.name} instead.")
    if isinstance(found, Index) and found.parent:
        parent = catalog.index(found.parent).name
        message = f"cannot drop index {found.name} because index {parent} requires it"
        raise SqlError("2BP01", message, hint=f"You can drop index {parent} instead.")
    if isinstance(found, Index) and found.constraint:
        table = catalog.table(found.table)
        raise SqlError(
            "2BP01",
            f"cannot drop index {found.name} because constraint {found.name} on table {table.name} requires it",
            hint=f"You can drop constraint {found.name} on table {table.name} instead.",
        )
    if isinstance(found, Sequence) and is_identity(environment, found):
        table = catalog.table(found.owned_by_table)
        column = table.columns[found.owned_by_column - 1].name
        raise SqlError(
            "2BP01",
            f"cannot drop sequence {found.name} because column {column} of table {table.name} requires it",
            hint=f"You can drop column {column} of table {table.name} instead.",
        )
