"""Collation derivation (PostgreSQL manual, 24.2.1): which collation a comparison, sort or function uses.

An expression does not store its collation. `derive` computes it when a node that depends on it is built, from the
operands and from `StatementBinding.collations`, which has that of each column. The node keeps the resulting `Collator`,
so the planner may move expressions freely and drops the `Collate` nodes.

Under a collator that is not exact (`frontend.types.collators`), comparing, sorting and grouping use `as_key` of the
values. The planner and the compiler then see plain bytea expressions, for which hashing and their rewrites are right.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeGuard

from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import procs_by_name, signature_of
from frontend.builtin.registry import COLLATED, COLLATION_KEY, COLLATION_KEYS, collated_signature
from frontend.errors import SqlError
from frontend.sql.plan import logical
from frontend.sql.plan.nodes import replace
from frontend.sql.plan.walk import expressions_of
from frontend.types import oids
from frontend.types.collations import C_COLLATIONS, DEFAULT_COLLATION, collation_names, locale_of, written_collation
from frontend.types.collators import (
    INDETERMINATE,
    Collator,
    RecordCollator,
    collator_of,
    row_collator,
    same_order,
    string_form,
)
from storage.catalog.objects import CompositeType, Table, View

if TYPE_CHECKING:
    from frontend.sql.binder.statement import StatementBinding

CONFLICT = -1
"""Stands for the OID of the collation of an expression whose operands have different implicit collations."""

_TEXTSEND = 2415  # The pg_proc entry that stands in for COLLATION_KEY: an immutable function from text to bytea.
_BYTEA_ARRAY = 1001
_OF_KEYS = {"=": "byteaeq", "<>": "byteane", "<": "bytealt", "<=": "byteale", ">": "byteagt", ">=": "byteage"}


class Derived(NamedTuple):
    """The collation of an expression.

    Attributes:
        oid: 0 if the type has no collation.
        is_explicit: It comes from a COLLATE clause.
        conflict: If `oid` is `CONFLICT`, the two collations and the text position of the second.
    """

    oid: int
    is_explicit: bool = False
    conflict: tuple[int, int, int] | None = None


NONE = Derived(0)

RowOrder = tuple[tuple[int, Collator | None], ...]
"""The type and collator of each field of a row. It is empty if the fields are unknown."""

_AT_RUN_TIME: RowOrder = ((0, None),)
"""The order of records that come from a routine or from a field of another record."""

_USES_REGEX = re.compile(r"regex|^substring|^citext\.(replace|split_part)")
_RECORDS = (oids.RECORD, oids.RECORDARRAY)


def derive(binding: StatementBinding, expression: logical.Expression) -> Derived:
    """Return the collation of an expression. Raise 42P21 if it combines different explicit collations."""
    fact = binding.types.fact(expression.type)
    if not fact.collation:
        return NONE
    if expression.collation:
        return Derived(expression.collation, isinstance(expression, logical.Collate))

    # A node without a collation of its own takes that of its inputs. With `found` None, that of its type applies.
    found: Derived | None
    match expression:
        case logical.ColumnRef(id=identifier):
            found = binding.collations.get(identifier)
        case logical.Constant() | logical.ParameterRef() | logical.FieldSelect():
            found = None
        case logical.ScalarSubquery(plan=plan) | logical.ArraySubquery(plan=plan):
            found = Derived(collation_of_column(binding, plan.columns[0]))
        # A domain's COLLATE clause overrides the collation of the operand.
        case logical.Cast() if fact.kind == "d" and fact.collation != DEFAULT_COLLATION:
            found = None
        # Only the results count, not the conditions.
        case logical.CaseExpression(branches=branches, otherwise=otherwise):
            found = combine(binding, [*[result for _, result in branches], otherwise])
        case _:
            found = combine(binding, expressions_of(expression))
    return found if found is not None and found.oid else Derived(fact.collation)


def combine(binding: StatementBinding, operands: Iterable[logical.Expression]) -> Derived:
    """Return the collation that several operands have together. Raise 42P21 for different explicit collations."""
    best = NONE
    for operand in operands:
        found = derive(binding, operand)
        if found.is_explicit and best.is_explicit and found.oid != best.oid:
            raise _mismatch(binding, "explicit", (best.oid, found.oid, operand.position), None)
        if best.is_explicit or not found.oid:
            continue
        if found.is_explicit or best.oid in (0, DEFAULT_COLLATION) or found.oid == CONFLICT:
            best = found
        elif found.oid not in (best.oid, DEFAULT_COLLATION) and best.oid != CONFLICT:
            best = Derived(CONFLICT, conflict=(best.oid, found.oid, operand.position))
    return best


def _mismatch(binding: StatementBinding, kind: str, conflict: tuple[int, int, int], hint: str | None) -> SqlError:
    one, other = [collation_names(binding.catalog, oid)[-1] for oid in conflict[:2]]
    message = f'collation mismatch between {kind} collations "{one}" and "{other}"'
    return SqlError("42P21", message, hint=hint, position=conflict[2])


def require_determinate(binding: StatementBinding, found: Derived) -> None:
    """Raise 42P21 if the implicit collations of a key for sorting or grouping conflict."""
    if found.conflict is not None:
        hint = "You can choose the collation by applying the COLLATE clause to one or both expressions."
        raise _mismatch(binding, "implicit", found.conflict, hint)


def collation_of_column(binding: StatementBinding, column: logical.Column) -> int:
    """Return the OID of the collation of a plan's column, 0 if its type has none, or `CONFLICT`."""
    return derive(binding, logical.ColumnRef(type=column.type, id=column.id)).oid


