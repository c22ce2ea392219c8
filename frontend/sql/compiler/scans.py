"""Code generation for table access: full scans, point reads, range scans and index scans.

Hot path: a point read is `transaction.get(pack(storage, 0, value + bias))`, a decode and the consumer's code, all in a
plain function. A full scan is one loop over `MeteredScan.fetch`. Benchmarked by tests/frontend/bench_statements.py.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from frontend.builtin.registry import SCALARS
from frontend.errors import unsupported
from frontend.sql.compiler.codegen import Binding, Scope
from frontend.sql.compiler.pipeline import SOME, Consume, Derived, Needed, Pipeline
from frontend.sql.compiler.pushdown import WEIGHT, PushdownPlan
from frontend.sql.executor import gin, key_ranges, operators, prefetching, row_hints, row_tids, spatial, spilling
from frontend.sql.executor.numeric_cache import stored_numbers
from frontend.sql.executor.values import flattened
from frontend.sql.functions import key_conversions
from frontend.sql.functions.comparison_operators import OPERATORS
from frontend.sql.plan import logical, walk
from frontend.sql.plan.equivalence import has_hash
from frontend.sql.plan.physical import AccessPath, Bound, Conversion, DistanceOrder, TidPath
from frontend.sql.plan.walk import is_repeatable, references
from frontend.types import oids
from frontend.types.registry import hash_key
from storage.catalog.objects import Table
from storage.catalog.type_oids import form_of
from storage.encoding.keys import column_encoder, prefix, successor
from storage.encoding.rows import decode_stored, restore_bounds, restorer, table_decoder, values_added_later
from storage.optimizations import ENABLED

CHUNK = 256
INDEX_CHUNK = 128
READ_AHEAD_ROWS = 4  # Rows that an index scan reads ahead when only a few rows may be needed.
FIRST_CHUNK = 8
"""Size of the first chunk when only a few rows may be needed. Later chunks double in size."""
RANGE_WORK = 16  # What starting a range scan counts toward `WORK_MAX`.
ROW_WORK = 4
_SIGNED = (oids.INT2, oids.INT4, oids.INT8)
_FROM_KEY = frozenset([logical.ROW_KEY, logical.CTID, logical.XMIN])
_NOT_FROM_ROW = _FROM_KEY - {logical.CTID} | {logical.TABLEOID, logical.CMIN, logical.CMAX, logical.XMAX}


def produce_scan(pipe: Pipeline, node: logical.Scan, scope: Scope, needed: Needed, consume: Consume) -> None:
    """Emit a table scan along the access path that the planner chose."""
    path = node.path if isinstance(node.path, AccessPath) else None
    _scan_path(_Reader(pipe, node, needed, consume), path, scope)


def ctid_precondition(pipe: Pipeline, scan: logical.Scan, condition: logical.Expression, scope: Scope) -> str:
    """Emit checks of the values that a scan's filter compares ctid with, and return a test whether rows can pass.

    The test, which may be "", spares a client that reads a table in ranges of pages a full scan for each range.
    """
    own, tests = scan.columns[scan.attributes.index(logical.CTID)].id, []
    for item in walk.walk_local(condition):
        values: tuple[logical.Expression, ...]
        match item:
            case logical.Call(operator=symbol, arguments=(logical.ColumnRef() as column, value)):
                values = (value,)
            case logical.Call(operator="=" as symbol, arguments=(value, logical.ColumnRef() as column)):
                values = (value,)
            case logical.InList(operand=logical.ColumnRef() as column):
                symbol, values = "=", item.items
            case logical.Quantified(operand=logical.ColumnRef() as column, comparison=logical.Call(operator="=")):
                symbol, values = "=", (item.array,)
            case _:
                continue
        if column.id != own or symbol not in OPERATORS or not _is_known(values):
            continue
        if symbol in ("=", "<>"):
            check = pipe.module.bind(row_tids.check_lookups, "check_lookups")
            pipe.function.line(f"{check}({pipe.expressions.tuple_of(values, scope)})")
        elif item in walk.conjuncts(condition):
            may_pass = pipe.module.bind(partial(row_tids.may_pass, OPERATORS[symbol]), "may_pass")
            tests.append(f"{may_pass}({pipe.code(values[0], scope)})")
    return " and ".join(tests)


def _is_known(value: object) -> bool:
    """Check whether a value comes from the statement itself, and not from rows."""
    return not (walk.has_effects(value) or walk.free_columns(value) or walk.contains(value, logical.Scan))


def _scan_path(reader: _Reader, path: AccessPath | None, scope: Scope) -> None:
    if path is not None and path.arms:
        _union_of_paths(reader, path, scope)
    elif path is not None and path.search:
        (_by_distance if isinstance(path.search[-1], DistanceOrder) else _search)(reader, path, scope)
    elif path is None or path.full:
        _walk(reader, path, scope, None)
    elif has_list(path):
        _each(reader, path, scope)
    else:
        _one(reader, path, scope, ())


class _Reader:
    """Code generator shared by all access paths, which turns a row's stored bytes into column bindings."""

    def __init__(self, pipe: Pipeline, node: logical.Scan, needed: Needed, consume: Consume) -> None:
        self.pipe = pipe
        self.node = node
        self.table = node.table
        self.consume = consume
        self.function = pipe.function
        self.module = pipe.module
        self.wanted = [
            (column, attribute)
            for column, attribute in zip(node.columns, node.attributes, strict=True)
            if column.id in needed
        ]
        attributes = {attribute for _, attribute in self.wanted}
        self.with_key = bool(attributes & _FROM_KEY)
        self.with_row = bool(attributes - _NOT_FROM_ROW)
        self.stored = ""  # The source of the row's stored bytes
        self.row = self.module.fresh("r")
        self.key = self.module.fresh("k")
        first, pipe.filter_columns = pipe.filter_columns, None
        self._restored: list[str] = []
        self._restored_later: list[str] = []
        self._filter_columns = first
        self._places: dict[int, int] = {}  # Index in the tuple of columns, by attribute number.
        self._made: dict[int, str] = {}  # Local that holds the decoded value, by attribute number.
        self.decode = ""
        self.not_null = {column.number for column in self.table.columns if column.not_null} | set(self.table.row_key)
        if self.with_row and logical.WHOLE_ROW in attributes:
            self.decode = self.module.bind(table_decoder(self.table.columns), "decode")
        elif self.with_row:
            self.decode = self.module.bind(decode_stored, "decode")
            self._restore()

    def columns(self) -> tuple[str, str] | None:
        """Switch to reading rows as tuples of only the needed columns, or return None if that is impossible.

        Returns:
            The source of two arguments for `scan_columns`: the column indexes, and the values of columns added later.
        """
        asked = {attribute for _, attribute in self.wanted}
        if self.with_key or not self.with_row or logical.WHOLE_ROW in asked:
            return None
        attributes = sorted([attribute for attribute in asked if attribute > 0])
        self._places = {attribute: place for place, attribute in enumerate(attributes)}
        self._restored, self._restored_later = [], []
        for attribute, place in self._places.items():
            restoring = self._restoring(attribute, f"{self.row}[{place}]")
            if restoring is not None:
                made = self._made[attribute] = self.module.fresh("x")
                lines = self._restored if self._is_first(attribute) else self._restored_later
                lines.append(f"{made} = {restoring}")
        places = tuple([attribute - 1 for attribute in attributes])
        added = self.module.bind(values_added_later(self.table.columns), "added")
        return self.module.bind(places, "places"), added

    def pushed_scan(
        self, plan: PushdownPlan, scope: Scope, between: str, reverse: str, limit: str, *, may_use_columns: bool
    ) -> tuple[str, bool, Scope]:
        """Emit the preparation of a scan whose rows the storage nodes process.

        Args:
            between, reverse: The source of the scan's bounds, and of its argument for the direction.
            limit: The source of the number of rows for which the scan first asks, or "0".

        Returns:
            The source of the call that starts the scan, whether it returns tuples of columns instead of pairs, and
            `scope` with the bindings of a row's weight and partial aggregates.
        """
        pipe, bind, row = self.pipe, self.module.bind, self.row
        added, report = values_added_later(self.table.columns), "None"
        if instrument := pipe.plans.instrument_of(pipe, self.node):
            recorded = f"{bind(plan, 'plan')}, {plan.bound or limit}"
            report = f"{bind(partial, 'partial')}({instrument}.record_pushdown, {recorded})"
        has_columns = (may_use_columns or plan.has_weights) and self.columns() is not None
        if not (has_columns or plan.has_weights):
            pushdown = plan.emit(pipe, plan.template(sorted(plan.tested), added), scope)
            return f"{self.reads}.scan_matching({between}, {pushdown}, {report}{reverse})", False, scope
        attributes = [*self._places] or ([] if plan.partials else [1])  # Rows without any column could not be counted.
        template, scope = plan.template(attributes, added), dict(scope)
        for place, each in enumerate(plan.partials, len(attributes)):
            column, value = self.table.columns[each.attribute - 1], f"{row}[{place}]"
            restore = restorer(column.type, column.fields) if each.role != "count" else None
            scope[each.id] = Binding(value if restore is None else f"{bind(restore, 'restore')}({value})")
        if plan.has_weights:
            width, weight = len(template.places), self.module.fresh("weight")
            self._restored.append(f"{weight} = {row}[{width}] if len({row}) > {width} else 1")
            scope[WEIGHT] = Binding(weight, False)
        arguments = f"{between}, {bind(template, 'pushdown')}, {plan.emit(pipe, template, scope)}, {report}"
        return f"{self.reads}.scan_reduced({arguments})", True, scope

    def _is_first(self, attribute: int) -> bool:
        first = self._filter_columns
        return first is None or any(item.id in first for item, number in self.wanted if number == attribute)

    def _restoring(self, attribute: int, value: str) -> str | None:
        """Return source that converts a column's msgpack value to its SQL value, or None if they are the same."""
        known = self.table.columns[attribute - 1]
        restore: Any = restorer(known.type, known.fields)
        if restore is None:
            return None
        if restore is restore_bounds:  # Ordinary arrays need no call.
            return f"({self.module.bind(restore, 'restore')}({value}) if type({value}) is dict else {value})"
        if attribute in self.node.repeated:
            return f"{self.module.bind(stored_numbers(self.table.storage, attribute), 'numbers')}[{value}]"
        if form_of(known.type) == oids.NUMERIC:  # The restorer would add a call of a Python function to each row.
            number = f"{self.module.bind(Decimal, 'restore')}({value})"
            return number if attribute in self.not_null else f"(None if {value} is None else {number})"
        return f"{self.module.bind(restore, 'restore')}({value})"

    def _restore(self) -> None:
        """Prepare the code that converts the needed columns of an unpacked row, the filter's columns first."""
        row, width = self.row, len(self.table.columns)
        added = self.module.bind(values_added_later(self.table.columns), "added")
        self._restored.append(f"if len({row}) < {width}: {row}.extend({added}[len({row}):])")
        for attribute in dict.fromkeys([attribute for _, attribute in self.wanted if attribute > 0]):
            value = f"{row}[{attribute - 1}]"
            restoring = self._restoring(attribute, value)
            if restoring is not None:
                (self._restored if self._is_first(attribute) else self._restored_later).append(f"{value} = {restoring}")

    @property
    def reads(self) -> str:
        """Return the source of the reader that all scans use, which never shows the statement's own writes."""
        return self.pipe.reader()

    def emit(self, scope: Scope) -> None:
        """Emit the consumer's code for the row and key in the locals `self.row` and `self.key`."""
        found = dict(scope)
        for column, attribute in self.wanted:
            found[column.id] = self._binding(attribute)
        for line in self._restored:
            self.function.line(line)
        self.pipe.restored_later = self._restored_later
        self.consume(found)

    def decode_value(self, value: str) -> None:
        """Emit code that decodes the stored bytes `value` into `self.row`, if the row is needed."""
        self.stored = value
        if self.with_row:
            self.function.line(f"{self.row} = {self.decode}({value})")

    def _binding(self, attribute: int) -> Binding:
        """Return the source of one attribute of the current row. Numbers below 1 are system columns."""
        if attribute in self._places:  # The scan returns a tuple of only the needed columns.
            nullable, place = attribute not in self.not_null, self._places[attribute]
            if attribute in self._made:
                return Binding(self._made[attribute], nullable)
            return Binding(f"{self.row}[{place}]", nullable, self.row, place)
        if attribute > 0:
            return Binding(f"{self.row}[{attribute - 1}]", attribute not in self.not_null, self.row, attribute - 1)

        if attribute == logical.WHOLE_ROW:
            if self.node.layout is None:
                return Binding(self.row, False)
            # A partition or child presents its row in the parent's layout. A child appends its OID and its own row.
            values = ["None" if place < 0 else f"{self.row}[{place}]" for place in self.node.layout]
            if self.table.inherits:
                values += [str(self.table.oid), self.row]
            return Binding(f"[{', '.join(values)}]", False)
        if attribute == logical.ROW_KEY:
            return Binding(self.key, False)
        if attribute == logical.CTID:
            tid = self.module.bind(row_tids.tid_maker(self.table), "tid")
            return Binding(f"{tid}({self.key}, {self.stored})", False)
        if attribute == logical.XMIN:
            version = self.module.bind(operators.row_version, "row_version")
            return Binding(f"{version}(state.context, {self.reads}, {self.key})", False)
        if attribute == logical.TABLEOID:
            return Binding(str(self.table.oid), False)
        if attribute != logical.XMAX:
            raise unsupported("reading the system column cmin or cmax of a table")
        return Binding("0", False)  # Row locks are not stored in rows, so xmax is always 0.


