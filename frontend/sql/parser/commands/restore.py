"""Parser for RESTORE TABLE, which PostgreSQL does not have."""

from __future__ import annotations

from frontend.sql.parser import ast
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.types.integers import saturating_int


class RestoreTable(ast.Statement):
    """RESTORE TABLE names BEFORE POSITION n."""

    tables: list[list[str]]
    journal_position: int


@production("IDENT table")
def parse_restore_table(parser: Parser) -> RestoreTable:
    """Parse RESTORE TABLE. RESTORE is not a keyword."""
    if parser.values[parser.index] != "restore":
        raise parser.error()
    position = parser.begin("IDENT", "table")
    tables = parser.list_of(parser.qualified_name)
    parser.expect("before", "position")
    return RestoreTable(tables, saturating_int(parser.expect_value("INTEGER")), position=position)
