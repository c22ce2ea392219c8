"""Evaluates SQL/JSON paths: the jsonb_path_* functions and the operators @? and @@ (PostgreSQL manual, 9.16.2).

A path yields a sequence of items: values as `parse_json` returns them, or a `Datetime`. A predicate is True, False or
None (unknown). In lax mode, arrays are unwrapped where an accessor needs something else, and missing members are no
error. A `PathError` makes an enclosing predicate unknown, and ends the result quietly if the call is silent; other
errors always reach the client.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import ROUND_HALF_UP, Decimal
from functools import partial
from itertools import product
from string import ascii_letters
from typing import Any, NamedTuple

from frontend.builtin.registry import SCALARS, scalar, set_returning
from frontend.errors import SqlError
from frontend.evaluation.context import PLAIN_CONTEXT, Context
from frontend.evaluation.large_values import check_value_size
from frontend.sql.functions.comparison_operators import OPERATORS, comparable_timestamp
from frontend.sql.functions.dates.date_parsing import parse_exactly
from frontend.sql.functions.numeric import numeric_operators
from frontend.types import oids
from frontend.types.character_types import ASCII, CharacterType
from frontend.types.datetime_types import timetz_key
from frontend.types.floats import parse_float8
from frontend.types.json_types import JsonNumber, dump_json, parse_json
from frontend.types.jsonpath import LAST_LEVEL, PREDICATES, Node, json_number, parse_path
from frontend.types.numeric import parse_numeric
from frontend.types.registry import sql_name, type_by_oid
from frontend.types.regular_expressions import Flags, compile_expression
from frontend.types.zones import MICROSECONDS_PER_SECOND, abbreviations

_ARITHMETIC = {
    "+": numeric_operators.numeric_add, "-": numeric_operators.numeric_subtract,
    "*": numeric_operators.numeric_multiply, "/": numeric_operators.numeric_divide,
    "%": numeric_operators.numeric_modulo,
}  # fmt: skip
_ROUNDING = {
    "abs": numeric_operators.numeric_absolute, "floor": numeric_operators.numeric_floor,
    "ceiling": numeric_operators.numeric_ceiling,
}  # fmt: skip
_COMPARE = {**OPERATORS, "==": OPERATORS["="], "!=": OPERATORS["<>"]}
_TYPE_NAMES = {dict: "object", list: "array", str: "string", JsonNumber: "number", bool: "boolean", type(None): "null"}
_TIMES = [f"HH24:MI:SS{fraction}{zone}" for zone in ("TZH:TZM", "TZH", "") for fraction in (".US", "")]
_ISO_TEMPLATES = ("yyyy-mm-dd", *_TIMES, *[f"yyyy-mm-dd{between}{time}" for between in (" ", '"T"') for time in _TIMES])
_ZONED = (oids.TIMETZ, oids.TIMESTAMPTZ)
_DATETIME_METHODS = {
    "date": (oids.DATE, (oids.TIMESTAMP, oids.TIMESTAMPTZ)),
    "time": (oids.TIME, (oids.TIMETZ, oids.TIMESTAMP, oids.TIMESTAMPTZ)),
    "time_tz": (oids.TIMETZ, (oids.TIME, oids.TIMESTAMPTZ)),
    "timestamp": (oids.TIMESTAMP, (oids.DATE, oids.TIMESTAMPTZ)),
    "timestamp_tz": (oids.TIMESTAMPTZ, (oids.DATE, oids.TIMESTAMP)),
}
"""The result type of each method, and the other types that it converts."""


class PathError(SqlError):
    """An error in the document rather than in the call."""


class Datetime(NamedTuple):
    """The result of .datetime(): a value of a date or time type, and the zone as written, in seconds east of UTC."""

    type: int
    value: Any
    offset: int


class _Scope(NamedTuple):
    """What a node is evaluated in.

    Attributes:
        session: Provides the time zone. None in the functions without _tz, which must not depend on it.
        ctype: The case mapping and character classes of the database's locale, for like_regex.
        object_ids: The id that .keyvalue() has given to each object, and the object, by its Python identity.
        current, last: The values of @ and last.
        is_lenient: Structural errors yield nothing: in lax mode, and after `.**`.
    """

    root: Any
    variables: dict[str, Any]
    session: Context | None
    ctype: CharacterType
    object_ids: dict[int, tuple[int, Any]]
    is_lax: bool
    is_lenient: bool
    current: Any = None
    last: int = 0


# ── expressions ─────────────────────────────────────────────────────────────────────────────────────────────────────


def _items(node: Node, scope: _Scope) -> Iterator[Any]:
    """Yield the sequence of items that a path expression evaluates to."""
    kind, parts = node
    if kind == "chain":
        # Each accessor filters the sequence lazily. `.**` yields values of every kind, so later accessors skip those
        # that they do not fit, even in strict mode.
        items = _items(parts[0], scope)
        for accessor in parts[1:]:
            items = _accessed(accessor, items, scope)
            if accessor.kind == "**":
                scope = scope._replace(is_lenient=True)
        yield from items
    elif kind in ("$", "@"):
        yield scope.root if kind == "$" else scope.current
    elif kind == "constant":
        yield parts[0]
    elif kind == "variable":
        if parts[0] not in scope.variables:
            raise SqlError("42704", f'could not find jsonpath variable "{parts[0]}"')
        yield scope.variables[parts[0]]
    elif kind == "last":
        yield JsonNumber(scope.last)
    elif kind in PREDICATES:  # A predicate as a whole path gives true, false or null.
        yield _truth(node, scope)
    elif kind == "sign":  # A unary operator applies to each item of a sequence.
        for item in _operands(parts[1], scope):
            if type(item) is not JsonNumber:
                raise PathError("2203B", f"operand of unary jsonpath operator {parts[0]} is not a numeric value")
            yield item if parts[0] == "+" else json_number(Decimal(item).copy_negate())
    else:
        # A binary operator needs exactly one number on each side.
        sides = [_operands(part, scope) for part in parts]
        for name, side in zip(("left", "right"), sides, strict=True):
            if len(side) != 1 or type(side[0]) is not JsonNumber:
                raise PathError("22038", f"{name} operand of jsonpath operator {kind} is not a single numeric value")
        try:
            result = _ARITHMETIC[kind](*[Decimal(side[0]) for side in sides])
        except SqlError as error:
            raise _as_path_error(error) from None
        yield json_number(result)


def _as_path_error(error: SqlError) -> SqlError:
    """Return an error that can be suppressed, if `error` is about data."""
    if not error.sqlstate.startswith("22"):
        return error
    return PathError(error.sqlstate, error.message, detail=error.detail, hint=error.hint)


def _unwrapped(items: Iterator[Any]) -> Iterator[Any]:
    for item in items:
        yield from item if type(item) is list else (item,)


def _operands(node: Node, scope: _Scope) -> list[Any]:
    return list(_unwrapped(_items(node, scope)) if scope.is_lax else _items(node, scope))


def _accessed(accessor: Node, items: Iterator[Any], scope: _Scope) -> Iterator[Any]:
    """Apply an accessor to each item."""
    kind, parts = accessor
    # Lax mode unwraps arrays, except for the accessors that look at the array itself.
    if scope.is_lax and kind not in ("[]", "[*]", "**") and (kind != "method" or parts[0] not in ("type", "size")):
        items = _unwrapped(items)
    for item in items:
        if kind == "?":
            if _truth(parts[0], scope._replace(current=item)):
                yield item
        elif kind == "**":
            yield from _descendants(item, 0, *parts)
        elif kind == "method":
            yield from _method(item, scope, *parts)
        elif kind in ("[]", "[*]"):  # Lax mode treats any other item as an array of one element.
            if type(item) is list or scope.is_lax:
                array = item if type(item) is list else [item]
                yield from _elements(array, parts, scope) if parts else array
            elif not scope.is_lenient:
                described = "array accessor" if parts else "wildcard array accessor"
                raise PathError("22039", f"jsonpath {described} can only be applied to an array")
        elif type(item) is dict and (not parts or parts[0] in item):  # `.key`, or `.*` if there are no parts
            yield from (item[parts[0]],) if parts else item.values()
        elif not scope.is_lenient:  # Lax mode skips an item that the accessor does not fit.
            if type(item) is dict:
                raise PathError("2203A", f'JSON object does not contain key "{parts[0]}"')
            sqlstate, described = ("2203A", "member accessor") if parts else ("2203C", "wildcard member accessor")
            raise PathError(sqlstate, f"jsonpath {described} can only be applied to an object")


def _descendants(item: Any, level: int, first: int, last: int) -> Iterator[Any]:
    if type(item) is dict:
        children: Iterable[Any] | None = item.values()
    else:
        children = item if type(item) is list else None
    if (first <= level <= last) or (first == last == LAST_LEVEL and children is None and level > 0):
        yield item
    for child in children if children is not None and level < last else ():
        yield from _descendants(child, level + 1, first, last)


def _elements(array: list[Any], subscripts: tuple[tuple[Node, Node | None], ...], scope: _Scope) -> Iterator[Any]:
    def index(node: Node) -> int:
        found = list(_items(node, scope._replace(last=len(array) - 1)))
        if len(found) != 1 or type(found[0]) is not JsonNumber:
            raise PathError("22033", "jsonpath array subscript is not a single numeric value")
        if not -(2**31) - 1 < Decimal(found[0]) < 2**31:
            raise PathError("22033", "jsonpath array subscript is out of integer range")
        return int(Decimal(found[0]))

    for start, end in subscripts:
        first = index(start)
        last = first if end is None else index(end)
        if not scope.is_lenient and not 0 <= first <= last < len(array):
            raise PathError("22033", "jsonpath array subscript is out of bounds")
        yield from array[max(first, 0) : max(last + 1, 0)]


def _method(item: Any, scope: _Scope, name: str, *arguments: Any) -> Iterator[Any]:
    """Yield the results of an item method, such as `.size()`, for one item."""

    def wrong(sqlstate: str, wanted: str) -> SqlError:
        return PathError(sqlstate, f"jsonpath item method .{name}() can only be applied to {wanted}")

    if name == "type":
        yield sql_name(item.type) if type(item) is Datetime else _TYPE_NAMES[type(item)]
    elif name == "size":
        if type(item) is list or scope.is_lax:  # In lax mode, any other item counts as an array of one element.
            yield JsonNumber(len(item) if type(item) is list else 1)
        elif not scope.is_lenient:
            raise wrong("22039", "an array")
    elif name == "keyvalue":
        if type(item) is not dict:
            raise wrong("2203C", "an object")
        # `id` tells which object a pair came from. The object is kept, so that Python cannot reuse its `id()`.
        number, _ = scope.object_ids.setdefault(
            id(item), (0 if item is scope.root else len(scope.object_ids) + 1, item)
        )
        yield from [{"id": JsonNumber(number), "key": key, "value": value} for key, value in item.items()]
    elif name == "datetime" or name in _DATETIME_METHODS:
        if type(item) is not str:
            raise wrong("22031", "a string")
        yield _datetime(item, *arguments) if name == "datetime" else _typed_datetime(item, scope, name, *arguments)
    elif name in ("double", "number", "decimal", "integer", "bigint"):
        if not isinstance(item, str):  # A `JsonNumber` is a string too.
            raise wrong("22036", "a string or numeric value")
        yield _double(item) if name == "double" else _number(item, name, arguments)
    elif name == "boolean":
        if not isinstance(item, str | bool):
            raise wrong("22036", "a boolean, string, or numeric value")
        yield item if isinstance(item, bool) else _boolean(item)
    elif name == "string":
        if not isinstance(item, str | bool | Datetime):
            raise wrong("22036", "a boolean, string, numeric, or datetime value")
        yield item if type(item) is str else str(item_text(item).strip('"'))
    elif type(item) is JsonNumber:  # The remaining methods are abs, ceiling and floor.
        yield json_number(_ROUNDING[name](Decimal(item)))
    else:
        raise wrong("22036", "a numeric value")


def _double(item: str) -> JsonNumber:
    with suppress(SqlError):
        if math.isfinite(value := parse_float8(item)):
            return item if type(item) is JsonNumber else json_number(parse_numeric(f"{value:.15g}"))
    if type(item) is JsonNumber:
        message = "numeric argument of jsonpath item method .double() is out of range for type double precision"
    else:
        message = "string argument of jsonpath item method .double() is not a valid representation of a double "
        message += "precision number"
    raise PathError("22036", message)


def _invalid_argument(item: str, method: str, type_oid: int) -> PathError:
    message = f'argument "{item}" of jsonpath item method .{method}() is invalid for type {sql_name(type_oid)}'
    return PathError("22036", message)


def _boolean(item: str) -> bool:
    try:
        if type(item) is JsonNumber:
            return bool(type_by_oid(oids.INT4).input(item, -1, PLAIN_CONTEXT))
        if item == item.strip():
            return bool(type_by_oid(oids.BOOL).input(item, -1, PLAIN_CONTEXT))
    except SqlError:
        raise _invalid_argument(item, "boolean", oids.BOOL) from None
    raise _invalid_argument(item, "boolean", oids.BOOL)


def _number(item: str, method: str, modifiers: Sequence[int]) -> JsonNumber:
    """Implement .integer(), .bigint(), .number() and .decimal(). The first two round a number, but not a string."""
    type_oid = {"integer": oids.INT4, "bigint": oids.INT8}.get(method, oids.NUMERIC)
    for name, modifier in zip(("precision", "scale"), modifiers, strict=False):
        if not -(2**31) <= modifier < 2**31:
            raise PathError("22036", f"{name} of jsonpath item method .{method}() is out of range for type integer")
    behavior = type_by_oid(type_oid)
    typmod = _numeric_typmod(modifiers) if modifiers else -1

    is_rounded = type_oid != oids.NUMERIC and type(item) is JsonNumber
    text = f"{Decimal(item).to_integral_value(ROUND_HALF_UP):f}" if is_rounded else item
    try:
        value = Decimal(behavior.input(text, -1, PLAIN_CONTEXT))
        if value.is_finite():
            return json_number(behavior.apply_typmod(value, typmod, False) if modifiers else value)
    except SqlError:
        raise _invalid_argument(item, method, type_oid) from None
    raise PathError("22036", f"NaN or Infinity is not allowed for jsonpath item method .{method}()")


def _numeric_typmod(modifiers: Sequence[int]) -> int:
    precision, scale, *_ = (*modifiers, 0)
    if not 1 <= precision <= 1000:
        raise PathError("22023", f"NUMERIC precision {precision} must be between 1 and 1000")
    if not -1000 <= scale <= 1000:
        raise PathError("22023", f"NUMERIC scale {scale} must be between -1000 and 1000")
    return (precision << 16 | scale & 0x7FF) + 4


def _local_item(session: Context, kind: int, value: Any) -> Datetime:
    """Return an SQL date or time as an item. A timestamptz is shown in the session's time zone."""
    if kind == oids.TIMESTAMPTZ:
        local = SCALARS["timestamp(timestamptz)"].call(session, value)
        return Datetime(kind, value, (local - value) // MICROSECONDS_PER_SECOND)
    return Datetime(kind, value, -value[1] if kind == oids.TIMETZ else 0)


def _typed_datetime(text: str, scope: _Scope, method: str, precision: int | None = None) -> Datetime:
    """Implement .date(), .time(), .time_tz(), .timestamp() and .timestamp_tz(), which cast what .datetime() finds."""
    if precision is not None and precision >= 2**31:
        raise PathError("22031", f"time precision of jsonpath item method .{method}() is out of range for type integer")
    target, sources = _DATETIME_METHODS[method]
    item = _iso_datetime(text)
    if item is None or item.type not in (target, *sources):
        raise PathError("22031", f'{method} format is not recognized: "{text}"')

    if item.type != target:
        if item.type in _ZONED or target in _ZONED:
            _require_zone(scope.session, item.type, target)
        session = scope.session or PLAIN_CONTEXT
        cast = SCALARS[f"{type_by_oid(target).name}({type_by_oid(item.type).name})"]
        item = _local_item(session, target, cast.call(*[session] * cast.context, item.value))
    if precision is None:
        return item
    return item._replace(value=type_by_oid(target).apply_typmod(item.value, min(precision, 6), False))


def _iso_datetime(text: str) -> Datetime | None:
    """Parse a date or time in one of the ISO 8601 forms, or return None."""
    # The templates know only numeric zones, so an abbreviation such as Z or EST is replaced by its offset.
    clock = text.rstrip(ascii_letters)
    if (zone := abbreviations().get(text[len(clock) :].lower())) is not None and zone.offset is not None:
        text = clock + _zone_text(zone.offset)
    for usual in _ISO_TEMPLATES:
        with suppress(SqlError):
            return Datetime(*parse_exactly(text, usual))
    return None


def _datetime(text: str, template: str | None = None) -> Datetime:
    if template is not None:
        try:
            return Datetime(*parse_exactly(text, template))
        except SqlError as error:
            raise _as_path_error(error) from None
    if (item := _iso_datetime(text)) is not None:
        return item
    hint = "Use a datetime template argument to specify the input data format."
    raise PathError("22031", f'datetime format is not recognized: "{text}"', hint=hint)


# ── predicates ──────────────────────────────────────────────────────────────────────────────────────────────────────


def _truth(node: Node, scope: _Scope) -> bool | None:
    """Evaluate a predicate in three-valued logic. None is unknown."""
    kind, parts = node
    if kind in ("&&", "||"):
        decisive = kind == "||"  # The value of one side that settles the result.
        left = _truth(parts[0], scope)
        if left is decisive:
            return left
        right = _truth(parts[1], scope)
        return right if right is decisive or left is not None else None
    if kind == "is unknown":
        return _truth(parts[0], scope) is None
    if kind == "!":
        inner = _truth(parts[0], scope)
        return None if inner is None else not inner

    # The other predicates test sequences. An error in an operand makes the result unknown.
    test: Callable[[Any, Any], bool | None]
    try:
        if kind == "exists":
            return _exists(parts[0], scope)
        items = _operands(parts[0], scope)
        if kind == "like_regex":
            test, others = partial(_matches_pattern, parts[2], scope.ctype), [parts[1]]
        elif kind == "starts with":
            test, others = _starts_with, list(_items(parts[1], scope))
        else:
            test, others = partial(_compare, kind, scope.session), _operands(parts[1], scope)
    except PathError:
        return None

    # One true pair of items suffices. Lax mode stops there, but in strict mode any unknown pair makes the result
    # unknown.
    found: bool | None = False
    for pair in product(items, others):
        outcome = test(*pair)
        if outcome is (True if scope.is_lax else None):
            return outcome
        found = found if outcome is False else outcome
    return found


def _exists(node: Node, scope: _Scope) -> bool:
    """Check whether a path yields an item. Lax mode stops at the first, and so ignores later errors."""
    if not scope.is_lax:
        return bool(list(_items(node, scope)))
    if node.kind == "sign":
        return any(type(item) is JsonNumber for item in _operands(node.parts[1], scope))
    return any(True for _ in _items(node, scope))


def _starts_with(whole: Any, start: Any) -> bool | None:
    return whole.startswith(start) if type(whole) is type(start) is str else None


def _matches_pattern(flags: str, ctype: CharacterType, item: Any, pattern: str) -> bool | None:
    if type(item) is not str:
        return None
    options = Flags(
        "i" in flags, newline_any="s" not in flags, newline_anchors="m" in flags, literal="q" in flags, ctype=ctype
    )
    return compile_expression(pattern, options).matches(item)


def _compare(operator: str, session: Context | None, left: Any, right: Any) -> bool | None:
    kind = type(left)
    if left is None or right is None:
        return _COMPARE[operator](0, 0) if left is right else operator == "!="
    if kind is not type(right) or kind in (dict, list):
        return None
    if kind is JsonNumber:
        left, right = Decimal(left), Decimal(right)
    elif kind is Datetime:
        if len({each.type in (oids.TIME, oids.TIMETZ) for each in (left, right)}) > 1:
            return None
        left, right = _comparable(left, right.type, session), _comparable(right, left.type, session)
    return _COMPARE[operator](left, right)


def _require_zone(session: Context | None, source: int, target: int) -> None:
    if session is None:
        types = f"{type_by_oid(source).name} to {type_by_oid(target).name}"
        message = f"cannot convert value from {types} without time zone usage"
        raise SqlError("0A000", message, hint="Use *_tz() function for time zone support.")


def _comparable(item: Datetime, other: int, session: Context | None) -> Any:
    """Convert a date or time to a key that can be compared with that of a value of type `other`."""
    if other in _ZONED and item.type not in _ZONED:
        _require_zone(session, item.type, other)
    if item.type == oids.TIMETZ:
        return timetz_key(item.value)
    if item.type == oids.TIME:
        return timetz_key(SCALARS["timetz(time)"].call(session, item.value)) if other == oids.TIMETZ else item.value
    return comparable_timestamp(session, item.value, item.type, other)


# ── functions ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _begin(
    session: Context | None, document: str, path: str, variables: str, ctype: CharacterType
) -> tuple[Node, _Scope]:
    if not variables.startswith("{"):
        detail = 'Jsonpath parameters should be encoded as key-value pairs of "vars" object.'
        raise SqlError("22023", '"vars" argument is not an object', detail=detail)
    is_lax, root = parse_path(path)
    named = {} if variables == "{}" else parse_json(variables)
    return root, _Scope(parse_json(document), named, session, ctype, {}, is_lax, is_lax)


