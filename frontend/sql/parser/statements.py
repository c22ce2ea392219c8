"""Entry points of the parser, which converts SQL text to syntax trees.

    parse(text)               all statements of the text, each with its source text
    parse(text, lift=True)    one statement, with its literals as parameters (see `fingerprint`)
    parse_expression(text)    one expression, as the catalog stores defaults, checks and index expressions
    parse_type(text)          one type name, as in '…'::regtype

Positions in trees and errors are character offsets from the start of the whole text, as the protocol reports them. As
in PostgreSQL, a syntax error anywhere rejects the whole text before any statement runs.

Parsing a point SELECT takes about 40 µs, including 12 µs for the lexer. Plans are cached, so this is not on the hot
path.
"""

from __future__ import annotations

import msgspec

from frontend.errors import SqlError
from frontend.modules import import_all
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, LiftedKind, Select, Statement, TypeName
from frontend.sql.parser.commands import dml, routines
from frontend.sql.parser.commands.session import as_create_table
from frontend.sql.parser.fingerprint import literals_of
from frontend.sql.parser.lexer import tokenize
from frontend.sql.parser.productions import STATEMENTS, production
from frontend.sql.parser.queries import Parser


class Parsed(msgspec.Struct):
    """One parsed statement of an SQL text.

    Attributes:
        source: The statement's text, without the semicolon and surrounding white space.
        position: 1-based offset of `source` in the whole text.
        lifted: Types of the literals that `fingerprint` extracts for plan caching, in order. None if extraction was not
            requested or is not possible for this text.
        fixed: Sorted 0-based indexes into `lifted` (and into `fingerprint`'s values) of the literals that remain
            constants in the tree. A plan built from the tree is valid only for the same values of these literals.
    """

    statement: Statement
    source: str
    position: int
    lifted: list[LiftedKind] | None = None
    fixed: list[int] = []


production("select, values, with, table, (, insert, update, delete, merge")(Parser.reading_statement)
import_all("frontend.sql.parser.commands")


class _StatementParser(Parser):
    """The complete grammar: a `Parser` that is connected to the statement families."""

    __slots__ = ()

    def statement(self) -> Statement:
        start = tuple(self.types[self.index : self.index + 3])
        found = STATEMENTS.get(start) or STATEMENTS.get(start[:2]) or STATEMENTS.get(start[:1])
        if found is None:
            raise self.error()
        return found(self)

    def data_modification(self) -> Statement:
        return dml.PRODUCTIONS[self.type](self)


def parse(text: str, *, lift: bool = False) -> list[Parsed]:
    """Parse all statements of `text`. Return an empty list if it has none.

    Args:
        lift: Represent the literals that `fingerprint(text)` extracts as `Parameter` nodes, so that the plan can be
            reused with other values.

    Raises:
        SqlError: 42601 for a syntax error, 0A000 for unsupported syntax, or one of the few other errors that
            PostgreSQL's grammar raises.
    """
    if lift:
        literals = literals_of(text)
        if literals is not None:
            parsed = _parse_lifted(text, literals)
            if parsed is not None:
                return [parsed]
    return _parse_all(text)


def _parse_all(text: str) -> list[Parsed]:
    parser = _StatementParser(tokenize(text))
    result: list[Parsed] = []
    while True:
        while parser.type == ";":
            parser.advance()
        if parser.type == "EOF":
            return result
        result.append(_parse_statement(parser))


def _parse_statement(parser: Parser) -> Parsed:
    start = parser.starts[parser.index]
    try:
        statement = parser.statement()
        if parser.type not in (";", "EOF"):
            raise parser.error()
        statement = as_create_table(statement)
        for first in parser.as_of_clauses:  # left by a query inside a statement that does not support AS OF
            raise parser.as_of_misplaced(first)
    except RecursionError:
        raise SqlError(
            "54001",
            "stack depth limit exceeded",
            hint="The statement nests too deeply.",
        ) from None
    except SqlError as error:
        noted = parser.noted
        if noted is not None and error.sqlstate == "42601" and (noted.position or 0) > (error.position or 0):
            raise noted from None
        raise
    source = parser.text[start : parser.ends[parser.index - 1]]
    return Parsed(statement, source, start + 1)


