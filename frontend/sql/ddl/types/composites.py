"""CREATE TYPE … AS (…), and the ALTER TYPE actions on attributes.

A row stores a composite value as an array indexed by attribute number, and `Column.fields` describes how to decode it.
An attribute can therefore be added or dropped without rewriting rows; this module only updates `Column.fields` in the
tables that use the type.
"""

from __future__ import annotations

import msgspec

from frontend.access.privileges import not_owner
from frontend.errors import SqlError
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.ddl.dependencies import DropTarget, Removal, users_of
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.grants.default_privileges import initial_acl
from frontend.sql.ddl.stored.attributes import refresh_column_fields
from frontend.sql.ddl.table_parts.columns import column_type
from frontend.sql.ddl.types.user_types import require_free_name, require_type
from frontend.sql.parser import ast
from storage.catalog import type_oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Column, CompositeType, Domain, Table, UserMultirange, UserRange
from storage.catalog.references import ValueReference, definitions_of, references_of


@executes(ast.CreateComposite)
@as_generator
def create_composite(environment: DdlEnvironment, node: ast.CreateComposite) -> str:
    """Execute CREATE TYPE … AS (attributes)."""
    draft = environment.draft
    name = names.relation_name(node.names)
    schema = names.creation_schema(environment, name)
    require_free_name(environment, schema.oid, name.name)
    names.check_free_name(environment, schema.oid, name.name)
    attributes: list[Column] = []
    for definition in node.attributes:
        if any(attribute.name == definition.name for attribute in attributes):
            raise SqlError("42701", f'column "{definition.name}" specified more than once')
        attributes.append(_attribute(environment, definition, len(attributes) + 1))
    owner = names.current_role_oid(environment)
    draft.put(
        CompositeType(
            oid=draft.new_type_oid(type_oids.RECORD),
            name=name.name,
            schema=schema.oid,
            owner=owner,
            acl=initial_acl(draft.catalog, "T", owner, schema.oid),
            relation=draft.new_oid(),
            attributes=tuple(attributes),
        )
    )
    return "CREATE TYPE"


def _attribute(environment: DdlEnvironment, node: ast.ColumnDefinition, number: int) -> Column:
    assert node.type is not None
    type_oid, typmod, collation = column_type(environment, node.name, node.type, node.collation)
    fields = Types(environment.draft.catalog).stored_fields(type_oid)
    return Column(number=number, name=node.name, type=type_oid, typmod=typmod, collation=collation, fields=fields)


def find_composite(environment: DdlEnvironment, parts: list[str]) -> CompositeType | None:
    """Return the composite type with this name, or None if the name is not that of a composite type."""
    catalog = environment.draft.catalog
    found = catalog.user_type(Types(catalog).lookup(parts, environment.context.search_path) or 0)
    return found if isinstance(found, CompositeType) else None


def with_comment(record: CompositeType, name: str, text: str | None) -> CompositeType:
    """Return the type with a comment set on attribute `name`. Raise 42703 if there is no such attribute."""
    attributes = list(record.attributes)
    for place, attribute in enumerate(attributes):
        if attribute.name == name and not attribute.dropped:
            attributes[place] = msgspec.structs.replace(attribute, comment=text)
            return msgspec.structs.replace(record, attributes=tuple(attributes))
    raise SqlError("42703", f'column "{name}" of relation "{record.name}" does not exist')


