"""Type conversions inserted by the binder, following PostgreSQL's parse_coerce.c.

There are three coercion contexts, each more permissive than the last: "i" for implicit (operands and arguments), "a"
for assignment (INSERT, UPDATE) and "e" for explicit (CAST). A literal of unknown type is converted to a constant of the
target type at bind time, so invalid input fails the statement with the literal's position. An untyped parameter adopts
the target type (`resolve_parameter`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Literal

from frontend.builtin.lookup import function_by_oid, is_routine, may_call_routine
from frontend.builtin.procs import proc_by_signature
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.definitions import ADDED_FIELD
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import POLYMORPHIC
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.types import oids
from frontend.types.arrays import VECTOR_ELEMENTS
from frontend.types.casts import FOR_EACH_ELEMENT, METHODS_WITHOUT_FUNCTION, CastPath, find_cast
from frontend.types.pg_type import pg_type_rows
from storage.catalog.objects import Domain, Table
from storage.catalog.partitions import all_parents
from storage.catalog.type_oids import element_of, is_user_type, number_of

CoercionContext = Literal["i", "a", "e"]

_POLYMORPHIC_SCALARS = frozenset(
    {oids.ANY, oids.ANYELEMENT, oids.ANYNONARRAY, oids.ANYCOMPATIBLE, oids.ANYCOMPATIBLENONARRAY}
)
_TYPMOD_DEPENDENT_CASTS = frozenset({"bit(int4,int4)", "bit(int8,int4)"})
"""Casts whose result depends on the typmod: bit(n) takes the last n bits of an integer, but the first n bits of a
longer bit string.
"""


def cast_path(binding: StatementBinding, source: int, target: int, context: CoercionContext) -> CastPath | None:
    """Return the conversion from type `source` to type `target`, or None if there is none in `context`.

    `context` is "i" (implicit), "a" (assignment) or "e" (explicit), as in pg_cast.castcontext.
    """
    if binding.casts and (path := _defined_path(binding, source, target)) is not None:
        return path if path.context in (context, "i") or context == "e" else None
    facts = pg_type_rows()
    if source in facts and target in facts:
        return find_cast(source, target, context)
    types = binding.types
    if is_user_type(source) or is_user_type(target):
        plain_source, plain_target = types.plain(source), types.plain(target)
        if (source, target) != (plain_source, plain_target):
            return _through_domains(binding, source, target)
        kind = types.range_type(source)
        if kind is not None and kind.multirange == target:
            return CastPath(source, target, "function", "e", "multirange(anyrange)") if context == "e" else None
        if not (types.is_row(source) or types.is_row(target)) or types.category(source) == "S":
            return find_cast(source, target, context)
    if types.is_row(source) and target == oids.RECORD:
        return find_cast(oids.RECORD, oids.RECORD, "e")
    if types.category(source) == "S" and target != oids.RECORD:
        return find_cast(source, target, context)
    if context != "i" and types.is_row(source) and types.category(target) == "S":
        return find_cast(oids.RECORD, target, context)
    if context != "i" and types.category(target) == "S" and types.is_row(types.element(source) or oids.INT4):
        return find_cast(oids.RECORDARRAY, target, context)
    return None


def _defined_path(binding: StatementBinding, source: int, target: int) -> CastPath | None:
    """Return the user-defined cast between two types or their elements, or None. Casts of domains are ignored."""
    types, cast = binding.types, binding.casts.get((source, target))
    if (types.plain(source), types.plain(target)) != (source, target):
        return None
    if cast is not None:
        method = METHODS_WITHOUT_FUNCTION[source, target] if cast.method == "b" else "io"
        return CastPath(
            source,
            target,
            "function" if cast.function else method,
            cast.context,
            is_defined=True,
            function=cast.function,
        )
    elements = types.element(source), types.element(target)
    if elements not in binding.casts or target in VECTOR_ELEMENTS or not (each := _defined_path(binding, *elements)):
        return None
    return CastPath(source, target, "array", each.context, element=each, is_defined=True, function=each.function)


def _cast_call(
    binding: StatementBinding, value: logical.Expression, path: CastPath, typmod: int, is_explicit: bool
) -> logical.Expression:
    """Return the call of a user-defined cast's function."""
    from frontend.sql.binder.operations import call

    proc, scalar = function_by_oid(binding.catalog, path.function), path.element or path
    given = scalar.source if binding.types.fact(proc.argument_types[0]).kind == "p" else proc.argument_types[0]
    others = logical.Constant(type=oids.INT4, value=typmod), logical.Constant(type=oids.BOOL, value=is_explicit)
    extra = others[: proc.argument_count - 1]
    if path.element is None:
        # A function such as quote_literal would otherwise apply this cast again.
        casts, binding.casts = binding.casts, {}
        try:
            made = call(binding, proc, proc.result_type, [coerce(binding, value, given, "i"), *extra])
            return coerce(binding, made, path.target, "i")
        finally:
            binding.casts = casts
    pairs = (scalar.source, given), (proc.result_type, scalar.target)
    if not is_routine(proc.oid) or not all(needs_no_conversion(binding, *pair) for pair in pairs):
        raise unsupported(f"casting the elements of an array with the function {proc.name}", position=value.position)
    made = call(binding, proc, path.target, [value, *extra])
    columns = tuple([logical.Column(id=0, name="", type=oid) for oid in (given, proc.result_type)])
    return replace(made, signature=made.signature + FOR_EACH_ELEMENT, strict=True, columns=columns)


