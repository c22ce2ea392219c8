"""Code generation for joins: hash tables for equality conditions, nested loops for everything else.

    hash join     build: put the right side's rows in a dict by key; probe: look up each row of the left side
    hash lookup   the same, for a table that is read for each outer row of a LATERAL or correlated subquery
    nested loop   the right side's code inside the left side's loop (an index lookup if its path uses the left side)

A left join emits its consumer's code only once: it first collects the matches, or else a row of NULLs, in a list. A
full join has to produce rows in two places (unmatched right rows come last), so it becomes a separate generator
function. Build rows that already exist as whole rows are stored without copying. If the build key is unique, the hash
table holds rows instead of lists of rows.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from frontend.sql.compiler.codegen import Scope, row_code
from frontend.sql.compiler.pipeline import Consume, Derived, Needed, Pipeline
from frontend.sql.compiler.scans import lookup_of_join
from frontend.sql.executor import operators, spilling
from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import AccessPath, HashJoin, HashLookup, NestedLoop
from frontend.sql.plan.walk import produced_columns, references
from frontend.types.registry import hash_key

Places = dict[int, tuple[int, bool]]
BLOCKS_MAX = 8  # Nested loops allowed before a join input becomes a separate function. Python's limit is 20.


def nested_loop_depth(node: logical.Plan) -> int:
    """Estimate how many nested loops the node's generated code puts around the code that handles its rows.

    Python compiles at most 20 nested blocks, so a deeper join must be split into several functions.
    """
    # A range has a loop over chunks and one over their rows, and a lookup by unique key has neither. A list of values
    # adds one.
    if isinstance(node, logical.Scan):
        path = node.path
        if not isinstance(path, AccessPath):
            return 2
        return (0 if path.unique and path.ordered else 2) + (0 if path.ordered else 1)

    # A join runs its right side inside the loops of its left side. A side deeper than `BLOCKS_MAX` is split off.
    if isinstance(node, HashJoin | NestedLoop) and node.kind not in ("right", "full"):
        left = min(nested_loop_depth(node.left), BLOCKS_MAX)
        if isinstance(node, HashJoin):
            return left + 1
        return left + 1 + (min(nested_loop_depth(node.right), BLOCKS_MAX) if node.lateral else 1)

    # These nodes add their own blocks, if any, to those of their input. Any other node counts like a plain scan.
    if isinstance(node, logical.Filter | logical.Project | logical.Distinct | logical.LockRows):
        return nested_loop_depth(node.input)
    if isinstance(node, logical.Limit):
        return nested_loop_depth(node.input) + 1
    if isinstance(node, logical.ProjectSet):
        return nested_loop_depth(node.input) + 2
    if isinstance(node, logical.With):
        return nested_loop_depth(node.body)
    return 0 if isinstance(node, logical.OneRow) else 2


def _produce_side(pipe: Pipeline, node: logical.Plan, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit one input of a join, as a separate function if its loops would nest too deeply."""
    if nested_loop_depth(node) <= BLOCKS_MAX:
        pipe.produce(node, scope, needed, consume)
    else:
        pipe.produce_separately("part", node, scope, needed, consume, Pipeline.push_rows)


def _key(
    pipe: Pipeline, expressions: tuple[logical.Expression, ...], types: tuple[int, ...], scope: Scope
) -> tuple[str, str]:
    """Return (source of the test that no key part is NULL, source of the hash key).

    The test must be evaluated before the key. It is empty if no part is nullable.
    """
    tests: list[str] = []
    parts: list[str] = []
    for expression, type_oid in zip(expressions, types, strict=True):
        binding = pipe.value(expression, scope)
        code = binding.code
        if not (binding.base or code.isidentifier()):
            code = pipe.function.local(code)
        if binding.nullable:
            tests.append(f"{code} is not None")
        hashing = hash_key(type_oid)
        parts.append(code if hashing is None else f"{pipe.module.bind(hashing, 'hash_key')}({code})")
    key = parts[0] if len(parts) == 1 else f"({', '.join(parts)})"
    return " and ".join(tests), key


