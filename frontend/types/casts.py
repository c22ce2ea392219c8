"""Casts: how a value is converted to another type, and in which contexts that may happen automatically.

`find_cast` follows PostgreSQL. It uses the pg_cast entry if there is one, then casts arrays element by element, and
finally converts through text (to string types in assignments, and from string types only explicitly). A literal of
unknown type is parsed by the target's input function in any context. A `CastPath` exposes the conversion in the same
form as a registered function, so the plan compiler treats both alike. Applying a length or precision (typmod) is a
second step, `typmod_cast`.

    method      what runs
    binary      nothing: both types use the same Python value (or a bit mask, between int4 and the unsigned oid)
    function    the pg_proc entry named by `signature`
    io          the source's output function, then the target's input function
    array       the element cast, for each element
    domain      the target's constraint checks; the only method that is also applied to NULL
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Literal

from frontend.builtin import procs
from frontend.builtin.registry import SCALARS, ScalarImplementation, unchanged
from frontend.errors import unsupported
from frontend.evaluation import costs
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import Cost
from frontend.types import oids
from frontend.types.arrays import VECTOR_ELEMENTS, flatten, from_zero, map_elements
from frontend.types.pg_type import pg_type_rows
from frontend.types.ranges import is_multirange, is_range
from frontend.types.registry import sql_name, type_by_oid
from frontend.types.user_types import checked_in_domain
from storage.catalog.type_oids import CITEXT_OID, form_of, holds_labels, is_user_type

CastContext = Literal["implicit", "assignment", "explicit", "i", "a", "e"]
_RANK = {"implicit": 0, "assignment": 1, "explicit": 2, "i": 0, "a": 1, "e": 2}

_ANY_TYPE = frozenset({oids.ANY, oids.ANYELEMENT, oids.ANYCOMPATIBLE})
_ANY_ARRAY = frozenset({oids.ANYARRAY, oids.ANYCOMPATIBLEARRAY})
_ANY_NONARRAY = frozenset({oids.ANYNONARRAY, oids.ANYCOMPATIBLENONARRAY})
_ANY_RANGE = frozenset({oids.ANYRANGE, oids.ANYCOMPATIBLERANGE})
_ANY_MULTIRANGE = frozenset({oids.ANYMULTIRANGE, oids.ANYCOMPATIBLEMULTIRANGE})
_UNSIGNED = frozenset({oids.OID, oids.XID, oids.CID}) | frozenset(
    oid for oid in oids.INTEGER_LIKE_TYPES if oid not in (oids.INT2, oids.INT4, oids.INT8)
)

_STORED_AS_TEXT = oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.JSON, oids.REFCURSOR, CITEXT_OID
_STORED_AS_BIGINT = oids.INT8, oids.MONEY, oids.TIME, oids.TIMESTAMP, oids.TIMESTAMPTZ
METHODS_WITHOUT_FUNCTION: dict[tuple[int, int], Literal["binary", "io"]] = {
    **{(source, target): "io" for source in _STORED_AS_TEXT for target in _STORED_AS_TEXT},
    **{(source, target): "binary" for source in _STORED_AS_BIGINT for target in (oids.INT8, oids.MONEY)},
    (oids.DATE, oids.INT4): "binary",
}
"""The (source, target) types that a cast WITHOUT FUNCTION may have, and how it gives only valid values."""

FOR_EACH_ELEMENT = " for each element"
"""Ends the signature of a call that applies a cast's routine to the elements of its first argument.

