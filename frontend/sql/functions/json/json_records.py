"""json(b)_to_record(set) and json(b)_populate_record(set) (PostgreSQL manual, 9.16, table 9.47).

The result columns come from the call's column definition list (`columns`, see `registry`) or from the type of the first
argument, which is a table's row type or a user-defined composite type. The column's type determines how a member is
converted:

    json, jsonb                    used unchanged
    an array, from a JSON array    element by element; the first elements set the depth, and all others must match
    a row, from a JSON object      member by member
    anything else                  by the type's input function, from a string's content or another value's JSON text
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from frontend.builtin.registry import scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import Context
from frontend.sql.functions.json.json_construction import field_names
from frontend.sql.functions.json.json_scanning import as_text, elements, kind_of, members, readable
from frontend.sql.functions.record_columns import checked_record
from frontend.types import oids
from frontend.types.arrays import DIMENSIONS_MAX
from frontend.types.json_types import canonical_jsonb
from frontend.types.records import field_types, field_typmods
from frontend.types.registry import element_type, is_array, is_known_type, type_by_oid
from frontend.types.user_types import checked_in_domain
from storage.catalog.objects import CompositeType, Domain
from storage.catalog.type_oids import element_of
from storage.encoding.records import record_class

Column = tuple[str, int, int]  # name, type, typmod


def converted_member(context: Context, text: str, oid: int, typmod: int, key: str, base: Any = None) -> Any:
    """Convert one JSON member to type `oid`. For a row type, `base` supplies the fields that are missing."""
    if not is_known_type(oid) and not element_of(oid):
        domain = context.catalog.user_type(oid)
        if isinstance(domain, Domain):
            return checked_in_domain(
                oid, converted_member(context, text, domain.type, domain.typmod, key, base), context
            )
    if text == "null":
        return None
    if oid == oids.JSON:
        return text
    if oid == oids.JSONB:
        return canonical_jsonb(text)
    if text[0] != '"':
        element = _element(context, oid)
        if element:
            return _Array(context, text, element, typmod, key).value()
        columns = _columns(context, oid)
        if columns is not None:
            return record_of(columns, _row(context, text, columns, base))
    entry = type_by_oid(oid)
    value = entry.input(as_text(text) or "", typmod, context)
    return entry.apply_typmod(value, typmod, False) if typmod >= 0 else value


def _element(context: Context, oid: int) -> int:
    """Return the element type of an array type, or 0 for any other type."""
    if is_known_type(oid) or element_of(oid):
        return element_type(oid) if is_array(oid) else 0
    relation = context.catalog.relation_of_type(oid)
    return relation.type if relation is not None and relation.array_type == oid else 0


class _Array:
    """Converts a JSON array to a SQL array. The first element at each level determines the dimensions."""

    def __init__(self, context: Context, text: str, element: int, typmod: int, key: str) -> None:
        self.context = context
        self.text = text
        self.element = element
        self.typmod = typmod
        self.key = key
        self.depth = 0
        first: str | None = text
        while first is not None and first[0] == "[":
            self.depth += 1
            span = next(elements(first), None)
            first = None if span is None else first[slice(*span)]
        if self.depth > DIMENSIONS_MAX:
            limit = f"number of array dimensions ({self.depth}) exceeds the maximum allowed ({DIMENSIONS_MAX})"
            raise SqlError("54000", limit)
        self.lengths: dict[int, int] = {}

    def value(self) -> list[Any]:
        items = self.fill(self.text, ())
        return [] if 0 in self.lengths.values() else items

    def fill(self, text: str, place: tuple[int, ...]) -> list[Any]:
        """Convert the sub-array at `place`, a tuple of 0-based indexes with the outermost first."""
        if text[0] != "[":
            raise SqlError("22P02", "expected JSON array", hint=self.hint(place))
        level = len(place) + 1
        items: list[Any] = []
        for start, end in elements(text):
            if level < self.depth:
                items.append(self.fill(text[start:end], (*place, len(items))))
            else:
                items.append(converted_member(self.context, text[start:end], self.element, self.typmod, ""))
        if self.lengths.setdefault(level, len(items)) != len(items):
            detail = "Multidimensional arrays must have sub-arrays with matching dimensions."
            raise SqlError("22P02", "malformed JSON array", detail=detail)
        return items

    def hint(self, place: tuple[int, ...]) -> str | None:
        """Return the error hint that says where a JSON array was expected, or None if there is no location."""
        indexes = "".join([f"[{index}]" for index in place])
        if indexes:
            return f"See the array element {indexes}" + (f' of key "{self.key}".' if self.key else ".")
        return f'See the value of key "{self.key}".' if self.key else None


def _row(context: Context, text: str, columns: Sequence[Column], base: tuple[Any, ...] | None) -> tuple[Any, ...]:
    kind = kind_of(text)
    if kind != "object":
        what = "an array" if kind == "array" else "a scalar"
        raise SqlError("22023", f"cannot call populate_composite on {what}")
    checked_record(context, tuple([oid for _, oid, _ in columns]), base)
    given = {key: text[start:end] for key, (start, end) in members(text)}
    values = []
    for place, (name, oid, typmod) in enumerate(columns):
        old = None if base is None else base[place]
        if name in given or base is None:  # Convert missing members as null, so that domain constraints are checked.
            values.append(converted_member(context, given.get(name, "null"), oid, typmod, name, old))
        else:
            values.append(old)
    return tuple(values)


def _rows(
    context: Context, text: str, columns: Sequence[Column], base: tuple[Any, ...] | None, function: str
) -> Iterable[tuple[Any, ...]]:
    kind = kind_of(text)
    if kind != "array":
        raise SqlError("22023", f"cannot call {function} on {'an object' if kind == 'object' else 'a scalar'}")
    for start, end in elements(text):
        item = text[start:end]
        if kind_of(item) != "object":
            raise SqlError("22023", f"argument of {function} must be an array of objects")
        yield _row(context, item, columns, base)


def _columns(context: Context, oid: int) -> list[Column] | None:
    """Return the columns of a row type, or None for any other type."""
    if is_known_type(oid) or element_of(oid):
        return None
    made = context.catalog.user_type(oid)
    if isinstance(made, Domain):
        return _columns(context, made.type)
    if isinstance(made, CompositeType):
        attributes = made.attributes
    else:
        relation = context.catalog.relation_of_type(oid)
        if relation is None or relation.type != oid:
            return None
        attributes = relation.columns
    return [(column.name, column.type, column.typmod) for column in attributes if not column.dropped]


def columns_of_row_type(context: Context, oid: int, function: str, base: tuple[Any, ...] | None = None) -> list[Column]:
    """Return the columns of `base`, the first argument of `function`, whose type is `oid`.

    The columns come from the type or, if the type is `record`, from the value itself.

    Raises:
        SqlError: 42804 if the type is not a row type, 0A000 if the type is `record` and `base` is NULL.
    """
    if oid != oids.RECORD:
        columns = _columns(context, oid)
        if columns is None:
            raise SqlError("42804", f"first argument of {function} must be a row type")
        return columns
    if base is None:
        raise SqlError(
            "0A000",
            f"could not determine row type for result of {function}",
            hint=(
                "Provide a non-null record argument, or call the function in the FROM clause using a column definition "
                "list."
            ),
        )
    return list(zip(field_names(base), field_types(base), field_typmods(base), strict=True))


def _populated_columns(
    context: Context, oid: int, function: str, base: tuple[Any, ...] | None, wanted: Sequence[Column]
) -> Sequence[Column]:
    """Return the result columns of a populate call with the column definition list `wanted`.

    The list defines the columns of a NULL record, and must match the columns of any other record (42804).
    """
    if oid != oids.RECORD or not wanted:
        return columns_of_row_type(context, oid, function, base)
    if base is None:
        return wanted
    checked_record(context, tuple([kind for _, kind, _ in wanted]), base)
    return columns_of_row_type(context, oid, function, base)


def record_of(columns: Sequence[Column], values: Sequence[Any]) -> tuple[Any, ...]:
    """Return a record with these columns."""
    names, types = tuple(name for name, _, _ in columns), tuple(oid for _, oid, _ in columns)
    return record_class(types, names, (), tuple(typmod for _, _, typmod in columns))(values)


def _make_to_record(prefix: str, checked: Callable[[str], str]) -> None:
    def to_record(context: Context, document: str, *, columns: Sequence[Column]) -> Iterable[tuple[Any, ...]]:
        return (_row(context, checked(document).strip(), columns, None),)

    def to_recordset(context: Context, document: str | None, *, columns: Sequence[Column]) -> Iterable[tuple[Any, ...]]:
        return () if document is None else _rows(context, checked(document), columns, None, f"{prefix}_to_recordset")

    set_returning(f"{prefix}_to_record({prefix})", context=True, columns=True)(to_record)
    set_returning(f"{prefix}_to_recordset({prefix})", context=True, columns=True)(to_recordset)


def _make_populate(prefix: str, extra: str, checked: Callable[[str], str]) -> None:
    def populate_record(
        context: Context,
        base: tuple[Any, ...] | None,
        document: str | None,
        use_json_as_text: bool = False,
        *,
        argument_types: tuple[int, ...],
        columns: Sequence[Column] = (),
    ) -> tuple[Any, ...] | None:
        columns = _populated_columns(context, argument_types[0], f"{prefix}_populate_record", base, columns)
        if document is None:
            return base
        row = record_of(columns, _row(context, checked(document).strip(), columns, base))
        return in_domain(context, argument_types[0], row)

    def populate_recordset(
        context: Context,
        base: tuple[Any, ...] | None,
        document: str | None,
        use_json_as_text: bool = False,
        *,
        argument_types: tuple[int, ...],
        columns: Sequence[Column],
    ) -> Iterable[tuple[Any, ...]]:
        columns = _populated_columns(context, argument_types[0], f"{prefix}_populate_recordset", base, columns)
        if document is None:
            return
        for values in _rows(context, checked(document), columns, base, f"{prefix}_populate_recordset"):
            yield in_domain(context, argument_types[0], record_of(columns, values))

    def populated_row(*arguments: Any, **types: Any) -> Iterable[tuple[Any, ...]]:
        row = populate_record(*arguments, **types)
        return () if row is None else (row,)

    arguments = f"(anyelement,{prefix}{extra})"
    scalar(f"{prefix}_populate_record{arguments}", context=True, typed=True)(populate_record)
    set_returning(f"{prefix}_populate_record{arguments}", context=True, typed=True, columns=True)(populated_row)
    set_returning(f"{prefix}_populate_recordset{arguments}", context=True, typed=True, columns=True)(populate_recordset)


def in_domain(context: Context, oid: int, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return a row of the type `oid`, after checking its constraints if that is a domain."""
    checked: tuple[Any, ...] = row
    if isinstance(context.catalog.user_type(oid), Domain):
        checked = checked_in_domain(oid, row, context)
    return checked


for _prefix, _extra, _checked in (("json", ",bool", readable), ("jsonb", "", str)):
    _make_to_record(_prefix, _checked)
    _make_populate(_prefix, _extra, _checked)