def row_emitter(pipe: Pipeline, node: logical.Scan, needed: Needed, consume: Consume) -> Callable[[str, Scope], None]:
    """Return a function that emits the consumer's loop, given the source of some (key, stored row) pairs."""
    reader, value = _Reader(pipe, node, needed, consume), pipe.module.fresh("v")

    def emit(pairs: str, scope: Scope) -> None:
        with pipe.function.block(f"for {reader.key}, {value} in {pairs}:"):
            reader.decode_value(value)
            reader.emit(scope)

    return emit


class _Keys(_Reader):
    """A reader that only collects row keys, in a dict, in the order in which they are found."""

    def __init__(self, reader: _Reader, found: str) -> None:
        super().__init__(reader.pipe, reader.node, frozenset(), reader.consume)
        self.with_key = True
        self.found = found

    def emit(self, scope: Scope) -> None:
        self.function.line(f"if {self.key} not in {self.found}: {self.found}[{self.key}] = None")


def _union_of_paths(reader: _Reader, path: AccessPath, scope: Scope) -> None:
    """Emit the union of several access paths. It collects the row keys first to remove duplicates."""
    function = reader.function
    reader.pipe.row_goal = None
    keys = _Keys(reader, reader.module.fresh("found"))
    value = reader.module.fresh("v")
    function.line(f"{keys.found} = {{}}")
    spill = reader.pipe.spilled(spilling.spill_table, keys.found)
    with function.spill_when_large(keys.found, keys.key, spill, hashed=True):
        for arm in path.arms:
            _scan_path(keys, arm, scope)
    found = _prefetching_rows(reader, keys.found, "batch") if reader.with_row else keys.found
    with function.loop(reader.key, found):  # Outside `spill_when_large`: a spill would empty the dict mid-loop.
        if reader.with_row:
            function.line(f"{value} = {reader.reads}.get({reader.key})")
            function.line(f"if {value} is None: continue")
            reader.decode_value(value)
        reader.emit(scope)


