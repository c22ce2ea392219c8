"""Binding of function calls: plain functions, function-style casts, aggregates and set-returning functions.

This follows PostgreSQL's ParseFuncOrColumn: bind the arguments, choose the pg_proc entry (`resolution.py`), then
proceed according to the entry's kind. An aggregate is not evaluated in place. It is registered at the query level that
its arguments belong to and replaced by a reference to its result column. A set-returning function in a select list is
handled in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from frontend.builtin.lookup import function_by_oid, is_routine, written_name
from frontend.builtin.procs import Proc, aggregate_by_oid
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.clauses import LATERAL_HINT, check_aggregate, check_set_returning
from frontend.sql.binder.coercion import apply_typmod, cast_path, coerce, coerce_to, unknown_to_text
from frontend.sql.binder.collations import inherit, input_collation, name_of_collation, with_collation
from frontend.sql.binder.expressions import bind, binds
from frontend.sql.binder.operations import call, call_by_name, signature
from frontend.sql.binder.polymorphism import unify
from frontend.sql.binder.range_constructors import construct, with_constructors
from frontend.sql.binder.resolution import Candidate, call_signature, find_function, missing_function, visible_functions
from frontend.sql.binder.statement import Query, StatementBinding, reference
from frontend.sql.binder.types import POLYMORPHIC
from frontend.sql.parser import ast
from frontend.sql.parser.statements import parse_expression
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import free_columns, is_volatile, map_children
from frontend.types import oids
from storage.catalog.objects import Routine
from storage.catalog.type_oids import is_user_type

ARGUMENTS_MAX = 100


@binds(ast.FunctionCall)
def bind_call(query: Query, node: ast.FunctionCall) -> logical.Expression:
    """Bind a call in an expression. A set-returning call becomes a column of the level's ProjectSet."""
    bound = bind_any_call(query, node)
    if isinstance(bound, logical.SetReturningCall):
        check_set_returning(query, node.position)
        return place_set_returning(query, bound, node.names[-1])
    return bound


def place_set_returning(query: Query, bound: logical.SetReturningCall, name: str) -> logical.Expression:
    """Register a set-returning call of a select list and return a reference to its result column.

    Equal calls share one column, until `separate_sets` decides otherwise.
    """
    for existing, column in query.set_returning:
        if existing.proc_oid == bound.proc_oid and is_volatile(bound):
            query.binding.compare_as_written(bound)
        if existing == bound:
            return reference(column, bound.position)
    column = query.column(name, bound.type, bound.typmod, bound.columns or None)
    inherit(query.binding, column, [bound], is_call=True)
    query.set_returning.append((bound, column))
    if query.binding.volatile and is_volatile(bound):
        query.first_alike[column.id] = column.id
    return reference(column, bound.position)


