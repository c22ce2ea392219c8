"""Adapters that implement the frontend's journal interfaces with a replica or with a client of a member's port."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import TYPE_CHECKING, Any

from frontend.services.backend import Foresee
from journal.event import Proposal, Verdict
from journal.log.lookup import ReadableLog, place_of
from journal.proposals.large_transaction import Chunk, LargeTransaction
from journal.proposals.retry import retrying
from journal.runtime.replica import Replica
from storage import waiting

if TYPE_CHECKING:
    from journal.remote.client import JournalClient
from deploy.server.config import Config
from storage.view import StorageView


class JournalAdapter:
    """Implementation of `frontend.services.backend.Journal` on the local replica or on a journal client.

    Args:
        retries: Whether to retry proposals that were rejected during a leadership change (`journal.proposals.retry`).
            A client retries by itself.
    """

    def __init__(self, replica: Replica | JournalClient, *, retries: bool = False) -> None:
        self._replica = replica
        self.propose = retrying(replica.propose) if retries else replica.propose
        self._tasks: set[asyncio.Task[None]] = set()

    def propose_large(
        self,
        proposal: Proposal,
        chunks: Iterator[Chunk],
        callback: Callable[[Verdict], None],
        begun: LargeTransaction | None,
    ) -> None:
        """Submit a large transaction in chunks in a background task, and pass its verdict to `callback`."""
        run = self._replica.propose_large if begun is None else begun.run

        async def commit() -> None:
            callback(await run(proposal, _yield_between(chunks)))

        self._spawn(commit())

    @property
    def predict_conflict(self) -> Foresee:
        """Return the function that checks, on this node alone, whether an open transaction already conflicts.

        That function returns the verdict that would abort the transaction if it committed now, or None. Do not cache
        it: catching up replaces the adjudicator.
        """
        return self._replica.adjudicator.predict_conflict

    def resolve(self, txid: int, callback: Callable[[str], None], *, fences: bool) -> None:
        """Pass a transaction's status to `callback`: committed, aborted, in progress or unknown.

        The lookup runs in the background. With `fences`, it forces a decision on an outcome that is still open.
        """

        async def ask() -> None:
            callback((await self._replica.resolve(txid, fences=fences)).value)

        self._spawn(ask())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            task.get_loop().call_exception_handler({"message": "a request to the journal failed", "exception": error})


def with_archive(log: ReadableLog, view: StorageView, config: Config) -> ReadableLog:
    """Return the log for change streams, which continues into the archive if the node can read one."""
    if not config.archive.archive or config.archive.archive_encrypt_to:
        return log
    from deploy.server.node.archive_reader import ArchivedLog  # other nodes start sooner without it

    return ArchivedLog(log, view, config)


class HistoryAdapter:
    """Implementation of `frontend.services.backend.History` on a local or remote event log."""

    def __init__(
        self,
        log: ReadableLog,
        closed_us: Callable[[], int | None],
        doubtful_periods: Callable[[], list[tuple[int, int]]],
        host_ahead_us: Callable[[], int],
    ) -> None:
        self._log = log
        self.closed_us = closed_us
        self.doubtful_periods = doubtful_periods
        self.host_ahead_us = host_ahead_us

    def commit_ts(self, position: int) -> int | None:
        """Return the commit timestamp of the event at `position`, or None if the event log does not have it."""
        try:
            return place_of(self._log, position).commit_ts
        except IndexError:
            return None


async def _yield_between(chunks: Iterator[Chunk]) -> AsyncIterator[Chunk]:
    """Yield the chunks, letting other sessions run between them. Building one may read from storage nodes."""
    while (chunk := await waiting.call(next, chunks, None)) is not None:
        yield chunk
        await asyncio.sleep(0)
