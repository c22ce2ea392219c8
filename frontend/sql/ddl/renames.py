"""ALTER … RENAME TO, RENAME COLUMN, RENAME CONSTRAINT, SET SCHEMA, and OWNER TO for objects other than relations.

Stored definitions refer to objects by OID (`storage.catalog.references`), so a rename changes only the object itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.access.acl import owned_by
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import collations, databases, names, policies, publications, triggers, user_types
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.roles import check_role_name, require_administrator
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import (
    CatalogObject,
    Index,
    MaterializedView,
    Relation,
    Sequence,
    Table,
    View,
    is_temporary,
)
from storage.catalog.partitions import subtree

if TYPE_CHECKING:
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
    """Change a relation's name or schema. The constraint of an index gets the same name."""
    draft = environment.draft
    if isinstance(before, Index) and before.constraint:
        draft.put(_with_constraint_name(draft.catalog.table(before.table), before.constraint, after.name))
    draft.put(after)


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
        names.require_owner(environment, relation)
        columns, column = list(relation.columns), names.require_column(relation, old)
        columns[column.number - 1] = msgspec.structs.replace(column, name=node.new_name)
        environment.draft.put(msgspec.structs.replace(relation, columns=tuple(columns)))
    return tag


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
    changes: dict[int, CatalogObject] = {found.oid: _with_constraint_name(found, constraint.oid, node.new_name)}
    if constraint.kind == "c" and constraint.parent:
        raise SqlError("42P16", f'cannot rename inherited constraint "{old}"')
    for child in subtree(environment.draft.catalog, found)[1:] if constraint.kind == "c" else ():
        if node.only:
            raise SqlError("42P16", f'inherited constraint "{old}" must be renamed in child tables too')
        names.require_owner(environment, child)
        if any(item.name == node.new_name for item in child.constraints):
            raise SqlError("42710", f'constraint "{node.new_name}" for relation "{child.name}" already exists')
        changes[child.oid] = _with_constraint_name(child, names.require_constraint(child, old).oid, node.new_name)
    if constraint.kind in "pux":
        if environment.draft.catalog.relation(found.schema, node.new_name) is not None:
            raise names.duplicate_relation(node.new_name)
        index = environment.draft.catalog.index(constraint.index)
        changes[index.oid] = msgspec.structs.replace(index, name=node.new_name)
    environment.draft.apply(changes)
    return "ALTER TABLE"


def _with_constraint_name(table: Table, oid: int, name: str) -> Table:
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
    draft.put(msgspec.structs.replace(schema, name=node.new_name))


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
    objects = environment.draft.catalog.objects.values()
    moving += [item for item in objects if isinstance(item, Sequence) and item.owned_by_table == found.oid]
    for item in moving:
        if environment.draft.catalog.relation(schema.oid, item.name) is not None:
            raise SqlError("42P07", f'relation "{item.name}" already exists in schema "{schema.name}"')
    for item in moving:
        current = environment.draft.catalog.objects[item.oid]
        assert isinstance(current, Relation)
        _move(environment, current, msgspec.structs.replace(current, schema=schema.oid))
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