def field_collations(fields: Iterable[logical.Column]) -> tuple[int, ...]:
    """Return the `Record.collations` of a row with these fields."""
    return _unless_default([field.collation for field in fields])


def row_collations(binding: StatementBinding, values: Iterable[logical.Expression]) -> tuple[int, ...]:
    """Return the `Record.collations` of an anonymous record of these values."""
    return _unless_default([derive(binding, value).oid for value in values])


def _unless_default(collations: Iterable[int]) -> tuple[int, ...]:
    found = tuple([0 if oid in (CONFLICT, DEFAULT_COLLATION) else oid for oid in collations])
    return found if any(found) else ()


def inherit(
    binding: StatementBinding, column: logical.Column, values: Sequence[logical.Expression], *, is_call: bool = False
) -> logical.Column:
    """Give a new column the collation of the `values` that it is computed from, and return the column.

    Args:
        is_call: The column stands for a call in an expression, such as an aggregate, so an explicit collation stays
            explicit. The output of a query has an implicit collation.
    """
    if binding.types.fact(column.type).collation:
        found = combine(binding, values)
        binding.collations[column.id] = found if is_call else Derived(found.oid)
    elif column.type in _RECORDS:
        binding.row_orders[column.id] = _common_order(binding, values)
    return column


def standing_for(
    binding: StatementBinding, placeholder: logical.Expression, value: logical.Expression
) -> logical.Expression:
    """Return a placeholder, such as a `CaseValue`, with the collation of the value that it stands for."""
    found = derive(binding, value)
    if found.is_explicit:
        return logical.Collate(
            type=placeholder.type, typmod=placeholder.typmod, collation=found.oid, operand=placeholder
        )
    return placeholder if found.oid in (0, DEFAULT_COLLATION) else replace(placeholder, collation=found.oid)


def name_of_collation(binding: StatementBinding, value: logical.Expression) -> logical.Expression:
    """Return the result of COLLATION FOR (`value`) as a constant. Return `value` if its type has no collation."""
    oid = derive(binding, value).oid
    if not oid and value.type != oids.UNKNOWN:
        return value
    name = written_collation(binding.catalog, oid, binding.search_path) if oid > 0 else None
    return logical.Constant(type=oids.TEXT, value=name)


def collator_for(binding: StatementBinding, operands: Sequence[logical.Expression]) -> Collator | None:
    """Return the collator for an operation on `operands`, the first of which gives the type. None means C."""
    first = operands[0]
    if first.type in _RECORDS:
        order = next(filter(None, [_row_order(binding, each) for each in operands]), ())
        if order is _AT_RUN_TIME:
            return RecordCollator(binding.catalog.database.locale, C_COLLATIONS, _collated_shapes(binding))
        return row_collator(binding.catalog.database.locale, tuple([collator for _, collator in order]))
    return _collator(binding, first.type, combine(binding, operands).oid)


