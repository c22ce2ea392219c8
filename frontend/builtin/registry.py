"""The registry that maps PostgreSQL's pg_proc entries to their Python implementations.

Overloads and casts are resolved against PostgreSQL's catalog data in `frontend/builtin`. This registry then supplies
the code to run. A pg_proc entry without an implementation resolves normally and is then rejected with 0A000.

A scalar function is registered under its PostgreSQL signature, with internal type names:

    @scalar("int4pl(int4,int4)", inline="int4_checked({0} + {1})", names={"int4_checked": int4_checked})
    def int4pl(left: int, right: int) -> int: ...

`inline` is a Python expression that the plan compiler emits instead of a call. It may refer to the names in `names`,
and may use a placeholder more than once, because the compiler first binds a complex argument to a local variable.
Strict functions (pg_proc.proisstrict) never receive None: the generated code checks for NULL first.

The other decorators are:

  * `@aggregate("sum(int8)")`: a class with add(*args) and result(). For hot paths, `inline` gives init, step and final
    templates.
  * `@window("row_number()")`: a function that takes a WindowPartition and returns one value per row.
  * `@set_returning("generate_series(int4,int4)")`: a generator of values, or of tuples for several columns.

The compiler and the executor follow these conventions:

  * VARIADIC "any" functions (concat, format, json_build_object, num_nulls, ...) receive separate arguments. With an
    explicit VARIADIC array, a NULL array gives NULL. Otherwise its elements are passed as separate arguments and
    `argument_types` ends with the element type, once. Implementations repeat the last type as needed.
  * An accumulator may define `remove(*arguments)`, the inverse of `add`, for sliding window frames, which returns True
    if it cannot. Or it may define `merge(other)`, which has exactly the effect of adding the rows of another
    accumulator after its own. With neither, the executor recomputes each frame.
  * Ordered-set aggregates (percentile_*, mode) receive rows sorted by the ORDER BY of WITHIN GROUP. Only the aggregated
    arguments are passed to `add`, and rows with a NULL in them are skipped. The direct arguments are passed to
    `result(*direct)`.
  * Hypothetical-set aggregates (rank ... WITHIN GROUP) receive `add(comparison, starts_peers)` for each row in sorted
    order, then `result()`. `comparison` is -1, 0 or 1 if the row sorts before, equal to or after the hypothetical row
    formed by the direct arguments. `starts_peers` is True if the row differs from the previous row.
  * The executor implements ORDER BY and DISTINCT in aggregate calls, so an accumulator receives its rows in the
    requested order.
  * With `context=True`, the implementation receives the `Context` as its first argument.
  * A function that returns void returns "", because void is not NULL.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Any, Literal, Protocol, TypeVar

IDENTITY_VALUE = "identity nextval(regclass)"
"""The pseudo-function that identity columns use instead of nextval.

It corresponds to PostgreSQL's NextValueExpr and cannot be called from SQL.
"""

HSTORE_ASSIGNMENT = "hstore assignment()"
"""The pseudo-function for `SET column[key] = value`."""

SAMPLE_LIMIT, SAMPLE_SEED, SAMPLE_DRAW = "sample limit()", "sample seed()", "sample draw()"
"""The pseudo-functions of TABLESAMPLE, which check its arguments and choose its rows."""

KEYED_RANGE = "range(anyelement,anyelement,text)"
"""The constructor of the range types whose bounds carry their sort keys, which needs the catalog."""

JSON_UNIQUE_KEYS = "json unique keys(json)"
"""The pseudo-function for `JSON(… WITH UNIQUE KEYS)`."""

PSEUDO_FUNCTIONS = frozenset(
    {IDENTITY_VALUE, KEYED_RANGE, HSTORE_ASSIGNMENT, SAMPLE_LIMIT, SAMPLE_SEED, SAMPLE_DRAW, JSON_UNIQUE_KEYS}
)
"""The keys of `SCALARS` that are not in pg_proc."""

SNAPSHOT_FUNCTIONS = ("pg_current_snapshot()", "txid_current_snapshot()")
"""The functions to which a plan passes its `cursor_view`."""

TRANSACTION_FUNCTIONS = frozenset({
    *SNAPSHOT_FUNCTIONS, "pg_current_xact_id()", "pg_current_xact_id_if_assigned()", "txid_current()",
    "txid_current_if_assigned()",
})  # fmt: skip
"""Stable functions that need the statement's transaction, and may wait for the journal."""

COLLATION_KEY = "collation_key(anyelement)"
"""The pseudo-function that gives a value's key under a collation (`frontend.sql.binder.collations`)."""
COLLATION_KEYS = f"{COLLATION_KEY} of each element"

Implementation = TypeVar("Implementation")