def _through_domains(binding: StatementBinding, source: int, target: int) -> CastPath | None:
    """Return the cast between a domain and its base type, or between arrays of them.

    Return None if the conversion involves anything more, and therefore takes several steps.
    """
    types = binding.types
    if types.plain(source) == target:
        return CastPath(source, target, "binary", "i")
    if types.plain(target) != source:
        return None
    element = element_of(target)
    if not element:
        return CastPath(source, target, "domain", "i")
    return CastPath(source, target, "array", "i", element=CastPath(types.element(source), element, "domain", "i"))


def needs_no_conversion(binding: StatementBinding, source: int, target: int) -> bool:
    """Check whether every value of type `source` is also one of `target`. A polymorphic target always gives True."""
    if target in (source, oids.ANY) or target in POLYMORPHIC:
        return True
    source = binding.types.base(source)[0]
    path = cast_path(binding, source, target, "i")
    # The binary casts of int4 go to unsigned types such as oid, and change negative values.
    return source == target or (path is not None and path.method == "binary" and source != oids.INT4)


def can_coerce(binding: StatementBinding, source: int, target: int, context: CoercionContext) -> bool:
    """Check whether type `source` can be cast to `target` in an implicit, assignment or explicit `context`.

    A polymorphic target always gives True; overload resolution checks it separately.
    """
    if source == target or target == oids.ANY or target in POLYMORPHIC or source == oids.UNKNOWN:
        return True
    if cast_path(binding, source, target, context) is not None:
        return True
    types = binding.types
    plain_source, plain_target = types.plain(source), types.plain(target)
    if (source, target) != (plain_source, plain_target):
        return can_coerce(binding, plain_source, plain_target, context)
    if source == oids.RECORD and types.is_row(target):
        return True
    if target == oids.RECORD and types.is_row(source):
        return True
    if source >= oids.FIRST_USER_OID and _is_child_row(binding, source, target):
        return True
    if source == oids.RECORDARRAY and is_user_type(target):
        return types.is_row(types.element(target) or oids.INT4)
    return target == oids.RECORDARRAY and types.is_row(types.element(source) or oids.INT4)


