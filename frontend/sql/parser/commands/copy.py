"""Parser for COPY."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.ast import Option
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser


@production("copy")
def parse_copy(parser: Parser) -> ast.Copy:
    """Parse COPY."""
    position = parser.begin("copy")
    result = ast.Copy(None, position=position)

    # The source is `(query) TO`, or `[BINARY] table [(columns)] FROM | TO`.
    binary = parser.type == "binary"
    binary_position = parser.position
    if parser.accept("("):
        result.query = parser.reading_statement()
        parser.expect(")", "to")
    else:
        if binary:
            parser.advance()
            result.options.append(Option("format", "binary", position=binary_position))
        result.relation = parser.relation()
        if parser.type == "(":
            result.columns = parser.names_in_parentheses()
        result.from_ = parser.one_of("from", "to") == "from"

    # STDIN and STDOUT both mean the client, in either direction.
    result.program = parser.accept("program")
    if parser.type == "STRING":
        result.filename = parser.string()
    elif result.program:
        raise parser.error()
    else:
        parser.one_of("stdin", "stdout")

    # The options are a list in parentheses, or in the syntax before PostgreSQL 9.0. BINARY and DELIMITERS are older
    # yet.
    if parser.type in ("using", "delimiters"):
        start = parser.position
        parser.accept("using")
        parser.expect("delimiters")
        result.options.append(Option("delimiter", parser.string(), position=start))
    parser.accept("with")
    if parser.type == "(":
        result.options += parser.enclosed_list(_parse_copy_option, parser)
    else:
        while (option := _parse_old_copy_option(parser)) is not None:
            result.options.append(option)

    if parser.type == "where":
        where = parser.position
        parser.advance()
        result.where = parser.expression()
        if not result.from_:
            raise parser.failure("WHERE clause not allowed with COPY TO", where)
    return result


def _parse_copy_option(parser: Parser) -> Option:
    position = parser.position
    option = Option(parser.label(), position=position)
    if parser.type == "(":
        option.value = parser.enclosed_list(parser.option_value)
    elif parser.type not in (",", ")"):
        option.value = parser.accept_any("*", "default") or parser.option_value()
    return option


def _parse_old_copy_option(parser: Parser) -> Option | None:
    """Parse one COPY option in the pre-9.0 syntax (`copy_opt_item`). Return None if none follows."""
    position = parser.position
    word = parser.type
    if parser.accept_any("binary", "csv"):
        return Option("format", word, position=position)
    if parser.accept_any("freeze", "header"):
        return Option(word, "true", position=position)
    if parser.accept_any("delimiter", "null", "quote", "escape", "encoding"):
        if word != "encoding":
            parser.accept("as")
        return Option(word, parser.string(), position=position)

    # Each FORCE option takes column names without parentheses, or * for all columns.
    if parser.accept("force"):
        if parser.accept_phrase("not", "null"):
            return Option("force_not_null", "*" if parser.accept("*") else parser.names(), position=position)
        if parser.accept("null"):
            return Option("force_null", "*" if parser.accept("*") else parser.names(), position=position)
        parser.expect("quote")
        return Option("force_quote", "*" if parser.accept("*") else parser.names(), position=position)
    return None
