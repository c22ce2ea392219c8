"""ALTER … RENAME TO, RENAME COLUMN, RENAME CONSTRAINT, SET SCHEMA, and OWNER TO for objects other than relations.

Expressions and view queries are stored as text, so a rename edits every text that contains the old name:

- A table's own expressions (checks, generation expressions, index expressions and predicates) use unqualified column
  names.
- Defaults refer to sequences in regclass constants.
- Views use schema-qualified relation names in FROM. A renamed relation gets its old name as an alias there, and a table
  with a renamed column gets a column alias list. PostgreSQL prints such views in the same way.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from frontend.access.acl import owned_by
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import collations, databases, names, policies, publications, text_search, triggers, user_types
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.roles import check_role_name, require_administrator
from frontend.sql.ddl.routine_calls import mentions, refuse_if_used
from frontend.sql.ddl.sequences import regclass_literal, regclass_literals, renamed_in
from frontend.sql.ddl.view_text import spell_out_joins
from frontend.sql.deparse.statements import deparse_query
from frontend.sql.deparse.stored_text import (
    expression_with_column_renamed,
    parse_view,
    view_following_columns,
    view_with_relation_renamed,
    walk,
)
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import (
    AnyView,
    CatalogObject,
    Column,
    ExtendedStatistics,
    Index,
    KeyPart,
    MaterializedView,
    Relation,
    Routine,
    Sequence,
    Table,
    View,
    is_temporary,
)
from storage.catalog.partitions import subtree

if TYPE_CHECKING:
    from collections.abc import Mapping

    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser.ast import RelationName

_KINDS: dict[str, type[Relation]] = {
    "view": View,
    "materialized view": MaterializedView,
    "index": Index,
    "sequence": Sequence,
}


@as_generator
def rename(environment: DdlEnvironment, node: ast.Rename) -> str:
    """Execute ALTER … RENAME."""
    match node.kind:
        case "column":
            return _rename_column(environment, node)
        case "constraint":
            return _rename_constraint(environment, node)
        case "policy":
            return policies.rename_policy(environment, node)
        case "trigger":
            return triggers.rename_trigger(environment, node)
        case "schema":
            _rename_schema(environment, node)
            return "ALTER SCHEMA"
        case "publication":
            publications.rename_publication(environment, node.names[-1], node.new_name)
            return "ALTER PUBLICATION"
        case "collation":
            return collations.rename_collation(environment, node.names, node.new_name)
        case "type" | "domain":
            user_types.rename_type(environment, node.kind, node.names, node.new_name)
            return f"ALTER {node.kind.upper()}"
        case "role" | "user" | "group":
            _rename_role(environment, node)
            return "ALTER ROLE"
        case "table" | "view" | "materialized view" | "index" | "sequence":
            return _rename_relation(environment, node)
    raise unsupported(f"ALTER {node.kind.upper()} RENAME")


def _find(environment: DdlEnvironment, name: RelationName | None, if_exists: bool) -> Relation | None:
    assert name is not None
    found = names.find_relation(environment, name)
    if found is None:
        if not if_exists:
            raise names.missing_relation(environment, name)
        environment.context.notice("00000", f'relation "{name.name}" does not exist, skipping')
    return found


# ── relations ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _rename_relation(environment: DdlEnvironment, node: ast.Rename) -> str:
    tag = f"ALTER {node.kind.upper()}"
    found = _find(environment, node.relation, node.if_exists)
    if found is None:
        return tag
    names.require_owner(environment, found)
    environment.context.principal.require_schema(names.schema_of(environment, found), "C")
    wanted = _KINDS.get(node.kind)
    if wanted is not None and not isinstance(found, wanted):
        raise names.not_a(found, node.kind)
    if environment.draft.catalog.relation(found.schema, node.new_name) is not None:
        raise names.duplicate_relation(node.new_name)
    if isinstance(found, Table | View):
        names.require_no_type(environment, found.schema, node.new_name)
    _move(environment, found, msgspec.structs.replace(found, name=node.new_name))
    return tag


def _move(environment: DdlEnvironment, before: Relation, after: Relation) -> None:
    """Change a relation's name or schema, and update every stored text that refers to it."""
    draft = environment.draft
    refuse_if_used(environment, "renaming or moving a relation", lambda routine: before.oid in routine.depends_on)
    changes: dict[int, CatalogObject] = {after.oid: after}
    old_schema = names.schema_of(environment, before).name
    new_schema = draft.catalog.objects[after.schema].name
    if isinstance(before, Table | View | Sequence):
        renamed = {before.oid: ((old_schema, before.name), (new_schema, after.name))}
        policies.relations_renamed(environment, renamed)
        if isinstance(after, Table):
            after = msgspec.structs.replace(after, policies=draft.catalog.table(after.oid).policies)
            changes[after.oid] = after
        for view in draft.catalog.objects.values():
            if isinstance(view, AnyView) and before.oid in view.depends_on:
                text = view_with_relation_renamed(
                    view.query, (old_schema, before.name), (new_schema, after.name), alias=before.name
                )
                changes[view.oid] = msgspec.structs.replace(view, query=text)
    if isinstance(before, Index) and before.constraint:
        table = draft.catalog.table(before.table)
        changes[table.oid] = _with_constraint_name(environment, table, before.constraint, after.name)
    literal = regclass_literal(environment, before)
    draft.apply(changes)
    if isinstance(before, Table | View):
        user_types.type_moved(environment, [old_schema, before.name], [new_schema, after.name])
    _replace_literals(environment, {literal: regclass_literal(environment, after)})


