"""Parser for CREATE CAST."""

from __future__ import annotations

from typing import Literal

from frontend.sql.parser import ast
from frontend.sql.parser.commands.clauses import parse_function_signature
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


class CreateCast(ast.Statement):
    """CREATE CAST. `types` is from `parse_cast_types`, and `method` and `context` are as in pg_cast."""

    types: ast.FunctionSignature
    method: Literal["f", "i", "b"] = "b"
    function: ast.FunctionSignature | None = None
    context: Literal["e", "a", "i"] = "e"


def parse_cast_types(parser: Parser) -> ast.FunctionSignature:
    """Parse `(source AS target)` into a signature without a name."""
    parser.expect("(")
    source = parser.type_name()
    parser.expect("as")
    target = parser.type_name()
    parser.expect(")")
    return ast.FunctionSignature([], [source, target])


@production("create cast")
def parse_create_cast(parser: Parser) -> CreateCast:
    """Parse CREATE CAST."""
    position = parser.begin("create", "cast")
    result = CreateCast(parse_cast_types(parser), position=position)
    if parser.accept_phrase("without", "function"):
        result.method = "b"
    else:
        parser.expect("with")
        if parser.accept("inout"):
            result.method = "i"
        else:
            parser.expect("function")
            result.method, result.function = "f", parse_function_signature(parser)
    if parser.accept("as"):
        result.context = "i" if parser.type == "implicit" else "a"
        parser.expect("implicit" if result.context == "i" else "assignment")
    return result
