"""Binding of scalar expressions, dispatched by syntax node class through one table of rules.

`bind` returns the bound expression for a node at a query level. The rules for predicates are in `predicates.py`, for
calls in `calls.py` and for queries in `queries.py`; they register in the same table with `@binds`. An expression's
`position` is its start in the SQL text, as in PostgreSQL's exprLocation, so that errors found later can point to it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from frontend.errors import SqlError, unsupported
from frontend.sql.binder import scopes
from frontend.sql.binder.clauses import check_subquery
from frontend.sql.binder.coercion import (
    cannot_cast,
    checked_parameter,
    coerce_to,
    common_type,
    common_typmod,
    to_boolean,
    to_common,
    unknown_to_text,
)
from frontend.sql.binder.collations import collator_for, row_collations, standing_for
from frontend.sql.binder.operations import call_by_name, equality_between, has_ordering, leftmost, make_operator
from frontend.sql.binder.statement import Query
from frontend.sql.binder.variables import find_variable, variable_or_column
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.types import geometry, oids
from frontend.types.arrays import check_dimension_count
from frontend.types.collations import DEFAULT_COLLATION, require_collation
from frontend.types.integers import saturating_int
from storage.catalog.type_oids import HSTORE, HSTORE_OID, form_of, is_user_type

Rule = Callable[[Query, Any], logical.Expression]
RULES: dict[type, Rule] = {}

INT4_MAX = 2**31 - 1
INT8_MAX = 2**63 - 1
VECTORS = (oids.INT2VECTOR, oids.OIDVECTOR)  # stored as lists, so an array of them would look two-dimensional


def binds[RuleFunction: Rule](*kinds: type) -> Callable[[RuleFunction], RuleFunction]:
    """Return a decorator that registers a function as the binding rule for these syntax node classes."""

    def enter(function: RuleFunction) -> RuleFunction:
        for kind in kinds:
            RULES[kind] = function
        return function

    return enter


def bind(query: Query, node: ast.Expression) -> logical.Expression:
    """Bind an expression. Raise the same SqlErrors as PostgreSQL's parse analysis."""
    rule = RULES.get(type(node))
    if rule is None:
        raise unsupported(f"{type(node).__name__} here", position=node.position)
    value = rule(query, node)
    if query.binding.spelling is not None:
        query.binding.spelling.values[id(node)] = node, query, value
    return value


def bind_clause(query: Query, node: ast.Expression, clause: str, construct: str = "") -> logical.Expression:
    """Bind the boolean condition of a clause. `construct` is its name in a type error, if that differs."""
    with query.clause(clause):
        return to_boolean(query.binding, bind(query, node), construct or clause)


@contextmanager
def without_sets(query: Query, construct: str) -> Iterator[None]:
    """Reject set-returning functions inside a construct that may skip evaluating its arguments."""
    before = query.inside_set_returning
    query.inside_set_returning = construct
    try:
        yield
    finally:
        query.inside_set_returning = before


# ── names and literals ──────────────────────────────────────────────────────────────────────────────────────────────


@binds(ast.ColumnReference)
def bind_column(query: Query, node: ast.ColumnReference) -> logical.Expression:
    """Bind a possibly qualified name as a column, a whole-row reference or a routine's variable."""
    binding = query.binding
    if binding.variables is not None and not binding.view_depth and tuple(node.names) in binding.variables.references:
        return variable_or_column(query, node, _bind_column)
    return _bind_column(query, node)


