"""User-defined aggregates: a state value, a function that adds a row to it, and perhaps one that gives the result."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from frontend.builtin.lookup import function_by_oid
from frontend.errors import SqlError
from frontend.evaluation.routines import CallUse
from frontend.sql.binder.calls import concrete_type, convert_arguments
from frontend.sql.binder.coercion import needs_no_conversion
from frontend.sql.binder.operations import call
from frontend.sql.binder.resolution import Candidate
from frontend.sql.compiler.row_writer import expression_function
from frontend.sql.plan import logical
from frontend.sql.plan.required_privileges import check_functions
from frontend.sql.system_catalog.members import member_name

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.routines.signatures import Body, CallTypes
    from storage.catalog.objects import Routine


class _Accumulator:
    """The state of one group, with PostgreSQL's rules for a strict transition function.

    Such a function is not called for rows with a NULL. Without an initial value, the first value becomes the state.
    """

    __slots__ = ("_context", "_final", "_is_strict", "_needs_first", "_state", "_step")

    def __init__(
        self, context: Context, step: Callable[..., Any], final: Callable[..., Any] | None, is_strict: bool, state: Any
    ) -> None:
        self._context = context
        self._step = step
        self._final = final
        self._is_strict = is_strict
        self._needs_first = is_strict and state is None
        self._state = state

    def add(self, *arguments: Any) -> None:
        if self._is_strict and None in arguments:
            return
        self._state = arguments[0] if self._needs_first else self._step(self._context, self._state, *arguments)
        self._needs_first = False

    def result(self) -> Any:
        return self._state if self._final is None else self._final(self._context, self._state)


class _MovingAccumulator(_Accumulator):
    """The state of a window frame whose start moves, from which the inverse transition function removes rows."""

    __slots__ = ("_count", "_initial", "_inverse")

    def __init__(self, inverse: Callable[..., Any], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._inverse, self._initial, self._count = inverse, (self._state, self._needs_first), 0

    def add(self, *arguments: Any) -> None:
        if self._is_strict and None in arguments:
            return
        super().add(*arguments)
        self._count += 1
        if self._state is None:
            raise SqlError("22004", "moving-aggregate transition function must not return null")

    def remove(self, *arguments: Any) -> bool:
        """Remove a row. Return True if that is impossible, and the frame must be aggregated again."""
        if self._is_strict and None in arguments:
            return False
        self._count -= 1
        if not self._count:
            self._state, self._needs_first = self._initial
            return False
        self._state = self._inverse(self._context, self._state, *arguments)
        return self._state is None


def compile_body(context: Context, routine: Routine, types: CallTypes, use: CallUse) -> Body:
    """Compile an aggregate into a function that returns a new accumulator.

    The checks of CREATE AGGREGATE are repeated: only now are the types concrete, and a function may have become strict.
    """
    binding, support, options = types.binding, dict(routine.support), dict(routine.options)
    modifies = {mode for mode in ("", "m") if options.get(f"{mode}finalfunc_modify", "read_only") != "read_only"}
    is_moving = use != "plain" and "minvfunc" in support and (use == "moving window" or modifies == {""})
    mode = "m" if is_moving else ""
    if use != "plain" and mode in modifies:
        name = member_name(context.definitions, routine, context.search_path)
        raise SqlError("0A000", f"aggregate function {name} does not support use as a window function")
    support = {name: support[mode + name] for name in ("sfunc", "invfunc", "finalfunc") if mode + name in support}
    options = {name: options[mode + name] for name in ("initcond", "finalfunc_extra") if mode + name in options}
    check_functions(context, set(support.values()), routine.owner)
    given = [column.type for column in types.parameters]
    state_type = concrete_type(binding, routine.signature, given, dict(routine.state_types)[f"{mode}stype"])
    columns = [
        logical.ColumnRef(type=oid, collation=types.variable("", oid).collation, id=number)
        for number, oid in enumerate([state_type, *given])
    ]

    def require(source: int, target: int) -> None:
        if not needs_no_conversion(binding, source, target):
            names = f"{binding.types.name(source)} instead of {binding.types.name(target)}"
            raise SqlError("42804", f"aggregate {routine.name} computes type {names}")

    def compiled(
        name: str, wanted: int, parameters: Sequence[logical.ColumnRef], extra: Sequence[int] = ()
    ) -> Callable[..., Any]:
        proc = function_by_oid(context.definitions, support[name])
        arguments = [*parameters, *[logical.Constant(type=oid, value=None) for oid in extra]]
        converted, result = convert_arguments(binding, Candidate(proc, proc.argument_types), arguments)
        require(result, wanted)
        return expression_function(call(binding, proc, result, converted), *parameters)

    step = compiled("sfunc", state_type, columns)
    extra = given if "finalfunc_extra" in options else ()
    final = compiled("finalfunc", types.result, columns[:1], extra) if "finalfunc" in support else None
    if final is None:
        require(state_type, types.result)
    is_strict = function_by_oid(context.definitions, support["sfunc"]).is_strict
    initial = binding.literal(state_type, options["initcond"]) if "initcond" in options else None
    if is_strict and initial is None and not (given and needs_no_conversion(binding, given[0], state_type)):
        raise SqlError("42P13", f"aggregate {routine.oid} needs to have compatible input type and transition type")
    binding.check_literals()
    if is_moving:
        if function_by_oid(context.definitions, support["invfunc"]).is_strict != is_strict:
            raise SqlError("42P13", "strictness of aggregate's forward and inverse transition functions must match")
        inverse = compiled("invfunc", state_type, columns)
        return lambda session, context, arguments: _MovingAccumulator(inverse, context, step, final, is_strict, initial)
    return lambda session, context, arguments: _Accumulator(context, step, final, is_strict, initial)
