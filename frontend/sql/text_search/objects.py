"""Text search objects: the token types, the built-in dictionaries and configurations, and lookup by name.

Built-in objects have PostgreSQL's OIDs, and records like those that users create. The dictionary of the unaccent
extension has no stored record either: it exists wherever the extension is installed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum
from functools import cache
from typing import TypeVar

from frontend.builtin.keywords import quote_identifier, quote_literal
from frontend.builtin.lookup import searched_schemas
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from storage.catalog.catalog import Catalog
from storage.catalog.objects import PG_CATALOG_OID, TextSearchConfiguration, TextSearchDictionary, TextSearchObject

Kind = TypeVar("Kind", bound=TextSearchObject)

PARSER_OID = 3722
UNACCENT_OID = 15792
TEMPLATES = {"simple": 3727, "synonym": 3730, "ispell": 3733, "thesaurus": 3742, "snowball": 12347, "unaccent": 15793}
KIND_NAMES: dict[type, str] = {
    TextSearchConfiguration: "text search configuration",
    TextSearchDictionary: "text search dictionary",
}

LANGUAGES = (
    "arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german", "greek",
    "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian", "portuguese",
    "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish",
)  # fmt: skip
WITH_STOP_WORDS = frozenset({
    "danish", "dutch", "english", "finnish", "french", "german", "hungarian", "italian", "nepali", "norwegian",
    "portuguese", "russian", "spanish", "swedish", "turkish",
})  # fmt: skip


class TokenType(IntEnum):
    """A token type of the default parser. Its name in lower case is the alias, and its value the ID."""

    ASCIIWORD = 1
    WORD = 2
    NUMWORD = 3
    EMAIL = 4
    URL = 5
    HOST = 6
    SFLOAT = 7
    VERSION = 8
    HWORD_NUMPART = 9
    HWORD_PART = 10
    HWORD_ASCIIPART = 11
    BLANK = 12
    TAG = 13
    PROTOCOL = 14
    NUMHWORD = 15
    ASCIIHWORD = 16
    HWORD = 17
    URL_PATH = 18
    FILE = 19
    FLOAT = 20
    INT = 21
    UINT = 22
    ENTITY = 23

    @property
    def description(self) -> str:
        """Return the description that ts_token_type shows."""
        return _DESCRIPTIONS[self - 1]


_DESCRIPTIONS = (
    "Word, all ASCII", "Word, all letters", "Word, letters and digits", "Email address", "URL", "Host",
    "Scientific notation", "Version number", "Hyphenated word part, letters and digits",
    "Hyphenated word part, all letters", "Hyphenated word part, all ASCII", "Space symbols", "XML tag", "Protocol head",
    "Hyphenated word, letters and digits", "Hyphenated word, all ASCII", "Hyphenated word, all letters", "URL path",
    "File or path name", "Decimal notation", "Signed integer", "Unsigned integer", "XML entity",
)  # fmt: skip
NOT_INDEXED = frozenset({TokenType.BLANK, TokenType.TAG, TokenType.PROTOCOL, TokenType.ENTITY})
"""The token types that no built-in configuration maps to a dictionary."""


@cache
def built_in() -> dict[int, TextSearchObject]:
    """Return the dictionaries and configurations of pg_catalog by OID."""
    simple = TextSearchDictionary(oid=3765, name="simple", schema=PG_CATALOG_OID, template="simple")
    found: list[TextSearchObject] = [simple]

    def add_configuration(oid: int, name: str, for_ascii: int, for_letters: int) -> None:
        chosen = dict.fromkeys((TokenType.ASCIIWORD, TokenType.ASCIIHWORD, TokenType.HWORD_ASCIIPART), for_ascii)
        chosen |= dict.fromkeys((TokenType.WORD, TokenType.HWORD, TokenType.HWORD_PART), for_letters)
        mappings = [(int(kind), (chosen.get(kind, simple.oid),)) for kind in TokenType if kind not in NOT_INDEXED]
        found.append(TextSearchConfiguration(oid=oid, name=name, schema=PG_CATALOG_OID, mappings=tuple(mappings)))

    add_configuration(3748, "simple", simple.oid, simple.oid)
    stemmers = {language: 12348 + 2 * place for place, language in enumerate(LANGUAGES)}
    for language, oid in stemmers.items():
        options = {"language": language} | ({"stopwords": language} if language in WITH_STOP_WORDS else {})
        found.append(
            TextSearchDictionary(
                oid=oid, name=f"{language}_stem", schema=PG_CATALOG_OID, template="snowball", options=options
            )
        )
        add_configuration(oid + 1, language, stemmers["english"] if language in ("hindi", "russian") else oid, oid)
    return {item.oid: item for item in found}


@cache
def _built_in_names() -> dict[tuple[type, str], TextSearchObject]:
    return {(type(item), item.name): item for item in built_in().values()}


def outside_pg_catalog(catalog: Catalog) -> Iterator[TextSearchObject]:
    """Yield the dictionaries and configurations that users and extensions have created."""
    yield from catalog.all_members(TextSearchDictionary)
    yield from catalog.all_members(TextSearchConfiguration)
    if (extension := catalog.extensions.get("unaccent")) is not None:
        yield TextSearchDictionary(
            oid=UNACCENT_OID,
            name="unaccent",
            schema=extension.schema,
            owner=extension.owner,
            template="unaccent",
            options={"rules": "unaccent"},
        )


def by_oid[Kind: TextSearchObject](catalog: Catalog, kind: type[Kind], oid: int) -> Kind | None:
    """Return the object of this kind with this OID, or None."""
    item = built_in().get(oid) or next((item for item in outside_pg_catalog(catalog) if item.oid == oid), None)
    return item if isinstance(item, kind) else None


def require_oid[Kind: TextSearchObject](catalog: Catalog, kind: type[Kind], oid: int) -> Kind:
    """Return the object of this kind with this OID, or raise 42704."""
    item = by_oid(catalog, kind, oid)
    if item is None:
        raise SqlError("42704", f"{KIND_NAMES[kind]} with OID {oid} does not exist")
    return item


def find[Kind: TextSearchObject](context: Context, kind: type[Kind], names: Sequence[str]) -> Kind | None:
    """Return the object with a possibly qualified name, or None. Raises 42501 without USAGE on a named schema."""
    for schema_name, schema in searched_schemas(context.catalog, context.search_path, names):
        item = None
        if schema_name == "pg_catalog":
            item = _built_in_names().get((kind, names[-1]))
        elif schema is not None:
            item = in_schema(context.catalog, kind, schema.oid, names[-1])
        if isinstance(item, kind):
            return item
    return None


def in_schema[Kind: TextSearchObject](catalog: Catalog, kind: type[Kind], schema: int, name: str) -> Kind | None:
    """Return the object with this name in the user schema with the OID `schema`, or None."""
    found = (item for item in outside_pg_catalog(catalog) if item.schema == schema and item.name == name)
    return next((item for item in found if isinstance(item, kind)), None)


def require_parser(names: Sequence[str]) -> None:
    """Raise 42704 unless the name is that of the default parser, the only one."""
    if list(names) not in (["default"], ["pg_catalog", "default"]):
        raise SqlError("42704", f'text search parser "{".".join(names)}" does not exist')


def require[Kind: TextSearchObject](context: Context, kind: type[Kind], names: Sequence[str]) -> Kind:
    """Return the object with a possibly qualified name, or raise 42704."""
    item = find(context, kind, names)
    if item is None:
        raise SqlError("42704", f'{KIND_NAMES[kind]} "{".".join(names)}" does not exist')
    return item


def is_visible(context: Context, item: TextSearchObject) -> bool:
    """Check whether the object's unqualified name finds it."""
    return find(context, type(item), [item.name]) == item