def _prefetching_rows(reader: _Reader, items: str, keys: str) -> str:
    """Return source that iterates over `items`. For a remote store it prefetches `keys`, the row keys of `batch`."""
    if not reader.module.is_remote:
        return items
    prefetch = reader.module.bind(prefetching.prefetch_keys, "prefetch")
    return reader.pipe.prefetching(items, f"{prefetch}({reader.reads}, {keys})")


def _search(reader: _Reader, path: AccessPath, scope: Scope) -> None:
    """Emit a loop over the candidate rows from an inverted (GIN) index."""
    function, module, pipe = reader.function, reader.module, reader.pipe
    index = path.index
    assert index is not None
    goal, pipe.row_goal = pipe.row_goal, None
    classes = gin.index_classes(index)
    wants = [(item.part, classes[item.part].wants[item.operator]) for item in path.search]
    # The recheck of an indexed expression costs more than the rest of the search, and the index can make it needless.
    decided = {
        condition: f"{module.bind(decides, 'decides')}({pipe.code(item.operand, scope)})"
        for item, condition in zip(path.search, path.conditions, strict=True)
        if (decides := classes[item.part].decides)
        and index.key[item.part].expression
        and ENABLED.skipped_rechecks
        and has_hash(condition)
    }
    row_entries = gin.EXPRESSION_ENTRIES if decided else gin.ROW_ENTRIES
    search = module.bind(gin.Search(reader.table.storage, index.index_id, wants, row_entries), "search")
    operands = "".join([pipe.code(item.operand, scope) + ", " for item in path.search])
    rows = module.bind(prefix(reader.table.storage, 0), "rows_at")
    chunk, keys, value = module.fresh("c"), module.fresh("keys"), module.fresh("v")
    with function.block(f"for {chunk} in {search}({reader.reads}, ({operands})):"):
        proven = pipe.expressions.proven
        for condition, test in decided.items():
            proven[condition] = module.fresh("proven")
            function.line(f"{proven[condition]} = type({chunk}) is {module.bind(gin.Complete, 'Complete')} and {test}")
        function.line(f"{keys} = [*map({rows}.__add__, {chunk})]")
        ahead = READ_AHEAD_ROWS if goal is not None and not module.is_remote else INDEX_CHUNK
        with function.block(f"for {reader.key}, {value} in zip({keys}, {reader.reads}.get_each({keys}, {ahead})):"):
            function.line(f"if {value} is None: continue")
            reader.decode_value(value)
            reader.emit(scope)
        proven.clear()
        function.yield_point()


