"""Plans ORDER BY distance LIMIT n with an `hnsw` or `ivfflat` index (`frontend.sql.plan.vector_search`).

The optimizer already knows how to keep an index's order through projections, filters and joins. It is asked for the
order of a `DistanceKey`, and calls `vector_scan` when it has reached the table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from importlib.util import find_spec
from typing import NamedTuple

from frontend.builtin.extensions import VECTOR_METHODS
from frontend.builtin.lookup import CHECK_DOMAINS
from frontend.builtin.procs import ROUTINE_PREFIX
from frontend.sql.plan import logical, walk
from frontend.sql.plan.nodes import plan_node, replace
from frontend.sql.plan.physical import AccessPath, HashJoin, NestedLoop, OneTimeFilter
from frontend.sql.plan.vector_search import VectorScan, VectorSearch
from frontend.sql.planner.access_paths import KeyShape, bound_parts, filtered, implies_index_predicate, reference_to
from frontend.sql.planner.joins import JoinPlanner
from frontend.sql.planner.limits import row_count
from frontend.sql.planner.specialization import match_index_expressions
from storage.catalog.catalog import Catalog
from storage.catalog.objects import Domain, Index, Table, is_temporary
from storage.optimizations import ENABLED

REQUEST_COST = 200.0
"""The cost of asking the index. Comparing about as many rows takes as long."""
CANDIDATE_FACTOR = 2.0
"""How much more a candidate costs than an entry of a B-tree, because the index must find it first."""

_METRICS = {"<->": "l2", "<#>": "ip", "<=>": "cosine", "<+>": "l1", "<~>": "hamming", "<%>": "jaccard"}

Ordered = Callable[[logical.Plan, Sequence[logical.SortKey], float | None], logical.Plan | None]


@plan_node
class DistanceKey(logical.SortKey):
    """A sort key for which an approximate order is enough, because the rows are sorted afterward."""


class IndexedVector(NamedTuple):
    """The key and the predicate's conjuncts of a vector index."""

    key: logical.Expression
    predicate: tuple[logical.Expression, ...]


@cache
def is_installed() -> bool:
    """Check whether this node has the extra `vectors`."""
    return find_spec("faiss") is not None


def indexed_vector(table: Table, index: Index, catalog: Catalog) -> IndexedVector | None:
    """Bind a vector index to attribute numbers. Return None if only a session can evaluate it."""
    bound = bound_parts(table, index, catalog)
    if bound is None or runs_user_code(catalog, bound):
        return None
    return IndexedVector(bound[0][0], bound[1])


def runs_user_code(catalog: Catalog, tree: object) -> bool:
    """Check whether expressions call a routine or check a domain, whose constraints need not be immutable."""
    return any(_is_user_code(catalog, node) for node in walk.find(tree, (logical.Call, logical.Cast)))


def _is_user_code(catalog: Catalog, node: logical.Call | logical.Cast) -> bool:
    if isinstance(node, logical.Call):
        return node.signature.startswith(ROUTINE_PREFIX) or node.signature.partition("(")[0] in CHECK_DOMAINS
    made = catalog.user_type(node.type)
    while isinstance(made, Domain) and not made.constraints:
        made = catalog.user_type(made.type)
    return isinstance(made, Domain)


def _indexes_over(planner: JoinPlanner, scan: logical.Scan) -> Iterator[tuple[Index, IndexedVector]]:
    """Yield the usable vector indexes of a scan's table, the preferred first, bound to the scan's column ids."""
    catalog, table = planner.catalog, scan.table
    if catalog is None or is_temporary(table.oid):
        return
    indexes = [each for each in map(catalog.objects.get, table.indexes) if isinstance(each, Index) and each.valid]
    columns: dict[int, logical.Expression] = dict(zip(scan.attributes, map(reference_to, scan.columns), strict=True))
    # A partial index has fewer rows to reject, and a graph finds more of the nearest rows than lists do.
    for index in sorted(indexes, key=lambda each: (each.predicate is None, each.method)):
        bound = indexed_vector(table, index, catalog) if index.method in VECTOR_METHODS else None
        if bound is not None and walk.references((bound.key, bound.predicate)) <= columns.keys():
            yield index, IndexedVector(*walk.substitute((bound.key, bound.predicate), columns))


