"""Syntax tree nodes for the DDL of functions, procedures and aggregates."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser.ast.base import Expression, FunctionSignature, Node, Option, RoleName, Statement, TypeName
from frontend.sql.parser.ast.expressions import FunctionCall
from frontend.sql.parser.ast.queries import Select, Target
from frontend.sql.parser.ast.session import Call, Reset, Set


class RoutineParameter(Node):
    """A parameter of a routine. `mode` is as in pg_proc.proargmodes, and `name` is "" if there is none."""

    name: str
    type: TypeName
    mode: Literal["i", "o", "b", "v", "t"] = "i"
    default: Expression | None = None


class SetFromCurrent(Node):
    """A routine's clause `SET name FROM CURRENT`."""

    name: str


class RoutineOptions(Node):
    """The clauses that CREATE and ALTER of a routine share.

    Attributes:
        options: Named "as", "language", "volatility", "strict", "security", "leakproof", "parallel", "cost", "rows",
            "support", "transform" or "window". The value of "strict", "security" and "leakproof" is "true" or "false".
    """

    options: list[Option] = []
    settings: list[Set | Reset | SetFromCurrent] = []


class CreateRoutine(Statement):
    """CREATE FUNCTION or CREATE PROCEDURE.

    Attributes:
        parameters: Includes the columns of RETURNS TABLE.
        returns: None without RETURNS, and for RETURNS TABLE.
        standard_body: The text of RETURN … or BEGIN ATOMIC … END.
        body_position: Where the body's text begins in the statement, or 0 if it is written with escapes.
    """

    kind: Literal["function", "procedure"]
    names: list[str]
    replace: bool
    parameters: list[RoutineParameter]
    returns: TypeName | None
    clauses: RoutineOptions
    standard_body: str | None = None
    body_position: int = 0


class AggregateOption(Node):
    """An option of CREATE AGGREGATE. The name of a function is parsed like that of a type."""

    name: str
    value: TypeName | str | None


class CreateAggregate(Statement):
    """CREATE AGGREGATE. `parameters` is None in the old syntax, which has the option BASETYPE."""

    names: list[str]
    replace: bool
    parameters: list[RoutineParameter] | None
    options: list[AggregateOption]


class AlterRoutine(Statement):
    """ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE. Exactly one of the optional fields is set."""

    kind: str
    signature: FunctionSignature
    clauses: RoutineOptions | None = None
    new_name: str | None = None
    schema: str | None = None
    owner: RoleName | None = None


class ProcedureArguments(Expression):
    """The arguments of CALL, as an expression that the grammar does not have.

    Its value is a row of the procedure's OID and the values of all its parameters, with NULL for the OUT ones.
    """

    call: FunctionCall


def is_job_wait(node: Call) -> bool:
    """Check whether a CALL names sys.wait_for_job, which is a procedure in Aurora DSQL and a function here."""
    return node.call.names == ["sys", "wait_for_job"]


def query_of_call(node: Call) -> Select:
    """Return the query that a CALL runs. For a user-defined procedure, it computes the arguments."""
    return Select(targets=[Target(expression=node.call if is_job_wait(node) else ProcedureArguments(node.call))])