def _by_distance(reader: _Reader, path: AccessPath, scope: Scope) -> None:
    """Emit a loop over the rows of a spatial index in the order of their distance (`spatial.NearestSearch`)."""
    function, module, pipe = reader.function, reader.module, reader.pipe
    *windows, order = path.search
    assert isinstance(order, DistanceOrder)
    assert path.index is not None
    pipe.row_goal = None
    call = SCALARS[order.distance.signature].call
    distance = call if order.distance.arguments[0] == order.key else lambda value, operand: call(operand, value)
    start = partial(
        spatial.NearestSearch,
        _prefix(reader.table, path) + bytes([order.part]),
        prefix(reader.table.storage, 0),
        (order.key.type, order.operand.type),
        (distance, order.operator),
    )
    overlapped = ", ".join([f"({item.operand.type}, {pipe.code(item.operand, scope)})" for item in windows])
    arguments = f"{reader.reads}, {pipe.code(order.operand, scope)}, [{overlapped}]"
    search, keys, value = (
        function.local(f"{module.bind(start, 'nearest')}({arguments})", "search"),
        *map(module.fresh, "cv"),
    )

    def measure(found: Scope) -> None:
        function.line(f"{search}.measure({candidate.key}, {pipe.code(order.key, found)})")

    def read(rows: _Reader) -> None:
        with function.block(f"for {rows.key}, {value} in zip({keys}, {rows.reads}.get_each({keys}, {INDEX_CHUNK})):"):
            function.line(f"if {value} is None: continue")
            rows.decode_value(value)
            rows.emit(scope)

    candidate = _Reader(pipe, reader.node, references(order.key), measure)
    with function.block(f"for {keys} in {search}.steps():"):
        read(candidate)
        function.line(f"{keys} = {search}.ready()")
        read(reader)
        function.yield_point()