def _build(pipe: Pipeline, node: HashJoin, scope: Scope, wanted: Needed) -> tuple[str, Places, int]:
    """Emit the build phase; return (name of the hash table, layout of its rows, row width)."""
    function, module = pipe.function, pipe.module
    table, entry, bucket = module.fresh("hash"), module.fresh("e"), module.fresh("u")
    places: Places = {}
    width = [0]
    function.line(f"{table} = {{}}")
    key_name = module.fresh("y")

    def insert(row: Scope) -> None:
        tests, key = _key(pipe, node.right_keys, node.key_types, row)
        code, found, size = pipe.pack(row, wanted)
        places.update(found)
        width[0] = size

        with function.only_if(tests):
            function.line(f"{entry} = {code}")
            function.line(f"{key_name} = {key}")
            if node.unique:
                function.line(f"{table}[{key_name}] = {entry}")
                return
            function.line(f"{bucket} = {table}.get({key_name})")
            function.line(f"{table}_rows += 1")
            function.line(f"if {bucket} is None: {table}[{key_name}] = [{entry}]")
            function.line(f"else: {bucket}.append({entry})")

    function.line(f"{entry} = None; {table}_rows = 0")
    spill = pipe.spilled(spilling.spill_buckets, table)
    with function.spill_when_large(table, entry, spill, "" if node.unique else f"{table}_rows", hashed=True):
        pipe.produce(node.right, scope, wanted | references(node.right_keys), insert)
    if instrument := pipe.plans.instrument_of(pipe, node):
        function.line(f"{instrument}.record_hash_table({table}, {entry})")
    _finish_table(pipe, table)
    return table, places, width[0]


def _count_removed(pipe: Pipeline, node: HashJoin | NestedLoop) -> None:
    """Emit an `else` for the preceding join filter test that counts rejected rows for EXPLAIN ANALYZE."""
    if instrument := pipe.plans.instrument_of(pipe, node):
        pipe.function.line(f"else: {instrument}.removed += 1")


def _if_joined(
    pipe: Pipeline, node: HashJoin | NestedLoop, condition: logical.Expression | None, consume: Consume, row: Scope
) -> None:
    """Emit the consumer's code for the rows that pass the join filter `condition`."""
    if condition is None:
        consume(row)
        return
    with pipe.function.block(f"if {pipe.test(condition, row)}:"):
        consume(row)
    _count_removed(pipe, node)


def _bucket(pipe: Pipeline, table: str, tests: str, key: str, is_unique: bool) -> str:
    """Return the source of the list of a hash table's entries for `key`, which is empty unless `tests` hold."""
    found = f"{table}.get({key}, EMPTY)"
    if is_unique:
        found = f"{pipe.module.bind(operators.single, 'single')}({table}.get({key}))"
    return f"{found} if {tests} else EMPTY" if tests else found


def _finish_table(pipe: Pipeline, table: str) -> None:
    if pipe.function.kind != "plain":
        pipe.function.line(f"{table} = {pipe.module.bind(spilling.ready_for_probing, 'ready_for_probing')}({table})")


