"""Lookup of the functions and operators that a database's installed extensions add to their schemas."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from frontend.builtin.extensions import EXTENSIONS, QUALIFIED_OPERATORS, AvailableExtension
from frontend.builtin.procs import Cast, Operator, Proc, extension_casts, extension_procs, operator_by_oid

if TYPE_CHECKING:
    from storage.catalog.catalog import Catalog
    from storage.catalog.objects import Extension


def contents_of(extension: Extension) -> AvailableExtension:
    """Return the description of an installed extension. One that scripts have created has no built-in objects."""
    return EXTENSIONS.get(extension.name) or AvailableExtension(
        extension.name, extension.release, "", relocatable=extension.relocatable, requires=extension.requires
    )


def extension_operators(catalog: Catalog, name: str, schema: str | None) -> Iterator[str]:
    """Yield the lookup key, `extension.operator`, that operator `name` would have in each extension in `schema`.

    If `schema` is None, all installed extensions match, regardless of the search path.
    """
    for extension in catalog.extensions.values():
        key = f"{extension.name}.{name}"
        if key not in QUALIFIED_OPERATORS if schema is None else schema_of(catalog, extension.name) == schema:
            yield key


def installed_functions(catalog: Catalog) -> Iterator[tuple[Extension, Proc]]:
    """Yield (extension, function) for every function of the database's installed extensions."""
    for extension in catalog.extensions.values():
        for proc in extension_procs().get(extension.name, ()):
            yield extension, proc


def installed_operators(catalog: Catalog) -> Iterator[tuple[Extension, Operator]]:
    """Yield (extension, operator) for every operator of the database's installed extensions."""
    for extension in catalog.extensions.values():
        for each in contents_of(extension).operators:
            yield extension, operator_by_oid(each.oid)


def installed_casts(catalog: Catalog) -> Iterator[tuple[Extension, Cast]]:
    """Yield (extension, cast) for every cast of the database's installed extensions."""
    owners = {cast.oid: each for each in catalog.extensions.values() for cast in contents_of(each).casts}
    for cast in extension_casts() if owners else ():
        if cast.oid in owners:
            yield owners[cast.oid], cast


def schema_of(catalog: Catalog, key: str) -> str:
    """Return the name of the schema that an extension is installed in.

    `key` is the extension's name, or `extension.function` for one of its functions.
    """
    return catalog.objects[catalog.extensions[key.partition(".")[0]].schema].name