def bind_any_call(
    query: Query, node: ast.FunctionCall, named_by: Callable[[Sequence[int]], str] | None = None
) -> logical.Expression:
    """Bind a function call, leaving a set-returning call as a `SetReturningCall`.

    Args:
        named_by: For an SQL/JSON aggregate, a callback that chooses the name of the pg_catalog function from the
            argument types. An argument of unknown type is then text.
    """
    binding = query.binding
    position = node.position
    name = node.names[-1]
    if len(node.arguments) > ARGUMENTS_MAX:
        raise SqlError("54023", f"cannot pass more than {ARGUMENTS_MAX} arguments to a function", position=position)

    # Bind the arguments. Those of WITHIN GROUP count toward the signature too.
    sets_before = len(query.set_returning)
    arguments, argument_names = bind_arguments(query, node.given_arguments() if node.shown_casts else node.arguments)
    if not argument_names:
        # JDBC's {? = call f(?)} passes its OUT parameter as a void argument. PostgreSQL also ignores it.
        arguments = [item for item in arguments if item.type != oids.VOID or not isinstance(item, logical.ParameterRef)]
    if named_by is not None:
        arguments = [unknown_to_text(binding, item) for item in arguments]
    sort_arguments = [bind(query, item.expression) for item in node.within_group]
    given = [item.type for item in (*arguments, *sort_arguments)]

    # Find the candidates. A call in a stored definition already has the OID of its function.
    if named_by is not None:
        name = named_by(given)
    names: Sequence[str] = node.names if named_by is None else ["pg_catalog", name]
    if not node.oid:
        procs = with_constructors(binding, names, visible_functions(binding, names, position))
    else:  # An overload that was added later must not take the call over.
        is_type = is_user_type(node.oid) or binding.catalog.relation_of_type(node.oid) is not None
        procs = [] if is_type else [function_by_oid(binding.catalog, node.oid)]

    # As in PostgreSQL, `type(x)` is a cast unless a function takes exactly the type of x.
    is_plain = not (node.within_group or node.star or node.distinct or node.order_by or node.filter or node.over)
    if is_plain and not (argument_names or node.variadic) and len(given) == 1 and names is node.names:
        is_exact = any(_takes_exactly(proc, given[0]) or proc.oid == node.oid for proc in procs)
        as_cast = None if is_exact else _function_style_cast(binding, names, arguments[0], position)
        if as_cast is not None:
            _note_cast_call(binding, position, as_cast.type)
            return as_cast

    # Without an ordinary function, the call can still be `field(row)`, or the constructor of a user-defined type.
    candidate = find_function(binding, names, given, argument_names, node.variadic, position, procs)
    if candidate is None or is_user_type(candidate.proc.oid):
        if candidate is not None:
            names = binding.types.qualified_name(candidate.proc.oid)
        elif len(arguments) == 1 and not argument_names and not node.star:
            field = _field_of(query, arguments[0], name, position)
            if field is not None:
                _note_cast_call(binding, position, 0)
                return field
        if is_plain and not argument_names and (made := _without_proc(query, names, arguments, node)):
            return made
        raise missing_function(binding, node.names, given, argument_names, position)

    # The function's kind decides which clauses the call may have, and which node it becomes.
    proc = candidate.proc
    binding.use_function(proc)
    if proc.kind == "p":
        shown = call_signature(binding, node.names, given, argument_names)
        hint = "To call a procedure, use CALL."
        raise SqlError("42809", f"{shown} is a procedure", hint=hint, position=position)
    _check_decoration(node, proc)
    if proc.kind == "a" and node.within_group:
        from frontend.sql.binder.aggregates import bind_ordered_set

        declared, result = unify(binding, given, candidate.arguments, proc.result_type)
        return bind_ordered_set(query, node, proc, arguments, sort_arguments, declared, result)
    converted, result = convert_arguments(binding, candidate, arguments, node.variadic)
    note_call(binding, candidate, given, position)
    if node.over is not None and proc.kind in "aw":
        from frontend.sql.binder.windows import bind_window_call

        return bind_window_call(query, node, proc, converted, result)
    if proc.kind == "a":
        if len(query.set_returning) > sets_before:
            raise SqlError(
                "0A000",
                "aggregate function calls cannot contain set-returning function calls",
                hint=LATERAL_HINT,
                position=query.set_returning[sets_before][0].position,
            )
        from frontend.sql.binder.aggregates import bind_aggregate

        return bind_aggregate(query, node, proc, converted, result)
    return _function_call(binding, node, proc, converted, result)


def _function_call(
    binding: StatementBinding, node: ast.FunctionCall, proc: Proc, converted: Sequence[logical.Expression], result: int
) -> logical.Expression:
    """Return the call of a resolved function that is neither an aggregate nor a window function."""
    columns = output_columns(binding, proc, [item.type for item in converted])
    if proc.returns_set:
        return logical.SetReturningCall(
            type=result,
            proc_oid=proc.oid,
            signature=with_collation(binding, signature(proc), converted),
            input_collation=input_collation(binding, proc.oid, converted),
            arguments=tuple(converted),
            strict=proc.is_strict,
            volatile=proc.volatility,  # type: ignore[arg-type]
            columns=columns,
            position=node.position,
        )
    bound = call(
        binding, proc, result, converted, variadic=node.variadic and proc.variadic == oids.ANY, position=node.position
    )
    return replace(bound, columns=columns) if columns else bound


def _takes_exactly(proc: Proc, type_oid: int) -> bool:
    """Check whether a function accepts one argument of this type without a cast, given its defaults and VARIADIC."""
    if proc.argument_count == 1:
        return (proc.variadic or proc.argument_types[0]) == type_oid
    return proc.argument_types[:1] == (type_oid,) and proc.argument_count - proc.default_count <= 1


def note_call(binding: StatementBinding, candidate: Candidate, given: Sequence[int], position: int) -> None:
    """Record how a call was resolved, if the statement will be stored as text."""
    spelling, proc = binding.spelling, candidate.proc
    if spelling is None or binding.view_depth:
        return
    spelling.calls[position] = proc.oid
    if (schema := written_name(binding.catalog, proc)[0]) is None:
        return
    spelling.functions[position] = schema
    if schema not in ("sys", "information_schema"):
        is_complete = len(given) >= proc.argument_count  # Otherwise a default may determine the polymorphic types.
        types = unify(binding, given, candidate.arguments, proc.result_type)[0] if is_complete else candidate.arguments
        pairs = zip(given, types, strict=True)
        casts = [0 if wanted == oid or binding.types.fact(wanted).kind == "p" else wanted for oid, wanted in pairs]
        spelling.routines[position] = proc.oid, casts
        if candidate.variadic_count and proc.variadic != oids.ANY and candidate.order is None:
            spelling.variadic_counts[position] = candidate.variadic_count


