"""The collations of a database: the built-in ones, those of CREATE COLLATION, and the database's default.

A collation is a named `Locale`. The built-in ones stand for those that PostgreSQL imports from ICU and from the
operating system. `builtin/locale_names.json` has their names:

    icu     "und", and the language tag of each of `icu.Locale.getAvailableLocales()` in ICU 77.1
    libc    those of these locales that have the form ll_CC, and 12 more names of glibc, such as zh_CN

The OIDs are stored in catalog records and follow from the positions in these lists. For a new version of ICU, append
its new locales; never remove or reorder a name.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import NamedTuple

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import searched_schemas
from frontend.errors import SqlError
from frontend.types.character_types import BUILTIN_LOCALES, FULL_UNICODE, SIMPLE_UNICODE, icu, is_c, is_c_utf8
from frontend.types.collators import Collator, collator_of, icu_version, string_form
from storage.catalog.catalog import Catalog
from storage.catalog.objects import C_LOCALE, FIRST_USER_OID, PG_CATALOG_OID, Collation, Locale, is_temporary
from storage.catalog.type_oids import CASELESS_TEXT

DEFAULT_COLLATION, C_COLLATION = 100, 950
C_COLLATIONS = (DEFAULT_COLLATION, C_COLLATION, 951, 962)
"""The collations that are the same in a database with the locale C."""

PINNED_ICU_VERSION = "77.1"
"""The ICU version of the pinned wheel. A new cluster records it without taking the time to import the library."""

_FIRST_ICU_OID, _FIRST_LIBC_OID = 13200, 14300

_BASIC = {
    oid: Collation(oid=oid, name=name, schema=PG_CATALOG_OID, locale=locale)
    for oid, name, locale in (
        (DEFAULT_COLLATION, "default", C_LOCALE),
        (C_COLLATION, "C", C_LOCALE),
        (951, "POSIX", Locale("POSIX", "POSIX")),
        (962, "ucs_basic", C_LOCALE),
        (963, "unicode", Locale(icu="und", version=PINNED_ICU_VERSION)),
        (811, "pg_c_utf8", Locale(ctype=SIMPLE_UNICODE)),
        (6411, "pg_unicode_fast", Locale(ctype=FULL_UNICODE)),
        (12344, "C.utf8", Locale("C.utf8", "C.utf8")),
    )
}
BUILTIN_PROVIDER_COLLATIONS = frozenset([oid for oid, item in _BASIC.items() if item.locale.ctype in BUILTIN_LOCALES])
_BASIC_BY_NAME = {item.name: item for item in _BASIC.values()} | {"C.UTF-8": _BASIC[12344]}


@cache
def _locale_names() -> dict[str, list[str]]:
    names: dict[str, list[str]] = json.loads(files("frontend.builtin").joinpath("locale_names.json").read_bytes())
    return names


@cache
def builtin_collations() -> dict[int, Collation]:
    """Return the collations in pg_catalog by OID."""
    names, version = _locale_names(), PINNED_ICU_VERSION
    from_icu = [(f"{tag}-x-icu", Locale(icu=tag, version=version)) for tag in names["icu"]]
    from_libc = [
        (name + suffix, Locale(f"{name}.utf8", f"{name}.utf8", version=version))
        for name in names["libc"]
        for suffix in (".utf8", "")
    ]
    return _BASIC | {
        oid: Collation(oid=oid, name=name, schema=PG_CATALOG_OID, locale=locale)
        for oid, (name, locale) in (*enumerate(from_icu, _FIRST_ICU_OID), *enumerate(from_libc, _FIRST_LIBC_OID))
    }


@cache
def _builtin_by_name() -> dict[str, Collation]:
    return {item.name: item for item in builtin_collations().values()}


def collation_by_oid(catalog: Catalog, oid: int) -> Collation | None:
    """Return the built-in or user-defined collation with this OID, or None."""
    found = catalog.objects.get(oid) if oid >= FIRST_USER_OID else _BASIC.get(oid) or builtin_collations().get(oid)
    return found if isinstance(found, Collation) else None


def find_collation(catalog: Catalog, search_path: Sequence[str], names: Sequence[str]) -> Collation | None:
    """Return the collation with a possibly qualified name, or None."""
    name = names[-1]
    path = search_path if "pg_catalog" in search_path else ("pg_catalog", *search_path)
    for schema_name, schema in searched_schemas(catalog, path, names):
        if schema_name == "pg_catalog":
            found = _BASIC_BY_NAME.get(name) or _builtin_by_name().get(name.replace(".UTF-8", ".utf8"))
            if found is not None:
                return found
        elif schema is not None:
            for found in (
                catalog.members(Collation, schema.oid, name) if names[1:] or not is_temporary(schema.oid) else ()
            ):
                return found
    return None


def require_collation(
    catalog: Catalog, search_path: Sequence[str], names: Sequence[str], position: int = 0
) -> Collation:
    """Return the collation with a possibly qualified name. Raise 42704, or 3F000 for its schema, if there is none."""
    found = find_collation(catalog, search_path, names)
    if found is not None:
        return found
    if len(names) > 1 and names[-2] != "pg_catalog" and catalog.schema(names[-2]) is None:
        raise SqlError("3F000", f'schema "{names[-2]}" does not exist', position=position or None)
    message = f'collation "{".".join(names)}" for encoding "UTF8" does not exist'
    raise SqlError("42704", message, position=position or None)


def collation_names(catalog: Catalog, oid: int, search_path: Sequence[str] = ()) -> list[str]:
    """Return the name of an existing collation, preceded by its schema unless the name alone finds it."""
    item = collation_by_oid(catalog, oid)
    assert item is not None
    if find_collation(catalog, search_path, [item.name]) is item:
        return [item.name]
    return ["pg_catalog" if item.schema == PG_CATALOG_OID else catalog.objects[item.schema].name, item.name]


def written_collation(catalog: Catalog, oid: int, search_path: Sequence[str] = ()) -> str:
    """Return `collation_names` as SQL text."""
    return ".".join(map(quote_identifier, collation_names(catalog, oid, search_path)))


def locale_of(catalog: Catalog, oid: int, type_oid: int) -> Locale:
    """Return the locale, without a version, that a collation has for values of a type.

    citext is converted to lowercase by the database's locale, whatever its collation.
    """
    default = catalog.database.locale
    item = None if oid in (0, DEFAULT_COLLATION) else collation_by_oid(catalog, oid)
    locale = default if item is None else item.locale
    if locale == C_LOCALE == default:
        return locale
    is_folded = string_form(type_oid) == CASELESS_TEXT and (collator_of(locale) or collator_of(default)) is not None
    return replace(locale, version="", folding=(default.icu or default.ctype) if is_folded else "")


def key_locale(catalog: Catalog, oid: int, type_oid: int) -> Locale | None:
    """Return the locale of new index keys for a type and collation, or None if the keys are the type's own."""
    locale = locale_of(catalog, oid, type_oid)
    collator = collator_of(locale) if oid and string_form(type_oid) else None
    return None if collator is None or collator.order is None else replace(locale, version=icu_version())


