"""Which objects belong to an extension, because its script has created them or ALTER EXTENSION has added them.

The extension's record lists them. The entries of dropped objects remain until the next change of the list, which is
harmless because OIDs are not reused.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from frontend.errors import SqlError
from frontend.sql.ddl.draft import CatalogDraft
from storage.catalog.catalog import Catalog
from storage.catalog.objects import (
    CatalogObject,
    ConfigurationTable,
    Database,
    Extension,
    ExtensionMember,
    Index,
    Publication,
    Role,
    TableAttachment,
    UserMultirange,
    is_temporary,
)

NeverMember = Database | TableAttachment | Extension | Index | Publication | Role


def extension_of(catalog: Catalog, oid: int) -> Extension | None:
    """Return the extension that lists the object as a member, or None."""
    return catalog.derived(_by_member).get(oid)


def _by_member(catalog: Catalog) -> dict[int, Extension]:
    return {member.oid: each for each in catalog.extensions.values() for member in each.members}


def with_privileges(item: CatalogObject) -> ExtensionMember:
    """Return the entry of a member whose present privileges are those that the extension provides."""
    acls = [(0, item.acl), *[(each.number, each.acl) for each in getattr(item, "columns", ())]]
    return ExtensionMember(item.oid, tuple([(number, acl) for number, acl in acls if acl is not None]))


def change(draft: CatalogDraft, extension: Extension, added: Iterable[ExtensionMember], removed: int = 0) -> None:
    """Add or replace members of an extension, and remove the one with the OID `removed`."""
    objects = draft.catalog.objects
    members = {each.oid: each for each in (*extension.members, *added) if each.oid in objects and each.oid != removed}
    configuration = tuple([each for each in extension.configuration if each.oid in members])
    draft.put(replace(extension, members=tuple(members.values()), configuration=configuration))


def adopt(draft: CatalogDraft, before: Catalog, touched: list[int], *, is_grant: bool) -> None:
    """Give the running script's extension the objects that a statement has created, or the privileges it has set."""
    extension, catalog = running(draft), draft.catalog
    changed = [each for each in map(catalog.objects.get, touched) if each and not is_temporary(each.oid)]
    if is_grant:
        added = [with_privileges(each) for each in changed if extension_of(catalog, each.oid) is extension]
    else:
        made = [each for each in changed if each.oid not in before.objects]
        added = [ExtensionMember(each.oid) for each in made if not isinstance(each, NeverMember | UserMultirange)]
    if added:
        change(draft, extension, added)


def running(draft: CatalogDraft) -> Extension:
    """Return the extension whose script is running."""
    extension = draft.catalog.objects[draft.extension]
    assert isinstance(extension, Extension)
    return extension


def mark_configuration(draft: CatalogDraft | None, oid: int, condition: str) -> None:
    """Execute pg_extension_config_dump(). Raise 0A000 outside a script, and 55000 for another extension's table."""
    if draft is None or not draft.extension:
        message = "pg_extension_config_dump() can only be called from an SQL script executed by CREATE EXTENSION"
        raise SqlError("0A000", message)
    extension, table = running(draft), draft.catalog.objects.get(oid)
    if table is None:
        raise SqlError("42P01", f"OID {oid} does not refer to a table")
    if extension_of(draft.catalog, oid) is not extension:
        raise SqlError("55000", f'table "{table.name}" is not a member of the extension being created')
    tables = {each.oid: each for each in (*extension.configuration, ConfigurationTable(oid, condition))}
    draft.put(replace(extension, configuration=tuple(tables.values())))