def _note_cast_call(binding: StatementBinding, position: int, type_oid: int) -> None:
    if binding.spelling is not None and not binding.view_depth:
        binding.spelling.cast_calls[position] = type_oid


def output_columns(binding: StatementBinding, proc: Proc, given: Sequence[int]) -> tuple[logical.Column, ...]:
    """Return the result columns of a procedure, or of a function with several OUT parameters; otherwise ().

    Polymorphic types are resolved for the argument types `given`. All column ids are 0.
    """
    columns = proc.output_columns
    if len(columns) < (1 if proc.kind == "p" else 2):
        return ()
    return tuple(
        logical.Column(id=0, name=name, type=concrete_type(binding, proc.argument_types, given, oid))
        for name, oid in columns
    )


def concrete_type(binding: StatementBinding, declared: Sequence[int], given: Sequence[int], oid: int) -> int:
    """Resolve a possibly polymorphic type for a call whose arguments, converted, have the types `given`."""
    return unify(binding, given, declared, oid)[1] if oid in POLYMORPHIC else oid


def bind_arguments(query: Query, nodes: Sequence[ast.Expression]) -> tuple[list[logical.Expression], list[str]]:
    """Bind the arguments of a call, and return (their values, the names of the trailing named ones)."""
    values: list[logical.Expression] = []
    names: list[str] = []
    for node in nodes:
        if isinstance(node, ast.NamedArgument):
            if node.name in names:
                raise SqlError("42601", f'argument name "{node.name}" used more than once', position=node.position)
            names.append(node.name)
            values.append(bind(query, node.value))
        elif names:
            raise SqlError("42601", "positional argument cannot follow named argument", position=node.position)
        else:
            values.append(bind(query, node))
    return values, names


def _function_style_cast(
    binding: StatementBinding, names: Sequence[str], argument: logical.Expression, position: int
) -> logical.Expression | None:
    """Bind `type(value)` as a cast, or return None if the call is not one.

    The call is a cast if the argument is an untyped literal or converts without a cast function. The caller has found
    no function that matches exactly.
    """
    target = binding.types.lookup(names, binding.search_path, is_call=True)
    if target is None or binding.types.is_row(target) or binding.types.fact(target).kind == "p":
        return None
    if argument.type != oids.UNKNOWN:
        path = cast_path(binding, binding.types.base(argument.type)[0], binding.types.base(target)[0], "e")
        if path is None or path.method not in ("binary", "io"):
            return None
        if path.method == "io" and binding.types.is_row(argument.type) and binding.types.category(target) == "S":
            return None
    elif target >= oids.FIRST_USER_OID and not isinstance(argument, logical.Constant):
        binding.need_literals()
        if binding.types.category(target) != "S":
            return None
    return coerce_to(binding, argument, target, -1, "e", position)


def _field_of(query: Query, argument: logical.Expression, name: str, position: int) -> logical.Expression | None:
    from frontend.sql.binder.expressions import field_at

    shape = query.binding.types.shape_of(argument, query.binding.shapes)
    for place, column in enumerate(shape or ()):
        if column.name == name:
            return field_at(argument, place, column, position)
    return None


def call_on_value(query: Query, name: str, operand: logical.Expression, position: int) -> logical.Expression | None:
    """Bind `(value).name` as the call `name(value)`, or return None if there is no such function."""
    binding = query.binding
    procs = visible_functions(binding, [name], position)
    candidate = find_function(binding, [name], [operand.type], procs=procs)
    if candidate is None or candidate.proc.kind != "f":
        return None
    is_stored = binding.spelling is not None and not binding.view_depth
    if is_stored and (candidate.proc.returns_set or written_name(binding.catalog, candidate.proc)[0]):
        raise unsupported(f"a call of {name}() in field notation in a stored definition", position=position)
    converted, result = convert_arguments(binding, candidate, [operand])
    if candidate.proc.returns_set:
        binding.use_function(candidate.proc)
        check_set_returning(query, position)
        bound = _function_call(binding, ast.FunctionCall([name], position=position), candidate.proc, converted, result)
        assert isinstance(bound, logical.SetReturningCall)
        return place_set_returning(query, bound, name)
    return call(binding, candidate.proc, result, converted, position=position)


