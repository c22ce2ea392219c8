"""Binding of the arguments of CALL, which is planned as a query for them (`ast.ProcedureArguments`)."""

from __future__ import annotations

from collections.abc import Sequence

from frontend.builtin.lookup import function_by_oid, proc_of
from frontend.errors import SqlError
from frontend.evaluation.context import plain_context
from frontend.sql.binder.calls import bind_arguments, convert_arguments, output_columns
from frontend.sql.binder.expressions import binds
from frontend.sql.binder.resolution import call_signature, find_function, visible_functions
from frontend.sql.binder.statement import Query, StatementBinding
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.virtual_relations import NoSystemRelations
from frontend.sql.plan.walk import SUBQUERIES, walk
from frontend.types import oids
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Routine


@binds(ast.ProcedureArguments)
def bind_procedure_arguments(query: Query, node: ast.ProcedureArguments) -> logical.Expression:
    """Resolve a procedure, and return a row of its OID and the values of its input parameters."""
    binding, call = query.binding, node.call
    catalog, position = binding.catalog, call.position
    with query.clause("CALL"):
        arguments, names = bind_arguments(query, call.arguments)
    for item in walk(tuple(arguments)):
        if isinstance(item, SUBQUERIES):
            raise SqlError("0A000", "cannot use subquery in CALL argument", position=item.position)
    procs = [
        proc_of(catalog, routine, with_outputs=True)
        if isinstance(routine := catalog.objects.get(proc.oid), Routine) and routine.kind == "p"
        else proc
        for proc in visible_functions(binding, call.names, call.position)
    ]
    given = [item.type for item in arguments]
    candidate = find_function(binding, call.names, given, names, call.variadic, call.position, procs)
    shown = call_signature(binding, call.names, given, names)
    if candidate is None:
        hint = "No procedure matches the given name and argument types. You might need to add explicit type casts."
        raise SqlError("42883", f"procedure {shown} does not exist", hint=hint, position=position)
    routine = catalog.objects.get(candidate.proc.oid)
    if not isinstance(routine, Routine) or routine.kind != "p":
        raise SqlError(
            "42809", f"{shown} is not a procedure", hint="To call a function, use SELECT.", position=position
        )
    if call.star:
        name = ".".join(call.names)
        raise SqlError("42809", f"{name}(*) specified, but {name} is not an aggregate function", position=position)
    binding.functions.add(routine.oid)
    converted, _ = convert_arguments(binding, candidate, arguments, call.variadic)
    inputs = [value for value, parameter in zip(converted, routine.parameters, strict=True) if parameter.mode != "o"]
    fields = (logical.Constant(type=oids.OID, value=routine.oid), *inputs)
    return logical.RowConstructor(type=oids.RECORD, fields=fields, names=("",) * len(fields))


def procedure_columns(catalog: Catalog, bound: logical.BoundStatement) -> Sequence[logical.Column]:
    """Return the result columns of a CALL, given the bound query for its arguments."""
    procedure, *arguments = next(item for item in walk(bound.plan) if isinstance(item, logical.RowConstructor)).fields
    assert isinstance(procedure, logical.Constant)
    proc, types = function_by_oid(catalog, procedure.value), tuple([each.type for each in arguments])
    return output_columns(StatementBinding(catalog, (), NoSystemRelations(), plain_context(catalog)), proc, types)
