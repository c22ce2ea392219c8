"""PL/pgSQL's conversions: of a value that is assigned to a variable or a part of one, and of a returned row.

PL/pgSQL converts any type to any other: by an assignment cast if there is one, and otherwise through text. A row is
converted field by field, with NULL for missing fields.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.errors import SqlError, unsupported
from frontend.sql.binder.assignments import assign_part
from frontend.sql.binder.coercion import coerce, coerce_to, unknown_to_text
from frontend.sql.binder.collations import derive, field_collations
from frontend.sql.binder.expressions import field_at
from frontend.sql.binder.types import Types
from frontend.sql.binder.variables import fields_of, find_field, parameter_value
from frontend.sql.functions.record_columns import checked_record
from frontend.sql.parser import ast
from frontend.sql.plan import logical
from frontend.sql.routines.sites import UnknownFields
from frontend.types import oids
from frontend.types.casts import CastPath
from frontend.types.records import field_types
from frontend.types.registry import type_by_oid
from storage.catalog.objects import Column
from storage.catalog.type_oids import HSTORE, form_of
from storage.encoding.records import Record, record_class_for

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.binder.statement import Query
    from frontend.sql.parser.ast.plpgsql import Target

NULL = logical.Constant(type=oids.UNKNOWN, value=None)
Fields = Sequence[logical.Column]


def assigned(query: Query, value: logical.Expression, type_oid: int, typmod: int = -1) -> logical.Expression:
    """Convert a value to the type of a variable. Raise 42804 if that is `record` and the value is not a row."""
    binding, types = query.binding, query.binding.types
    if type_oid == oids.RECORD:
        if value != NULL and not types.is_row(value.type):
            raise SqlError("42804", "cannot assign non-composite value to a record variable")
        return self_describing(query, value)
    fields = types.fields(type_oid)
    if fields is not None and types.is_row(value.type) and types.base(value.type)[0] != types.base(type_oid)[0]:
        return by_fields(query, value, lambda values: assigned_row(query, values, type_oid))
    is_rows = value.type == oids.RECORDARRAY and not isinstance(value, logical.ArrayConstructor)
    converted = None if is_rows and type_oid != value.type else coerce_to(binding, value, type_oid, typmod, "a")
    if converted is None:
        converted = coerce_to(binding, _through_text(query, value, types.plain(type_oid)), type_oid, typmod, "a")
    assert converted is not None
    return converted


def self_describing(query: Query, row: logical.Expression) -> logical.Expression:
    """Return a row whose value carries the collations and modifiers of its fields, as a record variable's must."""
    binding = query.binding
    shape = binding.types.shape_of(row, binding.shapes)
    if shape is None or (row.type == oids.RECORD and not isinstance(row, logical.RowConstructor)):
        return row
    pairs = zip(shape, field_values(query, row), strict=True)
    fields = [replace(field, collation=derive(binding, value).oid) for field, value in pairs]
    if row.type == oids.RECORD and not field_collations(fields):
        return row
    return by_fields(query, row, lambda values: new_row(query, values, fields, oids.RECORD))


def _through_text(query: Query, value: logical.Expression, target: int) -> logical.Expression:
    source = query.binding.types.plain(value.type)
    return logical.Cast(type=target, operand=value, path=CastPath(source, target, "io", "e"))


def as_text(query: Query, value: logical.Expression) -> logical.Expression:
    """Convert a value to text with its type's output function, as RAISE does."""
    return _through_text(query, unknown_to_text(query.binding, value), oids.TEXT)


def with_type(query: Query, value: logical.Expression) -> logical.Expression:
    """Wrap a value in a record with the single field f1, so that it carries its type at run time."""
    return logical.RowConstructor(type=oids.RECORD, fields=(unknown_to_text(query.binding, value),), names=("f1",))


def field_values(query: Query, row: logical.Expression) -> list[logical.Expression]:
    """Return an expression for each field of a row. Raise `UnknownFields` if they are not known."""
    fields = query.binding.types.shape_of(row, query.binding.shapes)
    if fields is None:
        raise UnknownFields
    return [field_at(row, place, field, 0) for place, field in enumerate(fields)]


