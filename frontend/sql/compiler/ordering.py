"""Code generation for sort, top-N sort, DISTINCT and LIMIT.

A sort key is one Python value that orders rows with a single comparison: the column itself if it cannot be NULL, a pair
that positions NULLs if it can, and a tuple of these for several keys. If all keys are descending, the sort runs in
reverse (and stays stable). With mixed directions, descending numbers are negated and other descending values are
wrapped. A sort under a LIMIT keeps only the rows that can still be among the first N.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from operator import itemgetter
from typing import Any

from frontend.evaluation.large_values import guarded_conversion
from frontend.sql.compiler.codegen import Scope
from frontend.sql.compiler.expressions import is_atom, is_none
from frontend.sql.compiler.pipeline import SOME, Consume, Needed, Pipeline
from frontend.sql.compiler.pushdown import WEIGHT, push_cut, push_merge
from frontend.sql.executor import operators, sorting
from frontend.sql.plan import logical
from frontend.sql.plan.physical import PresortedSort
from frontend.sql.plan.walk import is_repeatable, produced_columns, references
from frontend.types import oids
from frontend.types.collators import Collator, Key, equality_key, order_key
from frontend.types.floats import descending_float_key
from frontend.types.json_types import COMPARED_LENGTH_MAX, abbreviated_key, comparison_with
from frontend.types.registry import is_short
from storage.optimizations import ENABLED

NEGATABLE = frozenset(
    [oids.INT2, oids.INT4, oids.INT8, oids.OID, oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.TIME]
)


def sort_key_code(
    pipe: Pipeline, keys: Sequence[logical.SortKey], scope: Scope, *, nullable: bool = False, key_of: Key | None = None
) -> tuple[str, bool]:
    """Return (source of a row's sort key, whether to sort in reverse).

    Args:
        nullable: Treat every key as nullable, so that the result is comparable with sort keys built elsewhere.
        key_of: Replaces the sort key function of the keys' type.
    """
    any_nullable = nullable
    reverse = all(key.descending for key in keys)
    parts: list[str] = []
    for key in keys:
        binding = pipe.value(key.expression, scope)
        code, nullable = binding.code, binding.nullable or any_nullable
        before = ""
        if nullable and not is_atom(code):
            name = pipe.module.fresh("x")
            before, code = f"({name} := {code})", name
        order = key_of or order_key(key.expression.type, key.collator)
        value = code if order is None else f"{pipe.module.bind(order, 'sort_key')}({code})"
        if key.descending and not reverse:
            if key.expression.type in NEGATABLE:
                value = f"-{value}"
            elif key.expression.type in (oids.FLOAT4, oids.FLOAT8):
                value = f"{pipe.module.bind(descending_float_key, 'descending')}({code})"
            else:
                value = f"{pipe.module.bind(operators.Descending, 'Descending')}({value})"
        if nullable:
            # In the direction of the sort, NULL comes last if its marker is greater than 0.
            last = key.nulls_first == reverse
            mark = pipe.module.bind(operators.NULL_HIGH if last else operators.NULL_LOW, "null")
            value = f"({mark} if {is_none(before or code)} else (0, {value}))"
        parts.append(value)
    return (parts[0] if len(parts) == 1 else f"({', '.join(parts)})"), reverse


def produce_sort(
    pipe: Pipeline, node: logical.Sort, scope: Scope, needed: Needed, consume: Consume, bound: str | None = None
) -> None:
    """Emit a sort and a loop over its result. `bound` is the source of the number of rows needed (top-N), if any."""
    if bound is None and _may_abbreviate(pipe, node.keys):
        _produce_abbreviated_sort(pipe, node, scope, needed, consume)
        return
    function, module = pipe.function, pipe.module
    rows, row = module.fresh("rows"), module.fresh("r")
    wanted = needed & produced_columns(node.input)
    layout: dict[int, tuple[int, bool]] = {}
    order = sorting.SortOrder(_FIRST)
    order.has_short_keys = all(is_short(key.expression.type) for key in node.keys)
    bare = False
    function.line(f"{rows} = []")

    # If the input is sorted by the leading keys, reading can stop once enough rows have passed and those keys change.
    stop = stops = ""
    if bound is not None and isinstance(node, PresortedSort):
        stop, stops = module.bind(type("Stop", (Exception,), {}), "Stop"), module.fresh("seen")
        function.line(f"{stops} = 0; {stops}_key = None")
    # A top-N sort lets the list grow to twice the bound, trims it, and from then on drops rows beyond `worst`.
    if bound is not None:
        worst = module.fresh("worst")
        by_document = node.keys[0].expression.type == oids.JSONB and _has_document_cutoff(node.keys)
        function.line(f"{worst} = {worst}_test = None; {worst}_full = 2 * {bound} + {32 if by_document else 1024}")

    def keep(inner: Scope) -> None:
        if stop and isinstance(node, PresortedSort):
            _stop_after(pipe, node, inner, stops, f"if {stops} >= {bound}: raise {stop}")
        nonlocal bare
        key, reverse = sort_key_code(pipe, node.keys, inner)
        order.reverse = reverse
        code, places, _ = pipe.pack(inner, wanted)
        layout.update(places)
        # A full sort keeps (key, row) pairs. If the key is just a field of the row, the bare row suffices.
        if bound is None:
            if code.isidentifier() and key.startswith(f"{code}[") and key[len(code) + 1 : -1].isdigit():
                bare, order.key = True, itemgetter(int(key[len(code) + 1 : -1]))
                function.line(f"{rows}.append({code})")
            else:
                function.line(f"{rows}.append(({key}, {code}))")
            return

        # A jsonb key is expensive, so the document is first compared with that of the cutoff.
        document = pipe.stored(node.keys[0].expression, inner).code if by_document else ""
        with function.only_if(document and f"{worst}_test is None or {worst}_test({document})"):
            name = function.local(key, "y")
            with function.block(f"if {worst} is None or {name} {'>' if reverse else '<'} {worst}:"):
                function.line(f"{rows}.append(({name}, {code}, {document}))")
                with function.block(f"if len({rows}) >= {worst}_full:"):
                    function.line(f"{module.bind(order, 'order')}.sort({rows})")
                    function.line(f"del {rows}[{bound}:]")
                    function.line(f"if {rows}: {worst} = {rows}[-1][0]")
                    if document:
                        test_of = module.bind(partial(_cutoff_test, node.keys[0]), "cutoff_test")
                        function.line(f"if {rows}: {worst}_test = {test_of}({rows}[-1][2])")

    # Emit the input with `keep` as its consumer. With remote storage, the storage nodes can apply the bound too.
    if stop:
        pipe.row_goal = bound
    elif bound is not None and module.is_remote:
        push_cut(pipe, node, wanted, bound)
    spill = pipe.spilled(sorting.spill_sorted, rows, module.bind(order, "order"))
    if bound is not None:  # After a spill, stop trimming: keep every row that beats the current cutoff.
        spill += f"; {worst}_full = {1 << 60}"
    with function.spill_when_large(rows, f"{rows}[-1]", spill), function.block("try:") if stop else nullcontext():
        (pipe.produce if stop else pipe.produce_all)(node.input, scope, wanted | references(node.keys), keep)
    if stop:
        function.line(f"except {stop}: pass")
    if instrument := pipe.plans.instrument_of(pipe, node):
        function.line(f"{instrument}.record_sort({rows}, {'False' if bound is None else f'{worst} is not None'})")

    # Sort what was kept, and pass it on.
    call = f"{module.bind(sorting.sort_rows, 'sort_rows')}({rows}, {module.bind(order, 'order')})"
    function.line(f"{rows} = {pipe.call(call)}")
    item = row if bare else module.fresh("q")
    with function.loop(item, rows):
        if not bare:
            function.line(f"{row} = {item}[1]")
        consume({**scope, **pipe.unpack(row, layout)})


def _may_abbreviate(pipe: Pipeline, keys: Sequence[logical.SortKey]) -> bool:
    """Check whether a sort's first key is jsonb, and all its keys have one direction."""
    if keys[0].expression.type != oids.JSONB or pipe.function.kind == "plain" or not ENABLED.abbreviated_keys:
        return False
    return all(key.descending == keys[0].descending for key in keys)


def _produce_abbreviated_sort(
    pipe: Pipeline, node: logical.Sort, scope: Scope, needed: Needed, consume: Consume
) -> None:
    """Emit a sort by the start of a jsonb value, in which only tied rows get the whole, expensive key."""
    function, module = pipe.function, pipe.module
    first, *others = node.keys
    rows, row = function.local("[]", "rows"), module.fresh("r")
    wanted = needed & produced_columns(node.input)
    layout: dict[int, tuple[int, bool]] = {}
    document_key = order_key(oids.JSONB, first.collator)
    assert document_key is not None
    abbreviate = guarded_conversion(partial(abbreviated_key, full_key=document_key))

    # Each row is kept as (abbreviated key, row, document, the other keys). NULLs are tied only with each other.
    def keep(inner: Scope) -> None:
        document = pipe.stored(first.expression, inner)
        held = replace(first, expression=logical.CaseValue(type=oids.JSONB))
        key, _ = sort_key_code(pipe, (held,), {("case", 0): document}, key_of=abbreviate)
        rest = sort_key_code(pipe, others, inner)[0] if others else "0"
        code, places, _ = pipe.pack(inner, wanted)
        layout.update(places)
        function.line(f"{rows}.append(({key}, {code}, {document.code}, {rest}))")

    def full_key(kept: tuple[Any, ...]) -> tuple[Any, Any]:
        return (0 if kept[2] is None else document_key(kept[2])), kept[3]

    order = module.bind(sorting.SortOrder(_FIRST, first.descending), "order")
    with function.spill_when_large(rows, f"{rows}[-1]", pipe.spilled(sorting.spill_sorted, rows, order)):
        pipe.produce_all(node.input, scope, wanted | references(node.keys), keep)
    if instrument := pipe.plans.instrument_of(pipe, node):
        function.line(f"{instrument}.record_sort({rows}, False)")

    call = f"{module.bind(sorting.sort_rows, 'sort_rows')}({rows}, {order})"
    function.line(f"{rows} = {pipe.call(call)}")
    finish = module.bind(partial(sorting.break_ties, full_key=full_key, reverse=first.descending), "break_ties")
    pipe.consume_batches(f"{finish}(state, {rows})", row, lambda: consume({**scope, **pipe.unpack(row, layout)}))


def _has_document_cutoff(keys: Sequence[logical.SortKey]) -> bool:
    """Check whether a top-N sort by jsonb may reject a row by one comparison, which costs far less than its key."""
    return is_repeatable(keys[0].expression) and all(isinstance(key.expression, logical.ColumnRef) for key in keys[1:])


def _cutoff_test(key: logical.SortKey, last: str | None) -> Callable[[str | None], bool] | None:
    """Return a test that fails only for jsonb values that sort after `last`, or None if no such test is cheap."""
    if last is None or len(last) >= COMPARED_LENGTH_MAX:
        return None
    string_key = str if key.collator is None or key.collator.order is None else key.collator.key
    compare, after = comparison_with(last, string_key), -1 if key.descending else 1

    def may_precede(value: str | None) -> bool:
        if value is None or not len(last) < 4 * len(value) < COMPARED_LENGTH_MAX:
            return True  # A much longer cutoff would cost more than the key, and a large value needs its guard.
        return compare(value) != after

    return may_precede


def _stop_after(pipe: Pipeline, node: PresortedSort, scope: Scope, seen: str, enough: str) -> None:
    """Emit the early exit of a top-N sort whose input is ordered by the leading keys.

    When those keys change after enough rows have been seen, no later row can be in the result.
    """
    keys = node.keys[: node.presorted]
    code = expressions_key_code(pipe, [key.expression for key in keys], scope, [key.collator for key in keys])
    name = pipe.function.local(code, "y")
    with pipe.function.block(f"if {name} != {seen}_key:"):
        pipe.function.line(enough)
        pipe.function.line(f"{seen}_key = {name}")
    pipe.function.line(f"{seen} += 1")


_FIRST = itemgetter(0)


def row_key_code(
    pipe: Pipeline, columns: list[tuple[str, int, bool]], collators: Sequence[Collator | None] = ()
) -> str:
    """Return the source of a hashable key that is equal for equal rows, with NULLs equal to each other.

    Args:
        columns: (source, type OID, nullable) for each column.
        collators: The collator of each column, if any is not exact.
    """
    parts = []
    for (code, type_oid, nullable), collator in zip_longest(columns, collators):
        hashing = equality_key(type_oid, collator)
        if hashing is None:
            parts.append(code)
            continue
        name = pipe.module.bind(hashing, "hash_key")
        if not nullable:
            parts.append(f"{name}({code})")
        elif is_atom(code):
            parts.append(f"(None if {code} is None else {name}({code}))")
        else:
            temporary = pipe.module.fresh("t")
            parts.append(f"(None if ({temporary} := {code}) is None else {name}({temporary}))")
    return parts[0] if len(parts) == 1 else f"({', '.join(parts)})"


def expressions_key_code(
    pipe: Pipeline, keys: Sequence[logical.Expression], scope: Scope, collators: Sequence[Collator | None] = ()
) -> str:
    """Return the `row_key_code` of the values of these expressions."""
    values = [(pipe.value(key, scope), key.type) for key in keys]
    return row_key_code(pipe, [(value.code, kind, value.nullable) for value, kind in values], collators)


def produce_distinct(pipe: Pipeline, node: logical.Distinct, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit DISTINCT or DISTINCT ON, which keeps the first of each group of equal rows, in input order."""
    produce = partial(_produce_distinct, pipe, node, scope, needed)
    if isinstance(node.input, logical.Sort):  # The sort decides how much is computed, as it does in PostgreSQL.
        produce(consume)
    else:
        pipe.produce_completely(node, scope, needed, consume, produce)


def _produce_distinct(pipe: Pipeline, node: logical.Distinct, scope: Scope, needed: Needed, consume: Consume) -> None:
    function = pipe.function
    seen, name = function.local("set()", "seen"), function.local("None", "y")

    def first(inner: Scope) -> None:
        if node.on is not None:
            key = expressions_key_code(pipe, node.on, inner)
        else:
            key = row_key_code(
                pipe, [(inner[each.id].code, each.type, inner[each.id].nullable) for each in node.columns]
            )
        function.line(f"{name} = {key}")
        with function.block(f"if {name} not in {seen}:"):
            function.line(f"{seen}.add({name})")
            inner.pop(WEIGHT, None)  # From here on, a merged row counts once.
            consume(inner)

    used = references(node.on) if node.on is not None else produced_columns(node)
    if pipe.module.is_remote and node.on is None and pipe.row_goal is None and not function.may_stop:
        keys = tuple([logical.ColumnRef(type=each.type, id=each.id) for each in node.columns])
        push_merge(pipe, node.input, keys, ())
    with pipe.spilling_set(seen, name):
        pipe.produce(node.input, scope, needed | used, first)


def produce_limit(pipe: Pipeline, node: logical.Limit, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit LIMIT and OFFSET. The input loops are stopped by an exception, which is free until raised."""
    function, module = pipe.function, pipe.module
    goal = None
    inherited_goal = SOME if pipe.row_goal is not None and ENABLED.early_stop else None
    if pipe.function.kind == "plain" and node.count is None and node.offset is None:
        pipe.produce(node.input, scope, needed, consume)
        return

    # Both values are computed once, before the input. At run time, a count of None means no limit.
    count, skip = module.fresh("n"), module.fresh("o")
    checked = module.bind(operators.row_count, "row_count")
    function.line(
        f"{skip} = {checked}({pipe.code(node.offset, scope)}, False) or 0" if node.offset is not None else f"{skip} = 0"
    )
    if node.count is not None:
        function.line(f"{count} = {checked}({pipe.code(node.count, scope)}, True)")
    else:
        function.line(f"{count} = None")
    if node.with_ties and isinstance(node.input, logical.Sort):
        _with_ties(pipe, node, node.input, scope, needed, consume, count, skip)
        return
    stop = module.bind(type("Stop", (Exception,), {}), "Stop")

    def counted(inner: Scope) -> None:
        # The count is tested after each row, so that the input does not compute a row beyond the limit.
        if node.offset is not None:
            with function.block(f"if {skip} > 0:"):
                function.line(f"{skip} -= 1")
        with nullcontext() if node.offset is None else function.block("else:"):
            consume(inner)
            if node.count is not None:
                function.line(f"{count} -= 1" if not nullable else f"if {count} is not None: {count} -= 1")
                function.line(f"if {count} == 0: raise {stop}")

    nullable = node.count is None or not (isinstance(node.count, logical.Constant) and node.count.value is not None)

    # LIMIT 0 does not run its input. Otherwise the input learns how many rows are needed (`goal`), including the
    # skipped ones. A sort then keeps only that many.
    with function.block(f"if {count} != 0:"):
        with function.block("try:"):
            if node.count is not None:
                goal = f"({count} + {skip})" if node.offset is not None else count
                if nullable:
                    goal = function.local(f"{goal} if {count} is not None else {1 << 60}", "goal")
            if goal is not None and isinstance(node.input, logical.Sort) and ENABLED.top_n_sort:
                with pipe.plans.instrumented(pipe, node.input, counted) as watching:
                    produce_sort(pipe, node.input, scope, needed, watching, goal)
            else:
                pipe.row_goal = goal or inherited_goal
                pipe.produce(node.input, scope, needed, counted)
                pipe.row_goal = None
        function.line(f"except {stop}: pass")


def _with_ties(
    pipe: Pipeline,
    node: logical.Limit,
    sort: logical.Sort,
    scope: Scope,
    needed: Needed,
    consume: Consume,
    count: str,
    skip: str,
) -> None:
    function, module = pipe.function, pipe.module
    stop = module.bind(type("Stop", (Exception,), {}), "Stop")
    last, key_name = module.fresh("last"), module.fresh("y")

    def counted(inner: Scope) -> None:
        with function.block(f"if {skip} > 0:"):
            function.line(f"{skip} -= 1")
        with function.block("else:"):
            key, _ = sort_key_code(pipe, sort.keys, inner)
            function.line(f"{key_name} = {key}")
            with function.block(f"if {count} is not None:"):
                function.line(f"if {count} <= 0 and {key_name} != {last}: raise {stop}")
                function.line(
                    f"{count} -= {f'{key_name} != {last}' if node.counts_peers_once else 1}; {last} = {key_name}"
                )
            consume(inner)

    function.line(f"{last} = None")
    with function.block(f"if {count} != 0:"):
        with function.block("try:"):
            pipe.produce(sort, scope, needed | references(sort.keys), counted)
        function.line(f"except {stop}: pass")


PRODUCERS: dict[type, Any] = {
    logical.Sort: produce_sort,
    logical.Distinct: produce_distinct,
    logical.Limit: produce_limit,
}
