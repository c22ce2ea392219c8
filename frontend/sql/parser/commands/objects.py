"""Parser for schemas, DROP, COMMENT, and the forms of CREATE and ALTER that their first keywords do not identify.

Statements that Boreal recognizes but does not support, such as CREATE RULE and ALTER OPERATOR, become an
`UnsupportedStatement`. Their text is skipped up to the semicolon, so syntax errors inside them are not reported.
"""

from __future__ import annotations

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.commands.casts import parse_cast_types
from frontend.sql.parser.commands.clauses import parse_alter_named, parse_function_signature, parse_role
from frontend.sql.parser.commands.routines import parse_create_routine
from frontend.sql.parser.commands.tables import parse_create_sequence, parse_create_table
from frontend.sql.parser.commands.triggers import parse_create_trigger
from frontend.sql.parser.commands.views import parse_create_view
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES

# The keywords after CREATE, ALTER or DROP that identify an unsupported statement.
UNSUPPORTED_KINDS = (
    ("access", "method"),
    ("conversion",),
    ("default", "conversion"),
    ("foreign", "data", "wrapper"),
    ("foreign", "table"),
    ("language",),
    ("trusted", "procedural", "language"),
    ("trusted", "language"),
    ("procedural", "language"),
    ("operator", "class"),
    ("operator", "family"),
    ("operator",),
    ("rule",),
    ("server",),
    ("subscription",),
    ("system",),
    ("tablespace",),
    ("text", "search", "parser"),
    ("text", "search", "template"),
    ("transform",),
    ("user", "mapping"),
)
REPLACEABLE = frozenset(("language", "trusted", "procedural", "rule", "transform"))

# Keywords → object kind for DROP and COMMENT, in separate tables for simple and schema-qualified names.
SIMPLE_DROPS = {
    ("schema",): "schema",
    ("extension",): "extension",
    ("language",): "language",
    ("procedural", "language"): "language",
    ("publication",): "publication",
    ("event", "trigger"): "event trigger",
    ("access", "method"): "access method",
    ("foreign", "data", "wrapper"): "foreign data wrapper",
    ("server",): "server",
}
QUALIFIED_DROPS = {
    ("table",): "table",
    ("sequence",): "sequence",
    ("view",): "view",
    ("materialized", "view"): "materialized view",
    ("index",): "index",
    ("foreign", "table"): "foreign table",
    ("collation",): "collation",
    ("conversion",): "conversion",
    ("statistics",): "statistics",
    ("text", "search", "parser"): "text search parser",
    ("text", "search", "dictionary"): "text search dictionary",
    ("text", "search", "template"): "text search template",
    ("text", "search", "configuration"): "text search configuration",
}
ON_RELATION = ("trigger", "rule", "policy")
FUNCTION_KINDS = ("function", "procedure", "routine", "aggregate")
SCHEMA_ELEMENTS = ("table", "index", "unique", "sequence", "view", "temp", "temporary", "or", "trigger", "constraint")
"""The keywords that can follow CREATE inside CREATE SCHEMA."""


@production("create, create user mapping")
def parse_create(parser: Parser) -> ast.Statement:
    """Parse CREATE TABLE, VIEW or SEQUENCE with their modifiers, or skip an unsupported kind of CREATE."""
    position = parser.begin("create")
    replace = parser.accept_phrase("or", "replace")
    kind = parser.type
    if kind in ("trigger", "constraint"):
        return parse_create_trigger(parser, position, replace)
    if kind in ("function", "procedure", "aggregate"):
        return parse_create_routine(parser, position, replace)
    persistence, written = parser.persistence()
    if parser.type in ("view", "recursive"):
        return parse_create_view(parser, position, replace, persistence)
    if not replace and parser.type == "table":
        return parse_create_table(parser, position, persistence)
    if not replace and parser.type == "sequence":
        return parse_create_sequence(parser, position, persistence)
    if written or (replace and kind not in REPLACEABLE):
        raise parser.error()
    refused = _parse_unsupported_statement(parser, "CREATE", position)
    if refused is None:
        raise parser.error()
    return refused


