"""Function and operator overload resolution, using PostgreSQL's algorithm and its pg_proc and pg_operator.

The steps are those of "Type Conversion" in the PostgreSQL manual (sections 10.2 and 10.3). An exact match wins.
Otherwise, the candidates reachable by implicit casts are narrowed by the number of exact matches, then by preferred
types, then by the possible categories of unknown-type literals, and finally by assuming that those literals have the
type of the known arguments.

Results for built-in argument types are cached by (name, types), unless a user-defined cast could change them. Resolving
`integer = integer` a second time costs one dictionary lookup.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from frontend.builtin.installed_extensions import extension_operators, schema_of
from frontend.builtin.lookup import functions_named, is_routine, written_name
from frontend.builtin.newer_functions import MISSING_FUNCTIONS, later_argument_names
from frontend.builtin.procs import (
    Operator,
    Proc,
    operator_named,
    operators_by_name,
    proc_by_oid,
    procs_by_name,
    signature_of,
)
from frontend.errors import SqlError, unsupported
from frontend.sql.binder.coercion import can_coerce
from frontend.sql.binder.missing_members import refuse_missing
from frontend.sql.binder.polymorphism import unify
from frontend.sql.binder.statement import StatementBinding
from frontend.types import oids
from frontend.types.pg_type import pg_type_rows
from storage.catalog.type_oids import is_user_type, number_of


@dataclass(frozen=True, slots=True)
class Candidate:
    """One way to match a call's arguments to a pg_proc entry.

    Attributes:
        arguments: The declared type for each actual argument.
        variadic_count: The number of trailing arguments that are collected into the variadic array.
        order: For named notation, the parameter position of each actual argument. None for positional notation.
        is_ambiguous: Another function of the same schema takes the same arguments, because of defaults or VARIADIC.
    """

    proc: Proc
    arguments: tuple[int, ...]
    variadic_count: int = 0
    order: tuple[int, ...] | None = None
    is_ambiguous: bool = False


@dataclass(frozen=True, slots=True)
class ResolvedOperator:
    """The operator chosen for given operand types.

    `arguments` holds the types to convert the operands to (only one for a prefix operator); `result` is the result
    type.
    """

    operator: Operator
    proc: Proc
    arguments: tuple[int, ...]
    result: int


_SYSTEM_SCHEMAS = ("pg_catalog", "information_schema", "sys")


# ── operators ───────────────────────────────────────────────────────────────────────────────────────────────────────

_operator_cache: dict[tuple[str | tuple[str, ...], int, int], ResolvedOperator] = {}


def _spellings(binding: StatementBinding, name: str, schema: str | None) -> str | tuple[str, ...]:
    """Return the `operators_by_name` key for a name, or a tuple of keys if extensions are installed."""
    if not binding.catalog.extensions:
        return name
    own = (name,) if schema in (None, "pg_catalog") else ()
    return (*own, *extension_operators(binding.catalog, name, schema))


def resolve_operator(
    binding: StatementBinding, name: str, left: int, right: int, position: int, schema: str | None = None
) -> ResolvedOperator:
    """Resolve an operator for the given operand types. `left` is 0 for a prefix operator.

    Raises 42883 if there is no match and 42725 if the match is ambiguous.
    """
    result = None
    if binding.catalog.extensions and schema is None and _uses_path(binding):
        result = _operator_in_path(binding, name, left, right, position)
        if result is not None and not binding.follows_path:
            _warn_of_path(binding, name, result, find_operator(binding, name, left, right, position))
            result = None
        # The statements of `boreal data import` and sys.undo_sql compare keys under any search path.
        if result is None and (name == "=" or not binding.follows_path):
            result = find_operator(binding, name, left, right, position)
            if result is not None and binding.follows_path:
                extension = result.operator.name.partition(".")[0]
                binding.warn(f'the query uses operator = of extension "{extension}", which is not in the search path')
    elif schema in (None, "pg_catalog") or binding.catalog.extensions:
        result = find_operator(binding, name, left, right, position, schema)
    if result is None:
        types = binding.types
        shown = f"{schema}.{name}" if schema else name
        signature = f"{types.name(left)} {shown} {types.name(right)}" if left else f"{shown} {types.name(right)}"
        hint = (
            "No operator matches the given name and argument types. You might need to add explicit type casts."
            if left
            else "No operator matches the given name and argument type. You might need to add an explicit type cast."
        )
        raise SqlError("42883", f"operator does not exist: {signature}", hint=hint, position=position)
    binding.use_operator(result.operator, position)
    return result


def _warn_of_path(
    binding: StatementBinding, name: str, in_path: ResolvedOperator, used: ResolvedOperator | None
) -> None:
    """Warn if a new definition uses another operator than the search path selects. A dump can have such definitions."""
    if used is not None and used.operator.oid != in_path.operator.oid:
        binding.warns_of_path = False
        extension = used.operator.name.partition(".")[0]
        message = f'the definition uses operator {name} of extension "{extension}", which is not in the search path'
        binding.context.notice("01000", message, severity="WARNING", hint="Cast the operands to use another operator.")


def _uses_path(binding: StatementBinding) -> bool:
    is_stored = binding.view_depth or (binding.variables and binding.variables.stored)
    return not is_stored and (binding.follows_path or binding.warns_of_path)


def _operator_in_path(
    binding: StatementBinding, name: str, left: int, right: int, position: int
) -> ResolvedOperator | None:
    """Return the operator that the search path selects, or None if there is none."""
    keys = extension_operators(binding.catalog, name, None)
    visible = [key for key in keys if schema_of(binding.catalog, key) in binding.search_path]
    return find_operator(binding, name, left, right, position, among=(name, *visible))


def find_operator(
    binding: StatementBinding,
    name: str,
    left: int,
    right: int,
    position: int = 0,
    schema: str | None = None,
    among: tuple[str, ...] = (),
) -> ResolvedOperator | None:
    """Return the operator for the given operand types, or None. Raise 42725 if it is ambiguous.

    Args:
        among: The `operators_by_name` keys to search, if not all that `name` and `schema` stand for.
    """
    left, right = binding.types.plain(left), binding.types.plain(right)
    spellings = among or _spellings(binding, name, schema)
    key = (spellings, left, right)
    is_cached = not binding.casts or _keeps_builtin_overloads(binding)
    if is_cached and (known := _operator_cache.get(key)) is not None:
        return known
    names = (spellings,) if isinstance(spellings, str) else spellings
    chosen = _exact_operator(names, left, right)
    if chosen is None:
        chosen = _best_operator(binding, names, left, right, position)
    if chosen is None:
        return None
    if chosen.function == 0:
        raise SqlError("42883", f"operator is only a shell: {name}", position=position)
    declared = (chosen.left, chosen.right) if left else (chosen.right,)
    actual = (left, right) if left else (right,)
    arguments, result = unify(binding, actual, declared, chosen.result)
    resolved = ResolvedOperator(chosen, proc_by_oid(chosen.function), tuple(arguments), result)
    facts = pg_type_rows()
    if is_cached and (left == 0 or left in facts) and right in facts:
        _operator_cache[key] = resolved
    return resolved


def class_operator(binding: StatementBinding, name: str, type_oid: int) -> ResolvedOperator | None:
    """Return the operator by which a type is sorted or grouped, or None. User-defined casts do not affect it."""
    casts, binding.casts = binding.casts, {}
    try:
        return find_operator(binding, name, type_oid, type_oid)
    finally:
        binding.casts = casts


def _keeps_builtin_overloads(binding: StatementBinding) -> bool:
    """Check that no user-defined cast leads implicitly from a built-in type to another, or to an extension's."""
    return all(
        cast.context != "i" or source >= oids.FIRST_USER_OID or (is_user_type(target) and number_of(target))
        for (source, target), cast in binding.casts.items()
    )