def item_text(item: Any) -> str:
    """Return an item as jsonb."""
    if type(item) is not Datetime:
        return dump_json(item)
    kind, value, offset = item
    if kind not in (oids.TIME, oids.TIMETZ) and (text := _output(kind, value)).endswith("infinity"):
        return f'"{text}"'  # Only a variable can be infinite.
    if kind in _ZONED:
        kind, value = (
            (oids.TIME, value[0]) if kind == oids.TIMETZ else (oids.TIMESTAMP, value + offset * MICROSECONDS_PER_SECOND)
        )
    text, era, _ = _output(kind, value).partition(" BC")
    zone = _zone_text(offset) * (item.type in _ZONED)
    return f'"{text.replace(" ", "T")}{zone}{era}"'


def _zone_text(offset_seconds: int) -> str:
    minutes = abs(offset_seconds) // 60
    return f"{'-' if offset_seconds < 0 else '+'}{minutes // 60:02}:{minutes % 60:02}"


def _output(kind: int, value: Any) -> str:
    return type_by_oid(kind).output(value, PLAIN_CONTEXT)


class PathRunner:
    """Evaluates paths with the same variables for the SQL/JSON query functions, which may use the time zone."""

    def __init__(self, session: Context, variables: dict[str, Any], ctype: CharacterType) -> None:
        self._session, self._variables, self._ctype = session, variables, ctype

    def _begin(self, root: Any, path: str) -> tuple[Node, _Scope]:
        is_lax, node = parse_path(path)
        return node, _Scope(root, self._variables, self._session, self._ctype, {}, is_lax, is_lax)

    def items(self, root: Any, path: str) -> list[Any]:
        """Return the items of a path in a parsed document. Raise `PathError` if the path does not fit it."""
        return list(_items(*self._begin(root, path)))

    def exists(self, root: Any, path: str) -> bool:
        """Check whether a path has an item. Raise `PathError` if it does not fit the document."""
        return _exists(*self._begin(root, path))


