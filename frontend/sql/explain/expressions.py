"""Formatting of plan expressions as PostgreSQL's EXPLAIN prints them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from frontend.builtin.extensions import EXTENSIONS
from frontend.builtin.keywords import quote_identifier, quote_string
from frontend.builtin.procs import ROUTINE_PREFIX
from frontend.evaluation.context import Context
from frontend.sql.binder.types import Types
from frontend.sql.plan import logical, walk
from frontend.sql.plan.logical import COMMUTED
from frontend.sql.plan.walk import references
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from frontend.types.registry import format_type, type_by_oid
from storage.catalog.catalog import Catalog

_NO_COLUMNS: frozenset[int] = frozenset()
_DEPTH_MAX = 40
"""Computed columns are expanded to their expressions up to this depth, and printed by name beyond it."""


class ExpressionFormatter:
    """Formats the expressions of one plan.

    Args:
        context: Supplies the output formats of constants.
        is_verbose: Qualify columns with their relation's name, as VERBOSE does.
    """

    def __init__(self, plan: logical.Plan, catalog: Catalog | None, context: Context, is_verbose: bool) -> None:
        self._catalog = catalog
        self._context = context
        self._is_verbose = is_verbose
        self._names: dict[int, str] = {}
        self._relations: dict[int, str] = {}
        self._defined: dict[int, logical.Expression | logical.AggregateCall | logical.WindowCall] = {}
        self._subplans: dict[int, int] = {}
        self._own = _NO_COLUMNS
        self._is_qualified = False
        self._depth = 0
        relations = 0
        for item in walk.walk(plan):
            if not isinstance(item, logical.Plan):
                continue
            if isinstance(item, logical.Scan | logical.VirtualScan | logical.CteScan | logical.FunctionScan):
                relations += 1
                for column in item.columns:
                    self._names[column.id] = column.name
                    self._relations[column.id] = item.alias or ""
                continue
            for column in item.columns:
                self._names.setdefault(column.id, column.name)
            self._defined.update(_definitions(item))
        self._has_several = relations > 1

    def subplan(self, expression: logical.Expression) -> int:
        """Return the SubPlan number of a subquery, assigning the next one on first use."""
        # An Index Cond is shown as it was before its subqueries were planned. Their result columns stay the same.
        key = id(expression)
        if isinstance(expression, logical.ScalarSubquery | logical.ArraySubquery):
            key = expression.plan.columns[0].id
        return self._subplans.setdefault(key, len(self._subplans) + 1)

    def condition(self, expression: logical.Expression, own: frozenset[int] = _NO_COLUMNS) -> str:
        """Format a condition or key of a plan node.

        Args:
            own: IDs of the columns that the node scans or groups by, which need no qualification.
        """
        self._own, self._is_qualified = own, self._has_several or self._is_verbose
        return self._text(expression)

    def index_condition(self, expression: logical.Expression, own: frozenset[int]) -> str:
        """Format an index condition, commuted if necessary so that the indexed column comes first."""
        if isinstance(expression, logical.Call) and expression.operator in COMMUTED and len(expression.arguments) == 2:
            left, right = expression.arguments
            if references(right) & own and not references(left) & own:
                other = COMMUTED[expression.operator]
                return f"({self.condition(right, own)} {other} {self.condition(left, own)})"
        return self.condition(expression, own)

    def output(self, expression: logical.Expression) -> str:
        """Format an output expression of a plan node."""
        self._own, self._is_qualified = _NO_COLUMNS, self._has_several
        return self._text(expression)

    def output_column(self, column: logical.Column) -> str:
        """Format an output column that the node passes through without computing it."""
        self._own, self._is_qualified = _NO_COLUMNS, self._has_several
        return self._column(column.id)

    def sort_key(self, key: logical.SortKey) -> str:
        """Format an ORDER BY item."""
        text = self.condition(key.expression)
        if not isinstance(key.expression, logical.ColumnRef | logical.Constant) and not text.startswith("("):
            text = f"({text})"
        if key.descending:
            return f"{text} DESC" + ("" if key.nulls_first else " NULLS LAST")
        return f"{text} NULLS FIRST" if key.nulls_first else text

    def aggregate(self, call: logical.AggregateCall, own: frozenset[int]) -> str:
        """Format an aggregate call. `own` is as for `condition`."""
        self._own, self._is_qualified = own, self._has_several or self._is_verbose
        return self._aggregate(call)

    def _column(self, identity: int) -> str:
        defined = self._defined.get(identity)
        if defined is not None and self._depth < _DEPTH_MAX:
            self._depth += 1
            if isinstance(defined, logical.AggregateCall):
                text = self._aggregate(defined)
            elif isinstance(defined, logical.WindowCall):
                text = f"{self._call(defined.signature, defined.arguments, defined.star)} OVER (?)"
            else:
                text = self._text(defined)
            self._depth -= 1
            return text if isinstance(defined, logical.ColumnRef) or identity in self._own else f"({text})"
        name = self._names.get(identity)
        if name is None:
            return "?column?"
        relation = self._relations.get(identity, "")
        if relation and self._is_qualified and (self._is_verbose or identity not in self._own):
            return f"{quote_identifier(relation)}.{quote_identifier(name)}"
        return quote_identifier(name)

    def _call(self, signature: str, arguments: Sequence[logical.Expression], star: bool = False) -> str:
        inner = "*" if star else ", ".join([self._text(item) for item in arguments])
        return f"{function_name(signature)}({inner})"

    def _aggregate(self, call: logical.AggregateCall) -> str:
        inner = "*" if call.star else ", ".join([self._text(item) for item in (*call.direct, *call.arguments)])
        if call.distinct:
            inner = f"DISTINCT {inner}"
        order = ", ".join([self._text(key.expression) + (" DESC" if key.descending else "") for key in call.order_by])
        text = f"{function_name(call.signature)}({inner}"
        if call.within_group:
            text = f"{self._call(call.signature, call.direct)} WITHIN GROUP (ORDER BY {order}"
        elif order:
            text += f" ORDER BY {order}"
        return f"{text})" + (f" FILTER (WHERE {self._text(call.filter)})" if call.filter is not None else "")

    def _text(self, expression: logical.Expression) -> str:
        if isinstance(expression, logical.ColumnRef):
            return self._column(expression.id)
        if isinstance(expression, logical.Collate | logical.ApplyTypmod):
            return self._text(expression.operand)
        if isinstance(expression, logical.ParameterRef):
            return f"${expression.number}"
        if isinstance(expression, logical.Constant):
            return self._constant(expression.type, expression.value)

        if isinstance(expression, logical.Call):
            arguments = [self._text(argument) for argument in expression.arguments]
            if expression.operator and len(arguments) == 2:
                return f"({arguments[0]} {expression.operator} {arguments[1]})"
            if expression.operator:
                return f"({expression.operator} {arguments[0]})"
            return f"{function_name(expression.signature)}({', '.join(arguments)})"
        # As in PostgreSQL, an implicit conversion is hidden, but a relabeling such as `(name)::text` is shown.
        if isinstance(expression, logical.Cast):
            operand = self._text(expression.operand)
            if expression.implicit and expression.path.method != "binary":
                return operand
            return f"({operand})::{self._type(expression.type)}"

        # Every operator and test has its own parentheses, so precedence never matters.
        if isinstance(expression, logical.BooleanOperation):
            return f"({f' {expression.operator.upper()} '.join([self._text(item) for item in expression.arguments])})"
        if isinstance(expression, logical.Not):
            return f"(NOT {self._text(expression.operand)})"
        if isinstance(expression, logical.NullTest):
            return f"({self._text(expression.operand)} IS {'NOT ' if expression.negated else ''}NULL)"
        if isinstance(expression, logical.JsonTest):
            kind = "" if expression.kind == "value" else f" {expression.kind.upper()}"
            return f"({self._text(expression.operand)} IS JSON{kind}{' WITH UNIQUE KEYS' * expression.unique_keys})"
        if isinstance(expression, logical.InList):
            how = "<> ALL" if expression.negated else "= ANY"
            return f"({self._text(expression.operand)} {how} ({self._list(expression.items)}))"
        if isinstance(expression, logical.Quantified):
            operator = expression.comparison.operator if isinstance(expression.comparison, logical.Call) else "="
            how = "ALL" if expression.all else "ANY"
            return f"({self._text(expression.operand)} {operator} {how} ({self._text(expression.array)}))"

        # A subquery's plan is printed separately. An uncorrelated one is an InitPlan, which shows as a parameter.
        if isinstance(expression, walk.SUBQUERIES):
            number = self.subplan(expression)
            if isinstance(expression, logical.QuantifiedSubquery):
                return f"(hashed SubPlan {number})"
            return f"(SubPlan {number})" if walk.free_columns(expression.plan) else f"${number - 1}"
        return self._construct(expression)

    def _listed(self, items: Sequence[logical.Expression]) -> str:
        return ", ".join([self._text(item) for item in items])

    def _construct(self, expression: logical.Expression) -> str:
        """Format an expression that has special syntax, such as CASE, ROW or ARRAY."""
        text, listed = self._text, self._listed
        match expression:
            case logical.RowComparison(left=left, right=right, operator=operator):
                return f"(ROW({listed(left)}) {operator} ROW({listed(right)}))"
            case logical.RowConstructor(fields=fields):
                return f"ROW({listed(fields)})"
            case logical.ArrayConstructor(elements=elements):
                return f"ARRAY[{listed(elements)}]"
            case logical.MinMax(arguments=arguments, greatest=greatest):
                return f"{'GREATEST' if greatest else 'LEAST'}({listed(arguments)})"
            case logical.NullIf():
                return f"NULLIF({listed([expression.left, expression.right])})"
            case logical.BooleanTest(operand=operand, test=test, negated=negated):
                return f"({text(operand)} IS {'NOT ' * negated}{test.upper()})"
            case logical.DistinctTest():
                distinct = f"({text(expression.left)} IS DISTINCT FROM {text(expression.right)})"
                return f"(NOT {distinct})" if expression.negated else distinct
            case logical.CaseExpression():
                return self._case(expression)
            # Fields are shown by number, like those of an anonymous record.
            case logical.FieldSelect(operand=operand, index=index):
                return f"({text(operand)}).f{index + 1}"
            case logical.Subscript() | logical.SubscriptAssign():
                return self._subscript(expression)
            case logical.JsonBuild(kind=kind, arguments=arguments):
                return f"{'JSON_OBJECT' if kind == 'object' else 'JSON_ARRAY'}({listed(arguments)})"
            case logical.SetReturningCall(signature=signature, arguments=arguments):
                return self._call(signature, arguments)

        # Any other node, such as COALESCE, is shown as a call that is named after its class.
        return f"{type(expression).__name__.upper()}({listed(list(walk.expressions_of(expression)))})"

    def _case(self, case: logical.CaseExpression) -> str:
        words = ["CASE"] if case.operand is None else ["CASE", self._text(case.operand)]
        for condition, result in case.branches:
            if case.operand is not None and isinstance(condition, logical.Call):
                condition = condition.arguments[1]  # the first argument is the CASE operand
            words += ["WHEN", self._text(condition), "THEN", self._text(result)]
        return " ".join([*words, "ELSE", self._text(case.otherwise), "END"])

    def _subscript(self, expression: logical.Subscript | logical.SubscriptAssign) -> str:
        written = self._text(expression.operand)
        if not isinstance(expression.operand, logical.ColumnRef):
            written = f"({written})"
        for ends in expression.subscripts:
            texts = ["" if end is None else self._text(end) for end in ends]
            written += f"[{':'.join(texts) if expression.slice else texts[1] or texts[0]}]"
        if isinstance(expression, logical.SubscriptAssign):
            return f"{written} := {self._text(expression.value)}"
        return written

    def _list(self, items: Sequence[logical.Expression]) -> str:
        constants = [item.value for item in items if isinstance(item, logical.Constant)]
        array = type_by_oid(items[0].type).array
        if len(constants) < len(items) or not array:
            return f"ARRAY[{', '.join([self._text(item) for item in items])}]"
        return self._constant(array, constants)

    def _constant(self, kind: int, value: Any) -> str:
        """Format a constant as ruleutils.c does: a number is unquoted if it would parse as the same type."""
        if value is None:
            return f"NULL::{self._type(kind)}"
        if value is True or value is False:
            return str(value).lower()
        if kind == oids.INT4 and value >= 0:
            return str(value)
        text = type_by_oid(kind).output(value, self._context)
        if kind == oids.NUMERIC and text[0].isdigit() and "." in text:
            return text
        return quote_string(text) + ("" if kind == oids.UNKNOWN else f"::{self._type(kind)}")

    def _type(self, oid: int) -> str:
        if oid in pg_type_rows():
            return format_type(oid)
        catalog = self._catalog
        return "record" if catalog is None or catalog.user_type(oid) is None else Types(catalog).name(oid)


def _definitions(node: logical.Plan) -> dict[int, Any]:
    """Return the expressions or calls that compute a node's columns, by column ID."""
    columns = [column.id for column in node.columns]
    made: Sequence[Any] = ()
    if isinstance(node, logical.Project):
        made = node.expressions
    elif isinstance(node, logical.Aggregate):
        made = (*node.keys, *node.aggregates)
    elif isinstance(node, logical.Window):
        columns, made = columns[len(columns) - len(node.calls) :], node.calls
    return {
        identity: item
        for identity, item in zip(columns, made, strict=False)
        if not (isinstance(item, logical.ColumnRef) and item.id == identity)
    }


def function_name(signature: str) -> str:
    """Return the name in the signature of a call, without an extension's prefix, which would look like a schema."""
    name = signature.partition("(")[0]
    prefix, _, member = name.partition(".")
    return member if member and prefix in EXTENSIONS else name.removeprefix(ROUTINE_PREFIX)
