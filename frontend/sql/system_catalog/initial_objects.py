"""Describes the initial contents of every database, so that pg_dump omits them.

These are the initial privileges, and the schema sys, which is reported as part of an extension. That extension is
plpgsql, which every PostgreSQL installation lists, so a schema dumped from Boreal with its list of extensions loads
into any PostgreSQL.
"""

from __future__ import annotations

from collections.abc import Iterator

from frontend.access.privileges import OWN_RELATION_ACL, initial_acls
from frontend.builtin import catalog_rows
from frontend.builtin.extensions import EXTENSION_METHODS, EXTENSIONS
from frontend.builtin.installed_extensions import installed_casts, installed_functions, installed_operators
from frontend.builtin.procs import SYS_PROCS
from frontend.evaluation.context import Context
from frontend.sql.system_catalog import registry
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
    extension_operator_classes,
)
from frontend.sql.system_catalog.routines import LANGUAGE_CLASS_OID, LANGUAGES
from storage.catalog.bootstrap import bootstrap_catalog
from storage.catalog.objects import BOOTSTRAP_ROLE_OID, PG_CATALOG_OID, PUBLIC_OID, SYS_SCHEMA_OID, DefaultAcl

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
        relocatable = EXTENSIONS[item.name].relocatable
        yield (item.oid, item.name, item.owner, item.schema, relocatable, item.release, None, None)


def _installed(context: Context, name: str) -> str | None:
    if name == PLPGSQL.name:
        return PLPGSQL.release
    found = context.catalog.extensions.get(name)
    return None if found is None else found.release


@rows_of("pg_catalog", "pg_available_extensions")
def _pg_available_extensions(context: Context) -> Iterator[Row]:
    for fact in EXTENSIONS.values():
        yield (fact.name, fact.release, _installed(context, fact.name), fact.comment)


@rows_of("pg_catalog", "pg_available_extension_versions")
def _pg_available_extension_versions(context: Context) -> Iterator[Row]:
    for fact in EXTENSIONS.values():
        installed = _installed(context, fact.name) == fact.release
        place = fact.relocatable, fact.schema, list(fact.requires) or None
        yield (fact.name, fact.release, installed, True, fact.is_trusted, *place, fact.comment)


def extension_members(context: Context) -> Iterator[Row]:
    """Yield the pg_depend rows for objects that belong to extensions."""
    members = [(NAMESPACE_OID, SYS_SCHEMA_OID)]
    members += [(CLASS_OID, relation.oid) for relation in registry.all_relations() if relation.schema == "sys"]
    members += [(PROC_OID, proc.oid) for proc in SYS_PROCS]
    members += [(PROC_OID, row[0]) for row in catalog_rows.builtin_rows("pg_proc") if row[1].startswith("plpgsql_")]
    members.append((LANGUAGE_CLASS_OID, LANGUAGES["plpgsql"]))
    for class_oid, oid in members:
        yield (class_oid, oid, 0, EXTENSION_OID, PLPGSQL_EXTENSION_OID, 0, "e")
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
    for extension in context.catalog.extensions.values():
        for _, type_oid in EXTENSIONS[extension.name].types:
            if type_oid in context.catalog.objects:
                yield (TYPE_OID, type_oid, 0, EXTENSION_OID, extension.oid, 0, "e")
        for name in EXTENSIONS[extension.name].requires:
            yield (EXTENSION_OID, extension.oid, 0, EXTENSION_OID, context.catalog.extensions[name].oid, 0, "n")
        for relation_oid in extension.relations:
            yield (CLASS_OID, relation_oid, 0, EXTENSION_OID, extension.oid, 0, "e")