def _prefix(table: Table, path: AccessPath | None) -> bytes:
    """Return the common prefix of the keys that the path reads."""
    return prefix(table.storage, 0 if path is None or path.index is None else path.index.index_id)


def _walk(reader: _Reader, path: AccessPath | None, scope: Scope, bounds: str | None) -> None:
    """Emit a scan of a key range, over rows or over index entries that point to rows."""
    function, module, pipe = reader.function, reader.module, reader.pipe
    if bounds is None:
        start = _prefix(reader.table, path)
        between = f"{module.bind(start, 'low')}, {module.bind(successor(start), 'high')}"
    else:
        between = f"{bounds}[0], {bounds}[1]"
    scan = module.fresh("s")
    goal, pipe.row_goal = pipe.row_goal, None
    indexed = path is not None and path.index is not None
    counters, pipe.count_into = pipe.count_into, []
    chunk = whole = str(INDEX_CHUNK if indexed and not module.is_remote else CHUNK)
    if goal is not None:
        chunk = module.fresh("size")
        function.line(f"{chunk} = {FIRST_CHUNK if goal == SOME else f'{goal} if 0 < {goal} < {whole} else {whole}'}")
    is_repeated = ENABLED.shared_yields and path is not None and (has_list(path) or bool(references(_bounding(path))))

    def emit() -> None:
        if is_repeated:
            function.count_shared_work(ROW_WORK)
        reader.emit(scope)

    if is_repeated:
        function.count_shared_work(RANGE_WORK)
    reverse = ", reverse=True" if path is not None and path.reverse else ""
    if pipe.pushdown is not None:
        pushed, pipe.pushdown = pipe.pushdown, None
        assert pushed.scan is reader.node
        takes_all = goal is None and (path is None or not (reverse or function.may_stop))
        limit = "0" if goal is None else chunk
        opening, has_columns, scope = reader.pushed_scan(
            pushed, scope, between, reverse, limit, may_use_columns=takes_all
        )
    # If only a few rows are needed, read by row: a columnar read decodes a whole page.
    elif path is None and bounds is None and goal is None and (columns := reader.columns()) is not None:
        opening, has_columns = f"{reader.reads}.scan_columns({between}, {', '.join(columns)})", True
    else:
        is_joined = is_repeated and goal is None and not (function.may_stop or reverse)
        opening, has_columns = f"{reader.reads}.{'scan_joined' if is_joined else 'scan'}({between}{reverse})", False
    # Metering a whole batch is faster, but would count rows that a loop which stops early never reaches.
    fetch = "fetch" if goal is None and not function.may_stop else "each"
    is_counting = bool(counters) and not (reader.with_row or reader.with_key)
    is_counted = is_counting and not indexed and bounds is None
    if is_counted:
        known = function.local(f"{reader.reads}.count_rows({reader.table.storage})", "n")
        function.line(f"if {known} is not None: {' = '.join(counters)} = {counters[0]} + {known}")
        function.line(f"{scan} = {opening} if {known} is None else None")
    else:
        function.line(f"{scan} = {opening}")
    with function.block(f"while {scan} is not None and not {scan}.done:" if is_counted else f"while not {scan}.done:"):
        if has_columns:
            with function.block(f"for {reader.row} in {scan}.fetch():"):
                emit()
        elif is_counting:
            count = function.local(f"len({scan}.fetch(1024))", "n")
            function.line(f"{' = '.join(counters)} = {counters[0]} + {count}")
            if is_repeated:
                function.count_shared_work(count)
        elif indexed and reader.with_row:
            value = module.fresh("v")
            rows = module.bind(prefix(reader.table.storage, 0), "rows_at")
            ahead = 0 if goal is None or module.is_remote else READ_AHEAD_ROWS
            arguments = f"{chunk}, {rows}, {reader.reads}.peek_each, {ahead}"
            with function.block(f"for {reader.key}, {value} in {scan}.{fetch}_indexed({arguments}):"):
                function.line(f"if {value} is None: continue")
                reader.decode_value(value)
                emit()
        elif indexed:
            entry = module.fresh("e")
            rows = module.bind(prefix(reader.table.storage, 0), "rows_at")
            with function.block(f"for _, {entry} in {scan}.{fetch}({chunk}):"):
                if reader.with_key:
                    function.line(f"{reader.key} = {rows} + {entry}")
                emit()
        else:
            value = module.fresh("v")
            with function.block(f"for {reader.key}, {value} in {scan}.{fetch}({chunk}):"):
                reader.decode_value(value)
                emit()
        if goal is not None:  # More rows are needed, because filters or joins dropped some.
            function.line(f"if {chunk} < {whole}: {chunk} *= 2")
        if is_repeated:
            function.shared_yield_point(f"not {scan}.done")
        else:
            function.yield_point()


