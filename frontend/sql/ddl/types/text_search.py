"""CREATE, ALTER, DROP and COMMENT for text search configurations and dictionaries.

Stored SQL text names them in constants such as `'public.docs'::regconfig`, which a rename edits. As in PostgreSQL,
altering a configuration does not rebuild the indexes and generated columns that use it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import MemberKind, implements
from frontend.sql.parser import ast
from frontend.sql.system_catalog.object_names import split_name
from frontend.sql.system_catalog.registry import SYSTEM_SCHEMAS
from frontend.sql.text_search import objects
from frontend.sql.text_search.dictionaries import lexizer
from frontend.sql.text_search.objects import TokenType
from storage.catalog.objects import (
    Index,
    Schema,
    TextSearchConfiguration,
    TextSearchDictionary,
    TextSearchObject,
    is_temporary,
)

_RECORDS: dict[str, type[TextSearchObject]] = {name: kind for kind, name in objects.KIND_NAMES.items()}
"""The record classes by the names that statements use."""


def _owned(environment: DdlEnvironment, kind: type[objects.Kind], parts: Sequence[str]) -> objects.Kind:
    """Return an object that the current role may change. Raises 42704, 42501, or 0A000 for a built-in object."""
    item = objects.require(environment.context, kind, parts)
    names.require_owner(environment, item)
    if item.oid not in environment.draft.catalog.objects:
        raise unsupported(
            f'changing the built-in {item.kind_name} "{item.name}"', hint="Create a copy and change that."
        )
    return item


def _require_free_name(environment: DdlEnvironment, item: TextSearchObject, sqlstate: str) -> None:
    if is_temporary(item.schema):
        raise unsupported(f"a temporary {item.kind_name}")
    schema = environment.draft.catalog.objects[item.schema].name
    if objects.in_schema(environment.draft.catalog, type(item), item.schema, item.name):
        raise SqlError(sqlstate, f'{item.kind_name} "{item.name}" already exists in schema "{schema}"')


def _require_no_build(environment: DdlEnvironment, item: TextSearchObject) -> None:
    """Raise 55006 while a job builds an index that may use `item`.

    A writer that does not see a row's entry list yet computes the entries, and must get the same ones as the job.
    """
    catalog = environment.draft.catalog
    for index in [each for each in catalog.all_of(Index) if each.has_entry_lists]:
        if index.immediate and not index.valid and catalog.table(index.table).partition_key is None:
            raise SqlError("55006", f'cannot alter "{item.name}" while index "{index.name}" is being built')


def _option_values(options: Sequence[ast.Option]) -> dict[str, str]:
    found: dict[str, str] = {}
    for option in options:
        name = option.name.lower()
        if not isinstance(option.value, str):
            raise SqlError("42601", f"{option.name} requires a parameter")
        if name in found:
            raise SqlError("22023", f"multiple {option.name} parameters")
        found[name] = option.value
    return found


@executes(ast.CreateTextSearch)
@as_generator
def create(environment: DdlEnvironment, node: ast.CreateTextSearch) -> str:
    """Execute CREATE TEXT SEARCH CONFIGURATION or DICTIONARY."""
    schema = names.creation_schema(environment, names.relation_name(node.names))
    if is_temporary(schema.oid):  # Fail before allocating an OID, which a role with only TEMPORARY could exhaust.
        raise unsupported("a temporary text search object")
    common: dict[str, Any] = {
        "oid": environment.draft.new_oid(), "name": node.names[-1], "schema": schema.oid,
        "owner": names.current_role_oid(environment),
    }  # fmt: skip
    options = _option_values(node.options)
    item: TextSearchObject
    if _RECORDS[node.kind] is TextSearchDictionary:
        template = _template(environment, options.pop("template", None))
        lexizer(template, options)
        item = TextSearchDictionary(**common, template=template, options=options)
    else:
        item = TextSearchConfiguration(**common, mappings=_first_mappings(environment, options))
    _require_free_name(environment, item, "23505")
    environment.draft.put(item)
    return f"CREATE {node.kind.upper()}"


def _parts(written: str) -> list[str]:
    """Split an option value that names an object. The parser has removed the quotes only from a simple name."""
    return split_name(written) if "." in written else [written]


def _template(environment: DdlEnvironment, written: str | None) -> str:
    if written is None:
        raise SqlError("42P17", "text search template is required")
    name = _parts(written)[-1]
    extension = environment.draft.catalog.extensions.get(name)
    if name not in objects.TEMPLATES or (name == "unaccent" and extension is None):
        raise SqlError("42704", f'text search template "{written}" does not exist')
    if extension is not None:
        environment.draft.rely_on(extension.oid)
    return name


def _first_mappings(environment: DdlEnvironment, options: dict[str, str]) -> tuple[tuple[int, tuple[int, ...]], ...]:
    for name in options.keys() - {"parser", "copy"}:
        raise SqlError("42601", f'text search configuration parameter "{name}" not recognized')
    if len(options) > 1:
        raise SqlError("42601", "cannot specify both PARSER and COPY options")
    if "parser" in options:
        objects.require_parser(_parts(options["parser"]))
        return ()
    source = objects.require(environment.context, TextSearchConfiguration, _parts(options["copy"]))
    _rely_on(environment, source.dictionaries)
    return source.mappings


def _rely_on(environment: DdlEnvironment, dictionaries: Iterable[int]) -> None:
    """Make a concurrent DROP of these dictionaries conflict with this transaction."""
    catalog = environment.draft.catalog
    for oid in set(dictionaries) - objects.built_in().keys():
        environment.draft.rely_on(catalog.extensions["unaccent"].oid if oid == objects.UNACCENT_OID else oid)


@executes(ast.AlterTextSearchDictionary)
@as_generator
def alter_dictionary(environment: DdlEnvironment, node: ast.AlterTextSearchDictionary) -> str:
    """Execute ALTER TEXT SEARCH DICTIONARY with options."""
    item = _owned(environment, TextSearchDictionary, node.names)
    named = {option.name.lower() for option in node.options}
    options = {name: value for name, value in item.options.items() if name not in named}
    options |= _option_values([option for option in node.options if option.value is not None])
    lexizer(item.template, options)
    _require_no_build(environment, item)
    environment.draft.put(replace(item, options=options))
    return "ALTER TEXT SEARCH DICTIONARY"


@executes(ast.AlterTextSearchMapping)
@as_generator
def alter_mapping(environment: DdlEnvironment, node: ast.AlterTextSearchMapping) -> str:
    """Execute ALTER TEXT SEARCH CONFIGURATION … MAPPING."""
    context = environment.context
    item = _owned(environment, TextSearchConfiguration, node.names)
    aliases = {kind.name.lower(): int(kind) for kind in TokenType}
    for alias in node.token_types:
        if alias not in aliases:
            raise SqlError("22023", f'token type "{alias}" does not exist')
    given = tuple([objects.require(context, TextSearchDictionary, parts).oid for parts in node.dictionaries])
    _rely_on(environment, given)

    # REPLACE without FOR applies to all token types. Its two dictionaries are the old and the new one.
    mappings = dict(item.mappings)
    for alias in dict.fromkeys(node.token_types or aliases):
        kind = aliases[alias]
        if node.action == "replace":
            mappings[kind] = tuple([given[1] if oid == given[0] else oid for oid in mappings.get(kind, ())])
        elif node.action == "add" and kind in mappings:
            raise SqlError("23505", f'mapping for token type "{alias}" already exists')
        elif node.action == "drop" and kind not in mappings:
            names.report_missing(
                environment, "42704", f'mapping for token type "{alias}" does not exist', skips=node.if_exists
            )
        else:
            mappings[kind] = given  # DROP gives no dictionaries, and empty mappings are removed below.

    _require_no_build(environment, item)
    environment.draft.put(replace(item, mappings=tuple(sorted([pair for pair in mappings.items() if pair[1]]))))
    return "ALTER TEXT SEARCH CONFIGURATION"


@implements(*_RECORDS)
class _TextSearchObjects(MemberKind[TextSearchObject]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> TextSearchObject:
        return objects.require(environment.context, _RECORDS[self.keyword], parts)

    def find_owned(self, environment: DdlEnvironment, parts: list[str], command: str = "ALTER") -> TextSearchObject:
        return _owned(environment, _RECORDS[self.keyword], parts)

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> TextSearchObject:
        if len(parts) > 1 and parts[-2] not in SYSTEM_SCHEMAS:
            names.find_schema(environment, parts[-2])
        return super().find_droppable(environment, parts, node)

    def require_free_name(self, environment: DdlEnvironment, item: TextSearchObject, schema: Schema) -> None:
        _require_free_name(environment, item, "42710")
