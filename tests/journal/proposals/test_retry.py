"""A COMMIT survives an election of any length, and gives up while there is no leader."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from journal.callbacks import result_of
from journal.event import Outcome, Proposal, Verdict
from journal.proposals import retry
from journal.proposals.pending import Callback
from tests.journal.cluster import put


@pytest.mark.parametrize("later", [Outcome.COMMITTED, Outcome.UNKNOWN, Outcome.NOT_LEADER])
def test_the_time_for_retries_begins_at_the_first_refusal(later: Outcome) -> None:
    sent: list[Proposal] = []

    def propose(proposal: Proposal, callback: Callback) -> None:
        seconds, outcome = (0.0, later) if sent else (retry.LEADER_SECONDS_MAX + 0.01, Outcome.NOT_LEADER)
        sent.append(proposal)
        asyncio.get_running_loop().call_later(seconds, callback, Verdict(outcome))

    async def commit() -> Verdict:
        return await result_of(partial(retry.retrying(propose), put(1, 0, b"key")))

    assert asyncio.run(commit()).outcome is later
    assert len(sent) >= 2 if later is Outcome.NOT_LEADER else len(sent) == 2
