"""Code generation for aggregation: one loop that updates the aggregate states, then one loop over the groups.

Without grouping keys, the states are local variables. With keys, each group is a list [keys…, states…, GROUPING()
masks…] stored in a dict. An aggregate with an inline template compiles to a statement that updates its state in place
(`g[2] += 1`); other aggregates use accumulator objects. With DISTINCT or ORDER BY inside an aggregate, the arguments
are collected per group and fed to the accumulator at the end. Multiple grouping sets share the input loop: each set has
its own dict, and each row updates one group per set.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from frontend.builtin import registry
from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import aggregate_by_oid
from frontend.errors import unsupported
from frontend.evaluation.routines import CallSite, CallUse
from frontend.sql.compiler.codegen import Binding, Scope, row_code
from frontend.sql.compiler.expressions import instantiate, is_atom
from frontend.sql.compiler.ordering import row_key_code, sort_key_code
from frontend.sql.compiler.pipeline import Consume, Needed, Pipeline
from frontend.sql.compiler.pushdown import WEIGHT, push_merge
from frontend.sql.compiler.subquery_lookups import with_lookups
from frontend.sql.executor import grouping, spilling
from frontend.sql.plan import logical, walk
from frontend.sql.plan.equivalence import has_hash
from frontend.sql.plan.physical import OrderedAggregate
from frontend.sql.plan.walk import references
from frontend.types import oids
from frontend.types.registry import hash_key

GROUPS_GIVEN = 32
"""Number of finished groups that an ordered aggregate buffers before emitting them. A small batch lets a LIMIT stop the
input early.
"""


def implementation_of(
    call: logical.AggregateCall | logical.WindowCall, use: CallUse = "plain"
) -> registry.AggregateImplementation:
    """Return the implementation of a built-in or user-defined aggregate. Raise 0A000 if Boreal has none."""
    if is_routine(call.proc_oid):
        types = tuple([argument.type for argument in call.arguments])
        site = CallSite(call.proc_oid, types, call.type, collation=call.input_collation, use=use)
        return registry.AggregateImplementation(lambda context: context.routines.accumulator(site), False, context=True)
    implementation = registry.AGGREGATES.get(call.signature)
    if implementation is None:
        raise unsupported(f"aggregate {call.signature}")
    return implementation


class _Call:
    """Code generator for one aggregate call: its initial state, its per-row transition and its final result."""

    def __init__(self, pipe: Pipeline, call: logical.AggregateCall) -> None:
        self.pipe = pipe
        self.call = call
        implementation = self.implementation = implementation_of(call)
        self.gathers = call.distinct or bool(call.order_by) or call.within_group
        self.keeps = self.gathers or call.signature.startswith(_KEEPERS)
        self.counter = self.newest = ""  # Names of the locals used for memory accounting.
        self.inline = None if self.gathers or implementation.typed or implementation.context else implementation.inline
        create: Any = implementation.create
        if implementation.typed:
            kinds = [argument.type for argument in (*call.direct, *call.arguments)]
            if call.within_group and not call.arguments:
                kinds = [key.expression.type for key in call.order_by]
            elif call.within_group:
                kinds = [argument.type for argument in call.arguments]
            create = partial(create, argument_types=tuple(kinds))
        self.create = create
        self.hypothetical = call.within_group and aggregate_by_oid(call.proc_oid).kind == "h"

    def take_merged_rows(self, call: logical.AggregateCall) -> None:
        """Switch to `call`, whose argument may be a partial aggregate. In count and avg, rows have weights."""
        self.call = call
        if self.inline is not None and call.signature.startswith(("count(", "avg(")):
            initial, step, final = self.inline
            assert step.endswith("+= 1")
            self.inline = initial, f"{step.removesuffix('1')}{{{len(call.arguments)}}}", final
            weight = logical.ColumnRef(type=oids.INT8, id=WEIGHT)
            self.call = replace(call, arguments=(*call.arguments, weight), star=False)

    def creation(self) -> str:
        """Return the source of a call that creates a new accumulator."""
        name = self.pipe.module.bind(self.create, "create")
        return f"{name}({self.pipe.function.need('context') if self.implementation.context else ''})"

    def initial(self) -> str:
        """Return the source of the aggregate's initial state."""
        if self.gathers:
            return f"{self.pipe.module.bind(grouping.AggregateInput, 'AggregateInput')}()"
        if self.inline is not None:
            return instantiate(self.pipe.function, self.inline[0], self.implementation.names, [])
        return self.creation()

    def step(self, state: str, scope: Scope, loop: str = "") -> None:
        """Emit code that adds the current row to `state`, if the row passes the FILTER clause.

        Args:
            loop: Header of a `for` loop over the row's groups, one per grouping set; empty if there is only one group.
        """
        pipe, call = self.pipe, self.call
        function = pipe.function
        with function.only_if("" if call.filter is None else pipe.test(call.filter, scope)):
            self._take(state, scope, loop)

    def _take(self, state: str, scope: Scope, loop: str) -> None:
        pipe, function = self.pipe, self.pipe.function
        codes: list[str] = []
        tests: list[str] = []
        for argument in () if self.call.star else self.call.arguments:
            binding = pipe.value(argument, scope)
            code = binding.code
            if not is_atom(code):
                code = function.local(code)
                if self.call.filter is None and has_hash(argument) and not walk.is_volatile(argument):
                    pipe.expressions.known[argument] = Binding(code, binding.nullable)
            if binding.nullable and self.implementation.skips_null and not self.hypothetical:
                tests.append(f"{code} is not None")
            codes.append(code)
        with function.only_if(" and ".join(dict.fromkeys(tests))), function.block(loop) if loop else nullcontext():
            self._add(state, codes, scope)

    def _add(self, state: str, codes: list[str], scope: Scope) -> None:
        pipe, function, call = self.pipe, self.pipe.function, self.call
        if not self.gathers:
            if self.inline is not None:
                function.line(instantiate(function, self.inline[1], self.implementation.names, codes, state))
            else:
                function.line(f"{state}.add({', '.join(codes)})")
            if self.counter:
                function.line(f"{self.counter} += 1; {self.newest} = {codes[0]}")
            return
        arguments = f"({''.join([code + ', ' for code in codes])})"
        key = "None"
        if call.order_by:
            # A volatile sort key that is also an argument has already been evaluated; reuse that value.
            held: Scope = {("case", slot): Binding(code) for slot, code in enumerate(codes)}
            keys = [
                replace(
                    item,
                    expression=logical.CaseValue(type=item.expression.type, slot=call.arguments.index(item.expression)),
                )
                if item.expression in call.arguments and walk.is_volatile(item)
                else item
                for item in call.order_by
            ]
            key, _ = sort_key_code(pipe, keys, {**scope, **held}, nullable=self.hypothetical)
        if call.distinct:
            identity = row_key_code(
                pipe,
                [(code, argument.type, True) for code, argument in zip(codes, call.arguments, strict=True)],
                call.collators,
            )
            adding = f"{state}.add_distinct({identity}, {key}, {self._noted(arguments)})"
            function.line(f"{self.counter} += {adding}" if self.counter else adding)
        else:
            function.line(f"{state}.rows.append(({key}, {self._noted(arguments)}))")
            if self.counter:
                function.line(f"{self.counter} += 1")

    def _noted(self, arguments: str) -> str:
        return f"({self.newest} := {arguments})" if self.counter else arguments

    def final(self, state: str, scope: Scope) -> str:
        """Return the source of the aggregate's final result."""
        pipe, call = self.pipe, self.call
        if not self.gathers:
            if self.inline is not None:
                return instantiate(pipe.function, self.inline[2], self.implementation.names, [], state)
            return f"{state}.result()"
        module = pipe.module
        reverse = bool(call.order_by) and all(key.descending for key in call.order_by)
        creation = f"lambda: {self.creation()}"
        if call.within_group:
            direct = "(" + "".join([pipe.code(item, scope) + ", " for item in call.direct]) + ")"
            finish = module.bind(grouping.finish_ordered_set, "finish")
            if self.hypothetical:
                # Build the hypothetical row's sort key, in the order of the WITHIN GROUP keys.
                stand_ins = [
                    replace(key, expression=logical.CaseValue(type=key.expression.type, slot=slot))
                    for slot, key in enumerate(call.order_by)
                ]
                names = [module.fresh("a") for _ in call.direct]
                inner: Scope = {("case", slot): Binding(name, True) for slot, name in enumerate(names)}
                key, _ = sort_key_code(pipe, stand_ins, inner)
                hypothetical = f"lambda {', '.join(names)}: {key}"
                finish = module.bind(grouping.finish_hypothetical, "finish")
                return pipe.call(f"{finish}(state, {state}, {creation}, {reverse}, {direct}, {hypothetical})")
            return pipe.call(f"{finish}(state, {state}, {creation}, {reverse}, {direct})")
        finish = module.bind(grouping.finish_gathered, "finish")
        natural, is_count = "None", call.signature == "count(any)"
        if call.distinct and is_count and call.arguments[0].type == oids.JSONB and not any(call.collators):
            # Any order brings equal values together, and this one does not parse them.
            natural = f"lambda a: '' if a[0] is None else {module.bind(hash_key(oids.JSONB), 'hash_key')}(a[0])"
        elif call.distinct:
            keys = [
                logical.SortKey(expression=logical.CaseValue(type=item.type, slot=slot), collator=collator)
                for slot, (item, collator) in enumerate(zip(call.arguments, call.collators, strict=True))
            ]
            argument = module.fresh("a")
            inner = {("case", slot): Binding(f"{argument}[{slot}]", True) for slot in range(len(call.arguments))}
            key, _ = sort_key_code(pipe, keys, inner)
            natural = f"lambda {argument}: {key}"
        order = f"{bool(call.order_by)}, {reverse}, {natural}, {is_count}"
        return pipe.call(f"{finish}(state, {state}, {creation}, {order})")