def _each(reader: _Reader, path: AccessPath, scope: Scope) -> None:
    """Emit one lookup per distinct value of IN (…) or = ANY (array)."""
    function, module, pipe = reader.function, reader.module, reader.pipe
    if path.many is not None:
        items = pipe.expressions.tuple_of(path.many, scope)
    else:
        assert path.many_array is not None
        items = f"{module.bind(flattened, 'flattened')}({pipe.code(path.many_array, scope)})"
    if type(path) is TidPath:
        _by_tids(reader, path, scope, items)
        return
    column = path.key[len(path.equals)]
    if path.convert is not None:
        items = _converted(pipe, key_conversions.equal_keys, path.convert, items)
    fitting = module.bind(key_ranges.distinct_lookup_values, "distinct_lookup_values")
    key = module.bind(hash_key(column.type), "hash_key") if hash_key(column.type) is not None else "None"
    item = module.fresh("i")
    items = f"{fitting}({items}, {column.type}, {key})"
    if path.sorts_list:
        items = f"sorted({items}, key={module.bind(column_encoder(column), 'encode')}, reverse={path.reverse})"
    if module.is_remote and is_repeatable(_bounding(path)):
        wanted = f"[*map(lambda {item}: {_wanted(pipe, reader.table, path, scope, (item,))}, batch)]"
        takes_all = pipe.row_goal is None and not function.may_stop
        call = _prefetch_call(pipe, path, wanted, with_rows=reader.with_row, takes_all=takes_all)
        items = pipe.prefetching(items, call)
    with function.block(f"for {item} in {items}:"):
        _one(reader, path, scope, (item,))
        function.counted_yield_point("8")


def _by_tids(reader: _Reader, path: TidPath, scope: Scope, items: str) -> None:
    """Emit a scan of the key ranges that the tids `items` point to, which passes the rows that have such a ctid."""
    function, module, consume = reader.function, reader.module, reader.consume
    wanted = function.local(f"{module.bind(row_tids.distinct, 'distinct')}({items})", "tids")
    if _is_known(path.many or path.many_array):
        function.line(f"{module.bind(row_tids.check_lookups, 'check_lookups')}({wanted})")

    def if_wanted(found: Scope) -> None:
        tid = module.bind(row_tids.tid_maker(reader.table), "tid")
        with function.block(f"if {tid}({reader.key}, {reader.stored}) in {wanted}:"):
            consume(found)

    reader.with_key, reader.consume = True, if_wanted
    find = row_tids.range_finder(reader.table, path.primary_index, path.primary_key)
    bounds, ranges = module.fresh("b"), f"{module.bind(find, 'tid_ranges')}({reader.reads}, {wanted})"
    if module.is_remote:
        call = _prefetch_call(reader.pipe, path, "batch", with_rows=False, takes_all=False)
        ranges = reader.pipe.prefetching(ranges, call)
    with function.block(f"for {bounds} in {ranges}:"):
        _walk(reader, path, scope, bounds)
        function.counted_yield_point("8")
    reader.consume = consume


def _bounding(path: AccessPath) -> object:
    """Return the expressions, other than a list of values, from which the key or range of a lookup is computed."""
    return path.equals, path.low, path.high


