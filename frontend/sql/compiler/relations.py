"""Code generation for filters, projections, and relations that are not stored tables (VALUES, functions, WITH)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from itertools import zip_longest
from typing import Any

from frontend.builtin import registry
from frontend.builtin.lookup import is_routine
from frontend.builtin.procs import proc_by_oid
from frontend.errors import unsupported
from frontend.evaluation import costs
from frontend.sql.compiler.codegen import Binding, Scope, row_bindings, row_code
from frontend.sql.compiler.expressions import plain_function
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.pushdown import plan_filter
from frontend.sql.compiler.scans import ctid_precondition
from frontend.sql.compiler.subquery_lookups import filter_with_lookups, with_lookups
from frontend.sql.executor import operators, spilling
from frontend.sql.executor.concealment import concealed, concealed_batches
from frontend.sql.executor.cte_rows import CteRows
from frontend.sql.executor.values import flattened
from frontend.sql.functions.record_columns import checked_record
from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import ColumnarScan, OneTimeFilter, VirtualPath
from frontend.sql.plan.virtual_relations import Condition, VirtualScanRequest
from frontend.sql.plan.walk import produced_columns, references
from frontend.types import oids
from frontend.types.collators import equality_key
from frontend.types.registry import is_short
from storage.encoding.records import record_class_for
from storage.optimizations import ENABLED

VALUES_CODE_MAX = 20  # Longer VALUES lists are built with one statement per row instead of one list expression.


# ── simple nodes ────────────────────────────────────────────────────────────────────────────────────────────────────


def produce_filter(pipe: Pipeline, node: logical.Filter, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a filter that passes the rows for which the condition is TRUE."""
    goal = None if pipe.row_goal is None else SOME
    if pipe.module.is_remote:
        node = filter_with_lookups(pipe, node)
        pipe.pushdown = pipe.pushdown or plan_filter(pipe, node)
        if pipe.pushdown is not None and not pipe.pushdown.unsettled:
            goal = pipe.row_goal  # Storage nodes count the rows that pass.
    is_on_scan = isinstance(node.input, logical.Scan)

    def passed(inner: Scope) -> None:
        later = pipe.restored_later if is_on_scan else []
        pipe.expressions.in_scan_filter = is_on_scan
        test = pipe.test(node.condition, inner)
        pipe.expressions.in_scan_filter = False
        with pipe.function.block(f"if {test}:"):
            for line in later:
                pipe.function.line(line)
            consume(inner)

    pipe.row_goal, used = goal, references(node.condition)
    if isinstance(node.input, logical.Scan):
        pipe.filter_columns = used
        if logical.CTID in node.input.attributes:
            with pipe.function.only_if(ctid_precondition(pipe, node.input, node.condition, scope)):
                pipe.produce(node.input, scope, needed | used, passed)
            return
    pipe.produce(node.input, scope, needed | used, passed)


