"""Evaluates SQL/JSON paths: the jsonb_path_* functions and the operators @? and @@ (PostgreSQL manual, 9.16.2).

A path yields a sequence of items: values as `parse_json` returns them, or a `_Datetime`. A predicate is True, False or
None (unknown). In lax mode, arrays are unwrapped where an accessor needs something else, and missing members are no
error. A `_PathError` makes an enclosing predicate unknown, and ends the result quietly if the call is silent; other
errors always reach the client.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import product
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
from frontend.types.zones import MICROSECONDS_PER_SECOND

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


class _PathError(SqlError):
    """An error in the document rather than in the call."""


class _Datetime(NamedTuple):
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
                raise _PathError("2203B", f"operand of unary jsonpath operator {parts[0]} is not a numeric value")
            yield item if parts[0] == "+" else json_number(Decimal(item).copy_negate())
    else:
        # A binary operator needs exactly one number on each side.
        sides = [_operands(part, scope) for part in parts]
        for name, side in zip(("left", "right"), sides, strict=True):
            if len(side) != 1 or type(side[0]) is not JsonNumber:
                raise _PathError("22038", f"{name} operand of jsonpath operator {kind} is not a single numeric value")
        try:
            result = _ARITHMETIC[kind](*[Decimal(side[0]) for side in sides])
        except SqlError as error:
            raise _as_path_error(error) from None
        yield json_number(result)


def _as_path_error(error: SqlError) -> SqlError:
    """Return an error that can be suppressed, if `error` is about data."""
    if not error.sqlstate.startswith("22"):
        return error
    return _PathError(error.sqlstate, error.message, detail=error.detail, hint=error.hint)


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
                raise _PathError("22039", f"jsonpath {described} can only be applied to an array")
        elif type(item) is dict and (not parts or parts[0] in item):  # `.key`, or `.*` if there are no parts
            yield from (item[parts[0]],) if parts else item.values()
        elif not scope.is_lenient:  # Lax mode skips an item that the accessor does not fit.
            if type(item) is dict:
                raise _PathError("2203A", f'JSON object does not contain key "{parts[0]}"')
            sqlstate, described = ("2203A", "member accessor") if parts else ("2203C", "wildcard member accessor")
            raise _PathError(sqlstate, f"jsonpath {described} can only be applied to an object")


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
            raise _PathError("22033", "jsonpath array subscript is not a single numeric value")
        if not -(2**31) - 1 < Decimal(found[0]) < 2**31:
            raise _PathError("22033", "jsonpath array subscript is out of integer range")
        return int(Decimal(found[0]))

    for start, end in subscripts:
        first = index(start)
        last = first if end is None else index(end)
        if not scope.is_lenient and not 0 <= first <= last < len(array):
            raise _PathError("22033", "jsonpath array subscript is out of bounds")
        yield from array[max(first, 0) : max(last + 1, 0)]


def _method(item: Any, scope: _Scope, name: str, template: str | None = None) -> Iterator[Any]:
    """Yield the results of an item method, such as `.size()`, for one item."""

    def wrong(sqlstate: str, wanted: str) -> SqlError:
        return _PathError(sqlstate, f"jsonpath item method .{name}() can only be applied to {wanted}")

    if name == "type":
        yield sql_name(item.type) if type(item) is _Datetime else _TYPE_NAMES[type(item)]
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
    elif name == "datetime":
        if type(item) is not str:
            raise wrong("22031", "a string")
        yield _datetime(item, template)
    elif name == "double":
        if not isinstance(item, str):  # A `JsonNumber` is a string too.
            raise wrong("22036", "a string or numeric value")
        yield _double(item)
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
    raise _PathError("22036", message)


def _datetime(text: str, template: str | None) -> _Datetime:
    if template is not None:
        try:
            return _Datetime(*parse_exactly(text, template))
        except SqlError as error:
            raise _as_path_error(error) from None
    for usual in _ISO_TEMPLATES:
        with suppress(SqlError):
            return _Datetime(*parse_exactly(text, usual))
    hint = "Use a datetime template argument to specify the input data format."
    raise _PathError("22031", f'datetime format is not recognized: "{text}"', hint=hint)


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
    except _PathError:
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
    elif kind is _Datetime:
        if len({each.type in (oids.TIME, oids.TIMETZ) for each in (left, right)}) > 1:
            return None
        left, right = _comparable(left, right.type, session), _comparable(right, left.type, session)
    return _COMPARE[operator](left, right)


def _comparable(item: _Datetime, other: int, session: Context | None) -> Any:
    """Convert a date or time to a key that can be compared with that of a value of type `other`."""
    if session is None and other in _ZONED and item.type not in _ZONED:
        source, target = type_by_oid(item.type).name, type_by_oid(other).name
        message = f"cannot convert value from {source} to {target} without time zone usage"
        raise SqlError("0A000", message, hint="Use *_tz() function for time zone support.")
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


def _json_text(item: Any) -> str:
    if type(item) is not _Datetime:
        return dump_json(item)
    kind, value, offset = item
    if kind in _ZONED:
        kind, value = (
            (oids.TIME, value[0]) if kind == oids.TIMETZ else (oids.TIMESTAMP, value + offset * MICROSECONDS_PER_SECOND)
        )
    text, era, _ = type_by_oid(kind).output(value, PLAIN_CONTEXT).partition(" BC")
    zone = f"{'-' if offset < 0 else '+'}{abs(offset) // 3600:02}:{abs(offset) // 60 % 60:02}" * (item.type in _ZONED)
    return f'"{text.replace(" ", "T")}{zone}{era}"'


def query(
    session: Context | None, document: str, path: str, variables: str, is_silent: bool, *, ctype: CharacterType = ASCII
) -> list[str]:
    """Return the items of a path as jsonb. A silent call returns those before the first error."""
    found = []
    size = 0
    with suppress(*[_PathError] * is_silent):
        for item in _items(*_begin(session, document, path, variables, ctype)):
            found.append(_json_text(item))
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
    with suppress(*[_PathError] * is_silent):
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