def _wanted(pipe: Pipeline, table: Table, path: AccessPath, scope: Scope, extra: tuple[str, ...] = ()) -> str:
    """Return the source of the key or the key range that `_one` reads, which is None if it reads nothing."""
    names, tests = _key_values(pipe, path, scope)
    names.extend(extra)
    if _is_point(path):
        maker = key_ranges.key_maker(_prefix(table, path), path.key)
        code = f"{pipe.module.bind(maker, 'make_key')}({', '.join(names)})"
    else:
        code = _range_code(pipe, table, path, scope, names)
    return f"({code} if {' and '.join(tests)} else None)" if tests else code


def _prefetch_call(pipe: Pipeline, path: AccessPath, wanted: str, *, with_rows: bool, takes_all: bool) -> str:
    """Return the source of the call that prefetches `wanted`, a list of the values of `_wanted`."""
    arguments = f"{pipe.reader()}, {wanted}, with_rows={with_rows and path.index is not None}"
    if _is_point(path):
        return f"{pipe.module.bind(prefetching.prefetch_keys, 'prefetch')}({arguments})"
    arguments += f", reverse={path.reverse}, takes_all={takes_all}"
    return f"{pipe.module.bind(prefetching.prefetch_ranges, 'prefetch')}({arguments})"


def lookup_of_join(
    pipe: Pipeline, inner: logical.Plan, outer_ids: Needed, *, takes_all: bool = False
) -> Derived | None:
    """Return how to prefetch for a nested loop's inner side, or None unless it is one lookup per outer row.

    Args:
        takes_all: The consumer takes every row of `inner`.
    """
    while isinstance(inner, logical.Filter | logical.Project | logical.Limit | logical.Sort | logical.Aggregate):
        if not isinstance(inner, logical.Filter | logical.Project):
            takes_all = type(inner) in (logical.Sort, logical.Aggregate)
        inner = inner.input
    if not isinstance(inner, logical.Scan) or not isinstance(inner.path, AccessPath):
        return None
    table, path = inner.table, inner.path
    if path.arms or path.search or path.full or has_list(path):
        return None
    if not is_repeatable(_bounding(path)) or outer_ids.isdisjoint(references(_bounding(path))):
        return None
    return Derived(
        _bounding(path),
        lambda ahead, row: ahead.attempted(lambda: _wanted(ahead, table, path, row)),
        lambda wanted: _prefetch_call(pipe, path, wanted, with_rows=True, takes_all=takes_all),
    )


def has_list(path: AccessPath) -> bool:
    """Check whether the path makes one lookup for each value of IN (…) or = ANY (array)."""
    return path.many is not None or path.many_array is not None


def _is_point(path: AccessPath) -> bool:
    """Check whether each lookup has values for all columns of a unique key."""
    is_complete = len(path.equals) + has_list(path) == len(path.key)
    return path.unique and is_complete and path.low is None and path.high is None and path.prefix is None


def finds_one_row(path: AccessPath) -> bool:
    """Check whether a scan along this path is a single lookup of a unique key."""
    return _is_point(path) and not (path.arms or path.search or path.full or has_list(path))


def _one(reader: _Reader, path: AccessPath, scope: Scope, extra: tuple[str, ...]) -> None:
    """Emit the lookup for one set of key values: a point read for a full unique key, otherwise a range."""
    names, tests = _key_values(reader.pipe, path, scope)
    names.extend(extra)
    with reader.function.only_if(" and ".join(tests)):
        if not _is_point(path):
            bounds = reader.function.local(_range_code(reader.pipe, reader.table, path, scope, names), "b")
            with reader.function.block(f"if {bounds} is not None:"):
                _walk(reader, path, scope, bounds)
        elif path.index is None:
            _row_point(reader, path, scope, names)
        elif reader.with_row and _has_hints(path) and not (reader.module.is_remote and _is_joined(path)):
            _hinted_point(reader, path, scope, names[0])
        else:
            _entry_point(reader, path, scope, names)


def _key_values(pipe: Pipeline, path: AccessPath, scope: Scope) -> tuple[list[str], list[str]]:
    """Emit the values of the leading key columns. Return their names, and the tests that they can match a row."""
    names: list[str] = []
    tests: list[str] = []
    for column, expression in zip(path.key, path.equals, strict=False):
        if expression is None:
            names.append("None")
            continue
        binding = pipe.value(expression, scope)
        name = binding.code
        if not name.isidentifier() or name in ("None", "True", "False"):
            name = pipe.function.local(name)
        names.append(name)
        if binding.nullable:
            tests.append(f"{name} is not None")
        if column.type != expression.type and column.type in key_ranges.INTEGER_RANGES:
            low, high = key_ranges.INTEGER_RANGES[column.type]
            tests.append(f"{low} <= {name} <= {high}")
    return names, tests