def _exact_operator(names: Sequence[str], left: int, right: int) -> Operator | None:
    if left:
        if left == oids.UNKNOWN:
            left = right
        elif right == oids.UNKNOWN:
            right = left
    return next((found for name in names if (found := operator_named(name, left, right)) is not None), None)


def _best_operator(
    binding: StatementBinding, names: Sequence[str], left: int, right: int, position: int
) -> Operator | None:
    given = (left, right) if left else (right,)
    matching = [
        (operator, wanted)
        for name in names
        for operator in operators_by_name(name)
        if bool(operator.left) == bool(left)
        and _matches(binding, given, wanted := (operator.left, operator.right) if left else (operator.right,))
    ]
    if not matching:
        return None
    chosen = select_candidate(binding, given, matching)
    if chosen is None:
        types, name = binding.types, matching[0][0].symbol
        signature = f"{types.name(left)} {name} {types.name(right)}" if left else f"{name} {types.name(right)}"
        raise SqlError(
            "42725",
            f"operator is not unique: {signature}",
            hint="Could not choose a best candidate operator. You might need to add explicit type casts.",
            position=position,
        )
    return chosen


def _matches(binding: StatementBinding, given: Sequence[int], wanted: Sequence[int]) -> bool:
    for source, target in zip(given, wanted, strict=True):
        if not can_coerce(binding, source, target, "i"):
            return False
    try:
        concrete, _ = unify(binding, given, wanted, oids.VOID, deciding=True)
    except SqlError:
        return False
    return all(
        source == oids.UNKNOWN or can_coerce(binding, source, target, "i")
        for source, target in zip(given, concrete, strict=True)
    )