def produce_one_time_filter(
    pipe: Pipeline, node: OneTimeFilter, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit code that runs the input only if the condition is TRUE."""
    with pipe.function.block(f"if {pipe.test(node.condition, scope)}:"):
        pipe.produce(node.input, scope, needed, consume)


def produce_concealed(pipe: Pipeline, node: logical.Concealed, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a view's query as a separate function, so that its errors can be told from those of its consumer."""
    ids, row, bind = sorted(needed & produced_columns(node)), pipe.module.fresh("r"), pipe.module.bind
    rows = pipe.input_function("view", node.input, scope, ids)
    wrapper, rows = (concealed, f"lambda: {rows}") if pipe.function.kind == "plain" else (concealed_batches, rows)
    call = f"{bind(wrapper, 'concealed')}(state.context, {bind(node.views, 'views')}, {rows})"
    pipe.consume_batches(call, row, lambda: consume(scope | row_bindings(row, ids)))


def produce_project(pipe: Pipeline, node: logical.Project, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit code that computes the output columns. A column that is only passed through costs nothing."""
    wanted = [
        (column, expression)
        for column, expression in zip(node.columns, node.expressions, strict=True)
        if column.id in needed or walk.is_volatile(expression)
    ]

    def computed(inner: Scope) -> None:
        found = {identity: binding for identity, binding in inner.items() if identity not in mine}
        for column, expression in wanted:
            found[column.id] = pipe.stored(expression, inner)
        consume(found)

    mine = produced_columns(node.input)
    expressions = tuple([expression for _, expression in wanted])
    source = with_lookups(pipe, node.input, expressions) if pipe.module.is_remote else node.input
    pipe.produce(source, scope, references(expressions), computed)


def produce_one_row(pipe: Pipeline, node: logical.OneRow, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit the input of a SELECT without FROM: a single row without columns, which needs no loop."""
    consume(scope)


def produce_values(pipe: Pipeline, node: logical.Values, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit VALUES as a loop over tuples, or as straight-line code for a single row."""
    function, module = pipe.function, pipe.module
    # A volatile column is evaluated even if nothing reads it.
    wanted = [
        (place, column)
        for place, column in enumerate(node.columns)
        if column.id in needed or walk.is_volatile(tuple([row[place] for row in node.rows]))
    ]

    # Three special forms: a template for rows of parameters, one row, and rows that must not be evaluated early.
    if node.repeated:
        _produce_repeated(pipe, node, scope, wanted, consume)
        return
    if len(node.rows) == 1:
        consume(scope | {column.id: pipe.stored(node.rows[0][place], scope) for place, column in wanted})
        return
    if walk.is_volatile(node) and _shows_early_calls(pipe, node):
        _produce_one_by_one(pipe, node, scope, wanted, consume)
        return

    # Otherwise all rows go into a list. Constant rows are built now, and shared by all executions.
    row = module.fresh("r")
    nullable = [False] * len(wanted)
    if all(isinstance(item, logical.Constant) for line in node.rows for item in line):
        rows = [tuple([line[place].value for place, _ in wanted]) for line in node.rows]  # type: ignore[attr-defined]
        nullable = [any(line[at] is None for line in rows) for at in range(len(wanted))]
        listed = module.bind(rows, "rows")
    else:
        # Rows are evaluated in order, which preserves the order of errors and volatile calls.
        lines = []
        for line in node.rows:
            bindings = [pipe.value(line[place], scope) for place, _ in wanted]
            nullable = [old or new.nullable for old, new in zip(nullable, bindings, strict=True)]
            lines.append("(" + "".join([binding.code + ", " for binding in bindings]) + ")")
        is_short = len(lines) <= VALUES_CODE_MAX or function.kind == "plain"
        listed = function.local(f"[{', '.join(lines)}]" if is_short else "[]", "rows")
        for code in () if is_short else lines:
            function.line(f"{listed}.append({code})")
    with function.loop(row, listed):
        consume(scope | pipe.unpack(row, {column.id: (at, nullable[at]) for at, (_, column) in enumerate(wanted)}))


def _shows_early_calls(pipe: Pipeline, node: logical.Values) -> bool:
    """Check whether a result could show that the volatile calls of all rows were made before the first row was used."""
    plans = pipe.plans
    may_stop = pipe.function.may_stop or pipe.function.has_effects or plans.cursor_relations is not None
    return (
        may_stop
        or plans.calls_routines
        or plans.changes_settings
        or plans.volatile_count > walk.count_volatile_calls(node)
    )


def _produce_one_by_one(
    pipe: Pipeline, node: logical.Values, scope: Scope, wanted: list[tuple[int, logical.Column]], consume: Consume
) -> None:
    """Emit a loop that computes each row of VALUES after the previous one has been consumed."""
    lines, row = [[line[place] for place, _ in wanted] for line in node.rows], pipe.module.fresh("r")
    found = scope | row_bindings(row, [column.id for _, column in wanted])
    if pipe.function.kind == "plain":
        rows = ", ".join([f"lambda: {pipe.expressions.tuple_of(line, scope)}" for line in lines])
        with pipe.function.block(f"for {row} in ({rows},):"):
            pipe.function.line(f"{row} = {row}()")
            consume(found)
        return

    def push_each(lazy: Pipeline, inner: Scope) -> None:
        for line in lines:
            lazy.function.push(lazy.expressions.tuple_of(line, inner))

    pipe.consume_batches(pipe.rows_function("values", node, scope, push_each), row, lambda: consume(found))


def _produce_repeated(
    pipe: Pipeline, node: logical.Values, scope: Scope, wanted: list[tuple[int, logical.Column]], consume: Consume
) -> None:
    """Emit a loop that evaluates the single row of expressions for each row of parameters."""
    row = pipe.module.fresh("r")
    given: Scope = {}

    def member(expression: logical.Expression) -> logical.Expression | None:
        if not isinstance(expression, logical.ParameterRef):
            return None
        identity = -expression.number  # Real column ids are positive.
        given[identity] = Binding(f"{row}[{expression.number - 1}]", True, row, expression.number - 1)
        return logical.ColumnRef(type=expression.type, typmod=expression.typmod, id=identity)

    computed = [(column, walk.rewrite(node.rows[0][place], member)) for place, column in wanted]
    with pipe.function.loop(row, "state.parameters"):
        consume(scope | {column.id: pipe.stored(expression, scope | given) for column, expression in computed})


def _scanned(node: ColumnarScan | logical.VirtualScan | logical.CteScan, row: str) -> Scope:
    """Bind the node's columns to their positions in the variable `row`."""
    pairs = zip(node.columns, node.positions, strict=True)
    return {column.id: Binding(f"{row}[{place}]", True, row, place) for column, place in pairs if place is not None}


def produce_columnar(pipe: Pipeline, node: ColumnarScan, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a loop over the rows that DuckDB has returned."""
    function, row, batch = pipe.function, pipe.module.fresh("r"), pipe.module.fresh("c")
    for column, position in zip(node.columns, node.positions, strict=True):
        if position is None and column.id in needed:
            raise unsupported(f'reading "{column.name}" from columns')
    with function.block(f"for {batch} in state.parameters[{node.slot}].batches():"), function.loop(row, batch):
        consume(scope | _scanned(node, row))


def _captured(pipe: Pipeline, node: logical.VirtualScan) -> str:
    """Have a cursor copy the rows that a scan can need when it opens. Return the source of the `CapturedRows`."""
    function, expressions = plain_function("capture", ["state"])
    path, call = node.path, "rows("
    if isinstance(path, VirtualPath) and path.key and walk.is_repeatable(path.key[1]) and not references(path.key[1]):
        call = f"{'lookup_any' if path.key_is_array else 'lookup'}({path.key[0]}, {expressions.code(path.key[1], {})}, "
    source = f"{function.module.bind(node.relation, 'relation')}.{call}state.context)"
    pipe.plans.captures.append(function.compile("capture", source))
    return f"state.captured[{len(pipe.plans.captures) - 1}]"


def produce_virtual(pipe: Pipeline, node: logical.VirtualScan, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a scan of a relation in pg_catalog, information_schema or sys, whose rows are built on demand."""
    function, module = pipe.function, pipe.module
    row = module.fresh("r")
    relation = module.bind(node.relation, "relation")

    inner = scope | _scanned(node, row)
    if pipe.plans.cursor_relations is not None:
        relation = _captured(pipe, node)
    if isinstance(node.path, VirtualPath) and node.path.key is not None:
        position, value = node.path.key
        method = "lookup_any" if node.path.key_is_array else "lookup"
        found = f"{relation}.{method}({position}, {pipe.code(value, scope)}, {function.need('context')})"
        with function.loop(row, found):
            consume(inner)
        return
    if not isinstance(node.path, VirtualPath):
        with function.loop(row, f"{relation}.rows({function.need('context')})"):
            consume(inner)
        return
    condition = module.bind(Condition, "Condition")
    conditions = []
    for item in node.path.conditions:
        values = pipe.expressions.tuple_of(item.values, scope)
        if item.array is not None:
            values = f"{module.bind(flattened, 'flattened')}({pipe.code(item.array, scope)})"
        conditions.append(f"{condition}({item.position}, {item.operator!r}, {values}), ")
    wanted = frozenset(
        [place for column, place in zip(node.columns, node.positions, strict=True) if column.id in needed]
    )
    reading = (
        f"{module.bind(VirtualScanRequest, 'VirtualScanRequest')}(({''.join(conditions)}), "
        f"{module.bind(wanted, 'wanted')}, "
        f"{node.path.reverse}, {pipe.reader()})"
    )
    batch = module.fresh("c")
    with function.block(f"for {batch} in {relation}.batches({function.need('context')}, {reading}):"):
        with function.block(f"for {row} in {batch}:"):
            consume(inner)
        function.yield_point()


# ── functions that return rows ──────────────────────────────────────────────────────────────────────────────────────


def rows_of_call(pipe: Pipeline, call: logical.Expression, scope: Scope) -> str:
    """Return the source of an iterable over the rows of a set-returning call.

    Any other expression gives one row, as does a function that returns a single record.
    """
    if not isinstance(call, logical.SetReturningCall):
        return f"({pipe.code(call, scope)},)"
    if isinstance(call, logical.JsonTable):
        return pipe.expressions.json_query(call, scope).code
    if is_routine(call.proc_oid):
        return pipe.expressions.routine_call("rows", call, [pipe.code(argument, scope) for argument in call.arguments])
    implementation = registry.SET_RETURNING.get(call.signature) or registry.SCALARS.get(call.signature)
    if implementation is None:
        raise unsupported(f"function {call.signature}")
    is_one_record = isinstance(implementation, registry.ScalarImplementation)
    function = registry.with_types(implementation, [each.type for each in call.arguments], call.type)
    if isinstance(implementation, registry.SetReturningImplementation) and implementation.columns:
        function = partial(
            function, columns=tuple([(column.name, column.type, column.typmod) for column in call.columns])
        )
    cost = None if implementation.blocking else costs.cost_of(call.signature)
    build = pipe.expressions.guarded_call(function, cost, call.arguments, implementation.context, call.strict)
    arguments = [pipe.value(argument, scope) for argument in call.arguments]

    def written(codes: Sequence[str]) -> str:
        source = build(codes)
        return f"(yield from ({source}) or ())" if implementation.blocking else source

    if not call.strict:
        rows = written([argument.code for argument in arguments])
        return f"({rows},)" if is_one_record else rows
    result = pipe.expressions.strict(arguments, written, [1] * len(arguments), True)
    if is_one_record:
        return f"({result.code},)"
    if result.code == "None":
        return "()"
    return f"({result.code} or ())" if result.nullable else result.code


def _checked_rows(pipe: Pipeline, call: logical.Expression, rows: str) -> str:
    """Check the rows of a function against the columns into which they are expanded."""
    if not isinstance(call, logical.SetReturningCall) or not call.columns or isinstance(call, logical.JsonTable):
        return rows
    if (
        call.type == oids.RECORD
        and not is_routine(call.proc_oid)
        and proc_by_oid(call.proc_oid).result_type == oids.RECORD
    ):
        return rows  # Unlike a polymorphic one, it has fixed columns, or is passed the column definition list.
    wanted = tuple([column.type for column in call.columns])
    check = f"{pipe.module.bind(checked_record, 'checked_record')}, {pipe.function.need('context')}, {wanted}"
    return f"{pipe.module.bind(map, 'map')}({pipe.module.bind(partial, 'partial')}({check}), {rows})"


def _rows_in_from(pipe: Pipeline, call: logical.Expression, scope: Scope) -> str:
    """Return `rows_of_call`. As in PostgreSQL, a repeated scan does not repeat a call without outer references."""
    if not scope or not walk.is_volatile(call) or not references(call).isdisjoint(scope):
        return rows_of_call(pipe, call, scope)

    def push_all(inner: Pipeline, given: Scope) -> None:
        with inner.function.loop("row", rows_of_call(inner, call, given)):
            inner.function.push("(row,)")

    module, kept = pipe.module, pipe.plans.frame_slot(pipe)[1]
    name = pipe.sub_function("function", "rows", call, scope, push_all)[0]
    pipe.function.line(f"{kept} = {kept} or {module.bind(CteRows, 'CteRows')}({name}, {module.new_memory_id()})")
    return f"(row[0] for row in (yield from {kept}.complete(state)) or {kept}.all(state))"


def produce_function_scan(
    pipe: Pipeline, node: logical.FunctionScan, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit FROM f(…): zip the functions' rows, pad shorter results with NULLs, and add WITH ORDINALITY."""
    function, module = pipe.function, pipe.module
    calls = [_checked_rows(pipe, call, _rows_in_from(pipe, call, scope)) for call in node.calls]
    # A call with several result columns yields records, which are spread over those columns.
    widths = [
        len(call.columns) if isinstance(call, logical.SetReturningCall) and call.columns else 1 for call in node.calls
    ]
    spreads = [isinstance(call, logical.SetReturningCall) and bool(call.columns) for call in node.calls]
    row = module.fresh("r")
    names = row_bindings(row, [column.id for column in node.columns])

    # A single call needs no zipping. If it is scalar, the loop variable is the value itself instead of a row.
    if len(calls) == 1 and not node.ordinality:
        source = calls[0]
        if spreads[0]:
            source = f"{module.bind(operators.spread_rows, 'spread')}({source}, {widths[0]})"
        elif node.columns:
            never_null = isinstance(node.calls[0], logical.SetReturningCall) and node.calls[0].signature.startswith(
                "generate_series("
            )
            names[node.columns[0].id] = Binding(row, not never_null)
    else:
        zipped = module.bind(operators.zip_function_rows, "zip_function_rows")
        # Width 0 marks a scalar call.
        spread = "(" + "".join([f"{width if spreads[at] else 0}, " for at, width in enumerate(widths)]) + ")"
        source = f"{zipped}(({', '.join(calls)},), {spread}, {node.ordinality})"
    with function.loop(row, source):
        consume({**scope, **names})


def produce_project_set(
    pipe: Pipeline, node: logical.ProjectSet, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit set-returning functions in the select list.

    They advance in lockstep until the longest one ends; exhausted ones give NULL. As in PostgreSQL, the other volatile
    expressions are computed in each step, including the last, which finds that no rows are left.
    """
    function, module = pipe.function, pipe.module
    mine, stack = produced_columns(node.input), module.fresh("sets")
    calls = [each for each in node.expressions if isinstance(each, logical.SetReturningCall)]
    calls_routine = any(is_routine(call.proc_oid) for call in calls)

    def expand(inner: Scope) -> None:
        # Sort the columns into sets, volatile values, and other values, which are computed once per input row.
        found = {identity: binding for identity, binding in inner.items() if identity not in mine}
        sets: list[tuple[int, str]] = []
        volatile: dict[int, logical.Expression] = {}
        for column, expression in zip(node.columns, node.expressions, strict=True):
            if isinstance(expression, logical.SetReturningCall) and is_routine(expression.proc_oid):
                # A routine yields its rows on demand, and must be closed if the loop ends early.
                codes = [pipe.code(argument, inner) for argument in expression.arguments]
                rows = pipe.expressions.routine_call("rows_on_demand", expression, codes)
                sets.append((column.id, f"{stack}.enter_context({module.bind(closing, 'closing')}({rows}))"))
            elif isinstance(expression, logical.SetReturningCall):
                rows = rows_of_call(pipe, expression, inner)
                if expression.columns:
                    record = module.bind(record_class_for(expression.columns), "record")
                    rows = f"{module.bind(map, 'map')}({record}, {rows})"
                sets.append((column.id, rows))
            elif walk.is_volatile(expression):
                volatile[column.id] = expression
            elif column.id in needed:
                found[column.id] = pipe.stored(expression, inner)

        # As in PostgreSQL, several sets advance together, and the shorter ones are padded with NULLs.
        row = module.fresh("r")
        if len(sets) == 1:
            found[sets[0][0]] = Binding(row, True)
            source = sets[0][1]
        else:
            zipped = module.bind(zip_longest, "zip_longest")
            source = f"{zipped}({', '.join([code for _, code in sets])})"
            found |= row_bindings(row, [identity for identity, _ in sets])
        with ExitStack() as blocks:
            if calls_routine:  # `loop` would read ahead.
                blocks.enter_context(function.block(f"with {module.bind(ExitStack, 'ExitStack')}() as {stack}:"))
                blocks.enter_context(function.block(f"for {row} in {source}:"))
                function.counted_yield_point()
            else:
                blocks.enter_context(function.loop(row, source))
            consume(found | {identity: pipe.stored(each, inner) for identity, each in volatile.items()})
        # PostgreSQL evaluates the volatile values once more, in the round that finds the sets exhausted.
        for each in volatile.values():
            function.line(pipe.code(each, inner))

    pipe.produce(node.input, scope, references(node.expressions), expand)


# ── WITH ────────────────────────────────────────────────────────────────────────────────────────────────────────────

_STEPS_PER_STEP_AHEAD = 32
_SHORT_STEPS_PER_STEP_AHEAD = 2
_STEPS_AHEAD_MAX = 64


def produce_with(pipe: Pipeline, node: logical.With, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit each WITH query as a function whose rows are computed on demand and cached (`CteRows`).

    As in PostgreSQL, data-modifying queries run to completion: before the body if its FROM clause reads them, otherwise
    when a subquery first reads them, otherwise after the body, in reverse order. This order determines which of two
    changes to the same row takes effect.
    """
    function, module = pipe.function, pipe.module
    scope = dict(scope)
    for cte in node.ctes:
        slot, here = pipe.plans.frame_slot(pipe)
        build = partial(_recursive if cte.recursive_step is not None else _common_rows, cte)
        name, arguments = pipe.sub_function("with", "rows", cte, scope, build)
        pipe.plans.tables[cte.id] = slot
        made = f"{module.bind(CteRows, 'CteRows')}({', '.join([name, str(module.new_memory_id()), *arguments])})"
        function.line(f"{here} = {made}" if arguments else f"if {here} is None: {here} = {made}")
        scope[cte.id] = _new_version(pipe)
        if cte.modifies:
            pipe.plans.modifying.add(cte.id)
        elif pipe.has_effects(cte):
            pipe.plans.with_effects.add(cte.id)
    joined = _in_from(node.body)
    for cte in reversed(node.ctes):
        if cte.id in joined:
            joined |= _in_from(cte)
    for cte in node.ctes:
        if cte.id in joined:  # Run in definition order, regardless of the join order.
            _complete(pipe, cte.id)
    pipe.produce(node.body, scope, needed, consume)
    for cte in reversed(node.ctes):
        _complete(pipe, cte.id)


def _in_from(node: object) -> set[int]:
    """Return the ids of the WITH queries that are scanned outside of subquery expressions."""
    return {item.cte for item in walk.walk(node, logical.Expression) if isinstance(item, logical.CteScan)}


def _complete(pipe: Pipeline, cte: int) -> None:
    """Emit code that runs a WITH query to completion, if it modifies data."""
    if cte in pipe.plans.modifying:
        rows = f"{pipe.function.need('frame')}[{pipe.plans.tables[cte]}]"
        pipe.function.line(f"{rows}.all(state)" if pipe.module.plain else f"yield from {rows}.complete(state)")


def _new_version(pipe: Pipeline) -> Binding:
    """Return the binding of a new, unique value for `logical.CteScan.version`."""
    return Binding(pipe.function.local("object()", "version"), False)


def _common_rows(cte: logical.CteDefinition, pipe: Pipeline, scope: Scope) -> None:
    pipe.push_rows(cte.plan, scope, [column.id for column in cte.plan.columns])


def _recursive(cte: logical.CteDefinition, pipe: Pipeline, scope: Scope) -> None:
    function, module = pipe.function, pipe.module
    assert cte.recursive_step is not None
    if cte.distinct:
        function.line("seen = set(); key = None")
        keys = [equality_key(item.type, collator) for item, collator in zip_longest(cte.plan.columns, cte.collators)]
        key = f"{module.bind(operators.row_key_maker(keys), 'key_of')}(row)" if any(keys) else "row"
    has_short_rows = ENABLED.shared_yields and all(is_short(column.type) for column in cte.plan.columns)

    def gather(plan: logical.Plan, inner: Scope) -> None:
        def consume(row: Scope) -> None:
            function.line(f"row = {row_code(row, [column.id for column in plan.columns])}")
            with function.block(f"if (key := {key}) not in seen:") if cte.distinct else nullcontext():
                function.line("seen.add(key); fresh.append(row)" if cte.distinct else "fresh.append(row)")
                function.push("row")  # Push now: a LIMIT may stop an endless iteration.

        function.line("fresh = []")
        with (
            pipe.spilling_rows("fresh", is_short=has_short_rows),
            pipe.spilling_set("seen", "key", is_short=has_short_rows) if cte.distinct else nullcontext(),
        ):
            pipe.produce(plan, inner, produced_columns(plan), consume)

    gather(cte.plan, scope)
    slot, work_table = pipe.plans.frame_slot(pipe)
    pipe.plans.tables[cte.id] = slot
    pipe.plans.recursing.add(cte.id)
    function.line("step = yield_step = 0")
    with function.block(f"while fresh or {module.bind(spilling.count_of, 'count_of')}(fresh):"):
        function.line(f"{work_table} = fresh")
        # A yield costs more than a step with one row. But rows may grow with each step, so a query that a LIMIT ends
        # may run ahead by only a small share of its steps. Short rows cannot grow, which allows a larger share.
        is_steady = has_short_rows and not walk.is_volatile(cte.recursive_step)
        divisor = _SHORT_STEPS_PER_STEP_AHEAD if is_steady else _STEPS_PER_STEP_AHEAD
        with function.block("if (step := step + 1) > yield_step:"):
            function.line(f"yield_step = step + min(step // {divisor}, {_STEPS_AHEAD_MAX})")
            function.yield_point()
        gather(cte.recursive_step, {**scope, cte.id: _new_version(pipe)})
    pipe.plans.recursing.remove(cte.id)


def produce_cte_scan(pipe: Pipeline, node: logical.CteScan, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a scan of a WITH query's rows, or of the working table inside its recursive term."""
    row = pipe.module.fresh("r")
    found = scope | _scanned(node, row)
    _complete(pipe, node.cte)
    rows = f"{pipe.function.need('frame')}[{pipe.plans.tables[node.cte]}]"
    if node.cte in pipe.plans.recursing:
        with pipe.function.block(f"for {row} in {rows}:"):
            pipe.function.counted_yield_point()
            consume(found)
    else:
        batches = f"{rows}.{'all' if pipe.module.plain else 'batches'}(state)"
        pipe.consume_batches(batches, row, lambda: consume(found))


PRODUCERS: dict[type, Any] = {
    logical.Filter: produce_filter,
    logical.Concealed: produce_concealed,
    OneTimeFilter: produce_one_time_filter,
    logical.Project: produce_project,
    logical.OneRow: produce_one_row,
    logical.Values: produce_values,
    logical.VirtualScan: produce_virtual,
    ColumnarScan: produce_columnar,
    logical.FunctionScan: produce_function_scan,
    logical.ProjectSet: produce_project_set,
    logical.With: produce_with,
    logical.CteScan: produce_cte_scan,
}
