"""CREATE, ALTER and DROP PUBLICATION.

A publication is a single catalog record that refers to its tables and schemas by OID. Row filters are stored as text,
like a table's CHECK constraints. `frontend/stream/publications.py` determines what the subscribers of a publication
receive.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, NoReturn

import msgspec

from frontend.access.acl import owned_by
from frontend.access.privileges import Principal, not_owner, object_kind
from frontend.errors import SqlError, unsupported
from frontend.evaluation.context import plain_context
from frontend.settings.settings import split_identifiers
from frontend.sql.binder.from_items import cannot_open_index
from frontend.sql.binder.row_filters import ONLY_SIMPLE, check_row_filter, invalid_filter
from frontend.sql.binder.stored_expressions import bind_expression
from frontend.sql.compiler.row_functions import row_test
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.options import without_repeats
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import RecordKind, implements, missing
from frontend.sql.ddl.stored.canonical import canonical_text
from frontend.sql.ddl.table_parts.columns import SYSTEM_COLUMN_NAMES
from frontend.sql.deparse.stored_text import comparable
from frontend.sql.functions.system.information import current_schema
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.publications import bound_filter
from storage.catalog.databases import NO_DATABASE
from storage.catalog.objects import (
    PG_CATALOG_OID,
    SYS_SCHEMA_OID,
    Index,
    Publication,
    PublishedRelation,
    PublishedSchema,
    Relation,
    Schema,
    Table,
    is_temporary,
)
from storage.catalog.partitions import with_descendants
from storage.catalog.publications import is_publishable


class _Named(NamedTuple):
    """A table named in the statement, with its row filter in stored form."""

    relation: Relation | registry.VirtualRelation
    node: ast.PublicationTable
    filter: str | None = None


# ── statements ──────────────────────────────────────────────────────────────────────────────────────────────────────


@executes(ast.CreatePublication)
@as_generator
def create_publication(environment: DdlEnvironment, node: ast.CreatePublication) -> str:
    """Execute CREATE PUBLICATION."""
    principal = environment.context.principal
    principal.require_database("C")
    if node.all_tables and not principal.is_superuser:
        raise SqlError("42501", "must be superuser to create FOR ALL TABLES publication")
    _require_free(environment, node.name)
    publication = Publication(
        oid=environment.draft.new_oid(),
        name=node.name,
        owner=names.current_role_oid(environment),
        database=environment.draft.catalog.database_oid,
        all_tables=node.all_tables,
    )
    publication = _with_options(publication, node.options)
    schemas = _schemas(environment, node.schemas)
    if schemas and not principal.is_superuser:
        raise SqlError("42501", "must be superuser to create FOR TABLES IN SCHEMA publication")
    tables = _named(environment, node.tables, with_filters=True)
    _check_column_lists(environment, node.name, tables, bool(schemas))
    publication = _with_tables(environment, publication, tables, again=True)
    _put(environment, _with_schemas(environment, publication, schemas, again=True))
    if environment.transaction.database is not NO_DATABASE:
        environment.transaction.database.has_published = True  # for the rest of this transaction
    return "CREATE PUBLICATION"


@executes(ast.AlterPublication)
@as_generator
def alter_publication(environment: DdlEnvironment, node: ast.AlterPublication) -> str:
    """Execute ALTER PUBLICATION … ADD, SET, DROP or SET (options)."""
    publication = require_publication(environment, node.name)
    names.require_owner(environment, publication)
    if node.action == "options":
        _put(environment, _with_options(publication, node.options))
        return "ALTER PUBLICATION"
    schemas = _schemas(environment, node.schemas)
    _check_may_name(environment.context.principal, publication, node, schemas)
    tables = _named(environment, node.tables, with_filters=node.action != "drop")
    if node.action == "drop":
        publication = _without_schemas(environment, _without_tables(publication, tables), schemas)
    else:
        adds = node.action == "add"
        has_schemas = bool(schemas) or (adds and bool(publication.schemas))
        _check_column_lists(environment, node.name, tables, has_schemas)
        if not adds:
            publication = _keeping(environment, publication, tables, schemas)
        publication = _with_tables(environment, publication, tables, again=not adds)
        if adds and schemas and any(entry.columns is not None for entry in publication.tables):
            detail = (
                "Schemas cannot be added if any tables that specify a column list are already part of the publication."
            )
            raise SqlError("22023", f'cannot add schema to publication "{node.name}"', detail=detail)
        publication = _with_schemas(environment, publication, schemas, again=not adds)
    _put(environment, publication)
    return "ALTER PUBLICATION"


def _put(environment: DdlEnvironment, publication: Publication) -> None:
    """Store a publication. Raise 22023 if it filters a partitioned table whose partitions are published themselves."""
    for entry in () if publication.via_root else publication.tables:
        table = environment.draft.catalog.table(entry.table)
        if table.partition_key is not None and (entry.filter is not None or entry.columns is not None):
            what = "column list" if entry.filter is None else "publication WHERE clause"
            raise SqlError(
                "22023",
                f'cannot use {what} for relation "{table.name}"',
                detail=f"A {what} cannot be used for a partitioned table when publish_via_partition_root is false.",
            )
    environment.draft.put(publication)


@implements("publication")
class _Publications(RecordKind[Publication]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Publication:
        return require_publication(environment, parts[-1])

    def rename(self, environment: DdlEnvironment, node: ast.Rename) -> None:
        publication = self.find(environment, node.names)
        _require_free(environment, node.new_name)
        names.require_owner(environment, publication)
        environment.draft.put(msgspec.structs.replace(publication, name=node.new_name))

    def set_owner(self, environment: DdlEnvironment, node: ast.SetOwner) -> None:
        owner = names.resolve_role(environment, node.role).oid
        publication = self.find(environment, node.names)
        change_publication_owner(environment, publication, owner)


def change_publication_owner(environment: DdlEnvironment, publication: Publication, owner: int) -> None:
    """Make the role `owner` the owner of the publication.

    Raises:
        SqlError: 42501 if the current role may not change the owner, or the new owner could not have created the
            publication.
    """
    principal = environment.context.principal
    if publication.owner == owner:
        return
    if not principal.is_superuser:
        names.require_owner(environment, publication)
        names.require_settable(environment, owner)
        receiver = Principal(principal.catalog, owner)
        receiver.require_database("C")
        for refused, described in ((publication.all_tables, "ALL TABLES"), (publication.schemas, "TABLES IN SCHEMA")):
            if refused and not receiver.is_superuser:
                raise SqlError(
                    "42501",
                    f'permission denied to change owner of publication "{publication.name}"',
                    hint=f"The owner of a FOR {described} publication must be a superuser.",
                )
    environment.draft.put(owned_by(publication, owner))


# ── helpers ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def require_publication(environment: DdlEnvironment, name: str) -> Publication:
    """Return the publication with this name. Raise 42704 if there is none."""
    found = environment.draft.catalog.publication(name)
    if found is None:
        raise missing("publication", [name])
    return found


def _require_free(environment: DdlEnvironment, name: str) -> None:
    if environment.draft.catalog.publication(name) is not None:
        raise SqlError("42710", f'publication "{name}" already exists')


_OPERATIONS = {"insert": "inserts", "update": "updates", "delete": "deletes", "truncate": "truncates"}


def _with_options(publication: Publication, options: Sequence[Option]) -> Publication:
    """Return the publication with the options `publish` and `publish_via_partition_root` applied."""
    changes: dict[str, bool] = {}
    for option in without_repeats(options):
        if option.name == "publish":
            changes |= _operations(option.value)
        elif option.name == "publish_via_partition_root":
            changes["via_root"] = boolean_option(option.name, option.value)
        elif option.name == "publish_generated_columns":
            if str(option.value).lower() != "none":
                raise unsupported("publish_generated_columns with a value other than none")
        else:
            raise SqlError("42601", f'unrecognized publication parameter: "{option.name}"')
    return msgspec.structs.replace(publication, **changes)


def _operations(value: str | list[str] | None) -> dict[str, bool]:
    if value is None:
        raise SqlError("42601", "publish requires a parameter")
    listed = split_identifiers(str(value))
    if listed is None:
        raise SqlError("42601", 'invalid list syntax in parameter "publish"')
    for operation in listed:
        if operation not in _OPERATIONS:
            raise SqlError("42601", f'unrecognized value for publication option "publish": "{operation}"')
    return {attribute: operation in listed for operation, attribute in _OPERATIONS.items()}


def _schemas(environment: DdlEnvironment, written: Sequence[str | None]) -> list[int]:
    """Return the distinct OIDs of the named schemas. A name of None stands for CURRENT_SCHEMA."""
    found = []
    for name in written:
        if name is None:
            name = current_schema(environment.context)
            if name is None:
                raise SqlError("3F000", "no schema has been selected for CURRENT_SCHEMA")
        found.append(registry.SYSTEM_SCHEMAS.get(name) or names.find_schema(environment, name).oid)
    return list(dict.fromkeys(found))


def _check_may_name(
    principal: Principal, publication: Publication, node: ast.AlterPublication, schemas: Sequence[int]
) -> None:
    if schemas and node.action != "drop" and not principal.is_superuser:
        raise SqlError("42501", "must be superuser to add or set schemas")
    for named, what in ((schemas, "Schemas"), (node.tables, "Tables")):
        if named and publication.all_tables:
            raise SqlError(
                "55000",
                f'publication "{publication.name}" is defined as FOR ALL TABLES',
                detail=f"{what} cannot be added to or dropped from FOR ALL TABLES publications.",
            )


# ── tables ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _named(environment: DdlEnvironment, written: Sequence[ast.PublicationTable], *, with_filters: bool) -> list[_Named]:
    """Return the distinct relations that the statement names, with the inheritance children that they now have.

    Raises:
        SqlError: 42710 if a relation is named twice and has a row filter or a column list.
    """
    found: dict[int, _Named] = {}
    for node in written:
        relation = names.look_up(environment, node.relation)
        if relation is None:
            raise names.missing_relation(environment, node.relation)
        if isinstance(relation, Index):
            raise cannot_open_index(relation.name)

        # Partitions are not added here: they are published through their parent, even if they are attached later.
        reached: Sequence[Relation | registry.VirtualRelation] = [relation]
        if isinstance(relation, Table) and relation.children and not node.only and relation.oid not in found:
            reached = with_descendants(environment.draft.catalog, relation)

        # A table can be reached twice, also through a parent. That is harmless unless the mentions could disagree.
        for each in reached:
            before = found.get(each.oid)
            if before is None:
                found[each.oid] = _Named(each, node)
            elif node.condition is not None or before.node.condition is not None:
                raise SqlError("42710", f'conflicting or redundant WHERE clauses for table "{each.name}"')
            elif node.columns or before.node.columns:
                raise SqlError("42710", f'conflicting or redundant column lists for table "{each.name}"')
    if not with_filters:
        return list(found.values())
    return [named._replace(filter=_filter_text(environment, named)) for named in found.values()]


def _filter_text(environment: DdlEnvironment, named: _Named) -> str | None:
    """Return a row filter in stored form, or None. Raise 0A000 for a construct that filters may not use."""
    node, table = named.node.condition, named.relation
    if node is None or not isinstance(table, Table):
        return None  # A relation that is not a table is rejected later, with its own error.
    for item in ast.nodes(node):
        if isinstance(item, ast.ColumnReference) and item.names[-1] in SYSTEM_COLUMN_NAMES:
            raise invalid_filter("System columns are not allowed.")
        if isinstance(item, ast.SqlValue):
            raise invalid_filter(ONLY_SIMPLE)
    context, catalog = environment.context, environment.draft.catalog
    bound = bind_expression(
        node, catalog, context.search_path, context, "PUBLICATION WHERE", table=table, system=registry
    )
    check_row_filter(bound.expression)
    columns = {column.number: column.name for column in table.columns}
    text = canonical_text(bound.expression, columns, catalog, node, environment.context.search_path)
    row_test(
        table, [bound_filter(catalog, table, text).expression], plain_context(catalog)
    )  # Compile the filter now: a subscriber could not fix an error in it.
    return text


def _check_column_lists(
    environment: DdlEnvironment, publication: str, tables: Sequence[_Named], has_schemas: bool
) -> None:
    for relation, node, _ in tables:
        if node.columns and has_schemas:
            schema = node.relation.schema
            if not isinstance(relation, registry.VirtualRelation):
                schema = names.schema_of(environment, relation).name
            raise SqlError(
                "22023",
                f'cannot use column list for relation "{schema}.{relation.name}" in publication "{publication}"',
                detail="Column lists cannot be specified in publications containing FOR TABLES IN SCHEMA elements.",
            )


def _with_tables(
    environment: DdlEnvironment, publication: Publication, tables: Sequence[_Named], *, again: bool
) -> Publication:
    """Return the publication with the tables added.

    Args:
        again: Skip tables that are already in the publication, instead of raising 42710.
    """
    entries = list(publication.tables)
    for relation, node, condition in tables:
        # The checks are in PostgreSQL's order: ownership, existing membership, and then the kind of relation.
        if isinstance(relation, registry.VirtualRelation):
            _refuse_system_relation(environment, relation)
        if not environment.context.principal.owns(relation):
            raise not_owner(object_kind(relation), relation.name)
        if any(entry.table == relation.oid for entry in publication.tables):
            if again:
                continue
            message = f'relation "{relation.name}" is already member of publication "{publication.name}"'
            raise SqlError("42710", message)
        if not isinstance(relation, Table):
            raise _not_publishable(relation.name, f"{relation.kind_name}s")
        if not is_publishable(relation):
            kind = relation.kind_name
            if kind == "table":
                kind = "temporary table" if is_temporary(relation.oid) else "unlogged table"
            raise _not_publishable(relation.name, f"{kind}s")

        columns = _column_list(relation, node.columns) if node.columns else None
        oid = environment.draft.new_oid()
        entries.append(PublishedRelation(oid=oid, table=relation.oid, columns=columns, filter=condition))
        environment.draft.rely_on(relation.oid)
    return msgspec.structs.replace(publication, tables=tuple(entries))


def _not_publishable(name: str, kinds: str) -> SqlError:
    detail = f"This operation is not supported for {kinds}."
    return SqlError("22023", f'cannot add relation "{name}" to publication', detail=detail)


def _refuse_system_relation(environment: DdlEnvironment, relation: registry.VirtualRelation) -> NoReturn:
    kind = object_kind(relation)
    if not environment.context.principal.is_superuser:
        raise not_owner(kind, relation.name)
    raise _not_publishable(relation.name, "views" if kind == "view" else "system tables")


def _column_list(table: Table, written: Sequence[str]) -> tuple[int, ...]:
    """Return the attribute numbers of a column list, in ascending order."""
    numbers: list[int] = []
    for name in written:
        if name in SYSTEM_COLUMN_NAMES:
            raise SqlError("42P10", f'cannot use system column "{name}" in publication column list')
        column = names.require_column(table, name)
        if column.generated:
            raise SqlError("42P10", f'cannot use generated column "{name}" in publication column list')
        if column.number in numbers:
            raise SqlError("42710", f'duplicate column "{name}" in publication column list')
        numbers.append(column.number)
    return tuple(sorted(numbers))


def _without_tables(publication: Publication, tables: Sequence[_Named]) -> Publication:
    entries = list(publication.tables)
    for relation, node, _ in tables:
        if node.columns:
            raise SqlError("42601", "column list must not be specified in ALTER PUBLICATION ... DROP")
        entry = next((entry for entry in entries if entry.table == relation.oid), None)
        if entry is None:
            raise SqlError("42704", f'relation "{relation.name}" is not part of the publication')
        if node.condition is not None:
            raise SqlError("42601", "cannot use a WHERE clause when removing a table from a publication")
        entries.remove(entry)
    return msgspec.structs.replace(publication, tables=tuple(entries))


def _keeping(
    environment: DdlEnvironment, publication: Publication, tables: Sequence[_Named], schemas: Sequence[int]
) -> Publication:
    """Return the publication with only the entries that SET lists again with the same columns and filter."""
    catalog = environment.draft.catalog
    wanted = {
        (
            relation.oid,
            _column_list(relation, node.columns) if node.columns and isinstance(relation, Table) else None,
            comparable(catalog, condition),
        )
        for relation, node, condition in tables
    }
    kept = [
        each for each in publication.tables if (each.table, each.columns, comparable(catalog, each.filter)) in wanted
    ]
    return msgspec.structs.replace(
        publication,
        tables=tuple(kept),
        schemas=tuple([entry for entry in publication.schemas if entry.schema in schemas]),
    )


# ── schemas ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _with_schemas(
    environment: DdlEnvironment, publication: Publication, schemas: Sequence[int], *, again: bool
) -> Publication:
    entries = list(publication.schemas)
    for schema in schemas:
        name = _schema_name(environment, schema)
        if any(entry.schema == schema for entry in entries):
            if again:
                continue
            raise SqlError("42710", f'schema "{name}" is already member of publication "{publication.name}"')
        if schema in (PG_CATALOG_OID, SYS_SCHEMA_OID):
            detail = "This operation is not supported for system schemas."
            raise SqlError("22023", f'cannot add schema "{name}" to publication', detail=detail)
        entries.append(PublishedSchema(oid=environment.draft.new_oid(), schema=schema))
        environment.draft.rely_on(schema)
    return msgspec.structs.replace(publication, schemas=tuple(entries))


def _without_schemas(environment: DdlEnvironment, publication: Publication, schemas: Sequence[int]) -> Publication:
    entries = list(publication.schemas)
    for schema in schemas:
        entry = next((entry for entry in entries if entry.schema == schema), None)
        if entry is None:
            name = _schema_name(environment, schema)
            raise SqlError("42704", f'tables from schema "{name}" are not part of the publication')
        entries.remove(entry)
    return msgspec.structs.replace(publication, schemas=tuple(entries))


def _schema_name(environment: DdlEnvironment, oid: int) -> str:
    schema = environment.draft.catalog.objects.get(oid)
    if isinstance(schema, Schema):
        return schema.name
    return next(name for name, system in registry.SYSTEM_SCHEMAS.items() if system == oid)
