"""COMMENT ON. A comment is stored in the catalog record of its object."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from frontend.access.memberships import is_admin_of, is_superuser
from frontend.access.privileges import not_owner
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import (
    collations,
    composites,
    domains,
    extended_statistics,
    extensions,
    names,
    policies,
    publications,
    routines,
    triggers,
    user_types,
)
from frontend.sql.ddl.environment import as_generator
from storage.catalog.objects import Relation, Role, Table, View

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser import ast


@as_generator
def comment(environment: DdlEnvironment, node: ast.Comment) -> str:
    """Execute COMMENT ON. An empty string removes the comment, as NULL does."""
    text = node.text or None
    draft = environment.draft
    match node.kind:
        case "table" | "view" | "materialized view" | "index" | "sequence":
            names.refuse_system_relation(environment, names.relation_name(node.names), "COMMENT")
            found = names.require_relation(environment, names.relation_name(node.names))
            if names.kind_name(found) != node.kind:
                raise names.not_a(found, node.kind)
            names.require_owner(environment, found)
            draft.put(msgspec.structs.replace(found, comment=text))
        case "column":
            if len(node.names) < 2:
                raise SqlError("42601", "column name must be qualified")
            composite = composites.find_composite(environment, node.names[:-1])
            if composite is not None:
                names.require_owner(environment, composite)
                draft.put(composites.with_comment(composite, node.names[-1], text))
                return "COMMENT"
            names.refuse_system_relation(environment, names.relation_name(node.names[:-1]), "COMMENT")
            found = names.require_relation(environment, names.relation_name(node.names[:-1]))
            _require_owner_of_part(environment, found)
            if not isinstance(found, Table | View):
                raise SqlError("42809", f'cannot set comment on relation "{found.name}"')
            column = names.require_column(found, node.names[-1])
            columns = list(found.columns)
            columns[column.number - 1] = msgspec.structs.replace(column, comment=text)
            draft.put(msgspec.structs.replace(found, columns=tuple(columns)))
        case "constraint":
            table = names.require_table(environment, names.relation_name(node.names[:-1]))
            _require_owner_of_part(environment, table)
            if triggers.change_constraint(environment, table, node.names[-1], comment=text):
                return "COMMENT"
            constraint = next((item for item in table.constraints if item.name == node.names[-1]), None)
            if constraint is None:
                raise SqlError("42704", f'constraint "{node.names[-1]}" for table "{table.name}" does not exist')
            changed = msgspec.structs.replace(constraint, comment=text)
            draft.put(
                msgspec.structs.replace(
                    table,
                    constraints=tuple(changed if item.oid == constraint.oid else item for item in table.constraints),
                )
            )
        case "policy":
            table = names.require_table(environment, names.relation_name(node.names[:-1]))
            _require_owner_of_part(environment, table)
            policy = policies.require_policy(table, node.names[-1])
            policies.replace_policy(environment, table, msgspec.structs.replace(policy, comment=text))
        case "trigger":
            triggers.comment_on_trigger(environment, node.names, text)
        case "schema":
            schema = names.find_schema(environment, node.names[-1])
            names.require_owner(environment, schema)
            draft.put(msgspec.structs.replace(schema, comment=text))
        case "publication":
            publication = publications.require_publication(environment, node.names[-1])
            names.require_owner(environment, publication)
            draft.put(msgspec.structs.replace(publication, comment=text))
        case "statistics":
            extended_statistics.comment(environment, node.names, text)
        case "collation":
            collations.comment(environment, node.names, text)
        case "type" | "domain":
            made = user_types.require_type(environment, node.names, node.kind)
            names.require_owner(environment, made)
            draft.put(msgspec.structs.replace(made, comment=text))
        case "domain constraint":
            domain = domains.require_domain(environment, node.names[:-1])
            draft.put(domains.with_comment(domain, node.names[-1], text))
        case "function" | "procedure" | "routine" | "aggregate" if node.function is not None:
            routines.comment(environment, node.kind, node.function, text)
        case "extension":
            extensions.comment(environment, node.names[-1], text)
        case "database":
            name = node.names[-1]
            database = draft.catalog.database_named(name)
            if database is None:  # Only a warning, so that a dump can be restored under another database name.
                environment.context.notice("3D000", f'database "{name}" does not exist', severity="WARNING")
                return "COMMENT"
            names.require_owner(environment, database)
            draft.put(msgspec.structs.replace(database, comment=text))
        case "role":
            role = names.require_role(environment, node.names[-1])
            _require_administrator(environment, role)
            draft.put(msgspec.structs.replace(role, comment=text))
        case _:
            raise unsupported(f"COMMENT ON {node.kind.upper()}")
    return "COMMENT"


def _require_administrator(environment: DdlEnvironment, role: Role) -> None:
    catalog, current = environment.draft.catalog, environment.context.role_oid
    if is_superuser(catalog, current):
        return
    if role.superuser:
        raise SqlError("42501", "permission denied", detail="The current user must have the SUPERUSER attribute.")
    asking = catalog.objects.get(current)
    if not (isinstance(asking, Role) and asking.create_role and is_admin_of(catalog, current, role.oid)):
        detail = f'The current user must have the ADMIN option on role "{role.name}".'
        raise SqlError("42501", "permission denied", detail=detail)


def _require_owner_of_part(environment: DdlEnvironment, relation: Relation) -> None:
    if not environment.context.principal.owns(relation):
        raise not_owner("relation", relation.name)