@dataclass(frozen=True, slots=True)
class ScalarImplementation:
    """A scalar function, invoked as `call(*arguments)`, or as `call(context, *arguments)` if `context` is set.

    `precompile(*arguments[1:])` returns an equivalent function of the first argument alone, such as the matcher for a
    LIKE pattern. The plan compiler calls it once if all other arguments are non-NULL constants. It may raise the errors
    that `call` would raise. The compiler then emits the ordinary call, so the error is raised only if the call is
    executed.

    `prepare` is (index, function), for a strict function of two arguments. If the argument at that index is the same
    for all rows, the plan passes it to the function once per execution. The result is an equivalent function of the
    other argument alone.

    `blocking` marks a function that waits, such as pg_sleep. Such a function is a generator that yields the number of
    seconds to wait and returns the result. The executor waits without blocking the event loop and closes the generator
    if the statement is canceled.
    """

    call: Callable[..., Any]
    inline: str | None = None
    names: Mapping[str, object] = field(default_factory=dict)
    context: bool = False
    typed: bool | Literal["result"] = False  # For polymorphic functions; see `with_types`.
    precompile: Callable[..., Callable[[Any], Any]] | None = None
    blocking: bool = False
    prepare: tuple[int, Callable[[Any], Callable[[Any], Any]]] | None = None

    @property
    def may_return_null(self) -> bool:
        """Check whether non-NULL arguments can produce NULL, based on the mypy-checked return annotation."""
        call = getattr(self.call, "func", self.call)  # of a partial
        return "None" in str(getattr(call, "__annotations__", {}).get("return", ""))


class Accumulator(Protocol):
    """The state of one aggregate over one group."""

    def add(self, *arguments: Any) -> None:
        """Accumulate one row. For strict aggregates, rows with a NULL argument are not passed."""

    def result(self) -> Any:
        """Return the aggregate of the rows added so far. Window frames may add more rows and call it again."""


@dataclass(frozen=True, slots=True)
class AggregateImplementation:
    """An aggregate function. `create()` returns the accumulator for one group.

    `inline` is (initial expression, step statement, final expression), for aggregates whose state is a single Python
    value. In these templates, {s} is the state and {0}, {1}, ... are the arguments. If `skips_null` is set, rows with a
    NULL argument are skipped.
    """

    create: Callable[..., Accumulator]
    skips_null: bool = True
    inline: tuple[str, str, str] | None = None
    names: Mapping[str, object] = field(default_factory=dict)
    typed: bool = False  # create(argument_types=…)
    context: bool = False  # create(context)


@dataclass(frozen=True, slots=True)
class WindowPartition:
    """One sorted partition: the input of a window function.

    Attributes:
        size: Number of rows.
        arguments: One list per function argument, each with `size` values.
        peer_start, peer_end: For each row, the half-open range of its peers under the window's ORDER BY.
        frame_start, frame_end: For each row, the half-open range of its frame.
    """

    size: int
    arguments: Sequence[Sequence[Any]]
    peer_start: Sequence[int]
    peer_end: Sequence[int]
    frame_start: Sequence[int]
    frame_end: Sequence[int]


WindowFunction = Callable[[WindowPartition], Sequence[Any]]


@dataclass(frozen=True, slots=True)
class SetReturningImplementation:
    """A set-returning function. `call` yields values, or tuples if the function has several result columns.

    `columns` is for functions that return "record". If it is set, `call` also receives `columns`, a tuple of (name,
    type OID, typmod) from the call's column definition list. A function that returns a single record is registered as a
    scalar, even for use in FROM, unless it needs `columns` (json_to_record). In that case it is registered here too and
    yields that record.

    A `blocking` function waits in the same way as a blocking scalar: it yields seconds to wait and finally returns all
    rows.
    """

    call: Callable[..., Iterable[Any]]
    context: bool = False
    typed: bool = False
    columns: bool = False
    blocking: bool = False


class _CollatedSignature(str):
    """A signature that carries its implementation, which is therefore freed with the last plan that uses it."""

    implementation: object


class _Implementations(dict[str, Implementation]):
    """Implementations by signature. A lookup also finds those of `collated_signature`, which iteration leaves out."""

    def __init__(self, kind: type[Implementation]) -> None:
        self._kind = kind

    def __missing__(self, signature: str) -> Implementation:
        found = signature.implementation if isinstance(signature, _CollatedSignature) else None
        if not isinstance(found, self._kind):
            raise KeyError(signature)
        return found

    def get(self, signature: str) -> Implementation | None:  # type: ignore[override]  # takes no default
        """Return the implementation with this signature, or None. `dict.get` would not call `__missing__`."""
        try:
            return self[signature]
        except KeyError:
            return None


SCALARS = _Implementations(ScalarImplementation)
AGGREGATES = _Implementations(AggregateImplementation)
WINDOWS: dict[str, WindowFunction] = {}
SET_RETURNING = _Implementations(SetReturningImplementation)

COLLATED: dict[str, Callable[[Any, int], Any]] = {}
"""The functions that depend on the collation (`frontend.sql.functions.collated`)."""


