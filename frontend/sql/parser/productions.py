"""The table that selects a statement's production, which the modules in `commands` fill when they are imported."""

from collections.abc import Callable

from frontend.sql.parser.ast import Statement
from frontend.sql.parser.queries import Parser

STATEMENTS: dict[tuple[str, ...], Callable[[Parser], Statement]] = {}
"""The production for each statement, by its first one to three token types. The longest match wins."""


def production[Production: Callable[[Parser], Statement]](starts: str) -> Callable[[Production], Production]:
    """Register a function that parses a statement from its first token. Commas separate alternatives in `starts`."""

    def register(parse: Production) -> Production:
        keys = [tuple(start.split()) for start in starts.split(",")]
        assert STATEMENTS.keys().isdisjoint(keys)
        STATEMENTS.update(dict.fromkeys(keys, parse))
        return parse

    return register
