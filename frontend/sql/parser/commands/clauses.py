"""Productions that several statement families share: index keys, option lists, role names and function signatures."""

from __future__ import annotations

from typing import Literal

from frontend.builtin.keywords import KEYWORDS
from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES, LABELS, SYMBOLS, TYPE_FUNCTION_NAMES
from frontend.sql.parser.types import TYPE_KEYWORDS

NO_ARGUMENTS = (
    frozenset({word for word, category in KEYWORDS.items() if category == "C"}) - TYPE_KEYWORDS - {"none", "setof"}
)
"""Keywords that cannot be the value of an option in `WITH (...)`: the names of functions with special syntax."""


def parse_index_elements(parser: Parser) -> list[ast.IndexElement]:
    result = [parse_index_element(parser)]
    while parser.accept(","):
        result.append(parse_index_element(parser))
    return result


def parse_index_element(parser: Parser) -> ast.IndexElement:
    """Parse an index key (a column, function call or parenthesized expression) and its options."""
    position = parser.position
    if parser.type == "(":
        parser.advance()
        element = ast.IndexElement(expression=parser.expression(), position=position)
        parser.expect(")")
    elif parser.type in COLUMN_NAMES and parser.ahead() not in ("(", "."):
        element = ast.IndexElement(parser.name(), position=position)
    else:
        element = ast.IndexElement(expression=parser.function_without_window(), position=position)
    if parser.accept("collate"):
        element.collation = parser.qualified_name()
    if parser.type in COLUMN_NAMES and parser.type != "nulls":
        element.opclass = parser.qualified_name()
        if parser.type == "(":
            element.opclass_options = parse_relation_options(parser)
    elif parser.type == "nulls" and parser.ahead() not in ("first", "last"):
        element.opclass = parser.qualified_name()
    if parser.type in ("asc", "desc"):
        element.ascending, element.descending = parser.type == "asc", parser.type == "desc"
        parser.advance()
    element.nulls_first = parser.nulls_order()
    return element


def parse_relation_options(parser: Parser) -> list[ast.Option]:
    """Parse storage parameters, `([namespace.]name [= value], ...)` (`reloptions` in gram.y)."""
    parser.expect("(")
    result = [_parse_relation_option(parser)]
    while parser.accept(","):
        result.append(_parse_relation_option(parser))
    parser.expect(")")
    return result


def _parse_relation_option(parser: Parser) -> ast.Option:
    position = parser.position
    result = ast.Option(parser.label(), position=position)
    if parser.accept("."):
        result.namespace = result.name
        result.name = parser.label()
    if parser.accept("="):
        result.value = _parse_definition_argument(parser)
    return result


def parse_definition(parser: Parser) -> list[ast.Option]:
    """Parse an option list, `(label [= value], ...)`."""
    parser.expect("(")
    result = []
    while True:
        position = parser.position
        option = ast.Option(parser.label(), position=position)
        if parser.accept("="):
            option.value = _parse_definition_argument(parser)
        result.append(option)
        if not parser.accept(","):
            break
    parser.expect(")")
    return result


def _parse_definition_argument(parser: Parser) -> str:
    """Parse an option value (`def_arg` in gram.y) and return it as text.

    The value can be a type, a reserved word, an operator, a number, a string or NONE.
    """
    if parser.type in ("+", "-", "INTEGER", "DECIMAL") and (
        parser.type in ("INTEGER", "DECIMAL") or parser.ahead() in ("INTEGER", "DECIMAL")
    ):
        return parser.number_text()
    if parser.type == "STRING":
        return parser.string()
    start = parser.index
    if parser.type == "operator" and parser.ahead() == "(":
        name, schema = parser.explicit_operator()
        return f"{schema}.{name}" if schema else name
    if parser.type in SYMBOLS:
        value = parser.values[parser.index]
        parser.advance()
        return value
    if parser.type in LABELS and parser.type not in NO_ARGUMENTS:
        if parser.ahead() in (".", "[", "("):
            parser.type_name()
            return parser.text[parser.starts[start] : parser.ends[parser.index - 1]]
        return parser.label()
    raise parser.error()


def parse_utility_options(parser: Parser) -> list[Option]:
    """Parse `(name [value], ...)` (`utility_option_list` in gram.y)."""
    parser.expect("(")
    result = []
    while True:
        position = parser.position
        if parser.type in ("analyze", "analyse"):
            parser.advance()
            option = Option("analyze", position=position)
        elif parser.type == "format":
            parser.advance()
            option = Option("format", position=position)
        else:
            option = Option(parser.non_reserved_word(), position=position)
        if parser.type not in (",", ")"):
            option.value = parser.option_value()
        result.append(option)
        if not parser.accept(","):
            break
    parser.expect(")")
    return result


