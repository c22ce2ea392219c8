"""Prints stored definitions with the current names of their objects."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from frontend.builtin.keywords import quote_identifier
from frontend.sql.binder.definitions import PARSERS, Names, current_names, renamed_tree, stored_expression
from frontend.sql.deparse.statements import deparse_expression, deparse_query, deparse_row_statement
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from storage.catalog.catalog import Catalog
from storage.catalog.objects import KeyPart, Table
from storage.catalog.references import SEPARATOR, USES_CASTS, written_text


@lru_cache(maxsize=4000)
def parsed_expression(text: str) -> ast.Expression:
    """Parse an expression without references. The tree is cached and shared; do not modify it."""
    return parse_expression(text)


def private_tree(catalog: Catalog, stored: str, part: str = "") -> Any:
    """Return a syntax tree of a definition that the caller may modify. `part` is as in `Definition`."""
    return renamed_tree(stored, PARSERS.get(part, parse_expression), current_names(catalog, stored))


def current_text(catalog: Catalog, stored: str, part: str = "") -> str:
    """Return the SQL text of a definition, with qualified current names. `part` is as in `Definition`."""
    text = _text(stored, part, current_names(catalog, stored)) if SEPARATOR in stored else stored
    return text.removesuffix(USES_CASTS)


def shown(catalog: Catalog, *stored: str | None) -> str | None:
    """Return the `current_text` of the expressions that are not None, separated by commas, or None if all are."""
    return ", ".join([current_text(catalog, each) for each in stored if each is not None]) or None


def key_names(catalog: Catalog, table: Table, parts: Sequence[KeyPart]) -> str:
    """Return the parts of a key as error messages list them, such as `a, lower(b)`."""
    return ", ".join(
        [shown(catalog, part.expression) or quote_identifier(table.columns[part.number - 1].name) for part in parts]
    )


def comparable(catalog: Catalog, stored: str | None) -> str | None:
    """Return a text that is equal for two stored expressions if they mean the same in tables with equal columns."""
    return stored and deparse_expression(stored_expression(catalog, stored))


@lru_cache(maxsize=4000)
def _text(stored: str, part: str, names: Names) -> str:
    parser, written = PARSERS.get(part, parse_expression), written_text(stored)
    before, now = [deparsed(tree, written) for tree in (parser(written), renamed_tree(stored, parser, names))]
    return written if before == now else now


def deparsed(tree: Any, written: str) -> str:
    """Return the text of a definition's tree, which was parsed from `written`."""
    if isinstance(tree, list):
        return body_text(tree, is_return=written.startswith("RETURN"))
    return deparse_query(tree) if isinstance(tree, ast.Select) else deparse_expression(tree)


def body_text(statements: Sequence[ast.Statement], *, is_return: bool) -> str:
    """Return the text of an SQL-standard body."""
    if is_return and isinstance(statements[0], ast.Select):
        return f"RETURN {deparse_expression(statements[0].targets[0].expression)}"
    return "".join(["BEGIN ATOMIC\n", *[f" {deparse_row_statement(each)};\n" for each in statements], "END"])
