"""DROP, RENAME, SET SCHEMA and COMMENT for relations, and for their columns and constraints."""

from __future__ import annotations

import msgspec

from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.ddl.kinds import ObjectKind, RecordKind, implements, missing
from frontend.sql.ddl.routines import triggers
from frontend.sql.ddl.stored.attributes import with_column
from frontend.sql.ddl.table_parts import not_null
from frontend.sql.ddl.table_parts.constraints import with_replaced
from frontend.sql.ddl.table_parts.sequences import is_identity, linked_error
from frontend.sql.ddl.tables.alter_partitioned import require_one_origin
from frontend.sql.ddl.types import composites
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from storage.catalog.objects import CatalogObject, Index, Relation, Sequence, Table, View, is_temporary
from storage.catalog.partitions import inheritable_check, with_descendants


@implements("table", "view", "materialized view", "index", "sequence")
class _Relations(RecordKind[Relation]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Relation:
        names.refuse_system_relation(environment, names.relation_name(parts), "COMMENT")
        found = names.require_relation(environment, names.relation_name(parts))
        if found.kind_name != self.keyword:
            raise names.not_a(found, self.keyword)
        return found

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> Relation:
        name = names.relation_name(parts)
        if name.schema is not None and name.schema not in registry.SYSTEM_SCHEMAS:
            names.find_schema(environment, name.schema)
        found = names.find_relation(environment, name)
        if found is None:
            raise missing(node.kind, [name.name], "42704" if node.kind == "index" else "42P01")
        actual = found.kind_name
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
        return found

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        found = _find(environment, node.relation, node.if_exists)
        if found is None:
            return
        names.require_owner(environment, found)
        environment.context.principal.require_schema(names.schema_of(environment, found), "C")
        if node.kind not in ("table", "index", found.kind_name):
            raise names.not_a(found, node.kind)
        names.check_free_name(environment, found.schema, node.new_name)
        _move(environment, found, msgspec.structs.replace(found, name=node.new_name))

    def set_schema(self, environment: DdlEnvironment, node: ast.SetSchema) -> None:
        if node.kind == "index":
            raise unsupported("ALTER INDEX SET SCHEMA")
        found = _find(environment, node.relation, node.if_exists)
        if found is None:
            return
        names.require_owner(environment, found)
        if node.kind not in ("table", found.kind_name):
            raise names.not_a(found, node.kind)
        if isinstance(found, Index):
            raise SqlError(
                "42809", f'"{found.name}" is not a table, view, materialized view, sequence, or foreign table'
            )
        if isinstance(found, Sequence) and found.owned_by_table:
            raise linked_error(environment, found, "cannot move an owned sequence into another schema")
        schema = names.find_schema(environment, node.schema)
        environment.context.principal.require_schema(schema, "C")
        if found.schema == schema.oid:
            return
        if is_temporary(schema.oid) or is_temporary(found.oid):
            raise SqlError("0A000", "cannot move objects into or out of temporary schemas")
        moving: list[Relation] = [found]  # A table's indexes and owned sequences move with it.
        if isinstance(found, Table):
            moving.extend(environment.draft.catalog.indexes_of(found))
        moving += environment.draft.catalog.owned_sequences(found.oid)
        for item in moving:
            if environment.draft.catalog.relation(schema.oid, item.name) is not None:
                raise SqlError("42P07", f'relation "{item.name}" already exists in schema "{schema.name}"')
        for item in moving:
            current = environment.draft.catalog.objects[item.oid]
            assert isinstance(current, Relation)
            _move(environment, current, msgspec.structs.replace(current, schema=schema.oid))


def _find(environment: DdlEnvironment, name: ast.RelationName | None, if_exists: bool) -> Relation | None:
    assert name is not None
    return names.relation_to_alter(environment, name, if_exists=if_exists)


def _move(environment: DdlEnvironment, before: Relation, after: Relation) -> None:
    """Change a relation's name or schema. The constraint of an index gets the same name."""
    draft = environment.draft
    if isinstance(before, Index) and before.constraint:
        draft.put(_with_constraint_name(draft.catalog.table(before.table), before.constraint, after.name))
    if isinstance(after, Table | View):
        names.require_no_type(environment, after.schema, after.name)
    draft.put(after)


def _check_droppable(environment: DdlEnvironment, found: Relation) -> None:
    """Raise 2BP01 for a relation that is part of an extension, an index, a constraint or an identity column."""
    catalog = environment.draft.catalog
    for extension in catalog.extensions.values():
        if found.oid in extension.relations:
            raise names.required_by(f"view {found.name}", f"extension {extension.name}")
    if isinstance(found, Index) and found.parent:
        raise names.required_by(f"index {found.name}", f"index {catalog.index(found.parent).name}")
    if isinstance(found, Index) and found.constraint:
        table = catalog.table(found.table)
        raise names.required_by(f"index {found.name}", f"constraint {found.name} on table {table.name}")
    if isinstance(found, Sequence) and is_identity(environment, found):
        table = catalog.table(found.owned_by_table)
        column = table.columns[found.owned_by_column - 1].name
        raise names.required_by(f"sequence {found.name}", f"column {column} of table {table.name}")


@implements("column")
class _Columns(ObjectKind):
    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        found = _find(environment, node.relation, node.if_exists)
        if found is None:
            return
        if not isinstance(found, Table | View):
            detail = names.unsupported_detail(found)
            raise SqlError("42809", f'cannot rename columns of relation "{found.name}"', detail=detail)
        names.require_owner(environment, found)
        old = node.object or ""
        column = names.find_column(found, old)
        if column is None:
            raise SqlError("42703", f'column "{old}" does not exist')
        if isinstance(found, Table):
            if (found.partitions or found.children) and node.only:
                raise SqlError("42P16", f'inherited column "{old}" must be renamed in child tables too')
            require_one_origin(environment, found, old, 'cannot rename inherited column "{}"', is_check=False)
        for relation in with_descendants(environment.draft.catalog, found) if isinstance(found, Table) else [found]:
            names.require_owner(environment, relation)
            if names.find_column(relation, node.new_name) is not None:
                raise SqlError("42701", f'column "{node.new_name}" of relation "{relation.name}" already exists')
            column = names.require_column(relation, old)
            environment.draft.put(with_column(relation, msgspec.structs.replace(column, name=node.new_name)))

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        if len(node.names) < 2:
            raise SqlError("42601", "column name must be qualified")
        composite = composites.find_composite(environment, node.names[:-1])
        if composite is not None:
            names.require_owner(environment, composite)
            environment.draft.put(composites.with_comment(composite, node.names[-1], node.text))
            return
        names.refuse_system_relation(environment, names.relation_name(node.names[:-1]), "COMMENT")
        found = names.require_relation(environment, names.relation_name(node.names[:-1]))
        names.require_owner_of_part(environment, found)
        if not isinstance(found, Table | View):
            raise SqlError("42809", f'cannot set comment on relation "{found.name}"')
        column = names.require_column(found, node.names[-1])
        environment.draft.put(with_column(found, msgspec.structs.replace(column, comment=node.text)))


@implements("constraint")
class _Constraints(ObjectKind):
    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        found = _find(environment, node.relation, node.if_exists)
        if found is None:
            return
        if not isinstance(found, Table):
            raise names.not_a(found, "table")
        names.require_owner(environment, found)
        old = node.object or ""
        constraint = next((item for item in found.all_constraints if item.name == old), None)
        if (column := not_null.column_named(found, old)) is not None:
            renamed = with_column(found, msgspec.structs.replace(column, not_null_name=node.new_name))
            not_null.require_distinct_names(renamed, [node.new_name])
            environment.draft.put(renamed)
            return
        if constraint is None:
            raise SqlError("42704", f'constraint "{old}" for table "{found.name}" does not exist')
        is_taken = not_null.column_named(found, node.new_name, is_generated_too=False) is not None
        if is_taken or any(item.name == node.new_name for item in found.all_constraints):
            raise SqlError("42710", f'constraint "{node.new_name}" for relation "{found.name}" already exists')

        # A constraint trigger shares the names of the constraints, but is stored with the triggers.
        if triggers.change_constraint(environment, found, old, name=node.new_name):
            return
        changes: dict[int, CatalogObject] = {found.oid: _with_constraint_name(found, constraint.oid, node.new_name)}

        # Inherited checks are matched by name, so a rename must begin at their origin and reach every descendant.
        is_inheritable = inheritable_check(found, old) is not None
        if is_inheritable:
            require_one_origin(environment, found, old, 'cannot rename inherited constraint "{}"', is_check=True)
        for child in with_descendants(environment.draft.catalog, found)[1:] if is_inheritable else ():
            if node.only:
                raise SqlError("42P16", f'inherited constraint "{old}" must be renamed in child tables too')
            names.require_owner(environment, child)
            if any(item.name == node.new_name for item in child.constraints):
                raise SqlError("42710", f'constraint "{node.new_name}" for relation "{child.name}" already exists')
            changes[child.oid] = _with_constraint_name(child, names.require_constraint(child, old).oid, node.new_name)

        # The index of a primary key, unique or exclusion constraint has the constraint's name.
        if constraint.kind in "pux":
            names.check_free_name(environment, found.schema, node.new_name)
            index = environment.draft.catalog.index(constraint.index)
            changes[index.oid] = msgspec.structs.replace(index, name=node.new_name)
        environment.draft.apply(changes)

    def comment(self, environment: DdlEnvironment, node: ast.Comment) -> None:
        table = names.require_table(environment, names.relation_name(node.names[:-1]))
        names.require_owner_of_part(environment, table)
        if triggers.change_constraint(environment, table, node.names[-1], comment=node.text):
            return
        if (column := not_null.column_named(table, node.names[-1])) is not None:
            environment.draft.put(with_column(table, msgspec.structs.replace(column, not_null_comment=node.text)))
            return
        constraint = next((item for item in table.constraints if item.name == node.names[-1]), None)
        if constraint is None:
            raise SqlError("42704", f'constraint "{node.names[-1]}" for table "{table.name}" does not exist')
        environment.draft.put(with_replaced(table, msgspec.structs.replace(constraint, comment=node.text)))


def _with_constraint_name(table: Table, oid: int, name: str) -> Table:
    renamed = [
        msgspec.structs.replace(constraint, name=name) if constraint.oid == oid else constraint
        for constraint in table.constraints
    ]
    return msgspec.structs.replace(table, constraints=tuple(sorted(renamed, key=lambda item: item.name)))
