"""COMMIT retry: resubmits a proposal, for a bounded time, if it was rejected during a leader change.

NOT_LEADER proves that the proposal is not in the log and never will be (journal/DESIGN.md). A retry therefore cannot
commit it twice, and draining a leader fails no transaction. A large transaction has its own, longer retry.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from journal.event import Outcome, Proposal, Verdict
from journal.proposals.pending import Callback

LEADER_SECONDS_MAX = 0.8
"""How long a COMMIT retries to find a leader. A region without quorum reports the failure within a second."""
LEADER_RETRY_SECONDS = 0.02

Propose = Callable[[Proposal, Callback], None]


def retrying(propose: Propose) -> Propose:
    """Wrap `propose` so that it retries on NOT_LEADER for up to `LEADER_SECONDS_MAX` from the first refusal.

    A proposal that was sent to a lost leader is refused only after the election, which may take longer than that.
    """

    def propose_with_retry(proposal: Proposal, callback: Callback) -> None:
        deadline = 0.0  # Set at the first refusal, so that a successful commit never reads the clock.

        def answer(verdict: Verdict) -> None:
            nonlocal deadline

            # Only this verdict proves that the proposal is not in the log. After the deadline it is passed on too.
            if verdict.outcome is Outcome.NOT_LEADER:
                loop = asyncio.get_running_loop()
                deadline = deadline or loop.time() + LEADER_SECONDS_MAX
                if loop.time() < deadline:
                    loop.call_later(LEADER_RETRY_SECONDS, propose, proposal, answer)
                    return
            callback(verdict)

        propose(proposal, answer)

    return propose_with_retry
