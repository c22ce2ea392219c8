"""The plan nodes of a search for the nearest vectors.

    Limit ─ Sort ─ VectorSearch ─ filters, policies and joins ─ VectorScan
                        └────── counts the rows that pass ────────┘

The index only proposes rows. The plan above the scan is the one that an exact search has, so it decides which rows are
visible and in which order they are returned.
"""

from __future__ import annotations

from dataclasses import field

from frontend.sql.plan.logical import Expression, Limit, Scan
from frontend.sql.plan.nodes import NOT_EVALUATED, plan_node


@plan_node
class VectorScan(Scan):
    """A scan that returns rows in about the order of their `distance` from `vector`, by the index of its `path`.

    `metric` is the middle of the operator class's name, such as "l2".
    """

    vector: Expression
    metric: str
    distance: Expression = field(metadata=NOT_EVALUATED)


@plan_node
class VectorSearch(Limit):
    """A limit that makes the `VectorScan` below it end after `count` rows have arrived. Further rows pass too.

    With `needs_ties`, the result depends on all rows at the last distance, because of WITH TIES or a second sort key.
    """

    needs_ties: bool