def _parse_lifted(text: str, literals: list[tuple[int, int, LiftedKind]]) -> Parsed | None:
    """Parse a single statement with its literals as parameters. Return None if the text is anything else."""
    tokens = tokenize(text)
    ends = dict(zip(tokens.starts, tokens.ends, strict=True))
    kinds = [kind for _, _, kind in literals]
    everything = list(range(len(literals)))

    # The literals were found by a regular expression. They become parameters only if each is exactly one token.
    exact = all(ends.get(start) == end for start, end, _ in literals)
    ordinals = {start: number for number, (start, _, _) in enumerate(literals, 1)} if exact else {}
    parser = _StatementParser(tokens, ordinals, kinds)
    if parser.type in (";", "EOF"):
        return None
    if parser.type not in LIFTED_STATEMENTS:
        parser.lifting = False

    parsed = _parse_statement(parser)
    while parser.type == ";":
        parser.advance()
    if parser.type != "EOF":
        return None

    # `fixed` lists the literals that stayed in the tree, and whose values the plan therefore depends on. If parameters
    # would change the statement's meaning, it is parsed again with all of its literals.
    if parser.lifting and not _MATCHING_WORDS.isdisjoint(tokens.types) and not _can_parameterize(parsed.statement):
        parsed = _parse_statement(_StatementParser(tokens))
        parsed.fixed = everything
    else:
        parsed.fixed = [index for index in everything if index + 1 not in parser.used_ordinals]
    parsed.lifted = kinds
    return parsed


LIFTED_STATEMENTS = frozenset(("select", "values", "with", "(", "insert", "update", "delete"))

_MATCHING_WORDS = frozenset(("group", "distinct", "union", "intersect", "except"))
"""A statement without any of these has no clause that `_can_parameterize` looks at."""


def _can_parameterize(statement: Statement) -> bool:
    """Check whether the statement keeps its meaning when its literals are replaced by parameters.

    It does not if a lifted literal is in an expression that is matched against the select list: in GROUP BY, in
    DISTINCT ON, or in the ORDER BY of a grouped query, a DISTINCT query or a set operation. (A bare number there is a
    column ordinal and is never lifted.)
    """
    return all(_can_parameterize_query(query) for query in _queries(statement))


def _can_parameterize_query(query: Select) -> bool:
    if query.group_by or query.distinct is not None or query.operation is not None:
        compared: list[Expression] = [*query.group_by, *(query.distinct or ())]
        compared += [item.expression for item in query.order_by]
        return not any(isinstance(node, ast.Parameter) and node.lifted is not None for node in ast.nodes(compared))
    return True


def _queries(node: object) -> list[Select]:
    """Return all `Select` nodes in a tree."""
    found: list[Select] = []
    waiting = [node]
    while waiting:
        current = waiting.pop()
        if isinstance(current, ast.Node):
            if isinstance(current, Select):
                found.append(current)
            waiting.extend(
                value
                for name in current.__struct_fields__
                if isinstance(value := getattr(current, name), ast.Node | list) and value
            )
        elif isinstance(current, list):
            waiting.extend(item for item in current if isinstance(item, ast.Node | list))
    return found


def parse_expression(text: str) -> Expression:
    """Parse a text that consists of one expression.

    Raises:
        SqlError: 42601 for a syntax error.
    """
    parser = _StatementParser(tokenize(text))
    result = parser.expression()
    if parser.type != "EOF":
        raise parser.error()
    return result


def parse_standard_body(text: str) -> list[Statement]:
    """Parse the SQL-standard body of a routine, `RETURN …` or `BEGIN ATOMIC … END`. Raise 42601 for a syntax error."""
    return routines.parse_standard_body(_StatementParser(tokenize(text)))


def parse_type(text: str) -> TypeName:
    """Parse a text that consists of one type name, such as "numeric(10,2)[]".

    Raises:
        SqlError: 42601 for a syntax error.
    """
    parser = _StatementParser(tokenize(text))
    result = parser.type_name()
    if parser.type != "EOF":
        raise parser.error()
    return result