def with_vector_search(
    planner: JoinPlanner, limit: logical.Limit, exact: logical.Plan, ordered: Ordered
) -> logical.Plan:
    """Return the physical plan for the Sort below `limit`: one that uses a vector index if cheaper, or else `exact`.

    Args:
        ordered: Plans a node so that its rows have an order, given the number of rows that are wanted.
    """
    sort = limit.input
    if not isinstance(sort, logical.Sort) or limit.counts_peers_once:
        return exact
    first = sort.keys[0]
    indexes = [bound for scan in walk.find(sort, logical.Scan) for _, bound in _indexes_over(planner, scan)]
    if first.descending or first.nulls_first or not indexes:
        return exact
    wanted, count = planner.wanted_rows(limit), row_count([limit.count, limit.offset])
    if wanted is None or count is None or walk.has_effects(sort) or not (ENABLED.vector_indexes and is_installed()):
        return exact
    # Literals have become parameters, so an index's expressions may match only for some of their values.
    expressions = [each for bound in indexes for each in (bound.key, *bound.predicate)]
    matched = match_index_expressions(sort, expressions, planner.probes)
    assert isinstance(matched, logical.Sort)
    source = ordered(matched.input, [DistanceKey(expression=matched.keys[0].expression)], wanted)
    if source is None or not _streams_from_index(source):
        return exact
    needs_ties = bool(limit.with_ties) or len(sort.keys) > 1
    search = VectorSearch(columns=source.columns, input=source, count=count, offset=None, needs_ties=needs_ties)
    if REQUEST_COST + CANDIDATE_FACTOR * planner.cost(search).total > planner.cost(exact).total:
        return exact
    return replace(sort, input=search, keys=planner.expressions(sort.keys))


def _streams_from_index(plan: logical.Plan) -> bool:
    """Check that fewer rows from a `VectorScan` mean fewer rows from the plan, and never different ones."""
    if isinstance(plan, HashJoin | NestedLoop):
        if plan.kind == "inner" and _streams_from_index(plan.right):
            return True
        return plan.kind in ("inner", "left", "semi", "anti") and _streams_from_index(plan.left)
    if isinstance(plan, logical.Project | logical.Filter | logical.Concealed | OneTimeFilter):
        return _streams_from_index(plan.input)
    return isinstance(plan, VectorScan)


def vector_scan(
    planner: JoinPlanner, scan: logical.Scan, conditions: Sequence[logical.Expression], distance: logical.Expression
) -> logical.Plan | None:
    """Plan a scan with `conditions` by an index for `distance`, or return None if the table has none."""
    if not isinstance(distance, logical.Call) or (metric := _METRICS.get(distance.operator)) is None:
        return None
    table, rows, own = scan.table, planner.statistics.rows(scan.table), walk.produced_columns(scan)
    for index, (key, predicate) in _indexes_over(planner, scan):
        is_for_metric = (index.key[0].operator_class or "vector_l2_ops").endswith(f"_{metric}_ops")
        sides = distance.arguments, distance.arguments[::-1]
        others = [other for one, other in sides if _as_stored(one) == _as_stored(key)]
        if not (is_for_metric and others) or own & walk.references(others[0]):
            continue
        if implies_index_predicate(KeyShape(index, (key,), (), False, True, predicate), conditions, own, planner):
            path = AccessPath(index=index, key=(), rows=rows * planner.selectivity(walk.conjunction(predicate)))
            found = VectorScan(
                columns=scan.columns, table=table, alias=scan.alias, attributes=scan.attributes, layout=scan.layout,
                path=path, vector=planner.expressions(others[0]), metric=metric, distance=distance,
            )  # fmt: skip
            return filtered(found, planner.expressions(tuple(conditions)))
    return None


def _as_stored(value: logical.Expression) -> logical.Expression:
    """Strip the cast from a domain to its base type."""
    is_relabeled = isinstance(value, logical.Cast) and value.path.method == "binary" and value.typmod < 0
    return value.operand if isinstance(value, logical.Cast) and is_relabeled else value