The call's two `columns` have the types of the routine's first argument and of its result.
"""


@dataclass(frozen=True, slots=True)
class CastPath:
    """A conversion from one type to another.

    Attributes:
        context: The least explicit context in which the cast is allowed: i (implicit), a (assignment) or e (explicit).
        signature: The signature of the cast function, if `method` is "function".
        element: The cast for the elements, if `method` is "array".
        is_defined: The cast comes from CREATE CAST.
        function: The pg_proc OID of such a cast's function, or 0. In a plan, the function's call is the operand of a
            binary cast, so that privilege checks and the planner treat it like any other call.
    """

    source: int
    target: int
    method: Literal["binary", "function", "io", "array", "domain"]
    context: str
    signature: str | None = None
    element: CastPath | None = None
    is_defined: bool = False
    function: int = 0

    @property
    def cost(self) -> Cost | None:
        """Return the cost of the cast, or None if it needs no guard. Input and output functions have their own."""
        if self.element is not None:
            return self.element.cost or costs.linear
        return None if self.signature is None else costs.cost_of(self.signature)

    @property
    def implementation(self) -> ScalarImplementation:
        """Return the one-argument function that performs the cast. Raises 0A000 if Boreal lacks it."""
        return cast_implementation(self)


def category(oid: int) -> str:
    """Return the type's pg_type.typcategory. Row types of tables, which are not built in, have category C."""
    fact = pg_type_rows().get(oid)
    if fact is None:
        return type_by_oid(oid).category if is_user_type(oid) else "C"
    return fact.category


def is_preferred(oid: int) -> bool:
    """Check whether the type is the preferred type of its category for type resolution."""
    fact = pg_type_rows().get(oid)
    return fact is not None and fact.preferred


def element_type(oid: int) -> int:
    """Return the element type of an array type (including int2vector and oidvector), or 0 for other types."""
    if oid in VECTOR_ELEMENTS:
        return VECTOR_ELEMENTS[oid]
    return type_by_oid(oid).element


def has_same_values(source: int, target: int) -> bool:
    """Check whether a value may be relabeled without a cast. Between int4 and the unsigned types, it may not."""
    return is_binary_coercible(source, target) and (source == oids.INT4) == (target == oids.INT4)


def is_binary_coercible(source: int, target: int) -> bool:
    """Check whether a value of type `source` can be used as type `target` without conversion."""
    if source == target or target in _ANY_TYPE:
        return True
    if target in _ANY_ARRAY:
        return element_type(source) != 0
    if target in _ANY_NONARRAY:
        return element_type(source) == 0
    if target == oids.ANYENUM:
        return holds_labels(source)
    if target in _ANY_RANGE:
        return is_range(source)
    if target in _ANY_MULTIRANGE:
        return is_multirange(source)
    if target == oids.RECORD:
        fact = pg_type_rows().get(form_of(source))
        return fact is None or fact.kind == "c"
    cast = procs.cast_between(source, target)
    return cast is not None and cast.method == "b" and cast.context == "i"


def find_cast(source: int, target: int, context: CastContext) -> CastPath | None:
    """Return the cast that PostgreSQL would use in `context`, or None if it would not allow one."""
    path = _find(source, target)
    if path is not None and _RANK[path.context] <= _RANK[context]:
        return path
    return None


def cast_elements(function: Callable[..., Any], array: list[Any], *others: Any) -> list[Any]:
    """Return an array of `function(element, *others)`. Unlike `map_elements`, this also passes NULL elements."""
    result = map_elements(unchanged, array)
    result[:] = [
        cast_elements(function, each, *others) if isinstance(each, list) else function(each, *others) for each in array
    ]
    return result


@cache
def _find(source: int, target: int) -> CastPath | None:
    """Find a cast in the order of PostgreSQL's `find_coercion_pathway`, or return None.

    As in pg_cast, a path's context is "i" (implicit), "a" (in assignments) or "e" (explicit only).
    """
    if source == target:
        return CastPath(source, target, "binary", "i")

    # A row of pg_cast takes precedence over the general rules below.
    cast = procs.cast_between(source, target)
    if cast is not None:
        if cast.method == "b":
            return CastPath(source, target, "binary", cast.context)
        if cast.method == "i":
            return CastPath(source, target, "io", cast.context)
        signature = procs.signature_of(procs.proc_by_oid(cast.function))
        return CastPath(source, target, "function", cast.context, signature)

    # An untyped literal is read by the target's input function.
    if source == oids.UNKNOWN:
        return CastPath(source, target, "io", "i")
    if is_binary_coercible(source, target):
        return CastPath(source, target, "binary", "i")

    # An array is cast element by element. int2vector and oidvector are no such targets, because they cannot hold every
    # array.
    source_element, target_element = element_type(source), element_type(target)
    if source_element and target_element and target not in VECTOR_ELEMENTS:
        element = _find(source_element, target_element)
        if element is not None:
            return CastPath(source, target, "array", element.context, element=element)
        return None

    # Any type converts to and from a string type through its text form. Reading text can fail, so that direction must
    # be explicit.
    if category(target) == "S":
        return CastPath(source, target, "io", "a")
    if category(source) == "S":
        return CastPath(source, target, "io", "e")
    return None


