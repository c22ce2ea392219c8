"""Construction of operator and function calls from operands that are already bound."""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import cache
from typing import Literal, cast

from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import Proc, proc_by_oid, procs_by_name, signature_of
from frontend.builtin.registry import COLLATED
from frontend.errors import SqlError
from frontend.sql.binder.coercion import coerce
from frontend.sql.binder.collations import collated_call, input_collation
from frontend.sql.binder.resolution import ResolvedOperator, class_operator, resolve_operator
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.plan import logical
from frontend.sql.plan.walk import walk
from frontend.types import oids
from frontend.types.pg_type import UNEQUAL, UNORDERED
from storage.catalog.type_oids import HSTORE, form_of

Volatility = Literal["i", "s", "v"]

_CAST_TO_TEXT = (
    "textanycat(text,anynonarray)", "anytextcat(anynonarray,text)", "quote_literal(anyelement)",
    "quote_nullable(anyelement)",
)  # fmt: skip
"""The functions that PostgreSQL defines in SQL with a cast to text, which may be a user-defined one."""


def signature(proc: Proc) -> str:
    """Return the signature under which a function is registered, such as "abs(int4)"."""
    return signature_of(proc) if is_routine(proc.oid) else _builtin_signature(proc.oid)


@cache
def _builtin_signature(oid: int) -> str:
    return signature_of(proc_by_oid(oid))


def call(
    binding: StatementBinding,
    proc: Proc,
    result: int,
    arguments: Sequence[logical.Expression],
    *,
    operator: str = "",
    variadic: bool = False,
    position: int = 0,
    typmod: int = -1,
    operands: Sequence[logical.Expression] = (),
) -> logical.Call:
    """Build a call of `proc`. The arguments must already have the declared types.

    Args:
        operands: If the arguments are placeholders, the values that they stand for, which determine the collation.
    """
    binding.use_function(proc)
    if binding.casts and signature(proc) in _CAST_TO_TEXT:
        arguments = [
            coerce(binding, each, oids.TEXT, "e")
            if (binding.types.base(each.type)[0], oids.TEXT) in binding.casts
            else each
            for each in arguments
        ]
    made = logical.Call(
        type=result,
        typmod=typmod,
        proc_oid=proc.oid,
        signature=signature(proc),
        arguments=tuple(arguments),
        strict=proc.is_strict,
        volatile=cast(Volatility, proc.volatility),
        operator=operator,
        variadic=variadic,
        input_collation=input_collation(binding, proc.oid, operands or arguments),
        position=position,
    )
    return collated_call(binding, made, operands or arguments) if made.signature in COLLATED else made


def call_by_name(
    binding: StatementBinding,
    name: str,
    argument_types: tuple[int, ...],
    arguments: Sequence[logical.Expression],
    position: int = 0,
) -> logical.Call:
    """Build a call of the pg_proc entry with exactly this name and these argument types."""
    for proc in procs_by_name(name):
        if proc.argument_types == argument_types:
            return call(binding, proc, proc.result_type, arguments, position=position)
    raise LookupError(f"pg_proc has no {name}{argument_types}")


def leftmost(position: int, expressions: Sequence[logical.Expression]) -> int:
    """Return the smallest known text position of a construct and its operands, or 0 if none is known."""
    known = [place for place in (position, *[item.position for item in expressions]) if place > 0]
    return min(known) if known else 0


def make_operator(
    binding: StatementBinding,
    name: str,
    left: logical.Expression | None,
    right: logical.Expression,
    position: int,
    schema: str | None = None,
) -> logical.Call:
    """Resolve an operator and build its call, converting the operands. `left` is None for prefix."""
    resolved = resolve_operator(binding, name, 0 if left is None else left.type, right.type, position, schema)
    operands = [right] if left is None else [left, right]
    return apply_operator(binding, resolved, operands, position)


def apply_operator(
    binding: StatementBinding, resolved: ResolvedOperator, operands: Sequence[logical.Expression], position: int
) -> logical.Call:
    """Build the call of a resolved operator, converting the operands to its argument types."""
    converted = [
        coerce(binding, operand, wanted, "i") for operand, wanted in zip(operands, resolved.arguments, strict=True)
    ]
    if resolved.proc.name == "nameregexeq":  # the planner turns psql's '^(name)$' into a lookup
        binding.compare_as_written(converted[1])
    if resolved.proc.returns_set:
        raise SqlError("0A000", f"operator {resolved.operator.name} must not return a set", position=position)
    return call(
        binding,
        resolved.proc,
        resolved.result,
        converted,
        operator=resolved.operator.symbol,
        position=leftmost(position, operands),
    )