def _bind_column(query: Query, node: ast.ColumnReference) -> logical.Expression:
    if query.kind == "DEFAULT":
        raise SqlError("0A000", "cannot use column reference in DEFAULT expression", position=node.position)
    names = node.names
    position = node.position
    if node.star:
        return _bind_star(query, node)

    # A bare name is a column if any query level has one. Only otherwise is it the whole row of a FROM item.
    if len(names) == 1:
        found = scopes.find_column(query, names[0], position)
        if found is not None:
            spelling = query.binding.spelling
            # A stored definition records which FROM item the name belongs to.
            if spelling is not None and not query.binding.view_depth:
                qualifier = scopes.qualifier_of(query, names[0], found)
                if qualifier is not None:
                    spelling.columns.append((node, qualifier, query))
            return found
        row = scopes.find_item(query, None, names[0], position)
        if row is not None:
            query.binding.use_column(position, row[0], None)
            return scopes.whole_row(row[1], row[0], position)
        raise scopes.missing_column(query, names[0], None, position)

    # A qualified name is `[[database.]schema.]relation.column`.
    if len(names) > 4:
        raise SqlError(
            "42601", f"improper qualified name (too many dotted names): {'.'.join(names)}", position=position
        )
    schema = names[-3] if len(names) >= 3 else None
    relation, name = names[-2], names[-1]
    item = scopes.find_item(query, schema, relation, position)
    if item is None:
        raise scopes.missing_relation(query, relation, position)
    found = scopes.item_column(item[0], name, position)
    if found is not None:
        query.binding.use_column(position, item[0], name)
        return found

    # If there is no such column, `t.f` is the functional notation for `f(t)`, which reads the whole row.
    call = _field_as_function(query, scopes.whole_row(item[1], item[0], position), name, position)
    if call is not None:
        query.binding.use_column(position, item[0], None)
        return call
    raise scopes.missing_column(query, name, relation, position)


def _bind_star(query: Query, node: ast.ColumnReference) -> logical.Expression:
    if not node.names:
        raise SqlError("42601", 'row expansion via "*" is not supported here', position=node.position)
    schema = node.names[-2] if len(node.names) >= 2 else None
    item = scopes.find_item(query, schema, node.names[-1], node.position)
    if item is None:
        raise scopes.missing_relation(query, node.names[-1], node.position)
    return scopes.whole_row(item[1], item[0], node.position)


@binds(ast.Constant)
def bind_constant(query: Query, node: ast.Constant) -> logical.Expression:
    """Bind a literal. Strings and NULL have type unknown until their context requires a type."""
    kind, text, position = node.kind, node.value, node.position
    if kind == "string":
        return logical.Constant(type=oids.UNKNOWN, value=text, position=position)
    if kind == "null":
        return logical.Constant(type=oids.UNKNOWN, value=None, position=position)
    if kind == "boolean":
        return logical.Constant(type=oids.BOOL, value=text == "true", position=position)
    if kind == "bit":
        return _parsed(query, oids.BIT, text, position)
    return _number(query, text, position)


def _number(query: Query, text: str, position: int) -> logical.Constant:
    if text.lstrip("-").isdigit():
        value = saturating_int(text)
        if -INT4_MAX - 1 <= value <= INT4_MAX:
            return logical.Constant(type=oids.INT4, value=value, position=position)
        if -INT8_MAX - 1 <= value <= INT8_MAX:
            return logical.Constant(type=oids.INT8, value=value, position=position)
    return _parsed(query, oids.NUMERIC, text, position)


def _parsed(query: Query, type_oid: int, text: str, position: int) -> logical.Constant:
    binding = query.binding
    try:
        value = binding.literal(type_oid, text)
    except SqlError as error:
        error.position = position or None
        raise
    return logical.Constant(type=type_oid, value=value, position=position)


@binds(ast.Parameter)
def bind_parameter(query: Query, node: ast.Parameter) -> logical.Expression:
    """Bind $n, or a literal that was replaced by a parameter for plan caching."""
    if node.lifted:
        if node.lifted.endswith("[]"):
            raise unsupported("this IN list as one parameter")  # The statement is then planned with its literals.
        return query.binding.parameter(node)
    variable = find_variable(query, (f"${node.number}",), node.position)
    return variable or checked_parameter(query.binding, query.binding.parameter(node))


@binds(ast.SetToDefault)
def bind_default(query: Query, node: ast.SetToDefault) -> logical.Expression:
    """Reject DEFAULT (42601). INSERT and UPDATE handle it themselves where it is allowed."""
    raise SqlError("42601", "DEFAULT is not allowed in this context", position=node.position)


@binds(ast.CurrentOf)
def bind_current_of(query: Query, node: ast.CurrentOf) -> logical.Expression:
    """Reject WHERE CURRENT OF (0A000), because cursors hold no row locks in Boreal."""
    raise unsupported("WHERE CURRENT OF", position=node.position)