def _to_unsigned(value: int) -> int:
    return value & 0xFFFFFFFF


def _to_signed(value: int) -> int:
    return (value ^ 0x80000000) - 0x80000000


@cache
def cast_implementation(path: CastPath) -> ScalarImplementation:
    """Build and cache the function that performs a cast. Raises 0A000 if Boreal lacks the cast function."""
    if path.method == "binary":
        if path.source == oids.INT4 and path.target in _UNSIGNED:
            return ScalarImplementation(_to_unsigned, "({0} & 4294967295)")
        if path.target == oids.INT4 and path.source in _UNSIGNED:
            return ScalarImplementation(_to_signed, "(({0} ^ 2147483648) - 2147483648)")
        return ScalarImplementation(unchanged, "{0}")
    if path.method == "function":
        assert path.signature is not None
        implementation = SCALARS.get(path.signature)
        if implementation is None:
            raise unsupported(f"cast from type {sql_name(path.source)} to type {sql_name(path.target)}")
        # Goes through int4, whose sign bit is a value bit in oid.
        if path.source == oids.INT2 and path.target in _UNSIGNED:
            return ScalarImplementation(_to_unsigned, "({0} & 4294967295)")
        return implementation
    if path.method == "domain":
        return ScalarImplementation(partial(_into_domain, path.target), context=True)
    if path.method == "array":
        assert path.element is not None
        if path.element.method == "domain":
            return ScalarImplementation(partial(_into_domains, path.element.target), context=True)
        if path.element.target == oids.BIT and path.element.method == "function":  # It would need the length.
            raise unsupported(f"cast from type {sql_name(path.source)} to type bit[]")
        cast = _array_cast(cast_implementation(path.element))
        if path.source in VECTOR_ELEMENTS:
            return ScalarImplementation(lambda *arguments: from_zero(cast.call(*arguments)), context=cast.context)
        return cast
    return _io_cast(path.source, path.target)


def _into_domain(oid: int, context: Context, value: Any) -> Any:
    return checked_in_domain(oid, value, context)


def _into_domains(oid: int, context: Context, value: list[Any]) -> list[Any]:
    for item in flatten(value):
        checked_in_domain(oid, item, context)
    return value


def _array_cast(element: ScalarImplementation) -> ScalarImplementation:
    if element.call is unchanged:
        return ScalarImplementation(unchanged, "{0}")
    call = element.call
    if element.context:

        def with_context(context: Context, value: list[Any]) -> list[Any]:
            return map_elements(lambda item: call(context, item), value)

        return ScalarImplementation(with_context, context=True)

    return ScalarImplementation(partial(map_elements, call))


def _io_cast(source: int, target: int) -> ScalarImplementation:
    output, read = type_by_oid(source).output, type_by_oid(target).input
    if source in oids.STRING_TYPES and target in (oids.TEXT, oids.VARCHAR):
        return ScalarImplementation(unchanged, "{0}")
    if target in (oids.TEXT, oids.VARCHAR, oids.UNKNOWN, oids.CSTRING):
        return ScalarImplementation(lambda context, value: output(value, context), context=True)

    if source in (oids.TEXT, oids.VARCHAR, oids.UNKNOWN, oids.CSTRING):
        return ScalarImplementation(lambda context, value: read(value, -1, context), context=True)

    return ScalarImplementation(lambda context, value: read(output(value, context), -1, context), context=True)


def typmod_cast(oid: int, typmod: int, explicit: bool) -> Callable[[Any], Any] | None:
    """Return a function that coerces a value to a length or precision, or None if `typmod` is negative.

    This is the second step of a cast to a type such as varchar(10). `explicit` says whether the query wrote the cast.
    """
    if typmod < 0:
        return None
    apply = type_by_oid(oid).apply_typmod
    return lambda value: apply(value, typmod, explicit)
