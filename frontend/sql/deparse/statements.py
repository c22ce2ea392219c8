"""Converts syntax trees to SQL text, in the format that PostgreSQL uses for stored expressions and views.

    deparse_expression(tree)   like pg_get_expr: ((a > 1) AND (b = 'x'::text)); pretty: a > 1 AND b = 'x'::text
    deparse_query(tree)        like pg_get_viewdef, without line breaks or semicolon

This is used to store defaults, checks, views and index expressions as text, and to show them in \\d. PostgreSQL prints
an analyzed tree, whereas this module prints a syntax tree. The results of analysis (literal types, implicit casts,
qualified columns) therefore appear only if they were written into the tree before it was stored. The layout is
PostgreSQL's: parenthesized operations (fewer when pretty-printing), casts as `::`, and uppercase keywords.

`parse(deparse(tree))` equals the original tree except for positions (`ast.same`). tests/frontend/sql/test_deparse.py
checks this for the whole statement corpus.
"""

from __future__ import annotations

from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.errors import SqlError
from frontend.sql.deparse.expressions import PARENTHESISED_SYNTAX, ExpressionDeparser, qualified
from frontend.sql.parser import ast
from frontend.sql.parser.ast import Expression, FromItem, Select, Target


def relation(name: ast.RelationName) -> str:
    """Format a possibly qualified relation name, quoting its parts as needed."""
    return qualified([part for part in (name.catalog, name.schema, name.name) if part is not None])


def _column_list(columns: list[str]) -> str:
    return f"({', '.join(quote_identifier(name) for name in columns)})" if columns else ""


def _locking(locking: ast.Locking) -> str:
    text = "FOR " + locking.strength.upper()
    if locking.relations:
        text += " OF " + ", ".join(relation(name) for name in locking.relations)
    return text if locking.wait == "block" else f"{text} {locking.wait.upper()}"


def _from_alias(alias: ast.Alias | None) -> str:
    return "" if alias is None else f" {quote_identifier(alias.name)}{_column_list(alias.columns)}"


def _alias(alias: ast.Alias | None) -> str:
    return "" if alias is None else f" AS {quote_identifier(alias.name)}{_column_list(alias.columns)}"


def _option(option: ast.Option) -> str:
    name = quote_identifier(option.name)
    if option.namespace is not None:
        name = f"{quote_identifier(option.namespace)}.{name}"
    if option.value is None:
        return name
    value = option.value if isinstance(option.value, str) else ", ".join(option.value)
    return f"{name}={quote_string(value)}"


_CALLS = (ast.FunctionCall, ast.Coalesce, ast.NullIf, ast.MinMax, ast.SqlValue, ast.JsonFunction)


def is_call(node: Expression) -> bool:
    """Check whether an expression prints like a function call, and so needs no parentheses in DDL."""
    return isinstance(node, _CALLS) and not (isinstance(node, ast.FunctionCall) and node.syntax in PARENTHESISED_SYNTAX)


