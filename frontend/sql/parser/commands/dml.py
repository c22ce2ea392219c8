"""Parser for INSERT, UPDATE, DELETE, MERGE and TRUNCATE."""

from __future__ import annotations

from collections.abc import Callable

from frontend.errors import SqlError
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression
from frontend.sql.parser.commands.clauses import parse_index_element
from frontend.sql.parser.expressions import QUERY_START
from frontend.sql.parser.productions import production
from frontend.sql.parser.queries import Parser
from frontend.sql.parser.token_stream import COLUMN_NAMES


def parse_insert(parser: Parser) -> ast.Insert:
    """Parse INSERT."""
    position = parser.position
    parser.expect("insert", "into")
    result = ast.Insert(parser.relation(), position=position)
    if parser.accept("as"):
        result.alias = ast.Alias(parser.name())
    if parser.type == "default":
        parser.expect("default", "values")
    else:
        if parser.type == "(" and not _query_after_parentheses(parser):
            result.columns = parser.enclosed_list(_parse_target_column, parser)
        if parser.accept("overriding"):
            result.overriding = "user" if parser.one_of("user", "system") == "user" else "system"
            parser.expect("value")
        if parser.type not in QUERY_START and parser.type != "(":
            raise parser.error()
        result.query = parser.query()
    if parser.type == "on":
        result.on_conflict = _parse_on_conflict(parser)
    if parser.type == "returning":
        _parse_returning(parser, result)
    return result


def _query_after_parentheses(parser: Parser) -> bool:
    """Check whether the opening parenthesis at the current token begins a query, not a column list."""
    probe = parser.index
    while parser.types[probe] == "(":
        probe += 1
    return parser.starts_query(probe) or probe > parser.index + 1


def _parse_target_column(parser: Parser) -> ast.InsertColumn:
    """Parse the target of an assignment: a column name with optional field names and subscripts."""
    result = ast.InsertColumn(parser.name(), position=parser.starts[parser.index - 1] + 1)
    while parser.type in (".", "["):
        if parser.accept("."):
            result.steps.append(parser.label())
        else:
            result.steps.extend(parser.subscripts())
    return result


def _parse_on_conflict(parser: Parser) -> ast.OnConflict:
    position = parser.begin("on", "conflict")
    target = None
    if parser.type == "(":
        target = ast.ConflictTarget(position=parser.position)
        target.elements = parser.enclosed_list(parse_index_element, parser)
        if parser.accept("where"):
            target.where = parser.expression()
    elif parser.type == "on":
        target = ast.ConflictTarget(position=parser.position)
        parser.expect("on", "constraint")
        target.constraint = parser.name()
    parser.expect("do")
    if parser.accept("nothing"):
        return ast.OnConflict(target, None, position=position)
    parser.expect("update", "set")
    result = ast.OnConflict(target, _parse_assignments(parser), position=position)
    if parser.accept("where"):
        result.where = parser.expression()
    return result


def _parse_returning(parser: Parser, statement: ast.Insert | ast.Update | ast.Delete | ast.Merge) -> None:
    """Parse `RETURNING [WITH (aliases)] targets` into the statement."""
    parser.advance()
    if parser.type == "with":
        parser.advance()
        statement.row_aliases = parser.enclosed_list(_parse_row_alias, parser)
    statement.returning = parser.targets()


def _parse_row_alias(parser: Parser) -> ast.RowAlias:
    position = parser.position
    is_old = parser.one_of("old", "new") == "old"
    parser.expect("as")
    return ast.RowAlias("old" if is_old else "new", parser.name(), position=position)


def _parse_assignments(parser: Parser) -> list[ast.Assignment]:
    result = [_parse_assignment(parser)]
    while parser.accept(","):
        result.append(_parse_assignment(parser))
    return result


def _parse_assignment(parser: Parser) -> ast.Assignment:
    position = parser.position
    if parser.accept("("):
        columns = parser.list_of(_parse_target_column, parser)
        parser.expect(")", "=")
        value = parser.expression()
        if isinstance(value, ast.Row) and len(value.elements) != len(columns) and not ast.has_star(value):
            raise SqlError("42601", "number of columns does not match number of values", position=value.position)
        return ast.Assignment(columns, value, multiple=True, position=position)
    column = _parse_target_column(parser)
    parser.expect("=")
    return ast.Assignment([column], parser.expression(), position=position)


