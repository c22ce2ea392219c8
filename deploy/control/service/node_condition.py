"""Whether a node can run, and if not, why. The supervisor keeps one condition for each node on its host.

    WORKING ──repeated failures──▶ FAILING or CRASHING ──runs well──▶ WORKING
       │ ▲                            │ ▲
    no KMS key, and its return     the same                       any ──the others reject its files──▶ UNFIT
       ▼ │                            ▼ │
    LOCKED ───repeated failures──▶ LOCKED_AND_FAILING

A host announces the conditions in its `Presence`, and adds DAMAGED from its verifications.
"""

from __future__ import annotations

import enum


class NodeCondition(enum.Enum):
    """The condition of a node.

    Attributes:
        WORKING: Nothing is known against it. It may be asleep, or have failed once or twice.
        FAILING: It has failed repeatedly, and has not run well since.
        CRASHING: Likewise, but its last process ended while it served clients, so a tenant's SQL may be the cause.
        DAMAGED: Its files are known to be wrong, so waiting does not help.
        UNFIT: The other members reject its files for good, so it is never started again.
        LOCKED: It has not started since its KMS key was inaccessible.
        LOCKED_AND_FAILING: That has happened repeatedly. A repair would not help.
    """

    WORKING = enum.auto()
    FAILING = enum.auto()
    CRASHING = enum.auto()
    DAMAGED = enum.auto()
    UNFIT = enum.auto()
    LOCKED = enum.auto()
    LOCKED_AND_FAILING = enum.auto()

    @property
    def is_failing(self) -> bool:
        """Check whether clients and quorums should not count on the node."""
        return self not in (NodeCondition.WORKING, NodeCondition.LOCKED)

    @property
    def is_locked(self) -> bool:
        """Check whether the node lacks its KMS key."""
        return self in (NodeCondition.LOCKED, NodeCondition.LOCKED_AND_FAILING)

    @property
    def is_excused(self) -> bool:
        """Check whether the node's tenant can have caused the condition, by revoking its key or with its SQL."""
        return self.is_locked or self is NodeCondition.CRASHING

    def without_key(self) -> NodeCondition:
        """Return the condition after the node has reported that its KMS key is inaccessible."""
        return NodeCondition.LOCKED_AND_FAILING if self.is_failing else NodeCondition.LOCKED

    def with_key(self) -> NodeCondition:
        """Return the condition after the node has started. That proves its key, but does not end its failures."""
        if not self.is_locked:
            return self
        return NodeCondition.FAILING if self.is_failing else NodeCondition.WORKING

    def after_failures(self, *, has_had_clients: bool) -> NodeCondition:
        """Return the condition after one more in a series of failures."""
        if self.is_locked:
            return NodeCondition.LOCKED_AND_FAILING
        return NodeCondition.CRASHING if has_had_clients else NodeCondition.FAILING

    def after_good_run(self) -> NodeCondition:
        """Return the condition after the node has run well. It may have lost its key at the end."""
        return NodeCondition.LOCKED if self.is_locked else NodeCondition.WORKING