def _collated_shapes(binding: StatementBinding) -> frozenset[object]:
    """Return (field names, field types) of each named row type with a field that has another order than the default."""
    shapes = set()
    for item in [*binding.catalog.objects.values()]:
        if isinstance(item, Table | View | CompositeType):
            fields = binding.types.fields(item.oid if isinstance(item, CompositeType) else item.type) or ()
            if not all(
                same_order(*[_collator(binding, field.type, oid) for oid in (field.collation, DEFAULT_COLLATION)])
                for field in fields
                if field.collation
            ):
                shapes.add((tuple([field.name for field in fields]), tuple([field.type for field in fields])))
    return frozenset(shapes)


def _row_order(binding: StatementBinding, value: logical.Expression) -> RowOrder:
    """Return how a row, or the rows in an array, are compared."""
    types = binding.types
    if value.type not in _RECORDS:
        return _order_of_fields(binding, types.fields(types.element(value.type) or value.type))
    match value:
        case logical.RowConstructor(fields=fields):
            return tuple([(field.type, collator_for(binding, [field])) for field in fields])
        case logical.ColumnRef(id=identifier):
            return binding.row_orders.get(identifier) or _order_of_fields(binding, binding.shapes.get(identifier))
        case logical.ScalarSubquery(plan=plan) | logical.ArraySubquery(plan=plan):
            return _row_order(binding, logical.ColumnRef(type=plan.columns[0].type, id=plan.columns[0].id))
        case logical.CaseExpression(branches=branches, otherwise=otherwise):
            return _common_order(binding, [*[result for _, result in branches], otherwise])
        case logical.FieldSelect():
            return _AT_RUN_TIME
    shape = types.shape_of(value, binding.shapes)
    if shape or (isinstance(value, logical.Call | logical.SetReturningCall) and is_routine(value.proc_oid)):
        return _order_of_fields(binding, shape) or _AT_RUN_TIME
    return _common_order(binding, expressions_of(value))


def _common_order(binding: StatementBinding, values: Iterable[logical.Expression]) -> RowOrder:
    """Return the order of rows that come from any of `values`. Text with different collations cannot be compared."""
    orders = [order for value in values if (order := _row_order(binding, value))]
    if _AT_RUN_TIME in orders:
        return _AT_RUN_TIME
    if len({tuple([oid for oid, _ in order]) for order in orders}) != 1:
        return ()
    return tuple(
        [
            (oid, first if oid in _RECORDS or all(same_order(first, each) for _, each in others) else INDETERMINATE)
            for (oid, first), *others in zip(*orders, strict=True)
        ]
    )


def _order_of_fields(binding: StatementBinding, fields: Sequence[logical.Column] | None) -> RowOrder:
    return tuple(
        [
            (field.type, _collator(binding, field.type, field.collation or binding.types.fact(field.type).collation))
            for field in fields or ()
        ]
    )


def _collator(binding: StatementBinding, type_oid: int, collation: int) -> Collator | None:
    catalog, types = binding.catalog, binding.types
    if collation:
        return INDETERMINATE if collation == CONFLICT else collator_of(locale_of(catalog, collation, type_oid))
    base = types.base(type_oid)[0]
    member = types.base(types.element(base) or base)[0]
    if member == oids.JSONB:
        return collator_of(locale_of(catalog, DEFAULT_COLLATION, member))
    if member != oids.RECORD and not types.is_row(member):
        return None
    fields = [collator for _, collator in _order_of_fields(binding, types.fields(member))]
    return row_collator(catalog.database.locale, tuple(fields))


def key_collator(binding: StatementBinding, value: logical.Expression) -> Collator | None:
    """Return the collator by which a value is sorted or grouped. Raise 42P21 if its collations conflict."""
    require_determinate(binding, derive(binding, value))
    return collator_for(binding, [value])


def as_key(value: logical.Expression, collator: Collator) -> logical.Call:
    """Return an expression for the value's key under a collator, which compares like a bytea."""
    if isinstance(value, logical.Cast) and (value.operand.type, value.type) == (oids.VARCHAR, oids.TEXT):
        value = value.operand  # The key must equal that of an index on the column.
    return logical.Call(
        type=oids.BYTEA,
        proc_oid=_TEXTSEND,
        signature=collated_signature(COLLATION_KEY, collator, oids.TEXT if value.type == oids.VARCHAR else value.type),
        arguments=(value,),
        strict=True,
        volatile="i",
        collator=collator,
    )