@binds(ast.NamedArgument)
def bind_named_argument(query: Query, node: ast.NamedArgument) -> logical.Expression:
    """Reject `name => value` outside the arguments of a function call (42601)."""
    raise SqlError("42601", "named arguments are only allowed in function calls", position=node.position)


# ── operators ───────────────────────────────────────────────────────────────────────────────────────────────────────


def signed_constant(node: ast.Expression) -> ast.Constant | None:
    """Fold leading minus signs into a numeric literal, as PostgreSQL's grammar does.

    Return None if `node` is not a numeric literal with optional minus signs.
    """
    if isinstance(node, ast.Constant):
        return node if node.kind in ("integer", "decimal") else None
    if not isinstance(node, ast.Operator) or node.name != "-" or node.left is not None or node.schema is not None:
        return None
    positive = signed_constant(node.right)
    if positive is None:
        return None
    text = positive.value[1:] if positive.value.startswith("-") else "-" + positive.value
    return ast.Constant(positive.kind, text, position=node.position)


@binds(ast.Operator)
def bind_operator(query: Query, node: ast.Operator) -> logical.Expression:
    """Bind an operator. A minus sign before a number gives a negative constant, as in PostgreSQL."""
    if node.left is None and (constant := signed_constant(node)) is not None:
        return _number(query, constant.value, node.position)
    if isinstance(node.left, ast.Row):
        from frontend.sql.binder.predicates import bind_row_operator

        return bind_row_operator(query, node)
    left = None if node.left is None else bind(query, node.left)
    right_value = bind(query, node.right)
    return make_operator(query.binding, node.name, left, right_value, node.position, node.schema)


@binds(ast.BooleanExpression)
def bind_boolean(query: Query, node: ast.BooleanExpression) -> logical.Expression:
    """Bind AND, OR or NOT."""
    construct = node.kind.upper()
    arguments = tuple([to_boolean(query.binding, bind(query, item), construct) for item in node.arguments])
    position = leftmost(node.position, arguments)
    if node.kind == "not":
        return logical.Not(type=oids.BOOL, operand=arguments[0], position=position)
    return logical.BooleanOperation(type=oids.BOOL, operator=node.kind, arguments=arguments, position=position)


@binds(ast.Collate)
def bind_collate(query: Query, node: ast.Collate) -> logical.Expression:
    """Bind COLLATE."""
    binding = query.binding
    operand = unknown_to_text(binding, bind(query, node.operand))
    fact = binding.types.fact(operand.type)
    if not fact.collation:
        raise SqlError(
            "42804",
            f"collations are not supported by type {binding.types.name(operand.type)}",
            position=node.position,
        )
    collation = require_collation(binding.catalog, binding.search_path, node.names, node.position)
    return logical.Collate(
        type=operand.type, typmod=operand.typmod, collation=collation.oid, operand=operand, position=node.position
    )


# ── casts ───────────────────────────────────────────────────────────────────────────────────────────────────────────


@binds(ast.Cast)
def bind_cast(query: Query, node: ast.Cast) -> logical.Expression:
    """Bind an explicit cast. A cast of an untyped literal becomes a typed constant."""
    binding = query.binding
    target, typmod = binding.types.resolve(node.type, binding.search_path)
    operand_node = node.operand
    if isinstance(operand_node, ast.ArrayConstructor) and binding.types.element(target) and not node.parameter:
        operand = bind_array(query, operand_node, binding.types.base(target)[0], typmod)
        if operand.type == target:
            return operand
    else:
        operand = bind(query, operand_node)
    place = node.position if operand.type == oids.RECORD else leftmost(node.position, [operand])
    result = coerce_to(binding, operand, target, typmod, "a" if node.parameter else "e", place)
    if result is None and node.parameter:
        given, wanted = binding.types.name(operand.type), binding.types.name(target)
        message = f"parameter ${node.parameter} of type {given} cannot be coerced to the expected type {wanted}"
        raise SqlError("42804", message, hint="You will need to rewrite or cast the expression.", position=place)
    if result is None:
        raise cannot_cast(binding, operand.type, target, node.position or node.type.position)
    return result