def equality_between(
    binding: StatementBinding, left: logical.Expression, right: logical.Expression, position: int
) -> tuple[logical.Expression, logical.Expression, logical.Expression]:
    """Resolve the = operator and return (converted left, converted right, comparison).

    The comparison is a call over two CaseValue placeholders.
    """
    resolved = resolve_operator(binding, "=", left.type, right.type, position)
    new_left = coerce(binding, left, resolved.arguments[0], "i")
    new_right = coerce(binding, right, resolved.arguments[1], "i")
    return new_left, new_right, over_placeholders(binding, resolved, position, (new_left, new_right))


def over_placeholders(
    binding: StatementBinding, resolved: ResolvedOperator, position: int, operands: Sequence[logical.Expression]
) -> logical.Call:
    """Build the call of a resolved binary operator over two CaseValue placeholders, which stand for `operands`."""
    return call(
        binding,
        resolved.proc,
        resolved.result,
        [logical.CaseValue(type=oid, slot=slot) for slot, oid in enumerate(resolved.arguments)],
        operator=resolved.operator.symbol,
        position=position,
        operands=operands,
    )


def require_ordering(binding: StatementBinding, oid: int, position: int) -> None:
    """Raise 42883 if the type has no ordering operator."""
    binding.needs_plan_checks |= oid in (oids.RECORD, oids.RECORDARRAY)
    has_bad_field = _has_field_in(binding, oid, UNORDERED)
    if not has_bad_field and (oid in (oids.RECORD, oids.UNKNOWN) or binding.types.is_row(oid)):
        return
    less = "#<#" if form_of(oid) == HSTORE else "<"
    if has_bad_field or class_operator(binding, less, oid) is None or not has_ordering(binding, oid):
        raise SqlError(
            "42883",
            f"could not identify an ordering operator for type {binding.types.name(oid)}",
            hint="Use an explicit ordering operator or modify the query.",
            position=position,
        )


def warn_of_geometric_fields(binding: StatementBinding, plan: logical.Plan) -> None:
    """Warn if a statement that sorts or groups by anonymous records builds one with a geometric field.

    It cannot be refused, because PostgreSQL fails only if the earlier fields of two records are equal.
    """
    rows = [item for item in walk(plan) if isinstance(item, logical.RowConstructor) and item.type == oids.RECORD]
    for oid in {field.type for row in rows for field in row.fields}:
        if {oid, binding.types.element(oid)} & oids.GEOMETRIC_TYPES or _has_field_in(
            binding, oid, oids.GEOMETRIC_TYPES
        ):
            binding.warn("geometric fields of records are sorted and grouped by their bytes")


def _has_field_in(binding: StatementBinding, oid: int, wanted: Container[int]) -> bool:
    """Check whether a composite type, or an array of one, has a field of one of these types at any depth."""
    if oid < oids.FIRST_USER_OID or binding.view_depth:  # A view that an earlier release accepted keeps working.
        return False
    types, pending, seen = binding.types, [oid], set()
    while pending:
        base = types.base(pending.pop())[0]
        if base in wanted:
            return True
        if base not in seen:
            seen.add(base)
            element = types.element(base)
            pending += [element] if element else [field.type for field in types.fields(base) or ()]
    return False


def has_ordering(binding: StatementBinding, oid: int) -> bool:
    """Check whether the type has a default B-tree ordering."""
    types = binding.types
    element = types.element(oid)
    if element and types.fact(oid).length == -1 and oid not in (oids.INT2VECTOR, oids.OIDVECTOR):
        return has_ordering(binding, element)
    return types.base(oid)[0] not in UNORDERED


def require_equality(binding: StatementBinding, oid: int, position: int) -> None:
    """Raise 42883 if the type has no equality operator."""
    binding.needs_plan_checks |= oid in (oids.RECORD, oids.RECORDARRAY)
    has_bad_field = _has_field_in(binding, oid, UNEQUAL)
    if not has_bad_field and (oid in (oids.RECORD, oids.UNKNOWN) or binding.types.is_row(oid)):
        return
    types = binding.types
    element = types.element(oid)
    inner = oid
    while element and types.fact(inner).length == -1 and inner not in (oids.INT2VECTOR, oids.OIDVECTOR):
        inner, element = element, types.element(element)
    if (
        has_bad_field
        or types.base(inner)[0] in (*UNEQUAL, oids.ANYARRAY)
        or class_operator(binding, "=", inner) is None
    ):
        raise SqlError(
            "42883",
            f"could not identify an equality operator for type {binding.types.name(oid)}",
            position=position,
        )