def is_key(expression: object) -> TypeGuard[logical.Call]:
    """Check whether an expression is a result of `as_key`."""
    return isinstance(expression, logical.Call) and expression.signature.startswith(COLLATION_KEY)


def _call_collator(
    binding: StatementBinding, signature: str, operands: Sequence[logical.Expression]
) -> Collator | None:
    collator = collator_for(binding, operands)
    if signature.startswith(("ltree.", "pg_trgm.")):  # These have the letters and case of the database's locale.
        default = locale_of(binding.catalog, DEFAULT_COLLATION, oids.TEXT)
        return Collator(default) if signature.startswith("pg_trgm.") else collator_of(default)
    if collator is not None and _USES_REGEX.search(signature) and combine(binding, operands).oid != DEFAULT_COLLATION:
        return collator.when_named()
    return collator


def with_collation(binding: StatementBinding, signature: str, arguments: Sequence[logical.Expression]) -> str:
    """Return the signature of the implementation that a function has under the collation of its arguments."""
    collator = _call_collator(binding, signature, arguments) if signature in COLLATED else None
    return signature if collator is None else collated_signature(signature, collator, arguments[0].type)


def input_collation(binding: StatementBinding, proc_oid: int, arguments: Sequence[logical.Expression]) -> int:
    """Return the collation that the parameters of a user-defined routine inherit, or 0 for those of their types."""
    oid = combine(binding, arguments).oid if is_routine(proc_oid) else 0
    return 0 if oid in (CONFLICT, DEFAULT_COLLATION) else oid


def collated_call(
    binding: StatementBinding, call: logical.Call, operands: Sequence[logical.Expression]
) -> logical.Call:
    """Return a call of a function in `COLLATED` as it must be under the collation of `operands`.

    `operands` are the call's arguments, or the values for which those are placeholders.
    """
    collator = _call_collator(binding, call.signature, operands)
    if collator is None:
        return call
    kind = call.arguments[0].type
    if not collator.is_exact and call.operator in _OF_KEYS and string_form(kind):
        (proc,) = procs_by_name(_OF_KEYS[call.operator])
        keys = tuple([as_key(argument, collator) for argument in call.arguments])
        return replace(call, proc_oid=proc.oid, signature=signature_of(proc), arguments=keys)
    signature = collated_signature(call.signature, collator, kind)
    return call if signature == call.signature else replace(call, signature=signature, collator=collator)


def over_keys(test: logical.InList | logical.Quantified) -> logical.Expression:
    """Move the `as_key` calls of an IN list's or ANY's comparison to its operands, so that an index can serve it."""
    comparison = test.comparison
    if not isinstance(comparison, logical.Call) or not is_key(key := comparison.arguments[0]) or key.collator is None:
        return test
    slots = tuple([logical.CaseValue(type=oids.BYTEA, slot=slot) for slot in (0, 1)])
    operand, comparison = as_key(test.operand, key.collator), replace(comparison, arguments=slots)
    if isinstance(test, logical.InList):
        return replace(
            test,
            operand=operand,
            comparison=comparison,
            items=tuple([as_key(item, key.collator) for item in test.items]),
        )
    signature = collated_signature(COLLATION_KEYS, key.collator, key.arguments[0].type)
    keys = replace(key, type=_BYTEA_ARRAY, signature=signature, arguments=(test.array,))
    return replace(test, operand=operand, comparison=comparison, array=keys)


def grouping_key(binding: StatementBinding, value: logical.Expression) -> logical.Expression:
    """Return the expression by whose plain equality `value` is grouped: itself, unless its collator is not exact."""
    collator = key_collator(binding, value)
    return value if collator is None or collator.is_exact else as_key(value, collator)


def inexact_collators(binding: StatementBinding, columns: Sequence[logical.Column]) -> tuple[Collator | None, ...]:
    """Return the collator of each column if any is not exact, otherwise ()."""
    found = [collator_for(binding, [logical.ColumnRef(type=column.type, id=column.id)]) for column in columns]
    return () if all(collator is None or collator.is_exact for collator in found) else tuple(found)