def _following(column: Column, renamed: Mapping[str, str]) -> Column:
    if column.default is None or "::regclass" not in column.default:
        return column
    return msgspec.structs.replace(column, default=renamed_in(column.default, renamed))


# ── columns and constraints ─────────────────────────────────────────────────────────────────────────────────────────


def _rename_column(environment: DdlEnvironment, node: ast.Rename) -> str:
    tag = f"ALTER {node.relation_kind.upper()}"
    found = _find(environment, node.relation, node.if_exists)
    if found is None:
        return tag
    if not isinstance(found, Table | View):
        detail = names.unsupported_detail(found)
        raise SqlError("42809", f'cannot rename columns of relation "{found.name}"', detail=detail)
    names.require_owner(environment, found)
    old = node.object or ""
    column = names.find_column(found, old)
    if column is None:
        raise SqlError("42703", f'column "{old}" does not exist')
    if names.find_column(found, node.new_name) is not None:
        raise SqlError("42701", f'column "{node.new_name}" of relation "{found.name}" already exists')
    if isinstance(found, Table) and found.parent:
        raise SqlError("42P16", f'cannot rename inherited column "{old}"')
    if isinstance(found, Table) and found.partitions and node.only:
        raise SqlError("42P16", f'inherited column "{old}" must be renamed in child tables too')
    for relation in subtree(environment.draft.catalog, found) if isinstance(found, Table) else [found]:
        _rename_own_column(environment, relation, names.require_column(relation, old), node.new_name)
    return tag


def _rename_own_column(environment: DdlEnvironment, found: Table | View, column: Column, new_name: str) -> None:
    use = found.oid, column.number
    refuse_if_used(
        environment,
        "renaming a column from or to a name",
        lambda each: (
            use in each.column_uses or (found.oid in each.depends_on and mentions(each, column.name, new_name))
        ),
    )
    for view in environment.draft.catalog.objects.values():
        if isinstance(view, AnyView) and use in view.column_uses and _reads_field(environment, view, found, column):
            hint = f"Drop view {view.name} first, and create it again afterward."
            raise unsupported("renaming a column that a view reads from a value of its row type", hint=hint)
    policies.column_renamed(environment, found.oid, column.number, new_name)
    if isinstance(found, Table):
        found = triggers.with_column_renamed(environment.draft.catalog.table(found.oid), column.name, new_name)
    columns = list(found.columns)
    columns[column.number - 1] = msgspec.structs.replace(column, name=new_name)
    draft = environment.draft
    changes: dict[int, CatalogObject] = {}
    if isinstance(found, Table):
        changes.update(_renamed_texts(environment, found, columns, column.name, new_name))
    else:
        changes[found.oid] = msgspec.structs.replace(found, columns=tuple(columns))
    draft.apply(changes)
    update_dependent_views(environment, found, tuple(columns))


def _reads_field(environment: DdlEnvironment, view: AnyView, relation: Table | View, column: Column) -> bool:
    """Check whether a view that uses a column may read it from a row value, where no alias can keep its old name."""
    catalog, nodes = environment.draft.catalog, list(walk(parse_view(view.query)))
    returning = {
        each.name for each in catalog.all_members(Routine) if each.type in (relation.type, relation.array_type)
    }
    return relation.oid not in view.depends_on or any(
        (isinstance(node, ast.FieldSelection) and node.name == column.name)
        or (isinstance(node, ast.FunctionCall) and node.names[-1] in returning)
        for node in nodes
    )


