"""Runs the scripts of an extension that consists only of SQL, with PostgreSQL's rules for privileges and settings."""

from __future__ import annotations

import re

from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.errors import SqlError
from frontend.sql.ddl import extension_members, names
from frontend.sql.ddl.dependencies import describe_relation
from frontend.sql.ddl.environment import DdlEnvironment
from frontend.sql.parser import ast
from frontend.sql.system_catalog.extension_files import ExtensionFiles
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, CatalogObject, Collation, Extension


def require_installer(environment: DdlEnvironment, name: str, verb: str, *, is_trusted: bool) -> None:
    """Raise 42501 unless the current role may "create" or "update" an extension that needs a superuser's powers."""
    principal = environment.context.principal
    if not (principal.is_superuser or (is_trusted and "C" in principal.database_privileges())):
        needed = "have CREATE privilege on current database" if is_trusted else "be superuser"
        hint = f"Must {needed} to {verb} this extension."
        raise SqlError("42501", f'permission denied to {verb} extension "{name}"', hint=hint)


def run_script(environment: DdlEnvironment, extension: Extension, files: ExtensionFiles, old: str) -> None:
    """Run the script that leads from the version `old`, or from none, to the one in the extension's stored record."""
    context, catalog, control = environment.context, environment.draft.catalog, files.control(extension.release)
    if control.superuser:
        require_installer(environment, extension.name, "update" if old else "create", is_trusted=control.trusted)
    schemas = {name: schema_of(catalog, name) for name in (extension.name, *extension.requires)}
    values = {"@extowner@": context.current_user} | {
        f"@extschema:{name}@": schemas[name] for name in extension.requires
    }
    if not control.relocatable:
        values["@extschema@"] = schemas[extension.name]

    def substitute(found: re.Match[str]) -> str:
        if re.search(r"""["$'\\]""", value := values[found[0]]):  # It may be inside any kind of quotes.
            owner = found[0].strip("@").partition(":")[2] or extension.name
            what = "owner" if found[0] == "@extowner@" else f'"{owner}" schema'
            raise SqlError("22P02", f"""invalid character in extension {what}: must not contain any of \"\"$'\\\"""")
        return quote_identifier(value)

    text = files.script(old, extension.release).replace("MODULE_PATHNAME", control.module_pathname or "MODULE_PATHNAME")
    text = re.sub("|".join(map(re.escape, values)), substitute, text)
    path = ", ".join([*map(quote_identifier, schemas.values()), "pg_temp"])
    level = "error" if context.get_setting("client_min_messages") == "error" else "warning"
    with context.overridden([("search_path", path), ("check_function_bodies", "off"), ("client_min_messages", level)]):
        is_elevated = control.superuser and not context.principal.is_superuser
        context.routines.run_script(text, extension.oid, BOOTSTRAP_ROLE_OID if is_elevated else None)


def check_statement(environment: DdlEnvironment, node: ast.Statement) -> None:
    """Raise 55000 if a statement of a script would take an existing object for one of its own."""
    catalog = environment.draft.catalog
    found: CatalogObject | None = None
    match node:
        case (
            ast.CreateView(replace=True)
            | ast.CreateTable(if_not_exists=True)
            | ast.CreateSequence(if_not_exists=True)
            | ast.CreateMaterializedView(if_not_exists=True)
        ):
            schema = names.creation_schema(environment, node.relation, getattr(node, "persistence", "permanent"))
            found = catalog.relation(schema.oid, node.relation.name)
        case ast.CreateSchema(if_not_exists=True):
            owner = node.authorization and names.resolve_role(environment, node.authorization)
            found = catalog.schema(node.name or (owner.name if owner else ""))
        case ast.CreateCollation(if_not_exists=True):
            schema = names.creation_schema(environment, names.relation_name(node.names))
            found = next(iter(catalog.members(Collation, schema.oid, node.names[-1])), None)
    if found is not None:
        require_member(environment, found, is_replaced=isinstance(node, ast.CreateView))


def require_member(environment: DdlEnvironment, item: CatalogObject, *, is_replaced: bool) -> None:
    """Raise 55000 unless the object belongs to the running script's extension. An attacker may have created it."""
    extension = extension_members.running(environment.draft)
    if extension_members.extension_of(environment.draft.catalog, item.oid) is not extension:
        detail = (
            "An extension is not allowed to replace an object that it does not own."
            if is_replaced
            else "An extension may only use CREATE ... IF NOT EXISTS to skip object creation if the conflicting "
            "object is one that it already owns."
        )
        message = f'{describe_relation(environment, item)} is not a member of extension "{extension.name}"'
        raise SqlError("55000", message, detail=detail)