# ── conditionals ────────────────────────────────────────────────────────────────────────────────────────────────────


@binds(ast.Case)
def bind_case(query: Query, node: ast.Case) -> logical.Expression:
    """Bind CASE. If it has an operand, each WHEN value is compared with the operand using =."""
    binding = query.binding
    with without_sets(query, "CASE"):
        operand = None
        placeholder: logical.Expression | None = None
        if node.operand is not None:
            operand = unknown_to_text(binding, bind(query, node.operand))
            placeholder = logical.CaseValue(type=operand.type, typmod=operand.typmod, position=operand.position)
            placeholder = standing_for(binding, placeholder, operand)
        conditions: list[logical.Expression] = []
        results: list[logical.Expression] = []
        for when in node.whens:
            condition = bind(query, when.condition)
            if placeholder is not None:
                condition = make_operator(binding, "=", placeholder, condition, when.position)
            conditions.append(to_boolean(binding, condition, "CASE/WHEN"))
            results.append(bind(query, when.result))
        otherwise: logical.Expression = (
            logical.Constant(type=oids.UNKNOWN, value=None) if node.default is None else bind(query, node.default)
        )
    target = common_type(binding, [otherwise, *results], "CASE")
    assert target is not None
    otherwise = to_common(binding, otherwise, target, "CASE/ELSE")
    results = [to_common(binding, item, target, "CASE/WHEN") for item in results]
    return logical.CaseExpression(
        type=target,
        typmod=common_typmod([otherwise, *results], target),
        operand=operand,
        branches=tuple(zip(conditions, results, strict=True)),
        otherwise=otherwise,
        position=node.position,
    )


def _alternatives(
    query: Query, nodes: Sequence[ast.Expression], construct: str
) -> tuple[tuple[logical.Expression, ...], int, int]:
    """Bind the inputs of `construct` and return (converted values, common type, common typmod)."""
    with without_sets(query, construct):
        values = [bind(query, item) for item in nodes]
    target = common_type(query.binding, values, construct)
    assert target is not None
    converted = tuple([to_common(query.binding, item, target, construct) for item in values])
    return converted, target, common_typmod(converted, target)


@binds(ast.Coalesce)
def bind_coalesce(query: Query, node: ast.Coalesce) -> logical.Expression:
    """Bind COALESCE."""
    values, target, typmod = _alternatives(query, node.arguments, "COALESCE")
    return logical.Coalesce(type=target, typmod=typmod, arguments=values, position=node.position)


@binds(ast.MinMax)
def bind_min_max(query: Query, node: ast.MinMax) -> logical.Expression:
    """Bind GREATEST or LEAST."""
    values = [bind(query, item) for item in node.arguments]
    target = common_type(query.binding, values, node.kind.upper())
    assert target is not None
    if not has_ordering(query.binding, target):
        name = query.binding.types.name(target)
        raise SqlError("42883", f"could not identify a comparison function for type {name}")
    converted = tuple([to_common(query.binding, item, target, node.kind.upper()) for item in values])
    return logical.MinMax(
        type=target,
        typmod=common_typmod(converted, target),
        greatest=node.kind == "greatest",
        arguments=converted,
        collator=collator_for(query.binding, converted),
        position=node.position,
    )


@binds(ast.NullIf)
def bind_null_if(query: Query, node: ast.NullIf) -> logical.Expression:
    """Bind NULLIF. The result has the type to which the comparison converts its left operand."""
    left, right = bind(query, node.left), bind(query, node.right)
    left, right, equality = equality_between(query.binding, left, right, node.position)
    if equality.type != oids.BOOL:
        raise SqlError("42804", "NULLIF requires = operator to yield boolean", position=node.position)
    return logical.NullIf(
        type=left.type, typmod=left.typmod, left=left, right=right, equality=equality, position=node.position
    )


# ── rows and arrays ─────────────────────────────────────────────────────────────────────────────────────────────────


