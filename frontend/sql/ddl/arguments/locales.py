"""The locale options of CREATE DATABASE, and what they share with those of CREATE COLLATION.

The version in the record of a collation or database is only displayed. What protects an index is the version in the
`Locale` of its own keys, which REINDEX renews (`reindex_cluster.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.types import collations
from frontend.types.collations import check_locale_name, shown_locale, with_version
from frontend.types.collators import Collator
from storage.catalog.objects import Locale

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment

LOCALE_HINT = "Use C, C.UTF-8, a name such as de_DE.UTF-8, or the provider icu."


def standard_tag(environment: DdlEnvironment, name: str) -> str:
    """Return the standard form of an ICU locale name. Report it if it differs, and warn about an unknown language."""
    tag = collations.language_tag(name)
    if tag != name:
        environment.context.notice("00000", f'using standard form "{tag}" for ICU locale "{name}"')
    if not collations.has_language(tag):
        message = f'ICU locale "{tag}" has unknown language "{tag.partition("-")[0]}"'
        environment.context.notice("01000", message, severity="WARNING")
    return tag


def database_locale(environment: DdlEnvironment, template: Locale, given: Mapping[str, str]) -> Locale:
    """Return the locale that the options of CREATE DATABASE give, with those of the template as defaults."""
    # A specific option takes precedence over LOCALE, and LOCALE over the template.
    default = shown_locale(template)
    collate = given.get("lc_collate", given.get("locale", default.collate))
    ctype = given.get("lc_ctype", given.get("locale", default.ctype))
    provider = given.get("locale_provider", default.provider).lower()
    if provider not in ("builtin", "icu", "libc"):
        raise SqlError("42P17", f"unrecognized locale provider: {given['locale_provider']}")

    # The libc names are checked under every provider, as in PostgreSQL.
    for category, name in (("LC_COLLATE", collate), ("LC_CTYPE", ctype)):
        if not check_locale_name(name):
            hint = "If the locale name is specific to ICU, use ICU_LOCALE." if provider == "icu" else LOCALE_HINT
            raise SqlError("42809", f'invalid {category} locale name: "{name}"', hint=hint)

    locale = Locale(collate, ctype)
    if provider == "icu":
        name = given.get("icu_locale", given.get("locale", template.icu))
        if not name:
            raise SqlError("22023", "LOCALE or ICU_LOCALE must be specified")
        tag = name if name == template.icu else standard_tag(environment, name)  # The template's tag is taken as it is.
        locale = replace(locale, icu=tag, rules=given.get("icu_rules", template.rules))
        Collator(locale).check(is_trusted=environment.context.principal.is_superuser)
    if provider == "builtin":
        inherited = default.name if default.provider == provider else None
        name = given.get("builtin_locale", given.get("locale", inherited or ""))
        if not name:
            raise SqlError("22023", "LOCALE or BUILTIN_LOCALE must be specified")
        locale = collations.builtin_locale(name)
    elif "builtin_locale" in given:
        raise SqlError("42P17", "BUILTIN_LOCALE cannot be specified unless locale provider is builtin")
    for option, what in (("icu_locale", "ICU locale"), ("icu_rules", "ICU rules")):
        if option in given and provider != "icu":
            raise SqlError("42P17", f"{what} cannot be specified unless locale provider is ICU")
    return with_version(locale, given.get("collation_version", ""))


def require_template_locale(new: Locale, template: Locale) -> None:
    """Raise 22023 unless a new database has the locale of its template, in which the template's indexes are built."""
    wanted, found = shown_locale(new), shown_locale(template)
    for what, mine, theirs in (
        ("collation", wanted.collate, found.collate),
        ("LC_CTYPE", wanted.ctype, found.ctype),
        ("locale provider", wanted.provider, found.provider),
        ("ICU locale" if new.icu else "builtin locale", wanted.name or "", found.name or ""),
        ("ICU collation rules", new.rules, template.rules),
    ):
        if collations.normalized_name(mine) != collations.normalized_name(theirs):
            raise SqlError(
                "22023",
                f"new {what} ({mine}) is incompatible with the {what} of the template database ({theirs})",
                hint=f"Use the same {what} as in the template database, or use template0 as template.",
            )


def refreshed(environment: DdlEnvironment, locale: Locale) -> Locale:
    """Return the locale with this node's ICU version, and send the notice of REFRESH VERSION."""
    new = with_version(locale)
    change = f"changing version from {locale.version} to {new.version}"
    environment.context.notice("00000", "version has not changed" if new == locale else change)
    return new
