"""Conversion of a compiled plan to EXPLAIN's tree: nested dictionaries with the keys of FORMAT JSON.

The tree shows the plan that actually runs. Filters appear as properties of their input node, projections are omitted,
and the build side of a hash join appears under a Hash node. Costs and widths are the planner's rough estimates, in
arbitrary units. Every scan must appear, because the MCP server learns from the tree which relations a statement reads.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from frontend.evaluation.context import PLAIN_CONTEXT
from frontend.sql.explain.expressions import ExpressionFormatter, function_name
from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import (
    AccessPath,
    ColumnarScan,
    DistanceOrder,
    HashJoin,
    HashLookup,
    NestedLoop,
    OneTimeFilter,
    OrderedAggregate,
    PresortedSort,
    TidPath,
    VirtualPath,
    recheck_conditions,
)
from frontend.sql.plan.vector_search import VectorScan, VectorSearch
from frontend.sql.plan.walk import conjunction, conjuncts
from frontend.sql.planner.optimizer import Planner
from frontend.sql.planner.partitions import expanded
from frontend.types.pg_type import pg_type_rows

if TYPE_CHECKING:
    from frontend.evaluation.context import Context
    from frontend.sql.compiler.plan import CompiledPlan
    from frontend.sql.compiler.pushdown import PushdownPlan
    from frontend.sql.executor.instrumentation import Instrument
    from frontend.sql.executor.state import ExecutionState
    from storage.catalog.catalog import Catalog

Node = dict[str, Any]

_MODIFICATIONS = (logical.Insert, logical.Update, logical.Delete, logical.Merge)
_BLOCK_BYTES_LOG2 = 13


class PlanDescriber:
    """Builds the EXPLAIN tree (`root`) of one plan, including run-time statistics for ANALYZE.

    Args:
        statistics: Table statistics for the estimates.
        context: Supplies the output formats of constants.
        is_verbose: Include schemas, output columns and qualified names.
        state: The execution state of the ANALYZE run, for which the plan was compiled with instrumentation.
    """

    def __init__(
        self,
        compiled: CompiledPlan,
        catalog: Catalog | None,
        statistics: Any,
        *,
        context: Context = PLAIN_CONTEXT,
        is_verbose: bool = False,
        state: ExecutionState | None = None,
    ) -> None:
        plan = compiled.statement.plan
        self._compiled, self._context, self._state = compiled, context, state
        self._places = compiled.instruments
        self._instruments: list[Instrument] | None = state.instruments if state is not None else None
        self._catalog = catalog
        self._is_verbose = is_verbose
        self._planner = Planner(catalog, statistics)
        self._planner.learn(plan)
        self._texts = ExpressionFormatter(plan, catalog, context, is_verbose)
        self._cte_names = {item.id: item.name for item in walk.walk(plan) if isinstance(item, logical.CteDefinition)}
        self._work_tables: set[int] = set()
        self._shown: set[int] = set()  # id() of the subqueries' plans; a bitmap scan and its recheck share them
        self._given: dict[int, int] = {}  # total rows over all loops, by id() of the node's dictionary
        for instrument in self._instruments or ():
            instrument.finish_loop()
        self.root = self._node(plan)

    # ── nodes ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _node(self, plan: logical.Plan) -> Node:
        """Describe a plan node and its children, skipping nodes that only pass rows through."""
        # PostgreSQL has no nodes for projections and filters, which are properties of the node below them.
        if isinstance(plan, logical.Project) and not isinstance(plan.input, logical.OneRow):
            inner = self._node(plan.input)
            if self._is_verbose:
                inner["Output"] = [self._texts.output(item) for item in plan.expressions]
            self._add_subplans(inner, plan.expressions)
            return inner
        if isinstance(plan, logical.Filter) and isinstance(plan.input, logical.PartitionedScan):
            return self._node(expanded(plan.input, conjuncts(plan.condition)))
        if isinstance(plan, logical.Filter):
            return self._filter(plan)
        # Nor has it a counterpart for these wrappers, or for a sort whose input is already in order.
        is_sorted = isinstance(plan, PresortedSort) and plan.presorted == len(plan.keys)
        if is_sorted or isinstance(plan, VectorSearch | logical.Concealed):
            return self._node(next(walk.inputs_of(plan)))
        if isinstance(plan, logical.With):
            return self._with(plan)

        # Any other node is shown. Its children are put back last, after the estimates and measurements.
        found = self._describe(plan)
        children = found.pop("Plans", [])
        cost = self._planner.cost(plan)
        returns = plan.columns or not isinstance(plan, _MODIFICATIONS)
        found["Startup Cost"] = round(cost.startup, 2)
        found["Total Cost"] = round(cost.total, 2)
        found["Plan Rows"] = max(round(self._planner.rows(plan)), 1) if returns else 0
        found["Plan Width"] = _width_of(plan.columns)
        self._add_actuals(found, plan)
        if self._is_verbose and plan.columns:
            made = plan.expressions if isinstance(plan, logical.Project) else ()
            found["Output"] = [self._texts.output(item) for item in made] or [
                self._texts.output_column(column) for column in plan.columns
            ]
        found["Plans"] = children
        self._add_subplans(found, tuple(walk.expressions_of(plan)))
        if not found["Plans"]:
            del found["Plans"]
        return found

    def _filter(self, plan: logical.Filter) -> Node:
        """Describe a filter as a property of its input node."""
        inner = self._node(plan.input)
        below = plan.input
        while isinstance(below, logical.Filter | logical.Concealed):
            below = below.input
        own = walk.produced_columns(below) if isinstance(below, _NAMED) else frozenset()
        condition = conjunction(
            [part for part in conjuncts(plan.condition) if part not in recheck_conditions(plan.input)]
        )
        if condition is not None:
            text = self._texts.condition(condition, own)
            inner["Filter"] = f"({inner['Filter']} AND {text})" if "Filter" in inner else text
        read, loops = inner.get("Actual Rows"), inner.get("Actual Loops")
        instrument = self._instrument(plan)
        if instrument is not None and read is not None and loops:
            reason = "Index Recheck" if condition is None else "Filter"
            self._add_actuals(inner, plan, loops=loops)
            removed = f"Rows Removed by {reason}"
            inner[removed] = max(read - inner["Actual Rows"], 0) + inner.get(removed, 0)
        inner["Plan Rows"] = max(round(self._planner.rows(plan)), 1)
        self._add_subplans(inner, (plan.condition,))
        return inner

    def _instrument(self, plan: logical.Plan) -> Instrument | None:
        place = self._places.get(id(plan))
        return None if self._instruments is None or place is None else self._instruments[place]

    def _add_actuals(self, node: Node, plan: logical.Plan, loops: int = 0) -> None:
        """Add the node's actual times and rows, averaged per loop as in PostgreSQL."""
        if self._instruments is None:
            return
        instrument = self._instrument(plan)
        loops = loops or (instrument.loops if instrument is not None else 0)
        if instrument is None or not loops:
            node.update({"Actual Startup Time": 0.0, "Actual Total Time": 0.0, "Actual Rows": 0, "Actual Loops": 0})
            return
        node["Actual Startup Time"] = round(instrument.startup_seconds * 1000 / loops, 3)
        node["Actual Total Time"] = round(instrument.total_seconds * 1000 / loops, 3)
        node["Actual Rows"] = round(instrument.rows / loops)
        self._given[id(node)] = instrument.rows
        node["Actual Loops"] = loops

    def _add_subplans(self, node: Node, expressions: tuple[logical.Expression, ...]) -> None:
        for item in walk.walk_local(expressions):
            if isinstance(item, walk.SUBQUERIES) and id(item.plan) not in self._shown:
                self._shown.add(id(item.plan))
                number = self._texts.subplan(item)
                is_repeated = walk.free_columns(item.plan) or isinstance(item, logical.QuantifiedSubquery)
                kind = "SubPlan" if is_repeated else "InitPlan"
                name = f"{kind} {number}" + (f" (returns ${number - 1})" if kind == "InitPlan" else "")
                child = {**self._node(item.plan), "Parent Relationship": kind, "Subplan Name": name}
                plans = node.setdefault("Plans", [])
                first = [plan.get("Parent Relationship") for plan in plans].count("InitPlan")
                plans.insert(first if kind == "InitPlan" else len(plans), child)

    def _with(self, plan: logical.With) -> Node:
        body = self._node(plan.body)
        tables = []
        for cte in plan.ctes:
            child = self._node(cte.plan) if cte.recursive_step is None else self._recursive(cte)
            tables.append({**child, "Parent Relationship": "InitPlan", "Subplan Name": f"CTE {cte.name}"})
        body["Plans"] = [*tables, *body.get("Plans", [])]
        return body

    def _recursive(self, cte: logical.CteDefinition) -> Node:
        assert cte.recursive_step is not None
        self._work_tables.add(cte.id)
        sides = [_as(self._node(cte.plan), "Outer"), _as(self._node(cte.recursive_step), "Inner")]
        self._work_tables.discard(cte.id)
        return {"Node Type": "Recursive Union", **self._together(sides), "Plans": sides}

    # ── node types ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _describe(self, plan: logical.Plan) -> Node:
        """Return a node's type, its own properties and its children, under PostgreSQL's names where possible."""
        if isinstance(plan, logical.Scan):
            return self._scan(plan) | self._pushdown(plan)
        if isinstance(plan, OneTimeFilter):
            text = self._texts.condition(plan.condition)
            return {"Node Type": "Result", "One-Time Filter": text, "Plans": self._children(plan.input)}
        if isinstance(plan, HashJoin):
            return self._hash_join(plan)
        if isinstance(plan, HashLookup):
            joined = self._hash_condition(plan.keys, plan.values, walk.produced_columns(plan))
            return {"Node Type": "Hash Lookup", "Hash Cond": joined, "Plans": self._children(plan.input)}
        if isinstance(plan, NestedLoop):
            return self._nested_loop(plan)
        if isinstance(plan, logical.Aggregate):
            return self._aggregate(plan)
        if isinstance(plan, logical.Sort):
            return self._sort(plan)
        if isinstance(plan, logical.SetOperation):
            return self._set_operation(plan)
        if isinstance(plan, logical.Append):
            return {"Node Type": "Append", "Plans": [_as(self._node(arm), "Member") for arm in plan.arms]}
        # PostgreSQL shows a hashed DISTINCT as an aggregate.
        if isinstance(plan, logical.Distinct) and plan.on is None:
            keys = [self._texts.output_column(column) for column in plan.columns]
            return {**_HASHED, "Group Key": keys, "Plans": self._children(plan.input)}
        if isinstance(plan, logical.CteScan):
            kind = "WorkTable Scan" if plan.cte in self._work_tables else "CTE Scan"
            return {"Node Type": kind, "CTE Name": self._cte_names.get(plan.cte, plan.alias), "Alias": plan.alias}
        if isinstance(plan, logical.FunctionScan):
            call = plan.calls[0]
            signature = getattr(call, "signature", "")
            name = function_name(signature) or plan.alias
            return {"Node Type": "Function Scan", "Function Name": name, "Alias": plan.alias}
        if isinstance(plan, logical.VirtualScan):
            return self._virtual_scan(plan)
        if isinstance(plan, ColumnarScan):
            return self._columnar_scan(plan)
        if isinstance(plan, logical.Join):  # Only a columnar scan still contains logical joins.
            found: Node = {"Node Type": "Columnar Join", "Join Type": plan.kind.capitalize()}
            self._add_join_filter(found, plan, plan.condition)
            return {**found, "Plans": [*self._children(plan.left), _as(self._node(plan.right), "Inner")]}
        if isinstance(plan, logical.PartitionedScan):
            # A partitioned table without partitions has no rows to scan.
            return self._describe(expanded(plan, ())) if plan.leaves else {"Node Type": "Result"}
        if isinstance(plan, logical.Values):
            return {"Node Type": "Values Scan", "Alias": "*VALUES*"}
        if isinstance(plan, logical.OneRow) or (
            isinstance(plan, logical.Project) and isinstance(plan.input, logical.OneRow)
        ):
            return {"Node Type": "Result"}
        if isinstance(plan, _MODIFICATIONS):
            return self._modification(plan)

        # The remaining nodes have no properties to show, and most have the same name as in PostgreSQL.
        name = {"Window": "WindowAgg", "PresortedWindow": "WindowAgg", "Distinct": "Unique"}.get(
            type(plan).__name__, type(plan).__name__
        )
        return {"Node Type": name, "Plans": self._children(*walk.inputs_of(plan))}

    def _columnar_scan(self, plan: ColumnarScan) -> Node:
        """Describe DuckDB's part by its logical plan. DuckDB chooses its own join order and methods."""
        part = replace(self._compiled, statement=replace(self._compiled.statement, plan=plan.plan))
        statistics, context = self._planner.statistics, self._context
        below = PlanDescriber(part, self._catalog, statistics, context=context, is_verbose=self._is_verbose).root
        found: Node = {"Node Type": "Custom Scan", "Custom Plan Provider": "DuckDB", "Plans": [_as(below, "Outer")]}
        if self._state is not None:
            found["DuckDB Time"] = round(self._state.parameters[plan.slot].cpu_seconds * 1000, 3)
        return found

    def _children(self, *inputs: logical.Plan) -> list[Node]:
        return [_as(self._node(item), "Outer") for item in inputs]

    def _hash_condition(
        self, keys: Sequence[logical.Expression], values: Sequence[logical.Expression], own: frozenset[int]
    ) -> str:
        text = self._texts.condition
        return _joined([f"({text(key, own)} = {text(value)})" for key, value in zip(keys, values, strict=True)])

    def _hash_join(self, plan: HashJoin) -> Node:
        total = round(self._planner.cost(plan.right).total, 2)
        build: Node = {
            "Node Type": "Hash",
            "Parent Relationship": "Inner",
            "Startup Cost": total,
            "Total Cost": total,
            "Plan Rows": max(round(self._planner.rows(plan.right)), 1),
            "Plan Width": _width_of(plan.right.columns),
            "Plans": self._children(plan.right),
        }
        self._add_actuals(build, plan.right)
        self._add_memory(build, plan)
        found: Node = {
            "Node Type": "Hash Join",
            "Join Type": plan.kind.capitalize(),
            "Hash Cond": self._hash_condition(plan.left_keys, plan.right_keys, frozenset()),
            "Plans": [*self._children(plan.left), build],
        }
        self._add_join_filter(found, plan, plan.residual)
        return found

    def _nested_loop(self, plan: NestedLoop) -> Node:
        (left,) = self._children(plan.left)
        right = _as(self._node(plan.right), "Inner")
        if not plan.lateral:
            figures = {key: value for key, value in right.items() if key.startswith(("Startup", "Total", "Plan "))}
            right = {
                "Node Type": "Materialize",
                "Parent Relationship": "Inner",
                **figures,
                "Plans": [_as(right, "Outer")],
            }
            if self._instruments is not None:
                inner = right["Plans"][0]
                loops = left["Actual Rows"] * left["Actual Loops"]
                share = max(loops, 1)
                right["Actual Startup Time"] = round(inner["Actual Startup Time"] / share, 3)
                right["Actual Total Time"] = round(inner["Actual Total Time"] / share, 3)
                right["Actual Rows"], right["Actual Loops"] = inner["Actual Rows"], loops
        found = {"Node Type": "Nested Loop", "Join Type": plan.kind.capitalize(), "Plans": [left, right]}
        self._add_join_filter(found, plan, plan.condition)
        return found

    def _add_join_filter(
        self, node: Node, plan: HashJoin | NestedLoop | logical.Join, condition: logical.Expression | None
    ) -> None:
        if condition is None:
            return
        node["Join Filter"] = self._texts.condition(condition)
        instrument = self._instrument(plan)
        if instrument is not None and instrument.loops and plan.kind not in ("right", "full"):
            node["Rows Removed by Join Filter"] = round(instrument.removed / instrument.loops)

    def _aggregate(self, plan: logical.Aggregate) -> Node:
        keys = [self._texts.condition(key) for key in plan.keys]
        if isinstance(plan, OrderedAggregate):
            strategy = "Sorted"
        else:
            strategy = "Hashed" if keys else "Plain"
        found: Node = {"Node Type": "Aggregate", "Strategy": strategy, "Partial Mode": "Simple"}
        if plan.grouping_sets is not None:
            chosen = [", ".join([keys[place] for place in places]) for places in plan.grouping_sets]
            found["Group Key"] = [f"({each})" if "," in each or not each else each for each in chosen]
        elif keys:
            found["Group Key"] = keys
        found["Plans"] = self._children(plan.input)
        self._add_memory(found, plan)
        return found

    def _sort(self, plan: logical.Sort) -> Node:
        found: Node = {"Node Type": "Sort", "Sort Key": [self._texts.sort_key(key) for key in plan.keys]}
        if isinstance(plan, PresortedSort):
            found["Node Type"] = "Incremental Sort"
            found["Presorted Key"] = found["Sort Key"][: plan.presorted]
        found["Plans"] = self._children(plan.input)
        instrument = self._instrument(plan)
        if instrument is not None and instrument.memory is not None:
            memory = instrument.memory
            found["Sort Method"] = memory.method
            found["Sort Space Used"] = memory.disk or memory.memory
            found["Sort Space Type"] = "Disk" if memory.disk else "Memory"
            found["Temp Written Blocks"] = _blocks(memory.disk)
        return found

    def _add_memory(self, node: Node, plan: logical.Plan) -> None:
        """Add the memory and disk usage of the node's hash table."""
        instrument = self._instrument(plan)
        if instrument is not None and instrument.memory is not None:
            node["Peak Memory Usage"] = instrument.memory.memory
            node["Disk Usage"] = instrument.memory.disk
            node["Temp Written Blocks"] = _blocks(instrument.memory.disk)

    def _set_operation(self, plan: logical.SetOperation) -> Node:
        sides = [_as(self._node(side), "Member") for side in (plan.left, plan.right)]
        if plan.operation != "union":
            command = plan.operation.capitalize() + (" All" if plan.all else "")
            return {"Node Type": "SetOp", "Strategy": "Hashed", "Command": command, "Plans": sides}
        if plan.all:
            return {"Node Type": "Append", "Plans": sides}
        append = {"Node Type": "Append", "Parent Relationship": "Outer", **self._together(sides), "Plans": sides}
        keys = [self._texts.output_column(column) for column in plan.left.columns]
        return {**_HASHED, "Group Key": keys, "Plans": [append]}

    def _together(self, sides: Sequence[Node]) -> Node:
        """Return the combined estimates and actual statistics for a node that concatenates `sides`."""
        found: Node = {
            "Startup Cost": sides[0]["Startup Cost"],
            "Total Cost": round(sum([side["Total Cost"] for side in sides]), 2),
            "Plan Rows": sum([side["Plan Rows"] for side in sides]),
            "Plan Width": sides[0]["Plan Width"],
        }
        if all("Actual Loops" in side for side in sides):
            found["Actual Startup Time"] = sides[0]["Actual Startup Time"]
            found["Actual Total Time"] = round(
                sum([side["Actual Total Time"] * side["Actual Loops"] for side in sides]), 3
            )
            found["Actual Rows"] = sum([self._given.get(id(side), 0) for side in sides])
            found["Actual Loops"] = sides[0]["Actual Loops"]
        return found

    def _modification(self, plan: Any) -> Node:
        found: Node = {
            "Node Type": "ModifyTable",
            "Operation": type(plan).__name__,
            "Relation Name": plan.target.table.name,
            "Alias": plan.target.table.name,
            "Plans": self._children(plan.source),
        }
        if isinstance(plan, logical.Insert) and plan.on_conflict is not None:
            found["Conflict Resolution"] = "NOTHING" if plan.on_conflict.assignments is None else "UPDATE"
            if plan.on_conflict.arbiters and self._catalog is not None:
                found["Conflict Arbiter Indexes"] = [
                    self._catalog.objects[oid].name for oid in plan.on_conflict.arbiters
                ]
        return found

    # ── scans ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def _scan(self, plan: logical.Scan) -> Node:
        """Describe a table scan as the PostgreSQL node that is closest to its access path."""
        path = plan.path
        found: Node = {"Node Type": "Seq Scan", "Relation Name": plan.table.name}
        schema = None if self._catalog is None else self._catalog.objects.get(plan.table.schema)
        if self._is_verbose and schema is not None:
            found["Schema"] = schema.name
        found["Alias"] = plan.alias or plan.table.name

        # The rows are stored in primary key order, so reading all of them forward is a sequential scan.
        if not isinstance(path, AccessPath) or (path.full and path.index is None and not path.reverse):
            return found
        if isinstance(path, TidPath):
            return found | {"Node Type": "Tid Scan", "TID Cond": self._all_of(plan, path.conditions)}

        # Inverted indexes and unions of paths collect row keys first, like a bitmap scan. A search by distance does
        # not.
        order = next((item for item in path.search if isinstance(item, DistanceOrder)), None)
        if (path.search or path.arms) and order is None:
            condition = self._all_of(plan, path.conditions)
            plans = [self._bitmap(plan, path)]
            return found | {"Node Type": "Bitmap Heap Scan", "Recheck Cond": condition, "Plans": plans}

        found["Node Type"] = "Index Scan"
        found["Scan Direction"] = "Backward" if path.reverse else "Forward"
        found["Index Name"] = path.index.name if path.index is not None else self._primary_name(plan)
        if path.conditions:
            found["Index Cond"] = self._all_of(plan, path.conditions)
        if isinstance(plan, VectorScan):
            found["Order By"] = self._texts.condition(plan.distance, walk.produced_columns(plan))
        if order is not None:
            found["Order By"] = self._all_of(plan, [order.distance])
        return found

    def _pushdown(self, plan: logical.Scan) -> Node:
        """Describe what storage nodes have done for a scan.

        The number of rows that they sent is left out. It could tell how many rows that a policy hides pass a condition.
        """
        instrument = self._instrument(plan)
        if instrument is None or instrument.pushdown is None:
            return {}
        pushdown: PushdownPlan = instrument.pushdown
        texts, own = self._texts, walk.produced_columns(plan)
        keys = [plan.columns[plan.attributes.index(number)] for number in sorted(pushdown.keys or ())]
        found = {
            "Storage Filter": pushdown.sent and _joined([texts.condition(part, own) for part in pushdown.sent]),
            "Storage Group Key": [texts.condition(logical.ColumnRef(type=key.type, id=key.id), own) for key in keys],
            "Storage Aggregates": [texts.aggregate(call, own) for call in pushdown.calls if not call.distinct],
            "Storage Sort Key": pushdown.sort_key and texts.sort_key(pushdown.sort_key),
            "Storage Limit": instrument.pushed_limit,
        }
        return {key: value for key, value in found.items() if value}

    def _all_of(self, plan: logical.Scan, conditions: Sequence[logical.Expression]) -> str:
        return _joined([self._texts.index_condition(item, walk.produced_columns(plan)) for item in conditions])

    def _bitmap(self, plan: logical.Scan, path: AccessPath) -> Node:
        """Describe the Bitmap Index Scan or BitmapOr node that supplies the row keys."""
        costs = {
            "Parent Relationship": "Outer",
            "Startup Cost": 0.0,
            "Total Cost": round(path.rows, 2),
            "Plan Rows": round(path.rows),
            "Plan Width": 0,
        }
        if path.arms:
            return {"Node Type": "BitmapOr", **costs, "Plans": [self._bitmap(plan, arm) for arm in path.arms]}
        if isinstance(path, TidPath):
            return {"Node Type": "Tid Scan", **costs, "TID Cond": self._all_of(plan, path.conditions)}
        name = path.index.name if path.index is not None else self._primary_name(plan)
        found = {"Node Type": "Bitmap Index Scan", "Index Name": name, **costs}
        return found | {"Index Cond": self._all_of(plan, path.conditions)} if path.conditions else found

    def _virtual_scan(self, plan: logical.VirtualScan) -> Node:
        found: Node = {"Node Type": "Seq Scan", "Relation Name": plan.relation.name, "Alias": plan.alias}
        path = plan.path
        own = walk.produced_columns(plan)
        if isinstance(path, VirtualPath) and path.key is not None:
            position, value = path.key
            found["Node Type"], found["Index Name"] = "Index Scan", plan.relation.name
            shown = self._texts.condition(value)
            shown = f"ANY ({shown})" if path.key_is_array else shown
            found["Index Cond"] = f"({plan.relation.columns[position][0]} = {shown})"
        elif isinstance(path, VirtualPath) and (path.conditions or path.reverse):
            found["Node Type"] = "Index Scan"
            found["Scan Direction"] = "Backward" if path.reverse else "Forward"
            found["Index Name"] = plan.relation.name
            if path.conditions:
                found["Index Cond"] = _joined([self._texts.condition(item.condition, own) for item in path.conditions])
        return found

    def _primary_name(self, plan: logical.Scan) -> str:
        if self._catalog is not None:
            for index in self._catalog.indexes_of(plan.table):
                if index.primary:
                    return index.name
        return f"{plan.table.name}_pkey"


_NAMED = (logical.Scan, HashLookup, logical.VirtualScan, logical.CteScan, logical.FunctionScan, logical.Aggregate)
"""Node types whose conditions show their own columns unqualified."""

_HASHED: Node = {"Node Type": "Aggregate", "Strategy": "Hashed", "Partial Mode": "Simple"}


def _joined(conditions: list[str]) -> str:
    return conditions[0] if len(conditions) == 1 else f"({' AND '.join(conditions)})"


def _as(node: Node, relationship: str) -> Node:
    """Set a child node's "Parent Relationship" unless it has one, and return the node."""
    node.setdefault("Parent Relationship", relationship)
    return node


def _blocks(kilobytes: int) -> int:
    return kilobytes * 1024 + (1 << _BLOCK_BYTES_LOG2) - 1 >> _BLOCK_BYTES_LOG2


def _width_of(columns: Sequence[logical.Column]) -> int:
    return sum([_width(column.type) for column in columns])


def _width(type_oid: int) -> int:
    fact = pg_type_rows().get(type_oid)
    return fact.length if fact is not None and fact.length > 0 else 32