def coerce(
    binding: StatementBinding,
    expression: logical.Expression,
    target: int,
    context: CoercionContext,
    typmod: int = -1,
    position: int = 0,
) -> logical.Expression:
    """Convert an expression to type `target`, without applying the typmod. Check `can_coerce` first.

    Args:
        position: The text position of an explicit cast. An implicit cast uses the position of its operand.
    """
    source = expression.type
    if source == target or target in _POLYMORPHIC_SCALARS:
        return expression
    if target in POLYMORPHIC and source != oids.UNKNOWN:
        return expression
    types = binding.types
    plain = types.plain(target)
    is_read = source == oids.UNKNOWN and isinstance(expression, logical.Constant | logical.ParameterRef)
    if (
        plain not in (target, source) and types.plain(source) != target and not (is_read and element_of(target))
    ):  # array input already parses the elements as values of the domain
        if is_read and isinstance(expression, logical.ParameterRef) and not binding.lifted:
            expression = replace(binding.resolve_parameter(expression, target, -1), type=plain)
        # Convert to the base type and its typmod first, then check the domain's constraints.
        base_typmod = types.base(element_of(target) or target)[1]
        inner = coerce(binding, expression, plain, context, base_typmod, position)
        return coerce(binding, apply_typmod(inner, base_typmod, context == "e"), target, context, -1, position)
    if source == oids.UNKNOWN:
        return _typed(binding, expression, target, typmod)
    if source == plain:  # the type already matches, but the length or precision may not
        expression = apply_typmod(expression, types.base(element_of(target) or target)[1], context == "e")
    if source != plain and types.plain(source) not in (source, target):
        return coerce(
            binding,
            coerce(binding, expression, types.plain(source), "i", -1, position),
            target,
            context,
            typmod,
            position,
        )
    path = cast_path(binding, source, target, context)
    if path is not None:
        if (path.element or path).method == "domain":
            _depend_on_domain(binding, element_of(target) or target)
        elif (path.element or path).method == "io" and target >= oids.FIRST_USER_OID:
            binding.may_check_any_domain()
        if path.is_defined:
            if binding.spelling is not None and not binding.view_depth:
                binding.spelling.casts.add(((path.element or path).source, (path.element or path).target))
            if path.function:
                position = position or expression.position
                expression = _cast_call(binding, expression, path, typmod, context == "e")
                path = CastPath(target, target, "binary", "i", is_defined=True, function=path.function)
        binding.functions.update(_functions_of(path))
        if path.signature in _TYPMOD_DEPENDENT_CASTS:
            return logical.Call(
                type=target,
                typmod=typmod,
                proc_oid=_functions_of(path)[0],
                signature=path.signature,
                arguments=(expression, logical.Constant(type=oids.INT4, value=typmod)),
                strict=True,
                volatile="i",
                position=position or expression.position,
            )
        return logical.Cast(
            type=target,
            operand=expression,
            path=path,
            implicit=context != "e",
            position=position or expression.position,
        )
    if source == oids.RECORD and types.is_row(target):
        return _record_to_row(binding, expression, target, context, position)
    if types.is_row(source) and target == oids.RECORD:
        return expression
    if _is_child_row(binding, source, target):
        return _to_parent_row(binding, expression, target, position or expression.position)
    if target == oids.RECORDARRAY:
        return expression
    if source == oids.RECORDARRAY and isinstance(expression, logical.ArrayConstructor):
        wanted = target if expression.nested else types.element(target)
        rows = [coerce(binding, row, wanted, context, -1, position) for row in expression.elements]
        return replace(expression, type=target, elements=tuple(rows))
    raise cannot_cast(binding, source, target, position or expression.position)


def checked_parameter(binding: StatementBinding, parameter: logical.Expression) -> logical.Expression:
    """Add the check of a parameter's domain, if it has one. Its value is read as the base type."""
    base = binding.types.base(parameter.type)[0]
    return parameter if base == parameter.type else coerce(binding, replace(parameter, type=base), parameter.type, "i")


def _depend_on_domain(binding: StatementBinding, oid: int) -> None:
    """Record that the statement depends on a domain and on all domains that it is based on."""
    record = binding.catalog.user_type(oid)
    while isinstance(record, Domain):
        binding.use_relation(record.oid, record.version)
        if any(may_call_routine(binding.catalog, check.expression) for check in record.constraints):
            binding.calls_routines = True
        record = binding.catalog.user_type(record.type) if not element_of(record.type) else None


@cache
def _functions_of(path: CastPath) -> tuple[int, ...]:
    """Return the pg_proc OIDs of the functions that a conversion calls."""
    while path.element is not None:
        path = path.element
    proc = None if path.signature is None else proc_by_signature(path.signature)
    return () if proc is None else (proc.oid,)


