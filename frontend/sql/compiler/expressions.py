"""Compiles bound SQL expressions to Python expressions, using three-valued logic only where it is needed.

An expression can be compiled in three forms:

    value(e)   a Python expression for its value, None for NULL
    test(e)    true exactly when e is TRUE            WHERE, join conditions, CASE conditions
    fails(e)   true exactly when e is FALSE           under NOT, CHECK constraints

`test` and `fails` translate AND, OR and NOT to Python's operators, because they need not distinguish NULL from the
other non-matching result. `value` does distinguish them, but tests for None only where a value is nullable. NOT NULL
columns, constants and the results of most operators are not.

An argument that is tested and then used is bound with `:=` inside the test. The result therefore stays a single
expression, evaluation stays lazy, and a subquery is simply a `(yield from …)` in its place. Subexpressions that do not
depend on the row (parameters, and stable calls over them) are computed once: before the loops if they are immutable and
not guarded by CASE, AND or OR, and otherwise for the first row that needs them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, TypeGuard

from frontend.builtin import registry
from frontend.builtin.lookup import function_by_oid, is_routine
from frontend.errors import SqlError, unsupported
from frontend.evaluation import costs
from frontend.evaluation.context import Context
from frontend.evaluation.large_values import SMALL_BYTES_MAX, Cost, guarded, value_bytes
from frontend.evaluation.routines import CallSite
from frontend.sql.compiler.codegen import Binding, Function, Module, Scope
from frontend.sql.executor import array_assignment, values
from frontend.sql.functions.json.json_assignment import assign_member
from frontend.sql.functions.json.json_construction import BUILDERS
from frontend.sql.functions.json.json_queries import query_value, table_rows
from frontend.sql.functions.record_columns import checked_field
from frontend.sql.plan import logical, walk
from frontend.sql.plan.equivalence import has_hash
from frontend.sql.plan.hashing import is_plain_equality
from frontend.sql.plan.nodes import replace
from frontend.types import geometry, oids
from frontend.types.arrays import from_zero
from frontend.types.casts import FOR_EACH_ELEMENT, cast_elements
from frontend.types.collators import order_key
from frontend.types.json_types import is_document
from frontend.types.registry import hash_key, is_short, is_string, type_by_oid
from storage.encoding.records import record_class
from storage.optimizations import ENABLED

if TYPE_CHECKING:
    from frontend.sql.compiler.plan import PlanCompiler

_ATOM = re.compile(r"-?[A-Za-z_0-9.]+(\[\d+\])?\Z|'[^'\\]*'\Z|\(-\d+\)\Z")
_PLACEHOLDER = re.compile(r"\{(\d+)\}")
_NEVER_NULL_OPERATORS = frozenset(
    ["=", "<>", "<", "<=", ">", ">=", "+", "-", "*", "/", "%", "||", "~~", "!~~", "~~*", "!~~*", "~", "!~", "~*", "!~*",
     "&", "|", "#", "<<", ">>", "@>", "<@", "&&", "?", "?|", "?&", "^@", "^"]
)  # fmt: skip
NULL = Binding("None", True)

Build = Callable[[Sequence[str]], str]
"""A function from the sources of a call's arguments to the source of the call."""


def is_atom(code: str) -> bool:
    """Check whether `code` is a name, literal or simple subscript that is cheap to repeat."""
    return _ATOM.match(code) is not None


def is_none(code: str) -> str:
    """Return the source of a NULL test on `code`.

    For a literal the result is "False", because Python warns about `is` with a literal.
    """
    return "False" if is_atom(code) and not code[0].isalpha() else f"{code} is None"


def instantiate(
    function: Function, template: str, names: Mapping[str, object], codes: Sequence[str], state: str = ""
) -> str:
    """Fill in a template of Python source that replaces a function call, and return the resulting source.

    Args:
        names: Objects that the template refers to, by name. They become globals of the generated module.
        codes: Source of the arguments, for the placeholders {0}, {1} and so on.
        state: Source of the aggregate state, for the placeholder {s}.
    """
    for name, value in names.items():
        template = re.sub(rf"\b{name}\b", function.module.bind(value, name), template)
    template = template.replace("{s}", state)
    return _PLACEHOLDER.sub(lambda match: codes[int(match.group(1))], template)


def plain_function(name: str, parameters: list[str], module: Module | None = None) -> tuple[Function, Expressions]:
    """Start a function that evaluates expressions outside any plan, by default in a module of its own."""
    from frontend.sql.compiler.plan import PlanCompiler

    function = Function(module or Module(plain=True), name, parameters, "plain")
    return function, Expressions(function, PlanCompiler(function.module, False))


def is_hashable_comparison(comparison: logical.Expression) -> TypeGuard[logical.Call]:
    """Check whether the comparison of IN or ANY is = on unconverted operands, so that a set can answer it."""
    return (
        isinstance(comparison, logical.Call)
        and is_plain_equality(comparison)
        and all(isinstance(argument, logical.CaseValue) for argument in comparison.arguments)
    )