def update_dependent_views(environment: DdlEnvironment, before: Table | View, columns: tuple[Column, ...]) -> None:
    """Update the views that read a relation so they keep their meaning when its columns become `columns`."""
    draft = environment.draft
    name = (names.schema_of(environment, before).name, before.name)
    live_before = [(item.number, item.name) for item in before.columns if not item.dropped]
    live_after = [(item.number, item.name) for item in columns if not item.dropped]
    changed = []  # Stored after the loop: until the relation has its new columns, only the old texts can be bound.
    for view in draft.catalog.objects.values():
        if isinstance(view, AnyView) and before.oid in view.depends_on:
            query = parse_view(view.query)
            joins_changed = len(live_after) > len(live_before) and spell_out_joins(query, environment, name)
            if view_following_columns(query, name, live_before, live_after) or joins_changed:
                changed.append(msgspec.structs.replace(view, query=deparse_query(query)))
    for view in changed:
        draft.put(view)


def _renamed_texts(
    environment: DdlEnvironment, table: Table, columns: list[Column], old: str, new: str
) -> dict[int, CatalogObject]:
    """Return the records of the table, its indexes and publications with the column renamed in expressions."""
    changes: dict[int, CatalogObject] = {}
    for place, column in enumerate(columns):
        if column.generated and column.default is not None:
            text = expression_with_column_renamed(column.default, old, new)
            columns[place] = msgspec.structs.replace(column, default=text)
    constraints = tuple(
        constraint
        if constraint.expression is None
        else msgspec.structs.replace(
            constraint, expression=expression_with_column_renamed(constraint.expression, old, new)
        )
        for constraint in table.constraints
    )

    def renamed(parts: tuple[KeyPart, ...]) -> tuple[KeyPart, ...]:
        return tuple(
            part
            if part.expression is None
            else msgspec.structs.replace(part, expression=expression_with_column_renamed(part.expression, old, new))
            for part in parts
        )

    if table.partition_key is not None:
        partition_key = msgspec.structs.replace(table.partition_key, parts=renamed(table.partition_key.parts))
        table = msgspec.structs.replace(table, partition_key=partition_key)
    changes[table.oid] = msgspec.structs.replace(table, columns=tuple(columns), constraints=constraints)
    for index in environment.draft.catalog.indexes_of(table):
        key = renamed(index.key)
        predicate = index.predicate
        if predicate is not None:
            predicate = expression_with_column_renamed(predicate, old, new)
        changes[index.oid] = msgspec.structs.replace(index, key=key, predicate=predicate)
    for item in environment.draft.catalog.all_members(ExtendedStatistics):
        if item.table == table.oid:
            texts = [expression_with_column_renamed(text, old, new) for text in item.expressions]
            changes[item.oid] = msgspec.structs.replace(item, expressions=tuple(texts))
    for publication in environment.draft.catalog.publications:
        entries = [
            msgspec.structs.replace(entry, filter=expression_with_column_renamed(entry.filter, old, new))
            if entry.table == table.oid and entry.filter is not None
            else entry
            for entry in publication.tables
        ]
        changes[publication.oid] = msgspec.structs.replace(publication, tables=tuple(entries))
    return changes


def _rename_constraint(environment: DdlEnvironment, node: ast.Rename) -> str:
    found = _find(environment, node.relation, node.if_exists)
    if found is None:
        return "ALTER TABLE"
    if not isinstance(found, Table):
        raise names.not_a(found, "table")
    names.require_owner(environment, found)
    old = node.object or ""
    constraint = next((item for item in found.all_constraints if item.name == old), None)
    if constraint is None:
        raise SqlError("42704", f'constraint "{old}" for table "{found.name}" does not exist')
    if any(item.name == node.new_name for item in found.all_constraints):
        raise SqlError("42710", f'constraint "{node.new_name}" for relation "{found.name}" already exists')
    if triggers.change_constraint(environment, found, old, name=node.new_name):
        return "ALTER TABLE"
    changes: dict[int, CatalogObject] = {
        found.oid: _with_constraint_name(environment, found, constraint.oid, node.new_name)
    }
    if constraint.kind == "c" and constraint.parent:
        raise SqlError("42P16", f'cannot rename inherited constraint "{old}"')
    for child in subtree(environment.draft.catalog, found)[1:] if constraint.kind == "c" else ():
        if node.only:
            raise SqlError("42P16", f'inherited constraint "{old}" must be renamed in child tables too')
        if any(item.name == node.new_name for item in child.constraints):
            raise SqlError("42710", f'constraint "{node.new_name}" for relation "{child.name}" already exists')
        changes[child.oid] = _with_constraint_name(
            environment, child, names.require_constraint(child, old).oid, node.new_name
        )
    if constraint.kind in "pux":
        if environment.draft.catalog.relation(found.schema, node.new_name) is not None:
            raise names.duplicate_relation(node.new_name)
        index = environment.draft.catalog.index(constraint.index)
        changes[index.oid] = msgspec.structs.replace(index, name=node.new_name)
    environment.draft.apply(changes)
    return "ALTER TABLE"


