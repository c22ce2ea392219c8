"""Describes the initial contents of every database, so that pg_dump omits them.

These are the initial privileges, and the schema sys, which is reported as part of an extension. That extension is
plpgsql, which every PostgreSQL installation lists, so a schema dumped from Boreal with its list of extensions loads
into any PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations

from frontend.access.privileges import OWN_RELATION_ACL, initial_acls
from frontend.builtin import catalog_rows
from frontend.builtin.extensions import EXTENSION_METHODS, EXTENSIONS
from frontend.builtin.installed_extensions import contents_of, installed_casts, installed_functions, installed_operators
from frontend.builtin.procs import SYS_PROCS
from frontend.builtin.registry import scalar, set_returning
from frontend.evaluation.context import Context
from frontend.sql.system_catalog import registry
from frontend.sql.system_catalog.extension_files import ExtensionFiles, control_files, find_files
from frontend.sql.system_catalog.object_ddl import acl_texts
from frontend.sql.system_catalog.registry import Row, rows_of
from frontend.sql.system_catalog.relations import (
    ACCESS_METHOD_OID,
    CAST_OID,
    CLASS_OID,
    EXTENSION_OID,
    NAMESPACE_OID,
    OPERATOR_CLASS_OID,
    OPERATOR_FAMILY_OID,
    OPERATOR_OID,
    PROC_OID,
    TYPE_OID,
    class_of,
    extension_operator_classes,
)
from frontend.sql.system_catalog.routines import LANGUAGE_CLASS_OID, LANGUAGES
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.objects import (
    BOOTSTRAP_ROLE_OID,
    PG_CATALOG_OID,
    PUBLIC_OID,
    SYS_SCHEMA_OID,
    DefaultAcl,
    UserRange,
)

PLPGSQL_EXTENSION_OID = 13002
_DEFAULT_ACL_BASE = 0x80000000
PLPGSQL = EXTENSIONS["plpgsql"]
_CLASSES = {"schema": NAMESPACE_OID, "relation": CLASS_OID, "function": PROC_OID}


@rows_of("pg_catalog", "pg_init_privs")
def _pg_init_privs(context: Context) -> Iterator[Row]:
    first = bootstrap_catalog()
    for (kind, oid), acl in initial_acls().items():
        yield (oid, _CLASSES[kind], 0, "i", acl_texts(first, acl))
    for relation in registry.all_relations():
        if relation.schema == "sys":
            yield (relation.oid, CLASS_OID, 0, "i", acl_texts(first, OWN_RELATION_ACL))
    public = context.catalog.schema("public")
    if public is not None and (public.is_initial or public.oid == PUBLIC_OID):
        yield (public.oid, NAMESPACE_OID, 0, "i", acl_texts(first, first.objects[PUBLIC_OID].acl))
    for extension in context.catalog.extensions.values():
        for oid in extension.relations:  # pg_dump writes only the privileges that differ from these.
            owner = context.catalog.objects[oid].owner
            installed = [(grantee and owner, owner, letters) for grantee, _, letters in OWN_RELATION_ACL]
            yield (oid, CLASS_OID, 0, "e", acl_texts(context.catalog, installed))
        for member in extension.members:
            if item := context.catalog.objects.get(member.oid):
                for number, granted in member.acls:
                    kept = [
                        each for each in granted if all(not oid or oid in context.catalog.objects for oid in each[:2])
                    ]
                    yield (item.oid, class_of(item), number, "e", acl_texts(context.catalog, kept))


def default_acl_oid(item: DefaultAcl) -> int:
    """Return the OID of a row of pg_default_acl, which has no record of its own."""
    return _DEFAULT_ACL_BASE + (item.role * 65_537 + item.schema * 8 + "rSfTn".index(item.kind)) % _DEFAULT_ACL_BASE


@rows_of("pg_catalog", "pg_default_acl")
def _pg_default_acl(context: Context) -> Iterator[Row]:
    for item in context.catalog.database.default_acls:
        yield (default_acl_oid(item), item.role, item.schema, item.kind, acl_texts(context.catalog, item.acl))


@rows_of("pg_catalog", "pg_extension")
def _pg_extension(context: Context) -> Iterator[Row]:
    yield (PLPGSQL_EXTENSION_OID, PLPGSQL.name, BOOTSTRAP_ROLE_OID, PG_CATALOG_OID, False, PLPGSQL.release, None, None)
    for item in context.catalog.extensions.values():
        relocatable = contents_of(item).relocatable
        tables = {each.oid: each.condition for each in item.configuration if each.oid in context.catalog.objects}
        configuration = [*tables] or None, [*tables.values()] or None
        yield (item.oid, item.name, item.owner, item.schema, relocatable, item.release, *configuration)


@scalar("pg_extension_config_dump(regclass,text)", context=True)
def pg_extension_config_dump(context: Context, table: int, condition: str) -> str:
    context.routines.mark_configuration(table, condition)
    return ""


def _installed(context: Context, name: str) -> str | None:
    if name == PLPGSQL.name:
        return PLPGSQL.release
    found = context.catalog.extensions.get(name)
    return None if found is None else found.release


@rows_of("pg_catalog", "pg_available_extensions", from_catalog=False)
def _pg_available_extensions(context: Context) -> Iterator[Row]:
    for fact in EXTENSIONS.values():
        yield (fact.name, fact.release, _installed(context, fact.name), fact.comment)
    for files in map(ExtensionFiles, control_files(context.system.extension_directory()).values()):
        yield (files.name, files.primary.default_version, _installed(context, files.name), files.primary.comment)


@rows_of("pg_catalog", "pg_available_extension_versions", from_catalog=False)
def _pg_available_extension_versions(context: Context) -> Iterator[Row]:
    for fact in EXTENSIONS.values():
        installed = _installed(context, fact.name) == fact.release
        place = fact.relocatable, fact.schema, list(fact.requires) or None
        yield (fact.name, fact.release, installed, True, fact.is_trusted, *place, fact.comment)
    for files in map(ExtensionFiles, control_files(context.system.extension_directory()).values()):
        for version, path in [*files.paths("").items()][1:]:
            control, first = files.control(version), files.control(path[1])
            flags = _installed(context, files.name) == version, control.superuser, control.trusted, control.relocatable
            yield (files.name, version, *flags, first.schema, [*control.requires] or None, first.comment)


@set_returning("pg_extension_update_paths(name)", context=True)
def pg_extension_update_paths(context: Context, name: str) -> Iterator[Row]:
    if name not in EXTENSIONS:  # A built-in one has a single version.
        files = find_files(context.system.extension_directory(), name)
        paths = {version: files.paths(version) for version in sorted(set().union(*files.scripts) - {""})}
        for old, new in permutations(paths, 2):
            yield (old, new, "--".join(paths[old].get(new, ())) or None)


def extension_members(context: Context) -> Iterator[Row]:
    """Yield the pg_depend rows for objects that belong to extensions."""
    # pg_dump omits the members of extensions, so Boreal's own `sys` objects pose as members of plpgsql.
    members = [(NAMESPACE_OID, SYS_SCHEMA_OID)]
    members += [(CLASS_OID, relation.oid) for relation in registry.all_relations() if relation.schema == "sys"]
    members += [(PROC_OID, proc.oid) for proc in SYS_PROCS]
    members += [(PROC_OID, row[0]) for row in catalog_rows.builtin_rows("pg_proc") if row[1].startswith("plpgsql_")]
    members.append((LANGUAGE_CLASS_OID, LANGUAGES["plpgsql"]))
    for class_oid, oid in members:
        yield (class_oid, oid, 0, EXTENSION_OID, PLPGSQL_EXTENSION_OID, 0, "e")

    # These objects of the installed extensions have no catalog records.
    for extension, proc in installed_functions(context.catalog):
        yield (PROC_OID, proc.oid, 0, EXTENSION_OID, extension.oid, 0, "e")
    for extension, operator in installed_operators(context.catalog):
        yield (OPERATOR_OID, operator.oid, 0, EXTENSION_OID, extension.oid, 0, "e")
    for extension, cast in installed_casts(context.catalog):
        yield (CAST_OID, cast.oid, 0, EXTENSION_OID, extension.oid, 0, "e")
    for extension, row in extension_operator_classes(context.catalog):
        for class_oid in (OPERATOR_CLASS_OID, OPERATOR_FAMILY_OID):
            yield (class_oid, row[0], 0, EXTENSION_OID, extension.oid, 0, "e")
    for name, oid in EXTENSION_METHODS.values():
        if name in context.catalog.extensions:
            yield (ACCESS_METHOD_OID, oid, 0, EXTENSION_OID, context.catalog.extensions[name].oid, 0, "e")

    # These do, and include the user's objects that were added to an extension. A required extension is no member.
    for extension in context.catalog.extensions.values():
        for _, type_oid in contents_of(extension).types:
            if type_oid in context.catalog.objects:
                yield (TYPE_OID, type_oid, 0, EXTENSION_OID, extension.oid, 0, "e")
        for name in contents_of(extension).requires:
            yield (EXTENSION_OID, extension.oid, 0, EXTENSION_OID, context.catalog.extensions[name].oid, 0, "n")
        for item in filter(None, [context.catalog.objects.get(each.oid) for each in extension.members]):
            yield (class_of(item), item.oid, 0, EXTENSION_OID, extension.oid, 0, "e")
            if isinstance(item, UserRange):
                yield (TYPE_OID, item.multirange, 0, EXTENSION_OID, extension.oid, 0, "e")
        for relation_oid in extension.relations:
            yield (CLASS_OID, relation_oid, 0, EXTENSION_OID, extension.oid, 0, "e")
