"""Prints an SQL-standard function body as PostgreSQL does: with implicit casts, typed literals and qualified names.

The catalog stores the body nearly as it was written. Binding it tells what PostgreSQL would add.
"""

from __future__ import annotations

from contextlib import suppress

from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql import binder
from frontend.sql.binder.column_names import NO_NAME
from frontend.sql.binder.references import parameters_of
from frontend.sql.binder.statement import ResolvedShorthand
from frontend.sql.deparse.layout import LayoutDeparser, name_targets
from frontend.sql.deparse.statements import Deparser
from frontend.sql.deparse.stored_text import private_tree
from frontend.sql.parser import ast
from frontend.sql.parser.nonstandard_strings import as_shown
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.walk import expressions_of
from frontend.sql.system_catalog.object_ddl import remove_visible_schemas, shortened
from frontend.sql.system_catalog.operator_schemas import Inspection, qualify_operators
from storage.catalog.objects import Routine

_SHOW_CASTS = (logical.Call, logical.CaseExpression, logical.Coalesce, logical.MinMax)
"""The expressions whose operands are printed with their implicit casts."""
_KEYWORD_ARGUMENTS = {"extract": 0, "normalize": 1, "is normalized": 1}
"""The index of the argument that is written as a keyword, by call syntax."""


def standard_body(context: Context, routine: Routine) -> str:
    """Return the text of a RETURN or BEGIN ATOMIC body, for the session's search path."""
    statements = private_tree(context.catalog, routine.body, "body")
    for statement in statements:
        qualify_operators(context, statement, variables=parameters_of(routine, statement))
        with suppress(SqlError):  # A definition that can no longer be bound must still be printed.
            _Speller(context, routine, statement).spell_out(statement)
        remove_visible_schemas(context, statement)
    if routine.body.startswith("RETURN") and isinstance(statements[0], ast.Select):
        text = "RETURN " + Deparser(is_one_line=True).expression(statements[0].targets[0].expression)
    else:
        text = "".join(["BEGIN ATOMIC\n", *[f"{_statement_text(each)};\n" for each in statements], "END"])
    return as_shown(context, shortened(context, text))


def _statement_text(statement: ast.Statement) -> str:
    if not isinstance(statement, ast.Select) or any(
        isinstance(each, ast.Select) and each.locking for each in ast.nodes(statement)
    ):
        return " " + Deparser().row_statement(statement)
    deparser = LayoutDeparser()
    deparser.indentation = 1
    return deparser.query(statement)


class _Speller:
    """Binds one statement of a body, and writes what the binder has inferred into its syntax tree."""

    def __init__(self, context: Context, routine: Routine, statement: ast.Statement) -> None:
        self._routine, self._has_target = routine, not isinstance(statement, ast.Select)
        self._binding = binding = Inspection(context, parameters_of(routine, statement))
        self._spelling = binding.spelling = ResolvedShorthand()
        binder.bind_statement(binding, statement)

    def spell_out(self, statement: ast.Statement) -> None:
        """Edit the statement in place."""
        for reference, qualifier, _ in self._spelling.columns:
            reference.names = [qualifier, reference.names[-1]]
        if isinstance(statement, ast.Select):
            name_targets(statement)
            for target in statement.targets:
                target.alias = None if target.alias == NO_NAME else target.alias
        for node in ast.nodes(statement):
            if isinstance(node, ast.Select):
                self._name_function_columns(node)
        self._spelled(statement, None)

    def _name_function_columns(self, node: ast.Select) -> None:
        found = self._spelling.values.get(id(node.targets[0].expression)) if node.targets else None
        columns = {item.name: [each.name for each in item.columns] for item in found[1].namespace} if found else {}
        for item in node.from_:
            if isinstance(item, ast.FunctionItem) and item.alias is not None and not item.columns:
                item.alias.columns = item.alias.columns or columns.get(item.alias.name, [])

    def _spelled(self, node: object, parent: logical.Expression | None) -> object:
        """Return the replacement for a part of the tree. `parent` is the bound form of the enclosing expression."""
        if isinstance(node, list):
            return [self._spelled(item, parent) for item in node]

        # A string literal gets a cast to the type that the binder chose, unless it already has one.
        if not isinstance(node, ast.Node) or (isinstance(node, ast.Cast) and isinstance(node.operand, ast.Constant)):
            return node
        if isinstance(node, ast.Constant) and node.kind == "string" and node.position in self._spelling.literals:
            return self._cast(node, self._spelling.literals[node.position][0])
        _, query, value = self._spelling.values.get(id(node), (node, None, None))
        # An argument that is printed as a keyword, such as EXTRACT's field, must stay bare.
        if isinstance(node, ast.FunctionCall) and node.syntax in _KEYWORD_ARGUMENTS:
            for keyword in node.arguments[_KEYWORD_ARGUMENTS[node.syntax] :][:1]:
                self._spelling.literals.pop(keyword.position, None)

        inner = value if isinstance(node, ast.Expression) else parent
        for name in node.__struct_fields__:
            setattr(node, name, self._spelled(getattr(node, name), inner))
        if not isinstance(node, ast.Expression) or value is None:
            return node

        # A parameter is qualified if a table is in scope at any level, since a column could have its name.
        if isinstance(node, ast.ColumnReference | ast.Parameter):
            has_tables = self._has_target
            while query is not None:
                has_tables, query = has_tables or bool(query.namespace), query.parent
            node = self._parameter(node, value, is_qualified=has_tables)

        # If the bound parent has an implicit cast around this very value, make it explicit.
        for operand in expressions_of(parent) if isinstance(parent, _SHOW_CASTS) else ():
            if isinstance(operand, logical.Cast) and operand.implicit:
                inputs = expressions_of(operand.operand) if operand.path.function else [operand.operand]
                if [id(each) for each in inputs] == [id(value)]:
                    return self._cast(node, operand.type)
        return node

    def _parameter(self, node: ast.Expression, value: logical.Expression, *, is_qualified: bool) -> ast.Expression:
        """Return the reference to a named parameter or its field as PostgreSQL writes it, and others unchanged."""
        whole = value.operand if isinstance(value, logical.FieldSelect) else value
        name = self._routine.inputs[whole.number - 1].name if isinstance(whole, logical.ParameterRef) else ""
        if not name or (isinstance(node, ast.ColumnReference) and node.star):
            return node
        named = ast.ColumnReference(names=[self._routine.name, name] if is_qualified else [name])
        if whole is not value and isinstance(node, ast.ColumnReference):
            return ast.FieldSelection(operand=named, name=node.names[-1])
        return named

    def _cast(self, node: ast.Expression, type_oid: int) -> ast.Expression:
        types = self._binding.types
        if types.fact(type_oid).kind in "pc":
            return node
        typed = parse_expression(f"NULL::{types.written(type_oid, (), -1)}")
        assert isinstance(typed, ast.Cast)
        return ast.Cast(node, typed.type)
