"""The stored form of SQL-standard function bodies (RETURN and BEGIN ATOMIC)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from frontend.builtin.lookup import is_routine
from frontend.errors import unsupported
from frontend.sql import binder
from frontend.sql.binder.references import parameters_of
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding
from frontend.sql.ddl.stored.canonical import spell_out
from frontend.sql.ddl.stored.expressions import named_columns
from frontend.sql.ddl.stored.view_text import name_subqueries, qualify_expression
from frontend.sql.deparse.stored_text import body_text
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_standard_body
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import Routine
from storage.catalog.references import USES_CASTS

if TYPE_CHECKING:
    from frontend.sql.ddl.environment import DdlEnvironment


def with_qualified_body(environment: DdlEnvironment, routine: Routine) -> Routine:
    """Return a routine whose SQL-standard body is independent of the search path, with the objects that it uses."""
    catalog, path = environment.draft.catalog, environment.context.search_path
    statements, used, columns = parse_standard_body(routine.body), set[int](), set[tuple[int, int]]()
    constraints: set[int] = set()
    uses_casts = False
    for statement in statements:
        if not isinstance(statement, ast.Select | ast.Insert | ast.Update | ast.Delete):
            name = "MERGE" if isinstance(statement, ast.Merge) else "a utility statement"
            raise unsupported(f"{name} in an unquoted SQL function body")
        if any(isinstance(node, ast.Merge) for node in ast.nodes(statement.with_)):
            raise unsupported("MERGE in an unquoted SQL function body")
        name_subqueries(statement)
        variables = parameters_of(routine, statement)._replace(stored="")
        binding = StatementBinding(catalog, path, registry, environment.context, variables=variables)
        binding.row_security, binding.spelling = False, ResolvedShorthand()
        binding.warns_of_path = True
        binder.bind_statement(binding, statement)
        binding.check_literals()
        spell_out(statement, binding)
        for node, names in binding.spelling.parameters:  # A column that is added later must not capture the name.
            node.names = [routine.name, *names]
        for insert, names in binding.spelling.inserts:
            insert.columns = insert.columns or [ast.InsertColumn(name) for name in names]
        relations = set(qualify_expression(statement, environment))
        for each in binding.required_privileges():
            if each.relation.oid in relations:
                columns |= {(each.relation.oid, number) for number in (*each.inserted, *each.updated)}
        used |= relations | set(filter(is_routine, binding.functions)) - {routine.oid}
        used |= {
            oid for kind, oid in binding.spelling.literals.values() if kind == oids.REGCLASS and oid in catalog.objects
        }
        uses_casts |= bool(binding.spelling.casts)
        constraints |= binding.constraints
        columns |= named_columns(binding, relations)
    environment.draft.rely_on(*used)
    body = body_text(statements, is_return=routine.body[:6].lower() == "return")
    return replace(
        routine,
        body=body + USES_CASTS * uses_casts,
        depends_on=tuple(sorted(used)),
        column_uses=tuple(sorted(columns)),
        constraint_uses=tuple(sorted(constraints)),
    )
