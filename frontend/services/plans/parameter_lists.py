"""Planning of a prepared statement whose long IN lists of parameters are arrays (`sql.parser.parameter_lists`).

If the types do not allow that or the statement has an error, the caller plans the text as it was written, which reports
the error and its position.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from frontend.errors import SqlError
from frontend.evaluation.safepoints import PLANNING
from frontend.services.plans.plan_cache import PlannedStatement, PreparedLists
from frontend.sql.binder.types import Types
from frontend.sql.parser.parameter_lists import ParameterLists, find_lists
from frontend.sql.parser.statements import parse_type
from frontend.types import oids

if TYPE_CHECKING:
    from frontend.services.plans.plan_service import PlanningContext, PlanService

_WIDER = {
    oids.INT2: {oids.INT4, oids.INT8},
    oids.INT4: {oids.INT8},
    oids.TEXT: {oids.VARCHAR},
    oids.VARCHAR: {oids.TEXT},
}
"""The casts that neither change a value nor fail."""

_INTEGERS = (oids.INT2, oids.INT4, oids.INT8)

_parse_type = lru_cache(100)(parse_type)


def plan_lists(
    planner: PlanService, context: PlanningContext, found: ParameterLists, declared: Sequence[int]
) -> tuple[PlannedStatement, PreparedLists] | None:
    """Plan the template of a statement. Return None to use the regular path.

    Args:
        declared: The type OIDs that the client has declared, which must exist. 0 means unspecified, and the list may be
            shorter than the number of parameters.
    """
    node = planner.parse_lists(found)
    if node is None:
        return None
    types = Types(context.catalog)
    declared = [*declared, *[0] * (found.lists[-1].stop - len(declared))]
    wanted = [*declared]
    try:
        for each in reversed(found.lists):
            cast, typmod = types.resolve(_parse_type(each.cast), context.search_path) if each.cast else (0, -1)
            element = _element_type({*declared[each.start : each.stop]}, cast)
            if element is None or typmod >= 0 or (element and (types.element(element) or not types.array(element))):
                return None
            wanted[each.start : each.stop] = [element and types.array(element)]
        planned = planner.plan(context, node, found.key, wanted)
    except SqlError:
        return None
    parameters = [*planned.parameters]
    for each in reversed(found.lists):
        element = types.element(parameters[each.number - 1])
        if types.base(element)[0] != element:
            return None  # The template would not check the items against their domain.
        parameters[each.number - 1 : each.number] = [oid or element for oid in declared[each.start : each.stop]]
    return planned, PreparedLists(found, (found.key, tuple(wanted)), tuple(parameters))


def _element_type(declared: set[int], cast: int) -> int | None:
    """Return the type of a list's items, 0 if it must be inferred, or None if they have different representations."""
    if cast:
        return cast if all(oid in (0, cast) or cast in _WIDER.get(oid, ()) for oid in declared) else None
    if len(declared) == 1:
        return declared.pop()
    # psycopg declares an integer as the smallest type that holds it.
    return max(declared, key=_INTEGERS.index) if declared.issubset(_INTEGERS) else None


PLANNING.add(find_lists, plan_lists)