def _is_joined(path: AccessPath) -> bool:
    """Check whether the lookup keys come from other rows or from a list, so that rows are worth caching.

    A single row selected by a parameter can be any of millions, and is not worth caching.
    """
    return has_list(path) or bool(references(path.equals))


def _getter(path: AccessPath) -> str:
    return "get_joined" if _is_joined(path) else "get"


def _row_point(reader: _Reader, path: AccessPath, scope: Scope, names: list[str]) -> None:
    function, module = reader.function, reader.module
    packer = key_ranges.integer_packer(path.key[0]) if len(path.key) == 1 else None
    if packer is not None:
        pack, bias = packer
        key = f"{module.bind(pack, 'pack')}({reader.table.storage}, 0, {names[0]} + {bias})"
    else:
        maker = key_ranges.key_maker(prefix(reader.table.storage, 0), path.key)
        key = f"{module.bind(maker, 'make_key')}({', '.join(names)})"
    if reader.with_key:
        function.line(f"{reader.key} = {key}")
        key = reader.key
    value = function.local(f"{reader.reads}.{_getter(path)}({key})", "v")
    with function.block(f"if {value} is not None:"):
        reader.decode_value(value)
        reader.emit(scope)


def _has_hints(path: AccessPath) -> bool:
    is_integer = len(path.key) == 1 and path.key[0].type in _SIGNED and path.equals != (None,)
    return is_integer and path.index is not None and path.index.primary and ENABLED.row_hints


def _hinted_point(reader: _Reader, path: AccessPath, scope: Scope, number: str) -> None:
    function, module = reader.function, reader.module
    assert path.index is not None
    decode = module.names[reader.decode]
    find = row_hints.row_finder(reader.table, path.index, path.key[0], decode, is_joined=_is_joined(path))
    found = function.local(f"{module.bind(find, 'find_row')}({reader.reads}, {number})", "f")
    with function.block(f"if {found} is not None:"):
        function.line(f"{reader.key}, {reader.row} = {found}")
        reader.stored = f"{reader.reads}.peek({reader.key})"
        reader.emit(scope)


def _entry_point(reader: _Reader, path: AccessPath, scope: Scope, names: list[str]) -> None:
    function, module = reader.function, reader.module
    maker = key_ranges.key_maker(_prefix(reader.table, path), path.key)
    entry, value, get = module.fresh("e"), module.fresh("v"), _getter(path)
    function.line(f"{entry} = {reader.reads}.{get}({module.bind(maker, 'make_key')}({', '.join(names)}))")
    with function.block(f"if {entry} is not None:"):
        rows = module.bind(prefix(reader.table.storage, 0), "rows_at")
        function.line(f"{reader.key} = {rows} + {entry}")
        if not reader.with_row:
            reader.emit(scope)
            return
        function.line(f"{value} = {reader.reads}.{get}({reader.key})")
        with function.block(f"if {value} is not None:"):
            reader.decode_value(value)
            reader.emit(scope)


def _range_code(pipe: Pipeline, table: Table, path: AccessPath, scope: Scope, names: list[str]) -> str:
    """Return the source of the (low, high) key range of a lookup, which is None if the range is empty."""
    start = _prefix(table, path)
    count = len(names)
    is_pattern = path.low is not None and path.low.convert in key_conversions.OF_PATTERNS.values()
    if path.prefix is not None or (is_pattern and path.key[count].collator is not None):
        maker = key_ranges.prefix_range_maker(start, path.key, count, path.prefix)
    else:
        includes_low, includes_high = [None if bound is None else bound.inclusive for bound in (path.low, path.high)]
        maker = key_ranges.range_maker(start, path.key, count, includes_low, includes_high, path.not_null)
    low = _bound(pipe, path.low, key_conversions.lowest_key, scope)
    high = _bound(pipe, path.high, key_conversions.highest_key, scope)
    values = f"({', '.join(names)},)" if names else "()"
    arguments = [values, low, high]
    if any(bound is not None and bound.following for bound in (path.low, path.high)):
        for bound in (path.low, path.high):
            arguments.append(pipe.expressions.tuple_of(() if bound is None else bound.following, scope))
    return f"{pipe.module.bind(maker, 'key_range')}({', '.join(arguments)})"


def _bound(pipe: Pipeline, bound: Bound | None, pick: Callable[..., Any], scope: Scope) -> str:
    if bound is None:
        return "None"
    code = pipe.code(bound.value, scope)
    return code if bound.convert is None else _converted(pipe, pick, bound.convert, code)


def _converted(pipe: Pipeline, pick: Callable[..., Any], convert: Conversion, code: str) -> str:
    bind = pipe.module.bind
    return f"{bind(pick, pick.__name__)}({bind(convert, 'convert')}, {pipe.function.need('context')}, {code})"


PRODUCERS: dict[type, Any] = {logical.Scan: produce_scan}
