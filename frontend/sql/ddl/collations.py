"""CREATE, ALTER and DROP COLLATION."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.access.acl import owned_by
from frontend.access.privileges import Principal, not_owner
from frontend.errors import SqlError, unsupported
from frontend.sql.ddl import names
from frontend.sql.ddl.dependencies import DropTarget, Removal
from frontend.sql.ddl.environment import as_generator
from frontend.sql.ddl.locales import LOCALE_HINT, refreshed, standard_tag
from frontend.sql.ddl.utility_options import boolean_option
from frontend.sql.parser import ast
from frontend.types import collations
from frontend.types.collations import DEFAULT_COLLATION, check_locale_name, with_version
from frontend.types.collators import Collator
from storage.catalog.objects import PG_CATALOG_OID, Collation, Locale, Schema, is_temporary

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment

_OPTIONS = ("from", "locale", "lc_collate", "lc_ctype", "provider", "deterministic", "rules", "version")
_ENCODING = ' for encoding "UTF8"'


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
        if not node.if_not_exists:
            raise SqlError("42710", message)
        environment.context.notice("42710", f"{message}, skipping")
        return "CREATE COLLATION"
    owner = names.current_role_oid(environment)
    draft.put(Collation(oid=draft.new_oid(), name=name.name, schema=schema.oid, owner=owner, locale=locale))
    return "CREATE COLLATION"


def _defined_locale(environment: DdlEnvironment, written: Sequence[ast.Option]) -> Locale:
    options: dict[str, ast.Option] = {}
    for option in written:
        position = option.position or None
        if option.name not in _OPTIONS:
            raise SqlError("42601", f'collation attribute "{option.name}" not recognized', position=position)
        if option.name in options:
            raise SqlError("42601", "conflicting or redundant options", position=position)
        if option.value is None and option.name != "deterministic":
            raise SqlError("42601", f"{option.name} requires a parameter")
        options[option.name] = option
    if "locale" in options and ("lc_collate" in options or "lc_ctype" in options):
        detail = "LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."
        raise SqlError("42601", "conflicting or redundant options", detail=detail)
    if "from" in options:
        if len(options) > 1:
            detail = "FROM cannot be specified together with any other options."
            raise SqlError("42601", "conflicting or redundant options", detail=detail)
        source = _require(environment, options["from"].value or ())
        if source.oid == DEFAULT_COLLATION:
            raise SqlError("42P17", 'collation "default" cannot be copied')
        return with_version(source.locale)
    values = {name: str(option.value) for name, option in options.items()}
    is_deterministic = "deterministic" not in options or boolean_option("deterministic", options["deterministic"].value)
    provider = values.get("provider", "libc").lower()
    if provider not in ("icu", "libc"):
        raise SqlError("42P17", f"unrecognized collation provider: {values['provider']}")
    for needed in ("locale",) if provider == "icu" else ("lc_collate", "lc_ctype"):
        if needed not in values and "locale" not in values:
            raise SqlError("42P17", f'parameter "{needed}" must be specified')
    if provider == "icu":
        locale = Locale(icu=standard_tag(environment, values["locale"]), rules=values.get("rules", ""))
    elif not is_deterministic:
        raise SqlError("0A000", "nondeterministic collations not supported with this provider")
    elif "rules" in values:
        raise SqlError("42P17", "ICU rules cannot be specified unless locale provider is ICU")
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


def _owned(environment: DdlEnvironment, parts: Sequence[str], command: str) -> Collation:
    """Return a collation that the current role may change. Raise 42501, or 0A000 for a built-in one."""
    found = _require(environment, parts)
    if not environment.context.principal.owns(found):
        raise not_owner("collation", found.name)
    if found.schema == PG_CATALOG_OID:
        raise unsupported(f"{command} of a built-in collation")
    return found


@as_generator
def refresh_collation(environment: DdlEnvironment, node: ast.RefreshCollation) -> str:
    """Execute ALTER COLLATION … REFRESH VERSION. A built-in collation always has the node's version."""
    found = _require(environment, node.names)
    if found.oid == DEFAULT_COLLATION:
        hint = "Use ALTER DATABASE ... REFRESH COLLATION VERSION instead."
        raise SqlError("XX000", "cannot refresh version of default collation", hint=hint)
    if not environment.context.principal.owns(found):
        raise not_owner("collation", found.name)
    locale = refreshed(environment, found.locale)
    if found.schema != PG_CATALOG_OID:
        environment.draft.put(replace(found, locale=locale))
    return "ALTER COLLATION"


def rename_collation(environment: DdlEnvironment, parts: Sequence[str], name: str) -> str:
    """Execute ALTER COLLATION … RENAME TO."""
    found = _owned(environment, parts, "ALTER COLLATION")
    _move(environment, replace(found, name=name))
    return "ALTER COLLATION"


def set_schema(environment: DdlEnvironment, parts: Sequence[str], name: str) -> str:
    """Execute ALTER COLLATION … SET SCHEMA."""
    _require(environment, parts)  # The checks are in PostgreSQL's order.
    schema = names.find_schema(environment, name)
    environment.context.principal.require_schema(schema, "C")
    found = _owned(environment, parts, "ALTER COLLATION")
    if is_temporary(schema.oid):
        raise SqlError("0A000", "cannot move objects into or out of temporary schemas")
    if schema.oid != found.schema:
        _move(environment, replace(found, schema=schema.oid))
    return "ALTER COLLATION"


def _move(environment: DdlEnvironment, after: Collation) -> None:
    catalog = environment.draft.catalog
    schema = catalog.objects[after.schema]
    assert isinstance(schema, Schema)
    environment.context.principal.require_schema(schema, "C")
    if catalog.members(Collation, schema.oid, after.name):
        encoding = "" if after.locale.icu else _ENCODING
        raise SqlError("42710", f'collation "{after.name}"{encoding} already exists in schema "{schema.name}"')
    environment.draft.put(after)


def set_owner(environment: DdlEnvironment, parts: Sequence[str], role: ast.RoleName) -> str:
    """Execute ALTER COLLATION … OWNER TO."""
    found, owner = _owned(environment, parts, "ALTER COLLATION"), names.resolve_role(environment, role).oid
    principal, schema = environment.context.principal, environment.draft.catalog.objects[found.schema]
    if owner != found.owner and not principal.is_superuser:
        names.require_settable(environment, owner)
        assert isinstance(schema, Schema)
        Principal(principal.catalog, owner).require_schema(schema, "C")
    environment.draft.put(owned_by(found, owner))
    return "ALTER COLLATION"


def comment(environment: DdlEnvironment, parts: Sequence[str], text: str | None) -> None:
    """Execute COMMENT ON COLLATION."""
    environment.draft.put(replace(_owned(environment, parts, "COMMENT"), comment=text))


def drop_collations(environment: DdlEnvironment, node: ast.Drop) -> None:
    """Execute DROP COLLATION."""
    removal, catalog = Removal(environment, cascade=node.cascade), environment.draft.catalog
    for parts in node.objects:
        found = collations.find_collation(catalog, environment.context.search_path, parts)
        if found is None and node.if_exists:
            environment.context.notice("00000", f'collation "{".".join(parts)}" does not exist, skipping')
            continue
        schema = None if found is None else catalog.objects.get(found.schema)
        if found is None or schema is None or not environment.context.principal.owns(schema):
            found = _owned(environment, parts, "DROP")
        removal.add(DropTarget("member", found.oid))
    removal.run()