class Expressions:
    """Expression compiler for one generated function."""

    def __init__(self, function: Function, plans: PlanCompiler) -> None:
        self.function = function
        self.module = function.module
        self.plans = plans
        self._lazy = 0
        self.in_scan_filter = False
        self.known: dict[logical.Expression, Binding] = {}
        """Expressions whose values are already computed for the current row at this point of the generated code."""
        self.proven: dict[logical.Expression, str] = {}
        """Conditions that a scan's filter need not evaluate if the given local is true. `test` uses each once."""

    # ── value, test and fails ──────────────────────────────────────────────────────────────────────────────────────

    def value(self, expression: logical.Expression, scope: Scope) -> Binding:
        """Return the source and nullability of the expression's value. Raises 0A000 if it is unsupported."""
        if self.known and has_hash(expression) and expression in self.known:
            return self.known[expression]
        method = _VALUES.get(type(expression))
        if method is None:
            raise unsupported(f"expression {type(expression).__name__}")
        return method(self, expression, scope)  # type: ignore[no-any-return]

    def code(self, expression: logical.Expression, scope: Scope) -> str:
        return self.value(expression, scope).code

    def tuple_of(self, expressions: Sequence[logical.Expression], scope: Scope) -> str:
        """Return the source of a tuple of the expressions' values."""
        return f"({''.join([self.value(expression, scope).code + ', ' for expression in expressions])})"

    def test(self, expression: logical.Expression, scope: Scope) -> str:
        """Return Python source that is true exactly when the expression is TRUE."""
        if self.proven and has_hash(expression) and expression in self.proven:
            return f"({self.proven.pop(expression)} or {self.test(expression, scope)})"
        if isinstance(expression, logical.BooleanOperation):
            parts = [self.test(expression.arguments[0], scope)]
            self._lazy += 1
            parts.extend([self.test(argument, scope) for argument in expression.arguments[1:]])
            self._lazy -= 1
            return "(" + f" {expression.operator} ".join(parts) + ")"
        if isinstance(expression, logical.Not):
            return self.fails(expression.operand, scope)
        if isinstance(expression, logical.Constant):
            return "True" if expression.value is True else "False"
        if isinstance(expression, logical.Call) and expression.strict and not _is_blocking(expression):
            return self._strict_test(expression, scope, "{}")
        if isinstance(expression, logical.InList) and not walk.is_volatile(expression.items):
            return self._in_list_test(expression, scope)
        return self.code(expression, scope)

    def fails(self, expression: logical.Expression, scope: Scope) -> str:
        """Return Python source that is true exactly when the expression is FALSE."""
        if isinstance(expression, logical.BooleanOperation):
            parts = [self.fails(expression.arguments[0], scope)]
            self._lazy += 1
            parts.extend([self.fails(argument, scope) for argument in expression.arguments[1:]])
            self._lazy -= 1
            return "(" + (" or " if expression.operator == "and" else " and ").join(parts) + ")"
        if isinstance(expression, logical.Not):
            return self.test(expression.operand, scope)
        if isinstance(expression, logical.Constant):
            return "True" if expression.value is False else "False"
        if isinstance(expression, logical.Call) and expression.strict and not _is_blocking(expression):
            return self._strict_test(expression, scope, "not {}")
        value = self.value(expression, scope)
        return f"(({value.code}) is False)" if value.nullable else f"(not {value.code})"

    # ── leaves ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _constant(self, expression: logical.Constant, scope: Scope) -> Binding:
        return self.literal(expression.value)

    def literal(self, value: Any) -> Binding:
        """Return a binding for a constant: a Python literal if possible, otherwise a global name."""
        if value is None:
            return NULL
        if value is True or value is False:
            return Binding(repr(value), False)
        if type(value) is int:
            return Binding(repr(value) if value >= 0 else f"({value})", False)
        if type(value) is str and len(value) <= 200:
            return Binding(repr(value), False)
        return Binding(self.module.bind(value, "k"), False)

    def _parameter(self, expression: logical.ParameterRef, scope: Scope) -> Binding:
        return Binding(self.function.parameter(expression.number), True)

    def _column(self, expression: logical.ColumnRef, scope: Scope) -> Binding:
        return scope[expression.id]

    def _case_value(self, expression: logical.CaseValue, scope: Scope) -> Binding:
        return scope["case", expression.slot]

    # ── calls ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _invariant(self, expression: logical.Expression) -> bool:
        """Check whether the expression has the same value for all rows in one run of this function."""
        if self.function.kind == "plain" or self.plans.changes_settings:
            return False
        useful = False
        for item in walk.walk(expression):
            if isinstance(item, logical.ColumnRef | logical.CaseValue | logical.Plan | logical.SetReturningCall):
                return False
            if isinstance(item, logical.Call):
                if item.volatile == "v":
                    return False
                useful = True
            elif isinstance(item, logical.ParameterRef):
                useful = True
        return useful

    def _hoisted(self, expression: logical.Expression, binding: Binding) -> Binding:
        """Return the binding of an expression, computed only once if it is the same for all rows."""
        if is_atom(binding.code) or not ENABLED.invariant_hoisting or not self._invariant(expression):
            return binding
        return Binding(self._once(expression, binding.code), binding.nullable)

    def _once(self, expression: logical.Expression, code: str) -> str:
        """Return source that computes `code` only once.

        The code runs before the first row, where it can raise an error even for empty input, only if PostgreSQL's
        planner would evaluate it too: to fold an immutable expression, or to estimate a table's filter.
        """
        if not self._lazy and (self.in_scan_filter or not _is_stable(expression)):
            return self.function.hoist(code)
        return self._on_first_use(code)

    @contextmanager
    def unhoisted(self) -> Iterator[None]:
        """Keep the expressions that are compiled in this context from raising errors before they are reached."""
        self._lazy += 1
        yield
        self._lazy -= 1

    def _on_first_use(self, code: str) -> str:
        """Return source that computes `code` when it is first reached, and reuses the value afterward."""
        cell = self.function.cell()
        return f"({cell}[0] if {cell} else {self.module.bind(values.keep_first, 'keep_first')}({cell}, {code}))"

    def _operands(self, operands: Sequence[logical.Expression], scope: Scope) -> tuple[str, list[Binding]]:
        """Return (source to place before the operands' use, bindings of the operands).

        NULL tests short-circuit and skip later operands, so if any operand is volatile, all are evaluated first, in
        order.
        """
        bindings = [self.value(operand, scope) for operand in operands]
        if len(operands) < 2 or not walk.is_volatile(tuple(operands)):
            return "", bindings
        kept = [self._kept(binding) for binding in bindings]
        return f"({', '.join([code for code, _ in kept])}) and ", [binding for _, binding in kept]

    def _call(self, expression: logical.Call, scope: Scope) -> Binding:
        if _is_blocking(expression):
            return self._blocking(expression, registry.SCALARS[expression.signature], scope)
        before, arguments = self._operands(expression.arguments, scope)
        build, uses = self._builder(expression)
        if expression.strict:
            result = self.strict(arguments, build, uses, _is_never_null(expression))
        else:
            result = Binding(build([argument.code for argument in arguments]), True)
        return Binding(f"({before}{result.code})", result.nullable) if before else self._hoisted(expression, result)

    def _builder(self, expression: logical.Call) -> tuple[Build, list[int]]:
        """Return (function from argument sources to the call's source, use count of each argument)."""
        count = len(expression.arguments)
        if is_routine(expression.proc_oid):
            if expression.signature.endswith(FOR_EACH_ELEMENT):
                return partial(self._elements_call, expression), [1] * count
            return partial(self.routine_call, "call", expression), [1] * count
        implementation = registry.SCALARS.get(expression.signature)
        if implementation is None:
            raise unsupported(f"function {expression.signature}")
        function = self.function
        if expression.signature in registry.SNAPSHOT_FUNCTIONS and "state" in function.parameters:
            name = self.module.bind(implementation.call, "snapshot")
            return lambda codes: f"{name}(state.context, state.cursor_view)", []
        if expression.variadic and expression.arguments and expression.signature.endswith("any)"):
            return self._spread(expression, implementation), [1] * count
        if implementation.inline is not None and not implementation.typed and not implementation.context:
            inline, names = implementation.inline, implementation.names
            found = _PLACEHOLDER.findall(inline)
            return (
                lambda codes: "(" + instantiate(function, inline, names, codes) + ")",
                [found.count(str(place)) for place in range(count)],
            )
        call = registry.with_types(implementation, [each.type for each in expression.arguments], expression.type)
        cost, shortcut = costs.cost_of(expression.signature), self._shortcut(expression, implementation)
        fixed = implementation.prepare[0] if shortcut is not None and implementation.prepare is not None else -1
        arguments, takes_context = expression.arguments, implementation.context
        return self.guarded_call(call, cost, arguments, takes_context, expression.strict, shortcut, fixed), [1] * count

    def guarded_call(
        self,
        call: Callable[..., Any],
        cost: Cost | None,
        arguments: Sequence[logical.Expression],
        takes_context: bool = False,
        is_strict: bool = True,
        shortcut: Build | None = None,
        fixed: int = -1,
    ) -> Build:
        """Return a function from argument sources to the source of a call that cannot block the event loop.

        The source compares the lengths of strings itself, so that a call with small arguments needs no wrapper.

        Args:
            shortcut: Returns a faster form of the call, for small arguments.
            fixed: The index of an argument that is the same for all rows, whose size is measured only once.
        """
        lead = [self.function.need("context")] if takes_context else []
        name = self.module.bind(call, getattr(getattr(call, "func", call), "__name__", "f").strip("<>") or "f")
        room_bytes, places = SMALL_BYTES_MAX, []
        for place, argument in enumerate(arguments if cost is not None else ()):
            if isinstance(argument, logical.Constant):
                room_bytes -= value_bytes(argument.value)
            elif is_string(argument.type) or place == fixed:
                places.append(place)
            elif not is_short(argument.type) and not (
                argument.type == oids.NUMERIC and cost in (costs.scan, costs.linear)
            ):
                room_bytes = -1
        if cost is None or (room_bytes >= 0 and not places):
            return shortcut or (lambda codes: f"{name}({', '.join([*lead, *codes])})")
        wrapper = self.module.bind(guarded(call, cost), "guarded")
        if room_bytes < 0:
            return lambda codes: f"{wrapper}({', '.join([*lead, *codes])})"

        def build(given: Sequence[str]) -> str:
            codes, lengths = list(given), []
            for place in places:
                if not is_string(arguments[place].type):
                    lengths.append(self._on_first_use(f"{self.module.bind(value_bytes, 'size')}({codes[place]})"))
                    continue
                code, kept = self._kept(Binding(codes[place]))
                codes[place] = kept.code
                lengths.append(f"len({code})" if is_strict else f"len({code} or ())")
            is_small, listed = f"{' + '.join(lengths)} <= {room_bytes}", ", ".join([*lead, *codes])
            if shortcut is not None:
                return f"({shortcut(codes)} if {is_small} else {wrapper}({listed}))"
            return f"({name} if {is_small} else {wrapper})({listed})"

        return build

    def _shortcut(self, expression: logical.Call, implementation: registry.ScalarImplementation) -> Build | None:
        """Return the builder of a call that does the work for its unchanging arguments only once, or None."""
        if implementation.prepare is not None and ENABLED.prepared_operands and self.function.kind != "plain":
            place, prepare = implementation.prepare
            fixed = expression.arguments[place]
            if _is_literal(fixed) or self._invariant(fixed):
                prepared = self.module.bind(prepare, "prepare")
                return lambda codes: f"{self._on_first_use(f'{prepared}({codes[place]})')}({codes[1 - place]})"
        made = self._precompiled(expression, implementation)
        return None if made is None else lambda codes: f"{made}({codes[0]})"

    def routine_call(self, method: str, call: logical.Call | logical.SetReturningCall, codes: Sequence[str]) -> str:
        """Return the source that runs a user-defined function through a method of `Context.routines`."""
        columns = tuple([(column.name, column.type, column.typmod) for column in call.columns])
        types = tuple(
            [
                each.operand.type
                if isinstance(each, logical.Cast) and each.implicit and each.type == oids.RECORD
                else each.type
                for each in call.arguments
            ]
        )
        site = CallSite(call.proc_oid, types, call.type, columns, collation=call.input_collation)
        site.use = "select list" if method == "rows_on_demand" else "plain"
        arguments = "".join([f"{code}, " for code in codes])
        return f"{self.function.need('context')}.routines.{method}({self.module.bind(site, 'site')}, ({arguments}))"

    def _elements_call(self, call: logical.Call, codes: Sequence[str]) -> str:
        """Return the source that runs a cast's routine for each element of an array (`FOR_EACH_ELEMENT`)."""
        given, result = [column.type for column in call.columns]
        types = given, *[each.type for each in call.arguments[1:]]
        site = CallSite(call.proc_oid, types, result, collation=call.input_collation)

        def run(element: Any, context: Context, *others: Any) -> Any:
            if element is None and function_by_oid(context.definitions, site.oid).is_strict:
                return None
            return context.routines.call(site, (element, *others))

        arguments = ", ".join([codes[0], self.function.need("context"), *codes[1:]])
        return f"{self.module.bind(partial(cast_elements, run), 'elements')}({arguments})"

    def _precompiled(self, expression: logical.Call, implementation: Any) -> str | None:
        """Return the name of a one-argument function specialized for the call's other, constant arguments.

        An example is a precompiled LIKE pattern. Return None if the call cannot be precompiled.
        """
        others = expression.arguments[1:]
        if implementation.precompile is None or not others or not ENABLED.precompiled_patterns:
            return None
        constants = [item.value for item in others if isinstance(item, logical.Constant) and item.value is not None]
        if len(constants) < len(others) or sum(map(value_bytes, constants)) > SMALL_BYTES_MAX:
            return None
        try:
            return self.module.bind(implementation.precompile(*constants), "match")
        except SqlError:
            return None

    def _spread(self, expression: logical.Call, implementation: Any) -> Build:
        *fixed, array = expression.arguments
        types = [*[each.type for each in fixed], type_by_oid(array.type).element]
        call, cost = registry.with_types(implementation, types, expression.type), costs.cost_of(expression.signature)
        name = self.module.bind(call if cost is None else guarded(call, cost), "spread")
        lead = [self.function.need("context")] if implementation.context else []
        temporary = self.module.fresh("t")
        flattened = self.module.bind(values.flattened, "flattened")

        def build(codes: Sequence[str]) -> str:
            before = ", ".join([*lead, *codes[:-1]])
            if expression.signature.startswith("format("):  # format() treats a NULL array as no arguments.
                return f"{name}({before}, *({flattened}({codes[-1]}) or ()))"
            spread = f"*{flattened}({temporary})"
            return (
                f"(None if ({temporary} := {codes[-1]}) is None else {name}({before}{', ' if before else ''}{spread}))"
            )

        return build

    def strict(
        self,
        arguments: Sequence[Binding],
        build: Build,
        uses: Sequence[int],
        never_null: bool,
    ) -> Binding:
        """Return the binding of a strict call, which yields NULL without being made if any argument is NULL.

        Args:
            build: Returns the call's source, given the source of its arguments.
            uses: How many times each argument occurs in the call's source.
            never_null: Whether the result is always non-NULL for non-NULL arguments.
        """
        tests, codes = self._tests(arguments, uses, "is None")
        if tests is None:
            return NULL
        body = build(codes)
        if not tests:
            return Binding(body, not never_null)
        nullable = not never_null or any(argument.nullable for argument in arguments)
        return Binding(f"(None if {' or '.join(tests)} else {body})", nullable)

    def _tests(self, arguments: Sequence[Binding], uses: Sequence[int], how: str) -> tuple[list[str] | None, list[str]]:
        tests: list[str] = []
        codes: list[str] = []
        for argument, count in zip(arguments, uses, strict=True):
            code = argument.code
            if code == "None":
                return None, codes
            simple = is_atom(code)
            if argument.nullable or (count > 1 and not simple):
                if simple:
                    tests.append(f"{code} {how}")
                else:
                    temporary = self.module.fresh("t")
                    tests.append(f"({temporary} := {code}) {how}")
                    code = temporary
            codes.append(code)
        return list(dict.fromkeys(tests)), codes

    def _strict_test(self, expression: logical.Call, scope: Scope, form: str) -> str:
        if not self._lazy and self._invariant(expression):
            value = self.value(expression, scope)
            return f"({value.code} is {form == '{}'})"
        before, arguments = self._operands(expression.arguments, scope)
        build, uses = self._builder(expression)
        tests, codes = self._tests(arguments, uses, "is not None")
        if tests is None:
            return "False"
        body = build(codes)
        if form != "{}" and not _is_never_null(expression):
            body = f"({body}) is False"
        else:
            body = form.format(body)
        return "(" + before + " and ".join([*tests, body]) + ")"

    def _blocking(self, expression: logical.Call, implementation: Any, scope: Scope) -> Binding:
        """Compile a call of a blocking function, which yields wait times for which the execution pauses."""
        if self.function.kind == "plain":
            raise unsupported(f"{expression.signature.partition('(')[0]}() in an expression of a table's definition")
        arguments = [self.value(argument, scope) for argument in expression.arguments]
        call = registry.with_types(implementation, [each.type for each in expression.arguments], expression.type)
        build = self.guarded_call(call, None, expression.arguments, implementation.context)
        steps = (
            self.strict(arguments, build, [1] * len(arguments), True).code
            if expression.strict
            else build([argument.code for argument in arguments])
        )
        return Binding(f"(yield from ({steps}) or ())", True)  # A strict function of NULL has no generator.

    # ── conversions ────────────────────────────────────────────────────────────────────────────────────────────────

    def _cast(self, expression: logical.Cast, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        return self._hoisted(expression, self.convert(operand, expression))

    def convert(self, operand: Binding, expression: logical.Cast) -> Binding:
        """Return the binding of `operand` converted by the cast's implementation."""
        implementation = expression.path.implementation
        if implementation.inline == "{0}":
            return operand
        never_null = not implementation.may_return_null
        if implementation.inline is not None and not implementation.context and not implementation.typed:
            inline, names, function = implementation.inline, implementation.names, self.function
            uses = [len(_PLACEHOLDER.findall(inline))]
            return self.strict(
                [operand], lambda codes: "(" + instantiate(function, inline, names, codes) + ")", uses, never_null
            )
        call = registry.with_types(implementation, [expression.operand.type], expression.type)
        build = self.guarded_call(call, expression.path.cost, [expression.operand], implementation.context)
        if expression.path.method == "domain":
            return Binding(build([operand.code]), operand.nullable)
        return self.strict([operand], build, [1], never_null)

    def _apply_typmod(self, expression: logical.ApplyTypmod, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        typmod = expression.typmod
        apply = partial(values.apply_typmod, type_by_oid(expression.type).apply_typmod, typmod, expression.explicit)
        name = self.module.bind(apply, "typmod")
        if expression.type in (oids.VARCHAR, oids.BPCHAR) and typmod >= 4:
            fits = f"{'<=' if expression.type == oids.VARCHAR else '=='} {typmod - 4}"
            return self.strict(
                [operand], lambda codes: f"({codes[0]} if len({codes[0]}) {fits} else {name}({codes[0]}))", [3], True
            )
        return self.strict([operand], lambda codes: f"{name}({codes[0]})", [1], True)

    # ── logic ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _boolean(self, expression: logical.BooleanOperation, scope: Scope) -> Binding:
        first = self.value(expression.arguments[0], scope)
        self._lazy += 1
        rest = [self.value(argument, scope) for argument in expression.arguments[1:]]
        self._lazy -= 1
        parts = [first, *rest]
        if not any(part.nullable for part in parts):
            return Binding("(" + f" {expression.operator} ".join([part.code for part in parts]) + ")", False)
        decisive, other = ("False", "True") if expression.operator == "and" else ("True", "False")
        # Evaluate left to right. Remember NULLs, and stop at the first value that decides the result.
        temporaries = [part.code if is_atom(part.code) else self.module.fresh("t") for part in parts]
        tests = [
            f"{name} is {decisive}" if name == part.code else f"({name} := {part.code}) is {decisive}"
            for name, part in zip(temporaries, parts, strict=True)
        ]
        nulls = [f"{name} is None" for name, part in zip(temporaries, parts, strict=True) if part.nullable]
        return Binding(f"({decisive} if {' or '.join(tests)} else None if {' or '.join(nulls)} else {other})", True)

    def _not(self, expression: logical.Not, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        return self.strict([operand], lambda codes: f"(not {codes[0]})", [1], True)

    def _json_build(self, expression: logical.JsonBuild, scope: Scope) -> Binding:
        types = tuple([argument.type for argument in expression.arguments])
        binary = expression.type == oids.JSONB
        build = partial(BUILDERS[expression.kind], types, binary, expression.absent_on_null, expression.unique_keys)
        call = self.guarded_call(build, costs.linear, expression.arguments, takes_context=True, is_strict=False)
        codes = [self.code(argument, scope) for argument in expression.arguments]
        return Binding(call(codes), False)

    def json_query(self, call: logical.JsonQuery | logical.JsonTable, scope: Scope) -> Binding:
        """Return the binding of an SQL/JSON query function's value, or of an iterator over the rows of JSON_TABLE."""
        run = partial(table_rows, call) if isinstance(call, logical.JsonTable) else partial(query_value, call)
        codes = [self.code(argument, scope) for argument in call.arguments]

        # A lambda cannot wait, which a plan does by yielding.
        if any(map(_is_blocking, walk.find(call.defaults, logical.Call))):
            raise unsupported("a function that waits in the DEFAULT of an SQL/JSON function")
        with self.unhoisted():
            defaults = "".join([f"lambda: {self.code(each, scope)}, " for each in call.defaults])

        name = self.module.bind(guarded(run, _json_query_cost), "json_query")
        return Binding(f"{name}({self.function.need('context')}, ({defaults}), {', '.join(codes)})", True)

    def _json_test(self, expression: logical.JsonTest, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        test = partial(is_document, kind=expression.kind, unique_keys=expression.unique_keys)
        return self.strict([operand], self.guarded_call(test, costs.linear, [expression.operand]), [1], True)

    def _null_test(self, expression: logical.NullTest, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        if expression.row:
            name = self.module.bind(values.row_not_null if expression.negated else values.row_is_null, "row_null")
            return Binding(f"{name}({operand.code})", False)
        if not operand.nullable and is_atom(operand.code):
            return Binding(repr(expression.negated), False)
        return Binding(f"({operand.code} is {'not ' if expression.negated else ''}None)", False)

    def _boolean_test(self, expression: logical.BooleanTest, scope: Scope) -> Binding:
        value = self.value(expression.operand, scope)
        wanted = {"true": "True", "false": "False", "unknown": "None"}[expression.test]
        return Binding(f"({value.code} is {'not ' if expression.negated else ''}{wanted})", False)

    def _compare(self, comparison: logical.Expression, scope: Scope, *sides: Binding, how: str = "value") -> str:
        inner = {**scope, **{("case", slot): side for slot, side in enumerate(sides)}}
        self._lazy += 1
        code = self.test(comparison, inner) if how == "test" else self.code(comparison, inner)
        self._lazy -= 1
        return code

    def _kept(self, binding: Binding) -> tuple[str, Binding]:
        """Return (source that evaluates the value and saves it in a temporary, binding of the saved value)."""
        if is_atom(binding.code):
            return binding.code, binding
        temporary = self.module.fresh("t")
        return f"({temporary} := {binding.code})", Binding(temporary, binding.nullable)

    def _distinct(self, expression: logical.DistinctTest, scope: Scope) -> Binding:
        left_code, left = self._kept(self.value(expression.left, scope))
        right_code, right = self._kept(self.value(expression.right, scope))
        equal = self._compare(expression.equality, scope, left._replace(nullable=False), right._replace(nullable=False))
        left_null, right_null = is_none(left_code), is_none(right_code)
        either = f"{is_none(left.code)} or {is_none(right.code)}"
        same = f"(({left_null}) & ({right_null}) or (not ({either}) and {equal}))"
        return Binding(f"({same})" if expression.negated else f"(not {same})", False)

    def _null_if(self, expression: logical.NullIf, scope: Scope) -> Binding:
        before, (first, right) = self._operands((expression.left, expression.right), scope)
        left_code, left = self._kept(first)
        equal = self._compare(expression.equality, scope, left, right, how="test")
        if left_code == left.code:
            return Binding(f"(None if {before}{equal} else {left.code})", True)
        return Binding(f"(None if {left_code} is None or {equal} else {left.code})", True)

    def _case(self, expression: logical.CaseExpression, scope: Scope) -> Binding:
        kept = ""
        if expression.operand is not None:
            code, binding = self._kept(self.value(expression.operand, scope))
            kept = code if code != binding.code else ""
            scope = {**scope, ("case", 0): binding}
        pieces: list[str] = []
        nullable = False
        first = self.test(expression.branches[0][0], scope)
        self._lazy += 1
        for place, (condition, result) in enumerate(expression.branches):
            test = first if place == 0 else self.test(condition, scope)
            value = self.value(result, scope)
            nullable = nullable or value.nullable
            pieces.append(f"{value.code} if {test} else ")
        otherwise = self.value(expression.otherwise, scope)
        self._lazy -= 1
        nullable = nullable or otherwise.nullable
        text = "(" + "".join(pieces) + otherwise.code + ")"
        if kept:
            # `x is x` evaluates the operand exactly once, whichever branch is taken.
            name = kept[1:].split(" ", 1)[0]
            text = f"({text} if {kept} is {name} else None)"
        return Binding(text, nullable)

    def _coalesce(self, expression: logical.Coalesce, scope: Scope) -> Binding:
        parts: list[Binding] = [self.value(expression.arguments[0], scope)]
        self._lazy += 1
        for argument in expression.arguments[1:]:
            if not parts[-1].nullable:
                break
            parts.append(self.value(argument, scope))
        self._lazy -= 1
        text = parts[-1].code
        for part in reversed(parts[:-1]):
            code, kept = self._kept(part)
            text = f"{kept.code} if {code} is not None else {text}"  # Python limits the nesting of parentheses.
        return Binding(f"({text})" if len(parts) > 1 else text, parts[-1].nullable)

    def _min_max(self, expression: logical.MinMax, scope: Scope) -> Binding:
        items = ", ".join([self.code(argument, scope) for argument in expression.arguments])
        chosen = max if expression.greatest else min
        name = self.module.bind(
            partial(values.extreme, chosen, order_key(expression.type, expression.collator)), "extreme"
        )
        return Binding(f"{name}(({items},))", True)

    # ── lists ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _membership(self, comparison: logical.Call, items: str) -> str:
        """Return source that builds (set of hash keys, whether a NULL is present) from `items`.

        The items must not change between rows, so that the caller can cache the result.
        """
        make = self.module.bind(partial(values.membership, hash_key(comparison.arguments[1].type)), "members")
        return f"{make}({items})"

    def _set_of(self, expression: logical.InList, scope: Scope) -> tuple[str, bool, str] | None:
        """Return (name of the set, whether it is known to have no NULL, name of the hash key function).

        Return None unless the IN list is long, hashable, and consists of constants and parameters.
        """
        if len(expression.items) < 5 or not ENABLED.hashed_lists or not is_hashable_comparison(expression.comparison):
            return None
        if not all(isinstance(item, logical.Constant | logical.ParameterRef) for item in expression.items):
            return None
        key = hash_key(expression.operand.type)
        hashing = self.module.bind(key, "hash_key") if key is not None else ""
        constants = [item for item in expression.items if isinstance(item, logical.Constant)]
        if len(constants) == len(expression.items):
            members = values.membership(hash_key(constants[0].type), [item.value for item in constants])
            assert members is not None
            return self.module.bind(members, "members"), not members[1], hashing
        code = self._membership(expression.comparison, self.tuple_of(expression.items, scope))
        return self.function.hoist(code), False, hashing

    def _in_list_test(self, expression: logical.InList, scope: Scope) -> str:
        operand_code, operand = self._kept(self.value(expression.operand, scope))
        found = self._set_of(expression, scope)
        null = f"{operand_code} is not None and " if operand.nullable or operand_code != operand.code else ""
        if found is not None:
            members, certain, hashing = found
            key = f"{hashing}({operand.code})" if hashing else operand.code
            if not expression.negated:
                return f"({null}{key} in {members}[0])"
            return f"({null}{key} not in {members}[0]" + ("" if certain else f" and not {members}[1]") + ")"
        self._lazy += 1
        items = [self.value(item, scope) for item in expression.items]
        self._lazy -= 1
        inner = operand._replace(nullable=False)
        if not expression.negated:
            tests = [self._compare(expression.comparison, scope, inner, item, how="test") for item in items]
            return f"({null}({' or '.join(tests)}))"
        tests = [self.fails(expression.comparison, {**scope, ("case", 0): inner, ("case", 1): item}) for item in items]
        return f"({null}{' and '.join(tests)})"

    def _in_list(self, expression: logical.InList, scope: Scope) -> Binding:
        if walk.is_volatile(expression.items):  # PostgreSQL computes all items before it compares any.
            parts = (expression.operand, *expression.items)
            before, computed = self._operands(parts, scope)
            first, *rest = [logical.CaseValue(type=part.type, slot=slot) for slot, part in enumerate(parts)]
            code = self._compare(replace(expression, operand=first, items=tuple(rest)), scope, *computed)
            return Binding(f"({before}{code})", True)
        operand_code, operand = self._kept(self.value(expression.operand, scope))
        found = self._set_of(expression, scope)
        hit, miss = ("False", "True") if expression.negated else ("True", "False")
        inner = operand._replace(nullable=False)
        if found is not None:
            members, certain, hashing = found
            key = f"{hashing}({operand.code})" if hashing else operand.code
            text = f"({hit} if {key} in {members}[0] else {miss if certain else f'None if {members}[1] else {miss}'})"
        else:
            self._lazy += 1
            items = [self._kept(self.value(item, scope)) for item in expression.items]  # Evaluate each item once.
            self._lazy -= 1
            tests = " or ".join(
                [
                    (f"{code} is not None and " if code != item.code else "")
                    + self._compare(expression.comparison, scope, inner, item, how="test")
                    for code, item in items
                ]
            )
            nulls = " or ".join([f"{item.code} is None" for _, item in items if item.nullable])
            text = f"({hit} if {tests} else {f'None if {nulls} else ' if nulls else ''}{miss})"
        if operand.nullable or operand_code != operand.code:
            text = f"(None if {is_none(operand_code)} else {text})"
        return Binding(text, True)

    def _quantified(self, expression: logical.Quantified, scope: Scope) -> Binding:
        operand_code, operand = self._kept(self.value(expression.operand, scope))
        array = self.value(expression.array, scope)
        may_skip = not walk.is_volatile(expression.operand)  # The empty-set test skips the operand.
        if (
            may_skip
            and not expression.all
            and is_hashable_comparison(expression.comparison)
            and self._is_fixed(expression.array)
        ):
            code = self._membership(
                expression.comparison, f"{self.module.bind(values.flattened, 'flattened')}({array.code})"
            )
            members = self.module.fresh("t")
            key = hash_key(expression.operand.type)
            lookup = f"{self.module.bind(key, 'hash_key')}({operand.code})" if key is not None else operand.code
            # `members` is None if the array itself is NULL. An empty array gives FALSE, even for a NULL operand.
            return Binding(
                f"(None if ({members} := {self._once(expression.array, code)}) is None "
                f"else False if not {members}[0] and not {members}[1] "
                f"else None if {is_none(operand_code)} else True if {lookup} in {members}[0] "
                f"else None if {members}[1] else False)",
                True,
            )
        left, right = self.module.fresh("a"), self.module.fresh("b")
        comparison = self._compare(expression.comparison, scope, Binding(left, True), Binding(right, True))
        name = self.module.bind(values.quantified, "quantified")
        return Binding(
            f"{name}({expression.all}, {operand_code}, {array.code}, lambda {left}, {right}: {comparison})", True
        )

    def _is_fixed(self, expression: logical.Expression) -> bool:
        may_change = self.function.kind == "plain" or (self.plans.changes_settings and not _is_immutable(expression))
        return not may_change and all(
            not isinstance(item, logical.ColumnRef | logical.CaseValue | logical.Plan)
            and not (isinstance(item, logical.Call) and item.volatile == "v")
            for item in walk.walk(expression)
        )

    def _row_comparison(self, expression: logical.RowComparison, scope: Scope) -> Binding:
        text = "True" if "=" in expression.operator else "False"
        less = expression.operator.startswith("<")
        triples = list(zip(expression.left, expression.right, expression.parts, strict=True))
        for left_side, right_side, (less_than, equality) in reversed(triples):
            before, pair = self._operands((left_side, right_side), scope)
            (left_code, left), (right_code, right) = map(self._kept, pair)
            sides = (left._replace(nullable=False), right._replace(nullable=False))
            below = self._compare(less_than, scope, *sides)
            equal = self._compare(equality, scope, *sides)
            decided = below if less else f"(not {below})"
            nulls = f"{before}{is_none(left_code)} or {is_none(right_code)}"
            text = f"(None if {nulls} else {text} if {equal} else {decided})"
        return Binding(text, True)

    # ── arrays and rows ────────────────────────────────────────────────────────────────────────────────────────────

    def _array(self, expression: logical.ArrayConstructor, scope: Scope) -> Binding:
        elements = ", ".join([self.code(element, scope) for element in expression.elements])
        if expression.type in (oids.INT2VECTOR, oids.OIDVECTOR):
            name = "oidvector" if expression.type == oids.OIDVECTOR else "int2vector"
            return Binding(
                f"{self.module.bind(values.checked_vector, 'checked_vector')}([{elements}], {name!r})", False
            )
        if expression.nested:
            return Binding(f"{self.module.bind(values.joined_arrays, 'joined_arrays')}([{elements}])", False)
        return Binding(f"[{elements}]", False)

    def _row(self, expression: logical.RowConstructor, scope: Scope) -> Binding:
        fields = "".join([self.code(field, scope) + ", " for field in expression.fields])
        types = tuple([field.type for field in expression.fields])
        record = record_class(types, tuple(expression.names), expression.collations, expression.typmods)
        return Binding(f"{self.module.bind(record, 'row')}(({fields}))", False)

    def _field(self, expression: logical.FieldSelect, scope: Scope) -> Binding:
        operand = self.value(expression.operand, scope)
        select, field = self.module.bind(checked_field, "field"), f"{expression.index}, {expression.type}"
        result = self.strict([operand], lambda codes: f"{select}({codes[0]}, {field})", [1], False)
        return result._replace(nullable=True)

    def _subscript(self, expression: logical.Subscript, scope: Scope) -> Binding:
        operand = self.code(expression.operand, scope)
        if expression.operand.type == oids.NAME:
            name = self.module.bind(values.name_character, "character")
            return Binding(f"{name}({operand}, {self._subscripts(expression, scope)})", True)
        if expression.operand.type in geometry.ELEMENTS:
            name = self.module.bind(geometry.element, "element")
            return Binding(f"{name}({expression.operand.type}, {operand}, {self._subscripts(expression, scope)})", True)
        if expression.operand.type in (oids.INT2VECTOR, oids.OIDVECTOR):
            operand = f"{self.module.bind(from_zero, 'from_zero')}({operand})"
        name = self.module.bind(values.array_slice if expression.slice else values.array_element, "subscript")
        return Binding(f"{name}({operand}, {self._subscripts(expression, scope)})", True)

    def _subscripts(self, expression: logical.Subscript | logical.SubscriptAssign, scope: Scope) -> str:
        """Return the source of a tuple with one entry per dimension: an index, or (lower, upper) for a slice."""
        parts: list[str] = []
        for lower, upper in expression.subscripts:
            if not expression.slice:
                chosen = upper if lower is None else lower
                assert chosen is not None
                parts.append(self.code(chosen, scope))
                continue
            none = self.module.bind(values.OMITTED, "omitted")
            low = none if lower is None else self.code(lower, scope)
            high = none if upper is None else self.code(upper, scope)
            parts.append(f"({low}, {high})")
        return f"({', '.join(parts)},)"

    def _subscript_assign(self, expression: logical.SubscriptAssign, scope: Scope) -> Binding:
        if expression.type == oids.JSONB:
            assign: Callable[..., Any] = guarded(assign_member, costs.linear)
        elif expression.type in geometry.ELEMENTS:
            assign = geometry.with_element
        else:
            assign = array_assignment.assign_slice if expression.slice else array_assignment.assign_element
        operand, subscripts = self.code(expression.operand, scope), self._subscripts(expression, scope)
        if walk.contains(expression.value, logical.CaseValue):
            (operand, array), (subscripts, places) = [self._kept(Binding(each, True)) for each in (operand, subscripts)]
            element = f"{self.module.bind(values.array_element, 'subscript')}({array.code}, {places.code})"
            scope = {**scope, ("case", logical.OLD_ELEMENT): Binding(element, True)}
        name = self.module.bind(assign, "assign")
        return Binding(f"{name}({operand}, {subscripts}, {self.code(expression.value, scope)})", True)

    # ── subqueries ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _subquery(self, expression: Any, scope: Scope) -> Binding:
        return self.plans.subquery(self, expression, scope)


_VALUES: dict[type, Any] = {
    logical.Constant: Expressions._constant,
    logical.ParameterRef: Expressions._parameter,
    logical.ColumnRef: Expressions._column,
    logical.CaseValue: Expressions._case_value,
    logical.Call: Expressions._call,
    logical.Cast: Expressions._cast,
    logical.Collate: lambda compiler, expression, scope: compiler.value(expression.operand, scope),
    logical.ApplyTypmod: Expressions._apply_typmod,
    logical.BooleanOperation: Expressions._boolean,
    logical.Not: Expressions._not,
    logical.JsonBuild: Expressions._json_build,
    logical.JsonQuery: Expressions.json_query,
    logical.JsonTest: Expressions._json_test,
    logical.NullTest: Expressions._null_test,
    logical.BooleanTest: Expressions._boolean_test,
    logical.DistinctTest: Expressions._distinct,
    logical.CaseExpression: Expressions._case,
    logical.Coalesce: Expressions._coalesce,
    logical.NullIf: Expressions._null_if,
    logical.MinMax: Expressions._min_max,
    logical.ArrayConstructor: Expressions._array,
    logical.RowConstructor: Expressions._row,
    logical.FieldSelect: Expressions._field,
    logical.Subscript: Expressions._subscript,
    logical.SubscriptAssign: Expressions._subscript_assign,
    logical.InList: Expressions._in_list,
    logical.Quantified: Expressions._quantified,
    logical.RowComparison: Expressions._row_comparison,
    logical.ScalarSubquery: Expressions._subquery,
    logical.Exists: Expressions._subquery,
    logical.ArraySubquery: Expressions._subquery,
    logical.QuantifiedSubquery: Expressions._subquery,
}


def _json_query_cost(sizes: Sequence[int]) -> int:
    return costs.search(sizes[2:])  # The context and the defaults precede the document.


def _is_never_null(call: logical.Call) -> bool:
    """Check whether a strict call returns NULL only for a NULL argument."""
    return call.operator in _NEVER_NULL_OPERATORS and not registry.SCALARS[call.signature].may_return_null


def _is_immutable(expression: logical.Expression) -> bool:
    """Check for a parameter or constant, possibly under casts and calls that no setting affects."""
    if isinstance(expression, logical.Call):
        return expression.volatile == "i" and all(map(_is_immutable, expression.arguments))
    if isinstance(expression, logical.Cast):
        path = expression.path.element or expression.path
        function = registry.SCALARS.get(path.signature or "")
        is_plain = path.method == "binary" or (function is not None and not function.context)
        return is_plain and _is_immutable(expression.operand)
    return isinstance(expression, logical.ParameterRef | logical.Constant)


def _is_stable(expression: logical.Expression) -> bool:
    """Check for a stable call or a cast from text, such as has_table_privilege('t', …) or $1::regclass."""
    return any(
        (isinstance(item, logical.Call) and item.volatile != "i")
        or (
            isinstance(item, logical.Cast)
            and item.operand.type in oids.STRING_TYPES
            and item.type not in oids.STRING_TYPES
        )
        for item in walk.walk(expression)
    )


def _is_literal(expression: logical.Expression) -> bool:
    """Check whether the expression is a constant, or an ARRAY[…] of constants."""
    parts = expression.elements if isinstance(expression, logical.ArrayConstructor) else (expression,)
    return all(isinstance(part, logical.Constant) for part in parts)


def _is_blocking(call: logical.Call) -> bool:
    """Check whether the call is to a blocking function.

    Such a function returns a generator, which is truthy regardless of its eventual result.
    """
    implementation = registry.SCALARS.get(call.signature)
    return implementation is not None and implementation.blocking