def by_fields(
    query: Query, row: logical.Expression, build: Callable[[list[logical.Expression]], logical.Expression]
) -> logical.Expression:
    """Return what `build` makes of a row's fields, or NULL if the row is NULL. The row is computed once."""
    fields = query.binding.types.shape_of(row, query.binding.shapes)
    if fields is None or isinstance(row, logical.RowConstructor):
        return build(field_values(query, row))
    operand = logical.CaseValue(type=row.type)
    built = build([field_at(operand, place, field, 0) for place, field in enumerate(fields)])
    is_null = logical.NullTest(type=oids.BOOL, operand=operand, negated=False)
    null = coerce(query.binding, NULL, built.type, "a")
    return logical.CaseExpression(type=built.type, operand=row, branches=((is_null, null),), otherwise=built)


def new_row(query: Query, values: Sequence[logical.Expression], fields: Fields, type_oid: int) -> logical.Expression:
    """Build a row of a composite type, a domain over one or `record`, from values that have the fields' types."""
    names, base = tuple([field.name for field in fields]), query.binding.types.base(type_oid)[0]
    collations = field_collations(fields) if base == oids.RECORD else ()
    typmods = tuple([field.typmod for field in fields])
    row = logical.RowConstructor(type=base, fields=tuple(values), names=names, collations=collations, typmods=typmods)
    return coerce(query.binding, row, type_oid, "a")


def assigned_row(query: Query, values: Sequence[logical.Expression], type_oid: int) -> logical.Expression:
    """Convert values to the fields of a composite type. Extra values are dropped, and missing ones are NULL."""
    fields = query.binding.types.fields(type_oid) or ()
    padded = zip([*values, *[NULL] * len(fields)], fields, strict=False)
    return new_row(
        query, [assigned(query, value, field.type, field.typmod) for value, field in padded], fields, type_oid
    )


def stored(query: Query, targets: Sequence[Target], values: Sequence[logical.Expression]) -> list[logical.Expression]:
    """Assign each value to its target, and return the new values of the targets' variables, in order of first use.

    Those variables must be the first parameters of the site.
    """
    variables = dict.fromkeys([target.variable for target in targets])
    wholes: dict[object, logical.Expression] = {
        variable: parameter_value(query.binding, number) for number, variable in enumerate(variables, 1)
    }
    for target, value in zip(targets, [*values, *[NULL] * len(targets)], strict=False):
        wholes[target.variable] = _with_part(query, target.variable.name, wholes[target.variable], target.steps, value)
    return list(wholes.values())


def _with_part(
    query: Query,
    name: str,
    whole: logical.Expression,
    steps: Sequence[str | list[ast.Index]],
    value: logical.Expression,
) -> logical.Expression:
    """Return `whole` with the part at the path `steps` replaced by `value`."""
    binding, types = query.binding, query.binding.types
    if not steps:
        return assigned(query, value, whole.type, whole.typmod)
    step, column = steps[0], Column(number=1, name=name, type=whole.type, typmod=whole.typmod)
    if isinstance(step, list):
        is_slice, element = any(index.slice for index in step), types.subscripted(whole.type)
        element = oids.TEXT if form_of(whole.type) == HSTORE else element
        part = logical.CaseValue(
            type=types.base(whole.type)[0] if is_slice or not element else element,
            typmod=whole.typmod,
            slot=logical.OLD_ELEMENT,
        )
        changed = _with_part(query, name, part, steps[1:], value)
        return assign_part(query, column, ast.InsertColumn(name, list(step)), changed, whole)
    if isinstance(whole, logical.ParameterRef) and types.is_row(whole.type):
        find_field(binding, whole, step)
        fields: Fields = fields_of(binding, whole)
    else:
        fields = types.shape_of(whole, binding.shapes) or ()
    if all(field.name != step for field in fields):
        return assign_part(query, column, ast.InsertColumn(name, [step]), value, whole)  # It raises the error.
    parts = [
        _with_part(query, step, _field(whole, place, field), steps[1:], value)
        if field.name == step
        else field_at(whole, place, field, 0)
        for place, field in enumerate(fields)
    ]
    return new_row(query, parts, fields, whole.type)