def select_candidate[Choice](
    binding: StatementBinding, given: Sequence[int], candidates: Sequence[tuple[Choice, Sequence[int]]]
) -> Choice | None:
    """Choose the best of the matching (choice, declared types) pairs, or return None if ambiguous.

    The steps are those of the PostgreSQL manual, 10.2 and 10.3. Each narrows the candidates, until only one remains.
    """
    types = binding.types
    remaining = list(candidates)
    if len(remaining) == 1:
        return remaining[0][0]
    unknown = [place for place, oid in enumerate(given) if oid == oids.UNKNOWN]
    known = [place for place, oid in enumerate(given) if oid != oids.UNKNOWN]

    def keep_best(score: list[int]) -> None:
        best = max(score)
        remaining[:] = [item for item, points in zip(remaining, score, strict=True) if points == best]

    # Keep the candidates with the most exact matches.
    keep_best([sum(wanted[place] == given[place] for place in known) for _, wanted in remaining])
    if len(remaining) == 1:
        return remaining[0][0]

    # Keep those that take their category's preferred type at the most places where a conversion is needed.
    category = {place: types.category(given[place]) for place in known}

    def is_preferred(oid: int, wanted_category: str) -> bool:
        return types.category(oid) == wanted_category and types.preferred(oid)

    keep_best(
        [
            sum(wanted[place] == given[place] or is_preferred(wanted[place], category[place]) for place in known)
            for _, wanted in remaining
        ]
    )
    if len(remaining) == 1:
        return remaining[0][0]

    # The remaining steps guess the types of unknown literals: first from the categories that the candidates accept.
    if not unknown:
        return None
    narrowed = _narrow_by_category(binding, unknown, remaining)
    if narrowed:
        remaining = narrowed
        if len(remaining) == 1:
            return remaining[0][0]

    # Finally, if all other arguments have one type, assume that the unknown ones have it too.
    known_types = {given[place] for place in known}
    if len(known_types) == 1:
        only = known_types.pop()
        fitting = [item for item in remaining if _matches(binding, [only] * len(given), item[1])]
        if len(fitting) == 1:
            return fitting[0][0]
    return None


def _narrow_by_category[Choice](
    binding: StatementBinding, unknown: Sequence[int], candidates: Sequence[tuple[Choice, Sequence[int]]]
) -> list[tuple[Choice, Sequence[int]]]:
    types = binding.types
    chosen: dict[int, tuple[str, bool]] = {}
    for place in unknown:
        category, has_preferred, conflict = "", False, False
        for _, wanted in candidates:
            other = types.category(wanted[place])
            preferred = types.preferred(wanted[place])
            if not category:
                category, has_preferred = other, preferred
            elif other == category:
                has_preferred = has_preferred or preferred
            elif other == "S":
                category, has_preferred = other, preferred
            else:
                conflict = True
        if conflict and category != "S":
            return []
        chosen[place] = (category, has_preferred)
    return [
        item
        for item in candidates
        if all(
            types.category(item[1][place]) == category and (not has_preferred or types.preferred(item[1][place]))
            for place, (category, has_preferred) in chosen.items()
        )
    ]


# ── functions ───────────────────────────────────────────────────────────────────────────────────────────────────────

_function_cache: dict[tuple[str, tuple[int, ...], bool], Candidate] = {}


def find_function(
    binding: StatementBinding,
    names: Sequence[str],
    given: Sequence[int],
    argument_names: Sequence[str] = (),
    variadic: bool = False,
    position: int = 0,
    procs: Sequence[Proc] | None = None,
) -> Candidate | None:
    """Resolve a call, or return None if no function matches. Raise 42725 if it is ambiguous.

    Args:
        procs: The functions to choose from (`visible_functions`). None means those of pg_catalog.
    """
    builtin = procs_by_name(names[-1])
    is_cached = not argument_names and (procs is None or procs == builtin)
    if is_cached:  # No built-in function takes a domain.
        given = [binding.types.plain(oid) for oid in given]
        is_cached = not binding.casts or _keeps_builtin_overloads(binding)
    key = (names[-1], tuple(given), variadic)
    if is_cached and (known := _function_cache.get(key)) is not None:
        return known
    candidates = _candidates(binding, builtin if procs is None else procs, len(given), argument_names, variadic)
    chosen = next((item for item in candidates if item.arguments == tuple(given)), None)
    if chosen is None:
        given = [binding.types.plain(oid) for oid in given]
        matching = [(item, item.arguments) for item in candidates if _matches(binding, given, item.arguments)]
        if not matching:
            return None
        chosen = select_candidate(binding, given, matching)
    if chosen is None or chosen.is_ambiguous:
        raise ambiguous_function(binding, names, given, argument_names, position)
    facts = pg_type_rows()
    if is_cached and all(oid in facts for oid in given):
        _function_cache[key] = chosen
    return chosen


