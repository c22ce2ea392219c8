"""One switch for each optimization, so that a test or an operator can take it out of the picture.

An optimization never changes a result. Each has a precondition, which the docstring of `Switches` states. The switches are
process-wide and are set once, before the node opens its storage view; forked workers inherit them. The module is in `storage/`
because that is the lowest package that has optimizations with switches.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Switches:
    """Which optimizations are in use.

    Attributes:
        plan_variants: a statement runs the plan made for the outcomes of its probes. Probed expressions read no rows
            and have no effects; those that are folded are immutable.
        custom_plans: a costly statement is planned with its parameters as constants, and runs that plan only with
            identical values.
        converted_keys: an index answers a comparison with another date or time type, or a pattern's prefix. The
            condition is tested again.
        implied_predicates: a partial index is used where the conditions imply its predicate without repeating it.
        compound_bounds: an index range continues after an IN list, and over the columns of a row comparison that have
            one direction. A row comparison is tested again.
        one_time_filters: a condition without columns or volatile calls is tested before anything is read.
        limit_pushdown: a LIMIT is planned into, or repeated below, the nodes above a scan. Nothing that a repeated
            LIMIT skips is volatile.
        parameterized_subplans: the right side of a join runs for each left row with the join conditions pushed into
            it. It has no volatile calls and locks no rows.
        deduplicated_semi_joins: a semi join on equalities becomes an inner join with its distinct right rows.
        several_extremes: each of several min and max aggregates reads one index entry. The input is not volatile.
    """

    plan_variants: bool = True
    custom_plans: bool = True
    converted_keys: bool = True
    implied_predicates: bool = True
    compound_bounds: bool = True
    one_time_filters: bool = True
    limit_pushdown: bool = True
    parameterized_subplans: bool = True
    deduplicated_semi_joins: bool = True
    several_extremes: bool = True


ENABLED = Switches()
"""The switches of this process. Test an attribute where the optimization is chosen; do not copy it at import time."""