def bind_elements(query: Query, nodes: Sequence[ast.Expression]) -> list[logical.Expression]:
    """Bind a list of expressions, expanding `t.*` and `(row).*` into their columns."""
    values: list[logical.Expression] = []
    for node in nodes:
        if isinstance(node, ast.ColumnReference) and node.star:
            from frontend.sql.binder.targets import expand_star, recorded

            values.extend([value for _, value in recorded(query, node, expand_star(query, node))])
        elif isinstance(node, ast.FieldSelection) and node.name is None:
            from frontend.sql.binder.targets import expand_row, recorded

            values.extend([value for _, value in recorded(query, node, expand_row(query, node))])
        else:
            values.append(bind(query, node))
    return values


@binds(ast.Row)
def bind_row(query: Query, node: ast.Row) -> logical.Expression:
    """Bind ROW(…) as an anonymous record with fields f1, f2, and so on."""
    fields = bind_elements(query, node.elements)
    if len(fields) > 1664:
        raise SqlError("54011", "ROW expressions can have at most 1664 entries", position=node.position)
    names = tuple([f"f{place + 1}" for place in range(len(fields))])
    typmods = tuple([field.typmod for field in fields])
    return logical.RowConstructor(
        type=oids.RECORD,
        fields=tuple(fields),
        names=names,
        collations=row_collations(query.binding, fields),
        typmods=typmods,
        position=node.position,
    )


@binds(ast.ArrayConstructor)
def bind_array_constructor(query: Query, node: ast.ArrayConstructor) -> logical.Expression:
    """Bind an ARRAY[…] that is not the operand of a cast to an array type."""
    return bind_array(query, node, 0, -1)


def bind_array(query: Query, node: ast.ArrayConstructor, wanted: int, typmod: int) -> logical.Expression:
    """Bind ARRAY[…] as array type `wanted`, or infer the type from the elements if `wanted` is 0."""
    binding = query.binding
    types = binding.types

    # The result is multidimensional (`nested`) if the elements are arrays, whether written as ARRAY[…] or computed.
    values: list[logical.Expression] = []
    nested = False
    for item in node.elements:
        if isinstance(item, ast.ArrayConstructor):
            values.append(bind_array(query, item, wanted, typmod))
            nested = True
        else:
            value = bind(query, item)
            if value.type in VECTORS:
                raise unsupported(f"an array of {types.name(value.type)}", position=value.position)
            nested = nested or (types.element(value.type) != 0 and types.fact(value.type).length == -1)
            values.append(value)

    # Under a cast, as in `ARRAY[…]::type[]`, each element is cast by itself. They need no common type, and may be none.
    if wanted:
        element = types.element(wanted)
        member = wanted if nested else element
        converted = []
        for value in values:
            result = coerce_to(binding, value, member, typmod, "e")
            if result is None:
                raise cannot_cast(binding, value.type, member, value.position)
            converted.append(result)
        return logical.ArrayConstructor(
            type=wanted, typmod=typmod, elements=tuple(converted), nested=nested, position=node.position
        )

    # Otherwise the elements decide the type, as the arms of a UNION do.
    if not values:
        raise SqlError(
            "42P18",
            "cannot determine type of empty array",
            hint="Explicitly cast to the desired type, for example ARRAY[]::integer[].",
            position=node.position,
        )
    member_type = common_type(binding, values, "ARRAY")
    assert member_type is not None
    array_type = _array_of(query, member_type, node.position)
    if nested and not types.element(member_type):
        raise SqlError(
            "42704", f"could not find element type for data type {types.name(member_type)}", position=node.position
        )
    elements = tuple([to_common(binding, value, member_type, "ARRAY") for value in values])
    return logical.ArrayConstructor(type=array_type, elements=elements, nested=nested, position=node.position)


def _array_of(query: Query, member: int, position: int) -> int:
    """Return the type of an array of such members. An array of arrays has their type."""
    types = query.binding.types
    array = types.require_array(types.element(member) or member, position)
    # Stored definitions, which have this search path, may come from a build that accepted such arrays.
    if types.element(member) and array != member and tuple(query.binding.search_path) != ("pg_catalog",):
        raise unsupported("an array of a domain over an array", position=position)
    return array