def visible_functions(binding: StatementBinding, names: Sequence[str], position: int) -> list[Proc]:
    """Return the functions that a name can mean. Raise 3F000 for an unknown schema, 42501 without USAGE on it."""
    if len(names) > 1 and names[-2] not in _SYSTEM_SCHEMAS and binding.catalog.schema(names[-2]) is None:
        raise SqlError("3F000", f'schema "{names[-2]}" does not exist', position=position)
    return functions_named(binding.catalog, binding.search_path, names)


def _candidates(
    binding: StatementBinding, procs: Sequence[Proc], count: int, argument_names: Sequence[str], variadic: bool
) -> list[Candidate]:
    found: dict[tuple[int, ...], Candidate] = {}
    for proc in procs:
        candidate = (
            _named_candidate(proc, count, argument_names, variadic)
            if argument_names
            else _positional_candidate(proc, count, variadic)
        )
        if candidate is not None:
            rival = found.get(candidate.arguments)
            found[candidate.arguments] = candidate if rival is None else _preferred(binding, rival, candidate)
    return list(found.values())


def _preferred(binding: StatementBinding, first: Candidate, second: Candidate) -> Candidate:
    """Choose between candidates with the same argument types: by the search path, then the one that is not variadic."""
    if written_name(binding.catalog, first.proc)[0] != written_name(binding.catalog, second.proc)[0]:
        return first
    if bool(first.variadic_count) != bool(second.variadic_count):
        return second if first.variadic_count else first
    if is_routine(second.proc.oid):
        return replace(first, is_ambiguous=True)
    return second if second.proc.argument_count < first.proc.argument_count else first


def _positional_candidate(proc: Proc, count: int, variadic: bool) -> Candidate | None:
    wanted = proc.argument_types
    if proc.variadic and not variadic and count >= proc.argument_count:
        extra = count - proc.argument_count + 1
        return Candidate(proc, (*wanted[:-1], *[proc.variadic] * extra), extra)
    if variadic and not proc.variadic:
        return None
    if count == proc.argument_count:
        return Candidate(proc, wanted)
    if proc.argument_count - proc.default_count <= count < proc.argument_count:
        return Candidate(proc, wanted[:count])
    return None


def _named_candidate(proc: Proc, count: int, argument_names: Sequence[str], variadic: bool) -> Candidate | None:
    """Match a call in named notation: positional arguments first, then names, then defaults."""
    declared = proc.argument_names or later_argument_names(signature_of(proc))
    if declared is None or count > proc.argument_count or (proc.variadic and not variadic):
        return None
    modes = proc.argument_modes or ("i",) * proc.argument_count
    inputs = [name for name, mode in zip(declared, modes, strict=False) if mode in "ibv"]
    positional = count - len(argument_names)
    order = list(range(positional))
    for name in argument_names:
        if name not in inputs or inputs.index(name) in order:
            return None
        order.append(inputs.index(name))
    first_default = proc.argument_count - proc.default_count
    if any(place not in order and place < first_default for place in range(proc.argument_count)):
        return None
    return Candidate(proc, tuple(proc.argument_types[place] for place in order), 0, tuple(order))


def call_signature(
    binding: StatementBinding, names: Sequence[str], given: Sequence[int], argument_names: Sequence[str]
) -> str:
    """Format a call as `name(type, …)` for an error message."""
    shown = [binding.types.name(oid) for oid in given]
    first_named = len(given) - len(argument_names)
    for place, name in enumerate(argument_names):
        shown[first_named + place] = f"{name} => {shown[first_named + place]}"
    return f"{'.'.join(names)}({', '.join(shown)})"


def missing_function(
    binding: StatementBinding,
    names: Sequence[str],
    given: Sequence[int],
    argument_names: Sequence[str],
    position: int,
) -> SqlError:
    """Build the 42883 error for a call that matches no function. Raise 0A000 if Boreal only lacks the function."""
    refuse_missing(binding.catalog, "function", names[-1], position)
    if list(names[:-1]) in ([], ["pg_catalog"]) and MISSING_FUNCTIONS.fullmatch(names[-1]):
        raise unsupported(f"function {names[-1]}", position=position)
    return SqlError(
        "42883",
        f"function {call_signature(binding, names, given, argument_names)} does not exist",
        hint="No function matches the given name and argument types. You might need to add explicit type casts.",
        position=position,
    )


def ambiguous_function(
    binding: StatementBinding,
    names: Sequence[str],
    given: Sequence[int],
    argument_names: Sequence[str],
    position: int,
) -> SqlError:
    """Build the 42725 error for a call that matches several functions equally well."""
    return SqlError(
        "42725",
        f"function {call_signature(binding, names, given, argument_names)} is not unique",
        hint="Could not choose a best candidate function. You might need to add explicit type casts.",
        position=position,
    )
