"""Access paths that return rows in the order of `key <-> operand`, from a spatial index (`executor.spatial`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from frontend.sql.executor.spatial import METRICS
from frontend.sql.plan import logical, walk
from frontend.sql.plan.physical import AccessPath, DistanceOrder
from frontend.sql.planner.access_paths import (
    Candidate,
    KeyShape,
    implies_index_predicate,
    inverted_search,
    is_independent,
    relabeled,
)
from frontend.sql.planner.joins import JoinPlanner
from frontend.sql.planner.vector_search import runs_user_code
from frontend.types import oids
from storage.catalog.objects import SPATIAL_CLASSES
from storage.catalog.type_oids import CUBE_OID
from storage.optimizations import ENABLED


def paths_by_distance(
    scan: logical.Scan,
    conditions: Sequence[logical.Expression],
    keys: Sequence[logical.SortKey],
    table_rows: float,
    planner: JoinPlanner,
    *,
    hides_rows: bool,
) -> Iterator[Candidate]:
    """Yield the paths whose rows are in the order of `keys`. Their costs are not set.

    Args:
        hides_rows: The statement has a security barrier. A search computes the indexed expression for rows behind it,
            so the expression must not call a user-defined function or check a domain then.
    """
    # The search returns the closest rows first and NULLs last, and has no order among equal distances.
    order, distance = keys[0], keys[0].expression
    if not isinstance(distance, logical.Call) or distance.operator not in METRICS or not ENABLED.distance_scans:
        return
    if keys[1:] or order.descending or order.nulls_first:
        return
    if hides_rows and (planner.catalog is None or runs_user_code(planner.catalog, distance)):
        return

    own = walk.produced_columns(scan)
    for shape in planner.shapes(scan, inverted=True):
        item = _order_of(shape, distance, own)
        if item is not None and implies_index_predicate(shape, conditions, own, planner):
            # Conditions on the same key column, such as an overlap, limit the search to a window.
            search = inverted_search(shape, conditions, own, table_rows)
            pairs = () if search is None else zip(search.path.search, search.path.conditions, strict=True)
            windows = [pair for pair in pairs if pair[0].part == item.part]
            path = AccessPath(
                index=shape.index,
                key=(),
                conditions=tuple([condition for _, condition in windows]),
                rows=search.path.rows if search is not None and windows else table_rows,
                search=(*[window for window, _ in windows], item),
            )
            yield Candidate(path, 0.0, shape.predicate)


def _order_of(shape: KeyShape, distance: logical.Call, own: frozenset[int]) -> DistanceOrder | None:
    assert shape.index is not None
    for place, (part, key) in enumerate(zip(shape.index.key, shape.expressions, strict=True)):
        for value, operand in (distance.arguments, distance.arguments[::-1]):
            is_indexed = part.operator_class in SPATIAL_CLASSES and key is not None and relabeled(value) == key
            if is_indexed and operand.type in (oids.POINT, CUBE_OID) and is_independent(operand, own):
                return DistanceOrder(
                    part=place, operator=distance.operator, operand=operand, key=value, distance=distance
                )
    return None
