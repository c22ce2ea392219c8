"""The lock manager keeps up with another node's messages, however long its own event loop iterations are.

Method: messages queue up behind a release that waits for a commit. The test counts iterations until their replies.
"""

from __future__ import annotations

import asyncio
import time
from types import SimpleNamespace
from typing import Any, cast

from frontend.services.locks.region_locks import RegionLocks
from frontend.services.region import Region
from frontend.transaction.locks import UPDATE, LockTable
from frontend.transaction.remote_locks import REQUESTS_MAX, Answer, Release, Take
from journal.remote.channel import Channel
from storage.view import StorageView


class Link:
    def __init__(self) -> None:
        self.on_closed: list[Any] = []


def test_queued_messages_are_handled_together_in_bounded_steps() -> None:
    async def main() -> None:
        view = cast("StorageView", SimpleNamespace(snapshot=1, observers=()))
        region = cast("Region", SimpleNamespace(wall_us=lambda: 0, serve=lambda *_: None))
        manager, link = RegionLocks(region, LockTable(), view, time.monotonic, lambda: None), cast("Channel", Link())
        answers: list[Answer] = []
        manager._on_message(link, Release(0, 0, snapshot=2), answers.append)
        for owner in range(1, REQUESTS_MAX + 1):
            manager._on_message(link, Take(owner, 0, 0, 0, [(owner.to_bytes(8), UPDATE)]), answers.append)
        assert not answers
        view.snapshot = 2
        manager.frontier.check()
        await asyncio.sleep(0)
        assert 100 < len(answers) < REQUESTS_MAX
        for _ in range(5):
            await asyncio.sleep(0)
        assert answers == [Answer(2, 1)] * REQUESTS_MAX

    asyncio.run(main())
