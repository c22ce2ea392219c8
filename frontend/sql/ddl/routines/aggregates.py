"""CREATE [OR REPLACE] AGGREGATE.

Plans are never parallel, so the options for partial aggregation are only checked and kept for the catalogs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from frontend.access.privileges import denied
from frontend.builtin.procs import Proc
from frontend.errors import SqlError, unsupported
from frontend.settings.settings import parse_boolean
from frontend.sql.binder.coercion import needs_no_conversion
from frontend.sql.binder.polymorphism import unify
from frontend.sql.binder.resolution import find_function, visible_functions
from frontend.sql.binder.statement import StatementBinding
from frontend.sql.binder.types import POLYMORPHIC
from frontend.sql.ddl import names
from frontend.sql.ddl.arguments.routine_names import shown_signature
from frontend.sql.ddl.environment import DdlEnvironment, as_generator, executes
from frontend.sql.ddl.routines.routines import (
    invalid,
    parallel_safety,
    parameters_of,
    require_inferable,
    resolve_type,
    store,
)
from frontend.sql.parser import ast
from frontend.sql.system_catalog import registry
from frontend.types import oids
from storage.catalog.objects import Routine

_FUNCTIONS = ("sfunc", "finalfunc", "combinefunc", "msfunc", "minvfunc", "mfinalfunc")
_TEXTS = ("initcond", "minitcond", "sspace", "msspace", "sortop", "finalfunc_modify", "mfinalfunc_modify")
_FLAGS = ("finalfunc_extra", "mfinalfunc_extra")
_REFUSED = ("serialfunc", "deserialfunc", "hypothetical")
_OTHERS = ("stype", "mstype", "basetype", "parallel")


@executes(ast.CreateAggregate)
@as_generator
def create_aggregate(environment: DdlEnvironment, node: ast.CreateAggregate) -> str:
    """Execute CREATE AGGREGATE."""
    schema = names.creation_schema(environment, names.relation_name(node.names))
    context, options = environment.context, _known_options(environment, node)
    _require_complete(options)
    parameters = parameters_of(environment, _written_parameters(node, options), "aggregate")
    if any(each.mode not in "iv" or each.default is not None for each in parameters):
        raise SqlError("0A000", "aggregates cannot have output arguments or default values")

    binding = StatementBinding(environment.draft.catalog, context.search_path, registry, context)
    inputs = [each.type for each in parameters]
    texts = {name: _text(options[name]) for name in _TEXTS if name in options}
    texts |= {name: "true" for name in _FLAGS if name in options and parse_boolean(_text(options[name]) or "on")}
    support: dict[str, int] = {}
    states: dict[str, int] = {}

    def chosen(option: str, given: Sequence[int], wanted: int = 0) -> tuple[Proc, int]:
        """Find and record the support function for these argument types. It must return `wanted`, unless that is 0."""
        parts = _name(options[option]).names
        proc, result = _support_function(environment, binding, parts, given)
        if wanted and result != wanted:
            role = {"combinefunc": "combine", "minvfunc": "inverse transition"}.get(option, "transition")
            message = f"return type of {role} function {'.'.join(parts)} is not {binding.types.name(wanted)}"
            raise SqlError("42804", message)
        support[option] = proc.oid
        return proc, result

    # An aggregate has a plain implementation and perhaps one for moving window frames, whose options begin with "m".
    results = []
    for mode in ("", "m") if "mstype" in options else ("",):
        state = states[f"{mode}stype"] = resolve_type(environment, _name(options[f"{mode}stype"]))
        if state == oids.INTERNAL:
            raise unsupported("an aggregate with the state type internal")
        if binding.types.fact(state).kind == "p" and state not in POLYMORPHIC:
            raise invalid(f"aggregate transition data type cannot be {binding.types.name(state)}")
        require_inferable(binding.types, state, inputs, "transition")

        # A strict transition function is not called while the state is NULL. Without an initial value, the first input
        # then becomes the state, so it must have the state's type.
        step = chosen(f"{mode}sfunc", [state, *inputs], state)[0]
        takes_first = inputs and needs_no_conversion(binding, inputs[0], state)
        if f"{mode}initcond" not in texts and step.is_strict and not takes_first:
            raise invalid(
                "must not omit initial value when transition function is strict and transition type is not compatible "
                "with input type"
            )
        # The initial value is parsed only to report its errors now.
        if f"{mode}initcond" in texts and state not in POLYMORPHIC:
            binding.literal(state, texts[f"{mode}initcond"])
            binding.check_literals()
        if mode and chosen("minvfunc", [state, *inputs], state)[0].is_strict != step.is_strict:
            raise invalid("strictness of aggregate's forward and inverse transition functions must match")

        # Without a final function, the state is the result.
        extra = inputs if f"{mode}finalfunc_extra" in texts else []
        results.append(chosen(f"{mode}finalfunc", [state, *extra])[1] if f"{mode}finalfunc" in options else state)
    require_inferable(binding.types, results[0], inputs)
    if results[-1] != results[0]:
        plain, moving = map(binding.types.name, results)
        raise invalid(
            f"moving-aggregate implementation returns type {moving}, but plain implementation returns type {plain}"
        )
    if "combinefunc" in options:
        chosen("combinefunc", [states["stype"]] * 2, states["stype"])

    routine = Routine(
        oid=0,
        name=node.names[-1],
        schema=schema.oid,
        kind="a",
        parameters=parameters,
        type=results[0],
        language="internal",
        volatility="i",
        parallel=parallel_safety(_text(options.get("parallel", "unsafe"))),
        cost=1.0,
        support=tuple(support.items()),
        state_types=tuple(states.items()),
        options=tuple(texts.items()),
    )
    store(environment, routine, may_replace=node.replace)
    return "CREATE AGGREGATE"


def _known_options(environment: DdlEnvironment, node: ast.CreateAggregate) -> dict[str, ast.TypeName | str | None]:
    """Return the statement's options by name. As in PostgreSQL, an unknown one only gives a warning."""
    context, options = environment.context, dict[str, ast.TypeName | str | None]()
    for option in node.options:
        name = option.name.removesuffix("1")  # SFUNC1, STYPE1 and INITCOND1 are old spellings.
        if name in _REFUSED:
            raise unsupported(f"{name.upper()} in CREATE AGGREGATE", position=option.position)
        if name in (*_FUNCTIONS, *_TEXTS, *_FLAGS, *_OTHERS):
            options[name] = option.value
        else:
            context.notice("42601", f'aggregate attribute "{option.name}" not recognized', severity="WARNING")
    return options