@executes(ast.AlterComposite)
@as_generator
def alter_composite(environment: DdlEnvironment, node: ast.AlterComposite) -> str:
    """Execute the ADD, DROP, ALTER and RENAME ATTRIBUTE actions of ALTER TYPE, in statement order."""
    for action in node.actions:
        try:
            record = require_type(environment, node.names, "composite")
        except SqlError as error:
            if error.sqlstate == "42704":  # PostgreSQL looks a composite type up as a relation.
                raise SqlError("42P01", error.message.replace("type", "relation", 1)) from None
            raise
        assert isinstance(record, CompositeType)
        if not environment.context.principal.owns(record):
            raise not_owner("table", record.name)  # PostgreSQL reports a composite type as a table here.
        attributes = _altered(environment, record, action)
        if attributes is not None:
            contained = types_in(environment.draft.catalog, [each.type for each in attributes if not each.dropped])
            if record.oid in contained:
                raise SqlError("42P16", f"composite type {record.name} cannot be made a member of itself")
            environment.draft.rely_on(*sorted(contained))  # A concurrent change of one could close a cycle.
            environment.draft.put(msgspec.structs.replace(record, attributes=tuple(attributes)))
            refresh_column_fields(environment)
    return "ALTER TYPE"


def _altered(environment: DdlEnvironment, record: CompositeType, action: ast.AttributeAction) -> list[Column] | None:
    """Return the type's attributes after the action, or None if nothing remains to be stored."""
    attributes = list(record.attributes)
    place = next((at for at, item in enumerate(attributes) if item.name == action.name and not item.dropped), -1)
    if action.kind == "add":
        assert action.definition is not None
        if place >= 0:
            raise SqlError("42701", f'column "{action.name}" of relation "{record.name}" already exists')
        return [*attributes, _attribute(environment, action.definition, len(attributes) + 1)]

    # The other actions need an existing attribute. PostgreSQL words the error differently for RENAME.
    if place < 0:
        message = f'column "{action.name}" of relation "{record.name}" does not exist'
        if action.kind == "rename":
            raise SqlError("42703", f'column "{action.name}" does not exist')
        names.report_missing(environment, "42703", message, skips=action.if_exists)
        return None

    if action.kind == "rename":
        if any(item.name == action.new_name and not item.dropped for item in attributes):
            raise SqlError("42701", f'column "{action.new_name}" of relation "{record.name}" already exists')
        attributes[place] = msgspec.structs.replace(attributes[place], name=action.new_name)
    elif action.kind == "drop":
        # Other objects may depend on the attribute, and `Removal` stores the type without it.
        Removal(environment, cascade=action.cascade).run(DropTarget("attribute", record.oid, place + 1))
        return None
    else:
        # ALTER ATTRIBUTE … TYPE converts neither stored values nor definitions, so none may use the attribute.
        assert action.definition is not None
        _require_unused(environment, record)
        for user in users_of(environment.draft.catalog, (record.oid, place + 1)):
            removal = Removal(environment, cascade=False)
            used = f'{removal.describe(user)} depends on column "{action.name}"'
            raise SqlError("0A000", "changing the type of an attribute that is in use is not supported", detail=used)
        attributes[place] = _attribute(environment, action.definition, place + 1)
    return attributes


def _require_unused(environment: DdlEnvironment, record: CompositeType) -> None:
    """Raise 0A000 if a column or a stored literal has values of the type, directly or nested in another type."""
    catalog = environment.draft.catalog
    for table in catalog.all_of(Table):
        for column in table.columns:
            if not column.dropped and record.oid in types_in(catalog, [column.type]):
                raise SqlError(
                    "0A000",
                    f'cannot alter type "{record.name}" because column "{table.name}.{column.name}" uses it',
                )
    for item in catalog.objects.values():
        for each in [each for definition in definitions_of(item) for each in references_of(definition.stored)]:
            if isinstance(each, ValueReference) and record.oid in types_in(catalog, [each.type]):
                raise SqlError("0A000", f'cannot alter type "{record.name}" because a literal in "{item.name}" uses it')


def types_in(catalog: Catalog, given: list[int]) -> set[int]:
    """Return the user-defined types among `given`, and those that they contain at any depth."""
    found, todo = set(), given[:]
    while todo:
        if (item := catalog.user_type(todo.pop())) is None or item.oid in found:
            continue
        found.add(item.oid)
        match item:
            case CompositeType():
                todo += [each.type for each in item.attributes if not each.dropped]
            case Domain(type=inner) | UserRange(subtype=inner) | UserMultirange(range=inner):
                todo.append(inner)
    return found