@binds(ast.Subscript)
def bind_subscript(query: Query, node: ast.Subscript) -> logical.Expression:
    """Bind a subscript: an array element, an array slice, or a member of jsonb or hstore."""
    operand, indexes = bind(query, node.operand), node.indexes
    binding = query.binding
    types = binding.types
    if operand.type == oids.JSONB:
        return _jsonb_member(query, operand, indexes)
    if form_of(operand.type) == HSTORE:
        key = bind_hstore_index(query, indexes)
        return call_by_name(binding, "hstore.fetchval", (HSTORE_OID, oids.TEXT), [operand, key], operand.position)
    element = types.subscripted(operand.type)
    if (base := types.base(operand.type)[0]) in geometry.ELEMENTS:
        operand = coerce_to(binding, operand, base, -1, "i") or operand
        if any(index.slice for index in indexes):
            raise SqlError("0A000", "slices of fixed-length arrays not implemented")
    if operand.type == oids.NAME and len(indexes) == 1 and not indexes[0].slice:
        element = oids.CHAR  # name is a 0-based array of characters; pg_dump uses typname[0]
    if not element:
        raise SqlError(
            "42804",
            f"cannot subscript type {types.name(operand.type)} because it does not support subscripting",
            position=operand.position,
        )
    is_slice = any(index.slice for index in indexes)
    subscripts = bind_indexes(query, indexes, is_slice)
    return logical.Subscript(
        type=types.array(element) if is_slice else element,
        typmod=types.base(operand.type, operand.typmod)[1],
        operand=operand,
        subscripts=subscripts,
        slice=is_slice,
        position=operand.position,
    )


def bind_indexes(
    query: Query, indexes: Sequence[ast.Index], is_slice: bool
) -> tuple[tuple[logical.Expression | None, logical.Expression | None], ...]:
    """Bind the subscripts of an array. Raise 54000 if no array has as many dimensions."""
    check_dimension_count(len(indexes))
    return tuple([_bind_index(query, index, is_slice) for index in indexes])


def _bind_index(
    query: Query, index: ast.Index, is_slice: bool
) -> tuple[logical.Expression | None, logical.Expression | None]:
    """Bind one array subscript and return (lower, upper). In a slice, a plain [n] means [1:n]."""
    lower = None if index.lower is None else _subscript_value(query, index.lower)
    upper = None if index.upper is None else _subscript_value(query, index.upper)
    if is_slice and not index.slice:
        lower = logical.Constant(type=oids.INT4, value=1)
    return lower, upper


def _subscript_value(query: Query, node: ast.Expression) -> logical.Expression:
    value = coerce_to(query.binding, bind(query, node), oids.INT4, -1, "a")
    if value is None:
        raise SqlError("42804", "array subscript must have type integer", position=node.position)
    return value


def bind_jsonb_index(query: Query, index: ast.Index) -> logical.Expression:
    """Bind one jsonb subscript as an integer or text value."""
    binding = query.binding
    if index.slice or index.upper is None:
        bound = index.upper if index.upper is not None else index.lower
        place = index.position if bound is None else bound.position
        raise SqlError("42804", "jsonb subscript does not support slices", position=place)
    value = bind(query, index.upper)
    if value.type == oids.UNKNOWN:
        return unknown_to_text(binding, value)
    fitting = [found for kind in (oids.INT4, oids.TEXT) if (found := coerce_to(binding, value, kind, -1, "i"))]
    if len(fitting) != 1:
        wanted = "only one type, integer or text" if fitting else "either integer or text"
        raise SqlError(
            "42804",
            f"subscript type {binding.types.name(value.type)} is not supported",
            hint=f"jsonb subscript must be coercible to {wanted}.",
            position=value.position,
        )
    return fitting[0]


def bind_hstore_index(query: Query, indexes: Sequence[ast.Index]) -> logical.Expression:
    """Bind the only subscript of an hstore as text."""
    index = indexes[0]
    if len(indexes) > 1 or index.slice or index.upper is None:
        raise SqlError("0A000", "hstore allows only one subscript", position=index.position if index.slice else 0)
    key = coerce_to(query.binding, bind(query, index.upper), oids.TEXT, -1, "a")
    if key is None:
        raise SqlError("42804", "hstore subscript must have type text", position=index.upper.position)
    return key


