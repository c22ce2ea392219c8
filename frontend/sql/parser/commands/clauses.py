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


def parse_index_element(parser: Parser) -> ast.IndexElement:
    """Parse an index key (a column, function call or parenthesized expression) and its options."""
    position = parser.position
    if parser.type == "(":
        element = ast.IndexElement(expression=parser.enclosed(parser.expression), position=position)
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
    return parser.enclosed_list(_parse_relation_option, parser, qualified=True)


def _parse_relation_option(parser: Parser, *, qualified: bool) -> ast.Option:
    position = parser.position
    result = ast.Option(parser.label(), position=position)
    if qualified and parser.accept("."):
        result.namespace = result.name
        result.name = parser.label()
    if parser.accept("="):
        result.value = _parse_definition_argument(parser)
    return result


def parse_definition(parser: Parser) -> list[ast.Option]:
    """Parse an option list, `(label [= value], ...)`."""
    return parser.enclosed_list(_parse_relation_option, parser, qualified=False)


def _parse_definition_argument(parser: Parser) -> str:
    """Parse an option value (`def_arg` in gram.y) and return it as text.

    The value can be a type, a reserved word, an operator, a number, a string or NONE.
    """
    if (parser.ahead() if parser.type in ("+", "-") else parser.type) in ("INTEGER", "DECIMAL"):
        return parser.number_text()
    if parser.type == "STRING":
        return parser.string()
    start = parser.index
    if parser.type == "operator" and parser.ahead() == "(":
        name, schema = parser.explicit_operator()
        return f"{schema}.{name}" if schema else name
    if parser.type in SYMBOLS:
        return parser.expect_value(parser.type)
    if parser.type in LABELS and parser.type not in NO_ARGUMENTS:
        if parser.ahead() in (".", "[", "("):
            parser.type_name()
            return parser.text[parser.starts[start] : parser.ends[parser.index - 1]]
        return parser.label()
    raise parser.error()


def parse_utility_options(parser: Parser) -> list[Option]:
    """Parse `(name [value], ...)` (`utility_option_list` in gram.y)."""
    return parser.enclosed_list(_parse_utility_option, parser)


def _parse_utility_option(parser: Parser) -> Option:
    position = parser.position
    name = "analyze" if parser.accept_any("analyze", "analyse") else parser.non_reserved_word()
    return Option(name, None if parser.type in (",", ")") else parser.option_value(), position=position)


def parse_with_data(parser: Parser) -> bool:
    """Parse an optional `WITH [NO] DATA`. Return False only for WITH NO DATA."""
    return parser.phrase(("with data", "with no data")) != "with no data"


def parse_role(parser: Parser) -> ast.RoleName:
    """Parse a role name, CURRENT_ROLE, CURRENT_USER, SESSION_USER or PUBLIC (`RoleSpec` in gram.y)."""
    position = parser.position
    if parser.type in ("current_role", "current_user", "session_user"):
        return ast.RoleName(parser.one_of("current_role", "current_user", "session_user"), position=position)
    quoted = parser.text.startswith('"', parser.starts[parser.index])
    name = parser.non_reserved_word()
    if not quoted and name == "none":
        raise SqlError("42939", 'role name "none" is reserved', position=position)
    if not quoted and name == "public":
        return ast.RoleName("public", position=position)
    return ast.RoleName("name", name, position=position)


def parse_roles(parser: Parser) -> list[ast.RoleName]:
    return parser.list_of(parse_role, parser)


def parse_alter_named(parser: Parser, kind: str, names: list[str], position: int) -> ast.Statement:
    """Parse `RENAME TO name` or `OWNER TO role` for the object `names`."""
    if parser.accept_phrase("rename", "to"):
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


def parse_statistics_target(parser: Parser) -> int:
    """Parse the value of SET STATISTICS. DEFAULT is the same as -1."""
    return -1 if parser.accept("default") else parser.signed_integer()
