"""Parser for queries: all forms of SELECT, VALUES, WITH and FROM.

Set operations are left-associative, and INTERSECT binds tighter than UNION and EXCEPT. A parenthesized query keeps its
own ORDER BY, LIMIT, FOR and WITH clauses, and one query cannot have the same clause twice. Joins nest as in
PostgreSQL's grammar: in `a JOIN b JOIN c ON ... ON ...`, the first ON joins b and c.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Literal, cast

from frontend.errors import SqlError, unsupported
from frontend.sql.parser import ast
from frontend.sql.parser.ast import ColumnReference, Expression, FromItem, Select, Target
from frontend.sql.parser.expressions import CALLS, PRECEDENCE, QUERY_START, SQL_VALUES, ExpressionParser
from frontend.sql.parser.token_stream import BARE, COLUMN_NAMES, LABELS, TYPE_FUNCTION_NAMES

JOIN_START = frozenset(("join", "cross", "left", "right", "full", "inner", "natural"))
# Tokens that can follow a select list item. Before them, `and`, `is` etc. are column aliases and not operators, as in
# `SELECT 1 and FROM t`.
AFTER_TARGET = frozenset(
    ("EOF", ";", ",", ")", "from", "into", "where", "group", "having", "window", "union", "intersect", "except")
) | {"order", "limit", "offset", "fetch", "for", "with", "on", "returning"}


class Parser(ExpressionParser):
    """Productions for SELECT, VALUES, TABLE, WITH and FROM."""

    __slots__ = ()

    @abstractmethod
    def statement(self) -> ast.Statement:
        """Parse any statement."""

    @abstractmethod
    def data_modification(self) -> ast.Statement:
        """Parse INSERT, UPDATE, DELETE or MERGE, without a WITH clause."""

    # ------------------------------------------------------------------------------------------------------- queries

    def query(self) -> Select:
        """Parse a query, with or without enclosing parentheses (`SelectStmt` in gram.y)."""
        return self.query_body(self.with_clause() if self.type == "with" else None)

    def query_body(self, with_: ast.With | None) -> Select:
        """Parse the rest of a query after its optional WITH clause, and attach `with_` to it."""
        result = self.set_operations(0)
        if with_ is not None:
            if result.with_ is not None:
                raise self.failure("multiple WITH clauses not allowed", result.with_.position)
            result.with_ = with_
        self.query_tail(result)
        return result

    def query_in_parentheses(self) -> Select:
        """Parse a query in parentheses (`select_with_parens` in gram.y)."""
        self.expect("(")
        if self.type not in QUERY_START and self.type != "(":
            raise self.error()
        result = self.query()
        self.expect(")")
        return result

    def set_operations(self, least: int) -> Select:
        """Parse a query whose set operators have a precedence above `least`.

        UNION and EXCEPT have precedence 1, and INTERSECT has 2.
        """
        left = self.simple_query()
        while self.type in ("union", "except", "intersect"):
            kind = cast("Literal['union', 'except', 'intersect']", self.type)
            tightness = 2 if kind == "intersect" else 1
            if tightness <= least:
                break
            position = self.position
            self.advance()
            all_rows = self.type == "all"
            if all_rows or self.type == "distinct":
                self.advance()
            right = self.set_operations(tightness)
            left = Select(operation=kind, all_rows=all_rows, left=left, right=right, position=position)
        return left

    def query_tail(self, result: Select) -> None:
        """Parse the clauses at the end of a query into `result`.

        These are ORDER BY, then LIMIT/OFFSET/FETCH and the locking clauses in either order. A final AS OF is recorded
        in `as_of_clauses`.
        """
        if self.type == "order":
            position = self.position
            items = self.order_by()
            if result.order_by:
                raise self.failure("multiple ORDER BY clauses not allowed", position)
            result.order_by = items
        seen_locking = False
        seen_limit = False
        while True:
            if self.type in ("limit", "offset", "fetch") and not seen_limit:
                seen_limit = True
                self.limit_clause(result)
            elif self.type == "for" and not seen_locking:
                seen_locking = True
                if self.ahead() == "read":
                    self.expect("for", "read", "only")
                    continue
                while self.type == "for":
                    result.locking.append(self.locking())
            else:
                break
        if self.type == "as" and self.at_as_of():
            start = self.index
            clause = self.as_of()
            self.as_of_clauses[start] = (result, clause, self.index)
            self.after_as_of = self.index

    # ---------------------------------------------------------------------------------------------------- AS OF
    #
    # The grammar accepts AS OF at the end of any query, because only the following text shows whether that query is the
    # whole statement: (SELECT ... AS OF ...) and (SELECT ... AS OF ...) UNION ... begin alike. Each clause is recorded
    # under its first token, since backtracking can parse it twice. `whole_query` then checks that there is only one
    # clause and that it belongs to the top-level query.

    def as_of(self) -> ast.AsOf:
        position = self.begin("as", "of")
        kind: Literal["time", "position"] = "time" if self.accept("system") else "position"
        self.expect(kind)
        return ast.AsOf(kind, self.expression(), position=position)

    def whole_query[AnyStatement: ast.Statement](
        self, statement: AnyStatement, start: int
    ) -> AnyStatement | ast.AsOfQuery:
        """Wrap a top-level statement in an `AsOfQuery` if it ends with AS OF; otherwise return it unchanged.

        Args:
            start: Index of the statement's first token.

        Raises:
            SqlError: 0A000 if a nested query has its own AS OF clause.
        """
        if not self.as_of_clauses:
            return statement
        for first, (query, _, _) in self.as_of_clauses.items():
            if query is not statement or len(self.as_of_clauses) > 1:
                raise self.as_of_misplaced(first)
        ((first, (_, clause, behind)),) = self.as_of_clauses.items()
        self.as_of_clauses = {}
        assert isinstance(statement, Select)
        begin, end = self.starts[first], self.ends[behind - 1]
        rest = self.text[end : self.ends[self.index - 1]]
        source = self.text[self.starts[start] : begin] + " " * (end - begin) + rest
        return ast.AsOfQuery(statement, clause, source.rstrip(), position=statement.position)

    def reading_statement(self) -> ast.Statement:
        """Parse a top-level query or DML statement. A query can end with AS OF."""
        start = self.index
        return self.whole_query(self.row_statement(), start)

    def limit_clause(self, result: Select) -> None:
        """Parse LIMIT, OFFSET and FETCH FIRST, in any order, into `result`."""
        limit: Expression | None = None
        offset: Expression | None = None
        seen: set[str] = set()
        limit_all = False
        position = self.position
        with_ties = False
        while self.type in ("limit", "offset", "fetch"):
            kind = "limit" if self.type == "fetch" else self.type  # FETCH FIRST is the standard's spelling of LIMIT.
            if kind in seen:
                raise self.error()
            seen.add(kind)
            at = self.position
            if self.accept("limit"):
                if self.accept("all"):
                    limit_all = True
                else:
                    limit = self.expression()
                if self.accept(","):  # MySQL's form gets a helpful error.
                    self.expression()
                    raise SqlError(
                        "42601",
                        "LIMIT #,# syntax is not supported",
                        hint="Use separate LIMIT and OFFSET clauses.",
                        position=at,
                    )
            elif self.accept("offset"):
                offset = self.expression()
                self.accept_any("row", "rows")
            else:
                self.expect("fetch")
                self.one_of("first", "next")
                if self.type in ("row", "rows"):  # Without a count, it means one row.
                    limit = ast.Constant("integer", "1", position=0)
                else:
                    limit = self.fetch_count()
                self.one_of("row", "rows")
                if not self.accept("only"):
                    self.expect("with", "ties")
                    with_ties = True

        # `result` may be a query in parentheses that already has such clauses.
        if offset is not None:
            if result.offset is not None:
                raise self.failure("multiple OFFSET clauses not allowed", position)
            result.offset = offset
        if limit is not None or limit_all:
            if result.limit is not None:
                raise self.failure("multiple LIMIT clauses not allowed", position)
            result.limit = limit
        if with_ties:
            if not result.order_by:
                raise self.failure("WITH TIES cannot be specified without ORDER BY clause", position)
            if any(locking.wait == "skip locked" for locking in result.locking):
                raise self.failure("SKIP LOCKED and WITH TIES options cannot be used together", position)
            result.with_ties = True

    def fetch_count(self) -> Expression:
        """Parse the count of FETCH FIRST: a primary expression or a signed number.

        This is `select_fetch_first_value` in gram.y.
        """
        if self.type in ("+", "-"):
            position = self.position
            sign = self.type
            self.advance()
            if self.type not in ("INTEGER", "DECIMAL"):
                raise self.error()
            return ast.Operator(sign, None, self.primary(), position=position)
        return self.primary()

    def locking(self) -> ast.Locking:
        position = self.begin("for")
        result = ast.Locking(self.expect_phrase("update", "no key update", "share", "key share"), position=position)
        if self.accept("of"):
            result.relations = self.relations()
        if self.accept("nowait"):
            result.wait = "nowait"
        elif self.accept_phrase("skip", "locked"):
            result.wait = "skip locked"
        return result

    def simple_query(self) -> Select:
        """Parse one SELECT, VALUES or TABLE, or a parenthesized query."""
        kind = self.type
        if kind == "select":
            return self.select()
        position = self.position
        if kind == "(":
            return self.query_in_parentheses()
        if kind == "values":
            self.advance()
            rows = [self.values_row()]
            while self.accept(","):
                rows.append(self.values_row())
            return Select(values=rows, position=position)
        if kind == "table":
            self.advance()
            star = Target(ColumnReference([], star=True))
            return Select([star], [self.table_item_bare()], position=position)
        raise self.error()

    def values_row(self) -> list[Expression]:
        self.expect("(")
        row = self.expressions()
        self.expect(")")
        return row

    def select(self) -> Select:
        result = Select(position=self.starts[self.index] + 1)
        self.advance()
        if self.type == "distinct":
            self.advance()
            result.distinct = []
            if self.type == "on":
                self.expect("on", "(")
                result.distinct = self.expressions()
                self.expect(")")
            result.targets = self.targets()
        else:
            self.accept("all")
            if self.type not in AFTER_TARGET:
                result.targets = self.targets()
        if self.type == "into":
            result.into = self.into_table()
        if self.type == "from":
            self.advance()
            result.from_ = self.from_list()
        if self.type == "where":
            self.advance()
            result.where = self.expression()
        if self.type == "group":
            self.expect("group", "by")
            result.group_distinct = self.accept_any("distinct", "all") == "distinct"
            result.group_by = self.list_of(self.grouping_item)
        if self.type == "having":
            self.advance()
            result.having = self.expression()
        if self.type == "window":
            self.advance()
            result.windows = self.list_of(self.window_definition)
        return result

    def into_table(self) -> ast.IntoTable:
        position = self.begin("into")
        persistence, _ = self.persistence(for_into=True)
        self.accept("table")
        return ast.IntoTable(self.relation(), persistence, position=position)

    def persistence(self, *, for_into: bool = False) -> tuple[Literal["permanent", "temporary", "unlogged"], bool]:
        """Parse an optional `[LOCAL | GLOBAL] TEMP[ORARY]` or `UNLOGGED`.

        Return (persistence, whether a keyword was present).
        """
        if self.type in ("local", "global") and (not for_into or self.ahead() in ("temp", "temporary")):
            self.advance()
            if self.type not in ("temp", "temporary"):
                raise self.error()
        if self.type in ("temp", "temporary") and not (for_into and self.ahead() in AFTER_TARGET | {"."}):
            self.advance()
            return "temporary", True
        if self.type == "unlogged" and not (for_into and self.ahead() in AFTER_TARGET | {"."}):
            self.advance()
            return "unlogged", True
        return "permanent", False

    def window_definition(self) -> ast.WindowDefinition:
        name = self.name()
        self.expect("as")
        window = self.window_specification()
        window.name = name
        return window

    def grouping_item(self) -> Expression:
        position = self.position
        if self.accept("(", ")"):
            return ast.GroupingSet("empty", position=position)
        if self.type in ("rollup", "cube") and self.ahead() == "(":
            return ast.GroupingSet(self.one_of("rollup", "cube"), self.enclosed(self.expressions), position=position)
        if self.accept("grouping", "sets"):
            return ast.GroupingSet("sets", self.enclosed_list(self.grouping_item), position=position)
        return self.expression_or_ordinal()

    def targets(self) -> list[Target]:
        result = [self.target()]
        while self.type == ",":
            self.advance()
            result.append(self.target())
        return result

    def target(self) -> Target:
        start = self.index
        position = self.starts[start] + 1
        if self.type == "*":
            self.advance()
            return Target(ColumnReference([], star=True, position=position), position=position)
        try:
            expression = self.expression()
        except SqlError as error:
            # In `SELECT 1 and FROM t`, a keyword operator without a right operand is a column alias.
            word = self.index - 1
            if (
                error.sqlstate != "42601"
                or word <= start
                or self.types[word] not in PRECEDENCE
                or self.types[word] not in BARE
                or self.type not in AFTER_TARGET
                or self.word_least
            ):
                raise
            return self.target_with_keyword_alias(start, word, error)
        alias = None
        if self.type == "as":
            if not self.at_as_of():
                self.advance()
                alias = self.label()
        elif self.type in BARE:
            alias = self.label()
        return Target(expression, alias, position=position)

    def target_with_keyword_alias(self, start: int, word: int, error: SqlError) -> Target:
        """Reparse the select list item at token `start`, treating the token at `word` as its alias.

        Raise the original `error` if that fails too.
        """
        kind, self.types[word] = self.types[word], "IDENT"
        self.move(start)
        try:
            expression = self.expression()
            if self.index != word:
                raise error
        except SqlError:
            raise error from None
        finally:
            self.types[word] = kind
        self.move(word)
        return Target(expression, self.label(), position=self.starts[start] + 1)

    def with_clause(self) -> ast.With:
        result = ast.With([], position=self.position)
        self.expect("with")
        if self.type == "recursive" and self.ahead() not in ("as", "("):
            self.advance()
            result.recursive = True
        result.tables = self.list_of(self.common_table)
        return result

    def common_table(self) -> ast.CommonTable:
        position = self.position
        name = self.name()
        columns = self.names_in_parentheses() if self.type == "(" else []
        self.expect("as")
        materialized: bool | None = None
        if self.accept("materialized"):
            materialized = True
        elif self.type == "not":
            self.expect("not", "materialized")
            materialized = False
        self.expect("(")
        query = self.row_statement()
        self.expect(")")
        table = ast.CommonTable(name, columns, query, materialized, position=position)
        position = self.position
        if self.accept("search"):
            kind: Literal["depth", "breadth"] = "depth" if self.one_of("depth", "breadth") == "depth" else "breadth"
            self.expect("first", "by")
            keys = self.list_of(self.name)
            self.expect("set")
            table.traversals.append(ast.Traversal(kind, keys, self.name(), position=position))
        position = self.position
        if self.accept("cycle"):
            keys = self.list_of(self.name)
            self.expect("set")
            mark, values = self.name(), []
            if self.accept("to"):
                values.append(self.mark_value())
                self.expect("default")
                values.append(self.mark_value())
            self.expect("using")
            table.traversals.append(ast.Traversal("cycle", keys, self.name(), mark, values, position=position))
        return table

    def mark_value(self) -> ast.Expression:
        """Parse a constant of a CYCLE clause. A stored definition adds a cast, and the plan cache lifts it."""
        start = self.index
        value = self.casts(self.primary())
        if not isinstance(value.operand if isinstance(value, ast.Cast) else value, ast.Constant | ast.Parameter):
            raise self.error(start)
        return value

    def row_statement(self) -> ast.Statement:
        """Parse a query or DML statement with its optional WITH clause (`PreparableStmt` in gram.y)."""
        kind = self.type
        if kind == "with":
            with_ = self.with_clause()
            if self.type in ("insert", "update", "delete", "merge"):
                statement = self.row_statement()
                assert isinstance(statement, ast.Insert | ast.Update | ast.Delete | ast.Merge)
                statement.with_ = with_
                return statement
            return self.query_body(with_)
        if kind in ("insert", "update", "delete", "merge"):
            return self.data_modification()
        if kind in QUERY_START or kind == "(":
            return self.query()
        raise self.error()

    # ---------------------------------------------------------------------------------------------------------- FROM

    def from_list(self) -> list[FromItem]:
        result = [self.from_item()]
        while self.type == ",":
            self.advance()
            result.append(self.from_item())
        return result

    def relation(self) -> ast.RelationName:
        """Parse a relation name, `[[catalog.]schema.]name` (`qualified_name` in gram.y)."""
        position = self.starts[self.index] + 1
        first = self.name()
        if self.type != "." and self.type != "[":
            return ast.RelationName(first, position=position)
        parts = [first]
        while self.type == ".":
            self.advance()
            if self.type == "*":  # PostgreSQL's grammar reads an indirection here before rejecting it
                self.advance()
                raise self.error()
            parts.append(self.label())
        if self.type == "[":
            self.subscripts()
            raise self.error()
        return self.relation_of(parts, position)

    def relations(self) -> list[ast.RelationName]:
        return self.list_of(self.relation)

    def from_item(self) -> FromItem:
        """Parse one FROM item and the joins that follow it (`table_ref` in gram.y)."""
        left = self.from_primary()
        while self.type in JOIN_START:
            left = self.join(left)
        return left

    def join(self, left: FromItem) -> FromItem:
        position = self.position
        if self.accept("cross"):
            self.expect("join")
            return ast.JoinItem("inner", left, self.from_primary(), position=position)
        natural = self.accept("natural")
        kind: Literal["inner", "left", "right", "full"] = "inner"
        if self.type in ("left", "right", "full"):
            kind = cast("Literal['left', 'right', 'full']", self.type)
            self.advance()
            self.accept("outer")
        else:
            self.accept("inner")
        self.expect("join")
        right = self.from_primary()
        result = ast.JoinItem(kind, left, right, natural, position=position)
        if natural:
            return result
        while self.type in JOIN_START:
            right = self.join(right)
        result.right = right
        if self.accept("using"):
            result.using = self.names_in_parentheses()
            if self.type == "as" and not self.at_as_of():
                self.advance()
                result.using_alias = self.name()
        else:
            self.expect("on")
            result.condition = self.expression()
        return result

    def from_primary(self) -> FromItem:
        position = self.position
        kind = self.type
        if kind == "lateral":
            self.advance()
            if self.type == "(":
                return self.subquery_item(position, lateral=True)
            item = self.function_item(position)
            item.lateral = True
            return item
        if kind == "(":
            return self.parenthesized_from(position)
        if kind == "only":
            return self.table_item()
        if kind == "rows" and self.ahead() == "from":
            return self.function_item(position)
        if kind == "xmltable" and self.ahead() == "(":
            raise unsupported(kind.upper(), position=position)
        # A parenthesis after the name distinguishes a function from a relation.
        probe = self.index + 1
        types = self.types
        while types[probe] == "." and types[probe + 1] in LABELS:
            probe += 2
        if types[probe] == "(" or kind not in COLUMN_NAMES:  # function_without_window validates the name
            return self.function_item(position)
        return self.table_item()

    def parenthesized_from(self, position: int) -> FromItem:
        """Parse `(query)` or `(joined tables)` in FROM."""
        probe = self.index
        while self.types[probe] == "(":
            probe += 1
        if self.starts_query(probe) and (probe == self.index + 1 or self.is_query_in_parentheses()):
            return self.subquery_item(position, lateral=False)
        self.expect("(")
        item = self.from_item()
        if not isinstance(item, ast.JoinItem):
            raise self.error()
        self.expect(")")
        if (alias := self.alias()) is not None:
            item.alias = alias
        return item

    def is_query_in_parentheses(self) -> bool:
        """Check whether the parentheses at the current token hold a query and not a join. Consume nothing."""
        start = self.index
        self.advance()
        query = self.try_query()
        self.move(start)
        return query is not None

    def subquery_item(self, position: int, *, lateral: bool) -> FromItem:
        query = self.query_in_parentheses()
        return ast.SubqueryItem(query, self.alias(), lateral, position=position)

    def alias(self) -> ast.Alias | None:
        """Parse `[AS] name [(columns)]`. Return None if there is no alias."""
        position = self.position
        if self.type == "as" and self.at_as_of():
            return None
        if self.accept("as") or self.type in COLUMN_NAMES:
            result = ast.Alias(self.name(), position=position)
        else:
            return None
        if self.type == "(":
            result.columns = self.names_in_parentheses()
        return result

    def table_item_bare(self) -> ast.TableItem:
        """Parse `name [*]`, `ONLY name` or `ONLY (name)`, without an alias (`relation_expr` in gram.y)."""
        position = self.position
        if self.accept("only"):
            relation = self.enclosed(self.relation) if self.type == "(" else self.relation()
            return ast.TableItem(relation, only=True, position=position)
        relation = self.relation()
        if self.type == "*":
            self.advance()
        return ast.TableItem(relation, position=position)

    def table_item(self) -> ast.TableItem:
        result = self.table_item_bare()
        result.alias = self.alias()
        if self.type == "tablesample":
            result.sample = self.table_sample()
        return result

    def table_sample(self) -> ast.TableSample:
        position = self.begin("tablesample")
        if self.type in COLUMN_NAMES and self.type not in TYPE_FUNCTION_NAMES and self.ahead() != ".":
            raise self.error(self.index + 1)
        start = self.position
        names = [self.type_function_name()] if self.ahead() != "." else self.qualified_name()
        method = ast.FunctionCall(names, [], position=start)
        arguments = self.enclosed(self.expressions)
        repeatable = self.enclosed(self.expression) if self.accept("repeatable") else None
        return ast.TableSample(method, arguments, repeatable, position=position)

    def function_item(self, position: int) -> ast.FunctionItem:
        result = ast.FunctionItem([], position=position)
        if self.type == "rows" and self.ahead() == "from":
            result.rows_from = True
            self.expect("rows", "from", "(")
            while True:
                call = ast.FunctionItemCall(self.function_without_window(), position=self.position)
                if isinstance(call.call, ast.JsonTable):
                    raise self.failure("JSON_TABLE is not allowed in ROWS FROM", call.call.position)
                if self.accept("as"):
                    call.columns = self.enclosed_list(self.record_column)
                result.calls.append(call)
                if not self.accept(","):
                    break
            self.expect(")")
        else:
            result.calls.append(ast.FunctionItemCall(self.function_without_window(), position=position))
            if isinstance(result.calls[0].call, ast.JsonTable):  # It defines its own columns, and takes only an alias.
                result.alias = self.alias()
                return result
        if self.accept("with", "ordinality"):
            result.ordinality = True

        # A list after the alias has column definitions if a type follows its first name, and otherwise column aliases.
        alias_position = self.position
        if self.type == "as" and self.ahead() == "(":
            self.advance()
            result.columns = self.enclosed_list(self.record_column)
            return result
        if (self.type == "as" and not self.at_as_of()) or self.type in COLUMN_NAMES:
            self.accept("as")
            alias = ast.Alias(self.name(), position=alias_position)
            if self.accept("("):
                if self.type in COLUMN_NAMES and self.ahead() not in (",", ")"):
                    result.columns = self.list_of(self.record_column)
                else:
                    alias.columns = self.names()
                self.expect(")")
            result.alias = alias
        return result

    def function_without_window(self) -> Expression:
        """Parse a function call, ordinary or special, without OVER, FILTER or WITHIN GROUP.

        Any other expression is a syntax error (`func_expr_windowless` in gram.y).
        """
        kind = self.type
        if kind not in SQL_VALUES and (kind not in CALLS or self.ahead() != "("):
            if kind not in COLUMN_NAMES and kind not in TYPE_FUNCTION_NAMES and kind not in CALLS:
                raise self.error()
            probe = self.index + 1
            if kind in CALLS and kind not in COLUMN_NAMES:
                raise self.error(probe)
            if kind == "collation" and self.types[probe] == "for":
                probe += 1
            elif kind in COLUMN_NAMES:
                while self.types[probe] == "." and self.types[probe + 1] in LABELS:
                    probe += 2
            alone = probe == self.index + 1
            if self.types[probe] != "(" or (alone and kind not in TYPE_FUNCTION_NAMES):
                raise self.error(probe + 1 if self.types[probe] == "." else probe)
        self.windowless = self.position
        result = self.primary()
        self.windowless = 0
        return result

    def record_column(self) -> ast.RecordColumn:
        position = self.position
        result = ast.RecordColumn(self.name(), self.type_name(), position=position)
        if self.accept("collate"):
            result.collation = self.qualified_name()
        return result
