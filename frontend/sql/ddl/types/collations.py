"""CREATE, ALTER and DROP COLLATION."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.locales import LOCALE_HINT, refreshed, standard_tag
from frontend.sql.ddl.arguments.options import without_repeats
from frontend.sql.ddl.arguments.utility_options import boolean_option
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.kinds import MemberKind, implements, missing
from frontend.sql.parser import ast
from frontend.types import collations
from frontend.types.collations import DEFAULT_COLLATION, check_locale_name, with_version
from frontend.types.collators import Collator
from storage.catalog.objects import PG_CATALOG_OID, Collation, Locale, Schema, is_temporary

_OPTIONS = ("from", "locale", "lc_collate", "lc_ctype", "provider", "deterministic", "rules", "version")
_ENCODING = ' for encoding "UTF8"'


@executes(ast.CreateCollation)
@as_generator
def create_collation(environment: DdlEnvironment, node: ast.CreateCollation) -> str:
    """Execute CREATE COLLATION."""
    draft = environment.draft
    name = names.relation_name(node.names)
    schema = names.creation_schema(environment, name)
    if is_temporary(schema.oid):
        raise unsupported("a temporary collation")
    locale = _defined_locale(environment, node.options)
    if draft.catalog.members(Collation, schema.oid, name.name):
        message = f'collation "{name.name}"{"" if locale.icu else _ENCODING} already exists'
        names.report_duplicate(environment, "42710", message, skips=node.if_not_exists)
        return "CREATE COLLATION"
    owner = names.current_role_oid(environment)
    draft.put(Collation(oid=draft.new_oid(), name=name.name, schema=schema.oid, owner=owner, locale=locale))
    return "CREATE COLLATION"


def _options_by_name(written: Sequence[ast.Option]) -> dict[str, ast.Option]:
    """Return the options of CREATE COLLATION. Raise 42601 for one that is unknown, repeated or lacks its value."""
    options: dict[str, ast.Option] = {}
    for option in without_repeats(written):
        position = option.position
        if option.name not in _OPTIONS:
            raise SqlError("42601", f'collation attribute "{option.name}" not recognized', position=position)
        if option.value is None and option.name != "deterministic":
            raise SqlError("42601", f"{option.name} requires a parameter")
        options[option.name] = option
    return options


def _defined_locale(environment: DdlEnvironment, written: Sequence[ast.Option]) -> Locale:
    """Return the locale that the options of CREATE COLLATION describe."""
    options = _options_by_name(written)
    if "locale" in options and ("lc_collate" in options or "lc_ctype" in options):
        detail = "LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."
        raise SqlError("42601", "conflicting or redundant options", detail=detail)

    # FROM copies the locale of another collation.
    if "from" in options:
        if len(options) > 1:
            detail = "FROM cannot be specified together with any other options."
            raise SqlError("42601", "conflicting or redundant options", detail=detail)
        source = _require(environment, options["from"].value or ())
        if source.oid == DEFAULT_COLLATION:
            raise SqlError("42P17", 'collation "default" cannot be copied')
        return with_version(source.locale)

    # Otherwise icu and builtin need LOCALE. libc needs LC_COLLATE and LC_CTYPE, and LOCALE sets both.
    values = {name: str(option.value) for name, option in options.items()}
    is_deterministic = "deterministic" not in options or boolean_option("deterministic", options["deterministic"].value)
    provider = values.get("provider", "libc").lower()
    if provider not in ("builtin", "icu", "libc"):
        raise SqlError("42P17", f"unrecognized collation provider: {values['provider']}")
    for needed in ("locale",) if provider != "libc" else ("lc_collate", "lc_ctype"):
        if needed not in values and "locale" not in values:
            raise SqlError("42P17", f'parameter "{needed}" must be specified')
    if provider == "icu":
        locale = Locale(icu=standard_tag(environment, values["locale"]), rules=values.get("rules", ""))
    elif not is_deterministic:  # Only ICU has nondeterministic comparison and custom rules.
        raise SqlError("0A000", "nondeterministic collations not supported with this provider")
    elif "rules" in values:
        raise SqlError("42P17", "ICU rules cannot be specified unless locale provider is ICU")
    elif provider == "builtin":
        locale = collations.builtin_locale(values["locale"])
    else:
        locale = Locale(
            values.get("lc_collate") or values.get("locale", ""), values.get("lc_ctype") or values.get("locale", "")
        )
        for name in (locale.collate, locale.ctype):
            if not check_locale_name(name):
                raise SqlError(
                    "22023", f'could not create locale "{name}": No such file or directory', hint=LOCALE_HINT
                )

    locale = replace(locale, is_deterministic=is_deterministic)
    Collator(locale).check(is_trusted=environment.context.principal.is_superuser)
    return with_version(locale, values.get("version", ""))


# ── existing collations ─────────────────────────────────────────────────────────────────────────────────────────────


def _require(environment: DdlEnvironment, parts: Sequence[str]) -> Collation:
    return collations.require_collation(environment.draft.catalog, environment.context.search_path, parts)


@executes(ast.RefreshCollation)
@as_generator
def refresh_collation(environment: DdlEnvironment, node: ast.RefreshCollation) -> str:
    """Execute ALTER COLLATION … REFRESH VERSION. A built-in collation always has the node's version."""
    found = _require(environment, node.names)
    if found.oid == DEFAULT_COLLATION:
        hint = "Use ALTER DATABASE ... REFRESH COLLATION VERSION instead."
        raise SqlError("XX000", "cannot refresh version of default collation", hint=hint)
    names.require_owner(environment, found)
    locale = refreshed(environment, found.locale)
    if found.schema != PG_CATALOG_OID:
        environment.draft.put(replace(found, locale=locale))
    return "ALTER COLLATION"


@implements("collation")
class _Collations(MemberKind[Collation]):
    def find(self, environment: DdlEnvironment, parts: list[str]) -> Collation:
        return _require(environment, parts)

    def find_owned(self, environment: DdlEnvironment, parts: list[str], command: str = "ALTER") -> Collation:
        found = super().find_owned(environment, parts)
        if found.schema == PG_CATALOG_OID:
            raise unsupported(f"{'ALTER COLLATION' if command == 'ALTER' else command} of a built-in collation")
        return found

    def find_droppable(self, environment: DdlEnvironment, parts: list[str], node: ast.Drop) -> Collation:
        catalog, context = environment.draft.catalog, environment.context
        found = collations.find_collation(catalog, context.search_path, parts)
        if found is None and node.if_exists:  # The notice does not name the encoding.
            raise missing("collation", parts)
        schema = None if found is None else catalog.objects.get(found.schema)
        if found is None or schema is None or not context.principal.owns(schema):
            return super().find_droppable(environment, parts, node)
        return found

    def require_free_name(self, environment: DdlEnvironment, item: Collation, schema: Schema) -> None:
        if is_temporary(schema.oid):
            raise SqlError("0A000", "cannot move objects into or out of temporary schemas")
        if environment.draft.catalog.members(Collation, schema.oid, item.name):
            encoding = "" if item.locale.icu else _ENCODING
            raise SqlError("42710", f'collation "{item.name}"{encoding} already exists in schema "{schema.name}"')