def qualified_name(catalog: Catalog, item: TextSearchObject) -> str:
    """Return the object's name with its schema, quoted as needed."""
    schema = "pg_catalog" if item.schema == PG_CATALOG_OID else catalog.objects[item.schema].name
    return f"{quote_identifier(schema)}.{quote_identifier(item.name)}"


def constant(catalog: Catalog, item: TextSearchObject) -> str:
    """Return the constant by which stored SQL text names an object outside pg_catalog."""
    type_name = "regconfig" if isinstance(item, TextSearchConfiguration) else "regdictionary"
    return f"{quote_literal(qualified_name(catalog, item))}::{type_name}"


def written_name(context: Context, item: TextSearchObject) -> str:
    """Return the object's name as the session would write it."""
    return quote_identifier(item.name) if is_visible(context, item) else qualified_name(context.catalog, item)


def parse_options(text: str) -> Iterator[tuple[str, str]]:
    """Yield the (name, value) pairs of an option list such as `MaxWords=9, StartSel='<b>'`. Raises 42601."""
    double_quoted = r'"((?>(?:[^"]|"")*))"'
    option = re.compile(
        rf"""(?sa)[\s,]*+(?:{double_quoted}|([^\s"][^\s=]*+))\s*+=\s*+"""
        rf"""(?:E?'((?>(?:[^']|'')*))'|{double_quoted}|(?!E')([^\s'"][^\s,]*+))"""
    )
    place = 0
    while found := option.match(text, place):
        place = found.end()
        if found[3] is not None:
            value = found[3].replace("''", "'").replace("\\\\", "\\")
        else:
            value = found[5] or found[4].replace('""', '"')
        yield found[2] or found[1].replace('""', '"'), value
    if text[place:].strip(", \t\n\r\f\v"):
        raise SqlError("42601", f'invalid parameter list format: "{text}"')
