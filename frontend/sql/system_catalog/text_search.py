"""The system catalogs of text search, and the text form of regconfig and regdictionary."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import chain

from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.builtin.procs import procs_by_name
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.system_catalog.object_names import split_name
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.relations import EXTENSION_OID, NAMESPACE_OID, class_of
from frontend.sql.text_search import objects
from frontend.sql.text_search.objects import PARSER_OID, TEMPLATES, UNACCENT_OID, Kind
from frontend.types.reg_types import set_name_resolver
from storage.catalog.catalog import Catalog
from storage.catalog.objects import PG_CATALOG_OID, TextSearchConfiguration, TextSearchDictionary

_DICTIONARY_CLASS, TEMPLATE_CLASS_OID = 3600, 3764


def _all(context: Context, kind: type[Kind]) -> list[Kind]:
    found = chain(objects.built_in().values(), objects.outside_pg_catalog(context.catalog))
    return [item for item in found if isinstance(item, kind)]


def _function(name: str) -> int:
    return next((proc.oid for proc in procs_by_name(name)), 0)


@rows_of("pg_catalog", "pg_ts_parser")
def _pg_ts_parser(context: Context) -> Iterator[Row]:
    steps = ("start", "nexttoken", "end", "headline", "lextype")
    yield (PARSER_OID, "default", PG_CATALOG_OID, *[_function(f"prsd_{step}") for step in steps])


@rows_of("pg_catalog", "pg_ts_template")
def _pg_ts_template(context: Context) -> Iterator[Row]:
    for name, oid in TEMPLATES.items():
        prefix = name if name == "thesaurus" else f"d{name}"
        if name != "unaccent":
            yield (oid, name, PG_CATALOG_OID, _function(f"{prefix}_init"), _function(f"{prefix}_lexize"))
        elif (extension := context.catalog.extensions.get(name)) is not None:
            yield (oid, name, extension.schema, 0, 0)


@rows_of("pg_catalog", "pg_ts_dict")
def _pg_ts_dict(context: Context) -> Iterator[Row]:
    for item in _all(context, TextSearchDictionary):
        options = [f"{quote_identifier(name)} = {quote_string(value)}" for name, value in item.options.items()]
        yield (item.oid, item.name, item.schema, item.owner, TEMPLATES[item.template], ", ".join(options) or None)


@rows_of("pg_catalog", "pg_ts_config")
def _pg_ts_config(context: Context) -> Iterator[Row]:
    for item in _all(context, TextSearchConfiguration):
        yield (item.oid, item.name, item.schema, item.owner, PARSER_OID)


@rows_of("pg_catalog", "pg_ts_config_map")
def _pg_ts_config_map(context: Context) -> Iterator[Row]:
    for item in _all(context, TextSearchConfiguration):
        for kind, dictionaries in item.mappings:
            for number, oid in enumerate(dictionaries, 1):
                yield (item.oid, kind, number, oid)


def text_search_dependencies(catalog: Catalog) -> Iterator[Row]:
    """Yield the pg_depend rows that are specific to text search objects."""
    if (extension := catalog.extensions.get("unaccent")) is not None:
        yield (_DICTIONARY_CLASS, UNACCENT_OID, 0, EXTENSION_OID, extension.oid, 0, "e")
        yield (_DICTIONARY_CLASS, UNACCENT_OID, 0, NAMESPACE_OID, extension.schema, 0, "n")
        yield (TEMPLATE_CLASS_OID, TEMPLATES["unaccent"], 0, EXTENSION_OID, extension.oid, 0, "e")
    for item in objects.outside_pg_catalog(catalog):
        own = (class_of(item), item.oid, 0)
        if isinstance(item, TextSearchConfiguration):
            for oid in sorted(item.dictionaries - objects.built_in().keys()):
                yield (*own, _DICTIONARY_CLASS, oid, 0, "n")
        elif item.template == "unaccent":
            yield (*own, TEMPLATE_CLASS_OID, TEMPLATES["unaccent"], 0, "n")


def configuration_setting(context: Context, value: str) -> str:
    """Return a value of default_text_search_config with its schema, or raise 22023 if it names no configuration."""
    item = objects.find(context, TextSearchConfiguration, split_name(value))
    if item is None:
        raise SqlError("22023", f'invalid value for parameter "default_text_search_config": "{value}"')
    return objects.qualified_name(context.catalog, item)


def _to_text(kind: type[Kind], oid: int, context: Context) -> str | None:
    item = objects.by_oid(context.catalog, kind, oid)
    return None if item is None else objects.written_name(context, item)


def _from_text(kind: type[Kind], text: str, context: Context) -> int:
    return objects.require(context, kind, split_name(text)).oid


set_name_resolver("regconfig", partial(_to_text, TextSearchConfiguration), partial(_from_text, TextSearchConfiguration))
set_name_resolver("regdictionary", partial(_to_text, TextSearchDictionary), partial(_from_text, TextSearchDictionary))