class Deparser(ExpressionDeparser):
    """Extends `ExpressionDeparser` to queries and DML statements."""

    __slots__ = ()

    def _line(self, text: str, plus: int) -> str:
        """Return a clause with the separator that precedes it. A layout on several lines indents it by `plus`."""
        return " " + text

    def _items(self, texts: list[str]) -> str:
        return ", ".join(texts)

    def query(self, query: Select) -> str:
        """Format a query on one line, without a semicolon."""
        parts = []
        if query.with_ is not None:
            parts.append(self._with(query.with_))
        if query.operation is not None:
            assert query.left is not None
            assert query.right is not None
            word = query.operation.upper() + (" ALL" if query.all_rows else "")
            parts.append(f"{self._branch(query.left, query)} {word} {self._branch(query.right, query)}")
        else:
            parts.append(self._select(query))
        return " ".join(parts) + self._final_clauses(query)

    def _final_clauses(self, query: Select) -> str:
        text = self._line("ORDER BY " + self._sort_items(query.order_by), 2) if query.order_by else ""
        if query.offset is not None:
            text += self._line("OFFSET " + self._operand(query.offset), 1)
        if query.limit is not None and query.with_ties:
            text += self._line(f"FETCH FIRST ({self.expression(query.limit)}) ROWS WITH TIES", 1)
        elif query.limit is not None:
            text += self._line("LIMIT " + self._operand(query.limit), 1)
        return text + "".join([self._line(_locking(each), 1) for each in query.locking])

    def _branch(self, query: Select, parent: Select) -> str:
        """Format one side of a set operation, in parentheses if its clauses or precedence require them."""
        text = self.query(query)
        own = query.order_by or query.limit or query.offset or query.locking or query.with_
        same = (query.operation, query.all_rows) == (parent.operation, parent.all_rows) and query is parent.left
        return f"({text})" if own or (query.operation is not None and not same) else text

    def _with(self, with_: ast.With) -> str:
        tables = ", ".join(self._common_table(table) for table in with_.tables)
        return f"WITH {'RECURSIVE ' if with_.recursive else ''}{tables}"

    def _common_table(self, table: ast.CommonTable) -> str:
        text = quote_identifier(table.name) + _column_list(table.columns) + " AS "
        if table.materialized is not None:
            text += "MATERIALIZED " if table.materialized else "NOT MATERIALIZED "
        return f"{text}({self.row_statement(table.query)}){self._traversals(table)}"

    def _traversals(self, table: ast.CommonTable) -> str:
        text = ""
        for clause in table.traversals:
            keys = ", ".join(map(quote_identifier, clause.columns))
            if clause.mark is None:
                text += f" SEARCH {clause.kind.upper()} FIRST BY {keys} SET "
            else:
                values = " TO {} DEFAULT {}".format(*map(self.expression, clause.values)) if clause.values else ""
                text += f" CYCLE {keys} SET {quote_identifier(clause.mark)}{values} USING "
            text += quote_identifier(clause.path)
        return text

    def _select(self, query: Select) -> str:
        """Format a plain SELECT or VALUES, without WITH, ORDER BY and LIMIT.

        Each clause that is present adds its text. The numbers are the indentations of pg_get_viewdef's layout.
        """
        if query.values is not None:
            return "VALUES " + ", ".join(f"({','.join(map(self.expression, row))})" for row in query.values)
        text = "SELECT"
        if query.distinct is not None:  # An empty list is DISTINCT without ON.
            text += " DISTINCT" + (f" ON ({self._list(query.distinct)})" if query.distinct else "")
        if query.targets:
            text += self._select_list(query.targets)
        if query.into is not None:
            word = {"permanent": "", "temporary": "TEMPORARY TABLE ", "unlogged": "UNLOGGED TABLE "}
            text += f" INTO {word[query.into.persistence]}{relation(query.into.relation)}"

        if query.from_:
            text += self._line("FROM " + self._from_list(query.from_), 3)
        if query.where is not None:
            text += self._line("WHERE " + self.expression(query.where), 2)
        if query.group_by:
            items = ", ".join(self._sortable(item) for item in query.group_by)
            text += self._line(f"GROUP BY {'DISTINCT ' if query.group_distinct else ''}{items}", 2)
        if query.having is not None:
            text += self._line("HAVING " + self.expression(query.having), 1)
        if query.windows:
            named = (f"{quote_identifier(window.name or '')} AS {self._window(window)}" for window in query.windows)
            text += self._line("WINDOW " + ", ".join(named), 2)
        return text

    def _select_list(self, targets: list[Target]) -> str:
        return " " + self._targets(targets)

    def _targets(self, targets: list[Target]) -> str:
        return self._items([self._target(target) for target in targets])

    def _target(self, target: Target) -> str:
        text = self.expression(target.expression)
        return text if target.alias is None else f"{text} AS {quote_identifier(target.alias)}"

    def _from_list(self, items: list[FromItem]) -> str:
        return self._items([self._from_item(item) for item in items])

    def _from_item(self, item: FromItem) -> str:
        if isinstance(item, ast.TableItem):
            return self._table(item)
        if isinstance(item, ast.SubqueryItem):
            return f"{'LATERAL ' if item.lateral else ''}({self.query(item.query)}){_from_alias(item.alias)}"
        if isinstance(item, ast.FunctionItem):
            return self._function_item(item)
        if isinstance(item, ast.JoinItem):
            text = self._join(item)
            bare = self.pretty and item.alias is None
            return text if bare else f"({text}){_from_alias(item.alias)}"
        raise TypeError(f"no text form for {type(item).__name__}")

    def _table(self, item: ast.TableItem) -> str:
        text = ("ONLY " if item.only else "") + relation(item.relation) + _from_alias(item.alias)
        sample = item.sample
        if sample is not None:
            text += f" TABLESAMPLE {qualified(sample.method.names)} ({self._list(sample.arguments)})"
            if sample.repeatable is not None:
                text += f" REPEATABLE ({self.expression(sample.repeatable)})"
        return text

    def _record_columns(self, columns: list[ast.RecordColumn]) -> str:
        def one(column: ast.RecordColumn) -> str:
            collation = f" COLLATE {qualified(column.collation)}" if column.collation else ""
            return f"{quote_identifier(column.name)} {self.type_name(column.type)}{collation}"

        return f"({', '.join(one(column) for column in columns)})"

    def _modified_table(self, item: ast.TableItem) -> str:
        """Format the target of UPDATE, DELETE or MERGE. AS is always printed, since some aliases need it."""
        return ("ONLY " if item.only else "") + relation(item.relation) + _alias(item.alias)

    def _function_item(self, item: ast.FunctionItem) -> str:
        calls = []
        for call in item.calls:
            text = self.expression(call.call)
            if isinstance(call.call, ast.Cast):
                text = f"CAST({self.expression(call.call.operand)} AS {self.type_name(call.call.type)})"
            calls.append(text + (f" AS {self._record_columns(call.columns)}" if call.columns else ""))
        text = f"ROWS FROM({', '.join(calls)})" if item.rows_from else calls[0]
        if item.lateral:
            text = "LATERAL " + text
        if item.ordinality:
            text += " WITH ORDINALITY"
        if item.columns:
            name = f" {quote_identifier(item.alias.name)}" if item.alias is not None else ""
            return f"{text} AS{name} {self._record_columns(item.columns)}"
        return text + _from_alias(item.alias)

    def _join(self, item: ast.JoinItem) -> str:
        right = self._from_item(item.right)
        if self.pretty and isinstance(item.right, ast.JoinItem) and item.right.alias is None:
            right = f"({right})"
        word = {"inner": "JOIN", "left": "LEFT JOIN", "right": "RIGHT JOIN", "full": "FULL JOIN"}[item.kind]
        if item.natural:
            word = f"NATURAL {word}"
        elif item.using:
            right += f" USING {_column_list(item.using)}"
            right += f" AS {quote_identifier(item.using_alias)}" if item.using_alias is not None else ""
        elif item.condition is not None:
            right += f" ON {self._join_condition(item.condition)}"
        else:
            word = "CROSS JOIN"
        return self._from_item(item.left) + self._line(f"{word} {right}", 5)

    def _join_condition(self, condition: Expression) -> str:
        return f"({self.expression(condition)})"

    def row_statement(self, statement: ast.Statement) -> str:
        """Format a query, INSERT, UPDATE, DELETE or MERGE. Raise 0A000 for any other statement."""
        if isinstance(statement, Select):
            return self.query(statement)
        if isinstance(statement, ast.Insert):
            text = self._insert(statement)
        elif isinstance(statement, ast.Update):
            text = f"UPDATE {self._modified_table(statement.target)} SET {self._assignments(statement.assignments)}"
            if statement.from_:
                text += " FROM " + self._from_list(statement.from_)
            text += self._where(statement.where) + self._returning(statement)
        elif isinstance(statement, ast.Delete):
            text = f"DELETE FROM {self._modified_table(statement.target)}"
            if statement.using:
                text += " USING " + self._from_list(statement.using)
            text += self._where(statement.where) + self._returning(statement)
        elif isinstance(statement, ast.Merge):
            text = f"MERGE INTO {self._modified_table(statement.target)} USING {self._from_item(statement.source)}"
            text += f" ON ({self.expression(statement.condition)})"
            text += "".join(" " + self._merge_when(when) for when in statement.whens) + self._returning(statement)
        else:
            raise SqlError("0A000", f"deparsing of {type(statement).__name__} is not supported")
        return text if statement.with_ is None else f"{self._with(statement.with_)} {text}"

    def _where(self, where: Expression | None) -> str:
        return "" if where is None else " WHERE " + self.expression(where)

    def _returning(self, statement: ast.Insert | ast.Update | ast.Delete | ast.Merge) -> str:
        if not statement.returning:
            return ""
        aliases = ", ".join([f"{each.kind.upper()} AS {quote_identifier(each.name)}" for each in statement.row_aliases])
        return " RETURNING " + (f"WITH ({aliases}) " if aliases else "") + self._targets(statement.returning)

    def _insert_column(self, column: ast.InsertColumn) -> str:
        text = quote_identifier(column.name)
        for step in column.steps:
            text += f".{quote_identifier(step)}" if isinstance(step, str) else self._indexes([step])
        return text

    def _insert_columns(self, columns: list[ast.InsertColumn]) -> str:
        return f"({', '.join(self._insert_column(column) for column in columns)})"

    def _assignments(self, assignments: list[ast.Assignment]) -> str:
        def one(assignment: ast.Assignment) -> str:
            value = self.expression(assignment.value)
            if assignment.multiple:
                return f"{self._insert_columns(assignment.columns)} = {value}"
            return f"{self._insert_column(assignment.columns[0])} = {value}"

        return ", ".join(one(assignment) for assignment in assignments)

    def _insert(self, statement: ast.Insert) -> str:
        text = f"INSERT INTO {relation(statement.relation)}{_alias(statement.alias)}"
        if statement.columns:
            text += " " + self._insert_columns(statement.columns)
        if statement.overriding is not None:
            text += f" OVERRIDING {statement.overriding.upper()} VALUE"
        text += " DEFAULT VALUES" if statement.query is None else " " + self.query(statement.query)
        conflict = statement.on_conflict
        if conflict is not None:
            text += " ON CONFLICT"
            target = conflict.target
            if target is not None and target.constraint is not None:
                text += f" ON CONSTRAINT {quote_identifier(target.constraint)}"
            elif target is not None:
                text += f" ({', '.join(self.index_element(element) for element in target.elements)})"
                text += self._where(target.where)
            if conflict.assignments is None:
                text += " DO NOTHING"
            else:
                text += f" DO UPDATE SET {self._assignments(conflict.assignments)}{self._where(conflict.where)}"
        return text + self._returning(statement)

    def _merge_when(self, when: ast.MergeWhen) -> str:
        text = f"WHEN {'' if when.matched else 'NOT '}MATCHED{' BY SOURCE' if when.by_source else ''}"
        if when.condition is not None:
            text += f" AND {self._operand(when.condition)}"
        if when.action == "nothing":
            return text + " THEN DO NOTHING"
        if when.action == "delete":
            return text + " THEN DELETE"
        if when.action == "update":
            return f"{text} THEN UPDATE SET {self._assignments(when.assignments)}"
        text += " THEN INSERT"
        if when.columns:
            text += " " + self._insert_columns(when.columns)
        if when.overriding is not None:
            text += f" OVERRIDING {when.overriding.upper()} VALUE"
        return text + (" DEFAULT VALUES" if when.values is None else f" VALUES ({self._list(when.values)})")

    def index_element(self, element: ast.IndexElement) -> str:
        """Format an index column or expression as pg_get_indexdef does.

        Expressions other than function calls are parenthesized.
        """
        if element.name is not None:
            text = quote_identifier(element.name)
        else:
            assert element.expression is not None
            text = self.expression(element.expression)
            if not is_call(element.expression):
                text = f"({text})"
        if element.collation:
            text += f" COLLATE {qualified(element.collation)}"
        if element.opclass:
            text += f" {qualified(element.opclass)}"
            if element.opclass_options:
                text += f" ({', '.join(_option(option) for option in element.opclass_options)})"
        if element.descending:
            text += " DESC"
        if element.nulls_first is not None and element.nulls_first != element.descending:
            text += " NULLS FIRST" if element.nulls_first else " NULLS LAST"
        return text


def deparse_expression(node: Expression, *, pretty: bool = False) -> str:
    """Format an expression as pg_get_expr does."""
    return Deparser(pretty=pretty).expression(node)


def deparse_query(query: Select) -> str:
    """Format a query on one line, without a semicolon."""
    return Deparser().query(query)


def deparse_row_statement(statement: ast.Statement, *, pretty: bool = False) -> str:
    """Format a query, INSERT, UPDATE, DELETE or MERGE. Raise 0A000 for any other statement."""
    return Deparser(pretty=pretty).row_statement(statement)