def _written_parameters(
    node: ast.CreateAggregate, options: dict[str, ast.TypeName | str | None]
) -> Sequence[ast.RoutineParameter]:
    """Return the parameter list. The old syntax has the option BASETYPE instead, where "any" means no parameter."""
    nodes = node.parameters
    if (nodes is None) != ("basetype" in options):
        message = "basetype is redundant with aggregate input type specification"
        raise invalid("aggregate input type must be specified" if nodes is None else message)
    if nodes is None:
        is_any = _text(options["basetype"]).lower() == "any"
        nodes = [] if is_any else [ast.RoutineParameter("", _name(options["basetype"]))]
    return nodes


def _require_complete(options: dict[str, ast.TypeName | str | None]) -> None:
    for name in ("stype", "sfunc"):
        if name not in options:
            raise invalid(f"aggregate {name} must be specified")
    for name in ("msfunc", "minvfunc", "mfinalfunc", "msspace", "minitcond"):
        if name in options and "mstype" not in options:
            raise invalid(f"aggregate {name} must not be specified without mstype")
        if name not in options and "mstype" in options and name in ("msfunc", "minvfunc"):
            raise invalid(f"aggregate {name} must be specified when mstype is specified")
    for name in ("finalfunc_modify", "mfinalfunc_modify"):
        if _text(options.get(name, "read_only")) not in ("read_only", "shareable", "read_write"):
            raise SqlError("42601", f'parameter "{name}" must be READ_ONLY, SHAREABLE, or READ_WRITE')
    for name in ("sspace", "msspace"):
        text = _text(options.get(name, "0"))
        if not re.fullmatch(r"[+-]?[0-9]{1,10}", text) or abs(int(text)) >= 2**31:
            raise SqlError("42601", f"{name} requires an integer value")


def _text(value: ast.TypeName | str | None) -> str:
    return ".".join(value.names) if isinstance(value, ast.TypeName) else value or ""


def _name(value: ast.TypeName | str | None) -> ast.TypeName:
    return value if isinstance(value, ast.TypeName) else ast.TypeName([value or ""])


def _support_function(
    environment: DdlEnvironment, binding: StatementBinding, parts: Sequence[str], given: Sequence[int]
) -> tuple[Proc, int]:
    """Return the function that takes these argument types, which may be polymorphic, and its result type."""
    procs = [proc for proc in visible_functions(binding, parts, 0) if proc.argument_count == len(given)]
    shown = shown_signature(environment, parts, given)
    # Concrete types resolve as in a call, but without expanding VARIADIC. Polymorphic ones take an exact match first.
    if POLYMORPHIC.isdisjoint(given):
        candidate = find_function(binding, parts, given, procs=[replace(each, variadic=0) for each in procs])
        proc = next((each for each in procs if candidate and each.oid == candidate.proc.oid), None)
    else:
        procs.sort(key=lambda proc: proc.argument_types != tuple(given))
        proc = next((each for each in procs if _accepts(binding, each.argument_types, given)), None)
    if proc is None or proc.kind != "f":
        raise SqlError("42883", f"function {shown} does not exist")
    if proc.returns_set:
        raise SqlError("42804", f"function {shown} returns a set")

    # A polymorphic result follows from the arguments. If those are polymorphic too, it may remain so.
    declared, result = list(proc.argument_types), proc.result_type
    if POLYMORPHIC.isdisjoint(given):
        declared, result = unify(binding, given, declared, result)
    elif result in POLYMORPHIC:
        concrete = [oids.UNKNOWN if oid in POLYMORPHIC else oid for oid in given]
        loose = [oids.ANYELEMENT if oid == oids.ANYENUM else oid for oid in declared]  # anyenum refuses unknown
        result = unify(binding, concrete, loose, result, deciding=True)[1]
        result = dict(zip(declared, given, strict=True)).get(result, result)

    # The executor passes the state and the inputs as they are.
    if not all(needs_no_conversion(binding, *pair) for pair in zip(given, declared, strict=True)):
        shown = shown_signature(environment, parts, declared)
        raise SqlError("42804", f"function {shown} requires run-time type coercion")
    if not environment.context.principal.may_execute(proc.oid):
        raise denied("function", proc.name)
    return proc, result


def _accepts(binding: StatementBinding, declared: Sequence[int], given: Sequence[int]) -> bool:
    """Check whether a function takes the types `given`, whatever the polymorphic ones among them stand for."""
    others = {wanted for wanted, oid in zip(declared, given, strict=True) if wanted not in (oid, oids.ANY)}
    if others:
        try:
            unify(binding, given, declared, oids.VOID, deciding=True)
        except SqlError:
            return False
    return others <= POLYMORPHIC
