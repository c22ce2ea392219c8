"""Parser for prepared statements, cursors, notifications, EXPLAIN, DISCARD, CALL and DO."""

from __future__ import annotations

from frontend.errors import unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import CreateTable, Option, Select, Statement
from frontend.sql.parser.commands.clauses import parse_function_name, parse_utility_options
from frontend.sql.parser.commands.settings import parse_word_or_string
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES


def as_create_table(statement: Statement) -> Statement:
    """Convert SELECT ... INTO to CREATE TABLE AS. In a set operation, the first query has the INTO."""
    first = statement
    while isinstance(first, Select) and first.left is not None:
        first = first.left
    if not isinstance(first, Select) or first.into is None:
        return statement
    into, first.into = first.into, None
    return CreateTable(into.relation, query=statement, persistence=into.persistence, position=statement.position)


@production("prepare")
def parse_prepare(parser: Parser) -> ast.Statement:
    """Parse PREPARE."""
    position = parser.begin("prepare")
    name = parser.name()
    types = parser.enclosed_list(parser.type_name) if parser.type == "(" else []
    parser.expect("as")
    statement = as_create_table(parser.reading_statement())
    if isinstance(statement, CreateTable):
        raise unsupported("PREPARE of SELECT INTO")
    return ast.Prepare(name, types, statement, position=position)


@production("execute")
def parse_execute(parser: Parser) -> ast.Execute:
    """Parse EXECUTE."""
    position = parser.begin("execute")
    result = ast.Execute(parser.name(), position=position)
    if parser.accept("("):
        result.arguments = parser.expressions()
        parser.expect(")")
    return result


@production("deallocate")
def parse_deallocate(parser: Parser) -> ast.Deallocate:
    """Parse DEALLOCATE."""
    position = parser.begin("deallocate")
    if parser.type == "prepare" and (parser.ahead() in COLUMN_NAMES or parser.ahead() == "all"):
        parser.advance()
    if parser.accept("all"):
        return ast.Deallocate(None, position=position)
    return ast.Deallocate(parser.name(), position=position)


@production("declare")
def parse_declare(parser: Parser) -> ast.DeclareCursor:
    """Parse DECLARE."""
    position = parser.begin("declare")
    result = ast.DeclareCursor(parser.name(), ast.Select(), position=position)
    while True:
        if parser.accept("binary"):
            result.binary = True
        elif parser.accept("scroll"):
            result.scroll = True
        elif parser.accept_phrase("no", "scroll"):
            result.scroll = False
        elif parser.accept("insensitive"):
            result.insensitive = True
        elif parser.accept("asensitive"):
            result.insensitive = False
        else:
            break
    parser.expect("cursor")
    result.hold = parser.phrase(("with hold", "without hold")) == "with hold"
    parser.expect("for")
    start = parser.index
    result.query = parser.whole_query(parser.query(), start)
    result.source = parser.text[parser.starts[start] : parser.ends[parser.index - 1]]
    return result


@production("fetch, move")
def parse_fetch(parser: Parser) -> ast.Fetch:
    """Parse FETCH or MOVE."""
    position = parser.position
    move = parser.one_of("fetch", "move") == "move"
    result = ast.Fetch("", "forward", move=move, position=position)
    word = parser.type
    if word in ("INTEGER", "+", "-"):
        result.count = parser.signed_integer()
    elif word == "all":
        parser.advance()
        result.count = None
    elif word in COLUMN_NAMES and parser.ahead() in (";", "EOF"):
        result.cursor = parser.name()  # the cursor's name may also be a direction keyword
        return result
    elif word in ("next", "prior", "first", "last"):
        parser.advance()
        if word == "prior":
            result.direction = "backward"
        elif word != "next":
            result.direction, result.count = "absolute", 1 if word == "first" else -1
    elif word in ("absolute", "relative"):
        result.direction = parser.one_of("absolute", "relative")
        result.count = parser.signed_integer()
    elif word in ("forward", "backward"):
        result.direction = parser.one_of("forward", "backward")
        if parser.accept("all"):
            result.count = None
        elif parser.type in ("INTEGER", "+", "-"):
            result.count = parser.signed_integer()
    parser.accept_any("from", "in")
    result.cursor = parser.name()
    return result


@production("close")
def parse_close(parser: Parser) -> ast.CloseCursor:
    """Parse CLOSE."""
    position = parser.begin("close")
    if parser.accept("all"):
        return ast.CloseCursor(None, position=position)
    return ast.CloseCursor(parser.name(), position=position)


@production("explain")
def parse_explain(parser: Parser) -> ast.Explain:
    """Parse EXPLAIN."""
    position = parser.begin("explain")
    options = []
    if parser.type == "(" and _is_option_list(parser):
        options = parse_utility_options(parser)
    else:
        for word in ("analyze", "verbose"):
            start = parser.position
            if parser.type == word or (word == "analyze" and parser.type == "analyse"):
                parser.advance()
                options.append(Option(word, position=start))
    return ast.Explain(_parse_explainable(parser), options, position=position)


def _is_option_list(parser: Parser) -> bool:
    """Check whether the parenthesis after EXPLAIN begins an option list, not a query."""
    return parser.ahead() not in ("select", "values", "with", "table", "(")


def _parse_explainable(parser: Parser) -> ast.Statement:
    """Parse a statement that can follow EXPLAIN."""
    kind = parser.type
    if kind == "create":
        if parser.ahead() not in ("table", "temp", "temporary", "local", "global", "unlogged", "materialized"):
            raise parser.error(parser.index + 1)
        created = parser.statement()
        if isinstance(created, ast.CreateTable) and created.query is None:
            raise parser.error()
        return created
    if kind in ("declare", "refresh", "execute"):
        return parser.statement()
    return as_create_table(parser.reading_statement())


@production("discard")
def parse_discard(parser: Parser) -> ast.Discard:
    """Parse DISCARD."""
    position = parser.begin("discard")
    if parser.accept("temp"):
        return ast.Discard("temporary", position=position)
    return ast.Discard(parser.one_of("all", "temporary", "plans", "sequences"), position=position)


@production("listen, notify, unlisten")
def parse_listen(parser: Parser) -> ast.Statement:
    """Parse LISTEN, UNLISTEN or NOTIFY."""
    position = parser.position
    word = parser.one_of("listen", "notify", "unlisten")
    if word == "unlisten" and parser.type == "*":
        parser.advance()
        return ast.Unlisten(None, position=position)
    channel = parser.name()
    if word == "listen":
        return ast.Listen(channel, position=position)
    if word == "unlisten":
        return ast.Unlisten(channel, position=position)
    payload = parser.string() if parser.accept(",") else None
    return ast.Notify(channel, payload, position=position)


@production("call")
def parse_call(parser: Parser) -> ast.Call:
    """Parse CALL."""
    position = parser.begin("call")
    start = parser.position
    call = ast.FunctionCall(parse_function_name(parser), position=start)
    parser.expect("(")
    if parser.accept("*"):
        call.star = True
    elif parser.type != ")":
        parser.call_arguments(call)
    parser.expect(")")
    return ast.Call(call, position=position)


@production("do")
def parse_do(parser: Parser) -> ast.Do:
    """Parse DO."""
    position = parser.begin("do")
    language, body = None, None
    while parser.type in ("STRING", "language"):
        if parser.type == "STRING":
            body = parser.string()
        else:
            parser.advance()
            language = parse_word_or_string(parser).value
    if body is None and language is None:
        raise parser.error()
    return ast.Do(language, body, position=position)