def call_resolved(
    query: Query, names: Sequence[str], arguments: Sequence[logical.Expression], position: int
) -> logical.Expression:
    """Bind a plain function call for SQL syntax that stands for one. Raise 42883 if no overload fits."""
    binding = query.binding
    given = [item.type for item in arguments]
    candidate = find_function(binding, names, given, position=position)
    if candidate is None:
        raise missing_function(binding, names, given, (), position)
    converted, result = convert_arguments(binding, candidate, arguments)
    return call(binding, candidate.proc, result, converted, position=position)


def _check_decoration(node: ast.FunctionCall, proc: Proc) -> None:
    """Raise an error if the call's clauses (DISTINCT, FILTER, OVER, …) do not suit the function's kind."""
    position = node.position
    shown = ".".join(node.names[-1:]) if node.syntax or len(node.names) == 1 else ".".join(node.names)
    if proc.kind == "w" and node.over is None:
        raise SqlError("42809", f"window function {shown} requires an OVER clause", position=position)
    if proc.kind == "w" and node.within_group:
        raise SqlError("42809", f"window function {shown} cannot have WITHIN GROUP", position=position)
    if proc.kind == "a":
        _check_aggregate_kind(node, proc, shown)
        return
    if proc.kind != "f":
        return
    for clause, what in (
        (node.star, f"{shown}(*)"),
        (node.distinct, "DISTINCT"),
        (node.within_group, "WITHIN GROUP"),
        (node.order_by, "ORDER BY"),
        (node.filter, "FILTER"),
        (node.over, "OVER"),
    ):
        if clause:
            kind = "a window function nor an aggregate function" if what == "OVER" else "an aggregate function"
            raise SqlError("42809", f"{what} specified, but {shown} is not {kind}", position=position)


def _check_aggregate_kind(node: ast.FunctionCall, proc: Proc, shown: str) -> None:
    position = node.position
    kind = "n" if is_routine(proc.oid) else aggregate_by_oid(proc.oid).kind
    if kind != "n" and not node.within_group:
        raise SqlError("42809", f"WITHIN GROUP is required for ordered-set aggregate {shown}", position=position)
    if kind != "n" and node.over is not None:
        raise SqlError("0A000", f"OVER is not supported for ordered-set aggregate {shown}", position=position)
    if kind == "n" and node.within_group:
        raise SqlError(
            "42809", f"{shown} is not an ordered-set aggregate, so it cannot have WITHIN GROUP", position=position
        )
    if kind == "n" and not node.star and not node.arguments and proc.argument_count == 0:
        raise SqlError(
            "42809", f"{shown}(*) must be used to call a parameterless aggregate function", position=position
        )


def convert_arguments(
    binding: StatementBinding,
    candidate: Candidate,
    arguments: Sequence[logical.Expression],
    explicit_variadic: bool = False,
) -> tuple[list[logical.Expression], int]:
    """Order the arguments, fill in defaults, convert them and collect variadic ones into an array.

    Return (the arguments, the result type).
    """
    proc, declared = candidate.proc, candidate.arguments
    if explicit_variadic and proc.variadic == oids.ANY and not binding.types.element(arguments[-1].type):
        raise SqlError("42804", "VARIADIC argument must be an array", position=arguments[-1].position)
    if candidate.order is not None or len(arguments) < proc.argument_count:
        given = dict(zip(candidate.order or range(len(arguments)), arguments, strict=True))
        declared = proc.argument_types
        arguments = [given.get(place) or _default_argument(binding, proc, place) for place in range(len(declared))]
    wanted, result = unify(binding, [item.type for item in arguments], declared, proc.result_type)
    converted = [coerce(binding, argument, oid, "i") for argument, oid in zip(arguments, wanted, strict=True)]
    if candidate.variadic_count and proc.variadic != oids.ANY:
        fixed = len(converted) - candidate.variadic_count
        members = converted[fixed:]
        array = binding.types.require_array(members[0].type)
        converted[fixed:] = [
            logical.ArrayConstructor(type=array, elements=tuple(members), position=members[0].position)
        ]
    if proc.name == "pg_collation_for" and not is_routine(proc.oid):
        converted = [name_of_collation(binding, converted[0])]
    return converted, result


@lru_cache(1000)
def _parsed_defaults(text: str) -> tuple[ast.Expression, ...]:
    parsed = parse_expression(f"ROW({text})")
    assert isinstance(parsed, ast.Row)
    return tuple(parsed.elements)


