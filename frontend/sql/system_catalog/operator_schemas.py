"""Adds the schemas of extension operators to stored SQL text that is being printed.

Stored text has no such schemas, because Boreal finds its operators under any search path. PostgreSQL does not, and
pg_dump's scripts run with an empty one. Only binding the text tells which operators it uses. Syntax that has no place
for a schema, such as LIKE, is first replaced by the operators that it stands for.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from copy import deepcopy
from itertools import count

from frontend.builtin.installed_extensions import schema_of
from frontend.builtin.keywords import quote_identifier
from frontend.builtin.procs import Operator
from frontend.evaluation.context import Context
from frontend.sql.binder import bind_stored
from frontend.sql.binder.definitions import casts_of
from frontend.sql.binder.resolution import resolve_operator
from frontend.sql.binder.statement import ResolvedShorthand, StatementBinding, Variables
from frontend.sql.binder.stored_expressions import STORED_PATH
from frontend.sql.deparse.statements import deparse_expression
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.system_catalog import registry
from storage.catalog.objects import Domain, Table, View


class Inspection(StatementBinding):
    """A binding that records the schemas of operators by text position, with None for those in the search path."""

    def __init__(self, context: Context, variables: Variables | None = None) -> None:
        super().__init__(context.catalog, STORED_PATH, registry, context, variables=variables)
        self.row_security = False
        # Stored names need no USAGE on their schemas. In a routine's body, `variables` says so.
        self.view_depth = self._own_depth = 0 if variables else 1
        self.schemas: dict[int, set[str | None]] = {}

    def use_operator(self, operator: Operator, position: int) -> None:
        if self.view_depth == self._own_depth:
            schema = "pg_catalog" if operator.name == operator.symbol else schema_of(self.catalog, operator.name)
            is_visible = schema == "pg_catalog" or schema in self.context.search_path
            self.schemas.setdefault(position, set()).add(None if is_visible else schema)


def _has_hidden_extensions(context: Context) -> bool:
    catalog = context.catalog
    return any(schema_of(catalog, name) not in context.search_path for name in catalog.extensions)


def resolved_names(context: Context, query: ast.Select, stored: str) -> ResolvedShorthand:
    """Bind the tree of a stored query, and return what its expressions mean, as far as it can still be bound."""
    binding = Inspection(context)
    binding.casts = casts_of(context.catalog, stored)
    spelling = binding.spelling = ResolvedShorthand()
    bind_stored(binding, None, query)
    return spelling


def qualify_operators(
    context: Context, tree: ast.Node, holder: Table | View | Domain | None = None, variables: Variables | None = None
) -> bool:
    """Qualify the operators below the root of a stored statement or expression, in place. Return whether any was.

    Args:
        holder: The object whose columns an expression uses.
        variables: The parameters of the routine whose body has the statement.
    """
    if not _has_hidden_extensions(context):
        return False
    positions = count(-1, -1)  # for new operators, because the text has only positive ones
    while True:
        binding = Inspection(context, variables)
        bind_stored(binding, holder, tree)  # A definition that can no longer be bound must still be printed.
        hidden = {position: schemas for position, schemas in binding.schemas.items() if any(schemas)}
        if not hidden or not _Expansion(hidden, positions).apply(tree):
            break
    for node in ast.nodes(tree) if hidden else ():
        if (
            isinstance(node, ast.Operator | ast.Quantified | ast.OperatorName)
            and len(hidden.get(node.position, ())) == 1
        ):
            (node.schema,) = hidden[node.position]
    return bool(hidden)


def with_qualified_operators(context: Context, text: str, holder: Table | View | Domain | None) -> str:
    """Return stored expressions, separated by commas, with the schemas of operators outside the search path."""
    if _has_hidden_extensions(context) and qualify_operators(context, row := parse_expression(f"ROW({text})"), holder):
        assert isinstance(row, ast.Row)
        return ", ".join(map(deparse_expression, row.elements))
    return text


def operator_text(context: Context, name: str, type_oid: int) -> str:
    """Return the name of an existing operator between two values of a type, with its schema if that is necessary."""
    binding = Inspection(context)
    binding.casts = {}
    resolve_operator(binding, name, type_oid, type_oid, 0)
    (schema,) = binding.schemas[0]
    return name if schema is None else f"OPERATOR({quote_identifier(schema)}.{name})"


class _Expansion:
    """Replaces LIKE, IN, BETWEEN and equality of rows by plain operators, where they use one that needs a schema."""

    def __init__(self, hidden: Container[int], positions: Iterator[int]) -> None:
        self._hidden, self._positions = hidden, positions
        self._has_changed = False

    def apply(self, tree: ast.Node) -> bool:
        """Edit the tree below its root, and return whether it has changed."""
        for node in list(ast.nodes(tree))[::-1]:  # Operands come first, because they may be copied.
            for name in node.__struct_fields__:
                setattr(node, name, self._replaced(getattr(node, name)))
        return self._has_changed

    def _replaced(self, part: object) -> object:
        if isinstance(part, list):
            return [self._replaced(item) for item in part]
        found = self._expanded(part) if isinstance(part, ast.Expression) and part.position in self._hidden else None
        self._has_changed |= found is not None
        return part if found is None else found

    def _expanded(self, node: ast.Expression) -> ast.Expression | None:
        """Return syntax that implies operators as explicit operator calls, or None for any other node.

        LIKE, IN, BETWEEN and row comparisons have no place for a schema, but their expansions do.
        """
        match node:
            case ast.Like(pattern=pattern):
                if node.kind == "similar" or node.escape is not None:
                    function = "similar_to_escape" if node.kind == "similar" else "like_escape"
                    pattern = ast.FunctionCall([function], [pattern] if node.escape is None else [pattern, node.escape])
                return self._operator(node.operator, node.operand, pattern)
            case ast.In(query=ast.Select()):
                test = ast.Quantified("=", "any", node.operand, query=node.query, position=next(self._positions))
                return ast.BooleanExpression("not", [test]) if node.negated else test
            # A list is an array comparison if its items allow, and otherwise one test each.
            case ast.In(negated=negated):
                name = "<>" if negated else "="
                if len(node.items) > 1 and all(map(_is_typed_literal, node.items)):
                    array, position = ast.ArrayConstructor(node.items), next(self._positions)
                    return ast.Quantified(name, "all" if negated else "any", node.operand, array, position=position)
                return _joined(negated, [self._operator(name, node.operand, item) for item in node.items])
            case ast.Between(negated=negated):
                # NOT BETWEEN inverts the operators and swaps AND with OR. SYMMETRIC also tests the reversed bounds.
                names = ("<", ">") if negated else (">=", "<=")
                ranges = [(node.low, node.high), (node.high, node.low)][: 1 + node.symmetric]
                tests = [
                    list(map(self._operator, names, [node.operand] * 2, bounds, strict=False)) for bounds in ranges
                ]
                return _joined(negated, [_joined(not negated, pair) for pair in tests])
            case ast.Operator(name="=" | "<>", left=ast.Row(elements=left), right=ast.Row(elements=right)) if not any(
                map(ast.is_star, left + right)
            ):
                # Rows are equal if all fields are, and unequal if any field is.
                return _joined(
                    node.name == "=", list(map(self._operator, [node.name] * len(left), left, right, strict=False))
                )
        return None

    def _operator(self, name: str, left: ast.Expression, right: ast.Expression) -> ast.Expression:
        return ast.Operator(name, deepcopy(left), deepcopy(right), position=next(self._positions))


def _joined(needs_all: bool, tests: list[ast.Expression]) -> ast.Expression:
    if len(tests) == 1:
        return tests[0]
    return ast.BooleanExpression("and" if needs_all else "or", tests)


def _is_typed_literal(node: ast.Expression) -> bool:
    return isinstance(node, ast.Cast) and isinstance(node.operand, ast.Constant)