def produce_ordered_aggregate(
    pipe: Pipeline, node: OrderedAggregate, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit an aggregation over input that is already ordered by some of the grouping keys.

    Finished groups are emitted in two places: when the ordered keys change, and at the end of the input. The
    aggregation therefore becomes a separate generator function.
    """

    def write(inner_pipe: Pipeline, node: OrderedAggregate, inner_scope: Scope, ids: list[int]) -> None:
        def give(group: Scope) -> None:
            function = inner_pipe.function
            function.line(f"push({row_code(group, ids)})")
            if function.kind == "rows":
                function.line(f"if len(out) >= {GROUPS_GIVEN}: yield out; out = []; push = out.append")

        inner_pipe.row_goal = str(GROUPS_GIVEN)
        produce_aggregate(inner_pipe, node, inner_scope, needed, give)

    pipe.produce_separately("groups", node, scope, needed, consume, write)


def produce_aggregate(pipe: Pipeline, node: logical.Aggregate, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit an aggregation that produces one row per group, or a single row if there are no grouping keys."""
    key_count = len(node.keys)
    calls = [
        (column, _Call(pipe, call))
        for column, call in zip(node.columns[key_count:], node.aggregates, strict=False)
        if column.id in needed or walk.is_volatile(call)
    ]
    source = _remote_input(pipe, node, [call for _, call in calls]) if pipe.module.is_remote else node.input
    used = references((node.keys, *[(each.call.arguments, each.call.filter, each.call.order_by) for _, each in calls]))
    emit = _single if not node.keys and node.grouping_sets is None else _grouped
    emit(pipe, node, source, scope, calls, used, consume)


def _remote_input(pipe: Pipeline, node: logical.Aggregate, calls: list[_Call]) -> logical.Plan:
    """Have the storage nodes merge the input rows if they can, and return the plan that produces the input."""
    planned = [each.call for each in calls]
    merged = None if isinstance(node, OrderedAggregate) else push_merge(pipe, node.input, node.keys, planned)
    if merged is None:
        return with_lookups(pipe, node.input, (*node.keys, *planned))
    for each, call in zip(calls, merged, strict=True):
        each.take_merged_rows(call)
    return node.input


_Calls = list[tuple[logical.Column, _Call]]


_KEEPERS = ("array_agg", "string_agg", "json_agg", "jsonb_agg", "json_object_agg", "jsonb_object_agg", "xmlagg")


@contextmanager
def _account_memory(pipe: Pipeline, calls: _Calls, spill: str) -> Iterator[None]:
    """Add memory accounting, within this context, for aggregates that retain their input (such as array_agg).

    Args:
        spill: Source of the statement that spills the retained input to disk.
    """
    keepers = [call for _, call in calls if call.keeps and pipe.function.kind != "plain"]
    with ExitStack() as stack:
        for call in keepers:
            call.counter, call.newest = pipe.module.fresh("kept"), pipe.module.fresh("newest")
            pipe.function.line(f"{call.counter} = 0; {call.newest} = None")
            stack.enter_context(pipe.function.spill_when_large(call.counter, call.newest, spill, call.counter))
        yield


def _single(
    pipe: Pipeline,
    node: logical.Aggregate,
    rows: logical.Plan,
    scope: Scope,
    calls: _Calls,
    used: Needed,
    consume: Consume,
) -> None:
    function, module = pipe.function, pipe.module
    states = [module.fresh("a") for _ in calls]
    for state, (_, call) in zip(states, calls, strict=True):
        function.line(f"{state} = {call.initial()}")

    def update(inner: Scope) -> None:
        if not calls:
            function.line("pass")
        for state, (_, call) in zip(states, calls, strict=True):
            call.step(state, inner)
        pipe.expressions.known.clear()

    source = rows
    while isinstance(source, logical.Project) and not walk.is_volatile(source.expressions):
        source = source.input
    if (
        calls
        and not pipe.plans.instrument
        and isinstance(source, logical.Scan)
        and all(call.call.filter is None and call.call.signature == "count()" for _, call in calls)
    ):
        pipe.count_into = states
    kept = "".join([f"{state}, " for state, (_, call) in zip(states, calls, strict=True) if call.keeps])
    spill = f"yield from {module.bind(grouping.spill_states, 'spill_states')}(state, ({kept}))"
    with _account_memory(pipe, calls, spill):
        pipe.produce_all(rows, scope, used, update)
    pipe.count_into = []
    found = dict(scope)
    for state, (column, call) in zip(states, calls, strict=True):
        result = function.local(call.final(state, scope))
        found[column.id] = Binding(result, not call.call.signature.startswith("count("))
    consume(found)


class _GroupingSet(NamedTuple):
    """One grouping set in generated code.

    Attributes:
        groups: Name of the local that holds the dict of groups.
        newest: Name of the local that holds the most recently used group.
        keys: Indexes of the set's keys among the node's keys.
        masks: Values of the GROUPING() calls for the set's rows.
    """

    groups: str
    newest: str
    keys: tuple[int, ...]
    masks: list[int]


def _grouped(
    pipe: Pipeline,
    node: logical.Aggregate,
    rows: logical.Plan,
    scope: Scope,
    calls: _Calls,
    used: Needed,
    consume: Consume,
) -> None:
    """Emit a hash aggregation, with one dictionary per grouping set.

    A group is a list: the values of all keys, the state of each call, and the result of each GROUPING().
    """
    function, module = pipe.function, pipe.module
    key_count = len(node.keys)
    chosen = node.grouping_sets if node.grouping_sets is not None else (tuple(range(key_count)),)
    group = module.fresh("g")
    sets = [
        _GroupingSet(
            module.fresh("groups"),
            group if len(chosen) == 1 else module.fresh("g"),
            keys,
            [
                # GROUPING() has a 1 bit for each key that the set omits.
                sum(1 << (len(bits) - 1 - at) for at, key in enumerate(bits) if key not in keys)
                for bits in node.groupings
            ],
        )
        for keys in chosen
    ]
    initial = [call.initial() for _, call in calls]
    nullable = [len(sets) > 1] * key_count

    row, last = module.fresh("g"), module.fresh("last")
    function.line(f"{' = '.join([*{each.newest for each in sets}, last])} = None")
    for each in sets:
        # The empty grouping set produces one group even if the input has no rows.
        only = "" if each.keys else f"(): [{', '.join([*['None'] * key_count, *initial, *map(str, each.masks)])}]"
        function.line(f"{each.groups} = {{{only}}}")

    def give_complete(keys: Sequence[Binding], ordered: Sequence[int]) -> None:
        # Ordered input: when the ordered keys change, the groups so far are complete and can be passed on.
        parts = [(keys[place].code, node.keys[place].type, keys[place].nullable) for place in ordered]
        name = _named(pipe, row_key_code(pipe, parts), "y")
        with function.block(f"if {name} != {last}:"):
            with function.block(f"for {row} in {sets[0].groups}.values():"):
                consume(_group_scope(pipe, node, scope, calls, row, nullable))
            function.line(f"{sets[0].groups} = {{}}; {last} = {name}")

    def update(inner: Scope) -> None:
        keys = [pipe.value(key, inner) for key in node.keys]
        for place, key in enumerate(keys):
            nullable[place] |= key.nullable
        if isinstance(node, OrderedAggregate):
            give_complete(keys, node.ordered)
        groups = _find_groups(pipe, node, sets, keys, initial)
        if not calls:
            return
        loop = f"for {group} in ({', '.join(groups)},):" if len(sets) > 1 else ""
        for place, (_, call) in enumerate(calls, key_count):
            call.step(f"{group}[{place}]", inner, loop)
        pipe.expressions.known.clear()

    # The first loop fills the dictionaries, which move to disk if they exceed work_mem.
    has_objects = any(call.inline is None for _, call in calls)
    spill_groups = grouping.spill_groups if has_objects else spilling.spill_table
    spills = [pipe.spilled(spill_groups, each.groups) for each in sets]
    with ExitStack() as stack:
        for each, spill in zip(sets, spills, strict=True):
            stack.enter_context(function.spill_when_large(each.groups, each.newest, spill, hashed=True))
        stack.enter_context(_account_memory(pipe, calls, "; ".join(spills)))
        pipe.produce_all(rows, scope, used, update)
    if instrument := pipe.plans.instrument_of(pipe, node):
        function.line(f"{instrument}.record_hash_table({sets[0].groups}, {sets[0].newest})")

    # The second passes on the groups, one grouping set after the other.
    source = ", ".join([f"{each.groups}.values()" for each in sets])
    if len(sets) > 1:
        source = f"{module.bind(chain, 'chain')}({source})"
    with function.loop(row, source):
        consume(_group_scope(pipe, node, scope, calls, row, nullable))


def _find_groups(
    pipe: Pipeline,
    node: logical.Aggregate,
    sets: Sequence[_GroupingSet],
    keys: Sequence[Binding],
    initial: Sequence[str],
) -> list[str]:
    """Emit code that finds or creates the row's group in each set; return the locals that hold them."""
    function = pipe.function
    names: list[str] = []
    hashed: list[str] = []
    for key, binding in zip(node.keys, keys, strict=True):
        name = _named(pipe, binding.code, "x")
        names.append(name)
        code = row_key_code(pipe, [(name, key.type, binding.nullable)])
        hashed.append(_named(pipe, code, "x") if hash_key(key.type) is not None and len(sets) > 1 else code)
    for each in sets:
        local = each.newest
        if not each.keys:
            function.line(f"{local} = {each.groups}.get(())")
            continue
        parts = [hashed[place] for place in each.keys]
        key_code = _named(pipe, parts[0] if len(parts) == 1 else f"({', '.join(parts)})", "y")
        values = [name if place in each.keys else "None" for place, name in enumerate(names)]
        function.line(f"{local} = {each.groups}.get({key_code})")
        creation = f"[{', '.join([*values, *initial, *map(str, each.masks)])}]"
        function.line(f"if {local} is None: {each.groups}[{key_code}] = {local} = {creation}")
    return [each.newest for each in sets]


def _named(pipe: Pipeline, code: str, prefix: str) -> str:
    """Assign `code` to a new local and return its name, or return `code` itself if it is an atom."""
    return code if is_atom(code) else pipe.function.local(code, prefix)


def _group_scope(
    pipe: Pipeline, node: logical.Aggregate, scope: Scope, calls: _Calls, row: str, nullable: Sequence[bool]
) -> Scope:
    """Return the bindings of the output columns for the finished group in the variable `row`."""
    key_count = len(node.keys)
    found: Scope = dict(scope)
    # Later operators may keep a whole row and spill it. Accumulators are large, and refer to files and to the session.
    base = row if all(call.inline is not None for _, call in calls) else ""
    for place, column in enumerate(node.columns[:key_count]):
        found[column.id] = Binding(f"{row}[{place}]", nullable[place], base, place)
    inner = dict(found)
    for place, (column, call) in enumerate(calls, key_count):
        state = f"{row}[{place}]"
        final = call.final(state, inner)
        never_null = call.call.signature.startswith("count(")
        if final == state:
            found[column.id] = Binding(state, not never_null, base, place)
        else:
            found[column.id] = Binding(_named(pipe, final, "x"), not never_null)
    for place, column in enumerate(node.columns[key_count + len(node.aggregates) :], key_count + len(calls)):
        found[column.id] = Binding(f"{row}[{place}]", False)
    return found


PRODUCERS: dict[type, Any] = {logical.Aggregate: produce_aggregate, OrderedAggregate: produce_ordered_aggregate}
