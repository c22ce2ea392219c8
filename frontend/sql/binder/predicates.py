"""Binding of predicates: IS tests, BETWEEN, IN, LIKE, ANY, ALL and row comparisons.

Each is transformed as in PostgreSQL's grammar and parse_expr.c. BETWEEN becomes two comparisons, and rows are compared
field by field. IN over constants becomes one membership test with a common type; IN over a single item or over columns
becomes equality comparisons.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, cast

from frontend.errors import SqlError
from frontend.sql.binder.calls import call_resolved
from frontend.sql.binder.clauses import check_subquery
from frontend.sql.binder.coercion import can_coerce, coerce, coerce_to, common_type, to_boolean, to_common
from frontend.sql.binder.collations import is_key, over_keys, standing_for
from frontend.sql.binder.expressions import bind, bind_elements, binds
from frontend.sql.binder.operations import (
    apply_operator,
    equality_between,
    leftmost,
    make_operator,
    over_placeholders,
)
from frontend.sql.binder.resolution import resolve_operator
from frontend.sql.binder.statement import Query, reference
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk_local
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows


@binds(ast.IsTest)
def bind_is(query: Query, node: ast.IsTest) -> logical.Expression:
    """Bind IS NULL, IS TRUE, IS DISTINCT FROM and the other IS tests, including their negations."""
    if node.kind == "distinct":
        assert node.other is not None
        return _bind_distinct(query, node, node.other)
    operand = bind(query, node.operand)
    position = leftmost(node.position, [operand])
    if node.kind == "null":
        return logical.NullTest(
            type=oids.BOOL,
            operand=operand,
            negated=node.negated,
            row=query.binding.types.is_row(operand.type),
            position=position,
        )
    construct = f"IS {'NOT ' if node.negated else ''}{node.kind.upper()}"
    condition = to_boolean(query.binding, operand, construct)
    return logical.BooleanTest(
        type=oids.BOOL, operand=condition, test=node.kind, negated=node.negated, position=position
    )


def _bind_distinct(query: Query, node: ast.IsTest, other: ast.Expression) -> logical.Expression:
    if isinstance(node.operand, ast.Row) and isinstance(other, ast.Row):
        left, right = bind_elements(query, node.operand.elements), bind_elements(query, other.elements)
        if len(left) != len(right):
            raise SqlError("42601", "unequal number of entries in row expressions", position=node.position)
        parts = [
            make_distinct(query, one, two, node.position, negated=False) for one, two in zip(left, right, strict=True)
        ]
        if not parts:
            return logical.Constant(type=oids.BOOL, value=node.negated, position=node.position)
        result = _combine("or", parts, node.position)
        return logical.Not(type=oids.BOOL, operand=result, position=node.position) if node.negated else result
    left_value, right_value = bind(query, node.operand), bind(query, other)
    return make_distinct(query, left_value, right_value, node.position, node.negated)


def make_distinct(
    query: Query, left: logical.Expression, right: logical.Expression, position: int, negated: bool
) -> logical.Expression:
    """Build `left IS [NOT] DISTINCT FROM right`. With an untyped NULL operand, build a NULL test."""
    for value, tested in ((right, left), (left, right)):
        if isinstance(value, logical.Constant) and value.value is None and value.type == oids.UNKNOWN:
            return logical.NullTest(type=oids.BOOL, operand=tested, negated=not negated, position=position)
    left, right, equality = equality_between(query.binding, left, right, position)
    if equality.type != oids.BOOL:
        raise SqlError("42804", "IS DISTINCT FROM requires = operator to yield boolean", position=position)
    return logical.DistinctTest(
        type=oids.BOOL,
        left=left,
        right=right,
        equality=equality,
        negated=negated,
        position=leftmost(position, [left, right]),
    )


@binds(ast.Between)
def bind_between(query: Query, node: ast.Between) -> logical.Expression:
    """Bind BETWEEN. The operand is bound once per comparison, because PostgreSQL also duplicates it."""

    def compare(name: str, bound: ast.Expression) -> logical.Expression:
        comparison = ast.Operator(name=name, left=node.operand, right=bound, position=node.position)
        return to_boolean(query.binding, bind(query, comparison), "BETWEEN")

    def one_way(low: ast.Expression, high: ast.Expression) -> logical.Expression:
        if node.negated:
            return _combine("or", [compare("<", low), compare(">", high)], node.position)
        return _combine("and", [compare(">=", low), compare("<=", high)], node.position)

    straight = one_way(node.low, node.high)
    if not node.symmetric:
        return straight
    swapped = one_way(node.high, node.low)
    return _combine("and" if node.negated else "or", [straight, swapped], node.position)


def _combine(operator: Literal["and", "or"], parts: Sequence[logical.Expression], position: int) -> logical.Expression:
    if len(parts) == 1:
        return parts[0]
    return logical.BooleanOperation(
        type=oids.BOOL, operator=operator, arguments=tuple(parts), position=leftmost(position, parts)
    )


@binds(ast.Like)
def bind_like(query: Query, node: ast.Like) -> logical.Expression:
    """Bind LIKE, ILIKE or SIMILAR TO as an operator, applying any ESCAPE to the pattern first."""
    operand, pattern = bind(query, node.operand), bind(query, node.pattern)
    escape = [] if node.escape is None else [bind(query, node.escape)]
    if node.kind == "similar" or escape:
        name = "similar_to_escape" if node.kind == "similar" else "like_escape"
        pattern = call_resolved(query, ["pg_catalog", name], [pattern, *escape], node.position)
    return make_operator(query.binding, node.operator, operand, pattern, node.position)


# ── IN, ANY, ALL ────────────────────────────────────────────────────────────────────────────────────────────────────


@binds(ast.In)
def bind_in(query: Query, node: ast.In) -> logical.Expression:
    """Bind [NOT] IN with a list or a subquery."""
    if node.query is not None:
        result = _quantified_query(query, "=", node.operand, node.query, False, node.position)
        if node.negated:
            return logical.Not(type=oids.BOOL, operand=result, position=result.position)
        return result
    if isinstance(node.operand, ast.Row):
        left = bind_elements(query, node.operand.elements)
        operator = "<>" if node.negated else "="
        parts = [
            compare_rows(query, operator, left, bind_elements(query, item.elements), node.position)
            if isinstance(item, ast.Row)
            else make_operator(query.binding, operator, bind(query, node.operand), bind(query, item), node.position)
            for item in node.items
        ]
        return _combine("and" if node.negated else "or", parts, node.position)
    return _bind_in_list(query, node)


def _bind_in_list(query: Query, node: ast.In) -> logical.Expression:
    binding = query.binding
    operand = bind(query, node.operand)
    if (lifted := _in_lifted_list(query, node, operand)) is not None:
        return lifted

    # As in PostgreSQL's transformAExprIn, the items without column references form one list, if there are several and
    # they share a type with the operand. PostgreSQL makes an array of them, so that type must have an array type.
    values = [bind(query, item) for item in node.items]
    plain = [value for value in values if not _has_columns(query, value)]
    parts: list[logical.Expression] = []
    remaining = values
    if len(plain) > 1:
        target = common_type(binding, [operand, *plain], None)
        if (
            target is not None
            and target != oids.RECORD
            and binding.types.array(target)
            and all(can_coerce(binding, oid, target, "i") for oid in {value.type for value in plain})
        ):
            items = [to_common(binding, value, target, "IN") for value in plain]
            resolved = resolve_operator(binding, "=", operand.type, target, node.position)
            left = coerce(binding, operand, resolved.arguments[0], "i")
            items = [coerce(binding, item, resolved.arguments[1], "i") for item in items]
            listed = logical.InList(
                type=oids.BOOL,
                operand=left,
                items=tuple(items),
                comparison=over_placeholders(binding, resolved, node.position, [left, *items]),
                negated=node.negated,
                position=leftmost(node.position, [operand]),
            )
            parts.append(over_keys(listed))
            known = {id(value) for value in plain}
            remaining = [value for value in values if id(value) not in known]

    # Each other item is compared separately, and may resolve to a different operator.
    for value in remaining:
        compared = make_operator(binding, "<>" if node.negated else "=", operand, value, node.position)
        parts.append(to_boolean(binding, compared, "IN"))
    return _combine("and" if node.negated else "or", parts, node.position)


def _in_lifted_list(query: Query, node: ast.In, operand: logical.Expression) -> logical.Expression | None:
    """Bind IN as = ANY if one parameter stands for its literals. The types are resolved as for the literals."""
    binding, types = query.binding, query.binding.types
    given = _lifted_items(query, node.items[0])
    if given is None:
        return None
    item = logical.Constant(type=types.element(given.type) or oids.UNKNOWN, value=None)
    target = common_type(binding, [operand, item], None)
    if target is None or types.is_row(target) or types.element(target) or not types.array(target):
        return None
    resolved = resolve_operator(binding, "=", operand.type, target, node.position)
    left, array = coerce(binding, operand, resolved.arguments[0], "i"), coerce(binding, given, types.array(target), "i")
    array = coerce(binding, array, types.array(resolved.arguments[1]), "i")
    comparison = over_placeholders(binding, resolved, node.position, (left, array))
    found = over_keys(logical.Quantified(type=oids.BOOL, operand=left, array=array, comparison=comparison, all=False))
    return logical.Not(type=oids.BOOL, operand=found) if node.negated else found


def _lifted_items(query: Query, first: ast.Expression) -> logical.Expression | None:
    """Bind the parameter that stands for all items of an IN list, with their cast. Return None if there is none."""
    binding, types, items = query.binding, query.binding.types, first
    if isinstance(first, ast.Cast):
        items = first.operand
    elif isinstance(first, ast.Operator) and first.name == "-" and first.left is None:
        items = first.right  # The sign of the first item is part of the parameter's value.
    if not isinstance(items, ast.Parameter) or not (items.lifted or "").endswith("[]"):
        return None
    if not isinstance(first, ast.Cast):
        return binding.parameter(items)
    target, _ = types.resolve(first.type, binding.search_path)
    if target not in pg_type_rows():
        return None  # A user-defined type hides the built-in one that `fingerprint` has assumed.
    return coerce_to(binding, binding.parameter(items), types.array(target), -1, "e")


def _has_columns(query: Query, value: logical.Expression) -> bool:
    if isinstance(value, logical.Constant):  # fast path: most items of a long list are constants
        return False
    owners = query.binding.owners
    return any(isinstance(item, logical.ColumnRef) and owners.get(item.id) is query for item in walk_local(value))


@binds(ast.Quantified)
def bind_quantified(query: Query, node: ast.Quantified) -> logical.Expression:
    """Bind `left op ANY|ALL (…)` with an array or a subquery."""
    every = node.kind == "all"
    if node.query is not None:
        return _quantified_query(query, node.name, node.left, node.query, every, node.position, node.schema)
    assert node.array is not None
    binding = query.binding
    left, array = bind(query, node.left), bind(query, node.array)
    element = oids.UNKNOWN
    if array.type != oids.UNKNOWN:
        element = binding.types.element(array.type)
        if not element:
            raise SqlError("42809", "op ANY/ALL (array) requires array on right side", position=node.position)
    resolved = resolve_operator(binding, node.name, left.type, element, node.position, node.schema)
    if resolved.result != oids.BOOL:
        raise SqlError("42809", "op ANY/ALL (array) requires operator to yield boolean", position=node.position)
    wanted = binding.types.require_array(resolved.arguments[1], node.position)
    operand, array = coerce(binding, left, resolved.arguments[0], "i"), coerce(binding, array, wanted, "i")
    quantified = logical.Quantified(
        type=oids.BOOL,
        operand=operand,
        array=array,
        comparison=over_placeholders(binding, resolved, node.position, (operand, array)),
        all=every,
        position=leftmost(node.position, [left]),
    )
    return over_keys(quantified)


def _quantified_query(
    query: Query,
    operator: str,
    left: ast.Expression,
    inner: ast.Select,
    every: bool,
    position: int,
    schema: str | None = None,
) -> logical.Expression:
    from frontend.sql.binder.queries import bind_inner_query

    check_subquery(query, position)
    binding = query.binding
    operands = bind_elements(query, left.elements) if isinstance(left, ast.Row) else [bind(query, left)]
    plan = bind_inner_query(query, inner)
    if len(plan.columns) != len(operands):
        fewer = "few" if len(plan.columns) < len(operands) else "many"
        raise SqlError("42601", f"subquery has too {fewer} columns", position=position)
    count = len(operands)
    converted: list[logical.Expression] = []
    left_values: list[logical.Expression] = []
    right_values: list[logical.Expression] = []
    members: list[logical.Expression] = []
    for place, (operand, column) in enumerate(zip(operands, plan.columns, strict=True)):
        resolved = resolve_operator(binding, operator, operand.type, column.type, position, schema)
        _require_boolean(query, resolved.result, position)
        value = coerce(binding, operand, resolved.arguments[0], "i")
        member = coerce(binding, reference(column), resolved.arguments[1], "i")
        compared = apply_operator(binding, resolved, (value, member), position)
        if is_key(compared.arguments[0]):
            value, member = compared.arguments
        converted.append(value)
        members.append(member)
        for placeholders, side, slot in ((left_values, value, place), (right_values, member, count + place)):
            placeholder = logical.CaseValue(type=side.type, typmod=side.typmod, slot=slot)
            placeholders.append(standing_for(binding, placeholder, side))
    if not all(isinstance(member, logical.ColumnRef) for member in members):
        # Convert the columns once inside the subquery instead of in each comparison, so that they can be hashed.
        columns = [query.new_column(column.name, member) for column, member in zip(plan.columns, members, strict=True)]
        plan = logical.Project(columns=tuple(columns), input=plan, expressions=tuple(members))
    comparison = compare_rows(query, operator, left_values, right_values, position, schema)
    return logical.QuantifiedSubquery(
        type=oids.BOOL,
        operands=tuple(converted),
        plan=plan,
        comparison=comparison,
        all=every,
        position=leftmost(position, operands),
    )


# ── rows ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def bind_row_operator(query: Query, node: ast.Operator) -> logical.Expression:
    """Bind an operator between ROW(…) and another ROW(…), a subquery or any record value."""
    assert isinstance(node.left, ast.Row)
    if isinstance(node.right, ast.Row):
        left = bind_elements(query, node.left.elements)
        right = bind_elements(query, node.right.elements)
        return compare_rows(query, node.name, left, right, node.position, node.schema)
    if isinstance(node.right, ast.SubqueryExpression) and node.right.kind == "scalar":
        return _compare_row_with_query(query, node, node.left, node.right)
    left_value, right_value = bind(query, node.left), bind(query, node.right)
    return make_operator(query.binding, node.name, left_value, right_value, node.position, node.schema)


def _compare_row_with_query(
    query: Query, node: ast.Operator, row: ast.Row, subquery: ast.SubqueryExpression
) -> logical.Expression:
    """Compare a row with a single-row subquery, field by field.

    The subquery's row is packed into a record and used as the operand of a CASE, so that it is evaluated only once.
    """
    from frontend.sql.binder.queries import bind_inner_query

    check_subquery(query, subquery.position)
    left = bind_elements(query, row.elements)
    plan = bind_inner_query(query, subquery.query)
    if len(plan.columns) != len(left):
        fewer = "few" if len(plan.columns) < len(left) else "many"
        raise SqlError("42601", f"subquery has too {fewer} columns", position=node.position)
    record = logical.RowConstructor(
        type=oids.RECORD,
        fields=tuple(
            [logical.ColumnRef(type=column.type, typmod=column.typmod, id=column.id) for column in plan.columns]
        ),
        names=tuple([column.name for column in plan.columns]),
    )
    column = query.column("row", oids.RECORD)
    whole = logical.Project(columns=(column,), input=plan, expressions=(record,))
    placeholder = logical.CaseValue(type=oids.RECORD)
    fields: list[logical.Expression] = [
        standing_for(
            query.binding,
            logical.FieldSelect(type=item.type, typmod=item.typmod, operand=placeholder, index=place),
            reference(item),
        )
        for place, item in enumerate(plan.columns)
    ]
    compared = compare_rows(query, node.name, left, fields, node.position, node.schema)
    return logical.CaseExpression(
        type=oids.BOOL,
        operand=logical.ScalarSubquery(type=oids.RECORD, plan=whole, position=subquery.position),
        branches=((logical.Constant(type=oids.BOOL, value=True), compared),),
        otherwise=logical.Constant(type=oids.BOOL, value=None),
        position=node.position,
    )


def _require_boolean(query: Query, result: int, position: int) -> None:
    if result != oids.BOOL:
        message = f"row comparison operator must yield type boolean, not type {query.binding.types.name(result)}"
        raise SqlError("42804", message, position=position)


def compare_rows(
    query: Query,
    operator: str,
    left: Sequence[logical.Expression],
    right: Sequence[logical.Expression],
    position: int,
    schema: str | None = None,
) -> logical.Expression:
    """Build a row comparison: AND of the fields for =, OR for <>, and lexicographic order otherwise."""
    binding = query.binding
    if len(left) != len(right):
        raise SqlError("42601", "unequal number of entries in row expressions", position=position)
    if not left:
        raise SqlError("0A000", "cannot compare rows of zero length", position=position)
    if len(left) == 1:
        return make_operator(binding, operator, left[0], right[0], position, schema)

    resolved = [
        resolve_operator(binding, operator, one.type, two.type, position, schema)
        for one, two in zip(left, right, strict=True)
    ]
    for item in resolved:
        _require_boolean(query, item.result, position)

    # Equality needs only the operator itself for each pair of fields.
    if operator in ("=", "<>"):
        parts = [
            apply_operator(binding, item, [one, two], position)
            for item, one, two in zip(resolved, left, right, strict=True)
        ]
        return _combine("and" if operator == "=" else "or", parts, position)

    # In an ordering, the first unequal pair decides. So each pair needs both `<` and `=`, whichever operator was
    # written.
    if operator not in ("<", "<=", ">", ">="):
        raise SqlError(
            "0A000",
            f"could not determine interpretation of row comparison operator {operator}",
            hint="Row comparison operators must be associated with btree operator families.",
            position=position,
        )
    left_values = [coerce(binding, one, item.arguments[0], "i") for one, item in zip(left, resolved, strict=True)]
    right_values = [coerce(binding, two, item.arguments[1], "i") for two, item in zip(right, resolved, strict=True)]
    pairs = []
    for one, two in zip(left_values, right_values, strict=True):
        less = resolve_operator(binding, "<", one.type, two.type, position, schema)
        equal = resolve_operator(binding, "=", one.type, two.type, position, schema)
        below, same = [over_placeholders(binding, each, position, (one, two)) for each in (less, equal)]
        pairs.append((below, same))
    return logical.RowComparison(
        type=oids.BOOL,
        operator=cast(Literal["<", "<=", ">", ">="], operator),
        left=tuple(left_values),
        right=tuple(right_values),
        parts=tuple(pairs),
        position=leftmost(position, [*left, *right]),
    )