def _typed(binding: StatementBinding, expression: logical.Expression, target: int, typmod: int) -> logical.Expression:
    if isinstance(expression, logical.Constant):
        if expression.value is None:
            return logical.Constant(type=target, value=None, position=expression.position)
        if target == oids.UNKNOWN:
            return expression
        try:
            value = binding.literal(
                target, expression.value, typmod if target == oids.INTERVAL else -1, expression.position
            )
        except SqlError as error:
            error.position = error.position or expression.position or None
            raise
        constant = logical.Constant(type=target, value=value, position=expression.position)
        if binding.spelling is not None and not binding.view_depth:
            binding.spelling.literals[expression.position] = (target, value)
            binding.spelling.constants.append(constant)
        return constant
    if isinstance(expression, logical.ParameterRef):
        if target == oids.INTERVAL and typmod >= 0:
            binding.need_literals()  # '5' as INTERVAL DAY is five days, but parameter input ignores the typmod
        return binding.resolve_parameter(expression, target, -1)
    # Any other expression of unknown type evaluates to a str, like text.
    as_text = replace(expression, type=oids.TEXT)
    return as_text if target == oids.TEXT else coerce(binding, as_text, target, "e")


def _record_to_row(
    binding: StatementBinding, expression: logical.Expression, target: int, context: CoercionContext, position: int
) -> logical.Expression:
    fields = binding.types.fields(target)
    shape = binding.types.shape_of(expression, binding.shapes)
    where = position or expression.position
    if not isinstance(expression, logical.RowConstructor) or fields is None or shape is None:
        raise cannot_cast(binding, expression.type, target, where)
    error = cannot_cast(binding, expression.type, target, where)
    if len(fields) != len(expression.fields):
        error.detail = (
            "Input has too few columns." if len(fields) > len(expression.fields) else "Input has too many columns."
        )
        raise error
    if binding.spelling is not None and not binding.view_depth:
        binding.spelling.rows[expression.position] = target
    converted: list[logical.Expression] = []
    for place, (item, field) in enumerate(zip(expression.fields, fields, strict=True)):
        if isinstance(item, logical.Constant) and item.position == ADDED_FIELD:  # Its domain's code must not run.
            converted.append(logical.Constant(type=field.type, typmod=field.typmod, value=None))
            continue
        value = coerce_to(binding, item, field.type, field.typmod, context)
        if value is None:
            error.detail = (
                f"Cannot cast type {binding.types.name(item.type)} to {binding.types.name(field.type)} "
                f"in column {place + 1}."
            )
            raise error
        converted.append(value)
    return logical.RowConstructor(
        type=target,
        fields=tuple(converted),
        names=tuple([field.name for field in fields]),
        position=where,
    )


def _is_child_row(binding: StatementBinding, source: int, target: int) -> bool:
    """Check whether `source` is the row type of a partition or child of the table whose row type is `target`."""
    child, parent = map(binding.catalog.relation_of_type, (source, target))
    return (
        isinstance(child, Table)
        and isinstance(parent, Table)
        and (child.type, parent.type) == (source, target)
        and parent.oid in all_parents(binding.catalog, child)
    )


def _to_parent_row(
    binding: StatementBinding, row: logical.Expression, target: int, position: int
) -> logical.Expression:
    """Convert a child table's row to the row type of an ancestor, whose columns it has under the same names."""
    places = {field.name: place for place, field in enumerate(binding.types.fields(row.type) or ())}
    wanted = binding.types.fields(target) or ()
    whole = logical.CaseValue(type=row.type)
    fields = [
        logical.FieldSelect(type=each.type, typmod=each.typmod, operand=whole, index=places[each.name])
        for each in wanted
    ]
    converted = logical.RowConstructor(type=target, fields=tuple(fields), names=tuple([each.name for each in wanted]))
    is_null = logical.NullTest(type=oids.BOOL, operand=whole, negated=False)
    branch = is_null, logical.Constant(type=target, value=None)
    return logical.CaseExpression(type=target, operand=row, branches=(branch,), otherwise=converted, position=position)


def cannot_cast(binding: StatementBinding, source: int, target: int, position: int) -> SqlError:
    """Return the 42846 error for a cast that does not exist."""
    types = binding.types
    return SqlError("42846", f"cannot cast type {types.name(source)} to {types.name(target)}", position=position)