def produce_hash_join(pipe: Pipeline, node: HashJoin, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a hash join. A right or full join becomes a separate generator function."""
    if node.kind in ("right", "full"):
        _as_rows(pipe, node, scope, needed, consume, _hash_join_rows)
        return
    goal, pipe.row_goal = pipe.row_goal, None
    function, module = pipe.function, pipe.module
    residual = node.residual
    wanted = (needed | (references(residual) if residual is not None else frozenset())) & produced_columns(node.right)
    table, places, width = _build(pipe, node, scope, wanted)
    left_needed = needed | references(node.left_keys) | (references(residual) if residual is not None else frozenset())

    def probe(row: Scope) -> None:
        tests, key = _key(pipe, node.left_keys, node.key_types, row)
        if node.kind in ("semi", "anti"):
            _probe_existence(pipe, node, row, tests, key, table, places, consume)
            return
        match = module.fresh("m")
        if node.unique and residual is None:
            found = f"{table}.get({key})"
            if node.kind == "inner":
                guard = f"{tests} and " if tests else ""
                with function.block(f"if {guard}({match} := {found}) is not None:"):
                    consume({**row, **pipe.unpack(match, places)})
                return
            nulls = module.bind((None,) * max(width, 1), "nulls")
            function.line(
                f"{match} = {found + f' or {nulls}' if width else found}"
                + (f" if {tests} else {nulls}" if tests else "")
            )
            consume({**row, **pipe.unpack(match, places, nullable=True)})
            return
        matches = function.local(_bucket(pipe, table, tests, key, node.unique), "ms")
        inner_row = {**row, **pipe.unpack(match, places, nullable=node.kind == "left")}
        if node.kind == "inner":
            with function.block(f"for {match} in {matches}:"):
                function.counted_yield_point()
                _if_joined(pipe, node, residual, consume, inner_row)
            return
        if residual is not None:
            passed = function.local("[]", "ms")
            with function.block(f"for {match} in {matches}:"):
                function.counted_yield_point()
                test_row = {**row, **pipe.unpack(match, places)}
                function.line(f"if {pipe.test(residual, test_row)}: {passed}.append({match})")
                _count_removed(pipe, node)
            matches = passed
        nulls = module.bind([(None,) * max(width, 1)], "nulls")
        with function.block(f"for {match} in {matches} or {nulls}:"):
            function.counted_yield_point()
            consume(inner_row)

    pipe.row_goal = goal  # Each left row has about one match.
    _produce_side(pipe, node.left, scope, left_needed, probe)


def _probe_existence(
    pipe: Pipeline,
    node: HashJoin,
    row: Scope,
    tests: str,
    key: str,
    table: str,
    places: Places,
    consume: Consume,
) -> None:
    """Emit the probe of a semi join or anti join, which only tests whether a match exists."""
    function, module = pipe.function, pipe.module
    if node.residual is None:
        if node.kind == "semi":
            condition = f"{tests} and {key} in {table}" if tests else f"{key} in {table}"
        else:
            condition = f"not ({tests} and {key} in {table})" if tests else f"{key} not in {table}"
        with function.block(f"if {condition}:"):
            consume(row)
        return
    found, match = function.local("False", "found"), module.fresh("m")
    with function.block(f"for {match} in {_bucket(pipe, table, tests, key, node.unique)}:"):
        function.counted_yield_point()
        with function.block(f"if {pipe.test(node.residual, {**row, **pipe.unpack(match, places)})}:"):
            function.line(f"{found} = True")
            function.line("break")
    with function.block(f"if {found}:" if node.kind == "semi" else f"if not {found}:"):
        consume(row)


def _as_rows(pipe: Pipeline, node: Any, scope: Scope, needed: Needed, consume: Consume, write: Any) -> None:
    """Emit a join as a separate generator function, and a loop over its rows."""
    pipe.row_goal = None
    pipe.produce_separately("join", node, scope, needed, consume, write)


def _hash_join_rows(pipe: Pipeline, node: HashJoin, scope: Scope, ids: list[int]) -> None:
    """Emit the body of a right or full hash join.

    Build rows are numbered and marked when they match. Unmarked rows are produced at the end, padded with NULLs.
    """
    function, module = pipe.function, pipe.module
    residual = node.residual
    used = frozenset(ids) | (references(residual) if residual is not None else frozenset())
    wanted = used & produced_columns(node.right)
    table, entry = module.fresh("hash"), module.fresh("e")
    places: Places = {}
    rows, number, marks = module.fresh("rows"), module.fresh("i"), module.fresh("marks")
    function.line(f"{table} = {{}}; {rows} = []; {entry} = None; {number} = {table}_rows = 0")

    def insert(row: Scope) -> None:
        tests, key = _key(pipe, node.right_keys, node.key_types, row)
        code, found, _ = pipe.pack(row, wanted)
        places.update(found)
        function.line(f"{entry} = {code}")
        function.line(f"{rows}.append({entry})")
        adding = f"{table}.setdefault({key}, []).append(({number}, {entry})); {table}_rows += 1"
        function.line(f"if {tests}: {adding}" if tests else adding)
        function.line(f"{number} += 1")

    spill = pipe.spilled(spilling.spill_rows, rows)
    spill_table = pipe.spilled(spilling.spill_buckets, table)
    with (
        function.spill_when_large(rows, entry, spill, hashed=True),
        function.spill_when_large(table, f"({number}, {entry})", spill_table, f"{table}_rows", hashed=True),
    ):
        pipe.produce(node.right, scope, wanted | references(node.right_keys), insert)
    _finish_table(pipe, table)
    function.line(f"{marks} = bytearray({number})")
    left_ids, right_ids = produced_columns(node.left), produced_columns(node.right)

    def probe(row: Scope) -> None:
        tests, key = _key(pipe, node.left_keys, node.key_types, row)
        match, found, held = module.fresh("m"), module.fresh("found"), module.fresh("h")
        function.line(f"{found} = False")
        with function.block(f"for {match} in {_bucket(pipe, table, tests, key, False)}:"):
            function.counted_yield_point()
            function.line(f"{held} = {match}[1]")
            both = {**row, **pipe.unpack(held, places)}
            with function.block(f"if {pipe.test(residual, both)}:" if residual is not None else "if True:"):
                function.line(f"{found} = True; {marks}[{match}[0]] = 1")
                function.line(f"push({row_code(both, ids)})")
        if node.kind == "full":
            function.line(f"if not {found}: push({row_code(row, ids, right_ids)})")

    _produce_side(pipe, node.left, scope, used | references(node.left_keys), probe)
    _push_unmarked(pipe, rows, marks, places, ids, left_ids)


def _push_unmarked(
    pipe: Pipeline, rows: str, marks: str, places: Places, ids: list[int], left_ids: frozenset[int]
) -> None:
    """Emit code that produces the unmatched rows of the right side, padded with NULLs."""
    pair, row = pipe.module.fresh("q"), pipe.module.fresh("h")
    with pipe.function.loop(pair, f"enumerate({rows})"), pipe.function.block(f"if not {marks}[{pair}[0]]:"):
        pipe.function.line(f"{row} = {pair}[1]")
        pipe.function.line(f"push({row_code(pipe.unpack(row, places), ids, left_ids)})")


# ── lookups ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def produce_hash_lookup(pipe: Pipeline, node: HashLookup, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a repeated lookup in the node's input.

    The first lookup scans the input and compares keys. The second builds a hash table, which is kept for the rest of
    the execution.
    """
    pipe.row_goal = None
    function, module = pipe.function, pipe.module
    wanted = needed & produced_columns(node.input)
    slot, table = pipe.plans.frame_slot(pipe)
    places: Places = {}

    def read_once(inner_pipe: Pipeline, inner: Scope) -> str:
        inner_function = inner_pipe.function
        inner_function.line("rows = []")

        def compare(row: Scope) -> None:
            tests, key = _key(inner_pipe, node.keys, node.key_types, row)
            with inner_function.block(f"if {tests + ' and ' if tests else ''}{key} == wanted:"):
                inner_function.line(f"rows.append({inner_pipe.pack(row, wanted)[0]})")

        with inner_pipe.spilling_rows("rows"):
            inner_pipe.produce(node.input, inner, wanted | references(node.keys), compare)
        return "rows"

    def build(inner_pipe: Pipeline, inner: Scope) -> str:
        join = HashJoin(
            columns=node.columns, kind="inner", left=node.input, right=node.input, left_keys=node.keys,
            right_keys=node.keys, key_types=node.key_types,
        )  # fmt: skip
        made, found, _ = _build(inner_pipe, join, inner, wanted)
        places.update(found)
        inner_pipe.function.line(f"{inner_pipe.function.need('frame')}[{slot}] = {made}")
        return made

    once, _ = pipe.sub_function("once", "value", node.input, {}, read_once, extra=("wanted",))
    fill, _ = pipe.sub_function("fill", "value", node.input, {}, build)
    tests, key = _key(pipe, node.values, node.key_types, scope)
    rows, value, match = module.fresh("rows"), module.fresh("y"), module.fresh("m")
    with function.block(f"if {tests or 'True'}:"):
        function.line(f"{value} = {key}")
        with function.block(f"if {table} is None:"):
            function.line(f"{table} = False")
            function.line(f"{rows} = yield from {once}(state, {value})")
        with function.block("else:"):
            function.line(f"if {table} is False: yield from {fill}(state)")
            function.line(f"{rows} = {table}.get({value}, EMPTY)")
        with function.block(f"for {match} in {rows}:"):
            function.counted_yield_point()
            consume({**scope, **pipe.unpack(match, places)})


# ── nested loops ────────────────────────────────────────────────────────────────────────────────────────────────────


def produce_nested_loop(pipe: Pipeline, node: NestedLoop, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a nested loop join, with the right side's code inside the left side's loop."""
    if node.kind in ("right", "full"):  # These must also report the right rows that never matched.
        _as_rows(pipe, node, scope, needed, consume, _nested_loop_rows)
        return

    # A limit above the join says nothing about how many right rows are needed, so it is hidden from that side.
    goal, pipe.row_goal = pipe.row_goal, None
    condition = node.condition
    used = needed | (references(condition) if condition is not None else frozenset())
    right_needed = used & produced_columns(node.right)
    left_needed = used | (references(node.right) if node.lateral else frozenset())
    function, module = pipe.function, pipe.module
    # A right side that does not depend on the left row is computed once.
    memory: tuple[str, Places] | None = None
    if not node.lateral:
        memory = pipe.materialize(node.right, scope, right_needed)

    def each(row: Scope) -> None:
        if node.kind == "inner":
            _inner_loop(pipe, node, row, right_needed, memory, consume)
        elif node.kind == "left" and memory is None and walk.has_effects(node.right):
            # `_left_loop` collects all matches first, which would run effects for rows that nothing reads.
            _as_rows(pipe, node, row, right_needed, consume, _left_loop_rows)
        elif node.kind == "left":
            _left_loop(pipe, node, row, right_needed, memory, consume)
        else:
            # Semi and anti joins need only the first match. An exception leaves the loops of the right side.
            found, stop = module.fresh("found"), module.bind(operators.Stop, "Stop")
            function.line(f"{found} = False")
            with function.block("try:"):

                def match(_: Scope) -> None:
                    function.line(f"{found} = True")
                    function.line(f"raise {stop}")

                pipe.row_goal = "1" if condition is None else None
                _inner_loop(pipe, node, row, right_needed, memory, match)
            function.line(f"except {stop}: pass")
            with function.block(f"if {found}:" if node.kind == "semi" else f"if not {found}:"):
                consume(row)

    pipe.row_goal = goal
    # With remote storage, the lookups for a batch of left rows are fetched together.
    prefetches = pipe.may_compute_ahead() and node.lateral and function.kind != "plain"
    if prefetches and (lookup := _lookup(pipe, node)) is not None:
        pipe.produce_prefetching(node.left, scope, left_needed, lookup, lambda row, _: each(row))
    else:
        _produce_side(pipe, node.left, scope, left_needed, each)


def _lookup(pipe: Pipeline, node: NestedLoop) -> Derived | None:
    takes_all = node.kind in ("inner", "left") and pipe.row_goal is None and not pipe.function.may_stop
    return lookup_of_join(pipe, node.right, produced_columns(node.left), takes_all=takes_all)


def _inner_loop(
    pipe: Pipeline,
    node: NestedLoop,
    row: Scope,
    right_needed: Needed,
    memory: tuple[str, Places] | None,
    consume: Consume,
) -> None:
    function = pipe.function

    joined = partial(_if_joined, pipe, node, node.condition, consume)

    if memory is None:
        _produce_side(pipe, node.right, row, right_needed, joined)
        function.counted_yield_point("4")
        return
    rows, places = memory
    match = pipe.module.fresh("m")
    with function.block(f"for {match} in {rows}:"):
        function.counted_yield_point()
        joined({**row, **pipe.unpack(match, places)})


def _left_loop(
    pipe: Pipeline,
    node: NestedLoop,
    row: Scope,
    right_needed: Needed,
    memory: tuple[str, Places] | None,
    consume: Consume,
) -> None:
    """Emit the inner loop of a left join. It collects matches first, so the consumer's code appears once."""
    function, module = pipe.function, pipe.module
    matches, match = module.fresh("ms"), module.fresh("m")
    kept: Places = {}
    width = [1]
    function.line(f"{matches} = []")

    def gather(both: Scope) -> None:
        code, places, size = pipe.pack(both, right_needed)
        kept.update(places)
        width[0] = max(size, 1)
        function.line(f"{matches}.append({code})")

    _inner_loop(pipe, node, row, right_needed, memory, gather)
    nulls = module.bind([(None,) * width[0]], "nulls")
    with function.block(f"for {match} in {matches} or {nulls}:"):
        function.counted_yield_point()
        consume({**row, **pipe.unpack(match, kept, nullable=True)})


def _left_loop_rows(pipe: Pipeline, node: NestedLoop, row: Scope, ids: list[int]) -> None:
    """Emit code that lazily produces the matches of one left row, or a row of NULLs if there are none."""
    function = pipe.function
    function.line("is_matched = False")

    def match(both: Scope) -> None:
        function.line("is_matched = True")
        function.push(row_code(both, ids))

    _inner_loop(pipe, node, row, frozenset(ids), None, match)
    function.line(f"if not is_matched: push({row_code(row, ids, frozenset(ids))})")


def _nested_loop_rows(pipe: Pipeline, node: NestedLoop, scope: Scope, ids: list[int]) -> None:
    """Emit the body of a right or full nested loop join, which materializes and marks the right rows."""
    function, module = pipe.function, pipe.module
    condition = node.condition
    used = frozenset(ids) | (references(condition) if condition is not None else frozenset())
    left_ids, right_ids = produced_columns(node.left), produced_columns(node.right)
    rows, places = pipe.materialize(node.right, scope, used & right_ids)
    marks = module.fresh("marks")
    function.line(f"{marks} = bytearray({module.bind(spilling.count_of, 'count_of')}({rows}))")
    match, place, found = module.fresh("m"), module.fresh("i"), module.fresh("found")

    def each(row: Scope) -> None:
        function.line(f"{found} = False")
        with function.block(f"for {place}, {match} in enumerate({rows}):"):
            function.counted_yield_point()
            both = {**row, **pipe.unpack(match, places)}
            with function.block(f"if {pipe.test(condition, both)}:" if condition is not None else "if True:"):
                function.line(f"{found} = True; {marks}[{place}] = 1")
                function.line(f"push({row_code(both, ids)})")
        if node.kind == "full":
            function.line(f"if not {found}: push({row_code(row, ids, right_ids)})")

    _produce_side(pipe, node.left, scope, used, each)
    _push_unmarked(pipe, rows, marks, places, ids, left_ids)


PRODUCERS: dict[type, Any] = {
    HashJoin: produce_hash_join,
    HashLookup: produce_hash_lookup,
    NestedLoop: produce_nested_loop,
}