def _default_argument(binding: StatementBinding, proc: Proc, place: int) -> logical.Expression:
    """Bind the default of the parameter with the 0-based index `place`."""
    assert proc.default_expressions is not None
    with binding.inside_view(proc.name):
        if isinstance(routine := binding.catalog.objects.get(proc.oid), Routine):
            defaults = [each.default for each in routine.parameters if each.default is not None]
            node = binding.stored_expression(defaults[place - proc.argument_count])
        else:
            node = _parsed_defaults(proc.default_expressions)[place - proc.argument_count]
        value = bind(Query(binding), node)
        if (wanted := proc.argument_types[place]) not in POLYMORPHIC:
            value = coerce(binding, value, wanted, "a")
    without_positions: logical.Expression = _without_positions(value)
    return without_positions


def _without_positions(node: Any) -> Any:
    node = map_children(node, _without_positions)
    return replace(node, position=0) if isinstance(node, logical.Expression) else node


# ── functions without parentheses ───────────────────────────────────────────────────────────────────────────────────

_VALUE_FUNCTIONS: dict[str, str] = {
    "current_role": "current_user",
    "current_user": "current_user",
    "user": "current_user",
    "session_user": "session_user",
    "system_user": "system_user",
    "current_catalog": "current_database",
    "current_schema": "current_schema",
}
# The type to which each of these functions casts now().
_TIME_FUNCTIONS: dict[str, int] = {
    "current_date": oids.DATE,
    "current_time": oids.TIMETZ,
    "current_timestamp": oids.TIMESTAMPTZ,
    "localtime": oids.TIME,
    "localtimestamp": oids.TIMESTAMP,
}


@binds(ast.SqlValue)
def bind_sql_value(query: Query, node: ast.SqlValue) -> logical.Expression:
    """Bind current_date, current_user and the like as calls of the equivalent functions."""
    binding = query.binding
    if node.name in _VALUE_FUNCTIONS:
        return call_by_name(binding, _VALUE_FUNCTIONS[node.name], (), [], node.position)
    target = _TIME_FUNCTIONS[node.name]
    value = coerce(binding, call_by_name(binding, "now", (), [], node.position), target, "e", position=node.position)
    if node.precision is None:
        return value
    precision = node.precision
    if precision > 6:
        binding.notices.append(f"{node.name.upper()}({precision}) precision reduced to maximum allowed, 6")
        precision = 6
    return apply_typmod(value, precision, False)


@binds(ast.Grouping)
def bind_grouping(query: Query, node: ast.Grouping) -> logical.Expression:
    """Bind GROUPING(…). Its arguments are matched to the keys after the whole query level is bound."""
    if len(node.arguments) > 31:
        raise SqlError("54023", "GROUPING must have fewer than 32 arguments", position=node.position)
    arguments = tuple([bind(query, item) for item in node.arguments])
    owner = level_of(query, arguments)
    check_aggregate(owner, node.position, "grouping operations")
    column = owner.column("grouping", oids.INT4)
    owner.groupings.append((arguments, column, node.position))
    return reference(column, node.position)


def level_of(query: Query, parts: object) -> Query:
    """Return the query level that an aggregate belongs to, given its argument expressions `parts`.

    This is the innermost level whose columns `parts` references, or `query` if it references none.
    """
    best: Query | None = None
    for identifier in free_columns(parts):
        owner = query.binding.owners.get(identifier)
        if owner is not None and owner.depth <= query.depth and (best is None or owner.depth > best.depth):
            best = owner
    return best if best is not None else query


def _without_proc(
    query: Query, names: Sequence[str], arguments: Sequence[logical.Expression], node: ast.FunctionCall
) -> logical.Expression | None:
    """Bind a call that pg_proc lacks: a type's constructor, merge_action() or an SQL/JSON function. Else give None."""
    from frontend.sql.binder.json_queries import bind_plain_call

    made = construct(query.binding, names, arguments, node.variadic, node.position)
    if made is not None or len(names) > 1 or node.variadic:
        return made
    if names[0] == "merge_action" and not arguments:
        return _merge_action(query, node.position)
    return bind_plain_call(query, names[0], arguments, node.position)


def _merge_action(query: Query, position: int) -> logical.Expression:
    """Bind merge_action(), which is also allowed in a subquery of RETURNING."""
    level: Query | None = query
    while level is not None:
        if level.merge_action is not None:
            return reference(level.merge_action, position)
        level = level.parent
    message = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command"
    raise SqlError("42601", message, position=position)
