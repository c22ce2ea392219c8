"""Lookup of the function, procedure or aggregate that a DDL statement names, with PostgreSQL's errors."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from frontend.access.privileges import not_owner
from frontend.builtin.installed_extensions import installed_functions
from frontend.builtin.lookup import functions_named, is_routine, searched_schemas, written_name
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.missing_members import refuse_missing
from frontend.sql.binder.range_constructors import constructors_of
from frontend.sql.binder.types import Types
from frontend.sql.ddl import names
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Routine

if TYPE_CHECKING:
    from frontend.builtin.procs import Proc
    from frontend.sql.ddl.environment import DdlEnvironment
    from frontend.sql.parser import ast

KINDS = {"function": "faw", "procedure": "p", "aggregate": "a", "routine": "fawp"}
"""The values of pg_proc.prokind that each keyword stands for."""


def shown_signature(environment: DdlEnvironment, parts: Sequence[str], argument_types: Sequence[int]) -> str:
    """Return a name with argument types, as in "function f(integer, text) does not exist"."""
    types, path = Types(environment.draft.catalog), environment.context.search_path
    return f"{'.'.join(parts)}({', '.join([types.written(oid, path) for oid in argument_types])})"


def find_function(environment: DdlEnvironment, kind: str, signature: ast.FunctionSignature) -> Proc:
    """Return the built-in or user-defined routine with this signature.

    Raises:
        SqlError: 42883 if there is none; 42725 if it is ambiguous; 42809 if it is not a `kind`.
    """
    catalog, path, name = environment.draft.catalog, environment.context.search_path, ".".join(signature.names)
    if len(signature.names) > 1 and signature.names[-2] not in registry.SYSTEM_SCHEMAS:
        environment.context.principal.require_schema(names.find_schema(environment, signature.names[-2]), "U")
    procs, word = functions_named(catalog, path, signature.names), "function" if kind == "routine" else kind
    if not procs:
        refuse_missing(catalog, "function", signature.names[-1])

    # Without an argument list, the name must be unique. Of equal signatures, the first on the search path hides the
    # rest.
    if signature.arguments is None:
        visible = {proc.argument_types: proc for proc in reversed(procs) if proc.kind in KINDS[kind]}
        if not visible:
            _refuse_constructor(environment, kind, signature.names, None)
            raise SqlError("42883", f'could not find a {word} named "{name}"')
        if len(visible) > 1:
            hint = f"Specify the argument list to select the {kind} unambiguously."
            raise SqlError("42725", f'{kind} name "{name}" is not unique', hint=hint)
        return visible.popitem()[1]

    # With one, the types must match exactly: no conversion applies, unlike in a call.
    try:
        wanted = tuple([Types(catalog).resolve(argument, path)[0] for argument in signature.arguments])
    except SqlError as error:
        error.position = None
        raise
    found = [proc for proc in procs if proc.argument_types == wanted]
    if kind in ("procedure", "routine") and not signature.has_modes:  # The list may include the OUT arguments.
        whole = [proc for proc in procs if (proc.all_argument_types or proc.argument_types) == wanted]
        whole = [proc for proc in whole if written_name(catalog, proc) == written_name(catalog, whole[0])]
        found = found[:1] + whole
        if len({proc.oid for proc in found}) > 1:
            raise SqlError("42725", f'{kind} name "{name}" is not unique')

    shown = (
        f"{name}(*)" if kind == "aggregate" and not wanted else shown_signature(environment, signature.names, wanted)
    )
    if not found:
        _refuse_constructor(environment, kind, signature.names, wanted)
        raise SqlError("42883", f"{word} {shown} does not exist")
    if found[0].kind not in KINDS[kind]:
        raise SqlError(
            "42809", f"function {shown} is not an aggregate" if kind == "aggregate" else f"{shown} is not a {kind}"
        )
    return found[0]


def _refuse_constructor(
    environment: DdlEnvironment, kind: str, parts: Sequence[str], wanted: tuple[int, ...] | None
) -> None:
    """Raise 0A000 for the constructor of a user-defined range or multirange type, which has no catalog record."""
    catalog = environment.draft.catalog
    for _, schema in searched_schemas(catalog, environment.context.search_path, parts):
        for proc in constructors_of(catalog, schema.oid, parts[-1]) if schema else ():
            if proc.kind in KINDS[kind] and wanted in (None, proc.argument_types):
                raise unsupported(f'naming the range constructor "{parts[-1]}" in this statement')


def rely_on_function(environment: DdlEnvironment, oid: int) -> None:
    """Make a concurrent DROP of a function, or of its extension, conflict with this transaction."""
    draft = environment.draft
    draft.rely_on(*[owner.oid for owner, proc in installed_functions(draft.catalog) if proc.oid == oid])
    draft.rely_on(*filter(is_routine, [oid]))


def require_routine(environment: DdlEnvironment, kind: str, signature: ast.FunctionSignature, command: str) -> Routine:
    """Return a user-defined routine that the current role owns. Raise 0A000 for a built-in one."""
    routine = environment.draft.catalog.objects.get(find_function(environment, kind, signature).oid)
    if not isinstance(routine, Routine):
        raise unsupported(f"{command} for a built-in function")
    if not environment.context.principal.owns(routine):
        raise not_owner(routine.kind_name if command == "COMMENT" else "function", routine.name)
    return routine


def missing_part(environment: DdlEnvironment, kind: str, signature: ast.FunctionSignature) -> str | None:
    """Describe the schema, type or routine that does not exist, for IF EXISTS. Return None if the routine exists."""
    try:
        find_function(environment, kind, signature)
    except SqlError as error:
        if error.sqlstate in ("3F000", "42704"):
            return error.message.removesuffix(" does not exist")
        if error.sqlstate != "42883":
            raise
        written = [".".join(each.names) + "[]" * len(each.dimensions) for each in signature.arguments or ()]
        return f"{kind} {'.'.join(signature.names)}({','.join(written)})"
    return None