def _with_constraint_name(environment: DdlEnvironment, table: Table, oid: int, name: str) -> Table:
    old = next(each.name for each in table.constraints if each.oid == oid)
    refuse_if_used(
        environment, "renaming a constraint", lambda each: oid in each.constraint_uses and mentions(each, old)
    )
    renamed = [
        msgspec.structs.replace(constraint, name=name) if constraint.oid == oid else constraint
        for constraint in table.constraints
    ]
    return msgspec.structs.replace(table, constraints=tuple(sorted(renamed, key=lambda item: item.name)))


# ── schemas, roles ──────────────────────────────────────────────────────────────────────────────────────────────────


def _rename_schema(environment: DdlEnvironment, node: ast.Rename) -> None:
    draft = environment.draft
    schema = names.find_schema(environment, node.names[-1])
    if is_temporary(schema.oid):
        raise unsupported("ALTER SCHEMA pg_temp RENAME")
    if draft.catalog.schema(node.new_name) is not None or node.new_name in registry.SYSTEM_SCHEMAS:
        raise SqlError("42P06", f'schema "{node.new_name}" already exists')
    names.require_owner(environment, schema)
    environment.context.principal.require_database("C")
    if node.new_name.startswith("pg_"):
        raise SqlError(
            "42939",
            f'unacceptable schema name "{node.new_name}"',
            detail='The prefix "pg_" is reserved for system schemas.',
        )
    inside = [
        item
        for item in draft.catalog.objects.values()
        if isinstance(item, Table | View | Sequence) and item.schema == schema.oid
    ]
    relations = [
        item for item in draft.catalog.objects.values() if isinstance(item, Relation) and item.schema == schema.oid
    ]
    literals = [regclass_literal(environment, item) for item in relations]
    renames = {item.oid: ((schema.name, item.name), (node.new_name, item.name)) for item in inside}
    refuse_if_used(
        environment, "renaming the schema of a relation", lambda each: bool(renames.keys() & each.depends_on)
    )
    policies.relations_renamed(environment, renames)
    user_types.edit_stored_texts(environment, ".", partial(_replace_schema, schema.name, node.new_name))
    changes: dict[int, CatalogObject] = {}
    for view in draft.catalog.objects.values():
        if isinstance(view, AnyView):
            text = view.query
            for item in inside:
                if item.oid in view.depends_on:
                    text = view_with_relation_renamed(
                        text, (schema.name, item.name), (node.new_name, item.name), alias=None
                    )
            if text != view.query:
                changes[view.oid] = msgspec.structs.replace(view, query=text)
    before = draft.catalog
    draft.apply({**changes, schema.oid: msgspec.structs.replace(schema, name=node.new_name)})
    text_search.update_constants(environment, before)
    renamed = [regclass_literal(environment, item) for item in relations]
    _replace_literals(environment, dict(zip(literals, renamed, strict=True)))


def _replace_schema(old: str, new: str, node: ast.Node) -> bool:
    """Replace the schema in the name of an operator, function, type or collation. Return whether it was `old`."""
    if isinstance(node, ast.Operator | ast.Quantified) and node.schema == old:
        node.schema = new
        return True
    parts = node.names if isinstance(node, ast.FunctionCall | ast.TypeName) else ast.collation_of(node)
    if parts[:-1] == [old]:
        parts[0] = new
        return True
    return False


def _replace_literals(environment: DdlEnvironment, renamed: Mapping[str, str]) -> None:
    """Replace regclass constants in views and column defaults. `renamed` maps old literals to new ones."""
    draft = environment.draft
    for item in list(draft.catalog.objects.values()):
        if isinstance(item, AnyView):
            if not regclass_literals(item.query).isdisjoint(renamed):
                draft.put(msgspec.structs.replace(item, query=renamed_in(item.query, renamed)))
        elif isinstance(item, Table):
            columns = tuple([_following(column, renamed) for column in item.columns])
            if columns != item.columns:
                draft.put(msgspec.structs.replace(item, columns=columns))


