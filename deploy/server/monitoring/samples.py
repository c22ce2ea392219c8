"""The values of metrics as plain data, in which secondary processes report them to their node's main process."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

Samples = Mapping[tuple[str, ...], float]
"""Values by (metric name, *label values). A histogram has the upper bound of each bucket, and `sum`, as labels."""


def total(samples: Iterable[Samples], *key: str) -> float:
    """Return the sum of one time series over several processes."""
    return sum(each.get(key, 0) for each in samples)
