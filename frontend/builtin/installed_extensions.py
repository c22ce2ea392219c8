"""What the extensions of one database bring to it: functions and operators in the schema that each was created in."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING

from frontend.builtin.procs import Proc, extension_procs, procs_by_name

if TYPE_CHECKING:
    from storage.catalog.objects import Catalog, Extension


def extension_function(catalog: Catalog, search_path: Collection[str], names: Sequence[str]) -> str | None:
    """What `procs_by_name` calls the function of an extension that a call names, with its schema or without; None where it names none."""
    for extension in catalog.extensions.values():
        key = f"{extension.name}.{names[-1]}"
        schema = schema_of(catalog, extension.name)
        if procs_by_name(key) and (schema in search_path if len(names) == 1 else schema == names[-2]):
            return key
    return None


def extension_operators(catalog: Catalog, name: str, schema: str | None) -> Iterator[str]:
    """What `operators_by_name` calls the operators of this spelling that extensions bring. They are found on any search path."""
    for extension in catalog.extensions.values():
        if schema is None or schema_of(catalog, extension.name) == schema:
            yield f"{extension.name}.{name}"


def installed_functions(catalog: Catalog) -> Iterator[tuple[Extension, Proc]]:
    """The functions that this database has from extensions."""
    for extension in catalog.extensions.values():
        for proc in extension_procs()[extension.name]:
            yield extension, proc


def schema_of(catalog: Catalog, key: str) -> str:
    """The schema of what an extension brings, by the name that `procs_by_name` has for it; of an extension's own name, too."""
    return catalog.objects[catalog.extensions[key.partition(".")[0]].schema].name


def written_name(catalog: Catalog, proc: Proc) -> tuple[str | None, str]:
    """(schema, name) by which a function can be called under any search path; no schema for those of pg_catalog."""
    owner, _, name = proc.name.rpartition(".")
    return (schema_of(catalog, owner) if owner in catalog.extensions else owner or None), name