def collated_signature(signature: str, collator: object, type_oid: int) -> str:
    """Return the signature under which a function in `COLLATED` is implemented for a collator and argument type.

    A lookup in `SCALARS`, `AGGREGATES` or `SET_RETURNING` needs the returned object itself, not an equal string. If the
    collator makes no difference, the result is `signature`.
    """
    implementation = COLLATED[signature](collator, type_oid)
    if implementation is None:
        return signature
    collated = _CollatedSignature(f"{signature} for {type_oid} with {collator!r}")
    collated.implementation = implementation
    return collated


def with_types(
    implementation: ScalarImplementation | SetReturningImplementation, types: Iterable[int], result_type: int
) -> Callable[..., Any]:
    """Return the function of an implementation, with the type OIDs of a call bound if it is polymorphic."""
    if not implementation.typed:
        return implementation.call
    call = partial(implementation.call, argument_types=tuple(types))
    return partial(call, result_type=result_type) if implementation.typed == "result" else call


def scalar[Function: Callable[..., Any]](
    *signatures: str,
    inline: str | None = None,
    names: Mapping[str, object] | None = None,
    context: bool = False,
    typed: bool | Literal["result"] = False,
    precompile: Callable[..., Callable[[Any], Any]] | None = None,
    blocking: bool = False,
    prepare: tuple[int, Callable[[Any], Callable[[Any], Any]]] | None = None,
    commuted: str | None = None,
) -> Callable[[Function], Function]:
    """Register the decorated function as the implementation of each signature, e.g. "lower(text)".

    Args:
        inline: A Python expression that the plan compiler emits instead of a call. {0}, {1}, ... are the arguments.
        names: The objects that `inline` refers to, by name.
        context: Pass the evaluation `Context` as the first argument.
        typed: Also pass the keyword `argument_types` (OIDs). With "result", pass `result_type` too.
        precompile: Takes all arguments but the first, if constant, and returns a function of the first alone.
        blocking: The function is a generator that yields seconds to wait and returns its result.
        prepare: The index of one of two arguments, and a function that takes it and returns a function of the other.
        commuted: The signature of a function that takes the same two arguments in the opposite order.
    """

    def register(function: Function) -> Function:
        implementation = ScalarImplementation(
            function, inline, names or {}, context, typed, precompile, blocking, prepare
        )
        for signature in signatures:
            _register_once(SCALARS, signature, implementation)
        if commuted is not None:
            scalar(commuted, context=context)(wraps(function)(_commuted(function, context)))
        return function

    return register


def _commuted(function: Callable[..., Any], takes_context: bool) -> Callable[..., Any]:
    if takes_context:
        return lambda context, left, right: function(context, right, left)
    return lambda left, right: function(right, left)


def unchanged(value: Any) -> Any:
    """Return the value: the implementation of a conversion, or a sort key, that changes nothing."""
    return value


def aggregate[Function: Callable[..., Any]](
    *signatures: str,
    skips_null: bool = True,
    inline: tuple[str, str, str] | None = None,
    names: Mapping[str, object] | None = None,
    typed: bool = False,
    context: bool = False,
) -> Callable[[Function], Function]:
    """Register the decorated class (or factory) as the accumulator of each signature, e.g. "sum(int4)".

    Args:
        skips_null: Skip rows that have a NULL argument.
        inline: Python templates (initial state, step, result) that the plan compiler can emit instead of calls.
        names: The objects that `inline` refers to, by name.
        typed: Pass the keyword `argument_types` (OIDs) to the factory.
        context: Pass the evaluation `Context` to the factory.
    """

    def register(factory: Function) -> Function:
        implementation = AggregateImplementation(factory, skips_null, inline, names or {}, typed, context)
        for signature in signatures:
            _register_once(AGGREGATES, signature, implementation)
        return factory

    return register


def window(*signatures: str) -> Callable[[WindowFunction], WindowFunction]:
    """Register a pure window function, such as row_number, rank or lag.

    Aggregates can be used as window functions without being registered here.
    """

    def register(function: WindowFunction) -> WindowFunction:
        for signature in signatures:
            _register_once(WINDOWS, signature, function)
        return function

    return register


def set_returning[Function: Callable[..., Any]](
    *signatures: str, context: bool = False, typed: bool = False, columns: bool = False, blocking: bool = False
) -> Callable[[Function], Function]:
    """Register a generator as the set-returning function of each signature, e.g. "generate_series(int4,int4)".

    Args:
        context: Pass the evaluation `Context` as the first argument.
        typed: Also pass the keyword `argument_types` (OIDs).
        columns: Also pass `columns`, the (name, type OID, typmod) entries of the call's column definition list.
        blocking: The generator yields seconds to wait instead of rows, and finally returns all rows.
    """

    def register(function: Function) -> Function:
        implementation = SetReturningImplementation(function, context, typed, columns, blocking)
        for signature in signatures:
            _register_once(SET_RETURNING, signature, implementation)
        return function

    return register


def _register_once(table: dict[str, Any], signature: str, implementation: Any) -> None:
    if signature in table:
        raise ValueError(f"{signature} is registered twice")
    table[signature] = implementation