def parse_with_data(parser: Parser) -> bool:
    """Parse an optional `WITH [NO] DATA`. Return False only for WITH NO DATA."""
    if parser.accept("with"):
        without = parser.accept("no")
        parser.expect("data")
        return not without
    return True


def parse_role(parser: Parser) -> ast.RoleName:
    """Parse a role name, CURRENT_ROLE, CURRENT_USER, SESSION_USER or PUBLIC (`RoleSpec` in gram.y)."""
    position = parser.position
    if parser.type in ("current_role", "current_user", "session_user"):
        kind: Literal["current_role", "current_user", "session_user"] = (
            "current_role"
            if parser.type == "current_role"
            else "current_user"
            if parser.type == "current_user"
            else "session_user"
        )
        parser.advance()
        return ast.RoleName(kind, position=position)
    quoted = parser.text.startswith('"', parser.starts[parser.index])
    if parser.type not in COLUMN_NAMES and parser.type not in TYPE_FUNCTION_NAMES:
        raise parser.error()
    name = parser.values[parser.index]
    if not quoted and name == "none":
        raise SqlError("42939", 'role name "none" is reserved', position=position)
    parser.advance()
    if not quoted and name == "public":
        return ast.RoleName("public", position=position)
    return ast.RoleName("name", name, position=position)


def parse_roles(parser: Parser) -> list[ast.RoleName]:
    result = [parse_role(parser)]
    while parser.accept(","):
        result.append(parse_role(parser))
    return result


def parse_alter_named(parser: Parser, kind: str, names: list[str], position: int) -> ast.Statement:
    """Parse `RENAME TO name` or `OWNER TO role` for the object `names`."""
    if parser.accept("rename"):
        parser.expect("to")
        return ast.Rename(kind, parser.name(), names=names, position=position)
    parser.expect("owner", "to")
    return ast.SetOwner(kind, names, parse_role(parser), position=position)


def parse_function_name(parser: Parser) -> list[str]:
    """Parse the possibly qualified name of a routine (`func_name` in gram.y)."""
    named_as_function = parser.type in TYPE_FUNCTION_NAMES or parser.ahead() == "."
    names = parser.qualified_name() if parser.type in COLUMN_NAMES else [parser.type_function_name()]
    if parser.type == "(" and not named_as_function:
        raise parser.error()
    return names


def parse_function_signature(parser: Parser, *, aggregate: bool = False) -> ast.FunctionSignature:
    """Parse `name [([mode] [name] type, ...)]`. An aggregate without arguments is written `name(*)`."""
    position = parser.position
    result = ast.FunctionSignature(parse_function_name(parser), position=position)
    if not aggregate and parser.type != "(":
        return result
    parser.expect("(")
    result.arguments = []
    if aggregate and parser.type == "*":
        parser.advance()
    elif aggregate or parser.type != ")":
        while True:
            result.has_modes |= parser.type in _MODES or parser.ahead() in _MODES
            parameter = parse_parameter(parser)
            if parameter.mode != "o":
                result.arguments.append(parameter.type)
            if not parser.accept(","):
                break
    parser.expect(")")
    return result


_MODES: dict[str, Literal["i", "o", "b", "v"]] = {"in": "i", "out": "o", "inout": "b", "variadic": "v"}
_AFTER_TYPE_NAME = frozenset({",", ")", "(", ".", "[", "%", "=", "EOF", "precision", "array", "default", "order"})


def parse_parameter(parser: Parser) -> ast.RoutineParameter:
    """Parse `[mode] [name] type` or `name mode type` (`func_arg` in gram.y)."""
    position = parser.position
    mode, name = _parse_mode(parser), ""
    if parser.type in TYPE_FUNCTION_NAMES and parser.ahead() not in _AFTER_TYPE_NAME:
        name = parser.type_function_name()
        mode = mode or _parse_mode(parser)
    return ast.RoutineParameter(name, parse_function_type(parser), mode or "i", position=position)


def _parse_mode(parser: Parser) -> Literal["i", "o", "b", "v"] | None:
    if parser.accept("in", "out"):
        return "b"
    mode = _MODES.get(parser.type)
    if mode is not None:
        parser.advance()
    return mode


def parse_function_type(parser: Parser) -> ast.TypeName:
    """Parse a type name or `table.column%TYPE` (`func_type` in gram.y)."""
    name = parser.type_name()
    if parser.type == "%" and len(name.names) > 1:
        parser.expect("%", "type")
        name.percent_type = True
    return name