def _parse_unsupported_statement(parser: Parser, verb: str, position: int) -> ast.UnsupportedStatement | None:
    """Skip the statement and return an `UnsupportedStatement` if it is one of `UNSUPPORTED_KINDS`.

    Return None if the current token starts none of them. Raise a syntax error if only the first keywords of one
    match.
    """
    kind = parser.words(
        {words: " ".join(words) for words in UNSUPPORTED_KINDS if verb == "CREATE" or words[0] != "default"}
    )
    if kind is None:
        return None
    parser.skip_statement()
    return ast.UnsupportedStatement(f"{verb} {kind.upper()}", position=position)


@production("create schema")
def parse_create_schema(parser: Parser) -> ast.CreateSchema:
    """Parse CREATE SCHEMA."""
    position = parser.begin("create", "schema")
    if_not_exists = parser.if_not_exists()
    result = ast.CreateSchema(None, if_not_exists=if_not_exists, position=position)
    if parser.type != "authorization":
        result.name = parser.name()
    if parser.accept("authorization"):
        result.authorization = parse_role(parser)
    while parser.type in ("create", "grant"):
        start = parser.position
        if if_not_exists:
            raise SqlError("0A000", "CREATE SCHEMA IF NOT EXISTS cannot include schema elements", position=start)
        if parser.type == "create" and parser.ahead() not in SCHEMA_ELEMENTS:
            raise parser.error(parser.index + 1)
        result.elements.append(element := parser.statement())
        if isinstance(element, ast.CreateTable) and element.query is not None:
            raise SqlError("42601", 'syntax error at or near "AS"', position=start)
    return result


@production("alter, alter user mapping")
def parse_unsupported_alter(parser: Parser) -> ast.Statement:
    """Skip an unsupported kind of ALTER, or raise a syntax error."""
    position = parser.begin("alter")
    refused = _parse_unsupported_statement(parser, "ALTER", position)
    if refused is None:
        raise parser.error()
    return refused


def _operator_signature(parser: Parser) -> ast.FunctionSignature:
    """Parse `name (left, right)`. A prefix operator, whose left type is NONE, has one argument."""
    name = parser.operator_name()
    parser.expect("(")
    left = [] if parser.accept("none") else [parser.type_name()]
    parser.expect(",")
    right = parser.type_name()
    parser.expect(")")
    return ast.FunctionSignature([name.schema, name.name] if name.schema else [name.name], [*left, right])


@production("drop, drop user mapping")
def parse_drop(parser: Parser) -> ast.Statement:
    """Parse DROP of any object except a database or role."""
    position = parser.begin("drop")

    # Find the kind of object. OPERATOR CLASS and OPERATOR FAMILY are not operators.
    named = SIMPLE_DROPS | QUALIFIED_DROPS
    kind = parser.accept_any(*FUNCTION_KINDS, *ON_RELATION, "cast", "type", "domain") or parser.words(
        named, strict=False
    )
    if kind is None and parser.ahead() not in ("class", "family"):
        kind = parser.accept_any("operator")
    if kind is None:
        refused = _parse_unsupported_statement(parser, "DROP", position)
        if refused is None:
            parser.words(named)  # Moves the syntax error to the first word that fits no kind.
            raise parser.error()
        return refused

    result = ast.Drop(kind, position=position)
    result.concurrently = kind == "index" and parser.accept("concurrently")
    result.if_exists = parser.if_exists()

    # The kind decides how objects are named: by signature, as a type, by `name ON table`, or with or without a schema.
    if kind in FUNCTION_KINDS:
        result.functions = parser.list_of(parse_function_signature, parser, aggregate=kind == "aggregate")
    elif kind == "cast":
        result.functions = [parse_cast_types(parser)]
    elif kind == "operator":
        result.functions = parser.list_of(_operator_signature, parser)
    elif kind in ("type", "domain"):
        result.objects = [name.names for name in parser.list_of(parser.type_name)]
    elif kind in ON_RELATION:
        name = parser.name()
        parser.expect("on")
        result.objects = [[*parser.qualified_name(), name]]
    elif kind in SIMPLE_DROPS.values():
        result.objects = [[name] for name in parser.names()]
    else:
        result.objects = parser.qualified_names()
    result.cascade = parser.cascade()
    return result