def _rename_role(environment: DdlEnvironment, node: ast.Rename) -> None:
    role = names.require_role(environment, node.names[-1])
    if role.oid == environment.context.session_role_oid:
        raise SqlError("0A000", "session user cannot be renamed")
    if role.oid == environment.context.role_oid:
        raise SqlError("0A000", "current user cannot be renamed")
    check_role_name(role.name)
    check_role_name(node.new_name)
    if environment.draft.catalog.role(node.new_name) is not None:
        raise SqlError("42710", f'role "{node.new_name}" already exists')
    require_administrator(environment, role, "rename")
    environment.draft.put(msgspec.structs.replace(role, name=node.new_name))


@as_generator
def set_schema(environment: DdlEnvironment, node: ast.SetSchema) -> str:
    """Execute ALTER … SET SCHEMA. A table's indexes and owned sequences move with it."""
    tag = f"ALTER {node.kind.upper()}"
    if node.kind == "collation":
        return collations.set_schema(environment, node.names, node.schema)
    if node.kind in ("type", "domain"):
        user_types.set_schema(environment, node.kind, node.names, node.schema)
        return tag
    if node.kind not in ("table", "view", "materialized view", "sequence"):
        raise unsupported(f"{tag} SET SCHEMA")
    found = _find(environment, node.relation, node.if_exists)
    if found is None:
        return tag
    names.require_owner(environment, found)
    if node.kind != "table" and not isinstance(found, _KINDS[node.kind]):
        raise names.not_a(found, node.kind)
    if isinstance(found, Index):
        raise SqlError("42809", f'"{found.name}" is not a table, view, materialized view, sequence, or foreign table')
    if isinstance(found, Sequence) and found.owned_by_table:
        raise SqlError(
            "0A000",
            "cannot move an owned sequence into another schema",
            detail=f'Sequence "{found.name}" is linked to table '
            f'"{environment.draft.catalog.objects[found.owned_by_table].name}".',
        )
    schema = names.find_schema(environment, node.schema)
    environment.context.principal.require_schema(schema, "C")
    if found.schema == schema.oid:
        return tag
    if is_temporary(schema.oid) or is_temporary(found.oid):
        raise SqlError("0A000", "cannot move objects into or out of temporary schemas")
    moving: list[Relation] = [found]
    if isinstance(found, Table):
        moving.extend(environment.draft.catalog.indexes_of(found))
        moving.extend(
            item
            for item in environment.draft.catalog.objects.values()
            if isinstance(item, Sequence) and item.owned_by_table == found.oid
        )
    for item in moving:
        if environment.draft.catalog.relation(schema.oid, item.name) is not None:
            raise SqlError("42P07", f'relation "{item.name}" already exists in schema "{schema.name}"')
    for item in moving:
        current = environment.draft.catalog.objects[item.oid]
        assert isinstance(current, Relation)
        _move(environment, current, msgspec.structs.replace(current, schema=schema.oid))
    environment.draft.rely_on(schema.oid)
    return tag


@as_generator
def set_owner(environment: DdlEnvironment, node: ast.SetOwner) -> str:
    """Execute ALTER … OWNER TO for a schema, publication, type, domain or database."""
    if node.kind == "publication":
        publications.set_owner(environment, node.names[-1], node.role)
        return "ALTER PUBLICATION"
    if node.kind in ("type", "domain"):
        user_types.set_owner(environment, node.kind, node.names, node.role)
        return f"ALTER {node.kind.upper()}"
    if node.kind == "collation":
        return collations.set_owner(environment, node.names, node.role)
    if node.kind == "database":
        databases.set_owner(environment, node.names[-1], node.role)
        return "ALTER DATABASE"
    if node.kind != "schema":
        raise unsupported(f"ALTER {node.kind.upper()} OWNER")
    schema = names.find_schema(environment, node.names[-1])
    owner = names.resolve_role(environment, node.role)
    if schema.owner != owner.oid:
        names.require_owner(environment, schema)
        names.require_settable(environment, owner.oid)
        environment.context.principal.require_database("C")
        environment.draft.put(owned_by(schema, owner.oid))
    return "ALTER SCHEMA"
