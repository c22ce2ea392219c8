"""Probes: what the planner would like to know about values that exist only when a statement starts.

Parameters, lifted literals and stable expressions such as `now() - interval '1 day'` have no value at planning time.
Where such a value matters, the planner records a probe and continues with a default:

    plan ──▶ generic plan + probes ──each execution──▶ outcomes ──▶ the plan that was made for these outcomes

An outcome is coarse (a selectivity rounded to a power of four, the truth of `$1 IS NULL`), so a few plans serve all
values, and a plan depends only on the outcomes, not on which values came first. A plan may rely on an outcome for
its results, since it runs only when the probe gives that outcome again (`frontend.gateway.plan_variants`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Mapping
from typing import Any, NamedTuple

from frontend.builtin import registry
from frontend.sql.plan import logical, walk
from frontend.sql.plan.value_identity import identity

PROBES_MAX = 24
"""Probes of one plan; each costs a few microseconds per execution."""

STEP = 4.0
"""The ratio between two estimates that get different plans."""

_ASSIGNS_TRANSACTION_ID = ("txid_current(", "pg_current_xact_id(")
"""Stable functions with a side effect."""


class Probe(NamedTuple):
    """One property of some values. `subject` tells probes with the same arguments apart."""

    subject: Hashable
    arguments: tuple[logical.Expression, ...]


Classify = Callable[..., Hashable]
"""(execution context, values of the arguments) → outcome; None means that the default was good enough."""


class Probes:
    """The probes of one planning run.

    Args:
        outcomes: of the probes that earlier runs have recorded.
        limit: how many more may be recorded; 0 for a plan that runs without probing.

    Attributes:
        open: the probes that this run has recorded.
    """

    def __init__(self, outcomes: Mapping[Probe, Hashable] | None = None, limit: int = 0) -> None:
        self.outcomes = outcomes or {}
        self.limit = limit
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
        """Return a positive quantity that depends on the arguments' values, or `default` while they are unknown.

        Args:
            measure: computes it from the execution context and the values; None where it cannot.
            floor: all smaller quantities lead to the same plan.
        """
        if not is_known_at_start(arguments):
            return default

        def classify(*values: Any) -> float | None:
            measured = measure(*values)
            if measured is None or abs(math.log(max(measured, floor) / max(default, floor), STEP)) <= 0.5:
                return None
            return math.pow(STEP, round(math.log(max(measured, floor), STEP)))

        return self._outcome(Probe(subject, arguments), classify) or default

    def value_of(self, condition: logical.Expression) -> logical.Constant | None:
        """Return the value that an immutable condition has whenever the plan runs; None while it is unknown."""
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


def is_known_at_start(node: object, *, immutable: bool = False) -> bool:
    """Check whether expressions can be evaluated before the statement runs, without reading rows or having an effect.

    Args:
        immutable: also require that the value depends on nothing but parameters.
    """
    for item in walk.walk(node):
        if isinstance(item, logical.ColumnRef | logical.Plan | logical.SetReturningCall):
            return False
        if isinstance(item, logical.Call):
            implementation = registry.SCALARS.get(item.signature)
            if implementation is None or implementation.blocking or item.signature.startswith(_ASSIGNS_TRANSACTION_ID):
                return False
            if item.volatile == "v" or (immutable and item.volatile != "i"):
                return False
        elif isinstance(item, logical.Cast):
            path = item.path.element or item.path
            if path.method == "domain":  # its CHECK may call anything
                return False
            function = registry.SCALARS.get(path.signature or "")
            if immutable and (path.method == "io" or (function is not None and function.context)):
                return False
    return True
