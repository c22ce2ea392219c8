"""The calls of user-defined routines in stored SQL text, and the stored form of SQL-standard bodies.

Stored text names a routine by schema and name. If that name is overloaded, binding the text tells which one it calls.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.builtin.keywords import quote_identifier
from frontend.builtin.lookup import is_routine
from frontend.errors import SqlError, unsupported
from frontend.sql import binder
from frontend.sql.binder.expressions import bind
from frontend.sql.binder.scopes import TableSource
from frontend.sql.binder.statement import Query, ResolvedShorthand, StatementBinding
from frontend.sql.binder.stored_expressions import STORED_PATH, row_namespace
from frontend.sql.ddl.canonical import normalize_literals, qualify_functions
from frontend.sql.ddl.expressions import parse_expression
from frontend.sql.ddl.stored_texts import body_text, with_texts
from frontend.sql.ddl.view_text import qualify_expression
from frontend.sql.deparse.statements import deparse_expression, deparse_query
from frontend.sql.deparse.stored_text import parse_view, walk
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_standard_body
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import CatalogObject, Column, Domain, Index, Routine, Table

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment


def _new_binding(environment: DdlEnvironment, path: Sequence[str], routine: Routine | None = None) -> StatementBinding:
    """Return a binding that records how names are resolved. The parameters of `routine` are its variables."""
    from frontend.sql.routines.sql_functions import parameters_of

    variables = None if routine is None else parameters_of(routine)
    binding = StatementBinding(environment.draft.catalog, path, registry, environment.context, variables=variables)
    binding.row_security, binding.spelling = False, ResolvedShorthand()
    return binding


def calls_of(
    environment: DdlEnvironment, routine: Routine, holder: CatalogObject, tree: ast.Node
) -> list[ast.FunctionCall]:
    """Return the calls of a routine in a stored text of `holder`. In case of doubt, include those of its overloads."""
    catalog = environment.draft.catalog
    name = [catalog.objects[routine.schema].name, routine.name]
    calls = [node for node in walk(tree) if isinstance(node, ast.FunctionCall) and node.names == name]
    if not calls or len(catalog.members(Routine, routine.schema, routine.name)) == 1:
        return calls
    binding = _new_binding(environment, STORED_PATH, holder if isinstance(holder, Routine) else None)
    holder = catalog.table(holder.table) if isinstance(holder, Index) else holder
    columns = holder.columns if isinstance(holder, Table) else ()
    columns = (Column(number=1, name="value", type=holder.type),) if isinstance(holder, Domain) else columns
    with suppress(SqlError):
        if isinstance(tree, ast.Expression):
            query, ids = Query(binding), {column.number: binding.new_id() for column in columns}
            query.namespace.append(row_namespace(query, holder.name, columns, ids))
            bind(query, tree)
        elif isinstance(tree, ast.Statement):
            binder.bind_statement(binding, tree)
    resolved = binding.spelling.routines if binding.spelling else {}
    return [call for call in calls if resolved.get(call.position, (routine.oid,))[0] == routine.oid]


def routine_moved(environment: DdlEnvironment, routine: Routine, new: list[str]) -> None:
    """Replace a routine's name with [schema, name] in all stored text. Call this before it is renamed."""
    word = f".{quote_identifier(routine.name)}("

    def edited(item: CatalogObject) -> CatalogObject:
        def change(tree: ast.Node) -> bool:
            calls = calls_of(environment, routine, item, tree)
            for call in calls:
                call.names = list(new)
            return bool(calls)

        def expression(text: str) -> str:
            return deparse_expression(tree) if word in text and change(tree := parse_expression(text)) else text

        def query(text: str) -> str:
            return deparse_query(tree) if word in text and change(tree := parse_view(text)) else text

        return with_texts(item, expression, query, change)

    draft = environment.draft
    draft.apply({item.oid: edited(item) for item in draft.catalog.objects.values()})


def with_qualified_body(environment: DdlEnvironment, routine: Routine) -> Routine:
    """Return a routine whose SQL-standard body is independent of the search path, with the objects that it uses."""
    catalog, path = environment.draft.catalog, environment.context.search_path
    statements, used, columns = parse_standard_body(routine.body), set[int](), set[tuple[int, int]]()
    for statement in statements:
        if not isinstance(statement, ast.Select | ast.Insert | ast.Update | ast.Delete):
            name = "MERGE" if isinstance(statement, ast.Merge) else "a utility statement"
            raise unsupported(f"{name} in an unquoted SQL function body")
        binding = _new_binding(environment, path, routine)
        binder.bind_statement(binding, statement)
        assert binding.spelling is not None
        relations = set(qualify_expression(statement, environment, binding.spelling))
        for node in walk(statement):
            if isinstance(node, ast.Insert):
                relations |= set(
                    qualify_expression(ast.TableItem(relation=node.relation), environment, binding.spelling)
                )
        normalize_literals(statement, binding.spelling.literals, catalog, path)
        qualify_functions(statement, binding.spelling.functions)
        used |= relations | set(filter(is_routine, binding.functions)) - {routine.oid}
        used |= {
            oid for kind, oid in binding.spelling.literals.values() if kind == oids.REGCLASS and oid in catalog.objects
        }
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
    return replace(routine, body=body, depends_on=tuple(sorted(used)), column_uses=tuple(sorted(columns)))


def refuse_if_used(environment: DdlEnvironment, what: str, is_used: Callable[[Routine], bool]) -> None:
    """Raise 0A000 if a change, described by `what`, affects an object that an SQL-standard body uses."""
    for routine in filter(is_used, environment.draft.catalog.all_members(Routine)):
        hint = f"Drop {routine.kind_name} {routine.name} first, and create it again afterward."
        raise unsupported(f"{what} that an SQL-standard function body uses", hint=hint)
