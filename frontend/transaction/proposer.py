"""The interface through which the frontend submits proposals to the journal."""

from collections.abc import Callable
from typing import Protocol

from journal.event import Proposal, Verdict


class Proposer(Protocol):
    """The part of the journal that is enough for code that only commits small changes."""

    def propose(self, proposal: Proposal, callback: Callable[[Verdict], None]) -> None:
        """Submit the proposal. If it commits, `callback` runs after this node's storage view has applied it."""
