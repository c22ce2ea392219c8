"""The calls of user-defined routines in stored SQL text, and the stored form of SQL-standard bodies.

Stored text names a routine by schema and name. If that name is overloaded, binding the text tells which one it calls.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import functions_named, is_routine
from frontend.errors import SqlError, unsupported
from frontend.sql import binder
from frontend.sql.binder.scopes import TableSource
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding
from frontend.sql.binder.stored_expressions import STORED_PATH
from frontend.sql.ddl.canonical import spell_out
from frontend.sql.ddl.stored_texts import body_text, edited
from frontend.sql.ddl.view_text import qualify_expression
from frontend.sql.deparse.stored_text import walk
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_standard_body
from frontend.sql.system_catalog import registry
from frontend.transaction.temporary import own_versions
from frontend.types import oids
from storage.catalog.objects import (
    FIRST_TEMPORARY_OID,
    CatalogObject,
    ExtendedStatistics,
    Index,
    Routine,
    UserType,
)

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment
    from storage.catalog.catalog import Catalog


def _new_binding(
    environment: DdlEnvironment, path: Sequence[str], routine: Routine | None = None, catalog: Catalog | None = None
) -> StatementBinding:
    """Return a binding that records how names are resolved. The parameters of `routine` are its variables."""
    from frontend.sql.routines.sql_functions import parameters_of

    variables = None if routine is None else parameters_of(routine)
    catalog = catalog or environment.draft.catalog
    binding = StatementBinding(catalog, path, registry, environment.context, variables=variables)
    binding.row_security, binding.spelling = False, ResolvedShorthand()
    return binding


def _bind_as_owner(binding: StatementBinding, holder: CatalogObject, tree: ast.Node) -> SqlError | None:
    """Bind a stored text as the owner of `holder`, and return the error that ended the binding early, if any."""
    context = binding.context
    owned = binding.catalog.table(holder.table) if isinstance(holder, Index | ExtendedStatistics) else holder
    # Reading a literal can run the check of a domain.
    with context.acting_as(getattr(owned, "owner", context.role_oid), restricted=True), context.settings_undone():
        return binder.bind_stored(binding, holder, tree)


def require_no_capture(environment: DdlEnvironment, routine: Routine) -> None:
    """Raise 0A000 if a routine that is about to get its name would take over, or make ambiguous, a stored call.

    Casts fix most stored calls (`pin_overloads`), but not those of polymorphic, variadic or extension functions or with
    omitted arguments. A role that may create a function in the schema could otherwise have other roles run it.
    """
    catalog, word = environment.draft.catalog, f".{quote_identifier(routine.name)}("
    names = [catalog.objects[routine.schema].name, routine.name]
    if not (functions_named(catalog, (), names) or catalog.type(routine.schema, routine.name)):  # as a constructor
        return
    for overload in catalog.members(Routine, routine.schema, routine.name):
        environment.draft.hold(overload)  # Concurrent DDL that stores a call has locked it.
    routine = replace(routine, oid=FIRST_TEMPORARY_OID - 1)  # A renamed routine keeps its old name as well.
    trial = catalog.replace({routine.oid: routine}, next(own_versions))

    def check(holder: CatalogObject, tree: ast.Node) -> bool:
        if any(isinstance(node, ast.FunctionCall) and node.names == names for node in walk(tree)):
            binding = _new_binding(environment, STORED_PATH, holder if isinstance(holder, Routine) else None, trial)
            binding.view_depth = 1  # Stored names need no USAGE on their schemas.
            error = _bind_as_owner(binding, holder, tree)
            if routine.oid in binding.functions or (error is not None and error.sqlstate == "42725"):
                raise unsupported(
                    f'an overload that changes which function {routine.name} is called by "{holder.name}"',
                    hint=f'Use another name, or drop "{holder.name}" first and create it again afterward.',
                )
        return False

    for item in catalog.objects.values():
        edited(item, word, partial(check, item))


def calls_of(
    environment: DdlEnvironment, called: Routine | UserType, holder: CatalogObject, tree: ast.Node
) -> list[ast.FunctionCall]:
    """Return the calls of a routine, or of a type as a constructor or cast, in a stored text of `holder`.

    In case of doubt, include the calls of its overloads.
    """
    catalog = environment.draft.catalog
    name = [catalog.objects[called.schema].name, called.name]
    calls = [node for node in walk(tree) if isinstance(node, ast.FunctionCall) and node.names == name]
    made = catalog.type(called.schema, called.name)
    if not calls or len(catalog.members(Routine, called.schema, called.name)) + (made is not None) == 1:
        return calls
    binding = _new_binding(environment, STORED_PATH, holder if isinstance(holder, Routine) else None)
    is_complete = _bind_as_owner(binding, holder, tree) is None
    resolved = binding.spelling.routines if binding.spelling else {}
    otherwise = made.oid if made is not None and is_complete else called.oid
    return [call for call in calls if resolved.get(call.position, (otherwise,))[0] == called.oid]


def calls_moved(environment: DdlEnvironment, called: Routine | UserType, new: list[str]) -> None:
    """Replace the name of a routine or constructor with [schema, name] in all stored text, before it is renamed."""

    def change(holder: CatalogObject, tree: ast.Node) -> bool:
        calls, spelling = calls_of(environment, called, holder, tree), ResolvedShorthand()
        if holder.oid == called.oid and isinstance(holder, Routine):  # Its name qualifies its parameters.
            binding = _new_binding(environment, STORED_PATH, holder)
            binding.spelling = spelling
            _bind_as_owner(binding, holder, tree)
        for node, names in spelling.parameters:
            node.names = [new[1], *names]
        for call in calls:
            call.names = list(new)
        return bool(calls or spelling.parameters)

    draft, word = environment.draft, quote_identifier(called.name)
    draft.apply({oid: edited(item, word, partial(change, item)) for oid, item in draft.catalog.objects.items()})


def with_qualified_body(environment: DdlEnvironment, routine: Routine) -> Routine:
    """Return a routine whose SQL-standard body is independent of the search path, with the objects that it uses."""
    catalog, path = environment.draft.catalog, environment.context.search_path
    statements, used, columns = parse_standard_body(routine.body), set[int](), set[tuple[int, int]]()
    constraints: set[int] = set()
    for statement in statements:
        if not isinstance(statement, ast.Select | ast.Insert | ast.Update | ast.Delete):
            name = "MERGE" if isinstance(statement, ast.Merge) else "a utility statement"
            raise unsupported(f"{name} in an unquoted SQL function body")
        binding = _new_binding(environment, path, routine)
        binder.bind_statement(binding, statement)
        assert binding.spelling is not None
        spell_out(statement, binding)
        for node, names in binding.spelling.parameters:  # A column that is added later must not capture the name.
            node.names = [routine.name, *names]
        for insert, names in binding.spelling.inserts:
            insert.columns = insert.columns or [ast.InsertColumn(name) for name in names]
        relations = set(qualify_expression(statement, environment, binding.spelling))
        for each in binding.required_privileges():
            if each.relation.oid in relations:
                columns |= {(each.relation.oid, number) for number in (*each.inserted, *each.updated)}
        used |= relations | set(filter(is_routine, binding.functions)) - {routine.oid}
        used |= {
            oid for kind, oid in binding.spelling.literals.values() if kind == oids.REGCLASS and oid in catalog.objects
        }
        constraints |= binding.constraints
        columns |= binding.row_fields | {
            (source.table.oid, number)
            for source, number in binding.provenance.values()
            if isinstance(source, TableSource)
            and number > 0
            and number in source.named
            and source.table.oid in relations
        }
    environment.draft.rely_on(*used)
    body = body_text(statements, is_return=routine.body[:6].lower() == "return")
    return replace(
        routine,
        body=body,
        depends_on=tuple(sorted(used)),
        column_uses=tuple(sorted(columns)),
        constraint_uses=tuple(sorted(constraints)),
    )


def mentions(routine: Routine, *names: str) -> bool:
    """Check whether any of the names occurs as a word in a routine's stored body, with whatever meaning."""
    return any(re.search(rf"(?<!\w){re.escape(quote_identifier(name))}(?!\w)", routine.body) for name in names)


def refuse_if_used(environment: DdlEnvironment, what: str, is_used: Callable[[Routine], bool]) -> None:
    """Raise 0A000 if a change, described by `what`, affects an object that an SQL-standard body uses."""
    for routine in filter(is_used, environment.draft.catalog.all_members(Routine)):
        hint = f"Drop {routine.kind_name} {routine.name} first, and create it again afterward."
        raise unsupported(f"{what} that an SQL-standard function body uses", hint=hint)