def check_locale_name(name: str) -> bool:
    """Check whether `name` is C, POSIX, C.UTF-8, or a UTF-8 locale of an operating system such as de_DE.UTF-8."""
    name = normalized_name(name)
    return name in ("C", "C.utf8", "en_US") or name in _locale_names()["libc"]  # The default does not load the file.


def normalized_name(name: str) -> str:
    """Return one spelling for all names of a locale, such as en_US for en_US.utf8 and C for POSIX."""
    if is_c(name):
        return "C"
    if is_c_utf8(name):
        return "C.utf8"
    return re.sub(r"\.(?i:utf-?8)$", "", name)


def builtin_locale(name: str) -> Locale:
    """Return a locale of the provider builtin, or raise 42809. Its locale C is the same as that of libc."""
    ctype = {"C": "C", "C.UTF-8": SIMPLE_UNICODE, "C.UTF8": SIMPLE_UNICODE, FULL_UNICODE: FULL_UNICODE}.get(name)
    if ctype is None:
        raise SqlError("42809", f'invalid locale name "{name}" for builtin provider')
    return Locale(ctype=ctype)


class ShownLocale(NamedTuple):
    """A locale in PostgreSQL's terms. `name` is its name for the providers icu and builtin, and otherwise None."""

    provider: str
    name: str | None
    collate: str
    ctype: str


def shown_locale(locale: Locale) -> ShownLocale:
    """Return how the system catalog and the options of DDL describe a locale."""
    if locale.ctype in BUILTIN_LOCALES:
        return ShownLocale("builtin", BUILTIN_LOCALES[locale.ctype], "C.UTF-8", "C.UTF-8")
    return ShownLocale("icu" if locale.icu else "libc", locale.icu or None, locale.collate, locale.ctype)


def has_language(tag: str) -> bool:
    """Check whether ICU knows the language of a language tag."""
    return tag.partition("-")[0] in _locale_names()["icu"]


def initial_locale(name: str) -> Locale:
    """Return the locale of a new cluster's databases for a name that `check_locale_name` accepts."""
    return with_version(Locale(name, name), PINNED_ICU_VERSION)


def with_version(locale: Locale, version: str = "") -> Locale:
    """Return the locale with `version`, by default that of this node's ICU. Byte order has no version."""
    is_ordered = Collator(locale).order is not None
    return replace(locale, version=(version or icu_version()) if is_ordered else "")


def language_tag(name: str) -> str:
    """Return the standard form of an ICU locale name, such as de-u-co-phonebk for de@collation=phonebook."""
    if is_c(name):
        return "en-US-u-va-posix"
    try:
        return str(icu().Locale(name).toLanguageTag()) or "und"
    except icu().ICUError as error:
        raise SqlError("22023", f'could not convert locale name "{name}" to language tag: {error}') from None
