"""The syntax tree of a PL/pgSQL body. Variables and labels are already resolved, but types and SQL names are not."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from frontend.sql.parser import ast


@dataclass(eq=False, slots=True)
class Variable:
    """A variable, numbered within its body.

    Attributes:
        type: The declared type. None for a variable that the language declares, whose type the compiler knows.
        is_row_type: `type` is the name before %ROWTYPE.
        type_of: The variable that the name before %TYPE begins with, and the field that follows it, if any.
        cursor: The query and the parameters of a bound cursor.
        is_assigned: Some statement assigns to the variable.
        is_scalar: Some statement assigns to the whole variable where a row is not allowed.
    """

    number: int
    name: str
    line: int = 0
    type: ast.TypeName | None = None
    is_row_type: bool = False
    type_of: tuple[Variable, Sequence[str]] | None = None
    collation: list[str] | None = None
    is_constant: bool = False
    not_null: bool = False
    default: Sql | None = None
    cursor: Cursor | None = None
    is_assigned: bool = False
    is_scalar: bool = False


CASE_OPERAND = "case operand"
"""The name of the record variable whose only field is the operand of a CASE statement."""


class Namespace(NamedTuple):
    """The names in scope, as a list from the innermost outward. An entry without a variable begins a block or loop."""

    outer: Namespace | None
    name: str
    variable: Variable | None = None

    def find(self, names: Sequence[str]) -> tuple[Variable, Sequence[str]] | None:
        """Return the variable that a dotted name begins with and the rest of the name, or None."""
        entry: Namespace | None = self
        unqualified = labeled = None
        while entry is not None:
            if entry.variable is None:
                if labeled is not None and entry.name == names[0]:
                    return labeled, names[2:]
                labeled = None
            else:
                unqualified = unqualified or (entry.variable if entry.name == names[0] else None)
                labeled = labeled or (entry.variable if [entry.name] == list(names[1:2]) else None)
            entry = entry.outer
        return None if unqualified is None else (unqualified, names[1:])


@dataclass(eq=False, frozen=True, slots=True)
class Sql:
    """An SQL statement or expression in a body. An expression is parsed as a query without the word SELECT.

    Attributes:
        offset: The number of characters that were put before `text` to parse it.
    """

    statement: ast.Statement
    text: str
    namespace: Namespace
    offset: int = 0


class Cursor(NamedTuple):
    query: Sql
    parameters: list[Variable]
    scroll: bool | None


class Dynamic(NamedTuple):
    """`EXECUTE text USING arguments`."""

    text: Sql
    arguments: list[Sql]


class Target(NamedTuple):
    """A variable, or a part of one, that is assigned to. Each step is a field name or a run of subscripts."""

    variable: Variable
    steps: tuple[str | list[ast.Index], ...] = ()


class Into(NamedTuple):
    targets: list[Target]
    strict: bool = False


@dataclass(eq=False, slots=True)
class Statement:
    """Base class of statements. `line` is the line in the body, and `kind` is what CONTEXT calls the statement."""

    line: int = field(default=0, kw_only=True)
    kind: str = field(default="", kw_only=True)


@dataclass(eq=False, slots=True)
class Labeled(Statement):
    """A block or loop, which EXIT can leave. `is_left` tells whether any EXIT does."""

    label: str = field(default="", kw_only=True)
    body: list[Statement] = field(default_factory=list, kw_only=True)
    is_left: bool = field(default=False, kw_only=True)


class Handler(NamedTuple):
    """A WHEN clause of an EXCEPTION section. `conditions` holds SQLSTATEs, and "others"."""

    conditions: frozenset[str]
    body: list[Statement]


@dataclass(eq=False, slots=True)
class Block(Labeled):
    """BEGIN … END. A block with handlers is a subtransaction, and `error_variables` are its SQLSTATE and SQLERRM."""

    variables: list[Variable] = field(default_factory=list)
    handlers: list[Handler] = field(default_factory=list)
    error_variables: tuple[Variable, ...] = ()


@dataclass(eq=False, slots=True)
class While(Labeled):
    """WHILE, or LOOP if there is no condition."""

    condition: Sql | None


@dataclass(eq=False, slots=True)
class ForRange(Labeled):
    variable: Variable
    first: Sql
    last: Sql
    step: Sql | None
    reverse: bool


@dataclass(eq=False, slots=True)
class ForRows(Labeled):
    targets: list[Target]
    source: Sql | Dynamic | Open


@dataclass(eq=False, slots=True)
class Foreach(Labeled):
    targets: list[Target]
    slice: int
    array: Sql


@dataclass(eq=False, slots=True)
class Jump(Statement):
    """EXIT or CONTINUE."""

    target: Labeled
    condition: Sql | None


@dataclass(eq=False, slots=True)
class Assign(Statement):
    target: Target
    value: Sql


@dataclass(eq=False, slots=True)
class Choice(Statement):
    """IF or CASE. The conditions of a CASE with an operand refer to it as the only field of `operand[0]`."""

    branches: list[tuple[Sql, list[Statement]]]
    otherwise: list[Statement] | None
    operand: tuple[Variable, Sql] | None = None


@dataclass(eq=False, slots=True)
class Return(Statement):
    """RETURN, RETURN NEXT or RETURN QUERY."""

    value: Sql | Dynamic | None


@dataclass(eq=False, slots=True)
class Raise(Statement):
    """RAISE. `format` contains one % for each argument, and %% for a percent sign.

    Attributes:
        condition: The condition as written, and its SQLSTATE.
    """

    severity: str
    condition: tuple[str, str] | None = None
    format: str | None = None
    arguments: list[Sql] = field(default_factory=list)
    options: list[tuple[str, Sql]] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class Assert(Statement):
    condition: Sql
    message: Sql | None


@dataclass(eq=False, slots=True)
class Run(Statement):
    """An SQL statement, PERFORM, EXECUTE, CALL or DO."""

    source: Sql | Dynamic
    into: Into | None = None


@dataclass(eq=False, slots=True)
class GetDiagnostics(Statement):
    items: list[tuple[Target, str]]


@dataclass(eq=False, slots=True)
class Open(Statement):
    """OPEN. `arguments` are the values of a bound cursor's parameters."""

    variable: Variable
    source: Sql | Dynamic
    scroll: bool | None
    arguments: list[tuple[Variable, Sql]] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class Fetch(Statement):
    """FETCH, or MOVE if there are no targets. `count` is None for ALL."""

    variable: Variable
    direction: Literal["forward", "backward", "absolute", "relative"]
    count: Sql | int | None
    targets: list[Target]


@dataclass(eq=False, slots=True)
class Close(Statement):
    variable: Variable


@dataclass(eq=False, slots=True)
class EndTransaction(Statement):
    """COMMIT or ROLLBACK, with AND CHAIN if `chains` is set."""

    chains: bool


class Signature(NamedTuple):
    """What the parser must know about the routine whose body it reads.

    Attributes:
        parameters: The names of all parameters; "" if one has none.
        special: The other variables that the language declares, besides FOUND.
        result: What RETURN takes: a value, or nothing because of OUT parameters, a void result or a procedure.
    """

    name: str
    parameters: tuple[str, ...] = ()
    special: tuple[str, ...] = ()
    result: Literal["value", "outputs", "void", "procedure"] = "void"
    returns_set: bool = False


class Body(NamedTuple):
    """A parsed body.

    Attributes:
        variables: By number: the parameters, then the special variables, FOUND, and all others.
        conflict: The option #variable_conflict, or "" if there is none.
        prints_parameters: The option #print_strict_params, or None if there is none.
    """

    block: Block
    variables: list[Variable]
    conflict: str
    prints_parameters: bool | None