def query(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> list[str]:
    """Return the items of a path as jsonb. A silent call returns those before the first error."""
    found = []
    size = 0
    with suppress(*[PathError] * is_silent):
        for item in _items(*_begin(session, document, path, variables, ctype)):
            found.append(item_text(item))
            size += len(found[-1])
            check_value_size(size)
    return found


def query_array(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> str:
    return f"[{', '.join(query(session, document, path, variables, is_silent, ctype=ctype))}]"


def query_first(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> str | None:
    return next(iter(query(session, document, path, variables, is_silent, ctype=ctype)), None)


def exists(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> bool | None:
    with suppress(*[PathError] * is_silent):
        return _exists(*_begin(session, document, path, variables, ctype))
    return None


def match(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> bool | None:
    found = query(session, document, path, variables, is_silent, ctype=ctype)
    if found not in (["true"], ["false"], ["null"]) and not is_silent:
        raise SqlError("22038", "single boolean result is expected")
    return found == ["true"] if found in (["true"], ["false"]) else None


def _register(function: Callable[..., Any]) -> None:
    register: Callable[..., Any] = set_returning if function is query else scalar

    def without_zone(*arguments: Any, ctype: CharacterType = ASCII) -> Any | None:
        return function(None, *arguments, ctype=ctype)

    register(f"jsonb_path_{function.__name__}(jsonb,jsonpath,jsonb,bool)")(without_zone)
    register(f"jsonb_path_{function.__name__}_tz(jsonb,jsonpath,jsonb,bool)", context=True)(function)


for _function in (query, query_array, query_first, exists, match):
    _register(_function)


@scalar("jsonb_path_exists_opr(jsonb,jsonpath)")
def exists_operator(document: str, path: str, *, ctype: CharacterType = ASCII) -> bool | None:
    return exists(None, document, path, "{}", True, ctype=ctype)


@scalar("jsonb_path_match_opr(jsonb,jsonpath)")
def match_operator(document: str, path: str, *, ctype: CharacterType = ASCII) -> bool | None:
    return match(None, document, path, "{}", True, ctype=ctype)