def _field(row: logical.Expression, place: int, field: logical.Column) -> logical.Expression:
    return logical.FieldSelect(type=field.type, typmod=field.typmod, operand=row, index=place)


class RowType:
    """The structure that a function's result rows must have. PL/pgSQL does not convert their fields.

    Callers rely on the declared types, so a field must have exactly its column's type, and its modifier if any.

    Args:
        takes_domains: A field may also have a domain over its column's type.

    Attributes:
        record: The class of the rows.
    """

    def __init__(self, fields: Fields, *, takes_domains: bool = False) -> None:
        self.record = record_class_for(fields)
        self._takes_domains = takes_domains
        self._accepted: set[tuple[tuple[int, ...], ...]] = set()
        self._modified = [(place, field) for place, field in enumerate(fields) if field.typmod >= 0]

    def require(self, context: Context, given: tuple[int, ...], typmods: tuple[int, ...], message: str) -> None:
        """Raise 42804 with this message unless the types `given` and their modifiers are those of the fields."""
        if (given, typmods) in self._accepted:
            return
        types, wanted = Types(context.catalog), self.record.types
        pairs = zip(given, typmods or self.record.typmods, wanted, self.record.typmods, strict=False)
        for place, (one, typmod, other, declared) in enumerate(pairs, 1):
            if (types.base(one)[0] if self._takes_domains else one) != other or declared not in (-1, typmod):
                names = f"{types.name(one, typmod)} does not match expected type {types.name(other, declared)}"
                raise SqlError("42804", message, detail=f"Returned type {names} in column {place}.")
        if len(given) != len(wanted):
            detail = f"Number of returned columns ({len(given)}) does not match expected column count ({len(wanted)})."
            raise SqlError("42804", message, detail=detail)
        self._accepted.add((given, typmods))

    def conform(self, context: Context, row: Any, message: str) -> Any:
        """Return a row, or None, as an instance of `record`. Raise 42804 if it has another structure.

        If the row does not know its modifiers, its values must satisfy those of the fields.
        """
        if row is None or type(row) is self.record:
            return row
        typmods = getattr(row, "typmods", ())
        self.require(context, field_types(row), typmods, message)
        if not typmods and self._modified and not self._fits(row):
            raise SqlError("42804", message)
        return self.record(row)

    def unconverted(self, context: Context, row: Any) -> Any:
        """Return a value that is to be assigned to NEW or OLD. Raise 0A000 if that would convert one of its fields.

        In PostgreSQL, these variables take on the type of the row.
        """
        if isinstance(row, Record) and type(row) is not self.record:
            base, fields = Types(context.catalog).base, zip(row, row.types, self.record.types, strict=False)
            is_alike = all(item is None or base(given)[0] == base(wanted)[0] for item, given, wanted in fields)
            if not (is_alike and self._fits(row)):
                raise unsupported("assigning a row of another type to NEW or OLD", hint="Cast it to the table's type.")
        return row

    def unrounded(self, context: Context, row: Any) -> Any:
        """Return the record that an SQL function has selected. PostgreSQL checks its types (42804) but not modifiers.

        Raise 0A000 if a modifier would change a value.
        """
        if checked_record(context, self.record.types, row) is not None and not self._fits(row):
            raise unsupported("a record whose values do not fit the type modifiers of a column definition list")
        return row

    def _fits(self, row: Sequence[Any]) -> bool:
        """Check whether the modifiers of the fields leave the values of a row as they are."""
        for place, field in self._modified:
            if place < len(row) and (item := row[place]) is not None:
                fitted = type_by_oid(field.type).apply_typmod(item, field.typmod, True)
                if fitted != item and repr(fitted) != repr(item):  # NaN does not equal itself.
                    return False
        return True
