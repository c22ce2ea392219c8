"""What the gateway asks of the journal, answered by the replica of the same process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any

from frontend.gateway.node_state import Foresee
from journal.event import Proposal, Verdict
from journal.proposals.large_transaction import Chunk
from journal.proposals.retry import retrying
from journal.runtime.replica import Replica


class JournalAdapter:
    """`frontend.gateway.node_state.Journal` on a replica of the same process.

    Args:
        patient: propose again what was refused because the leadership was changing (`journal.proposals.retry`).
    """

    def __init__(self, replica: Replica, *, patient: bool) -> None:
        self._replica = replica
        self.propose = retrying(replica.propose) if patient else replica.propose
        self._tasks: set[asyncio.Task[None]] = set()

    def propose_large(self, proposal: Proposal, chunks: Iterator[Chunk], callback: Callable[[Verdict], None]) -> None:
        """See frontend.gateway.node_state.Journal."""

        async def commit() -> None:
            callback(await self._replica.propose_large(proposal, _breathing(chunks)))

        self._spawn(commit())

    @property
    def foresee(self) -> Foresee:
        """See frontend.gateway.node_state.Journal."""
        return self._replica.machine.adjudicator.foresee

    def resolve(self, txid: int, callback: Callable[[str], None]) -> None:
        """See frontend.gateway.node_state.Journal."""

        async def ask() -> None:
            callback((await self._replica.resolve(txid)).value)

        self._spawn(ask())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            task.get_loop().call_exception_handler({"message": "the journal could not be asked", "exception": error})


class HistoryAdapter:
    """`frontend.gateway.node_state.History` from the event log and the replica of the same process."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.closed_us = replica.reads.closed_now_us

    def commit_ts(self, position: int) -> int | None:
        """See frontend.gateway.node_state.History."""
        try:
            return next(self._replica.events.read(position)).commit_ts
        except IndexError:
            return None


async def _breathing(chunks: Iterator[Chunk]) -> AsyncIterator[Chunk]:
    """The chunks, giving way to other sessions between them."""
    for chunk in chunks:
        yield chunk
        await asyncio.sleep(0)
