"""information_schema's views of domains and composite types."""

from __future__ import annotations

from collections.abc import Iterator

from frontend.evaluation.context import Context
from frontend.sql.system_catalog.collations import collation_columns
from frontend.sql.system_catalog.information_schema import (
    SCHEMA,
    domain_of,
    information_row,
    name_columns,
    type_columns,
)
from frontend.sql.system_catalog.object_ddl import expression_text, schema_name, type_text
from frontend.sql.system_catalog.registry import Row, rows_of
from storage.catalog.objects import CompositeType, Domain, Table, View


def _domains(context: Context) -> Iterator[tuple[str, Domain]]:
    for item in context.catalog.types:
        if isinstance(item, Domain):
            yield schema_name(context.catalog, item), item


@rows_of(SCHEMA, "domains", from_catalog=False)
def _domain_rows(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, domain in _domains(context):
        described = type_columns(context.catalog, domain.type, domain.typmod)
        if described["data_type"] == "ARRAY":
            described["data_type"] = type_text(context, domain.type)
        yield information_row(
            "domains",
            **name_columns(context, "domain", schema, domain.name),
            domain_default=None if domain.default is None else expression_text(context, domain.default),
            udt_catalog=database,
            dtd_identifier="1",
            **collation_columns(context, domain.collation),
            **described,
        )


@rows_of(SCHEMA, "user_defined_types")
def _user_defined_types(context: Context) -> Iterator[Row]:
    for item in context.catalog.types:
        if isinstance(item, CompositeType):
            yield information_row(
                "user_defined_types",
                **name_columns(context, "user_defined_type", schema_name(context.catalog, item), item.name),
                user_defined_type_category="STRUCTURED",
                is_instantiable="YES",
            )


@rows_of(SCHEMA, "attributes")
def _attributes(context: Context) -> Iterator[Row]:
    for item in context.catalog.types:
        for attribute in item.attributes if isinstance(item, CompositeType) else ():
            if not attribute.dropped:
                described = type_columns(context.catalog, attribute.type, attribute.typmod)
                yield information_row(
                    "attributes",
                    **name_columns(context, "udt", schema_name(context.catalog, item), item.name),
                    attribute_name=attribute.name,
                    ordinal_position=attribute.number,
                    is_nullable="YES",
                    **name_columns(context, "attribute_udt", described.pop("udt_schema"), described.pop("udt_name")),
                    dtd_identifier=str(attribute.number),
                    is_derived_reference_attribute="NO",
                    **collation_columns(context, attribute.collation),
                    **described,
                )


@rows_of(SCHEMA, "domain_constraints")
def _domain_constraints(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, domain in _domains(context):
        for constraint in domain.constraints:
            yield (database, schema, constraint.name, database, schema, domain.name, "NO", "NO")


@rows_of(SCHEMA, "domain_udt_usage")
def _domain_udt_usage(context: Context) -> Iterator[Row]:
    database = context.database_name
    for schema, domain in _domains(context):
        udt = type_columns(context.catalog, domain.type, domain.typmod)
        yield (database, udt["udt_schema"], udt["udt_name"], database, schema, domain.name)


@rows_of(SCHEMA, "column_domain_usage")
def _column_domain_usage(context: Context) -> Iterator[Row]:
    database, catalog = context.database_name, context.catalog
    for relation in catalog.objects.values():
        if not isinstance(relation, Table | View):
            continue
        for column in relation.columns:
            if (domain := domain_of(catalog, column)) and not column.dropped:
                where = (database, schema_name(catalog, relation), relation.name, column.name)
                yield (database, schema_name(catalog, domain), domain.name, *where)