def apply_typmod(expression: logical.Expression, typmod: int, explicit: bool) -> logical.Expression:
    """Truncate, pad or round a value to `typmod`, unless it is already known to conform."""
    if typmod < 0 or expression.typmod == typmod:
        return expression
    is_of_extension = is_user_type(expression.type) and not number_of(expression.type)
    if expression.type not in pg_type_rows() and not is_of_extension:
        return expression
    return logical.ApplyTypmod(
        type=expression.type, typmod=typmod, operand=expression, explicit=explicit, position=expression.position
    )


def coerce_to(
    binding: StatementBinding,
    expression: logical.Expression,
    target: int,
    typmod: int,
    context: CoercionContext,
    position: int = 0,
) -> logical.Expression | None:
    """Convert an expression to a type and typmod, or return None if `context` does not allow it."""
    if not can_coerce(binding, expression.type, target, context):
        return None
    return apply_typmod(coerce(binding, expression, target, context, typmod, position), typmod, context == "e")


def unknown_to_text(binding: StatementBinding, expression: logical.Expression) -> logical.Expression:
    """Convert an expression of unknown type to text. Return any other expression unchanged."""
    return coerce(binding, expression, oids.TEXT, "i") if expression.type == oids.UNKNOWN else expression


def to_boolean(binding: StatementBinding, expression: logical.Expression, construct: str) -> logical.Expression:
    """Convert a condition to boolean. Raise 42804 if that is not possible."""
    return to_specific(binding, expression, oids.BOOL, construct)


def to_specific(
    binding: StatementBinding, expression: logical.Expression, target: int, construct: str
) -> logical.Expression:
    """Convert an expression to the type that `construct` requires. Raise 42804 if that is not possible."""
    if expression.type == target:
        return expression
    result = coerce_to(binding, expression, target, -1, "a")
    if result is None:
        types = binding.types
        raise SqlError(
            "42804",
            f"argument of {construct} must be type {types.name(target)}, not type {types.name(expression.type)}",
            position=expression.position,
        )
    return result


def common_type(
    binding: StatementBinding, expressions: Sequence[logical.Expression], construct: str | None
) -> int | None:
    """Return the common type of the inputs of CASE, UNION, ARRAY or similar, by PostgreSQL's rules.

    If the types cannot be matched, raise 42804, or return None if `construct` is None.
    """
    types = binding.types
    chosen = expressions[0]
    best = chosen.type
    if best != oids.UNKNOWN and all(item.type == best for item in expressions):
        return best
    best = types.base(best)[0]
    category = types.category(best)
    preferred = types.preferred(best)
    for item in expressions[1:]:
        other = types.base(item.type)[0]
        if other in (oids.UNKNOWN, best):
            continue
        if best == oids.UNKNOWN:
            best, category, preferred = other, types.category(other), types.preferred(other)
        elif types.category(other) != category:
            if construct is None:
                return None
            raise SqlError(
                "42804",
                f"{construct} types {types.name(best)} and {types.name(other)} cannot be matched",
                position=item.position,
            )
        elif not preferred and can_coerce(binding, best, other, "i") and not can_coerce(binding, other, best, "i"):
            best, category, preferred = other, types.category(other), types.preferred(other)
    return oids.TEXT if best == oids.UNKNOWN else best


def to_common(
    binding: StatementBinding, expression: logical.Expression, target: int, construct: str
) -> logical.Expression:
    """Convert one input of `construct` to the common type. Raise 42846 if there is no implicit cast."""
    if expression.type == target:
        return expression
    if not can_coerce(binding, expression.type, target, "i"):
        types = binding.types
        raise SqlError(
            "42846",
            f"{construct} could not convert type {types.name(expression.type)} to {types.name(target)}",
            position=expression.position,
        )
    return coerce(binding, expression, target, "i")


def common_typmod(expressions: Sequence[logical.Expression], target: int) -> int:
    """Return the typmod shared by all expressions if they all have type `target`, otherwise -1."""
    first = expressions[0]
    if all(item.type == target and item.typmod == first.typmod for item in expressions):
        return first.typmod
    return -1