def _jsonb_member(query: Query, operand: logical.Expression, indexes: Sequence[ast.Index]) -> logical.Expression:
    binding = query.binding
    path: list[logical.Expression] = []
    for index in indexes:
        text = coerce_to(binding, bind_jsonb_index(query, index), oids.TEXT, -1, "a")
        assert text is not None
        path.append(text)
    array = logical.ArrayConstructor(type=oids.TEXTARRAY, elements=tuple(path))
    return call_by_name(binding, "jsonb_extract_path", (oids.JSONB, oids.TEXTARRAY), [operand, array], operand.position)


@binds(ast.FieldSelection)
def bind_field(query: Query, node: ast.FieldSelection) -> logical.Expression:
    """Bind `(row).name`."""
    operand = bind(query, node.operand)
    if node.name is None:
        raise SqlError("42601", 'row expansion via "*" is not supported here', position=node.position)
    return select_field(query, operand, node.name, node.position)


def select_field(query: Query, operand: logical.Expression, name: str, position: int) -> logical.Expression:
    """Select the field `name` of a row value, or else call the function `name` on the value."""
    types = query.binding.types
    shape = types.shape_of(operand, query.binding.shapes)
    if shape is not None:
        for place, column in enumerate(shape):
            if column.name == name:
                query.binding.use_field(operand.type, place)
                return field_at(operand, place, column, position)
    call = _field_as_function(query, operand, name, position)
    if call is not None:
        return call
    if not types.is_row(operand.type):
        raise SqlError(
            "42809",
            f"column notation .{name} applied to type {types.name(operand.type)}, which is not a composite type",
            position=position or operand.position,
        )
    if isinstance(operand, logical.RowConstructor):
        from frontend.sql.binder.targets import source_of_row

        source = source_of_row(query, operand)
        if source is not None:
            raise scopes.missing_column(query, name, source.alias, operand.position)
    if operand.type == oids.RECORD:
        message = f'could not identify column "{name}" in record data type'
    else:
        message = f'column "{name}" not found in data type {types.name(operand.type)}'
        if is_user_type(operand.type):
            position = operand.position
    raise SqlError("42703", message, position=position or operand.position)


def field_at(operand: logical.Expression, place: int, column: logical.Column, position: int) -> logical.Expression:
    """Select a field of a row value by 0-based index. For ROW(…), return the field's own expression."""
    if isinstance(operand, logical.RowConstructor):
        value = operand.fields[place]
        if column.collation in (0, DEFAULT_COLLATION) or isinstance(value, logical.ColumnRef):
            return value
    return logical.FieldSelect(
        type=column.type,
        typmod=column.typmod,
        collation=column.collation,
        operand=operand,
        index=place,
        position=position or operand.position,
    )


def _field_as_function(
    query: Query, operand: logical.Expression, name: str, position: int
) -> logical.Expression | None:
    from frontend.sql.binder.calls import call_on_value

    return call_on_value(query, name, operand, position)


# ── subqueries as values ────────────────────────────────────────────────────────────────────────────────────────────


@binds(ast.SubqueryExpression)
def bind_subquery(query: Query, node: ast.SubqueryExpression) -> logical.Expression:
    """Bind (SELECT …), EXISTS (SELECT …) or ARRAY(SELECT …)."""
    from frontend.sql.binder.queries import bind_exists, bind_inner_query

    check_subquery(query, node.position)
    position = node.position
    if node.kind == "exists":
        return logical.Exists(type=oids.BOOL, plan=bind_exists(query, node.query), position=position)
    plan = bind_inner_query(query, node.query)
    if len(plan.columns) != 1:
        raise SqlError("42601", "subquery must return only one column", position=position)
    column = plan.columns[0]
    if node.kind == "scalar":
        query.binding.subquery_labels[id(node)] = column.name
        return logical.ScalarSubquery(type=column.type, typmod=column.typmod, plan=plan, position=position)
    types = query.binding.types
    if column.type in VECTORS:
        raise unsupported(f"an array of {types.name(column.type)}", position=position)
    array = _array_of(query, column.type, position)
    return logical.ArraySubquery(type=array, typmod=column.typmod, plan=plan, position=position)
