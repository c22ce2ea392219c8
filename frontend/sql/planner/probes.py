"""Probes: checks of run-time values, evaluated at statement start, that select among cached plan variants.

Parameters, lifted literals and stable expressions such as `now() - interval '1 day'` have no value at planning time.
Where such a value matters, the planner records a probe and continues with a default:

    plan ──▶ generic plan + probes ──each execution──▶ outcomes ──▶ the plan that was made for these outcomes

An outcome is coarse, such as a selectivity rounded to a power of four or the truth of `$1 IS NULL`. A few plans
therefore serve all values, and a plan depends only on the outcomes, not on which values were seen first. A plan may
rely on an outcome for correctness, because it runs only when the probe gives that outcome again
(`frontend.services.plans.plan_variants`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Mapping
from typing import Any, NamedTuple

from frontend.sql.plan import logical
from frontend.sql.plan.fixed_values import is_known_at_start
from frontend.sql.plan.value_identity import identity

PROBES_MAX = 24
"""Maximum number of probes per plan. Each costs a few microseconds per execution."""

STEP = 4.0
"""The ratio between two estimates that get different plans."""


class Probe(NamedTuple):
    """A check of run-time values, such as whether `$1 IS NULL`, whose outcome selects among cached plans.

    It is evaluated at the start of each execution. `subject` distinguishes probes that have the same arguments.
    """

    subject: Hashable
    arguments: tuple[logical.Expression, ...]


Classify = Callable[..., Hashable]
"""Maps (execution context, *argument values) to an outcome. None means that the default is adequate."""


class Probes:
    """The checks of run-time values ("probes"), such as whether `$1 IS NULL`, that one planning run uses.

    If the outcome of a probe is unknown, the planner records the probe and continues with a default. The recorded
    probes are evaluated when the statement starts, and their outcomes select a plan that was made for them.

    Args:
        outcomes: The outcomes of the probes that earlier runs recorded.
        limit: The maximum number of new probes to record. 0 gives a plan that runs without probing.

    Attributes:
        open: The probes that this run has recorded.
        estimates: Whether estimates may depend on values. The planner clears this while it plans many partitions,
            because the combinations of their outcomes would give nearly every execution a plan of its own.
    """

    def __init__(self, outcomes: Mapping[Probe, Hashable] | None = None, limit: int = 0) -> None:
        self.outcomes = outcomes or {}
        self.limit = limit
        self.estimates = True
        self.open: dict[Probe, Classify] = {}

    def _outcome(self, probe: Probe, classify: Classify) -> Any:
        if probe in self.outcomes:
            return self.outcomes[probe]
        if len(self.open) < self.limit:
            self.open.setdefault(probe, classify)
        return None

    def estimate(
        self,
        subject: Hashable,
        arguments: tuple[logical.Expression, ...],
        measure: Callable[..., float | None],
        default: float,
        floor: float,
    ) -> float:
        """Return a positive estimate that depends on the arguments' values, or `default` if they are unknown.

        Args:
            measure: Computes the estimate from the execution context and the values, or returns None if it cannot.
            floor: The estimate below which all values lead to the same plan.
        """
        if not self.estimates or not is_known_at_start(arguments):
            return default

        def classify(*values: Any) -> float | None:
            measured = measure(*values)
            if measured is None or abs(math.log(max(measured, floor) / max(default, floor), STEP)) <= 0.5:
                return None
            return math.pow(STEP, round(math.log(max(measured, floor), STEP)))

        return self._outcome(Probe(subject, arguments), classify) or default

    def value_of(self, condition: logical.Expression) -> logical.Constant | None:
        """Return the value that an immutable condition has whenever the plan runs, or None if unknown."""
        if not is_known_at_start(condition, immutable=True):
            return None
        found = self._outcome(Probe("value", (condition,)), lambda _, value: (value,))
        return None if found is None else logical.Constant(type=condition.type, value=found[0])

    def is_true(self, condition: logical.Expression) -> bool:
        """Check whether an immutable condition is known to be TRUE whenever the plan runs."""
        return is_known_at_start(condition, immutable=True) and bool(
            self._outcome(Probe("true", (condition,)), lambda _, value: value or None)
        )

    def are_identical(self, one: logical.Expression, other: logical.Expression) -> bool:
        """Check whether two immutable expressions are known to have the same value whenever the plan runs."""
        return is_known_at_start((one, other), immutable=True) and bool(
            self._outcome(Probe("identical", (one, other)), lambda _, a, b: identity(a) == identity(b) or None)
        )