@production("comment")
def parse_comment(parser: Parser) -> ast.Comment:
    """Parse COMMENT ON."""
    result = parse_object(parser, parser.begin("comment", "on"))
    parser.expect("is")
    result.text = None if parser.accept("null") else parser.string()
    return result


def parse_object(parser: Parser, position: int) -> ast.Comment:
    """Parse the kind and name of an object, as they follow COMMENT ON or ALTER EXTENSION … ADD."""
    kind = parser.type
    result = ast.Comment(kind, [], None, position=position)

    # Each kind has its own form of name. For a kind of one word, `kind` is already right.
    if parser.accept_any(*FUNCTION_KINDS):
        result.function = parse_function_signature(parser, aggregate=kind == "aggregate")
        result.names = result.function.names
    elif parser.accept_any("type", "domain"):
        result.type = parser.type_name()
        result.names = result.type.names
    elif parser.accept("large"):
        parser.expect("object")
        result.kind, result.names = "large object", [parser.number_text()]
    elif parser.accept("cast"):
        result.function = parse_cast_types(parser)
    elif parser.accept("column"):
        result.names = parser.qualified_name()
    elif parser.accept_any("constraint", *ON_RELATION):
        name = parser.name()
        parser.expect("on")
        # A table can also be called "domain".
        if kind == "constraint" and parser.type == "domain" and parser.ahead() in COLUMN_NAMES:
            parser.advance()
            result.kind = "domain constraint"
        result.names = [*parser.qualified_name(), name]
    elif parser.accept_any("database", "role", "tablespace", "subscription"):
        result.names = [parser.name()]
    elif kind in ("operator", "transform"):
        raise unsupported(f"COMMENT ON {kind.upper()}", position=position)
    # The kinds that may have several words come from the tables of DROP.
    elif (simple := parser.words(SIMPLE_DROPS, strict=False)) is not None:
        result.kind = simple
        result.names = [parser.name()]
    elif (qualified := parser.words(QUALIFIED_DROPS)) is not None:
        result.kind = qualified
        result.names = parser.qualified_name()
    else:
        parser.words(SIMPLE_DROPS)  # Moves the syntax error to the first word that fits no kind.
        raise parser.error()
    return result


@production("security")
def parse_security_label(parser: Parser) -> ast.SecurityLabel | ast.UnsupportedStatement:
    """Parse SECURITY LABEL. Only the provider `boreal` is supported, and only on tables and views."""
    position = parser.begin("security", "label")
    if parser.accept("for") and parser.name() == "boreal":
        parser.expect("on")
        if (kind := parser.words(QUALIFIED_DROPS, strict=False)) in ("table", "view", "materialized view"):
            names = parser.qualified_name()
            parser.expect("is")
            return ast.SecurityLabel(kind, names, None if parser.accept("null") else parser.string(), position=position)
    parser.skip_statement()
    return ast.UnsupportedStatement("SECURITY LABEL", position=position)


@production("alter schema")
def parse_alter_schema(parser: Parser) -> ast.Statement:
    """Parse ALTER SCHEMA."""
    position = parser.begin("alter", "schema")
    return parse_alter_named(parser, "schema", [parser.name()], position)


@production("alter large")
def parse_alter_large_object(parser: Parser) -> ast.SetOwner:
    """Parse ALTER LARGE OBJECT."""
    position, number = parser.begin("alter", "large", "object"), parser.number_text()
    parser.expect("owner", "to")
    return ast.SetOwner("large object", [number], parse_role(parser), position=position)


@production("load, import")
def parse_unsupported_command(parser: Parser) -> ast.UnsupportedStatement:
    """Skip a LOAD or IMPORT FOREIGN SCHEMA statement and return it as an unsupported statement."""
    position = parser.position
    name = parser.type.upper()
    parser.skip_statement()
    return ast.UnsupportedStatement(name, position=position)