def _parse_modified_table(parser: Parser) -> ast.TableItem:
    """Parse the target table of UPDATE, DELETE or MERGE and its optional alias.

    SET is accepted as an alias only after AS (`relation_expr_opt_alias` in gram.y).
    """
    result = parser.table_item_bare()
    position = parser.position
    if parser.accept("as") or (parser.type in COLUMN_NAMES and parser.type != "set"):
        result.alias = ast.Alias(parser.name(), position=position)
    return result


def parse_update(parser: Parser) -> ast.Update:
    """Parse UPDATE."""
    position = parser.position
    parser.expect("update")
    target = _parse_modified_table(parser)
    parser.expect("set")
    result = ast.Update(target, _parse_assignments(parser), position=position)
    if parser.accept("from"):
        result.from_ = parser.from_list()
    result.where = _parse_where_or_current_of(parser)
    if parser.type == "returning":
        _parse_returning(parser, result)
    return result


def parse_delete(parser: Parser) -> ast.Delete:
    """Parse DELETE."""
    position = parser.position
    parser.expect("delete", "from")
    result = ast.Delete(_parse_modified_table(parser), position=position)
    if parser.accept("using"):
        result.using = parser.from_list()
    result.where = _parse_where_or_current_of(parser)
    if parser.type == "returning":
        _parse_returning(parser, result)
    return result


def _parse_where_or_current_of(parser: Parser) -> Expression | None:
    if not parser.accept("where"):
        return None
    if parser.type == "current" and parser.ahead() == "of":
        position = parser.position
        parser.expect("current", "of")
        return ast.CurrentOf(parser.name(), position=position)
    return parser.expression()


def parse_merge(parser: Parser) -> ast.Merge:
    """Parse MERGE."""
    position = parser.begin("merge", "into")
    target = _parse_modified_table(parser)
    parser.expect("using")
    source = parser.from_item()
    parser.expect("on")
    condition = parser.expression()
    whens: list[ast.MergeWhen] = []
    while parser.type == "when" or not whens:
        whens.append(_parse_merge_when(parser))
    result = ast.Merge(target, source, condition, whens, position=position)
    if parser.type == "returning":
        _parse_returning(parser, result)
    return result


def _parse_merge_when(parser: Parser) -> ast.MergeWhen:
    position = parser.begin("when")
    matched = not parser.accept("not")
    parser.expect("matched")
    by_source = not matched and parser.accept("by") and parser.expect_word("source", "target") == "source"
    condition = parser.expression() if parser.accept("and") else None
    parser.expect("then")
    result = ast.MergeWhen(matched, "nothing", condition, by_source=by_source, position=position)

    # A target row can be updated or deleted, and a source row without one can be inserted.
    if parser.accept("do"):
        parser.expect("nothing")
    elif matched or by_source:
        if parser.accept("delete"):
            result.action = "delete"
        else:
            parser.expect("update", "set")
            result.action = "update"
            result.assignments = _parse_assignments(parser)
    else:
        parser.expect("insert")
        result.action = "insert"
        if parser.type == "(":
            result.columns = parser.enclosed_list(_parse_target_column, parser)
        if parser.accept("overriding"):
            result.overriding = "user" if parser.one_of("user", "system") == "user" else "system"
            parser.expect("value")
        if parser.expect_phrase("default values", "values") == "values":
            result.values = parser.values_row()
    return result


@production("truncate")
def parse_truncate(parser: Parser) -> ast.Truncate:
    """Parse TRUNCATE."""
    position = parser.begin("truncate")
    parser.accept("table")
    result = ast.Truncate(parser.list_of(parser.table_item_bare), position=position)
    result.restart_identity = parser.phrase(("continue identity", "restart identity")) == "restart identity"
    result.cascade = parser.cascade()
    return result


PRODUCTIONS: dict[str, Callable[[Parser], ast.Statement]] = {
    "insert": parse_insert,
    "update": parse_update,
    "delete": parse_delete,
    "merge": parse_merge,
}
"""The statements that can follow a WITH clause or be one of its queries, by their first keyword."""
